//! Size and time limits of the producer, and the errors for records that exceed them.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use thalweg::{
    Ack, Broker, CleanupPolicy, Compression, Error, ErrorKind, Producer, ProducerConfig, ProducerRecord, TimestampType,
    TopicConfig,
};

use crate::random::Random;
use crate::support::{
    FOREVER, HOUR, SimulatedBroker, TestDir, WakeCounter, all_values, assert_memory_released, block_on,
    is_unknown_topic, no_fsync, ready, tp, value_for_batch_size,
};

fn config() -> ProducerConfig {
    ProducerConfig::new().linger(HOUR).max_block(Duration::ZERO)
}

/// Returns the error of a record whose acknowledgement fails immediately. Asserts that all send methods agree.
#[track_caller]
fn ack_error(producer: &Producer, record: &ProducerRecord<'_>) -> Error {
    let ways: [Ack; 3] = [
        producer.send(record.clone()).unwrap(),
        producer.try_send(record.clone()).unwrap(),
        block_on(producer.send_async(record.clone())).unwrap(),
    ];
    let [first, second, third] = ways.map(|ack| ack.try_wait().expect("the ack should be complete").unwrap_err());
    assert_eq!(std::mem::discriminant(first.kind()), std::mem::discriminant(second.kind()), "{first}, {second}");
    assert_eq!(std::mem::discriminant(first.kind()), std::mem::discriminant(third.kind()), "{first}, {third}");
    first
}

/// Returns the error of a record for which the send call itself fails. Asserts that all send methods agree.
#[track_caller]
fn send_error(producer: &Producer, record: &ProducerRecord<'_>) -> Error {
    let second = producer.try_send(record.clone()).unwrap_err().error;
    let third = block_on(producer.send_async(record.clone())).unwrap_err();
    let first = producer.send(record.clone()).unwrap_err();
    assert_eq!((first.kind(), first.kind()), (second.kind(), third.kind()));
    first
}

