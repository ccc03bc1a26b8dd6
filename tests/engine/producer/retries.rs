//! Retries of batches that fail with a transient error.

use std::error::Error as _;
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Background, Fault, OperationKind};
use thalweg::{Ack, Acks, Broker, Error, ErrorKind, Producer, ProducerConfig, ProducerRecord};

use crate::support::{HOUR, SimulatedBroker, all_values, assert_memory_released, no_fsync, used_memory};

const ENOSPC: i32 = 28;
const EMFILE: i32 = 24;

/// Returns a broker whose topic has an open segment, on a disk that fails every write with `errno`.
fn with_failing_writes(errno: i32) -> SimulatedBroker {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    crate::support::send_each(&simulated.broker, ["first"]);
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(errno).written(0).for_ever());
    simulated
}

fn config() -> ProducerConfig {
    ProducerConfig::new().linger(Duration::ZERO).request_timeout(Duration::ZERO)
}

fn send(producer: &Producer, value: &str) -> Ack {
    producer.send(ProducerRecord::new("t", value)).unwrap()
}

fn values(broker: &Broker) -> Vec<String> {
    all_values(broker).into_iter().map(|value| String::from_utf8(value).unwrap()).collect()
}

#[track_caller]
fn assert_timeout_caused_by_full(error: &Error) {
    assert!(matches!(error.kind(), ErrorKind::Timeout { .. }), "{error}");
    let cause = error.source().and_then(|cause| cause.downcast_ref::<Error>()).unwrap();
    assert_eq!(cause.kind(), &ErrorKind::StorageFull, "{error}");
}

#[test]
fn transient_write_errors_are_retried_in_order() {
    for errno in [ENOSPC, EMFILE] {
        for idempotence in [true, false] {
            let simulated = with_failing_writes(errno);
            let producer = simulated.broker.producer(config().enable_idempotence(idempotence)).unwrap();
            let acks: Vec<_> = (0..10).map(|number| send(&producer, &number.to_string())).collect();
            for _ in 0..5 {
                simulated.advance(Duration::from_secs(2));
            }
            assert!(acks.iter().all(|ack| ack.try_wait().is_none()));
            assert_eq!(values(&simulated.broker), ["first"]);
            let retries = producer.stats().record_retry_total;
            assert!((5..=7).contains(&retries), "only the first queued batch is retried, with backoff: {retries}");
            simulated.disk.heal();
            assert_eq!(values(&simulated.broker), ["first"], "the retry must wait for its backoff");
            simulated.advance(Duration::from_secs(2));
            for (offset, ack) in (1..).zip(acks) {
                assert_eq!(ack.try_wait().unwrap().unwrap().offset, offset, "{errno}");
            }
            assert!(
                values(&simulated.broker)[1..]
                    .iter()
                    .eq((0..10).map(|number| number.to_string()).collect::<Vec<_>>().iter())
            );
            assert_memory_released(&producer);
            let stats = producer.stats();
            assert_eq!((stats.record_error_total, stats.record_send_total), (0, 10));
        }
    }
}

/// The backoff holds however often the application waits on the acknowledgement.
#[test]
fn retry_backoff_grows_up_to_its_maximum() {
    let simulated = with_failing_writes(ENOSPC);
    let producer = simulated.broker.producer(config()).unwrap();
    let ack = send(&producer, "v");
    let mut attempts = Vec::new();
    let mut seen = 0;
    for step in 0..1000 {
        let _ = ack.wait_timeout(Duration::ZERO);
        simulated.advance(Duration::from_millis(10));
        let retries = producer.stats().record_retry_total;
        if retries > seen {
            (seen, _) = (retries, attempts.push(step * 10));
        }
    }
    let gaps: Vec<_> = attempts.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!((50..=140).contains(&gaps[0]), "retry.backoff.ms is 100: {gaps:?}");
    assert!(gaps.iter().all(|gap| *gap <= 1250), "retry.backoff.max.ms is 1000: {gaps:?}");
    assert!(gaps.last().unwrap() > &600 && gaps.len() < 25, "{gaps:?}");
    simulated.disk.heal();
    simulated.advance(Duration::from_secs(2));
    assert_eq!(ack.wait().unwrap().offset, 1);
}

#[test]
fn zero_retries_fails_immediately() {
    for acks in [Acks::Leader, Acks::All] {
        let simulated = with_failing_writes(ENOSPC);
        let producer = simulated.broker.producer(config().retries(0).acks(acks)).unwrap();
        let error = send(&producer, "v").try_wait().unwrap().unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::StorageFull);
        assert_eq!(producer.stats().record_retry_total, 0);
        assert_memory_released(&producer);
    }
}

