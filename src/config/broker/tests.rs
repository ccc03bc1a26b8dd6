//! Tests of the settings of brokers.

use std::time::Duration;

use crate::config::{BrokerConfig, StoreFullPolicy};
use crate::types::{Durability, ReadMode};

/// A non-default value for every key.
const NON_DEFAULT_VALUES: &[(&str, &str)] = &[
    ("fetch.max.bytes", "4096"),
    ("fetch.cross.segments", "false"),
    ("read.mode", "pread"),
    ("max.mapped.segments", "7"),
    ("max.open.files", "20"),
    ("portable.topic.names", "true"),
    ("sync.barrier", "true"),
    ("lock.timeout.ms", "1500"),
    ("local.socket.enable", "false"),
    ("local.socket.max.connections", "7"),
    ("local.socket.request.max.bytes", "100000"),
    ("local.socket.timeout.ms", "2500"),
    ("metrics.file", "true"),
    ("metrics.interval.ms", "1500"),
    ("log.flush.offset.checkpoint.interval.ms", "1000"),
    ("log.retention.check.interval.ms", "2000"),
    ("log.cleaner.backoff.ms", "4000"),
    ("log.cleaner.dedupe.buffer.size", "2097152"),
    ("log.cleaner.io.buffer.load.factor", "0.75"),
    ("log.cleaner.io.max.bytes.per.second", "1000000"),
    ("offsets.retention.minutes", "5"),
    ("offsets.retention.check.interval.ms", "6000"),
    ("group.min.session.timeout.ms", "100"),
    ("group.max.session.timeout.ms", "60000"),
    ("group.initial.rebalance.delay.ms", "3000"),
    ("group.max.size", "10"),
    ("group.consumer.session.timeout.ms", "50000"),
    ("group.consumer.min.session.timeout.ms", "200"),
    ("group.consumer.max.session.timeout.ms", "70000"),
    ("group.consumer.heartbeat.interval.ms", "6000"),
    ("group.consumer.min.heartbeat.interval.ms", "300"),
    ("group.consumer.max.heartbeat.interval.ms", "20000"),
    ("group.consumer.max.size", "20"),
    ("group.consumer.assignors", "range"),
    ("group.consumer.assignment.interval.ms", "500"),
    ("group.consumer.regex.refresh.interval.ms", "10000"),
    ("offset.metadata.max.bytes", "0"),
    ("offsets.commit.timeout.ms", "400"),
    ("offsets.topic.num.partitions", "1"),
    ("offsets.topic.durability", "os"),
    ("share.coordinator.state.topic.num.partitions", "2"),
    ("share.coordinator.state.topic.segment.bytes", "2000000"),
    ("share.coordinator.state.topic.durability", "interval"),
    ("producer.id.expiration.ms", "3000"),
    ("transaction.max.timeout.ms", "4000"),
    ("transactional.id.expiration.ms", "5000"),
    ("store.max.bytes", "1000000"),
    ("store.reserve.bytes", "7"),
    ("journal.max.bytes", "65536"),
    ("store.full.policy", "drop-oldest"),
    ("replica.url", "s3://bucket/Prefix"),
    ("replica.restore.if.missing", "true"),
    ("replica.interval.ms", "10000"),
    ("replica.retention.ms", "60000"),
    ("replica.manifest.retention.ms", "120000"),
    ("replica.close.timeout.ms", "500"),
    ("replica.s3.endpoint", "http://127.0.0.1:9000"),
    ("replica.s3.region", "eu-central-1"),
    ("replica.s3.allow.http", "true"),
    ("replica.s3.instance.credentials", "true"),
    ("replica.s3.request.timeout.ms", "700"),
];

#[test]
fn empty_properties_give_valid_defaults() {
    assert_eq!(BrokerConfig::from_properties([]).unwrap(), BrokerConfig::new());
    BrokerConfig::default().check().unwrap();
}

#[test]
fn every_key_round_trips_through_properties() {
    let config = BrokerConfig::from_properties(NON_DEFAULT_VALUES.iter().copied()).unwrap();
    let mut written = config.to_properties();
    written.retain(|(key, _)| *key != "group.consumer.migration.policy"); // this key has only one valid value
    assert!(written.iter().map(|(key, value)| (*key, value.as_str())).eq(NON_DEFAULT_VALUES.iter().copied()));
    for (key, value) in NON_DEFAULT_VALUES {
        let config = BrokerConfig::from_properties([("replica.url", "/r"), (*key, *value)]).unwrap();
        let changed = config.to_properties().into_iter().zip(BrokerConfig::new().replica_url("/r").to_properties());
        let changed: Vec<_> = changed.filter(|(new, old)| new != old).map(|(new, _)| new).collect();
        assert_eq!(changed, [(*key, (*value).to_owned())]);
    }
}

