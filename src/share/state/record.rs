//! The records of the internal topic `__share_group_state`, byte for byte as Kafka writes them
//! (`ShareSnapshotValue`, `ShareUpdateValue`).
//!
//! | | key, classic encoding | value: i16 version 0, then flexible |
//! |---|---|---|
//! | snapshot | i16 0, group string, topic id, partition i32 | snapshot epoch, state epoch, leader epoch i32; start offset i64, -1 if unknown; create and write timestamps i64; ranges; tag 0: number of finished records above the start offset, i32; tag 100: number of continuation updates, i32 |
//! | update | i16 1, then as above | snapshot epoch, leader epoch i32; start offset i64, -1 if unchanged; ranges; tag 0; tag 101: annotations; tag 102: failure reasons |
//!
//! A range consists of first offset and last offset i64, state i8, delivery count i16, and tag 100: the earliest time
//! of the next delivery, i64, 0 for immediately. Kafka ignores tags 100 to 102.
//!
//! Tag 101 is an array. Each [annotation](Annotation) consists of first offset and last offset i64, and kind i8. Kind 0 is
//! followed by the failure reason as a string. Kind 1 is followed by the number of exempted deliveries and the delivery
//! count of the last one, both i16. The annotations of a snapshot are stored in its continuation updates.
//!
//! A large snapshot has its failure reasons in tag 102 instead, as an array of [blocks](ReasonBlock) in which they share their text.
//! Releases up to e2b94075 ignore that tag.

use std::fmt;

use uuid::Uuid;

use super::annotations::{Annotation, AnnotationKind, DeliveryLimitExemption};
use super::reasons::ReasonBlock;
use crate::group::TopicWithShareState;
use crate::primitive::{Encoding, Malformed, Reader, TooLong, Writer};
use crate::topic::Partition;
use crate::types::{Offset, Timestamp};

/// The key of a state record, which identifies a share-partition by group, topic and partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct StateKey {
    pub(crate) group: String,
    pub(crate) topic_id: Uuid,
    pub(crate) partition: i32,
}

/// The delivery state of a record, with Kafka's numeric values. An acquired record is stored as `Available`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordState {
    Available,
    Acquired,
    Acknowledged,
    Archiving,
    Archived,
}

/// A run of consecutive records with the same state (Kafka's `StateBatch`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateRange {
    pub(crate) first: Offset,
    /// The last offset, inclusive.
    pub(crate) last: Offset,
    pub(crate) state: RecordState,
    /// The number of deliveries that have started.
    pub(crate) delivery_count: i16,
    /// The earliest time of the next delivery, or 0 for immediately. For an available record, `None` means that its
    /// last delivery has no recorded end.
    pub(crate) deliver_not_before: Option<Timestamp>,
}

/// The complete state of a share-partition (Kafka's `ShareSnapshotValue`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub(crate) snapshot_epoch: i32,
    pub(crate) state_epoch: i32,
    pub(crate) leader_epoch: i32,
    pub(crate) start: Option<Offset>,
    pub(crate) created_at: Timestamp,
    pub(crate) written_at: Timestamp,
    pub(crate) ranges: Vec<StateRange>,
    /// The number of finished records above the start offset, or `None` if the writer did not store it.
    pub(crate) delivery_complete_count: Option<i32>,
    /// The number of following updates that continue this snapshot. The snapshot is incomplete without them.
    pub(crate) continuation_update_count: i32,
}

/// An incremental change to the state of a share-partition (Kafka's `ShareUpdateValue`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) snapshot_epoch: i32,
    pub(crate) leader_epoch: i32,
    pub(crate) start: Option<Offset>,
    pub(crate) ranges: Vec<StateRange>,
    pub(crate) delivery_complete_count: Option<i32>,
    pub(crate) annotations: Vec<Annotation>,
    /// Further failure reasons, which replace those in `annotations`.
    pub(crate) reason_blocks: Vec<ReasonBlock>,
}

