//! Every public item of commit 3c85d3d, with its type, fields and trait implementations. The test is that it compiles.
//!
//! `api.py` generated the other files from that commit's rustdoc JSON, except for `traits.rs`.

#![allow(warnings, clippy::all, reason = "generated signatures that are compiled and never called")]

mod admin;
#[cfg(feature = "avro")]
mod avro;
mod config;
mod consumer;
mod fetch;
#[cfg(feature = "kafka")]
mod kafka;
mod paths;
mod producer;
mod queue;
mod root;
#[cfg(feature = "serde")]
mod serde;
mod serialization;
#[cfg(feature = "server")]
mod server;
mod simulation;
mod traits;
mod typed;

/// Features that were added after the first release. `unexpected_cfgs` reports one that is removed.
#[deny(unexpected_cfgs)]
const FEATURES: [bool; 4] =
    [cfg!(feature = "kafka"), cfg!(feature = "kafka-ssl"), cfg!(feature = "metrics"), cfg!(feature = "server")];
