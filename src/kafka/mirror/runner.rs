//! Handing the records of local topics over to a cluster.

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

/// Bytes of a transaction, and its longest time: each costs the cluster some writes.
const TRANSACTION: usize = 32 << 20;
const TRANSACTION_TIME: Duration = Duration::from_millis(500);

/// Time between two looks for new topics, at what can be deleted, and at partitions that are left out.
const LOOK: Duration = Duration::from_secs(5);

/// Time between two times at which places are written down that have not moved: what is not used is forgotten after a week.
const REFRESH: Duration = Duration::from_secs(24 * 3600);

/// How long it waits for records of the cluster.
const STEP: Duration = Duration::from_millis(20);

/// Time until the next session after a failure.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];

/// Hands the records of local topics over to a Kafka cluster, or keeps topics of a cluster as local copies: in order, and each once,
/// whatever is killed or cut off in between.
/// Made by [`Broker::mirror`].
#[derive(Debug)]
pub struct Mirror {
    engine: Arc<Engine>,
    config: MirrorConfig,
    id: String,
    stats: Mutex<MirrorStats>,
    /// Empty between runs, so that it keeps no deleted topic.
    backlog: Mutex<Backlog>,
    /// When something was handed over last, or the run began.
    succeeded: Mutex<Instant>,
    /// Held by the thread that runs.
    running: Mutex<Refusals>,
    stopped: AtomicBool,
    /// Wakes the thread that waits for records.
    waker: Mutex<Option<Waker>>,
    /// Ends a pause, with the lock of `waker`.
    stopping: Condvar,
}

/// What a mirror has done, and what it has to do.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MirrorStats {
    /// Records that were handed over by this [`Mirror`].
    pub handed_over: u64,
    /// Offsets that are still to be handed over. While the cluster is unreachable they are counted again with each try. For copies
    /// from a cluster they are counted every 5 seconds, while it answers.
    pub backlog: u64,
    /// The age of the oldest of them when they were counted, by the time that the record has. For copies it is the age of the last
    /// record that came from a partition with a backlog.
    pub lag: Duration,
    /// Records that the cluster refused and that were put aside.
    pub put_aside: u64,
    /// Offsets that were deleted before they were handed over.
    pub lost: u64,
    /// Topics that match the pattern.
    pub topics: u64,
    /// Consumer groups whose committed offsets were translated.
    pub groups: u64,
    /// Consumer groups that were left alone because they have gone on at the target.
    pub groups_ahead: Vec<String>,
    /// Local groups that keep records from being deleted which are handed over, as of the last try to free space.
    pub held_by: Vec<String>,
    /// Why nothing is handed over at the moment, or a partition is left out, if that is so.
    pub failure: Option<Error>,
}

/// When a run ends by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// When all is handed over.
    Done,
    Never,
}

