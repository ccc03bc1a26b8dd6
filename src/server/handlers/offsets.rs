//! Handlers for partition offsets: `ListOffsets`, `OffsetForLeaderEpoch` and `DeleteRecords`.

use std::cmp::Ordering;
use std::collections::HashMap;

use super::metadata::{TopicLookup, find_topic, latest_leader_epoch};
use super::{Request, ResponseFuture};
use crate::config::IsolationLevel;
use crate::log::{OffsetSpec, TimestampOffset};
use crate::server::access::Operation;
use crate::server::client::Client;
use crate::server::protocol::wire::offset_for_leader_epoch_response::EpochEndOffset;
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, RequestHeader, Response, check_item_count, check_partition_count, message, text,
    wire,
};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite};
use crate::wait::{Completion, CompletionFuture};

/// A topic's name, and the offset lookup requested for each of its partitions.
type TopicOffsetLookups = (String, Vec<(i32, Result<(Arc<Partition>, OffsetSpec), ApiError>)>);

/// Handles `ListOffsets`. Unless only the earliest offset is requested, it first waits, without occupying a thread,
/// until records that were acknowledged with `acks=1` are visible to readers.
pub(super) async fn list_offsets(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let ((topics, level), Request { client, header, .. }) =
        (request.decode_without_stalling_runtime(plan_offset_lookups).await?, request);
    let lookup = topics.iter().flat_map(|(_, parts)| parts).filter_map(|(_, lookup)| lookup.as_ref().ok());
    let reads_records =
        lookup.clone().any(|(_, spec)| matches!(spec, OffsetSpec::Timestamp(_) | OffsetSpec::MaxTimestamp));
    let queue = if reads_records { WorkQueue::Decompression } else { WorkQueue::Queries };
    let at_end = lookup.filter(|(_, spec)| !matches!(spec, OffsetSpec::Earliest | OffsetSpec::EarliestLocal));
    let unseen = at_end.filter_map(|(partition, _)| pending_appends(partition)).filter(|all| all.try_get().is_none());
    let unseen: Vec<_> = unseen.collect();
    unseen.iter().for_each(PendingWrite::request_sync);
    Ok(Box::pin(async move {
        for write in unseen {
            let _ = CompletionFuture::new(write).await; // a failed log reports its current offsets
        }
        client.run_blocking(queue, move |_| build_list_offsets_response(&header, level, topics)).await?
    }))
}

fn plan_offset_lookups(request: &Request<'_>) -> Result<(Vec<TopicOffsetLookups>, IsolationLevel), Disconnect> {
    let requested: wire::ListOffsetsRequestData = request.decode()?;
    check_partition_count(requested.topics.iter().map(|topic| topic.partitions.len()))?;
    let mut counts = HashMap::<_, HashMap<i32, usize>>::new();
    for topic in &requested.topics {
        let counts = counts.entry(topic.name.as_str()).or_default();
        for requested in &topic.partitions {
            *counts.entry(requested.partition_index).or_default() += 1;
        }
    }
    let topics = requested.topics.iter().map(|requested| {
        let name = requested.name.as_str();
        let (topic, counts) = (find_topic(&request.client, Operation::Describe, name), &counts[name]);
        let lookup = |requested: &wire::ListOffsetsPartition| {
            let partition = find_partition_and_check_leader_epoch(
                &topic,
                requested.partition_index,
                requested.current_leader_epoch,
            )?;
            // A duplicate partition is invalid, as in Kafka's `ReplicaManager.fetchOffset`.
            if 1 < counts[&requested.partition_index] {
                return Err(ErrorCode::InvalidRequest.into());
            }
            Ok((partition, offset_spec(requested.timestamp, request.header.version)?))
        };
        (
            name.to_owned(),
            requested.partitions.iter().map(|requested| (requested.partition_index, lookup(requested))).collect(),
        )
    });
    Ok((topics.collect(), isolation_level(requested.isolation_level)))
}

fn offset_spec(timestamp: i64, version: i16) -> Result<OffsetSpec, ApiError> {
    Ok(match (timestamp, version) {
        (0.., _) => OffsetSpec::Timestamp(timestamp),
        (-1, _) => OffsetSpec::Latest,
        (-2, _) => OffsetSpec::Earliest,
        (-3, 7..) => OffsetSpec::MaxTimestamp,
        (-4, 8..) => OffsetSpec::EarliestLocal,
        _ => return Err(ErrorCode::UnsupportedVersion.into()),
    })
}

fn build_list_offsets_response(
    header: &RequestHeader,
    level: IsolationLevel,
    topics: Vec<TopicOffsetLookups>,
) -> Result<Response, Disconnect> {
    let topics = topics.into_iter().map(|(name, parts)| {
        let partitions = parts.into_iter().map(|(partition_index, lookup)| {
            let mut response = message!(wire::ListOffsetsPartitionResponse { partition_index });
            let listed =
                lookup.and_then(|(partition, spec)| list_offset(header, level, &partition, spec, &mut response));
            wire::ListOffsetsPartitionResponse { error_code: ApiError::code_of(listed), ..response }
        });
        message!(wire::ListOffsetsTopicResponse { partitions: partitions.collect(), name: text(name) })
    });
    Response::encode(header, &message!(wire::ListOffsetsResponseData { topics: topics.collect() }))
}

