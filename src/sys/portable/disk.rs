//! The real file system, accessed through the standard library.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::super::desktop_files::is_desktop_file;
use super::super::disk::{Disk, DiskEntry, DiskFile, OpenMode};
use super::calls;
use crate::collections::SharedSort;
use crate::sync::Arc;
use crate::sys::file::full_io::{read_full, write_full};
use crate::sys::sync::sync_many::{SyncMany, SyncMethod};
use crate::sys::sync::sync_point::SyncPoint;
use crate::types::{ReadMode, Timestamp, duration_from_millis};

/// The real file system.
#[derive(Debug, Default)]
pub(crate) struct RealDisk {
    syncer: SyncMany,
}

impl RealDisk {
    /// Creates the disk. The read mode is ignored, because this implementation never maps files.
    pub(crate) fn with_read_mode(_mode: ReadMode) -> Self {
        RealDisk::default()
    }

    /// Does nothing, because this implementation always performs full syncs.
    pub(crate) fn with_barrier(self, _barrier: bool) -> Self {
        self
    }
}

impl Disk for RealDisk {
    fn has_real_sync_times(&self) -> bool {
        true
    }

    fn parallelism(&self) -> usize {
        crate::sys::parallel::threads_for_real_files()
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DiskEntry>> {
        let mut entries = Vec::new();
        for found in fs::read_dir(dir)? {
            let found = found?;
            match self.entry(&found.path()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {} // removed since its name was read
                // Name the file in the error: one copied from another platform may have a name that is invalid here.
                Err(error) => {
                    let name = found.file_name();
                    return Err(io::Error::new(error.kind(), format!("{}: {error}", name.display())));
                }
                Ok(entry) => entries.push(entry),
            }
        }
        entries.retain(|entry| !is_desktop_file(self, dir, &entry.name));
        entries.shared_sort_by(|a, b| a.name.cmp(&b.name));
        entries.dedup_by(|a, b| a.name == b.name); // a concurrent rename can list a name twice
        Ok(entries)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        let name = |found: io::Result<fs::DirEntry>| Ok(found?.file_name().to_string_lossy().into_owned());
        let mut names = fs::read_dir(dir)?.map(name).collect::<io::Result<Vec<_>>>()?;
        names.retain(|name| !is_desktop_file(self, dir, name));
        names.shared_sort();
        names.dedup();
        Ok(names)
    }

    fn entry(&self, path: &Path) -> io::Result<DiskEntry> {
        let metadata = fs::metadata(path).or_else(|_| fs::symlink_metadata(path))?;
        let (inode, names) = calls::identity(path, &metadata)?;
        Ok(DiskEntry {
            name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            is_dir: metadata.is_dir(),
            len: metadata.len(),
            inode,
            device: 0,
            names,
        })
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = match mode {
            OpenMode::Read => calls::open_to_read(path)?,
            OpenMode::Write => OpenOptions::new().read(true).write(true).open(path)?,
            OpenMode::Create => OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?,
        };
        Ok(Arc::new(RealFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        calls::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        calls::remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        if fs::symlink_metadata(dir)?.is_dir() { calls::remove_dir(dir) } else { calls::remove_file(dir) }
    }

    fn hard_link(&self, file: &Path, name: &Path) -> io::Result<()> {
        fs::hard_link(file, name)
    }

    fn sync_together(&self, files: &[&dyn DiskFile], _point: SyncPoint) -> Vec<io::Result<()>> {
        self.syncer.sync(&files.iter().map(|file| file.as_file()).collect::<Vec<_>>())
    }

    fn sync_method(&self) -> Option<(SyncMethod, Option<&io::Error>)> {
        Some((self.syncer.method(), self.syncer.io_uring_error()))
    }

    fn sync_dir(&self, dir: &Path, _point: SyncPoint) -> io::Result<()> {
        calls::sync_dir(dir)
    }
}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn set_modified(&self, at: Timestamp) -> io::Result<()> {
        self.0.set_modified(UNIX_EPOCH + duration_from_millis(at))
    }

    fn read_at(&self, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
        read_full(buffer, pos, |rest, pos| calls::read_at(&self.0, rest, pos))
    }

    fn write_at(&self, bytes: &[u8], pos: u64) -> io::Result<()> {
        write_full(bytes, pos, |rest, pos| calls::write_at(&self.0, rest, pos))
    }

    fn sync(&self, _point: SyncPoint) -> io::Result<()> {
        calls::sync(&self.0)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn reserve(&self, len: u64) -> io::Result<bool> {
        calls::reserve(&self.0, len)
    }

    fn drop_cache(&self) -> io::Result<bool> {
        Ok(false)
    }

    fn as_file(&self) -> &File {
        &self.0
    }
}
