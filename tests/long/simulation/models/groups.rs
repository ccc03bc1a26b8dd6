//! The consumer group on the first topic: its members, who owns a partition, what is committed, and what has been consumed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thalweg::ErrorKind;
use thalweg::scheduler::reach;

use super::faults::Need;
use super::register::Register;
use super::{Environment, Restart};
use crate::allowances::Allowance;
use crate::history::{LATENESS_MAX, Moment};
use crate::plan::Feature;

#[derive(Clone)]
pub(crate) struct Group {
    environment: Arc<Environment>,
    commits: BTreeMap<i32, Register<Option<i64>>>,
    /// The member that was last given each partition, and whether it still has it.
    owners: BTreeMap<i32, (usize, bool)>,
    members: BTreeMap<usize, Member>,
    /// When a member last joined, left or gave up a partition, or the topic grew.
    last_change: Moment,
    last_assignment: Moment,
    is_adding_partition: bool,
    consumed: BTreeSet<usize>,
    /// Whether a member may have ended without leaving the group.
    may_have_stale_members: bool,
}

#[derive(Clone, Default)]
struct Member {
    /// The start of its last poll, and the end unless that poll still runs.
    poll: (Moment, Option<Moment>),
    /// The time in which that poll need not have noticed a new rebalance: beyond its timeout, or while it was completing an earlier one.
    poll_overrun: Duration,
    /// The start of the poll in which it last got an assignment, or `None` while it joins.
    assigned: Option<Moment>,
    /// Whether a partition was free at that assignment, and the member's own response in the next round may still be on its way.
    may_be_in_second_round: bool,
    /// Whether it may have missed its heartbeats or its poll interval since then.
    was_late: bool,
    /// When it has stopped its heartbeats or its polls on purpose.
    silent_since: Option<Moment>,
}

