//! The public transaction methods of `Producer`.

use super::producer::{Producer, dispatch};
use crate::client_types::{ConsumerGroupMetadata, OffsetAndMetadata};
use crate::error::{Error, ErrorKind, Result};
use crate::types::TopicPartition;

/// A transaction operation that the application requested.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TxnOperation<'a> {
    Init,
    Begin,
    SendOffsets(&'a [(TopicPartition, OffsetAndMetadata)], &'a ConsumerGroupMetadata),
    Commit,
    Abort,
}

/// The state of a transactional producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TxnPhase {
    #[default]
    Uninitialized,
    Ready,
    Open,
    /// The transaction accepts no more records, and its batches are being written.
    Flushing,
    Committing,
    Aborting,
}

impl Producer {
    /// Prepares the producer for transactions by taking over its [`transactional.id`](crate::ProducerConfig::transactional_id).
    ///
    /// Earlier producers with that id are fenced, and their open transaction is aborted. Call this once, before any other call.
    /// The change is durable when the call returns. The [manual](crate::manual::transactions) has examples.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](ErrorKind::IllegalState) without a `transactional.id`, and for a second call.
    /// - [`InvalidTransactionTimeout`](ErrorKind::InvalidTransactionTimeout), or a disk error.
    ///
    /// Repeat the call if the error [is retriable](Error::is_retriable).
    pub fn init_transactions(&self) -> Result<()> {
        dispatch!(&self.backend, transact(TxnOperation::Init))
    }

    /// Begins a transaction. It includes all records that any thread sends through this producer until it ends.
    ///
    /// The call writes nothing. `transaction.timeout.ms` counts from the transaction's first write.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](ErrorKind::IllegalState) before [`init_transactions`](Producer::init_transactions), inside a
    ///   transaction, and while an async call for the previous one is running, even if its future was dropped.
    /// - [`ProducerFenced`](ErrorKind::ProducerFenced) if a newer producer has the same `transactional.id`.
    pub fn begin_transaction(&self) -> Result<()> {
        self.async_calls.check_no_transaction_call()?;
        dispatch!(&self.backend, transact(TxnOperation::Begin))
    }

    /// Adds a consumer's offsets to the transaction. They are committed only if the transaction commits.
    ///
    /// Each offset is that of the next record to read. `group` is the consumer's
    /// [`group_metadata`](crate::Consumer::group_metadata). The consumer must not commit offsets itself.
    ///
    /// # Errors
    ///
    /// [`IllegalState`](ErrorKind::IllegalState) outside a transaction, and [`ProducerFenced`](ErrorKind::ProducerFenced). Abort
    /// the transaction after any other error:
    ///
    /// - [`CommitFailed`](ErrorKind::CommitFailed) if the group has rebalanced without the consumer.
    /// - [`IllegalArgument`](ErrorKind::IllegalArgument) if only one of the consumer and the producer is connected to a cluster.
    /// - Any other error of an offset commit.
    pub fn send_offsets_to_transaction(
        &self,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
        group: &ConsumerGroupMetadata,
    ) -> Result<()> {
        dispatch!(&self.backend, transact(TxnOperation::SendOffsets(offsets, group)))
    }

    /// Writes the transaction's records and commits them. You do not need to check their acknowledgements.
    ///
    /// When the call returns, the records and offsets survive a power loss, regardless of their topics' durability. They are
    /// readable unless an older transaction is still open. On a cluster they become visible a moment later.
    ///
    /// # Errors
    ///
    /// Nothing is committed after these errors:
    ///
    /// - [`TransactionAbortable`](ErrorKind::TransactionAbortable) if a record has failed or the transaction has timed out.
    /// - [`IllegalState`](ErrorKind::IllegalState) outside a transaction, and inside a callback.
    /// - [`ProducerFenced`](ErrorKind::ProducerFenced), unless this call repeats a failed commit. That commit may have succeeded.
    ///
    /// After the following errors, the transaction may be committed completely or not at all:
    ///
    /// - If the error [is retriable](Error::is_retriable), repeat the call.
    /// - After [`Storage`](ErrorKind::Storage) or [`Closed`](ErrorKind::Closed), the next open of the broker determines the
    ///   outcome.
    pub fn commit_transaction(&self) -> Result<()> {
        dispatch!(&self.backend, transact(TxnOperation::Commit))
    }

    /// Aborts the transaction. The abort is durable when the call returns.
    ///
    /// Unwritten records fail with [`TransactionAborted`](ErrorKind::TransactionAborted). Written records stay in the log, and
    /// readers at [`ReadCommitted`](crate::IsolationLevel::ReadCommitted) skip them.
    ///
    /// # Errors
    ///
    /// - [`IllegalState`](ErrorKind::IllegalState) outside a transaction, and inside a callback.
    /// - [`InvalidTxnState`](ErrorKind::InvalidTxnState) if a failed commit has already decided the outcome.
    /// - [`ProducerFenced`](ErrorKind::ProducerFenced), or a disk error.
    ///
    /// Repeat the call if the error [is retriable](Error::is_retriable).
    pub fn abort_transaction(&self) -> Result<()> {
        dispatch!(&self.backend, transact(TxnOperation::Abort))
    }
}

pub(super) fn not_transactional_error() -> Error {
    Error::illegal_state("the producer is not transactional: set transactional.id")
}

pub(super) fn abortable_error(cause: Error) -> Error {
    Error::new(ErrorKind::TransactionAbortable { reason: "a send or an offset commit in the transaction failed" })
        .caused_by(cause)
}

/// Returns whether `error` makes a transactional producer unusable.
pub(super) fn is_fatal(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::ProducerFenced { .. } | ErrorKind::InvalidProducerIdMapping { .. })
}

pub(super) fn wrong_phase_error(phase: TxnPhase) -> Error {
    Error::illegal_state(match phase {
        TxnPhase::Uninitialized => "the producer has a transactional.id: call init_transactions first",
        TxnPhase::Ready => "no transaction is open: call begin_transaction first",
        TxnPhase::Open => "a transaction is open: commit or abort it first",
        TxnPhase::Flushing | TxnPhase::Committing => {
            "a commit of the transaction has already started: if it failed, call commit_transaction or \
             abort_transaction"
        }
        TxnPhase::Aborting => {
            "an abort of the transaction has already started: if it failed, call abort_transaction again"
        }
    })
}

/// Fails if the transaction has had a `failure`. Unless that is fatal, the error asks for an abort.
pub(super) fn check_no_failure(failure: Option<Error>) -> Result<()> {
    let Some(error) = failure else { return Ok(()) };
    let is_classified = is_fatal(&error) || matches!(error.kind(), ErrorKind::TransactionAbortable { .. });
    Err(if is_classified { error } else { abortable_error(error) })
}
