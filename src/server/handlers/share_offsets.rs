//! Handlers that describe, alter and delete the offsets of share groups (KIP-932, KIP-1226).

use super::metadata::{TopicLookup, find_topic, latest_leader_epoch};
use crate::collections::SortedMap;
use crate::error::ErrorKind;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, KafkaUuid, RequestHeader, check_count_and_deduplicate, check_item_count, message,
    text, wire,
};
use crate::types::TopicPartition;

pub(super) fn describe_share_group_offsets(
    client: &Client,
    header: &RequestHeader,
    request: wire::DescribeShareGroupOffsetsRequestData,
) -> Result<wire::DescribeShareGroupOffsetsResponseData, Disconnect> {
    check_item_count(
        request.groups.iter().flat_map(|group| group.topics.iter().flatten()).map(|topic| topic.partitions.len()),
    )?;
    let groups =
        check_count_and_deduplicate(request.groups, |group| group.group_id.clone())?.into_iter().map(|requested| {
            let (topics, ApiError { error_code, error_message }) =
                ApiError::split(describe(client, header, &requested));
            let group_id = requested.group_id;
            message!(wire::DescribeShareGroupOffsetsResponseGroup { group_id, topics, error_code, error_message })
        });
    Ok(message!(wire::DescribeShareGroupOffsetsResponseData { groups: groups.collect() }))
}

/// Describes one group's offsets. An unknown group, topic or partition has no offsets, which is not an error.
fn describe(
    client: &Client,
    header: &RequestHeader,
    requested: &wire::DescribeShareGroupOffsetsRequestGroup,
) -> Result<Vec<wire::DescribeShareGroupOffsetsResponseTopic>, ApiError> {
    client.authorize(Operation::Describe, Resource::Group(requested.group_id.as_str()))?;
    let known = match client.engine().share_groups.describe(requested.group_id.as_str()) {
        Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Vec::new(),
        group => group?.partitions,
    };
    let known: SortedMap<_, _> =
        known.iter().map(|one| ((one.partition.topic(), one.partition.partition()), one)).collect();
    let mut selected = SortedMap::<_, Vec<i32>>::new();
    for topic in requested.topics.iter().flatten() {
        selected.entry(topic.topic_name.as_str()).or_default().extend(&topic.partitions);
    }
    if requested.topics.is_none() {
        for (name, number) in known.keys() {
            selected.entry(name).or_default().push(*number);
        }
        selected.retain(|name, _| client.can_see_topic(name));
    }
    let topics = selected.into_iter().map(|(name, numbers)| {
        let error_code = ApiError::code_of(client.authorize(Operation::Describe, Resource::Topic(name)));
        let partitions = numbers.into_iter().map(|partition_index| {
            let found = known.get(&(name, partition_index)).copied().filter(|_| error_code == 0);
            let partition = found.and_then(|found| client.engine().topics.partition(&found.partition).ok());
            message!(wire::DescribeShareGroupOffsetsResponsePartition {
                partition_index,
                error_code,
                start_offset: found.map_or(-1, |found| found.start),
                leader_epoch: partition.map_or(-1, |partition| latest_leader_epoch(&partition)),
                lag: found.and_then(|found| found.backlog).filter(|_| 1 <= header.version).unwrap_or(-1)
            })
        });
        message!(wire::DescribeShareGroupOffsetsResponseTopic {
            topic_name: text(name),
            topic_id: topic_id_of(&find_topic(client, Operation::Describe, name)),
            partitions: partitions.collect()
        })
    });
    Ok(topics.collect())
}

pub(super) fn alter_share_group_offsets(
    client: &Client,
    request: wire::AlterShareGroupOffsetsRequestData,
) -> Result<wire::AlterShareGroupOffsetsResponseData, Disconnect> {
    check_item_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let (responses, ApiError { error_code, error_message }) = ApiError::split(alter(client, request));
    Ok(message!(wire::AlterShareGroupOffsetsResponseData { error_code, error_message, responses }))
}

/// Sets a group's start offsets, creating the group if necessary. Each offset is clamped to the log's range, because an
/// offset past the end would mark future records as finished.
fn alter(
    client: &Client,
    request: wire::AlterShareGroupOffsetsRequestData,
) -> Result<Vec<wire::AlterShareGroupOffsetsResponseTopic>, ApiError> {
    let (engine, group) = (client.engine(), request.group_id.as_str());
    client.authorize(Operation::Read, Resource::Group(group))?;
    let _permit = client.admit_group(group)?;
    let mut retained = Vec::new();
    let mut offsets: Vec<(TopicPartition, _)> = Vec::new();
    let topics = request.topics.into_iter().map(|requested| {
        let topic = find_topic(client, Operation::Read, requested.topic_name.as_str());
        let partitions = requested.partitions.iter().map(|requested| {
            let partition_index = requested.partition_index;
            let ApiError { error_code, error_message } = ApiError::from_result(topic.clone().and_then(|topic| {
                let partition = topic.partition(partition_index)?;
                retained.push(engine.share_groups.retain_for_reset(partition));
                let offset = requested.start_offset.max(partition.log_start()?).min(partition.high_watermark()?);
                offsets.push((partition.name().clone(), offset));
                Ok(())
            }));
            message!(wire::AlterShareGroupOffsetsResponsePartition { partition_index, error_code, error_message })
        });
        let (topic_name, topic_id, partitions) = (requested.topic_name, topic_id_of(&topic), partitions.collect());
        message!(wire::AlterShareGroupOffsetsResponseTopic { topic_name, topic_id, partitions })
    });
    let topics = topics.collect();
    match engine
        .coordinator
        .register_share_group(group)
        .and_then(|()| engine.share_groups.reset_start_offsets(group, &offsets))
    {
        Err(error) if matches!(error.kind(), ErrorKind::InconsistentGroupProtocol { .. }) => {
            Err(ApiError::new(ErrorCode::GroupIdNotFound, format!("{group} is not a share group")))
        }
        outcome => outcome.map(|()| topics).map_err(ApiError::from_coordinator),
    }
}

pub(super) fn delete_share_group_offsets(
    client: &Client,
    request: wire::DeleteShareGroupOffsetsRequestData,
) -> Result<wire::DeleteShareGroupOffsetsResponseData, Disconnect> {
    let (group, topics) =
        (request.group_id.as_str(), check_count_and_deduplicate(request.topics, |topic| topic.topic_name.clone())?);
    let deleted = topics.into_iter().map(|wire::DeleteShareGroupOffsetsRequestTopic { topic_name, .. }| {
        let topic = find_topic(client, Operation::Read, topic_name.as_str());
        if topic.is_ok() {
            client
                .engine()
                .share_groups
                .delete_offsets(group, topic_name.as_str())
                .map_err(ApiError::from_coordinator)?;
        }
        let (topic_id, ApiError { error_code, error_message }) = (topic_id_of(&topic), ApiError::from_result(topic));
        Ok(message!(wire::DeleteShareGroupOffsetsResponseTopic { topic_name, topic_id, error_code, error_message }))
    });
    let allowed = client.authorize(Operation::Delete, Resource::Group(group));
    let (responses, ApiError { error_code, error_message }) = ApiError::split(allowed.and_then(|()| deleted.collect()));
    Ok(message!(wire::DeleteShareGroupOffsetsResponseData { error_code, error_message, responses }))
}

fn topic_id_of(topic: &TopicLookup) -> KafkaUuid {
    KafkaUuid::from_uuid(topic.as_ref().map(|topic| topic.id()).unwrap_or_default())
}
