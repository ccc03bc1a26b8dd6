//! The consumer for a Kafka cluster, independent of the client library that talks to it.
//!
//! Positions are resolved here, by the same rules as for a local broker, and passed to the library with every change.
//! The library never chooses where to read.

mod commits;
mod lookups;
mod pending_errors;
mod positions;
mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll};
use std::thread;
use std::time::{Duration, Instant};

use self::pending_errors::Failures;
use super::auto_commit::AutoCommit;
use super::commit_ack::CommitAck;
use super::consumer::{Consumer, ConsumerBackend};
use super::interceptors::Interceptors;
use super::metrics::Counters;
use super::mode::{Mode, exclusive_modes};
use super::notify::Tells;
use super::pending_commits::SentCommits;
use super::rebalance::{Event, RebalanceListener};
use super::records::{ConsumerRecords, Origin};
use crate::client::TopicPattern;
use crate::clock::{Clock, SystemClock};
use crate::config::{AutoOffsetReset, CloseOptions, ConsumerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::log::ReceivedRecords;
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, AtomicU64, Ordering};
use crate::topic::is_internal;
use crate::types::{Offset, TopicPartition};
use crate::wait::{Completion, Outcome, Ticket, Waiter, Waker};

pub(crate) use reader::{Reader, Received, StillValid, Taken};

/// Maximum time that a waiting poll sleeps between calls to the client library. The group removes a consumer that stops
/// calling it.
const LOOK: Duration = Duration::from_secs(1);

/// How long dropping a consumer waits for its commits.
const DROP_MAX: Duration = Duration::from_millis(500);

/// How long a rebalance waits for in-flight commits before it releases their partitions.
const COMMITS_MAX: Duration = Duration::from_secs(10);

/// Maximum bytes per poll, not counting the last record. The records are copied into batches, which must be smaller
/// than 2 GiB.
const BYTES_MAX: usize = 1 << 30;

/// Interval between checks for topics that match a pattern subscription.
const MATCH: Duration = Duration::from_secs(30);

/// Kafka's default for `offsets.retention.minutes`, after which committed offsets may expire.
const OFFSETS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// A consumer that reads from a Kafka cluster.
pub(super) struct RemoteConsumer {
    reader: Arc<dyn Reader>,
    config: ConsumerConfig,
    mode: Mode,
    topics: Vec<Arc<str>>,
    /// When to check next for topics that match the pattern.
    next_match: Option<Instant>,
    places: BTreeMap<TopicPartition, Place>,
    /// An event that has not been handled yet, because it arrived after records or must wait for in-flight commits.
    next: Option<Taken>,
    /// Whether the assignment must be passed to the client library even if no position is new. The group waits for that
    /// after assigning partitions.
    must_read: bool,
    /// Partitions that were paused when they were revoked. They stay paused if the same rebalance assigns them again.
    paused: BTreeSet<TopicPartition>,
    /// Incremented whenever the group assigns or revokes partitions.
    generation: Arc<AtomicU64>,
    listener: Option<Box<dyn RebalanceListener>>,
    is_telling: bool,
    waiter: Arc<Waiter>,
    /// The timer that wakes an async poll at its next deadline.
    ticket: Option<Arc<Ticket>>,
    failures: Failures,
    auto_commit: AutoCommit,
    commits: SentCommits,
    /// The result of the last commit that was sent.
    last_commit: Option<Arc<Outcome<Result<()>>>>,
    /// The time until which the rebalance in `pending_event` waits for the last commit.
    commits_until: Option<Instant>,
    /// The last automatic commit, until its result has been seen.
    last_auto_commit: Option<Arc<Outcome<Result<()>>>>,
    interceptors: Interceptors,
    is_closing: Arc<AtomicBool>,
    closed: bool,
    /// Whether the final automatic commit before closing has succeeded.
    has_committed: bool,
    counters: Counters,
}

/// The state of an assigned partition.
#[derive(Clone, Copy, Debug)]
struct Place {
    position: Wanted,
    /// Whether the client library is fetching from the current position.
    is_read: bool,
    is_paused: bool,
    records: u64,
}

