//! The coordinator: runs the group machine over the topic `__consumer_offsets`.

pub(super) mod administration;
mod heartbeat;
mod offset_deletion;
mod partition_creation;
mod progress;
pub(super) mod share;
pub(super) mod start_offsets;
mod timer;
pub(super) mod transactional;
#[cfg(feature = "server")]
pub(crate) mod wire;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::result;
use std::time::Instant;

use uuid::Uuid;

use self::administration::unknown;
use self::partition_creation::Preparation;
use self::start_offsets::has_yet_to_begin;
use super::classic::Effects;
use super::event::{Answer, CallId, JoinGroup, MemberIdentity, Now, Refusal, SyncGroup};
use super::local_members::Links;
use super::machine::GroupMachine;
use super::member::{Call, Link, Member, MemberSettings};
use super::modern::BrokerTopics;
use super::offsets_log::OffsetsLog;
use super::pending_commits::Unsettled;
use super::record::{CoordinatorRecord, GroupMetadata};
use crate::client::OffsetAndMetadata;
#[cfg(feature = "simulation")]
use crate::client::PartitionAssignor;
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::error::Result;
use crate::sync::{Arc, Mutex, MutexGuard, Weak};
use crate::topic::{Partition, PendingWrite, Topics};
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::{Timer, Waiter};

/// Keeps the groups of a data directory. What is answered has been recorded before, and is as durable as the topic's setting
/// asks for.
///
/// User code never runs under its lock.
#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(super) topics: Arc<Topics>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) timer: Arc<Timer>,
    pub(super) log: OffsetsLog,
    state: Mutex<CoordinatorState>,
    /// Members in this process.
    pub(super) links: Mutex<Links>,
    /// Partitions that the timer has to make.
    pub(super) preparations: Mutex<Vec<Preparation>>,
}

#[derive(Debug)]
pub(super) struct CoordinatorState {
    pub(super) machine: GroupMachine,
    pub(super) unsettled: Unsettled,
    /// Those who wait for an answer.
    calls: HashMap<CallId, Arc<Call>>,
    next_call: u64,
}

impl Coordinator {
    /// Replays `__consumer_offsets`, if it is there. Also returns the number of committed offsets that lay behind the
    /// end of their partition and were set back to it: where `may_have_lost` says that the end of the partition may be
    /// gone, such an offset counts records that were lost; elsewhere somebody wanted it there. `resumed` has the
    /// ids of the producers whose transactions continue.
    ///
    /// # Errors
    ///
    /// Why such an offset could not be set back. Nothing may be appended then: once the log has grown past the offset,
    /// nobody could tell any more, and the group would pass over records.
    pub(crate) fn open(
        topics: &Arc<Topics>,
        clock: &Arc<dyn Clock>,
        timer: &Arc<Timer>,
        settings: &BrokerConfig,
        resumed: &HashSet<i64>,
        may_have_lost: impl Fn(&TopicPartition) -> bool,
    ) -> Result<(Arc<Self>, usize)> {
        let mut log = OffsetsLog::new(Arc::clone(topics), Arc::clone(clock), settings);
        let mut machine = GroupMachine::new(settings.clone());
        let instant = clock.instant();
        let mut unsettled = Unsettled::default();
        unsettled.pending =
            log.replay(resumed, |record, timestamp| machine.apply(record, Now { instant, timestamp }))?;
        let coordinator = Arc::new(Coordinator {
            topics: Arc::clone(topics),
            clock: Arc::clone(clock),
            timer: Arc::clone(timer),
            log,
            state: Mutex::new(CoordinatorState { machine, unsettled, calls: HashMap::new(), next_call: 0 }),
            links: Mutex::default(),
            preparations: Mutex::default(),
        });
        let task: Weak<Coordinator> = Arc::downgrade(&coordinator);
        timer.add(task);
        let clamped = coordinator.clamp(may_have_lost)?;
        coordinator.log.correct_settings();
        let now = coordinator.now();
        coordinator.state.lock().machine.begin(now);
        // Members in this process died with the one before: their groups are empty before anybody can join.
        coordinator.expire_members(now.instant);
        Ok((coordinator, clamped))
    }

