//! The records of `__thalweg_jobs`, in Kafka's classic encoding of primitive types.
//!
//! A key is an `int16` type, the id of the queue's topic, and the fields below. A value is the `int16` version 0, and the
//! fields below. Readers ignore keys of unknown types, and bytes after the known fields of a value.
//!
//! | type | key fields | value fields |
//! |---|---|---|
//! | 0, queue | none | `int8` paused, `int64` indexed since or -1, `int64` remembered since, `int64` mark time or -1, `int64` mark, and the extension |
//! | 1, outcome | job id | `int8` kind, `int64` end time, `int16` attempts, nullable bytes: the result or the failure |
//! | 2, window | 12 bytes of key hash | job id, `int64` end of the window |
//! | 3, recurring job | the name, to the end of the key | see `recurring::entry` |
//! | 4, push times | `int16` source, `int64` first offset | to the end, for each job: its offset and its timestamp as `varlong` differences from the last, or from the first offset and 0 |
//! | 5, dead version | 12 bytes of key hash | job id, `int64` sequence number of the newest version that has succeeded since, or 0 |
//!
//! A job id is an `int64` timestamp, an `int16` source and an `int64` offset. A purged job is stored as cancelled, with -1 attempts.
//!
//! Release 58814e4d forgets by time alone, and writes no extension. "Remembered since" is therefore later than all jobs that are
//! forgotten in any way. The extension has the four times of [`QueueRecord`] and the four numbers of its clock as `int64`. Then come the
//! forgotten and the marked positions, each as an array of `int16` source, `int64` start and `int64` end.

use uuid::Uuid;

use crate::jobs::headers::KeyHash;
use crate::jobs::id::{JobId, QueueTag, Source};
use crate::jobs::state::{PositionSet, SteadyClock};
use crate::jobs::status::JobStatus;
use crate::primitive::{Encoding, Malformed, Reader, Writer};
use crate::types::{ClockReading, Offset, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) enum StoredKey<'a> {
    Queue,
    Outcome(JobId),
    Window(KeyHash),
    Recurring(&'a str),
    PushTimes((Source, Offset)),
    DeadVersion(KeyHash),
}

/// A record of the store. A value of `None` deletes its key.
pub(in crate::jobs) type Change<'a> = (StoredKey<'a>, Option<StoredValue<'a>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::jobs) enum StoredValue<'a> {
    Queue(Box<QueueRecord>),
    Outcome(Outcome<'a>),
    Window(Window),
    /// An encoded entry. Only the feature `cron` decodes it.
    Recurring(&'a [u8]),
    PushTimes(&'a [u8]),
    DeadVersion(DeadVersion),
}

/// A `replace` key that has a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) struct DeadVersion {
    /// The version that has died last.
    pub(in crate::jobs) id: JobId,
    /// The highest sequence number of a version that has succeeded since the first one died, or 0.
    pub(in crate::jobs) done_sequence: i64,
}

/// A job that is done, and holds its key until `end` by the queue's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jobs) struct Window {
    pub(in crate::jobs) id: JobId,
    pub(in crate::jobs) end: Timestamp,
}

/// The state of a queue as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::jobs) struct QueueRecord {
    pub(in crate::jobs) is_paused: bool,
    /// When the queue first needed its index. The outcome of a scheduled job that was due earlier is unknown.
    pub(in crate::jobs) indexed_since: Option<Timestamp>,
    /// All older jobs are forgotten.
    pub(in crate::jobs) lost_before: Timestamp,
    /// The scheduled jobs that were due earlier are forgotten.
    pub(in crate::jobs) scheduled_since: Timestamp,
    /// The jobs that a purge or a reset has added to `forgotten` are older than this.
    pub(in crate::jobs) skipped_before: Timestamp,
    /// The jobs that a mark has added to `forgotten` are older than this.
    pub(in crate::jobs) marked_before: Timestamp,
    pub(in crate::jobs) clock: SteadyClock,
    pub(in crate::jobs) forgotten: PositionSet,
    pub(in crate::jobs) mark: Option<ExpiryMark>,
}

/// The jobs that are forgotten one retention period after `noted_at`, by the queue's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::jobs) struct ExpiryMark {
    pub(in crate::jobs) noted_at: Timestamp,
    pub(in crate::jobs) due_before: Timestamp,
    pub(in crate::jobs) finished: PositionSet,
}

