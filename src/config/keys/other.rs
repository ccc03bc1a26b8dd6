//! Kafka's topic and broker keys that have no field here. Knowing them lets users reuse a Kafka configuration file
//! unchanged.
//!
//! A harmless key is accepted, and a log line explains why it has no effect. A value that would imply a guarantee this
//! engine does not give is rejected, with the reason and the alternative. A broker-wide topic default is harmless if it
//! agrees with the default of `TopicConfig`.

use super::client::is_empty_or_null_class_name;
use crate::config::broker::settings::BROKER_KEYS;
use crate::config::keys::{self, I32_MAX};
use crate::config::topic::settings::{TOPIC_KEYS, TopicConfig};

/// The Kafka topic or broker settings that this engine recognizes but does not implement.
pub(in crate::config) struct IgnoredKeys {
    /// The settings that accept only some values.
    rows: &'static [IgnoredKey],
    /// The names of the other settings, grouped by their [`reason`](IgnoredKey::reason).
    with_any_value: &'static [(&'static str, &'static [&'static str])],
    /// Returns a hint for the error message about a completely unknown key.
    pub(in crate::config) unknown_key_hint: fn(&str) -> &'static str,
}

/// A Kafka setting that this engine recognizes but does not implement.
#[derive(Clone, Copy)]
pub(in crate::config) struct IgnoredKey {
    /// The key's name. A trailing `*` matches all keys with that prefix.
    pub(in crate::config) name: &'static str,
    /// A description of the accepted values. An error message prints it after the word "expected".
    pub(in crate::config) expected: &'static str,
    /// Returns whether the given value can be accepted, because ignoring it breaks no guarantee that the user expects.
    pub(in crate::config) accepts: fn(&str) -> bool,
    /// The explanation that is logged when the setting is accepted and ignored.
    pub(in crate::config) reason: &'static str,
}

impl IgnoredKeys {
    /// Returns the entry for the setting `name`. An exact match takes precedence over a prefix match.
    pub(in crate::config) fn find(&self, name: &str) -> Option<IgnoredKey> {
        let unchecked = self.with_any_value.iter().flat_map(|&(reason, names)| {
            names.iter().map(move |name| IgnoredKey { reason, ..key_without_effect(name) })
        });
        let mut keys = self.rows.iter().copied().chain(unchecked);
        let matches_prefix =
            |key: &IgnoredKey| key.name.strip_suffix('*').is_some_and(|prefix| name.starts_with(prefix));
        keys.clone().find(|key| key.name == name).or_else(|| keys.find(matches_prefix))
    }
}

pub(super) const fn ignored_key(name: &'static str, expected: &'static str, accepts: fn(&str) -> bool) -> IgnoredKey {
    IgnoredKey { name, expected, accepts, reason: SINGLE_BROKER_IGNORED_REASON }
}

/// Returns a key whose value is a duration.
pub(super) const fn millis_key(name: &'static str) -> IgnoredKey {
    ignored_key(name, "0 to 9223372036854775807 milliseconds", |text| is_integer_in_range(text, 0, i64::MAX))
}

pub(super) const fn bool_key(name: &'static str) -> IgnoredKey {
    ignored_key(name, "true or false", |text| is_true(text) || is_false(text))
}

pub(super) const fn key_without_effect(name: &'static str) -> IgnoredKey {
    ignored_key(name, "any text", |_| true)
}

/// Builds the `IgnoredKey` for a Kafka broker setting that provides a default for all topics, such as
/// `log.retention.ms`. The arguments are the key, a description of the accepted values, the [`TopicConfig`] setter that
/// the error recommends for other values, and a predicate for the accepted values.
///
/// With `like`, the row accepts exactly the default of that topic key.
macro_rules! for_topics {
    ($name:literal, $harmless:literal, $setter:literal, like $topic_key:literal) => {
        for_topics!($name, $harmless, $setter, |text| is_topic_default_value($topic_key, text))
    };
    ($name:literal, $harmless:literal, $setter:literal, $accepts:expr) => {
        IgnoredKey {
            reason: concat!("each topic has its own TopicConfig::", $setter),
            ..ignored_key(
                $name,
                concat!(
                    $harmless,
                    ", to match the topic default; to use another value, set it for each topic with TopicConfig::",
                    $setter
                ),
                $accepts,
            )
        }
    };
}

