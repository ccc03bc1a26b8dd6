//! The marker file that shows whether the writes of a killed process are still in the page cache.
//!
//! While a broker has a data directory open for writing, a small file records the current boot, the mount, and the
//! identity of the directory and of the file itself. If the next open finds the file and all of these still match, then
//! the process did not close the directory, and reads return everything it wrote, synced or not. After a reboot or a
//! remount, or in a copy of the directory, the content does not match or is missing.
//!
//! - The file proves nothing for a directory with a partition on another file system, which may have been remounted.
//! - The file is never synced, because it is meaningless once the page cache is lost.
//! - The next open deletes the file before trusting it. If the deletion fails, as on a read-only disk, the file is not
//!   trusted.
//! - The file is deleted as soon as a segment's sync fails, an append fails for a reason other than a full disk, or a
//!   log fails. The page cache may then hold data that the device lacks, and the kernel may drop it at any time.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::{Disk, OpenMode};
use crate::entries::RUNNING_MARKER_FILE;
use crate::sync::{Arc, Mutex};
use crate::sys::{create_file, read_head};

/// The marker file that shows that this process has the data directory open for writing.
#[derive(Debug, Default)]
pub(crate) struct RunningMarker(Mutex<MarkerState>);

#[derive(Debug, Default)]
enum MarkerState {
    #[default]
    NotCreated,
    Created(Arc<dyn Disk>, PathBuf),
    /// The `thalweg.running` file was removed and must not be created again. An I/O failure can also set this state
    /// before the file is first created.
    Removed,
}

impl RunningMarker {
    /// Creates the `thalweg.running` file in `dir`. If this process is killed, the file tells the next broker that the
    /// unsynced writes are still in the page cache.
    ///
    /// Before the call, all data in `dir` must match the device, or the previous process must have left a valid
    /// `thalweg.running` file. Does nothing if `Disk::page_cache_identity` is not available for `dir`.
    pub(crate) fn create(&self, disk: &Arc<dyn Disk>, dir: &Path) {
        let mut state = self.0.lock();
        if matches!(*state, MarkerState::Removed) || disk.page_cache_identity(dir).is_none() {
            return;
        }
        let path = dir.join(RUNNING_MARKER_FILE);
        let written = create_file(&**disk, &path).and_then(|file| match marker_content(&**disk, &path) {
            Some(text) => file.write_at(text.as_bytes(), 0),
            None => Err(io::ErrorKind::Unsupported.into()),
        });
        *state = MarkerState::Created(Arc::clone(disk), path);
        drop(state);
        if written.is_err() {
            self.remove();
        }
    }

    /// Removes the `thalweg.running` file, when the broker closes or after an I/O failure. Later calls do nothing.
    pub(crate) fn remove(&self) {
        let MarkerState::Created(disk, path) = std::mem::replace(&mut *self.0.lock(), MarkerState::Removed) else {
            return;
        };
        // If the `thalweg.running` file cannot be deleted, empty it, so that the next broker finds its content invalid.
        let removed = disk.remove_file(&path).or_else(|_| disk.open(&path, OpenMode::Create).map(drop));
        if let Err(error) = removed {
            tracing::warn!("cannot remove the marker file {}: {error}", path.display());
        }
    }

    /// Deletes the `thalweg.running` file that a killed process may have left in `dir`. Returns whether the file was
    /// valid and could be deleted, which proves that the killed process's writes are still in the page cache.
    pub(crate) fn remove_and_check_page_cache_intact(disk: &dyn Disk, dir: &Path) -> bool {
        let is_intact = RunningMarker::is_page_cache_intact(disk, dir);
        disk.remove_file(&dir.join(RUNNING_MARKER_FILE)).is_ok() && is_intact
    }

    /// Returns whether `dir` has a valid `thalweg.running` file, of a running or a killed process, that covers all its entries.
    pub(crate) fn is_page_cache_intact(disk: &dyn Disk, dir: &Path) -> bool {
        let path = dir.join(RUNNING_MARKER_FILE);
        let found = read_head(disk, &path, 1024).unwrap_or_default(); // longer than any valid content
        marker_content(disk, &path).is_some_and(|text| text.as_bytes() == found) && is_on_one_file_system(disk, dir)
    }
}

fn is_on_one_file_system(disk: &dyn Disk, dir: &Path) -> bool {
    disk.list(dir).is_ok_and(|entries| entries.windows(2).all(|pair| pair[0].device == pair[1].device))
}

