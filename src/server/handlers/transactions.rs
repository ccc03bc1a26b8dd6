//! Handlers for transactions. They use Kafka's transaction protocol version 1, in which a producer adds a partition
//! before writing to it.
//!
//! Records and offsets are acknowledged only when they are durable, so that the transaction can survive any restart.
//!
//! A request never waits for another request with the same `transactional.id`. It gets a retriable
//! error instead.

use super::commits::commit_topics;
use super::members::member_identity;
use super::metadata::find_topic;
use super::offsets::find_partition;
use crate::broker::Engine;
use crate::client_types::OffsetAndMetadata;
use crate::error::{Error, ErrorKind};
use crate::group::{GroupError, TransactionalCommit};
use crate::log::AppendInfo;
use crate::record::{BatchHeader, ProducerIdAndEpoch};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{
    Api, ApiError, Disconnect, ErrorCode, KafkaString, RequestHeader, check_item_count, check_partition_count, message,
    wire,
};
use crate::sync::Arc;
use crate::topic::{Partition, is_internal};
use crate::types::{Durability, TopicPartition, duration_from_millis};

/// The size of a batch with a commit or abort marker.
const MARKER_BYTES: u64 = 78;

/// Handles `InitProducerId` with a `transactional.id`.
pub(super) fn init_transactional_producer(
    client: &Client,
    header: &RequestHeader,
    id: &KafkaString,
    request: &wire::InitProducerIdRequestData,
) -> Result<ProducerIdAndEpoch, ApiError> {
    let (engine, id) = (client.engine(), authorize_transactional_id(client, id)?);
    let current_producer = match (request.producer_id, request.producer_epoch) {
        (-1, -1) => None,
        (id @ 0.., epoch @ 0..) => Some(ProducerIdAndEpoch { id, epoch }),
        _ => return Err(ErrorCode::InvalidRequest.into()),
    };
    let _permit = client.admit_transactional_id(id)?;
    let (timeout, now) = (duration_from_millis(request.transaction_timeout_ms), Some(engine.clock.instant()));
    engine
        .transactions
        .init_producer_id(id, timeout, current_producer, &|| engine.producer_ids.next(), now)
        .map_err(|error| to_api_error(header, error))
}

/// Adds partitions to a transaction, either all of them or none.
pub(super) fn add_partitions_to_txn(
    client: &Client,
    header: &RequestHeader,
    request: wire::AddPartitionsToTxnRequestData,
) -> Result<wire::AddPartitionsToTxnResponseData, Disconnect> {
    check_item_count(request.v3_and_below_topics.iter().map(|topic| topic.partitions.len()))?;
    let id = authorize_transactional_id(client, &request.v3_and_below_transactional_id);
    let mut partitions = Vec::new();
    let topics = request.v3_and_below_topics.iter().map(|requested| {
        let topic = id.clone().and_then(|_| find_topic(client, Operation::Write, requested.name.as_str()));
        let topic = topic.and_then(|topic| {
            if is_internal(topic.name()) { Err(ErrorCode::InvalidTopicException.into()) } else { Ok(topic) }
        });
        let results = requested.partitions.iter().map(|&partition_index| {
            let found = find_partition(&topic, partition_index).map(|found| partitions.push(found));
            let partition_error_code = ApiError::code_of(found);
            message!(wire::AddPartitionsToTxnPartitionResult { partition_index, partition_error_code })
        });
        message!(wire::AddPartitionsToTxnTopicResult {
            name: requested.name.clone(),
            results_by_partition: results.collect()
        })
    });
    let mut topics: Vec<_> = topics.collect();
    let results = topics.iter_mut().flat_map(|topic| &mut topic.results_by_partition);
    let (passed, failed): (Vec<_>, Vec<_>) = results.partition(|result| result.partition_error_code == 0);
    let producer =
        ProducerIdAndEpoch { id: request.v3_and_below_producer_id, epoch: request.v3_and_below_producer_epoch };
    let added = match id {
        Ok(id) if failed.is_empty() => add_partitions(client, header, id, producer, &partitions),
        _ => Err(ErrorCode::OperationNotAttempted.into()),
    };
    let error_code = ApiError::code_of(added);
    for result in passed {
        result.partition_error_code = error_code;
    }
    Ok(message!(wire::AddPartitionsToTxnResponseData { results_by_topic_v3_and_below: topics }))
}

