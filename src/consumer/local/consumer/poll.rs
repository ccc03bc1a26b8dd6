//! A poll, on a thread or as a task.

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

/// What a look at the partitions has brought.
enum Look {
    /// Records, or at least another position.
    Records(ConsumerRecords),
    /// Too little: more has to come.
    Short(Short),
    /// Nothing, and another look may find more at once.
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
        self.waiting.forget(); // that of a poll which was dropped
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
                Poll::Ready(Ok(records)) if records.is_empty() => {} // it has passed over the markers of transactions
                Poll::Ready(polled) => return Poll::Ready(Some(polled)),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Returns when the poll has to end; `None`: never.
    fn begin_poll(&mut self, timeout: Duration) -> Result<Option<Instant>> {
        #[cfg(feature = "simulation")]
        let timeout = self.waiting.begin_scripted_poll(timeout)?;
        self.waiting.begin();
        let now = self.setup.now();
        self.counters.note_poll_begin(now);
        Ok(now.checked_add(timeout))
    }

    /// Goes on with a poll if there is a reason to, and has the task woken when there is the next one.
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

    /// Goes on with a poll as far as that goes without waiting: to its end, or to a [`Watch`] that says when to go on.
    fn go_on(&mut self, deadline: Option<Instant>) -> Option<Result<ConsumerRecords>> {
        self.waiting.forget();
        let polled = loop {
            let looked = match self.look() {
                Ok(Look::Records(records)) => break Ok(records),
                Ok(looked) => looked,
                Err(error) => break Err(error),
            };
            // However short it is, the first poll takes part in the group: `latest` begins there.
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

    /// Does everything that a poll does but wait. Once a position has moved nothing may fail any more: what was found wrong by
    /// then is for the next look.
    fn look(&mut self) -> Result<Look> {
        self.setup.engine().check_open()?;
        self.subscription.check_reads()?;
        self.check_wakeup()?;
        self.membership.check_not_fenced()?;
        self.tell_commits();
        self.take_part()?;
        self.subscription.check_reads()?; // a callback of a commit may have unsubscribed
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
            // Here and not where it waits: a poll that has no time to wait counts as well.
            self.fetcher.time_wait(&self.setup, is_last);
        }
        Ok(looked)
    }

    /// Finds out the positions that are not known. Why a partition has none is held back for a poll to return.
    fn resolve_positions(&mut self) {
        let resolved = self.positions.resolve_all(&self.setup, &self.subscription);
        if resolved.has_moved {
            self.commits.note_moved();
        }
        if resolved.has_new {
            self.commits.hurry(self.setup.now()); // who opens the broker again does not know that they were new
        }
        if let Some(error) = resolved.failure {
            self.fetcher.hold_back(error);
        }
    }

    /// Takes up to `max.poll.records` records, fetching if nothing is buffered. Returns what was found if that is not enough.
    fn take_records(&mut self, is_last: bool) -> std::result::Result<ConsumerRecords, Short> {
        let (config, partitions) = (self.setup.config(), self.positions.partitions_mut());
        if Fetcher::is_due(partitions) {
            let is_by_group = self.subscription.is_by_group();
            let bytes = self.fetcher.fetch(config, partitions, self.waiting.waiter(), is_by_group, is_last)?;
            self.counters.note_fetch(bytes);
        }
        Ok(self.fetcher.drain(config, partitions))
    }

    /// What ends the wait for more. It is time to look again at `deadline`, at the end of `fetch.max.wait.ms`, for the next
    /// automatic commit, to prove to the group that the consumer is there, and while a transaction holds a position back.
    fn watch(&self, short: &Short, deadline: Option<Instant>) -> Watch {
        let setup = &self.setup;
        let proof = self.membership.has_begun().then(|| setup.now() + setup.config().get_max_poll_interval() / 2);
        let stable = self.positions.waits_for_group().then(|| setup.now() + UNSTABLE_PAUSE);
        let until =
            [deadline, self.fetcher.until(), self.commits.next_due(), proof, stable].into_iter().flatten().min();
        Watch::new(setup.engine(), self.waiting.waiter(), &self.subscription, short, until)
    }

    pub(crate) fn hold_back(&mut self, error: Error) {
        self.fetcher.hold_back(error);
    }

    pub(crate) fn waker(&self) -> Waker {
        Waker::new(self.waiting.waiter())
    }

    /// Fails if somebody has woken the consumer since this was asked last. Called before anything has changed.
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
