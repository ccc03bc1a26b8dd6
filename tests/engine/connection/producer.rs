//! Producers of a connection.

use std::sync::mpsc;
use std::time::Duration;

use thalweg::{
    Acks, AutoOffsetReset, BrokerConfig, CleanupPolicy, Compression, ConnectionConfig, ConsumerConfig, Durability,
    ErrorKind, IsolationLevel, Producer, ProducerConfig, ProducerRecord, StoreFullPolicy, TopicConfig,
};

use super::{LONG, Pair};
use crate::support::{all_values, eventually, no_fsync, poll_values, tp};

fn with_topic(partitions: i32, topic: TopicConfig, config: ProducerConfig) -> (Pair, Producer) {
    let pair = Pair::new();
    pair.broker.create_topic("t", partitions, topic).unwrap();
    let producer = pair.connection.producer(config).unwrap();
    (pair, producer)
}

fn send(producer: &Producer, value: &str) -> thalweg::Result<thalweg::RecordMetadata> {
    producer.send(ProducerRecord::new("t", value))?.wait()
}

#[test]
fn acknowledgement_equals_that_of_a_local_producer_in_every_durability_mode() {
    for mode in [Durability::Os, Durability::Interval, Durability::Fsync] {
        for requested in [Durability::Os, Durability::Fsync] {
            let topic = TopicConfig::new().durability(mode).flush_interval(Duration::from_secs(3600));
            let (pair, remote) = with_topic(4, topic, ProducerConfig::new().compression_type(Compression::Lz4));
            let local = pair.broker.producer(ProducerConfig::new()).unwrap();
            let record = || ProducerRecord::new("t", "value").key("key").timestamp(5).durability(requested);
            let [first, second] = [&local, &remote].map(|producer| producer.send(record()).unwrap().wait().unwrap());
            let facts = |sent: &thalweg::RecordMetadata| {
                (sent.partition.clone(), sent.timestamp, sent.key_size, sent.value_size, sent.durability)
            };
            assert_eq!((facts(&second), second.offset), (facts(&first), 1));
            assert!(second.durability < Durability::Fsync || 1 < second.durable_offset);
        }
    }
}

/// Defends D33.
#[test]
fn records_keep_their_order_and_are_stored_once_across_restarts_of_the_owner() {
    let (mut pair, producer) = with_topic(1, TopicConfig::new(), ProducerConfig::new().batch_size(300));
    let values: Vec<_> = (0..6000).map(|number| number.to_string().into_bytes()).collect();
    let mut acks = Vec::new();
    for part in values.chunks(1000) {
        acks.extend(part.iter().map(|value| producer.send(ProducerRecord::new("t", value)).unwrap()));
        pair.broker.shutdown().unwrap();
        pair.start();
    }
    let offsets: Vec<_> = acks.into_iter().map(|ack| ack.wait().unwrap().offset).collect();
    assert!(offsets.into_iter().eq(0..6000) && all_values(&pair.broker) == values);
}

#[test]
fn invalid_record_fails_alone_and_as_it_does_locally() {
    let topic = no_fsync().cleanup_policy(CleanupPolicy::Compact).max_message_bytes(1000);
    let (pair, remote) = with_topic(1, topic, ProducerConfig::new().max_block(Duration::ZERO));
    let local = pair.broker.producer(ProducerConfig::new()).unwrap();
    for record in [ProducerRecord::new("t", "no key"), ProducerRecord::new("t", &[0; 2000]).key("k")] {
        let [expected, found] =
            [&local, &remote].map(|producer| producer.send(record.clone()).unwrap().wait().unwrap_err());
        assert_eq!((found.kind(), found.to_string()), (expected.kind(), expected.to_string()));
    }
    assert_eq!(remote.send(ProducerRecord::new("t", "v").key("k")).unwrap().wait().unwrap().offset, 0);
    let missing = remote.send(ProducerRecord::new("missing", "v")).unwrap().wait().unwrap_err();
    assert!(missing.to_string().contains("unknown topic missing"), "{missing}");
    pair.broker.queue("q").unwrap();
    let internal = remote.send(ProducerRecord::new("__thalweg_group_configs", "v").key("k")).and_then(|ack| ack.wait());
    assert!(internal.is_err());
}

#[test]
fn record_over_the_request_limit_is_refused_with_the_settings_name() {
    let pair = Pair::with(BrokerConfig::new().local_socket_request_max_bytes(100_000), ConnectionConfig::new());
    let queue = pair.connection.queue("q").unwrap();
    for error in
        [queue.push([0; 100_000]).unwrap().wait().unwrap_err(), queue.job([0; 100_000]).push().wait().unwrap_err()]
    {
        assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
        assert!(error.to_string().contains("local.socket.request.max.bytes"), "{error}");
    }
    queue.push([0; 98_000]).unwrap().wait().unwrap();
}

#[test]
fn producer_follows_changes_of_its_topic() {
    let (pair, producer) = with_topic(1, no_fsync(), ProducerConfig::new().max_block(Duration::ZERO));
    let partition_of = |key: u32| producer.send(ProducerRecord::new("t", "v").key(&key.to_be_bytes())).unwrap().wait();
    partition_of(0).unwrap();
    pair.broker.create_partitions("t", 2).unwrap();
    eventually("a key reaches the new partition", || (0..20).any(|key| partition_of(key).unwrap().partition == tp(1)));
    pair.broker.delete_topic("t").unwrap();
    assert!(partition_of(0).unwrap_err().is_retriable());
    pair.connection.create_topic("t", 1, no_fsync()).unwrap();
    assert!((0..20).all(|key| partition_of(key).unwrap().offset == i64::from(key)));
}

