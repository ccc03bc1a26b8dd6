//! Basic types that every layer uses: offsets, file positions, timestamps, partitions and durability.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

mod clock_reading;
mod consumed_record;
mod miss_cause;
#[cfg(any(test, feature = "simulation"))]
mod seeded_random;
mod zeros;

pub(crate) use clock_reading::ClockReading;
pub use consumed_record::{ConsumedRecord, RecordPart};
pub use miss_cause::MissCause;
#[cfg(any(test, feature = "simulation"))]
pub(crate) use seeded_random::SeededRandom;
pub(crate) use zeros::resize_with_zeros;

/// The internal topic that stores committed offsets and group metadata.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The position of a record in its partition. Offsets are assigned from 0, without gaps, when records are appended.
///
/// Offsets are signed 64-bit integers, as in Kafka. A negative offset is never valid, and every call rejects it.
pub type Offset = i64;

/// Milliseconds since the Unix epoch. In records written by other clients, `-1` ([`NO_TIMESTAMP`]) means that there is
/// no timestamp.
pub type Timestamp = i64;

/// A point in time: a [`Timestamp`] or a [`SystemTime`](std::time::SystemTime).
pub trait IntoTimestamp {
    /// Returns the whole milliseconds since the Unix epoch. The result is negative for an earlier time, and saturates.
    fn into_timestamp(self) -> Timestamp;
}

impl IntoTimestamp for Timestamp {
    fn into_timestamp(self) -> Timestamp {
        self
    }
}

impl IntoTimestamp for std::time::SystemTime {
    fn into_timestamp(self) -> Timestamp {
        self.duration_since(UNIX_EPOCH).map_or_else(|before| -whole_millis(before.duration()).max(1), whole_millis)
    }
}

/// Returns `time` in milliseconds, rounded down. It saturates at `i64::MAX`.
pub(crate) fn whole_millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Like [`whole_millis`], for the 32-bit fields of Kafka's protocol and client.
pub(crate) fn int_millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// Converts a timeout or a difference of timestamps. A negative value becomes zero.
pub(crate) fn duration_from_millis(count: impl Into<i64>) -> Duration {
    Duration::from_millis(u64::try_from(count.into()).unwrap_or(0))
}

/// The timestamp of a record that has none.
pub const NO_TIMESTAMP: Timestamp = -1;

/// The prefix of the headers that the jobs layer adds to a record. They precede the application's headers.
pub(crate) const JOB_HEADER_PREFIX: &str = "__job.";

/// A byte position in a segment file. Segment files are smaller than 2^31 bytes.
pub(crate) type FilePos = u32;

/// A partition of a topic: the unit of ordering, of storage and of assignment to a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TopicPartition {
    topic: Arc<str>,
    partition: i32,
}

impl TopicPartition {
    /// Identifies partition `partition` (counted from 0) of `topic`. It does not check that the partition exists.
    ///
    /// ```
    /// let orders = thalweg::TopicPartition::new("orders", 3);
    /// assert_eq!(orders.to_string(), "orders-3");
    /// ```
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> Self {
        TopicPartition { topic: topic.into(), partition }
    }

    /// Like [`new`](TopicPartition::new), for any borrowed string, such as a `&String`.
    ///
    /// ```
    /// let name = format!("shard.{}", 7);
    /// assert_eq!(thalweg::TopicPartition::of(&name, 0).topic(), name);
    /// ```
    pub fn of(topic: &str, partition: i32) -> Self {
        TopicPartition::new(topic, partition)
    }

    /// Returns the topic's name.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns the topic's name without copying it.
    pub(crate) fn shared_topic(&self) -> Arc<str> {
        Arc::clone(&self.topic)
    }

    /// Returns the partition's number within its topic.
    pub fn partition(&self) -> i32 {
        self.partition
    }
}

/// The order is by the topic's name, and then by the partition's number.
impl Ord for TopicPartition {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let by_number = self.partition.cmp(&other.partition);
        // The partitions of a topic usually share its name, so most steps of a search need not compare text.
        if Arc::ptr_eq(&self.topic, &other.topic) { by_number } else { self.topic.cmp(&other.topic).then(by_number) }
    }
}

impl PartialOrd for TopicPartition {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Kafka's notation, which is also the name of the partition's directory: `topic-partition`.
impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// The failures that an acknowledged record survives. Values are ordered from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
#[non_exhaustive]
pub enum Durability {
    /// The record is acknowledged once it is in the page cache. It survives a process crash, including `kill -9`.
    Os,
    /// Like [`Os`](Durability::Os), and the record is synced in the background within the topic's flush interval. A
    /// power loss loses at most the records of that interval.
    Interval,
    /// The record is acknowledged after a successful `fdatasync` that covers it. It survives an OS crash and a power
    /// loss.
    #[default]
    Fsync,
}

impl Durability {
    /// Returns the name used in topic files and properties: `os`, `interval` or `fsync`.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            Durability::Os => "os",
            Durability::Interval => "interval",
            Durability::Fsync => "fsync",
        }
    }

    /// Parses a name returned by [`name`](Durability::name).
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        [Durability::Os, Durability::Interval, Durability::Fsync].into_iter().find(|mode| mode.name() == name)
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How recovery handles corruption that a crash cannot explain: data that had been synced is missing or changed. A torn
/// tail of unsynced data is always truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum OnCorruption {
    /// Leaves the files unchanged. Intact records stay readable, and reading the corrupt range returns an error that
    /// names it. The partition rejects appends until it is repaired or another policy is set.
    #[default]
    Fail,
    /// Truncates the log at the first corruption, and deletes everything after it.
    Truncate,
    /// Truncates the log at the first corruption, and saves everything after it in files that end in `.corrupt`.
    Quarantine,
    /// Drops only the corrupt batches, as [`RepairOptions::drop_damaged`](crate::admin::RepairOptions::drop_damaged) does, and
    /// records their offsets as a [possible loss](crate::manual::durability#possible-losses). All other records keep their offsets.
    /// If that repair fails, for example without space for a copy of the segment, the partition behaves as with `Fail`.
    Skip,
}

