//! Offset commits inside a transaction.

use super::{GroupCoordinator, with_topic_ids};
use crate::client_types::OffsetAndMetadata;
use crate::collections::HashSet;
use crate::error::Result;
use crate::group::event::{GroupError, MemberIdentity};
use crate::group::modern::BrokerTopics;
use crate::group::record::CoordinatorRecord;
use crate::record::ProducerIdAndEpoch;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Offset, TopicPartition};

/// An offset commit that takes effect only if its transaction commits.
#[derive(Debug)]
pub(crate) struct TransactionalCommit<'a> {
    pub(crate) group: &'a str,
    /// `None` for a consumer with manually assigned partitions.
    pub(crate) member: Option<MemberIdentity>,
    /// Whether a commit without `member` is accepted while the group has members. Kafka's clients before KIP-447 send
    /// no member id.
    pub(crate) allows_commit_without_member_id: bool,
    pub(crate) offsets: &'a [(TopicPartition, OffsetAndMetadata)],
}

impl GroupCoordinator {
    /// Returns the partition of `__consumer_offsets` for `group`, creating it if necessary. The caller must not hold a
    /// lock.
    pub(crate) fn offsets_partition(&self, group: &str) -> Result<Arc<Partition>> {
        self.log.partition(group)
    }

    /// Appends the offsets of `commit` to `partition`, the group's partition of `__consumer_offsets`, which must be
    /// part of the producer's transaction. Returns the log offset after the appended records, or `None` if there was
    /// nothing to append. The records are not synced.
    pub(crate) fn commit_in_transaction(
        &self,
        producer: ProducerIdAndEpoch,
        partition: &Arc<Partition>,
        commit: &TransactionalCommit<'_>,
    ) -> std::result::Result<Option<Offset>, GroupError> {
        let TransactionalCommit { group, ref member, allows_commit_without_member_id, offsets } = *commit;
        let (mut state, now) = (self.state(), self.now());
        let topic_ids = self.topic_ids_for(offsets)?;
        let machine = &mut state.machine;
        let topics = BrokerTopics::new(&self.topics);
        let records = match machine.validate_and_build_commit_records(group, member.as_ref(), offsets, &topics, now) {
            // Accept the commit even during a rebalance. The next owner of the partitions waits for the transaction to
            // end before it reads their committed offsets.
            Err(GroupError::RebalanceInProgress) => machine.commit_records(group, offsets, now),
            Err(GroupError::UnknownMemberId) if member.is_none() && allows_commit_without_member_id => {
                machine.commit_records(group, offsets, now)
            }
            checked => checked,
        };
        let records = with_topic_ids(records?, topic_ids);
        let (appended, outcome) = self.log.append(Some(producer), partition, &records, false);
        for record in records.into_iter().take(appended.len()) {
            state.pending_commits.transactional.add(producer, record);
        }
        outcome.map(|()| appended.last().map(|last| last + 1)).map_err(GroupError::Unwritten)
    }

    /// Lowers each pending offset commit that points past `log_end` to the log end, in the transactions that continue
    /// after a restart. Otherwise the group would skip the records that replace the lost ones. Durable when it returns.
    /// Returns the number of offsets that were lowered.
    pub(in crate::group) fn clamp_pending_offsets_to_log_end(
        &self,
        log_end: impl Fn(&str, &TopicPartition) -> Option<Offset>,
    ) -> Result<usize> {
        let pending: Vec<_> = self.state().pending_commits.transactional.records().cloned().collect();
        let mut count = 0;
        for (producer, mut record) in pending {
            let Some((group, name)) = record.group_and_partition_of_commit() else { continue };
            let group = group.to_owned();
            let CoordinatorRecord::OffsetCommit { committed: Some(committed), .. } = &mut record else { continue };
            let Some(end) = log_end(&group, &name).filter(|end| *end < committed.offset) else { continue };
            committed.offset = end;
            let partition = self.log.partition(&group)?;
            self.log.append(Some(producer), &partition, std::slice::from_ref(&record), true).1?;
            partition.sync_to(partition.log_end()?)?;
            self.state().pending_commits.transactional.add(producer, record);
            count += 1;
        }
        Ok(count)
    }

    /// Applies or discards the offsets of a producer's transaction. Called once the outcome is durable and has a marker.
    pub(crate) fn end_transaction(&self, producer_id: i64, is_commit: bool) {
        let (mut state, now) = (self.state(), self.now());
        for record in state.pending_commits.transactional.end_transaction(producer_id, is_commit) {
            state.machine.apply(record, now);
        }
    }

    /// Returns the partitions for which `group` has committed an offset in a transaction that is still open. Call this
    /// before reading the group's committed offsets. In the opposite order, a transaction that commits between the two
    /// calls would be missed by both.
    pub(crate) fn partitions_with_pending_txn_offsets(&self, group: &str) -> HashSet<TopicPartition> {
        let state = self.state();
        let of_group = state.pending_commits.transactional.keys().filter(|(name, _)| *name == group);
        of_group.map(|(_, partition)| partition.clone()).collect()
    }
}
