//! The directory that was opened, whatever its path leads to by now.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::retry_on_intr;

use super::super::lock::{LockFailure, LockFiles};
use super::directory_lock::DirectoryLock;
use super::process::Process;
use crate::sync::{Mutex, OnceLock};

/// A directory that is reached by its handle and not by its path.
///
/// Somebody may rename it, or put a backup in its place, while a broker works in it. What that broker creates, renames and
/// removes then still goes where its records are, and harms no other directory. The same holds for each directory in it:
/// one that was put in the place of another is refused.
///
/// It is also locked, so that nobody else writes in it.
///
/// What is left: a directory in it can be replaced between the look at it and a rename or removal of the directory as a whole,
/// for which no system has a call by handle. Where the file system gives no lasting numbers (overlays, networks, FUSE), only
/// the directory itself is held.
#[derive(Debug)]
pub(crate) struct HeldDirectory {
    path: PathBuf,
    dir: File,
    files: LockFiles,
    /// `None` before it is locked, and when others may have it.
    lock: Mutex<Option<DirectoryLock>>,
    /// The directories in it, as they were when they were first met; `None` for one that cannot be known again.
    inner: Mutex<HashMap<OsString, Option<Identity>>>,
    /// Why nothing may be done in it any more.
    lost: OnceLock<String>,
    process: Process,
}

/// What tells a directory from one that has its name later, also if that has its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
    created: Option<SystemTime>,
}

/// A name, and the directory that it is looked up in.
#[derive(Debug)]
pub(super) struct Place<'a> {
    start: Start<'a>,
    pub(super) name: &'a Path,
}

#[derive(Debug)]
enum Start<'a> {
    /// The working directory, for paths that are absolute.
    Anywhere,
    Held(&'a File),
    /// A directory in the one that is held.
    Inner(File),
}

impl HeldDirectory {
    /// Takes the directory that `path` leads to now.
    pub(crate) fn open(path: &Path, files: LockFiles) -> io::Result<Self> {
        Ok(HeldDirectory {
            path: path.to_owned(),
            dir: open_dir(CWD, path)?,
            files,
            lock: Mutex::new(None),
            inner: Mutex::default(),
            lost: OnceLock::new(),
            process: Process::current(),
        })
    }

    /// Where it was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps others out, until it is [released](HeldDirectory::release), or fails at once.
    pub(crate) fn lock(&self) -> Result<(), LockFailure> {
        *self.lock.lock() = Some(DirectoryLock::acquire(self.dir.as_fd(), self.files)?);
        Ok(())
    }

    /// Locks the mark, too, of a directory that got it after it was locked.
    pub(crate) fn lock_mark(&self) {
        if let Some(lock) = self.lock.lock().as_mut() {
            lock.add_mark(self.dir.as_fd(), self.files);
        }
    }

    /// Lets others have it. In a process that was forked off this only closes the copies of the handles, so that the lock goes
    /// when its parent ends.
    pub(crate) fn release(&self) {
        if self.process.is_current() {
            self.lock.lock().take();
        } else if let Some(mut lock) = self.lock.try_lock() {
            lock.take();
        }
    }

    /// Refuses a change in it, if it is lost or belongs to the parent of this process.
    #[inline]
    pub(super) fn check(&self) -> io::Result<()> {
        self.process.check().map_err(io::Error::other)?;
        self.lost.get().map_or(Ok(()), |reason| Err(io::Error::other(reason.clone())))
    }

    /// Whether it is still the directory that its path leads to, and ours. If not, it is lost: nothing is changed in it any
    /// more. Asked before anything counts as durable, since nobody would look for it here, and every now and then.
    ///
    /// One that was renamed, with nothing in its place, is still what it was.
    pub(super) fn confirm(&self) -> io::Result<()> {
        self.check()?;
        let mut lock = self.lock.lock();
        let Some(lock) = lock.as_mut() else { return Ok(()) };
        let found = if self.is_replaced() {
            let now = self.place_now().map(|place| place.display().to_string());
            match now.as_deref() {
                Some(now) if now.ends_with(" (deleted)") => format!("{REPLACED}, which was removed with its records"),
                Some(now) => format!("{REPLACED}: its records are in {now}"),
                None => REPLACED.to_owned(),
            }
        } else {
            match lock.renew(self.dir.as_fd(), self.files) {
                Ok(()) => return Ok(()),
                Err(LockFailure::Io(_)) => "the files of the data directory were removed or replaced".to_owned(),
                Err(LockFailure::Held(pid)) => {
                    let pid = pid.map_or(String::new(), |pid| format!(" {pid}"));
                    format!("the lock file was removed, and process{pid} has opened the data directory")
                }
            }
        };
        let _ = self.lost.set(found);
        self.check()
    }

    fn is_replaced(&self) -> bool {
        let (Ok(there), Ok(held)) = (fs::metadata(&self.path), self.dir.metadata()) else { return false };
        (there.dev(), there.ino()) != (held.dev(), held.ino())
    }

    /// Where it is now, if the system tells.
    #[cfg(target_vendor = "apple")]
    fn place_now(&self) -> Option<PathBuf> {
        use std::os::unix::ffi::OsStringExt;

        Some(OsString::from_vec(rustix::fs::getpath(&self.dir).ok()?.into_bytes()).into())
    }

