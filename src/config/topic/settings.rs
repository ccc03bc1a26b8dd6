//! The keys of `TopicConfig`, with their ranges, defaults and setters.

use std::time::Duration;

use super::cleanup_policy::CleanupPolicy;
use super::compression::TopicCompression;
use super::config::{MAX_MESSAGE_BYTES_DEFAULT, NO_LIMIT, in_whole_millis};
use super::explicit::ExplicitSettings;
use super::group_names::GroupNames;
use crate::config::keys::{
    BOOLEAN, I32_MAX, INT_BYTES, LONG_MILLIS, Limit, POSITIVE_LONG_MILLIS, Ratio, SettingKey, SettingValue, accepts,
    satisfies, settings,
};
#[cfg(doc)]
use crate::error::ErrorKind;
use crate::types::{Durability, OnCorruption, TimestampType};

settings! {
    /// How a topic stores its records, what it accepts, and what an acknowledgement means.
    ///
    /// Setters are named after their keys, with `_` for `.` and without the unit if they take a [`Duration`]. Times are rounded
    /// up to whole milliseconds. They are capped at `i64::MAX` milliseconds, which means "no limit" in Kafka.
    ///
    /// Setters accept everything; a value out of range is reported with [`ErrorKind::InvalidConfig`] by the call that uses
    /// the configuration.
    ///
    /// ```
    /// use std::time::Duration;
    /// use thalweg::{Durability, TopicConfig};
    ///
    /// let config = TopicConfig::new()
    ///     .segment_bytes(64 << 20)
    ///     .durability(Durability::Interval)
    ///     .flush_interval(Duration::from_millis(200));
    /// let properties = config.to_properties();
    /// let again = TopicConfig::from_properties(properties.iter().map(|(key, value)| (*key, value.as_str())))?;
    /// assert_eq!(again, config);
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct TopicConfig in TOPIC_KEYS {
        /// `segment.bytes`: the size at which the active segment is closed and a new one starts. A batch must fit into one
        /// segment. Default 134217728 (128 MiB; Kafka's is 1 GiB), range 1048576 (1 MiB) to 2147483647.
        ///
        /// Smaller: more files, more file handles and more frequent rolls. Larger: recovery after a crash has more to scan.
        /// Segments roll earlier if retention, `store.max.bytes`, deletions or a small disk need that.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().segment_bytes(16 << 20);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "segment.bytes" in "1048576 to 2147483647 bytes" if |bytes| (1 << 20..=I32_MAX).contains(bytes);
        segment_bytes(bytes): u64 = 128 << 20;

        /// `internal.segment.bytes`: overrides [`segment.bytes`](TopicConfig::segment_bytes) and allows smaller values. It is
        /// for tests that need many segments from few records, not for production. Not set by default, range 256 to 2147483647.
        ///
        /// Smaller: the log rolls every few records, and batches larger than a segment are rejected. Larger: as for
        /// `segment.bytes`.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().internal_segment_bytes(1024);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "internal.segment.bytes" in "256 to 2147483647 bytes, in tests only"
            if |bytes| bytes.as_ref().is_none_or(|bytes| (256..=I32_MAX).contains(bytes));
        internal_segment_bytes: Option<u64> = None;
        fn internal_segment_bytes(bytes: u64) = Some(bytes);

        /// `segment.ms`: a batch starts a new segment if its timestamp is more than this much later than that of the active
        /// segment's first batch. Record timestamps decide, so an idle partition does not roll. Default 604800000 (7 days),
        /// range 1 ms to no limit.
        ///
        /// Shorter: more and smaller files. If old and new timestamps are mixed, almost every append can roll. Longer: the
        /// records of a slow topic stay longer in the active segment, which is never compacted.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().segment_age(Duration::from_secs(3600));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "segment.ms" in POSITIVE_LONG_MILLIS;
        segment_age(age): Duration = Duration::from_secs(7 * 24 * 3600), get_segment_age;

        /// `segment.jitter.ms`: each segment rolls by age up to this much earlier, at random, so that partitions do not all
        /// roll together. Values above `segment.ms` are capped. Default 0, range 0 to no limit.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().segment_jitter(Duration::from_secs(3600));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "segment.jitter.ms" in LONG_MILLIS;
        segment_jitter(jitter): Duration = Duration::ZERO, get_segment_jitter;

        /// `segment.roll.timer` (not a Kafka key): whether the active segment also rolls `segment.ms` after its first append,
        /// even if no more records arrive. Default `false`: as in Kafka, only an append rolls a segment.
        ///
        /// Compacted topics always behave as with `true`, so that their last records are compacted too. The broker checks this every
        /// `log.flush.offset.checkpoint.interval.ms`.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().segment_roll_timer(true);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "segment.roll.timer" in BOOLEAN;
        segment_roll_timer(on): bool = false, get_segment_roll_timer;

        /// `preallocate`: whether the active segment's `.log` file reserves `segment.bytes` of disk space at its first append.
        /// Unused space is released when the segment rolls or the log closes. Default `false`.
        ///
        /// With `true`, durable appends are faster, because the file does not grow. A full disk is detected only at a roll or
        /// at the first append, which fails with [`ErrorKind::StorageFull`]. Each partition in use takes `segment.bytes` of
        /// disk space immediately, and recovery after a crash scans that much. The setting has no effect if the file system
        /// cannot reserve space, if the broker has a `store.max.bytes`, or if `retention.bytes` makes segments roll early.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().preallocate(true);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "preallocate" in BOOLEAN;
        preallocate(on): bool = false, get_preallocate;

        /// `index.interval.bytes`: the number of log bytes between two entries of the offset and time indexes. Default 4096,
        /// range 0 (an entry for each append) to 2147483647.
        ///
        /// Smaller: larger indexes and more index writes. Larger: a fetch from the middle of a segment scans more batches to
        /// find its offset. If the broker has a `store.max.bytes`, a value below 4096 acts like 4096.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().index_interval_bytes(16 << 10);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "index.interval.bytes" in "0 to 2147483647 bytes" if |bytes| *bytes <= I32_MAX;
        index_interval_bytes(bytes): u64 = 4096, get_index_interval_bytes;

        /// `max.message.bytes`: the maximum size of a stored batch, after compression and including its header. Default 1048588
        /// (1 MiB and 12 bytes), range 0 to 2147483647.
        ///
        /// Smaller: producers must send smaller batches, and large records are rejected. Larger: consumers need memory for a
        /// batch of that size, and one append delays the others for longer.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().max_message_bytes(8 << 20);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "max.message.bytes" in INT_BYTES;
        max_message_bytes(bytes): usize = MAX_MESSAGE_BYTES_DEFAULT, get_max_message_bytes;

        /// `compression.type`: how stored batches are compressed. The values are `producer`, `uncompressed`, `gzip`, `snappy`,
        /// `lz4` and `zstd`. The default, `producer`, keeps the producer's choice. Creating or altering a topic fails if this
        /// build lacks the codec.
        ///
        /// If you name a codec, local producers use it regardless of their own setting. An [encoded
        /// batch](crate::Partition::append_batch) in another codec is recompressed.
        ///
        /// ```
        /// # use thalweg::{Compression, TopicConfig};
        /// let config = TopicConfig::new().compression_type(Compression::Lz4);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "compression.type" in "producer, uncompressed, gzip, snappy, lz4 or zstd";
        compression_type: TopicCompression = TopicCompression::Producer;
        fn compression_type(compression: impl Into<TopicCompression>) = compression.into();

        /// `compression.gzip.level`: the level that is used if the topic's `compression.type` is `gzip`. Default -1, which
        /// means 6; range 1 to 9, or -1.
        ///
        /// Higher: slightly smaller batches, but compression takes several times as long. Reading is not affected.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().compression_gzip_level(9);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "compression.gzip.level" in "1 to 9, or -1 for the default" if |level| *level == -1 || (1..=9).contains(level);
        compression_gzip_level(level): i32 = -1;

        /// `compression.lz4.level`: accepted and stored, but has no effect. Every level uses lz4's fast compressor, as Kafka's
        /// default level does. Default 9, range 1 to 17.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().compression_lz4_level(12);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "compression.lz4.level" in "1 to 17" if |level| (1..=17).contains(level);
        compression_lz4_level(level): i32 = 9;

        /// `compression.zstd.level`: the level that is used if the topic's `compression.type` is `zstd`. Default 3, range
        /// -131072 to 22.
        ///
        /// Higher: smaller batches, but much slower compression. Lower: faster compression and larger batches.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().compression_zstd_level(1);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "compression.zstd.level" in "-131072 to 22" if |level| (-131_072..=22).contains(level);
        compression_zstd_level(level): i32 = 3;

        /// `message.timestamp.type`: whether a record keeps its producer's timestamp (`CreateTime`, the default) or gets the
        /// time of the append (`LogAppendTime`).
        ///
        /// With `CreateTime`, timestamps can be out of order, and rolling and lookups by time depend on the producers' clocks.
        /// With `LogAppendTime`, the time of the event is lost unless the record also stores it elsewhere.
        ///
        /// ```
        /// # use thalweg::{TimestampType, TopicConfig};
        /// let config = TopicConfig::new().message_timestamp_type(TimestampType::LogAppendTime);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "message.timestamp.type" in "CreateTime or LogAppendTime";
        message_timestamp_type(timestamp_type): TimestampType = TimestampType::CreateTime, get_message_timestamp_type;

        /// `message.timestamp.before.max.ms`: how far a record's timestamp may be in the past. Older records are rejected with
        /// [`ErrorKind::InvalidTimestamp`]. Ignored with `LogAppendTime`. Default no limit, range 0 to no limit.
        ///
        /// Shorter: late data and replays are rejected. Longer: old timestamps can enter new segments, which makes them roll
        /// more often.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().message_timestamp_before_max(Duration::from_secs(86_400));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "message.timestamp.before.max.ms" in LONG_MILLIS;
        message_timestamp_before_max(limit): Duration = NO_LIMIT, get_message_timestamp_before_max;

        /// `message.timestamp.after.max.ms`: how far a record's timestamp may be in the future. Later records are rejected with
        /// [`ErrorKind::InvalidTimestamp`]. Ignored with `LogAppendTime`. Default 3600000 (1 hour), range 0 to no limit.
        ///
        /// Shorter: records from producers with fast clocks are rejected. Longer: one timestamp in the far future can break
        /// lookups by time, and keep its segment from expiring.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().message_timestamp_after_max(Duration::from_secs(60));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "message.timestamp.after.max.ms" in LONG_MILLIS;
        message_timestamp_after_max(limit): Duration = Duration::from_secs(3600), get_message_timestamp_after_max;

        /// `cleanup.policy`: which records are deleted: old ones (`delete`), replaced ones (`compact`), both, or none.
        /// The default is `delete`. `compact,delete` selects both, and the empty string none. See
        /// [retention and compaction](crate::manual::retention).
        ///
        /// `delete` removes old segments, even if they hold the latest value of a key. `compact` rewrites old segments and
        /// rejects records without a key. A compacted topic grows without limit if new keys keep arriving.
        ///
        /// Compaction keeps the latest record of each key, at its offset. It skips the active segment, so a key can appear
        /// several times until [`segment_bytes`](TopicConfig::segment_bytes) or [`segment_age`](TopicConfig::segment_age)
        /// closes that segment. A tombstone, which is a record with a key and no value, deletes the earlier records of its key.
        /// The tombstone is deleted [`delete_retention`](TopicConfig::delete_retention) after its first compaction.
        ///
        /// ```
        /// # use thalweg::{CleanupPolicy, TopicConfig};
        /// let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "cleanup.policy" in "delete, compact, both of them (separated by a comma), or empty";
        cleanup_policy(policy): CleanupPolicy = CleanupPolicy::Delete, get_cleanup_policy;

        /// `retention.ms`: with `cleanup.policy=delete`, a segment is deleted when its newest record is older than this. `None`
        /// keeps records forever. Default 604800000 (7 days), range 0 and up, or -1 for `None`.
        ///
        /// Age is measured by record timestamps, so a timestamp in the future keeps its segment and all later ones. The broker
        /// deletes whole segments and checks every five minutes, so a record outlives the limit by an eighth, plus two checks. In a
        /// quiet partition it can stay twice as long.
        ///
        /// After the [wall clock jumps](crate::manual::engine#when-the-clock-is-set), the broker logs a warning and pauses
        /// expiry for a day, also across restarts. If the clock jumps every day, only
        /// [`retention_bytes`](Self::retention_bytes) limits the topic.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().retention(Some(Duration::from_secs(3600)));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "retention.ms" in "0 to 9223372036854775807 milliseconds, or -1 for no limit";
        retention: Limit<Duration> = Limit(Some(Duration::from_secs(7 * 24 * 3600)));
        fn retention(age: Option<Duration>) = Limit(age.map(in_whole_millis));

        /// `retention.bytes`: with `cleanup.policy=delete`, the oldest segments of a partition are deleted as long as the rest
        /// is at least this large. `None` means no limit. Default `None` (-1), range 0 and up.
        ///
        /// A partition stays within about 1.3 times the limit, or 1 MiB and three batches above it if that is more. Writers wait for
        /// retention rather than exceed that.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().retention_bytes(Some(1 << 30));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "retention.bytes" in "0 to 9223372036854775807 bytes, or -1 for no limit"
            if |limit| limit.0.as_ref().is_none_or(|bytes| *bytes <= i64::MAX as u64);
        retention_bytes: Limit<u64> = Limit(None);
        fn retention_bytes(bytes: Option<u64>) = Limit(bytes);

        /// `retention.groups` (not a Kafka key): the consumer groups that the topic waits for. A record is deleted about a second after
        /// all of them have committed past it. Empty by default; as text, the names are separated by commas.
        ///
        /// While the list has a name, `retention.ms` and `retention.bytes` have no effect. `store.max.bytes` and its policy still apply.
        /// A named group that has no commit in a partition holds all its records, and starts at the log start. Its offsets do not expire.
        /// Remove the name to let its records go.
        ///
        /// The setting needs `cleanup.policy=delete`, and is refused for a queue. Releases up to 0.1.7 cannot open a topic that has it.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().retention_groups(&["uplink", "archive"]);
        /// assert_eq!(config.get_retention_groups(), ["archive", "uplink"]);
        /// ```
        "retention.groups" in "at most 32767 bytes of group names, without commas, control characters, outer spaces or a leading bracket"
            if GroupNames::is_valid;
        retention_groups: GroupNames = GroupNames::default();
        fn retention_groups(groups: &[&str]) = GroupNames::new(groups.iter().copied());

        /// `delete.retention.ms`: with `cleanup.policy=compact`, how long a tombstone is kept after its first compaction.
        /// Default 86400000 (1 day), range 0 to no limit.
        ///
        /// Shorter: a consumer that takes longer to read the whole topic can see a value but miss its deletion. Longer: deleted
        /// keys take up space.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().delete_retention(Duration::from_secs(3600));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "delete.retention.ms" in LONG_MILLIS;
        delete_retention(time): Duration = Duration::from_secs(24 * 3600), get_delete_retention;

        /// `min.cleanable.dirty.ratio`: with `cleanup.policy=compact`, a log is compacted when more than this share of its
        /// bytes is new since the last compaction. The active segment does not count. Default 0.5, range 0 to 1.
        ///
        /// Smaller: replaced records take less space, but the log is rewritten more often. With 1, only
        /// [`max_compaction_lag`](TopicConfig::max_compaction_lag) triggers compaction.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().min_cleanable_dirty_ratio(0.2);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "min.cleanable.dirty.ratio" in "0 to 1" if |ratio| (0.0..=1.0).contains(&ratio.0);
        min_cleanable_dirty_ratio: Ratio = Ratio(0.5);
        fn min_cleanable_dirty_ratio(ratio: f64) = Ratio(ratio);

        /// `min.compaction.lag.ms`: with `cleanup.policy=compact`, the minimum age of a record before it can be compacted,
        /// measured by its timestamp. Default 0, range 0 to `max.compaction.lag.ms`.
        ///
        /// Shorter: a lagging consumer misses intermediate values. Longer: replaced records take more space. A timestamp in the
        /// future delays the compaction of its segment and all later ones.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().min_compaction_lag(Duration::from_secs(3600));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "min.compaction.lag.ms" in LONG_MILLIS;
        min_compaction_lag(lag): Duration = Duration::ZERO, get_min_compaction_lag;

        /// `max.compaction.lag.ms`: with `cleanup.policy=compact`, a log is compacted when records outside its active segment
        /// have waited this long, regardless of `min.cleanable.dirty.ratio`. Default no limit, range 1 ms to no limit, and at
        /// least `min.compaction.lag.ms`.
        ///
        /// Shorter: replaced and deleted records disappear sooner, but large logs are rewritten for few records. Longer: in a
        /// topic that rarely changes, they stay for up to twice `segment.ms`.
        ///
        /// For a tombstone, `delete.retention.ms` adds to this time. The checks add about a minute, or up to five in programs that run briefly.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().max_compaction_lag(Duration::from_secs(7 * 24 * 3600));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "max.compaction.lag.ms" in POSITIVE_LONG_MILLIS;
        max_compaction_lag(lag): Duration = NO_LIMIT, get_max_compaction_lag;

        /// `durability` (not a Kafka key): what an acknowledged record survives. The values are `os`, `interval` and `fsync`.
        /// Default `fsync`.
        ///
        /// With `os` or `interval`, a power loss can lose acknowledged records. With `fsync`, an acknowledgement waits for the
        /// disk, and consumers see the record only after that.
        ///
        /// ```
        /// # use thalweg::{Durability, TopicConfig};
        /// let config = TopicConfig::new().durability(Durability::Os);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "durability" in "os, interval or fsync";
        durability(durability): Durability = Durability::Fsync, get_durability;

        /// `flush.ms`: with `durability=interval`, the longest time that an acknowledged record waits for its sync. Mode
        /// `interval` needs a limit here or in [`flush_messages`](TopicConfig::flush_messages). The other modes ignore it,
        /// except for records that request `interval` themselves. Default 1000 (Kafka has no limit), range 0 to no limit.
        ///
        /// Shorter: more syncs, which compete with appends for the disk. Longer: a power loss loses more records.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::{Durability, TopicConfig};
        /// let config = TopicConfig::new().durability(Durability::Interval).flush_interval(Duration::from_millis(100));
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "flush.ms" in LONG_MILLIS;
        flush_interval(interval): Duration = Duration::from_secs(1), get_flush_interval;

        /// `flush.messages`: with `durability=interval`, the maximum number of unsynced records in a partition. The other modes
        /// ignore it. Default 9223372036854775807 (no limit), range 1 to that value.
        ///
        /// Smaller: more syncs, which compete with appends for the disk. Larger: a power loss loses more records, up to the
        /// limit of [`flush_interval`](TopicConfig::flush_interval).
        ///
        /// ```
        /// # use thalweg::{Durability, TopicConfig};
        /// let config = TopicConfig::new().durability(Durability::Interval).flush_messages(10_000);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "flush.messages" in "1 to 9223372036854775807 records" if |count| (1..=i64::MAX as u64).contains(count);
        flush_messages(count): u64 = i64::MAX as u64, get_flush_messages;

        /// `on.corruption` (not a Kafka key): what happens if opening a log finds corruption in data that had been synced. The
        /// values are `fail`, `truncate`, `quarantine` and `skip`. Default `fail`.
        ///
        /// With `fail`, the partition is read-only until you repair it or change this setting, and reading the corrupt range
        /// fails. With `truncate` and `quarantine`, the partition is usable immediately, but loses everything after the
        /// corruption. Consumers may then find different records at offsets that they have already read.
        ///
        /// `skip` suits an unattended device. It drops only the corrupt batches, and records them as a possible loss. An open reads only
        /// the newest part of a log. A consumer passes older damage, and records it too. A fetch returns an error with the
        /// [next readable offset](crate::Error::next_readable_offset).
        ///
        /// ```
        /// # use thalweg::{OnCorruption, TopicConfig};
        /// let config = TopicConfig::new().on_corruption(OnCorruption::Quarantine);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "on.corruption" in "fail, truncate, quarantine or skip";
        on_corruption(choice): OnCorruption = OnCorruption::Fail, get_on_corruption;

        /// `retention.share.hold` (not a Kafka key): whether retention and compaction keep records that a [share
        /// group](crate::queue) has not finished. If the topic has no share group, they then delete nothing. Default false.
        ///
        /// With `retention.ms=0`, the topic holds little more than the backlog. A group without workers keeps all records, so
        /// delete unused groups.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().retention_share_hold(true);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "retention.share.hold" in BOOLEAN;
        retention_share_hold(hold): bool = false, get_retention_share_hold;

        /// `errors.deadletterqueue.group.enable`: marks a topic of dead letters, which keeps each letter until it is redriven or
        /// discarded if it has `retention.share.hold`. Its other records are not held. In Kafka, share groups need the mark to write dead
        /// letters to the topic. Here they do not, because one application owns all topics. Default false.
        ///
        /// ```
        /// # use thalweg::TopicConfig;
        /// let config = TopicConfig::new().errors_deadletterqueue_group_enable(true);
        /// # assert_ne!(config, TopicConfig::new());
        /// ```
        "errors.deadletterqueue.group.enable" in BOOLEAN;
        errors_deadletterqueue_group_enable(enable): bool = false, get_errors_deadletterqueue_group_enable;
    }
    without keys {
        explicit: ExplicitSettings = ExplicitSettings::default();
    }
}
