//! What a migration to a cluster leaves behind.

use std::collections::BTreeSet;
use std::fmt;

use super::config::MirrorConfig;
use crate::broker::{Broker, Engine, ReadOnlyBroker};
use crate::collections::SharedSort;
use crate::error::{Error, Result};
use crate::jobs::{JobOptions, JobStatus, QueueView, count_job_options, read_stored_queues, scan_records};
use crate::kafka::admin::{ClusterAdmin, check_addresses};
use crate::kafka::topic_fit::{QueueTopicRole, SHORTFALL_REMEDY, TopicLimits, describe_shortfall};
use crate::queue::{ClusterQueueSettings, DeadLetter, QueueTopics, to_consumed_record};
use crate::topic::is_internal;

/// Something of a queue that a cluster will not honour, from [`ReadOnlyBroker::preview_migration`]. It prints as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MigrationNotice {
    /// The name of the local queue, or of a local topic.
    pub queue: String,
    /// The kind of notice, for programs: `name`, `setting`, `key-limit`, `pause`, `priorities`, `unique-keys`, `job-attempts`, `recurring`,
    /// `results`, `dead-letters` or `target-topic`.
    pub kind: &'static str,
    /// What is left behind.
    pub problem: String,
    /// What to do about it.
    pub advice: &'static str,
}

impl fmt::Display for MigrationNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.queue, self.problem, self.advice)
    }
}

impl ReadOnlyBroker {
    /// Lists what a [migration](crate::manual::mirror#migrating) of the matching queues to a cluster would leave behind, sorted by queue.
    ///
    /// The call reads all unfinished jobs. It changes nothing, works while the application runs, and does not use the address in `config`.
    /// [`preview_target_topics`](Self::preview_target_topics) asks the cluster.
    ///
    /// ```
    /// use thalweg::kafka::MirrorConfig;
    /// use thalweg::{Broker, ReadOnlyBroker};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let dir = dir.path();
    /// let broker = Broker::open(dir)?;
    /// broker.queue("mails")?.job("to: ann").unique("welcome:42").push().wait()?;
    ///
    /// let notices = ReadOnlyBroker::open(dir)?.preview_migration(&MirrorConfig::new("kafka:9092"))?;
    /// assert_eq!((&*notices[0].queue, notices[0].kind), ("mails", "unique-keys"));
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a pattern that is invalid or matches no topic, or a configuration that copies from a cluster. Also
    /// the error of a matching queue whose state cannot be read.
    pub fn preview_migration(&self, config: &MirrorConfig) -> Result<Vec<MigrationNotice>> {
        let (is_migrated, queues) = (config.outbound_filter()?, read_stored_queues(self.layout())?);
        let queues = queues.iter().filter(|(name, _)| is_migrated(name));
        let queues = queues.map(|(_, view)| Ok(view.as_ref().map_err(Clone::clone)? as &dyn QueueView));
        notices_for(config, &queues.collect::<Result<Vec<_>>>()?, self.topic_names()?)
    }

    /// Lists the topics on the cluster that would not keep the records, jobs or dead letters of a
    /// [migration](crate::manual::mirror#migrating). The notices have the kind `target-topic`, and are sorted by their local names.
    ///
    /// Only topics that exist can have a notice, because a migration creates the others with suitable settings. A topic whose
    /// settings cannot be read has one too. The call changes nothing on either side, and works while the application runs.
    /// The target of an ordinary topic has a notice for each setting with which it keeps less than its source.
    ///
    /// ```no_run
    /// use thalweg::ReadOnlyBroker;
    /// use thalweg::kafka::MirrorConfig;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// for notice in ReadOnlyBroker::open("data")?.preview_target_topics(&MirrorConfig::new("kafka:9092"))? {
    ///     println!("{notice}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for an invalid address or pattern, or a configuration that copies from a
    /// cluster. [`Cluster`](crate::ErrorKind::Cluster) if a request fails or takes more than 10 seconds. Also the error of a matching
    /// topic or queue that cannot be read.
    pub fn preview_target_topics(&self, config: &MirrorConfig) -> Result<Vec<MigrationNotice>> {
        let is_migrated = config.outbound_filter()?;
        check_addresses(&config.properties)?;
        let cluster = ClusterAdmin::connect(&config.properties)?;
        let existing = cluster.topics()?.into_iter().map(|(name, _)| name).collect();
        let mut targets = TargetPreview { cluster, existing, notices: Vec::new() };

        let mut topics: BTreeSet<_> = self.topic_names()?.into_iter().filter(|name| is_migrated(name)).collect();
        for (name, view) in read_stored_queues(self.layout())?.iter().filter(|(name, _)| is_migrated(name)) {
            let queue: &dyn QueueView = view.as_ref().map_err(Clone::clone)?;
            let letters = queue.dead_letter_topic()?;
            topics.remove(queue.queue());
            topics.remove(&letters);
            let max_job_bytes = self.topic(name)?.config().get_max_message_bytes();
            let QueueTopics { jobs, retry, state, .. } = QueueTopics::of(&config.target_topic(name));
            targets.check_queue_topic(name, &jobs, QueueTopicRole::Jobs, max_job_bytes)?;
            targets.check_queue_topic(name, &retry, QueueTopicRole::Retries, max_job_bytes)?;
            targets.check_queue_topic(name, &state, QueueTopicRole::State, max_job_bytes)?;
            let letters = config.target_dead_letter_topic(name, &letters);
            targets.check_queue_topic(name, &letters, QueueTopicRole::DeadLetters, max_job_bytes)?;
        }
        for name in topics {
            let target = config.target_topic(&name);
            let Some(limits) = targets.limits_of(&name, &target)? else { continue };
            let (target, source) = (format!("topic {target} on the cluster"), format!("the local topic {name}"));
            for conflict in limits.shortfalls(&TopicLimits::in_effect(self.topic(&name)?.config())) {
                targets.add(&name, describe_shortfall(&target, &source, conflict), SHORTFALL_REMEDY);
            }
        }
        targets.notices.shared_sort_by(|a, b| a.queue.cmp(&b.queue));
        Ok(targets.notices)
    }
}

