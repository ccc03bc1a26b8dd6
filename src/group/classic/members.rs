//! The member set of a classic group, and the choice of its assignor.

use std::time::Instant;

use super::member::ClassicGroupMember;
use crate::collections::{HashMap, SortedMap};
use crate::group::event::{GroupError, JoinGroup, Protocol, RequestId};
use crate::group::record::MemberMetadata;

/// The members of a classic group by id, with running counts so that a join need not scan all members.
#[derive(Clone, Debug, Default)]
pub(super) struct ClassicGroupMembers {
    /// The members by member id. The map is sorted so that iteration order, and thus the group's behaviour, is
    /// deterministic.
    by_id: SortedMap<String, ClassicGroupMember>,
    /// The member id of each static member, by instance id.
    member_id_by_instance_id: HashMap<String, String>,
    supported_protocols: SupportedProtocols,
    /// The number of members that are waiting for a `JoinGroup` response.
    awaiting_join_count: usize,
}

impl ClassicGroupMembers {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the total size of the members' subscriptions, in bytes.
    pub(super) fn total_subscription_bytes(&self) -> usize {
        self.supported_protocols.total_subscription_bytes
    }

    /// Returns the number of members that are waiting for a `JoinGroup` response.
    pub(super) fn awaiting_join_count(&self) -> usize {
        self.awaiting_join_count
    }

    pub(super) fn get(&self, id: &str) -> Option<&ClassicGroupMember> {
        self.by_id.get(id)
    }

    /// Returns the members in order of member id.
    pub(super) fn iter(&self) -> impl Iterator<Item = &ClassicGroupMember> {
        self.by_id.values()
    }