#[test]
fn properties_and_setters_set_the_same_fields() {
    let set = BrokerConfig::new()
        .fetch_max_bytes(4096)
        .fetch_cross_segments(false)
        .read_mode(ReadMode::Pread)
        .max_mapped_segments(7)
        .max_open_files(Some(20))
        .portable_topic_names(true)
        .sync_barrier(true)
        .lock_timeout(Duration::from_millis(1500))
        .local_socket_enable(false)
        .local_socket_max_connections(7)
        .local_socket_request_max_bytes(100_000)
        .local_socket_timeout(Duration::from_millis(2500))
        .metrics_file(true)
        .metrics_interval(Duration::from_millis(1500))
        .log_flush_offset_checkpoint_interval(Duration::from_secs(1))
        .log_retention_check_interval(Duration::from_secs(2))
        .log_cleaner_backoff(Duration::from_secs(4))
        .log_cleaner_dedupe_buffer_size(2 << 20)
        .log_cleaner_io_buffer_load_factor(0.75)
        .log_cleaner_io_max_bytes_per_second(Some(1_000_000))
        .offsets_retention(Duration::from_secs(5 * 60))
        .offsets_retention_check_interval(Duration::from_secs(6))
        .group_min_session_timeout(Duration::from_millis(100))
        .group_max_session_timeout(Duration::from_secs(60))
        .group_initial_rebalance_delay(Duration::from_secs(3))
        .group_max_size(10)
        .group_consumer_session_timeout(Duration::from_secs(50))
        .group_consumer_min_session_timeout(Duration::from_millis(200))
        .group_consumer_max_session_timeout(Duration::from_secs(70))
        .group_consumer_heartbeat_interval(Duration::from_secs(6))
        .group_consumer_min_heartbeat_interval(Duration::from_millis(300))
        .group_consumer_max_heartbeat_interval(Duration::from_secs(20))
        .group_consumer_max_size(20)
        .group_consumer_assignors(["range"])
        .group_consumer_assignment_interval(Duration::from_millis(500))
        .group_consumer_regex_refresh_interval(Duration::from_secs(10))
        .offset_metadata_max_bytes(0)
        .offsets_commit_timeout(Duration::from_millis(400))
        .offsets_topic_num_partitions(1)
        .offsets_topic_durability(Durability::Os)
        .share_coordinator_state_topic_num_partitions(2)
        .share_coordinator_state_topic_segment_bytes(2_000_000)
        .share_coordinator_state_topic_durability(Durability::Interval)
        .producer_id_expiration(Duration::from_secs(3))
        .transaction_max_timeout(Duration::from_secs(4))
        .transactional_id_expiration(Duration::from_secs(5))
        .store_max_bytes(Some(1_000_000))
        .store_reserve_bytes(7)
        .journal_max_bytes(65_536)
        .store_full_policy(StoreFullPolicy::DropOldest)
        .replica_url("s3://bucket/Prefix")
        .replica_restore_if_missing(true)
        .replica_interval(Duration::from_secs(10))
        .replica_retention(Duration::from_secs(60))
        .replica_manifest_retention(Duration::from_secs(120))
        .replica_close_timeout(Duration::from_millis(500))
        .replica_s3_endpoint("http://127.0.0.1:9000")
        .replica_s3_region("eu-central-1")
        .replica_s3_allow_http(true)
        .replica_s3_instance_credentials(true)
        .replica_s3_request_timeout(Duration::from_millis(700));
    assert_eq!(BrokerConfig::from_properties(NON_DEFAULT_VALUES.iter().copied()).unwrap(), set);
    assert_eq!((set.get_max_mapped_segments(), set.get_max_open_files()), (7, Some(20)));
    assert_eq!(set.get_read_mode(), ReadMode::Pread);
    assert_eq!(set.get_checkpoint_interval(), Duration::from_secs(1));
    assert_eq!(set.get_retention_check_interval(), Duration::from_secs(2));
    assert_eq!(set.get_producer_id_expiration(), Duration::from_secs(3));
    assert_eq!(set.get_store_max_bytes(), Some(1_000_000));
    assert_eq!(set.get_store_full_policy(), StoreFullPolicy::DropOldest);
}