#[test]
fn invalid_record_fails_immediately_without_affecting_others() {
    const DAY: i64 = 86_400_000;
    let simulated = SimulatedBroker::new(Default::default());
    let broker = &simulated.broker;
    let now = simulated.disk.clock().timestamp();
    let bounded =
        no_fsync().message_timestamp_before_max(HOUR).message_timestamp_after_max(HOUR).max_message_bytes(2000);
    broker.create_topic("t", 1, bounded).unwrap();
    broker.create_topic("compacted", 1, no_fsync().cleanup_policy(CleanupPolicy::Compact)).unwrap();
    let producer = broker.producer(config()).unwrap();
    let good = |value| producer.send(ProducerRecord::new("t", value)).unwrap();
    let mut sent = vec![good("first")];
    let (long, large) = ("n".repeat(250), value_for_batch_size(2001));
    type Expected = fn(&ErrorKind) -> bool;
    let rows: [(ProducerRecord<'_>, Expected); 12] = [
        (ProducerRecord::new("t", &large), |kind| {
            matches!(kind, ErrorKind::RecordTooLarge { size: 2001, limit: 2000 })
        }),
        (ProducerRecord::new("", "v"), |kind| matches!(kind, ErrorKind::InvalidTopic { .. })),
        (ProducerRecord::new(".", "v"), |kind| matches!(kind, ErrorKind::InvalidTopic { .. })),
        (ProducerRecord::new("..", "v"), |kind| matches!(kind, ErrorKind::InvalidTopic { .. })),
        (ProducerRecord::new("a/b", "v"), |kind| matches!(kind, ErrorKind::InvalidTopic { .. })),
        (ProducerRecord::new(&long, "v"), |kind| matches!(kind, ErrorKind::InvalidTopic { .. })),
        (ProducerRecord::new("__consumer_offsets", "v"), |kind| matches!(kind, ErrorKind::InvalidTopic { .. })),
        (ProducerRecord::new("compacted", "v"), |kind| matches!(kind, ErrorKind::InvalidRecord { .. })),
        (ProducerRecord::new("t", "v").timestamp(now - DAY), |kind| matches!(kind, ErrorKind::InvalidTimestamp { .. })),
        (ProducerRecord::new("t", "v").timestamp(now + DAY), |kind| matches!(kind, ErrorKind::InvalidTimestamp { .. })),
        (ProducerRecord::new("t", "v").timestamp(0), |kind| matches!(kind, ErrorKind::InvalidTimestamp { .. })),
        (ProducerRecord::new("t", "v").timestamp(i64::MAX), |kind| matches!(kind, ErrorKind::InvalidTimestamp { .. })),
    ];
    for (record, is_expected) in &rows {
        let before = producer.stats().record_error_total;
        let error = ack_error(&producer, record);
        assert!(is_expected(error.kind()), "{record:?}: {error}");
        assert!(!error.is_retriable(), "{error}");
        assert_eq!(producer.stats().record_error_total, before + 3);
        sent.push(good("between"));
    }
    for record in [ProducerRecord::new("t", "v").partition(-1), ProducerRecord::new("t", "v").timestamp(-1)] {
        let error = send_error(&producer, &record);
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
        sent.push(good("between"));
    }
    producer.send(ProducerRecord::new("compacted", "v").key("")).unwrap().wait().unwrap();
    producer.send(ProducerRecord::tombstone("compacted", "k")).unwrap().wait().unwrap();
    producer.flush().unwrap();
    for (offset, ack) in (0..).zip(sent) {
        assert_eq!(ack.try_wait().unwrap().unwrap().offset, offset);
    }
    let stats = producer.stats();
    assert_eq!(
        (stats.record_send_total, stats.records_per_request_avg),
        (17, 17.0 / 3.0),
        "the records should be written in three batches"
    );
    producer.close().unwrap();
    assert_eq!(send_error(&producer, &ProducerRecord::new("t", "v")).kind(), &ErrorKind::Closed);
    assert_eq!(producer.partitions_for("t").unwrap_err().kind(), &ErrorKind::Closed);
    assert_memory_released(&producer);
}

#[test]
fn log_append_time_topic_accepts_any_timestamp() {
    let store = TestDir::new();
    let stamped = no_fsync().message_timestamp_before_max(HOUR).message_timestamp_type(TimestampType::LogAppendTime);
    let broker = store.open_with_topic(1, stamped);
    let producer = broker.producer(config()).unwrap();
    for timestamp in [0, i64::MAX] {
        producer.send(ProducerRecord::new("t", "v").timestamp(timestamp)).unwrap().wait().unwrap();
    }
}

#[test]
fn single_record_is_checked_against_the_smallest_of_all_size_limits() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().max_message_bytes(3000));
    let limits: [(ProducerConfig, usize); 4] = [
        (config().max_request_size(1000), 1000),
        (config().buffer_memory(1500), 1500),
        (config(), 3000),
        (config().max_request_size(1 << 20).batch_size(500), 3000),
    ];
    for (config, limit) in limits {
        let producer = broker.producer(config).unwrap();
        let error = ack_error(&producer, &ProducerRecord::new("t", &value_for_batch_size(limit + 1)));
        assert_eq!(error.kind(), &ErrorKind::RecordTooLarge { size: limit + 1, limit });
        producer.send(ProducerRecord::new("t", &value_for_batch_size(limit))).unwrap().wait().unwrap();
        assert_memory_released(&producer);
    }
}

#[test]
fn headers_may_repeat_and_have_null_values() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let producer = broker.producer(config()).unwrap();
    let record = ProducerRecord::new("t", "v").header("a", None::<&str>).header("a", Some("")).header("", Some("x"));
    let record = (0..1000).fold(record, |record, _| record.header("many", None::<&str>));
    producer.send(record).unwrap().wait().unwrap();
    let records = broker.partition(&tp(0)).unwrap().fetch(0, &Default::default()).unwrap().decode(true).unwrap();
    let record = records.iter().next().unwrap();
    let headers: Vec<_> = record.headers().map(|header| (header.key_bytes(), header.value())).collect();
    assert_eq!(headers[..3], [(&b"a"[..], None), (b"a", Some(&b""[..])), (b"", Some(b"x"))]);
    assert_eq!(headers.len(), 1003);
}

