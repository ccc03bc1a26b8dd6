//! The comparison of an existing topic's settings with what its data needs.
//!
//! An administrator often creates a topic in advance, with the cluster's default retention. [`TopicLimits::conflicts_with`] decides
//! whether such a topic keeps what a queue or a mirror stores in it, and [`TopicLimits::shortfalls`] compares a copy with its source.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use crate::config::{TimestampType, TopicConfig};
use crate::queue::ClusterQueueSettings;
use crate::types::{Timestamp, duration_from_millis};

/// A record is at risk if it arrives with less than a tenth of the retention left, and less than this time.
const TIME_TO_READ_MAX: Duration = Duration::from_secs(3600);

/// The settings of a topic that decide which records it keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicLimits {
    /// Whether `cleanup.policy` includes `delete`. Otherwise the retention has no effect.
    pub(super) deletes: bool,
    pub(super) compacts: bool,
    pub(super) retention: Option<Duration>,
    pub(super) retention_bytes: Option<u64>,
    /// Whether the topic replaces timestamps, so that its retention counts from a record's arrival.
    pub(super) uses_append_time: bool,
    /// `None` if the limit is unknown.
    pub(super) max_message_bytes: Option<usize>,
}

/// What data needs from the topic that stores it, besides that no retention deletes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicNeeds {
    compaction: Compaction,
    /// The size of the largest record in bytes, or 0 if a rejected record is handled elsewhere.
    record_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compaction {
    Forbidden,
    /// The topic must be compacted, and must have no retention.
    Required,
}

/// A setting that keeps a topic from storing its data. It prints as `key=value`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    Compacted,
    NotOnlyCompacted,
    Retention(Duration),
    RetentionBytes(u64),
    MaxMessageBytes(usize),
}

impl TopicLimits {
    pub(super) fn of(config: &TopicConfig) -> Self {
        TopicLimits {
            deletes: config.get_cleanup_policy().deletes(),
            compacts: config.get_cleanup_policy().compacts(),
            retention: config.get_retention(),
            retention_bytes: config.get_retention_bytes(),
            uses_append_time: config.get_message_timestamp_type() == TimestampType::LogAppendTime,
            max_message_bytes: Some(config.get_max_message_bytes()),
        }
    }

    /// Like [`of`](Self::of), but without a retention that waits for the topic's groups.
    pub(super) fn in_effect(config: &TopicConfig) -> Self {
        let waits = config.get_retention_share_hold() || !config.get_retention_groups().is_empty();
        TopicLimits { deletes: config.get_cleanup_policy().deletes() && !waits, ..TopicLimits::of(config) }
    }

    /// Parses a cluster's description of a topic. Returns `None` unless it shows whether and when records are deleted.
    pub(super) fn parse(settings: &HashMap<String, String>) -> Option<Self> {
        let policy = settings.get("cleanup.policy")?;
        let mut limits = TopicLimits {
            deletes: policy.contains("delete"),
            compacts: policy.contains("compact"),
            uses_append_time: settings.get("message.timestamp.type").is_some_and(|kind| kind == "LogAppendTime"),
            max_message_bytes: settings.get("max.message.bytes").and_then(|limit| limit.parse().ok()),
            ..TopicLimits::default()
        };
        if limits.deletes {
            // Kafka takes every negative limit as no limit.
            let millis: i64 = settings.get("retention.ms")?.parse().ok()?;
            limits.retention = u64::try_from(millis).ok().map(Duration::from_millis);
            if let Some(bytes) = settings.get("retention.bytes") {
                limits.retention_bytes = u64::try_from(bytes.parse::<i64>().ok()?).ok();
            }
        }
        Some(limits)
    }

