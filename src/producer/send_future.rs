//! The future of `Producer::send_async`.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use super::ack::Ack;
use super::local::memory::{MemoryWait, Share};
use super::local::producer_core::Shared;
use super::local::sending::{Attempt, Need, Unsent};
use super::local::transaction_manager::SentIn;
use crate::client::{OwnedRecord, ProducerRecord};
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::types::Timestamp;
use crate::wait::{Ticket, Waiter};

/// The future of [`send_async`](crate::Producer::send_async). It sends its record when it is polled and buffer memory is
/// available.
///
/// Memory that was granted to the future stays reserved until it is polled or dropped.
#[must_use = "the record is not sent until the future is polled"]
pub struct SendFuture<'a>(Sending<'a>);

#[cfg_attr(
    feature = "kafka",
    expect(clippy::large_enum_variant, reason = "boxing the common, local variant would add an indirection")
)]
enum Sending<'a> {
    Local(LocalSending<'a>),
    #[cfg(feature = "kafka")]
    /// The mutex is never locked. It only makes the future `Sync`, as it is without the feature `kafka`.
    Cluster(crate::sync::Mutex<Pin<Box<dyn Future<Output = Result<Ack>> + Send + 'a>>>),
}

impl std::fmt::Debug for SendFuture<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            Sending::Local(sending) => sending.fmt(f),
            #[cfg(feature = "kafka")]
            Sending::Cluster(_) => f.debug_struct("SendFuture").finish_non_exhaustive(),
        }
    }
}

impl<'a> SendFuture<'a> {
    pub(super) fn new(shared: &'a Shared, record: ProducerRecord<'a>) -> Self {
        let sending = LocalSending { shared, record, owned: None, begun: None, wait: None, is_over: false };
        SendFuture(Sending::Local(sending))
    }

    #[cfg(feature = "kafka")]
    pub(super) fn remote(sending: Pin<Box<dyn Future<Output = Result<Ack>> + Send + 'a>>) -> Self {
        SendFuture(Sending::Cluster(sending.into()))
    }
}

impl Future for SendFuture<'_> {
    type Output = Result<Ack>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.get_mut().0 {
            Sending::Local(sending) => sending.poll(context),
            #[cfg(feature = "kafka")]
            Sending::Cluster(sending) => sending.get_mut().as_mut().poll(context),
        }
    }
}

/// The state of an asynchronous send to a local broker.
#[derive(Debug)]
struct LocalSending<'a> {
    shared: &'a Shared,
    record: ProducerRecord<'a>,
    /// The record as changed by the interceptors, if there are any.
    owned: Option<OwnedRecord>,
    begun: Option<Begun>,
    wait: Option<Wait<'a>>,
    /// Whether the future has already returned `Ready`.
    is_over: bool,
}

/// The values that are determined by the first poll and reused by later ones.
#[derive(Clone, Copy, Debug)]
struct Begun {
    timestamp: Timestamp,
    sent_in: SentIn,
    /// The partition that a custom partitioner chose.
    chosen: Option<i32>,
    /// The time at which `max.block.ms` expires, or `None` if it never does.
    deadline: Option<Instant>,
}

#[derive(Debug)]
struct Wait<'a> {
    what: Awaited<'a>,
    waiter: Arc<Waiter>,
    /// Wakes the waiter at the deadline.
    _ticket: Option<Arc<Ticket>>,
}

#[derive(Debug)]
enum Awaited<'a> {
    Memory(MemoryWait<'a>, usize),
    /// A change of the topic list from this version, because the topic or partition named in the error is missing.
    Topics(u64, Error),
}

