//! Seeking, pausing and offset lookups of the local consumer.

use super::LocalConsumer;
use crate::client_types::OffsetAndMetadata;
use crate::config::AutoOffsetReset;
use crate::consumer::local::positions::{Position, wait_for_pending_txn_offsets};
use crate::consumer::lookups::OffsetAndTimestamp;
use crate::error::Result;
use crate::log::OffsetSpec;
use crate::topic::{Partition, TopicDescription, none_if_unknown};
use crate::types::{Offset, Timestamp, TopicPartition};

/// Operations on assigned partitions.
impl LocalConsumer {
    pub(crate) fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.context.engine.check_open()?;
        self.positions.check_topic_not_recreated(&self.context.engine.topics, partition)?;
        let position = self.positions.get(partition)?.position();
        if let Some(offset) = position.offset() {
            return Ok(offset);
        }
        self.check_wakeup()?;
        if position.needs_committed_offset() {
            wait_for_pending_txn_offsets(&self.context, std::slice::from_ref(partition), &|| {
                self.check_lookup_allowed()
            })?;
        }
        let offset = self.positions.resolve(&self.context, &self.subscription, partition)?;
        if !self.positions.has_unresolved_position() {
            self.positions.announce_positions(&self.context); // one write for a loop over all partitions
        }
        Ok(offset)
    }

    pub(crate) fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        self.context.engine.check_open()?;
        Ok(self.positions.get(partition)?.lag())
    }

    /// Sets the position of `partition`. The caller has checked that `to` is not negative.
    pub(crate) fn seek(&mut self, partition: &TopicPartition, to: OffsetAndMetadata) -> Result<()> {
        self.context.engine.check_open()?;
        to.check_topic_not_recreated(partition, self.positions.get(partition)?.partition().topic_id())?;
        self.move_positions(std::slice::from_ref(partition), to.into())
    }

    pub(crate) fn reset_positions(&mut self, partitions: &[TopicPartition], to: AutoOffsetReset) -> Result<()> {
        self.move_positions(partitions, Position::Reset(to))
    }

    fn move_positions(&mut self, partitions: &[TopicPartition], to: Position) -> Result<()> {
        self.context.engine.check_open()?;
        self.positions.update_partition_states(&self.context.engine.topics, partitions, &|state| state.move_to(to))?;
        self.poll_wait.clear_wakeups();
        self.commits.auto_commit.mark_position_changed();
        self.fetcher.on_seek(partitions);
        Ok(())
    }

    pub(crate) fn set_paused(&mut self, partitions: &[TopicPartition], is_paused: bool) -> Result<()> {
        if !is_paused {
            self.poll_wait.clear_wakeups();
        }
        self.context.engine.check_open()?;
        self.positions
            .update_partition_states(&self.context.engine.topics, partitions, &|state| state.is_paused = is_paused)
    }

    pub(crate) fn paused(&self) -> Vec<TopicPartition> {
        self.positions.paused()
    }
}

/// Lookups, which work for unassigned partitions too.
impl LocalConsumer {
    pub(crate) fn committed(&self, partitions: &[TopicPartition]) -> Result<Vec<Option<OffsetAndMetadata>>> {
        self.check_lookup_allowed()?;
        wait_for_pending_txn_offsets(&self.context, partitions, &|| self.check_lookup_allowed())?;
        self.context.engine.coordinator.committed(self.group()?, partitions)
    }

    pub(crate) fn offsets_for_times(
        &self,
        times: &[(TopicPartition, Timestamp)],
    ) -> Result<Vec<Option<OffsetAndTimestamp>>> {
        self.check_lookup_allowed()?;
        let find = |(name, time): &(TopicPartition, Timestamp)| {
            let partition = self.context.engine.topics.partition(name)?;
            let found = partition.list_offset(OffsetSpec::Timestamp(*time))?;
            let end = partition.readable_end_offset(self.context.config.get_isolation_level())?;
            Ok(found.filter(|found| found.offset < end).map(|found| {
                OffsetAndTimestamp::new(found.offset, found.timestamp, partition.leader_epoch_at(found.offset))
            }))
        };
        times.iter().map(find).collect()
    }

    pub(crate) fn beginning_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<Offset>> {
        self.offset_of_each(partitions, &Partition::log_start)
    }

    pub(crate) fn end_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<Offset>> {
        self.offset_of_each(partitions, &|partition| {
            partition.readable_end_offset(self.context.config.get_isolation_level())
        })
    }

    /// Returns the offset up to which the assigned `partition` must be read to find the keys that compaction has moved.
    pub(crate) fn compacted_below(&self, partition: &TopicPartition) -> Result<Offset> {
        let (partition, level) =
            (self.positions.get(partition)?.partition(), self.context.config.get_isolation_level());
        Ok(partition.log()?.compacted_below().min(partition.readable_end_offset(level)?))
    }

    pub(crate) fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        self.check_lookup_allowed()?;
        let Some(topic) = none_if_unknown(self.context.engine.topics.get(topic))? else { return Ok(Vec::new()) };
        Ok(topic.partitions().iter().map(|partition| partition.name().clone()).collect())
    }

    pub(crate) fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        self.check_lookup_allowed()?;
        Ok(self.context.engine.topics.matching(&|_| true)?.iter().map(|topic| topic.describe()).collect())
    }

    fn offset_of_each(
        &self,
        partitions: &[TopicPartition],
        get_offset: &dyn Fn(&Partition) -> Result<Offset>,
    ) -> Result<Vec<Offset>> {
        self.check_lookup_allowed()?;
        partitions.iter().map(|name| get_offset(&*self.context.engine.topics.partition(name)?)).collect()
    }

    /// Fails if the broker is closed or a wake-up is pending. Lookups honour wake-ups because they would block in
    /// Kafka's consumer.
    fn check_lookup_allowed(&self) -> Result<()> {
        self.context.engine.check_open()?;
        self.check_wakeup()
    }
}