#[test]
fn range_bounds_are_enforced_for_every_key() {
    // (key, (minimum, just below it), (maximum, just above it))
    let bounds = [
        ("fetch.max.bytes", ("1024", "1023"), ("2147483647", "2147483648")),
        ("max.mapped.segments", ("1", "0"), ("2147483647", "2147483648")),
        ("max.open.files", ("1", "0"), ("2147483647", "2147483648")),
        ("log.flush.offset.checkpoint.interval.ms", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("log.retention.check.interval.ms", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("log.cleaner.backoff.ms", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("log.cleaner.dedupe.buffer.size", ("1048576", "1048575"), ("2147483647", "2147483648")),
        ("log.cleaner.io.buffer.load.factor", ("0.1", "0.09"), ("1", "1.1")),
        ("log.cleaner.io.max.bytes.per.second", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("offsets.retention.minutes", ("1", "0"), ("2147483647", "2147483648")),
        ("offsets.retention.check.interval.ms", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("group.initial.rebalance.delay.ms", ("0", "-1"), ("2147483647", "2147483648")),
        ("group.max.size", ("1", "0"), ("2147483647", "2147483648")),
        ("group.consumer.max.size", ("1", "0"), ("2147483647", "2147483648")),
        ("group.consumer.assignment.interval.ms", ("0", "-1"), ("15000", "15001")),
        ("group.consumer.regex.refresh.interval.ms", ("10000", "9999"), ("2147483647", "2147483648")),
        ("offset.metadata.max.bytes", ("0", "-1"), ("2147483647", "2147483648")),
        ("offsets.commit.timeout.ms", ("1", "0"), ("2147483647", "2147483648")),
        ("offsets.topic.num.partitions", ("1", "0"), ("10000", "10001")),
        ("producer.id.expiration.ms", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("transaction.max.timeout.ms", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("transactional.id.expiration.ms", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
        ("store.max.bytes", ("1", "0"), ("9223372036854775807", "9223372036854775808")),
    ];
    for (key, (lowest, below), (highest, above)) in bounds {
        for accepted in [lowest, highest] {
            let config = BrokerConfig::from_properties([(key, accepted)]).unwrap();
            assert!(config.to_properties().contains(&(key, accepted.to_owned())), "{key}={accepted}");
        }
        for rejected in [below, above, "", "x", "-2"] {
            let error = BrokerConfig::from_properties([(key, rejected)]).unwrap_err().to_string();
            let shown = if rejected.is_empty() { "empty" } else { rejected };
            assert!(error.starts_with(&format!("{key} cannot be {shown}: expected {lowest} to {highest}")));
        }
    }
    for (key, unlimited) in [("max.open.files", "-1"), ("store.max.bytes", "-1")] {
        assert_eq!(BrokerConfig::from_properties([(key, unlimited)]).unwrap(), BrokerConfig::new());
    }
    for mode in ["", "Mmap", "read"] {
        BrokerConfig::from_properties([("read.mode", mode)]).unwrap_err();
    }
    for policy in ["", "Block", "drop_oldest", "drop"] {
        BrokerConfig::from_properties([("store.full.policy", policy)]).unwrap_err();
    }
}

#[test]
fn validation_rejects_out_of_range_values_passed_to_setters() {
    for config in [
        BrokerConfig::new().max_mapped_segments(0),
        BrokerConfig::new().max_open_files(Some(0)),
        BrokerConfig::new().log_retention_check_interval(Duration::ZERO),
        BrokerConfig::new().log_flush_offset_checkpoint_interval(Duration::ZERO),
        BrokerConfig::new().log_cleaner_backoff(Duration::ZERO),
        BrokerConfig::new().log_cleaner_dedupe_buffer_size(0),
        BrokerConfig::new().log_cleaner_io_buffer_load_factor(f64::NAN),
        BrokerConfig::new().log_cleaner_io_max_bytes_per_second(Some(0)),
        BrokerConfig::new().offsets_retention(Duration::ZERO),
        BrokerConfig::new().store_max_bytes(Some(0)),
        BrokerConfig::new().store_max_bytes(Some(u64::MAX)),
    ] {
        config.check().unwrap_err();
    }
}
