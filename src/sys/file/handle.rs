//! A file descriptor that can be evicted, and is reopened on demand.

use std::io;
use std::path::PathBuf;

use super::open_files::{Evict, Eviction, OpenFiles};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering, Weak};
use crate::sys::disk::{Disk, DiskFile, OpenMode};
use crate::sys::sync::sync_point::SyncPoint;

/// The path of a file, and its descriptor while it is open.
#[derive(Debug)]
pub(in crate::sys) struct EvictableFile {
    pub(in crate::sys) disk: Arc<dyn Disk>,
    pub(in crate::sys) path: PathBuf,
    pub(in crate::sys) open_files: Arc<OpenFiles>,
    pub(in crate::sys) file: Mutex<Option<Arc<dyn DiskFile>>>,
    /// Whether the descriptor was used since the last eviction attempt.
    pub(in crate::sys) used: AtomicBool,
    /// Whether the file was written to since the last sync started.
    pub(in crate::sys) dirty: AtomicBool,
    /// Whether a sync has failed. Locked throughout each sync, because the kernel reports a write-back error to only
    /// one caller: a concurrent or later sync would succeed although the data is lost.
    pub(in crate::sys) sync_failed: Mutex<bool>,
    /// Whether a sync for an eviction has failed, which no caller has seen. Appends read it without waiting for a sync in progress.
    pub(in crate::sys) eviction_sync_failed: AtomicBool,
    /// Whether the file is synced before its descriptor is closed by eviction. Without that sync, a write-back error
    /// could be lost in two ways. First, a read-only process that syncs the same file can consume the error, and a
    /// descriptor that is opened later never sees it. Second, the kernel may forget the error while the file is neither
    /// open nor mapped.
    pub(in crate::sys) syncs_before_close: AtomicBool,
    /// Whether the file must never be reopened. Set before its path may be reused for another file.
    pub(in crate::sys) retired: Arc<AtomicBool>,
}

impl EvictableFile {
    /// Returns the open file, reopening it if it was evicted.
    pub(in crate::sys) fn get(self: &Arc<Self>) -> io::Result<Arc<dyn DiskFile>> {
        self.used.store(true, Ordering::Relaxed);
        let mut file = self.file.lock();
        if let Some(file) = &*file {
            return Ok(Arc::clone(file));
        }
        let opened = self.disk.open(&self.path, OpenMode::Write)?;
        if self.retired.load(Ordering::Acquire) || self.open_files.is_closed() {
            return Err(io::ErrorKind::NotFound.into()); // the path may now name a different file
        }
        *file = Some(Arc::clone(&opened));
        drop(file);
        self.register_for_eviction();
        Ok(opened)
    }

    /// Adds the open descriptor to the broker's `OpenFiles`. If that exceeds the limit on open descriptors, another
    /// file is closed.
    pub(in crate::sys) fn register_for_eviction(self: &Arc<Self>) {
        let weak: Weak<EvictableFile> = Arc::downgrade(self);
        self.open_files.handles.register(weak);
    }

    /// Syncs the file if its descriptor is open. Returns `None` without syncing if another thread has locked
    /// `sync_failed` or `file`. A failure is recorded in `sync_failed`, so that every later sync fails too.
    fn try_sync(&self) -> Option<()> {
        let mut failed = self.sync_failed.try_lock()?;
        let file = self.file.try_lock()?.clone();
        self.dirty.store(false, Ordering::Release);
        if let Some(file) = file {
            *failed |=
                file.sync(SyncPoint::EvictedSegment).inspect_err(|_| self.open_files.running_marker.remove()).is_err();
            self.eviction_sync_failed.store(*failed, Ordering::Release);
        }
        Some(())
    }

    /// Reopens the file and syncs it. Returns false if that is not possible right now. After a failed sync, every later
    /// sync fails too.
    pub(in crate::sys) fn reopen_and_sync(self: &Arc<Self>) -> bool {
        self.get().is_ok() && self.try_sync().is_some()
    }
}

impl Evict for EvictableFile {
    fn try_evict(&self) -> Eviction {
        if self.used.swap(false, Ordering::Relaxed) {
            return Eviction::Keep;
        }
        if self.syncs_before_close.load(Ordering::Acquire) && self.dirty.load(Ordering::Acquire) {
            self.open_files.on_sync_for_eviction();
            if self.try_sync().is_none() {
                return Eviction::Keep;
            }
        }
        let Some(mut file) = self.file.try_lock() else { return Eviction::Keep };
        // Keep the descriptor open if another thread still uses it, because that thread may be making a write
        // that no sync covers yet. Check `dirty` again, because a write may have finished since the sync above.
        // No new write can start while `self.file` is locked.
        let is_in_use = file.as_mut().is_some_and(|file| Arc::get_mut(file).is_none());
        let is_dirty = self.dirty.load(Ordering::Acquire) && self.syncs_before_close.load(Ordering::Acquire);
        if is_in_use || is_dirty {
            return Eviction::Keep;
        }
        *file = None;
        Eviction::Forget
    }
}
