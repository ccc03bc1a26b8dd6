//! The settings of a member of a share group, and of the group.

use std::time::Duration;

use super::modes::{AcknowledgementMode, AcquireMode, ShareOrder, ShareTopicOrder};
use crate::config::consumer::auto_offset_reset::AutoOffsetReset;
use crate::config::consumer::isolation_level::IsolationLevel;
use crate::config::keys::client::{ClientKeys, PropertiesWithoutField, UnknownKey, check_group_id};
use crate::config::keys::{
    self, BOOLEAN, CLIENT_NAME, COUNT, INT_MILLIS, POSITIVE_INT_MILLIS, SettingKey, SettingValue, accepts, is_count,
    is_int_millis, satisfies, settings,
};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::error::Result;

settings! {
    /// Settings of a [`ShareConsumer`](crate::queue::ShareConsumer) and of its group, with Kafka's names. Setters accept
    /// everything; a value out of range is reported with [`InvalidConfig`](ErrorKind::InvalidConfig) by
    /// [`Broker::share_consumer`](crate::Broker::share_consumer).
    ///
    /// The settings of the group, which in Kafka begin with `group.`, are passed by each member. All current members must
    /// pass the same values.
    ///
    /// ```
    /// use thalweg::queue::ShareConsumerConfig;
    ///
    /// let config = ShareConsumerConfig::new().group_id("mail").share_delivery_count_limit(10);
    /// assert!(config.to_properties().contains(&("share.delivery.count.limit", "10".to_owned())));
    /// ```
    #[derive(Clone, Debug)]
    pub struct ShareConsumerConfig in SHARE_CONSUMER_KEYS {
        /// `group.id`: the share group to join. Required. At most 32767 bytes.
        "group.id" in "any text";
        group_id: Option<String> = None;
        fn group_id(id: impl Into<String>) = Some(id.into());

        /// `client.id`: the name of the member in descriptions. Default empty.
        "client.id" in CLIENT_NAME;
        client_id: String = String::new(), get_client_id.as_str() -> &str;
        fn client_id(id: impl Into<String>) = id.into();

        /// `max.poll.records`: the maximum number of records that one `poll` returns. Default 500, range 1 to 2147483647.
        "max.poll.records" in COUNT;
        max_poll_records(count): usize = 500, get_max_poll_records;

        /// `max.poll.interval.ms`: how long a worker may hold a [`Delivery`](crate::queue::Delivery), from when it was taken or
        /// last renewed. The record then goes to another worker. Default 300000 (5 minutes), range 1 to 2147483647.
        ///
        /// Shorter: a stuck worker is detected sooner, but a slow one can lose its record too.
        "max.poll.interval.ms" in POSITIVE_INT_MILLIS;
        max_poll_interval(time): Duration = Duration::from_secs(5 * 60), get_max_poll_interval;

        /// `share.acknowledgement.mode`: whether records are acknowledged by the next poll or by the application. Default
        /// [`Implicit`](AcknowledgementMode::Implicit).
        "share.acknowledgement.mode" in "implicit or explicit";
        share_acknowledgement_mode(mode): AcknowledgementMode = AcknowledgementMode::Implicit,
            get_share_acknowledgement_mode;

        /// `share.acquire.mode`: whether a poll may return more than `max.poll.records`. Default
        /// [`RecordLimit`](AcquireMode::RecordLimit); Kafka has `batch_optimized`.
        "share.acquire.mode" in "batch_optimized or record_limit";
        share_acquire_mode(mode): AcquireMode = AcquireMode::RecordLimit, get_share_acquire_mode;

        /// `share.auto.offset.reset`: where the group starts in a partition that it has never read: `earliest`, `latest` or
        /// `by_duration`. The default is [`Earliest`](AutoOffsetReset::Earliest), which includes records from before the first
        /// member joined. Kafka's default is `latest`.
        "share.auto.offset.reset" in "earliest, latest or by_duration:PnDTnHnMn.nS with a non-negative duration"
            if |reset| *reset != AutoOffsetReset::None;
        share_auto_offset_reset(policy): AutoOffsetReset = AutoOffsetReset::Earliest, get_share_auto_offset_reset;

        /// `share.record.lock.duration.ms`: how long the records of a `poll` are locked for the member. Default 30000, range
        /// 1000 to 86400000.
        "share.record.lock.duration.ms" in "1000 to 86400000 milliseconds"
            if |time| (Duration::from_secs(1)..=Duration::from_secs(86_400)).contains(time);
        share_record_lock_duration(time): Duration = Duration::from_secs(30), get_share_record_lock_duration;

        /// `share.delivery.count.limit`: the maximum number of delivery attempts for a record. Default 5, range 1 to 32767.
        "share.delivery.count.limit" in "1 to 32767" if |count| (1..=32_767).contains(count);
        share_delivery_count_limit(count): i32 = 5, get_share_delivery_count_limit;

        /// `share.partition.max.record.locks`: the maximum number of records of a partition that are in flight, across all
        /// members. Default 2000, range 1 to 100000. For a queue, the value 2000 stands for the maximum, so that every worker gets a job.
        "share.partition.max.record.locks" in "1 to 100000" if |count| (1..=100_000).contains(count);
        share_partition_max_record_locks(count): usize = 2000, get_share_partition_max_record_locks;

        /// `share.isolation.level`: which records of transactions are delivered. Default
        /// [`ReadUncommitted`](IsolationLevel::ReadUncommitted).
        "share.isolation.level" in "read_uncommitted or read_committed";
        share_isolation_level(level): IsolationLevel = IsolationLevel::ReadUncommitted, get_share_isolation_level;

        /// `share.renew.acknowledge.enable`: whether members may renew the lock on a record. Default true.
        "share.renew.acknowledge.enable" in BOOLEAN;
        share_renew_acknowledge_enable(enable): bool = true, get_share_renew_acknowledge_enable;

        /// `errors.deadletterqueue.topic.name`: the topic for records that have failed permanently. It is created when it is
        /// first needed. The default is `dlq.<group.id>`, and an empty name turns dead letters off. Names that start with `__`
        /// are rejected.
        "errors.deadletterqueue.topic.name" in "a topic name that does not start with __, or empty"
            if |name| name.as_deref().is_none_or(|name| !name.starts_with("__"));
        errors_deadletterqueue_topic_name: Option<String> = None;
        fn errors_deadletterqueue_topic_name(name: impl Into<String>) = Some(name.into());

        /// `errors.deadletterqueue.copy.record.enable`: whether a dead letter includes the key, value and headers of the
        /// record. Otherwise it only gives the record's location. Default true; Kafka's default is false.
        "errors.deadletterqueue.copy.record.enable" in BOOLEAN;
        errors_deadletterqueue_copy_record_enable(copy): bool = true, get_errors_deadletterqueue_copy_record_enable;

        /// `share.retry.backoff.ms` (not a Kafka key): how long a record waits after its first failed delivery. After the nth
        /// it waits n⁴ times as long, plus or minus 10%, up to [`share_retry_backoff_max`](Self::share_retry_backoff_max). With
        /// the default of 1000, five attempts take six minutes. Range 0 (no wait) to 2147483647.
        "share.retry.backoff.ms" in INT_MILLIS;
        share_retry_backoff(time): Duration = Duration::from_secs(1), get_share_retry_backoff;

        /// `share.retry.backoff.max.ms` (not a Kafka key): the longest wait before a retry. Default 86400000 (1 day), range 0
        /// to 2147483647.
        "share.retry.backoff.max.ms" in INT_MILLIS;
        share_retry_backoff_max(time): Duration = Duration::from_secs(86_400), get_share_retry_backoff_max;

        /// `share.partition.max.waiting.records` (not a Kafka key): when this many records of a partition are waiting
        /// for a retry, no new records are taken from it. Records that wait for their key do not count. Each takes about
        /// 60 bytes of memory. Reaching the limit is logged. Default 100000, range 100 to 10000000. For a queue, the
        /// value 100000 stands for the maximum, so that failing jobs do not stop healthy ones.
        "share.partition.max.waiting.records" in "100 to 10000000" if |count| (100..=10_000_000).contains(count);
        share_partition_max_waiting_records(count): usize = 100_000, get_share_partition_max_waiting_records;

        /// `share.order` (not a Kafka key): whether records with the same key are processed one at a time. Default
        /// [`None`](ShareOrder::None).
        "share.order" in "none or key";
        share_order(order): ShareOrder = ShareOrder::None, get_share_order;

        /// `share.key.concurrency` (not a Kafka key): with `share.order=key`, how many records with the same key may be
        /// processed at a time. They first start in the order of sending. Only with 1 does a record that waits for a retry keep its
        /// turn. Default 1, range 1 to 100000.
        "share.key.concurrency" in "1 to 100000" if |count| (1..=100_000).contains(count);
        share_key_concurrency(count): usize = 1, get_share_key_concurrency;

        /// `share.topic.order` (not a Kafka key): which of several topics supplies the next record. Default
        /// [`Rotate`](ShareTopicOrder::Rotate).
        "share.topic.order" in "rotate or subscription";
        share_topic_order(order): ShareTopicOrder = ShareTopicOrder::Rotate, get_share_topic_order;

        /// `share.rate.limit.records` (not a Kafka key): the maximum number of deliveries that start per
        /// [`share.rate.limit.period.ms`](Self::share_rate_limit_period), across all members. Default 0 (no limit), range 0 to
        /// 2147483647.
        "share.rate.limit.records" in "0 (no limit) to 2147483647" if |count| *count == 0 || is_count(count);
        share_rate_limit_records(count): usize = 0, get_share_rate_limit_records;

        /// `share.rate.limit.period.ms` (not a Kafka key): the period of the rate limit. Default 1000, range 1 to 2147483647.
        "share.rate.limit.period.ms" in POSITIVE_INT_MILLIS;
        share_rate_limit_period(time): Duration = Duration::from_secs(1), get_share_rate_limit_period;

        /// `share.rate.limit.burst` (not a Kafka key): how many deliveries may start at once after an idle time. Default 1,
        /// which spaces them evenly. Range 1 to 2147483647.
        "share.rate.limit.burst" in COUNT;
        share_rate_limit_burst(count): usize = 1, get_share_rate_limit_burst;

        /// `queue.outcome.retention.ms` (not a Kafka key): how long a queue remembers at least how a job has ended, and its
        /// result. Default 86400000 (1 day), range 1000 to 2147483647.
        "queue.outcome.retention.ms" in "1000 to 2147483647 milliseconds"
            if |time| Duration::from_secs(1) <= *time && is_int_millis(time);
        queue_outcome_retention(time): Duration = Duration::from_secs(86_400), get_queue_outcome_retention;

        /// `queue.result.max.bytes` (not a Kafka key): the size limit of a job's result. Default 65536, range 0 to 1048576.
        "queue.result.max.bytes" in "0 to 1048576" if |len| *len <= 1 << 20;
        queue_result_max_bytes(len): usize = 64 << 10, get_queue_result_max_bytes;

        /// `queue.unique.max.keys` (not a Kafka key): how many keys the unique and replaceable jobs of a queue may hold. Each
        /// takes up to 64 bytes of memory. Default 1000000, range 1 to 2147483647.
        "queue.unique.max.keys" in COUNT;
        queue_unique_max_keys(count): usize = 1_000_000, get_queue_unique_max_keys;

        /// `queue.cancel.grace.ms` (not a Kafka key): how long an async handler may continue after its job was cancelled,
        /// before its future is dropped. Default 10000, range 0 to 2147483647.
        "queue.cancel.grace.ms" in INT_MILLIS;
        queue_cancel_grace(time): Duration = Duration::from_secs(10), get_queue_cancel_grace;
    } without keys {
        others: PropertiesWithoutField = PropertiesWithoutField::default();
    }
}

