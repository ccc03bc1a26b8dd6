//! Sealing of segments: syncing them, writing their index files, and advancing the recovery point in the checkpoint.

use super::checkpoint::Checkpoint;
use crate::error::{Error, Result};
use crate::log::lock_order::{LockRank, RankedGuard, RankedMutex};
use crate::log::log::{Log, LogContext};
use crate::log::producer::manager::write_snapshot;
use crate::log::view::SegmentList;
use crate::segment::{Segment, SegmentEnd};
use crate::sync::{AtomicI64, Ordering};
use crate::sys::{SyncPoint, is_disk_full_error};
use crate::types::{FilePos, Offset};

/// The part of a log that a sealing pass covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum SealScope {
    /// Seals the rolled segments, and moves the recovery point to the base offset of the active segment.
    Rolled,
    /// Also syncs the active segment, and moves the recovery point to its current end.
    Synced,
    /// Seals all segments including the active one, while no appends can happen.
    All,
}

/// The position in a segment up to which the checkpoint declares everything durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct RecoveryPosition {
    /// Base offset of the segment.
    pub(in crate::log) base: Offset,
    pub(in crate::log) end: SegmentEnd,
}

/// Number of bytes that must be appended after a checkpoint before a new one is written. For fewer bytes, scanning them
/// in recovery is cheaper than the fsyncs of a checkpoint.
const CHECKPOINT_INTERVAL_BYTES: FilePos = 4 << 20;

/// The owner of a log's recovery point. It seals rolled segments and writes the checkpoint.
#[derive(Debug)]
pub(in crate::log) struct Checkpointer {
    /// Held while segments are sealed and the checkpoint is written, so that checkpoints never go backwards. Contains
    /// the file position of the recovery point, if the checkpoint records one.
    sealing: RankedMutex<Option<RecoveryPosition>>,
    /// The recovery point in the checkpoint file: all records below it are durable. Raised under `sealing`. A stale
    /// value only causes a redundant sealing pass.
    recovery_point: AtomicI64,
}

impl Checkpointer {
    /// Creates the state from the checkpoint that recovery found.
    pub(in crate::log) fn new(recovery_point: Offset, position: Option<RecoveryPosition>) -> Self {
        Checkpointer {
            sealing: RankedMutex::new(LockRank::Sealing, position),
            recovery_point: AtomicI64::new(recovery_point),
        }
    }

    /// Returns the offset below which the checkpoint on disk declares all records durable.
    pub(in crate::log) fn recovery_point(&self) -> Offset {
        self.recovery_point.load(Ordering::Acquire)
    }

