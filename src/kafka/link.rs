//! The cluster's side: a transactional producer, and what is written down there of how far a mirror has come.

use std::collections::HashMap;
use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::{ClientContext, DefaultClientContext};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Header, Message, OwnedHeaders};
use rdkafka::metadata::{Metadata, MetadataTopic};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext, PurgeConfig};
use rdkafka::topic_partition_list::{Offset as At, TopicPartitionList};
use uuid::Uuid;

use super::backlog::OWN_PREFIX;
use super::config::{FIXED, MirrorConfig};
use super::copying::PLACE;
use super::corruption::is_unreadable;
use super::flush::flush;
use super::refusal::is_moving;
use super::threads::ask_until;
use crate::clock::{Clock, SystemClock};
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind};
use crate::record::Record;
use crate::sync::{AtomicU64, Mutex, Ordering};
use crate::topic::check_topic_name;
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};

/// How long one question to the cluster may take. Who waits for longer asks again.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(10);

/// For how long an answer is asked for again that a broker gives while it is behind the others.
pub(super) const CATCH_UP: Duration = Duration::from_secs(2);

/// Time between two looks at whether somebody wants an end.
const STEP: Duration = Duration::from_millis(100);

/// How long the end of a transaction waits at a time, and how often, before it takes whole steps: what it waits too long is lost to
/// the next one, but a cluster can be away for days.
const MOMENT: Duration = Duration::from_millis(2);
const MOMENTS: u32 = 250;

/// Records between two looks at what was told of those before.
const TOLD_EVERY: usize = 4096;

/// Steps within which it is told why a transaction has failed.
const TOLD_WITHIN: u32 = 50;

/// Bytes of a record that librdkafka takes: the cluster knows its own limit.
const RECORD_MAX: &str = "1000000000";

/// `transaction.timeout.ms`, unless it is set: librdkafka's default.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The key under which each session makes itself known in the topic of places.
const SESSION: &str = "session";

/// A session with the cluster: from its begin on, no earlier one of the same mirror can write.
pub(super) struct Link {
    producer: BaseProducer<Reports>,
    cluster: Admin,
    /// In which it is written down how far the mirror has come. Its own: an open transaction of another one would hide the end.
    places_topic: String,
    /// Records of the transaction, for those that the cluster refuses.
    sent: usize,
    /// After which the cluster aborts a transaction.
    timeout: Duration,
    /// When the last transaction began, by the clock that goes on while the machine sleeps.
    began: Option<Duration>,
}

/// Asks a cluster, and has it make topics. A producer would have them made by looking for them.
pub(super) struct Admin {
    pub(super) reader: BaseConsumer<Reports>,
    admin: AdminClient<DefaultClientContext>,
}

/// Why something did not work.
pub(super) enum Failure {
    /// Something that may be over in a moment, or the mirror's own end.
    Passing(Error),
    /// Another try would end the same.
    Lasting(Error),
    /// These records were refused as such, or are among those that were. Without any, the transaction has to be sent once more.
    Refused(Vec<Refused>),
}

/// A record that was refused.
pub(super) struct Refused {
    /// Its number in the transaction.
    pub(super) number: usize,
    pub(super) why: String,
    pub(super) fault: Fault,
}

/// What was wrong with a record, as far as that changes what is done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// It was called invalid, and has no key.
    NoKey,
    Time,
    Other,
}

pub(super) type Outcome<T> = Result<T, Failure>;

/// What librdkafka says in between.
#[derive(Default)]
pub(super) struct Reports {
    /// The number of each record that failed, why, and whether it has a key.
    refused: Mutex<Vec<(usize, RDKafkaErrorCode, bool)>>,
    /// The last thing that went wrong with a connection, until something works.
    said: Mutex<Option<String>>,
    /// Lines of the log. Each ends a poll as if there were nothing more.
    lines: AtomicU64,
}

