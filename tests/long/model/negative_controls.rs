//! Negative controls: the runner must detect every bug that is injected into the model.

use std::panic::catch_unwind;

use thalweg::Durability;

use super::runner::op::{
    AfterLoss, CrashDamage, InjectedBug, Op, RecordSpec, RecordTime, ScriptOffset, SendWait, Setup,
};
use super::runner::run_with_injected_bug;

/// Returns a setup with small segments and a retention of one day.
fn setup() -> Setup {
    Setup {
        read_mode: thalweg::ReadMode::Mmap,
        durability: Durability::Os,
        segment_bytes: 256,
        segment_ms: 604_800_000,
        preallocate: false,
        index_interval: 128,
        retention_bytes: None,
        day_of_retention: true,
        batch_size: 120,
    }
}

fn send_ten() -> Op {
    let sent = RecordSpec { partition: 0, key: 2, value: 30, headers: 0, time: RecordTime::Past(0) };
    Op::Send { records: vec![sent; 10], wait: SendWait::Flush }
}

/// Returns a script that passes with a correct model and exercises every injected model bug.
fn script() -> Vec<Op> {
    vec![
        send_ten(),
        Op::Poll,
        Op::CommitOffset { partition: 0, offset: ScriptOffset(3), metadata_len: 0 },
        Op::Crash { loss: CrashDamage::Cut { partition: 0, missing: 77, after_loss: AfterLoss::Nothing } },
        Op::Delete { partition: 0, before: ScriptOffset(4) },
        Op::Retain,
        send_ten(),
    ]
}

#[test]
fn hand_written_operation_script_matches_bug_free_model() {
    for preallocate in [false, true] {
        run_with_injected_bug(&Setup { preallocate, ..setup() }, &script(), InjectedBug::Nothing);
    }
}

#[test]
fn every_injected_model_bug_is_detected() {
    for injected_bug in [
        InjectedBug::ForgetRecord,
        InjectedBug::ChangeRecord,
        InjectedBug::ShiftStart,
        InjectedBug::NeverRoll,
        InjectedBug::NeverExpire,
        InjectedBug::CrashLosesNothing,
        InjectedBug::ForgetCommits,
    ] {
        assert!(
            catch_unwind(|| run_with_injected_bug(&setup(), &script(), injected_bug)).is_err(),
            "{injected_bug:?} was not detected"
        );
    }
}
