//! A job queue that needs no knowledge of Kafka.

use std::time::Duration;

use super::calls::{
    ChangeQueueTopics, CompleteReplacements, CountJobs, DescribeShareGroup, GetQueueSettings, OpenQueue,
};
#[cfg(feature = "kafka")]
use super::cluster::{ClusterBackend, ClusterPool, ClusterQueueSettings, EmptyCheck, RetryTopic, unsupported};
use super::deliveries::{Deliveries, Source, run_handler};
use super::delivery::Delivery;
use super::end::IntoEnd;
use super::ipc::IpcPool;
use super::local::WorkerPool;
use super::topic_settings::changed_settings;
use crate::broker::{Broker, Engine};
use crate::client_types::ProducerRecord;
use crate::clock::{Clock, SystemClock};
use crate::config::{ProducerConfig, ShareConsumerConfig, ShareOrder, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::{Client, Properties, Run, to_owned_properties, with_borrowed_properties};
use crate::producer::{Ack, Producer, ScheduleAck, SentAll};
use crate::share::{Priority, ShareGroupDescription, ShareMember};
use crate::sync::native::AtomicBool as NativeAtomicBool;
use crate::sync::{Arc, AtomicUsize, Ordering, thread};
use crate::topic::check_topic_name;
use crate::types::{Durability, Timestamp, duration_from_millis, whole_millis};

/// A durable job queue. [`Broker::queue`] opens a queue, and clones refer to the same queue.
///
/// Each job goes to one worker at a time. The queue keeps it until a worker marks it as done, regardless of age or size limits. A
/// failed job is retried later. After five attempts by default, it is moved to the topic `dlq.<name>`. The disk space of finished
/// jobs is freed.
///
/// [`job`](Queue::job) pushes a job with options, and returns an id for [`status`](Queue::status) and [`cancel`](Queue::cancel).
/// [`work_async`](Queue::work_async) and [`work`](Queue::work) run the jobs.
///
/// A queue is a topic with a share group of the same name, so all calls for topics and share groups also work on it. A queue
/// [on a Kafka cluster](crate::manual::cluster#queues) has fewer features.
#[derive(Clone, Debug)]
pub struct Queue {
    name: Arc<str>,
    pub(super) producer: Arc<Producer>,
    /// The number of this handle's deferred jobs that `producer` could overtake. It is raised before the push returns, and lowered
    /// after the append. A stale value that is too high only costs a lookup.
    pub(super) deferred_pushes: Arc<AtomicUsize>,
    /// Whether this handle or a clone has pushed. A stale `false` is possible only while a push races with the close.
    has_pushed: Arc<NativeAtomicBool>,
    pub(super) deliveries: Deliveries,
    backend: Backend,
}

/// Where a queue's calls run.
#[derive(Clone, Debug)]
pub(super) enum Backend {
    Local(Arc<Engine>),
    Ipc(Arc<Client>),
    /// A Kafka cluster, which has few of these calls.
    #[cfg(feature = "kafka")]
    Cluster(Arc<ClusterBackend>),
}

/// The settings of a [`Queue`]. [`Broker::queue_with`] stores them with the queue.
///
/// ```
/// use std::time::Duration;
/// use thalweg::queue::QueueConfig;
///
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// let broker = thalweg::Broker::open(dir.path())?;
/// let config = QueueConfig::new().max_attempts(20).retry_backoff(Duration::from_secs(10)).one_at_a_time_by_key();
/// let queue = broker.queue_with("payments", config)?;
/// # drop(queue);
/// # broker.close()
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct QueueConfig {
    group: ShareConsumerConfig,
    /// The settings of the topic that the application has given.
    topic: TopicConfig,
    #[cfg(feature = "kafka")]
    delete_finished_after: Option<Duration>,
}

/// The longest duration in a setting, about 25 days. Longer ones saturate.
const MAX_DURATION_SETTING: Duration = Duration::from_millis(i32::MAX as u64);

fn saturate(setting: &str, time: Duration) -> Duration {
    if MAX_DURATION_SETTING < time && time != Duration::MAX {
        tracing::warn!("a queue's {setting} of {time:?} is shortened to the maximum of about 25 days");
    }
    time.min(MAX_DURATION_SETTING)
}

/// How long an idle worker waits for a job before it checks whether the queue is empty.
const QUEUE_EMPTY_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// More threads than this exceed the default limits of every supported system.
const MAX_WORKER_THREADS: usize = 100_000;

impl QueueConfig {
    /// Returns the defaults: five attempts within six minutes, up to five minutes per attempt, and jobs that survive a
    /// power loss.
    pub fn new() -> Self {
        QueueConfig::default()
    }

    /// Sets the number of attempts after which a job moves to the dead-letter topic. The range is 1 to 32767, and the
    /// default is 5.
    pub fn max_attempts(mut self, count: i32) -> Self {
        self.group = self.group.share_delivery_count_limit(count);
        self
    }

    /// The older name of [`max_attempts`](QueueConfig::max_attempts). Prefer that.
    #[doc(hidden)]
    pub fn tries(self, count: i32) -> Self {
        self.max_attempts(count)
    }

    /// Sets the delay after a job's first failed attempt. The default is one second.
    ///
    /// The delay after the nth attempt is n⁴ times as long, up to one day. Each delay is shortened by a random part of up to a tenth.
    pub fn retry_backoff(mut self, wait: Duration) -> Self {
        self.group = self.group.share_retry_backoff(saturate("retry_backoff", wait));
        self
    }

    /// The older name of [`retry_backoff`](QueueConfig::retry_backoff). Prefer that.
    #[doc(hidden)]
    pub fn first_retry_after(self, wait: Duration) -> Self {
        self.retry_backoff(wait)
    }

    /// Sets how long a worker may take for a job. The default is five minutes, and the value saturates at about 25 days.
    ///
    /// The attempt then fails, unless its worker [renews](Delivery::renew) the lock. [`Queue::work`] does not start the job
    /// again while its handler is still running.
    pub fn job_timeout(mut self, time: Duration) -> Self {
        self.group = self.group.max_poll_interval(saturate("job_timeout", time));
        self
    }

    /// The older name of [`job_timeout`](QueueConfig::job_timeout). Prefer that.
    #[doc(hidden)]
    pub fn time_for_a_job(self, time: Duration) -> Self {
        self.job_timeout(time)
    }

    /// Makes jobs with the same key run one at a time, in the order of sending within each priority.
    pub fn one_at_a_time_by_key(self) -> Self {
        self.concurrency_per_key(1)
    }

    /// Lets at most `count` jobs with the same key run at a time. They first start in the order of sending. A job that waits
    /// for a retry, or for another job with its unique key, keeps its turn only with a limit of one. The range is 1 to 100,000. Jobs
    /// without a key are not limited.
    pub fn concurrency_per_key(mut self, count: usize) -> Self {
        self.group = self.group.share_order(ShareOrder::Key).share_key_concurrency(count);
        self
    }

    /// Lets at most `count` jobs start per `period`, across all workers. A `count` of 0, the default, means no limit.
    ///
    /// The starts are spaced evenly, unless you allow a [burst](QueueConfig::rate_limit_burst). Retries count too. The
    /// period is 1 ms to 24 days.
    pub fn rate_limit(mut self, count: usize, period: Duration) -> Self {
        self.group = self.group.share_rate_limit_records(count).share_rate_limit_period(period);
        self
    }

    /// Sets how many jobs may start at once under the [rate limit](QueueConfig::rate_limit), after an idle time. The default
    /// is 1. Raise it for rates above about 100 a second, so that late workers can catch up.
    pub fn rate_limit_burst(mut self, count: usize) -> Self {
        self.group = self.group.share_rate_limit_burst(count);
        self
    }

    /// Sets how long the queue remembers at least how a job has ended, and its result. The default is one day. The minimum is
    /// one second, and the value saturates at about 25 days.
    pub fn outcome_retention(mut self, time: Duration) -> Self {
        self.group = self.group.queue_outcome_retention(saturate("outcome_retention", time));
        self
    }

    /// Sets the size limit of a job's [result](Delivery::set_result) in bytes. The default is 64 KiB, and the maximum is 1 MiB.
    pub fn max_result_bytes(mut self, len: usize) -> Self {
        self.group = self.group.queue_result_max_bytes(len);
        self
    }

    /// Sets how many keys the [unique](super::JobBuilder::unique) and replaceable jobs may hold. The default is one million.
    pub fn max_unique_keys(mut self, count: usize) -> Self {
        self.group = self.group.queue_unique_max_keys(count);
        self
    }

    /// Sets how long an async handler may continue after its job was [cancelled](Queue::cancel), before its future is
    /// dropped. The default is ten seconds, and the value saturates at about 25 days.
    pub fn cancel_grace(mut self, time: Duration) -> Self {
        self.group = self.group.queue_cancel_grace(saturate("cancel_grace", time));
        self
    }

    /// Sets what an acknowledged job survives. A new queue has [`Fsync`](Durability::Fsync) by default, and an existing one keeps
    /// its mode unless you call this.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.topic = self.topic.durability(durability);
        self
    }

    /// Replaces all settings of the share group, including those set so far. `group.id` is always the queue's name.
    pub fn group(mut self, config: ShareConsumerConfig) -> Self {
        self.group = config;
        self
    }

    /// Changes those settings of the queue's topic that `config` sets. The others keep their values, also in an existing queue.
    ///
    /// Raise `max_message_bytes` for jobs larger than 1 MiB. An existing queue never starts to compact, because that would delete
    /// unfinished jobs: it keeps its cleanup policy and logs a warning. On a cluster, an existing queue keeps all these settings.
    pub fn topic(mut self, config: TopicConfig) -> Self {
        self.topic = self.topic.overridden_by(&config);
        self
    }

    /// Makes the workers on a cluster delete jobs that have been finished for at least `time`. By default they delete none. A local
    /// broker ignores this setting, because it frees that space by itself. The minimum is ten seconds, and shorter times are raised.
    ///
    /// While workers run, a job is deleted after about one to two times `time`. An unfinished job keeps the later records of its
    /// partition, and so does a job whose unhandled dead letter has only its position. Kafka frees the space in whole segments.
    ///
    /// **The deletion is permanent, and does not wait for other consumers of the topic.** Choose a time that also covers these:
    ///
    /// - [`status`](Queue::status) returns `Unknown` instead of `Done` for a deleted job.
    /// - A reset of the workers' group cannot repeat a deleted job.
    /// - An interrupted migration to the cluster can send a deleted job again when it resumes.
    ///
    /// The workers read the jobs once more before they delete them. They stop with a warning at a dead letter of another queue.
    ///
    /// The setting belongs to this handle, and the shortest time among a queue's workers applies. They need the permission `Delete` on
    /// the queue's topic and on its retry topic, and `Read` on its dead letters. Otherwise they log one warning, and keep working.
    #[cfg(feature = "kafka")]
    pub fn delete_finished_after(mut self, time: Duration) -> Self {
        self.delete_finished_after = Some(time);
        self
    }

    #[cfg(feature = "kafka")]
    pub(super) fn get_delete_finished_after(&self) -> Option<Duration> {
        self.delete_finished_after
    }

    #[cfg(feature = "kafka")]
    pub(super) fn group_settings(&self) -> &ShareConsumerConfig {
        &self.group
    }

    /// Returns the settings as keys and values, apart from those of the topic. The manual explains [each key](crate::manual::settings).
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        self.group.properties_stored_with_job_queue()
    }

    pub(super) fn from_stored(settings: &Properties) -> Result<Self> {
        Ok(QueueConfig::new().group(ShareConsumerConfig::from_properties(with_borrowed_properties(settings))?))
    }

    /// Returns the settings of a new queue's topic.
    pub(crate) fn topic_settings(&self) -> TopicConfig {
        TopicConfig::new().retention(Some(Duration::ZERO)).overridden_by(&self.topic).retention_share_hold(true)
    }

    /// Returns the settings that the topic of the existing `queue` must get, or `None` if its `current` ones are right.
    pub(crate) fn changed_topic_settings(&self, queue: &str, current: &TopicConfig) -> Option<TopicConfig> {
        changed_settings(queue, current, &self.topic)
    }

    /// Returns the size limit of jobs, if the application has given one.
    #[cfg(feature = "kafka")]
    pub(crate) fn given_max_job_bytes(&self) -> Option<usize> {
        self.topic.is_given("max.message.bytes").then(|| self.topic.get_max_message_bytes())
    }
}