/// The position of a partition, or how to find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    /// Use the committed offset, or the reset policy if there is none.
    Unknown,
    Reset(AutoOffsetReset),
    At(Offset),
}

impl Place {
    const NEW: Place = Place { position: Wanted::Unknown, is_read: false, is_paused: false, records: 0 };

    fn offset(&self) -> Option<Offset> {
        match self.position {
            Wanted::At(offset) => Some(offset),
            _ => None,
        }
    }
}

impl fmt::Debug for RemoteConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Consumer");
        debug.field("config", &self.config).field("topics", &self.topics).field("assignment", &self.assignment());
        debug.finish_non_exhaustive()
    }
}

impl Consumer {
    /// Creates a consumer that reads through `reader`, which wakes `waiter` when records or events arrive. `config`
    /// must already be validated.
    pub(crate) fn remote(config: ConsumerConfig, reader: Arc<dyn Reader>, waiter: Arc<Waiter>) -> Self {
        Consumer { backend: ConsumerBackend::Cluster(Box::new(RemoteConsumer::new(config, reader, waiter))) }
    }
}

impl RemoteConsumer {
    fn new(config: ConsumerConfig, reader: Arc<dyn Reader>, waiter: Arc<Waiter>) -> Self {
        RemoteConsumer {
            reader,
            mode: Mode::None,
            topics: Vec::new(),
            next_match: None,
            places: BTreeMap::new(),
            next: None,
            must_read: false,
            paused: BTreeSet::new(),
            generation: Arc::default(),
            listener: None,
            is_telling: false,
            waiter,
            ticket: None,
            failures: Failures::default(),
            auto_commit: AutoCommit::new(config.get_auto_commit(), OFFSETS_RETENTION, now()),
            commits: SentCommits::default(),
            last_commit: None,
            commits_until: None,
            last_auto_commit: None,
            interceptors: Interceptors::new(&config),
            is_closing: Arc::default(),
            closed: false,
            has_committed: false,
            counters: Counters::default(),
            config,
        }
    }

    pub(super) fn group(&self) -> Result<&str> {
        self.config.get_group_id().ok_or_else(|| Error::new(ErrorKind::InvalidGroupId))
    }

    pub(super) fn schemas(&self) -> Arc<dyn Schemas> {
        self.reader.schemas()
    }

    pub(super) fn subscribe(&mut self, topics: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        self.subscribe_by(Mode::Topics, topics, listener)
    }

    pub(super) fn subscribe_pattern(
        &mut self,
        pattern: TopicPattern,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        let topics = self.matching(&pattern)?;
        self.subscribe_by(Mode::Pattern(pattern), topics, listener)?;
        self.next_match = Some(now() + MATCH);
        Ok(())
    }

    pub(super) fn subscribe_group_pattern(&mut self, _: &str, _: Box<dyn RebalanceListener>) -> Result<()> {
        Err(Error::illegal_state("subscribe_group_pattern is not supported on a Kafka cluster: use subscribe_pattern"))
    }

    fn matching(&self, pattern: &TopicPattern) -> Result<Vec<Arc<str>>> {
        let exclude_internal = self.config.get_exclude_internal_topics();
        let mut topics = self.reader.topic_names()?;
        topics.retain(|name| !(exclude_internal && is_internal(name)) && pattern.matches(name));
        topics.sort();
        Ok(topics)
    }

    fn subscribe_by(&mut self, mode: Mode, topics: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        self.check_open()?;
        self.group()?;
        if !matches!(self.mode, Mode::None) && discriminant(&self.mode) != discriminant(&mode) {
            return Err(exclusive_modes());
        }
        if !topics.is_empty() {
            self.reader.subscribe(&topics)?;
        }
        (self.mode, self.topics, self.listener) = (mode, topics, Some(listener));
        if self.topics.is_empty() { self.leave_group() } else { Ok(()) }
    }

    /// Revokes all partitions and leaves the group while the pattern matches no topic, because the client library
    /// rejects an empty subscription.
    fn leave_group(&mut self) -> Result<()> {
        let told = if self.places.is_empty() { Ok(()) } else { self.revoke(&self.assignment(), false) };
        self.end_generation(COMMITS_MAX);
        self.paused.clear();
        (self.next, self.must_read) = (None, false);
        self.reader.unsubscribe().and(told)
    }

