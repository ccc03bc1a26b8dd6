//! The state of all groups, and its rules.
//!
//! No clock, no log, no thread: a call either answers from the state, or says which records have to be written. What must
//! survive changes only by [`apply`](GroupMachine::apply) and [`written`](GroupMachine::written), so that live operation and
//! a replay after a restart are one path.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::classic::{ClassicConfig, ClassicGroup, Effects};
use super::coordinator::start_offsets::{is_pattern, is_pattern_of};
use super::event::{
    Answer, CallId, ConsumerHeartbeat, HeartbeatAnswer, JoinGroup, LeavingMember, MemberIdentity, Now, Refusal,
    SyncGroup,
};
use super::group::len;
use super::group::{Group, Kind, offset_record};
use super::member::LOCAL_HOST;
use super::modern::{ModernConfig, ModernGroup, TopicsImage};
use super::offsets_log::RECORD_BYTES_MAX;
use super::pending_commits::Unsettled;
use super::record::{CommittedOffset, CoordinatorRecord, GroupMetadata, MemberMetadata};
use super::topic_index::Readers;
use crate::assignor::server_assignor;
use crate::client::OffsetAndMetadata;
#[cfg(feature = "simulation")]
use crate::client::PartitionAssignor;
use crate::config::BrokerConfig;
use crate::error::{Error, ErrorKind};
use crate::primitive::STRING_LEN_MAX;
use crate::sync::Arc;
use crate::topic::Unread;
use crate::types::{Offset, Timestamp, TopicPartition};

/// All groups of a data directory.
#[derive(Debug)]
pub(crate) struct GroupMachine {
    settings: BrokerConfig,
    classic: Arc<ClassicConfig>,
    modern: Arc<ModernConfig>,
    /// Those of which something is known.
    groups: HashMap<String, Group>,
    /// What the offsets of `groups` are for.
    readers: Readers,
    /// What they have subscribed to.
    subscribers: Readers,
    /// When groups have something to do by the clock, the next first: one place for each that has.
    deadlines: BTreeSet<(Instant, String)>,
    /// What the log says of classic members, until the groups [begin](GroupMachine::begin).
    recorded: HashMap<String, GroupMetadata>,
}

impl GroupMachine {
    pub(super) fn new(settings: BrokerConfig) -> Self {
        let classic = Arc::new(ClassicConfig {
            session_timeout_min: settings.get_group_min_session_timeout(),
            session_timeout_max: settings.get_group_max_session_timeout(),
            initial_rebalance_delay: settings.get_group_initial_rebalance_delay(),
            size_max: settings.get_group_max_size(),
            subscriptions_len_max: RECORD_BYTES_MAX / 2, // the other half is for what is assigned
        });
        let modern = Arc::new(ModernConfig {
            session_timeout: settings.get_group_consumer_session_timeout(),
            heartbeat_interval: settings.get_group_consumer_heartbeat_interval(),
            size_max: settings.get_group_consumer_max_size(),
            assignment_interval: settings.get_group_consumer_assignment_interval(),
            assignors: settings
                .get_group_consumer_assignors()
                .iter()
                .filter_map(|name| server_assignor(name))
                .collect(),
        });
        let (groups, readers, subscribers, deadlines, recorded) = Default::default();
        GroupMachine { settings, classic, modern, groups, readers, subscribers, deadlines, recorded }
    }

    #[cfg(feature = "simulation")]
    pub(super) fn replace_assignors(
        &mut self,
        replace: impl Fn(Arc<dyn PartitionAssignor>) -> Arc<dyn PartitionAssignor>,
    ) {
        let config = Arc::make_mut(&mut self.modern);
        config.assignors = config.assignors.drain(..).map(replace).collect();
    }

