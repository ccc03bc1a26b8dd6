//! Topics whose partitions are created on first use, such as the offsets topic and the schedule.
//!
//! As in Kafka, a group is mapped to one of 50 partitions by the hash of its id, and most data directories use few of
//! them. Such a topic therefore starts as only a topic file, which lists the partitions that have been created. A
//! partition is listed before anything is appended to it, so a listed partition without a directory means data loss. An
//! unlisted partition reads as empty.
//!
//! The first consumer may start when the disk is already full, so partitions for internal state may use the disk space
//! reserve.

use std::io;

use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::random::random_uuid;
use crate::sync::Arc;
use crate::topic::administration::check_partition_count;
use crate::topic::directory::expected_topics::ExpectedTopic;
use crate::topic::directory::import::is_partition_created_before_topic_file;
use crate::topic::directory::topic_file::{TopicFile, TopicState};
use crate::topic::partition::Partition;
use crate::topic::topic::Topic;
use crate::topic::topic_name::{is_kafka_internal_topic, stores_broker_state};
use crate::topic::topics::Topics;
use crate::types::TopicPartition;

impl Topics {
    /// Returns the topic `name`. If it does not exist, durably creates it with `partitions` partitions, of which only
    /// `first` gets a directory.
    ///
    /// This call delays the first consumer, so it saves a write for the topics in
    /// [`is_partition_created_before_topic_file`]. For those, it creates the partition directory first and writes the
    /// topic file only once. A crash in between leaves an empty directory, which the next open recognizes by its topic
    /// name and removes.
    ///
    /// For any other topic, a directory without a topic file could be a log to import. Those topics therefore first get
    /// a topic file with the state `creating`, as in [`create`](Topics::create).
    pub(crate) fn get_or_create_on_demand(
        &self,
        name: &str,
        partitions: i32,
        first: Option<i32>,
        config: TopicConfig,
    ) -> Result<Arc<Topic>> {
        check_partition_count(partitions, 1)?;
        config.check()?;
        let creation_guard = self.on_demand_creation.lock();
        if let Some(topic) = self.find(name)? {
            return Ok(topic);
        }
        creation_guard.check_open()?;
        creation_guard.check_name_is_not_reserved(name)?;
        if is_kafka_internal_topic(name) {
            self.layout.rename_kafka_internal_logs(name)?;
        }
        let created = Some(Default::default());
        let file = TopicFile {
            state: TopicState::Live,
            id: random_uuid(),
            partitions,
            partitions_with_directory: created,
            config,
        };
        let partition = |number| self.layout.partition_without_directory(&TopicPartition::new(name, number), &file);
        let partitions = (0..partitions).map(partition).collect();
        let topic = Arc::new(Topic::new(name.into(), file.id, file.config.clone(), partitions));
        match first {
            Some(first) => {
                if !is_partition_created_before_topic_file(name) {
                    self.layout.find_partially_created_partition_dirs(name, 0..file.partitions, None)?; // the file must not claim an imported log
                    let creating = TopicFile { state: TopicState::Creating, ..file.clone() };
                    self.layout.write_on_demand_topic_file(name, &creating)?;
                }
                self.create_partition_and_update_topic_file(topic.partition(first)?, file)?;
            }
            None => self.layout.write_on_demand_topic_file(name, &file)?,
        }
        if let Some(expected) = ExpectedTopic::named(name) {
            expected.mark(&self.layout);
        }
        self.update_topic_map(name, Some(&topic));
        drop(creation_guard);
        self.topic_change_waiters().wake_all();
        Ok(topic)
    }

    /// Durably creates the directory of a partition, unless it exists.
    ///
    /// # Errors
    ///
    /// A disk error, or an error if unrelated files already exist at the path of the partition directory.
    pub(crate) fn create_partition(&self, partition: &Partition) -> Result<()> {
        if partition.has_directory() {
            return Ok(());
        }
        let creation_guard = self.on_demand_creation.lock();
        if partition.has_directory() {
            return Ok(());
        }
        creation_guard.check_open()?;
        self.create_partition_and_update_topic_file(partition, self.get(partition.name().topic())?.to_topic_file())
    }

