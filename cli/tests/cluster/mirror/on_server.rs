//! Tests of the mirror with thalweg's own server as the cluster, which starts quickly.

use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use thalweg::kafka::{Mirror, MirrorConfig};
use thalweg::server::{Server, ServerConfig, set_password};
use thalweg::testing::{TestServer, server, server_with};
use thalweg::{
    Acks, Broker, BrokerConfig, ErrorKind, IsolationLevel, ProducerConfig, ProducerRecord, StoreFullPolicy,
    TopicConfig, TopicPartition,
};

use crate::kafka::relay::{DropDirection, Relay};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Opens a local broker with a single-partition topic `t`.
fn local_with(config: BrokerConfig, topic: TopicConfig) -> (TempDir, Broker) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open_with(dir.path(), config.store_reserve_bytes(0)).unwrap();
    broker.create_topic("t", 1, topic).unwrap();
    (dir, broker)
}

fn local() -> (TempDir, Broker) {
    local_with(BrokerConfig::new(), TopicConfig::new())
}

fn first_partition(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, 0)
}

fn send_values(broker: &Broker, topic: &str, values: &[&str]) {
    let records = values.iter().map(|value| ProducerRecord::new(topic, *value));
    broker.producer(ProducerConfig::new()).unwrap().send_all(records).unwrap().wait().unwrap();
}

fn send_with_timestamp(broker: &Broker, topic: &str, value: &str, time: i64) {
    let record = ProducerRecord::new(topic, value).timestamp(time);
    broker.producer(ProducerConfig::new()).unwrap().send(record).unwrap().wait().unwrap();
}

/// Returns the committed values in partition 0 of a topic, or nothing if the topic does not exist.
fn values(broker: &Broker, topic: &str) -> Vec<String> {
    let Ok(partition) = broker.partition(&first_partition(topic)) else { return Vec::new() };
    let options = thalweg::fetch::FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
    let (mut offset, mut found) = (partition.log_start().unwrap(), Vec::new());
    while offset < partition.last_stable_offset().unwrap() {
        let records = partition.fetch(offset, &options).unwrap().decode(true).unwrap();
        found.extend(records.iter().map(|record| String::from_utf8(record.value().unwrap().to_vec()).unwrap()));
        offset = records.next_offset();
    }
    found
}

fn config_for(cluster: &TestServer) -> MirrorConfig {
    MirrorConfig::new(cluster.bootstrap_servers()).max_attempts(1).property("compression.type", "none")
}

fn run_mirror_once(broker: &Broker, config: MirrorConfig) -> Mirror {
    let mirror = broker.mirror(config).unwrap();
    mirror.run_once().unwrap();
    mirror
}

#[track_caller]
pub(super) fn eventually(mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + Duration::from_secs(90);
    while !condition() {
        assert!(Instant::now() < until, "timed out waiting for the condition");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Runs a mirror for the duration of `work`, and returns the run's result. `work` gets a function that reports whether
/// the run has ended.
pub(super) fn with_running_mirror(mirror: &Mirror, work: impl FnOnce(&dyn Fn() -> bool)) -> thalweg::Result<()> {
    struct StopOnDrop<'a>(&'a Mirror);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            eprintln!("{:?}", self.0.stats()); // shown if the test fails
            self.0.stop();
        }
    }
    std::thread::scope(|scope| {
        let (run, stops) = (scope.spawn(|| mirror.run()), StopOnDrop(mirror));
        work(&|| run.is_finished());
        drop(stops);
        run.join().unwrap()
    })
}

fn now() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

#[test]
fn mirror_counts_records_deleted_before_replication_as_lost() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    let partition = broker.partition(&first_partition("t")).unwrap();
    send_values(&broker, "t", &["a", "b", "c"]);
    partition.delete_records(2).unwrap();
    assert_eq!(
        run_mirror_once(&broker, config_for(&cluster)).stats().lost,
        0,
        "records deleted before the mirror existed should not count as lost"
    );
    send_values(&broker, "t", &["d", "e"]);
    partition.delete_records(5).unwrap();
    assert_eq!(run_mirror_once(&broker, config_for(&cluster)).stats().lost, 2);
    assert_eq!(run_mirror_once(&broker, config_for(&cluster)).stats().lost, 0);
    assert_eq!(values(cluster.broker(), "t"), ["c"]);
    assert_eq!(broker.stats().missed_record_count, 2);
}

#[test]
fn records_that_a_mirror_has_replicated_and_deleted_are_not_missed() {
    let (cluster, (dir, broker)) = (server().unwrap(), local());
    for _ in 0..3 {
        send_values(&broker, "t", &["a", "b"]);
        run_mirror_once(&broker, config_for(&cluster));
    }
    assert_eq!(broker.partition(&first_partition("t")).unwrap().log_start().unwrap(), 6);
    assert_eq!(broker.stats().missed_record_count, 0);
    assert!(!dir.path().join("t-0/thalweg-spool").exists());
}

