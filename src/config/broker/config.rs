//! The handwritten methods of `BrokerConfig`, and `StoreFullPolicy`.

use std::fmt;
use std::time::Duration;

use super::settings::{BROKER_KEYS, BrokerConfig};
use crate::config::keys;
use crate::config::keys::other::IGNORED_BROKER_KEYS;
use crate::config::topic::config::NO_LIMIT;
use crate::error::Result;

impl BrokerConfig {
    /// Creates a configuration with the defaults. Keys that Kafka also has use Kafka's default, unless their setter
    /// says otherwise.
    pub fn new() -> Self {
        BrokerConfig::default()
    }

    /// Parses keys and values, such as `("store.max.bytes", "1073741824")`. Missing keys keep their default. If a key
    /// is repeated, the last value wins.
    ///
    /// Kafka's stock `server.properties` is accepted unchanged. Keys that only matter in a cluster have no effect,
    /// which is logged. `log.dirs` has no effect either, because the directory is an argument of
    /// [`Broker::open_with`](crate::Broker::open_with).
    ///
    /// Each topic has its own settings. A broker-wide topic default, such as `log.retention.hours`, is therefore
    /// accepted only if it agrees with the default of [`TopicConfig`](crate::TopicConfig). Otherwise the error names
    /// the setter to use.
    ///
    /// ```
    /// use thalweg::BrokerConfig;
    ///
    /// let config = BrokerConfig::from_properties([("max.open.files", "100"), ("store.full.policy", "block")])?;
    /// let error = BrokerConfig::from_properties([("store.max.byte", "1")]).unwrap_err();
    /// assert!(error.to_string().contains("the nearest is store.max.bytes"));
    /// # assert_ne!(config, BrokerConfig::new());
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) for an unknown key, a value of the wrong type or out of
    /// range, a value that requests an unsupported feature, or conflicting values.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut config = BrokerConfig::new();
        keys::apply_properties(BROKER_KEYS, &IGNORED_BROKER_KEYS, &mut config, properties)?;
        config.check()?;
        Ok(config)
    }

    /// Returns every key with its value, in a fixed order and in the format that
    /// [`from_properties`](BrokerConfig::from_properties) parses.
    ///
    /// ```
    /// let properties = thalweg::BrokerConfig::new().to_properties();
    /// assert!(properties.contains(&("store.max.bytes", "-1".to_owned())));
    /// ```
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        keys::to_properties(BROKER_KEYS, self)
    }

    /// Fails with `InvalidConfig` if a value is out of range or values conflict.
    pub(crate) fn check(&self) -> Result<()> {
        keys::check_value_ranges(BROKER_KEYS, self)?;
        self.check_replica()?;
        self.check_groups()
    }
}

/// Getters that convert a stored setting to the type that the engine uses, such as a `Duration` or an `Option`.
impl BrokerConfig {
    /// Returns `max.open.files`, or `None` if it is derived from the process's file limit.
    pub(crate) fn get_max_open_files(&self) -> Option<usize> {
        self.max_open_files.0
    }

    /// Returns `store.max.bytes`, or `None` for no limit.
    pub(crate) fn get_store_max_bytes(&self) -> Option<u64> {
        self.store_max_bytes.0
    }

    /// Returns whether background compaction is enabled, which is the case if `log.cleaner.backoff.ms` is finite.
    pub(crate) fn has_background_compaction(&self) -> bool {
        self.log_cleaner_backoff < NO_LIMIT
    }

    /// Returns whether retention runs without being asked for.
    pub(crate) fn has_background_retention(&self) -> bool {
        self.get_retention_check_interval() < NO_LIMIT
    }

    /// Returns whether committed offsets are checked for expiry.
    pub(crate) fn has_background_offset_expiry(&self) -> bool {
        self.get_offsets_retention_check_interval() < NO_LIMIT
    }

    /// Returns `log.cleaner.io.buffer.load.factor`, from 0.1 to 1.
    pub(crate) fn get_log_cleaner_io_buffer_load_factor(&self) -> f64 {
        self.log_cleaner_io_buffer_load_factor.0
    }

    /// Returns `log.cleaner.io.max.bytes.per.second`, or `None` for no limit.
    pub(crate) fn get_log_cleaner_io_max_bytes_per_second(&self) -> Option<u64> {
        self.log_cleaner_io_max_bytes_per_second.0
    }

