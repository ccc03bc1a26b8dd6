//! One error type for the whole crate: what happened, where, and what a caller can act on.
//!
//! Kinds carry Kafka's names, so that a wire server maps them to Kafka's codes one to one. They fall into three
//! families: *yours* (a bad argument, a closed engine), *retry* ([`Error::is_retriable`]) and *storage* (the disk failed
//! or holds what it should not; [`Error::is_storage`]).

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::types::{ConsumedRecord, Offset, RecordPart, TopicPartition};

mod lack;
mod long_texts;
mod record_error;

use lack::Lack;
use long_texts::{cut, cut_partition, cut_texts};
pub use record_error::RecordError;

/// The result of every fallible call of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// What went wrong, with the place where it did. One word wide and cheap to clone: a failed batch hands the same error
/// to every record that was in it.
#[derive(Clone)]
pub struct Error(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    partition: Option<TopicPartition>,
    file: Option<PathBuf>,
    file_pos: Option<u64>,
    /// What the file system had no more of, if that is why it refused something.
    lack: Option<Lack>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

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

impl Error {
    /// An error without a place.
    pub(crate) fn new(mut kind: ErrorKind) -> Self {
        cut_texts(&mut kind);
        Error(Arc::new(Inner { kind, partition: None, file: None, file_pos: None, lack: None, source: None }))
    }

    /// An operation that the system refused on `path`. A lack of room gets its own kind, because it can be retried, and says
    /// what is missing.
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        let lack = Lack::of(path, &source);
        let kind = if lack.is_some() { ErrorKind::StorageFull } else { ErrorKind::Io { operation } };
        Error::new(kind).with(|inner| inner.lack = lack).at_file(path).caused_by(source)
    }

    pub(crate) fn illegal_argument(reason: impl Into<String>) -> Self {
        Error::new(ErrorKind::IllegalArgument { reason: reason.into() })
    }

    pub(crate) fn illegal_state(reason: impl Into<String>) -> Self {
        Error::new(ErrorKind::IllegalState { reason: reason.into() })
    }

    pub(crate) fn storage(reason: impl Into<String>) -> Self {
        Error::new(ErrorKind::Storage { reason: reason.into() })
    }

    pub(crate) fn in_partition(self, partition: &TopicPartition) -> Self {
        let mut partition = partition.clone();
        cut_partition(&mut partition);
        self.with(|inner| inner.partition = Some(partition))
    }

    pub(crate) fn at_file(self, path: &Path) -> Self {
        self.with(|inner| inner.file = Some(path.to_owned()))
    }

    pub(crate) fn at_file_pos(self, file_pos: u64) -> Self {
        self.with(|inner| inner.file_pos = Some(file_pos))
    }

    pub(crate) fn caused_by(self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.with(|inner| inner.source = Some(Arc::new(source)))
    }

    pub(crate) fn caused_by_boxed(self, source: Box<dyn StdError + Send + Sync>) -> Self {
        self.with(|inner| inner.source = Some(source.into()))
    }

    /// Whether the system said that there is no such file.
    pub(crate) fn is_not_found(&self) -> bool {
        self.io_source().is_some_and(|source| source.kind() == io::ErrorKind::NotFound)
    }

    fn io_source(&self) -> Option<&io::Error> {
        self.0.source.as_deref().and_then(|source| (source as &dyn StdError).downcast_ref::<io::Error>())
    }

    fn with(mut self, change: impl FnOnce(&mut Inner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// What went wrong.
    pub fn kind(&self) -> &ErrorKind {
        &self.0.kind
    }

    /// The partition it concerns, if it concerns one.
    pub fn partition(&self) -> Option<&TopicPartition> {
        self.0.partition.as_ref()
    }

    /// The file or directory it concerns, if it concerns one.
    pub fn file(&self) -> Option<&Path> {
        self.0.file.as_deref()
    }

    /// Number of bytes from the beginning of [`file`](Error::file) to the place it concerns.
    pub fn file_pos(&self) -> Option<u64> {
        self.0.file_pos
    }

    /// Whether the same call can succeed later without anybody changing its arguments or reopening the broker: a full disk
    /// or store, a topic that is not there yet, and what passes by itself, such as a lack of file handles.
    pub fn is_retriable(&self) -> bool {
        match self.kind() {
            ErrorKind::StorageFull
            | ErrorKind::StoreFull { .. }
            | ErrorKind::UnknownTopicOrPartition { .. }
            | ErrorKind::Timeout { .. }
            | ErrorKind::BufferExhausted { .. }
            | ErrorKind::RebalanceInProgress { .. }
            | ErrorKind::RetriableCommitFailed
            | ErrorKind::ConcurrentTransactions { .. }
            | ErrorKind::Cluster { is_retriable: true, .. } => true,
            ErrorKind::Io { .. } => self.io_source().is_some_and(is_passing),
            _ => false,
        }
    }

    /// Whether the disk failed or holds what it should not.
    pub fn is_storage(&self) -> bool {
        matches!(
            self.kind(),
            ErrorKind::Storage { .. } | ErrorKind::Io { .. } | ErrorKind::StorageFull | ErrorKind::CorruptRecord { .. }
        )
    }

    /// Kafka's error code for this kind (`Errors` in Kafka's sources); -1, unknown server error, where Kafka has none.
    pub fn kafka_code(&self) -> i16 {
        match self.kind() {
            ErrorKind::OffsetOutOfRange { .. } | ErrorKind::LogTruncation { .. } => 1,
            ErrorKind::CorruptRecord { .. } | ErrorKind::CorruptMessage { .. } => 2,
            ErrorKind::UnknownTopicOrPartition { .. } => 3,
            ErrorKind::InconsistentTopicId { .. } => 103,
            ErrorKind::Timeout { .. } | ErrorKind::BufferExhausted { .. } => 7,
            ErrorKind::RecordTooLarge { .. } => 10,
            ErrorKind::OffsetMetadataTooLarge { .. } => 12,
            ErrorKind::InvalidTopic { .. } => 17,
            ErrorKind::InconsistentGroupProtocol { .. } => 23,
            ErrorKind::InvalidGroupId => 24,
            ErrorKind::UnknownMemberId { .. } | ErrorKind::CommitFailed { .. } => 25,
            ErrorKind::InvalidSessionTimeout { .. } => 26,
            ErrorKind::RebalanceInProgress { .. } => 27,
            ErrorKind::InvalidTimestamp { .. } => 32,
            ErrorKind::UnsupportedVersion { .. } => 35,
            ErrorKind::TopicAlreadyExists { .. } => 36,
            ErrorKind::InvalidPartitions { .. } => 37,
            ErrorKind::InvalidConfig { .. } => 40,
            ErrorKind::IllegalArgument { .. } => 42,
            ErrorKind::PolicyViolation { .. } => 44,
            ErrorKind::OutOfOrderSequence { .. } => 45,
            ErrorKind::InvalidProducerEpoch { .. } => 47,
            ErrorKind::InvalidTxnState { .. } => 48,
            ErrorKind::InvalidProducerIdMapping { .. } => 49,
            ErrorKind::InvalidTransactionTimeout => 50,
            ErrorKind::ConcurrentTransactions { .. } => 51,
            ErrorKind::ProducerFenced { .. } => 90,
            ErrorKind::TransactionAbortable { .. } => 120,
            ErrorKind::StorageFull | ErrorKind::StoreFull { .. } | ErrorKind::Storage { .. } | ErrorKind::Io { .. } => {
                56
            }
            ErrorKind::NonEmptyGroup { .. } => 68,
            ErrorKind::GroupIdNotFound { .. } => 69,
            ErrorKind::UnsupportedCompression { .. } => 76,
            ErrorKind::GroupMaxSizeReached { .. } => 81,
            ErrorKind::FencedInstanceId { .. } => 82,
            ErrorKind::GroupSubscribedToTopic { .. } => 86,
            ErrorKind::InvalidRecord { .. } => 87,
            ErrorKind::UnreleasedInstanceId { .. } => 111,
            ErrorKind::UnsupportedAssignor { .. } => 112,
            ErrorKind::InvalidRecordState { .. } => 121,
            ErrorKind::IllegalState { .. }
            | ErrorKind::Cluster { .. }
            | ErrorKind::CallbackFailed { .. }
            | ErrorKind::RetriableCommitFailed
            | ErrorKind::Serialization { .. }
            | ErrorKind::RecordDeserialization { .. }
            | ErrorKind::Closed
            | ErrorKind::Wakeup
            | ErrorKind::TransactionAborted
            | ErrorKind::DirectoryLocked { .. }
            | ErrorKind::NotADataDirectory { .. }
            | ErrorKind::NoOffsetForPartition { .. } => -1,
        }
    }
}

/// Whether an operation failed for want of something that comes back: handles, memory, a moment without a signal.
fn is_passing(error: &io::Error) -> bool {
    // `ERROR_TOO_MANY_OPEN_FILES` and `ERROR_NO_SYSTEM_RESOURCES`, or `ENFILE` and `EMFILE`. On Windows 23 is a damaged sector.
    const NO_HANDLES: [i32; 2] = if cfg!(windows) { [4, 1450] } else { [23, 24] };
    let passing = [io::ErrorKind::Interrupted, io::ErrorKind::WouldBlock, io::ErrorKind::OutOfMemory];
    passing.contains(&error.kind()) || error.raw_os_error().is_some_and(|code| NO_HANDLES.contains(&code))
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.lack {
            Some(lack) => f.write_str(lack.text())?,
            None => self.0.kind.fmt(f)?,
        }
        if let Some(partition) = &self.0.partition {
            write!(f, ", partition {partition}")?;
        }
        if let Some(file) = &self.0.file {
            write!(f, ", at {}", cut(&file.to_string_lossy()))?;
        }
        if let Some(file_pos) = self.0.file_pos {
            write!(f, ", byte {file_pos}")?;
        }
        if let Some(source) = &self.0.source {
            write!(f, ": {source}")?;
        }
        Ok(())
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ErrorKind::IllegalArgument { reason } | ErrorKind::IllegalState { reason } => f.write_str(reason),
            ErrorKind::Cluster { reason, .. } => write!(f, "the Kafka cluster: {reason}"),
            ErrorKind::Closed => f.write_str("closed"),
            ErrorKind::DirectoryLocked { directory, pid } => {
                write!(f, "the data directory {} is open already", directory.display())?;
                match pid {
                    Some(pid) => write!(f, ", by process {pid}"),
                    None => f.write_str(", by another process or another broker of this one"),
                }
            }
            ErrorKind::NotADataDirectory { directory, found } if ["nothing", ".lock"].contains(&found.as_str()) => {
                write!(f, "{} has no data yet: a broker has to open it first", directory.display())
            }
            ErrorKind::NotADataDirectory { directory, found } => write!(
                f,
                "{} is not a thalweg data directory: it has no meta.properties but holds {found}; name an empty or new \
                 directory",
                directory.display()
            ),
            ErrorKind::InvalidTopic { topic, reason } => write!(f, "invalid topic name \"{topic}\": {reason}"),
            ErrorKind::TopicAlreadyExists { topic } => write!(f, "topic {topic} exists already"),
            ErrorKind::UnknownTopicOrPartition { topic, partition: None } => write!(f, "unknown topic {topic}"),
            ErrorKind::UnknownTopicOrPartition { topic, partition: Some(partition) } => {
                write!(f, "topic {topic} has no partition {partition}")
            }
            ErrorKind::InconsistentTopicId { topic } => write!(
                f,
                "topic {topic} was deleted and made anew, and offsets of the old one mean nothing in it: only those that \
                 polls return from now on do"
            ),
            ErrorKind::InvalidPartitions { requested } => {
                let max = crate::MAX_PARTITIONS;
                write!(f, "{requested} is not a number of partitions: 1 to {max} are possible, and more than before")
            }
            ErrorKind::InvalidConfig { key, value, expected } => match expected.strip_prefix("another key: ") {
                Some(which) => write!(f, "{key} is not a setting here: {which}"),
                None => write!(f, "{key} cannot be {value}: expected {expected}"),
            },
            ErrorKind::RecordTooLarge { size, limit } => {
                write!(f, "the record takes {size} bytes, the limit is {limit}")
            }
            ErrorKind::InvalidRecord { reason } => write!(f, "the topic refuses the record: {reason}"),
            ErrorKind::CorruptMessage { reason } => write!(f, "the batch is damaged: {reason}"),
            ErrorKind::PolicyViolation { reason } => f.write_str(reason),
            ErrorKind::InvalidTimestamp { timestamp, reason } => {
                write!(f, "timestamp {timestamp} is refused: {reason}")
            }
            ErrorKind::CorruptRecord { offset, reason } => {
                write!(f, "the log is corrupt at offset {offset}: {reason}")
            }
            ErrorKind::UnsupportedCompression { codec } => {
                write!(f, "this build cannot inflate compression codec {codec}")
            }
            ErrorKind::OffsetOutOfRange { requested, log_start, high_watermark, log_end } => {
                let side = if requested < log_start { "below the log start" } else { "above the log end" };
                write!(f, "offset {requested} is {side}: the log has {log_start} to {log_end}")?;
                if high_watermark == log_end { Ok(()) } else { write!(f, ", of which {high_watermark} can be read") }
            }
            ErrorKind::LogTruncation { requested, leader_epoch, diverges_at } => {
                write!(f, "what was read before offset {requested} in leader epoch {leader_epoch} is gone")?;
                match diverges_at {
                    Some(offset) => write!(f, ", from offset {offset} on"),
                    None => f.write_str(", and nothing is known of that epoch"),
                }
            }
            ErrorKind::Wakeup => f.write_str("woken by another thread"),
            ErrorKind::Timeout { what } => write!(f, "timed out: {what}"),
            ErrorKind::BufferExhausted { requested, limit } => {
                write!(f, "{requested} bytes more do not fit into the {limit} of buffer.memory")
            }
            ErrorKind::Serialization { reason } => write!(f, "not serialized: {reason}"),
            ErrorKind::RecordDeserialization { origin, record } => {
                let (at, behind) = (record.offset, record.offset.saturating_add(1));
                write!(
                    f,
                    "the {origin} of the record at offset {at} cannot be deserialized (to go on, seek to {behind})"
                )
            }
            ErrorKind::OutOfOrderSequence { producer_id, sequence, expected } => {
                write!(f, "producer {producer_id} sent sequence {sequence} where {expected} follows")
            }
            ErrorKind::InvalidProducerEpoch { producer_id, epoch, current } => {
                write!(f, "producer {producer_id} has epoch {current} by now, not {epoch}")
            }
            ErrorKind::InvalidTxnState { producer_id } => {
                write!(f, "the state of the transaction of producer {producer_id} does not allow that")
            }
            ErrorKind::ProducerFenced { transactional_id } => {
                write!(f, "a newer producer has the transactional.id {transactional_id}: close this one")
            }
            ErrorKind::InvalidProducerIdMapping { transactional_id } => {
                write!(f, "the transactional.id {transactional_id} has expired or is another's: make a new producer")
            }
            ErrorKind::ConcurrentTransactions { transactional_id } => {
                write!(f, "a transaction of {transactional_id} is being ended or waits for a backup: call again")
            }
            ErrorKind::InvalidTransactionTimeout => {
                f.write_str("transaction.timeout.ms must be from 1 to the broker's transaction.max.timeout.ms")
            }
            ErrorKind::TransactionAbortable { reason } => write!(f, "the transaction has to be aborted: {reason}"),
            ErrorKind::TransactionAborted => f.write_str("the record's transaction was aborted before it was written"),
            ErrorKind::UnsupportedVersion { feature } => write!(f, "not in this version: {feature}"),
            ErrorKind::NoOffsetForPartition { partitions } => {
                f.write_str("no committed offset and auto.offset.reset is none, for")?;
                partitions.iter().try_for_each(|partition| write!(f, " {partition}"))
            }
            ErrorKind::InvalidGroupId => f.write_str("this call needs a group.id that is not empty"),
            ErrorKind::UnknownMemberId { group } => write!(f, "not a member of group {group}"),
            ErrorKind::GroupIdNotFound { group } => write!(f, "there is no group {group}"),
            ErrorKind::GroupSubscribedToTopic { group, topic } => {
                write!(f, "a member of group {group} reads topic {topic}")
            }
            ErrorKind::NonEmptyGroup { group } => write!(f, "group {group} has a member, which has to leave first"),
            ErrorKind::InvalidRecordState { offset } => write!(
                f,
                "the record at offset {offset} is not in the hands of this delivery: it was acknowledged before, its time was over, or the workers were closed"
            ),
            ErrorKind::GroupMaxSizeReached { group, limit } => {
                write!(f, "group {group} has the {limit} members that group.max.size allows")
            }
            ErrorKind::CommitFailed { group } => write!(f, "group {group} refused the commit"),
            ErrorKind::RebalanceInProgress { group } => {
                write!(f, "group {group} is sharing out its partitions: poll, then commit again")
            }
            ErrorKind::RetriableCommitFailed => f.write_str("the commit failed and was not tried again"),
            ErrorKind::FencedInstanceId { group } => {
                write!(f, "a newer consumer of group {group} has the same group.instance.id")
            }
            ErrorKind::UnreleasedInstanceId { group } => {
                write!(f, "another consumer of group {group} has the same group.instance.id and has not left")
            }
            ErrorKind::UnsupportedAssignor { group } => {
                write!(f, "group {group} cannot use this group.remote.assignor: it is not in group.consumer.assignors")
            }
            ErrorKind::InconsistentGroupProtocol { group } => {
                write!(
                    f,
                    "group {group} is of another kind, or its members have another group.protocol or no assignor in common: consumer groups and queues need different names"
                )
            }
            ErrorKind::InvalidSessionTimeout { group } => write!(
                f,
                "session.timeout.ms of a member of group {group} lies outside of group.min.session.timeout.ms and \
                 group.max.session.timeout.ms"
            ),
            ErrorKind::CallbackFailed { callback } => write!(f, "{callback} failed"),
            ErrorKind::OffsetMetadataTooLarge { len, limit } => {
                write!(f, "the metadata of the offset has {len} bytes, the limit is {limit}")
            }
            ErrorKind::StorageFull => f.write_str(Lack::Space.text()),
            ErrorKind::StoreFull { used, limit } => {
                write!(
                    f,
                    "the store is full: {used} of the {limit} bytes of store.max.bytes are used; delete records, shorten \
                     a retention or raise the limit, and try again"
                )
            }
            ErrorKind::Storage { reason } => f.write_str(reason),
            ErrorKind::Io { operation } => write!(f, "could not {operation}"),
        }
    }
}