    fn clamp(&self, may_have_lost: impl Fn(&TopicPartition) -> bool) -> Result<usize> {
        let log_end = |partition: &TopicPartition| {
            may_have_lost(partition).then(|| self.topics.partition(partition).ok()?.log_end().ok())?
        };
        let records = self.state().machine.clamp(log_end, self.clock.now());
        let count = records.len();
        let written = records.into_iter().map(|(group, record)| self.write(&group, true, |_, _| Ok(vec![record])));
        let written: Vec<_> = written.collect::<Result<_>>()?; // all of them first: one sync is enough for a partition
        written.iter().try_for_each(|written| written.wait())?;
        Ok(count + self.clamp_pending(log_end)?)
    }

    /// Makes somebody who can join a group. `waiter` is woken when the group wants something or answers.
    pub(crate) fn member(self: &Arc<Self>, settings: MemberSettings, waiter: &Arc<Waiter>) -> Result<Member> {
        self.log.partition(&settings.group)?; // made now, with no lock held, rather than in the middle of the first commit
        Ok(Member::new(self, settings, waiter, self.clock.instant()))
    }

    pub(super) fn join(&self, group: &str, call: Arc<Call>, request: JoinGroup) -> Arc<Call> {
        if let Err(refusal) = self.make_room(group, false) {
            call.settle(Answer::Joined(Err(refusal)));
            return call;
        }
        self.call(group, call, |machine, call, now| machine.join(group, call, request, now))
    }

    pub(super) fn sync(&self, group: &str, call: Arc<Call>, request: SyncGroup) -> Arc<Call> {
        if !request.assignments.is_empty() {
            // The leader's: all members are recorded in one piece.
            let len = self.state().machine.record_len_max(group, &request.assignments);
            if let Err(error) = self.log.make_room(len) {
                call.settle(Answer::Synced(Err(Refusal::Unwritten(error))));
                return call;
            }
        }
        self.call(group, call, |machine, call, now| machine.sync(group, call, request, now))
    }

    /// A member shows that it is there.
    pub(crate) fn heartbeat(&self, group: &str, member: &MemberIdentity) -> result::Result<(), Refusal> {
        self.handle(group, |machine, now| (machine.heartbeat(group, member, now), Effects::default()))
    }

    /// Nothing will be recorded any more: those who wait for an answer are told so.
    pub(crate) fn close(&self) {
        let answers = {
            let mut state = self.state.lock();
            let answers = state.machine.close();
            state.take_calls(answers)
        };
        for (call, answer) in answers {
            call.settle(answer);
        }
    }

    /// Does what groups wait for no longer at `now`.
    pub(super) fn expire_members(&self, now: Instant) {
        let due = self.state.lock().machine.due(now);
        for group in due {
            // The disk may have kept the group before for long: the members of this one have not been silent meanwhile.
            let instant = self.clock.instant();
            self.beat(instant);
            self.handle(&group, |machine, now| ((), machine.expire(&group, Now { instant, ..now })));
            self.catch_up(&group);
        }
    }

    fn call(
        &self,
        group: &str,
        call: Arc<Call>,
        event: impl FnOnce(&mut GroupMachine, CallId, Now) -> Effects,
    ) -> Arc<Call> {
        let id = {
            let mut state = self.state.lock();
            let id = CallId(state.next_call);
            state.next_call += 1;
            state.calls.insert(id, Arc::clone(&call));
            id
        };
        self.handle(group, |machine, now| ((), event(machine, id, now)));
        call
    }

