//! Reading single records and ranges of a partition in which some may be corrupt or deleted. The jobs layer reads queues with it too.

use std::ops::Range;

use super::entry::is_original_entry;
use super::id::ScheduledId;
use crate::error::{ErrorKind, Result};
use crate::log::Records;
use crate::record::Record;
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// Reads the records from `offset` to the end of one batch.
pub(crate) fn read_batch(log: &Partition, offset: Offset) -> Result<Records> {
    log.fetch(offset, &FetchOptions::new().max_bytes(1))?.decode(true)
}

/// Passes the record at `offset` to `convert`. Returns `None` if the log has no visible record there.
pub(crate) fn read_record<T>(
    log: &Partition,
    offset: Offset,
    convert: impl FnOnce(&Record<'_>) -> T,
) -> Result<Option<T>> {
    let records = read_batch(log, offset)?;
    Ok(records.iter().next().filter(|record| record.offset() == offset).as_ref().map(convert))
}

/// Returns false if the record `id` was never stored in `slot`, which must be the slot in that id. Returns true if that cannot be
/// determined, because the record at its offset was deleted or is not visible yet.
pub(super) fn slot_may_have_stored(slot: &Partition, id: ScheduledId, was_due: &dyn Fn() -> bool) -> Result<bool> {
    if slot.availability().loaded()?.log_end() <= id.offset() {
        return Ok(false);
    }
    if id.offset() < slot.log_start()? || slot.high_watermark()? <= id.offset() {
        return Ok(true); // the entry has moved, or is not durable yet
    }
    match read_record(slot, id.offset(), |entry| is_original_entry(entry, id)) {
        Err(_) if id.offset() < slot.log_start()? => Ok(true), // it has moved since the check
        found => Ok(found?.unwrap_or_else(was_due)), // the entry of a due record may have been sent and then freed
    }
}

/// Treats a record that is deleted or corrupt as absent.
pub(crate) fn none_if_unreadable<T>(read: Result<Option<T>>) -> Result<Option<T>> {
    read.or_else(|error| match error.kind() {
        ErrorKind::OffsetOutOfRange { .. } | ErrorKind::CorruptRecord { .. } => Ok(None),
        _ => Err(error),
    })
}

/// Reads the records of a partition from `offset`. If they are corrupt or deleted, returns an empty result whose next
/// offset is past them. Corruption is logged.
pub(crate) fn read_skipping_corruption(log: &Partition, offset: Offset) -> Result<Records> {
    read_noting_corruption(log, offset, &FetchOptions::new(), &mut false)
}

fn read_noting_corruption(
    log: &Partition,
    offset: Offset,
    options: &FetchOptions,
    has_skipped: &mut bool,
) -> Result<Records> {
    log.fetch(offset, options).and_then(|fetched| fetched.decode(true)).or_else(|error| match error.kind() {
        ErrorKind::CorruptRecord { offset, .. } => {
            tracing::warn!("skipping a corrupt record while counting or indexing records: {error}");
            *has_skipped = true;
            Ok(Records::empty(log.name().clone(), offset + 1))
        }
        ErrorKind::OffsetOutOfRange { log_start, .. } => Ok(Records::empty(log.name().clone(), *log_start)),
        _ => Err(error),
    })
}

type Visitor<'a> = &'a mut dyn FnMut(&Record<'_>);

pub(crate) struct RangeRead {
    pub(crate) next_offset: Offset,
    /// Whether a record that the log still has could not be read.
    pub(crate) has_skipped: bool,
}

/// Visits the records that [can be read](read_skipping_corruption) at `offsets`, and any later ones that the last fetch
/// returns.
pub(crate) fn for_each_record(log: &Partition, offsets: Range<Offset>, visit: Visitor<'_>) -> Result<RangeRead> {
    read_range(log, offsets, &FetchOptions::new(), visit)
}

/// Like [`for_each_record`], but visits no later record, and fetches little more than a short range needs.
pub(super) fn for_each_record_within(log: &Partition, offsets: Range<Offset>, visit: Visitor<'_>) -> Result<RangeRead> {
    const BYTES_PER_RECORD: usize = 256;
    let (end, count) = (offsets.end, (offsets.end - offsets.start).clamp(0, 4096) as usize);
    read_range(log, offsets, &FetchOptions::new().max_bytes(count * BYTES_PER_RECORD), &mut |record| {
        if record.offset() < end {
            visit(record);
        }
    })
}

fn read_range(
    log: &Partition,
    mut offsets: Range<Offset>,
    options: &FetchOptions,
    visit: Visitor<'_>,
) -> Result<RangeRead> {
    let mut has_skipped = false;
    while !offsets.is_empty() {
        let records = read_noting_corruption(log, offsets.start, options, &mut has_skipped)?;
        has_skipped |= records.next_offset() <= offsets.start && log.log_start()? <= offsets.start;
        for record in &records {
            visit(&record);
        }
        offsets.start = records.next_offset().max(offsets.start + 1);
    }
    Ok(RangeRead { next_offset: offsets.start, has_skipped })
}
