//! A server for Kafka's clients. Needs the feature `server`.
//!
//! A [`Server`] lets Kafka's clients connect to a broker that is open in this process. They share its topics and groups with local
//! producers and consumers. The [manual](crate::manual::server) says who gets in, and what differs from Kafka.

// From the bottom: `protocol` has Kafka's messages, `access` knows who may do what, `calls` turns requests into answers, and `net`
// has the sockets. Each connection is a task. The server stores nothing: all that survives is the broker's.

mod access;
mod client;
#[cfg(test)]
mod durability_tests;
mod handlers;
mod log_rate_limiter;
mod net;
mod protocol;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod server;
mod threads;

pub use access::{remove_user, set_password};
#[cfg(feature = "_fuzzing")]
pub(crate) use protocol::decode_request;
pub use server::Server;

pub use crate::config::{ClientAuth, ServerConfig};
