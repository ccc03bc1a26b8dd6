//! The controls of `MockConsumer`. The behaviour that it shares with real consumers is tested in `contract`.

use std::pin::pin;
use std::sync::{Arc, Barrier, mpsc};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use thalweg::serialization::StringDeserializer;
use thalweg::simulation::MockConsumer;
use thalweg::{
    AssignmentStrategy, AutoOffsetReset, Consumer, ConsumerConfig, Error, ErrorKind, FetchOptions, GroupProtocol,
    Offset, OffsetAndMetadata, ProducerConfig, ProducerRecord, Result, TopicPartition, typed,
};

use crate::groups::rebalance::{ListenerLog, config};
use crate::support::{HOUR, tp};

fn poll(consumer: &mut Consumer) -> Vec<(i32, Offset)> {
    let records = consumer.poll(Duration::from_secs(1)).unwrap();
    records.iter().map(|record| (record.partition(), record.offset())).collect()
}

/// Kafka's `testSimpleMock`.
#[test]
fn mock_records_are_polled_and_committed() {
    let (mut consumer, mock) = MockConsumer::new(config()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(poll(&mut consumer), []);
    mock.rebalance(&[tp(0), tp(1)]).unwrap();
    for (key, value) in [("key1", "value1"), ("key2", "value2")] {
        mock.add_record(ProducerRecord::new("t", value).key(key).partition(0)).unwrap();
    }
    assert_eq!(poll(&mut consumer), [(0, 0), (0, 1)]);
    assert_eq!(consumer.position(&tp(0)).unwrap(), 2);
    assert_eq!(mock.committed(&tp(0)).unwrap(), None);
    consumer.commit_sync().unwrap();
    assert_eq!(mock.committed(&tp(0)).unwrap().as_ref().map(OffsetAndMetadata::offset), Some(2));
}

/// Kafka's `testRebalanceListener`.
#[test]
fn mock_rebalance_assigns_exactly_the_given_partitions() {
    let eager = "revoked 012, assigned 01, revoked 01, assigned , revoked , assigned 0, revoked 0, assigned 1";
    // A cooperative member rejoins after revoking partitions, so that other members can get them.
    let cooperative = "revoked 2, assigned , assigned , revoked 01, assigned , assigned , assigned 0, revoked 0, \
                       assigned 1, assigned ";
    let by_coordinator = "revoked 2, assigned , revoked 01, assigned , assigned 0, revoked 0, assigned , assigned 1";
    let protocols = [
        (config(), eager),
        (config().partition_assignment_strategy([AssignmentStrategy::CooperativeSticky]), cooperative),
        (config().group_protocol(GroupProtocol::Consumer), by_coordinator),
    ];
    for (config, expected) in protocols {
        let (mut consumer, mock) = MockConsumer::new(config).unwrap();
        mock.update_end_offsets(&[(tp(2), 0)]).unwrap();
        let events = ListenerLog::default();
        consumer.subscribe_with(&["t"], events.listener("")).unwrap();
        assert_eq!(poll(&mut consumer), []);
        assert_eq!(
            (consumer.assignment(), events.take()),
            (vec![tp(0), tp(1), tp(2)], vec![" assigned 012".to_owned()])
        );
        for partitions in [&[tp(0), tp(1)][..], &[], &[tp(0)], &[tp(1)]] {
            mock.rebalance(partitions).unwrap();
            assert_eq!(poll(&mut consumer), []);
            assert_eq!(consumer.assignment(), partitions);
        }
        assert_eq!(events.take().join(",").trim_start(), expected);
        // The assignment survives rebalances with other causes.
        mock.add_record(ProducerRecord::new("t", "v").partition(3)).unwrap();
        assert_eq!(poll(&mut consumer), []);
        assert_eq!(consumer.assignment(), [tp(1)]);
    }
}

/// A custom assignor can also return duplicates.
#[test]
fn partition_assigned_twice_is_read_once() {
    let (mut consumer, mock) = MockConsumer::new(config()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    mock.add_record(ProducerRecord::new("t", "v")).unwrap();
    mock.rebalance(&[tp(0), tp(0)]).unwrap();
    assert_eq!(poll(&mut consumer), [(0, 0)]);
    assert_eq!(consumer.assignment(), [tp(0)]);
}

#[test]
fn mock_rebalance_before_first_poll_takes_effect() {
    let (mut consumer, mock) = MockConsumer::new(config()).unwrap();
    mock.rebalance(&[tp(1), TopicPartition::new("another", 0)]).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(poll(&mut consumer), []);
    assert_eq!(consumer.assignment(), [tp(1)], "the consumer is not subscribed to the other topic");
}

#[test]
fn mock_sets_beginning_and_end_offsets() {
    let (mut consumer, mock) = MockConsumer::new(config().auto_offset_reset(AutoOffsetReset::None)).unwrap();
    let add = || mock.add_record(ProducerRecord::new("t", "v").partition(0)).unwrap();
    assert_eq!([add(), add()], [0, 1]);
    mock.update_end_offsets(&[(tp(0), 10), (tp(1), 7)]).unwrap();
    assert_eq!(add(), 10);
    consumer.assign(&[tp(0)]).unwrap();
    consumer.seek(&tp(0), 0).unwrap();
    assert_eq!(poll(&mut consumer), [(0, 0), (0, 1), (0, 10)]);
    for _ in 0..2 {
        assert_eq!(consumer.end_offsets(&[tp(0), tp(1)]).unwrap(), [(tp(0), 11), (tp(1), 7)]);
    }
    mock.update_beginning_offsets(&[(tp(0), 1), (tp(1), 5_000_000_000)]).unwrap();
    assert_eq!(consumer.beginning_offsets(&[tp(0), tp(1)]).unwrap(), [(tp(0), 1), (tp(1), 5_000_000_000)]);
    assert_eq!(mock.add_record(ProducerRecord::new("t", "v").partition(1)).unwrap(), 5_000_000_000);
    consumer.seek(&tp(0), 0).unwrap();
    let error = consumer.poll(Duration::ZERO).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::OffsetOutOfRange { requested: 0, log_start: 1, .. }), "{error}");
    let assert_rejected = |outcome: Result<()>| {
        let error = outcome.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    };
    assert_rejected(mock.update_beginning_offsets(&[(tp(0), 0)]));
    assert_rejected(mock.update_end_offsets(&[(tp(0), 10)]));
    assert_rejected(mock.update_end_offsets(&[(tp(0), Offset::MAX)]));
}

