//! The message for each kind of error.

use std::fmt;

use super::ErrorKind;
use super::exhausted::ExhaustedResource;

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ErrorKind::IllegalArgument { reason } | ErrorKind::IllegalState { reason } => f.write_str(reason),
            ErrorKind::Cluster { reason, .. } => write!(f, "Kafka cluster error: {reason}"),
            ErrorKind::Closed => f.write_str("closed"),
            ErrorKind::DirectoryLocked { directory, pid } => {
                write!(f, "the data directory {} is already open", directory.display())?;
                match pid {
                    Some(pid) => write!(f, " in process {pid}"),
                    None => f.write_str(" in another process, or in another broker of this process"),
                }
            }
            ErrorKind::NotRunning { directory } => write!(
                f,
                "no process answers for the data directory {}: check the path, and start the application with \
                 local.socket.enable=true",
                directory.display()
            ),
            ErrorKind::ConnectionLost { directory } => write!(
                f,
                "the connection to the process that has {} open was lost, so the call may or may not have taken effect, or only in part; \
                 check the result before you repeat it",
                directory.display()
            ),
            ErrorKind::NotADataDirectory { directory, found } if ["nothing", ".lock"].contains(&found.as_str()) => {
                write!(f, "{} has no data yet: a broker must open it first", directory.display())
            }
            ErrorKind::NotADataDirectory { directory, found } if found == "thalweg.incomplete" => write!(
                f,
                "{} is an incomplete backup, whose copy or restore was interrupted or still runs; wait for it, repeat it, or use another backup",
                directory.display()
            ),
            ErrorKind::NotADataDirectory { directory, found } => write!(
                f,
                "{} is not a thalweg data directory: it has no meta.properties but contains {found}; use an \
                 empty or new directory",
                directory.display()
            ),
            ErrorKind::InvalidTopic { topic, reason } => write!(f, "invalid topic name {topic:?}: {reason}"),
            ErrorKind::TopicAlreadyExists { topic } => write!(f, "topic {topic} already exists"),
            ErrorKind::UnknownTopicOrPartition { topic, partition: None } => write!(f, "unknown topic {topic}"),
            ErrorKind::UnknownTopicOrPartition { topic, partition: Some(partition) } => {
                write!(f, "topic {topic} has no partition {partition}")
            }
            ErrorKind::InconsistentTopicId { topic } => write!(
                f,
                "topic {topic} was deleted and recreated; offsets of the old topic are not valid, so use \
                 offsets from a new poll"
            ),
            ErrorKind::InvalidPartitions { requested } => {
                let max = crate::MAX_PARTITIONS;
                write!(
                    f,
                    "invalid partition count {requested}: it must be from 1 to {max}, and an existing topic can \
                 only gain partitions"
                )
            }
            ErrorKind::InvalidConfig { key, value, expected } => match expected.strip_prefix("another key: ") {
                Some(which) => write!(f, "unknown setting {key}: {which}"),
                None if value.is_empty() => write!(f, "{key} cannot be empty: expected {expected}"),
                None => write!(f, "{key} cannot be {value}: expected {expected}"),
            },
            ErrorKind::RecordTooLarge { size, limit } => {
                write!(f, "the record is too large: {size} bytes, the limit is {limit}")
            }
            ErrorKind::InvalidRecord { reason } => write!(f, "the topic rejected the record: {reason}"),
            ErrorKind::CorruptMessage { reason } => write!(f, "the batch is corrupt: {reason}"),
            ErrorKind::PolicyViolation { reason } => f.write_str(reason),
            ErrorKind::InvalidTimestamp { timestamp, reason } => {
                write!(f, "invalid timestamp {timestamp}: {reason}")
            }
            ErrorKind::CorruptRecord { offset, reason } => {
                write!(f, "the log is corrupt at offset {offset}: {reason}")
            }
            ErrorKind::UnsupportedCompression { codec } => {
                write!(f, "this build cannot decompress compression codec {codec}; enable the codec's cargo feature")
            }
            ErrorKind::OffsetOutOfRange { requested, log_start, high_watermark, log_end } => {
                let side = if requested < log_start { "below the log start" } else { "above the log end" };
                write!(f, "offset {requested} is {side}: the log spans offsets {log_start} to {log_end}")?;
                if high_watermark == log_end {
                    Ok(())
                } else {
                    write!(f, ", and its high watermark is {high_watermark}")
                }
            }
            ErrorKind::LogTruncation { requested, leader_epoch, diverges_at } => {
                write!(
                    f,
                    "the log was truncated: records read before offset {requested} in leader epoch {leader_epoch} \
                 were lost"
                )?;
                match diverges_at {
                    Some(offset) => write!(f, "; the log diverges at offset {offset}"),
                    None => f.write_str("; that leader epoch is not in the log's epoch history"),
                }
            }
            ErrorKind::Wakeup => f.write_str("woken by another thread"),
            ErrorKind::Timeout { what } => write!(f, "timed out: {what}"),
            ErrorKind::BufferExhausted { requested, limit } => {
                write!(
                    f,
                    "the producer's buffer is full: {requested} more bytes do not fit into buffer.memory ({limit} \
                 bytes)"
                )
            }
            ErrorKind::Serialization { reason } => write!(f, "serialization failed: {reason}"),
            ErrorKind::RecordDeserialization { origin, record } => {
                let (offset, next) = (record.offset, record.offset.saturating_add(1));
                write!(
                    f,
                    "the {origin} of the record at offset {offset} cannot be deserialized (to skip it, seek to {next})"
                )
            }
            ErrorKind::OutOfOrderSequence { producer_id, sequence, expected } => {
                write!(f, "producer {producer_id} sent sequence number {sequence}, but {expected} was expected")
            }
            ErrorKind::InvalidProducerEpoch { producer_id, epoch, current } => {
                write!(f, "producer {producer_id} sent the stale epoch {epoch}; its current epoch is {current}")
            }
            ErrorKind::InvalidTxnState { producer_id } => {
                write!(f, "the transaction state of producer {producer_id} does not allow this operation")
            }
            ErrorKind::ProducerFenced { transactional_id } => {
                write!(
                    f,
                    "this producer is fenced: a newer producer uses transactional.id {transactional_id}; close this \
                 one"
                )
            }
            ErrorKind::InvalidProducerIdMapping { transactional_id } => {
                write!(
                    f,
                    "transactional.id {transactional_id} has expired or belongs to another producer; create a new \
                 producer"
                )
            }
            ErrorKind::ConcurrentTransactions { transactional_id } => {
                write!(f, "a transaction of {transactional_id} is still completing; try again")
            }
            ErrorKind::InvalidTransactionTimeout => {
                f.write_str("transaction.timeout.ms must be from 1 to the broker's transaction.max.timeout.ms")
            }
            ErrorKind::TransactionAbortable { reason } => write!(f, "the transaction must be aborted: {reason}"),
            ErrorKind::TransactionAborted => {
                f.write_str("the record was not written, because its transaction was aborted")
            }
            ErrorKind::UnsupportedVersion { feature } => write!(f, "not supported by this version: {feature}"),
            ErrorKind::NoOffsetForPartition { partitions } => {
                f.write_str("auto.offset.reset is none, and there is no committed offset for")?;
                partitions.iter().try_for_each(|partition| write!(f, " {partition}"))
            }
            ErrorKind::InvalidGroupId => f.write_str("this call requires a non-empty group.id"),
            ErrorKind::UnknownMemberId { group } => write!(f, "this consumer is not a member of group {group}"),
            ErrorKind::GroupIdNotFound { group } => write!(f, "group {group} does not exist"),
            ErrorKind::GroupSubscribedToTopic { group, topic } => {
                write!(f, "a member of group {group} is subscribed to topic {topic}")
            }
            ErrorKind::NonEmptyGroup { group } => write!(f, "group {group} still has members; stop them first"),
            ErrorKind::InvalidRecordState { offset } => write!(
                f,
                "the record at offset {offset} is no longer acquired by this delivery: it was already \
                 acknowledged, its lock expired, or the workers were closed"
            ),
            ErrorKind::GroupMaxSizeReached { group, limit } => {
                write!(f, "group {group} is full: group.max.size allows {limit} members")
            }
            ErrorKind::CommitFailed { group } => write!(f, "group {group} rejected the offset commit"),
            ErrorKind::RebalanceInProgress { group } => {
                write!(f, "group {group} is rebalancing: poll, then commit again")
            }
            ErrorKind::RetriableCommitFailed => f.write_str("the asynchronous commit failed and was not retried"),
            ErrorKind::FencedInstanceId { group } => {
                write!(f, "this consumer is fenced: a newer consumer of group {group} has the same group.instance.id")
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
                    "cannot join group {group}: the group has a different type, its members use a different \
                     group.protocol, or they have no assignor in common with this consumer; note that a \
                     consumer group and a queue cannot share a name"
                )
            }
            ErrorKind::InvalidSessionTimeout { group } => write!(
                f,
                "cannot join group {group}: session.timeout.ms must be between group.min.session.timeout.ms and \
                 group.max.session.timeout.ms"
            ),
            ErrorKind::CallbackFailed { callback } => write!(f, "{callback} failed"),
            ErrorKind::OffsetMetadataTooLarge { len, limit } => {
                write!(f, "the offset metadata is too large: {len} bytes, offset.metadata.max.bytes is {limit}")
            }
            ErrorKind::StorageFull => f.write_str(ExhaustedResource::Space.message()),
            ErrorKind::StoreFull { used, limit } => {
                write!(
                    f,
                    "the store is full: {used} of the {limit} bytes of store.max.bytes are used; delete, \
                     release or commit records, send tombstones, finish or purge jobs, discard dead letters, shorten the retention of \
                     records or results, or raise the limit, and try again"
                )
            }
            ErrorKind::Storage { reason } | ErrorKind::Replica { reason, .. } => f.write_str(reason),
            ErrorKind::Io { operation } => write!(f, "could not {operation}"),
        }
    }
}