/// A decoded record of the topic `__share_group_state`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StateRecord {
    /// A snapshot, or for `None` a tombstone that deletes the state.
    Snapshot(StateKey, Option<Snapshot>),
    Update(StateKey, Update),
    /// A record of a type that this version does not know.
    Skipped,
}

/// The reason why a state record cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MalformedState {
    /// The bytes do not follow the encoding.
    Bytes(Malformed),
    /// The value has a newer version than this code supports.
    UnknownVersion(i16),
    /// The delivery state or the annotation kind is unknown.
    UnknownState(i8),
    /// A range has invalid offsets or a negative delivery count.
    BadRange(Offset),
    /// An update has a null value.
    NoValue,
}

impl fmt::Display for MalformedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a share group state record has ")?;
        match self {
            MalformedState::Bytes(malformed) => malformed.fmt(f),
            MalformedState::UnknownVersion(version) => write!(f, "the unknown version {version}"),
            MalformedState::UnknownState(state) => write!(f, "the unknown state {state}"),
            MalformedState::BadRange(first) => write!(f, "an invalid range that starts at offset {first}"),
            MalformedState::NoValue => f.write_str("no value"),
        }
    }
}

impl From<Malformed> for MalformedState {
    fn from(malformed: Malformed) -> Self {
        MalformedState::Bytes(malformed)
    }
}

impl RecordState {
    const ALL: [Self; 5] = [Self::Available, Self::Acquired, Self::Acknowledged, Self::Archiving, Self::Archived];

    fn from_id(id: i8) -> Result<Self, MalformedState> {
        Self::ALL.into_iter().find(|state| *state as i8 == id).ok_or(MalformedState::UnknownState(id))
    }
}

impl StateRange {
    /// Creates a range without a time for its next delivery.
    pub(in crate::share) fn new(first: Offset, last: Offset, state: RecordState, delivery_count: i16) -> Self {
        StateRange { first, last, state, delivery_count, deliver_not_before: None }
    }
}

impl StateKey {
    pub(in crate::share) fn new(group: &str, partition: &Partition) -> Self {
        StateKey { group: group.to_owned(), topic_id: partition.topic_id(), partition: partition.name().partition() }
    }

    /// Returns the keys of the partitions that `topic` lists.
    pub(in crate::share) fn all_of(group: &str, topic: &TopicWithShareState) -> Vec<Self> {
        let key = |&partition| StateKey { group: group.to_owned(), topic_id: topic.topic_id, partition };
        topic.partitions.iter().map(key).collect()
    }

    /// Returns the string that is hashed, like a group id, to choose this key's partition of the state topic.
    pub(in crate::share) fn partitioning_key(&self) -> String {
        format!("{}:{}:{}", self.group, crate::topic::encode_topic_id(self.topic_id), self.partition)
    }

    pub(crate) fn encode(&self, record_type: i16, key: &mut Vec<u8>) -> Result<(), TooLong> {
        let mut writer = Writer::new(key, Encoding::Classic);
        writer.i16(record_type);
        writer.string(&self.group)?;
        writer.uuid(self.topic_id);
        writer.i32(self.partition);
        Ok(())
    }
}

impl StateRecord {
    pub(crate) fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, MalformedState> {
        let mut reader = Reader::new(key);
        let record_type = reader.i16()?;
        if ![SNAPSHOT_RECORD_TYPE, UPDATE_RECORD_TYPE].contains(&record_type) {
            return Ok(StateRecord::Skipped);
        }
        let key = StateKey { group: reader.string()?.to_owned(), topic_id: reader.uuid()?, partition: reader.i32()? };
        reader.expect_end()?;
        match (record_type, value) {
            (SNAPSHOT_RECORD_TYPE, _) => Ok(StateRecord::Snapshot(key, value.map(Snapshot::decode).transpose()?)),
            (_, None) => Err(MalformedState::NoValue),
            (_, Some(value)) => Ok(StateRecord::Update(key, Update::decode(value)?)),
        }
    }
}

