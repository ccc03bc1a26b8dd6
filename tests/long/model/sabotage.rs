//! Negative controls: the runner must detect every bug that is injected into the model.

use std::panic::catch_unwind;

use thalweg::Durability;

use crate::runner::op::{At, Behind, Loss, Op, Sabotage, Sent, Setup, Time, Wait};
use crate::runner::run_sabotaged;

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
    let sent = Sent { partition: 0, key: 2, value: 30, headers: 0, time: Time::Past(0) };
    Op::Send { records: vec![sent; 10], wait: Wait::Flush }
}

/// Returns a script that passes with a correct model and exercises every injected model bug.
fn script() -> Vec<Op> {
    vec![
        send_ten(),
        Op::Poll,
        Op::CommitOffset { partition: 0, offset: At(3), metadata_len: 0 },
        Op::Crash { loss: Loss::Cut { partition: 0, missing: 77, behind: Behind::Nothing } },
        Op::Delete { partition: 0, before: At(4) },
        Op::Retain,
        send_ten(),
    ]
}

#[test]
fn control_script_passes_with_correct_model() {
    for preallocate in [false, true] {
        run_sabotaged(&Setup { preallocate, ..setup() }, &script(), Sabotage::Nothing);
    }
}

#[test]
fn every_injected_model_bug_is_detected() {
    for sabotage in [
        Sabotage::ForgetRecord,
        Sabotage::ChangeRecord,
        Sabotage::ShiftStart,
        Sabotage::NeverRoll,
        Sabotage::NeverExpire,
        Sabotage::LoseNothing,
        Sabotage::ForgetCommits,
    ] {
        assert!(catch_unwind(|| run_sabotaged(&setup(), &script(), sabotage)).is_err(), "{sabotage:?} was not detected");
    }
}
