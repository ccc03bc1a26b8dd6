//! The size of fault searches in tests. The integration tests include this file by its path.
//!
//! By default, each search runs a short seeded sample. `.ci/run` sets `THALWEG_FULL` and runs all of it.

#![allow(dead_code, reason = "not every test binary uses every function")]

/// Returns whether searches run at their full size. `THALWEG_LONG` implies that.
pub(crate) fn is_full_search() -> bool {
    ["THALWEG_FULL", "THALWEG_LONG"].iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

/// Returns `full` in a full search, and `sample` otherwise.
pub(crate) fn search_size<T>(sample: T, full: T) -> T {
    if is_full_search() { full } else { sample }
}
