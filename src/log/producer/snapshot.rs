//! The file format of producer snapshots.
//!
//! `<offset>.snapshot` holds the producer state before `offset`. Its first part is in Kafka's format, and has the
//! newest batch of each producer. A Kafka broker that takes over the directory reads that part and ignores the rest.
//! The second part allows detecting duplicates of all five recent batches after a restart.
//!
//! | bytes | content |
//! |---|---|
//! | 2 | version, 1 |
//! | 4 | CRC-32C of everything after this field, including the second part |
//! | 4 | number of producers |
//! | 46 each | producer id 8, epoch 2, last sequence 4, last offset 8, offset delta 4, timestamp 8, coordinator epoch 4, first offset of the open transaction 8; -1 for none |
//! | 8 | `thalweg` and the version of this part, 1 |
//! | for each producer, in the same order | time of the last append 8, number of batches 1, and for each batch, the newest last: last sequence 4, offset delta 4, last offset 8, timestamp 8 |
//!
//! All numbers are big-endian. A file from a Kafka broker ends after the first part, so only the newest batch of each
//! producer is known. The checksum covers both parts, so a torn or inconsistent file is detected.
//!
//! The recent batches are stored in this file for two reasons. A separate file could contradict the Kafka part of the
//! snapshot. Rebuilding them from the log would read up to a whole segment at each open, and would miss batches that
//! retention has deleted.

use super::state::{ProducerBatch, ProducerState, ProducerStates, RECENT_BATCHES_MAX};
use crate::primitive::{Malformed, Reader};
use crate::record::crc32c;
use crate::types::{NO_TIMESTAMP, Offset, Timestamp};

/// File name extension of a snapshot.
const SNAPSHOT_FILE_EXTENSION: &str = ".snapshot";

const VERSION: i16 = 1;

/// Size in bytes of a producer entry in the Kafka-compatible part of a snapshot file (see Kafka's
/// `ProducerSnapshot.json`).
const ENTRY_LEN: usize = 46;

/// The magic bytes that start thalweg's extension, which follows the Kafka-compatible part of a snapshot file. The last
/// byte is the extension's format version.
const THALWEG_SECTION_MAGIC: [u8; 8] = *b"thalweg\x01";

/// Size in bytes of the header: version, checksum and number of producers.
const HEADER_LEN: usize = 10;

/// Byte position of the checksum, which covers everything from `CRC_END` on.
const CRC_OFFSET: usize = 2;
const CRC_END: usize = 6;

/// The entry of one producer in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerEntry {
    pub(crate) producer_id: i64,
    pub(crate) state: ProducerState,
}

/// Returns the file name of the snapshot of the state before `offset`.
pub(crate) fn snapshot_name(offset: Offset) -> String {
    format!("{offset:020}{SNAPSHOT_FILE_EXTENSION}")
}

/// Serializes the producer state as the content of a snapshot file.
pub(crate) fn encode_snapshot(states: &ProducerStates) -> Vec<u8> {
    let producers = states.sorted_by_id();
    let mut bytes = Vec::with_capacity(
        HEADER_LEN + THALWEG_SECTION_MAGIC.len() + producers.len() * (ENTRY_LEN + 9 + RECENT_BATCHES_MAX * 24),
    );
    bytes.extend(VERSION.to_be_bytes());
    bytes.extend([0; 4]);
    bytes.extend(i32::try_from(producers.len()).unwrap_or(i32::MAX).to_be_bytes());
    let producers = producers.get(..i32::MAX as usize).unwrap_or(&producers);
    for (id, state) in producers {
        write_producer_entry(&mut bytes, *id, state);
    }
    bytes.extend(THALWEG_SECTION_MAGIC);
    for (_, state) in producers {
        bytes.extend(state.last_append_time.to_be_bytes());
        bytes.push(u8::try_from(state.recent_batches().len()).unwrap_or(0)); // at most 5
        for batch in state.recent_batches() {
            bytes.extend(batch.last_sequence.to_be_bytes());
            bytes.extend(batch.offset_delta.to_be_bytes());
            bytes.extend(batch.last_offset.to_be_bytes());
            bytes.extend(batch.timestamp.to_be_bytes());
        }
    }
    let crc = crc32c(bytes.get(CRC_END..).unwrap_or_default());
    if let Some(field) = bytes.get_mut(CRC_OFFSET..CRC_END) {
        field.copy_from_slice(&crc.to_be_bytes());
    }
    bytes
}

