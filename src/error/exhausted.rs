//! Diagnosis of a full file system: whether it ran out of space, inodes or quota.

use std::io;
use std::path::Path;

/// The file system resource that ran out. The OS reports `ENOSPC` for both space and inodes, but the remedies differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    Space,
    Inodes,
    Quota,
}

/// If more bytes than this are free, `ENOSPC` was not caused by a lack of space, because single writes are smaller.
const SPACE_ENOUGH: u64 = 1 << 20;

impl Lack {
    /// Returns the resource whose exhaustion caused `error` at `path`, or `None` if the error has another cause. Call
    /// it right after the failure, because space may be freed at any moment.
    pub(super) fn of(path: &Path, error: &io::Error) -> Option<Self> {
        match error.kind() {
            io::ErrorKind::QuotaExceeded => Some(Lack::Quota),
            io::ErrorKind::StorageFull => Some(Lack::on_the_disk_of(path)),
            _ => None,
        }
    }

    #[cfg(any(not(unix), thalweg_portable))]
    fn on_the_disk_of(_path: &Path) -> Self {
        Lack::told_by(0, 0, 0)
    }

    #[cfg(all(unix, not(thalweg_portable)))]
    fn on_the_disk_of(path: &Path) -> Self {
        // A file that could not be created does not exist, so query its nearest existing ancestor.
        match path.ancestors().find_map(|path| rustix::fs::statvfs(path).ok()) {
            Some(found) => Lack::told_by(found.f_files, found.f_favail, found.f_bavail.saturating_mul(found.f_frsize)),
            None => Lack::Space,
        }
    }

    /// Classifies `ENOSPC` from the file system's statistics. File systems without inodes report 0 for both inode
    /// counts. Some allocate inodes from free space, so having no free inodes counts only if there is free space.
    fn told_by(inodes: u64, free_inodes: u64, free_bytes: u64) -> Self {
        let is_for_inodes = inodes > 0 && free_inodes == 0 && SPACE_ENOUGH < free_bytes;
        if is_for_inodes { Lack::Inodes } else { Lack::Space }
    }

    /// Returns the error message, which names the problem and the remedy.
    pub(super) fn text(self) -> &'static str {
        match self {
            Lack::Space => "the disk is full; free some space and try again",
            Lack::Inodes => {
                "the file system is out of inodes, so no file can be created even though space is free; delete \
                 topics or other files and try again"
            }
            Lack::Quota => {
                "a file system quota is exhausted; delete records, topics or other files, or raise the quota, \
                 and try again"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_resource_is_identified() {
        let (dir, space) = (tempfile::tempdir().unwrap(), 1 << 30);
        assert_eq!(Lack::told_by(512, 0, space), Lack::Inodes);
        assert_eq!(Lack::told_by(512, 0, 4096), Lack::Space, "space is reported if both are exhausted");
        assert_eq!(Lack::told_by(512, 1, space), Lack::Space);
        assert_eq!(Lack::told_by(0, 0, space), Lack::Space, "a file system without inodes cannot run out of them");
        let of = |kind: io::ErrorKind| Lack::of(&dir.path().join("not/there"), &kind.into());
        assert_eq!(of(io::ErrorKind::QuotaExceeded), Some(Lack::Quota));
        assert_eq!(of(io::ErrorKind::StorageFull), Some(Lack::Space));
        assert_eq!(of(io::ErrorKind::NotFound), None);
    }
}
