//! The state of a storm, with three groups and two topics, and its invariants.
//!
//! - A commit succeeds only for a member, and for each partition only for the member that was assigned it last. While a
//!   group is empty, consumers with manual assignment can commit too.
//! - A group's committed offset is the last acknowledged one, or a newer one that was in flight. This also holds after
//!   a disk failure, a kill or a power loss. There is no offset after the topic is deleted or the offset expires.
//! - A call fails only for a legitimate reason, and no call reports a success that a failing disk has undone.
//! - A new owner of a partition starts at the committed offset, and then gets every record in order. Only such
//!   positions are committed, so no undelivered record is skipped.
//! - Once all consumers poll and time passes, each subscribed partition has one owner, which gets all its records and
//!   can commit them.

use std::collections::BTreeMap;

use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{
    Broker, CloseOptions, CommitAck, Consumer, Durability, GroupMembershipOperation, ProducerConfig, ProducerRecord,
    Timestamp, TopicConfig, TopicPartition,
};

use super::member::{StormConsumer, selected_topics};
use super::model::{
    CommitModel, DiskFault, GROUPS, PARTITIONS_MAX, TOPICS, TimeRange, TopicModel, name, topic_of, value,
};
use super::process::{new_dir, open};
use super::step::{ConsumerSpec, StormStep};

/// The maximum number of simultaneous consumers.
pub(crate) const MEMBERS: usize = 5;

pub(crate) struct Storm {
    pub(crate) members: [Option<StormConsumer>; MEMBERS],
    pub(crate) broker: Option<Broker>,
    pub(crate) disk: SimulatedDisk,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) topics: [TopicModel; TOPICS.len()],
    pub(crate) commits: BTreeMap<(usize, TopicPartition), CommitModel>,
    /// For each group, whether it has members, and when it last had any.
    pub(crate) had_members: [(bool, TimeRange); GROUPS.len()],
    pub(crate) disk_fault: Option<DiskFault>,
    /// The number of consumers created so far.
    pub(crate) count: usize,
}

pub(crate) type CheckResult = Result<(), String>;

impl Storm {
    pub(crate) fn new() -> Self {
        let (disk, dir) = (SimulatedDisk::new(), new_dir());
        let broker = open(&disk, &dir);
        Background::of(&broker).create_offsets_topic(2).unwrap();
        let partitions = (0..TOPICS.len()).flat_map(|topic| (0..PARTITIONS_MAX).map(move |number| name(topic, number)));
        let commits = partitions
            .flat_map(|name| (0..GROUPS.len()).map(move |group| ((group, name.clone()), CommitModel::default())));
        let mut world = Storm {
            members: Default::default(),
            broker: Some(broker),
            disk,
            dir,
            topics: Default::default(),
            commits: commits.collect(),
            had_members: Default::default(),
            disk_fault: None,
            count: 0,
        };
        (0..TOPICS.len()).for_each(|topic| world.create_topic(topic));
        world
    }

