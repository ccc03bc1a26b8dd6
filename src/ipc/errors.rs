//! The encoding of errors, which keeps their kind, their message and their classification.

use super::wire::{Decoder, Wire, encode, encode_bytes, wire_enum, wire_struct};
use crate::error::{Error, ErrorContext, ErrorKind, ExhaustedResource, ReplicaFailure};
use crate::primitive::Malformed;
use crate::sync::Mutex;

wire_struct! { ErrorContext { partition, file, file_pos, exhausted_resource, source, os_error } }

wire_enum! {
    ExhaustedResource { 0 Space, 1 Inodes, 2 Quota }
    ReplicaFailure { 0 Unavailable, 1 Rejected, 2 Fenced, 3 Damaged, 4 NewerFormat, 5 NoPoint, 6 Source }
    ErrorKind {
        0 IllegalArgument { reason },
        1 IllegalState { reason },
        2 Cluster { reason, is_retriable },
        3 Closed,
        4 DirectoryLocked { directory, pid },
        5 NotADataDirectory { directory, found },
        6 InvalidTopic { topic, reason },
        7 TopicAlreadyExists { topic },
        8 UnknownTopicOrPartition { topic, partition },
        9 InconsistentTopicId { topic },
        10 InvalidPartitions { requested },
        11 InvalidConfig { key, value, expected },
        12 RecordTooLarge { size, limit },
        13 PolicyViolation { reason },
        14 InvalidRecord { reason },
        15 CorruptMessage { reason },
        16 InvalidTimestamp { timestamp, reason },
        17 CorruptRecord { offset, reason },
        18 UnsupportedCompression { codec },
        19 OffsetOutOfRange { requested, log_start, high_watermark, log_end },
        20 LogTruncation { requested, leader_epoch, diverges_at },
        21 Wakeup,
        22 Timeout { what },
        23 BufferExhausted { requested, limit },
        24 Serialization { reason },
        25 RecordDeserialization { origin, record },
        26 OutOfOrderSequence { producer_id, sequence, expected },
        27 InvalidProducerEpoch { producer_id, epoch, current },
        28 InvalidTxnState { producer_id },
        29 ProducerFenced { transactional_id },
        30 InvalidProducerIdMapping { transactional_id },
        31 ConcurrentTransactions { transactional_id },
        32 InvalidTransactionTimeout,
        33 TransactionAbortable { reason },
        34 TransactionAborted,
        35 UnsupportedVersion { feature },
        36 NoOffsetForPartition { partitions },
        37 InvalidGroupId,
        38 UnknownMemberId { group },
        39 GroupIdNotFound { group },
        40 GroupSubscribedToTopic { group, topic },
        41 NonEmptyGroup { group },
        42 InvalidRecordState { offset },
        43 GroupMaxSizeReached { group, limit },
        44 CommitFailed { group },
        45 RebalanceInProgress { group },
        46 RetriableCommitFailed,
        47 FencedInstanceId { group },
        48 UnreleasedInstanceId { group },
        49 UnsupportedAssignor { group },
        50 InconsistentGroupProtocol { group },
        51 InvalidSessionTimeout { group },
        52 CallbackFailed { callback },
        53 OffsetMetadataTooLarge { len, limit },
        54 StorageFull,
        55 StoreFull { used, limit },
        56 Storage { reason },
        57 Io { operation },
        58 NotRunning { directory },
        59 ConnectionLost { directory },
        60 Replica { failure, reason },
    }
}

impl Wire for Error {
    fn encode(&self, out: &mut Vec<u8>) {
        // The kind is nested as bytes, so that a client that does not know it can skip it and show the message.
        (encode(self.kind()), self.kind().to_string()).encode(out);
        self.context().encode(out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let (kind, reason) = (Decoder::for_response(input.bytes()?).read(), input.read()?);
        Ok(Error::with_context(kind.unwrap_or(ErrorKind::IllegalState { reason }), input.read()?))
    }
}

/// The total size of the texts in [`STATIC_TEXTS`], which exceeds that of all texts in the crate's errors.
const STATIC_TEXT_BYTES_MAX: usize = 256 << 10;

/// The `&'static str` fields of the errors that this process has received. Each text is leaked once.
static STATIC_TEXTS: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());

impl Wire for &'static str {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bytes(self.as_bytes(), out);
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let (text, mut known) = (input.str()?, STATIC_TEXTS.lock());
        if let Some(known) = known.iter().find(|known| **known == text) {
            return Ok(known);
        }
        if STATIC_TEXT_BYTES_MAX < text.len() + known.iter().map(|known| known.len()).sum::<usize>() {
            return Err(Malformed::BadLength { len: text.len() as i64 });
        }
        let text = &*text.to_owned().leak();
        known.push(text);
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;

    use super::*;
    use crate::types::TopicPartition;

    #[test]
    fn decoded_error_has_the_same_kind_message_and_classification() {
        let io = |error: io::Error| Error::io("write", Path::new("/d/0.log"), error);
        for error in [
            io(io::Error::from_raw_os_error(24)).in_partition(&TopicPartition::new("t", 1)).at_file_pos(7),
            io(io::ErrorKind::QuotaExceeded.into()),
            io(io::Error::other("the device is gone")),
            Error::new(ErrorKind::InvalidRecord { reason: "why" }).caused_by(Error::illegal_argument("because")),
            Error::new(ErrorKind::UnsupportedCompression { codec: 200 }),
        ] {
            let decoded: Error = Decoder::for_response(&encode(&error)).read().unwrap();
            let facts = |error: &Error| (error.kind().clone(), error.to_string(), error.is_retriable());
            assert_eq!(facts(&decoded), facts(&error));
        }
    }

    #[test]
    fn error_of_a_newer_release_keeps_its_message() {
        let context = Error::closed().context();
        let bytes = encode(&((vec![120_u8, 1, 2], "something new".to_owned()), context));
        assert_eq!(Decoder::for_response(&bytes).read::<Error>().unwrap().to_string(), "something new");
    }
}
