//! Seeking, pausing and offset lookups of the local consumer.

use super::LocalConsumer;
use crate::client_types::OffsetAndMetadata;
use crate::config::AutoOffsetReset;
use crate::consumer::local::positions::{Position, wait_for_pending_txn_offsets};
use crate::consumer::lookups::OffsetAndTimestamp;
use crate::error::{ErrorKind, Result};
use crate::log::OffsetSpec;
use crate::sync::Arc;
use crate::topic::{Partition, Topic, TopicDescription};
use crate::types::{Offset, Timestamp, TopicPartition};

/// Operations on assigned partitions.
impl LocalConsumer {
    pub(crate) fn position(&mut self, partition: &TopicPartition) -> Result<Offset> {
        self.context.engine().check_open()?;
        self.positions.check_topic_not_recreated(&self.context.engine().topics, partition)?;
        let position = self.positions.get(partition)?.position();
        if let Some(offset) = position.offset() {
            return Ok(offset);
        }
        self.check_wakeup()?;
        if position.needs_committed_offset() {
            wait_for_pending_txn_offsets(&self.context, std::slice::from_ref(partition), || {
                self.check_lookup_allowed()
            })?;
        }
        self.positions.resolve(&self.context, &self.subscription, partition)
    }

    pub(crate) fn current_lag(&self, partition: &TopicPartition) -> Result<Option<u64>> {
        self.context.engine().check_open()?;
        Ok(self.positions.get(partition)?.lag())
    }

    /// Sets the position of `partition`. The caller has checked that `to` is not negative.
    pub(crate) fn seek(&mut self, partition: &TopicPartition, to: OffsetAndMetadata) -> Result<()> {
        self.context.engine().check_open()?;
        to.check_topic_not_recreated(partition, self.positions.get(partition)?.partition().topic_id())?;
        self.move_positions(std::slice::from_ref(partition), to.into())
    }

    pub(crate) fn seek_to_beginning(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.reset_positions(partitions, AutoOffsetReset::Earliest)
    }

    pub(crate) fn seek_to_end(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.reset_positions(partitions, AutoOffsetReset::Latest)
    }

    fn reset_positions(&mut self, partitions: &[TopicPartition], to: AutoOffsetReset) -> Result<()> {
        match partitions {
            [] => self.move_positions(&self.assignment(), Position::Reset(to)),
            some => self.move_positions(some, Position::Reset(to)),
        }
    }

    fn move_positions(&mut self, partitions: &[TopicPartition], to: Position) -> Result<()> {
        self.context.engine().check_open()?;
        self.positions.set_positions(&self.context.engine().topics, partitions, to)?;
        self.poll_wait.clear_wakeups();
        self.commits.mark_position_changed();
        self.fetcher.on_seek(partitions);
        Ok(())
    }

    pub(crate) fn pause(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.context.engine().check_open()?;
        self.positions.pause(&self.context.engine().topics, partitions, true)
    }

    pub(crate) fn resume(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.poll_wait.clear_wakeups();
        self.context.engine().check_open()?;
        self.positions.pause(&self.context.engine().topics, partitions, false)
    }

    pub(crate) fn paused(&self) -> Vec<TopicPartition> {
        self.positions.paused()
    }
}

/// Lookups, which work for unassigned partitions too.
impl LocalConsumer {
    pub(crate) fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<(TopicPartition, Option<OffsetAndMetadata>)>> {
        self.check_lookup_allowed()?;
        wait_for_pending_txn_offsets(&self.context, partitions, || self.check_lookup_allowed())?;
        let committed = self.context.engine().coordinator.committed(self.group()?, partitions)?;
        Ok(partitions.iter().cloned().zip(committed).collect())
    }

    pub(crate) fn offsets_for_times(
        &self,
        times: &[(TopicPartition, Timestamp)],
    ) -> Result<Vec<(TopicPartition, Option<OffsetAndTimestamp>)>> {
        self.check_lookup_allowed()?;
        let find = |(name, time): &(TopicPartition, Timestamp)| {
            let partition = self.context.engine().topics.partition(name)?;
            let found = partition.list_offset(OffsetSpec::Timestamp(*time))?;
            let end = partition.readable_end_offset(self.context.config().get_isolation_level())?;
            let found = found.filter(|found| found.offset < end).map(|found| {
                OffsetAndTimestamp::new(found.offset, found.timestamp, partition.leader_epoch_at(found.offset))
            });
            Ok((name.clone(), found))
        };
        times.iter().map(find).collect()
    }

    pub(crate) fn beginning_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Offset)>> {
        self.offset_of_each(partitions, Partition::log_start)
    }

    pub(crate) fn end_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<(TopicPartition, Offset)>> {
        self.offset_of_each(partitions, |partition| {
            partition.readable_end_offset(self.context.config().get_isolation_level())
        })
    }

    /// Returns the offset up to which the assigned `partition` must be read to find the keys that compaction has moved.
    pub(crate) fn compacted_below(&self, partition: &TopicPartition) -> Result<Offset> {
        let (partition, level) =
            (self.positions.get(partition)?.partition(), self.context.config().get_isolation_level());
        Ok(partition.log()?.compacted_below().min(partition.readable_end_offset(level)?))
    }

    pub(crate) fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        self.check_lookup_allowed()?;
        match self.context.engine().topics.get(topic) {
            Ok(topic) => Ok(topic.partitions().iter().map(|partition| partition.name().clone()).collect()),
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        self.check_lookup_allowed()?;
        Ok(self.context.engine().topics.matching(|_| true)?.iter().map(|topic: &Arc<Topic>| topic.describe()).collect())
    }

    fn offset_of_each(
        &self,
        partitions: &[TopicPartition],
        get_offset: impl Fn(&Partition) -> Result<Offset>,
    ) -> Result<Vec<(TopicPartition, Offset)>> {
        self.check_lookup_allowed()?;
        let lookup =
            |name: &TopicPartition| Ok((name.clone(), get_offset(&*self.context.engine().topics.partition(name)?)?));
        partitions.iter().map(lookup).collect()
    }

    /// Fails if the broker is closed or a wake-up is pending. Lookups honour wake-ups because they would block in
    /// Kafka's consumer.
    fn check_lookup_allowed(&self) -> Result<()> {
        self.context.engine().check_open()?;
        self.check_wakeup()
    }
}
