//! The consumer's part in the classic protocol: joining, sharing out, taking over.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::result;

use super::errors::error_of;
use super::leader::SharedOut;
use super::{Round, Step};
use crate::assignor::client_assignor;
use crate::client::{PartitionAssignor, RebalanceProtocol};
use crate::config::{AssignmentStrategy, ConsumerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::group::{Answer, Assignment, Call, Joined, Member, Protocol, Refusal, Subscription};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::TopicPartition;

/// The consumer's place in a classic group.
#[derive(Debug)]
pub(super) struct ClassicMembership {
    member: Member,
    /// `client.rack`.
    rack: Option<String>,
    /// In the order of preference.
    assignors: Vec<Arc<dyn PartitionAssignor>>,
    protocol: RebalanceProtocol,
    phase: Phase,
    /// Why to join anew, if there is a reason.
    rejoin: Option<&'static str>,
    /// The topics that the group was told of.
    joined_topics: Vec<Arc<str>>,
    /// The generation of the last assignment.
    generation: Option<i32>,
    /// That assignment, also after it was given up: by it an assignor knows what to leave where it was.
    last_assignment: Vec<TopicPartition>,
    /// Those of its partitions that were not there when it was taken over: their topic had just been deleted.
    missing: Vec<TopicPartition>,
    /// What the consumer has shared out as the leader of the present generation.
    shared_out: Option<SharedOut>,
}

/// How an assignment changes the consumer's partitions.
pub(crate) struct Handover {
    /// Those that go.
    pub(crate) revoked: Vec<TopicPartition>,
    /// All that it has from now on.
    pub(crate) there: Vec<Arc<Partition>>,
    /// Those that are new.
    pub(crate) added: Vec<TopicPartition>,
}

#[derive(Debug)]
enum Phase {
    /// In no group, or in one whose assignment stands.
    Idle,
    /// What had to be given up is given up, and the listener was told.
    Prepared,
    /// The group collects its members.
    Joining(Arc<Call>),
    /// The leader of this generation shares out.
    Syncing(Arc<Call>, i32),
}

impl ClassicMembership {
    pub(super) fn new(member: Member, config: &ConsumerConfig) -> Self {
        let assignor = |strategy: &AssignmentStrategy| match strategy {
            AssignmentStrategy::Custom(assignor) => Some(Arc::clone(assignor)),
            built_in => client_assignor(built_in.name()),
        };
        ClassicMembership {
            member,
            rack: config.get_client_rack().map(str::to_owned),
            assignors: config.get_partition_assignment_strategy().iter().filter_map(assignor).collect(),
            protocol: config.get_rebalance_protocol().unwrap_or(RebalanceProtocol::Eager),
            phase: Phase::Idle,
            rejoin: Some("the consumer is new"),
            joined_topics: Vec::new(),
            generation: None,
            last_assignment: Vec::new(),
            missing: Vec::new(),
            shared_out: None,
        }
    }

    pub(super) fn member(&self) -> &Member {
        &self.member
    }

    /// The generation of the last assignment.
    pub(super) fn generation(&self) -> Option<i32> {
        self.generation
    }

    /// Whether the group is between two generations, as far as the consumer takes part in it.
    pub(super) fn is_joining(&self) -> bool {
        matches!(self.phase, Phase::Joining(_) | Phase::Syncing(..))
    }

    /// Has the next poll join anew, unless the group is at it.
    pub(super) fn enforce_rebalance(&mut self, reason: &str) {
        if matches!(self.phase, Phase::Idle) {
            tracing::info!(reason, "a rebalance is enforced");
            self.rejoin.get_or_insert("the application wants it");
        }
    }

    /// Takes note of what a refusal says about the membership. Whether the next poll can go on.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::RebalanceInProgress => {}
            Refusal::UnknownMemberId => self.member.reset(false),
            Refusal::IllegalGeneration => self.member.reset(true),
            _ => return false,
        }
        self.rejoin.get_or_insert("the group has begun another generation");
        true
    }

    /// Makes sure that the group has not gone on without the member while nobody polled: others may have what it was assigned.
    /// One that is asked to join anew keeps that until it does.
    ///
    /// Rule: `AbstractCoordinator.joinGroupIfNeeded`.
    fn check_place(&self) -> result::Result<(), Refusal> {
        match self.member.heartbeat() {
            Err(Refusal::RebalanceInProgress) => Ok(()),
            answer => answer,
        }
    }

    /// What the leader's assignor is to know, by assignor.
    fn protocols(&self, owned: &[TopicPartition]) -> Result<Vec<Protocol>> {
        let protocol = |assignor: &Arc<dyn PartitionAssignor>| {
            let user_data = || assignor.user_data(&self.last_assignment, self.generation);
            let failed = |_| Error::new(ErrorKind::CallbackFailed { callback: "PartitionAssignor::user_data" });
            let subscription = Subscription {
                topics: self.joined_topics.clone(),
                user_data: catch_unwind(AssertUnwindSafe(user_data)).map_err(failed)?,
                owned_partitions: owned.to_vec(),
                generation: self.generation,
                rack: self.rack.clone(),
            };
            let metadata = subscription.encode().map_err(|too_long| {
                Error::illegal_argument(format!("the subscription cannot be told to the group: {too_long}"))
            })?;
            Ok(Protocol { name: assignor.name().to_owned(), metadata })
        };
        self.assignors.iter().map(protocol).collect()
    }
}

