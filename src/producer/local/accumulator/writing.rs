//! Writing the oldest closed batch: it is appended to the log, retried, or failed.

use std::time::Instant;

use super::direct_append::Pause;
use super::{BatchLimits, Filling, PartitionQueue};
use crate::error::{Error, ErrorKind, Result};
use crate::log::Appended;
use crate::producer::local::batch::{Outcome, SentBatch};
use crate::producer::local::memory::{Granted, Share};
use crate::producer::local::producer_core::Shared;
use crate::producer::local::split::split;
use crate::record::{BatchBuilder, Malformed};
use crate::sync::{Arc, MutexGuard, Ordering};
use crate::types::Compression;

#[derive(Debug, Default)]
pub(super) struct Writer {
    /// The idempotent producer's state for this partition, set by the first write.
    pub(super) identity: Option<Identity>,
    /// Used instead of `sequence_state` by a transactional producer, which never appends directly.
    in_transactions: Option<Identity>,
    pub(super) retrying: Option<Retrying>,
    pub(super) alone_pause: Pause,
}

/// The id and epoch of an idempotent producer, and the sequence number of its next record in one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    producer_id: i64,
    epoch: i16,
    sequence: i32,
}

impl Identity {
    /// Writes the producer id, epoch and base sequence into the batch header.
    #[inline]
    pub(super) fn sign(&self, builder: &mut BatchBuilder) {
        builder.set_producer(self.producer_id, self.epoch, self.sequence);
    }

    /// Advances the sequence number after `count` records were appended.
    #[inline]
    pub(super) fn go_on(&mut self, count: i32) {
        self.sequence = next_sequence(self.sequence, count);
    }
}

/// A batch that failed with a transient error and waits for its retry.
#[derive(Debug)]
pub(super) struct Retrying {
    pub(super) filling: Filling,
    at: Instant,
    attempts: u32,
    /// The error of the last attempt.
    pub(super) error: Error,
}

/// The result of one attempt to write the next batch.
pub(super) enum Turn {
    /// Another thread holds the writer lock. It checks the queue again after unlocking.
    Taken,
    /// There was nothing to write.
    Nothing,
    /// A batch completed, and its memory was granted to these waiters. The caller must notify both.
    Settled(Arc<SentBatch>, Granted),
    /// The oldest batch is in retry backoff until this time.
    Blocked(Instant),
}

impl PartitionQueue {
    /// Writes the oldest closed batch, if there is one. `writer` is `None` if the caller could not get the lock.
    pub(super) fn write_next(
        &self,
        shared: &Shared,
        writer: Option<MutexGuard<'_, Writer>>,
        synced_by_caller: bool,
    ) -> Turn {
        let Some(mut writer) = writer else { return Turn::Taken };
        let (filling, attempts) = match writer.retrying.take() {
            Some(retrying) if shared.engine.clock.instant() < retrying.at && !self.is_ending(shared) => {
                let at = retrying.at;
                writer.retrying = Some(retrying);
                return Turn::Blocked(at);
            }
            Some(Retrying { filling, attempts, .. }) => (filling, attempts),
            None => match self.take_next(shared) {
                Some(filling) => (filling, 0),
                None => return Turn::Nothing,
            },
        };
        let mut filling = filling;
        if filling.batch.is_settled() {
            return self.finish(shared, writer, filling, None); // it has already expired
        }
        let attempted = self.append(shared, &mut writer, &mut filling, synced_by_caller);
        let outcome = match attempted {
            Ok(outcome) => outcome,
            Err(error) if self.is_ending(shared) => filling.pieces.failed(error),
            Err(error) => {
                let now = shared.engine.clock.instant();
                match shared.try_again_at(&error, attempts, filling.batch.opened, now) {
                    Some(Ok(at)) => {
                        shared.stats.note_retry(filling.share.builder.count());
                        writer.retrying = Some(Retrying { filling, at, attempts: attempts + 1, error });
                        return Turn::Blocked(at);
                    }
                    Some(Err(timeout)) => filling.pieces.failed(timeout),
                    None => filling.pieces.failed(error),
                }
            }
        };
        self.finish(shared, writer, filling, Some(outcome))
    }

    /// Returns whether the broker is closing or the queue is retired, in which case a failed write is not retried.
    pub(super) fn is_ending(&self, shared: &Shared) -> bool {
        shared.is_ending() || self.open.lock().partition.is_none()
    }

    /// Completes a batch, removes it from the queue and releases its memory.
    fn finish(
        &self,
        shared: &Shared,
        writer: MutexGuard<'_, Writer>,
        filling: Filling,
        outcome: Option<Outcome>,
    ) -> Turn {
        let Filling { share, batch, .. } = filling;
        settle(shared, &batch, outcome, share.builder.count());
        self.queued_bytes.fetch_sub(share.builder.len() as u64, Ordering::Relaxed);
        if let Some(end) = batch.end() {
            self.written.fetch_max(end, Ordering::AcqRel);
        }
        self.open.lock().in_flight = None; // before unlocking, because the next writer sets it
        MutexGuard::unlock_fair(writer); // the sync leader may be waiting, and many threads wait for it
        Turn::Settled(batch, shared.memory.give_back_quietly(share))
    }

    fn take_next(&self, shared: &Shared) -> Option<Filling> {
        let mut open = self.open.lock();
        if open.line.is_empty() && open.has_next(shared) {
            self.close(&mut open);
        }
        let filling = open.line.pop_front()?;
        open.in_flight = Some(Arc::clone(&filling.batch));
        Some(filling)
    }

