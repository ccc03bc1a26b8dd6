//! Handlers for the consumer group protocol, in which the coordinator assigns the partitions (KIP-848).

use uuid::Uuid;

use super::members::{check_member_metadata_size, leaving_member};
use super::metadata::find_topic_by_id;
use super::to_optional_string;
use crate::collections::{SortedMap, SortedSet};
use crate::group::TopicIdPartition;
use crate::group::wire::{ConsumerHeartbeat, ConsumerMemberDescription, GroupMembership};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::{
    ConsumerGroupHeartbeatRequestData as Heartbeat, ConsumerGroupHeartbeatResponseData as Response,
    consumer_group_describe_response as described, consumer_group_heartbeat_response as assigned,
};
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, KafkaString, KafkaUuid, RequestHeader, check_count_and_deduplicate,
    check_item_count, check_partition_count, message, text, wire,
};
use crate::topic::encode_topic_id;
use crate::types::{duration_from_millis, int_millis};

/// The member epoch that a member sends in a heartbeat to leave its group.
const LEAVE_EPOCH: i32 = -1;
/// The member epoch that a static member sends to leave its group temporarily, with the intent to rejoin.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// The size in bytes up to which a heartbeat from an existing group member is always accepted, even if the server's
/// memory budget for group member metadata is exhausted.
const MAX_HEARTBEAT_BYTES_EXEMPT_FROM_MEMORY_LIMIT: usize = 1024;

pub(super) fn consumer_group_heartbeat(
    client: &Client,
    header: &RequestHeader,
    request: Heartbeat,
) -> Result<Response, Disconnect> {
    check_item_count(request.subscribed_topic_names.as_ref().map(Vec::len))?;
    check_partition_count(request.topic_partitions.iter().flatten().map(|topic| topic.partitions.len()))?;
    let error_response = |ApiError { error_code, error_message }| message!(Response { error_code, error_message });
    Ok(heartbeat(client, header, request).unwrap_or_else(error_response))
}

fn heartbeat(client: &Client, header: &RequestHeader, mut requested: Heartbeat) -> Result<Response, ApiError> {
    validate_heartbeat(client, header, &requested)?;
    let (coordinator, group) = (&client.engine().coordinator, requested.group_id.as_str());
    if let member_epoch @ (LEAVE_EPOCH | STATIC_LEAVE_EPOCH) = requested.member_epoch {
        coordinator.leave_consumer_protocol_group(
            group,
            &leaving_member(&requested.member_id, &requested.instance_id),
            member_epoch == STATIC_LEAVE_EPOCH,
        )?;
        coordinator.wait_until_durable(group)?;
        return Ok(message!(Response { member_id: Some(requested.member_id), member_epoch }));
    }
    if header.version == 0 && requested.member_epoch == 0 && requested.member_id.is_empty() {
        requested.member_id = text(encode_topic_id(Uuid::new_v4()));
    }
    let _permit = (requested.member_epoch == 0).then(|| client.admit_group(group)).transpose()?;
    let result = coordinator.heartbeat_remote(group, &to_coordinator_heartbeat(client, header, &requested))?;
    let assignment = result.assignment.map(|partitions| {
        let topics = group_partitions_by_topic(client, &partitions)
            .map(|(topic_id, _, partitions)| message!(assigned::TopicPartitions { topic_id, partitions }));
        Box::new(message!(assigned::Assignment { topic_partitions: topics.collect() }))
    });
    Ok(message!(Response {
        member_id: Some(requested.member_id),
        member_epoch: result.member_epoch,
        heartbeat_interval_ms: int_millis(result.heartbeat_interval),
        assignment
    }))
}

fn validate_heartbeat(client: &Client, header: &RequestHeader, requested: &Heartbeat) -> Result<(), ApiError> {
    client.authorize(Operation::Read, Resource::Group(requested.group_id.as_str()))?;
    let topics = requested.subscribed_topic_names.iter().flatten();
    topics.clone().try_for_each(|topic| client.authorize(Operation::Describe, Resource::Topic(topic.as_str())))?;
    let others =
        [&requested.instance_id, &requested.rack_id, &requested.subscribed_topic_regex, &requested.server_assignor];
    let names = topics.chain(others.into_iter().flatten()).chain([&requested.member_id]);
    let len = names.clone().map(KafkaString::len).sum::<usize>() + requested.group_id.len() + header.client_id.len();
    check_member_metadata_size(len, names)?;
    if requested.member_epoch == 0 || MAX_HEARTBEAT_BYTES_EXEMPT_FROM_MEMORY_LIMIT < len {
        client.server_context.group_member_memory.reserve_bytes(&client.engine().coordinator, len)?;
    }
    Ok(())
}

