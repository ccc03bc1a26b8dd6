//! Recurring jobs: stored entries that push a job at each occurrence.
//!
//! An occurrence is appended to the queue and synced, and then the entry's progress is. The job is not deleted in between.
//! After a crash in between, the broker therefore finds the job by its header, and advances the progress past it.
//! A trigger has no due time from which to search, so the entry stores its time before the job is appended.

mod calendar;
mod cron;
mod entry;
mod progress;
mod recurrence;
mod wait;

use std::time::Duration;

pub(super) use self::entry::Entry;
use self::entry::EntryRecord;
pub(crate) use self::entry::Payload;
use self::progress::Progress;
pub use self::recurrence::{MissedRuns, Recurrence};
pub(super) use self::wait::DeclarationWaits;
use super::headers::{RECURRING_HEADER, check_application_headers, number};
use super::id::JobId;
use super::store::record::{StoredKey, StoredValue};
use super::tracker::{Tracker, Wakeups, ignore_permanent_error};
use crate::collections::SharedSort;
use crate::error::{Error, Result};
use crate::log::OffsetSpec;
use crate::record::Record;
use crate::schedule::{check_record_fits_topic, for_each_record};
use crate::share::job_header;
use crate::sync::Arc;
use crate::topic::{PendingWrite, Refusal, SpaceRequest, Topic, WriteKind};
use crate::types::{Durability, Timestamp};

/// A recurring job of a queue, from [`Queue::recurring_jobs`](crate::queue::Queue::recurring_jobs).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecurringJob {
    /// The name with which it was declared.
    pub name: String,
    /// When and how it is pushed.
    pub recurrence: Recurrence,
    /// Whether it is [paused](crate::queue::Queue::pause_recurring).
    pub is_paused: bool,
    /// The next due time in milliseconds since the Unix epoch, or `None` if it is paused or has no more occurrences.
    pub next_run: Option<Timestamp>,
    /// The job that it pushed last.
    pub last_job: Option<JobId>,
}

const MAX_NAME_BYTES: usize = 249;

/// The size limit of a new entry: 64 KiB and its first span. The whole entry is rewritten at each occurrence.
const MAX_ENTRY_BYTES: usize = (64 << 10) + 25;

const MAX_ENTRIES_PER_QUEUE: usize = 10_000;

/// How late an occurrence can be pushed without counting as missed.
const ON_TIME_MS: Timestamp = 60_000;

/// Occurrences are admitted before their entries are locked, when their sizes are still unknown.
const OCCURRENCES: SpaceRequest<'static> = SpaceRequest::new(WriteKind::New, 0);

/// The due time in the header of a triggered job.
const TRIGGERED: Timestamp = -1;

/// The longest interval between two checks of the wall clock, which can be set at any time.
const CLOCK_CHECK_INTERVAL_MS: Timestamp = 1000;

impl Tracker {
    /// Creates or updates an entry, durably. An existing one keeps its progress and its pause.
    pub(crate) fn declare_recurring(&self, name: &str, recurrence: Recurrence, payload: Payload) -> Result<()> {
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            let reason =
                format!("the name of a recurring job has {} bytes, but must have 1 to {MAX_NAME_BYTES}", name.len());
            return Err(Error::illegal_argument(reason));
        }
        let recurrence = recurrence.expand_shorthands()?;
        let (calendar, now) = (recurrence.calendar()?, self.context.clock.now());
        let header = occurrence_header(name, Timestamp::MAX, u16::MAX.into());
        let job = payload.to_record((RECURRING_HEADER, &header));
        check_application_headers(job.get_headers().skip(1))?;
        check_record_fits_topic(self.topic()?.config(), &job, now)?;
        if calendar.matches_only_gaps(now) {
            let reason = format!("the recurring job {name:?} matches only local times that daylight saving time skips");
            return Err(Error::illegal_argument(reason));
        }
        if let Some(expression) = recurrence.get_cron()
            && let Some(cause) = cron::likely_mistake(expression)
        {
            let (queue, next_runs) = (&**self.name(), calendar.describe_next_runs(now));
            tracing::warn!(queue, name, expression, next_runs, "a recurring job may not run when intended: {cause}");
        }
        let mut record = EntryRecord::new(recurrence, payload, Progress::new(&calendar, now));
        encode(&record, MAX_ENTRY_BYTES)?;
        // An entry whose last occurrence has passed can still be declared again.
        let is_unchanged = |old: &Entry| old.record.recurrence.times == record.recurrence.times;
        if record.progress.next_due().is_none() && !self.recurring.lock().get(name).is_some_and(is_unchanged) {
            return Err(Error::illegal_argument(format!(
                "the recurring job {name:?} would never be due: check its times"
            )));
        }
        self.topic_for(record.recurrence.priority)?;
        self.context.store.create()?;
        let has_space = self.admit_jobs(OCCURRENCES);

