//! The member's side of the classic group protocol: JoinGroup, SyncGroup and applying the assignment.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::result;

use super::errors::to_public_error;
use super::leader::AssignmentMetadata;
use super::{RebalanceAction, RebalanceContext};
use crate::assignor::client_assignor;
use crate::client_types::{PartitionAssignor, RebalanceProtocol};
use crate::collections::SharedSort;
use crate::config::ConsumerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::group::{
    Assignment, GroupError, GroupResponse, InProcessMember, JoinGroupResponse, PendingResponse, Protocol, Subscription,
};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::TopicPartition;

/// The state of a member of a classic group.
#[derive(Debug)]
pub(super) struct ClassicMembership {
    pub(super) member: InProcessMember,
    /// The configured assignors, in order of preference.
    assignors: Vec<Arc<dyn PartitionAssignor>>,
    protocol: RebalanceProtocol,
    phase: JoinPhase,
    /// The reason why the member must rejoin, if it must.
    rejoin_reason: Option<&'static str>,
    /// The topics that were sent in the last join.
    topics_at_last_join: Vec<Arc<str>>,
    /// The generation of the last assignment.
    generation: Option<i32>,
    /// The last assignment. It is kept after revocation, so that sticky assignors can preserve it.
    last_assignment: Vec<TopicPartition>,
    /// Assigned partitions that did not exist when the assignment was applied, because their topic had just been
    /// deleted.
    missing_assigned_partitions: Vec<TopicPartition>,
    /// The topic metadata that this member based the assignment on, if it leads the current generation.
    metadata_used_as_group_leader: Option<AssignmentMetadata>,
}

/// The difference between a new assignment and the partitions that the consumer owns.
pub(crate) struct AssignmentChange {
    /// The partitions that the consumer must give up.
    pub(crate) revoked: Vec<TopicPartition>,
    /// The whole new assignment, without partitions that no longer exist.
    pub(crate) assigned: Vec<Arc<Partition>>,
    /// The partitions that the consumer did not own before.
    pub(crate) added: Vec<TopicPartition>,
}

#[derive(Debug)]
enum JoinPhase {
    /// No rebalance is in progress: the member has not joined yet, or its assignment is stable.
    Idle,
    /// The partitions that must be revoked before joining have been revoked.
    Prepared,
    /// Waiting for the JoinGroup response, while the group collects its members.
    Joining(Arc<PendingResponse>),
    /// Waiting for the SyncGroup response of this generation, while the leader assigns the partitions.
    Syncing(Arc<PendingResponse>, i32),
}

impl ClassicMembership {
    pub(super) fn new(member: InProcessMember, config: &ConsumerConfig) -> Self {
        ClassicMembership {
            member,
            assignors: config.get_partition_assignment_strategy().iter().map(client_assignor).collect(),
            protocol: config.get_rebalance_protocol().unwrap_or(RebalanceProtocol::Eager),
            phase: JoinPhase::Idle,
            rejoin_reason: Some("the consumer is new"),
            topics_at_last_join: Vec::new(),
            generation: None,
            last_assignment: Vec::new(),
            missing_assigned_partitions: Vec::new(),
            metadata_used_as_group_leader: None,
        }
    }

    /// Returns the generation of the last assignment.
    pub(super) fn generation(&self) -> Option<i32> {
        self.generation
    }

    /// Returns whether the member is waiting for a JoinGroup or SyncGroup response.
    pub(super) fn is_joining(&self) -> bool {
        matches!(self.phase, JoinPhase::Joining(_) | JoinPhase::Syncing(..))
    }

    /// Makes the next poll rejoin the group, unless a rebalance is already in progress.
    pub(super) fn enforce_rebalance(&mut self, reason: &str) {
        if matches!(self.phase, JoinPhase::Idle) {
            tracing::info!(reason, "the application requested a rebalance");
            self.rejoin_reason.get_or_insert("the application called enforce_rebalance");
        }
    }

    /// Updates the member's state after an error from the coordinator. Returns whether rejoining will recover from it.
    pub(super) fn on_coordinator_error(&mut self, error: &GroupError) -> bool {
        match error {
            GroupError::RebalanceInProgress => {}
            GroupError::UnknownMemberId => self.member.reset_membership(false),
            GroupError::IllegalGeneration => self.member.reset_membership(true),
            _ => return false,
        }
        self.rejoin_reason.get_or_insert("the group has started a new generation");
        true
    }

