//! An Apache Kafka broker on loopback for tests: see `tests/kafka/README.md` in the repository.

#![allow(dead_code, reason = "each test binary uses only part of this module")]

pub(crate) mod relay;

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{Headers, Message};
use rdkafka::metadata::MetadataTopic;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use relay::Relay;

const SKIPPED: i32 = 77;

/// An Apache Kafka broker that is stopped on drop.
pub(crate) struct Kafka {
    dir: tempfile::TempDir,
    port: u16,
    /// The TCP relay through which all clients connect, if any.
    relay: Option<Relay>,
    /// The settings of a broker that is one of several.
    cluster_settings: Vec<String>,
}

fn script(arguments: &[&str]) -> Output {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/kafka/broker.sh");
    Command::new(path).args(arguments).stdin(Stdio::null()).output().unwrap()
}

impl Kafka {
    /// Starts a broker. If Kafka is not available, prints the reason and returns `None`.
    pub(crate) fn start() -> Option<Self> {
        Self::start_with(|_| None)
    }

    /// Starts a broker whose clients connect through a relay that can simulate network failures.
    pub(crate) fn start_with_relay() -> Option<Self> {
        Self::start_with(|port| Some(Relay::to(port)))
    }

    /// Starts `count` brokers, each of which is also a controller and has a replica of every partition.
    pub(crate) fn start_cluster(count: usize) -> Option<Vec<Self>> {
        let quorum = format!("min.insync.replicas={}", count / 2 + 1);
        Self::start_cluster_with(count, &[format!("default.replication.factor={count}"), quorum])
    }

    /// Starts `count` brokers with further `settings`. Without those, only Kafka's internal topics are replicated.
    pub(crate) fn start_cluster_with(count: usize, settings: &[String]) -> Option<Vec<Self>> {
        let mut brokers = Vec::from_iter((0..count).map(|_| Self::prepare(|_| None)));
        let voters = Vec::from_iter(
            brokers.iter().enumerate().map(|(id, broker)| format!("{id}@127.0.0.1:{}", broker.port + 1)),
        )
        .join(",");
        for (id, broker) in brokers.iter_mut().enumerate() {
            broker.cluster_settings = vec![
                format!("node.id={id}"),
                format!("controller.quorum.voters={voters}"),
                format!("offsets.topic.replication.factor={count}"),
                format!("transaction.state.log.replication.factor={count}"),
                format!("transaction.state.log.min.isr={}", count / 2 + 1),
            ];
            broker.cluster_settings.extend_from_slice(settings);
        }
        let have_started = std::thread::scope(|scope| {
            let starts = Vec::from_iter(brokers.iter().map(|broker| scope.spawn(|| broker.start_process())));
            starts.into_iter().all(|start| start.join().unwrap())
        });
        have_started.then_some(brokers)
    }

    fn start_with(relay: fn(u16) -> Option<Relay>) -> Option<Self> {
        Some(Self::prepare(relay)).filter(Self::start_process)
    }

