//! Encoding and decoding of one record of `__consumer_offsets`.

use super::committed_offset::CommittedOffset;
use super::consumer_group_record::ConsumerGroupRecord;
use super::error::{RecordDecodeError, RecordEncodeError};
use super::group_metadata::GroupMetadata;
use super::share_group_record::ShareGroupRecord;
use super::value::{EncodedValue, GROUP_RECORD_VERSION, decode_group_key};
use crate::primitive::{Encoding, Malformed, Reader, Writer};
use crate::sync::Arc;
use crate::types::TopicPartition;

/// One record of `__consumer_offsets`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CoordinatorRecord {
    /// The offset that a group has committed for a partition.
    OffsetCommit {
        group: String,
        topic: Arc<str>,
        partition: i32,
        /// `None` is a tombstone, which deletes the commit.
        committed: Option<CommittedOffset>,
    },
    /// The state of a classic group.
    GroupMetadata {
        group: String,
        /// `None` is a tombstone, which deletes the group's metadata.
        metadata: Option<GroupMetadata>,
    },
    /// A record of a KIP-848 group.
    ConsumerGroup { group: String, record: ConsumerGroupRecord },
    /// A record of a share group.
    ShareGroup { group: String, record: ShareGroupRecord },
    /// A record of a type that this version does not use. It cannot be written.
    Skipped { record_type: i16 },
}

impl CoordinatorRecord {
    /// Decodes a record from its key and value.
    ///
    /// # Errors
    ///
    /// Fails on malformed or trailing bytes, and on a value of an unknown version. A record of an unknown type is not
    /// an error: it decodes as [`Skipped`](CoordinatorRecord::Skipped), whatever its bytes.
    pub(crate) fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, RecordDecodeError> {
        let mut reader = Reader::new(key);
        let record_type = reader.i16().map_err(RecordDecodeError::Key)?;
        let value = |flexible_version| EncodedValue { record_type, flexible_version, bytes: value };
        match record_type {
            LEGACY_OFFSET_COMMIT_RECORD_TYPE | OFFSET_COMMIT_RECORD_TYPE => {
                let (group, topic, partition) = decode_offset_commit_key(reader).map_err(RecordDecodeError::Key)?;
                let committed = value(NEWEST_VERSION).decode(CommittedOffset::decode)?;
                Ok(CoordinatorRecord::OffsetCommit { group, topic, partition, committed })
            }
            GROUP_METADATA_RECORD_TYPE => {
                let (group, _) = decode_group_key(reader, false).map_err(RecordDecodeError::Key)?;
                let metadata = value(NEWEST_VERSION).decode(GroupMetadata::decode)?;
                Ok(CoordinatorRecord::GroupMetadata { group, metadata })
            }
            _ if ConsumerGroupRecord::is_consumer_group_record_type(record_type) => {
                let (group, record) = ConsumerGroupRecord::decode(reader, value(GROUP_RECORD_VERSION))?;
                Ok(CoordinatorRecord::ConsumerGroup { group, record })
            }
            _ if ShareGroupRecord::is_share_group_record_type(record_type) => {
                let (group, record) = ShareGroupRecord::decode(reader, value(GROUP_RECORD_VERSION))?;
                Ok(CoordinatorRecord::ShareGroup { group, record })
            }
            _ => Ok(CoordinatorRecord::Skipped { record_type }),
        }
    }

    /// Appends the record's encoding to `key` and `value`. Returns false for a tombstone, whose value must be written
    /// as null instead of empty.
    ///
    /// # Errors
    ///
    /// [`RecordEncodeError`]. Both buffers are then unchanged.
    pub(crate) fn encode(&self, key: &mut Vec<u8>, value: &mut Vec<u8>) -> Result<bool, RecordEncodeError> {
        let (key_len, value_len) = (key.len(), value.len());
        let encoded = self.encode_key(key).and_then(|()| self.encode_value(value));
        if encoded.is_err() {
            key.truncate(key_len);
            value.truncate(value_len);
        }
        encoded
    }

