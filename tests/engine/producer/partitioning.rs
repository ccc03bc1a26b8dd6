//! Partition selection: custom partitioners, key hashing and sticky partitioning.

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::{Broker, ErrorKind, Partitioner, Producer, ProducerConfig, ProducerRecord, RoundRobinPartitioner};

use crate::support::{
    FOREVER, HOUR, SimulatedBroker, TestDir, WakeCounter, assert_memory_released, block_on, in_virtual_time, no_fsync,
    ready, stall_writer, tp, value_for_batch_size,
};

/// A partitioner that returns a preset partition and records its calls.
#[derive(Clone, Debug, Default)]
struct RecordingPartitioner {
    result: Arc<AtomicI32>,
    calls: Arc<Mutex<Vec<(String, i32)>>>,
}

impl RecordingPartitioner {
    fn returning(partition: i32) -> Self {
        let calls = RecordingPartitioner::default();
        calls.result.store(partition, Ordering::SeqCst);
        calls
    }

    fn count(&self) -> usize {
        self.calls.lock().unwrap().len()
    }
}

impl Partitioner for RecordingPartitioner {
    fn partition(&self, record: &ProducerRecord<'_>, partitions: i32) -> i32 {
        let result = self.result.load(Ordering::SeqCst); // read before the call becomes visible to the test
        self.calls.lock().unwrap().push((record.get_topic().to_owned(), partitions));
        result
    }
}

fn ends(broker: &Broker, partitions: i32) -> Vec<i64> {
    (0..partitions).map(|number| broker.partition(&tp(number)).unwrap().log_end().unwrap()).collect()
}

fn config() -> ProducerConfig {
    ProducerConfig::new().linger(HOUR).max_block(Duration::ZERO)
}

#[test]
fn partitioner_is_called_once_per_record_without_explicit_partition() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    let partitioner = RecordingPartitioner::returning(2);
    let producer = broker.producer(config().partitioner(partitioner.clone())).unwrap();
    producer.send(ProducerRecord::new("t", "v").key("k")).unwrap().detach();
    producer.try_send(ProducerRecord::new("t", "v")).unwrap().detach();
    block_on(producer.send_async(ProducerRecord::new("t", "v"))).unwrap().detach();
    assert_eq!(*partitioner.calls.lock().unwrap(), [(); 3].map(|()| ("t".to_owned(), 3)));
    producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap().detach();
    assert_eq!(partitioner.count(), 3);
    producer.flush().unwrap();
    assert_eq!(ends(&broker, 3), [1, 0, 3]);
}

#[test]
fn partitioner_is_not_called_again_after_waiting_for_memory() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let partitioner = RecordingPartitioner::returning(1);
    let config = config().buffer_memory(3000).batch_size(1000).max_block(FOREVER);
    let producer = simulated.broker.producer(config.partitioner(partitioner.clone())).unwrap();
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(3000));
        let (mut future, wakes) = (producer.send_async(ProducerRecord::new("t", "v")), WakeCounter::new());
        assert!(wakes.poll(&mut future).is_pending());
        assert_eq!(partitioner.count(), 1);
        partitioner.result.store(0, Ordering::SeqCst);
        let sender = scope.spawn(|| producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap().partition);
        while partitioner.count() < 2 {
            thread::yield_now();
        }
        drop(held);
        writer.join().unwrap().unwrap();
        assert_eq!(ready(wakes.poll(&mut future)).unwrap().wait().unwrap().partition, tp(1));
        assert_eq!(sender.join().unwrap(), tp(0));
    });
    assert_eq!(partitioner.count(), 2);
    assert_memory_released(&producer);
}

