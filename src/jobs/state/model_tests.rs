//! Compares [`QueueState`] with a list of jobs, under seeded sequences of calls, syncs and power cuts.
//!
//! The test is the driver. Records and their delivery state are durable at once, and the store only after a sync.

use std::hash::BuildHasher;

use uuid::Uuid;

use super::{Answer, Claim, Effect, FoundRecord, IndexScan, QueueState};
use crate::jobs::headers::{Job, JobKey, KeyHash, KeyMode};
use crate::jobs::id::{JobId, QueueTag};
use crate::jobs::store::record::{Change, StoredValue};
use crate::search_size::search_size;
use crate::share::{Admission, JobLocation, Priority, QueueEvent, RecordEnd, RecordProgress};
use crate::types::ClockReading;

const WINDOW_MS: i64 = 10_000;
const RUNNING: RecordProgress = RecordProgress::Acquired { delivery_id: 1, attempt: 1, since: 0 };

struct ModelJob {
    job: Job,
    /// The state of its record, which follows the machine's decisions.
    progress: RecordProgress,
    /// The name of the status that the model expects.
    status: &'static str,
    has_unsynced_cancellation: bool,
    /// Whether it is durably cancelled or replaced. It can still be running.
    is_cancelled: bool,
    is_replaced: bool,
    window_end: i64,
}

impl ModelJob {
    fn is_live(&self) -> bool {
        ["waiting", "running"].contains(&self.status) && !self.is_cancelled
    }

    fn has_key(&self, key: Option<JobKey>) -> bool {
        self.job.key.zip(key).is_some_and(|(own, other)| own.hash == other.hash)
    }
}

#[derive(Default)]
struct Model {
    state: QueueState,
    /// The index of a job is its offset.
    jobs: Vec<ModelJob>,
    store: Vec<Change<'static>>,
    durable_len: usize,
    uptime: i64,
    clock_error: i64,
}

fn location(index: usize) -> JobLocation {
    JobLocation { priority: Priority::Normal, partition: 0, offset: index as i64 }
}

impl Model {
    fn set_time(&mut self) {
        let wall = 1_000_000_000 + self.uptime + self.clock_error;
        self.state.set_time(ClockReading { wall, uptime_ms: self.uptime, boot: 1 });
    }

    fn commit(&mut self, changes: impl IntoIterator<Item = Change<'static>>) {
        self.state.start_expiry();
        for change in self.state.unwritten_record().into_iter().chain(changes) {
            self.state.apply(change.clone(), self.store.len() as i64);
            self.store.push(change);
        }
    }

    fn sync(&mut self) {
        self.durable_len = self.store.len();
        self.state.on_durable(self.durable_len as i64);
        for job in &mut self.jobs {
            job.is_cancelled |= std::mem::take(&mut job.has_unsynced_cancellation);
        }
        self.perform_effects();
    }

    fn perform_effects(&mut self) {
        for effect in self.state.take_effects() {
            let Effect::Withdraw(_, at) = effect else { continue };
            let ModelJob { job, progress, .. } = &mut self.jobs[at.offset as usize];
            if *progress == RecordProgress::Waiting {
                *progress = RecordProgress::Finished;
            }
            self.state.on_withdrawn(at, *job, *progress == RUNNING);
        }
    }

    fn push(&mut self, key: Option<(u8, KeyMode)>) {
        let index = self.jobs.len();
        let id = JobId::at(QueueTag::default(), location(index), self.state.wall_time());
        let key =
            key.map(|(key, mode)| JobKey { hash: KeyHash::new(Uuid::nil(), &[key]), mode, sequence: index as i64 });
        if key.is_none_or(|key| self.claim(id, key)) {
            self.jobs.push(ModelJob {
                job: Job { id, key },
                progress: RecordProgress::Waiting,
                status: "waiting",
                has_unsynced_cancellation: false,
                is_cancelled: false,
                is_replaced: false,
                window_end: 0,
            });
        }
    }

    /// Returns whether the job `id` has got the key.
    fn claim(&mut self, id: JobId, key: JobKey) -> bool {
        let live = self.jobs.iter().find(|job| job.has_key(Some(key)) && job.is_live());
        let window = self.jobs.iter().find(|job| job.has_key(Some(key)) && self.uptime < job.window_end);
        let expected = match (key.mode, window, live.filter(|job| !job.has_unsynced_cancellation)) {
            (KeyMode::Replace, ..) => Claim::Granted { replaces: live.map(|job| job.job.id) },
            (_, Some(done), _) => Claim::Held { by: done.job.id, is_window: true },
            (_, None, Some(live)) => Claim::Held { by: live.job.id, is_window: false },
            (_, None, None) => Claim::Granted { replaces: None },
        };
        let holder = self.jobs.iter().find(|job| Some(job.job.id) == self.state.holder(key.hash));
        let progress = holder.map_or(&RecordProgress::Finished, |job| &job.progress);
        assert_eq!(self.state.claim(key, progress).unwrap(), expected);
        let Claim::Granted { replaces } = expected else { return false };
        let window = self.state.on_stored(id, key, replaces);
        self.commit(window.map(|key| (key, None)));
        self.commit(replaces.and_then(|replaced| self.state.replace(replaced)));
        for job in self.jobs.iter_mut().filter(|job| job.has_key(Some(key))) {
            job.is_replaced |= Some(job.job.id) == replaces && !job.has_unsynced_cancellation;
            job.is_cancelled |= job.is_replaced;
            job.window_end = 0;
        }
        self.sync();
        true
    }

