//! The data directory, pinned by its descriptor so that it is unaffected by changes to its path.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;
use std::{fmt, io};

use arc_swap::ArcSwapOption;
use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::retry_on_intr;

use super::super::lock::{LockFailure, LockFiles};
use super::directory_lock::{
    DeviceAndInode, DirectoryLock, LockedFileId, SharedLock, device_and_inode, is_in_place, is_other_file,
};
use super::directory_scope::DirectoryScope;
use super::file_system_type::{BCACHEFS, BTRFS, EXT4, F2FS, TMPFS, XFS, ZFS, file_system_type};
use super::process::ForkGuard;
use crate::clock::{Clock, SystemClock};
use crate::collections::HashMap;
use crate::sync::native::AtomicI64;
use crate::sync::{Arc, Mutex, OnceLock, Ordering};

/// Changes within this many milliseconds can get the same change time. The kernel's clock for files ticks at least every 10 ms.
const CHANGE_TIME_TICK_MS: i64 = 50;

/// A data directory that is accessed through its descriptor instead of its path, and locked against other writers.
///
/// A user may rename the directory, or restore a backup at its path, while a broker is running. The broker's file
/// operations then still apply to the directory that holds its records, and cannot damage another one. Subdirectories
/// are protected too: access to one that was replaced is rejected.
///
/// The protection has two limits. First, a subdirectory can be replaced after this type has verified its identity and
/// before it is renamed or removed, because no system can rename or remove by descriptor. Second, on file systems
/// without stable inode numbers (overlayfs, network file systems, FUSE), subdirectories are not protected at all.
pub(crate) struct PinnedDirectory {
    path: PathBuf,
    dir: File,
    /// The identity of `dir`, which saves a system call in each check of the ownership.
    dir_id: Option<DeviceAndInode>,
    /// Whether the file system is a local one, which caches no stale change time.
    has_local_times: bool,
    files: LockFiles,
    /// The directory lock. `None` before locking and after release.
    lock: Mutex<Option<DirectoryLock>>,
    /// The identities of the locked files, written under `lock`. The frequent checks of the ownership compare them instead of taking
    /// `lock`, because a child that is forked while that mutex is held can never close its copies of the locked files. A stale
    /// value only sends a check to the mutex.
    locked_file_ids: ArcSwapOption<Vec<LockedFileId>>,
    /// The directory's change time in nanoseconds when the locked files were last found in place. Removing or replacing one changes
    /// that time. A stale value only costs a lookup of the files.
    verified_change_time: AtomicI64,
    /// The identity of each subdirectory at its first access. `None` if the file system has no stable identities.
    subdirs: Mutex<HashMap<OsString, Option<DirIdentity>>>,
    /// Set once the data directory was replaced or this process lost its lock, and describes what happened. All further
    /// modifications of the directory are then rejected.
    ownership_lost_reason: OnceLock<String>,
    fork_guard: ForkGuard,
}

impl fmt::Debug for PinnedDirectory {
    /// Leaves out the subdirectories, of which there can be thousands.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PinnedDirectory").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Distinguishes a directory from one that later replaces it, even if the inode number is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DirIdentity {
    device: u64,
    inode: u64,
    created: Option<SystemTime>,
}

/// A path for the `*at` system calls: a base directory and a name relative to it.
#[derive(Debug)]
pub(super) struct ResolvedPath<'a> {
    base: BaseDir<'a>,
    pub(super) name: &'a Path,
}

#[derive(Debug)]
enum BaseDir<'a> {
    /// The current working directory, for paths outside the data directory.
    WorkingDir,
    DataDir(&'a File),
    /// A subdirectory of the data directory.
    Subdir(Arc<File>),
}

impl PinnedDirectory {
    /// Opens and pins the directory that is currently at `path`, without locking it.
    pub(crate) fn open(path: &Path, files: LockFiles) -> io::Result<Self> {
        let dir = open_dir(CWD, path)?;
        Ok(PinnedDirectory {
            path: path.to_owned(),
            dir_id: device_and_inode(&dir),
            has_local_times: has_stable_inodes(&dir),
            dir,
            files,
            lock: Mutex::new(None),
            locked_file_ids: ArcSwapOption::empty(),
            verified_change_time: AtomicI64::new(i64::MIN),
            subdirs: Mutex::default(),
            ownership_lost_reason: OnceLock::new(),
            fork_guard: ForkGuard::current(),
        })
    }

    /// Returns the path at which the directory was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the descriptor that was opened together with the directory.
    pub(super) fn as_file(&self) -> &File {
        &self.dir
    }

