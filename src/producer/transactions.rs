//! Transactions, as the users of a producer see them.

use super::producer::{Producer, on_side};
use crate::client::{ConsumerGroupMetadata, OffsetAndMetadata};
use crate::error::{Error, ErrorKind, Result};
use crate::types::TopicPartition;

/// What an application does with its transactions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step<'a> {
    Init,
    Begin,
    SendOffsets(&'a [(TopicPartition, OffsetAndMetadata)], &'a ConsumerGroupMetadata),
    Commit,
    Abort,
}

impl Producer {
    /// Takes over the producer's [`transactional.id`](crate::ProducerConfig::transactional_id): earlier producers of that name are
    /// fenced, and what they left open is aborted. Call it once, before anything else. Durable when it returns. The
    /// [manual](crate::manual::transactions) has examples.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) without a `transactional.id`, and for a second call;
    /// [`InvalidTransactionTimeout`](ErrorKind::InvalidTransactionTimeout); what the disk answers. After one that
    /// [is retriable](Error::is_retriable), call it again.
    pub fn init_transactions(&self) -> Result<()> {
        on_side!(&self.side, transact(Step::Init))
    }

    /// Begins a transaction: all that is sent until its end belongs to it, from whichever thread. It writes nothing.
    /// `transaction.timeout.ms` counts from its first write.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) before [`init_transactions`](Producer::init_transactions) and in a transaction;
    /// [`ProducerFenced`](ErrorKind::ProducerFenced).
    pub fn begin_transaction(&self) -> Result<()> {
        on_side!(&self.side, transact(Step::Begin))
    }

    /// Has a consumer's offsets committed with the transaction, or not at all. Each is that of the next record to read. `group` is
    /// the consumer's [`group_metadata`](crate::Consumer::group_metadata); the consumer must not commit by itself.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) outside a transaction, [`ProducerFenced`](ErrorKind::ProducerFenced). After any
    /// other, abort the transaction: [`CommitFailed`](ErrorKind::CommitFailed) if the group has gone on without the consumer,
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if only one of consumer and producer is a cluster's, and what else refuses
    /// a commit of offsets.
    pub fn send_offsets_to_transaction(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        group: &ConsumerGroupMetadata,
    ) -> Result<()> {
        on_side!(&self.side, transact(Step::SendOffsets(offsets, group)))
    }

    /// Writes what was sent and commits it, so that no acknowledgement has to be looked at. When it returns, records and offsets
    /// survive a power cut, whatever their topics promise, and can be read unless an older transaction is open. A cluster shows
    /// them a moment later.
    ///
    /// # Errors
    ///
    /// Nothing is committed: [`TransactionAbortable`](ErrorKind::TransactionAbortable) if a record has failed or the time is over,
    /// [`IllegalState`](ErrorKind::IllegalState) outside a transaction and in a callback.
    ///
    /// All may be committed, or nothing: after one that [is retriable](Error::is_retriable), call it again; after
    /// [`Storage`](ErrorKind::Storage) or [`Closed`](ErrorKind::Closed), the next open of the broker finds out.
    ///
    /// After [`ProducerFenced`](ErrorKind::ProducerFenced) nothing is committed, unless the call repeats one that failed: that one
    /// may have committed all.
    pub fn commit_transaction(&self) -> Result<()> {
        on_side!(&self.side, transact(Step::Commit))
    }

    /// Takes the transaction back. Records that are not written yet fail with
    /// [`TransactionAborted`](ErrorKind::TransactionAborted); the others stay in the log, and readers at
    /// [`ReadCommitted`](crate::IsolationLevel::ReadCommitted) pass over them. Durable when it returns.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) outside a transaction and in a callback;
    /// [`InvalidTxnState`](ErrorKind::InvalidTxnState) if a commit that failed had decided it already;
    /// [`ProducerFenced`](ErrorKind::ProducerFenced); what the disk answers. After one that [is retriable](Error::is_retriable),
    /// call it again.
    pub fn abort_transaction(&self) -> Result<()> {
        on_side!(&self.side, transact(Step::Abort))
    }
}

pub(super) fn not_transactional() -> Error {
    Error::illegal_state("the producer has no transactions: give it a transactional.id")
}

pub(super) fn has_failed(cause: Error) -> Error {
    Error::new(ErrorKind::TransactionAbortable { reason: "a part of it has failed" }).caused_by(cause)
}