#[test]
fn only_committed_local_transactions_are_replicated() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    let producer = broker.producer(ProducerConfig::new().transactional_id("app")).unwrap();
    producer.init_transactions().unwrap();
    let begin = |value| {
        producer.begin_transaction().unwrap();
        producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
    };
    begin("aborted");
    producer.abort_transaction().unwrap();
    run_mirror_once(&broker, config_for(&cluster));
    begin("open");
    assert_eq!(
        run_mirror_once(&broker, config_for(&cluster)).stats().backlog,
        1,
        "run_once should not wait for an open transaction"
    );
    assert!(values(cluster.broker(), "t").is_empty());
    producer.commit_transaction().unwrap();
    run_mirror_once(&broker, config_for(&cluster));
    eventually(|| values(cluster.broker(), "t") == ["open"]);
}

#[test]
fn mirror_run_once_returns_despite_continuous_producing() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    let (mirror, producer) =
        (broker.mirror(config_for(&cluster)).unwrap(), broker.producer(ProducerConfig::new()).unwrap());
    send_values(&broker, "t", &["a"]);
    std::thread::scope(|scope| {
        let run = scope.spawn(|| mirror.run_once());
        for _ in 0..60_000 {
            if run.is_finished() {
                return run.join().unwrap().unwrap();
            }
            producer.send(ProducerRecord::new("t", "more")).unwrap().wait().unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
        panic!("run_once did not return while records kept arriving");
    });
    eventually(|| values(cluster.broker(), "t").first().is_some_and(|value| value == "a"));
}

#[test]
fn topic_created_on_mirror_target_inherits_local_retention() {
    let cluster = server().unwrap();
    let (_dir, broker) = local_with(BrokerConfig::new(), TopicConfig::new().retention(Some(30 * DAY)));
    let retention = |topic| {
        let settings = cluster.broker().topic(topic).unwrap().config().to_properties();
        settings.into_iter().find(|(key, _)| *key == "retention.ms").unwrap().1
    };
    run_mirror_once(&broker, config_for(&cluster).retain_until_mirrored(false).rename(|_| "kept".to_owned()));
    run_mirror_once(&broker, config_for(&cluster).id("holds"));
    assert_eq!([retention("kept"), retention("t")], ["2592000000", "-1"]);
}

#[test]
fn local_records_are_retained_until_every_mirror_has_replicated_them() {
    let (one, other, (_dir, broker)) = (server().unwrap(), server().unwrap(), local());
    send_values(&broker, "t", &["a"]);
    drop(broker.mirror(config_for(&other)).unwrap());
    broker.create_topic("later", 1, TopicConfig::new()).unwrap();
    send_values(&broker, "later", &["b"]);
    run_mirror_once(&broker, config_for(&one));
    assert_eq!([values(&broker, "t"), values(&broker, "later")], [["a"], ["b"]]);
    run_mirror_once(&broker, config_for(&other));
    eventually(|| values(other.broker(), "t") == ["a"] && values(other.broker(), "later") == ["b"]);
    assert!(values(&broker, "t").is_empty() && values(&broker, "later").is_empty());
}

#[test]
fn mirror_replicates_topics_created_after_the_mirror() {
    let (one, other, (_dir, broker)) = (server().unwrap(), server().unwrap(), local());
    // The first mirror has never had a topic, and the second loses its only one.
    let mirrors = ["later", "t"].map(|topic| broker.mirror(config_for(&other).id(topic).topics(topic)).unwrap());
    broker.delete_topic("t").unwrap();
    for topic in ["later", "t"] {
        broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
        send_values(&broker, topic, &["dropped", "a"]);
        broker.partition(&first_partition(topic)).unwrap().delete_records(1).unwrap();
    }
    run_mirror_once(&broker, config_for(&one));
    for mirror in mirrors {
        mirror.run_once().unwrap();
        assert_eq!((mirror.stats().records_mirrored(), mirror.stats().lost), (1, 1));
    }
}

#[test]
fn mirror_retains_unreplicated_records_of_topics_created_after_a_restart() {
    let (one, other, (dir, broker)) = (server().unwrap(), server().unwrap(), local());
    drop(broker.mirror(config_for(&other).topics("later")).unwrap());
    drop(broker);
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().store_reserve_bytes(0)).unwrap();
    broker.create_topic("later", 1, TopicConfig::new()).unwrap();
    send_values(&broker, "later", &["a"]);
    run_mirror_once(&broker, config_for(&one));
    assert_eq!(values(&broker, "later"), ["a"]);
}

fn group_of(id: &str, cluster: &TestServer) -> String {
    format!("thalweg-mirror-{id}@{}", cluster.bootstrap_servers())
}

#[test]
fn abandoned_mirror_blocks_record_deletion_until_its_consumer_group_is_deleted() {
    let (one, other, (_dir, broker)) = (server().unwrap(), server().unwrap(), local());
    send_values(&broker, "t", &["a"]);
    let old = run_mirror_once(&broker, config_for(&other).id("old"));
    other.broker().delete_topic("t").unwrap();
    send_values(&broker, "t", &["b"]);
    let (error, group) = (old.run_once().unwrap_err(), group_of("old", &other));
    assert!(error.to_string().contains(&group), "{error}");
    run_mirror_once(&broker, config_for(&one));
    let new = run_mirror_once(&broker, config_for(&other).id("new"));
    eventually(|| values(other.broker(), "t") == ["b"]);
    broker.delete_group(&group).unwrap();
    new.run_once().unwrap();
    assert!(values(&broker, "t").is_empty());
}

