//! The operator, who creates, alters, deletes, purges, resets, compacts and backs up.

use std::time::Duration;

use thalweg::admin::OffsetReset;
use thalweg::{Durability, Error, ErrorKind};

use super::Actors;
use super::consumers::GROUP;
use crate::history::LATENESS_MAX;
use crate::models::Span;
use crate::models::faults::Need;
use crate::models::topics::{CHANGING, COPIES, Place, SCHEDULE_TARGET, STABLE, Settings, TOPICS, partition_name};
use crate::offline;
use crate::plan::Feature::{self, *};
use crate::process::{Phase, lock};
use crate::random::{below, one_in, pick};
use crate::settings::value_of;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

const TASKS: &[Feature] = &[
    Compaction,
    Retention,
    DeletedRecords,
    DeletedTopics,
    AlteredTopics,
    AddedPartitions,
    Groups,
    Followers,
    Restores,
    Redrive,
    Pause,
    Triggers,
    NewTimeouts,
    NewBackoffs,
    Purge,
    CompactedQueue,
    DeletedQueue,
];

pub(super) fn is_missing_topic(kind: &ErrorKind) -> bool {
    matches!(kind, ErrorKind::UnknownTopicOrPartition { .. } | ErrorKind::InconsistentTopicId { .. })
}

