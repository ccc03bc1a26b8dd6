//! Unusual use of producers: closing them under waiting senders, recursive callbacks, and polling completed futures.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Fault, OperationKind};
use thalweg::{
    Ack, Broker, ErrorKind, OwnedRecord, Producer, ProducerConfig, ProducerInterceptor, ProducerRecord, RecordMetadata,
    Result, TopicConfig,
};

use crate::support::{SimulatedBroker, TestDir, WakeCounter, all_values, in_virtual_time, no_fsync, ready};

/// The default `batch.size`, so that there is memory for exactly one batch.
const MEMORY: u64 = 16_384;

const HOUR: Duration = Duration::from_secs(3600);

/// Calls `close` while a future and a thread wait for memory, and asserts that both fail with `Closed`.
fn assert_close_fails_waiters(close: impl FnOnce(Broker, &Producer) -> Option<Broker>) {
    let store = TestDir::new();
    let broker = store.open_with_topic(4, no_fsync());
    let config = ProducerConfig::new().buffer_memory(MEMORY).linger(HOUR).max_block(HOUR);
    let producer = Arc::new(broker.producer(config).unwrap());
    // The memory goes to a future that is never polled again.
    let ack = producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap();
    let (mut sleeping, woken) = (producer.send_async(ProducerRecord::new("t", "v").partition(1)), WakeCounter::new());
    assert!(woken.poll(&mut sleeping).is_pending());
    ack.wait().unwrap();
    let (mut waiting, wakes) = (producer.send_async(ProducerRecord::new("t", "v").partition(2)), WakeCounter::new());
    assert!(wakes.poll(&mut waiting).is_pending());
    let send = Arc::clone(&producer);
    let thread = thread::spawn(move || {
        send.send(ProducerRecord::new("t", "v").partition(3)).map(Ack::detach).map_err(|error| error.kind().clone())
    });
    thread::sleep(Duration::from_millis(1));
    assert!(!thread.is_finished());
    assert_eq!(wakes.count(), 0);
    let _still_open = close(broker, &producer);
    assert!(wakes.count() > 0, "the waiting future was not woken");
    assert_eq!(*ready(wakes.poll(&mut waiting)).unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(thread.join().unwrap(), Err(ErrorKind::Closed));
}

#[test]
fn producer_close_fails_all_sends_waiting_for_buffer_memory() {
    in_virtual_time(|| {
        assert_close_fails_waiters(|broker, producer| {
            producer.close().unwrap();
            Some(broker)
        });
    });
}

#[test]
fn broker_close_fails_all_sends_waiting_for_buffer_memory() {
    in_virtual_time(|| {
        assert_close_fails_waiters(|broker, _| {
            broker.close().unwrap();
            None
        });
    });
}

type CallOrder = Arc<Mutex<Vec<&'static str>>>;

#[derive(Debug)]
struct RecordingInterceptor(CallOrder);

impl ProducerInterceptor for RecordingInterceptor {
    fn on_send(&self, record: OwnedRecord) -> OwnedRecord {
        record
    }

    fn on_acknowledgement(&self, _: &Result<RecordMetadata>, _: &[(String, Option<Vec<u8>>)]) {
        self.0.lock().unwrap().push("interceptor");
    }
}

#[test]
fn interceptor_runs_before_callback_for_each_pending_record() {
    let (store, seen) = (TestDir::new(), CallOrder::default());
    let broker = store.open_with_topic(1, no_fsync());
    let config = ProducerConfig::new().linger(HOUR).interceptor(RecordingInterceptor(Arc::clone(&seen)));
    let producer = broker.producer(config).unwrap();
    for _ in 0..4 {
        let seen = Arc::clone(&seen);
        let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
        ack.on_complete(move |_| seen.lock().unwrap().push("application"));
    }
    producer.flush().unwrap();
    assert_eq!(*seen.lock().unwrap(), ["interceptor", "application"].repeat(4));
}

/// Sends a record whose callback sends the next, `left` times.
fn send_chain(producer: &Arc<Producer>, topic: &'static str, left: i32, partitions: i32, calls: &Arc<AtomicUsize>) {
    let (next, calls) = (Arc::clone(producer), Arc::clone(calls));
    let ack = producer.send(ProducerRecord::new(topic, "v").partition(left % partitions)).unwrap();
    ack.on_complete(move |_| {
        calls.fetch_add(1, Ordering::SeqCst);
        if left > 1 {
            send_chain(&next, topic, left - 1, partitions, &calls);
        }
    });
}

/// Sends `count` records on a thread with a small stack, each from the previous record's callback. Returns the number
/// of callbacks that ran.
fn calls(topic: &'static str, count: i32, partitions: i32) -> usize {
    let store = TestDir::new();
    let broker = store.open_with_topic(partitions, no_fsync());
    let config = ProducerConfig::new().max_block(Duration::ZERO).linger(Duration::ZERO);
    let (producer, calls) = (Arc::new(broker.producer(config).unwrap()), Arc::new(AtomicUsize::new(0)));
    let sending = Arc::clone(&calls);
    let send = move || send_chain(&producer, topic, count, partitions, &sending);
    thread::Builder::new().stack_size(1 << 18).spawn(send).unwrap().join().unwrap();
    broker.close().unwrap();
    calls.load(Ordering::SeqCst)
}

#[test]
fn chained_callbacks_of_rejected_records_do_not_overflow_stack() {
    in_virtual_time(|| {
        assert_eq!(calls("no topic of that name", 10_000, 1), 10_000);
    });
}

#[test]
fn chained_callbacks_across_partitions_do_not_overflow_stack() {
    in_virtual_time(|| {
        assert_eq!(calls("t", 1000, 150), 1000);
    });
}

#[test]
fn polling_completed_send_future_sends_nothing() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    let (mut future, wakes) = (producer.send_async(ProducerRecord::new("t", "v")), WakeCounter::new());
    ready(wakes.poll(&mut future)).unwrap().wait().unwrap();
    let again = ready(wakes.poll(&mut future)).unwrap_err();
    assert!(matches!(again.kind(), ErrorKind::IllegalState { .. }), "{again}");
    producer.close().unwrap();
    assert_eq!(all_values(&broker).len(), 1);
}

