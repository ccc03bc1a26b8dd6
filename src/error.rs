//! The crate's single error type, which carries a kind, a location and a source.
//!
//! Kinds have Kafka's names, so that the server can map them to Kafka's error codes. There are three families: *usage*
//! errors (an invalid argument, a closed broker), *retriable* errors ([`Error::is_retriable`]) and *storage* errors
//! (the disk failed or holds corrupt data; [`Error::is_storage`]).

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::types::{Offset, TopicPartition};

mod context;
mod exhausted;
mod kind;
mod messages;
mod record_error;
mod shorten;

pub(crate) use context::ErrorContext;
pub(crate) use exhausted::ExhaustedResource;
pub use kind::{ErrorKind, ReplicaFailure};
pub use record_error::RecordError;
pub(crate) use shorten::shorten;
use shorten::{shorten_strings, shorten_topic_name};

/// The result of every fallible call of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of this crate, with its kind and the partition or file in which it occurred.
///
/// It has the size of a pointer and is cheap to clone. All records of a failed batch share one error.
#[derive(Clone)]
pub struct Error(Arc<ErrorInner>);

#[derive(Clone)]
struct ErrorInner {
    kind: ErrorKind,
    partition: Option<TopicPartition>,
    file: Option<PathBuf>,
    file_pos: Option<u64>,
    next_readable_offset: Option<Offset>,
    /// The file system resource that ran out, if that caused the error.
    exhausted_resource: Option<ExhaustedResource>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Creates an error without a partition, file or source.
    pub(crate) fn new(mut kind: ErrorKind) -> Self {
        shorten_strings(&mut kind);
        Error(Arc::new(ErrorInner {
            kind,
            partition: None,
            file: None,
            file_pos: None,
            next_readable_offset: None,
            exhausted_resource: None,
            source: None,
        }))
    }