    /// Appends a batch to the log, splitting it if it is too large. After an error, either only the parts recorded in
    /// its split progress are in the log, or the result is unknown and the log accepts no further appends.
    fn append(
        &self,
        shared: &Shared,
        writer: &mut Writer,
        filling: &mut Filling,
        synced_by_caller: bool,
    ) -> Result<Outcome> {
        let limits = self.open.lock().limits;
        let Filling { share: Share { builder, .. }, batch, wanted, pieces, .. } = filling;
        let began = shared.engine.clock.instant();
        let mut append = |builder: &mut BatchBuilder| {
            let appended = self.append_builder(shared, writer, builder, &limits, |bytes| {
                batch.partition.append(bytes, *wanted, synced_by_caller)
            })?;
            Ok(appended)
        };
        let whole = if pieces.has_some() { None } else { Some(append(builder)) };
        let outcome = match whole {
            Some(Err(error)) if is_too_large(&error) && builder.count() > 1 => {
                shared.stats.note_split();
                self.ratio.reset_after_split(limits.compression, 1.0);
                None
            }
            Some(appended) => Some(Outcome::Whole(Ok(appended?))),
            None => None,
        };
        let outcome = match outcome {
            Some(outcome) => outcome,
            None => {
                split(builder, pieces, &mut append)?;
                pieces.outcome()
            }
        };
        let ended = shared.engine.clock.instant();
        shared.stats.note_written(batch.opened, began, ended);
        Ok(outcome)
    }

    /// Stamps the batch with the producer id, epoch and sequence number, then compresses it and passes it to `append`.
    fn append_builder(
        &self,
        shared: &Shared,
        writer: &mut Writer,
        builder: &mut BatchBuilder,
        limits: &BatchLimits,
        append: impl FnOnce(&mut [u8]) -> Result<Appended>,
    ) -> Result<Appended> {
        if let Some(transactional) = &shared.transactional {
            let producer = transactional.producer();
            let known = writer.in_transactions.filter(|it| (it.producer_id, it.epoch) == (producer.id, producer.epoch));
            let first = Identity { producer_id: producer.id, epoch: producer.epoch, sequence: 0 };
            let identity = writer.in_transactions.insert(known.unwrap_or(first));
            identity.sign(builder);
            builder.set_transactional(true);
            let append = |bytes: &mut [u8]| transactional.append(shared, producer, &self.name, || append(bytes));
            return self.pack(shared, builder, limits, append).inspect(|_| identity.go_on(builder.count()));
        }
        let identity = match writer.identity {
            None if shared.config.get_enable_idempotence() => {
                let identity = Identity { producer_id: shared.producer_id()?, epoch: 0, sequence: 0 };
                Some(*writer.identity.insert(identity))
            }
            identity => identity,
        };
        if let Some(identity) = identity {
            identity.sign(builder);
        }
        let count = builder.count();
        let appended = self.pack(shared, builder, limits, append);
        if let Some(identity) = &mut writer.identity {
            match &appended {
                Ok(_) => identity.go_on(count),
                // The log's sequence number differs from this producer's, so start a new epoch at sequence 0.
                Err(error) if matches!(error.kind(), ErrorKind::OutOfOrderSequence { .. }) => {
                    writer.identity = match identity.epoch.checked_add(1) {
                        Some(epoch) => Some(Identity { epoch, sequence: 0, ..*identity }),
                        None => Some(Identity { producer_id: shared.new_producer_id()?, epoch: 0, sequence: 0 }),
                    };
                }
                Err(_) => {}
            }
        }
        appended
    }

    /// Finishes the batch, compressing it if configured, and passes its bytes to `append`.
    fn pack(
        &self,
        shared: &Shared,
        builder: &mut BatchBuilder,
        limits: &BatchLimits,
        append: impl FnOnce(&mut [u8]) -> Result<Appended>,
    ) -> Result<Appended> {
        let is_packed = limits.compression != Compression::None;
        let mut packed = if is_packed { shared.memory.packed() } else { Vec::new() };
        builder.swap_packed(&mut packed);
        let plain_len = builder.len();
        let appended = match builder.finish(limits.compression, limits.level) {
            Ok(bytes) => {
                let len = bytes.len();
                self.ratio.note(limits.compression, len as f32 / plain_len as f32);
                append(bytes).inspect(|_| shared.stats.note_size(plain_len, len))
            }
            Err(Malformed::UnsupportedCompression(codec)) => {
                Err(Error::new(ErrorKind::UnsupportedCompression { codec }))
            }
            Err(malformed) => Err(Error::illegal_argument(format!("cannot encode the batch: {malformed}"))),
        };
        builder.swap_packed(&mut packed);
        if is_packed {
            shared.memory.give_back_packed(packed);
        }
        appended
    }
}

/// Returns the sequence number that follows `count` records starting at `sequence`. It wraps to 0 after `i32::MAX`.
fn next_sequence(sequence: i32, count: i32) -> i32 {
    ((i64::from(sequence) + i64::from(count)) & i64::from(i32::MAX)) as i32
}

/// Sets the result of a batch of `count` records, unless it already has one, and updates the statistics.
pub(super) fn settle(shared: &Shared, batch: &SentBatch, outcome: Option<Outcome>, count: i32) {
    if let Some(outcome) = outcome {
        if let Some(error) = outcome.error() {
            shared.note_failure(error);
        }
        batch.settle(outcome);
    }
    shared.stats.note_settled(|| shared.name(), batch, count);
}

fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::RecordTooLarge { .. })
}
