//! Basics of a consumer: assigning, polling and seeking.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, ProducerConfig, ProducerRecord};

use crate::support::{TestDir, consumer, no_fsync, poll_values, producer, send_each, tp};

fn assigned(broker: &Broker, config: ConsumerConfig) -> Consumer {
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    consumer
}

#[test]
fn poll_returns_records_in_order_within_max_poll_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(4000));
    let producer = broker.producer(ProducerConfig::new().batch_size(700)).unwrap();
    for number in 0..1000u32 {
        producer.send(ProducerRecord::new("t", &number.to_be_bytes())).unwrap().detach();
    }
    producer.close().unwrap();
    for (count, bytes) in [(1, 1 << 20), (7, 1 << 20), (7, 0), (100, 900), (5000, 1 << 20)] {
        let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = assigned(&broker, config.max_poll_records(count).max_partition_fetch_bytes(bytes));
        let mut next = 0;
        while next < 1000 {
            let records = consumer.poll(Duration::from_secs(10)).unwrap();
            assert!((1..=count).contains(&records.len()));
            for record in records.iter() {
                assert_eq!(record.offset(), next);
                assert_eq!(record.value(), Some(&(next as u32).to_be_bytes()[..]));
                next += 1;
            }
            assert_eq!(consumer.position(&tp(0)).unwrap(), next);
        }
        assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
    }
}

#[test]
fn auto_offset_reset_selects_initial_position() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    let position = |policy| assigned(&broker, ConsumerConfig::new().auto_offset_reset(policy)).position(&tp(0));
    assert_eq!(position(AutoOffsetReset::Earliest).unwrap(), 0);
    assert_eq!(position(AutoOffsetReset::Latest).unwrap(), 3);
    let error = position(AutoOffsetReset::None).unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::NoOffsetForPartition { partitions: vec![tp(0)] });
}

#[test]
fn auto_offset_reset_by_duration_starts_at_first_record_within_the_duration() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let hour = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::ByDuration(Duration::from_secs(3600)));
    let send = |record: ProducerRecord<'_>| {
        broker.producer(ProducerConfig::new()).unwrap().send(record.partition(0)).unwrap().wait().unwrap()
    };
    let position = || assigned(&broker, hour.clone()).position(&tp(0)).unwrap();
    assert_eq!(position(), 0);
    send(ProducerRecord::new("t", "of 1970").timestamp(1000));
    assert_eq!(position(), 1, "no record is recent enough");
    send(ProducerRecord::new("t", "new"));
    send(ProducerRecord::new("t", "of 1970, too").timestamp(1000));
    assert_eq!(position(), 1);
    let mut beyond = assigned(&broker, hour.clone());
    beyond.seek(&tp(0), 99).unwrap();
    assert_eq!(poll_values(&mut beyond, 2).iter().map(|(_, offset, _)| *offset).collect::<Vec<_>>(), [1, 2]);
    let since_ever = AutoOffsetReset::ByDuration(Duration::MAX);
    assert_eq!(assigned(&broker, hour.auto_offset_reset(since_ever)).position(&tp(0)).unwrap(), 0);
}

#[test]
fn out_of_range_position_is_reset_or_fails() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b"]);
    let at = |policy| {
        let mut consumer = assigned(&broker, ConsumerConfig::new().auto_offset_reset(policy));
        consumer.seek(&tp(0), 99).unwrap();
        consumer
    };
    assert_eq!(poll_values(&mut at(AutoOffsetReset::Earliest), 2).len(), 2);
    let mut latest = at(AutoOffsetReset::Latest);
    assert!(latest.poll(Duration::ZERO).unwrap().is_empty());
    assert_eq!(latest.position(&tp(0)).unwrap(), 2);
    let error = at(AutoOffsetReset::None).poll(Duration::ZERO).unwrap_err();
    assert_eq!(
        error.kind(),
        &ErrorKind::OffsetOutOfRange { requested: 99, log_start: 0, high_watermark: 2, log_end: 2 }
    );
    assert_eq!(broker.stats().positions_above_log_end, 2, "only the positions that were reset count");
}

#[test]
fn seek_moves_position_and_drops_buffered_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, (0..20u8).map(|value| [value]));
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).max_poll_records(3);
    let mut consumer = assigned(&broker, config);
    let offsets = |consumer: &mut Consumer| -> Vec<_> {
        consumer.poll(Duration::ZERO).unwrap().iter().map(|record| record.offset()).collect()
    };
    assert_eq!(offsets(&mut consumer), [0, 1, 2]);
    consumer.seek(&tp(0), 10).unwrap();
    assert_eq!(offsets(&mut consumer), [10, 11, 12]);
    consumer.seek(&tp(0), 1).unwrap();
    assert_eq!(offsets(&mut consumer), [1, 2, 3]);
    assert!(matches!(consumer.seek(&tp(0), -1).unwrap_err().kind(), ErrorKind::IllegalArgument { .. }));
    assert!(matches!(consumer.seek(&tp(1), 0).unwrap_err().kind(), ErrorKind::IllegalState { .. }));
}

