//! Polls and async calls return on time, however slowly the cluster responds.
//!
//! The cluster holds its responses during each such call, so a call that waits for one cannot succeed.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use thalweg::kafka::Cluster;
use thalweg::{AutoOffsetReset, Consumer, ConsumerConfig, ProducerConfig, ProducerRecord, TopicPartition};

/// Catches a call that waits for a held response, but gives up without an error.
const CALL_LIMIT: Duration = Duration::from_millis(1500);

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

fn hold_responses(mock: &Mock) {
    mock.broker_round_trip_time(1, Duration::from_secs(1000)).unwrap();
}

fn release_responses(mock: &Mock) {
    mock.broker_round_trip_time(1, Duration::ZERO).unwrap();
}

/// Sends the responses that were held so far, and holds the next ones.
fn complete_round_trip(mock: &Mock) {
    release_responses(mock);
    hold_responses(mock);
}

#[track_caller]
fn on_time<T>(call: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = call();
    assert!(began.elapsed() < CALL_LIMIT, "the call took {:?}", began.elapsed());
    result
}

/// Polls until a record arrives, and returns its offset. Every poll must return on time.
#[track_caller]
fn next_offset(mock: &Mock, consumer: &mut Consumer) -> i64 {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        assert!(Instant::now() < until, "no record arrived");
        if let Some(record) = on_time(|| consumer.poll(Duration::from_millis(50))).unwrap().iter().next() {
            return record.offset();
        }
        complete_round_trip(mock);
    }
}

#[test]
fn poll_returns_on_time_while_positions_are_looked_up_or_reset() {
    let (mock, cluster) = cluster();
    let mut consumer = cluster.consumer(config().enable_auto_commit(false)).unwrap();
    consumer.assign(&[partition()]).unwrap();
    consumer.committed(&[partition()]).unwrap(); // connects while the cluster is fast
    hold_responses(&mock);
    assert_eq!(next_offset(&mock, &mut consumer), 0);
    consumer.seek(&partition(), 100).unwrap();
    assert_eq!(next_offset(&mock, &mut consumer), 0);
    release_responses(&mock);
}

#[test]
fn seek_overrides_a_lookup_that_is_in_flight() {
    let (mock, cluster) = cluster();
    let mut consumer = cluster.consumer(config().enable_auto_commit(false)).unwrap();
    consumer.assign(&[partition()]).unwrap();
    consumer.end_offsets(&[partition()]).unwrap();
    hold_responses(&mock);
    consumer.seek_to_end(&[]).unwrap();
    assert!(on_time(|| consumer.poll(Duration::from_millis(200))).unwrap().is_empty());
    consumer.seek_to_beginning(&[]).unwrap();
    assert_eq!(next_offset(&mock, &mut consumer), 0);
    release_responses(&mock);
}

#[test]
fn async_commit_includes_a_pending_seek_without_blocking() {
    let (mock, cluster) = cluster();
    let mut consumer = cluster.consumer(config().enable_auto_commit(false)).unwrap();
    consumer.assign(&[partition()]).unwrap();
    consumer.committed(&[partition()]).unwrap();
    hold_responses(&mock);
    consumer.seek_to_end(&[]).unwrap();
    let ack = on_time(|| consumer.commit_async());
    release_responses(&mock);
    ack.wait().unwrap();
    assert_eq!(consumer.committed(&[partition()]).unwrap()[0].1.as_ref().unwrap().offset(), 3);
}

#[test]
fn poll_returns_on_time_while_a_revocation_commits() {
    let (mock, cluster) = cluster();
    let config = ConsumerConfig::from_properties([
        ("group.id", "g"),
        ("auto.offset.reset", "earliest"),
        ("auto.commit.interval.ms", "600000"),
    ]);
    mock.create_topic("other", 1, 1).unwrap();
    let mut consumer = cluster.consumer(config.unwrap()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    next_offset(&mock, &mut consumer);
    release_responses(&mock);
    let position = consumer.position(&partition()).unwrap();
    hold_responses(&mock);
    consumer.subscribe(&["other"]).unwrap();
    let until = Instant::now() + Duration::from_secs(60);
    while !consumer.assignment().is_empty() {
        assert!(Instant::now() < until, "the partition was not revoked");
        on_time(|| consumer.poll(Duration::from_millis(50))).unwrap();
        complete_round_trip(&mock);
    }
    release_responses(&mock);
    let observer = cluster.consumer(ConsumerConfig::new().group_id("g")).unwrap();
    assert!(position <= observer.committed(&[partition()]).unwrap()[0].1.as_ref().unwrap().offset());
}

#[test]
fn close_async_does_not_block_while_the_consumer_leaves_its_group() {
    let (mock, cluster) = cluster();
    let mut consumer = cluster.consumer(config()).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    next_offset(&mock, &mut consumer);
    hold_responses(&mock);
    consumer.seek_to_end(&[]).unwrap();
    close_on_time(&mock, consumer).unwrap();
}

#[test]
fn close_async_does_not_block_after_its_commit_fails() {
    let (mock, cluster) = cluster();
    let config = config().auto_commit_interval(Duration::from_secs(600));
    let mut consumer = cluster.consumer(config).unwrap();
    consumer.assign(&[partition()]).unwrap();
    next_offset(&mock, &mut consumer);
    mock.request_errors(RDKafkaApiKey::OffsetCommit, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_COMMIT_OFFSET_SIZE]);
    hold_responses(&mock);
    close_on_time(&mock, consumer).unwrap_err();
}

/// Drives `close_async` to its end. Every step must return on time.
fn close_on_time(mock: &Mock, consumer: Consumer) -> thalweg::Result<()> {
    let mut closing = pin!(consumer.close_async());
    loop {
        if let Poll::Ready(closed) = on_time(|| closing.as_mut().poll(&mut Context::from_waker(Waker::noop()))) {
            return closed;
        }
        std::thread::sleep(Duration::from_millis(20));
        complete_round_trip(mock);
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