    /// Checks with a heartbeat that the member was not removed between polls, in which case others may own its new
    /// assignment. `RebalanceInProgress` is accepted, because the member keeps its partitions until it rejoins.
    ///
    /// Follows Kafka's `AbstractCoordinator.joinGroupIfNeeded`.
    fn check_still_member(&self) -> result::Result<(), GroupError> {
        match self.member.heartbeat() {
            Err(GroupError::RebalanceInProgress) => Ok(()),
            response => response,
        }
    }

    /// Builds the JoinGroup protocols: one encoded subscription per assignor.
    fn join_group_protocols(&self, config: &ConsumerConfig, owned: &[TopicPartition]) -> Result<Vec<Protocol>> {
        let protocol = |assignor: &Arc<dyn PartitionAssignor>| {
            let user_data = || assignor.user_data(&self.last_assignment, self.generation);
            let failed = |_| Error::new(ErrorKind::CallbackFailed { callback: "PartitionAssignor::user_data" });
            let subscription = Subscription {
                topics: self.topics_at_last_join.clone(),
                user_data: catch_unwind(AssertUnwindSafe(user_data)).map_err(failed)?,
                owned_partitions: owned.to_vec(),
                generation: self.generation,
                rack: config.get_client_rack().map(str::to_owned),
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
    pub(super) fn advance_rebalance(&mut self, rebalance: &mut RebalanceContext<'_>) -> Result<RebalanceAction> {
        loop {
            match &self.phase {
                JoinPhase::Idle => {
                    if !self.must_join(rebalance)? {
                        return Ok(RebalanceAction::Wait);
                    }
                    rebalance.counters.begin_rebalance(rebalance.context.now());
                    self.phase = JoinPhase::Prepared;
                    return Ok(RebalanceAction::PrepareJoin {
                        is_first_join: self.generation.is_none(),
                        protocol: self.protocol,
                    });
                }
                JoinPhase::Prepared => self.join(rebalance)?,
                JoinPhase::Joining(call) => match call.take() {
                    None => return Ok(RebalanceAction::Wait),
                    Some(GroupResponse::Join(Ok(join_response))) => self.on_joined(rebalance, &join_response)?,
                    Some(response) => self.on_join_failed(rebalance, response.into_error())?,
                },
                JoinPhase::Syncing(call, generation) => match call.take() {
                    None => return Ok(RebalanceAction::Wait),
                    Some(GroupResponse::Sync(Ok(assignment))) => {
                        let generation = *generation;
                        if let Err(error) = self.check_still_member() {
                            self.on_join_failed(rebalance, Some(error))?;
                            continue;
                        }
                        rebalance.counters.end_sync(rebalance.context.now());
                        // Another rebalance may be needed right after this one. Wake the consumer so that the poll does
                        // not block, but checks its timeout and then continues with that rebalance.
                        rebalance.waiter.wake();
                        let step = self.diff_assignment(rebalance, generation, &assignment);
                        if !matches!(step, Ok(RebalanceAction::ApplyAssignment(_))) {
                            rebalance.counters.end_rebalance(rebalance.context.now());
                        }
                        return step;
                    }
                    Some(response) => self.on_join_failed(rebalance, response.into_error())?,
                },
            }
        }
    }

    /// Returns whether the member has to join or rejoin the group, and records the reason.
    fn must_join(&mut self, rebalance: &RebalanceContext<'_>) -> Result<bool> {
        if self.rejoin_reason.is_none()
            && self.member.take_group_change_notification()
            && let Err(error) = self.member.heartbeat()
            && !self.on_coordinator_error(&error)
        {
            return Err(to_public_error(rebalance.context, &error));
        }
        if self.member.identity().is_none() {
            self.rejoin_reason.get_or_insert("the consumer is not in the group");
        }
        if self.topics_at_last_join != rebalance.subscription.topics() {
            self.rejoin_reason.get_or_insert("the subscription has changed");
        }
        let topics = &rebalance.context.engine.topics;
        if self.metadata_used_as_group_leader.as_mut().is_some_and(|metadata| metadata.is_outdated(topics)) {
            self.rejoin_reason.get_or_insert("partitions were added, or topics were created or deleted");
        }
        if self.missing_assigned_partitions.iter().any(|partition| topics.partition(partition).is_ok()) {
            self.rejoin_reason.get_or_insert("a deleted topic was recreated"); // the leader may not notice any change
        }
        Ok(self.rejoin_reason.is_some())
    }

    fn join(&mut self, rebalance: &mut RebalanceContext<'_>) -> Result<()> {
        let (owned, topics) = (rebalance.positions.topic_partitions(), rebalance.subscription.topics().to_vec());
        let reason = self.rejoin_reason.take().unwrap_or_default();
        tracing::debug!(topics = topics.len(), reason, "joining the group");
        self.topics_at_last_join = topics;
        let protocols = self.join_group_protocols(&rebalance.context.config, &owned)?;
        rebalance.counters.begin_join(rebalance.context.now());
        self.phase = JoinPhase::Joining(self.member.join(protocols));
        Ok(())
    }

    /// Handles a JoinGroup response: computes the assignment if this member is the leader, and sends SyncGroup.
    fn on_joined(&mut self, rebalance: &mut RebalanceContext<'_>, join_response: &JoinGroupResponse) -> Result<()> {
        rebalance.counters.end_join_and_begin_sync(rebalance.context.now());
        self.phase = JoinPhase::Idle;
        self.metadata_used_as_group_leader = None;
        let mut assignments = Vec::new();
        if join_response.leader == join_response.member_id {
            // Set a rejoin reason before running the assignor, and clear it on success. If the assignor fails, the next
            // poll must rejoin, because the other members are still waiting for their assignments.
            self.rejoin_reason = Some("the assignor failed");
            self.metadata_used_as_group_leader = Some(if join_response.skip_assignment {
                let group = rebalance.context.engine.coordinator.describe(rebalance.context.group_id_or_empty())?;
                AssignmentMetadata::from_current_assignment(join_response, &group)?
            } else {
                let (leader_metadata, encoded) =
                    AssignmentMetadata::new(&self.assignors, join_response, &rebalance.context.engine.topics)?;
                assignments = encoded;
                leader_metadata
            });
            self.rejoin_reason = None;
        }
        let call = self.member.sync(join_response, assignments);
        self.phase = JoinPhase::Syncing(call, join_response.generation);
        Ok(())
    }

    /// Decodes the assignment, and computes which partitions are added and revoked.
    fn diff_assignment(
        &mut self,
        rebalance: &RebalanceContext<'_>,
        generation: i32,
        assignment: &[u8],
    ) -> Result<RebalanceAction> {
        let assignment = Assignment::decode(assignment)
            .map_err(|malformed| Error::illegal_state(format!("the group's assignment has {malformed}")));
        let owned = rebalance.positions.topic_partitions();
        self.phase = JoinPhase::Idle;
        self.generation = Some(generation);
        let mut assigned = assignment?.partitions;
        assigned.shared_sort();
        assigned.dedup(); // a duplicate from a custom assignor would be read twice
        self.last_assignment.clone_from(&assigned);
        let is_subscribed =
            |partition: &TopicPartition| self.topics_at_last_join.iter().any(|topic| **topic == *partition.topic());
        if !assigned.iter().all(is_subscribed) {
            self.rejoin_reason = Some("the assignment does not match the subscription");
            return Ok(RebalanceAction::Wait);
        }
        let (mut existing, mut missing) = (Vec::new(), Vec::new());
        for name in &assigned {
            match rebalance.context.engine.topics.partition(name) {
                Ok(partition) => existing.push(partition),
                Err(_) => missing.push(name.clone()),
            }
        }
        self.missing_assigned_partitions = missing;
        let revoked: Vec<_> =
            owned.iter().filter(|partition| assigned.binary_search(partition).is_err()).cloned().collect();
        if !revoked.is_empty() {
            // In the cooperative protocol, the revoked partitions are reassigned by a second rebalance.
            self.rejoin_reason = Some("partitions were revoked");
        }
        let added = assigned.into_iter().filter(|partition| owned.binary_search(partition).is_err()).collect();
        Ok(RebalanceAction::ApplyAssignment(AssignmentChange { revoked, assigned: existing, added }))
    }

    /// Handles a failed join or sync by scheduling a rejoin. Fails if rejoining cannot help.
    fn on_join_failed(&mut self, rebalance: &mut RebalanceContext<'_>, error: Option<GroupError>) -> Result<()> {
        rebalance.counters.fail_rebalance();
        self.phase = JoinPhase::Idle;
        self.rejoin_reason = Some("the group has started a new generation");
        match error {
            Some(error) if !self.on_coordinator_error(&error) => Err(to_public_error(rebalance.context, &error)),
            _ => Ok(()),
        }
    }
}