impl QueueRecord {
    pub(in crate::jobs) fn into_change(self) -> Change<'static> {
        (StoredKey::Queue, Some(StoredValue::Queue(Box::new(self))))
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        let (mark, SteadyClock { last, skew, .. }) = (self.mark.as_ref(), self.clock);
        let times = [self.lost_before, self.scheduled_since, self.skipped_before, self.marked_before];
        writer.i8(self.is_paused.into());
        writer.optional_i64(self.indexed_since);
        writer.i64(times.into_iter().fold(0, i64::max));
        writer.optional_i64(mark.map(|mark| mark.noted_at));
        writer.i64(mark.map_or(0, |mark| mark.due_before));
        times.into_iter().chain([last.wall, last.uptime_ms, last.boot, skew]).for_each(|number| writer.i64(number));
        for set in [&self.forgotten, mark.map_or(&PositionSet::default(), |mark| &mark.finished)] {
            let _ = writer.array_count(set.iter().len()); // at most some ten thousand
            for (source, range) in set.iter() {
                writer.i16(source.cast_signed());
                writer.i64(range.start);
                writer.i64(range.end);
            }
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (is_paused, indexed_since, lost_before) = (reader.i8()? != 0, reader.optional_i64()?, reader.i64()?);
        let (noted_at, due_before, mut finished) = (reader.optional_i64()?, reader.i64()?, PositionSet::default());
        let mut record = QueueRecord { is_paused, indexed_since, lost_before, ..QueueRecord::default() };
        if 0 < reader.remaining() {
            (record.lost_before, record.scheduled_since) = (reader.i64()?, reader.i64()?);
            (record.skipped_before, record.marked_before) = (reader.i64()?, reader.i64()?);
            let last = ClockReading { wall: reader.i64()?, uptime_ms: reader.i64()?, boot: reader.i64()? };
            record.clock = SteadyClock::from_stored(last, reader.i64()?);
            for set in [&mut record.forgotten, &mut finished] {
                let ranges = (0..reader.array_count()?)
                    .map(|_| Ok((reader.i16()?.cast_unsigned(), reader.i64()?..reader.i64()?)));
                *set = ranges.collect::<Result<_, _>>()?;
            }
        }
        Ok(QueueRecord { mark: noted_at.map(|noted_at| ExpiryMark { noted_at, due_before, finished }), ..record })
    }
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
    /// Cancelled by a purge while it was scheduled. Its status is unknown.
    Purged = 4,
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
            OutcomeKind::Purged => JobStatus::Unknown,
        }
    }
}

impl OutcomeKind {
    pub(in crate::jobs) const ALL: [Self; 5] = [Self::Done, Self::Dead, Self::Cancelled, Self::Replaced, Self::Purged];

    /// Returns whether the job must not be delivered again. A dead job can be redriven.
    pub(in crate::jobs) fn is_final(self) -> bool {
        self != OutcomeKind::Dead
    }

