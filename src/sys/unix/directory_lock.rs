//! The locks that keep a second broker out of a data directory.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{AtFlags, Mode, OFlags, openat, statat};
use rustix::io::{Errno, retry_on_intr};

use super::super::lock::{LockFailure, LockFiles, read_pid, write_pid};
use super::process::ForkGuard;
use super::record_lock::{lock_records, unlock_records};

/// The lock on a data directory, held until this value is dropped. The kernel releases it when the process exits for
/// any reason. The lock file contains the holder's process id, which other processes show in their error message.
///
/// The file is locked with `flock`, which all versions of thalweg use. On Linux it is also locked with the `fcntl`
/// record lock that Apache Kafka uses; on other systems Kafka is not excluded.
#[derive(Debug)]
pub(super) struct DirectoryLock {
    file: File,
    /// The identity of `file`, which saves a system call in each check.
    file_id: Option<DeviceAndInode>,
    locked_marker_file: Option<File>,
    /// The process that acquired the lock. A forked child must not release it.
    fork_guard: ForkGuard,
}

impl DirectoryLock {
    /// Acquires the lock, or fails immediately if another owner holds it.
    pub(super) fn acquire(dir: BorrowedFd<'_>, files: LockFiles) -> Result<Self, LockFailure> {
        // Lock `meta.properties` (`files.marker`) before the lock file, so that a process that is rejected never holds
        // the lock file, even briefly.
        let marker = lock_marker(dir, files)?;
        let file = lock_file(dir, files.lock).inspect_err(|_| {
            let _ = marker.as_ref().map(File::unlock);
        })?;
        Ok(DirectoryLock {
            file_id: device_and_inode(&file),
            file,
            locked_marker_file: marker,
            fork_guard: ForkGuard::current(),
        })
    }

    /// Locks `meta.properties` (`files.marker`) if `acquire` did not, because the file did not exist yet. This can
    /// block briefly if another process is trying to open the data directory. That process unlocks `meta.properties` as
    /// soon as it fails to lock the lock file.
    pub(super) fn lock_marker_file_if_missing(&mut self, dir: BorrowedFd<'_>, files: LockFiles) {
        if self.locked_marker_file.is_none() {
            self.locked_marker_file =
                open(dir, files.marker, OFlags::RDONLY).ok().filter(|marker| marker.lock().is_ok());
        }
    }

    /// Returns the names and present identities of the locked files, for [`is_in_place`].
    pub(super) fn current_file_ids(&self, files: LockFiles) -> Option<Vec<LockedFileId>> {
        let marker = self.locked_marker_file.iter().map(|file| (files.marker, file));
        marker.chain([(files.lock, &self.file)]).map(|(name, file)| Some((name, device_and_inode(file)?))).collect()
    }

    /// Creates and locks the lock file again if it was removed or replaced.
    ///
    /// # Errors
    ///
    /// [`Held`](LockFailure::Held) if another process has taken the lock meanwhile, and `NotFound` if `meta.properties`
    /// was removed or replaced. The lock file alone proves nothing, because `rm -r data/*` leaves it.
    pub(super) fn relock_if_lock_file_replaced(
        &mut self,
        dir: BorrowedFd<'_>,
        files: LockFiles,
    ) -> Result<(), LockFailure> {
        if self.locked_marker_file.as_ref().is_some_and(|marker| !is_same_file(marker, None, dir, files.marker)) {
            return Err(LockFailure::Io(io::ErrorKind::NotFound.into()));
        }
        if is_same_file(&self.file, self.file_id, dir, files.lock) {
            return Ok(());
        }
        match lock_file(dir, files.lock) {
            Ok(file) => {
                self.file_id = device_and_inode(&file);
                unlock_file(&std::mem::replace(&mut self.file, file)); // it may be moved back, and a child may have it open
            }
            Err(LockFailure::Held(pid)) => return Err(LockFailure::Held(pid)),
            Err(LockFailure::Io(_)) => {} // for example a full disk; the marker is still locked
        }
        Ok(())
    }
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly instead of just closing the files. A child process that another thread is spawning holds
    /// copies of the descriptors until `exec`, and would keep the lock that long. A forked child skips the unlock,
    /// because the lock belongs to its parent.
    fn drop(&mut self) {
        if self.fork_guard.is_current() {
            unlock_file(&self.file);
            let _ = self.locked_marker_file.as_ref().map(File::unlock);
        }
    }
}

/// A lock that keeps brokers out of a data directory, but not other readers. It needs no write access and creates no file.
#[derive(Debug)]
pub(crate) struct SharedLock(Vec<File>);

