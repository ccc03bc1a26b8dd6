//! A writable memory map that only the kernel stores to, for XFS.
//!
//! After a plain `cp`, a segment shares its blocks with the copy. A store to its map then needs a new block, and raises `SIGBUS` if
//! the disk is full. A system call gets `EFAULT` instead. So a batch is staged in a memory file, and `preadv2` reads it from there
//! into the map. That takes about half as long as `pwrite`, because it does not enter the file system.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;

use memmap2::{MmapMut, MmapOptions};
use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::page_cache::is_on_tmpfs;
use super::process::ForkGuard;
use super::write_map::{LOG_OVERHEAD, RealWriteMap, SIZE_FIELD_POSITION};
use crate::sync::native::{AtomicBool, AtomicUsize, Mutex, OnceLock};
use crate::sync::{Arc, CachePadded, Ordering};
use crate::sys::WriteMap;
use crate::types::FilePos;

/// The size of the largest batch that can be staged.
const SLOT_BYTES: usize = 16 << 10;
const SLOT_COUNT: usize = 8;

/// The memory file that the maps of one broker share, so that they need only one descriptor. It is created when first needed.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedStaging(Arc<OnceLock<Option<Arc<StagingFile>>>>);

impl SharedStaging {
    pub(super) fn is_available(&self) -> bool {
        self.get().is_some()
    }

    fn get(&self) -> Option<&Arc<StagingFile>> {
        let create = || {
            let warn = |error: &io::Error| {
                tracing::warn!("cannot create a file in /dev/shm, so small appends on XFS are slower: {error}")
            };
            StagingFile::create().inspect_err(warn).ok().map(Arc::new)
        };
        self.0.get_or_init(create).as_ref()
    }
}

#[derive(Debug)]
struct StagingFile {
    file: File,
    slots: Vec<CachePadded<Mutex<MmapMut>>>,
    /// Spreads the maps over the slots.
    map_count: AtomicUsize,
    /// A forked child shares the file, but not the locks.
    fork_guard: ForkGuard,
    has_warned: AtomicBool,
}

