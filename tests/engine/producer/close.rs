//! Pending records when the producer or the broker closes, or the topic is deleted.

use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Background, Fault, OperationKind};
use thalweg::{
    Acks, Broker, Durability, ErrorKind, Partitioner, Producer, ProducerConfig, ProducerRecord, TopicConfig,
};

use crate::support::{
    FOREVER, HOUR, SimulatedBroker, TestDir, all_values, eventually, in_virtual_time, no_fsync, stall_writer,
    value_for_batch_size,
};

/// More single-record batches than one `send` call writes on behalf of other threads.
const MANY: usize = 100;

fn unbatched() -> ProducerConfig {
    ProducerConfig::new().batch_size(0).linger(Duration::ZERO)
}

/// Queues `MANY` batches while another thread is blocked in a write, and then unblocks that thread.
fn queue_during_blocked_write(simulated: &SimulatedBroker, producer: &Producer) {
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, producer, value_for_batch_size(100));
        for _ in 0..MANY {
            producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap().detach();
        }
        drop(held);
        writer.join().unwrap().unwrap();
    });
}

#[test]
fn producer_drop_writes_all_queued_batches() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(unbatched()).unwrap();
    queue_during_blocked_write(&simulated, &producer);
    assert!(all_values(&simulated.broker).len() < 1 + MANY, "the sending thread should leave some batches queued");
    drop(producer);
    assert_eq!(all_values(&simulated.broker).len(), 1 + MANY);
}

#[test]
fn broker_close_writes_all_queued_batches() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(unbatched()).unwrap();
    queue_during_blocked_write(&simulated, &producer);
    let SimulatedBroker { broker, store, .. } = simulated;
    broker.close().unwrap();
    assert_eq!(all_values(&store.open()).len(), 1 + MANY);
}

/// There are no background threads, so `flush` itself must write the whole queue.
#[test]
fn flush_writes_all_queued_batches() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(unbatched()).unwrap();
    queue_during_blocked_write(&simulated, &producer);
    thread::scope(|scope| {
        let flush = scope.spawn(|| producer.flush());
        let flushed = (0..1_000_000).any(|_| {
            thread::yield_now();
            flush.is_finished() || all_values(&simulated.broker).len() == 1 + MANY
        });
        Background::of(&simulated.broker).run_timers(); // lets the test end if the flush waits for the timer
        assert!(flushed, "only {} records were written", all_values(&simulated.broker).len());
        while !flush.is_finished() {
            Background::of(&simulated.broker).run_timers();
        }
        flush.join().unwrap().unwrap();
    });
}

#[test]
fn deleted_topic_fails_neither_flush_nor_close() {
    let store = TestDir::new();
    let broker = store.open();
    for durability in [Durability::Os, Durability::Fsync] {
        for name in ["gone", "stays"] {
            broker.create_topic(name, 1, TopicConfig::new().durability(durability)).unwrap();
        }
        let [flushed, closed] = [(); 2].map(|()| broker.producer(ProducerConfig::new().linger(HOUR)).unwrap());
        for producer in [&flushed, &closed] {
            for name in ["gone", "stays"] {
                producer.send(ProducerRecord::new(name, "v")).unwrap().wait().unwrap();
            }
        }
        broker.delete_topic("gone").unwrap();
        flushed.flush().unwrap();
        closed.close().unwrap();
        broker.delete_topic("stays").unwrap();
    }
}

/// The batch waits for a retry, which the timer of a closed broker would never run.
#[test]
fn broker_close_unblocks_producer_close_waiting_for_retry() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(ProducerConfig::new().linger(HOUR).retry_backoff(HOUR)).unwrap();
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(28).written(0).for_ever());
    let SimulatedBroker { broker, disk, store: _store } = simulated;
    thread::scope(|scope| {
        let close = scope.spawn(|| producer.close());
        eventually("the first attempt", || producer.stats().record_retry_total == 1);
        disk.heal();
        broker.close().unwrap();
        eventually("the end of Producer::close", || close.is_finished());
        close.join().unwrap().unwrap();
    });
    assert_eq!(ack.wait().unwrap().offset, 0);
}

/// No memory is released while the disk is blocked.
#[test]
fn close_fails_sender_waiting_for_memory() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let config = ProducerConfig::new().batch_size(1000).buffer_memory(1000).linger(Duration::ZERO);
    let producer = simulated.broker.producer(config.max_block(FOREVER)).unwrap();
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(900));
        let waits = scope.spawn(|| producer.send(ProducerRecord::new("t", "v").partition(1)));
        eventually("a sender that waits for memory", || {
            producer.stats().buffer_available_bytes == 0 && !waits.is_finished()
        });
        producer.close_timeout(Duration::ZERO).unwrap_err();
        eventually("the end of the wait", || waits.is_finished());
        assert_eq!(waits.join().unwrap().unwrap_err().kind(), &ErrorKind::Closed);
        drop(held);
        drop(writer.join().unwrap());
    });
}