    fn prepare(relay: fn(u16) -> Option<Relay>) -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        // The controller uses the port after the broker's.
        let first = 20_000 + std::process::id() as u16 % 500 * 20;
        let port = std::iter::repeat_with(|| first + NEXT.fetch_add(2, Ordering::Relaxed))
            .find(|port| [*port, port + 1].iter().all(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()));
        let port = port.unwrap();
        Kafka { dir: tempfile::tempdir().unwrap(), port, relay: relay(port), cluster_settings: Vec::new() }
    }

    pub(crate) fn relay(&self) -> &Relay {
        self.relay.as_ref().unwrap()
    }

    fn data(&self) -> String {
        self.dir.path().join("kafka").to_str().unwrap().to_owned()
    }

    /// Starts or restarts the broker process. Returns `false` if Kafka is not available.
    pub(crate) fn start_process(&self) -> bool {
        let advertised = format!("advertised.listeners=PLAINTEXT://{}", self.address());
        let settings = [
            "auto.create.topics.enable=true",
            "offsets.topic.num.partitions=1", // the default 50 slow down each start
            "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
            &advertised,
        ];
        let of_cluster = Vec::from_iter(self.cluster_settings.iter().map(String::as_str));
        let started = script(&[&["start", &self.data(), &self.port.to_string()][..], &settings, &of_cluster].concat());
        if started.status.code() == Some(SKIPPED) {
            println!("{}", String::from_utf8_lossy(&started.stderr).trim());
            return false;
        }
        assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));
        true
    }

    pub(crate) fn kill(&self) {
        self.signal("KILL");
        // The process holds its ports and its directory lock until it has exited.
        while TcpStream::connect(("127.0.0.1", self.port)).is_ok() {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn signal(&self, name: &str) {
        let pid = std::fs::read_to_string(self.dir.path().join("kafka/broker.pid")).unwrap();
        // The pid is that of a `timeout` wrapper in its own process group, so signal the group.
        let (signal, group) = (format!("-{name}"), format!("-{}", pid.trim()));
        assert!(Command::new("kill").args([&signal, "--", &group]).status().unwrap().success());
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.relay.as_ref().map_or(self.port, Relay::port))
    }

    fn client(&self) -> ClientConfig {
        let mut client = ClientConfig::new();
        client.set("bootstrap.servers", self.address()).set("group.id", "test");
        client.set("isolation.level", "read_committed").set("enable.partition.eof", "true");
        // The response to an auto-commit makes a poll return `None` early, which looks like a timeout.
        client.set("enable.auto.commit", "false");
        client
    }

    /// Returns the committed records of a partition.
    pub(crate) fn records(&self, topic: &str, partition: i32) -> Vec<KafkaRecord> {
        let mut found = Vec::new();
        self.read(topic, partition, |record| found.push(record));
        found
    }

    /// Calls `show` for each committed record. Kafka acknowledges a commit before it writes the marker, so this first
    /// waits until no transaction is open.
    pub(crate) fn read(&self, topic: &str, partition: i32, mut show: impl FnMut(KafkaRecord)) {
        self.wait_for_markers(topic, partition);
        let consumer: BaseConsumer = self.client().create().unwrap();
        let mut all = TopicPartitionList::new();
        all.add_partition_offset(topic, partition, Offset::Beginning).unwrap();
        consumer.assign(&all).unwrap();
        loop {
            let Some(polled) = consumer.poll(Duration::from_secs(60)) else {
                let marks = consumer.fetch_watermarks(topic, partition, Duration::from_secs(5));
                panic!("poll timed out at position {:?}; the watermarks are {marks:?}", consumer.position());
            };
            match polled {
                Err(KafkaError::PartitionEOF(_)) => return,
                message => {
                    let message = message.unwrap();
                    let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
                    let headers = headers.map(|header| (header.key.to_owned(), header.value.map(<[u8]>::to_vec)));
                    show(KafkaRecord {
                        key: message.key().map(<[u8]>::to_vec),
                        value: message.payload().map(<[u8]>::to_vec),
                        time: message.timestamp().to_millis(),
                        headers: headers.collect(),
                    });
                }
            }
        }
    }

    fn wait_for_markers(&self, topic: &str, partition: i32) {
        let readers: [BaseConsumer; 2] = ["read_uncommitted", "read_committed"]
            .map(|level| self.client().set("isolation.level", level).create().unwrap());
        let until = Instant::now() + Duration::from_secs(120);
        loop {
            let [all, stable] =
                readers.each_ref().map(|reader| reader.fetch_watermarks(topic, partition, Duration::from_secs(10)));
            if all.is_ok() && all == stable {
                return;
            }
            assert!(Instant::now() < until, "a transaction is still open: watermarks {all:?}, stable {stable:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns the name of each topic, with the fewest in-sync replicas of its partitions.
    pub(crate) fn in_sync_replicas(&self) -> Vec<(String, usize)> {
        let consumer: BaseConsumer = self.client().create().unwrap();
        let metadata = consumer.fetch_metadata(None, Duration::from_secs(60)).unwrap();
        let fewest = |topic: &MetadataTopic| topic.partitions().iter().map(|partition| partition.isr().len()).min();
        metadata.topics().iter().map(|topic| (topic.name().to_owned(), fewest(topic).unwrap_or(0))).collect()
    }

    pub(crate) fn create(&self, topic: &str, partitions: i32, settings: &[(&str, &str)]) {
        self.create_replicated(topic, partitions, 1, settings);
    }

    pub(crate) fn create_replicated(&self, topic: &str, partitions: i32, replicas: i32, settings: &[(&str, &str)]) {
        use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};

        let mut client = ClientConfig::new();
        let admin: AdminClient<DefaultClientContext> =
            client.set("bootstrap.servers", self.address()).create().unwrap();
        let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(replicas));
        let new = settings.iter().fold(new, |new, (key, value)| new.set(key, value));
        let created = pollster::block_on(admin.create_topics([&new], &AdminOptions::new())).unwrap();
        assert!(created.iter().all(Result::is_ok), "{created:?}");
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        let _ = script(&["stop", &self.data()]); // it also exits by itself after a timeout
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            println!("Kafka's data and its log are kept in {}", self.data());
        }
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct KafkaRecord {
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) time: Option<i64>,
    pub(crate) headers: Vec<(String, Option<Vec<u8>>)>,
}
