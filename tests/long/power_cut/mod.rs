//! Power cut tests. A scenario runs on a simulated disk that tracks unsynced data. The disk state after a power cut at
//! many points is then opened, and compared with what had been acknowledged.

mod compacted;
mod evicted_handle;
mod failed_operations;
mod failed_syncs;
mod job_transfers;
mod jobs;
mod journal;
mod journal_faults;
mod journal_reuse;
mod many_partitions;
mod mapped_appends;
mod metadata_files;
mod negative_controls;
mod parallel_files;
mod possible_losses;
mod removed_segments;
mod scenario;
mod scenarios;
mod stale_data;
