//! Integration tests of the engine through its public API, with one module per subject.

/// Returns the read mode for this test run: `Mmap`, unless the platform has no maps or `THALWEG_READ_MODE` is `pread`.
fn read_mode() -> thalweg::ReadMode {
    let is_pread = std::env::var("THALWEG_READ_MODE").is_ok_and(|mode| mode == "pread");
    let has_maps = cfg!(all(unix, not(thalweg_portable)));
    if has_maps && !is_pread { thalweg::ReadMode::Mmap } else { thalweg::ReadMode::Pread }
}

#[path = "../long/random.rs"]
mod random;
#[path = "../../src/search_size.rs"]
mod search_size;
mod support;

mod acknowledgements;
mod admin;
mod buffer;
mod check;
#[cfg(all(unix, not(thalweg_portable)))]
mod connection;
mod consumer;
mod executor;
mod fetch;
mod groups;
mod jobs;
mod log_capture;
mod missed_records;
mod producer;
mod queue;
mod recovery;
mod replica;
mod schedule;
mod share;
mod storage;
mod transactions;
mod typed;
