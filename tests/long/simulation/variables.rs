//! The environment variables that control the searches, and the reports of their failures.
//!
//! | variable | meaning |
//! |---|---|
//! | `THALWEG_SEEDS` | a seed, or a range such as `0..1000` |
//! | `THALWEG_FEATURES` | [features](Feature), separated by commas; the random search runs only the seeds that have all of them |
//! | `THALWEG_FAIL_ON` | the names of [known faults](crate::known_faults) that fail their run, separated by commas |
//! | `THALWEG_FAILURES_MAX` | the number of failures after which the search stops; the default is 1 |
//! | `THALWEG_AIM` | the interruption of one seed of the enumeration, as its failure has printed it |
//! | `THALWEG_OMIT` | the sync points that the control omits in turn, separated by commas |
//! | `THALWEG_SHOW` | `history` prints all events of each run, and `digest` a hash of them and of the schedule |

use std::env;
use std::num::NonZeroUsize;
use std::ops::Range;

use thalweg::Compression;
use thalweg::simulation::SyncPoint;

use crate::aims::Aim;
use crate::known_faults::KNOWN_FAULTS;
use crate::plan::Feature;
use crate::run::Report;

pub(crate) struct Variables {
    pub(crate) seeds: Range<u64>,
    /// Whether the user has chosen the seeds.
    pub(crate) has_seeds: bool,
    pub(crate) features: &'static [Feature],
    pub(crate) fail_on: String,
    pub(crate) aim: Option<Aim>,
    pub(crate) omitted: Vec<SyncPoint>,
    pub(crate) failures_max: usize,
    pub(crate) shown: String,
    failed: Vec<u64>,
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

/// Returns the option of the script `run` that selects this build. A seed's run depends on the library's features and file layer.
fn build_option() -> &'static str {
    if cfg!(thalweg_portable) {
        "--portable "
    } else if Compression::Zstd.is_supported() {
        "--gate "
    } else {
        ""
    }
}

fn parse_aim(text: &str) -> Aim {
    let example = "Commit,Offsets,Close,0,Before,Kill";
    Aim::parse(text).unwrap_or_else(|| panic!("THALWEG_AIM must look like {example}, but is {text:?}"))
}

fn parse_sync_point(name: &str) -> SyncPoint {
    let point = SyncPoint::ALL.iter().find(|point| point.to_string() == name);
    *point.unwrap_or_else(|| panic!("THALWEG_OMIT has {name:?}, but the sync points are {:?}", SyncPoint::ALL))
}

fn parse_feature(name: &str) -> Feature {
    let feature = Feature::ALL.iter().find(|feature| format!("{feature:?}") == name);
    *feature.unwrap_or_else(|| panic!("THALWEG_FEATURES has {name:?}, but the features are {:?}", Feature::ALL))
}

impl Variables {
    /// Reads all variables, and panics if one is invalid. Without `THALWEG_SEEDS`, the search has `default_count` seeds.
    pub(crate) fn read(default_count: u64) -> Self {
        let seeds = text("THALWEG_SEEDS").map_or(Some(0..default_count), |text| parse_seeds(&text));
        let seeds =
            seeds.expect("THALWEG_SEEDS must be a seed, or a non-empty range such as 0..1000, which excludes its end");
        let features = text("THALWEG_FEATURES").unwrap_or_default();
        let features = Vec::from_iter(features.split_terminator(',').map(parse_feature)).leak();
        let [fail_on, shown] = ["THALWEG_FAIL_ON", "THALWEG_SHOW"].map(|name| text(name).unwrap_or_default());
        for name in fail_on.split_terminator(',') {
            assert!(KNOWN_FAULTS.contains(&name), "THALWEG_FAIL_ON: known_faults.rs has no entry {name:?}");
        }
        let aim = text("THALWEG_AIM").filter(|text| !text.is_empty()).map(|text| parse_aim(&text));
        assert!(aim.is_none() || seeds.end - seeds.start == 1, "THALWEG_AIM needs one seed in THALWEG_SEEDS");
        let omitted = text("THALWEG_OMIT").unwrap_or_default().split_terminator(',').map(parse_sync_point).collect();
        assert!(["", "history", "digest"].contains(&&*shown), "THALWEG_SHOW must be history or digest");
        let failures_max = text("THALWEG_FAILURES_MAX").map_or(Ok(1), |text| text.parse().map(NonZeroUsize::get));
        let failures_max = failures_max.expect("THALWEG_FAILURES_MAX must be a positive number");
        Variables {
            seeds,
            has_seeds: text("THALWEG_SEEDS").is_some(),
            features,
            fail_on,
            aim,
            omitted,
            failures_max,
            shown,
            failed: Vec::new(),
        }
    }

    /// Prints what was asked for, and the failure of a run. `search` is the argument with which the script `run` replays it.
    pub(crate) fn judge(&mut self, report: &Report, search: &str) {
        let Report { scenario, outcome, history, .. } = report;
        let seed = scenario.seed;
        match &*self.shown {
            "history" => println!("{}", history.describe(None)),
            "digest" => println!("seed {seed} has the digest {:016x}", outcome.digest),
            _ => {}
        }
        let Some(failure) = &outcome.failure else { return };
        let mut variables = scenario.aim.map_or(String::new(), |aim| format!("THALWEG_AIM={aim} "));
        if !self.fail_on.is_empty() {
            variables += &format!("THALWEG_FAIL_ON={} ", self.fail_on);
        }
        // The failure of a branch is repeated by the run, so it begins with two places.
        let (history, failure) = (history.describe(Some(failure)), failure.replacen(":\n", ": ", 2));
        println!("\n{history}seed {seed} failed: {failure}");
        println!("replay it with: {variables}tests/long/simulation/run {}{seed}{search}", build_option());
        self.failed.push(seed);
        assert!(self.failed.len() < self.failures_max, "these seeds failed: {:?}", self.failed);
    }

    pub(crate) fn assert_no_failures(&self) {
        assert!(self.failed.is_empty(), "these seeds failed: {:?}", self.failed);
    }
}
