//! The member's side of the consumer group protocol (KIP-848). The member receives a target assignment from the
//! coordinator, revokes and adds partitions to match it, and acknowledges it.
//!
//! All of that happens inside `poll`. Between polls, the coordinator's timer sends the member's heartbeats.
//!
//! Follows Kafka's `ConsumerMembershipManager`.

use std::result;

use super::errors::to_public_error;
use super::{RebalanceAction, RebalanceContext};
use crate::collections::SortedSet;
use crate::consumer::local::subscription::Subscription;
use crate::error::Result;
use crate::group::{GroupError, InProcessMember, TopicIdPartition};
use crate::sync::Arc;
use crate::topic::{Partition, Topics};

/// The state of a member of a group that uses the consumer protocol.
#[derive(Debug)]
pub(super) struct Reconciliation {
    pub(super) member: InProcessMember,
    phase: MemberPhase,
    /// The target assignment from the coordinator.
    target: SortedSet<TopicIdPartition>,
    /// The last target that the consumer reconciled, or `None` if there was none since it joined.
    last_reconciled_assignment: Option<SortedSet<TopicIdPartition>>,
    /// The subscription that the coordinator last received. `None` means that the next heartbeat must send the full
    /// state, because the member is new or its last heartbeat failed.
    sent_subscription: Option<SentSubscription>,
    /// The change counter of the broker's topic list at the time of the last heartbeat.
    topic_list_version: u64,
}

/// A snapshot of the target assignment.
pub(crate) struct TargetAssignment {
    ids: SortedSet<TopicIdPartition>,
    /// The target's partitions that exist and belong to subscribed topics.
    pub(crate) partitions: Vec<Arc<Partition>>,
}

/// The subscription as it is sent to the coordinator: topic names, or a pattern that the coordinator matches.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SentSubscription {
    topics: Vec<Arc<str>>,
    pattern: Option<Arc<str>>,
}

impl SentSubscription {
    fn of(subscription: &Subscription) -> Self {
        SentSubscription { topics: subscription.topics().to_vec(), pattern: subscription.group_pattern().cloned() }
    }

    fn matches(&self, subscription: &Subscription) -> bool {
        self.topics == subscription.topics() && self.pattern.as_ref() == subscription.group_pattern()
    }
}

/// The states of a member, named as in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberPhase {
    /// Not in the group.
    Joining,
    /// The consumer's assignment differs from its target.
    Reconciling,
    /// The consumer has reached its target, but has not told the coordinator yet.
    Acknowledging,
    Stable,
}

impl Reconciliation {
    pub(super) fn new(member: InProcessMember) -> Self {
        Reconciliation {
            member,
            phase: MemberPhase::Joining,
            target: SortedSet::new(),
            last_reconciled_assignment: None,
            sent_subscription: None,
            topic_list_version: 0,
        }
    }

    /// Updates the member's state after an error from the coordinator. Returns whether the next poll can recover from
    /// it.
    pub(super) fn on_coordinator_error(&mut self, error: &GroupError) -> bool {
        match error {
            GroupError::UnknownMemberId | GroupError::FencedMemberEpoch => self.member.reset_membership(false),
            GroupError::StaleMemberEpoch => self.sent_subscription = None, // a full heartbeat returns the current epoch
            _ => return false,
        }
        true
    }

    /// Returns whether the member must send a heartbeat now, instead of relying on the periodic background heartbeats.
    fn needs_heartbeat(&self, subscription: &Subscription, topic_list_version: u64) -> bool {
        self.phase != MemberPhase::Stable
            || self.member.take_group_change_notification()
            || !self.sent_subscription.as_ref().is_some_and(|sent_subscription| sent_subscription.matches(subscription))
            || self.topic_list_version != topic_list_version
    }