fn write_producer_entry(bytes: &mut Vec<u8>, producer_id: i64, state: &ProducerState) {
    let none = ProducerBatch { last_sequence: -1, offset_delta: 0, last_offset: -1, timestamp: NO_TIMESTAMP };
    let newest = state.recent_batches().last().unwrap_or(&none);
    bytes.extend(producer_id.to_be_bytes());
    bytes.extend(state.epoch.to_be_bytes());
    bytes.extend(newest.last_sequence.to_be_bytes());
    bytes.extend(newest.last_offset.to_be_bytes());
    bytes.extend(newest.offset_delta.to_be_bytes());
    bytes.extend(state.last_timestamp.to_be_bytes());
    bytes.extend(state.coordinator_epoch.to_be_bytes());
    bytes.extend(state.open_transaction_first_offset.unwrap_or(-1).to_be_bytes());
}

/// Parses a snapshot written by thalweg or by a Kafka broker, or describes why it is invalid.
pub(crate) fn parse_snapshot(bytes: &[u8]) -> Result<Vec<ProducerEntry>, String> {
    let short = |_| "the producer snapshot is truncated: the file ends before the first producer entry".to_owned();
    let mut fields = Reader::new(bytes);
    let version = fields.i16().map_err(short)?;
    if version != VERSION {
        return Err(format!("version {version} is not supported"));
    }
    let stored = fields.i32().map_err(short)? as u32;
    let computed = crc32c(bytes.get(CRC_END..).unwrap_or_default());
    if stored != computed {
        return Err(format!("the checksum is {computed:08x} but the file stores {stored:08x}"));
    }
    let count = fields.i32().map_err(short)?;
    let len = usize::try_from(count).ok().and_then(|count| count.checked_mul(ENTRY_LEN));
    if len.is_none_or(|len| fields.remaining() < len) {
        return Err(format!(
            "the snapshot declares {count} producer entries, which do not fit into {} bytes",
            fields.remaining()
        ));
    }
    let mut entries =
        (0..count).map(|_| read_producer_entry(&mut fields).map_err(short)).collect::<Result<Vec<_>, _>>()?;
    if let Some(rest) = bytes[bytes.len() - fields.remaining()..].strip_prefix(&THALWEG_SECTION_MAGIC) {
        let mut fields = Reader::new(rest);
        let read = entries.iter_mut().all(|entry| read_recent_batches(&mut fields, &mut entry.state).is_ok());
        if !read || 0 < fields.remaining() {
            return Err(
                "the lists of each producer's recent batches at the end of the snapshot are malformed".to_owned()
            );
        }
    } else if 0 < fields.remaining() {
        return Err(format!("{} unexpected bytes follow the {count} producer entries", fields.remaining()));
    }
    Ok(entries)
}

fn read_producer_entry(fields: &mut Reader<'_>) -> Result<ProducerEntry, Malformed> {
    let (producer_id, epoch, last_sequence) = (fields.i64()?, fields.i16()?, fields.i32()?);
    let (last_offset, offset_delta, timestamp) = (fields.i64()?, fields.i32()?, fields.i64()?);
    let (coordinator_epoch, transaction_start) = (fields.i32()?, fields.i64()?);
    let mut state = ProducerState::new(epoch, timestamp);
    state.last_timestamp = timestamp;
    state.coordinator_epoch = coordinator_epoch;
    state.open_transaction_first_offset = Some(transaction_start).filter(|start| 0 <= *start);
    if 0 <= last_offset {
        state.push(ProducerBatch { last_sequence, offset_delta: offset_delta.max(0), last_offset, timestamp });
    }
    Ok(ProducerEntry { producer_id, state })
}

