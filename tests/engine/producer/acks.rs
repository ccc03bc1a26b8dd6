//! Acknowledgements: what each `acks` level waits for, the ways to wait, and which records a failure affects.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Background, Fault, OperationKind};
use thalweg::{Acks, Broker, Durability, Error, ErrorKind, Producer, ProducerConfig, ProducerRecord, TopicConfig};

use crate::support::{
    HOUR, SimulatedBroker, TestDir, WakeCounter, all_values, assert_memory_released, block_on, eventually,
    is_unknown_topic, no_fsync, ready, stall_writer, tp,
};

const MODES: [Durability; 3] = [Durability::Os, Durability::Interval, Durability::Fsync];

fn producer_with_acks(broker: &Broker, acks: Acks) -> Producer {
    broker.producer(ProducerConfig::new().acks(acks).linger(HOUR).max_block(Duration::ZERO)).unwrap()
}

fn in_mode(mode: Durability) -> TopicConfig {
    TopicConfig::new().durability(mode)
}

/// Returns the log end offset and the high watermark of `t-0`.
fn ends(broker: &Broker) -> (i64, i64) {
    let partition = broker.partition(&tp(0)).unwrap();
    (partition.log_end().unwrap(), partition.high_watermark().unwrap())
}

#[test]
fn acks_0_completes_before_write_without_offset() {
    for mode in MODES {
        let simulated = SimulatedBroker::with_topic(1, in_mode(mode));
        let producer = producer_with_acks(&simulated.broker, Acks::None);
        let send = || producer.send(ProducerRecord::new("t", "v").key("key").timestamp(7)).unwrap();
        let seen = send().try_wait().unwrap().unwrap();
        assert_eq!((seen.offset, seen.timestamp, seen.partition), (-1, 7, tp(0)));
        assert_eq!((seen.key_size, seen.value_size), (Some(3), Some(1)));
        assert_eq!(send().wait().unwrap().offset, -1);
        assert_eq!(send().wait_timeout(Duration::ZERO).unwrap().offset, -1);
        assert_eq!(block_on(send()).unwrap().offset, -1);
        assert_eq!(ends(&simulated.broker), (0, 0), "{mode:?}: waiting must not end the linger");
        producer.flush().unwrap();
        assert_eq!(ends(&simulated.broker).0, 4);
    }
}

#[test]
fn acks_0_counts_write_failures_without_reporting_them() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = producer_with_acks(&simulated.broker, Acks::None);
    let acks: Vec<_> = (0..3).map(|_| producer.send(ProducerRecord::new("t", "v")).unwrap()).collect();
    simulated.disk.fail(Fault::of(OperationKind::Write));
    producer.flush().unwrap();
    assert!(acks.into_iter().all(|ack| ack.wait().is_ok()));
    let stats = producer.stats();
    assert_eq!((stats.record_send_total, stats.record_error_total), (0, 3));
    // Errors that are known at send time are still reported.
    assert!(is_unknown_topic(&producer.send(ProducerRecord::new("none", "v")).unwrap().wait().unwrap_err()));
}

#[test]
fn acks_1_completes_after_write_before_sync() {
    for mode in MODES {
        let simulated = SimulatedBroker::with_topic(1, in_mode(mode));
        let producer = producer_with_acks(&simulated.broker, Acks::Leader);
        for offset in 0..2 {
            let sent = producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
            assert_eq!((sent.offset, sent.durable_offset), (offset, 0), "{mode:?}");
            assert!(sent.durability < Durability::Fsync, "{mode:?}: {:?}", sent.durability);
        }
        let high_watermark = if mode == Durability::Fsync { 0 } else { 2 };
        assert_eq!(ends(&simulated.broker), (2, high_watermark), "{mode:?}: acks=1 must not wait for a sync");
    }
}

#[test]
fn acks_1_does_not_wait_for_blocked_sync() {
    let simulated = SimulatedBroker::with_topic(1, in_mode(Durability::Fsync));
    let (all, leader) =
        (producer_with_acks(&simulated.broker, Acks::All), producer_with_acks(&simulated.broker, Acks::Leader));
    all.send(ProducerRecord::new("t", "the id of a producer is synced, too")).unwrap().wait().unwrap();
    let held = simulated.disk.hold_syncs();
    thread::scope(|scope| {
        let synced = scope.spawn(|| all.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap());
        held.wait_for(1);
        let sent = leader.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        assert_eq!((sent.offset, ends(&simulated.broker)), (2, (3, 1)));
        assert!(!synced.is_finished(), "acks=all must wait for the sync");
        drop(held);
        let synced = synced.join().unwrap();
        assert_eq!((synced.offset, synced.durability), (1, Durability::Fsync));
    });
}

