//! The compared engines, one in each file, and the interface that the harness uses.

mod bare;
mod fjall;
mod lmdb;
#[cfg(feature = "with-raft-engine")]
mod raft_engine;
mod redb;
mod sqlite;
mod thalweg;
mod yaque;

use std::ops::Range;
use std::path::Path;

use crate::Result;

/// All engines. The first is the baseline for the others.
pub(crate) const ENGINES: &[Engine] = &[
    bare::BARE,
    thalweg::WAITING,
    thalweg::STREAMED,
    lmdb::LMDB,
    redb::REDB,
    fjall::FJALL,
    yaque::YAQUE,
    sqlite::SQLITE,
    #[cfg(feature = "with-raft-engine")]
    raft_engine::RAFT_ENGINE,
];

/// An engine in one configuration.
pub(crate) struct Engine {
    pub(crate) name: &'static str,
    /// Whether records are acknowledged when the call that appends them returns, rather than by [`Log::flush`].
    pub(crate) waits: bool,
    /// Whether the engine supports durable appends.
    pub(crate) syncs: bool,
    /// Opens the log in an existing directory, and creates the log if it does not exist.
    pub(crate) open: fn(&Path, LogOptions) -> Result<Box<dyn Log>>,
    /// Creates a durable log with several partitions in an empty directory. `None` if the engine is not compared in
    /// these workloads.
    pub(crate) create_partitioned: Option<CreatePartitioned>,
}

/// The options with which a log is opened.
#[derive(Clone, Copy)]
pub(crate) struct LogOptions {
    /// Whether an append returns only once its records are synced. Otherwise it returns once they survive a process
    /// crash, if the engine can guarantee that.
    pub(crate) durable: bool,
    /// The approximate number of record bytes that will be appended.
    pub(crate) expected_bytes: usize,
}

/// A function that appends several records with one call to the engine.
pub(crate) type Writer<'a> = Box<dyn FnMut(&[Vec<u8>]) -> Result<()> + 'a>;

/// A callback that receives each record that is read.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&[u8]);

/// An open log. All its records have the same size.
pub(crate) trait Log: Sync {
    /// Returns a writer for one thread. A durable log supports several writers at the same time.
    fn writer(&self) -> Result<Writer<'_>>;

    /// Waits until all appended records are acknowledged.
    fn flush(&self) -> Result<()> {
        Ok(())
    }

    /// Passes all records to `visit`, in order.
    fn scan(&self, visit: Visitor<'_>) -> Result<()>;

    /// Passes the record with the given zero-based number to `visit`. Returns `false` if the engine only supports
    /// sequential reads.
    fn read(&self, _number: u64, _visit: Visitor<'_>) -> Result<bool> {
        Ok(false)
    }

    /// Passes the durable records with these numbers to `visit`, while another thread appends. Returns `false` if the engine is not
    /// compared in that workload.
    fn read_range(&self, _numbers: Range<u64>, _visit: Visitor<'_>) -> Result<bool> {
        Ok(false)
    }

    /// Closes the log as an application would on a clean shutdown.
    fn close(self: Box<Self>) -> Result<()>;
}

type CreatePartitioned = fn(&Path, PartitionedOptions) -> Result<Box<dyn PartitionedLog>>;

/// The options with which a partitioned log is created.
#[derive(Clone, Copy)]
pub(crate) struct PartitionedOptions {
    pub(crate) partitions: u8,
    /// The number of threads that write.
    pub(crate) threads: u8,
    /// Whether each call of a writer is a transaction. It then also stores the writer's position in its input, which is
    /// the number of its calls, and either all of this survives a crash or none of it.
    pub(crate) is_transactional: bool,
    /// The approximate number of record bytes that will be appended.
    pub(crate) expected_bytes: usize,
}

/// A record for a partitioned log.
pub(crate) struct KeyedRecord<'a> {
    pub(crate) partition: u8,
    pub(crate) key: [u8; 8],
    pub(crate) value: &'a [u8],
}

/// A function that appends records to their partitions, and returns once all of them are durable.
pub(crate) type PartitionedWriter<'a> = Box<dyn FnMut(&[KeyedRecord<'_>]) -> Result<()> + 'a>;

/// An open, durable log with several partitions.
pub(crate) trait PartitionedLog: Sync {
    /// Returns the writer of the thread with the given zero-based number.
    fn writer(&self, thread: u8) -> Result<PartitionedWriter<'_>>;

    /// Returns the number of records in all partitions, and closes the log.
    fn count_and_close(self: Box<Self>) -> Result<u64>;
}
