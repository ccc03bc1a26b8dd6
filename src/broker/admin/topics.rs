//! Creating, changing and deleting topics.

use crate::broker::Broker;
use crate::config::TopicConfig;
use crate::error::Result;
use crate::topic::{TopicDescription, describe_or_create};

impl Broker {
    /// Creates a topic with the partitions `0..partitions`. The topic is durable when the call returns.
    ///
    /// # Errors
    ///
    /// - [`InvalidTopic`](crate::ErrorKind::InvalidTopic) for a name that Kafka would reject.
    /// - [`TopicAlreadyExists`](crate::ErrorKind::TopicAlreadyExists) if the name is taken.
    /// - [`InvalidPartitions`](crate::ErrorKind::InvalidPartitions) unless `partitions` is between 1 and
    ///   [`MAX_PARTITIONS`](crate::MAX_PARTITIONS).
    /// - [`InvalidConfig`](crate::ErrorKind::InvalidConfig) for an invalid setting.
    pub fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription> {
        Ok(self.engine().create_topic(name, partitions, config)?.describe())
    }

    /// Creates a topic unless it exists, and describes it. Call it at each start of the application.
    ///
    /// An existing topic keeps its partitions and settings, and each difference from the arguments is logged. To change them, use
    /// [`create_partitions`](Broker::create_partitions) and [`alter_topic`](Broker::alter_topic).
    ///
    /// # Errors
    ///
    /// The same as [`create_topic`](Broker::create_topic), except for `TopicAlreadyExists`.
    pub fn create_topic_if_missing(
        &self,
        name: &str,
        partitions: i32,
        config: TopicConfig,
    ) -> Result<TopicDescription> {
        describe_or_create(partitions, &config, &|| self.topic(name), &|config| {
            self.create_topic(name, partitions, config)
        })
    }

