//! `store.max.bytes` bounds the disk space that clients take, including directories and small files.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use thalweg::server::ServerConfig;
use thalweg::{Acks, Broker, BrokerConfig, Durability, StoreFullPolicy, TopicConfig, TopicPartition};

use crate::administration::{alter_config, create_partitions, metadata};
use crate::records::produced;
use crate::resource_limits::{assert_names_setting, create, with_server};
use crate::transactions::TransactionalClient;
use crate::wire::*;

const LIMIT: u64 = 2 << 20;

fn limited(policy: StoreFullPolicy) -> BrokerConfig {
    BrokerConfig::new().store_max_bytes(Some(LIMIT)).store_full_policy(policy).store_reserve_bytes(0)
}

fn without_fsync() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os).retention(None)
}

/// Serves `dir` under the limit, with topics that do not wait for syncs.
fn serve_limited(dir: &Path, policy: StoreFullPolicy, test: impl FnOnce(&Broker, &mut WireClient)) {
    with_server(dir, limited(policy), ServerConfig::new().topic_defaults(without_fsync()), test);
}

fn allocated_bytes(path: &Path) -> u64 {
    let children = std::fs::read_dir(path).into_iter().flatten().map(|entry| allocated_bytes(&entry.unwrap().path()));
    path.metadata().unwrap().blocks() * 512 + children.sum::<u64>()
}

#[track_caller]
fn assert_within_limit(dir: &Path) {
    let bytes = allocated_bytes(dir);
    assert!(bytes <= LIMIT, "the directory takes {bytes} bytes");
}

/// Returns `batch` with a timestamp that makes a topic from [`create`] roll a segment for each `number`.
fn in_own_segment(batch: &Bytes, number: i64) -> Bytes {
    let mut batch = batch.to_vec();
    batch[27..43].copy_from_slice(&[(number * 10_000).to_be_bytes(); 2].concat());
    with_checksum(batch)
}

fn send(wire: &mut WireClient, batch: &Bytes) -> Code {
    produced(wire.round_trip(9, &produce("t", batch))).error_code.into()
}

fn log_start(broker: &Broker) -> i64 {
    broker.partition(&TopicPartition::new("t", 0)).unwrap().log_start().unwrap()
}

#[test]
fn empty_partitions_and_long_settings_count_and_evict_nothing() {
    for policy in [StoreFullPolicy::Refuse, StoreFullPolicy::DropOldest] {
        let dir = tempfile::tempdir().unwrap();
        serve_limited(dir.path(), policy, |broker, wire| {
            assert_eq!((create(wire, "t", 1).error_code, send(wire, &batch(b"a"))), (0, Code::None));
            let rejected = create(wire, "large", 1000);
            assert_names_setting(rejected.error_code, rejected.error_message.as_ref(), "store.max.bytes");
            let rejected = wire.round_trip(3, &create_partitions("t", 1000)).results.remove(0);
            assert_names_setting(rejected.error_code, rejected.error_message.as_ref(), "store.max.bytes");
            let is_created =
                |number: &i32| wire.round_trip(12, &metadata(&format!("n{number}"))).topics[0].error_code == 0;
            assert_eq!((0..200).take_while(is_created).count(), 17);

            let long = alter_config("t", 0, "leader.replication.throttled.replicas", &["0:1"; 8000].join(","));
            let rejected = wire.round_trip(1, &long).responses.remove(0);
            assert_names_setting(rejected.error_code, rejected.error_message.as_ref(), "store.max.bytes");
            assert_eq!(
                wire.round_trip(1, &alter_config("t", 0, "retention.bytes", "1000000")).responses[0].error_code,
                0
            );
            assert_eq!((send(wire, &batch(b"b")), log_start(broker)), (Code::None, 0));
        });
        assert_within_limit(dir.path());
    }
}

