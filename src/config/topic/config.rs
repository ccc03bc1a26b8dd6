//! The handwritten methods of `TopicConfig`: parsing, validation and getters.

use std::time::Duration;

use super::cleanup_policy::CleanupPolicy;
use super::settings::{TOPIC_KEYS, TopicConfig};
use crate::config::keys::{self, invalid_config_error};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;
use crate::types::{Durability, whole_millis};

impl TopicConfig {
    /// Returns whether the topic keeps its records until share groups have finished them, and then deletes them.
    pub(crate) fn is_job_queue(&self) -> bool {
        self.get_retention_share_hold() && self.get_cleanup_policy().deletes()
    }

    /// Returns whether `retention.ms` and `retention.bytes` can delete records.
    pub(crate) fn expires_records(&self) -> bool {
        self.get_cleanup_policy().deletes() && self.get_retention_groups().is_empty()
    }

    /// Returns whether `retention.groups` has this name.
    pub(crate) fn waits_for_group(&self, group: &str) -> bool {
        self.get_retention_groups().binary_search_by(|name| name.as_str().cmp(group)).is_ok()
    }

    /// Returns whether headers with the prefix `__job.` are removed from the records that applications write. The jobs
    /// layer trusts them, so a copy would take the id or the key of another job.
    pub(crate) fn reserves_job_headers(&self) -> bool {
        self.get_retention_share_hold()
    }

    /// Creates a configuration with Kafka's defaults, with three exceptions that suit an engine without replicas:
    /// `durability` is `fsync`, `flush.ms` is one second (it matters for `durability=interval` only), and
    /// `segment.bytes` is 128 MiB.
    pub fn new() -> Self {
        TopicConfig::default()
    }

    /// Parses Kafka's topic properties, such as `("segment.bytes", "1048576")`. Missing keys keep their default. If a
    /// key is repeated, the last value wins.
    ///
    /// Kafka keys that only matter in a cluster, such as `min.insync.replicas=1`, have no effect, which is logged.
    /// Whitespace around keys and values is ignored, and keys that start with `#` or `!` are comments.
    ///
    /// ```
    /// use thalweg::TopicConfig;
    ///
    /// let config = TopicConfig::from_properties([("cleanup.policy", "compact"), ("segment.ms", "3600000")])?;
    /// let error = TopicConfig::from_properties([("segment.byte", "1048576")]).unwrap_err();
    /// assert!(error.to_string().contains("the nearest is segment.bytes"));
    /// # assert_ne!(config, TopicConfig::new());
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidConfig`] for an unknown key, a value of the wrong type or out of range, a value that
    /// requests an unsupported feature, such as `min.insync.replicas=2`, or conflicting values.
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        TopicConfig::new().with_properties(properties)
    }

    /// Returns every key with its value, in a fixed order and in the format that
    /// [`from_properties`](TopicConfig::from_properties) parses. `internal.segment.bytes` and `retention.groups` are
    /// included only if they have a value.
    ///
    /// ```
    /// let properties = thalweg::TopicConfig::new().to_properties();
    /// assert!(properties.contains(&("durability", "fsync".to_owned())));
    /// ```
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        keys::to_properties(TOPIC_KEYS, self)
    }

    pub(crate) fn has_log_append_time(&self) -> bool {
        self.get_message_timestamp_type() == crate::types::TimestampType::LogAppendTime
    }

    /// Returns whether a setting is valid in Kafka, but needs replicas or tiered storage.
    #[cfg(feature = "server")]
    pub(crate) fn needs_cluster(key: &str, value: &str) -> bool {
        match key {
            "min.insync.replicas" => value.parse().is_ok_and(|count: i32| 1 < count),
            "remote.storage.enable" => value.eq_ignore_ascii_case("true"),
            _ => false,
        }
    }

    /// Fails with [`ErrorKind::InvalidConfig`] if a value is out of range or values conflict.
    pub(crate) fn check(&self) -> Result<()> {
        keys::check_value_ranges(TOPIC_KEYS, self)?;
        self.check_compaction_lags()?;
        self.check_retention_groups()?;
        self.check_interval_durability_has_flush_limit()
    }

    fn check_retention_groups(&self) -> Result<()> {
        let groups = self.get_retention_groups();
        let expected = if self.cleanup_policy != CleanupPolicy::Delete {
            "no group, because the setting needs cleanup.policy=delete"
        } else if self.retention_share_hold {
            "no group, because retention.share.hold makes the topic a queue, which keeps its jobs until they are finished"
        } else {
            return Ok(());
        };
        if groups.is_empty() {
            Ok(())
        } else {
            Err(invalid_config_error("retention.groups", &groups.join(","), expected))
        }
    }

    /// Fails if `min.compaction.lag.ms` exceeds `max.compaction.lag.ms`. Follows Kafka's `LogConfig.validateValues`.
    fn check_compaction_lags(&self) -> Result<()> {
        if self.max_compaction_lag < self.min_compaction_lag {
            return Err(invalid_config_error(
                "min.compaction.lag.ms",
                &whole_millis(self.min_compaction_lag).to_string(),
                "at most max.compaction.lag.ms",
            ));
        }
        Ok(())
    }

    /// Fails if `durability` is `interval` but neither `flush.ms` nor `flush.messages` has a limit, since neither would
    /// ever trigger a sync.
    fn check_interval_durability_has_flush_limit(&self) -> Result<()> {
        let unbounded = self.flush_interval == NO_LIMIT && self.flush_messages == i64::MAX as u64;
        if self.durability == Durability::Interval && unbounded {
            return Err(invalid_config_error(
                "flush.ms",
                &whole_millis(self.flush_interval).to_string(),
                "flush.ms or flush.messages to be set, because durability=interval needs a sync trigger",
            ));
        }
        Ok(())
    }
}