    /// Takes the sealing lock, which keeps other threads from sealing segments and from writing the checkpoint.
    pub(in crate::log) fn lock_sealing(&self) -> RankedGuard<'_, Option<RecoveryPosition>> {
        self.sealing.lock()
    }

    /// Publishes the recovery point of the checkpoint on disk, and its file position if that is known.
    fn publish_checkpoint(
        &self,
        sealing: &mut RankedGuard<'_, Option<RecoveryPosition>>,
        recovery_point: Offset,
        position: Option<RecoveryPosition>,
    ) {
        **sealing = position;
        self.recovery_point.store(recovery_point, Ordering::Release);
    }

    /// Syncs the rolled segments, writes their index files, and moves the recovery point to the base offset of the
    /// active segment.
    ///
    /// # Errors
    ///
    /// A permanent error if the disk failed, after which the log rejects appends. A retriable error if a lack of disk
    /// space or file descriptors prevented writing the checkpoint or trimming a preallocated tail; call it again later.
    pub(in crate::log) fn seal_rolled(&self, log: &Log) -> Result<()> {
        self.seal(log, SealScope::Rolled)
    }

    /// Returns whether rolled segments are waiting for [`seal_rolled`](Log::seal_rolled).
    pub(in crate::log) fn has_unsealed(&self, log: &Log) -> bool {
        log.failure.get().is_none() && !self.is_rolled_sealed(&log.view.load())
    }

    /// Returns whether all rolled segments are sealed. Comparing the recovery point with the active segment's base
    /// offset is not enough. After a clean close, the recovery point is the log end offset. If the first append after
    /// reopening rolls the segment, the new base offset equals the recovery point, although the rolled segment is not
    /// sealed yet.
    fn is_rolled_sealed(&self, view: &SegmentList) -> bool {
        let rolled = view.segments().iter().rev().nth(1);
        view.active().base() <= self.recovery_point() && rolled.is_none_or(|segment| segment.is_sealed())
    }

    /// Bounds the recovery scan after a crash. If enough has been appended since the last checkpoint, syncs the log and
    /// writes a new checkpoint, regardless of the topic's durability. Called periodically.
    ///
    /// # Errors
    ///
    /// The errors of [`seal_rolled`](Log::seal_rolled).
    pub(in crate::log) fn checkpoint(&self, log: &Log) -> Result<()> {
        if log.is_verifying_tail() {
            return Ok(()); // do not wait for that; the background verification calls this again when it is done
        }
        let active = log.view.load().active().clone();
        let bytes_since_checkpoint = {
            let sealed = self.lock_sealing();
            let from =
                sealed.filter(|position| position.base == active.base()).map_or(0, |position| position.end.file_pos);
            active.written().file_pos.saturating_sub(from)
        };
        if bytes_since_checkpoint < CHECKPOINT_INTERVAL_BYTES || log.failure.get().is_some() || log.is_closed() {
            return Ok(());
        }
        self.seal(log, SealScope::Synced)
    }

    /// Seals the segments in `scope`, and writes the checkpoint.
    pub(in crate::log) fn seal(&self, log: &Log, scope: SealScope) -> Result<()> {
        self.seal_with_start(log, scope, log.log_start())
    }

    /// Like [`seal`](Checkpointer::seal), but also raises the log start offset to `log_start`: first on disk, then for
    /// readers.
    pub(in crate::log) fn seal_with_start(&self, log: &Log, scope: SealScope, log_start: Offset) -> Result<()> {
        log.check_failure()?;
        log.unverified_tail.verify(log)?;
        let mut sealed = self.lock_sealing();
        log.check_failure()?;
        let moves_start = log.log_start() < log_start;
        let view = log.view.load_full();
        let (active, segments) = (view.active(), view.segments());
        if scope == SealScope::Rolled && !moves_start && self.is_rolled_sealed(&view) {
            return Ok(()); // another thread or a close has already sealed them
        }
        let is_checkpointed = *sealed == Some(RecoveryPosition { base: active.base(), end: active.written() });
        if scope == SealScope::All && !moves_start && is_checkpointed && active.is_sealed() {
            write_snapshot(log, scope); // at most an empty snapshot that forces a replay
            return Ok(()); // nothing was appended since the checkpoint was written
        }
        if scope == SealScope::All {
            log.writer.lock().release_file(); // a later append would reopen the segment
        }
        let seal_count = if scope == SealScope::All { segments.len() } else { segments.len().saturating_sub(1) };
        for segment in segments.iter().take(seal_count).filter(|segment| !segment.is_sealed()) {
            trim(log, segment)?;
            segment.seal().map_err(|error| log.on_sync_error(segment, error))?;
            if scope != SealScope::All {
                // Let retention run between segments, because the segments that it deletes need no fsync.
                drop(sealed);
                sealed = self.lock_sealing();
                log.check_failure()?; // the directory may now belong to another log
                if !moves_start && active.is_sealed() && log.is_closed() {
                    return Ok(()); // the close has sealed the rest
                }
            }
        }
        let old_recovery_point = self.recovery_point(); // retention may have advanced it meanwhile
        let (base, end, recovery_point) = match scope {
            SealScope::Rolled => {
                let (view, recovery_point) = (log.view.load_full(), active.base().max(old_recovery_point));
                let open = view.segments_from(recovery_point).first().unwrap_or(view.active());
                (open.base(), open.written(), recovery_point)
            }
            SealScope::Synced => {
                let end =
                    active.sync(SyncPoint::CheckpointedSegment).map_err(|error| log.on_sync_error(active, error))?;
                if end.offset < old_recovery_point {
                    return Ok(()); // retention has deleted all of it meanwhile
                }
                (active.base(), end, end.offset)
            }
            SealScope::All => (active.base(), active.written(), active.written().offset),
        };
        write_snapshot(log, scope); // the checkpoint's directory sync also covers this file's name
        store_checkpoint(log, recovery_point, log_start, base, end)?;
        let position = (recovery_point == end.offset).then_some(RecoveryPosition { base, end });
        self.publish_checkpoint(&mut sealed, recovery_point, position);
        log.view.raise_log_start(log_start);
        Ok(())
    }

    /// Rewrites the checkpoint with the same recovery point, to persist the cleaner offset and `gaps_below`.
    pub(in crate::log) fn rewrite_checkpoint(&self, log: &Log) -> Result<()> {
        self.advance_start_to_segment(log, log.log_start())
    }

    /// Advances the log start offset to `log_start`, the base offset of a segment: first on disk, then for readers. The
    /// records below `log_start` need no fsync, because recovery starts the log at that segment even if a crash damages
    /// them.
    pub(in crate::log) fn advance_start_to_segment(&self, log: &Log, log_start: Offset) -> Result<()> {
        let mut sealed = self.lock_sealing();
        log.check_failure()?;
        let (view, old_recovery_point) = (log.view.load_full(), self.recovery_point());
        let recovery_point = old_recovery_point.max(log_start);
        // Find the first segment that may be unsealed, which is the one that contains the recovery point. All earlier
        // segments are sealed.
        let open = view.segments_from(recovery_point).first().unwrap_or(view.active());
        if old_recovery_point < recovery_point {
            open.sync(SyncPoint::CheckpointedSegment).map_err(|error| log.on_sync_error(open, error))?; // also syncs its name
            self.publish_checkpoint(&mut sealed, old_recovery_point, None);
        }
        let (base, end) = sealed.map_or((open.base(), open.written()), |position| (position.base, position.end));
        store_checkpoint(log, recovery_point, log_start, base, end)?;
        log.group_commit.advance_to_log_start(log_start);
        let position = *sealed;
        self.publish_checkpoint(&mut sealed, recovery_point, position);
        log.view.raise_log_start(log_start);
        Ok(())
    }
}

