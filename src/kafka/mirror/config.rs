//! Settings of a mirror.

use std::fmt;
use std::time::Duration;

use crate::broker::Engine;
use crate::client::TopicPattern;
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::admin::{FIXED, check_addresses};
use crate::sync::Arc;
use crate::topic::{Topic, check_topic_name, is_internal};

type Rename = dyn Fn(&str) -> String + Send + Sync;

/// Which topics a [`Mirror`](super::Mirror) hands over, and where to.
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
    pub(super) rename: Option<Arc<Rename>>,
    pub(super) id: Option<String>,
    pub(super) tries: u32,
    pub(super) holds: bool,
    pub(super) patience: Duration,
    pub(super) groups: bool,
}

impl MirrorConfig {
    /// All topics but internal ones, to the cluster with these `bootstrap.servers`.
    pub fn new(bootstrap_servers: impl Into<String>) -> Self {
        MirrorConfig {
            is_from_cluster: false,
            properties: vec![("bootstrap.servers".to_owned(), bootstrap_servers.into())],
            topics: ".*".to_owned(),
            rename: None,
            id: None,
            tries: 3,
            holds: true,
            patience: Duration::from_secs(30),
            groups: false,
        }
    }

    /// The other way: all topics but internal ones of the cluster with these `bootstrap.servers`, as copies in the directory.
    ///
    /// A copy is a topic like others, made with the cleanup policy and the retention that it has on the cluster. Nobody else writes to it: what was written
    /// by others keeps the mirror from going on with it.
    pub fn from_cluster(bootstrap_servers: impl Into<String>) -> Self {
        MirrorConfig { is_from_cluster: true, ..MirrorConfig::new(bootstrap_servers) }
    }

    /// Only topics whose whole name matches this regular expression, also those that are made later.
    pub fn topics(mut self, pattern: impl Into<String>) -> Self {
        self.topics = pattern.into();
        self
    }

    /// What a topic is called on the other side. Default: the same. Two topics with one name there are mixed.
    pub fn rename(mut self, rename: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        self.rename = Some(Arc::new(rename));
        self
    }

    /// A setting of librdkafka, which talks to the cluster: `compression.type`, `security.protocol`, `sasl.username` and the like.
    /// The mirror refuses changes to what exactly-once delivery rests on: `transactional.id`, `enable.idempotence`,
    /// `isolation.level`, `group.id`, `enable.auto.commit`, `auto.offset.reset` and `enable.partition.eof`.
    pub fn property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.push((key.into(), value.into()));
        self
    }

    /// By what the cluster knows this mirror. Default: the id of the data directory. With another one everything is handed over
    /// once more. Two mirrors with one id push each other out.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// How often a record is sent that the cluster refuses, before it is put aside into the local topic `dlq.mirror`. Default 3.
    pub fn tries(mut self, count: u32) -> Self {
        self.tries = count.max(1);
        self
    }

    /// Whether topics keep every record until it is handed over, and give its space back after that, once all local groups and other
    /// mirrors that read the topic have passed it. Default true: `retention.ms` and `retention.bytes` of the topics become -1, also
    /// of those that the mirror makes on the cluster. Compaction goes on.
    ///
    /// With false the topics stay as they are. Records that their retention deletes before they are handed over are lost, and
    /// counted.
    pub fn holds_records(mut self, holds: bool) -> Self {
        self.holds = holds;
        self
    }

    /// Whether [`run_once`](super::Mirror::run_once) has each consumer group resume on the other side with the same records left,
    /// and in compacted topics at the beginning. Default false. It refuses a group that has members on the cluster, or whose unread
    /// records differ on the two sides. It leaves a group alone that has gone on at the target. With it nothing is deleted here.
    pub fn groups(mut self, translates: bool) -> Self {
        self.groups = translates;
        self
    }

    /// For how long [`run_once`](super::Mirror::run_once) tries while nothing can be handed over. Default half a minute.
    pub fn patience(mut self, time: Duration) -> Self {
        self.patience = time;
        self
    }

    pub(super) fn address(&self) -> &str {
        self.properties.iter().rfind(|(key, _)| key == "bootstrap.servers").map_or("", |(_, address)| address)
    }

    pub(super) fn pattern(&self) -> Result<TopicPattern> {
        TopicPattern::new(&self.topics)
            .map_err(|reason| Error::illegal_argument(format!("the pattern of topics {:?}: {reason}", self.topics)))
    }

    /// The topics of the directory that are handed over. Those that were put aside here are not: they would come again.
    pub(super) fn local_topics(&self, engine: &Engine) -> Result<Vec<Arc<Topic>>> {
        let (pattern, mut topics) = (self.pattern()?, engine.topics.all());
        topics.retain(|topic| {
            let name = topic.name();
            !is_internal(name) && !name.starts_with("dlq.") && pattern.matches(name)
        });
        Ok(topics)
    }

    pub(super) fn target(&self, topic: &str) -> String {
        self.rename.as_ref().map_or_else(|| topic.to_owned(), |rename| rename(topic))
    }

    pub(super) fn check(&self) -> Result<()> {
        check_addresses(&self.properties)?;
        let invalid = |reason: &str| Err(Error::new(ErrorKind::IllegalArgument { reason: reason.to_owned() }));
        if self.properties.iter().any(|(key, _)| key == "transactional.id") {
            return invalid("transactional.id is the mirror's own: use id");
        }
        for (key, value) in &self.properties {
            let name = key.strip_prefix("topic.").unwrap_or(key); // librdkafka takes both
            if FIXED.iter().any(|fixed| fixed.0 == name && fixed.1 != value) {
                return invalid(&format!(
                    "{key} is the mirror's own, as exactly-once delivery rests on it: leave it out"
                ));
            }
        }
        let is_good = |id: &str| (1..200).contains(&id.len()) && check_topic_name(id).is_ok();
        if self.id.as_deref().is_some_and(|id| !is_good(id)) {
            return invalid("the id of a mirror has up to 199 letters, digits, dots, dashes and underscores");
        }
        self.pattern().map(drop)
    }
}

impl fmt::Debug for MirrorConfig {
    /// Without properties, which can have passwords in them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorConfig").field("topics", &self.topics).field("id", &self.id).finish_non_exhaustive()
    }
}
