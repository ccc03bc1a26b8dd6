//! What can happen, with what a caller needs to act on it.

use std::path::PathBuf;

#[cfg(doc)]
use super::Error;
use crate::types::{ConsumedRecord, Offset, RecordPart, TopicPartition};

/// The kinds of [`Error`], with the data a caller acts on. The names are Kafka's where Kafka has the thing. Of a name or text
/// longer than 600 bytes only the ends are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument that can never be right, such as a negative offset.
    IllegalArgument {
        /// What is wrong with it.
        reason: String,
    },
    /// A call that does not fit the object's state, such as `poll` without a subscription.
    IllegalState {
        /// What the call needs.
        reason: String,
    },
    /// A Kafka cluster could not be reached, or refused something.
    Cluster {
        /// What happened, with what the cluster says.
        reason: String,
        /// Whether another try can succeed.
        is_retriable: bool,
    },
    /// The broker, producer or consumer has been closed.
    Closed,
    /// Another broker, in this process or another one, has the data directory open.
    DirectoryLocked {
        /// The data directory.
        directory: PathBuf,
        /// The process that holds it, where it could be read from the lock file.
        pid: Option<u32>,
    },
    /// The directory holds something, but not a thalweg or Kafka data directory.
    NotADataDirectory {
        /// The directory.
        directory: PathBuf,
        /// The first name found in it that does not belong to a data directory.
        found: String,
    },
    /// A topic name that Kafka would refuse.
    InvalidTopic {
        /// The name.
        topic: String,
        /// Which rule it breaks.
        reason: &'static str,
    },
    /// The topic is there already.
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
    /// The topic was deleted and made anew since an offset was found in it: the offset means nothing in the new one.
    InconsistentTopicId {
        /// The topic's name.
        topic: String,
    },
    /// A number of partitions outside 1 to [`MAX_PARTITIONS`](crate::MAX_PARTITIONS), or not larger than the one that the
    /// topic has.
    InvalidPartitions {
        /// The number asked for.
        requested: i32,
    },
    /// A setting outside its range.
    InvalidConfig {
        /// Kafka's key.
        key: String,
        /// The value given.
        value: String,
        /// What would be accepted.
        expected: &'static str,
    },
    /// A record larger than the producer or the topic accepts.
    RecordTooLarge {
        /// Size of the record, in bytes, with everything its batch adds to it.
        size: usize,
        /// The limit that it exceeds, in bytes.
        limit: usize,
    },
    /// The topic's settings rule the call out.
    PolicyViolation {
        /// Which setting, and why.
        reason: &'static str,
    },
    /// A record that its topic refuses, such as one without a key in a compacted topic.
    InvalidRecord {
        /// Why.
        reason: &'static str,
    },
    /// A batch that was handed in is not what its checksum was computed for, or its compressed records are damaged. Nothing
    /// of it is in the log.
    CorruptMessage {
        /// What does not hold.
        reason: String,
    },
    /// A record's timestamp lies outside what its topic accepts.
    InvalidTimestamp {
        /// The timestamp.
        timestamp: i64,
        /// Why it is refused.
        reason: &'static str,
    },
    /// Bytes in a log that are not what was written: a checksum, a length or an order does not hold.
    CorruptRecord {
        /// The first offset that cannot be read; a consumer goes on by seeking past it.
        offset: Offset,
        /// What does not hold.
        reason: String,
    },
    /// A batch is compressed with a codec that this build cannot inflate.
    UnsupportedCompression {
        /// Kafka's number of the codec.
        codec: u8,
    },
    /// The offset is not in the log. The valid range is `log_start..=log_end`; for deleting records, up to the high watermark.
    /// One that lies below it is of records that are gone. One above it has never been, or a power cut took the end of the
    /// log.
    OffsetOutOfRange {
        /// The offset asked for.
        requested: Offset,
        /// The first offset there is.
        log_start: Offset,
        /// End (exclusive) of what can be read.
        high_watermark: Offset,
        /// The offset that the next record will get.
        log_end: Offset,
    },
    /// What was read before this position is not in the log any more: a crash took it, and other records have the same offsets
    /// now, or will have them.
    LogTruncation {
        /// The position.
        requested: Offset,
        /// The leader epoch of the record before it.
        leader_epoch: i32,
        /// The first offset that is not what it was; `None` if the log knows nothing of the epoch.
        diverges_at: Option<Offset>,
    },
    /// Another thread has ended the call: [`Waker::wake`](crate::consumer::Waker::wake).
    Wakeup,
    /// Something did not happen in the time that it was given. The cause, if there is one, says why.
    Timeout {
        /// What was waited for.
        what: String,
    },
    /// A producer's memory was in use up for `max.block.ms`, or a call that does not wait met it so. The record was not
    /// taken.
    BufferExhausted {
        /// Bytes asked for.
        requested: u64,
        /// `buffer.memory`.
        limit: u64,
    },
    /// A serializer refused a key or a value. Nothing was sent. What the serializer said is the error's source.
    Serialization {
        /// Which of both, and for which topic.
        reason: String,
    },
    /// A deserializer refused a key or a value, or panicked. What it said is the error's source.
    ///
    /// The position of the consumer is on the record, so that the error comes again until the application does something
    /// about it: as a rule it keeps the record somewhere and [seeks](crate::Consumer::seek) to the offset behind it.
    RecordDeserialization {
        /// Which of both.
        origin: RecordPart,
        /// The record in bytes, with its partition, offset and timestamp.
        record: Box<ConsumedRecord>,
    },
    /// The sequence number of an idempotent producer's batch is not the one that follows, and the batch is none of the
    /// last five.
    OutOfOrderSequence {
        /// The producer.
        producer_id: i64,
        /// The batch's first sequence number.
        sequence: i32,
        /// The one that would follow.
        expected: i32,
    },
    /// A later producer with the same id has written to the partition.
    InvalidProducerEpoch {
        /// The producer.
        producer_id: i64,
        /// The epoch of the batch.
        epoch: i16,
        /// The epoch known to the partition.
        current: i16,
    },
    /// The state of the producer's transaction does not allow it: a batch outside the one that is open, or for a partition that is
    /// not in it, or an end other than the one that is decided.
    InvalidTxnState {
        /// The producer.
        producer_id: i64,
    },
    /// A newer producer has the same `transactional.id`. This one is out for good: close it.
    ProducerFenced {
        /// `transactional.id`.
        transactional_id: String,
    },
    /// The `transactional.id` is not this producer's, as after `transactional.id.expiration.ms` without use. Close the producer.
    InvalidProducerIdMapping {
        /// `transactional.id`.
        transactional_id: String,
    },
    /// A transaction of this `transactional.id` is being ended, or waits for a backup to be over. Call again.
    ConcurrentTransactions {
        /// `transactional.id`.
        transactional_id: String,
    },
    /// `transaction.timeout.ms` is 0, or above the broker's `transaction.max.timeout.ms`.
    InvalidTransactionTimeout,
    /// The transaction cannot be committed: [abort](crate::Producer::abort_transaction) it, and begin another. What has failed in
    /// it is the error's source.
    TransactionAbortable {
        /// Why.
        reason: &'static str,
    },
    /// The record was not written, because its transaction was aborted before.
    TransactionAborted,
    /// This version cannot do that.
    UnsupportedVersion {
        /// What was asked for.
        feature: &'static str,
    },
    /// No committed offset, and `auto.offset.reset` is `none`.
    NoOffsetForPartition {
        /// The partitions without one.
        partitions: Vec<TopicPartition>,
    },
    /// The call needs a `group.id`, or the one given is empty.
    InvalidGroupId,
    /// The group does not know the member: it left, or was never in.
    UnknownMemberId {
        /// The group's id.
        group: String,
    },
    /// Nothing is known of the group: no offset is committed, and nobody is a member.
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
    /// The record is not in the hands of this delivery any more: it was acknowledged before, its time was over, or it has been
    /// delivered again.
    InvalidRecordState {
        /// The record, or the first of several.
        offset: Offset,
    },
    /// The group has as many members as it may have.
    GroupMaxSizeReached {
        /// The group's id.
        group: String,
        /// The largest number of members.
        limit: usize,
    },
    /// The commit was refused because the consumer is not a member of its group, or not any more: others have its partitions.
    /// The error's source says why.
    CommitFailed {
        /// The group's id.
        group: String,
    },
    /// The group is about to share out its partitions anew. Poll, which takes part in it, and commit again.
    RebalanceInProgress {
        /// The group's id.
        group: String,
    },
    /// A commit that nobody waited for failed for a reason that can pass, which is the error's source. It is not tried again:
    /// that could undo a newer one.
    RetriableCommitFailed,
    /// A newer consumer has the same `group.instance.id`. This one is out for good.
    FencedInstanceId {
        /// The group's id.
        group: String,
    },
    /// Another consumer has the same `group.instance.id` and has not left. With
    /// [`GroupProtocol::Consumer`](crate::GroupProtocol::Consumer) the later one is refused: it can join when the other has
    /// closed, or its session has ended.
    UnreleasedInstanceId {
        /// The group's id.
        group: String,
    },
    /// `group.remote.assignor` is not among the broker's `group.consumer.assignors`.
    UnsupportedAssignor {
        /// The group's id.
        group: String,
    },
    /// The members of the group have no assignor in common with this one, or another `group.protocol`.
    InconsistentGroupProtocol {
        /// The group's id.
        group: String,
    },
    /// `session.timeout.ms` is outside of what the broker allows.
    InvalidSessionTimeout {
        /// The group's id.
        group: String,
    },
    /// A function of the application failed that a call of the consumer had to run. What it said is the error's source.
    CallbackFailed {
        /// The function.
        callback: &'static str,
    },
    /// The metadata of a committed offset is longer than `offset.metadata.max.bytes`.
    OffsetMetadataTooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The file system has no more space or inodes, or a quota is used up: the error's text says which. The log is unharmed;
    /// the call can be tried again once there is room.
    StorageFull,
    /// The store has as many bytes as `store.max.bytes` allows. The record is in no log; the call can be tried again once
    /// records have been deleted.
    StoreFull {
        /// Bytes of record batches in all logs.
        used: u64,
        /// The limit, in bytes.
        limit: u64,
    },
    /// The disk failed. A partition that saw a failed sync takes no more appends; what readers saw stays readable, and
    /// opening the broker again finds out what is really stored.
    Storage {
        /// What failed and what to do.
        reason: String,
    },
    /// The operating system refused an operation on a file or directory.
    Io {
        /// The operation, such as `open` or `create directory`.
        operation: &'static str,
    },
}
