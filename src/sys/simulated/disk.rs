//! The simulated disk: its `Disk` implementation, and the controls for tests.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::path::Path;

use super::change::{DiskChange, EntryChange, Operation};
use super::clock::SimulatedClock;
use super::cut::{Cut, Survived};
use super::fault::{Fault, OperationKind};
use super::file::SimulatedFile;
use super::hold::{Gate, Held};
use super::observer::{Attempt, ObserverSlot};
use super::state::{DiskState, RestOfSync, sorted_paths};
use crate::sync::{Arc, Mutex, MutexGuard};
use crate::sys::{BLOCK_BYTES, Disk, DiskEntry, DiskFile, OpenMode, PinnedDirectory, RealDisk, SyncPoint};

/// A disk that can compute what a power cut would leave. It works on real directories, which play the role of the page
/// cache, and performs no real sync. Clones share the same disk.
///
/// Modifying and syncing operations are numbered. Anything acknowledged when [`operations`](SimulatedDisk::operations)
/// returned `p` must survive a [`Cut`] at `p` or later.
#[derive(Clone, Debug)]
pub struct SimulatedDisk {
    pub(super) state: Arc<Mutex<DiskState>>,
    clock: SimulatedClock,
    pub(super) write_gate: Arc<Gate>,
    pub(super) sync_gate: Arc<Gate>,
    pub(super) observer: ObserverSlot,
    replica_disk: Arc<Mutex<Option<SimulatedDisk>>>,
}

impl Default for SimulatedDisk {
    fn default() -> Self {
        SimulatedDisk::new()
    }
}

impl SimulatedDisk {
    /// Creates a disk on which all existing files count as durable.
    pub fn new() -> Self {
        let state = DiskState::new();
        SimulatedDisk {
            observer: state.observer.clone(),
            state: Arc::new(Mutex::new(state)),
            clock: SimulatedClock::new(),
            write_gate: Arc::default(),
            sync_gate: Arc::default(),
            replica_disk: Arc::default(),
        }
    }

    /// Creates the disk as it is after a power cut. Call [`Survived::write`] first to write out its files.
    ///
    /// Unlike a [`new`](SimulatedDisk::new) disk, it tracks the stale bytes that the cut left after the end of a file,
    /// in its last block. They reappear if the file grows and a second cut loses the write that should have replaced
    /// them.
    pub fn after(survived: &Survived) -> Self {
        let disk = SimulatedDisk::new();
        let mut tails: Vec<_> = survived.stale_bytes_past_eof().collect();
        tails.sort_unstable(); // the same cut must number the files in the same way
        for (path, bytes) in tails {
            disk.state.lock().set_stale_bytes_past_eof(path, bytes);
        }
        disk
    }

    /// Returns the clock that brokers opened on this disk use.
    pub fn clock(&self) -> &SimulatedClock {
        &self.clock
    }

    /// Puts the directory of `replica.url` on another disk, for the brokers that are opened on this one from now on. The two then
    /// fail independently.
    pub fn set_replica_disk(&self, other: &SimulatedDisk) {
        *self.replica_disk.lock() = Some(other.clone());
    }

    pub(crate) fn replica_disk(&self) -> SimulatedDisk {
        self.replica_disk.lock().clone().unwrap_or_else(|| self.clone())
    }

    /// Sets or removes the observer of all operations.
    #[cfg(feature = "_scheduler")]
    #[doc(hidden)]
    pub fn set_observer(&self, observer: Option<Arc<dyn super::Observer>>) {
        self.observer.set(observer);
    }

    /// Makes the next broker also use the mechanisms of the real disk: its syncs, io_uring, `syncfs`, writable maps and direct I/O. The
    /// only fault that works then is a kill. Turn it off after that broker is dropped, which releases the directory's lock.
    #[cfg(feature = "_scheduler")]
    #[doc(hidden)]
    pub fn set_real_io(&self, is_real: bool) {
        let previous = std::mem::replace(&mut self.state.lock().real_io, is_real.then(Arc::default));
        drop(previous); // this waits for a thread
    }

