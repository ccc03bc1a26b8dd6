//! The [`Mirror`] type and its main loop, which runs sessions in either direction and retries after failures.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use super::backlog::{Backlog, time_at};
use super::config::MirrorConfig;
use super::groups;
use super::inbound::Copying;
use super::rejected::{Refusals, put_aside};
use super::retention;
use super::session::Link;
use super::source::{Mark, Source, WAIT};
use crate::broker::{Broker, Engine, MirrorCounts};
use crate::error::{Error, ErrorKind, Result};
use crate::kafka::failure::{Failure, Fault, Outcome, Refused, cluster_error, is_silence};
use crate::log::Fetched;
use crate::record::Record;
use crate::sync::{Arc, AtomicBool, Condvar, Mutex, Ordering};
use crate::types::{Offset, Timestamp, TopicPartition};
use crate::wait::Waker;

/// A transaction is committed when it reaches this size in bytes, or the duration below. Each commit costs the cluster
/// several writes.
const TRANSACTION: usize = 32 << 20;
const TRANSACTION_TIME: Duration = Duration::from_millis(500);

/// Interval of the periodic tasks: finding new topics, deleting replicated records, and retrying blocked partitions.
const LOOK: Duration = Duration::from_secs(5);

/// Interval at which unchanged inbound checkpoints are committed again, because idle commits expire after a week.
const REFRESH: Duration = Duration::from_secs(24 * 3600);

/// Poll timeout when reading from the cluster, and the delay before resending a purged transaction.
const STEP: Duration = Duration::from_millis(20);

/// Initial and maximum backoff before a new session after a failure.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];

/// Replicates local topics to a Kafka cluster, or keeps local copies of a cluster's topics. Records arrive in order and
/// exactly once, even across crashes and network failures.
///
/// Created by [`Broker::mirror`].
#[derive(Debug)]
pub struct Mirror {
    engine: Arc<Engine>,
    config: MirrorConfig,
    id: String,
    stats: Mutex<MirrorStats>,
    /// Empty between runs, so that it does not keep deleted topics alive.
    backlog: Mutex<Backlog>,
    /// When records were last replicated, or else when the run started.
    succeeded: Mutex<Instant>,
    /// Locked for the duration of a run, which prevents concurrent runs.
    running: Mutex<Refusals>,
    stopped: AtomicBool,
    /// Wakes the thread that waits for records.
    waker: Mutex<Option<Waker>>,
    /// Notified by `stop` to interrupt a backoff. Used with the mutex `waker`.
    stopping: Condvar,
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
enum End {
    /// Return when all existing records are replicated.
    Done,
    Never,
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
        let mut backlog = Backlog::new(&config, &id);
        if !config.is_from_cluster {
            backlog.follow_topics(self.engine(), &config)?;
            backlog.commit(self.engine(), &config);
            backlog.clear();
        }
        Ok(Mirror {
            engine: Arc::clone(self.engine()),
            config,
            id,
            stats: Mutex::default(),
            backlog: Mutex::new(backlog),
            succeeded: Mutex::new(self.engine().clock.instant()),
            running: Mutex::default(),
            stopped: AtomicBool::new(false),
            waker: Mutex::default(),
            stopping: Condvar::new(),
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
        self.run_until(End::Never)
    }

    /// Replicates the records that exist when the mirror connects to the cluster, then returns. Records in or after an
    /// open local transaction are left for a later run.
    ///
    /// # Errors
    ///
    /// The same as for [`run`](Mirror::run), and the last error if there was no progress for the configured
    /// [`retry_timeout`](MirrorConfig::retry_timeout).
    pub fn run_once(&self) -> Result<()> {
        self.run_until(End::Done)
    }

    /// Stops the current run, or the next one if none is in progress. An unfinished transaction is aborted, and a later
    /// run sends its records again.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        let waker = self.waker.lock();
        if let Some(waker) = &*waker {
            waker.wake();
        }
        self.stopping.notify_all();
    }

    /// Returns the mirror's progress and backlog.
    pub fn stats(&self) -> MirrorStats {
        self.stats.lock().clone()
    }

