//! How many may be connected at the same time, and how often one address may connect.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::ServerConfig;
use crate::sync::{Arc, Mutex};
use crate::sys::handles_allowed;

/// Connections by the address that they come from.
#[derive(Debug, Default)]
pub(super) struct Places {
    open: Mutex<HashMap<IpAddr, usize>>,
    /// When the present second began, and the connections that other machines have made in it.
    new: Mutex<(Option<Instant>, HashMap<IpAddr, usize>)>,
}

/// The place of a connection, until it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    places: Arc<Places>,
    from: IpAddr,
}

impl Places {
    /// A place for somebody from this address, if there is one.
    pub(super) fn take(self: &Arc<Self>, from: IpAddr, config: &ServerConfig, now: Instant) -> Option<Place> {
        let mut places = self.open.lock();
        let taken: usize = places.values().sum();
        let by_same = places.get(&from).copied().unwrap_or(0);
        // Each takes a handle, and one more while it sends from a file. The others are for the log.
        if config.get_max_connections().min(handles_allowed() / 3) <= taken
            || (!from.is_loopback() && config.get_max_connections_per_ip() <= by_same)
            || (!from.is_loopback() && config.get_max_connection_creation_rate() < self.count_new(from, now))
        {
            return None;
        }
        places.insert(from, by_same + 1);
        Some(Place { places: Arc::clone(self), from })
    }

    /// Counts an attempt to connect, and returns how many its address has made in this second.
    fn count_new(&self, from: IpAddr, now: Instant) -> usize {
        let (since, counts) = &mut *self.new.lock();
        if since.is_none_or(|since| since + Duration::from_secs(1) <= now) {
            (*since, *counts) = (Some(now), HashMap::new());
        }
        *counts.entry(from).and_modify(|count| *count += 1).or_insert(1)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.places.open.lock();
        if let Some(count) = places.get_mut(&self.from) {
            *count -= 1;
            if *count == 0 {
                places.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_as_many_places_as_the_settings_say() {
        let places = Arc::<Places>::default();
        let config = ServerConfig::new().max_connections(4).max_connections_per_ip(2);
        let take = |from: &str| places.take(from.parse().unwrap(), &config, Instant::now());
        let from_one = [take("192.0.2.1").unwrap(), take("192.0.2.1").unwrap()];
        assert!(take("192.0.2.1").is_none(), "it has its two");
        let local = [take("127.0.0.1").unwrap(), take("127.0.0.1").unwrap()];
        assert!(take("127.0.0.1").is_none(), "all four are taken");
        drop(from_one);
        take("192.0.2.1").unwrap();
        drop(local);
        assert!(places.open.lock().is_empty());
    }

    #[test]
    fn an_address_that_connects_too_often_keeps_only_itself_out() {
        let (places, start) = (Arc::<Places>::default(), Instant::now());
        let config = ServerConfig::new().max_connection_creation_rate(2);
        let admitted = |from: &str, millis| {
            let now = start + Duration::from_millis(millis);
            (0..5).filter_map(|_| places.take(from.parse().unwrap(), &config, now)).count()
        };
        assert_eq!([admitted("192.0.2.1", 0), admitted("192.0.2.1", 999)], [2, 0]);
        assert_eq!([admitted("192.0.2.2", 999), admitted("127.0.0.1", 999)], [2, 5]);
        assert_eq!(admitted("192.0.2.1", 1000), 2);
    }
}
