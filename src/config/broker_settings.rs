//! The settings of a broker.

use std::time::Duration;

use super::broker::StoreFullPolicy;
use super::broker_groups::{ASSIGNORS, are_assignors};
use super::keys::{
    ByteRate, I32_MAX, Key, Limit, Ratio, Value, accepts, holds, is_count, is_int_millis, is_some_millis, settings,
};
use super::topic::in_whole_millis;
use crate::types::{Durability, ReadMode};

settings! {
    /// What a broker may use of the machine, and when it looks after things. Used by [`Broker::open_with`].
    ///
    /// Setters are named after their keys with `_` for `.`; where the argument is a [`Duration`], the key's unit is left out.
    /// They accept everything; a value out of range is reported with
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) by the call that uses the configuration. Nothing of it is stored:
    /// the next open has its own.
    ///
    /// One more key, `group.consumer.migration.policy`, can only be `disabled`: a group has to be empty before its members can use
    /// another protocol.
    ///
    /// [`Broker::open_with`]: crate::Broker::open_with
    ///
    /// ```
    /// use thalweg::{BrokerConfig, StoreFullPolicy};
    ///
    /// let config = BrokerConfig::new().store_max_bytes(Some(10 << 30)).store_full_policy(StoreFullPolicy::DropOldest);
    /// let properties = config.to_properties();
    /// let again = BrokerConfig::from_properties(properties.iter().map(|(key, value)| (*key, value.as_str())))?;
    /// assert_eq!(again, config);
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct BrokerConfig in BROKER_KEYS {
        /// `fetch.max.bytes`, the broker's: most bytes of batches that a fetch returns, whatever it asks for. Default 57671680
        /// (55 MiB), range 1024 to 2147483647. The first batch is returned in any case.
        ///
        /// Smaller: more fetches for the same records. Larger: a fetch that asks for much holds much.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().fetch_max_bytes(8 << 20);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "fetch.max.bytes" in "1024 to 2147483647 bytes" if |bytes| (1024..=I32_MAX as usize).contains(bytes);
        fetch_max_bytes: usize = 57_671_680;
        fn fetch_max_bytes(bytes: usize) = bytes, get_fetch_max_bytes;

        /// `fetch.cross.segments` (not a key of Kafka's): whether the answer to a fetch goes on in the next segment until its
        /// limits are reached. Default true; false is what Kafka does, one segment for each fetch.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().fetch_cross_segments(false);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "fetch.cross.segments" in "true or false";
        fetch_cross_segments: bool = true;
        fn fetch_cross_segments(cross: bool) = cross, get_fetch_cross_segments;

        /// `read.mode` (not a key of Kafka's): how the bytes of segments are read. Default `mmap`.
        ///
        /// `mmap`: through maps of the files. Reading what the system has in memory takes no system call and no copy. A page that
        /// the device does not give, and a file that somebody else cuts, end the process with a signal (`SIGBUS`). For file
        /// systems on a device of this machine.
        ///
        /// `pread`: by system calls that copy, and nothing of a segment is mapped. A device or a network that fails is an
        /// [`Io`](crate::ErrorKind::Io) error of the call that reads, and goes no further. For network file systems, such as NFS,
        /// SMB and those in user space, whose servers can go away or have their files changed by others, and for systems on
        /// which maps do not show at once what is written. What gets worse: each fetch takes a few system calls, and memory and
        /// time for a copy of what it returns; indexes of cold segments are made by reading headers one after the other; and the
        /// segments that are read take file handles, of which there are fewer than maps
        /// ([`max_mapped_segments`](BrokerConfig::max_mapped_segments)).
        ///
        /// ```
        /// # use thalweg::{BrokerConfig, ReadMode};
        /// let config = BrokerConfig::new().read_mode(ReadMode::Pread);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "read.mode" in "mmap or pread";
        read_mode: ReadMode = ReadMode::Mmap;
        fn read_mode(mode: ReadMode) = mode, get_read_mode;

        /// `max.mapped.segments` (not a key of Kafka's): most segments that are mapped for reading at a time, beside those that
        /// are appended to. Default 1024, range 1 to 2147483647. Set to less than the default, it is also how many of those that
        /// are appended to are mapped; otherwise these may have half of the maps that the system allows a process.
        ///
        /// Smaller: readers of many segments have them mapped again and again. Larger: fewer maps are left for the application,
        /// which needs them for memory and threads (Linux allows 65530, unless `vm.max_map_count` says otherwise). What a reader
        /// holds stays mapped for it, whatever the limit. Where all logs of a process have three quarters of its maps, or the
        /// system refuses one, segments are read without, as with [`ReadMode::Pread`].
        ///
        /// With [`ReadMode::Pread`] it is how many are open for reading, which are never more than `max.open.files`.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().max_mapped_segments(100);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "max.mapped.segments" in "1 to 2147483647" if is_count;
        max_mapped_segments: usize = 1024;
        fn max_mapped_segments(count: usize) = count, get_max_mapped_segments;

        /// `max.open.files` (not a key of Kafka's): most handles of files that are written to. `None`, the default, written as
        /// -1: a quarter of what the process may have when the broker is opened, but 16 to 4096. Range 1 to 2147483647.
        ///
        /// Smaller: appends to many partitions in turn open their files again and again. Larger: fewer handles are left for the
        /// application. A few more are open for a moment where files are opened, read or created.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().max_open_files(Some(64));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "max.open.files" in "1 to 2147483647, or -1 for a quarter of what the process may have"
            if |limit| limit.0.as_ref().is_none_or(is_count);
        max_open_files: Limit<usize> = Limit(None);
        fn max_open_files(count: Option<usize>) = Limit(count);

        /// `portable.topic.names` (not a key of Kafka's): whether a topic gets only a name that every system can have as a
        /// directory, so that the data directory can be carried from one to another. Default false; on Windows and macOS it is so
        /// in any case.
        ///
        /// Refused are the names of devices (`con`, `aux`, `nul`, `com1`, also before a dot), a dot at the end, and a name that
        /// differs from another topic's in the case of its letters only. Topics that are there keep their names.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().portable_topic_names(true);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "portable.topic.names" in "true or false";
        portable_topic_names: bool = false;
        fn portable_topic_names(portable: bool) = portable, get_portable_topic_names;

        /// `sync.barrier` (not a key of Kafka's): whether a sync on macOS only keeps writes in order (`F_BARRIERFSYNC`) and does
        /// not wait until the drive has emptied its cache (`F_FULLFSYNC`). Default false. Without effect on other systems.
        ///
        /// With true, what was acknowledged as durable survives the end of the process and a crash of the system, but a power cut
        /// can take the last of it, as much as the drive had in its cache. What is left has no gaps. Durable sends take a fraction
        /// of the time.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().sync_barrier(true);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "sync.barrier" in "true or false";
        sync_barrier: bool = false;
        fn sync_barrier(barrier: bool) = barrier, get_sync_barrier;

        /// `metrics.file` (not a key of Kafka's): whether the broker writes its numbers into the file `thalweg.prom` of the data
        /// directory, in the text format of Prometheus: for `thalweg top`, and for collectors that read such files. Default false.
        /// [`manual::metrics`](crate::manual::metrics) lists them.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().metrics_file(true);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "metrics.file" in "true or false";
        metrics_file: bool = false;
        fn metrics_file(is_written: bool) = is_written, get_metrics_file;

        /// `metrics.interval.ms` (not a key of Kafka's): how often that file is written, and with the feature `metrics` the recorder
        /// gets the numbers. Default 5000, range 100 to 2147483647.
        ///
        /// Shorter: newer numbers, and more work where there are many groups and partitions.
        "metrics.interval.ms" in "100 to 2147483647 milliseconds"
            if |interval| Duration::from_millis(100) <= *interval && is_int_millis(interval);
        metrics_interval: Duration = Duration::from_secs(5);
        fn metrics_interval(interval: Duration) = in_whole_millis(interval), get_metrics_interval;

        /// `log.flush.offset.checkpoint.interval.ms`: time between two looks at how much a crash would leave to be read; where
        /// it is more than a few MiB, it becomes durable and the checkpoint says so. Default 60000 (1 minute), range 1 ms to
        /// no limit. Segments that roll by the clock are looked at as often.
        ///
        /// Shorter: an open after a crash reads less; more syncs, in topics with any durability. Longer: the other way round.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().log_flush_offset_checkpoint_interval(Duration::from_secs(10));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "log.flush.offset.checkpoint.interval.ms" in "1 to 9223372036854775807 milliseconds" if |interval| !interval.is_zero();
        checkpoint_interval: Duration = Duration::from_secs(60);
        fn log_flush_offset_checkpoint_interval(interval: Duration) = in_whole_millis(interval), get_checkpoint_interval;

        /// `log.retention.check.interval.ms`: time between two looks at which records the topics' settings let go. Default
        /// 300000 (5 minutes), range 1 ms to no limit.
        ///
        /// Shorter: space comes back earlier, and every look costs a glance at each partition. Longer: logs grow further beyond
        /// `retention.bytes`.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().log_retention_check_interval(Duration::from_secs(30));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "log.retention.check.interval.ms" in "1 to 9223372036854775807 milliseconds" if |interval| !interval.is_zero();
        retention_check_interval: Duration = Duration::from_secs(5 * 60);
        fn log_retention_check_interval(interval: Duration) = in_whole_millis(interval), get_retention_check_interval;

        /// `log.cleaner.backoff.ms`: how long the cleaner rests when it finds no log to compact. Default 15000, range 1 ms to no
        /// limit, which switches compaction in the background off.
        ///
        /// A partition that finishes a segment ends the rest. What is left to the looks is what time brings: records that have
        /// become old enough to be compacted, or too old not to be. Each look costs a glance at every compacted partition.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().log_cleaner_backoff(Duration::from_secs(60));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "log.cleaner.backoff.ms" in "1 to 9223372036854775807 milliseconds" if |backoff| !backoff.is_zero();
        log_cleaner_backoff: Duration = Duration::from_secs(15);
        fn log_cleaner_backoff(backoff: Duration) = in_whole_millis(backoff), get_log_cleaner_backoff;

        /// `log.cleaner.dedupe.buffer.size`: most bytes of memory for the keys of the log that is being compacted, 33 to
        /// 67 for each key. Default 134217728 (128 MiB), range 1048576 (1 MiB) to 2147483647.
        ///
        /// Smaller: where a log has more new keys than have room, all of its keys are compared in a temporary file in its
        /// directory, 20 bytes for each record; if there is no room for that either, or the log has more than three records for
        /// each byte, it is read and written anew several times until it is clean. Larger: more memory during a compaction.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().log_cleaner_dedupe_buffer_size(8 << 20);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "log.cleaner.dedupe.buffer.size" in "1048576 to 2147483647 bytes"
            if |bytes| (1 << 20..=I32_MAX as usize).contains(bytes);
        log_cleaner_dedupe_buffer_size: usize = 128 << 20;
        fn log_cleaner_dedupe_buffer_size(bytes: usize) = bytes, get_log_cleaner_dedupe_buffer_size;

        /// `log.cleaner.io.buffer.load.factor`: how full the memory of
        /// [`log_cleaner_dedupe_buffer_size`](BrokerConfig::log_cleaner_dedupe_buffer_size) may become; Kafka's name for it says
        /// something else. Default 0.9, range 0.1 to 1 (Kafka has no bounds, and below a tenth the memory is wasted).
        ///
        /// Smaller: room for fewer keys at a time. Larger: near 1 a key takes many steps to be found.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().log_cleaner_io_buffer_load_factor(0.75);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "log.cleaner.io.buffer.load.factor" in "0.1 to 1" if |factor| (0.1..=1.0).contains(&factor.0);
        log_cleaner_io_buffer_load_factor: Ratio = Ratio(0.9);
        fn log_cleaner_io_buffer_load_factor(factor: f64) = Ratio(factor);

        /// `log.cleaner.io.max.bytes.per.second`: most bytes that compaction reads and writes in a second, together and on
        /// average. `None`, the default, written as -1, is no limit; range 1 to 9223372036854775807. In properties also Kafka's
        /// floating-point numbers are read: parts of a byte are rounded up, and what is above the range, such as Kafka's default,
        /// is no limit.
        ///
        /// Smaller: appends and fetches have more of the disk while a log is compacted, which takes longer; below what is appended
        /// to compacted topics these grow for ever. Larger: the other way round.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().log_cleaner_io_max_bytes_per_second(Some(50 << 20));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "log.cleaner.io.max.bytes.per.second" in "1 to 9223372036854775807 bytes, or -1 for no limit"
            if |rate| rate.0.as_ref().is_none_or(|bytes| (1..=i64::MAX as u64).contains(bytes));
        log_cleaner_io_max_bytes_per_second: ByteRate = ByteRate(None);
        fn log_cleaner_io_max_bytes_per_second(bytes: Option<u64>) = ByteRate(bytes);

        /// `offsets.retention.minutes`: how long a committed offset stays after its commit, or after the last member left its
        /// group if that was later. Default 10080 minutes (7 days), range 1 to 2147483647 minutes; parts of a minute are rounded
        /// up.
        ///
        /// While consumers are subscribed, their group keeps what it has committed for their topics. One with
        /// [assigned](crate::Consumer::assign) partitions is no member: what counts is when it commits. After a crash the last
        /// members count as gone from the next open on. What was committed before the wall clock was set counts from then on.
        /// Offsets that a Kafka broker has left in the directory go by the same rule.
        ///
        /// Shorter: a group that pauses for longer has lost its place and begins where `auto.offset.reset` says, which can skip
        /// or repeat records. Longer: offsets of groups that nobody uses any more take memory, and time at every open.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().offsets_retention(Duration::from_secs(30 * 24 * 3600));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "offsets.retention.minutes" in "1 to 2147483647 minutes" if |minutes| (1..=I32_MAX).contains(minutes);
        offsets_retention_minutes: u64 = 7 * 24 * 60;
        fn offsets_retention(time: Duration) = {
            let minutes = time.as_nanos().div_ceil(Duration::from_secs(60).as_nanos());
                u64::try_from(minutes).unwrap_or(I32_MAX).min(I32_MAX)
            };

        /// `offsets.retention.check.interval.ms`: time between two looks at which committed offsets are over. Default 600000 (10
        /// minutes), range 1 ms to no limit.
        ///
        /// Shorter: offsets go closer to the end of their time, and every look goes over all of them. Longer: they stay longer.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().offsets_retention_check_interval(Duration::from_secs(3600));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "offsets.retention.check.interval.ms" in "1 to 9223372036854775807 milliseconds" if |interval| !interval.is_zero();
        offsets_retention_check_interval: Duration = Duration::from_secs(10 * 60);
        fn offsets_retention_check_interval(interval: Duration)
            = in_whole_millis(interval), get_offsets_retention_check_interval;

        /// `group.min.session.timeout.ms`: the shortest `session.timeout.ms` that a member can have. Default 6000, range 0 to
        /// 2147483647. For groups with the classic protocol, as the next three.
        ///
        /// Shorter: consumers may be given a timeout that a pause of the process exceeds. Longer: dead members are noticed later.
        "group.min.session.timeout.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        group_min_session_timeout: Duration = Duration::from_secs(6);
        fn group_min_session_timeout(time: Duration) = in_whole_millis(time), get_group_min_session_timeout;

        /// `group.max.session.timeout.ms`: the longest `session.timeout.ms` that a member can have. Default 1800000 (30 minutes),
        /// range [`group_min_session_timeout`](Self::group_min_session_timeout) to 2147483647.
        ///
        /// Longer: the partitions of a dead member may stand still for as long.
        "group.max.session.timeout.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        group_max_session_timeout: Duration = Duration::from_secs(30 * 60);
        fn group_max_session_timeout(time: Duration) = in_whole_millis(time), get_group_max_session_timeout;

        /// `group.initial.rebalance.delay.ms`: how long a group that was empty waits for more members before it shares its
        /// partitions out. Default 0, range 0 to 2147483647.
        ///
        /// Kafka waits 3000. Here the members of a process join within microseconds of each other, and one that comes late costs
        /// a rebalance, which is next to nothing. Longer: fewer rebalances when many consumers start, and the first record comes
        /// later.
        "group.initial.rebalance.delay.ms" in "0 to 2147483647 milliseconds" if is_int_millis;
        group_initial_rebalance_delay: Duration = Duration::ZERO;
        fn group_initial_rebalance_delay(time: Duration) = in_whole_millis(time), get_group_initial_rebalance_delay;

        /// `group.max.size`: most members of a group. Default 2147483647, range 1 to 2147483647. One more is refused with
        /// [`GroupMaxSizeReached`](crate::ErrorKind::GroupMaxSizeReached).
        "group.max.size" in "1 to 2147483647" if is_count;
        group_max_size: usize = I32_MAX as usize;
        fn group_max_size(count: usize) = count, get_group_max_size;

        /// `group.consumer.session.timeout.ms`: silence after which a member is taken for dead and its partitions go to others.
        /// Default 45000 (45 s), range [`group_consumer_min_session_timeout`](Self::group_consumer_min_session_timeout) to
        /// [`group_consumer_max_session_timeout`](Self::group_consumer_max_session_timeout). For groups with the consumer
        /// protocol, as all that begin with `group.consumer`.
        ///
        /// Shorter: a member that died is noticed earlier, and one that was only held up is thrown out. Longer: the partitions of
        /// a dead one stand still for longer.
        "group.consumer.session.timeout.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_consumer_session_timeout: Duration = Duration::from_secs(45);
        fn group_consumer_session_timeout(time: Duration) = in_whole_millis(time), get_group_consumer_session_timeout;

        /// `group.consumer.min.session.timeout.ms`: the lower bound of
        /// [`group_consumer_session_timeout`](Self::group_consumer_session_timeout). Default 45000, range 1 to 2147483647.
        "group.consumer.min.session.timeout.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_consumer_min_session_timeout: Duration = Duration::from_secs(45);
        fn group_consumer_min_session_timeout(time: Duration) = in_whole_millis(time);

        /// `group.consumer.max.session.timeout.ms`: the upper bound of
        /// [`group_consumer_session_timeout`](Self::group_consumer_session_timeout). Default 60000, range 1 to 2147483647.
        "group.consumer.max.session.timeout.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_consumer_max_session_timeout: Duration = Duration::from_secs(60);
        fn group_consumer_max_session_timeout(time: Duration) = in_whole_millis(time);

        /// `group.consumer.heartbeat.interval.ms`: time between two signs of life of a member. Default 5000, range
        /// [`group_consumer_min_heartbeat_interval`](Self::group_consumer_min_heartbeat_interval) to
        /// [`group_consumer_max_heartbeat_interval`](Self::group_consumer_max_heartbeat_interval), and less than the session
        /// timeout.
        ///
        /// Shorter: members learn earlier that their partitions change. Longer: fewer lost signs make a member count as dead.
        "group.consumer.heartbeat.interval.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_consumer_heartbeat_interval: Duration = Duration::from_secs(5);
        fn group_consumer_heartbeat_interval(time: Duration) = in_whole_millis(time), get_group_consumer_heartbeat_interval;

        /// `group.consumer.min.heartbeat.interval.ms`: the lower bound of
        /// [`group_consumer_heartbeat_interval`](Self::group_consumer_heartbeat_interval). Default 5000, range 1 to 2147483647.
        "group.consumer.min.heartbeat.interval.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_consumer_min_heartbeat_interval: Duration = Duration::from_secs(5);
        fn group_consumer_min_heartbeat_interval(time: Duration) = in_whole_millis(time);

        /// `group.consumer.max.heartbeat.interval.ms`: the upper bound of
        /// [`group_consumer_heartbeat_interval`](Self::group_consumer_heartbeat_interval). Default 15000, range 1 to 2147483647.
        "group.consumer.max.heartbeat.interval.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        group_consumer_max_heartbeat_interval: Duration = Duration::from_secs(15);
        fn group_consumer_max_heartbeat_interval(time: Duration) = in_whole_millis(time);

        /// `group.consumer.max.size`: as [`group_max_size`](Self::group_max_size), for groups with the consumer protocol.
        "group.consumer.max.size" in "1 to 2147483647" if is_count;
        group_consumer_max_size: usize = I32_MAX as usize;
        fn group_consumer_max_size(count: usize) = count, get_group_consumer_max_size;

        /// `group.consumer.assignors`: by which assignors the coordinator can share partitions out: `uniform`, `range` or both.
        /// The first is used where members do not ask for one with `group.remote.assignor`. Default `uniform`, then `range`.
        "group.consumer.assignors" in "uniform, range or both" if |names| are_assignors(names);
        group_consumer_assignors: Vec<String> = ASSIGNORS.map(str::to_owned).to_vec();
        fn group_consumer_assignors(names: impl IntoIterator<Item = impl Into<String>>)
            = names.into_iter().map(Into::into).collect();

        /// `group.consumer.assignment.interval.ms`: least time between two assignments of a group. Default 0, range 0 to
        /// 15000.
        ///
        /// Kafka has 1000. Here the second member of a process would wait a second for its partitions, and a change costs next to
        /// nothing. Longer: when many members come or go, fewer partitions move, and new members wait for theirs.
        "group.consumer.assignment.interval.ms" in "0 to 15000 milliseconds" if |interval| *interval <= Duration::from_secs(15);
        group_consumer_assignment_interval: Duration = Duration::ZERO;
        fn group_consumer_assignment_interval(time: Duration) = in_whole_millis(time), get_group_consumer_assignment_interval;

        /// `group.consumer.regex.refresh.interval.ms`: taken and kept, and without effect. Kafka looks so often at which topics
        /// match the patterns of members; here a new topic is compared with them when it is created. Default 600000 (10
        /// minutes), range 10000 to 2147483647.
        "group.consumer.regex.refresh.interval.ms" in "10000 to 2147483647 milliseconds"
            if |interval| Duration::from_secs(10) <= *interval && is_int_millis(interval);
        group_consumer_regex_refresh_interval: Duration = Duration::from_secs(10 * 60);
        fn group_consumer_regex_refresh_interval(time: Duration) = in_whole_millis(time);

        /// `offset.metadata.max.bytes`: longest text that can be committed beside an offset, in bytes. Default 4096, range 0 to
        /// 2147483647, of which 32767 is the most that the record of an offset can hold. Longer ones are refused with
        /// [`OffsetMetadataTooLarge`](crate::ErrorKind::OffsetMetadataTooLarge); a limit above that is taken, with a warning.
        ///
        /// Larger: more memory for every committed offset, and more to read at an open.
        "offset.metadata.max.bytes" in "0 to 2147483647 bytes" if |bytes| *bytes <= I32_MAX as usize;
        offset_metadata_max_bytes: usize = 4096;
        fn offset_metadata_max_bytes(bytes: usize) = bytes, get_offset_metadata_max_bytes;

        /// `offsets.commit.timeout.ms`: taken and kept, and without effect. In Kafka a commit waits so long for other brokers;
        /// here it waits for the disk, as long as that takes. Default 5000, range 1 to 2147483647.
        "offsets.commit.timeout.ms" in "1 to 2147483647 milliseconds" if is_some_millis;
        offsets_commit_timeout: Duration = Duration::from_secs(5);
        fn offsets_commit_timeout(time: Duration) = in_whole_millis(time);

        /// `offsets.topic.num.partitions`: partitions of the topic of committed offsets, `__consumer_offsets`. Default 50, range 1
        /// to 10000. It counts when the first group comes into the directory, and never changes, since it decides in which of
        /// them a group is.
        ///
        /// Fewer: less to open. More: fewer groups share a log, and wait for its syncs.
        "offsets.topic.num.partitions" in "1 to 10000" if |count| (1..=10_000).contains(count);
        offsets_topic_num_partitions: i32 = 50;
        fn offsets_topic_num_partitions(count: i32) = count, get_offsets_topic_num_partitions;

        /// `offsets.topic.durability` (not a key of Kafka's): what a commit that was answered survives. Default
        /// [`Fsync`](Durability::Fsync).
        ///
        /// Less: commits wait for no sync, and after a power cut groups may begin at older offsets and read records again.
        "offsets.topic.durability" in "os, interval or fsync";
        offsets_topic_durability: Durability = Durability::Fsync;
        fn offsets_topic_durability(durability: Durability) = durability, get_offsets_topic_durability;

        /// `share.coordinator.state.topic.num.partitions`: partitions of the topic with the state of share groups,
        /// `__share_group_state`. Default 50, range 1 to 10000. As
        /// [`offsets_topic_num_partitions`](Self::offsets_topic_num_partitions), it never changes once a share group is there.
        "share.coordinator.state.topic.num.partitions" in "1 to 10000" if |count| (1..=10_000).contains(count);
        share_coordinator_state_topic_num_partitions: i32 = 50;
        fn share_coordinator_state_topic_num_partitions(count: i32)
            = count, get_share_coordinator_state_topic_num_partitions;

        /// `share.coordinator.state.topic.segment.bytes`: bytes of a segment of that topic. Default 1048576 (1 MiB), range
        /// 1048576 to 2147483647.
        ///
        /// Larger: more to read at an open.
        "share.coordinator.state.topic.segment.bytes" in "1048576 to 2147483647 bytes"
            if |bytes| (1 << 20..=I32_MAX).contains(bytes);
        share_coordinator_state_topic_segment_bytes: u64 = 1 << 20;
        fn share_coordinator_state_topic_segment_bytes(bytes: u64)
            = bytes, get_share_coordinator_state_topic_segment_bytes;

        /// `share.coordinator.state.topic.durability` (not a key of Kafka's): what the acknowledgement of a record in a share group
        /// survives once somebody has waited for it. Default [`Fsync`](Durability::Fsync). What nobody waits for is synced within a
        /// second.
        "share.coordinator.state.topic.durability" in "os, interval or fsync";
        share_coordinator_state_topic_durability: Durability = Durability::Fsync;
        fn share_coordinator_state_topic_durability(durability: Durability)
            = durability, get_share_coordinator_state_topic_durability;

        /// `producer.id.expiration.ms`: how long a partition remembers an idempotent producer that sends nothing to it. Default
        /// 86400000 (1 day), range 1 ms to no limit. It is looked at every 10 minutes, and a producer with an open transaction
        /// is remembered in any case.
        ///
        /// Shorter: less memory where many producers come and go, some 200 bytes each in every partition; a batch that is sent
        /// again after a longer time is appended once more. Longer: the other way round.
        ///
        /// ```
        /// # use std::time::Duration;
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().producer_id_expiration(Duration::from_secs(3600));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "producer.id.expiration.ms" in "1 to 9223372036854775807 milliseconds" if |idle| !idle.is_zero();
        producer_id_expiration: Duration = Duration::from_secs(24 * 3600);
        fn producer_id_expiration(idle: Duration) = in_whole_millis(idle), get_producer_id_expiration;

        /// `transaction.max.timeout.ms`: the largest `transaction.timeout.ms` that a producer may have. Default 900000 (15
        /// minutes), range 1 ms to no limit.
        ///
        /// Shorter: producers with long transactions are refused. Longer: one that hangs holds readers back for longer.
        "transaction.max.timeout.ms" in "1 to 9223372036854775807 milliseconds" if |time| !time.is_zero();
        transaction_max_timeout: Duration = Duration::from_secs(15 * 60);
        fn transaction_max_timeout(time: Duration) = in_whole_millis(time), get_transaction_max_timeout;

        /// `transactional.id.expiration.ms`: how long a `transactional.id` is remembered that has no transaction. Default 604800000
        /// (7 days), range 1 ms to no limit. It is looked at every hour.
        ///
        /// Shorter: a producer that was idle for longer has to be made anew. Longer: more memory where ids come and go.
        "transactional.id.expiration.ms" in "1 to 9223372036854775807 milliseconds" if |idle| !idle.is_zero();
        transactional_id_expiration: Duration = Duration::from_secs(7 * 24 * 3600);
        fn transactional_id_expiration(idle: Duration) = in_whole_millis(idle), get_transactional_id_expiration;

        /// `store.max.bytes` (not a key of Kafka's): most bytes of record batches in all logs of the data directory together,
        /// active segments and internal topics included. `None`, the default, written as -1, is no limit; range 1 to
        /// 9223372036854775807. What happens at the limit is said by [`store_full_policy`](BrokerConfig::store_full_policy).
        ///
        /// It is compared when a record is sent. What producers have taken and not yet written is not counted, so the store can
        /// exceed the limit by what their open batches hold. What consumer groups commit is counted but never refused, because
        /// nobody could consume then what would free the space; that topic is compacted and stays small. Not counted are index
        /// files and checkpoints, the copy that compaction makes of a few segments at a time, partitions that did not open, and
        /// records that are deleted and still held by readers ([`BrokerStats`](crate::BrokerStats) shows these).
        ///
        /// A topic's space comes back in whole segments: let `segment.bytes` be a small part of the limit.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().store_max_bytes(Some(1 << 30));
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "store.max.bytes" in "1 to 9223372036854775807 bytes, or -1 for no limit"
            if |limit| limit.0.as_ref().is_none_or(|bytes| (1..=i64::MAX as u64).contains(bytes));
        store_max_bytes: Limit<u64> = Limit(None);
        fn store_max_bytes(bytes: Option<u64>) = Limit(bytes);

        /// `store.reserve.bytes` (not a key of Kafka's): bytes of the disk that are kept back, in a file of the data directory.
        /// Default 1048576 (1 MiB), range 0, for none, to 9223372036854775807.
        ///
        /// When the disk is full it is given up piece by piece, so that records and topics can be deleted, offsets be committed,
        /// and the broker be closed in order. As long as a part of it is missing records are refused with
        /// [`StorageFull`](crate::ErrorKind::StorageFull). On a disk that has less when the broker is opened the reserve is
        /// smaller, and where room cannot be reserved (`fallocate`) there is none. Some empty files beside keep inodes back, for a
        /// file system that has no more of those.
        ///
        /// Compaction may use half of it, and works on a full disk where what stays of a segment is no larger than that.
        ///
        /// ```
        /// # use thalweg::BrokerConfig;
        /// let config = BrokerConfig::new().store_reserve_bytes(16 << 20);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "store.reserve.bytes" in "0 to 9223372036854775807 bytes" if |bytes| *bytes <= i64::MAX as u64;
        store_reserve_bytes: u64 = 1 << 20;
        fn store_reserve_bytes(bytes: u64) = bytes, get_store_reserve_bytes;

        /// `store.full.policy` (not a key of Kafka's): what becomes of a record for which there is no room below
        /// [`store_max_bytes`](BrokerConfig::store_max_bytes). Default `refuse`.
        ///
        /// ```
        /// # use thalweg::{BrokerConfig, StoreFullPolicy};
        /// let config = BrokerConfig::new().store_full_policy(StoreFullPolicy::Block);
        /// # assert_ne!(config, BrokerConfig::new());
        /// ```
        "store.full.policy" in "refuse, block or drop-oldest";
        store_full_policy: StoreFullPolicy = StoreFullPolicy::Refuse;
        fn store_full_policy(policy: StoreFullPolicy) = policy, get_store_full_policy;
    } and Key {
        name: "group.consumer.migration.policy",
        range: "disabled, because groups cannot change their protocol in this version",
        instead: "another key: the nearest is group.consumer.migration.policy",
        get: |_| Some("disabled".to_owned()),
        set: |_, text| text.eq_ignore_ascii_case("disabled"),
        accepts: |_| true,
    };
}
