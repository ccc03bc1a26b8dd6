//! The settings of topics and of the broker, as clients set and describe them.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, TopicConfig};

use crate::administration::{alter_config, create_partitions, describe_configs, metadata, reset_configs};
use crate::wire::*;

fn create_with(topic: &str, replication_factor: i16, settings: &[(&str, &str)]) -> k::CreateTopicsRequestData {
    let configs = settings.iter().map(|(key, value)| m!(CreatableTopicConfig { name: s(key), value: Some(s(value)) }));
    let topic =
        m!(CreatableTopic { name: s(topic), num_partitions: 1, replication_factor, configs: configs.collect() });
    m!(CreateTopicsRequestData { topics: vec![topic] })
}

#[test]
fn any_replication_factor_accepts_a_production_topic_definition() {
    for is_lenient in [true, false] {
        let server = serve(ServerConfig::new().any_replication_factor(is_lenient));
        let mut wire = WireClient::to(&server);
        let unless_lenient = |code| if is_lenient { Code::None } else { code };
        for (key, value, expected) in [
            ("min.insync.replicas", "2", unless_lenient(Code::InvalidConfig)),
            ("remote.storage.enable", "true", unless_lenient(Code::InvalidConfig)),
            ("min.insync.replicas", "0", Code::InvalidConfig),
        ] {
            let created = wire.round_trip(7, &create_with(&format!("{key}-{value}"), -1, &[(key, value)]));
            let altered = wire.round_trip(1, &alter_config("t", 0, key, value));
            let codes = [created.topics[0].error_code, altered.responses[0].error_code];
            assert_eq!(codes.map(Code::from), [expected; 2], "{key}={value}");
        }
        assert_eq!(crate::records::produced(wire.round_trip(9, &produce("t", &batch(b"a")))).error_code, 0);

        let rejected = Code::InvalidReplicaAssignment;
        for (broker_ids, expected) in
            [(vec![1, 1], rejected), (vec![], rejected), (vec![1, 2, 3], unless_lenient(rejected))]
        {
            let (mut create, mut grow) = (create_with("assigned", -1, &[]), create_partitions("t", 3));
            create.topics[0].num_partitions = -1;
            create.topics[0].assignments = vec![m!(CreatableReplicaAssignment { broker_ids: broker_ids.clone() })];
            grow.topics[0].assignments = Some(vec![m!(CreatePartitionsAssignment { broker_ids })]);
            let codes =
                [wire.round_trip(7, &create).topics[0].error_code, wire.round_trip(3, &grow).results[0].error_code];
            assert_eq!(codes.map(Code::from), [expected; 2]);
        }
    }
}

/// Returns the value and the source of each setting.
fn described(wire: &mut WireClient, resource_type: i8, name: &str) -> BTreeMap<String, (String, i8)> {
    let entries = wire.round_trip(4, &describe_configs(resource_type, name)).results.remove(0).configs.into_iter();
    entries.map(|entry| (entry.name.to_string(), (entry.value.unwrap().to_string(), entry.config_source))).collect()
}

#[test]
fn broker_describes_topic_defaults_under_kafkas_keys() {
    for (retention, millis, hours) in [(Some(Duration::from_secs(5400)), "5400000", "2"), (None, "-1", "-1")] {
        let defaults = TopicConfig::new().retention(retention).max_message_bytes(7000);
        let server = serve(ServerConfig::new().topic_defaults(defaults));
        let settings = described(&mut WireClient::to(&server), 4, "0");
        for (key, value, source) in [
            ("log.retention.ms", millis, 4),
            ("log.retention.hours", hours, 4),
            ("message.max.bytes", "7000", 4),
            ("log.cleanup.policy", "delete", 5),
            ("log.roll.hours", "168", 5),
            ("min.insync.replicas", "1", 5),
            ("delete.topic.enable", "true", 5),
            ("transaction.max.timeout.ms", "900000", 5),
        ] {
            assert_eq!(settings[key], (value.to_owned(), source), "{key}");
        }
        assert!(std::path::Path::new(&settings["log.dirs"].0).join("t.topic").exists());
    }
}

