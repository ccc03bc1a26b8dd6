//! A recurring job with its progress, and its stored form.
//!
//! After the version, the value has these fields: nullable string cron expression, `int64` interval in ms or 0, string time zone,
//! `int16` missed runs (-1 for one job, or the maximum number), `int8` overlap, `int8` priority (-1, 0 or 1), `int8` paused,
//! `int64` next due time or -1, `int64` last due time or -1, `int8` whether a job id follows, nullable bytes payload, and an
//! array of headers, each a string and nullable bytes. An entry of release 58814e4d ends there. Others continue with an array of the
//! [spans](super::progress) that have passed, each two `int64`, an array of the ids of earlier jobs, and `int8` catching up.
//! During a trigger, its `int64` time follows.

use uuid::Uuid;

use super::calendar::Calendar;
use super::progress::Progress;
use super::recurrence::{MissedRuns, Recurrence, Times};
use crate::cap::Cap;
use crate::client_types::ProducerRecord;
use crate::jobs::id::JobId;
use crate::jobs::store::record::{read_id, write_id};
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::share::{Priority, RetainedRecords};
use crate::sync::{Arc, count_rare_path};
use crate::topic::{PendingWrite, Topic};
use crate::types::Timestamp;

/// The content of each job of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Payload {
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

impl Payload {
    /// Copies the value and the headers of `record`.
    pub(crate) fn of(record: &ProducerRecord<'_>) -> Self {
        let headers = record.get_headers().map(|(name, value)| (name.to_owned(), value.map(<[u8]>::to_vec)));
        Payload { value: record.get_value().map(<[u8]>::to_vec), headers: headers.collect() }
    }

    /// Returns a record with this content, after `first_header`. Its topic is empty.
    pub(super) fn to_record<'a>(&'a self, first_header: (&'a str, &'a [u8])) -> ProducerRecord<'a> {
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
        let headers = std::iter::once((first_header.0, Some(first_header.1))).chain(headers).collect();
        ProducerRecord { value: self.value.as_deref(), headers, ..ProducerRecord::new("", "") }
    }
}

/// The stored fields of a recurring job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryRecord {
    pub(super) recurrence: Recurrence,
    pub(super) payload: Payload,
    pub(super) is_paused: bool,
    pub(super) progress: Progress,
    pub(super) last_job: Option<JobId>,
    /// The jobs before the last one that may be unfinished, after a trigger or a catch-up.
    pub(super) earlier_jobs: Vec<JobId>,
    /// Whether more missed runs follow the last job, so that they do not count as overlapping it.
    pub(super) is_catching_up: bool,
    /// The time of the earliest trigger whose job may be in the queue without being listed here.
    pub(super) triggered_at: Option<Timestamp>,
}

/// The limit of [`EntryRecord::earlier_jobs`]. It is enough for the longest catch-up.
const EARLIER_JOBS_MAX: Cap<usize> = Cap::new(10_000, 4);

/// A recurring job of an open queue.
#[derive(Debug)]
pub(in crate::jobs) struct Entry {
    pub(super) record: EntryRecord,
    /// `None` if the stored recurrence is not valid on this machine, for example because it lacks the time zone.
    pub(super) calendar: Option<Calendar>,
    /// Whether `record` is ahead of the store.
    pub(super) is_unwritten: bool,
    /// The pushed jobs that must be durable before `record` is written.
    pub(super) unsynced_jobs: Vec<PendingWrite>,
    /// The pushed jobs that recovery must find until `record` is written.
    pub(super) retained_jobs: Vec<Arc<RetainedRecords>>,
    pub(super) has_logged_error: bool,
    /// False until the open has looked for occurrences that the stored progress does not cover.
    pub(super) is_recovered: bool,
    /// Whether a missed run waits for the starting program, which may declare another payload.
    pub(super) awaits_declaration: bool,
    /// The time at the last check of the wall clock.
    checked_at: Timestamp,
}

impl Entry {
    pub(super) fn new(record: EntryRecord, calendar: Option<Calendar>) -> Self {
        Entry {
            record,
            calendar,
            is_unwritten: false,
            unsynced_jobs: Vec::new(),
            retained_jobs: Vec::new(),
            has_logged_error: false,
            is_recovered: true,
            awaits_declaration: false,
            checked_at: Timestamp::MAX,
        }
    }

