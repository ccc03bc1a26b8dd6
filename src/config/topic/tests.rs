//! Tests of the settings of topics.

use std::time::Duration;

use super::settings::TOPIC_KEYS;
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::ErrorKind;
use crate::types::{Compression, Durability, OnCorruption, TimestampType};

/// A non-default value for every key.
const NON_DEFAULT_VALUES: &[(&str, &str)] = &[
    ("segment.bytes", "1048577"),
    ("internal.segment.bytes", "4096"),
    ("segment.ms", "3600000"),
    ("segment.jitter.ms", "60000"),
    ("segment.roll.timer", "true"),
    ("preallocate", "true"),
    ("index.interval.bytes", "512"),
    ("max.message.bytes", "65536"),
    ("compression.type", "gzip"),
    ("compression.gzip.level", "9"),
    ("compression.lz4.level", "1"),
    ("compression.zstd.level", "-5"),
    ("message.timestamp.type", "LogAppendTime"),
    ("message.timestamp.before.max.ms", "86400000"),
    ("message.timestamp.after.max.ms", "0"),
    ("cleanup.policy", "compact,delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "1000000"),
    ("delete.retention.ms", "1000"),
    ("min.cleanable.dirty.ratio", "0.25"),
    ("min.compaction.lag.ms", "2000"),
    ("max.compaction.lag.ms", "3000"),
    ("durability", "interval"),
    ("flush.ms", "250"),
    ("flush.messages", "100"),
    ("on.corruption", "quarantine"),
    ("retention.share.hold", "true"),
    ("errors.deadletterqueue.group.enable", "true"),
];

fn owned(properties: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
    properties.iter().map(|(key, value)| (*key, (*value).to_owned())).collect()
}

fn config_error(key: &str, value: &str) -> String {
    TopicConfig::from_properties([(key, value)]).unwrap_err().to_string()
}

#[test]
fn empty_properties_give_valid_defaults() {
    let defaults = TopicConfig::new();
    defaults.check().unwrap();
    assert_eq!(TopicConfig::from_properties([]).unwrap(), defaults);
}

#[test]
fn every_key_round_trips_through_properties() {
    let exclusive = ("retention.groups", "a,b"); // it excludes compaction
    let keys = TOPIC_KEYS.iter().map(|key| key.name).filter(|key| *key != exclusive.0);
    assert!(NON_DEFAULT_VALUES.iter().map(|(key, _)| *key).eq(keys));
    let config = TopicConfig::from_properties(NON_DEFAULT_VALUES.iter().copied()).unwrap();
    assert_eq!(config.to_properties(), owned(NON_DEFAULT_VALUES));
    for &(key, value) in NON_DEFAULT_VALUES.iter().chain([&exclusive]) {
        let config = TopicConfig::from_properties([(key, value)]).unwrap();
        assert_ne!(config, TopicConfig::new(), "the test value of {key} equals its default");
        assert!(config.to_properties().contains(&(key, value.to_owned())), "{key}");
        let text = config.to_properties();
        let again = TopicConfig::from_properties(text.iter().map(|(key, value)| (*key, value.as_str()))).unwrap();
        assert_eq!(again, config, "{key}");
    }
}

#[test]
fn properties_and_setters_set_the_same_fields() {
    let set = TopicConfig::new()
        .segment_bytes(1_048_577)
        .internal_segment_bytes(4096)
        .segment_age(Duration::from_secs(3600))
        .segment_jitter(Duration::from_secs(60))
        .segment_roll_timer(true)
        .preallocate(true)
        .index_interval_bytes(512)
        .max_message_bytes(65_536)
        .compression_type(Compression::Gzip)
        .compression_gzip_level(9)
        .compression_lz4_level(1)
        .compression_zstd_level(-5)
        .message_timestamp_type(TimestampType::LogAppendTime)
        .message_timestamp_before_max(Duration::from_secs(24 * 3600))
        .message_timestamp_after_max(Duration::ZERO)
        .cleanup_policy(CleanupPolicy::CompactAndDelete)
        .retention(None)
        .retention_bytes(Some(1_000_000))
        .delete_retention(Duration::from_secs(1))
        .min_cleanable_dirty_ratio(0.25)
        .min_compaction_lag(Duration::from_secs(2))
        .max_compaction_lag(Duration::from_secs(3))
        .durability(Durability::Interval)
        .flush_interval(Duration::from_millis(250))
        .flush_messages(100)
        .on_corruption(OnCorruption::Quarantine)
        .retention_share_hold(true)
        .errors_deadletterqueue_group_enable(true);
    assert_eq!(TopicConfig::from_properties(NON_DEFAULT_VALUES.iter().copied()).unwrap(), set);
    assert_eq!(set.get_index_interval_bytes(), 512);
    assert_eq!(set.get_max_message_bytes(), 65_536);
    assert_eq!(set.get_message_timestamp_type(), TimestampType::LogAppendTime);
    assert_eq!(set.get_message_timestamp_before_max(), Duration::from_secs(24 * 3600));
    assert_eq!(set.get_message_timestamp_after_max(), Duration::ZERO);
    assert_eq!(set.get_cleanup_policy(), CleanupPolicy::CompactAndDelete);
    assert_eq!(set.get_delete_retention(), Duration::from_secs(1));
    assert_eq!(set.get_min_cleanable_dirty_ratio().to_string(), "0.25");
    assert_eq!(set.get_min_compaction_lag(), Duration::from_secs(2));
    assert_eq!(set.get_max_compaction_lag(), Duration::from_secs(3));
    assert_eq!(set.get_durability(), Durability::Interval);
    assert_eq!(set.get_flush_messages(), 100);
}

#[test]
fn range_bounds_are_enforced_for_every_key() {
    const LONG: (&str, &str) = ("9223372036854775807", "9223372036854775808");
    const INT: (&str, &str) = ("2147483647", "2147483648");
    // (key, (minimum, just below it), (maximum, just above it))
    let bounds = [
        ("segment.bytes", ("1048576", "1048575"), INT),
        ("internal.segment.bytes", ("256", "255"), INT),
        ("segment.ms", ("1", "0"), LONG),
        ("index.interval.bytes", ("0", "-1"), INT),
        ("max.message.bytes", ("0", "-1"), INT),
        ("compression.lz4.level", ("1", "0"), ("17", "18")),
        ("compression.zstd.level", ("-131072", "-131073"), ("22", "23")),
        ("message.timestamp.before.max.ms", ("0", "-1"), LONG),
        ("message.timestamp.after.max.ms", ("0", "-1"), LONG),
        ("delete.retention.ms", ("0", "-1"), LONG),
        ("min.cleanable.dirty.ratio", ("0", "-0.1"), ("1", "1.1")),
        ("max.compaction.lag.ms", ("1", "0"), LONG),
        ("flush.ms", ("0", "-1"), LONG),
        ("flush.messages", ("1", "0"), LONG),
    ];
    for (key, (lowest, below), (highest, above)) in bounds {
        for accepted in [lowest, highest] {
            let config = TopicConfig::from_properties([(key, accepted)]).unwrap();
            assert!(config.to_properties().contains(&(key, accepted.to_owned())), "{key}={accepted}");
        }
        for rejected in [below, above] {
            let range = TOPIC_KEYS.iter().find(|row| row.name == key).unwrap().range;
            assert_eq!(config_error(key, rejected), format!("{key} cannot be {rejected}: expected {range}"));
            assert!(range.contains(highest), "{key}: {range}");
            assert!(range.starts_with(lowest), "{key}: {range}");
        }
    }
}

#[test]
fn validation_rejects_out_of_range_values_passed_to_setters() {
    let config = TopicConfig::new().segment_bytes(1).max_message_bytes(usize::MAX);
    let error = config.check().unwrap_err();
    assert_eq!(error.to_string(), "segment.bytes cannot be 1: expected 1048576 to 2147483647 bytes");
    assert!(matches!(error.kind(), ErrorKind::InvalidConfig { key, .. } if key == "segment.bytes"));
    assert!(TopicConfig::new().segment_age(Duration::ZERO).check().is_err());
    assert!(TopicConfig::new().max_message_bytes(usize::MAX).check().is_err());
    assert!(TopicConfig::new().index_interval_bytes(1 << 31).check().is_err());
    assert!(TopicConfig::new().flush_messages(0).check().is_err());
    assert!(TopicConfig::new().internal_segment_bytes(255).check().is_err());
    assert!(TopicConfig::new().max_compaction_lag(Duration::ZERO).check().is_err());
    for ratio in [-0.1, 1.1, f64::INFINITY, f64::NAN] {
        let config = TopicConfig::new().min_cleanable_dirty_ratio(ratio);
        assert!(config.check().is_err(), "{ratio}");
        assert_eq!(config, config.clone());
    }
}

#[test]
fn property_values_are_parsed_as_in_kafka() {
    for (key, wrong) in [
        ("message.timestamp.type", "createtime"),
        ("message.timestamp.type", ""),
        ("compression.type", "none"),
        ("compression.gzip.level", "0"),
        ("compression.gzip.level", "-2"),
        ("compression.gzip.level", "10"),
        ("cleanup.policy", "remove"),
        ("durability", "Fsync"),
        ("segment.bytes", "1e9"),
        ("segment.bytes", ""),
        ("segment.ms", "7d"),
        ("min.cleanable.dirty.ratio", "50%"),
        ("min.cleanable.dirty.ratio", "NaN"),
        ("internal.segment.bytes", ""),
    ] {
        let shown = if wrong.is_empty() { "empty" } else { wrong };
        assert!(config_error(key, wrong).starts_with(&format!("{key} cannot be {shown}: expected ")), "{key}={wrong}");
    }
    let config = TopicConfig::from_properties([("segment.bytes", " 1048576 "), ("cleanup.policy", "delete, compact")]);
    assert_eq!(
        config.unwrap(),
        TopicConfig::new().segment_bytes(1 << 20).cleanup_policy(CleanupPolicy::CompactAndDelete)
    );
}

/// The inputs are what an application gets by splitting the lines of a properties file at `=`.
#[test]
fn text_editor_artifacts_in_properties_are_ignored() {
    let typed = [
        ("\u{feff}preallocate", "TRUE"),
        (" segment.roll.timer\t", " True \r"),
        ("# segment.bytes", "1"),
        ("!flush.ms ", "x"),
        ("retention.ms ", " -1 "),
    ];
    let expected = TopicConfig::new().preallocate(true).segment_roll_timer(true).retention(None);
    assert_eq!(TopicConfig::from_properties(typed).unwrap(), expected);
    let producer = crate::config::ProducerConfig::from_properties([
        ("enable.idempotence ", "FALSE"),
        ("metadata.cluster.check.enable", "True"),
        ("# acks", "0"),
    ]);
    let properties = producer.unwrap().to_properties();
    assert!(properties.contains(&("enable.idempotence", "false".to_owned())));
    assert!(properties.contains(&("acks", "all".to_owned())));
}

#[test]
fn last_value_of_a_repeated_key_wins() {
    let config = TopicConfig::from_properties([("flush.ms", "1"), ("flush.ms", "2")]).unwrap();
    assert_eq!(config.get_flush_interval(), Duration::from_millis(2));
}

#[test]
fn error_for_unknown_key_suggests_most_similar_known_key() {
    for (unknown, near) in [
        ("segment.byte", "segment.bytes"),
        ("segment_ms", "segment.ms"),
        ("max.mesage.bytes", "max.message.bytes"),
        ("log.cleanup.policy", "cleanup.policy"),
        ("Durability", "durability"),
        ("message.timestamp.before.max", "message.timestamp.before.max.ms"),
    ] {
        assert_eq!(config_error(unknown, "1"), format!("unknown setting {unknown}: the nearest is {near}"));
    }
    for unlike in ["", "node.id", "log.flush.interval.ms", "schema.registry.url"] {
        let error = config_error(unlike, "1");
        let expected = "valid keys are those in TopicConfig::to_properties";
        assert!(error.starts_with(&format!("unknown setting {unlike}: {expected}")), "{error}");
    }
    let error = config_error("store.max.bytes", "1");
    assert_eq!(error, "unknown setting store.max.bytes: it is a broker setting, so set it in BrokerConfig");
}