impl Snapshot {
    pub(crate) fn encode(&self, value: &mut Vec<u8>) -> Result<(), TooLong> {
        let mut writer = Writer::new(value, Encoding::Flexible);
        writer.i16(VERSION);
        writer.i32(self.snapshot_epoch);
        writer.i32(self.state_epoch);
        writer.i32(self.leader_epoch);
        writer.optional_i64(self.start);
        writer.i64(self.created_at);
        writer.i64(self.written_at);
        encode_ranges(&self.ranges, &mut writer)?;
        let done = self.delivery_complete_count.map(i32::to_be_bytes);
        let done = done.as_ref().map(|count| (DELIVERY_COMPLETE_COUNT_TAG, count.as_slice()));
        let (mut tags, parts) = (Vec::from_iter(done), self.continuation_update_count.to_be_bytes());
        if self.continuation_update_count != 0 {
            tags.push((NON_KAFKA_FIELDS_TAG, &parts));
        }
        writer.end_of_struct(&tags)
    }

    fn decode(value: &[u8]) -> Result<Self, MalformedState> {
        let mut reader = value_reader(value)?;
        let mut snapshot = Snapshot {
            snapshot_epoch: reader.i32()?,
            state_epoch: reader.i32()?,
            leader_epoch: reader.i32()?,
            start: start(reader.i64()?),
            created_at: reader.i64()?,
            written_at: reader.i64()?,
            ranges: decode_ranges(&mut reader)?,
            delivery_complete_count: None,
            continuation_update_count: 0,
        };
        reader.end_of_struct(|tag, bytes| {
            match tag {
                DELIVERY_COMPLETE_COUNT_TAG => {
                    snapshot.delivery_complete_count = Reader::for_tagged_field(bytes).optional_i32()?
                }
                NON_KAFKA_FIELDS_TAG => snapshot.continuation_update_count = Reader::for_tagged_field(bytes).i32()?,
                _ => {}
            }
            Ok(())
        })?;
        reader.expect_end()?;
        Ok(snapshot)
    }
}

impl Update {
    pub(crate) fn encode(&self, value: &mut Vec<u8>) -> Result<(), TooLong> {
        let mut writer = Writer::new(value, Encoding::Flexible);
        writer.i16(VERSION);
        writer.i32(self.snapshot_epoch);
        writer.i32(self.leader_epoch);
        writer.optional_i64(self.start);
        encode_ranges(&self.ranges, &mut writer)?;
        let done = self.delivery_complete_count.map(i32::to_be_bytes);
        let done = done.as_ref().map(|count| (DELIVERY_COMPLETE_COUNT_TAG, count.as_slice()));
        if self.annotations.is_empty() && self.reason_blocks.is_empty() {
            return writer.end_of_struct(done.as_slice());
        }
        let plain = encode_annotations(&self.annotations)?;
        let blocks = (!self.reason_blocks.is_empty()).then(|| encode_reason_blocks(&self.reason_blocks)).transpose()?;
        let tags = [done, Some((ANNOTATIONS_TAG, plain.as_slice())), blocks.as_deref().map(|it| (REASONS_TAG, it))];
        writer.end_of_struct(&tags.into_iter().flatten().collect::<Vec<_>>())
    }

    fn decode(value: &[u8]) -> Result<Self, MalformedState> {
        let mut reader = value_reader(value)?;
        let mut update = Update {
            snapshot_epoch: reader.i32()?,
            leader_epoch: reader.i32()?,
            start: start(reader.i64()?),
            ranges: decode_ranges(&mut reader)?,
            ..Update::default()
        };
        let (mut annotations, mut reasons) = (None, None);
        reader.end_of_struct(|tag, bytes| {
            match tag {
                DELIVERY_COMPLETE_COUNT_TAG => {
                    update.delivery_complete_count = Reader::for_tagged_field(bytes).optional_i32()?
                }
                ANNOTATIONS_TAG => annotations = Some(bytes),
                REASONS_TAG => reasons = Some(bytes),
                _ => {}
            }
            Ok(())
        })?;
        reader.expect_end()?;
        update.annotations = annotations.map(decode_annotations).transpose()?.unwrap_or_default();
        if let Some(mut reader) = reasons.map(Reader::for_tagged_field) {
            let blocks = (0..reader.array_count()?).map(|_| ReasonBlock::decode(&mut reader));
            update.reason_blocks = blocks.collect::<Result<_, _>>()?;
        }
        Ok(update)
    }
}