    /// Decodes a stored entry. Logs an error if it cannot run.
    pub(in crate::jobs) fn load(queue: &Topic, name: &str, bytes: &[u8]) -> Option<Self> {
        let report = |error: &dyn std::fmt::Display| {
            tracing::error!(
                queue = &**queue.name(),
                name,
                "a stored recurring job cannot run; declare it again: {error}"
            );
        };
        let record = EntryRecord::decode(queue.id(), bytes).inspect_err(|error| report(error)).ok()?;
        let calendar = record.recurrence.calendar().inspect_err(|error| report(error)).ok();
        Some(Entry { is_recovered: false, ..Entry::new(record, calendar) })
    }

    /// Moves the progress past the occurrence `due`. If it `is_missed`, the entry has not lived through the time until then.
    pub(super) fn advance_past(&mut self, due: Timestamp, is_missed: bool) {
        if let Some(calendar) = &self.calendar {
            let progress = &mut self.record.progress;
            if is_missed {
                progress.skip_to(calendar, due)
            } else {
                progress.advance_past(calendar, due)
            }
            (self.record.is_catching_up, self.is_unwritten) = (false, true);
        }
    }

    /// Moves the progress back if the wall clock was set back.
    pub(super) fn check_clock(&mut self, now: Timestamp) {
        if now < std::mem::replace(&mut self.checked_at, now)
            && let Some(calendar) = &self.calendar
        {
            self.is_unwritten |= self.record.progress.rewind_to(calendar, now);
        }
    }

    /// Returns whether the triggered job `id` can be one that a crash or an error has kept out of the record.
    pub(super) fn may_have_missed_trigger(&self, id: JobId) -> bool {
        let record = &self.record;
        record.triggered_at.is_some() && record.last_job != Some(id) && !record.earlier_jobs.contains(&id)
    }

    pub(super) fn add_job(&mut self, id: JobId) {
        let record = &mut self.record;
        let is_needed = !record.recurrence.allows_overlap && record.earlier_jobs.len() < EARLIER_JOBS_MAX.get();
        if is_needed && record.earlier_jobs.len() + 1 == EARLIER_JOBS_MAX.get() {
            count_rare_path("a recurring job has too many runs", || true);
            let count = EARLIER_JOBS_MAX.get();
            tracing::warn!(
                "a recurring job has {count} unfinished runs, so a later occurrence may overlap those from job {id} on"
            );
        }
        record.earlier_jobs.extend(record.last_job.replace(id).filter(|_| is_needed));
        self.is_unwritten = true;
    }

    /// Records a pushed occurrence. `is_last` is false if more missed runs follow it.
    pub(super) fn add_occurrence(&mut self, due: Timestamp, is_last: bool, id: JobId) {
        self.add_job(id);
        self.advance_past(due, false);
        self.record.is_catching_up = !is_last;
    }
}

