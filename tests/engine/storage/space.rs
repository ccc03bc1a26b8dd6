//! Data that the settings or the application have given up never keeps a record out, with the default size of segments.

use std::time::Duration;

use thalweg::IsolationLevel::{ReadCommitted, ReadUncommitted};
use thalweg::scheduler::thread;
use thalweg::simulation::SimulatedDisk;
use thalweg::{
    Broker, BrokerConfig, CleanupPolicy, ErrorKind, FetchOptions, ProducerConfig, ProducerRecord, StoreFullPolicy,
    TopicConfig, verify,
};

use crate::support::{
    HOUR, SimulatedBroker, TestDir, all_values, consumer, in_virtual_time, no_fsync, poll_values, producer, send_each,
    skip_without_mmap, tp,
};

const MIB: u64 = 1 << 20;
const LINE: [u8; 10_000] = [b'x'; 10_000];

fn limited(bytes: u64, policy: StoreFullPolicy, partitions: i32, topic: TopicConfig) -> SimulatedBroker {
    let simulated = SimulatedBroker::new(BrokerConfig::new().store_max_bytes(Some(bytes)).store_full_policy(policy));
    simulated.broker.create_topic("t", partitions, topic).unwrap();
    simulated
}

fn send_lines(broker: &Broker, count: usize) {
    send_each(broker, std::iter::repeat_n(&LINE, count));
}

#[test]
fn spool_that_deletes_its_shipped_lines_neither_refuses_nor_drops_any() {
    for (policy, partitions) in
        [(StoreFullPolicy::Refuse, 1), (StoreFullPolicy::DropOldest, 1), (StoreFullPolicy::Refuse, 16)]
    {
        let SimulatedBroker { broker, store: _store, .. } = limited(MIB, policy, partitions, no_fsync());
        let (producer, mut shipped) = (producer(&broker), 0);
        for round in 0..320 / i64::from(partitions) {
            for number in 0..partitions {
                producer.send(ProducerRecord::new("t", &LINE).partition(number)).unwrap().wait().unwrap();
                let log = broker.partition(&tp(number)).unwrap();
                assert_eq!(log.log_start().unwrap(), shipped, "{policy:?} has dropped a line");
                log.delete_records(round).unwrap();
            }
            shipped = round;
        }
        assert_eq!(all_values(&broker), [LINE]);
    }
}

#[test]
fn full_store_frees_the_deleted_part_of_a_segment_from_before_its_limit() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_lines(&broker, 100);
    broker.partition(&tp(0)).unwrap().delete_records(97).unwrap();
    broker.close().unwrap();
    let broker = store.open_with(BrokerConfig::new().store_max_bytes(Some(MIB / 2)));
    assert_eq!(send_each(&broker, ["next"]), [100]);
    assert!(broker.stats().bytes < 4 * LINE.len() as u64);
    broker.close().unwrap();
    assert_eq!(verify(store.dir.path()).unwrap().worst(), None);
    assert_eq!(all_values(&store.open_after_kill()), [&LINE[..], &LINE, &LINE, b"next"]);
}

#[test]
fn trim_keeps_the_outcome_of_every_live_transaction() {
    for (aborted, is_trimmed) in [(5, true), (58, false)] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
        producer.init_transactions().unwrap();
        for number in 0..60 {
            producer.begin_transaction().unwrap();
            producer.send(ProducerRecord::new("t", &LINE)).unwrap().wait().unwrap();
            if number == aborted { producer.abort_transaction() } else { producer.commit_transaction() }.unwrap();
        }
        broker.partition(&tp(0)).unwrap().delete_records(2 * 57).unwrap();
        broker.close().unwrap();
        let broker = store.open_with(BrokerConfig::new().store_max_bytes(Some(MIB / 2)));
        let sent = crate::support::producer(&broker).send(ProducerRecord::new("t", "next")).and_then(|ack| ack.wait());
        assert_eq!(sent.is_ok(), is_trimmed);
        broker.close().unwrap();
        assert_eq!(verify(store.dir.path()).unwrap().worst(), None);
        let broker = store.open_after_kill();
        let lines = |level| {
            let fetched = broker.partition(&tp(0)).unwrap().fetch(2 * 57, &FetchOptions::new().isolation_level(level));
            fetched.unwrap().decode(true).unwrap().iter().filter(|record| record.value() == Some(&LINE)).count()
        };
        assert_eq!([ReadUncommitted, ReadCommitted].map(lines), [3, 2 + usize::from(is_trimmed)]);
    }
}