/// Returns the settings that are described as set for `topic`, as `key=value`.
pub(crate) fn set_for_topic(wire: &mut WireClient, topic: &str) -> Vec<String> {
    let set = described(wire, 2, topic).into_iter().filter(|(_, (_, source))| *source == 1);
    set.map(|(key, (value, _))| format!("{key}={value}")).collect()
}

#[test]
fn explicit_settings_survive_changes_and_restarts() {
    let given = [
        ("cleanup.policy", "delete"),
        ("message.format.version", "a=b %41\ncrc32=\u{e9}"),
        ("min.insync.replicas", "2"),
        ("retention.ms", "604800000"),
        ("segment.index.bytes", "1048576"),
    ];
    let all = given.map(|(key, value)| format!("{key}={value}"));
    let dir = tempfile::tempdir().unwrap();
    let after_restart = |check: &dyn Fn(&mut WireClient)| {
        let broker = Broker::open(dir.path()).unwrap();
        let config = ServerConfig::new().listeners("127.0.0.1:0").any_replication_factor(true);
        let server = Server::bind(&broker, config).unwrap();
        check(&mut WireClient::connect(server.local_addr()));
    };
    after_restart(&|wire| assert_eq!(wire.round_trip(7, &create_with("t", 3, &given)).topics[0].error_code, 0));
    // Released versions parse every line with `=` as a setting, and would reject some of these.
    let file = std::fs::read_to_string(dir.path().join("t.topic")).unwrap();
    assert!(!file.lines().any(|line| line.contains("min.insync.replicas") && line.contains('=')), "{file}");
    after_restart(&|wire| {
        assert_eq!(set_for_topic(wire, "t"), all);
        wire.round_trip(1, &alter_config("t", 1, "cleanup.policy", ""));
        wire.round_trip(1, &alter_config("t", 1, "segment.index.bytes", ""));
        wire.round_trip(3, &create_partitions("t", 2));
    });
    after_restart(&|wire| {
        assert_eq!(set_for_topic(wire, "t"), all[1..4]);
        let too_long = alter_config("t", 0, "message.format.version", &"x".repeat(40_000));
        assert_eq!(Code::from(wire.round_trip(1, &too_long).responses[0].error_code), Code::InvalidConfig);
        wire.round_trip(2, &reset_configs("t"));
    });
    after_restart(&|wire| assert!(set_for_topic(wire, "t").is_empty()));
}

#[test]
fn server_defaults_are_not_described_as_set_for_a_topic() {
    let server = serve(ServerConfig::new().topic_defaults(TopicConfig::new().max_message_bytes(7000)));
    let wire = &mut WireClient::to(&server);
    wire.round_trip(13, &metadata("automatic"));
    wire.round_trip(7, &create_with("plain", 1, &[]));
    wire.round_trip(7, &create_with("explicit", 1, &[("max.message.bytes", "7000")]));
    let sources = ["automatic", "plain", "explicit"].map(|topic| described(wire, 2, topic)["max.message.bytes"].1);
    assert_eq!(sources, [4, 4, 1]);
    assert_eq!(set_for_topic(wire, "t"), ["max.message.bytes=1048588"]);
}

#[test]
#[cfg(all(unix, not(thalweg_portable)))]
fn explicit_settings_pass_through_the_local_socket() {
    let server = serve(ServerConfig::new());
    let (connection, wire) = (Broker::connect(server.path()).unwrap(), &mut WireClient::to(&server));
    let config = TopicConfig::from_properties([("file.delete.delay.ms", "5")]).unwrap().retention_bytes(None);
    connection.create_topic("u", 1, config).unwrap();
    assert_eq!(set_for_topic(wire, "u"), ["file.delete.delay.ms=5", "retention.bytes=-1"]);
    let config = connection.topic("u").unwrap().config().clone().without_property("retention.bytes");
    connection.alter_topic("u", config.preallocate(false)).unwrap();
    assert_eq!(set_for_topic(wire, "u"), ["file.delete.delay.ms=5", "preallocate=false"]);
}
