//! Settings of a broker.

use std::fmt;
use std::time::Duration;

use super::settings::{BROKER_KEYS, BrokerConfig};
use crate::config::keys;
use crate::config::keys::other::OTHER_BROKER_KEYS;
use crate::config::topic::config::NO_LIMIT;
use crate::error::Result;

impl BrokerConfig {
    /// The defaults: Kafka's where Kafka has the key.
    pub fn new() -> Self {
        BrokerConfig::defaults()
    }

    /// Reads keys and values, such as `("store.max.bytes", "1073741824")`. Keys that are missing keep their default; of a
    /// key that is there twice the last value counts.
    ///
    /// The `server.properties` that comes with Kafka is read as it is. What only means something with more than one machine has
    /// no effect, and the log says so; `log.dirs` is one of these keys, since the directory is an argument of
    /// [`Broker::open_with`](crate::Broker::open_with). Each topic is given its own settings, so what is a default for all
    /// topics there, such as `log.retention.hours`, is accepted if topics have it anyway. Otherwise it is refused, and the
    /// error names the setter of [`TopicConfig`](crate::TopicConfig) that does it.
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
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) for a key that this version does not honour, for a value that is not
    /// of the key's type or out of its range, for one that asks for what this engine does not do, and for values that contradict
    /// each other.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut config = BrokerConfig::new();
        keys::read((BROKER_KEYS, &OTHER_BROKER_KEYS), &mut config, properties)?;
        config.check()?;
        Ok(config)
    }

    /// Every key with its value, in a fixed order and in the spelling that
    /// [`from_properties`](BrokerConfig::from_properties) reads.
    ///
    /// ```
    /// let properties = thalweg::BrokerConfig::new().to_properties();
    /// assert!(properties.contains(&("store.max.bytes", "-1".to_owned())));
    /// ```
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        keys::write(BROKER_KEYS, self)
    }

    /// Refuses values out of range and values that contradict each other: `InvalidConfig`.
    pub(crate) fn check(&self) -> Result<()> {
        keys::check(BROKER_KEYS, self)?;
        self.check_groups()
    }
}

/// What the engine reads in another form than it was set.
impl BrokerConfig {
    /// `max.open.files`; `None` for as many as suit the process.
    pub(crate) fn get_max_open_files(&self) -> Option<usize> {
        self.max_open_files.0
    }

    /// `group.consumer.assignors`: the first is the default.
    pub(crate) fn get_group_consumer_assignors(&self) -> &[String] {
        &self.group_consumer_assignors
    }

    /// `store.max.bytes`; `None` for no limit.
    pub(crate) fn get_store_max_bytes(&self) -> Option<u64> {
        self.store_max_bytes.0
    }

    /// Whether that ever ends.
    pub(crate) fn compacts_by_itself(&self) -> bool {
        self.log_cleaner_backoff < NO_LIMIT
    }

    /// `log.cleaner.io.buffer.load.factor`, from 0.1 to 1.
    pub(crate) fn get_log_cleaner_io_buffer_load_factor(&self) -> f64 {
        self.log_cleaner_io_buffer_load_factor.0
    }

    /// `log.cleaner.io.max.bytes.per.second`; `None` for no limit.
    pub(crate) fn get_log_cleaner_io_max_bytes_per_second(&self) -> Option<u64> {
        self.log_cleaner_io_max_bytes_per_second.0
    }

    /// `offsets.retention.minutes`.
    pub(crate) fn get_offsets_retention(&self) -> Duration {
        Duration::from_secs(self.offsets_retention_minutes * 60)
    }
}

impl Default for BrokerConfig {
    fn default() -> Self {
        BrokerConfig::new()
    }
}

/// What becomes of a record for which the store has no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum StoreFullPolicy {
    /// It is refused with [`StoreFull`](crate::ErrorKind::StoreFull).
    #[default]
    Refuse,
    /// `send` waits until records are deleted, the broker is closed, or the producer's `max.block.ms` is over; then the
    /// record is refused all the same. A thread that sends and is also the one that would delete waits for itself.
    Block,
    /// The oldest segments of the store go until it fits, with a twentieth of the limit to spare: the one whose largest
    /// timestamp is the smallest first, and active ones only where nothing else is left. Nothing goes that cannot be seen
    /// yet, nor of topics whose `cleanup.policy` does not delete. If that is not enough, the record is refused.
    ///
    /// The thread that sends does the work, its syncs included.
    DropOldest,
}

impl StoreFullPolicy {
    /// The value's name in properties: `refuse`, `block` or `drop-oldest`.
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
    fn the_engine_reads_what_was_set() {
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
    fn offsets_are_kept_for_whole_minutes() {
        let kept = |time| BrokerConfig::new().offsets_retention(time).get_offsets_retention();
        assert_eq!(kept(Duration::from_secs(3 * 60)), Duration::from_secs(3 * 60));
        assert_eq!(kept(Duration::from_nanos(1)), Duration::from_secs(60));
        assert_eq!(kept(Duration::MAX), Duration::from_secs(I32_MAX * 60));
        assert_eq!(kept(Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn kafkas_rates_are_read() {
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
