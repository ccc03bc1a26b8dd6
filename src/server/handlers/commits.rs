//! Handlers for committed offsets: `OffsetCommit`, `OffsetFetch` and `OffsetDelete`.

use std::collections::{BTreeSet, HashSet};

use super::members::identity;
use super::metadata::{FoundTopic, find_topic};
use super::offsets::partition_in_epoch;
use super::{LARGE, Request, Underway};
use crate::client::OffsetAndMetadata;
use crate::error::ErrorKind;
use crate::group::Refusal;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{Call, Disconnect, ErrorCode, KafkaString, Refused, check_count, distinct, text, wire};
use crate::server::threads::Lane;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// The first `OffsetFetch` version that can name several groups.
const MANY_GROUPS: i16 = 8;

/// Maximum bytes of group ids that one request may write. Each committed offset is a record that repeats the id.
const REPEATED_ID_MAX: usize = 4 << 20;

/// Maximum bytes of offset metadata in a response that may be built concurrently with others.
const USUAL_METADATA_MAX: usize = 1 << 20;

/// Commits offsets, and responds once they are as durable as the broker's settings require.
pub(super) fn offset_commit(
    client: &Client,
    call: &Call,
    request: wire::OffsetCommitRequestData,
) -> Result<wire::OffsetCommitResponseData, Disconnect> {
    check_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let allowed = client.check(Operation::Read, Resource::Group(request.group_id.as_str()));
    let mut offsets = Vec::new();
    let topics = request.topics.iter().map(|asked| {
        let topic = allowed.clone().and_then(|()| find_topic(client, Operation::Read, asked.name.as_str()));
        let partitions = asked.partitions.iter().map(|asked| {
            let offset = OffsetAndMetadata::new(asked.committed_offset).with_leader_epoch(asked.committed_leader_epoch);
            let checked = to_commit(client, &topic, asked.partition_index, offset, &asked.committed_metadata);
            let error_code = Refused::of(checked.map(|offset| offsets.push(offset))).error_code;
            wire::OffsetCommitResponsePartition {
                partition_index: asked.partition_index,
                error_code,
                ..Default::default()
            }
        });
        wire::OffsetCommitResponseTopic {
            name: asked.name.clone(),
            partitions: partitions.collect(),
            ..Default::default()
        }
    });
    let mut topics: Vec<_> = topics.collect();
    if !offsets.is_empty() {
        let error_code = Refused::of(commit(client, call, &request, &offsets)).error_code;
        let passed =
            topics.iter_mut().flat_map(|topic| &mut topic.partitions).filter(|partition| partition.error_code == 0);
        for partition in passed {
            partition.error_code = error_code;
        }
    }
    Ok(wire::OffsetCommitResponseData { topics, ..Default::default() })
}

/// Validates the commit of one partition. A failure does not affect the request's other partitions.
pub(super) fn to_commit(
    client: &Client,
    topic: &FoundTopic,
    number: i32,
    offset: OffsetAndMetadata,
    metadata: &Option<KafkaString>,
) -> Result<(TopicPartition, OffsetAndMetadata), Refused> {
    let (partition, metadata) =
        (partition_in_epoch(topic, number, -1)?, metadata.as_ref().map_or("", KafkaString::as_str));
    if client.engine().config.get_offset_metadata_max_bytes() < metadata.len() {
        return Err(ErrorCode::OffsetMetadataTooLarge.into());
    }
    Ok((partition.name().clone(), offset.with_metadata(metadata)))
}

pub(super) fn check_commit_size(group: &str, count: usize) -> Result<(), Refused> {
    if group.len() * count <= REPEATED_ID_MAX { Ok(()) } else { Err(ErrorCode::InvalidCommitOffsetSize.into()) }
}

fn commit(
    client: &Client,
    call: &Call,
    request: &wire::OffsetCommitRequestData,
    offsets: &[(TopicPartition, OffsetAndMetadata)],
) -> Result<(), Refused> {
    let group = request.group_id.as_str();
    check_commit_size(group, offsets.len())?;
    let member = identity(&request.member_id, &request.group_instance_id, request.generation_id_or_member_epoch);
    match client.engine().coordinator.commit_remote(group, &member, offsets) {
        // Follows Kafka's `OffsetMetadataManager.validateOffsetCommit`.
        Err(Refusal::GroupIdNotFound) if call.version < 9 => Err(ErrorCode::IllegalGeneration.into()),
        outcome => Ok(outcome?),
    }
}