    /// Updates a pattern subscription with created and deleted topics, if a check is due.
    fn match_again(&mut self) -> Result<()> {
        let Mode::Pattern(pattern) = &self.mode else { return Ok(()) };
        if self.next_match.is_none_or(|next| now() < next) {
            return Ok(());
        }
        let found = self.matching(pattern);
        self.next_match = Some(now() + MATCH);
        let Some(topics) = unless_passing(found)? else { return Ok(()) };
        if topics != self.topics {
            if topics.is_empty() {
                self.topics.clear();
                return self.leave_group();
            }
            self.reader.subscribe(&topics)?;
            self.topics = topics;
        }
        Ok(())
    }

    pub(super) fn assign(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.check_open()?;
        if !matches!(self.mode, Mode::None | Mode::Assigned) {
            return Err(exclusive_modes());
        }
        if partitions.is_empty() {
            return self.unsubscribe();
        }
        for partition in partitions {
            let there = self.reader.partitions(partition.topic())?;
            if !(0..there.unwrap_or(0)).contains(&partition.partition()) {
                let (topic, number) = (partition.topic().to_owned(), there.map(|_| partition.partition()));
                return Err(Error::new(ErrorKind::UnknownTopicOrPartition { topic, partition: number }));
            }
        }
        if self.auto_commit.has_moved() && self.auto_commit.interval().is_some() {
            self.auto_commit_and_go_on();
        }
        self.mode = Mode::Assigned;
        let wanted = partitions.iter().map(|name| (name.clone(), self.places.get(name).copied().unwrap_or(Place::NEW)));
        self.places = wanted.collect();
        self.must_read = true;
        Ok(())
    }

    pub(super) fn assignment(&self) -> Vec<TopicPartition> {
        self.places.keys().cloned().collect()
    }

    pub(super) fn unsubscribe(&mut self) -> Result<()> {
        let told = self.forget(COMMITS_MAX);
        told.and(self.reader.unsubscribe())
    }

    /// Notifies the listener, and clears the subscription and the assignment. Waits up to `time` for in-flight commits.
    fn forget(&mut self, time: Duration) -> Result<()> {
        let mut told = Ok(());
        if !matches!(self.mode, Mode::None | Mode::Assigned) && !self.places.is_empty() {
            told = self.tell_listener(Event::Revoked, &self.assignment());
        }
        self.places.clear();
        self.paused.clear();
        self.end_generation(time);
        self.last_auto_commit = None;
        (self.mode, self.next, self.must_read, self.listener) = (Mode::None, None, false, None);
        self.topics.clear();
        self.failures.take();
        self.auto_commit.note_committed(false);
        told
    }

