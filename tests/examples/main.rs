//! End-to-end tests of the example programs.
//!
//! These are separate from `engine` because they run the compiled examples, which `cargo test --test NAME` does not build.
//! Run plain `cargo test`, or `cargo build --examples` first.

#![expect(clippy::unwrap_used, reason = "a test should panic on an unexpected error")]

mod graceful_shutdown;
mod quickstart;