    pub(crate) fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    /// Runs one step and checks the invariants.
    pub(crate) fn run_step(&mut self, step: StormStep) -> CheckResult {
        let mut is_durable = false;
        match step {
            StormStep::Join(slot, spec) => self.join(slot, spec),
            StormStep::Poll(slot) => self.poll(slot)?,
            StormStep::Commit(slot) => self.commit(slot, true, |consumer, _| consumer.commit_sync())?,
            StormStep::CommitAsync(slot) => {
                let commit = |consumer: &mut Consumer, _: &[_]| result_so_far(&consumer.commit_async());
                self.commit(slot, false, commit)?;
            }
            StormStep::CommitEarlierOffset(slot) => self.commit_earlier_offset(slot)?,
            StormStep::SeekBack(slot) => self.seek_back(slot)?,
            StormStep::Pause(slot) => self.with_consumer(slot, |member| {
                let first = member.consumer.assignment().into_iter().next();
                check_pause_change(member.consumer.pause(first.as_slice()), member);
            }),
            StormStep::Resume(slot) => self.resume(slot),
            StormStep::Subscribe(slot, topics) => self.with_consumer(slot, |member| member.subscribe(topics)),
            StormStep::Assign(slot, topics) => self.assign(slot, topics)?,
            StormStep::Unsubscribe(slot) => self.leave(slot, |mut consumer| consumer.unsubscribe()),
            StormStep::StopHeartbeats(slot) => {
                if let Some(member) = &self.members[slot] {
                    Background::of(self.broker()).stop_heartbeats(&member.consumer);
                }
            }
            StormStep::Close(slot) => self.leave(slot, Consumer::close),
            StormStep::Drop(slot) => self.leave(slot, |consumer| {
                drop(consumer);
                Ok(())
            }),
            StormStep::Leave(slot) => self.leave(slot, |consumer| {
                consumer.close_with(CloseOptions::new().membership(GroupMembershipOperation::LeaveGroup))
            }),
            StormStep::CloseWithoutLeaving(slot) => self.leave(slot, |consumer| {
                consumer.close_with(CloseOptions::new().membership(GroupMembershipOperation::RemainInGroup))
            }),
            StormStep::Send(topic, count) => self.send(topic, count),
            StormStep::AddPartition(topic) => self.add_partition(topic),
            StormStep::CreateTopic(topic) => self.create_topic(topic),
            StormStep::DeleteTopic(topic) => self.delete_topic(topic),
            StormStep::AdvanceTime(seconds) => self.advance_time(seconds),
            StormStep::Flush => {
                Background::of(self.broker()).flush();
                is_durable = self.disk_fault.is_none();
            }
            StormStep::Expire => self.expire_offsets()?,
            StormStep::BreakDisk(after, is_lasting) => self.break_disk(after, is_lasting),
            StormStep::FillDisk => self.fill_disk(),
            StormStep::FreeDiskSpace => self.free_disk_space(),
            StormStep::Restart(end) => {
                self.restart(end);
                is_durable = true;
            }
            StormStep::RestartDuring(slot, call, is_syncing, end) => {
                self.restart_during(slot, call, is_syncing, end)?;
                is_durable = true;
            }
            StormStep::Converge => self.converge()?,
            StormStep::UnmodelledCommit(slot) => {
                let member = self.members[slot].as_mut().unwrap();
                member.consumer.commit_sync_offsets(&[(name(0, 0), 1.into())]).unwrap();
            }
            StormStep::UnmodelledSeek(slot) => {
                let member = self.members[slot].as_mut().unwrap();
                member.consumer.seek(&name(0, 0), 7).unwrap();
            }
        }
        if is_durable {
            self.commits.values_mut().for_each(CommitModel::mark_durable);
        }
        self.track_membership();
        self.check_committed(is_durable)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.disk.clock().timestamp()
    }

    fn with_consumer(&mut self, slot: usize, change: impl FnOnce(&mut StormConsumer)) {
        self.members[slot].as_mut().map(change);
    }

    fn join(&mut self, slot: usize, spec: ConsumerSpec) {
        if self.members[slot].is_some() {
            return;
        }
        self.count += 1;
        self.members[slot] = Some(StormConsumer::new(self.broker(), self.count, spec));
    }

    fn assign(&mut self, slot: usize, topics: usize) -> CheckResult {
        let partitions = selected_topics(topics).into_iter().flat_map(|topic| self.topics[topic].partitions(topic));
        let partitions: Vec<_> = partitions.collect();
        let Some(mut member) = self.members[slot].take_if(|_| !partitions.is_empty()) else { return Ok(()) };
        self.allow_auto_commit(&member);
        if !member.is_manually_assigned {
            member.consumer.unsubscribe().map_err(|error| format!("unsubscribe failed: {error}"))?;
            member.positions.clear();
            member.is_manually_assigned = true;
        }
        member.consumer.assign(&partitions).map_err(|error| format!("{partitions:?} cannot be assigned: {error}"))?;
        member.positions.retain(|partition, _| partitions.contains(partition));
        self.members[slot] = Some(member);
        Ok(())
    }

