//! The validation of one segment file during recovery.

use std::io;
use std::path::Path;

use super::decision::{DamageClassifier, DamageKind};
use super::deleted_damage::end_of_deleted_damage;
use super::device_cache::{DeviceCheck, UnverifiedFile};
use super::preallocated_tail::is_batch_boundary;
use super::recover::{LastShutdown, LogRecovery};
use super::shared_syncs::RECOVERY_SYNC_POINTS;
use super::torn_write::DamageOrigin;
use crate::error::Result;
use crate::segment::{
    Damage, Indexer, Indexes, ScanResult, SegmentContext, SegmentEnd, batch_after_corrupt_batch,
    has_valid_batch_after_damage, scan,
};
use crate::sync::Arc;
use crate::sys::{DiskFile, OpenMode};
use crate::types::FilePos;

/// The result of scanning one segment file.
pub(in crate::log) struct ScannedSegment {
    pub(in crate::log) segment_context: SegmentContext,
    /// Length of the file in bytes.
    pub(in crate::log) file_len: FilePos,
    /// Length of the file without its preallocated tail.
    pub(in crate::log) len: FilePos,
    pub(in crate::log) scan: ScanResult,
    /// The offset and file position at which the scan of the segment started.
    pub(super) from: SegmentEnd,
    /// The rebuilt indexes, if the scan started at the beginning of the file.
    pub(super) indexes: Option<Indexes>,
}

