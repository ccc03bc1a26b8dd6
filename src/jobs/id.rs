//! The identifier of a job.

use std::fmt;
use std::str::FromStr;

use uuid::Uuid;

use crate::error::Error;
use crate::schedule::ScheduledId;
use crate::share::{JobLocation, Priority};
use crate::topic::{MAX_PARTITIONS, SCHEDULE_PARTITIONS};
use crate::types::{Offset, Timestamp};

/// The identifier of a job.
///
/// It stays the same when a scheduled job becomes due, through retries and restarts, and after a redrive. No other job
/// gets it, not even in a queue that is created later with the same name. Ids sort by the time of the push, or by the due
/// time for scheduled jobs.
///
/// Its text has at most 40 lowercase letters, digits and hyphens, so it can be part of a URL. With the feature `serde`,
/// it is serialized as that text.
///
/// ```
/// use thalweg::queue::JobId;
///
/// let id: JobId = "1x3k9ab-lp0ql8w0-0-2f".parse()?;
/// assert_eq!(id.to_string(), "1x3k9ab-lp0ql8w0-0-2f");
/// # Ok::<(), thalweg::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct JobId {
    /// The timestamp of the job's first record. It tells apart jobs that got the same offset after a power cut.
    timestamp: Timestamp,
    /// The log that first stored the job.
    source: Source,
    offset: Offset,
    queue: QueueTag,
}

/// A log that can store a job: a partition of one of the priority levels, or a slot of the schedule.
pub(super) type Source = u16;

/// The first 32 bits of the id of a queue's own topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct QueueTag(u32);

impl QueueTag {
    pub(crate) fn of(topic_id: Uuid) -> Self {
        QueueTag(topic_id.as_fields().0)
    }

    /// Parses exactly the text that `Display` prints.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        Some(QueueTag(parse_base36(text)?.try_into().ok()?))
    }
}

/// Prints the tag as in the first group of a [`JobId`].
impl fmt::Display for QueueTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        push_base36(&mut text, self.0.into());
        f.pad(&text)
    }
}

/// The priority levels in the order of their ranges of source numbers. The slots of the schedule follow them.
const SOURCE_LEVELS: [Priority; 3] = [Priority::Normal, Priority::High, Priority::Low];

/// The size of each range of source numbers. It is part of every stored id, and must not change.
const SOURCES_PER_LEVEL: u16 = 10_000;
const FIRST_SCHEDULE_SOURCE: u16 = 3 * SOURCES_PER_LEVEL;
const _: () = assert!(MAX_PARTITIONS <= SOURCES_PER_LEVEL as i32);

pub(super) fn position_of(location: JobLocation) -> (Source, Offset) {
    let level = SOURCE_LEVELS.iter().position(|level| *level == location.priority).unwrap_or(0) as u16;
    (level * SOURCES_PER_LEVEL + location.partition.rem_euclid(SOURCES_PER_LEVEL.into()) as u16, location.offset)
}

/// Returns `None` for a position in the schedule.
pub(super) fn location_at(source: Source, offset: Offset) -> Option<JobLocation> {
    let priority = *SOURCE_LEVELS.get(usize::from(source / SOURCES_PER_LEVEL))?;
    Some(JobLocation { priority, partition: (source % SOURCES_PER_LEVEL).into(), offset })
}

impl JobId {
    /// Returns the id of a job that was pushed directly to `location`.
    pub(crate) fn at(queue: QueueTag, location: JobLocation, timestamp: Timestamp) -> Self {
        JobId { timestamp, source: position_of(location).0, offset: location.offset, queue }
    }

    pub(crate) fn scheduled(queue: QueueTag, id: ScheduledId) -> Self {
        let source = FIRST_SCHEDULE_SOURCE + id.wheel_slot().rem_euclid(SCHEDULE_PARTITIONS) as u16;
        JobId { timestamp: id.at(), source, offset: id.offset_with_generation(), queue }
    }

    /// Reassembles an id from its [`parts`](JobId::parts).
    pub(crate) fn from_parts(queue: QueueTag, timestamp: Timestamp, source: u16, offset: Offset) -> Option<Self> {
        let is_valid = i32::from(source) < i32::from(FIRST_SCHEDULE_SOURCE) + SCHEDULE_PARTITIONS;
        (is_valid && (0..Offset::MAX).contains(&offset)).then_some(JobId { timestamp, source, offset, queue })
    }

    pub(crate) fn in_same_log(self, timestamp: Timestamp, offset: Offset) -> Option<Self> {
        JobId::from_parts(self.queue, timestamp, self.source, offset)
    }

    /// Returns the timestamp, the source and the offset.
    pub(crate) fn parts(self) -> (Timestamp, u16, Offset) {
        (self.timestamp, self.source, self.offset)
    }

