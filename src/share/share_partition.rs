//! A partition that a group shares: hands out its records, and writes down what becomes of them.
//!
//! A change takes three steps: it is marked, under the lock of the state; whoever comes first appends all that is marked by
//! then; and it takes effect, or is taken back. No lock that others need is held during the append, and nobody waits for a
//! sync.

mod acknowledge;
mod acquire;
mod overruns;
mod timer;

use std::fmt;
use std::thread::ThreadId;
use std::time::Duration;

pub(crate) use self::acknowledge::Verdict;
pub(crate) use self::acquire::{Acquired, Want};
use self::overruns::Overruns;
use super::group::ShareGroup;
use super::in_flight::{Change, InFlight, Micros};
use super::reading::Reader;
use super::rules::Rules;
use super::state_log::StateWriter;
use super::state_record::Update;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, AtomicBool, AtomicU64, Condvar, Mutex, MutexGuard, OnceLock, Ordering};
use crate::topic::{Partition, PendingWrite};
use crate::types::{Offset, TopicPartition};

/// What a group knows of one partition, and the way to it.
pub(crate) struct SharePartition {
    pub(super) group: Arc<ShareGroup>,
    pub(super) partition: Arc<Partition>,
    /// Locked by who takes records, before `state`.
    reading: Mutex<Reader>,
    /// Locked by who writes, before `state`.
    pub(super) writing: Mutex<StateWriter>,
    pub(super) state: Mutex<ShareState>,
    /// Nobody writes dead letters any more.
    pub(super) are_buried: Condvar,
    /// When the timer comes next, as far as it was told: so that nobody tells it again. Set by those who have changed the state.
    timer_at: AtomicU64,
    /// Whether it is durable where the group began. Set once.
    is_begun: AtomicBool,
}

/// Without the group, which would show it again.
impl fmt::Debug for SharePartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, partition) = (&self.group.name, self.partition.name());
        f.debug_struct("SharePartition").field("group", group).field("partition", partition).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
pub(super) struct ShareState {
    pub(super) in_flight: InFlight,
    /// What is to be written, and what will have become of that.
    changes: Vec<Change>,
    round: Arc<Round>,
    overruns: Overruns,
    /// When the pause ends that an isolated record of this partition has caused or waits for.
    isolated_until: Option<Micros>,
    /// Records that were deleted before they were done.
    pub(super) lost: u64,
    /// Why the last dead letter could not be written, and when to try again.
    pub(super) dead_letters: Option<(Error, Micros)>,
    /// Who is writing dead letters: others would write the same.
    pub(super) buried_by: Option<ThreadId>,
    /// Whether no more of them are written.
    pub(super) is_closing: bool,
    /// Whether the timer is to say that records are free.
    frees: bool,
    /// When the timer tries again what could not be written.
    paused_until: Micros,
    /// When somebody was last seen to work on it: if the process did not run since, it counts from there.
    seen: Micros,
    /// Whether it has one of the group's suspects in hand.
    has_suspect: bool,
    /// Why it can be used no more.
    pub(super) ended: Option<Error>,
    pub(super) counts: Counts,
}

/// What has happened to records since the open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) acquired: u64,
    pub(crate) accepted: u64,
    pub(crate) released: u64,
    pub(crate) rejected: u64,
    pub(crate) expired: u64,
    pub(crate) dead_letters: u64,
    /// Time from taking to ending, of all of them together.
    pub(crate) in_hand: Micros,
}

/// What is appended together.
#[derive(Debug, Default)]
pub(crate) struct Round(OnceLock<Result<PendingWrite>>);