/// `max.message.bytes` is lowered after the batch was filled.
#[test]
fn oversized_batch_is_split_and_only_oversized_records_fail() {
    for (compression, idempotence) in [(Compression::None, true), (Compression::None, false), (Compression::Gzip, true)]
    {
        if !compression.is_supported() {
            continue;
        }
        let simulated = SimulatedBroker::with_topic(1, no_fsync());
        let broker = &simulated.broker;
        let config = config().batch_size(100_000).compression_type(compression).enable_idempotence(idempotence);
        let producer = broker.producer(config).unwrap();
        let mut seed = 1_u32;
        let mut noise = |len: usize| -> Vec<u8> {
            let mut next = || {
                seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                (seed >> 24) as u8
            };
            (0..len).map(|_| next()).collect()
        };
        let lens = [100, 200, 5000, 100, 300, 300, 6000, 50, 900];
        let values = lens.map(&mut noise);
        let acks: Vec<_> =
            values.iter().map(|value| producer.send(ProducerRecord::new("t", value).timestamp(7)).unwrap()).collect();
        broker.alter_topic("t", no_fsync().max_message_bytes(1100)).unwrap();
        producer.flush().unwrap();
        let mut offset = 0;
        for (ack, value) in acks.into_iter().zip(&values) {
            let outcome = ack.wait();
            if value.len() > 2000 {
                let error = outcome.unwrap_err();
                assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { limit: 1100, .. }), "{error}");
                assert_eq!(error.partition(), Some(&tp(0)));
            } else {
                let sent = outcome.unwrap();
                assert_eq!((sent.offset, sent.timestamp, sent.value_size), (offset, 7, Some(value.len())));
                offset += 1;
            }
        }
        let small: Vec<_> = values.iter().filter(|value| value.len() <= 2000).cloned().collect();
        assert_eq!(all_values(broker), small, "{compression}");
        let stats = producer.stats();
        assert_eq!(stats.batch_split_total, 1);
        assert_eq!((stats.record_error_total, stats.record_send_total), (2, 7), "{compression}");
        assert_memory_released(&producer);
        // Sequence numbers continue, and new batches respect the lowered limit.
        for _ in 0..10 {
            producer.send(ProducerRecord::new("t", &values[8])).unwrap().detach();
        }
        producer.flush().unwrap();
        assert_eq!(producer.stats().record_error_total, 2);
        assert_memory_released(&producer);
    }
}

/// A run of zeros makes the producer overestimate the compression ratio of the random data that follows.
#[test]
fn batch_with_overestimated_compression_is_split() {
    if !Compression::Gzip.is_supported() {
        return crate::search_size::skip("this build lacks gzip");
    }
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().max_message_bytes(2000));
    let producer = broker.producer(config().batch_size(2000).compression_type(Compression::Gzip)).unwrap();
    for _ in 0..2000 {
        producer.send(ProducerRecord::new("t", &[0; 500])).unwrap().detach();
    }
    producer.flush().unwrap();
    assert_eq!((producer.stats().batch_split_total, producer.stats().record_error_total), (0, 0));
    let mut random = Random(1);
    let mut acks = Vec::new();
    for _ in 0..100 {
        let value: Vec<u8> = (0..500).map(|_| random.next() as u8).collect();
        acks.push(producer.send(ProducerRecord::new("t", &value)).unwrap());
    }
    producer.flush().unwrap();
    for (offset, ack) in (2000..).zip(acks) {
        assert_eq!(ack.wait().unwrap().offset, offset);
    }
    let stats = producer.stats();
    assert!(stats.batch_split_total >= 1);
    assert_eq!((stats.record_send_total, stats.record_error_total), (2100, 0));
    assert_memory_released(&producer);
}

#[track_caller]
fn assert_metadata_timeout(error: &Error) {
    assert!(matches!(error.kind(), ErrorKind::Timeout { .. }) && is_unknown_topic(error), "{error}");
    assert!(error.is_retriable());
}

/// On the simulated clock, a blocking wait for `max.block.ms` expires immediately.
#[test]
fn send_to_missing_topic_or_partition_times_out_after_max_block() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let producer = simulated.broker.producer(config().max_block(Duration::from_secs(5))).unwrap();
    for record in [ProducerRecord::new("none", "v"), ProducerRecord::new("t", "v").partition(1)] {
        let outcome = producer.send(record.clone()).unwrap().wait().unwrap_err();
        assert_metadata_timeout(&outcome);
        let error = producer.try_send(record.clone()).unwrap().wait().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "try_send must not wait: {error}");
        let (mut future, wakes) = (producer.send_async(record), WakeCounter::new());
        assert!(wakes.poll(&mut future).is_pending());
        simulated.disk.clock().advance(Duration::from_secs(5));
        assert_metadata_timeout(&ready(wakes.poll(&mut future)).unwrap().wait().unwrap_err());
    }
    assert_metadata_timeout(&producer.partitions_for("none").unwrap_err());
    assert_eq!(producer.partitions_for("t").unwrap(), [tp(0)]);
    let error = producer.partitions_for("a/b").unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidTopic { .. }), "{error}");
    assert_memory_released(&producer);
}

