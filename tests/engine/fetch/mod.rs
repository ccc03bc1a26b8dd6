//! The fetch API: reading partitions by offset, with and without waiting.

mod beside_compaction;
mod by_offset;
mod concurrent_waits;
mod corrupt_kafka_logs;
mod delayed;
#[cfg(target_os = "linux")] // reads /proc/self/maps
mod held_slices;
mod invalid_requests;
mod lifecycle;
mod list_offsets;
mod malformed_batches;
mod multi_partition;
mod page_cache;
mod read_mode;
mod single_partition;
mod tokio_tasks;
mod wakers;
