//! The hot paths whose instructions are counted, with records of 100 bytes in mode `os`, except for the transaction.
//!
//! No batch is sent by the linger timer, because its record count would then depend on timing.

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thalweg::queue::{Queue, QueueConfig};
use thalweg::{AutoOffsetReset, Broker, BrokerConfig, ConsumerConfig, Durability, FetchOptions, Offset, Partition};
use thalweg::{Producer, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

const TOPIC: &str = "t";
const VALUE: [u8; 100] = [7; 100];

/// The number of records in the log for the read paths.
const RECORDS: usize = 10_000;

const JOBS: usize = 1000;

/// A closure that performs some operations and returns their number.
pub(crate) type Operation<'a> = Box<dyn FnMut() -> usize + 'a>;

/// An operation that applications perform in a loop.
pub(crate) struct HotPath {
    pub(crate) name: &'static str,
    /// The minimum number of operations to count. The same number runs first as a warm-up.
    pub(crate) operations: usize,
    pub(crate) prepare: fn(&BenchBroker) -> Operation<'_>,
}

pub(crate) const PATHS: [HotPath; 13] = [
    HotPath { name: "send-wait", operations: 2_000, prepare: send_wait },
    HotPath { name: "send-streamed", operations: 20_000, prepare: send_streamed },
    HotPath { name: "send-all-100-wait", operations: 10_000, prepare: send_all_wait },
    HotPath { name: "scan-streamed", operations: RECORDS, prepare: |store| scan(store.streamed()) },
    HotPath { name: "scan-single", operations: RECORDS, prepare: |store| scan(store.single()) },
    HotPath { name: "poll-streamed", operations: RECORDS, prepare: |store| poll(store.streamed()) },
    HotPath { name: "point-read-streamed", operations: 500, prepare: |store| point_read(store.streamed()) },
    HotPath { name: "point-read-single", operations: 2_000, prepare: |store| point_read(store.single()) },
    HotPath { name: "commit-async", operations: 2_000, prepare: commit_async },
    HotPath { name: "transaction", operations: 300, prepare: transaction },
    HotPath { name: "queue-push", operations: JOBS, prepare: queue_push },
    HotPath { name: "queue-push-with-id", operations: JOBS, prepare: queue_push_with_id },
    HotPath { name: "queue-take-accept", operations: JOBS, prepare: queue_take_accept },
];

fn send_wait(store: &BenchBroker) -> Operation<'_> {
    Box::new(move || {
        store.producer.send(record()).unwrap().wait().unwrap();
        1
    })
}

fn send_streamed(store: &BenchBroker) -> Operation<'_> {
    Box::new(move || {
        store.producer.send(record()).unwrap().detach();
        1
    })
}

fn send_all_wait(store: &BenchBroker) -> Operation<'_> {
    Box::new(move || store.producer.send_all((0..100).map(|_| record())).unwrap().wait().unwrap().len())
}

fn queue(store: &BenchBroker) -> Queue {
    store.broker.queue_with("jobs", QueueConfig::new().durability(Durability::Os)).unwrap()
}

fn queue_push(store: &BenchBroker) -> Operation<'_> {
    let queue = queue(store);
    Box::new(move || queue.push(VALUE).unwrap().wait().map(|_| 1).unwrap())
}

fn queue_push_with_id(store: &BenchBroker) -> Operation<'_> {
    let queue = queue(store);
    Box::new(move || queue.job(VALUE).push().wait().map(|_| 1).unwrap())
}

fn queue_take_accept(store: &BenchBroker) -> Operation<'_> {
    let queue = queue(store);
    (0..3 * JOBS).for_each(|_| _ = queue.push(VALUE).unwrap().wait().unwrap());
    Box::new(move || {
        queue.take(Duration::ZERO).unwrap().unwrap().accept().detach();
        1
    })
}

/// Fetches and decodes the log from start to end, and then starts over.
fn scan(store: &BenchBroker) -> Operation<'_> {
    let (partition, mut offset) = (store.partition(), 0);
    Box::new(move || {
        let fetched = partition.fetch(offset, &FetchOptions::new()).unwrap();
        let (mut batches, mut count) = (fetched.batches(true), 0);
        while let Some(records) = batches.next_batch().unwrap() {
            records.for_each(|record| {
                black_box(record.value());
                count += 1;
            });
        }
        offset = if count == 0 { 0 } else { batches.next_offset() };
        count
    })
}

