//! The policy of the journal: when it is created, used, grown, retired and removed.
//!
//! For a single log, a direct fsync is cheaper than writing every byte twice. The journal is therefore created only
//! after it would have saved several fsyncs, is bypassed while only one log is being synced, and is removed when idle.

use std::path::Path;
use std::{fmt, io};

use super::directory::JournalDirectory;
use super::writer::{JournalUsage, JournalWriter, LogOwner};
use crate::cap::Cap;
use crate::error::{Error, Result};
use crate::log::DiskUsage;
use crate::sync::{Arc, ArcSwapOption, AtomicBool, AtomicUsize, Condvar, Mutex, Ordering};
use crate::sys::{BLOCK_BYTES, Disk, DiskSpaceReserve, IoContext, OpenFiles};

/// The journal is created once it would have saved this many fsyncs between two [ticks](SharedJournal::tick). Creating
/// and removing it takes about half as many.
const SAVED_SYNCS_TO_CREATE: Cap<usize> = Cap::new(16, 2);

/// The journal is bypassed after this many consecutive commits of one and the same log.
const SINGLE_LOG_COMMITS_TO_BYPASS: Cap<usize> = Cap::new(128, 8);

/// Number of ticks without a commit after which the journal is removed, and for which it stays removed after a failure.
const IDLE_TICKS: Cap<usize> = Cap::new(10, 2);

const FIRST_FILE_BYTES: Cap<usize> = Cap::new(256 << 10, 4096);
const FILE_BYTES_MAX: Cap<usize> = Cap::new(8 << 20, 4096);

/// The journal triples until its files have this size, and then grows by about a quarter at a time. The device must write the zeros
/// of each file, also if the load never needs all of it.
const GROWTH_STEP_BYTES: usize = 2 << 20;

/// A smaller limit disables the journal.
const LIMIT_BYTES_MIN: u64 = 32 << 10;

/// A retirement costs one fsync per segment, so it waits for this many bytes per segment if the limit allows. A larger
/// one would block the journal's own syncs for longer.
const UNRETIRED_BYTES_PER_SEGMENT: Cap<usize> = Cap::new(512 << 10, 1024);

/// The location, the limit and the shared resources of a data directory's journal.
#[derive(Debug)]
pub(crate) struct JournalContext {
    pub(crate) directory: JournalDirectory,
    pub(crate) open_files: Arc<OpenFiles>,
    pub(crate) disk_usage: Arc<DiskUsage>,
    pub(crate) disk_space_reserve: Arc<DiskSpaceReserve>,
    /// The value of `journal.max.bytes`.
    pub(crate) max_bytes: u64,
}

impl JournalContext {
    /// Creates the context of a directory that gets no journal, and has neither a size limit nor reserved space.
    pub(crate) fn disabled(disk: &Arc<dyn Disk>, dir: &Path, open_files: Arc<OpenFiles>) -> Self {
        let directory = JournalDirectory::new(Arc::clone(disk), dir);
        Self { directory, open_files, disk_usage: Arc::default(), disk_space_reserve: Arc::default(), max_bytes: 0 }
    }
}

/// The journal of an open data directory. `O` is the type that owns a log.
pub(crate) struct SharedJournal<O> {
    context: JournalContext,
    /// Maximum size of all files in bytes.
    limit_bytes: usize,
    /// The journal on disk, if there is one. It is replaced under `lifecycle`.
    writer: ArcSwapOption<JournalWriter<O>>,
    /// Held while the journal is created, grown, retired or removed.
    lifecycle: Mutex<Lifecycle>,
    demand: Demand,
    /// Whether a thread calls [`maintain`](SharedJournal::maintain) when that is requested.
    has_thread: AtomicBool,
    /// Whether [`maintain`](SharedJournal::maintain) has been requested and has not started.
    is_maintenance_due: AtomicBool,
    /// Whether the background thread must exit. The mutex also orders `maintenance_due` with `is_maintenance_due`.
    is_stopped: Mutex<bool>,
    maintenance_due: Condvar,
}

impl<O> fmt::Debug for SharedJournal<O> {
    /// Leaves out the frames, which can be megabytes long.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedJournal").field("exists", &self.writer.load().is_some()).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Lifecycle {
    /// Whether the broker is closing, so that no journal may be created.
    is_closed: bool,
    /// Whether the journal's directory may exist, even without a writer.
    may_exist: bool,
}

