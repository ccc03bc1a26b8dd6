//! Places in a partition: offsets by time, the ends of leader epochs, and the log's start.

use std::cmp::Ordering;

use super::metadata::{FoundTopic, find_topic, latest_epoch};
use crate::config::IsolationLevel;
use crate::group::Recorded;
use crate::log::{OffsetSpec, TimestampOffset};
use crate::server::access::Operation;
use crate::server::client::Client;
use crate::server::protocol::wire::offset_for_leader_epoch_response::EpochEndOffset;
use crate::server::protocol::{Call, Closing, ErrorCode, Refused, check_count, wire};
use crate::sync::Arc;
use crate::topic::Partition;

pub(super) fn list_offsets(
    client: &Client,
    call: &Call,
    request: wire::ListOffsetsRequestData,
) -> Result<wire::ListOffsetsResponseData, Closing> {
    check_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let topics = request.topics.into_iter().map(|asked| {
        let topic = find_topic(client, Operation::Describe, asked.name.as_str());
        let partitions = asked.partitions.iter().map(|asked| {
            let mut response =
                wire::ListOffsetsPartitionResponse { partition_index: asked.partition_index, ..Default::default() };
            response.error_code =
                Refused::of(list_offset(call, isolation_level(request.isolation_level), &topic, asked, &mut response))
                    .error_code;
            response
        });
        wire::ListOffsetsTopicResponse { partitions: partitions.collect(), name: asked.name, ..Default::default() }
    });
    Ok(wire::ListOffsetsResponseData { topics: topics.collect(), ..Default::default() })
}

fn list_offset(
    call: &Call,
    level: IsolationLevel,
    topic: &FoundTopic,
    asked: &wire::ListOffsetsPartition,
    response: &mut wire::ListOffsetsPartitionResponse,
) -> Result<(), Refused> {
    let partition = partition_in_epoch(topic, asked.partition_index, asked.current_leader_epoch)?;
    let spec = match (asked.timestamp, call.version) {
        (timestamp @ 0.., _) => OffsetSpec::Timestamp(timestamp),
        (-1, _) => OffsetSpec::Latest,
        (-2, _) => OffsetSpec::Earliest,
        (-3, 7..) => OffsetSpec::MaxTimestamp,
        (-4, 8..) => OffsetSpec::EarliestLocal,
        _ => return Err(ErrorCode::UnsupportedVersion.into()),
    };
    show_all(&partition);
    let (found, end) = (partition.list_offset(spec)?, partition.end_at(level)?);
    let found = match spec {
        OffsetSpec::Latest => found.map(|found| TimestampOffset { offset: end, ..found }),
        OffsetSpec::Timestamp(_) | OffsetSpec::MaxTimestamp => found.filter(|found| found.offset < end),
        _ => found,
    };
    if let Some(found) = found {
        (response.timestamp, response.offset) = (found.timestamp, found.offset);
        response.leader_epoch = partition.leader_epoch_at(found.offset).filter(|_| 4 <= call.version).unwrap_or(-1);
    }
    Ok(())
}

/// Waits until readers see what producers with `acks=1` were told is there. A log that has failed shows what it has.
fn show_all(partition: &Arc<Partition>) {
    let _ = partition.log_end().and_then(|end| Recorded::new(Arc::clone(partition), end).wait());
}

pub(super) fn offset_for_leader_epoch(
    client: &Client,
    _: &Call,
    request: wire::OffsetForLeaderEpochRequestData,
) -> Result<wire::OffsetForLeaderEpochResponseData, Closing> {
    check_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let topics = request.topics.into_iter().map(|asked| {
        let topic = find_topic(client, Operation::Describe, asked.topic.as_str());
        let partitions = asked.partitions.iter().map(|asked| {
            let end = partition_in_epoch(&topic, asked.partition, asked.current_leader_epoch)
                .and_then(|partition| Ok(partition.log()?.end_of_epoch(asked.leader_epoch)));
            let known = end.as_ref().ok().copied().flatten().filter(|_| 0 <= asked.leader_epoch);
            let ((leader_epoch, end_offset), error_code) = (known.unwrap_or((-1, -1)), Refused::of(end).error_code);
            EpochEndOffset { error_code, partition: asked.partition, leader_epoch, end_offset, ..Default::default() }
        });
        wire::OffsetForLeaderTopicResult { partitions: partitions.collect(), topic: asked.topic, ..Default::default() }
    });
    Ok(wire::OffsetForLeaderEpochResponseData { topics: topics.collect(), ..Default::default() })
}

pub(super) fn delete_records(
    client: &Client,
    _: &Call,
    request: wire::DeleteRecordsRequestData,
) -> Result<wire::DeleteRecordsResponseData, Closing> {
    check_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let topics = request.topics.into_iter().map(|asked| {
        let topic = find_topic(client, Operation::Delete, asked.name.as_str());
        let partitions = asked.partitions.iter().map(|asked| {
            let start = partition_in_epoch(&topic, asked.partition_index, -1).and_then(|partition| {
                client.engine().check_change(partition.name().topic())?;
                show_all(&partition);
                match asked.offset {
                    ..-1 => Err(ErrorCode::OffsetOutOfRange.into()),
                    -1 => Ok(partition.delete_records(partition.high_watermark()?)?),
                    before => Ok(partition.delete_records(before)?),
                }
            });
            wire::DeleteRecordsPartitionResult {
                partition_index: asked.partition_index,
                low_watermark: *start.as_ref().unwrap_or(&-1),
                error_code: Refused::of(start).error_code,
                ..Default::default()
            }
        });
        wire::DeleteRecordsTopicResult { partitions: partitions.collect(), name: asked.name, ..Default::default() }
    });
    Ok(wire::DeleteRecordsResponseData { topics: topics.collect(), ..Default::default() })
}

/// A partition for a client that believes it to be in this leader epoch; -1 if it has no opinion.
pub(super) fn partition_in_epoch(
    topic: &FoundTopic,
    number: i32,
    leader_epoch: i32,
) -> Result<Arc<Partition>, Refused> {
    let partition = topic.as_ref().map_err(Refused::clone)?.partition(number)?;
    match leader_epoch.cmp(&latest_epoch(partition)) {
        Ordering::Less if 0 <= leader_epoch => Err(ErrorCode::FencedLeaderEpoch.into()),
        Ordering::Greater => Err(ErrorCode::UnknownLeaderEpoch.into()),
        _ => Ok(Arc::clone(partition)),
    }
}

pub(super) fn isolation_level(number: i8) -> IsolationLevel {
    if number == 0 { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted }
}
