//! The server, request by request: what real clients do not send, or not on command.

#![expect(clippy::unwrap_used, reason = "a test that fails should fail at once")]
#![expect(clippy::disallowed_methods, reason = "sockets time out by the system clock")]

#[macro_use]
mod wire;

mod access;
mod administration;
mod bad_input;
mod groups;
mod listeners;
mod records;
mod released;
mod shares;
mod transactions;