    /// Applies `change` to the statistics and publishes them to the broker's metrics.
    fn note(&self, change: impl FnOnce(&mut MirrorStats)) {
        let mut stats = self.stats.lock();
        change(&mut stats);
        let mut mirrors = self.engine.mirrors.lock();
        let former = mirrors.remove(&self.id).and_then(|counts| counts.last_error);
        let counts = MirrorCounts {
            handed_over: stats.handed_over,
            backlog: stats.backlog,
            lag: stats.lag,
            lost: stats.lost,
            is_failing: stats.failure.is_some(),
            last_error: stats.failure.clone().map(|error| (error, self.engine.clock.now())).or(former),
        };
        mirrors.insert(self.id.clone(), counts);
    }

    fn goes_on(&self) -> bool {
        !self.stopped.load(Ordering::SeqCst) && self.engine.check_open().is_ok()
    }

    fn run_until(&self, end: End) -> Result<()> {
        let Some(mut refusals) = self.running.try_lock() else {
            return Err(Error::illegal_state("the mirror is already running on another thread"));
        };
        self.note_success(); // starts the retry timeout
        let outcome = self.run_sessions(end, &mut refusals);
        *self.waker.lock() = None;
        let mut backlog = self.backlog.lock();
        backlog.commit(&self.engine, &self.config);
        backlog.clear();
        self.stopped.store(false, Ordering::SeqCst); // reset last, because `stop` may be called before the run
        outcome
    }

    fn run_sessions(&self, end: End, refusals: &mut Refusals) -> Result<()> {
        let [mut pause, longest] = PAUSES;
        let mut former = None;
        while self.goes_on() {
            let before = self.stats().handed_over;
            let session = match self.config.is_from_cluster {
                true => self.copy(end),
                false => self.hand_over(end, refusals),
            };
            let error = match session {
                Ok(()) => return Ok(()),
                Err(_) if !self.goes_on() => break,
                Err(Failure::Lasting(error)) => {
                    self.note(|stats| stats.failure = Some(error.clone()));
                    return Err(error);
                }
                Err(Failure::Refused(_)) => continue, // retry immediately in a new session
                // The retry timeout interrupted this attempt, so the previous attempt's error is more informative.
                Err(Failure::Passing(error)) if is_silence(&error) && before == self.stats().handed_over => {
                    former.unwrap_or(error)
                }
                Err(Failure::Passing(error)) => error,
            };
            former = Some(error.clone());
            tracing::warn!("the mirror failed and will retry: {error}");
            self.note(|stats| stats.failure = Some(error.clone()));
            if self.is_out_of_patience(end) {
                return Err(error);
            }
            if before < self.stats().handed_over {
                pause = PAUSES[0];
            }
            self.pause(pause);
            pause = (pause * 2).min(longest);
        }
        Ok(())
    }

    /// Sleeps for `time`, or until the mirror is stopped.
    fn pause(&self, time: Duration) {
        let mut waker = self.waker.lock();
        if self.goes_on() {
            self.stopping.wait_for(&mut waker, time);
        }
    }

    /// Returns whether a `run_once` has made no progress for longer than the retry timeout.
    fn is_out_of_patience(&self, end: End) -> bool {
        end == End::Done && self.config.retry_timeout <= self.now().duration_since(*self.succeeded.lock())
    }

    fn note_success(&self) {
        *self.succeeded.lock() = self.now();
    }

    fn now(&self) -> Instant {
        self.engine.clock.instant()
    }

    /// Runs one session that replicates local records to the cluster.
    fn hand_over(&self, end: End, refusals: &mut Refusals) -> Outcome<()> {
        self.follow_topics()?;
        self.note_backlog();
        let goes_on = |_| self.goes_on();
        let (mut link, places) = Link::open(&self.config, &self.id, refusals.batch_bytes, goes_on)?;
        let mut source = Source::new(places);
        *self.waker.lock() = Some(source.waker());
        let mut next_look = self.now();
        while self.goes_on() {
            if next_look <= self.now() {
                self.look(&link, &mut source, refusals)?;
                next_look = self.now() + LOOK;
            }
            if end == End::Done && source.is_done() {
                break;
            }
            if source.is_idle() {
                self.pause(WAIT);
            } else {
                self.hand_over_some(end, &mut link, &mut source, refusals)?;
                self.note_state(&mut source);
            }
        }
        if end == End::Never || !self.goes_on() {
            return Ok(());
        }
        self.free(&source).map_err(Failure::Lasting)?;
        if let Some(error) = source.blocked() {
            let may_pass = error.is_retriable() || matches!(error.kind(), ErrorKind::Io { .. });
            return Err(if may_pass { Failure::Passing(error) } else { Failure::Lasting(error) });
        }
        if self.config.groups && !source.parts.is_empty() {
            // A committed transaction becomes visible only after a short delay. Opening a new session waits for that.
            drop(link);
            let (mut settled, _) = Link::open(&self.config, &self.id, refusals.batch_bytes, goes_on)?;
            let groups = groups::to_cluster(&self.engine, &self.config, &mut settled, &source)?;
            self.note(|stats| (stats.groups, stats.groups_ahead) = (groups.count, groups.ahead));
        }
        Ok(())
    }

