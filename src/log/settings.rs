//! The settings of a log, which can change while it is in use.
//!
//! The settings are replaced under the deletion lock and the writer lock, so they cannot change during a deletion or an append.
//! A segment keeps the capacity and index interval that it was created with, but a smaller `segment.bytes` takes effect immediately.

use super::log::{Log, LogContext};
use super::retention::usage::DiskUsage;
use crate::config::TopicConfig;
use crate::segment::{AppendOptions, SegmentContext};
use crate::sync::{Arc, Guard};
use crate::types::{Durability, FilePos, Offset};

impl Log {
    /// Returns the topic's settings, without locking or allocating. Hold the guard only briefly.
    pub(crate) fn config(&self) -> Guard<Arc<TopicConfig>> {
        self.config.load()
    }

    /// Returns the total size of all logs in the data directory.
    pub(crate) fn disk_usage(&self) -> &DiskUsage {
        &self.context.disk_usage
    }

    /// Replaces the settings. Fetches, retention and all appends that start after this call use the new ones.
    ///
    /// Visible records stay visible. After a change to `fsync`, new records become visible once they are durable. After
    /// a change from `fsync`, records that were waiting for a sync become visible immediately, unless a sync has
    /// failed.
    pub(crate) fn alter_config(&self, config: &Arc<TopicConfig>) {
        // A deletion that combined old and new settings could remove records that both protect.
        let _no_deletion = self.retention.lock_settings(self);
        // Hold the writer lock throughout. When durability changes from `fsync`, all unsynced records must become
        // visible before the next append, because a later segment must not have visible records while an earlier one
        // has hidden ones.
        let mut writer = self.writer.lock();
        writer.close_write_map();
        self.config.store(Arc::clone(config));
        self.forget_release_if_forbidden(config);
        if config.get_durability() != Durability::Os {
            self.require_sync_before_close();
        }
        if !self.exposes_only_durable_records() && self.check_not_failed().is_ok() {
            for segment in self.view.load().segments() {
                segment.advance_visible_end(segment.written_end());
            }
        }
    }

    /// Requires every segment that is not yet durable to be synced before its file is closed.
    pub(crate) fn require_sync_before_close(&self) {
        for segment in self.view.load().segments_from(self.durable_offset()) {
            segment.require_sync_before_close();
        }
    }

    /// Returns whether records become visible only after they are durable.
    pub(super) fn exposes_only_durable_records(&self) -> bool {
        self.config().get_durability() == Durability::Fsync
    }

    /// Returns the capacity and allocation policy for a segment under the current settings.
    pub(super) fn append_options(&self) -> AppendOptions {
        let config = self.config();
        AppendOptions {
            capacity: FilePos::try_from(config.get_segment_bytes()).unwrap_or(FilePos::MAX),
            // The limits count only batches, so preallocated space would let the directory grow far beyond them.
            preallocate: config.get_preallocate()
                && self.context.disk_usage.limit_bytes().is_none()
                && self.target_segment_bytes() == config.get_segment_bytes(),
            requires_sync: config.get_durability() != Durability::Os,
        }
    }

    /// Returns the location and current settings for a new segment with base offset `base`.
    pub(super) fn new_segment_context(&self, base: Offset) -> SegmentContext {
        let config = TopicConfig::clone(&self.config());
        LogContext { config, offset_gaps_allowed_below: self.offset_gaps_allowed_below(), ..self.context.clone() }
            .segment_context(base)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;

    use super::*;
    use crate::error::{Error, Result};
    use crate::log::{FetchBudget, LastShutdown};
    use crate::record::{BatchBuilder, Compression};
    use crate::sys::{Faults, FaultyDisk, OpenFiles};
    use crate::types::TopicPartition;

    fn open(dir: &Path, config: TopicConfig) -> (Log, Arc<Faults>) {
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        let partition = TopicPartition::new("t", 0);
        let context = LogContext {
            partition,
            dir: dir.into(),
            disk: Arc::new(disk),
            open_files: OpenFiles::new(4, 4),
            disk_usage: Arc::default(),
            disk_space_reserve: Arc::default(),
            may_use_disk_space_reserve: false,
            config,
            offset_gaps_allowed_below: Offset::MAX,
        };
        (Log::open(context, LastShutdown::Crash).unwrap().0, faults)
    }

    fn append(log: &Log, len: usize) -> Result<()> {
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(&vec![7; len]), std::iter::empty());
        log.append(builder.finish(Compression::None, None).unwrap(), 1000).map(drop)
    }

    fn config_with(durability: Durability) -> TopicConfig {
        TopicConfig::new().durability(durability).internal_segment_bytes(300)
    }

