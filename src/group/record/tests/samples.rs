//! Sample records and their encodings, for tests.

use crate::group::record::error::RecordDecodeError;
use crate::group::record::group_metadata::MemberMetadata;
use crate::group::record::{CommittedOffset, CoordinatorRecord, GroupMetadata};
use crate::primitive::{Encoding, Writer};

pub(in crate::group::record) const COMMIT_KEY: &str = "00 01 00 02 67 31 00 01 74 00 00 00 03";
pub(in crate::group::record) const COMMIT_V0: &str = "00 00 00 00 00 00 00 00 00 2a 00 01 6d 00 00 01 8b cf e5 68 00";
pub(in crate::group::record) const COMMIT_V1: &str =
    "00 01 00 00 00 00 00 00 00 2a 00 01 6d 00 00 01 8b cf e5 68 00 00 00 01 8b cf ee 8f c0";
pub(in crate::group::record) const COMMIT_V3: &str =
    "00 03 00 00 00 00 00 00 00 2a 00 00 00 07 00 01 6d 00 00 01 8b cf e5 68 00";
pub(in crate::group::record) const COMMIT_V4: &str =
    "00 04 00 00 00 00 00 00 00 2a 00 00 00 07 02 6d 00 00 01 8b cf e5 68 00 00";
pub(in crate::group::record) const TOPIC_ID: &str = "01 00 10 00 11 22 33 44 55 66 77 88 99 aa bb cc dd ee ff";
pub(in crate::group::record) const GROUP_KEY: &str = "00 02 00 02 67 31";
pub(in crate::group::record) const EMPTY_GROUP_V3: &str =
    "00 03 00 08 63 6f 6e 73 75 6d 65 72 00 00 00 02 ff ff ff ff 00 00 01 8b cf e5 68 00 00 00 00 00";
pub(in crate::group::record) const SUBSCRIPTION: &str = "00 01 00 00 00 01 00 01 74 ff ff ff ff 00 00 00 00";
pub(in crate::group::record) const ASSIGNMENT: &str =
    "00 01 00 00 00 01 00 01 74 00 00 00 02 00 00 00 00 00 00 00 01 ff ff ff ff";

pub(in crate::group::record) fn bytes(hex: &str) -> Vec<u8> {
    hex.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
}

/// Returns the committed offset of the sample encodings, with only the fields of version 0.
pub(in crate::group::record) fn committed() -> CommittedOffset {
    CommittedOffset {
        offset: 42,
        leader_epoch: None,
        metadata: "m".to_owned(),
        commit_timestamp: 1_700_000_000_000,
        expire_timestamp: None,
        topic_id: None,
        offsets_without_records: 0,
    }
}

pub(in crate::group::record) fn commit_of(committed: Option<CommittedOffset>) -> CoordinatorRecord {
    CoordinatorRecord::OffsetCommit { group: "g1".to_owned(), topic: "t".into(), partition: 3, committed }
}

pub(in crate::group::record) fn group_of(metadata: Option<GroupMetadata>) -> CoordinatorRecord {
    CoordinatorRecord::GroupMetadata { group: "g1".to_owned(), metadata }
}

pub(in crate::group::record) fn empty_group() -> GroupMetadata {
    GroupMetadata {
        protocol_type: "consumer".to_owned(),
        generation: 2,
        protocol: None,
        leader: None,
        state_timestamp: Some(1_700_000_000_000),
        members: Vec::new(),
    }
}

pub(in crate::group::record) fn stable_group() -> GroupMetadata {
    let member = MemberMetadata {
        member_id: "c-1".to_owned(),
        instance_id: None,
        client_id: "c".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        rebalance_timeout_ms: Some(300_000),
        session_timeout_ms: 45_000,
        subscription: bytes(SUBSCRIPTION),
        assignment: bytes(ASSIGNMENT),
    };
    GroupMetadata {
        generation: 1,
        protocol: Some("range".to_owned()),
        leader: Some("c-1".to_owned()),
        members: vec![member],
        ..empty_group()
    }
}

/// Encodes the stable group in `version`, independently of the production encoder, following the table in the module
/// documentation.
pub(in crate::group::record) fn stable_group_bytes(version: i16) -> Vec<u8> {
    let group = stable_group();
    let member = &group.members[0];
    let mut value = version.to_be_bytes().to_vec();
    let encoding = if version == 4 { Encoding::Flexible } else { Encoding::Classic };
    let mut writer = Writer::new(&mut value, encoding);
    writer.string("consumer").unwrap();
    writer.i32(1);
    writer.nullable_string(Some("range")).unwrap();
    writer.nullable_string(Some("c-1")).unwrap();
    if version >= 2 {
        writer.i64(1_700_000_000_000);
    }
    writer.array_count(1).unwrap();
    writer.string("c-1").unwrap();
    if version >= 3 {
        writer.nullable_string(None).unwrap();
    }
    writer.string("c").unwrap();
    writer.string("/127.0.0.1").unwrap();
    if version >= 1 {
        writer.i32(300_000);
    }
    writer.i32(45_000);
    writer.bytes(&member.subscription).unwrap();
    writer.bytes(&member.assignment).unwrap();
    writer.end_of_struct(&[(9, b"of a newer member")]).unwrap();
    writer.end_of_struct(&[(3, b"of a newer group")]).unwrap();
    value
}

pub(in crate::group::record) fn encoded(record: &CoordinatorRecord) -> (Vec<u8>, Option<Vec<u8>>) {
    let (mut key, mut value) = (Vec::new(), Vec::new());
    let has_value = record.encode(&mut key, &mut value).unwrap();
    assert!(has_value || value.is_empty());
    (key, has_value.then_some(value))
}

pub(in crate::group::record) fn decoded(key: &str, value: &str) -> Result<CoordinatorRecord, RecordDecodeError> {
    CoordinatorRecord::decode(&bytes(key), Some(&bytes(value)))
}
