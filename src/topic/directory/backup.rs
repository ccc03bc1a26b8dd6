//! Online backup of all topics.

use std::io;
use std::path::Path;

use super::file_names::{LEADER_EPOCH_FILE, PARTITION_METADATA_FILE, TOPIC_FILE_EXTENSION};
use super::report::CheckpointReport;
use super::topic_file::partition_metadata;
use super::topic_file_copy::topic_file_copy_path;
use crate::error::{Error, Result};
use crate::log::copy_file;
use crate::sys::{OpenMode, SyncPoint, write_redundant_copy};
use crate::topic::partition::Partition;
use crate::topic::topic::Topic;
use crate::topic::topic_name::{
    JOBS_TOPIC, OFFSETS_TOPIC, SCHEDULE_TOPIC, SCHEMAS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC,
};
use crate::topic::topics::Topics;

impl Topics {
    /// Copies every topic into the empty directory `target`. The contents are durable when this returns, but the caller
    /// must sync the parent of `target`.
    ///
    /// Committed offsets and share group state are copied first. They refer only to records that were already visible,
    /// and the visible range only grows, so none points past the end of a partition that is copied later. Schemas are
    /// copied last, because each exists before the records that refer to it. Transaction state is also copied last, so
    /// that it covers the producer epochs in the logs.
    ///
    /// Job outcomes are copied after share group state, so that each finished job has its outcome. They are copied before
    /// the jobs, so that a replaced job has its successor, and a recurring job all occurrences that it counts as pushed.
    ///
    /// Scheduled records are copied before their destination topics. A record that is delivered between the two copies
    /// is then in both, whereas the opposite order would lose it.
    ///
    /// The scheduler stores its delivery progress as a committed offset, so that progress is copied before the
    /// scheduled records. If it were copied after them, it could mark an hour as delivered while the backup still holds
    /// undelivered records for that hour, and those would be skipped. With this order, records that were delivered
    /// during the backup are delivered again instead.
    ///
    /// Topic creation, alteration and deletion block during the copy. Otherwise the backup could combine the committed
    /// offsets of a deleted topic with the records of a new topic of the same name. On-demand creation of topics and
    /// partitions does not block.
    ///
    /// # Errors
    ///
    /// - A disk error, or the error of a topic or partition that failed to open, because the copy would be silently
    ///   incomplete.
    /// - `IllegalState` while a topic deletion is unfinished, because the copy would contain that topic's committed
    ///   offsets without the topic file that marks them as deleted.
    /// - `Closed` after shutdown.
    pub(crate) fn copy_to(&self, target: &Path) -> Result<CheckpointReport> {
        let admin = self.lock_admin()?;
        if let Some(name) = admin.deletions.keys().min() {
            let reason = format!(
                "cannot create a checkpoint while files of the deleted topic {name} remain: delete it again, or \
                 reopen the broker"
            );
            return Err(Error::illegal_state(reason));
        }
        if let Some(error) = self.unreadable_topics.values().next() {
            return Err(error.clone());
        }
        let mut report = CheckpointReport::default();
        let copy_phase = |topic: &Topic| match &**topic.name() {
            OFFSETS_TOPIC | SHARE_STATE_TOPIC => 0,
            JOBS_TOPIC => 1,
            SCHEDULE_TOPIC => 2,
            SCHEMAS_TOPIC | TRANSACTION_STATE_TOPIC => 4,
            _ => 3,
        };
        for phase in 0..5 {
            // List the topics again in each phase, because the broker can create topics during the backup. For example,
            // the share group state copied in an earlier phase may refer to a new dead-letter topic.
            for topic in self.all().iter().filter(|topic| copy_phase(topic) == phase) {
                self.copy_topic(topic, target, &mut report)?;
            }
        }
        Ok(report)
    }

    fn copy_topic(&self, topic: &Topic, target: &Path, report: &mut CheckpointReport) -> Result<()> {
        let file = topic.to_topic_file(); // partitions that are materialized after this point are not copied
        for partition in
            topic.partitions().iter().filter(|partition| file.has_partition_directory(partition.name().partition()))
        {
            self.copy_partition(topic, partition, target, report)?;
        }
        let path = target.join(format!("{}{TOPIC_FILE_EXTENSION}", topic.name()));
        self.write_synced(&path, &file.to_text()).map_err(|error| Error::io("write the topic file", &path, error))?;
        if let Some(copy) = topic_file_copy_path(target, topic.name(), &file) {
            let _ = write_redundant_copy(&*self.layout.disk, &copy, file.to_text().as_bytes());
        }
        report.topics += 1;
        Ok(())
    }

