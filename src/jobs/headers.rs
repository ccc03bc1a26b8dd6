//! The headers that precede the application's headers in the record of a job.
//!
//! | header | value |
//! |---|---|
//! | `__job.id` | the id, if the job came from the schedule or was redriven |
//! | `__job.key` | `<queue>:unique:<sequence>:<window in ms>:<key>` or `<queue>:replace:<sequence>:0:<key>` |
//! | `__job.attempts` | the limit of attempts, if the job has its own |
//! | `__job.recurring` | `<due time>:<number of occurrences that follow in the same push>:<name of the entry>` |
//!
//! Only this layer writes these headers to a queue. An application that forwards a consumed job copies them, so producers, the
//! schedule and the validation of encoded batches [remove them](crate::config::TopicConfig::reserves_job_headers). A check
//! on reading cannot replace that: a copy can have the content and the timestamp of its original.
//!
//! A topic can have received records before it became a queue, and dead letters keep their headers. A malformed header is
//! therefore ignored, and so is an id or a key with the [tag](QueueTag) of another queue.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};
use uuid::Uuid;

use super::id::{JobId, QueueTag};
use crate::error::{Error, Result};
use crate::record::{Headers, Record};
use crate::share::{DEAD_LETTER_JOB_ID_HEADER, JOB_HEADER_PREFIX, JobLocation, job_header};
use crate::types::{NO_TIMESTAMP, Timestamp};

pub(crate) const ID_HEADER: &str = "__job.id";
pub(super) const KEY_HEADER: &str = "__job.key";
#[cfg(feature = "cron")]
pub(super) const RECURRING_HEADER: &str = "__job.recurring";

/// The identity of a job, as its record shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    pub(super) id: JobId,
    pub(super) key: Option<JobKey>,
}

impl Job {
    pub(crate) fn of_record(queue: Uuid, location: JobLocation, record: &Record<'_>) -> Self {
        Job { id: JobId::of_record(queue, location, record), key: JobKey::find(queue, record.headers()) }
    }
}

/// A 96-bit hash of a key. It is keyed with the queue's random topic id, so the callers of a push cannot choose keys
/// that collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash(pub(super) [u32; 3]);

impl KeyHash {
    pub(super) fn new(queue: Uuid, key: &[u8]) -> Self {
        let mut hasher = SipHasher13::new_with_key(queue.as_bytes());
        hasher.write(key);
        let hash = hasher.finish128();
        KeyHash([hash.h1 as u32, (hash.h1 >> 32) as u32, hash.h2 as u32])
    }
}

/// What a push does if an unfinished job has the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyMode {
    /// The push stores nothing. The job also holds its key for this many milliseconds after it is done.
    Unique { window_ms: i64 },
    /// The new job takes the place of the other one.
    Replace,
}

/// The decoded value of [`KEY_HEADER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct JobKey {
    pub(super) hash: KeyHash,
    pub(super) mode: KeyMode,
    /// Orders the jobs with one key across partitions and the schedule.
    pub(super) sequence: i64,
}

impl JobKey {
    pub(super) fn encode(queue: QueueTag, key: &[u8], mode: KeyMode, sequence: i64) -> Vec<u8> {
        let prefix = match mode {
            KeyMode::Unique { window_ms } => format!("{queue}:unique:{sequence}:{window_ms}:"),
            KeyMode::Replace => format!("{queue}:replace:{sequence}:0:"),
        };
        [prefix.as_bytes(), key].concat()
    }

    /// Returns the key in the `headers` of a job of the queue with this topic id.
    pub(super) fn find(queue: Uuid, headers: Headers<'_>) -> Option<Self> {
        JobKey::decode(queue, job_header(headers, KEY_HEADER)?)
    }

    pub(super) fn decode(queue: Uuid, value: &[u8]) -> Option<Self> {
        let mut fields = value.splitn(5, |byte| *byte == b':');
        QueueTag::parse(fields.next()?).filter(|tag| *tag == QueueTag::of(queue))?;
        let (mode, sequence, window_ms) = (fields.next()?, number(fields.next()?)?, number(fields.next()?)?);
        let mode = match mode {
            b"unique" => KeyMode::Unique { window_ms },
            b"replace" => KeyMode::Replace,
            _ => return None,
        };
        Some(JobKey { hash: KeyHash::new(queue, fields.next()?), mode, sequence })
    }

    /// Returns for how many milliseconds the key stays held after the job is done, if at all.
    pub(super) fn window_ms(self) -> Option<Timestamp> {
        match self.mode {
            KeyMode::Unique { window_ms } if 0 < window_ms => Some(window_ms),
            _ => None,
        }
    }
}

pub(super) fn number(digits: &[u8]) -> Option<i64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns `headers` without the leading job headers.
pub(crate) fn application_headers(headers: Headers<'_>) -> Headers<'_> {
    headers.skip_prefixed(JOB_HEADER_PREFIX)
}

impl JobId {
    /// Returns the id of the job whose record is at `location`. An id header of another queue is ignored.
    pub(crate) fn of_record(queue_topic_id: Uuid, location: JobLocation, record: &Record<'_>) -> JobId {
        let queue = QueueTag::of(queue_topic_id);
        let carried = job_header(record.headers(), ID_HEADER).and_then(JobId::parse).filter(|id| id.queue() == queue);
        carried.unwrap_or_else(|| JobId::at(queue, location, record.timestamp()))
    }

    /// Returns the id of the job for which `letter` was written.
    pub(crate) fn of_dead_letter(letter: &Record<'_>) -> Option<JobId> {
        let ids = letter.headers().filter(|header| header.key_bytes() == DEAD_LETTER_JOB_ID_HEADER.as_bytes());
        JobId::parse(ids.last()?.value()?)
    }

    /// Like [`of_record`](JobId::of_record), for a caller that cannot prove that it has a record.
    pub(crate) fn of_record_if_any(queue_topic_id: Uuid, location: JobLocation, record: Option<&Record<'_>>) -> JobId {
        let without_record = || JobId::at(QueueTag::of(queue_topic_id), location, NO_TIMESTAMP);
        record.map_or_else(without_record, |record| JobId::of_record(queue_topic_id, location, record))
    }
}

pub(super) fn check_application_headers<'a>(
    mut headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
) -> Result<()> {
    match headers.find(|(name, _)| name.starts_with(JOB_HEADER_PREFIX)) {
        None => Ok(()),
        Some((name, _)) => Err(Error::illegal_argument(format!(
            "a header of a job cannot be called {name:?}: the prefix {JOB_HEADER_PREFIX} is reserved"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash is stored with each window, so it must be the same in every release and on every platform.
    #[test]
    fn key_hash_is_stable_and_depends_on_the_queue() {
        let hash = |queue| KeyHash::new(Uuid::from_u128(queue), b"welcome:42").0;
        assert_eq!(hash(1), [1_852_419_292, 1_767_500_508, 805_907_877]);
        assert_ne!(hash(1), hash(2));
    }
}
