//! Settings of a mirror.

use std::fmt;
use std::time::Duration;

use crate::broker::Engine;
use crate::client_types::TopicPattern;
use crate::error::{Error, Result};
use crate::jobs::{QueueView, Tracker};
use crate::kafka::admin::{REQUIRED_SETTINGS, check_addresses};
use crate::sync::Arc;
use crate::topic::{Topic, check_topic_name, is_internal};

type TopicRenamer = dyn Fn(&str) -> String + Send + Sync;

/// The configuration of a [`Mirror`](super::Mirror): which topics it replicates, and to or from which cluster.
///
/// ```
/// use thalweg::kafka::MirrorConfig;
///
/// let config = MirrorConfig::new("kafka-1:9092,kafka-2:9092")
///     .topics("app-.*")
///     .rename(|topic| format!("edge-7.{topic}"))
///     .property("security.protocol", "SASL_PLAINTEXT");
/// # drop(config);
/// ```
#[derive(Clone)]
pub struct MirrorConfig {
    pub(super) is_from_cluster: bool,
    pub(super) properties: Vec<(String, String)>,
    pub(super) topics: String,
    pub(super) rename: Option<Arc<TopicRenamer>>,
    pub(super) id: Option<String>,
    pub(super) max_attempts: u32,
    pub(super) retain_until_mirrored: bool,
    pub(super) retry_timeout: Duration,
    pub(super) groups: bool,
    /// Whether the current run moves the unfinished jobs of queues, instead of replicating their topics.
    pub(super) moves_queues: bool,
}

impl MirrorConfig {
    /// Creates a configuration that replicates all non-internal topics to the cluster with these `bootstrap.servers`.
    pub fn new(bootstrap_servers: impl Into<String>) -> Self {
        MirrorConfig {
            is_from_cluster: false,
            properties: vec![("bootstrap.servers".to_owned(), bootstrap_servers.into())],
            topics: ".*".to_owned(),
            rename: None,
            id: None,
            max_attempts: 3,
            retain_until_mirrored: true,
            retry_timeout: Duration::from_secs(30),
            groups: false,
            moves_queues: false,
        }
    }

    /// Creates a configuration for the opposite direction: it copies all non-internal topics of the cluster with these
    /// `bootstrap.servers` into the data directory.
    ///
    /// A copy is an ordinary topic, created with the cleanup policy and retention of its source. Only the mirror may
    /// write to it: the mirror cannot resume a copy that ends with records from another writer.
    pub fn from_cluster(bootstrap_servers: impl Into<String>) -> Self {
        MirrorConfig { is_from_cluster: true, ..MirrorConfig::new(bootstrap_servers) }
    }

    /// Replicates only topics whose whole name matches this regular expression, including topics created later.
    pub fn topics(mut self, pattern: impl Into<String>) -> Self {
        self.topics = pattern.into();
        self
    }

    /// Sets the function that maps a source topic's name to the target topic's name. By default the name is unchanged.
    /// Topics that map to the same name are merged.
    pub fn rename(mut self, rename: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        self.rename = Some(Arc::new(rename));
        self
    }