fn start(offset: Offset) -> Option<Offset> {
    (0 <= offset).then_some(offset)
}

fn value_reader(value: &[u8]) -> Result<Reader<'_>, MalformedState> {
    let mut reader = Reader::new(value);
    let version = reader.i16()?;
    if version != VERSION {
        return Err(MalformedState::UnknownVersion(version));
    }
    reader.set_encoding(Encoding::Flexible);
    Ok(reader)
}

fn encode_ranges(ranges: &[StateRange], writer: &mut Writer<'_>) -> Result<(), TooLong> {
    writer.array_count(ranges.len())?;
    for range in ranges {
        writer.i64(range.first);
        writer.i64(range.last);
        writer.i8(range.state as i8);
        writer.i16(range.delivery_count);
        match range.deliver_not_before {
            Some(time) => writer.end_of_struct(&[(NON_KAFKA_FIELDS_TAG, &time.to_be_bytes())])?,
            None => writer.end_of_struct(&[])?,
        }
    }
    Ok(())
}

fn decode_ranges(reader: &mut Reader<'_>) -> Result<Vec<StateRange>, MalformedState> {
    let mut ranges = Vec::new();
    for _ in 0..reader.array_count()? {
        let (first, last) = (reader.i64()?, reader.i64()?);
        let (state, count) = (RecordState::from_id(reader.i8()?)?, reader.i16()?);
        let mut not_before = None;
        reader.end_of_struct(|tag, bytes| {
            if tag == NON_KAFKA_FIELDS_TAG {
                not_before = Some(Reader::for_tagged_field(bytes).i64()?);
            }
            Ok(())
        })?;
        if first < 0 || last < first || last == Offset::MAX || count < 0 {
            return Err(MalformedState::BadRange(first));
        }
        ranges.push(StateRange { first, last, state, delivery_count: count, deliver_not_before: not_before });
    }
    Ok(ranges)
}

fn encode_reason_blocks(blocks: &[ReasonBlock]) -> Result<Vec<u8>, TooLong> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, Encoding::Flexible);
    writer.array_count(blocks.len())?;
    blocks.iter().try_for_each(|block| block.encode(&mut writer))?;
    Ok(bytes)
}

fn encode_annotations(annotations: &[Annotation]) -> Result<Vec<u8>, TooLong> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, Encoding::Flexible);
    writer.array_count(annotations.len())?;
    for note in annotations {
        writer.i64(note.first);
        writer.i64(note.last);
        match &note.kind {
            AnnotationKind::Reason(reason) => {
                writer.i8(FAILURE_REASON_ANNOTATION_KIND);
                writer.string(reason)?;
            }
            AnnotationKind::DeliveryLimitExemption(excuse) => {
                writer.i8(CRASH_EXEMPTION_ANNOTATION_KIND);
                writer.i16(excuse.exempted_delivery_count);
                writer.i16(excuse.last_exempted_delivery);
            }
        }
    }
    Ok(bytes)
}

fn decode_annotations(bytes: &[u8]) -> Result<Vec<Annotation>, MalformedState> {
    let (mut reader, mut annotations) = (Reader::for_tagged_field(bytes), Vec::new());
    for _ in 0..reader.array_count()? {
        let (first, last) = (reader.i64()?, reader.i64()?);
        let fact = match reader.i8()? {
            FAILURE_REASON_ANNOTATION_KIND => AnnotationKind::Reason(reader.string()?.into()),
            CRASH_EXEMPTION_ANNOTATION_KIND => AnnotationKind::DeliveryLimitExemption(DeliveryLimitExemption {
                exempted_delivery_count: reader.i16()?.max(0),
                last_exempted_delivery: reader.i16()?,
            }),
            kind => return Err(MalformedState::UnknownState(kind)),
        };
        if first < 0 || last < first || last == Offset::MAX {
            return Err(MalformedState::BadRange(first));
        }
        annotations.push(Annotation { first, last, kind: fact });
    }
    Ok(annotations)
}

