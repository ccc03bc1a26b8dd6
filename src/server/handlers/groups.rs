//! Handlers for group administration: listing, describing and deleting groups.

use crate::group::GroupState;
use crate::group::wire::{GroupMembership, GroupMetadata};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, KafkaString, RequestHeader, check_count_and_deduplicate, check_item_count,
    message, text, wire,
};

pub(super) fn list_groups(
    client: &Client,
    request: wire::ListGroupsRequestData,
) -> Result<wire::ListGroupsResponseData, Disconnect> {
    check_item_count([request.states_filter.len(), request.types_filter.len()])?;
    let passes = |filter: &[KafkaString], value: &str| {
        filter.is_empty() || filter.iter().any(|entry| entry.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
    };
    if client.engine().coordinator.check_all_groups_loaded().is_err() {
        let error_code = ErrorCode::CoordinatorNotAvailable.code();
        return Ok(message!(wire::ListGroupsResponseData { error_code }));
    }
    let sees_all = client.is_authorized(Operation::Describe, Resource::Cluster);
    // An exporter would show the progress of the schedule or of a mirror as lag.
    let groups = client.engine().groups().into_iter().filter(|group| !group.is_internal()).filter_map(|group| {
        let (state, kind) = (group.state.to_string(), client.engine().coordinator.group_type(&group.group)?);
        let is_visible = sees_all || client.is_authorized(Operation::Describe, Resource::Group(&group.group));
        (is_visible && passes(&request.states_filter, &state) && passes(&request.types_filter, kind)).then(|| {
            message!(wire::ListedGroup {
                group_id: text(group.group),
                protocol_type: text(group.protocol_type),
                group_state: text(state),
                group_type: text(kind)
            })
        })
    });
    Ok(message!(wire::ListGroupsResponseData { groups: groups.collect() }))
}

/// Describes classic groups.
pub(super) fn describe_groups(
    client: &Client,
    header: &RequestHeader,
    request: wire::DescribeGroupsRequestData,
) -> Result<wire::DescribeGroupsResponseData, Disconnect> {
    let groups = check_count_and_deduplicate(request.groups, KafkaString::clone)?.into_iter().map(|group_id| {
        let group =
            describe(client, header, group_id.as_str()).unwrap_or_else(|ApiError { error_code, error_message }| {
                let error_message = error_message.filter(|_| 6 <= header.version); // older versions cannot encode it
                DescribedGroup { error_code, error_message, ..described_group_with_state(GroupState::Dead) }
            });
        let authorized_operations =
            client.authorized_operations(Resource::Group(group_id.as_str()), request.include_authorized_operations);
        DescribedGroup { group_id, authorized_operations, ..group }
    });
    Ok(message!(wire::DescribeGroupsResponseData { groups: groups.collect() }))
}

fn describe(client: &Client, header: &RequestHeader, name: &str) -> Result<DescribedGroup, ApiError> {
    client.authorize(Operation::Describe, Resource::Group(name))?;
    match client.engine().coordinator.members(name)? {
        Some(GroupMembership::Classic(state, group)) => Ok(describe_classic(state, group)),
        Some(GroupMembership::OffsetsOnly) => Ok(described_group_with_state(GroupState::Empty)),
        _ if header.version < 6 => Ok(described_group_with_state(GroupState::Dead)),
        _ => Err(ApiError::new(
            ErrorCode::GroupIdNotFound,
            format!("group {name} does not exist, or is not of type classic"),
        )),
    }
}

/// Describes a classic group. Its protocol, subscriptions and assignments are included only while it is stable.
fn describe_classic(state: GroupState, group: GroupMetadata) -> DescribedGroup {
    let is_stable = state == GroupState::Stable;
    let if_stable = |bytes: Vec<u8>| if is_stable { bytes.into() } else { Default::default() };
    let members = group.members.into_iter().map(|member| DescribedGroupMember {
        member_id: text(member.member_id),
        group_instance_id: member.instance_id.map(text),
        client_id: text(member.client_id),
        client_host: text(member.client_host),
        member_metadata: if_stable(member.subscription),
        member_assignment: if_stable(member.assignment),
        ..Default::default()
    });
    DescribedGroup {
        protocol_type: text(group.protocol_type),
        protocol_data: text(group.protocol.filter(|_| is_stable).unwrap_or_default()),
        members: members.collect(),
        ..described_group_with_state(state)
    }
}

fn described_group_with_state(state: GroupState) -> DescribedGroup {
    message!(DescribedGroup { group_state: text(state.to_string()) })
}

pub(super) fn delete_groups(
    client: &Client,
    request: wire::DeleteGroupsRequestData,
) -> Result<wire::DeleteGroupsResponseData, Disconnect> {
    let results = check_count_and_deduplicate(request.groups_names, KafkaString::clone)?.into_iter().map(|group_id| {
        let allowed = client.authorize(Operation::Delete, Resource::Group(group_id.as_str()));
        let deleted =
            allowed.and_then(|()| client.engine().delete_group(group_id.as_str()).map_err(ApiError::from_coordinator));
        message!(wire::DeletableGroupResult { group_id, error_code: ApiError::code_of(deleted) })
    });
    Ok(message!(wire::DeleteGroupsResponseData { results: results.collect() }))
}
