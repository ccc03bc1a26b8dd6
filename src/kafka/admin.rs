//! The admin client, which reads a cluster's metadata and creates and deletes topics, and shared client settings.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rdkafka::admin::{NewPartitions, OwnedResourceSpecifier, ResourceSpecifier};
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, DeliveryResult, Message};
use rdkafka::metadata::{Metadata, MetadataTopic};
use rdkafka::producer::ProducerContext;
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};

use super::admin_route::{AdminAttempt, AdminRoute, RequestError, sole_result};
use super::error_mapping::is_leader_change;
use super::failure::{classify, cluster_error, config_failure, is_transient};
use super::native::{NativeError, create_topic, describe_group_settings, describe_topic, list_offsets};
use super::replication::Replication;
use super::threads::retry_until;
use crate::clock::{Clock, SystemClock};
use crate::config::TopicConfig;
use crate::error::{Error, Result};
use crate::record::Record;
use crate::sync::{AtomicU64, Mutex, Ordering};
use crate::topic::check_topic_name;
use crate::types::{NO_TIMESTAMP, Offset, Timestamp, TopicPartition};
use crate::wait::block_on;

/// Timeout of a single request to the cluster. Callers that need to wait longer repeat the request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to retry a request whose response may come from a broker with stale metadata.
pub(super) const STALE_METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// The `group.id` of consumers that never join a group or commit. librdkafka assigns partitions only to a consumer that
/// has one, and then looks for the group's coordinator. The cluster may deny that, which does not affect fetching.
pub(super) const PLACEHOLDER_GROUP: &str = "thalweg-mirror";

/// librdkafka settings that exactly-once delivery depends on, with their required values. librdkafka itself enforces
/// `acks` and `enable.idempotence`.
pub(super) const REQUIRED_SETTINGS: [(&str, &str); 5] = [
    ("auto.offset.reset", "error"),
    ("enable.auto.commit", "false"),
    ("enable.partition.eof", "true"),
    ("group.id", PLACEHOLDER_GROUP),
    ("isolation.level", "read_committed"),
];

/// A client for metadata, topic administration and single reads. It does not use a producer, whose metadata requests
/// would auto-create topics.
pub(super) struct ClusterAdmin {
    pub(super) consumer: BaseConsumer<ErrorCollector>,
    admin: AdminRoute,
}

/// A librdkafka client context that collects the errors which arrive through callbacks.
#[derive(Default)]
pub(super) struct ErrorCollector {
    /// For each failed record: its index in the transaction, the error code, and whether it has a key.
    pub(super) failed_records: Mutex<Vec<(usize, RDKafkaErrorCode, bool)>>,
    /// The most recent connection error. It is cleared by a successful metadata request or a new transaction.
    pub(super) connection_error: Mutex<Option<String>>,
    /// Number of log lines received from librdkafka. Polling librdkafka returns `None` after a log line even if more
    /// events are queued, so callers compare this count to find out whether the queue is really empty.
    log_line_count: AtomicU64,
}

impl ClientContext for ErrorCollector {
    /// Extracts connection errors from librdkafka's log, which has their full text. An example of such a line:
    ///
    /// `[thrd:host:1/bootstrap]: host:1/bootstrap: Connect to ipv4#127.0.0.1:1 failed: Connection refused (after 0ms in state ..)`
    fn log(&self, level: RDKafkaLogLevel, kind: &str, text: &str) {
        tracing::debug!(?level, "librdkafka: {text}");
        self.log_line_count.fetch_add(1, Ordering::Relaxed);
        if kind == "FAIL" {
            let text = text.split_once("]: ").map_or(text, |(_, text)| text);
            let text = text.split(" (after ").next().unwrap_or(text);
            *self.connection_error.lock() = Some(text.replace("/bootstrap", ""));
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, "librdkafka: {reason}");
        if !is_group_denied(&error) {
            self.connection_error.lock().get_or_insert_with(|| reason.to_owned());
        }
    }
}

impl ConsumerContext for ErrorCollector {}

impl ProducerContext for ErrorCollector {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, number: usize) {
        if let Err((error, record)) = result {
            let code = error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Unknown);
            self.failed_records.lock().push((number, code, record.key().is_some()));
        }
    }
}

