//! The keys of `ConsumerConfig`, with their ranges, defaults and setters.

use std::time::Duration;

use super::assignment_strategy::AssignmentStrategy;
use super::auto_offset_reset::AutoOffsetReset;
use super::group_protocol::GroupProtocol;
use super::isolation_level::IsolationLevel;
use crate::client_types::ConsumerInterceptor;
use crate::config::keys::client::{ClientKeys, PropertiesWithoutField};
use crate::config::keys::{
    BOOLEAN, CLIENT_NAME, COUNT, INT_BYTES, INT_MILLIS, LONG_MILLIS, OPTIONAL_INT_MILLIS, POSITIVE_INT_MILLIS,
    SettingKey, SettingValue, accepts, satisfies, settings,
};
use crate::config::topic::config::in_whole_millis;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::sync::Arc;

settings! {
    /// Settings of a consumer, with Kafka's names and defaults. Checked by [`Broker::consumer`].
    ///
    /// Setters are named after their keys with `_` for `.`; where the argument is a [`Duration`], the key's unit is left out.
    /// Times are rounded up to whole milliseconds. Setters accept everything; a value out of range
    /// is reported with [`InvalidConfig`](ErrorKind::InvalidConfig) by the call that uses the configuration.
    ///
    /// [`Broker::consumer`]: crate::Broker::consumer
    ///
    /// ```
    /// use thalweg::{AutoOffsetReset, ConsumerConfig};
    ///
    /// let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
    /// let same = ConsumerConfig::from_properties([("group.id", "billing"), ("auto.offset.reset", "earliest")])?;
    /// assert_eq!(config.to_properties(), same.to_properties());
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    #[derive(Clone, Debug)]
    pub struct ConsumerConfig in CONSUMER_KEYS {
        /// `group.id`: the group whose offsets are used. No default; needed to subscribe and to commit. At most 32767 bytes.
        "group.id" in "any text";
        group_id: Option<String> = None, get_group_id.as_deref() -> Option<&str>;
        fn group_id(id: impl Into<String>) = Some(id.into());

        /// `group.instance.id`: the name of a static member. No default; 1 to 249 letters, digits, `.`, `_` and `-`.
        ///
        /// A static member that closes and returns within [`session_timeout`](Self::session_timeout) keeps its partitions,
        /// without a rebalance. Its partitions stay unread until it returns or the timeout expires.
        "group.instance.id" in "1 to 249 letters, digits, \".\", \"_\" and \"-\", and not \".\" or \"..\""
            if |id| id.as_deref().is_none_or(is_valid_group_instance_id);
        group_instance_id: Option<String> = None, get_group_instance_id.as_deref() -> Option<&str>;
        fn group_instance_id(id: impl Into<String>) = Some(id.into());

        /// `client.id`: the name of the consumer in log messages, and the prefix of its member id. Default
        /// `consumer-<group.id>-<group.instance.id>`, with a number if there is no instance id.
        "client.id" in CLIENT_NAME;
        client_id: String = String::new();
        fn client_id(id: impl Into<String>) = id.into();

        /// `client.rack`: the location of the consumer, for assignors that use it. Default empty. The built-in assignors ignore
        /// it, because all partitions are in this process.
        "client.rack" in CLIENT_NAME;
        client_rack: String = String::new();
        fn client_rack(rack: impl Into<String>) = rack.into();

        /// `group.protocol`: how partitions are assigned to the members of the group. Default
        /// [`Classic`](GroupProtocol::Classic).
        "group.protocol" in "classic or consumer";
        group_protocol(protocol): GroupProtocol = GroupProtocol::Classic, get_group_protocol;

        /// `group.remote.assignor`: which of the broker's `group.consumer.assignors` assigns the partitions. The default is the
        /// first of them. Only with [`GroupProtocol::Consumer`].
        "group.remote.assignor" in "any text";
        group_remote_assignor: Option<String> = None;
        fn group_remote_assignor(name: impl Into<String>) = Some(name.into());

        /// `partition.assignment.strategy`: the strategies for assigning partitions, in order of preference. The group uses one
        /// that all members support. Default `range`, then `cooperative-sticky`. Only with [`GroupProtocol::Classic`].
        ///
        /// The list may be empty if the consumer never subscribes. The strategies must have a
        /// [`RebalanceProtocol`](crate::consumer::RebalanceProtocol) in common.
        "partition.assignment.strategy" in "a list of range, roundrobin, sticky and cooperative-sticky; pass custom assignors to \
         ConsumerConfig::partition_assignment_strategy"
           ;
        partition_assignment_strategy: Option<Vec<AssignmentStrategy>> = None;
        fn partition_assignment_strategy(list: impl IntoIterator<Item = AssignmentStrategy>) = Some(list.into_iter().collect());

        /// `session.timeout.ms`: how long a member may send no heartbeat before it is removed and its partitions are
        /// reassigned. Default 45000 (45 s), range 0 to 2147483647. By default, a broker accepts 6000 to 1800000. Only with
        /// [`GroupProtocol::Classic`].
        ///
        /// Shorter: dead members are detected sooner, but a member that is only delayed can be removed too. Longer: the
        /// partitions of a dead member stay unread for longer.
        "session.timeout.ms" in OPTIONAL_INT_MILLIS;
        session_timeout: Option<Duration> = None;
        fn session_timeout(time: Duration) = Some(in_whole_millis(time));

        /// `heartbeat.interval.ms`: the time between two heartbeats. It must be less than
        /// [`session_timeout`](Self::session_timeout), and should be at most a third of it. Default 3000, range 0 to
        /// 2147483647. Only with [`GroupProtocol::Classic`].
        ///
        /// Shorter: members learn of rebalances sooner. Longer: it takes fewer missed heartbeats to remove a member.
        "heartbeat.interval.ms" in OPTIONAL_INT_MILLIS;
        heartbeat_interval: Option<Duration> = None;
        fn heartbeat_interval(time: Duration) = Some(in_whole_millis(time));

        /// `max.poll.interval.ms`: the maximum time between two polls. A consumer that exceeds it loses its partitions, and its
        /// commits fail. A rebalance also waits this long for the consumer. Default 300000 (5 minutes), range 1 to 2147483647.
        ///
        /// Shorter: a stuck consumer is detected sooner, but a slow one can be removed too. Longer: one slow member can delay a
        /// rebalance for longer.
        "max.poll.interval.ms" in POSITIVE_INT_MILLIS;
        max_poll_interval(time): Duration = Duration::from_secs(5 * 60), get_max_poll_interval;

        /// `max.poll.records`: the maximum number of records that one `poll` returns. It does not affect how much is fetched.
        /// Default 500, range 1 to 2147483647.
        ///
        /// Larger: fewer calls. Smaller: less time between two polls.
        "max.poll.records" in COUNT;
        max_poll_records(count): usize = 500, get_max_poll_records;

        /// `enable.auto.commit`: whether offsets are committed automatically. Every
        /// [`auto_commit_interval`](Self::auto_commit_interval), `poll` then commits what earlier polls returned, and `close`
        /// commits the rest. Default true with a `group.id`, otherwise false.
        ///
        /// A returned record counts as processed. Turn this off to [commit after processing](crate::manual::consumer#committing).
        "enable.auto.commit" in "true or false";
        enable_auto_commit: Option<bool> = None;
        fn enable_auto_commit(enable: bool) = Some(enable);

        /// `auto.commit.interval.ms`: the minimum time between two automatic commits. Default 5000, range 0 to 2147483647.
        ///
        /// Shorter: fewer records are redelivered after a crash, but each commit is a durable write.
        "auto.commit.interval.ms" in INT_MILLIS;
        auto_commit_interval(interval): Duration = Duration::from_secs(5);

        /// `auto.offset.reset`: where to start without a committed offset. Default [`Latest`](AutoOffsetReset::Latest).
        "auto.offset.reset" in "earliest, latest, none or by_duration:PnDTnHnMn.nS with a non-negative duration";
        auto_offset_reset(policy): AutoOffsetReset = AutoOffsetReset::Latest, get_auto_offset_reset;

        /// `fetch.min.bytes`: `poll` waits until this many bytes are available in all partitions together, or until
        /// [`fetch.max.wait.ms`](Self::fetch_max_wait) has passed. Default 1, range 0 to 2147483647.
        ///
        /// Larger: fewer and larger polls, but records arrive later.
        "fetch.min.bytes" in INT_BYTES;
        fetch_min_bytes(bytes): usize = 1, get_fetch_min_bytes;

        /// `fetch.max.wait.ms`: how long `poll` holds records back while less than [`fetch.min.bytes`](Self::fetch_min_bytes)
        /// is available. The wait starts when a poll first finds too little, and can span several polls. Default 500, range 0
        /// to 2147483647.
        ///
        /// Shorter: records arrive sooner, in smaller polls.
        "fetch.max.wait.ms" in INT_MILLIS;
        fetch_max_wait(time): Duration = Duration::from_millis(500), get_fetch_max_wait;

        /// `fetch.max.bytes`: the maximum size of one fetch from all partitions together. The first batch is always returned
        /// whole. Default 52428800 (50 MiB), range 0 to 2147483647.
        ///
        /// Smaller: more fetches for the same records. Larger: a consumer that stops polling pins more of the log.
        "fetch.max.bytes" in INT_BYTES;
        fetch_max_bytes(bytes): usize = 52_428_800, get_fetch_max_bytes;

        /// `max.partition.fetch.bytes`: the maximum size of one fetch from one partition. The first batch is always returned
        /// whole. Default 1048576 (1 MiB), range 0 to 2147483647.
        ///
        /// Smaller: partitions take turns more often. Larger: fewer fetches for a partition with many records.
        "max.partition.fetch.bytes" in INT_BYTES;
        max_partition_fetch_bytes(bytes): usize = 1_048_576, get_max_partition_fetch_bytes;

        /// `isolation.level`: which records of transactions are returned. Default
        /// [`ReadUncommitted`](IsolationLevel::ReadUncommitted).
        "isolation.level" in "read_uncommitted or read_committed";
        isolation_level(level): IsolationLevel = IsolationLevel::ReadUncommitted, get_isolation_level;

        /// `check.crcs`: whether checksums are verified before records are returned. Default true. Turning it off saves a
        /// little time, but corrupt records can then be returned.
        "check.crcs" in BOOLEAN;
        check_crcs(check): bool = true, get_check_crcs;

        /// `exclude.internal.topics`: whether patterns skip internal topics, such as `__consumer_offsets`. Default true. You
        /// can always subscribe to them by name.
        "exclude.internal.topics" in BOOLEAN;
        exclude_internal_topics(exclude): bool = true, get_exclude_internal_topics;

        /// `allow.auto.create.topics`: default true. No effect: consumers never create topics.
        "allow.auto.create.topics" in BOOLEAN;
        allow_auto_create_topics(allow): bool = true;

        /// `default.api.timeout.ms`: how long [`commit_sync`](crate::Consumer::commit_sync) retries after transient disk
        /// errors. It also limits how long `position` and `committed` wait for a transaction that holds offsets of the group.
        /// Default 60000 (1 minute), range 0 to 2147483647.
        ///
        /// Shorter: a full disk is reported sooner. Longer: the application sees fewer transient errors.
        "default.api.timeout.ms" in INT_MILLIS;
        default_api_timeout(time): Duration = Duration::from_secs(60), get_default_api_timeout;

        /// `request.timeout.ms`: default 30000 (30 s), range 0 to 2147483647. No effect: the coordinator is in this process.
        "request.timeout.ms" in INT_MILLIS;
        request_timeout(time): Duration = Duration::from_secs(30);

        /// `retry.backoff.ms`: the wait before the first retry of a failed request. It doubles with each retry. Default 100,
        /// range 0 to 9223372036854775807.
        ///
        /// Shorter: more load on a failing disk. Longer: the consumer resumes later after the disk has recovered.
        "retry.backoff.ms" in LONG_MILLIS;
        retry_backoff(time): Duration = Duration::from_millis(100);

        /// `retry.backoff.max.ms`: the longest wait before a retry, even if [`retry.backoff.ms`](Self::retry_backoff) is higher.
        /// Default 1000 (1 s), range 0 to 9223372036854775807.
        "retry.backoff.max.ms" in LONG_MILLIS;
        retry_backoff_max(time): Duration = Duration::from_secs(1);

        /// `metadata.max.age.ms`: default 300000, range 0 to 9223372036854775807. No effect: topic changes are seen
        /// immediately.
        "metadata.max.age.ms" in LONG_MILLIS;
        metadata_max_age(time): Duration = Duration::from_secs(5 * 60);

        /// `share.acknowledgement.mode`: `implicit` or `explicit`. No default. Setting it fails with
        /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig), because it applies only to share consumers, which use
        /// [`ShareConsumerConfig`](crate::queue::ShareConsumerConfig).
        "share.acknowledgement.mode" in "implicit or explicit"
            if |mode| matches!(mode.as_deref(), None | Some("implicit" | "explicit"));
        share_acknowledgement_mode: Option<String> = None;
        fn share_acknowledgement_mode(mode: impl Into<String>) = Some(mode.into());

        /// `share.acquire.mode`: `batch_optimized` or `record_limit`. Setting it fails, as with
        /// [`share_acknowledgement_mode`](Self::share_acknowledgement_mode).
        "share.acquire.mode" in "batch_optimized or record_limit"
            if |mode| matches!(mode.as_deref(), None | Some("batch_optimized" | "record_limit"));
        share_acquire_mode: Option<String> = None;
        fn share_acquire_mode(mode: impl Into<String>) = Some(mode.into());
    } without keys {
        interceptors: Vec<Arc<dyn ConsumerInterceptor>> = Vec::new();
        others: PropertiesWithoutField = PropertiesWithoutField::default();
    }
}

/// Returns whether `id` is a valid `group.instance.id`. As in Kafka's `JoinGroupRequest.validateGroupInstanceId`, the
/// rules are those of a topic name.
fn is_valid_group_instance_id(id: &str) -> bool {
    (1..=249).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        && !matches!(id, "." | "..")
}

pub(super) const CONSUMER_CLIENT_KEYS: ClientKeys<ConsumerConfig> = ClientKeys {
    client: "consumer",
    fields: CONSUMER_KEYS,
    no_effect: &["allow.auto.create.topics", "metadata.max.age.ms", "request.timeout.ms"],
    classes: &[
        ("key.deserializer", "pass the key deserializer to typed::Consumer::new instead"),
        ("value.deserializer", "pass the value deserializer to typed::Consumer::new instead"),
        ("interceptor.classes", "ConsumerConfig::interceptor takes a ConsumerInterceptor"),
    ],
    others: |config| &mut config.others,
};
