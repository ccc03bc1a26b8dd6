//! Creation of partition directories, with the syncs of all of them combined.
//!
//! A new directory holds an empty, cleanly closed log: a segment, a checkpoint, and Kafka's two metadata files. Index
//! files follow when the segment has something to index, or when the log is closed.
//!
//! The files are written under their final names and may reach the disk in any order. That is safe because a partition
//! exists only once a live topic file lists it. Until then, the next open removes the directory, whatever it contains.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::layout::DirectoryLayout;
use super::topic_file::{TopicFile, encode_topic_id, partition_metadata};
use crate::entries::{CHECKPOINT_FILE, LEADER_EPOCH_FILE, PARTITION_METADATA_FILE};
use crate::error::Result;
use crate::log::{Checkpoint, LeaderEpochs, Log, LogContext};
use crate::segment::{SegmentFile, segment_path};
use crate::sync::Arc;
use crate::sys::{DirectoryScope, DiskFile, OpenMode, SyncPoint, is_out_of_handles};
use crate::topic::partition::Partition;
use crate::types::TopicPartition;

/// Number of files in a new partition directory that have content, and so must be synced.
const FILES_TO_SYNC: usize = 3;

/// A partition whose files are written, but not yet synced.
type UnsyncedPartition<'a> = (&'a LogContext, [Arc<dyn DiskFile>; FILES_TO_SYNC]);

/// On failure, the partition that could not be created and the cause.
type CreationResult<'a> = std::result::Result<(), (&'a LogContext, io::Error)>;

impl DirectoryLayout {
    /// Durably creates the partitions `numbers` of a topic. Their directories must not exist yet.
    pub(in crate::topic) fn create_partitions(
        &self,
        name: &Arc<str>,
        file: &TopicFile,
        numbers: Range<i32>,
    ) -> Result<Vec<Arc<Partition>>> {
        let _ = self.disk_space_reserve.reacquire(); // refill the reserve first, so that new partitions cannot use up its inodes
        let context = |number| self.log_context(&TopicPartition::new(Arc::clone(name), number), &file.config);
        let logs: Vec<_> = numbers.map(context).collect();
        self.create_directories(&logs, file)?;
        let partition = |context: LogContext| {
            let partition = self.partition(&context.partition.clone(), file.id, Ok(Log::empty(context)));
            partition.mark_not_yet_in_topic_map();
            partition
        };
        Ok(logs.into_iter().map(partition).collect())
    }

    /// Durably creates the directory of an on-demand partition that so far exists only in memory.
    pub(in crate::topic) fn create_on_demand_partition_files(
        &self,
        name: &TopicPartition,
        file: &TopicFile,
    ) -> Result<()> {
        self.create_directories(&[self.log_context(name, &file.config)], file)
    }

    /// Creates the directories of `logs` with their files, and makes all of that durable.
    fn create_directories(&self, logs: &[LogContext], topic: &TopicFile) -> Result<()> {
        self.write_and_sync_files(logs, topic)
            .map_err(|(log, error)| log.io_error("create the partition", &log.dir, error))?;
        let dirs: Vec<_> = logs.iter().map(|log| &*log.dir).collect();
        for (log, synced) in logs.iter().zip(self.disk.sync_dirs_together(&dirs, SyncPoint::PartitionFileName)) {
            synced.map_err(|error| log.io_error("create the partition", &log.dir, error))?;
        }
        self.sync(SyncPoint::PartitionName)
    }

    /// Creates the directories of `logs`, and makes the content of their files durable.
    fn write_and_sync_files<'a>(&self, logs: &'a [LogContext], topic: &TopicFile) -> CreationResult<'a> {
        let partitions_per_sync = (self.open_files.max_files_per_sync() / FILES_TO_SYNC).max(1);
        let mut unsynced = Vec::new();
        for logs in logs.chunks(partitions_per_sync) {
            for log in logs {
                let mut written = self.write_files(&log.dir, topic);
                if !unsynced.is_empty() && written.as_ref().is_err_and(is_out_of_handles) {
                    self.sync_and_close(&mut unsynced)?;
                    written = self.write_files(&log.dir, topic);
                }
                unsynced.push((log, written.map_err(|error| (log, error))?));
            }
            self.sync_and_close(&mut unsynced)?;
        }
        Ok(())
    }

    /// Creates one directory with its files, and returns those that must be synced.
    fn write_files(&self, dir: &Path, topic: &TopicFile) -> io::Result<[Arc<dyn DiskFile>; FILES_TO_SYNC]> {
        let _scope = DirectoryScope::enter();
        self.disk.create_dir(dir)?;
        self.disk.open(&segment_path(dir, 0, SegmentFile::Log), OpenMode::Create)?; // empty, so there is no data to sync
        let write = |name: &str, content: String| {
            let file = self.disk.open(&dir.join(name), OpenMode::Create)?;
            file.write_at(content.as_bytes(), 0).map(|()| file)
        };
        Ok([
            write(PARTITION_METADATA_FILE, partition_metadata(topic.id))?,
            write(LEADER_EPOCH_FILE, LeaderEpochs::starting_at(0, 0).to_text())?,
            write(CHECKPOINT_FILE, Checkpoint::text_for_empty_log(&encode_topic_id(topic.id), dir))?,
        ])
    }

    /// Syncs the files of `partitions`, and empties that list. The files stay open until then, because the kernel may
    /// forget the write-back error of a closed file.
    fn sync_and_close<'a>(&self, partitions: &mut Vec<UnsyncedPartition<'a>>) -> CreationResult<'a> {
        let (logs, files): (Vec<_>, Vec<_>) =
            partitions.iter().flat_map(|(log, files)| files.iter().map(|file| (*log, &**file))).unzip();
        for (log, synced) in logs.into_iter().zip(self.disk.sync_together(&files, SyncPoint::PartitionFile)) {
            synced.map_err(|error| (log, error))?;
        }
        partitions.clear();
        Ok(())
    }
}
