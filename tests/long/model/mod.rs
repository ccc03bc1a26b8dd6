//! Model-based tests: scripts of operations run against both the engine and a simple model made of vectors. Negative
//! controls show that the comparison detects bugs.
//!
//! The defaults are those of the full search (`THALWEG_FULL`). Otherwise a smaller sample runs.
//!
//! | variable | default | |
//! |---|---|---|
//! | `PROPTEST_CASES` | 150; 300 for fetches; 100 for compaction | number of random scripts, which shrink on failure |
//! | `THALWEG_SOAK_SECONDS` | 2 | how long to run the longer scripts |
//! | `THALWEG_TEST_SEED` | 1 | the seed of the first of those scripts |
//!
//! A failing script is printed. It does not capture the timing of background threads, so a failure that depends on them
//! may need several runs to reproduce.

#![expect(unreachable_pub, reason = "the fuzz crate includes the runner")]

mod compact;
mod fetches;
mod negative_controls;
mod properties;
mod regressions;
pub(crate) mod runner;
mod soak;