/// The Kafka topic settings that this engine recognizes but does not implement.
pub(in crate::config) const IGNORED_TOPIC_KEYS: IgnoredKeys = IgnoredKeys {
    rows: &[
        ignored_key("min.insync.replicas", EXPECTED_ONE_REPLICA, is_one),
        bool_key("unclean.leader.election.enable"),
        IgnoredKey {
            reason: KAFKA_INTERNALS_IGNORED_REASON,
            ..ignored_key("segment.index.bytes", "4 to 2147483647 bytes", |text| {
                is_integer_in_range(text, 4, I32_MAX as i64)
            })
        },
        IgnoredKey { reason: KAFKA_INTERNALS_IGNORED_REASON, ..millis_key("file.delete.delay.ms") },
        ignored_key(
            "remote.storage.enable",
            "this setting to be false, because tiered storage is not supported",
            is_false,
        ),
        bool_key("remote.log.copy.disable"),
        bool_key("remote.log.delete.on.disable"),
        ignored_key("local.retention.ms", "-2 to 9223372036854775807 milliseconds", |text| {
            is_integer_in_range(text, -2, i64::MAX)
        }),
        ignored_key("local.retention.bytes", "-2 to 9223372036854775807 bytes", |text| {
            is_integer_in_range(text, -2, i64::MAX)
        }),
        // Kafka 4 removed this setting.
        IgnoredKey { reason: KAFKA_INTERNALS_IGNORED_REASON, ..bool_key("message.downconversion.enable") },
    ],
    with_any_value: &[
        (
            SINGLE_BROKER_IGNORED_REASON,
            &["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"],
        ),
        // Kafka 4 removed this setting.
        (KAFKA_INTERNALS_IGNORED_REASON, &["message.format.version"]),
    ],
    unknown_key_hint: |name| {
        if BROKER_KEYS.iter().any(|key| key.name == name) {
            "another key: it is a broker setting, so set it in BrokerConfig"
        } else {
            "another key: valid keys are those in TopicConfig::to_properties and Kafka's other topic settings"
        }
    },
};

