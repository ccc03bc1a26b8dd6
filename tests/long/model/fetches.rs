//! Model tests of immediate and waiting fetches: random shrinkable scripts, and negative controls.

use std::panic::catch_unwind;

use proptest::collection::vec;
use proptest::prelude::*;

use super::runner::fetches::script::{FetchPosition, InitialBatch, InjectedBug, Limits, Op, Setup, decode};
use super::runner::fetches::{run, run_with_injected_bug};
use super::runner::op::ScriptOffset;
use crate::search_size::search_size;

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 4000, ..ProptestConfig::with_cases(cases()) })]

    /// Like the fuzzer, this decodes the script from bytes, which shrink well enough.
    #[test]
    fn fetch_results_match_the_model(bytes in vec(any::<u8>(), 0..400)) {
        let (setup, ops) = decode(&bytes, 60);
        run(&setup, &ops);
    }
}

/// Returns the number of scripts to run. `PROPTEST_CASES` overrides the default.
fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").map_or(search_size(20, 300), |cases| cases.parse().unwrap())
}

const ALL: Limits = Limits { min: 1, max: 100_000, partition_max: 100_000, committed: false };

fn setup() -> Setup {
    let initial = InitialBatch { gap: 0, new_segment: false, count: 2, value: 10, tail: 0 };
    Setup {
        segment_bytes: 300,
        index_interval: 128,
        fsync: true,
        cross_segments: true,
        broker_max: 1024,
        initial: vec![
            initial,
            InitialBatch { gap: 3, ..initial },
            InitialBatch { tail: 2, new_segment: true, ..initial },
        ],
    }
}

fn append(partition: usize, count: usize) -> Op {
    Op::Append { partition, count, value: 32, together: false }
}

/// Returns the position `from_start` offsets after the log start. Script offsets count from 2 below the log start.
fn position(partition: usize, from_start: u16) -> FetchPosition {
    FetchPosition { partition, at: ScriptOffset(2 + from_start) }
}

/// Returns a script that passes with a correct model and exercises every fetch rule. Each of its batches has 100 bytes.
fn script() -> Vec<Op> {
    let both = vec![position(1, 0), position(2, 0)];
    let wait = |fetch_positions: &Vec<FetchPosition>, limits| Op::Wait {
        fetch_positions: fetch_positions.clone(),
        limits,
        time: None,
    };
    vec![
        Op::Fetch { position: position(0, 0), limits: ALL },
        Op::Drain { partition: 0, limits: Limits { max: 150, ..ALL } },
        wait(&both, Limits { min: 300, ..ALL }),
        wait(&both, Limits { min: 301, ..ALL }),
        wait(&both, Limits { min: 500, ..ALL }),
        wait(&both, Limits { min: 400, partition_max: 150, ..ALL }),
        wait(&vec![position(1, 0)], Limits { min: 900, max: 300, ..ALL }),
        Op::Wait { fetch_positions: vec![position(2, 0)], limits: Limits { min: 1000, ..ALL }, time: Some(500_000) },
        append(1, 2),
        append(2, 1),
        Op::Sync,
        append(1, 2),
        Op::Fetch { position: position(1, 0), limits: ALL },
        Op::Sync,
        append(2, 5),
        Op::Sync,
        append(1, 12),
        Op::Sync,
        Op::AdvanceClock { ms: 600_000 },
        Op::Fetch { position: position(1, 0), limits: ALL },
        Op::Fetch { position: position(1, 0), limits: Limits { max: 250, ..ALL } },
        Op::Fetch { position: position(1, 0), limits: Limits { partition_max: 250, ..ALL } },
        Op::Fetch { position: position(1, 0), limits: Limits { max: 50, ..ALL } },
        Op::FetchMany { fetch_positions: both.clone(), limits: Limits { partition_max: 50, ..ALL } },
        Op::FetchMany { fetch_positions: both.clone(), limits: Limits { max: 250, ..ALL } },
        Op::Wait {
            fetch_positions: vec![position(1, 4), position(2, 6)],
            limits: Limits { min: 5000, ..ALL },
            time: None,
        },
        Op::Wait { fetch_positions: vec![position(2, 1)], limits: Limits { min: 800, ..ALL }, time: None },
        Op::Delete { position: position(2, 3) },
        Op::Fetch { position: position(2, 0), limits: ALL },
    ]
}

#[test]
fn hand_written_fetch_script_matches_bug_free_model() {
    for setup in [setup(), Setup { broker_max: 1 << 20, ..setup() }, Setup { cross_segments: false, ..setup() }] {
        run_with_injected_bug(&setup, &script(), InjectedBug::Nothing);
    }
}

#[test]
fn every_injected_fetch_model_bug_is_detected() {
    for injected_bug in [
        InjectedBug::GuaranteeForAll,
        InjectedBug::GuaranteeForNone,
        InjectedBug::NoMax,
        InjectedBug::NoPartitionMax,
        InjectedBug::NoBrokerMax,
        InjectedBug::CutBatches,
        InjectedBug::InvertCrossSegments,
        InjectedBug::UnsyncedVisible,
        InjectedBug::MinBytesOneLess,
        InjectedBug::MinBytesOneMore,
        InjectedBug::WaitForMax,
        InjectedBug::MinPerPartition,
        InjectedBug::ErrorsWait,
        InjectedBug::KeepStart,
        InjectedBug::NoTime,
        InjectedBug::NoRotation,
        InjectedBug::NoEpoch,
        InjectedBug::NoGaps,
        InjectedBug::NoTail,
    ] {
        assert!(
            catch_unwind(|| run_with_injected_bug(&setup(), &script(), injected_bug)).is_err(),
            "{injected_bug:?} was not detected"
        );
    }
}