/// Observations of how logs are being synced. They only steer the choice between two correct ways to sync, so all
/// accesses are relaxed.
#[derive(Debug, Default)]
struct Demand {
    /// Number of threads that are waiting for a direct sync.
    direct_waiters: AtomicUsize,
    /// The [`fingerprint`] of the log that was synced last.
    last_log: AtomicUsize,
    /// Number of consecutive commits of that log.
    single_log_commits: AtomicUsize,
    /// Number of direct fsyncs since the last tick that a journal would have saved.
    saved_syncs: AtomicUsize,
    ticks_since_commit: AtomicUsize,
    /// Whether a retirement has started since the last tick, so that the next one is in a hurry.
    has_retired: AtomicBool,
    /// Number of ticks for which no journal is created, because the last one has failed.
    backoff_ticks: AtomicUsize,
    /// Whether growing or retiring has failed since the last tick. Commits then request no maintenance.
    is_stalled: AtomicBool,
}

/// A guard that counts its thread as waiting for a direct sync.
pub(crate) struct DirectSyncGuard<'a>(&'a AtomicUsize);

impl Drop for DirectSyncGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<O: LogOwner> SharedJournal<O> {
    /// Creates the state without a journal on disk. The journal of an earlier process must have been replayed before any
    /// log is synced.
    pub(crate) fn new(context: JournalContext) -> Self {
        // Take at most about 3 % of `store.max.bytes`, which is less than an eviction leaves free.
        let limit = context.disk_usage.limit_bytes().map_or(u64::MAX, |limit| limit / 32).min(context.max_bytes);
        SharedJournal {
            context,
            limit_bytes: if limit < LIMIT_BYTES_MIN { 0 } else { usize::try_from(limit).unwrap_or(usize::MAX) },
            writer: ArcSwapOption::empty(),
            lifecycle: Mutex::default(),
            demand: Demand::default(),
            has_thread: AtomicBool::new(false),
            is_maintenance_due: AtomicBool::new(false),
            is_stopped: Mutex::new(false),
            maintenance_due: Condvar::new(),
        }
    }

