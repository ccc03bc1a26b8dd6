//! The fuzz targets as plain functions, called by the fuzzer and by the test that replays the corpus.
//!
//! ```text
//! .ci/search 60 fuzz
//! cargo fuzz run recover
//! cargo test -p thalweg-fuzz --no-default-features
//! ```
//!
//! Inputs that once failed are kept in `corpus/<target>/`. `cargo run -p thalweg-fuzz --example seeds` regenerates the
//! seeds, except those of `request`, which were captured from real clients.

mod caches;
mod compact;
pub mod data_dir;
mod fetch;
mod files;
mod journal;
mod ops;
mod parsers;
// Shared with the model tests in `tests/long/model`.
#[path = "../../tests/long/model/runner/mod.rs"]
pub mod runner;

pub use thalweg::fuzzing::{batch, index, job_state, local_socket, offsets, replica, request};

pub use self::journal::journal_file;
pub use self::parsers::{checkpoint, journal, recover};
pub use self::{compact::compact, fetch::fetch, files::files, ops::ops};

/// A fuzz target: a function that processes one input.
pub type Target = fn(&[u8]);

/// Every target, by the name of its corpus.
pub const TARGETS: [(&str, Target); 14] = [
    ("batch", batch),
    ("checkpoint", checkpoint),
    ("compact", compact),
    ("fetch", fetch),
    ("files", files),
    ("index", index),
    ("job_state", job_state),
    ("journal", journal),
    ("local_socket", local_socket),
    ("offsets", offsets),
    ("ops", ops),
    ("recover", recover),
    ("replica", replica),
    ("request", request),
];