    /// Returns the group and partition of an offset commit or its tombstone, or `None` for other record types.
    pub(crate) fn group_and_partition_of_commit(&self) -> Option<(&str, TopicPartition)> {
        match self {
            CoordinatorRecord::OffsetCommit { group, topic, partition, .. } => {
                Some((group, TopicPartition::new(Arc::clone(topic), *partition)))
            }
            _ => None,
        }
    }

    /// Returns an upper bound on the bytes that the record takes in a batch.
    pub(crate) fn max_encoded_len(&self) -> usize {
        /// An upper bound on the fixed-size fields, length prefixes and topic id in the key, the value and the
        /// enclosing record.
        const MAX_FIXED_FIELD_BYTES: usize = 100;
        let variable_bytes = match self {
            CoordinatorRecord::OffsetCommit { group, topic, committed, .. } => {
                group.len() + topic.len() + committed.as_ref().map_or(0, CommittedOffset::max_encoded_len)
            }
            CoordinatorRecord::GroupMetadata { group, metadata } => {
                group.len() + metadata.as_ref().map_or(0, GroupMetadata::max_encoded_len)
            }
            CoordinatorRecord::ConsumerGroup { group, record } => group.len() + record.max_encoded_len(),
            CoordinatorRecord::ShareGroup { group, record } => group.len() + record.max_encoded_len(),
            CoordinatorRecord::Skipped { .. } => 0,
        };
        MAX_FIXED_FIELD_BYTES + variable_bytes
    }

    fn encode_key(&self, key: &mut Vec<u8>) -> Result<(), RecordEncodeError> {
        let (group, (record_type, name)) = match self {
            CoordinatorRecord::OffsetCommit { group, topic, .. } => {
                (group, (OFFSET_COMMIT_RECORD_TYPE, Some(&**topic)))
            }
            CoordinatorRecord::GroupMetadata { group, .. } => (group, (GROUP_METADATA_RECORD_TYPE, None)),
            CoordinatorRecord::ConsumerGroup { group, record } => (group, record.key_fields()),
            CoordinatorRecord::ShareGroup { group, record } => (group, record.key_fields()),
            CoordinatorRecord::Skipped { record_type } => {
                return Err(RecordEncodeError::Skipped { record_type: *record_type });
            }
        };
        let mut writer = Writer::new(key, Encoding::Classic);
        writer.i16(record_type);
        writer.string(group)?;
        if let Some(name) = name {
            writer.string(name)?;
        }
        if let CoordinatorRecord::OffsetCommit { partition, .. } = self {
            writer.i32(*partition);
        }
        Ok(())
    }

    fn encode_value(&self, value: &mut Vec<u8>) -> Result<bool, RecordEncodeError> {
        match self {
            CoordinatorRecord::OffsetCommit { committed: Some(committed), .. } => committed.encode(value)?,
            CoordinatorRecord::GroupMetadata { metadata: Some(metadata), .. } => metadata.encode(value)?,
            CoordinatorRecord::ConsumerGroup { record, .. } => return record.encode_value(value),
            CoordinatorRecord::ShareGroup { record, .. } => return record.encode_value(value),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn decode_offset_commit_key(mut reader: Reader<'_>) -> Result<(String, Arc<str>, i32), Malformed> {
    let key = (reader.string()?.to_owned(), reader.string()?.into(), reader.i32()?);
    reader.expect_end()?;
    Ok(key)
}

// Record types (Kafka's CoordinatorRecordType).
const LEGACY_OFFSET_COMMIT_RECORD_TYPE: i16 = 0;
const OFFSET_COMMIT_RECORD_TYPE: i16 = 1;
const GROUP_METADATA_RECORD_TYPE: i16 = 2;

/// The newest version of offset commit values and of group metadata values.
const NEWEST_VERSION: i16 = 4;
