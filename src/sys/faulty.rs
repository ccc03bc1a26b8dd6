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
    pub(crate) next_sync_error: Mutex<Option<io::ErrorKind>>,
    /// Fails the next write after half of its bytes were written.
    pub(crate) next_write_error: Mutex<Option<io::ErrorKind>>,
    /// While set, every write fails with `StorageFull`.
    pub(crate) is_disk_full: AtomicBool,
    pub(crate) next_set_len_error: Mutex<Option<io::ErrorKind>>,
    /// Fails the next preallocation after half of the space was allocated.
    pub(crate) next_preallocate_error: Mutex<Option<io::ErrorKind>>,
    /// Simulates a file system that does not support preallocation.
    pub(crate) preallocation_unsupported: AtomicBool,
    pub(crate) next_create_error: Mutex<Option<io::ErrorKind>>,
    /// Number of files and directories that can still be created, if limited. A removal frees an inode.
    pub(crate) inodes_left: Mutex<Option<usize>>,
    pub(crate) next_rename_error: Mutex<Option<io::ErrorKind>>,
    /// Makes directory renames fail, as they do in a lower layer of overlayfs.
    pub(crate) dir_renames_unsupported: AtomicBool,
    pub(crate) next_file_len_error: Mutex<Option<io::ErrorKind>>,
    /// Fails the next comparison of the page cache with the device.
    pub(crate) next_comparison_error: Mutex<Option<io::ErrorKind>>,
    pub(crate) next_remove_error: Mutex<Option<io::ErrorKind>>,
    /// Number of directory syncs that succeed before one fails with `EMFILE`.
    pub(crate) dir_syncs_until_failure: Mutex<Option<usize>>,
    /// Number of reads that succeed before one fails with `EIO`.
    pub(crate) reads_until_failure: Mutex<Option<usize>>,
    /// Number of modifying or syncing operations that succeed before one fails.
    pub(crate) mutations_until_failure: Mutex<Option<usize>>,
    /// Once `mutations_until_failure` is used up, fails all later changes too, as if the process had been killed.
    pub(crate) keeps_failing: AtomicBool,
    /// Counts syncs without performing them, for tests that do not simulate a power loss.
    pub(crate) skips_syncs: AtomicBool,
    /// Number of file syncs started.
    pub(crate) sync_count: AtomicUsize,
    /// Number of writes started.
    pub(crate) write_count: AtomicUsize,
    /// Total number of entries returned by directory listings.
    pub(crate) listed_entry_count: AtomicUsize,
    blocked: Mutex<BlockedOperations>,
    unblocked: Condvar,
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
    /// Blocks every sync until [`unblock_all`](Faults::unblock_all) is called.
    pub(crate) fn block_syncs(&self) {
        self.blocked.lock().syncs = true;
    }

    /// Blocks every write until [`unblock_all`](Faults::unblock_all) is called.
    pub(crate) fn block_writes(&self) {
        self.blocked.lock().writes = true;
    }

    /// Returns whether the countdown in [`mutations_until_failure`](Faults::mutations_until_failure) is still running,
    /// so that its failure has not been injected yet.
    pub(crate) fn has_mutations_left_before_failure(&self) -> bool {
        self.mutations_until_failure.lock().is_some_and(|left| left > 0)
    }

    /// Uses up one inode, unless `path` already exists.
    fn consume_inode(&self, path: &Path) -> io::Result<()> {
        if let Some(left) = &mut *self.inodes_left.lock()
            && !path.exists()
        {
            *left = left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
        }
        Ok(())
    }

    fn free_inodes(&self, count: usize) {
        if let Some(left) = &mut *self.inodes_left.lock() {
            *left += count;
        }
    }

    fn count_mutation_or_fail(&self) -> io::Result<()> {
        let is_due = count_down(&self.mutations_until_failure, self.keeps_failing.load(Ordering::SeqCst));
        if is_due { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
    }

    pub(crate) fn unblock_all(&self) {
        *self.blocked.lock() = BlockedOperations::default();
        self.unblocked.notify_all();
    }
}

fn fire_fault(fault: &Mutex<Option<io::ErrorKind>>) -> io::Result<()> {
    fault.lock().take().map_or(Ok(()), |kind| Err(kind.into()))
}