    /// Replaces all settings of a topic.
    ///
    /// The new settings are durable and in effect when the call returns. They also apply to running producers and consumers, and
    /// to existing records. To change one setting, start from the topic's current settings:
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::{Broker, TopicConfig};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("orders", 4, TopicConfig::new())?;
    /// let config = broker.topic("orders")?.config().clone();
    /// broker.alter_topic("orders", config.retention(Some(Duration::from_secs(3600))))?;
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// `index.interval.bytes` and a larger `segment.bytes` take effect with the next segment.
    ///
    /// After a change to `durability=fsync`, existing records are synced in the background. Consumers see new records only after
    /// their sync. Records that were visible stay visible.
    ///
    /// For a queue, the call itself syncs the jobs in this topic. It fails if that does, or if a partition is unavailable, and the queue
    /// can then sync each job until the broker is reopened. The topics of high and low priority follow at their next push.
    ///
    /// If you lower `max.message.bytes`, a producer splits an open batch that exceeds the new limit. A record that is too large
    /// by itself fails.
    ///
    /// # Errors
    ///
    /// [`InvalidTopic`](crate::ErrorKind::InvalidTopic) for an internal topic,
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition),
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig), or a disk error. The old settings then stay in effect. If
    /// the disk keeps failing, the next open may find either the old or the new settings.
    pub fn alter_topic(&self, name: &str, config: TopicConfig) -> Result<TopicDescription> {
        Ok(self.engine().alter_topic(name, config)?.describe())
    }

    /// Adds partitions to a topic until it has `count` of them. They are durable when the call returns.
    ///
    /// Running producers can use the new partitions for their next record, and subscribed consumers at their next poll. Groups
    /// that are subscribed to the topic read them from the start. For other groups, `auto.offset.reset` decides.
    ///
    /// The partition of a key depends on the number of partitions. New records of a key may therefore go to a different partition
    /// than its old records. Records are ordered only within a partition.
    ///
    /// # Errors
    ///
    /// - [`InvalidPartitions`](crate::ErrorKind::InvalidPartitions) unless `count` is larger than the current number and at most
    ///   [`MAX_PARTITIONS`](crate::MAX_PARTITIONS).
    /// - [`InvalidTopic`](crate::ErrorKind::InvalidTopic) for an internal topic.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition), or a disk error.
    ///
    /// No partition is added after an error. If the disk keeps failing, the next open may find either none or all of
    /// the new partitions.
    pub fn create_partitions(&self, name: &str, count: i32) -> Result<TopicDescription> {
        Ok(self.engine().create_partitions(name, count)?.describe())
    }

    /// Deletes a topic, its records, and the offsets that groups have committed for it.
    ///
    /// When the call returns, the deletion is durable and the name can be reused.
    ///
    /// Records that producers have not written yet fail with
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition). So do calls on the topic's
    /// [`Partition`](crate::Partition)s, and on consumers that read it. Records that were already fetched stay readable. Their
    /// disk space is freed when they and every [`Partition`](crate::Partition) of the topic have been dropped.
    ///
    /// # Errors
    ///
    /// - [`InvalidTopic`](crate::ErrorKind::InvalidTopic) for an internal topic.
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition) if the topic does not exist.
    /// - [`IllegalState`](crate::ErrorKind::IllegalState) if directories were added from outside for partitions that the topic
    ///   does not have.
    /// - [`Closed`](crate::ErrorKind::Closed) if the broker closes before the call has ended.
    /// - A disk error.
    ///
    /// After an error, the topic is either unchanged, or deleted with some files left over. Leftover files block the
    /// name. Repeat the call, or reopen the broker, to remove them. If the disk keeps failing so that the outcome is
    /// unknown, the topic rejects appends until then. A queue's jobs of high and low priority are deleted last, and only a
    /// repeated call or a new queue of that name removes what is left of them.
    pub fn delete_topic(&self, name: &str) -> Result<()> {
        self.engine().delete_topic(name)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;
    use crate::client_types::OffsetAndMetadata;
    use crate::client_types::ProducerRecord;
    use crate::clock::SystemClock;
    use crate::config::{AutoOffsetReset, ConsumerConfig, ProducerConfig};
    use crate::error::{Error, ErrorKind};
    use crate::search_size::search_size;
    use crate::sync::{Arc, Ordering};
    use crate::sys::{Faults, FaultyDisk};
    use crate::types::{Durability, Offset, TopicPartition};

    /// How the injected disk fault behaves, and how the test reacts to it.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum FaultMode {
        /// One operation fails.
        Once,
        /// One operation fails, and the change is retried.
        Retried,
        /// All operations fail from that point on, as if the process had crashed.
        Permanent,
    }

    /// Runs `change` once for every n, with its n-th disk operation failing. `check` receives the reopened broker,
    /// whether the change finally succeeded, and whether the failure was a single one without a retry.
    fn fail_each_operation(
        prepare: impl Fn(&Broker),
        change: impl Fn(&Broker) -> Result<()>,
        check: impl Fn(&Broker, bool, bool),
    ) {
        fail_each_operation_with(|_| {}, prepare, change, check);
    }

    /// Like [`fail_each_operation`], but `set_up` configures further faults of the disk.
    fn fail_each_operation_with(
        set_up: impl Fn(&Faults),
        prepare: impl Fn(&Broker),
        change: impl Fn(&Broker) -> Result<()>,
        check: impl Fn(&Broker, bool, bool),
    ) {
        for fault_mode in [FaultMode::Once, FaultMode::Retried, FaultMode::Permanent] {
            // In the sample, each mode fails different operations.
            for changes in (search_size(2 * fault_mode as usize, 0)..).step_by(search_size(7, 1)) {
                let dir = tempfile::tempdir().unwrap();
                let (broker, _) = open(dir.path());
                prepare(&broker);
                broker.close().unwrap();
                let (broker, faults) = open(dir.path());
                set_up(&faults);
                faults.keeps_failing.store(fault_mode == FaultMode::Permanent, Ordering::SeqCst);
                *faults.mutations_until_failure.lock() = Some(changes);
                let mut outcome = change(&broker);
                let ran_to_completion = faults.has_mutations_left_before_failure();
                assert!(outcome.is_ok() || !ran_to_completion);
                if outcome.is_err() && fault_mode == FaultMode::Retried {
                    outcome = change(&broker);
                    let is_storage = |error: &Error| matches!(error.kind(), ErrorKind::Storage { .. });
                    assert!(outcome.as_ref().err().is_none_or(is_storage), "{changes}: {outcome:?}");
                }
                if fault_mode != FaultMode::Permanent {
                    *faults.mutations_until_failure.lock() = None;
                }
                drop(broker);
                let (broker, _) = open(dir.path());
                println!("{fault_mode:?} at {changes}: {outcome:?}; {}", broker.recovery());
                assert!(broker.recovery().failed.is_empty() && broker.recovery().adopted.is_empty());
                check(&broker, outcome.is_ok(), fault_mode == FaultMode::Once);
                broker.close().unwrap();
                assert_no_leftovers(dir.path());
                if ran_to_completion {
                    assert!(changes > 3);
                    break;
                }
            }
        }
    }

    fn open(dir: &Path) -> (Broker, Arc<Faults>) {
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        faults.skips_syncs.store(true, Ordering::SeqCst);
        (Broker::open_with_disk_and_clock(dir, Arc::new(disk), Arc::new(SystemClock)).unwrap(), faults)
    }

    /// Asserts that the interrupted change left no files or intermediate topic states.
    fn assert_no_leftovers(dir: &Path) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            assert!(!name.ends_with("-delete"), "{name}");
            if let Some((topic, _)) = name.rsplit_once('-').filter(|(_, number)| number.parse::<i32>().is_ok()) {
                assert!(dir.join(format!("{topic}.topic")).exists(), "{name} without a topic file");
            }
            let text = std::fs::read_to_string(dir.join(&name)).unwrap_or_default();
            assert!(!text.contains("state="), "{name}");
        }
    }

    fn partition(broker: &Broker, number: i32) -> Result<Arc<crate::Partition>> {
        broker.partition(&TopicPartition::new("t", number))
    }

    /// Creates topic `t` with two partitions and ten records, and commits offset 7 for group `g`.
    fn prepare(broker: &Broker) {
        broker.create_topic("t", 2, TopicConfig::new()).unwrap();
        broker.create_topic("other", 1, TopicConfig::new()).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        for topic in ["t", "other"] {
            let send = || producer.send(ProducerRecord::new(topic, "v").partition(0)).unwrap();
            (0..10).map(|_| send()).collect::<Vec<_>>().into_iter().for_each(|ack| drop(ack.wait().unwrap()));
        }
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        let offsets = ["t", "other"].map(|topic| (TopicPartition::new(topic, 0), OffsetAndMetadata::new(7)));
        consumer.commit_sync_offsets(&offsets).unwrap();
    }

    fn committed(broker: &Broker, topic: &str) -> Option<Offset> {
        let consumer = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        let committed = consumer.committed(&[TopicPartition::new(topic, 0)]).unwrap();
        committed[0].1.as_ref().map(OffsetAndMetadata::offset)
    }

    /// Asserts that topic `t` still has the records and the committed offset from [`prepare`].
    fn assert_prepared(broker: &Broker) {
        let ends = [0, 1].map(|number| partition(broker, number).unwrap().high_watermark().unwrap());
        assert_eq!(ends, [10, 0]);
        let records = partition(broker, 0).unwrap().fetch(0, &Default::default()).unwrap().decode(true).unwrap();
        assert_eq!(records.len(), 10);
        assert_eq!(committed(broker, "t"), Some(7));
    }

    /// Defends D8.
    #[test]
    fn topic_creation_is_atomic_under_disk_failures() {
        let create = |broker: &Broker| broker.create_topic("t", 2, TopicConfig::new()).map(drop);
        fail_each_operation(
            |_| {},
            create,
            |broker, succeeded, is_rolled_back| {
                let exists = broker.topic("t").is_ok();
                assert!(exists || !succeeded);
                assert!(!exists || succeeded || !is_rolled_back);
                if !exists {
                    create(broker).unwrap();
                }
                assert_eq!(broker.topic("t").unwrap().partitions(), 2);
                assert_eq!(partition(broker, 1).unwrap().log_end().unwrap(), 0);
            },
        );
    }

    #[test]
    fn repeated_deletion_of_a_queue_removes_its_priority_topics() {
        use crate::share::Priority;
        fail_each_operation(
            |broker| _ = broker.queue("q").unwrap().job("urgent").priority(Priority::High).push().wait().unwrap(),
            |broker| broker.delete_topic("q"),
            |broker, _, _| {
                if let Err(error) = broker.delete_topic("q") {
                    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
                }
                assert!(broker.topic("q").is_err() && broker.topic(&Priority::High.topic_of("q")).is_err());
            },
        );
    }

    /// Defends D8.
    #[test]
    fn config_change_is_atomic_under_disk_failures() {
        let new = || TopicConfig::new().max_message_bytes(54_321).retention_bytes(Some(1 << 30));
        fail_each_operation(
            prepare,
            |broker| broker.alter_topic("t", new()).map(drop),
            |broker, succeeded, is_rolled_back| {
                let topic = broker.topic("t").unwrap();
                let is_new = topic.config() == &new();
                assert!(is_new || topic.config() == &TopicConfig::new());
                assert!(is_new || !succeeded);
                assert!(!is_new || succeeded || !is_rolled_back);
                assert_prepared(broker);
            },
        );
    }

    /// Defends D8.
    #[test]
    fn partition_creation_is_atomic_under_disk_failures() {
        fail_each_operation(
            prepare,
            |broker| broker.create_partitions("t", 4).map(drop),
            |broker, succeeded, is_rolled_back| {
                let count = broker.topic("t").unwrap().partitions();
                assert!(count == 4 || (count == 2 && !succeeded));
                assert!(count == 2 || succeeded || !is_rolled_back);
                assert_prepared(broker);
                broker.create_partitions("t", 5).unwrap();
                for number in 2..5 {
                    assert_eq!(partition(broker, number).unwrap().log_end().unwrap(), 0);
                }
            },
        );
    }

    /// Defends D8.
    #[test]
    fn topic_deletion_is_atomic_under_disk_failures() {
        check_deletion(|_| {});
    }

    /// Defends D8.
    #[test]
    fn topic_deletion_works_when_directories_cannot_be_renamed() {
        check_deletion(|faults| faults.dir_renames_unsupported.store(true, Ordering::SeqCst));
    }

    fn check_deletion(set_up: impl Fn(&Faults)) {
        fail_each_operation_with(
            set_up,
            prepare,
            |broker| broker.delete_topic("t"),
            |broker, succeeded, _| {
                assert_eq!(committed(broker, "other"), Some(7));
                if broker.topic("t").is_ok() {
                    assert!(!succeeded);
                    assert_prepared(broker);
                    broker.delete_topic("t").unwrap();
                }
                assert_eq!(committed(broker, "t"), None);
                broker.create_topic("t", 1, TopicConfig::new()).unwrap();
                assert_eq!(partition(broker, 0).unwrap().log_end().unwrap(), 0);
                assert!(partition(broker, 1).is_err());
            },
        );
    }

    /// Defends D14.
    #[test]
    fn first_offset_commit_can_be_retried_after_disk_failure() {
        let commit = |broker: &Broker| {
            let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g"))?;
            consumer.commit_sync_offsets(&[(TopicPartition::new("t", 0), OffsetAndMetadata::new(0))])
        };
        fail_each_operation(
            |broker| drop(broker.create_topic("t", 1, TopicConfig::new()).unwrap()),
            commit,
            |broker, succeeded, _| {
                assert!(committed(broker, "t").is_some() || !succeeded);
                commit(broker).unwrap();
                assert_eq!(committed(broker, "t"), Some(0));
            },
        );
    }

    #[test]
    fn topic_changes_do_not_list_the_files_of_other_topics() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, faults) = open(dir.path());
        let listed_by = |change: &dyn Fn()| {
            let before = faults.listed_entry_count.load(Ordering::SeqCst);
            change();
            faults.listed_entry_count.load(Ordering::SeqCst) - before
        };
        let change = || {
            broker.create_topic("t", 2, TopicConfig::new()).unwrap();
            broker.alter_topic("t", TopicConfig::new().max_message_bytes(54_321)).unwrap();
            broker.create_partitions("t", 3).unwrap();
            broker.delete_topic("t").unwrap();
        };
        let baseline = listed_by(&change);
        for other in 0..20 {
            drop(broker.create_topic(&format!("other-{other}"), 1, TopicConfig::new()).unwrap());
        }
        assert_eq!(listed_by(&change), baseline);
    }

    /// A partition directory that appears after the open is neither written to, nor imported, nor deleted.
    #[test]
    fn externally_added_partition_directory_is_not_modified() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, _) = open(dir.path());
        let put = |name: &str| {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            std::fs::write(dir.path().join(name).join("00000000000000000000.log"), "mine").unwrap();
        };
        put("t-1");
        broker.create_topic("t", 2, TopicConfig::new()).unwrap_err();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        broker.create_partitions("t", 2).unwrap_err();
        let error = broker.delete_topic("t").unwrap_err();
        assert!(error.to_string().contains("further log directories have its name: t-1;"), "{error}");
        assert_eq!(std::fs::read(dir.path().join("t-1/00000000000000000000.log")).unwrap(), b"mine");
        std::fs::rename(dir.path().join("t-1"), dir.path().join("elsewhere")).unwrap();
        broker.delete_topic("t").unwrap();
    }

    #[test]
    fn deleted_partition_cannot_write_to_a_recreated_topic() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, _) = open(dir.path());
        prepare(&broker);
        let partition = partition(&broker, 0).unwrap();
        let log = partition.log().unwrap();
        broker.delete_topic("t").unwrap();
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let content = || {
            let entries = std::fs::read_dir(dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
            let mut content: Vec<_> = entries.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect();
            content.sort();
            content
        };
        let before = content();
        assert!(log.seal_rolled_segments().is_err());
        assert!(log.delete_records(5, 0).is_err());
        assert!(log.enforce_retention(0, true).is_err());
        log.close().unwrap();
        assert_eq!(content(), before);
    }

    #[test]
    fn switching_topic_to_fsync_makes_pending_ack_wait_for_sync() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, _) = open(dir.path());
        let with = |durability| TopicConfig::new().durability(durability);
        broker.create_topic("t", 1, with(Durability::Os)).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
        producer.flush().unwrap();
        // Change only the log's settings, without the background sync that `alter_topic` would request.
        let partition = partition(&broker, 0).unwrap();
        partition.log().unwrap().alter_config(&Arc::new(with(Durability::Fsync)));
        assert_eq!(partition.high_watermark().unwrap(), 1);
        assert!(ack.try_wait().is_none(), "no sync has been requested yet");
        assert_eq!(ack.wait().unwrap().durability, Durability::Fsync);
    }

    /// Initializing the offsets of many groups takes several writes, and another thread may delete the topic in
    /// between.
    #[test]
    fn group_offsets_are_not_initialized_for_a_deleted_topic() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, _) = open(dir.path());
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        consumer.poll(Duration::ZERO).unwrap();
        let create = || broker.engine().topics.create("t", 1, TopicConfig::new()).unwrap();
        let deleted = create();
        broker.delete_topic("t").unwrap();
        broker.engine().coordinator.commit_start_offsets_for_new_partitions(&deleted);
        let initialized_count =
            || broker.group("g").unwrap().offsets.iter().filter(|offset| offset.committed.is_some()).count();
        assert_eq!(initialized_count(), 0);
        broker.engine().coordinator.commit_start_offsets_for_new_partitions(&create());
        assert_eq!(initialized_count(), 1);
    }

    #[test]
    fn blocked_poll_is_woken_by_new_partitions() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, _) = open(dir.path());
        broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let earliest = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = broker.consumer(earliest.enable_auto_commit(false)).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(move || consumer.poll(Duration::from_secs(60)).unwrap().len());
            while broker.engine().topics.topic_change_waiters().count() == 0 {
                assert!(!waiting.is_finished(), "the poll returned without waiting for a topic change");
                std::thread::yield_now();
            }
            broker.create_partitions("t", 2).unwrap();
            let producer = broker.producer(ProducerConfig::new()).unwrap();
            producer.send(ProducerRecord::new("t", "v").partition(1)).unwrap().wait().unwrap();
            assert_eq!(waiting.join().unwrap(), 1);
        });
    }
}