    fn seek_back(&mut self, slot: usize) -> CheckResult {
        let Some(member) = self.members[slot].as_mut().filter(|member| !member.is_outdated) else { return Ok(()) };
        if let Some((partition, position)) = member.positions.iter_mut().next() {
            *position /= 2;
            member.consumer.seek(partition, *position).map_err(|error| format!("a seek failed: {error}"))?;
        }
        Ok(())
    }

    pub(crate) fn resume(&mut self, slot: usize) {
        self.with_consumer(slot, |member| {
            let paused = member.consumer.paused();
            check_pause_change(member.consumer.resume(&paused), member);
        });
    }

    /// Removes a consumer by calling `leave`. Errors are ignored, because the group may have evicted it long ago.
    pub(crate) fn leave(&mut self, slot: usize, leave: impl FnOnce(Consumer) -> thalweg::Result<()>) {
        if let Some(member) = self.members[slot].take() {
            self.allow_auto_commit(&member);
            let _ = leave(member.consumer);
        }
    }

    fn send(&mut self, topic: usize, count: usize) {
        if self.disk_fault.is_some() {
            return;
        }
        let producer = self.broker().producer(ProducerConfig::new()).unwrap();
        let TopicModel { incarnations, mut ends, .. } = self.topics[topic].clone();
        for (number, end) in ends.iter_mut().enumerate() {
            let partition = name(topic, number);
            for _ in 0..count {
                let value = value(incarnations[number], &partition, *end);
                let record = ProducerRecord::new(TOPICS[topic], &value).partition(number as i32);
                assert_eq!(producer.send(record).unwrap().wait().unwrap().offset, *end);
                *end += 1;
            }
        }
        self.topics[topic].ends = ends;
    }

    fn create_topic(&mut self, topic: usize) {
        if self.topics[topic].ends.is_empty() && self.disk_fault.is_none() {
            let config = TopicConfig::new().durability(Durability::Fsync);
            self.broker().create_topic(TOPICS[topic], 2, config).unwrap();
            self.topics[topic].incarnation += 1;
            (0..2).for_each(|_| self.topics[topic].add_partition());
            self.mark_topics_changed();
        }
    }

    fn add_partition(&mut self, topic: usize) {
        let count = self.topics[topic].ends.len();
        if 0 < count && count < PARTITIONS_MAX && self.disk_fault.is_none() {
            self.broker().create_partitions(TOPICS[topic], count as i32 + 1).unwrap();
            self.topics[topic].add_partition();
            self.mark_topics_changed();
        }
    }

    fn delete_topic(&mut self, topic: usize) {
        if !self.topics[topic].ends.is_empty() && self.disk_fault.is_none() {
            self.broker().delete_topic(TOPICS[topic]).unwrap();
            self.topics[topic].ends.clear();
            let is_gone = |partition: &TopicPartition| topic_of(partition) == topic;
            self.commits.iter_mut().filter(|((_, name), _)| is_gone(name)).for_each(|(_, commits)| commits.clear());
            let members = self.members.iter_mut().flatten();
            members.for_each(|member| member.positions.retain(|partition, _| !is_gone(partition)));
            self.mark_topics_changed();
        }
    }

    fn mark_topics_changed(&mut self) {
        self.members.iter_mut().flatten().for_each(|member| member.is_outdated = true);
    }
}

fn result_so_far(ack: &CommitAck) -> thalweg::Result<()> {
    ack.try_wait().unwrap_or(Ok(()))
}

/// A consumer refuses to pause or resume a recreated topic until its next poll.
fn check_pause_change(result: thalweg::Result<()>, member: &StormConsumer) {
    if let Err(error) = result {
        let is_recreated = matches!(error.kind(), thalweg::ErrorKind::InconsistentTopicId { .. });
        assert!(is_recreated && member.is_outdated, "{error}");
    }
}