/// Reads a producer's recent batches from thalweg's extension of the snapshot file into `state`.
fn read_recent_batches(fields: &mut Reader<'_>, state: &mut ProducerState) -> Result<(), Malformed> {
    let seen: Timestamp = fields.i64()?;
    let count = usize::try_from(fields.i8()?).ok().filter(|count| *count <= RECENT_BATCHES_MAX);
    let count = count.ok_or(Malformed::BadValue { what: "number of batches" })?;
    let mut with_batches = ProducerState::new(state.epoch, seen);
    with_batches.last_timestamp = state.last_timestamp;
    with_batches.coordinator_epoch = state.coordinator_epoch;
    with_batches.open_transaction_first_offset = state.open_transaction_first_offset;
    for _ in 0..count {
        let (last_sequence, offset_delta) = (fields.i32()?, fields.i32()?.max(0));
        let (last_offset, timestamp) = (fields.i64()?, fields.i64()?);
        with_batches.push(ProducerBatch { last_sequence, offset_delta, last_offset, timestamp });
    }
    *state = with_batches;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entries::{SNAPSHOT_FILE, offset_in_name};

    fn sample() -> ProducerStates {
        let mut states = ProducerStates::default();
        for id in [9, 4711] {
            let mut state = ProducerState::new(3, 77);
            state.last_timestamp = 1000 + id;
            state.open_transaction_first_offset = (id == 9).then_some(12);
            for index in 0..(id as i32 % 7) {
                let last_offset = 10 * Offset::from(index) + 9;
                state.push(ProducerBatch { last_sequence: index, offset_delta: 3, last_offset, timestamp: 5 });
            }
            states.restore(id, state);
        }
        states.restore(1, ProducerState::new(0, 5)); // as after a marker with a new epoch
        states
    }

    #[test]
    fn encoded_snapshot_parses_to_same_state() {
        for states in [ProducerStates::default(), sample()] {
            let mut parsed_states = ProducerStates::default();
            let bytes = encode_snapshot(&states);
            parse_snapshot(&bytes)
                .unwrap()
                .into_iter()
                .for_each(|entry| parsed_states.restore(entry.producer_id, entry.state));
            assert_eq!(parsed_states.sorted_by_id(), states.sorted_by_id());
            assert_eq!(encode_snapshot(&parsed_states), bytes);
        }
    }

    #[test]
    fn kafka_format_snapshot_yields_last_batch_of_each_producer() {
        let states = sample();
        let mut bytes = encode_snapshot(&states);
        bytes.truncate(HEADER_LEN + 3 * ENTRY_LEN);
        let crc = crc32c(&bytes[CRC_END..]);
        bytes[CRC_OFFSET..CRC_END].copy_from_slice(&crc.to_be_bytes());
        let newest: Vec<_> =
            states.sorted_by_id().iter().map(|(_, state)| state.recent_batches().last().copied()).collect();
        let parsed = parse_snapshot(&bytes).unwrap();
        let (none, some) = (parsed[0].state, parsed[1].state);
        assert_eq!((none.recent_batches(), newest[0]), (&[][..], None));
        assert_eq!(some.recent_batches().len(), 1);
        assert_eq!(some.recent_batches()[0].last_offset, newest[1].unwrap().last_offset);
        assert_eq!(some.open_transaction_first_offset, Some(12));
    }

    #[test]
    fn every_truncation_and_bit_flip_of_snapshot_is_detected() {
        let bytes = encode_snapshot(&sample());
        for len in 0..bytes.len() {
            parse_snapshot(&bytes[..len]).unwrap_err();
        }
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 0x10;
            parse_snapshot(&changed).unwrap_err();
        }
    }

    #[test]
    fn parsing_snapshot_with_invalid_field_values_does_not_panic() {
        let bytes = encode_snapshot(&sample());
        for index in CRC_END..bytes.len() {
            for value in [0x00, 0x7f, 0x80, 0xff] {
                let mut changed = bytes.clone();
                changed[index] = value;
                let crc = crc32c(&changed[CRC_END..]);
                changed[CRC_OFFSET..CRC_END].copy_from_slice(&crc.to_be_bytes());
                for entry in parse_snapshot(&changed).unwrap_or_default() {
                    for batch in entry.state.recent_batches() {
                        let _ = (batch.first_sequence(), batch.base_offset(), batch.end_offset());
                    }
                }
            }
        }
    }

    #[test]
    fn snapshot_file_names_match_kafka() {
        assert_eq!(snapshot_name(4711), "00000000000000004711.snapshot");
        assert_eq!(offset_in_name(SNAPSHOT_FILE, "00000000000000004711.snapshot"), Some(4711));
        for other in ["4711.snapshot", "0000000000000000471x.snapshot", "00000000000000004711.log", ".snapshot"] {
            assert_eq!(offset_in_name(SNAPSHOT_FILE, other), None);
        }
    }
}
