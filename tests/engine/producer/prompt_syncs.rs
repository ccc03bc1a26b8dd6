//! A durable record that no thread waits for leaves with the next sync. The tests run in virtual time.

use std::time::Duration;

use thalweg::scheduler::{elapsed, thread};
use thalweg::simulation::{Background, SimulatedDisk, SyncPoint};
use thalweg::{
    Ack, Acks, Broker, BrokerConfig, Compression, Durability, Offset, Producer, ProducerConfig, ProducerRecord,
    TopicConfig, TopicPartition,
};

use crate::support::{block_on, in_virtual_time};

const MS: Duration = Duration::from_millis(1);

/// Enough time for an idle broker with an instant device, and far less than the linger time.
const MOMENT: Duration = Duration::from_micros(500);

struct Fixture {
    broker: Broker,
    disk: SimulatedDisk,
    dir: tempfile::TempDir,
}

fn with_topic(durability: Durability, test: impl FnOnce(&Fixture) + Send + 'static) {
    in_virtual_time(move || {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let broker = disk.open_broker_with_socket(dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", 4, TopicConfig::new().durability(durability)).unwrap();
        test(&Fixture { broker, disk, dir });
    });
}

impl Fixture {
    fn producer(&self, config: ProducerConfig) -> Producer {
        self.broker.producer(config).unwrap()
    }

    fn log_end(&self) -> Offset {
        self.broker.partition(&TopicPartition::new("t", 0)).unwrap().log_end().unwrap()
    }

    fn visible_end(&self, topic: &str) -> Offset {
        self.broker.partition(&TopicPartition::new(topic, 0)).unwrap().high_watermark().unwrap()
    }

    fn flush_count(&self) -> u64 {
        Background::of(&self.broker).flush_count()
    }
}

fn record() -> ProducerRecord<'static> {
    ProducerRecord::new("t", "value").partition(0)
}

fn batch_count(producer: &Producer) -> u64 {
    let stats = producer.stats();
    (stats.record_send_total as f64 / stats.records_per_request_avg).round() as u64
}

/// Returns the whole milliseconds until the record is acknowledged, without becoming its waiter.
fn millis_until_acknowledged(ack: &Ack) -> u128 {
    let start = elapsed();
    while ack.try_wait().is_none() {
        thread::sleep(Duration::from_micros(50));
    }
    assert_eq!(ack.try_wait().unwrap().unwrap().durability, Durability::Fsync);
    (elapsed() - start).as_millis()
}

#[test]
fn record_is_synced_at_once_unless_the_application_sets_a_linger_time() {
    let parsed = |time| ProducerConfig::from_properties([("linger.ms", time)]).unwrap();
    let lz4 = || ProducerConfig::new().compression_type(Compression::Lz4);
    let cases = [
        (ProducerConfig::new(), true),
        (parsed("0"), true),
        (lz4().linger(Duration::ZERO), true),
        (parsed("5"), false),
        (ProducerConfig::new().linger(5 * MS), false),
        (lz4(), false),
    ];
    for (config, is_prompt) in cases {
        with_topic(Durability::Fsync, move |fixture| {
            let producer = fixture.producer(config.clone());
            let millis = millis_until_acknowledged(&producer.send(record()).unwrap());
            assert!(if is_prompt { millis == 0 } else { 5 <= millis }, "{millis} ms with {config:?}");
        });
    }
}

#[test]
fn record_of_an_async_sender_is_synced_at_once() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new());
        assert_eq!(millis_until_acknowledged(&block_on(producer.send_async(record())).unwrap()), 0);
    });
}

#[test]
fn record_that_requests_a_sync_ends_the_linger_time_of_its_batch() {
    with_topic(Durability::Os, |fixture| {
        let producer = fixture.producer(ProducerConfig::new());
        producer.send(record()).unwrap().detach();
        thread::sleep(MS);
        assert_eq!(fixture.log_end(), 0);
        assert_eq!(millis_until_acknowledged(&producer.send(record().durability(Durability::Fsync)).unwrap()), 0);
    });
}

