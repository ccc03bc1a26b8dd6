//! Log compaction, which retains only the latest record of each key.
//!
//! # A compaction run
//!
//! 1. The cleaner scans the dirty range, from the end of the last run to the last cleanable segment, and records the
//!    latest offset of every key ([`key_scan`]). It verifies every checksum. If the offset map fills up, it scans the
//!    whole log again and compares the keys in a [temporary file](spilled_keys). If that does not fit either, the range
//!    ends where the map filled up, and the next run continues from there.
//! 2. It groups the segments, starting at the first, so that the retained records of each group are expected to fit
//!    into one segment, and copies those records into a new segment ([`filter`]). A single segment that loses no record
//!    is not rewritten.
//! 3. The new segment replaces the group ([`swap`]).
//!
//! Steps 2 and 3 also remove the [finished jobs](finished_jobs) of a queue, and [trim](trim) the first segment of a log.
//!
//! # Invariants
//!
//! - The latest record of every key in the cleaned range is retained, unless it is a tombstone whose
//!   `delete.retention.ms` has passed. Offsets, order and timestamps never change. A reader in the middle of the log
//!   misses only records that a later record supersedes.
//! - Only segments below the recovery point are compacted, so nothing that is being appended to or could still be lost.
//! - The checkpoint allows offset gaps before the first gap is created, and records the cleaner offset after the last
//!   one. An interrupted run continues at its first unfinished group, also in a later process ([`progress`]).
//! - A batch with a wrong checksum aborts the run and is never rewritten. Earlier groups may already have been
//!   compacted.
//! - The header of the last batch in a group is always retained, because it marks the end of the offsets that the new
//!   segment replaces. So is the header of each known producer's last batch, for its sequence number.
//!
//! # Concurrency
//!
//! A log has one run at a time. It does not hold the writer lock while it scans or copies segments, so appends and
//! fetches continue. The run skips the segments that retention deletes meanwhile. Closing or deleting the log waits
//! for the run to stop, which happens at the next batch. A slice of a replaced segment stays readable.

mod cleanable;
mod cleaner;
#[cfg(test)]
mod crash_tests;
mod filter;
mod finished_jobs;
mod key_scan;
mod offset_map;
mod output;
mod progress;
#[cfg(test)]
mod progress_tests;
mod spilled_keys;
mod state;
mod swap;
#[cfg(test)]
mod tests;
mod trim;

pub(crate) use cleanable::CleanableRange;
pub(super) use cleaner::Cleaner;
pub(crate) use cleaner::{CleanerMemoryLimit, CleanerOptions, CleanerOutcome, CleanerStats, CleanerThrottle};
pub(crate) use finished_jobs::{SpaceReclaimUrgency, UnfinishedJobOffsets};
pub(super) use state::CleanerState;
pub(super) use swap::complete_segment_swaps;