#[test]
fn deletions_roll_a_large_segment_although_its_newest_records_stay() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    for round in 1..=12 {
        send_lines(&broker, 100);
        broker.partition(&tp(0)).unwrap().delete_records(100 * round - 1).unwrap();
        assert!(broker.stats().bytes < 6 * MIB);
    }
}

#[test]
fn retention_frees_a_full_store_however_close_its_limit_is() {
    for kept in [MIB / 4, MIB - MIB / 16] {
        let topic = no_fsync().retention_bytes(Some(kept));
        let SimulatedBroker { broker, store: _store, .. } = limited(MIB, StoreFullPolicy::Refuse, 1, topic);
        send_lines(&broker, 300);
        assert!(kept <= all_values(&broker).len() as u64 * (LINE.len() as u64 + 100));
    }
}

#[test]
fn compaction_frees_a_full_store() {
    let topic = no_fsync().cleanup_policy(CleanupPolicy::Compact);
    let SimulatedBroker { broker, store: _store, .. } = limited(MIB, StoreFullPolicy::Refuse, 1, topic);
    let producer = producer(&broker);
    let send = |key: u16| producer.send(ProducerRecord::new("t", &LINE).key(&key.to_be_bytes()))?.wait();
    (0..400).for_each(|number| _ = send(number % 70).unwrap());
    let error = (70..200).find_map(|key| send(key).err()).unwrap();
    assert!(matches!(error.kind(), ErrorKind::StoreFull { .. }), "{error}");
}

#[test]
fn store_that_is_nearly_all_live_accepts_updates_and_tombstones() {
    let topic = no_fsync().cleanup_policy(CleanupPolicy::Compact);
    let SimulatedBroker { broker, store: _store, .. } = limited(MIB, StoreFullPolicy::Refuse, 1, topic);
    let (producer, keys) = (producer(&broker), (0..101_u8).map(|number| [number]).collect::<Vec<_>>());
    let updates = keys.iter().cycle().take(130).map(|key| ProducerRecord::new("t", &LINE).key(key));
    for record in updates.chain(keys.iter().map(|key| ProducerRecord::tombstone("t", key))) {
        producer.send(record).unwrap().wait().unwrap();
    }
}

/// Opens a broker whose topic has room for about `bytes`.
fn on_small_disk(bytes: u64, topic: TopicConfig) -> (TestDir, Broker) {
    let (store, disk) = (TestDir::new(), SimulatedDisk::new());
    disk.set_capacity(Some(bytes + MIB));
    let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, topic).unwrap();
    (store, broker)
}

#[test]
fn compacted_topic_that_fills_most_of_the_disk_keeps_working() {
    for topic in [no_fsync(), TopicConfig::new()] {
        let (_store, broker) = on_small_disk(24 * MIB, topic.cleanup_policy(CleanupPolicy::Compact));
        let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
        for key in (0..1500_u16).cycle().take(5000).map(u16::to_be_bytes) {
            let send = || producer.send(ProducerRecord::new("t", &LINE).key(&key))?.wait();
            send().or_else(|_| send()).unwrap();
        }
    }
}

#[test]
fn deleting_part_of_a_backlog_frees_a_full_disk() {
    let (_store, broker) = on_small_disk(16 * MIB, no_fsync());
    let producer = broker.producer(ProducerConfig::new().retries(0)).unwrap();
    let send = || producer.send(ProducerRecord::new("t", &LINE))?.wait();
    let count = (0..).take_while(|_| send().is_ok()).count() as i64;
    broker.partition(&tp(0)).unwrap().delete_records(count / 4).unwrap();
    (0..count / 8).for_each(|_| _ = send().unwrap());
}

#[test]
fn lowered_retention_bytes_shrinks_a_large_segment() {
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::with_topic(1, no_fsync());
    send_lines(&broker, 500);
    broker.alter_topic("t", no_fsync().retention_bytes(Some(MIB))).unwrap();
    assert!(3 * MIB < broker.enforce_retention().unwrap());
    assert!((MIB..MIB + MIB / 8).contains(&broker.stats().bytes));
}

#[test]
fn writer_that_outpaces_the_cleaner_thread_applies_retention_bytes_itself() {
    let SimulatedBroker { broker, store: _store, .. } =
        SimulatedBroker::with_topic(1, no_fsync().retention_bytes(Some(4 * MIB)));
    for _ in 0..100 {
        send_lines(&broker, 12);
        assert!(broker.stats().bytes < 6 * MIB);
    }
    assert!(4 * MIB <= broker.stats().bytes);
}