#[test]
fn tiny_segments_fill_the_store_until_they_are_deleted() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(b"a"));
    serve_limited(dir.path(), StoreFullPolicy::Refuse, |_, wire| {
        create(wire, "t", 1);
        let accepted = (1..400).take_while(|number| send(wire, &in_own_segment(&batch, *number)) == Code::None).count();
        assert!((100..130).contains(&accepted), "{accepted}");
    });
    assert_within_limit(dir.path());
    serve_limited(dir.path(), StoreFullPolicy::Refuse, |broker, wire| {
        assert_eq!(send(wire, &batch), Code::KafkaStorageError);
        let mut transactional = TransactionalClient::new(WireClient(wire.0.try_clone().unwrap()));
        assert_eq!(transactional.add(&["t"]), [Code::CoordinatorNotAvailable], "its marker should not fit");
        assert_eq!(Code::from(create(wire, "u", 1).error_code), Code::PolicyViolation);
        let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
        partition.append_batch(&batch, Acks::All).unwrap(); // the embedded API counts only batches
        partition.delete_records(10).unwrap();
        assert_eq!(send(wire, &batch), Code::None);
        broker.delete_topic("t").unwrap();
        assert_eq!(create(wire, "t", 20).error_code, 0);
    });
}

#[test]
fn full_store_accepts_tombstones_and_their_transactions() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(b"a"));
    serve_limited(dir.path(), StoreFullPolicy::Refuse, |broker, wire| {
        broker.create_topic("t", 1, without_fsync().cleanup_policy(thalweg::CleanupPolicy::Compact)).unwrap();
        broker.create_topic("filler", 1, without_fsync()).unwrap();
        let producer = broker.producer(thalweg::ProducerConfig::new().enable_idempotence(false)).unwrap();
        producer.send(thalweg::ProducerRecord::tombstone("t", "key")).unwrap().wait().unwrap();
        let partition = |topic| broker.partition(&TopicPartition::new(topic, 0)).unwrap();
        let tombstone = partition("t").fetch(0, &Default::default()).unwrap().slices().next().unwrap();
        while partition("filler").append_batch(&batch, Acks::Leader).is_ok() {}
        assert_eq!(send(wire, &tombstone), Code::None);
        let mut transactional = TransactionalClient::new(WireClient(wire.0.try_clone().unwrap()));
        assert_eq!(transactional.add(&["filler"]), [Code::CoordinatorNotAvailable]);
        assert_eq!(transactional.add(&["t"]), [Code::None]);
    });
}

#[test]
fn tombstones_get_their_whole_reserve_in_a_store_that_is_far_above_its_limit() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("t", 1, without_fsync().cleanup_policy(thalweg::CleanupPolicy::Compact)).unwrap();
    broker.create_topic("filler", 1, without_fsync()).unwrap();
    let producer = broker.producer(thalweg::ProducerConfig::new().enable_idempotence(false)).unwrap();
    // Each has its own key, because a compaction would otherwise free the reserve again.
    let encode = |key: u8| {
        let sent = producer.send(thalweg::ProducerRecord::tombstone("filler", &[key; 4000])).unwrap().wait().unwrap();
        let log = broker.partition(&TopicPartition::new("filler", 0)).unwrap();
        let mut batch = log.fetch(sent.offset, &Default::default()).unwrap().slices().next().unwrap().to_vec();
        batch[..8].fill(0); // a client sends no base offset
        Bytes::from(batch)
    };
    let tombstones = Vec::from_iter((0..40).map(encode));
    for _ in 0..8 {
        producer.send(thalweg::ProducerRecord::new("filler", &vec![7; LIMIT as usize / 4])).unwrap().wait().unwrap();
    }
    broker.close().unwrap();
    serve_limited(dir.path(), StoreFullPolicy::Refuse, |_, wire| {
        let count = tombstones.iter().take_while(|tombstone| send(wire, tombstone) == Code::None).count();
        assert_eq!(count, LIMIT as usize / 16 / tombstones[0].len());
    });
}

#[test]
fn drop_oldest_makes_room_for_a_batch_that_the_topic_decompresses() {
    let dir = tempfile::tempdir().unwrap();
    let config = thalweg::ProducerConfig::new().enable_idempotence(false).compression_type(thalweg::Compression::Gzip);
    let compressed = batch_with(config, &vec![7; LIMIT as usize / 3]);
    serve_limited(dir.path(), StoreFullPolicy::DropOldest, |broker, wire| {
        broker
            .create_topic(
                "t",
                1,
                without_fsync().compression_type(thalweg::config::TopicCompression::Codec(thalweg::Compression::None)),
            )
            .unwrap();
        (0..5).for_each(|_| assert_eq!(send(wire, &compressed), Code::None));
        assert!(0 < log_start(broker));
    });
}

