//! The async API of consumers, with and without a runtime.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use thalweg::serialization::{BytesDeserializer, StringDeserializer};
use thalweg::simulation::MockConsumer;
use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ConsumerRecords, ErrorKind, Offset, ProducerRecord, Result,
    TopicPartition, typed,
};
use tokio::runtime::Builder;

use crate::support::{HOUR, TestDir, WakeCounter, block_on, consumer, no_fsync, ready, send_each, tp};

/// Runs `test` under a plain `block_on` and under both tokio runtimes, each time with a new broker.
fn on_every_executor<F: Future<Output = ()> + Send + 'static>(partitions: i32, test: fn(Broker) -> F) {
    let with_store = |run: &dyn Fn(F)| {
        let store = TestDir::new();
        run(test(store.open_with_topic(partitions, no_fsync())));
    };
    with_store(&|test| block_on(test));
    with_store(&|test| Builder::new_current_thread().enable_time().build().unwrap().block_on(test));
    let threads = Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    with_store(&|test| threads.block_on(threads.spawn(test)).unwrap());
}

fn committed(broker: &Broker) -> Option<Offset> {
    let committed = consumer(broker, "g").committed(&[tp(0)]).unwrap().remove(0).1;
    committed.map(|committed| committed.offset())
}

fn values(records: &ConsumerRecords) -> Vec<Vec<u8>> {
    records.iter().map(|record| record.value().unwrap_or_default().to_vec()).collect()
}

#[test]
fn async_poll_commit_and_close_work_on_every_executor() {
    on_every_executor(1, |broker| async move {
        let mut member = consumer(&broker, "g");
        member.subscribe(&["t"]).unwrap();
        assert!(member.poll_async(Duration::ZERO).await.unwrap().is_empty());
        for round in 1..=3 {
            std::thread::scope(|scope| _ = scope.spawn(|| send_each(&broker, ["a"])));
            assert_eq!(values(&member.next().await.unwrap().unwrap()), [b"a"]);
            member.commit_async().await.unwrap();
            assert_eq!(committed(&broker), Some(round));
        }
        member.close_async().await.unwrap();
        assert_eq!(broker.group("g").unwrap().members.len(), 0);
    });
}

#[test]
fn poll_async_returns_empty_after_timeout() {
    on_every_executor(1, |broker| async move {
        let mut member = consumer(&broker, "g");
        member.subscribe(&["t"]).unwrap();
        assert!(member.poll_async(Duration::from_millis(20)).await.unwrap().is_empty());
    });
}

#[test]
fn close_async_commits_returned_records() {
    on_every_executor(1, |broker| async move {
        send_each(&broker, ["a", "b", "c"]);
        let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
        let mut member = broker.consumer(config.max_poll_records(2)).unwrap();
        member.subscribe(&["t"]).unwrap();
        assert_eq!(member.next().await.unwrap().unwrap().len(), 2);
        member.close_async().await.unwrap();
        assert_eq!(committed(&broker), Some(2));
    });
}

#[test]
fn close_async_runs_commit_callbacks_before_revoking_partitions() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a"]);
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    assert_eq!(block_on(member.next()).unwrap().unwrap().len(), 1);
    let (assigned, assignments) = channel();
    member.commit_async().on_complete(move |member, _, _| assigned.send(member.assignment()).unwrap());
    block_on(member.close_async()).unwrap();
    assert_eq!(assignments.recv(), Ok(vec![tp(0)]));
}

/// The members run on one thread, so neither may block while it waits for the other.
#[test]
fn group_members_polled_async_on_one_thread_rebalance_without_blocking() {
    on_every_executor(2, |broker| async move {
        let (mut one, mut other) = (consumer(&broker, "g"), consumer(&broker, "g"));
        one.subscribe(&["t"]).unwrap();
        other.subscribe(&["t"]).unwrap();
        let poll_until_assigned = |member: Consumer| async move {
            let mut member = member;
            while member.assignment().len() != 1 {
                assert!(member.poll_async(Duration::from_millis(5)).await.unwrap().is_empty());
            }
            member
        };
        let (one, mut other) = futures_util::future::join(poll_until_assigned(one), poll_until_assigned(other)).await;
        let keep_polling = async {
            while other.assignment().len() != 2 {
                assert!(other.poll_async(Duration::from_millis(5)).await.unwrap().is_empty());
            }
        };
        let (closed, ()) = futures_util::future::join(one.close_async(), keep_polling).await;
        closed.unwrap();
    });
}

#[test]
fn cancelled_async_poll_loses_no_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap(); // joins here, so that no background thread uses the waker
    let producer = broker.producer(thalweg::ProducerConfig::new().linger(HOUR)).unwrap();
    let wakes = WakeCounter::new();
    for _ in 0..3 {
        assert!(wakes.poll(&mut member.next()).is_pending());
        assert!(wakes.poll(&mut pin!(member.poll_async(HOUR))).is_pending());
    }
    producer.send_all(["a", "b"].map(|value| ProducerRecord::new("t", value))).unwrap().wait().unwrap();
    assert_ne!(wakes.count(), 0);
    assert_eq!(values(&member.poll(HOUR).unwrap()).concat(), b"ab");
    send_each(&broker, ["c"]);
    assert_eq!(values(&ready(wakes.poll(&mut member.next())).unwrap().unwrap()).concat(), b"c");
}

