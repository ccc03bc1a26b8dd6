//! The first pass of compaction, which finds the latest offset of every key in the dirty range.

use std::ops::{ControlFlow, Range};

use super::cleanable::durable_segments_below_lso;
use super::cleaner::{Cleaner, CleanerAbort, CleanerOptions, CleanerThrottle};
use super::offset_map::{OffsetMap, OffsetMapFull};
use super::spilled_keys::{SpilledKeys, SupersededRecords};
use crate::log::producer::aborted_txns::BatchCompactionDisposition;
use crate::record::{Batch, Decompressor, Record};
use crate::segment::{CLEANED_SUFFIX, Segment, with_suffix};
use crate::sync::Arc;
use crate::sys::DiskFile;
use crate::types::Offset;

/// The result of the first pass of compaction.
#[derive(Debug)]
pub(super) struct CompactionKeyScan {
    /// The latest offset of every key in `first_dirty_offset..end_offset`.
    pub(super) offset_map: OffsetMap,
    pub(super) first_dirty_offset: Offset,
    /// End (exclusive) of the scanned offsets. Later records are not deduplicated.
    pub(super) end_offset: Offset,
    /// Bytes that were read.
    pub(super) bytes_read: u64,
    /// The records that are obsolete because a later record has the same key. Set only if the keys did not fit into
    /// memory. It is then used instead of `offset_map`, and `first_dirty_offset` equals `end_offset`.
    pub(super) superseded: Option<SupersededRecords>,
}

impl CompactionKeyScan {
    /// Creates a scan of `dirty` that has not read anything yet.
    pub(super) fn new(offset_map: OffsetMap, dirty: Range<Offset>) -> Self {
        Self { offset_map, first_dirty_offset: dirty.start, end_offset: dirty.end, bytes_read: 0, superseded: None }
    }
}

