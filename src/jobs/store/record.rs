//! The records of `__thalweg_jobs`, in Kafka's classic encoding of primitive types.
//!
//! A key is an `int16` type, the id of the queue's topic, and the fields below. A value is the `int16` version 0, and the
//! fields below. Readers ignore keys of unknown types, and bytes after the known fields of a value.
//!
//! | type | key fields | value fields |
//! |---|---|---|
//! | 0, queue | none | `int8` paused, `int64` indexed since or -1, `int64` remembered since, `int64` mark time or -1, `int64` mark |
//! | 1, outcome | job id | `int8` kind, `int64` end time, `int16` attempts, nullable bytes: the result or the failure |
//! | 2, window | 12 bytes of key hash | job id, `int64` end of the window |
//! | 3, recurring job | the name, to the end of the key | see `recurring::entry` |
//!
//! A job id is an `int64` timestamp, an `int16` source and an `int64` offset.

use uuid::Uuid;

use crate::jobs::id::{JobId, QueueTag};
use crate::jobs::keys::{Holder, KeyHash};
use crate::jobs::status::JobStatus;
use crate::primitive::{Encoding, Malformed, Reader, Writer};
use crate::types::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) enum StoredKey<'a> {
    Queue,
    Outcome(JobId),
    Window(KeyHash),
    Recurring(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) enum StoredValue<'a> {
    Queue(QueueRecord),
    Outcome(Outcome<'a>),
    Window(Holder),
    /// An encoded entry. Only the feature `cron` decodes it.
    Recurring(&'a [u8]),
}

/// The state of a queue as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::jobs) struct QueueRecord {
    pub(in crate::jobs) is_paused: bool,
    /// When the queue first needed its index. The outcome of a scheduled job that was due earlier is unknown.
    pub(in crate::jobs) indexed_since: Option<Timestamp>,
    /// A finished job without an outcome is done if its id is at least this recent, and unknown otherwise.
    pub(in crate::jobs) remembered_since: Timestamp,
    pub(in crate::jobs) mark: Option<ExpiryMark>,
}

/// The next value of [`QueueRecord::remembered_since`], which takes effect one retention period after it was noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) struct ExpiryMark {
    pub(in crate::jobs) noted_at: Timestamp,
    /// At that time, all jobs with an earlier timestamp were finished.
    pub(in crate::jobs) finished_before: Timestamp,
}

/// How a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) struct Outcome<'a> {
    pub(in crate::jobs) kind: OutcomeKind,
    pub(in crate::jobs) ended_at: Timestamp,
    /// The number of attempts of a dead job, and otherwise 0.
    pub(in crate::jobs) attempts: i16,
    /// The result of a job that is done, or the last failure of a dead one.
    pub(in crate::jobs) detail: Option<&'a [u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) enum OutcomeKind {
    Done = 0,
    Dead = 1,
    Cancelled = 2,
    /// Cancelled by a newer job with the same key. A running handler is not asked to stop.
    Replaced = 3,
}

impl Outcome<'_> {
    pub(in crate::jobs) fn to_status(self) -> JobStatus {
        match self.kind {
            OutcomeKind::Done => JobStatus::Done { result: self.detail.map(<[u8]>::to_vec) },
            OutcomeKind::Dead => {
                let last_failure = String::from_utf8_lossy(self.detail.unwrap_or_default()).into_owned();
                JobStatus::Dead { attempts: self.attempts, last_failure }
            }
            OutcomeKind::Cancelled | OutcomeKind::Replaced => JobStatus::Cancelled,
        }
    }
}

impl OutcomeKind {
    /// Returns whether the job must not be delivered again. A dead job can be redriven.
    pub(in crate::jobs) fn is_final(self) -> bool {
        self != OutcomeKind::Dead
    }

    pub(in crate::jobs) fn is_cancellation(self) -> bool {
        matches!(self, OutcomeKind::Cancelled | OutcomeKind::Replaced)
    }
}

impl<'a> StoredKey<'a> {
    pub(super) fn encode(self, queue: Uuid) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(40);
        let mut writer = Writer::new(&mut bytes, Encoding::Classic);
        writer.i16(match self {
            StoredKey::Queue => 0,
            StoredKey::Outcome(_) => 1,
            StoredKey::Window(_) => 2,
            StoredKey::Recurring(_) => 3,
        });
        writer.uuid(queue);
        match self {
            StoredKey::Queue => {}
            StoredKey::Outcome(id) => write_id(&mut writer, id),
            StoredKey::Window(hash) => hash.words().into_iter().for_each(|word| writer.i32(word.cast_signed())),
            StoredKey::Recurring(name) => bytes.extend_from_slice(name.as_bytes()),
        }
        bytes
    }

    /// Returns the queue's topic id and the key, or `None` for a type that a later release has added.
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Option<(Uuid, Self)>, Malformed> {
        let mut reader = Reader::new(bytes);
        let (key_type, queue) = (reader.i16()?, reader.uuid()?);
        let key = match key_type {
            0 => StoredKey::Queue,
            1 => StoredKey::Outcome(read_id(&mut reader, queue)?),
            2 => {
                let words = [reader.i32()?, reader.i32()?, reader.i32()?];
                StoredKey::Window(KeyHash::from_words(words.map(i32::cast_unsigned)))
            }
            3 => {
                let name = str::from_utf8(unread(bytes, &reader)).map_err(|_| Malformed::NotUtf8)?;
                return Ok(Some((queue, StoredKey::Recurring(name))));
            }
            _ => return Ok(None),
        };
        reader.expect_end().map(|()| Some((queue, key)))
    }
}

