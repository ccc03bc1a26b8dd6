//! The member's side of the consumer group protocol (KIP-848). The member receives a target assignment from the
//! coordinator, revokes and adds partitions to match it, and acknowledges it.
//!
//! All of that happens inside `poll`. Between polls, the coordinator's timer sends the member's heartbeats.
//!
//! Follows Kafka's `ConsumerMembershipManager`.

use std::collections::BTreeSet;
use std::result;

use super::errors::error_of;
use super::{Round, Step};
use crate::consumer::local::subscription::Subscription;
use crate::error::Result;
use crate::group::{Member, Refusal, TopicIdPartition};
use crate::sync::Arc;
use crate::topic::{Partition, Topics};

/// The state of a member of a group that uses the consumer protocol.
#[derive(Debug)]
pub(super) struct Reconciliation {
    member: Member,
    phase: Phase,
    /// The target assignment from the coordinator.
    target: BTreeSet<TopicIdPartition>,
    /// The last target that the consumer reconciled, or `None` if there was none since it joined.
    reached: Option<BTreeSet<TopicIdPartition>>,
    /// The subscription that the coordinator last received. `None` means that the next heartbeat must send the full
    /// state, because the member is new or its last heartbeat failed.
    told: Option<Wish>,
    /// The version of the broker's topic list at the last heartbeat.
    seen: u64,
}

/// A snapshot of the target assignment.
pub(crate) struct Target {
    ids: BTreeSet<TopicIdPartition>,
    partitions: Vec<Arc<Partition>>,
}

impl Target {
    /// Returns the target's partitions that exist and belong to subscribed topics.
    pub(crate) fn partitions(&self) -> &[Arc<Partition>] {
        &self.partitions
    }
}

/// The subscription as it is sent to the coordinator: topic names, or a pattern that the coordinator matches.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Wish {
    topics: Vec<Arc<str>>,
    pattern: Option<Arc<str>>,
}

impl Wish {
    fn of(subscription: &Subscription) -> Self {
        Wish { topics: subscription.topics().to_vec(), pattern: subscription.group_pattern().cloned() }
    }

    fn is_that_of(&self, subscription: &Subscription) -> bool {
        self.topics == subscription.topics() && self.pattern.as_ref() == subscription.group_pattern()
    }
}

/// The states of a member, named as in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Not in the group.
    Joining,
    /// The consumer's assignment differs from its target.
    Reconciling,
    /// The consumer has reached its target, but has not told the coordinator yet.
    Acknowledging,
    Stable,
}

impl Reconciliation {
    pub(super) fn new(member: Member) -> Self {
        let (target, reached, told) = Default::default();
        Reconciliation { member, phase: Phase::Joining, target, reached, told, seen: 0 }
    }

    pub(super) fn member(&self) -> &Member {
        &self.member
    }

    /// Updates the member's state after an error from the coordinator. Returns whether the next poll can recover from
    /// it.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::UnknownMemberId | Refusal::FencedMemberEpoch => self.member.reset(false),
            Refusal::StaleMemberEpoch => self.told = None, // a full heartbeat returns the current epoch
            _ => return false,
        }
        true
    }

    /// Returns whether the member must send a heartbeat now, instead of leaving it to the timer.
    fn has_reason_to_speak(&self, subscription: &Subscription, version: u64) -> bool {
        self.phase != Phase::Stable
            || self.member.take_wish()
            || !self.told.as_ref().is_some_and(|told| told.is_that_of(subscription))
            || self.seen != version
    }

    /// Handles the target assignment in a heartbeat response. `None` means that it is unchanged.
    fn hear(&mut self, target: Option<BTreeSet<TopicIdPartition>>) {
        self.phase = Phase::Stable;
        if let Some(target) = target.filter(|target| self.reached.as_ref() != Some(target)) {
            self.target = target;
            self.phase = Phase::Reconciling;
        }
    }
}

/// The steps of a rebalance.
impl Reconciliation {
    /// Advances toward the target assignment, until the member has to wait or needs the consumer to act.
    pub(super) fn advance(&mut self, round: &mut Round<'_>) -> Result<Step> {
        loop {
            let version = round.setup.engine().topics.version();
            let is_joining = self.phase == Phase::Joining;
            if !is_joining && !self.member.is_in() {
                round.counters.fail_rebalance();
                (self.phase, self.reached, self.told) = (Phase::Joining, None, None);
                return Ok(Step::Lose);
            } else if self.phase == Phase::Reconciling {
                round.counters.begin_rebalance(round.setup.now());
                return Ok(Step::Approach);
            } else if !self.has_reason_to_speak(round.subscription, version) {
                return Ok(Step::Wait);
            } else if let Err(refusal) = self.speak(round) {
                if is_joining || !self.note_refusal(&refusal) {
                    return Err(error_of(round.setup, &refusal));
                }
            } else {
                round.subscription.share_since(round.setup); // also needed if no assignment follows, as for missing topics
            }
        }
    }

    /// Sends a heartbeat with the changed subscription and owned partitions, and handles the response.
    fn speak(&mut self, round: &Round<'_>) -> result::Result<(), Refusal> {
        let (version, now) = (round.setup.engine().topics.version(), round.setup.now());
        let wish = Wish::of(round.subscription);
        self.member.take_wish(); // this heartbeat satisfies any pending request for one
        let told = self.told.take();
        let owned = if told.is_none() || self.phase == Phase::Acknowledging {
            Some(self.reached.clone().unwrap_or_default())
        } else {
            None
        };
        let news = if told.as_ref() == Some(&wish) { None } else { Some((&*wish.topics, wish.pattern.as_deref())) };
        let target = self.member.speak(news, owned.as_ref(), now)?;
        self.told = Some(wish);
        self.seen = version;
        self.hear(target);
        Ok(())
    }

    /// Returns the current target assignment, resolved to the broker's partitions.
    pub(super) fn target(&self, topics: &Topics, subscription: &Subscription) -> Target {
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
        Target { ids: self.target.clone(), partitions: partitions.collect() }
    }

    /// Records that the consumer now owns exactly the partitions of `target`.
    pub(super) fn reach(&mut self, target: Target) {
        if self.target == target.ids {
            self.phase = Phase::Acknowledging;
        }
        self.reached = Some(target.ids);
    }
}
