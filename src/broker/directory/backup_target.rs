//! The directory that a backup is written into, which passes for a data directory only once the backup is whole.
//!
//! An existing directory is filled in place, so it keeps its mode, owner and ACL, and can be a mount point or the destination of a
//! symbolic link. A new one is built under another name and renamed. In both cases, the file `thalweg.incomplete` is durable before
//! any other, and is removed after all others are. Its writer locks it, which tells a running backup from an interrupted one.

use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};

use super::data_directory::{ENTRIES_ALLOWED_IN_NEW_DIRECTORY, sync_parents};
use super::image::has_data;
use crate::entries::{
    BACKUP_EXPORT_PREFIX, EntryKind, INCOMPLETE_BACKUP_MARKER, INCOMPLETE_BACKUP_SUFFIX, LOCK, LOST_AND_FOUND,
    META_PROPERTIES, PARTITION, SOCKET, is_backup_entry, parse_partition_dir,
};
use crate::error::{Error, ErrorKind, Result};
use crate::random::random_uuid;
use crate::sync::Arc;
use crate::sys::{Disk, DiskFile, IoContext, OpenMode, RealDisk, SyncPoint, give_to_owner_of, restrict_to_readers_of};
use crate::topic::DataDirectoryLock;

/// A path that was found to be fit for a backup.
#[derive(Debug)]
pub(crate) struct BackupTarget<'a> {
    disk: &'a dyn Disk,
    /// The source, unless that is a replica.
    data_directory: Option<&'a Path>,
    path: PathBuf,
    state: TargetState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetState {
    Missing,
    Empty,
    /// It has an incomplete backup, and nothing else.
    Incomplete,
}

impl<'a> BackupTarget<'a> {
    /// Checks that `path` is outside the data directory, and is missing, empty or an incomplete backup. Changes nothing.
    pub(crate) fn check(disk: &'a dyn Disk, data_directory: &'a Path, path: &Path) -> Result<Self> {
        BackupTarget::check_for(disk, Some(data_directory), path)
    }

    /// Like [`check`](Self::check), for a restore. What an interrupted first open leaves counts as empty.
    pub(crate) fn check_for_restore(disk: &'a dyn Disk, path: &Path) -> Result<Self> {
        BackupTarget::check_for(disk, None, path)
    }

    /// Like [`check_for_restore`](Self::check_for_restore), but returns `None` for a data directory, and fails with `DirectoryLocked`
    /// while another process fills `path`.
    pub(crate) fn check_if_without_data(disk: &'a dyn Disk, path: &Path) -> Result<Option<Self>> {
        // If another restore runs during the check, one of the two later questions reveals it.
        let target = BackupTarget::check_for_restore(disk, path);
        let marker = path.join(INCOMPLETE_BACKUP_MARKER);
        let marker = disk.entry(&marker).and_then(|_| disk.open(&marker, OpenMode::Write));
        if marker.is_ok_and(|marker| matches!(marker.as_file().try_lock(), Err(TryLockError::WouldBlock))) {
            return Err(locked_error(path));
        }
        if has_data(disk, path)? { Ok(None) } else { target.map(Some) }
    }

