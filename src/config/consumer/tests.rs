//! Tests of the settings of consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use super::settings::CONSUMER_KEYS;
use crate::client_types::{MemberSubscription, PartitionAssignor, RebalanceProtocol};
use crate::config::capture_log;
use crate::config::{AssignmentStrategy, AutoOffsetReset, ConsumerConfig, GroupProtocol, IsolationLevel, UnknownKey};
use crate::error::{ErrorKind, Result};
use crate::sync::Arc;
use crate::types::TopicPartition;

const MS: Duration = Duration::from_millis(1);

/// A non-default value for every key that has a field, except for the keys in `PROTOCOL_SPECIFIC_KEYS`.
const NON_DEFAULT_VALUES: &[(&str, &str)] = &[
    ("group.id", "billing"),
    ("group.instance.id", "first"),
    ("client.id", "bills"),
    ("client.rack", "a"),
    ("partition.assignment.strategy", "sticky,range"),
    ("session.timeout.ms", "10000"),
    ("heartbeat.interval.ms", "2000"),
    ("max.poll.interval.ms", "60000"),
    ("max.poll.records", "7"),
    ("enable.auto.commit", "false"),
    ("auto.commit.interval.ms", "100"),
    ("auto.offset.reset", "by_duration:PT1H30M"),
    ("fetch.min.bytes", "0"),
    ("fetch.max.wait.ms", "20"),
    ("fetch.max.bytes", "1000000"),
    ("max.partition.fetch.bytes", "100000"),
    ("isolation.level", "read_committed"),
    ("check.crcs", "false"),
    ("exclude.internal.topics", "false"),
    ("allow.auto.create.topics", "false"),
    ("default.api.timeout.ms", "3000"),
    ("request.timeout.ms", "4000"),
    ("retry.backoff.ms", "10"),
    ("retry.backoff.max.ms", "50"),
    ("metadata.max.age.ms", "0"),
];

const PROTOCOL_SPECIFIC_KEYS: [&str; 4] =
    ["group.protocol", "group.remote.assignor", "share.acknowledgement.mode", "share.acquire.mode"];

fn read(properties: &[(&str, &str)]) -> Result<ConsumerConfig> {
    ConsumerConfig::from_properties(properties.iter().copied())
}

fn config_error(properties: &[(&str, &str)]) -> String {
    let error = read(properties).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidConfig { .. }), "{error}");
    error.to_string()
}

#[test]
fn empty_properties_give_valid_defaults() {
    let defaults = ConsumerConfig::new();
    defaults.check().unwrap();
    assert_eq!(read(&[]).unwrap().to_properties(), defaults.to_properties());
    assert_eq!((defaults.get_session_timeout(), defaults.get_heartbeat_interval()), (45_000 * MS, 3000 * MS));
    let strategies = defaults.get_partition_assignment_strategy();
    assert!(matches!(strategies, [AssignmentStrategy::Range, AssignmentStrategy::CooperativeSticky]));
    assert_eq!(defaults.get_rebalance_protocol(), Some(RebalanceProtocol::Eager));
}

#[test]
fn every_key_round_trips_through_properties() {
    let names = CONSUMER_KEYS.iter().map(|key| key.name).filter(|name| !PROTOCOL_SPECIFIC_KEYS.contains(name));
    assert!(NON_DEFAULT_VALUES.iter().map(|(key, _)| *key).eq(names));
    let mut written = read(NON_DEFAULT_VALUES).unwrap().to_properties();
    written.retain(|(key, _)| !PROTOCOL_SPECIFIC_KEYS.contains(key));
    assert!(written.iter().map(|(key, value)| (*key, value.as_str())).eq(NON_DEFAULT_VALUES.iter().copied()));
    for &(key, value) in NON_DEFAULT_VALUES {
        let text = read(&[(key, value)]).unwrap().to_properties();
        assert!(text.contains(&(key, value.to_owned())), "{key}");
        assert!(
            !ConsumerConfig::new().to_properties().contains(&(key, value.to_owned())),
            "the test value of {key} equals its default"
        );
        let again = ConsumerConfig::from_properties(text.iter().map(|(key, value)| (*key, value.as_str()))).unwrap();
        assert_eq!(again.to_properties(), text, "{key}");
    }
}

