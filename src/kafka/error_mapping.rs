//! What an answer of the cluster is called here.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::failure::{Failure, cluster_error};
use crate::error::{Error, ErrorKind};
use crate::producer::Step;
use crate::types::TopicPartition;

impl Failure {
    /// The error, whether another try can help or not.
    pub(super) fn into_error(self) -> Error {
        match self {
            Failure::Passing(error) | Failure::Lasting(error) => error,
            Failure::Refused(_) => cluster_error("it refused a record", false),
        }
    }
}

/// The error of a group's request.
pub(super) fn group_error(what: &str, group: &str, error: &KafkaError) -> Error {
    use RDKafkaErrorCode::{
        AssignmentLost, Fenced, FencedInstanceId, FencedMemberEpoch, GroupMaxSizeReached, IllegalGeneration,
        InconsistentGroupProtocol, InvalidGroupId, InvalidSessionTimeout, OffsetMetadataTooLarge, PollExceeded,
        RebalanceInProgress, StaleMemberEpoch, UnknownMemberId, UnreleasedInstanceId, UnsupportedAssignor,
    };
    let group = || group.to_owned();
    let kind = match error.rdkafka_error_code() {
        Some(
            UnknownMemberId | IllegalGeneration | AssignmentLost | PollExceeded | FencedMemberEpoch | StaleMemberEpoch,
        ) => ErrorKind::CommitFailed { group: group() },
        Some(GroupMaxSizeReached) => ErrorKind::GroupMaxSizeReached { group: group(), limit: 0 },
        Some(InconsistentGroupProtocol) => ErrorKind::InconsistentGroupProtocol { group: group() },
        Some(InvalidSessionTimeout) => ErrorKind::InvalidSessionTimeout { group: group() },
        Some(UnreleasedInstanceId) => ErrorKind::UnreleasedInstanceId { group: group() },
        Some(UnsupportedAssignor) => ErrorKind::UnsupportedAssignor { group: group() },
        Some(RebalanceInProgress) => ErrorKind::RebalanceInProgress { group: group() },
        Some(FencedInstanceId | Fenced) => ErrorKind::FencedInstanceId { group: group() },
        Some(InvalidGroupId) => ErrorKind::InvalidGroupId,
        Some(OffsetMetadataTooLarge) => ErrorKind::OffsetMetadataTooLarge { len: 0, limit: 0 },
        _ => return general_error(what, error),
    };
    Error::new(kind).caused_by(error.clone())
}

/// The error of what became of a record.
pub(super) fn record_error(partition: &TopicPartition, size: usize, limit: usize, error: &KafkaError) -> Error {
    use RDKafkaErrorCode::{
        InvalidMessageSize, InvalidRecord, InvalidTimestamp, MessageSizeTooLarge, MessageTimedOut, PurgeInflight,
        PurgeQueue, UnknownPartition, UnknownTopic, UnknownTopicOrPartition,
    };
    let kind = match error.rdkafka_error_code() {
        Some(MessageSizeTooLarge | InvalidMessageSize) => ErrorKind::RecordTooLarge { size, limit },
        Some(InvalidRecord) => {
            ErrorKind::InvalidRecord { reason: "the cluster does not take it; a compacted topic needs keys" }
        }
        Some(InvalidTimestamp) => {
            let reason = "the cluster refuses its time: is a clock off?";
            ErrorKind::InvalidTimestamp { timestamp: -1, reason }
        }
        Some(MessageTimedOut) => {
            ErrorKind::Timeout { what: "the cluster did not confirm the record within delivery.timeout.ms".to_owned() }
        }
        Some(PurgeQueue | PurgeInflight) => ErrorKind::Closed,
        Some(UnknownTopic | UnknownPartition | UnknownTopicOrPartition) => ErrorKind::UnknownTopicOrPartition {
            topic: partition.topic().to_owned(),
            partition: Some(partition.partition()),
        },
        _ => return general_error("send", error).in_partition(partition),
    };
    Error::new(kind).in_partition(partition).caused_by(error.clone())
}

/// Whether a partition or a group is between two brokers, or so new that none serves it yet. Kafka's own client asks again then.
pub(super) fn is_moving(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{
        CoordinatorLoadInProgress, CoordinatorNotAvailable, FencedLeaderEpoch, LeaderNotAvailable, NotCoordinator,
        NotLeaderForPartition, OffsetNotAvailable, UnknownLeaderEpoch,
    };
    let moving = [
        CoordinatorLoadInProgress,
        CoordinatorNotAvailable,
        FencedLeaderEpoch,
        LeaderNotAvailable,
        NotCoordinator,
        NotLeaderForPartition,
        OffsetNotAvailable,
        UnknownLeaderEpoch,
    ];
    error.rdkafka_error_code().is_some_and(|code| moving.contains(&code))
}

/// The error of a step of a transaction.
pub(super) fn transaction_error(id: &str, step: Step<'_>, error: &KafkaError) -> Error {
    use RDKafkaErrorCode::{
        Conflict, Fenced, FencedInstanceId, IllegalGeneration, InvalidTransactionTimeout, OperationTimedOut,
        ProducerFenced, State, UnknownMemberId,
    };
    let is_abortable = matches!(error, KafkaError::Transaction(error) if error.txn_requires_abort());
    let kind = match (error.rdkafka_error_code(), step) {
        (Some(Fenced | ProducerFenced), _) => ErrorKind::ProducerFenced { transactional_id: id.to_owned() },
        (Some(UnknownMemberId | IllegalGeneration | FencedInstanceId), Step::SendOffsets(_, group)) => {
            return group_error("commit", &group.group_id, error);
        }
        _ if is_abortable => ErrorKind::TransactionAbortable { reason: "the cluster has refused a part of it" },
        (Some(InvalidTransactionTimeout), _) => ErrorKind::InvalidTransactionTimeout,
        (Some(State | Conflict), _) => return Error::illegal_state(format!("the call is out of order: {error}")),
        (Some(OperationTimedOut), _) => {
            ErrorKind::Timeout { what: "the cluster did not answer within max.block.ms; call again".to_owned() }
        }
        _ => return general_error("go on with the transaction", error),
    };
    Error::new(kind).caused_by(error.clone())
}

/// The error of another request.
pub(super) fn general_error(what: &str, error: &KafkaError) -> Error {
    super::failure::judge(what, error, None).into_error()
}
