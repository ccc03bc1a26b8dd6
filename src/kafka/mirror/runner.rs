//! The [`Mirror`] type and its main loop, which runs sessions in either direction and retries after failures.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use super::backlog::{ReplicationBacklog, timestamp_at};
use super::config::MirrorConfig;
use super::expiry::{ExpiringRecords, WARNING_INTERVAL};
use super::groups;
use super::inbound::InboundSession;
use super::preview::preview;
use super::queues_from_cluster::move_queues_from_cluster;
use super::queues_to_cluster::move_queues_to_cluster;
use super::rejected::{RejectionTracker, append_dead_letter};
use super::retention;
use super::session::OutboundSession;
use super::source::{MAX_FETCH_WAIT, MirrorSource, SourcePartition};
use super::withheld::WithheldRecords;
use crate::broker::{Broker, Engine, MirrorMetrics};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::failure::{
    ClusterFailure, ClusterResult, RejectedRecord, RejectionCause, cluster_error, is_no_response,
};
use crate::kafka::topic_fit::{Conflict, SHORTFALL_REMEDY, TopicLimits, describe_shortfall};
use crate::log::Fetched;
use crate::record::{Record, RecordFingerprint};
use crate::sync::{Arc, AtomicBool, Condvar, Mutex, Ordering};
use crate::topic::WriteKind;
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::Waker;

/// The size in bytes at which the mirror commits its current transaction. Transactions are large because each commit
/// costs the cluster several writes.
const MAX_TRANSACTION_BYTES: usize = 32 << 20;
/// The age at which the mirror commits its current transaction, even if it is below the size limit.
const MAX_TRANSACTION_DURATION: Duration = Duration::from_millis(500);

/// Interval of the periodic tasks: finding new topics, deleting replicated records, and retrying blocked partitions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);

/// Interval at which unchanged inbound checkpoints are committed again, because idle commits expire after a week.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The poll timeout when reading from the cluster. It is also the delay before the mirror resends a transaction whose
/// records librdkafka purged from its queue.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// Initial and maximum backoff before a new session after a failure.
const RETRY_BACKOFF_RANGE: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];