impl OnCorruption {
    /// Returns the name used in topic files and properties: `fail`, `truncate`, `quarantine` or `skip`.
    pub fn name(self) -> &'static str {
        match self {
            OnCorruption::Fail => "fail",
            OnCorruption::Truncate => "truncate",
            OnCorruption::Quarantine => "quarantine",
            OnCorruption::Skip => "skip",
        }
    }

    /// Returns whether recovery ends the log at corruption.
    pub(crate) fn truncates(self) -> bool {
        matches!(self, OnCorruption::Truncate | OnCorruption::Quarantine)
    }

    /// Parses a name returned by [`name`](OnCorruption::name).
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [OnCorruption::Fail, OnCorruption::Truncate, OnCorruption::Quarantine, OnCorruption::Skip];
        all.into_iter().find(|choice| choice.name() == name)
    }
}

/// How the bytes of segments are read: `read.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum ReadMode {
    /// Reads through memory maps, without system calls or copies. The process is killed by a signal if the device fails
    /// to read a page, or if another program truncates a file in the directory.
    #[default]
    Mmap,
    /// Reads with system calls that copy the data. Nothing is mapped, and a device failure is returned as an error.
    Pread,
}

impl ReadMode {
    /// Returns the name used in properties: `mmap` or `pread`.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            ReadMode::Mmap => "mmap",
            ReadMode::Pread => "pread",
        }
    }

    /// Parses a name returned by [`name`](ReadMode::name).
    ///
    /// ```
    /// use thalweg::ReadMode;
    /// assert_eq!(ReadMode::from_name("pread"), Some(ReadMode::Pread));
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        [ReadMode::Mmap, ReadMode::Pread].into_iter().find(|mode| mode.name() == name)
    }
}

impl fmt::Display for ReadMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How the records of a batch are compressed: Kafka's `compression.type`.
///
/// All variants exist in every build, but reading or writing a codec requires the cargo feature of the same name.
/// `gzip`, `lz4` and `snappy` are enabled by default. `zstd` is not, because it needs a C compiler.
///
/// ```
/// use thalweg::Compression;
///
/// assert_eq!(Compression::from_name("lz4"), Some(Compression::Lz4));
/// assert_eq!(Compression::Lz4.to_string(), "lz4");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// RFC 1952: small and slow.
    Gzip,
    /// Snappy in the framing of Kafka's Java clients: fast.
    Snappy,
    /// LZ4 frames: fast.
    Lz4,
    /// RFC 8878: nearly as fast as LZ4 and about as small as gzip.
    Zstd,
}

impl Compression {
    /// All codecs, indexed by Kafka's codec id.
    pub(crate) const ALL: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    /// Returns Kafka's name for the codec: `none`, `gzip`, `snappy`, `lz4` or `zstd`.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        }
    }

    /// Parses a name returned by [`name`](Compression::name).
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|compression| compression.name() == name)
    }

    /// Returns whether this build can read and write the codec.
    pub fn is_supported(self) -> bool {
        match self {
            Compression::None => true,
            Compression::Gzip => cfg!(feature = "gzip"),
            Compression::Snappy => cfg!(feature = "snappy"),
            Compression::Lz4 => cfg!(feature = "lz4"),
            Compression::Zstd => cfg!(feature = "zstd"),
        }
    }

    /// Returns Kafka's codec id, 0 to 4, which is stored in the lowest three bits of a batch's attributes.
    pub(crate) fn id(self) -> u8 {
        match self {
            Compression::None => 0,
            Compression::Gzip => 1,
            Compression::Snappy => 2,
            Compression::Lz4 => 3,
            Compression::Zstd => 4,
        }
    }

    /// Returns the codec with the given [`id`](Compression::id).
    pub(crate) fn from_id(id: u8) -> Option<Self> {
        Self::ALL.get(usize::from(id)).copied()
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The source of a record's timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum TimestampType {
    /// The producer sets the timestamp, usually to the time at which it created the record.
    #[default]
    CreateTime,
    /// The log sets the timestamp to the time of the append.
    LogAppendTime,
}

impl TimestampType {
    /// Returns Kafka's name: `CreateTime` or `LogAppendTime`.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            TimestampType::CreateTime => "CreateTime",
            TimestampType::LogAppendTime => "LogAppendTime",
        }
    }

    /// Parses a name returned by [`name`](TimestampType::name).
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        [TimestampType::CreateTime, TimestampType::LogAppendTime].into_iter().find(|kind| kind.name() == name)
    }
}

impl fmt::Display for TimestampType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