    fn visible(log: &Log) -> (Offset, usize) {
        let records = log.fetch(log.log_start(), FetchBudget::new(1 << 20)).unwrap().decode(true).unwrap();
        (log.high_watermark(), records.len())
    }

    #[test]
    fn leaving_fsync_mode_makes_unsynced_records_visible() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = open(dir.path(), config_with(Durability::Fsync));
        (0..20).for_each(|_| append(&log, 50).unwrap()); // over several segments
        assert_eq!(visible(&log), (0, 0));
        log.alter_config(&Arc::new(config_with(Durability::Os)));
        assert_eq!(visible(&log), (20, 20));
        append(&log, 50).unwrap();
        assert_eq!(visible(&log), (21, 21));
    }

    #[test]
    fn append_without_sync_is_refused_once_the_topic_needs_syncs() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = open(dir.path(), config_with(Durability::Os));
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(b"v"), std::iter::empty());
        log.append_without_sync(builder.finish_uncompressed().unwrap(), 1000).unwrap();
        log.alter_config(&Arc::new(config_with(Durability::Fsync)));
        log.append_without_sync(builder.finish_uncompressed().unwrap(), 1000).unwrap_err();
        assert_eq!(log.log_end(), 1);
    }

    /// Defends D4.
    #[test]
    fn entering_fsync_mode_hides_only_new_unsynced_records() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = open(dir.path(), config_with(Durability::Os));
        (0..20).for_each(|_| append(&log, 50).unwrap());
        log.alter_config(&Arc::new(config_with(Durability::Fsync)));
        assert_eq!(visible(&log), (20, 20));
        (0..10).for_each(|_| append(&log, 50).unwrap());
        assert_eq!((visible(&log), log.durable_offset(), log.log_end()), ((20, 20), 0, 30));
        log.sync_to(30).unwrap();
        assert_eq!((visible(&log), log.durable_offset()), ((30, 30), 30));
    }

    #[test]
    fn leaving_fsync_mode_does_not_expose_records_whose_sync_failed() {
        let dir = tempfile::tempdir().unwrap();
        let (log, faults) = open(dir.path(), config_with(Durability::Fsync));
        append(&log, 50).unwrap();
        *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
        log.sync_to(1).unwrap_err();
        log.alter_config(&Arc::new(config_with(Durability::Os)));
        assert_eq!(visible(&log), (0, 0));
    }

    #[test]
    fn empty_segment_is_enlarged_when_segment_bytes_grows() {
        for records in [0, 1] {
            let dir = tempfile::tempdir().unwrap();
            let (log, faults) = open(dir.path(), config_with(Durability::Fsync));
            *faults.next_write_error.lock() = Some(io::ErrorKind::StorageFull);
            append(&log, 50).unwrap_err(); // the segment is open and empty
            (0..records).for_each(|_| append(&log, 50).unwrap());
            append(&log, 5000).unwrap_err();
            log.alter_config(&Arc::new(config_with(Durability::Fsync).internal_segment_bytes(10_000)));
            let segments = log.view.load().segments().len();
            append(&log, 5000).unwrap();
            let more = log.view.load().segments().len() - segments;
            assert_eq!(more == 0, records == 0, "an empty segment should be reopened instead of rolled");
            append(&log, 5000).unwrap();
            append(&log, 4000).unwrap();
            let end = records + 3;
            log.sync_to(end).unwrap();
            assert_eq!(visible(&log), (end, end as usize));
            drop(log);
            let (log, _) = open(dir.path(), config_with(Durability::Fsync));
            assert_eq!(visible(&log), (end, end as usize));
        }
    }

    #[test]
    fn smaller_segment_bytes_takes_effect_immediately() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = open(dir.path(), config_with(Durability::Os).internal_segment_bytes(10_000));
        append(&log, 500).unwrap();
        log.alter_config(&Arc::new(config_with(Durability::Os)));
        append(&log, 500).unwrap_err();
        append(&log, 50).unwrap();
        assert_eq!(log.view.load().segments().len(), 2);
    }

    #[test]
    fn log_marked_for_deletion_writes_no_more_files() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = open(dir.path(), config_with(Durability::Fsync));
        (0..20).for_each(|_| append(&log, 50).unwrap());
        log.abandon_before_deletion(Error::illegal_state("the log was abandoned"), 0);
        std::fs::remove_dir_all(dir.path()).unwrap();
        std::fs::create_dir(dir.path()).unwrap();
        append(&log, 50).unwrap_err();
        log.sync_to(20).unwrap_err();
        log.seal_rolled_segments().unwrap_err();
        log.delete_records(0, 0).unwrap_err();
        log.enforce_retention(1000, true).unwrap_err();
        log.close().unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
