//! The preallocated tail of the active segment, as concurrent readers and backups see it.

use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::simulation::{Background, Fault, OperationKind, SimulatedDisk};
use thalweg::{
    Broker, BrokerConfig, Durability, FetchOptions, ProducerConfig, ProducerRecord, ReadOnlyBroker, Severity,
    TopicConfig, verify,
};

use crate::search_size::search_size;
use crate::support::{Random, SimulatedBroker, TestDir, Watchdog, all_values, send_each, tp, values_by_offset};

/// A read-only broker follows the log while the writer extends and truncates the preallocated tail.
#[test]
fn concurrent_reader_never_sees_preallocated_tail() {
    let count = search_size(40, 150);
    for preallocate in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let config = TopicConfig::new().preallocate(preallocate).internal_segment_bytes(300_000);
        broker.create_topic("t", 1, config.max_message_bytes(250_000)).unwrap();
        let producer = broker.producer(ProducerConfig::new().retries(0).batch_size(250_000)).unwrap();
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                let reader = ReadOnlyBroker::open(dir.path()).unwrap();
                let partition = reader.partition(&tp(0)).unwrap();
                let mut next = 0;
                let mut last = false;
                loop {
                    let fetched = partition.fetch(next, &FetchOptions::new()).unwrap();
                    for record in fetched.decode(true).unwrap().iter() {
                        assert_eq!(record.offset(), next);
                        next += 1;
                    }
                    let end = partition.high_watermark().unwrap();
                    assert!(end >= next);
                    if last && end == next {
                        return next;
                    }
                    last = stop.load(Ordering::Relaxed);
                }
            });
            let mut random = Random(7);
            for _ in 0..count {
                let _watchdog = Watchdog::new("an append beside a read-only broker");
                let value = vec![b'x'; [20, 3000, 100_000, 240_000][random.below(4)]];
                producer.send(ProducerRecord::new("t", &value)).unwrap().wait().unwrap();
            }
            let _watchdog = Watchdog::new("a read-only broker that reads to the end");
            stop.store(true, Ordering::Relaxed);
            assert_eq!(reader.join().unwrap(), count);
        });
        let backup = dir.path().with_extension("backup");
        broker.checkpoint(&backup).unwrap();
        assert!(verify(&backup).unwrap().worst() < Some(Severity::Warning), "{}", verify(&backup).unwrap());
        let copy = Broker::open(&backup).unwrap();
        assert_eq!(values_by_offset(&copy.partition(&tp(0)).unwrap()).len() as i64, count);
        drop(copy);
        std::fs::remove_dir_all(&backup).unwrap();
    }
}

#[test]
fn tail_that_a_killed_process_has_trimmed_does_not_return_after_a_power_cut() {
    let topic = TopicConfig::new().durability(Durability::Interval).preallocate(true).internal_segment_bytes(4096);
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    disk.shrink_background_sizes();
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, topic).unwrap();
    let value = "x".repeat(3000);
    send_each(&broker, [&*value]);
    Background::of(&broker).tick(); // writes a checkpoint that covers the whole segment
    send_each(&broker, [&*value]);
    let held = disk.hold_syncs();
    std::thread::scope(|scope| {
        scope.spawn(|| Background::of(&broker).flush());
        held.wait_for(1);
        disk.kill();
        drop(held);
    });
    disk.kill_broker(broker);

    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    Background::of(&broker).flush();
    Background::of(&broker).tick();
    let after = SimulatedBroker { broker, disk, store }.after_power_cut();
    let first = after.store.dir.path().join("t-0/00000000000000000000.log");
    assert!((3000..3200).contains(&std::fs::metadata(first).unwrap().len()));
}

/// A read-only broker delivers and maps a batch as soon as it is complete, so the writer must not remove it.
#[test]
fn batch_that_a_failed_write_has_completed_stays_in_the_log() {
    const EIO: i32 = 5;
    const ENOMEM: i32 = 12;
    const ENOSPC: i32 = 28;
    const BATCH_BYTES: usize = 69;
    // The last byte is the count of headers, which the zeros of the tail supply.
    for (errno, missing) in
        [ENOSPC, ENOMEM, EIO].into_iter().flat_map(|errno| [0, 1, 2].map(|missing| (errno, missing)))
    {
        let SimulatedBroker { broker, disk, store } = SimulatedBroker::with_topic(1, TopicConfig::new());
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        let send = |value: &str| producer.send(ProducerRecord::new("t", value)).and_then(thalweg::Ack::wait).is_ok();
        assert!(send("a"));
        disk.fail(Fault::of(OperationKind::Write).errno(errno).written(BATCH_BYTES - missing).for_ever());
        let is_acknowledged = send("b");
        disk.heal();
        let outcomes = (is_acknowledged, send("c"));
        _ = broker.close();
        let stored = all_values(&disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap()).concat();
        let expected = match (errno, missing) {
            (_, 2) => ((false, true), "ac"),
            (EIO, _) => ((false, false), "ab"),
            _ => ((true, true), "abc"),
        };
        assert_eq!((outcomes, str::from_utf8(&stored).unwrap()), expected, "errno {errno}, {missing} bytes missing");
    }
}
