//! Handlers for committed offsets: `OffsetCommit`, `OffsetFetch` and `OffsetDelete`.

use std::collections::HashSet;

use super::members::member_identity;
use super::metadata::{TopicLookup, find_topic};
use super::offsets::find_partition;
use super::{LARGE_REQUEST_BYTES, Request, ResponseFuture};
use crate::client_types::OffsetAndMetadata;
use crate::collections::SortedSet;
use crate::error::ErrorKind;
use crate::group::GroupError;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, KafkaString, RequestHeader, check_count_and_deduplicate, check_item_count,
    check_partition_count, message, text, wire,
};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// The first `OffsetFetch` version that can name several groups.
const FIRST_MULTI_GROUP_OFFSET_FETCH_VERSION: i16 = 8;

/// The limit on the group id's length multiplied by the number of offsets in one commit request. Each committed offset
/// is stored as a record that repeats the group id.
const MAX_GROUP_ID_BYTES_WRITTEN_PER_COMMIT: usize = 4 << 20;

/// If the offset metadata in an `OffsetFetch` response cannot exceed this many bytes, the response may be built
/// concurrently with others. Larger responses are built one at a time.
const MAX_METADATA_BYTES_FOR_CONCURRENT_FETCH: usize = 1 << 20;

/// Commits offsets, and responds once they are as durable as the broker's settings require.
pub(super) fn offset_commit(
    client: &Client,
    header: &RequestHeader,
    request: wire::OffsetCommitRequestData,
) -> Result<wire::OffsetCommitResponseData, Disconnect> {
    check_partition_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let group = request.group_id.as_str();
    let allowed = client.authorize(Operation::Read, Resource::Group(group));
    let topics =
        commit_topics(client, group, &allowed, &request.topics, &|offsets| commit(client, header, &request, offsets));
    Ok(message!(wire::OffsetCommitResponseData { topics }))
}

/// Stores the validated offsets of a request.
type StoreOffsets<'a> = dyn Fn(&[(TopicPartition, OffsetAndMetadata)]) -> Result<(), ApiError> + 'a;

/// Validates each requested offset, passes the valid ones to `store`, and returns the result for each partition.
pub(super) fn commit_topics(
    client: &Client,
    group: &str,
    allowed: &Result<(), ApiError>,
    requested: &[wire::OffsetCommitRequestTopic],
    store: &StoreOffsets<'_>,
) -> Vec<wire::OffsetCommitResponseTopic> {
    let mut offsets = Vec::new();
    let topics = requested.iter().map(|requested| {
        let topic = allowed.clone().and_then(|()| find_topic(client, Operation::Read, requested.name.as_str()));
        let partitions = requested.partitions.iter().map(|requested| {
            let checked = validate_partition_commit(client, &topic, requested);
            let error_code = ApiError::code_of(checked.map(|offset| offsets.push(offset)));
            message!(wire::OffsetCommitResponsePartition { partition_index: requested.partition_index, error_code })
        });
        message!(wire::OffsetCommitResponseTopic { name: requested.name.clone(), partitions: partitions.collect() })
    });
    let mut topics: Vec<_> = topics.collect();
    let error_codes =
        topics.iter_mut().flat_map(|topic| &mut topic.partitions).map(|partition| &mut partition.error_code);
    // An oversized commit is rejected as a whole, and must not take the space of other commits meanwhile.
    let _permit =
        check_commit_size(group, offsets.len()).map(|()| client.admit_offsets(group, &mut offsets, error_codes));
    if !offsets.is_empty() {
        let error_code = ApiError::code_of(check_commit_size(group, offsets.len()).and_then(|()| store(&offsets)));
        let passed =
            topics.iter_mut().flat_map(|topic| &mut topic.partitions).filter(|partition| partition.error_code == 0);
        for partition in passed {
            partition.error_code = error_code;
        }
    }
    topics
}

/// Validates the commit of one partition. A failure does not affect the request's other partitions.
fn validate_partition_commit(
    client: &Client,
    topic: &TopicLookup,
    requested: &wire::OffsetCommitRequestPartition,
) -> Result<(TopicPartition, OffsetAndMetadata), ApiError> {
    let partition = find_partition(topic, requested.partition_index)?;
    let offset = OffsetAndMetadata::new(requested.committed_offset).with_leader_epoch(requested.committed_leader_epoch);
    let metadata = requested.committed_metadata.as_ref().map_or("", KafkaString::as_str);
    if client.engine().config.get_offset_metadata_max_bytes() < metadata.len() {
        return Err(ErrorCode::OffsetMetadataTooLarge.into());
    }
    Ok((partition.name().clone(), offset.with_metadata(metadata)))
}