/// Handles `OffsetFetch`. A request whose response may be large runs in the queue for large responses.
pub(super) fn offset_fetch(request: Request<'_>) -> Result<Underway, Disconnect> {
    let is_usual = request.body.len() <= LARGE && {
        let len_max = request.client.engine().config.get_offset_metadata_max_bytes();
        named_partitions(&request.call, &request.decode()?)
            .is_some_and(|count| count.saturating_mul(len_max) <= USUAL_METADATA_MAX)
    };
    request.on(if is_usual { Lane::Members } else { Lane::Reports }, fetch_offsets)
}

/// Returns the number of partitions that a request names, or `None` if it requests all partitions of a group.
fn named_partitions(call: &Call, asked: &wire::OffsetFetchRequestData) -> Option<usize> {
    if call.version < MANY_GROUPS {
        return Some(asked.topics.as_ref()?.iter().map(|topic| topic.partition_indexes.len()).sum());
    }
    let of_group = |group: &wire::OffsetFetchRequestGroup| {
        Some(group.topics.as_ref()?.iter().map(|topic| topic.partition_indexes.len()).sum::<usize>())
    };
    asked.groups.iter().map(of_group).sum()
}

fn fetch_offsets(
    client: &Client,
    call: &Call,
    mut request: wire::OffsetFetchRequestData,
) -> Result<wire::OffsetFetchResponseData, Disconnect> {
    if call.version < MANY_GROUPS {
        let topic = |wire::OffsetFetchRequestTopic { name, partition_indexes, .. }| wire::OffsetFetchRequestTopics {
            name,
            partition_indexes,
            ..Default::default()
        };
        let topics = request.topics.map(|topics| topics.into_iter().map(topic).collect());
        request.groups =
            vec![wire::OffsetFetchRequestGroup { group_id: request.group_id, topics, ..Default::default() }];
    }
    let asked = distinct(request.groups, |group| group.group_id.clone())?;
    check_count(
        asked.iter().flat_map(|group| group.topics.iter().flatten()).map(|topic| topic.partition_indexes.len()),
    )?;
    let mut groups = asked.iter().map(|group| fetch_group(client, group, request.require_stable));
    if MANY_GROUPS <= call.version {
        return Ok(wire::OffsetFetchResponseData { groups: groups.collect(), ..Default::default() });
    }
    Ok(in_old_form(groups.next().unwrap_or_default()))
}

fn fetch_group(
    client: &Client,
    asked: &wire::OffsetFetchRequestGroup,
    requires_stable: bool,
) -> wire::OffsetFetchResponseGroup {
    let (coordinator, group) = (&client.engine().coordinator, asked.group_id.as_str());
    let allowed = client.check(Operation::Describe, Resource::Group(group)).and_then(|()| {
        let member_id = asked.member_id.as_ref().filter(|id| !id.is_empty());
        Ok(member_id.map_or(Ok(()), |id| coordinator.check_fetch(group, &identity(id, &None, asked.member_epoch)))?)
    });
    let partitions = if allowed.is_ok() || asked.topics.is_some() { partitions_of(client, asked) } else { Vec::new() };
    let unstable = if requires_stable { coordinator.unstable(group) } else { HashSet::new() };
    let mut committed =
        allowed.and_then(|()| coordinator.committed(group, &partitions).map_err(Refused::by_coordinator));
    let mut offsets = committed.as_mut().map(std::mem::take).unwrap_or_default().into_iter();
    let outcome = committed.map(drop);
    let topics = partitions.chunk_by(|a, b| a.topic() == b.topic()).map(|partitions| {
        let name = partitions[0].topic();
        let error_code =
            Refused::of(outcome.clone().and(client.check(Operation::Describe, Resource::Topic(name)))).error_code;
        let partitions = partitions.iter().map(|partition| {
            let is_unstable = error_code == 0 && unstable.contains(partition);
            let error_code = if is_unstable { ErrorCode::UnstableOffsetCommit.code() } else { error_code };
            let offset =
                offsets.next().flatten().filter(|_| error_code == 0).unwrap_or_else(|| OffsetAndMetadata::new(-1));
            wire::OffsetFetchResponsePartitions {
                partition_index: partition.partition(),
                committed_offset: offset.offset(),
                committed_leader_epoch: offset.leader_epoch().unwrap_or(-1),
                metadata: Some(text(offset.metadata())),
                error_code,
                ..Default::default()
            }
        });
        wire::OffsetFetchResponseTopics { name: text(name), partitions: partitions.collect(), ..Default::default() }
    });
    let (group_id, topics) = (asked.group_id.clone(), topics.collect());
    wire::OffsetFetchResponseGroup {
        group_id,
        topics,
        error_code: Refused::of(outcome).error_code,
        ..Default::default()
    }
}

