//! The consumer for a Kafka cluster, independent of the client library that talks to it.
//!
//! Positions are resolved here, by the same rules as for a local broker, and passed to the library with every change.
//! The library never chooses where to read.
//!
//! A poll does not wait for the cluster. It starts its requests in the background, and a later attempt applies the
//! responses to those partitions that have not changed in the meantime.

mod background;
mod commits;
mod lookups;
mod positions;
mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll};
use std::thread;
use std::time::{Duration, Instant};

use self::background::{BackgroundRequest, take_response};
use self::positions::{FetchFailureCause, ResolvedPositions};
use super::auto_commit::AutoCommit;
use super::commit_ack::CommitAck;
use super::consumer::{Consumer, ConsumerBackend};
use super::metrics::ConsumerCounters;
use super::mode::SubscriptionMode;
use super::notify::{ApplicationCallbackRunner, ConsumerCallbacks};
use super::pending_commits::PendingCommits;
use super::rebalance::{ListenerEvent, RebalanceListener};
use super::records::{ConsumerRecords, PartitionRecordsMetadata};
use crate::client_types::TopicPattern;
use crate::clock::{Clock, SystemClock};
use crate::collections::SharedSort;
use crate::config::{AutoOffsetReset, CloseOptions, ConsumerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::log::ReceivedRecordsBuilder;
use crate::serialization::Schemas;
use crate::sync::{Arc, AtomicBool, AtomicU64, Ordering};
use crate::topic::is_internal;
use crate::types::{Offset, TopicPartition};
use crate::wait::{Completion, CompletionFuture, DeadlineRegistration, OneShot, Waiter, Waker};

pub(crate) use reader::{ClientEvent, CommitValidityCheck, ConsumerTransport, LateOffsets, ReceivedRecord};

/// Maximum time that a waiting poll sleeps between calls to the Kafka client library. A consumer that stops calling the
/// library is removed from its group.
const CLIENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long dropping a consumer waits for its commits.
const CLOSE_ON_DROP_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a rebalance waits for in-flight commits before it releases their partitions.
const REBALANCE_COMMIT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Maximum bytes per poll, not counting the last record. The records are copied into batches, which must be smaller
/// than 2 GiB.
const POLL_BYTES_MAX: usize = 1 << 30;

/// Interval between checks for topics that match a pattern subscription.
const PATTERN_REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Kafka's default for `offsets.retention.minutes`, after which committed offsets may expire.
const OFFSETS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// A consumer that reads from a Kafka cluster.
pub(super) struct ClusterConsumer {
    pub(super) transport: Arc<dyn ConsumerTransport>,
    config: ConsumerConfig,
    mode: SubscriptionMode,
    topics: Vec<Arc<str>>,
    /// When to check next for topics that match the pattern.
    next_pattern_refresh: Option<Instant>,
    /// The request for the cluster's topic names, while the pattern is being checked.
    pattern_refresh: Option<BackgroundRequest<Result<Vec<Arc<str>>>>>,
    partitions: BTreeMap<TopicPartition, AssignedPartition>,
    /// The lookup of the partitions that are marked with `awaits_lookup`.
    position_lookup: Option<BackgroundRequest<ResolvedPositions>>,
    /// The search for the partition in which a fetch has failed. No fetch is restarted until it ends.
    fetch_failure_search: Option<BackgroundRequest<FetchFailureCause>>,
    /// The positions that were committed automatically for the pending revocation.
    committed_for_revocation: Option<Vec<(TopicPartition, FetchPosition)>>,
    /// An event from the Kafka client library that has not been handled yet. Either it arrived after records that had
    /// to be returned first, or it must wait for in-flight commits.
    pending_event: Option<ClientEvent>,
    /// Whether the assignment must be passed to the Kafka client library even if no fetch position has changed. After a
    /// rebalance, the group waits for that call as its acknowledgement.
    must_pass_assignment_to_transport: bool,
    /// Partitions that were paused when they were revoked. They stay paused if the same rebalance assigns them again.
    paused: BTreeSet<TopicPartition>,
    /// Incremented whenever the group assigns or revokes partitions.
    generation: Arc<AtomicU64>,
    waiter: Arc<Waiter>,
    /// The timer that wakes an async poll at its next deadline.
    async_poll_timer: Option<Arc<DeadlineRegistration>>,
    /// The first error that a poll postponed because it had records to return. Later polls run into the others again.
    deferred_error: Option<Error>,
    /// Fails all further polls and commits.
    fatal_error: Option<Error>,
    auto_commit: AutoCommit,
    commits: PendingCommits,
    /// The result of the last commit that was sent.
    last_commit_result: Option<Arc<OneShot<Result<()>>>>,
    /// The time at which a pending rebalance stops waiting for in-flight offset commits.
    commit_wait_deadline: Option<Instant>,
    /// The pending result of the last automatic commit. It is cleared once the consumer has checked that result.
    last_auto_commit_result: Option<Arc<OneShot<Result<()>>>>,
    callbacks: ConsumerCallbacks,
    is_closing: Arc<AtomicBool>,
    closed: bool,
    /// Whether `close_async` has made the final automatic commit, successfully or not.
    has_tried_final_commit: bool,
    counters: ConsumerCounters,
}

/// The state of an assigned partition.
#[derive(Clone, Copy, Debug, Default)]
struct AssignedPartition {
    position: FetchPosition,
    /// Whether the client library is fetching from the current position.
    is_fetching: bool,
    /// Whether the running position lookup is for the current position. A seek clears this, so that the outdated
    /// response is ignored.
    awaits_lookup: bool,
    is_paused: bool,
    records_consumed: u64,
}

/// The position of a partition, or how to find it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FetchPosition {
    /// Use the committed offset, or the reset policy if there is none.
    #[default]
    Unknown,
    Reset(AutoOffsetReset),
    At(Offset),
}

