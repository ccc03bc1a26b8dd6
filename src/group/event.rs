//! The requests that members send to a group, and its responses and errors.
//!
//! In-process members and remote members use the same types.

use std::fmt;
use std::time::{Duration, Instant};

use super::record::TopicIdPartition;
use crate::collections::SortedSet;
use crate::error::Error;
use crate::types::Timestamp;

/// Identifies a classic join or sync request, whose response may be deferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct RequestId(pub(crate) u64);

/// The time of an event, by both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventTime {
    /// The monotonic time, for deadlines.
    pub(crate) instant: Instant,
    /// The wall-clock time, for records.
    pub(crate) timestamp: Timestamp,
}

/// The sender of a request: its member id, instance id, and generation or member epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct MemberIdentity {
    pub(crate) member_id: String,
    /// `group.instance.id` of a static member.
    pub(crate) instance_id: Option<String>,
    pub(crate) generation: i32,
}

/// A `JoinGroup` request, by which a new or existing member joins the next generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinGroup {
    /// `None` for a new member.
    pub(crate) member_id: Option<String>,
    /// The id to give a new member. The caller generates it, so that the state machine stays deterministic.
    pub(crate) new_member_id: String,
    /// Whether a new member must repeat the request with its new id before it is admitted (KIP-394).
    pub(crate) requires_known_member_id: bool,
    /// Whether the client supports [`JoinGroupResponse::skip_assignment`] (KIP-814).
    pub(crate) supports_skip_assignment: bool,
    pub(crate) instance_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance_timeout: Duration,
    /// `consumer` for consumers.
    pub(crate) protocol_type: String,
    /// The assignors that the member supports, in order of preference, each with its metadata.
    pub(crate) protocols: Vec<Protocol>,
}

/// An assignor that a member supports, with the member's metadata for it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Protocol {
    pub(crate) name: String,
    /// The member's input to the assignor. The coordinator does not interpret it.
    pub(crate) metadata: Vec<u8>,
}

/// A successful `JoinGroup` response: the member is in the new generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinGroupResponse {
    pub(crate) member_id: String,
    pub(crate) generation: i32,
    /// The assignor that the group chose.
    pub(crate) protocol: Option<String>,
    /// The member id of the leader, which runs the assignor.
    pub(crate) leader: String,
    /// All members if the recipient is the leader, and otherwise empty.
    pub(crate) members: Vec<JoinedMember>,
    /// Whether the leader must keep the current assignment instead of computing a new one (KIP-814).
    pub(crate) skip_assignment: bool,
}

/// A member's entry in the leader's `JoinGroup` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinedMember {
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    /// The member's metadata for the chosen assignor.
    pub(crate) metadata: Vec<u8>,
}

/// A `SyncGroup` request, by which a member fetches its assignment. The leader's request carries the assignments of all
/// members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SyncGroup {
    pub(crate) member: MemberIdentity,
    /// The expected protocol type. `None` skips the check.
    pub(crate) protocol_type: Option<String>,
    /// The expected assignor. `None` skips the check.
    pub(crate) protocol: Option<String>,
    /// The assignment of each member, by member id. Empty unless the sender is the leader.
    pub(crate) assignments: Vec<(String, Vec<u8>)>,
}

/// A member that leaves its group, or that an administrator removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeavingMember {
    /// `None` selects the member by `instance_id` alone, which is how an administrator removes a static member.
    pub(crate) member_id: Option<String>,
    pub(crate) instance_id: Option<String>,
}

/// A `ConsumerGroupHeartbeat` request (KIP-848), by which a member joins, stays alive and reports its partitions. A
/// field that is `None` is unchanged since the previous heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsumerHeartbeat {
    /// The member id, which the member generates itself (KIP-1082).
    pub(crate) member_id: String,
    /// The epoch from the last response, or 0 to join or rejoin.
    pub(crate) member_epoch: i32,
    pub(crate) instance_id: Option<String>,
    pub(crate) rack_id: Option<String>,
    /// How long the member may take to revoke partitions.
    pub(crate) rebalance_timeout: Option<Duration>,
    /// The topics that the member subscribes to by name.
    pub(crate) topics: Option<Vec<String>>,
    /// The pattern that the member also subscribes to. An empty string means no pattern.
    pub(crate) pattern: Option<String>,
    /// The server-side assignor that the member requests.
    pub(crate) assignor: Option<String>,
    /// The partitions that the member currently owns.
    pub(crate) owned_partitions: Option<SortedSet<TopicIdPartition>>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
}

impl ConsumerHeartbeat {
    /// Returns whether this is a full heartbeat, with the rebalance timeout, subscription and owned partitions. Clients
    /// send one after a lost response.
    pub(crate) fn is_full_heartbeat(&self) -> bool {
        let has_subscription = self.topics.is_some() || self.pattern.is_some();
        self.rebalance_timeout.is_some() && has_subscription && self.owned_partitions.is_some()
    }
}

