//! File leases, which prove that a file has no other open descriptor.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use super::file_system_type::{EXT4, TMPFS, XFS, file_system_type};

/// The `fcntl` command that selects the signal for a broken lease. The `libc` crate does not define it for every target.
const F_SETSIG: libc::c_int = 10;

/// Returns whether `file` has no name, and is its only open file description. A memory map in any process counts as one.
///
/// The result stays true until `file` is closed. An `open` that found the name before it was removed waits for that.
pub(super) fn try_become_last_user(file: &File) -> bool {
    // SAFETY: the descriptor is open while `file` is borrowed, and both commands take only an integer.
    let succeeds = |command, argument: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == 0;
    is_on_suitable_file_system(file)
        && file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
        && succeeds(F_SETSIG, libc::SIGURG) // a waiting `open` would otherwise send SIGIO, which ends the process
        && succeeds(libc::F_SETLEASE, libc::F_WRLCK)
}

/// On overlayfs and network file systems, a lease does not see every user. On Btrfs, a power cut can bring back a removed name.
fn is_on_suitable_file_system(file: &File) -> bool {
    matches!(file_system_type(file), Some(EXT4 | TMPFS | XFS))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::sync::Arc;
    use crate::sys::file_system::Mapping;

    #[test]
    fn file_has_another_user_while_it_has_a_name_a_descriptor_or_a_map() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("file"), dir.path().join("link"));
        for user in ["nobody", "name", "descriptor", "map"] {
            let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
            file.set_len(1).unwrap();
            let open = || File::open(&path).unwrap();
            let _descriptor = (user == "descriptor").then(open);
            let _map = (user == "map").then(|| Mapping::new(&open(), 1, &Arc::new(1.into())).unwrap());
            if user == "name" {
                fs::hard_link(&path, &link).unwrap();
            }
            fs::remove_file(&path).unwrap();
            assert_eq!(try_become_last_user(&file), user == "nobody" && is_on_suitable_file_system(&file), "{user}");
        }
    }
}