#[test]
fn mirror_still_counts_lost_records_after_its_group_is_deleted() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    send_values(&broker, "t", &["a"]);
    run_mirror_once(&broker, config_for(&cluster).id("m"));
    broker.delete_group(&group_of("m", &cluster)).unwrap();
    send_values(&broker, "t", &["b", "c"]);
    broker.partition(&first_partition("t")).unwrap().delete_records(3).unwrap();
    drop(broker.mirror(config_for(&cluster).id("m")).unwrap()); // commits a guessed position
    assert_eq!(run_mirror_once(&broker, config_for(&cluster).id("m")).stats().lost, 2);
    assert_eq!(run_mirror_once(&broker, config_for(&cluster).id("m")).stats().lost, 0);
}

#[test]
fn mirror_discards_its_position_in_a_deleted_topic() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    for topic in ["gone", "again"] {
        broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
    }
    ["t", "gone", "again"].into_iter().for_each(|topic| send_values(&broker, topic, &["a"]));
    let mirror = broker.mirror(config_for(&cluster).id("m")).unwrap();
    let ended = with_running_mirror(&mirror, |_| {
        eventually(|| mirror.stats().records_mirrored() == 3);
        ["gone", "again"].into_iter().for_each(|topic| broker.delete_topic(topic).unwrap());
        broker.create_topic("again", 1, TopicConfig::new()).unwrap();
    });
    ended.unwrap();
    let offsets = broker.group(&group_of("m", &cluster)).unwrap().offsets;
    let position = |topic| {
        offsets.iter().find(|at| at.partition == first_partition(topic))?.committed.as_ref().map(|at| at.offset())
    };
    assert_eq!(["t", "gone", "again"].map(|topic| position(topic).unwrap_or(0)), [1, 0, 0]);
}

#[test]
fn commit_without_a_response_counts_its_records_once() {
    const END_TXN: i16 = 26;
    let run = |lost| {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let ((_remote_dir, remote), (_dir, broker)) = (local(), local());
        let config = ServerConfig::new().listeners("127.0.0.1:0").advertised_listeners(&address);
        let server = Server::bind(&remote, config).unwrap();
        let relay = Relay::with_listener(listener, server.local_addr().port());
        let mirror = broker.mirror(MirrorConfig::new(address)).unwrap();
        let ended = with_running_mirror(&mirror, |_| {
            send_values(&broker, "t", &["a"]);
            eventually(|| mirror.stats().records_mirrored() == 1);
            relay.start_dropping_at(END_TXN, lost);
            send_values(&broker, "t", &["b"]);
            eventually(|| mirror.stats().failure.is_some_and(|error| error.to_string().contains("commit")));
            assert_eq!(values(&remote, "t").len(), if lost == DropDirection::Responses { 2 } else { 1 });
            relay.restore();
            send_values(&broker, "t", &["c"]);
            eventually(|| values(&remote, "t") == ["a", "b", "c"]);
        });
        ended.unwrap();
        assert_eq!(mirror.stats().records_mirrored(), 3, "{lost:?}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| run(DropDirection::Requests));
        run(DropDirection::Responses);
    });
}

#[test]
fn newer_mirror_fences_an_older_one_with_the_same_id() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    let earlier = broker.mirror(config_for(&cluster)).unwrap();
    send_values(&broker, "t", &["a"]);
    let ended = with_running_mirror(&earlier, |has_ended| {
        eventually(|| earlier.stats().records_mirrored() == 1);
        run_mirror_once(&broker, config_for(&cluster));
        send_values(&broker, "t", &["b"]);
        eventually(has_ended);
    });
    assert!(ended.as_ref().is_err_and(|error| error.to_string().contains("another mirror")), "{ended:?}");
    run_mirror_once(&broker, config_for(&cluster));
    eventually(|| values(cluster.broker(), "t") == ["a", "b"]);
}

#[test]
fn mirror_settings_that_would_break_exactly_once_are_rejected() {
    let (_dir, broker) = local();
    let with = |key, value| broker.mirror(MirrorConfig::new("127.0.0.1:1").property(key, value)).map(drop);
    assert!(with("isolation.level", "read_uncommitted").unwrap_err().to_string().contains("isolation.level"));
    assert!(with("topic.auto.offset.reset", "latest").is_err() && with("isolation.level", "read_committed").is_ok());
}

/// Sends up to `count` records of 10,000 bytes, stopping at the first error. Returns the number that were accepted.
fn fill(broker: &Broker, count: usize) -> usize {
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    (0..count).take_while(|_| producer.send(ProducerRecord::new("t", &[b'x'; 10_000])).unwrap().wait().is_ok()).count()
}

#[test]
fn mirror_dead_letters_rejected_record_even_at_store_size_limit() {
    let cluster = server().unwrap();
    let (_dir, broker) = local_with(BrokerConfig::new().store_max_bytes(Some(2 << 20)), TopicConfig::new());
    cluster.broker().create_topic("t", 1, TopicConfig::new().max_message_bytes(50_000)).unwrap();
    let large = "y".repeat(60_000);
    send_values(&broker, "t", &[&large]);
    let count = fill(&broker, 1000);
    assert!(count < 1000);
    let mirror = run_mirror_once(&broker, config_for(&cluster));
    assert_eq!((mirror.stats().handed_over, mirror.stats().put_aside), (count as u64, 1));

    cluster.broker().alter_topic("t", TopicConfig::new()).unwrap();
    assert_eq!(broker.redrive("mirror", |_| true, None).unwrap().sent, 1);
    mirror.run_once().unwrap();
    eventually(|| values(cluster.broker(), "t").get(count) == Some(&large));
}

