//! `buffer.memory`: how batches reserve it, how senders wait for it, and when it is released.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::simulation::{Background, Fault, OperationKind};
use thalweg::{Ack, Acks, Broker, Error, ErrorKind, Producer, ProducerConfig, ProducerRecord};

use crate::support::{
    FOREVER, HOUR, SimulatedBroker, TestDir, WakeCounter, all_values, assert_memory_released, block_on, no_fsync,
    ready, stall_writer, tp, used_memory, value_for_batch_size,
};

/// Creates a producer with 1000-byte batches and memory for three of them.
fn three_batches(broker: &Broker, max_block: Duration) -> Producer {
    let config = ProducerConfig::new().buffer_memory(3000).batch_size(1000).linger(HOUR).max_block(max_block);
    broker.producer(config).unwrap()
}

fn detach(ack: thalweg::Result<Ack>) {
    ack.unwrap().detach();
}

#[track_caller]
fn assert_exhausted(error: &Error, requested: u64, limit: u64) {
    assert_eq!(error.kind(), &ErrorKind::BufferExhausted { requested, limit }, "{error}");
    assert!(error.is_retriable());
}

fn value_lengths(broker: &Broker) -> Vec<usize> {
    all_values(broker).iter().map(Vec::len).collect()
}

#[test]
fn blocked_disk_never_buffers_more_than_buffer_memory() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, Duration::ZERO);
    let full = value_for_batch_size(1000);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, full.clone());
        assert_eq!(used_memory(&producer), 1000, "a batch holds its memory until it is written");
        let record = || ProducerRecord::new("t", &full).key("k").header("h", Some("1")).partition(0).timestamp(5);
        let small = ProducerRecord::new("t", "small").partition(0);
        detach(producer.send(small.clone()));
        detach(producer.send(small.clone()));
        assert_eq!(used_memory(&producer), 2000, "two records in one batch");
        detach(producer.send(ProducerRecord::new("t", &value_for_batch_size(990)).partition(0)));
        assert_eq!(used_memory(&producer), 3000);
        for _ in 0..3 {
            let rejected = producer.try_send(record()).unwrap_err();
            assert!(matches!(rejected.error.kind(), ErrorKind::BufferExhausted { limit: 3000, .. }), "{rejected}");
            assert_eq!(
                format!("{:?}", rejected.record),
                format!("{:?}", record()),
                "try_send must return the record unchanged"
            );
            let rejected = producer.send(record()).unwrap().wait().unwrap_err();
            assert!(matches!(rejected.kind(), ErrorKind::BufferExhausted { limit: 3000, .. }), "{rejected}");
        }
        assert_eq!((used_memory(&producer), held.waiting()), (3000, 1));
        drop(held);
        writer.join().unwrap().unwrap();
    });
    producer.flush().unwrap();
    assert_eq!(value_lengths(&simulated.broker), [930, 5, 5, 920], "rejected records must not be written");
    assert_memory_released(&producer);
    assert!(producer.stats().record_error_total >= 3);
}

/// On the simulated clock, a blocking wait with a timeout expires immediately.
#[test]
fn send_fails_with_buffer_exhausted_after_max_block() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, Duration::from_secs(5));
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(3000));
        assert_eq!(used_memory(&producer), 3000);
        let error = producer.send(ProducerRecord::new("t", "late").partition(0)).unwrap().wait().unwrap_err();
        assert_exhausted(&error, 1000, 3000);
        drop(held);
        writer.join().unwrap().unwrap();
    });
    assert_eq!(producer.send(ProducerRecord::new("t", "next").partition(0)).unwrap().wait().unwrap().offset, 1);
    assert_memory_released(&producer);
    assert!(producer.stats().bufferpool_wait_time > Duration::ZERO);
}