impl Broker {
    /// Opens a queue with its stored settings, or creates it with the defaults.
    ///
    /// A queue from a release that stored no settings gets the defaults when this handle first takes a job. Pushing to it changes
    /// no other job.
    ///
    /// From then on the queue keeps every job until it is done, even while no worker runs. If a topic with this name already
    /// exists, the call turns on its [`retention_share_hold`](TopicConfig::retention_share_hold).
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// let broker = thalweg::Broker::open(dir.path())?;
    /// let queue = broker.queue("mails")?;
    /// queue.job("to: ann").push().wait()?; // the job is durable
    ///
    /// let job = queue.take(Duration::from_secs(1))?.expect("a job was pushed");
    /// assert_eq!(job.value(), b"to: ann");
    /// job.accept().wait()?; // a job that is dropped instead is retried
    /// assert_eq!(queue.len()?, 0);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The errors of [`create_topic`](Broker::create_topic) and [`share_consumer`](Broker::share_consumer).
    pub fn queue(&self, name: &str) -> Result<Queue> {
        self.open_queue(name, None)
    }

    /// Opens a queue like [`queue`](Broker::queue), and replaces its settings. Each change is logged. Start from [`Queue::config`] to keep some.
    ///
    /// The settings are durable when the call returns, and also apply to handles that are already open. If the disk is full or
    /// the process has no file descriptors left, the queue still opens: a warning is logged, and the settings may apply only
    /// while it is open.
    ///
    /// Of the [topic's settings](QueueConfig::topic), such as the durability and the job size, the call changes those that `config`
    /// sets. It fails if it cannot store them. A handle that is already open gets a larger job size for
    /// [`job`](Queue::job), but not for [`push_all`](Queue::push_all).
    ///
    /// # Errors
    ///
    /// The errors of [`queue`](Broker::queue) and [`alter_topic`](Broker::alter_topic). Each priority has a topic of its own, so
    /// some of them may already have the new settings after an error.
    pub fn queue_with(&self, name: &str, config: QueueConfig) -> Result<Queue> {
        self.open_queue(name, Some(config))
    }

