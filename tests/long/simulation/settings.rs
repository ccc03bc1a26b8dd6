//! The settings that a run gives to the engine. `settings/tests.rs` requires each key to vary, or to have a reason why it does not.
//!
//! A setting that a model needs is in the [`Plan`]. The others are drawn anew for each broker, topic, client and handle of a queue.

mod tests;

use std::fmt::Debug;
use std::str::FromStr;
use std::time::Duration;

use thalweg::queue::{QueueConfig, ShareConsumerConfig};
use thalweg::{BrokerConfig, CleanupPolicy, Compression, ConsumerConfig, ProducerConfig, TopicConfig};

use crate::history::LATENESS_MAX;
use crate::models::buffers::{AWAITED, NAMED_GROUPS};
use crate::models::fetches::Limits;
use crate::models::topics::{CHANGING, Settings};
use crate::plan::Feature::*;
use crate::plan::Plan;
use crate::random::{millis, one_in, pick};

const SECOND: Duration = Duration::from_secs(1);

/// The longest `linger.ms` of any producer.
pub(crate) const LINGER_MAX: Duration = Duration::from_millis(200);

/// The time limits and delays that the models check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// The values of `segment.ms`, `max.compaction.lag.ms` and `delete.retention.ms` in a topic whose records expire.
    pub(crate) expiry_step: Duration,
    pub(crate) retention_interval: Duration,
    pub(crate) linger_max: Duration,
    pub(crate) max_block: Duration,
    pub(crate) delivery_timeout: Duration,
    pub(crate) transaction_timeout: Duration,
    pub(crate) api_timeout: Duration,
    /// The session timeout and `max.poll.interval.ms` in runs that expel members.
    pub(crate) short_session: Duration,
    pub(crate) short_heartbeat_interval: Duration,
    /// The value of `offsets.retention.minutes` in runs that shorten it.
    pub(crate) offset_retention: Duration,
    pub(crate) offset_check_interval: Duration,
    pub(crate) record_lock: Duration,
    pub(crate) job_timeout: Duration,
    pub(crate) retry_backoff_max: Duration,
    pub(crate) cancel_grace: Duration,
    /// The value of `queue.outcome.retention.ms` in runs that shorten it.
    pub(crate) outcome_retention: Duration,
    /// The mean time between two starts of jobs in runs with a rate limit.
    pub(crate) start_interval: Duration,
    pub(crate) replica_interval: Duration,
    pub(crate) replica_retention: Duration,
    pub(crate) replica_close_timeout: Duration,
}

impl Times {
    pub(crate) fn choose(has_expiry: bool, has_short_lives: bool, fences_producers: bool) -> Self {
        Times {
            expiry_step: millis(&[300, 500, 800]),
            retention_interval: millis(match has_expiry {
                true if has_short_lives => &[3000],
                true => &[1000, 1000, 3000],
                false => &[1000, 2000, 30_000],
            }),
            linger_max: LINGER_MAX / pick(&[1, 4]),
            max_block: millis(&[2000, 10_000]),
            delivery_timeout: millis(&[2400, 6000]),
            transaction_timeout: millis(if fences_producers { &[1500, 3000] } else { &[60_000, 120_000] }),
            api_timeout: millis(&[3000, 10_000]),
            short_session: millis(&[2500, 4000]),
            short_heartbeat_interval: millis(&[200, 500]),
            offset_retention: SECOND * pick(&[60, 60, 120]),
            offset_check_interval: millis(&[2000, 5000]),
            record_lock: millis(&[1000, 3000]),
            job_timeout: millis(&[4000, 5000]),
            retry_backoff_max: millis(&[1000, 3000]),
            cancel_grace: millis(&[100, 500]),
            outcome_retention: millis(&[3000, 7000]),
            start_interval: millis(&[250, 500]),
            replica_interval: millis(&[50, 50, 1000, 1000, 200_000]),
            replica_retention: SECOND * pick(&[60, 86_400]),
            replica_close_timeout: millis(&[2000, 5000]),
        }
    }

    /// Returns the free time after which a member that has fallen silent must have been expelled.
    pub(crate) fn expulsion_time(&self) -> Duration {
        self.short_session + LATENESS_MAX
    }
}

/// Returns a value of `flush.ms`. The longest outlasts a run, so only a change of the setting makes the next sync due.
pub(crate) fn choose_flush_interval() -> Duration {
    millis(&[20, 100, 100, 600, 10_000_000])
}

