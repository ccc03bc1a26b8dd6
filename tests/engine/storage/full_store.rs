//! A store or a disk that stays full: every way to give data up works, and costs in proportion to what it frees.

use std::time::Duration;

use thalweg::admin::MissCause;
use thalweg::queue::{JobStatus, QueueConfig, Recurrence};
use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{
    Acks, Broker, BrokerConfig, CleanupPolicy, ErrorKind, FetchOptions, OffsetAndMetadata, Producer, ProducerConfig,
    ProducerRecord, Result, StoreFullPolicy, TopicConfig, TopicPartition,
};

use crate::log_capture::capture_warnings;
use crate::support::{HOUR, SimulatedBroker, TestDir, all_values, consumer, no_fsync, send_each, tp};

const MIB: u64 = 1 << 20;
const LINE: [u8; 10_000] = [b'x'; 10_000];

#[derive(Clone, Copy, Debug)]
enum Limit {
    Store,
    Disk,
}

impl Limit {
    /// Opens a broker that has room for about `bytes`.
    fn open(self, disk: &SimulatedDisk, store: &TestDir, bytes: u64) -> Broker {
        let (config, capacity) = match self {
            Limit::Store => (BrokerConfig::new().store_max_bytes(Some(bytes)), None),
            Limit::Disk => (BrokerConfig::new(), Some(bytes + MIB)),
        };
        disk.set_capacity(capacity);
        disk.open_broker(store.dir.path(), config).unwrap()
    }
}

fn impatient_producer(broker: &Broker) -> Producer {
    broker.producer(ProducerConfig::new().retries(0)).unwrap()
}

fn put(producer: &Producer, topic: &str, key: u32, value: &[u8]) -> Result<()> {
    producer.send(ProducerRecord::new(topic, value).key(&key.to_be_bytes()))?.wait().map(drop)
}

/// Tries twice, because the write that finds the disk full fails before space is freed.
fn put_or_repeat(producer: &Producer, topic: &str, key: u32, value: &[u8]) -> Result<()> {
    put(producer, topic, key, value).or_else(|_| put(producer, topic, key, value))
}

fn remove(producer: &Producer, key: u32) -> Result<()> {
    producer.send(ProducerRecord::tombstone("table", &key.to_be_bytes()))?.wait().map(drop)
}

fn table() -> TopicConfig {
    no_fsync().cleanup_policy(CleanupPolicy::Compact)
}

/// Adds new keys to `topic` until not even an empty value fits, and returns the next key.
fn fill(producer: &Producer, topic: &str, mut key: u32) -> u32 {
    for len in [LINE.len(), 1000, 0] {
        while put_or_repeat(producer, topic, key, &LINE[..len]).is_ok() {
            key += 1;
        }
    }
    let error = put(producer, topic, key, b"").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::StoreFull { .. } | ErrorKind::StorageFull), "{error}");
    key
}

#[test]
fn records_of_an_earlier_process_expire_as_soon_as_a_writer_lacks_space() {
    for limit in [Limit::Store, Limit::Disk] {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = limit.open(&disk, &store, MIB);
        broker.create_topic("t", 1, no_fsync().retention(Some(HOUR))).unwrap();
        fill(&impatient_producer(&broker), "t", 0);
        disk.kill_broker(broker);
        disk.clock().advance(2 * HOUR);
        let broker = limit.open(&disk, &store, MIB);
        Background::of(&broker).tick();
        assert!(50 < all_values(&broker).len(), "{limit:?}");
        put(&impatient_producer(&broker), "t", 0, &LINE).unwrap();
        assert_eq!(all_values(&broker), [LINE], "{limit:?}");
    }
}

#[test]
fn tombstones_free_a_table_with_many_small_partitions_on_a_full_disk() {
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    let broker = Limit::Disk.open(&disk, &store, 2 * MIB);
    broker.create_topic("table", 20, table()).unwrap();
    let producer = impatient_producer(&broker);
    let count = fill(&producer, "table", 0);
    (0..count).for_each(|key| remove(&producer, key).unwrap());
    let refilled = fill(&producer, "table", count) - count;
    assert!(count * 3 / 4 < refilled, "{refilled} of {count}");
}

