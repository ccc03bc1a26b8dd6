//! The settings that `DescribeConfigs` reports for the broker.

use crate::collections::SortedMap;
use crate::config::{BrokerConfig, ServerConfig};

/// Topic keys, each with the key of Kafka's broker that holds its default.
const TOPIC_DEFAULT_KEYS: &[(&str, &str)] = &[
    ("cleanup.policy", "log.cleanup.policy"),
    ("compression.gzip.level", "compression.gzip.level"),
    ("compression.lz4.level", "compression.lz4.level"),
    ("compression.type", "compression.type"),
    ("compression.zstd.level", "compression.zstd.level"),
    ("delete.retention.ms", "log.cleaner.delete.retention.ms"),
    ("flush.messages", "log.flush.interval.messages"),
    ("flush.ms", "log.flush.interval.ms"),
    ("index.interval.bytes", "log.index.interval.bytes"),
    ("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"),
    ("max.message.bytes", "message.max.bytes"),
    ("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms"),
    ("message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms"),
    ("message.timestamp.type", "log.message.timestamp.type"),
    ("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
    ("preallocate", "log.preallocate"),
    ("retention.bytes", "log.retention.bytes"),
    ("retention.ms", "log.retention.ms"),
    ("segment.bytes", "log.segment.bytes"),
    ("segment.jitter.ms", "log.roll.jitter.ms"),
    ("segment.ms", "log.roll.ms"),
];

/// Keys that repeat a topic's time in a coarser unit: the topic key, the broker key, and the unit in milliseconds.
const COARSE_TIME_KEYS: &[(&str, &str, u64)] = &[
    ("retention.ms", "log.retention.minutes", 60_000),
    ("retention.ms", "log.retention.hours", 3_600_000),
    ("segment.jitter.ms", "log.roll.jitter.hours", 3_600_000),
    ("segment.ms", "log.roll.hours", 3_600_000),
];

/// Kafka's keys for behaviour that cannot be configured here.
const FIXED_SETTINGS: &[(&str, &str)] = &[
    ("default.replication.factor", "1"),
    ("delete.topic.enable", "true"),
    ("log.cleaner.enable", "true"),
    ("min.insync.replicas", "1"),
    ("offsets.topic.replication.factor", "1"),
    ("remote.log.storage.system.enable", "false"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("unclean.leader.election.enable", "false"),
];

/// Returns the settings of a broker and its server, with the topic defaults under the keys of Kafka's broker.
pub(super) fn broker_settings(broker: &BrokerConfig, server: &ServerConfig) -> SortedMap<&'static str, String> {
    let topic = SortedMap::from_iter(server.get_topic_defaults().to_properties());
    let fixed = FIXED_SETTINGS.iter().map(|(key, value)| (*key, (*value).to_owned()));
    let defaults = TOPIC_DEFAULT_KEYS.iter().filter_map(|(key, alias)| Some((*alias, topic.get(key)?.clone())));
    let times = COARSE_TIME_KEYS.iter().filter_map(|(key, alias, unit)| {
        // Kafka's type for these keys is `i32`. A time without a limit stays -1.
        let in_unit = |millis: u64| i32::try_from(millis.div_ceil(*unit)).unwrap_or(i32::MAX);
        Some((*alias, topic.get(key)?.parse().map_or(-1, in_unit).to_string()))
    });
    fixed.chain(defaults).chain(times).chain(broker.to_properties()).chain(server.to_properties()).collect()
}
