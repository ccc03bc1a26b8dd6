//! Handlers for the consumer group protocol, in which the coordinator assigns the partitions (KIP-848).

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::members::{check_member, leaving};
use super::metadata::find_topic_by_id;
use super::{millis, owned};
use crate::group::wire::{ConsumerHeartbeat, ConsumerMemberDescription, Members};
use crate::group::{GroupState, TopicIdPartition};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::{
    ConsumerGroupHeartbeatRequestData as Heartbeat, ConsumerGroupHeartbeatResponseData as Response,
    consumer_group_describe_response as described, consumer_group_heartbeat_response as assigned,
};
use crate::server::protocol::{
    Call, Disconnect, ErrorCode, KafkaString, KafkaUuid, Refused, check_count, distinct, text, wire,
};
use crate::topic::id_text;

/// The member epoch of a heartbeat that leaves the group. The next constant is the epoch of a static member that will
/// rejoin.
const LEAVES: i32 = -1;
const WILL_RETURN: i32 = -2;

/// A heartbeat from an existing member is accepted up to this size in bytes even if the memory for members is
/// exhausted.
const SILENT_MAX: usize = 1024;

pub(super) fn consumer_group_heartbeat(
    client: &Client,
    call: &Call,
    request: Heartbeat,
) -> Result<Response, Disconnect> {
    check_count(request.subscribed_topic_names.as_ref().map(Vec::len))?;
    check_count(request.topic_partitions.iter().flatten().map(|topic| topic.partitions.len()))?;
    let refused = |Refused { error_code, error_message }| Response { error_code, error_message, ..Default::default() };
    Ok(heartbeat(client, call, request).unwrap_or_else(refused))
}

fn heartbeat(client: &Client, call: &Call, mut asked: Heartbeat) -> Result<Response, Refused> {
    check(client, call, &asked)?;
    let (coordinator, group) = (&client.engine().coordinator, asked.group_id.as_str());
    if let member_epoch @ (LEAVES | WILL_RETURN) = asked.member_epoch {
        coordinator.leave_modern(group, &leaving(&asked.member_id, &asked.instance_id), member_epoch == WILL_RETURN)?;
        coordinator.settle(group)?;
        return Ok(Response { member_id: Some(asked.member_id), member_epoch, ..Default::default() });
    }
    if call.version == 0 && asked.member_epoch == 0 && asked.member_id.is_empty() {
        asked.member_id = text(id_text(Uuid::new_v4()));
    }
    let answer = coordinator.heartbeat_remote(group, &event(client, call, &asked))?;
    let assignment = answer.assignment.map(|partitions| {
        let topics = by_topic(client, &partitions).map(|(topic_id, _, partitions)| assigned::TopicPartitions {
            topic_id,
            partitions,
            ..Default::default()
        });
        Box::new(assigned::Assignment { topic_partitions: topics.collect(), ..Default::default() })
    });
    Ok(Response {
        member_id: Some(asked.member_id),
        member_epoch: answer.member_epoch,
        heartbeat_interval_ms: i32::try_from(answer.heartbeat_interval.as_millis()).unwrap_or(i32::MAX),
        assignment,
        ..Default::default()
    })
}

fn check(client: &Client, call: &Call, asked: &Heartbeat) -> Result<(), Refused> {
    client.check(Operation::Read, Resource::Group(asked.group_id.as_str()))?;
    let topics = asked.subscribed_topic_names.iter().flatten();
    topics.clone().try_for_each(|topic| client.check(Operation::Describe, Resource::Topic(topic.as_str())))?;
    let others = [&asked.instance_id, &asked.rack_id, &asked.subscribed_topic_regex, &asked.server_assignor];
    let names = topics.chain(others.into_iter().flatten()).chain([&asked.member_id]);
    let len = names.clone().map(KafkaString::len).sum::<usize>() + asked.group_id.len() + call.client_id.len();
    check_member(len, names)?;
    if asked.member_epoch == 0 || SILENT_MAX < len {
        client.node.member_memory.take(&client.engine().coordinator, len)?;
    }
    Ok(())
}