#[test]
fn mirror_metrics_count_evicted_unreplicated_records_as_lost() {
    let cluster = server().unwrap();
    let config = BrokerConfig::new().store_max_bytes(Some(3 << 20)).store_full_policy(StoreFullPolicy::DropOldest);
    let config = config.metrics_file(true).metrics_interval(Duration::from_millis(100));
    let (dir, broker) = local_with(config, TopicConfig::new().segment_bytes(1 << 20));
    let mirror = broker.mirror(config_for(&cluster).id("m")).unwrap();
    assert_eq!(fill(&broker, 400), 400);
    cluster.broker().create_topic("wide", 1, TopicConfig::new()).unwrap();
    broker.create_topic("wide", 2, TopicConfig::new()).unwrap();
    mirror.run_once().unwrap_err();
    broker.delete_topic("wide").unwrap();
    mirror.run_once().unwrap();
    let stats = mirror.stats();
    assert!(0 < stats.lost && stats.lost + stats.records_mirrored() == 400, "{stats:?}");
    assert_eq!(broker.stats().missed_record_count, stats.lost);
    let numbers = [("backlog", 0), ("failing", 0), ("lag_seconds", 0), ("lost_total", stats.lost)];
    let numbers = numbers.into_iter().chain([("handed_over_total", stats.records_mirrored())]);
    let lines: Vec<_> =
        numbers.map(|(name, number)| format!("thalweg_mirror_{name}{{mirror=\"m\"}} {number}")).collect();
    eventually(|| {
        let text = std::fs::read_to_string(dir.path().join("thalweg.prom")).unwrap_or_default();
        let is_error = |line: &str| {
            line.starts_with("thalweg_mirror_last_error_seconds{mirror=\"m\",error=") && !line.contains("wide")
        };
        lines.iter().all(|wanted| text.lines().any(|line| line == wanted)) && text.lines().any(is_error)
    });
}

#[test]
fn record_exceeding_librdkafkas_limits_is_dead_lettered() {
    for (key, value) in [("message.max.bytes", "2000"), ("queue.buffering.max.kbytes", "2")] {
        let (cluster, (_dir, broker)) = (server().unwrap(), local());
        send_values(&broker, "t", &["a", &"x".repeat(3000), "b"]);
        run_mirror_once(&broker, config_for(&cluster).property(key, value));
        eventually(|| values(cluster.broker(), "t") == ["a", "b"]);
        assert!(broker.dead_letters("mirror").unwrap()[0].message.contains(key));
    }
}

#[test]
fn record_with_future_timestamp_stalls_only_its_own_mirrored_partition() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    let strict =
        TopicConfig::new().message_timestamp_before_max(DAY).message_timestamp_after_max(Duration::from_secs(60));
    cluster.broker().create_topic("t", 1, strict).unwrap();
    broker.create_topic("other", 1, TopicConfig::new()).unwrap();
    for (value, time) in [("ancient", 1), ("a", now()), ("early", now() + 3_000_000), ("b", now())] {
        send_with_timestamp(&broker, "t", value, time);
    }
    let mirror = broker.mirror(config_for(&cluster)).unwrap();
    let ended = with_running_mirror(&mirror, |_| {
        eventually(|| mirror.stats().failure.is_some_and(|error| error.to_string().contains("check the clocks")));
        assert!(
            mirror
                .stats()
                .failure
                .is_none_or(|error| error.to_string().contains("at offset 2 was rejected for its timestamp (1"))
        );
        send_values(&broker, "other", &["c"]);
        eventually(|| values(cluster.broker(), "other") == ["c"] && values(cluster.broker(), "t") == ["a"]);
        cluster.broker().alter_topic("t", TopicConfig::new().message_timestamp_after_max(DAY)).unwrap();
        eventually(|| values(cluster.broker(), "t") == ["a", "early", "b"]);
    });
    assert_eq!((ended.is_ok(), mirror.stats().records_dead_lettered()), (true, 1));
}

/// Starts a cluster on which alice, with the password `right`, may do everything except what the rules in `denied`
/// forbid.
fn authenticated_cluster(files: &Path, denied: &str) -> TestServer {
    set_password(files.join("users"), "alice", "right").unwrap();
    let all = ["topic *", "group *", "transactional-id *", "cluster"].map(|what| format!("allow * all {what}\n"));
    std::fs::write(files.join("rules"), all.concat() + denied).unwrap();
    let config = ServerConfig::new().credentials_file(files.join("users")).sasl_plain_without_tls(true);
    server_with(BrokerConfig::new().store_reserve_bytes(0), config.acl_file(files.join("rules"))).unwrap()
}