pub(crate) fn choose_retry_backoff() -> Duration {
    millis(&[50, 200, 900])
}

/// Returns the value of `key` among the properties of a configuration.
pub(crate) fn value_of<T: FromStr<Err: Debug>>(key: &str, properties: &[(&str, String)]) -> T {
    properties.iter().find(|(name, _)| *name == key).unwrap().1.parse().unwrap()
}

impl Plan {
    /// Returns the settings of a broker, except for the address of its replica.
    pub(crate) fn broker_config(&self, has_successor: bool) -> BrokerConfig {
        let times = &self.times;
        let maintenance_interval = |long| if self.has(Expiry) { "1000" } else { pick(&["1000", long]) };
        let properties = [
            ("read.mode", pick(&["mmap", "pread"])),
            ("max.mapped.segments", pick(&["2", "1024", "1024"])),
            ("portable.topic.names", pick(&["false", "true"])),
            ("store.reserve.bytes", pick(&["0", "0", "65536"])),
            ("store.full.policy", self.store_full_policy),
            ("log.flush.offset.checkpoint.interval.ms", maintenance_interval("60000")),
            ("log.cleaner.backoff.ms", maintenance_interval("15000")),
            ("log.cleaner.dedupe.buffer.size", pick(&["1048576", "2097152"])),
            ("log.cleaner.io.buffer.load.factor", pick(&["0.5", "0.9"])),
            ("log.cleaner.io.max.bytes.per.second", pick(&["-1", "-1", "5000000"])),
            ("offsets.topic.durability", if self.has(UnsyncedOffsets) { pick(&["os", "interval"]) } else { "fsync" }),
            ("offsets.topic.num.partitions", self.internal_partitions[0]),
            ("share.coordinator.state.topic.num.partitions", self.internal_partitions[1]),
            ("group.initial.rebalance.delay.ms", pick(&["0", "0", "200"])),
            ("group.consumer.assignment.interval.ms", pick(&["0", "0", "200"])),
            ("group.consumer.assignors", pick(&["uniform,range", "range,uniform"])),
        ];
        let config = BrokerConfig::from_properties(properties)
            .unwrap()
            .group_max_size(self.group_size_max)
            .group_consumer_max_size(self.group_size_max)
            .journal_max_bytes(self.journal_bytes_max)
            .max_open_files(Some(self.open_files_max))
            .fetch_max_bytes(self.fetch_bytes_max)
            .fetch_cross_segments(self.fetch_crosses_segments)
            .log_retention_check_interval(times.retention_interval)
            .lock_timeout(millis(&[0, 0, 300]))
            .store_max_bytes(self.store_limit(has_successor))
            .replica_close_timeout(times.replica_close_timeout)
            .replica_interval(times.replica_interval)
            .replica_retention(times.replica_retention)
            .replica_manifest_retention(times.replica_retention);
        let config = match self.has(ShortOffsetRetention) {
            true => config.offsets_retention(times.offset_retention),
            false => config,
        };
        let config = config.offsets_retention_check_interval(self.offset_check_interval());
        if !self.has(ExpelledMembers) {
            return config;
        }
        config
            .group_min_session_timeout(times.short_session)
            .group_consumer_min_session_timeout(times.short_session)
            .group_consumer_session_timeout(times.short_session)
            .group_consumer_min_heartbeat_interval(times.short_heartbeat_interval)
            .group_consumer_heartbeat_interval(times.short_heartbeat_interval)
    }

    fn offset_check_interval(&self) -> Duration {
        if self.has(ShortOffsetRetention) { self.times.offset_check_interval } else { 600 * SECOND }
    }

