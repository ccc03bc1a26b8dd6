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

use super::callbacks::Callbacks;
use super::commits::{Commits, Retries};
use super::context::Setup;
use super::fetcher::Fetcher;
use super::membership::Membership;
use super::positions::Positions;
use super::subscription::Subscription;
use super::waiting::Waiting;
use crate::broker::Engine;
use crate::client::TopicPattern;
use crate::config::{CloseOptions, ConsumerConfig, GroupMembershipOperation, GroupProtocol};
use crate::consumer::consumer::{Consumer, ConsumerBackend, understand};
use crate::consumer::interceptors::Interceptors;
use crate::consumer::metrics::{ConsumerMetrics, Counters};
use crate::consumer::mode::{Mode, exclusive_modes};
use crate::consumer::notify::Tells;
use crate::consumer::pending_commits::SentCommits;
use crate::consumer::rebalance::RebalanceListener;
use crate::error::{Error, Result};
use crate::serialization::Schemas;
use crate::sync::Arc;
use crate::types::TopicPartition;

/// A consumer that reads from a broker in this process.
pub(crate) struct LocalConsumer {
    setup: Setup,
    subscription: Subscription,
    positions: Positions,
    fetcher: Fetcher,
    membership: Membership,
    commits: Commits,
    callbacks: Callbacks,
    waiting: Waiting,
    counters: Counters,
    is_closed: bool,
}

/// Construction and accessors.
impl LocalConsumer {
    /// Creates a consumer. `config` must already be validated.
    pub(crate) fn new(engine: Arc<Engine>, config: ConsumerConfig) -> Self {
        LocalConsumer::with(Setup::new(engine, config))
    }

    fn with(setup: Setup) -> Self {
        LocalConsumer {
            subscription: Subscription::default(),
            positions: Positions::new(setup.config()),
            fetcher: Fetcher::default(),
            membership: Membership::default(),
            commits: Commits::new(&setup),
            callbacks: Callbacks::new(setup.config()),
            waiting: Waiting::default(),
            counters: Counters::default(),
            is_closed: false,
            setup,
        }
    }

    pub(crate) fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::clone(self.setup.engine()) as Arc<dyn Schemas>
    }

    pub(crate) fn group(&self) -> Result<&str> {
        self.setup.group()
    }

    pub(crate) fn assignment(&self) -> Vec<TopicPartition> {
        self.positions.names()
    }

    pub(crate) fn metrics(&self) -> ConsumerMetrics {
        let (now, partitions) = (self.setup.now(), self.positions.metrics());
        let (heartbeats, last_heartbeat) = self.membership.heartbeats();
        let group = self.counters.group.read(now, partitions.len(), heartbeats, last_heartbeat);
        self.counters.read(now, partitions, group)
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
            self.setup.engine().topics.tell_missing(&topics);
        }
        self.subscribe_by(Mode::Topics, topics, listener)
    }

    pub(crate) fn subscribe_pattern(
        &mut self,
        pattern: TopicPattern,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        self.subscribe_by(Mode::Pattern(pattern), Vec::new(), listener)
    }

    pub(crate) fn subscribe_group_pattern(
        &mut self,
        pattern: &str,
        listener: Box<dyn RebalanceListener>,
    ) -> Result<()> {
        if self.setup.config().get_group_protocol() == GroupProtocol::Classic {
            let reason = "subscribe_group_pattern requires group.protocol=consumer; with the classic protocol, use \
             subscribe_pattern";
            return Err(Error::illegal_state(reason));
        }
        understand(pattern)?;
        self.subscribe_by(Mode::GroupPattern(pattern.into()), Vec::new(), listener)
    }

    fn subscribe_by(&mut self, mode: Mode, topics: Vec<Arc<str>>, listener: Box<dyn RebalanceListener>) -> Result<()> {
        self.setup.engine().check_open()?;
        self.group()?;
        if self.setup.config().get_partition_assignment_strategy().is_empty() {
            return Err(Error::illegal_state("cannot subscribe: partition.assignment.strategy is empty"));
        }
        self.subscription.subscribe(mode, topics, self.setup.engine().topics.version())?;
        self.waiting.forget();
        self.callbacks.set_listener(listener);
        self.positions.drop_fetched();
        Ok(())
    }

    pub(crate) fn assign(&mut self, partitions: &[TopicPartition]) -> Result<()> {
        self.setup.engine().check_open()?;
        if self.subscription.is_by_group() {
            return Err(exclusive_modes());
        }
        if partitions.is_empty() {
            return self.unsubscribe();
        }
        let mut names = partitions.to_vec();
        names.sort();
        names.dedup();
        let found = names.iter().map(|name| self.setup.engine().topics.partition(name)).collect::<Result<_>>()?;
        self.commit_before_assign();
        self.waiting.forget();
        self.subscription.note_assigned();
        self.positions.set_partitions(found);
        self.notice_topics();
        Ok(())
    }

    /// Returns whether the broker's topic list has changed since the last call. If so, switches to the new partitions
    /// of recreated topics.
    fn notice_topics(&mut self) -> bool {
        let topics = &self.setup.engine().topics;
        let has_changed = self.subscription.note_version(topics.version()); // read first, so that no change is missed
        if has_changed {
            self.positions.renew(topics);
        }
        has_changed
    }
}