/// The partition that was chosen before the topic grew still applies.
#[test]
fn partitioner_is_not_called_again_after_waiting_for_partition() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let partitioner = RecordingPartitioner::returning(1);
    let producer = simulated.broker.producer(config().max_block(FOREVER).partitioner(partitioner.clone())).unwrap();
    let (mut future, wakes) = (producer.send_async(ProducerRecord::new("t", "v")), WakeCounter::new());
    assert!(wakes.poll(&mut future).is_pending());
    thread::scope(|scope| {
        let sender = scope.spawn(|| producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap().partition);
        while partitioner.count() < 2 {
            thread::yield_now();
        }
        partitioner.result.store(0, Ordering::SeqCst);
        simulated.broker.create_partitions("t", 2).unwrap();
        assert_eq!(ready(wakes.poll(&mut future)).unwrap().wait().unwrap().partition, tp(1));
        assert_eq!(sender.join().unwrap(), tp(1));
    });
    assert_eq!(partitioner.count(), 2);
    // The partitioner is not called until the topic exists.
    let mut future = producer.send_async(ProducerRecord::new("new", "v"));
    assert!(wakes.poll(&mut future).is_pending());
    assert_eq!(partitioner.count(), 2);
    simulated.broker.create_topic("new", 5, no_fsync()).unwrap();
    ready(wakes.poll(&mut future)).unwrap().detach();
    assert_eq!(partitioner.calls.lock().unwrap()[2..], [("new".to_owned(), 5)]);
}

#[test]
fn negative_partitioner_result_fails_only_that_send() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    let partitioner = RecordingPartitioner::returning(1);
    let producer = broker.producer(config().partitioner(partitioner.clone())).unwrap();
    let before = producer.send(ProducerRecord::new("t", "v")).unwrap();
    for choice in [-1, i32::MIN] {
        partitioner.result.store(choice, Ordering::SeqCst);
        let record = || ProducerRecord::new("t", "v");
        let errors = [
            producer.send(record()).unwrap_err(),
            producer.try_send(record()).unwrap_err().error,
            block_on(producer.send_async(record())).unwrap_err(),
            producer.send_all([record()]).unwrap().wait().unwrap_err(),
        ];
        for error in errors {
            assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
            assert!(error.to_string().contains(&choice.to_string()), "{error}");
        }
    }
    partitioner.result.store(2, Ordering::SeqCst);
    let error = producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap_err();
    assert!(
        matches!(error.kind(), ErrorKind::Timeout { .. }),
        "send should wait for the partition to be created: {error}"
    );
    partitioner.result.store(1, Ordering::SeqCst);
    assert_eq!(producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap().offset, 1);
    assert_eq!(before.wait().unwrap().offset, 0);
    assert_memory_released(&producer);
}

#[test]
fn round_robin_partitioner_cycles_through_partitions() {
    for config in [
        config().partitioner(RoundRobinPartitioner::new()),
        ProducerConfig::from_properties([("partitioner.class", "RoundRobinPartitioner"), ("linger.ms", "1000")])
            .unwrap(),
    ] {
        let store = TestDir::new();
        let broker = store.open_with_topic(3, no_fsync());
        let producer = broker.producer(config).unwrap();
        let sent = (0..9).map(|_| producer.send(ProducerRecord::new("t", "v").key("same")).unwrap().wait().unwrap());
        let partitions: Vec<_> = sent.map(|sent| sent.partition.partition()).collect();
        assert_eq!(partitions, [0, 1, 2, 0, 1, 2, 0, 1, 2]);
    }
}

/// Sends `count` records and returns their partitions, in send order.
fn partitions_of(producer: &Producer, count: usize, key: Option<&str>) -> Vec<i32> {
    let value = [7; 100];
    let send = |_| {
        let record = ProducerRecord::new("t", &value);
        let record = key.map_or(record.clone(), |key| record.key(key));
        producer.send(record).unwrap()
    };
    let acks: Vec<_> = (0..count).map(send).collect();
    producer.flush().unwrap();
    acks.into_iter().map(|ack| ack.wait().unwrap().partition.partition()).collect()
}

#[test]
fn key_selects_partition_unless_keys_are_ignored() {
    in_virtual_time(|| {
        let store = TestDir::new();
        let broker = store.open_with_topic(10, no_fsync());
        let keyed = broker.producer(config().batch_size(1000)).unwrap();
        assert_eq!(partitions_of(&keyed, 200, Some("user-1")), [8; 200], "murmur2 modulo 10");
        let ignoring = broker.producer(config().batch_size(1000).partitioner_ignore_keys(true)).unwrap();
        let mut partitions = partitions_of(&ignoring, 2000, Some("user-1"));
        partitions.sort_unstable();
        partitions.dedup();
        assert_eq!(partitions.len(), 10, "200 batches should reach every partition");
    });
}