    pub(crate) fn topic_settings(&self, topic: usize) -> Settings {
        let is_changing = topic == CHANGING;
        let (has_retention, has_expiry) = (is_changing && self.has(Retention), is_changing && self.has(Expiry));
        Settings {
            durability: self.topic_durability[usize::from(is_changing)],
            flush_interval: choose_flush_interval(),
            flush_messages: pick(&[None, None, Some(1), Some(4)]),
            policy: match is_changing {
                true if self.has(Compaction) && has_retention => CleanupPolicy::CompactAndDelete,
                true if self.has(Compaction) => CleanupPolicy::Compact,
                false if self.has(StoreLimit) => CleanupPolicy::Keep,
                _ => CleanupPolicy::Delete,
            },
            segment_bytes: self.segment_bytes,
            segment_jitter: millis(&[0, 0, 100]),
            preallocates: one_in(4),
            index_interval_bytes: pick(&[0, 100, 4096]),
            compression: one_in(8).then(|| pick(&[Compression::Gzip, Compression::Lz4])),
            gzip_level: pick(&[1, 6]),
            uses_log_append_time: is_changing && one_in(6),
            max_message_bytes: pick(&[3000, 1 << 20, 1 << 20]),
            retention_bytes: (has_retention && (!has_expiry || one_in(2))).then(|| pick(&[1500, 1500, 4000])),
            retention: (has_retention && has_expiry).then(|| millis(&[2000, 4000])),
            dirty_ratio: pick(&[0.1, 0.5]),
            min_compaction_lag: if has_expiry { Duration::ZERO } else { millis(&[0, 0, 1000]) },
            expiry_step: has_expiry.then_some(self.times.expiry_step),
            // Retention rolls an expired segment itself, but compaction does not.
            has_roll_timer: has_expiry && (self.has(Compaction) || one_in(2)),
        }
    }

    pub(crate) fn buffer_config(&self, buffer: usize) -> TopicConfig {
        let config =
            TopicConfig::new().durability(self.topic_durability[buffer]).internal_segment_bytes(self.segment_bytes);
        match buffer {
            AWAITED => config.retention(Some(SECOND)).retention_bytes(Some(0)).retention_groups(&NAMED_GROUPS),
            _ => config.retention(None),
        }
    }

    /// Returns the settings of a producer, which include `required`.
    pub(crate) fn producer_config(&self, required: &[(&str, &str)]) -> ProducerConfig {
        let properties = [
            ("batch.size", pick(&["0", "100", "500", "500"])),
            ("buffer.memory", pick(&["2000", "1000000"])),
            ("compression.type", pick(&["none", "none", "none", "lz4", "snappy", "gzip"])),
            ("compression.gzip.level", pick(&["1", "6"])),
            ("request.timeout.ms", pick(&["1000", "2000"])),
            ("retry.backoff.ms", pick(&["10", "100"])),
            ("retry.backoff.max.ms", pick(&["200", "1000"])),
            ("retries", pick(&["2", "2147483647", "2147483647"])),
        ];
        let config = ProducerConfig::from_properties(properties.iter().chain(required).copied()).unwrap();
        let linger = pick(&[None, None, Some(Duration::ZERO), Some(SECOND / 200), Some(self.times.linger_max)]);
        let config = linger.into_iter().fold(config, ProducerConfig::linger);
        config.max_block(self.times.max_block).delivery_timeout(self.times.delivery_timeout)
    }

    /// Returns a setting that weakens the guarantees of a producer.
    pub(crate) fn weaker_producer_setting() -> (&'static str, &'static str) {
        pick(&[("acks", "0"), ("acks", "1"), ("enable.idempotence", "false")])
    }

    pub(crate) fn transactional_config(&self, id: &str) -> ProducerConfig {
        self.producer_config(&[("transactional.id", id)]).transaction_timeout(self.times.transaction_timeout)
    }

    pub(crate) fn fetch_limits(&self) -> Limits {
        Limits {
            min_bytes: pick(&[0, 1, 1, 1, 150, 500]),
            max_bytes: pick(&[0, 200, 600, 1 << 20, 1 << 20]),
            max_partition_bytes: pick(&[300, 1 << 20, 1 << 20]),
            max_wait: millis(&[0, 300, 300, 2000]),
            crosses_segments: self.fetch_crosses_segments,
        }
    }

