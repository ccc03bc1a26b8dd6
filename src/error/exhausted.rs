//! Diagnosis of a full file system: whether it ran out of space, inodes or quota.

use std::io;
use std::path::Path;

/// The file system resource that ran out. The OS reports `ENOSPC` for both space and inodes, but the remedies differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExhaustedResource {
    Space,
    Inodes,
    Quota,
}

/// If the file system still has more free bytes than this after `ENOSPC`, a lack of space is not assumed to be the
/// cause, because a single write is smaller than this.
const ENOSPC_FREE_BYTES_MAX: u64 = 1 << 20;

impl ExhaustedResource {
    /// Returns the resource whose exhaustion caused `error` at `path`, or `None` if the error has another cause. Call
    /// it right after the failure, because space may be freed at any moment.
    pub(super) fn from_io_error(path: &Path, error: &io::Error) -> Option<Self> {
        match error.kind() {
            io::ErrorKind::QuotaExceeded => Some(ExhaustedResource::Quota),
            io::ErrorKind::StorageFull => Some(ExhaustedResource::diagnose_enospc(path)),
            _ => None,
        }
    }

    #[cfg(any(not(unix), thalweg_portable))]
    fn diagnose_enospc(_path: &Path) -> Self {
        ExhaustedResource::from_fs_stats(0, 0, 0)
    }

    #[cfg(all(unix, not(thalweg_portable)))]
    fn diagnose_enospc(path: &Path) -> Self {
        // A file that could not be created does not exist, so query its nearest existing ancestor.
        match path.ancestors().find_map(|path| rustix::fs::statvfs(path).ok()) {
            Some(stats) => ExhaustedResource::from_fs_stats(
                stats.f_files,
                stats.f_favail,
                stats.f_bavail.saturating_mul(stats.f_frsize),
            ),
            None => ExhaustedResource::Space,
        }
    }

    /// Decides from the file system's statistics whether `ENOSPC` means no space or no inodes. File systems without
    /// inodes report 0 for both inode counts. Some file systems allocate inodes from free space, so inodes are blamed
    /// only if space is still free.
    fn from_fs_stats(inodes: u64, free_inodes: u64, free_bytes: u64) -> Self {
        let is_out_of_inodes = inodes > 0 && free_inodes == 0 && ENOSPC_FREE_BYTES_MAX < free_bytes;
        if is_out_of_inodes { ExhaustedResource::Inodes } else { ExhaustedResource::Space }
    }

    /// Returns the error message, which names the problem and the remedy.
    pub(super) fn message(self) -> &'static str {
        match self {
            ExhaustedResource::Space => "the disk is full; free some space and try again",
            ExhaustedResource::Inodes => {
                "the file system is out of inodes, so no file can be created even though space is free; delete \
                 topics or other files and try again"
            }
            ExhaustedResource::Quota => {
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
    fn full_disk_diagnosis_identifies_the_exhausted_resource() {
        let (dir, space) = (tempfile::tempdir().unwrap(), 1 << 30);
        assert_eq!(ExhaustedResource::from_fs_stats(512, 0, space), ExhaustedResource::Inodes);
        assert_eq!(
            ExhaustedResource::from_fs_stats(512, 0, 4096),
            ExhaustedResource::Space,
            "space is reported if both are exhausted"
        );
        assert_eq!(ExhaustedResource::from_fs_stats(512, 1, space), ExhaustedResource::Space);
        assert_eq!(
            ExhaustedResource::from_fs_stats(0, 0, space),
            ExhaustedResource::Space,
            "a file system without inodes cannot run out of them"
        );
        let of = |kind: io::ErrorKind| ExhaustedResource::from_io_error(&dir.path().join("not/there"), &kind.into());
        assert_eq!(of(io::ErrorKind::QuotaExceeded), Some(ExhaustedResource::Quota));
        assert_eq!(of(io::ErrorKind::StorageFull), Some(ExhaustedResource::Space));
        assert_eq!(of(io::ErrorKind::NotFound), None);
    }
}