/// Runs a mirror with this password and these deny rules, and returns its error. `ends` is whether the error must end
/// the run.
fn mirror_error(denied: &str, password: &str, ends: bool) -> String {
    let (files, (_dir, broker)) = (tempfile::tempdir().unwrap(), local());
    let cluster = authenticated_cluster(files.path(), denied);
    send_values(&broker, "t", &["a"]);
    let login = [("security.protocol", "SASL_PLAINTEXT"), ("sasl.mechanism", "PLAIN"), ("sasl.username", "alice")];
    let config = login.into_iter().fold(config_for(&cluster), |config, (key, value)| config.property(key, value));
    let mirror = broker.mirror(config.property("sasl.password", password)).unwrap();
    let ended = with_running_mirror(&mirror, |has_ended| {
        eventually(|| if ends { has_ended() } else { mirror.stats().failure.is_some() })
    });
    assert_eq!((ended.is_err(), values(&broker, "t").len()), (ends, 1), "{ended:?}");
    mirror.stats().failure.unwrap().to_string()
}

#[test]
fn mirror_stops_with_error_when_cluster_rejects_its_credentials() {
    let text = mirror_error("", "wrong", true);
    assert!(text.contains("SASL authentication error"), "{text}");
}

#[test]
fn mirror_stops_with_error_when_acl_denies_its_transactional_id() {
    let text = mirror_error("deny alice all transactional-id *", "right", true);
    assert!(text.to_lowercase().contains("transactional id"), "{text}");
}

#[test]
fn mirror_stalls_instead_of_using_defaults_when_target_topic_config_is_unreadable() {
    let text = mirror_error("deny alice describe-configs topic t", "right", false);
    assert!(text.contains("settings of topic t"), "{text}");
}

#[test]
fn group_offset_translation_fails_if_target_has_records_from_other_producers() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    send_values(&broker, "t", &["a", "b", "c"]);
    broker.alter_group_offsets("g", &[(first_partition("t"), 1.into())]).unwrap();
    assert_eq!(run_mirror_once(&broker, config_for(&cluster).groups(true)).stats().groups, 1);
    send_values(cluster.broker(), "t", &["foreign record"]);
    let error = broker.mirror(config_for(&cluster).groups(true)).unwrap().run_once().unwrap_err();
    assert!(error.to_string().contains("differ between the local log and the cluster"), "{error}");
    assert_eq!(cluster.broker().group("g").unwrap().offsets[0].committed.as_ref().unwrap().offset(), 1);
}

/// Opens a broker without topics, and creates a mirror that copies from `cluster` into it.
fn copy_from(cluster: &TestServer) -> (TempDir, Broker, Mirror) {
    let (dir, broker) = local();
    broker.delete_topic("t").unwrap();
    let mirror = broker.mirror(MirrorConfig::from_cluster(cluster.bootstrap_servers())).unwrap();
    (dir, broker, mirror)
}

#[test]
fn inbound_mirror_fails_when_source_topic_is_recreated() {
    let cluster = server().unwrap();
    let there = cluster.broker();
    for topic in ["quiet", "busy"] {
        there.create_topic(topic, 1, TopicConfig::new()).unwrap();
    }
    let (_dir, broker, mirror) = copy_from(&cluster);
    let ended = with_running_mirror(&mirror, |has_ended| {
        send_values(there, "quiet", &["a", "b"]);
        let (producer, until) =
            (there.producer(ProducerConfig::new()).unwrap(), Instant::now() + Duration::from_secs(90));
        while values(&broker, "quiet") != ["a", "b"] {
            assert!(Instant::now() < until);
            producer.send(ProducerRecord::new("busy", "x")).unwrap().wait().unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
        there.delete_topic("quiet").unwrap();
        there.create_topic("quiet", 1, TopicConfig::new()).unwrap();
        send_values(there, "quiet", &["c"]);
        eventually(has_ended);
    });
    assert!(ended.as_ref().is_err_and(|error| error.to_string().contains("deleted and recreated")), "{ended:?}");
    assert_eq!(values(&broker, "quiet"), ["a", "b"]);
}

#[test]
fn inbound_mirror_counts_records_deleted_on_source_as_lost() {
    let cluster = server().unwrap();
    let there = cluster.broker();
    there.create_topic("t", 1, TopicConfig::new()).unwrap();
    let (_dir, broker, mirror) = copy_from(&cluster);
    send_values(there, "t", &["a"]);
    mirror.run_once().unwrap();
    send_values(there, "t", &["b", "c"]);
    there.partition(&first_partition("t")).unwrap().delete_records(3).unwrap();
    for _ in 0..2 {
        mirror.run_once().unwrap();
        assert_eq!((mirror.stats().lost, mirror.stats().backlog), (2, 0));
    }
    assert!(
        broker.groups().iter().all(|listing| !listing.group.contains('@')),
        "an inbound mirror should not create a group that retains local records"
    );
    // Make the copy reject all records, so that they stay in the backlog.
    broker.alter_topic("t", TopicConfig::new().max_message_bytes(1)).unwrap();
    send_values(there, "t", &["d", "e", "f"]);
    assert!(matches!(mirror.run_once().unwrap_err().kind(), ErrorKind::RecordTooLarge { .. }));
    assert_eq!(mirror.stats().backlog, 3);
}

#[test]
fn header_with_a_non_utf8_name_is_copied_lossily() {
    let cluster = server().unwrap();
    cluster.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    // The batch from its attributes field on: one record, without a producer id, with the value `v` and the header 0xff
    // = `w`.
    let record = [22, 0, 0, 0, 1, 2, b'v', 2, 2, 0xff, 2, b'w'];
    let time = now().to_be_bytes();
    let checked = [&[0; 6][..], &time, &time, &[0xff; 14], &1_i32.to_be_bytes(), &record].concat();
    let step = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    let crc = !checked.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step));
    let len = (checked.len() as i32 + 9).to_be_bytes();
    let batch = [&[0; 8][..], &len, &[0, 0, 0, 0, 2], &crc.to_be_bytes(), &checked].concat();
    cluster.broker().partition(&first_partition("t")).unwrap().append_batch(&batch, Acks::Leader).unwrap();
    let (_dir, broker, mirror) = copy_from(&cluster);
    mirror.run_once().unwrap();
    let fetched =
        broker.partition(&first_partition("t")).unwrap().fetch(0, &thalweg::fetch::FetchOptions::new()).unwrap();
    let records = fetched.decode(true).unwrap();
    let header = records.iter().next().unwrap().headers().next().unwrap();
    assert_eq!((&*header.key(), header.value()), ("\u{fffd}", Some(&b"w"[..])));
}