impl AssignedPartition {
    fn move_to(&mut self, position: FetchPosition) {
        (self.position, self.is_fetching, self.awaits_lookup) = (position, false, false);
    }

    fn offset(&self) -> Option<Offset> {
        match self.position {
            FetchPosition::At(offset) => Some(offset),
            _ => None,
        }
    }
}

/// Pairs a partition with its position, if that is resolved.
fn with_offset((name, state): (&TopicPartition, &AssignedPartition)) -> Option<(TopicPartition, Offset)> {
    Some((name.clone(), state.offset()?))
}

impl fmt::Debug for ClusterConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Consumer");
        debug.field("config", &self.config).field("topics", &self.topics).field("assignment", &self.assignment());
        debug.finish_non_exhaustive()
    }
}

impl Consumer {
    /// Creates a consumer that reads through `reader`, which wakes `waiter` when records or events arrive. `config`
    /// must already be validated.
    pub(crate) fn for_cluster(config: ConsumerConfig, reader: Arc<dyn ConsumerTransport>, waiter: Arc<Waiter>) -> Self {
        Consumer::new(ConsumerBackend::Cluster(Box::new(ClusterConsumer::new(config, reader, waiter))))
    }
}

impl ClusterConsumer {
    fn new(config: ConsumerConfig, transport: Arc<dyn ConsumerTransport>, waiter: Arc<Waiter>) -> Self {
        ClusterConsumer {
            transport,
            mode: SubscriptionMode::None,
            topics: Vec::new(),
            next_pattern_refresh: None,
            pattern_refresh: None,
            partitions: BTreeMap::new(),
            position_lookup: None,
            fetch_failure_search: None,
            committed_for_revocation: None,
            pending_event: None,
            must_pass_assignment_to_transport: false,
            paused: BTreeSet::new(),
            generation: Arc::default(),
            waiter,
            async_poll_timer: None,
            deferred_error: None,
            fatal_error: None,
            auto_commit: AutoCommit::new(config.auto_commit_interval_if_enabled(), OFFSETS_RETENTION, now()),
            commits: PendingCommits::default(),
            last_commit_result: None,
            commit_wait_deadline: None,
            last_auto_commit_result: None,
            callbacks: ConsumerCallbacks::new(&config),
            is_closing: Arc::default(),
            closed: false,
            has_tried_final_commit: false,
            counters: ConsumerCounters::default(),
            config,
        }
    }

    pub(super) fn group(&self) -> Result<&str> {
        self.config.get_group_id().ok_or_else(|| Error::new(ErrorKind::InvalidGroupId))
    }

    pub(super) fn schemas(&self) -> Arc<dyn Schemas> {
        self.transport.schemas()
    }

