//! Partition assignment by the leader of a classic group.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::client_types::{MemberSubscription, PartitionAssignor};
use crate::error::{Error, ErrorKind, Result};
use crate::group::{Assignment, GroupDescription, JoinGroupResponse, Subscription};
use crate::sync::Arc;
use crate::topic::Topics;

/// Each member's id with its encoded assignment.
type EncodedAssignments = Vec<(String, Vec<u8>)>;

/// The topic metadata that the leader based an assignment on. When it becomes outdated, the leader triggers a
/// rebalance.
#[derive(Debug)]
pub(super) struct AssignmentMetadata {
    /// The topics that any member subscribes to.
    topics: BTreeSet<Arc<str>>,
    /// The partition count of each subscribed topic that existed.
    partition_counts: BTreeMap<Arc<str>, i32>,
    /// The change counter of the broker's topic list when this metadata was last compared with the list, if ever.
    checked_topic_list_version: Option<u64>,
}

impl AssignmentMetadata {
    /// Runs the assignor that the group selected. Returns the metadata that it used, and each member's encoded
    /// assignment.
    ///
    /// # Errors
    ///
    /// `CallbackFailed` if a custom assignor panics or returns an invalid assignment.
    pub(super) fn new(
        assignors: &[Arc<dyn PartitionAssignor>],
        joined: &JoinGroupResponse,
        topics: &Topics,
    ) -> Result<(Self, EncodedAssignments)> {
        let assignor = assignors.iter().find(|assignor| Some(assignor.name()) == joined.protocol.as_deref());
        let assignor = assignor
            .ok_or_else(|| Error::illegal_state("the group selected an assignor that this consumer does not have"))?;
        let members = subscriptions(joined)?;
        let checked_topic_list_version = Some(topics.topic_map_version());
        let subscribed = all_topics(&members);
        let partition_counts = count_partitions(&subscribed, topics);
        let assigned = catch_unwind(AssertUnwindSafe(|| assignor.assign(&partition_counts, &members)));
        let failed = || Error::new(ErrorKind::CallbackFailed { callback: "PartitionAssignor::assign" });
        let assigned = assigned.map_err(|_| failed())?;
        if assigned.len() != members.len() {
            let reason =
                format!("the partition assignor returned {} assignments for {} members", assigned.len(), members.len());
            return Err(failed().caused_by(Error::illegal_state(reason)));
        }
        // A member would reject a partition of a topic that it does not subscribe to, and rejoin forever.
        for (MemberSubscription { member_id, topics: own_topics, .. }, partitions) in members.iter().zip(&assigned) {
            for partition in partitions {
                if !own_topics.iter().any(|topic| **topic == *partition.topic()) {
                    let reason = format!(
                        "the partition assignor gave {partition} to {member_id}, which does not subscribe to the topic"
                    );
                    return Err(failed().caused_by(Error::illegal_state(reason)));
                }
            }
        }
        let encode = |(member, partitions): (&MemberSubscription, Vec<_>)| {
            let assignment = Assignment { partitions, user_data: None }
                .encode()
                .map_err(|too_long| Error::illegal_state(format!("cannot encode the assignment: {too_long}")))?;
            Ok((member.member_id.clone(), assignment))
        };
        let assignments = members.iter().zip(assigned).map(encode).collect::<Result<_>>()?;
        Ok((AssignmentMetadata { topics: subscribed, partition_counts, checked_topic_list_version }, assignments))
    }

    /// Reconstructs the topic metadata from the group's current assignment. This is for a group leader with static
    /// membership, which does not compute a new assignment when it rejoins. If partitions were added while the leader
    /// was absent, `is_outdated` returns `true` for the result.
    pub(super) fn from_current_assignment(joined: &JoinGroupResponse, group: &GroupDescription) -> Result<Self> {
        let topics = all_topics(&subscriptions(joined)?);
        let mut partition_counts = BTreeMap::new();
        for partition in group.members.iter().flat_map(|member| &member.assignment) {
            *partition_counts.entry(partition.topic().into()).or_default() += 1;
        }
        Ok(AssignmentMetadata { topics, partition_counts, checked_topic_list_version: None })
    }

    /// Returns whether partitions were added, or subscribed topics were created or deleted, since the assignment.
    pub(super) fn is_outdated(&mut self, topics: &Topics) -> bool {
        let version = Some(topics.topic_map_version());
        if self.checked_topic_list_version == version {
            return false;
        }
        self.checked_topic_list_version = version;
        count_partitions(&self.topics, topics) != self.partition_counts
    }
}

fn count_partitions(names: &BTreeSet<Arc<str>>, topics: &Topics) -> BTreeMap<Arc<str>, i32> {
    names.iter().filter_map(|name| Some((Arc::clone(name), topics.get(name).ok()?.partition_count()))).collect()
}

fn all_topics(members: &[MemberSubscription]) -> BTreeSet<Arc<str>> {
    members.iter().flat_map(|member| &member.topics).cloned().collect()
}

fn subscriptions(joined: &JoinGroupResponse) -> Result<Vec<MemberSubscription>> {
    joined.members.iter().map(member_subscription).collect()
}

fn member_subscription(member: &crate::group::JoinedMember) -> Result<MemberSubscription> {
    let subscription = Subscription::decode(&member.metadata).map_err(|malformed| {
        Error::illegal_state(format!("the subscription of member {} has {malformed}", member.member_id))
    })?;
    Ok(MemberSubscription {
        member_id: member.member_id.clone(),
        instance_id: member.instance_id.clone(),
        topics: subscription.topics,
        owned_partitions: subscription.owned_partitions,
        generation: subscription.generation,
        rack: subscription.rack,
        user_data: subscription.user_data,
    })
}