/// Truncates the preallocated tail of a segment, which must happen before the recovery point moves past it. A failure
/// only holds back the recovery point, because recovery recognizes trailing zeros.
fn trim(log: &Log, segment: &Segment) -> Result<()> {
    log.context
        .reserve
        .with_half_io(|| segment.trim()) // some file systems need space to truncate
        .map_err(|error| Error::io("trim the segment", &segment.path(), error).in_partition(log.partition()))
}

fn store_checkpoint(
    log: &Log,
    recovery_point: Offset,
    log_start: Offset,
    active_base: Offset,
    end: SegmentEnd,
) -> Result<()> {
    let checkpoint = Checkpoint {
        recovery_point,
        log_start: log_start.max(log.log_start()),
        cleaner_offset: log.cleaner_state.offset().min(end.offset),
        gaps_below: log.gaps_below().min(end.offset),
        log_end: end.offset,
        active_base,
        active_size: end.file_pos,
    };
    let LogContext { disk, dir, reserve, .. } = &log.context;
    // Use at most half of the disk space reserve, and leave the rest for offset commits. Another process may take any
    // space that is released, so the write could otherwise use up the whole reserve.
    let stored = match reserve.with_half_io(|| checkpoint.store(&**disk, dir)) {
        Err(full) if is_disk_full_error(&full) => match checkpoint.store_in_place(&**disk, dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(full), // a new log has no file to overwrite
            stored => stored,
        },
        stored => stored,
    };
    stored.map_err(|error| {
        let io_error = Error::io("write the checkpoint", dir, error).in_partition(log.partition());
        if io_error.is_retriable() {
            return io_error;
        }
        let reason =
            "the checkpoint could not be written, so the partition accepts no more writes; close the broker and \
             open it again";
        log.fail(Error::storage(reason).at_file(dir).caused_by(io_error))
    })
}
