//! The state machine that makes the decisions about the jobs of one queue. It uses no lock, clock or I/O.
//!
//! A driver gives it the time, requests, and reports of what has happened. It answers a request with [`Change`]s. The driver appends
//! those to the store and passes them to [`QueueState::apply`], as recovery does with the stored ones. What must follow, the driver
//! finds in the [`Effect`]s. The [tracker](super::tracker) drives it in a broker, and [`stored_view`](super::stored_view) from files.
//!
//! Attempts and locks are the state of a record, which ordinary share groups have too. Each partition keeps them in its own
//! machine, so a plain job never comes here. The driver passes a record's [`RecordProgress`](crate::share::RecordProgress) where it matters.
//!
//! # States and transitions
//!
//! | from | event | to | durable first |
//! |---|---|---|---|
//! | | push | waiting or scheduled | the record, with its key |
//! | scheduled | it is due | waiting | the record in the queue, then the wheel's progress |
//! | scheduled | it is run now | waiting | the record in the queue, then the mark in the schedule |
//! | waiting, retrying | a worker acquires it, in its key's turn | running | nothing |
//! | running | failure, timeout, postponement, crash | retrying | nothing |
//! | running | success, even after a cancellation | done | the window and `Done`, if it needs them |
//! | running | rejection, or the last attempt fails | dead | `Dead`, then the dead letter |
//! | scheduled, waiting, retrying | cancellation | cancelled | the record, then `Cancelled` |
//! | scheduled, waiting, retrying | a `replace` push | cancelled | both records, then `Replaced` |
//! | running | one of these two, and then any end but success | cancelled | the same |
//! | dead | redrive | waiting | the new record |
//! | dead, or done without an outcome | a reset to an earlier offset | waiting | the delivery state |
//! | scheduled | purge | unknown | the record, then `Purged`, or its position as forgotten |
//! | waiting, running, retrying | purge, deletion of its record, a reset past it | unknown | its position as forgotten |
//! | done, dead, cancelled | the retention has passed, or a full store needs the space | unknown | its position as forgotten, then the tombstone |
//!
//! # Rules
//!
//! | rule | place |
//! |---|---|
//! | Done means that a handler has succeeded. | [`status`] |
//! | A lost job is not mistaken for the one that gets its offset. | [`push_times`] |
//! | An ending is final, and a redrive sends each job once. | [`endings`] |
//! | A push is dropped only for a job that will run or has its window, and the newest version wins. | [`keys`] |
//! | A redrive does not undo a newer version. | [`versions`] |
//! | One handler runs per job and per key. | [`delivery`] |
//! | A wrong clock neither ends nor extends windows and results. | [`clock`] |
//! | Memory follows the unfinished jobs. | [`expiry`], [`outcomes`] |
//! | A full store gives up no outcome that keeps a job from running again. | [`giving_up`] |
//! | Recovery completes replacements, and the schedule sends no job twice. | [`index`] |
//! | What uses an attempt, when a job is dead, and when it runs apart. | [`attempts`](crate::share::attempts) |
//! | What a handler's end counts as, for each cause of its stop signal. Clusters share this rule. | `queue::signal` |

mod clock;
mod delivery;
mod endings;
mod expiry;
mod giving_up;
mod index;
mod keys;
#[cfg(test)]
mod model_tests;
mod outcomes;
mod positions;
mod push_times;
mod status;
mod turns;
mod versions;

pub(super) use self::clock::SteadyClock;
pub(super) use self::expiry::Copies;
pub(super) use self::giving_up::ExpendableOutcome;
pub(super) use self::index::{FoundRecord, IndexScan, UnreadSources};
pub(super) use self::keys::{Claim, Replacement};
pub(super) use self::positions::PositionSet;
pub(super) use self::push_times::{PUSH_TIMES_PER_BLOCK, store_push_times};
pub(super) use self::status::Answer;
pub(super) use self::versions::DeadVersions;
use self::{index::JobIndex, keys::KeyTable, outcomes::OutcomeTable, push_times::PushTimes, turns::KeyTurns};
use super::headers::Job;
use super::id::{JobId, QueueTag};
use super::store::record::{Change, QueueRecord, StoredKey, StoredValue};
use crate::collections::{SortedMap, SortedSet};
use crate::share::JobLocation;
use crate::types::{ClockReading, Offset};

/// Everything that is known about the jobs of a queue, beyond the delivery state of their records.
#[derive(Debug, Default)]
pub(crate) struct QueueState {
    record: QueueRecord,
    is_record_unwritten: bool,
    outcomes: OutcomeTable,
    push_times: PushTimes,
    undecided: SortedMap<JobId, endings::Undecided>,
    /// The records of the store below this offset are durable.
    durable_end: Offset,
    /// `None` until a job has a key, or the id of a job that has moved is needed.
    index: Option<JobIndex>,
    keys: KeyTable,
    dead_versions: DeadVersions,
    turns: KeyTurns,
    /// The records that have kept their turns through a reset, although others may have to run before their next attempts.
    turns_from_before_reset: SortedSet<JobLocation>,
    /// The unfinished records whose end matters here.
    watched: SortedMap<JobLocation, Job>,
    /// The watched records that have ended while their handlers still run. A redrive can give such a job another record.
    overrunning: SortedMap<JobLocation, JobId>,
    /// The records whose deaths are stored. Their dead letters may need many attempts, which must not store them again.
    dying: SortedSet<JobLocation>,
    /// The latest progress report of each running job, with the id of its delivery.
    reports: SortedMap<JobId, (u64, String)>,
    expiry: expiry::Timing,
    effects: Vec<Effect>,
}

