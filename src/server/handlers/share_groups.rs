//! Handlers for share group membership (KIP-932).

use std::time::Duration;

use super::metadata::find_topic;
use super::owned;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::{
    ShareGroupHeartbeatRequestData as HeartbeatRequest, ShareGroupHeartbeatResponseData as Response,
    share_group_describe_response as described, share_group_heartbeat_response as assigned,
};
use crate::server::protocol::{
    Call, Disconnect, ErrorCode, KafkaString, KafkaUuid, Refused, check_count, distinct, text, wire,
};
use crate::share::wire::{DescribedMember, Heartbeat, MemberName};

/// Maximum length of a member id in bytes. Kafka's clients use 22.
const MEMBER_ID_LEN_MAX: usize = 255;

pub(super) fn share_group_heartbeat(
    client: &Client,
    call: &Call,
    request: HeartbeatRequest,
) -> Result<Response, Disconnect> {
    check_count(request.subscribed_topic_names.as_ref().map(Vec::len))?;
    let refused = |Refused { error_code, error_message }| Response { error_code, error_message, ..Default::default() };
    Ok(heartbeat(client, call, request).unwrap_or_else(refused))
}

fn heartbeat(client: &Client, call: &Call, asked: HeartbeatRequest) -> Result<Response, Refused> {
    let name = member_name(client, asked.group_id.as_str(), asked.member_id.as_str())?;
    let topics = asked.subscribed_topic_names.map(|topics| Vec::from_iter(topics.iter().map(KafkaString::to_string)));
    topics.iter().flatten().try_for_each(|topic| client.check(Operation::Describe, Resource::Topic(topic)))?;
    let answer = client.node.share_members.heartbeat(Heartbeat {
        name,
        epoch: asked.member_epoch,
        topics,
        rack: owned(&asked.rack_id),
        client_id: call.client_id.clone(),
        host: client.host(),
    })?;
    let assignment = answer.assignment.map(|topics| {
        let topics = topics.into_iter().map(|(id, count)| assigned::TopicPartitions {
            topic_id: KafkaUuid::from_uuid(id),
            partitions: (0..count).collect(),
            ..Default::default()
        });
        Box::new(assigned::Assignment { topic_partitions: topics.collect(), ..Default::default() })
    });
    Ok(Response {
        member_id: Some(asked.member_id),
        member_epoch: answer.epoch,
        heartbeat_interval_ms: in_millis(answer.interval),
        assignment,
        ..Default::default()
    })
}

/// Authorizes access to the group, validates the member id, and returns both as a member name.
pub(super) fn member_name(client: &Client, group: &str, id: &str) -> Result<MemberName, Refused> {
    client.check(Operation::Read, Resource::Group(group))?;
    if id.is_empty() || MEMBER_ID_LEN_MAX < id.len() {
        return Err(Refused::new(
            ErrorCode::InvalidRequest,
            format!("a member id must have 1 to {MEMBER_ID_LEN_MAX} bytes"),
        ));
    }
    Ok(MemberName { group: group.to_owned(), id: id.to_owned() })
}

pub(super) fn in_millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

pub(super) fn share_group_describe(
    client: &Client,
    _: &Call,
    request: wire::ShareGroupDescribeRequestData,
) -> Result<wire::ShareGroupDescribeResponseData, Disconnect> {
    let groups = distinct(request.group_ids, KafkaString::clone)?.into_iter().map(|group_id| {
        let group = describe(client, group_id.as_str()).unwrap_or_else(|Refused { error_code, error_message }| {
            described::DescribedGroup { error_code, error_message, ..Default::default() }
        });
        let authorized_operations =
            client.operations(Resource::Group(group_id.as_str()), request.include_authorized_operations);
        described::DescribedGroup { group_id, authorized_operations, ..group }
    });
    Ok(wire::ShareGroupDescribeResponseData { groups: groups.collect(), ..Default::default() })
}

fn describe(client: &Client, name: &str) -> Result<described::DescribedGroup, Refused> {
    client.check(Operation::Describe, Resource::Group(name))?;
    let members = client.node.share_members.describe(name)?;
    // No member's assignment depends on another's, so the group needs no epoch of its own.
    let epoch = members.iter().map(|member| member.epoch).max().unwrap_or(1);
    Ok(described::DescribedGroup {
        group_state: text(client.engine().shares.state(name).to_string()),
        group_epoch: epoch,
        assignment_epoch: epoch,
        assignor_name: text("simple"),
        members: members.into_iter().map(|member| describe_member(client, member)).collect(),
        ..Default::default()
    })
}

fn describe_member(client: &Client, member: DescribedMember) -> described::Member {
    let names =
        member.topics.iter().map(|name| &**name).filter(|name| client.may(Operation::Describe, Resource::Topic(name)));
    let topics = names.clone().filter_map(|name| find_topic(client, Operation::Describe, name).ok());
    let topics = topics.map(|topic| described::TopicPartitions {
        topic_id: KafkaUuid::from_uuid(topic.id()),
        topic_name: text(&**topic.name()),
        partitions: (0..topic.partition_count()).collect(),
        ..Default::default()
    });
    described::Member {
        member_id: text(member.id),
        rack_id: member.rack.map(text),
        member_epoch: member.epoch,
        client_id: text(member.client_id),
        client_host: text(member.host),
        subscribed_topic_names: names.map(text).collect(),
        assignment: described::Assignment { topic_partitions: topics.collect(), ..Default::default() },
        ..Default::default()
    }
}
