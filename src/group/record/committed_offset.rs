//! The value of an offset commit record.

use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer, uuid_field};
use crate::types::{Offset, Timestamp};

/// A committed offset, as stored in `__consumer_offsets`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommittedOffset {
    /// The offset of the next record to read.
    pub(crate) offset: Offset,
    /// The leader epoch of the last record that was processed.
    pub(crate) leader_epoch: Option<i32>,
    /// The metadata string that the consumer committed with the offset.
    pub(crate) metadata: String,
    /// The time of the commit, from which its retention counts. It is renewed when the offset is clamped to the log
    /// end, and after a jump of the wall clock.
    pub(crate) commit_timestamp: Timestamp,
    /// The time at which the offset expires, overriding the retention setting. It is set only by very old Kafka
    /// clients, and by internal groups such as the scheduler's.
    pub(crate) expire_timestamp: Option<Timestamp>,
    /// The topic id. On disk, all zeros means none.
    pub(crate) topic_id: Option<[u8; 16]>,
}

impl CommittedOffset {
    /// Creates a commit without a leader epoch, an expiry time or a topic id.
    pub(crate) fn new(offset: Offset, metadata: &str, commit_timestamp: Timestamp) -> Self {
        CommittedOffset { offset, metadata: metadata.to_owned(), commit_timestamp, ..CommittedOffset::default() }
    }

    pub(super) fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, Malformed> {
        let mut committed = CommittedOffset {
            offset: reader.i64()?,
            leader_epoch: if 3 <= version { reader.optional_i32()? } else { None },
            metadata: reader.string()?.to_owned(),
            commit_timestamp: reader.i64()?,
            expire_timestamp: if version == VERSION_WITH_EXPIRE_TIMESTAMP { reader.optional_i64()? } else { None },
            topic_id: None,
        };
        reader.end_of_struct(|tag, bytes| {
            if tag == TOPIC_ID_TAG {
                committed.topic_id = Some(uuid_field(bytes)?).filter(|id| *id != NO_TOPIC_ID);
            }
            Ok(())
        })?;
        Ok(committed)
    }

    pub(super) fn encode(&self, value: &mut Vec<u8>) -> Result<(), TooLong> {
        if let Some(expire_timestamp) = self.expire_timestamp {
            return self.encode_with_expire_timestamp(expire_timestamp, value);
        }
        let mut writer = Writer::new(value, Encoding::Flexible);
        writer.i16(VERSION);
        writer.i64(self.offset);
        writer.optional_i32(self.leader_epoch);
        writer.string(&self.metadata)?;
        writer.i64(self.commit_timestamp);
        match &self.topic_id {
            // A tagged field is omitted if it has its default value.
            None | Some(NO_TOPIC_ID) => writer.end_of_struct(&[]),
            Some(topic_id) => writer.end_of_struct(&[(TOPIC_ID_TAG, topic_id)]),
        }
    }

    fn encode_with_expire_timestamp(&self, expire_timestamp: Timestamp, value: &mut Vec<u8>) -> Result<(), TooLong> {
        let mut writer = Writer::new(value, Encoding::Classic);
        writer.i16(VERSION_WITH_EXPIRE_TIMESTAMP);
        writer.i64(self.offset);
        writer.string(&self.metadata)?;
        writer.i64(self.commit_timestamp);
        writer.i64(expire_timestamp);
        Ok(())
    }
}

/// The version in which committed offsets are written, which is the newest.
const VERSION: i16 = 4;

/// The only version of a committed offset with an expire timestamp.
const VERSION_WITH_EXPIRE_TIMESTAMP: i16 = 1;

/// The tag of the topic id in version 4 of a committed offset.
const TOPIC_ID_TAG: u32 = 0;

/// Kafka's all-zero id for "no topic", which is the default of the tagged field.
pub(super) const NO_TOPIC_ID: [u8; 16] = [0; 16];

#[cfg(test)]
mod tests {
    use super::super::error::RecordDecodeError;
    use super::*;
    use crate::group::record::tests::samples::*;

    #[test]
    fn committed_offsets_of_all_versions_decode() {
        let v1 = CommittedOffset { expire_timestamp: Some(1_700_000_600_000), ..committed() };
        let v3 = CommittedOffset { leader_epoch: Some(7), ..committed() };
        let mut topic_id = [0; 16];
        topic_id.copy_from_slice(&bytes(TOPIC_ID)[3..]);
        let with_id = CommittedOffset { topic_id: Some(topic_id), ..v3.clone() };
        let v4_with_id = format!("{} {TOPIC_ID}", COMMIT_V4.strip_suffix(" 00").unwrap());
        let v2 = COMMIT_V0.replacen("00 00", "00 02", 1);
        for (value, expected) in [
            (COMMIT_V0, committed()),
            (COMMIT_V1, v1),
            (&v2, committed()),
            (COMMIT_V3, v3.clone()),
            (COMMIT_V4, v3),
            (&v4_with_id, with_id),
        ] {
            assert_eq!(decoded(COMMIT_KEY, value), Ok(commit_of(Some(expected.clone()))), "{value}");
            let old_key = COMMIT_KEY.replacen("00 01", "00 00", 1);
            assert_eq!(decoded(&old_key, value), Ok(commit_of(Some(expected))), "{value}");
        }
    }

    #[test]
    fn committed_offset_uses_version_4_unless_it_has_an_expiry() {
        let current = CommittedOffset { leader_epoch: Some(7), ..committed() };
        assert_eq!(encoded(&commit_of(Some(current.clone()))), (bytes(COMMIT_KEY), Some(bytes(COMMIT_V4))));
        let topic_id = std::array::from_fn(|i| i as u8 * 0x11);
        let with_id = CommittedOffset { topic_id: Some(topic_id), ..current.clone() };
        let v4_with_id = format!("{} {TOPIC_ID}", COMMIT_V4.strip_suffix(" 00").unwrap());
        assert_eq!(encoded(&commit_of(Some(with_id.clone()))).1, Some(bytes(&v4_with_id)));
        let zero_id = CommittedOffset { topic_id: Some(NO_TOPIC_ID), ..current };
        assert_eq!(encoded(&commit_of(Some(zero_id))).1, Some(bytes(COMMIT_V4)));
        let expiring = CommittedOffset { expire_timestamp: Some(1_700_000_600_000), ..with_id };
        assert_eq!(encoded(&commit_of(Some(expiring))).1, Some(bytes(COMMIT_V1)));
    }

    #[test]
    fn committed_offset_topic_id_is_validated_when_decoded() {
        let stem = COMMIT_V4.strip_suffix(" 00").unwrap();
        let zeros = format!("{stem} 01 00 10{}", " 00".repeat(16));
        let v4 = CommittedOffset { leader_epoch: Some(7), ..committed() };
        assert_eq!(decoded(COMMIT_KEY, &zeros), Ok(commit_of(Some(v4.clone()))));
        let short = format!("{stem} 01 00 02 00 00");
        let malformed = RecordDecodeError::Value(Malformed::BadLength { len: 2 });
        assert_eq!(decoded(COMMIT_KEY, &short), Err(malformed));
        let unknown_tag = format!("{stem} 01 05 02 ab cd");
        assert_eq!(decoded(COMMIT_KEY, &unknown_tag), Ok(commit_of(Some(v4))));
    }
}