#[test]
fn batch_fails_after_configured_retries() {
    let simulated = with_failing_writes(ENOSPC);
    let producer = simulated.broker.producer(config().retries(3)).unwrap();
    let ack = send(&producer, "v");
    for _ in 0..3 {
        assert!(ack.try_wait().is_none());
        simulated.advance(Duration::from_secs(2));
    }
    assert_eq!(ack.try_wait().unwrap().unwrap_err().kind(), &ErrorKind::StorageFull);
    assert_eq!(producer.stats().record_retry_total, 3);
    assert_memory_released(&producer);
}

#[test]
fn non_retriable_error_is_not_retried() {
    let simulated = with_failing_writes(5);
    let producer = simulated.broker.producer(config()).unwrap();
    let error = send(&producer, "v").try_wait().unwrap().unwrap_err();
    assert!(error.is_storage() && !error.is_retriable(), "{error}");
    assert_eq!(producer.stats().record_retry_total, 0);
    assert_memory_released(&producer);
}

#[test]
fn delivery_timeout_ends_retries_and_reports_cause() {
    let simulated = with_failing_writes(ENOSPC);
    let producer = simulated.broker.producer(config().delivery_timeout(Duration::from_secs(10))).unwrap();
    let first = send(&producer, "early");
    simulated.advance(Duration::from_secs(6));
    let second = send(&producer, "late");
    assert!(first.try_wait().is_none());
    simulated.advance(Duration::from_millis(4500));
    assert_timeout_caused_by_full(&first.try_wait().unwrap().unwrap_err());
    assert!(second.try_wait().is_none(), "the second record has not timed out yet");
    simulated.disk.heal();
    simulated.advance(Duration::from_secs(2));
    assert_eq!(second.try_wait().unwrap().unwrap().offset, 1);
    assert_eq!(values(&simulated.broker), ["first", "late"]);
    assert_memory_released(&producer);
    let stats = producer.stats();
    assert_eq!((stats.record_error_total, stats.record_send_total), (1, 1));
}

/// The write neither completes nor fails.
#[test]
fn delivery_timeout_fails_records_queued_after_blocked_write() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(config().delivery_timeout(Duration::from_secs(10))).unwrap();
    thread::scope(|scope| {
        let (held, writer) = crate::support::stall_writer(scope, &simulated.disk, &producer, b"stuck".to_vec());
        let queued = send(&producer, "behind it");
        simulated.advance(Duration::from_secs(9));
        assert!(queued.try_wait().is_none());
        simulated.advance(Duration::from_secs(3));
        let error = queued.try_wait().unwrap().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Timeout { .. }), "{error}");
        drop(held);
        let _ = writer.join().unwrap();
    });
    producer.flush().unwrap();
    assert_eq!(values(&simulated.broker), ["stuck"], "an expired batch must not be written later");
    assert_memory_released(&producer);
    assert_eq!(producer.stats().record_error_total, 2, "both records should count as failed");
}

#[test]
fn closing_producer_fails_batch_waiting_for_retry() {
    type End = fn(&mut Option<Producer>, &mut Option<SimulatedBroker>);
    let ends: [(&str, End); 3] = [
        ("close", |producer, _| drop(producer.as_ref().unwrap().close_timeout(Duration::ZERO))),
        ("drop", |producer, _| drop(producer.take())),
        ("close of the broker", |_, simulated| drop(simulated.take().unwrap().broker.close())),
    ];
    for (name, end) in ends {
        let mut simulated = Some(with_failing_writes(ENOSPC));
        let mut producer = Some(simulated.as_ref().unwrap().broker.producer(config()).unwrap());
        let acks = [(); 3].map(|()| send(producer.as_ref().unwrap(), "v"));
        assert!(used_memory(producer.as_ref().unwrap()) > 0);
        end(&mut producer, &mut simulated);
        for ack in acks {
            let error = ack.try_wait().unwrap_or_else(|| panic!("{name}: the ack is still pending")).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::Closed | ErrorKind::StorageFull), "{name}: {error}");
        }
        if let Some(producer) = &producer {
            assert_memory_released(producer);
            assert_eq!(producer.stats().record_error_total, 3, "{name}");
        }
    }
}