#[test]
fn properties_and_setters_set_the_same_fields() {
    let set = ConsumerConfig::new()
        .group_id("billing")
        .group_instance_id("first")
        .client_id("bills")
        .client_rack("a")
        .partition_assignment_strategy([AssignmentStrategy::Sticky, AssignmentStrategy::Range])
        .session_timeout(10_000 * MS)
        .heartbeat_interval(2000 * MS)
        .max_poll_interval(60_000 * MS)
        .max_poll_records(7)
        .enable_auto_commit(false)
        .auto_commit_interval(100 * MS)
        .auto_offset_reset(AutoOffsetReset::ByDuration(Duration::from_secs(90 * 60)))
        .fetch_min_bytes(0)
        .fetch_max_wait(20 * MS)
        .fetch_max_bytes(1_000_000)
        .max_partition_fetch_bytes(100_000)
        .isolation_level(IsolationLevel::ReadCommitted)
        .check_crcs(false)
        .exclude_internal_topics(false)
        .allow_auto_create_topics(false)
        .default_api_timeout(3000 * MS)
        .request_timeout(4000 * MS)
        .retry_backoff(10 * MS)
        .retry_backoff_max(50 * MS)
        .metadata_max_age(Duration::ZERO);
    assert_eq!(read(NON_DEFAULT_VALUES).unwrap().to_properties(), set.to_properties());
    assert_eq!((set.get_group_id(), set.get_group_instance_id()), (Some("billing"), Some("first")));
    assert_eq!((set.get_session_timeout(), set.get_heartbeat_interval()), (10_000 * MS, 2000 * MS));
    assert_eq!((set.get_max_poll_interval(), set.get_max_poll_records()), (60_000 * MS, 7));
    assert_eq!((set.get_fetch_min_bytes(), set.get_fetch_max_bytes()), (0, 1_000_000));
    assert_eq!((set.get_max_partition_fetch_bytes(), set.get_fetch_max_wait()), (100_000, 20 * MS));
    assert_eq!((set.default_api_timeout, set.request_timeout), (3000 * MS, 4000 * MS));
    assert_eq!(set.get_auto_offset_reset(), AutoOffsetReset::ByDuration(Duration::from_secs(90 * 60)));
    assert_eq!(set.get_isolation_level(), IsolationLevel::ReadCommitted);
    assert!(!set.get_check_crcs() && !set.get_exclude_internal_topics());
    assert_eq!(set.initial_and_max_retry_backoff(), (10 * MS, 50 * MS));
    assert_eq!(set.retry_backoff_max(5 * MS).initial_and_max_retry_backoff(), (5 * MS, 5 * MS));
}

#[test]
fn range_bounds_are_enforced_for_every_key() {
    const LONG: (&str, &str) = ("9223372036854775807", "9223372036854775808");
    const INT: (&str, &str) = ("2147483647", "2147483648");
    // (key, (minimum, just below it), (maximum, just above it))
    let bounds = [
        ("session.timeout.ms", ("0", "-1"), INT),
        ("heartbeat.interval.ms", ("0", "-1"), INT),
        ("max.poll.interval.ms", ("1", "0"), INT),
        ("max.poll.records", ("1", "0"), INT),
        ("auto.commit.interval.ms", ("0", "-1"), INT),
        ("fetch.min.bytes", ("0", "-1"), INT),
        ("fetch.max.wait.ms", ("0", "-1"), INT),
        ("fetch.max.bytes", ("0", "-1"), INT),
        ("max.partition.fetch.bytes", ("0", "-1"), INT),
        ("default.api.timeout.ms", ("0", "-1"), INT),
        ("request.timeout.ms", ("0", "-1"), INT),
        ("retry.backoff.ms", ("0", "-1"), LONG),
        ("retry.backoff.max.ms", ("0", "-1"), LONG),
        ("metadata.max.age.ms", ("0", "-1"), LONG),
        ("receive.buffer.bytes", ("-1", "-2"), INT),
    ];
    for (key, (lowest, below), (highest, above)) in bounds {
        for accepted in [lowest, highest] {
            let written = read(&[(key, accepted)]).unwrap().to_properties();
            assert!(written.iter().any(|(name, value)| (*name, value.as_str()) == (key, accepted)), "{key}={accepted}");
        }
        for rejected in [below, above] {
            let error = config_error(&[(key, rejected)]);
            assert!(
                error.starts_with(&format!("{key} cannot be {rejected}: expected {lowest} to {highest}")),
                "{error}"
            );
        }
    }
}

