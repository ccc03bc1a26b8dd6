//! Job queues on a cluster: opening them, their dead letters, and the [`transport`] that their workers use.

mod events;
mod fetcher;
mod group;
mod share_group;
mod transport;

use self::transport::KafkaQueueTransport;
use super::cluster::Cluster;
use super::writer::ProducerRole;
#[cfg(doc)]
use crate::broker::Broker;
use crate::client_types::OwnedRecord;
use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::replication::Replication;
use crate::kafka::topic_fit::{Conflict, QueueTopicRole, TopicLimits};
use crate::queue::{
    ClusterQueue, ClusterQueueSettings, DeadLetter, Queue, QueueConfig, QueueTopics, Redriven, RetryTopic,
    record_of_new_retry_topic, start_record_of_new_queue,
};
use crate::sync::Arc;

impl Cluster {
    /// Opens a job queue on the cluster with the settings that a migration has stored, or else with the defaults. See [`Broker::queue`], and the
    /// [differences](crate::manual::cluster#queues).
    ///
    /// The call creates the topics `name`, `dlq.<name>`, `<name>.thalweg-retry` and `<name>.thalweg-state` unless they exist. The last three get
    /// the replication of the first. It logs a warning for an existing one that has fewer replicas, or whose retention would delete
    /// unfinished jobs or dead letters.
    ///
    /// # Errors
    ///
    /// [`InvalidTopic`](ErrorKind::InvalidTopic), [`IllegalArgument`](ErrorKind::IllegalArgument) if the settings of an existing topic
    /// would lose jobs, or [`Cluster`](ErrorKind::Cluster) if a request fails or a permission is missing.
    pub fn queue(&self, name: &str) -> Result<Queue> {
        self.open_queue(name, None)
    }

    /// Opens a job queue like [`queue`](Cluster::queue), with the given settings. They apply only to this handle and its
    /// clones. If a migration has stored settings, the workers of this handle also replace those.
    ///
    /// # Errors
    ///
    /// The errors of [`queue`](Cluster::queue), and [`InvalidConfig`](ErrorKind::InvalidConfig) for a setting that Kafka cannot
    /// provide.
    pub fn queue_with(&self, name: &str, config: QueueConfig) -> Result<Queue> {
        self.open_queue(name, Some(&config))
    }

    fn open_queue(&self, name: &str, config: Option<&QueueConfig>) -> Result<Queue> {
        self.connection().check_open()?;
        let settings = ClusterQueueSettings::new(name, config)?;
        let admin = &self.connection().admin;
        let served = name.strip_prefix("dlq.").filter(|queue| !queue.is_empty());
        let replication = served.map(|queue| Replication::of_topic(admin, queue)).transpose()?.flatten();
        admin.ensure_topic(name, 1, &settings.topic, replication.as_ref())?;
        let topic = admin.topic_config(name)?;
        self.check_queue_topic(name, QueueTopicRole::Jobs, &topic, topic.get_max_message_bytes())?;
        let (queue, max_job_bytes) = (self.queue_named(name), topic.get_max_message_bytes());
        if let Some(wanted) =
            config.and_then(QueueConfig::given_max_job_bytes).filter(|wanted| *wanted != max_job_bytes)
        {
            tracing::warn!(
                queue = name,
                "the queue's topic keeps max.message.bytes={max_job_bytes} instead of {wanted}: change it on the cluster"
            );
        }
        if let Some(dead_letters) = &settings.dead_letter_topic
            && let Some(config) = self.ensure_dead_letter_topic(name, dead_letters, max_job_bytes)?
        {
            self.check_queue_topic(dead_letters, QueueTopicRole::DeadLetters, &config, max_job_bytes)?;
        }

        let retry_topic = RetryTopic::new(&queue);
        let role = ProducerRole::Jobs { retry_topic: Arc::clone(&retry_topic), max_job_bytes };
        // Delayed jobs are batched too, and an administrator may have given their topic a smaller limit.
        let retry_limit =
            admin.disclosed_topic_config(&queue.topics.retry).ok().flatten().map(|it| it.get_max_message_bytes());
        let batch_bytes = ClusterQueueSettings::producer_config(max_job_bytes.min(retry_limit.unwrap_or(usize::MAX)))
            .get_batch_size();
        let producer =
            self.producer_for(ClusterQueueSettings::producer_config(max_job_bytes).batch_size(batch_bytes), role)?;
        producer.partitions_for(name)?; // so that the first push does not block a task
        let prepared = queue.transport.create_own_topics(&queue.topics).and_then(|is_new| {
            retry_topic.refresh()?;
            producer.partitions_for(&queue.topics.retry)?;
            let records =
                [is_new.then(|| record_of_new_retry_topic(&queue.topics)), start_record_of_new_queue(&queue)?];
            producer.send_all(records.iter().flatten().map(OwnedRecord::as_record))?.wait().map(drop)
        });
        match prepared {
            // A program that only pushes needs no permission on those topics. Any other gets the error when it uses them.
            Err(error) if matches!(error.kind(), ErrorKind::Cluster { .. }) => tracing::warn!(queue = name, "{error}"),
            prepared => prepared?,
        }
        Ok(Queue::for_cluster(retry_topic, settings, producer, max_job_bytes))
    }

