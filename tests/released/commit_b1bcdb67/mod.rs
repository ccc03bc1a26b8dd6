//! The fifth release, commit b1bcdb67. It added no setting. Its command is tested in `cli/tests/released`.
//!
//! It ran the program that wrote the fourth release's directories and replica, so those tests are included again. `write.rs` is not a
//! module: `write.sh` builds it against that commit.

mod api;
#[path = "../commit_e2b94075/data.rs"]
pub(crate) mod data;
#[path = "../commit_e2b94075/replica.rs"]
mod replica;
mod retries;

const COMMIT: &str = "b1bcdb67";
