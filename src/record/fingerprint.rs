//! The identity of a record, for positions that are stored apart from its log.

use crate::types::{ConsumedRecord, Offset, Timestamp};

/// A record's offset and checksum, used to detect that a log has a different record at that offset, as after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordFingerprint {
    pub(crate) offset: Offset,
    pub(crate) crc: u32,
}

impl RecordFingerprint {
    pub(crate) fn new(offset: Offset, timestamp: Timestamp, key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        let mut crc = crc32fast::Hasher::new();
        crc.update(&timestamp.to_be_bytes());
        for part in [key, value] {
            crc.update(&part.map_or(-1, |part| part.len() as i64).to_be_bytes());
            crc.update(part.unwrap_or_default());
        }
        RecordFingerprint { offset, crc: crc.finalize() }
    }

    pub(crate) fn of(record: &super::Record<'_>) -> Self {
        Self::new(record.offset(), record.timestamp(), record.key(), record.value())
    }

    pub(crate) fn of_consumed(record: &ConsumedRecord) -> Self {
        Self::new(record.offset, record.timestamp, record.key.as_deref(), record.value.as_deref())
    }
}
