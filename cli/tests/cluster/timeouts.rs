//! Polls and async calls return on time, however slowly the cluster responds.

use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use thalweg::kafka::Cluster;
use thalweg::{AutoOffsetReset, Consumer, ConsumerConfig, ProducerConfig, ProducerRecord, TopicPartition};

/// The delay of each response from a slow cluster. A call that waits for one takes at least this long.
const ROUND_TRIP: Duration = Duration::from_secs(2);

type Mock = MockCluster<'static, DefaultProducerContext>;

/// Starts a cluster whose topic `t` has three records.
fn cluster() -> (Mock, Cluster) {
    let mock = MockCluster::new(1).unwrap();
    mock.create_topic("t", 1, 1).unwrap();
    let cluster = Cluster::connect(mock.bootstrap_servers()).unwrap();
    let records = ["a", "b", "c"].map(|value| ProducerRecord::new("t", value));
    cluster.producer(ProducerConfig::new()).unwrap().send_all(records).unwrap().wait().unwrap();
    (mock, cluster)
}

fn config() -> ConsumerConfig {
    ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest)
}

fn partition() -> TopicPartition {
    TopicPartition::new("t", 0)
}

thread_local! {
    /// The duration of the slowest call that [`on_time`] has made on this thread.
    static SLOWEST_CALL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Makes a call that must not wait for a response. Use it within [`assert_calls_on_time`].
fn on_time<T>(call: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = call();
    SLOWEST_CALL.set(SLOWEST_CALL.get().max(began.elapsed()));
    result
}

/// Runs `scenario` until all its [`on_time`] calls are quick, at most three times. A busy machine can delay any call
/// once, but a call that waits for a response is slow in every run.
#[track_caller]
fn assert_calls_on_time(scenario: impl Fn()) {
    let mut slowest = Vec::new();
    while slowest.last().is_none_or(|call| ROUND_TRIP * 3 / 4 <= *call) {
        assert!(slowest.len() < 3, "the slowest calls took {slowest:?}");
        scenario();
        slowest.push(SLOWEST_CALL.take());
    }
}

/// Polls until a record arrives, and returns its offset. Every poll must return on time.
#[track_caller]
fn next_offset(consumer: &mut Consumer) -> i64 {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        assert!(Instant::now() < until, "no record arrived");
        if let Some(record) = on_time(|| consumer.poll(Duration::from_millis(50))).unwrap().iter().next() {
            return record.offset();
        }
    }
}

#[test]
fn poll_returns_on_time_while_positions_are_looked_up_or_reset() {
    assert_calls_on_time(|| {
        let (mock, cluster) = cluster();
        let mut consumer = cluster.consumer(config().enable_auto_commit(false)).unwrap();
        consumer.assign(&[partition()]).unwrap();
        consumer.committed(&[partition()]).unwrap(); // connects while the cluster is fast
        mock.broker_round_trip_time(1, ROUND_TRIP).unwrap();
        assert_eq!(next_offset(&mut consumer), 0);
        consumer.seek(&partition(), 100).unwrap();
        assert_eq!(next_offset(&mut consumer), 0);
    });
}

#[test]
fn seek_overrides_a_lookup_that_is_in_flight() {
    assert_calls_on_time(|| {
        let (mock, cluster) = cluster();
        let mut consumer = cluster.consumer(config().enable_auto_commit(false)).unwrap();
        consumer.assign(&[partition()]).unwrap();
        consumer.end_offsets(&[partition()]).unwrap();
        mock.broker_round_trip_time(1, ROUND_TRIP).unwrap();
        consumer.seek_to_end(&[]).unwrap();
        assert!(on_time(|| consumer.poll(Duration::from_millis(200))).unwrap().is_empty());
        consumer.seek_to_beginning(&[]).unwrap();
        assert_eq!(next_offset(&mut consumer), 0);
    });
}

