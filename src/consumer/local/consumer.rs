//! [`LocalConsumer`], which coordinates the components of its state. This file has creation, subscribing and closing,
//! and the submodules have the rest.

mod commit;
mod offsets;
mod poll;
mod rebalance;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Duration;

use super::commits::{CommitRetries, CommitState};
use super::context::ConsumerContext;
use super::fetcher::FetchCollector;
use super::membership::Membership;
use super::positions::Positions;
use super::subscription::Subscription;
use super::waiting::PollWaitState;
use crate::broker::Engine;
use crate::client_types::TopicPattern;
use crate::collections::SharedSort;
use crate::config::{CloseOptions, ConsumerConfig, GroupMembershipOperation, GroupProtocol};
use crate::consumer::consumer::{Consumer, ConsumerBackend, compile_pattern};
use crate::consumer::metrics::{ConsumerCounters, ConsumerMetrics};
use crate::consumer::mode::SubscriptionMode;
use crate::consumer::notify::{ApplicationCallbackRunner, ConsumerCallbacks};
use crate::consumer::pending_commits::PendingCommits;
use crate::consumer::rebalance::RebalanceListener;
use crate::error::{Error, Result};
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// A consumer that reads from a broker in this process.
pub(crate) struct LocalConsumer {
    context: ConsumerContext,
    subscription: Subscription,
    positions: Positions,
    fetcher: FetchCollector,
    membership: Membership,
    commits: CommitState,
    callbacks: ConsumerCallbacks,
    poll_wait: PollWaitState,
    counters: ConsumerCounters,
    is_closed: bool,
}

/// Construction and accessors.
impl LocalConsumer {
    /// Creates a consumer. `config` must already be validated.
    pub(crate) fn new(engine: Arc<Engine>, config: ConsumerConfig) -> Self {
        LocalConsumer::from_context(ConsumerContext::new(engine, config))
    }

    fn from_context(context: ConsumerContext) -> Self {
        LocalConsumer {
            subscription: Subscription::default(),
            positions: Positions::new(&context.config),
            fetcher: FetchCollector::default(),
            membership: Membership::default(),
            commits: CommitState::new(&context),
            callbacks: ConsumerCallbacks::new(&context.config),
            poll_wait: PollWaitState::default(),
            counters: ConsumerCounters::default(),
            is_closed: false,
            context,
        }
    }

    pub(crate) fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::clone(&self.context.engine) as Arc<dyn Schemas>
    }

    pub(crate) fn group(&self) -> Result<&str> {
        self.context.group()
    }

    pub(crate) fn assignment(&self) -> Vec<TopicPartition> {
        self.positions.topic_partitions()
    }

    pub(crate) fn metrics(&self) -> ConsumerMetrics {
        let (now, partitions) = (self.context.now(), self.positions.metrics());
        let (heartbeats, last_heartbeat) = self.membership.heartbeat_count_and_last_time();
        let group = self.counters.group.snapshot(now, partitions.len(), heartbeats, last_heartbeat);
        self.counters.snapshot(now, partitions, group)
    }

    #[cfg(test)]
    pub(super) fn positions(&self) -> &Positions {
        &self.positions
    }
}

/// Subscribing and assigning.
impl LocalConsumer {
    pub(crate) fn subscribe(&mut self, topics: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        if topics != self.subscription.topics() {
            self.context.engine.topics.warn_about_missing_topics(&topics);
        }
        self.set_subscription(SubscriptionMode::Topics, topics, listener)
    }

    pub(crate) fn subscribe_pattern(
        &mut self,
        pattern: TopicPattern,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        self.set_subscription(SubscriptionMode::Pattern(pattern), Vec::new(), listener)
    }

    pub(crate) fn subscribe_group_pattern(
        &mut self,
        pattern: &str,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        if self.context.config.get_group_protocol() == GroupProtocol::Classic {
            let reason = "subscribe_group_pattern requires group.protocol=consumer; with the classic protocol, use \
             subscribe_pattern";
            return Err(Error::illegal_state(reason));
        }
        compile_pattern(pattern)?;
        self.set_subscription(SubscriptionMode::GroupPattern(pattern.into()), Vec::new(), listener)
    }

    fn set_subscription(
        &mut self,
        mode: SubscriptionMode,
        topics: Vec<Arc<str>>,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        self.context.engine.check_open()?;
        self.group()?;
        if self.context.config.get_partition_assignment_strategy().is_empty() {
            return Err(Error::illegal_state("cannot subscribe: partition.assignment.strategy is empty"));
        }
        self.subscription.subscribe(mode, topics, self.context.engine.topics.topic_map_version())?;
        self.poll_wait.clear_wakeups();
        self.callbacks.listener = Some(listener);
        self.positions.discard_buffered_records();
        Ok(())
    }

    pub(crate) fn assign(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.context.engine.check_open()?;
        self.subscription.mode().check_can_change_to(&SubscriptionMode::Assigned)?;
        if partitions.is_empty() {
            return self.unsubscribe();
        }
        let mut names = partitions.to_vec();
        names.shared_sort();
        names.dedup();
        let found = names.iter().map(|name| self.context.engine.topics.partition(name)).collect::<Result<_>>()?;
        self.commit_before_assign();
        self.poll_wait.clear_wakeups();
        self.subscription.set_manual();
        self.positions.set_partitions(found);
        self.refresh_topics();
        Ok(())
    }