    pub(super) fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        self.check_open()?;
        if matches!(self.mode, Mode::None | Mode::Assigned) {
            return Err(Error::illegal_state("cannot enforce a rebalance: the consumer has not subscribed"));
        }
        tracing::warn!(reason, "enforce_rebalance has no effect on a Kafka cluster");
        Ok(())
    }

    pub(super) fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout);
        loop {
            if let Some(polled) = self.go_on(deadline) {
                return polled;
            }
            self.waiter.wait_until(Some(self.next_look(deadline)));
        }
    }

    pub(super) async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout);
        poll_fn(|context| self.go_on_as_task(context, deadline)).await
    }

    #[cfg(feature = "async")]
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecords>>> {
        loop {
            if self.reader.check_open().is_err() {
                return Poll::Ready(None);
            }
            match self.go_on_as_task(context, None) {
                Poll::Ready(Ok(records)) if records.is_empty() => {}
                Poll::Ready(polled) => return Poll::Ready(Some(polled)),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn begin_poll(&mut self, timeout: Duration) -> Option<Instant> {
        let now = now();
        self.counters.note_poll_begin(now);
        now.checked_add(timeout)
    }

    fn next_look(&self, deadline: Option<Instant>) -> Instant {
        let dues = [deadline, self.auto_commit.next_due().filter(|_| self.auto_commit.has_moved())];
        dues.into_iter().flatten().fold(now() + LOOK, Instant::min)
    }

    fn go_on_as_task(&mut self, context: &Context<'_>, deadline: Option<Instant>) -> Poll<Result<ConsumerRecords>> {
        loop {
            while self.waiter.poll(context.waker()) {} // clear earlier wake-ups, which this attempt covers
            if let Some(polled) = self.go_on(deadline) {
                self.ticket = None;
                return Poll::Ready(polled);
            }
            self.ticket = Some(self.reader.deadlines().add(self.next_look(deadline), &self.waiter));
            if !self.waiter.poll(context.waker()) {
                return Poll::Pending;
            }
        }
    }

    /// Makes one poll attempt. Returns `None` if there are no records yet and `deadline` has not passed.
    fn go_on(&mut self, deadline: Option<Instant>) -> Option<Result<ConsumerRecords>> {
        let polled = match self.look() {
            Ok(records) if !records.has_moved() && deadline.is_none_or(|deadline| now() < deadline) => return None,
            polled => polled,
        };
        self.counters.note_poll_end(now(), polled.as_ref().map_or(0, ConsumerRecords::len));
        Some(polled)
    }

    fn look(&mut self) -> Result<ConsumerRecords> {
        self.check_open()?;
        self.check_reads()?;
        self.check_wakeup()?;
        self.failures.check_fatal()?;
        self.tell_commits();
        self.check_reads()?; // a commit callback may have unsubscribed
        self.match_again()?;
        self.auto_commit_if_due();
        if let Some(error) = self.failures.take() {
            return Err(error);
        }
        loop {
            let records = self.take_records()?;
            if records.has_moved() {
                self.auto_commit.note_moved();
                return Ok(self.interceptors.on_consume(records));
            }
            match self.next.take() {
                None | Some(Taken::Nothing | Taken::Record) => return Ok(records),
                Some(Taken::Failed(error)) => return Err(error),
                Some(Taken::Unreadable(error)) => return Err(self.rewind_to_unreadable(error)),
                Some(Taken::Ended(error)) => {
                    self.failures.end_with(error.clone());
                    return Err(error);
                }
                Some(Taken::OutOfRange) => self.reset_lost()?,
                Some(Taken::Assigned(_) | Taken::Revoked(..)) if matches!(self.mode, Mode::Assigned) => {
                    self.must_read = true; // a stale group event, whose handling stopped all fetches
                }
                Some(event) if self.is_behind_commits(&event) && self.waits_for_commits() => {
                    self.next = Some(event);
                    return Ok(records);
                }
                Some(Taken::Released(partitions)) => self.release(&partitions)?,
                Some(Taken::Assigned(partitions)) => self.take_partitions(&partitions)?,
                Some(Taken::Revoked(partitions, is_lost)) => self.give_back(partitions, is_lost)?,
            }
        }
    }

    /// Takes up to `max.poll.records` records from the client library. Any other event is left in `pending_event`.
    fn take_records(&mut self) -> Result<ConsumerRecords> {
        if self.next.is_none() {
            self.next = self.reader.event();
        }
        if self.next.is_some() {
            return Ok(ConsumerRecords::default());
        }
        self.place_all()?;
        let (mut parts, mut bytes) = (Parts { places: &mut self.places, parts: Vec::new(), unreadable: None }, 0);
        let bytes_max = self.config.get_fetch_max_bytes().clamp(1, BYTES_MAX);
        let mut left = self.config.get_max_poll_records();
        while 0 < left && bytes < bytes_max && parts.unreadable.is_none() {
            let taken = self.reader.take(&mut |record| {
                bytes += record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
                parts.push(&record);
            });
            match taken {
                Taken::Record => left -= 1,
                Taken::Nothing => break,
                other => {
                    self.next = Some(other);
                    break;
                }
            }
        }
        self.counters.note_fetch(bytes);
        if let Some(error) = parts.unreadable {
            self.failures.keep(error);
        }
        let mut records = ConsumerRecords::default();
        for part in parts.parts {
            let partition = part.partition().clone();
            let made = part.finish().map_err(|error| Error::storage(error.to_string()).in_partition(&partition))?;
            records.push(made, Origin::default());
        }
        Ok(records)
    }

    /// Returns whether in-flight commits must complete before `event` is handled.
    fn is_behind_commits(&self, event: &Taken) -> bool {
        match event {
            Taken::Assigned(_) => !self.places.is_empty(),
            Taken::Revoked(_, is_lost) => !is_lost && self.auto_commit.interval().is_some(), // its commit would queue after them
            Taken::Released(_) => true,
            _ => false,
        }
    }

    fn take_partitions(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.counters.group.begin_rebalance(now());
        self.end_generation(Duration::ZERO);
        for name in partitions {
            let is_paused = self.paused.remove(name);
            self.places.insert(name.clone(), Place { is_paused, ..Place::NEW });
        }
        self.paused.clear();
        self.must_read = true;
        self.auto_commit.restart(now());
        let told = self.tell_listener(Event::Assigned, partitions);
        self.counters.group.end_rebalance(now());
        told
    }

    fn give_back(&mut self, partitions: Vec<TopicPartition>, is_lost: bool) -> Result<()> {
        let told = self.revoke(&partitions, is_lost);
        if !is_lost && self.waits_for_commits() {
            self.next = Some(Taken::Released(partitions));
            return told;
        }
        self.release(&partitions).and(told)
    }

    /// Tells the group that the revoked partitions can be reassigned.
    fn release(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.end_generation(Duration::ZERO);
        self.reader.give_back(partitions)
    }

    /// Removes partitions from the assignment and notifies the listener. Unless they are lost, an automatic commit
    /// comes first.
    fn revoke(&mut self, partitions: &[TopicPartition], is_lost: bool) -> Result<()> {
        self.counters.group.begin_rebalance(now());
        if is_lost {
            self.places.retain(|name, _| !partitions.contains(name));
            self.tell_listener(Event::Lost, partitions)
        } else {
            if self.auto_commit.interval().is_some()
                && let Err(error) = self.commit_uninterruptibly()
            {
                tracing::warn!("the automatic commit before a rebalance failed: {error}");
            }
            let told = self.tell_listener(Event::Revoked, partitions);
            let is_paused = |name: &&TopicPartition| self.places.get(*name).is_some_and(|place| place.is_paused);
            self.paused = partitions.iter().filter(is_paused).cloned().collect();
            self.places.retain(|name, _| !partitions.contains(name));
            told
        }
    }

    fn tell_listener(&mut self, event: Event, partitions: &[TopicPartition]) -> Result<()> {
        let Some(mut listener) = self.listener.take() else { return Ok(()) };
        let told = self.tell_listener_of(&mut *listener, event, partitions);
        self.listener = Some(listener);
        told
    }

    pub(super) fn defer_error(&mut self, error: Error) {
        self.failures.keep(error);
    }

    pub(super) fn waker(&self) -> Waker {
        Waker::new(&self.waiter)
    }

    fn check_wakeup(&self) -> Result<()> {
        let is_woken = !self.is_closing() && self.waiter.take_interruption();
        if is_woken { Err(Error::new(ErrorKind::Wakeup)) } else { Ok(()) }
    }

    fn check_reads(&self) -> Result<()> {
        match self.mode {
            Mode::None => {
                Err(Error::illegal_state("the consumer is neither subscribed to topics nor assigned partitions"))
            }
            _ => Ok(()),
        }
    }

    fn check_open(&self) -> Result<()> {
        self.reader.check_open()
    }

    fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
    }

    pub(super) async fn close_async(&mut self) -> Result<()> {
        self.is_closing.store(true, Ordering::Release);
        let mut committed = Ok(());
        if self.auto_commit.interval().is_some() {
            let consumed = self.consumed();
            committed = self.commit_and_go_on(consumed).await;
            self.has_committed = committed.is_ok();
        }
        if let Some(commit) = self.commits.last().map(Arc::clone) {
            let _ = CommitAck::new(commit).await; // each commit reports its own result
        }
        committed.and(self.close_now(CloseOptions::new()))
    }

    pub(super) fn close_now(&mut self, options: CloseOptions) -> Result<()> {
        self.is_closing.store(true, Ordering::Release);
        if std::mem::replace(&mut self.closed, true) {
            return Ok(());
        }
        let committed = if self.auto_commit.interval().is_some() && !self.has_committed {
            let consumed = self.consumed();
            self.commit_and_wait(&consumed, options.timeout.max(DROP_MAX), false)
        } else {
            Ok(())
        };
        if !options.timeout.is_zero() {
            self.await_commits();
        } else if let Some(last) = &self.last_commit {
            last.wait_until(Some(now() + DROP_MAX)); // commits complete in order
        }
        self.tell_commits();
        let left = self.forget(options.timeout.min(COMMITS_MAX));
        self.tell_commits(); // commits that the listener made
        self.reader.end();
        self.interceptors.close();
        committed.and(left)
    }
}

impl Tells for RemoteConsumer {
    fn lend<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T> {
        let nothing = ConsumerConfig::new().enable_auto_commit(false);
        let mut vacant = RemoteConsumer::new(nothing, Arc::clone(&self.reader), Arc::default());
        vacant.closed = true;
        let mut consumer = Consumer { backend: ConsumerBackend::Cluster(Box::new(std::mem::replace(self, vacant))) };
        let outcome = catch_unwind(AssertUnwindSafe(|| call(&mut consumer)));
        if let ConsumerBackend::Cluster(mut own) = consumer.backend {
            std::mem::swap(self, &mut own);
        }
        outcome
    }

    fn sent_commits(&mut self) -> &mut SentCommits {
        &mut self.commits
    }

    fn is_telling(&mut self) -> &mut bool {
        &mut self.is_telling
    }

    fn interceptors(&self) -> &Interceptors {
        &self.interceptors
    }
}

impl Drop for RemoteConsumer {
    /// A panicking thread does not commit, because it may not have processed its records. It does not call the listener
    /// either.
    fn drop(&mut self) {
        if thread::panicking() && !self.closed {
            self.is_closing.store(true, Ordering::Release);
            self.reader.end();
        } else if let Err(error) = self.close_now(CloseOptions::new().timeout(Duration::ZERO)) {
            tracing::warn!("closing a dropped consumer failed: {error}");
        }
    }
}

/// Collects the records of one poll by partition.
struct Parts<'a> {
    places: &'a mut BTreeMap<TopicPartition, Place>,
    parts: Vec<ReceivedRecords>,
    /// The error of a record that cannot be returned. It repeats until the application seeks past the record.
    unreadable: Option<Error>,
}