impl ClientContext for Reports {
    /// `[thrd:host:1/bootstrap]: host:1/bootstrap: Connect to ipv4#127.0.0.1:1 failed: Connection refused (after 0ms in state ..)`:
    /// what went wrong with a connection is told here in full.
    fn log(&self, level: RDKafkaLogLevel, kind: &str, text: &str) {
        tracing::debug!(?level, "librdkafka: {text}");
        self.lines.fetch_add(1, Ordering::Relaxed);
        if kind == "FAIL" {
            let text = text.split_once("]: ").map_or(text, |(_, text)| text);
            let text = text.split(" (after ").next().unwrap_or(text);
            *self.said.lock() = Some(text.replace("/bootstrap", ""));
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, "librdkafka: {reason}");
        self.said.lock().get_or_insert_with(|| reason.to_owned());
    }
}

impl ConsumerContext for Reports {}

impl ProducerContext for Reports {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, number: usize) {
        if let Err((error, record)) = result {
            let code = error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Unknown);
            self.refused.lock().push((number, code, record.key().is_some()));
        }
    }
}

impl Reports {
    fn said(&self) -> Option<String> {
        self.said.lock().clone()
    }
}

pub(super) fn cluster_error(reason: impl Into<String>, is_retriable: bool) -> Error {
    Error::new(ErrorKind::Cluster { reason: reason.into(), is_retriable })
}

/// Why a transaction was given up of which the cluster has said nothing.
const SILENCE: &str = "no answer";

const TAKEN_OVER: &str = "another mirror with the same id has taken over";

pub(super) fn is_silence(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Cluster { reason, .. } if reason == SILENCE)
}

/// Whether a connection has failed because the cluster refuses the login. librdkafka has the same error code, and the word
/// "authentication", for a connection that breaks before or during a login.
fn is_login_refused(said: &str) -> bool {
    let is_answer = said.contains("SASL authentication error: ") && !said.contains("SaslAuthenticateRequest failed");
    is_answer || said.contains("SASL SCRAM authentication failed") || said.contains("Unsupported SASL mechanism")
}

/// What a failed call means, with what the connections have said. What the cluster refuses for good it refuses again.
pub(super) fn judge(what: &str, error: &KafkaError, said: Option<String>) -> Failure {
    use RDKafkaErrorCode::{
        ClusterAuthorizationFailed, GroupAuthorizationFailed, InvalidConfig, InvalidPartitions,
        InvalidReplicationFactor, InvalidTopic, PolicyViolation, SaslAuthenticationFailed, TopicAuthorizationFailed,
        TransactionalIdAuthorizationFailed, UnsupportedFeature,
    };
    let lasting = [
        ClusterAuthorizationFailed,
        GroupAuthorizationFailed,
        InvalidConfig,
        InvalidPartitions,
        InvalidReplicationFactor,
        InvalidTopic,
        PolicyViolation,
        SaslAuthenticationFailed,
        TopicAuthorizationFailed,
        TransactionalIdAuthorizationFailed,
        UnsupportedFeature,
    ];
    if is_unreadable(error) {
        return Failure::Lasting(cluster_error(
            format!("could not {what}: a batch is corrupt or unreadable: {error}"),
            false,
        ));
    }
    let code = if let KafkaError::AdminOp(code) = error { Some(*code) } else { error.rdkafka_error_code() };
    let is_fatal = matches!(error, KafkaError::Transaction(error) if error.is_fatal());
    let is_refused = said.as_deref().is_some_and(is_login_refused);
    let is_lasting = is_fatal || is_refused || code.is_some_and(|code| lasting.contains(&code));
    let text = match (code, said) {
        (Some(RDKafkaErrorCode::Fenced), _) => TAKEN_OVER.to_owned(),
        // That is all that librdkafka tells of a cluster which closes the connection.
        (_, Some(said)) if said.ends_with("brokers are down") => {
            format!("could not {what}: {said}, or they want TLS or a SASL login: check security.protocol")
        }
        (_, Some(said)) => format!("could not {what}: {said}"),
        (_, None) => format!("could not {what}: {error}"),
    };
    let error = cluster_error(text, !is_lasting);
    if is_lasting { Failure::Lasting(error) } else { Failure::Passing(error) }
}

