//! The consumer's part in a group whose coordinator shares out (KIP-848): it hears which partitions it may have, gives up the
//! others, takes the new ones, and says so.
//!
//! All of that happens inside `poll`. Between polls the coordinator's timer shows that the member is alive.
//!
//! Rule: Kafka's `ConsumerMembershipManager`.

use std::collections::BTreeSet;
use std::result;

use super::errors::error_of;
use super::{Round, Step};
use crate::consumer::local::subscription::Subscription;
use crate::error::Result;
use crate::group::{Member, Refusal, TopicIdPartition};
use crate::sync::Arc;
use crate::topic::{Partition, Topics};

/// The consumer's place in such a group.
#[derive(Debug)]
pub(super) struct Reconciliation {
    member: Member,
    phase: Phase,
    /// The partitions that the group lets the consumer have.
    target: BTreeSet<TopicIdPartition>,
    /// The target that the consumer has reached last. `None`: none since it joined.
    reached: Option<BTreeSet<TopicIdPartition>>,
    /// What the group was told of the subscription. `None`: it has to be told everything, because the consumer is new or an
    /// answer did not come.
    told: Option<Wish>,
    /// The version of the broker's topics when the group was last spoken to.
    seen: u64,
}

/// What the group lets the consumer have at one moment.
pub(crate) struct Target {
    ids: BTreeSet<TopicIdPartition>,
    partitions: Vec<Arc<Partition>>,
}

impl Target {
    /// Those of them that are there, of topics that are subscribed to.
    pub(crate) fn partitions(&self) -> &[Arc<Partition>] {
        &self.partitions
    }
}

/// The topics that a consumer subscribes to, by name or by a pattern that the group compares.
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

/// The states of a member, by Kafka's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Not in the group.
    Joining,
    /// The consumer has not reached its target.
    Reconciling,
    /// It has, and the group does not know.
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

    /// Takes note of what a refusal says about the membership. Whether the next poll can go on.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::UnknownMemberId | Refusal::FencedMemberEpoch => self.member.reset(false),
            Refusal::StaleMemberEpoch => self.told = None, // the answer to that has the epoch
            _ => return false,
        }
        true
    }

    /// Whether the member has to speak before its next heartbeat.
    fn has_reason_to_speak(&self, subscription: &Subscription, version: u64) -> bool {
        self.phase != Phase::Stable
            || self.member.take_wish()
            || !self.told.as_ref().is_some_and(|told| told.is_that_of(subscription))
            || self.seen != version
    }

    /// Takes note of the partitions that the group has named; `None`: as before.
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
    /// Goes on towards what the group lets the consumer have, as far as that goes without waiting for others.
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
                round.subscription.share_since(round.setup); // what is subscribed to and not there yet changes no assignment
            }
        }
    }

    /// Tells the group what is new, and hears what it says.
    fn speak(&mut self, round: &Round<'_>) -> result::Result<(), Refusal> {
        let (version, now) = (round.setup.engine().topics.version(), round.setup.now());
        let wish = Wish::of(round.subscription);
        self.member.take_wish(); // it is about what the answer says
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

    /// What the group lets the consumer have now.
    pub(super) fn target(&self, topics: &Topics, subscription: &Subscription) -> Target {
        let topics: Vec<_> = match subscription.group_pattern() {
            Some(_) => topics.all(), // the group knows which of them match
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

    /// The consumer has these partitions and no others.
    pub(super) fn reach(&mut self, target: Target) {
        if self.target == target.ids {
            self.phase = Phase::Acknowledging;
        }
        self.reached = Some(target.ids);
    }
}
