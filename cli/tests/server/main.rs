//! The server, request by request: what real clients do not send, or not on command.

#![expect(clippy::unwrap_used, reason = "a test that fails should fail at once")]

#[macro_use]
mod wire;

mod records;
