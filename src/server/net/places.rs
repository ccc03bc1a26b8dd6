//! How many may be connected at the same time.

use std::collections::HashMap;
use std::net::IpAddr;

use crate::config::ServerConfig;
use crate::sync::{Arc, Mutex};
use crate::sys::handles_allowed;

/// Connections by the address that they come from.
#[derive(Debug, Default)]
pub(super) struct Places(Mutex<HashMap<IpAddr, usize>>);

/// The place of a connection, until it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    places: Arc<Places>,
    from: IpAddr,
}

impl Places {
    /// A place for somebody from this address, if there is one.
    pub(super) fn take(self: &Arc<Self>, from: IpAddr, config: &ServerConfig) -> Option<Place> {
        let mut places = self.0.lock();
        let taken: usize = places.values().sum();
        let by_same = places.get(&from).copied().unwrap_or(0);
        // Each takes a handle, and one more while it sends from a file. The others are for the log.
        if config.get_max_connections().min(handles_allowed() / 3) <= taken
            || (!from.is_loopback() && config.get_max_connections_per_ip() <= by_same)
        {
            return None;
        }
        places.insert(from, by_same + 1);
        Some(Place { places: Arc::clone(self), from })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.places.0.lock();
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
        let take = |from: &str| places.take(from.parse().unwrap(), &config);
        let from_one = [take("192.0.2.1").unwrap(), take("192.0.2.1").unwrap()];
        assert!(take("192.0.2.1").is_none(), "it has its two");
        let local = [take("127.0.0.1").unwrap(), take("127.0.0.1").unwrap()];
        assert!(take("127.0.0.1").is_none(), "all four are taken");
        drop(from_one);
        take("192.0.2.1").unwrap();
        drop(local);
        assert!(places.0.lock().is_empty());
    }
}