    /// Locks the directory until [`release`](PinnedDirectory::release) is called. Fails immediately if it is already
    /// locked.
    pub(crate) fn lock(&self) -> Result<(), LockFailure> {
        let acquired = DirectoryLock::acquire(self.dir.as_fd(), self.files)?;
        self.publish_locked_file_ids(self.lock.lock().insert(acquired));
        Ok(())
    }

    /// Keeps brokers out until the result is dropped, without write access. Fails immediately if one has the directory open.
    pub(crate) fn lock_shared(&self) -> Result<SharedLock, LockFailure> {
        SharedLock::acquire(self.dir.as_fd(), self.files)
    }

    fn publish_locked_file_ids(&self, lock: &DirectoryLock) {
        self.locked_file_ids.store(lock.current_file_ids(self.files).map(Arc::new));
    }

    /// Locks `meta.properties` as a second lock on the data directory, if that file was created after the directory was
    /// locked.
    pub(crate) fn lock_marker(&self) {
        if let Some(lock) = self.lock.lock().as_mut() {
            lock.lock_marker_file_if_missing(self.dir.as_fd(), self.files);
            self.publish_locked_file_ids(lock);
        }
    }

    /// Releases the directory lock. In a forked child this only closes the inherited descriptors, so that the parent
    /// keeps the lock and the child cannot prolong it.
    pub(crate) fn release(&self) {
        if self.fork_guard.is_current() {
            self.lock.lock().take();
        } else if let Some(mut lock) = self.lock.try_lock() {
            lock.take();
        }
    }

    /// Fails if `check_ownership` has found that the data directory was replaced or its lock was lost, or if the caller
    /// is a forked child. Called before each modification.
    pub(super) fn check_not_lost_or_forked(&self) -> io::Result<()> {
        if self.is_owned() { Ok(()) } else { self.fail_as_lost_or_forked() }
    }

    /// Returns whether [`check_not_lost_or_forked`](Self::check_not_lost_or_forked) succeeds.
    pub(super) fn is_owned(&self) -> bool {
        self.fork_guard.is_current() && self.ownership_lost_reason.get().is_none()
    }

    #[cold]
    fn fail_as_lost_or_forked(&self) -> io::Result<()> {
        self.fork_guard.check().map_err(io::Error::other)?;
        self.ownership_lost_reason.get().map_or(Ok(()), |reason| Err(io::Error::other(reason.clone())))
    }

    /// Checks that no other directory has taken this one's path, and that this process still holds the lock. Otherwise
    /// ownership is lost, and all further changes are rejected.
    ///
    /// Called periodically, before each change to a directory entry, and after each file sync, because a restart would
    /// not find data in a replaced directory. A directory that was only renamed, with nothing new at its path, passes
    /// the check. A lock file that was removed is created and locked again if possible.
    pub(super) fn check_ownership(&self) -> io::Result<()> {
        self.check_not_lost_or_forked()?;
        let are_in_place = |ids: &Vec<_>| ids.iter().all(|id| is_in_place(self.dir.as_fd(), *id));
        if !self.is_replaced() && self.locked_file_ids.load().as_deref().is_some_and(are_in_place) {
            return Ok(());
        }
        let _no_fork = self.fork_guard.delay_forks(); // a child could close neither the old nor the new lock file
        let mut lock = self.lock.lock();
        let Some(lock) = lock.as_mut() else { return Ok(()) };
        let reason = if self.is_replaced() {
            let now = self.current_path().map(|path| path.display().to_string());
            match now.as_deref() {
                Some(now) if now.ends_with(" (deleted)") => {
                    format!(
                        "{DIRECTORY_REPLACED_MESSAGE}, and the original directory was deleted along with its records"
                    )
                }
                Some(now) => {
                    format!("{DIRECTORY_REPLACED_MESSAGE}; the original directory with the records is now at {now}")
                }
                None => DIRECTORY_REPLACED_MESSAGE.to_owned(),
            }
        } else {
            match lock.relock_if_lock_file_replaced(self.dir.as_fd(), self.files) {
                Ok(()) => {
                    self.publish_locked_file_ids(lock);
                    return Ok(());
                }
                Err(LockFailure::Io(_)) => {
                    format!("{} of the data directory was removed or replaced", self.files.marker)
                }
                Err(LockFailure::Held(pid)) => {
                    let pid = pid.map_or(String::new(), |pid| format!(" {pid}"));
                    format!("the lock file was removed, and process{pid} has opened the data directory")
                }
            }
        };
        let _ = self.ownership_lost_reason.set(reason);
        self.check_not_lost_or_forked()
    }