#[test]
fn full_store_refuses_or_evicts_as_its_policy_says() {
    for (policy, is_refused) in [(StoreFullPolicy::Refuse, true), (StoreFullPolicy::DropOldest, false)] {
        let config = BrokerConfig::new().store_max_bytes(Some(4 << 20)).store_full_policy(policy);
        let pair = Pair::with(config, ConnectionConfig::new());
        pair.broker.create_topic("t", 1, no_fsync().segment_bytes(1 << 20)).unwrap();
        let (producer, value) = (pair.connection.producer(ProducerConfig::new()).unwrap(), "x".repeat(100_000));
        let error = (0..100).find_map(|_| send(&producer, &value).err());
        assert_eq!(error.is_some_and(|error| matches!(error.kind(), ErrorKind::StoreFull { .. })), is_refused);
    }
}

#[test]
fn sends_buffer_up_to_the_limit_while_the_owner_is_away() {
    let (mut pair, producer) = with_topic(1, no_fsync(), ProducerConfig::new().buffer_memory(100_000));
    send(&producer, "first").unwrap();
    pair.stop();
    let buffered =
        std::iter::from_fn(|| producer.try_send(ProducerRecord::new("t", &[0; 1000])).ok()).take(1000).count();
    assert!((50..100).contains(&buffered), "{buffered}");
    pair.start();
    producer.flush().unwrap();
    assert_eq!(all_values(&pair.broker).len(), 1 + buffered);
}

#[test]
fn callback_that_waits_gets_an_error_instead_of_a_deadlock() {
    let (mut pair, producer) = with_topic(1, no_fsync(), ProducerConfig::new());
    let (queue, (sender, results)) = (pair.connection.queue("q").unwrap(), mpsc::channel());
    send(&producer, "first").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    let job = queue.take(LONG).unwrap().unwrap();
    pair.stop(); // so that the callback runs on the connection's thread
    let wait = move |_| {
        sender
            .send([queue.len().map(drop), queue.job("a").push().wait().map(drop), job.accept().wait_timeout(LONG)])
            .unwrap()
    };
    producer.send(ProducerRecord::new("t", "v")).unwrap().on_complete(wait);
    pair.start();
    for result in results.recv_timeout(LONG).unwrap() {
        assert!(result.unwrap_err().to_string().contains("deadlock"));
    }
}

#[test]
fn record_without_acknowledgement_has_no_offset_and_is_flushed() {
    let (pair, producer) = with_topic(1, no_fsync(), ProducerConfig::new().acks(Acks::None));
    assert_eq!(send(&producer, "v").unwrap().offset, -1);
    producer.flush().unwrap();
    assert_eq!(all_values(&pair.broker), [b"v"]);
}

#[test]
fn transactions_commit_abort_and_continue_after_a_restart_of_the_owner() {
    let (mut pair, producer) = with_topic(1, no_fsync(), ProducerConfig::new().transactional_id("x"));
    assert!(send(&producer, "too early").unwrap_err().to_string().contains("init_transactions"));
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, "aborted").unwrap();
    producer.abort_transaction().unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, "a").unwrap();
    pair.stop();
    producer.send(ProducerRecord::new("t", "b")).unwrap().detach();
    pair.start();
    producer.commit_transaction().unwrap();

    producer.begin_transaction().unwrap();
    send(&producer, "fenced").unwrap();
    let successor = pair.connection.producer(ProducerConfig::new().transactional_id("x")).unwrap();
    successor.init_transactions().unwrap();
    assert!(matches!(producer.commit_transaction().unwrap_err().kind(), ErrorKind::ProducerFenced { .. }));
    successor.begin_transaction().unwrap();
    send(&successor, "dropped").unwrap();
    drop(successor);
    send(&pair.connection.producer(ProducerConfig::new()).unwrap(), "c").unwrap();

    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = pair.broker.consumer(config.isolation_level(IsolationLevel::ReadCommitted)).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    let values: Vec<_> = poll_values(&mut consumer, 3).into_iter().map(|(_, _, value)| value).collect();
    assert_eq!(values, [b"a", b"b", b"c"]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test ends early if the producer waits for each record")]
fn send_all_waits_for_a_missing_topic_only_once() {
    let (_pair, producer) = with_topic(1, no_fsync(), ProducerConfig::new().max_block(LONG / 500));
    let start = std::time::Instant::now();
    let records = (0..1000).map(|_| {
        assert!(start.elapsed() < LONG, "each record waits");
        ProducerRecord::new("typo", "v")
    });
    let sent = producer.send_all(records).unwrap().wait_each();
    assert_eq!(sent.iter().filter(|sent| sent.is_err()).count(), 1000);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a wait that has timed out is no failure of this test")]
fn send_all_still_waits_for_memory_after_a_record_for_a_missing_partition() {
    let max_block = Duration::from_millis(500);
    let (_pair, producer) = with_topic(1, no_fsync(), ProducerConfig::new().buffer_memory(40_000).max_block(max_block));
    let record = || ProducerRecord::new("t", &[0; 30_000]);
    let records = [record().partition(7)].into_iter().chain((0..50).map(|_| record()));
    let start = std::time::Instant::now();
    let sent = producer.send_all(records).unwrap();
    let has_waited_twice = 2 * max_block <= start.elapsed();
    let failures = sent.wait_each().iter().filter(|sent| sent.is_err()).count();
    assert!(failures == 1 || has_waited_twice, "{failures} records have failed without a wait for memory");
}