    fn holds(&self) -> bool {
        self.config.retain_until_mirrored && !self.config.groups
    }

    /// Picks up new local topics and protects their records from retention and from other mirrors. This needs no
    /// connection to the cluster.
    fn follow_topics(&self) -> Outcome<()> {
        if self.holds() {
            // Only log a failure: a topic may be deleted concurrently, and a full disk is freed only if the mirror
            // continues.
            let held = retention::hold(&self.engine, &self.config);
            held.unwrap_or_else(|error| tracing::warn!("the mirror could not suspend a topic's retention: {error}"));
        }
        let mut backlog = self.backlog.lock();
        backlog.follow_topics(&self.engine, &self.config).map_err(Failure::Lasting)?;
        backlog.commit(&self.engine, &self.config);
        Ok(())
    }

    fn free(&self, source: &Source) -> Result<()> {
        if self.holds() {
            let holders = retention::free(&self.engine, source, self.backlog.lock().group())?;
            self.note(|stats| stats.held_by = holders);
        }
        Ok(())
    }

    /// Runs the periodic tasks between two transactions: picks up new topics, deletes replicated records, and retries
    /// blocked partitions.
    fn look(&self, link: &Link, source: &mut Source, refusals: &mut Refusals) -> Outcome<()> {
        self.follow_topics()?;
        source.follow_topics(&self.engine, &self.config, link.cluster(), &self.backlog.lock())?;
        if source.batch_bytes < refusals.batch_bytes {
            refusals.batch_bytes = source.batch_bytes;
            return Err(Failure::Refused(Vec::new())); // restart the session with smaller batches
        }
        self.free(source)
            .unwrap_or_else(|error| tracing::warn!("the mirror could not delete replicated records: {error}"));
        self.note_state(source);
        if let Some(error) = source.blocked() {
            tracing::warn!("the mirror is retrying a blocked partition: {error}");
        }
        source.retry();
        Ok(())
    }

    fn note_state(&self, source: &mut Source) {
        let topics: HashSet<_> = source.parts.keys().map(|name| name.topic()).collect();
        let (topics, failure) = (topics.len() as u64, source.blocked());
        let lost = std::mem::take(&mut source.lost);
        self.note(|stats| {
            (stats.topics, stats.failure) = (topics, failure);
            stats.lost += lost;
        });
        self.backlog.lock().follow(source);
        self.note_backlog();
    }

    fn note_backlog(&self) {
        let (count, oldest) = self.backlog.lock().measure();
        self.note_measured(count, oldest);
    }

    fn note_measured(&self, count: u64, oldest: Option<Timestamp>) {
        let age_ms = oldest.map_or(0, |time| self.engine.clock.now().saturating_sub(time).max(0));
        self.note(|stats| (stats.backlog, stats.lag) = (count, Duration::from_millis(age_ms.unsigned_abs())));
    }

