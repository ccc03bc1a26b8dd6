//! Listeners: startup, advertised addresses, version negotiation and shutdown.

use std::io::Write;

use thalweg::Broker;
use thalweg::server::{Server, ServerConfig};

use crate::wire::*;

#[test]
fn api_versions_request_with_unsupported_version_gets_the_supported_version_range() {
    let server = serve(ServerConfig::new());
    let mut wire = WireClient::to(&server);
    wire.0.write_all(&with_size_prefix(b"\0\x12\0\x05\0\0\0\x01 not read")).unwrap();
    assert_eq!(wire.read_frame().unwrap()[..], [0, 0, 0, 1, 0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 4]);
    let mut ask = |name| {
        wire.round_trip(
            3,
            &m!(ApiVersionsRequestData { client_software_name: s(name), client_software_version: s("1") }),
        )
    };
    assert_eq!(["apache-kafka-java", "", "-a", "a b"].map(|name| ask(name).error_code), [0, 42, 42, 42]);
    assert_eq!(ask("x").api_keys[0], m!(ApiVersion { api_key: 0, min_version: 0, max_version: 12 }));
}

#[test]
fn each_listener_advertises_its_own_address() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let config = ServerConfig::new()
        .listeners("PLAINTEXT://127.0.0.1:0, outside://127.0.0.1:0")
        .listener_security_protocol_map("OUTSIDE:PLAINTEXT")
        .advertised_listeners("OUTSIDE://edge.example:19092");
    let server = Server::bind(&broker, config).unwrap();
    assert_eq!(server.advertised_addrs(), [server.local_addr().to_string(), "edge.example:19092".into()]);
    for (local, advertised) in server.local_addrs().iter().zip(server.advertised_addrs()) {
        let mut wire = WireClient::connect(local);
        let a = wire.round_trip(13, &m!(MetadataRequestData {})).brokers.remove(0);
        let b = wire.round_trip(0, &m!(FindCoordinatorRequestData { key: s("g") }));
        let c = wire
            .round_trip(4, &m!(FindCoordinatorRequestData { coordinator_keys: vec![s("g")] }))
            .coordinators
            .remove(0);
        let d = wire.round_trip(0, &m!(DescribeClusterRequestData {})).brokers.remove(0);
        for (host, port) in [(a.host, a.port), (b.host, b.port), (c.host, c.port), (d.host, d.port)] {
            assert_eq!(&format!("{host}:{port}"), advertised);
        }
    }
}

#[test]
fn invalid_listener_settings_fail_with_a_hint() {
    let server = serve(ServerConfig::new());
    for (settings, hint) in [
        ("listeners=0.0.0.0:0", "open.to.everyone"),
        ("listeners=PLAINTEXT://:0", "open.to.everyone"),
        ("listeners=0.0.0.0:0 open.to.everyone=true", "advertised.listeners"),
        ("listeners=SSL://127.0.0.1:0", "ssl.certificate.location"),
        ("listeners=SASL_PLAINTEXT://127.0.0.1:0", "credentials.file"),
        ("listeners=TELNET://127.0.0.1:0", "SASL_SSL"),
        ("listeners=9092", "HOST:PORT"),
        ("ssl.client.auth=required", "ssl.ca.location"),
        ("acl.fiel=rules", "acl.file"),
        ("topic.retention.ms=soon", "retention.ms"),
        (&format!("listeners={}", server.bootstrap_servers()), "cannot listen"),
    ] {
        let config = ServerConfig::from_properties(settings.split(' ').filter_map(|pair| pair.split_once('=')));
        let error = config.and_then(|config| Server::bind(server.broker(), config)).unwrap_err();
        assert!(error.to_string().contains(hint), "{settings}: {error}");
    }
}

#[test]
fn dropping_a_test_server_closes_connections_and_deletes_its_directory() {
    let server = thalweg::testing::server().unwrap();
    let (mut wire, path) = (WireClient::to(&server), server.path().to_owned());
    assert_eq!(
        wire.round_trip(7, &crate::administration::create_topic("t", 1, 3, "retention.ms")).topics[0].error_code,
        0
    );
    wire.send(12, &fetch("t", 0));
    drop(server);
    assert_eq!((wire.read_frame(), path.exists()), (None, false));
}
