//! The seam between the engine and a file system.

use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use super::sync::sync_many::SyncMethod;
use super::sync::sync_point::SyncPoint;
use super::system::inode;
use super::{HeldDirectory, Window};
use crate::sync::Arc;
use crate::types::{FilePos, Timestamp};

/// What the engine asks of a file system. Each method is one system call or few, so that an implementation can record
/// them, fail them, or lose what has not been synced.
pub(crate) trait Disk: fmt::Debug + Send + Sync {
    /// From here on paths in this directory lead to it, or are refused, whatever is at its own path. A disk that only stands
    /// for one need not do that.
    fn hold(&self, _dir: &Arc<HeldDirectory>) {}

    /// Whether the directory that it [holds](Disk::hold) is still the one that its path leads to, and ours. If not, changes are
    /// refused from then on.
    fn confirm(&self) -> io::Result<()> {
        Ok(())
    }

    /// What tells a file or directory from every other one, its copies included, and is another after a restart of the system or
    /// a new mount: as long as it stays the same, the system's cache has what was written there. `None` where nothing tells.
    fn whereabouts(&self, _path: &Path) -> Option<String> {
        None
    }

    /// Whether a directory lies on the same mount as its parent, and neither is mounted or linked there from elsewhere.
    fn is_on_mount_of_parent(&self, _dir: &Path) -> bool {
        true
    }

    /// Creates `dir` and its missing parents; no error if it is there.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// The entries of `dir`, each once, sorted by name. Those that somebody removes meanwhile may be missing. Names that are not
    /// UTF-8 come with replacement characters. Files that macOS and Windows add on their own, such as `.DS_Store`, are left out.
    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>>;

