//! A share-partition: it delivers the records of one partition to a group, and persists their state changes.
//!
//! A state change takes three steps:
//!
//! 1. It is marked as pending under the `state` lock.
//! 2. The first thread to lock `writer` appends all pending changes to the state log.
//! 3. The change is applied if the append succeeded, and rolled back otherwise.
//!
//! The `state` and `reader` locks are not held during the append, and no step waits for an fsync.

mod acknowledge;
mod acquire;
mod overruns;
pub(super) mod reader;
mod timer;

use std::fmt;
use std::thread::ThreadId;
use std::time::Duration;

pub(crate) use self::acknowledge::Verdict;
pub(crate) use self::acquire::{Acquired, Want};
use self::overruns::Overruns;
use self::reader::Reader;
use super::group::ShareGroup;
use super::in_flight::{Change, ClockReading, InFlight, Micros};
use super::settings::rules::Rules;
use super::state::log::{SnapshotContent, StateWriter};
use super::state::record::Update;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, AtomicBool, AtomicU64, Condvar, Mutex, MutexGuard, OnceLock, Ordering};
use crate::topic::{Partition, PendingWrite};
use crate::types::{Offset, TopicPartition};

/// The state of one partition for one share group, with its record reader and its state log writer.
pub(crate) struct SharePartition {
    pub(super) group: Arc<ShareGroup>,
    pub(super) partition: Arc<Partition>,
    /// Locked while records are acquired. It is locked before `state`.
    reading: Mutex<Reader>,
    /// Locked while the state log is written. It is locked before `state`.
    pub(super) writing: Mutex<StateWriter>,
    pub(super) state: Mutex<ShareState>,
    /// Notified when a thread stops writing or redriving this partition's dead letters.
    pub(super) are_buried: Condvar,
    /// The time for which the timer is scheduled, to avoid scheduling it again. Set by threads that have changed the
    /// state.
    timer_at: AtomicU64,
    /// Whether the initial start offset is durable. Set once.
    is_begun: AtomicBool,
}

/// Prints only the group's name, because the group's `Debug` output contains this share-partition.
impl fmt::Debug for SharePartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, partition) = (&self.group.name, self.partition.name());
        f.debug_struct("SharePartition").field("group", group).field("partition", partition).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
pub(super) struct ShareState {
    pub(super) in_flight: InFlight,
    /// The pending changes for the next append. `round` receives the result of that append.
    changes: Vec<Change>,
    round: Arc<Round>,
    overruns: Overruns,
    /// The end of the pause of other groups that a suspected poison record of this partition has caused or waits for.
    isolated_until: Option<Micros>,
    /// The number of records that were deleted before they were finished.
    pub(super) lost: u64,
    /// The error of the last failed dead-letter write, and the time of the next attempt.
    pub(super) dead_letters: Option<(Error, Micros)>,
    /// The thread that is writing dead letters. Only one may do so, or dead letters would be duplicated.
    pub(super) buried_by: Option<ThreadId>,
    /// Whether the broker is closing, so that no more dead letters are written.
    pub(super) is_closing: bool,
    /// Whether the timer must wake the members because records have become available.
    frees: bool,
    /// The earliest time at which the timer runs again after a failed write.
    paused_until: Micros,
    /// The time of the last activity. If the process was suspended, locks are extended by the time since then.
    seen: Micros,
    /// Whether this partition holds the group's single slot for a suspected poison record.
    has_suspect: bool,
    /// The error that all operations return once the share-partition is closed or deleted.
    pub(super) ended: Option<Error>,
    pub(super) counts: Counts,
}

/// Counters of record events since the broker was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) acquired: u64,
    pub(crate) accepted: u64,
    pub(crate) released: u64,
    pub(crate) rejected: u64,
    pub(crate) expired: u64,
    pub(crate) dead_letters: u64,
    /// The total time from acquisition to the end of delivery, summed over all records.
    pub(crate) in_hand: Micros,
}

/// The result of one append to the state log, shared by all changes that the append contains.
#[derive(Debug, Default)]
pub(crate) struct Round(OnceLock<Result<PendingWrite>>);

