//! The fourth release, commit e2b94075. Its command is tested in `cli/tests/released`.
//!
//! `write.rs` is not a module: `write.sh` builds it against that commit.

mod api;
pub(crate) mod data;
mod replica;
mod settings;

const COMMIT: &str = "e2b94075";
