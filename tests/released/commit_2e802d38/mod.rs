//! Release 0.1.7, commit 2e802d38. It added no configuration key. Its command is tested in `cli/tests/released`.
//!
//! It ran the programs of commit b1bcdb67, so the same tests check those directories and the replica. `write.rs` is not a module:
//! `write.sh` builds it against the release.

mod api;
#[path = "../commit_e2b94075/data.rs"]
pub(crate) mod data;
mod miss_causes;
#[path = "../commit_e2b94075/replica.rs"]
mod replica;
#[path = "../commit_b1bcdb67/retries.rs"]
mod retries;
mod spool;

const COMMIT: &str = "2e802d38";