/// Work for the driver.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Keep this record of the job from being acquired, and report that with [`QueueState::on_withdrawn`].
    Withdraw(JobId, JobLocation),
    /// Make workers ask again whether this record may start, because the last answer is out of date.
    Reconsider(JobLocation),
    /// Store the [success](QueueState::succeed) of a job whose record was accepted without that.
    StoreSuccess(Job),
    /// Wake the callers that wait for this job, or for any job.
    Wake(Option<JobId>),
    /// Let the schedule free the space of this job.
    ReclaimEntry(JobId),
    /// Log that some jobs become unknown as soon as they end.
    WarnOfEarlyExpiry,
    /// Scan the queue again, and report its [revived](QueueState::revived) jobs.
    Rebuild,
    /// Run the maintenance after this many milliseconds at the latest.
    Maintain(u64),
}

impl QueueState {
    /// Returns an empty state. What is applied counts as durable until [`on_durable`](QueueState::on_durable) is first called.
    pub(super) fn new(queue: QueueTag) -> Self {
        QueueState { outcomes: OutcomeTable::new(queue), durable_end: Offset::MAX, ..QueueState::default() }
    }

    pub(super) fn set_time(&mut self, now: ClockReading) {
        if self.record.clock.advance(now) && self.expiry.is_started {
            self.change_record();
        }
    }

    /// Applies a change that the store has at `offset`.
    pub(super) fn apply(&mut self, change: Change<'_>, offset: Offset) {
        match change {
            (_, Some(StoredValue::Queue(record))) => {
                self.expiry.is_started |= record.mark.is_some();
                (self.record, self.is_record_unwritten) = (*record, false);
            }
            (StoredKey::Queue, _) => self.record = QueueRecord::default(),
            (StoredKey::Outcome(id), Some(StoredValue::Outcome(outcome))) => self.apply_outcome(id, outcome, offset),
            (StoredKey::Outcome(id), _) => self.outcomes.set(id, None),
            (StoredKey::Window(hash), Some(StoredValue::Window(window))) => self.apply_window(hash, Some(window)),
            (StoredKey::Window(hash), _) => self.apply_window(hash, None),
            (StoredKey::PushTimes(first), Some(StoredValue::PushTimes(block))) => {
                self.push_times.set(first, Some(block));
                self.start_expiry();
            }
            (StoredKey::PushTimes(first), _) => self.push_times.set(first, None),
            (StoredKey::DeadVersion(hash), Some(StoredValue::DeadVersion(version))) => {
                self.dead_versions.insert(hash, (version, offset));
                self.start_expiry();
            }
            (StoredKey::DeadVersion(hash), _) => _ = self.dead_versions.remove(&hash),
            (StoredKey::Recurring(_), _) => {}
        }
    }

    /// Applies a change that was stored at the wall time `stored_at`.
    pub(super) fn replay(&mut self, change: Change<'_>, offset: Offset, stored_at: i64) {
        let has_value = change.1.is_some();
        self.apply(change, offset);
        // Release 58814e4d stores no clock. A wall clock that is behind at the first open must not become the queue's.
        if let (true, ClockReading { uptime_ms: 0, boot: 0, wall }) = (has_value, &mut self.record.clock.last) {
            *wall = stored_at;
        }
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns the queue's record if it has changed. It must be appended before any other change.
    pub(super) fn unwritten_record(&self) -> Option<Change<'static>> {
        self.is_record_unwritten.then(|| self.record.clone().into_change())
    }

    /// Returns the record for a change that is safe to act on before it is stored.
    fn change_record(&mut self) -> &mut QueueRecord {
        if !std::mem::replace(&mut self.is_record_unwritten, true) {
            self.effects.push(Effect::Maintain(0));
        }
        &mut self.record
    }

    pub(super) fn is_paused(&self) -> bool {
        self.record.is_paused
    }

    pub(super) fn set_paused(&self, is_paused: bool) -> Change<'static> {
        QueueRecord { is_paused, ..self.record.clone() }.into_change()
    }

    pub(super) fn close(&mut self) {
        self.is_record_unwritten |= self.expiry.is_started && self.record.clock.skew != 0; // a reboot continues from this time
        self.effects.push(Effect::Wake(None));
    }

    /// Forgets all jobs, because the queue was deleted. Returns the keys that it has in the store.
    pub(super) fn delete(&mut self) -> Vec<StoredKey<'static>> {
        let keys = self.stored_keys().chain([StoredKey::Queue]).collect();
        *self = QueueState::new(self.outcomes.queue());
        self.record.lost_before = i64::MAX; // a call in progress must not take a missing outcome for a success
        self.effects.push(Effect::Wake(None));
        keys
    }

    /// Returns whether the store has nothing of this queue.
    pub(super) fn is_empty(&self) -> bool {
        self.record == QueueRecord::default() && self.stored_keys().next().is_none()
    }

    fn stored_keys(&self) -> impl Iterator<Item = StoredKey<'static>> + '_ {
        let outcomes = self.outcomes.iter().map(|(id, _)| StoredKey::Outcome(id));
        let versions = self.dead_versions.keys().copied().map(StoredKey::DeadVersion);
        outcomes.chain(self.keys.stored_keys()).chain(self.push_times.stored_keys()).chain(versions)
    }
}