    /// Has something happen to a group: records what follows from it, then tells everybody. The caller holds no lock.
    pub(super) fn handle<T>(&self, group: &str, event: impl FnOnce(&mut GroupMachine, Now) -> (T, Effects)) -> T {
        let mut state = self.state.lock();
        let now = self.now();
        let (returned, mut effects) = event(&mut state.machine, now);
        let mut answers = state.take_calls(std::mem::take(&mut effects.answers));
        let mut recorded = None;
        let mut depend = Vec::new();
        while let Some(metadata) = effects.record.take() {
            let written = self.record(group, &metadata);
            let outcome = written.as_ref().map(drop).map_err(|error| Refusal::Unwritten(error.clone()));
            let follow = state.machine.written(group, &metadata, outcome, now);
            effects.notified.extend(follow.notified);
            effects.record = follow.record;
            match written {
                Ok(written) => {
                    depend.extend(state.take_calls(follow.answers));
                    recorded = Some(written);
                }
                Err(_) => answers.extend(state.take_calls(follow.answers)),
            }
        }
        let next = state.machine.next_deadline();
        drop(state);
        if let Some(next) = next {
            self.look_again_at(next);
        }
        for (call, answer) in answers {
            self.answer(&call, answer);
        }
        self.notify(&effects.notified);
        if let Some(recorded) = recorded {
            self.tell_when_durable(&recorded, depend);
        }
        returned
    }

    /// Appends what is to be known of a group after a restart.
    fn record(&self, group: &str, metadata: &GroupMetadata) -> Result<PendingWrite> {
        let partition = self.log.existing_partition(group)?.ok_or_else(|| unknown(group))?; // its members had it made
        let record = CoordinatorRecord::GroupMetadata { group: group.to_owned(), metadata: Some(metadata.clone()) };
        let (offsets, outcome) = self.log.append(&partition, &[record], false);
        outcome.map(|()| PendingWrite::new(partition, offsets.last().map_or(0, |last| last + 1)))
    }

    /// Answers those whose answers depend on a record.
    fn tell_when_durable(&self, recorded: &PendingWrite, answers: Vec<(Arc<Call>, Answer)>) {
        if answers.is_empty() {
            return recorded.partition().wake_waiters();
        }
        let durable = recorded.wait();
        for (call, answer) in answers {
            let answer = match &durable {
                Ok(()) => answer,
                Err(error) => answer.refused(Refusal::Unwritten(error.clone())),
            };
            self.answer(&call, answer);
        }
    }

    fn answer(&self, call: &Call, answer: Answer) {
        if let (Answer::Joined(Ok(joined)), Some(link)) = (&answer, &call.link) {
            let first_heartbeat = link.note_joined(joined, self.clock.instant());
            if let Some(first) = first_heartbeat {
                self.look_after_at(link, first);
            }
        }
        call.settle(answer);
    }

    /// Has members in this process look at their group.
    pub(super) fn notify(&self, members: &[String]) {
        if members.is_empty() {
            return;
        }
        let links: Vec<_> = {
            let links = self.links.lock();
            members.iter().filter_map(|member| links.get(member)).collect()
        };
        links.iter().for_each(|link| link.want());
    }

    /// Commits offsets. `member` is `None` for a consumer with assigned partitions. `read` are the partitions that the
    /// offsets were found in, if they were: an offset of one that was deleted means nothing in a new one of its name.
    ///
    /// The commit is in the log when this returns, and counts when it is durable. `is_awaited` says that the caller
    /// [waits](PendingWrite::wait) for that at once. `is_kept` says that the member still has the partitions: between two
    /// generations, when others are refused, nobody else reads them yet.
    pub(crate) fn commit(
        &self,
        group: &str,
        member: Option<&MemberIdentity>,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        read: &[Arc<Partition>],
        is_awaited: bool,
        is_kept: bool,
    ) -> result::Result<PendingWrite, Refusal> {
        let mut refusal = None;
        let written = self.write(group, is_awaited, |machine, now| {
            // Under the lock, which who forgets a deleted topic takes after the deletion.
            let topic_ids = self.find_topics(offsets)?;
            read.iter().try_for_each(|partition| partition.check_exists())?;
            let checked = match machine.commit(group, member, offsets, &BrokerTopics::new(&self.topics), now) {
                Err(Refusal::RebalanceInProgress) if is_kept => machine.commit_records(group, offsets, now),
                checked => checked,
            };
            match checked {
                Ok(records) => Ok(in_their_topics(records, topic_ids)),
                Err(refused) => {
                    refusal = Some(refused);
                    Ok(Vec::new())
                }
            }
        });
        match refusal {
            Some(refusal) => Err(refusal),
            None => written.map_err(Refusal::Unwritten),
        }
    }

