//! The producer for a broker in this process.
//!
//! It has no sender thread of its own. Each record is encoded once, into the open batch of its partition, and the sending thread
//! or the thread that syncs it appends that batch to the log. Batches exist only in memory, so a crash loses the records that were not yet appended.
//! None of those has been acknowledged, except with `acks=0`.
//!
//! | module | responsibility |
//! |---|---|
//! | `producer`, `producer_core` | the producer, and the state that it shares with its queues and futures |
//! | `sending` | validates a record, chooses its partition and adds it to a batch |
//! | `topic_queues`, `lazy_queues`, `missing_topics` | find or create the queue of a partition |
//! | `accumulator` | queues the batches of one partition, and appends them for a sync, or when they are full, have lingered or are waited for |
//! | `unsynced_queues` | the queues that the next waiter syncs together |
//! | `batch`, `callbacks` | the result of a batch, and the callbacks that report it in send order |
//! | `memory`, `store_limit` | enforce `buffer.memory` and `store.max.bytes` |
//! | `compression_ratio`, `split` | estimate the compressed size of batches, and split those that turn out too large |
//! | `cached_clock` | the time for record timestamps, without a call for each |
//! | `transaction_manager` | the state of the current transaction |

pub(super) mod accumulator;
pub(super) mod batch;
mod cached_clock;
pub(super) mod callbacks;
mod compression_ratio;
mod lazy_queues;
pub(super) mod memory;
#[cfg(test)]
mod memory_tests;
mod missing_topics;
pub(super) mod producer;
pub(super) mod producer_core;
pub(super) mod sending;
mod split;
pub(super) mod store_limit;
pub(super) mod topic_queues;
pub(super) mod transaction_manager;
mod unsynced_queues;