impl SharedLock {
    /// Locks those of the two files that can be opened. Either one shows a running broker, and excludes a new one.
    pub(super) fn acquire(dir: BorrowedFd<'_>, files: LockFiles) -> Result<Self, LockFailure> {
        let held = || LockFailure::Held(open(dir, files.lock, OFlags::RDONLY).ok().as_mut().and_then(read_pid));
        let is_held = |file: &File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let mut lock = SharedLock(Vec::new());
        if let Ok(marker) = open(dir, files.marker, OFlags::RDONLY) {
            // As in `lock_marker`, the holder of a file with several names may be using another directory.
            if is_held(&marker) && !marker.metadata().is_ok_and(|metadata| metadata.nlink() > 1) {
                return Err(held());
            }
            lock.0.push(marker);
        }
        if let Ok(mut file) = open(dir, files.lock, OFlags::RDWR).or_else(|_| open(dir, files.lock, OFlags::RDONLY)) {
            if is_held(&file) {
                return Err(held());
            }
            lock_records(&file, true).inspect_err(|_| unlock_file(&file))?;
            let _ = write_pid(&mut file); // only improves the error message of a rejected broker
            lock.0.push(file);
        }
        Ok(lock)
    }
}

impl Drop for SharedLock {
    fn drop(&mut self) {
        self.0.iter().for_each(unlock_file);
    }
}

fn unlock_file(file: &File) {
    unlock_records(file);
    let _ = file.unlock();
}

fn lock_file(dir: BorrowedFd<'_>, name: &str) -> Result<File, LockFailure> {
    let mut file = open(dir, name, OFlags::RDWR | OFlags::CREATE).map_err(LockFailure::Io)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(LockFailure::Held(read_pid(&mut file))),
        Err(TryLockError::Error(error)) => return Err(LockFailure::Io(error)),
    }
    lock_records(&file, false).inspect_err(|_| {
        let _ = file.unlock();
    })?;
    // Best effort: the process id only improves an error message, and a full disk must not prevent locking.
    let _ = write_pid(&mut file);
    Ok(file)
}

/// Locks `meta.properties` (`files.marker`) as a second lock, which protects the data directory even if the lock file
/// is deleted.
///
/// Returns `None` if the file cannot be opened, for example because it does not exist yet. Also returns `None` if the
/// file is already locked but has several hard links, because the holder may be using a hard-linked copy of the
/// directory. In these cases, and if the system cannot lock the file, only the lock file protects the directory.
fn lock_marker(dir: BorrowedFd<'_>, files: LockFiles) -> Result<Option<File>, LockFailure> {
    let Ok(marker) = open(dir, files.marker, OFlags::RDONLY) else { return Ok(None) };
    if matches!(marker.try_lock(), Err(TryLockError::WouldBlock)) {
        if marker.metadata().is_ok_and(|metadata| metadata.nlink() > 1) {
            return Ok(None);
        }
        let pid = open(dir, files.lock, OFlags::RDONLY).ok().and_then(|mut file| read_pid(&mut file));
        return Err(LockFailure::Held(pid));
    }
    Ok(Some(marker))
}

fn open(dir: BorrowedFd<'_>, name: &str, flags: OFlags) -> io::Result<File> {
    let open = || openat(dir, name, flags | OFlags::CLOEXEC, Mode::from_raw_mode(0o666));
    Ok(File::from(retry_on_intr(open)?))
}

/// Returns whether the file `name` still has the identity `known`. It treats errors like [`is_same_file`].
#[allow(clippy::unnecessary_cast, reason = "the field types vary by platform")]
pub(super) fn is_in_place(dir: BorrowedFd<'_>, (name, known): LockedFileId) -> bool {
    statat(dir, name, AtFlags::empty())
        .map_or_else(|error| error != Errno::NOENT, |found| known == (found.st_dev as u64, found.st_ino as u64))
}

/// Returns whether `name` still refers to `file`. Errors other than `ENOENT` count as true, because the process may
/// merely have lost permission by switching users.
#[allow(clippy::unnecessary_cast, reason = "the field types vary by platform")]
fn is_same_file(file: &File, known: Option<DeviceAndInode>, dir: BorrowedFd<'_>, name: &str) -> bool {
    match statat(dir, name, AtFlags::empty()) {
        Ok(found) => !is_other_file(file, known, (found.st_dev as u64, found.st_ino as u64)),
        Err(error) => error != Errno::NOENT,
    }
}

/// The device and inode numbers of a file.
pub(super) type DeviceAndInode = (u64, u64);