fn list_offset(
    header: &RequestHeader,
    level: IsolationLevel,
    partition: &Partition,
    spec: OffsetSpec,
    response: &mut wire::ListOffsetsPartitionResponse,
) -> Result<(), ApiError> {
    let (found, end) = (partition.list_offset(spec)?, partition.readable_end_offset(level)?);
    let found = match spec {
        OffsetSpec::Latest => found.map(|found| TimestampOffset { offset: end, ..found }),
        OffsetSpec::Timestamp(_) | OffsetSpec::MaxTimestamp => found.filter(|found| found.offset < end),
        _ => found,
    };
    if let Some(found) = found {
        (response.timestamp, response.offset) = (found.timestamp, found.offset);
        response.leader_epoch = partition.leader_epoch_at(found.offset).filter(|_| 4 <= header.version).unwrap_or(-1);
    }
    Ok(())
}

/// Returns a handle for waiting until everything appended to the partition so far is visible to readers.
fn pending_appends(partition: &Arc<Partition>) -> Option<PendingWrite> {
    Some(PendingWrite::new(Arc::clone(partition), partition.log_end().ok()?))
}

pub(super) fn offset_for_leader_epoch(
    client: &Client,
    request: wire::OffsetForLeaderEpochRequestData,
) -> Result<wire::OffsetForLeaderEpochResponseData, Disconnect> {
    check_partition_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let topics = request.topics.into_iter().map(|requested| {
        let topic = find_topic(client, Operation::Describe, requested.topic.as_str());
        let partitions = requested.partitions.iter().map(|requested| {
            let end =
                find_partition_and_check_leader_epoch(&topic, requested.partition, requested.current_leader_epoch)
                    .and_then(|partition| Ok(partition.log()?.end_offset_for_epoch(requested.leader_epoch)));
            let known = end.as_ref().ok().copied().flatten().filter(|_| 0 <= requested.leader_epoch);
            let ((leader_epoch, end_offset), error_code) = (known.unwrap_or((-1, -1)), ApiError::code_of(end));
            message!(EpochEndOffset { error_code, partition: requested.partition, leader_epoch, end_offset })
        });
        message!(wire::OffsetForLeaderTopicResult { partitions: partitions.collect(), topic: requested.topic })
    });
    Ok(message!(wire::OffsetForLeaderEpochResponseData { topics: topics.collect() }))
}

pub(super) fn delete_records(
    client: &Client,
    request: wire::DeleteRecordsRequestData,
) -> Result<wire::DeleteRecordsResponseData, Disconnect> {
    check_item_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let topics = request.topics.into_iter().map(|requested| {
        let topic = find_topic(client, Operation::Delete, requested.name.as_str());
        let partitions = requested.partitions.iter().map(|requested| {
            let start = find_partition(&topic, requested.partition_index).and_then(|partition| {
                client.engine().check_topic_is_mutable(partition.name().topic())?;
                let _ = pending_appends(&partition).map(|all| all.wait()); // a failed log reports its current offsets
                match requested.offset {
                    ..-1 => Err(ErrorCode::OffsetOutOfRange.into()),
                    -1 => Ok(client.engine().delete_records_once(&partition, partition.high_watermark()?)?),
                    before => Ok(client.engine().delete_records_once(&partition, before)?),
                }
            });
            message!(wire::DeleteRecordsPartitionResult {
                partition_index: requested.partition_index,
                low_watermark: *start.as_ref().unwrap_or(&-1),
                error_code: ApiError::code_of(start)
            })
        });
        message!(wire::DeleteRecordsTopicResult { partitions: partitions.collect(), name: requested.name })
    });
    Ok(message!(wire::DeleteRecordsResponseData { topics: topics.collect() }))
}

pub(super) fn find_partition(topic: &TopicLookup, number: i32) -> Result<Arc<Partition>, ApiError> {
    Ok(Arc::clone(topic.as_ref().map_err(ApiError::clone)?.partition(number)?))
}

/// Looks up a partition and validates the client's leader epoch. An epoch of -1 skips the validation.
pub(super) fn find_partition_and_check_leader_epoch(
    topic: &TopicLookup,
    number: i32,
    leader_epoch: i32,
) -> Result<Arc<Partition>, ApiError> {
    let partition = find_partition(topic, number)?;
    match leader_epoch.cmp(&latest_leader_epoch(&partition)) {
        Ordering::Less if 0 <= leader_epoch => Err(ErrorCode::FencedLeaderEpoch.into()),
        Ordering::Greater => Err(ErrorCode::UnknownLeaderEpoch.into()),
        _ => Ok(partition),
    }
}

pub(super) fn isolation_level(number: i8) -> IsolationLevel {
    if number == 0 { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted }
}
