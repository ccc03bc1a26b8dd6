//! Delivery callbacks and interceptors: each runs once and in order, and may call back into the producer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use thalweg::simulation::{Background, Fault, OperationKind};
use thalweg::{
    Acks, Durability, ErrorKind, OwnedRecord, Producer, ProducerConfig, ProducerInterceptor, ProducerRecord,
    RecordMetadata, Result, TopicConfig,
};

use crate::support::{
    HOUR, SimulatedBroker, TestDir, all_values, assert_memory_released, eventually, no_fsync, producer, tp,
};

/// The calls of callbacks, as pairs of callback number and offset. A failure has offset -1.
#[derive(Clone, Debug, Default)]
struct CallbackLog(Arc<Mutex<Vec<(usize, i64)>>>);

impl CallbackLog {
    /// Returns a callback that records its outcome under `number`.
    fn callback(&self, number: usize) -> impl FnOnce(Result<RecordMetadata>) + Send + 'static {
        let calls = self.clone();
        move |outcome| calls.record(number, &outcome)
    }

    fn record(&self, number: usize, outcome: &Result<RecordMetadata>) {
        self.0.lock().unwrap().push((number, outcome.as_ref().map_or(-1, |sent| sent.offset)));
    }

    fn all(&self) -> Vec<(usize, i64)> {
        self.0.lock().unwrap().clone()
    }

    fn len(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

fn long_linger() -> ProducerConfig {
    ProducerConfig::new().linger(HOUR).max_block(Duration::ZERO)
}

#[test]
fn callbacks_run_once_in_partition_order() {
    const THREADS: usize = 4;
    const RECORDS: usize = 200;
    for mode in [Durability::Os, Durability::Fsync] {
        let store = TestDir::new();
        let broker = store.open_with_topic(2, TopicConfig::new().durability(mode));
        let producer = broker.producer(ProducerConfig::new().batch_size(300)).unwrap();
        let calls = [CallbackLog::default(), CallbackLog::default()];
        thread::scope(|scope| {
            for thread in 0..THREADS {
                let (producer, calls) = (&producer, &calls);
                scope.spawn(move || {
                    for number in 0..RECORDS {
                        let record = ProducerRecord::new("t", "v").partition(number as i32 % 2);
                        let call = calls[number % 2].callback(thread * RECORDS + number);
                        producer.send(record).unwrap().on_complete(call);
                    }
                });
            }
        });
        producer.flush().unwrap();
        for calls in calls {
            eventually("all callbacks", || calls.len() == THREADS * RECORDS / 2);
            let calls = calls.all();
            for thread in 0..THREADS {
                // Order holds only per thread: a record may be written before its callback is registered, which then
                // runs late.
                let own = || calls.iter().filter(|(number, _)| number / RECORDS == thread);
                assert!(own().map(|(number, _)| number).is_sorted(), "{mode:?}: callbacks must run in send order");
                assert!(own().map(|(_, offset)| offset).is_sorted(), "{mode:?}: {calls:?}");
                assert_eq!(own().count(), RECORDS / 2);
            }
            let mut offsets: Vec<_> = calls.iter().map(|(_, offset)| *offset).collect();
            offsets.sort_unstable();
            assert!(offsets.into_iter().eq(0..calls.len() as i64), "{mode:?}: each callback must run once");
        }
    }
}

#[test]
fn callback_runs_without_flush_or_wait() {
    for acks in [Acks::None, Acks::Leader, Acks::All] {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, TopicConfig::new().durability(Durability::Fsync));
        let producer = broker.producer(ProducerConfig::new().acks(acks)).unwrap();
        let calls = CallbackLog::default();
        for number in 0..3 {
            producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(number));
        }
        eventually("callbacks from the background threads", || calls.len() == 3);
        let offset = |number| if acks == Acks::None { -1 } else { number };
        assert_eq!(calls.all(), [(0, offset(0)), (1, offset(1)), (2, offset(2))], "{acks:?}");
    }
}

#[test]
fn callback_runs_when_record_is_synced() {
    let simulated = SimulatedBroker::with_topic(1, TopicConfig::new().durability(Durability::Fsync));
    let producer = simulated.broker.producer(long_linger()).unwrap();
    let calls = CallbackLog::default();
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(0));
    assert_eq!(calls.len(), 0);
    simulated.advance(HOUR);
    assert_eq!((calls.len(), all_values(&simulated.broker).len()), (0, 0), "the record is written but not yet synced");
    simulated.sync_all();
    assert_eq!(calls.all(), [(0, 0)]);
    // The callback also runs if another caller's `wait` performs the sync.
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(1));
    producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
    Background::of(&simulated.broker).run_timers();
    assert_eq!(calls.all(), [(0, 0), (1, 1)]);
}

