//! The statistics of a broker.

use std::fmt;
use std::time::Duration;

use crate::broker::{Broker, Engine, ReplicaStats};
use crate::ipc::{wire_enum, wire_struct};
use crate::schedule::ScheduleStats;
use crate::sys::{SyncMethod, SyncStats};
use crate::topic::{CompactionStats, FailedCompaction, MissedRecords, RefusedWrites};

/// A snapshot of a broker's contents and resource usage. `Display` prints a one-line summary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerStats {
    /// Number of topics, including internal ones.
    pub topics: usize,
    /// Number of partitions in all topics, including partitions that failed to open. A topic whose settings cannot be read
    /// counts as one such partition.
    pub partitions: usize,
    /// Number of partitions that reject appends, because they failed to open, are corrupt, or had a disk failure.
    pub read_only_partitions: usize,
    /// Number of segments in all logs.
    pub segments: usize,
    /// Bytes of record batches in all logs. `store.max.bytes` limits this number.
    pub bytes: u64,
    /// Bytes of record batches appended since the broker was opened, including internal topics.
    pub appended_bytes: u64,
    /// `store.max.bytes`; `None` for no limit.
    pub bytes_max: Option<u64>,
    /// Bytes of deleted segments that fetched records, or a [`Partition`](crate::Partition) of a deleted topic, still refer to.
    /// The disk space is freed when the last reference is dropped. These bytes are not included in `bytes`.
    ///
    /// The buffers of idle consumers and workers release their references within a second, and an idle
    /// [`ReadOnlyBroker`](crate::ReadOnlyBroker) within five seconds and 5 ms per partition. A Kafka client that does not read its
    /// response keeps them for at most `socket.transfer.timeout.ms`. A backup keeps one until it has copied the segment.
    pub pinned_bytes: u64,
    /// Wall-clock time since the oldest pinned segment was deleted, or `None` if no segment is pinned.
    pub oldest_pin: Option<Duration>,
    /// Number of memory-mapped segments in the logs. Segments that were appended to since the broker was opened stay mapped.
    /// `max.mapped.segments` limits the others. With [`ReadMode::Pread`](crate::ReadMode::Pread), this counts the segments that
    /// are open for reading.
    pub mapped_segments: usize,
    /// Number of files that are open for writing, limited by `max.open.files`. Files that are open only for reading are not
    /// counted.
    pub open_files: usize,
    /// Number of consumer positions that were reset because they were past the end of their log. Either records that were already
    /// read are lost, or the consumer was set to an offset that does not exist. After a crash, a value above 0 means that a power
    /// loss truncated a log.
    pub positions_above_log_end: u64,
    /// The progress of compaction, and anything that blocks it.
    pub compaction: CompactionStats,
    /// Statistics of [scheduled](crate::Producer::schedule_at) records.
    pub schedule: ScheduleStats,
    /// The method for syncing several files together. It is `None` in a simulation, which syncs one file at a time.
    pub sync_method: Option<SyncMethod>,
    /// How long the device takes to make records durable.
    pub syncs: SyncStats,
    /// Number of panics on background threads and in a producer's batched appends. A panic ends the current task, but not the thread. A
    /// value above 0 indicates a bug in this crate. The affected partitions reject appends with an error.
    pub background_panics: u64,
    /// The progress of the [replica](crate::manual::replica), if there is one.
    pub replica: Option<ReplicaStats>,
    /// Number of records that were [deleted or skipped](crate::manual::retention#when-records-are-missed) before the application
    /// had finished with them, since the broker was opened. A record counts once for each reader that has missed it.
    pub missed_record_count: u64,
    /// Those records by topic, group and cause, in that order. The list has the 1,000 combinations that occurred last.
    pub missed_records: Vec<MissedRecords>,
    /// The writes that `store.max.bytes` has refused, or `None` if it has refused none since the broker was opened.
    pub refused_writes: Option<RefusedWrites>,
}

