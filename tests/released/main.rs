//! What was released stays: programs that were written for the first released version, commit ddf2e0a, compile and find the
//! settings and defaults that they know, and directories that it wrote open whole. The modules `commit_*`
//! do the same for the later releases.
//!
//! A failure here means that a change breaks somebody. Add what is new beside what is there, and leave these files as they
//! are.

#![allow(clippy::duplicate_mod, reason = "the same tests check the data of several releases")]

mod api;
#[macro_use]
mod api_macros;
mod archive;
mod commit_2e802d38;
mod commit_3a0e6625;
mod commit_3c85d3d;
mod commit_58814e4d;
mod commit_a97eaebf;
mod commit_b18ebf37;
mod commit_b1bcdb67;
mod commit_e2b94075;
mod data;
mod opened;
mod settings;
#[expect(dead_code, reason = "the rest of it runs with the released version")]
mod write;
