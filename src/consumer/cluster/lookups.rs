//! Lookups of topics, offsets and metrics for the cluster consumer.

use super::reader::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use super::{AssignedPartition, ClusterConsumer, now};
use crate::client_types::ConsumerGroupMetadata;
use crate::consumer::lookups::OffsetAndTimestamp;
use crate::consumer::metrics::{ConsumerMetrics, PartitionMetrics};
use crate::error::Result;
use crate::topic::TopicDescription;
use crate::types::{Offset, Timestamp, TopicPartition};

impl ClusterConsumer {
    pub(in crate::consumer) fn offsets_for_times(
        &self,
        times: &[(TopicPartition, Timestamp)],
    ) -> Result<Vec<Option<OffsetAndTimestamp>>> {
        self.check_lookup_allowed()?;
        let found = self.transport.list_offsets(times)?;
        let to_result = |((name, _), offset): (&(TopicPartition, Timestamp), Option<Offset>)| {
            let Some(offset) = offset else { return Ok(None) };
            Ok(Some(OffsetAndTimestamp::new(offset, self.transport.record_timestamp_at(name, offset)?, None)))
        };
        times.iter().zip(found).map(to_result).collect()
    }

    pub(in crate::consumer) fn beginning_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<Offset>> {
        self.list_offsets(partitions, EARLIEST_TIMESTAMP)
    }

    pub(in crate::consumer) fn end_offsets(&self, partitions: &[TopicPartition]) -> Result<Vec<Offset>> {
        self.list_offsets(partitions, LATEST_TIMESTAMP)
    }

    fn list_offsets(&self, partitions: &[TopicPartition], target_timestamp: Timestamp) -> Result<Vec<Offset>> {
        self.check_lookup_allowed()?;
        let times: Vec<_> = partitions.iter().map(|name| (name.clone(), target_timestamp)).collect();
        Ok(self.transport.list_offsets(&times)?.into_iter().map(|offset| offset.unwrap_or(0)).collect())
    }

    pub(in crate::consumer) fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        self.check_lookup_allowed()?;
        let count = self.transport.partition_count(topic)?.unwrap_or(0);
        Ok((0..count).map(|number| TopicPartition::new(topic, number)).collect())
    }

    pub(in crate::consumer) fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        self.check_lookup_allowed()?;
        self.transport.topics()
    }

    pub(super) fn check_lookup_allowed(&self) -> Result<()> {
        self.check_open()?;
        self.check_wakeup()
    }

    /// Returns the group metadata. The generation and member id are `None`, because only the client library knows them.
    pub(in crate::consumer) fn group_metadata(&self) -> Result<ConsumerGroupMetadata> {
        self.check_open()?;
        let group_instance_id = self.config.get_group_instance_id().map(str::to_owned);
        let group_id = self.group()?.to_owned();
        Ok(ConsumerGroupMetadata {
            group_id,
            generation_id: None,
            member_id: None,
            group_instance_id,
            cluster_metadata: self.transport.group_metadata(),
        })
    }

    pub(in crate::consumer) fn metrics(&self) -> ConsumerMetrics {
        let partition = |(name, state): (&TopicPartition, &AssignedPartition)| PartitionMetrics {
            partition: name.clone(),
            records_consumed_total: state.records_consumed,
            records_lag: None,
            records_lead: None,
        };
        let mut group = self.counters.group.metrics.clone();
        group.assigned_partitions = self.partitions.len();
        self.counters.snapshot(now(), self.partitions.iter().map(partition).collect(), group)
    }
}
