//! The whole broker, with its threads, under a seeded scheduler with virtual time and a simulated disk.
//!
//! A seed chooses a [`plan`]. The [`lifecycle`] then starts one [`process`] after another on the same directory. In each, [`actors`]
//! call the public API and tell the [`models`] what they see. The [`devices`] inject faults, and begin the [`branches`] that ask
//! what a power cut would leave. The [`enumeration`] interrupts each sync point in turn. README.md in this folder explains how to
//! replay a seed and how to add an actor, and lists what is checked.

mod actors;
mod aims;
mod allowances;
mod branches;
mod connected;
mod devices;
mod enumeration;
mod executor;
mod history;
mod known_faults;
mod lifecycle;
mod models;
mod offline;
mod plan;
mod process;
mod random;
mod run;
mod search;
#[path = "../../../src/search_size.rs"]
mod search_size;
mod settings;
mod variables;
mod world;