    pub(super) fn subscribe(&mut self, topics: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        self.set_subscription(SubscriptionMode::Topics, topics, listener)
    }

    pub(super) fn subscribe_pattern(
        &mut self,
        pattern: TopicPattern,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        let topics = self.matching_topics(&pattern, self.transport.topic_names()?);
        self.pattern_refresh = None;
        self.set_subscription(SubscriptionMode::Pattern(pattern), topics, listener)?;
        self.next_pattern_refresh = Some(now() + PATTERN_REFRESH_INTERVAL);
        Ok(())
    }

    pub(super) fn subscribe_group_pattern(&mut self, _: &str, _: Box<dyn RebalanceListener>) -> Result<()> {
        Err(Error::illegal_state("subscribe_group_pattern is not supported on a Kafka cluster: use subscribe_pattern"))
    }

    fn matching_topics(&self, pattern: &TopicPattern, mut topics: Vec<Arc<str>>) -> Vec<Arc<str>> {
        let exclude_internal = self.config.get_exclude_internal_topics();
        topics.retain(|name| !(exclude_internal && is_internal(name)) && pattern.matches(name));
        topics.shared_sort();
        topics
    }

    fn set_subscription(
        &mut self,
        mode: SubscriptionMode,
        topics: Vec<Arc<str>>,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        self.check_open()?;
        self.group()?;
        self.mode.check_can_change_to(&mode)?;
        if !topics.is_empty() {
            self.acknowledge_pending_assignment()?;
            self.transport.subscribe(&topics)?;
        }
        (self.mode, self.topics, self.callbacks.listener) = (mode, topics, Some(listener));
        if self.topics.is_empty() { self.leave_group() } else { Ok(()) }
    }

    /// Revokes all partitions and leaves the group. This is used when a subscribed pattern matches no topic, because
    /// the Kafka client library rejects a subscription without topics.
    fn leave_group(&mut self) -> Result<()> {
        if !self.partitions.is_empty()
            && self.auto_commit.is_enabled()
            && let Err(error) = self.commit_uninterruptibly()
        {
            tracing::warn!("the automatic commit before leaving the group failed: {error}");
        }
        let notified = if self.partitions.is_empty() { Ok(()) } else { self.revoke(&self.assignment(), false) };
        self.await_commits_and_bump_generation(REBALANCE_COMMIT_WAIT_MAX);
        self.paused.clear();
        (self.pending_event, self.must_pass_assignment_to_transport) = (None, false);
        self.transport.unsubscribe().and(notified)
    }

    /// Updates a pattern subscription with created and deleted topics, if a check is due.
    fn refresh_pattern(&mut self) -> Result<()> {
        let SubscriptionMode::Pattern(pattern) = &self.mode else { return Ok(()) };
        if self.pattern_refresh.is_none() && self.next_pattern_refresh.is_some_and(|due| due <= now()) {
            self.pattern_refresh = Some(self.request_in_background(|transport| transport.topic_names()));
        }
        if self.must_pass_assignment_to_transport {
            return Ok(()); // the subscription must not change before the assignment is acknowledged
        }
        let Some(found) = take_response(&mut self.pattern_refresh) else { return Ok(()) };
        self.next_pattern_refresh = Some(now() + PATTERN_REFRESH_INTERVAL);
        let Some(names) = ignore_retriable(found)? else { return Ok(()) };
        let topics = self.matching_topics(pattern, names);
        if topics != self.topics {
            if topics.is_empty() {
                self.topics.clear();
                return self.leave_group();
            }
            self.transport.subscribe(&topics)?;
            self.topics = topics;
        }
        Ok(())
    }

    pub(super) fn assign(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.check_open()?;
        self.mode.check_can_change_to(&SubscriptionMode::Assigned)?;
        if partitions.is_empty() {
            return self.unsubscribe();
        }
        for partition in partitions {
            let count = self
                .transport
                .partition_count(partition.topic())?
                .ok_or_else(|| Error::unknown_topic(partition.topic()))?;
            if !(0..count).contains(&partition.partition()) {
                return Err(Error::unknown_partition(partition));
            }
        }
        if self.auto_commit.has_uncommitted_positions() && self.auto_commit.is_enabled() {
            self.start_auto_commit();
        }
        self.mode = SubscriptionMode::Assigned;
        let assigned =
            partitions.iter().map(|name| (name.clone(), self.partitions.get(name).copied().unwrap_or_default()));
        self.partitions = assigned.collect();
        self.must_pass_assignment_to_transport = true;
        Ok(())
    }

