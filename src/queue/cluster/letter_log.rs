//! Where the workers write their dead letters, and since when. The [status](super::status) of a job without a letter is `Done` only if
//! the job was still unfinished after the last change.

use super::reader::QueueReader;
use super::topics::{ClusterQueue, partitions_of};
use super::transport::Boundary;
use crate::error::Result;
use crate::types::{Offset, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LetterLog {
    /// The tag of the dead-letter topic, or 0 if dead letters are turned off.
    pub(super) tag: u64,
    /// The tag of the retry topic, whose deletion also leaves jobs without a letter.
    pub(super) retry_tag: u64,
    /// When a worker first found these tags. It is 0 for the first ones.
    pub(super) tag_since: Timestamp,
    /// The sum of the topic's start offsets, and when a worker first found it.
    pub(super) deleted: Offset,
    pub(super) deleted_since: Timestamp,
}

/// The [`tag`](LetterLog::tag) and the [deleted records](LetterLog::deleted) of a dead-letter topic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LetterTopic {
    tag: u64,
    deleted: Offset,
}

impl LetterTopic {
    /// Describes the topic `name`, which is `None` if dead letters are turned off.
    pub(super) fn read(queue: &ClusterQueue, name: Option<&str>) -> Result<Self> {
        let Some(name) = name else { return Ok(LetterTopic::default()) };
        let topic = queue.transport.describe(name)?;
        let starts = queue.transport.list_offsets(&partitions_of(name, topic.partitions), Boundary::Start)?;
        Ok(LetterTopic { tag: topic.tag, deleted: starts.into_iter().fold(0, Offset::wrapping_add) })
    }
}

impl LetterLog {
    /// Describes a topic as it is `now`. What has not changed since the stored description keeps its time.
    pub(super) fn new(reader: &QueueReader, LetterTopic { tag, deleted }: LetterTopic, now: Timestamp) -> Self {
        let (retry_tag, known) = (reader.retry_tag(), reader.letter_log());
        LetterLog {
            tag,
            retry_tag,
            tag_since: known.map_or(0, |known| {
                if (known.tag, known.retry_tag) == (tag, retry_tag) { known.tag_since } else { now }
            }),
            deleted,
            deleted_since: known.filter(|it| (it.tag, it.deleted) == (tag, deleted)).map_or(now, |it| it.deleted_since),
        }
    }

    pub(super) fn encode(self) -> String {
        format!("{:x} {:x} {} {} {}", self.tag, self.retry_tag, self.tag_since, self.deleted, self.deleted_since)
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let [tag, retry_tag, tag_since, deleted, deleted_since] = Vec::from_iter(text.split(' '))[..] else {
            return None;
        };
        Some(LetterLog {
            tag: u64::from_str_radix(tag, 16).ok()?,
            retry_tag: u64::from_str_radix(retry_tag, 16).ok()?,
            tag_since: tag_since.parse().ok()?,
            deleted: deleted.parse().ok()?,
            deleted_since: deleted_since.parse().ok()?,
        })
    }
}