    pub(crate) fn queue(self) -> QueueTag {
        self.queue
    }

    pub(super) fn timestamp(self) -> Timestamp {
        self.timestamp
    }

    /// Returns where the job was first stored, unless that was in the schedule.
    pub(crate) fn first_location(self) -> Option<JobLocation> {
        location_at(self.source, self.offset)
    }

    pub(super) fn position(self) -> (Source, Offset) {
        (self.source, self.offset)
    }

    /// Returns the id of the scheduled record, if the job was first stored in the schedule.
    pub(super) fn scheduled_id(self) -> Option<ScheduledId> {
        let slot = self.source.checked_sub(FIRST_SCHEDULE_SOURCE)?;
        Some(ScheduledId::new(self.timestamp, slot.into(), self.offset))
    }

    /// Fails unless this is the id of a job of the queue `name`, whose topic has the id `topic_id`.
    pub(super) fn check_queue(self, name: &str, topic_id: Uuid) -> Result<(), Error> {
        if self.queue == QueueTag::of(topic_id) {
            return Ok(());
        }
        Err(Error::illegal_argument(format!(
            "job {self} does not belong to queue {name}: it is of another queue, or of a deleted one with this name"
        )))
    }

    /// Parses exactly the text that `Display` prints.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut numbers = text.split(|byte| *byte == b'-').map(parse_base36);
        let queue = QueueTag(numbers.next()??.try_into().ok()?);
        let timestamp = numbers.next()??.cast_signed();
        let (source, offset) = (numbers.next()??.try_into().ok()?, numbers.next()??.try_into().ok()?);
        JobId::from_parts(queue, timestamp, source, offset).filter(|_| numbers.next().is_none())
    }
}

fn parse_base36(digits: &[u8]) -> Option<u64> {
    let is_digit = |byte: &u8| byte.is_ascii_digit() || byte.is_ascii_lowercase();
    let is_canonical = digits.iter().all(is_digit) && !matches!(digits, [b'0', _, ..]);
    u64::from_str_radix(str::from_utf8(digits).ok().filter(|_| is_canonical)?, 36).ok()
}

fn push_base36(text: &mut String, number: u64) {
    if 36 <= number {
        push_base36(text, number / 36);
    }
    text.extend(char::from_digit((number % 36) as u32, 36));
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::with_capacity(40);
        push_base36(&mut text, self.queue.0.into());
        for number in [self.timestamp.cast_unsigned(), self.source.into(), self.offset.cast_unsigned()] {
            text.push('-');
            push_base36(&mut text, number);
        }
        f.pad(&text)
    }
}

impl fmt::Debug for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JobId({self})")
    }
}

impl FromStr for JobId {
    type Err = Error;

    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) if the text is not a job id.
    fn from_str(text: &str) -> Result<Self, Error> {
        JobId::parse(text.as_bytes()).ok_or_else(|| {
            Error::illegal_argument(
                "invalid job id: expected four groups of lowercase letters and digits, such as 1x3k9ab-lp0ql8w0-0-2f",
            )
        })
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for JobId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for JobId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips_through_text_and_gives_back_its_origin() {
        let queue = QueueTag(u32::MAX);
        for (timestamp, offset) in [(0, 0), (-1, 35), (Timestamp::MAX, Offset::MAX - 1)] {
            for priority in Priority::ALL {
                let location = JobLocation { priority, partition: MAX_PARTITIONS - 1, offset };
                let id = JobId::at(queue, location, timestamp);
                assert_eq!((id.first_location(), id.scheduled_id()), (Some(location), None));
                assert_eq!(id.to_string().parse::<JobId>().unwrap(), id);
                assert!(id.to_string().len() <= 40, "{id}");
            }
            let scheduled = ScheduledId::new(timestamp, SCHEDULE_PARTITIONS - 1, offset);
            let id = JobId::scheduled(queue, scheduled);
            assert_eq!((id.first_location(), id.scheduled_id()), (None, Some(scheduled)));
            assert_eq!(id.to_string().parse::<JobId>().unwrap(), id);
        }
    }

    #[test]
    fn only_canonical_text_is_an_id() {
        let too_large = ["1z141z4-1-0-0", "1-3w5e11264sgsg-0-0", "1-1-ncg-0", "1-1-0-1y2p0ij32e8e7"];
        let malformed =
            ["", "1-2-3", "1-2-3-4-5", "1--3-4", "1-2-3-", "+1-2-3-4", "1-A-3-4", "01-2-3-4", " 1-2-3-4", "1-2-3-é"];
        for text in too_large.into_iter().chain(malformed) {
            assert!(text.parse::<JobId>().is_err(), "{text}");
        }
    }
}
