//! The public items that commit b1bcdb67 added, with their types, fields and trait implementations. The test is that it compiles.
//!
//! `api.py` generated the other files from the rustdoc JSON of that commit and of e2b94075.

#![allow(warnings, clippy::all, reason = "generated signatures that are compiled and never called")]

mod admin;
mod config;
mod consumer;
#[cfg(feature = "kafka")]
mod kafka;
mod paths;
mod producer;
mod queue;
mod root;
#[cfg(feature = "serde")]
mod serde;
mod simulation;
mod typed;