/// The Kafka broker settings that this engine recognizes but does not implement.
pub(in crate::config) const IGNORED_BROKER_KEYS: IgnoredKeys = IgnoredKeys {
    rows: &[
        // Settings for behaviour that the embedding application controls through the API instead.
        ignored_key(
            "auto.create.topics.enable",
            "this setting to be false, because topics are created only by Broker::create_topic",
            is_false,
        ),
        ignored_key(
            "delete.topic.enable",
            "this setting to be true, because Broker::delete_topic cannot be disabled",
            is_true,
        ),
        ignored_key(
            "log.cleaner.enable",
            "this setting to be true; to compact only on request, set log.cleaner.backoff.ms=9223372036854775807",
            is_true,
        ),
        ignored_key(
            "authorizer.class.name",
            "this setting to be empty, because in-process clients are not subject to authorization",
            is_empty_or_null_class_name,
        ),
        ignored_key("create.topic.policy.class.name", EXPECTED_NO_POLICY_CLASS, is_empty_or_null_class_name),
        ignored_key("alter.config.policy.class.name", EXPECTED_NO_POLICY_CLASS, is_empty_or_null_class_name),
        // Replication settings. Partitions have exactly one replica.
        ignored_key("default.replication.factor", EXPECTED_ONE_REPLICA, is_one),
        ignored_key("offsets.topic.replication.factor", EXPECTED_ONE_REPLICA, is_one),
        ignored_key("min.insync.replicas", EXPECTED_ONE_REPLICA, is_one),
        ignored_key(
            "remote.log.storage.system.enable",
            "this setting to be false, because tiered storage is not supported",
            is_false,
        ),
        // Kafka's broker-wide defaults for topics. A segment size or age above this engine's default is accepted,
        // because rolling segments earlier than requested is harmless.
        for_topics!("log.retention.ms", "604800000", "retention", like "retention.ms"),
        for_topics!("log.retention.minutes", "10080", "retention", |text| is_integer_in_range(text, 10_080, 10_080)),
        for_topics!("log.retention.hours", "168", "retention", |text| is_integer_in_range(text, 168, 168)),
        for_topics!("log.retention.bytes", "-1", "retention_bytes", like "retention.bytes"),
        for_topics!("log.segment.bytes", "134217728 or more", "segment_bytes", |text| {
            is_integer_in_range(text, 134_217_728, I32_MAX as i64)
        }),
        for_topics!("log.roll.ms", "604800000 or more", "segment_age", |text| is_integer_in_range(
            text,
            604_800_000,
            i64::MAX
        )),
        for_topics!("log.roll.hours", "168 or more", "segment_age", |text| is_integer_in_range(
            text,
            168,
            I32_MAX as i64
        )),
        for_topics!("log.cleanup.policy", "delete", "cleanup_policy", like "cleanup.policy"),
        for_topics!("message.max.bytes", "1048588", "max_message_bytes", like "max.message.bytes"),
        for_topics!(
            "log.message.timestamp.type", "CreateTime", "message_timestamp_type",
            like "message.timestamp.type"
        ),
        for_topics!(
            "log.message.timestamp.before.max.ms", "9223372036854775807", "message_timestamp_before_max",
            like "message.timestamp.before.max.ms"
        ),
        for_topics!(
            "log.message.timestamp.after.max.ms", "3600000", "message_timestamp_after_max",
            like "message.timestamp.after.max.ms"
        ),
        for_topics!(
            "log.cleaner.min.cleanable.ratio", "0.5", "min_cleanable_dirty_ratio",
            like "min.cleanable.dirty.ratio"
        ),
        for_topics!("log.cleaner.min.compaction.lag.ms", "0", "min_compaction_lag", like "min.compaction.lag.ms"),
        for_topics!(
            "log.cleaner.max.compaction.lag.ms", "9223372036854775807", "max_compaction_lag",
            like "max.compaction.lag.ms"
        ),
        for_topics!("log.cleaner.delete.retention.ms", "86400000", "delete_retention", like "delete.retention.ms"),
        for_topics!("compression.type", "producer", "compression_type", like "compression.type"),
    ],
    with_any_value: &[
        ("the directory is an argument of Broker::open", &["log.dir", "log.dirs"]),
        ("the partition count is an argument of Broker::create_topic", &["num.partitions"]),
        ("each topic has its own TopicConfig::compression_type", &["compression.*"]),
        (
            "each topic has its own TopicConfig::durability, which by default syncs before each acknowledgement",
            &["log.flush.interval.*"],
        ),
        ("each topic has its own TopicConfig::index_interval_bytes", &["log.index.interval.bytes"]),
        ("each topic has its own TopicConfig::preallocate", &["log.preallocate"]),
        ("each topic has its own TopicConfig::segment_jitter", &["log.roll.jitter.*"]),
        // Tuning of Kafka's internals.
        (
            KAFKA_INTERNALS_IGNORED_REASON,
            &[
                "background.threads",
                "config.providers",
                "delete.records.purgatory.*",
                "fetch.purgatory.*",
                "group.coordinator.*",
                "internal.metadata.*",
                "log.cleaner.io.buffer.size",
                "log.cleaner.threads",
                "log.dir.failure.timeout.ms",
                "log.flush.scheduler.interval.ms",
                "log.flush.start.offset.checkpoint.interval.ms",
                "log.index.size.max.bytes",
                "log.initial.task.delay.ms",
                "log.segment.delete.delay.ms",
                "num.recovery.threads.per.data.dir",
                "offsets.load.buffer.size",
                "offsets.topic.compression.codec",
                "offsets.topic.segment.bytes",
                "producer.id.expiration.check.interval.ms",
                "producer.purgatory.*",
                "server.max.startup.time.ms",
                "unstable.*",
                // Kafka removed this key and the next in version 4.
                "log.message.downconversion.enable",
                "log.message.format.version",
                "offsets.commit.required.acks",
            ],
        ),
        // Network and cluster settings, which do not apply to an embedded broker.
        (
            SINGLE_BROKER_IGNORED_REASON,
            &[
                "advertised.*",
                "allow.everyone.if.no.acl.found",
                "alter.log.dirs.*",
                "auto.leader.rebalance.enable",
                "bootstrap.servers",
                "broker.*",
                "client.quota.callback.class",
                "connection.failed.authentication.delay.ms",
                "connections.max.*",
                "control.plane.*",
                "controlled.shutdown.*",
                "controller.*",
                "delegation.token.*",
                "early.start.listeners",
                "follower.replication.*",
                "host.name",
                "initial.broker.registration.timeout.ms",
                "inter.broker.*",
                "kafka.metrics.*",
                "leader.*",
                "listener.*",
                "listeners",
                "log.local.retention.*",
                "max.connection*",
                "max.incremental.*",
                "max.request.*",
                "metadata.*",
                "metric.reporters",
                "metrics.*",
                "node.id",
                "num.io.threads",
                "num.network.threads",
                "num.replica.*",
                "password.encoder.*",
                "port",
                "principal.builder.class",
                "process.roles",
                "queued.max.*",
                "quota.*",
                "remote.*",
                // These are listed apart, so that a misspelled key of the continuous backup is an error.
                "replica.alter.*",
                "replica.fetch.*",
                "replica.high.*",
                "replica.lag.*",
                "replica.selector.*",
                "replica.socket.*",
                "replication.quota.*",
                "request.timeout.ms",
                "reserved.broker.max.id",
                "sasl.*",
                "security.*",
                "socket.*",
                "ssl.*",
                "super.users",
                "telemetry.*",
                "unclean.leader.election.*",
                "zookeeper.*",
            ],
        ),
        // Features that work differently here or are not supported.
        (TXN_COORDINATOR_IGNORED_REASON, &["add.partitions.to.txn.*", "transaction.*"]),
        ("the application chooses the topics for its dead letters", &["errors.deadletterqueue.*"]),
        ("share group settings are set for each group in ShareConsumerConfig, not on the broker", &["group.share.*"]),
        ("the state of share groups is in this process and is not replicated", &["share.*"]),
        ("this version does not support Kafka Streams groups", &["group.streams.*"]),
    ],
    unknown_key_hint: |name| {
        if TOPIC_KEYS.iter().any(|key| key.name == name) {
            "another key: it is a topic setting, so set it in the TopicConfig that Broker::create_topic takes"
        } else {
            "another key: valid keys are those in BrokerConfig::to_properties and Kafka's other broker settings"
        }
    },
};

