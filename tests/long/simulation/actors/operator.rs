//! The operator, who creates, deletes, purges, resets, compacts and backs up.

use thalweg::admin::OffsetReset;
use thalweg::{CleanupPolicy, ErrorKind, TopicConfig, TopicPartition};

use super::consumers::GROUP;
use super::{Actors, schedule};
use crate::models::Span;
use crate::models::logs::{FLUSH_INTERVAL, Place};
use crate::plan::Feature::{self, *};
use crate::random::{below, one_in};

pub(super) const TOPICS: [&str; 2] = ["stable", "changing"];

const TASKS: &[Feature] = &[
    Compaction,
    Retention,
    DeletedRecords,
    DeletedTopics,
    Groups,
    Restores,
    Redrive,
    Pause,
    Triggers,
    NewTimeouts,
    Purge,
    CompactedQueue,
    DeletedQueue,
];

pub(super) fn partition_name((topic, number): Place) -> TopicPartition {
    TopicPartition::new(TOPICS[topic], number)
}

/// Returns whether the deletion of a topic explains an error.
pub(super) fn is_deleted(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::UnknownTopicOrPartition { .. }
            | ErrorKind::InconsistentTopicId { .. }
            | ErrorKind::TransactionAbortable { .. }
    )
}

impl Actors<'_> {
    pub(super) fn places(&self) -> impl Iterator<Item = Place> {
        (0..self.process.plan.partitions).flat_map(|number| [(0, number), (1, number)])
    }

    pub(super) fn random_place(&self) -> Place {
        if self.process.plan.has(Contention) && !one_in(16) {
            return (1, 0);
        }
        (below(2), below(self.process.plan.partitions as usize) as i32)
    }

    pub(super) fn topic_config(&self) -> TopicConfig {
        TopicConfig::new()
            .internal_segment_bytes(self.process.plan.segment_bytes)
            .preallocate(one_in(4))
            .flush_interval(FLUSH_INTERVAL)
    }

    pub(super) fn create_topics(&self) {
        let plan = &self.process.plan;
        let [stable, mut changing] = plan.topic_durability.map(|durability| self.topic_config().durability(durability));
        if plan.has(Compaction) {
            changing = changing.cleanup_policy(if plan.has(Retention) {
                CleanupPolicy::CompactAndDelete
            } else {
                CleanupPolicy::Compact
            });
        }
        if plan.has(Retention) {
            changing = changing.retention_bytes(Some(1500));
        }
        let target = plan.has(ScheduledRecords).then(|| (schedule::TARGET, 1, stable.clone()));
        let topics =
            [(TOPICS[0], plan.partitions, stable), (TOPICS[1], plan.partitions, changing)].into_iter().chain(target);
        for (name, partitions, config) in topics.filter(|(name, ..)| self.broker.topic(name).is_err()) {
            self.process
                .open(&format!("create the topic {name}"), || self.broker.create_topic(name, partitions, config));
        }
    }

    pub(super) fn operate(&self, _: usize) {
        let (process, broker) = (self.process, self.broker);
        self.repeat(|| {
            (0..below(4)).for_each(|_| self.pause());
            match process.plan.pick(TASKS)? {
                Compaction | CompactedQueue => {
                    process.call("compact", || broker.compact_now().map(|done| done.records_removed)).map(drop)
                }
                Retention => process.call("enforce retention", || broker.enforce_retention()).map(drop),
                DeletedRecords => self.delete_records(),
                DeletedTopics => (0..=below(3)).try_for_each(|_| self.recreate_topic()),
                Groups => self.reset_group(),
                Restores if process.backup().is_none() && self.has_successor || one_in(10) => self.back_up(),
                task => self.operate_queue(self.queue.as_ref()?, task),
            }
        });
    }

    fn delete_records(&self) -> Option<()> {
        let (process, place) = (self.process, (0, self.random_place().1));
        let log = self.broker.partition(&partition_name(place)).ok()?;
        let (before, start) =
            ((log.high_watermark().ok()? - below(8) as i64).max(log.log_start().ok()?), process.now());
        process.models().logs.log_start(place).begin_write(before, start);
        process
            .call(format!("delete the records of log#{} before {before}", place.1), || log.delete_records(before))?;
        process.models().logs.log_start(place).confirm_write(start, process.now());
        Some(())
    }

    fn recreate_topic(&self) -> Option<()> {
        let process = self.process;
        process.models().logs.begin_topic_deletion(process.now());
        process.call("* delete the second topic", || self.broker.delete_topic(TOPICS[1]))?;
        process.models().logs.confirm_topic_deletion(process.now());
        self.create_topics();
        Some(())
    }

    /// Moves the group back to the start of a partition, which works only while it has no members.
    fn reset_group(&self) -> Option<()> {
        let (process, number) = (self.process, self.random_place().1);
        let name = partition_name((0, number));
        let (to, start) = (self.broker.partition(&name).ok()?.log_start().ok()?, process.now());
        process.models().group.commits(number).begin_write(Some(to), start);
        let is_refusal =
            |kind: &ErrorKind| matches!(kind, ErrorKind::NonEmptyGroup { .. } | ErrorKind::UnknownMemberId { .. });
        let reset = || self.broker.reset_group_offsets(GROUP, &[name], OffsetReset::To(to)).map(drop);
        match process.try_call(format!("reset partition#{number} to {to}"), is_refusal, reset)? {
            Ok(()) => process.models().group.commits(number).confirm_write(start, process.now()),
            Err(error) if is_refusal(error.kind()) => process.models().group.commits(number).cancel_write(start),
            Err(_) => {}
        }
        Some(())
    }

    fn back_up(&self) -> Option<()> {
        let (path, start) = (self.process.new_directory("backup"), self.process.now());
        self.process.open("* back up", || self.broker.checkpoint(&path))?;
        self.process.keep_backup(path, Span { start, end: self.process.now() });
        Some(())
    }
}
