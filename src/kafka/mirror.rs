//! Handing the records of local topics over to a cluster.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use super::backlog::Backlog;
use super::config::MirrorConfig;
use super::copying::Copying;
use super::groups;
use super::link::{Failure, Link, Outcome, Refused, cluster_error, is_silence};
use super::refused::{Refusals, put_aside};
use super::source::{Mark, Source, WAIT};
use super::space;
use crate::broker::{Broker, Engine, MirrorCounts};
use crate::config::ProducerConfig;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::log::Fetched;
use crate::producer::Producer;
use crate::record::Record;
use crate::sync::{Arc, AtomicBool, Condvar, Mutex, Ordering};
use crate::topic::Waker;
use crate::types::{Offset, TopicPartition};

/// Bytes of a transaction, and its longest time: each costs the cluster some writes.
const TRANSACTION: usize = 32 << 20;
const TRANSACTION_TIME: Duration = Duration::from_millis(500);

/// Time between two looks for new topics, and at what can be deleted.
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
    /// For what is put aside.
    producer: Producer,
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
    /// Offsets that are still to be handed over; 0 for copies from a cluster. Until a run has reached the cluster, all offsets
    /// of its topics count. While the cluster is away it is counted again with each try.
    pub backlog: u64,
    /// The age of the oldest of them when they were counted, by the time that the record has.
    pub lag: Duration,
    /// Records that the cluster refused and that were put aside.
    pub put_aside: u64,
    /// Offsets that were deleted before they were handed over.
    pub lost: u64,
    /// Topics that match the pattern.
    pub topics: u64,
    /// Consumer groups whose committed offsets were translated.
    pub groups: u64,
    /// Why nothing is handed over at the moment, if that is so.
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
    /// Makes a mirror, which hands records over while one of its runs is called.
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
        Ok(Mirror {
            engine: Arc::clone(self.engine()),
            config,
            id,
            producer: self.producer(ProducerConfig::new().max_request_size(i32::MAX as usize))?,
            stats: Mutex::default(),
            backlog: Mutex::default(),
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

    /// Hands over what there is, and returns.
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
        let counts = MirrorCounts {
            handed_over: stats.handed_over,
            backlog: stats.backlog,
            lag: stats.lag,
            lost: stats.lost,
            is_failing: stats.failure.is_some(),
        };
        self.engine.mirrors.lock().insert(self.id.clone(), counts);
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
        *self.backlog.lock() = Backlog::default();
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
        let holds = self.config.holds && !self.config.groups;
        if holds {
            space::hold(&self.engine, &self.config).map_err(Failure::Lasting)?;
        }
        self.backlog.lock().follow_topics(&self.engine, &self.config).map_err(Failure::Lasting)?;
        self.note_backlog();
        let goes_on = |_| self.goes_on();
        let (mut link, places) = Link::open(&self.config, &self.id, refusals.batch_bytes, goes_on)?;
        let mut source = Source::new(places);
        *self.waker.lock() = Some(source.waker());
        let mut next_look = self.now();
        while self.goes_on() {
            if next_look <= self.now() {
                source.follow_topics(&self.engine, &self.config, link.cluster())?;
                if source.batch_bytes < refusals.batch_bytes {
                    refusals.batch_bytes = source.batch_bytes;
                    return Err(Failure::Refused(Vec::new())); // the next session sends smaller ones
                }
                if holds {
                    let seen_to =
                        space::hold(&self.engine, &self.config).and_then(|()| space::free(&self.engine, &source));
                    seen_to.unwrap_or_else(|error| tracing::warn!("the mirror could not free space: {error}"));
                }
                next_look = self.now() + LOOK;
                self.note_state(&mut source);
            }
            if source.parts.is_empty() {
                if end == End::Done {
                    return Ok(());
                }
                self.pause(WAIT);
                continue;
            }
            if source.backlog() != 0 || end == End::Never {
                self.hand_over_some(end, &mut link, &mut source, refusals)?;
                self.note_state(&mut source);
            }
            if end == End::Done && source.backlog() == 0 {
                break;
            }
        }
        if end == End::Never || !self.goes_on() {
            return Ok(());
        }
        if let Some(error) = source.blocked() {
            return Err(Failure::Lasting(error));
        }
        if self.config.groups {
            // The cluster shows a transaction a moment after it is committed. The next session begins after that.
            drop(link);
            let (settled, _) = Link::open(&self.config, &self.id, refusals.batch_bytes, goes_on)?;
            let groups = groups::to_cluster(&self.engine, &self.config, settled.cluster(), &source)?;
            self.note(|stats| stats.groups = groups);
        }
        if holds { space::free(&self.engine, &source).map_err(Failure::Lasting) } else { Ok(()) }
    }

    fn note_state(&self, source: &mut Source) {
        let topics: HashSet<_> = source.parts.keys().map(|name| name.topic()).collect();
        let (topics, failure) = (topics.len() as u64, source.blocked());
        let lost = std::mem::take(&mut source.lost);
        self.note(|stats| {
            (stats.topics, stats.failure) = (topics, failure);
            stats.lost += lost;
        });
        *self.backlog.lock() = Backlog::of(source);
        self.note_backlog();
    }

    fn note_backlog(&self) {
        let (count, oldest) = self.backlog.lock().measure();
        let age_ms = oldest.map_or(0, |time| self.engine.clock.now().saturating_sub(time).max(0));
        self.note(|stats| (stats.backlog, stats.lag) = (count, Duration::from_millis(age_ms.unsigned_abs())));
    }

    /// One session in which topics of the cluster are copied.
    fn copy(&self, end: End) -> Outcome<()> {
        let mut copying = Copying::open(&self.engine, &self.config, &self.id)?;
        let stored = |count| {
            if 0 < count {
                self.note_success();
                self.note(|stats| (stats.handed_over, stats.failure) = (stats.handed_over + count, None));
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
                if has_new && end == End::Never {
                    copying.follow()?;
                }
                let is_refresh = next_refresh <= self.now();
                copying.write_places(is_refresh).map_err(Failure::Passing)?;
                next_refresh = if is_refresh { self.now() + REFRESH } else { next_refresh };
                next_look = self.now() + LOOK;
            }
            if end == End::Done {
                copying.copy_to_end(stored)?;
                break;
            }
            stored(copying.copy_some(STEP)?);
        }
        copying.write_places(false).map_err(Failure::Passing)?;
        if end == End::Done && self.config.groups && self.goes_on() {
            let groups = groups::from_cluster(&self.engine, &self.config, &copying)?;
            self.note(|stats| stats.groups = groups);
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
            transaction.note_refused(source, refusals, records);
            link.abort()?;
            source.rewind();
            if records.is_empty() {
                self.pause(STEP); // taking back the one before has taken this one with it
            }
            return Ok(());
        }
        outcome?;
        source.note_committed();
        source.parts.values().for_each(|part| refusals.note_committed(part.partition.name(), part.handed_over));
        self.note_success();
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
        let Some(target) = source.parts.get(name).map(|part| part.target.clone()) else { return Ok(()) };
        let (mut next, mut last) = (fetched.next_offset(), None);
        let (mut batches, mut room) = (fetched.batches(true), transaction.room(refusals, name));
        while next == fetched.next_offset() {
            let records = match batches.next_batch() {
                Ok(None) => break,
                Ok(Some(records)) => records,
                Err(error) => {
                    // What lies before the damage is handed over.
                    source.note_sent(name, last.map_or(fetched.offset(), |mark: Mark| mark.offset() + 1), last);
                    source.block(name, error.in_partition(name));
                    return Ok(());
                }
            };
            let mut done = None;
            for record in records {
                let offset = record.offset();
                if TRANSACTION <= transaction.bytes || room == 0 {
                    next = offset;
                    break;
                }
                if let Some((count, why)) = refusals.given_up(&self.config, name, offset) {
                    let why = why.to_owned();
                    if !refusals.is_aside(name, offset) {
                        let put = put_aside(&self.engine, &self.producer, name, &record, (count, &why));
                        put.map_err(Failure::Passing)?;
                        refusals.note_aside(name, offset);
                        self.note(|stats| stats.put_aside += 1);
                    }
                } else {
                    link.send(&target, name.partition(), &record)?;
                    transaction.note_sent(name, &record);
                    room -= 1;
                }
                done = Some(record);
            }
            last = done.as_ref().map(Mark::of).or(last);
        }
        source.note_sent(name, next, last);
        Ok(())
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

    /// Notes which records it were, or of which there have to be fewer to find that out.
    fn note_refused(&self, source: &Source, refusals: &mut Refusals, records: &[Refused]) {
        let mut among: HashMap<&TopicPartition, Vec<(Offset, &str)>> = HashMap::new();
        for Refused { number, why, lacks_key } in records {
            let Some((partition, offset)) = self.sent.get(*number) else { continue };
            match *lacks_key && source.parts.get(partition).is_some_and(|part| part.needs_keys) {
                true => refusals.note(partition, *offset, why),
                false => among.entry(partition).or_default().push((*offset, why)),
            }
        }
        // Only a record that is refused alone comes with its own reason: of several with a wrong time, librdkafka says "invalid".
        for (partition, records) in among {
            match records[..] {
                [(offset, why)] => refusals.note(partition, offset, why),
                _ => refusals.note_among(partition, records.len()),
            }
        }
    }
}
