//! Writes the directories that `data.rs` opens: `write OUT_DIR`. `write.sh` builds this program against commit 58814e4d.
//!
//! `tests/fixtures/thalweg-58814e4d/HOW.md` describes the result. The program of commit e2b94075 uses `Writer` too.

use std::any::Any;
use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::queue::{Delivery, JobBuilder, JobId, MissedRuns, Priority, Queue, QueueConfig, Recurrence};
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// 2026-01-05 11:00 UTC, a Monday. The fixtures are finished an hour later.
pub(crate) const START: i64 = 1_767_610_800_000;

/// 2200-01-01 00:00 UTC.
const FAR_FUTURE: i64 = 7_258_118_400_000;

/// Deliveries and producers that are still alive when the broker stops.
type Alive = Box<dyn Any>;

pub(crate) struct Writer {
    pub(crate) disk: SimulatedDisk,
    pub(crate) broker: Broker,
    /// The lines of `jobs.tsv`.
    pub(crate) ids: RefCell<String>,
}

fn main() {
    let out = std::env::args().nth(1).unwrap();
    for name in ["closed", "killed", "power_cut"] {
        let (out, scratch) = (Path::new(&out).join(name), tempfile::tempdir().unwrap());
        let data = if name == "power_cut" { scratch.path() } else { &out }.join("data");
        fs::create_dir_all(&out).unwrap();
        let disk = SimulatedDisk::new();
        disk.clock().set_wall_clock(START - disk.clock().timestamp());
        let broker = disk.open_broker(&data, BrokerConfig::new().store_reserve_bytes(4096)).unwrap();
        let writer = Writer { disk, broker, ids: RefCell::default() };
        let alive = writer.fill();

        let Writer { disk, broker, ids } = writer;
        fs::write(out.join("time.txt"), format!("{}\n", disk.clock().timestamp())).unwrap();
        fs::write(out.join("jobs.tsv"), ids.take()).unwrap();
        if name == "power_cut" {
            let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
            assert!(disk.cut(&cut).write(&data, out.join("data")).unwrap());
        }
        if name == "closed" {
            broker.close().unwrap();
        } else {
            disk.kill();
        }
        drop(alive);
        fs::write(out.join("entries.txt"), list(&out.join("data"), "./")).unwrap();
    }
}

/// Lists the files and directories below `root`, with a slash after each directory.
fn list(root: &Path, dir: &str) -> String {
    let mut entries: Vec<_> = fs::read_dir(root.join(dir)).unwrap().map(Result::unwrap).collect();
    entries.sort_by_key(fs::DirEntry::file_name);
    let line = |entry: &fs::DirEntry| {
        let path = format!("{dir}{}", entry.file_name().display());
        if entry.path().is_dir() { list(root, &format!("{path}/")) } else { format!("{path}\n") }
    };
    format!("{dir}\n{}", entries.iter().map(line).collect::<String>())
}

pub(crate) fn take(queue: &Queue, expected: &str) -> Delivery {
    let job = queue.take(Duration::from_millis(10)).unwrap().expect(expected);
    assert_eq!(job.text(), expected);
    job
}

impl Writer {
    pub(crate) fn fill(&self) -> Vec<Alive> {
        self.recurring();
        let states = self.states();
        self.unique();
        self.priorities();
        self.topics();
        let running = take(&states, "running");
        let paused = self.broker.queue("paused").unwrap();
        self.push(&paused, "held", |job| job);
        let transactions = self.transactions();

        // After a power cut, only the journal has what follows.
        Background::of(&self.broker).start_journal();
        paused.pause().unwrap();
        let job = take(&states, "done last");
        job.set_result("last result").unwrap();
        job.accept().wait().unwrap();
        self.push(&states, "waiting", |job| job.key("key").header("trace", "7"));
        states.cancel(self.push(&states, "cancelled last", |job| job)).unwrap();
        self.push(&states, "scheduled", |job| job.delay(2 * HOUR));
        for (partition, value) in [(0, "journaled 0"), (1, "journaled 1"), (0, "journaled 2")] {
            self.send(ProducerRecord::new("events", value).partition(partition));
        }
        self.broker.alter_group_offsets("readers", &[(TopicPartition::new("events", 0), 4.into())]).unwrap();
        vec![Box::new((running, states)), transactions]
    }

    fn advance(&self, time: Duration) {
        self.disk.clock().advance(time);
        Background::of(&self.broker).run_due();
    }

    pub(crate) fn send(&self, record: ProducerRecord<'_>) {
        self.broker.producer(ProducerConfig::new()).unwrap().send(record).unwrap().wait().unwrap();
    }

    pub(crate) fn push<'a>(
        &self,
        queue: &'a Queue,
        job: &str,
        options: impl FnOnce(JobBuilder<'a>) -> JobBuilder<'a>,
    ) -> JobId {
        let id = options(queue.job(job)).push().wait().unwrap().id;
        *self.ids.borrow_mut() += &format!("{job}\t{id}\n");
        id
    }