    fn open_queue(&self, name: &str, config: Option<QueueConfig>) -> Result<Queue> {
        let (settings, config) = (config.as_ref().map(|config| config.group.clone()), config.unwrap_or_default());
        let (member, mut topic) = self.engine().open_queue(name, settings, config.topic_settings())?;
        if config.topic.has_given_settings() {
            topic = self.engine().change_queue_topics(name, &config.topic)?;
        }
        // A retry within the process cannot store a batch twice, and the log would keep each handle's producer id for a day.
        let config = producer_config(topic.get_max_message_bytes()).enable_idempotence(false);
        let producer = self.producer_for_queue(name, config)?;
        let (name, pool) = (name.into(), WorkerPool::new(Arc::clone(self.engine()), member, None, false));
        self.engine().queue_pools.add(&name, &pool);
        Ok(Queue::new(name, producer, Source::Local(pool), Backend::Local(Arc::clone(self.engine()))))
    }
}

impl Engine {
    /// Creates a queue or stores its settings. Returns a member of its group, and the settings of its topic.
    pub(crate) fn open_queue(
        &self,
        name: &str,
        settings: Option<ShareConsumerConfig>,
        topic: TopicConfig,
    ) -> Result<(Arc<ShareMember>, TopicConfig)> {
        check_topic_name(name)?;
        self.check_topic_is_mutable(name)?;
        let was_queue = self.share_groups.has_ever_had_queue(name);
        if !was_queue && Priority::split_topic(name).1 != Priority::Normal {
            let reason =
                "the prefixes __priority-high. and __priority-low. are reserved for the priorities of other queues";
            return Err(Error::invalid_topic(name, reason));
        }
        let member = self.share_groups.join_queue(name, settings)?; // first, so that invalid settings create no topic
        let topic = topic.retention_share_hold(true);
        let is_missing = |priority: &Priority| matches!(self.topics.find(&priority.topic_of(name)), Ok(None));
        let schedule_ends = Priority::ALL.iter().all(is_missing).then(|| self.schedule.slot_ends());
        let topic = match self.create_topic_discarding_old_dead_letters(name, 1, topic, was_queue) {
            Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {
                let config = self.topics.get(name)?.config().clone();
                if config.get_retention_share_hold() {
                    config
                } else {
                    self.topics
                        .alter_with(name, &|it| Ok(Some(it.clone().retention_share_hold(true))))?
                        .config()
                        .clone()
                }
            }
            created => {
                let created = created?;
                schedule_ends.into_iter().for_each(|ends| self.schedule.on_queue_created(name, ends));
                TopicConfig::clone(created.config())
            }
        };
        self.topics.find(name)?.inspect(|topic| self.jobs.stop_deliveries_if_not_loaded(topic));
        member.subscribe(&[name])?;
        Ok((member, topic))
    }
}