    pub(super) fn assignment(&self) -> Vec<TopicPartition> {
        self.partitions.keys().cloned().collect()
    }

    pub(super) fn unsubscribe(&mut self) -> Result<()> {
        let notified = self.clear_subscription(REBALANCE_COMMIT_WAIT_MAX);
        notified.and(self.transport.unsubscribe())
    }

    /// Notifies the listener, and clears the subscription and the assignment. Waits up to `commit_timeout` for in-flight commits.
    fn clear_subscription(&mut self, commit_timeout: Duration) -> Result<()> {
        let mut notified = Ok(());
        if self.mode.is_group_managed() && !self.partitions.is_empty() {
            notified = self.call_listener(ListenerEvent::Revoked, &self.assignment());
        }
        self.partitions.clear();
        self.paused.clear();
        self.await_commits_and_bump_generation(commit_timeout);
        self.last_auto_commit_result = None;
        (self.pattern_refresh, self.position_lookup, self.fetch_failure_search) = (None, None, None);
        (self.mode, self.pending_event, self.must_pass_assignment_to_transport, self.callbacks.listener) =
            (SubscriptionMode::None, None, false, None);
        self.topics.clear();
        self.deferred_error.take();
        self.auto_commit.on_commit_result(false);
        notified
    }

    pub(super) fn enforce_rebalance(&mut self, reason: &str) -> Result<()> {
        self.check_open()?;
        if !self.mode.is_group_managed() {
            return Err(Error::illegal_state("cannot enforce a rebalance: the consumer has not subscribed"));
        }
        tracing::warn!(reason, "enforce_rebalance has no effect on a Kafka cluster");
        Ok(())
    }