impl<'a> StoredValue<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(40);
        let mut writer = Writer::new(&mut bytes, Encoding::Classic);
        writer.i16(0);
        match *self {
            StoredValue::Queue(QueueRecord { is_paused, indexed_since, remembered_since, mark }) => {
                writer.i8(is_paused.into());
                writer.optional_i64(indexed_since);
                writer.i64(remembered_since);
                writer.optional_i64(mark.map(|mark| mark.noted_at));
                writer.i64(mark.map_or(0, |mark| mark.finished_before));
            }
            StoredValue::Outcome(Outcome { kind, ended_at, attempts, detail }) => {
                writer.i8(kind as i8);
                writer.i64(ended_at);
                writer.i16(attempts);
                let _ = writer.nullable_bytes(detail); // at most 1 MiB
            }
            StoredValue::Window(holder) => {
                write_id(&mut writer, holder.id);
                writer.i64(holder.held_until.unwrap_or(0));
            }
            StoredValue::Recurring(entry) => bytes.extend_from_slice(entry),
        }
        bytes
    }

    pub(super) fn decode(queue: Uuid, key: StoredKey<'_>, bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let version = reader.i16()?;
        if version != 0 {
            return Err(Malformed::BadVersion { version });
        }
        Ok(match key {
            StoredKey::Queue => {
                let (is_paused, indexed_since) = (reader.i8()? != 0, reader.optional_i64()?);
                let (remembered_since, noted_at, finished_before) =
                    (reader.i64()?, reader.optional_i64()?, reader.i64()?);
                let mark = noted_at.map(|noted_at| ExpiryMark { noted_at, finished_before });
                StoredValue::Queue(QueueRecord { is_paused, indexed_since, remembered_since, mark })
            }
            StoredKey::Outcome(_) => {
                let kind = match reader.i8()? {
                    0 => OutcomeKind::Done,
                    1 => OutcomeKind::Dead,
                    2 => OutcomeKind::Cancelled,
                    3 => OutcomeKind::Replaced,
                    other => return Err(Malformed::BadVersion { version: other.into() }),
                };
                let (ended_at, attempts, detail) = (reader.i64()?, reader.i16()?, reader.nullable_bytes()?);
                StoredValue::Outcome(Outcome { kind, ended_at, attempts, detail })
            }
            StoredKey::Window(_) => {
                StoredValue::Window(Holder { id: read_id(&mut reader, queue)?, held_until: Some(reader.i64()?) })
            }
            StoredKey::Recurring(_) => StoredValue::Recurring(unread(bytes, &reader)),
        })
    }
}

fn unread<'a>(bytes: &'a [u8], reader: &Reader<'_>) -> &'a [u8] {
    bytes.get(bytes.len() - reader.remaining()..).unwrap_or_default()
}

pub(in crate::jobs) fn write_id(writer: &mut Writer<'_>, id: JobId) {
    let (timestamp, source, offset) = id.parts();
    writer.i64(timestamp);
    writer.i16(source.cast_signed());
    writer.i64(offset);
}

pub(in crate::jobs) fn read_id(reader: &mut Reader<'_>, queue: Uuid) -> Result<JobId, Malformed> {
    let (timestamp, source, offset) = (reader.i64()?, reader.i16()?.cast_unsigned(), reader.i64()?);
    JobId::from_parts(QueueTag::of(queue), timestamp, source, offset).ok_or(Malformed::BadLength { len: offset })
}

/// Decodes a record, and checks that it is decoded in the same way after encoding it again.
#[cfg(any(test, feature = "_fuzzing"))]
pub(crate) fn check_round_trip(key: &[u8], value: &[u8]) -> bool {
    let Ok(Some((queue, key))) = StoredKey::decode(key) else { return false };
    assert_eq!(StoredKey::decode(&key.encode(queue)), Ok(Some((queue, key))));
    let Ok(value) = StoredValue::decode(queue, key, value) else { return false };
    assert_eq!(StoredValue::decode(queue, key, &value.encode()), Ok(value));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn records_have_the_documented_bytes_and_truncations_are_rejected() {
        let queue = Uuid::from_u128(0xaa);
        let id = JobId::from_parts(QueueTag::of(queue), 1, 2, 3).unwrap();
        let mark = Some(ExpiryMark { noted_at: 5, finished_before: 4 });
        let record = QueueRecord { is_paused: true, indexed_since: None, remembered_since: 2, mark };
        let dead = Outcome { kind: OutcomeKind::Dead, ended_at: 9, attempts: 5, detail: Some(b"no") };
        for (key, value, key_fields, value_fields) in [
            (
                StoredKey::Queue,
                StoredValue::Queue(record),
                "0000",
                "01 ffffffffffffffff 0000000000000002 0000000000000005 0000000000000004",
            ),
            (
                StoredKey::Outcome(id),
                StoredValue::Outcome(dead),
                "0001 0000000000000001 0002 0000000000000003",
                "01 0000000000000009 0005 00000002 6e6f",
            ),
            (
                StoredKey::Window(KeyHash::from_words([1, 2, 3])),
                StoredValue::Window(Holder { id, held_until: Some(7) }),
                "0002 00000001 00000002 00000003",
                "0000000000000001 0002 0000000000000003 0000000000000007",
            ),
        ] {
            let (key, value) = (key.encode(queue), value.encode());
            assert_eq!(hex(&key[..2]) + &hex(&key[18..]), key_fields.replace(' ', ""));
            assert_eq!(hex(&value), format!("0000{}", value_fields.replace(' ', "")));
            assert!(check_round_trip(&key, &value));
            assert!((0..key.len()).all(|len| !check_round_trip(&key[..len], &value)));
            assert!((0..value.len()).all(|len| !check_round_trip(&key, &value[..len])));
        }
    }
}