/// Returns the valid content of the `thalweg.running` file at `path`: the `Disk::page_cache_identity` of its directory
/// and that of the file itself.
fn marker_content(disk: &dyn Disk, path: &Path) -> Option<String> {
    let dir = disk.page_cache_identity(path.parent()?)?;
    Some(format!("{dir}\n{}\n", disk.page_cache_identity(path)?))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::RealDisk;
    use super::*;

    /// Creates a directory with a marker file, or returns `None` if the file system provides no cache identity.
    fn dir_with_marker() -> Option<(tempfile::TempDir, RunningMarker)> {
        let dir = tempfile::tempdir().unwrap();
        let mark = RunningMarker::default();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
        mark.create(&disk, dir.path());
        if !dir.path().join(RUNNING_MARKER_FILE).exists() {
            crate::sys::HostFeature::CacheIdentity.skip_test(dir.path());
            return None;
        }
        Some((dir, mark))
    }

    fn take(dir: &Path) -> bool {
        RunningMarker::remove_and_check_page_cache_intact(&RealDisk::default(), dir)
    }

    #[test]
    fn marker_file_of_killed_process_is_valid_only_once() {
        let Some((dir, _mark)) = dir_with_marker() else { return };
        assert!(take(dir.path()));
        assert!(!take(dir.path()), "the first call should have deleted the marker");
    }

    #[test]
    fn marker_file_is_not_recreated_after_removal() {
        let Some((dir, mark)) = dir_with_marker() else { return };
        mark.remove();
        assert!(!dir.path().join(RUNNING_MARKER_FILE).exists() && !take(dir.path()));
        mark.remove();
        let failed_before = RunningMarker::default();
        failed_before.remove();
        failed_before.create(&(Arc::new(RealDisk::default()) as Arc<dyn Disk>), dir.path());
        assert!(!dir.path().join(RUNNING_MARKER_FILE).exists());
    }

    /// Changing a digit simulates a reboot, a remount, or a different device, inode or creation time.
    #[test]
    fn marker_file_with_modified_content_is_invalid() {
        for at in 0.. {
            let Some((dir, _mark)) = dir_with_marker() else { return };
            let path = dir.path().join(RUNNING_MARKER_FILE);
            let text = fs::read_to_string(&path).unwrap();
            let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
            assert!(text.contains(boot.trim()) && text.split_whitespace().count() == 20, "{text}");
            let mut changed = text.clone().into_bytes();
            let Some(byte) = changed.get_mut(at) else { break };
            let is_digit = byte.is_ascii_digit();
            if is_digit {
                *byte = if *byte == b'9' { b'0' } else { *byte + 1 };
            }
            fs::write(&path, changed).unwrap();
            assert_eq!(take(dir.path()), !is_digit, "byte {at} of {text}");
        }
    }

    /// The copy keeps the content and the modification time. It is also tried at the original path, where it may reuse
    /// the original's inode numbers.
    #[test]
    fn marker_file_in_copied_directory_is_invalid() {
        for at_same_path in [false, true] {
            let Some((dir, _mark)) = dir_with_marker() else { return };
            let (data, copy) = (dir.path().join("data"), dir.path().join("copy"));
            fs::create_dir(&data).unwrap();
            RunningMarker::default().create(&(Arc::new(RealDisk::default()) as Arc<dyn Disk>), &data);
            let text = fs::read(data.join(RUNNING_MARKER_FILE)).unwrap();
            let times = fs::metadata(data.join(RUNNING_MARKER_FILE)).unwrap().modified().unwrap();
            // Only the time of creation distinguishes a reused inode, and it advances in ticks of the kernel.
            while tempfile::tempfile_in(dir.path()).unwrap().metadata().unwrap().modified().unwrap() <= times {
                std::thread::yield_now();
            }
            if at_same_path {
                fs::remove_dir_all(&data).unwrap();
            }
            let copy = if at_same_path { data } else { copy };
            fs::create_dir(&copy).unwrap();
            fs::write(copy.join(RUNNING_MARKER_FILE), text).unwrap();
            fs::File::open(copy.join(RUNNING_MARKER_FILE)).unwrap().set_modified(times).unwrap();
            assert!(!take(&copy), "{at_same_path}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn marker_file_does_not_cover_a_partition_on_another_file_system() {
        let Some((dir, _mark)) = dir_with_marker() else { return };
        fs::create_dir(dir.path().join("t-0")).unwrap();
        std::os::unix::fs::symlink(dir.path().join("t-0"), dir.path().join("t-1")).unwrap();
        assert!(RunningMarker::is_page_cache_intact(&RealDisk::default(), dir.path()));
        std::os::unix::fs::symlink("/proc", dir.path().join("t-2")).unwrap();
        assert!(!take(dir.path()));
    }

    #[test]
    fn marker_file_that_cannot_be_deleted_is_invalid() {
        let Some((dir, _mark)) = dir_with_marker() else { return };
        let disk = super::super::FaultyDisk::default();
        *disk.faults().next_remove_error.lock() = Some(io::ErrorKind::Other);
        assert!(!RunningMarker::remove_and_check_page_cache_intact(&disk, dir.path()));
    }
}
