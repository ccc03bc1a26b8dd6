//! Limits on the number of open file descriptors and maps, and on the memory of open segments.

use std::collections::VecDeque;
use std::fmt;

use super::deferred_drop::DropQueue;
use super::pacer::IoPacer;
use crate::cap::Cap;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering, Weak, native};
use crate::sys::file_system::maps_allowed;
use crate::sys::running_mark::RunningMarker;
use crate::sys::sync::sync_times::SyncTimes;
use crate::sys::system::{handles_allowed, memory_allowed};
use crate::types::ReadMode;

/// A resource that can be closed to stay within a limit, and reopened later.
pub(crate) trait Evict: fmt::Debug + Send + Sync {
    /// Closes this descriptor or memory map, unless it is in use, was used since the previous call, or is locked by
    /// another thread. May block, because the file may have to be synced first.
    fn try_evict(&self) -> Eviction;

    /// Returns the memory that an eviction would free. It must not block.
    fn held_memory(&self) -> HeldMemory {
        HeldMemory::default()
    }
}

/// The memory that an open resource holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HeldMemory {
    pub(crate) bytes: u64,
    /// Whether the resource was needed again after earlier evictions.
    pub(crate) is_reused: bool,
}

/// The most memory for the indexes and page tables of all sealed segments, in bytes.
const SEGMENT_MEMORY_BYTES_MAX: Cap<u64> = Cap::new(256 << 20, 32 << 10);

/// The part of that for the segments that are not reused, such as those that were only written or scanned.
const SCANNED_SEGMENT_MEMORY_BYTES_MAX: Cap<u64> = Cap::new(6 << 20, 8 << 10);

/// Those limits are checked whenever this many bytes have been added, because a check visits every open segment.
const SEGMENT_MEMORY_CHECK_BYTES: Cap<u64> = Cap::new(512 << 10, 4 << 10);

/// The result of an eviction attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// Remove the resource from the `EvictionQueue`. Either it was closed, or it must stay open until it is registered
    /// again.
    Forget,
    /// The resource was used recently. Try again later.
    Keep,
}

/// Limits the number of open file descriptors or memory maps to `limit`. It closes the oldest one that was not used
/// recently (the clock, or second-chance, algorithm). Those that cannot be closed stay open and do not count toward the
/// limit.
#[derive(Debug)]
pub(crate) struct EvictionQueue {
    limit: usize,
    open: Mutex<VecDeque<Weak<dyn Evict>>>,
}

/// Maximum number of entries that one `EvictionQueue::register` call tries to close. This bounds the call's duration
/// when most entries are in use.
const EVICTION_ATTEMPTS_MAX: usize = 64;

impl EvictionQueue {
    pub(crate) fn new(limit: usize) -> Self {
        EvictionQueue { limit: limit.max(1), open: Mutex::default() }
    }

    /// Registers a newly opened resource, and evicts others if the limit is exceeded. Call it at most once each time
    /// the resource is opened.
    pub(crate) fn register(&self, opened: Weak<dyn Evict>) {
        let mut open = self.open.lock();
        open.push_back(opened);
        for _ in 0..EVICTION_ATTEMPTS_MAX {
            if open.len() <= self.limit {
                return;
            }
            let Some(candidate) = open.pop_front() else { return };
            drop(open); // closing and unmapping are slow, so do them unlocked
            let eviction = candidate.upgrade().map_or(Eviction::Forget, |candidate| candidate.try_evict());
            open = self.open.lock();
            if eviction == Eviction::Keep {
                open.push_back(candidate);
            }
        }
    }

    /// Evicts the oldest resources until all hold at most `bytes_max`, and those that are not reused at most `unreused_bytes_max`.
    /// A resource that was used since the previous attempt stays open.
    fn limit_memory(&self, bytes_max: u64, unreused_bytes_max: u64) {
        let memory_of = |resource: &Weak<dyn Evict>| resource.upgrade().map(|it| it.held_memory()).unwrap_or_default();
        let unreused_bytes_of = |memory: HeldMemory| if memory.is_reused { 0 } else { memory.bytes };
        let all = self.open.lock().clone(); // an upgrade can end in a drop, which must happen unlocked
        let (mut bytes, mut unreused_bytes) = (0, 0);
        for memory in all.iter().map(memory_of) {
            (bytes, unreused_bytes) = (bytes + memory.bytes, unreused_bytes + unreused_bytes_of(memory));
        }
        for _ in 1..all.len() {
            if bytes <= bytes_max && unreused_bytes <= unreused_bytes_max {
                return;
            }
            let Some(candidate) = self.open.lock().pop_front() else { return };
            let memory = memory_of(&candidate);
            let is_kept = memory.is_reused && bytes <= bytes_max
                || candidate.upgrade().is_some_and(|candidate| candidate.try_evict() == Eviction::Keep);
            if is_kept {
                self.open.lock().push_back(candidate);
            } else {
                bytes = bytes.saturating_sub(memory.bytes);
                unreused_bytes = unreused_bytes.saturating_sub(unreused_bytes_of(memory));
            }
        }
    }

