//! The records of a KIP-848 group. Each part of its state that can change independently has its own record.

use super::consumer_member::{ConsumerMember, decode_topics, encode_topics, max_encoded_topics_len};
use super::error::{RecordDecodeError, RecordEncodeError};
use super::member_assignment::{
    MemberAssignment, TopicIdPartition, decode_target_assignment, encode_target_assignment,
};
use super::value::{EncodedValue, decode_group_key, encode_flexible};
use crate::collections::SortedSet;
use crate::primitive::{Malformed, Reader, TooLong, Writer};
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
    Target { member_id: String, partitions: Option<SortedSet<TopicIdPartition>> },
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
    pub(crate) topics: SortedSet<String>,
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
    pub(super) fn decode(key: Reader<'_>, value: EncodedValue<'_>) -> Result<(String, Self), RecordDecodeError> {
        let of_whole_group = [GROUP_EPOCH_RECORD_TYPE, PARTITION_METADATA_RECORD_TYPE, TARGET_EPOCH_RECORD_TYPE];
        let has_name = !of_whole_group.contains(&value.record_type);
        let (group, name) = decode_group_key(key, has_name).map_err(RecordDecodeError::Key)?;
        let name = name.unwrap_or_default();
        let record = match value.record_type {
            GROUP_EPOCH_RECORD_TYPE => Self::Epoch(value.decode(GroupEpoch::decode)?),
            PARTITION_METADATA_RECORD_TYPE => Self::PartitionMetadata { has_value: value.bytes.is_some() },
            MEMBER_METADATA_RECORD_TYPE => {
                Self::Member { member_id: name, member: value.decode(ConsumerMember::decode)? }
            }
            TARGET_EPOCH_RECORD_TYPE => Self::TargetAssignmentEpoch(value.decode(TargetAssignmentEpoch::decode)?),
            TARGET_ASSIGNMENT_RECORD_TYPE => {
                Self::Target { member_id: name, partitions: value.decode(decode_target_assignment)? }
            }
            CURRENT_ASSIGNMENT_RECORD_TYPE => {
                Self::Assignment { member_id: name, assignment: value.decode(MemberAssignment::decode)? }
            }
            _ => Self::Pattern { pattern: name, topics: value.decode(ResolvedPattern::decode)? },
        };
        Ok((group, record))
    }

    /// Returns the record type, and the member id or pattern that follows the group id in the key.
    pub(super) fn key_fields(&self) -> (i16, Option<&str>) {
        match self {
            ConsumerGroupRecord::Epoch(_) => (GROUP_EPOCH_RECORD_TYPE, None),
            ConsumerGroupRecord::PartitionMetadata { .. } => (PARTITION_METADATA_RECORD_TYPE, None),
            ConsumerGroupRecord::Member { member_id, .. } => (MEMBER_METADATA_RECORD_TYPE, Some(member_id)),
            ConsumerGroupRecord::TargetAssignmentEpoch(_) => (TARGET_EPOCH_RECORD_TYPE, None),
            ConsumerGroupRecord::Target { member_id, .. } => (TARGET_ASSIGNMENT_RECORD_TYPE, Some(member_id)),
            ConsumerGroupRecord::Assignment { member_id, .. } => (CURRENT_ASSIGNMENT_RECORD_TYPE, Some(member_id)),
            ConsumerGroupRecord::Pattern { pattern, .. } => (RESOLVED_PATTERN_RECORD_TYPE, Some(pattern)),
        }
    }

    /// Encodes the value. Returns false for a tombstone.
    pub(super) fn encode_value(&self, value: &mut Vec<u8>) -> Result<bool, RecordEncodeError> {
        match self {
            Self::Epoch(epoch) => encode_flexible(epoch, GroupEpoch::encode, value),
            Self::PartitionMetadata { has_value: false } => Ok(false),
            Self::PartitionMetadata { has_value: true } => {
                Err(RecordEncodeError::Skipped { record_type: PARTITION_METADATA_RECORD_TYPE })
            }
            Self::Member { member, .. } => encode_flexible(member, ConsumerMember::encode, value),
            Self::TargetAssignmentEpoch(epoch) => encode_flexible(epoch, TargetAssignmentEpoch::encode, value),
            Self::Target { partitions, .. } => encode_flexible(partitions, encode_target_assignment, value),
            Self::Assignment { assignment, .. } => encode_flexible(assignment, MemberAssignment::encode, value),
            Self::Pattern { topics, .. } => encode_flexible(topics, ResolvedPattern::encode, value),
        }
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
                member_id.len() + partitions.as_ref().map_or(0, SortedSet::len) * MAX_ENCODED_PARTITION_BYTES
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
        reader.skip_tagged_fields()?;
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

/// An upper bound on the encoded size of one assigned partition and its assignment epoch, in bytes. The worst case is a
/// topic with only one assigned partition.
const MAX_ENCODED_PARTITION_BYTES: usize = 40;

/// The tag number of two tagged fields: the metadata hash in a group epoch record (KIP-1101), and the timestamp in a
/// target assignment epoch record (KIP-1263).
const HASH_OR_TIMESTAMP_FIELD_TAG: u32 = 0;