impl fmt::Debug for Error {
    /// In words: it is what a `main` that returns an error prints.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as &(dyn StdError + 'static))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_says_what_where_and_why() {
        let error = Error::io("open", Path::new("/d/00.log"), io::Error::from(io::ErrorKind::PermissionDenied))
            .in_partition(&TopicPartition::new("t", 1))
            .at_file_pos(61);
        assert_eq!(error.to_string(), "could not open, partition t-1, at /d/00.log, byte 61: permission denied");
    }

    #[test]
    fn a_full_disk_is_retriable_and_a_refused_open_is_not() {
        let full = Error::io("write", Path::new("x"), io::Error::from(io::ErrorKind::StorageFull));
        assert!(full.is_retriable() && full.is_storage());
        let denied = Error::io("write", Path::new("x"), io::Error::from(io::ErrorKind::PermissionDenied));
        assert!(!denied.is_retriable() && denied.is_storage());
    }

    #[test]
    fn a_full_store_is_retriable_and_no_fault_of_the_disk() {
        let full = Error::new(ErrorKind::StoreFull { used: 95, limit: 100 });
        assert!(full.is_retriable() && !full.is_storage());
        assert_eq!(full.kafka_code(), 56);
        assert!(full.to_string().contains("95 of the 100 bytes of store.max.bytes"), "{full}");
    }

    /// As a `main` prints it that returns it.
    #[test]
    fn debug_says_it_once_in_words() {
        let missing = Error::new(ErrorKind::UnknownTopicOrPartition { topic: "t".to_owned(), partition: None });
        let error = Error::new(ErrorKind::Timeout { what: "nobody created it".to_owned() }).caused_by(missing);
        assert_eq!(format!("{:?}", Err::<(), _>(error)), "Err(timed out: nobody created it: unknown topic t)");
    }

    #[test]
    fn one_word_wide() {
        assert_eq!(size_of::<Result<()>>(), size_of::<usize>());
    }
}