#[test]
fn split_batch_is_fully_written_despite_transient_disk_full_error() {
    for writes in 0..25 {
        let simulated = SimulatedBroker::with_topic(1, no_fsync());
        let config = ProducerConfig::new().linger(Duration::from_secs(5)).batch_size(1 << 20).enable_idempotence(false);
        let producer = simulated.broker.producer(config).unwrap();
        let send = |number: u8| producer.send(ProducerRecord::new("t", &[number; 1000])).unwrap();
        let acks: Vec<_> = (0..50).map(send).collect();
        simulated.broker.alter_topic("t", no_fsync().max_message_bytes(5000)).unwrap();
        simulated.disk.fail(Fault::of(OperationKind::Write).errno(28).after(writes));
        simulated.advance(Duration::from_secs(6));
        simulated.advance(Duration::from_secs(6));
        let offsets = acks.iter().map(|ack| ack.try_wait().unwrap().unwrap().offset);
        assert!(offsets.eq(0..50), "after {writes} writes");
        assert!(all_values(&simulated.broker).into_iter().eq((0..50).map(|number| vec![number; 1000])));
        let stats = producer.stats();
        assert_eq!((stats.record_send_total, stats.record_error_total), (50, 0));
        assert!(
            stats.batch_size_avg < 60_000.0,
            "failed attempts must not count toward the average: {}",
            stats.batch_size_avg
        );
    }
}

#[test]
fn async_send_for_a_missing_topic_is_woken_again_after_an_unrelated_wake_up() {
    let store = TestDir::new();
    let broker = store.open();
    let (producer, wakes) = (broker.producer(ProducerConfig::new().max_block(HOUR)).unwrap(), WakeCounter::new());
    let mut send = producer.send_async(ProducerRecord::new("t", "v"));
    assert!(wakes.poll(&mut send).is_pending());
    broker.producer(ProducerConfig::new()).unwrap().close().unwrap(); // wakes all senders that wait for a topic
    assert!(wakes.poll(&mut send).is_pending());
    let before = wakes.count();
    broker.create_topic("t", 1, no_fsync()).unwrap();
    assert_eq!((before, wakes.count()), (1, 2));
}

#[test]
fn flush_succeeds_while_its_topic_is_deleted() {
    crate::support::with_schedules(60, || {
        let store = TestDir::new();
        let broker = store.open_with_topic(4, no_fsync());
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        (0..4).for_each(|number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap().detach());
        thread::scope(|scope| {
            let deletion = scope.spawn(|| broker.delete_topic("t").unwrap());
            while !deletion.is_finished() {
                producer.flush().unwrap();
            }
        });
    });
}