    fn check_for(disk: &'a dyn Disk, data_directory: Option<&'a Path>, path: &Path) -> Result<Self> {
        if path.as_os_str().is_empty() {
            return Err(Error::illegal_argument("the target path is empty"));
        }
        let path = std::path::absolute(path).context("find", path)?;
        let path = path.components().collect(); // drops a trailing slash
        let mut target = BackupTarget { disk, data_directory, path, state: TargetState::Missing };
        target.check_outside_data_directory()?;
        target.state = match target.entries(&target.path) {
            Ok(names) if names.is_empty() => TargetState::Empty,
            Ok(names) if is_incomplete_backup(disk, &target.path, &names)? => TargetState::Incomplete,
            Ok(_) => {
                let reason = "directory not empty; use a new directory, or remove its files, including hidden ones";
                return Err(target.io_error(io::Error::new(io::ErrorKind::DirectoryNotEmpty, reason)));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(target.io_error(error)),
            Err(error) if target.path.is_symlink() || target.path.file_name().is_none() => {
                return Err(Error::io("find the directory behind", &target.path, error));
            }
            Err(_) => TargetState::Missing,
        };
        Ok(target)
    }

    /// Returns the absolute path without symbolic links.
    pub(crate) fn real_path(&self) -> PathBuf {
        resolve_symlinks(&self.path)
    }

    /// Calls `write` with the directory to fill, and durably publishes the result. `write` must sync everything but that directory
    /// itself. After an error, the target is as it was, incomplete or whole.
    pub(crate) fn fill<T>(&self, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let written = match self.state {
            TargetState::Missing => self.fill_and_rename(write)?,
            TargetState::Empty | TargetState::Incomplete => self.fill_in_place(&self.path, write)?,
        };
        sync_parents(self.disk, &if self.path.is_symlink() { self.real_path() } else { self.path.clone() })?;
        Ok(written)
    }

    /// Like [`fill`](Self::fill), but always in place, and only for one process at a time. Returns `None` if another has been first,
    /// and fails with `DirectoryLocked` while another has the directory.
    ///
    /// The marker is set under the directory's lock, and then takes its place: nothing opens a directory that has it.
    pub(crate) fn fill_under_lock<T>(&self, write: impl FnOnce(&Path) -> Result<T>) -> Result<Option<T>> {
        let (disk, path) = (self.disk, &self.path);
        disk.create_dir(path).context("create the directory", path)?;
        let lock = || {
            let lock = DataDirectoryLock::open(path, &RealDisk::default())?;
            lock.lock(Error::io).map(|()| lock)
        };
        let held = lock()?;
        let Some(target) = BackupTarget::check_if_without_data(disk, path)? else { return Ok(None) };
        let marker = target.lock_marker(path).map_err(|error| match error.kind() {
            io::ErrorKind::DirectoryNotEmpty if error.get_ref().is_some() => locked_error(path),
            _ => self.io_error(error),
        });
        drop(held);
        let written = marker.and_then(|_marker| target.fill_marked(path, write)).inspect_err(|_| {
            if self.state == TargetState::Missing
                && let Ok(_held) = lock()
                && disk.names(path).is_ok_and(|names| names.iter().all(|name| name == LOCK))
            {
                let _ = disk.remove_dir(path); // an empty directory is restored too
            }
        })?;
        sync_parents(disk, &if path.is_symlink() { self.real_path() } else { path.clone() })?;
        Ok(Some(written))
    }

    /// Like [`fill`](Self::fill), for an owner of commit 58814e4d. That release replaces its target with a directory that has
    /// default permissions, so it gets a path inside the directory to fill.
    pub(crate) fn fill_through_older_release<T>(&self, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        self.fill(|dir| {
            if let Some(source) = self.data_directory.filter(|_| self.state == TargetState::Missing) {
                give_to_owner_of(dir, &source.join(SOCKET)).map_err(|error| self.io_error(error))?;
            }
            let inner = dir.join(staging_name(BACKUP_EXPORT_PREFIX));
            let backup = inner.join("backup");
            let written = write(&resolve_symlinks(&backup))?;
            let move_up = || {
                for name in self.disk.names(&backup)? {
                    self.disk.rename(&backup.join(&name), &dir.join(&name))?;
                }
                self.disk.remove_dir(&inner)
            };
            move_up().map(|()| written).map_err(|error| self.io_error(error))
        })
    }

    fn fill_and_rename<T>(&self, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let staging = self.path.with_file_name(staging_name(&name));
        self.disk.create_dir(&staging).context("create the directory", &staging)?;
        let build = || {
            self.check_outside_data_directory()?; // now that the parents exist, ".." may resolve differently
            let restrict = |source: &Path| restrict_to_readers_of(&staging, &source.join(META_PROPERTIES));
            self.data_directory.map_or(Ok(()), restrict).map_err(|error| {
                let reason = format!("{error}; create the target as an empty directory to use it as it is");
                Error::io("restrict access", &staging, io::Error::new(error.kind(), reason))
            })?;
            let written = self.fill_in_place(&staging, write)?;
            if self.path.exists() {
                return Err(self.io_error(io::ErrorKind::AlreadyExists.into())); // a rename would discard its permissions
            }
            rename(self.disk, &staging, &self.path).context("rename the backup", &self.path)?;
            Ok(written)
        };
        build().inspect_err(|_| _ = self.disk.remove_dir(&staging)) // what remains is rejected by its name
    }

    fn fill_in_place<T>(&self, dir: &Path, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let _marker = self.lock_marker(dir).map_err(|error| self.io_error(error))?;
        self.fill_marked(dir, write)
    }

    /// Fills a directory whose marker the caller has locked.
    fn fill_marked<T>(&self, dir: &Path, write: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let sync = || self.disk.sync_dir(dir, SyncPoint::Backup);
        let remove_marker = || sync().and_then(|()| self.disk.remove_file(&dir.join(INCOMPLETE_BACKUP_MARKER)));
        let build = || {
            remove_backup_entries(self.disk, dir).and_then(|()| sync()).map_err(|error| self.io_error(error))?;
            let written = write(dir)?;
            remove_marker().map(|()| written).map_err(|error| self.io_error(error))
        };
        let written =
            build().inspect_err(|_| _ = remove_backup_entries(self.disk, dir).and_then(|()| remove_marker()))?;
        sync().map(|()| written).map_err(|error| self.io_error(error))
    }

    /// Creates or takes over the marker. Fails if another backup runs in `dir`, or has finished there since the check.
    fn lock_marker(&self, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let (path, takes_over) = (dir.join(INCOMPLETE_BACKUP_MARKER), self.state == TargetState::Incomplete);
        let marker = self.disk.open(&path, if takes_over { OpenMode::Write } else { OpenMode::Create })?;
        let busy = || io::Error::new(io::ErrorKind::DirectoryNotEmpty, "another backup has taken this directory");
        match marker.as_file().try_lock() {
            Err(TryLockError::WouldBlock) => return Err(busy()),
            Err(TryLockError::Error(_)) if takes_over => return Err(io::ErrorKind::DirectoryNotEmpty.into()),
            Ok(()) | Err(TryLockError::Error(_)) => {} // not every file system has locks
        }
        if self.disk.open(&path, OpenMode::Read)?.inode()? != marker.inode()? {
            return Err(busy());
        }
        if !takes_over && 1 < self.entries(dir)?.len() {
            return self.disk.remove_file(&path).and(Err(busy()));
        }
        Ok(marker)
    }

    /// Fails if the backup would be part of its own source, even through symbolic links.
    fn check_outside_data_directory(&self) -> Result<()> {
        if self.data_directory.is_some_and(|source| self.real_path().starts_with(resolve_symlinks(source))) {
            let reason = "the target of a backup must be outside the data directory";
            return Err(Error::illegal_argument(reason).at_file(&self.path));
        }
        Ok(())
    }

    fn io_error(&self, error: io::Error) -> Error {
        let operation = if self.data_directory.is_some() { "write the backup" } else { "restore the replica" };
        Error::io(operation, &self.path, error)
    }

    /// Lists `dir` without the entries that do not keep it from being empty.
    fn entries(&self, dir: &Path) -> io::Result<Vec<String>> {
        let ignored =
            if self.data_directory.is_some() { &[LOST_AND_FOUND][..] } else { &ENTRIES_ALLOWED_IN_NEW_DIRECTORY };
        Ok(self.disk.names(dir)?.into_iter().filter(|name| !ignored.contains(&name.as_str())).collect())
    }

    /// Removes what killed attempts have left beside the target, so that a crash loop does not fill the disk.
    pub(crate) fn remove_abandoned_attempts(&self) {
        let (Some(parent), Some(name)) = (self.path.parent(), self.path.file_name()) else { return };
        let prefix = format!("{}.", name.to_string_lossy());
        for sibling in self.disk.names(parent).unwrap_or_default() {
            let id = sibling.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(INCOMPLETE_BACKUP_SUFFIX));
            let dir = parent.join(&sibling);
            if id.is_some_and(|id| id.len() == 32)
                && let Ok(marker) = self.disk.open(&dir.join(INCOMPLETE_BACKUP_MARKER), OpenMode::Write)
                && marker.as_file().try_lock().is_ok()
            {
                let _ = self.disk.remove_dir(&dir); // the next restore tries again
            }
        }
    }
}

