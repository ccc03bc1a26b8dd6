//! Tests of syncs beside writes and beside commits.

use std::thread;

use super::*;
use crate::simulation::SimulatedDisk;
use crate::sys::file::open_files::Evict;
use crate::sys::{FaultyDisk, OpenMode};

/// A sync that runs after the dirty flag is set but before the write does not cover that write. The descriptor must
/// therefore still be synced before it is evicted.
#[test]
fn write_that_overlaps_a_sync_is_synced_before_file_closes() {
    for mode in [ReadMode::Mmap, ReadMode::Pread] {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::default();
        let faults = disk.faults();
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let path = dir.path().join("x.log");
        disk.open(&path, OpenMode::Create).unwrap();
        let open_files = OpenFiles::with_mode(mode, 1, 1);
        let options = AppendFileOptions { len: 0, capacity: 1 << 20, requires_sync: mode == ReadMode::Mmap };
        let file = AppendFile::new(&disk, path, None, options, &open_files, Arc::default()).unwrap();
        faults.block_writes();
        thread::scope(|scope| {
            let append = scope.spawn(|| file.append(b"hello").unwrap());
            while faults.write_count.load(Ordering::SeqCst) == 0 {
                thread::yield_now();
            }
            file.sync(SyncPoint::Commit).unwrap(); // covers nothing: the write is still blocked
            faults.unblock_all();
            append.join().unwrap();
        });
        assert_eq!(file.published_len(), 5);
        let before = faults.sync_count.load(Ordering::SeqCst);
        let handle: &dyn Evict = &*file.handle;
        handle.try_evict(); // the first attempt only clears the `used` flag
        handle.try_evict();
        assert!(file.handle.file.lock().is_none(), "the descriptor should be evicted");
        assert_eq!(
            faults.sync_count.load(Ordering::SeqCst),
            before + 1,
            "{mode}: eviction should sync the unsynced bytes"
        );
    }
}

/// Returns an empty file on a simulated disk.
fn simulated_file() -> (AppendFile, SimulatedDisk, tempfile::TempDir) {
    let (dir, simulated) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(simulated.clone()), dir.path().join("x.log"));
    disk.open(&path, OpenMode::Create).unwrap();
    let options = AppendFileOptions { len: 0, capacity: 8 << 20, requires_sync: true };
    (AppendFile::new(&disk, path, None, options, &OpenFiles::new(1, 1), Arc::default()).unwrap(), simulated, dir)
}

#[test]
fn only_a_background_sync_beside_commits_is_paced() {
    for (point, is_beside_commits, pieces) in
        [(SyncPoint::SealedSegment, true, 15), (SyncPoint::SealedSegment, false, 0), (SyncPoint::Commit, true, 0)]
    {
        let (file, disk, _dir) = simulated_file();
        file.append(&vec![7; 1 << 20]).unwrap();
        if is_beside_commits {
            file.handle.open_files.pacer.on_commit_ended(0);
        }
        file.sync(point).unwrap();
        assert_eq!((disk.write_back_count(), disk.count(point)), (pieces, 1), "{point}, {is_beside_commits}");
    }
}

#[test]
fn error_that_only_a_paced_write_back_sees_fails_every_later_sync() {
    let (file, disk, dir) = simulated_file();
    file.append(&vec![7; 1 << 20]).unwrap();
    file.handle.open_files.pacer.on_commit_ended(0);
    disk.fail_writeback(dir.path().join("x.log")).unwrap();
    file.sync(SyncPoint::SealedSegment).unwrap_err();
    assert_eq!((disk.write_back_count(), disk.count(SyncPoint::SealedSegment)), (1, 0));
    file.sync(SyncPoint::Commit).unwrap_err();
}