const EXPECTED_ONE_REPLICA: &str = "this setting to be 1, because partitions are not replicated";
const EXPECTED_NO_POLICY_CLASS: &str = "this setting to be empty, because topic policy classes are not supported";
const SINGLE_BROKER_IGNORED_REASON: &str = "there is only one broker, which is embedded in this process";
const KAFKA_INTERNALS_IGNORED_REASON: &str = "the setting tunes Kafka internals that this engine does not have";
const TXN_COORDINATOR_IGNORED_REASON: &str = "the transaction coordinator is in this process and needs no tuning";

/// Returns whether `text` is the default value of the topic key `key`.
fn is_topic_default_value(key: &str, text: &str) -> bool {
    let mut config = TopicConfig::new();
    matches!(keys::apply_property(TOPIC_KEYS, &mut config, key, text), Ok(true)) && config == TopicConfig::new()
}

pub(in crate::config) fn is_integer_in_range(text: &str, low: i64, high: i64) -> bool {
    text.parse().is_ok_and(|number: i64| (low..=high).contains(&number))
}

fn is_true(text: &str) -> bool {
    text.eq_ignore_ascii_case("true")
}

fn is_false(text: &str) -> bool {
    text.eq_ignore_ascii_case("false")
}

fn is_one(text: &str) -> bool {
    is_integer_in_range(text, 1, 1)
}