/// Replicates local topics to a Kafka cluster, or keeps local copies of a cluster's topics. Records arrive in order and
/// exactly once, even across crashes and network failures.
///
/// Created by [`Broker::mirror`].
///
/// # Failures
///
/// | event | result |
/// |---|---|
/// | the application or the cluster crashes, or the connection breaks | No record is lost or duplicated, as seen by consumers with `isolation.level=read_committed` |
/// | the cluster is unreachable | Records accumulate in the directory, and producers are not affected. `Mirror::stats` reports the backlog, its age and the error |
/// | the application is frozen, or its machine is suspended, for longer than `transaction.timeout.ms` | The cluster aborts the open transaction, and the mirror sends its records again |
/// | the address is wrong | The same as for an unreachable cluster. `run_once` returns the error after `MirrorConfig::retry_timeout` (`--patience`) |
/// | the cluster rejects the credentials | `run` returns an error |
/// | the directory reaches its size limit | `store_full_policy` applies. Unreplicated records that it drops are counted as `lost` |
/// | a topic does not exist on the cluster | The mirror creates it with the same partition count and the settings that `create_topic` passes on. |
/// | a topic has fewer partitions on the cluster | `run` returns an error |
/// | a local log is corrupt | The records before the corruption are replicated, and so are all other partitions. `Mirror::stats` and the result of `run_once` report the location |
/// | a batch on the cluster is corrupt | Copying of that partition stops before the batch, and the other partitions continue. `Mirror::stats` and `run_once` report `CorruptRecord` with the partition and offset. So does every `poll` of a consumer, until it seeks past the batch. Setting `check.crcs=false` turns the checksums off |
/// | the cluster rejects a record, for example because it is too large | After three attempts (`MirrorConfig::max_attempts`) the record is dead-lettered, and replication continues. |
/// | the cluster rejects a record's timestamp | One of the clocks may be wrong, so the partition is blocked and the mirror reports the error. The record is dead-lettered only if, by the local clock, it is too old for the topic or more than a day too far in the future |
/// | a local transaction is open | Its records, and all later records of those partitions, wait until it ends. `run_once` leaves them for a later run |
/// | the mirror may not read a topic's settings | The mirror retries and reports the error. It needs the permission `DescribeConfigs` |
/// | the cluster does not support transactions | `run` returns an error if the cluster reports this. If the cluster has fewer brokers than its `transaction.state.log.replication.factor`, the mirror retries and reports the error |
/// | the directory is restored from a backup | `run` returns an error if the cluster's records differ from the directory's |
/// | a copied topic is deleted and recreated on the cluster | `run` returns an error when it finds that the topic is shorter than the copy, or finds different records after reconnecting. Delete the copy, or give it another name |
///
/// A blocked or unreadable partition does not delay the others. The mirror retries it every 5 seconds. The backlog, the lag, the number
/// of lost records and the last error are also available as [metrics](crate::manual::metrics).
///
/// Records keep their partition, key, value, headers and timestamp, but not their offset. A missing timestamp, or one of 0, is replaced
/// with the current time, as is every timestamp in a topic with `message.timestamp.type=LogAppendTime`. Topics named `dlq.*` are not
/// mirrored.
///
/// The mirror rejects client settings that would lose or duplicate records, such as `isolation.level=read_uncommitted`.
///
/// # Permissions
///
/// No client needs a permission on a group that you did not name. librdkafka requires a group id, so the mirror uses `thalweg-mirror`,
/// and a consumer without `group.id` uses `thalweg`. Neither joins or commits, but librdkafka asks for the group's coordinator. If the
/// cluster denies that, the denials appear in its authorizer log and have no other effect.
///
/// # Retention
///
/// The mirror sets `retention.ms` and `retention.bytes` of its topics to -1
/// before it first connects, and does not change them back. `thalweg mirror` prints each change, and
/// names the groups that keep it from deleting records (`MirrorStats::blocking_groups`). If `thalweg mirror --once` fails before it can
/// replicate anything, for example because of a wrong address, it restores the settings and deletes the group that it created.
///
/// Records keep their timestamps, so the `retention.ms` of a target can delete an old record before any consumer has read it. A record is
/// *expiring* if it arrives with at most an hour left, and at most a tenth of that retention. The mirror still replicates it, counts it in
/// [`MirrorStats::expiring_on_target`], and logs a warning, at most every 10 minutes. Before this run or a later one deletes the original, it copies that to the
/// local topic `dlq.mirror`. A redrive sends the copy again with a new timestamp, and a discard frees its space. If such copies fill the store,
/// the partition is blocked until you do either, and `Mirror::stats` reports `StoreFull`.
///
/// The mirror reads the settings of its targets every 5 seconds while it has work, and deletes no local record while that fails. It warns once of a
/// target that has a size limit, or that is compacted although its source is not. A migration warns of each setting with which a target keeps
/// less than its source.
///
/// Compaction continues. While the mirror lags, a compacted topic can lose older values of a key, and tombstones older than
/// `delete.retention.ms`. The cluster would then keep a key that was deleted locally, so set `delete.retention.ms` above the longest
/// outage that you expect.
///
/// # Several mirrors of one topic
///
/// Each mirror commits its positions to a local group, `thalweg-mirror-<id>@<address>`, so that other mirrors do not delete records
/// that it still needs. Create all mirrors before the first one runs. The group also stores the mirror's topic pattern, in an entry for
/// `__mirror_pattern`, which protects topics that are created later.
///
/// A mirror that no longer runs retains its records until its group is deleted, or expires after `offsets.retention.minutes`. This also
/// applies to the old group after a change of address or id: delete it once the new mirror runs. A mirror whose group is missing counts
/// `lost` from its checkpoint on the cluster, so it can count the same gap twice.
///
/// # Local copies of a cluster's topics
///
/// - The last record of each batch gets an extra header, `thalweg.mirror.next`, with the next offset to read on the cluster.
/// - The mirror also commits that offset to a local group, `thalweg-mirror-<id>`. Keep the group: the mirror resumes from it after
///   retention has emptied a copy.
/// - Invalid UTF-8 in a header name becomes U+FFFD.
/// - A negative timestamp becomes -1, which means that the record has none.
/// - Records without a key are copied into a compacted topic too. Compaction removes them, as it does on the cluster.
/// - A batch above 100 MB needs a higher `receive.message.max.bytes`, which is a librdkafka property.
/// - A local topic that already exists keeps its settings. If they reject a record, for example by `max.message.bytes`, copying of that
///   partition stops before the record, and the other partitions continue. `Mirror::stats` and `run_once` report the error. Change the
///   setting to resume. If they keep less than those of the source, the mirror warns once.
/// - Offsets that the cluster deletes before they are copied count as `lost`.
///
/// A mirror does not replicate a copy back to its source topic, because that would duplicate the records. Exclude the copy from
/// `--topics`, or give the target another name with `--prefix`. The mirror recognizes the source by comparing a copied record, so this
/// check works only while the cluster still has one.
///
/// # Migrating
///
/// In a directory and on a thalweg server, the records and the translated offsets are synced before a migration succeeds, in every
/// durability mode. A Kafka cluster protects them by replication.
///
/// A group that is already further ahead on the target is not changed, and the command names it. A second run therefore never rewinds
/// a group. On a cluster, a group's lag can be higher than it was locally, usually by one per partition, because each transaction marker
/// takes an offset.
///
/// | direction | jobs | dead letters | after an interruption |
/// |---|---|---|---|
/// | to a cluster | keep their ids, attempts and due times. [`Broker::preview_migration`] lists what is dropped, and the run logs it | move with their queues, unless they were redriven or discarded | the next run sends only the jobs that have not arrived |
/// | to a directory | keep only their due times. Upgrade a queue of release 0.1.2 first, and use a directory without jobs | move with their queues, or if the pattern matches `dlq.<queue>`, unless they were redriven or discarded. With `--prefix`, those of a migrated queue go to `dlq.<prefix><queue>` | up to 1,000 jobs can run twice. No dead letter moves twice, and one that was handled on the cluster meanwhile is discarded in the directory |
///
/// If a queue's dead-letter topic is itself a migrated queue, a migration from a cluster gives its workers all open letters again, and
/// logs a warning. A letter that stayed behind in a migration to a cluster stays open in that directory, whatever happens to its copy.
/// If the letters on a cluster are corrupt or may not be read, a migration whose pattern matches
/// their topic fails, and any other logs a warning.
///
/// A migration fails while an open transaction hides jobs. A repeated migration to a cluster moves only new jobs. It fails if the target's
/// topics were deleted, or if the directory was restored to a state before the last migrated job. With a new mirror id, it moves all
/// unfinished jobs again.
#[derive(Debug)]
pub struct Mirror {
    engine: Arc<Engine>,
    config: MirrorConfig,
    id: String,
    stats: Mutex<MirrorStats>,
    /// The mirror's position in each local partition. It is empty while the mirror is not running, so that it does not
    /// keep deleted topics alive.
    backlog: Mutex<ReplicationBacklog>,
    /// When records were last replicated, or else when the run started.
    last_progress: Mutex<Instant>,
    /// The records that the cluster has rejected. The mutex stays locked while the mirror runs, which prevents a second
    /// thread from running the same mirror.
    rejections_and_run_lock: Mutex<RejectionTracker>,
    expiring: Mutex<ExpiringRecords>,
    /// The warnings about settings that have been logged.
    logged_warnings: Mutex<HashSet<String>>,
    /// When the mirror last warned that it cannot read the settings of a target.
    unassessed_warned_at: Mutex<Option<Instant>>,
    stopped: AtomicBool,
    /// Wakes the thread that waits for records.
    waker: Mutex<Option<Waker>>,
    /// Notified by `stop` to interrupt a backoff. Used with the mutex `waker`.
    stop_requested: Condvar,
}

