//! The public items that commit 2e802d38 added, with their types, fields and trait implementations. The test is that it compiles.
//!
//! `api.py` generated the other files from the rustdoc JSON of that commit and of a97eaebf.

#![allow(warnings, clippy::all, reason = "generated signatures that are compiled and never called")]

mod admin;
#[cfg(feature = "kafka")]
mod kafka;
mod paths;
mod queue;
mod root;
