//! Writes the directories that `data.rs` opens: `write OUT_DIR`. `write.sh` builds this program against commit e2b94075, with the
//! program of commit 58814e4d as the module `earlier`.
//!
//! `tests/fixtures/thalweg-e2b94075/HOW.md` describes the result.

#[expect(dead_code, reason = "it has its own main")]
mod earlier;

use std::fs;
use std::path::Path;

use earlier::{HOUR, MINUTE, START, Writer, take};
use thalweg::admin::{RepairOptions, possible_losses, repair};
use thalweg::replica::RestoreOptions;
use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig};

fn main() {
    let out = std::env::args().nth(1).unwrap();
    let out = Path::new(&out);
    closed(out);
    power_cut(out);
    killed_with_its_copies(out);
    damaged(out);
    configured(out);
}

fn config() -> BrokerConfig {
    BrokerConfig::new().store_reserve_bytes(4096)
}

fn open(data: &Path, config: BrokerConfig, time: i64, ids: String) -> Writer {
    let disk = SimulatedDisk::new();
    disk.clock().set_wall_clock(time - disk.clock().timestamp());
    fs::create_dir_all(data.parent().unwrap()).unwrap();
    let broker = disk.open_broker(data, config).unwrap();
    Writer { disk, broker, ids: ids.into() }
}

/// Writes what this release adds, and reopens the directory. With a replica, that begins its second epoch.
fn begin(data: &Path, config: BrokerConfig) -> Writer {
    let writer = open(data, config.clone(), START, String::new());
    writer.removals();
    writer.reminders();
    writer.compacted();
    writer.push(&writer.broker.queue("restores").unwrap(), "before the copy", |job| job);
    writer.broker.close().unwrap();
    open(data, config, START + 60_000, writer.ids.take())
}

fn closed(out: &Path) {
    let writer = begin(&out.join("closed/data"), config());
    let _alive = writer.fill();
    writer.describe(&out.join("closed"));
    writer.broker.close().unwrap();
}

fn power_cut(out: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let data = scratch.path().join("data");
    let writer = begin(&data, config());
    let _alive = writer.fill();
    writer.describe(&out.join("power_cut"));
    let cut = Cut { at: writer.disk.operations(), survival: Survival::Nothing, seed: 0 };
    assert!(writer.disk.cut(&cut).write(&data, out.join("power_cut/data")).unwrap());
    writer.disk.kill();
}

/// Writes `killed`, its backup and its replica, and a directory that was restored from each.
fn killed_with_its_copies(out: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let with_replica = config().replica_url(scratch.path());
    let writer = begin(&out.join("killed/data"), with_replica.clone());
    writer.broker.replica().unwrap().flush(MINUTE).unwrap();
    let _alive = writer.fill();
    writer.broker.replica().unwrap().flush(MINUTE).unwrap();
    fs::create_dir(out.join("backup")).unwrap();
    writer.broker.checkpoint(out.join("backup/data")).unwrap();
    writer.push(&writer.broker.queue("restores").unwrap(), "after the copy", |job| job);
    for name in ["killed", "backup", "replica", "restored_backup", "restored_replica"] {
        writer.describe(&out.join(name));
    }
    writer.disk.kill();

    copy(scratch.path(), &out.join("replica/replica"));
    copy(&out.join("backup/data"), &out.join("restored_backup/data"));
    let disk = SimulatedDisk::new();
    disk.clock().set_wall_clock(writer.disk.clock().timestamp() - disk.clock().timestamp());
    let replica = disk.open_replica(&with_replica).unwrap();
    replica.restore(out.join("restored_replica/data"), &RestoreOptions::new()).unwrap();
    let points = replica.points().unwrap().into_iter().map(|it| format!("{}\t{}\t{}\n", it.time, it.epoch, it.number));
    fs::write(out.join("replica/points.tsv"), points.collect::<String>()).unwrap();

    for dir in ["restored_backup", "restored_replica"].map(|name| out.join(name)) {
        let restored = open(&dir.join("data"), config(), disk.clock().timestamp(), writer.ids.borrow().clone());
        restored.push(&restored.broker.queue("restores").unwrap(), "after the restore", |job| job);
        restored.describe(&dir);
        restored.broker.close().unwrap();
    }
}

