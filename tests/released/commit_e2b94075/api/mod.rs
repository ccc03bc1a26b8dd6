//! The public items that commit e2b94075 added, with their types, fields and trait implementations. The test is that it compiles.
//!
//! `api.py` generated the other files from the rustdoc JSON of that commit and of 58814e4d.

#![allow(warnings, clippy::all, reason = "generated signatures that are compiled and never called")]

mod admin;
mod config;
mod fetch;
#[cfg(feature = "kafka")]
mod kafka;
mod paths;
mod queue;
mod replica;
mod root;
mod simulation;

/// The feature that this release added. `unexpected_cfgs` reports it if it is removed.
#[deny(unexpected_cfgs)]
const FEATURE: bool = cfg!(feature = "s3");
