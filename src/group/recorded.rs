//! What a group has written, on its way to being durable.

use std::collections::{BTreeMap, VecDeque};

use super::event::Now;
use super::machine::GroupMachine;
use super::pending::Pending;
use super::record::CoordinatorRecord;
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{Durability, Offset, TopicPartition};
use crate::wait::Waiter;

/// Records of a group, or others of the engine, that are in the log. They count once the promise of the topic's durability
/// holds for them.
#[derive(Clone, Debug)]
pub(crate) struct Recorded {
    pub(super) partition: Arc<Partition>,
    /// End (exclusive) of the records.
    pub(super) end: Offset,
}

impl Recorded {
    /// What was appended to `partition` below `end`, for those who wait for it.
    pub(crate) fn new(partition: Arc<Partition>, end: Offset) -> Self {
        Recorded { partition, end }
    }

    /// Blocks until the promise holds. The calling thread does the syncing if nobody else is at it.
    pub(crate) fn wait(&self) -> Result<()> {
        if self.partition.keeps_promises(self.end)? { Ok(()) } else { self.partition.sync_to(self.end) }
    }

    /// Whether the promise holds, or never will; `None` while nobody knows.
    pub(crate) fn look(&self) -> Option<Result<()>> {
        match self.partition.keeps_promises(self.end) {
            Ok(true) => Some(Ok(())),
            Ok(false) => self.partition.log().and_then(|log| log.check_failure()).err().map(Err),
            Err(error) => Some(Err(error)),
        }
    }

    /// Has `waiter` woken when there may be something to see. Look once more after this call.
    pub(crate) fn listen(&self, waiter: &Arc<Waiter>) {
        self.partition.waiters().add(self.end, waiter);
    }

    /// Has the background sync at once, for somebody who waits and does not sync.
    pub(crate) fn hurry(&self) {
        self.partition.hurry_sync(Durability::Os);
    }

    /// Undoes [`listen`](Recorded::listen).
    pub(crate) fn forget(&self, waiter: &Arc<Waiter>) {
        self.partition.waiters().remove(waiter);
    }
}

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
    pub(super) fn of_group(&self, group: &str) -> Option<Recorded> {
        let is_of_group =
            |record: &CoordinatorRecord| record.committed_partition().is_some_and(|(name, _)| name == group);
        self.queues.values().find_map(|queue| {
            let (offset, _) = queue.records.iter().rev().find(|(_, record)| is_of_group(record))?;
            Some(Recorded { partition: Arc::clone(&queue.partition), end: offset.saturating_add(1) })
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
