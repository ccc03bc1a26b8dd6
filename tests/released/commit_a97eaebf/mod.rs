//! Release 0.1.6, commit a97eaebf.
//!
//! Its public API, settings, commands and flags are those of commit b1bcdb67, so the tests of the earlier releases cover them. Its
//! directories and its replica were written by the same programs as that commit's, so the same tests check them.

#[path = "../commit_e2b94075/data.rs"]
pub(crate) mod data;
mod interrupted;
#[path = "../commit_e2b94075/replica.rs"]
mod replica;
#[path = "../commit_b1bcdb67/retries.rs"]
mod retries;

const COMMIT: &str = "a97eaebf";
