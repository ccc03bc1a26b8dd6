//! The optional features of the machine that runs the tests.
//!
//! The checks share no code with the engine's own detection, so a test cannot skip because that detection is broken.

use std::path::Path;

/// A feature of the kernel or of a file system.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(any(not(target_os = "linux"), thalweg_portable), allow(dead_code, reason = "some tests need Linux"))]
pub(crate) enum HostFeature {
    CacheIdentity,
    DirectIo,
    /// Cached pages can be probed and dropped.
    EvictablePages,
    MappedAppends,
}

impl HostFeature {
    /// Reports that a test is skipped for lack of this feature. Panics if the file system of `dir` is known to have it.
    #[track_caller]
    pub(crate) fn skip_test(self, dir: &Path) {
        assert!(!self.is_present(dir), "{} has the feature {self:?}, but the engine does not use it", dir.display());
        println!("skipped: this file system lacks the feature {self:?}");
    }

    #[cfg(all(target_os = "linux", not(thalweg_portable)))]
    fn is_present(self, dir: &Path) -> bool {
        use rustix::fs::{AtFlags, StatxFlags, fstatfs, statx};

        const UNIQUE_MOUNT_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);
        let file = tempfile::tempfile_in(dir).unwrap();
        let kind = fstatfs(&file).unwrap().f_type;
        let (is_ext4, is_tmpfs, is_xfs) = (kind == 0xef53, kind == 0x0102_1994, kind == 0x5846_5342);
        let query = |fields| {
            let found = statx(&file, "", AtFlags::EMPTY_PATH, fields).ok();
            found.filter(|found| StatxFlags::from_bits_retain(found.stx_mask).contains(fields))
        };
        let has_direct_io = (is_ext4 || is_xfs)
            && query(StatxFlags::DIOALIGN).is_some_and(|found| (1..=4096).contains(&found.stx_dio_offset_align));
        match self {
            Self::CacheIdentity => (is_tmpfs || has_direct_io) && query(StatxFlags::BTIME | UNIQUE_MOUNT_ID).is_some(),
            Self::DirectIo => has_direct_io,
            Self::EvictablePages => is_ext4 || is_xfs,
            Self::MappedAppends => is_ext4 || is_tmpfs,
        }
    }

    #[cfg(any(not(target_os = "linux"), thalweg_portable))]
    fn is_present(self, _dir: &Path) -> bool {
        false
    }
}
