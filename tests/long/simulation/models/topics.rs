//! Which topics exist, with which settings and how many partitions (D8).

use std::time::Duration;

use thalweg::admin::TopicDescription;
use thalweg::{CleanupPolicy, Compression, Durability, TopicConfig, TopicPartition};

use super::Restart;
use super::register::Register;
use crate::history::{LATENESS_MAX, Moment};

/// Records of the first topic are removed only by `delete_records`, and it gets more partitions. The second is compacted, has a
/// retention, and is deleted. The third gets the scheduled records, and the fourth a copy of the first.
pub(crate) const TOPICS: [&str; 4] = ["stable", "changing", "later", "copies"];
pub(crate) const STABLE: usize = 0;
pub(crate) const CHANGING: usize = 1;
pub(crate) const SCHEDULE_TARGET: usize = 2;
pub(crate) const COPIES: usize = 3;

/// The time within which a topic in mode `Fsync` syncs a record that no thread waits for.
const UNAWAITED_SYNC_DELAY: Duration = Duration::from_millis(5);

/// The index of a topic, and the number of a partition.
pub(crate) type Place = (usize, i32);

pub(crate) fn partition_name((topic, number): Place) -> TopicPartition {
    TopicPartition::new(TOPICS[topic], number)
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) durability: Durability,
    pub(crate) flush_interval: Duration,
    pub(crate) flush_messages: Option<u64>,
    pub(crate) policy: CleanupPolicy,
    pub(crate) segment_bytes: u64,
    pub(crate) segment_jitter: Duration,
    pub(crate) preallocates: bool,
    pub(crate) index_interval_bytes: u64,
    pub(crate) compression: Option<Compression>,
    pub(crate) gzip_level: i32,
    pub(crate) uses_log_append_time: bool,
    pub(crate) max_message_bytes: usize,
    pub(crate) retention_bytes: Option<u64>,
    pub(crate) retention: Option<Duration>,
    pub(crate) dirty_ratio: f64,
    pub(crate) min_compaction_lag: Duration,
    /// The time after which segments roll, are compacted and lose their tombstones.
    pub(crate) expiry_step: Option<Duration>,
    pub(crate) has_roll_timer: bool,
}

impl Settings {
    pub(crate) fn config(&self) -> TopicConfig {
        let timestamp_type = if self.uses_log_append_time { "LogAppendTime" } else { "CreateTime" };
        let mut config = TopicConfig::from_properties([("message.timestamp.type", timestamp_type)])
            .unwrap()
            .durability(self.durability)
            .flush_interval(self.flush_interval)
            .cleanup_policy(self.policy)
            .internal_segment_bytes(self.segment_bytes)
            .segment_jitter(self.segment_jitter)
            .segment_roll_timer(self.has_roll_timer)
            .preallocate(self.preallocates)
            .index_interval_bytes(self.index_interval_bytes)
            .compression_gzip_level(self.gzip_level)
            .max_message_bytes(self.max_message_bytes)
            .retention_bytes(self.retention_bytes)
            .retention(self.retention)
            .min_cleanable_dirty_ratio(self.dirty_ratio)
            .min_compaction_lag(self.min_compaction_lag);
        if let Some(count) = self.flush_messages.filter(|_| self.durability == Durability::Interval) {
            config = config.flush_messages(count);
        }
        if let Some(step) = self.expiry_step {
            config = config.segment_age(step).max_compaction_lag(step).delete_retention(step);
        }
        self.compression.into_iter().fold(config, TopicConfig::compression_type)
    }

    /// Returns the time after which the sync of a record that no thread waits for is due, if `later` records follow it (D2).
    fn sync_delay(&self, later: u64) -> Option<Duration> {
        match self.durability {
            Durability::Os => None,
            Durability::Interval if self.flush_messages.is_some_and(|count| count <= later + 1) => Some(Duration::ZERO),
            Durability::Interval => Some(self.flush_interval),
            _ => Some(UNAWAITED_SYNC_DELAY),
        }
    }

    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.max_message_bytes.min(self.segment_bytes as usize)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Topics {
    /// The settings of each topic, or `None` while it does not exist.
    settings: [Register<Option<Settings>>; TOPICS.len()],
    /// The number of partitions that were added to the first topic.
    added_partitions: Register<i32>,
}

impl Topics {
    pub(crate) fn settings(&mut self, topic: usize) -> &mut Register<Option<Settings>> {
        &mut self.settings[topic]
    }

    pub(crate) fn added_partitions(&mut self) -> &mut Register<i32> {
        &mut self.added_partitions
    }

    /// Returns all settings that a topic may have had at any time since `since`.
    pub(crate) fn settings_since(&self, topic: usize, since: Moment) -> impl Iterator<Item = Settings> {
        self.settings[topic].possible_values(move |at| at < since).flatten()
    }

    /// Returns whether a topic may have been missing at any time since `since`.
    pub(crate) fn may_lack(&self, topic: usize, since: Moment) -> bool {
        self.settings[topic].possible_values(|at| at < since).any(|settings| settings.is_none())
    }

    /// Returns the lowest durability that a topic may have had since `since`.
    pub(crate) fn durability_since(&self, topic: usize, since: Moment) -> Durability {
        self.settings_since(topic, since).map(|settings| settings.durability).min().unwrap_or(Durability::Os)
    }

    /// Returns the free time within which a topic must sync a record that was sent at `since`, and that `later` records follow (D2).
    pub(crate) fn sync_delay_since(&self, topic: usize, since: Moment, later: u64) -> Duration {
        let delays = self.settings_since(topic, since).map(|it| it.sync_delay(later).unwrap_or(Duration::MAX));
        delays.max().unwrap_or(Duration::MAX).saturating_add(LATENESS_MAX)
    }

    /// Checks what a new process finds of a topic. Afterwards, no earlier change of it is in doubt.
    pub(crate) fn check_found(&mut self, topic: usize, found: Option<&TopicDescription>, initial: i32, now: Moment) {
        let possible: Vec<_> = self.settings[topic].possible_values(|at| at < now).collect();
        let config = found.map(TopicDescription::config);
        let Some(settings) = possible.iter().find(|it| it.map(|it| it.config()).as_ref() == config) else {
            panic!("D8: the topic {} has the settings {config:?}, not one of {possible:?}", TOPICS[topic]);
        };
        self.settings[topic].write(*settings, now);
        if topic == STABLE {
            let added = found.map_or(0, |found| found.partitions() - initial);
            let possible: Vec<_> = self.added_partitions.possible_values(|at| at < now).collect();
            assert!(possible.contains(&added), "D8: {added} partitions were added, not one of {possible:?}");
            self.added_partitions.write(added, now);
        }
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        self.settings.iter_mut().for_each(|settings| settings.restart(restart));
        self.added_partitions.restart(restart);
    }
}
