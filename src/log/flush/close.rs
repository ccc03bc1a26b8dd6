//! Closing logs, with the syncs of all of them combined.
//!
//! Each step is done for many logs before the next begins, so that its syncs run together:
//!
//! 1. Trim the active segment, and write the producer snapshot and the new checkpoint under a temporary name.
//! 2. Sync the segments and the temporary files.
//! 3. Rename the checkpoints into place, and sync the directories.
//! 4. Write the index files and the copy of the checkpoint, which need no sync.
//!
//! For each log, a crash leaves the same states as in [`seal`](super::seal): the old checkpoint, or the new one with
//! everything that it covers.
//!
//! A log drops out if a step fails, or if it needs more than these steps, such as space from the reserve. It is then
//! sealed on its own, which also reports its error. A failed sync has marked the log as failed, so it is not retried.

use std::io;

use super::checkpoint::StagedCheckpoint;
use super::seal::{RecoveryPointPosition, SegmentSealScope, build_checkpoint, on_checkpoint_error};
use crate::error::{Error, Result};
use crate::log::log::Log;
use crate::log::producer::manager::write_snapshot;
use crate::segment::Segment;
use crate::sync::{Arc, RankedGuard};
use crate::sys::{DirectoryScope, Disk, DiskFile, IoContext, ParallelParts, SyncPoint};

/// Each thread of a close must sync enough files at once for `syncfs` to replace their individual syncs.
const LOGS_PER_THREAD_MIN: usize = 80;

impl Log {
    /// Closes logs of the same data directory: rejects further appends, syncs everything, and writes the index files
    /// and the checkpoints. Returns one result per log, in order. A failure of one log does not affect the others.
    pub(crate) fn close_together(logs: &[&Log]) -> Vec<Result<()>> {
        let needs_seal: Vec<_> = logs.iter().map(|log| log.stop_writing()).collect();
        let unsealed = logs.iter().zip(&needs_seal).filter(|(_, needs_seal)| matches!(needs_seal, Ok(true)));
        seal_in_parallel(&unsealed.map(|(log, _)| *log).collect::<Vec<_>>());
        let lacked_snapshot: Vec<_> = logs.iter().map(|log| log.lacks_producer_snapshot()).collect();
        let finish = |(log, needs_seal): (&&Log, Result<bool>)| {
            if needs_seal? {
                log.checkpointer.seal_and_checkpoint(log, SegmentSealScope::All)?; // returns at once unless the log dropped out
                log.view.load().active().create_index_files_if_empty();
            }
            Ok(())
        };
        let mut results: Vec<_> = logs.iter().zip(needs_seal).map(finish).collect();
        let first_snapshots = logs.iter().copied().zip(&mut results).zip(lacked_snapshot);
        let first_snapshots = first_snapshots.filter(|((log, _), lacked)| *lacked && !log.lacks_producer_snapshot());
        sync_snapshot_names(first_snapshots.map(|(closed, _)| closed).collect());
        results
    }

    /// Makes all further appends fail with `Closed`. The log can still be synced, cut and read until it is closed.
    pub(crate) fn end_appends(&self) {
        self.writer.lock().end_appends();
    }

    /// Closes a single log.
    #[cfg(test)]
    pub(crate) fn close(&self) -> Result<()> {
        Log::close_together(&[self]).into_iter().collect()
    }

    /// Ends all changes to the log, and makes its records durable. Returns whether the log must be sealed.
    fn stop_writing(&self) -> Result<bool> {
        self.retention.close();
        self.cleaner_state.stop();
        if !self.view.damaged_ranges().is_empty() || self.read_only_state.is_some() {
            return Ok(false); // a damaged or read-only log has not been modified
        }
        if self.writer.lock().close() {
            return Ok(false);
        }
        if self.has_lost_active_segment() {
            return Err(self.mark_failed(Error::storage(Log::LOST_SEGMENT_MESSAGE))); // the periodic check may not have run
        }
        self.sync_to(self.log_end()).map(|()| true).inspect_err(|error| {
            // No thread will retry the sync, so the acknowledgements that wait for it must fail.
            let reason = "the broker closed before the log could be synced, so its last records may not be durable";
            self.mark_failed(Error::storage(reason).caused_by(error.clone()));
        })
    }
}

/// Syncs the directories of logs that have got their first snapshot, possibly without a checkpoint whose sync covers its name.
fn sync_snapshot_names(logs: Vec<(&Log, &mut Result<()>)>) {
    let Some((first, _)) = logs.first() else { return };
    let dirs: Vec<_> = logs.iter().map(|(log, _)| &*log.context.dir).collect();
    let synced = first.context.disk.sync_dirs_together(&dirs, SyncPoint::ProducerSnapshot);
    for ((log, result), synced) in logs.into_iter().zip(synced).filter(|((_, result), _)| result.is_ok()) {
        *result = synced.context("sync", &log.context.dir);
    }
}

/// Seals the active segments of `logs` and writes their checkpoints, except for the logs that drop out. Several
/// threads share a long list.
fn seal_in_parallel(logs: &[&Log]) {
    let Some(first) = logs.first() else { return };
    let (disk, open_files) = (&*first.context.disk, &first.context.open_files);
    // A trimmed segment can match its checkpoint before it is synced, so a kill from now on must count as a crash.
    open_files.running_marker.remove();
    let threads_max = open_files.max_files_per_sync().min(logs.len()) / LOGS_PER_THREAD_MIN;
    let parts = ParallelParts::new(logs, threads_max.min(disk.parallelism()));
    parts.map(|logs| seal_together(disk, logs, open_files.max_files_per_sync() / parts.count()));
}

