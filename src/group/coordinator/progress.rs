//! How far the engine's own readers have come.

use super::Coordinator;
use crate::error::Result;
use crate::group::group::offset_record;
use crate::group::record::CommittedOffset;
use crate::types::{Offset, Timestamp, TopicPartition};

impl Coordinator {
    /// Commits offsets, each with a text, for a group that only the engine uses: all of them or none. They stay however long
    /// nothing follows, and whatever the settings say about texts. Durable when it returns.
    pub(crate) fn note_progress(&self, group: &str, offsets: &[(TopicPartition, Offset, String)]) -> Result<()> {
        let recorded = self.write(group, true, |_, now| {
            let record = |(partition, offset, text): &(TopicPartition, Offset, String)| {
                let committed = CommittedOffset {
                    offset: *offset,
                    leader_epoch: None,
                    metadata: text.clone(),
                    commit_timestamp: now.timestamp,
                    expire_timestamp: Some(Timestamp::MAX),
                    topic_id: None,
                };
                offset_record(group, partition, Some(committed))
            };
            Ok(offsets.iter().map(record).collect())
        })?;
        recorded.wait()
    }

    /// Commits offsets, each with a text, that expire like any others. One with a topic's id is left out if that topic is gone, and
    /// one without needs no topic. Durable when it returns.
    #[cfg(feature = "kafka")]
    pub(crate) fn note_places(
        &self,
        group: &str,
        places: &[(&TopicPartition, Option<uuid::Uuid>, Offset, &str)],
    ) -> Result<()> {
        let recorded = self.write(group, true, |_, now| {
            // Under the lock, which who forgets a deleted topic takes after the deletion.
            let is_there = |name, id| self.topics.partition(name).is_ok_and(|partition| partition.topic_id() == id);
            let places = places.iter().filter(|(name, id, ..)| id.is_none_or(|id| is_there(name, id)));
            let records = places.map(|&(name, id, offset, text)| {
                let committed = CommittedOffset {
                    offset,
                    leader_epoch: None,
                    metadata: text.to_owned(),
                    commit_timestamp: now.timestamp,
                    expire_timestamp: None,
                    topic_id: id.map(uuid::Uuid::into_bytes),
                };
                offset_record(group, name, Some(committed))
            });
            Ok(records.collect())
        })?;
        recorded.wait()
    }
}