#[test]
fn subscribe_and_assign_are_mutually_exclusive() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = consumer(&broker, "g");
    let illegal = |error: thalweg::Error| assert!(matches!(error.kind(), ErrorKind::IllegalState { .. }), "{error}");
    illegal(consumer.poll(Duration::ZERO).unwrap_err());
    consumer.subscribe(&["t"]).unwrap();
    illegal(consumer.assign(&[tp(0)]).unwrap_err());
    consumer.unsubscribe().unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    illegal(consumer.subscribe(&["t"]).unwrap_err());
    consumer.assign(&[]).unwrap();
    illegal(consumer.poll(Duration::ZERO).unwrap_err());
    consumer.subscribe(&["t"]).unwrap();
    consumer.subscribe::<&str>(&[]).unwrap();
    illegal(consumer.poll(Duration::ZERO).unwrap_err());
    assert!(matches!(consumer.subscribe(&[" "]).unwrap_err().kind(), ErrorKind::IllegalArgument { .. }));
    let error = consumer.assign(&[tp(1)]).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }));
}

#[test]
fn blocked_poll_is_woken_by_append() {
    let store = TestDir::new();
    let broker = store.open_with_topic(3, thalweg::TopicConfig::new());
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    assert!(consumer.poll(Duration::from_millis(1)).unwrap().is_empty());
    let is_waiting = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_waiting.load(Ordering::Acquire) {
                thread::yield_now();
            }
            let producer = producer(&broker);
            producer.send(ProducerRecord::new("t", "v").partition(2)).unwrap().wait().unwrap();
        });
        is_waiting.store(true, Ordering::Release);
        assert_eq!(poll_values(&mut consumer, 1), [(2, 0, b"v".to_vec())]);
    });
}

#[test]
fn closing_broker_makes_blocked_poll_return_error() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    thread::scope(|scope| {
        let poll = scope.spawn(move || consumer.poll(Duration::from_secs(3600)));
        broker.close().unwrap();
        assert_eq!(poll.join().unwrap().unwrap_err().kind(), &ErrorKind::Closed);
    });
}

#[test]
fn busy_partition_does_not_starve_others() {
    let store = TestDir::new();
    let broker = store.open_with_topic(4, no_fsync());
    let producer = broker.producer(ProducerConfig::new().batch_size(0)).unwrap();
    for _ in 0..1000 {
        producer.send(ProducerRecord::new("t", &[0; 100]).partition(0)).unwrap().detach();
    }
    for partition in 1..4 {
        producer.send(ProducerRecord::new("t", "rare").partition(partition)).unwrap().detach();
    }
    producer.close().unwrap();
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).fetch_max_bytes(1);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[tp(0), tp(1), tp(2), tp(3)]).unwrap();
    let mut seen: Vec<_> = (0..4).map(|_| poll_values(&mut consumer, 1)[0].0).collect();
    seen.sort_unstable();
    assert_eq!(seen, [0, 1, 2, 3], "four fetches should serve all four partitions");
}

#[test]
fn corrupt_batch_fails_poll_after_preceding_records_until_skipped() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync().internal_segment_bytes(1000));
    send_each(&broker, (0..30u8).map(|value| [value; 40]));
    let batch = broker.partition(&tp(0)).unwrap().fetch(0, &thalweg::FetchOptions::new().max_bytes(0)).unwrap().len();
    broker.close().unwrap();
    let path = store.file("00000000000000000000.log");
    let mut content = std::fs::read(&path).unwrap();
    content[2 * batch + 70] ^= 1; // in the batch of offset 2, in a sealed segment
    std::fs::write(&path, content).unwrap();
    let broker = store.open();
    let mut consumer = assigned(&broker, ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest));
    assert_eq!(poll_values(&mut consumer, 2).len(), 2);
    for _ in 0..3 {
        let error = consumer.poll(Duration::ZERO).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::CorruptRecord { offset: 2, .. }), "{error}");
        assert_eq!((error.partition(), error.file_pos()), (Some(&tp(0)), Some(2 * batch as u64)));
    }
    consumer.seek(&tp(0), 3).unwrap();
    assert_eq!(poll_values(&mut consumer, 27)[0], (0, 3, vec![3; 40]));
}

/// Opens a broker whose topic `t` has three partitions. Partition 0 fails to load, and the others have 20 records each.
fn with_damaged_partition(store: &TestDir) -> Broker {
    let broker = store.open_with_topic(3, no_fsync());
    let producer = producer(&broker);
    for partition in 0..3 {
        for number in 0..20u8 {
            producer.send(ProducerRecord::new("t", &[number]).partition(partition)).unwrap().detach();
        }
    }
    producer.close().unwrap();
    broker.close().unwrap();
    std::fs::remove_file(store.file("00000000000000000000.log")).unwrap();
    store.open()
}

