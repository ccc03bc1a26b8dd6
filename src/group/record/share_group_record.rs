//! The records of a share group in `__consumer_offsets`. They reserve the group's name, and list the partitions that
//! have state in `__share_group_state`.

use uuid::Uuid;

use super::consumer_group_record::GroupEpoch;
use super::error::{RecordDecodeError, RecordEncodeError};
use super::member_assignment::decode_i32_array;
use super::value::{EncodedValue, decode_group_key, encode_flexible};
use crate::primitive::{Malformed, Reader, TooLong, Writer};

/// One record of a share group. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShareGroupRecord {
    /// The group epoch.
    Epoch(Option<GroupEpoch>),
    /// The partitions that have share state.
    Topics(Option<ShareStatePartitionMetadata>),
    /// A share group membership record that a Kafka broker wrote. This crate does not decode its value, and writes it
    /// only as a tombstone when the group is deleted. Without that tombstone, Kafka would fail to load the partition.
    Members { record_type: i16, member_id: Option<String>, has_value: bool },
}

/// The topics for which a share group has state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShareStatePartitionMetadata {
    /// The topics whose share state is being initialized.
    pub(crate) initializing: Vec<TopicWithShareState>,
    pub(crate) initialized: Vec<TopicWithShareState>,
    /// The topics whose share state is being deleted.
    pub(crate) deleting: Vec<(Uuid, String)>,
}

/// A topic, with those of its partitions for which a share group has state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicWithShareState {
    pub(crate) topic_id: Uuid,
    pub(crate) name: String,
    pub(crate) partitions: Vec<i32>,
}

impl ShareGroupRecord {
    /// Returns whether `record_type` belongs to a share group.
    pub(super) fn is_share_group_record_type(record_type: i16) -> bool {
        (MEMBER_METADATA_RECORD_TYPE..=STATE_PARTITION_METADATA_RECORD_TYPE).contains(&record_type)
    }

    /// Decodes a record from its value and from the key after the record type. Returns the group id and the record.
    pub(super) fn decode(key: Reader<'_>, value: EncodedValue<'_>) -> Result<(String, Self), RecordDecodeError> {
        let record_type = value.record_type;
        let has_member = [MEMBER_METADATA_RECORD_TYPE, TARGET_ASSIGNMENT_RECORD_TYPE, CURRENT_ASSIGNMENT_RECORD_TYPE]
            .contains(&record_type);
        let (group, member_id) = decode_group_key(key, has_member).map_err(RecordDecodeError::Key)?;
        let record = match record_type {
            GROUP_EPOCH_RECORD_TYPE => Self::Epoch(value.decode(decode_epoch)?),
            STATE_PARTITION_METADATA_RECORD_TYPE => Self::Topics(value.decode(ShareStatePartitionMetadata::decode)?),
            _ => Self::Members { record_type, member_id, has_value: value.bytes.is_some() },
        };
        Ok((group, record))
    }

    /// Returns the record type, and the member id that follows the group id in the key.
    pub(super) fn key_fields(&self) -> (i16, Option<&str>) {
        match self {
            ShareGroupRecord::Epoch(_) => (GROUP_EPOCH_RECORD_TYPE, None),
            ShareGroupRecord::Topics(_) => (STATE_PARTITION_METADATA_RECORD_TYPE, None),
            ShareGroupRecord::Members { record_type, member_id, .. } => (*record_type, member_id.as_deref()),
        }
    }

    /// Encodes the value. Returns false for a tombstone.
    pub(super) fn encode_value(&self, value: &mut Vec<u8>) -> Result<bool, RecordEncodeError> {
        match self {
            Self::Epoch(epoch) => encode_flexible(epoch, encode_epoch, value),
            Self::Topics(topics) => encode_flexible(topics, ShareStatePartitionMetadata::encode, value),
            Self::Members { has_value: false, .. } => Ok(false),
            Self::Members { record_type, .. } => Err(RecordEncodeError::Skipped { record_type: *record_type }),
        }
    }

    /// Returns an upper bound on the encoded size of key and value, excluding the group id and fixed-size fields.
    pub(super) fn max_encoded_len(&self) -> usize {
        let topics = match self {
            ShareGroupRecord::Topics(Some(topics)) => topics,
            ShareGroupRecord::Members { member_id, .. } => return member_id.as_ref().map_or(0, String::len),
            ShareGroupRecord::Epoch(_) | ShareGroupRecord::Topics(None) => return 0,
        };
        let shared = topics.initializing.iter().chain(&topics.initialized);
        let deleting = topics.deleting.iter().map(|(_, name)| 30 + name.len());
        shared.map(|topic| 30 + topic.name.len() + 4 * topic.partitions.len()).chain(deleting).sum()
    }
}