#[test]
fn mirror_stops_when_fenced_in_the_middle_of_a_transaction() {
    let (cluster, (_dir, broker)) = (server().unwrap(), local());
    cluster.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let partition = cluster.broker().partition(&first_partition("t")).unwrap();
    let other = cluster.broker().producer(ProducerConfig::new().transactional_id("thalweg-mirror-m")).unwrap();
    send_values(&broker, "t", &["a"; 5000]);
    // With one record per request, the first records open the transaction and later ones hit the fence.
    let mirror = broker.mirror(config_for(&cluster).id("m").property("batch.num.messages", "1")).unwrap();
    let ended = with_running_mirror(&mirror, |has_ended| {
        eventually(|| 0 < partition.log_end().unwrap());
        other.init_transactions().unwrap();
        send_values(&broker, "t", &["b"]);
        eventually(|| has_ended() || mirror.stats().failure.is_some());
    });
    assert!(ended.as_ref().is_err_and(|error| error.to_string().contains("another mirror")), "{ended:?}");
}

fn committed_offset(broker: &Broker, group: &str) -> i64 {
    broker.group(group).unwrap().offsets[0].committed.as_ref().unwrap().offset()
}

#[test]
fn mirror_never_rewinds_group_offsets_on_the_target_cluster() {
    let (cluster, (_dir, broker), (_other, copy)) = (server().unwrap(), local(), local());
    let there = cluster.broker();
    let set = |broker: &Broker, group, at: i64| {
        broker.alter_group_offsets(group, &[(first_partition("t"), at.into())]).unwrap()
    };
    send_values(&broker, "t", &["a", "b", "c"]);
    ["ahead", "behind"].into_iter().for_each(|group| set(&broker, group, 1));
    let from = || MirrorConfig::from_cluster(cluster.bootstrap_servers()).groups(true);
    run_mirror_once(&broker, config_for(&cluster).groups(true));
    run_mirror_once(&copy, from());
    set(there, "ahead", 2);
    set(&broker, "behind", 3);
    set(&copy, "ahead", 3);
    for (target, stats, offsets) in [
        (there, run_mirror_once(&broker, config_for(&cluster).groups(true)).stats(), [2, 4]),
        (&copy, run_mirror_once(&copy, from()).stats(), [3, 3]),
    ] {
        assert_eq!((stats.groups, stats.groups_ahead), (1, vec!["ahead".to_owned()]));
        assert_eq!(["ahead", "behind"].map(|group| committed_offset(target, group)), offsets);
    }
    // A group is also not moved past records that were written directly to the target.
    broker.delete_group("ahead").unwrap();
    send_values(there, "t", &["new"]);
    assert_eq!(run_mirror_once(&broker, config_for(&cluster).groups(true)).stats().groups_ahead, ["behind"]);
    assert_eq!(committed_offset(there, "behind"), 4);
}

#[test]
fn copied_topic_can_be_mirrored_elsewhere_but_not_back_to_its_source() {
    let cluster = server().unwrap();
    let there = cluster.broker();
    for (topic, records) in [("t", ["a", "b"]), ("other", ["x", "y"])] {
        there.create_topic(topic, 1, TopicConfig::new()).unwrap();
        send_values(there, topic, &records);
    }
    let (_dir, broker, mirror) = copy_from(&cluster);
    mirror.run_once().unwrap();
    send_values(&broker, "t", &["c"]);
    let error = broker.mirror(config_for(&cluster).topics("t")).unwrap().run_once().unwrap_err();
    assert!(error.to_string().contains("is a copy of topic t"), "{error}");
    run_mirror_once(&broker, config_for(&cluster).topics("t").rename(|_| "other".to_owned()));
    eventually(|| values(there, "other") == ["x", "y", "a", "b", "c"]);
    assert_eq!(values(there, "t"), ["a", "b"]);
}

