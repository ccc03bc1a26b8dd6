//! Handlers for share group membership (KIP-932).

use super::metadata::find_topic;
use super::to_optional_string;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::{
    ShareGroupHeartbeatRequestData as HeartbeatRequest, ShareGroupHeartbeatResponseData as Response,
    share_group_describe_response as described, share_group_heartbeat_response as assigned,
};
use crate::server::protocol::{
    ApiError, Disconnect, KafkaString, KafkaUuid, RequestHeader, check_count_and_deduplicate, check_item_count,
    message, text, wire,
};
use crate::server::threads::WorkQueue;
use crate::share::wire::{DescribedMember, Heartbeat, MemberKey};
use crate::types::int_millis;

/// Maximum length of a member id in bytes. Kafka's clients use 22.
const MAX_MEMBER_ID_BYTES: usize = 255;

pub(super) fn share_group_heartbeat(
    client: &Client,
    header: &RequestHeader,
    request: HeartbeatRequest,
) -> Result<Response, Disconnect> {
    check_item_count(request.subscribed_topic_names.as_ref().map(Vec::len))?;
    let error_response = |ApiError { error_code, error_message }| message!(Response { error_code, error_message });
    Ok(heartbeat(client, header, request).unwrap_or_else(error_response))
}

fn heartbeat(client: &Client, header: &RequestHeader, requested: HeartbeatRequest) -> Result<Response, ApiError> {
    let name = member_key(client, requested.group_id.as_str(), requested.member_id.as_str())?;
    let topics =
        requested.subscribed_topic_names.map(|topics| Vec::from_iter(topics.iter().map(KafkaString::to_string)));
    topics.iter().flatten().try_for_each(|topic| client.authorize(Operation::Describe, Resource::Topic(topic)))?;
    let _permit = (requested.member_epoch == 0).then(|| client.admit_group(&name.group)).transpose()?;
    let (context, members) = (&client.server_context, &client.server_context.share_group_members);
    let _decompressing = (topics.is_some() && members.subscribing_reads_records(&name.group))
        .then(|| context.work_queues.enter_blocking(WorkQueue::Decompression));
    let result = members.heartbeat(Heartbeat {
        member_key: name,
        epoch: requested.member_epoch,
        topics,
        rack: to_optional_string(&requested.rack_id),
        client_id: header.client_id.clone(),
        host: client.host(),
    })?;
    let assignment = result.assignment.map(|topics| {
        let topics = topics.into_iter().map(|(id, count)| assigned::TopicPartitions {
            topic_id: KafkaUuid::from_uuid(id),
            partitions: (0..count).collect(),
            ..Default::default()
        });
        Box::new(message!(assigned::Assignment { topic_partitions: topics.collect() }))
    });
    Ok(message!(Response {
        member_id: Some(requested.member_id),
        member_epoch: result.epoch,
        heartbeat_interval_ms: int_millis(result.interval),
        assignment
    }))
}

/// Authorizes access to the group, validates the member id, and returns both as a member key.
pub(super) fn member_key(client: &Client, group: &str, id: &str) -> Result<MemberKey, ApiError> {
    client.authorize(Operation::Read, Resource::Group(group))?;
    if id.is_empty() || MAX_MEMBER_ID_BYTES < id.len() {
        return Err(ApiError::invalid_request(format!("a member id must have 1 to {MAX_MEMBER_ID_BYTES} bytes")));
    }
    Ok(MemberKey { group: group.to_owned(), id: id.to_owned() })
}

pub(super) fn share_group_describe(
    client: &Client,
    request: wire::ShareGroupDescribeRequestData,
) -> Result<wire::ShareGroupDescribeResponseData, Disconnect> {
    let groups = check_count_and_deduplicate(request.group_ids, KafkaString::clone)?.into_iter().map(|group_id| {
        let group = describe(client, group_id.as_str()).unwrap_or_else(|ApiError { error_code, error_message }| {
            message!(described::DescribedGroup { error_code, error_message })
        });
        let authorized_operations =
            client.authorized_operations(Resource::Group(group_id.as_str()), request.include_authorized_operations);
        described::DescribedGroup { group_id, authorized_operations, ..group }
    });
    Ok(message!(wire::ShareGroupDescribeResponseData { groups: groups.collect() }))
}

fn describe(client: &Client, name: &str) -> Result<described::DescribedGroup, ApiError> {
    client.authorize(Operation::Describe, Resource::Group(name))?;
    let members = client.server_context.share_group_members.describe(name)?;
    // Report the highest member epoch as the group epoch. The server keeps no group epoch, because each member's
    // assignment is independent of the other members.
    let epoch = members.iter().map(|member| member.epoch).max().unwrap_or(1);
    Ok(message!(described::DescribedGroup {
        group_state: text(client.engine().share_groups.state(name).to_string()),
        group_epoch: epoch,
        assignment_epoch: epoch,
        assignor_name: text("simple"),
        members: members.into_iter().map(|member| describe_member(client, member)).collect()
    }))
}

fn describe_member(client: &Client, member: DescribedMember) -> described::Member {
    let names = member.topics.iter().map(|name| &**name).filter(|name| client.can_see_topic(name));
    let topics = names.clone().filter_map(|name| find_topic(client, Operation::Describe, name).ok());
    let topics = topics.map(|topic| described::TopicPartitions {
        topic_id: KafkaUuid::from_uuid(topic.id()),
        topic_name: text(&**topic.name()),
        partitions: (0..topic.partition_count()).collect(),
        ..Default::default()
    });
    message!(described::Member {
        member_id: text(member.id),
        rack_id: member.rack.map(text),
        member_epoch: member.epoch,
        client_id: text(member.client_id),
        client_host: text(member.host),
        subscribed_topic_names: names.map(text).collect(),
        assignment: message!(described::Assignment { topic_partitions: topics.collect() })
    })
}
