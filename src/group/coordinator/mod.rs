//! The group coordinator, which drives the group state machine and stores its records in `__consumer_offsets`.
//!
//! This file has the coordinator's state and lock, startup, the classic protocol and offset commits.
//!
//! | module | responsibility |
//! |---|---|
//! | `heartbeat` | the consumer protocol (KIP-848), and leaving a group |
//! | `timer` | heartbeats of in-process members, and timeouts |
//! | `wire` | the entry points for remote clients |
//! | `administration`, `offset_deletion` | describing groups; changing, deleting and expiring offsets |
//! | `transactional` | offset commits in transactions |
//! | `start_offsets` | initial offsets for partitions that are created after a group has subscribed |
//! | `progress` | offsets of the engine's own readers |
//! | `share` | the records that reserve a share group's name |
//! | `partition_creation` | background creation of a group's offsets partition |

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

/// The coordinator of all groups in a data directory. A response is sent only after its records are written and are as
/// durable as `offsets.topic.durability` requires.
///
/// User code never runs under the coordinator's lock.
#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(super) topics: Arc<Topics>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) timer: Arc<Timer>,
    pub(super) log: OffsetsLog,
    state: Mutex<CoordinatorState>,
    /// The in-process members.
    pub(super) links: Mutex<Links>,
    /// Requests for the timer thread to create partitions of `__consumer_offsets`.
    pub(super) preparations: Mutex<Vec<Preparation>>,
}

#[derive(Debug)]
pub(super) struct CoordinatorState {
    pub(super) machine: GroupMachine,
    pub(super) unsettled: Unsettled,
    /// The classic join and sync requests that are waiting for a response.
    calls: HashMap<CallId, Arc<Call>>,
    next_call: u64,
}

