//! A broker for tests of programs that use Kafka's clients. Needs the feature `server`.
//!
//! ```
//! let kafka = thalweg::testing::server()?;
//! kafka.broker().create_topic("orders", 3, thalweg::TopicConfig::new())?;
//! println!("bootstrap.servers={}", kafka.bootstrap_servers());
//! # thalweg::Result::Ok(())
//! ```

use std::path::Path;

use tempfile::TempDir;

use crate::broker::Broker;
use crate::config::{BrokerConfig, ServerConfig, TopicConfig};
use crate::error::{Error, Result};
use crate::server::Server;
use crate::types::Durability;

/// A server with its broker and temporary directory. Dropping it stops the server and the broker, and removes the
/// directory.
#[derive(Debug)]
pub struct TestServer {
    // Dropped in this order.
    server: Server,
    broker: Broker,
    dir: TempDir,
}

/// Starts a server on a free port of 127.0.0.1, with a new broker in a temporary directory.
///
/// Topics are created automatically on request, any replication factor is accepted, and records are acknowledged
/// without an fsync.
///
/// # Errors
///
/// Fails if the directory cannot be created, no port can be bound, or a thread cannot be started.
pub fn server() -> Result<TestServer> {
    let topics = TopicConfig::new().durability(Durability::Os);
    let config = ServerConfig::new().any_replication_factor(true).topic_defaults(topics);
    server_with(BrokerConfig::new().store_reserve_bytes(0), config)
}

/// Like [`server`], with the given settings. `listeners` is overridden.
///
/// # Errors
///
/// See [`Broker::open_with`] and [`Server::bind`].
pub fn server_with(broker: BrokerConfig, server: ServerConfig) -> Result<TestServer> {
    let dir = TempDir::with_prefix("thalweg-");
    let dir = dir.map_err(|error| Error::io("create a temporary directory", &std::env::temp_dir(), error))?;
    let broker = Broker::open_with(dir.path(), broker)?;
    let server = Server::bind(&broker, server.listeners("127.0.0.1:0"))?;
    Ok(TestServer { server, broker, dir })
}

impl TestServer {
    /// Returns the address to use for `bootstrap.servers`.
    pub fn bootstrap_servers(&self) -> String {
        self.server.local_addr().to_string()
    }

    /// Returns the broker, for preparing topics and inspecting what clients have written.
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Returns the data directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}