/// A mirror's progress and backlog.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MirrorStats {
    /// The same value as [`records_mirrored`](MirrorStats::records_mirrored).
    pub handed_over: u64,
    /// The number of offsets that remain to be replicated. While the cluster is unreachable, it is updated on each
    /// retry. When copying from a cluster, it is updated every 5 seconds while the cluster responds.
    pub backlog: u64,
    /// The age of the oldest unreplicated record, by its timestamp, when the backlog was last updated. When copying
    /// from a cluster, it is the age of the last record received from a partition that has a backlog.
    pub lag: Duration,
    /// The same value as [`records_dead_lettered`](MirrorStats::records_dead_lettered).
    pub put_aside: u64,
    /// The number of offsets that were deleted before they could be replicated.
    pub lost: u64,
    /// The number of records that were too old for the retention of their target when this [`Mirror`] sent them. It is 0 in a
    /// migration, and when copying from a cluster. See [Retention](Mirror#retention).
    pub expiring_on_target: u64,
    /// The number of dead letters that have moved with their queues, in either direction.
    pub dead_letters_migrated: u64,
    /// The number of topics that match the pattern.
    pub topics: u64,
    /// The number of consumer groups whose committed offsets were translated.
    pub groups: u64,
    /// The consumer groups that were not changed, because they are already further ahead on the target.
    pub groups_ahead: Vec<String>,
    /// The same value as [`blocking_groups`](MirrorStats::blocking_groups).
    pub held_by: Vec<String>,
    /// The error that currently stalls the mirror or blocks one of its partitions, if any.
    pub failure: Option<Error>,
}

impl MirrorStats {
    /// Returns the number of records that this [`Mirror`] has replicated, in either direction.
    pub fn records_mirrored(&self) -> u64 {
        self.handed_over
    }

    /// Returns the number of records that the cluster rejected and that were moved to the local topic `dlq.mirror`.
    pub fn records_dead_lettered(&self) -> u64 {
        self.put_aside
    }

    /// Returns the local groups that keep replicated records from being deleted because they have not read them yet,
    /// as of the mirror's last attempt to delete records.
    pub fn blocking_groups(&self) -> &[String] {
        &self.held_by
    }
}

/// Whether a run returns once it has caught up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RunMode {
    /// Return when all existing records are replicated.
    Once,
    Continuous,
}

impl Broker {
    /// Creates a mirror. It replicates records while [`Mirror::run`] or [`Mirror::run_once`] is running. From this call
    /// on, other mirrors of the same topics do not delete records that this mirror has yet to replicate.
    ///
    /// ```no_run
    /// use thalweg::Broker;
    /// use thalweg::kafka::MirrorConfig;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// let broker = Broker::open("data")?;
    /// let mirror = broker.mirror(MirrorConfig::new("kafka:9092").topics("app-.*"))?;
    /// std::thread::scope(|scope| {
    ///     scope.spawn(|| mirror.run());
    ///     // ... the application sends to the broker ...
    ///     mirror.stop();
    /// });
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if the configuration is invalid, or
    /// [`Closed`](ErrorKind::Closed).
    pub fn mirror(&self, config: MirrorConfig) -> Result<Mirror> {
        config.check()?;
        let id = match &config.id {
            Some(id) => id.clone(),
            None => self.directory_id().ok_or_else(|| {
                Error::illegal_argument("meta.properties has no directory.id: set the mirror's id explicitly")
            })?,
        };
        self.engine().check_open()?;
        let mut backlog = ReplicationBacklog::new(&config, &id);
        if !config.is_from_cluster {
            backlog.refresh_topics(self.engine(), &config)?;
            backlog.commit(self.engine(), &config);
            backlog.clear();
        }
        Ok(Mirror {
            engine: Arc::clone(self.engine()),
            config,
            id,
            stats: Mutex::default(),
            backlog: Mutex::new(backlog),
            last_progress: Mutex::new(self.engine().clock.instant()),
            rejections_and_run_lock: Mutex::default(),
            expiring: Mutex::default(),
            logged_warnings: Mutex::default(),
            unassessed_warned_at: Mutex::default(),
            stopped: AtomicBool::new(false),
            waker: Mutex::default(),
            stop_requested: Condvar::new(),
        })
    }
}

impl Mirror {
    /// Replicates records as they arrive, until [`stop`](Mirror::stop) is called or the broker is closed. While the
    /// cluster is unreachable, the mirror keeps retrying and [`stats`](Mirror::stats) reports the error.
    ///
    /// # Errors
    ///
    /// [`Cluster`](ErrorKind::Cluster) for failures that a retry cannot fix: a target topic with too few partitions, a
    /// cluster without transactions, or another mirror with the same id. [`IllegalState`](ErrorKind::IllegalState) if
    /// the directory is older than the records already replicated from it, or if another thread is running this mirror.
    pub fn run(&self) -> Result<()> {
        self.run_until(RunMode::Continuous)
    }

    /// Replicates the records that exist when the mirror connects to the cluster, then returns. Records in or after an
    /// open local transaction are left for a later run.
    ///
    /// # Errors
    ///
    /// The same as for [`run`](Mirror::run), and the last error if there was no progress for the configured
    /// [`retry_timeout`](MirrorConfig::retry_timeout).
    pub fn run_once(&self) -> Result<()> {
        self.run_until(RunMode::Once)
    }