fn to_coordinator_heartbeat(client: &Client, header: &RequestHeader, requested: &Heartbeat) -> ConsumerHeartbeat {
    let partitions = requested.topic_partitions.as_ref().map(|topics| {
        let pairs =
            topics.iter().flat_map(|topic| topic.partitions.iter().map(|number| (*topic.topic_id.inner(), *number)));
        pairs.map(|(topic_id, partition)| TopicIdPartition { topic_id, partition }).collect()
    });
    ConsumerHeartbeat {
        member_id: requested.member_id.to_string(),
        member_epoch: requested.member_epoch,
        instance_id: to_optional_string(&requested.instance_id),
        rack_id: to_optional_string(&requested.rack_id),
        rebalance_timeout: (0 <= requested.rebalance_timeout_ms)
            .then(|| duration_from_millis(requested.rebalance_timeout_ms)),
        topics: requested
            .subscribed_topic_names
            .as_ref()
            .map(|topics| topics.iter().map(KafkaString::to_string).collect()),
        pattern: to_optional_string(&requested.subscribed_topic_regex),
        assignor: to_optional_string(&requested.server_assignor),
        owned_partitions: partitions,
        client_id: header.client_id.clone(),
        client_host: client.host(),
    }
}

/// Returns the id, name and partitions of each topic that the client may describe. A pattern subscription can also
/// match other topics.
fn group_partitions_by_topic(
    client: &Client,
    partitions: &SortedSet<TopicIdPartition>,
) -> impl Iterator<Item = (KafkaUuid, KafkaString, Vec<i32>)> {
    let mut topics = SortedMap::<_, Vec<_>>::new();
    for one in partitions {
        topics.entry(one.topic_id).or_default().push(one.partition);
    }
    topics.into_iter().filter_map(|(id, numbers)| {
        let id = KafkaUuid::from_uuid(id);
        Some((id, text(&**find_topic_by_id(client, Operation::Describe, id).ok()?.name()), numbers))
    })
}

pub(super) fn consumer_group_describe(
    client: &Client,
    request: wire::ConsumerGroupDescribeRequestData,
) -> Result<wire::ConsumerGroupDescribeResponseData, Disconnect> {
    let groups = check_count_and_deduplicate(request.group_ids, KafkaString::clone)?.into_iter().map(|group_id| {
        let group = describe(client, group_id.as_str()).unwrap_or_else(|ApiError { error_code, error_message }| {
            message!(described::DescribedGroup { error_code, error_message })
        });
        let authorized_operations =
            client.authorized_operations(Resource::Group(group_id.as_str()), request.include_authorized_operations);
        described::DescribedGroup { group_id, authorized_operations, ..group }
    });
    Ok(message!(wire::ConsumerGroupDescribeResponseData { groups: groups.collect() }))
}

fn describe(client: &Client, name: &str) -> Result<described::DescribedGroup, ApiError> {
    client.authorize(Operation::Describe, Resource::Group(name))?;
    let Some(GroupMembership::Modern(group)) = client.engine().coordinator.members(name)? else {
        return Err(ApiError::new(
            ErrorCode::GroupIdNotFound,
            format!("group {name} does not exist, or is not of type consumer"),
        ));
    };
    Ok(message!(described::DescribedGroup {
        group_state: text(group.state.to_string()),
        group_epoch: group.epoch,
        assignment_epoch: group.target_assignment_epoch,
        assignor_name: text(group.assignor),
        members: group.members.iter().map(|member| describe_member(client, member)).collect()
    }))
}

fn describe_member(client: &Client, member: &ConsumerMemberDescription) -> described::Member {
    let assignment = |partitions| {
        let topics = group_partitions_by_topic(client, partitions).map(|(topic_id, topic_name, partitions)| {
            message!(described::TopicPartitions { topic_id, topic_name, partitions })
        });
        message!(described::Assignment { topic_partitions: topics.collect() })
    };
    let description = &member.metadata;
    let topics = description.topics.iter().filter(|topic| client.can_see_topic(topic));
    message!(described::Member {
        member_id: text(&member.member_id),
        instance_id: description.instance_id.as_ref().map(text),
        rack_id: description.rack_id.as_ref().map(text),
        member_epoch: member.epoch.unwrap_or(STATIC_LEAVE_EPOCH),
        client_id: text(&description.client_id),
        client_host: text(&description.client_host),
        subscribed_topic_names: topics.map(text).collect(),
        subscribed_topic_regex: description.pattern.as_ref().map(text),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(&member.target_partitions),
        member_type: description.classic.is_none().into()
    })
}
