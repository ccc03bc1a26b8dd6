//! The coordinator of transactions: which producer has each `transactional.id`, and how far its transaction has come.
//!
//! Its state is in `__transaction_state`, in [Kafka's records](record). The topic is made when the first id is used.
//!
//! # A commit
//!
//! Each step is durable before the next begins, whatever the topics promise.
//!
//! | step | otherwise a power cut could |
//! |---|---|
//! | the records, in all partitions | commit a part of them |
//! | `PrepareCommit`, the decision | leave markers in some partitions, and have the others aborted |
//! | a marker in each partition | leave a partition without one, which nobody writes again |
//! | `CompleteCommit` | have the markers written again, behind records of the producer's next transaction |
//!
//! # Invariants
//!
//! - A batch is appended under the lock of its id, while its transaction is `Ongoing`: none comes behind its marker.
//! - Nobody waits for a sync under that lock, since whoever syncs writes the batches of producers first. Who ends a transaction
//!   has [its turn](entry::Turn) instead.
//! - Locks are taken in this order: an id, then the list of ids or the groups, then a log.
//! - No transaction is committed while a backup is made.
//! - A remote producer gets a response only after its partitions, records or offsets are durable, whatever the topics promise.
//!
//! # After a crash
//!
//! The [next open](recovery) finishes what was decided, before groups are read. The open transaction of a remote producer continues
//! if the logs have all [its acknowledged records](acknowledged). Other open transactions are aborted.

mod acknowledged;
mod completion;
mod coordinator;
mod entry;
mod record;
mod recovery;
#[cfg(test)]
mod restart_tests;
mod state_log;
#[cfg(any(test, feature = "server"))]
mod wire;

pub(crate) use coordinator::TransactionCoordinator;
#[cfg(feature = "server")]
pub(crate) use record::TransactionState;
