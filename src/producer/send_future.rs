//! The future of `Producer::send_async`.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use super::ack::Ack;
use super::local::memory::{BufferReservation, MemoryWait};
use super::local::producer_core::ProducerCore;
use super::local::sending::{SendAttempt, SendFailure};
use super::local::transaction_manager::TxnNumber;
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::types::Timestamp;
use crate::wait::{DeadlineRegistration, Offloaded, Waiter};

/// The future of [`send_async`](crate::Producer::send_async). It sends its record when it is polled and buffer memory is
/// available.
///
/// Memory that was granted to the future stays reserved until it is polled or dropped.
#[must_use = "the record is not sent until the future is polled"]
pub struct SendFuture<'a>(SendFutureInner<'a>);

#[expect(clippy::large_enum_variant, reason = "boxing the common, local variant would add an indirection")]
enum SendFutureInner<'a> {
    Local(LocalSend<'a>),
    /// A send to another process. The mutex is never locked. Its only purpose is to make the future `Sync`, so that
    /// enabling the `kafka` feature does not remove that trait from the public type.
    Transport(crate::sync::Mutex<Pin<Box<dyn Future<Output = Result<Ack>> + Send + 'a>>>),
}

impl std::fmt::Debug for SendFuture<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SendFuture").finish_non_exhaustive()
    }
}

impl<'a> SendFuture<'a> {
    pub(super) fn new(core: &'a ProducerCore, record: ProducerRecord<'a>) -> Self {
        let sending = LocalSend {
            core,
            record,
            intercepted_record: None,
            state: None,
            wait: None,
            freeing_space: None,
            is_done: false,
        };
        SendFuture(SendFutureInner::Local(sending))
    }

    pub(super) fn for_remote_broker(sending: Pin<Box<dyn Future<Output = Result<Ack>> + Send + 'a>>) -> Self {
        SendFuture(SendFutureInner::Transport(sending.into()))
    }
}

impl Future for SendFuture<'_> {
    type Output = Result<Ack>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.get_mut().0 {
            SendFutureInner::Local(sending) => sending.poll(context),
            SendFutureInner::Transport(sending) => sending.get_mut().as_mut().poll(context),
        }
    }
}

/// The state of an asynchronous send to a local broker.
struct LocalSend<'a> {
    core: &'a ProducerCore,
    record: ProducerRecord<'a>,
    /// The record as changed by the interceptors, if there are any.
    intercepted_record: Option<OwnedRecord>,
    state: Option<SendState>,
    wait: Option<ResourceWait<'a>>,
    /// The call that deletes records because the disk or the store is full, which syncs.
    freeing_space: Option<Offloaded<Result<()>>>,
    /// Whether the future has already returned `Ready`.
    is_done: bool,
}

/// The values that are determined by the first poll and reused by later ones.
#[derive(Clone, Copy)]
struct SendState {
    timestamp: Timestamp,
    txn: TxnNumber,
    /// The partition that a custom partitioner chose.
    chosen_partition: Option<i32>,
    /// The time at which `max.block.ms` expires, or `None` if it never does.
    deadline: Option<Instant>,
}

struct ResourceWait<'a> {
    resource: AwaitedResource<'a>,
    waiter: Arc<Waiter>,
    /// The timer that wakes `waiter` when `max.block.ms` expires.
    _deadline_timer: Option<Arc<DeadlineRegistration>>,
}

enum AwaitedResource<'a> {
    Memory(MemoryWait<'a>, usize),
    /// The send waits for the topic or partition that the error names as missing. The number is the change counter of
    /// the broker's topic list at the time of the lookup.
    Topics(u64, Error),
}

