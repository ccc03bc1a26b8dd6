//! Protocol-level tests of the server. They send requests that real clients never send, or cannot be made to send on
//! demand.

#![expect(clippy::disallowed_methods, reason = "sockets time out by the system clock")]

#[macro_use]
mod wire;

mod access;
mod administration;
mod bad_input;
mod configs;
#[cfg(target_os = "linux")]
mod decompression;
mod fetch_sessions;
mod groups;
mod large_records;
mod listeners;
mod records;
mod released;
mod request_limits;
mod resource_limits;
mod shares;
#[cfg(unix)]
mod store_limit;
mod transactions;
mod versions;