pub(in crate::share) const SNAPSHOT_RECORD_TYPE: i16 = 0;
pub(in crate::share) const UPDATE_RECORD_TYPE: i16 = 1;
const VERSION: i16 = 0;
const DELIVERY_COMPLETE_COUNT_TAG: u32 = 0;
/// The tag number of the tagged fields that this crate adds to Kafka's format. Kafka ignores them.
const NON_KAFKA_FIELDS_TAG: u32 = 100;
const ANNOTATIONS_TAG: u32 = 101;
const REASONS_TAG: u32 = 102;
/// The code that marks a stored annotation as a failure reason.
const FAILURE_REASON_ANNOTATION_KIND: i8 = 0;
const CRASH_EXEMPTION_ANNOTATION_KIND: i8 = 1;

#[cfg(test)]
#[path = "record_tests.rs"]
mod written_by_kafka;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key() -> StateKey {
        let topic_id = Uuid::from_u128(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
        StateKey { group: "g1".to_owned(), topic_id, partition: 3 }
    }

    fn bytes(hex: &str) -> Vec<u8> {
        hex.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
    }

    fn encoded(record: &StateRecord) -> (Vec<u8>, Option<Vec<u8>>) {
        let (mut key, mut value) = (Vec::new(), Vec::new());
        match record {
            StateRecord::Snapshot(state_key, None) => {
                state_key.encode(SNAPSHOT_RECORD_TYPE, &mut key).unwrap();
                return (key, None);
            }
            StateRecord::Snapshot(state_key, Some(snapshot)) => {
                state_key.encode(SNAPSHOT_RECORD_TYPE, &mut key).unwrap();
                snapshot.encode(&mut value).unwrap();
            }
            StateRecord::Update(state_key, update) => {
                state_key.encode(UPDATE_RECORD_TYPE, &mut key).unwrap();
                update.encode(&mut value).unwrap();
            }
            StateRecord::Skipped => unreachable!("skipped records are never encoded"),
        }
        (key, Some(value))
    }

    fn sample_update(not_before: Option<Timestamp>) -> Update {
        let range = StateRange {
            first: 7,
            last: 9,
            state: RecordState::Available,
            delivery_count: 2,
            deliver_not_before: not_before,
        };
        Update {
            snapshot_epoch: 1,
            start: Some(5),
            ranges: vec![range],
            delivery_complete_count: Some(0),
            ..Update::default()
        }
    }

    #[test]
    fn encoding_matches_kafka_byte_for_byte() {
        let key_hex = "00 02 67 31 00 11 22 33 44 55 66 77 88 99 aa bb cc dd ee ff 00 00 00 03";
        let snapshot = Snapshot {
            state_epoch: 1,
            created_at: 1_700_000_000_000,
            written_at: 1_700_000_000_000,
            ..Snapshot::default()
        };
        let snapshot_hex = "00 00 00 00 00 00 00 00 00 01 00 00 00 00 ff ff ff ff ff ff ff ff 00 00 01 8b cf e5 68 00 \
             00 00 01 8b cf e5 68 00 01 00";
        let update_hex = "00 00 00 00 00 01 00 00 00 00 00 00 00 00 00 00 00 05 02 00 00 00 00 00 00 00 07 \
             00 00 00 00 00 00 00 09 00 00 02 00 01 00 04 00 00 00 00";
        let postponed_hex = update_hex.replace("00 02 00 01 00 04", "00 02 01 64 08 00 00 01 8b cf e5 68 00 01 00 04");
        for (record, key_type, value, len) in [
            (StateRecord::Snapshot(key(), Some(snapshot)), "00 00", snapshot_hex, 40),
            (StateRecord::Update(key(), sample_update(None)), "00 01", update_hex, 46),
            (StateRecord::Update(key(), sample_update(Some(1_700_000_000_000))), "00 01", &postponed_hex, 56),
        ] {
            let expected = (bytes(&format!("{key_type} {key_hex}")), Some(bytes(value)));
            assert_eq!((encoded(&record), expected.1.as_ref().map(Vec::len)), (expected.clone(), Some(len)));
            assert_eq!(StateRecord::decode(&expected.0, expected.1.as_deref()), Ok(record));
        }
        assert_eq!(key().partitioning_key(), "g1:ABEiM0RVZneImaq7zN3u_w:3");
    }

