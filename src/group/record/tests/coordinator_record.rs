use proptest::prelude::*;

use super::samples::*;
use super::strategies::any_record;
use crate::group::record::committed_offset::CommittedOffset;
use crate::group::record::coordinator_record::CoordinatorRecord;
use crate::group::record::error::{RecordDecodeError, RecordEncodeError};
use crate::primitive::Malformed;

#[test]
fn tombstone_has_a_null_value() {
    for (record, key) in [(commit_of(None), COMMIT_KEY), (group_of(None), GROUP_KEY)] {
        assert_eq!(encoded(&record), (bytes(key), None));
        assert_eq!(CoordinatorRecord::decode(&bytes(key), None), Ok(record));
    }
    let empty_value = CoordinatorRecord::decode(&bytes(GROUP_KEY), Some(&[]));
    let malformed = Malformed::UnexpectedEnd { needed: 2, left: 0 };
    assert_eq!(empty_value, Err(RecordDecodeError::Value(malformed)));
}

#[test]
fn unknown_record_types_are_skipped() {
    for record_type in [-1, 9, 17, 23, i16::MAX] {
        let mut key = record_type.to_be_bytes().to_vec();
        let skipped = CoordinatorRecord::Skipped { record_type };
        assert_eq!(CoordinatorRecord::decode(&key, None), Ok(skipped.clone()));
        key.extend([0xff; 5]);
        assert_eq!(CoordinatorRecord::decode(&key, Some(&[0xff; 5])), Ok(skipped.clone()));
        let (mut key, mut value) = (vec![1], vec![2]);
        assert_eq!(skipped.encode(&mut key, &mut value), Err(RecordEncodeError::Skipped { record_type }));
        assert_eq!((key, value), (vec![1], vec![2]));
    }
}

#[test]
fn unknown_value_versions_are_rejected() {
    for (key, record_type) in [(COMMIT_KEY, 1), (GROUP_KEY, 2)] {
        for version in [-1, 5, i16::MIN, i16::MAX] {
            let mut value = version.to_be_bytes().to_vec();
            value.extend([0; 40]);
            let result = CoordinatorRecord::decode(&bytes(key), Some(&value));
            assert_eq!(result, Err(RecordDecodeError::UnknownVersion { record_type, version }));
        }
    }
}

#[test]
fn trailing_bytes_are_rejected() {
    let trailing = Malformed::TrailingBytes { left: 1 };
    for (key, value) in [(COMMIT_KEY, COMMIT_V0), (COMMIT_KEY, COMMIT_V4), (GROUP_KEY, EMPTY_GROUP_V3)] {
        assert_eq!(decoded(&format!("{key} 00"), value), Err(RecordDecodeError::Key(trailing)));
        assert_eq!(decoded(key, &format!("{value} 00")), Err(RecordDecodeError::Value(trailing)));
    }
}

#[test]
fn record_truncated_at_any_byte_is_rejected() {
    let id = format!("{} {TOPIC_ID}", COMMIT_V4.strip_suffix(" 00").unwrap());
    let mut whole =
        [COMMIT_V0, COMMIT_V1, COMMIT_V3, COMMIT_V4, &id].map(|value| (bytes(COMMIT_KEY), bytes(value))).to_vec();
    whole.push((bytes(GROUP_KEY), bytes(EMPTY_GROUP_V3)));
    whole.extend((0..=4).map(|version| (bytes(GROUP_KEY), stable_group_bytes(version))));
    for (key, value) in whole {
        CoordinatorRecord::decode(&key, Some(&value)).unwrap();
        for len in 0..key.len() {
            let truncated = CoordinatorRecord::decode(&key[..len], Some(&value));
            assert!(matches!(truncated, Err(RecordDecodeError::Key(_))), "{len} of {key:?}");
        }
        for len in 0..value.len() {
            let truncated = CoordinatorRecord::decode(&key, Some(&value[..len]));
            assert!(matches!(truncated, Err(RecordDecodeError::Value(_))), "{len} of {value:?}");
        }
    }
}

#[test]
fn decoding_a_huge_array_length_fails_without_allocating() {
    let huge = EMPTY_GROUP_V3.strip_suffix("00 00 00 00").unwrap().to_owned() + "7f ff ff ff";
    let malformed = Malformed::UnexpectedEnd { needed: 2, left: 0 };
    assert_eq!(decoded(GROUP_KEY, &huge), Err(RecordDecodeError::Value(malformed)));
}

