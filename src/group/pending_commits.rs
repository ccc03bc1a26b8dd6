//! What a group has written, on its way to being durable.

use std::collections::{BTreeMap, VecDeque};

use super::event::Now;
use super::machine::GroupMachine;
use super::pending_offsets::Pending;
use super::record::CoordinatorRecord;
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite};
use crate::types::{Offset, TopicPartition};

/// Commits that are in the log, or may be, and do not count yet: by partition of the topic, in the order of its log. Where a
/// log has failed they stay: the next open finds out about them.
#[derive(Debug, Default)]
pub(super) struct Unsettled {
    queues: BTreeMap<i32, Queue>,
    /// Those that wait for the end of a transaction, and not for a sync.
    pub(super) pending: Pending,
}

#[derive(Debug)]
struct Queue {
    partition: Arc<Partition>,
    records: VecDeque<(Offset, CoordinatorRecord)>,
}

impl Unsettled {
    /// Takes note of records with these offsets, [`Offset::MAX`] for such as have failed. Those that count already go to
    /// `machine` at once, as do all that say who is in a group: members get their answers when that is durable.
    pub(super) fn push(
        &mut self,
        partition: &Arc<Partition>,
        records: impl IntoIterator<Item = (Offset, CoordinatorRecord)>,
        machine: &mut GroupMachine,
        now: Now,
    ) {
        let number = partition.name().partition();
        let is_first = !self.queues.contains_key(&number);
        let settled = if is_first { settled_end(partition) } else { Offset::MIN }; // those before go first
        for (offset, record) in records {
            self.pending.supersede(&record);
            let is_commit = matches!(record, CoordinatorRecord::OffsetCommit { .. });
            if offset < settled || !is_commit && offset < Offset::MAX {
                machine.apply(record, now);
                continue;
            }
            let queue = || Queue { partition: Arc::clone(partition), records: VecDeque::new() };
            self.queues.entry(number).or_insert_with(queue).records.push_back((offset, record));
        }
    }

    /// Hands to `machine` what counts by now.
    pub(super) fn settle(&mut self, machine: &mut GroupMachine, now: impl FnOnce() -> Now) {
        if self.queues.is_empty() {
            return;
        }
        let now = now();
        self.queues.retain(|_, queue| {
            let settled = settled_end(&queue.partition);
            while queue.records.front().is_some_and(|(offset, _)| *offset < settled)
                && let Some((_, record)) = queue.records.pop_front()
            {
                machine.apply(record, now);
            }
            !queue.records.is_empty()
        });
    }

    /// What `group` has committed that does not count yet, if there is anything.
    pub(super) fn of_group(&self, group: &str) -> Option<PendingWrite> {
        let is_of_group =
            |record: &CoordinatorRecord| record.committed_partition().is_some_and(|(name, _)| name == group);
        self.queues.values().find_map(|queue| {
            let (offset, _) = queue.records.iter().rev().find(|(_, record)| is_of_group(record))?;
            Some(PendingWrite::new(Arc::clone(&queue.partition), offset.saturating_add(1)))
        })
    }

    /// Group and partition of each commit that is not settled.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&str, TopicPartition)> {
        let records = self.queues.values().flat_map(|queue| &queue.records);
        let pending = self.pending.keys().map(|(group, partition)| (group, partition.clone()));
        records.filter_map(|(_, record)| record.committed_partition()).chain(pending)
    }
}

/// End of what keeps the promise of the topic's durability.
fn settled_end(partition: &Partition) -> Offset {
    partition.log().map_or(Offset::MIN, |log| log.high_watermark())
}
