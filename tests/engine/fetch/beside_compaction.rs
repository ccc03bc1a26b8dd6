//! Fetches of many segments, which compaction replaces meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::config::CleanupPolicy;
use thalweg::scheduler::thread;
use thalweg::simulation::{OperationKind, SimulatedDisk};
use thalweg::{BrokerConfig, FetchOptions, IsolationLevel, ProducerConfig, ProducerRecord, ReadMode};

use crate::support::{TestDir, before_each_operation, in_virtual_time, no_fsync, tp};

const KEYS: usize = 200;
const READ_TIME: Duration = Duration::from_millis(1);
const COMPACTION_INTERVAL: Duration = Duration::from_millis(20);
const COMPACTIONS_MAX: usize = 40;

#[test]
fn slow_fetch_returns_while_compaction_continues() {
    for level in [IsolationLevel::ReadCommitted, IsolationLevel::ReadUncommitted] {
        in_virtual_time(move || fetch_beside_compaction(level));
    }
}

fn fetch_beside_compaction(level: IsolationLevel) {
    let disk = SimulatedDisk::new();
    let store = TestDir::new();
    let config = BrokerConfig::new().read_mode(ReadMode::Pread);
    let broker = disk.open_broker_with_threads(store.dir.path(), config).unwrap();
    broker
        .create_topic("t", 1, no_fsync().cleanup_policy(CleanupPolicy::Compact).internal_segment_bytes(1024))
        .unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("writer")).unwrap();
    producer.init_transactions().unwrap();
    let commit = |keys: &[usize]| {
        producer.begin_transaction().unwrap();
        for key in keys {
            producer.send(ProducerRecord::new("t", &[7; 400]).key(&key.to_string())).unwrap().wait().unwrap();
        }
        producer.commit_transaction().unwrap();
    };
    commit(&Vec::from_iter(0..KEYS));

    let reader = std::thread::current().id();
    before_each_operation(&disk, move |attempt| {
        if attempt.kind == OperationKind::Read && std::thread::current().id() == reader {
            thread::sleep(READ_TIME);
        }
    });
    let has_returned = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for round in 0..COMPACTIONS_MAX {
                // The last two records close the segment with the first two, which supersede records at both ends of the log.
                commit(&[2 + round, KEYS - 1 - round, KEYS, KEYS]);
                broker.compact_now().unwrap();
                thread::sleep(COMPACTION_INTERVAL);
                if has_returned.load(Ordering::Relaxed) {
                    return;
                }
            }
            panic!("the fetch at {level:?} has not returned after {COMPACTIONS_MAX} compactions");
        });
        let fetched = broker.partition(&tp(0)).unwrap().fetch(0, &FetchOptions::new().isolation_level(level));
        has_returned.store(true, Ordering::Relaxed);
        let records = fetched.unwrap().decode(true).unwrap();
        assert_eq!(Vec::from_iter(records.iter().take(2).map(|record| record.offset())), [0, 1]);
    });
}