fn producer_config(max_message_bytes: usize) -> ProducerConfig {
    let defaults = ProducerConfig::new();
    let max_request_size = max_message_bytes.max(defaults.get_max_request_size());
    defaults.max_request_size(max_request_size)
}

impl Queue {
    /// Opens a queue through the local socket. With a `config`, it replaces the queue's settings.
    pub(crate) fn for_client(client: &Arc<Client>, name: &str, config: Option<QueueConfig>) -> Result<Self> {
        check_topic_name(name)?;
        let name: Arc<str> = name.into();
        let (settings, config) = (config.as_ref().map(|config| config.group.clone()), config.unwrap_or_default());
        let settings = settings.map(|settings| to_owned_properties(settings.group_id(&*name).to_properties()));
        let topic = to_owned_properties(config.topic_settings().to_stored_properties());
        let mut max_message_bytes = client.call(&OpenQueue { queue: Arc::clone(&name), settings, topic })?;
        if config.topic.has_given_settings() {
            let changes = to_owned_properties(config.topic.to_stored_properties());
            max_message_bytes = client.call(&ChangeQueueTopics { queue: Arc::clone(&name), changes })?;
        }
        let config = producer_config(max_message_bytes);
        let max_block = config.get_max_block().max(client.reconnect_timeout()); // a push waits for the owner like any call
        let producer = Producer::for_client(client, config.max_block(max_block), Some(Arc::clone(&name)))?;
        let pool = IpcPool::new(client, &name);
        client.queue_pools.add(&name, &pool);
        Ok(Queue::new(name, producer, Source::Ipc(pool), Backend::Ipc(Arc::clone(client))))
    }

