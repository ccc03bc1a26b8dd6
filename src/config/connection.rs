//! The settings of a connection to another process.

use std::time::Duration;

/// The settings of a [`Connection`](crate::Connection).
///
/// ```
/// use std::time::Duration;
///
/// let config = thalweg::ConnectionConfig::new().connect_timeout(Duration::from_secs(30));
/// # assert_ne!(config, thalweg::ConnectionConfig::new());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionConfig {
    connect_timeout: Duration,
    reconnect_timeout: Duration,
}

impl ConnectionConfig {
    /// Returns the defaults.
    pub fn new() -> Self {
        ConnectionConfig { connect_timeout: Duration::ZERO, reconnect_timeout: Duration::from_secs(60) }
    }

    /// Sets how long [`Broker::connect_with`](crate::Broker::connect_with) waits for a process to open the directory. The
    /// default is zero. Set it for a worker that may start before the application.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets how long a call waits for the directory to be opened again, after the connection was lost. The default is one
    /// minute. The connection itself never stops trying, so later calls can succeed.
    pub fn reconnect_timeout(mut self, timeout: Duration) -> Self {
        self.reconnect_timeout = timeout;
        self
    }

    pub(crate) fn get_connect_timeout(&self) -> Duration {
        self.connect_timeout
    }

    pub(crate) fn get_reconnect_timeout(&self) -> Duration {
        self.reconnect_timeout
    }
}

impl Default for ConnectionConfig {
    fn default() -> Self {
        ConnectionConfig::new()
    }
}
