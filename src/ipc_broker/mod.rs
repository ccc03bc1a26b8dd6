//! The local socket, through which other processes use a broker. The protocol and its client are in `ipc`.
//!
//! - [`listener`] accepts connections, and starts one thread for each.
//! - [`session`] is that thread. It owns all state of its connection, so a slow client delays only itself.
//! - [`request`] lists all calls, and decides where each one runs.
//! - [`connection`] is the public handle of the other process, and [`admin_calls`] has its administrative calls.
//!
//! The module stores nothing but the socket's file.

mod admin_calls;
mod backup;
mod connection;
mod dead_letters;
mod group_commit;
mod listener;
#[cfg(test)]
mod released_tests;
mod request;
mod session;
#[cfg(test)]
#[cfg(all(unix, not(thalweg_portable)))]
mod tests;

pub use connection::{Connection, OwnerKind};
pub(crate) use listener::IpcListener;
#[cfg(feature = "_fuzzing")]
pub(crate) use request::check_frame_round_trip;
