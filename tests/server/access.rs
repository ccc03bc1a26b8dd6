//! Authentication and authorization. `tests/clients` tests SCRAM with real clients.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use thalweg::server::{ClientAuth, Server, ServerConfig, remove_user, set_password};
use thalweg::testing::TestServer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::administration::{
    alter_config, create_partitions, create_topic, delete_records, describe_configs, metadata, reset_configs,
};
use crate::groups::{commit, delete_offset, join, join_modern};
use crate::records::{fetched, list_offset, produced};
use crate::wire::*;

/// A temporary directory with an ACL file and a credentials file. The users are alice and bob, and each password is the
/// name in capitals.
struct AccessFiles(TempDir);

impl AccessFiles {
    fn new(rules: &str) -> Self {
        let files = AccessFiles(tempfile::tempdir().unwrap());
        ["alice", "bob"].iter().for_each(|user| set_password(files.path("users"), user, &user.to_uppercase()).unwrap());
        fs::write(files.path("rules"), rules).unwrap();
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn with_rules(&self) -> ServerConfig {
        ServerConfig::new()
            .listeners("127.0.0.1:0")
            .acl_file(self.path("rules"))
            .connection_failed_authentication_delay(Duration::ZERO)
    }

    fn with_passwords(&self) -> ServerConfig {
        self.with_rules().credentials_file(self.path("users")).sasl_plain_without_tls(true)
    }

    fn with_tls(&self) -> ServerConfig {
        self.with_rules().ssl_certificate_location(self.path("server.pem")).ssl_key_location(self.path("server.key"))
    }

    /// Creates a self-signed certificate and its key. Returns `false` if `openssl` is not installed.
    fn create_certificate(&self, file: &str, name: &str) -> bool {
        let arguments = format!(
            "req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=test/CN={name} \
             -addext subjectAltName=DNS:localhost -keyout {file}.key -out {file}.pem"
        );
        let output = Command::new("openssl").args(arguments.split(' ')).current_dir(self.0.path()).output();
        output
            .inspect(|output| assert!(output.status.success(), "{output:?}"))
            .inspect_err(|_| println!("skip: no openssl"))
            .is_ok()
    }

    fn connect(
        &self,
        server: &TestServer,
        certificate: Option<&str>,
    ) -> WireClient<StreamOwned<ClientConnection, TcpStream>> {
        let read = |file: &str| CertificateDer::from_pem_file(self.path(&format!("{file}.pem"))).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(read("server")).unwrap();
        #[allow(deprecated, reason = "only one crypto provider is compiled in")]
        let config = ClientConfig::builder().with_root_certificates(roots);
        let config = match certificate {
            Some(file) => {
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{file}.key"))).unwrap();
                config.with_client_auth_cert(vec![read(file)], key).unwrap()
            }
            None => config.with_no_client_auth(),
        };
        let connection = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        WireClient(StreamOwned::new(connection, WireClient::to(server).0))
    }
}

fn sasl_authenticate(wire: &mut WireClient<impl Read + Write>, message: &str) -> k::SaslAuthenticateResponseData {
    wire.round_trip(2, &m!(SaslAuthenticateRequestData { auth_bytes: message.to_owned().into() }))
}

fn log_in(wire: &mut WireClient<impl Read + Write>, message: &str) -> Code {
    match wire.round_trip(1, &m!(SaslHandshakeRequestData { mechanism: s("PLAIN") })).error_code {
        0 => sasl_authenticate(wire, message).error_code.into(),
        code => code.into(),
    }
}

fn connect_as(server: &TestServer, user: &str) -> WireClient {
    let mut wire = WireClient::to(server);
    assert_eq!(log_in(&mut wire, &format!("\0{user}\0{}", user.to_uppercase())), Code::None);
    wire
}

fn is_served(wire: &mut WireClient<impl Read + Write>) -> bool {
    wire.send(1, &m!(MetadataRequestData {}));
    wire.read_frame().is_some()
}

fn topics(wire: &mut WireClient<impl Read + Write>) -> Vec<String> {
    wire.round_trip(1, &m!(MetadataRequestData {}))
        .topics
        .into_iter()
        .map(|topic| topic.name.unwrap().to_string())
        .collect()
}

#[test]
fn sasl_plain_accepts_only_the_correct_password() {
    let files = AccessFiles::new("");
    let server = serve(files.with_passwords());
    assert!(!is_served(&mut WireClient::to(&server)) && is_served(&mut connect_as(&server, "alice")));
    for message in ["\0alice\0BOB", "\0alice\0", "\0alice\0ALICE\0", "\0eve\0EVE", "bob\0alice\0ALICE", ""] {
        let mut wire = WireClient::to(&server);
        assert_eq!(
            (log_in(&mut wire, message), wire.read_frame()),
            (Code::SaslAuthenticationFailed, None),
            "{message:?}"
        );
    }
    assert_eq!(
        Code::from(sasl_authenticate(&mut WireClient::to(&server), "\0alice\0ALICE").error_code),
        Code::IllegalSaslState
    );
    assert_eq!(log_in(&mut connect_as(&server, "alice"), "\0bob\0BOB"), Code::SaslAuthenticationFailed);
    let strict = serve(files.with_passwords().sasl_plain_without_tls(false));
    assert_eq!(log_in(&mut WireClient::to(&strict), "\0alice\0ALICE"), Code::UnsupportedSaslMechanism);
}

#[test]
fn sasl_handshake_version_0_is_followed_by_bare_tokens() {
    let files = AccessFiles::new("allow alice all topic t");
    let server = serve(files.with_passwords());
    let exchange = |wire: &mut WireClient, token: &str| {
        wire.0.write_all(&with_size_prefix(token.as_bytes())).unwrap();
        wire.read_frame()
    };
    let begin = |mechanism| {
        let mut wire = WireClient::to(&server);
        assert_eq!(wire.round_trip(0, &m!(SaslHandshakeRequestData { mechanism: s(mechanism) })).error_code, 0);
        wire
    };
    let mut alice = begin("PLAIN");
    assert_eq!(exchange(&mut alice, "\0alice\0ALICE"), Some(Bytes::new()));
    assert_eq!(topics(&mut alice), ["t"]);
    assert_eq!(exchange(&mut begin("PLAIN"), "\0alice\0BOB"), None);
    assert!(!is_served(&mut begin("PLAIN")));

    let mut scram = begin("SCRAM-SHA-256");
    assert!(exchange(&mut scram, "n,,n=alice,r=abc").unwrap().starts_with(b"r=abc"));
    assert!(!is_served(&mut scram));
}

#[test]
fn scram_rejects_a_wrong_proof_without_revealing_which_users_exist() {
    let files = AccessFiles::new("");
    let server = serve(files.with_passwords());
    let [known, unknown, again] = ["alice", "eve", "eve"].map(|user| {
        let mut wire = WireClient::to(&server);
        wire.round_trip(1, &m!(SaslHandshakeRequestData { mechanism: s("SCRAM-SHA-256") }));
        let challenge = sasl_authenticate(&mut wire, &format!("n,,n={user},r=abc")).auth_bytes;
        let (nonce, salt) = str::from_utf8(&challenge).unwrap().split_once(',').unwrap();
        let response = sasl_authenticate(&mut wire, &format!("c=biws,{nonce},p={}=", "A".repeat(43)));
        assert_eq!((response.error_code.into(), wire.read_frame()), (Code::SaslAuthenticationFailed, None));
        salt.to_owned()
    });
    assert!(known.len() == unknown.len() && unknown == again);
}

#[test]
fn server_closes_connections_that_exceed_authentication_limits() {
    let (files, soon) = (AccessFiles::new(""), Duration::from_millis(100));
    let short_timeout = serve(files.with_passwords().authentication_timeout(soon));
    let mut talker = WireClient::to(&short_timeout);
    eventually(|| {
        talker.send(0, &m!(ApiVersionsRequestData {}));
        talker.read_frame().is_none()
    });
    let server = serve(files.with_passwords().authentication_timeout(2 * TEST_TIMEOUT).connections_max_reauth(soon));
    let mut large = WireClient::to(&server);
    large.0.write_all(&100_000_u32.to_be_bytes()).unwrap();
    assert_eq!(large.read_frame(), None);
    let mut alice = connect_as(&server, "alice");
    assert_eq!(log_in(&mut alice, "\0alice\0ALICE"), Code::None);
    eventually(|| !is_served(&mut alice));
}

#[test]
fn reloaded_users_and_acls_apply_to_open_connections() {
    let files = AccessFiles::new("allow * all topic *");
    let server = serve(files.with_passwords());
    let [mut alice, mut bob] = ["alice", "bob"].map(|user| connect_as(&server, user));
    assert_eq!(topics(&mut alice), ["t"]);
    assert!(remove_user(files.path("users"), "bob").unwrap());
    fs::write(files.path("rules"), "# nothing").unwrap();
    eventually(|| topics(&mut alice).is_empty() && !is_served(&mut bob));
    set_password(files.path("users"), "alice", "another").unwrap();
    eventually(|| !is_served(&mut alice));
}

#[test]
fn server_bind_rejects_invalid_or_insecure_access_control_files() {
    let (files, server) = (AccessFiles::new(""), serve(ServerConfig::new()));
    let bind_error = |file: &Path| {
        let error = Server::bind(server.broker(), files.with_passwords()).unwrap_err();
        assert_eq!(error.file(), Some(file));
        error.to_string()
    };
    let unused =
        Server::bind(server.broker(), files.with_passwords().listeners("PLAINTEXT://127.0.0.1:0")).unwrap_err();
    assert!(unused.to_string().contains("at least one SASL listener"), "{unused}");
    for line in [
        "deny bob read topic",
        "deny bob raed topic t",
        "deny bob,eve all cluster",
        "deny bob read topic *x",
        "deny bob read topic a/b",
        "deny bob\u{200b} all cluster",
        "deny \"bob",
        "deny \"bo*\" all cluster",
        "deny User:\"bob\" all cluster",
        "deny bob read* topic t",
    ] {
        fs::write(files.path("rules"), format!("# first\n{line}")).unwrap();
        assert!(bind_error(&files.path("rules")).contains("line 2"), "{line}");
    }
    #[cfg(unix)]
    for mode in [0o640, 0o604] {
        fs::set_permissions(files.path("users"), std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        assert!(bind_error(&files.path("users")).contains("chmod 600"));
    }
}

#[test]
fn deny_rule_wins_and_trailing_star_matches_a_prefix() {
    let files = AccessFiles::new(
        "\u{feff}allow User:alice read topic a*  # hers\r\ndeny * all topic \"ax\"\r\nallow * write topic t\r\n",
    );
    let server = serve(files.with_passwords());
    ["a", "ab", "ax", "ba"]
        .iter()
        .for_each(|name| drop(server.broker().create_topic(name, 1, Default::default()).unwrap()));
    assert_eq!(topics(&mut connect_as(&server, "alice")), ["a", "ab", "t"]);
    assert_eq!(topics(&mut connect_as(&server, "bob")), ["t"]);
}

fn all_acls() -> k::DescribeAclsRequestData {
    m!(DescribeAclsRequestData {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        resource_name_filter: None,
        principal_filter: None,
        host_filter: None
    })
}

#[test]
fn describe_acls_lists_the_rules_that_match_its_filter() {
    let response = WireClient::to(&serve(ServerConfig::new())).round_trip(1, &all_acls());
    assert_eq!(Code::from(response.error_code), Code::SecurityDisabled);

    let files = AccessFiles::new(
        "allow * describe cluster\nallow alice read,write topic a*\ndeny bob all topic *\nallow bob read group ab\n\
         allow alice read topic a*\nallow app* write transactional-id x",
    );
    let server = serve(files.with_rules());
    let listed = |filter: k::DescribeAclsRequestData| {
        let mut lines = Vec::new();
        for resource in WireClient::to(&server).round_trip(3, &filter).resources {
            let name = format!("{} {} {}", resource.resource_type, resource.resource_name, resource.pattern_type);
            let acls = resource.acls.iter();
            lines
                .extend(acls.map(|acl| format!("{name}: {} {} {}", acl.principal, acl.operation, acl.permission_type)));
        }
        lines
    };
    let all = [
        "2 * 3: User:bob 2 2",
        "2 a 4: User:alice 3 3",
        "2 a 4: User:alice 4 3",
        "3 ab 3: User:bob 3 3",
        "4 kafka-cluster 3: User:* 8 3",
        "5 x 3: User:app* 4 3",
    ];
    assert_eq!(listed(all_acls()), all);
    type Filter = k::DescribeAclsRequestData;
    let named = Filter { resource_name_filter: Some(s("ab")), ..all_acls() };
    assert_eq!(listed(named.clone()), all[3..4]);
    assert_eq!(listed(Filter { pattern_type_filter: 2, resource_type_filter: 2, ..named }), all[..3]);
    assert_eq!(listed(Filter { pattern_type_filter: 4, operation: 4, ..all_acls() }), all[2..3]);
    assert_eq!(listed(Filter { principal_filter: Some(s("User:bob")), permission_type: 3, ..all_acls() }), all[3..4]);
    assert!(listed(Filter { host_filter: Some(s("10.0.0.1")), ..all_acls() }).is_empty());
}

#[test]
fn every_api_requires_its_acl_permission() {
    type SendRequest = fn(&mut WireClient, KafkaUuid) -> i16;
    let calls: &[(&str, SendRequest)] = &[
        ("write topic t", |wire, _| produced(wire.round_trip(9, &produce("t", &Bytes::new()))).error_code),
        ("write topic *", |wire, _| wire.round_trip(4, &m!(InitProducerIdRequestData {})).error_code),
        ("read topic t", |wire, _| fetched(wire.round_trip(12, &fetch("t", 9))).error_code),
        ("read topic t", |wire, id| {
            let mut request = fetch("", 9);
            request.topics[0].topic_id = id;
            fetched(wire.round_trip(13, &request)).error_code
        }),
        ("describe topic t", |wire, _| wire.round_trip(8, &list_offset("t", -1)).topics[0].partitions[0].error_code),
        ("describe topic t", |wire, _| wire.round_trip(13, &metadata("t")).topics[0].error_code),
        ("describe topic t", |wire, _| {
            let topics = vec![m!(OffsetForLeaderTopic { topic: s("t"), partitions: vec![Default::default()] })];
            wire.round_trip(4, &m!(OffsetForLeaderEpochRequestData { topics })).topics[0].partitions[0].error_code
        }),
        ("describe topic t", |wire, _| {
            let topics = vec![m!(describe_topic_partitions_request::TopicRequest { name: s("t") })];
            wire.round_trip(0, &m!(DescribeTopicPartitionsRequestData { topics })).topics[0].error_code
        }),
        ("describe topic t", |wire, _| {
            let topics = Some(vec![m!(OffsetFetchRequestTopic { name: s("t"), partition_indexes: vec![0] })]);
            wire.round_trip(7, &m!(OffsetFetchRequestData { group_id: s("g"), topics })).topics[0].partitions[0]
                .error_code
        }),
        ("delete topic t", |wire, topic_id| {
            let topics = vec![m!(DeleteTopicState { topic_id })];
            wire.round_trip(6, &m!(DeleteTopicsRequestData { topics })).responses[0].error_code
        }),
        ("describe group g", |wire, _| wire.round_trip(3, &m!(FindCoordinatorRequestData { key: s("g") })).error_code),
        ("describe cluster", |wire, _| wire.round_trip(0, &m!(ListPartitionReassignmentsRequestData {})).error_code),
        ("create topic u", |wire, _| wire.round_trip(13, &metadata("u")).topics[0].error_code),
        ("create topic u", |wire, _| wire.round_trip(7, &create_topic("u", 1, 1, "retention.ms")).topics[0].error_code),
        ("alter topic t", |wire, _| wire.round_trip(3, &create_partitions("t", 3)).results[0].error_code),
        ("delete topic t", |wire, _| wire.round_trip(2, &delete_records("t", 0)).topics[0].partitions[0].error_code),
        ("delete topic t", |wire, _| {
            wire.round_trip(5, &m!(DeleteTopicsRequestData { topic_names: vec![s("t")] })).responses[0].error_code
        }),
        ("describe-configs topic t", |wire, _| wire.round_trip(4, &describe_configs(2, "t")).results[0].error_code),
        ("alter-configs topic t", |wire, _| {
            wire.round_trip(1, &alter_config("t", 0, "retention.ms", "1")).responses[0].error_code
        }),
        ("alter-configs topic t", |wire, _| wire.round_trip(2, &reset_configs("t")).responses[0].error_code),
        ("read group g", |wire, _| wire.round_trip(9, &join("g")).error_code),
        ("read group g", |wire, _| wire.round_trip(5, &m!(SyncGroupRequestData { group_id: s("g") })).error_code),
        ("read group g", |wire, _| wire.round_trip(4, &m!(HeartbeatRequestData { group_id: s("g") })).error_code),
        ("read group g", |wire, _| wire.round_trip(5, &m!(LeaveGroupRequestData { group_id: s("g") })).error_code),
        ("read group g", |wire, _| wire.round_trip(1, &join_modern("g")).error_code),
        ("describe topic t", |wire, _| wire.round_trip(1, &join_modern("g")).error_code),
        ("read group g", |wire, _| wire.round_trip(9, &commit("g", "t", 0)).topics[0].partitions[0].error_code),
        ("read topic t", |wire, _| wire.round_trip(9, &commit("g", "t", 0)).topics[0].partitions[0].error_code),
        ("describe group g", |wire, _| wire.round_trip(7, &m!(OffsetFetchRequestData { group_id: s("g") })).error_code),
        ("describe group g", |wire, _| {
            wire.round_trip(0, &m!(DescribeGroupsRequestData { groups: vec![s("g")] })).groups[0].error_code
        }),
        ("describe group g", |wire, _| {
            wire.round_trip(0, &m!(ConsumerGroupDescribeRequestData { group_ids: vec![s("g")] })).groups[0].error_code
        }),
        ("delete group g", |wire, _| wire.round_trip(0, &delete_offset("g", "t")).error_code),
        ("delete group g", |wire, _| {
            wire.round_trip(2, &m!(DeleteGroupsRequestData { groups_names: vec![s("g")] })).results[0].error_code
        }),
        ("describe cluster", |wire, _| wire.round_trip(4, &m!(DescribeLogDirsRequestData {})).error_code),
        ("describe cluster", |wire, _| wire.round_trip(3, &all_acls()).error_code),
        ("describe-configs cluster", |wire, _| wire.round_trip(4, &describe_configs(4, "")).results[0].error_code),
        ("describe-configs cluster", |wire, _| wire.round_trip(1, &m!(ListConfigResourcesRequestData {})).error_code),
    ];
    let files = AccessFiles::new("");
    for (number, (permission, ask)) in calls.iter().enumerate() {
        let rules = format!("allow * all topic *\nallow * all group *\nallow * all cluster\ndeny bob {permission}");
        fs::write(files.path("rules"), rules).unwrap();
        let server = serve(files.with_passwords());
        let id = topic_id(server.broker(), "t");
        let denied = ["bob", "alice"].map(|user| (29..=31).contains(&ask(&mut connect_as(&server, user), id)));
        assert_eq!(denied, [true, false], "call {number}: {permission}");
    }
}

#[test]
fn trusted_client_certificate_determines_the_principal() {
    let files = AccessFiles::new("allow alice all topic t");
    if ![("server", "server"), ("alice", "alice"), ("forged", "alice")]
        .iter()
        .all(|(file, name)| files.create_certificate(file, name))
    {
        return;
    }
    let config = files.with_tls().ssl_ca_location(files.path("alice.pem"));
    let server = serve(config.clone().ssl_client_auth(ClientAuth::Required));
    let (mut alice, batch) = (files.connect(&server, Some("alice")), batch(&[1; 500_000]));
    alice.round_trip(9, &produce("t", &batch));
    assert!(fetched(alice.round_trip(12, &fetch("t", 0))).records == Some(batch));
    assert!(!is_served(&mut files.connect(&server, None)) && !is_served(&mut files.connect(&server, Some("forged"))));
    let lenient = config.ssl_client_auth(ClientAuth::Requested);
    assert!(topics(&mut files.connect(&serve(lenient.clone()), None)).is_empty());

    // None of these can bind without an advertised address, so the error shows whether it passed the security check.
    let both = files.with_tls().credentials_file(files.path("users"));
    let is_enough = [files.with_tls(), files.with_passwords(), lenient, both.clone()].map(|config| {
        !Server::bind(server.broker(), config.listeners("0.0.0.0:0"))
            .unwrap_err()
            .to_string()
            .contains("open.to.everyone")
    });
    assert_eq!(is_enough, [false, false, false, true]);
    assert_eq!(log_in(&mut files.connect(&serve(both), None), "\0bob\0BOB"), Code::None);

    files.create_certificate("server", "renewed");
    eventually(|| is_served(&mut files.connect(&server, Some("alice"))));
}

#[test]
fn list_groups_requires_describe_on_the_group_or_the_cluster() {
    let files = AccessFiles::new(
        "allow alice all cluster\nallow alice all topic t\nallow alice all group *\nallow bob describe group g",
    );
    let server = serve(files.with_passwords());
    let [mut alice, mut bob] = ["alice", "bob"].map(|user| connect_as(&server, user));
    ["g", "h"].iter().for_each(|group| drop(alice.round_trip(9, &commit(group, "t", 0))));
    let listed = |wire: &mut WireClient| -> Vec<_> {
        wire.round_trip(5, &m!(ListGroupsRequestData {})).groups.into_iter().map(|group| group.group_id).collect()
    };
    assert_eq!((listed(&mut alice).len(), listed(&mut bob)), (2, vec![s("g")]));
}

#[test]
fn waiting_requests_fail_after_their_permission_or_user_is_removed() {
    let files = AccessFiles::new("allow * all topic *\nallow * all group *");
    let server = serve(files.with_passwords());
    let [mut reader, mut leader, mut joiner, mut bob] =
        ["alice", "alice", "alice", "bob"].map(|user| connect_as(&server, user));
    [&mut reader, &mut bob].into_iter().for_each(|wire| wire.send(12, &fetch("t", 0)));
    leader.round_trip(3, &join("g"));
    joiner.send(3, &join("g")); // blocks until the leader rejoins
    eventually(|| {
        leader.round_trip(0, &m!(DescribeGroupsRequestData { groups: vec![s("g")] })).groups[0].members.len() == 2
    });
    remove_user(files.path("users"), "bob").unwrap();
    fs::write(files.path("rules"), "allow admin all group *").unwrap();
    assert_eq!(bob.read_frame(), None);
    eventually(|| topics(&mut leader).is_empty());

    let partition = server.broker().partition(&thalweg::TopicPartition::new("t", 0)).unwrap();
    partition.append_batch(&batch(b"secret"), thalweg::Acks::All).unwrap();
    let response = fetched(reader.receive::<k::FetchRequestData>(12));
    assert_eq!((response.error_code.into(), response.records), (Code::TopicAuthorizationFailed, Some(Bytes::new())));
    server.broker().remove_group_members("g", None).unwrap();
    assert_eq!(Code::from(joiner.receive::<k::JoinGroupRequestData>(3).error_code), Code::GroupAuthorizationFailed);
}

#[test]
fn removing_a_certificate_authority_disconnects_its_clients() {
    let files =
        AccessFiles::new("allow \"a\"* all topic t\nallow \"*.edge,1\" all topic *\ndeny \"*.edge,1\" all topic t");
    let names = [("server", "server"), ("alice", "alice"), ("edge", "*.edge,1")];
    if !names.iter().all(|(file, name)| files.create_certificate(file, name)) {
        return;
    }
    let [alice, edge] = ["alice.pem", "edge.pem"].map(|file| fs::read(files.path(file)).unwrap());
    fs::write(files.path("authorities"), [&alice[..], &edge].concat()).unwrap();
    let server =
        serve(files.with_tls().ssl_ca_location(files.path("authorities")).ssl_client_auth(ClientAuth::Required));
    server.broker().create_topic("u", 1, Default::default()).unwrap();
    let [mut kept, mut revoked] = ["alice", "edge"].map(|file| files.connect(&server, Some(file)));
    assert_eq!([topics(&mut kept), topics(&mut revoked)], [["t"], ["u"]]);
    fs::write(files.path("authorities"), alice).unwrap();
    assert_eq!(revoked.read_frame(), None);
    assert!(is_served(&mut kept));
}

#[test]
#[cfg(unix)]
fn concurrent_user_changes_all_apply_and_leave_no_temporary_file() {
    let dir = tempfile::tempdir().unwrap();
    let (file, users) = (&dir.path().join("users"), ["a", "b", "c", "d"]);
    assert!(!remove_user(file, "a").unwrap() && !file.exists());
    std::thread::scope(|scope| {
        for user in users {
            scope.spawn(move || set_password(file, user, "secret").unwrap());
        }
    });
    assert_eq!(users.map(|user| remove_user(file, user).unwrap()), [true; 4]);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}