impl StagingFile {
    fn create() -> io::Result<Self> {
        // Hardened services often forbid `memfd_create`, and their filter would kill the process.
        let flags = OFlags::RDWR | OFlags::TMPFILE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = File::from(openat(CWD, "/dev/shm", flags, Mode::empty())?);
        if !is_on_tmpfs(&file) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        file.write_all_at(&vec![0; SLOT_COUNT * SLOT_BYTES], 0)?; // a lack of memory must not raise a signal either
        let mut slots = Vec::with_capacity(SLOT_COUNT);
        for slot in 0..SLOT_COUNT {
            // SAFETY: the file has no name, and keeps its length. The maps do not overlap, and each is written only under its
            // mutex. A forked child does not access them.
            let map = unsafe { MmapOptions::new().offset((slot * SLOT_BYTES) as u64).len(SLOT_BYTES).map_mut(&file) }?;
            slots.push(Mutex::new(map).into());
        }
        Ok(StagingFile {
            file,
            slots,
            map_count: AtomicUsize::new(0),
            fork_guard: ForkGuard::current(),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Warns once. `EFAULT` is a failure of the disk, which the caller's `pwrite` reports.
    #[cold]
    fn log_failure(&self, error: Errno) {
        if error != Errno::FAULT && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("preadv2 has failed, so small appends on XFS are slower: {error}");
        }
    }
}

/// The [guarded](crate::sys::WriteMapKind::Guarded) map of a real file.
#[derive(Debug)]
pub(super) struct GuardedWriteMap {
    map: RealWriteMap,
    staging: Arc<StagingFile>,
    slot: usize,
}

impl GuardedWriteMap {
    pub(super) fn new(map: RealWriteMap, staging: &SharedStaging) -> io::Result<Self> {
        let staging = staging.get().ok_or(io::ErrorKind::Unsupported)?;
        let slot = staging.map_count.fetch_add(1, Ordering::Relaxed) % SLOT_COUNT;
        Ok(GuardedWriteMap { map, staging: Arc::clone(staging), slot })
    }

    /// Returns the number of bytes that were stored, or `None` if there are none.
    fn store(&mut self, pos: FilePos, batch: &[u8]) -> Option<usize> {
        let (to_head, to_rest) = self.map.destination(pos, batch.len())?.split_at_mut_checked(LOG_OVERHEAD)?;
        let mut slot =
            self.staging.slots.get(self.slot).filter(|_| self.staging.fork_guard.is_current())?.try_lock()?;
        // The kernel fills the buffers in order. The size comes last, when the pages on both sides of it have proved writable.
        let (to_offset, to_size) = to_head.split_at_mut_checked(SIZE_FIELD_POSITION)?;
        let mut buffers = [to_offset, to_rest, to_size].map(IoSliceMut::new);
        let mut staged = &mut slot[..];
        for part in [0..SIZE_FIELD_POSITION, LOG_OVERHEAD..batch.len(), SIZE_FIELD_POSITION..LOG_OVERHEAD] {
            staged.split_off_mut(..part.len())?.copy_from_slice(batch.get(part)?);
        }
        let stored =
            preadv2(&self.staging.file, &mut buffers, (self.slot * SLOT_BYTES) as u64, ReadWriteFlags::empty());
        stored.map_err(|error| self.staging.log_failure(error)).ok()
    }
}

impl WriteMap for GuardedWriteMap {
    fn try_store_batch(&mut self, pos: FilePos, batch: &[u8]) -> bool {
        self.store(pos, batch) == Some(batch.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: usize = 256 << 10;

    fn staging() -> Option<SharedStaging> {
        let has_tmpfs = tempfile::tempfile_in("/dev/shm").is_ok_and(|file| is_on_tmpfs(&file));
        if !has_tmpfs {
            println!("skipped: /dev/shm is not a writable tmpfs");
        }
        has_tmpfs.then(SharedStaging::default)
    }

    fn mapped_file(shared: &SharedStaging) -> (File, GuardedWriteMap) {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&vec![0; LEN], 0).unwrap();
        let map = RealWriteMap::open(&file, 100..LEN as FilePos, None).unwrap();
        (file, GuardedWriteMap::new(map, shared).unwrap())
    }

    fn read(file: &File, pos: usize, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, pos as u64).unwrap();
        bytes
    }

    #[test]
    fn every_slot_stores_the_batches_that_fit() {
        let Some(shared) = staging() else { return };
        for number in 0..=SLOT_COUNT {
            let (file, mut map) = mapped_file(&shared);
            for (pos, len) in [(100, 61), (4090, SLOT_BYTES), (LEN - 70, 70)] {
                let batch = Vec::from_iter((0..len).map(|at| (at % 241 + number) as u8));
                assert!(map.try_store_batch(pos as FilePos, &batch) && read(&file, pos, len) == batch);
            }
            for (pos, len) in [(99, 61), (100, SLOT_BYTES + 1), (LEN - 70, 71)] {
                assert!(!map.try_store_batch(pos as FilePos, &vec![1; len]));
            }
        }
    }

    #[test]
    fn failed_system_call_is_logged() {
        let Some(shared) = staging() else { return };
        let unreadable = File::options().write(true).open("/dev/null").unwrap();
        shared.0.set(Some(Arc::new(StagingFile { file: unreadable, ..StagingFile::create().unwrap() }))).unwrap();
        let (_file, mut map) = mapped_file(&shared);
        assert!(!map.try_store_batch(100, &[7; 100]) && map.staging.has_warned.load(Ordering::Relaxed));
    }

    /// A page after the end of the file faults like one for which the disk has no block.
    #[test]
    fn fault_raises_no_signal_and_leaves_the_batch_without_a_size() {
        let Some(shared) = staging() else { return };
        let (file, mut map) = mapped_file(&shared);
        file.set_len(LEN as u64 / 2).unwrap();
        let pos = LEN / 2 - 500;
        assert!(!map.try_store_batch(pos as FilePos, &[7; 1000]));
        assert_eq!(read(&file, pos + SIZE_FIELD_POSITION, 4), [0; 4]);
    }
}
