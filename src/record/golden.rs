//! Golden examples of the batch format, each decoded and encoded byte for byte.

use super::builder::BatchFields;
use super::control::{ControlType, EndTransaction};
use super::header::{ATTRIBUTES_OFFSET, LOG_OVERHEAD};
use super::*;
use crate::types::TimestampType;

/// The base timestamp of the examples.
const BASE_TIMESTAMP: i64 = 1_700_000_000_000;

/// The 24 bytes of the two records in example A.
const PLAIN_BATCH_RECORDS_HEX: &str = "1c 00 00 00 04 6b 31 04 76 31 02 02 68 02 01 10 00 0a 02 04 6b 32 01 00";

/// Example A: an uncompressed batch of two records.
pub(super) fn plain_batch_bytes() -> Vec<u8> {
    hex(concat!(
        "00 00 00 00 00 00 00 2a 00 00 00 49 00 00 00 00",
        "02 d2 c4 b2 43 00 00 00 00 00 01 00 00 01 8b cf",
        "e5 68 00 00 00 01 8b cf e5 68 05 ff ff ff ff ff",
        "ff ff ff ff ff ff ff ff ff 00 00 00 02 1c 00 00",
        "00 04 6b 31 04 76 31 02 02 68 02 01 10 00 0a 02",
        "04 6b 32 01 00",
    ))
}

/// Example B: a commit marker.
pub(super) fn commit_marker_bytes() -> Vec<u8> {
    hex(concat!(
        "00 00 00 00 00 00 00 2c 00 00 00 42 00 00 00 00",
        "02 91 ab f3 52 00 30 00 00 00 00 00 00 01 8b cf",
        "e5 68 09 00 00 01 8b cf e5 68 09 00 00 00 00 00",
        "00 03 e8 00 07 ff ff ff ff 00 00 00 01 20 00 00",
        "00 08 00 00 00 01 0c 00 00 00 00 00 03 00",
    ))
}

/// Example C: example A after compaction.
pub(super) fn compacted_batch_bytes() -> Vec<u8> {
    hex(concat!(
        "00 00 00 00 00 00 00 2a 00 00 00 3d 00 00 00 00",
        "02 5f bf 0f 8c 00 40 00 00 00 01 00 00 01 8b d5",
        "0b c4 00 00 00 01 8b cf e5 68 05 ff ff ff ff ff",
        "ff ff ff ff ff ff ff ff ff 00 00 00 01 16 00 f5",
        "ef b2 52 02 04 6b 32 01 00",
    ))
}

/// Example D: an empty batch that compaction retains for its producer state.
pub(super) fn empty_batch_bytes() -> Vec<u8> {
    hex(concat!(
        "00 00 00 00 00 00 00 2a 00 00 00 31 00 00 00 00",
        "02 45 83 0b 69 00 00 00 00 00 01 ff ff ff ff ff",
        "ff ff ff 00 00 01 8b cf e5 68 05 00 00 00 00 00",
        "00 03 e8 00 07 00 00 00 0a 00 00 00 00",
    ))
}

/// Example E: example A compressed with lz4.
pub(super) fn lz4_batch_bytes() -> Vec<u8> {
    compressed_batch_bytes(
        100,
        3,
        "3b1b3c06",
        &format!("04 22 4d 18 60 40 82 18 00 00 80 {PLAIN_BATCH_RECORDS_HEX} 00 00 00 00"),
    )
}

/// Example F: example A compressed with snappy.
pub(super) fn snappy_batch_bytes() -> Vec<u8> {
    let payload =
        format!("82 53 4e 41 50 50 59 00 00 00 00 01 00 00 00 01 00 00 00 1a 18 5c {PLAIN_BATCH_RECORDS_HEX}");
    compressed_batch_bytes(107, 2, "3cbecb97", &payload)
}

fn compressed_batch_bytes(size: usize, attributes: u8, crc: &str, payload: &str) -> Vec<u8> {
    let mut bytes = plain_batch_bytes();
    bytes.truncate(HEADER_LEN);
    bytes.extend(hex(payload));
    assert_eq!(bytes.len(), size);
    bytes[11] = (size - LOG_OVERHEAD) as u8;
    bytes[17..21].copy_from_slice(&hex(crc));
    bytes[22] = attributes;
    bytes
}

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b' ').collect();
    digits.chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