    /// Returns the settings that keep the topic from meeting `needs`, the most serious one first.
    pub(super) fn conflicts_with(&self, needs: TopicNeeds) -> impl Iterator<Item = Conflict> + use<> {
        let policy = match needs.compaction {
            Compaction::Forbidden if self.compacts => Some(Conflict::Compacted),
            Compaction::Required if !self.compacts || self.deletes => Some(Conflict::NotOnlyCompacted),
            _ => None,
        };
        let (time, size) = (self.time_limit(), self.size_limit());
        let too_small = self.max_message_bytes.filter(|limit| *limit < needs.record_bytes);
        [
            policy,
            time.map(Conflict::Retention),
            size.map(Conflict::RetentionBytes),
            too_small.map(Conflict::MaxMessageBytes),
        ]
        .into_iter()
        .flatten()
    }

    /// Returns the settings with which this topic can delete a record that its `source` keeps.
    pub(super) fn shortfalls(&self, source: &TopicLimits) -> impl Iterator<Item = Conflict> + use<> {
        let time = self.time_limit().filter(|time| source.time_limit().is_none_or(|of_source| *time < of_source));
        let size = self.size_limit().filter(|size| source.size_limit().is_none_or(|of_source| *size < of_source));
        let policy = (self.compacts && !source.compacts).then_some(Conflict::Compacted);
        [policy, time.map(Conflict::Retention), size.map(Conflict::RetentionBytes)].into_iter().flatten()
    }

    /// Returns the retention if it can delete a record that arrives at `now` before a consumer has had time to read it.
    ///
    /// A record without a timestamp gets the time of its arrival.
    pub(super) fn retention_that_endangers(&self, timestamp: Timestamp, now: Timestamp) -> Option<Duration> {
        let retention = self.time_limit().filter(|_| 0 < timestamp && !self.uses_append_time)?;
        let age = duration_from_millis(now.saturating_sub(timestamp).max(0));
        (retention.saturating_sub(age) <= TIME_TO_READ_MAX.min(retention / 10)).then_some(retention)
    }

    fn time_limit(&self) -> Option<Duration> {
        self.retention.filter(|_| self.deletes)
    }

    fn size_limit(&self) -> Option<u64> {
        self.retention_bytes.filter(|_| self.deletes)
    }
}

impl TopicNeeds {
    /// The needs of a topic that stores the latest value of each key for ever.
    pub(super) const STATE: Self = TopicNeeds { compaction: Compaction::Required, record_bytes: 0 };
}

impl Conflict {
    /// Returns the change of the topic that resolves the conflict.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Conflict::Compacted => "set its cleanup.policy to delete",
            Conflict::NotOnlyCompacted => "set its cleanup.policy to compact",
            Conflict::Retention(_) => "set its retention.ms to -1",
            Conflict::RetentionBytes(_) => "set its retention.bytes to -1",
            Conflict::MaxMessageBytes(_) => "raise its max.message.bytes",
        }
    }
}

/// Says that `target` keeps less than `source`. Both are descriptions, such as "the local topic t".
pub(super) fn describe_shortfall(target: &str, source: &str, conflict: Conflict) -> String {
    format!("{target} has {conflict}, so it can delete records that {source} keeps")
}

/// The remedy of a [shortfall](TopicLimits::shortfalls).
pub(super) const SHORTFALL_REMEDY: &str = "unless you want that, give both topics the same value";

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Conflict::Compacted => f.write_str("cleanup.policy=compact"),
            Conflict::NotOnlyCompacted => f.write_str("a cleanup.policy other than compact"),
            Conflict::Retention(time) => write!(f, "retention.ms={}", time.as_millis()),
            Conflict::RetentionBytes(bytes) => write!(f, "retention.bytes={bytes}"),
            Conflict::MaxMessageBytes(bytes) => write!(f, "max.message.bytes={bytes}"),
        }
    }
}

/// The purpose of one of a queue's topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueTopicRole {
    Jobs,
    Retries,
    State,
    DeadLetters,
}

impl QueueTopicRole {
    /// Returns what the topic needs in a queue that accepts jobs of up to `max_job_bytes`.
    pub(super) fn needs(self, max_job_bytes: usize) -> TopicNeeds {
        if self == QueueTopicRole::State {
            return TopicNeeds::STATE;
        }
        TopicNeeds { compaction: Compaction::Forbidden, record_bytes: max_job_bytes }
    }

