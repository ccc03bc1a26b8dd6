//! The records of a KIP-848 group. Each part of its state that can change independently has its own record.

use std::collections::BTreeSet;

use super::consumer_member::{ConsumerMember, decode_topics, encode_topics, max_encoded_topics_len};
use super::error::{RecordDecodeError, RecordEncodeError};
use super::member_assignment::{
    MemberAssignment, TopicIdPartition, decode_target_assignment, encode_target_assignment,
};
use super::value::{ValueVersions, decode_value};
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::types::Timestamp;

/// One record of a KIP-848 group. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConsumerGroupRecord {
    /// The group epoch.
    Epoch(Option<GroupEpoch>),
    /// The group's topic metadata, as Kafka stored it before version 4.1. The value is not decoded, and only tombstones
    /// are written.
    PartitionMetadata { has_value: bool },
    /// A member's metadata and subscription.
    Member { member_id: String, member: Option<ConsumerMember> },
    /// The epoch and time of the target assignment.
    TargetAssignmentEpoch(Option<TargetAssignmentEpoch>),
    /// A member's target assignment.
    Target { member_id: String, partitions: Option<BTreeSet<TopicIdPartition>> },
    /// A member's current assignment.
    Assignment { member_id: String, assignment: Option<MemberAssignment> },
    /// The topics that a subscription pattern matches.
    Pattern { pattern: String, topics: Option<ResolvedPattern> },
}

/// The group epoch, which grows with each change that requires a new target assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupEpoch {
    pub(crate) epoch: i32,
    /// A hash of the group's topics and their partitions; 0 without topics.
    pub(crate) metadata_hash: i64,
}

/// The group epoch for which the target assignment was computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TargetAssignmentEpoch {
    pub(crate) epoch: i32,
    /// When the target assignment was computed. `None` means that the next target assignment may be computed without
    /// waiting for `group.consumer.assignment.interval.ms`.
    pub(crate) timestamp: Option<Timestamp>,
}

/// The result of matching a subscription pattern against all topic names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvedPattern {
    pub(crate) topics: BTreeSet<String>,
    /// The topic metadata version at which the pattern was matched. It increases whenever a topic is created, altered
    /// or deleted.
    pub(crate) topic_metadata_version: i64,
    /// When the pattern was matched against the topic names.
    pub(crate) timestamp: Timestamp,
}

impl ConsumerGroupRecord {
    /// Returns whether `record_type` belongs to a KIP-848 group.
    pub(super) fn is_consumer_group_record_type(record_type: i16) -> bool {
        matches!(record_type, GROUP_EPOCH_RECORD_TYPE..=CURRENT_ASSIGNMENT_RECORD_TYPE | RESOLVED_PATTERN_RECORD_TYPE)
    }

    /// Decodes a record from its value and from the key after the record type. Returns the group id and the record.
    pub(super) fn decode(
        record_type: i16,
        key: Reader<'_>,
        value: Option<&[u8]>,
    ) -> Result<(String, Self), RecordDecodeError> {
        let (group, name) = decode_key(record_type, key).map_err(RecordDecodeError::Key)?;
        let record = match record_type {
            GROUP_EPOCH_RECORD_TYPE => {
                ConsumerGroupRecord::Epoch(decode_value(record_type, VERSIONS, value, GroupEpoch::decode)?)
            }
            PARTITION_METADATA_RECORD_TYPE => {
                let has_value = value.is_some();
                ConsumerGroupRecord::PartitionMetadata { has_value }
            }
            MEMBER_METADATA_RECORD_TYPE => {
                let member = decode_value(record_type, VERSIONS, value, ConsumerMember::decode)?;
                ConsumerGroupRecord::Member { member_id: name, member }
            }
            TARGET_EPOCH_RECORD_TYPE => ConsumerGroupRecord::TargetAssignmentEpoch(decode_value(
                record_type,
                VERSIONS,
                value,
                TargetAssignmentEpoch::decode,
            )?),
            TARGET_ASSIGNMENT_RECORD_TYPE => {
                let partitions = decode_value(record_type, VERSIONS, value, decode_target_assignment)?;
                ConsumerGroupRecord::Target { member_id: name, partitions }
            }
            CURRENT_ASSIGNMENT_RECORD_TYPE => {
                let assignment = decode_value(record_type, VERSIONS, value, MemberAssignment::decode)?;
                ConsumerGroupRecord::Assignment { member_id: name, assignment }
            }
            _ => {
                let topics = decode_value(record_type, VERSIONS, value, ResolvedPattern::decode)?;
                ConsumerGroupRecord::Pattern { pattern: name, topics }
            }
        };
        Ok((group, record))
    }