    /// Returns the settings of a consumer, which include `required`.
    pub(crate) fn consumer_config(&self, limits: &Limits, required: Vec<(&'static str, String)>) -> ConsumerConfig {
        let properties = [
            ("auto.offset.reset", "earliest"),
            ("enable.auto.commit", "false"),
            ("isolation.level", pick(&["read_uncommitted", "read_committed"])),
            ("max.poll.records", pick(&["2", "500", "500"])),
            ("check.crcs", pick(&["false", "true", "true"])),
            ("retry.backoff.ms", pick(&["10", "100"])),
            ("retry.backoff.max.ms", pick(&["200", "1000"])),
        ];
        let required = required.iter().map(|(key, value)| (*key, value.as_str()));
        ConsumerConfig::from_properties(properties.into_iter().chain(required))
            .unwrap()
            .default_api_timeout(self.times.api_timeout)
            .fetch_min_bytes(limits.min_bytes)
            .fetch_max_bytes(limits.max_bytes)
            .max_partition_fetch_bytes(limits.max_partition_bytes)
            .fetch_max_wait(limits.max_wait)
    }

    /// Returns the settings that make a consumer a member of `group`, with the plan's protocol.
    pub(crate) fn group_settings(&self, group: &str) -> Vec<(&'static str, String)> {
        let mut settings = vec![("group.id", group), ("group.protocol", self.group_protocol)];
        settings.extend(match self.assignor {
            Some(name) => Some(("partition.assignment.strategy", name)),
            None => one_in(2).then(|| ("group.remote.assignor", pick(&["uniform", "range"]))),
        });
        settings.into_iter().map(|(key, value)| (key, value.to_owned())).collect()
    }

    /// Returns the settings of a member of the group that the model of groups follows.
    pub(crate) fn member_settings(&self, group: &str, member: usize) -> Vec<(&'static str, String)> {
        let millis = |time: Duration| time.as_millis().to_string();
        let mut settings = self.group_settings(group);
        if self.has(ExpelledMembers) {
            settings.push(("max.poll.interval.ms", millis(self.times.short_session)));
        }
        if self.has(ExpelledMembers) && self.assignor.is_some() {
            settings.push(("session.timeout.ms", millis(self.times.short_session)));
            settings.push(("heartbeat.interval.ms", millis(self.times.short_heartbeat_interval)));
        }
        settings.extend(self.has(StaticMembers).then(|| ("group.instance.id", format!("instance-{member}"))));
        if self.has(AutoCommits) {
            settings.push(("enable.auto.commit", "true".to_owned()));
            settings.push(("auto.commit.interval.ms", pick(&[0, 200, 5000]).to_string()));
        }
        settings
    }

    /// Returns the settings of a member of a share group that gives up no record.
    pub(crate) fn share_consumer_config(&self, group: &str) -> ShareConsumerConfig {
        let properties = [
            ("group.id", group),
            ("max.poll.records", pick(&["1", "5", "500"])),
            ("share.acknowledgement.mode", pick(&["explicit", "implicit"])),
            ("share.acquire.mode", pick(&["batch_optimized", "record_limit"])),
            ("share.isolation.level", "read_committed"),
            ("share.delivery.count.limit", "32767"),
            ("share.retry.backoff.ms", "0"),
            ("errors.deadletterqueue.topic.name", ""),
        ];
        ShareConsumerConfig::from_properties(properties).unwrap().share_record_lock_duration(self.times.record_lock)
    }

    /// Returns the settings of the queue's group.
    pub(crate) fn worker_config(&self, retry_backoff: Duration, job_timeout: Duration) -> ShareConsumerConfig {
        let times = &self.times;
        let order = [("share.order", if self.has(KeyLimit) { "key" } else { "none" })];
        let mut config = ShareConsumerConfig::from_properties(order)
            .unwrap()
            .share_partition_max_record_locks(self.record_locks)
            .share_delivery_count_limit(self.max_attempts as i32)
            .share_retry_backoff(retry_backoff)
            .share_retry_backoff_max(times.retry_backoff_max)
            .max_poll_interval(job_timeout)
            .queue_cancel_grace(times.cancel_grace)
            .queue_unique_max_keys(self.unique_keys_max);
        if self.has(KeyLimit) {
            config = config.share_key_concurrency(self.jobs_per_key);
        }
        if self.has(RateLimit) {
            config = config
                .share_rate_limit_records(self.starts_per_period)
                .share_rate_limit_period(times.start_interval * self.starts_per_period as u32)
                .share_rate_limit_burst(self.rate_burst);
        }
        if self.has(ShortRetention) { config.queue_outcome_retention(times.outcome_retention) } else { config }
    }

    pub(crate) fn queue_config(&self, retry_backoff: Duration, job_timeout: Duration) -> QueueConfig {
        let policy = match (self.has(CompactedQueue), self.has(Purge)) {
            (true, true) => CleanupPolicy::CompactAndDelete,
            (true, false) => CleanupPolicy::Compact,
            (false, _) => CleanupPolicy::Delete,
        };
        let topic = TopicConfig::new()
            .durability(self.queue_durability)
            .internal_segment_bytes(self.segment_bytes)
            .preallocate(one_in(4))
            .flush_interval(choose_flush_interval())
            .retention(Some(Duration::ZERO))
            .cleanup_policy(policy);
        QueueConfig::new().group(self.worker_config(retry_backoff, job_timeout)).topic(topic)
    }
}