/// Reads the log like [`scan`], but through a consumer.
fn poll(store: &BenchBroker) -> Operation<'_> {
    let partition = TopicPartition::new(TOPIC, 0);
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.broker.consumer(config).unwrap();
    consumer.assign(std::slice::from_ref(&partition)).unwrap();
    Box::new(move || {
        let records = consumer.poll(Duration::ZERO).unwrap();
        records.iter().for_each(|record| _ = black_box(record.value()));
        if records.is_empty() {
            consumer.seek(&partition, 0).unwrap();
        }
        records.len()
    })
}

/// Reads each record once by its offset, in a scattered order.
fn point_read(store: &BenchBroker) -> Operation<'_> {
    const STEP: usize = 7_919; // a prime
    let (partition, mut offset) = (store.partition(), 0);
    let one_batch = FetchOptions::new().max_bytes(0);
    Box::new(move || {
        offset = (offset + STEP) % RECORDS;
        let fetched = partition.fetch(offset as Offset, &one_batch).unwrap();
        let mut batches = fetched.batches(true);
        let record = batches.next_batch().unwrap().unwrap().next().unwrap();
        assert_eq!(black_box(record).offset(), offset as Offset);
        1
    })
}

fn commit_async(store: &BenchBroker) -> Operation<'_> {
    let config = ConsumerConfig::new().group_id("g").enable_auto_commit(false);
    let mut consumer = store.broker.consumer(config).unwrap();
    let partition = TopicPartition::new(TOPIC, 0);
    consumer.assign(std::slice::from_ref(&partition)).unwrap();
    let mut offset: Offset = 0;
    Box::new(move || {
        offset += 1;
        drop(consumer.commit_async_offsets(&[(partition.clone(), offset.into())]));
        1
    })
}

/// Durably commits nine records in three partitions, and an offset.
fn transaction(store: &BenchBroker) -> Operation<'_> {
    store.broker.create_topic("out", 3, TopicConfig::new()).unwrap();
    let config = ProducerConfig::new().transactional_id("id").linger(Duration::from_secs(3600));
    let producer = store.broker.producer(config).unwrap();
    producer.init_transactions().unwrap();
    let group = store.broker.consumer(ConsumerConfig::new().group_id("g")).unwrap().group_metadata().unwrap();
    let offsets = [(TopicPartition::new(TOPIC, 0), 0.into())];
    Box::new(move || {
        producer.begin_transaction().unwrap();
        for number in 0..9 {
            producer.send(ProducerRecord::new("out", &VALUE).partition(number % 3)).unwrap().detach();
        }
        producer.send_offsets_to_transaction(&offsets, &group).unwrap();
        producer.commit_transaction().unwrap();
        1
    })
}

fn record() -> ProducerRecord<'static> {
    ProducerRecord::new(TOPIC, &VALUE)
}

/// A broker with one topic of one partition.
pub(crate) struct BenchBroker {
    producer: Producer,
    broker: Broker,
}

impl BenchBroker {
    pub(crate) fn open(dir: &Path) -> Self {
        let config = BrokerConfig::new().offsets_topic_durability(Durability::Os);
        let broker = Broker::open_with(dir, config).unwrap();
        broker.create_topic(TOPIC, 1, TopicConfig::new().durability(Durability::Os)).unwrap();
        let producer = broker.producer(ProducerConfig::new().linger(Duration::from_secs(3600))).unwrap();
        BenchBroker { producer, broker }
    }

    fn partition(&self) -> Arc<Partition> {
        self.broker.partition(&TopicPartition::new(TOPIC, 0)).unwrap()
    }

    /// Fills the partition with full batches.
    fn streamed(&self) -> &Self {
        (0..RECORDS).for_each(|_| self.producer.send(record()).unwrap().detach());
        self.producer.flush().unwrap();
        self
    }

    /// Fills the partition with one record per batch.
    fn single(&self) -> &Self {
        (0..RECORDS).for_each(|_| _ = self.producer.send(record()).unwrap().wait().unwrap());
        self
    }
}