/// The state of one call to [`ReadOnlyBroker::preview_target_topics`].
struct TargetPreview {
    cluster: ClusterAdmin,
    /// The names of the cluster's topics.
    existing: BTreeSet<String>,
    notices: Vec<MigrationNotice>,
}

impl TargetPreview {
    fn add(&mut self, local: &str, problem: String, advice: &'static str) {
        self.notices.push(MigrationNotice { queue: local.to_owned(), kind: "target-topic", problem, advice });
    }

    /// Returns the settings of `target` if it exists. Adds a notice instead if they cannot be read.
    fn limits_of(&mut self, local: &str, target: &str) -> Result<Option<TopicLimits>> {
        if !self.existing.contains(target) {
            return Ok(None);
        }
        let limits = self.cluster.describe_topic_configs(&[target])?.get(target).and_then(TopicLimits::parse);
        if limits.is_none() {
            let problem = format!("the settings of topic {target} on the cluster cannot be read");
            self.add(local, problem, "grant the permission DescribeConfigs on it");
        }
        Ok(limits)
    }

    fn check_queue_topic(
        &mut self,
        queue: &str,
        target: &str,
        role: QueueTopicRole,
        max_job_bytes: usize,
    ) -> Result<()> {
        if let Some(limits) = self.limits_of(queue, target)? {
            for conflict in limits.conflicts_with(role.needs(max_job_bytes)) {
                let problem = format!("on the cluster, {}", role.describe(target, conflict, max_job_bytes));
                self.add(queue, problem, conflict.remedy());
            }
        }
        Ok(())
    }
}

impl Broker {
    /// Lists what a migration to a cluster would leave behind, like [`ReadOnlyBroker::preview_migration`].
    ///
    /// # Errors
    ///
    /// The same as [`ReadOnlyBroker::preview_migration`], and [`Closed`](crate::ErrorKind::Closed).
    pub fn preview_migration(&self, config: &MirrorConfig) -> Result<Vec<MigrationNotice>> {
        self.engine().check_open()?;
        preview(self.engine(), config)
    }
}

pub(super) fn preview(engine: &Engine, config: &MirrorConfig) -> Result<Vec<MigrationNotice>> {
    engine.topics.check_readable(&config.outbound_filter()?)?;
    let (queues, topics) = (config.local_queues(engine)?, engine.topics.all());
    let topics = topics.iter().map(|topic| topic.name().to_string()).collect();
    notices_for(config, &Vec::from_iter(queues.iter().map(|queue| &**queue as &dyn QueueView)), topics)
}

