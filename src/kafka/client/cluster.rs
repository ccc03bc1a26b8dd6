//! A cluster in the place of a broker.

use std::fmt;

use rdkafka::config::ClientConfig;
use uuid::Uuid;

use super::reader::KafkaReader;
use super::writer::KafkaWriter;
#[cfg(doc)]
use crate::broker::Broker;
use crate::config::{ConsumerConfig, ProducerConfig, TopicConfig};
use crate::consumer::Consumer;
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::Admin;
use crate::kafka::failure::Failure;
use crate::kafka::threads::{Alarms, Worker};
use crate::producer::Producer;
use crate::serialization::{Allow, DeserializerError, Schemas, SerializerError};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::topic::{TopicDescription, check_topic_name};

/// A Kafka cluster, which gives the same [`Producer`] and [`Consumer`] as a [`Broker`]: a program that outgrows its machine goes on
/// with other settings. The [manual](crate::manual::cluster) says where they differ.
///
/// ```no_run
/// use thalweg::kafka::Cluster;
/// use thalweg::{ConsumerConfig, ProducerConfig, ProducerRecord};
///
/// # fn main() -> thalweg::Result<()> {
/// let cluster = Cluster::connect("kafka-1:9092,kafka-2:9092")?;
/// let producer = cluster.producer(ProducerConfig::new())?;
/// producer.send(ProducerRecord::new("orders", "two pears"))?.wait()?;
/// let mut consumer = cluster.consumer(ConsumerConfig::new().group_id("billing"))?;
/// consumer.subscribe(&["orders"])?;
/// # Ok(())
/// # }
/// ```
///
/// Clones are the same connection. What was made from it goes on when it is dropped.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<Connection>);

/// Where a cluster is, and how to talk to it.
///
/// ```
/// use thalweg::kafka::ClusterConfig;
///
/// let config = ClusterConfig::new("kafka-1:9092").property("security.protocol", "SASL_SSL").property("sasl.username", "billing");
/// # drop(config);
/// ```
#[derive(Clone)]
pub struct ClusterConfig(Vec<(String, String)>);

/// What everything that was made from a cluster shares.
pub(super) struct Connection {
    properties: Vec<(String, String)>,
    pub(super) admin: Arc<Admin>,
    /// Held by whoever reads records with the admin's client.
    pub(super) reading: Mutex<()>,
    pub(super) questions: Worker,
    pub(super) alarms: Alarms,
    closed: AtomicBool,
}

impl fmt::Debug for Connection {
    /// Without properties, which can have passwords in them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("closed", &self.closed).finish_non_exhaustive()
    }
}

impl ClusterConfig {
    /// The cluster with these `bootstrap.servers`: `HOST:PORT`, or several with commas in between.
    pub fn new(bootstrap_servers: impl Into<String>) -> Self {
        ClusterConfig(vec![("bootstrap.servers".to_owned(), bootstrap_servers.into())])
    }

    /// A setting of librdkafka, for all producers and consumers: `security.protocol`, `sasl.username` and the like. It comes before
    /// what their own configurations say.
    pub fn property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.push((key.into(), value.into()));
        self
    }
}

impl fmt::Debug for ClusterConfig {
    /// Without properties, which can have passwords in them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterConfig").finish_non_exhaustive()
    }
}

impl<T: Into<String>> From<T> for ClusterConfig {
    fn from(bootstrap_servers: T) -> Self {
        ClusterConfig::new(bootstrap_servers)
    }
}

impl Cluster {
    /// Connects, and fails if that does not work within 10 seconds.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for an address or a setting that can never be right,
    /// [`Cluster`](ErrorKind::Cluster) if nobody answers, or refuses.
    pub fn connect(config: impl Into<ClusterConfig>) -> Result<Self> {
        let ClusterConfig(properties) = config.into();
        crate::kafka::admin::check_addresses(&properties)?;
        let admin = Admin::connect(&properties).map_err(Failure::into_error)?;
        admin.topics().map_err(Failure::into_error)?;
        Ok(Cluster(Arc::new(Connection {
            properties,
            admin: Arc::new(admin),
            reading: Mutex::default(),
            questions: Worker::start("thalweg-kafka-ask")?,
            alarms: Alarms::start()?,
            closed: AtomicBool::new(false),
        })))
    }