    /// Returns `offsets.retention.minutes` as a duration.
    pub(crate) fn get_offsets_retention(&self) -> Duration {
        Duration::from_secs(self.offsets_retention_minutes * 60)
    }
}

/// The policy for a record that would make the data directory exceed `store.max.bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum StoreFullPolicy {
    /// The record is rejected with [`StoreFull`](crate::ErrorKind::StoreFull).
    #[default]
    Refuse,
    /// `send` blocks until records are deleted. If the producer or the broker closes, or `max.block.ms` expires first,
    /// the record is rejected. If the sending thread is also the one that deletes records, nothing frees space while it
    /// waits.
    Block,
    /// The oldest records of all topics are deleted until the record fits and 5% of the limit is free. They go in whole segments, in
    /// the order of their largest timestamp. A segment that is much of its log or of the store is trimmed instead. Records that are not
    /// yet visible to consumers are never deleted, nor are those of topics whose `cleanup.policy` lacks `delete`. If that does not
    /// free enough space, the record is rejected.
    ///
    /// The sending thread performs the deletion, including its syncs.
    DropOldest,
}

impl StoreFullPolicy {
    /// Returns the name used in properties: `refuse`, `block` or `drop-oldest`.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            StoreFullPolicy::Refuse => "refuse",
            StoreFullPolicy::Block => "block",
            StoreFullPolicy::DropOldest => "drop-oldest",
        }
    }

    /// The inverse of [`name`](StoreFullPolicy::name).
    ///
    /// ```
    /// use thalweg::StoreFullPolicy;
    /// assert_eq!(StoreFullPolicy::from_name("drop-oldest"), Some(StoreFullPolicy::DropOldest));
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [StoreFullPolicy::Refuse, StoreFullPolicy::Block, StoreFullPolicy::DropOldest];
        all.into_iter().find(|policy| policy.name() == name)
    }
}

impl fmt::Display for StoreFullPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::keys::I32_MAX;

    #[test]
    fn getters_return_configured_values() {
        let config = BrokerConfig::new()
            .log_cleaner_backoff(Duration::from_secs(4))
            .log_cleaner_dedupe_buffer_size(2 << 20)
            .log_cleaner_io_buffer_load_factor(0.75)
            .log_cleaner_io_max_bytes_per_second(Some(7))
            .offsets_retention_check_interval(Duration::from_secs(6));
        assert_eq!(config.get_log_cleaner_backoff(), Duration::from_secs(4));
        assert_eq!(config.get_log_cleaner_dedupe_buffer_size(), 2 << 20);
        assert_eq!(config.get_log_cleaner_io_buffer_load_factor().to_string(), "0.75");
        assert_eq!(config.get_log_cleaner_io_max_bytes_per_second(), Some(7));
        assert_eq!(config.get_offsets_retention_check_interval(), Duration::from_secs(6));
    }

    #[test]
    fn offsets_retention_is_rounded_up_to_whole_minutes() {
        let kept = |time| BrokerConfig::new().offsets_retention(time).get_offsets_retention();
        assert_eq!(kept(Duration::from_secs(3 * 60)), Duration::from_secs(3 * 60));
        assert_eq!(kept(Duration::from_nanos(1)), Duration::from_secs(60));
        assert_eq!(kept(Duration::MAX), Duration::from_secs(I32_MAX * 60));
        assert_eq!(kept(Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn cleaner_rate_accepts_kafka_floating_point_values() {
        for (text, rate) in [
            ("1.7976931348623157E308", None),
            ("9.3e18", None),
            ("-1", None),
            ("1000000.0", Some(1_000_000)),
            ("0.1", Some(1)),
            ("9007199254740993", Some(9_007_199_254_740_993)),
        ] {
            let config = BrokerConfig::from_properties([("log.cleaner.io.max.bytes.per.second", text)]).unwrap();
            assert_eq!(config.get_log_cleaner_io_max_bytes_per_second(), rate, "{text}");
        }
        for text in ["0", "0.0", "-1.5", "NaN", "-inf"] {
            BrokerConfig::from_properties([("log.cleaner.io.max.bytes.per.second", text)]).unwrap_err();
        }
    }
}
