//! A caller of the replica's `flush`, and the faults of its store. Those excuse no failure of any other call.

use std::time::Duration;

use thalweg::replica::ReplicaFailure;
use thalweg::scheduler::{reach, thread};
use thalweg::{Error, ErrorKind};

use super::Actors;
use super::faults::choose_io_error;
use super::inspector::size_of;
use crate::history::{LATENESS_MAX, Moment};
use crate::models::Span;
use crate::models::faults::Need;
use crate::process::{Phase, lock};
use crate::random::{below, millis, one_in, pick};

/// How long a close waits for the requests of the replica's writer after its timeout.
const WRITER_STOP_TIME: Duration = Duration::from_secs(1);

impl Actors<'_> {
    pub(super) fn flush_replica(&self, _: usize) {
        // Flushes would hide that the writer does not publish points by itself.
        let pauses_max = pick(&[8, 8, 40]);
        self.repeat(|| {
            (0..below(pauses_max)).for_each(|_| self.pause());
            self.flush_once(millis(&[1, 30_000, 30_000]))
        });
    }

    pub(super) fn flush_once(&self, timeout: Duration) -> Option<()> {
        let (process, replica, start) = (self.process, self.broker.replica().unwrap(), self.process.now());
        let is_fenced = lock(&self.takeover).is_some_and(|takeover| takeover.end < start);
        is_fenced.then(|| reach("a fenced writer flushes"));
        let is_expected = |error: &Error| match failure_of(error) {
            Some(ReplicaFailure::Unavailable) if timeout.as_secs() == 0 => true,
            _ => self.is_replica_error_explained(error, start),
        };
        let flush = || replica.flush(timeout).inspect_err(|error| self.check_is_not_final(error));
        process.try_call(Need::Nothing, "flush the replica", is_expected, flush)?.ok()?;
        assert!(!is_fenced, "D37, D38: a flush succeeds after a takeover");
        process.add_flush(replica.stats().newest_point.unwrap(), Span { start, end: process.now() });
        Some(())
    }

    /// Runs `take_over`, with which another machine fences this process's writer, and lets that writer continue for a while.
    pub(crate) fn during_takeover<T>(&self, take_over: impl FnOnce() -> T) -> T {
        let start = self.process.now();
        *lock(&self.takeover) = Some(Span { start, end: Moment::NEVER });
        self.process.models().replica.on_takeover();
        let successor = take_over();
        *lock(&self.takeover) = Some(Span { start, end: self.process.now() });
        thread::sleep(millis(&[0, 100, 1500]));
        if one_in(2) {
            self.flush_once(Duration::from_secs(5));
        }
        successor
    }

    pub(super) fn inject_store_faults(&self, _: usize) {
        let (process, store) = (self.process, &self.process.store);
        self.repeat(|| {
            (0..below(12)).for_each(|_| self.pause());
            match below(4) {
                0 => store.set_capacity(Some(store.used_bytes() + pick(&[0, 100, 3000]))),
                1 => process.traps().store_sync_time = millis(&[50, 20_000]),
                _ => store.fail(choose_io_error()),
            }
            thread::sleep(millis(&[20, 500, 3000]));
            process.traps().store_sync_time = Duration::ZERO;
            heal_store(store);
            Some(())
        });
    }

    /// Closes the broker. A failure of the replica alone still means that the directory is durable.
    pub(super) fn shut_down(&self) -> thalweg::Result<()> {
        let start = self.process.now();
        let closed = self.broker.shutdown().inspect_err(|error| self.check_is_not_final(error));
        let waited = self.process.now().free_since(start);
        let is_late = self.process.plan.times.replica_close_timeout + WRITER_STOP_TIME + LATENESS_MAX < waited
            && self.process.phase() != Phase::Dead;
        assert!(!is_late || self.process.faults().disturbs(Need::Everything, start), "a close has taken {waited:?}");
        match closed {
            Err(error) if self.is_replica_error_explained(&error, start) => Ok(()),
            closed => closed,
        }
    }

    fn is_replica_error_explained(&self, error: &Error, since: Moment) -> bool {
        let failure = failure_of(error);
        failure == Some(ReplicaFailure::Fenced)
            || failure.is_some() && self.process.models().replica.hinders_flush(since)
    }

    fn check_is_not_final(&self, error: &Error) {
        let is_final = matches!(failure_of(error), Some(ReplicaFailure::Fenced | ReplicaFailure::Damaged));
        assert!(!is_final || lock(&self.takeover).is_some(), "D38: the only writer fails: {error}");
    }

    pub(super) fn settle_replica(&self) {
        if let Ok(replica) = self.broker.replica() {
            let upload_time = self.process.plan.link.time_for(2 * size_of(&self.process.data) as usize);
            replica.flush(super::SETTLING_TIME + upload_time).expect("D37: the replica does not catch up");
        }
    }
}

pub(crate) fn heal_store(store: &thalweg::simulation::SimulatedDisk) {
    store.heal();
    store.set_capacity(None);
    store.set_sync_time(crate::models::replica::STORE_SYNC_TIME);
}

fn failure_of(error: &Error) -> Option<ReplicaFailure> {
    match error.kind() {
        ErrorKind::Replica { failure, .. } => Some(*failure),
        _ => None,
    }
}
