//! The [`Mirror`] type and its main loop, which runs sessions in either direction and retries after failures.

mod deletion;
mod from_cluster;
mod stats;
mod to_cluster;
mod transaction;

use std::collections::HashSet;
use std::time::{Duration, Instant};

pub use self::stats::MirrorStats;
use self::transaction::UnconfirmedCommit;
use super::backlog::ReplicationBacklog;
use super::config::MirrorConfig;
use super::expiry::ExpiringRecords;
use super::preview::preview;
use super::rejected::RejectionTracker;
use crate::broker::{Broker, Engine, MirrorMetrics};
use crate::error::{Error, Result};
use crate::kafka::failure::{ClusterFailure, is_no_response};
use crate::sync::{Arc, AtomicBool, Condvar, Mutex, Ordering};
use crate::types::Timestamp;
use crate::wait::Waker;

/// Interval of the periodic tasks: finding new topics, deleting replicated records, and retrying blocked partitions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);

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
    unconfirmed_commit: Mutex<Option<UnconfirmedCommit>>,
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
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) if the configuration is invalid, or
    /// [`Closed`](crate::ErrorKind::Closed).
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
            unconfirmed_commit: Mutex::default(),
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
    /// [`Cluster`](crate::ErrorKind::Cluster) for failures that a retry cannot fix: a target topic with too few partitions, a
    /// cluster without transactions, or another mirror with the same id. [`IllegalState`](crate::ErrorKind::IllegalState) if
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

    fn config_for(&self, mode: RunMode) -> MirrorConfig {
        MirrorConfig { moves_queues: self.config.groups && mode == RunMode::Once, ..self.config.clone() }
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

    fn warn_once(&self, warnings: impl IntoIterator<Item = String>) {
        for text in warnings.into_iter().filter(|text| self.logged_warnings.lock().insert(text.clone())) {
            tracing::warn!("{text}");
        }
    }

    fn update_backlog_stats(&self, count: u64, oldest: Option<Timestamp>) {
        let age_ms = oldest.map_or(0, |time| self.engine.clock.now().saturating_sub(time).max(0));
        self.update_stats(|stats| (stats.backlog, stats.lag) = (count, Duration::from_millis(age_ms.unsigned_abs())));
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.engine.mirror_metrics.lock().remove(&self.id);
    }
}