/// The delay before a failed write to the state log is retried.
const RETRY_AFTER: Duration = Duration::from_millis(200);

impl SharePartition {
    pub(super) fn new(
        group: &Arc<ShareGroup>,
        partition: Arc<Partition>,
        writer: StateWriter,
        in_flight: InFlight,
    ) -> Arc<Self> {
        let share = Arc::new(SharePartition {
            group: Arc::clone(group),
            partition,
            reading: Mutex::default(),
            writing: Mutex::new(writer),
            state: Mutex::new(ShareState { in_flight, ..ShareState::default() }),
            are_buried: Condvar::new(),
            timer_at: AtomicU64::new(Micros::MAX),
            is_begun: AtomicBool::new(false),
        });
        let task: std::sync::Weak<SharePartition> = Arc::downgrade(&share);
        group.shared.timer.add(task);
        share.call_timer(&share.state.lock());
        share
    }

    pub(crate) fn name(&self) -> &TopicPartition {
        self.partition.name()
    }

    /// Returns the monotonic time that locks and delays are measured in.
    pub(super) fn now(&self) -> Micros {
        self.group.shared.micros(self.group.shared.clock.instant())
    }

    pub(super) fn is_begun(&self) -> bool {
        self.is_begun.load(Ordering::Acquire)
    }

    pub(super) fn note_begun(&self) {
        self.is_begun.store(true, Ordering::Release);
    }

    /// Syncs the state log, so that the initial start offset is durable. The caller must not hold a lock.
    pub(super) fn sync_beginning(&self) -> Result<()> {
        let log = Arc::clone(&self.writing.lock().log);
        log.sync_to(log.log_end()?)
    }

    /// Applies new or changed group settings. If that changes any record, returns the round that the caller must
    /// [write](SharePartition::write).
    pub(super) fn begin(&self, rules: &Rules) -> Option<Arc<Round>> {
        let _reading = self.reading.lock(); // no acquisition may be reading the records that this changes
        let mut state = self.state.lock();
        let changes = state.in_flight.begin(rules);
        self.call_timer(&state);
        let has_some = !changes.is_empty();
        state.changes.extend(changes);
        has_some.then(|| Arc::clone(&state.round))
    }

    /// Appends the pending changes of `round`, unless another thread already has, and returns the result. The caller
    /// must not hold a lock.
    pub(crate) fn write(&self, round: &Arc<Round>) -> Result<PendingWrite> {
        if let Some(outcome) = round.0.get() {
            return outcome.clone();
        }
        let shared = &self.group.shared;
        let (outcome, frees) = {
            let mut writer = self.writing.lock();
            if let Some(outcome) = round.0.get() {
                return outcome.clone();
            }
            let now = shared.clock.now();
            // Rounds are written one at a time, so a round without a result is the one that is currently being filled.
            let (changes, update, ended) = {
                let mut state = self.state.lock();
                state.round = Arc::default();
                let changes = std::mem::take(&mut state.changes);
                let start = state.in_flight.next_start();
                let done_count = Some(i32::try_from(state.in_flight.next_done_count()).unwrap_or(i32::MAX));
                let ranges = InFlight::ranges_of(&changes, start);
                let start = Some(start);
                let notes = state.in_flight.notes_mut().take_unwritten();
                (changes, Update { start, ranges, done_count, notes, ..Update::default() }, state.ended.clone())
            };
            // No update may follow the tombstone that deletes the state.
            let outcome = ended.map_or(Ok(()), Err).and_then(|()| self.check_exists());
            let outcome = outcome.and_then(|()| writer.update(update, now));
            let frees = {
                let mut state = self.state.lock();
                let was_held_up = self.is_held_up(&state);
                let mut frees = false;
                self.observe_log_end(&mut state);
                for change in &changes {
                    frees |= state.in_flight.written(change, outcome.is_ok());
                }
                frees |= self.queue_due_retries(&mut state);
                if shared.isolation.is_active() && state.in_flight.held_count() == 0 {
                    shared.isolation.request_wake(); // an isolated record may be waiting for this
                    frees = true;
                }
                frees |= self.let_go_of_suspect(&mut state) || was_held_up && !self.is_held_up(&state);
                state.paused_until = if outcome.is_ok() { 0 } else { self.now() + micros(RETRY_AFTER) };
                self.call_timer(&state);
                frees
            };
            if outcome.is_ok() && writer.wants_snapshot() {
                // A failed snapshot is retried with the next change.
                let _ = self.write_snapshot(&mut writer, false);
            }
            let written = |end| PendingWrite::with_durability(Arc::clone(&writer.log), end, shared.log.durability);
            let outcome = outcome.map(written).map_err(|error| error.in_partition(self.partition.name()));
            let _ = round.0.set(outcome.clone());
            (outcome, frees)
        };
        if let Ok(written) = &outcome {
            written.partition().wake_waiters();
        }
        if frees {
            self.group.tell_free();
        }
        shared.after_write();
        outcome
    }

