//! Conversion of librdkafka's errors into this crate's error kinds.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::failure::{cluster_error, is_retriable};
use crate::error::{Error, ErrorKind};
use crate::producer::TxnOperation;
use crate::types::TopicPartition;

/// Converts librdkafka's error for a consumer group request. `operation` is a verb phrase for the message "could not
/// {operation}".
pub(super) fn group_error(operation: &str, group: &str, error: &KafkaError) -> Error {
    use RDKafkaErrorCode::{
        AssignmentLost, Fenced, FencedInstanceId, FencedMemberEpoch, GroupMaxSizeReached, IllegalGeneration,
        InconsistentGroupProtocol, InvalidGroupId, InvalidSessionTimeout, OffsetMetadataTooLarge, PollExceeded,
        RebalanceInProgress, StaleMemberEpoch, UnknownMemberId, UnreleasedInstanceId, UnsupportedAssignor,
    };
    let group = group.to_owned();
    let kind = match error.rdkafka_error_code() {
        Some(
            UnknownMemberId | IllegalGeneration | AssignmentLost | PollExceeded | FencedMemberEpoch | StaleMemberEpoch,
        ) => ErrorKind::CommitFailed { group },
        Some(GroupMaxSizeReached) => ErrorKind::GroupMaxSizeReached { group, limit: 0 },
        Some(InconsistentGroupProtocol) => ErrorKind::InconsistentGroupProtocol { group },
        Some(InvalidSessionTimeout) => ErrorKind::InvalidSessionTimeout { group },
        Some(UnreleasedInstanceId) => ErrorKind::UnreleasedInstanceId { group },
        Some(UnsupportedAssignor) => ErrorKind::UnsupportedAssignor { group },
        Some(RebalanceInProgress) => ErrorKind::RebalanceInProgress { group },
        Some(FencedInstanceId | Fenced) => ErrorKind::FencedInstanceId { group },
        Some(InvalidGroupId) => ErrorKind::InvalidGroupId,
        Some(OffsetMetadataTooLarge) => ErrorKind::OffsetMetadataTooLarge { len: 0, limit: 0 },
        _ => return general_error(operation, error),
    };
    Error::new(kind).caused_by(error.clone())
}

/// Converts the error of a record that could not be enqueued or delivered.
pub(super) fn record_error(partition: &TopicPartition, size: usize, limit: usize, error: &KafkaError) -> Error {
    use RDKafkaErrorCode::{
        InvalidMessageSize, InvalidRecord, InvalidTimestamp, MessageSizeTooLarge, MessageTimedOut, PurgeInflight,
        PurgeQueue, UnknownPartition, UnknownTopic, UnknownTopicOrPartition,
    };
    let kind = match error.rdkafka_error_code() {
        Some(MessageSizeTooLarge | InvalidMessageSize) => ErrorKind::RecordTooLarge { size, limit },
        Some(InvalidRecord) => ErrorKind::InvalidRecord {
            reason: "the cluster rejected the record; check that it has a key if the topic is compacted",
        },
        Some(InvalidTimestamp) => {
            let reason = "the cluster rejected the timestamp; check the clocks of both machines";
            ErrorKind::InvalidTimestamp { timestamp: -1, reason }
        }
        Some(MessageTimedOut) => ErrorKind::Timeout {
            what: "the cluster did not acknowledge the record within delivery.timeout.ms".to_owned(),
        },
        Some(PurgeQueue | PurgeInflight) => ErrorKind::Closed,
        Some(UnknownTopic | UnknownPartition | UnknownTopicOrPartition) => ErrorKind::UnknownTopicOrPartition {
            topic: partition.topic().to_owned(),
            partition: Some(partition.partition()),
        },
        _ => return general_error("send", error).in_partition(partition),
    };
    Error::new(kind).in_partition(partition).caused_by(error.clone())
}

/// Converts the error that has made a producer unusable, with librdkafka's explanation `text`.
pub(super) fn fatal_producer_error(transactional_id: &str, code: RDKafkaErrorCode, text: &str) -> Error {
    if is_fenced(code) {
        return Error::new(ErrorKind::ProducerFenced { transactional_id: transactional_id.to_owned() });
    }
    cluster_error(format!("the producer has failed permanently; create a new one: {text}"), false)
}

pub(super) fn is_fenced(code: RDKafkaErrorCode) -> bool {
    matches!(code, RDKafkaErrorCode::Fenced | RDKafkaErrorCode::ProducerFenced)
}

/// Returns whether `error` means that a partition's leader or a group's coordinator is changing or not elected yet.
/// Kafka's Java client retries these errors.
pub(super) fn is_leader_change(error: &KafkaError) -> bool {
    use RDKafkaErrorCode as Code;
    let moving = [
        Code::CoordinatorLoadInProgress,
        Code::CoordinatorNotAvailable,
        Code::FencedLeaderEpoch,
        Code::LeaderNotAvailable,
        Code::NotCoordinator,
        Code::NotLeaderForPartition,
        Code::OffsetNotAvailable,
        Code::UnknownLeaderEpoch,
    ];
    error.rdkafka_error_code().is_some_and(|code| moving.contains(&code))
}

/// Converts the error of a transactional operation.
pub(super) fn transaction_error(id: &str, step: TxnOperation<'_>, error: &KafkaError) -> Error {
    use RDKafkaErrorCode::{
        Conflict, Fenced, FencedInstanceId, IllegalGeneration, InvalidTransactionTimeout, OperationTimedOut,
        ProducerFenced, State, UnknownMemberId,
    };
    let is_abortable = matches!(error, KafkaError::Transaction(error) if error.txn_requires_abort());
    let kind = match (error.rdkafka_error_code(), step) {
        (Some(Fenced | ProducerFenced), _) => ErrorKind::ProducerFenced { transactional_id: id.to_owned() },
        (Some(UnknownMemberId | IllegalGeneration | FencedInstanceId), TxnOperation::SendOffsets(_, group)) => {
            return group_error("commit", &group.group_id, error);
        }
        _ if is_abortable => ErrorKind::TransactionAbortable { reason: "the cluster rejected part of the transaction" },
        (Some(InvalidTransactionTimeout), _) => ErrorKind::InvalidTransactionTimeout,
        (Some(State | Conflict), _) => {
            return Error::illegal_state(format!("this call is not valid in the current transaction state: {error}"));
        }
        (Some(OperationTimedOut), _) => {
            ErrorKind::Timeout { what: "the cluster did not respond within max.block.ms; retry the call".to_owned() }
        }
        _ => return general_error("continue the transaction", error),
    };
    Error::new(kind).caused_by(error.clone())
}

/// Converts librdkafka's error for a request that has no more specific conversion. `operation` is a verb phrase for the
/// message "could not {operation}".
pub(super) fn general_error(operation: &str, error: &KafkaError) -> Error {
    cluster_error(format!("could not {operation}: {error}"), is_retriable(error))
}