    fn forget_dropped(&self) {
        let mut open = self.open.lock();
        open.retain(|resource| 0 < resource.strong_count());
        open.shrink_to_fit();
    }

    /// Returns the number of registered resources that still exist.
    pub(crate) fn len(&self) -> usize {
        self.open.lock().iter().filter(|open| open.strong_count() > 0).count()
    }
}

/// The default of `max.mapped.segments`, which normally limits only the memory maps of sealed (no longer active)
/// segments. If the user sets a lower value, it also limits the maps of active segments.
const MAPS_MAX_DEFAULT: usize = 1024;

/// The largest number of files that are opened to be synced together. Larger groups are no faster per file.
const FILES_PER_SYNC_MAX: Cap<usize> = Cap::new(512, 2);

/// The descriptors and maps that a broker has open, with their limits and the read mode.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    /// How segments are read.
    pub(crate) read_mode: ReadMode,
    /// Descriptors of files that are appended to.
    pub(crate) handles: EvictionQueue,
    /// Maps of sealed segments, or their descriptors in `pread` mode.
    pub(crate) sealed_segment_maps: EvictionQueue,
    /// The bytes that sealed segments have loaded since their memory was last checked.
    unchecked_memory_bytes: native::AtomicU64,
    /// Whether the warning of [`on_sync_for_eviction`](OpenFiles::on_sync_for_eviction) has been logged.
    has_warned_of_handles: AtomicBool,
    /// Maps of active segments.
    pub(crate) active_segment_maps: EvictionQueue,
    /// Unmaps large unused maps in the background.
    pub(crate) drop_queue: DropQueue,
    /// The `thalweg.running` file. If this process is killed, the file tells the next broker that the unsynced writes
    /// are still in the page cache. It is removed as soon as the page cache may differ from the device, for example
    /// after a failed sync.
    pub(crate) running_marker: RunningMarker,
    /// Statistics on the duration of syncs.
    pub(crate) sync_times: SyncTimes,
    /// Keeps background I/O from delaying commits.
    pub(crate) pacer: IoPacer,
    /// Whether the broker has closed, after which it must not open files: another broker may have put other files at
    /// their paths. Set once, before the lock on the data directory is released.
    closed: AtomicBool,
}

impl OpenFiles {
    /// Creates the limits for `ReadMode::Mmap`.
    #[cfg(test)]
    pub(crate) fn new(handles_max: usize, maps_max: usize) -> Arc<Self> {
        OpenFiles::with_mode(ReadMode::Mmap, handles_max, maps_max)
    }

    /// Creates an `OpenFiles` that allows `handles_max` descriptors of writable files and `maps_max` memory maps of
    /// sealed (no longer active) segments. A sealed segment holds its index in memory while it is mapped.
    ///
    /// If the platform has no maps, reads use `pread`. In `pread` mode, sealed segments need descriptors instead of
    /// maps, and get at most `handles_max` of them.
    ///
    /// Maps of active segments have a separate limit, because most reads go to them. That limit is half of the maps
    /// that the system allows per process, or `maps_max` if the user has set it below the default.
    pub(crate) fn with_mode(read_mode: ReadMode, handles_max: usize, maps_max: usize) -> Arc<Self> {
        let read_mode = if maps_allowed() == 0 { ReadMode::Pread } else { read_mode };
        let active_maps_max = if maps_max < MAPS_MAX_DEFAULT { maps_max } else { maps_allowed() / 2 };
        let maps_max = match read_mode {
            ReadMode::Mmap => maps_max,
            ReadMode::Pread => maps_max.min(handles_max),
        };
        let [handles, sealed_segment_maps, active_segment_maps] =
            [handles_max, maps_max, active_maps_max].map(EvictionQueue::new);
        Arc::new(OpenFiles {
            read_mode,
            handles,
            sealed_segment_maps,
            unchecked_memory_bytes: native::AtomicU64::new(0),
            has_warned_of_handles: AtomicBool::new(false),
            active_segment_maps,
            drop_queue: DropQueue::default(),
            running_marker: RunningMarker::default(),
            pacer: IoPacer::default(),
            sync_times: SyncTimes::default(),
            closed: AtomicBool::new(false),
        })
    }

    /// Returns whether reads can be expected to use memory maps. If not, a read may copy the data with `pread`, which
    /// allocates memory and can block.
    #[cfg(feature = "server")]
    pub(crate) fn reads_use_mmap(&self) -> bool {
        self.read_mode == ReadMode::Mmap && !crate::sys::FileBytes::has_mmap_ever_failed()
    }