    /// Creates the error for a failed system call on `path`. Running out of space, inodes or quota becomes the
    /// retriable kind `StorageFull`, and the message names the exhausted resource.
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        let exhausted_resource = ExhaustedResource::from_io_error(path, &source);
        let kind = if exhausted_resource.is_some() { ErrorKind::StorageFull } else { ErrorKind::Io { operation } };
        Error::new(kind)
            .modify_inner(|inner| inner.exhausted_resource = exhausted_resource)
            .at_file(path)
            .caused_by(source)
    }

    pub(crate) fn illegal_argument(reason: impl Into<String>) -> Self {
        Error::new(ErrorKind::IllegalArgument { reason: reason.into() })
    }

    /// Creates the timeout error that `wait_timeout` returns when `subject` was not acknowledged within `timeout`.
    #[cold]
    pub(crate) fn not_acknowledged_within(subject: &str, timeout: std::time::Duration) -> Self {
        Error::timeout(format!("{subject} was not acknowledged within {timeout:?}"))
    }

    pub(crate) fn timeout(what: impl Into<String>) -> Self {
        Error::new(ErrorKind::Timeout { what: what.into() })
    }

    #[cold]
    pub(crate) fn unknown_partition(name: &TopicPartition) -> Self {
        let (topic, partition) = (name.topic().to_owned(), Some(name.partition()));
        Error::new(ErrorKind::UnknownTopicOrPartition { topic, partition })
    }

    pub(crate) fn unknown_topic(topic: &str) -> Self {
        Error::new(ErrorKind::UnknownTopicOrPartition { topic: topic.to_owned(), partition: None })
    }

    pub(crate) fn invalid_topic(topic: &str, reason: &'static str) -> Self {
        Error::new(ErrorKind::InvalidTopic { topic: topic.to_owned(), reason })
    }

    pub(crate) fn unknown_group(group: &str) -> Self {
        Error::new(ErrorKind::GroupIdNotFound { group: group.to_owned() })
    }

    #[cold]
    pub(crate) fn record_too_large(size: usize, limit: usize) -> Self {
        Error::new(ErrorKind::RecordTooLarge { size, limit })
    }

    #[cold]
    pub(crate) fn closed() -> Self {
        Error::new(ErrorKind::Closed)
    }

    pub(crate) fn illegal_state(reason: impl Into<String>) -> Self {
        Error::new(ErrorKind::IllegalState { reason: reason.into() })
    }

    pub(crate) fn storage(reason: impl Into<String>) -> Self {
        Error::new(ErrorKind::Storage { reason: reason.into() })
    }

    pub(crate) fn in_partition(self, partition: &TopicPartition) -> Self {
        let mut partition = partition.clone();
        shorten_topic_name(&mut partition);
        self.modify_inner(|inner| inner.partition = Some(partition))
    }

    pub(crate) fn at_file(self, path: &Path) -> Self {
        self.modify_inner(|inner| inner.file = Some(path.to_owned()))
    }

    pub(crate) fn at_file_pos(self, file_pos: u64) -> Self {
        self.modify_inner(|inner| inner.file_pos = Some(file_pos))
    }

    /// Adds the offset after the unreadable ones to a `CorruptRecord`. It is at least one above the first of them.
    pub(crate) fn readable_from(self, next: Offset) -> Self {
        let ErrorKind::CorruptRecord { offset, .. } = *self.kind() else { return self };
        self.modify_inner(|inner| inner.next_readable_offset = Some(next.max(offset.saturating_add(1))))
    }

    pub(crate) fn caused_by(self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.modify_inner(|inner| inner.source = Some(Arc::new(source)))
    }

    pub(crate) fn caused_by_boxed(self, source: Box<dyn StdError + Send + Sync>) -> Self {
        self.modify_inner(|inner| inner.source = Some(source.into()))
    }

    /// Returns whether a topic, or a partition of it, does not exist or has been deleted.
    pub(crate) fn is_unknown_topic(&self) -> bool {
        matches!(self.kind(), ErrorKind::UnknownTopicOrPartition { .. })
    }

    /// Returns whether the disk or the store is full.
    pub(crate) fn is_lack_of_space(&self) -> bool {
        matches!(self.kind(), ErrorKind::StorageFull | ErrorKind::StoreFull { .. })
    }

    pub(crate) fn is_corrupt_record(&self) -> bool {
        matches!(self.kind(), ErrorKind::CorruptRecord { .. })
    }

    /// Returns whether the source is an I/O error of kind `NotFound`.
    pub(crate) fn is_not_found(&self) -> bool {
        self.io_source().is_some_and(|source| source.kind() == io::ErrorKind::NotFound)
    }

    /// Returns whether this is an I/O error that may pass without anything being freed or repaired.
    pub(crate) fn is_transient_io(&self) -> bool {
        self.is_retriable() && matches!(self.kind(), ErrorKind::Io { .. })
    }

    /// Returns whether a connection has given up waiting for the owner of its directory.
    pub(crate) fn is_owner_unreachable(&self) -> bool {
        matches!(self.kind(), ErrorKind::NotRunning { .. } | ErrorKind::ConnectionLost { .. })
    }

    fn io_source(&self) -> Option<&io::Error> {
        self.source()?.downcast_ref()
    }

    fn modify_inner(mut self, change: impl FnOnce(&mut ErrorInner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Returns the kind of error.
    pub fn kind(&self) -> &ErrorKind {
        &self.0.kind
    }

    /// Returns the affected partition, if any.
    pub fn partition(&self) -> Option<&TopicPartition> {
        self.0.partition.as_ref()
    }

    /// Returns the affected file or directory, if any.
    pub fn file(&self) -> Option<&Path> {
        self.0.file.as_deref()
    }

    /// Returns the position of the error in [`file`](Error::file), in bytes from the start.
    pub fn file_pos(&self) -> Option<u64> {
        self.0.file_pos
    }

    /// Returns the offset at which a reader can continue after a [`CorruptRecord`](ErrorKind::CorruptRecord) from a local fetch or poll.
    ///
    /// The offsets in between are unreadable. They are those of one batch, unless the damage also hides the start of the next one.
    /// At `read_committed`, the error also concerns each batch of a transaction whose marker is unreadable.
    /// The result is `None` for other errors, and if the end of the damage is unknown.
    ///
    /// ```
    /// use thalweg::{FetchOptions, Offset, Partition, Records};
    ///
    /// fn read_intact(log: &Partition, mut offset: Offset) -> thalweg::Result<Records> {
    ///     loop {
    ///         match log.fetch(offset, &FetchOptions::new()).and_then(|fetched| fetched.decode(true)) {
    ///             Err(error) => offset = error.next_readable_offset().ok_or(error)?,
    ///             records => return records,
    ///         }
    ///     }
    /// }
    /// ```
    pub fn next_readable_offset(&self) -> Option<Offset> {
        self.0.next_readable_offset
    }

    /// Returns whether the same call can succeed later, with the same arguments and without reopening the broker.
    ///
    /// This is true for a full disk or store, a topic that does not exist yet, and transient errors such as a lack of file
    /// handles.
    pub fn is_retriable(&self) -> bool {
        match self.kind() {
            ErrorKind::StorageFull
            | ErrorKind::StoreFull { .. }
            | ErrorKind::UnknownTopicOrPartition { .. }
            | ErrorKind::Timeout { .. }
            | ErrorKind::BufferExhausted { .. }
            | ErrorKind::RebalanceInProgress { .. }
            | ErrorKind::RetriableCommitFailed
            | ErrorKind::NotRunning { .. }
            | ErrorKind::ConcurrentTransactions { .. }
            | ErrorKind::Replica { failure: ReplicaFailure::Unavailable, .. }
            | ErrorKind::Cluster { is_retriable: true, .. } => true,
            ErrorKind::Io { .. } => self.io_source().is_some_and(is_transient),
            _ => false,
        }
    }

    /// Returns whether this is a storage error: a failed or full disk, another I/O error, or corrupt data in a log.
    pub fn is_storage(&self) -> bool {
        matches!(
            self.kind(),
            ErrorKind::Storage { .. } | ErrorKind::Io { .. } | ErrorKind::StorageFull | ErrorKind::CorruptRecord { .. }
        )
    }

    /// Returns Kafka's error code for this kind (`Errors` in Kafka's sources), or -1 (unknown server error) if Kafka has none.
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
            | ErrorKind::Replica { .. }
            | ErrorKind::CallbackFailed { .. }
            | ErrorKind::RetriableCommitFailed
            | ErrorKind::Serialization { .. }
            | ErrorKind::RecordDeserialization { .. }
            | ErrorKind::Closed
            | ErrorKind::Wakeup
            | ErrorKind::TransactionAborted
            | ErrorKind::DirectoryLocked { .. }
            | ErrorKind::NotRunning { .. }
            | ErrorKind::ConnectionLost { .. }
            | ErrorKind::NotADataDirectory { .. }
            | ErrorKind::NoOffsetForPartition { .. } => -1,
        }
    }
}

