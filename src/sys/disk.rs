//! The traits through which the engine accesses a file system.

use std::fmt;
use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::PinnedDirectory;
use super::sync::sync_many::SyncMethod;
use super::sync::sync_point::SyncPoint;
use super::system::inode;
use crate::sync::Arc;
use crate::types::{FilePos, Timestamp, whole_millis};

/// The file system operations that the engine uses. Each method makes one or a few system calls, so that a test
/// implementation can record them, make them fail, or discard unsynced data.
pub(crate) trait Disk: fmt::Debug + Send + Sync {
    /// Makes this disk resolve all paths inside the data directory relative to the directory's open descriptor. They
    /// then refer to the original directory, or fail, even if it is renamed or replaced. Test disks may ignore this
    /// call.
    fn pin_directory(&self, _dir: &Arc<PinnedDirectory>) {}

    /// Checks that the [pinned](Disk::pin_directory) data directory has not been replaced and that this process still holds its
    /// lock. After a failed check, all further changes are rejected.
    fn check_ownership(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns a string that identifies a file or directory, the current boot and the current mount, or `None` if the
    /// system cannot provide one.
    ///
    /// The string differs for a copy of the file, and for the same file after a reboot or a remount. An unchanged
    /// string thus shows that the page cache was not lost: unless a write-back has failed, reads return everything that
    /// was written to the file, synced or not.
    fn page_cache_identity(&self, _path: &Path) -> Option<String> {
        None
    }

    /// Returns whether the duration of a sync is that of a device. It is not for a test disk, whose tests must be repeatable.
    fn has_real_sync_times(&self) -> bool {
        false
    }

    /// Returns the bytes that are free on the file system of `dir`, or `None` if that is unknown.
    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// Returns how many threads may share the work on many files. With one, the operations have a repeatable order.
    fn parallelism(&self) -> usize {
        1
    }

    /// Returns whether [`DiskFile::write_back`] does anything. Otherwise pacing would only delay background work.
    fn can_write_back(&self) -> bool {
        false
    }

    /// Returns the power of two by which a simulation divides the sizes that trigger and split background work.
    fn background_size_divisor(&self) -> u32 {
        1
    }

    /// Returns the size in bytes that no folio of the page cache exceeds. Only a real disk depends on the machine's page size.
    fn folio_bytes_max(&self) -> u64 {
        2 << 20
    }

    /// Creates `dir`, and succeeds if it already exists. Missing parents are created too, except inside a data
    /// directory that is pinned on Unix.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the entries of `dir`, sorted by name and without duplicates. Entries removed concurrently may be
    /// missing. Names that are not UTF-8 are converted lossily. Files that macOS and Windows add, such as `.DS_Store`,
    /// are skipped.
    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>>;

    /// Returns the sorted names in `dir`. Cheaper than [`list`](Disk::list), because it does not `stat` each entry.
    fn names(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Returns the metadata of one file or directory.
    fn entry(&self, path: &Path) -> io::Result<DiskEntry>;

    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file or directory, replacing any file at `to`. The rename is durable after
    /// [`sync_dir`](Disk::sync_dir).
    ///
    /// Fails with [`io::ErrorKind::CrossesDevices`] if the system cannot move a directory as a whole, although its
    /// entries can be moved. If the cause is an open file in the directory, the inner error says so.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. The removal is durable after [`sync_dir`](Disk::sync_dir).
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory recursively.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates a hard link `name` to `file`, which is durable after [`sync_dir`](Disk::sync_dir). Fails with
    /// [`io::ErrorKind::Unsupported`] if the disk has no hard links.
    fn hard_link(&self, _file: &Path, _name: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Syncs several files like [`DiskFile::sync`], but concurrently where possible. Returns one result per file, in
    /// order. A failure on one file does not prevent the others from being synced.
    ///
    /// For more than 64 files, Linux may sync the whole file system instead, which is several times faster but also
    /// waits for the data of other programs. Callers must not rely on that for files that they do not pass.
    fn sync_together(&self, files: &[&dyn DiskFile], point: SyncPoint) -> Vec<io::Result<()>> {
        files.iter().map(|file| file.sync(point)).collect()
    }

    /// Returns the mechanism that syncs several files concurrently, or `None` if they are synced sequentially. The
    /// error, if any, explains why io_uring is not used.
    fn sync_method(&self) -> Option<(SyncMethod, Option<&io::Error>)> {
        None
    }

    /// Syncs `dir`, which makes earlier creations, renames and removals of its entries durable.
    fn sync_dir(&self, dir: &Path, point: SyncPoint) -> io::Result<()>;

    /// Like [`sync_together`](Disk::sync_together), but for directories. Needs only one descriptor at a time.
    fn sync_dirs_together(&self, dirs: &[&Path], point: SyncPoint) -> Vec<io::Result<()>> {
        dirs.iter().map(|dir| self.sync_dir(dir, point)).collect()
    }
}

/// An open file.
pub(crate) trait DiskFile: fmt::Debug + Send + Sync {
    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64> {
        Ok(self.as_file().metadata()?.len())
    }

    /// Returns the inode number, which distinguishes this file from one that later replaces it at the same path.
    fn inode(&self) -> io::Result<u64> {
        inode(self.as_file())
    }

    /// Returns the modification time.
    fn modified(&self) -> io::Result<Timestamp> {
        let since_epoch = self.as_file().metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(whole_millis(since_epoch))
    }

    /// Sets the modification time. The next write updates it again.
    fn set_modified(&self, at: Timestamp) -> io::Result<()>;

    /// Sets the modification time to now, as a write does. Only a file that [supports maps](DiskFile::supports_write_maps) needs this.
    fn touch(&self) -> io::Result<()> {
        Ok(())
    }

    /// Reads up to `buffer.len()` bytes at `pos`. The read is short only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], pos: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `pos`. On error, any part of them may have been written.
    fn write_at(&self, bytes: &[u8], pos: u64) -> io::Result<()>;

    /// Writes `parts` one after the other from `pos`, with one system call if possible.
    fn write_parts_at(&self, parts: &[IoSlice<'_>], pos: u64) -> Result<(), PartialWrite> {
        write_parts_separately(self, parts, pos, 0)
    }

    /// Overwrites `range` with zeros. On error, any part of the range may have been written.
    fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        let mut pos = range.start;
        while pos < range.end {
            let len = usize::try_from(range.end - pos).unwrap_or(usize::MAX).min(ZEROS.len());
            self.write_at(ZEROS.get(..len).unwrap_or_default(), pos)?;
            pos += len as u64;
        }
        Ok(())
    }

    /// Makes the file's content durable, along with the metadata needed to read it back (`fdatasync`). On macOS, if the
    /// disk is configured to use `F_BARRIERFSYNC`, this only orders the writes. After a failure the state on disk is
    /// unknown, and a successful retry does not prove that the data is durable.
    fn sync(&self, point: SyncPoint) -> io::Result<()>;

    /// Makes later writes go straight to the device, if the file system supports that, and returns whether it does. Each
    /// write must then consist of whole blocks of a [`BlockBuffer`](super::BlockBuffer), at the position of a block. It
    /// is still durable only after a [`sync`](DiskFile::sync).
    fn try_bypass_page_cache(&self) -> bool {
        false
    }

    /// Starts write-back of a range, so that a later [`sync`](DiskFile::sync) has less to wait for. Gives no durability
    /// guarantee, and does nothing on systems without such a call.
    fn start_writeback(&self, _range: Range<u64>) {}

    /// Like [`start_writeback`](DiskFile::start_writeback), but waits. Treat an error like that of a failed sync, because no
    /// later sync reports it again.
    fn write_back(&self, _range: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    /// Truncates the file or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Returns whether it is certain that the file has no name left, or fewer than `len` bytes.
    fn is_unlinked_or_shorter_than(&self, _len: u64) -> bool {
        false
    }

    /// Truncates an unlinked file, if it is certain that no other link, descriptor or mapping refers to it. Returns whether it has done
    /// so. `len` must be a multiple of [`Disk::folio_bytes_max`].
    fn try_shorten_deleted(&self, _len: u64) -> bool {
        false
    }

    /// Preallocates disk space up to byte `len`, extending the file with zeros if it is shorter. Returns false and does
    /// nothing if the file system does not support preallocation. After an error the file may be longer than before.
    fn reserve(&self, len: u64) -> io::Result<bool>;

    /// Evicts the file from the page cache, so that the next read comes from the device. Returns false if pages may
    /// remain cached: mapped pages always do, and some file systems ignore the request.
    fn drop_cache(&self) -> io::Result<bool>;

    /// Returns whether reads of `range` match the bytes on the device. This reads the range twice, through the page
    /// cache and with direct I/O. It fails with `Unsupported` where that is impossible.
    fn page_cache_matches_disk(&self, _range: Range<u64>) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether the page cache is known to hold less than half of the file, so that reading it would evict
    /// other data.
    fn is_mostly_uncached(&self) -> bool {
        false
    }

    /// Returns whether a [writable map](DiskFile::map_for_writing) can safely overwrite the file's bytes.
    fn supports_write_maps(&self) -> bool {
        false
    }

    /// Maps `range` for writing. The range must already have been written, so that its blocks are allocated.
    fn map_for_writing(&self, _range: Range<FilePos>) -> io::Result<Box<dyn WriteMap>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the underlying file, for example to map it.
    fn as_file(&self) -> &File;
}

/// A writable memory map of the part of a file that the next appends will fill. The range is filled with zeros by an
/// ordinary write before it is mapped. A full disk thus fails that write, instead of raising a signal during a write to
/// the map.
///
/// Bytes copied into the map are in the page cache, as after `pwrite`. They survive a process crash.
/// A sync then writes back whole page cache folios, so the map is unsuitable for files that are synced after
/// every record.
pub(crate) trait WriteMap: fmt::Debug + Send + Sync {
    /// Copies a record batch to file position `pos`, which must not lie within the bytes that readers can already see. The
    /// size field is copied last, so a killed process leaves no batch that merely looks complete.
    ///
    /// Returns false if the batch does not fit into the map, or if the data directory may no longer be modified.
    fn try_store_batch(&mut self, pos: FilePos, batch: &[u8]) -> bool;
}

/// The failure of [`DiskFile::write_parts_at`].
#[derive(Debug)]
pub(crate) struct PartialWrite {
    /// The total length of the parts that were written completely. Any part of the next one may have been written.
    pub(super) complete_len: usize,
    pub(super) error: io::Error,
}

/// Writes `parts` from `pos` with one call each. Skips the parts that lie within the first `written` bytes.
pub(super) fn write_parts_separately(
    file: &(impl DiskFile + ?Sized),
    parts: &[IoSlice<'_>],
    pos: u64,
    written: usize,
) -> Result<(), PartialWrite> {
    let mut complete_len = 0;
    for part in parts {
        if written < complete_len + part.len() {
            file.write_at(part, pos + complete_len as u64).map_err(|error| PartialWrite { complete_len, error })?;
        }
        complete_len += part.len();
    }
    Ok(())
}

/// A device writes this many aligned bytes atomically.
pub(crate) const SECTOR_BYTES: u64 = 512;

pub(super) static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Creates or truncates a file, and opens it for reading and writing.
    Create,
}

/// A directory entry with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskEntry {
    /// The file name, without the directory.
    pub(crate) name: String,
    /// Whether it is a directory.
    pub(crate) is_dir: bool,
    /// Length in bytes.
    pub(crate) len: u64,
    /// The inode number, which distinguishes this file from one that later replaces it at the same path.
    pub(crate) inode: u64,
    /// The number of the file system's device, or 0 if it is unknown.
    pub(crate) device: u64,
    /// Number of hard links to the file.
    pub(crate) names: u64,
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::{fs, thread};

    use super::*;
    use crate::search_size::search_size;
    use crate::sys::RealDisk;

    #[test]
    fn directory_listing_has_no_duplicates_during_concurrent_renames() {
        let memory = Path::new("/dev/shm"); // tmpfs lists the newest name last
        let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
        let (disk, is_done) = (RealDisk::default(), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                // Use enough files that a listing takes several system calls.
                for number in (0..200).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let (new, name) = (dir.path().join("new"), dir.path().join(number.to_string()));
                    fs::write(&new, "").unwrap();
                    let _ = fs::remove_file(&name);
                    disk.rename(&new, &name).unwrap(); // retries on Windows, which rejects a rename during a `stat`
                }
            });
            let has_duplicates = |names: &[String]| names.windows(2).any(|pair| pair[0] == pair[1]);
            let count = (0..search_size(200, 3000))
                .filter(|_| {
                    let listed = disk.list(dir.path()).unwrap().into_iter().map(|entry| entry.name);
                    has_duplicates(&listed.collect::<Vec<_>>()) || has_duplicates(&disk.names(dir.path()).unwrap())
                })
                .count();
            is_done.store(true, Ordering::Relaxed);
            assert_eq!(count, 0);
        });
    }
}
