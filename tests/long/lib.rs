//! The fault searches, with one module each. They share a binary, so that the generic code they use is compiled and linked once.
//!
//! Two suites have their own binaries: `loom` replaces modules at the root of its crate, and `simulation` is also built alone, with
//! optimisation.

mod group_storm;
mod missing_files;
mod model;
mod mutations;
mod power_cut;
mod process_kill;
mod random;
#[path = "../../src/search_size.rs"]
mod search_size;

/// Creates a temporary directory, in memory if possible.
fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap())
}

/// Returns whether recovery has found no corruption. Unlike `is_whole`, it accepts that a power cut leaves intact batches after a torn one.
fn is_usable(report: &thalweg::RecoveryReport) -> bool {
    !report.is_journal_damaged && report.failed.is_empty() && report.partitions.iter().all(|it| it.damage.is_none())
}
