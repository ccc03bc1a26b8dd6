//! Giving the files that root creates in a data directory to the user who runs the application.
//!
//! The application could not open a directory in which root owns a log. That user can change the directory meanwhile, so every entry
//! is opened relative to its parent, no symbolic link is followed, and each decision is made on the open file.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Uid, fchown, fstat, open, openat, statat};

/// The depth of the deepest file in a data directory.
const MAX_DEPTH: usize = 3;

/// A data directory of another user, to which root is about to write.
#[derive(Debug)]
pub(crate) struct ForeignDirectory {
    directory: OwnedFd,
    owner: Stat,
    /// In seconds since 1970. Files of root that were last modified before then are not this command's.
    started_at: i64,
}

impl ForeignDirectory {
    /// Returns `None` unless this process runs as root, and the directory or its `meta.properties` belongs to another user.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let directory = open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let candidates = [statat(&directory, "meta.properties", AtFlags::SYMLINK_NOFOLLOW), fstat(&directory)];
        let owner = candidates.into_iter().flatten().find(|found| found.st_uid != 0)?;
        let now = i64::try_from(UNIX_EPOCH.elapsed().ok()?.as_secs()).ok()?;
        Some(ForeignDirectory { directory, owner, started_at: now - 1 }) // the clock of file times lags
    }

    /// Gives the files that root has written since the start to the owner.
    pub(crate) fn hand_over_new_files(&self) -> io::Result<()> {
        self.hand_over_entries(&self.directory, MAX_DEPTH)
    }

    fn hand_over_entries(&self, directory: &OwnedFd, depth: usize) -> io::Result<()> {
        let is_directory = |found: &Stat| FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        // A second link could make a file from elsewhere appear here. A segment that a backup shares is never written again.
        let is_file =
            |found: &Stat| FileType::from_raw_mode(found.st_mode) == FileType::RegularFile && found.st_nlink == 1;
        let is_new = |found: &Stat| found.st_uid == 0 && self.started_at <= found.st_mtime;
        let is_relevant = |found: &Stat| {
            found.st_dev == self.owner.st_dev
                && if is_directory(found) {
                    found.st_uid != 0 || is_new(found)
                } else {
                    is_file(found) && is_new(found)
                }
        };
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if [c".", c".."].contains(&name)
                || !statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|found| is_relevant(&found))
            {
                continue;
            }
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let Ok(file) = openat(directory, name, flags, Mode::empty()) else { continue };
            let Some(opened) = Some(fstat(&file)?).filter(is_relevant) else { continue };
            if is_new(&opened) {
                fchown(&file, Some(Uid::from_raw(self.owner.st_uid)), Some(Gid::from_raw(self.owner.st_gid)))?;
            }
            if is_directory(&opened) && 1 < depth {
                self.hand_over_entries(&file, depth - 1)?;
            }
        }
        Ok(())
    }
}