#[test]
fn waiting_send_resumes_when_topic_or_partition_is_created() {
    let simulated = SimulatedBroker::with_topic(1, no_fsync());
    let broker = &simulated.broker;
    let producer = broker.producer(ProducerConfig::new().max_block(FOREVER)).unwrap();
    type Create<'a> = Box<dyn Fn() + 'a>;
    let creations: [(&str, Create<'_>); 2] = [
        ("new", Box::new(|| drop(broker.create_topic("new", 2, no_fsync()).unwrap()))),
        ("t", Box::new(|| drop(broker.create_partitions("t", 2).unwrap()))),
    ];
    for (topic, create) in creations {
        let record = || ProducerRecord::new(topic, "v").partition(1);
        let wakes = WakeCounter::new();
        let mut future = producer.send_async(record());
        assert!(wakes.poll(&mut future).is_pending());
        thread::scope(|scope| {
            let sender = scope.spawn(|| producer.send(record()).unwrap().wait().unwrap().partition);
            let lookup = (topic == "new").then(|| scope.spawn(|| producer.partitions_for(topic).unwrap().len()));
            broker.create_topic(&format!("not-{topic}"), 1, no_fsync()).unwrap();
            assert!(wakes.poll(&mut future).is_pending(), "creating another topic must not complete the send");
            for _ in 0..1000 {
                thread::yield_now();
            }
            assert!(!sender.is_finished());
            let before = wakes.count();
            create();
            assert!(wakes.count() > before);
            assert_eq!(sender.join().unwrap().topic(), topic);
            assert_eq!(lookup.map_or(2, |lookup| lookup.join().unwrap()), 2);
        });
        assert_eq!(ready(wakes.poll(&mut future)).unwrap().wait().unwrap().partition.partition(), 1);
    }
}

#[test]
fn closing_fails_send_that_waits_for_a_missing_topic() {
    for ends_broker in [false, true] {
        let simulated = SimulatedBroker::new(Default::default());
        let producer = Arc::new(simulated.broker.producer(ProducerConfig::new().max_block(FOREVER)).unwrap());
        let wakes = WakeCounter::new();
        let mut future = producer.send_async(ProducerRecord::new("none", "v"));
        assert!(wakes.poll(&mut future).is_pending());
        let sender = {
            let producer = Arc::clone(&producer);
            thread::spawn(move || producer.send(ProducerRecord::new("none", "v")).map(drop))
        };
        for _ in 0..1000 {
            thread::yield_now();
        }
        if ends_broker {
            Broker::close(simulated.broker).unwrap();
        } else {
            producer.close().unwrap();
        }
        assert_eq!(sender.join().unwrap().unwrap_err().kind(), &ErrorKind::Closed);
        assert!(wakes.count() > 0, "broker: {ends_broker}");
        assert_eq!(ready(wakes.poll(&mut future)).unwrap_err().kind(), &ErrorKind::Closed);
    }
}

#[test]
fn delivery_timeout_below_linger_plus_request_timeout_is_rejected() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, TopicConfig::new());
    let linger = ProducerConfig::new().linger(Duration::from_secs(200)).request_timeout(Duration::from_secs(30));
    assert!(broker.producer(linger.clone()).is_ok(), "the default delivery timeout should adapt");
    for (config, is_valid) in [
        (linger.clone().delivery_timeout(Duration::from_secs(230)), true),
        (linger.clone().delivery_timeout(Duration::from_millis(229_999)), false),
        (linger.delivery_timeout(Duration::ZERO), false),
    ] {
        let created = broker.producer(config);
        assert_eq!(created.is_ok(), is_valid);
        if let Err(error) = created {
            assert!(
                matches!(error.kind(), ErrorKind::InvalidConfig { key, .. } if key == "delivery.timeout.ms"),
                "{error}"
            );
            assert!(error.to_string().contains("linger.ms"), "{error}");
        }
    }
}

/// As in Kafka, the producer's own limits apply before compression, and the topic's limit applies after it.
#[test]
fn record_that_compresses_below_topic_limit_is_accepted() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().max_message_bytes(2000));
    let codec = Compression::Lz4;
    if !codec.is_supported() {
        return crate::search_size::skip("this build lacks lz4");
    }
    let producer = broker.producer(ProducerConfig::new().compression_type(codec)).unwrap();
    let small = producer.send(ProducerRecord::new("t", &vec![7; 50_000])).unwrap();
    assert_eq!(small.wait().unwrap().offset, 0);
    let noise: Vec<u8> = (0..50_000_u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    let large = producer.send(ProducerRecord::new("t", &noise)).unwrap();
    assert!(matches!(large.wait().unwrap_err().kind(), ErrorKind::RecordTooLarge { .. }));
    assert_eq!(producer.send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap().offset, 1);
}