/// The settings of a client that reads what is committed.
pub(super) fn reading(properties: &[(String, String)]) -> ClientConfig {
    let mut client = ClientConfig::new();
    client.set("fetch.wait.max.ms", "10"); // who asks wants to know what is there
    client.set("check.crcs", "true"); // off by default in librdkafka
    properties.iter().for_each(|(key, value)| _ = client.set(key, value));
    FIXED.iter().for_each(|(key, value)| _ = client.set(*key, *value)); // the others may be meant for an application's clients
    client
}

/// The error of settings with which no client can be made.
pub(super) fn wrong(error: KafkaError) -> Failure {
    const NEEDS_SSL: &str = "the feature kafka-ssl, or the feature ssl of the thalweg command";
    let text = match &error {
        KafkaError::ClientConfig(_, said, key, _) if said.contains("OpenSSL not available") => {
            format!("{key} asks for OpenSSL, which needs {NEEDS_SSL}")
        }
        KafkaError::ClientConfig(_, said, key, _) => without_value(key, said),
        KafkaError::ClientCreation(said) if said.starts_with("No provider for SASL mechanism") => {
            format!(
                "this build lacks the sasl.mechanism, which is GSSAPI unless set. It has PLAIN; SCRAM needs {NEEDS_SSL}"
            )
        }
        error => error.to_string(),
    };
    Failure::Lasting(Error::illegal_argument(format!("the settings of the cluster's client: {text}")))
}

/// Why librdkafka refuses a setting. The value can be a password, so only those parts are kept that never have it.
fn without_value(key: &str, said: &str) -> String {
    if said.starts_with("No such configuration property") {
        return format!("librdkafka has no setting {key}");
    }
    let is_unsupported = said.starts_with("Unsupported value") || said.contains("not supported in this build");
    match said.rsplit_once(" is outside allowed range ") {
        _ if is_unsupported => format!("this build of librdkafka does not support {key}, or its value"),
        Some((_, range)) if said.starts_with("Configuration property") => {
            format!("{key} has the range {}", range.trim())
        }
        _ => format!("librdkafka does not take the value of {key}"),
    }
}

impl Admin {
    pub(super) fn connect(properties: &[(String, String)]) -> Outcome<Self> {
        let client = reading(properties);
        let reader = client.create_with_context(Reports::default()).map_err(wrong)?;
        Ok(Admin { reader, admin: client.create().map_err(wrong)? })
    }

    pub(super) fn failed(&self, what: &str, error: &KafkaError) -> Failure {
        // What was said comes with polls, and the last word counts.
        let lines = || self.reader.context().lines.load(Ordering::Relaxed);
        loop {
            let before = lines();
            if !matches!(self.reader.poll(Duration::ZERO), Some(Err(_))) && before == lines() {
                break;
            }
        }
        judge(what, error, self.reader.context().said())
    }

    /// Asks for one topic, or for all.
    fn metadata(&self, topic: Option<&str>) -> Outcome<Metadata> {
        let found = self.reader.fetch_metadata(topic, ANSWER_MAX).map_err(|error| self.failed("connect", &error))?;
        *self.reader.context().said.lock() = None;
        Ok(found)
    }

    /// Ends an assignment of the reader, with what is still on its way.
    pub(super) fn leave(&self) -> Outcome<()> {
        let left = self.reader.assign(&TopicPartitionList::new());
        left.map_err(|error| self.failed("end reading", &error))?;
        while self.reader.poll(Duration::ZERO).is_some() {}
        Ok(())
    }

    /// The number of partitions of a topic, if it is there.
    pub(super) fn partitions(&self, name: &str) -> Outcome<Option<i32>> {
        if check_topic_name(name).is_err() {
            return Ok(None); // the binding panics of some
        }
        let found = self.metadata(Some(name))?;
        let topic = found.topics().iter().find(|topic| topic.name() == name && topic.error().is_none());
        Ok(topic.map(|topic| i32::try_from(topic.partitions().len()).unwrap_or(i32::MAX)))
    }

