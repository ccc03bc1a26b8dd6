//! Power cut tests. Workloads run on a simulated disk that tracks unsynced data. The disk state after a power cut at
//! many points is then opened, and compared with what had been acknowledged.
//!
//! The defaults are those of the full search (`THALWEG_FULL`). Otherwise a smaller sample runs.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `THALWEG_LONG` | | if set, triples the random searches, and runs all negative controls instead of a sample |
//! | `THALWEG_POWER_CUTS` | 500 | the size of the random searches: a sixth as many power cuts of share groups, and a twelfth as many histories with failed syncs |
//! | `THALWEG_POWER_CUTS_SEED` | 1 | seed of the first workload |
//!
//! A failure prints its workload's seed and its power cuts. Set `THALWEG_POWER_CUTS_SEED` to that seed to reproduce it.
//! [`model`] defines a correct state: it has everything that was acknowledged, nothing that was not sent, and no gap,
//! and it accepts further appends.

mod campaign;
mod compacted;
mod crash_state;
mod evicted_handle;
mod failed_syncs;
mod job_transfers;
mod jobs;
mod journal;
mod journal_faults;
mod journal_reuse;
mod many_partitions;
mod mapped_appends;
mod metadata_files;
mod model;
mod negative_controls;
mod parallel_files;
mod possible_losses;
mod removed_segments;
mod scenario;
mod scenarios;
mod shares;
mod stale_data;
mod workload;
mod workload_kind;

use crate::search_size::search_size;

/// The environment variable for the size of the random searches.
const CUTS: &str = "THALWEG_POWER_CUTS";

/// The environment variable for the seed of the first workload.
const SEED: &str = "THALWEG_POWER_CUTS_SEED";

/// Returns whether `THALWEG_LONG` requests the long search.
fn is_long() -> bool {
    std::env::var("THALWEG_LONG").is_ok_and(|long| !long.is_empty())
}

/// Returns the size of the random searches.
fn cuts() -> u64 {
    env_number(CUTS, if is_long() { 1500 } else { search_size(48, 500) })
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}