/// The steps of a rebalance.
impl ClassicMembership {
    /// Goes on with the rebalance as far as that goes without waiting for others.
    pub(super) fn advance(&mut self, round: &mut Round<'_>) -> Result<Step> {
        loop {
            match &self.phase {
                Phase::Idle => {
                    if !self.must_join(round)? {
                        return Ok(Step::Wait);
                    }
                    round.counters.begin_rebalance(round.setup.now());
                    self.phase = Phase::Prepared;
                    return Ok(Step::PrepareJoin { is_first: self.generation.is_none(), protocol: self.protocol });
                }
                Phase::Prepared => self.join(round)?,
                Phase::Joining(call) => match call.take() {
                    None => return Ok(Step::Wait),
                    Some(Answer::Joined(Ok(joined))) => self.joined(round, &joined)?,
                    Some(answer) => self.join_again(round, answer.refusal())?,
                },
                Phase::Syncing(call, generation) => match call.take() {
                    None => return Ok(Step::Wait),
                    Some(Answer::Synced(Ok(assignment))) => {
                        let generation = *generation;
                        if let Err(refusal) = self.check_place() {
                            self.join_again(round, Some(refusal))?;
                            continue;
                        }
                        round.counters.end_sync(round.setup.now());
                        // Another round may follow, behind a look at whether the caller still has time for it.
                        round.waiter.wake();
                        let step = self.take_over(round, generation, &assignment);
                        if !matches!(step, Ok(Step::TakeOver(_))) {
                            round.counters.end_rebalance(round.setup.now());
                        }
                        return step;
                    }
                    Some(answer) => self.join_again(round, answer.refusal())?,
                },
            }
        }
    }

    /// Whether there is a reason to join, or to join anew.
    fn must_join(&mut self, round: &Round<'_>) -> Result<bool> {
        if self.rejoin.is_none()
            && self.member.take_wish()
            && let Err(refusal) = self.member.heartbeat()
            && !self.note_refusal(&refusal)
        {
            return Err(error_of(round.setup, &refusal));
        }
        if self.member.identity().is_none() {
            self.rejoin.get_or_insert("the consumer is not in the group");
        }
        if self.joined_topics != round.subscription.topics() {
            self.rejoin.get_or_insert("the subscription has changed");
        }
        if self.shared_out.as_mut().is_some_and(|shared_out| shared_out.is_outdated(&round.setup.engine().topics)) {
            self.rejoin.get_or_insert("partitions were added, or topics have come or gone");
        }
        if self.missing.iter().any(|partition| round.setup.engine().topics.partition(partition).is_ok()) {
            self.rejoin.get_or_insert("a topic is there again"); // to its leader, nothing may have changed
        }
        Ok(self.rejoin.is_some())
    }