#[test]
fn acks_all_completes_when_topic_durability_is_met() {
    for mode in MODES {
        let simulated = SimulatedBroker::with_topic(1, in_mode(mode));
        let producer = producer_with_acks(&simulated.broker, Acks::All);
        let sent = producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
        assert_eq!((sent.offset, ends(&simulated.broker)), (0, (1, 1)), "{mode:?}");
        assert_eq!(sent.durable_offset, i64::from(mode == Durability::Fsync), "{mode:?}");
        assert!(mode <= sent.durability, "{mode:?}");
    }
}

/// `wait_timeout`, like `.await`, leaves the sync to the background thread.
#[test]
fn ack_wait_timeout_can_be_called_again_after_timing_out() {
    let simulated = SimulatedBroker::with_topic(1, in_mode(Durability::Fsync));
    let producer = producer_with_acks(&simulated.broker, Acks::All);
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    for _ in 0..2 {
        let error = ack.wait_timeout(Duration::from_secs(1)).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Timeout { .. }) && !is_unknown_topic(&error), "{error}");
        assert!(std::error::Error::source(&error).is_none(), "a plain timeout has no cause");
    }
    assert_eq!(ends(&simulated.broker), (1, 0), "the record should be written but not synced");
    assert!(ack.try_wait().is_none());
    simulated.sync_all();
    for _ in 0..2 {
        assert_eq!(ack.wait_timeout(Duration::ZERO).unwrap().offset, 0);
        assert_eq!(ack.try_wait().unwrap().unwrap().offset, 0);
    }
    assert_eq!(ack.wait().unwrap().offset, 0);
}

#[test]
fn wait_timeout_returns_as_soon_as_record_is_durable() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, in_mode(Durability::Fsync));
    for limit in [HOUR, Duration::MAX] {
        let ack = producer_with_acks(&broker, Acks::All).send(ProducerRecord::new("t", "v")).unwrap();
        assert!(ack.wait_timeout(limit).is_ok());
    }
}

#[test]
fn ack_try_wait_does_not_send_lingering_batch_early() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = producer_with_acks(&simulated.broker, Acks::All);
    let ack = producer.send(ProducerRecord::new("t", "v")).unwrap();
    assert!(ack.try_wait().is_none());
    assert!(ack.try_wait().is_none());
    assert_eq!(ends(&simulated.broker), (0, 0));
    simulated.advance(HOUR);
    assert_eq!(ack.try_wait().unwrap().unwrap().offset, 0, "linger.ms has elapsed");
}

#[test]
fn awaiting_ack_writes_lingering_batch_early() {
    let simulated = SimulatedBroker::with_topic(1, in_mode(Durability::Fsync));
    let producer = producer_with_acks(&simulated.broker, Acks::All);
    let (mut ack, wakes) = (producer.send(ProducerRecord::new("t", "v")).unwrap(), WakeCounter::new());
    assert!(wakes.poll(&mut ack).is_pending());
    assert_eq!((ends(&simulated.broker), wakes.count()), ((1, 0), 0));
    simulated.sync_all();
    assert_eq!(wakes.count(), 1);
    assert_eq!(ready(wakes.poll(&mut ack)).unwrap().offset, 0);
}