fn parse_valid(bytes: &[u8]) -> Batch<'_> {
    let batch = Batch::parse_first(bytes).unwrap().unwrap();
    assert_eq!(batch.size(), bytes.len());
    assert_eq!(batch.verify_crc(), Ok(()));
    batch
}

fn records_of(batch: Batch<'_>) -> Vec<Record<'_>> {
    batch.check_records(batch.records_bytes()).unwrap();
    RecordIter::new(batch, batch.records_bytes()).collect()
}

fn no_headers() -> std::iter::Empty<(&'static str, Option<&'static [u8]>)> {
    std::iter::empty()
}

fn push_plain_batch_records(builder: &mut BatchBuilder) {
    assert_eq!(builder.push(BASE_TIMESTAMP, Some(b"k1"), Some(b"v1"), [("h", Some(&[1][..]))].into_iter()), 0);
    assert_eq!(builder.push(BASE_TIMESTAMP + 5, Some(b"k2"), None, no_headers()), 1);
}

fn assert_matches_plain_batch(batch: Batch<'_>, area: &[u8]) {
    assert_eq!((batch.base_offset(), batch.last_offset(), batch.next_offset()), (42, 43, 44));
    assert_eq!((batch.leader_epoch(), batch.record_count()), (0, 2));
    assert_eq!((batch.base_timestamp(), batch.max_timestamp()), (BASE_TIMESTAMP, BASE_TIMESTAMP + 5));
    assert_eq!(batch.timestamp_type(), TimestampType::CreateTime);
    assert_eq!((batch.producer_id(), batch.producer_epoch()), (None, -1));
    assert_eq!((batch.base_sequence(), batch.last_sequence()), (-1, -1));
    assert!(!batch.is_control() && !batch.is_transactional());
    assert_eq!(batch.delete_horizon(), None);
    assert_eq!(area, hex(PLAIN_BATCH_RECORDS_HEX));
    batch.check_records(area).unwrap();

    let mut records = RecordIter::new(batch, area);
    let first = records.next().unwrap();
    assert_eq!((first.offset(), first.timestamp(), first.size()), (42, BASE_TIMESTAMP, 15));
    assert_eq!((first.key(), first.value()), (Some(&b"k1"[..]), Some(&b"v1"[..])));
    let headers: Vec<_> = first.headers().map(|header| (header.key(), header.value())).collect();
    assert_eq!(headers, [("h".into(), Some(&[1][..]))]);
    assert_eq!((records.position(), records.remaining()), (15, 1));
    let second = records.next().unwrap();
    assert_eq!((second.offset(), second.timestamp(), second.size()), (43, BASE_TIMESTAMP + 5, 9));
    assert_eq!((second.key(), second.value(), second.headers().count()), (Some(&b"k2"[..]), None, 0));
    assert_eq!(records.next(), None);
    assert_eq!((records.position(), records.remaining()), (24, 0));
}

#[test]
fn plain_batch_decodes_from_golden_bytes() {
    let bytes = plain_batch_bytes();
    let batch = parse_valid(&bytes);
    assert_eq!(batch.compression(), Ok(Compression::None));
    assert_matches_plain_batch(batch, batch.records_bytes());
}

#[test]
fn plain_batch_encodes_to_golden_bytes() {
    let mut builder = BatchBuilder::new();
    push_plain_batch_records(&mut builder);
    let batch = builder.finish(Compression::None, None).unwrap();
    let mut producers_form = plain_batch_bytes();
    producers_form[..16].copy_from_slice(&hex("00 00 00 00 00 00 00 00  00 00 00 49  ff ff ff ff"));
    assert_eq!(batch, producers_form);
    assign_offsets(batch, 42, 0);
    assert_eq!(batch, plain_batch_bytes());
}

#[test]
fn commit_marker_decodes_from_golden_bytes() {
    let bytes = commit_marker_bytes();
    let batch = parse_valid(&bytes);
    assert_eq!((batch.base_offset(), batch.next_offset()), (44, 45));
    assert!(batch.is_control() && batch.is_transactional());
    assert_eq!((batch.producer_id(), batch.producer_epoch(), batch.base_sequence()), (Some(1000), 7, -1));
    let [marker] = records_of(batch)[..] else { panic!("one marker") };
    assert_eq!((marker.offset(), marker.timestamp()), (44, BASE_TIMESTAMP + 9));
    assert_eq!(ControlType::from_key(marker.key().unwrap()), Ok(ControlType::Commit));
    assert_eq!(EndTransaction::from_value(marker.value().unwrap()), Ok(EndTransaction { coordinator_epoch: 3 }));
}

#[test]
fn commit_marker_encodes_to_golden_bytes() {
    let mut builder = BatchBuilder::new();
    builder.set_producer(1000, 7, -1);
    builder.set_transactional(true);
    builder.set_control(true);
    let value = EndTransaction { coordinator_epoch: 3 }.to_value();
    builder.push(BASE_TIMESTAMP + 9, Some(&ControlType::Commit.to_key()), Some(&value), no_headers());
    let batch = builder.finish(Compression::Gzip, None).unwrap();
    assign_offsets(batch, 44, 0);
    assert_eq!(batch, commit_marker_bytes(), "control batches stay uncompressed");
}

#[test]
fn compacted_batch_decodes_from_golden_bytes() {
    let bytes = compacted_batch_bytes();
    let batch = parse_valid(&bytes);
    assert_eq!((batch.base_offset(), batch.last_offset(), batch.record_count()), (42, 43, 1));
    assert_eq!(batch.delete_horizon(), Some(BASE_TIMESTAMP + 86_400_000));
    let [tombstone] = records_of(batch)[..] else { panic!("one tombstone") };
    assert_eq!((tombstone.offset(), tombstone.timestamp()), (43, BASE_TIMESTAMP + 5));
    assert_eq!((tombstone.key(), tombstone.value()), (Some(&b"k2"[..]), None));
}

#[test]
fn compacted_batch_encodes_to_golden_bytes() {
    let before = plain_batch_bytes();
    let before = parse_valid(&before);
    let mut builder = BatchBuilder::new();
    builder.begin(BatchFields {
        delete_horizon: Some(BASE_TIMESTAMP + 86_400_000),
        ..BatchFields::preserved_by_compaction(before)
    });
    let tombstone = records_of(before)[1];
    builder.push_record(1, &tombstone);
    assert_eq!(builder.finish(Compression::None, None).unwrap(), compacted_batch_bytes());

    builder.begin(BatchFields {
        delete_horizon: Some(BASE_TIMESTAMP + 86_400_000),
        ..BatchFields::preserved_by_compaction(before)
    });
    assert_eq!(builder.record_size(BASE_TIMESTAMP + 5, Some(b"k2"), None, no_headers()), 12);
    builder.push_at(1, BASE_TIMESTAMP + 5, Some(b"k2"), None, no_headers());
    assert_eq!(builder.finish(Compression::None, None).unwrap(), compacted_batch_bytes());
}

#[test]
fn empty_batch_decodes_from_golden_bytes() {
    let bytes = empty_batch_bytes();
    let batch = parse_valid(&bytes);
    assert_eq!((batch.base_offset(), batch.next_offset(), batch.record_count()), (42, 44, 0));
    assert_eq!((batch.base_timestamp(), batch.max_timestamp()), (-1, BASE_TIMESTAMP + 5));
    assert_eq!((batch.producer_id(), batch.producer_epoch()), (Some(1000), 7));
    assert_eq!((batch.base_sequence(), batch.last_sequence()), (10, 11));
    assert_eq!(records_of(batch), []);
}

#[test]
fn empty_batch_encodes_to_golden_bytes() {
    let mut builder = BatchBuilder::new();
    builder.begin(BatchFields {
        base_offset: 42,
        leader_epoch: 0,
        last_offset_delta: Some(1),
        max_timestamp: Some(BASE_TIMESTAMP + 5),
        delete_horizon: Some(BASE_TIMESTAMP + 86_400_000),
        producer_id: 1000,
        producer_epoch: 7,
        base_sequence: 10,
        ..BatchFields::default()
    });
    let batch = builder.finish(Compression::Lz4, None).unwrap();
    assert_eq!(
        batch,
        empty_batch_bytes(),
        "a batch without records should have neither a compression codec nor a delete horizon"
    );
}

#[test]
#[cfg(feature = "lz4")]
fn lz4_batch_round_trips_through_golden_bytes() {
    assert_compressed_round_trip(&lz4_batch_bytes(), Compression::Lz4);
}

#[test]
#[cfg(feature = "snappy")]
fn snappy_batch_round_trips_through_golden_bytes() {
    assert_compressed_round_trip(&snappy_batch_bytes(), Compression::Snappy);
}

fn assert_compressed_round_trip(bytes: &[u8], compression: Compression) {
    let batch = parse_valid(bytes);
    assert_eq!(batch.compression(), Ok(compression));
    let mut buffer = Decompressor::default();
    assert_matches_plain_batch(batch, batch.uncompressed_records_bytes(&mut buffer, 24).unwrap());
    assert_eq!(batch.uncompressed_records_bytes(&mut buffer, 23), Err(Malformed::TooLarge { limit: 23 }));

    let mut builder = BatchBuilder::new();
    push_plain_batch_records(&mut builder);
    let written = builder.finish(compression, None).unwrap();
    assign_offsets(written, 42, 0);
    assert_eq!(written, bytes);
}

#[test]
fn any_flipped_bit_covered_by_crc_is_detected() {
    let original = plain_batch_bytes();
    for bit in ATTRIBUTES_OFFSET * 8..original.len() * 8 {
        let mut bytes = original.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        // Some header fields are validated on their own, and fail before the CRC is checked.
        if let Ok(batch) = Batch::parse_first(&bytes) {
            assert!(matches!(batch.unwrap().verify_crc(), Err(Malformed::BadCrc { stored: 0xd2c4_b243, .. })));
        }
    }
}

#[test]
fn batch_truncated_at_any_length_is_reported_as_incomplete() {
    for bytes in [
        plain_batch_bytes(),
        commit_marker_bytes(),
        compacted_batch_bytes(),
        empty_batch_bytes(),
        lz4_batch_bytes(),
        snappy_batch_bytes(),
    ] {
        for len in 0..bytes.len() {
            assert!(Batch::parse_first(&bytes[..len]).unwrap().is_none());
        }
    }
}

#[test]
fn concatenated_batches_are_iterated_in_order() {
    let all = [
        plain_batch_bytes(),
        empty_batch_bytes(),
        lz4_batch_bytes(),
        commit_marker_bytes(),
        snappy_batch_bytes(),
        compacted_batch_bytes(),
    ];
    let bytes = all.concat();
    let mut batches = Batches::new(&bytes);
    let mut position = 0;
    for expected in &all {
        let (at, batch) = batches.next().unwrap().unwrap();
        assert_eq!((at, batch.bytes()), (position, &expected[..]));
        position += expected.len();
        assert_eq!(batches.position(), position);
    }
    assert!(batches.next().is_none() && !batches.ends_in_partial_batch());
}

#[test]
fn batch_iteration_stops_at_partially_written_batch() {
    let bytes = [plain_batch_bytes(), commit_marker_bytes()].concat();
    for len in 86..bytes.len() {
        let mut batches = Batches::new(&bytes[..len]);
        assert!(batches.next().unwrap().is_ok());
        assert!(batches.next().is_none());
        assert_eq!((batches.position(), batches.ends_in_partial_batch()), (85, true));
    }
}

#[test]
fn batch_iteration_fails_at_trailing_zeros() {
    let mut bytes = plain_batch_bytes();
    bytes.resize(200, 0);
    let mut batches = Batches::new(&bytes);
    assert!(batches.next().unwrap().is_ok());
    assert_eq!(batches.next().unwrap().err(), Some((85, Malformed::BadSize(0))));
    assert!(batches.next().is_none() && !batches.ends_in_partial_batch());
    assert_eq!(batches.position(), 85);
}