    /// Like [`check_ownership`](Self::check_ownership), with one system call while the directory's entries do not change. If a locked
    /// file is a symbolic link, a change of its target is left to the periodic check.
    pub(super) fn check_ownership_after_sync(&self) -> io::Result<()> {
        let changed = self.change_time();
        if changed == Some(self.verified_change_time.load(Ordering::Relaxed)) {
            return self.check_not_lost_or_forked();
        }
        // The time is read before the files are looked up, so any later change of them gets another change time.
        let settled = changed.filter(|nanos| nanos / 1_000_000 + CHANGE_TIME_TICK_MS < SystemClock.now());
        self.check_ownership()?;
        if let Some(changed) = settled {
            self.verified_change_time.store(changed, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the change time in nanoseconds, if this directory is still at its path and its file system keeps exact times.
    fn change_time(&self) -> Option<i64> {
        let found = self.has_local_times.then(|| fs::metadata(&self.path))?.ok()?;
        let is_usable = self.dir_id == Some((found.dev(), found.ino())) && found.ctime_nsec() != 0;
        is_usable.then(|| found.ctime().saturating_mul(1_000_000_000).saturating_add(found.ctime_nsec()))
    }

    fn is_replaced(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|found| is_other_file(&self.dir, self.dir_id, (found.dev(), found.ino())))
    }

    /// Returns the directory's current path, if the system can report it.
    #[cfg(target_vendor = "apple")]
    fn current_path(&self) -> Option<PathBuf> {
        use std::os::unix::ffi::OsStringExt;

        Some(OsString::from_vec(rustix::fs::getpath(&self.dir).ok()?.into_bytes()).into())
    }

    /// Returns the directory's current path, if the system can report it.
    #[cfg(not(target_vendor = "apple"))]
    fn current_path(&self) -> Option<PathBuf> {
        use std::os::fd::AsRawFd;

        fs::read_link(format!("/proc/self/fd/{}", self.dir.as_raw_fd())).ok()
    }

    /// Resolves `path` relative to this directory's descriptor, or returns `None` if `path` lies outside the directory.
    /// This works even after `check_ownership` has failed, so that reads can continue.
    pub(super) fn resolve<'a>(&'a self, path: &'a Path) -> io::Result<Option<ResolvedPath<'a>>> {
        let Ok(name) = path.strip_prefix(&self.path) else { return Ok(None) };
        self.fork_guard.check().map_err(io::Error::other)?;
        let mut parts = name.components();
        Ok(Some(match (parts.next(), parts.as_path()) {
            (None, _) => ResolvedPath { base: BaseDir::DataDir(&self.dir), name: Path::new(".") },
            (Some(Component::Normal(first)), rest) if !rest.as_os_str().is_empty() => {
                let dir = DirectoryScope::open_once(Path::new(first), || self.open_subdir(first))?;
                ResolvedPath { base: BaseDir::Subdir(dir), name: rest }
            }
            _ => ResolvedPath { base: BaseDir::DataDir(&self.dir), name },
        }))
    }

    /// Opens a subdirectory. Fails if it was replaced since its first access.
    fn open_subdir(&self, name: &OsStr) -> io::Result<File> {
        let dir = open_dir(self.dir.as_fd(), Path::new(name))?;
        self.check_identity(name, &dir)?;
        Ok(dir)
    }

    /// Records the identity of subdirectory `name` on first access, and fails later if `dir` has a different identity.
    fn check_identity(&self, name: &OsStr, dir: &File) -> io::Result<()> {
        if let Some(known) = self.subdirs.lock().get(name).copied() {
            let is_known = known.is_none_or(|known| DirIdentity::read(dir).is_ok_and(|found| found == known));
            return if is_known { Ok(()) } else { Err(io::Error::other(DIRECTORY_REPLACED_MESSAGE)) };
        }
        let identity = if has_stable_inodes(dir) { Some(DirIdentity::read(dir)?) } else { None };
        self.subdirs.lock().insert(name.to_owned(), identity);
        Ok(())
    }

    /// Opens the directory at `path`, or returns `None` if it lies outside this one. Fails for a subdirectory that was
    /// replaced.
    pub(super) fn open_dir(&self, path: &Path) -> io::Result<Option<File>> {
        let Some(resolved) = self.resolve(path)? else { return Ok(None) };
        let dir = open_dir(resolved.dir(), resolved.name)?;
        if let Some(name) = self.child_name(path) {
            self.check_identity(name, &dir)?;
        }
        Ok(Some(dir))
    }

    /// Runs `act`, which renames or removes `path`. Fails instead if `path` is a subdirectory that was replaced since
    /// its first access. On success, removes the subdirectory from `subdirs`, so that a new one can take its name.
    pub(super) fn rename_or_remove(&self, path: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let known = self.child_name(path).filter(|name| self.subdirs.lock().contains_key(*name));
        if let Some(name) = known {
            self.open_subdir(name)?;
        }
        act()?;
        known.map(|name| self.subdirs.lock().remove(name));
        Ok(())
    }

    /// Removes `path` from `subdirs`, so that the directory that the engine has just created there is not rejected as a
    /// replacement.
    pub(super) fn on_dir_created(&self, path: &Path) {
        if let Some(name) = self.child_name(path) {
            self.subdirs.lock().remove(name);
        }
    }

    /// Returns the file name of `path` if it is a direct child of this directory.
    fn child_name<'a>(&self, path: &'a Path) -> Option<&'a OsStr> {
        path.file_name().filter(|_| path.parent() == Some(&self.path))
    }
}