    /// All topics, with their numbers of partitions.
    pub(super) fn topics(&self) -> Outcome<Vec<(String, i32)>> {
        let found = self.metadata(None)?;
        let count = |topic: &MetadataTopic| i32::try_from(topic.partitions().len()).unwrap_or(i32::MAX);
        Ok(found.topics().iter().map(|topic| (topic.name().to_owned(), count(topic))).collect())
    }

    /// The start and the end of a partition.
    pub(super) fn ends(&self, topic: &str, partition: i32) -> Outcome<(Offset, Offset)> {
        let ends = ask_until(
            ANSWER_MAX,
            |left| self.reader.fetch_watermarks(topic, partition, left),
            |ends| !ends.as_ref().is_err_and(is_moving),
        );
        ends.map_err(|error| self.failed("look for the end of a topic", &error))
    }

    /// The settings of a topic that it would have here, too.
    pub(super) fn topic_config(&self, name: &str) -> Outcome<TopicConfig> {
        Self::config_of(&self.settings(name)?)
    }

    /// The same at once, with defaults if the cluster does not tell them. `None` if the topic is gone.
    pub(super) fn topic_config_or_default(&self, name: &str) -> Outcome<Option<TopicConfig>> {
        match self.describe(name) {
            Ok(known) if !known.is_empty() => Self::config_of(&known).map(Some),
            _ if matches!(self.partitions(name), Ok(None)) => Ok(None),
            described => described.map(|_| Some(TopicConfig::new())),
        }
    }

    fn config_of(known: &HashMap<String, String>) -> Outcome<TopicConfig> {
        const KEYS: [&str; 6] = [
            "cleanup.policy",
            "max.message.bytes",
            "message.timestamp.type",
            "retention.bytes",
            "retention.ms",
            "segment.ms",
        ];
        let settings = KEYS.iter().filter_map(|key| Some((*key, known.get(*key)?.as_str())));
        TopicConfig::from_properties(settings).map_err(Failure::Lasting)
    }

    /// The time of the record at an offset, or behind it. Nobody else reads meanwhile.
    pub(super) fn timestamp_at(&self, partition: &TopicPartition, offset: Offset) -> Outcome<Timestamp> {
        let failed = |error: KafkaError| self.failed("read a record", &error);
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(partition.topic(), partition.partition(), At::Offset(offset)).map_err(failed)?;
        self.reader.assign(&list).map_err(failed)?;
        let found = match self.reader.poll(ANSWER_MAX) {
            Some(Ok(message)) => Ok(message.timestamp().to_millis().unwrap_or(NO_TIMESTAMP)),
            Some(Err(KafkaError::PartitionEOF(_))) => Ok(NO_TIMESTAMP),
            Some(Err(error)) => Err(failed(error)),
            None => Err(Failure::Passing(cluster_error("no answer while it reads a record", true))),
        };
        self.leave()?;
        found
    }

    /// Whether the record at an offset has the time, key and value of `record`. `None` if there is none. Nobody else reads meanwhile.
    pub(super) fn has(&self, there: &TopicPartition, offset: Offset, record: &Record<'_>) -> Outcome<Option<bool>> {
        let failed = |error: KafkaError| self.failed("compare a record", &error);
        let mut wanted = TopicPartitionList::new();
        wanted.add_partition_offset(there.topic(), there.partition(), At::Offset(offset)).map_err(failed)?;
        self.reader.assign(&wanted).map_err(failed)?;
        let is_same = match self.reader.poll(ANSWER_MAX) {
            None => return Err(Failure::Passing(cluster_error("no answer while it compares a record", true))),
            Some(Err(KafkaError::PartitionEOF(_))) => None,
            Some(found) => {
                let found = found.map_err(failed)?;
                let time = found.timestamp().to_millis().unwrap_or(NO_TIMESTAMP);
                let here = (record.timestamp(), record.key(), record.value());
                (found.offset() == offset).then(|| here == (time, found.key(), found.payload()))
            }
        };
        self.leave()?;
        Ok(is_same)
    }