    /// Returns mutable references to all members. The caller must not change a member's ids, `protocols` or
    /// `awaiting_join`, because this collection indexes and counts those fields.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ClassicGroupMember> {
        self.by_id.values_mut()
    }

    /// Returns the member id of the static member with this instance id.
    pub(super) fn static_member_id(&self, instance_id: &str) -> Option<&str> {
        self.member_id_by_instance_id.get(instance_id).map(String::as_str)
    }

    /// Returns a mutable reference to a member. The caller must not change the member's ids, `protocols` or
    /// `awaiting_join`, because this collection indexes and counts those fields.
    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut ClassicGroupMember> {
        self.by_id.get_mut(id)
    }

    /// Checks that the member exists and, if it gives an instance id, is not fenced. Follows Kafka's
    /// `ClassicGroup.validateMember`.
    pub(super) fn validate_member(&self, id: &str, instance_id: Option<&str>) -> Result<(), GroupError> {
        match instance_id.map(|instance_id| self.static_member_id(instance_id)) {
            Some(Some(holder)) if holder != id => Err(GroupError::FencedInstanceId),
            Some(None) => Err(GroupError::UnknownMemberId),
            _ if self.by_id.contains_key(id) => Ok(()),
            _ => Err(GroupError::UnknownMemberId),
        }
    }

    /// Adds a member, replacing any member with the same id.
    pub(super) fn insert(&mut self, member: ClassicGroupMember) {
        self.remove(&member.id);
        if let Some(instance_id) = &member.instance_id {
            self.member_id_by_instance_id.insert(instance_id.clone(), member.id.clone());
        }
        self.awaiting_join_count += usize::from(member.awaiting_join.is_some());
        self.supported_protocols.add(&member.protocols);
        self.by_id.insert(member.id.clone(), member);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<ClassicGroupMember> {
        let member = self.by_id.remove(id)?;
        if let Some(instance_id) = &member.instance_id
            && self.static_member_id(instance_id) == Some(id)
        {
            self.member_id_by_instance_id.remove(instance_id);
        }
        self.awaiting_join_count -= usize::from(member.awaiting_join.is_some());
        self.supported_protocols.remove(&member.protocols);
        Some(member)
    }

    /// Updates a member's timeouts and assignors from its repeated `JoinGroup` request.
    pub(super) fn update(&mut self, id: &str, request: JoinGroup) {
        let Some(member) = self.by_id.get_mut(id) else { return };
        member.set_timeouts(request.session_timeout, request.rebalance_timeout);
        self.supported_protocols.remove(&member.protocols);
        self.supported_protocols.add(&request.protocols);
        member.protocols = request.protocols;
    }

    /// Applies a member's entry in a group metadata record. For an existing member, only the assignment is updated.
    pub(super) fn apply_member_record(&mut self, recorded: &MemberMetadata, protocol: Option<&str>, now: Instant) {
        match self.by_id.get_mut(&recorded.member_id) {
            Some(member) => member.assignment.clone_from(&recorded.assignment),
            None => self.insert(ClassicGroupMember::from_record(recorded, protocol, now)),
        }
    }

    /// Stores a member's waiting `JoinGroup` request. Returns the request that it supersedes, if any.
    pub(super) fn store_awaiting_join(&mut self, id: &str, request_id: RequestId) -> Option<RequestId> {
        let before = self.by_id.get_mut(id)?.awaiting_join.replace(request_id);
        self.awaiting_join_count += usize::from(before.is_none());
        before
    }

    /// Removes and returns all waiting `JoinGroup` requests, each with its member id.
    pub(super) fn take_awaiting_joins(&mut self) -> Vec<(String, RequestId)> {
        self.awaiting_join_count = 0;
        let joins = self.by_id.values_mut().filter_map(|member| Some((member.awaiting_join.take()?, &member.id)));
        joins.map(|(request_id, id)| (id.clone(), request_id)).collect()
    }

    /// Returns whether all members support at least one assignor among `protocols`.
    pub(super) fn all_members_support_any(&self, protocols: &[Protocol]) -> bool {
        protocols.iter().any(|protocol| self.all_members_support(&protocol.name))
    }

    fn all_members_support(&self, protocol: &str) -> bool {
        self.supported_protocols.member_count_by_protocol.get(protocol).copied().unwrap_or(0) == self.by_id.len()
    }

    /// Chooses the assignor for the next generation. Each member votes for its most preferred assignor that all members
    /// support. The leader's preference breaks ties.
    pub(super) fn choose_protocol(&self, leader: &str) -> Option<String> {
        let mut votes: HashMap<&str, usize> = HashMap::default();
        for member in self.by_id.values() {
            let vote = member.protocols.iter().find(|protocol| self.all_members_support(&protocol.name));
            *votes.entry(&vote?.name).or_default() += 1;
        }
        let offered = self.by_id.get(leader)?.protocols.iter().map(|protocol| protocol.name.as_str());
        // Ties go to the assignor that the leader prefers. `max_by_key` returns the last maximum, so iterate over the
        // leader's list in reverse.
        let chosen = offered.rev().max_by_key(|name| votes.get(name).copied().unwrap_or(0));
        chosen.map(str::to_owned)
    }
}

/// Returns the most bytes that a member's subscription can take in the group metadata record. A `JoinGroup` request
/// carries one subscription for each assignor, but only the one for the chosen assignor is stored.
pub(super) fn max_subscription_bytes(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|protocol| protocol.metadata.len()).max().unwrap_or(0)
}

/// Totals over all members of a group: how many support each assignor, and how large their subscriptions are.
#[derive(Clone, Debug, Default)]
struct SupportedProtocols {
    /// The number of members that support each assignor, by name.
    member_count_by_protocol: HashMap<String, usize>,
    total_subscription_bytes: usize,
}

impl SupportedProtocols {
    fn add(&mut self, protocols: &[Protocol]) {
        self.total_subscription_bytes += max_subscription_bytes(protocols);
        for Protocol { name, .. } in protocols {
            match self.member_count_by_protocol.get_mut(name) {
                Some(count) => *count += 1,
                None => _ = self.member_count_by_protocol.insert(name.clone(), 1),
            }
        }
    }

    fn remove(&mut self, protocols: &[Protocol]) {
        self.total_subscription_bytes -= max_subscription_bytes(protocols);
        for Protocol { name, .. } in protocols {
            match self.member_count_by_protocol.get_mut(name) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.member_count_by_protocol.remove(name),
            }
        }
    }
}
