//! Offset commits of the engine's internal readers, such as the scheduler and the mirror.

use super::GroupCoordinator;
use crate::error::Result;
use crate::group::group::offset_record;
use crate::group::record::CommittedOffset;
#[cfg(feature = "kafka")]
use crate::topic::GroupProgress;
use crate::types::{Offset, Timestamp, TopicPartition};

impl GroupCoordinator {
    /// Commits offsets, each with a metadata string, for a group that only the engine uses. The commit is atomic if it
    /// fits into one batch of 512 KiB. These offsets never expire, and `offset.metadata.max.bytes` does not apply.
    /// Durable on return.
    pub(crate) fn commit_internal_offsets(
        &self,
        group: &str,
        offsets: &[(TopicPartition, Offset, String)],
    ) -> Result<()> {
        let pending_write = self.build_and_append_records(group, true, |_, now| {
            let record = |(partition, offset, text): &(TopicPartition, Offset, String)| {
                let committed = CommittedOffset::new(*offset, text, now.timestamp);
                let committed = CommittedOffset { expire_timestamp: Some(Timestamp::MAX), ..committed };
                offset_record(group, partition, Some(committed))
            };
            Ok(offsets.iter().map(record).collect())
        })?;
        pending_write.wait()
    }

    /// Commits the mirror's offsets, each with a metadata string. They expire like ordinary offsets. An entry with a
    /// topic id is skipped if that topic no longer exists. An entry without one needs no local topic. Durable on
    /// return.
    #[cfg(feature = "kafka")]
    pub(crate) fn commit_mirror_offsets(
        &self,
        group: &str,
        offsets: &[(&TopicPartition, Option<uuid::Uuid>, Offset, &str)],
    ) -> Result<()> {
        let pending_write = self.build_and_append_records(group, true, |_, now| {
            // Check that the topic exists while the coordinator's lock is held. If the topic is deleted after this
            // check, the deletion waits for the same lock and then removes the offsets that are committed here.
            let topic_exists = |name, id| self.topics.partition(name).is_ok_and(|partition| partition.topic_id() == id);
            let offsets = offsets.iter().filter(|(name, id, ..)| id.is_none_or(|id| topic_exists(name, id)));
            let records = offsets.map(|&(name, id, offset, text)| {
                let topic_id = id.map(uuid::Uuid::into_bytes);
                let committed = CommittedOffset { topic_id, ..CommittedOffset::new(offset, text, now.timestamp) };
                offset_record(group, name, Some(committed))
            });
            Ok(records.collect())
        })?;
        pending_write.wait()?;
        self.sync_commits(group) // whatever `offsets.topic.durability` is
    }
}