    fn cancel(&mut self, index: usize) {
        let job = &mut self.jobs[index];
        let change = self.state.cancel(job.job, &job.progress).unwrap();
        let can_stop = job.is_live() || job.is_replaced && job.status == "running";
        assert_eq!(change.is_some(), can_stop && !job.has_unsynced_cancellation);
        if change.is_some() {
            (job.has_unsynced_cancellation, job.is_replaced) = (true, false);
            self.commit(change);
            self.state.on_cancelled(self.jobs[index].job);
        }
    }

    fn take(&mut self, index: usize) {
        let job = self.jobs[index].job;
        // A job without a key has no job headers, so it needs no admission.
        if job.key.is_some() {
            let is_busy = self.jobs.iter().any(|other| other.has_key(job.key) && other.status == "running");
            let expected = if is_busy { Admission::Defer } else { Admission::Deliver };
            assert_eq!(self.state.admit(location(index), job), expected);
            if is_busy {
                return;
            }
        }
        (self.jobs[index].progress, self.jobs[index].status) = (RUNNING, "running");
    }

    fn finish(&mut self, index: usize, succeeds: bool, result: Option<&'static [u8]>) {
        let (job, at) = (self.jobs[index].job, location(index));
        self.commit(if succeeds { self.state.succeed(job, result, false) } else { self.state.die(at, job.id, 1, "") });
        self.sync();
        let end = if succeeds { RecordEnd::Accepted } else { RecordEnd::Archived };
        self.state.on_event(QueueEvent::Ended { first: at, last: at.offset, end, handlers: Vec::new() });
        let model = &mut self.jobs[index];
        let failure = if model.is_cancelled { "cancelled" } else { "dead" };
        (model.progress, model.status) = (RecordProgress::Finished, if succeeds { "done" } else { failure });
        if succeeds && !model.is_replaced && job.key.is_some_and(|key| key.window_ms().is_some()) {
            self.jobs.iter_mut().filter(|other| other.has_key(job.key)).for_each(|other| other.window_end = 0);
            self.jobs[index].window_end = self.uptime + WINDOW_MS;
        }
    }

    fn cut_power_and_open(&mut self) {
        self.store.truncate(self.durable_len);
        self.state = QueueState::new(QueueTag::default());
        for (change, offset) in self.store.iter().zip(0..) {
            self.state.replay(change.clone(), offset, 0);
        }
        self.set_time();
        let mut scan = IndexScan::default();
        for (index, job) in self.jobs.iter_mut().enumerate() {
            job.has_unsynced_cancellation = false;
            // The delivery state stores neither that a record is acquired nor that it is withdrawn.
            if ["running", "cancelled"].contains(&job.status) {
                (job.progress, job.status) = (RecordProgress::Waiting, "waiting");
            }
            let is_finished = job.progress == RecordProgress::Finished;
            let found = FoundRecord { is_finished, is_durable: true, ..FoundRecord::default() };
            self.state.scan_record(&mut scan, location(index), job.job, found);
        }
        self.state.finish_scan(scan);
        for (id, at) in self.state.revived(&|at| self.jobs[at.offset as usize].progress != RecordProgress::Finished) {
            self.state.on_revived(id, at);
        }
        self.sync();
    }

    fn check_statuses(&mut self) {
        for job in &mut self.jobs {
            if job.is_cancelled && job.status == "waiting" {
                job.status = "cancelled";
                assert_eq!(job.progress, RecordProgress::Finished, "a cancelled job must be withdrawn");
            }
            let status = match self.state.status(job.job.id, job.progress.clone(), Ok(false)).unwrap() {
                Answer::Settled(status) | Answer::Unsettled(status) => status,
                Answer::Stored(offset) => match &self.store[offset as usize].1 {
                    Some(StoredValue::Outcome(outcome)) => outcome.to_status(),
                    other => panic!("{other:?} is not an outcome"),
                },
            };
            assert_eq!(status.name(), job.status, "{}", job.job.id);
        }
    }
}

#[test]
fn claims_admissions_and_statuses_agree_with_a_list_of_jobs() {
    let modes = [KeyMode::Replace, KeyMode::Unique { window_ms: 0 }, KeyMode::Unique { window_ms: WINDOW_MS }];
    for seed in 0..search_size(100, 1000) {
        let mut model = Model::default();
        model.cut_power_and_open();
        model.push(None);
        let run = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for step in 0..150 {
                let random = foldhash::quality::FixedState::with_seed(seed).hash_one(step);
                let [action, a, b, ..] = random.to_le_bytes();
                let index = model.jobs.len().saturating_sub(1 + usize::from(a % 5));
                match (action % 16, model.jobs[index].status) {
                    (0..4, _) => model.push(modes.get(usize::from(b % 4)).map(|mode| (a % 2, *mode))),
                    (4..10, "waiting") => model.take(index),
                    (4..10, "running") => model.finish(index, b % 3 != 0, (b % 3 == 1).then_some(b"result")),
                    (10 | 11, _) => model.cancel(index),
                    (12, _) => model.sync(),
                    (13, _) => model.cut_power_and_open(),
                    (14, _) => model.clock_error = 60_000 * (i64::from(b % 3) - 1),
                    _ => model.uptime += 10 * i64::from(b),
                }
                model.set_time();
                model.perform_effects();
                model.check_statuses();
            }
        }));
        assert!(run.is_ok(), "seed {seed}");
    }
}