#[test]
fn send_blocks_until_memory_is_released() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, FOREVER);
    let is_sent = AtomicBool::new(false);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(3000));
        let sender = scope.spawn(|| {
            let ack = producer.send(ProducerRecord::new("t", "waits").partition(0)).unwrap();
            is_sent.store(true, Ordering::SeqCst);
            ack.wait().unwrap().offset
        });
        for _ in 0..1000 {
            thread::yield_now();
        }
        assert!(!is_sent.load(Ordering::SeqCst), "send should block without free memory");
        drop(held);
        assert_eq!(writer.join().unwrap().unwrap().offset, 0);
        assert_eq!(sender.join().unwrap(), 1);
    });
    assert_memory_released(&producer);
}

#[test]
fn close_fails_future_waiting_for_memory() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, FOREVER);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(2000));
        detach(producer.send(ProducerRecord::new("t", "in the line").partition(0)));
        let wakes = WakeCounter::new();
        let mut future = producer.send_async(ProducerRecord::new("t", "waits").partition(0));
        let mut large = producer.send_async(ProducerRecord::new("t", &[7; 2000]).partition(0));
        assert!(ready(wakes.poll(&mut future)).is_ok(), "the record fits into the open batch");
        assert!(wakes.poll(&mut large).is_pending());
        let error = producer.close_timeout(Duration::ZERO).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Timeout { .. }), "{error}");
        let error = ready(wakes.poll(&mut large)).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::Closed);
        drop((future, large));
        drop(held);
        drop(writer.join().unwrap());
    });
    assert_memory_released(&producer);
}

#[test]
fn send_async_is_woken_when_memory_is_released() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, FOREVER);
    let wakes = WakeCounter::new();
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(3000));
        let mut future = producer.send_async(ProducerRecord::new("t", "waits").partition(0));
        assert!(wakes.poll(&mut future).is_pending());
        assert!(wakes.poll(&mut future).is_pending());
        assert_eq!(wakes.count(), 0);
        drop(held);
        writer.join().unwrap().unwrap();
        assert_eq!(wakes.count(), 1);
        assert_eq!(used_memory(&producer), 1000, "the memory should be reserved for the future");
        assert_eq!(ready(wakes.poll(&mut future)).unwrap().wait().unwrap().offset, 1);
    });
    assert_memory_released(&producer);
}

#[test]
fn sends_waiting_for_buffer_memory_are_served_in_fifo_order() {
    let simulated = SimulatedBroker::with_topic(2, no_fsync());
    let producer = three_batches(&simulated.broker, FOREVER);
    let (large, full) = (value_for_batch_size(2500), value_for_batch_size(1000));
    let record = |value| ProducerRecord::new("t", value).partition(1);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, full.clone());
        for _ in 0..2 {
            detach(producer.send(ProducerRecord::new("t", &full).partition(0)));
        }
        let wakes: Vec<_> = (0..3).map(|_| WakeCounter::new()).collect();
        let (mut first, mut second, mut third) = (
            producer.send_async(record(&large)),
            producer.send_async(record(&full)),
            producer.send_async(record(&full)),
        );
        assert!(wakes[0].poll(&mut first).is_pending());
        assert!(wakes[1].poll(&mut second).is_pending());
        assert!(wakes[2].poll(&mut third).is_pending());
        drop(held);
        writer.join().unwrap().unwrap();
        // The 3000 bytes were released in three steps. The small requests did not overtake the large one.
        let counts = || wakes.iter().map(|wakes| wakes.count()).collect::<Vec<_>>();
        assert_eq!(counts(), [1, 0, 0]);
        assert!(wakes[1].poll(&mut second).is_pending());
        assert_exhausted(&producer.try_send(record(&full)).unwrap_err().error, 1000, 3000);
        let first = ready(wakes[0].poll(&mut first)).unwrap().wait().unwrap();
        assert_eq!(counts(), [1, 1, 1], "the sender that fills a batch writes it, which releases its memory");
        let second = ready(wakes[1].poll(&mut second)).unwrap().wait().unwrap();
        let third = ready(wakes[2].poll(&mut third)).unwrap().wait().unwrap();
        assert_eq!([first.offset, second.offset, third.offset], [0, 1, 2]);
    });
    assert_memory_released(&producer);
}