/// Adds partitions to a transaction. Each gets a marker and producer state when the transaction ends, even without
/// records. A marker cannot be rejected, so the limits apply here.
fn add_partitions(
    client: &Client,
    header: &RequestHeader,
    id: &str,
    producer: ProducerIdAndEpoch,
    partitions: &[Arc<Partition>],
) -> Result<(), ApiError> {
    drop(client.admit_producer(producer.id, partitions.iter().map(Arc::as_ref))?);
    if let Some(store) = &client.server_context.store_limit {
        let marker_bytes = partitions.len() as u64 * MARKER_BYTES;
        store.admit_markers(client.engine(), partitions, marker_bytes).map_err(ApiError::from_coordinator)?;
        store.record_batches(marker_bytes, partitions.len()); // any marker may roll a segment
    }
    let names: Vec<_> = partitions.iter().map(|partition| partition.name().clone()).collect();
    client
        .engine()
        .transactions
        .add_partitions_durably(id, producer, &names)
        .map_err(|error| to_api_error(header, error))
}

pub(super) fn add_offsets_to_txn(
    client: &Client,
    header: &RequestHeader,
    request: wire::AddOffsetsToTxnRequestData,
) -> Result<wire::AddOffsetsToTxnResponseData, Disconnect> {
    let (engine, group) = (client.engine(), request.group_id.as_str());
    let producer = ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch };
    let added = authorize_transactional_id(client, &request.transactional_id).and_then(|id| {
        client.authorize(Operation::Read, Resource::Group(group))?;
        let partition = engine.coordinator.offsets_partition(group).map_err(ApiError::from_coordinator)?;
        engine
            .transactions
            .add_partitions_durably(id, producer, std::slice::from_ref(partition.name()))
            .or_else(|error| ignore_error_if_transaction_aborted(header, error))
    });
    Ok(message!(wire::AddOffsetsToTxnResponseData { error_code: ApiError::code_of(added) }))
}

pub(super) fn txn_offset_commit(
    client: &Client,
    header: &RequestHeader,
    request: wire::TxnOffsetCommitRequestData,
) -> Result<wire::TxnOffsetCommitResponseData, Disconnect> {
    check_partition_count(request.topics.iter().map(|topic| topic.partitions.len()))?;
    let group = request.group_id.as_str();
    let allowed = authorize_transactional_id(client, &request.transactional_id)
        .and_then(|_| client.authorize(Operation::Read, Resource::Group(group)));
    let requested: Vec<_> = request.topics.iter().map(to_offset_commit_topic).collect();
    let topics =
        commit_topics(client, group, &allowed, &requested, &|offsets| commit(client, header, &request, offsets));
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(
            |&wire::OffsetCommitResponsePartition { partition_index, error_code, .. }| {
                message!(wire::TxnOffsetCommitResponsePartition { partition_index, error_code })
            },
        );
        message!(wire::TxnOffsetCommitResponseTopic { name: topic.name, partitions: partitions.collect() })
    });
    Ok(message!(wire::TxnOffsetCommitResponseData { topics: topics.collect() }))
}

fn to_offset_commit_topic(topic: &wire::TxnOffsetCommitRequestTopic) -> wire::OffsetCommitRequestTopic {
    let partitions = topic.partitions.iter().map(|requested| wire::OffsetCommitRequestPartition {
        partition_index: requested.partition_index,
        committed_offset: requested.committed_offset,
        committed_leader_epoch: requested.committed_leader_epoch,
        committed_metadata: requested.committed_metadata.clone(),
        ..Default::default()
    });
    message!(wire::OffsetCommitRequestTopic { name: topic.name.clone(), partitions: partitions.collect() })
}

fn commit(
    client: &Client,
    header: &RequestHeader,
    request: &wire::TxnOffsetCommitRequestData,
    offsets: &[(TopicPartition, OffsetAndMetadata)],
) -> Result<(), ApiError> {
    let (id, group) = (request.transactional_id.as_str(), request.group_id.as_str());
    let (engine, _permit) = (client.engine(), client.admit_group(group)?);
    let member = Some(member_identity(&request.member_id, &request.group_instance_id, request.generation_id));
    let member = member.filter(|it| 0 <= it.generation || !it.member_id.is_empty());
    // Clients send offset -1 for a partition in which they have no position.
    let offsets: &Vec<_> = &offsets.iter().filter(|(_, at)| 0 <= at.offset()).cloned().collect();
    let commit = TransactionalCommit { group, member, allows_commit_without_member_id: true, offsets };
    let producer = ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch };
    let partition = engine.coordinator.offsets_partition(group).map_err(ApiError::from_coordinator)?;
    let append = || Ok(engine.coordinator.commit_in_transaction(producer, &partition, &commit));
    let committed = engine.transactions.append_in_transaction(id, producer, partition.name(), append);
    match committed.or_else(|error| ignore_error_if_transaction_aborted(header, error).map(|()| Ok(None)))? {
        // Follows Kafka's `OffsetMetadataManager.validateTransactionalOffsetCommit`.
        Err(GroupError::GroupIdNotFound | GroupError::StaleMemberEpoch) => Err(ErrorCode::IllegalGeneration.into()),
        Err(rejection) => Err(rejection.into()),
        Ok(None) => Ok(()),
        Ok(Some(end)) => {
            partition.sync_to(end).map_err(ApiError::from_coordinator)?;
            engine.transactions.record_acknowledged_offsets(id, producer, &partition, end);
            Ok(())
        }
    }
}