    /// Stops the current run, or the next one if none is in progress. An unfinished transaction stays open until the
    /// next run or the cluster's `transaction.timeout.ms` aborts it. A later run sends its records again.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        let waker = self.waker.lock();
        if let Some(waker) = &*waker {
            waker.wake();
        }
        self.stop_requested.notify_all();
    }

    /// Returns the mirror's progress and backlog.
    pub fn stats(&self) -> MirrorStats {
        self.stats.lock().clone()
    }

    /// Applies `change` to the statistics and publishes them to the broker's metrics.
    fn update_stats(&self, change: impl FnOnce(&mut MirrorStats)) {
        let mut stats = self.stats.lock();
        change(&mut stats);
        let mut mirrors = self.engine.mirror_metrics.lock();
        let former = mirrors.remove(&self.id).and_then(|counts| counts.last_error);
        let counts = MirrorMetrics {
            records_mirrored: stats.handed_over,
            backlog: stats.backlog,
            lag: stats.lag,
            records_lost: stats.lost,
            is_failing: stats.failure.is_some(),
            last_error: stats.failure.clone().map(|error| (error, self.engine.clock.now())).or(former),
        };
        mirrors.insert(self.id.clone(), counts);
    }

    fn should_continue(&self) -> bool {
        !self.stopped.load(Ordering::SeqCst) && self.engine.check_open().is_ok()
    }

    fn run_until(&self, mode: RunMode) -> Result<()> {
        let Some(mut rejections) = self.rejections_and_run_lock.try_lock() else {
            return Err(Error::illegal_state("the mirror is already running on another thread"));
        };
        if self.config_for(mode).moves_queues && !self.config.is_from_cluster {
            match preview(&self.engine, &self.config) {
                Ok(notices) => notices.iter().for_each(|notice| tracing::warn!("not migrated: {notice}")),
                Err(error) => tracing::warn!("cannot list what is not migrated: {error}"),
            }
        }
        self.mark_progress(); // starts the retry timeout
        let outcome = self.run_sessions(mode, &mut rejections);
        *self.waker.lock() = None;
        self.expiring.lock().warn();
        let mut backlog = self.backlog.lock();
        backlog.commit(&self.engine, &self.config);
        backlog.clear();
        self.stopped.store(false, Ordering::SeqCst); // not reset at the start, because `stop` may precede the run
        outcome
    }

    fn run_sessions(&self, mode: RunMode, rejections: &mut RejectionTracker) -> Result<()> {
        let [mut backoff, longest] = RETRY_BACKOFF_RANGE;
        let mut former = None;
        while self.should_continue() {
            let before = self.stats().handed_over;
            let session = match self.config.is_from_cluster {
                true => self.run_inbound_session(mode),
                false => self.run_outbound_session(mode, rejections),
            };
            let error = match session {
                Ok(()) => return Ok(()),
                Err(_) if !self.should_continue() => break,
                Err(ClusterFailure::Permanent(error)) => {
                    self.update_stats(|stats| stats.failure = Some(error.clone()));
                    return Err(error);
                }
                Err(ClusterFailure::Rejected(_)) => continue, // retry immediately in a new session
                // This session gave up without any response from the cluster and replicated nothing. Report the
                // previous session's error if there is one, because it says more about the cause.
                Err(ClusterFailure::Transient(error))
                    if is_no_response(&error) && before == self.stats().handed_over =>
                {
                    former.unwrap_or(error)
                }
                Err(ClusterFailure::Transient(error)) => error,
            };
            former = Some(error.clone());
            self.update_stats(|stats| stats.failure = Some(error.clone()));
            if self.has_retry_timed_out(mode) {
                return Err(error);
            }
            tracing::warn!("the mirror failed and will retry: {error}");
            if before < self.stats().handed_over {
                backoff = RETRY_BACKOFF_RANGE[0];
            }
            self.sleep(backoff);
            backoff = (backoff * 2).min(longest);
        }
        Ok(())
    }

    /// Sleeps for `time`, or until the mirror is stopped.
    fn sleep(&self, time: Duration) {
        let mut waker = self.waker.lock();
        if self.should_continue() {
            self.stop_requested.wait_for(&mut waker, time);
        }
    }

    /// Returns whether a `run_once` has made no progress for longer than the retry timeout.
    fn has_retry_timed_out(&self, mode: RunMode) -> bool {
        mode == RunMode::Once && self.config.retry_timeout <= self.now().duration_since(*self.last_progress.lock())
    }

    fn mark_progress(&self) {
        *self.last_progress.lock() = self.now();
    }

    fn now(&self) -> Instant {
        self.engine.clock.instant()
    }

    /// Runs one session that replicates local records to the cluster.
    fn run_outbound_session(&self, mode: RunMode, rejections: &mut RejectionTracker) -> ClusterResult<()> {
        let config = self.config_for(mode);
        self.refresh_topics(&config)?;
        self.measure_backlog();
        let should_continue = |_| self.should_continue();
        let targets = self.target_topics(&config).map_err(ClusterFailure::Permanent)?;
        if targets.is_empty() && mode == RunMode::Continuous {
            // Wait for a topic, because that of the checkpoints takes its replication from the targets.
            self.update_stats(|stats| stats.failure = self.config.check_topics_readable(&self.engine).err());
            self.sleep(MAX_FETCH_WAIT);
            return Err(ClusterFailure::Rejected(Vec::new()));
        }
        let (mut session, checkpoints) =
            OutboundSession::open(&self.config, &self.id, &targets, rejections.max_batch_bytes, should_continue)?;
        self.warn_once(session.replication_warning.take());
        let mut source = MirrorSource::new(checkpoints);
        *self.waker.lock() = Some(source.waker());
        let mut next_maintenance = self.now();
        while self.should_continue() {
            if next_maintenance <= self.now() {
                self.run_maintenance(&config, &session, &mut source, rejections)?;
                next_maintenance = self.now() + MAINTENANCE_INTERVAL;
            }
            if mode == RunMode::Once && source.are_all_partitions_blocked_or_finished() {
                break;
            }
            if source.are_all_partitions_blocked() {
                self.sleep(MAX_FETCH_WAIT);
            } else {
                self.replicate_transaction(mode, &mut session, &mut source, rejections)?;
                self.update_stats_from_source(&mut source);
            }
        }
        if mode == RunMode::Continuous || !self.should_continue() {
            return Ok(());
        }
        self.check_targets(&session, &mut source);
        self.delete_replicated_records(&mut source).map_err(ClusterFailure::Permanent)?;
        if let Some(error) = self.blocking_error(&source) {
            let is_transient = error.is_retriable() || matches!(error.kind(), ErrorKind::Io { .. });
            return Err(if is_transient { ClusterFailure::Transient(error) } else { ClusterFailure::Permanent(error) });
        }
        drop(session);
        if config.moves_queues {
            let on_moved = |jobs, letters| self.on_jobs_moved(jobs, letters);
            let queues = move_queues_to_cluster(&self.engine, &config, &self.id, &on_moved)?;
            self.update_stats(|stats| stats.topics += queues);
        }
        if self.config.groups && !source.partitions.is_empty() {
            // Translating group offsets reads the replicated records from the cluster, but a committed transaction
            // becomes visible only after a short delay. Open a new session, because opening waits until earlier
            // transactions are visible.
            let (mut fresh_session, _) =
                OutboundSession::open(&self.config, &self.id, &targets, rejections.max_batch_bytes, should_continue)?;
            let groups =
                groups::translate_group_offsets_to_cluster(&self.engine, &self.config, &mut fresh_session, &source)?;
            self.update_stats(|stats| (stats.groups, stats.groups_ahead) = (groups.translated, groups.already_ahead));
        }
        Ok(())
    }

    fn config_for(&self, mode: RunMode) -> MirrorConfig {
        MirrorConfig { moves_queues: self.config.groups && mode == RunMode::Once, ..self.config.clone() }
    }

    /// Returns the names on the cluster of the topics and queues that the mirror copies.
    fn target_topics(&self, config: &MirrorConfig) -> Result<HashSet<String>> {
        let is_copied = config.outbound_filter()?;
        let topics = self.engine.topics.all().into_iter().filter(|topic| is_copied(topic.name()));
        Ok(topics.map(|topic| config.target_topic(topic.name())).collect())
    }

    /// Counts migrated jobs and dead letters, and returns whether to continue.
    fn on_jobs_moved(&self, jobs: u64, letters: u64) -> bool {
        if 0 < jobs + letters {
            self.mark_progress();
            self.update_stats(|stats| {
                stats.handed_over += jobs;
                stats.dead_letters_migrated += letters;
            });
        }
        self.should_continue()
    }

    fn manages_retention(&self) -> bool {
        self.config.retain_until_mirrored && !self.config.groups
    }

    /// Picks up new local topics and protects their records from retention and from other mirrors. This needs no
    /// connection to the cluster.
    fn refresh_topics(&self, config: &MirrorConfig) -> ClusterResult<()> {
        if self.manages_retention() {
            // Only log a failure to disable retention. The topic may just have been deleted, or the disk may be full,
            // in which case the mirror must keep running to free space.
            let disabled = retention::disable_retention(&self.engine, &self.config);
            disabled
                .unwrap_or_else(|error| tracing::warn!("the mirror could not suspend a topic's retention: {error}"));
        }
        let mut backlog = self.backlog.lock();
        backlog.refresh_topics(&self.engine, config).map_err(ClusterFailure::Permanent)?;
        backlog.commit(&self.engine, &self.config);
        Ok(())
    }

    /// Reads the current settings of the targets, and commits the positions. Call this before deleting any record.
    fn check_targets(&self, session: &OutboundSession, source: &mut MirrorSource) {
        if self.manages_retention() && source.partitions.values().any(SourcePartition::has_replicated_records) {
            self.refresh_target_limits(session, source);
        }
        self.warn_of_targets_that_keep_less(source);
        self.commit_positions(source);
    }

    fn commit_positions(&self, source: &MirrorSource) {
        let mut backlog = self.backlog.lock();
        backlog.update_positions(source);
        backlog.commit(&self.engine, &self.config);
    }

    fn refresh_target_limits(&self, session: &OutboundSession, source: &mut MirrorSource) {
        if let Err(error) = source.refresh_target_limits(session.cluster()) {
            self.warn_of_unassessed_records(&error);
        }
        source.limits_requested_at = Some(self.now());
    }

    fn warn_of_targets_that_keep_less(&self, source: &MirrorSource) {
        for (name, part) in source.partitions.iter().filter(|(name, _)| name.partition() == 0) {
            let Ok(log) = part.partition.log() else { continue };
            // A running mirror is meant to have a retention on its target, and reports the records that are too old for it.
            let is_reported = |conflict: &Conflict| self.config.groups || !matches!(conflict, Conflict::Retention(_));
            let warning = |conflict| {
                let target = format!("topic {} on the cluster", part.target.topic());
                let problem = describe_shortfall(&target, &format!("the local topic {}", name.topic()), conflict);
                format!("{problem}; {SHORTFALL_REMEDY}")
            };
            self.warn_once(
                part.limits.shortfalls(&TopicLimits::in_effect(&log.config())).filter(is_reported).map(warning),
            );
        }
    }

    fn warn_once(&self, warnings: impl IntoIterator<Item = String>) {
        for text in warnings.into_iter().filter(|text| self.logged_warnings.lock().insert(text.clone())) {
            tracing::warn!("{text}");
        }
    }

    fn warn_of_unassessed_records(&self, error: &Error) {
        let now = self.now();
        let mut warned_at = self.unassessed_warned_at.lock();
        if self.should_continue() && warned_at.is_none_or(|then| then + WARNING_INTERVAL <= now) {
            *warned_at = Some(now);
            drop(warned_at);
            tracing::warn!(
                "the mirror cannot tell whether the cluster keeps some replicated records, and does not delete them locally \
                 until it can: {error}"
            );
        }
    }

    /// Copies the [withheld](super::withheld) records that are too old for their targets. Returns the first error.
    fn copy_withheld_records(&self, source: &mut MirrorSource) -> Result<()> {
        let (mut expiring, mut outcome) = (self.expiring.lock(), Ok(()));
        for part in
            source.partitions.values_mut().filter(|part| part.are_limits_current && self.deletes_records_of(part))
        {
            let Some(withheld) = &mut part.withheld else { continue };
            withheld.offsets.end = withheld.offsets.end.min(part.replicated_end_offset); // the rest will be sent again
            outcome = outcome.and(withheld.copy(&self.engine, &part.partition, part.limits, &mut expiring));
            expiring.forget_below(&part.partition, withheld.offsets.start);
            part.withheld.take_if(|withheld| withheld.offsets.is_empty());
        }
        outcome
    }

    fn delete_replicated_records(&self, source: &mut MirrorSource) -> Result<()> {
        if !self.manages_retention() {
            return Ok(());
        }
        let mut copied = Ok(());
        if source.partitions.values().any(|part| part.withheld.is_some()) {
            copied = self.copy_withheld_records(source);
            self.update_stats_from_source(source);
            self.commit_positions(source);
        }
        let blocking_groups = retention::delete_replicated_records(&self.engine, source, self.backlog.lock().group())?;
        self.update_stats(|stats| stats.held_by = blocking_groups);
        copied
    }

    /// Runs the periodic tasks between two transactions: picks up new topics, deletes replicated records, and retries
    /// blocked partitions.
    fn run_maintenance(
        &self,
        config: &MirrorConfig,
        session: &OutboundSession,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
    ) -> ClusterResult<()> {
        self.refresh_topics(config)?;
        source.refresh_topics(&self.engine, config, session.cluster(), &self.backlog.lock())?;
        if source.max_batch_bytes < rejections.max_batch_bytes {
            rejections.max_batch_bytes = source.max_batch_bytes;
            return Err(ClusterFailure::Rejected(Vec::new())); // restart the session with smaller batches
        }
        self.check_targets(session, source);
        self.delete_replicated_records(source)
            .unwrap_or_else(|error| tracing::warn!("the mirror could not delete replicated records: {error}"));
        self.update_stats_from_source(source);
        if let Some(error) = source.blocking_error() {
            tracing::warn!("the mirror is retrying a blocked partition: {error}");
        }
        source.retry_blocked_partitions();
        Ok(())
    }

    /// Returns an error that keeps a partition or topic from being replicated.
    fn blocking_error(&self, source: &MirrorSource) -> Option<Error> {
        source.blocking_error().or_else(|| self.config.check_topics_readable(&self.engine).err())
    }

    fn update_stats_from_source(&self, source: &mut MirrorSource) {
        let topics: HashSet<_> = source.partitions.keys().map(|name| name.topic()).collect();
        let (topics, failure) = (topics.len() as u64, self.blocking_error(source));
        let lost = std::mem::take(&mut source.offsets_deleted_before_replication);
        let expiring = self.expiring.lock().take_count();
        self.expiring.lock().warn_if_due(self.now());
        self.update_stats(|stats| {
            (stats.topics, stats.failure) = (topics, failure);
            stats.lost += lost;
            stats.expiring_on_target += expiring;
        });
        self.backlog.lock().update_positions(source);
        self.measure_backlog();
    }

    fn measure_backlog(&self) {
        let (count, oldest) = self.backlog.lock().unreplicated_count_and_oldest_timestamp();
        self.update_backlog_stats(count, oldest);
    }

    fn update_backlog_stats(&self, count: u64, oldest: Option<Timestamp>) {
        let age_ms = oldest.map_or(0, |time| self.engine.clock.now().saturating_sub(time).max(0));
        self.update_stats(|stats| (stats.backlog, stats.lag) = (count, Duration::from_millis(age_ms.unsigned_abs())));
    }

    /// Runs one session that copies topics from the cluster.
    fn run_inbound_session(&self, mode: RunMode) -> ClusterResult<()> {
        let config = self.config_for(mode);
        let mut inbound = InboundSession::open(&self.engine, &config, &self.id)?;
        let stored = |count| {
            if 0 < count {
                self.mark_progress();
                self.update_stats(|stats| {
                    (stats.handed_over, stats.failure) = (stats.handed_over + count, None);
                    stats.backlog = stats.backlog.saturating_sub(count);
                });
            }
            self.should_continue()
        };
        let [mut next_maintenance, mut next_refresh] = [self.now(); 2];
        while self.should_continue() {
            if next_maintenance <= self.now() {
                let has_new = inbound.refresh_topics()?;
                self.warn_once(std::mem::take(&mut inbound.warnings));
                let topics: HashSet<_> = inbound.partitions().map(|(name, ..)| name.topic().to_owned()).collect();
                let lost = std::mem::take(&mut inbound.offsets_deleted_before_copy);
                self.update_stats(|stats| (stats.topics, stats.lost) = (topics.len() as u64, stats.lost + lost));
                let was_blocked = inbound.retry_blocked_partitions()?;
                if (has_new || was_blocked) && mode == RunMode::Continuous {
                    inbound.assign_all()?;
                }
                let is_refresh = next_refresh <= self.now();
                inbound.commit_checkpoints(is_refresh).map_err(ClusterFailure::Transient)?;
                let (backlog, oldest) = inbound.uncopied_count_and_oldest_timestamp()?;
                self.update_backlog_stats(backlog, oldest);
                if backlog == 0 || was_blocked {
                    self.update_stats(|stats| stats.failure = inbound.blocking_error());
                }
                next_refresh = if is_refresh { self.now() + RECOMMIT_INTERVAL } else { next_refresh };
                next_maintenance = self.now() + MAINTENANCE_INTERVAL;
            }
            if mode == RunMode::Once {
                if inbound.copy_to_end(stored)? && inbound.blocking_error().is_none() {
                    self.update_backlog_stats(0, None);
                }
                break;
            }
            stored(inbound.copy_until_linger_or_idle(POLL_TIMEOUT)?);
            if let Some(error) = inbound.blocking_error() {
                self.update_stats(|stats| stats.failure = Some(error));
            }
        }
        inbound.commit_checkpoints(false).map_err(ClusterFailure::Transient)?;
        if let Some(error) = inbound.blocking_error().filter(|_| mode == RunMode::Once) {
            return Err(ClusterFailure::Permanent(error));
        }
        if mode == RunMode::Once && self.config.groups && self.should_continue() {
            let on_moved = |jobs, letters| self.on_jobs_moved(jobs, letters);
            move_queues_from_cluster(&self.engine, &config, &self.id, &inbound, &on_moved)?;
            let requested = inbound.letter_sources.iter().filter(|source| source.is_requested);
            let topics: HashSet<_> = requested.map(|source| &source.topic).chain(&inbound.queues).collect();
            self.update_stats(|stats| stats.topics += topics.len() as u64);
            let groups = groups::translate_group_offsets_from_cluster(&self.engine, &self.config, &inbound)?;
            self.update_stats(|stats| (stats.groups, stats.groups_ahead) = (groups.translated, groups.already_ahead));
        }
        Ok(())
    }

    /// Replicates the available records in one transaction. Does nothing if there are none.
    fn replicate_transaction(
        &self,
        mode: RunMode,
        session: &mut OutboundSession,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
    ) -> ClusterResult<()> {
        let mut fetched = source.fetch(true);
        if fetched.is_empty() {
            return Ok(());
        }
        // An idle mirror sends no requests, so the settings that it knows can be old.
        if source.limits_requested_at.is_none_or(|then| then + MAINTENANCE_INTERVAL <= self.now()) {
            self.refresh_target_limits(session, source);
        }
        session.begin_transaction()?;
        let (began, mut transaction) = (self.now(), MirrorTransaction::default());
        let outcome = (|| {
            while !fetched.is_empty() {
                for records in &fetched {
                    self.send_fetched_records(session, source, rejections, &mut transaction, records)?;
                }
                let is_old = MAX_TRANSACTION_DURATION <= self.now().duration_since(began);
                if MAX_TRANSACTION_BYTES <= transaction.bytes || is_old || !self.should_continue() {
                    break;
                }
                fetched = source.fetch(false);
                fetched.retain(|records| 0 < transaction.remaining_record_allowance(rejections, records.partition()));
            }
            let mut next_maintenance = began + MAINTENANCE_INTERVAL;
            self.expiring.lock().sync_copies().map_err(ClusterFailure::Transient)?;
            if transaction.has_withheld_records {
                self.commit_positions(source);
            }
            let checkpoints = source.sync_and_collect_checkpoints().map_err(ClusterFailure::Transient)?;
            session.commit(&checkpoints, |connection_error| {
                if next_maintenance <= self.now() {
                    self.measure_backlog();
                    next_maintenance = self.now() + MAINTENANCE_INTERVAL;
                }
                if let Some(connection_error) = connection_error {
                    self.update_stats(|stats| stats.failure = Some(cluster_error(connection_error, true)));
                }
                self.should_continue() && !self.has_retry_timed_out(mode)
            })
        })();
        if let Err(ClusterFailure::Rejected(records)) = &outcome {
            source.rewind_to_replicated_offsets();
            transaction.on_rejected(source, rejections, records, self.engine.clock.now());
            session.abort()?;
            if records.is_empty() {
                self.sleep(POLL_TIMEOUT); // the previous abort purged this transaction's records too
            }
            return Ok(());
        }
        outcome?;
        source.mark_committed(|partition, offset| {
            rejections.on_commit(partition.name(), offset);
            self.expiring.lock().forget_below(partition, offset);
            self.mark_progress();
        });
        self.update_stats(|stats| stats.handed_over += transaction.sent.len() as u64);
        Ok(())
    }

    /// Sends the fetched records of one partition, up to the transaction's limits.
    fn send_fetched_records(
        &self,
        session: &mut OutboundSession,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
        transaction: &mut MirrorTransaction,
        fetched: &Fetched,
    ) -> ClusterResult<()> {
        let name = fetched.partition();
        let Some(part) = source.partitions.get(name) else { return Ok(()) };
        if let Some(error) = part.replication_loop_error(session.cluster())? {
            source.block_partition(name, error);
            return Ok(());
        }
        let (mut next, mut last, mut blocked) = (fetched.offset(), None, None);
        let (mut batches, mut remaining_records) =
            (fetched.batches(true), transaction.remaining_record_allowance(rejections, name));
        let (mut is_full, mut withheld, now) = (false, part.withheld.clone(), self.engine.clock.now());
        while !is_full && blocked.is_none() {
            let records = match batches.next_batch() {
                Ok(Some(records)) => records,
                Ok(None) => {
                    next = fetched.next_offset();
                    break;
                }
                Err(error) => {
                    blocked = Some(error.in_partition(name)); // records before the corruption are still sent
                    break;
                }
            };
            let mut sent = None;
            for record in records {
                is_full = MAX_TRANSACTION_BYTES <= transaction.bytes || remaining_records == 0;
                if is_full {
                    break;
                }
                match self
                    .keep_if_expiring(part, &record, now, &mut withheld)
                    .and_then(|()| self.dead_letter_if_exhausted(rejections, part, &record))
                {
                    Ok(true) => {}
                    Ok(false) => {
                        transaction.on_sent(name, &record);
                        session.send(&part.target, &record)?;
                        (sent, remaining_records) = (Some(record), remaining_records - 1);
                    }
                    Err(error) => {
                        blocked = Some(error);
                        break;
                    }
                }
                next = record.offset() + 1;
            }
            last = sent.as_ref().map(RecordFingerprint::of).or(last);
        }
        if let Some(part) = source.partitions.get_mut(name).filter(|part| part.withheld != withheld) {
            (part.withheld, transaction.has_withheld_records) = (withheld, true);
        }
        source.mark_sent(name, next, last);
        if let Some(error) = blocked {
            source.block_partition(name, error);
        }
        Ok(())
    }

    /// Reports a record that is too old for its target, and copies it if this run is going to delete it. A record that a later run
    /// must check joins `withheld`. A migration compares the settings of the topics instead.
    fn keep_if_expiring(
        &self,
        part: &SourcePartition,
        record: &Record<'_>,
        now: Timestamp,
        withheld: &mut Option<WithheldRecords>,
    ) -> Result<()> {
        let retention = part.limits.retention_that_endangers(record.timestamp(), now);
        if self.config.groups || retention.is_none() && part.are_limits_current {
            return Ok(());
        }
        let must_copy = part.are_limits_current && self.deletes_records_of(part);
        if !must_copy {
            WithheldRecords::add(withheld, record.offset(), retention);
        }
        match retention.filter(|_| part.are_limits_current) {
            Some(retention) => self.expiring.lock().add(&self.engine, &part.partition, record, retention, must_copy),
            None => Ok(()),
        }
    }

    fn deletes_records_of(&self, part: &SourcePartition) -> bool {
        self.manages_retention() && part.partition.log().is_ok_and(|log| log.config().get_cleanup_policy().deletes())
    }

    /// Dead-letters a record that has used up its attempts, unless that was done before. Returns `true` if the record
    /// must be skipped.
    fn dead_letter_if_exhausted(
        &self,
        rejections: &mut RejectionTracker,
        part: &SourcePartition,
        record: &Record<'_>,
    ) -> Result<bool> {
        let name = part.partition.name();
        let Some((attempts, reason)) = rejections.attempts_and_reason_if_exhausted(&self.config, name, record.offset())
        else {
            return Ok(false);
        };
        if !rejections.is_dead_lettered(name, record.offset()) {
            // The letter is a move, because a full directory gets no space back until the mirror has moved past this record.
            append_dead_letter(&self.engine, WriteKind::Move, name, record, attempts, reason)?.wait()?;
            rejections.mark_dead_lettered(name, record.offset());
            self.update_stats(|stats| stats.put_aside += 1);
        }
        Ok(true)
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.engine.mirror_metrics.lock().remove(&self.id);
    }
}