    /// Records that the calling thread waits for a direct sync of the log of `owner`, until the guard is dropped.
    pub(crate) fn track_direct_sync(&self, owner: &Arc<O>) -> DirectSyncGuard<'_> {
        let is_concurrent = self.demand.direct_waiters.fetch_add(1, Ordering::Relaxed) > 0;
        if self.demand.switch_to(owner) && is_concurrent {
            self.demand.saved_syncs.fetch_add(1, Ordering::Relaxed);
        }
        DirectSyncGuard(&self.demand.direct_waiters)
    }

    /// Returns whether a commit of the log of `owner` alone would probably use the journal.
    pub(crate) fn is_preferred_for(&self, owner: &Arc<O>) -> bool {
        let is_bypassed = self.demand.last_log.load(Ordering::Relaxed) == fingerprint(&**owner)
            && SINGLE_LOG_COMMITS_TO_BYPASS.get() <= self.demand.single_log_commits.load(Ordering::Relaxed);
        !is_bypassed && self.writer.load().is_some()
    }

    /// Tries to make everything that was appended to the logs of `owners` durable with one fsync. Afterwards the caller
    /// must check each log, and sync it directly if its durable offset has not advanced. A failed fsync fails the logs.
    ///
    /// The call runs no code of higher layers, so the caller may hold their locks.
    pub(crate) fn try_commit(&self, owners: &[&Arc<O>]) {
        if self.writer.load().is_none() {
            let more = owners.len().saturating_sub(1);
            if self.demand.saved_syncs.fetch_add(more, Ordering::Relaxed) + more < SAVED_SYNCS_TO_CREATE.get() {
                return;
            }
            // A small commit is faster with direct syncs than with those that create the journal.
            if more < SAVED_SYNCS_TO_CREATE.get() && self.has_thread.load(Ordering::Relaxed) {
                if self.may_create() {
                    self.request_maintenance();
                }
                return;
            }
            let _hurry = self.context.open_files.pacer.hurry();
            self.try_create();
        }
        match owners {
            [] => return,
            [owner] if !self.is_preferred_for(owner) => return,
            [owner] if !self.demand.switch_to(owner) => {
                self.demand.single_log_commits.fetch_add(1, Ordering::Relaxed);
            }
            _ => self.demand.single_log_commits.store(0, Ordering::Relaxed),
        }
        let Some(writer) = self.writer.load_full() else { return };
        writer.commit(owners, |usage, is_used| {
            if is_used {
                self.demand.ticks_since_commit.store(0, Ordering::Relaxed);
            }
            let is_due = self.next_file_bytes(usage).is_some() || self.is_retirement_due(usage);
            if (is_due || self.is_disk_full()) && !self.demand.is_stalled.load(Ordering::Relaxed) {
                self.request_maintenance();
            }
        });
    }

    /// Creates the journal, unless it exists, is disabled, has no space, or another thread is creating it.
    pub(crate) fn try_create(&self) {
        if !self.may_create() {
            return;
        }
        let Some(mut lifecycle) = self.lifecycle.try_lock() else { return };
        let len = FIRST_FILE_BYTES.get().min(self.file_bytes_max());
        if lifecycle.is_closed || self.writer.load().is_some() || !self.context.disk_usage.has_unused_bytes(len as u64)
        {
            return;
        }
        lifecycle.may_exist = true;
        let created = JournalWriter::create(self.context.directory.clone(), Arc::clone(&self.context.open_files));
        match created.and_then(|writer| self.add_file(&writer, len).map(|()| writer)) {
            Ok(writer) => {
                self.demand.ticks_since_commit.store(0, Ordering::Relaxed);
                self.writer.store(Some(Arc::new(writer)));
            }
            Err(error) => {
                let path = self.context.directory.path().display();
                tracing::debug!("cannot create the journal {path}, so partitions are synced one by one: {error}");
                self.demand.backoff_ticks.store(IDLE_TICKS.get(), Ordering::Relaxed);
                let _ = self.remove(&mut lifecycle, &mut Vec::new()); // retried when the broker closes
            }
        }
    }

    fn may_create(&self) -> bool {
        self.limit_bytes > 0 && !self.is_disk_full() && self.demand.backoff_ticks.load(Ordering::Relaxed) == 0
    }

    fn is_disk_full(&self) -> bool {
        self.context.disk_space_reserve.is_disk_full()
    }

    fn file_bytes_max(&self) -> usize {
        (self.limit_bytes / 8).min(FILE_BYTES_MAX.get()) / BLOCK_BYTES * BLOCK_BYTES
    }

    /// Returns the size of the file to add, if the free space may run out before the next retirement has finished.
    fn next_file_bytes(&self, usage: JournalUsage) -> Option<usize> {
        let len = (2 * usage.total_bytes)
            .min(GROWTH_STEP_BYTES * (1 + usage.total_bytes / (4 * GROWTH_STEP_BYTES)))
            .min(self.file_bytes_max());
        let is_needed = usage.free_bytes <= (usage.unretired_bytes / 2).max(usage.total_bytes.min(len) / 2);
        let fits = usage.total_bytes + len <= self.limit_bytes && self.context.disk_usage.has_unused_bytes(len as u64);
        (is_needed && fits).then_some(len)
    }

    fn is_retirement_due(&self, usage: JournalUsage) -> bool {
        let threshold = usage.covered_segments.max(4).saturating_mul(UNRETIRED_BYTES_PER_SEGMENT.get());
        let is_running_out = usage.free_bytes <= usage.total_bytes / 4 && self.next_file_bytes(usage).is_none();
        usage.has_full_file && (threshold.min(self.limit_bytes / 2) <= usage.unretired_bytes || is_running_out)
    }

    fn add_file(&self, writer: &JournalWriter<O>, len: usize) -> io::Result<()> {
        if writer.free_disk_bytes().is_some_and(|free| free < 16 * len as u64) {
            return Err(io::ErrorKind::StorageFull.into()); // leave the remaining space to the logs
        }
        writer.add_file(len)?;
        self.context.disk_usage.set_journal_bytes(writer.usage().total_bytes as u64);
        Ok(())
    }

    /// Advances the journal's notion of time. Call it about once a second.
    pub(crate) fn tick(&self) {
        let demand = &self.demand;
        demand.saved_syncs.store(0, Ordering::Relaxed);
        demand.is_stalled.store(false, Ordering::Relaxed);
        demand.has_retired.store(false, Ordering::Relaxed);
        let _ = demand.backoff_ticks.try_update(Ordering::Relaxed, Ordering::Relaxed, |ticks| ticks.checked_sub(1));
        if self.writer.load().is_some() {
            demand.ticks_since_commit.fetch_add(1, Ordering::Relaxed);
            self.request_maintenance();
        }
    }

    fn request_maintenance(&self) {
        if !self.is_maintenance_due.swap(true, Ordering::AcqRel) {
            drop(self.is_stopped.lock()); // a thread that has already checked the flag is now waiting
            self.maintenance_due.notify_one();
        }
    }

    /// Blocks until [`maintain`](SharedJournal::maintain) has work. Returns false after [`stop`](SharedJournal::stop).
    pub(crate) fn wait_for_maintenance(&self) -> bool {
        self.has_thread.store(true, Ordering::Relaxed);
        let mut is_stopped = self.is_stopped.lock();
        while !*is_stopped && !self.is_maintenance_due.swap(false, Ordering::AcqRel) {
            self.maintenance_due.wait(&mut is_stopped);
        }
        !*is_stopped
    }

    pub(crate) fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.maintenance_due.notify_all();
    }

    /// Creates, grows, retires or removes the journal, as its use requires. Returns the owners of the logs that it has synced or
    /// tried to sync.
    pub(crate) fn maintain(&self) -> Vec<Arc<O>> {
        let saved_syncs = self.demand.saved_syncs.load(Ordering::Relaxed);
        if self.has_thread.load(Ordering::Relaxed)
            && self.writer.load().is_none()
            && SAVED_SYNCS_TO_CREATE.get() <= saved_syncs
        {
            self.try_create();
        }
        let (mut lifecycle, mut synced) = (self.lifecycle.lock(), Vec::new());
        let Some(writer) = self.writer.load_full().filter(|_| !lifecycle.is_closed) else { return synced };
        let has_failed = writer.is_finished() || self.is_disk_full();
        let is_stalled = if has_failed || IDLE_TICKS.get() <= self.demand.ticks_since_commit.load(Ordering::Relaxed) {
            self.demand.backoff_ticks.store(if has_failed { IDLE_TICKS.get() } else { 0 }, Ordering::Relaxed);
            let removed = self.remove(&mut lifecycle, &mut synced);
            removed.inspect_err(|error| tracing::debug!("the journal stays until a later attempt: {error}")).is_err()
        } else {
            !self.make_room(&writer, &mut synced)
        };
        self.demand.is_stalled.store(is_stalled, Ordering::Relaxed);
        synced
    }

    /// Adds a file and retires frames, if that is due. Returns false if no progress can be expected from another call.
    fn make_room(&self, writer: &JournalWriter<O>, synced: &mut Vec<Arc<O>>) -> bool {
        let grown = self.next_file_bytes(writer.usage()).map_or(Ok(()), |len| self.add_file(writer, len));
        let has_grown = grown.inspect_err(|error| tracing::debug!("cannot grow the journal: {error}")).is_ok();
        let usage = writer.usage();
        if !self.is_retirement_due(usage) && (has_grown || !usage.has_full_file) {
            return has_grown;
        }
        let is_retired = writer.retire(!self.demand.has_retired.swap(true, Ordering::Relaxed), synced);
        if is_retired {
            writer.record_retirement();
        }
        is_retired
    }

    /// Syncs the segments that the journal covers, and removes it. After an error, the journal accepts no more entries,
    /// and stays on disk for as long as any segment needs it.
    fn remove(&self, lifecycle: &mut Lifecycle, synced: &mut Vec<Arc<O>>) -> Result<()> {
        let path = self.context.directory.path();
        if let Some(writer) = self.writer.load_full() {
            writer.close();
            if !writer.retire(false, synced) {
                let reason = "a partition could not be synced, so the journal was kept; the next open restores the \
                     partition's acknowledged records from it";
                return Err(Error::storage(reason).at_file(path));
            }
        }
        if lifecycle.may_exist {
            self.context.directory.remove().context("remove the journal", path)?;
        }
        lifecycle.may_exist = false;
        self.writer.store(None);
        self.context.disk_usage.set_journal_bytes(0);
        Ok(())
    }

    /// Makes all later syncs direct. Call it before the logs are closed, which syncs their segments anyway.
    pub(crate) fn begin_close(&self) {
        self.lifecycle.lock().is_closed = true;
        if let Some(writer) = self.writer.load_full() {
            writer.close();
        }
    }

    /// Removes the journal for good. Call it after the logs are closed.
    ///
    /// # Errors
    ///
    /// `Storage` if a failed log still needs the journal, or the I/O error of the removal.
    pub(crate) fn close(&self) -> Result<()> {
        self.begin_close();
        self.remove(&mut self.lifecycle.lock(), &mut Vec::new())
    }
}

/// Returns a number that almost certainly differs between logs. An address would not do, because a later log may reuse it.
fn fingerprint(owner: &impl LogOwner) -> usize {
    owner.owner_topic_id().as_u64_pair().1 as usize
        ^ owner.owned_log().map_or(0, |log| log.partition().partition() as usize)
}

impl Demand {
    /// Records that the log of `owner` is being synced. Returns whether the previous sync was for another log.
    fn switch_to<O: LogOwner>(&self, owner: &Arc<O>) -> bool {
        let log = fingerprint(&**owner);
        let is_other = self.last_log.swap(log, Ordering::Relaxed) != log;
        if is_other {
            self.single_log_commits.store(0, Ordering::Relaxed);
        }
        is_other
    }
}