    #[test]
    fn malformed_share_state_records_are_rejected() {
        assert_eq!(StateRecord::decode(&[0, 2, 9], Some(&[1])), Ok(StateRecord::Skipped));
        let (key, value) = encoded(&StateRecord::Update(key(), sample_update(None)));
        let value = value.unwrap();
        let changed = |at: usize, byte: u8| {
            let mut value = value.clone();
            value[at] = byte;
            StateRecord::decode(&key, Some(&value))
        };
        assert_eq!(changed(1, 1), Err(MalformedState::UnknownVersion(1)));
        assert_eq!(changed(35, 5), Err(MalformedState::UnknownState(5)));
        assert_eq!(changed(34, 6), Err(MalformedState::BadRange(7)));
        assert_eq!(StateRecord::decode(&key, None), Err(MalformedState::NoValue));
    }

    fn any_range() -> impl Strategy<Value = StateRange> {
        let states = prop::sample::select(RecordState::ALL.to_vec());
        (0..1_000_000_i64, 0..1000_i64, states, 0..i16::MAX, any::<Option<i64>>()).prop_map(
            |(first, len, state, count, not_before)| StateRange {
                first,
                last: first + len,
                state,
                delivery_count: count,
                deliver_not_before: not_before,
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn random_share_state_records_round_trip(
            ranges in vec(any_range(), 0..5),
            start in prop::option::of(0..i64::MAX),
            numbers in any::<[i32; 3]>(),
            delivery_complete_count in prop::option::of(0..i32::MAX),
            continuation_update_count in 0..3,
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let [snapshot_epoch, state_epoch, leader_epoch] = numbers;
            let facts = [AnnotationKind::Reason("größe".into()), AnnotationKind::DeliveryLimitExemption(DeliveryLimitExemption { exempted_delivery_count: 2, last_exempted_delivery: 3 })];
            let note = |(range, fact): (&StateRange, AnnotationKind)| Annotation { first: range.first, last: range.last, kind: fact };
            let annotations = ranges.iter().zip(facts).map(note).collect();
            let update = Update { snapshot_epoch, leader_epoch, start, ranges: ranges.clone(), delivery_complete_count, annotations, reason_blocks: Vec::new() };
            let snapshot = Snapshot {
                snapshot_epoch, state_epoch, leader_epoch, start, created_at: 1, written_at: 2, ranges, delivery_complete_count, continuation_update_count,
            };
            for record in [
                StateRecord::Update(key(), update),
                StateRecord::Snapshot(key(), Some(snapshot)),
                StateRecord::Snapshot(key(), None),
            ] {
                let (mut key, value) = encoded(&record);
                prop_assert_eq!(StateRecord::decode(&key, value.as_deref()), Ok(record));
                if let Some(mut value) = value {
                    prop_assert!(StateRecord::decode(&key, Some(&value[..at.index(value.len())])).is_err());
                    let index = at.index(value.len());
                    value[index] = byte;
                    let _ = StateRecord::decode(&key, Some(&value));
                }
                let index = at.index(key.len());
                key[index] = byte;
                let _ = StateRecord::decode(&key, None);
            }
        }
    }
}
