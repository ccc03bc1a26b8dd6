//! The result of each call after `Broker::shutdown`, as its documentation specifies.

use std::time::Duration;

use thalweg::{
    Acks, Consumer, ConsumerConfig, Error, ErrorKind, FetchOptions, OffsetReset, OffsetSpec, ProducerConfig,
    ProducerRecord, ReadMode, Result, TopicConfig,
};

use crate::read_mode;
use crate::support::{TestDir, block_on, consumer, no_fsync, poll_values, producer, send_each, tp};

/// Returns the error of a call, if any.
fn error_of<T>(outcome: Result<T>) -> Option<Error> {
    outcome.err()
}

#[test]
fn operations_after_broker_shutdown_fail_with_closed_error() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let (producer, partition, schemas) = (producer(&broker), broker.partition(&tp(0)).unwrap(), broker.schemas());
    let record = || ProducerRecord::new("t", "v");
    for _ in 0..3 {
        drop(producer.send(record()).unwrap().wait().unwrap());
    }
    let [mut consumer, mut idle] = ["g", "idle"].map(|group| consumer(&broker, group));
    consumer.subscribe(&["t"]).unwrap();
    let records = consumer.poll(Duration::from_secs(10)).unwrap();
    let (one, offsets) = ([tp(0)], records.next_offsets());
    consumer.commit_sync().unwrap();
    let fetched = partition.fetch(0, &FetchOptions::new()).unwrap();
    let batch = fetched.slices().next().unwrap();
    broker.shutdown().unwrap();

    let failing_calls = [
        ("topic", error_of(broker.topic("t"))),
        ("partition", error_of(broker.partition(&tp(0)))),
        ("create_topic", error_of(broker.create_topic("new", 1, TopicConfig::new()))),
        ("alter_topic", error_of(broker.alter_topic("t", TopicConfig::new()))),
        ("create_partitions", error_of(broker.create_partitions("t", 2))),
        ("delete_topic", error_of(broker.delete_topic("t"))),
        ("enforce_retention", error_of(broker.enforce_retention())),
        ("compact_now", error_of(broker.compact_now())),
        ("checkpoint", error_of(broker.checkpoint(store.dir.path().join("copy")))),
        ("group", error_of(broker.group("g"))),
        ("plan_group_offsets", error_of(broker.plan_group_offsets("g", &one, OffsetReset::Earliest))),
        ("reset_group_offsets", error_of(broker.reset_group_offsets("g", &one, OffsetReset::Earliest))),
        ("alter_group_offsets", error_of(broker.alter_group_offsets("g", &offsets))),
        ("delete_group_offsets", error_of(broker.delete_group_offsets("g", &one))),
        ("remove_group_members", error_of(broker.remove_group_members("g", None))),
        ("delete_group", error_of(broker.delete_group("g"))),
        ("producer", error_of(broker.producer(ProducerConfig::new()))),
        ("consumer", error_of(broker.consumer(ConsumerConfig::new()))),
        ("send", error_of(producer.send(record()))),
        ("try_send", error_of(producer.try_send(record()).map_err(|failing_calls| failing_calls.error))),
        ("send_async", error_of(block_on(producer.send_async(record())))),
        ("send_all", error_of(producer.send_all([record()]))),
        ("Producer::partitions_for", error_of(producer.partitions_for("t"))),
        ("subscribe", error_of(consumer.subscribe(&["t"]))),
        ("subscribe_pattern", error_of(consumer.subscribe_pattern("t", ()))),
        ("assign", error_of(consumer.assign(&one))),
        ("poll", error_of(consumer.poll(Duration::ZERO))),
        ("poll without a subscription", error_of(idle.poll(Duration::ZERO))),
        ("seek without an assignment", error_of(idle.seek(&tp(0), 0))),
        ("poll_async", error_of(block_on(consumer.poll_async(Duration::ZERO)))),
        ("commit_sync", error_of(consumer.commit_sync())),
        ("commit_sync_offsets", error_of(consumer.commit_sync_offsets(&offsets))),
        ("commit_async", error_of(consumer.commit_async().wait())),
        ("commit_async_offsets", error_of(consumer.commit_async_offsets(&offsets).wait())),
        ("committed", error_of(consumer.committed(&one))),
        ("seek", error_of(consumer.seek(&tp(0), 0))),
        ("seek_to_beginning", error_of(consumer.seek_to_beginning(&one))),
        ("seek_to_end", error_of(consumer.seek_to_end(&[]))),
        ("pause", error_of(consumer.pause(&one))),
        ("resume", error_of(consumer.resume(&one))),
        ("position", error_of(consumer.position(&tp(0)))),
        ("current_lag", error_of(consumer.current_lag(&tp(0)))),
        ("offsets_for_times", error_of(consumer.offsets_for_times(&[(tp(0), 0)]))),
        ("beginning_offsets", error_of(consumer.beginning_offsets(&one))),
        ("end_offsets", error_of(consumer.end_offsets(&one))),
        ("partitions_for", error_of(consumer.partitions_for("t"))),
        ("list_topics", error_of(consumer.list_topics())),
        ("enforce_rebalance", error_of(consumer.enforce_rebalance("why"))),
        ("group_metadata", error_of(consumer.group_metadata())),
        ("append_batch", error_of(partition.append_batch(&batch, Acks::All))),
        ("delete_records", error_of(partition.delete_records(1))),
        ("Schemas::add", schemas.add(b"id", "schema", &|_| Ok(())).err().map(|error| *error.downcast().unwrap())),
    ];
    for (call, error) in failing_calls {
        let kind = error.as_ref().map(Error::kind);
        assert_eq!(kind, Some(&ErrorKind::Closed), "{call}");
    }

    assert_eq!((broker.topics().len(), broker.groups().len(), broker.stats().topics), (2, 1, 2));
    assert!(broker.recovery().created);
    assert_eq!((consumer.assignment(), consumer.paused()), (one.to_vec(), vec![]));
    println!("{:?} {:?}", consumer.metrics(), producer.stats());
    assert_eq!(records.iter().count(), 3);
    assert_eq!(fetched.decode(true).unwrap().len(), 3);
    let ends = [partition.log_start(), partition.high_watermark(), partition.log_end()];
    assert_eq!(ends.map(Result::unwrap), [0, 3, 3]);
    assert!(partition.size().unwrap() > 0 && schemas.find(b"id").unwrap().is_none());
    if read_mode() == ReadMode::Mmap {
        assert_eq!(partition.fetch(0, &FetchOptions::new()).unwrap().decode(true).unwrap().len(), 3);
        assert!(partition.list_offset(OffsetSpec::MaxTimestamp).unwrap().is_some());
    }

    producer.flush().unwrap();
    producer.close().unwrap();
    consumer.unsubscribe().unwrap();
    consumer.close().unwrap();
    broker.shutdown().unwrap();
    broker.close().unwrap();
}

#[test]
fn consumer_close_after_broker_close_reports_uncommitted_offsets() {
    let ends: [fn(Consumer) -> Result<()>; 2] = [Consumer::close, |consumer| block_on(consumer.close_async())];
    for end in ends {
        let store = TestDir::new();
        let broker = store.open_with_topic(1, no_fsync());
        let [mut uncommitted, mut done] = ["behind", "done"].map(|group| {
            let config = ConsumerConfig::new().group_id(group).auto_commit_interval(Duration::ZERO);
            broker.consumer(config).unwrap()
        });
        for consumer in [&mut uncommitted, &mut done] {
            consumer.subscribe(&["t"]).unwrap();
            consumer.poll(Duration::ZERO).unwrap();
        }
        send_each(&broker, ["v"]);
        assert_eq!(poll_values(&mut uncommitted, 1).len(), 1);
        assert_eq!(poll_values(&mut done, 1).len(), 1);
        assert!(done.poll(Duration::ZERO).unwrap().is_empty()); // auto-commits
        broker.close().unwrap();
        end(done).unwrap();
        let error = end(uncommitted).unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::Closed);
        assert!(error.to_string().ends_with("close consumers first"), "{error}");
    }
}