#[test]
fn callback_on_completed_ack_runs_immediately() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(long_linger()).unwrap();
    let calls = CallbackLog::default();
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    producer.flush().unwrap();
    ack.on_complete(calls.callback(0));
    assert_eq!(calls.all(), [(0, 0)]);
    producer.send(ProducerRecord::new("none", "v")).unwrap().on_complete(calls.callback(1));
    assert_eq!(calls.all()[1], (1, -1), "a rejected record completes immediately");
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    drop(producer);
    ack.on_complete(calls.callback(2));
    assert_eq!(calls.all()[2], (2, 1), "the callback must run after the producer is dropped");
}

#[test]
fn callbacks_run_in_record_order_not_registration_order() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(long_linger().batch_size(100)).unwrap();
    let calls = CallbackLog::default();
    let (mut records, held) = (Vec::new(), broker.producer(long_linger()).unwrap());
    for _ in 0..3 {
        records.push(held.send(ProducerRecord::new("t", "v")).unwrap());
    }
    for (number, ack) in records.into_iter().enumerate().rev() {
        ack.on_complete(calls.callback(number));
    }
    held.flush().unwrap();
    assert_eq!(calls.all(), [(0, 0), (1, 1), (2, 2)]);
    producer.close().unwrap();
}

#[test]
fn failure_callbacks_run_once_and_in_order() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(long_linger().retries(0)).unwrap();
    let calls = CallbackLog::default();
    let send = |number| producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(number));
    (0..2).for_each(send);
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(28).written(0));
    producer.flush().unwrap();
    (2..4).for_each(send);
    producer.flush().unwrap();
    assert_eq!(calls.all(), [(0, -1), (1, -1), (2, 0), (3, 1)]);
}

#[test]
fn callbacks_can_chain_thousands_of_sends() {
    fn chain(producer: Arc<Producer>, calls: CallbackLog, left: usize) {
        let ack = producer.send(ProducerRecord::new("t", "v").partition(left as i32 % 2)).unwrap();
        let weak = Arc::downgrade(&producer);
        ack.on_complete(move |outcome| {
            calls.record(left, &outcome);
            if let Some(producer) = weak.upgrade().filter(|_| left > 0) {
                chain(producer, calls, left - 1);
            }
        });
    }
    const LEVELS: usize = 5000;
    for config in [
        ProducerConfig::new().linger(Duration::ZERO),
        ProducerConfig::new().linger(Duration::from_millis(1)),
        ProducerConfig::new().batch_size(0),
    ] {
        let levels = if config.to_properties().contains(&("linger.ms", "1".to_owned())) { 20 } else { LEVELS };
        let store = TestDir::new();
        let broker = store.open_with_topic(2, no_fsync());
        let (producer, calls) = (Arc::new(broker.producer(config).unwrap()), CallbackLog::default());
        chain(Arc::clone(&producer), calls.clone(), levels);
        eventually("the last callback of the chain", || calls.len() == levels + 1);
        assert!(calls.all().iter().map(|(left, _)| *left).eq((0..=levels).rev()));
        assert_memory_released(&producer);
    }
}

#[test]
fn flush_and_wait_inside_callback_return_illegal_state() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = Arc::new(broker.producer(long_linger()).unwrap());
    let (errors, inner) = (Arc::new(Mutex::new(Vec::new())), Arc::downgrade(&producer));
    let captured = Arc::clone(&errors);
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(move |_| {
        let producer = inner.upgrade().unwrap();
        let send = || producer.send(ProducerRecord::new("t", "inner")).unwrap();
        let all = producer.send_all([ProducerRecord::new("t", "inner")]).unwrap();
        let rejected = [producer.flush().unwrap_err(), send().wait().unwrap_err(), all.wait().unwrap_err()];
        captured.lock().unwrap().extend(rejected);
    });
    producer.flush().unwrap();
    let errors = std::mem::take(&mut *errors.lock().unwrap());
    assert_eq!(errors.len(), 3);
    for error in errors {
        assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
    }
    producer.flush().unwrap();
    assert_eq!(all_values(&broker).len(), 3, "the records must still be sent");
}