    /// Creates a dead-letter topic unless it exists. Returns the settings of an existing one, if they can be read.
    fn ensure_dead_letter_topic(&self, queue: &str, topic: &str, max_job_bytes: usize) -> Result<Option<TopicConfig>> {
        let admin = &self.connection().admin;
        let replication = Replication::of_topic(admin, queue)?;
        if admin.partition_count(topic)?.is_none() {
            admin.create_topic(
                topic,
                1,
                &ClusterQueueSettings::config_of_copies(max_job_bytes),
                replication.as_ref(),
            )?;
            return Ok(None);
        }
        self.check_replication(topic, replication.as_ref())?;
        // A queue works without the permission to read these settings.
        let config = admin.disclosed_topic_config(topic).ok().flatten();
        if config.is_none() {
            let text = format!(
                "cannot read the settings of topic {topic}, so it may delete dead letters unnoticed: make sure that it has no \
                 retention, or grant the permission DescribeConfigs on it"
            );
            self.warn_once(topic, text);
        }
        Ok(config)
    }

    /// Warns of each setting with which one of a queue's topics can lose data, and fails for a wrong `cleanup.policy`.
    fn check_queue_topic(
        &self,
        topic: &str,
        role: QueueTopicRole,
        config: &TopicConfig,
        max_job_bytes: usize,
    ) -> Result<()> {
        for conflict in TopicLimits::of(config).conflicts_with(role.needs(max_job_bytes)) {
            let refusal = match (conflict, role) {
                (Conflict::Compacted, QueueTopicRole::Retries) => "must have cleanup.policy=delete",
                (Conflict::Compacted, _) => "is compacted, so it would lose jobs: choose another name",
                (Conflict::NotOnlyCompacted, _) => "must have cleanup.policy=compact",
                _ => {
                    let problem = role.describe(topic, conflict, max_job_bytes);
                    self.warn_once(topic, format!("{problem}: {}", conflict.remedy()));
                    continue;
                }
            };
            return Err(Error::illegal_argument(format!("topic {topic} {refusal}")));
        }
        Ok(())
    }

    /// Warns if one of a queue's topics has fewer replicas than the topic of its jobs.
    fn check_replication(&self, topic: &str, of_jobs: Option<&Replication>) -> Result<()> {
        if let Some(of_jobs) = of_jobs
            && let Some(text) = of_jobs.warning_for(&self.connection().admin, topic)?
        {
            self.warn_once(topic, text);
        }
        Ok(())
    }

    fn warn_once(&self, topic: &str, text: String) {
        let is_new = self.connection().topic_warnings.lock().insert(text.clone());
        if is_new {
            tracing::warn!(topic, "{text}");
        }
    }

    pub(in crate::kafka) fn queue_named(&self, name: &str) -> ClusterQueue {
        ClusterQueue { topics: QueueTopics::of(name), transport: Arc::new(KafkaQueueTransport(self.clone())) }
    }

    /// Returns the unhandled dead letters of a queue, like [`Broker::dead_letters`].
    ///
    /// # Errors
    ///
    /// [`CorruptRecord`](ErrorKind::CorruptRecord) if a dead letter is corrupt, or [`Cluster`](ErrorKind::Cluster) if a request fails.
    pub fn dead_letters(&self, queue: &str) -> Result<Vec<DeadLetter>> {
        self.dead_letters_page(queue, None, usize::MAX)
    }

    /// Returns up to `max` of the dead letters that follow `after`, like [`Broker::dead_letters_page`].
    ///
    /// # Errors
    ///
    /// The same as [`dead_letters`](Cluster::dead_letters).
    pub fn dead_letters_page(&self, queue: &str, after: Option<&DeadLetter>, max: usize) -> Result<Vec<DeadLetter>> {
        self.queue_named(queue).dead_letters_page(after.map(DeadLetter::position), max)
    }

    /// Resends the dead letters that `filter` selects, like [`Broker::redrive`]. The cluster has them when the call returns. A crash, or
    /// a concurrent call for the same letters, can send a job twice.
    ///
    /// # Errors
    ///
    /// The errors of [`dead_letters`](Cluster::dead_letters), and that of the first job that could not be read or sent. Its letter
    /// is kept. A letter without a copy of its job needs the original record, so [`discard`](Cluster::discard) it if that stays corrupt.
    pub fn redrive(&self, queue: &str, filter: impl Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
        self.queue_named(queue).redrive(&filter, to)
    }

    /// Discards the dead letters that `filter` selects, like [`Broker::discard`]. Their records stay in the topic.
    ///
    /// # Errors
    ///
    /// The same as [`dead_letters`](Cluster::dead_letters).
    pub fn discard(&self, queue: &str, filter: impl Fn(&DeadLetter) -> bool) -> Result<usize> {
        self.queue_named(queue).discard(&filter)
    }
}
