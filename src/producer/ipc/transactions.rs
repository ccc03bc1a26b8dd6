//! The transactions of a producer in another process.
//!
//! The owner treats it like a Kafka client: an acknowledged record is durable, and an open transaction continues after a
//! restart of the owner. Every request is therefore safe to repeat.

use std::time::Duration;

use super::batches::IpcTransport;
use super::calls::{EndTransaction, InitTransactions};
use crate::clock::{Clock, SystemClock};
use crate::collections::HashMap;
use crate::error::{Error, ErrorKind, Result};
use crate::producer::transactions::{TxnOperation, TxnPhase, check_no_failure, is_fatal, wrong_phase_error};
use crate::producer::transport::ProducerTransport;
use crate::record::ProducerIdAndEpoch;
use crate::types::TopicPartition;

#[derive(Debug, Default)]
pub(super) struct Transaction {
    phase: TxnPhase,
    producer: Option<ProducerIdAndEpoch>,
    /// The next sequence number of each partition in the current epoch.
    sequences: HashMap<TopicPartition, i32>,
    has_records: bool,
    /// The first error of the current transaction. A fatal error replaces it and is permanent.
    failure: Option<Error>,
}

impl Transaction {
    /// Returns the phase, unless the producer has failed for good.
    fn phase(&self) -> Result<TxnPhase> {
        self.failure.clone().filter(is_fatal).map_or(Ok(self.phase), Err)
    }

    /// Returns the producer if the owner may have an open transaction for it.
    pub(super) fn producer_if_started(&self) -> Option<ProducerIdAndEpoch> {
        self.producer.filter(|_| self.has_records)
    }

    fn start_epoch(&mut self, producer: ProducerIdAndEpoch) {
        *self = Transaction { phase: TxnPhase::Ready, producer: Some(producer), ..Transaction::default() };
    }

    fn finish(&mut self) {
        (self.phase, self.has_records, self.failure) = (TxnPhase::Ready, false, None);
    }

    /// Fails unless a transaction is open and has not failed.
    pub(super) fn check_can_send(&self) -> Result<()> {
        match self.phase()? {
            TxnPhase::Open => self.check_not_failed(),
            phase => Err(wrong_phase_error(phase)),
        }
    }

    fn check_not_failed(&self) -> Result<()> {
        check_no_failure(self.failure.clone())
    }

    pub(super) fn record_failure(&mut self, error: &Error) {
        if self.failure.as_ref().is_none_or(|first| !is_fatal(first) && is_fatal(error)) {
            self.failure = Some(error.clone());
        }
    }

    /// Returns the producer and the base sequence number for the next batch of `count` records, unless it must not be sent.
    pub(super) fn next_batch(&mut self, partition: &TopicPartition, count: i32) -> Result<(ProducerIdAndEpoch, i32)> {
        if self.phase == TxnPhase::Aborting {
            return Err(Error::new(ErrorKind::TransactionAborted));
        }
        self.check_not_failed()?;
        let producer = self.producer.ok_or_else(|| wrong_phase_error(self.phase))?;
        let next = self.sequences.entry(partition.clone()).or_default();
        self.has_records = true;
        Ok((producer, std::mem::replace(next, next.wrapping_add(count) & i32::MAX)))
    }
}

impl IpcTransport {
    pub(super) fn run_transaction_step(&self, step: TxnOperation<'_>, timeout: Duration) -> Result<()> {
        match (step, self.with_transaction(|transaction| transaction.phase())??) {
            (TxnOperation::Init, TxnPhase::Uninitialized) => self.start_epoch(timeout),
            (TxnOperation::Begin, TxnPhase::Ready) => self.set_phase(TxnPhase::Open),
            (TxnOperation::SendOffsets(..), _) => Err(Error::illegal_state(
                "a transaction through a connection cannot commit offsets: consume in the process that has the directory open",
            )),
            (TxnOperation::Commit, TxnPhase::Open | TxnPhase::Flushing) => {
                self.flush_in_phase(TxnPhase::Flushing, timeout)?;
                self.with_transaction(|transaction| transaction.check_not_failed())??;
                self.set_phase(TxnPhase::Committing)?;
                self.end(true, timeout)
            }
            (TxnOperation::Commit, TxnPhase::Committing) => self.end(true, timeout),
            // The owner rejects the abort if it has already decided to commit.
            (TxnOperation::Abort, TxnPhase::Committing) => self.end(false, timeout).and_then(|()| self.abort(timeout)),
            (TxnOperation::Abort, TxnPhase::Open | TxnPhase::Flushing | TxnPhase::Aborting) => self.abort(timeout),
            (_, phase) => Err(wrong_phase_error(phase)),
        }
    }

    fn set_phase(&self, phase: TxnPhase) -> Result<()> {
        self.with_transaction(|transaction| transaction.phase = phase)
    }

    fn flush_in_phase(&self, phase: TxnPhase, timeout: Duration) -> Result<()> {
        self.set_phase(phase)?;
        if self.flush(SystemClock.instant().checked_add(timeout)) {
            return Ok(());
        }
        Err(Error::timeout("the records of the transaction were not written within max.block.ms; try again"))
    }

    /// Aborts with a new epoch, because a failed batch has left a gap in the sequence numbers.
    fn abort(&self, timeout: Duration) -> Result<()> {
        self.flush_in_phase(TxnPhase::Aborting, timeout).and_then(|()| self.start_epoch(timeout))
    }

    fn transactional_id(&self) -> String {
        self.config().get_transactional_id().unwrap_or_default().to_owned()
    }

    fn start_epoch(&self, max_block: Duration) -> Result<()> {
        let (id, timeout) = (self.transactional_id(), self.config().get_transaction_timeout());
        let current = self.with_transaction(|transaction| transaction.producer)?;
        let producer = self.client().call(&InitTransactions { id, timeout, current, max_block })?;
        self.with_transaction(|transaction| transaction.start_epoch(producer))
    }

    fn end(&self, is_commit: bool, max_block: Duration) -> Result<()> {
        if let Some(producer) = self.with_transaction(|transaction| transaction.producer_if_started())? {
            self.client().call(&EndTransaction { id: self.transactional_id(), producer, is_commit, max_block })?;
        }
        self.with_transaction(Transaction::finish)
    }
}
