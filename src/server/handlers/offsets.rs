//! Handlers for partition offsets: `ListOffsets`, `OffsetForLeaderEpoch` and `DeleteRecords`.

use std::cmp::Ordering;
use std::collections::HashMap;

use super::metadata::{FoundTopic, find_topic, latest_epoch};
use super::{Request, Underway};
use crate::config::IsolationLevel;
use crate::log::{OffsetSpec, TimestampOffset};
use crate::server::access::Operation;
use crate::server::client::Client;
use crate::server::protocol::wire::offset_for_leader_epoch_response::EpochEndOffset;
use crate::server::protocol::{Answer, Call, Disconnect, ErrorCode, Refused, check_count, text, wire};
use crate::server::threads::Lane;
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite};
use crate::wait::{Completion, CompletionFuture};

/// A topic's name, and the offset lookup requested for each of its partitions.
type Wanted = (String, Vec<(i32, Result<(Arc<Partition>, OffsetSpec), Refused>)>);

/// Handles `ListOffsets`. It first waits, without occupying a thread, until records that were acknowledged with
/// `acks=1` are visible to readers.
pub(super) async fn list_offsets(request: Request<'_>) -> Result<Underway, Disconnect> {
    let ((topics, level), Request { client, call, .. }) = (request.apart(plan).await?, request);
    let wanted = topics.iter().flat_map(|(_, parts)| parts).filter_map(|(_, wanted)| wanted.as_ref().ok());
    let at_end = wanted.filter(|(_, spec)| !matches!(spec, OffsetSpec::Earliest | OffsetSpec::EarliestLocal));
    let unseen = at_end.filter_map(|(partition, _)| appended(partition)).filter(|all| all.try_get().is_none());
    let unseen: Vec<_> = unseen.collect();
    unseen.iter().for_each(PendingWrite::request_sync);
    Ok(Box::pin(async move {
        for recorded in unseen {
            let _ = CompletionFuture::new(recorded).await; // a failed log reports its current offsets
        }
        client.wait_for(Lane::Questions, move |_| answer(&call, level, topics)).await?
    }))
}

fn plan(request: &Request<'_>) -> Result<(Vec<Wanted>, IsolationLevel), Disconnect> {
    let asked: wire::ListOffsetsRequestData = request.decode()?;
    check_count(asked.topics.iter().map(|topic| topic.partitions.len()))?;
    let mut counts = HashMap::<_, HashMap<i32, usize>>::new();
    for topic in &asked.topics {
        let counts = counts.entry(topic.name.as_str()).or_default();
        for asked in &topic.partitions {
            *counts.entry(asked.partition_index).or_default() += 1;
        }
    }
    let topics = asked.topics.iter().map(|asked| {
        let name = asked.name.as_str();
        let (topic, counts) = (find_topic(&request.client, Operation::Describe, name), &counts[name]);
        let wanted = |asked: &wire::ListOffsetsPartition| {
            let partition = partition_in_epoch(&topic, asked.partition_index, asked.current_leader_epoch)?;
            // A duplicate partition is invalid, as in Kafka's `ReplicaManager.fetchOffset`.
            if 1 < counts[&asked.partition_index] {
                return Err(ErrorCode::InvalidRequest.into());
            }
            Ok((partition, offset_spec(asked.timestamp, request.call.version)?))
        };
        (name.to_owned(), asked.partitions.iter().map(|asked| (asked.partition_index, wanted(asked))).collect())
    });
    Ok((topics.collect(), isolation_level(asked.isolation_level)))
}

fn offset_spec(timestamp: i64, version: i16) -> Result<OffsetSpec, Refused> {
    Ok(match (timestamp, version) {
        (0.., _) => OffsetSpec::Timestamp(timestamp),
        (-1, _) => OffsetSpec::Latest,
        (-2, _) => OffsetSpec::Earliest,
        (-3, 7..) => OffsetSpec::MaxTimestamp,
        (-4, 8..) => OffsetSpec::EarliestLocal,
        _ => return Err(ErrorCode::UnsupportedVersion.into()),
    })
}

fn answer(call: &Call, level: IsolationLevel, topics: Vec<Wanted>) -> Result<Answer, Disconnect> {
    let topics = topics.into_iter().map(|(name, parts)| {
        let partitions = parts.into_iter().map(|(partition_index, wanted)| {
            let mut response = wire::ListOffsetsPartitionResponse { partition_index, ..Default::default() };
            let listed = wanted.and_then(|(partition, spec)| list_offset(call, level, &partition, spec, &mut response));
            wire::ListOffsetsPartitionResponse { error_code: Refused::of(listed).error_code, ..response }
        });
        wire::ListOffsetsTopicResponse { partitions: partitions.collect(), name: text(name), ..Default::default() }
    });
    Answer::to(call, &wire::ListOffsetsResponseData { topics: topics.collect(), ..Default::default() })
}

fn list_offset(
    call: &Call,
    level: IsolationLevel,
    partition: &Partition,
    spec: OffsetSpec,
    response: &mut wire::ListOffsetsPartitionResponse,
) -> Result<(), Refused> {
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

/// Returns a handle for waiting until everything appended to the partition so far is visible to readers.
fn appended(partition: &Arc<Partition>) -> Option<PendingWrite> {
    Some(PendingWrite::new(Arc::clone(partition), partition.log_end().ok()?))
}

pub(super) fn offset_for_leader_epoch(
    client: &Client,
    _: &Call,
    request: wire::OffsetForLeaderEpochRequestData,
) -> Result<wire::OffsetForLeaderEpochResponseData, Disconnect> {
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
) -> Result<wire::DeleteRecordsResponseData, Disconnect> {
    check_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let topics = request.topics.into_iter().map(|asked| {
        let topic = find_topic(client, Operation::Delete, asked.name.as_str());
        let partitions = asked.partitions.iter().map(|asked| {
            let start = partition_in_epoch(&topic, asked.partition_index, -1).and_then(|partition| {
                client.engine().check_change(partition.name().topic())?;
                let _ = appended(&partition).map(|all| all.wait()); // a failed log reports its current offsets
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

/// Looks up a partition and validates the client's leader epoch. An epoch of -1 skips the validation.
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