fn locked_error(path: &Path) -> Error {
    Error::new(ErrorKind::DirectoryLocked { directory: path.to_owned(), pid: None })
}

/// Returns a unique name that marks a directory as an incomplete backup, and fits into 255 bytes.
pub(super) fn staging_name(prefix: &str) -> String {
    let prefix: String = prefix.char_indices().take_while(|(index, _)| *index < 200).map(|(_, char)| char).collect();
    format!("{prefix}.{}{INCOMPLETE_BACKUP_SUFFIX}", random_uuid().simple())
}

/// Returns whether the entries `names` of `dir` are the marker and what a backup can have written. A name such as `photos-2026` also
/// fits a partition, so the content decides there.
fn is_incomplete_backup(disk: &dyn Disk, dir: &Path, names: &[String]) -> Result<bool> {
    let is_marker = |name: &String| name == INCOMPLETE_BACKUP_MARKER;
    if !names.iter().any(is_marker) || !names.iter().all(|name| is_marker(name) || is_backup_entry(name)) {
        return Ok(false);
    }
    for path in names.iter().filter(|name| parse_partition_dir(name).is_some()).map(|name| dir.join(name)) {
        if !has_only_partition_files(disk, &path).context("list the directory", &path)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn has_only_partition_files(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.names(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::NotFound) => Ok(false),
        files => Ok(files?.iter().all(|name| EntryKind::find(PARTITION, name).is_some())),
    }
}

/// Removes what a backup has written into `dir`, except for the marker.
pub(super) fn remove_backup_entries(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.list(dir)?.iter().filter(|entry| is_backup_entry(&entry.name)).try_for_each(|entry| {
        let path = dir.join(&entry.name);
        if parse_partition_dir(&entry.name).is_some() && !has_only_partition_files(disk, &path)? {
            let reason = format!("{} has files that no backup has written; move them away", path.display());
            return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, reason));
        }
        if entry.is_dir && !path.is_symlink() { disk.remove_dir(&path) } else { disk.remove_file(&path) }
    })
}