#[test]
fn tokio_tasks_await_acks_concurrently() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, in_mode(Durability::Fsync));
    let producer = std::sync::Arc::new(broker.producer(ProducerConfig::new()).unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    runtime.block_on(async {
        let tasks: Vec<_> = (0..20)
            .map(|number: i32| {
                let producer = std::sync::Arc::clone(&producer);
                tokio::spawn(async move {
                    for _ in 0..5 {
                        let value = number.to_string();
                        let record = ProducerRecord::new("t", &value).partition(number % 3);
                        producer.send_async(record).await.unwrap().await.unwrap();
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
    });
    let written = (0..3).map(|number| broker.partition(&tp(number)).unwrap().high_watermark().unwrap()).sum::<i64>();
    assert_eq!(written, 100);
}

/// Another thread writes and syncs the task's batch. The producer may be dropped before the timer wakes the task.
#[test]
fn awaiting_task_is_woken_when_another_thread_writes_its_batch() {
    for drops in [false, true] {
        let simulated = SimulatedBroker::with_topic(1, in_mode(Durability::Fsync));
        let producer = producer_with_acks(&simulated.broker, Acks::All);
        let send = || producer.send(ProducerRecord::new("t", "v")).unwrap();
        let (waits, mut awaits, wakes) = (send(), send(), WakeCounter::new());
        let held = simulated.disk.hold_writes();
        thread::scope(|scope| {
            let syncs = scope.spawn(|| waits.wait().unwrap().offset);
            held.wait_for(1);
            assert!(wakes.poll(&mut awaits).is_pending());
            drop(held);
            assert_eq!(syncs.join().unwrap(), 0);
        });
        if drops {
            drop(producer);
        } else {
            Background::of(&simulated.broker).run_timers();
        }
        assert!(wakes.count() > 0, "drops: {drops}");
        assert_eq!(ready(wakes.poll(&mut awaits)).unwrap().offset, 1);
    }
}

#[test]
fn dropping_ack_does_not_cancel_send() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = producer_with_acks(&broker, Acks::All);
    producer.send(ProducerRecord::new("t", "detached")).unwrap().detach();
    drop(producer.send(ProducerRecord::new("t", "dropped")).unwrap());
    let polled = producer.send(ProducerRecord::new("t", "polled and dropped")).unwrap();
    let mut polled = Box::pin(polled);
    drop(WakeCounter::new().poll(&mut polled));
    drop(polled);
    producer.flush().unwrap();
    assert_eq!(all_values(&broker).len(), 3);
}

fn records(middle: ProducerRecord<'_>) -> [ProducerRecord<'_>; 3] {
    [ProducerRecord::new("t", "first"), middle, ProducerRecord::new("t", "last")]
}

#[test]
fn send_all_fails_only_the_rejected_record() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().max_message_bytes(1000));
    let producer = producer_with_acks(&broker, Acks::All);
    let large = vec![0; 2000];
    let send = || producer.send_all(records(ProducerRecord::new("t", &large))).unwrap();
    let is_bad = |error: &Error| matches!(error.kind(), ErrorKind::RecordTooLarge { limit: 1000, .. });
    let sent = send();
    assert_eq!((sent.len(), sent.is_empty()), (3, false));
    assert!(is_bad(&sent.wait().unwrap_err()));
    for (base, each) in [(2, send().wait_each()), (4, block_on(send()))] {
        assert_eq!(each[0].as_ref().unwrap().offset, base);
        assert!(is_bad(each[1].as_ref().unwrap_err()));
        assert_eq!(each[2].as_ref().unwrap().offset, base + 1);
        assert_eq!(each.len(), 3);
    }
    send().detach();
    let missing = producer.send_all(records(ProducerRecord::new("none", "v"))).unwrap().wait_each();
    assert!(is_unknown_topic(missing[1].as_ref().unwrap_err()) && missing[2].is_ok());
    assert_eq!(all_values(&broker).len(), 10);
    let none = producer.send_all([]).unwrap();
    assert!(none.is_empty() && none.wait().unwrap().is_empty());
    assert_memory_released(&producer);
}

#[test]
fn send_all_reports_illegal_argument_per_record() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = producer_with_acks(&broker, Acks::All);
    let sent = producer.send_all(records(ProducerRecord::new("t", "v").partition(-1))).unwrap();
    let outcomes = sent.wait_each();
    let is_illegal_argument = |error: &Error| matches!(error.kind(), ErrorKind::IllegalArgument { .. });
    assert_eq!(
        outcomes.iter().map(|outcome| outcome.as_ref().err().is_some_and(is_illegal_argument)).collect::<Vec<_>>(),
        [false, true, false]
    );
    assert_eq!(all_values(&broker).len(), 2);
    producer.close().unwrap();
    let error = producer.send_all([ProducerRecord::new("t", "v")]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Closed), "{error}");
}

