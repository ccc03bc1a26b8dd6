//! The settings of a consumer.

use std::time::Duration;

use super::assignment_strategy::AssignmentStrategy;
use super::auto_offset_reset::AutoOffsetReset;
use super::client_keys::{ClientKeys, OtherProperties, is_name};
use super::group_protocol::GroupProtocol;
use super::isolation_level::IsolationLevel;
use super::keys::{I32_MAX, Key, Value, accepts, holds, is_count, is_int_millis, is_some_millis, settings};
use super::topic::in_whole_millis;
use crate::client::ConsumerInterceptor;
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::sync::Arc;

settings! {
    /// Settings of a consumer, with Kafka's names and defaults. Checked by [`Broker::consumer`].
    ///
    /// Setters are named after their keys with `_` for `.`; where the argument is a [`Duration`], the key's unit is left out.
    /// Times have a resolution of one millisecond: parts of one are rounded up. Setters accept everything; a value out of range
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
        group_id: Option<String> = None;
        fn group_id(id: impl Into<String>) = Some(id.into());

        /// `group.instance.id`: the name of a static member. No default; 1 to 249 letters, digits, `.`, `_` and `-`.
        ///
        /// With one, a consumer that is closed and comes back within [`session_timeout`](Self::session_timeout) goes on with its
        /// partitions, and the others notice nothing. For as long nobody reads them, also if it does not come back.
        "group.instance.id" in "1 to 249 letters, digits, \".\", \"_\" and \"-\", and not \".\" or \"..\""
            if |id| id.as_deref().is_none_or(is_instance_id);
        group_instance_id: Option<String> = None;
        fn group_instance_id(id: impl Into<String>) = Some(id.into());

        /// `client.id`: the name of the consumer in logs, and the beginning of its member id. Default
        /// `consumer-<group.id>-<group.instance.id>`, or with a number in place of the latter.
        "client.id" in "at most 32700 bytes" if |id| is_name(id);
        client_id: String = String::new();
        fn client_id(id: impl Into<String>) = id.into();

        /// `client.rack`: where the consumer runs, for assignors that look at it. Default empty. Those that are built in have no
        /// use for it: all partitions are in this process.
        "client.rack" in "at most 32700 bytes" if |rack| is_name(rack);
        client_rack: String = String::new();
        fn client_rack(rack: impl Into<String>) = rack.into();

        /// `group.protocol`: how the members of the group come to their partitions. Default
        /// [`Classic`](GroupProtocol::Classic).
        "group.protocol" in "classic or consumer";
        group_protocol: GroupProtocol = GroupProtocol::Classic;
        fn group_protocol(protocol: GroupProtocol) = protocol, get_group_protocol;

        /// `group.remote.assignor`: by which of the names in `group.consumer.assignors` the coordinator shares partitions out.
        /// Default the first of them. Only with [`GroupProtocol::Consumer`].
        "group.remote.assignor" in "any text";
        group_remote_assignor: Option<String> = None;
        fn group_remote_assignor(name: impl Into<String>) = Some(name.into());

        /// `partition.assignment.strategy`: how the group's partitions are shared out, in order of preference: the group uses one
        /// that all members have. Default `range`, then `cooperative-sticky`. Only with [`GroupProtocol::Classic`].
        ///
        /// An empty list is for consumers that never subscribe. Strategies that have no [`RebalanceProtocol`] in common are an
        /// error.
        ///
        /// [`RebalanceProtocol`]: crate::RebalanceProtocol
        "partition.assignment.strategy" in "names out of range, roundrobin, sticky and cooperative-sticky; others are given to \
            ConsumerConfig::partition_assignment_strategy"
           ;
        partition_assignment_strategy: Option<Vec<AssignmentStrategy>> = None;
        fn partition_assignment_strategy(list: impl IntoIterator<Item = AssignmentStrategy>) = Some(list.into_iter().collect());

        /// `session.timeout.ms`: silence after which the coordinator takes a member for dead and gives its partitions to others.
        /// Default 45000 (45 s), range 0 to 2147483647, of which the broker takes 6000 to 1800000 unless its settings say
        /// otherwise. Only with [`GroupProtocol::Classic`].
        ///
        /// Shorter: a member that died is noticed earlier, and one that was only held up is thrown out. Longer: the partitions of
        /// a dead one stand still for longer.
        "session.timeout.ms" in "0 to 2147483647 milliseconds" if |time| time.as_ref().is_none_or(is_int_millis);
        session_timeout: Option<Duration> = None;
        fn session_timeout(time: Duration) = Some(in_whole_millis(time));

        /// `heartbeat.interval.ms`: time between two signs of life. Default 3000, range 0 to 2147483647, and less than
        /// [`session_timeout`](Self::session_timeout); a third of it is good. Only with [`GroupProtocol::Classic`].
        ///
        /// Shorter: members learn earlier that the group changes. Longer: fewer lost signs make a member count as dead.
        "heartbeat.interval.ms" in "0 to 2147483647 milliseconds" if |time| time.as_ref().is_none_or(is_int_millis);
        heartbeat_interval: Option<Duration> = None;
        fn heartbeat_interval(time: Duration) = Some(in_whole_millis(time));

        /// `max.poll.interval.ms`: longest time between two polls. After it the consumer has to give its partitions up, and what
        /// it commits then is refused. Default 300000 (5 minutes), range 1 to 2147483647. It is also how long a rebalance waits
        /// for the consumer.
        ///
        /// Shorter: a consumer that is stuck is noticed earlier, and one that is slow with its records is taken for stuck. Longer:
        /// the other way round, and one slow member holds up a rebalance for longer.
        "max.poll.interval.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        max_poll_interval: Duration = Duration::from_secs(5 * 60);
        fn max_poll_interval(time: Duration) = in_whole_millis(time), get_max_poll_interval;

        /// `max.poll.records`: most records that one `poll` returns. Default 500, range 1 to 2147483647. It does not change what
        /// is fetched; more records a poll mean fewer calls, fewer mean a shorter time between polls.
        "max.poll.records" in "1 to 2147483647" if is_count;
        max_poll_records: usize = 500;
        fn max_poll_records(count: usize) = count, get_max_poll_records;

        /// `enable.auto.commit`: whether `poll` commits, every [`auto_commit_interval`](Self::auto_commit_interval), what
        /// earlier polls returned, and `close` commits everything. Default true with a `group.id`, else false.
        ///
        /// Returned counts as processed. Turn it off to commit after processing.
        "enable.auto.commit" in "true or false";
        enable_auto_commit: Option<bool> = None;
        fn enable_auto_commit(enable: bool) = Some(enable);

        /// `auto.commit.interval.ms`: least time between two automatic commits. Default 5000, range 0 to 2147483647.
        ///
        /// Shorter repeats less after a crash and costs a durable write each time.
        "auto.commit.interval.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        auto_commit_interval: Duration = Duration::from_secs(5);
        fn auto_commit_interval(interval: Duration) = in_whole_millis(interval);

        /// `auto.offset.reset`: where to begin without a committed offset. Default [`Latest`](AutoOffsetReset::Latest).
        "auto.offset.reset" in "earliest, latest, none or by_duration:PnDTnHnMn.nS, which is not negative";
        auto_offset_reset: AutoOffsetReset = AutoOffsetReset::Latest;
        fn auto_offset_reset(policy: AutoOffsetReset) = policy, get_auto_offset_reset;

        /// `fetch.min.bytes`: how many bytes of batches there have to be, in all partitions together, before `poll` returns
        /// records, unless [`fetch_max_wait`](Self::fetch_max_wait) has passed. Default 1, range 0 to 2147483647.
        ///
        /// Larger: fewer and larger polls, records come later.
        "fetch.min.bytes" in "0 to 2147483647 bytes" if |bytes| *bytes <= I32_MAX as usize;
        fetch_min_bytes: usize = 1;
        fn fetch_min_bytes(bytes: usize) = bytes, get_fetch_min_bytes;

        /// `fetch.max.wait.ms`: how long `poll` holds back records that are fewer than
        /// [`fetch_min_bytes`](Self::fetch_min_bytes), counted from the first time that it finds too few, over several polls if
        /// need be. Default 500, range 0 to 2147483647.
        ///
        /// Shorter: records come earlier and in smaller polls. Longer: the other way round.
        "fetch.max.wait.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        fetch_max_wait: Duration = Duration::from_millis(500);
        fn fetch_max_wait(time: Duration) = in_whole_millis(time), get_fetch_max_wait;

        /// `fetch.max.bytes`: most bytes that one fetch takes from all partitions together. Default 52428800 (50 MiB), range 0
        /// to 2147483647. The first batch comes whole whatever its size.
        ///
        /// Smaller: more fetches for the same records. Larger: a consumer that does not poll holds more of the log.
        "fetch.max.bytes" in "0 to 2147483647 bytes" if |bytes| *bytes <= I32_MAX as usize;
        fetch_max_bytes: usize = 52_428_800;
        fn fetch_max_bytes(bytes: usize) = bytes, get_fetch_max_bytes;

        /// `max.partition.fetch.bytes`: most bytes that one fetch takes from one partition. Default 1048576 (1 MiB), range 0 to
        /// 2147483647. The first batch comes whole whatever its size.
        ///
        /// Smaller: partitions take turns more often. Larger: fewer fetches for a partition with many records.
        "max.partition.fetch.bytes" in "0 to 2147483647 bytes" if |bytes| *bytes <= I32_MAX as usize;
        max_partition_fetch_bytes: usize = 1_048_576;
        fn max_partition_fetch_bytes(bytes: usize) = bytes, get_max_partition_fetch_bytes;

        /// `isolation.level`: which records of transactions are returned. Default
        /// [`ReadUncommitted`](IsolationLevel::ReadUncommitted).
        "isolation.level" in "read_uncommitted or read_committed";
        isolation_level: IsolationLevel = IsolationLevel::ReadUncommitted;
        fn isolation_level(level: IsolationLevel) = level, get_isolation_level;

        /// `check.crcs`: whether checksums are compared before records are returned. Default true. Off saves a few percent
        /// and returns damaged records.
        "check.crcs" in "true or false";
        check_crcs: bool = true;
        fn check_crcs(check: bool) = check, get_check_crcs;

        /// `exclude.internal.topics`: whether a pattern leaves out the engine's own topics, such as `__consumer_offsets`. Default
        /// true. They can be subscribed to by name in any case.
        "exclude.internal.topics" in "true or false";
        exclude_internal_topics: bool = true;
        fn exclude_internal_topics(exclude: bool) = exclude, get_exclude_internal_topics;

        /// `allow.auto.create.topics`: default true. No effect: a topic is there when somebody has created it.
        "allow.auto.create.topics" in "true or false";
        allow_auto_create_topics: bool = true;
        fn allow_auto_create_topics(allow: bool) = allow;

        /// `default.api.timeout.ms`: for how long [`commit_sync`](crate::Consumer::commit_sync) tries again while the disk
        /// refuses for a reason that can pass. Default 60000 (1 minute), range 0 to 2147483647. `position` and
        /// `committed` wait as long for a transaction that has offsets of the group.
        ///
        /// Shorter: a full disk is told of earlier. Longer: more of them are over before the application notices.
        "default.api.timeout.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        default_api_timeout: Duration = Duration::from_secs(60);
        fn default_api_timeout(time: Duration) = in_whole_millis(time), get_default_api_timeout;

        /// `request.timeout.ms`: default 30000 (30 s), range 0 to 2147483647. No effect: the coordinator is in this process.
        "request.timeout.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        request_timeout: Duration = Duration::from_secs(30);
        fn request_timeout(time: Duration) = in_whole_millis(time);

        /// `retry.backoff.ms`: time before a request that failed is tried again, which doubles from one time to the next. Default
        /// 100, range 0 to 9223372036854775807.
        ///
        /// Shorter: a disk that is in trouble is asked more often. Longer: the consumer goes on later once it is well again.
        "retry.backoff.ms" in "0 to 9223372036854775807 milliseconds";
        retry_backoff: Duration = Duration::from_millis(100);
        fn retry_backoff(time: Duration) = in_whole_millis(time);

        /// `retry.backoff.max.ms`: longest time before a request is tried again. Default 1000 (1 s), range 0 to
        /// 9223372036854775807. Where it is less than [`retry_backoff`](Self::retry_backoff) it is what counts from the beginning.
        "retry.backoff.max.ms" in "0 to 9223372036854775807 milliseconds";
        retry_backoff_max: Duration = Duration::from_secs(1);
        fn retry_backoff_max(time: Duration) = in_whole_millis(time);

        /// `metadata.max.age.ms`: default 300000, range 0 to 9223372036854775807. No effect: changes of topics are seen at once.
        "metadata.max.age.ms" in "0 to 9223372036854775807 milliseconds";
        metadata_max_age: Duration = Duration::from_secs(5 * 60);
        fn metadata_max_age(time: Duration) = in_whole_millis(time);

        /// `share.acknowledgement.mode`: `implicit` or `explicit`. No default, and refused with
        /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig): it is for share consumers, which have a
        /// [`ShareConsumerConfig`](crate::queue::ShareConsumerConfig).
        "share.acknowledgement.mode" in "implicit or explicit"
            if |mode| matches!(mode.as_deref(), None | Some("implicit" | "explicit"));
        share_acknowledgement_mode: Option<String> = None;
        fn share_acknowledgement_mode(mode: impl Into<String>) = Some(mode.into());

        /// `share.acquire.mode`: `batch_optimized` or `record_limit`. As
        /// [`share_acknowledgement_mode`](Self::share_acknowledgement_mode).
        "share.acquire.mode" in "batch_optimized or record_limit"
            if |mode| matches!(mode.as_deref(), None | Some("batch_optimized" | "record_limit"));
        share_acquire_mode: Option<String> = None;
        fn share_acquire_mode(mode: impl Into<String>) = Some(mode.into());
    } without keys {
        interceptors: Vec<Arc<dyn ConsumerInterceptor>> = Vec::new();
        others: OtherProperties = OtherProperties::default();
    }
}

/// Rule: JoinGroupRequest.validateGroupInstanceId, which takes what can be the name of a topic.
fn is_instance_id(id: &str) -> bool {
    (1..=249).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        && !matches!(id, "." | "..")
}

pub(super) const CONSUMER: ClientKeys<ConsumerConfig> = ClientKeys {
    client: "consumer",
    fields: CONSUMER_KEYS,
    no_effect: &["allow.auto.create.topics", "metadata.max.age.ms", "request.timeout.ms"],
    classes: &[
        ("key.deserializer", "typed::Consumer::new takes a Deserializer of keys"),
        ("value.deserializer", "typed::Consumer::new takes a Deserializer of values"),
        ("interceptor.classes", "ConsumerConfig::interceptor takes a ConsumerInterceptor"),
    ],
    others: |config| &mut config.others,
};