#[test]
fn corrupt_partition_reports_error_while_others_are_consumed() {
    let store = TestDir::new();
    let broker = with_damaged_partition(&store);
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    let (mut values, mut errors) = (0, 0);
    while values < 40 || errors < 3 {
        match consumer.poll(Duration::ZERO) {
            Ok(records) => values += records.len(),
            Err(error) => {
                assert_eq!(error.partition(), Some(&tp(0)), "{error}");
                errors += 1;
            }
        }
    }
    consumer.commit_sync().unwrap();
    assert_eq!(consumer.committed(&[tp(0), tp(1)]).unwrap()[1].1.as_ref().unwrap().offset(), 20);
}

#[test]
fn partition_error_is_not_starved_by_busy_partitions() {
    let store = TestDir::new();
    let broker = with_damaged_partition(&store);
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest).max_poll_records(1);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[tp(0), tp(1)]).unwrap();
    let errors = (0..15).filter(|_| consumer.poll(Duration::ZERO).is_err()).count();
    assert!((1..15).contains(&errors), "{errors}");
}

#[test]
fn poll_preserves_record_order_within_each_partition() {
    for partitions in [3, 1] {
        let store = TestDir::new();
        let broker = store.open_with_topic(partitions, no_fsync());
        let producer = producer(&broker);
        for (number, value) in (0..).zip(["a", "b", "c", "d", "e"]) {
            producer.send(ProducerRecord::new("t", value).partition(number % partitions)).unwrap().wait().unwrap();
        }
        let mut consumer = consumer(&broker, "g");
        consumer.subscribe(&["t"]).unwrap();
        let seen = poll_values(&mut consumer, 5);
        let of = |partition| {
            let own = seen.iter().filter(move |(number, ..)| *number == partition);
            own.map(|(_, _, value)| char::from(value[0])).collect::<String>()
        };
        let expected: &[&str] = if partitions == 3 { &["ad", "be", "c"] } else { &["abcde"] };
        assert!((0..partitions).map(of).eq(expected.iter().copied()), "{seen:?}");
    }
}

/// Turns the batches `numbers` into control batches, in a log of `count` batches of equal size.
fn make_control(store: &TestDir, numbers: std::ops::Range<usize>, count: usize) {
    let path = store.file("00000000000000000000.log");
    let mut log = std::fs::read(&path).unwrap();
    let size = log.len() / count;
    for batch in log.chunks_mut(size).skip(numbers.start).take(numbers.len()) {
        batch[22] |= 0x30; // transactional, control
        let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[21..]) as u32;
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    std::fs::write(path, log).unwrap();
}

/// The caller has to learn that the position moved past records that applications never see.
#[test]
fn poll_advances_position_past_control_batches() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b", "c"]);
    broker.close().unwrap();
    make_control(&store, 1..3, 3);
    let broker = store.open();
    let earliest = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
    let next_offset = |records: &thalweg::ConsumerRecords| {
        let next = records.next_offsets();
        (records.len(), next.into_iter().map(|(partition, next)| (partition, next.offset())).collect::<Vec<_>>())
    };

    let mut one_by_one = assigned(&broker, earliest.clone().max_poll_records(1));
    assert_eq!(next_offset(&one_by_one.poll(Duration::ZERO).unwrap()), (1, vec![(tp(0), 1)]));
    let passed = one_by_one.poll(Duration::from_secs(3600)).unwrap();
    assert_eq!(next_offset(&passed), (0, vec![(tp(0), 3)]));
    assert_eq!((passed.partitions().count(), one_by_one.position(&tp(0)).unwrap()), (0, 3));
    assert_eq!(next_offset(&one_by_one.poll(Duration::ZERO).unwrap()), (0, vec![]));

    let mut consumer = assigned(&broker, earliest);
    assert_eq!(
        next_offset(&consumer.poll(Duration::ZERO).unwrap()),
        (1, vec![(tp(0), 3)]),
        "the markers are skipped together with the preceding record"
    );
}

#[test]
fn producer_flush_ignores_failed_partitions_it_never_wrote_to() {
    let store = TestDir::new();
    let broker = with_damaged_partition(&store);
    let producer = producer(&broker);
    let ack = producer.send(ProducerRecord::new("t", "v").partition(1)).unwrap();
    producer.flush().unwrap();
    assert_eq!(ack.wait().unwrap().offset, 20);
    producer.send(ProducerRecord::new("t", "v").partition(0)).unwrap().wait().unwrap_err();
    producer.close().unwrap();
}

#[test]
#[cfg(target_os = "linux")]
fn idle_poll_does_not_spin() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    let ticks = || {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let fields: Vec<_> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
        fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
    };
    let before = ticks();
    assert!(consumer.poll(Duration::from_millis(500)).unwrap().is_empty());
    assert!(ticks() - before <= 5, "half a second is 50 ticks");
}

/// Each client references the whole broker, whose state would print as megabytes.
#[test]
fn debug_output_of_clients_omits_broker_state() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let consumer = assigned(&broker, ConsumerConfig::new().client_id("till"));
    let shown = format!("{consumer:?}");
    assert!(shown.contains("till") && shown.contains("\"t\""), "{shown}");
    for shown in [shown, format!("{broker:?}"), format!("{:?}", producer(&broker))] {
        assert!(shown.len() < 10_000, "{shown}");
    }
}
