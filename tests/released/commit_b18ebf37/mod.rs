//! Release 0.1.8, commit b18ebf37. Its command is tested in `cli/tests/released`.
//!
//! It ran the programs of commit 2e802d38, so the same tests check those directories and the replica. `write.rs` is not a module:
//! `write.sh` builds it against the release.

mod api;
#[path = "../commit_e2b94075/data.rs"]
pub(crate) mod data;
mod miss_causes;
mod readers;
#[path = "../commit_e2b94075/replica.rs"]
mod replica;
#[path = "../commit_b1bcdb67/retries.rs"]
mod retries;
mod settings;
#[path = "../commit_2e802d38/spool.rs"]
mod spool;

const COMMIT: &str = "b18ebf37";
