//! The state of idempotent and transactional producers in one partition.
//!
//! | module | content |
//! |---|---|
//! | [`state`] | the epoch and the latest batches of each producer, and the check of sequence numbers |
//! | [`manager`] | loading that state on demand, and writing and deleting its snapshots |
//! | [`snapshot`] | the format of `<offset>.snapshot` |
//! | [`ongoing_txns`] | the open transactions, which determine the last stable offset |
//! | [`aborted_txns`] | the aborted transactions, which `read_committed` skips |
//! | [`txn_scan`], [`txn_tracker`] | the scans of batch headers that find them, and their owner |
//! | [`txn_index`] | `<base>.txnindex`, which is written only for Kafka brokers |
//!
//! # Invariants
//!
//! - The producer state is protected by the writer lock, so a batch is checked and appended in one step.
//! - A transaction holds back the last stable offset until its marker is below the high watermark, or until the
//!   coordinator publishes its durable commit.
//! - Transaction outcomes are taken from the markers in the log and from published commits, never from a transaction index.
//!
//! # After a crash
//!
//! Only a snapshot that replaces deleted segments is synced, so newer ones may be torn. The state is rebuilt from the newest valid
//! snapshot and the batches after it, or from the whole log. Recovery deletes snapshots and transaction index entries beyond the log end offset.

pub(super) mod aborted_txns;
pub(super) mod manager;
pub(super) mod ongoing_txns;
pub(super) mod snapshot;
pub(super) mod state;
pub(super) mod txn_index;
mod txn_scan;
pub(super) mod txn_tracker;