#[test]
fn tombstones_free_a_table_that_fills_all_space_again_and_again() {
    for limit in [Limit::Store, Limit::Disk] {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = limit.open(&disk, &store, 4 * MIB);
        broker.create_topic("table", 1, table()).unwrap();
        let (producer, mut next) = (impatient_producer(&broker), 0);
        for round in 0..3 {
            next = fill(&producer, "table", next);
            (50 * round..50 * round + 50).for_each(|key| remove(&producer, key).unwrap());
            disk.clock().advance(Duration::from_secs(1));
            put_or_repeat(&producer, "table", next, &LINE).unwrap_or_else(|error| panic!("{limit:?} {round}: {error}"));
        }
        assert!(broker.stats().compaction.runs < 12, "{limit:?}: {:?}", broker.stats().compaction);
    }
}

#[test]
fn every_kind_of_writer_gets_its_tombstones_into_a_full_store() {
    let SimulatedBroker { broker, store: _store, .. } =
        SimulatedBroker::new(BrokerConfig::new().store_max_bytes(Some(MIB)));
    broker.create_topic("table", 1, table()).unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    let (producer, name) = (impatient_producer(&broker), TopicPartition::new("table", 0));
    let tombstone = || ProducerRecord::tombstone("table", "key");
    producer.send(tombstone()).unwrap().wait().unwrap();
    let partition = broker.partition(&name).unwrap();
    let plain = broker.producer(ProducerConfig::new().enable_idempotence(false)).unwrap();
    plain.send(tombstone()).unwrap().wait().unwrap();
    let mut batch = partition.fetch(1, &FetchOptions::new()).unwrap().slices().next().unwrap().to_vec();
    batch[..8].fill(0);
    fill(&producer, "t", 0);

    producer.try_send(tombstone()).unwrap().wait().unwrap();
    partition.append_batch(&batch, Acks::All).unwrap();
    broker.partition_writer(&name).unwrap().append_batch([tombstone()]).unwrap();
    let transactional = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    transactional.init_transactions().unwrap();
    transactional.begin_transaction().unwrap();
    transactional.send(tombstone()).unwrap().detach();
    transactional.commit_transaction().unwrap();
    assert!(producer.send(ProducerRecord::tombstone("t", "key")).and_then(|ack| ack.wait()).is_err());
}

#[test]
fn tombstones_stay_within_their_reserve() {
    for limit in [Limit::Store, Limit::Disk] {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = limit.open(&disk, &store, MIB);
        broker.create_topic("table", 1, table()).unwrap();
        broker.create_topic("t", 1, no_fsync()).unwrap();
        let producer = impatient_producer(&broker);
        fill(&producer, "t", 0);
        let send = |number: u32| {
            let key = format!("{number:01000}");
            producer.send(ProducerRecord::tombstone("table", &key))?.wait()
        };
        let (before, count) = (broker.stats().bytes, (0..1000).take_while(|number| send(*number).is_ok()).count());
        let reserve = if matches!(limit, Limit::Store) { MIB / 16 } else { MIB / 2 };
        assert!(50 < count && broker.stats().bytes <= before + reserve + 5000, "{limit:?}: {count}");
        broker.delete_topic("t").unwrap();
        send(0).unwrap();
    }
}

#[test]
fn tombstones_free_a_table_that_open_batches_have_pushed_far_beyond_the_limit() {
    for reopens in [false, true] {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let mut broker = Limit::Store.open(&disk, &store, MIB);
        broker.create_topic("table", 8, table()).unwrap();
        let producer =
            broker.producer(ProducerConfig::new().batch_size(MIB as usize).linger(Duration::from_secs(60))).unwrap();
        (0..300u32).for_each(|key| {
            producer.send(ProducerRecord::new("table", &LINE).key(&key.to_be_bytes())).unwrap().detach()
        });
        producer.close().unwrap();
        assert!(2 * MIB < broker.stats().bytes);
        if reopens {
            broker.close().unwrap();
            broker = Limit::Store.open(&disk, &store, MIB);
        }
        let producer = impatient_producer(&broker);
        (0..300).for_each(|key| remove(&producer, key).unwrap());
        put_or_repeat(&producer, "table", 0, &LINE).unwrap();
    }
}

#[test]
fn tombstones_add_at_most_their_reserve_to_a_store_whose_limit_was_lowered() {
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    let broker = Limit::Store.open(&disk, &store, 2 * MIB);
    broker.create_topic("table", 1, table()).unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    fill(&impatient_producer(&broker), "t", 0);
    broker.close().unwrap();
    let broker = Limit::Store.open(&disk, &store, MIB);
    let (producer, before) = (impatient_producer(&broker), broker.stats().bytes);
    let send = |number: u32| producer.send(ProducerRecord::tombstone("table", &format!("{number:01000}")))?.wait();
    let count = (0..1000).filter(|number| send(*number).is_ok()).count();
    assert!(50 < count && broker.stats().bytes <= before + MIB / 16 + 1000, "{count}");
}

