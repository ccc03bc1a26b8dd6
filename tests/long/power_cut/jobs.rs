//! Power cuts and disk failures at every operation of the calls that change the state of jobs.

#[path = "../../engine/jobs/world.rs"]
mod world;

use std::ops::RangeInclusive;
use std::time::Duration;

use thalweg::Durability;
use thalweg::queue::{JobId, JobStatus, Priority, QueueConfig, Recurrence};
use thalweg::simulation::{Fault, Survival};

use crate::search_size::{is_long_search, search_size};
use world::{DONE, HOUR, MINUTE, Restart, SECOND, World};

const ENOSPC: i32 = 28;

/// Returns the crashes to check within `operations`. A kill leaves what `Survival::Everything` does. The default run
/// checks a sample of them.
fn crashes(operations: RangeInclusive<usize>) -> impl Iterator<Item = (usize, Survival)> {
    let survivals = if is_long_search() { Survival::ALL } else { &[Survival::Nothing, Survival::Everything] };
    operations
        .rev()
        .flat_map(move |at| survivals.iter().map(move |survival| (at, *survival)))
        .step_by(search_size(7, 1))
}

/// Returns a queue whose topics and index exist, so that a search covers only the call under test.
fn used_world(mode: Durability) -> World {
    let w = World::with(QueueConfig::new().durability(mode));
    let earlier = w.q.job("earlier").unique("earlier").delay(MINUTE).push().wait().unwrap();
    w.q.cancel(earlier).unwrap();
    w
}

/// Scenario 8. Defends D30.
#[test]
fn repeated_unique_push_gives_one_job_after_a_power_cut_at_every_operation() {
    for (w, delay) in [(World::new(), None), (used_world(Durability::Fsync), Some(MINUTE))] {
        let push = |w: &World| {
            let job = w.q.job("job").unique("key");
            if let Some(delay) = delay { job.delay(delay) } else { job }.push().wait().unwrap()
        };
        let start = w.disk.operations();
        let first = push(&w);
        for (at, survival) in crashes(start..=w.disk.operations()) {
            let after = w.after_cut(at, survival, SECOND);
            let second = push(&after);
            assert_eq!(second.is_duplicate, second.id == first.id, "{survival:?} at {at}");
            assert!(second.is_duplicate || at < w.disk.operations(), "{survival:?}: an acknowledged job is lost");
            after.advance(2 * MINUTE);
            assert_eq!(after.run_all(), ["job"], "{survival:?} at {at}");
        }
    }
}

/// The job also moves from the schedule to the queue, where a crash can leave a copy in both. Defends D30.
#[test]
fn one_job_has_the_key_after_a_power_cut_at_every_operation_of_a_replacement() {
    for mode in [Durability::Fsync, Durability::Os] {
        let w = used_world(mode);
        w.q.job("old").replace("key").delay(MINUTE).push().wait().unwrap();
        let start = w.disk.operations();
        w.q.job("new").replace("key").delay(MINUTE).push().wait().unwrap();
        let acknowledged_at = w.disk.operations();
        w.advance(2 * MINUTE);
        w.advance(2 * SECOND);
        for (at, survival) in crashes(start..=w.disk.operations()) {
            let after = w.after_cut(at, survival, SECOND);
            after.advance(SECOND);
            let jobs = after.run_all();
            assert!(
                jobs == ["new"] || (at < acknowledged_at && jobs == ["old"]),
                "{mode}, {survival:?} at {at}: {jobs:?}"
            );
        }
    }
}

/// Scenario 12. Defends D31.
#[test]
fn each_minute_has_one_job_after_a_crash_at_every_operation() {
    for mode in [Durability::Fsync, Durability::Os] {
        let w = used_world(mode);
        let every_minute = Recurrence::cron("* * * * *").allow_overlap();
        w.q.recurring("tick", every_minute, "job").unwrap();
        let (first, start) = (w.q.recurring_jobs().unwrap()[0].next_run.unwrap(), w.disk.operations());
        w.advance(Duration::from_millis((first - w.now()) as u64) + SECOND);
        w.advance(2 * SECOND);
        for (at, survival) in crashes(start..=w.disk.operations()) {
            let after = w.after_cut(at, survival, SECOND);
            let mut due_times = Vec::new();
            for time in [SECOND, MINUTE] {
                after.advance(time);
                after.q.run_due(|job| due_times.push(job.timestamp())).unwrap();
            }
            assert_eq!(due_times, [first, first + 60_000], "{mode}, {survival:?} at {at}");
        }
    }
}

/// The job runs and its space is freed before the entry can store its progress. Defends D31.
#[test]
fn occurrence_is_not_repeated_after_a_disk_failure_at_every_operation() {
    for count in 0..search_size(4, 12) {
        let w = used_world(Durability::Fsync);
        w.q.recurring("tick", Recurrence::every(HOUR), "job").unwrap();
        w.advance(2 * SECOND);
        w.disk.fail(Fault::any().after(count));
        w.advance(HOUR);
        w.disk.heal();
        let mut accepted = 0;
        while let Ok(Some(job)) = w.q.take(Duration::ZERO) {
            accepted += usize::from(job.accept().wait().is_ok());
        }
        w.disk.clock().advance(10 * MINUTE);
        let _ = w.broker.enforce_retention();
        let after = w.restart(Restart::PowerCut);
        after.advance(SECOND);
        assert_eq!(accepted + after.run_all().len(), 1, "operation {count}");
    }
}