#[test]
fn invalid_utf_8_is_rejected() {
    let not_utf8 = Malformed::NotUtf8;
    assert_eq!(decoded("00 02 00 02 c3 28", EMPTY_GROUP_V3), Err(RecordDecodeError::Key(not_utf8)));
    assert_eq!(decoded(COMMIT_KEY, &COMMIT_V0.replace("6d", "80")), Err(RecordDecodeError::Value(not_utf8)));
}

#[test]
fn overlong_string_is_rejected_without_writing_to_the_buffers() {
    let record = CoordinatorRecord::OffsetCommit {
        group: "g".to_owned(),
        topic: "t".into(),
        partition: 0,
        committed: Some(CommittedOffset { metadata: "x".repeat(40_000), ..committed() }),
    };
    let (mut key, mut value) = (vec![1], vec![2]);
    let error = record.encode(&mut key, &mut value).unwrap_err();
    assert_eq!(
        error.to_string(),
        "an offsets record cannot hold a value of length 40000, which exceeds the limit of 32767"
    );
    assert_eq!((key, value), (vec![1], vec![2]));
}

#[test]
fn decode_error_messages_say_what_is_malformed() {
    let error = decoded("00 02 00 03 67 31", EMPTY_GROUP_V3).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the key of an offsets record has a truncated field, which needs 3 bytes but has only 2"
    );
    let error = decoded(COMMIT_KEY, "00 05").unwrap_err();
    assert_eq!(error.to_string(), "an offsets record of type 1 has a value of unknown version 5");
}

/// Checks that a record that decodes and can be encoded round-trips.
fn check_decoded(key: &[u8], value: Option<&[u8]>) {
    let Ok(record) = CoordinatorRecord::decode(key, value) else { return };
    let (mut key, mut value) = (Vec::new(), Vec::new());
    if let Ok(has_value) = record.encode(&mut key, &mut value) {
        assert_eq!(CoordinatorRecord::decode(&key, has_value.then_some(&value)), Ok(record));
    }
}

/// The maximum bytes of a record in a batch besides key and value: lengths, attributes, timestamp and offset.
const RECORD_OVERHEAD: usize = 37;

proptest! {
    #[test]
    fn records_round_trip_within_their_estimated_size(record in any_record()) {
        let (key, value) = encoded(&record);
        let len_in_batch = RECORD_OVERHEAD + key.len() + value.as_ref().map_or(0, Vec::len);
        prop_assert!(len_in_batch <= record.max_encoded_len());
        prop_assert_eq!(CoordinatorRecord::decode(&key, value.as_deref()), Ok(record));
    }

    #[test]
    fn randomly_truncated_records_are_rejected(record in any_record(), truncated in any::<prop::sample::Index>()) {
        let (key, value) = encoded(&record);
        prop_assert!(CoordinatorRecord::decode(&key[..truncated.index(key.len())], value.as_deref()).is_err());
        if let Some(value) = value {
            prop_assert!(CoordinatorRecord::decode(&key, Some(&value[..truncated.index(value.len())])).is_err());
        }
    }

    #[test]
    fn decoding_a_corrupted_record_does_not_panic(
        record in any_record(),
        at in any::<prop::sample::Index>(),
        flip in 1..=u8::MAX,
    ) {
        let (mut key, value) = encoded(&record);
        if let Some(mut value) = value {
            let byte = at.index(value.len());
            value[byte] ^= flip;
            check_decoded(&key, Some(&value));
        }
        let byte = at.index(key.len());
        key[byte] ^= flip;
        check_decoded(&key, None);
    }

    #[test]
    fn decoding_random_bytes_does_not_panic(
        key in proptest::collection::vec(any::<u8>(), 0..40),
        known in 0..20_u8,
        version in 0..6_u8,
        mut value in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        check_decoded(&key, Some(&value));
        // Prefix valid record types and versions, so that decoding reaches the bodies.
        let key = [&[0, known][..], &key].concat();
        check_decoded(&key, None);
        value.splice(0..0, [0, version]);
        let named = (5..=16).map(|record_type| bytes(&format!("00 {record_type:02x} 00 01 67 00 01 6d")));
        let unnamed = ["00 03 00 01 67", "00 06 00 01 67", COMMIT_KEY, GROUP_KEY].map(bytes);
        for key in named.chain(unnamed) {
            check_decoded(&key, Some(&value));
        }
    }
}