    /// Returns whether so many records are acquired or waiting that no new records may be acquired.
    pub(super) fn is_held_up(&self, state: &ShareState) -> bool {
        let held = usize::try_from(state.in_flight.held_count()).unwrap_or(usize::MAX);
        self.group.rules().is_some_and(|rules| rules.locks_max <= held || state.in_flight.is_full(&rules))
    }

    fn observe_log_end(&self, state: &mut ShareState) {
        if let Ok(end) = self.partition.high_watermark() {
            state.in_flight.observe_log_end(end);
        }
    }

    /// Makes the due retries runnable. Returns whether there were any.
    fn queue_due_retries(&self, state: &mut ShareState) -> bool {
        let Some(due) = state.in_flight.next_retry() else { return false };
        let now = self.now();
        if now < due {
            return false;
        }
        self.observe_log_end(state);
        state.in_flight.free_due(ClockReading { monotonic: now, wall: self.group.shared.clock.now() })
    }

    /// Exempts the deliveries that a crash has interrupted from the delivery limit, and appends that to the state log.
    pub(super) fn excuse_interruptions(&self) -> Result<()> {
        let round = {
            let mut state = self.state.lock();
            state.in_flight.excuse_interruptions().then(|| Arc::clone(&state.round))
        };
        round.map(|round| self.write(&round)).transpose().map(drop)
    }

    /// Returns the number of unfinished offsets, in constant time.
    pub(super) fn backlog(&self) -> Result<i64> {
        let mut state = self.state.lock();
        self.follow_log_start(&mut state)?;
        Ok(state.in_flight.backlog(self.partition.high_watermark()?))
    }

    /// Appends a snapshot of the whole state.
    pub(super) fn write_snapshot(&self, writer: &mut StateWriter, is_reset: bool) -> Result<Offset> {
        let now = self.group.shared.read_clocks();
        let content = SnapshotContent::capture(&self.state.lock().in_flight, now);
        writer.snapshot(content, is_reset, now.wall)
    }

    /// Frees the group's slot for a suspected poison record if that record's delivery has ended. Returns whether it
    /// did.
    fn let_go_of_suspect(&self, state: &mut ShareState) -> bool {
        let is_over = state.has_suspect && !state.in_flight.has_suspect();
        if is_over {
            state.has_suspect = false;
            self.group.release_suspect();
        }
        is_over
    }

    /// Advances the start offset to the log start offset, and counts the deleted unfinished records as lost.
    pub(super) fn follow_log_start(&self, state: &mut ShareState) -> Result<()> {
        let log_start = self.partition.log_start()?;
        if state.in_flight.start() < log_start {
            let lost = state.in_flight.raise(log_start);
            if 0 < lost {
                state.lost += lost.unsigned_abs();
                let (group, partition) = (&*self.group.name, self.partition.name());
                tracing::warn!(group, %partition, lost, "records were deleted before the share group was done with them");
            }
            self.let_go_of_suspect(state);
            state.frees = true; // records may have waited for their keys or for the poison slot
            self.call_timer(state);
        }
        Ok(())
    }