        let mut wakeups = Wakeups::default(); // dropped after the lock
        let _retained = self.context.shares.retain_finished_records();
        let mut entries = self.recurring.lock();
        if let Some(old) = entries.get_mut(name) {
            // The occurrences that are already due follow the old times, but today's workers must understand their payload.
            if std::mem::take(&mut old.awaits_declaration) {
                self.schedule_maintenance(Duration::ZERO); // the timer is set for the end of the wait, not for the next run
            }
            let stored_payload = std::mem::replace(&mut old.record.payload, record.payload.clone());
            if let Err(error) = self.push_due(name, old, &has_space, &mut wakeups) {
                tracing::error!(queue = &**self.name(), name, "cannot push a recurring job: {error}");
            }
            old.record.payload = stored_payload; // it changes in one write with the times
            self.write_entry(name, old, &mut wakeups)?;
            let (before, after) = (&old.record.recurrence, &record.recurrence);
            let has_same_times =
                old.calendar.is_some() && (&before.times, &before.time_zone) == (&after.times, &after.time_zone);
            record = EntryRecord { recurrence: record.recurrence, payload: record.payload, ..old.record.clone() };
            if !has_same_times {
                record.progress.change_calendar(&calendar, now);
            }
            if record == old.record && old.calendar.is_some() {
                return self.sync_store(); // the sync of an earlier call may have failed
            }
        } else if MAX_ENTRIES_PER_QUEUE <= entries.len() {
            let reason =
                format!("queue {} has {MAX_ENTRIES_PER_QUEUE} recurring jobs, which is the limit", self.name());
            return Err(Error::illegal_state(reason));
        }
        self.append_entry(name, Some(&record), &mut wakeups)?;
        entries.insert(name.to_owned(), Entry::new(record, Some(calendar)));
        self.schedule_maintenance(Duration::ZERO);
        self.sync_store()
    }

    pub(crate) fn list_recurring(&self) -> Vec<RecurringJob> {
        self.recurring.lock().iter().map(|(name, entry)| describe(name, entry)).collect()
    }

    /// Removes an entry durably. Returns whether it existed.
    pub(crate) fn remove_recurring(&self, name: &str) -> Result<bool> {
        let mut wakeups = Wakeups::default();
        let mut entries = self.recurring.lock();
        if !entries.contains_key(name) {
            // The sync of an earlier call may have failed.
            return if self.context.store.exists() { self.sync_store().map(|()| false) } else { Ok(false) };
        }
        self.append_entry(name, None, &mut wakeups)?;
        entries.remove(name);
        self.sync_store().map(|()| true)
    }

    /// Pauses or resumes an entry durably. The occurrences during a pause are skipped.
    pub(crate) fn set_recurring_paused(&self, name: &str, is_paused: bool) -> Result<()> {
        let mut wakeups = Wakeups::default();
        let mut entries = self.recurring.lock();
        let entry = entries.get_mut(name).ok_or_else(|| self.unknown_entry_error(name))?;
        self.write_entry(name, entry, &mut wakeups)?;
        let mut record = EntryRecord { is_paused, ..entry.record.clone() };
        let now = self.context.clock.now();
        if let Some((calendar, due)) = entry.calendar.as_ref().zip(record.progress.next_due())
            && entry.record.is_paused
            && due <= now
        {
            record.progress.advance_past(calendar, now);
        }
        self.append_entry(name, Some(&record), &mut wakeups)?;
        entry.record = record;
        self.schedule_maintenance(Duration::ZERO);
        self.sync_store()
    }

    /// Pushes the job of an entry now, durably and without changing its next occurrence.
    pub(crate) fn trigger_recurring(&self, name: &str) -> Result<JobId> {
        self.admit_jobs(OCCURRENCES).map_err(Refusal::report)?;
        let mut wakeups = Wakeups::default();
        let mut entries = self.recurring.lock();
        let entry = entries.get_mut(name).ok_or_else(|| self.unknown_entry_error(name))?;
        let _ = self.has_unfinished_job(entry); // keeps the list of earlier jobs short
        let (now, unresolved) = (self.context.clock.now(), entry.record.triggered_at);
        if !entry.record.recurrence.allows_overlap {
            (entry.record.triggered_at, entry.is_unwritten) = (Some(unresolved.unwrap_or(now).min(now)), true);
            self.write_entry(name, entry, &mut wakeups)?;
        }
        let id = self.push_occurrence(entry, &occurrence_header(name, TRIGGERED, 0), now, &mut wakeups)?;
        entry.record.triggered_at = unresolved;
        entry.add_job(id);
        self.write_entry(name, entry, &mut wakeups).map(|()| id)
    }

    fn unknown_entry_error(&self, name: &str) -> Error {
        Error::illegal_argument(format!("queue {} has no recurring job called {name:?}", self.name()))
    }

    /// Pushes the missed runs that wait for a declaration, because the program is not going to make one.
    pub(crate) fn push_missed_runs(&self) {
        self.context.declaration_waits.remove(self.name());
        if self.recurring.lock().values().any(|entry| entry.awaits_declaration) {
            self.run_recurring();
        }
    }

    /// Pushes the jobs that are due. Returns the delay until the next call, or `None` if no entry is active.
    pub(super) fn run_recurring(&self) -> Option<Duration> {
        let (clock, mut is_due) = (&self.context.clock, false);
        let mut entries =
            Some(self.recurring.lock()).filter(|entries| entries.values().any(|entry| entry.is_recovered))?;
        let (now, wait) = (clock.now(), self.context.declaration_waits.remaining(self.name(), clock.instant()));
        for entry in entries.values_mut() {
            entry.awaits_declaration &= wait.is_some();
            entry.check_clock(now);
            is_due |= has_work(entry, now);
        }
        drop(entries);
        if is_due && !self.push_all_due() {
            return Some(Duration::from_secs(1));
        }
        let wait_end = now.saturating_add(wait.map_or(0, |wait| wait.as_millis().max(1) as Timestamp));
        let next_check =
            |entry: &Entry| next_run(entry).map(|due| if entry.awaits_declaration { wait_end } else { due });
        let earliest = self.recurring.lock().values().filter_map(next_check).min()?;
        Some(Duration::from_millis(
            earliest.saturating_sub(clock.now()).clamp(0, CLOCK_CHECK_INTERVAL_MS).unsigned_abs(),
        ))
    }

    /// Returns whether all entries have succeeded. They take each step together, so that they share its sync.
    fn push_all_due(&self) -> bool {
        let has_space = self.admit_jobs(OCCURRENCES);
        let mut wakeups = Wakeups::default(); // dropped last
        let _retained = self.context.shares.retain_finished_records();
        let (mut entries, now) = (self.recurring.lock(), self.context.clock.now());
        let mut due: Vec<_> =
            entries.iter_mut().filter(|(_, entry)| has_work(entry, now) && self.topic().is_ok()).collect();
        let pushed: Vec<_> =
            due.iter_mut().map(|(name, entry)| self.push_due(name, entry, &has_space, &mut wakeups)).collect();
        let appended: Vec<_> =
            due.iter_mut().map(|(name, entry)| self.append_progress(name, entry, &mut wakeups)).collect();
        let mut has_succeeded = true;
        for (((name, entry), pushed), appended) in due.into_iter().zip(pushed).zip(appended) {
            let result = pushed.and(appended.and_then(|write| sync_progress(entry, write)));
            if let Some(error) = result.as_ref().err().filter(|_| !entry.has_logged_error) {
                tracing::error!(
                    queue = &**self.name(),
                    name,
                    "cannot push a recurring job; retrying every second: {error}"
                );
            }
            entry.has_logged_error = result.is_err();
            has_succeeded &= result.is_ok();
        }
        has_succeeded
    }

    /// Appends the jobs of an entry that are due, and advances its progress in memory.
    fn push_due(
        &self,
        name: &str,
        entry: &mut Entry,
        has_space: &std::result::Result<(), Refusal<'_>>,
        wakeups: &mut Wakeups,
    ) -> Result<()> {
        let now = self.context.clock.now();
        entry.check_clock(now);
        let Some((first, calendar)) = overdue_run(entry, now).zip(entry.calendar.as_ref()) else {
            return Ok(());
        };
        self.topic_of_entry(entry)?.loaded_partitions()?; // any of them may already have the occurrence
        let recurrence = &entry.record.recurrence;
        let count = if let MissedRuns::UpTo(count) = recurrence.missed_runs { count.into() } else { 1 };
        let mut occurrences = calendar.latest_occurrences(first, now, count);
        let latest = occurrences.last().copied().unwrap_or(first);
        let was_closed = (first.saturating_add(1)..=now).contains(&self.context.opened_at); // a later open had a wrong clock
        let is_missed = first < latest || was_closed || ON_TIME_MS < now.saturating_sub(first);
        let is_skipped = is_missed && recurrence.missed_runs == MissedRuns::Skip;
        occurrences.retain(|due| !is_skipped && entry.record.progress.is_pending(*due, now));
        let may_overlap = recurrence.allows_overlap || entry.record.is_catching_up;
        let is_overlapping = !may_overlap && self.has_unfinished_job(entry)?;
        if is_overlapping || occurrences.is_empty() {
            tracing::debug!(queue = &**self.name(), name, is_overlapping, "skipping the due runs of a recurring job");
            entry.advance_past(latest, is_missed);
            return Ok(());
        }
        has_space.clone().map_err(Refusal::report)?;
        for (following, due) in occurrences.iter().rev().enumerate().rev() {
            let id = self.push_occurrence(entry, &occurrence_header(name, *due, following), *due, wakeups)?;
            entry.add_occurrence(*due, following == 0, id);
        }
        Ok(())
    }

    /// Returns whether any job of an entry is unfinished, and forgets the earlier jobs before the first such one.
    fn has_unfinished_job(&self, entry: &mut Entry) -> Result<bool> {
        let EntryRecord { earlier_jobs, last_job, .. } = &mut entry.record;
        let finished = earlier_jobs.iter().take_while(|id| matches!(self.is_unfinished(**id), Ok(false))).count();
        earlier_jobs.drain(..finished);
        earlier_jobs.iter().chain(&*last_job).try_fold(false, |is_found, id| Ok(is_found || self.is_unfinished(*id)?))
    }

    fn topic_of_entry(&self, entry: &Entry) -> Result<Arc<Topic>> {
        // Creating a topic could wait for a deletion, so use the queue's own topic if that of the priority was deleted.
        let name = entry.record.recurrence.priority.topic_of(self.name());
        self.context.topics.find(&name)?.map_or_else(|| self.topic(), Ok)
    }

    fn push_occurrence(
        &self,
        entry: &mut Entry,
        header: &[u8],
        due: Timestamp,
        wakeups: &mut Wakeups,
    ) -> Result<JobId> {
        let topic = self.topic_of_entry(entry)?;
        let (id, write) =
            self.append_job(&topic, &entry.record.payload.to_record((RECURRING_HEADER, header)), due, None, wakeups)?;
        let offset = id.first_location().map_or(0, |at| at.offset);
        entry.retained_jobs.push(self.context.shares.retain_records(write.partition(), offset..offset + 1));
        entry.unsynced_jobs.push(write.requiring(Durability::Fsync));
        Ok(id)
    }

    /// Syncs the jobs that an entry has pushed, and then stores its progress durably.
    fn write_entry(&self, name: &str, entry: &mut Entry, wakeups: &mut Wakeups) -> Result<()> {
        self.append_progress(name, entry, wakeups).and_then(|write| sync_progress(entry, write))
    }

    /// Syncs the jobs that an entry has pushed, and then appends its progress if that has changed.
    fn append_progress(&self, name: &str, entry: &mut Entry, wakeups: &mut Wakeups) -> Result<Option<PendingWrite>> {
        if !entry.is_unwritten {
            return Ok(None);
        }
        while let Some(write) = entry.unsynced_jobs.last() {
            wakeups.wake_partition(write.partition());
            match write.wait_under_lock() {
                Err(error) if !error.is_unknown_topic() => return Err(error),
                _ => entry.unsynced_jobs.pop(),
            };
        }
        self.append_entry(name, Some(&entry.record), wakeups)?;
        self.context.store.pending_write().map(Some)
    }

    fn append_entry(&self, name: &str, record: Option<&EntryRecord>, wakeups: &mut Wakeups) -> Result<()> {
        let (context, bytes) = (&self.context, record.map(|record| encode(record, usize::MAX)).transpose()?);
        let record = (StoredKey::Recurring(name), bytes.as_deref().map(StoredValue::Recurring));
        wakeups.wake_partition(context.store.partition()?);
        context.store.append(self.topic_id(), &[record], context.clock.now()).map(drop).map_err(|failure| failure.error)
    }

    fn sync_store(&self) -> Result<()> {
        self.context.store.pending_write()?.wait_under_lock()
    }

    /// Advances each entry past the occurrences that are in the queue, although its stored progress does not cover them.
    pub(super) fn recover_recurring(&self) -> Result<()> {
        let mut wakeups = Wakeups::default();
        let mut entries = self.recurring.lock();
        entries.values_mut().for_each(|entry| entry.is_recovered = true); // the timer sees this after the unlock
        let times = entries.values().flat_map(|entry| [next_run(entry), entry.record.triggered_at]);
        let Some(earliest) = times.flatten().min() else { return Ok(()) };
        let (mut found, mut unread) = (Vec::new(), None);
        // An entry waits while a partition of its topic is not loaded, so a later open can still find its occurrence there.
        for (first, partition) in &self.opened_partitions(&mut unread)? {
            let write = PendingWrite::with_durability(Arc::clone(partition), partition.log_end()?, Durability::Fsync);
            ignore_permanent_error(write.wait_under_lock())?;
            let end = partition.high_watermark()?;
            let start = match partition.list_offset(OffsetSpec::Timestamp(earliest)) {
                Ok(found) => found.map_or(end, |found| found.offset),
                Err(_) => partition.log_start()?,
            };
            for_each_record(partition, start..end, &mut |record| {
                let id = JobId::of_record(self.topic_id(), first.with_offset(record.offset()), record);
                let occurrence = parse_occurrence(record).filter(|(name, ..)| entries.contains_key(*name));
                found.extend(occurrence.map(|(name, due, is_last)| (due, name.to_owned(), is_last, id)));
            })?;
        }
        found.shared_sort();
        for (due, name, is_last, id) in found {
            let Some(entry) = entries.get_mut(&name) else { continue };
            if due == TRIGGERED {
                if entry.may_have_missed_trigger(id) && self.is_unfinished(id).unwrap_or(true) {
                    entry.add_job(id);
                }
            } else if next_run(entry).is_some() && entry.record.progress.is_pending(due, self.context.opened_at) {
                entry.add_occurrence(due, is_last, id);
            }
        }
        for (name, entry) in entries.iter_mut() {
            entry.is_unwritten |= entry.record.triggered_at.take_if(|_| unread.is_none()).is_some();
            let _ = self.write_entry(name, entry, &mut wakeups); // the timer retries
            entry.awaits_declaration = entry.record.recurrence.missed_runs != MissedRuns::Skip
                && overdue_run(entry, self.context.opened_at).is_some();
            if entry.awaits_declaration {
                self.context.declaration_waits.add(self.name());
            }
        }
        Ok(())
    }
}