    fn new(name: Arc<str>, producer: Producer, source: Source, backend: Backend) -> Self {
        let producer = Arc::new(producer);
        Queue {
            name,
            producer,
            deferred_pushes: Arc::default(),
            has_pushed: Arc::default(),
            deliveries: Deliveries(source),
            backend,
        }
    }

    /// Creates the handle of a queue whose topics exist on a cluster.
    #[cfg(feature = "kafka")]
    pub(crate) fn for_cluster(
        retry_topic: Arc<RetryTopic>,
        settings: ClusterQueueSettings,
        producer: Producer,
        max_job_bytes: usize,
    ) -> Self {
        let (producer, deferred_pushes) = (Arc::new(producer), Arc::default());
        let backend = ClusterBackend::new(&retry_topic, &settings, max_job_bytes, &producer, &deferred_pushes);
        Queue {
            name: Arc::clone(&retry_topic.queue().topics.jobs),
            producer,
            backend: Backend::Cluster(Arc::new(backend)),
            deferred_pushes,
            has_pushed: Arc::default(),
            deliveries: Deliveries(Source::Cluster(ClusterPool::new(retry_topic, settings))),
        }
    }

    /// Returns the queue's stored settings. To change one and keep the others, pass the changed result to [`Broker::queue_with`].
    ///
    /// The result sets nothing for the topic, so that keeps its settings too. [`Broker::topic`] returns those. On a cluster, the result
    /// has the settings that apply to this handle.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let mails = broker.queue_with("mails", broker.queue("mails")?.config()?.max_attempts(20))?;
    /// assert!(mails.config()?.to_properties().contains(&("share.delivery.count.limit", "20".to_owned())));
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The same as [`len`](Queue::len).
    pub fn config(&self) -> Result<QueueConfig> {
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(cluster) = &self.backend {
            return cluster.config();
        }
        QueueConfig::from_stored(&self.call("reading the settings", GetQueueSettings { queue: self.shared_name() })?)
    }

