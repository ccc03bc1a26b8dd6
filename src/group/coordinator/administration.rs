//! Administrative operations on groups: listing, describing, changing offsets and removing members.

use std::cell::LazyCell;

use uuid::Uuid;

use super::GroupCoordinator;
use crate::client_types::OffsetAndMetadata;
use crate::collections::{HashMap, SharedSort, SortedSet};
use crate::error::{Error, ErrorKind, Result};
use crate::group::classic::ClassicGroup;
use crate::group::description::{GroupDescription, GroupListing, GroupOffset, GroupState, MemberDescription};
use crate::group::event::{GroupError, LeavingMember};
use crate::group::group::{Group, GroupKind, offset_record};
use crate::group::member::{IN_PROCESS_CLIENT_HOST, PROTOCOL_TYPE};
use crate::group::modern::ConsumerProtocolGroup;
use crate::group::protocol::Assignment;
use crate::group::record::TopicIdPartition;
use crate::sync::{Arc, Ordering};
use crate::topic::Partition;
use crate::types::TopicPartition;

impl GroupCoordinator {
    /// Returns the groups, sorted by name, without those in [unavailable partitions](Self::check_all_groups_loaded).
    pub(crate) fn list_loaded(&self) -> Vec<GroupListing> {
        let state = self.state();
        let names = state.machine.group_names();
        names.iter().filter_map(|name| Some(listing(name, state.machine.group(name)?))).collect()
    }

    /// Describes one group, with its members and offsets.
    pub(crate) fn describe(&self, name: &str) -> Result<GroupDescription> {
        self.log.existing_partition(name)?;
        self.describe_with_log_offsets(name, &self.topic_names()).ok_or_else(|| Error::unknown_group(name))
    }

    fn describe_with_log_offsets(&self, name: &str, names: &LazyTopicNames<'_>) -> Option<GroupDescription> {
        let mut description = describe(name, self.state().machine.group(name)?, names);
        for offset in &mut description.offsets {
            fill_log_start_and_end_offsets(offset, self.topics.partition(&offset.partition));
        }
        Some(description)
    }

    /// Describes all groups except share groups, or fails if some are unavailable.
    #[cfg(feature = "kafka")]
    pub(crate) fn describe_all(&self) -> Result<Vec<GroupDescription>> {
        self.check_all_groups_loaded().map(|()| self.describe_loaded())
    }

    /// Describes the loaded groups except share groups. The lock is taken separately for each group, so that describing
    /// thousands of groups does not block members.
    pub(crate) fn describe_loaded(&self) -> Vec<GroupDescription> {
        let names = self.topic_names();
        let mut groups = self.list_loaded();
        groups.retain(|group| group.protocol_type != SHARE_PROTOCOL_TYPE);
        groups.iter().filter_map(|listing| self.describe_with_log_offsets(&listing.group, &names)).collect()
    }