/// Runs `thalweg mirror --once`, and returns its exit code, standard output and standard error.
fn command(dir: &TempDir, arguments: &[&str]) -> (i32, String, String) {
    let output = super::command(dir.path(), arguments).output().unwrap();
    let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code().unwrap(), out, errors)
}

#[test]
fn mirror_command_reports_its_changes_to_local_retention() {
    let (files, (dir, broker)) =
        (tempfile::tempdir().unwrap(), local_with(BrokerConfig::new(), TopicConfig::new().retention(Some(DAY))));
    let (closed, cluster) = (authenticated_cluster(files.path(), ""), server().unwrap());
    cluster.broker().create_topic("t", 1, TopicConfig::new().max_message_bytes(2000)).unwrap();
    send_values(&broker, "t", &["a", &"x".repeat(3000)]);
    broker.alter_group_offsets("slow", &[(first_partition("t"), 0.into())]).unwrap();
    broker.close().unwrap();
    let (code, _, errors) = command(&dir, &["--to", &closed.bootstrap_servers(), "--patience", "3s"]);
    assert!(code == 1 && errors.contains("are unchanged") && errors.contains("security.protocol"), "{errors}");

    let (code, out, errors) =
        command(&dir, &["--to", &cluster.bootstrap_servers(), "--json", "-X", "compression.type=none"]);
    assert!(errors.contains("retention.ms from 86400000 to -1") && errors.contains("group slow"), "{errors}");
    let out: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &out["records"], &out["put_aside"]), (1, &1.into(), &1.into()));
    assert_eq!(out["held_by"], serde_json::json!(["slow"]));
}

#[test]
fn mirror_errors_never_reveal_the_value_of_a_setting() {
    let (cluster, (dir, broker)) = (server().unwrap(), local());
    broker.close().unwrap();
    for key in
        ["sasl.pasword=", "sasl.password:", "security.protocol=", "debug=all,", "ssl.key.password=", "linger.ms="]
    {
        let setting = format!("{key}SECRET");
        let (_, out, errors) = command(&dir, &["--to", &cluster.bootstrap_servers(), "-X", &setting]);
        assert!(!errors.is_empty() && !(out + &errors).contains("SECRET"), "{errors}");
    }
}

/// Starts a server whose topic `t` has a flipped bit in its second batch, and whose topic `u` is intact.
fn corrupt_cluster() -> (Server, Broker, TempDir) {
    let (dir, broker) = local();
    broker.create_topic("u", 1, TopicConfig::new()).unwrap();
    for (topic, value) in [("t", "before"), ("t", "corrupt"), ("t", "after"), ("u", "other")] {
        send_values(&broker, topic, &[value]);
    }
    broker.close().unwrap();
    let segment = dir.path().join("t-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(7).position(|value| value == b"corrupt").unwrap();
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    (Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap(), broker, dir)
}

#[track_caller]
fn assert_second_batch_is_corrupt(error: &thalweg::Error) {
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { offset: 1, .. }), "{error}");
    assert_eq!(error.partition(), Some(&first_partition("t")));
}

#[test]
fn corrupt_batch_on_remote_cluster_is_reported_and_stops_only_its_partition() {
    let (cluster, dir) = (corrupt_cluster(), tempfile::tempdir().unwrap());
    let broker = Broker::open(dir.path()).unwrap();
    let mirror = broker.mirror(MirrorConfig::from_cluster(cluster.0.local_addr().to_string())).unwrap();
    assert_second_batch_is_corrupt(&mirror.run_once().unwrap_err());
    assert_eq!([values(&broker, "t"), values(&broker, "u")], [["before"], ["other"]]);
    send_values(&cluster.1, "u", &["more"]);
    let mirror = broker.mirror(MirrorConfig::from_cluster(cluster.0.local_addr().to_string())).unwrap();
    with_running_mirror(&mirror, |_| {
        eventually(|| values(&broker, "u").len() == 2 && mirror.stats().failure.is_some())
    })
    .unwrap();
    assert_eq!(values(&broker, "t"), ["before"]);
}

#[test]
fn a_consumer_of_a_cluster_reports_a_corrupt_batch_until_it_seeks_past_it() {
    let server = corrupt_cluster();
    let cluster = thalweg::kafka::Cluster::connect(server.0.local_addr().to_string()).unwrap();
    let mut consumer = cluster.consumer(thalweg::ConsumerConfig::new()).unwrap();
    consumer.assign(&[first_partition("t")]).unwrap();
    consumer.seek(&first_partition("t"), 0).unwrap();
    let (mut offsets, mut errors) = (Vec::new(), 0);
    eventually(|| {
        match consumer.poll(Duration::from_millis(100)) {
            Ok(records) => offsets.extend(records.iter().map(|record| record.offset())),
            Err(error) => {
                assert_second_batch_is_corrupt(&error);
                errors += 1;
                if errors == 2 {
                    consumer.seek(&first_partition("t"), 2).unwrap();
                }
            }
        }
        offsets.len() == 2
    });
    assert_eq!((offsets, errors), (vec![0, 2], 2));
}