    /// Lets the fixtures' hour pass, in which `hourly` pushes its first job.
    fn recurring(&self) {
        let queue = self.broker.queue("recurring").unwrap();
        let hourly = Recurrence::every(HOUR).missed_runs(MissedRuns::UpTo(2)).allow_overlap().priority(Priority::High);
        queue.recurring("hourly", hourly, "tick").unwrap();
        queue.cron("digest", "0 7 * * MON-FRI", "Europe/Berlin", "digest").unwrap();
        for name in ["paused", "removed"] {
            queue.recurring(name, Recurrence::every(MINUTE).missed_runs(MissedRuns::Skip), name).unwrap();
        }
        queue.pause_recurring("paused").unwrap();
        assert!(queue.remove_recurring("removed").unwrap());
        self.advance(HOUR + Duration::from_secs(1));
        *self.ids.borrow_mut() += &format!("tick\t{}\n", queue.unfinished_jobs(1).unwrap()[0].id);
    }

    fn states(&self) -> Queue {
        let config = QueueConfig::new().max_attempts(7).retry_backoff(HOUR).outcome_retention(20 * DAY);
        let queue = self.broker.queue_with("states", config).unwrap();
        self.push(&queue, "done after a delay", |job| job.delay(Duration::from_secs(1)));
        self.advance(Duration::from_secs(2));
        for job in ["done", "done with a result", "retrying", "dead", "cancelled", "running", "done last"] {
            let id = self.push(&queue, job, |job| job);
            if job == "cancelled" {
                queue.cancel(id).unwrap();
            }
        }
        take(&queue, "done after a delay").accept().wait().unwrap();
        take(&queue, "done").accept().wait().unwrap();
        let job = take(&queue, "done with a result");
        job.set_result([0xff, 0]).unwrap();
        job.accept().wait().unwrap();
        take(&queue, "retrying").fail("timed out").wait().unwrap();
        take(&queue, "dead").reject("malformed").wait().unwrap();
        self.push(&queue, "far future", |job| job.at(FAR_FUTURE));
        queue.cancel(self.push(&queue, "cancelled in the schedule", |job| job.delay(2 * HOUR))).unwrap();
        self.advance(Duration::from_secs(1));
        queue
    }

    fn unique(&self) {
        let queue = self.broker.queue("unique").unwrap();
        self.push(&queue, "freed", |job| job.unique("freed"));
        self.push(&queue, "in its window", |job| job.unique_for("window", 3 * HOUR));
        self.push(&queue, "redriven", |job| job.unique("redriven"));
        take(&queue, "freed").accept().wait().unwrap();
        take(&queue, "in its window").accept().wait().unwrap();
        take(&queue, "redriven").reject("try again").wait().unwrap();
        self.advance(Duration::from_secs(1));
        assert_eq!(self.broker.redrive("unique", |_| true, None).unwrap().sent, 1);
        self.push(&queue, "holder", |job| job.unique("held"));
        self.push(&queue, "scheduled holder", |job| job.unique("later").delay(2 * HOUR));
        self.push(&queue, "replaced", |job| job.replace("debounce"));
        self.push(&queue, "replacement", |job| job.replace("debounce"));
    }

    fn priorities(&self) {
        let queue = self.broker.queue_with("priorities", QueueConfig::new().concurrency_per_key(2)).unwrap();
        for (job, priority) in [("low", Priority::Low), ("normal", Priority::Normal), ("high", Priority::High)] {
            self.push(&queue, job, |job| job.priority(priority).key("tenant"));
        }
    }

    /// The first record of `events-0` is deleted. `max.message.bytes` is set explicitly, to its default.
    fn topics(&self) {
        self.broker.create_topic("events", 2, TopicConfig::new().retention(None).max_message_bytes(1_048_588)).unwrap();
        for value in ["deleted", "synced 1", "synced 2"] {
            self.send(ProducerRecord::new("events", value).partition(0));
        }
        let partition = TopicPartition::new("events", 0);
        self.broker.partition(&partition).unwrap().delete_records(1).unwrap();
        self.broker.alter_group_offsets("readers", &[(partition, 2.into())]).unwrap();
    }

    /// The topic, the transactional id and the group are all called `ledger`.
    fn transactions(&self) -> Alive {
        self.broker.create_topic("ledger", 1, TopicConfig::new().retention(None)).unwrap();
        let producer = self.broker.producer(ProducerConfig::new().transactional_id("ledger")).unwrap();
        producer.init_transactions().unwrap();
        let consumer =
            self.broker.consumer(ConsumerConfig::new().group_id("ledger").enable_auto_commit(false)).unwrap();
        for (value, offset) in [("aborted", 1), ("committed", 2), ("open", 3)] {
            producer.begin_transaction().unwrap();
            producer.send(ProducerRecord::new("ledger", value)).unwrap().wait().unwrap();
            let offsets = [(TopicPartition::new("ledger", 0), offset.into())];
            producer.send_offsets_to_transaction(&offsets, &consumer.group_metadata().unwrap()).unwrap();
            match value {
                "committed" => producer.commit_transaction().unwrap(),
                "aborted" => producer.abort_transaction().unwrap(),
                _ => {}
            }
        }
        self.send(ProducerRecord::new("ledger", "plain"));
        Box::new(producer)
    }
}