    fn copy_partition(
        &self,
        topic: &Topic,
        partition: &Partition,
        target: &Path,
        report: &mut CheckpointReport,
    ) -> Result<()> {
        let (log, disk) = (partition.log()?, &*self.layout.disk);
        let dir = target.join(partition.name().to_string());
        let prepare = || -> io::Result<()> {
            disk.create_dir(&dir)?;
            self.write_synced(&dir.join(PARTITION_METADATA_FILE), &partition_metadata(topic.id))?;
            let epochs = dir.join(LEADER_EPOCH_FILE);
            if copy_file(disk, &self.layout.partition_dir(partition.name()).join(LEADER_EPOCH_FILE), &epochs)? {
                disk.open(&epochs, OpenMode::Write)?.sync(SyncPoint::Backup)?;
            }
            Ok(())
        };
        prepare().map_err(|error| Error::io("copy the partition", &dir, error).in_partition(partition.name()))?;
        let copied = log.back_up_to(&dir)?; // also syncs the directory
        report.partitions += 1;
        report.linked_segments += copied.linked_segments;
        report.copied_segments += copied.copied_segments;
        report.linked_bytes += copied.linked_bytes;
        report.copied_bytes += copied.copied_bytes;
        Ok(())
    }

    /// Writes and syncs a new file. The caller must sync its directory.
    fn write_synced(&self, path: &Path, content: &str) -> io::Result<()> {
        let file = self.layout.disk.open(path, OpenMode::Create)?;
        file.write_at(content.as_bytes(), 0)?;
        file.sync(SyncPoint::Backup)
    }
}

#[cfg(test)]
mod tests {
    use crate::broker::Broker;
    use crate::clock::SystemClock;
    use crate::config::TopicConfig;
    use crate::sync::{Arc, Ordering};
    use crate::sys::FaultyDisk;

    #[test]
    fn backup_blocks_topic_changes() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        let broker =
            Broker::open_with_disk_and_clock(&dir.path().join("data"), Arc::new(disk), Arc::new(SystemClock)).unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let topics = &broker.engine().topics;
        let syncs_before = faults.sync_count.load(Ordering::SeqCst);
        faults.block_syncs();
        std::thread::scope(|scope| {
            let copying = scope.spawn(|| broker.checkpoint(dir.path().join("copy")).unwrap());
            while faults.sync_count.load(Ordering::SeqCst) == syncs_before {
                std::thread::yield_now();
            }
            let is_held = topics.admin.try_lock().is_none();
            faults.unblock_all();
            assert!(is_held, "the backup does not hold the lock, so a topic could be deleted during it");
            assert_eq!(copying.join().unwrap().topics, 1);
        });
        assert!(topics.admin.try_lock().is_some());
    }

    /// A dead-lettered record is marked as done in the share state, which is copied first, so the backup must also
    /// contain its dead-letter topic.
    #[test]
    fn backup_includes_dead_letter_topic_created_during_the_copy() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        let broker =
            Broker::open_with_disk_and_clock(&dir.path().join("data"), Arc::new(disk), Arc::new(SystemClock)).unwrap();
        drop(broker.queue("mails").unwrap()); // creates share group state
        let topics = &broker.engine().topics;
        let letters = topics.get_or_create_on_demand("dlq.mails", 1, Some(0), TopicConfig::new()).unwrap();
        topics.update_topic_map("dlq.mails", None);
        let syncs_before = faults.sync_count.load(Ordering::SeqCst);
        faults.block_syncs();
        std::thread::scope(|scope| {
            let copying = scope.spawn(|| broker.checkpoint(dir.path().join("copy")).unwrap());
            while faults.sync_count.load(Ordering::SeqCst) == syncs_before {
                std::thread::yield_now();
            }
            topics.update_topic_map("dlq.mails", Some(&letters));
            faults.unblock_all();
            assert_eq!(
                copying.join().unwrap().topics,
                5,
                "expected the queue, its dead-letter topic and three internal topics"
            );
        });
    }
}