impl Parts<'_> {
    /// Adds a record, unless its partition is unassigned or paused, or the record was fetched for an outdated position.
    fn push(&mut self, record: &Received<'_>) {
        let is_same = |name: &TopicPartition| name.partition() == record.partition && name.topic() == record.topic;
        let found = self.parts.iter().rposition(|part| is_same(part.partition()) && part.takes(record.offset));
        let name = match found.and_then(|number| self.parts.get(number)) {
            Some(part) => part.partition().clone(),
            None => TopicPartition::new(record.topic, record.partition),
        };
        let Some(place) = self.places.get_mut(&name).filter(|place| !place.is_paused && place.is_read) else { return };
        if place.offset().is_some_and(|offset| record.offset < offset) {
            return;
        }
        let Some(headers) = &record.headers else {
            place.is_read = false;
            place.position = Wanted::At(record.offset);
            let reason = "a header name is not valid UTF-8".to_owned();
            let kind = ErrorKind::CorruptRecord { offset: record.offset, reason };
            self.unreadable = Some(Error::new(kind).in_partition(&name));
            return;
        };
        place.position = Wanted::At(record.offset + 1);
        place.records += 1;
        let number = found.unwrap_or_else(|| {
            self.parts.push(ReceivedRecords::new(name, record.offset));
            self.parts.len() - 1
        });
        if let Some(part) = self.parts.get_mut(number) {
            part.push(record.offset, record.timestamp, record.key, record.value, headers);
        }
    }
}

/// Logs a retriable cluster error and turns it into `Ok(None)`, so that the caller tries again later.
fn unless_passing<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(error) if matches!(error.kind(), ErrorKind::Cluster { is_retriable: true, .. }) => {
            tracing::warn!("a request to the cluster failed and will be retried: {error}");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn now() -> Instant {
    SystemClock.instant()
}
