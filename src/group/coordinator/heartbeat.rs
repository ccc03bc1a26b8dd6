//! The coordinator's part in groups whose partitions it shares out itself (KIP-848), and how members of any group leave.

use super::Coordinator;
use crate::group::event::{ConsumerHeartbeat, HeartbeatAnswer, LeavingMember, MemberIdentity, Now, Refusal};
use crate::group::machine::GroupMachine;
use crate::group::modern::{BrokerTopics, ModernGroup, TopicsImage};
use crate::group::record::{ConsumerGroupRecord, CoordinatorRecord};
use crate::topic::PendingWrite;

/// The records that an event asks for, and what is to be said about it.
type Outcome<T> = Result<(Vec<CoordinatorRecord>, T), Refusal>;

impl Coordinator {
    /// Lets a member join or go on. What it is told is durable.
    pub(in crate::group) fn consumer_heartbeat(
        &self,
        group: &str,
        request: &ConsumerHeartbeat,
    ) -> Result<HeartbeatAnswer, Refusal> {
        if request.member_epoch == 0 {
            self.make_room(group, true)?;
        }
        let event = |machine: &mut GroupMachine, topics: &dyn TopicsImage, now| {
            machine.consumer_heartbeat(group, request, topics, now)
        };
        let (answer, recorded) = self.change_modern(group, true, event)?;
        recorded.map_or(Ok(()), |recorded| recorded.wait()).map_err(Refusal::Unwritten)?;
        Ok(answer)
    }

    /// Does what time and the topics ask for in a group. What cannot be recorded is tried again later.
    pub(in crate::group) fn catch_up(&self, group: &str) {
        let due = |machine: &mut GroupMachine, topics: &dyn TopicsImage, now| {
            Ok((machine.change_modern(group, |group| group.due(topics, now)), ()))
        };
        if let Err(Refusal::Unwritten(error)) = self.change_modern(group, false, due) {
            tracing::warn!(group, "a change of the group cannot be recorded: {error}");
        }
    }

    /// Has an empty group of the other kind make room for a member, which `is_modern` or is not.
    pub(in crate::group) fn make_room(&self, group: &str, is_modern: bool) -> Result<(), Refusal> {
        let records = self.state().machine.make_room(group, is_modern);
        if records.is_empty() {
            return Ok(());
        }
        // Asked again under the lock that the records are written under: somebody may have joined.
        let written = self.write(group, false, |machine, _| Ok(machine.make_room(group, is_modern)));
        written.map(drop).map_err(Refusal::Unwritten)
    }

    /// Lets a member of this process go. A static one that `will_return` keeps its partitions until its session ends.
    pub(in crate::group) fn leave(&self, group: &str, member: &MemberIdentity, will_return: bool) {
        self.links.lock().remove(&member.member_id);
        let MemberIdentity { member_id, instance_id, .. } = member.clone();
        let leaving = LeavingMember { member_id: Some(member_id), instance_id };
        // Who is not in any more has what it wants. Classic groups are not told of those who will return.
        if !will_return {
            self.remove(group, &[leaving]);
        } else {
            let _ = self.leave_modern(group, &leaving, true);
        }
    }

    /// Lets a member of a modern group go. A static one that `will_return` keeps its partitions until its session ends.
    pub(crate) fn leave_modern(&self, group: &str, leaving: &LeavingMember, will_return: bool) -> Result<(), Refusal> {
        if !self.state().machine.is_modern(group) {
            return Err(Refusal::GroupIdNotFound);
        }
        let event = |machine: &mut GroupMachine, topics: &dyn TopicsImage, now| {
            let leave = |group: &mut ModernGroup| Some(group.leave(leaving, will_return, topics, now));
            Ok((machine.change_modern(group, leave).transpose()?.unwrap_or_default(), ()))
        };
        self.change_modern(group, false, event).map(drop)
    }

    /// Has members leave. One result for each, in their order.
    pub(crate) fn remove(&self, group: &str, leaving: &[LeavingMember]) -> Vec<Result<(), Refusal>> {
        if !self.state().machine.is_modern(group) {
            return self.handle(group, |machine, now| machine.leave(group, leaving, now));
        }
        let event = |machine: &mut GroupMachine, topics: &dyn TopicsImage, now| {
            Ok(machine.change_modern(group, |group| {
                let found: Vec<_> = leaving.iter().map(|leaving| group.find_member(leaving)).collect();
                let member_ids: Vec<_> = found.iter().flatten().cloned().collect();
                (group.remove(&member_ids, topics, now), found)
            }))
        };
        match self.change_modern(group, false, event) {
            Ok((found, _)) => found.into_iter().map(|found| found.map(drop)).collect(),
            Err(refusal) => leaving.iter().map(|_| Err(refusal.clone())).collect(),
        }
    }

    /// Has something happen to a modern group: records it, with all that follows from it at once, and wakes the members that
    /// have to do something. The caller holds no lock.
    fn change_modern<T>(
        &self,
        group: &str,
        is_awaited: bool,
        event: impl FnOnce(&mut GroupMachine, &dyn TopicsImage, Now) -> Outcome<T>,
    ) -> Result<(T, Option<PendingWrite>), Refusal> {
        let partition = self.log.partition(group).map_err(Refusal::Unwritten)?;
        let topics = BrokerTopics::new(&self.topics);
        let mut state = self.state();
        let (mut records, answer) = event(&mut state.machine, &topics, self.now())?;
        let (mut written, mut concerned) = (Ok(None), Vec::new());
        while !records.is_empty() && written.is_ok() {
            concerned.extend(records.iter().filter_map(removed_member));
            written = self.append(&mut state, &partition, records, is_awaited).map(Some);
            // Not before the time at which the records were applied.
            let now = self.now();
            records = state.machine.change_modern(group, |group| group.due(&topics, now));
        }
        if let Ok(Some(_)) = written {
            concerned.extend(state.machine.change_modern(group, |group| group.members_with_news(&topics)));
        }
        let next = state.machine.next_deadline();
        drop(state);
        if let Some(next) = next {
            self.look_again_at(next);
        }
        self.notify(&concerned);
        if !is_awaited && let Ok(Some(recorded)) = &written {
            recorded.partition().wake_waiters();
        }
        Ok((answer, written.map_err(Refusal::Unwritten)?))
    }
}

fn removed_member(record: &CoordinatorRecord) -> Option<String> {
    match record {
        CoordinatorRecord::ConsumerGroup {
            record: ConsumerGroupRecord::Member { member_id, member: None }, ..
        } => Some(member_id.clone()),
        _ => None,
    }
}