#[test]
fn records_that_arrive_during_a_sync_share_the_next_batch_and_sync() {
    for config in [ProducerConfig::new(), ProducerConfig::new().linger(Duration::ZERO)] {
        with_topic(Durability::Fsync, |fixture| {
            let (producer, flushes) = (fixture.producer(config), fixture.flush_count());
            let held = fixture.disk.hold_syncs();
            producer.send(record()).unwrap().detach();
            thread::sleep(MOMENT);
            let acks: Vec<_> = (0..100).map(|number| producer.send(record().partition(number % 4)).unwrap()).collect();
            thread::sleep(MOMENT);
            assert_eq!(fixture.log_end(), 1);
            drop(held);
            assert!(acks.iter().all(|ack| millis_until_acknowledged(ack) == 0));
            assert_eq!((fixture.flush_count() - flushes, batch_count(&producer)), (2, 5));
        });
    }
}

#[test]
fn batch_is_written_within_five_milliseconds_while_a_sync_stalls() {
    for config in [ProducerConfig::new(), ProducerConfig::new().linger(Duration::ZERO)] {
        with_topic(Durability::Fsync, |fixture| {
            let (producer, _held) = (fixture.producer(config), fixture.disk.hold_syncs());
            producer.send(record()).unwrap().detach();
            thread::sleep(MOMENT);
            producer.send(record()).unwrap().detach();
            thread::sleep(5 * MS + Duration::from_micros(100));
            assert_eq!(fixture.log_end(), 2);
        });
    }
}

#[test]
fn acknowledgement_of_the_leader_does_not_wait_for_the_prompt_sync() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new().acks(Acks::Leader));
        let (_held, (sender, results)) = (fixture.disk.hold_syncs(), std::sync::mpsc::channel());
        producer.send(record()).unwrap().on_complete(move |result| sender.send(result.unwrap().offset).unwrap());
        thread::sleep(MOMENT);
        assert_eq!(results.try_recv(), Ok(0));
    });
}

#[test]
fn sender_that_keeps_waiting_gets_one_batch_for_each_wait() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new());
        let send_and_wait = || {
            producer.send(record()).unwrap().detach();
            thread::sleep(MOMENT);
            producer.send(record()).unwrap().wait().unwrap();
        };
        (0..3).for_each(|_| send_and_wait());
        let batches = batch_count(&producer);
        (0..20).for_each(|_| send_and_wait());
        assert_eq!(batch_count(&producer) - batches, 20);
    });
}

#[test]
fn only_the_first_record_lingers_after_its_sender_has_stopped_waiting() {
    for config in [ProducerConfig::new(), ProducerConfig::new().linger(Duration::ZERO)] {
        with_topic(Durability::Fsync, |fixture| {
            let producer = fixture.producer(config);
            (0..10).for_each(|_| _ = producer.send(record()).unwrap().wait().unwrap());
            let first = millis_until_acknowledged(&producer.send(record()).unwrap());
            assert!(first <= 5, "{first} ms");
            assert_eq!(millis_until_acknowledged(&producer.send(record()).unwrap()), 0);
        });
    }
}

#[test]
fn job_that_is_not_awaited_is_synced_at_once() {
    with_topic(Durability::Fsync, |fixture| {
        let queue = fixture.broker.queue("jobs").unwrap();
        for count in 1..4 {
            queue.job("job").push().detach();
            thread::sleep(MOMENT);
            assert_eq!(fixture.visible_end("jobs"), 2 * count - 1);
            queue.push("job").unwrap().detach();
            thread::sleep(MOMENT);
            assert_eq!(fixture.visible_end("jobs"), 2 * count);
        }
    });
}

#[test]
fn record_of_a_connected_producer_is_synced_at_once() {
    for acks in [Acks::All, Acks::Leader, Acks::None] {
        with_topic(Durability::Fsync, move |fixture| {
            let connection = Broker::connect(fixture.dir.path()).unwrap();
            let producer = connection.producer(ProducerConfig::new().acks(acks)).unwrap();
            for count in 1..4 {
                producer.send(record()).unwrap().detach();
                thread::sleep(MOMENT);
                assert_eq!(fixture.visible_end("t"), count, "{acks:?}");
            }
        });
    }
}