    pub(super) fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout);
        loop {
            if let Some(polled) = self.poll_step(deadline) {
                return polled;
            }
            self.waiter.wait_until(Some(self.next_wakeup(deadline)));
        }
    }

    pub(super) async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout);
        poll_fn(|context| self.poll_step_async(context, deadline)).await
    }

    #[cfg(feature = "async")]
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecords>>> {
        loop {
            if self.transport.check_open().is_err() {
                return Poll::Ready(None);
            }
            match self.poll_step_async(context, None) {
                Poll::Ready(Ok(records)) if records.is_empty() => {}
                polled => return polled.map(Some),
            }
        }
    }

    fn begin_poll(&mut self, timeout: Duration) -> Option<Instant> {
        let now = now();
        self.counters.record_poll_start(now);
        now.checked_add(timeout)
    }

    fn next_wakeup(&self, deadline: Option<Instant>) -> Instant {
        let deadlines = [
            deadline,
            self.auto_commit.next_commit_deadline().filter(|_| self.auto_commit.has_uncommitted_positions()),
        ];
        deadlines.into_iter().flatten().fold(now() + CLIENT_POLL_INTERVAL, Instant::min)
    }

    fn poll_step_async(&mut self, context: &Context<'_>, deadline: Option<Instant>) -> Poll<Result<ConsumerRecords>> {
        loop {
            while self.waiter.poll(context.waker()) {} // clear earlier wake-ups, which this attempt covers
            if let Some(polled) = self.poll_step(deadline) {
                self.async_poll_timer = None;
                return Poll::Ready(polled);
            }
            self.async_poll_timer = Some(self.transport.deadlines().add(self.next_wakeup(deadline), &self.waiter));
            if !self.waiter.poll(context.waker()) {
                return Poll::Pending;
            }
        }
    }

    /// Makes one poll attempt. Returns `None` if there are no records yet and `deadline` has not passed.
    fn poll_step(&mut self, deadline: Option<Instant>) -> Option<Result<ConsumerRecords>> {
        let polled = match self.try_poll() {
            Ok(records) if !records.has_advanced_any_position() && deadline.is_none_or(|deadline| now() < deadline) => {
                return None;
            }
            polled => polled,
        };
        self.counters.record_poll_end(now(), polled.as_ref().map_or(0, ConsumerRecords::len));
        Some(polled)
    }

    fn try_poll(&mut self) -> Result<ConsumerRecords> {
        self.check_open()?;
        self.mode.check_subscribed_or_assigned()?;
        self.check_wakeup()?;
        self.fatal_error.clone().map_or(Ok(()), Err)?;
        self.run_completed_commit_callbacks();
        self.mode.check_subscribed_or_assigned()?; // a commit callback may have unsubscribed
        self.refresh_pattern()?;
        self.auto_commit_if_due();
        if let Some(error) = self.deferred_error.take() {
            return Err(error);
        }
        loop {
            let records = self.take_records()?;
            if records.has_advanced_any_position() {
                self.auto_commit.mark_position_changed();
                return Ok(self.callbacks.interceptors.on_consume(records));
            }
            match self.pending_event.take() {
                None | Some(ClientEvent::Nothing | ClientEvent::Record) => {
                    return self.deferred_error.take().map_or(Ok(records), Err);
                }
                Some(ClientEvent::Failed(error)) => return Err(error),
                Some(ClientEvent::Unreadable(error)) => self.search_unreadable_batch(error),
                Some(ClientEvent::Fatal(error)) => {
                    self.fatal_error = Some(error.clone());
                    return Err(error);
                }
                Some(ClientEvent::OutOfRange) => self.search_out_of_range_positions(),
                Some(ClientEvent::Assigned(_) | ClientEvent::Revoked(..))
                    if matches!(self.mode, SubscriptionMode::Assigned) =>
                {
                    self.must_pass_assignment_to_transport = true; // a stale group event, whose handling stopped all fetches
                }
                Some(event @ ClientEvent::Revoked(_, false)) if self.must_commit_for_revocation() => {
                    self.pending_event = Some(event);
                    self.committed_for_revocation = Some(self.positions());
                    self.start_auto_commit();
                }
                Some(event) if self.must_await_commits_before(&event) && self.must_keep_waiting_for_commits() => {
                    self.pending_event = Some(event);
                    return Ok(records);
                }
                Some(ClientEvent::Released(partitions)) => self.release_revoked_partitions(&partitions)?,
                Some(ClientEvent::Assigned(partitions)) => self.on_assigned(&partitions)?,
                Some(ClientEvent::Revoked(partitions, is_lost)) => self.on_revoked(partitions, is_lost)?,
            }
        }
    }

    /// Takes up to `max.poll.records` records from the Kafka client library. If the library returns an event instead of
    /// a record, the event is stored in `pending_event` and handled later.
    fn take_records(&mut self) -> Result<ConsumerRecords> {
        if self.pending_event.is_none() {
            self.pending_event = self.transport.pending_rebalance();
        }
        if self.pending_event.is_some() {
            return Ok(ConsumerRecords::default());
        }
        self.update_fetch_positions()?;
        let mut parts = PolledRecordCollector {
            partitions: &mut self.partitions,
            records_by_partition: Vec::new(),
            unreadable_record_error: None,
        };
        let mut bytes = 0;
        let bytes_max = self.config.get_fetch_max_bytes().clamp(1, POLL_BYTES_MAX);
        let mut left = self.config.get_max_poll_records();
        while 0 < left && bytes < bytes_max && parts.unreadable_record_error.is_none() {
            let taken = self.transport.poll_record_or_event(&mut |record| {
                bytes += record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
                parts.push(&record);
            });
            match taken {
                ClientEvent::Record => left -= 1,
                ClientEvent::Nothing => break,
                other => {
                    self.pending_event = Some(other);
                    break;
                }
            }
        }
        self.counters.record_fetch(bytes);
        if let Some(error) = parts.unreadable_record_error {
            self.deferred_error.get_or_insert(error);
        }
        let mut records = ConsumerRecords::default();
        for part in parts.records_by_partition {
            let partition = part.partition().clone();
            let finished = part.finish().map_err(|error| Error::storage(error.to_string()).in_partition(&partition))?;
            records.push(finished, PartitionRecordsMetadata::default());
        }
        Ok(records)
    }

    /// Returns whether in-flight commits must complete before `event` is handled.
    fn must_await_commits_before(&self, event: &ClientEvent) -> bool {
        match event {
            ClientEvent::Assigned(_) => !self.partitions.is_empty(),
            ClientEvent::Revoked(_, is_lost) => !is_lost && self.auto_commit.is_enabled(), // the listener sees the automatic commit
            ClientEvent::Released(_) => true,
            _ => false,
        }
    }

    /// Returns whether the automatic commit that precedes a revocation has yet to be sent. It is sent again if the
    /// application seeks while the revocation waits for it.
    fn must_commit_for_revocation(&self) -> bool {
        self.auto_commit.is_enabled() && self.committed_for_revocation != Some(self.positions())
    }

    fn positions(&self) -> Vec<(TopicPartition, FetchPosition)> {
        self.partitions.iter().map(|(name, state)| (name.clone(), state.position)).collect()
    }

    fn on_assigned(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.counters.group.begin_rebalance(now());
        self.committed_for_revocation = None;
        self.await_commits_and_bump_generation(Duration::ZERO);
        for name in partitions {
            let is_paused = self.paused.remove(name);
            self.partitions.insert(name.clone(), AssignedPartition { is_paused, ..AssignedPartition::default() });
        }
        self.paused.clear();
        self.must_pass_assignment_to_transport = true;
        self.auto_commit.restart_interval(now());
        let notified = self.call_listener(ListenerEvent::Assigned, partitions);
        self.counters.group.end_rebalance(now());
        notified
    }

    fn on_revoked(&mut self, partitions: Vec<TopicPartition>, is_lost: bool) -> Result<()> {
        self.committed_for_revocation = None;
        let notified = self.revoke(&partitions, is_lost);
        if !is_lost && self.must_keep_waiting_for_commits() {
            self.pending_event = Some(ClientEvent::Released(partitions));
            return notified;
        }
        self.release_revoked_partitions(&partitions).and(notified)
    }

    /// Tells the group that the revoked partitions can be reassigned.
    fn release_revoked_partitions(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.await_commits_and_bump_generation(Duration::ZERO);
        self.transport.acknowledge_revocation(partitions)
    }

    /// Removes `partitions` from the assignment and notifies the rebalance listener.
    fn revoke(&mut self, partitions: &[TopicPartition], is_lost: bool) -> Result<()> {
        self.counters.group.begin_rebalance(now());
        if is_lost {
            self.partitions.retain(|name, _| !partitions.contains(name));
            self.call_listener(ListenerEvent::Lost, partitions)
        } else {
            let notified = self.call_listener(ListenerEvent::Revoked, partitions);
            let is_paused = |name: &&TopicPartition| self.partitions.get(*name).is_some_and(|state| state.is_paused);
            self.paused = partitions.iter().filter(is_paused).cloned().collect();
            self.partitions.retain(|name, _| !partitions.contains(name));
            notified
        }
    }

    pub(super) fn config_mut(&mut self) -> &mut ConsumerConfig {
        &mut self.config
    }

    pub(super) fn defer_error(&mut self, error: Error) {
        self.deferred_error.get_or_insert(error);
    }

    pub(super) fn waker(&self) -> Waker {
        Waker::new(&self.waiter)
    }

    fn check_wakeup(&self) -> Result<()> {
        let is_woken = !self.is_closing.load(Ordering::Acquire) && self.waiter.take_interruption();
        if is_woken { Err(Error::new(ErrorKind::Wakeup)) } else { Ok(()) }
    }

    fn check_open(&self) -> Result<()> {
        self.transport.check_open()
    }

    pub(super) async fn close_async(mut self: Box<Self>) -> Result<()> {
        self.is_closing.store(true, Ordering::Release);
        let mut committed = Ok(());
        if self.auto_commit.is_enabled() {
            committed = self.commit_async().await;
            self.has_tried_final_commit = true; // `close_now` would block on a second attempt
        }
        if let Some(commit) = self.commits.newest_incomplete().map(Arc::clone) {
            let _ = CommitAck::new(commit).await; // each commit reports its own result
        }
        let closed = self.close_now(CloseOptions::new());
        let transport = Arc::clone(&self.transport);
        drop(self);
        CompletionFuture::new(transport.drop_in_background()).await;
        committed.and(closed)
    }

    pub(super) fn close_now(&mut self, options: CloseOptions) -> Result<()> {
        self.is_closing.store(true, Ordering::Release);
        if std::mem::replace(&mut self.closed, true) {
            return Ok(());
        }
        let committed = if self.auto_commit.is_enabled() && !self.has_tried_final_commit {
            let consumed = self.consumed_offsets();
            self.commit_and_wait(&consumed, options.timeout.max(CLOSE_ON_DROP_TIMEOUT), false)
        } else {
            Ok(())
        };
        if !options.timeout.is_zero() {
            self.await_commits();
        } else if let Some(last) = &self.last_commit_result {
            last.wait_timeout(CLOSE_ON_DROP_TIMEOUT); // commits complete in order
        }
        self.run_completed_commit_callbacks();
        let left = self.clear_subscription(options.timeout.min(REBALANCE_COMMIT_WAIT_MAX));
        self.run_completed_commit_callbacks(); // commits that the listener made
        self.transport.shut_down();
        self.callbacks.interceptors.close();
        committed.and(left)
    }
}