fn event(client: &Client, call: &Call, asked: &Heartbeat) -> ConsumerHeartbeat {
    let partitions = asked.topic_partitions.as_ref().map(|topics| {
        let pairs =
            topics.iter().flat_map(|topic| topic.partitions.iter().map(|number| (*topic.topic_id.inner(), *number)));
        pairs.map(|(topic_id, partition)| TopicIdPartition { topic_id, partition }).collect()
    });
    ConsumerHeartbeat {
        member_id: asked.member_id.to_string(),
        member_epoch: asked.member_epoch,
        instance_id: owned(&asked.instance_id),
        rack_id: owned(&asked.rack_id),
        rebalance_timeout: (0 <= asked.rebalance_timeout_ms).then(|| millis(asked.rebalance_timeout_ms)),
        topics: asked.subscribed_topic_names.as_ref().map(|topics| topics.iter().map(KafkaString::to_string).collect()),
        pattern: owned(&asked.subscribed_topic_regex),
        assignor: owned(&asked.server_assignor),
        owned: partitions,
        client_id: call.client_id.clone(),
        client_host: client.host(),
    }
}

/// Returns the id, name and partitions of each topic that the client may describe. A pattern subscription can also
/// match other topics.
fn by_topic(
    client: &Client,
    partitions: &BTreeSet<TopicIdPartition>,
) -> impl Iterator<Item = (KafkaUuid, KafkaString, Vec<i32>)> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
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
    _: &Call,
    request: wire::ConsumerGroupDescribeRequestData,
) -> Result<wire::ConsumerGroupDescribeResponseData, Disconnect> {
    let groups = distinct(request.group_ids, KafkaString::clone)?.into_iter().map(|group_id| {
        let group = describe(client, group_id.as_str()).unwrap_or_else(|Refused { error_code, error_message }| {
            described::DescribedGroup { error_code, error_message, ..Default::default() }
        });
        let authorized_operations =
            client.operations(Resource::Group(group_id.as_str()), request.include_authorized_operations);
        described::DescribedGroup { group_id, authorized_operations, ..group }
    });
    Ok(wire::ConsumerGroupDescribeResponseData { groups: groups.collect(), ..Default::default() })
}

fn describe(client: &Client, name: &str) -> Result<described::DescribedGroup, Refused> {
    client.check(Operation::Describe, Resource::Group(name))?;
    let Some(Members::Modern(group)) = client.engine().coordinator.members(name) else {
        return Err(Refused::new(
            ErrorCode::GroupIdNotFound,
            format!("group {name} does not exist, or is not of type consumer"),
        ));
    };
    Ok(described::DescribedGroup {
        group_state: text(GroupState::from(group.state).to_string()),
        group_epoch: group.epoch,
        assignment_epoch: group.target_epoch,
        assignor_name: text(group.assignor),
        members: group.members.iter().map(|member| describe_member(client, member)).collect(),
        ..Default::default()
    })
}

fn describe_member(client: &Client, member: &ConsumerMemberDescription) -> described::Member {
    let assignment = |partitions| {
        let topics = by_topic(client, partitions).map(|(topic_id, topic_name, partitions)| {
            described::TopicPartitions { topic_id, topic_name, partitions, ..Default::default() }
        });
        described::Assignment { topic_partitions: topics.collect(), ..Default::default() }
    };
    let said = &member.description;
    let topics = said.topics.iter().filter(|topic| client.may(Operation::Describe, Resource::Topic(topic)));
    described::Member {
        member_id: text(&member.member_id),
        instance_id: said.instance_id.as_ref().map(text),
        rack_id: said.rack_id.as_ref().map(text),
        member_epoch: member.epoch.unwrap_or(WILL_RETURN),
        client_id: text(&said.client_id),
        client_host: text(&said.client_host),
        subscribed_topic_names: topics.map(text).collect(),
        subscribed_topic_regex: said.pattern.as_ref().map(text),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(&member.target),
        member_type: said.classic.is_none().into(),
        ..Default::default()
    }
}