impl LocalSend<'_> {
    /// Tries to add the record to a batch. Is pending if it must wait, with the task registered for a wake-up.
    fn attempt(&mut self, context: &mut Context<'_>) -> Poll<Result<Ack>> {
        let mut state = match self.state {
            Some(state) => state,
            None => self.start()?,
        };
        let mut granted = None;
        loop {
            if let Some(freed) = ready!(Offloaded::poll_slot(&mut self.freeing_space, context)) {
                self.core.check_open().and(freed)?;
            }
            if let Some(wait) = &self.wait {
                granted = ready!(wait.poll(self.core, state.deadline, context))?;
                self.cancel_wait();
            }
            let version = self.core.engine.topics.topic_map_version();
            let placed = {
                let borrowed = self.intercepted_record.as_ref().map(OwnedRecord::as_record);
                let record = borrowed.as_ref().unwrap_or(&self.record);
                let SendState { timestamp, txn, chosen_partition, .. } = state;
                let mut attempt = SendAttempt { is_async: true, ..SendAttempt::new(record, timestamp, txn) };
                (attempt.chosen_partition, attempt.granted) = (chosen_partition, granted.take());
                let placed = self.core.enqueue(&mut attempt).map(|batch| attempt.ack(batch));
                self.core.release_unused_memory(&mut attempt);
                state.chosen_partition = attempt.chosen_partition;
                placed
            };
            self.state = Some(state);
            let failure = match placed {
                Ok(ack) => return Poll::Ready(Ok(ack)),
                Err(failure) => *failure,
            };
            let resource = match failure {
                SendFailure::Rejected(error) => return Poll::Ready(Err(error)),
                SendFailure::NeedsStoreSpace(record) => {
                    self.core.write_batches_that_count_toward_store_limit();
                    let engine = Arc::clone(&self.core.engine);
                    let admit = move || record.admit_without_waiting(&engine);
                    self.freeing_space = Some(self.core.engine.offload.run(admit));
                    continue;
                }
                SendFailure::NeedsMemory(bytes) => AwaitedResource::Memory(self.core.memory.enqueue(bytes), bytes),
                SendFailure::NeedsTopic(error) => {
                    self.core.warn_missing_topic(&error);
                    AwaitedResource::Topics(version, error)
                }
            };
            self.wait = Some(ResourceWait::register(self.core, resource, state.deadline));
        }
    }

    fn start(&mut self) -> Result<SendState> {
        if !self.core.interceptors.is_empty() {
            self.core.check_open()?;
            self.intercepted_record = Some(self.core.interceptors.on_send(&self.record));
        }
        let borrowed = self.intercepted_record.as_ref().map(OwnedRecord::as_record);
        let (timestamp, txn) = self.core.check_record(borrowed.as_ref().unwrap_or(&self.record))?;
        let state = SendState { timestamp, txn, chosen_partition: None, deadline: self.core.max_block_deadline() };
        self.state = Some(state);
        if self.core.engine.topics.needs_room() {
            let topics = Arc::clone(&self.core.engine.topics);
            self.freeing_space = Some(self.core.engine.offload.run(move || {
                topics.make_room();
                Ok(())
            }));
        }
        Ok(state)
    }

    fn cancel_wait(&mut self) {
        if let Some(wait) = self.wait.take() {
            self.core.engine.topics.topic_change_waiters().remove(&wait.waiter);
        }
    }
}

impl<'a> ResourceWait<'a> {
    fn register(core: &ProducerCore, resource: AwaitedResource<'a>, deadline: Option<Instant>) -> Self {
        let waiter = match &resource {
            AwaitedResource::Memory(wait, _) => {
                core.schedule_flush();
                Arc::clone(wait.waiter())
            }
            AwaitedResource::Topics(..) => {
                let waiter = Arc::<Waiter>::default();
                core.engine.topics.topic_change_waiters().add_without_target(&waiter);
                waiter
            }
        };
        let deadlines = core.engine.topics.async_wait_deadlines();
        let ticket = deadlines.zip(deadline).map(|(deadlines, at)| deadlines.add(at, &waiter));
        ResourceWait { resource, waiter, _deadline_timer: ticket }
    }

    /// Polls for the awaited resource. When ready, returns the reservation if the resource is memory.
    fn poll(
        &self,
        core: &ProducerCore,
        deadline: Option<Instant>,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<BufferReservation>>> {
        loop {
            core.check_open()?;
            match &self.resource {
                AwaitedResource::Memory(wait, _) => {
                    if let Some(reservation) = wait.take_reservation_if_granted() {
                        return Poll::Ready(Ok(Some(reservation)));
                    }
                }
                AwaitedResource::Topics(version, _) if core.engine.topics.topic_map_version() != *version => {
                    return Poll::Ready(Ok(None));
                }
                AwaitedResource::Topics(..) => {}
            }
            if deadline.is_some_and(|deadline| deadline <= core.engine.clock.instant()) {
                return Poll::Ready(Err(match &self.resource {
                    AwaitedResource::Memory(_, bytes) => core.memory.buffer_exhausted_error(*bytes),
                    AwaitedResource::Topics(_, missing) => core.missing_topic_timeout(missing.clone()),
                }));
            }
            if !self.waiter.poll(context.waker()) {
                return Poll::Pending;
            }
            if matches!(self.resource, AwaitedResource::Topics(..)) {
                return Poll::Ready(Ok(None)); // a wake-up ends the registration, so the next attempt must renew it
            }
        }
    }
}

impl LocalSend<'_> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Ack>> {
        if self.is_done {
            // Polling again must not send the record twice.
            return Poll::Ready(Err(Error::illegal_state("the send future was polled after it completed")));
        }
        let outcome = ready!(self.attempt(context));
        self.cancel_wait(); // now, not on drop, because other senders are queued after this one
        self.is_done = true;
        let sent = match self.state {
            Some(state) => self.core.finish_send(state.txn, outcome),
            None => outcome, // an error that `send` returns directly
        };
        Poll::Ready(match self.intercepted_record.take() {
            Some(owned) => self.core.interceptors.report_result(owned, sent),
            None => sent,
        })
    }
}

impl Drop for LocalSend<'_> {
    fn drop(&mut self) {
        self.cancel_wait();
    }
}