#[test]
fn dropped_send_future_releases_its_buffer_memory() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, FOREVER);
    let (all, full) = (value_for_batch_size(3000), value_for_batch_size(1000));
    let record = |value| ProducerRecord::new("t", value).partition(0);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(2000));
        let (first, second) = (WakeCounter::new(), WakeCounter::new());
        let mut large = producer.send_async(record(&all));
        let mut small = producer.send_async(record(&full));
        assert!(first.poll(&mut large).is_pending());
        assert!(second.poll(&mut small).is_pending());
        assert_eq!(used_memory(&producer), 2000);
        drop(large);
        assert_eq!((first.count(), second.count()), (0, 1), "the next waiter should be woken");
        assert_eq!(used_memory(&producer), 3000);
        drop(small);
        assert_eq!(used_memory(&producer), 2000, "the unused reservation should be released");

        let mut never_polled_again = producer.send_async(record(&all));
        assert!(first.poll(&mut never_polled_again).is_pending());
        drop(held);
        writer.join().unwrap().unwrap();
        assert_eq!((first.count(), used_memory(&producer)), (1, 3000));
        drop(never_polled_again);
    });
    assert_memory_released(&producer);
    assert_eq!(value_lengths(&simulated.broker), [1930], "no dropped future may send its record");
}

#[test]
fn timed_out_send_future_does_not_block_other_senders() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, Duration::from_secs(60));
    let large = value_for_batch_size(3000);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(1000));
        let wakes = WakeCounter::new();
        let mut waits = producer.send_async(ProducerRecord::new("t", &large).partition(0));
        assert!(wakes.poll(&mut waits).is_pending());
        assert_exhausted(
            &producer.try_send(ProducerRecord::new("t", "behind it").partition(0)).unwrap_err().error,
            1000,
            3000,
        );
        simulated.disk.clock().advance(Duration::from_secs(60));
        let error = ready(wakes.poll(&mut waits)).unwrap().wait().unwrap_err();
        assert_exhausted(&error, 3000, 3000);
        // The timed-out future has not been dropped yet, as can happen in a set of futures.
        let sent = producer
            .try_send(ProducerRecord::new("t", "not behind it any more").partition(0))
            .map_err(|rejected| rejected.error);
        drop(held);
        writer.join().unwrap().unwrap();
        assert_eq!(sent.unwrap().wait().unwrap().offset, 1);
        drop(waits);
    });
    assert_memory_released(&producer);
}

#[test]
fn send_future_is_woken_when_max_block_expires() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(ProducerConfig::new().max_block(Duration::from_millis(20))).unwrap();
    let ack = block_on(producer.send_async(ProducerRecord::new("none", "v"))).unwrap();
    assert!(matches!(ack.wait().unwrap_err().kind(), ErrorKind::Timeout { .. }));
}

#[test]
fn unpolled_send_future_sends_nothing() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = three_batches(&broker, FOREVER);
    drop(producer.send_async(ProducerRecord::new("t", "v")));
    assert_memory_released(&producer);
    producer.close().unwrap();
    assert_eq!(producer.stats().record_send_total, 0);
}