impl ApplicationCallbackRunner for ClusterConsumer {
    fn with_consumer<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T> {
        let nothing = ConsumerConfig::new().enable_auto_commit(false);
        let mut vacant = ClusterConsumer::new(nothing, Arc::clone(&self.transport), Arc::default());
        vacant.closed = true;
        let mut consumer = Consumer::new(ConsumerBackend::Cluster(Box::new(std::mem::replace(self, vacant))));
        let outcome = catch_unwind(AssertUnwindSafe(|| call(&mut consumer)));
        if let ConsumerBackend::Cluster(mut own) = consumer.backend {
            std::mem::swap(self, &mut own);
        }
        outcome
    }

    fn callbacks(&mut self) -> &mut ConsumerCallbacks {
        &mut self.callbacks
    }

    fn pending_commits(&mut self) -> &mut PendingCommits {
        &mut self.commits
    }
}

impl Drop for ClusterConsumer {
    /// A panicking thread does not commit, because it may not have processed its records. It does not call the listener
    /// either.
    fn drop(&mut self) {
        if thread::panicking() && !self.closed {
            self.is_closing.store(true, Ordering::Release);
            self.transport.shut_down();
        } else if let Err(error) = self.close_now(CloseOptions::new().timeout(Duration::ZERO)) {
            tracing::warn!("closing a dropped consumer failed: {error}");
        }
    }
}