#[test]
fn application_can_give_up_all_kinds_of_data_without_any_space() {
    for limit in [Limit::Store, Limit::Disk] {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = limit.open(&disk, &store, 2 * MIB);
        for topic in ["t", "old", "filler"] {
            broker.create_topic(topic, 1, no_fsync()).unwrap();
        }
        let (producer, queue) = (impatient_producer(&broker), broker.queue("q").unwrap());
        send_each(&broker, ["a", "b"]);
        ["first", "second"].iter().for_each(|group| broker.alter_group_offsets(group, &[(tp(0), 1.into())]).unwrap());
        let scheduled = producer.schedule_at(ProducerRecord::new("t", "later"), i64::MAX / 2).unwrap();
        let scheduled = (scheduled.id(), scheduled.wait().unwrap()).0;
        let jobs = ["done", "dead", "cancelled", "purged"].map(|name| queue.job(name).push().wait().unwrap().id);
        let delayed = queue.job("delayed").delay(HOUR).push().wait().unwrap().id;
        queue.recurring("hourly", Recurrence::every(HOUR), "tick").unwrap();
        let take = || queue.take(Duration::ZERO).unwrap().unwrap();
        let steps: [(&str, &dyn Fn() -> Result<()>); 14] = [
            ("accept", &|| take().accept().wait()),
            ("reject", &|| take().reject("no").wait()),
            ("cancel", &|| queue.cancel(jobs[2]).map(drop)),
            ("cancel a delayed job", &|| queue.cancel(delayed).map(drop)),
            ("discard", &|| broker.discard("q", |_| true).map(drop)),
            ("remove_recurring", &|| queue.remove_recurring("hourly").map(drop)),
            ("purge", &|| queue.purge().map(drop)),
            ("cancel_scheduled", &|| broker.cancel_scheduled(scheduled).map(|is_found| assert!(is_found))),
            ("delete_group_offsets", &|| broker.delete_group_offsets("first", &[tp(0)])),
            ("delete_group", &|| broker.delete_group("second")),
            ("delete_records", &|| broker.partition(&tp(0))?.delete_records(1).map(drop)),
            ("alter_topic", &|| broker.alter_topic("t", no_fsync().retention_bytes(Some(1))).map(drop)),
            ("delete_topic", &|| broker.delete_topic("old")),
            ("delete_queue", &|| broker.delete_queue("q")),
        ];
        for (name, step) in steps {
            fill(&producer, "filler", 0);
            step().unwrap_or_else(|error| panic!("{limit:?}, {name}: {error}"));
        }
    }
}

#[test]
fn results_neither_stall_a_full_disk_nor_outgrow_a_full_store() {
    for (limit, job_len) in [(Limit::Disk, 5), (Limit::Disk, LINE.len()), (Limit::Store, 5)] {
        let (disk, store) = (SimulatedDisk::new(), TestDir::new());
        let broker = limit.open(&disk, &store, 5 * MIB);
        broker.create_topic("filler", 1, no_fsync()).unwrap();
        let queue = broker.queue_with("q", QueueConfig::new()).unwrap();
        let push = || queue.job(&LINE[..job_len]).push().wait().unwrap().id;
        let finish = || {
            let job = queue.take(Duration::ZERO).unwrap().unwrap();
            job.set_result(LINE).unwrap();
            job.accept().wait().unwrap();
        };
        let ids: Vec<_> = (0..300).map(|_| push()).collect();
        fill(&impatient_producer(&broker), "filler", 0);
        ids.iter().for_each(|_| finish());
        let lacks_result = |id: &&_| matches!(queue.status(**id).unwrap(), JobStatus::Done { result: None });
        let stats = broker.stats();
        assert_eq!(
            Vec::from_iter(stats.missed_records.iter().map(|it| (it.cause, it.count))),
            [(MissCause::ResultWithoutSpace, ids.iter().filter(lacks_result).count() as u64)]
        );
        assert!(stats.missed_records[0].to_string().contains("finished without a result"));
        assert!(stats.bytes < 5 * MIB + 5 * MIB / 16, "{limit:?}: {}", stats.bytes);
        broker.delete_topic("filler").unwrap();
        let id = push();
        finish();
        assert!(!lacks_result(&&id));
    }
}

