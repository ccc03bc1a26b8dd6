//! The size of fault searches in tests, and the report of a test that cannot run. The integration tests include this file by its path.
//!
//! By default, each search runs a short seeded sample. `.ci/run` sets `THALWEG_FULL` and runs all of it.

#![allow(dead_code, reason = "not every test binary uses every function")]

/// Returns whether searches run at their full size. `THALWEG_LONG` implies that.
pub(crate) fn is_full_search() -> bool {
    is_set("THALWEG_FULL") || is_long_search()
}

/// Returns whether the searches and soak tests run for as long as before a release.
pub(crate) fn is_long_search() -> bool {
    is_set("THALWEG_LONG")
}

/// The gate turns a variable off for one step by making it empty.
fn is_set(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| !value.is_empty())
}

/// Returns `full` in a full search, and `sample` otherwise.
pub(crate) fn search_size<T>(sample: T, full: T) -> T {
    if is_full_search() { full } else { sample }
}

/// Says that a test cannot run here. The gate counts these lines.
#[allow(clippy::print_stdout, reason = "this is the output of a test")]
pub(crate) fn skip(reason: &str) {
    println!("skipped: {reason}");
}
