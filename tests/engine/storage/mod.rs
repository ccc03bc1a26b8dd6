//! Storage: durability, retention, compaction and the data directory.

mod clock_jumps;
mod commit_latency;
mod compaction;
mod disk_reserve;
mod durability;
mod erasure;
mod failed_writes;
mod full_queues;
mod full_store;
mod io_counts;
#[cfg(all(unix, not(thalweg_portable)))]
mod moved_directory;
mod overlay_fs;
mod power_cuts;
mod preallocate;
mod preallocated_tail;
mod read_only;
mod record_durability;
mod retention;
mod short_lives;
mod size_limit;
mod space;
mod timing_of_maintenance;