#[test]
fn buffer_memory_shortage_flushes_lingering_batches_of_other_partitions() {
    type Send = fn(&Producer, ProducerRecord<'_>) -> thalweg::Result<Ack>;
    let ways: [Send; 2] = [Producer::send, |producer, record| block_on(producer.send_async(record))];
    for send in ways {
        let store = TestDir::new();
        let broker = store.open_with_topic(4, no_fsync());
        let producer = three_batches(&broker, HOUR);
        for partition in 0..3 {
            detach(producer.send(ProducerRecord::new("t", "lingers").partition(partition)));
        }
        assert_eq!(used_memory(&producer), 3000);
        let ends = || (0..3).map(|number| broker.partition(&tp(number)).unwrap().log_end().unwrap()).sum::<i64>();
        assert_eq!(ends(), 0);
        detach(send(&producer, ProducerRecord::new("t", "needs memory").partition(3)));
        assert!(ends() >= 1, "a lingering batch should have been written");
        producer.flush().unwrap();
        assert_eq!(ends(), 3);
        assert_memory_released(&producer);
    }
}

#[test]
fn failed_try_send_schedules_flush_of_lingering_batches() {
    let simulated = SimulatedBroker::with_topic(4, no_fsync());
    let producer = three_batches(&simulated.broker, HOUR);
    for partition in 0..3 {
        detach(producer.send(ProducerRecord::new("t", "lingers").partition(partition)));
    }
    let record = ProducerRecord::new("t", "needs memory").partition(3);
    let rejected = producer.try_send(record).unwrap_err();
    assert_eq!(used_memory(&producer), 3000, "try_send must not wait for a write");
    simulated.advance(Duration::ZERO);
    assert_memory_released(&producer);
    assert_eq!(producer.try_send(rejected.record).unwrap().wait().unwrap().offset, 0);
}

#[test]
fn record_larger_than_batch_size_gets_its_own_batch() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = three_batches(&broker, Duration::ZERO);
    detach(producer.send(ProducerRecord::new("t", "before")));
    let ack = producer.send(ProducerRecord::new("t", &value_for_batch_size(2000))).unwrap();
    assert_eq!(ack.try_wait().unwrap().unwrap().offset, 1, "the record is a full batch and should be written");
    assert_memory_released(&producer);
    let stats = producer.stats();
    assert_eq!((stats.record_send_total, stats.records_per_request_avg), (2, 1.0));
}

#[test]
fn batch_size_is_capped_at_buffer_memory() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let config = ProducerConfig::new().buffer_memory(3000).batch_size(1 << 20).linger(HOUR).max_block(Duration::ZERO);
    let producer = broker.producer(config).unwrap();
    for _ in 0..100 {
        detach(producer.send(ProducerRecord::new("t", &[7; 100])));
        assert!(used_memory(&producer) <= 3000);
    }
    producer.send(ProducerRecord::new("t", &value_for_batch_size(3000))).unwrap().wait().unwrap();
    let error = producer.send(ProducerRecord::new("t", &value_for_batch_size(3001))).unwrap().wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { size: 3001, limit: 3000 }), "{error}");
    producer.flush().unwrap();
    assert_memory_released(&producer);
    assert_eq!(all_values(&broker).len(), 101);
}

#[test]
fn zero_batch_size_writes_one_batch_per_record() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let config = ProducerConfig::new().buffer_memory(1000).batch_size(0).linger(HOUR);
    let producer = broker.producer(config).unwrap();
    for _ in 0..10 {
        detach(producer.send(ProducerRecord::new("t", "")));
        detach(producer.send(ProducerRecord::new("t", &value_for_batch_size(1000))));
    }
    assert_memory_released(&producer);
    let stats = producer.stats();
    assert_eq!((stats.record_send_total, stats.records_per_request_avg), (20, 1.0));
}

#[test]
fn zero_buffer_memory_rejects_every_record() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(ProducerConfig::new().buffer_memory(0)).unwrap();
    let error = producer.send(ProducerRecord::new("t", "")).unwrap().wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { limit: 0, .. }), "{error}");
}

#[test]
fn memory_is_released_after_failed_batch() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let config = ProducerConfig::new().buffer_memory(3000).batch_size(1000).linger(HOUR).retries(0);
    for acks in [Acks::All, Acks::Leader, Acks::None] {
        let producer = simulated.broker.producer(config.clone().acks(acks)).unwrap();
        let acks: Vec<_> = (0..3).map(|_| producer.send(ProducerRecord::new("t", "v")).unwrap()).collect();
        simulated.disk.fail(Fault::of(OperationKind::Write).errno(28).written(0));
        producer.flush().unwrap();
        simulated.disk.heal();
        assert_memory_released(&producer);
        assert_eq!(producer.stats().record_error_total, 3);
        acks.into_iter().for_each(Ack::detach);
    }
    assert!(all_values(&simulated.broker).is_empty());
}