/// Renames a directory, and retries while the directory is busy. On Windows, a virus scanner that reads a new file in
/// the directory makes the rename fail. Each failed attempt there takes 85 ms.
fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    const ATTEMPTS: usize = 120;
    for _ in 1..ATTEMPTS {
        match disk.rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
    }
    disk.rename(from, to).map_err(|error| error.downcast::<io::Error>().unwrap_or_else(|error| error))
}

/// Resolves symbolic links in the longest prefix of `path` that exists.
pub(crate) fn resolve_symlinks(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|ancestor| {
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(ancestor.canonicalize().ok()?.components().chain(rest.components()).collect())
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::FaultyDisk;

    #[test]
    fn backup_of_an_older_owner_is_moved_into_the_target() {
        let (data, dir, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), FaultyDisk::default());
        let broker = crate::Broker::open(data.path()).unwrap();
        broker.create_topic("t", 1, crate::TopicConfig::new()).unwrap();
        let target = BackupTarget::check(&disk, data.path(), dir.path()).unwrap();
        target.fill_through_older_release(|path| broker.checkpoint(path)).unwrap();
        assert!(!disk.names(dir.path()).unwrap().iter().any(|name| name.contains("incomplete")));
        crate::Broker::open(dir.path()).unwrap().topic("t").unwrap();
    }

    #[test]
    fn incomplete_target_keeps_foreign_files_whose_names_fit_a_partition() {
        let data = tempfile::tempdir().unwrap();
        let broker = crate::Broker::open(data.path()).unwrap();
        for (name, is_foreign) in
            [("photos-2026/a.jpg", true), ("report-2026", true), ("t-0/partition.metadata", false)]
        {
            let target = tempfile::tempdir().unwrap();
            let file = target.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, "mine").unwrap();
            std::fs::write(target.path().join(INCOMPLETE_BACKUP_MARKER), "").unwrap();
            assert_eq!((broker.backup(target.path()).is_err(), file.exists()), (is_foreign, is_foreign), "{name}");
            let removed = remove_backup_entries(&FaultyDisk::default(), target.path());
            assert_eq!(
                (removed.is_err(), file.exists()),
                (is_foreign, is_foreign),
                "{name} after the cleanup of a failed backup"
            );
        }
    }

    #[test]
    fn rename_retries_while_directory_is_busy() {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        std::fs::create_dir(&from).unwrap();
        let disk = FaultyDisk::default();
        *disk.faults().next_rename_error.lock() = Some(io::ErrorKind::CrossesDevices);
        rename(&disk, &from, &to).unwrap();
        assert!(to.is_dir());
    }
}