    fn topic_names(&self) -> LazyTopicNames<'_> {
        let read = || self.topics.all().iter().map(|topic| (topic.id(), Arc::clone(topic.name()))).collect();
        LazyCell::new(Box::new(read))
    }

    /// Commits offsets on behalf of a group that has no members. Durable on return.
    pub(crate) fn alter_offsets(&self, name: &str, offsets: &[(TopicPartition, OffsetAndMetadata)]) -> Result<()> {
        self.remove_unreachable_members(name)?;
        let offsets: Vec<_> =
            offsets.iter().map(|(name, offset)| (name.clone(), offset.clone().without_source_topic_id())).collect();
        match self.commit(name, None, &offsets, &[], true, false) {
            Ok(pending_write) => pending_write.wait(),
            Err(GroupError::Unwritten(error)) => Err(error),
            Err(_) => Err(Error::new(ErrorKind::NonEmptyGroup { group: name.to_owned() })),
        }
    }

    /// Deletes a group's committed offsets for `partitions`. Durable on return.
    pub(crate) fn delete_offsets(&self, name: &str, partitions: &[TopicPartition]) -> Result<()> {
        self.log.existing_partition(name)?.ok_or_else(|| Error::unknown_group(name))?; // do not create the partition just for this
        self.remove_unreachable_members(name)?;
        let pending_write = self.build_and_append_records(name, true, |machine, _| {
            let group = machine.group(name).ok_or_else(|| Error::unknown_group(name))?;
            let in_use = group.topics_in_use();
            let is_used = |topic: &str| in_use.as_ref().is_none_or(|topics| topics.contains(topic));
            if let Some(partition) = partitions.iter().find(|partition| is_used(partition.topic())) {
                let (group, topic) = (name.to_owned(), partition.topic().to_owned());
                return Err(Error::new(ErrorKind::GroupSubscribedToTopic { group, topic }));
            }
            let partitions: SortedSet<_> = partitions.iter().collect();
            Ok(partitions.into_iter().map(|partition| offset_record(name, partition, None)).collect())
        })?;
        pending_write.wait()
    }

    /// Records that remote members can reach this coordinator.
    #[cfg(feature = "server")]
    pub(crate) fn mark_server_bound(&self) {
        self.has_had_server.store(true, Ordering::Relaxed);
    }

    /// Empties a group that has only remote members, if no server has been bound through which they could reach it.
    ///
    /// Such members were restored from the log. Every open restarts their sessions, so they would block a short-lived
    /// process for ever. A member that is still alive gets `UNKNOWN_MEMBER_ID` from the next server, and rejoins.
    pub(super) fn remove_unreachable_members(&self, name: &str) -> Result<()> {
        if self.has_had_server.load(Ordering::Relaxed) || self.state().machine.group(name).is_none_or(Group::is_empty) {
            return Ok(());
        }
        let members = self.describe(name)?.members;
        if members.iter().any(|member| member.client_host == IN_PROCESS_CLIENT_HOST) {
            return Ok(());
        }

        for outcome in self.leave_members(name, &Vec::from_iter(members.into_iter().map(to_leaving_member))) {
            if let Err(GroupError::Unwritten(error)) = outcome {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Removes the static members with these instance ids, or all members if `instance_ids` is `None`.
    pub(crate) fn remove_members(&self, name: &str, instance_ids: Option<&[&str]>) -> Result<()> {
        let group = self.describe(name)?;
        let leaving: Vec<_> = match instance_ids {
            Some(ids) => {
                ids.iter().map(|id| LeavingMember { member_id: None, instance_id: Some((*id).to_owned()) }).collect()
            }
            None => group.members.into_iter().map(to_leaving_member).collect(),
        };
        for error in self.leave_members(name, &leaving).into_iter().filter_map(|outcome| outcome.err()) {
            match error {
                GroupError::Unwritten(error) => return Err(error),
                _ if instance_ids.is_none() => {} // the member has already left, which is the goal
                _ => return Err(Error::new(ErrorKind::UnknownMemberId { group: name.to_owned() })),
            }
        }
        Ok(())
    }
}

/// The protocol type of share groups.
pub(crate) const SHARE_PROTOCOL_TYPE: &str = "share";

fn to_leaving_member(member: MemberDescription) -> LeavingMember {
    LeavingMember { member_id: Some(member.member_id), instance_id: member.instance_id }
}

pub(in crate::group) fn listing(name: &str, group: &Group) -> GroupListing {
    let (protocol_type, state) = match &group.kind {
        GroupKind::Simple => ("", GroupState::Empty),
        GroupKind::Classic(group) => (group.protocol_type(), group.state()),
        GroupKind::Modern(group) => (PROTOCOL_TYPE, group.state()),
        GroupKind::Share(_) => (SHARE_PROTOCOL_TYPE, GroupState::Empty), // the share module tracks the members and the real state
    };
    GroupListing { group: name.to_owned(), protocol_type: protocol_type.to_owned(), state }
}

/// Topic names by topic id.
pub(in crate::group) type TopicNames = HashMap<Uuid, Arc<str>>;

/// Topic names that are read on first use. Only groups with the consumer protocol need them.
pub(in crate::group) type LazyTopicNames<'a> = LazyCell<TopicNames, Box<dyn FnOnce() -> TopicNames + 'a>>;

/// Builds the description of a group, without the log start and end offsets of its partitions. `names` maps topic ids
/// to topic names, and is computed only if the group uses the KIP-848 protocol.
pub(in crate::group) fn describe(name: &str, group: &Group, names: &LazyTopicNames<'_>) -> GroupDescription {
    let (generation, assignor, mut members) = match &group.kind {
        GroupKind::Simple | GroupKind::Share(_) => (0, None, Vec::new()),
        GroupKind::Classic(group) => describe_classic(group),
        GroupKind::Modern(group) => describe_consumer_protocol_group(group, names),
    };
    members.shared_sort_by(|a, b| a.member_id.cmp(&b.member_id));
    members.iter_mut().for_each(|member| member.assignment.shared_sort());
    let assigned = members.iter().flat_map(|member| &member.assignment);
    let is_listed = |partition: &&TopicPartition| {
        !group.has_start_position_in(partition) || group.records_deleted_before_consumed.contains_key(*partition)
    };
    let partitions: SortedSet<_> = group.offsets.keys().filter(is_listed).chain(assigned).cloned().collect();
    let offset = |partition: TopicPartition| GroupOffset {
        committed: group.committed(&partition).filter(|_| !group.has_start_position_in(&partition)),
        deleted_unread: group.records_deleted_before_consumed.get(&partition).copied().unwrap_or(0),
        partition,
        start: None,
        end: None,
    };
    let offsets = partitions.into_iter().map(offset).collect();
    GroupDescription { listing: listing(name, group), generation, assignor, offsets, members }
}

/// Fills in the start and end offsets of the partition, if it exists. Drops a commit that belongs to an earlier topic
/// with the same name.
pub(in crate::group) fn fill_log_start_and_end_offsets(offset: &mut GroupOffset, partition: Result<Arc<Partition>>) {
    let Ok(partition) = partition else { return };
    offset
        .committed
        .take_if(|committed| committed.check_topic_not_recreated(&offset.partition, partition.topic_id()).is_err());
    // If the end of the log is corrupt, its real end offset is unknown. Report `None` instead of an offset that is too
    // small.
    let end = partition.known_high_watermark();
    (offset.start, offset.end) = (partition.log_start().ok(), end.ok());
}

/// The generation, assignor and members of a group.
type GenerationAssignorAndMembers = (i32, Option<String>, Vec<MemberDescription>);

fn describe_classic(group: &ClassicGroup) -> GenerationAssignorAndMembers {
    let metadata = group.metadata();
    let members = metadata.members.into_iter().map(|member| MemberDescription {
        // If the group's protocol type is not `consumer`, its assignments have another format. Show no partitions then.
        assignment: Assignment::decode(&member.assignment).map_or_else(|_| Vec::new(), |found| found.partitions),
        member_id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        client_host: member.client_host,
    });
    (group.generation(), metadata.protocol, members.collect())
}

fn describe_consumer_protocol_group(
    group: &ConsumerProtocolGroup,
    names: &LazyTopicNames<'_>,
) -> GenerationAssignorAndMembers {
    let group = group.describe();
    let members = group.members.into_iter().map(|member| {
        let name = |partition: &TopicIdPartition| {
            Some(TopicPartition::new(Arc::clone(names.get(&partition.topic_id)?), partition.partition))
        };
        MemberDescription {
            assignment: member.assigned.iter().filter_map(name).collect(),
            member_id: member.member_id,
            instance_id: member.metadata.instance_id.clone(),
            client_id: member.metadata.client_id.clone(),
            client_host: member.metadata.client_host.clone(),
        }
    });
    (group.epoch, Some(group.assignor), members.collect())
}
