//! The poll loop of the local consumer, blocking and async.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::LocalConsumer;
use crate::consumer::local::fetcher::{FetchBelowMinBytes, FetchCollector};
use crate::consumer::local::positions::PENDING_TXN_OFFSETS_RECHECK_INTERVAL;
use crate::consumer::local::waiting::PollWakeups;
#[cfg(feature = "simulation")]
use crate::consumer::mock_script::MockScript;
use crate::consumer::notify::ApplicationCallbackRunner;
use crate::consumer::records::ConsumerRecords;
use crate::error::{Error, ErrorKind, Result};
#[cfg(feature = "simulation")]
use crate::sync::Arc;
use crate::wait::Waker;

/// The result of one poll attempt.
enum PollStep {
    /// The records to return. The set can be empty if the poll advanced a position without finding any record.
    Records(ConsumerRecords),
    /// Too little data is available, so the poll has to wait.
    Insufficient(FetchBelowMinBytes),
    /// Nothing was returned, but another attempt should follow without waiting.
    Retry,
}

impl LocalConsumer {
    pub(crate) fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout)?;
        loop {
            if let Some(polled) = self.advance_poll(deadline) {
                return polled;
            }
            self.poll_wait.block();
        }
    }

    pub(crate) async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout)?;
        self.poll_wait.clear_wakeups(); // a cancelled poll may have left its watch
        poll_fn(|context| self.advance_poll_async(context, deadline)).await
    }

    #[cfg(feature = "async")]
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecords>>> {
        loop {
            if self.context.engine.check_open().is_err() {
                return Poll::Ready(None);
            }
            if !self.poll_wait.is_waiting()
                && let Err(error) = self.begin_poll(Duration::MAX)
            {
                return Poll::Ready(Some(Err(error)));
            }
            match self.advance_poll_async(context, None) {
                Poll::Ready(Ok(records)) if records.is_empty() => {} // it only skipped transaction markers
                polled => return polled.map(Some),
            }
        }
    }

    /// Starts a poll, and returns its deadline, or `None` if it has none.
    fn begin_poll(&mut self, timeout: Duration) -> Result<Option<Instant>> {
        #[cfg(feature = "simulation")]
        let timeout = self.poll_wait.begin_mock_poll(timeout)?;
        self.poll_wait.reset();
        let now = self.context.now();
        self.counters.record_poll_start(now);
        Ok(now.checked_add(timeout))
    }

    /// Advances an async poll if it has been woken, and otherwise registers the task for the next wake-up.
    fn advance_poll_async(
        &mut self,
        context: &mut Context<'_>,
        deadline: Option<Instant>,
    ) -> Poll<Result<ConsumerRecords>> {
        loop {
            ready!(self.poll_wait.poll_deferred_steps(context))?;
            if self.poll_wait.must_async_poll_keep_waiting(context) {
                return Poll::Pending;
            }
            if let Some(polled) = self.advance_poll(deadline) {
                return Poll::Ready(polled);
            }
            self.poll_wait.schedule_deadline();
        }
    }

    /// Continues a poll without blocking, and returns its result. Returns `None` if the poll must wait. The consumer's
    /// waiter is then registered to be woken when the poll can continue, or the poll has deferred steps to await.
    fn advance_poll(&mut self, deadline: Option<Instant>) -> Option<Result<ConsumerRecords>> {
        self.poll_wait.clear_wakeups();
        let polled = loop {
            let step = match self.try_poll() {
                Ok(PollStep::Records(records)) => break Ok(records),
                Ok(step) => step,
                Err(error) => break Err(error),
            };
            // Ignore the deadline while another thread syncs for this poll. The first poll must join the group however
            // short its timeout is, because joining determines the start offset for `auto.offset.reset=latest`.
            if self.poll_wait.has_deferred_steps() {
                return None;
            }
            if deadline.is_some_and(|deadline| deadline <= self.context.now()) {
                break Ok(ConsumerRecords::default());
            }
            if let PollStep::Insufficient(insufficient) = step {
                let watch = self.register_poll_wakeups(&insufficient, deadline);
                #[cfg(feature = "simulation")]
                if deadline.is_some() && self.poll_wait.simulate_wait_if_mocked(watch.deadline) {
                    continue;
                }
                self.poll_wait.set_wakeups(watch);
                return None;
            }
        };
        self.counters.record_poll_end(self.context.now(), polled.as_ref().map_or(0, ConsumerRecords::len));
        Some(polled)
    }

    /// Makes one poll attempt without waiting. After the attempt has advanced a position, it must return the records
    /// and not an error, or the application would never see them. So an error that is found at that point is stored and
    /// returned by the next attempt.
    fn try_poll(&mut self) -> Result<PollStep> {
        self.context.engine.check_open()?;
        self.subscription.mode().check_subscribed_or_assigned()?;
        self.check_wakeup()?;
        self.membership.check_not_fenced()?;
        self.run_completed_commit_callbacks();
        self.update_membership()?;
        self.subscription.mode().check_subscribed_or_assigned()?; // a commit callback may have unsubscribed
        if self.poll_wait.has_deferred_steps() {
            return Ok(PollStep::Retry);
        }
        self.auto_commit_if_due();
        if let Some(error) = self.fetcher.take_error_if_assigned(&self.positions) {
            return Err(error);
        }
        if self.positions.has_unresolved_position() {
            self.resolve_positions();
        }
        if self.positions.has_unannounced_positions() {
            self.poll_wait.defer_steps_if_async(&self.context.engine.offload, |_| {
                self.positions.announce_positions(&self.context);
            });
            if self.poll_wait.has_deferred_steps() {
                return Ok(PollStep::Retry);
            }
        }
        let is_wait_over = self.fetcher.is_fetch_wait_over(self.context.now());
        let step = match self.take_records(is_wait_over) {
            Ok(records) => {
                self.fetcher.stop_fetch_wait_timer();
                if records.has_advanced_any_position() {
                    self.commits.auto_commit.mark_position_changed();
                    return Ok(PollStep::Records(self.callbacks.interceptors.on_consume(records)));
                }
                PollStep::Retry
            }
            Err(insufficient) => PollStep::Insufficient(insufficient),
        };
        if let Some(error) = self.fetcher.take_error() {
            return Err(error);
        }
        if let PollStep::Insufficient(_) = step {
            // Start the `fetch.max.wait.ms` timer here and not when blocking, so that it also runs for polls with a
            // zero timeout.
            self.fetcher.update_fetch_wait_timer(&self.context, is_wait_over);
        }
        Ok(step)
    }

    /// Resolves all unknown positions. The first failure is deferred, for a poll to return.
    fn resolve_positions(&mut self) {
        let resolved = self.poll_wait.defer_steps_if_async(&self.context.engine.offload, |_| {
            self.positions.resolve_all(&self.context, &self.subscription)
        });
        if resolved.any_position_changed {
            self.commits.auto_commit.mark_position_changed();
        }
        if resolved.has_newly_created_partition {
            self.commits.auto_commit.set_next_commit_at(self.context.now()); // commit now: a reopened broker would not know that they were new partitions
        }
        if let Some(error) = resolved.failure {
            self.fetcher.defer_error(error);
        }
    }

    /// Takes up to `max.poll.records` records, fetching first if none are buffered. Returns `Err` if the fetch found
    /// too few bytes, so that the poll has to wait for more.
    fn take_records(&mut self, is_wait_over: bool) -> std::result::Result<ConsumerRecords, FetchBelowMinBytes> {
        let (config, partitions) = (&self.context.config, &mut self.positions.partitions);
        if FetchCollector::needs_fetch(partitions) {
            let is_by_group = self.subscription.is_group_managed();
            let bytes = self.fetcher.fetch(config, partitions, self.poll_wait.waiter(), is_by_group, is_wait_over)?;
            self.counters.record_fetch(bytes);
        }
        Ok(self.fetcher.drain(config, partitions))
    }

    /// Registers the wake-up sources for a poll that has to wait. The poll is woken by new data, at `deadline`, when
    /// `fetch.max.wait.ms` expires, when an automatic commit is due, and before `max.poll.interval.ms` expires. It is
    /// also woken periodically while a position depends on an offset commit in an open transaction.
    fn register_poll_wakeups(&self, insufficient: &FetchBelowMinBytes, deadline: Option<Instant>) -> PollWakeups {
        let context = &self.context;
        let keep_alive =
            self.membership.is_started().then(|| context.now() + context.config.get_max_poll_interval() / 2);
        let recheck_unstable =
            self.positions.needs_committed_offsets().then(|| context.now() + PENDING_TXN_OFFSETS_RECHECK_INTERVAL);
        let auto_commit = self.commits.auto_commit.next_commit_deadline();
        let deadlines = [deadline, self.fetcher.fetch_wait_deadline(), auto_commit, keep_alive, recheck_unstable];
        let until = deadlines.into_iter().flatten().min();
        PollWakeups::new(&context.engine, self.poll_wait.waiter(), &self.subscription, insufficient, until)
    }

    pub(crate) fn config_mut(&mut self) -> &mut crate::config::ConsumerConfig {
        &mut self.context.config
    }

    pub(crate) fn defer_error(&mut self, error: Error) {
        self.fetcher.defer_error(error);
    }

    pub(crate) fn waker(&self) -> Waker {
        Waker::new(self.poll_wait.waiter())
    }

    /// If the application has requested a wake-up, clears the request and fails with `Wakeup`. A closing consumer
    /// ignores such requests. Call this before changing any state, so that an interrupted call has no effect.
    pub(super) fn check_wakeup(&self) -> Result<()> {
        if !self.commits.is_closing() && self.poll_wait.waiter().take_interruption() {
            Err(Error::new(ErrorKind::Wakeup))
        } else {
            Ok(())
        }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn set_mock_script(&mut self, script: Arc<dyn MockScript>) {
        self.poll_wait.mock_script = Some(script);
    }
}
