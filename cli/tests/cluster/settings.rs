//! Settings and codecs that work on an embedded broker must work on a cluster.

use std::time::{Duration, Instant};

use thalweg::kafka::{Cluster, MirrorConfig};
use thalweg::testing::server;
use thalweg::{Broker, Consumer, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

const EXTREMES: [&str; 4] = ["0", "1", "2147483647", "9223372036854775807"];

fn first_values(consumer: &mut Consumer, count: usize) -> Vec<Vec<u8>> {
    let (mut values, until) = (Vec::new(), Instant::now() + Duration::from_secs(60));
    while values.len() < count {
        assert!(Instant::now() < until, "only {} records arrived", values.len());
        let records = consumer.poll(Duration::from_millis(100)).unwrap();
        values.extend(records.iter().map(|record| record.value().unwrap().to_vec()));
    }
    values
}

/// Returns each numeric setting with each extreme value. `unlisted` are the keys that are not listed until they are set.
fn extremes(
    defaults: Vec<(&'static str, String)>,
    unlisted: &'static [&'static str],
) -> impl Iterator<Item = (&'static str, &'static str)> {
    let numeric = defaults.into_iter().filter(|(_, value)| value.parse::<i64>().is_ok());
    numeric.map(|(key, _)| key).chain(unlisted.iter().copied()).flat_map(|key| EXTREMES.map(|value| (key, value)))
}

#[test]
fn cluster_accepts_the_extremes_of_every_numeric_consumer_setting() {
    let server = server().unwrap();
    let (cluster, mut accepted) = (Cluster::connect(server.bootstrap_servers()).unwrap(), 0);
    for setting in extremes(ConsumerConfig::new().to_properties(), &["session.timeout.ms", "heartbeat.interval.ms"]) {
        let Ok(config) = ConsumerConfig::from_properties([("group.id", "g"), setting]) else { continue };
        if server.broker().consumer(config.clone()).is_ok() {
            cluster.consumer(config).unwrap_or_else(|error| panic!("{setting:?}: {error}"));
            accepted += 1;
        }
    }
    assert!(20 < accepted, "{accepted}");
}

#[test]
fn cluster_accepts_the_extremes_of_every_numeric_producer_setting() {
    let server = server().unwrap();
    let (cluster, mut accepted) = (Cluster::connect(server.bootstrap_servers()).unwrap(), 0);
    for base in [("enable.idempotence", "false"), ("transactional.id", "app")] {
        for setting in extremes(ProducerConfig::new().to_properties(), &["delivery.timeout.ms"]) {
            let Ok(config) = ProducerConfig::from_properties([base, setting]) else { continue };
            if server.broker().producer(config.clone()).is_ok() {
                cluster.producer(config).unwrap_or_else(|error| panic!("{base:?} {setting:?}: {error}"));
                accepted += 1;
            }
        }
    }
    assert!(40 < accepted, "{accepted}");
}

#[test]
fn consumer_reads_with_the_consumer_protocol_and_the_largest_limits() {
    let server = server().unwrap();
    server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    cluster.producer(ProducerConfig::new()).unwrap().send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
    let limits =
        ["max.poll.interval.ms", "fetch.max.bytes", "max.partition.fetch.bytes"].map(|key| (key, "2147483647"));
    let group = [("group.id", "g"), ("group.protocol", "consumer"), ("auto.offset.reset", "earliest")];
    let config = ConsumerConfig::from_properties(group.into_iter().chain(limits)).unwrap();
    let mut consumer = cluster.consumer(config).unwrap();
    consumer.subscribe(&["t"]).unwrap();
    assert_eq!(first_values(&mut consumer, 1), [b"a"]);
}

#[test]
fn every_codec_is_produced_consumed_and_copied() {
    let (server, dir) = (server().unwrap(), tempfile::tempdir().unwrap());
    server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let mut sent = Vec::new();
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        let config = ProducerConfig::from_properties([("compression.type", codec)]).unwrap();
        let value = codec.repeat(100);
        for producer in [server.broker().producer(config.clone()), cluster.producer(config)] {
            producer.unwrap().send(ProducerRecord::new("t", &value)).unwrap().wait().unwrap();
            sent.push(value.clone().into_bytes());
        }
    }
    let copy = Broker::open(dir.path()).unwrap();
    copy.mirror(MirrorConfig::from_cluster(server.bootstrap_servers())).unwrap().run_once().unwrap();
    let config = ConsumerConfig::from_properties([("auto.offset.reset", "earliest")]).unwrap();
    for consumer in [cluster.consumer(config.clone()), copy.consumer(config)] {
        let mut consumer = consumer.unwrap();
        consumer.assign(&[TopicPartition::new("t", 0)]).unwrap();
        assert_eq!(first_values(&mut consumer, sent.len()), sent);
    }
}

#[test]
fn cluster_producer_is_idempotent_unless_a_setting_conflicts() {
    let server = server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let conflicting = Cluster::connect(
        thalweg::kafka::ClusterConfig::new(server.bootstrap_servers()).property("queuing.strategy", "lifo"),
    );
    for (topic, cluster, config, is_idempotent) in [
        ("default", &cluster, ProducerConfig::new(), true),
        ("off", &cluster, ProducerConfig::new().enable_idempotence(false), false),
        ("no-retries", &cluster, ProducerConfig::new().retries(0), false),
        ("conflicting", &conflicting.unwrap(), ProducerConfig::new(), false),
    ] {
        server.broker().create_topic(topic, 1, TopicConfig::new()).unwrap();
        cluster.producer(config).unwrap().send(ProducerRecord::new(topic, "value")).unwrap().wait().unwrap();
        let partition = server.broker().partition(&TopicPartition::new(topic, 0)).unwrap();
        let batch = partition.fetch(0, &thalweg::FetchOptions::new()).unwrap().slices().next().unwrap();
        let producer_id = i64::from_be_bytes(batch[43..51].try_into().unwrap());
        assert_eq!(0 <= producer_id, is_idempotent, "{topic}");
    }
}