    pub(super) fn real_io(&self) -> Option<Arc<RealDisk>> {
        self.state.lock().real_io.clone()
    }

    /// Returns the number of modifying and syncing operations so far.
    pub fn operations(&self) -> usize {
        self.state.lock().operations.len()
    }

    /// Returns the modifying and syncing operations so far.
    pub fn history(&self) -> Vec<Operation> {
        self.state.lock().operations.clone()
    }

    /// Returns the state that a power cut would leave. The disk itself is not affected.
    pub fn cut(&self, cut: &Cut) -> Survived {
        self.state.lock().simulate_power_cut(cut)
    }

    /// Schedules an operation to fail.
    pub fn fail(&self, fault: Fault) {
        self.state.lock().faults.add(fault);
    }

    /// Cancels all pending faults.
    pub fn heal(&self) {
        self.state.lock().faults.clear();
    }

    /// Simulates a stalled disk: every write blocks until the returned guard is dropped.
    ///
    /// ```
    /// use thalweg::simulation::SimulatedDisk;
    /// use thalweg::{BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// let disk = SimulatedDisk::new();
    /// let broker = disk.open_broker(dir.path(), BrokerConfig::new())?;
    /// broker.create_topic("t", 1, TopicConfig::new().durability(Durability::Os))?;
    /// let producer = broker.producer(ProducerConfig::new())?;
    /// let ack = producer.send(ProducerRecord::new("t", "v"))?;
    /// let held = disk.hold_writes();
    /// std::thread::scope(|scope| {
    ///     let waits = scope.spawn(|| ack.wait());
    ///     held.wait_for(1);
    ///     drop(held);
    ///     assert_eq!(waits.join().unwrap().unwrap().offset, 0);
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub fn hold_writes(&self) -> Held {
        self.write_gate.close()
    }

    /// Like [`hold_writes`](SimulatedDisk::hold_writes), but blocks file syncs.
    pub fn hold_syncs(&self) -> Held {
        self.sync_gate.close()
    }

    /// Makes each later sync of a file or directory block its thread for `time`. It does not advance the [clock](Self::clock).
    pub fn set_sync_time(&self, time: std::time::Duration) {
        self.state.lock().sync_time = time;
    }

    /// Runs `call`, and asserts that the calling thread syncs no file or directory meanwhile. Other threads may. Use it around
    /// an executor. Calls must not be nested.
    ///
    /// ```
    /// let disk = thalweg::simulation::SimulatedDisk::new();
    /// assert_eq!(disk.assert_no_syncs(|| disk.operations()), 0);
    /// ```
    ///
    /// # Panics
    ///
    /// After `call` has returned, if it has synced. The message lists the [`SyncPoint`]s.
    #[track_caller]
    pub fn assert_no_syncs<T>(&self, call: impl FnOnce() -> T) -> T {
        let thread = std::thread::current().id();
        self.state.lock().forbidden_syncs.insert(thread, Vec::new());
        let result = call();
        let points = self.state.lock().forbidden_syncs.remove(&thread).unwrap_or_default();
        assert!(points.is_empty(), "this thread must not sync, but did at {points:?}");
        result
    }

    /// Returns the number of ranges that were written back ahead of a sync.
    #[cfg(test)]
    pub(crate) fn write_back_count(&self) -> usize {
        self.state.lock().write_back_count
    }

    /// Simulates a failed background write-back of a file. The next sync on each open descriptor of the file fails
    /// once.
    ///
    /// # Errors
    ///
    /// Fails if the file does not exist.
    pub fn fail_writeback(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.inode(path.as_ref())?;
        state.fail_write_back(inode, path.as_ref());
        Ok(())
    }

    /// Makes every later attempt to open the file, or to list or enter the directory, fail with `EIO`. A file that replaces
    /// it is not affected.
    ///
    /// # Errors
    ///
    /// Fails if it does not exist.
    pub fn make_unreadable(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.inode(path.as_ref())?;
        state.unreadable.insert(inode);
        Ok(())
    }