#[test]
fn waiters_of_another_producer_do_not_delay_a_record() {
    with_topic(Durability::Fsync, |fixture| {
        let [waiting, other] = [(); 2].map(|()| fixture.producer(ProducerConfig::new()));
        (0..10).for_each(|_| _ = waiting.send(record()).unwrap().wait().unwrap());
        assert_eq!(millis_until_acknowledged(&other.send(record()).unwrap()), 0);
    });
}

#[test]
fn sender_that_waits_only_for_the_write_still_gets_prompt_syncs() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new().acks(Acks::Leader));
        for count in 1..10 {
            producer.send(record()).unwrap().wait().unwrap();
            thread::sleep(MOMENT);
            assert_eq!(fixture.visible_end("t"), count);
        }
    });
}

#[test]
fn slow_callback_of_a_written_record_does_not_delay_its_sync() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new().acks(Acks::Leader));
        producer.send(record()).unwrap().on_complete(|_| thread::sleep(100 * MS));
        thread::sleep(MOMENT);
        assert_eq!(fixture.visible_end("t"), 1);
    });
}

#[test]
fn records_with_callbacks_in_one_partition_do_not_use_the_journal() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new());
        fixture.disk.set_sync_time(Duration::from_micros(300));
        for _ in 0..2000 {
            producer.send(record()).unwrap().on_complete(|result| assert!(result.is_ok()));
            thread::sleep(Duration::from_micros(50));
        }
        producer.flush().unwrap();
        assert_eq!(fixture.disk.count(SyncPoint::Journal), 0);
    });
}

#[test]
fn records_share_batches_while_the_disk_is_full() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new());
        fixture.disk.set_capacity(Some(0));
        for _ in 0..500 {
            producer.send(record()).unwrap().detach();
            thread::sleep(Duration::from_micros(200));
        }
        fixture.disk.set_capacity(None);
        producer.flush().unwrap();
        assert!(fixture.log_end() == 500 && batch_count(&producer) < 40, "{} batches", batch_count(&producer));
    });
}

#[test]
fn waiter_counts_for_all_its_partitions_although_their_writes_take_long() {
    with_topic(Durability::Fsync, |fixture| {
        let producer = fixture.producer(ProducerConfig::new());
        let send_and_wait = |write_time| {
            let acks = Vec::from_iter((0..4).map(|partition| producer.send(record().partition(partition)).unwrap()));
            let held = fixture.disk.hold_writes();
            thread::scope(|scope| {
                scope.spawn(|| acks.into_iter().for_each(|ack| _ = ack.wait().unwrap()));
                thread::sleep(write_time);
                drop(held);
            });
        };
        (0..5).for_each(|_| send_and_wait(Duration::ZERO));
        thread::sleep(20 * MS); // the delayed syncs of the first rounds end
        let flushes = fixture.flush_count();
        (0..5).for_each(|_| send_and_wait(2 * MS));
        assert_eq!(fixture.flush_count(), flushes);
    });
}

/// Such a partition has no sync, after which the flush thread would report the batch's failure.
#[test]
fn record_for_an_unavailable_partition_fails_although_its_sender_does_not_wait() {
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let open = || disk.open_broker_with_socket(dir.path(), BrokerConfig::new()).unwrap();
        open().create_topic("t", 1, TopicConfig::new().durability(Durability::Fsync)).unwrap();
        disk.make_unreadable(dir.path().join("t-0")).unwrap();
        let broker = open();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        let (results, received) = std::sync::mpsc::channel();
        thread::sleep(MS); // while the flush thread is not idle, the linger timer also visits the batch
        producer.send(record()).unwrap().on_complete(move |result| results.send(result).unwrap());
        thread::sleep(10 * MS);
        let error = received.try_recv().expect("the callback has not run").unwrap_err();
        assert!(error.to_string().contains("t-0"), "{error}");
    });
}