    /// Sets a librdkafka property, such as `compression.type`, `security.protocol` or `sasl.username`.
    ///
    /// The mirror rejects changes to the settings that exactly-once delivery depends on: `transactional.id`,
    /// `enable.idempotence`, `isolation.level`, `group.id`, `enable.auto.commit`, `auto.offset.reset` and
    /// `enable.partition.eof`.
    pub fn property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.push((key.into(), value.into()));
        self
    }

    /// Sets the id under which the cluster stores this mirror's progress. The default is the id of the data directory.
    /// With a new id, all records are replicated again. Two mirrors with the same id fence each other.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Sets how many times a record that the cluster rejects is sent before it is moved to the local dead-letter topic
    /// `dlq.mirror`. The default is 3, and the minimum is 1.
    pub fn max_attempts(mut self, count: u32) -> Self {
        self.max_attempts = count.max(1);
        self
    }

    /// The older name of [`max_attempts`](MirrorConfig::max_attempts). Prefer that.
    #[doc(hidden)]
    pub fn tries(self, count: u32) -> Self {
        self.max_attempts(count)
    }

    /// Sets whether local topics retain every record until it is replicated. The default is `true`: the mirror sets
    /// `retention.ms` and `retention.bytes` to -1, also for the topics that it creates on the cluster. It then deletes
    /// replicated records itself, once all local groups and other mirrors that read the topic have consumed them.
    /// It keeps those that the target [deletes on arrival](super::Mirror#retention). Compaction continues.
    ///
    /// With `false`, the topics' settings are unchanged. Records that retention deletes before they are replicated are
    /// lost, and are counted in [`MirrorStats::lost`](super::MirrorStats::lost).
    pub fn retain_until_mirrored(mut self, retain: bool) -> Self {
        self.retain_until_mirrored = retain;
        self
    }

    /// The older name of [`retain_until_mirrored`](MirrorConfig::retain_until_mirrored). Prefer that.
    #[doc(hidden)]
    pub fn holds_records(self, holds: bool) -> Self {
        self.retain_until_mirrored(holds)
    }

    /// Sets whether [`run_once`](super::Mirror::run_once) also translates committed offsets, so that each consumer
    /// group resumes on the target with the same unread records. In compacted topics, groups restart at the beginning.
    /// It then moves only the [unfinished jobs](crate::manual::mirror#migrating) of each job queue. The default is `false`.
    ///
    /// The run fails if a group has members on the cluster, or if its unread records differ between source and target.
    /// A group that is already further ahead on the target is not changed. With `true`, the mirror deletes no local
    /// records.
    pub fn groups(mut self, translates: bool) -> Self {
        self.groups = translates;
        self
    }

    /// Sets how long [`run_once`](super::Mirror::run_once) keeps retrying without progress before it fails. The default
    /// is 30 seconds.
    pub fn retry_timeout(mut self, timeout: Duration) -> Self {
        self.retry_timeout = timeout;
        self
    }

    /// The older name of [`retry_timeout`](MirrorConfig::retry_timeout). Prefer that.
    #[doc(hidden)]
    pub fn patience(self, time: Duration) -> Self {
        self.retry_timeout(time)
    }

    pub(super) fn address(&self) -> &str {
        self.properties.iter().rfind(|(key, _)| key == "bootstrap.servers").map_or("", |(_, address)| address)
    }

    pub(super) fn pattern(&self) -> Result<TopicPattern> {
        TopicPattern::new(&self.topics)
            .map_err(|reason| Error::illegal_argument(format!("invalid topic pattern {:?}: {reason}", self.topics)))
    }

    /// Returns the local topics to replicate. Dead-letter topics are excluded, because their rejected records would be
    /// sent again.
    pub(super) fn local_topics(&self, engine: &Engine) -> Result<Vec<Arc<Topic>>> {
        let mut topics = self.matching_topics(engine)?;
        if self.moves_queues {
            // `local_queues` reports the error.
            topics.retain(|topic| matches!(engine.jobs.tracker_of_topic(topic.name()), Ok(None)));
            // The unhandled letters move with their queues.
            let letters =
                self.local_queues(engine)?.iter().map(|queue| queue.dead_letter_topic()).collect::<Result<Vec<_>>>()?;
            topics.retain(|topic| letters.iter().all(|name| **name != **topic.name()));
        }
        Ok(topics)
    }

    /// Returns the local queues whose names match.
    pub(super) fn local_queues(&self, engine: &Engine) -> Result<Vec<Arc<Tracker>>> {
        let mut queues = Vec::new();
        for topic in self.matching_topics(engine)? {
            queues.extend(
                engine.jobs.tracker_of_topic(topic.name())?.filter(|queue| queue.name()[..] == topic.name()[..]),
            );
        }
        Ok(queues)
    }

    fn matching_topics(&self, engine: &Engine) -> Result<Vec<Arc<Topic>>> {
        let is_replicated = self.topic_filter()?;
        Ok(engine.topics.all().into_iter().filter(|topic| is_replicated(topic.name())).collect())
    }

    /// Fails if a topic to replicate is unreadable. [`local_topics`](Self::local_topics) omits it, so that the others continue.
    pub(super) fn check_topics_readable(&self, engine: &Engine) -> Result<()> {
        engine.topics.check_readable(&self.topic_filter()?)
    }

    /// Returns whether a topic is replicated to the cluster. Fails for the other direction.
    pub(super) fn outbound_filter(&self) -> Result<impl Fn(&str) -> bool> {
        if self.is_from_cluster {
            return Err(Error::illegal_argument("only a migration to a cluster has a preview: use MirrorConfig::new"));
        }
        self.topic_filter()
    }

    fn topic_filter(&self) -> Result<impl Fn(&str) -> bool> {
        let pattern = self.pattern()?;
        Ok(move |name: &str| !is_internal(name) && !name.starts_with("dlq.") && pattern.matches(name))
    }

    pub(super) fn target_topic(&self, topic: &str) -> String {
        self.rename.as_ref().map_or_else(|| topic.to_owned(), |rename| rename(topic))
    }

    /// Returns the name on the target of `letters`, the dead-letter topic of `queue`. A queue finds its default topic by its own
    /// name, so that topic follows the queue when it is renamed.
    pub(super) fn target_dead_letter_topic(&self, queue: &str, letters: &str) -> String {
        if letters.strip_prefix("dlq.") == Some(queue) {
            format!("dlq.{}", self.target_topic(queue))
        } else {
            self.target_topic(letters)
        }
    }

    pub(super) fn check(&self) -> Result<()> {
        check_addresses(&self.properties)?;
        let invalid = |reason: &str| Err(Error::illegal_argument(reason));
        if self.properties.iter().any(|(key, _)| key == "transactional.id") {
            return invalid("transactional.id is set by the mirror: set the mirror's id instead");
        }
        for (key, value) in &self.properties {
            let name = key.strip_prefix("topic.").unwrap_or(key); // librdkafka accepts both forms
            if REQUIRED_SETTINGS.iter().any(|fixed| fixed.0 == name && fixed.1 != value) {
                return invalid(&format!(
                    "{key} is set by the mirror, because exactly-once delivery depends on it: remove this setting"
                ));
            }
        }
        let is_valid_id = |id: &str| (1..200).contains(&id.len()) && check_topic_name(id).is_ok();
        if self.id.as_deref().is_some_and(|id| !is_valid_id(id)) {
            return invalid("invalid mirror id: use 1 to 199 letters, digits, dots, dashes and underscores");
        }
        self.pattern().map(drop)
    }
}

impl fmt::Debug for MirrorConfig {
    /// Omits the properties, which may contain passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorConfig").field("topics", &self.topics).field("id", &self.id).finish_non_exhaustive()
    }
}
