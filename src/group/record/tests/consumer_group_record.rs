//! Tests of the KIP-848 records. The expected bytes come from `GroupCoordinatorRecordHelpers` and
//! `GroupCoordinatorRecordSerde` of Kafka 4.4.0.

use uuid::Uuid;

use super::samples::{bytes, decoded, encoded};
use crate::collections::{SortedMap, SortedSet};
use crate::group::record::consumer_group_record::{
    ConsumerGroupRecord, GroupEpoch, ResolvedPattern, TargetAssignmentEpoch,
};
use crate::group::record::consumer_member::{ClassicMember, ConsumerMember};
use crate::group::record::coordinator_record::CoordinatorRecord;
use crate::group::record::error::RecordEncodeError;
use crate::group::record::member_assignment::{MemberAssignment, MemberState, TopicIdPartition};

const GROUP_KEY: &str = "00 02 67 31";
const MEMBER_KEY: &str = "00 02 67 31 00 03 6d 2d 31";

/// The topic ids in the test vectors.
const TOPIC_1: &str = "00 11 22 33 44 55 66 77 88 99 aa bb cc dd ee 01";
const TOPIC_2: &str = "00 11 22 33 44 55 66 77 88 99 aa bb cc dd ee 02";

fn partition(topic: &str, partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: Uuid::from_slice(&bytes(topic)).unwrap(), partition }
}

fn member() -> ConsumerMember {
    ConsumerMember {
        instance_id: None,
        rack_id: None,
        client_id: "c".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        topics: SortedSet::from_iter(["t", "u"].map(str::to_owned)),
        pattern: None,
        rebalance_timeout_ms: Some(300_000),
        assignor: None,
        classic: None,
    }
}

fn classic_member() -> ConsumerMember {
    let classic = ClassicMember { session_timeout_ms: 45_000, protocols: vec![("range".to_owned(), vec![1, 2])] };
    ConsumerMember {
        instance_id: Some("i".to_owned()),
        rack_id: Some("r".to_owned()),
        topics: SortedSet::new(),
        pattern: Some("t.*".to_owned()),
        assignor: Some("range".to_owned()),
        classic: Some(classic),
        ..member()
    }
}

fn assignment() -> MemberAssignment {
    MemberAssignment {
        epoch: Some(7),
        previous_epoch: Some(6),
        state: MemberState::UnrevokedPartitions,
        assigned: SortedMap::from_iter([(partition(TOPIC_1, 0), 5), (partition(TOPIC_1, 2), 7)]),
        revoking: SortedMap::from_iter([(partition(TOPIC_2, 1), 3)]),
    }
}

/// Returns the test vectors: each record with its type, the rest of its key, and its value as Kafka writes them.
fn vectors() -> Vec<(ConsumerGroupRecord, i16, &'static str, String)> {
    let member_id = || "m-1".to_owned();
    let target = SortedSet::from_iter([partition(TOPIC_1, 0), partition(TOPIC_1, 2), partition(TOPIC_2, 1)]);
    let target_bytes = format!("00 00 03 {TOPIC_1} 03 00 00 00 00 00 00 00 02 00 {TOPIC_2} 02 00 00 00 01 00 00");
    let assignment_bytes = format!(
        "00 00 00 00 00 07 00 00 00 06 01 02 {TOPIC_1} 03 00 00 00 00 00 00 00 02 01 00 09 03 00 00 00 05 00 00 00 07 \
         02 {TOPIC_2} 02 00 00 00 01 01 00 05 02 00 00 00 03 00"
    );
    let resolved = ResolvedPattern {
        topics: SortedSet::from_iter(["t1".to_owned()]),
        topic_metadata_version: 12,
        timestamp: 1_700_000_000_000,
    };
    let hashed = GroupEpoch { epoch: 10, metadata_hash: 0x1122_3344_5566_7788 };
    let timed = TargetAssignmentEpoch { epoch: 10, timestamp: Some(1_700_000_000_000) };
    let classic_bytes = "00 00 02 69 02 72 02 63 0b 2f 31 32 37 2e 30 2e 30 2e 31 01 04 74 2e 2a 00 04 93 e0 \
                         06 72 61 6e 67 65 01 00 11 01 00 00 af c8 02 06 72 61 6e 67 65 03 01 02 00 00";
    let member_bytes =
        "00 00 00 00 02 63 0b 2f 31 32 37 2e 30 2e 30 2e 31 03 02 74 02 75 01 00 04 93 e0 00 01 00 01 00";
    [
        (ConsumerGroupRecord::Epoch(Some(hashed)), 3, "00 00 00 00 00 0a 01 00 08 11 22 33 44 55 66 77 88"),
        (ConsumerGroupRecord::Epoch(Some(GroupEpoch { metadata_hash: 0, ..hashed })), 3, "00 00 00 00 00 0a 00"),
        (ConsumerGroupRecord::Member { member_id: member_id(), member: Some(member()) }, 5, member_bytes),
        (ConsumerGroupRecord::Member { member_id: member_id(), member: Some(classic_member()) }, 5, classic_bytes),
        (
            ConsumerGroupRecord::TargetAssignmentEpoch(Some(timed)),
            6,
            "00 00 00 00 00 0a 01 00 08 00 00 01 8b cf e5 68 00",
        ),
        (
            ConsumerGroupRecord::TargetAssignmentEpoch(Some(TargetAssignmentEpoch { timestamp: None, ..timed })),
            6,
            "00 00 00 00 00 0a 00",
        ),
        (ConsumerGroupRecord::Target { member_id: member_id(), partitions: Some(target) }, 7, &target_bytes),
        (
            ConsumerGroupRecord::Assignment { member_id: member_id(), assignment: Some(assignment()) },
            8,
            &assignment_bytes,
        ),
        (
            ConsumerGroupRecord::Pattern { pattern: "t.*".to_owned(), topics: Some(resolved) },
            16,
            "00 00 02 03 74 31 00 00 00 00 00 00 00 0c 00 00 01 8b cf e5 68 00 00",
        ),
    ]
    .into_iter()
    .map(|(record, record_type, value)| {
        let key = match record_type {
            3 | 6 => GROUP_KEY,
            16 => "00 02 67 31 00 03 74 2e 2a",
            _ => MEMBER_KEY,
        };
        (record, record_type, key, value.to_owned())
    })
    .collect()
}