#[test]
fn each_poll_of_mock_consumer_runs_one_scheduled_poll_task() {
    let (mut consumer, mock) = MockConsumer::new(config()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    let add = |mock: &MockConsumer| mock.add_record(ProducerRecord::new("t", "v")).map(drop);
    mock.schedule_poll_task(|_| Ok(()));
    mock.schedule_poll_task(add);
    mock.schedule_poll_task(|_| Err(Error::simulated(ErrorKind::StorageFull, Some(&tp(0)))));
    mock.schedule_poll_task(|mock| {
        mock.wake();
        Ok(())
    });
    mock.schedule_poll_task(move |mock| {
        mock.schedule_poll_task(add); // runs in the next poll
        mock.rebalance(&[tp(0), tp(1)])
    });
    assert_eq!(poll(&mut consumer), []);
    assert_eq!(poll(&mut consumer), [(0, 0)]);
    let error = consumer.poll(Duration::ZERO).unwrap_err();
    assert_eq!((error.kind(), error.partition()), (&ErrorKind::StorageFull, Some(&tp(0))));
    assert_eq!(consumer.poll(Duration::ZERO).unwrap_err().kind(), &ErrorKind::Wakeup);
    assert_eq!(poll(&mut consumer), [(0, 0)], "the record was not committed before the rebalance");
    assert_eq!(consumer.assignment(), [tp(0), tp(1)]);
    assert_eq!(poll(&mut consumer).len(), 1);
    assert_eq!(poll(&mut consumer), []);
}

#[test]
fn mock_poll_advances_simulated_clock_without_blocking() {
    const HOUR_MS: i64 = 3_600_000;
    let (mut consumer, mock) = MockConsumer::new(config()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    for (timeout, expected) in [(Duration::ZERO, 0), (Duration::from_secs(90), 90_000), (Duration::MAX, HOUR_MS)] {
        let before = mock.clock().timestamp();
        assert!(consumer.poll(timeout).unwrap().is_empty());
        let passed = mock.clock().timestamp() - before;
        assert!((expected..expected + 100).contains(&passed), "{timeout:?}: {passed} ms");
    }
    // `fetch.max.wait.ms` uses the simulated clock too.
    let config = config().fetch_min_bytes(1000).fetch_max_wait(Duration::from_millis(500));
    let (mut consumer, mock) = MockConsumer::new(config).unwrap();
    mock.add_record(ProducerRecord::new("t", "v")).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    let before = mock.clock().timestamp();
    assert_eq!(consumer.poll(Duration::MAX).unwrap().len(), 1);
    assert!((500..600).contains(&(mock.clock().timestamp() - before)));
}

#[test]
fn mock_consumer_is_evicted_after_max_poll_interval() {
    let (mut consumer, mock) = MockConsumer::new(config().max_poll_interval(Duration::from_secs(60))).unwrap();
    let events = ListenerLog::default();
    mock.add_record(ProducerRecord::new("t", "v")).unwrap();
    consumer.subscribe_with(&["t"], events.listener("it")).unwrap();
    assert_eq!(poll(&mut consumer), [(0, 0)]);
    mock.clock().advance(Duration::from_secs(59));
    assert_eq!(poll(&mut consumer), []);
    mock.clock().advance(Duration::from_secs(61));
    assert_eq!(poll(&mut consumer), [(0, 0)]);
    assert_eq!(events.take(), ["it assigned 0", "it lost 0", "it assigned 0"]);
}

#[test]
fn mock_drives_typed_consumer_on_another_thread() {
    let (consumer, mock) = MockConsumer::new(config()).unwrap();
    let (values, received) = mpsc::channel();
    let application = thread::spawn(move || -> Result<()> {
        let mut consumer = typed::Consumer::<str, str>::new(consumer, StringDeserializer, StringDeserializer);
        consumer.subscribe(&["t"])?;
        loop {
            match consumer.poll(Duration::from_millis(100)) {
                Ok(records) => {
                    records.iter().for_each(|record| values.send(record.value().map(str::to_owned)).unwrap())
                }
                Err(error) if *error.kind() == ErrorKind::Wakeup => return consumer.close(),
                Err(error) => return Err(error),
            }
        }
    });
    for value in ["a", "b"] {
        mock.add_record(ProducerRecord::new("t", value)).unwrap();
        assert_eq!(received.recv().unwrap().as_deref(), Some(value));
    }
    assert!(!mock.is_closed());
    mock.wake();
    application.join().unwrap().unwrap();
    assert!(mock.is_closed());
}

#[test]
fn mock_broker_accepts_producers() {
    let (mut consumer, mock) = MockConsumer::new(config()).unwrap();
    let producer = mock.broker().producer(ProducerConfig::new()).unwrap();
    mock.update_end_offsets(&[(TopicPartition::new("out", 0), 0)]).unwrap();
    mock.add_record(ProducerRecord::new("in", "a")).unwrap();
    consumer.subscribe(&["in", "out"]).unwrap();
    for record in consumer.poll(Duration::ZERO).unwrap().iter() {
        producer.send(ProducerRecord::new("out", record.value().unwrap())).unwrap().detach();
    }
    let records = consumer.poll(Duration::from_secs(1)).unwrap();
    assert_eq!(records.iter().map(|record| record.topic()).collect::<Vec<_>>(), ["out"]);
}

#[test]
fn mock_consumer_group_operations_fail_without_group_id() {
    let (_consumer, mock) = MockConsumer::new(ConsumerConfig::new()).unwrap();
    for outcome in [mock.rebalance(&[tp(0)]), mock.lose_partitions(), mock.committed(&tp(0)).map(drop)] {
        assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::InvalidGroupId);
    }
}

/// Otherwise the record could exceed its delivery timeout.
#[test]
fn poll_does_not_advance_the_clock_while_another_thread_adds_a_record() {
    /// Stops the thread that appends between two meetings with the test.
    struct Pause(Barrier);
    impl Wake for Pause {
        fn wake(self: Arc<Self>) {
            self.0.wait();
            self.0.wait();
        }
    }
    let (mut consumer, mock) = MockConsumer::new(config()).unwrap();
    mock.update_end_offsets(&[(tp(0), 0), (tp(1), 0)]).unwrap();
    consumer.assign(&[tp(1)]).unwrap();
    let (pause, partition) = (Arc::new(Pause(Barrier::new(2))), mock.broker().partition(&tp(0)).unwrap());
    let mut fetch = pin!(partition.fetch_async(0, &FetchOptions::new().max_wait(Duration::MAX)));
    assert!(fetch.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&pause)))).is_pending());
    let start = mock.clock().timestamp();
    let passed_minutes = || (mock.clock().timestamp() - start) / 60_000;
    thread::scope(|scope| {
        scope.spawn(|| mock.add_record(ProducerRecord::new("t", "v").partition(0)).unwrap());
        pause.0.wait();
        scope.spawn(|| assert!(consumer.poll(HOUR).unwrap().is_empty()));
        thread::sleep(Duration::from_millis(100)); // in real time, because the scheduler does not support the mock's lock
        let during_send = passed_minutes();
        pause.0.wait();
        assert_eq!(during_send, 0);
    });
    assert_eq!(passed_minutes(), 60);
}
