//! The transaction coordinator, which tracks the producer and the transaction state of each `transactional.id`.
//!
//! The state is stored in `__transaction_state`, in [Kafka's record format](record). The topic is created when the
//! first id is used.
//!
//! # A commit
//!
//! An in-process producer normally uses a [staged commit](staged_commit), which waits for one round of syncs. Other
//! commits take the following steps, and aborts all but the first. Each step is durable before the next one starts,
//! regardless of the topics' durability settings.
//!
//! | step | without the sync, a power loss could |
//! |---|---|
//! | the records, in all partitions | commit only some of the records |
//! | `PrepareCommit`, the decision | leave commit markers in some partitions while recovery aborts the others |
//! | a marker in each partition | leave a partition without a marker, which would never be rewritten |
//! | `CompleteCommit` | make recovery rewrite the markers, after records of the producer's next transaction |
//!
//! A remote producer does not wait for the last sync. Its next transaction syncs the state log before it has any records.
//!
//! # Invariants
//!
//! - A batch is appended under the lock of its transactional id, while the transaction is `Ongoing`. No batch can
//!   follow its marker.
//! - No thread waits for a sync under that lock, because the syncing thread first writes the producers' pending
//!   batches, which needs the lock. A thread that ends a transaction holds an [exclusive
//!   operation](entry::ExclusiveOperation) instead.
//! - The lock order is: a transactional id, then the map of ids or the groups, then a log.
//! - A remote producer gets a response only after its partitions, records or offsets are durable, regardless of the
//!   topics' durability settings.
//!
//! # After a crash
//!
//! [Recovery](recovery) completes prepared and staged transactions before the groups are loaded. The open transaction of
//! a remote producer continues if the logs have all [its acknowledged records](acknowledged). Other open transactions are
//! aborted.

mod acknowledged;
mod completion;
mod coordinator;
mod entry;
mod record;
mod record_ends;
mod recovery;
#[cfg(test)]
mod restart_tests;
mod staged_commit;
#[cfg(test)]
mod staged_commit_tests;
mod state_log;
mod wire;

pub(crate) use coordinator::TransactionCoordinator;
#[cfg(feature = "server")]
pub(crate) use record::TransactionState;