impl Actors<'_> {
    fn partitions_of(&self, topic: usize) -> i32 {
        if topic == STABLE { *lock(&self.stable_partitions) } else { self.process.plan.partitions }
    }

    /// Returns the partitions of the first two topics that are known to exist.
    pub(super) fn places(&self) -> impl Iterator<Item = Place> {
        self.process.plan.possible_places().filter(|(topic, number)| *number < self.partitions_of(*topic))
    }

    pub(super) fn random_place_in(&self, topic: usize) -> Place {
        (topic, below(self.partitions_of(topic) as usize) as i32)
    }

    pub(super) fn random_place(&self) -> Place {
        if self.process.plan.has(Contention) && !one_in(16) { (CHANGING, 0) } else { self.random_place_in(below(2)) }
    }

    /// Checks which topics earlier processes have left. Returns `None` if a fault has kept the broker from reading one.
    pub(super) fn audit_topics(&self) -> Option<()> {
        let process = self.process;
        for (topic, name) in TOPICS.iter().enumerate() {
            let found = match self.broker.topic(name) {
                Ok(found) => Some(found),
                Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => None,
                Err(error) => {
                    let is_explained = process.explains(&error, Need::Topic(topic), process.start);
                    assert!(is_explained, "no fault explains that the topic {name} is unavailable: {error}");
                    return None;
                }
            };
            process.models().logs.topics.check_found(topic, found.as_ref(), process.plan.partitions, process.now());
            found.filter(|_| topic == STABLE).inspect(|found| *lock(&self.stable_partitions) = found.partitions());
        }
        Some(())
    }

    pub(super) fn missing_topics(&self) -> impl Iterator<Item = usize> {
        let is_used = |topic: &usize| match *topic {
            SCHEDULE_TARGET => self.process.plan.has(ScheduledRecords),
            COPIES => self.process.plan.has(Pipeline),
            _ => true,
        };
        (0..TOPICS.len()).filter(is_used).filter(|topic| self.broker.topic(TOPICS[*topic]).is_err())
    }

    pub(super) fn create_topics(&self) {
        let (process, plan) = (self.process, &self.process.plan);
        for topic in self.missing_topics() {
            let (name, settings) = (TOPICS[topic], plan.topic_settings(topic));
            let partitions = if matches!(topic, STABLE | CHANGING) { plan.partitions } else { 1 };
            process.models().fetches.forget(topic);
            self.write_settings(topic, settings, "create", || {
                self.broker.create_topic(name, partitions, settings.config())
            });
        }
    }

    fn write_settings<T>(
        &self,
        topic: usize,
        settings: Settings,
        verb: &str,
        write: impl FnOnce() -> thalweg::Result<T>,
    ) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        process.models().logs.topics.settings(topic).begin_write(Some(settings), start);
        process.open(Need::Topic(topic), &format!("* {verb} the topic {} with {settings:?}", TOPICS[topic]), write)?;
        process.models().logs.topics.settings(topic).confirm_write(start, process.now());
        Some(())
    }

    pub(super) fn operate(&self, _: usize) {
        let process = self.process;
        // Maintenance on demand would hide that the broker does not do it by itself.
        let maintains = one_in(2);
        self.repeat(|| {
            (0..below(4)).for_each(|_| self.pause());
            let task = process.plan.pick(TASKS)?;
            // Only a change that is alone in its point shows whether the replica notices it.
            let is_isolated = process.plan.sometimes(Replica, 3) && self.flush_once(FLUSH_TIMEOUT).is_some();
            if process.plan.has_logs && !is_isolated && one_in(4) {
                self.beside_appender(None, || self.perform(task, maintains))?;
            } else {
                self.perform(task, maintains)?;
            }
            if is_isolated {
                self.flush_once(FLUSH_TIMEOUT)?;
                process.world().branches().on_rare_event(&format!("a point of {task:?}"), LostMachines);
            }
            Some(())
        });
    }

    fn perform(&self, task: Feature, maintains: bool) -> Option<()> {
        let (process, broker) = (self.process, self.broker);
        match task {
            Compaction | Retention if !maintains => Some(()),
            Compaction | CompactedQueue => process
                .call(Need::Everything, "compact", || broker.compact_now().map(|done| done.records_removed))
                .map(drop),
            Retention => {
                process.models().space.on_enforcement(process.now());
                process.call(Need::Everything, "enforce retention", || broker.enforce_retention()).map(drop)
            }
            DeletedRecords => self.delete_records(self.random_place_in(STABLE), below(pick(&[1, 8, 8]))),
            DeletedTopics => (0..=below(3)).try_for_each(|_| self.recreate_topic()),
            AlteredTopics => self.alter_topic(below(2)),
            AddedPartitions => self.add_partition(),
            Groups => self.reset_group(),
            Followers => self.open_second_broker(),
            Restores if process.backup().is_none() && self.has_successor || one_in(3) => self.back_up(),
            task => self.operate_queue(self.queue.as_ref()?, task),
        }
    }

    /// Deletes the records of a log, except for those at its last `kept` offsets.
    pub(super) fn delete_records(&self, place: Place, kept: usize) -> Option<()> {
        let process = self.process;
        let log = self.broker.partition(&partition_name(place)).ok()?;
        let (before, start) = ((log.high_watermark().ok()? - kept as i64).max(log.log_start().ok()?), process.now());
        process.models().logs.log_start(place).begin_write(before, start);
        let what = format!("delete the records of log#{} before {before}", place.1);
        process.call(Need::Append(place), what, || log.delete_records(before))?;
        process.models().logs.log_start(place).confirm_write(start, process.now());
        process.world().branches().on_rare_event("deletion", PowerCuts);
        Some(())
    }

    pub(super) fn recreate_topic(&self) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        let may_be_missing = process.models().logs.topics.may_lack(CHANGING, start);
        process.models().logs.begin_topic_deletion(start);
        process.models().replica.on_deletion(TOPICS[CHANGING]);
        let is_expected = |error: &Error| may_be_missing && is_missing_topic(error.kind());
        let delete = || self.broker.delete_topic(TOPICS[CHANGING]);
        match process.try_call(Need::Topic(CHANGING), "* delete the second topic", is_expected, delete)? {
            Ok(()) => process.models().logs.confirm_topic_deletion(process.now()),
            Err(error) if is_expected(&error) => {}
            Err(_) => {
                process.faults().add_unfinished_deletion(TOPICS[CHANGING], process.now());
                return None;
            }
        }
        self.create_topics();
        Some(())
    }

    pub(super) fn alter_topic(&self, topic: usize) -> Option<()> {
        self.broker.topic(TOPICS[topic]).ok()?;
        let settings = self.process.plan.topic_settings(topic);
        let durability = pick(&[settings.durability, Durability::Fsync, Durability::Fsync, Durability::Interval]);
        let settings = Settings { durability, segment_bytes: pick(&[1024, settings.segment_bytes]), ..settings };
        self.append_and_read(topic); // an idle log has nothing that could keep the old settings
        self.write_settings(topic, settings, "alter", || self.broker.alter_topic(TOPICS[topic], settings.config()))?;
        self.process.world().branches().on_disturbance("new settings");
        self.append_and_read(topic);
        self.process.world().branches().on_rare_event("a read with new settings", PowerCuts);
        Some(())
    }

    fn add_partition(&self) -> Option<()> {
        let (process, start, count) = (self.process, self.process.now(), self.partitions_of(STABLE) + 1);
        process.plan.possible_places().find(|place| *place == (STABLE, count - 1))?;
        process.models().logs.topics.added_partitions().begin_write(count - process.plan.partitions, start);
        process.models().group.set_adding_partition(true, start);
        let added = process
            .open(Need::Topic(STABLE), "* add a partition", || self.broker.create_partitions(TOPICS[STABLE], count));
        process.models().group.set_adding_partition(false, process.now());
        added?;
        process.models().logs.topics.added_partitions().confirm_write(start, process.now());
        *lock(&self.stable_partitions) = count;
        Some(())
    }

    /// Moves the group back to the start of a partition, which works only while it has no members.
    fn reset_group(&self) -> Option<()> {
        let (process, place @ (_, number)) = (self.process, self.random_place_in(STABLE));
        let name = partition_name(place);
        let (to, start) = (self.broker.partition(&name).ok()?.log_start().ok()?, process.now());
        process.models().group.commits(number).begin_write(Some(to), start);
        let is_refusal = |error: &Error| {
            matches!(error.kind(), ErrorKind::NonEmptyGroup { .. } | ErrorKind::UnknownMemberId { .. })
                && process.models().group.may_have_had_members(start)
        };
        let reset = || self.broker.reset_group_offsets(GROUP, &[name], OffsetReset::To(to)).map(drop);
        match process.try_call(Need::Topic(STABLE), format!("reset partition#{number} to {to}"), is_refusal, reset)? {
            Ok(()) => process.models().group.commits(number).confirm_write(start, process.now()),
            Err(error) if is_refusal(&error) => process.models().group.commits(number).cancel_write(start),
            Err(_) => {}
        }
        Some(())
    }

    fn open_second_broker(&self) -> Option<()> {
        let process = self.process;
        let is_locked = |error: &Error| matches!(error.kind(), ErrorKind::DirectoryLocked { .. });
        let config = process.plan.broker_config(false);
        let timeout = Duration::from_millis(value_of("lock.timeout.ms", &config.to_properties()));
        let start = process.now();
        let open = || process.disk.open_broker(&process.data, config).map(drop);
        (process.phase() == Phase::Running && !self.has_successor).then_some(())?; // a close would release the lock meanwhile
        let opened = process.try_call(Need::Everything, "open a second broker", is_locked, open)?;
        let (error, now) = (opened.expect_err("D18: a second broker has opened the directory"), process.now());
        let is_punctual = start.time + timeout <= now.time && now.free_since(start) < timeout + LATENESS_MAX;
        assert!(is_punctual || !is_locked(&error), "an open has not waited for lock.timeout.ms");
        Some(())
    }

    fn back_up(&self) -> Option<()> {
        let process = self.process;
        let (path, start) = (process.new_directory("backup"), process.now());
        process.begin_backup(path.clone());
        let back_up = || process.open(Need::Everything, "* back up", || self.broker.checkpoint(&path));
        let end = self.beside_appender(None, || back_up().map(|_| process.now()))?;
        offline::check_copy(process, &path, Span { start, end });
        process.keep_backup(path, Span { start, end });
        Some(())
    }
}