    /// The number of partitions that a topic has on the cluster, where it is made if it is not there.
    pub(super) fn ensure_topic(&self, name: &str, partitions: i32, config: &TopicConfig) -> Outcome<i32> {
        if let Some(there) = self.partitions(name)? {
            return Ok(there);
        }
        if self.create(name, partitions, config)? {
            Ok(partitions)
        } else {
            Ok(self.partitions(name)?.unwrap_or(partitions))
        }
    }

    /// Makes a topic. False if there is one.
    pub(super) fn create(&self, name: &str, partitions: i32, config: &TopicConfig) -> Outcome<bool> {
        // Not what a cluster may not know. Records keep their times: a shorter retention there would delete them on arrival.
        let kept = ["cleanup.policy", "max.message.bytes", "message.timestamp.type", "retention.bytes", "retention.ms"];
        let is_kept = |key: &str| kept.contains(&key);
        let settings = config.to_properties();
        let settings = settings.iter().filter(|(key, value)| is_kept(key) && !value.is_empty());
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(-1));
        let topic = settings.fold(topic, |topic, (key, value)| topic.set(key, value));
        let options = AdminOptions::new().operation_timeout(Some(ANSWER_MAX)).request_timeout(Some(ANSWER_MAX));
        let created = pollster::block_on(self.admin.create_topics([&topic], &options));
        match created.map_err(|error| self.failed("create a topic", &error))?.pop() {
            None | Some(Ok(_)) => {
                self.wait_for_topic(name);
                Ok(true)
            }
            Some(Err((_, RDKafkaErrorCode::TopicAlreadyExists))) => {
                self.wait_for_topic(name);
                Ok(false)
            }
            Some(Err((_, code))) => Err(judge(&format!("create topic {name} there"), &KafkaError::AdminOp(code), None)),
        }
    }

    /// The controller answers for a new topic before the brokers know it. It is made all the same if they take too long.
    fn wait_for_topic(&self, name: &str) {
        let _ = ask_until(ANSWER_MAX, |_| self.partitions(name), |found| !matches!(found, Ok(None)));
    }

    pub(super) fn delete(&self, name: &str) -> Outcome<()> {
        let options = AdminOptions::new().operation_timeout(Some(ANSWER_MAX)).request_timeout(Some(ANSWER_MAX));
        let deleted = pollster::block_on(self.admin.delete_topics(&[name], &options));
        match deleted.map_err(|error| self.failed("delete a topic", &error))?.pop() {
            None | Some(Ok(_)) => Ok(()),
            Some(Err((_, code))) => Err(judge(&format!("delete topic {name}"), &KafkaError::AdminOp(code), None)),
        }
    }

    /// The settings of a topic.
    pub(super) fn settings(&self, name: &str) -> Outcome<HashMap<String, String>> {
        let found = ask_until(CATCH_UP, |_| self.describe(name), |found| !found.as_ref().is_ok_and(HashMap::is_empty))?;
        if found.is_empty() {
            let text =
                format!("could not read the settings of topic {name}: it is gone, or DescribeConfigs is not allowed");
            return Err(Failure::Passing(cluster_error(text, true)));
        }
        Ok(found)
    }

    /// Empty if the cluster refuses: the binding drops that error.
    fn describe(&self, name: &str) -> Outcome<HashMap<String, String>> {
        let (topic, options) = (ResourceSpecifier::Topic(name), AdminOptions::new().request_timeout(Some(ANSWER_MAX)));
        let described = pollster::block_on(self.admin.describe_configs([&topic], &options));
        let described = described.map_err(|error| self.failed("read the settings of a topic", &error))?;
        let entries = described.into_iter().filter_map(|found| found.ok()).flat_map(|found| found.entries);
        Ok(entries.filter_map(|entry| Some((entry.name, entry.value?))).collect())
    }
}