    /// Runs one session that copies topics from the cluster.
    fn copy(&self, end: End) -> Outcome<()> {
        let mut copying = Copying::open(&self.engine, &self.config, &self.id)?;
        let stored = |count| {
            if 0 < count {
                self.note_success();
                self.note(|stats| {
                    (stats.handed_over, stats.failure) = (stats.handed_over + count, None);
                    stats.backlog = stats.backlog.saturating_sub(count);
                });
            }
            self.goes_on()
        };
        let [mut next_look, mut next_refresh] = [self.now(); 2];
        while self.goes_on() {
            if next_look <= self.now() {
                let has_new = copying.follow_topics()?;
                let topics: HashSet<_> = copying.places().map(|(name, ..)| name.topic().to_owned()).collect();
                let lost = std::mem::take(&mut copying.lost);
                self.note(|stats| (stats.topics, stats.lost) = (topics.len() as u64, stats.lost + lost));
                let was_blocked = copying.retry_blocked()?;
                if (has_new || was_blocked) && end == End::Never {
                    copying.follow()?;
                }
                let is_refresh = next_refresh <= self.now();
                copying.write_places(is_refresh).map_err(Failure::Passing)?;
                let (backlog, oldest) = copying.measure()?;
                self.note_measured(backlog, oldest);
                if backlog == 0 || was_blocked {
                    self.note(|stats| stats.failure = copying.blocked());
                }
                next_refresh = if is_refresh { self.now() + REFRESH } else { next_refresh };
                next_look = self.now() + LOOK;
            }
            if end == End::Done {
                if copying.copy_to_end(stored)? && copying.blocked().is_none() {
                    self.note_measured(0, None);
                }
                break;
            }
            stored(copying.copy_some(STEP)?);
            if let Some(error) = copying.blocked() {
                self.note(|stats| stats.failure = Some(error));
            }
        }
        copying.write_places(false).map_err(Failure::Passing)?;
        if let Some(error) = copying.blocked().filter(|_| end == End::Done) {
            return Err(Failure::Lasting(error));
        }
        if end == End::Done && self.config.groups && self.goes_on() {
            let groups = groups::from_cluster(&self.engine, &self.config, &copying)?;
            self.note(|stats| (stats.groups, stats.groups_ahead) = (groups.count, groups.ahead));
        }
        Ok(())
    }

    /// Replicates the available records in one transaction. Does nothing if there are none.
    fn hand_over_some(&self, end: End, link: &mut Link, source: &mut Source, refusals: &mut Refusals) -> Outcome<()> {
        let mut fetched = source.fetch(true);
        if fetched.is_empty() {
            return Ok(());
        }
        link.begin()?;
        let (began, mut transaction) = (self.now(), Transaction::default());
        let outcome = (|| {
            while !fetched.is_empty() {
                for records in &fetched {
                    self.send(link, source, refusals, &mut transaction, records)?;
                }
                let is_old = TRANSACTION_TIME <= self.now().duration_since(began);
                if TRANSACTION <= transaction.bytes || is_old || !self.goes_on() {
                    break;
                }
                fetched = source.fetch(false);
                fetched.retain(|records| 0 < transaction.room(refusals, records.partition()));
            }
            let mut next_look = began + LOOK;
            link.commit(&source.moved().map_err(Failure::Passing)?, |said| {
                if next_look <= self.now() {
                    self.note_backlog();
                    next_look = self.now() + LOOK;
                }
                if let Some(said) = said {
                    self.note(|stats| stats.failure = Some(cluster_error(said, true)));
                }
                self.goes_on() && !self.is_out_of_patience(end)
            })
        })();
        if let Err(Failure::Refused(records)) = &outcome {
            source.rewind();
            transaction.note_refused(source, refusals, records, self.engine.clock.now());
            link.abort()?;
            if records.is_empty() {
                self.pause(STEP); // the previous abort purged this transaction's records too
            }
            return Ok(());
        }
        outcome?;
        source.note_committed(|name, place| {
            refusals.note_committed(name, place);
            self.note_success();
        });
        self.note(|stats| stats.handed_over += transaction.sent.len() as u64);
        Ok(())
    }

