//! The syncs that the logs of a data directory share after an unclean stop, so that their number does not grow with the partitions.
//!
//! 1. Before any log opens, the segments after each recovery point are [checked against the device](super::device_cache), and their
//!    directories are synced. After a kill, a log that matches its checkpoint was idle, and is left alone.
//! 2. Each log is recovered. One that the first step has not covered, such as a log with leftover files, syncs by itself.
//! 3. The files that recovery has trimmed are synced, before anything is appended.

use std::io;
use std::path::{Path, PathBuf};

use super::device_cache::{DeviceCheck, UnverifiedFile};
use super::swap_files::has_leftover_files;
use crate::collections::{HashMap, HashSet};
use crate::error::Error;
use crate::log::flush::checkpoint::Checkpoint;
use crate::log::log::{Log, sync_failure_error};
use crate::segment::{SegmentFile, segment_bases, segment_path};
use crate::sys::{OpenMode, SyncPoint};
use crate::types::TopicPartition;

/// The sync points of recovery's [check against the device](DeviceCheck::run).
pub(super) const RECOVERY_SYNC_POINTS: [SyncPoint; 3] =
    [SyncPoint::RecoveredSegment, SyncPoint::RecoveredCopy, SyncPoint::RecoveredNames];

/// The completed, failed and deferred syncs of a recovery.
#[derive(Debug, Default)]
pub(crate) struct SharedSyncs {
    /// The segment files that were checked against the device, and the directories that were synced.
    synced: HashSet<PathBuf>,
    /// Those for which that has failed. A second attempt would prove nothing.
    failed: HashMap<PathBuf, io::Error>,
    trimmed: Vec<(TopicPartition, PathBuf)>,
}

impl SharedSyncs {
    /// Records that a segment file was checked against the device, or that a directory was synced.
    pub(in crate::log) fn record(&mut self, path: PathBuf, outcome: io::Result<()>) {
        match outcome {
            Ok(()) => _ = self.synced.insert(path),
            Err(error) => _ = self.failed.insert(path, error),
        }
    }

    /// Returns whether `path` needs no further sync, or the error of its sync.
    pub(super) fn has_covered(&mut self, path: &Path) -> io::Result<bool> {
        self.failed.remove(path).map_or_else(|| Ok(self.synced.contains(path)), Err)
    }

    /// Performs the first step for the logs in `dirs`.
    pub(crate) fn sync_before_recovery(&mut self, check: DeviceCheck<'_>, dirs: &[PathBuf]) {
        let mut files = Vec::new();
        let mut unsynced_dirs = Vec::new();
        for dir in dirs {
            // The recovery of the log meets the same error, and reports it.
            let segments = unverified_segments(check, dir).unwrap_or_default();
            if !segments.is_empty() && !self.synced.contains(dir) {
                unsynced_dirs.push(dir.as_path());
            }
            files.extend(segments.into_iter().filter(|file| !self.synced.contains(&file.path)));
        }
        let outcomes = check.run(&files, RECOVERY_SYNC_POINTS);
        for (file, outcome) in files.into_iter().zip(outcomes) {
            self.record(file.path, outcome);
        }
        let outcomes = check.disk.sync_dirs_together(&unsynced_dirs, SyncPoint::RecoveredNames);
        for (dir, outcome) in unsynced_dirs.into_iter().zip(outcomes) {
            self.record(dir.to_owned(), outcome);
        }
    }

    /// Leaves the sync of a trimmed file to [`sync_after_recovery`](SharedSyncs::sync_after_recovery).
    pub(super) fn defer(&mut self, partition: &TopicPartition, file: PathBuf) {
        self.trimmed.push((partition.clone(), file));
    }

    /// Performs the last step. A log whose file cannot be synced is marked as failed, and its error is returned.
    pub(crate) fn sync_after_recovery<'a>(
        self,
        check: DeviceCheck<'_>,
        log_of: &dyn Fn(&TopicPartition) -> Option<&'a Log>,
    ) -> Vec<Error> {
        let mut errors = Vec::new();
        for group in check.groups(&self.trimmed) {
            let (mut opened, mut failed) = (Vec::new(), Vec::new());
            for file in group {
                match check.disk.open(&file.1, OpenMode::Write) {
                    Ok(handle) => opened.push((file, handle)),
                    Err(error) => failed.push((file, error)),
                }
            }
            let handles = Vec::from_iter(opened.iter().map(|(_, handle)| &**handle));
            for ((file, _), synced) in opened.iter().zip(check.disk.sync_together(&handles, SyncPoint::CutSegment)) {
                failed.extend(synced.err().map(|error| (*file, error)));
            }
            for ((partition, path), error) in failed {
                errors.extend(log_of(partition).map(|log| log.mark_failed(sync_failure_error(path, error))));
            }
        }
        errors
    }
}

/// Returns the segments of the log in `dir` that recovery will scan. Returns none if the log was idle, or needs more than that scan.
fn unverified_segments(check: DeviceCheck<'_>, dir: &Path) -> io::Result<Vec<UnverifiedFile>> {
    let names = check.disk.names(dir)?;
    let (Some(checkpoint), None) = Checkpoint::load(check.disk, dir)? else { return Ok(Vec::new()) };
    let mut files = Vec::new();
    if has_leftover_files(&names) || !checkpoint.has_file_positions() {
        return Ok(files);
    }
    let mut bases = segment_bases(&names);
    bases.retain(|base| checkpoint.active_segment_base_offset <= *base);
    for base in &bases {
        let path = segment_path(dir, *base, SegmentFile::Log);
        let len = check.disk.entry(&path)?.len;
        let durable_len = checkpoint.recovery_point_position_in(*base).map(|end| u64::from(end.file_pos));
        // A power cut can lose appends without a trace, and leave their bytes on the device.
        let may_be_idle = check.is_cache_intact && bases.len() == 1 && durable_len == Some(len);
        if may_be_idle && checkpoint.is_confirmed_by_copy(check.disk, dir) {
            break;
        }
        files.push(UnverifiedFile { path, start: durable_len.filter(|start| *start <= len).unwrap_or(0) });
    }
    Ok(files)
}