impl Link {
    /// Connects, ends what an earlier session has begun, and reads what was written down last under each key.
    ///
    /// Batches have at most `batch_bytes`: what the smallest limit of a topic is. `goes_on` is as for [`commit`](Link::commit).
    pub(super) fn open(
        config: &MirrorConfig,
        id: &str,
        batch_bytes: i64,
        goes_on: impl FnMut(Option<String>) -> bool,
    ) -> Outcome<(Self, HashMap<String, String>)> {
        let cluster = Admin::connect(&config.properties)?;
        let name = format!("{OWN_PREFIX}{id}");
        cluster.ensure_topic(&name, 1, &TopicConfig::new().cleanup_policy(CleanupPolicy::Compact))?;
        if cluster.settings(&name)?.get("cleanup.policy").is_some_and(|policy| policy != "compact") {
            let text =
                format!("topic {name} has to be compacted (cleanup.policy=compact): it says what was handed over");
            return Err(Failure::Lasting(cluster_error(text, false)));
        }
        let mut client = ClientConfig::new();
        client.set("message.max.bytes", RECORD_MAX).set("compression.type", "lz4").set("linger.ms", "20");
        config.properties.iter().for_each(|(key, value)| _ = client.set(key, value));
        client.set("transactional.id", &name).set("batch.size", batch_bytes.to_string());
        let producer = client.create_with_context(Reports::default()).map_err(wrong)?;
        let timeout = client.get("transaction.timeout.ms").and_then(|time| time.parse().ok());
        let timeout = timeout.map_or(TRANSACTION_TIMEOUT, Duration::from_millis);
        let mut link = Link { producer, cluster, places_topic: name, sent: 0, timeout, began: None };
        link.producer.init_transactions(ANSWER_MAX).map_err(|error| {
            let what = "begin transactions, which need as many brokers as transaction.state.log.replication.factor";
            link.failed(
                if error.rdkafka_error_code() == Some(RDKafkaErrorCode::OperationTimedOut) { what } else { "begin" },
                &error,
            )
        })?;
        let places = link.read_places(goes_on)?;
        Ok((link, places))
    }

    pub(super) fn cluster(&self) -> &Admin {
        &self.cluster
    }

    /// What the connections have said since the transaction began.
    fn said(&self) -> Option<String> {
        self.producer.poll(Duration::ZERO);
        self.producer.context().said()
    }

    fn failed(&self, what: &str, error: &KafkaError) -> Failure {
        // The cluster ends a transaction that takes too long by fencing its producer, as if another one had taken over. What
        // really lasts shows again in the next session.
        if self.began.is_some_and(|began| self.timeout <= SystemClock.uptime().saturating_sub(began)) {
            let text = format!("could not {what} within transaction.timeout.ms: {error}");
            return Failure::Passing(cluster_error(text, true));
        }
        if self.is_fenced() {
            return Failure::Lasting(cluster_error(TAKEN_OVER, false)); // another session would fence the other mirror
        }
        judge(what, error, self.said())
    }

    /// The call or the record that fails because of a fence can have any error.
    fn is_fenced(&self) -> bool {
        matches!(self.producer.client().fatal_error(), Some((RDKafkaErrorCode::Fenced, _)))
    }

    /// Reads all that is committed in the topic of places. A cluster can show less than there is for a while, as after a change of
    /// leaders: what is read is all when the mark is among it that this session writes first.
    fn read_places(&mut self, goes_on: impl FnMut(Option<String>) -> bool) -> Outcome<HashMap<String, String>> {
        let session = Uuid::new_v4().to_string();
        self.begin()?;
        self.commit(&[(SESSION.to_owned(), session.clone())], goes_on)?;
        let failed = |error: KafkaError| self.cluster.failed("read how far it has come", &error);
        let mut all = TopicPartitionList::new();
        all.add_partition_offset(&self.places_topic, 0, At::Beginning).map_err(failed)?;
        self.cluster.reader.assign(&all).map_err(failed)?;
        let mut places = HashMap::new();
        while places.get(SESSION) != Some(&session) {
            match self.cluster.reader.poll(ANSWER_MAX) {
                None => {
                    let text = "the cluster does not show how far the mirror has come";
                    return Err(Failure::Passing(cluster_error(text, true)));
                }
                Some(Err(KafkaError::PartitionEOF(_))) => {}
                Some(message) => {
                    let message = message.map_err(failed)?;
                    let text = |bytes: Option<&[u8]>| String::from_utf8(bytes?.to_vec()).ok();
                    places.extend(text(message.key()).zip(text(message.payload())));
                }
            }
        }
        self.cluster.leave()?;
        Ok(places)
    }