// A further field needs a new call, because released clients decode exactly these.
wire_struct! {
    BrokerStats {
        topics, partitions, read_only_partitions, segments, bytes, appended_bytes, bytes_max, pinned_bytes, oldest_pin, mapped_segments,
        open_files, positions_above_log_end, compaction, schedule, sync_method, syncs, background_panics, replica;
        missed_record_count, missed_records, refused_writes
    }
    RefusedWrites { count, last_at, is_store_full, explanation }
    MissedRecords { topic, group, cause, count, last_at, last_partition, last_offsets }
    CompactionStats { runs, last_run, bytes_read, bytes_written, bytes_removed, records_removed, current, failed }
    FailedCompaction { partition, reason, uncleanable_bytes, tries }
    ScheduleStats { sent, without_topic, refused, put_off, unreadable }
    SyncStats { count, total, median, p99, max }
}
wire_enum! { SyncMethod { 0 IoUring, 1 Threads } }

impl Broker {
    /// Returns the broker's current statistics.
    ///
    /// The call visits every segment, but does not block appends. The numbers of different partitions can therefore be from
    /// slightly different moments.
    pub fn stats(&self) -> BrokerStats {
        self.engine().stats()
    }
}

impl Engine {
    pub(in crate::broker) fn stats(&self) -> BrokerStats {
        self.report_missed_records();
        let (missed_record_count, missed_records) = self.topics.layout().miss_reporter.counts();
        let usage = self.topics.disk_usage();
        let pinned = usage.deleted_space_in_use(self.clock.now());
        let mut stats = BrokerStats {
            bytes: usage.bytes(),
            appended_bytes: usage.total_appended_bytes(),
            bytes_max: usage.limit_bytes(),
            pinned_bytes: pinned.bytes,
            oldest_pin: pinned.oldest_segment_age,
            open_files: self.topics.open_file_count(),
            positions_above_log_end: self.topics.resets_past_log_end_count(),
            compaction: self.topics.compaction_stats(),
            schedule: self.schedule.stats(),
            sync_method: self.topics.sync_method().map(|(method, _)| method),
            syncs: self.topics.sync_stats(),
            background_panics: self.topics.flusher().sync_thread.panics.count()
                + self.timer.panics.count()
                + self.linger_timer.panics.count(),
            replica: self.replica.get().map(|replica| replica.stats()),
            missed_record_count,
            missed_records,
            refused_writes: self.topics.refused_writes(),
            ..BrokerStats::default()
        };
        let unreadable = self.topics.unreadable().len();
        (stats.topics, stats.partitions, stats.read_only_partitions) = (unreadable, unreadable, unreadable);
        for topic in self.topics.all() {
            stats.topics += 1;
            stats.partitions += topic.partitions().len();
            for counts in topic.partitions().iter().map(|partition| partition.log_counts()) {
                stats.read_only_partitions += usize::from(counts.is_none_or(|counts| counts.is_read_only));
                let Some(counts) = counts else { continue };
                stats.segments += counts.segments;
                stats.mapped_segments += counts.open_segments;
            }
        }
        stats
    }
}

