//! The value of an offset commit record.

use std::time::Duration;

use crate::collections::ShortVec;
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer, uuid_field};
use crate::types::{Offset, Timestamp, whole_millis};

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
    /// The number of deleted offsets from `offset` on that had no record, such as those of transaction markers. The group has not
    /// missed those, but the log can no longer show that.
    pub(crate) offsets_without_records: u64,
}

/// The metadata that marks the first position of a consumer, which the broker commits for its group. It is stored on disk.
pub(crate) const START_POSITION_METADATA: &str = "the group started here, and has not committed";

/// An offset in use is written again after this share of `offsets.retention.minutes`.
const RENEWALS_PER_RETENTION: u32 = 16;

impl CommittedOffset {
    /// Creates a commit without a leader epoch, an expiry time or a topic id.
    pub(crate) fn new(offset: Offset, metadata: &str, commit_timestamp: Timestamp) -> Self {
        CommittedOffset { offset, metadata: metadata.to_owned(), commit_timestamp, ..CommittedOffset::default() }
    }

    pub(crate) fn start_position(offset: Offset, now: Timestamp) -> Self {
        CommittedOffset::new(offset, START_POSITION_METADATA, now)
    }

    pub(crate) fn is_start_position(&self) -> bool {
        self.metadata == START_POSITION_METADATA
    }

    /// Returns this offset with the time `now`, unless it is still fresh. Its `retention` then counts from its last use.
    pub(crate) fn renewed(&self, now: Timestamp, retention: Duration) -> Option<Self> {
        let is_due = self.commit_timestamp.saturating_add(whole_millis(retention / RENEWALS_PER_RETENTION)) < now;
        (is_due && self.expire_timestamp.is_none()).then(|| CommittedOffset { commit_timestamp: now, ..self.clone() })
    }

    /// Returns the number of records between this offset and a higher `log_start`.
    pub(crate) fn missed_below(&self, log_start: Offset) -> u64 {
        u64::try_from(log_start.saturating_sub(self.offset)).unwrap_or(0).saturating_sub(self.offsets_without_records)
    }

    /// Returns an upper bound on the encoded size of the metadata and of our own tagged field.
    pub(super) fn max_encoded_len(&self) -> usize {
        const TAGGED_FIELD_BYTES: usize = 11;
        self.metadata.len() + if self.offsets_without_records == 0 { 0 } else { TAGGED_FIELD_BYTES }
    }

    pub(super) fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, Malformed> {
        let mut committed = CommittedOffset {
            offset: reader.i64()?,
            leader_epoch: if 3 <= version { reader.optional_i32()? } else { None },
            metadata: reader.string()?.to_owned(),
            commit_timestamp: reader.i64()?,
            expire_timestamp: if version == VERSION_WITH_EXPIRE_TIMESTAMP { reader.optional_i64()? } else { None },
            topic_id: None,
            offsets_without_records: 0,
        };
        reader.end_of_struct(|tag, bytes| {
            if tag == TOPIC_ID_TAG {
                committed.topic_id = Some(uuid_field(bytes)?).filter(|id| *id != NO_TOPIC_ID);
            } else if tag == OFFSETS_WITHOUT_RECORDS_TAG {
                committed.offsets_without_records = bytes.try_into().map_or(0, u64::from_be_bytes);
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
        // A tagged field is omitted if it has its default value.
        let without_records = self.offsets_without_records.to_be_bytes();
        let mut fields = ShortVec::<(u32, &[u8])>::new();
        fields.extend(self.topic_id.as_ref().filter(|id| **id != NO_TOPIC_ID).map(|id| (TOPIC_ID_TAG, &id[..])));
        fields
            .extend((0 < self.offsets_without_records).then_some((OFFSETS_WITHOUT_RECORDS_TAG, &without_records[..])));
        writer.end_of_struct(&fields)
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

/// A tag of our own, far above Kafka's. Kafka and older releases skip it.
const OFFSETS_WITHOUT_RECORDS_TAG: u32 = 10_000;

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
