//! A directory of a release, opened on a simulated clock so that no result depends on today's date.

use std::time::Duration;

use thalweg::consumer::ConsumedRecord;
use thalweg::queue::{Delivery, Queue};
use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, IsolationLevel, Timestamp, TopicPartition};

use crate::archive::Archive;

/// A copy of a fixture, opened five minutes after it was written. Time passes only in `advance`.
pub(crate) struct Opened {
    pub(crate) broker: Broker,
    disk: SimulatedDisk,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) archive: Archive<'static>,
    pub(crate) name: &'static str,
    pub(crate) written_at: Timestamp,
}

impl Opened {
    pub(crate) fn new(archive: Archive<'static>) -> Self {
        Opened::with(archive, archive.data(), BrokerConfig::new())
    }

    /// Opens `dir`, whose contents come from `archive`.
    pub(crate) fn with(archive: Archive<'static>, dir: tempfile::TempDir, config: BrokerConfig) -> Self {
        let written_at: Timestamp = archive.read("time.txt").trim().parse().unwrap();
        let disk = SimulatedDisk::new();
        disk.clock().set_wall_clock(written_at + 5 * 60_000 - disk.clock().timestamp());
        let broker = disk.open_broker(dir.path(), config).unwrap();
        Opened { broker, disk, dir, archive, name: archive.name, written_at }
    }

    /// Lets time pass, and runs the background work that is due.
    pub(crate) fn advance(&self, time: Duration) {
        self.disk.clock().advance(time);
        for _ in 0..10 {
            Background::of(&self.broker).run_timers();
            Background::of(&self.broker).flush();
            self.disk.clock().advance(Duration::from_secs(1));
        }
    }

    pub(crate) fn reopen(mut self) -> Self {
        self.broker.close().unwrap();
        self.broker = self.disk.open_broker(self.dir.path(), BrokerConfig::new()).unwrap();
        self
    }

    pub(crate) fn records(&self, topic: &str, partition: i32, level: IsolationLevel) -> Vec<ConsumedRecord> {
        let mut consumer = self.broker.consumer(thalweg::ConsumerConfig::new().isolation_level(level)).unwrap();
        let partitions = [TopicPartition::new(topic, partition)];
        consumer.assign(&partitions).unwrap();
        consumer.seek_to_beginning(&partitions).unwrap();
        let mut records = Vec::new();
        for _ in 0..5 {
            records.extend(consumer.poll(Duration::from_millis(10)).unwrap().iter().map(ConsumedRecord::from));
        }
        records
    }

    pub(crate) fn committed(&self, group: &str) -> Option<i64> {
        Some(self.broker.group(group).unwrap().offsets[0].committed.as_ref()?.offset())
    }
}

/// Takes all jobs that can run now, sorted by their text.
pub(crate) fn take_all(queue: &Queue) -> Vec<Delivery> {
    let mut jobs: Vec<_> = std::iter::from_fn(|| queue.take(Duration::from_millis(10)).unwrap()).collect();
    jobs.sort_by(|a, b| a.value().cmp(b.value()));
    jobs
}

/// Completes all jobs that can run now. Returns each as `text/delivery count`.
pub(crate) fn complete(queue: &Queue) -> Vec<String> {
    let complete = |job: Delivery| {
        let shown = format!("{}/{}", job.text(), job.delivery_count());
        job.accept().wait().unwrap();
        shown
    };
    take_all(queue).into_iter().map(complete).collect()
}

pub(crate) fn values<'a>(records: impl IntoIterator<Item = &'a ConsumedRecord>) -> Vec<&'a str> {
    records.into_iter().map(|record| str::from_utf8(record.value.as_deref().unwrap_or_default()).unwrap()).collect()
}