/// The name and identity of a locked file.
pub(super) type LockedFileId = (&'static str, DeviceAndInode);

pub(super) fn device_and_inode(file: &File) -> Option<DeviceAndInode> {
    file.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Returns whether `found` identifies another file than `file`, whose numbers were once `known`. They are read again if
/// they differ, because overlayfs and FUSE can change the numbers of an open file.
pub(super) fn is_other_file(file: &File, known: Option<DeviceAndInode>, found: DeviceAndInode) -> bool {
    known != Some(found) && device_and_inode(file).is_some_and(|current| current != found)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    const FILES: LockFiles = LockFiles { lock: ".lock", marker: "mark" };

    fn lock(dir: &tempfile::TempDir) -> Result<DirectoryLock, LockFailure> {
        DirectoryLock::acquire(File::open(dir.path()).unwrap().as_fd(), FILES)
    }

    #[track_caller]
    fn assert_held(outcome: Result<DirectoryLock, LockFailure>, expected: Option<u32>) {
        match outcome {
            Err(LockFailure::Held(pid)) => assert_eq!(pid, expected),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn directory_lock_is_released_even_if_its_descriptor_was_duplicated() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("mark"), "").unwrap();
        let locked = lock(&dir).unwrap();
        let copies = [&locked.file, locked.locked_marker_file.as_ref().unwrap()].map(|file| file.try_clone().unwrap());
        drop(locked);
        lock(&dir).unwrap(); // the copies simulate a child between fork and exec
        drop(copies);
    }

    #[test]
    fn replaced_lock_file_is_unlocked_even_if_its_descriptor_was_duplicated() {
        let dir = tempfile::tempdir().unwrap();
        let (path, moved) = (dir.path().join(".lock"), dir.path().join("moved"));
        let mut locked = lock(&dir).unwrap();
        let _copy_in_child = locked.file.try_clone().unwrap();
        std::fs::rename(&path, &moved).unwrap();
        locked.relock_if_lock_file_replaced(File::open(dir.path()).unwrap().as_fd(), FILES).unwrap();
        drop(locked);
        std::fs::rename(&moved, &path).unwrap();
        lock(&dir).unwrap();
    }

    /// Defends D18.
    #[test]
    fn error_for_locked_directory_names_pid_of_lock_holder() {
        let dir = tempfile::tempdir().unwrap();
        let locked = lock(&dir).unwrap();
        assert_held(lock(&dir), Some(std::process::id()));
        drop(locked);
        lock(&dir).unwrap();
    }

    /// Defends D18.
    #[test]
    fn deleting_the_lock_file_does_not_admit_a_second_owner() {
        let dir = tempfile::tempdir().unwrap();
        let handle = File::open(dir.path()).unwrap();
        let mut locked = lock(&dir).unwrap();
        std::fs::write(dir.path().join("mark"), "").unwrap();
        locked.lock_marker_file_if_missing(handle.as_fd(), FILES);
        std::fs::remove_file(dir.path().join(".lock")).unwrap();
        assert_held(lock(&dir), None);
        assert!(!dir.path().join(".lock").exists(), "a rejected opener should not create the lock file");

        locked.relock_if_lock_file_replaced(handle.as_fd(), FILES).unwrap();
        std::fs::remove_file(dir.path().join("mark")).unwrap(); // simulates a program that ignores the marker
        assert_held(lock(&dir), Some(std::process::id()));
        assert!(matches!(locked.relock_if_lock_file_replaced(handle.as_fd(), FILES), Err(LockFailure::Io(_))));

        std::fs::remove_file(dir.path().join(".lock")).unwrap();
        let _other = lock(&dir).unwrap();
        assert!(
            matches!(locked.relock_if_lock_file_replaced(handle.as_fd(), FILES), Err(LockFailure::Io(_))),
            "renewal should fail once both files are replaced"
        );
        locked.locked_marker_file = None;
        assert!(matches!(locked.relock_if_lock_file_replaced(handle.as_fd(), FILES), Err(LockFailure::Held(_))));
    }

    /// A hard-linked copy shares the marker file, but has its own lock file.
    #[test]
    fn hard_linked_copy_of_directory_has_its_own_lock() {
        let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(dir.path().join("mark"), "").unwrap();
        std::fs::hard_link(dir.path().join("mark"), copy.path().join("mark")).unwrap();
        let _locked = lock(&dir).unwrap();
        lock(&copy).unwrap();
    }

    /// When two processes open a new directory concurrently, the rejected one holds the marker's lock briefly.
    #[test]
    fn locking_meta_properties_waits_for_competing_process() {
        let dir = tempfile::tempdir().unwrap();
        let handle = File::open(dir.path()).unwrap();
        let mut locked = lock(&dir).unwrap();
        std::fs::write(dir.path().join("mark"), "").unwrap();
        let competitor = File::open(dir.path().join("mark")).unwrap();
        competitor.lock().unwrap();
        std::thread::scope(|scope| {
            let adding = scope.spawn(|| locked.lock_marker_file_if_missing(handle.as_fd(), FILES));
            std::thread::yield_now();
            competitor.unlock().unwrap();
            adding.join().unwrap();
        });
        assert!(locked.locked_marker_file.is_some());
    }

    /// Defends D18: Apache Kafka takes a POSIX record lock. Such a lock conflicts with an open file description lock
    /// even within one process.
    #[test]
    #[cfg(target_os = "linux")]
    fn directory_lock_and_kafka_lock_exclude_each_other() {
        use rustix::fs::{FlockOperation, fcntl_lock};

        let dir = tempfile::tempdir().unwrap();
        let kafka = File::create(dir.path().join(".lock")).unwrap();
        fcntl_lock(&kafka, FlockOperation::NonBlockingLockExclusive).unwrap();
        assert_held(lock(&dir), Some(std::process::id()));
        fcntl_lock(&kafka, FlockOperation::Unlock).unwrap();
        let locked = lock(&dir).unwrap();
        fcntl_lock(&kafka, FlockOperation::NonBlockingLockExclusive).unwrap_err();
        drop(locked);
        fcntl_lock(&kafka, FlockOperation::NonBlockingLockExclusive).unwrap();
    }
}