    /// Encodes the key: the record type, the group id, and the member id or pattern if the type has one.
    pub(super) fn encode_key(&self, group: &str, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        let (record_type, name) = match self {
            ConsumerGroupRecord::Epoch(_) => (GROUP_EPOCH_RECORD_TYPE, None),
            ConsumerGroupRecord::PartitionMetadata { .. } => (PARTITION_METADATA_RECORD_TYPE, None),
            ConsumerGroupRecord::Member { member_id, .. } => (MEMBER_METADATA_RECORD_TYPE, Some(member_id)),
            ConsumerGroupRecord::TargetAssignmentEpoch(_) => (TARGET_EPOCH_RECORD_TYPE, None),
            ConsumerGroupRecord::Target { member_id, .. } => (TARGET_ASSIGNMENT_RECORD_TYPE, Some(member_id)),
            ConsumerGroupRecord::Assignment { member_id, .. } => (CURRENT_ASSIGNMENT_RECORD_TYPE, Some(member_id)),
            ConsumerGroupRecord::Pattern { pattern, .. } => (RESOLVED_PATTERN_RECORD_TYPE, Some(pattern)),
        };
        writer.i16(record_type);
        writer.string(group)?;
        name.map_or(Ok(()), |name| writer.string(name))
    }

    /// Encodes the value. Returns false for a tombstone.
    pub(super) fn encode_value(&self, value: &mut Vec<u8>) -> Result<bool, RecordEncodeError> {
        let written = match self {
            ConsumerGroupRecord::Epoch(epoch) => encode_value(epoch.as_ref(), GroupEpoch::encode, value),
            ConsumerGroupRecord::PartitionMetadata { has_value: false } => Ok(false),
            ConsumerGroupRecord::PartitionMetadata { has_value: true } => {
                return Err(RecordEncodeError::Skipped { record_type: PARTITION_METADATA_RECORD_TYPE });
            }
            ConsumerGroupRecord::Member { member, .. } => encode_value(member.as_ref(), ConsumerMember::encode, value),
            ConsumerGroupRecord::TargetAssignmentEpoch(epoch) => {
                encode_value(epoch.as_ref(), TargetAssignmentEpoch::encode, value)
            }
            ConsumerGroupRecord::Target { partitions, .. } => {
                encode_value(partitions.as_ref(), encode_target_assignment, value)
            }
            ConsumerGroupRecord::Assignment { assignment, .. } => {
                encode_value(assignment.as_ref(), MemberAssignment::encode, value)
            }
            ConsumerGroupRecord::Pattern { topics, .. } => {
                encode_value(topics.as_ref(), ResolvedPattern::encode, value)
            }
        };
        Ok(written?)
    }

    /// Returns an upper bound on the encoded size of key and value, excluding the group id and fixed-size fields.
    pub(super) fn max_encoded_len(&self) -> usize {
        match self {
            ConsumerGroupRecord::Epoch(_)
            | ConsumerGroupRecord::PartitionMetadata { .. }
            | ConsumerGroupRecord::TargetAssignmentEpoch(_) => 0,
            ConsumerGroupRecord::Member { member_id, member } => {
                member_id.len() + member.as_ref().map_or(0, ConsumerMember::max_encoded_len)
            }
            ConsumerGroupRecord::Target { member_id, partitions } => {
                member_id.len() + partitions.as_ref().map_or(0, BTreeSet::len) * MAX_ENCODED_PARTITION_BYTES
            }
            ConsumerGroupRecord::Assignment { member_id, assignment } => {
                let partitions =
                    assignment.as_ref().map_or(0, |assignment| assignment.assigned.len() + assignment.revoking.len());
                member_id.len() + partitions * MAX_ENCODED_PARTITION_BYTES
            }
            ConsumerGroupRecord::Pattern { pattern, topics } => {
                pattern.len() + topics.as_ref().map_or(0, |resolved| max_encoded_topics_len(&resolved.topics))
            }
        }
    }
}

