//! Handling of batches when `linger.ms` or `delivery.timeout.ms` expires, and when their queue is retired.

use std::time::Instant;

use super::writing::{Retrying, Turn, settle};
use super::{Filling, PartitionQueue};
use crate::error::{Error, ErrorKind};
use crate::producer::local::batch::Outcome;
use crate::producer::local::producer_core::Shared;
use crate::sync::{Arc, Ordering};
use crate::topic::OpenBatches;

impl PartitionQueue {
    /// Writes the batches whose linger time or retry backoff has expired at `now`.
    pub(in crate::producer) fn run_due(self: &Arc<Self>, shared: &Shared, now: Instant) {
        {
            let mut open = self.open.lock();
            open.listed = open.listed.filter(|listed| now < *listed);
            let is_due = |filling: &Filling| filling.due <= now || shared.is_ending() || shared.memory.is_short();
            if open.filling.as_ref().is_some_and(is_due) {
                self.close(&mut open);
            }
        }
        if shared.is_ending() {
            // The broker is closing and the timer will not run again, so wait for the current writer instead of
            // rescheduling.
            while let Turn::Settled(batch, granted) = self.write_next(shared, Some(self.writer.lock()), false) {
                granted.wake();
                self.tell_of(&batch);
            }
        }
        self.write_line(shared);
        let mut open = self.open.lock();
        if let Some(at) = open.filling.as_ref().map(|filling| filling.due) {
            self.list(&mut open, shared, at);
        }
    }

    /// Fails the batches that have exceeded `delivery.timeout.ms` at `now`. Returns whether the queue had any
    /// incomplete batches.
    pub(in crate::producer) fn expire(self: &Arc<Self>, shared: &Shared, now: Instant) -> bool {
        let timeout = shared.config.get_delivery_timeout();
        let (mut over, mut is_left) = (Vec::new(), false);
        // If a batch is being retried, its last error becomes the source of its timeout error.
        let refused = self.writer.try_lock().and_then(|writer| {
            let Retrying { filling, error, .. } = writer.retrying.as_ref()?;
            Some((Arc::clone(&filling.batch), error.clone()))
        });
        self.list_if_left(shared); // senders may have queued batches while the lock was held here
        {
            let mut open = self.open.lock();
            if open.filling.as_ref().is_some_and(|filling| filling.batch.opened + timeout <= now) {
                self.close(&mut open); // only a stuck writer leaves a batch open this long
            }
            let complete = open.in_flight.iter().chain(open.line.iter().map(|filling| &filling.batch));
            for batch in complete.filter(|batch| !batch.is_settled()) {
                is_left = true;
                if batch.opened + timeout <= now {
                    over.push(Arc::clone(batch));
                }
            }
            is_left |= open.filling.is_some();
        }
        for batch in over {
            let error = match &refused {
                Some((refused, cause)) if Arc::ptr_eq(refused, &batch) => shared.never_written(cause),
                _ => Error::new(ErrorKind::Timeout { what: DELIVERY.to_owned() }),
            };
            let error = error.in_partition(&self.name);
            shared.note_failure(&error);
            if batch.settle(Outcome::Whole(Err(error))) {
                self.tell_of(&batch);
            }
        }
        is_left
    }

    /// Stops accepting records, and fails all unwritten batches with `error`. A batch that another thread is writing is
    /// left to that thread, which either writes it or fails it without retrying.
    pub(in crate::producer) fn retire(self: &Arc<Self>, shared: &Shared, error: &Error) {
        let mut failed = Vec::new();
        let mut settled = Vec::new();
        {
            let mut writer = self.writer.try_lock();
            let retrying = writer.as_mut().and_then(|writer| writer.retrying.take()).map(|retrying| retrying.filling);
            let mut open = self.open.lock();
            self.close(&mut open);
            open.partition = None;
            if retrying.is_some() {
                open.in_flight = None;
            }
            failed.extend(retrying);
            failed.extend(std::mem::take(&mut open.line));
        }
        for Filling { share, batch, mut pieces, .. } in failed {
            let outcome = pieces.failed(error.clone().in_partition(&self.name));
            settle(shared, &batch, Some(outcome), share.builder.count());
            self.queued_bytes.fetch_sub(share.builder.len() as u64, Ordering::Relaxed);
            shared.memory.give_back(share);
            settled.push(batch);
        }
        shared.stats.take_over(&self.alone);
        // Deliver deferred notifications now, because the timer will not visit this queue again.
        self.tell();
        for batch in &settled {
            self.tell_of(batch);
        }
        self.callbacks.run(self);
    }
}

/// The timeout message for an expired batch that has no known write error.
const DELIVERY: &str =
    "the batch was not written within delivery.timeout.ms; if its write has begun it may be in the log";
