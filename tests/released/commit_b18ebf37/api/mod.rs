//! The public items that commit b18ebf37 added, with their types, fields and trait implementations. The test is that it compiles.
//!
//! `api.py` generated the other files from the rustdoc JSON of that commit and of 2e802d38.

#![allow(warnings, clippy::all, reason = "generated signatures that are compiled and never called")]

mod admin;
mod config;
mod fetch;
mod paths;
mod root;
mod simulation;
