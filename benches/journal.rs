//! The cost of durable writes to several partitions, in the default mode `Fsync`.
//!
//! - `threads_T_ahead_A_partitions_P`: each of T threads sends A records to P partitions and then waits for all of
//!   them, repeatedly. A record has a key of 8 bytes and a value of 300 bytes.
//! - `transactions_T`: each of T threads commits transactions of nine records in three partitions, with one offset.
//!
//! `bare` encodes the same batches and writes each to its partition's growing file. It copies them to one shared
//! journal, and syncs only that. For a transaction it also writes the offset, the decision and the markers.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot run should panic")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

#[allow(dead_code, reason = "this benchmark uses only part of the module")]
#[path = "durability/group_commit.rs"]
mod group_commit;
mod support;

use std::cell::LazyCell;
use std::fs::File;
use std::io::Write;
use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use criterion::{Criterion, Throughput};
use parking_lot::Mutex;
use tempfile::TempDir;
use thalweg::consumer::ConsumerGroupMetadata;
use thalweg::{Broker, ConsumerConfig, OffsetAndMetadata, Producer, ProducerConfig, ProducerRecord};
use thalweg::{TopicConfig, TopicPartition};

use group_commit::{Append, GROUP_FILE_LEN, ParkingLot, leader};
use support::bare::{Batch, FileContent, prepare};
use support::{Group, Sample, directory, flush_page_cache, size};

fn main() {
    support::run(&[send_and_wait, transactions]);
}

const VALUE: [u8; 300] = [7; 300];

/// The baseline: a growing file for each partition, and one journal that makes them durable.
struct BareStore {
    partitions: Vec<Mutex<BarePartition>>,
    append_to_journal: Append,
    _directory: TempDir,
}

struct BarePartition {
    batch: Batch,
    file: File,
}

impl BareStore {
    fn new(partitions: usize) -> Self {
        let directory = directory();
        let file = |content, len| prepare(directory.path(), content, len);
        let partition = |_| Mutex::new(BarePartition { batch: Batch::new(0), file: file(FileContent::Growing, 0) });
        BareStore {
            partitions: (0..partitions).map(partition).collect(),
            append_to_journal: leader::<ParkingLot>(file(FileContent::Zeros, size(GROUP_FILE_LEN, 0))),
            _directory: directory,
        }
    }

    /// Writes one batch with `records` to a partition's file, and copies it to `unsynced`.
    fn write<'a>(&self, partition: usize, records: impl Iterator<Item = (&'a [u8], &'a [u8])>, unsynced: &mut Vec<u8>) {
        let BarePartition { batch, file } = &mut *self.partitions[partition].lock();
        for (key, value) in records {
            batch.push(Some(key), value, batch.sizes(Some(key), value).0);
        }
        let bytes = batch.finish(0);
        file.write_all(bytes).unwrap();
        unsynced.extend_from_slice(bytes);
        batch.clear();
    }

    /// Appends `unsynced` to the journal, and waits until it is durable. Concurrent calls share a sync.
    fn commit(&self, unsynced: &mut Vec<u8>) {
        (self.append_to_journal)(unsynced);
        unsynced.clear();
    }
}

/// A broker with the topic `t` in the default mode.
struct Store {
    broker: Broker,
    _directory: TempDir,
}

impl Store {
    fn new(partitions: usize) -> Self {
        let directory = directory();
        let broker = Broker::open(directory.path()).unwrap();
        broker.create_topic("t", partitions as i32, TopicConfig::new()).unwrap();
        Store { broker, _directory: directory }
    }
}

/// Runs `work` on `threads` threads, passing each its number. Returns the time from the first start to the last end.
fn run_on_threads(threads: usize, work: impl Fn(usize) + Sync) -> Sample<0> {
    flush_page_cache();
    let barrier = Barrier::new(threads);
    let timed = |thread| {
        barrier.wait();
        let started = Instant::now();
        work(thread);
        (started, Instant::now())
    };
    let (starts, ends): (Vec<_>, Vec<_>) = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|thread| scope.spawn(move || timed(thread))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).unzip()
    });
    (*ends.iter().max().unwrap() - *starts.iter().min().unwrap(), [])
}

/// Returns the keys that a thread sends before its wait number `round`. They differ from all other keys of a sample.
fn keys(thread: usize, round: usize, count: usize) -> impl Iterator<Item = [u8; 8]> {
    (round * count..(round + 1) * count).map(move |number| ((thread as u64) << 32 | number as u64).to_be_bytes())
}