    /// Returns the queue's name, which is also the name of its topic and its group.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    pub(super) fn backend(&self) -> &Backend {
        &self.backend
    }

    /// Runs a call in the process that has the directory open. On a cluster, it fails with an error that names `feature`.
    #[cfg_attr(not(feature = "kafka"), expect(unused_variables, reason = "only a cluster lacks features"))]
    pub(super) fn call<C: Run<Engine>>(&self, feature: &str, call: C) -> Result<C::Response> {
        match &self.backend {
            Backend::Local(engine) => call.run(engine),
            Backend::Ipc(client) => client.call(&call),
            #[cfg(feature = "kafka")]
            Backend::Cluster(_) => Err(unsupported(feature)),
        }
    }

    fn now(&self) -> Timestamp {
        match &self.backend {
            Backend::Local(engine) => engine.clock.now(),
            _ => SystemClock.now(),
        }
    }

    /// Returns the producer that adds the queue's jobs. Use it for records with headers, or for other topics.
    #[inline]
    #[doc(hidden)]
    pub fn producer(&self) -> &Arc<Producer> {
        self.note_push();
        self.finish_deferred_pushes();
        &self.producer
    }

    /// Returns the producer for a use that is no push.
    pub(crate) fn shared_producer(&self) -> &Arc<Producer> {
        &self.producer
    }

    #[inline]
    pub(crate) fn note_push(&self) {
        if !self.has_pushed.load(Ordering::Relaxed) {
            self.has_pushed.store(true, Ordering::Relaxed);
        }
    }

    /// Blocks until a record of the producer cannot overtake a [deferred](super::JobBuilder::push) job.
    pub(crate) fn finish_deferred_pushes(&self) {
        if 0 < self.deferred_pushes.load(Ordering::Acquire) {
            match &self.backend {
                Backend::Local(engine) if engine.check_not_forked().is_ok() => {
                    engine.deferred_appends.finish(&self.name)
                }
                #[cfg(feature = "kafka")]
                Backend::Cluster(cluster) => cluster.finish_deferred_pushes(),
                _ => {}
            }
        }
    }

    /// Adds a job. When [`wait`](Ack::wait) returns, workers can see the job, and it is as durable as the queue's
    /// [`durability`](QueueConfig::durability) requires. By default, that means synced to disk.
    ///
    /// Prefer [`job(..).push()`](Queue::job), which has options and returns the job's id, or [`push_all`](Queue::push_all) for many jobs.
    ///
    /// # Errors
    ///
    /// The same as [`Producer::send`].
    #[doc(hidden)]
    pub fn push(&self, job: impl AsRef<[u8]>) -> Result<Ack> {
        self.producer().send(ProducerRecord::new(&self.name, &job))
    }

    /// Adds a job with a key. Prefer [`job(..).key(..).push()`](super::JobBuilder::key).
    ///
    /// # Errors
    ///
    /// The same as [`Producer::send`].
    #[doc(hidden)]
    pub fn push_with_key(&self, key: impl AsRef<[u8]>, job: impl AsRef<[u8]>) -> Result<Ack> {
        self.producer().send(ProducerRecord::new(&self.name, &job).key(&key))
    }

    /// Adds many jobs, with one acknowledgement and as few writes as possible.
    ///
    /// # Errors
    ///
    /// The same as [`Producer::send_all`].
    pub fn push_all<J: AsRef<[u8]>>(&self, jobs: impl IntoIterator<Item = J>) -> Result<SentAll> {
        let jobs: Vec<J> = jobs.into_iter().collect();
        self.producer().send_all(jobs.iter().map(|job| ProducerRecord::new(&self.name, job)))
    }

    /// Adds a job that workers receive after `delay`. Prefer [`job(..).delay(..).push()`](super::JobBuilder::delay).
    ///
    /// Until then, the job does not count as waiting in the queue. It can be [cancelled](Broker::cancel_scheduled) with the id
    /// that its acknowledgement returns. Like [`Producer::schedule_at`], the call can block.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let queue = broker.queue("mails")?;
    /// let id = queue.push_after(Duration::from_secs(60), "to: bob")?.wait()?;
    /// assert!(broker.cancel_scheduled(id)?);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The same as [`Producer::schedule_at`].
    #[doc(hidden)]
    pub fn push_after(&self, delay: Duration, job: impl AsRef<[u8]>) -> Result<ScheduleAck> {
        self.push_at(self.timestamp_after_delay(delay), job)
    }

    pub(crate) fn timestamp_after_delay(&self, delay: Duration) -> Timestamp {
        self.now().saturating_add(whole_millis(delay))
    }

    /// Adds a job that workers receive at `time`, in milliseconds since the Unix epoch. Otherwise it works like `push_after`.
    /// Prefer [`job(..).due_at(..).push()`](super::JobBuilder::due_at).
    ///
    /// # Errors
    ///
    /// The same as [`Producer::schedule_at`].
    #[doc(hidden)]
    pub fn push_at(&self, time: Timestamp, job: impl AsRef<[u8]>) -> Result<ScheduleAck> {
        self.note_push();
        self.producer.schedule(ProducerRecord::new(&self.name, &job), time)
    }

    /// Waits up to `timeout` for the next job. Dropping the job returns it to the queue.
    ///
    /// The result is `None` if the timeout expires, and after [`close`](Queue::close).
    ///
    /// # Errors
    ///
    /// The same as [`Deliveries::take`].
    pub fn take(&self, timeout: Duration) -> Result<Option<Delivery>> {
        self.deliveries.take(timeout)
    }

    /// Waits for the next job like [`take`](Queue::take), but asynchronously and without a timeout.
    ///
    /// # Errors
    ///
    /// The same as [`Deliveries::take`].
    pub async fn take_async(&self) -> Result<Option<Delivery>> {
        self.deliveries.take_async().await
    }

    /// Runs `handler` for each job on `workers` threads, until another thread calls [`close`](Queue::close).
    ///
    /// If the handler returns an error or panics, the job is retried later. See [`Deliveries::work`].
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if `workers` is 0, and the errors of [`Deliveries::work`]. Such an error
    /// in one worker stops all workers.
    pub fn work<E: IntoEnd>(&self, workers: usize, handler: impl Fn(&Delivery) -> E + Sync) -> Result<()> {
        self.run_on_threads(workers, &|| self.deliveries.work(&handler))
    }

    /// Runs jobs like [`work`](Queue::work), until every job is done or has moved to the dead-letter topic.
    ///
    /// This includes jobs that wait for a retry, or for the end of a pause. Use it in tests, and in programs that run periodically.
    ///
    /// ```
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// let broker = thalweg::Broker::open(dir.path())?;
    /// let queue = broker.queue("mails")?;
    /// queue.job("to: ann").push().wait()?;
    /// queue.work_until_empty(8, |job| println!("sending {}", job.text()))?;
    /// assert!(queue.is_empty()?);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The same as [`work`](Queue::work).
    pub fn work_until_empty<E: IntoEnd>(&self, workers: usize, handler: impl Fn(&Delivery) -> E + Sync) -> Result<()> {
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(cluster) = &self.backend {
            let check = EmptyCheck::new(&cluster.backlog);
            return self.run_on_threads(workers, &|| {
                self.deliveries.work_until(&handler, EmptyCheck::INTERVAL, || check.is_empty())
            });
        }
        let _ = self.call("work_until_empty", CompleteReplacements { queue: self.shared_name() }); // the timer retries
        self.run_on_threads(workers, &|| {
            self.deliveries.work_until(&handler, QUEUE_EMPTY_CHECK_INTERVAL, || self.is_empty())
        })
    }

    /// Runs `handler` on the calling thread for each job that can start now, and returns the number of runs.
    ///
    /// Unlike [`work_until_empty`](Queue::work_until_empty), it does not wait for retries, a rate limit or the end of a pause. With
    /// the feature `simulation`, a test can advance the clock of a `TestBroker` between calls.
    ///
    /// A job that is postponed by zero runs again in the same call. A panic of `handler` only fails its job.
    ///
    /// # Errors
    ///
    /// The same as [`take`](Queue::take).
    pub fn run_due<E: IntoEnd>(&self, mut handler: impl FnMut(&Delivery) -> E) -> Result<usize> {
        let mut count = 0;
        while let Some(job) = self.take_due()? {
            let end = run_handler(&job, &mut handler);
            job.end(end).detach();
            count += 1;
        }
        Ok(count)
    }

    /// Acquires a job for a handler. If none is available, first does the background work that could make one available.
    pub(super) fn take_due(&self) -> Result<Option<Delivery>> {
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(_) = self.backend {
            return Err(unsupported("run_due"));
        }
        if let Some(job) = self.deliveries.acquire(true)? {
            return Ok(Some(job));
        }
        #[cfg(feature = "simulation")]
        if let Backend::Local(engine) = &self.backend
            && !engine.linger_timer.has_thread()
        {
            self.producer.write_open_batches();
            engine.run_due_background_tasks();
        }
        if let Source::Ipc(pool) = &self.deliveries.0 {
            pool.wait_for_ends();
        }
        self.call("run_due", CompleteReplacements { queue: self.shared_name() })?;
        self.deliveries.acquire(true)
    }

    fn run_on_threads(&self, workers: usize, work: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        if !(1..=MAX_WORKER_THREADS).contains(&workers) {
            let reason = format!("cannot run a queue with {workers} workers: pass 1 to {MAX_WORKER_THREADS}");
            return Err(Error::illegal_argument(reason));
        }
        let work = || {
            let outcome = work();
            if outcome.is_err() {
                let _ = self.deliveries.close(Duration::ZERO);
            }
            outcome
        };
        thread::scope(|scope| {
            let mut others = Vec::new();
            let started = (1..workers)
                .try_for_each(|_| thread::Builder::new().spawn_scoped(scope, work).map(|other| others.push(other)));
            let first = match started {
                Ok(()) => work(),
                Err(error) => {
                    let _ = self.deliveries.close(Duration::ZERO);
                    Err(Error::illegal_argument(format!("cannot start {workers} worker threads: {error}")))
                }
            };
            let outcomes = others.into_iter().map(|other| other.join().unwrap_or(Ok(()))); // handlers' panics are caught
            outcomes.fold(first, Result::and)
        })
    }

    /// Stops delivering jobs, and waits up to `grace` for running jobs to finish.
    ///
    /// The result is the number of jobs that were returned to the queue. You can still push jobs afterwards. To work on jobs
    /// again, reopen the queue.
    ///
    /// A handle that has pushed or asked for jobs closes its own workers, and those of its clones. Any other handle closes the workers of all
    /// handles of this queue from the same broker or connection, so a shutdown function can open the queue by its name.
    ///
    /// Do not call this from a handler, which would wait for itself. Call it from another thread. On a cluster, the call also waits
    /// for the earlier pushes of this handle, and fails if they are not confirmed within 30 s.
    ///
    /// # Errors
    ///
    /// The same as [`Deliveries::close`].
    pub fn close(&self, grace: Duration) -> Result<u64> {
        let close = || Deliveries::close_all(&self.pools_to_close(), grace);
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(cluster) = &self.backend {
            return cluster.flush_during(close);
        }
        close()
    }

    fn pools_to_close(&self) -> Vec<Deliveries> {
        let others = match &self.backend {
            _ if self.deliveries.is_used() || self.has_pushed.load(Ordering::Relaxed) => Vec::new(),
            Backend::Local(engine) if engine.check_not_forked().is_ok() => {
                engine.queue_pools.named(&self.name).into_iter().map(Source::Local).collect()
            }
            Backend::Ipc(client) if client.check_not_forked().is_ok() => {
                client.queue_pools.named(&self.name).into_iter().map(Source::Ipc).collect()
            }
            _ => Vec::new(),
        };
        let mut pools: Vec<_> = others.into_iter().map(Deliveries).filter(Deliveries::is_used).collect();
        if pools.iter().any(|pool| !pool.is_closing()) {
            tracing::info!(
                queue = self.name(),
                "the workers of all handles stop, because an unused handle closes the queue"
            );
        }
        pools.push(self.deliveries.clone());
        pools
    }

    /// Closes the queue like [`close`](Queue::close), but waits without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`Deliveries::close`].
    pub async fn close_async(&self, grace: Duration) -> Result<u64> {
        let pools = self.pools_to_close();
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(cluster) = &self.backend {
            return cluster.flush_during_async(Deliveries::close_all_async(&pools, grace)).await;
        }
        Deliveries::close_all_async(&pools, grace).await
    }

    /// Returns the number of unfinished jobs. That takes constant time, except [on a cluster](crate::manual::cluster#queues).
    ///
    /// That includes jobs that are running, that wait for a retry, and that are scheduled and already due. Dead jobs whose letters wait for
    /// room in a [full store](crate::manual::engine#a-full-store) do not count.
    ///
    /// # Errors
    ///
    /// [`Closed`](ErrorKind::Closed), and [`GroupIdNotFound`](ErrorKind::GroupIdNotFound) if the queue's group was deleted.
    /// Also the error of an [unavailable partition](crate::manual::engine#missing-job-state) that the count depends on.
    pub fn len(&self) -> Result<u64> {
        self.count(u64::MAX)
    }

    /// Counts the unfinished jobs, or at least `enough` of them.
    #[cfg_attr(not(feature = "kafka"), expect(unused_variables, reason = "only a cluster reads jobs to count them"))]
    fn count(&self, enough: u64) -> Result<u64> {
        #[cfg(feature = "kafka")]
        if let Backend::Cluster(cluster) = &self.backend {
            return cluster.backlog.count(enough);
        }
        self.call("counting jobs", CountJobs { queue: self.shared_name() })
    }

    /// Returns whether all jobs are done.
    ///
    /// # Errors
    ///
    /// The same as [`len`](Queue::len).
    pub fn is_empty(&self) -> Result<bool> {
        self.count(1).map(|len| len == 0)
    }

    /// Returns the age of the oldest unfinished job.
    ///
    /// # Errors
    ///
    /// The same as [`len`](Queue::len).
    pub fn oldest(&self) -> Result<Option<Duration>> {
        let now = self.now();
        let sent = self.describe()?.partitions.iter().filter_map(|partition| partition.oldest).min();
        let age = |sent: Timestamp| duration_from_millis(now.saturating_sub(sent));
        Ok(sent.map(age))
    }

    /// Describes the queue's share group. The result implements `Display`.
    ///
    /// # Errors
    ///
    /// The same as [`len`](Queue::len).
    pub fn describe(&self) -> Result<ShareGroupDescription> {
        self.call("descriptions", DescribeShareGroup { group: self.shared_name() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_config_aliases_match_the_original_setters() {
        let (backoff, timeout) = (Duration::from_secs(7), Duration::from_secs(11));
        let new = QueueConfig::new().max_attempts(3).retry_backoff(backoff).job_timeout(timeout);
        let old = QueueConfig::new().tries(3).first_retry_after(backoff).time_for_a_job(timeout);
        for QueueConfig { group, .. } in [new, old] {
            assert_eq!(group.get_share_delivery_count_limit(), 3);
            assert_eq!(group.get_share_retry_backoff(), backoff);
            assert_eq!(group.get_max_poll_interval(), timeout);
        }
    }
}