    /// The names in `dir`, sorted, as in [`list`](Disk::list): without a look at each of them, which costs more than the
    /// names do.
    fn names(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// The entry of one file or directory.
    fn entry(&self, path: &Path) -> io::Result<DiskEntry>;

    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file or directory, replacing a file of the new name. Durable after [`sync_dir`](Disk::sync_dir).
    /// [`io::ErrorKind::CrossesDevices`] for a directory that the system does not move, though it lets go what is in it.
    /// Where the reason is that something in it is in use, that error is the inner one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable after [`sync_dir`](Disk::sync_dir).
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with all that is in it.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Gives a file a second name on the same file system. Durable after [`sync_dir`](Disk::sync_dir). A disk that
    /// cannot do it says [`io::ErrorKind::Unsupported`].
    fn hard_link(&self, _file: &Path, _name: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes the content of many files durable, as [`DiskFile::sync`] does for one, in less time than one after the other.
    /// One result per file, in their order; one that fails keeps no other from being synced.
    fn sync_together(&self, files: &[&dyn DiskFile], point: SyncPoint) -> Vec<io::Result<()>> {
        files.iter().map(|file| file.sync(point)).collect()
    }

    /// How many files are synced together; `None` if that is one after the other. The error is why it is not by io_uring.
    fn sync_method(&self) -> Option<(SyncMethod, Option<&io::Error>)> {
        None
    }

    /// Makes names created, renamed and removed in `dir` durable.
    fn sync_dir(&self, dir: &Path, point: SyncPoint) -> io::Result<()>;
}

/// An open file.
pub(crate) trait DiskFile: fmt::Debug + Send + Sync {
    /// Bytes in the file.
    fn len(&self) -> io::Result<u64>;

    /// What tells the file from another one that has its name later.
    fn inode(&self) -> io::Result<u64> {
        inode(self.as_file())
    }

    /// The time of the last change of the content.
    fn modified(&self) -> io::Result<Timestamp>;

    /// Sets the time of the last change of the content. The next write changes it again.
    fn set_modified(&self, at: Timestamp) -> io::Result<()>;

    /// Reads up to `buffer.len()` bytes at `pos`; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], pos: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `pos` or fails, in which case any part of them may have been written.
    fn write_at(&self, bytes: &[u8], pos: u64) -> io::Result<()>;

    /// Writes zeros over `range` or fails, in which case any part of them may have been written.
    fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        let mut pos = range.start;
        while pos < range.end {
            let len = usize::try_from(range.end - pos).unwrap_or(usize::MAX).min(ZEROS.len());
            self.write_at(ZEROS.get(..len).unwrap_or_default(), pos)?;
            pos += len as u64;
        }
        Ok(())
    }

    /// Makes the content durable, with as much of the metadata as reading it back needs (`fdatasync`). After a failure
    /// nothing is known about what is stored and a second try proves nothing.
    fn sync(&self, point: SyncPoint) -> io::Result<()>;

    /// Has the device begin with bytes that were written, so that a later [`sync`](DiskFile::sync) waits for less. It
    /// promises nothing, and does nothing where the system has no such call.
    fn begin_sync(&self, _range: Range<u64>) {}

    /// Cuts the file or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Gives the file its room on the disk up to byte `len`, which becomes its length if it was shorter: what is new
    /// reads as zeros. False, without effect, where the file system cannot do that. After an error the file may be
    /// longer than it was.
    fn reserve(&self, len: u64) -> io::Result<bool>;

    /// Drops what the system's cache holds of the file, so that the next read comes from the device. False if something
    /// stays there, or if that cannot be known: what somebody has mapped does, and on some file systems everything.
    fn drop_cache(&self) -> io::Result<bool>;

    /// Whether reads of `range` are known to return what the device holds. It reads the range both through the page cache and
    /// past it, so it is for the case that [`drop_cache`](DiskFile::drop_cache) returned false.
    fn matches_device(&self, _range: Range<u64>) -> bool {
        false
    }

    /// Whether the system's cache is known to hold less than half of the file: reading it takes room from others.
    fn is_cold(&self) -> bool {
        false
    }

    /// Whether bytes that were written can be [stored](DiskFile::window) anew without any danger.
    fn has_windows(&self) -> bool {
        false
    }

    /// A place for bytes that are stored instead of written, over `range`, which is written.
    fn window(&self, _range: Range<FilePos>) -> io::Result<Window> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The file itself, for mapping it.
    fn as_file(&self) -> &File;
}

pub(super) static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// For reading; it must be there.
    Read,
    /// For reading and writing; it must be there.
    Write,
    /// For reading and writing; created, or emptied if it is there.
    Create,
    /// For reading what the device has, and not what the system's cache holds. What is to be written there yet is written first,
    /// and durable after the next sync. It must be there.
    Device,
}

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskEntry {
    /// The name, without the directory.
    pub(crate) name: String,
    /// Whether it is a directory.
    pub(crate) is_dir: bool,
    /// Bytes in the file.
    pub(crate) len: u64,
    /// What tells the file from another one that has its name later.
    pub(crate) inode: u64,
    /// Names that the file has.
    pub(crate) names: u64,
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::{fs, thread};

    use super::*;
    use crate::sys::RealDisk;

    #[test]
    fn a_file_that_gets_a_name_during_the_listing_is_there_once() {
        let memory = Path::new("/dev/shm"); // what was named last is listed last there
        let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
        let (disk, is_over) = (RealDisk::default(), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                // So many that the system tells them in several answers.
                for number in (0..200).cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let (new, name) = (dir.path().join("new"), dir.path().join(number.to_string()));
                    fs::write(&new, "").unwrap();
                    let _ = fs::remove_file(&name);
                    disk.rename(&new, &name).unwrap(); // Windows refuses it for a moment while the name is looked at
                }
            });
            let twice = |names: &[String]| names.windows(2).any(|pair| pair[0] == pair[1]);
            let count = (0..3000)
                .filter(|_| {
                    let listed = disk.list(dir.path()).unwrap().into_iter().map(|entry| entry.name);
                    twice(&listed.collect::<Vec<_>>()) || twice(&disk.names(dir.path()).unwrap())
                })
                .count();
            is_over.store(true, Ordering::Relaxed);
            assert_eq!(count, 0);
        });
    }
}