impl EntryRecord {
    pub(super) fn new(recurrence: Recurrence, payload: Payload, progress: Progress) -> Self {
        EntryRecord {
            recurrence,
            payload,
            is_paused: false,
            progress,
            last_job: None,
            earlier_jobs: Vec::new(),
            is_catching_up: false,
            triggered_at: None,
        }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, TooLong> {
        let (recurrence, mut bytes) = (&self.recurrence, Vec::new());
        let mut writer = Writer::new(&mut bytes, Encoding::Classic);
        writer.nullable_string(recurrence.get_cron())?;
        writer.i64(if let Times::EveryMillis(millis) = recurrence.times { millis } else { 0 });
        writer.string(&recurrence.time_zone)?;
        writer.i16(match recurrence.missed_runs {
            MissedRuns::Once => -1,
            MissedRuns::Skip => 0,
            MissedRuns::UpTo(count) => count.cast_signed(),
        });
        writer.i8(recurrence.allows_overlap.into());
        writer.i8(recurrence.priority.cmp(&Priority::Normal) as i8);
        writer.i8(self.is_paused.into());
        writer.optional_i64(self.progress.next_due());
        writer.optional_i64(self.progress.last_due());
        writer.i8(self.last_job.is_some().into());
        if let Some(id) = self.last_job {
            write_id(&mut writer, id);
        }
        writer.nullable_bytes(self.payload.value.as_deref())?;
        writer.array_count(self.payload.headers.len())?;
        for (name, value) in &self.payload.headers {
            writer.string(name)?;
            writer.nullable_bytes(value.as_deref())?;
        }
        writer.array_count(self.progress.passed().len())?;
        self.progress.passed().iter().flat_map(|span| [span.start(), span.end()]).for_each(|time| writer.i64(*time));
        writer.array_count(self.earlier_jobs.len())?;
        self.earlier_jobs.iter().for_each(|id| write_id(&mut writer, *id));
        writer.i8(self.is_catching_up.into());
        if let Some(time) = self.triggered_at {
            writer.i64(time);
        }
        Ok(bytes)
    }

    pub(super) fn decode(queue: Uuid, bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let (expression, interval) = (reader.nullable_string()?, reader.i64()?);
        let recurrence = Recurrence {
            times: expression.map_or(Times::EveryMillis(interval), |expression| Times::Cron(expression.to_owned())),
            time_zone: reader.string()?.to_owned(),
            missed_runs: match reader.i16()? {
                ..0 => MissedRuns::Once,
                0 => MissedRuns::Skip,
                count => MissedRuns::UpTo(count.unsigned_abs()),
            },
            allows_overlap: reader.i8()? != 0,
            priority: match reader.i8()? {
                ..0 => Priority::Low,
                0 => Priority::Normal,
                _ => Priority::High,
            },
        };
        let (is_paused, next_due, last_due) = (reader.i8()? != 0, reader.optional_i64()?, reader.optional_i64()?);
        let last_job = (reader.i8()? != 0).then(|| read_id(&mut reader, queue)).transpose()?;
        let mut payload = Payload { value: reader.nullable_bytes()?.map(<[u8]>::to_vec), headers: Vec::new() };
        for _ in 0..reader.array_count()? {
            payload.headers.push((reader.string()?.to_owned(), reader.nullable_bytes()?.map(<[u8]>::to_vec)));
        }
        let (mut passed, mut record) = (Vec::new(), EntryRecord::new(recurrence, payload, Progress::default()));
        if 0 < reader.remaining() {
            for _ in 0..reader.array_count()? {
                passed.push(reader.i64()?..=reader.i64()?);
            }
            for _ in 0..reader.array_count()? {
                record.earlier_jobs.push(read_id(&mut reader, queue)?);
            }
            record.is_catching_up = reader.i8()? != 0;
        }
        let triggered_at = (0 < reader.remaining()).then(|| reader.i64()).transpose()?;
        let progress = Progress::from_stored(next_due, last_due, passed);
        Ok(EntryRecord { is_paused, progress, last_job, triggered_at, ..record })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::jobs::id::QueueTag;

    #[test]
    fn entry_round_trips_and_its_only_valid_prefixes_are_its_shorter_forms() {
        let queue = Uuid::from_u128(7);
        let payload = Payload::of(&ProducerRecord::new("", "report").header("schema", Some("1")));
        for (recurrence, last_job) in [
            (Recurrence::cron("@daily").time_zone("Asia/Tokyo").priority(Priority::Low), None),
            (Recurrence::every(Duration::from_secs(9)).missed_runs(MissedRuns::Skip).allow_overlap(), None),
            (
                Recurrence::cron("* * * * *").missed_runs(MissedRuns::UpTo(10_000)).priority(Priority::High),
                JobId::from_parts(QueueTag::of(queue), 1, 2, 3),
            ),
        ] {
            let (payload, is_paused) = (payload.clone(), last_job.is_some());
            let released = EntryRecord::new(recurrence, payload, Progress::from_stored(Some(5), Some(3), Vec::new()));
            let released = EntryRecord { is_paused, last_job, ..released };
            let (progress, earlier_jobs) =
                (Progress::from_stored(Some(5), None, vec![1..=3, 8..=9]), Vec::from_iter(last_job));
            let record = EntryRecord { progress, earlier_jobs, is_catching_up: true, ..released.clone() };
            let triggered = EntryRecord { triggered_at: Some(4), ..record.clone() };
            let bytes = triggered.encode().unwrap();
            let prefixes = (0..=bytes.len()).filter_map(|len| EntryRecord::decode(queue, &bytes[..len]).ok());
            assert_eq!(prefixes.collect::<Vec<_>>(), [released, record, triggered]);
        }
    }
}