/// Collects the records of one poll by partition.
struct PolledRecordCollector<'a> {
    partitions: &'a mut BTreeMap<TopicPartition, AssignedPartition>,
    records_by_partition: Vec<ReceivedRecordsBuilder>,
    /// The error for a record that cannot be decoded. Every poll returns this error until the application seeks past
    /// the record.
    unreadable_record_error: Option<Error>,
}

impl PolledRecordCollector<'_> {
    /// Adds a record to the poll's result. The record is dropped if its partition is unassigned or paused, or if it was
    /// fetched before the partition's position changed.
    fn push(&mut self, record: &ReceivedRecord<'_>) {
        let is_same = |name: &TopicPartition| name.partition() == record.partition && name.topic() == record.topic;
        let found = self
            .records_by_partition
            .iter()
            .rposition(|part| is_same(part.partition()) && part.can_append_offset(record.offset));
        let name = match found.and_then(|number| self.records_by_partition.get(number)) {
            Some(part) => part.partition().clone(),
            None => TopicPartition::new(record.topic, record.partition),
        };
        let Some(state) = self.partitions.get_mut(&name).filter(|state| !state.is_paused && state.is_fetching) else {
            return;
        };
        if state.offset().is_some_and(|offset| record.offset < offset) {
            return;
        }
        let Some(headers) = &record.headers else {
            state.is_fetching = false;
            state.position = FetchPosition::At(record.offset);
            let reason = "a header name is not valid UTF-8".to_owned();
            let kind = ErrorKind::CorruptRecord { offset: record.offset, reason };
            self.unreadable_record_error = Some(Error::new(kind).in_partition(&name));
            return;
        };
        state.position = FetchPosition::At(record.offset + 1);
        state.records_consumed += 1;
        let number = found.unwrap_or_else(|| {
            self.records_by_partition.push(ReceivedRecordsBuilder::new(name, record.offset));
            self.records_by_partition.len() - 1
        });
        if let Some(part) = self.records_by_partition.get_mut(number) {
            part.push(record.offset, record.timestamp, record.key, record.value, headers);
        }
    }
}

/// Logs a retriable cluster error and turns it into `Ok(None)`, so that the caller tries again later.
fn ignore_retriable<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(result) => Ok(Some(result)),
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
