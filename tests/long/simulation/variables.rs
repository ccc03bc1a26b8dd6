//! The environment variables that control both searches.
//!
//! | variable | meaning |
//! |---|---|
//! | `THALWEG_SEEDS` | a seed, or a range such as `0..1000` |
//! | `THALWEG_FAIL_ON` | the names of [known faults](crate::known_faults) that fail their run, separated by commas |
//! | `THALWEG_FAILURES_MAX` | the number of failures after which the search stops; the default is 1 |
//! | `THALWEG_SHOW` | `history` prints all events of each run, and `digest` a hash of them and of the schedule |

use std::env;
use std::num::NonZeroUsize;
use std::ops::Range;

use crate::known_faults::KNOWN_FAULTS;

pub(crate) struct Variables {
    pub(crate) seeds: Range<u64>,
    pub(crate) fail_on: String,
    pub(crate) failures_max: usize,
    pub(crate) shown: String,
}

fn text(name: &str) -> Option<String> {
    env::var_os(name).map(|value| value.to_string_lossy().into_owned())
}

fn parse_seeds(text: &str) -> Option<Range<u64>> {
    let seeds = match text.split_once("..") {
        Some((start, end)) => start.parse().ok()?..end.parse().ok()?,
        None => text.parse().ok().and_then(|seed: u64| Some(seed..seed.checked_add(1)?))?,
    };
    (!seeds.is_empty()).then_some(seeds)
}

impl Variables {
    /// Reads all variables, and panics if one is invalid. Without `THALWEG_SEEDS`, the search has `default_count` seeds.
    pub(crate) fn read(default_count: u64) -> Self {
        let seeds = text("THALWEG_SEEDS").map_or(Some(0..default_count), |text| parse_seeds(&text));
        let seeds =
            seeds.expect("THALWEG_SEEDS must be a seed, or a non-empty range such as 0..1000, which excludes its end");
        let [fail_on, shown] = ["THALWEG_FAIL_ON", "THALWEG_SHOW"].map(|name| text(name).unwrap_or_default());
        for name in fail_on.split_terminator(',') {
            assert!(KNOWN_FAULTS.contains(&name), "THALWEG_FAIL_ON: known_faults.rs has no entry {name:?}");
        }
        assert!(["", "history", "digest"].contains(&&*shown), "THALWEG_SHOW must be history or digest");
        let failures_max = text("THALWEG_FAILURES_MAX").map_or(Ok(1), |text| text.parse().map(NonZeroUsize::get));
        let failures_max = failures_max.expect("THALWEG_FAILURES_MAX must be a positive number");
        Variables { seeds, fail_on, failures_max, shown }
    }
}
