//! Sockets and connections, and the limits that keep one client from harming the others.

mod connection;
mod connection_limits;
mod frames;
mod listener;
mod memory;
mod network;
mod socket;

pub(super) use listener::Listener;
pub(super) use network::ConnectionAcceptor;