    /// Logs once that the limit on descriptors costs syncs.
    pub(super) fn on_sync_for_eviction(&self) {
        if !self.has_warned_of_handles.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "more partitions are being written than the {} files of max.open.files, so the broker syncs a file each time \
                 that it needs its descriptor, which is slow; the default is a quarter of `ulimit -n`, so raise that \
                 (LimitNOFILE in systemd), or raise the setting",
                self.handles.limit
            );
        }
    }

    /// Records that an open segment holds `bytes` of memory, and closes sealed segments if they hold too much.
    pub(crate) fn on_segment_memory_added(&self, bytes: u64) {
        if SEGMENT_MEMORY_CHECK_BYTES.get() <= self.unchecked_memory_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes {
            self.unchecked_memory_bytes.store(0, Ordering::Relaxed);
            let bytes_max = SEGMENT_MEMORY_BYTES_MAX.get().min(memory_allowed() / 4);
            let unreused_bytes_max = SCANNED_SEGMENT_MEMORY_BYTES_MAX.get().min(memory_allowed() / 16);
            self.sealed_segment_maps.limit_memory(bytes_max, unreused_bytes_max);
        }
    }

    /// Returns how many files an operation on many partitions may keep open in order to sync them together.
    pub(crate) fn max_files_per_sync(&self) -> usize {
        (self.handles.limit / 2).clamp(1, FILES_PER_SYNC_MAX.get())
    }

    /// Frees the memory that the queues still hold of dropped descriptors and maps. That can be megabytes before a limit is reached.
    pub(crate) fn forget_dropped(&self) {
        [&self.handles, &self.sealed_segment_maps, &self.active_segment_maps]
            .into_iter()
            .for_each(EvictionQueue::forget_dropped);
    }

    /// Forbids opening further files by path. Files that are already open stay open.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Returns whether `close` was called. Call this after opening a file by path: `false` proves that the broker still
    /// held the data directory's lock, so the path named the intended file.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Returns the limit on descriptors for the setting `max.open.files`.
    ///
    /// The default is a quarter of the process's limit, clamped to 16..=4096, which leaves the rest to the application. A
    /// configured value is lowered so that the broker uses at most three quarters of that limit. Files are closed only when
    /// the result is exceeded, so with a higher one, the partitions that found no descriptor would never get one.
    pub(crate) fn handles_max(configured: Option<usize>, read_mode: ReadMode) -> usize {
        let quarter = handles_allowed() / 4;
        let queue_count = if read_mode == ReadMode::Pread { 2 } else { 1 }; // sealed segments get as many again
        configured.map_or(quarter.clamp(16, 4096), |configured| configured.min(3 * quarter / queue_count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    struct FakeResource {
        open: AtomicBool,
        used: AtomicBool,
        pinned: bool,
        is_reused: AtomicBool,
    }

    impl Evict for FakeResource {
        fn held_memory(&self) -> HeldMemory {
            HeldMemory { bytes: 100, is_reused: self.is_reused.load(Ordering::Relaxed) }
        }

        fn try_evict(&self) -> Eviction {
            if self.pinned {
                return Eviction::Forget;
            }
            if self.used.swap(false, Ordering::Relaxed) {
                return Eviction::Keep;
            }
            self.open.store(false, Ordering::Relaxed);
            Eviction::Forget
        }
    }

    fn open(queue: &EvictionQueue, pinned: bool) -> Arc<FakeResource> {
        let resource = Arc::new(FakeResource { open: true.into(), pinned, ..FakeResource::default() });
        let weak: Weak<dyn Evict> = Arc::downgrade(&(Arc::clone(&resource) as Arc<dyn Evict>));
        queue.register(weak);
        resource
    }

    fn open_count(resources: &[Arc<FakeResource>]) -> usize {
        resources.iter().filter(|resource| resource.open.load(Ordering::Relaxed)).count()
    }

    #[test]
    fn oldest_resource_is_evicted_unless_recently_used() {
        let queue = EvictionQueue::new(3);
        let resources: Vec<_> = (0..3).map(|_| open(&queue, false)).collect();
        resources[0].used.store(true, Ordering::Relaxed);
        let more = open(&queue, false);
        let is_open = |resource: &Arc<FakeResource>| resource.open.load(Ordering::Relaxed);
        assert_eq!(resources.iter().map(is_open).collect::<Vec<_>>(), [true, false, true]);
        assert!(is_open(&more));
        assert_eq!(queue.len(), 3);
    }

    #[test]
    fn reused_resources_are_evicted_only_beyond_the_larger_memory_limit() {
        let queue = EvictionQueue::new(100);
        let resources: Vec<_> = (0..10).map(|_| open(&queue, false)).collect();
        let (reused, scanned) = resources.split_at(4);
        reused.iter().for_each(|resource| resource.is_reused.store(true, Ordering::Relaxed));
        queue.limit_memory(1000, 200);
        assert_eq!((open_count(reused), open_count(scanned)), (4, 2));
        queue.limit_memory(300, 200);
        assert_eq!(open_count(&resources), 3);
    }

    #[test]
    fn only_evictable_resources_count_toward_open_file_limit() {
        let queue = EvictionQueue::new(2);
        let pinned: Vec<_> = (0..10).map(|_| open(&queue, true)).collect();
        assert_eq!(open_count(&pinned), 10);
        for _ in 0..100 {
            open(&queue, false); // dropped immediately
        }
        let resources: Vec<_> = (0..10).map(|_| open(&queue, false)).collect();
        assert_eq!(open_count(&resources), 2);
    }
}
