//! The member's side of the classic group protocol: JoinGroup, SyncGroup and applying the assignment.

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

/// The state of a member of a classic group.
#[derive(Debug)]
pub(super) struct ClassicMembership {
    member: Member,
    /// `client.rack`.
    rack: Option<String>,
    /// The configured assignors, in order of preference.
    assignors: Vec<Arc<dyn PartitionAssignor>>,
    protocol: RebalanceProtocol,
    phase: Phase,
    /// The reason why the member must rejoin, if it must.
    rejoin: Option<&'static str>,
    /// The topics that were sent in the last join.
    joined_topics: Vec<Arc<str>>,
    /// The generation of the last assignment.
    generation: Option<i32>,
    /// The last assignment. It is kept after revocation, so that sticky assignors can preserve it.
    last_assignment: Vec<TopicPartition>,
    /// Assigned partitions that did not exist when the assignment was applied, because their topic had just been
    /// deleted.
    missing: Vec<TopicPartition>,
    /// The topic metadata that this member based the assignment on, if it leads the current generation.
    shared_out: Option<SharedOut>,
}

/// The difference between a new assignment and the partitions that the consumer owns.
pub(crate) struct Handover {
    /// The partitions that the consumer must give up.
    pub(crate) revoked: Vec<TopicPartition>,
    /// The whole new assignment, without partitions that no longer exist.
    pub(crate) there: Vec<Arc<Partition>>,
    /// The partitions that the consumer did not own before.
    pub(crate) added: Vec<TopicPartition>,
}

#[derive(Debug)]
enum Phase {
    /// No rebalance is in progress: the member has not joined yet, or its assignment is stable.
    Idle,
    /// The partitions that must be revoked before joining have been revoked.
    Prepared,
    /// Waiting for the JoinGroup response, while the group collects its members.
    Joining(Arc<Call>),
    /// Waiting for the SyncGroup response of this generation, while the leader assigns the partitions.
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

    /// Returns the generation of the last assignment.
    pub(super) fn generation(&self) -> Option<i32> {
        self.generation
    }

    /// Returns whether the member is waiting for a JoinGroup or SyncGroup response.
    pub(super) fn is_joining(&self) -> bool {
        matches!(self.phase, Phase::Joining(_) | Phase::Syncing(..))
    }

    /// Makes the next poll rejoin the group, unless a rebalance is already in progress.
    pub(super) fn enforce_rebalance(&mut self, reason: &str) {
        if matches!(self.phase, Phase::Idle) {
            tracing::info!(reason, "the application requested a rebalance");
            self.rejoin.get_or_insert("the application called enforce_rebalance");
        }
    }

    /// Updates the member's state after an error from the coordinator. Returns whether rejoining will recover from it.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::RebalanceInProgress => {}
            Refusal::UnknownMemberId => self.member.reset(false),
            Refusal::IllegalGeneration => self.member.reset(true),
            _ => return false,
        }
        self.rejoin.get_or_insert("the group has started a new generation");
        true
    }

    /// Checks with a heartbeat that the member was not removed between polls, in which case others may own its new
    /// assignment. `RebalanceInProgress` is accepted, because the member keeps its partitions until it rejoins.
    ///
    /// Follows Kafka's `AbstractCoordinator.joinGroupIfNeeded`.
    fn check_place(&self) -> result::Result<(), Refusal> {
        match self.member.heartbeat() {
            Err(Refusal::RebalanceInProgress) => Ok(()),
            answer => answer,
        }
    }

    /// Builds the JoinGroup protocols: one encoded subscription per assignor.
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
            let metadata = subscription
                .encode()
                .map_err(|too_long| Error::illegal_argument(format!("cannot encode the subscription: {too_long}")))?;
            Ok(Protocol { name: assignor.name().to_owned(), metadata })
        };
        self.assignors.iter().map(protocol).collect()
    }
}

/// The steps of a rebalance.
impl ClassicMembership {
    /// Advances the rebalance until it has to wait for other members or needs the consumer to act.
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
                        // Another rebalance may follow. Wake the poll loop, so that it checks its deadline and then
                        // continues.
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

    /// Returns whether the member has to join or rejoin the group, and records the reason.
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
            self.rejoin.get_or_insert("partitions were added, or topics were created or deleted");
        }
        if self.missing.iter().any(|partition| round.setup.engine().topics.partition(partition).is_ok()) {
            self.rejoin.get_or_insert("a deleted topic was recreated"); // the leader may not notice any change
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

    /// Handles a JoinGroup response: computes the assignment if this member is the leader, and sends SyncGroup.
    fn joined(&mut self, round: &mut Round<'_>, joined: &Joined) -> Result<()> {
        round.counters.end_join_and_begin_sync(round.setup.now());
        self.phase = Phase::Idle;
        self.shared_out = None;
        let mut assignments = Vec::new();
        if joined.leader == joined.member_id {
            // The other members are waiting, so the next poll must rejoin if the assignor fails.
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

    /// Decodes the assignment, and computes which partitions are added and revoked.
    fn take_over(&mut self, round: &Round<'_>, generation: i32, assignment: &[u8]) -> Result<Step> {
        let assignment = Assignment::decode(assignment)
            .map_err(|malformed| Error::illegal_state(format!("the group's assignment has {malformed}")));
        let owned = round.positions.names();
        self.phase = Phase::Idle;
        self.generation = Some(generation);
        let mut assigned = assignment?.partitions;
        assigned.sort();
        assigned.dedup(); // a duplicate from a custom assignor would be read twice
        self.last_assignment.clone_from(&assigned);
        let is_wanted =
            |partition: &TopicPartition| self.joined_topics.iter().any(|topic| **topic == *partition.topic());
        if !assigned.iter().all(is_wanted) {
            self.rejoin = Some("the assignment does not match the subscription");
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
            // In the cooperative protocol, the revoked partitions are reassigned by a second rebalance.
            self.rejoin = Some("partitions were revoked");
        }
        let added = assigned.into_iter().filter(|partition| owned.binary_search(partition).is_err()).collect();
        Ok(Step::TakeOver(Handover { revoked, there, added }))
    }

    /// Handles a failed join or sync by scheduling a rejoin. Fails if rejoining cannot help.
    fn join_again(&mut self, round: &mut Round<'_>, refusal: Option<Refusal>) -> Result<()> {
        round.counters.fail_rebalance();
        self.phase = Phase::Idle;
        self.rejoin = Some("the group has started a new generation");
        match refusal {
            Some(refusal) if !self.note_refusal(&refusal) => Err(error_of(round.setup, &refusal)),
            _ => Ok(()),
        }
    }
}
