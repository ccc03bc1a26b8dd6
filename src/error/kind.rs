//! The kinds of error and their data.

use std::path::PathBuf;

#[cfg(doc)]
use super::Error;
use crate::types::{ConsumedRecord, Offset, RecordPart, TopicPartition};

/// The kinds of [`Error`], with the data that a caller needs to handle them.
///
/// A kind has Kafka's name if Kafka has the same error. Names and texts longer than 600 bytes are shortened in the middle.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument is invalid, such as a negative offset.
    IllegalArgument {
        /// Why the argument is invalid.
        reason: String,
    },
    /// The call is not allowed in the object's current state, such as `poll` without a subscription.
    IllegalState {
        /// The state that the call requires.
        reason: String,
    },
    /// A Kafka cluster is unreachable, or rejected a request.
    Cluster {
        /// A description of the failure, including the cluster's message.
        reason: String,
        /// Whether a retry can succeed.
        is_retriable: bool,
    },
    /// The broker, producer or consumer has been closed.
    Closed,
    /// Another broker, in this process or another one, has the data directory open.
    DirectoryLocked {
        /// The data directory.
        directory: PathBuf,
        /// The id of the process that holds the lock, if the lock file could be read.
        pid: Option<u32>,
    },
    /// No process answers on the data directory's [socket](crate::manual::processes). It is safe to repeat the call.
    NotRunning {
        /// The data directory.
        directory: PathBuf,
    },
    /// The [connection](crate::Connection) was lost before a call was answered. The call may or may not have taken effect.
    ConnectionLost {
        /// The data directory.
        directory: PathBuf,
    },
    /// The directory is not empty, and is not a thalweg or Kafka data directory.
    NotADataDirectory {
        /// The directory.
        directory: PathBuf,
        /// The first entry found that does not belong in a data directory.
        found: String,
    },
    /// The topic name is invalid by Kafka's rules.
    InvalidTopic {
        /// The name.
        topic: String,
        /// The rule that the name breaks.
        reason: &'static str,
    },
    /// The topic already exists.
    TopicAlreadyExists {
        /// The topic's name.
        topic: String,
    },
    /// There is no such topic, or the topic has no such partition.
    UnknownTopicOrPartition {
        /// The topic's name.
        topic: String,
        /// The partition, if one was named.
        partition: Option<i32>,
    },
    /// The topic was deleted and recreated after the offset was obtained. The offset is not valid in the new topic.
    InconsistentTopicId {
        /// The topic's name.
        topic: String,
    },
    /// The number of partitions is outside 1 to [`MAX_PARTITIONS`](crate::MAX_PARTITIONS), or is not larger than the topic's
    /// current number.
    InvalidPartitions {
        /// The requested number.
        requested: i32,
    },
    /// A setting has a value outside its range.
    InvalidConfig {
        /// Kafka's key.
        key: String,
        /// The value given.
        value: String,
        /// The values that are allowed.
        expected: &'static str,
    },
    /// A record is larger than the producer or the topic accepts.
    RecordTooLarge {
        /// The size of the record in bytes, including the overhead of its batch.
        size: usize,
        /// The limit that it exceeds, in bytes.
        limit: usize,
    },
    /// The topic's settings do not allow the call.
    PolicyViolation {
        /// The setting, and why it forbids the call.
        reason: &'static str,
    },
    /// The topic rejected a record, such as a record without a key in a compacted topic.
    InvalidRecord {
        /// Why the record was rejected.
        reason: &'static str,
    },
    /// A submitted batch does not match its checksum, or its compressed records are corrupt. None of its records is stored.
    CorruptMessage {
        /// The check that failed.
        reason: String,
    },
    /// A record's timestamp is outside the topic's limits.
    InvalidTimestamp {
        /// The timestamp.
        timestamp: i64,
        /// Why the timestamp was rejected.
        reason: &'static str,
    },
    /// A log contains corrupt data: a checksum, a length or an ordering is wrong.
    CorruptRecord {
        /// The first unreadable offset. A consumer can continue at [`next_readable_offset`](super::Error::next_readable_offset).
        offset: Offset,
        /// The check that failed.
        reason: String,
    },
    /// A batch uses a compression codec that this build cannot decompress.
    UnsupportedCompression {
        /// Kafka's number of the codec.
        codec: u8,
    },
    /// The offset is outside the log.
    ///
    /// The valid range is `log_start..=log_end`. For deleting records, it ends at the high watermark. A lower offset belongs to
    /// deleted records. A higher offset never existed, or a power loss truncated the log.
    OffsetOutOfRange {
        /// The requested offset.
        requested: Offset,
        /// The lowest offset that has not been deleted.
        log_start: Offset,
        /// The end (exclusive) of the readable records.
        high_watermark: Offset,
        /// The offset that the next record will get.
        log_end: Offset,
    },
    /// A crash lost records that were already read before this position. Other records now have their offsets, or will get them.
    LogTruncation {
        /// The position.
        requested: Offset,
        /// The leader epoch of the record before it.
        leader_epoch: i32,
        /// The first offset that changed, or `None` if the log does not know the epoch.
        diverges_at: Option<Offset>,
    },
    /// Another thread interrupted the call with [`Waker::wake`](crate::consumer::Waker::wake).
    Wakeup,
    /// An operation timed out. The error's source, if there is one, gives the cause.
    Timeout {
        /// The operation that timed out.
        what: String,
    },
    /// A producer's buffer stayed full for `max.block.ms`, or was full during a call that does not wait. The record was not sent.
    BufferExhausted {
        /// The requested number of bytes.
        requested: u64,
        /// `buffer.memory`.
        limit: u64,
    },
    /// A serializer rejected a key or a value. Nothing was sent. The error's source is the serializer's error.
    Serialization {
        /// Whether the key or the value failed, and for which topic.
        reason: String,
    },
    /// A deserializer rejected a key or a value, or panicked. The error's source is the deserializer's error.
    ///
    /// The consumer's position stays at the record, so the error repeats until the application handles it. Usually the
    /// application saves the record elsewhere, and [seeks](crate::Consumer::seek) to the next offset.
    RecordDeserialization {
        /// Whether the key or the value failed.
        origin: RecordPart,
        /// The raw record, with its partition, offset and timestamp.
        record: Box<ConsumedRecord>,
    },
    /// A batch of an idempotent producer has an unexpected sequence number, and does not repeat one of the last five batches.
    OutOfOrderSequence {
        /// The producer.
        producer_id: i64,
        /// The batch's first sequence number.
        sequence: i32,
        /// The expected sequence number.
        expected: i32,
    },
    /// A newer producer with the same id has written to the partition.
    InvalidProducerEpoch {
        /// The producer.
        producer_id: i64,
        /// The epoch of the batch.
        epoch: i16,
        /// The epoch known to the partition.
        current: i16,
    },
    /// The state of the producer's transaction does not allow the operation. A batch is outside the open transaction, or is for a
    /// partition that is not part of it, or a commit or abort contradicts the decided outcome.
    InvalidTxnState {
        /// The producer.
        producer_id: i64,
    },
    /// A newer producer has the same `transactional.id`. This producer is permanently fenced. Close it.
    ProducerFenced {
        /// `transactional.id`.
        transactional_id: String,
    },
    /// The `transactional.id` no longer belongs to this producer, for example because it was unused for
    /// `transactional.id.expiration.ms`. Close the producer.
    InvalidProducerIdMapping {
        /// `transactional.id`.
        transactional_id: String,
    },
    /// A transaction with this `transactional.id` is still completing. Repeat the call.
    ConcurrentTransactions {
        /// `transactional.id`.
        transactional_id: String,
    },
    /// `transaction.timeout.ms` is 0, or above the broker's `transaction.max.timeout.ms`.
    InvalidTransactionTimeout,
    /// The transaction cannot be committed. [Abort](crate::Producer::abort_transaction) it, and begin a new one. The error's
    /// source is the failure that caused this.
    TransactionAbortable {
        /// Why the transaction cannot be committed.
        reason: &'static str,
    },
    /// The record was not written, because its transaction was aborted first.
    TransactionAborted,
    /// This version does not support the requested feature.
    UnsupportedVersion {
        /// The requested feature.
        feature: &'static str,
    },
    /// A partition has no committed offset, and `auto.offset.reset` is `none`.
    NoOffsetForPartition {
        /// The partitions without a committed offset.
        partitions: Vec<TopicPartition>,
    },
    /// The call needs a `group.id`, or the one given is empty.
    InvalidGroupId,
    /// The group does not know the member. It has left, or has never joined.
    UnknownMemberId {
        /// The group's id.
        group: String,
    },
    /// The group does not exist: it has no committed offsets and no members.
    GroupIdNotFound {
        /// The group's id.
        group: String,
    },
    /// A member of the group reads the topic.
    GroupSubscribedToTopic {
        /// The group's id.
        group: String,
        /// The topic's name.
        topic: String,
    },
    /// The call needs a group without members.
    NonEmptyGroup {
        /// The group's id.
        group: String,
    },
    /// This delivery no longer holds the record. The record was already acknowledged, its time limit expired, or it was
    /// redelivered.
    InvalidRecordState {
        /// The record, or the first of several.
        offset: Offset,
    },
    /// The group has reached its maximum number of members.
    GroupMaxSizeReached {
        /// The group's id.
        group: String,
        /// The maximum number of members.
        limit: usize,
    },
    /// The commit was rejected because the consumer is not, or is no longer, a member of its group. Other consumers own its
    /// partitions. The error's source gives the cause.
    CommitFailed {
        /// The group's id.
        group: String,
    },
    /// The group is rebalancing. Poll to take part in the rebalance, then commit again.
    RebalanceInProgress {
        /// The group's id.
        group: String,
    },
    /// An asynchronous commit failed with a transient error, which is this error's source. The commit is not retried, because
    /// that could undo a newer commit.
    RetriableCommitFailed,
    /// A newer consumer has the same `group.instance.id`. This consumer is permanently fenced.
    FencedInstanceId {
        /// The group's id.
        group: String,
    },
    /// Another consumer has the same `group.instance.id` and has not left the group.
    /// [`GroupProtocol::Consumer`](crate::GroupProtocol::Consumer) rejects the newer consumer. It can join after the other one
    /// has closed, or after that one's session has expired.
    UnreleasedInstanceId {
        /// The group's id.
        group: String,
    },
    /// `group.remote.assignor` is not among the broker's `group.consumer.assignors`.
    UnsupportedAssignor {
        /// The group's id.
        group: String,
    },
    /// The group's members have no assignor in common with this consumer, or use a different `group.protocol`.
    InconsistentGroupProtocol {
        /// The group's id.
        group: String,
    },
    /// `session.timeout.ms` is outside the range that the broker allows.
    InvalidSessionTimeout {
        /// The group's id.
        group: String,
    },
    /// An application callback failed during a call of the consumer. The error's source is the callback's error.
    CallbackFailed {
        /// The callback that failed.
        callback: &'static str,
    },
    /// The metadata of a committed offset is longer than `offset.metadata.max.bytes`.
    OffsetMetadataTooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The file system is out of space or inodes, or a quota is exhausted. The message says which. The log is intact,
    /// and you can repeat the call after freeing space.
    StorageFull,
    /// The store has reached `store.max.bytes`. The record was not stored. You can repeat the call after records have been
    /// deleted.
    StoreFull {
        /// Bytes of record batches in all logs.
        used: u64,
        /// The limit, in bytes.
        limit: u64,
    },
    /// The disk failed. After a failed sync, a partition rejects further appends. Records that were visible stay readable. Reopen
    /// the broker to determine which records are stored.
    Storage {
        /// What failed and what to do.
        reason: String,
    },
    /// A call on a [replica](crate::manual::replica) failed. From `close`, it means that the directory itself is closed and durable.
    Replica {
        /// The class of the failure.
        failure: ReplicaFailure,
        /// What failed and what to do.
        reason: String,
    },
    /// An operation on a file or directory failed in the operating system.
    Io {
        /// The operation, such as `open` or `create directory`.
        operation: &'static str,
    },
}

/// Why a call on a replica has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaFailure {
    /// The store did not answer in time, or failed in a way that may pass.
    Unavailable,
    /// The store or its settings need a change: credentials are rejected, or the bucket or directory does not exist.
    Rejected,
    /// The replica belongs to another directory, or is ahead of this one. Only a takeover lets this directory write to it.
    Fenced,
    /// An object is missing or damaged.
    Damaged,
    /// A newer release has written the replica.
    NewerFormat,
    /// The replica has no point, or none at or before the requested time.
    NoPoint,
    /// The data directory cannot be copied, because a partition is corrupt or has failed.
    Source,
}