impl LocalSending<'_> {
    /// Tries to add the record to a batch. Returns `None` if it must wait, with the task registered for a wake-up.
    fn attempt(&mut self, context: &mut Context<'_>) -> Option<Result<Ack>> {
        let mut begun = match self.begun {
            Some(begun) => begun,
            None => match self.begin() {
                Ok(begun) => begun,
                Err(error) => return Some(Err(error)),
            },
        };
        let mut granted = None;
        loop {
            if let Some(wait) = &self.wait {
                match wait.poll(self.shared, begun.deadline, context) {
                    Poll::Pending => return None,
                    Poll::Ready(Ok(share)) => granted = share,
                    Poll::Ready(Err(error)) => return Some(Err(error)),
                }
                self.forget();
            }
            let version = self.shared.engine.topics.version();
            let placed = {
                let borrowed = self.owned.as_ref().map(OwnedRecord::as_record);
                let record = borrowed.as_ref().unwrap_or(&self.record);
                let Begun { timestamp, sent_in, chosen, .. } = begun;
                let mut attempt = Attempt::new(record, timestamp, sent_in);
                (attempt.chosen, attempt.granted) = (chosen, granted.take());
                let placed = self.shared.place(&mut attempt).map(|batch| attempt.ack(batch));
                self.shared.take_back(&mut attempt);
                begun.chosen = attempt.chosen;
                placed
            };
            self.begun = Some(begun);
            let unsent = match placed {
                Ok(ack) => return Some(Ok(ack)),
                Err(unsent) => *unsent,
            };
            let what = match unsent {
                Unsent::Refused(error) => return Some(Err(error)),
                Unsent::Waits(Need::Room(size)) => {
                    match self.shared.make_room(size, Some(self.shared.engine.clock.instant())) {
                        Ok(()) => continue,
                        Err(error) => return Some(Err(error)),
                    }
                }
                Unsent::Waits(Need::Memory(bytes)) => Awaited::Memory(self.shared.memory.wait(bytes), bytes),
                Unsent::Waits(Need::Topic(error)) => {
                    self.shared.tell_missing(&error);
                    Awaited::Topics(version, error)
                }
            };
            self.wait = Some(Wait::begin(self.shared, what, begun.deadline));
        }
    }

    fn begin(&mut self) -> Result<Begun> {
        if !self.shared.interceptors.is_empty() {
            self.shared.check_open()?;
            self.owned = Some(self.shared.interceptors.on_send(&self.record));
        }
        let borrowed = self.owned.as_ref().map(OwnedRecord::as_record);
        let (timestamp, sent_in) = self.shared.begin(borrowed.as_ref().unwrap_or(&self.record))?;
        let begun = Begun { timestamp, sent_in, chosen: None, deadline: self.shared.deadline() };
        self.begun = Some(begun);
        Ok(begun)
    }

    fn forget(&mut self) {
        if let Some(wait) = self.wait.take() {
            self.shared.engine.topics.waiters().remove(&wait.waiter);
        }
    }
}

impl<'a> Wait<'a> {
    fn begin(shared: &Shared, what: Awaited<'a>, deadline: Option<Instant>) -> Self {
        let waiter = match &what {
            Awaited::Memory(wait, _) => {
                shared.press();
                Arc::clone(wait.waiter())
            }
            Awaited::Topics(..) => {
                let waiter = Arc::<Waiter>::default();
                shared.engine.topics.waiters().add_for_all(&waiter);
                waiter
            }
        };
        let deadlines = shared.engine.topics.deadlines();
        let ticket = deadlines.zip(deadline).map(|(deadlines, at)| deadlines.add(at, &waiter));
        Wait { what, waiter, _ticket: ticket }
    }

    /// Polls for the awaited resource. When ready, returns the reservation if the resource is memory.
    fn poll(
        &self,
        shared: &Shared,
        deadline: Option<Instant>,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Share>>> {
        loop {
            shared.check_open()?;
            match &self.what {
                Awaited::Memory(wait, _) => {
                    if let Some(share) = wait.take() {
                        return Poll::Ready(Ok(Some(share)));
                    }
                }
                Awaited::Topics(version, _) if shared.engine.topics.version() != *version => {
                    return Poll::Ready(Ok(None));
                }
                Awaited::Topics(..) => {}
            }
            if deadline.is_some_and(|deadline| deadline <= shared.engine.clock.instant()) {
                return Poll::Ready(Err(match &self.what {
                    Awaited::Memory(_, bytes) => shared.memory.exhausted(*bytes),
                    Awaited::Topics(_, missing) => shared.never_came(missing.clone()),
                }));
            }
            if !self.waiter.poll(context.waker()) {
                return Poll::Pending;
            }
        }
    }
}

impl LocalSending<'_> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Ack>> {
        if self.is_over {
            // Polling again must not send the record twice.
            return Poll::Ready(Err(Error::illegal_state("the send future was polled after it completed")));
        }
        match self.attempt(context) {
            Some(outcome) => {
                self.forget(); // now, not on drop, because other senders are queued after this one
                self.is_over = true;
                let sent = match self.begun {
                    Some(begun) => self.shared.acknowledge(begun.sent_in, outcome),
                    None => outcome, // an error that `send` returns directly
                };
                Poll::Ready(match self.owned.take() {
                    Some(owned) => self.shared.intercept(owned, sent),
                    None => sent,
                })
            }
            None => Poll::Pending,
        }
    }
}

impl Drop for LocalSending<'_> {
    fn drop(&mut self) {
        self.forget();
    }
}