#[test]
fn records_without_a_key_are_copied_from_a_topic_that_became_compacted() {
    let cluster = server().unwrap();
    cluster.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    send_values(cluster.broker(), "t", &["no key", "no key either"]);
    let compacted = TopicConfig::from_properties([("cleanup.policy", "compact")]).unwrap();
    cluster.broker().alter_topic("t", compacted).unwrap();
    let (_dir, broker, mirror) = copy_from(&cluster);
    mirror.run_once().unwrap();
    let producer = cluster.broker().producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", "keyed").key("k")).unwrap().wait().unwrap();
    run_mirror_once(&broker, MirrorConfig::from_cluster(cluster.bootstrap_servers()));
    assert_eq!(values(&broker, "t"), ["no key", "no key either", "keyed"]);
    let local_producer = broker.producer(ProducerConfig::new()).unwrap();
    let sent = local_producer.send(ProducerRecord::new("t", "no key")).and_then(|ack| ack.wait());
    assert!(matches!(sent.unwrap_err().kind(), ErrorKind::InvalidRecord { .. }), "the copy should be compacted");
}

#[test]
fn record_that_the_local_copy_rejects_stops_only_its_partition() {
    let (cluster, large) = (server().unwrap(), "x".repeat(2000));
    for (topic, sent) in [("t", &["before", &large, "after"][..]), ("u", &["other"])] {
        cluster.broker().create_topic(topic, 1, TopicConfig::new()).unwrap();
        send_values(cluster.broker(), topic, sent);
    }
    let small = TopicConfig::from_properties([("max.message.bytes", "1000")]).unwrap();
    let (_dir, broker) = local_with(BrokerConfig::new(), small);
    let new_mirror = || broker.mirror(MirrorConfig::from_cluster(cluster.bootstrap_servers())).unwrap();
    let error = new_mirror().run_once().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
    assert_eq!(error.partition(), Some(&first_partition("t")));
    assert_eq!([values(&broker, "t"), values(&broker, "u")], [["before"], ["other"]]);

    let mirror = new_mirror();
    with_running_mirror(&mirror, |_| {
        eventually(|| mirror.stats().failure.is_some());
        send_values(cluster.broker(), "t", &["later"]);
        send_values(cluster.broker(), "u", &["more"]);
        eventually(|| values(&broker, "u").len() == 2);
        assert_eq!(values(&broker, "t"), ["before"]);
        broker.alter_topic("t", TopicConfig::new()).unwrap();
        eventually(|| 4 <= values(&broker, "t").len());
    })
    .unwrap();
    assert_eq!(values(&broker, "t"), ["before", &large, "after", "later"]);
}

/// Starts a cluster that allows only what `rules` allow.
fn cluster_with_rules(files: &TempDir, rules: &[&str]) -> TestServer {
    let path = files.path().join("rules");
    std::fs::write(&path, rules.iter().map(|rule| format!("allow * {rule}\n")).collect::<String>()).unwrap();
    server_with(BrokerConfig::new().store_reserve_bytes(0), ServerConfig::new().acl_file(path)).unwrap()
}

const OUTBOUND_RULES: [&str; 3] = [
    "create,write,describe-configs topic t",
    "create,read,write,describe-configs topic thalweg-mirror-edge",
    "write transactional-id thalweg-mirror-edge",
];

fn commit_offset(broker: &Broker, group: &str, offset: i64) {
    let mut consumer = broker.consumer(thalweg::ConsumerConfig::new().group_id(group)).unwrap();
    consumer.commit_sync_offsets(&[(first_partition("t"), offset.into())]).unwrap();
}

#[test]
fn outbound_mirror_works_with_only_the_documented_permissions() {
    let (files, (_dir, broker)) = (tempfile::tempdir().unwrap(), local());
    let cluster = cluster_with_rules(&files, &OUTBOUND_RULES);
    for value in ["a", "b"] {
        send_values(&broker, "t", &[value]);
        run_mirror_once(&broker, config_for(&cluster).id("edge"));
    }
    assert_eq!(values(cluster.broker(), "t"), ["a", "b"]);
}

#[test]
fn outbound_group_translation_works_with_only_the_documented_permissions() {
    let (files, (_dir, broker)) = (tempfile::tempdir().unwrap(), local());
    let cluster = cluster_with_rules(&files, &[&OUTBOUND_RULES[..], &["read topic t", "read group g"]].concat());
    send_values(&broker, "t", &["a", "b"]);
    commit_offset(&broker, "g", 1);
    run_mirror_once(&broker, config_for(&cluster).id("edge").groups(true));
    assert_eq!(committed_offset(cluster.broker(), "g"), 1);
}

#[test]
fn inbound_mirror_works_with_only_the_documented_permissions() {
    for (rules, groups) in [
        (&["read,describe-configs topic t"][..], false),
        (&["read,describe-configs topic t", "describe group g"], true),
    ] {
        let (files, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (cluster, broker) = (cluster_with_rules(&files, rules), Broker::open(dir.path()).unwrap());
        cluster.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
        for value in ["a", "b"] {
            send_values(cluster.broker(), "t", &[value]);
            commit_offset(cluster.broker(), "g", 1);
            run_mirror_once(&broker, MirrorConfig::from_cluster(cluster.bootstrap_servers()).groups(groups));
        }
        assert_eq!(values(&broker, "t"), ["a", "b"]);
        if groups {
            assert_eq!(committed_offset(&broker, "g"), 1);
        }
    }
}