#[test]
fn property_values_are_parsed_as_in_kafka() {
    for (key, wrong) in [
        ("group.instance.id", ""),
        ("group.instance.id", "a b"),
        ("group.instance.id", ".."),
        ("group.instance.id", &"x".repeat(250)),
        ("group.protocol", "share"),
        ("partition.assignment.strategy", "com.example.Mine"),
        ("enable.auto.commit", "yes"),
        ("auto.offset.reset", "Earliest"),
        ("auto.offset.reset", "by_duration:-PT1H"),
        ("auto.offset.reset", "by_duration:1h"),
        ("isolation.level", "READ_COMMITTED"),
        ("max.poll.interval.ms", "5m"),
        ("share.acquire.mode", "all"),
        ("metrics.recording.level", "info"),
    ] {
        let shown = if wrong.is_empty() { "empty" } else { wrong };
        assert!(
            config_error(&[(key, wrong)]).starts_with(&format!("{key} cannot be {shown}: expected ")),
            "{key}={wrong}"
        );
    }
    read(&[("group.instance.id", &"x".repeat(249))]).unwrap();
    assert_eq!(read(&[("group.protocol", "CONSUMER")]).unwrap().get_group_protocol(), GroupProtocol::Consumer);
    assert_eq!(read(&[("max.poll.records", " 7 "), ("max.poll.records", "8")]).unwrap().get_max_poll_records(), 8);
}

#[test]
fn validation_rejects_out_of_range_values_passed_to_setters() {
    let bad = [
        (ConsumerConfig::new().max_poll_records(0), "max.poll.records cannot be 0: expected 1 to 2147483647"),
        (
            ConsumerConfig::new().fetch_max_bytes(1 << 31),
            "fetch.max.bytes cannot be 2147483648: expected 0 to 2147483647 bytes",
        ),
        (
            ConsumerConfig::new().auto_commit_interval(Duration::MAX),
            "auto.commit.interval.ms cannot be 9223372036854775807: expected 0 to 2147483647 milliseconds",
        ),
    ];
    for (config, expected) in bad {
        assert_eq!(config.check().unwrap_err().to_string(), expected);
    }
    assert_eq!(ConsumerConfig::new().max_poll_interval(Duration::from_nanos(1)).get_max_poll_interval(), MS);
}

#[test]
fn auto_commit_is_enabled_by_default_only_with_group_id() {
    assert_eq!(ConsumerConfig::new().auto_commit_interval_if_enabled(), None);
    assert!(ConsumerConfig::new().group_id("g").auto_commit_interval_if_enabled().is_some());
    assert_eq!(ConsumerConfig::new().group_id("g").enable_auto_commit(false).auto_commit_interval_if_enabled(), None);
    ConsumerConfig::new().enable_auto_commit(false).check().unwrap();
    assert!(config_error(&[("enable.auto.commit", "true")]).starts_with("enable.auto.commit cannot be true"));
}

#[test]
fn blank_group_id_is_rejected() {
    for blank in ["", " "] {
        assert_eq!(ConsumerConfig::new().group_id(blank).check().unwrap_err().kind(), &ErrorKind::InvalidGroupId);
        assert_eq!(read(&[("group.id", blank)]).unwrap_err().kind(), &ErrorKind::InvalidGroupId);
    }
}

#[test]
fn heartbeat_interval_must_be_less_than_session_timeout() {
    let config = |heartbeat| ConsumerConfig::new().session_timeout(6000 * MS).heartbeat_interval(heartbeat * MS);
    config(5999).group_id("g").check().unwrap();
    let error = config(6000).group_id("g").check().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    assert!(error.to_string().contains("is 6000 and must be less than session.timeout.ms, which is 6000"), "{error}");
    config(6000).check().expect("the heartbeat interval is not checked without a group.id");
}