/// Time until what could not be written is tried again.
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

    /// The time for locks and waits.
    pub(super) fn now(&self) -> Micros {
        self.group.shared.micros(self.group.shared.clock.instant())
    }

    pub(super) fn is_begun(&self) -> bool {
        self.is_begun.load(Ordering::Acquire)
    }

    pub(super) fn note_begun(&self) {
        self.is_begun.store(true, Ordering::Release);
    }

    /// Makes it durable where the group began. The caller holds no lock.
    pub(super) fn sync_beginning(&self) -> Result<()> {
        let log = Arc::clone(&self.writing.lock().log);
        log.sync_to(log.log_end()?)
    }

    /// The rules of the group have become known, or are others. Returns what is to be [written](SharePartition::write), if there is
    /// anything.
    pub(super) fn begin(&self, rules: &Rules) -> Option<Arc<Round>> {
        let _reading = self.reading.lock(); // nobody is just taking what changes its place here
        let mut state = self.state.lock();
        let changes = state.in_flight.begin(rules);
        self.call_timer(&state);
        let has_some = !changes.is_empty();
        state.changes.extend(changes);
        has_some.then(|| Arc::clone(&state.round))
    }

    /// Appends what is marked, unless somebody has. The caller holds no lock.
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
            // A round without an outcome is the one that is being filled: they are taken one after the other.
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
            // Nothing may follow the word that the state is gone.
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
                // What fails is tried again with the next change.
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

    /// Whether so many records are in hand, or wait, that no new ones are taken.
    pub(super) fn is_held_up(&self, state: &ShareState) -> bool {
        let held = usize::try_from(state.in_flight.held_count()).unwrap_or(usize::MAX);
        self.group.rules().is_some_and(|rules| rules.locks_max <= held || state.in_flight.is_full(&rules))
    }

    fn observe_log_end(&self, state: &mut ShareState) {
        if let Ok(end) = self.partition.high_watermark() {
            state.in_flight.observe_log_end(end);
        }
    }

    /// Makes the retries runnable that are due. Returns whether there were any.
    fn queue_due_retries(&self, state: &mut ShareState) -> bool {
        let Some(due) = state.in_flight.next_retry() else { return false };
        let now = self.now();
        if now < due {
            return false;
        }
        self.observe_log_end(state);
        state.in_flight.free_due((now, self.group.shared.clock.now()))
    }

    /// Exempts the deliveries that a crash has interrupted from the delivery limit, and writes that.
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

    /// Appends all of the state.
    pub(super) fn write_snapshot(&self, writer: &mut StateWriter, is_reset: bool) -> Result<Offset> {
        let now = (self.now(), self.group.shared.clock.now());
        let (all, notes) = {
            let in_flight = &self.state.lock().in_flight;
            ((Some(in_flight.start()), in_flight.ranges(now), in_flight.done_count()), in_flight.notes().all())
        };
        writer.snapshot(all, &notes, is_reset, now.1)
    }

    /// If the record that may end the process has come out of somebody's hands, the next one may be tried.
    fn let_go_of_suspect(&self, state: &mut ShareState) -> bool {
        let is_over = state.has_suspect && !state.in_flight.has_suspect();
        if is_over {
            state.has_suspect = false;
            self.group.release_suspect();
        }
        is_over
    }

    /// Records that are gone from the log cannot be worked on any more.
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
            state.frees = true; // what waited for them, by key or as a suspect
            self.call_timer(state);
        }
        Ok(())
    }

    /// The state, as long as it is of use.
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

    /// Writes what is marked, whoever marked it, and waits for what is being written.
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

    /// Gives back what anybody has, without counting it as a try, and hands out nothing more.
    pub(super) fn close(&self) -> Result<()> {
        self.reading.lock().close();
        self.end_dead_letters();
        let given_back = self.give_back(None, false).map(drop);
        self.finish(Error::new(ErrorKind::Closed));
        given_back
    }

    /// Has the group go on at `start`, whatever was done before. The caller holds the lock for writing.
    pub(super) fn begin_anew(&self, start: Offset) -> Result<()> {
        let mut state = self.usable()?;
        state.in_flight = InFlight::new(start);
        state.changes.clear(); // of what was there before
        self.let_go_of_suspect(&mut state);
        Ok(())
    }

    /// Nothing can be done with it from now on.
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

    /// The last reason that somebody gave for a record.
    pub(super) fn reason(state: &ShareState, offset: Offset) -> Option<String> {
        state.in_flight.notes().reason(offset).map(|reason| reason.to_string())
    }

    /// Writes that dead letters are where they belong.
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
    fn reasons_go_with_their_records() {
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
        assert_eq!(count(), 0, "nobody will ask for it");
        failed.fail("busy").wait().unwrap();
        assert_eq!(count(), 1);
        share.partition.delete_records(2).unwrap();
        share.follow_log_start(&mut share.state.lock()).unwrap();
        assert_eq!(count(), 0);
    }
}