/// Performs the steps for one thread's share of the logs.
fn seal_together(disk: &dyn Disk, logs: &[&Log], logs_per_sync: usize) {
    let groups = logs.chunks(logs_per_sync.max(1));
    let replaced: Vec<_> = groups.flat_map(|logs| replace_checkpoints(disk, logs)).collect();
    let dirs: Vec<_> = replaced.iter().map(|closing| &*closing.log.context.dir).collect();
    let synced = disk.sync_dirs_together(&dirs, SyncPoint::CheckpointName);
    for (closing, synced) in replaced.into_iter().zip(synced) {
        if let Some(closing) = closing.continue_after(synced) {
            closing.finish();
        }
    }
}

/// Writes, syncs and renames the checkpoints of `logs`, and returns the logs for which that succeeded.
fn replace_checkpoints<'a>(disk: &dyn Disk, logs: &[&'a Log]) -> Vec<ClosingLog<'a>> {
    let (closing, files): (Vec<_>, Vec<_>) = logs.iter().filter_map(|log| ClosingLog::begin(log)).unzip();
    let segments: Vec<_> = closing.iter().map(|closing| Arc::clone(&closing.active)).collect();
    let segments_synced = Segment::sync_concurrently(disk, &segments, SyncPoint::SealedSegment);
    let files_synced = disk.sync_together(&files.iter().map(|file| &**file).collect::<Vec<_>>(), SyncPoint::Checkpoint);
    drop(files); // not every platform can rename an open file
    let replace =
        |(closing, (segment_synced, file_synced)): (ClosingLog<'a>, (Option<io::Result<_>>, io::Result<()>))| {
            let ClosingLog { log, active, checkpoint, .. } = &closing;
            if segment_synced.is_none_or(|synced| synced.map_err(|error| log.on_sync_error(active, error)).is_err()) {
                closing.drop_out();
                return None;
            }
            let _scope = DirectoryScope::enter();
            let renamed = file_synced.and_then(|()| checkpoint.rename_into_place(disk, &log.context.dir));
            closing.continue_after(renamed)
        };
    closing.into_iter().zip(segments_synced.into_iter().zip(files_synced)).filter_map(replace).collect()
}

/// A log whose last checkpoint is being written.
struct ClosingLog<'a> {
    log: &'a Log,
    sealing: RankedGuard<'a, Option<RecoveryPointPosition>>,
    active: Arc<Segment>,
    position: RecoveryPointPosition,
    checkpoint: StagedCheckpoint,
}

impl<'a> ClosingLog<'a> {
    /// Performs the first step, and also returns the checkpoint's temporary file. Returns `None` if the log drops out or
    /// is already sealed.
    fn begin(log: &'a Log) -> Option<(Self, Arc<dyn DiskFile>)> {
        let sealing = log.checkpointer.try_lock_for_sealing()?; // must not block, because other logs are locked
        let view = log.view.load_full();
        let (active, rolled) = view.segments().split_last()?;
        let position = RecoveryPointPosition { base: active.base(), end: active.written_end() };
        if log.check_not_failed().is_err()
            || rolled.iter().any(|segment| !segment.is_sealed())
            || (*sealing == Some(position) && active.is_sealed())
        {
            return None;
        }
        log.writer.lock().release_file();
        let _scope = DirectoryScope::enter();
        active.trim_preallocated_tail().ok()?;
        write_snapshot(log, SegmentSealScope::All); // the sync of the directory also covers this file's name
        let checkpoint = build_checkpoint(log, position.end.offset, log.log_start(), position.base, position.end);
        let staged = checkpoint.stage(&*log.context.disk, &log.context.dir);
        let (mut checkpoint, file) = staged.map_err(|error| on_checkpoint_error(log, error)).ok()?;
        if log.checkpointer.recovery_point() == 0 {
            checkpoint.reuse_replaced_file_as_copy(&*log.context.disk, &log.context.dir); // an empty log has no copy
        }
        Some((ClosingLog { log, sealing, active: Arc::clone(active), position, checkpoint }, file))
    }

    /// Takes the `outcome` of a step of writing the checkpoint, and drops out after an error. A permanent error also
    /// marks the log as failed.
    fn continue_after(self, outcome: io::Result<()>) -> Option<Self> {
        let Err(error) = outcome else { return Some(self) };
        on_checkpoint_error(self.log, error);
        self.drop_out();
        None
    }

    fn drop_out(self) {
        self.checkpoint.remove_replaced_file(&*self.log.context.disk, &self.log.context.dir);
    }

    /// Performs the last step, after the checkpoint has become durable.
    fn finish(mut self) {
        let ClosingLog { log, position, .. } = self;
        let _scope = DirectoryScope::enter();
        self.active.seal_after_sync();
        self.checkpoint.update_redundant_copy(&*log.context.disk, &log.context.dir);
        log.checkpointer.publish_checkpoint(&mut self.sealing, position.end.offset, Some(position));
    }
}
