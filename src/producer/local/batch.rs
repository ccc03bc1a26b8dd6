//! The result of a batch, which the acknowledgements of its records share.

use std::time::Instant;

use super::accumulator::PartitionQueue;
use crate::config::Acks;
use crate::error::{Error, Result};
use crate::log::AppendInfo;
use crate::sync::{Arc, OnceLock};
use crate::topic::Partition;
use crate::wait::{Waiter, Waiters};

/// The handle to a batch and its result. The acknowledgements of all its records share it.
#[derive(Debug)]
pub(in crate::producer) struct SentBatch {
    pub(in crate::producer) queue: Arc<PartitionQueue>,
    pub(in crate::producer) partition: Arc<Partition>,
    /// The batch's index within its queue, in the order in which batches were opened.
    pub(in crate::producer) number: u64,
    pub(in crate::producer) acks: Acks,
    /// The time at which its first record was added.
    pub(in crate::producer) opened: Instant,
    /// Set once, when the batch is written, fails or expires.
    outcome: OnceLock<BatchResult>,
    /// The threads and tasks that wait for the batch's result. They register for the value `BATCH_COMPLETED_SIGNAL`.
    waiters: Waiters,
}

/// The result of writing a batch.
#[derive(Debug)]
pub(in crate::producer) enum BatchResult {
    /// The batch was written, or failed, as a whole.
    Whole(Result<AppendInfo>),
    /// The batch was too large and was split. Each part has the offset delta of its first record and its result, in
    /// order.
    Split(Vec<(i32, Result<AppendInfo>)>),
}

impl BatchResult {
    /// Returns the first error, if any part of the batch failed.
    pub(in crate::producer) fn error(&self) -> Option<&Error> {
        match self {
            BatchResult::Whole(appended) => appended.as_ref().err(),
            BatchResult::Split(parts) => parts.iter().find_map(|(_, appended)| appended.as_ref().err()),
        }
    }

    /// Returns the end offset of the last part that was appended, if any.
    pub(super) fn end_offset(&self) -> Option<i64> {
        match self {
            BatchResult::Whole(appended) => appended.as_ref().ok().map(|appended| appended.end_offset),
            BatchResult::Split(parts) => {
                parts.iter().rev().find_map(|(_, appended)| appended.as_ref().ok()).map(|appended| appended.end_offset)
            }
        }
    }

    /// Returns how many of the batch's `record_count` records failed.
    pub(in crate::producer) fn failed_record_count(&self, record_count: i32) -> i32 {
        match self {
            BatchResult::Whole(Ok(_)) => 0,
            BatchResult::Whole(Err(_)) => record_count,
            BatchResult::Split(parts) => {
                let ends = parts.iter().skip(1).map(|(from, _)| *from).chain([record_count]);
                parts
                    .iter()
                    .zip(ends)
                    .filter(|((_, appended), _)| appended.is_err())
                    .map(|((from, _), end)| end - from)
                    .sum()
            }
        }
    }
}

/// The value that waiters register for, and that is signalled when the batch has a result.
const BATCH_COMPLETED_SIGNAL: i64 = 1;

impl SentBatch {
    pub(in crate::producer) fn new(
        queue: Arc<PartitionQueue>,
        partition: Arc<Partition>,
        number: u64,
        acks: Acks,
        opened: Instant,
    ) -> Self {
        let (outcome, waiters) = (OnceLock::new(), Waiters::default());
        SentBatch { queue, partition, number, acks, opened, outcome, waiters }
    }

    /// Turns this into the handle of a new batch of the same queue.
    pub(super) fn reopen(&mut self, number: u64, opened: Instant) {
        (self.number, self.opened, self.outcome, self.waiters) = (number, opened, OnceLock::new(), Waiters::default());
    }

    /// Sets the result unless the batch already has one, and returns whether it was set. The caller must notify waiters
    /// separately, with [`wake`](SentBatch::wake).
    pub(in crate::producer) fn complete(&self, outcome: BatchResult) -> bool {
        self.outcome.set(outcome).is_ok()
    }

    /// Wakes the waiters for the result. The caller must hold no lock, because woken tasks may run inside this call.
    pub(super) fn wake(&self) {
        self.waiters.wake(BATCH_COMPLETED_SIGNAL);
    }

    pub(in crate::producer) fn is_completed(&self) -> bool {
        self.outcome.get().is_some()
    }

    /// Returns the batch's append, if it has been written and was not split.
    pub(in crate::producer) fn appended_whole(&self) -> Option<&AppendInfo> {
        match self.outcome.get()? {
            BatchResult::Whole(appended) => appended.as_ref().ok(),
            BatchResult::Split(_) => None,
        }
    }

    /// Returns whether the batch was split into parts with separate results.
    pub(in crate::producer) fn is_split(&self) -> bool {
        matches!(self.outcome.get(), Some(BatchResult::Split(_)))
    }

    /// Returns the offset of the record with this offset delta, and the append that contained it. Returns `None` while
    /// the batch has no result.
    pub(in crate::producer) fn record_offset_and_append_info(
        &self,
        offset_delta: i32,
    ) -> Option<Result<(i64, AppendInfo)>> {
        let at = |from: i32, appended: &Result<AppendInfo>| {
            let appended = appended.as_ref().map_err(Error::clone)?;
            Ok((appended.base_offset + i64::from(offset_delta - from), *appended))
        };
        Some(match self.outcome.get()? {
            BatchResult::Whole(appended) => at(0, appended),
            BatchResult::Split(parts) => match parts.iter().rev().find(|(from, _)| *from <= offset_delta) {
                Some((from, appended)) => at(*from, appended),
                None => Err(Error::illegal_state(
                    "internal error: the record's batch was split, but none of the resulting batches contains the \
                 record",
                )),
            },
        })
    }

    /// Returns the result, once the batch has completed.
    pub(in crate::producer) fn result(&self) -> Option<&BatchResult> {
        self.outcome.get()
    }

    /// Returns the end offset of the last part of the batch that was appended, if any.
    pub(in crate::producer) fn end_offset(&self) -> Option<i64> {
        self.outcome.get()?.end_offset()
    }

    /// Registers `waiter` to be woken when the batch has a result. The caller must check the result again afterwards.
    pub(in crate::producer) fn add_waiter(&self, waiter: &Arc<Waiter>) {
        self.waiters.add(BATCH_COMPLETED_SIGNAL, waiter);
    }

    pub(in crate::producer) fn remove_waiter(&self, waiter: &Arc<Waiter>) {
        self.waiters.remove(waiter);
    }

    /// Returns whether any waiter is registered. Call it after setting the result.
    pub(super) fn has_waiters(&self) -> bool {
        !Waiters::are_both_empty([&self.waiters, &self.waiters])
    }

    /// Blocks until the batch has a result or `deadline` passes. Returns whether it has one.
    pub(super) fn wait_completed(&self, deadline: Option<Instant>) -> bool {
        if self.is_completed() {
            return true;
        }
        let waiter = Arc::<Waiter>::default();
        self.add_waiter(&waiter);
        while !self.is_completed() {
            if !waiter.wait_until(deadline) {
                self.remove_waiter(&waiter);
                return self.is_completed();
            }
        }
        true
    }
}