fn in_group(record: ConsumerGroupRecord) -> CoordinatorRecord {
    CoordinatorRecord::ConsumerGroup { group: "g1".to_owned(), record }
}

#[test]
fn record_encoding_matches_kafka() {
    for (record, record_type, key, value) in vectors() {
        let key = format!("00 {record_type:02x} {key}");
        assert_eq!(decoded(&key, &value), Ok(in_group(record.clone())), "{value}");
        assert_eq!(encoded(&in_group(record)), (bytes(&key), Some(bytes(&value))));
    }
}

#[test]
fn tombstone_has_the_key_of_the_record_it_deletes() {
    let member_id = "m-1".to_owned();
    for (record, key) in [
        (ConsumerGroupRecord::Epoch(None), "00 03 00 02 67 31"),
        (ConsumerGroupRecord::PartitionMetadata { has_value: false }, "00 04 00 02 67 31"),
        (
            ConsumerGroupRecord::Member { member_id: member_id.clone(), member: None },
            "00 05 00 02 67 31 00 03 6d 2d 31",
        ),
        (ConsumerGroupRecord::TargetAssignmentEpoch(None), "00 06 00 02 67 31"),
        (
            ConsumerGroupRecord::Target { member_id: member_id.clone(), partitions: None },
            "00 07 00 02 67 31 00 03 6d 2d 31",
        ),
        (ConsumerGroupRecord::Assignment { member_id, assignment: None }, "00 08 00 02 67 31 00 03 6d 2d 31"),
        (ConsumerGroupRecord::Pattern { pattern: "t.*".to_owned(), topics: None }, "00 10 00 02 67 31 00 03 74 2e 2a"),
    ] {
        assert_eq!(encoded(&in_group(record.clone())), (bytes(key), None));
        assert_eq!(CoordinatorRecord::decode(&bytes(key), None), Ok(in_group(record)));
    }
}

#[test]
fn legacy_partition_metadata_decodes_but_cannot_be_encoded() {
    let value = format!("00 00 02 {TOPIC_1} 02 74 00 00 00 01 01 00 00");
    let record = in_group(ConsumerGroupRecord::PartitionMetadata { has_value: true });
    assert_eq!(decoded("00 04 00 02 67 31", &value), Ok(record.clone()));
    let result = record.encode(&mut Vec::new(), &mut Vec::new());
    assert_eq!(result, Err(RecordEncodeError::Skipped { record_type: 4 }));
}

#[test]
fn missing_assignment_epochs_default_to_the_member_epoch() {
    // The cases are: no tag (Kafka before 4.3), a null list of epochs, a list that is too short, and an unknown tag.
    for (tags, epoch) in [("00", 7), ("01 00 01 00", 7), ("01 00 05 02 00 00 00 03", 7), ("01 05 01 ff", 7)] {
        let value = format!("00 00 00 00 00 07 00 00 00 06 00 02 {TOPIC_1} 03 00 00 00 00 00 00 00 02 {tags} 01 00");
        let assigned = SortedMap::from_iter([(partition(TOPIC_1, 0), epoch), (partition(TOPIC_1, 2), epoch)]);
        let assignment =
            MemberAssignment { state: MemberState::Stable, assigned, revoking: SortedMap::new(), ..assignment() };
        let record = ConsumerGroupRecord::Assignment { member_id: "m-1".to_owned(), assignment: Some(assignment) };
        assert_eq!(decoded(&format!("00 08 {MEMBER_KEY}"), &value), Ok(in_group(record)), "{tags}");
    }
}

#[test]
fn missing_classic_member_metadata_decodes_as_the_default() {
    let value = "00 00 00 00 02 63 01 01 00 ff ff ff ff 00 00";
    let Ok(CoordinatorRecord::ConsumerGroup { record, .. }) = decoded(&format!("00 05 {MEMBER_KEY}"), value) else {
        panic!("the member record must decode");
    };
    let ConsumerGroupRecord::Member { member: Some(member), .. } = record else { panic!("{record:?}") };
    assert_eq!(
        (member.classic, member.pattern, member.rebalance_timeout_ms),
        (Some(ClassicMember::default()), None, None)
    );
}
