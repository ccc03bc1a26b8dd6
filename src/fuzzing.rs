//! Entry points for fuzzing the decoders. Not part of a normal build.

use std::path::Path;

use crate::config::{CleanupPolicy, TopicConfig};
use crate::group::fuzz_offsets_record_round_trip;
use crate::record::{
    Batch, Batches, Decompressor, HEADER_LEN, RecordIter, ValidationRules, assign_offsets, update_crc, validate,
};
use crate::types::Compression;

/// Maximum decompressed size of a batch, in bytes.
const DECOMPRESSED_MAX: usize = 1 << 20;

/// Decodes `bytes` as a record of `__thalweg_jobs`, whose first byte is the length of the key, and as a job id.
pub fn job_state(bytes: &[u8]) {
    if let Some((key, value)) = bytes.split_first().and_then(|(len, rest)| rest.split_at_checked(usize::from(*len))) {
        crate::jobs::check_round_trip(key, value);
    }
    if let Some(id) = crate::jobs::JobId::parse(bytes) {
        assert_eq!(id.to_string().as_bytes(), bytes);
    }
}

/// Parses `text` as a log's checkpoint, and as its leader epochs.
pub fn checkpoint(text: &str) {
    crate::log::fuzzing::check_checkpoint(text);
    let _ = crate::log::LeaderEpochs::from_text(text);
}

/// Parses `bytes` as an offset index, as a time index, and as a producer snapshot.
pub fn index(bytes: &[u8]) {
    crate::segment::fuzzing::check_offset_index(bytes);
    crate::segment::fuzzing::check_time_index(bytes);
    let _ = crate::log::parse_snapshot(bytes);
}

/// Parses `bytes` as a file of a journal whose id is 0.
pub fn journal(bytes: &[u8]) {
    crate::log::fuzzing::check_journal(bytes);
}

/// Recovers `bytes` as the only segment of a log in the empty directory `dir`.
pub fn recover(dir: &Path, bytes: &[u8]) {
    crate::log::fuzzing::check_recovery(dir, bytes);
}

/// Gives each batch in `bytes` a correct checksum, for as long as their lengths fit.
pub fn correct_batch_checksums(mut bytes: &mut [u8]) {
    while let Some(length) = bytes.get(8..).and_then(|rest| rest.first_chunk()) {
        let size = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(usize::MAX).saturating_add(12);
        let Some((batch, rest)) = bytes.split_at_mut_checked(size).filter(|_| HEADER_LEN <= size) else { return };
        update_crc(batch);
        bytes = rest;
    }
}

/// Decodes `bytes` as a request and as a response on the local socket.
pub fn local_socket(bytes: &[u8]) {
    crate::ipc_broker::check_frame_round_trip(bytes);
}

/// Decodes `bytes` as record batches, and also validates them as a batch submitted by a client.
pub fn batch(bytes: &[u8]) {
    check_stored_batches(bytes);
    for config in [
        TopicConfig::new(),
        TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).compression_type(Compression::None),
        TopicConfig::new().compression_type(Compression::Lz4),
    ] {
        check_client_batch(bytes, &config);
    }
}

/// Checks that a client batch that passes validation is stored as exactly one readable batch.
fn check_client_batch(bytes: &[u8], config: &TopicConfig) {
    let mut bytes = bytes.to_vec();
    let rules = ValidationRules {
        decompressed_bytes_max: DECOMPRESSED_MAX,
        ..ValidationRules::from_config(config, 1_700_000_000_000)
    };
    let mut decompressor = Decompressor::default();
    let _ = validate(&mut bytes.clone(), &rules, &mut decompressor);
    if bytes.len() < HEADER_LEN {
        return;
    }
    // Fix the base offset, length and checksum, which random input would almost never get right, so that deeper checks
    // run.
    assign_offsets(&mut bytes, 0, 0);
    let size = i32::try_from(bytes.len() - 12).unwrap_or(i32::MAX);
    if let Some(length_field) = bytes.get_mut(8..12) {
        length_field.copy_from_slice(&size.to_be_bytes());
    }
    update_crc(&mut bytes);
    let Ok(rebuilt) = validate(&mut bytes, &rules, &mut decompressor) else { return };
    let stored = rebuilt.unwrap_or(bytes);
    assert!(stored.len() <= rules.max_message_bytes);
    let batch = Batch::parse_first(&stored).ok().flatten().expect("a validated batch has a valid header");
    assert_eq!((batch.size(), batch.verify_crc()), (stored.len(), Ok(())));
    let area = batch
        .uncompressed_records_bytes(&mut decompressor, DECOMPRESSED_MAX)
        .expect("a validated batch can be decompressed");
    assert_eq!(batch.check_records(area), Ok(()));
    assert!(RecordIter::new(batch, area).map(|record| record.offset()).eq(0..i64::from(batch.record_count())));
}

/// Decodes `bytes` as record batches, including all record headers. Every batch that passes the checks must iterate to
/// its end.
fn check_stored_batches(bytes: &[u8]) {
    let mut decompressor = Decompressor::default();
    for batch in Batches::new(bytes) {
        let Ok((position, batch)) = batch else { return };
        assert_eq!(bytes.get(position..position + batch.size()), Some(batch.bytes()));
        let _ = batch.verify_crc();
        let Ok(area) = batch.uncompressed_records_bytes(&mut decompressor, DECOMPRESSED_MAX) else { continue };
        if batch.check_records(area).is_err() {
            continue;
        }
        let mut expected = batch.base_offset();
        let mut count = 0;
        for record in RecordIter::new(batch, area) {
            assert!(expected <= record.offset() && record.offset() <= batch.last_offset());
            expected = record.offset() + 1;
            count += 1;
            let _ = record
                .headers()
                .map(|header| header.key().len() + header.value().map_or(0, <[u8]>::len))
                .sum::<usize>();
        }
        assert_eq!(count, batch.record_count());
    }
}

/// Decodes `bytes` as a record of `__consumer_offsets`: one byte for the key length, then the key, then the value. A
/// decoded record must survive being encoded and decoded again.
pub fn offsets(bytes: &[u8]) {
    let Some((key_len, rest)) = bytes.split_first() else { return };
    let (key, value) = rest.split_at_checked(usize::from(*key_len)).unwrap_or((rest, &[]));
    fuzz_offsets_record_round_trip(key, None);
    fuzz_offsets_record_round_trip(key, Some(value));
}

/// Decodes `bytes` as a Kafka protocol request without its size prefix.
#[cfg(feature = "server")]
pub fn request(bytes: &[u8]) {
    crate::server::decode_request(bytes);
}

/// Decodes `bytes` as each part of the objects of a replica.
pub fn replica(bytes: &[u8]) {
    crate::replica::decode_for_fuzzing(bytes);
}