impl ShareStatePartitionMetadata {
    fn decode(reader: &mut Reader<'_>, _version: i16) -> Result<Self, Malformed> {
        let (initializing, initialized) = (decode_topics(reader)?, decode_topics(reader)?);
        let mut deleting = Vec::new();
        for _ in 0..reader.array_count()? {
            deleting.push((reader.uuid()?, reader.string()?.to_owned()));
            reader.skip_tagged_fields()?;
        }
        reader.skip_tagged_fields()?;
        Ok(ShareStatePartitionMetadata { initializing, initialized, deleting })
    }

    fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        for topics in [&self.initializing, &self.initialized] {
            writer.array_count(topics.len())?;
            for topic in topics {
                writer.uuid(topic.topic_id);
                writer.string(&topic.name)?;
                writer.i32_array(&topic.partitions)?;
                writer.end_of_struct(&[])?;
            }
        }
        writer.array_count(self.deleting.len())?;
        for (topic_id, name) in &self.deleting {
            writer.uuid(*topic_id);
            writer.string(name)?;
            writer.end_of_struct(&[])?;
        }
        writer.end_of_struct(&[])
    }
}

fn decode_topics(reader: &mut Reader<'_>) -> Result<Vec<TopicWithShareState>, Malformed> {
    let mut topics = Vec::new();
    for _ in 0..reader.array_count()? {
        let (topic_id, name) = (reader.uuid()?, reader.string()?.to_owned());
        let partitions = decode_i32_array(reader)?;
        reader.skip_tagged_fields()?;
        topics.push(TopicWithShareState { topic_id, name, partitions });
    }
    Ok(topics)
}

fn encode_epoch(epoch: &GroupEpoch, writer: &mut Writer<'_>) -> Result<(), TooLong> {
    writer.i32(epoch.epoch);
    writer.i64(epoch.metadata_hash);
    writer.end_of_struct(&[])
}

fn decode_epoch(reader: &mut Reader<'_>, _version: i16) -> Result<GroupEpoch, Malformed> {
    let epoch = GroupEpoch { epoch: reader.i32()?, metadata_hash: reader.i64()? };
    reader.skip_tagged_fields()?;
    Ok(epoch)
}

// Record types (Kafka's CoordinatorRecordType).
const MEMBER_METADATA_RECORD_TYPE: i16 = 10;
pub(super) const GROUP_EPOCH_RECORD_TYPE: i16 = 11;
const TARGET_ASSIGNMENT_RECORD_TYPE: i16 = 13;
const CURRENT_ASSIGNMENT_RECORD_TYPE: i16 = 14;
pub(super) const STATE_PARTITION_METADATA_RECORD_TYPE: i16 = 15;

#[cfg(test)]
mod tests {
    use super::super::CoordinatorRecord;
    use super::*;
    use crate::group::record::tests::samples::bytes;

    #[test]
    fn share_group_record_encoding_matches_kafka() {
        let topic_id = Uuid::from_u128(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
        let topic = TopicWithShareState { topic_id, name: "t".to_owned(), partitions: vec![0] };
        let topics = ShareStatePartitionMetadata { initialized: vec![topic], ..ShareStatePartitionMetadata::default() };
        let epoch = GroupEpoch { epoch: 1, metadata_hash: 0 };
        let id = "00 11 22 33 44 55 66 77 88 99 aa bb cc dd ee ff";
        for (record, key, value) in [
            (
                ShareGroupRecord::Epoch(Some(epoch)),
                "00 0b 00 02 67 31",
                "00 00 00 00 00 01 00 00 00 00 00 00 00 00 00".to_owned(),
            ),
            (
                ShareGroupRecord::Topics(Some(topics)),
                "00 0f 00 02 67 31",
                format!("00 00 01 02 {id} 02 74 02 00 00 00 00 00 01 00"),
            ),
        ] {
            let record = CoordinatorRecord::ShareGroup { group: "g1".to_owned(), record };
            let (mut written_key, mut written) = (Vec::new(), Vec::new());
            assert_eq!(record.encode(&mut written_key, &mut written), Ok(true));
            assert_eq!((&written_key, &written), (&bytes(key), &bytes(&value)));
            assert_eq!(CoordinatorRecord::decode(&written_key, Some(&written)), Ok(record));
        }
    }
}