#[test]
fn memory_is_released_when_topic_is_deleted() {
    let store = TestDir::new();
    let broker = store.open_with_topic(2, no_fsync());
    broker.create_topic("other", 1, no_fsync()).unwrap();
    let producer = three_batches(&broker, HOUR);
    let acks = [0, 1].map(|number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap());
    assert_eq!(used_memory(&producer), 2000);
    broker.delete_topic("t").unwrap();
    producer.send(ProducerRecord::new("other", "v")).unwrap().wait().unwrap();
    for ack in acks {
        let error = ack.wait().unwrap_err();
        assert!(crate::support::is_unknown_topic(&error), "{error}");
    }
    assert_memory_released(&producer);
}

#[test]
fn memory_is_released_when_producer_or_broker_closes() {
    for closes_broker in [false, true] {
        let store = TestDir::new();
        let broker = store.open_with_topic(2, no_fsync());
        let producer = three_batches(&broker, HOUR);
        let acks = [0, 1].map(|number| producer.send(ProducerRecord::new("t", "v").partition(number)).unwrap());
        if closes_broker {
            broker.close().unwrap();
        } else {
            producer.close().unwrap();
        }
        for ack in acks {
            assert_eq!(ack.wait().unwrap().offset, 0);
        }
        assert_memory_released(&producer);
    }
}

#[test]
fn buffer_memory_is_released_even_after_close_times_out() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, FOREVER);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(1000));
        let waits = producer.send(ProducerRecord::new("t", "in the line").partition(0)).unwrap();
        producer.close_timeout(Duration::ZERO).unwrap_err();
        assert_eq!(waits.wait().unwrap_err().kind(), &ErrorKind::Closed);
        assert_eq!(used_memory(&producer), 1000, "only the batch being written should hold memory");
        drop(held);
        drop(writer.join().unwrap());
    });
    assert_memory_released(&producer);
    assert_eq!(value_lengths(&simulated.broker), [930]);
}

/// The threads send faster than the disk writes.
#[test]
fn concurrent_senders_stay_within_buffer_memory_and_keep_order() {
    const THREADS: u8 = 4;
    const RECORDS: u16 = 300;
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = three_batches(&simulated.broker, FOREVER);
    thread::scope(|scope| {
        let (held, writer) = stall_writer(scope, &simulated.disk, &producer, value_for_batch_size(1000));
        for sender in 0..THREADS {
            let producer = &producer;
            scope.spawn(move || {
                for number in 0..RECORDS {
                    let mut value = [sender; 300];
                    value[1..3].copy_from_slice(&number.to_be_bytes());
                    if number % 2 == 0 {
                        detach(producer.send(ProducerRecord::new("t", &value).partition(0)));
                    } else {
                        detach(block_on(producer.send_async(ProducerRecord::new("t", &value).partition(0))));
                    }
                    assert!(used_memory(producer) <= 3000);
                }
            });
        }
        // The simulated broker has no timer thread. This thread writes the batches that the senders leave queued.
        let timer = scope.spawn(|| {
            while producer.stats().record_send_total < u64::from(THREADS) * u64::from(RECORDS) - 20 {
                Background::of(&simulated.broker).run_timers();
                thread::yield_now();
            }
        });
        drop(held);
        writer.join().unwrap().unwrap();
        timer.join().unwrap();
    });
    producer.flush().unwrap();
    assert_memory_released(&producer);
    let values = all_values(&simulated.broker);
    assert_eq!(values.len(), 1 + usize::from(THREADS) * usize::from(RECORDS));
    for sender in 0..THREADS {
        let own = values.iter().filter(|value| value.len() == 300 && value[0] == sender);
        assert!(own.map(|value| u16::from_be_bytes([value[1], value[2]])).eq(0..RECORDS));
    }
}