#[test]
fn callback_can_wait_on_completed_ack() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(long_linger()).unwrap();
    let known = producer.send(ProducerRecord::new("t", "known")).unwrap();
    producer.flush().unwrap();
    let rejected = producer.send(ProducerRecord::new("none", "v")).unwrap();
    let seen = Arc::new(Mutex::new(None));
    let captured = Arc::clone(&seen);
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(move |_| {
        let limited = known.wait_timeout(HOUR).unwrap().offset;
        *captured.lock().unwrap() = Some((limited, known.wait().unwrap().offset, rejected.wait().is_err()));
    });
    producer.flush().unwrap();
    assert_eq!(*seen.lock().unwrap(), Some((0, 0, true)));
}

#[test]
fn callback_can_close_its_producer() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let producer = Arc::new(simulated.broker.producer(long_linger()).unwrap());
    let (calls, inner) = (CallbackLog::default(), Arc::downgrade(&producer));
    let other = producer.send(ProducerRecord::new("t", "not written yet").partition(1)).unwrap();
    let first = producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap();
    let after = calls.clone();
    first.on_complete(move |outcome| {
        let producer = inner.upgrade().unwrap();
        producer.close().unwrap();
        producer.close().unwrap();
        assert_eq!(producer.send(ProducerRecord::new("t", "v")).unwrap_err().kind(), &ErrorKind::Closed);
        after.record(0, &outcome);
    });
    other.on_complete(calls.callback(1));
    producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap().on_complete(calls.callback(2));
    let last = producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap();
    assert_eq!(last.wait().unwrap().offset, 2);
    let mut all = calls.all();
    all.sort_unstable();
    assert_eq!(all, [(0, 0), (1, -1), (2, 1)]);
    assert_memory_released(&producer);
}

#[test]
fn panicking_callback_does_not_affect_other_callbacks() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(long_linger()).unwrap();
    let calls = CallbackLog::default();
    let send = || producer.send(ProducerRecord::new("t", "v")).unwrap();
    send().on_complete(calls.callback(0));
    send().on_complete(|_| std::panic::resume_unwind(Box::new("on purpose")));
    send().on_complete(calls.callback(2));
    producer.flush().unwrap();
    assert_eq!(calls.all(), [(0, 0), (2, 2)]);
    producer
        .send(ProducerRecord::new("none", "v"))
        .unwrap()
        .on_complete(|_| std::panic::resume_unwind(Box::new("on purpose")));
    let ack = send();
    ack.on_complete(calls.callback(3));
    producer.flush().unwrap();
    producer.flush().unwrap();
    assert_eq!(calls.all()[2], (3, 3), "this thread must still be able to flush");
}

#[test]
fn producer_drop_and_broker_close_run_pending_callbacks() {
    for mode in [Durability::Os, Durability::Fsync] {
        for ends_broker in [false, true] {
            let store = TestDir::new();
            let broker = store.open_with_topic(2, TopicConfig::new().durability(mode));
            let producer = broker.producer(long_linger()).unwrap();
            let calls = CallbackLog::default();
            for number in 0..6 {
                let record = ProducerRecord::new("t", "v").partition(number as i32 % 2);
                producer.send(record).unwrap().on_complete(calls.callback(number));
            }
            if ends_broker {
                broker.close().unwrap();
                assert_eq!(calls.len(), 6, "{mode:?}: close must run all callbacks before it returns");
            } else {
                drop(producer);
                eventually("all callbacks", || calls.len() == 6);
            }
            let mut all = calls.all();
            all.sort_unstable();
            assert_eq!(all, [(0, 0), (1, 0), (2, 1), (3, 1), (4, 2), (5, 2)], "{mode:?}, broker: {ends_broker}");
        }
    }
}

#[test]
fn dropping_producer_on_full_disk_fails_each_callback_once() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(long_linger()).unwrap();
    let calls = CallbackLog::default();
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(28).written(0).for_ever());
    for number in 0..3 {
        producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(number));
    }
    drop(producer);
    assert_eq!(calls.all(), [(0, -1), (1, -1), (2, -1)]);
    simulated.disk.heal();
    simulated.advance(HOUR);
    assert_eq!((calls.len(), all_values(&simulated.broker).len()), (3, 0));
}

