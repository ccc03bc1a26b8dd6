//! The async forms of the calls that wait for a producer's records.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::local::callbacks::is_in_callback;
use super::producer::Producer;
use crate::client_types::{ConsumerGroupMetadata, OffsetAndMetadata};
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicUsize, Mutex, Ordering, thread};
use crate::types::TopicPartition;
use crate::wait::{CompletionFuture, Reply};

type Call = Box<dyn FnOnce() + Send>;

/// The blocking calls that the thread `thalweg-producer` runs in order. It exists only while there are some.
///
/// A commit can wait for minutes on a full disk, so these calls do not share a thread with other producers or with the broker.
#[derive(Default)]
pub(super) struct AsyncCalls {
    /// `None` while there is no thread.
    queued: Mutex<Option<VecDeque<Call>>>,
    /// The number of transaction calls that have started and not ended.
    transaction_calls: AtomicUsize,
}

impl AsyncCalls {
    /// Fails while a call for an earlier transaction could still act on a new one.
    pub(super) fn check_no_transaction_call(&self) -> Result<()> {
        if self.transaction_calls.load(Ordering::Acquire) == 0 {
            return Ok(());
        }
        Err(Error::illegal_state(
            "cannot begin a transaction while an async call for the previous one is running: await it, or `flush_async`, first",
        ))
    }

    fn submit(self: &Arc<Self>, call: Call) -> Result<()> {
        let mut queued = self.queued.lock();
        if queued.is_none() {
            let this = Arc::clone(self);
            let run = move || std::iter::from_fn(|| this.next_call()).for_each(|call| call());
            let failure = |error| Error::illegal_state(format!("cannot start a thread for an async call: {error}"));
            thread::spawn_named("thalweg-producer", run).map_err(failure)?;
        }
        queued.get_or_insert_default().push_back(call);
        Ok(())
    }

    fn next_call(&self) -> Option<Call> {
        let mut queued = self.queued.lock();
        queued.take_if(|calls| calls.is_empty());
        queued.as_mut()?.pop_front()
    }
}

impl fmt::Debug for AsyncCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncCalls").finish_non_exhaustive()
    }
}

/// The async forms of the blocking calls. They work with any runtime.
///
/// A call starts when its future is first polled, and then runs to its end even if the future is dropped. The async calls of a
/// producer and its clones run in the order in which they start.
impl Producer {
    /// Like [`flush`](Producer::flush), without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`flush`](Producer::flush).
    pub async fn flush_async(&self) -> Result<()> {
        self.start(false, Box::new(Producer::flush)).await
    }

    /// Like [`init_transactions`](Producer::init_transactions), without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`init_transactions`](Producer::init_transactions).
    pub async fn init_transactions_async(&self) -> Result<()> {
        self.start(true, Box::new(Producer::init_transactions)).await
    }

    /// Like [`send_offsets_to_transaction`](Producer::send_offsets_to_transaction), without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`send_offsets_to_transaction`](Producer::send_offsets_to_transaction).
    pub async fn send_offsets_to_transaction_async(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        group: &ConsumerGroupMetadata,
    ) -> Result<()> {
        let (offsets, group) = (offsets.to_vec(), group.clone());
        self.start(true, Box::new(move |producer| producer.send_offsets_to_transaction(&offsets, &group))).await
    }

    /// Like [`commit_transaction`](Producer::commit_transaction), without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`commit_transaction`](Producer::commit_transaction).
    pub async fn commit_transaction_async(&self) -> Result<()> {
        self.start(true, Box::new(Producer::commit_transaction)).await
    }

    /// Like [`abort_transaction`](Producer::abort_transaction), without blocking the task.
    ///
    /// # Errors
    ///
    /// The same as [`abort_transaction`](Producer::abort_transaction).
    pub async fn abort_transaction_async(&self) -> Result<()> {
        self.start(true, Box::new(Producer::abort_transaction)).await
    }

    fn start(&self, is_for_transaction: bool, call: ProducerCall) -> CompletionFuture<Reply<()>> {
        if is_in_callback() {
            let error =
                Error::illegal_state("cannot wait for a producer inside its callback, because that would deadlock");
            return CompletionFuture::new(Reply::ready(Err(error)));
        }
        let ((reply, slot), producer, count) = (Reply::pending(), self.clone(), usize::from(is_for_transaction));
        self.async_calls.transaction_calls.fetch_add(count, Ordering::AcqRel);
        let submitted = self.async_calls.submit(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(|| call(&producer)));
            producer.async_calls.transaction_calls.fetch_sub(count, Ordering::AcqRel);
            drop(producer); // so that the caller's own drop is the last one, and writes the remaining records
            slot.complete(
                result.unwrap_or_else(|_| Err(Error::illegal_state("an async call of the producer panicked"))),
            );
        }));
        if let Err(error) = submitted {
            self.async_calls.transaction_calls.fetch_sub(count, Ordering::AcqRel);
            return CompletionFuture::new(Reply::ready(Err(error)));
        }
        CompletionFuture::new(reply)
    }
}

type ProducerCall = Box<dyn FnOnce(&Producer) -> Result<()> + Send>;
