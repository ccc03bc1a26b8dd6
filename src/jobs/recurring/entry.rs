//! A recurring job with its progress, and its stored form.
//!
//! After the version, the value has these fields: nullable string cron expression, `int64` interval in ms or 0, string time zone,
//! `int16` missed runs (-1 for one job, or the maximum number), `int8` overlap, `int8` priority (-1, 0 or 1), `int8` paused,
//! `int64` next due time or -1, `int64` last due time or -1, `int8` whether a job id follows, nullable bytes payload, and an
//! array of headers, each a string and nullable bytes.

use uuid::Uuid;

use super::calendar::Calendar;
use super::recurrence::{MissedRuns, Recurrence, Times};
use crate::client::ProducerRecord;
use crate::jobs::id::JobId;
use crate::jobs::store::record::{read_id, write_id};
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::share::{Priority, RetainedRecords};
use crate::sync::Arc;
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
    /// The first occurrence that was neither pushed nor skipped, or `None` if there are no more.
    pub(super) next_due: Option<Timestamp>,
    /// The latest occurrence that was pushed or skipped. No later change moves `next_due` back to it.
    pub(super) last_due: Option<Timestamp>,
    pub(super) last_job: Option<JobId>,
}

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
        Some(Entry::new(record, calendar))
    }

    /// Moves the progress past the occurrence `due`.
    pub(super) fn advance_past(&mut self, due: Timestamp) {
        self.record.last_due = Some(due);
        self.record.next_due = self.calendar.as_ref().and_then(|calendar| calendar.next_after(due, due));
        self.is_unwritten = true;
    }
}

impl EntryRecord {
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
        writer.optional_i64(self.next_due);
        writer.optional_i64(self.last_due);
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
        Ok(EntryRecord { recurrence, payload, is_paused, next_due, last_due, last_job })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::jobs::id::QueueTag;

    #[test]
    fn entry_round_trips_and_truncations_are_rejected() {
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
            let record = EntryRecord { recurrence, payload, is_paused, next_due: Some(5), last_due: None, last_job };
            let bytes = record.encode().unwrap();
            assert_eq!(EntryRecord::decode(queue, &bytes), Ok(record));
            assert!((0..bytes.len()).all(|len| EntryRecord::decode(queue, &bytes[..len]).is_err()));
        }
    }
}
