//! Compatibility of the server with directories written by commits 3c85d3d and 58814e4d. The `HOW.md` of each in
//! `tests/fixtures` describes them.

#[path = "../released/archive.rs"]
mod archive;

use thalweg::Broker;
use thalweg::server::{ClientAuth, Server, ServerConfig};

use self::archive::Archive;
use crate::wire::*;

fn setting(wire: &mut WireClient, group: &str, key: &str) -> String {
    let configuration_keys = Some(vec![s(key)]);
    let group = m!(DescribeConfigsResource { resource_type: 32, resource_name: s(group), configuration_keys });
    let found = wire.round_trip(4, &m!(DescribeConfigsRequestData { resources: vec![group] })).results.remove(0);
    found.configs[0].value.as_ref().unwrap().to_string()
}

#[test]
fn share_group_settings_stored_by_earlier_release_still_apply() {
    for name in ["closed", "killed"] {
        let dir = Archive { commit: "3c85d3d", name }.data();
        let broker = Broker::open(dir.path()).unwrap();
        let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
        let mut wire = WireClient::connect(server.local_addr());
        for (group, key, value) in [
            ("configured", "share.auto.offset.reset", "latest"),
            ("configured", "share.delivery.count.limit", "7"),
            ("configured", "share.session.timeout.ms", "50000"),
            ("configured", "errors.deadletterqueue.topic.name", "failed-events"),
            ("mixed", "share.delivery.count.limit", "9"),
            ("mixed", "errors.deadletterqueue.topic.name", "dlq.mixed"),
        ] {
            assert_eq!(setting(&mut wire, group, key), value, "{name}: {group}, {key}");
        }
    }
}

#[test]
fn topic_of_earlier_release_describes_only_changed_values_as_set() {
    let dir = Archive { commit: "3c85d3d", name: "closed" }.data();
    let broker = Broker::open(dir.path()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let (mut wire, defaults) = (WireClient::connect(server.local_addr()), thalweg::TopicConfig::new().to_properties());
    let mut count = 0;
    for topic in broker.topics().iter().filter(|topic| !topic.name().starts_with("__")) {
        let changed = topic.config().to_properties().into_iter().filter(|setting| !defaults.contains(setting));
        let mut changed: Vec<_> = changed.map(|(key, value)| format!("{key}={value}")).collect();
        let mut set = crate::configs::set_for_topic(&mut wire, topic.name());
        changed.sort();
        set.sort();
        assert_eq!(set, changed);
        count += set.len();
    }
    assert_ne!(count, 0);
}

/// `tests/released` checks keys one at a time, but these are valid only together.
#[test]
fn tls_and_topic_default_config_keys_of_earlier_release_are_still_accepted() {
    for (name, auth) in [("requested", ClientAuth::Requested), ("required", ClientAuth::Required)] {
        let files = [("ssl.certificate.location", "a"), ("ssl.key.location", "b"), ("ssl.ca.location", "c")];
        let properties = files.into_iter().chain([("ssl.client.auth", name), ("topic.retention.ms", "-1")]);
        let expected = ServerConfig::new().ssl_certificate_location("a").ssl_key_location("b").ssl_ca_location("c");
        let expected = expected.ssl_client_auth(auth).topic_defaults(thalweg::TopicConfig::new().retention(None));
        assert_eq!(ServerConfig::from_properties(properties).unwrap(), expected);
    }
}

#[test]
fn stored_queue_settings_and_explicit_topic_settings_are_still_described() {
    for name in ["closed", "killed", "power_cut"] {
        let dir = Archive { commit: "58814e4d", name }.data();
        let broker = Broker::open(dir.path()).unwrap();
        let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
        let mut wire = WireClient::connect(server.local_addr());
        assert_eq!(setting(&mut wire, "states", "share.delivery.count.limit"), "7", "{name}");
        assert_eq!(setting(&mut wire, "states", "errors.deadletterqueue.topic.name"), "dlq.states", "{name}");
        let mut set = crate::configs::set_for_topic(&mut wire, "events");
        set.sort();
        assert_eq!(set, ["max.message.bytes=1048588", "retention.ms=-1"], "{name}");
    }
}