impl Cleaner<'_> {
    /// Finds the latest offset of each key in `dirty`, which is not compacted yet. The limits on memory and time may end
    /// the scan early, but at least one key is always scanned.
    ///
    /// Follows Kafka's `Cleaner.buildOffsetMap`. Unlike Kafka, this spills the keys to a temporary file when the offset
    /// map is full. Without spilling, a log with many keys would need many compaction runs, each of which rewrites the
    /// log.
    pub(super) fn scan_keys(
        &self,
        dirty: Range<Offset>,
        options: CleanerOptions<'_>,
    ) -> Result<CompactionKeyScan, CleanerAbort> {
        let scan = self.scan_keys_in_memory(dirty.clone(), options)?;
        if scan.end_offset == dirty.end || (options.is_scan_time_over)() {
            return Ok(scan);
        }
        let (end, bytes) = (scan.end_offset, scan.bytes_read);
        drop(scan); // frees the offset map for the next scan
        let scan = match self.scan_keys_with_spill(dirty.end, options)? {
            Some(scan) if end < scan.end_offset => scan,
            _ => self.scan_keys_in_memory(dirty, options)?,
        };
        Ok(CompactionKeyScan { bytes_read: scan.bytes_read + bytes, ..scan })
    }

    fn scan_keys_in_memory(
        &self,
        dirty: Range<Offset>,
        CleanerOptions { memory, is_scan_time_over, throttle, .. }: CleanerOptions<'_>,
    ) -> Result<CompactionKeyScan, CleanerAbort> {
        let last = OffsetMap::new(dirty.start, memory.dedupe_buffer_bytes, memory.load_factor);
        let mut scan = CompactionKeyScan::new(last, dirty.clone());
        let mut decompressor = Decompressor::default();
        let view = self.log.view.load_full();
        for (segment, next_base) in durable_segments_below_lso(self.log, &view)
            .filter(|(segment, next)| !dirty.is_empty() && dirty.start < *next && segment.base() < dirty.end)
        {
            let mut full = None;
            self.scan_unless_deleted(segment, throttle, &mut |file| {
                self.for_each_segment_batch(segment, file, throttle, &mut |_, batch| {
                    scan.bytes_read += batch.size() as u64;
                    if batch.last_offset() < dirty.start {
                        return Ok(ControlFlow::Continue(()));
                    }
                    self.for_each_committed_record(batch, &mut decompressor, |record| match record.key() {
                        Some(key) if dirty.contains(&record.offset()) => {
                            full = scan.offset_map.put(key, record.offset()).err();
                            if full.is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                        }
                        _ => ControlFlow::Continue(()),
                    })
                })
            })?;
            full = full.or_else(|| scan.offset_map.flush_pending().err());
            if let Some(OffsetMapFull(offset)) = full {
                scan.end_offset = offset;
                break;
            }
            if is_scan_time_over() {
                scan.end_offset = next_base.min(dirty.end);
                break;
            }
        }
        Ok(scan)
    }

    /// Calls `scan` with the file of `segment`. A segment that is deleted meanwhile does not end the run: its keys no longer matter,
    /// because all earlier records are deleted too.
    fn scan_unless_deleted(
        &self,
        segment: &Arc<Segment>,
        throttle: &CleanerThrottle<'_>,
        scan: &mut dyn FnMut(&dyn DiskFile) -> Result<(), CleanerAbort>,
    ) -> Result<(), CleanerAbort> {
        match self.open_for_cleaning(segment).and_then(|file| scan(&*file)) {
            Err(CleanerAbort::Cancelled) if self.is_deleted(segment) && self.should_continue(throttle, 0) => Ok(()),
            scanned => scanned,
        }
    }

    /// Scans the keys of the log from its first segment to `dirty_end`, and deduplicates them through a temporary file instead of in
    /// memory. Stops early if there are too many keys even for that. Returns `None` if the file cannot be created,
    /// written or read, or if the time is over.
    fn scan_keys_with_spill(
        &self,
        dirty_end: Offset,
        CleanerOptions { memory, is_scan_time_over, throttle, .. }: CleanerOptions<'_>,
    ) -> Result<Option<CompactionKeyScan>, CleanerAbort> {
        let view = self.log.view.load_full();
        let Some(first) = view.segments().first() else { return Ok(None) };
        // Give the temporary key file the `.cleaned` suffix, so that recovery deletes it if a crash leaves it behind.
        // The name is free, because compaction has not written any segment yet.
        let path = with_suffix(&self.log.context.segment_path(first.base()), CLEANED_SUFFIX);
        let Ok(mut keys) = SpilledKeys::create(&*self.log.context.disk, &path, memory) else { return Ok(None) };
        let (mut end, mut bytes, mut decompressor) = (dirty_end, 0, Decompressor::default());
        let mut written = Ok(());
        for (segment, _) in
            durable_segments_below_lso(self.log, &view).take_while(|(segment, _)| segment.base() < dirty_end)
        {
            if is_scan_time_over() {
                return Ok(None);
            }
            keys.begin_segment(segment.base());
            self.scan_unless_deleted(segment, throttle, &mut |file| {
                let is_cold = file.is_mostly_uncached();
                self.for_each_segment_batch(segment, file, throttle, &mut |_, batch| {
                    bytes += batch.size() as u64;
                    let Some(first) = keys.assign_record_ordinals(batch.record_count()) else {
                        end = batch.base_offset().min(dirty_end); // a continued run can end inside a segment
                        return Ok(ControlFlow::Break(()));
                    };
                    let mut numbers = first..;
                    self.for_each_committed_record(batch, &mut decompressor, |record| {
                        let (number, key) = (numbers.next().unwrap_or(first), record.key());
                        written = key.map_or(Ok(()), |key| keys.put(key, number));
                        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                    })
                })?;
                if is_cold {
                    let _ = file.drop_cache(); // keeps cold data out of the page cache
                }
                Ok(())
            })?;
            if written.is_err() || end < dirty_end {
                break;
            }
        }
        let compared =
            written.and_then(|()| keys.find_superseded_records(|bytes| self.should_continue(throttle, bytes)));
        let scan = CompactionKeyScan::new(OffsetMap::new(end, 0, memory.load_factor), end..end);
        Ok(compared.ok().map(|superseded| CompactionKeyScan {
            bytes_read: bytes,
            superseded: Some(superseded),
            ..scan
        }))
    }

    /// Calls `visit` with each record of `batch`, until `visit` returns `Break`. Does nothing for a control batch or an
    /// uncommitted batch, because their records must not replace earlier records with the same key.
    fn for_each_committed_record(
        &self,
        batch: &Batch<'_>,
        decompressor: &mut Decompressor,
        visit: impl FnMut(&Record<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, CleanerAbort> {
        let is_committed_data = !batch.is_control()
            && batch.record_count() > 0
            && self.log.aborted_transactions.compaction_disposition(self.log, batch)?
                == BatchCompactionDisposition::Committed;
        if !is_committed_data {
            return Ok(ControlFlow::Continue(()));
        }
        let broken = batch.for_each_record(decompressor, visit)?;
        Ok(broken.map_or(ControlFlow::Continue(()), ControlFlow::Break))
    }
}