#[cfg(test)]
mod tests {
    use crate::config::capture_log;
    use crate::config::{BrokerConfig, CleanupPolicy, TopicConfig};

    /// The keys that Kafka's stock `server.properties` files set, from version 3 with ZooKeeper to version 4.
    const STOCK: &[(&str, &str)] = &[
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.bootstrap.servers", "localhost:9093"),
        ("controller.quorum.voters", "1@localhost:9093"),
        ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
        ("inter.broker.listener.name", "PLAINTEXT"),
        ("advertised.listeners", "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093"),
        ("controller.listener.names", "CONTROLLER"),
        ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT"),
        ("num.network.threads", "3"),
        ("num.io.threads", "8"),
        ("socket.send.buffer.bytes", "102400"),
        ("socket.receive.buffer.bytes", "102400"),
        ("socket.request.max.bytes", "104857600"),
        ("log.dirs", "/tmp/kraft-combined-logs"),
        ("num.partitions", "1"),
        ("num.recovery.threads.per.data.dir", "1"),
        ("offsets.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("log.flush.interval.messages", "10000"),
        ("log.flush.interval.ms", "1000"),
        ("log.retention.hours", "168"),
        ("log.segment.bytes", "1073741824"),
        ("broker.id", "0"),
        ("zookeeper.connect", "localhost:2181"),
        ("zookeeper.connection.timeout.ms", "18000"),
    ];

    #[test]
    fn kafka_sample_server_properties_file_is_accepted() {
        assert_eq!(BrokerConfig::from_properties(STOCK.iter().copied()).unwrap(), BrokerConfig::new());
        let lines = capture_log(|| BrokerConfig::from_properties(STOCK.iter().copied()).map(drop));
        assert_eq!(lines.len(), STOCK.len());
        for (line, (key, _)) in lines.iter().zip(STOCK) {
            assert!(line.starts_with(&format!("INFO {key} has no effect: ")), "{line}");
        }
        let line = |key: &str| lines.iter().find(|line| line.contains(key)).unwrap().as_str();
        assert_eq!(
            line("node.id"),
            "INFO node.id has no effect: there is only one broker, which is embedded in this process"
        );
        assert_eq!(line("log.dirs"), "INFO log.dirs has no effect: the directory is an argument of Broker::open");
        assert!(line("log.retention.hours").ends_with("each topic has its own TopicConfig::retention"));
        let used = [("log.retention.check.interval.ms", "300000"), ("group.initial.rebalance.delay.ms", "0")];
        assert!(capture_log(|| BrokerConfig::from_properties(used).map(drop)).is_empty());
    }

    /// The fixture lists all broker keys of Kafka 4.2.1 with their defaults, from `KafkaConfig.configDef`.
    #[test]
    fn kafka_broker_defaults_are_accepted_unless_unsupported() {
        let all = include_str!("../../../tests/fixtures/kafka_broker_keys.tsv").lines();
        let all = all.map(|line| line.split_once('\t').unwrap());
        let rejected = all.filter_map(|property| BrokerConfig::from_properties([property]).err());
        let rejected: Vec<_> = rejected.map(|error| error.to_string()).collect();
        let expected = [
            "auto.create.topics.enable cannot be true: expected this setting to be false, because topics are ",
            "group.consumer.migration.policy cannot be bidirectional: expected disabled, because ",
            "offsets.topic.replication.factor cannot be 3: expected this setting to be 1, because partitions are not \
             replicated",
        ];
        assert_eq!(rejected.len(), expected.len(), "{rejected:#?}");
        assert!(rejected.iter().zip(expected).all(|(error, expected)| error.starts_with(expected)), "{rejected:#?}");
    }

    #[test]
    fn ignored_kafka_topic_settings_are_logged() {
        let rows = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "False"), ("retention.ms", "5")];
        let config = TopicConfig::from_properties(rows).unwrap();
        assert_eq!(config, TopicConfig::new().retention(Some(std::time::Duration::from_millis(5))));
        let expected = "has no effect: there is only one broker, which is embedded in this process";
        assert_eq!(
            capture_log(|| TopicConfig::from_properties(rows).map(drop)),
            [format!("INFO min.insync.replicas {expected}"), format!("INFO unclean.leader.election.enable {expected}")]
        );
    }

    #[test]
    fn unsupported_values_are_rejected_with_the_reason() {
        let topic = |key, value| TopicConfig::from_properties([(key, value)]).unwrap_err().to_string();
        let expected =
            "min.insync.replicas cannot be 2: expected this setting to be 1, because partitions are not replicated";
        assert_eq!(topic("min.insync.replicas", "2"), expected);
        assert!(topic("remote.storage.enable", "true").contains("tiered storage is not supported"));
        assert!(topic("unclean.leader.election.enable", "").contains("expected true or false"));
        for (key, value, reason) in [
            (
                "log.retention.hours",
                "24",
                "168, to match the topic default; to use another value, set it for each topic with \
                 TopicConfig::retention",
            ),
            ("log.retention.minutes", "168", "TopicConfig::retention"),
            ("log.retention.ms", "-1", "TopicConfig::retention"),
            ("log.retention.bytes", "1073741824", "TopicConfig::retention_bytes"),
            ("log.segment.bytes", "1048576", "134217728 or more, to match the topic default"),
            ("log.roll.hours", "1", "TopicConfig::segment_age"),
            ("log.cleanup.policy", "compact", "TopicConfig::cleanup_policy"),
            ("log.cleaner.min.compaction.lag.ms", "24", "TopicConfig::min_compaction_lag"),
            ("message.max.bytes", "10485760", "TopicConfig::max_message_bytes"),
            ("auto.create.topics.enable", "true", "Broker::create_topic"),
            ("default.replication.factor", "3", "partitions are not replicated"),
            ("authorizer.class.name", "org.example.Authorizer", "to be empty"),
        ] {
            let error = BrokerConfig::from_properties([(key, value)]).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("{key} cannot be {value}: expected ")) && error.contains(reason),
                "{error}"
            );
        }
    }

    #[test]
    fn unknown_broker_key_is_reported_with_a_hint() {
        for (key, expected) in [
            ("store.max.byte", "the nearest is store.max.bytes"),
            ("offsetsRetentionMinutes", "the nearest is offsets.retention.minutes"),
            ("retention.ms", "it is a topic setting, so set it in the TopicConfig that Broker::create_topic takes"),
            (
                "schema.registry.url",
                "valid keys are those in BrokerConfig::to_properties and Kafka's other broker settings",
            ),
        ] {
            let error = BrokerConfig::from_properties([(key, "1")]).unwrap_err().to_string();
            assert_eq!(error, format!("unknown setting {key}: {expected}"));
        }
    }

    #[test]
    fn empty_cleanup_policy_means_neither_delete_nor_compact() {
        let config = TopicConfig::from_properties([("cleanup.policy", " ")]).unwrap();
        assert_eq!(config, TopicConfig::new().cleanup_policy(CleanupPolicy::Keep));
        assert!(config.to_properties().contains(&("cleanup.policy", String::new())));
    }
}
