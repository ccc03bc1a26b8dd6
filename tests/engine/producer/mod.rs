//! Producers: sending, acknowledgements, batching and limits.

mod ack_wakers;
mod acks;
mod append_batch;
mod backpressure;
mod callbacks;
mod close;
mod combined_writes;
mod deleted_topic;
mod direct_append;
mod direct_writes;
mod large_records;
mod limits;
mod memory;
mod misuse;
mod partitioning;
mod prompt_syncs;
mod retries;
mod send;
mod shared_syncs;
mod sync_wakers;
mod writer_batches;
