//! A test disk that wraps the real one and can count, block or fail its operations.

use std::fs::File;
use std::io;
use std::path::Path;

use super::RealDisk;
use super::disk::{Disk, DiskEntry, DiskFile, OpenMode};
use super::sync::sync_point::SyncPoint;
use crate::sync::{Arc, AtomicBool, AtomicUsize, Condvar, Mutex, Ordering};
use crate::types::Timestamp;

/// The real disk with fault injection.
#[derive(Debug, Default)]
pub(crate) struct FaultyDisk(Arc<Faults>);

/// The faults to inject, and counters of operations. Each `next_*` fault fires once.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    pub(crate) next_sync: Mutex<Option<io::ErrorKind>>,
    /// Fails the next write after half of its bytes were written.
    pub(crate) next_write: Mutex<Option<io::ErrorKind>>,
    /// While set, every write fails with `StorageFull`.
    pub(crate) full: AtomicBool,
    pub(crate) next_set_len: Mutex<Option<io::ErrorKind>>,
    /// Fails the next preallocation after half of the space was allocated.
    pub(crate) next_reserve: Mutex<Option<io::ErrorKind>>,
    /// Simulates a file system that does not support preallocation.
    pub(crate) preallocation_unsupported: AtomicBool,
    pub(crate) next_create: Mutex<Option<io::ErrorKind>>,
    /// Number of files and directories that can still be created, if limited. A removal frees an inode.
    pub(crate) inodes_left: Mutex<Option<usize>>,
    pub(crate) next_rename: Mutex<Option<io::ErrorKind>>,
    /// Makes directory renames fail, as they do in a lower layer of overlayfs.
    pub(crate) dir_renames_unsupported: AtomicBool,
    pub(crate) next_len: Mutex<Option<io::ErrorKind>>,
    pub(crate) next_remove: Mutex<Option<io::ErrorKind>>,
    /// Number of directory syncs that succeed before one fails with `EMFILE`.
    pub(crate) dir_syncs_left: Mutex<Option<usize>>,
    /// Number of reads that succeed before one fails with `EIO`.
    pub(crate) reads_left: Mutex<Option<usize>>,
    /// Number of modifying or syncing operations that succeed before one fails.
    pub(crate) changes_left: Mutex<Option<usize>>,
    /// Once `changes_left` is used up, fails all later changes too, as if the process had been killed.
    pub(crate) keeps_failing: AtomicBool,
    /// Counts syncs without performing them, for tests that do not simulate a power loss.
    pub(crate) skips_syncs: AtomicBool,
    /// Number of file syncs started.
    pub(crate) syncs: AtomicUsize,
    /// Number of writes started.
    pub(crate) writes: AtomicUsize,
    /// Total number of entries returned by directory listings.
    pub(crate) listed: AtomicUsize,
    blocked: Mutex<BlockedOperations>,
    released: Condvar,
}

/// The kinds of operation that currently block.
#[derive(Clone, Copy, Debug, Default)]
struct BlockedOperations {
    syncs: bool,
    writes: bool,
}

impl FaultyDisk {
    pub(crate) fn faults(&self) -> Arc<Faults> {
        Arc::clone(&self.0)
    }
}

impl Faults {
    /// Blocks every sync until [`release`](Faults::release) is called.
    pub(crate) fn hold_syncs(&self) {
        self.blocked.lock().syncs = true;
    }

    /// Blocks every write until [`release`](Faults::release) is called.
    pub(crate) fn hold_writes(&self) {
        self.blocked.lock().writes = true;
    }

    fn wait_while(&self, is_held: impl Fn(&BlockedOperations) -> bool) {
        let mut blocked = self.blocked.lock();
        while is_held(&blocked) {
            self.released.wait(&mut blocked);
        }
    }

    /// Returns whether fewer changes were made than [`changes_left`](Faults::changes_left) allowed.
    pub(crate) fn are_changes_left(&self) -> bool {
        self.changes_left.lock().is_some_and(|left| left > 0)
    }

