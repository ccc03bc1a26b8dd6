//! The public items that commit 58814e4d added, with their types, fields and trait implementations. The test is that it compiles.
//!
//! `api.py` generated the other files from the rustdoc JSON of that commit and of 3c85d3d.

#![allow(warnings, clippy::all, reason = "generated signatures that are compiled and never called")]

mod admin;
mod config;
mod consumer;
#[cfg(feature = "cron")]
mod cron;
#[cfg(feature = "kafka")]
mod kafka;
mod paths;
mod producer;
mod queue;
mod root;
#[cfg(feature = "serde")]
mod serde;
#[cfg(feature = "server")]
mod server;
mod simulation;
mod typed;

/// The feature that this release added. `unexpected_cfgs` reports it if it is removed.
#[deny(unexpected_cfgs)]
const FEATURE: bool = cfg!(feature = "cron");