impl Disk for FaultyDisk {
    fn page_cache_identity(&self, path: &Path) -> Option<String> {
        RealDisk::default().page_cache_identity(path)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.count_mutation_or_fail()?;
        self.0.consume_inode(dir)?;
        RealDisk::default().create_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let entries = RealDisk::default().list(dir)?;
        self.0.listed_entry_count.fetch_add(entries.len(), Ordering::SeqCst);
        Ok(entries)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        let names = RealDisk::default().names(dir)?;
        self.0.listed_entry_count.fetch_add(names.len(), Ordering::SeqCst);
        Ok(names)
    }

    fn entry(&self, path: &Path) -> io::Result<DiskEntry> {
        RealDisk::default().entry(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::Create {
            fire_fault(&self.0.next_create_error)?;
            self.0.count_mutation_or_fail()?;
            self.0.consume_inode(path)?;
        }
        Ok(Arc::new(FaultyFile { file: RealDisk::default().open(path, mode)?, faults: Arc::clone(&self.0) }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fire_fault(&self.0.next_rename_error)?;
        if self.0.dir_renames_unsupported.load(Ordering::SeqCst) && from.is_dir() {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        self.0.count_mutation_or_fail()?;
        let replaced = usize::from(to.exists());
        RealDisk::default().rename(from, to).inspect(|()| self.0.free_inodes(replaced))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fire_fault(&self.0.next_remove_error)?;
        self.0.count_mutation_or_fail()?;
        RealDisk::default().remove_file(path).inspect(|()| self.0.free_inodes(1))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        if let Err(error) = self.0.count_mutation_or_fail() {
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
        if count_down(&self.0.dir_syncs_until_failure, false) {
            return Err(crate::sys::error_from_errno(EMFILE));
        }
        self.0.count_mutation_or_fail()?;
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
        fire_fault(&self.faults.next_file_len_error)?;
        self.file.len()
    }

    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.file.set_modified(at)
    }

    fn read_at(&self, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
        const EIO: i32 = 5;
        if count_down(&self.faults.reads_until_failure, false) {
            return Err(crate::sys::error_from_errno(EIO));
        }
        self.file.read_at(buffer, pos)
    }

    fn write_at(&self, bytes: &[u8], pos: u64) -> io::Result<()> {
        self.faults.write_count.fetch_add(1, Ordering::SeqCst);
        self.faults.unblocked.wait_while(&mut self.faults.blocked.lock(), |held| held.writes);
        let fail_halfway = |error| {
            self.file.write_at(bytes.get(..bytes.len() / 2).unwrap_or_default(), pos)?;
            Err(error)
        };
        fire_fault(&self.faults.next_write_error).or_else(fail_halfway)?;
        if self.faults.is_disk_full.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.faults.count_mutation_or_fail().or_else(fail_halfway)?;
        self.file.write_at(bytes, pos)
    }

    fn sync(&self, point: SyncPoint) -> io::Result<()> {
        self.faults.sync_count.fetch_add(1, Ordering::SeqCst);
        self.faults.unblocked.wait_while(&mut self.faults.blocked.lock(), |held| held.syncs);
        fire_fault(&self.faults.next_sync_error)?;
        self.faults.count_mutation_or_fail()?;
        if self.faults.skips_syncs.load(Ordering::SeqCst) { Ok(()) } else { self.file.sync(point) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        fire_fault(&self.faults.next_set_len_error)?;
        self.faults.count_mutation_or_fail()?;
        self.file.set_len(len)
    }

    fn reserve(&self, len: u64) -> io::Result<bool> {
        if self.faults.preallocation_unsupported.load(Ordering::SeqCst) {
            return Ok(false);
        }
        let failed =
            fire_fault(&self.faults.next_preallocate_error).and_then(|()| self.faults.count_mutation_or_fail());
        if let Err(error) = failed {
            self.file.set_len(self.file.len()?.max(len / 2))?;
            return Err(error);
        }
        self.file.reserve(len)
    }

    fn drop_cache(&self) -> io::Result<bool> {
        self.file.drop_cache()
    }

    fn page_cache_matches_disk(&self, range: std::ops::Range<u64>) -> io::Result<bool> {
        fire_fault(&self.faults.next_comparison_error)?;
        self.file.page_cache_matches_disk(range)
    }

    fn as_file(&self) -> &File {
        self.file.as_file()
    }
}

/// Counts an operation, and returns whether it must fail. Unless the fault `repeats`, it then ends.
fn count_down(until_failure: &Mutex<Option<usize>>, repeats: bool) -> bool {
    let mut left = until_failure.lock();
    let is_due = *left == Some(0);
    *left = left.and_then(|left| left.checked_sub(1).or(repeats.then_some(0)));
    is_due
}
