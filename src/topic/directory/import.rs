//! Import of partition directories that have no topic file, such as those of a Kafka broker.

use super::layout::DirectoryLayout;
use super::topic_file::{TopicFile, TopicState, topic_id_in};
use super::topic_file_copy::{infer_partition_count, read_topic_file_copy};
use crate::collections::SortedMap;
use crate::entries::{CHECKPOINT_FILE, TOPIC_FILE_REDUNDANT_COPY, parse_partition_dir};
use crate::error::{Error, ErrorKind, Result};
use crate::random::random_uuid;
use crate::segment::SegmentFile;
use crate::sys::{DiskEntry, SyncPoint};
use crate::topic::topic_name::{
    OFFSETS_TOPIC, SCHEDULE_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC, imported_topic_config,
    is_kafka_internal_topic,
};
use crate::topic::topics::MAX_PARTITIONS;
use crate::types::TopicPartition;

impl DirectoryLayout {
    /// Derives the topic file for a topic that has none, from the partition directories with the numbers `existing`.
    /// Returns `None` if none of them contains a log, or if they are internal to a Kafka broker.
    pub(super) fn infer_topic_file(&self, name: &str, existing: &[i32]) -> Result<Option<TopicFile>> {
        let mut is_log = false;
        let has_checkpoint = |number: &i32| {
            self.disk.entry(&self.partition_dir(&TopicPartition::new(name, *number)).join(CHECKPOINT_FILE)).is_ok()
        };
        let candidates =
            if is_kafka_internal_topic(name) && !existing.iter().any(has_checkpoint) { &[] } else { existing };
        for number in candidates {
            let partition = TopicPartition::new(name, *number);
            let dir = self.partition_dir(&partition);
            let content = self.disk.list(&dir);
            let content = content.map_err(|error| Error::io("list", &dir, error).in_partition(&partition))?;
            is_log |=
                content.iter().any(|entry| !entry.is_dir && SegmentFile::Log.parse_base_offset(&entry.name).is_some());
        }
        if !is_log {
            return Ok(None);
        }
        let (count, materialized) = infer_partition_count(&*self.disk, &self.dir, name, existing);
        if count > MAX_PARTITIONS {
            return Err(Error::new(ErrorKind::InvalidPartitions { requested: count }));
        }
        let id_of = |number: &i32| topic_id_in(&*self.disk, &self.partition_dir(&TopicPartition::new(name, *number)));
        let id = existing.iter().find_map(id_of).unwrap_or_else(random_uuid);
        // Kafka does not store topic settings in the log directory. Limits of retention are never inferred, because the copy
        // may be outdated, or may have come with old records from another data directory.
        let copy = read_topic_file_copy(&*self.disk, &self.dir, name).filter(|copy| copy.id == id);
        let config =
            copy.map_or_else(|| imported_topic_config(name), |copy| copy.config.retention(None).retention_bytes(None));
        Ok(Some(TopicFile {
            state: TopicState::Live,
            id,
            partitions: count,
            partitions_with_directory: materialized,
            config,
        }))
    }

    /// Renames the partition directories of a Kafka broker's internal topic `name`, so that thalweg can create its own
    /// topic with that name. The directories get Kafka's `-stray` suffix, and no data is deleted.
    pub(in crate::topic) fn rename_kafka_internal_logs(&self, name: &str) -> Result<()> {
        let io_error = |error| Error::io("rename Kafka's internal logs in", &self.dir, error);
        let entries = self.disk.list(&self.dir).map_err(io_error)?;
        let Some(existing) = partition_directories(&entries).remove(name) else { return Ok(()) };
        self.remove_topic_file(name)?; // a failed creation may have left one that lists these directories
        for partition in existing.into_iter().map(|number| TopicPartition::new(name, number)) {
            let stray_path = self.dir.join(format!("{partition}.{}-stray", random_uuid().simple()));
            self.disk.rename(&self.partition_dir(&partition), &stray_path).map_err(io_error)?;
        }
        self.disk.sync_dir(&self.dir, SyncPoint::PartitionRenamed).map_err(io_error)
    }

    /// Returns whether the partition directories of a topic that has no topic file are empty leftovers of an
    /// interrupted creation on first use. `existing` holds their partition numbers.
    pub(super) fn is_interrupted_topic_creation(&self, name: &str, existing: &[i32]) -> bool {
        let dirs = || existing.iter().map(|number| self.partition_dir(&TopicPartition::new(name, *number)));
        let lacking = |file| dirs().filter(|dir| self.disk.entry(&dir.join(file)).is_err()).count();
        let matches_creation = if is_partition_created_before_topic_file(name) {
            // Tell these leftovers from Kafka's directories, none of which has a thalweg checkpoint file. In an
            // interrupted creation, only the directory that was being created can lack that file. Any others come from
            // earlier attempts that completed the directory but failed to write the topic file.
            lacking(CHECKPOINT_FILE) <= 1 && lacking(TOPIC_FILE_REDUNDANT_COPY) == existing.len()
        } else {
            // Earlier releases created the partition of a dead-letter topic before its topic file, so they can also
            // leave such a directory. A missing redundant copy of the topic file shows that the creation did not
            // finish.
            name.starts_with("dlq.") && existing == [0] && lacking(TOPIC_FILE_REDUNDANT_COPY) == 1
        };
        matches_creation && dirs().all(|dir| self.is_creation_leftover(&dir, None))
    }
}

/// Returns whether `name` is one of the internal topics that are created by making a partition directory first and
/// writing the topic file second. Other topics are created in the opposite order.
pub(in crate::topic) fn is_partition_created_before_topic_file(name: &str) -> bool {
    [OFFSETS_TOPIC, SHARE_STATE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_STATE_TOPIC].contains(&name)
}

/// Returns the numbers of the partition directories in `entries`, grouped by topic.
pub(crate) fn partition_directories(entries: &[DiskEntry]) -> SortedMap<&str, Vec<i32>> {
    let mut directories: SortedMap<&str, Vec<i32>> = SortedMap::new();
    for (topic, number) in
        entries.iter().filter(|entry| entry.is_dir).filter_map(|entry| parse_partition_dir(&entry.name))
    {
        directories.entry(topic).or_default().push(number);
    }
    directories
}