#[test]
fn drop_oldest_evicts_only_as_many_tiny_segments_as_necessary() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(b"a"));
    serve_limited(dir.path(), StoreFullPolicy::DropOldest, |broker, wire| {
        create(wire, "t", 1);
        for number in 1..=250 {
            assert_eq!(send(wire, &in_own_segment(&batch, number)), Code::None);
            assert!(number.min(110) <= number - log_start(broker), "{number}");
        }
    });
    assert_within_limit(dir.path());
}

#[test]
fn producer_ids_take_at_most_a_quarter_of_the_store() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(b"a"));
    serve_limited(dir.path(), StoreFullPolicy::Refuse, |_, wire| {
        wire.round_trip(12, &metadata("t"));
        let accepted = (0..2000).take_while(|id| send(wire, &with_producer(&batch, *id, 0, 0)) == Code::None).count();
        assert_eq!(accepted as u64, LIMIT / 4 / 700);
    });
}

#[test]
fn small_index_interval_does_not_enlarge_the_indexes() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(b"a"));
    serve_limited(dir.path(), StoreFullPolicy::Refuse, |broker, wire| {
        broker.create_topic("t", 1, without_fsync().index_interval_bytes(0)).unwrap();
        (0..200).for_each(|_| assert_eq!(send(wire, &batch), Code::None));
    });
    assert!(dir.path().join("t-0/00000000000000000000.index").metadata().unwrap().len() <= 4 * 8);
}

#[test]
fn serving_a_directory_with_much_overhead_evicts_no_more_than_new_records_need() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(&[1; 10_000]));
    let broker = Broker::open_with(dir.path(), limited(StoreFullPolicy::DropOldest)).unwrap();
    broker.create_topic("t", 50, without_fsync().segment_age(std::time::Duration::from_secs(5))).unwrap();
    let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
    (1..=150).for_each(|number| _ = partition.append_batch(&in_own_segment(&batch, number), Acks::All).unwrap());
    broker.close().unwrap();
    serve_limited(dir.path(), StoreFullPolicy::DropOldest, |broker, wire| {
        assert_eq!(send(wire, &batch), Code::None);
        assert!(log_start(broker) <= 5, "an eviction should free only 5 % of the limit");
    });
}

#[test]
fn batch_that_can_never_fit_evicts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    serve_limited(dir.path(), StoreFullPolicy::DropOldest, |broker, wire| {
        broker.create_topic("t", 1, without_fsync().max_message_bytes(8 << 20)).unwrap();
        assert_eq!(send(wire, &batch(b"a")), Code::None);
        let config = thalweg::ProducerConfig::new().enable_idempotence(false).max_request_size(8 << 20);
        assert_eq!(send(wire, &batch_with(config, &vec![1; LIMIT as usize])), Code::MessageTooLarge);
        assert_eq!(log_start(broker), 0);
    });
}

#[test]
fn overhead_that_the_application_adds_while_serving_does_not_evict_or_reject_records() {
    let batch = batch(&[1; 10_000]);
    for policy in [StoreFullPolicy::DropOldest, StoreFullPolicy::Refuse] {
        let dir = tempfile::tempdir().unwrap();
        serve_limited(dir.path(), policy, |broker, wire| {
            broker.create_topic("t", 25, without_fsync().segment_age(std::time::Duration::from_secs(5))).unwrap();
            let partition = broker.partition(&TopicPartition::new("t", 0)).unwrap();
            for number in 1..=150 {
                partition.append_batch(&in_own_segment(&batch, number), Acks::All).unwrap();
            }
            assert_eq!((send(wire, &batch), log_start(broker)), (Code::None, 0));
        });
    }
}

#[test]
fn tiny_segments_of_clients_count_in_a_topic_of_the_application() {
    let (dir, batch) = (tempfile::tempdir().unwrap(), batch(b"a"));
    serve_limited(dir.path(), StoreFullPolicy::Refuse, |broker, wire| {
        broker.create_topic("t", 1, without_fsync().segment_age(std::time::Duration::from_secs(5))).unwrap();
        let accepted = (1..400).take_while(|number| send(wire, &in_own_segment(&batch, *number)) == Code::None).count();
        assert!((100..130).contains(&accepted), "{accepted}");
    });
}
