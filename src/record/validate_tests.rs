//! Tests of every reason to reject a client's batch, and of the corrections made to an accepted one.

use proptest::prelude::*;

use super::builder::{BatchFields, assign_offsets};
use super::compress::compress;
use super::header::ATTRIBUTES_OFFSET;
use super::validate::{BadRecord, RecordFault};
use super::*;
use crate::config::TopicCompression;
use crate::types::{Timestamp, TimestampType};

const NOW: Timestamp = 1_700_000_000_000;
const DAY: i64 = 86_400_000;

fn rules() -> ValidationRules {
    ValidationRules {
        allows_transactional: false,
        max_message_bytes: 100_000,
        compacted: false,
        reserves_job_headers: false,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: DAY,
        timestamp_after_max_ms: 1000,
        now: NOW,
        compression: TopicCompression::Producer,
        compression_level: None,
        decompressed_bytes_max: 1 << 20,
    }
}

fn builder(count: i64) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    for number in 0..count {
        let key = number.to_string();
        let value = [b'v'; 50];
        let value = (number % 3 != 2).then_some(&value[..]);
        let headers = [("h", Some(&b"x"[..])), ("", None)];
        builder.push(NOW - number, Some(key.as_bytes()), value, headers.into_iter().take(number as usize % 3));
    }
    builder
}

fn batch(codec: Compression) -> Vec<u8> {
    builder(5).finish(codec, None).unwrap().to_vec()
}

