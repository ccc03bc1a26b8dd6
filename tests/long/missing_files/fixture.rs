//! A data directory that uses every feature.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use thalweg::queue::{JobBuilder, JobId, Priority, Queue, QueueConfig, Recurrence};
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, ConsumerConfig, Durability, Offset, ProducerConfig, ProducerRecord, Result,
    TopicConfig, TopicPartition,
};

const HOUR: Duration = Duration::from_secs(3600);

/// The time after which the delayed jobs, the retry and the recurring job are overdue, and their hour has ended.
pub(crate) const UNTIL_DUE: Duration = Duration::from_secs(2 * 3600);

pub(crate) const PARTITIONS: [(&str, i32); 5] =
    [("events", 0), ("events", 1), ("table", 0), ("ledger", 0), ("idle", 0)];
pub(crate) const QUEUES: [&str; 2] = ["jobs", "paused"];
pub(crate) const JOBS_TO_RUN: [&str; 8] =
    ["delayed", "delayed last", "high", "recurring", "replacement", "retrying", "waiting", "waiting last"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Close,
    /// The last changes are only in the journal, which has several files.
    PowerCut,
}

pub(crate) struct Fixture {
    dir: TempDir,
    /// The queue, the payload and the id of each job.
    pub(crate) jobs: Vec<(String, &'static str, JobId)>,
}

fn config() -> BrokerConfig {
    BrokerConfig::new().store_reserve_bytes(4096).journal_max_bytes(32 << 10)
}

pub(crate) fn send(broker: &Broker, topic: &str, partition: i32, value: &str) -> Result<Offset> {
    let producer = broker.producer(ProducerConfig::new().retries(0).max_block(Duration::ZERO))?;
    Ok(producer.send(ProducerRecord::new(topic, value).key(value).partition(partition))?.wait()?.offset)
}

impl Fixture {
    pub(crate) fn write(ending: Ending) -> Self {
        let (scratch, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker(scratch.path(), config()).unwrap();
        broker.schemas().add(b"id", "schema", &|_| Ok(())).unwrap();
        let mut fixture = Fixture { dir: tempfile::tempdir().unwrap(), jobs: Vec::new() };
        write_topics(&broker).unwrap();
        write_transactions(&broker).unwrap();
        fixture.write_jobs(&broker).unwrap();
        broker.close().unwrap();

        let disk = SimulatedDisk::new();
        let broker = disk.open_broker(scratch.path(), config()).unwrap();
        fixture.write_through_journal(&broker).unwrap();
        let survival = if ending == Ending::Close {
            broker.shutdown().map(|()| Survival::Everything).unwrap()
        } else {
            Survival::Nothing
        };
        disk.cut(&Cut { at: disk.operations(), survival, seed: 0 }).write(scratch.path(), fixture.path()).unwrap();
        assert_eq!(fixture.path().join("thalweg.journal/1").exists(), ending == Ending::PowerCut);
        fixture
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Copies the data directory into `dir`, and returns the copy's path.
    pub(crate) fn copy_to(&self, dir: &Path) -> PathBuf {
        let data = dir.join("data");
        fs::create_dir(&data).unwrap();
        for entry in super::damage::entries(self.path()) {
            let (from, to) = (self.path().join(&entry), data.join(&entry));
            if from.is_dir() { fs::create_dir(to) } else { fs::copy(from, to).map(drop) }.unwrap();
        }
        data
    }

    /// Opens a copy, `elapsed` after the fixture was written.
    pub(crate) fn open(&self, data: &Path, disk: &SimulatedDisk, elapsed: Duration) -> Result<Broker> {
        disk.clock().advance(elapsed);
        disk.open_broker(data, config())
    }

    fn push<'a>(
        &mut self,
        queue: &'a Queue,
        job: &'static str,
        options: impl FnOnce(JobBuilder<'a>) -> JobBuilder<'a>,
    ) -> Result<JobId> {
        let id = options(queue.job(job)).push().wait()?.id;
        self.jobs.push((queue.name().to_owned(), job, id));
        Ok(id)
    }

    fn write_jobs(&mut self, broker: &Broker) -> Result<()> {
        let queue = broker.queue_with("jobs", QueueConfig::new().retry_backoff(HOUR / 6).concurrency_per_key(2))?;
        let take = || queue.take(Duration::ZERO).unwrap().unwrap();
        self.push(&queue, "done", |job| job.unique_for("window", 10 * HOUR))?;
        let job = take();
        job.set_result("result")?;
        job.accept().wait()?;
        self.push(&queue, "retrying", |job| job)?;
        take().fail("timed out").wait()?;
        self.push(&queue, "dead", |job| job)?;
        take().reject("malformed").wait()?;
        queue.cancel(self.push(&queue, "cancelled", |job| job)?)?;
        queue.cancel(self.push(&queue, "cancelled while delayed", |job| job.delay(HOUR / 6))?)?;
        self.push(&queue, "waiting", |job| job.key("tenant"))?;
        self.push(&queue, "high", |job| job.priority(Priority::High))?;
        self.push(&queue, "delayed", |job| job.delay(HOUR / 6))?;
        self.push(&queue, "future", |job| job.unique("future").delay(10 * HOUR))?;
        self.push(&queue, "replaced", |job| job.replace("draft"))?;
        self.push(&queue, "replacement", |job| job.replace("draft"))?;
        queue.recurring("report", Recurrence::every(2 * HOUR), "recurring")?;
        let paused = broker.queue("paused")?;
        paused.pause()?;
        self.push(&paused, "held", |job| job)?;
        Background::of(broker).run_due();
        Ok(())
    }

    fn write_through_journal(&mut self, broker: &Broker) -> Result<()> {
        send(broker, "events", 0, "synced directly")?;
        Background::of(broker).start_journal();
        for number in 0..4 {
            send(broker, "events", number % 2, &format!("journaled {number:<500}"))?;
            Background::of(broker).flush();
        }
        let queue = broker.queue("jobs")?;
        self.push(&queue, "waiting last", |job| job)?;
        self.push(&queue, "delayed last", |job| job.delay(HOUR / 6))?;
        queue.cancel(self.push(&queue, "cancelled last", |job| job)?)?;
        broker.alter_group_offsets("readers", &[(TopicPartition::new("events", 0), 6.into())])
    }
}

/// `events-0` and the compacted `table-0` get a first, a middle and a last segment.
fn write_topics(broker: &Broker) -> Result<()> {
    let small = || TopicConfig::new().internal_segment_bytes(5000);
    broker.create_topic("events", 2, small())?;
    broker.create_topic("table", 1, small().cleanup_policy(CleanupPolicy::Compact).durability(Durability::Interval))?;
    broker.create_topic("idle", 1, TopicConfig::new().durability(Durability::Os))?;
    for (topic, values) in [("events", "abcde"), ("table", "abcdeaf")] {
        for value in values.chars() {
            send(broker, topic, 0, &format!("{value:<1000}"))?;
        }
    }
    send(broker, "events", 1, "first")?;
    send(broker, "idle", 0, "first")?;
    broker.compact_now()?;
    broker.partition(&TopicPartition::new("events", 0))?.delete_records(1)?;
    broker.alter_group_offsets(
        "readers",
        &[(TopicPartition::new("events", 0), 2.into()), (TopicPartition::new("table", 0), 7.into())],
    )
}

fn write_transactions(broker: &Broker) -> Result<()> {
    broker.create_topic("ledger", 1, TopicConfig::new())?;
    let producer = broker.producer(ProducerConfig::new().transactional_id("ledger"))?;
    producer.init_transactions()?;
    let consumer = broker.consumer(ConsumerConfig::new().group_id("ledger").enable_auto_commit(false))?;
    for (value, offset) in [("committed", 1), ("aborted", 2)] {
        producer.begin_transaction()?;
        producer.send(ProducerRecord::new("ledger", value))?.wait()?;
        producer.send_offsets_to_transaction(
            &[(TopicPartition::new("ledger", 0), offset.into())],
            &consumer.group_metadata()?,
        )?;
        if value == "committed" { producer.commit_transaction()? } else { producer.abort_transaction()? }
    }
    Ok(())
}