impl fmt::Display for BrokerStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} topics, {} partitions ({} read-only), {} segments ({} mapped), {} open files, {} bytes",
            self.topics,
            self.partitions,
            self.read_only_partitions,
            self.segments,
            self.mapped_segments,
            self.open_files,
            self.bytes
        )?;
        if let Some(max) = self.bytes_max {
            write!(f, " of {max}")?;
        }
        if let Some(refused) = &self.refused_writes {
            write!(f, ", {} writes refused", refused.count)?;
        }
        if !self.compaction.failed.is_empty() {
            write!(f, ", {} partitions that cannot be compacted", self.compaction.failed.len())?;
        }
        if let Some(replica) = &self.replica {
            write!(f, ", replica {} with a lag of {:.1} s", replica.state.name(), replica.lag.as_secs_f64())?;
        }
        if self.background_panics > 0 {
            write!(f, ", {} panics in the background", self.background_panics)?;
        }
        let lost = self.schedule.without_topic + self.schedule.refused;
        if lost > 0 {
            write!(f, ", {lost} scheduled records lost")?;
        }
        if self.missed_record_count > 0 {
            write!(f, ", {} records missed", self.missed_record_count)?;
        }
        if let Some(oldest) = self.oldest_pin {
            write!(
                f,
                ", {} bytes of deleted segments still referenced by readers (the oldest for {:.1} s)",
                self.pinned_bytes,
                oldest.as_secs_f64()
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;

    use super::*;
    use crate::broker::BackgroundMode;
    use crate::client_types::ProducerRecord;
    use crate::clock::SystemClock;
    use crate::config::{BrokerConfig, ConsumerConfig, ProducerConfig, TopicConfig};
    use crate::sync::Arc;
    use crate::sys::{Faults, FaultyDisk};
    use crate::types::{Durability, TopicPartition};

    #[test]
    fn display_prints_a_one_line_summary() {
        let mut stats = BrokerStats { topics: 2, partitions: 51, segments: 60, bytes: 1000, ..Default::default() };
        let line = "2 topics, 51 partitions (0 read-only), 60 segments (0 mapped), 0 open files, 1000 bytes";
        assert_eq!(stats.to_string(), line);
        stats.bytes_max = Some(2000);
        (stats.pinned_bytes, stats.oldest_pin) = (7, Some(Duration::from_millis(1500)));
        assert_eq!(
            stats.to_string(),
            format!("{line} of 2000, 7 bytes of deleted segments still referenced by readers (the oldest for 1.5 s)")
        );
    }

    /// Starts no threads, because they would consume an injected fault, and apply retention after a full disk.
    fn open(dir: &Path) -> (Broker, Arc<Faults>) {
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        let (disk, clock) = (Arc::new(disk), Arc::new(SystemClock));
        (Broker::open_configured(dir, disk, clock, BrokerConfig::new(), BackgroundMode::Manual).unwrap(), faults)
    }

    fn config() -> TopicConfig {
        TopicConfig::new().durability(Durability::Os).internal_segment_bytes(1000).retention(None)
    }

    fn send(broker: &Broker, topic: &str, count: u8) {
        let producer = broker.producer(ProducerConfig::new().retries(0).batch_size(0)).unwrap();
        for number in 0..count {
            producer.send(ProducerRecord::new(topic, &[number; 100]).timestamp(1000)).unwrap().detach();
        }
    }

    /// Returns the size of the batches in a segment file, excluding its preallocated tail.
    fn batch_bytes(content: &[u8]) -> u64 {
        let mut end = 0;
        while let Some(length) = content.get(end + 8..end + 12).filter(|length| **length != [0; 4]) {
            end += 12 + u32::from_be_bytes(length.try_into().unwrap()) as usize;
        }
        end as u64
    }

    /// Asserts that the usage counter, the statistics and the segment files agree on the total bytes, and returns that
    /// total.
    fn assert_byte_count_matches_files(broker: &Broker, dir: &Path) -> u64 {
        let mut on_disk = 0;
        for partition in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir())
        {
            for file in std::fs::read_dir(partition).unwrap().map(|entry| entry.unwrap()) {
                let is_log = file.path().extension().is_some_and(|extension| extension == "log");
                on_disk += if is_log { batch_bytes(&std::fs::read(file.path()).unwrap()) } else { 0 };
            }
        }
        assert_eq!((broker.engine().topics.disk_usage().bytes(), broker.stats().bytes), (on_disk, on_disk));
        #[cfg(feature = "server")]
        {
            let topics = broker.engine().topics.all();
            let logs = topics.iter().flat_map(|topic| topic.partitions()).map(|partition| partition.log().unwrap());
            let rolled: usize = logs.map(|log| log.counts().segments - 1).sum();
            assert_eq!(broker.engine().topics.disk_usage().rolled_segments(), rolled);
        }
        on_disk
    }

    #[test]
    fn reported_bytes_match_log_file_sizes_after_every_operation() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, faults) = open(dir.path());
        let counted = || assert_byte_count_matches_files(&broker, dir.path());
        assert_eq!(counted(), 0);
        for topic in ["t", "u"] {
            broker.create_topic(topic, 2, config()).unwrap();
            send(&broker, topic, 100); // enough to roll segments
        }
        assert!(counted() > 20_000);
        let before = counted();
        broker.flush_manually(); // seals the rolled segments
        *faults.next_write_error.lock() = Some(io::ErrorKind::StorageFull);
        send(&broker, "t", 1);
        assert_eq!(counted(), before, "a failed append must not be counted");
        let partitions = ["t", "u"].map(|topic| broker.partition(&TopicPartition::new(topic, 0)).unwrap());
        partitions[0].delete_records(partitions[0].high_watermark().unwrap() / 2).unwrap();
        assert!(counted() < before);
        let offsets = [(TopicPartition::new("t", 0), 1.into())];
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        let before = counted();
        consumer.commit_sync_offsets(&offsets).unwrap();
        assert!(counted() > before, "internal topics must be counted");
        broker.alter_topic("t", config().retention_bytes(Some(2000))).unwrap();
        let before = counted();
        let removed = broker.enforce_retention().unwrap();
        assert!(removed > 0);
        assert_eq!(counted(), before - removed);
        broker.delete_topic("u").unwrap();
        send(&broker, "t", 3);
        counted();
        broker.create_partitions("t", 4).unwrap();
        let before = counted();
        drop((partitions, consumer));
        broker.close().unwrap();
        for is_clean in [true, false] {
            if !is_clean {
                std::fs::remove_file(dir.path().join(".kafka_cleanshutdown")).unwrap();
            }
            let (broker, _) = open(dir.path());
            assert_eq!(assert_byte_count_matches_files(&broker, dir.path()), before);
            broker.close().unwrap();
        }
    }

    #[test]
    fn reported_size_matches_log_files_after_crash_recovery() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, _) = open(dir.path());
        broker.create_topic("t", 1, config().internal_segment_bytes(1 << 20)).unwrap();
        let checkpoint = dir.path().join("t-0/thalweg-checkpoint");
        let first_checkpoint = std::fs::read(&checkpoint).unwrap();
        send(&broker, "t", 10);
        let whole = assert_byte_count_matches_files(&broker, dir.path());
        broker.close().unwrap();
        // Simulate a power cut that tore the last record. Then remove the checkpoint, so that the log is imported.
        std::fs::remove_file(dir.path().join(".kafka_cleanshutdown")).unwrap();
        std::fs::write(&checkpoint, first_checkpoint).unwrap();
        let log =
            std::fs::OpenOptions::new().write(true).open(dir.path().join("t-0/00000000000000000000.log")).unwrap();
        log.set_len(whole - 1).unwrap();
        let (broker, _) = open(dir.path());
        assert_eq!(assert_byte_count_matches_files(&broker, dir.path()), whole / 10 * 9);
        broker.close().unwrap();
        std::fs::remove_file(&checkpoint).unwrap();
        let (broker, _) = open(dir.path());
        assert_eq!(assert_byte_count_matches_files(&broker, dir.path()), whole / 10 * 9);
    }

    #[test]
    fn failed_and_missing_partitions_count_as_read_only() {
        let dir = tempfile::tempdir().unwrap();
        let (broker, faults) = open(dir.path());
        broker.create_topic("t", 3, config().durability(Durability::Fsync)).unwrap();
        *faults.next_sync_error.lock() = Some(io::ErrorKind::Other);
        let producer = broker.producer(ProducerConfig::new().enable_idempotence(false)).unwrap();
        let error = producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap().wait().unwrap_err();
        assert!(error.is_storage(), "{error}");
        let stats = broker.stats();
        assert_eq!((stats.partitions, stats.segments, stats.read_only_partitions), (3, 3, 1));
        drop(broker);
        std::fs::remove_dir_all(dir.path().join("t-1")).unwrap();
        let stats = open(dir.path()).0.stats();
        assert_eq!((stats.topics, stats.partitions, stats.segments, stats.read_only_partitions), (1, 3, 2, 1));
    }
}