/// Returns whether an I/O error is transient: the call was interrupted or would block, or memory or file handles ran
/// out.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    // Windows: `ERROR_TOO_MANY_OPEN_FILES` and `ERROR_NO_SYSTEM_RESOURCES`. Unix: `ENFILE` and `EMFILE`. The lists must
    // be separate, because 23 means a bad sector on Windows.
    const TOO_MANY_OPEN_FILES_OS_CODES: [i32; 2] = if cfg!(windows) { [4, 1450] } else { [23, 24] };
    let transient = [io::ErrorKind::Interrupted, io::ErrorKind::WouldBlock, io::ErrorKind::OutOfMemory];
    transient.contains(&error.kind())
        || error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES_OS_CODES.contains(&code))
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.exhausted_resource {
            Some(exhausted_resource) => f.write_str(exhausted_resource.message())?,
            None => self.0.kind.fmt(f)?,
        }
        if let Some(partition) = &self.0.partition {
            write!(f, ", partition {partition}")?;
        }
        if let Some(file) = &self.0.file {
            write!(f, ", at {}", shorten(&file.to_string_lossy()))?;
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

impl fmt::Debug for Error {
    /// Writes a human-readable message, because Rust prints the `Debug` form of an error that `main` returns.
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
    fn error_message_names_the_failed_operation_and_its_cause() {
        let error = Error::io("open", Path::new("/d/00.log"), io::Error::from(io::ErrorKind::PermissionDenied))
            .in_partition(&TopicPartition::new("t", 1))
            .at_file_pos(61);
        assert_eq!(error.to_string(), "could not open, partition t-1, at /d/00.log, byte 61: permission denied");
    }

    #[test]
    fn full_disk_error_is_retriable_unlike_permission_error() {
        let full = Error::io("write", Path::new("x"), io::Error::from(io::ErrorKind::StorageFull));
        assert!(full.is_retriable() && full.is_storage());
        let denied = Error::io("write", Path::new("x"), io::Error::from(io::ErrorKind::PermissionDenied));
        assert!(!denied.is_retriable() && denied.is_storage());
    }

    #[test]
    fn store_full_error_is_classified_as_retriable() {
        let full = Error::new(ErrorKind::StoreFull { used: 95, limit: 100 });
        assert!(full.is_retriable() && !full.is_storage());
        assert_eq!(full.kafka_code(), 56);
        assert!(full.to_string().contains("95 of the 100 bytes of store.max.bytes"), "{full}");
    }

    /// A `main` that returns an error prints the `Debug` form.
    #[test]
    fn debug_output_of_error_is_a_readable_message() {
        let missing = Error::new(ErrorKind::UnknownTopicOrPartition { topic: "t".to_owned(), partition: None });
        let error = Error::new(ErrorKind::Timeout { what: "the topic was not created".to_owned() }).caused_by(missing);
        assert_eq!(format!("{:?}", Err::<(), _>(error)), "Err(timed out: the topic was not created: unknown topic t)");
    }

    #[test]
    fn result_with_error_is_as_small_as_a_pointer() {
        assert_eq!(size_of::<Result<()>>(), size_of::<usize>());
    }
}