/// An interceptor that redirects records to `topic` and `partition`, and records their acknowledgements.
#[derive(Debug)]
struct RedirectInterceptor {
    calls: CallbackLog,
    headers: Arc<Mutex<Vec<String>>>,
    topic: &'static str,
    partition: Option<i32>,
}

impl ProducerInterceptor for RedirectInterceptor {
    fn on_send(&self, mut record: OwnedRecord) -> OwnedRecord {
        record.topic = self.topic.to_owned();
        record.partition = self.partition;
        record.headers.push(("by".to_owned(), None));
        record
    }

    fn on_acknowledgement(&self, outcome: &Result<RecordMetadata>, headers: &[(String, Option<Vec<u8>>)]) {
        self.calls.record(100, outcome);
        self.headers.lock().unwrap().extend(headers.iter().map(|(name, _)| name.clone()));
    }
}

fn redirecting(
    calls: &CallbackLog,
    topic: &'static str,
    partition: Option<i32>,
) -> (ProducerConfig, Arc<Mutex<Vec<String>>>) {
    let headers = Arc::default();
    let redirect = RedirectInterceptor { calls: calls.clone(), headers: Arc::clone(&headers), topic, partition };
    (long_linger().interceptor(redirect), headers)
}

#[test]
fn interceptor_sees_acknowledgement_before_callback_runs() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, no_fsync());
    let calls = CallbackLog::default();
    let (config, headers) = redirecting(&calls, "t", Some(2));
    let producer = broker.producer(config).unwrap();
    let record = || ProducerRecord::new("elsewhere", "v").partition(0).header("own", Some("1"));
    let ack = producer.send(record()).unwrap();
    ack.on_complete(calls.callback(0));
    producer.try_send(record()).unwrap().on_complete(calls.callback(1));
    crate::support::block_on(producer.send_async(record())).unwrap().on_complete(calls.callback(2));
    producer.flush().unwrap();
    assert_eq!(calls.all(), [(100, 0), (0, 0), (100, 1), (1, 1), (100, 2), (2, 2)]);
    assert_eq!(*headers.lock().unwrap(), ["own", "by"].repeat(3));
    assert_eq!(broker.partition(&tp(2)).unwrap().log_end().unwrap(), 3, "the interceptor chooses topic and partition");
    // The interceptor also sees detached records.
    producer.send(record()).unwrap().detach();
    producer.close().unwrap();
    assert_eq!(calls.all().last(), Some(&(100, 3)));
}

#[test]
fn interceptor_sees_rejected_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let calls = CallbackLog::default();
    let (config, headers) = redirecting(&calls, "none", None);
    let producer = broker.producer(config).unwrap();
    let ack = producer.send(ProducerRecord::new("t", "v").header("own", None::<&str>)).unwrap();
    assert_eq!(calls.all(), [(100, -1)]);
    ack.on_complete(calls.callback(0));
    assert_eq!(calls.all(), [(100, -1), (0, -1)]);
    assert_eq!(*headers.lock().unwrap(), ["own", "by"]);

    let (config, _) = redirecting(&calls, "t", Some(-5));
    let producer = broker.producer(config).unwrap();
    let error = producer.send(ProducerRecord::new("t", "v")).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    assert_eq!(calls.all()[2..], [(100, -1)], "the interceptor must also see errors that send returns");
    producer.close().unwrap();
    producer.send(ProducerRecord::new("t", "v")).unwrap_err();
    assert_eq!(calls.len(), 3, "a closed producer must not call interceptors");
}

#[test]
fn callbacks_of_one_partition_never_run_concurrently() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = producer(&broker);
    let (inside, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..200 {
                    let (inside, most) = (Arc::clone(&inside), Arc::clone(&most));
                    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
                    ack.on_complete(move |_| {
                        most.fetch_max(inside.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                        thread::yield_now();
                        inside.fetch_sub(1, Ordering::SeqCst);
                    });
                    producer.flush().unwrap();
                }
            });
        }
    });
    assert_eq!(most.load(Ordering::SeqCst), 1);
}

#[test]
fn failed_fsync_passes_error_to_callbacks_of_all_records_it_covered() {
    let simulated = SimulatedBroker::with_topic(1, TopicConfig::new().durability(Durability::Fsync));
    let producer = simulated.broker.producer(long_linger()).unwrap();
    let calls = CallbackLog::default();
    producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
    for number in 0..3 {
        producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(number));
    }
    simulated.advance(HOUR);
    assert_eq!(calls.len(), 0);
    simulated.disk.fail(Fault::of(OperationKind::Sync));
    simulated.sync_all();
    simulated.advance(HOUR);
    assert_eq!(calls.all(), [(0, -1), (1, -1), (2, -1)]);
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(3));
    assert!(producer.flush().is_err());
    simulated.advance(HOUR);
    assert_eq!(calls.all()[3..], [(3, -1)]);
    assert_memory_released(&producer);
}

