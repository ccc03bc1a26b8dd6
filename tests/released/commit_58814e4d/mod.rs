//! The third release, commit 58814e4d. Its command is tested in `cli/tests/released`, its server in `tests/server/released.rs`, and
//! its socket protocol in `src/ipc_broker/released_tests.rs`.
//!
//! `write.rs` is not a module: `write.sh` builds it against that commit.

mod api;
mod data;
mod settings;