fn check_commit_size(group: &str, count: usize) -> Result<(), ApiError> {
    if group.len() * count <= MAX_GROUP_ID_BYTES_WRITTEN_PER_COMMIT {
        Ok(())
    } else {
        Err(ErrorCode::InvalidCommitOffsetSize.into())
    }
}

fn commit(
    client: &Client,
    header: &RequestHeader,
    request: &wire::OffsetCommitRequestData,
    offsets: &[(TopicPartition, OffsetAndMetadata)],
) -> Result<(), ApiError> {
    let group = request.group_id.as_str();
    let _permit = client.admit_group(group)?;
    let member = member_identity(&request.member_id, &request.group_instance_id, request.generation_id_or_member_epoch);
    match client.engine().coordinator.commit_remote(group, &member, offsets) {
        // Follows Kafka's `OffsetMetadataManager.validateOffsetCommit`.
        Err(GroupError::GroupIdNotFound) if header.version < 9 => Err(ErrorCode::IllegalGeneration.into()),
        outcome => Ok(outcome?),
    }
}

/// Handles `OffsetFetch`. A request whose response may be large runs in the queue for large responses.
pub(super) fn offset_fetch(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let is_small = request.body.len() <= LARGE_REQUEST_BYTES && {
        let len_max = request.client.engine().config.get_offset_metadata_max_bytes();
        requested_partition_count(&requested_groups(&request.header, request.decode()?))
            .is_some_and(|count| count.saturating_mul(len_max) <= MAX_METADATA_BYTES_FOR_CONCURRENT_FETCH)
    };
    request
        .handle_with_header(if is_small { WorkQueue::Coordination } else { WorkQueue::LargeResponses }, fetch_offsets)
}

/// Returns the number of partitions that a request names, or `None` if it requests all partitions of a group.
fn requested_partition_count(groups: &[wire::OffsetFetchRequestGroup]) -> Option<usize> {
    groups
        .iter()
        .map(|group| Some(group.topics.as_ref()?.iter().map(|topic| topic.partition_indexes.len()).sum::<usize>()))
        .sum()
}

/// Returns the groups of a request in the form of the versions that can name several.
fn requested_groups(
    header: &RequestHeader,
    request: wire::OffsetFetchRequestData,
) -> Vec<wire::OffsetFetchRequestGroup> {
    if FIRST_MULTI_GROUP_OFFSET_FETCH_VERSION <= header.version {
        return request.groups;
    }
    let topic = |wire::OffsetFetchRequestTopic { name, partition_indexes, .. }| {
        message!(wire::OffsetFetchRequestTopics { name, partition_indexes })
    };
    let topics = request.topics.map(|topics| topics.into_iter().map(topic).collect());
    vec![message!(wire::OffsetFetchRequestGroup { group_id: request.group_id, topics })]
}

fn fetch_offsets(
    client: &Client,
    header: &RequestHeader,
    request: wire::OffsetFetchRequestData,
) -> Result<wire::OffsetFetchResponseData, Disconnect> {
    let requires_stable = request.require_stable;
    let requested = check_count_and_deduplicate(requested_groups(header, request), |group| group.group_id.clone())?;
    check_partition_count(
        requested.iter().flat_map(|group| group.topics.iter().flatten()).map(|topic| topic.partition_indexes.len()),
    )?;
    let mut groups = requested.iter().map(|group| fetch_group_offsets(client, group, requires_stable));
    if FIRST_MULTI_GROUP_OFFSET_FETCH_VERSION <= header.version {
        return Ok(message!(wire::OffsetFetchResponseData { groups: groups.collect() }));
    }
    Ok(to_single_group_response(groups.next().unwrap_or_default()))
}