    pub(super) fn begin(&mut self) -> Outcome<()> {
        (self.sent, self.began) = (0, Some(SystemClock.uptime()));
        self.producer.context().refused.lock().clear();
        *self.producer.context().said.lock() = None;
        self.producer.begin_transaction().map_err(|error| self.failed("begin", &error))
    }

    /// Commits a group's offsets in a transaction. A thalweg server syncs such a commit whatever its `offsets.topic.durability`.
    pub(super) fn commit_offsets(
        &mut self,
        offsets: &TopicPartitionList,
        group: &ConsumerGroupMetadata,
    ) -> Outcome<()> {
        self.begin()?;
        self.producer
            .send_offsets_to_transaction(offsets, group, ANSWER_MAX)
            .and_then(|()| self.producer.commit_transaction(ANSWER_MAX))
            .map_err(|error| self.failed("commit the offsets of a group", &error))
    }

    /// Takes back what was sent since [`begin`](Link::begin).
    pub(super) fn abort(&self) -> Outcome<()> {
        // What became of its records has to be told first: the next ones must not be taken for them.
        // A batch that was in flight behind a refused one comes back into the queue, and stays there: one purge is not enough.
        let empty = |_| {
            self.producer.purge(PurgeConfig::default().queue());
            self.producer.flush(STEP)
        };
        ask_until(ANSWER_MAX, empty, Result::is_ok).map_err(|error| self.failed("abort", &error))?;
        self.producer.abort_transaction(ANSWER_MAX).map_err(|error| self.failed("abort", &error))
    }

    /// Sends a record in the transaction that has begun, with the next number.
    pub(super) fn send(&mut self, topic: &str, partition: i32, record: &Record<'_>) -> Outcome<()> {
        let mut out = BaseRecord::with_opaque_to(topic, self.sent).partition(partition);
        (out.key, out.payload) = (record.key(), record.value());
        out.timestamp = Some(record.timestamp()).filter(|time| *time != NO_TIMESTAMP);
        let mut headers = record.headers().filter(|header| header.key() != PLACE).peekable();
        if headers.peek().is_some() {
            let all = headers.fold(OwnedHeaders::new(), |all, header| {
                all.insert(Header { key: &header.key(), value: header.value() })
            });
            out.headers = Some(all);
        }
        self.enqueue(out)?;
        self.sent += 1;
        if self.sent.is_multiple_of(TOLD_EVERY) {
            self.producer.poll(Duration::ZERO); // or all of it would be left for the end
        }
        Ok(())
    }