    /// The ids of the topics that offsets are committed for.
    ///
    /// # Errors
    ///
    /// `UnknownTopicOrPartition`, and `InconsistentTopicId` for an offset that was found in an earlier topic of the name.
    pub(super) fn find_topics(&self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<Vec<Uuid>> {
        let find = |(name, offset): &(TopicPartition, OffsetAndMetadata)| {
            let topic_id = self.topics.partition(name)?.topic_id();
            offset.check_topic(name, topic_id).map(|()| topic_id)
        };
        offsets.iter().map(find).collect()
    }

    /// The committed offsets of a group, in the order asked for. Waits for commits that are under way.
    pub(crate) fn committed(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<OffsetAndMetadata>>> {
        let known = self.known_place(group, partitions)?;
        Ok(known.into_iter().map(|known| known.filter(|known| !has_yet_to_begin(known))).collect())
    }

    /// The same, and where the group [has yet to begin](has_yet_to_begin).
    pub(crate) fn known_place(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<OffsetAndMetadata>>> {
        self.log.existing_partition(group)?;
        // Whoever takes over begins behind the last commit, also if nobody has waited for that.
        let underway = self.state().unsettled.of_group(group);
        if let Some(underway) = underway {
            let _ = underway.wait(); // one that fails does not count, which whoever made it is told
        }
        let state = self.state();
        // An offset of a topic that was deleted is none of one that has its name by now.
        let is_of_topic = |name: &TopicPartition, committed: &OffsetAndMetadata| {
            let partition = self.topics.partition(name);
            !partition.is_ok_and(|partition| committed.check_topic(name, partition.topic_id()).is_err())
        };
        let committed = |name| state.machine.committed(group, name).filter(|committed| is_of_topic(name, committed));
        Ok(partitions.iter().map(committed).collect())
    }

    /// Writes the records that `decide` asks for, in the order of the log in which they were found valid.
    pub(super) fn write(
        &self,
        group: &str,
        is_awaited: bool,
        decide: impl FnOnce(&mut GroupMachine, Now) -> Result<Vec<CoordinatorRecord>>,
    ) -> Result<PendingWrite> {
        let partition = self.log.partition(group)?; // before the lock: it may have to be made
        let mut state = self.state();
        let now = self.now();
        let records = decide(&mut state.machine, now)?;
        self.append(&mut state, &partition, records, is_awaited)
    }

    /// Writes what `decide` asks for in each of many groups, few at a time, so that others come in between. What fails does not
    /// keep the other groups from it; the first error is returned. Durable when it returns.
    pub(super) fn write_for_each(
        &self,
        names: &[String],
        decide: impl Fn(&CoordinatorState, &str, Timestamp) -> Vec<CoordinatorRecord>,
    ) -> Result<()> {
        let (mut outcome, mut recorded) = (Ok(()), BTreeMap::new());
        for names in names.chunks(GROUPS_AT_A_TIME) {
            let mut state = self.state();
            let mut wanted: BTreeMap<i32, (Arc<Partition>, Vec<_>)> = BTreeMap::new();
            for name in names {
                let records = decide(&state, name, self.now().timestamp);
                // Of a group whose records could not be read nobody knows what to write.
                let Ok(Some(partition)) = self.log.existing_partition(name) else { continue };
                if !records.is_empty() {
                    let place = wanted.entry(partition.name().partition());
                    place.or_insert_with(|| (partition, Vec::new())).1.extend(records);
                }
            }
            for (number, (partition, records)) in wanted {
                match self.append(&mut state, &partition, records, true) {
                    Ok(written) => _ = recorded.insert(number, written), // the last of each partition covers the others
                    Err(error) => outcome = outcome.and(Err(error)),
                }
            }
        }
        recorded.into_values().fold(outcome, |outcome, recorded| outcome.and(recorded.wait()))
    }

    /// Appends records of groups that have theirs in `partition`, and takes note of them.
    pub(super) fn append(
        &self,
        state: &mut CoordinatorState,
        partition: &Arc<Partition>,
        records: Vec<CoordinatorRecord>,
        is_awaited: bool,
    ) -> Result<PendingWrite> {
        let has_failed = || partition.log().is_ok_and(|log| log.check_failure().is_err());
        let had_failed = has_failed();
        let (offsets, outcome) = self.log.append(partition, &records, is_awaited);
        let end = offsets.last().map_or(Offset::MIN, |last| last + 1);
        let may_be_there = outcome.is_err() && !had_failed && has_failed(); // a failed log refuses at once
        let CoordinatorState { machine, unsettled, .. } = state;
        // What failed may be in the log all the same: it stands behind the rest for ever.
        let offsets =
            offsets.into_iter().chain(may_be_there.then(|| std::iter::repeat(Offset::MAX)).into_iter().flatten());
        unsettled.push(partition, offsets.zip(records), machine, self.now());
        outcome.map(|()| PendingWrite::new(Arc::clone(partition), end))
    }

    /// The state, with all commits that count by now.
    pub(super) fn state(&self) -> MutexGuard<'_, CoordinatorState> {
        let mut state = self.state.lock();
        let CoordinatorState { machine, unsettled, .. } = &mut *state;
        unsettled.settle(machine, || self.now());
        state
    }

    pub(super) fn now(&self) -> Now {
        Now { instant: self.clock.instant(), timestamp: self.clock.now() }
    }

    /// Has the timer look at the groups at `at` at the latest.
    pub(super) fn look_again_at(&self, at: Instant) {
        self.timer.wake_at(self, at);
    }

    /// Has the timer look after a member in this process at `at`.
    pub(super) fn look_after_at(&self, link: &Arc<Link>, at: Instant) {
        self.links.lock().look_at(link, at);
        self.look_again_at(at);
    }

    /// Creates the topic, with another number of partitions than the first commit would create it with.
    #[cfg(feature = "simulation")]
    pub(crate) fn create_offsets_topic(&self, partitions: i32) -> Result<()> {
        self.log.create(partitions)
    }

    /// Replaces each of the assignors by which it shares out. Called before there are groups, which keep theirs.
    #[cfg(feature = "simulation")]
    pub(crate) fn replace_assignors(&self, replace: impl Fn(Arc<dyn PartitionAssignor>) -> Arc<dyn PartitionAssignor>) {
        self.state.lock().machine.replace_assignors(replace);
    }
}

/// Groups that are looked at while others wait for the lock.
const GROUPS_AT_A_TIME: usize = 100;

impl CoordinatorState {
    fn take_calls(&mut self, answers: Vec<(CallId, Answer)>) -> Vec<(Arc<Call>, Answer)> {
        answers.into_iter().filter_map(|(call, answer)| Some((self.calls.remove(&call)?, answer))).collect()
    }
}

/// Commits with the ids of the topics that they are for, both in the same order: an offset means nothing in a later topic of the
/// name.
pub(super) fn in_their_topics(mut records: Vec<CoordinatorRecord>, topic_ids: Vec<Uuid>) -> Vec<CoordinatorRecord> {
    for (record, id) in records.iter_mut().zip(topic_ids) {
        if let CoordinatorRecord::OffsetCommit { committed: Some(committed), .. } = record {
            committed.topic_id = Some(id.into_bytes());
        }
    }
    records
}
