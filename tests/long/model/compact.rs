//! Model tests of compaction: random shrinkable scripts, and negative controls.

use std::panic::catch_unwind;

use proptest::collection::vec;
use proptest::prelude::*;
use thalweg::simulation::Survival;
use thalweg::{Compression, Durability};

use super::runner::compact::script::{Op, RecordSpec, Setup, decode};
use super::runner::compact::{InjectedBug, run, run_with_injected_bug};
use crate::search_size::search_size;

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 4000, ..ProptestConfig::with_cases(cases()) })]

    /// Like the fuzzer, this decodes the script from bytes, which shrink well enough.
    #[test]
    fn compaction_retains_the_same_records_as_the_model(bytes in vec(any::<u8>(), 0..300)) {
        let (setup, ops) = decode(&bytes, 60);
        run(&setup, &ops);
    }
}

/// Returns the number of scripts to run. `PROPTEST_CASES` overrides the default.
fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").map_or(search_size(10, 100), |cases| cases.parse().unwrap())
}

fn setup() -> Setup {
    Setup { durability: Durability::Interval, segment_bytes: 300, compression: Compression::None, deletes: false }
}

fn send(keys: &[u8], value: Option<usize>) -> Op {
    Op::Send { records: keys.iter().map(|key| RecordSpec { key: *key, value }).collect() }
}

/// Returns a script that passes with a correct model and exercises every injected model bug.
fn script() -> Vec<Op> {
    let filler = || send(&[9], Some(150));
    vec![
        send(&[1, 2, 1], Some(10)),
        send(&[2], None),
        filler(),
        filler(),
        Op::Compact,
        Op::AdvanceClock { ms: 900 },
        Op::Compact,
        Op::AdvanceClock { ms: 200 },
        Op::Compact,
        send(&[3], Some(10)),
        Op::Cut { back: 0, survival: Survival::Nothing, seed: 0 },
    ]
}

#[test]
fn hand_written_compaction_script_matches_bug_free_model() {
    for setup in [setup(), Setup { compression: Compression::Lz4, ..setup() }] {
        run_with_injected_bug(&setup, &script(), InjectedBug::Nothing);
    }
}

#[test]
fn every_injected_compaction_model_bug_is_detected() {
    for injected_bug in [
        InjectedBug::KeepFirstRecord,
        InjectedBug::KeepAllRecords,
        InjectedBug::KeepTombstones,
        InjectedBug::DropTombstonesEarly,
        InjectedBug::CrashLosesNothing,
    ] {
        assert!(
            catch_unwind(|| run_with_injected_bug(&setup(), &script(), injected_bug)).is_err(),
            "{injected_bug:?} was not detected"
        );
    }
}

#[test]
fn compaction_after_an_interrupted_one_includes_the_segments_that_are_not_sealed_yet() {
    for back in (0..40).step_by(search_size(4, 1)) {
        let cut = Op::Cut { back, survival: Survival::Everything, seed: 0 };
        run(&setup(), &[send(&[1, 2, 3, 1, 4, 5], Some(150)), Op::Compact, cut, send(&[2, 2, 2], Some(150))]);
    }
}
