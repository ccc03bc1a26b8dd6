//! Writes directories in the states that only releases up to 0.1.6 have. It runs in a copy of commit a97eaebf; see `write.sh`.
//!
//! Each directory has a topic `t` in mode `Os`, whose record at offset n is `value(n)`.

use std::fs;
use std::path::{Path, PathBuf};

use thalweg::simulation::{Background, Fault, OperationKind, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

const SMALL: usize = 100;
const LARGE: usize = 100_000;

fn open(disk: &SimulatedDisk, dir: &Path) -> Broker {
    let broker = disk.open_broker(dir, BrokerConfig::new().store_reserve_bytes(4096)).unwrap();
    broker.create_topic_if_missing("t", 1, TopicConfig::new().durability(Durability::Os).retention(None)).unwrap();
    broker
}

/// Sends `count` records of `len` bytes, each of which is the record's offset. Returns whether all were acknowledged.
fn send(broker: &Broker, count: usize, len: usize) -> bool {
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    let producer = broker.producer(ProducerConfig::new().enable_idempotence(false)).unwrap();
    (0..count).all(|_| {
        let value = vec![partition.log_end().unwrap() as u8; len];
        producer.send(ProducerRecord::new("t", &value)).and_then(|ack| ack.wait()).is_ok()
    })
}

/// The index files lag behind the first segment, and the second process has rolled because it had not verified that segment.
fn unverified(dir: &Path) {
    let disk = SimulatedDisk::new();
    for (count, len) in [(200, LARGE), (3, SMALL)] {
        let broker = open(&disk, dir);
        assert!(send(&broker, count, len));
        disk.kill_broker(broker);
    }
    assert!(dir.join("t-0/00000000000000000000.index").exists() && dir.join("t-0/00000000000000000200.log").exists());
}

/// The verification was about to replace a segment that the device had lost.
fn inherited(dir: &Path) {
    let disk = SimulatedDisk::new();
    let broker = open(&disk, dir);
    assert!(send(&broker, 20, SMALL));
    disk.kill_broker(broker);
    let broker = open(&disk, dir);
    disk.fail_writeback(dir.join("t-0/00000000000000000000.log")).unwrap();
    disk.fail(Fault::of(OperationKind::Rename).for_ever());
    disk.fail(Fault::of(OperationKind::Remove).for_ever());
    Background::of(&broker).flush();
    disk.kill_broker(broker);
    assert!(dir.join("t-0/thalweg-inherited.tmp").exists());
}

/// A copy has replaced a hard-linked segment, and the sync of the directory has failed.
fn unsharing(dir: &Path) {
    let broker = open(&SimulatedDisk::new(), dir);
    assert!(send(&broker, 20, SMALL));
    broker.close().unwrap();
    let link = dir.with_file_name("link");
    fs::hard_link(dir.join("t-0/00000000000000000000.log"), &link).unwrap();
    let disk = SimulatedDisk::new();
    let broker = open(&disk, dir);
    disk.fail(Fault::of(OperationKind::SyncDir));
    assert!(!send(&broker, 1, SMALL));
    broker.close().unwrap();
    fs::remove_file(link).unwrap();
    assert!(dir.join("t-0/thalweg-unsharing.tmp").exists() && dir.join(".kafka_cleanshutdown").exists());
}

/// The segment ends in the zeros of a guarded map.
fn guarded(dir: &Path) {
    let disk = SimulatedDisk::new();
    disk.enable_guarded_write_maps();
    let broker = open(&disk, dir);
    assert!(send(&broker, 100, SMALL));
    disk.kill_broker(broker);
    assert!(disk.history().iter().any(|operation| operation.to_string().contains("store")));
}

fn main() {
    let out = PathBuf::from(std::env::args().nth(1).unwrap()).join("interrupted");
    fs::create_dir_all(&out).unwrap();
    unverified(&out.join("unverified"));
    inherited(&out.join("inherited"));
    unsharing(&out.join("unsharing"));
    guarded(&out.join("guarded"));
}
