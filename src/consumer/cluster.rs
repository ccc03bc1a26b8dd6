//! The consumer of a cluster: what does not depend on how the cluster is talked to.
//!
//! Positions are found out here, by the rules that there are for a broker in this process, and handed down with each change: the
//! other side never chooses where to read.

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

/// Time between two looks in any case: the group takes a consumer for dead that never looks.
const LOOK: Duration = Duration::from_secs(1);

/// Time that the commits of a consumer have which is dropped.
const DROP_MAX: Duration = Duration::from_millis(500);

/// Time that commits have to go out before their partitions are given up.
const COMMITS_MAX: Duration = Duration::from_secs(10);

/// Most bytes of a poll, but for its last record: a batch has less than 2 GiB.
const BYTES_MAX: usize = 1 << 30;

/// Time between two looks for topics that match a pattern.
const MATCH: Duration = Duration::from_secs(30);

/// Time after which a group may forget what was committed: Kafka's default.
const OFFSETS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// Reads from a cluster.
pub(super) struct RemoteConsumer {
    reader: Arc<dyn Reader>,
    config: ConsumerConfig,
    mode: Mode,
    topics: Vec<Arc<str>>,
    /// When to look for topics that match a pattern.
    next_match: Option<Instant>,
    places: BTreeMap<TopicPartition, Place>,
    /// What a look has brought behind records, or what waits for commits.
    next: Option<Taken>,
    /// Whether the group waits for an answer to the partitions that it has given.
    must_read: bool,
    /// Those that were paused when they were given up to a rebalance which may bring them back.
    paused: BTreeSet<TopicPartition>,
    /// Counts the times that partitions have come or gone.
    generation: Arc<AtomicU64>,
    listener: Option<Box<dyn RebalanceListener>>,
    is_telling: bool,
    waiter: Arc<Waiter>,
    /// Wakes a task in time.
    ticket: Option<Arc<Ticket>>,
    failures: Failures,
    auto_commit: AutoCommit,
    commits: SentCommits,
    /// The last one that was sent.
    last_commit: Option<Arc<Outcome<Result<()>>>>,
    /// Until when the rebalance in `next` waits for it.
    commits_until: Option<Instant>,
    /// The last automatic one, until its outcome is known.
    last_auto_commit: Option<Arc<Outcome<Result<()>>>>,
    interceptors: Interceptors,
    is_closing: Arc<AtomicBool>,
    closed: bool,
    /// Whether the last automatic commit was made.
    has_committed: bool,
    counters: Counters,
}

/// A partition that is read.
#[derive(Clone, Copy, Debug)]
struct Place {
    position: Wanted,
    /// Whether the reader knows the position.
    is_read: bool,
    is_paused: bool,
    records: u64,
}

/// Where a partition is read on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    /// Where the group has committed, else where the policy leads.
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
    /// A consumer that reads by way of `reader`, which wakes `waiter` when something has come. `config` was checked.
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
        Err(Error::illegal_state("on a cluster the group compares no patterns: use subscribe_pattern"))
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

    /// Gives all partitions up while a pattern has no match: the cluster's client cannot subscribe to nothing.
    fn leave_group(&mut self) -> Result<()> {
        let told = if self.places.is_empty() { Ok(()) } else { self.revoke(&self.assignment(), false) };
        self.end_generation(COMMITS_MAX);
        self.paused.clear();
        (self.next, self.must_read) = (None, false);
        self.reader.unsubscribe().and(told)
    }

    /// Follows topics that have come or gone since, if it is by a pattern.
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

    /// Wants nothing any more, and tells the listener. Commits get `time` to go out.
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
            return Err(Error::illegal_state("there is no group to share out anew: the consumer has not subscribed"));
        }
        tracing::warn!(reason, "on a cluster a rebalance cannot be enforced");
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
            while self.waiter.poll(context.waker()) {} // what has come is seen now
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

    /// `None` if there is nothing yet, and time to wait for it.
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
        self.check_reads()?; // a callback of a commit may have unsubscribed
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
                    self.must_read = true; // an old group's, whose answer has ended all reading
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

    /// Takes records up to `max.poll.records`, and leaves what else has come in `next`.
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

    /// Whether the commits that are under way go out before the consumer acts on `event`.
    fn is_behind_commits(&self, event: &Taken) -> bool {
        match event {
            Taken::Assigned(_) => !self.places.is_empty(),
            Taken::Revoked(_, is_lost) => !is_lost && self.auto_commit.interval().is_some(), // its commit would block behind them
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

    /// Lets the group have the partitions.
    fn release(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.end_generation(Duration::ZERO);
        self.reader.give_back(partitions)
    }

    /// Commits, tells the listener, and forgets the partitions.
    fn revoke(&mut self, partitions: &[TopicPartition], is_lost: bool) -> Result<()> {
        self.counters.group.begin_rebalance(now());
        if is_lost {
            self.places.retain(|name, _| !partitions.contains(name));
            self.tell_listener(Event::Lost, partitions)
        } else {
            if self.auto_commit.interval().is_some()
                && let Err(error) = self.commit_kept()
            {
                tracing::warn!("what was read before a rebalance could not be committed: {error}");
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

    pub(super) fn hold_back(&mut self, error: Error) {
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
            let _ = CommitAck::new(commit).await; // each is told its own outcome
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
            last.wait_until(Some(now() + DROP_MAX)); // they are sent one after the other
        }
        self.tell_commits();
        let left = self.forget(options.timeout.min(COMMITS_MAX));
        self.tell_commits(); // those of the listener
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
    /// A panicking thread commits nothing, since it may not have processed what it got, and tells nobody.
    fn drop(&mut self) {
        if thread::panicking() && !self.closed {
            self.is_closing.store(true, Ordering::Release);
            self.reader.end();
        } else if let Err(error) = self.close_now(CloseOptions::new().timeout(Duration::ZERO)) {
            tracing::warn!("a consumer was dropped and could not be closed in order: {error}");
        }
    }
}

/// The records of a poll, by partition.
struct Parts<'a> {
    places: &'a mut BTreeMap<TopicPartition, Place>,
    parts: Vec<ReceivedRecords>,
    /// Why a record cannot be returned. It comes again until the application seeks past it.
    unreadable: Option<Error>,
}

impl Parts<'_> {
    /// Adds a record, unless its partition has gone, is paused, or was read from another place when this one was sent.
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
            let reason = "a header has a name that is no text".to_owned();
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

/// What the cluster answered; `None` where it could not, and will be asked again.
fn unless_passing<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(error) if matches!(error.kind(), ErrorKind::Cluster { is_retriable: true, .. }) => {
            tracing::warn!("the cluster is asked again: {error}");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn now() -> Instant {
    SystemClock.instant()
}
