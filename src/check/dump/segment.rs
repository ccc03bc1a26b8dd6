//! Dump of the batches and records in a segment, or in a `.corrupt` file that holds bytes removed from a segment.

use std::io::{self, Write};
use std::ops::ControlFlow;

use super::file::{DisplayBytes, DumpOptions};
use crate::record::{Batch, ControlType, Decompressor, EndTransaction, HEADER_LEN, Record};
use crate::segment::{
    declared_batch_size, find_valid_batch_after_damage, has_nonzero_header, nonzero_data_end, scannable_len,
};
use crate::sys::{DiskFile, read_into};
use crate::types::{FilePos, Offset};

/// Prints every batch that can be found in `file`. The file's data starts at byte `start_pos` of the segment with base
/// offset `base`.
pub(super) fn dump_log(
    file: &dyn DiskFile,
    base: Offset,
    start_pos: u64,
    options: &DumpOptions,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut dump = LogDump {
        file,
        base,
        start_pos,
        options,
        out,
        expected_offset: base,
        bytes: Vec::new(),
        decompressor: Decompressor::default(),
    };
    let len = match scannable_len(file) {
        Ok(len) => len.min(i32::MAX as FilePos),
        Err(error) => return dump.print_corruption(0, &format!("could not read: {error}")),
    };
    let mut file_pos = 0;
    while file_pos < len {
        if !has_nonzero_header(file, file_pos).unwrap_or(true)
            && nonzero_data_end(file, file_pos, len).is_ok_and(|end| end == file_pos)
        {
            return dump
                .print_corruption(file_pos, &format!("zeros up to the end of the file, {} bytes", len - file_pos));
        }
        match dump.read_batch(file_pos, len) {
            Ok(Ok(size)) => {
                dump.print_batch(file_pos)?;
                file_pos += size;
            }
            Ok(Err(reason)) => {
                dump.print_corruption(file_pos, &reason)?;
                match find_valid_batch_after_damage(file, file_pos..len, base, dump.expected_offset) {
                    Ok(Some(next)) => file_pos = next,
                    Ok(None) => break,
                    Err(error) => return dump.print_corruption(file_pos, &format!("could not read on: {error}")),
                }
            }
            Err(error) => return dump.print_corruption(file_pos, &format!("could not read: {error}")),
        }
    }
    Ok(())
}

struct LogDump<'a> {
    file: &'a dyn DiskFile,
    base: Offset,
    start_pos: u64,
    options: &'a DumpOptions,
    out: &'a mut dyn Write,
    /// The offset after the last printed batch.
    expected_offset: Offset,
    /// The bytes of the current batch.
    bytes: Vec<u8>,
    /// Reusable buffer for decompressing records.
    decompressor: Decompressor,
}

impl LogDump<'_> {
    /// Reads the batch at `file_pos`. Returns its size, or the reason why no valid batch starts there.
    fn read_batch(&mut self, file_pos: FilePos, len: FilePos) -> io::Result<Result<FilePos, String>> {
        let remaining = (len - file_pos) as usize;
        read_into(self.file, file_pos.into(), remaining.min(HEADER_LEN), &mut self.bytes)?;
        let size = declared_batch_size(&self.bytes).unwrap_or(0);
        if self.bytes.len() < size && size <= remaining {
            read_into(self.file, file_pos.into(), size, &mut self.bytes)?;
        }
        Ok(match Batch::parse_first(&self.bytes) {
            Ok(Some(batch)) => Ok(batch.size() as FilePos),
            Ok(None) => Err(format!("the file ends within a batch, {remaining} bytes after the start of that batch")),
            Err(malformed) => Err(malformed.to_string()),
        })
    }

    fn print_corruption(&mut self, file_pos: FilePos, reason: &str) -> io::Result<()> {
        writeln!(self.out, "damage at position: {} {reason}", self.start_pos.saturating_add(u64::from(file_pos)))
    }

    fn print_batch(&mut self, file_pos: FilePos) -> io::Result<()> {
        let Ok(Some(batch)) = Batch::parse_first(&self.bytes) else { return Ok(()) };
        let is_valid = batch.verify_crc().is_ok();
        let follows = self.expected_offset <= batch.base_offset();
        self.expected_offset = batch.next_offset().max(self.base);
        write_batch(&batch, self.start_pos.saturating_add(u64::from(file_pos)), is_valid, self.out)?;
        if !follows {
            writeln!(self.out, "| the base offset is not behind the batch before")?;
        }
        if self.options.records {
            write_records(&batch, &mut self.decompressor, self.options, self.out)
        } else {
            Ok(())
        }
    }
}