fn fetch_group_offsets(
    client: &Client,
    requested: &wire::OffsetFetchRequestGroup,
    requires_stable: bool,
) -> wire::OffsetFetchResponseGroup {
    let (coordinator, group) = (&client.engine().coordinator, requested.group_id.as_str());
    let allowed = client.authorize(Operation::Describe, Resource::Group(group)).and_then(|()| {
        let member_id = requested.member_id.as_ref().filter(|id| !id.is_empty());
        Ok(member_id.map_or(Ok(()), |id| {
            coordinator.validate_offset_fetch(group, &member_identity(id, &None, requested.member_epoch))
        })?)
    });
    let partitions = if allowed.is_ok() || requested.topics.is_some() {
        requested_partitions(client, requested)
    } else {
        Vec::new()
    };
    let unstable =
        if requires_stable { coordinator.partitions_with_pending_txn_offsets(group) } else { HashSet::default() };
    let committed =
        allowed.and_then(|()| coordinator.committed(group, &partitions).map_err(ApiError::from_coordinator));
    let (offsets, ApiError { error_code: group_error_code, .. }) = ApiError::split(committed);
    let mut offsets = offsets.into_iter();
    let topics = partitions.chunk_by(|a, b| a.topic() == b.topic()).map(|partitions| {
        let name = partitions[0].topic();
        let allowed = client.authorize(Operation::Describe, Resource::Topic(name));
        let error_code = if group_error_code == 0 { ApiError::code_of(allowed) } else { group_error_code };
        let partitions = partitions.iter().map(|partition| {
            let is_unstable = error_code == 0 && unstable.contains(partition);
            let error_code = if is_unstable { ErrorCode::UnstableOffsetCommit.code() } else { error_code };
            let offset =
                offsets.next().flatten().filter(|_| error_code == 0).unwrap_or_else(|| OffsetAndMetadata::new(-1));
            message!(wire::OffsetFetchResponsePartitions {
                partition_index: partition.partition(),
                committed_offset: offset.offset(),
                committed_leader_epoch: offset.leader_epoch().unwrap_or(-1),
                metadata: Some(text(offset.metadata())),
                error_code
            })
        });
        message!(wire::OffsetFetchResponseTopics { name: text(name), partitions: partitions.collect() })
    });
    let (group_id, topics) = (requested.group_id.clone(), topics.collect());
    message!(wire::OffsetFetchResponseGroup { group_id, topics, error_code: group_error_code })
}

/// Returns the requested partitions without duplicates. If none are named, returns all partitions with a commit that
/// the client may describe.
fn requested_partitions(client: &Client, requested: &wire::OffsetFetchRequestGroup) -> Vec<TopicPartition> {
    let Some(topics) = &requested.topics else {
        let mut all = client.engine().coordinator.committed_partitions(requested.group_id.as_str());
        all.retain(|partition| client.can_see_topic(partition.topic()));
        return all;
    };
    let named = topics.iter().flat_map(|topic| {
        // Truncate the topic name to 255 characters. No valid name is longer, and a huge name would be slow to compare
        // once per partition.
        let name: Arc<str> = topic.name.as_str().chars().take(255).collect::<String>().into();
        topic.partition_indexes.iter().map(move |number| TopicPartition::new(Arc::clone(&name), *number))
    });
    let mut seen = SortedSet::new();
    named.filter(|partition| seen.insert(partition.clone())).collect()
}

fn to_single_group_response(group: wire::OffsetFetchResponseGroup) -> wire::OffsetFetchResponseData {
    let topics = group.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| wire::OffsetFetchResponsePartition {
            partition_index: partition.partition_index,
            committed_offset: partition.committed_offset,
            committed_leader_epoch: partition.committed_leader_epoch,
            metadata: partition.metadata,
            error_code: partition.error_code,
            ..Default::default()
        });
        message!(wire::OffsetFetchResponseTopic { name: topic.name, partitions: partitions.collect() })
    });
    message!(wire::OffsetFetchResponseData { topics: topics.collect(), error_code: group.error_code })
}

pub(super) fn offset_delete(
    client: &Client,
    request: wire::OffsetDeleteRequestData,
) -> Result<wire::OffsetDeleteResponseData, Disconnect> {
    check_item_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let group = request.group_id.as_str();
    let deleted = client.authorize(Operation::Delete, Resource::Group(group)).and_then(|()| {
        check_commit_size(group, request.topics.iter().map(|topic| topic.partitions.len()).sum())?;
        request.topics.iter().map(|topic| delete_offsets(client, group, topic)).collect()
    });
    let (topics, ApiError { error_code, .. }) = ApiError::split(deleted);
    Ok(message!(wire::OffsetDeleteResponseData { error_code, topics }))
}

/// Deletes a group's offsets for one topic. A returned error applies to the whole group.
fn delete_offsets(
    client: &Client,
    group: &str,
    requested: &wire::OffsetDeleteRequestTopic,
) -> Result<wire::OffsetDeleteResponseTopic, ApiError> {
    let topic = find_topic(client, Operation::Read, requested.name.as_str());
    let find = |requested: &wire::OffsetDeleteRequestPartition| find_partition(&topic, requested.partition_index);
    let names: Vec<_> = requested.partitions.iter().flat_map(find).map(|partition| partition.name().clone()).collect();
    let deleted = match client.engine().coordinator.delete_offsets(group, &names) {
        Err(error) if matches!(error.kind(), ErrorKind::GroupSubscribedToTopic { .. }) => Err(ApiError::from(error)),
        outcome => Ok(outcome.map_err(ApiError::from_coordinator)?),
    };
    let partitions = requested.partitions.iter().map(|requested| wire::OffsetDeleteResponsePartition {
        partition_index: requested.partition_index,
        error_code: ApiError::code_of(find(requested).and(deleted.clone())),
        ..Default::default()
    });
    Ok(message!(wire::OffsetDeleteResponseTopic { name: requested.name.clone(), partitions: partitions.collect() }))
}