    /// Returns whether the broker's topic list has changed since the last call. If it has, each assigned partition
    /// whose topic was deleted and recreated is replaced by the new topic's partition.
    fn refresh_topics(&mut self) -> bool {
        let topics = &self.context.engine.topics;
        let has_changed = self.subscription.update_topic_list_version(topics.topic_map_version()); // read first, so that no change is missed
        if has_changed {
            self.positions.replace_partitions_of_recreated_topics(topics);
        }
        has_changed
    }
}

/// Unsubscribing and closing.
impl LocalConsumer {
    pub(crate) fn unsubscribe(&mut self) -> Result<()> {
        self.context.engine.check_not_forked()?;
        self.notify_listener_and_leave_group(GroupMembershipOperation::Default)
    }

    pub(crate) fn close_now(&mut self, options: CloseOptions) -> Result<()> {
        self.context.engine.check_not_forked()?;
        self.commits.begin_closing();
        if std::mem::replace(&mut self.is_closed, true) {
            return Ok(());
        }
        let committed = if options.timeout.is_zero() {
            self.commits.auto_commit.set_next_commit_at(self.context.now());
            self.auto_commit_if_due();
            self.run_completed_commit_callbacks();
            Ok(())
        } else {
            let committed = self.auto_commit_sync(options.timeout);
            self.await_commits();
            committed
        };
        committed.and(self.finish_close(options.membership))
    }

    pub(crate) async fn close_async(&mut self) -> Result<()> {
        self.commits.begin_closing();
        let mut retries = CommitRetries::new(&self.context, CloseOptions::new().timeout);
        let committed = loop {
            let committed = match self.auto_commit_async() {
                Ok(Some(commit)) => commit.await,
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            match committed {
                Err(error) if retries.wait_before_retry_async(&self.context.engine, &error).await => {}
                committed => break committed,
            }
        };
        if let Some(commit) = self.commits.newest_incomplete() {
            let _ = commit.await; // each commit reports its own result
        }
        committed.and(self.finish_close(GroupMembershipOperation::Default))
    }

    /// Completes a close after the final commit: leaves the group, reports commit results and closes the interceptors.
    fn finish_close(&mut self, membership: GroupMembershipOperation) -> Result<()> {
        self.is_closed = true;
        self.run_completed_commit_callbacks(); // while the partitions are still assigned
        let left = self.notify_listener_and_leave_group(membership);
        self.run_completed_commit_callbacks(); // commits that the listener made
        self.commits.close();
        self.callbacks.interceptors.close();
        left
    }

    fn notify_listener_and_leave_group(&mut self, operation: GroupMembershipOperation) -> Result<()> {
        self.poll_wait.clear_wakeups();
        let notified = self.notify_listener_before_leaving();
        self.leave_group(operation);
        self.fetcher.take_error();
        self.commits.auto_commit.on_commit_result(false);
        self.callbacks.listener = None;
        self.subscription = Subscription::default();
        if self.commits.is_closing() {
            self.positions = Positions::default(); // no need to remember former positions
        } else {
            self.positions.clear();
        }
        notified
    }

    fn leave_group(&mut self, operation: GroupMembershipOperation) {
        let remains_in_group = match operation {
            GroupMembershipOperation::Default => self.context.config.get_group_instance_id().is_some(),
            operation => matches!(operation, GroupMembershipOperation::RemainInGroup),
        };
        self.membership.leave(remains_in_group, &mut self.counters.group);
    }
}

impl Drop for LocalConsumer {
    /// Closes the consumer like [`close_with`](Consumer::close_with) with a zero timeout, and logs errors. A panicking
    /// thread does not commit, because it may not have processed its records, and does not call the listener. In a
    /// forked child process, it does nothing.
    fn drop(&mut self) {
        if self.context.engine.check_not_forked().is_err() {
            // In a forked child, leak the group membership, the wake-up registrations and the interceptors. They belong
            // to the parent process, and their destructors would act on its behalf.
            self.membership.leak_without_leaving_group();
            std::mem::forget(self.poll_wait.take_wakeups());
            self.callbacks.interceptors.leak_without_closing();
        } else if thread::panicking() {
            self.commits.begin_closing();
            self.leave_group(GroupMembershipOperation::Default);
        } else if let Err(error) = self.close_now(CloseOptions::new().timeout(Duration::ZERO)) {
            log_close_failure(&error);
        }
    }
}

impl ApplicationCallbackRunner for LocalConsumer {
    fn with_consumer<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T> {
        let mut placeholder = LocalConsumer::from_context(self.context.for_placeholder_consumer());
        placeholder.is_closed = true;
        let mut consumer = Consumer::new(ConsumerBackend::Local(std::mem::replace(self, placeholder)));
        let outcome = catch_unwind(AssertUnwindSafe(|| call(&mut consumer)));
        match consumer.backend {
            ConsumerBackend::Local(own) => *self = own,
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(_) => {} // the callback replaced the consumer
        }
        outcome
    }

    fn callbacks(&mut self) -> &mut ConsumerCallbacks {
        &mut self.callbacks
    }

    fn pending_commits(&mut self) -> &mut PendingCommits {
        &mut self.commits.sent
    }
}

impl fmt::Debug for LocalConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topics, assignment) = (self.subscription.topics(), self.assignment()); // a `Partition` would print the whole engine
        let mut debug = f.debug_struct("Consumer");
        debug.field("config", &self.context.config).field("topics", &topics).field("assignment", &assignment);
        debug.finish_non_exhaustive()
    }
}

#[cold]
fn log_close_failure(error: &Error) {
    tracing::warn!("closing a dropped consumer failed: {error}");
}