    /// As [`Broker::producer`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer> {
        config.check()?;
        self.0.check_open()?;
        let writer = KafkaWriter::new(Arc::clone(&self.0), &config)?;
        Ok(Producer::remote(config, Box::new(writer)))
    }

    /// As [`Broker::consumer`].
    ///
    /// # Errors
    ///
    /// As there, and [`IllegalArgument`](ErrorKind::IllegalArgument) for an assignor that the cluster's client does not have.
    pub fn consumer(&self, config: ConsumerConfig) -> Result<Consumer> {
        config.check()?;
        self.0.check_open()?;
        let waiter = Arc::default();
        let reader = KafkaReader::new(Arc::clone(&self.0), &config, &waiter)?;
        Ok(Consumer::remote(config, Arc::new(reader), waiter))
    }

    /// As [`Broker::create_topic`]. The cluster gets `cleanup.policy`, `max.message.bytes`, `message.timestamp.type`, `retention.ms`
    /// and `retention.bytes`; all other settings are dropped. It decides on the number of replicas. The call waits for up to 10
    /// seconds until a broker shows the topic.
    ///
    /// # Errors
    ///
    /// [`TopicAlreadyExists`](ErrorKind::TopicAlreadyExists), [`InvalidTopic`](ErrorKind::InvalidTopic), and what the cluster refuses.
    pub fn create_topic(&self, name: &str, partitions: i32, config: TopicConfig) -> Result<TopicDescription> {
        self.0.check_open()?;
        check_topic_name(name)?;
        if self.0.admin.create(name, partitions, &config).map_err(Failure::into_error)? {
            return Ok(TopicDescription::new(name.into(), Uuid::nil(), partitions, config));
        }
        Err(Error::new(ErrorKind::TopicAlreadyExists { topic: name.to_owned() }))
    }

    /// As [`Broker::topic`]. Its id is not known.
    ///
    /// # Errors
    ///
    /// [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition), and why the cluster does not answer.
    pub fn topic(&self, name: &str) -> Result<TopicDescription> {
        self.0.check_open()?;
        let Some(partitions) = self.0.admin.partitions(name).map_err(Failure::into_error)? else {
            return Err(Error::new(ErrorKind::UnknownTopicOrPartition { topic: name.to_owned(), partition: None }));
        };
        let config = self.0.admin.topic_config(name).map_err(Failure::into_error)?;
        Ok(TopicDescription::new(name.into(), Uuid::nil(), partitions, config))
    }

    /// As [`Broker::delete_topic`]. The cluster takes a moment.
    ///
    /// # Errors
    ///
    /// As [`topic`](Cluster::topic).
    pub fn delete_topic(&self, name: &str) -> Result<()> {
        self.topic(name)?;
        self.0.admin.delete(name).map_err(Failure::into_error)
    }

    /// Ends what was made from it: producers take no more records, and consumers return [`Closed`](ErrorKind::Closed). Close them
    /// first, as with a broker.
    ///
    /// # Errors
    ///
    /// None so far.
    pub fn close(self) -> Result<()> {
        self.0.closed.store(true, Ordering::Release);
        Ok(())
    }
}

impl Connection {
    pub(super) fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) { Err(Error::new(ErrorKind::Closed)) } else { Ok(()) }
    }

    /// The settings of a client: those of `own` that librdkafka has, by the name that they have there and with the least that it
    /// takes, and behind them the cluster's.
    pub(super) fn client(&self, own: &[(&'static str, String)], names: &[(&str, &str, u64)]) -> ClientConfig {
        let mut client = ClientConfig::new();
        for (key, name, least) in names {
            let Some((_, value)) = own.iter().find(|(own, value)| own == key && !value.is_empty()) else { continue };
            match value.parse::<u64>() {
                Ok(number) if number < *least => client.set(*name, least.to_string()),
                _ => client.set(*name, value),
            };
        }
        self.properties.iter().for_each(|(key, value)| _ = client.set(key, value));
        client
    }
}

/// Schemas are kept in the data directory of a broker, and a cluster has none.
#[derive(Debug)]
pub(super) struct NoSchemas;

impl Schemas for NoSchemas {
    fn find(&self, _: &[u8]) -> std::result::Result<Option<Arc<str>>, DeserializerError> {
        Err("a Kafka cluster keeps no schemas: give the deserializer the schema".into())
    }

    /// Records name their schema all the same, and a deserializer that was given it finds it by that.
    fn add(&self, _: &[u8], _: &str, _: &Allow<'_>) -> std::result::Result<(), SerializerError> {
        Ok(())
    }
}