/// The keys that each member sets for itself. All other keys belong to the group and must be the same for all members.
const PER_MEMBER_CONFIG_KEYS: [&str; 6] = [
    "group.id",
    "client.id",
    "max.poll.records",
    "max.poll.interval.ms",
    "share.acknowledgement.mode",
    "share.acquire.mode",
];

const SHARE_CONSUMER_CLIENT_KEYS: ClientKeys<ShareConsumerConfig> = ClientKeys {
    client: "share consumer",
    fields: SHARE_CONSUMER_KEYS,
    no_effect: &[],
    classes: &[],
    others: |config| &mut config.others,
};

impl ShareConsumerConfig {
    /// Creates a configuration with the defaults.
    pub fn new() -> Self {
        ShareConsumerConfig::default()
    }

    /// Parses keys and values, such as `("max.poll.records", "100")`, in the same way as
    /// [`ConsumerConfig::from_properties`](crate::ConsumerConfig::from_properties).
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`](ErrorKind::InvalidConfig), [`InvalidGroupId`](ErrorKind::InvalidGroupId).
    pub fn from_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut config = ShareConsumerConfig::new();
        for (name, text) in keys::normalize_properties(properties) {
            SHARE_CONSUMER_CLIENT_KEYS.apply_property(&mut config, name, text)?;
        }
        keys::check_value_ranges(SHARE_CONSUMER_KEYS, &config)?;
        Ok(config)
    }

    /// Returns every key that has a value, in a fixed order and in the format that
    /// [`from_properties`](Self::from_properties) parses.
    pub fn to_properties(&self) -> Vec<(&'static str, String)> {
        let mut properties = keys::to_properties(SHARE_CONSUMER_KEYS, self);
        properties.extend(self.others.network.0.iter().cloned());
        properties
    }

    /// Returns the keys given to [`from_properties`](Self::from_properties) that are not share consumer settings. They
    /// have no effect.
    pub fn unknown_keys(&self) -> &[UnknownKey] {
        &self.others.unknown
    }

    pub(crate) fn check(&self) -> Result<()> {
        keys::check_value_ranges(SHARE_CONSUMER_KEYS, self)?;
        check_group_id(self.get_group_id())
    }

    pub(crate) fn get_group_id(&self) -> &str {
        self.group_id.as_deref().unwrap_or_default()
    }

    /// Returns the name of the dead letter topic, or `None` if dead letters are turned off.
    pub(crate) fn get_dead_letter_topic(&self) -> Option<String> {
        let name = self.errors_deadletterqueue_topic_name.clone();
        Some(name.unwrap_or_else(|| format!("dlq.{}", self.get_group_id()))).filter(|name| !name.is_empty())
    }

    /// Returns the settings that are stored with a queue: those of the group, and the time limit of a job.
    pub(crate) fn properties_stored_with_job_queue(&self) -> Vec<(&'static str, String)> {
        let properties = keys::to_properties(SHARE_CONSUMER_KEYS, self);
        properties
            .into_iter()
            .filter(|(key, _)| !PER_MEMBER_CONFIG_KEYS.contains(key) || *key == "max.poll.interval.ms")
            .collect()
    }

    /// Returns the group-level settings, on which all members must agree.
    pub(crate) fn group_properties(&self) -> Vec<(&'static str, String)> {
        let properties = keys::to_properties(SHARE_CONSUMER_KEYS, self);
        properties.into_iter().filter(|(key, _)| !PER_MEMBER_CONFIG_KEYS.contains(key)).collect()
    }
}