    /// Makes every later read of the file's 4 KiB block with the byte `position` fail with `EIO`. Memory maps are not affected.
    ///
    /// # Errors
    ///
    /// Fails if the file does not exist.
    pub fn add_bad_block(&self, path: impl AsRef<Path>, position: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.inode(path.as_ref())?;
        state.node(inode).ok_or(io::ErrorKind::NotFound)?.bad_blocks.push(position / BLOCK_BYTES as u64);
        Ok(())
    }

    /// Simulates another process that opens and syncs a file. That process consumes any earlier write-back error, so
    /// descriptors opened later do not see it.
    ///
    /// # Errors
    ///
    /// The error that the other process's sync returns.
    #[doc(hidden)]
    pub fn sync_elsewhere(&self, path: impl AsRef<Path>) -> io::Result<()> {
        Disk::open(self, path.as_ref(), OpenMode::Read)?.sync(SyncPoint::FollowedSegment)
    }

    /// Turns the syncs at `point` into successful no-ops. If a test still passes, it does not show that this sync is
    /// needed.
    #[doc(hidden)]
    pub fn switch_off(&self, point: SyncPoint) {
        self.state.lock().disabled_sync_points.insert(point);
    }

    /// Turns page cache eviction into a successful no-op, and keeps the cache from being compared with the device.
    #[doc(hidden)]
    pub fn switch_off_drop_cache(&self) {
        self.state.lock().ignores_drop_cache = true;
    }

    /// Lets brokers append through writable memory maps, as they do on ext4. Such an append is an operation of the kind `store`. No
    /// fault makes it fail, and no hold blocks it.
    #[doc(hidden)]
    pub fn enable_write_maps(&self) {
        self.state.lock().supports_write_maps = true;
    }

    /// Does nothing. Earlier releases appended through maps on XFS, which this method simulated.
    #[doc(hidden)]
    pub fn enable_guarded_write_maps(&self) {}

    /// Lets a broker divide the work on hundreds of partitions among up to `threads` threads, as it does on a real disk.
    /// The default is 1, because the order of the operations otherwise differs between runs.
    #[doc(hidden)]
    pub fn set_parallelism(&self, threads: usize) {
        self.state.lock().parallelism = threads;
    }

    /// Makes brokers that open later write checkpoints, and split background I/O, at sizes that are 2,048 times smaller. Logs of a few
    /// KiB then reach those paths.
    #[doc(hidden)]
    pub fn shrink_background_sizes(&self) {
        self.state.lock().background_size_divisor = 2048;
    }

    /// Gives all files the same cache identity from now on, so that the engine cannot detect a reboot or distinguish a
    /// file from its copy.
    #[doc(hidden)]
    pub fn switch_off_cache_identity(&self) {
        self.state.lock().has_page_cache_identity = false;
    }

    /// The older name of [`switch_off_cache_identity`](SimulatedDisk::switch_off_cache_identity). Prefer that.
    #[doc(hidden)]
    pub fn switch_off_whereabouts(&self) {
        self.switch_off_cache_identity();
    }

    /// Returns how many syncs were requested at `point`, including those that failed or were switched off.
    #[doc(hidden)]
    pub fn count(&self, point: SyncPoint) -> usize {
        self.state.lock().sync_counts.get(&point).copied().unwrap_or(0)
    }