impl ErrorCollector {
    pub(super) fn connection_error(&self) -> Option<String> {
        self.connection_error.lock().clone()
    }
}

/// Returns the librdkafka configuration for a `read_committed` consumer.
pub(super) fn consumer_config(properties: &[(String, String)]) -> ClientConfig {
    let mut client = ClientConfig::new();
    client.set("fetch.wait.max.ms", "10"); // return available records without waiting for more
    client.set("check.crcs", "true"); // off by default in librdkafka
    client.extend(properties.iter().cloned());
    // Apply the required settings last, so that they override `properties`, which may have been written for the
    // application's own clients.
    for (key, value) in REQUIRED_SETTINGS {
        client.set(key, value);
    }
    client
}

pub(super) fn is_group_denied(error: &KafkaError) -> bool {
    error.rdkafka_error_code() == Some(RDKafkaErrorCode::GroupAuthorizationFailed)
}

/// Fails unless `bootstrap.servers` is a comma-separated list of `HOST:PORT`.
pub(super) fn check_addresses(properties: &[(String, String)]) -> Result<()> {
    let is_address = |address: &str| {
        let port = address.trim().rsplit_once(':').filter(|(host, _)| !host.is_empty());
        port.is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| 0 < port))
    };
    let mut servers = properties.iter().filter(|(key, _)| key == "bootstrap.servers");
    if servers.all(|(_, value)| value.split(',').all(is_address)) {
        return Ok(());
    }
    Err(Error::illegal_argument("invalid bootstrap.servers: expected HOST:PORT, or a comma-separated list of them"))
}

/// Returns a topic's partition count from a metadata response, or `None` if the topic does not exist or is still being
/// created. Fails if the cluster rejects the request for this topic, for example because of a missing permission.
pub(super) fn partition_count_in(metadata: &Metadata, name: &str) -> Result<Option<i32>> {
    let Some(topic) = metadata.topics().iter().find(|topic| topic.name() == name) else { return Ok(None) };
    match topic.error().map(RDKafkaErrorCode::from) {
        None => Ok(Some(i32::try_from(topic.partitions().len()).unwrap_or(i32::MAX))),
        Some(code) if is_transient(code) || code == RDKafkaErrorCode::InvalidTopic => Ok(None),
        Some(code) => Err(classify(&format!("describe topic {name}"), &KafkaError::MetadataFetch(code), None)),
    }
}

/// librdkafka rejects a partition that is newer than its cached metadata, so that is refreshed once.
fn list_offsets_with_refresh<C: ClientContext>(
    client: &Client<C>,
    times: &TopicPartitionList,
    timeout: Duration,
) -> KafkaResult<TopicPartitionList> {
    let found = list_offsets(client, times.clone(), timeout)?;
    let failed: HashSet<_> =
        found.elements().iter().filter(|entry| entry.error().is_err()).map(|entry| entry.topic().to_owned()).collect();
    failed.iter().try_for_each(|topic| client.fetch_metadata(Some(topic), timeout).map(drop))?;
    if failed.is_empty() { Ok(found) } else { list_offsets(client, times.clone(), timeout) }
}

impl ClusterAdmin {
    pub(super) fn connect(properties: &[(String, String)]) -> Result<Self> {
        let mut client = consumer_config(properties);
        let consumer = client.create_with_context(ErrorCollector::default()).map_err(config_failure)?;
        client.set("isolation.level", "read_uncommitted"); // for `list_offsets`
        Ok(ClusterAdmin { consumer, admin: AdminRoute::new(client.create().map_err(config_failure)?) })
    }

    /// Classifies `error` as transient or permanent, and adds the latest connection error to its message. The message
    /// starts with "could not {operation}".
    pub(super) fn classify_error(&self, operation: &str, error: &KafkaError) -> Error {
        // librdkafka delivers connection errors only while it is polled. Poll until its event queue is empty, to get
        // the most recent connection error.
        let lines = || self.consumer.context().log_line_count.load(Ordering::Relaxed);
        loop {
            let before = lines();
            if !matches!(self.consumer.poll(Duration::ZERO), Some(Err(_))) && before == lines() {
                break;
            }
        }
        classify(operation, error, self.consumer.context().connection_error())
    }