/// Adaptive partitioning makes no difference when all partitions are equally fast.
#[test]
fn sticky_partitioning_fills_batches_and_uses_all_partitions() {
    in_virtual_time(|| {
        for adaptive in [true, false] {
            let simulated = SimulatedBroker::with_topic(5, no_fsync());
            let producer = simulated.broker.producer(config().batch_size(1000).partitioner_adaptive(adaptive)).unwrap();
            let partitions = partitions_of(&producer, 4000, None);
            let runs: Vec<_> = partitions.chunk_by(|left, right| left == right).map(<[i32]>::len).collect();
            assert!(runs[..runs.len() - 1].iter().all(|len| *len >= 8), "{adaptive}: {runs:?}");
            for number in 0..5 {
                let count = partitions.iter().filter(|partition| **partition == number).count();
                assert!((400..1400).contains(&count), "{adaptive}: partition {number} got {count} of 4000");
            }
            let stats = producer.stats();
            assert!(stats.records_per_request_avg > 7.5, "batches should be full: {stats}");
        }
    });
}

/// A partition whose writes are blocked has a long queue, so it gets fewer records.
#[test]
fn adaptive_partitioning_avoids_backlogged_partition() {
    in_virtual_time(|| {
        let counted = |adaptive| {
            let simulated = SimulatedBroker::with_topic(2, no_fsync());
            let config = config()
                .batch_size(1000)
                .partitioner_adaptive(adaptive)
                .buffer_memory(10 << 20)
                .enable_idempotence(false);
            let producer = simulated.broker.producer(config).unwrap();
            let mut backlogged = 0;
            thread::scope(|scope| {
                let (held, writer) = stall_writer(scope, &simulated.disk, &producer, b"stuck".to_vec());
                for _ in 0..200 {
                    producer.send(ProducerRecord::new("t", &value_for_batch_size(900)).partition(0)).unwrap().detach();
                }
                // Writes to the other partition block too. A separate thread takes that blocked write, so the other
                // partition also builds a backlog, but a much shorter one.
                let other = scope.spawn(|| {
                    producer.send(ProducerRecord::new("t", &value_for_batch_size(1000)).partition(1)).unwrap().wait()
                });
                held.wait_for(2);
                let acks: Vec<_> =
                    (0..1000).map(|_| producer.send(ProducerRecord::new("t", &[7; 100])).unwrap()).collect();
                drop(held);
                writer.join().unwrap().unwrap();
                other.join().unwrap().unwrap();
                producer.flush_with_timer(&simulated);
                backlogged = acks.into_iter().filter(|ack| ack.try_wait().unwrap().unwrap().partition == tp(0)).count();
            });
            backlogged
        };
        let (adaptive, even) = (counted(true), counted(false));
        assert!(adaptive < even, "{adaptive} of 1000 records with adaptive partitioning, {even} without");
        assert!((250..750).contains(&even), "{even}");
    });
}

trait FlushWithTimer {
    fn flush_with_timer(&self, simulated: &SimulatedBroker);
}

impl FlushWithTimer for Producer {
    /// Flushes while running the simulated timer, which writes long queues.
    fn flush_with_timer(&self, simulated: &SimulatedBroker) {
        thread::scope(|scope| {
            let flushed = scope.spawn(|| self.flush());
            while !flushed.is_finished() {
                simulated.advance(Duration::from_millis(1));
                thread::yield_now();
            }
            flushed.join().unwrap().unwrap();
        });
    }
}

#[test]
fn added_partitions_are_used_immediately() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(config().batch_size(1000)).unwrap();
    assert_eq!(partitions_of(&producer, 50, None), [0; 50]);
    broker.create_partitions("t", 4).unwrap();
    let mut partitions = partitions_of(&producer, 2000, None);
    partitions.sort_unstable();
    partitions.dedup();
    assert_eq!(partitions, [0, 1, 2, 3]);
    assert_eq!(ends(&broker, 4).iter().sum::<i64>(), 2050);
}
