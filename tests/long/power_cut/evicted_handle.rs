//! Eviction of a file handle with unsynced data. If writeback then fails and another process consumes the error, a
//! later sync through a new handle would wrongly succeed. The data must therefore be synced before the handle is
//! closed.

use std::time::Duration;

use thalweg::simulation::{Background, Cut, SimulatedDisk, Survival, SyncPoint};
use thalweg::{BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

/// Returns whether an acknowledged record survives a power cut after its file handle was evicted and writeback failed.
fn survives(skipped_sync: Option<SyncPoint>) -> bool {
    let dir = crate::temp_dir();
    let (data, after) = (dir.path().join("data"), dir.path().join("after"));
    let disk = SimulatedDisk::new();
    if let Some(point) = skipped_sync {
        disk.switch_off(point);
    }
    let broker = disk.open_broker(&data, BrokerConfig::new().max_open_files(Some(1))).unwrap();
    broker.create_topic("t", 4, TopicConfig::new()).unwrap();
    // A waiter syncs all pending records of its producer, so the first partition has its own.
    let producers = [0, 1].map(|_| broker.producer(ProducerConfig::new()).unwrap());
    let send = |partition| {
        producers[usize::from(partition > 0)].send(ProducerRecord::new("t", "v").partition(partition)).unwrap()
    };
    let evicted = disk.count(SyncPoint::EvictedSegment);
    let ack = send(0);
    disk.clock().advance(Duration::from_secs(1));
    Background::of(&broker).run_timers(); // writes the batch
    for partition in [1, 2, 3, 1, 2, 3] {
        send(partition).wait().unwrap();
    }
    assert!(disk.count(SyncPoint::EvictedSegment) > evicted, "the file handle was not evicted");
    let file = data.join("t-0/00000000000000000000.log");
    disk.fail_writeback(&file).unwrap();
    disk.sync_elsewhere(&file).unwrap_err();
    ack.wait().unwrap();
    let cut = Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 };
    disk.cut(&cut).write(&data, &after).unwrap();
    let broker = SimulatedDisk::new().open_broker(&after, BrokerConfig::new()).unwrap();
    broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap() == 1
}

#[test]
fn segment_file_evicted_from_handle_cache_is_synced_before_it_is_closed() {
    assert!(survives(None));
    assert!(!survives(Some(SyncPoint::EvictedSegment)), "omitting the sync on eviction should lose the record");
}