/// The rejected combinations are those of `ConsumerConfig` in Kafka 4.2.1.
#[test]
fn settings_that_do_not_apply_to_group_protocol_are_rejected() {
    let of_consumer = [("group.remote.assignor", "uniform")];
    let of_classic = [
        ("partition.assignment.strategy", "range"),
        ("heartbeat.interval.ms", "3000"),
        ("session.timeout.ms", "45000"),
    ];
    let of_none = [("share.acknowledgement.mode", "implicit"), ("share.acquire.mode", "record_limit")];
    let read_with = |protocol, property| read(&[("group.id", "g"), ("group.protocol", protocol), property]);
    for (protocol, own, foreign) in
        [("classic", &of_classic[..], &of_consumer[..]), ("consumer", &of_consumer[..], &of_classic[..])]
    {
        for property in own {
            read_with(protocol, *property).unwrap();
        }
        for (key, value) in foreign.iter().chain(&of_none) {
            let error = read_with(protocol, (*key, *value)).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::InvalidConfig { key: found, .. } if found == key), "{error}");
        }
    }
    let blank = read(&[("group.remote.assignor", "")]).unwrap();
    assert_eq!(blank.get_group_remote_assignor(), None);
    let typed = ConsumerConfig::new().group_protocol(GroupProtocol::Consumer).group_remote_assignor("range");
    typed.check().unwrap();
    assert_eq!(typed.get_group_remote_assignor(), Some("range"));
    let custom = typed.partition_assignment_strategy([AssignmentStrategy::custom(CooperativeOnlyAssignor)]);
    assert!(custom.check().unwrap_err().to_string().starts_with("partition.assignment.strategy cannot be mine"));
    assert!(ConsumerConfig::new().share_acquire_mode("record_limit").check().is_err());
    assert!(ConsumerConfig::new().share_acknowledgement_mode("explicit").check().is_err());
}

/// An assignor that only works with the cooperative protocol.
#[derive(Debug)]
struct CooperativeOnlyAssignor;

impl PartitionAssignor for CooperativeOnlyAssignor {
    fn name(&self) -> &str {
        "mine"
    }

    fn protocols(&self) -> &[RebalanceProtocol] {
        &[RebalanceProtocol::Cooperative]
    }

    fn assign(&self, _: &BTreeMap<Arc<str>, i32>, members: &[MemberSubscription]) -> Vec<Vec<TopicPartition>> {
        vec![Vec::new(); members.len()]
    }
}

#[test]
fn cooperative_rebalancing_requires_support_from_all_assignors() {
    use AssignmentStrategy::{CooperativeSticky, Range, RoundRobin, Sticky};
    for (strategies, protocol) in [
        (vec![], None),
        (vec![Range, CooperativeSticky], Some(RebalanceProtocol::Eager)),
        (vec![RoundRobin, Sticky], Some(RebalanceProtocol::Eager)),
        (vec![CooperativeSticky], Some(RebalanceProtocol::Cooperative)),
        (
            vec![CooperativeSticky, AssignmentStrategy::custom(CooperativeOnlyAssignor)],
            Some(RebalanceProtocol::Cooperative),
        ),
    ] {
        let config = ConsumerConfig::new().partition_assignment_strategy(strategies);
        assert_eq!(config.get_rebalance_protocol(), protocol, "{config:?}");
    }
}

#[test]
fn assignment_strategies_must_share_a_rebalance_protocol() {
    let mine = || AssignmentStrategy::custom(CooperativeOnlyAssignor);
    let config =
        |list: Vec<AssignmentStrategy>| ConsumerConfig::new().group_id("g").partition_assignment_strategy(list);
    config(vec![AssignmentStrategy::CooperativeSticky, mine()]).check().unwrap();
    let error = config(vec![AssignmentStrategy::Range, mine()]).check().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    assert!(error.to_string().contains("range,mine"), "{error}");
    let error = config(vec![mine(), mine()]).check().unwrap_err();
    assert!(error.to_string().starts_with("partition.assignment.strategy cannot be mine,mine"), "{error}");
    config(Vec::new()).check().expect("an empty strategy list is valid for a consumer that only uses assign");
    let written = config(vec![mine()]).to_properties();
    assert!(
        written.iter().all(|(key, _)| *key != "partition.assignment.strategy"),
        "a custom assignor has no text form"
    );
}

#[test]
fn default_client_id_is_derived_from_group_id() {
    let config = ConsumerConfig::new();
    assert_eq!(config.get_client_id(3), "consumer-null-3");
    assert_eq!(config.clone().group_id("g").get_client_id(3), "consumer-g-3");
    assert_eq!(config.clone().group_id("g").group_instance_id("i").get_client_id(3), "consumer-g-i");
    assert_eq!(config.group_id("g").client_id("mine").get_client_id(3), "mine");
    let long = ConsumerConfig::new().group_id("g".repeat(32_767));
    long.check().unwrap();
    assert!(long.get_client_id(u64::MAX).len() < 32_700);
    assert_eq!(ConsumerConfig::new().get_client_rack(), None);
    assert_eq!(ConsumerConfig::new().client_rack("a").get_client_rack(), Some("a"));
}