/// Decodes the group id and the member id or pattern. The second string is empty for record types without one.
fn decode_key(record_type: i16, mut key: Reader<'_>) -> Result<(String, String), Malformed> {
    let group = key.string()?.to_owned();
    let name = match record_type {
        GROUP_EPOCH_RECORD_TYPE | PARTITION_METADATA_RECORD_TYPE | TARGET_EPOCH_RECORD_TYPE => String::new(),
        _ => key.string()?.to_owned(),
    };
    key.expect_end()?;
    Ok((group, name))
}

/// Encodes the version and `content`. Returns false, and writes nothing, if `content` is `None`.
fn encode_value<T>(
    content: Option<&T>,
    encode: fn(&T, &mut Writer<'_>) -> Result<(), TooLong>,
    value: &mut Vec<u8>,
) -> Result<bool, TooLong> {
    let Some(content) = content else { return Ok(false) };
    let mut writer = Writer::new(value, Encoding::Flexible);
    writer.i16(VERSIONS.newest);
    encode(content, &mut writer)?;
    Ok(true)
}

impl GroupEpoch {
    fn decode(reader: &mut Reader<'_>, _version: i16) -> Result<Self, Malformed> {
        let epoch = reader.i32()?;
        Ok(GroupEpoch { epoch, metadata_hash: read_tagged_i64(reader)? })
    }

    fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        writer.i32(self.epoch);
        write_tagged_i64(self.metadata_hash, writer)
    }
}

impl TargetAssignmentEpoch {
    fn decode(reader: &mut Reader<'_>, _version: i16) -> Result<Self, Malformed> {
        let epoch = reader.i32()?;
        Ok(TargetAssignmentEpoch {
            epoch,
            timestamp: Some(read_tagged_i64(reader)?).filter(|timestamp| *timestamp != 0),
        })
    }

    fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        writer.i32(self.epoch);
        write_tagged_i64(self.timestamp.unwrap_or(0), writer)
    }
}

impl ResolvedPattern {
    fn decode(reader: &mut Reader<'_>, _version: i16) -> Result<Self, Malformed> {
        let resolved = ResolvedPattern {
            topics: decode_topics(reader)?,
            topic_metadata_version: reader.i64()?,
            timestamp: reader.i64()?,
        };
        reader.end_of_struct(|_, _| Ok(()))?;
        Ok(resolved)
    }

    fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        encode_topics(&self.topics, writer)?;
        writer.i64(self.topic_metadata_version);
        writer.i64(self.timestamp);
        writer.end_of_struct(&[])
    }
}

/// Reads the tagged fields at the end of a struct, and returns the i64 with tag 0. That field defaults to 0.
fn read_tagged_i64(reader: &mut Reader<'_>) -> Result<i64, Malformed> {
    let mut value = 0;
    reader.end_of_struct(|tag, bytes| {
        if tag == HASH_OR_TIMESTAMP_FIELD_TAG {
            let mut field = Reader::for_tagged_field(bytes);
            value = field.i64()?;
            field.expect_end()?;
        }
        Ok(())
    })?;
    Ok(value)
}

/// The inverse of [`read_tagged_i64`].
fn write_tagged_i64(value: i64, writer: &mut Writer<'_>) -> Result<(), TooLong> {
    match value {
        0 => writer.end_of_struct(&[]),
        _ => writer.end_of_struct(&[(HASH_OR_TIMESTAMP_FIELD_TAG, &value.to_be_bytes())]),
    }
}

// Record types (Kafka's CoordinatorRecordType).
const GROUP_EPOCH_RECORD_TYPE: i16 = 3;
const PARTITION_METADATA_RECORD_TYPE: i16 = 4;
const MEMBER_METADATA_RECORD_TYPE: i16 = 5;
const TARGET_EPOCH_RECORD_TYPE: i16 = 6;
const TARGET_ASSIGNMENT_RECORD_TYPE: i16 = 7;
const CURRENT_ASSIGNMENT_RECORD_TYPE: i16 = 8;
const RESOLVED_PATTERN_RECORD_TYPE: i16 = 16;

/// All these record types have only version 0.
const VERSIONS: ValueVersions = ValueVersions { newest: 0, flexible_since: 0 };

/// An upper bound on the encoded size of one assigned partition and its assignment epoch, in bytes. The worst case is a
/// topic with only one assigned partition.
const MAX_ENCODED_PARTITION_BYTES: usize = 40;

/// The tag number of two tagged fields: the metadata hash in a group epoch record (KIP-1101), and the timestamp in a
/// target assignment epoch record (KIP-1263).
const HASH_OR_TIMESTAMP_FIELD_TAG: u32 = 0;
