//! The public descriptions of groups, their members and their offsets.

use std::fmt;

use crate::client_types::OffsetAndMetadata;
use crate::topic::is_engine_group;
use crate::types::{Offset, TopicPartition};

/// A group's entry in the result of [`Broker::groups`](crate::Broker::groups).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupListing {
    /// The group id.
    pub group: String,
    /// The protocol type of the members: `consumer` for consumers, or empty if the group has only ever had offsets.
    pub protocol_type: String,
    /// The state of the group.
    pub state: GroupState,
}

/// The state of a group, with Kafka's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// The group is waiting for its members to join.
    PreparingRebalance,
    /// The group is waiting for its leader to assign the partitions.
    CompletingRebalance,
    /// The coordinator must compute a new target assignment. Only with
    /// [`GroupProtocol::Consumer`](crate::GroupProtocol::Consumer).
    Assigning,
    /// Members are moving to their target assignment. Only with
    /// [`GroupProtocol::Consumer`](crate::GroupProtocol::Consumer).
    Reconciling,
    /// Every member has its partitions.
    Stable,
    /// The group is being deleted, or the broker is closing.
    Dead,
    /// Only the process that has the directory open knows the state. A [`ReadOnlyBroker`](crate::ReadOnlyBroker)
    /// reports this for share groups.
    Unknown,
}

/// Formats the state with Kafka's name.
impl fmt::Display for GroupState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A snapshot of a group, as returned by [`Broker::group`](crate::Broker::group).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDescription {
    /// The group's id, protocol type and state.
    pub listing: GroupListing,
    /// The generation id, or with the consumer protocol the group epoch. It grows with each rebalance.
    pub generation: i32,
    /// The assignor that the members agreed on, or with the consumer protocol the coordinator's assignor.
    pub assignor: Option<String>,
    /// The members, sorted by member id.
    pub members: Vec<MemberDescription>,
    /// The group's offsets, sorted by partition. Includes partitions that are assigned but have no commit.
    pub offsets: Vec<GroupOffset>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberDescription {
    /// The member id.
    pub member_id: String,
    /// `group.instance.id`.
    pub instance_id: Option<String>,
    /// `client.id`.
    pub client_id: String,
    /// The host of the member, or `embedded` if it is in the broker's process.
    pub client_host: String,
    /// The member's partitions, sorted. Includes partitions that it is still revoking.
    pub assignment: Vec<TopicPartition>,
}

/// A group's progress in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupOffset {
    /// The partition.
    pub partition: TopicPartition,
    /// The latest committed offset, if any.
    pub committed: Option<OffsetAndMetadata>,
    /// The log start offset. `None` if the partition does not exist or is offline.
    pub start: Option<Offset>,
    /// The offset after the last readable record. `None` if the partition does not exist, is offline or is damaged.
    pub end: Option<Offset>,
    /// The number of records that were deleted before the group had read them. A [`ReadOnlyBroker`](crate::ReadOnlyBroker) gives those
    /// between the committed offset and the log start. A broker begins with that number at its open, and adds later deletions.
    pub deleted_unread: u64,
}

impl GroupListing {
    /// Returns whether the engine itself uses this consumer group, for the progress of its schedule or of a mirror. The offsets of
    /// such a group say nothing about the application's backlog.
    pub fn is_internal(&self) -> bool {
        is_engine_group(&self.group)
    }
}

impl GroupOffset {
    /// Returns the number of offsets from the committed offset to the end. This includes gaps left by compaction, but
    /// not deleted records at the start of the log. `None` if there is no committed offset, or if the end is unknown.
    pub fn lag(&self) -> Option<i64> {
        Some((self.end? - self.committed.as_ref()?.offset().max(self.start?)).max(0))
    }

    /// Returns the [lag](Self::lag), or the number of offsets in the log if the group has not committed there yet. This is the figure
    /// of the metrics, the command and the web pages. `None` if the end is unknown.
    pub fn unread(&self) -> Option<i64> {
        self.lag().or_else(|| Some((self.end? - self.start?).max(0)))
    }
}

impl GroupDescription {
    /// Returns each topic with the sum of its [unread](GroupOffset::unread) offsets. It leaves out partitions whose end is unknown.
    /// An [internal](GroupListing::is_internal) group has no lag.
    pub fn lag_by_topic(&self) -> impl Iterator<Item = (&str, u64)> {
        let offsets = if self.listing.is_internal() { &[] } else { self.offsets.as_slice() };
        offsets.chunk_by(|a, b| a.partition.topic() == b.partition.topic()).filter_map(|of_topic| {
            let lag = of_topic.iter().filter_map(GroupOffset::unread).map(i64::unsigned_abs).sum();
            Some((of_topic.first()?.partition.topic(), lag))
        })
    }
}

/// Formats the group with one line for each partition, like Kafka's consumer group tool.
impl fmt::Display for GroupDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GroupListing { group, state, .. } = &self.listing;
        writeln!(f, "group {group}: {state}, generation {}, {} members", self.generation, self.members.len())?;
        for offset in &self.offsets {
            let number = |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
            let owner = self.members.iter().find(|member| member.assignment.contains(&offset.partition));
            write!(
                f,
                "  {}: committed {}, end {}, lag {}, {}",
                offset.partition,
                number(offset.committed.as_ref().map(OffsetAndMetadata::offset)),
                number(offset.end),
                number(offset.lag()),
                owner.map_or("-", |member| &member.member_id)
            )?;
            if offset.deleted_unread > 0 {
                write!(f, ", {} deleted unread", offset.deleted_unread)?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}