    fn join(&mut self, round: &mut Round<'_>) -> Result<()> {
        let (owned, topics) = (round.positions.names(), round.subscription.topics().to_vec());
        let reason = self.rejoin.take().unwrap_or_default();
        tracing::debug!(topics = topics.len(), reason, "joining the group");
        self.joined_topics = topics;
        let protocols = self.protocols(&owned)?;
        round.counters.begin_join(round.setup.now());
        self.phase = Phase::Joining(self.member.join(protocols));
        Ok(())
    }

    /// The group has its members; its leader shares out.
    fn joined(&mut self, round: &mut Round<'_>, joined: &Joined) -> Result<()> {
        round.counters.end_join_and_begin_sync(round.setup.now());
        self.phase = Phase::Idle;
        self.shared_out = None;
        let mut assignments = Vec::new();
        if joined.leader == joined.member_id {
            // The others wait for it: after a failure of the assignor the next poll begins anew.
            self.rejoin = Some("the assignor failed");
            self.shared_out = Some(if joined.skip_assignment {
                let group = round.setup.engine().coordinator.describe(round.setup.group_name())?;
                SharedOut::inherited(joined, &group)?
            } else {
                let (shared_out, shares) = SharedOut::new(&self.assignors, joined, &round.setup.engine().topics)?;
                assignments = shares;
                shared_out
            });
            self.rejoin = None;
        }
        let call = self.member.sync(joined, assignments);
        self.phase = Phase::Syncing(call, joined.generation);
        Ok(())
    }

    /// Finds out which partitions the group gives, and which it takes.
    fn take_over(&mut self, round: &Round<'_>, generation: i32, assignment: &[u8]) -> Result<Step> {
        let assignment = Assignment::decode(assignment)
            .map_err(|malformed| Error::illegal_state(format!("the group's assignment has {malformed}")));
        let owned = round.positions.names();
        self.phase = Phase::Idle;
        self.generation = Some(generation);
        let mut assigned = assignment?.partitions;
        assigned.sort();
        assigned.dedup(); // an application's assignor may name one twice, which would be read twice
        self.last_assignment.clone_from(&assigned);
        let is_wanted =
            |partition: &TopicPartition| self.joined_topics.iter().any(|topic| **topic == *partition.topic());
        if !assigned.iter().all(is_wanted) {
            self.rejoin = Some("the assignment is not what was subscribed to");
            return Ok(Step::Wait);
        }
        let (mut there, mut missing) = (Vec::new(), Vec::new());
        for name in &assigned {
            match round.setup.engine().topics.partition(name) {
                Ok(partition) => there.push(partition),
                Err(_) => missing.push(name.clone()),
            }
        }
        self.missing = missing;
        let revoked: Vec<_> =
            owned.iter().filter(|partition| assigned.binary_search(partition).is_err()).cloned().collect();
        if !revoked.is_empty() {
            // Who gets them has to wait for the next round.
            self.rejoin = Some("partitions were given up");
        }
        let added = assigned.into_iter().filter(|partition| owned.binary_search(partition).is_err()).collect();
        Ok(Step::TakeOver(Handover { revoked, there, added }))
    }

    /// The group refused to go on: joins anew, unless that is of no use.
    fn join_again(&mut self, round: &mut Round<'_>, refusal: Option<Refusal>) -> Result<()> {
        round.counters.fail_rebalance();
        self.phase = Phase::Idle;
        self.rejoin = Some("the group has begun another generation");
        match refusal {
            Some(refusal) if !self.note_refusal(&refusal) => Err(error_of(round.setup, &refusal)),
            _ => Ok(()),
        }
    }
}
