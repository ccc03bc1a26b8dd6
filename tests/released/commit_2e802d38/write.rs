//! Writes the directory that `spool.rs` opens: `write OUT_DIR`. `write.sh` builds this program against commit 2e802d38.

use std::fs;
use std::path::Path;
use std::time::Duration;

use thalweg::simulation::SimulatedDisk;
use thalweg::{BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn main() {
    let out = Path::new(&std::env::args().nth(1).unwrap()).join("spool");
    fs::create_dir_all(&out).unwrap();
    let disk = SimulatedDisk::new();
    let broker = disk.open_broker(out.join("data"), BrokerConfig::new().store_reserve_bytes(4096)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    for topic in ["spool", "untracked"] {
        broker.create_topic(topic, 1, TopicConfig::new().retention(Some(DAY))).unwrap();
        for offset in 0..10 {
            producer.send(ProducerRecord::new(topic, &[offset])).unwrap().wait().unwrap();
        }
    }
    broker.partition(&TopicPartition::new("spool", 0)).unwrap().delete_records(4).unwrap();
    fs::write(out.join("time.txt"), format!("{}\n", disk.clock().timestamp())).unwrap();
    broker.close().unwrap();
    assert!(out.join("data/spool-0/thalweg-spool").exists());
}