    /// Creates the directory of a partition and then adds the partition to the topic file. Each of these is synced
    /// before the next:
    ///
    /// 1. The partition's files and their directory entries.
    /// 2. The entry of the partition's directory. If the topic file listed a directory that a crash had lost, the next
    ///    open would report data loss.
    /// 3. The topic file and its directory entry. This precedes the first append, because an unlisted partition reads
    ///    as empty.
    fn create_partition_and_update_topic_file(&self, partition: &Partition, file: TopicFile) -> Result<()> {
        let (name, number) = (partition.name().topic(), partition.name().partition());
        let leftovers = self.layout.find_partially_created_partition_dirs(name, number..number + 1, None)?;
        if !leftovers.is_empty() {
            self.layout.write_on_demand_topic_file(name, &file)?; // A failed attempt may have left a topic file that lists it.
            self.layout.remove_dirs(&leftovers)?;
        }
        let is_full = |error: &Error| *error.kind() == ErrorKind::StorageFull;
        let create_partition = || self.layout.create_on_demand_partition_files(partition.name(), &file);
        // If the disk is full, a topic that stores broker state may use up to half of the broker's preallocated disk
        // space reserve. The other half is kept for operations that free space. Topics with application records may not
        // use the reserve.
        let created = if stores_broker_state(name) {
            self.layout.disk_space_reserve.retry_releasing_up_to_half(create_partition, is_full)
        } else {
            create_partition()
        };
        created.map_err(|error| {
            // Remove the partly created directory: it uses space and inodes, and the next attempt starts from scratch
            // anyway.
            let _ = self.layout.disk.remove_dir(&self.layout.partition_dir(partition.name()));
            self.retriable_creation_error(partition, error)
        })?;
        self.layout.write_on_demand_topic_file(name, &file.with_partition_directory(number))?;
        partition.mark_directory_created();
        Ok(())
    }

    /// Converts a `Storage` error from creating a partition into an `Io` error. A `Storage` error would tell the caller
    /// that the partition is unusable until the broker is reopened. Here the caller can simply retry, because the next
    /// attempt creates a new log.
    fn retriable_creation_error(&self, partition: &Partition, error: Error) -> Error {
        if !matches!(error.kind(), ErrorKind::Storage { .. }) {
            return error;
        }
        let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        Error::io("create the partition", &self.layout.partition_dir(partition.name()), io::Error::other(cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::clock::SystemClock;
    use crate::sync::Ordering;
    use crate::sys::FaultyDisk;

    fn create_on_demand(topics: &Topics) -> Result<Arc<Topic>> {
        topics.get_or_create_on_demand("dlq.jobs", 1, Some(0), TopicConfig::new())
    }

    /// The explicit creation would otherwise truncate a segment to which a dead letter was already appended.
    #[test]
    fn on_demand_creation_does_not_duplicate_a_topic_being_created() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
        let faults = disk.faults();
        let broker = Broker::open_with_disk_and_clock(dir.path(), Arc::new(disk), Arc::new(SystemClock)).unwrap();
        let topics = &broker.engine().topics;
        let syncs_before = faults.sync_count.load(Ordering::SeqCst);
        faults.block_syncs();
        std::thread::scope(|scope| {
            let explicit = scope.spawn(|| topics.create("dlq.jobs", 1, TopicConfig::new()).unwrap());
            while faults.sync_count.load(Ordering::SeqCst) == syncs_before {
                std::thread::yield_now();
            }
            let syncs_before = faults.sync_count.load(Ordering::SeqCst);
            let on_demand = scope.spawn(|| create_on_demand(topics));
            while !on_demand.is_finished() && faults.sync_count.load(Ordering::SeqCst) == syncs_before {
                std::thread::yield_now();
            }
            faults.unblock_all();
            let id = explicit.join().unwrap().id();
            assert!(on_demand.join().unwrap().ok().is_none_or(|topic| topic.id() == id), "the topic was created twice");
            assert_eq!(create_on_demand(topics).unwrap().id(), id);
        });
    }

    /// The deletion would otherwise remove the topic file of the new topic.
    #[test]
    fn on_demand_creation_fails_while_the_topic_is_being_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let topics = &broker.engine().topics;
        let id = create_on_demand(topics).unwrap().id();
        let delete_state = |_: &str| {
            assert!(create_on_demand(topics).unwrap_err().to_string().contains("being created or deleted"));
            Ok(())
        };
        topics.delete("dlq.jobs", None, &delete_state).unwrap();
        assert_ne!(create_on_demand(topics).unwrap().id(), id);
    }
}
