//! A caller of the replica's `flush`, and the faults of its store. Those excuse no failure of any other call.

use std::time::Duration;

use thalweg::replica::ReplicaFailure;
use thalweg::scheduler::thread;
use thalweg::{Error, ErrorKind};

use super::Actors;
use super::faults::choose_io_error;
use crate::models::Span;
use crate::plan::Feature;
use crate::random::{below, millis, pick};

impl Actors<'_> {
    pub(super) fn flush_replica(&self, _: usize) {
        self.repeat(|| {
            (0..below(8)).for_each(|_| self.pause());
            let (process, replica, start) = (self.process, self.broker.replica().unwrap(), self.process.now());
            let timeout = millis(&[1, 30_000, 30_000]);
            let is_expected = |kind: &_| self.excuses_replica(kind) || timeout.as_secs() == 0 && is_unavailable(kind);
            process
                .try_call("flush the replica", is_expected, || replica.flush(timeout).inspect_err(check_is_not_final))?
                .ok()?;
            process.add_flush(replica.stats().newest_point.unwrap(), Span { start, end: process.now() });
            Some(())
        });
    }

    pub(super) fn inject_store_faults(&self, _: usize) {
        let store = &self.process.store;
        self.repeat(|| {
            (0..below(12)).for_each(|_| self.pause());
            match below(4) {
                0 => store.set_capacity(Some(store.used_bytes() + pick(&[0, 100, 3000]))),
                1 => store.set_sync_time(millis(&[50, 20_000])),
                _ => store.fail(choose_io_error()),
            }
            thread::sleep(millis(&[20, 500, 3000]));
            heal_store(store);
            Some(())
        });
    }

    /// Closes the broker. A failure of the replica alone still means that the directory is durable.
    pub(super) fn shut_down(&self) -> thalweg::Result<()> {
        match self.broker.shutdown().inspect_err(check_is_not_final) {
            Err(error) if self.excuses_replica(error.kind()) => Ok(()),
            closed => closed,
        }
    }

    fn excuses_replica(&self, kind: &ErrorKind) -> bool {
        let is_faulty = self.process.plan.has(Feature::StoreFaults) || self.process.is_faulty();
        is_faulty && matches!(kind, ErrorKind::Replica { .. })
    }

    pub(super) fn settle_replica(&self) {
        if let Ok(replica) = self.broker.replica() {
            replica.flush(super::SETTLING_TIME).expect("D37: the replica does not catch up");
        }
    }
}

pub(crate) fn heal_store(store: &thalweg::simulation::SimulatedDisk) {
    store.heal();
    store.set_capacity(None);
    store.set_sync_time(Duration::from_millis(1));
}

fn is_unavailable(kind: &ErrorKind) -> bool {
    matches!(kind, ErrorKind::Replica { failure: ReplicaFailure::Unavailable, .. })
}

fn check_is_not_final(error: &Error) {
    let is_final =
        matches!(error.kind(), ErrorKind::Replica { failure: ReplicaFailure::Fenced | ReplicaFailure::Damaged, .. });
    assert!(!is_final, "D38: the only writer fails: {error}");
}