    /// Locks the state. Fails if the share-partition is closed or its topic was deleted.
    pub(super) fn usable(&self) -> Result<MutexGuard<'_, ShareState>> {
        self.check_exists()?;
        let state = self.state.lock();
        match &state.ended {
            Some(error) => Err(error.clone()),
            None => Ok(state),
        }
    }

    fn check_exists(&self) -> Result<()> {
        self.partition.check_process()?;
        self.partition.check_exists()
    }

    /// Writes the pending changes of all threads, and waits for a write in progress.
    fn write_rest(&self) -> Result<()> {
        let round = {
            let state = self.state.lock();
            (!state.changes.is_empty()).then(|| Arc::clone(&state.round))
        };
        match round {
            Some(round) => self.write(&round).map(drop),
            None => {
                drop(self.writing.lock());
                Ok(())
            }
        }
    }

    /// Stops deliveries and releases all acquired records, without counting their deliveries as attempts.
    pub(super) fn close(&self) -> Result<()> {
        self.reading.lock().close();
        self.end_dead_letters();
        let given_back = self.give_back(None, false).map(drop);
        self.finish(Error::new(ErrorKind::Closed));
        given_back
    }

    /// Discards the in-flight state and restarts at `start`. The caller must hold the `writer` lock.
    pub(super) fn begin_anew(&self, start: Offset) -> Result<()> {
        let mut state = self.usable()?;
        state.in_flight = InFlight::new(start);
        state.changes.clear(); // they refer to the discarded state
        self.let_go_of_suspect(&mut state);
        Ok(())
    }

    /// Makes all later operations on this share-partition fail with `error`.
    pub(super) fn finish(&self, error: Error) {
        let (had_suspect, was_isolated) = {
            let mut state = self.state.lock();
            state.ended.get_or_insert(error);
            (std::mem::take(&mut state.has_suspect), state.isolated_until.take().is_some())
        };
        self.reading.lock().close();
        if was_isolated {
            self.group.shared.isolation.cancel(&self.group); // its timer will not end the pause
        }
        if had_suspect {
            self.group.release_suspect();
        }
        if had_suspect || was_isolated {
            self.group.tell_free();
        }
    }

    #[cold]
    pub(super) fn not_held(&self, offset: Offset) -> Error {
        Error::new(ErrorKind::InvalidRecordState { offset }).in_partition(self.partition.name())
    }

    /// Returns the most recent failure reason of the record at `offset`.
    pub(super) fn reason(state: &ShareState, offset: Offset) -> Option<String> {
        state.in_flight.notes().reason(offset).map(|reason| reason.to_string())
    }

    /// Archives records whose dead letters are durable, and appends that change to the state log.
    pub(super) fn bury(&self, first: Offset, last: Offset) -> Result<()> {
        let round = {
            let mut state = self.state.lock();
            let change = state.in_flight.bury(first, last);
            state.counts.dead_letters += u64::try_from(last - first + 1).unwrap_or(0);
            state.changes.extend(change);
            Arc::clone(&state.round)
        };
        self.write(&round).map(drop)
    }
}

pub(super) fn micros(time: Duration) -> Micros {
    Micros::try_from(time.as_micros()).unwrap_or(Micros::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::config::ShareConsumerConfig;
    use crate::queue::QueueConfig;

    #[test]
    fn failure_reasons_are_dropped_with_their_records() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("");
        let queue = broker.queue_with("mails", QueueConfig::new().group(group)).unwrap();
        queue.push_all(["0", "1", "2"]).unwrap().wait().unwrap();
        let jobs = [(); 3].map(|()| queue.take(Duration::from_secs(10)).unwrap().unwrap());
        let [rejected, failed, _held] = jobs;
        let share = broker.engine().shares.find("mails").unwrap().shares().remove(0);
        let count = || share.state.lock().in_flight.notes().all().len();
        rejected.reject("no such address").wait().unwrap();
        assert_eq!(count(), 0, "the reason of an archived record is not kept");
        failed.fail("busy").wait().unwrap();
        assert_eq!(count(), 1);
        share.partition.delete_records(2).unwrap();
        share.follow_log_start(&mut share.state.lock()).unwrap();
        assert_eq!(count(), 0);
    }
}