/// Recomputes the batch's CRC.
fn seal(bytes: &mut [u8]) {
    let crc = crc32c(&bytes[ATTRIBUTES_OFFSET..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Returns an uncompressed batch with `value` written at `position`, and a valid CRC.
fn patched<const N: usize>(position: usize, value: [u8; N]) -> Vec<u8> {
    let mut bytes = batch(Compression::None);
    bytes[position..position + N].copy_from_slice(&value);
    seal(&mut bytes);
    bytes
}

fn run(bytes: &[u8], rules: &ValidationRules) -> Result<Vec<u8>, BatchRejection> {
    let mut bytes = bytes.to_vec();
    let rebuilt = validate(&mut bytes, rules, &mut Decompressor::default())?;
    Ok(rebuilt.unwrap_or(bytes))
}

fn rejection(bytes: &[u8]) -> BatchRejection {
    run(bytes, &rules()).unwrap_err()
}

fn is_not_allowed(bytes: &[u8]) -> bool {
    matches!(rejection(bytes), BatchRejection::NotAllowed(_))
}

fn supported() -> impl Iterator<Item = Compression> {
    Compression::ALL.into_iter().filter(|codec| codec.is_supported())
}

/// Offset, timestamp, key, value, headers.
type Row = (i64, Timestamp, Option<Vec<u8>>, Option<Vec<u8>>, Vec<u8>);

/// Decodes the records of a single batch.
fn records(bytes: &[u8]) -> Vec<Row> {
    let batch = Batch::parse_first(bytes).unwrap().unwrap();
    assert_eq!(batch.verify_crc(), Ok(()));
    let mut decompressor = Decompressor::default();
    let area = batch.uncompressed_records_bytes(&mut decompressor, 1 << 20).unwrap();
    assert_eq!(batch.check_records(area), Ok(()));
    let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
    let row = |record: Record<'_>| {
        let (key, value) = (owned(record.key()), owned(record.value()));
        (record.offset(), record.timestamp(), key, value, record.headers_bytes().to_vec())
    };
    RecordIter::new(batch, area).map(row).collect()
}

#[test]
fn valid_producer_batch_is_stored_unchanged() {
    for codec in supported() {
        let bytes = batch(codec);
        assert_eq!(run(&bytes, &rules()), Ok(bytes), "{codec}");
    }
}

#[test]
fn corruption_in_transit_is_rejected_as_corrupt() {
    let whole = batch(Compression::None);
    for position in ATTRIBUTES_OFFSET - 4..whole.len() {
        let mut bytes = whole.clone();
        bytes[position] ^= 4;
        assert!(matches!(rejection(&bytes), BatchRejection::Corrupt(Malformed::BadCrc { .. })), "byte {position}");
    }
    for size in [i32::MIN, -1, 0, 13, 48] {
        assert_eq!(rejection(&patched(8, size.to_be_bytes())), BatchRejection::Corrupt(Malformed::BadSize(size)));
    }
    assert_eq!(rejection(&[0; 100]), BatchRejection::Corrupt(Malformed::BadSize(0)));
    for magic in [3, -1] {
        let expected = BatchRejection::Corrupt(Malformed::BadMagic(magic));
        assert_eq!(rejection(&patched(16, magic.to_be_bytes())), expected);
    }
}

#[test]
fn formats_before_version_2_are_unsupported() {
    for magic in [0, 1] {
        assert!(matches!(rejection(&patched(16, i8::to_be_bytes(magic))), BatchRejection::Unsupported(_)));
    }
}

#[test]
fn input_must_be_exactly_one_complete_batch() {
    let one = batch(Compression::None);
    assert!(is_not_allowed(b""));
    for len in [1, 11, 16, 17, 60, 61, one.len() - 1] {
        assert!(is_not_allowed(&one[..len]), "{len} bytes");
    }
    assert!(is_not_allowed(&[&one[..], &one].concat()));
    assert!(is_not_allowed(&[&one[..], b"x"].concat()));
}

#[test]
fn batch_over_max_message_bytes_is_rejected() {
    for codec in supported() {
        let bytes = batch(codec);
        let mut rules = ValidationRules { max_message_bytes: bytes.len(), ..rules() };
        assert!(run(&bytes, &rules).is_ok());
        rules.max_message_bytes -= 1;
        let expected = BatchRejection::TooLarge { size: bytes.len(), limit: bytes.len() - 1 };
        assert_eq!(run(&bytes, &rules), Err(expected), "{codec}");
    }
}

#[test]
fn batch_too_large_after_recompression_is_rejected() {
    for codec in supported().filter(|codec| *codec != Compression::None) {
        let bytes = batch(codec);
        let plain = batch(Compression::None).len();
        assert!(bytes.len() < plain);
        let compression = TopicCompression::Codec(Compression::None);
        let rules = ValidationRules { max_message_bytes: plain - 1, compression, ..rules() };
        assert_eq!(run(&bytes, &rules), Err(BatchRejection::TooLarge { size: plain, limit: plain - 1 }), "{codec}");
        // Conversely, incompressible data grows when it is compressed.
        let mut noise = BatchBuilder::new();
        noise.push(NOW, Some(b"k"), None, std::iter::empty());
        let noise = noise.finish(Compression::None, None).unwrap().to_vec();
        let rules = ValidationRules { max_message_bytes: noise.len(), compression: codec.into(), ..rules };
        assert!(matches!(run(&noise, &rules), Err(BatchRejection::TooLarge { .. })), "{codec}");
    }
}

#[test]
fn nonzero_base_offset_is_rejected() {
    let mut bytes = batch(Compression::None);
    assign_offsets(&mut bytes, 1, 0);
    assert!(is_not_allowed(&bytes));
    assign_offsets(&mut bytes, -1, 0);
    assert!(is_not_allowed(&bytes));
}

#[test]
fn any_leader_epoch_is_accepted() {
    let mut bytes = batch(Compression::None);
    assign_offsets(&mut bytes, 0, 77);
    assert!(run(&bytes, &rules()).is_ok());
}

#[test]
fn record_count_must_match_offset_range_of_batch() {
    // The last offset delta is at 23, the number of records at 57.
    assert!(matches!(
        rejection(&patched(23, (-1_i32).to_be_bytes())),
        BatchRejection::Malformed(Malformed::BadOffsets { .. })
    ));
    assert!(is_not_allowed(&patched(23, 5_i32.to_be_bytes())));
    assert!(is_not_allowed(&patched(23, 3_i32.to_be_bytes())));
    assert!(is_not_allowed(&patched(57, 0_i32.to_be_bytes())));
    assert!(is_not_allowed(&patched(57, 4_i32.to_be_bytes())));
    assert_eq!(
        rejection(&patched(57, (-1_i32).to_be_bytes())),
        BatchRejection::Malformed(Malformed::BadRecordCount(-1))
    );
    let mut bytes = patched(23, i32::MAX.to_be_bytes());
    bytes[57..61].copy_from_slice(&i32::MIN.to_be_bytes());
    seal(&mut bytes);
    assert!(run(&bytes, &rules()).is_err());
    let empty = BatchBuilder::new().finish(Compression::None, None).unwrap().to_vec();
    assert!(is_not_allowed(&empty));
}

#[test]
fn attribute_bits_reserved_for_the_broker_are_rejected() {
    for bit in 5..16 {
        assert!(is_not_allowed(&patched(21, (1_u16 << bit).to_be_bytes())), "bit {bit}");
    }
    assert!(
        matches!(rejection(&patched(21, 0x10_u16.to_be_bytes())), BatchRejection::Unsupported(what) if what.contains("transaction"))
    );
}

#[test]
fn unknown_and_unsupported_codecs_are_rejected() {
    for codec in 5..8 {
        let expected = BatchRejection::Malformed(Malformed::BadCodec(codec));
        assert_eq!(rejection(&patched(22, [codec])), expected);
    }
    for codec in Compression::ALL.into_iter().filter(|codec| !codec.is_supported()) {
        assert_eq!(rejection(&patched(22, [codec.id()])), BatchRejection::UnsupportedCompression(codec.id()));
        let rules = ValidationRules { compression: codec.into(), ..rules() };
        let expected = Err(BatchRejection::UnsupportedCompression(codec.id()));
        assert_eq!(run(&batch(Compression::None), &rules), expected);
    }
}

#[test]
fn a_producer_id_needs_an_epoch_and_a_sequence() {
    for (id, epoch, sequence, accepted) in
        [(7, 0, 0, true), (7, 3, i32::MAX, true), (7, 0, -1, false), (7, -1, 0, false), (-1, -1, -1, true)]
    {
        let mut builder = builder(2);
        builder.set_producer(id, epoch, sequence);
        let bytes = builder.finish(Compression::None, None).unwrap().to_vec();
        assert_eq!(run(&bytes, &rules()).is_ok(), accepted, "{id} {epoch} {sequence}");
        assert!(accepted || is_not_allowed(&bytes));
    }
}

/// Returns a batch whose header declares five records, but whose body is `area`.
fn with_area(codec: Compression, area: &[u8]) -> Vec<u8> {
    let mut bytes = batch(Compression::None)[..HEADER_LEN].to_vec();
    compress(codec, None, area, &mut bytes).unwrap();
    bytes[22] = codec.id();
    let size = (bytes.len() - 12) as i32;
    bytes[8..12].copy_from_slice(&size.to_be_bytes());
    seal(&mut bytes);
    bytes
}

#[test]
fn malformed_records_are_rejected_with_every_codec() {
    let plain = batch(Compression::None);
    let area = &plain[HEADER_LEN..];
    for codec in supported() {
        assert_eq!(records(&run(&with_area(codec, area), &rules()).unwrap()), records(&plain));
        let is_malformed = |area: &[u8]| matches!(rejection(&with_area(codec, area)), BatchRejection::Malformed(_));
        assert!(is_malformed(&area[..area.len() - 1]), "fewer bytes, {codec}");
        assert!(is_malformed(&[area, b"\0"].concat()), "more bytes, {codec}");
        assert!(is_malformed(&area[..1]), "fewer records, {codec}");
        assert!(is_malformed(&[0xff; 30]), "unterminated length varint, {codec}");
        for (position, byte, what) in [
            (0, area[0] + 2, "longer"),
            (0, area[0] - 2, "shorter"),
            (0, 0x01, "a negative length"),
            // Byte positions: attributes 1, timestamp 2, offset 3, key 4 and 5, value 6 to 56, header count 57.
            (57, 0x02, "a missing header"),
            (57, 0x01, "a negative number of headers"),
        ] {
            let mut area = area.to_vec();
            area[position] = byte;
            assert!(is_malformed(&area), "{what}, {codec}");
        }
        for delta in [0x01, 0x02, 0x7f] {
            let mut area = area.to_vec();
            area[3] = delta;
            assert!(is_malformed(&area), "offset delta {delta} of the first record, {codec}");
        }
    }
}

#[test]
fn truncated_compressed_stream_is_rejected_as_corrupt() {
    for codec in supported().filter(|codec| *codec != Compression::None) {
        let mut bytes = batch(codec);
        bytes.truncate(bytes.len() - 3);
        let size = (bytes.len() - 12) as i32;
        bytes[8..12].copy_from_slice(&size.to_be_bytes());
        seal(&mut bytes);
        assert_eq!(rejection(&bytes), BatchRejection::Corrupt(Malformed::BadCompression(codec)));
    }
}

#[test]
fn decompression_bomb_is_rejected_without_large_allocation() {
    for codec in supported().filter(|codec| *codec != Compression::None) {
        let bomb = with_area(codec, &vec![0; 2 << 20]);
        let rules = ValidationRules { decompressed_bytes_max: 10_000, max_message_bytes: 1 << 20, ..rules() };
        let mut decompressor = Decompressor::default();
        let result = validate(&mut bomb.clone(), &rules, &mut decompressor);
        assert_eq!(result, Err(BatchRejection::Malformed(Malformed::TooLarge { limit: 10_000 })), "{codec}");
        assert!(decompressor.out.capacity() < 1 << 20, "{codec}");
    }
}

/// Builds a batch of records with the given keys and timestamps.
fn rows(rows: &[(Option<&str>, Timestamp)]) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for (key, timestamp) in rows {
        builder.push(*timestamp, key.map(str::as_bytes), Some(b"v"), std::iter::empty());
    }
    builder.finish(Compression::None, None).unwrap().to_vec()
}

fn bad(result: Result<Vec<u8>, BatchRejection>) -> Vec<(usize, RecordFault)> {
    match result {
        Ok(_) => Vec::new(),
        Err(BatchRejection::Records(bad)) => {
            bad.into_iter().map(|BadRecord { index, fault, .. }| (index, fault)).collect()
        }
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn compacted_topic_reports_every_record_without_key() {
    let bytes = rows(&[(None, NOW), (Some("k"), NOW), (Some(""), NOW), (None, NOW)]);
    let compacted = ValidationRules { compacted: true, ..rules() };
    assert_eq!(bad(run(&bytes, &compacted)), [(0, RecordFault::NoKey), (3, RecordFault::NoKey)]);
    assert_eq!(bad(run(&bytes, &rules())), []);
}

#[test]
fn out_of_range_timestamps_are_reported() {
    let times = [NOW - DAY, NOW - DAY - 1, NOW + 1000, NOW + 1001, -1, -2, i64::MIN, i64::MAX, 0];
    let bytes = rows(&times.map(|time| (Some("k"), time)));
    let expected = [
        (1, RecordFault::TooOld),
        (3, RecordFault::TooFarAhead),
        (5, RecordFault::NegativeTimestamp),
        (6, RecordFault::NegativeTimestamp),
        (7, RecordFault::TooFarAhead),
        (8, RecordFault::TooOld),
    ];
    assert_eq!(bad(run(&bytes, &rules())), expected);
    let unbounded = ValidationRules { timestamp_before_max_ms: i64::MAX, timestamp_after_max_ms: i64::MAX, ..rules() };
    let expected = [(5, RecordFault::NegativeTimestamp), (6, RecordFault::NegativeTimestamp)];
    assert_eq!(bad(run(&bytes, &unbounded)), expected);
    let stamped = ValidationRules { timestamp_type: TimestampType::LogAppendTime, ..rules() };
    assert_eq!(bad(run(&bytes, &stamped)), expected, "with LogAppendTime, the timestamp range is not checked");
    let both = rows(&[(None, 5), (None, NOW)]);
    let compacted = ValidationRules { compacted: true, ..rules() };
    assert_eq!(bad(run(&both, &compacted)).len(), 2, "each record should be reported once");
}

#[test]
fn client_cannot_store_batch_with_log_append_time_flag() {
    let mut bytes = rows(&[(Some("k"), NOW), (Some("k"), NOW - 5)]);
    stamp_log_append_time(&mut bytes, NOW - 7);
    let stamped = ValidationRules { timestamp_type: TimestampType::LogAppendTime, ..rules() };
    assert_eq!(
        bad(run(&bytes, &stamped)),
        [(0, RecordFault::LogAppendTimeFromClient), (1, RecordFault::LogAppendTimeFromClient)]
    );
    // Like Kafka, a `CreateTime` topic uses the records' own timestamps and resets the timestamp type.
    let accepted = run(&bytes, &rules()).unwrap();
    let batch = Batch::parse_first(&accepted).unwrap().unwrap();
    assert_eq!((batch.timestamp_type(), batch.max_timestamp()), (TimestampType::CreateTime, NOW));
    assert_eq!(records(&accepted).iter().map(|row| row.1).collect::<Vec<_>>(), [NOW, NOW - 5]);
    for (stamp, fault) in [(-1, RecordFault::LogAppendTimeFromClient), (5, RecordFault::TooOld)] {
        stamp_log_append_time(&mut bytes, stamp);
        assert_eq!(bad(run(&bytes, &rules())), [(0, fault), (1, fault)]);
    }
}

#[test]
fn batch_rejection_lists_at_most_100_invalid_records() {
    let bytes = rows(&vec![(None, NOW); 10_000]);
    let compacted = ValidationRules { compacted: true, ..rules() };
    assert_eq!(bad(run(&bytes, &compacted)).len(), 100);
}

#[test]
fn wrong_max_timestamp_is_corrected() {
    for codec in supported() {
        let mut bytes = batch(codec);
        let honest = bytes.clone();
        builder::set_max_timestamp(&mut bytes, TimestampType::CreateTime, NOW + 5_000_000);
        assert_ne!(bytes, honest);
        assert_eq!(run(&bytes, &rules()), Ok(honest), "{codec}");
    }
}

#[test]
fn batch_is_recompressed_with_topic_codec() {
    for (source, target) in supported().flat_map(|source| supported().map(move |target| (source, target))) {
        let mut builder = builder(50);
        builder.begin(BatchFields { producer_id: 9, producer_epoch: 1, base_sequence: 4, ..BatchFields::default() });
        for number in 0..50 {
            builder.push(NOW - number % 7, Some(b"k"), Some(&[7; 100]), [("h", None)].into_iter());
        }
        let bytes = builder.finish(source, None).unwrap().to_vec();
        let rules = ValidationRules { compression: target.into(), compression_level: Some(1), ..rules() };
        let stored = run(&bytes, &rules).unwrap();
        let batch = Batch::parse_first(&stored).unwrap().unwrap();
        assert_eq!(batch.compression(), Ok(target));
        assert_eq!((batch.producer_id(), batch.producer_epoch(), batch.base_sequence()), (Some(9), 1, 4));
        assert_eq!((batch.base_timestamp(), batch.max_timestamp()), (NOW, NOW));
        assert_eq!((batch.last_offset_delta(), batch.record_count()), (49, 50));
        assert_eq!(records(&stored), records(&bytes), "{source} to {target}");
    }
}

#[test]
fn validation_rules_follow_topic_config() {
    use crate::config::{CleanupPolicy, TopicConfig};
    use std::time::Duration;
    let config = TopicConfig::new()
        .max_message_bytes(777)
        .cleanup_policy(CleanupPolicy::Compact)
        .message_timestamp_before_max(Duration::from_millis(5))
        .message_timestamp_after_max(Duration::from_millis(6))
        .compression_type(Compression::Zstd)
        .compression_zstd_level(7);
    let rules = ValidationRules::from_config(&config, 8);
    assert_eq!((rules.max_message_bytes, rules.compacted, rules.now), (777, true, 8));
    assert_eq!((rules.timestamp_before_max_ms, rules.timestamp_after_max_ms, rules.compression_level), (5, 6, Some(7)));
    assert_eq!(ValidationRules::from_config(&TopicConfig::new(), 0).timestamp_before_max_ms, i64::MAX);
}

proptest! {
    /// Every accepted batch is fully readable, and has the size and codec that the topic requires.
    #[test]
    fn randomly_mutated_batch_is_accepted_only_if_still_valid(
        codec in 0_u8..5,
        target in proptest::option::of(0_u8..5),
        count in 1_i64..20,
        edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        sealed in any::<bool>(),
        compacted in any::<bool>(),
    ) {
        let codec = Compression::from_id(codec).filter(|codec| codec.is_supported()).unwrap_or(Compression::None);
        let mut bytes = builder(count).finish(codec, None).unwrap().to_vec();
        for (position, byte) in edits {
            let position = position.index(bytes.len());
            bytes[position] = byte;
        }
        if sealed {
            seal(&mut bytes);
        }
        let target = target.and_then(Compression::from_id).filter(|codec| codec.is_supported());
        let compression = target.map_or(TopicCompression::Producer, TopicCompression::Codec);
        let rules = ValidationRules { compression, compacted, ..rules() };
        if let Ok(stored) = run(&bytes, &rules) {
            let batch = Batch::parse_first(&stored).unwrap().unwrap();
            prop_assert_eq!(batch.size(), stored.len());
            prop_assert!(target.is_none_or(|target| batch.compression() == Ok(target)));
            let records = records(&stored);
            prop_assert!(records.iter().map(|row| row.0).eq(0..i64::from(batch.record_count())));
            prop_assert_eq!(records.iter().map(|row| row.1).max(), Some(batch.max_timestamp()));
            prop_assert!(!compacted || records.iter().all(|row| row.2.is_some()));
        }
    }
}