    /// Where it is now, if the system tells.
    #[cfg(not(target_vendor = "apple"))]
    fn place_now(&self) -> Option<PathBuf> {
        use std::os::fd::AsRawFd;

        fs::read_link(format!("/proc/self/fd/{}", self.dir.as_raw_fd())).ok()
    }

    /// Where to look for `path`, if it lies in this directory. One that is lost can still be read.
    pub(super) fn find<'a>(&'a self, path: &'a Path) -> io::Result<Option<Place<'a>>> {
        let Ok(name) = path.strip_prefix(&self.path) else { return Ok(None) };
        self.process.check().map_err(io::Error::other)?;
        let mut parts = name.components();
        Ok(Some(match (parts.next(), parts.as_path()) {
            (None, _) => Place { start: Start::Held(&self.dir), name: Path::new(".") },
            (Some(Component::Normal(first)), rest) if !rest.as_os_str().is_empty() => {
                Place { start: Start::Inner(self.open_inner(first)?), name: rest }
            }
            _ => Place { start: Start::Held(&self.dir), name },
        }))
    }

    /// Opens a directory in it, unless it is another one than before.
    fn open_inner(&self, name: &OsStr) -> io::Result<File> {
        let dir = open_dir(self.dir.as_fd(), Path::new(name))?;
        self.compare(name, &dir)?;
        Ok(dir)
    }

    /// Refuses a directory that was put in the place of another one. The first that comes with a name counts.
    fn compare(&self, name: &OsStr, dir: &File) -> io::Result<()> {
        if let Some(known) = self.inner.lock().get(name).copied() {
            let is_known = known.is_none_or(|known| Identity::read(dir).is_ok_and(|found| found == known));
            return if is_known { Ok(()) } else { Err(io::Error::other(REPLACED)) };
        }
        let identity = if has_lasting_numbers(dir) { Some(Identity::read(dir)?) } else { None };
        self.inner.lock().insert(name.to_owned(), identity);
        Ok(())
    }

    /// Opens a directory, unless it lies in this one and is another one than before.
    pub(super) fn open_dir(&self, path: &Path) -> io::Result<Option<File>> {
        let Some(place) = self.find(path)? else { return Ok(None) };
        let dir = open_dir(place.dir(), place.name)?;
        if let Some(name) = self.inner_name(path) {
            self.compare(name, &dir)?;
        }
        Ok(Some(dir))
    }

    /// Has `act` rename or remove what is at `path`, unless that is another directory than before. What has its name
    /// afterwards may be one.
    pub(super) fn take_away(&self, path: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let known = self.inner_name(path).filter(|name| self.inner.lock().contains_key(*name));
        if let Some(name) = known {
            self.open_inner(name)?;
        }
        act()?;
        known.map(|name| self.inner.lock().remove(name));
        Ok(())
    }

    /// Takes note that a directory was made at `path`, whatever had its name.
    pub(super) fn note_made(&self, path: &Path) {
        if let Some(name) = self.inner_name(path) {
            self.inner.lock().remove(name);
        }
    }

    /// The name of something that lies right in it.
    fn inner_name<'a>(&self, path: &'a Path) -> Option<&'a OsStr> {
        path.file_name().filter(|_| path.parent() == Some(&self.path))
    }
}

impl<'a> Place<'a> {
    /// A path that belongs to no directory that is held.
    pub(super) fn anywhere(path: &'a Path) -> Self {
        Place { start: Start::Anywhere, name: path }
    }

    pub(super) fn is_anywhere(&self) -> bool {
        matches!(self.start, Start::Anywhere)
    }

    pub(super) fn dir(&self) -> BorrowedFd<'_> {
        match &self.start {
            Start::Anywhere => CWD,
            Start::Held(dir) => dir.as_fd(),
            Start::Inner(dir) => dir.as_fd(),
        }
    }
}

impl Identity {
    fn read(dir: &File) -> io::Result<Self> {
        let metadata = dir.metadata()?;
        Ok(Identity { device: metadata.dev(), inode: metadata.ino(), created: metadata.created().ok() })
    }
}

/// Opens a directory for reading.
pub(super) fn open_dir(start: BorrowedFd<'_>, name: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(File::from(retry_on_intr(|| openat(start, name, flags, Mode::empty()))?))
}

/// Whether the file system is one that keeps a directory's number as long as the directory is there.
#[cfg(target_os = "linux")]
fn has_lasting_numbers(dir: &File) -> bool {
    const BCACHEFS: u32 = 0xca45_1a4e;
    const BTRFS: u32 = 0x9123_683e;
    const EXT4: u32 = 0xef53;
    const F2FS: u32 = 0xf2f5_2010;
    const TMPFS: u32 = 0x0102_1994;
    const XFS: u32 = 0x5846_5342;
    const ZFS: u32 = 0x2fc1_2fc1;
    #[allow(clippy::unnecessary_cast, reason = "its type depends on the system")]
    let kind = rustix::fs::fstatfs(dir).map(|found| found.f_type as u32);
    kind.is_ok_and(|kind| [BCACHEFS, BTRFS, EXT4, F2FS, TMPFS, XFS, ZFS].contains(&kind))
}

#[cfg(not(target_os = "linux"))]
fn has_lasting_numbers(_dir: &File) -> bool {
    false
}

const REPLACED: &str = "another directory was put in the place of the one that was opened";