#[test]
fn failed_batch_fails_only_its_own_records() {
    for acks in [Acks::Leader, Acks::All] {
        let simulated = SimulatedBroker::with_topic(2, no_fsync());
        let producer = producer_with_acks(&simulated.broker, acks);
        let send = |number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap();
        let before = [send(0), send(1)];
        producer.flush().unwrap();
        let failing: Vec<_> = (0..3).map(|_| send(0)).collect();
        let other: Vec<_> = (0..3).map(|_| send(1)).collect();
        simulated.disk.fail(Fault::of(OperationKind::Write).errno(5).written(0));
        for ack in failing {
            let error = ack.wait().unwrap_err();
            assert_eq!(error.partition(), Some(&tp(0)), "{error}");
            assert!(error.is_storage(), "{error}");
        }
        for (offset, ack) in (1..).zip(other) {
            assert_eq!(ack.wait().unwrap().offset, offset);
        }
        for ack in before {
            assert_eq!(ack.wait().unwrap().offset, 0);
        }
        let stats = producer.stats();
        assert_eq!((stats.record_send_total, stats.record_error_total), (5, 3));
        assert_memory_released(&producer);
    }
}

#[test]
fn close_timeout_fails_records_queued_behind_a_blocked_disk_write() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = producer_with_acks(&simulated.broker, Acks::All);
    let send = || producer.send(ProducerRecord::new("t", "v")).unwrap();
    let (writes, waits) = (send(), send());
    let held = simulated.disk.hold_writes();
    thread::scope(|scope| {
        scope.spawn(|| drop(writes.wait()));
        held.wait_for(1);
        let (mut awaits, wakes) = (send(), WakeCounter::new());
        assert!(wakes.poll(&mut awaits).is_pending());
        let mut waits = waits;
        let also = WakeCounter::new();
        assert!(also.poll(&mut waits).is_pending());
        producer.close_timeout(Duration::ZERO).unwrap_err();
        assert_eq!(
            ready(wakes.poll(&mut awaits)).unwrap_err().kind(),
            &ErrorKind::Closed,
            "the record was still queued"
        );
        assert!(wakes.count() > 0);
        match also.poll(&mut waits) {
            std::task::Poll::Pending => assert_eq!(also.count(), 0, "the write is still in progress"),
            std::task::Poll::Ready(outcome) => {
                assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::Closed);
                assert!(also.count() > 0, "a completed ack must wake its task");
            }
        }
        drop(held);
    });
    eventually("release of all buffer.memory", || {
        producer.stats().buffer_available_bytes == producer.stats().buffer_total_bytes
    });
}

/// The queue holds more batches than one `send` call writes on behalf of other threads.
#[test]
fn dropping_producer_writes_all_queued_batches() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, b"first".to_vec());
        for _ in 0..200 {
            producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap().detach();
        }
        drop(held);
        writer.join().unwrap().unwrap();
    });
    drop(producer);
    assert_eq!(all_values(&simulated.broker).len(), 201);
}

/// The other thread stands in for the timer thread, which may write at any time. On the simulated clock, `drop` does
/// not wait for it, so queued records may fail. Their acknowledgements must report that.
#[test]
fn dropping_producer_during_write_loses_no_record_silently() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = producer_with_acks(&simulated.broker, Acks::All);
    let is_dropping = AtomicBool::new(false);
    let send = |producer: &Producer| producer.send(ProducerRecord::new("t", "v")).unwrap();
    let writes = send(&producer);
    let held = simulated.disk.hold_writes();
    thread::scope(|scope| {
        let writer = scope.spawn(|| writes.wait());
        held.wait_for(1);
        let queued = [send(&producer), send(&producer)];
        let is_dropping = &is_dropping;
        let dropper = scope.spawn(move || {
            is_dropping.store(true, Ordering::SeqCst);
            drop(producer);
        });
        eventually("the start of the drop", || is_dropping.load(Ordering::SeqCst));
        for _ in 0..1000 {
            thread::yield_now();
        }
        drop(held);
        dropper.join().unwrap();
        assert_eq!(writer.join().unwrap().unwrap().offset, 0);
        for (offset, ack) in (1..).zip(queued) {
            match ack.wait() {
                Ok(sent) => assert_eq!(sent.offset, offset),
                Err(error) => assert!(matches!(error.kind(), ErrorKind::Closed), "{error}"),
            }
        }
    });
}