fn describe(name: &str, entry: &Entry) -> RecurringJob {
    RecurringJob {
        name: name.to_owned(),
        recurrence: entry.record.recurrence.clone(),
        is_paused: entry.record.is_paused,
        next_run: next_run(entry),
        last_job: entry.record.last_job,
    }
}

/// Describes an encoded entry of the queue with this topic id, unless it is malformed.
pub(super) fn describe_stored(queue: uuid::Uuid, name: &str, bytes: &[u8]) -> Option<RecurringJob> {
    let record = EntryRecord::decode(queue, bytes).ok()?;
    let calendar = record.recurrence.calendar().ok();
    Some(describe(name, &Entry::new(record, calendar)))
}

fn next_run(entry: &Entry) -> Option<Timestamp> {
    entry.record.progress.next_due().filter(|_| !entry.record.is_paused && entry.calendar.is_some())
}

fn overdue_run(entry: &Entry, now: Timestamp) -> Option<Timestamp> {
    next_run(entry).filter(|due| *due <= now && !entry.awaits_declaration)
}

fn has_work(entry: &Entry, now: Timestamp) -> bool {
    entry.is_unwritten || overdue_run(entry, now).is_some()
}

fn sync_progress(entry: &mut Entry, write: Option<PendingWrite>) -> Result<()> {
    write.map_or(Ok(()), |write| write.wait_under_lock())?;
    entry.is_unwritten = false;
    entry.retained_jobs.clear();
    Ok(())
}

fn occurrence_header(name: &str, due: Timestamp, following: usize) -> Vec<u8> {
    format!("{due}:{following}:{name}").into_bytes()
}

/// Returns the entry's name, the due time, and whether it was the last job of its push.
fn parse_occurrence<'a>(record: &Record<'a>) -> Option<(&'a str, Timestamp, bool)> {
    let mut fields = job_header(record.headers(), RECURRING_HEADER)?.splitn(3, |byte| *byte == b':');
    let (due, following) = (number(fields.next()?)?, number(fields.next()?)?);
    Some((str::from_utf8(fields.next()?).ok()?, due, following == 0))
}

fn encode(record: &EntryRecord, len_max: usize) -> Result<Vec<u8>> {
    record.encode().ok().filter(|bytes| bytes.len() <= len_max).ok_or_else(|| {
        Error::illegal_argument(
            "a recurring job must have at most 64 KiB, including its payload: push a reference to larger data",
        )
    })
}
