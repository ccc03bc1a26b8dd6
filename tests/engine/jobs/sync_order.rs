//! A job may count as ended only once the record that takes its place is durable.

use thalweg::Durability;
use thalweg::queue::QueueConfig;
use thalweg::simulation::{Fault, OperationKind, Survival};

use super::world::{Restart, SECOND, World};
use crate::support::before_each_operation;

#[test]
fn job_whose_dead_letter_was_not_synced_gets_it_after_a_power_cut() {
    let w = World::new();
    let reject = |job| {
        w.push(job);
        w.take().reject("no").wait().unwrap();
        w.advance(SECOND);
    };
    reject("creates the topic");
    let (disk, letters) = (w.disk.clone(), w.data().join(format!("dlq.{}-0", w.q.name())));
    before_each_operation(&w.disk, move |attempt| {
        if attempt.kind == OperationKind::Sync && attempt.path.starts_with(&letters) {
            disk.fail(Fault::of(OperationKind::Sync));
        }
    });
    reject("finds the disk failing");
    w.disk.set_observer(None);

    let w = w.after_cut(w.disk.operations(), Survival::Nothing, SECOND);
    w.advance(SECOND);
    let letters = w.broker.dead_letters(w.q.name()).unwrap();
    assert_eq!(Vec::from_iter(letters.iter().map(|letter| letter.offset)), [0, 1]);
}

#[test]
fn power_cut_during_a_replacement_in_an_unsynced_queue_leaves_one_version() {
    let w = World::with(QueueConfig::new().durability(Durability::Os));
    w.q.job("old").replace("key").push().wait().unwrap();
    let w = w.restart(Restart::Close);
    let before = w.disk.operations();
    w.q.job("new").replace("key").push().wait().unwrap();
    for at in before..=w.disk.operations() {
        let jobs = w.after_cut(at, Survival::Nothing, SECOND).run_all();
        assert_eq!(jobs.len(), 1, "after {at} operations: {jobs:?}");
    }
}
