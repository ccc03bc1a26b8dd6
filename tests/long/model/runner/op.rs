//! Scripts as plain data.

use std::path::Path;
use std::time::Duration;

use thalweg::{Broker, BrokerConfig, Durability, Offset, ReadMode, Timestamp, TopicConfig};

/// Number of partitions of the topic that scripts work with.
pub const PARTITIONS: usize = 2;

/// The settings of a script's topic and producer.
#[derive(Clone, Debug)]
pub struct Setup {
    /// `read.mode` of the broker.
    pub read_mode: ReadMode,
    pub durability: Durability,
    /// `internal.segment.bytes`.
    pub segment_bytes: usize,
    /// `segment.ms`.
    pub segment_ms: u64,
    /// `preallocate`.
    pub preallocate: bool,
    /// `index.interval.bytes`.
    pub index_interval: u64,
    /// `retention.bytes`.
    pub retention_bytes: Option<u64>,
    /// Whether `retention.ms` is one day, so that [`PAST`] records are expired and [`FUTURE`] records are not. Scripts
    /// never depend on the current time.
    pub day_of_retention: bool,
    /// `batch.size` of the producer.
    pub batch_size: usize,
}

impl Setup {
    /// Opens a broker on `dir` with the script's read mode.
    pub fn open(&self, dir: &Path) -> Broker {
        // Only the script applies retention and causes checkpoints. The broker would otherwise do both by itself, soon after the open
        // if the directory's template is old.
        let config = BrokerConfig::new()
            .read_mode(self.read_mode)
            .log_retention_check_interval(Duration::MAX)
            .log_flush_offset_checkpoint_interval(Duration::MAX);
        Broker::open_with(dir, config).unwrap()
    }

    /// Returns the topic's settings.
    pub fn topic_config(&self) -> TopicConfig {
        TopicConfig::new()
            .durability(self.durability)
            .internal_segment_bytes(self.segment_bytes as u64)
            .segment_age(Duration::from_millis(self.segment_ms))
            .preallocate(self.preallocate)
            .index_interval_bytes(self.index_interval)
            .retention_bytes(self.retention_bytes)
            .retention(self.day_of_retention.then_some(Duration::from_secs(86_400)))
            .message_timestamp_after_max(Duration::MAX)
    }
}

/// One step of a script.
#[derive(Clone, Debug)]
pub enum Op {
    /// Sends records in order.
    Send { records: Vec<RecordSpec>, wait: SendWait },
    /// Flushes the producer.
    Flush,
    /// Fetches once.
    Fetch { partition: usize, offset: ScriptOffset, bytes_max: usize },
    /// Fetches from the log start to the end, with the same byte limit each time.
    FetchAll { partition: usize, bytes_max: usize },
    /// Deletes the records below an offset.
    Delete { partition: usize, before: ScriptOffset },
    /// Runs a retention check.
    Retain,
    /// Polls once, as a member of the group.
    Poll,
    /// Commits the consumer's positions.
    Commit,
    /// Commits an offset.
    CommitOffset { partition: usize, offset: ScriptOffset, metadata_len: usize },
    /// Sets the consumer's position.
    Seek { partition: usize, offset: ScriptOffset },
    /// Closes the consumer or drops it.
    EndConsumer { close: bool },
    /// Closes the broker and opens it again.
    Reopen,
    /// Simulates a process kill or a power loss, and reopens the broker.
    Crash { loss: CrashDamage },
}

/// A record to send. `key` and `value` are the length plus one, and 0 means null. If both are null, the record gets an
/// empty key.
#[derive(Clone, Copy, Debug)]
pub struct RecordSpec {
    pub partition: usize,
    pub key: usize,
    pub value: usize,
    pub headers: usize,
    pub time: RecordTime,
}

/// How a send operation waits for its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendWait {
    /// Waits for each acknowledgement before sending the next record.
    Each,
    /// Flushes after the last record.
    Flush,
    /// Does not wait. The next operation does, unless it is a send or a crash.
    Nothing,
}

/// The timestamp of a record.
#[derive(Clone, Copy, Debug)]
pub enum RecordTime {
    /// Milliseconds after [`PAST`].
    Past(u16),
    /// Milliseconds after [`FUTURE`].
    Future(u16),
}

/// A timestamp in 2023.
pub const PAST: Timestamp = 1_700_000_000_000;

/// A timestamp in 2096.
pub const FUTURE: Timestamp = 4_000_000_000_000;

impl RecordTime {
    pub fn timestamp(self) -> Timestamp {
        match self {
            RecordTime::Past(ms) => PAST + Timestamp::from(ms),
            RecordTime::Future(ms) => FUTURE + Timestamp::from(ms),
        }
    }
}

/// An offset relative to the log's current bounds. It counts from 2 below the log start, and wraps after 2 beyond the
/// log end. The three largest values stand for the log end, `Offset::MIN` and `Offset::MAX`.
#[derive(Clone, Copy, Debug)]
pub struct ScriptOffset(pub u16);

impl ScriptOffset {
    pub const LOG_END: Self = ScriptOffset(0xfffd);

    pub fn offset(self, log_start: Offset, log_end: Offset) -> Offset {
        match self.0 {
            u16::MAX => Offset::MAX,
            0xfffe => Offset::MIN,
            at if at == Self::LOG_END.0 => log_end,
            at => log_start - 2 + Offset::from(at) % (log_end - log_start + 5),
        }
    }
}

/// The damage that a crash does to data without a durability guarantee.
#[derive(Clone, Debug)]
pub enum CrashDamage {
    /// The process was killed, and nothing was lost.
    Nothing,
    /// The process was killed during a write, of which these bytes arrived. They are altered so that they cannot be a
    /// valid batch.
    Torn { partition: usize, bytes: Vec<u8> },
    /// The process was killed before it deleted the files of the last `count` segments that the previous operation
    /// removed. `count` wraps around the number of those segments.
    Unremoved { partition: usize, count: usize },
    /// A power loss drops the last `missing` bytes of a partition, counted across segments, but only those not
    /// guaranteed to be durable. That boundary depends on the background thread's progress.
    Cut { partition: usize, missing: usize, after_loss: AfterLoss },
}

/// What a power loss leaves after the point where bytes are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterLoss {
    /// The file ends there, and later segments are gone.
    Nothing,
    /// The file keeps its length and is filled with zeros.
    Zeros,
    /// The file ends there, but later segments survive.
    Segments,
}

/// A bug that is injected into the model, to show that the runner detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    Nothing,
    /// The last record sent is forgotten.
    ForgetRecord,
    /// The last record sent has a different value.
    ChangeRecord,
    /// The log starts one record later after a deletion.
    ShiftStart,
    /// Segments have no size limit.
    NeverRoll,
    /// Nothing expires.
    NeverExpire,
    /// A crash loses no records.
    CrashLosesNothing,
    /// Committed offsets are forgotten on reopen.
    ForgetCommits,
}