#[test]
fn roll_triggers_retention_by_size_but_not_by_age() {
    in_virtual_time(|| {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, no_fsync().retention_bytes(Some(MIB)).retention(Some(Duration::ZERO))).unwrap();
        send_lines(&broker, 170);
        thread::sleep(Duration::from_millis(10));
        assert!((MIB..MIB + MIB / 2).contains(&broker.stats().bytes), "{}", broker.stats().bytes);
    });
}

#[test]
fn retention_frees_a_full_disk_at_once() {
    in_virtual_time(|| {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, TopicConfig::new().retention(Some(Duration::from_secs(1)))).unwrap();
        disk.set_capacity(Some(disk.used_bytes() + MIB));
        let impatient = ProducerConfig::new().request_timeout(Duration::from_secs(1));
        let producer = broker.producer(impatient.delivery_timeout(Duration::from_secs(5))).unwrap();
        for _ in 0..300 {
            producer.send(ProducerRecord::new("t", &LINE)).unwrap().wait().unwrap();
        }
    });
}

#[test]
fn steady_trickle_of_records_does_not_keep_expired_ones() {
    let SimulatedBroker { broker, disk, store: _store } =
        SimulatedBroker::with_topic(1, no_fsync().retention(Some(HOUR)));
    for _ in 0..60 {
        send_each(&broker, ["reading"]);
        disk.clock().advance(HOUR / 12);
        broker.enforce_retention().unwrap();
    }
    assert!((12..=26).contains(&all_values(&broker).len()));
}

#[test]
fn expired_records_of_a_busy_topic_take_little_space() {
    let SimulatedBroker { broker, disk, store: _store } =
        SimulatedBroker::with_topic(1, no_fsync().retention(Some(24 * HOUR)));
    for _ in 0..72 {
        send_lines(&broker, 5);
        disk.clock().advance(HOUR);
        broker.enforce_retention().unwrap();
        assert!(broker.stats().bytes < 30 * 5 * LINE.len() as u64);
    }
    assert!(24 * 5 <= all_values(&broker).len());
}

#[test]
#[cfg(target_os = "linux")]
fn idle_read_only_partition_closes_deleted_segments() {
    in_virtual_time(|| {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let broker = disk.open_broker(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, no_fsync()).unwrap();
        send_lines(&broker, 10);
        let reader = disk.open_read_only(store.dir.path(), &BrokerConfig::new()).unwrap().partition(&tp(0)).unwrap();
        drop(reader.fetch(0, &FetchOptions::new()).unwrap());
        broker.partition(&tp(0)).unwrap().delete_records(10).unwrap();
        let deleted = format!("{}/t-0/{:020}.log (deleted)", store.dir.path().display(), 0);
        let is_mapped = || std::fs::read_to_string("/proc/self/maps").unwrap().contains(&deleted);
        assert!(is_mapped() || skip_without_mmap());
        thread::sleep(Duration::from_secs(6));
        assert!(!is_mapped());
    });
}

#[test]
fn deleted_key_leaves_a_quiet_topic_with_default_settings() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync().cleanup_policy(CleanupPolicy::Compact));
    let (broker, producer) = (&simulated.broker, producer(&simulated.broker));
    let pass_days = |count| {
        for _ in 0..count {
            simulated.advance(24 * HOUR);
            thalweg::simulation::Background::of(broker).run().unwrap();
        }
    };
    for key in (0..50).map(|number| format!("user {number}")) {
        producer.send(ProducerRecord::new("t", "name").key(&key)).unwrap().wait().unwrap();
    }
    pass_days(10);
    producer.send(ProducerRecord::tombstone("t", "user 7")).unwrap().wait().unwrap();
    pass_days(12);
    assert_eq!(all_values(broker), [b"name"; 49]);
}

#[test]
fn idle_consumer_does_not_keep_the_space_of_a_deleted_segment() {
    if skip_without_mmap() {
        return;
    }
    in_virtual_time(|| {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let broker = disk.open_broker_with_threads(store.dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 1, no_fsync()).unwrap();
        send_each(&broker, (0..800_u16).map(u16::to_be_bytes));
        let mut consumer = consumer(&broker, "g");
        consumer.subscribe(&["t"]).unwrap();
        let first = poll_values(&mut consumer, 1).len();
        broker.partition(&tp(0)).unwrap().delete_records(800).unwrap();
        assert!(0 < broker.stats().pinned_bytes);
        thread::sleep(Duration::from_secs(2));
        assert_eq!(broker.stats().pinned_bytes, 0);
        let rest = poll_values(&mut consumer, 800 - first).into_iter().map(|(_, _, value)| value);
        assert!(rest.eq((first as u16..800).map(|number| number.to_be_bytes().to_vec())));
    });
}