impl Broker {
    /// Makes a mirror, which hands records over while one of its runs is called. From now on other mirrors of the same topics
    /// leave the records alone that this one has still to hand over.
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
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for what can never be right in the configuration,
    /// [`Closed`](ErrorKind::Closed).
    pub fn mirror(&self, config: MirrorConfig) -> Result<Mirror> {
        config.check()?;
        let id = match &config.id {
            Some(id) => id.clone(),
            None => self.directory_id().ok_or_else(|| {
                Error::illegal_argument("meta.properties has no directory.id: give the mirror an id of its own")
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
    /// Hands records over as they come, until [`stop`](Mirror::stop) or the close of the broker. While the cluster cannot be reached
    /// it tries again, and [`stats`](Mirror::stats) says why.
    ///
    /// # Errors
    ///
    /// [`Cluster`](ErrorKind::Cluster) for what would not be better after another try: a topic with fewer partitions there, a cluster
    /// without transactions, another mirror with the same id; [`IllegalState`](ErrorKind::IllegalState) for a directory that is
    /// older than what the cluster has of it, or while another thread runs it.
    pub fn run(&self) -> Result<()> {
        self.run_until(End::Never)
    }

    /// Hands over what there is when it reaches the cluster, and returns. What lies in or behind an open local transaction stays for
    /// a later run.
    ///
    /// # Errors
    ///
    /// As [`run`](Mirror::run), and the reason why nothing could be handed over for as long as the
    /// configuration's [`patience`](MirrorConfig::patience).
    pub fn run_once(&self) -> Result<()> {
        self.run_until(End::Done)
    }

    /// Ends the run, or the next one if there is none. What is under way is aborted, and handed over later.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        let waker = self.waker.lock();
        if let Some(waker) = &*waker {
            waker.wake();
        }
        self.stopping.notify_all();
    }

    /// What has been done, and what is to do.
    pub fn stats(&self) -> MirrorStats {
        self.stats.lock().clone()
    }

    /// Changes the numbers, for whoever asks and for the broker's metrics.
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
            return Err(Error::illegal_state("another thread runs this mirror"));
        };
        self.note_success(); // patience begins here
        let outcome = self.run_sessions(end, &mut refusals);
        *self.waker.lock() = None;
        let mut backlog = self.backlog.lock();
        backlog.commit(&self.engine, &self.config);
        backlog.clear();
        self.stopped.store(false, Ordering::SeqCst); // at the end: a stop may come before the run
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
                Err(Failure::Refused(_)) => continue, // nothing is left of the session in which it was noted
                // Patience has ended in the middle of this try: the one before knows what is wrong.
                Err(Failure::Passing(error)) if is_silence(&error) && before == self.stats().handed_over => {
                    former.unwrap_or(error)
                }
                Err(Failure::Passing(error)) => error,
            };
            former = Some(error.clone());
            tracing::warn!("the mirror tries again: {error}");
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

    /// Waits, unless somebody wants an end.
    fn pause(&self, time: Duration) {
        let mut waker = self.waker.lock();
        if self.goes_on() {
            self.stopping.wait_for(&mut waker, time);
        }
    }

    /// Whether a run that is to end has had no success for too long.
    fn is_out_of_patience(&self, end: End) -> bool {
        end == End::Done && self.config.patience <= self.now().duration_since(*self.succeeded.lock())
    }

    fn note_success(&self) {
        *self.succeeded.lock() = self.now();
    }

    fn now(&self) -> Instant {
        self.engine.clock.instant()
    }

    /// One session in which records are handed over.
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
            // The cluster shows a transaction a moment after it is committed. The next session begins after that.
            drop(link);
            let (mut settled, _) = Link::open(&self.config, &self.id, refusals.batch_bytes, goes_on)?;
            let groups = groups::to_cluster(&self.engine, &self.config, &mut settled, &source)?;
            self.note(|stats| (stats.groups, stats.groups_ahead) = (groups.count, groups.ahead));
        }
        Ok(())
    }

    fn holds(&self) -> bool {
        self.config.holds && !self.config.groups
    }

    /// Keeps the records of all its topics from retention and from other mirrors. That needs no cluster.
    fn follow_topics(&self) -> Outcome<()> {
        if self.holds() {
            // A topic can be deleted meanwhile, and a full disk gets room only if the mirror goes on.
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

    /// What a session does from time to time, between two transactions.
    fn look(&self, link: &Link, source: &mut Source, refusals: &mut Refusals) -> Outcome<()> {
        self.follow_topics()?;
        source.follow_topics(&self.engine, &self.config, link.cluster(), &self.backlog.lock())?;
        if source.batch_bytes < refusals.batch_bytes {
            refusals.batch_bytes = source.batch_bytes;
            return Err(Failure::Refused(Vec::new())); // the next session sends smaller ones
        }
        self.free(source).unwrap_or_else(|error| tracing::warn!("the mirror could not free space: {error}"));
        self.note_state(source);
        if let Some(error) = source.blocked() {
            tracing::warn!("the mirror tries a partition again that it has left out: {error}");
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
        let measured = self.backlog.lock().measure();
        self.note_measured(measured);
    }

    fn note_measured(&self, (count, oldest): (u64, Option<Timestamp>)) {
        let age_ms = oldest.map_or(0, |time| self.engine.clock.now().saturating_sub(time).max(0));
        self.note(|stats| (stats.backlog, stats.lag) = (count, Duration::from_millis(age_ms.unsigned_abs())));
    }

    /// One session in which topics of the cluster are copied.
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
                let measured = copying.measure()?;
                self.note_measured(measured);
                if measured.0 == 0 || was_blocked {
                    self.note(|stats| stats.failure = copying.blocked());
                }
                next_refresh = if is_refresh { self.now() + REFRESH } else { next_refresh };
                next_look = self.now() + LOOK;
            }
            if end == End::Done {
                if copying.copy_to_end(stored)? && copying.blocked().is_none() {
                    self.note_measured((0, None));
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

    /// One transaction, if there is something to hand over.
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
                self.pause(STEP); // taking back the one before has taken this one with it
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

    /// Sends what was fetched of a partition, as far as the transaction takes it.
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
                    blocked = Some(error.in_partition(name)); // what lies before the damage is handed over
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

    /// Whether a record is given up. If so, it is in the dead-letter topic by now.
    fn set_aside(&self, refusals: &mut Refusals, name: &TopicPartition, record: &Record<'_>) -> Result<bool> {
        let Some(tried) = refusals.given_up(&self.config, name, record.offset()) else { return Ok(false) };
        if !refusals.is_aside(name, record.offset()) {
            put_aside(&self.engine, name, record, tried)?;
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

/// What is in a transaction.
#[derive(Default)]
struct Transaction {
    /// Where each record comes from, by its number.
    sent: Vec<(TopicPartition, Offset)>,
    bytes: usize,
}

impl Transaction {
    fn note_sent(&mut self, partition: &TopicPartition, record: &Record<'_>) {
        self.sent.push((partition.clone(), record.offset()));
        self.bytes += record.key().map_or(0, <[u8]>::len) + record.value().map_or(0, <[u8]>::len);
    }

    /// How many more records of a partition it takes.
    fn room(&self, refusals: &Refusals, partition: &TopicPartition) -> usize {
        match refusals.limit(partition) {
            usize::MAX => usize::MAX,
            limit => limit.saturating_sub(self.sent.iter().filter(|(of, _)| of == partition).count()),
        }
    }

    /// Notes which records it were, or of which there have to be fewer to find that out. `source` is rewound.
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
        // Only a record that is refused alone comes with its own reason: of several with a wrong time, librdkafka says "invalid".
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
                        "it refuses the record at offset {offset} for its timestamp, {time} ms since 1970: is a clock off? A topic \
                         takes times up to message.timestamp.after.max.ms from the cluster's own"
                    );
                    source.block(partition, cluster_error(text, true).in_partition(partition));
                }
                before => refusals.note_among(partition, 2 * before), // those go first
            }
        }
    }
}