    /// Takes note of a record that is in the log, in the order of the log.
    pub(super) fn apply(&mut self, record: CoordinatorRecord, now: Now) {
        match record {
            CoordinatorRecord::OffsetCommit { group, topic, partition, committed } => {
                let is_committed = committed.is_some();
                let partition = TopicPartition::new(topic.as_str(), partition);
                let was_committed = self.change(&group, |group| group.apply_commit(partition, committed));
                match (was_committed, is_committed) {
                    (false, true) => self.readers.add(&topic, &group),
                    (true, false) => self.readers.remove(&topic, &group),
                    _ => {}
                }
            }
            CoordinatorRecord::GroupMetadata { group, metadata: Some(metadata) } => {
                self.recorded.insert(group, metadata);
            }
            CoordinatorRecord::GroupMetadata { group, metadata: None } => {
                self.recorded.remove(&group);
                self.change(&group, |group| {
                    if let Kind::Classic(_) = group.kind {
                        group.kind = Kind::Simple;
                    }
                });
            }
            CoordinatorRecord::ConsumerGroup { group: name, record } => {
                let config = Arc::clone(&self.modern);
                self.change(&name, |group| {
                    group.take_from_share();
                    if let Some(group) = group.as_modern(&name, &config) {
                        group.apply(record, now);
                    }
                });
            }
            CoordinatorRecord::ShareGroup { group, record } => self.change(&group, |group| group.apply_share(record)),
            CoordinatorRecord::Skipped { .. } => {}
        }
    }

    /// The groups begin with the members that the log has. Those in this process died with the one before: they are
    /// [due](GroupMachine::due) to go at once.
    pub(super) fn begin(&mut self, now: Now) {
        for (name, metadata) in std::mem::take(&mut self.recorded) {
            let is_gone = |member: &MemberMetadata| member.client_host == LOCAL_HOST;
            let group = ClassicGroup::restore(&self.classic, &metadata, now, is_gone);
            self.change(&name, |state| state.kind = Kind::Classic(Box::new(group)));
        }
        for name in self.names() {
            self.change_modern(&name, |group| group.begin(now, |member| member.client_host == LOCAL_HOST));
        }
    }

    /// A member, new or known, wants to be in the next generation.
    pub(super) fn join(&mut self, group: &str, call: CallId, request: JoinGroup, now: Now) -> Effects {
        let config = Arc::clone(&self.classic);
        self.change(group, |group| match group.as_classic(&config) {
            Some(group) => group.join(call, request, now),
            None => {
                let answers = vec![(call, Answer::Joined(Err(Refusal::InconsistentGroupProtocol)))];
                Effects { answers, ..Effects::default() }
            }
        })
    }

    /// A member wants its assignment.
    pub(super) fn sync(&mut self, group: &str, call: CallId, request: SyncGroup, now: Now) -> Effects {
        let unknown =
            || Effects { answers: vec![(call, Answer::Synced(Err(Refusal::UnknownMemberId)))], ..Effects::default() };
        self.change_classic(group, |group| group.sync(call, request, now)).unwrap_or_else(unknown)
    }

    /// Most bytes that the record of a classic group takes once its leader has brought these assignments.
    pub(super) fn record_len_max(&self, name: &str, assignments: &[(String, Vec<u8>)]) -> usize {
        let Some(Kind::Classic(group)) = self.groups.get(name).map(|group| &group.kind) else { return 0 };
        let record = CoordinatorRecord::GroupMetadata { group: name.to_owned(), metadata: Some(group.metadata()) };
        record.len_max() + assignments.iter().map(|(_, assignment)| assignment.len()).sum::<usize>()
    }

    /// A member is there.
    pub(super) fn heartbeat(&mut self, group: &str, member: &MemberIdentity, now: Now) -> Result<(), Refusal> {
        self.change(group, |group| match &mut group.kind {
            Kind::Simple | Kind::Share(_) => Err(Refusal::UnknownMemberId),
            Kind::Classic(group) => group.heartbeat(member, now),
            Kind::Modern(group) => group.note_alive(&member.member_id, now),
        })
    }

    /// Members go. One result for each, in their order.
    pub(super) fn leave(
        &mut self,
        group: &str,
        leaving: &[LeavingMember],
        now: Now,
    ) -> (Vec<Result<(), Refusal>>, Effects) {
        let unknown = || (leaving.iter().map(|_| Err(Refusal::UnknownMemberId)).collect(), Effects::default());
        self.change_classic(group, |group| group.leave(leaving, now)).unwrap_or_else(unknown)
    }

    /// What came of writing the record that an event asked for.
    pub(super) fn written(
        &mut self,
        group: &str,
        record: &GroupMetadata,
        outcome: Result<(), Refusal>,
        now: Now,
    ) -> Effects {
        self.change_classic(group, |group| group.written(record, outcome, now)).unwrap_or_default()
    }