    fn enqueue(&self, mut record: BaseRecord<'_, [u8], [u8], usize>) -> Outcome<()> {
        let mut was_empty = false;
        loop {
            let (error, again) = match self.producer.send(record) {
                Ok(()) => return Ok(()),
                Err(refused) => refused,
            };
            let too_large = |setting: &str| {
                let why = format!("it is larger than the mirror's {setting}");
                Err(Failure::Refused(vec![Refused { number: again.delivery_opaque, why, fault: Fault::Other }]))
            };
            match error {
                KafkaError::MessageProduction(RDKafkaErrorCode::MessageSizeTooLarge) => {
                    return too_large("message.max.bytes");
                }
                KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) if was_empty => {
                    return too_large("queue.buffering.max.kbytes");
                }
                KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) => {
                    self.producer.poll(STEP);
                    self.check_refused()?;
                    was_empty = self.producer.in_flight_count() == 0;
                }
                error => {
                    // The transaction has failed. Why comes with what is told of its records.
                    for _ in 0..TOLD_WITHIN {
                        self.producer.poll(STEP);
                        self.check_refused()?;
                    }
                    return Err(self.failed("send", &error));
                }
            }
            record = again;
        }
    }

    /// What was refused as such ends the transaction; what may be over in a moment does, too.
    fn check_refused(&self) -> Outcome<()> {
        use RDKafkaErrorCode::{
            InvalidMessage, InvalidMessageSize, InvalidRecord, InvalidTimestamp, MessageSizeTooLarge, PolicyViolation,
            PurgeInflight, PurgeQueue,
        };

        if self.is_fenced() {
            return Err(self.failed("send", &KafkaError::MessageProduction(RDKafkaErrorCode::Fenced)));
        }
        let refused = self.producer.context().refused.lock();
        let why = |code: &RDKafkaErrorCode| match code {
            MessageSizeTooLarge | InvalidMessageSize => Some("it is larger than the topic's max.message.bytes there"),
            InvalidRecord => Some("the topic does not take such a record; one that is compacted needs a key"),
            InvalidTimestamp => {
                Some("its time is outside of the topic's message.timestamp.before.max.ms and after.max.ms")
            }
            InvalidMessage | PolicyViolation => Some("the cluster does not take such a record"),
            _ => None,
        };
        let records = refused.iter().filter_map(|(number, code, has_key)| {
            let why = format!("{} ({code})", why(code)?);
            let fault = match code {
                InvalidRecord if !has_key => Fault::NoKey,
                InvalidTimestamp => Fault::Time,
                _ => Fault::Other,
            };
            Some(Refused { number: *number, why, fault })
        });
        let records: Vec<_> = records.collect();
        if !records.is_empty() {
            return Err(Failure::Refused(records));
        }
        // Records are purged because of another one, which can be told after them.
        match refused.iter().map(|(_, code, _)| code).find(|code| !matches!(code, PurgeQueue | PurgeInflight)) {
            None if refused.is_empty() || self.producer.in_flight_count() != 0 => Ok(()),
            None => Err(Failure::Refused(Vec::new())),
            Some(code) => Err(judge("send", &KafkaError::MessageProduction(*code), self.producer.context().said())),
        }
    }

    /// Writes down how far the mirror has come, and commits all of it. `goes_on` says whether to wait any longer, and hears what the
    /// connections say.
    pub(super) fn commit(
        &mut self,
        places: &[(String, String)],
        mut goes_on: impl FnMut(Option<String>) -> bool,
    ) -> Outcome<()> {
        for (key, place) in places {
            let record = BaseRecord::with_opaque_to(&self.places_topic, usize::MAX).partition(0);
            self.enqueue(record.key(key.as_bytes()).payload(place.as_bytes()))?;
        }
        let mut moments = 0..MOMENTS;
        while self.producer.in_flight_count() != 0 {
            flush(&self.producer, MOMENT);
            self.producer.poll(moments.next().map_or(STEP, |_| MOMENT)); // always takes that long
            self.check_refused()?;
            let said = self.producer.context().said();
            if !goes_on(said.clone()) {
                let text = said.map_or(SILENCE.to_owned(), |said| format!("could not send: {said}"));
                return Err(Failure::Passing(cluster_error(text, true)));
            }
        }
        self.check_refused()?;
        if !self.producer.context().refused.lock().is_empty() {
            return Err(Failure::Refused(Vec::new())); // purged ones: a line of librdkafka's log counts as in flight, too
        }
        // Whether it was committed is known when this returns, or else to the next session.
        self.producer.commit_transaction(ANSWER_MAX).map_err(|error| self.failed("commit", &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_login_lasts() {
        let error = KafkaError::MessageConsumption(RDKafkaErrorCode::Authentication);
        let lasts = |said: &str| matches!(judge("connect", &error, Some(said.to_owned())), Failure::Lasting(_));
        assert!(lasts("h:1: SASL authentication error: Authentication failed: Invalid username or password"));
        assert!(lasts("h:1: SASL PLAIN mechanism handshake failed: Broker: Unsupported SASL mechanism"));
        assert!(!lasts("h:1: Disconnected: verify security.protocol, broker might require SASL authentication"));
        assert!(!lasts("h:1: SASL authentication error: SaslAuthenticateRequest failed: Local: Timed out"));
        assert!(!lasts("h:1: SASL PLAIN mechanism handshake failed: Local: Broker transport failure"));
    }
}