/// Prints the batch header on one line, with the field names and order of Kafka's `DumpLogSegments`.
fn write_batch(batch: &Batch<'_>, position: u64, is_valid: bool, out: &mut dyn Write) -> io::Result<()> {
    write!(
        out,
        "baseOffset: {} lastOffset: {} count: {} baseSequence: {} lastSequence: {} producerId: {} producerEpoch: {} \
         partitionLeaderEpoch: {} isTransactional: {} isControl: {}",
        batch.base_offset(),
        batch.last_offset(),
        batch.record_count(),
        batch.base_sequence(),
        batch.last_sequence(),
        batch.producer_id().unwrap_or(-1),
        batch.producer_epoch(),
        batch.leader_epoch(),
        batch.is_transactional(),
        batch.is_control(),
    )?;
    if let Some(horizon) = batch.delete_horizon() {
        write!(out, " deleteHorizonMs: {horizon}")?;
    }
    let codec = batch.compression().map_or_else(|malformed| malformed.to_string(), |codec| codec.to_string());
    writeln!(
        out,
        " position: {position} {}: {} size: {} magic: 2 compresscodec: {codec} crc: {} isvalid: {is_valid}",
        batch.timestamp_type(),
        batch.max_timestamp(),
        batch.size(),
        batch.crc(),
    )
}

/// Prints one line per record, or a single line with the reason if any record is malformed.
fn write_records(
    batch: &Batch<'_>,
    decompressor: &mut Decompressor,
    options: &DumpOptions,
    out: &mut dyn Write,
) -> io::Result<()> {
    let written = batch.for_each_record(decompressor, |record| match write_record(batch, record, options, out) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => ControlFlow::Break(error),
    });
    match written {
        Ok(failed) => failed.map_or(Ok(()), Err),
        Err(malformed) => writeln!(out, "| {malformed}"),
    }
}

fn write_record(batch: &Batch<'_>, record: &Record<'_>, options: &DumpOptions, out: &mut dyn Write) -> io::Result<()> {
    let len = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| i64::try_from(bytes.len()).unwrap_or(i64::MAX));
    let (key, value) = (record.key(), record.value());
    write!(
        out,
        "| offset: {} {}: {} keySize: {} valueSize: {}",
        record.offset(),
        batch.timestamp_type(),
        record.timestamp(),
        len(key),
        len(value)
    )?;
    let display = |bytes| DisplayBytes { bytes, hex: options.hex };
    if record.headers().next().is_some() {
        out.write_all(b" headers: [")?;
        for (index, header) in record.headers().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            write!(out, "{comma}{}={}", header.key_bytes().escape_ascii(), display(header.value()))?;
        }
        out.write_all(b"]")?;
    }
    if batch.is_control() {
        return write_transaction_marker(key.unwrap_or_default(), value.unwrap_or_default(), out);
    }
    writeln!(out, " key: {} payload: {}", display(key), display(value))
}

fn write_transaction_marker(key: &[u8], value: &[u8], out: &mut dyn Write) -> io::Result<()> {
    let name = match ControlType::from_key(key) {
        Ok(ControlType::Abort) => "ABORT",
        Ok(ControlType::Commit) => "COMMIT",
        Ok(ControlType::Other(id)) => return writeln!(out, " controlType: {id}"),
        Err(malformed) => return writeln!(out, " {malformed}"),
    };
    match EndTransaction::from_value(value) {
        Ok(end) => writeln!(out, " endTxnMarker: {name} coordinatorEpoch: {}", end.coordinator_epoch),
        Err(malformed) => writeln!(out, " endTxnMarker: {name} {malformed}"),
    }
}
