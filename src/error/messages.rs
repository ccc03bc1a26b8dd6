//! The words for each kind of error.

use std::fmt;

use super::ErrorKind;
use super::lack::Lack;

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