/// What a call has acknowledged.
#[derive(Clone, Debug)]
enum Promise {
    /// The job is stored. It runs, unless a later promise or an interrupted call ends it.
    Stored(JobId),
    Ended(JobId, JobStatus),
    Paused,
}

/// The promises of a workload, each with the number of disk operations after which it was made.
#[derive(Default)]
struct Promises {
    made: Vec<(usize, Promise)>,
    /// The jobs that the workload has tried to end, with the status that this gives.
    attempted: Vec<(JobId, JobStatus)>,
}

impl Promises {
    /// Uses every feature that stores state, and stops at the first error.
    fn run(&mut self, w: &World) -> thalweg::Result<()> {
        let exported = w.q.job("export").unique_for("export", HOUR).push().wait()?.id;
        self.made.push((w.disk.operations(), Promise::Stored(exported)));
        if let Some(job) = w.q.take(Duration::ZERO)? {
            let done = JobStatus::Done { result: Some(b"file".to_vec()) };
            self.attempted.push((exported, done.clone()));
            job.set_result("file")?;
            job.accept().wait()?;
            self.made.push((w.disk.operations(), Promise::Ended(exported, done)));
        }
        for (job, is_cancelled) in [
            (w.q.job("kept"), false),
            (w.q.job("waiting"), true),
            (w.q.job("scheduled").delay(MINUTE), true),
            (w.q.job("kept for later").delay(MINUTE), false),
            (w.q.job("urgent").priority(Priority::High), false),
        ] {
            let id = job.push().wait()?.id;
            self.made.push((w.disk.operations(), Promise::Stored(id)));
            if is_cancelled {
                self.attempted.push((id, JobStatus::Cancelled));
                assert_eq!(w.q.cancel(id)?, JobStatus::Cancelled);
                self.made.push((w.disk.operations(), Promise::Ended(id, JobStatus::Cancelled)));
            }
        }
        w.q.pause()?;
        self.made.push((w.disk.operations(), Promise::Paused));
        Ok(())
    }

    /// Checks the promises that were made within `at` operations.
    fn check(&self, after: &World, at: usize, context: &str) {
        let made = || self.made.iter().filter(|(made_at, _)| *made_at <= at).map(|(_, promise)| promise);
        if made().any(|promise| matches!(promise, Promise::Paused)) {
            assert!(after.try_take().is_none(), "{context}: the queue is not paused");
        }
        after.q.resume().unwrap();
        after.advance(2 * MINUTE);
        let mut ran = Vec::new();
        after.q.run_due(|job| ran.push(job.id())).unwrap();
        for promise in made() {
            match promise {
                Promise::Stored(id) if ran.contains(id) => assert_eq!(after.status(*id), DONE, "{context}: {id}"),
                Promise::Stored(id) => {
                    let ending = (*id, after.status(*id));
                    assert!(self.attempted.contains(&ending), "{context}: a job has not run: {ending:?}");
                }
                Promise::Ended(id, status) => {
                    assert_eq!((ran.contains(id), &after.status(*id)), (false, status), "{context}: {id}");
                }
                Promise::Paused => {}
            }
        }
        if let Some(Promise::Stored(exported)) = made().next() {
            let repeated = after.q.job("export").unique("export").push().wait().unwrap();
            assert_eq!(repeated.id, *exported, "{context}: the window of the key is lost");
        }
    }
}

/// Defends D28, D29 and D32.
#[test]
fn acknowledged_job_state_survives_a_power_cut_at_every_operation() {
    let (w, mut promises) = (used_world(Durability::Fsync), Promises::default());
    let start = w.disk.operations();
    promises.run(&w).unwrap();
    assert_eq!(promises.made.len(), 10);
    for (at, survival) in crashes(start..=w.disk.operations()) {
        promises.check(&w.after_cut(at, survival, SECOND), at, &format!("{survival:?} at {at}"));
    }
}

/// The disk fails once, or is full from then on. The process is killed, or the power is cut. Defends D28.
#[test]
fn acknowledged_job_state_survives_a_disk_failure_at_every_operation() {
    let reference = used_world(Durability::Fsync);
    let start = reference.disk.operations();
    Promises::default().run(&reference).unwrap();
    let mut failures = 0;
    for count in (0..reference.disk.operations() - start).step_by(search_size(11, 1)) {
        let failing = Fault::any().after(count);
        for (fault, restart) in [(failing, Restart::PowerCut), (failing.errno(ENOSPC).for_ever(), Restart::Kill)] {
            let (w, mut promises) = (used_world(Durability::Fsync), Promises::default());
            w.disk.fail(fault);
            failures += usize::from(promises.run(&w).is_err());
            w.disk.heal();
            let after = w.restart(restart);
            assert_eq!(after.broker.recovery().possible_losses, [], "{fault:?}");
            promises.check(&after, usize::MAX, &format!("{fault:?}"));
        }
    }
    assert!(failures > search_size(4, 40), "only {failures} faults have failed a call");
}
