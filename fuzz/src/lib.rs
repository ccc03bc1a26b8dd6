//! What the fuzz targets do, as functions: the fuzzer calls them, and so does the test that replays the corpus.
//!
//! ```text
//! cargo fuzz run recover
//! cargo test -p thalweg-fuzz --no-default-features
//! ```
//!
//! An input that once failed stays in `corpus/<target>/`. `cargo run -p thalweg-fuzz --example seeds` writes the seeds anew, but for those
//! of `request`, which real clients have sent.

mod caches;
mod compact;
pub mod data_dir;
mod fetch;
mod files;
mod ops;
mod recover;
/// Shared with the tests of the crate.
#[path = "../../tests/long/model/runner/mod.rs"]
pub mod runner;

pub use {
    caches::checkpoint, caches::index, compact::compact, fetch::fetch, files::files, ops::ops, recover::recover,
    thalweg::fuzzing::batch, thalweg::fuzzing::offsets, thalweg::fuzzing::request,
};

/// What a target does with an input.
pub type Target = fn(&[u8]);

/// Every target, by the name of its corpus.
pub const TARGETS: [(&str, Target); 10] = [
    ("batch", batch),
    ("checkpoint", checkpoint),
    ("compact", compact),
    ("fetch", fetch),
    ("files", files),
    ("index", index),
    ("offsets", offsets),
    ("ops", ops),
    ("recover", recover),
    ("request", request),
];