#[test]
fn expired_batches_are_counted_as_errors_once() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let config =
        unbatched().acks(Acks::Leader).request_timeout(Duration::ZERO).delivery_timeout(Duration::from_secs(10));
    let producer = simulated.broker.producer(config).unwrap();
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(100));
        let ack = producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap();
        simulated.advance(HOUR);
        assert!(matches!(ack.wait().unwrap_err().kind(), ErrorKind::Timeout { .. }));
        drop(held);
        drop(writer.join().unwrap());
    });
    producer.flush().unwrap();
    assert_eq!(producer.stats().record_error_total, 2);
}

/// The sync fails with an error that an open broker would retry.
#[test]
fn failed_sync_at_broker_close_fails_pending_acknowledgements() {
    const EMFILE: i32 = 24;
    let simulated = SimulatedBroker::with_topic(1, TopicConfig::new().internal_segment_bytes(500));
    let producer = simulated.broker.producer(unbatched()).unwrap();
    let send = || producer.send(ProducerRecord::new("t", &value_for_batch_size(300))).unwrap();
    send().wait().unwrap();
    let ack = send(); // starts a new segment, whose name needs a directory sync
    assert!(ack.try_wait().is_none());
    simulated.disk.fail(Fault::of(OperationKind::SyncDir).errno(EMFILE).for_ever());
    simulated.broker.shutdown().unwrap_err();
    let error = ack.try_wait().expect("the acknowledgement must resolve").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Storage { .. }), "{error}");
}

/// Shuts the broker down in the middle of a send, if the record has a key.
#[derive(Debug)]
struct ClosingPartitioner(Arc<Broker>);

impl Partitioner for ClosingPartitioner {
    fn partition(&self, record: &ProducerRecord<'_>, _: i32) -> i32 {
        if record.get_key().is_some() {
            self.0.shutdown().unwrap();
        }
        0
    }
}

#[test]
fn send_that_overlaps_broker_close_does_not_wait_for_the_stopped_timer() {
    let store = TestDir::new();
    let broker = Arc::new(store.open_with_topic(1, TopicConfig::new()));
    let config = ProducerConfig::new().linger(HOUR).partitioner(ClosingPartitioner(Arc::clone(&broker)));
    let producer = broker.producer(config).unwrap();
    producer.send(ProducerRecord::new("t", "v")).unwrap().detach();
    let ack = producer.send(ProducerRecord::new("t", "v").key("k")).unwrap();
    assert_eq!(ack.try_wait().expect("the acknowledgement must resolve").unwrap_err().kind(), &ErrorKind::Closed);
}

/// There are no background threads, so only `flush` can sync the record.
#[test]
fn flush_syncs_the_records_of_a_producer_that_a_callback_has_closed() {
    let simulated = SimulatedBroker::with_topic(1, TopicConfig::new());
    let producer = Arc::new(simulated.broker.producer(unbatched().max_block(Duration::ZERO)).unwrap());
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    let closing = Arc::clone(&producer);
    producer.send(ProducerRecord::new("missing", "v")).unwrap().on_complete(move |_| closing.close().unwrap());
    assert!(ack.try_wait().is_none() && producer.send(ProducerRecord::new("t", "v")).is_err());
    producer.flush().unwrap();
    assert_eq!(ack.try_wait().expect("the record must be synced").unwrap().durability, Durability::Fsync);
}

/// Closing fails the last batch, while an earlier one is still being written.
#[test]
fn flush_waits_for_a_write_that_outlasts_a_concurrent_close() {
    in_virtual_time(|| {
        let simulated = SimulatedBroker::with_topic(1, no_fsync());
        let producer = simulated.broker.producer(unbatched()).unwrap();
        thread::scope(|scope| {
            let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(100));
            producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap().detach();
            let flush = scope.spawn(|| producer.flush());
            thread::sleep(Duration::from_millis(50)); // lets the flush start to wait for the last batch
            producer.close_timeout(Duration::ZERO).unwrap_err();
            thread::sleep(Duration::from_millis(50));
            assert!(!flush.is_finished(), "the flush returned during the write");
            drop(held);
            flush.join().unwrap().unwrap();
            drop(writer.join().unwrap());
        });
    });
}