#[test]
fn flush_and_close_wait_for_retries() {
    for closes in [false, true] {
        let simulated = with_failing_writes(ENOSPC);
        let producer = simulated.broker.producer(config().delivery_timeout(500 * HOUR)).unwrap();
        let ack = send(&producer, "v");
        let flushed = thread::scope(|scope| {
            let flushed = scope.spawn(|| if closes { producer.close() } else { producer.flush() });
            for _ in 0..100 {
                simulated.advance(Duration::from_millis(1));
                thread::yield_now();
            }
            assert!(!flushed.is_finished());
            simulated.disk.heal();
            while !flushed.is_finished() {
                simulated.advance(Duration::from_millis(100));
                thread::yield_now();
            }
            flushed.join().unwrap()
        });
        flushed.unwrap();
        assert_eq!(ack.try_wait().unwrap().unwrap().offset, 1);
        assert_memory_released(&producer);
    }
}

#[test]
fn retries_keep_per_thread_order_without_duplicates() {
    const THREADS: u8 = 8;
    const RECORDS: u16 = 200;
    for idempotence in [true, false] {
        let simulated = SimulatedBroker::with_topic(1, no_fsync());
        let producer = simulated
            .broker
            .producer(
                config().batch_size(200).linger(HOUR).delivery_timeout(500 * HOUR).enable_idempotence(idempotence),
            )
            .unwrap();
        for round in 0..200 {
            simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).after(round * 3));
        }
        thread::scope(|scope| {
            let senders: Vec<_> = (0..THREADS)
                .map(|sender| {
                    let producer = &producer;
                    scope.spawn(move || {
                        for number in 0..RECORDS {
                            let value = [&[sender][..], &number.to_be_bytes()].concat();
                            producer.send(ProducerRecord::new("t", &value)).unwrap().detach();
                        }
                    })
                })
                .collect();
            while senders.iter().any(|sender| !sender.is_finished()) {
                simulated.disk.clock().advance(Duration::from_millis(20));
                Background::of(&simulated.broker).run_timers();
            }
            let flushed = scope.spawn(|| producer.flush());
            while !flushed.is_finished() {
                simulated.advance(Duration::from_millis(100));
                thread::yield_now();
            }
            flushed.join().unwrap().unwrap();
        });
        let stats = producer.stats();
        assert_eq!((stats.record_send_total, stats.record_error_total), (1600, 0));
        assert!(stats.record_retry_total > 20, "{}", stats.record_retry_total);
        let values = all_values(&simulated.broker);
        assert_eq!(values.len(), 1600);
        for sender in 0..THREADS {
            let own = values.iter().filter(|value| value[0] == sender);
            assert!(own.map(|value| u16::from_be_bytes([value[1], value[2]])).eq(0..RECORDS), "{idempotence}");
        }
        assert_memory_released(&producer);
    }
}

#[test]
fn topic_deletion_ends_retries() {
    let simulated = with_failing_writes(ENOSPC);
    let producer = simulated.broker.producer(config()).unwrap();
    let acks = [(); 3].map(|()| send(&producer, "v"));
    simulated.disk.heal();
    simulated.broker.delete_topic("t").unwrap();
    simulated.advance(Duration::ZERO);
    for ack in acks {
        let error = ack.try_wait().unwrap().unwrap_err();
        assert!(crate::support::is_unknown_topic(&error), "{error}");
    }
    assert_memory_released(&producer);
    simulated.broker.create_topic("t", 1, no_fsync()).unwrap();
    assert_eq!(send(&producer, "of the new topic").wait().unwrap().offset, 0);
    assert_eq!(values(&simulated.broker), ["of the new topic"]);
}

/// After one part of a split batch fails, no later part may be written.
#[test]
fn records_of_split_oversized_batch_stay_in_order_on_full_disk() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(config().linger(HOUR).batch_size(10_000).retries(0)).unwrap();
    let values: Vec<_> = (0..8_u8).map(|number| vec![number; 500]).collect();
    let acks: Vec<_> = values.iter().map(|value| producer.send(ProducerRecord::new("t", value)).unwrap()).collect();
    simulated.broker.alter_topic("t", no_fsync().max_message_bytes(1200)).unwrap();
    simulated.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).written(0).after(1));
    producer.flush().unwrap();
    let outcomes: Vec<_> =
        acks.into_iter().map(|ack| ack.try_wait().unwrap().map_err(|error| error.kind().clone())).collect();
    let written = outcomes.iter().take_while(|outcome| outcome.is_ok()).count();
    assert!((1..8).contains(&written), "{outcomes:?}");
    assert!(outcomes[written..].iter().all(|outcome| *outcome == Err(ErrorKind::StorageFull)), "{outcomes:?}");
    assert_eq!(all_values(&simulated.broker), values[..written]);
    let stats = producer.stats();
    assert_eq!((stats.record_send_total, stats.record_error_total), (written as u64, 8 - written as u64));
    assert_memory_released(&producer);
}