    /// Sends the fetched records of one partition, up to the transaction's limits.
    fn send(
        &self,
        link: &mut Link,
        source: &mut Source,
        refusals: &mut Refusals,
        transaction: &mut Transaction,
        fetched: &Fetched,
    ) -> Outcome<()> {
        let name = fetched.partition();
        let Some(part) = source.parts.get(name) else { return Ok(()) };
        if let Some(error) = part.refusal_as_copy(link.cluster())? {
            source.block(name, error);
            return Ok(());
        }
        let target = part.target.clone();
        let (mut next, mut last, mut blocked) = (fetched.offset(), None, None);
        let (mut batches, mut room) = (fetched.batches(true), transaction.room(refusals, name));
        let mut is_full = false;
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
                is_full = TRANSACTION <= transaction.bytes || room == 0;
                if is_full {
                    break;
                }
                match self.set_aside(refusals, name, &record) {
                    Ok(true) => {}
                    Ok(false) => {
                        transaction.note_sent(name, &record);
                        link.send(&target, name.partition(), &record)?;
                        (sent, room) = (Some(record), room - 1);
                    }
                    Err(error) => {
                        blocked = Some(error);
                        break;
                    }
                }
                next = record.offset() + 1;
            }
            last = sent.as_ref().map(Mark::of).or(last);
        }
        source.note_sent(name, next, last);
        if let Some(error) = blocked {
            source.block(name, error);
        }
        Ok(())
    }

    /// Dead-letters a record that has used up its attempts, unless that was done before. Returns `true` if the record
    /// must be skipped.
    fn set_aside(&self, refusals: &mut Refusals, name: &TopicPartition, record: &Record<'_>) -> Result<bool> {
        let Some((attempts, reason)) = refusals.given_up(&self.config, name, record.offset()) else { return Ok(false) };
        if !refusals.is_aside(name, record.offset()) {
            put_aside(&self.engine, name, record, attempts, reason)?;
            refusals.note_aside(name, record.offset());
            self.note(|stats| stats.put_aside += 1);
        }
        Ok(true)
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.engine.mirrors.lock().remove(&self.id);
    }
}

/// The records sent in the current transaction.
#[derive(Default)]
struct Transaction {
    /// The source partition and offset of each record, in the order of sending.
    sent: Vec<(TopicPartition, Offset)>,
    bytes: usize,
}

impl Transaction {
    fn note_sent(&mut self, partition: &TopicPartition, record: &Record<'_>) {
        self.sent.push((partition.clone(), record.offset()));
        self.bytes += record.key().map_or(0, <[u8]>::len) + record.value().map_or(0, <[u8]>::len);
    }

    /// Returns how many more records of `partition` the transaction may take.
    fn room(&self, refusals: &Refusals, partition: &TopicPartition) -> usize {
        match refusals.limit(partition) {
            usize::MAX => usize::MAX,
            limit => limit.saturating_sub(self.sent.iter().filter(|(of, _)| of == partition).count()),
        }
    }

    /// Records the rejections, or lowers a partition's record limit if the offending record is not known yet. `source`
    /// must already be rewound.
    fn note_refused(&self, source: &mut Source, refusals: &mut Refusals, records: &[Refused], now: Timestamp) {
        let mut among: HashMap<&TopicPartition, Vec<(Offset, &Refused)>> = HashMap::new();
        for refused in records {
            let Some((partition, offset)) = self.sent.get(refused.number) else { continue };
            match refused.fault == Fault::NoKey && source.parts.get(partition).is_some_and(|part| part.rules.needs_keys)
            {
                true => refusals.note(partition, *offset, &refused.why),
                false => among.entry(partition).or_default().push((*offset, refused)),
            }
        }
        // The error code is reliable only for a single rejected record: librdkafka reports several bad timestamps as
        // "invalid record".
        for (partition, records) in among {
            let [(offset, refused)] = records[..] else {
                refusals.note_among(partition, records.len());
                continue;
            };
            let part = source.parts.get(partition);
            let time = part.and_then(|part| time_at(&part.partition, offset)).unwrap_or(now);
            if refused.fault != Fault::Time || !part.is_some_and(|part| part.rules.may_take_later(time, now)) {
                refusals.note(partition, offset, &refused.why);
                continue;
            }
            match self.sent.iter().filter(|(of, at)| of == partition && *at < offset).count() {
                0 => {
                    let text = format!(
                        "the record at offset {offset} was rejected for its timestamp ({time} ms since 1970): \
                         check the clocks. A topic accepts timestamps up to message.timestamp.after.max.ms \
                         ahead of the cluster's clock"
                    );
                    source.block(partition, cluster_error(text, true).in_partition(partition));
                }
                before => refusals.note_among(partition, 2 * before), // send the earlier records first
            }
        }
    }
}