impl<'a> ResolvedPath<'a> {
    /// Wraps a path that is outside the data directory.
    pub(super) fn outside_data_dir(path: &'a Path) -> Self {
        ResolvedPath { base: BaseDir::WorkingDir, name: path }
    }

    pub(super) fn is_outside_data_dir(&self) -> bool {
        matches!(self.base, BaseDir::WorkingDir)
    }

    pub(super) fn dir(&self) -> BorrowedFd<'_> {
        match &self.base {
            BaseDir::WorkingDir => CWD,
            BaseDir::DataDir(dir) => dir.as_fd(),
            BaseDir::Subdir(dir) => dir.as_fd(),
        }
    }
}

impl DirIdentity {
    fn read(dir: &File) -> io::Result<Self> {
        let metadata = dir.metadata()?;
        Ok(DirIdentity { device: metadata.dev(), inode: metadata.ino(), created: metadata.created().ok() })
    }
}

/// Opens a directory for reading.
pub(super) fn open_dir(start: BorrowedFd<'_>, name: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(File::from(retry_on_intr(|| openat(start, name, flags, Mode::empty()))?))
}

/// Returns whether the file system keeps a directory's inode number stable for the directory's lifetime.
pub(super) fn has_stable_inodes(dir: &File) -> bool {
    matches!(file_system_type(dir), Some(BCACHEFS | BTRFS | EXT4 | F2FS | TMPFS | XFS | ZFS))
}

const DIRECTORY_REPLACED_MESSAGE: &str = "another directory was put in the place of the one that was opened";

#[cfg(test)]
mod tests {
    use super::*;

    /// A child that is forked while the mutex is locked cannot close its copies of the locked files.
    #[test]
    fn ownership_check_locks_no_mutex_while_the_lock_file_is_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let pinned = PinnedDirectory::open(dir.path(), LockFiles { lock: ".lock", marker: "mark" }).unwrap();
        pinned.lock().unwrap();
        for _ in 0..2 {
            let (sender, receiver) = std::sync::mpsc::channel();
            std::thread::scope(|scope| {
                let _held = pinned.lock.lock();
                scope.spawn(|| sender.send(pinned.check_ownership().is_ok()));
                assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(20)), Ok(true));
            });
            fs::remove_file(dir.path().join(".lock")).unwrap();
            pinned.check_ownership().unwrap();
            assert!(dir.path().join(".lock").exists());
        }
    }

    #[test]
    fn ownership_check_notices_every_change_after_it_has_relied_on_the_change_time() {
        for name in [".lock", "mark"] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("mark"), "").unwrap();
            let pinned = PinnedDirectory::open(dir.path(), LockFiles { lock: ".lock", marker: "mark" }).unwrap();
            pinned.lock().unwrap();
            std::thread::sleep(std::time::Duration::from_millis(2 * CHANGE_TIME_TICK_MS as u64));
            pinned.check_ownership_after_sync().unwrap();
            let has_times = pinned.has_local_times && fs::metadata(dir.path()).unwrap().ctime_nsec() != 0;
            assert_eq!(pinned.verified_change_time.load(Ordering::Relaxed) != i64::MIN, has_times);
            fs::remove_file(dir.path().join(name)).unwrap();
            assert_eq!(pinned.check_ownership_after_sync().is_ok(), name == ".lock");
            assert!(dir.path().join(".lock").exists());
        }
    }
}