    /// Does what a group waits for no longer.
    pub(super) fn expire(&mut self, group: &str, now: Now) -> Effects {
        self.change_classic(group, |group| group.expire(now)).unwrap_or_default()
    }

    /// The engine closes. Every call that waits is answered.
    pub(super) fn close(&mut self) -> Vec<(CallId, Answer)> {
        self.deadlines.clear();
        let groups = self.groups.values_mut().filter_map(|group| match &mut group.kind {
            Kind::Classic(group) => Some(group),
            _ => None, // answers at once
        });
        groups.flat_map(|group| group.close().answers).collect()
    }

    /// The records by which an empty group of the other kind makes room for a member, which `is_modern` or is not.
    pub(super) fn make_room(&self, group: &str, is_modern: bool) -> Vec<CoordinatorRecord> {
        let is_other = |group: &&Group| match group.kind {
            Kind::Simple | Kind::Share(_) => false,
            Kind::Classic(_) => is_modern,
            Kind::Modern(_) => !is_modern,
        };
        let leftover = self.groups.get(group).filter(is_other).filter(|group| group.is_empty());
        leftover.map_or_else(Vec::new, |leftover| leftover.membership_tombstones(group))
    }

    /// Whether the coordinator shares out the partitions of the group.
    pub(super) fn is_modern(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(|group| matches!(group.kind, Kind::Modern(_)))
    }

    /// The records that the heartbeat of a modern member asks for, and its answer.
    pub(super) fn consumer_heartbeat(
        &mut self,
        name: &str,
        request: &ConsumerHeartbeat,
        topics: &dyn TopicsImage,
        now: Now,
    ) -> Result<(Vec<CoordinatorRecord>, HeartbeatAnswer), Refusal> {
        let config = Arc::clone(&self.modern);
        self.change(name, |group| {
            let group = group.as_modern(name, &config).ok_or(Refusal::GroupIdNotFound)?;
            group.heartbeat(request, topics, now)
        })
    }

    /// The records that a change in a modern group asks for; none for others.
    pub(super) fn change_modern<T: Default>(&mut self, name: &str, change: impl FnOnce(&mut ModernGroup) -> T) -> T {
        if !self.is_modern(name) {
            return T::default();
        }
        self.change(name, |group| match &mut group.kind {
            Kind::Modern(group) => change(group),
            _ => T::default(),
        })
    }