impl Group {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        let (commits, owners, members, consumed) = Default::default();
        Group {
            environment: Arc::clone(environment),
            commits,
            owners,
            members,
            last_change: Moment::default(),
            last_assignment: Moment::default(),
            is_adding_partition: false,
            consumed,
            may_have_stale_members: false,
        }
    }

    pub(crate) fn commits(&mut self, partition: i32) -> &mut Register<Option<i64>> {
        self.commits.entry(partition).or_default()
    }

    /// Checks a committed offset. A crash may have lowered it, but not below `truncated_to`.
    pub(crate) fn check_committed(&mut self, partition: i32, read: Moment, found: Option<i64>, truncated_to: i64) {
        let possible: Vec<_> = self.commits(partition).possible_values(|at| at < read).collect();
        let committed_at = self.commits(partition).last_certain_start();
        let explains = |commit: &Option<i64>| *commit == found || (Some(truncated_to)..*commit).contains(&found);
        assert!(
            possible.iter().any(explains)
                || Allowance::ExpiredOffset
                    .applies(found.is_none() && self.environment.may_have_expired_offset(committed_at)),
            "D7: partition#{partition} has the commit {found:?}, not one of {possible:?}"
        );
    }

    pub(crate) fn set_adding_partition(&mut self, is_adding: bool, now: Moment) {
        (self.is_adding_partition, self.last_change) = (is_adding, now);
    }

    pub(crate) fn begin_poll(&mut self, member: usize, now: Moment) {
        let was_late = self.members.get(&member).is_some_and(|known| self.is_late(known, now));
        let member = self.members.entry(member).or_default();
        (member.poll, member.was_late) = ((now, None), was_late);
    }

    pub(crate) fn end_poll(&mut self, member: usize, timeout: Duration, now: Moment) {
        let has_free_partition = self.has_free_partition();
        let member = self.members.get_mut(&member).unwrap();
        member.poll.1 = Some(now);
        // The members get their responses one after another.
        let may_await_response = member.poll.0.free_since(self.last_assignment) < LATENESS_MAX;
        member.may_be_in_second_round &= has_free_partition || may_await_response;
        let was_rebalancing = Some(member.poll.0) < member.assigned;
        let attentive_time = if was_rebalancing { Duration::ZERO } else { timeout };
        member.poll_overrun = (now.time - member.poll.0.time).saturating_sub(attentive_time);
    }

    pub(crate) fn fall_silent(&mut self, member: usize, now: Moment) {
        self.members.get_mut(&member).unwrap().silent_since = Some(now);
    }

    pub(crate) fn leave(&mut self, member: usize, now: Moment) {
        self.revoke(member, |_| true, now);
        self.may_have_stale_members |= self.environment.plan.has(Feature::StaticMembers); // they close without leaving
        self.may_have_stale_members |= self.members.remove(&member).is_some_and(|it| self.may_be_expelled(&it, now));
    }

    fn is_late(&self, member: &Member, now: Moment) -> bool {
        let absence = member.poll.1.map_or(Duration::ZERO, |end| now.time - end.time + member.poll_overrun);
        let can_be_late = self.environment.plan.has(Feature::ExpelledMembers);
        let times = &self.environment.plan.times;
        member.was_late
            || can_be_late && times.short_session < absence + times.short_heartbeat_interval + now.step_time()
    }

    fn may_be_expelled(&self, member: &Member, now: Moment) -> bool {
        self.is_late(member, now)
            || self.environment.faults.disturbs(Need::Offsets, member.assigned.unwrap_or_default())
    }

    /// Records an assignment. A member that has been expelled may not know that yet.
    pub(crate) fn assign(&mut self, partitions: impl Iterator<Item = i32>, member: usize, now: Moment) {
        for partition in partitions {
            let previous = self.owners.insert(partition, (member, true)).filter(|old| old.0 != member);
            let Some((other, is_owner)) = previous else { continue };
            // As in Kafka, a full classic group keeps the members that rejoin first.
            let plan = &self.environment.plan;
            if is_owner && plan.assignor.is_some() && plan.group_size_max < self.members.len() {
                self.members.get_mut(&other).unwrap().was_late = true;
            }
            assert!(
                !is_owner
                    || Allowance::PartitionOfExpelledMember.applies(self.may_be_expelled(&self.members[&other], now)),
                "member#{member} and member#{other} both own partition {partition}"
            );
            reach("a partition moves to another consumer");
        }
        let owners = self.owners.values().filter(|(_, is_owner)| *is_owner).map(|(owner, _)| owner);
        let owners: BTreeSet<_> = owners.filter(|owner| !self.may_be_expelled(&self.members[owner], now)).collect();
        // As in Kafka, a classic rebalance counts only the members that rejoin, but also keeps the static members that are away.
        let plan = &self.environment.plan;
        let keeps_absent = plan.assignor.is_some() && plan.has(Feature::StaticMembers) && self.may_have_stale_members;
        assert!(
            owners.len() <= plan.group_size_max || Allowance::GroupWithAbsentMembers.applies(keeps_absent),
            "the members {owners:?} exceed group.max.size"
        );
        self.last_assignment = now;
        let needs_second_round = self.has_free_partition() && plan.assignor == Some("cooperative-sticky");
        let member = self.members.get_mut(&member).unwrap();
        member.may_be_in_second_round = needs_second_round;
        if member.assigned.replace(member.poll.0).is_none() || std::mem::take(&mut member.was_late) {
            self.last_change = now;
        }
    }

    pub(crate) fn revoke(&mut self, member: usize, is_revoked: impl Fn(i32) -> bool, now: Moment) {
        self.last_change = now;
        for (partition, (owner, is_owner)) in &mut self.owners {
            *is_owner &= *owner != member || !is_revoked(*partition);
        }
    }

    /// A cooperative rebalance assigns a revoked partition in a second round.
    fn has_free_partition(&self) -> bool {
        self.is_adding_partition || self.owners.values().any(|(_, is_owner)| !is_owner)
    }

    /// Returns whether the state of the group explains that it has refused a commit of `member`.
    pub(crate) fn explains_refusal(&self, member: usize, kind: &ErrorKind, now: Moment) -> bool {
        let member = &self.members[&member];
        let is_changing = |other: &Member| other.assigned.is_none() || self.may_be_expelled(other, now);
        match kind {
            ErrorKind::CommitFailed { .. } => self.may_be_expelled(member, now),
            ErrorKind::RebalanceInProgress { .. } | ErrorKind::RetriableCommitFailed => {
                self.has_free_partition()
                    || member.assigned < Some(self.last_change)
                    || self.members.values().any(is_changing)
                    || Allowance::CommitInSecondRound.applies(member.may_be_in_second_round)
            }
            _ => false,
        }
    }

    /// Returns whether the group may have had a member at any time since `since`. After a crash, it has the stored ones for a session.
    pub(crate) fn may_have_had_members(&self, since: Moment) -> bool {
        !self.members.is_empty() || since < self.last_change || self.may_have_stale_members
    }

    /// Returns whether the group may have had no room for another member at any time since `since`.
    pub(crate) fn may_be_full(&self, since: Moment) -> bool {
        let size_max = self.environment.plan.group_size_max;
        let may_have_others = self.may_have_stale_members || since < self.last_change;
        size_max < self.members.len() || size_max == 2 && may_have_others
    }

    /// Returns whether a static member may have ended without releasing its id, so that it can return only after its session.
    pub(crate) fn may_hold_instance_id(&self) -> bool {
        let Environment { plan, faults, .. } = &*self.environment;
        plan.has(Feature::StaticMembers)
            && (plan.has(Feature::ExpelledMembers) || faults.disturbs(Need::Offsets, Moment::default()))
    }

    /// Returns whether `member` has been silent for so long that the group must refuse its commits.
    pub(crate) fn is_expelled(&self, member: usize, now: Moment) -> bool {
        self.members[&member].silent_since.is_some_and(|since| {
            self.environment.plan.times.expulsion_time() < now.free_since(since)
                && !self.environment.faults.disturbs(Need::Offsets, since)
        })
    }

    pub(crate) fn consume(&mut self, record: usize) {
        self.consumed.insert(record);
    }

    pub(crate) fn has_consumed(&self, record: usize) -> bool {
        self.consumed.contains(&record)
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        self.owners.clear();
        self.members.clear();
        self.may_have_stale_members = true;
        self.commits.values_mut().for_each(|commits| commits.restart(restart));
    }
}