    /// Uses up one inode, unless `path` already exists.
    fn take_inode(&self, path: &Path) -> io::Result<()> {
        match &mut *self.inodes_left.lock() {
            Some(left) if !path.exists() => {
                *left = left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn free_inodes(&self, count: usize) {
        if let Some(left) = &mut *self.inodes_left.lock() {
            *left += count;
        }
    }

    fn count_change(&self) -> io::Result<()> {
        let mut left = self.changes_left.lock();
        match &mut *left {
            Some(0) => {
                if !self.keeps_failing.load(Ordering::SeqCst) {
                    *left = None;
                }
                Err(io::ErrorKind::Other.into())
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    pub(crate) fn release(&self) {
        *self.blocked.lock() = BlockedOperations::default();
        self.released.notify_all();
    }
}

fn fire_fault(fault: &Mutex<Option<io::ErrorKind>>) -> io::Result<()> {
    fault.lock().take().map_or(Ok(()), |kind| Err(kind.into()))
}

impl Disk for FaultyDisk {
    fn cache_identity(&self, path: &Path) -> Option<String> {
        RealDisk::default().cache_identity(path)
    }

    fn is_on_mount_of_parent(&self, dir: &Path) -> bool {
        RealDisk::default().is_on_mount_of_parent(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.count_change()?;
        self.0.take_inode(dir)?;
        RealDisk::default().create_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let entries = RealDisk::default().list(dir)?;
        self.0.listed.fetch_add(entries.len(), Ordering::SeqCst);
        Ok(entries)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        let names = RealDisk::default().names(dir)?;
        self.0.listed.fetch_add(names.len(), Ordering::SeqCst);
        Ok(names)
    }

    fn entry(&self, path: &Path) -> io::Result<DiskEntry> {
        RealDisk::default().entry(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::Create {
            fire_fault(&self.0.next_create)?;
            self.0.count_change()?;
            self.0.take_inode(path)?;
        }
        Ok(Arc::new(FaultyFile { file: RealDisk::default().open(path, mode)?, faults: Arc::clone(&self.0) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fire_fault(&self.0.next_rename)?;
        if self.0.dir_renames_unsupported.load(Ordering::SeqCst) && from.is_dir() {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        self.0.count_change()?;
        let replaced = usize::from(to.exists());
        RealDisk::default().rename(from, to).inspect(|()| self.0.free_inodes(replaced))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fire_fault(&self.0.next_remove)?;
        self.0.count_change()?;
        RealDisk::default().remove_file(path).inspect(|()| self.0.free_inodes(1))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        if let Err(error) = self.0.count_change() {
            // Simulate a partial removal by deleting one file before failing.
            if let Some(entry) = RealDisk::default().list(dir)?.iter().find(|entry| !entry.is_dir) {
                RealDisk::default().remove_file(&dir.join(&entry.name))?;
            }
            return Err(error);
        }
        let inside = self.list(dir).map_or(0, |entries| entries.len());
        RealDisk::default().remove_dir(dir).inspect(|()| self.0.free_inodes(inside + 1))
    }

    fn sync_dir(&self, dir: &Path, point: SyncPoint) -> io::Result<()> {
        const EMFILE: i32 = 24;
        let mut left = self.0.dir_syncs_left.lock();
        match &mut *left {
            Some(0) => {
                *left = None;
                return Err(crate::sys::error_from_errno(EMFILE));
            }
            Some(left) => *left -= 1,
            None => {}
        }
        drop(left);
        self.0.count_change()?;
        if self.0.skips_syncs.load(Ordering::SeqCst) { Ok(()) } else { RealDisk::default().sync_dir(dir, point) }
    }
}

#[derive(Debug)]
struct FaultyFile {
    file: Arc<dyn DiskFile>,
    faults: Arc<Faults>,
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        fire_fault(&self.faults.next_len)?;
        self.file.len()
    }

    fn modified(&self) -> io::Result<Timestamp> {
        self.file.modified()
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.file.set_modified(at)
    }

    fn read_at(&self, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
        const EIO: i32 = 5;
        let mut left = self.faults.reads_left.lock();
        match &mut *left {
            Some(0) => {
                *left = None;
                return Err(crate::sys::error_from_errno(EIO));
            }
            Some(left) => *left -= 1,
            None => {}
        }
        drop(left);
        self.file.read_at(buffer, pos)
    }

    fn write_at(&self, bytes: &[u8], pos: u64) -> io::Result<()> {
        self.faults.writes.fetch_add(1, Ordering::SeqCst);
        self.faults.wait_while(|held| held.writes);
        if self.faults.next_write.lock().is_some() {
            self.file.write_at(bytes.get(..bytes.len() / 2).unwrap_or_default(), pos)?;
        }
        fire_fault(&self.faults.next_write)?;
        if self.faults.full.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if let Err(error) = self.faults.count_change() {
            self.file.write_at(bytes.get(..bytes.len() / 2).unwrap_or_default(), pos)?;
            return Err(error);
        }
        self.file.write_at(bytes, pos)
    }

    fn sync(&self, point: SyncPoint) -> io::Result<()> {
        self.faults.syncs.fetch_add(1, Ordering::SeqCst);
        self.faults.wait_while(|held| held.syncs);
        fire_fault(&self.faults.next_sync)?;
        self.faults.count_change()?;
        if self.faults.skips_syncs.load(Ordering::SeqCst) { Ok(()) } else { self.file.sync(point) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        fire_fault(&self.faults.next_set_len)?;
        self.faults.count_change()?;
        self.file.set_len(len)
    }

    fn reserve(&self, len: u64) -> io::Result<bool> {
        if self.faults.preallocation_unsupported.load(Ordering::SeqCst) {
            return Ok(false);
        }
        let failed = fire_fault(&self.faults.next_reserve).and_then(|()| self.faults.count_change());
        if let Err(error) = failed {
            self.file.set_len(self.file.len()?.max(len / 2))?;
            return Err(error);
        }
        self.file.reserve(len)
    }

    fn drop_cache(&self) -> io::Result<bool> {
        self.file.drop_cache()
    }

    fn matches_device(&self, range: std::ops::Range<u64>) -> bool {
        self.file.matches_device(range)
    }

    fn as_file(&self) -> &File {
        self.file.as_file()
    }
}