/// Dropping a `next()` future does not notify the stream, so its pending wait must notice later changes to the
/// consumer.
#[test]
fn pending_consumer_stream_notices_later_changes_to_the_consumer() {
    let store = TestDir::new();
    // A rebalance completes within one poll only if it needs no sync.
    let broker = store.open_with(thalweg::BrokerConfig::new().offsets_topic_durability(thalweg::Durability::Os));
    broker.create_topic("t", 1, no_fsync()).unwrap();
    broker.create_topic("u", 1, no_fsync()).unwrap();
    broker.alter_group_offsets("g", &[(TopicPartition::new("u", 0), 0.into())]).unwrap();
    send_each(&broker, ["a"]);
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    let wakes = WakeCounter::new();
    let next = |member: &mut Consumer| ready(wakes.poll(&mut member.next())).unwrap();
    let wait = |member: &mut Consumer| assert!(wakes.poll(&mut member.next()).is_pending());
    // This call blocks, because it stores the group's start position.
    assert_eq!(values(&block_on(member.next()).unwrap().unwrap()), [b"a"]);
    wait(&mut member);
    member.seek(&tp(0), 0).unwrap();
    assert_eq!(values(&next(&mut member).unwrap()), [b"a"]);
    member.pause(&[tp(0)]).unwrap();
    member.seek_to_beginning(&[]).unwrap();
    wait(&mut member);
    member.resume(&[tp(0)]).unwrap();
    assert_eq!(values(&next(&mut member).unwrap()), [b"a"]);
    wait(&mut member);
    let generation = |member: &Consumer| member.group_metadata().unwrap().generation_id;
    let before = generation(&member);
    member.enforce_rebalance("it is a test").unwrap();
    assert_eq!(values(&next(&mut member).unwrap()), [b"a"], "nothing was committed");
    assert!(before < generation(&member));
    wait(&mut member);
    member.subscribe(&["u"]).unwrap();
    wait(&mut member);
    assert_eq!(member.assignment(), [TopicPartition::new("u", 0)]);
    member.unsubscribe().unwrap();
    assert!(matches!(next(&mut member).unwrap_err().kind(), ErrorKind::IllegalState { .. }));
    member.assign(&[TopicPartition::new("u", 0)]).unwrap();
    wait(&mut member);
    member.assign(&[tp(0)]).unwrap();
    assert_eq!(values(&next(&mut member).unwrap()), [b"a"]);
}

/// A retained waker would keep the memory of a finished task alive.
#[test]
fn dropped_consumer_releases_task_waker() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap(); // joins here, so that no background thread uses the waker
    let (wakes, _waker) = (WakeCounter::new(), member.waker());
    assert!(wakes.poll(&mut pin!(member.poll_async(HOUR))).is_pending());
    drop(member);
    assert_eq!(Arc::strong_count(&wakes), 1);
}

#[test]
fn consumer_stream_ends_when_broker_closes() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut member = consumer(&broker, "g");
    let unready = ready(WakeCounter::new().poll(&mut member.next())).unwrap().unwrap_err();
    assert!(matches!(unready.kind(), ErrorKind::IllegalState { .. }), "{unready}");
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap(); // joins here, so that no background thread uses the waker
    let wakes = WakeCounter::new();
    assert!(wakes.poll(&mut member.next()).is_pending());
    member.waker().wake();
    assert_eq!(wakes.count(), 1);
    let woken: Result<ConsumerRecords> = ready(wakes.poll(&mut member.next())).unwrap();
    assert_eq!(woken.unwrap_err().kind(), &ErrorKind::Wakeup);
    assert!(wakes.poll(&mut member.next()).is_pending());
    broker.close().unwrap();
    assert_eq!(wakes.count(), 2);
    assert!(ready(wakes.poll(&mut member.next())).is_none());
    assert!(ready(wakes.poll(&mut member.next())).is_none());
}

#[test]
fn typed_consumer_is_a_stream() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a"]);
    let raw = consumer(&broker, "g");
    let mut member = typed::Consumer::<[u8], str>::new(raw, BytesDeserializer, StringDeserializer);
    member.subscribe(&["t"]).unwrap();
    block_on(async {
        let records = member.next().await.unwrap().unwrap();
        assert_eq!(records.iter().next().unwrap().value(), Some("a"));
        assert!(member.poll_async(Duration::ZERO).await.unwrap().is_empty());
        member.close_async().await.unwrap();
    });
}

/// With the mock, `poll_async` advances the simulated clock, while the stream waits until a record is added.
#[test]
fn mock_consumer_supports_async_api() {
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let (mut consumer, mock) = MockConsumer::new(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert!(block_on(consumer.poll_async(HOUR)).unwrap().is_empty());
    let wakes = WakeCounter::new();
    assert!(wakes.poll(&mut consumer.next()).is_pending());
    mock.add_record(ProducerRecord::new("t", "a")).unwrap();
    assert_ne!(wakes.count(), 0);
    assert_eq!(values(&ready(wakes.poll(&mut consumer.next())).unwrap().unwrap()).concat(), b"a");
    mock.schedule_poll_task(|mock| mock.add_record(ProducerRecord::new("t", "b")).map(drop));
    assert_eq!(values(&block_on(consumer.next()).unwrap().unwrap()).concat(), b"b");
    block_on(consumer.close_async()).unwrap();
    assert_eq!(mock.committed(&tp(0)).unwrap().unwrap().offset(), 2);
}

#[test]
fn consumer_futures_implement_send() {
    fn is_send(_: &impl Send) {}
    fn is_stream(_: &impl Stream) {}
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut member = consumer(&broker, "g");
    is_stream(&member);
    is_send(&member.poll_async(HOUR));
    is_send(&member.close_async());
}
