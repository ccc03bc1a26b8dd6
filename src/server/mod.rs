//! A server that speaks the Kafka protocol. Requires the feature `server`.
//!
//! A [`Server`] lets Kafka clients connect to a broker that is open in this process. They share its topics and groups
//! with local producers and consumers. The [manual](crate::manual::server) covers authentication, authorization and the
//! differences from Kafka.

// The layers, from the bottom: `protocol` encodes Kafka's messages, `access` authenticates and authorizes, `handlers`
// turns requests into responses, and `net` owns the sockets. Each connection is one task. The server has no persistent
// state of its own: the broker stores everything.

mod access;
mod client;
#[cfg(test)]
mod durability_tests;
mod fetch_session;
mod handlers;
mod log_rate_limiter;
mod net;
mod protocol;
mod resource_limits;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod server;
mod store_limit;
mod threads;

pub use access::{list_users, remove_user, set_password};
#[cfg(feature = "_fuzzing")]
pub(crate) use protocol::decode_request;
pub use server::Server;

pub use crate::config::{ClientAuth, ServerConfig};
