//! Limits on the number of open connections and on each address's connection rate.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::ServerConfig;
use crate::sync::{Arc, Mutex};
use crate::sys::handles_allowed;

/// Counts connections per client IP address.
#[derive(Debug, Default)]
pub(super) struct ConnectionLimiter {
    open_connections_by_ip: Mutex<HashMap<IpAddr, usize>>,
    /// The start of the current one-second window, and the connection attempts in it from each non-loopback address.
    recent_attempts: Mutex<(Option<Instant>, HashMap<IpAddr, usize>)>,
}

/// Counts one connection against the limits until it is dropped.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    peer_ip: IpAddr,
}

impl ConnectionLimiter {
    /// Returns a permit for a connection from this address, or `None` if a limit is reached.
    pub(super) fn try_acquire(
        self: &Arc<Self>,
        from: IpAddr,
        config: &ServerConfig,
        now: Instant,
    ) -> Option<ConnectionPermit> {
        let mut open = self.open_connections_by_ip.lock();
        let taken: usize = open.values().sum();
        let from_same_ip = open.get(&from).copied().unwrap_or(0);
        // Allow at most a third as many connections as the process may have file descriptors. Each connection uses up
        // to two (its socket, and a file during `sendfile`), which leaves a third for log files.
        if config.get_max_connections().min(handles_allowed() / 3) <= taken
            || (!from.is_loopback() && config.get_max_connections_per_ip() <= from_same_ip)
            || (!from.is_loopback() && config.get_max_connection_creation_rate() < self.count_attempt(from, now))
        {
            return None;
        }
        open.insert(from, from_same_ip + 1);
        Some(ConnectionPermit { limiter: Arc::clone(self), peer_ip: from })
    }

    /// Counts a connection attempt, and returns the number of attempts from this address in the current second.
    fn count_attempt(&self, from: IpAddr, now: Instant) -> usize {
        let (since, counts) = &mut *self.recent_attempts.lock();
        if since.is_none_or(|since| since + Duration::from_secs(1) <= now) {
            (*since, *counts) = (Some(now), HashMap::new());
        }
        *counts.entry(from).and_modify(|count| *count += 1).or_insert(1)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.limiter.open_connections_by_ip.lock();
        match open.get_mut(&self.peer_ip) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = open.remove(&self.peer_ip),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_and_per_ip_connection_limits_are_enforced() {
        let limiter = Arc::<ConnectionLimiter>::default();
        let config = ServerConfig::new().max_connections(4).max_connections_per_ip(2);
        let take = |from: &str| limiter.try_acquire(from.parse().unwrap(), &config, Instant::now());
        let from_one = [take("192.0.2.1").unwrap(), take("192.0.2.1").unwrap()];
        assert!(take("192.0.2.1").is_none(), "max.connections.per.ip should be reached");
        let local = [take("127.0.0.1").unwrap(), take("127.0.0.1").unwrap()];
        assert!(take("127.0.0.1").is_none(), "max.connections should be reached");
        drop(from_one);
        take("192.0.2.1").unwrap();
        drop(local);
        assert!(limiter.open_connections_by_ip.lock().is_empty());
    }

    #[test]
    fn connection_rate_limit_affects_only_the_offending_address() {
        let (limiter, start) = (Arc::<ConnectionLimiter>::default(), Instant::now());
        let config = ServerConfig::new().max_connection_creation_rate(2);
        let admitted = |from: &str, millis| {
            let now = start + Duration::from_millis(millis);
            (0..5).filter_map(|_| limiter.try_acquire(from.parse().unwrap(), &config, now)).count()
        };
        assert_eq!([admitted("192.0.2.1", 0), admitted("192.0.2.1", 999)], [2, 0]);
        assert_eq!([admitted("192.0.2.2", 999), admitted("127.0.0.1", 999)], [2, 5]);
        assert_eq!(admitted("192.0.2.1", 1000), 2);
    }
}