    /// Handles the target assignment in a heartbeat response. `None` means that it is unchanged.
    fn on_heartbeat_response(&mut self, target: Option<SortedSet<TopicIdPartition>>) {
        self.phase = MemberPhase::Stable;
        if let Some(target) = target.filter(|target| self.last_reconciled_assignment.as_ref() != Some(target)) {
            self.target = target;
            self.phase = MemberPhase::Reconciling;
        }
    }
}

/// The steps of a rebalance.
impl Reconciliation {
    /// Advances toward the target assignment, until the member has to wait or needs the consumer to act.
    pub(super) fn advance_rebalance(&mut self, rebalance: &mut RebalanceContext<'_>) -> Result<RebalanceAction> {
        loop {
            let version = rebalance.context.engine.topics.topic_map_version();
            let is_joining = self.phase == MemberPhase::Joining;
            if !is_joining && !self.member.is_in_group() {
                rebalance.counters.fail_rebalance();
                (self.phase, self.last_reconciled_assignment, self.sent_subscription) =
                    (MemberPhase::Joining, None, None);
                return Ok(RebalanceAction::LosePartitions);
            } else if self.phase == MemberPhase::Reconciling {
                rebalance.counters.begin_rebalance(rebalance.context.now());
                return Ok(RebalanceAction::Reconcile);
            } else if !self.needs_heartbeat(rebalance.subscription, version) {
                return Ok(RebalanceAction::Wait);
            } else if let Err(error) = self.send_heartbeat(rebalance) {
                if is_joining || !self.on_coordinator_error(&error) {
                    return Err(to_public_error(rebalance.context, &error));
                }
            } else {
                rebalance.subscription.merge_start_times_with_group(rebalance.context); // also needed if no assignment follows, as for missing topics
            }
        }
    }

    /// Sends a heartbeat with the changed subscription and owned partitions, and handles the response.
    fn send_heartbeat(&mut self, rebalance: &RebalanceContext<'_>) -> result::Result<(), GroupError> {
        let (version, now) = (rebalance.context.engine.topics.topic_map_version(), rebalance.context.now());
        let subscription = SentSubscription::of(rebalance.subscription);
        self.member.take_group_change_notification(); // this heartbeat satisfies any pending request for one
        let sent_subscription = self.sent_subscription.take();
        let owned = if sent_subscription.is_none() || self.phase == MemberPhase::Acknowledging {
            Some(self.last_reconciled_assignment.clone().unwrap_or_default())
        } else {
            None
        };
        let changed_subscription = if sent_subscription.as_ref() == Some(&subscription) {
            None
        } else {
            Some((&*subscription.topics, subscription.pattern.as_deref()))
        };
        let target = self.member.consumer_heartbeat(changed_subscription, owned.as_ref(), now)?;
        self.sent_subscription = Some(subscription);
        self.topic_list_version = version;
        self.on_heartbeat_response(target);
        Ok(())
    }

    /// Returns the current target assignment, resolved to the broker's partitions.
    pub(super) fn target(&self, topics: &Topics, subscription: &Subscription) -> TargetAssignment {
        let topics: Vec<_> = match subscription.group_pattern() {
            Some(_) => topics.all(), // the target already reflects the pattern
            None => subscription.topics().iter().filter_map(|name| topics.get(name).ok()).collect(),
        };
        let partitions = topics.iter().flat_map(|topic| {
            let id = |partition: &Partition| TopicIdPartition {
                topic_id: topic.id(),
                partition: partition.name().partition(),
            };
            let wanted = topic.partitions().iter().filter(|partition| self.target.contains(&id(partition)));
            wanted.cloned().collect::<Vec<_>>()
        });
        TargetAssignment { ids: self.target.clone(), partitions: partitions.collect() }
    }

    /// Records that the consumer now owns exactly the partitions of `target`.
    pub(super) fn mark_reconciled(&mut self, target: TargetAssignment) {
        if self.target == target.ids {
            self.phase = MemberPhase::Acknowledging;
        }
        self.last_reconciled_assignment = Some(target.ids);
    }
}