fn notices_for(config: &MirrorConfig, queues: &[&dyn QueueView], topics: Vec<String>) -> Result<Vec<MigrationNotice>> {
    let (mut notices, pattern) = (Vec::new(), config.pattern()?);
    if !topics.iter().any(|topic| pattern.matches(topic) && !is_internal(topic)) {
        return Err(Error::illegal_argument(format!("no topic matches {}", config.topics)));
    }
    for queue in queues {
        if let Err(error) = ClusterQueueSettings::new(&config.target_topic(queue.queue()), None) {
            notices.push(MigrationNotice {
                queue: queue.queue().to_owned(),
                kind: "name",
                problem: format!("the migration will fail: {error}"),
                advice: "give the queue another name on the cluster, or exclude it",
            });
        }
        notices.extend(notices_of_queue(*queue)?);
    }
    let (names, mut moved) = (BTreeSet::from_iter(queues.iter().map(|queue| queue.queue())), BTreeSet::new());
    let mut add = |queue, problem| {
        notices.push(MigrationNotice { queue, kind: "dead-letters", problem, advice: "redrive or export them first" })
    };
    for queue in queues {
        let (topic, mut foreign) = (queue.dead_letter_topic()?, 0);
        for (partition, unhandled) in if moved.insert(topic.clone()) { queue.dead_letters()? } else { Vec::new() } {
            scan_records(&partition, &unhandled.into_finder(), &mut |record| {
                let dead = DeadLetter::new(to_consumed_record(partition.name(), record));
                foreign += u64::from(dead.is_none_or(|dead| !names.contains(&*dead.group)));
            })?;
        }
        if 0 < foreign {
            let letters = counted(foreign, "dead letter belongs", "dead letters belong");
            add(topic, format!("{letters} to no migrated queue, and will stay in the directory"));
        }
    }
    let is_asked_for =
        |topic: &str| topic.strip_prefix("dlq.").is_some_and(|group| pattern.matches(group) || pattern.matches(topic));
    for topic in topics.into_iter().filter(|topic| is_asked_for(topic) && !moved.contains(topic)) {
        add(
            topic,
            "the dead letters of this topic belong to no migrated queue, and will stay in the directory".to_owned(),
        );
    }
    notices.shared_sort_by(|a, b| a.queue.cmp(&b.queue));
    Ok(notices)
}

fn counted(count: u64, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

fn notices_of_queue(queue: &dyn QueueView) -> Result<Vec<MigrationNotice>> {
    let mut notices = Vec::new();
    let mut add = |kind, problem, advice| {
        notices.push(MigrationNotice { queue: queue.queue().to_owned(), kind, problem, advice })
    };
    for (key, value) in ClusterQueueSettings::unsupported_in(&queue.settings()?.unwrap_or_default()) {
        let (kind, advice) = match key {
            "share.order" | "share.key.concurrency" => (
                "key-limit",
                "jobs with one key will run at the same time, so let the handler take a lock, and remove the limit from queue_with",
            ),
            _ if key.starts_with("share.rate.limit.") => {
                ("setting", "limit the rate in the handler, and remove the setting from queue_with")
            }
            _ => ("setting", "remove it from queue_with, which refuses it there"),
        };
        add(kind, format!("a cluster does not have the setting {key}={value}"), advice);
    }
    if queue.is_paused() {
        add(
            "pause",
            "the queue is paused, but a cluster has no pause".to_owned(),
            "start no worker until its jobs may run",
        );
    }
    let JobOptions { priorities, keys, own_attempts, uses_priorities } = count_job_options(queue)?;
    let jobs_get = |count| counted(count, "unfinished job gets", "unfinished jobs get");
    if uses_priorities {
        let problem = format!("the queue has priorities, and {} the normal one", jobs_get(priorities));
        add("priorities", problem, "use a queue for each priority");
    }
    let windows = queue.key_window_count();
    if 0 < keys + windows {
        let problem = format!(
            "{} a unique or replace key, and {} one; a cluster drops no duplicate",
            counted(keys, "unfinished job loses", "unfinished jobs lose"),
            counted(windows, "finished job loses", "finished jobs lose")
        );
        add("unique-keys", problem, "push without keys, and make the handler idempotent");
    }
    if 0 < own_attempts {
        let problem = format!("{} the queue's limit of attempts instead of its own", jobs_get(own_attempts));
        add("job-attempts", problem, "let it finish first, or raise max_attempts");
    }
    #[cfg(feature = "cron")]
    for entry in queue.recurring_jobs() {
        add(
            "recurring",
            format!("the recurring job {:?} will no longer be pushed", entry.name),
            "push it from another scheduler",
        );
    }
    let mut results = 0;
    for id in queue.jobs_with_stored_success() {
        results += u64::from(matches!(queue.status(id)?, JobStatus::Done { result: Some(_) }));
    }
    if 0 < results {
        let problem = format!(
            "{} in the directory, and a cluster stores none",
            counted(results, "result of a job stays", "results of jobs stay")
        );
        add("results", problem, "read them first, and let handlers store results in your database");
    }
    Ok(notices)
}