    /// Limits the total size of all files, including existing ones, in bytes. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity = bytes;
    }

    /// Returns the number of bytes that count against the [capacity](Self::set_capacity).
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().used_bytes
    }

    /// Sets whether a file that was mapped stays cached despite eviction requests, as on Linux, until
    /// [`restart`](SimulatedDisk::restart).
    #[doc(hidden)]
    pub fn set_cache_is_pinned(&self, is_pinned: bool) {
        self.state.lock().is_page_cache_pinned = is_pinned;
    }

    /// Simulates a process kill: all further operations fail without effect until [`restart`](SimulatedDisk::restart).
    pub fn kill(&self) {
        self.state.lock().is_process_killed = true;
    }

    /// Simulates the start of a new process: operations succeed again, and no file counts as mapped.
    pub fn restart(&self) {
        self.state.lock().restart();
    }

    /// Announces an operation and locks the disk. Fails if a fault hits the operation.
    pub(super) fn begin(&self, attempt: Attempt<'_>) -> io::Result<MutexGuard<'_, DiskState>> {
        self.observer.announce(attempt);
        let mut state = self.state.lock();
        state.check_faults(attempt)?;
        Ok(state)
    }

    /// Begins to list `path` or to read its metadata, for which `dir` must be readable.
    fn begin_listing(&self, path: &Path, dir: &Path) -> io::Result<()> {
        let attempt = Attempt::new(OperationKind::List, path);
        self.begin(attempt)?.check_readable(dir, attempt)
    }
}