/// Writes a small directory whose journal was deleted after a kill, and in which a repair has dropped a corrupt job.
fn damaged(out: &Path) {
    let data = out.join("damaged/data");
    let writer = open(&data, config(), START, String::new());
    let queue = writer.broker.queue("jobs").unwrap();
    Background::of(&writer.broker).start_journal();
    for job in ["first", "corrupt", "last"] {
        writer.push(&queue, job, |job| job);
    }
    writer.describe(&out.join("damaged"));
    writer.disk.kill();
    drop((queue, writer));
    fs::remove_dir_all(data.join("thalweg.journal")).unwrap();
    open(&data, config(), START + 60_000, String::new()).broker.close().unwrap();
    assert_eq!(possible_losses(&data).unwrap().len(), 1);

    let segment = data.join("jobs-0/00000000000000000000.log");
    let mut bytes = fs::read(&segment).unwrap();
    let position = bytes.windows(7).position(|bytes| bytes == b"corrupt").unwrap();
    bytes[position] ^= 1;
    fs::write(&segment, bytes).unwrap();
    repair(&data, &RepairOptions::new().drop_damaged(true)).unwrap();
    assert!(data.join("thalweg.dropped-jobs").exists());
}

/// Uses the real disk, because a simulated broker does not write `thalweg.settings`.
fn configured(out: &Path) {
    fs::create_dir(out.join("configured")).unwrap();
    let config = config().store_max_bytes(Some(1 << 30)).replica_interval(MINUTE);
    Broker::open_with(out.join("configured/data"), config).unwrap().close().unwrap();
    assert!(out.join("configured/data/thalweg.settings").exists());
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

impl Writer {
    fn describe(&self, dir: &Path) {
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join("time.txt"), format!("{}\n", self.disk.clock().timestamp())).unwrap();
        fs::write(dir.join("jobs.tsv"), &*self.ids.borrow()).unwrap();
    }

    fn removals(&self) {
        let queue = self.broker.queue("purged").unwrap();
        self.push(&queue, "dead before the purge", |job| job);
        take(&queue, "dead before the purge").reject("malformed").wait().unwrap();
        self.push(&queue, "purged", |job| job.unique("purged"));
        self.push(&queue, "purged from the schedule", |job| job.delay(3 * HOUR));
        assert_eq!(queue.purge().unwrap(), 2);
        let context = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        self.push(&queue, "after the purge", |job| job.traceparent(context));

        for name in ["deleted", "recreated"] {
            let queue = self.broker.queue(name).unwrap();
            self.push(&queue, &format!("in {name}"), |job| job.unique("key"));
            self.push(&queue, &format!("scheduled in {name}"), |job| job.delay(3 * HOUR));
            queue.pause().unwrap();
            drop(queue);
            self.broker.delete_queue(name).unwrap();
        }
        self.push(&self.broker.queue("recreated").unwrap(), "after the deletion", |job| job);
    }

    /// The records are due about two hours after the fixtures are finished. Their ids go to `jobs.tsv` too.
    fn reminders(&self) {
        self.broker.create_topic("reminders", 2, TopicConfig::new().retention(None)).unwrap();
        let producer = self.broker.producer(ProducerConfig::new()).unwrap();
        for value in ["reminder", "cancelled reminder", "reminder to cancel"] {
            let record = ProducerRecord::new("reminders", value).partition(1).key("key").header("trace", Some("7"));
            let id = producer.schedule(record, START + 3 * 3_600_000).unwrap().wait().unwrap();
            *self.ids.borrow_mut() += &format!("{value}\t{id}\n");
            if value == "cancelled reminder" {
                assert!(self.broker.cancel_scheduled(id).unwrap());
            }
        }
    }

    /// The record at offset `n` has the key `n % 3` and the value `n`.
    fn compacted(&self) {
        let settings = [("cleanup.policy", "compact"), ("internal.segment.bytes", "256")];
        self.broker.create_topic("compacted", 1, TopicConfig::from_properties(settings).unwrap()).unwrap();
        for number in 0..15 {
            self.send(ProducerRecord::new("compacted", &number.to_string()).key(&(number % 3).to_string()));
            if number == 9 {
                self.broker.compact_now().unwrap();
            }
        }
    }
}