#[test]
fn drop_oldest_makes_room_for_a_result_that_needs_its_reserve() {
    const LIMIT: u64 = 100 * LINE.len() as u64;
    let config = BrokerConfig::new().store_max_bytes(Some(LIMIT)).store_full_policy(StoreFullPolicy::DropOldest);
    let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::new(config);
    broker.create_topic("table", 1, table()).unwrap();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    let producer = impatient_producer(&broker);
    let queue = broker.queue("q").unwrap();
    let id = queue.job("small").push().wait().unwrap().id;
    (0..96).for_each(|key| put(&producer, "table", key, &LINE).unwrap());
    (0..2).for_each(|key| put(&producer, "t", key, &LINE).unwrap());

    let job = queue.take(Duration::ZERO).unwrap().unwrap();
    job.set_result(vec![7; 55_000]).unwrap();
    job.accept().wait().unwrap();
    assert!(matches!(queue.status(id).unwrap(), JobStatus::Done { result: Some(_) }));
}

#[test]
fn table_in_a_store_that_stays_full_is_seldom_rewritten() {
    for policy in [StoreFullPolicy::DropOldest, StoreFullPolicy::Refuse] {
        let config = BrokerConfig::new().store_max_bytes(Some(4 * MIB)).store_full_policy(policy);
        let SimulatedBroker { broker, store: _store, .. } = SimulatedBroker::new(config);
        broker.create_topic("table", 1, table()).unwrap();
        broker.create_topic("t", 1, no_fsync()).unwrap();
        let (producer, events) = (impatient_producer(&broker), broker.partition(&tp(0)).unwrap());
        (0..200).for_each(|key| put(&producer, "table", key, &LINE).unwrap());
        for number in 0..1500 {
            let (topic, key) = if number % 15 == 0 { ("table", number * 7 % 200) } else { ("t", 0) };
            while put(&producer, topic, key, &LINE).is_err() {
                assert_eq!(policy, StoreFullPolicy::Refuse);
                events.delete_records(events.log_start().unwrap() + 30).unwrap();
            }
        }
        let written = broker.stats().compaction.bytes_written;
        assert!(0 < written && written < 1500 * LINE.len() as u64 / 2, "{policy:?}: {written}");
    }
}

#[test]
fn spool_that_keeps_up_leaves_its_segment_to_the_retention_check() {
    let SimulatedBroker { broker, store, .. } = SimulatedBroker::with_topic(1, TopicConfig::new());
    let spool = broker.partition(&tp(0)).unwrap();
    let has_segment = |base: i64| store.dir.path().join(format!("t-0/{base:020}.log")).exists();
    for shipped in 1..=20 {
        send_each(&broker, ["line"]);
        assert_eq!([spool.delete_records(shipped).unwrap(), spool.delete_records(shipped).unwrap()], [shipped; 2]);
        assert!(has_segment(1) && all_values(&broker).is_empty());
    }
    broker.enforce_retention().unwrap();
    assert!(has_segment(20) && !has_segment(1));
}

#[test]
fn committed_offsets_take_no_space_per_transaction() {
    let SimulatedBroker { broker, store: _store, .. } =
        SimulatedBroker::new(BrokerConfig::new().store_max_bytes(Some(32 << 10)));
    broker.create_topic("t", 1, no_fsync()).unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    let group = consumer(&broker, "g").group_metadata().unwrap();
    producer.init_transactions().unwrap();
    for number in 0..1000 {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", "invoice")).unwrap().detach();
        producer.send_offsets_to_transaction(&[(tp(0), OffsetAndMetadata::new(number))], &group).unwrap();
        producer.commit_transaction().unwrap();
        let output = broker.partition(&tp(0)).unwrap();
        output.delete_records(output.high_watermark().unwrap()).unwrap();
    }
    Background::of(&broker).run().unwrap();
    let runs = broker.stats().compaction.runs;
    Background::of(&broker).run().unwrap();
    assert_eq!(broker.stats().compaction.runs, runs);
}

#[test]
fn too_few_open_files_are_logged_once_with_the_remedy() {
    for (partitions, count) in [(8, 0), (40, 1)] {
        let SimulatedBroker { broker, store: _store, .. } =
            SimulatedBroker::new(BrokerConfig::new().max_open_files(Some(16)));
        let warnings = capture_warnings(|| {
            broker.create_topic("t", partitions, TopicConfig::new()).unwrap();
            let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
            for number in (0..partitions).cycle().take(200) {
                producer.send(ProducerRecord::new("t", "line").partition(number)).unwrap().detach();
            }
        });
        assert!(warnings.len() == count && warnings.iter().all(|it| it.contains("ulimit -n")), "{warnings:?}");
    }
}