/// The response to a [`ConsumerHeartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerHeartbeatResponse {
    /// The epoch that the member must use in its next heartbeat and in its commits.
    pub(crate) member_epoch: i32,
    /// The time until the next heartbeat.
    pub(crate) heartbeat_interval: Duration,
    /// The partitions that the member may own from now on, or `None` if they are unchanged. The member first revokes
    /// all others, then reports that and starts on the new ones.
    pub(crate) assignment: Option<SortedSet<TopicIdPartition>>,
}

/// The response to a classic join or sync request.
#[derive(Clone, Debug)]
pub(crate) enum GroupResponse {
    /// The response to [`JoinGroup`].
    Join(Result<JoinGroupResponse, GroupError>),
    /// The response to [`SyncGroup`], with the member's assignment.
    Sync(Result<Vec<u8>, GroupError>),
}

impl GroupResponse {
    /// Returns the error if the request failed.
    pub(crate) fn into_error(self) -> Option<GroupError> {
        match self {
            GroupResponse::Join(result) => result.err(),
            GroupResponse::Sync(result) => result.err(),
        }
    }

    /// Returns a response to the same kind of request that fails with `error`.
    pub(super) fn to_error_response(&self, error: GroupError) -> Self {
        match self {
            GroupResponse::Join(_) => GroupResponse::Join(Err(error)),
            GroupResponse::Sync(_) => GroupResponse::Sync(Err(error)),
        }
    }
}

impl From<Error> for GroupError {
    fn from(error: Error) -> Self {
        GroupError::Unwritten(error)
    }
}

impl fmt::Display for GroupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupError::UnknownMemberId => f.write_str("the group does not know the member"),
            GroupError::IllegalGeneration => {
                f.write_str("the member's generation is not the group's current generation")
            }
            GroupError::RebalanceInProgress => f.write_str("the group is rebalancing"),
            GroupError::MemberIdRequired { member_id } => {
                write!(f, "the member must rejoin with the member id {member_id}")
            }
            GroupError::FencedInstanceId => {
                f.write_str("the member was fenced by a newer member with the same group.instance.id")
            }
            GroupError::UnreleasedInstanceId => f.write_str("another active member has the same group.instance.id"),
            GroupError::InconsistentGroupProtocol => f.write_str("the members have no assignor in common"),
            GroupError::InvalidSessionTimeout => f.write_str(
                "session.timeout.ms is outside the range from group.min.session.timeout.ms to \
             group.max.session.timeout.ms",
            ),
            GroupError::GroupMaxSizeReached { limit } => {
                write!(f, "the group has reached its maximum size of {limit} members")
            }
            GroupError::SubscriptionsTooLarge { len, limit } => write!(
                f,
                "with this member, the group's subscriptions take {len} bytes, but the limit is {limit}: \
                 subscribe to fewer topics, or use group.protocol=consumer, which stores each member separately"
            ),
            GroupError::CoordinatorNotAvailable => f.write_str("the group coordinator is not available"),
            GroupError::GroupIdNotFound => f.write_str("the group does not exist"),
            GroupError::StaleMemberEpoch => f.write_str("the member epoch is stale: retry after the next heartbeat"),
            GroupError::FencedMemberEpoch => f.write_str("the member epoch was fenced: the member must rejoin"),
            GroupError::UnsupportedAssignor => f.write_str("the assignor is not in group.consumer.assignors"),
            GroupError::InvalidRequest { reason } => f.write_str(reason),
            GroupError::InvalidRegularExpression { reason } => {
                write!(f, "the subscription pattern is invalid: {reason}")
            }
            GroupError::Unwritten(error) => write!(f, "cannot write the group's records: {error}"),
        }
    }
}

/// The reason why a group rejects a request. Most variants have the names of Kafka's error codes.
#[derive(Clone, Debug)]
pub(crate) enum GroupError {
    /// The member id is not in the group.
    UnknownMemberId,
    /// The request's generation is not the current one.
    IllegalGeneration,
    /// The group is rebalancing, and the member must rejoin.
    RebalanceInProgress,
    /// The new member must repeat its join with this id.
    MemberIdRequired { member_id: String },
    /// A newer member has taken over the instance id.
    FencedInstanceId,
    /// The instance id belongs to a member that has not left.
    UnreleasedInstanceId,
    /// No assignor is supported by all members, or the group has another protocol or protocol type.
    InconsistentGroupProtocol,
    /// The session timeout is outside the broker's bounds.
    InvalidSessionTimeout,
    /// The group has reached its maximum size.
    GroupMaxSizeReached { limit: usize },
    /// The members' subscriptions do not fit into one group metadata record.
    SubscriptionsTooLarge { len: usize, limit: usize },
    /// The group is closed, or the coordinator cannot take the request at the moment.
    CoordinatorNotAvailable,
    /// The group does not exist, or is not of the requested type.
    GroupIdNotFound,
    /// The member must get its new epoch from a heartbeat and retry.
    StaleMemberEpoch,
    /// The member's epoch is not the current one, and the member must rejoin.
    FencedMemberEpoch,
    /// The coordinator does not have the requested assignor.
    UnsupportedAssignor,
    /// The request is malformed.
    InvalidRequest { reason: &'static str },
    /// The subscription pattern is not a valid regular expression.
    InvalidRegularExpression { reason: String },
    /// The request's records were not written, because of this error.
    Unwritten(Error),
}
