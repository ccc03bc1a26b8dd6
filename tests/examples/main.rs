//! End-to-end tests of the example programs.
//!
//! These are separate from `engine` because they run the compiled examples, which `cargo test --test NAME` does not build.
//! Run plain `cargo test`, or `cargo build --examples` first.

mod graceful_shutdown;
mod quickstart;