#[test]
fn async_commit_includes_a_pending_seek_without_blocking() {
    assert_calls_on_time(|| {
        let (mock, cluster) = cluster();
        let mut consumer = cluster.consumer(config().enable_auto_commit(false)).unwrap();
        consumer.assign(&[partition()]).unwrap();
        consumer.committed(&[partition()]).unwrap();
        mock.broker_round_trip_time(1, ROUND_TRIP).unwrap();
        consumer.seek_to_end(&[]).unwrap();
        let ack = on_time(|| consumer.commit_async());
        mock.broker_round_trip_time(1, Duration::ZERO).unwrap();
        ack.wait().unwrap();
        assert_eq!(consumer.committed(&[partition()]).unwrap()[0].1.as_ref().unwrap().offset(), 3);
    });
}

#[test]
fn poll_returns_on_time_while_a_revocation_commits() {
    assert_calls_on_time(|| {
        let (mock, cluster) = cluster();
        let config = ConsumerConfig::from_properties([
            ("group.id", "g"),
            ("auto.offset.reset", "earliest"),
            ("auto.commit.interval.ms", "600000"),
        ]);
        mock.create_topic("other", 1, 1).unwrap();
        let mut consumer = cluster.consumer(config.unwrap()).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        next_offset(&mut consumer);
        let position = consumer.position(&partition()).unwrap();
        mock.broker_round_trip_time(1, ROUND_TRIP).unwrap();
        consumer.subscribe(&["other"]).unwrap();
        let until = Instant::now() + Duration::from_secs(60);
        while !consumer.assignment().is_empty() {
            assert!(Instant::now() < until, "the partition was not revoked");
            on_time(|| consumer.poll(Duration::from_millis(50))).unwrap();
        }
        mock.broker_round_trip_time(1, Duration::ZERO).unwrap();
        let observer = cluster.consumer(ConsumerConfig::new().group_id("g")).unwrap();
        assert!(position <= observer.committed(&[partition()]).unwrap()[0].1.as_ref().unwrap().offset());
    });
}

#[test]
fn close_async_does_not_block_while_the_consumer_leaves_its_group() {
    assert_calls_on_time(|| {
        let (mock, cluster) = cluster();
        let mut consumer = cluster.consumer(config()).unwrap();
        consumer.subscribe(&["t"]).unwrap();
        next_offset(&mut consumer);
        mock.broker_round_trip_time(1, ROUND_TRIP).unwrap();
        consumer.seek_to_end(&[]).unwrap();
        close_on_time(consumer).unwrap();
    });
}

#[test]
fn close_async_does_not_block_after_its_commit_fails() {
    assert_calls_on_time(|| {
        let (mock, cluster) = cluster();
        let config = config().auto_commit_interval(Duration::from_secs(600));
        let mut consumer = cluster.consumer(config).unwrap();
        consumer.assign(&[partition()]).unwrap();
        next_offset(&mut consumer);
        mock.request_errors(
            RDKafkaApiKey::OffsetCommit,
            &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_COMMIT_OFFSET_SIZE],
        );
        mock.broker_round_trip_time(1, ROUND_TRIP).unwrap();
        close_on_time(consumer).unwrap_err();
    });
}

/// Drives `close_async` to its end. Every step must return on time.
fn close_on_time(consumer: Consumer) -> thalweg::Result<()> {
    let mut closing = pin!(consumer.close_async());
    loop {
        if let Poll::Ready(closed) = on_time(|| closing.as_mut().poll(&mut Context::from_waker(Waker::noop()))) {
            return closed;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "waits for two minutes"]
fn record_fails_after_the_default_delivery_timeout() {
    let (mock, cluster) = cluster();
    let producer = cluster.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
    mock.broker_down(1).unwrap();
    let began = Instant::now();
    let error = producer.send(ProducerRecord::new("t", "b")).unwrap().wait().unwrap_err();
    assert!(error.to_string().contains("delivery.timeout.ms"), "{error}");
    assert!((119..180).contains(&began.elapsed().as_secs()), "the record failed after {:?}", began.elapsed());
}