    pub(in crate::jobs) fn is_cancellation(self) -> bool {
        !matches!(self, OutcomeKind::Done | OutcomeKind::Dead)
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
            StoredKey::PushTimes(_) => 4,
            StoredKey::DeadVersion(_) => 5,
        });
        writer.uuid(queue);
        match self {
            StoredKey::Queue => {}
            StoredKey::Outcome(id) => write_id(&mut writer, id),
            StoredKey::Window(hash) | StoredKey::DeadVersion(hash) => {
                hash.0.into_iter().for_each(|word| writer.i32(word.cast_signed()))
            }
            StoredKey::Recurring(name) => bytes.extend_from_slice(name.as_bytes()),
            StoredKey::PushTimes((source, first)) => {
                writer.i16(source.cast_signed());
                writer.i64(first);
            }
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
            2 => StoredKey::Window(read_hash(&mut reader)?),
            3 => {
                let name = str::from_utf8(unread(bytes, &reader)).map_err(|_| Malformed::NotUtf8)?;
                return Ok(Some((queue, StoredKey::Recurring(name))));
            }
            4 => StoredKey::PushTimes((reader.i16()?.cast_unsigned(), reader.i64()?)),
            5 => StoredKey::DeadVersion(read_hash(&mut reader)?),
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
            StoredValue::Queue(ref record) => record.encode(&mut writer),
            StoredValue::Outcome(Outcome { kind, ended_at, attempts, detail }) => {
                let (kind, attempts) =
                    if kind == OutcomeKind::Purged { (OutcomeKind::Cancelled, -1) } else { (kind, attempts) };
                writer.i8(kind as i8);
                writer.i64(ended_at);
                writer.i16(attempts);
                let _ = writer.nullable_bytes(detail); // at most 1 MiB
            }
            StoredValue::Window(Window { id, end: number })
            | StoredValue::DeadVersion(DeadVersion { id, done_sequence: number }) => {
                write_id(&mut writer, id);
                writer.i64(number);
            }
            StoredValue::Recurring(rest) | StoredValue::PushTimes(rest) => bytes.extend_from_slice(rest),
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
            StoredKey::Queue => StoredValue::Queue(Box::new(QueueRecord::decode(&mut reader)?)),
            StoredKey::Outcome(_) => {
                let code = reader.i8()?;
                let kind = OutcomeKind::ALL.into_iter().find(|it| *it as i8 == code && *it != OutcomeKind::Purged);
                let kind = kind.ok_or(Malformed::BadVersion { version: code.into() })?;
                let (ended_at, attempts, detail) = (reader.i64()?, reader.i16()?, reader.nullable_bytes()?);
                let kind = if (kind, attempts) == (OutcomeKind::Cancelled, -1) { OutcomeKind::Purged } else { kind };
                StoredValue::Outcome(Outcome { kind, ended_at, attempts, detail })
            }
            StoredKey::Window(_) => {
                StoredValue::Window(Window { id: read_id(&mut reader, queue)?, end: reader.i64()? })
            }
            StoredKey::DeadVersion(_) => {
                StoredValue::DeadVersion(DeadVersion { id: read_id(&mut reader, queue)?, done_sequence: reader.i64()? })
            }
            StoredKey::Recurring(_) => StoredValue::Recurring(unread(bytes, &reader)),
            StoredKey::PushTimes(_) => StoredValue::PushTimes(unread(bytes, &reader)),
        })
    }
}

fn read_hash(reader: &mut Reader<'_>) -> Result<KeyHash, Malformed> {
    Ok(KeyHash([reader.i32()?, reader.i32()?, reader.i32()?].map(i32::cast_unsigned)))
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
        let mark = Some(ExpiryMark { noted_at: 5, due_before: 4, finished: PositionSet::default() });
        let clock = SteadyClock::from_stored(ClockReading { wall: 6, uptime_ms: 7, boot: 8 }, 9);
        let released = QueueRecord { is_paused: true, lost_before: 2, mark, ..QueueRecord::default() };
        let forgotten = [(1, 2..3)].into_iter().collect();
        let record = QueueRecord { lost_before: 1, marked_before: 2, clock, forgotten, ..released.clone() };
        let (record, released_len) = (StoredValue::Queue(Box::new(record)), 35);
        assert_eq!(
            StoredValue::decode(queue, StoredKey::Queue, &record.encode()[..released_len]).ok(),
            released.into_change().1
        );
        let dead = Outcome { kind: OutcomeKind::Dead, ended_at: 9, attempts: 5, detail: Some(b"no") };
        for (key, value, key_fields, value_fields) in [
            (
                StoredKey::Queue,
                record,
                "0000",
                "01 ffffffffffffffff 0000000000000002 0000000000000005 0000000000000004 \
                 0000000000000001 0000000000000000 0000000000000000 0000000000000002 \
                 0000000000000006 0000000000000007 0000000000000008 0000000000000009 \
                 00000001 0001 0000000000000002 0000000000000003 00000000",
            ),
            (
                StoredKey::Outcome(id),
                StoredValue::Outcome(dead),
                "0001 0000000000000001 0002 0000000000000003",
                "01 0000000000000009 0005 00000002 6e6f",
            ),
            (
                StoredKey::Window(KeyHash([1, 2, 3])),
                StoredValue::Window(Window { id, end: 7 }),
                "0002 00000001 00000002 00000003",
                "0000000000000001 0002 0000000000000003 0000000000000007",
            ),
            (StoredKey::PushTimes((1, 2)), StoredValue::PushTimes(&[]), "0004 0001 0000000000000002", ""),
        ] {
            let (key, value) = (key.encode(queue), value.encode());
            assert_eq!(hex(&key[..2]) + &hex(&key[18..]), key_fields.replace(' ', ""));
            assert_eq!(hex(&value), format!("0000{}", value_fields.replace(' ', "")));
            assert!(check_round_trip(&key, &value));
            assert!((0..key.len()).all(|len| !check_round_trip(&key[..len], &value)));
            assert!((0..value.len()).all(|len| check_round_trip(&key, &value[..len]) == (len == released_len)));
        }
    }
}