#[test]
fn overlong_identifier_settings_are_rejected() {
    for (key, longest) in [("group.id", 32_767), ("client.id", 32_700), ("client.rack", 32_700)] {
        read(&[("group.id", "g"), (key, &"x".repeat(longest))]).unwrap();
        let rejected = config_error(&[("group.id", "g"), (key, &"x".repeat(longest + 1))]);
        assert!(rejected.ends_with(&format!("expected at most {longest} bytes")), "{rejected}");
    }
}

#[test]
fn unknown_key_is_reported_with_most_similar_known_key() {
    let table = [
        ("auto.offset.rest", "auto.offset.reset"),
        ("max.pool.records", "max.poll.records"),
        ("max.pool.interval.ms", "max.poll.interval.ms"),
        ("max.poll.timeout.ms", "max.poll.interval.ms"),
        ("partition.assignment.strategies", "partition.assignment.strategy"),
        ("value.deserialiser", "value.deserializer"),
        ("bootstrap.server", "bootstrap.servers"),
        ("group_id", "group.id"),
        ("auto.commit.enable", "enable.auto.commit"),
        ("schema.registry.url", ""),
    ];
    let config = read(&table.map(|(unknown, _)| (unknown, "1"))).unwrap();
    let expected = table.map(|(key, nearest)| UnknownKey { key: key.to_owned(), nearest, client: "consumer" });
    assert_eq!(config.unknown_keys(), expected);
    assert!(
        config.unknown_keys()[0]
            .to_string()
            .contains("auto.offset.rest is not a known configuration key for consumers")
    );
    let unlike = config.unknown_keys().last().unwrap().to_string();
    let expected = "schema.registry.url is not a known configuration key for consumers and has no effect; \
                    ConsumerConfig::to_properties lists the valid keys";
    assert_eq!(unlike, expected);
    assert_eq!(config.to_properties(), ConsumerConfig::new().to_properties());
}

#[test]
fn network_settings_are_accepted_and_stored() {
    let kept = [
        ("bootstrap.servers", "a:9092,b:9092"),
        ("receive.buffer.bytes", "65536"),
        ("internal.throw.on.fetch.stable.offset.unsupported", "false"),
        ("ssl.key.password", "secret"),
    ];
    let config = read(&kept).unwrap();
    assert!(config.unknown_keys().is_empty());
    let mut expected = ConsumerConfig::new().to_properties();
    expected.extend(kept.map(|(key, value)| (key, value.to_owned())));
    assert_eq!(config.to_properties(), expected);
    let shown = format!("{config:?}");
    assert!(!shown.contains("secret") && shown.contains("ssl.key.password"), "{shown}");
}

#[test]
fn settings_that_have_no_effect_are_logged() {
    assert_eq!(capture_log(|| read(NON_DEFAULT_VALUES.get(..19).unwrap())?.check()), Vec::<String>::new());
    let lines = capture_log(|| {
        read(&[
            ("send.buffer.bytes", "1"),
            ("metadata.max.age.ms", "1"),
            ("allow.auto.create.topics", "false"),
            ("key.deserializer", "org.apache.kafka.common.serialization.StringDeserializer"),
            ("interceptor.classes", "com.example.Tracing"),
            ("max.pool.records", "1"),
        ])
        .map(drop)
    });
    let expected = [
        "INFO send.buffer.bytes has no effect on a consumer",
        "INFO metadata.max.age.ms has no effect",
        "INFO allow.auto.create.topics has no effect",
        "WARN key.deserializer names Java classes and is ignored; pass the key deserializer to typed::Consumer::new",
        "WARN interceptor.classes names Java classes and is ignored; ",
        "WARN max.pool.records is not a known configuration key for consumers; the nearest is max.poll.records",
    ];
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, expected) in lines.iter().zip(expected) {
        assert!(line.starts_with(expected), "{line}");
    }
}

#[test]
fn idle_timeout_below_max_poll_interval_logs_a_warning() {
    let warnings = |idle, protocol| {
        let config = read(&[("connections.max.idle.ms", idle), ("group.protocol", protocol)]).unwrap();
        capture_log(|| config.check()).len()
    };
    assert_eq!([warnings("299999", "classic"), warnings("299999", "consumer")], [1, 0]);
    assert_eq!([warnings("300000", "classic"), warnings("-1", "classic")], [0, 0]);
}