impl Disk for SimulatedDisk {
    fn can_write_back(&self) -> bool {
        true
    }

    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        let state = self.state.lock();
        state.capacity.map(|capacity| capacity.saturating_sub(state.used_bytes))
    }

    fn background_size_divisor(&self) -> u32 {
        self.state.lock().background_size_divisor
    }

    fn parallelism(&self) -> usize {
        self.state.lock().parallelism
    }

    fn page_cache_identity(&self, path: &Path) -> Option<String> {
        let mut state = self.state.lock();
        if state.is_process_killed {
            return None;
        }
        let (_, inode) = state.look_up(path)?;
        if !state.has_page_cache_identity {
            return Some("somewhere".to_owned());
        }
        Some(format!("disk {:016x} file {inode:016x}", state.id))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let attempt = self.observer.announce(Attempt::new(OperationKind::CreateDir, dir));
        let mut state = self.state.lock();
        let mut missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
        if missing.is_empty() && dir.is_dir() {
            return state.register_entries_recursively(dir);
        }
        while let Some(dir) = missing.pop() {
            state.check_faults(attempt)?;
            let entry_name = state.entry_name(dir)?;
            // The real disk remembers the directories of its partitions.
            state.real_io.as_ref().map_or_else(|| fs::create_dir(dir), |real| real.create_dir(dir))?;
            state.create(entry_name, true, Operation::new("create directory", dir));
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        self.begin_listing(dir, dir)?;
        RealDisk::default().list(dir)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.begin_listing(dir, dir)?;
        RealDisk::default().names(dir)
    }

    fn entry(&self, path: &Path) -> io::Result<DiskEntry> {
        self.begin_listing(path, path.parent().unwrap_or(path))?;
        RealDisk::default().entry(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let kind = if mode == OpenMode::Create { OperationKind::Create } else { OperationKind::Open };
        let attempt = Attempt::new(kind, path);
        let mut state = self.begin(attempt)?;
        state.check_readable(path, attempt)?;
        debug_assert!(
            mode != OpenMode::Create || !super::file::is_shared(path),
            "a truncation reaches another link of {}",
            path.display()
        );
        let known = state.inode(path).ok();
        let file = RealDisk::default().open(path, mode)?;
        let inode = match known {
            Some(inode) => {
                if mode == OpenMode::Create {
                    state.truncate(inode, 0);
                    state.record(DiskChange::SetLen { inode, len: 0 }, Operation::new("empty", path));
                }
                inode
            }
            None => {
                let entry_name = state.entry_name(path)?;
                state.create(entry_name, false, Operation::new("create", path))
            }
        };
        Ok(Arc::new(SimulatedFile::new(self, &mut state, inode, path, file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin(Attempt::new(OperationKind::Rename, from))?;
        let (link, inode) = state.look_up(from).ok_or(io::ErrorKind::NotFound)?;
        state.look_up(to); // registers the file that the rename replaces
        let (from_name, to_name) = (state.entry_name(from)?, state.entry_name(to)?);
        RealDisk::default().rename(from, to)?;
        let change = EntryChange { link, inode, from: Some(from_name), to: Some(to_name) };
        state.move_entry(change, Operation::new("rename", from).with_target_path(to));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.observer.announce(Attempt::new(OperationKind::Remove, path));
        remove(&mut self.state.lock(), path, |path| fs::remove_file(path))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.observer.announce(Attempt::new(OperationKind::Remove, dir));
        remove_all(&mut self.state.lock(), dir)
    }

    fn hard_link(&self, file: &Path, name: &Path) -> io::Result<()> {
        let mut state = self.begin(Attempt::new(OperationKind::HardLink, name))?;
        let inode = state.inode(file)?;
        let entry_name = state.entry_name(name)?;
        fs::hard_link(file, name)?;
        state.link(inode, entry_name, Operation::new("link", file).with_target_path(name));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path, point: SyncPoint) -> io::Result<()> {
        let attempt = Attempt { point: Some(point), ..Attempt::new(OperationKind::SyncDir, dir) };
        self.observer.announce(attempt);
        let _rest = RestOfSync::begin(&self.state);
        self.observer.around_storing(attempt, &|| {
            let mut state = self.state.lock();
            let is_enabled = state.count_sync_and_is_enabled(point);
            state.check_faults(attempt)?;
            let inode = state.inode(dir)?;
            if is_enabled {
                let operation = Operation::new("sync directory", dir).with_sync_point(point);
                state.record(DiskChange::SyncDir { dir: inode }, operation);
            }
            Ok(())
        })
    }

    fn pin_directory(&self, dir: &Arc<PinnedDirectory>) {
        self.real_io().inspect(|real| real.pin_directory(dir));
    }

    fn sync_together(&self, files: &[&dyn DiskFile], point: SyncPoint) -> Vec<io::Result<()>> {
        let real = self.real_io().map(|real| real.sync_together(files, point));
        sync_in_any_order(files, real, &|file| file.sync(point))
    }

    fn sync_dirs_together(&self, dirs: &[&Path], point: SyncPoint) -> Vec<io::Result<()>> {
        let real = self.real_io().map(|real| real.sync_dirs_together(dirs, point));
        sync_in_any_order(dirs, real, &|dir| self.sync_dir(dir, point))
    }
}

/// Syncs `members` one by one. Concurrent syncs finish in any order, so a simulation's seed chooses it. An error among the results of the
/// `real` syncs is kept.
fn sync_in_any_order<T>(
    members: &[T],
    real: Option<Vec<io::Result<()>>>,
    sync: &dyn Fn(&T) -> io::Result<()>,
) -> Vec<io::Result<()>> {
    let mut results = real.unwrap_or_else(|| members.iter().map(|_| Ok(())).collect());
    let mut pending = VecDeque::from_iter(members.iter().zip(&mut results));
    while let Some((member, result)) = pending.swap_remove_front(choose_index(pending.len())) {
        if let Err(error) = sync(member) {
            *result = Err(error);
        }
    }
    results
}

/// Returns a random index below `len` in a simulation, and otherwise 0.
#[cfg_attr(not(feature = "_scheduler"), expect(unused_variables, reason = "only a simulation has a seed"))]
fn choose_index(len: usize) -> usize {
    #[cfg(feature = "_scheduler")]
    if crate::scheduler::is_active() && 1 < len {
        return crate::scheduler::random() as usize % len;
    }
    0
}

fn remove(state: &mut DiskState, path: &Path, remove: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    state.check_faults(Attempt::new(OperationKind::Remove, path))?;
    let (link, inode) = state.look_up(path).ok_or(io::ErrorKind::NotFound)?;
    let entry_name = state.entry_name(path)?;
    remove(path)?;
    state.move_entry(EntryChange { link, inode, from: Some(entry_name), to: None }, Operation::new("remove", path));
    Ok(())
}

fn remove_all(state: &mut DiskState, dir: &Path) -> io::Result<()> {
    for path in sorted_paths(dir)? {
        if path.is_dir() {
            remove_all(state, &path)?;
        } else {
            remove(state, &path, |path| fs::remove_file(path))?;
        }
    }
    remove(state, dir, |dir| fs::remove_dir(dir))
}