/// The getters whose values need a conversion. All getters have the prefix `get_`, because the builder-style setters use the unprefixed names.
impl TopicConfig {
    /// Returns the size at which a segment rolls, in bytes: `internal.segment.bytes` if it is set, otherwise
    /// `segment.bytes`.
    pub fn get_segment_bytes(&self) -> u64 {
        self.internal_segment_bytes.unwrap_or(self.segment_bytes)
    }

    /// Returns these settings with segments of at least `bytes`. It changes `internal.segment.bytes` if that is set.
    pub(crate) fn with_segment_bytes_in_effect(&self, bytes: u64) -> Self {
        match self.internal_segment_bytes {
            Some(_) => self.clone().internal_segment_bytes(bytes),
            None => self.clone().segment_bytes(bytes.max(1 << 20)),
        }
    }

    /// Returns the maximum decompressed size, in bytes, of an incoming batch that was encoded elsewhere: 64 times
    /// `max.message.bytes`, or 64 times its default if that is larger. Batches that are already in the log are read
    /// without this limit.
    pub(crate) fn max_decompressed_bytes(&self) -> usize {
        64 * self.max_message_bytes.max(MAX_MESSAGE_BYTES_DEFAULT)
    }

    /// Returns `retention.ms`, or `None` for no limit.
    pub fn get_retention(&self) -> Option<Duration> {
        self.retention.0
    }

    /// Returns `retention.bytes`, or `None` for no limit.
    pub fn get_retention_bytes(&self) -> Option<u64> {
        self.retention_bytes.0
    }

    /// Returns [`retention.groups`](TopicConfig::retention_groups), sorted by name.
    pub fn get_retention_groups(&self) -> &[String] {
        self.retention_groups.as_slice()
    }

    /// Returns `min.cleanable.dirty.ratio`, from 0 to 1.
    pub fn get_min_cleanable_dirty_ratio(&self) -> f64 {
        self.min_cleanable_dirty_ratio.0
    }
}

/// Rounds `time` up to whole milliseconds, the unit of Kafka's settings, and caps it at [`NO_LIMIT`]. Rounding down
/// could turn a short duration into zero, which has a special meaning for many settings.
pub(in crate::config) fn in_whole_millis(time: Duration) -> Duration {
    let whole = Duration::from_millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let rounded = if whole < time { whole.saturating_add(Duration::from_millis(1)) } else { whole };
    rounded.min(NO_LIMIT)
}

/// Kafka's "no limit" for times: `i64::MAX` milliseconds.
pub(in crate::config) const NO_LIMIT: Duration = Duration::from_millis(i64::MAX as u64);

/// The default of `max.message.bytes`: 1 MiB, plus the 12 bytes of a batch's base offset and length fields.
pub(in crate::config) const MAX_MESSAGE_BYTES_DEFAULT: usize = (1 << 20) + 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_up_to_whole_milliseconds() {
        let config = TopicConfig::new().flush_interval(Duration::from_micros(1500)).segment_age(Duration::MAX);
        assert_eq!(config.get_flush_interval(), Duration::from_millis(2));
        assert_eq!(config.get_segment_age(), NO_LIMIT);
        assert_eq!(TopicConfig::new().segment_age(Duration::from_nanos(1)).get_segment_age().as_millis(), 1);
        assert_eq!(TopicConfig::new().flush_interval(Duration::ZERO).get_flush_interval(), Duration::ZERO);
        let almost = NO_LIMIT + Duration::from_nanos(1);
        assert_eq!(TopicConfig::new().segment_age(almost).get_segment_age(), NO_LIMIT);
    }

    #[test]
    fn internal_segment_bytes_overrides_segment_bytes() {
        let config = TopicConfig::new().internal_segment_bytes(300);
        assert_eq!(config.get_segment_bytes(), 300);
        assert_eq!(TopicConfig::new().get_segment_bytes(), 134_217_728);
        config.check().unwrap();
    }

    #[test]
    fn min_compaction_lag_must_not_exceed_max_compaction_lag() {
        let lags = |min, max| {
            let config = TopicConfig::new().min_compaction_lag(Duration::from_millis(min));
            config.max_compaction_lag(Duration::from_millis(max)).check()
        };
        lags(7, 7).unwrap();
        let error = lags(8, 7).unwrap_err();
        assert_eq!(error.to_string(), "min.compaction.lag.ms cannot be 8: expected at most max.compaction.lag.ms");
        TopicConfig::new().min_compaction_lag(Duration::MAX).check().unwrap();
    }

    #[test]
    fn interval_durability_requires_flush_ms_or_flush_messages() {
        let unbounded = TopicConfig::new().durability(Durability::Interval).flush_interval(Duration::MAX);
        let error = unbounded.check().unwrap_err();
        assert_eq!(
            error.to_string(),
            "flush.ms cannot be 9223372036854775807: expected flush.ms or flush.messages to be set, because \
             durability=interval needs a sync trigger"
        );
        unbounded.clone().flush_messages(1).check().unwrap();
        unbounded.clone().flush_interval(Duration::from_secs(3600)).check().unwrap();
        unbounded.durability(Durability::Os).check().unwrap();
    }
}