    /// The groups that have something to do at `now`.
    pub(super) fn due(&self, now: Instant) -> Vec<String> {
        self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now).map(|(_, group)| group.clone()).collect()
    }

    /// When a group has something to do next.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    fn change_classic<T>(&mut self, name: &str, change: impl FnOnce(&mut ClassicGroup) -> T) -> Option<T> {
        self.groups.get(name).filter(|group| matches!(group.kind, Kind::Classic(_)))?;
        self.change(name, |group| match &mut group.kind {
            Kind::Classic(group) => Some(change(group)),
            _ => None,
        })
    }

    /// Changes a group, which may be a new one, and keeps it if something is known of it then.
    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Group) -> T) -> T {
        if !self.groups.contains_key(name) {
            self.groups.insert(name.to_owned(), Group::default());
        }
        let group = self.groups.get_mut(name).expect("it was put in");
        let outcome = change(group);
        if matches!(&group.kind, Kind::Modern(group) if group.is_unknown()) {
            group.kind = Kind::Simple;
        }
        let is_unknown = group.is_unknown();
        let deadline = group.next_deadline().filter(|_| !is_unknown);
        if deadline != group.deadline {
            if let Some(former) = group.deadline {
                self.deadlines.remove(&(former, name.to_owned()));
            }
            self.deadlines.extend(deadline.map(|deadline| (deadline, name.to_owned())));
            group.deadline = deadline;
        }
        if is_unknown && let Some(group) = self.groups.remove(name) {
            group.subscribed.keys().for_each(|wish| self.subscribers.remove(wish, name));
        }
        outcome
    }

    /// The records that make a commit, if it is valid. `member` is `None` for a consumer with assigned partitions.
    pub(super) fn commit(
        &mut self,
        group: &str,
        member: Option<&MemberIdentity>,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        topics: &dyn TopicsImage,
        now: Now,
    ) -> Result<Vec<CoordinatorRecord>, Refusal> {
        self.change(group, |group| group.check_commit(member, offsets, topics, now))?;
        self.commit_records(group, offsets, now)
    }

    /// The same, for somebody who may commit.
    pub(super) fn commit_records(
        &self,
        group: &str,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        now: Now,
    ) -> Result<Vec<CoordinatorRecord>, Refusal> {
        let len_max = self.settings.get_offset_metadata_max_bytes().min(STRING_LEN_MAX); // what a record can hold
        let records =
            offsets.iter().map(|(partition, offset)| commit_record(group, partition, offset, len_max, now.timestamp));
        records.collect::<Result<_, _>>().map_err(Refusal::Unwritten)
    }

    /// Takes note since when a member has subscribed to something, and tells it since when the group has.
    pub(super) fn share_subscribed(&mut self, name: &str, wishes: &mut [(Arc<str>, u64)]) {
        let Some(group) = self.groups.get_mut(name) else { return };
        for (wish, since) in wishes.iter_mut() {
            let first = group.subscribed.entry(Arc::clone(wish)).or_insert_with(|| {
                self.subscribers.add(wish, name);
                *since
            });
            *first = (*first).min(*since);
            *since = *first;
        }
        if group.subscribed.len() <= wishes.len() {
            return;
        }
        // There are others: those of other members, or what nobody wants any more.
        let Some(in_use) = group.topics_in_use() else { return };
        let wanted: HashSet<_> = wishes.iter().map(|(wish, _)| &**wish).collect();
        group.subscribed.retain(|wish, _| {
            let stays = is_pattern(wish) || wanted.contains(&**wish) || in_use.contains(&**wish);
            if !stays {
                self.subscribers.remove(wish, name);
            }
            stays
        });
    }

    /// What stands for a topic of all that groups have subscribed to: its name, and patterns.
    pub(super) fn wishes_for(&self, topic: &str) -> Vec<String> {
        let is_for = |wish: &&str| *wish == topic || is_pattern_of(wish, topic);
        self.subscribers.topics().filter(is_for).map(str::to_owned).collect()
    }

    /// The groups that have subscribed to one of these, sorted.
    pub(super) fn subscribers_of(&self, wishes: &[String]) -> Vec<String> {
        let groups: BTreeSet<_> = wishes.iter().flat_map(|wish| self.subscribers.of(wish)).collect();
        groups.into_iter().map(str::to_owned).collect()
    }

    /// The version of the broker's topics since which a group has subscribed to one of these.
    pub(super) fn subscribed_since(&self, group: &str, wishes: &[String]) -> Option<u64> {
        let subscribed = &self.groups.get(group)?.subscribed;
        wishes.iter().filter_map(|wish| subscribed.get(wish.as_str())).min().copied()
    }

    /// The committed offset of a partition.
    pub(super) fn committed(&self, group: &str, partition: &TopicPartition) -> Option<OffsetAndMetadata> {
        self.groups.get(group)?.committed(partition)
    }

    /// The names of all groups, sorted.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.groups.keys().cloned().collect();
        names.sort_unstable();
        names
    }

    /// A group of which something is known.
    pub(super) fn group(&self, name: &str) -> Option<&Group> {
        self.groups.get(name)
    }

    /// Takes note of records that are gone from the beginning of a partition. Returns how many of them each group had yet to
    /// read, where there are any. `by_mark` are those that groups with a consumer there had not read, of which nothing else
    /// need be known.
    pub(super) fn note_deleted(
        &mut self,
        partition: &TopicPartition,
        deleted: &Range<Offset>,
        by_mark: &Unread,
    ) -> Vec<(String, u64)> {
        let GroupMachine { groups, readers, .. } = self;
        let others = readers.of(partition.topic()).filter(|name| !by_mark.contains_key(*name));
        let others = others.filter(|name| groups.get(*name).is_some_and(|group| group.offsets.contains_key(partition)));
        let others: Vec<_> = others.map(|name| (name, std::slice::from_ref(deleted))).collect();
        let unread = by_mark.iter().map(|(name, unread)| (&**name, unread.as_slice())).chain(others);
        let count = |(name, unread): (&str, &[Range<Offset>])| {
            let count = match groups.get_mut(name) {
                Some(group) => group.note_deleted(partition, unread),
                None => unread.iter().map(|unread| len(unread, 0)).sum(),
            };
            (name.to_owned(), count)
        };
        unread.map(count).filter(|(_, unread)| *unread > 0).collect()
    }

    /// The records that forget what was committed for partitions of `topic`, by group: also commits that do not count yet, or
    /// failed and may be in the log all the same.
    pub(super) fn tombstones(&self, topic: &str, unsettled: &Unsettled) -> BTreeMap<String, Vec<CoordinatorRecord>> {
        let stored = self.readers.of(topic).filter_map(|name| Some((name, self.groups.get(name)?)));
        let stored = stored.flat_map(|(name, group)| group.offsets.keys().map(move |key| (name, key.clone())));
        let keys: BTreeSet<_> =
            stored.chain(unsettled.keys()).filter(|(_, partition)| partition.topic() == topic).collect();
        let mut tombstones: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (group, partition) in keys {
            tombstones.entry(group.to_owned()).or_default().push(offset_record(group, &partition, None));
        }
        tombstones
    }

    /// The records that forget a group: its offsets, also those that do not count yet, and then who was in it.
    pub(super) fn delete(&self, name: &str, unsettled: &Unsettled) -> Result<Vec<CoordinatorRecord>, Error> {
        let group = self.groups.get(name);
        if group.is_some_and(|group| !group.is_empty()) {
            return Err(Error::new(ErrorKind::NonEmptyGroup { group: name.to_owned() }));
        }
        let stored = group.into_iter().flat_map(|group| group.offsets.keys().cloned());
        let unsettled = unsettled.keys().filter(|(group, _)| *group == name).map(|(_, partition)| partition);
        let partitions: BTreeSet<_> = stored.chain(unsettled).collect();
        let tombstones = partitions.iter().map(|partition| offset_record(name, partition, None));
        let records: Vec<_> =
            tombstones.chain(group.map(|group| group.membership_tombstones(name)).into_iter().flatten()).collect();
        if records.is_empty() {
            return Err(Error::new(ErrorKind::GroupIdNotFound { group: name.to_owned() }));
        }
        Ok(records)
    }

    /// The records that forget what is over of a group at `now`: see [`Group::over`].
    pub(super) fn over(&self, name: &str, now: Timestamp, retention: Duration) -> Vec<CoordinatorRecord> {
        self.groups.get(name).map_or_else(Vec::new, |group| group.over(name, now, retention))
    }

    /// The records that set committed offsets back which lie behind the end of their partition, whose tail was lost:
    /// otherwise the group would pass over what is appended there next. `log_end` is `None` for partitions that are
    /// not there, whose offsets stay.
    pub(super) fn clamp(
        &self,
        log_end: impl Fn(&TopicPartition) -> Option<Offset>,
        now: Timestamp,
    ) -> Vec<(String, CoordinatorRecord)> {
        let offsets = self.groups.iter().flat_map(|(name, group)| {
            group.offsets.iter().map(move |(partition, committed)| (name, partition, committed))
        });
        offsets
            .filter_map(|(name, partition, committed)| {
                let end = log_end(partition).filter(|end| *end < committed.offset)?;
                let committed = CommittedOffset { offset: end, commit_timestamp: now, ..committed.clone() };
                Some((name.clone(), offset_record(name, partition, Some(committed))))
            })
            .collect()
    }
}

fn commit_record(
    group: &str,
    partition: &TopicPartition,
    offset: &OffsetAndMetadata,
    metadata_len_max: usize,
    now: Timestamp,
) -> Result<CoordinatorRecord, Error> {
    if offset.offset() < 0 {
        let reason = format!("a committed offset cannot be negative, as {} for {partition} is", offset.offset());
        return Err(Error::illegal_argument(reason));
    }
    let len = offset.metadata().len();
    if len > metadata_len_max {
        let kind = ErrorKind::OffsetMetadataTooLarge { len, limit: metadata_len_max };
        return Err(Error::new(kind).in_partition(partition));
    }
    let committed = CommittedOffset {
        offset: offset.offset(),
        leader_epoch: offset.leader_epoch(),
        metadata: offset.metadata().to_owned(),
        commit_timestamp: now,
        expire_timestamp: None,
        topic_id: None,
    };
    Ok(offset_record(group, partition, Some(committed)))
}

#[cfg(test)]
#[path = "machine_tests.rs"]
mod tests;
