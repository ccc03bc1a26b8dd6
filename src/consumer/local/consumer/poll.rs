//! The poll loop of the local consumer, blocking and async.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::LocalConsumer;
use crate::consumer::local::fetcher::{Fetcher, Short};
use crate::consumer::local::positions::UNSTABLE_PAUSE;
use crate::consumer::local::waiting::Watch;
#[cfg(feature = "simulation")]
use crate::consumer::mock_script::Script;
use crate::consumer::notify::Tells;
use crate::consumer::records::ConsumerRecords;
use crate::error::{Error, ErrorKind, Result};
#[cfg(feature = "simulation")]
use crate::sync::Arc;
use crate::wait::Waker;

/// The result of one poll attempt.
enum Look {
    /// Records to return. There may be none if only a position has advanced.
    Records(ConsumerRecords),
    /// Too little data is available, so the poll has to wait.
    Short(Short),
    /// Nothing was returned, but another attempt should follow without waiting.
    Again,
}

impl LocalConsumer {
    pub(crate) fn poll(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout)?;
        loop {
            if let Some(polled) = self.go_on(deadline) {
                return polled;
            }
            self.waiting.block();
        }
    }

    pub(crate) async fn poll_async(&mut self, timeout: Duration) -> Result<ConsumerRecords> {
        let deadline = self.begin_poll(timeout)?;
        self.waiting.forget(); // a cancelled poll may have left its watch
        poll_fn(|context| self.go_on_as_task(context, deadline)).await
    }

    #[cfg(feature = "async")]
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecords>>> {
        loop {
            if self.setup.engine().check_open().is_err() {
                return Poll::Ready(None);
            }
            if !self.waiting.is_waiting()
                && let Err(error) = self.begin_poll(Duration::MAX)
            {
                return Poll::Ready(Some(Err(error)));
            }
            match self.go_on_as_task(context, None) {
                Poll::Ready(Ok(records)) if records.is_empty() => {} // it only skipped transaction markers
                Poll::Ready(polled) => return Poll::Ready(Some(polled)),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Starts a poll, and returns its deadline, or `None` if it has none.
    fn begin_poll(&mut self, timeout: Duration) -> Result<Option<Instant>> {
        #[cfg(feature = "simulation")]
        let timeout = self.waiting.begin_scripted_poll(timeout)?;
        self.waiting.begin();
        let now = self.setup.now();
        self.counters.note_poll_begin(now);
        Ok(now.checked_add(timeout))
    }

    /// Advances an async poll if it has been woken, and otherwise registers the task for the next wake-up.
    fn go_on_as_task(&mut self, context: &Context<'_>, deadline: Option<Instant>) -> Poll<Result<ConsumerRecords>> {
        loop {
            if self.waiting.is_pending(context) {
                return Poll::Pending;
            }
            if let Some(polled) = self.go_on(deadline) {
                return Poll::Ready(polled);
            }
            self.waiting.wake_in_time();
        }
    }

    /// Advances a poll without blocking. Returns its result, or `None` after installing a [`Watch`] that signals when
    /// to continue.
    fn go_on(&mut self, deadline: Option<Instant>) -> Option<Result<ConsumerRecords>> {
        self.waiting.forget();
        let polled = loop {
            let looked = match self.look() {
                Ok(Look::Records(records)) => break Ok(records),
                Ok(looked) => looked,
                Err(error) => break Err(error),
            };
            // Ignore the deadline while the offsets topic is being created. Even the shortest first poll must join the
            // group, because that fixes where `latest` starts.
            let deadline = deadline.filter(|_| !self.waiting.is_preparing());
            if deadline.is_some_and(|deadline| deadline <= self.setup.now()) {
                break Ok(ConsumerRecords::default());
            }
            if let Look::Short(short) = looked {
                let watch = self.watch(&short, deadline);
                #[cfg(feature = "simulation")]
                if deadline.is_some() && self.waiting.wait_by_script(watch.until()) {
                    continue;
                }
                self.waiting.wait_for(watch);
                return None;
            }
        };
        self.counters.note_poll_end(self.setup.now(), polled.as_ref().map_or(0, ConsumerRecords::len));
        Some(polled)
    }

    /// Makes one poll attempt without waiting. Once a position has advanced, the attempt must not fail, or the records
    /// would be lost. Errors found by then are deferred to the next attempt.
    fn look(&mut self) -> Result<Look> {
        self.setup.engine().check_open()?;
        self.subscription.check_reads()?;
        self.check_wakeup()?;
        self.membership.check_not_fenced()?;
        self.tell_commits();
        self.take_part()?;
        self.subscription.check_reads()?; // a commit callback may have unsubscribed
        self.auto_commit_if_due();
        if let Some(error) = self.fetcher.take_failure_of(&self.positions) {
            return Err(error);
        }
        if self.positions.has_unknown() {
            self.resolve_positions();
        }
        let is_last = self.fetcher.is_wait_over(self.setup.now());
        let looked = match self.take_records(is_last) {
            Ok(records) => {
                self.fetcher.end_wait();
                if records.has_moved() {
                    self.commits.note_moved();
                    return Ok(Look::Records(self.callbacks.interceptors().on_consume(records)));
                }
                Look::Again
            }
            Err(short) => Look::Short(short),
        };
        if let Some(error) = self.fetcher.take_failure() {
            return Err(error);
        }
        if let Look::Short(_) = looked {
            // Start the `fetch.max.wait.ms` timer here and not when blocking, so that it also runs for polls with a
            // zero timeout.
            self.fetcher.time_wait(&self.setup, is_last);
        }
        Ok(looked)
    }

    /// Resolves all unknown positions. The first failure is deferred, for a poll to return.
    fn resolve_positions(&mut self) {
        let resolved = self.positions.resolve_all(&self.setup, &self.subscription);
        if resolved.has_moved {
            self.commits.note_moved();
        }
        if resolved.has_new {
            self.commits.hurry(self.setup.now()); // a reopened broker would not know that the partitions were new
        }
        if let Some(error) = resolved.failure {
            self.fetcher.defer_error(error);
        }
    }

    /// Takes up to `max.poll.records` records, fetching first if nothing is buffered. Returns the partial fetch as
    /// `Err` if it is too small.
    fn take_records(&mut self, is_last: bool) -> std::result::Result<ConsumerRecords, Short> {
        let (config, partitions) = (self.setup.config(), self.positions.partitions_mut());
        if Fetcher::is_due(partitions) {
            let is_by_group = self.subscription.is_by_group();
            let bytes = self.fetcher.fetch(config, partitions, self.waiting.waiter(), is_by_group, is_last)?;
            self.counters.note_fetch(bytes);
        }
        Ok(self.fetcher.drain(config, partitions))
    }

    /// Creates the watch for a poll that has to wait. Besides new data, it fires at `deadline`, when
    /// `fetch.max.wait.ms` expires, when an automatic commit is due, in time to satisfy `max.poll.interval.ms`, and
    /// periodically while an open transaction blocks a position.
    fn watch(&self, short: &Short, deadline: Option<Instant>) -> Watch {
        let setup = &self.setup;
        let proof = self.membership.has_begun().then(|| setup.now() + setup.config().get_max_poll_interval() / 2);
        let stable = self.positions.waits_for_group().then(|| setup.now() + UNSTABLE_PAUSE);
        let until =
            [deadline, self.fetcher.until(), self.commits.next_due(), proof, stable].into_iter().flatten().min();
        Watch::new(setup.engine(), self.waiting.waiter(), &self.subscription, short, until)
    }

    pub(crate) fn defer_error(&mut self, error: Error) {
        self.fetcher.defer_error(error);
    }

    pub(crate) fn waker(&self) -> Waker {
        Waker::new(self.waiting.waiter())
    }

    /// Consumes a pending wake-up and fails with `Wakeup`, unless the consumer is closing. Call it before changing any
    /// state.
    pub(super) fn check_wakeup(&self) -> Result<()> {
        if !self.commits.is_closing() && self.waiting.waiter().take_interruption() {
            Err(Error::new(ErrorKind::Wakeup))
        } else {
            Ok(())
        }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn follow(&mut self, script: Arc<dyn Script>) {
        self.waiting.follow(script);
    }
}
