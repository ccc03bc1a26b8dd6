//! The comparison of an existing topic's settings with what its data needs.
//!
//! An administrator often creates a topic in advance, with the cluster's default retention. [`TopicLimits::conflicts_with`] decides for
//! queues, the mirror, migrations and their preview whether such a topic keeps what is written to it.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use crate::config::{TimestampType, TopicConfig};
use crate::queue::ClusterQueueSettings;
use crate::record::Record;
use crate::types::{Timestamp, duration_from_millis};

/// The range of the time that a record must have left when it arrives. See [`TopicLimits::required_lifetime`].
const REQUIRED_LIFETIME_MIN: Duration = Duration::from_secs(60);
const REQUIRED_LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// An estimate of what the record format adds to the key, the value and the headers of a record, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 12;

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

/// What data needs from the topic that stores it.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicNeeds {
    lifetime: Lifetime,
    compaction: Compaction,
    /// The size of the largest record in bytes, or 0 if a rejected record is handled elsewhere.
    record_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
enum Lifetime {
    /// No retention may delete the data.
    Unlimited,
    /// A retention may delete the record, but not before a consumer has had time to read it.
    BeyondArrival { age: Duration, bytes_to_end: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compaction {
    Forbidden,
    Allowed,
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
        let mut time = None;
        let mut size = None;
        if self.deletes {
            time = self.retention;
            size = self.retention_bytes;
        }
        if let Lifetime::BeyondArrival { age, bytes_to_end } = needs.lifetime {
            let age = if self.uses_append_time { Duration::ZERO } else { age };
            time = time.filter(|retention| retention.saturating_sub(age) <= self.required_lifetime());
            size = size.filter(|limit| *limit < bytes_to_end);
        }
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

    /// Returns the time that a record must have left when it arrives: a day, or half of a retention below two days, but at least a minute.
    pub(super) fn required_lifetime(&self) -> Duration {
        let half = self.retention.map_or(Duration::MAX, |retention| retention / 2);
        half.clamp(REQUIRED_LIFETIME_MIN, REQUIRED_LIFETIME_MAX)
    }

    /// Returns whether this topic can delete a record that a topic with the `other` limits keeps.
    pub(super) fn keeps_less_than(&self, other: &TopicLimits) -> bool {
        let time = |limits: &TopicLimits| limits.retention.unwrap_or(Duration::MAX);
        let size = |limits: &TopicLimits| limits.retention_bytes.unwrap_or(u64::MAX);
        let has_stricter_retention = !other.deletes
            || time(self) < time(other)
            || size(self) < size(other)
            || (other.uses_append_time && !self.uses_append_time);
        (self.compacts && !other.compacts) || (self.deletes && has_stricter_retention)
    }
}

impl TopicNeeds {
    /// The needs of a topic that stores the latest value of each key for ever.
    pub(super) const STATE: Self =
        TopicNeeds { lifetime: Lifetime::Unlimited, compaction: Compaction::Required, record_bytes: 0 };

    /// Returns the needs of a record that is copied from another topic.
    ///
    /// `bytes_to_end` is the size of this record and of those that are copied right after it, because they displace it.
    pub(super) fn of_copied_record(age: Duration, bytes_to_end: u64, is_source_compacted: bool) -> Self {
        TopicNeeds {
            lifetime: Lifetime::BeyondArrival { age, bytes_to_end },
            compaction: if is_source_compacted { Compaction::Allowed } else { Compaction::Forbidden },
            record_bytes: 0,
        }
    }
}

/// Returns the age of a record at `now`. A record without a timestamp has none, because it gets the time of its arrival.
pub(super) fn age_at(timestamp: Timestamp, now: Timestamp) -> Duration {
    if timestamp <= 0 { Duration::ZERO } else { duration_from_millis(now.saturating_sub(timestamp).max(0)) }
}

/// Estimates the size of a record in a topic, without compression.
pub(super) fn stored_bytes(record: &Record<'_>) -> u64 {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = record.headers().map(|header| header.key().len() + len(header.value())).sum();
    (RECORD_OVERHEAD_BYTES + len(record.key()) + len(record.value()) + headers) as u64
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
        TopicNeeds { lifetime: Lifetime::Unlimited, compaction: Compaction::Forbidden, record_bytes: max_job_bytes }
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

    fn expires(retention_hours: u32, age_hours: u32) -> bool {
        let limits = TopicLimits::of(&TopicConfig::new().retention(Some(retention_hours * HOUR)));
        limits.conflicts_with(TopicNeeds::of_copied_record(age_hours * HOUR, 0, false)).next().is_some()
    }

    #[test]
    fn copied_record_needs_a_day_or_half_of_a_short_retention() {
        assert!(!expires(168, 143));
        assert!(expires(168, 144));
        assert!(!expires(10, 4));
        assert!(expires(10, 5));
        assert!(expires(0, 0));
        let brief = TopicLimits { retention: Some(Duration::from_secs(10)), deletes: true, ..TopicLimits::default() };
        assert!(brief.conflicts_with(TopicNeeds::of_copied_record(Duration::ZERO, 0, false)).next().is_some());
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
