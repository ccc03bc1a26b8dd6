//! Tests of connections to a running broker. Both ends are in this process; `cli/tests/processes` uses several.

mod administration;
mod producer;
mod queue;
mod socket;
mod stop_rules;

use std::time::Duration;

use thalweg::{Broker, BrokerConfig, Connection, ConnectionConfig};

/// A timeout that a passing test never reaches.
const LONG: Duration = Duration::from_secs(60);

/// A running broker, with a connection to it.
struct Pair {
    connection: Connection,
    broker: Broker,
    config: BrokerConfig,
    dir: tempfile::TempDir,
}

impl Pair {
    fn new() -> Self {
        Pair::with(BrokerConfig::new(), ConnectionConfig::new())
    }

    fn with(config: BrokerConfig, connection: ConnectionConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open_with(dir.path(), config.clone()).unwrap();
        Pair { connection: Broker::connect_with(dir.path(), connection).unwrap(), broker, config, dir }
    }

    /// Closes the broker, and waits until the connection has noticed.
    fn stop(&self) {
        self.broker.shutdown().unwrap();
        crate::support::eventually("the connection is lost", || self.connection.owner_process_id().is_none());
    }

    fn start(&mut self) {
        self.broker = Broker::open_with(self.dir.path(), self.config.clone()).unwrap();
    }
}