impl LogRecovery<'_> {
    /// Validates the batches of a segment file, as they are on the device and not merely in the page cache. The scan
    /// starts at the recovery point if the checkpoint records its file position. Otherwise it starts at the beginning
    /// of the file, and also rebuilds the indexes.
    pub(super) fn scan_file(&mut self, context: SegmentContext, len: FilePos) -> Result<ScannedSegment> {
        let path = context.log_path();
        let file = self
            .open_with_cache_matching_disk(&context, &path, len)
            .map_err(|error| self.context.io_error("verify the on-disk content of", &path, error))?;
        let beginning = SegmentEnd::start_of(context.base);
        let from = self.verified_recovery_point_position(&context, len)?.unwrap_or(beginning);
        let mut scanned = self.scan_batches(&context, &*file, from, len)?;
        let nothing_follows = from != beginning && scanned.0.valid_end == from.file_pos;
        let ends_there = |end| {
            is_batch_boundary(&context, end).map_err(|error| self.context.io_error("read the segment", &path, error))
        };
        let is_preallocated = scanned.0.damage == Some(Damage::Zeros) && ends_there(from)?;
        if nothing_follows && scanned.0.damage.is_some() && !is_preallocated {
            // No valid batch follows the checkpoint's file position, so that position may itself be wrong. Scan the
            // segment from its beginning to find out.
            scanned = self.scan_batches(&context, &*file, beginning, len)?;
        }
        let (mut found, mut indexes) = scanned;
        while let Some(damage) = found.damage
            && let Some(next) = self.pass_damage(&context, &*file, damage, found.end(), len)?
        {
            found = self.scan_batches(&context, &*file, next, len)?.0;
            indexes = None;
        }
        // An interrupted repair leaves the position of the old file. A later replay would start there, inside a new batch.
        if let Some(position) = self.recovery_point_position(context.base).filter(|_| indexes.is_some()) {
            let holds = position.file_pos == 0 || position.file_pos <= found.valid_end && ends_there(position)?;
            self.is_checkpoint_stale |= !holds;
        }
        let (file_len, len) = (len, self.len_without_preallocated_tail(&found, len));
        Ok(ScannedSegment { segment_context: context, file_len, len, scan: found, from, indexes })
    }

    /// Returns where the scan continues after the `damage` at `start`, if that is no reason to end the log. Records the offsets that are
    /// unreadable.
    fn pass_damage(
        &mut self,
        context: &SegmentContext,
        file: &dyn DiskFile,
        damage: Damage,
        start: SegmentEnd,
        len: FilePos,
    ) -> Result<Option<SegmentEnd>> {
        let (log_context, offsets) = (self.context, context.expected_offsets(start.offset));
        let read_error = |error| log_context.read_error(context.base, error);
        let deleted = end_of_deleted_damage(file, start.file_pos..len, offsets, self.checkpoint).map_err(read_error)?;
        if deleted.is_some() || self.context.config.get_on_corruption().truncates() {
            return Ok(deleted);
        }
        let synced_end = self.recovery_point_position(context.base).map(|position| position.file_pos);
        let next = batch_after_corrupt_batch(file, start.file_pos..len, offsets, synced_end).map_err(read_error)?;
        let Some(next) = next else { return Ok(None) };
        let location = self.classifier().locate_damage(start.offset, true);
        if DamageClassifier::is_truncated_on_open(DamageKind::Damaged, location)
            && self.origin_of_invalid_batch(file, start).map_err(read_error)? != DamageOrigin::Corruption
        {
            return Ok(None);
        }
        self.record_damage(start.offset, next.offset, &context.log_path(), start.file_pos, &damage.to_string());
        Ok(Some(next))
    }

    /// Opens a segment file, and ensures that its content in the page cache is also on the device.
    fn open_with_cache_matching_disk(
        &mut self,
        context: &SegmentContext,
        path: &Path,
        len: FilePos,
    ) -> io::Result<Arc<dyn DiskFile>> {
        if !self.syncs.has_covered(path)? {
            let start = match self.recovery_point_position(context.base) {
                Some(durable) if durable.file_pos <= len && self.last_shutdown != LastShutdown::Close => {
                    durable.file_pos
                }
                _ => 0,
            };
            let is_cache_intact = self.last_shutdown == LastShutdown::Kill;
            let check = DeviceCheck { disk: &*context.disk, files_per_sync: 1, is_cache_intact };
            let file = UnverifiedFile { path: path.to_owned(), start: start.into() };
            check.run(&[file], RECOVERY_SYNC_POINTS).into_iter().collect::<io::Result<()>>()?;
        }
        context.disk.open(path, OpenMode::Read)
    }

    /// Validates the batches of a segment file, starting at `from`. If `from` is the start of the file, also returns
    /// the segment's rebuilt indexes.
    fn scan_batches(
        &mut self,
        context: &SegmentContext,
        file: &dyn DiskFile,
        from: SegmentEnd,
        len: FilePos,
    ) -> Result<(ScanResult, Option<Indexes>)> {
        let (indexes, mut indexer) = (Indexes::default(), Indexer::new(context.index_interval));
        let offsets = context.expected_offsets(from.offset);
        let found = scan(file, from.file_pos..len, offsets, &mut |file_pos, batch| {
            indexer.index_batch(context.base, file_pos, batch, &indexes);
        })
        .map_err(|error| self.context.read_error(context.base, error))?;
        indexer.add_time_entry(&indexes);
        self.recovery.scanned_bytes += u64::from(self.len_without_preallocated_tail(&found, len) - from.file_pos);
        Ok((found, (from.file_pos == 0).then_some(indexes)))
    }

    /// Returns the position of the recovery point in a segment, if the checkpoint records it and the file is consistent
    /// with it.
    fn verified_recovery_point_position(&self, context: &SegmentContext, len: FilePos) -> Result<Option<SegmentEnd>> {
        // Ignore the checkpoint's file position after a clean close. A cleanly closed log is scanned only if its
        // checkpoint did not match it, so the position cannot be trusted.
        let recovery_position =
            self.recovery_point_position(context.base).filter(|_| self.last_shutdown != LastShutdown::Close);
        let Some(recovery_position) = recovery_position else { return Ok(None) };
        if recovery_position.file_pos == len && len > 0 {
            // No batch follows the checkpoint's file position, so confirm the position by checking that a valid batch
            // ends there.
            let holds = is_batch_boundary(context, recovery_position)
                .map_err(|error| self.context.read_error(context.base, error))?;
            return Ok(holds.then_some(recovery_position));
        }
        Ok((recovery_position.file_pos <= len).then_some(recovery_position))
    }

    /// Returns whether any valid batch follows the point at which the scan stopped.
    pub(super) fn has_valid_batch_after_damage(
        &self,
        ScannedSegment { segment_context: context, file_len, scan: found, .. }: &ScannedSegment,
    ) -> Result<bool> {
        let path = context.log_path();
        let io_error = |error| self.context.io_error("read the segment", &path, error);
        let file = context.disk.open(&path, OpenMode::Read).map_err(io_error)?;
        has_valid_batch_after_damage(&*file, found.valid_end..*file_len, context.base, found.next_offset)
            .map_err(io_error)
    }
}