#[test]
fn topic_deletion_runs_pending_callbacks() {
    let simulated = SimulatedBroker::with_topic(1, TopicConfig::new().durability(Durability::Fsync));
    let producer = simulated.broker.producer(long_linger()).unwrap();
    let calls = CallbackLog::default();
    let send = |number| producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(number));
    send(0);
    simulated.advance(HOUR);
    send(1);
    assert_eq!(calls.len(), 0, "the first record is not synced yet, and the second is still lingering");
    simulated.broker.delete_topic("t").unwrap();
    simulated.advance(HOUR);
    let all = calls.all();
    assert_eq!((all.len(), all.last()), (2, Some(&(1, -1))), "{all:?}");
    assert_memory_released(&producer);
}

/// Runs `call` while another thread is inside a record's callback, which returns after `duration` or after `call` has.
/// Returns whether the callback returned first.
fn outlasts_running_callback(producer: &Producer, duration: Duration, call: impl FnOnce()) -> bool {
    let ((entered, has_entered), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let (finished, has_finished) = mpsc::channel();
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    ack.wait_timeout(HOUR).unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            ack.on_complete(move |_| {
                entered.send(()).unwrap();
                let _ = released.recv_timeout(duration);
                finished.send(()).unwrap();
            });
        });
        has_entered.recv().unwrap();
        call();
        let was_first = has_finished.try_recv().is_ok();
        drop(release);
        was_first
    })
}

#[test]
fn flush_and_close_wait_for_a_callback_that_runs_on_another_thread() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(long_linger()).unwrap();
    let duration = Duration::from_millis(200);
    assert!(outlasts_running_callback(&producer, duration, || producer.flush().unwrap()));
    assert!(outlasts_running_callback(&producer, duration, || producer.close().unwrap()));
}

#[test]
fn flush_waits_for_a_running_callback_of_a_deleted_topic() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(long_linger()).unwrap();
    assert!(outlasts_running_callback(&producer, Duration::from_millis(500), || {
        broker.delete_topic("t").unwrap();
        producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap_err(); // retires the topic's queue
        producer.flush().unwrap();
    }));
}

#[test]
fn close_timeout_does_not_wait_longer_for_a_callback() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(long_linger()).unwrap();
    let close = || producer.close_timeout(Duration::from_millis(10)).unwrap();
    assert!(!outlasts_running_callback(&producer, Duration::from_secs(60), close));
}

#[test]
fn transaction_commit_waits_for_a_callback_that_runs_on_another_thread() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(ProducerConfig::new().transactional_id("id")).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    assert!(outlasts_running_callback(&producer, Duration::from_millis(500), || producer
        .commit_transaction()
        .unwrap()));
}

#[test]
fn flush_does_not_wait_for_work_that_a_callback_has_deferred() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let [flushed, other] = [(); 2].map(|()| broker.producer(long_linger()).unwrap());
    let [first, second] = [&flushed, &other].map(|producer| {
        let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
        ack.wait_timeout(HOUR).unwrap();
        ack
    });
    let ((entered, has_entered), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let (finished, has_finished) = mpsc::channel();
    let deferred = move |_| {
        entered.send(()).unwrap();
        let _ = released.recv_timeout(Duration::from_secs(30));
        finished.send(()).unwrap();
    };
    thread::scope(|scope| {
        scope.spawn(|| first.on_complete(|_| second.on_complete(deferred)));
        has_entered.recv().unwrap();
        flushed.flush().unwrap();
        assert!(has_finished.try_recv().is_err(), "the flush waited for the other producer's callback");
        drop(release);
    });
}

#[test]
fn callbacks_still_run_after_dropping_a_panic_has_panicked() {
    struct PanicsOnDrop;
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("injected panic");
        }
    }
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let (producer, calls) = (broker.producer(long_linger()).unwrap(), CallbackLog::default());
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(|_| std::panic::panic_any(PanicsOnDrop));
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(calls.callback(1));
    producer.flush().unwrap();
    assert_eq!(calls.all(), [(1, 1)]);
}