/// The records sent in the current transaction.
#[derive(Default)]
struct MirrorTransaction {
    /// The source partition and offset of each record, in the order of sending.
    sent: Vec<(TopicPartition, Offset)>,
    bytes: usize,
    has_withheld_records: bool,
}

impl MirrorTransaction {
    fn on_sent(&mut self, partition: &TopicPartition, record: &Record<'_>) {
        self.sent.push((partition.clone(), record.offset()));
        self.bytes += record.key().map_or(0, <[u8]>::len) + record.value().map_or(0, <[u8]>::len);
    }

    /// Returns how many more records of `partition` the transaction may take.
    fn remaining_record_allowance(&self, rejections: &RejectionTracker, partition: &TopicPartition) -> usize {
        match rejections.records_per_transaction_limit(partition) {
            usize::MAX => usize::MAX,
            limit => limit.saturating_sub(self.sent.iter().filter(|(of, _)| of == partition).count()),
        }
    }

    /// Handles records that the cluster rejected. If the invalid record of a partition can be identified, its rejection
    /// is counted. Otherwise the partition may send fewer records per transaction, to narrow down the invalid one.
    /// `source` must already be rewound to its replicated offsets.
    fn on_rejected(
        &self,
        source: &mut MirrorSource,
        rejections: &mut RejectionTracker,
        records: &[RejectedRecord],
        now: Timestamp,
    ) {
        let mut by_partition: HashMap<&TopicPartition, Vec<(Offset, &RejectedRecord)>> = HashMap::new();
        for rejected in records {
            let Some((partition, offset)) = self.sent.get(rejected.index) else { continue };
            match rejected.cause == RejectionCause::MissingKey
                && source.partitions.get(partition).is_some_and(|part| part.constraints.needs_keys)
            {
                true => rejections.on_record_rejected(partition, *offset, &rejected.reason),
                false => by_partition.entry(partition).or_default().push((*offset, rejected)),
            }
        }
        // Trust the error code only if exactly one record of the partition was rejected. If several records have
        // invalid timestamps, librdkafka reports only the generic error "invalid record".
        for (partition, records) in by_partition {
            let [(offset, rejected)] = records[..] else {
                rejections.on_batch_rejected(partition, records.len());
                continue;
            };
            let part = source.partitions.get(partition);
            let time = part.and_then(|part| timestamp_at(&part.partition, offset)).unwrap_or(now);
            if rejected.cause != RejectionCause::InvalidTimestamp
                || !part.is_some_and(|part| part.constraints.may_accept_timestamp_later(time, now))
            {
                rejections.on_record_rejected(partition, offset, &rejected.reason);
                continue;
            }
            match self.sent.iter().filter(|(of, at)| of == partition && *at < offset).count() {
                0 => {
                    let text = format!(
                        "the record at offset {offset} was rejected for its timestamp ({time} ms since 1970): \
                         check the clocks. A topic accepts timestamps up to message.timestamp.after.max.ms \
                         ahead of the cluster's clock"
                    );
                    source.block_partition(partition, cluster_error(text, true).in_partition(partition));
                }
                before => rejections.on_batch_rejected(partition, 2 * before), // send the earlier records first
            }
        }
    }
}