/// Commits or aborts a transaction, and responds once the markers are durable.
pub(super) fn end_txn(
    client: &Client,
    header: &RequestHeader,
    request: wire::EndTxnRequestData,
) -> Result<wire::EndTxnResponseData, Disconnect> {
    let (engine, producer) =
        (client.engine(), ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch });
    let ended = authorize_transactional_id(client, &request.transactional_id).and_then(|id| {
        engine
            .transactions
            .end(id, producer, request.committed, Some(engine.clock.instant()))
            .map_err(|error| to_api_error(header, error))
    });
    Ok(message!(wire::EndTxnResponseData { error_code: ApiError::code_of(ended) }))
}

/// Appends a batch that was sent with a `transactional.id`. If the batch is transactional, the transaction must be open
/// and include the partition, and the append requests an fsync regardless of the topic's durability.
pub(super) fn append(
    engine: &Engine,
    id: &str,
    partition: &Arc<Partition>,
    batch: &mut [u8],
) -> Result<AppendInfo, Error> {
    let Some(producer) = producer_of(batch) else { return partition.append(batch, Durability::Os, false) };
    engine
        .transactions
        .append_in_transaction(id, producer, partition.name(), || partition.append(batch, Durability::Fsync, false))
}

/// Returns the producer of a transactional batch, and `None` for other batches.
pub(super) fn producer_of(batch: &[u8]) -> Option<ProducerIdAndEpoch> {
    let header = BatchHeader::from_prefix_unchecked(batch).filter(|header| header.is_transactional())?;
    Some(ProducerIdAndEpoch { id: header.producer_id().unwrap_or(-1), epoch: header.producer_epoch() })
}

fn authorize_transactional_id<'a>(client: &Client, id: &'a KafkaString) -> Result<&'a str, ApiError> {
    client.authorize(Operation::Write, Resource::TransactionalId(id.as_str())).map(|()| id.as_str())
}

/// Turns `TransactionAbortable` into success, for requests that add offsets to a transaction that the coordinator has
/// already aborted. The offsets are dropped, and the client gets the error when it commits the transaction.
///
/// If these requests returned the error, librdkafka would not request a new producer epoch, and all its later
/// transactions would fail too.
fn ignore_error_if_transaction_aborted(header: &RequestHeader, error: Error) -> Result<(), ApiError> {
    if matches!(error.kind(), ErrorKind::TransactionAbortable { .. }) {
        Ok(())
    } else {
        Err(to_api_error(header, error))
    }
}

fn to_api_error(header: &RequestHeader, error: Error) -> ApiError {
    translate_coordinator_error(header, &error).unwrap_or_else(|| ApiError::from_coordinator(error))
}

/// Maps a coordinator error to the code that clients expect for this API and version. Returns `None` if the error's own
/// code applies.
pub(super) fn translate_coordinator_error(header: &RequestHeader, error: &Error) -> Option<ApiError> {
    use Api::{AddPartitionsToTxn, EndTxn, InitProducerId, Produce, TxnOffsetCommit};
    let code = match (error.kind(), (header.api, header.version)) {
        (ErrorKind::ProducerFenced { .. }, (Produce | TxnOffsetCommit, _) | (InitProducerId, ..4) | (_, ..2)) => {
            ErrorCode::InvalidProducerEpoch
        }
        // `UNKNOWN_PRODUCER_ID` makes clients abort the transaction and request a new producer epoch (KIP-360).
        (ErrorKind::TransactionAbortable { .. }, (AddPartitionsToTxn | EndTxn, _)) => ErrorCode::UnknownProducerId,
        (ErrorKind::ConcurrentTransactions { .. }, (Produce, _)) => ErrorCode::NotEnoughReplicas,
        (ErrorKind::ConcurrentTransactions { .. }, (TxnOffsetCommit, _)) => ErrorCode::CoordinatorLoadInProgress,
        _ => return None,
    };
    Some(ApiError::new(code, error))
}