impl Coordinator {
    /// Replays `__consumer_offsets`, if it exists. `resumed` has the ids of the producers whose transactions continue.
    ///
    /// If `may_have_lost` returns true for a partition, a committed offset past its log end refers to lost records and
    /// is clamped to the log end. In other partitions, such an offset was committed on purpose and is kept. The second
    /// return value is the number of clamped offsets.
    ///
    /// # Errors
    ///
    /// Fails if an offset could not be clamped. Nothing may be appended then: once the log has grown past that offset,
    /// the loss could no longer be detected, and the group would skip records.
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
        // In-process members died with the previous process. Remove them before any new member can join.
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
        let written: Vec<_> = written.collect::<Result<_>>()?; // append all before waiting, so that each partition needs only one sync
        written.iter().try_for_each(|written| written.wait())?;
        Ok(count + self.clamp_pending(log_end)?)
    }

    /// Creates an in-process member that has not joined yet. `waiter` is woken when the member must act or a response
    /// arrives.
    pub(crate) fn member(self: &Arc<Self>, settings: MemberSettings, waiter: &Arc<Waiter>) -> Result<Member> {
        self.log.partition(&settings.group)?; // create the partition now, with no lock held, instead of during the first commit
        Ok(Member::new(self, settings, waiter, self.clock.instant()))
    }

    pub(super) fn join(&self, group: &str, call: Arc<Call>, request: JoinGroup) -> Arc<Call> {
        if let Err(refusal) = self.make_room(group, false) {
            call.settle(Answer::Joined(Err(refusal)));
            return call;
        }
        self.call(group, call, |machine, id, now| machine.join(group, id, request, now))
    }

    pub(super) fn sync(&self, group: &str, call: Arc<Call>, request: SyncGroup) -> Arc<Call> {
        if !request.assignments.is_empty() {
            // This is the leader's request. All members go into one record, which may need a larger batch size limit.
            let len = self.state().machine.record_len_max(group, &request.assignments);
            if let Err(error) = self.log.make_room(len) {
                call.settle(Answer::Synced(Err(Refusal::Unwritten(error))));
                return call;
            }
        }
        self.call(group, call, |machine, id, now| machine.sync(group, id, request, now))
    }

    /// Handles a heartbeat that only keeps the member's session alive. Works for both protocols.
    pub(crate) fn heartbeat(&self, group: &str, member: &MemberIdentity) -> result::Result<(), Refusal> {
        self.handle(group, |machine, now| (machine.heartbeat(group, member, now), Effects::default()))
    }

    /// Fails all requests that are waiting for a response, because nothing more will be written.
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

    /// Runs the timers of all groups that have a deadline at or before `now`.
    pub(super) fn expire_members(&self, now: Instant) {
        let due = self.state.lock().machine.due(now);
        for group in due {
            // The previous group may have waited long for the disk. Send the overdue heartbeats first, so that the
            // delay expires no member of this group.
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

    /// Runs `event` on the state machine, appends the resulting classic group record, and then sends the responses and
    /// notifications. The caller must not hold a lock.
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

    /// Appends the metadata record of a classic group.
    fn record(&self, group: &str, metadata: &GroupMetadata) -> Result<PendingWrite> {
        let partition = self.log.existing_partition(group)?.ok_or_else(|| unknown(group))?; // the partition was created before its members joined
        let record = CoordinatorRecord::GroupMetadata { group: group.to_owned(), metadata: Some(metadata.clone()) };
        let (offsets, outcome) = self.log.append(&partition, &[record], false);
        outcome.map(|()| PendingWrite::new(partition, offsets.last().map_or(0, |last| last + 1)))
    }

    /// Waits until `pending_write` is durable, and then sends the responses that depend on it. If the write fails, they
    /// become errors. Does not wait if there are no responses.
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

    /// Wakes the in-process members among `members`, so that they check their group's state.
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

    /// Commits offsets. The commit is in the log on return, and takes effect once it is durable.
    ///
    /// - `member` is `None` for a consumer with manually assigned partitions.
    /// - `source_partitions` are the partitions that the offsets were read from, if any. The commit fails if one was
    ///   deleted, because its offsets are not valid in a recreated topic.
    /// - `is_awaited` means that the caller [waits](PendingWrite::wait) for durability immediately.
    /// - `still_owned` means that the member still owns the partitions. The commit is then accepted even between two
    ///   generations, because no other member reads them yet.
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
            // These checks run under the lock. A topic deletion takes the same lock afterwards to delete the topic's
            // offsets.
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

    /// Returns the topic id for each of `offsets`.
    ///
    /// # Errors
    ///
    /// `UnknownTopicOrPartition`, or `InconsistentTopicId` for an offset that was read from an earlier topic with the
    /// same name.
    pub(super) fn find_topics(&self, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<Vec<Uuid>> {
        let find = |(name, offset): &(TopicPartition, OffsetAndMetadata)| {
            let topic_id = self.topics.partition(name)?.topic_id();
            offset.check_topic(name, topic_id).map(|()| topic_id)
        };
        offsets.iter().map(find).collect()
    }

    /// Returns a group's committed offsets, in the order of `partitions`. Waits for the group's commits that are not
    /// durable yet.
    pub(crate) fn committed(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<OffsetAndMetadata>>> {
        let known = self.known_place(group, partitions)?;
        Ok(known.into_iter().map(|known| known.filter(|known| !has_yet_to_begin(known))).collect())
    }

    /// Like [`committed`](Self::committed), but also returns [start placeholders](has_yet_to_begin).
    pub(crate) fn known_place(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<OffsetAndMetadata>>> {
        self.log.existing_partition(group)?;
        // A new owner must start after the last commit, even if the committing member did not wait for it.
        let underway = self.state().unsettled.of_group(group);
        if let Some(underway) = underway {
            let _ = underway.wait(); // a failed commit does not take effect, and the committer gets the error
        }
        let state = self.state();
        // An offset of a deleted topic is not valid for a recreated topic with the same name.
        let is_of_topic = |name: &TopicPartition, committed: &OffsetAndMetadata| {
            let partition = self.topics.partition(name);
            !partition.is_ok_and(|partition| committed.check_topic(name, partition.topic_id()).is_err())
        };
        let committed = |name| state.machine.committed(group, name).filter(|committed| is_of_topic(name, committed));
        Ok(partitions.iter().map(committed).collect())
    }

    /// Calls `decide` and appends the records that it returns, both under the coordinator's lock. Records therefore
    /// reach the log in the order in which they were validated.
    pub(super) fn write(
        &self,
        group: &str,
        is_awaited: bool,
        decide: impl FnOnce(&mut GroupMachine, Now) -> Result<Vec<CoordinatorRecord>>,
    ) -> Result<PendingWrite> {
        let partition = self.log.partition(group)?; // before taking the lock, because this may create the partition
        let mut state = self.state();
        let now = self.now();
        let records = decide(&mut state.machine, now)?;
        self.append(&mut state, &partition, records, is_awaited)
    }

    /// Appends the records that `decide` returns for each of the groups `names`. The lock is released after every few
    /// groups, so that other requests can run. A failure does not stop the other groups, and the first error is
    /// returned. Durable on return.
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
                // Skip a group whose partition could not be replayed, because its state is unknown.
                let Ok(Some(partition)) = self.log.existing_partition(name) else { continue };
                if !records.is_empty() {
                    let place = wanted.entry(partition.name().partition());
                    place.or_insert_with(|| (partition, Vec::new())).1.extend(records);
                }
            }
            for (number, (partition, records)) in wanted {
                match self.append(&mut state, &partition, records, true) {
                    Ok(written) => _ = recorded.insert(number, written), // waiting for the last write of a partition covers the earlier ones
                    Err(error) => outcome = outcome.and(Err(error)),
                }
            }
        }
        recorded.into_values().fold(outcome, |outcome, recorded| outcome.and(recorded.wait()))
    }

    /// Appends `records`, which must all belong to `partition`. They are applied to the state machine, or queued until
    /// they are durable.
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
        let may_be_there = outcome.is_err() && !had_failed && has_failed(); // a log that had already failed writes nothing
        let CoordinatorState { machine, unsettled, .. } = state;
        // Records whose append failed may still be in the log. `Offset::MAX` keeps them queued forever, after all
        // others.
        let offsets =
            offsets.into_iter().chain(may_be_there.then(|| std::iter::repeat(Offset::MAX)).into_iter().flatten());
        unsettled.push(partition, offsets.zip(records), machine, self.now());
        outcome.map(|()| PendingWrite::new(Arc::clone(partition), end))
    }

    /// Locks the state, and first applies the commits that have become durable.
    pub(super) fn state(&self) -> MutexGuard<'_, CoordinatorState> {
        let mut state = self.state.lock();
        let CoordinatorState { machine, unsettled, .. } = &mut *state;
        unsettled.settle(machine, || self.now());
        state
    }

    pub(super) fn now(&self) -> Now {
        Now { instant: self.clock.instant(), timestamp: self.clock.now() }
    }

    /// Schedules the coordinator's timer to run no later than `at`.
    pub(super) fn look_again_at(&self, at: Instant) {
        self.timer.wake_at(self, at);
    }

    /// Schedules the next heartbeat or poll timeout check of an in-process member for `at`.
    pub(super) fn look_after_at(&self, link: &Arc<Link>, at: Instant) {
        self.links.lock().look_at(link, at);
        self.look_again_at(at);
    }

    /// Creates `__consumer_offsets` with `partitions` partitions instead of the configured number.
    #[cfg(feature = "simulation")]
    pub(crate) fn create_offsets_topic(&self, partitions: i32) -> Result<()> {
        self.log.create(partitions)
    }

    /// Replaces each server-side assignor. Must be called before any group exists, because groups keep their assignors.
    #[cfg(feature = "simulation")]
    pub(crate) fn replace_assignors(&self, replace: impl Fn(Arc<dyn PartitionAssignor>) -> Arc<dyn PartitionAssignor>) {
        self.state.lock().machine.replace_assignors(replace);
    }
}

/// The number of groups that a bulk operation processes before it releases the lock.
const GROUPS_AT_A_TIME: usize = 100;

impl CoordinatorState {
    fn take_calls(&mut self, answers: Vec<(CallId, Answer)>) -> Vec<(Arc<Call>, Answer)> {
        answers.into_iter().filter_map(|(id, answer)| Some((self.calls.remove(&id)?, answer))).collect()
    }
}

/// Sets the topic id of each offset commit record from `topic_ids`, which has the same order. The id keeps the offset
/// from being used for a recreated topic.
pub(super) fn in_their_topics(mut records: Vec<CoordinatorRecord>, topic_ids: Vec<Uuid>) -> Vec<CoordinatorRecord> {
    for (record, id) in records.iter_mut().zip(topic_ids) {
        if let CoordinatorRecord::OffsetCommit { committed: Some(committed), .. } = record {
            committed.topic_id = Some(id.into_bytes());
        }
    }
    records
}