/// Spreads keys evenly over partitions, for the baseline.
fn partition_of(key: [u8; 8], partitions: usize) -> usize {
    (u64::from_be_bytes(key).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize % partitions
}

fn send_and_wait(criterion: &mut Criterion) {
    for (threads, ahead, partitions, rounds) in
        [(1, 100, 16, 100), (1, 1000, 1, 40), (1, 1000, 256, 20), (8, 1, 16, 150), (64, 1, 16, 60), (64, 1, 256, 60)]
    {
        let name = format!("threads_{threads}_ahead_{ahead}_partitions_{partitions}");
        let (threads, ahead, partitions, rounds) =
            size((threads, ahead, partitions, rounds), (threads.min(4), ahead.min(10), partitions.min(4), 2));
        let bare = LazyCell::new(|| BareStore::new(partitions));
        let mut group = Group::new(criterion, name, Throughput::Elements((threads * ahead * rounds) as u64), []);
        group.bare("bare", || {
            let bare = &*bare;
            run_on_threads(threads, |thread| {
                let (mut records, mut unsynced) = (Vec::new(), Vec::new());
                for round in 0..rounds {
                    records.clear();
                    records.extend(keys(thread, round, ahead).map(|key| (partition_of(key, partitions), key)));
                    records.sort_unstable_by_key(|(partition, _)| *partition);
                    for batch in records.chunk_by(|one, next| one.0 == next.0) {
                        bare.write(batch[0].0, batch.iter().map(|(_, key)| (&key[..], &VALUE[..])), &mut unsynced);
                    }
                    bare.commit(&mut unsynced);
                }
            })
        });
        let store = LazyCell::new(|| Store::new(partitions));
        let producer = LazyCell::new(|| store.broker.producer(ProducerConfig::new()).unwrap());
        group.function("thalweg", || {
            let producer = &*producer;
            run_on_threads(threads, |thread| {
                let send = |key: [u8; 8]| producer.send(ProducerRecord::new("t", &VALUE).key(&key)).unwrap();
                let mut acks = Vec::new();
                for round in 0..rounds {
                    acks.extend(keys(thread, round, ahead).map(send));
                    for ack in acks.drain(..) {
                        ack.wait().unwrap();
                    }
                }
            })
        });
        group.finish();
    }
}

/// The partitions that a transaction writes records to, and its number of records in each.
const TRANSACTION_PARTITIONS: usize = 3;
const RECORDS_PER_PARTITION: usize = 3;

fn transactions(criterion: &mut Criterion) {
    /// The baseline's partitions for committed offsets and for the state of transactions.
    const OFFSETS: usize = TRANSACTION_PARTITIONS;
    const DECISIONS: usize = OFFSETS + 1;
    for (threads, each) in [(1, 200), (8, 100)] {
        let name = format!("transactions_{threads}");
        let (threads, each) = size((threads, each), (threads.min(2), 2));
        let bare = LazyCell::new(|| BareStore::new(DECISIONS + 1));
        let mut group = Group::new(criterion, name, Throughput::Elements((threads * each) as u64), []);
        group.bare("bare", || {
            let bare = &*bare;
            let records =
                |count, key_len, value_len| std::iter::repeat_n((&VALUE[..key_len], &VALUE[..value_len]), count);
            run_on_threads(threads, |_| {
                let mut unsynced = Vec::new();
                for _ in 0..each {
                    for partition in 0..TRANSACTION_PARTITIONS {
                        bare.write(partition, records(RECORDS_PER_PARTITION, 0, VALUE.len()), &mut unsynced);
                    }
                    bare.write(OFFSETS, records(1, 20, 24), &mut unsynced);
                    bare.write(DECISIONS, records(1, 8, 80), &mut unsynced);
                    for partition in 0..=OFFSETS {
                        bare.write(partition, records(1, 4, 6), &mut unsynced); // the marker
                    }
                    bare.commit(&mut unsynced);
                }
            })
        });
        let store = LazyCell::new(|| Store::new(TRANSACTION_PARTITIONS));
        let processors = LazyCell::new(|| {
            store.broker.create_topic("input", threads as i32, TopicConfig::new()).unwrap();
            (0..threads).map(|number| Processor::new(&store.broker, number)).collect::<Vec<_>>()
        });
        group.function("thalweg", || {
            let processors = &*processors;
            run_on_threads(threads, |thread| {
                for _ in 0..each {
                    processors[thread].commit_transaction();
                }
            })
        });
        group.finish();
    }
}

/// A transactional producer, with the group and the partition whose offset it commits.
struct Processor {
    producer: Producer,
    group: ConsumerGroupMetadata,
    input: TopicPartition,
}

impl Processor {
    fn new(broker: &Broker, number: usize) -> Self {
        let name = format!("processor-{number}");
        let producer = broker.producer(ProducerConfig::new().transactional_id(&*name)).unwrap();
        producer.init_transactions().unwrap();
        let consumer = broker.consumer(ConsumerConfig::new().group_id(name).enable_auto_commit(false)).unwrap();
        Processor {
            producer,
            group: consumer.group_metadata().unwrap(),
            input: TopicPartition::new("input", number as i32),
        }
    }

    fn commit_transaction(&self) {
        self.producer.begin_transaction().unwrap();
        for number in 0..TRANSACTION_PARTITIONS * RECORDS_PER_PARTITION {
            let partition = (number % TRANSACTION_PARTITIONS) as i32;
            self.producer.send(ProducerRecord::new("t", &VALUE).partition(partition)).unwrap().detach();
        }
        let offset = (self.input.clone(), OffsetAndMetadata::from(0));
        self.producer.send_offsets_to_transaction(&[offset], &self.group).unwrap();
        self.producer.commit_transaction().unwrap();
    }
}