/// Unsubscribing and closing.
impl LocalConsumer {
    pub(crate) fn unsubscribe(&mut self) -> Result<()> {
        self.setup.engine().check_process()?;
        self.leave(GroupMembershipOperation::Default)
    }

    pub(crate) fn close_now(&mut self, options: CloseOptions) -> Result<()> {
        self.setup.engine().check_process()?;
        self.commits.begin_closing();
        if std::mem::replace(&mut self.is_closed, true) {
            return Ok(());
        }
        let committed = if options.timeout.is_zero() {
            self.commits.hurry(self.setup.now());
            self.auto_commit_if_due();
            self.tell_commits();
            Ok(())
        } else {
            let committed = self.commit_all(options.timeout);
            self.await_commits();
            committed
        };
        committed.and(self.finish(options.membership))
    }

    pub(crate) async fn close_async(&mut self) -> Result<()> {
        self.commits.begin_closing();
        let mut retries = Retries::new(&self.setup, CloseOptions::new().timeout);
        let committed = loop {
            let committed = match self.auto_commit_async() {
                Ok(Some(commit)) => commit.await,
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            match committed {
                Err(error) if retries.wait_as_task(self.setup.engine(), &error).await => {}
                committed => break committed,
            }
        };
        if let Some(commit) = self.commits.last() {
            let _ = commit.await; // each commit reports its own result
        }
        committed.and(self.finish(GroupMembershipOperation::Default))
    }

    /// Completes a close after the final commit: leaves the group, reports commit results and closes the interceptors.
    fn finish(&mut self, membership: GroupMembershipOperation) -> Result<()> {
        self.is_closed = true;
        self.tell_commits(); // while the partitions are still assigned
        let left = self.leave(membership);
        self.tell_commits(); // commits that the listener made
        self.commits.close();
        self.callbacks.close();
        left
    }

    fn leave(&mut self, operation: GroupMembershipOperation) -> Result<()> {
        self.waiting.forget();
        let told = self.tell_leaving();
        self.leave_group(operation);
        self.fetcher.take_failure();
        self.commits.note_committed(false);
        self.callbacks.take_listener();
        self.subscription = Subscription::default();
        if self.commits.is_closing() {
            self.positions = Positions::default(); // no need to remember former positions
        } else {
            self.positions.end();
        }
        told
    }

    fn leave_group(&mut self, operation: GroupMembershipOperation) {
        let stays = match operation {
            GroupMembershipOperation::Default => self.setup.config().get_group_instance_id().is_some(),
            operation => matches!(operation, GroupMembershipOperation::RemainInGroup),
        };
        self.membership.end(stays, &mut self.counters.group);
    }
}

impl Drop for LocalConsumer {
    /// Closes the consumer like [`close_with`](Consumer::close_with) with a zero timeout, and logs errors. A panicking
    /// thread does not commit, because it may not have processed its records, and does not call the listener. In a
    /// forked child process, it does nothing.
    fn drop(&mut self) {
        if self.setup.engine().check_process().is_err() {
            // Leak the member, the watch and the interceptors. They belong to the parent process, and dropping them
            // would act on its behalf.
            self.membership.forget();
            std::mem::forget(self.waiting.take());
            self.callbacks.abandon();
        } else if thread::panicking() {
            self.commits.begin_closing();
            self.leave_group(GroupMembershipOperation::Default);
        } else if let Err(error) = self.close_now(CloseOptions::new().timeout(Duration::ZERO)) {
            log_failure(&error);
        }
    }
}

impl Tells for LocalConsumer {
    fn lend<T>(&mut self, call: impl FnOnce(&mut Consumer) -> T) -> thread::Result<T> {
        let mut vacant = LocalConsumer::with(self.setup.vacant());
        vacant.is_closed = true;
        let mut consumer = Consumer { backend: ConsumerBackend::Local(std::mem::replace(self, vacant)) };
        let outcome = catch_unwind(AssertUnwindSafe(|| call(&mut consumer)));
        match consumer.backend {
            ConsumerBackend::Local(own) => *self = own,
            #[cfg(feature = "kafka")]
            ConsumerBackend::Cluster(_) => {} // the callback replaced the consumer
        }
        outcome
    }

    fn sent_commits(&mut self) -> &mut SentCommits {
        self.commits.sent()
    }

    fn is_telling(&mut self) -> &mut bool {
        self.callbacks.is_telling()
    }

    fn interceptors(&self) -> &Interceptors {
        self.callbacks.interceptors()
    }
}

impl fmt::Debug for LocalConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topics, assignment) = (self.subscription.topics(), self.assignment()); // a `Partition` would print the whole engine
        let mut debug = f.debug_struct("Consumer");
        debug.field("config", self.setup.config()).field("topics", &topics).field("assignment", &assignment);
        debug.finish_non_exhaustive()
    }
}

#[cold]
fn log_failure(error: &Error) {
    tracing::warn!("closing a dropped consumer failed: {error}");
}
