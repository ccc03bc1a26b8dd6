//! Dump of indexes, producer snapshots and text files.

use std::io::{self, Write};

use crate::check::inspect::index_check::{index_entries, index_entry_len};
use crate::check::inspect::txn_index::parse_txn_index;
use crate::log::{ProducerEntry, parse_snapshot};
use crate::segment::SegmentFile;
use crate::types::Offset;

/// Prints a text file line by line, and escapes unprintable bytes.
pub(super) fn dump_text(bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
    let body = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    body.split(|byte| *byte == b'\n').filter(|_| !body.is_empty()).try_for_each(|line| {
        let escape = |byte: &u8| {
            if (b' '..=b'~').contains(byte) { char::from(*byte).to_string() } else { format!("\\x{byte:02x}") }
        };
        writeln!(out, "{}", line.iter().map(escape).collect::<String>())
    })
}

pub(super) fn dump_index(index: SegmentFile, bytes: &[u8], base: Offset, out: &mut dyn Write) -> io::Result<()> {
    for entry in index_entries(index, bytes) {
        let (key, offset) = (entry.position_or_timestamp, base.saturating_add(entry.relative_offset));
        match index {
            SegmentFile::OffsetIndex => writeln!(out, "offset: {offset} position: {key}")?,
            _ => writeln!(out, "timestamp: {key} offset: {offset}")?,
        }
    }
    let left = bytes.len() % index_entry_len(index);
    if left > 0 { writeln!(out, "damage: {left} bytes are left behind the last entry") } else { Ok(()) }
}

pub(super) fn dump_txn_index(bytes: &[u8], base: Offset, out: &mut dyn Write) -> io::Result<()> {
    let (entries, damage) = parse_txn_index(bytes, base);
    for entry in entries {
        writeln!(
            out,
            "version: 0 producerId: {} firstOffset: {} lastOffset: {} lastStableOffset: {}",
            entry.producer_id, entry.first_offset, entry.last_offset, entry.last_stable_offset
        )?;
    }
    damage.map_or(Ok(()), |(file_pos, what)| writeln!(out, "damage at position: {file_pos} {what}"))
}

pub(super) fn dump_snapshot(bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
    let entries = match parse_snapshot(bytes) {
        Ok(entries) => entries,
        Err(what) => return writeln!(out, "damage: {what}"),
    };
    entries.iter().try_for_each(|ProducerEntry { producer_id, state }| {
        write!(
            out,
            "producerId: {producer_id} producerEpoch: {} coordinatorEpoch: {} currentTxnFirstOffset: {} lastTimestamp: {} \
             lastSeen: {}",
            state.epoch,
            state.coordinator_epoch,
            state.open_transaction_first_offset.unwrap_or(-1),
            state.last_timestamp,
            state.last_append_time
        )?;
        for batch in state.recent_batches() {
            write!(
                out,
                " (sequences: {} to {} offsets: {} to {} timestamp: {})",
                batch.first_sequence(),
                batch.last_sequence,
                batch.base_offset(),
                batch.last_offset,
                batch.timestamp
            )?;
        }
        writeln!(out)
    })
}