/// Returns the requested partitions without duplicates. If none are named, returns all partitions with a commit that
/// the client may describe.
fn partitions_of(client: &Client, asked: &wire::OffsetFetchRequestGroup) -> Vec<TopicPartition> {
    let Some(topics) = &asked.topics else {
        let mut all = client.engine().coordinator.committed_partitions(asked.group_id.as_str());
        all.retain(|partition| client.may(Operation::Describe, Resource::Topic(partition.topic())));
        return all;
    };
    let named = topics.iter().flat_map(|topic| {
        // Truncate the name, because it is compared once per partition and no valid topic name is longer.
        let name: Arc<str> = topic.name.as_str().chars().take(255).collect::<String>().into();
        topic.partition_indexes.iter().map(move |number| TopicPartition::new(Arc::clone(&name), *number))
    });
    let mut seen = BTreeSet::new();
    named.filter(|partition| seen.insert(partition.clone())).collect()
}

fn in_old_form(group: wire::OffsetFetchResponseGroup) -> wire::OffsetFetchResponseData {
    let topics = group.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| wire::OffsetFetchResponsePartition {
            partition_index: partition.partition_index,
            committed_offset: partition.committed_offset,
            committed_leader_epoch: partition.committed_leader_epoch,
            metadata: partition.metadata,
            error_code: partition.error_code,
            ..Default::default()
        });
        wire::OffsetFetchResponseTopic { name: topic.name, partitions: partitions.collect(), ..Default::default() }
    });
    wire::OffsetFetchResponseData { topics: topics.collect(), error_code: group.error_code, ..Default::default() }
}

pub(super) fn offset_delete(
    client: &Client,
    _: &Call,
    request: wire::OffsetDeleteRequestData,
) -> Result<wire::OffsetDeleteResponseData, Disconnect> {
    check_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let group = request.group_id.as_str();
    let deleted = client.check(Operation::Delete, Resource::Group(group)).and_then(|()| {
        check_commit_size(group, request.topics.iter().map(|topic| topic.partitions.len()).sum())?;
        request.topics.iter().map(|topic| delete_offsets(client, group, topic)).collect()
    });
    Ok(match deleted {
        Ok(topics) => wire::OffsetDeleteResponseData { topics, ..Default::default() },
        Err(Refused { error_code, .. }) => wire::OffsetDeleteResponseData { error_code, ..Default::default() },
    })
}

/// Deletes a group's offsets for one topic. A returned error applies to the whole group.
fn delete_offsets(
    client: &Client,
    group: &str,
    asked: &wire::OffsetDeleteRequestTopic,
) -> Result<wire::OffsetDeleteResponseTopic, Refused> {
    let topic = find_topic(client, Operation::Read, asked.name.as_str());
    let find = |asked: &wire::OffsetDeleteRequestPartition| partition_in_epoch(&topic, asked.partition_index, -1);
    let names: Vec<_> = asked.partitions.iter().flat_map(find).map(|partition| partition.name().clone()).collect();
    let deleted = match client.engine().coordinator.delete_offsets(group, &names) {
        Err(error) if matches!(error.kind(), ErrorKind::GroupSubscribedToTopic { .. }) => Err(Refused::from(error)),
        outcome => Ok(outcome.map_err(Refused::by_coordinator)?),
    };
    let partitions = asked.partitions.iter().map(|asked| wire::OffsetDeleteResponsePartition {
        partition_index: asked.partition_index,
        error_code: Refused::of(find(asked).and(deleted.clone())).error_code,
        ..Default::default()
    });
    Ok(wire::OffsetDeleteResponseTopic {
        name: asked.name.clone(),
        partitions: partitions.collect(),
        ..Default::default()
    })
}