    /// Describes the consequence of a conflict, without the remedy.
    pub(super) fn describe(self, topic: &str, conflict: Conflict, max_job_bytes: usize) -> String {
        use QueueTopicRole::{DeadLetters, Jobs, Retries, State};
        let consequence = match (self, conflict) {
            (Jobs, Conflict::MaxMessageBytes(_)) => format!("it rejects some jobs of up to {max_job_bytes} bytes"),
            (Retries | DeadLetters, Conflict::MaxMessageBytes(_)) => {
                let needed = ClusterQueueSettings::config_of_copies(max_job_bytes).get_max_message_bytes();
                let result = match self {
                    Retries => "a larger job that fails becomes a dead letter at once",
                    _ => "the dead letter of a larger job has only its position",
                };
                format!("{result} (the queue needs {needed})")
            }
            (Jobs, _) => "it also deletes jobs that have not finished".to_owned(),
            (Retries, _) => "it also deletes delayed jobs and retries that have not run".to_owned(),
            (State, _) => "it does not keep the state of its queue".to_owned(),
            (DeadLetters, _) => "it also deletes dead letters that were neither redriven nor discarded".to_owned(),
        };
        format!("topic {topic} has {conflict}, so {consequence}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn parse(settings: &[(&str, &str)]) -> Option<TopicLimits> {
        TopicLimits::parse(&settings.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }

    fn is_at_risk(retention: Duration, age: Duration) -> bool {
        let (limits, now) = (TopicLimits::of(&TopicConfig::new().retention(Some(retention))), 1 << 40);
        limits.retention_that_endangers(now - age.as_millis() as Timestamp, now).is_some()
    }

    #[test]
    fn record_is_at_risk_only_in_the_last_hour_or_tenth_of_its_retention() {
        let second = Duration::from_secs(1);
        assert!(!is_at_risk(24 * HOUR, 23 * HOUR - second));
        assert!(is_at_risk(24 * HOUR, 23 * HOUR));
        assert!(!is_at_risk(10 * second, 8 * second));
        assert!(is_at_risk(10 * second, 9 * second));
        assert!(is_at_risk(Duration::ZERO, Duration::ZERO));
    }

    #[test]
    fn target_falls_short_only_if_one_of_its_settings_keeps_less() {
        let limits = |policy, time, size| {
            parse(&[("cleanup.policy", policy), ("retention.ms", time), ("retention.bytes", size)]).unwrap()
        };
        let (week, unlimited, table) =
            (limits("delete", "7", "-1"), limits("delete", "-1", "-1"), limits("compact", "7", "9"));
        let shortfalls =
            |target: TopicLimits, source| Vec::from_iter(target.shortfalls(&source).map(|it| it.to_string()));
        for (target, source) in [(week, week), (table, table), (unlimited, week), (unlimited, table)] {
            assert_eq!(shortfalls(target, source), [""; 0], "{target:?} {source:?}");
        }
        assert_eq!([shortfalls(week, unlimited), shortfalls(week, table)], [["retention.ms=7"]; 2]);
        assert_eq!(shortfalls(table, unlimited), ["cleanup.policy=compact"]);
        assert_eq!(shortfalls(limits("delete", "7", "9"), week), ["retention.bytes=9"]);
    }

    #[test]
    fn incomplete_description_is_not_taken_for_an_unlimited_retention() {
        assert_eq!(parse(&[]), None);
        assert_eq!(parse(&[("cleanup.policy", "delete")]), None);
        assert_eq!(parse(&[("cleanup.policy", "delete"), ("retention.ms", "a week")]), None);
        let unlimited = parse(&[("cleanup.policy", "delete"), ("retention.ms", "-2")]).unwrap();
        assert_eq!(unlimited.retention, None);
    }
}
