//! Where the workers write their dead letters, and since when. The [status](super::status) of a job without a letter is `Done` only if
//! the job was still unfinished after the last change.

use super::topics::{ClusterQueue, partitions_of};
use super::transport::Boundary;
use crate::error::Result;
use crate::types::{Offset, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LetterLog {
    /// The tag of the dead-letter topic, or 0 if dead letters are turned off.
    pub(super) tag: u64,
    /// When a worker first found that tag. It is 0 for the first one.
    pub(super) tag_since: Timestamp,
    /// The sum of the topic's start offsets, and when a worker first found it.
    pub(super) deleted: Offset,
    pub(super) deleted_since: Timestamp,
}

impl LetterLog {
    /// Describes `topic` as it is `now`. What has not changed since the `known` description keeps its time.
    pub(super) fn read(queue: &ClusterQueue, topic: Option<&str>, known: Option<Self>, now: Timestamp) -> Result<Self> {
        let (mut tag, mut deleted) = (0, 0);
        if let Some(name) = topic {
            let topic = queue.transport.describe(name)?;
            let starts = queue.transport.list_offsets(&partitions_of(name, topic.partitions), Boundary::Start)?;
            (tag, deleted) = (topic.tag, starts.into_iter().fold(0, Offset::wrapping_add));
        }
        Ok(LetterLog {
            tag,
            tag_since: known.map_or(0, |known| if known.tag == tag { known.tag_since } else { now }),
            deleted,
            deleted_since: known.filter(|it| (it.tag, it.deleted) == (tag, deleted)).map_or(now, |it| it.deleted_since),
        })
    }

    pub(super) fn encode(self) -> String {
        format!("{:x} {} {} {}", self.tag, self.tag_since, self.deleted, self.deleted_since)
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let [tag, tag_since, deleted, deleted_since] = Vec::from_iter(text.split(' '))[..] else { return None };
        Some(LetterLog {
            tag: u64::from_str_radix(tag, 16).ok()?,
            tag_since: tag_since.parse().ok()?,
            deleted: deleted.parse().ok()?,
            deleted_since: deleted_since.parse().ok()?,
        })
    }
}