    /// Waits up to `timeout` for the consumer's next record or error. Skips the denial of the [`PLACEHOLDER_GROUP`].
    pub(super) fn poll(&self, timeout: Duration) -> Option<KafkaResult<BorrowedMessage<'_>>> {
        let deadline = SystemClock.instant() + timeout;
        loop {
            match self.consumer.poll(deadline.saturating_duration_since(SystemClock.instant())) {
                Some(Err(error)) if is_group_denied(&error) => {}
                polled => return polled,
            }
        }
    }

    /// Fetches the metadata of one topic, or of all topics if `topic` is `None`.
    pub(super) fn metadata(&self, topic: Option<&str>) -> Result<Metadata> {
        // librdkafka closes a connection that is silent for `socket.timeout.ms`. An attempt after that goes to another broker.
        let found = self.admin.read(|attempt| self.consumer.fetch_metadata(topic, attempt.timeout));
        let found = found.map_err(|error| self.classify_error("connect", &error))?;
        *self.consumer.context().connection_error.lock() = None;
        Ok(found)
    }

    /// Unassigns all partitions from the consumer and discards the records that it has already fetched.
    pub(super) fn unassign(&self) -> Result<()> {
        let result = self.consumer.assign(&TopicPartitionList::new());
        result.map_err(|error| self.classify_error("unassign partitions", &error))?;
        while self.consumer.poll(Duration::ZERO).is_some() {}
        Ok(())
    }

    /// Returns the partition count of a topic, or `None` if the topic does not exist.
    pub(super) fn partition_count(&self, name: &str) -> Result<Option<i32>> {
        if check_topic_name(name).is_err() {
            return Ok(None); // the rdkafka crate panics on some invalid names
        }
        partition_count_in(&self.metadata(Some(name))?, name)
    }

    /// Returns the name and partition count of every topic.
    pub(super) fn topics(&self) -> Result<Vec<(String, i32)>> {
        let found = self.metadata(None)?;
        let count = |topic: &MetadataTopic| i32::try_from(topic.partitions().len()).unwrap_or(i32::MAX);
        Ok(found.topics().iter().map(|topic| (topic.name().to_owned(), count(topic))).collect())
    }

    /// Returns the low and high watermarks of a partition.
    pub(super) fn watermarks(&self, partition: &TopicPartition) -> Result<(Offset, Offset)> {
        let watermarks = retry_until(
            REQUEST_TIMEOUT,
            |remaining| self.consumer.fetch_watermarks(partition.topic(), partition.partition(), remaining),
            |watermarks| !watermarks.as_ref().is_err_and(is_leader_change),
        );
        watermarks.map_err(|error| self.classify_error("fetch the watermarks of a partition", &error))
    }

    /// Returns those settings of a cluster topic that also apply to local topics.
    pub(super) fn topic_config(&self, name: &str) -> Result<TopicConfig> {
        Self::parse_topic_config(&self.describe_topic_config_with_retry(name)?)
    }

    /// Returns a topic's settings without retrying, or the defaults if the cluster does not disclose them. Returns
    /// `None` if the topic no longer exists.
    pub(super) fn topic_config_or_default(&self, name: &str) -> Result<Option<TopicConfig>> {
        match self.describe_topic_config_once(name) {
            Ok(entries_by_key) if !entries_by_key.is_empty() => Self::parse_topic_config(&entries_by_key).map(Some),
            _ if matches!(self.partition_count(name), Ok(None)) => Ok(None),
            described => described.map(|_| Some(TopicConfig::new())),
        }
    }

    /// Returns a topic's settings without retrying, or `None` if the cluster does not disclose them.
    pub(super) fn disclosed_topic_config(&self, name: &str) -> Result<Option<TopicConfig>> {
        let entries = self.describe_topic_config_once(name)?;
        (!entries.is_empty()).then(|| Self::parse_topic_config(&entries)).transpose()
    }

    fn parse_topic_config(entries_by_key: &HashMap<String, String>) -> Result<TopicConfig> {
        const COPIED_TOPIC_CONFIG_KEYS: [&str; 6] = [
            "cleanup.policy",
            "max.message.bytes",
            "message.timestamp.type",
            "retention.bytes",
            "retention.ms",
            "segment.ms",
        ];
        let settings =
            COPIED_TOPIC_CONFIG_KEYS.iter().filter_map(|key| Some((*key, entries_by_key.get(*key)?.as_str())));
        TopicConfig::from_properties(settings)
    }

    /// Returns whether `offsets` has a committed record, or reaches into an open transaction. The caller must have exclusive use of
    /// the consumer.
    pub(super) fn may_have_records(
        &self,
        partition: &TopicPartition,
        offsets: std::ops::Range<Offset>,
    ) -> Result<bool> {
        let bounds = self.consumer.fetch_watermarks(partition.topic(), partition.partition(), REQUEST_TIMEOUT);
        let (start, last_stable) = bounds.map_err(|error| self.classify_error("look up an offset", &error))?;
        Ok(last_stable < offsets.end
            || self
                .first_record_from(partition, offsets.start.max(start))?
                .is_some_and(|(first, _)| first < offsets.end))
    }

    /// Assigns only `partition` to the consumer, starting at `offset`.
    pub(super) fn assign_at(&self, partition: &TopicPartition, offset: Offset) -> KafkaResult<()> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(partition.topic(), partition.partition(), KafkaOffset::Offset(offset))?;
        self.consumer.assign(&list)
    }

    /// Returns the offset and the timestamp of the first committed record at or after `offset`. The caller must have
    /// exclusive use of the consumer.
    pub(super) fn first_record_from(
        &self,
        partition: &TopicPartition,
        offset: Offset,
    ) -> Result<Option<(Offset, Timestamp)>> {
        let to_failure = |error: KafkaError| self.classify_error("read a record", &error);
        self.assign_at(partition, offset).map_err(to_failure)?;
        let found = match self.poll(REQUEST_TIMEOUT) {
            Some(Ok(message)) => Ok(Some((message.offset(), message.timestamp().to_millis().unwrap_or(NO_TIMESTAMP)))),
            Some(Err(KafkaError::PartitionEOF(_))) => Ok(None),
            Some(Err(error)) => Err(to_failure(error)),
            None => Err(cluster_error("timed out while reading a record", true)),
        };
        self.unassign()?;
        found
    }

    /// Returns whether the cluster's record at `offset` has the timestamp, key and value of `record`, or `None` if
    /// there is no record at that offset. The caller must have exclusive use of the consumer.
    pub(super) fn record_matches(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        record: &Record<'_>,
    ) -> Result<Option<bool>> {
        let to_failure = |error: KafkaError| self.classify_error("compare a record", &error);
        self.assign_at(partition, offset).map_err(to_failure)?;
        let is_same = match self.poll(REQUEST_TIMEOUT) {
            None => {
                return Err(cluster_error("timed out while reading a record for comparison", true));
            }
            Some(Err(KafkaError::PartitionEOF(_))) => None,
            Some(found) => {
                let found = found.map_err(to_failure)?;
                let time = found.timestamp().to_millis().map_or(NO_TIMESTAMP, |time| time.max(NO_TIMESTAMP));
                let local = (record.timestamp(), record.key(), record.value());
                (found.offset() == offset).then(|| local == (time, found.key(), found.payload()))
            }
        };
        self.unassign()?;
        Ok(is_same)
    }

    /// Creates a topic on the cluster unless it exists, and returns its partition count there.
    pub(super) fn ensure_topic(
        &self,
        name: &str,
        partition_count: i32,
        config: &TopicConfig,
        replication: Option<&Replication>,
    ) -> Result<i32> {
        if let Some(existing) = self.partition_count(name)? {
            return Ok(existing);
        }
        if self.create_topic(name, partition_count, config, replication)? {
            Ok(partition_count)
        } else {
            Ok(self.partition_count(name)?.unwrap_or(partition_count))
        }
    }

    /// Creates a topic, with the cluster's default unless a `replication` is given. Returns `false` if it already exists.
    pub(super) fn create_topic(
        &self,
        name: &str,
        partition_count: i32,
        config: &TopicConfig,
        replication: Option<&Replication>,
    ) -> Result<bool> {
        // Pass only settings that every Kafka cluster supports. The retention settings must be included: replicated
        // records keep their timestamps, so a shorter default retention on the cluster would delete them on arrival.
        let kept = ["cleanup.policy", "max.message.bytes", "message.timestamp.type", "retention.bytes", "retention.ms"];
        let mut config = config.clone();
        if !config.get_retention_groups().is_empty() {
            tracing::warn!(
                "a cluster has no retention.groups, so topic {name} gets unlimited retention there; set its retention.ms on the cluster"
            );
            config = config.retention(None).retention_bytes(None);
        }
        let settings = config.to_properties();
        let settings = settings.iter().filter(|(key, value)| kept.contains(key) && !value.is_empty());
        let settings: Vec<_> = settings.map(|(key, value)| (*key, value.as_str())).collect();
        self.create_topic_with(name, partition_count, &settings, replication)
    }

    /// Creates a topic with exactly these settings. Returns `false` if it already exists.
    pub(super) fn create_topic_with(
        &self,
        name: &str,
        partition_count: i32,
        settings: &[(&str, &str)],
        replication: Option<&Replication>,
    ) -> Result<bool> {
        let operation = format!("create topic {name} on the cluster");
        let min_insync = replication.map(|it| it.min_insync_replicas(self)).transpose()?.flatten();
        let mut settings = settings.to_vec();
        settings.extend(min_insync.as_deref().map(|count| ("min.insync.replicas", count)));
        let (client, replicas) = (self.admin.client.inner(), replication.map(|it| it.replicas));
        let create = |attempt| create_topic(client, name, partition_count, replicas, &settings, attempt);
        let is_new = match self.admin.change(name, create) {
            Ok(()) => true,
            Err(NativeError { code: RDKafkaErrorCode::TopicAlreadyExists, .. }) => false,
            Err(error) if error.is_unanswered() => return Err(self.change_error(&operation, &error)),
            Err(NativeError { code, text }) => {
                let reason = format!("{code}: {}", text.replace(char::is_control, " "));
                let detail = Some(reason).filter(|reason| !reason.contains(&format!("({text})")));
                return Err(classify(&operation, &KafkaError::AdminOp(code), detail));
            }
        };
        // The controller confirms the creation before the brokers learn of it. A timeout of this wait is not an error,
        // because the topic has been created regardless.
        let _ = retry_until(REQUEST_TIMEOUT, |_| self.partition_count(name), |found| !matches!(found, Ok(None)));
        Ok(is_new)
    }

    /// Raises the partition count of a topic to `count`.
    pub(super) fn add_partitions(&self, name: &str, count: i32) -> Result<()> {
        let (operation, request) =
            (format!("add partitions to topic {name}"), NewPartitions::new(name, count.unsigned_abs() as usize));
        let add = |attempt: AdminAttempt| {
            sole_result(block_on(self.admin.client.create_partitions([&request], &attempt.options())))
        };
        self.admin.change(name, add).map_err(|error| self.change_error(&operation, &error))
    }

    /// Classifies the error of a change. If no broker has answered, the state of the connection says more than the code.
    fn change_error(&self, operation: &str, error: &NativeError) -> Error {
        let cause = KafkaError::AdminOp(error.code);
        if error.is_unanswered() { self.classify_error(operation, &cause) } else { classify(operation, &cause, None) }
    }

    /// Deletes the records of each partition below its offset. The response has an error or the new start for each.
    pub(super) fn delete_records(&self, offsets: &TopicPartitionList) -> KafkaResult<TopicPartitionList> {
        let at_leaders = AdminAttempt { broker: None, timeout: REQUEST_TIMEOUT };
        block_on(self.admin.client.delete_records(offsets, &at_leaders.options()))
    }

    pub(super) fn delete_topic(&self, name: &str) -> Result<()> {
        let delete =
            |attempt: AdminAttempt| sole_result(block_on(self.admin.client.delete_topics(&[name], &attempt.options())));
        self.admin.change(name, delete).map_err(|error| self.change_error(&format!("delete topic {name}"), &error))
    }

    /// Returns all settings of a topic, retrying briefly while the response is empty.
    pub(super) fn describe_topic_config_with_retry(&self, name: &str) -> Result<HashMap<String, String>> {
        let found = retry_until(
            STALE_METADATA_TIMEOUT,
            |_| self.describe_topic_config_once(name),
            |found| !found.as_ref().is_ok_and(HashMap::is_empty),
        )?;
        if found.is_empty() {
            let text = format!(
                "could not read the settings of topic {name}: it was deleted, or the DescribeConfigs permission \
                 is missing"
            );
            return Err(cluster_error(text, true));
        }
        Ok(found)
    }

    /// Returns the lock duration of a share group if it starts at the first record, as each queue of release `58814e4d` does.
    pub(super) fn share_lock_duration(&self, group: &str) -> Result<Option<Duration>> {
        use RDKafkaErrorCode::{InvalidRequest, UnsupportedFeature, UnsupportedVersion};
        let settings = match self
            .admin
            .read(|attempt| describe_group_settings(self.admin.client.inner(), group, attempt))
        {
            Ok(settings) => settings,
            Err(NativeError { code: InvalidRequest | UnsupportedFeature | UnsupportedVersion, .. }) => return Ok(None), // before Kafka 4.0
            Err(NativeError { code, text }) => {
                let reason = format!(
                    "could not check whether share group {group} has finished some of the jobs: {text}; this needs the \
                     permission DescribeConfigs on that group"
                );
                return Err(cluster_error(reason, is_transient(code)));
            }
        };
        if settings.get("share.auto.offset.reset").is_none_or(|reset| reset != "earliest") {
            return Ok(None);
        }
        let millis = settings.get("share.record.lock.duration.ms").and_then(|millis| millis.parse().ok());
        let missing =
            || cluster_error(format!("the cluster has not returned the lock duration of share group {group}"), false);
        millis.map(|millis| Some(Duration::from_millis(millis))).ok_or_else(missing)
    }

    /// Looks up offsets by their timestamps. If `is_stable`, a partition ends at its first open transaction.
    pub(super) fn list_offsets(
        &self,
        times: &TopicPartitionList,
        is_stable: bool,
        timeout: Duration,
    ) -> KafkaResult<TopicPartitionList> {
        if is_stable {
            list_offsets_with_refresh(self.consumer.client(), times, timeout)
        } else {
            list_offsets_with_refresh(self.admin.client.inner(), times, timeout)
        }
    }

    pub(super) fn topic_id_and_partitions(&self, name: &str) -> std::result::Result<(u64, i32), NativeError> {
        self.admin.read(|attempt| describe_topic(self.admin.client.inner(), name, attempt))
    }

    /// Sends one `DescribeConfigs` request. The map is empty if the cluster rejects it, because the rdkafka crate drops
    /// that error.
    pub(super) fn describe_topic_config_once(&self, name: &str) -> Result<HashMap<String, String>> {
        Ok(self.describe_topic_configs(&[name])?.remove(name).unwrap_or_default())
    }

    /// Returns the settings of several topics by name, without retrying. Those of a topic that the cluster does not describe
    /// are missing or empty.
    pub(super) fn describe_topic_configs(&self, names: &[&str]) -> Result<HashMap<String, HashMap<String, String>>> {
        const TOPICS_PER_REQUEST: usize = 100;
        let mut settings = HashMap::new();
        for names in names.chunks(TOPICS_PER_REQUEST) {
            let topics: Vec<_> = names.iter().map(|name| ResourceSpecifier::Topic(name)).collect();
            let described =
                self.admin.read(|attempt| block_on(self.admin.client.describe_configs(&topics, &attempt.options())));
            let described = described.map_err(|error| self.classify_error("read the settings of a topic", &error))?;
            for resource in described.into_iter().flatten() {
                if let OwnedResourceSpecifier::Topic(name) = resource.specifier {
                    let entries = resource.entries.into_iter().filter_map(|entry| Some((entry.name, entry.value?)));
                    settings.insert(name, entries.collect());
                }
            }
        }
        Ok(settings)
    }
}
