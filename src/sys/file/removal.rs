//! The deletion of a large file without stalling commits.
//!
//! A file system that discards freed blocks occupies the device for about 0.4 ms per MiB. So a deleted file is shortened step by
//! step before it is closed, in the turns that the [pacer](super::pacer) gives.

use std::io;
use std::path::Path;

use super::open_files::OpenFiles;
use crate::sys::disk::{Disk, OpenMode};
use crate::sys::sync::sync_point::SyncPoint;

/// A step takes as long as several commits. It lets this many pass first, so that those which the last step has delayed can finish.
const TURNS_PER_STEP: usize = 4;

/// Like [`Disk::remove_file`], but paced. A file that anyone else still has open, mapped or linked keeps its content.
pub(crate) fn remove_file_paced(disk: &dyn Disk, open_files: &OpenFiles, path: &Path) -> io::Result<()> {
    remove_in_steps(disk, open_files, path, open_files.pacer.scaled(disk.folio_bytes_max()))
}

/// Ends each step at a multiple of `unit` bytes, because [`DiskFile::try_shorten_deleted`](crate::sys::DiskFile) refuses to split a folio.
fn remove_in_steps(disk: &dyn Disk, open_files: &OpenFiles, path: &Path, unit: u64) -> io::Result<()> {
    let pacer = &open_files.pacer;
    let total = if pacer.is_pacing() { disk.entry(path).map_or(0, |entry| entry.len) } else { 0 };
    let needs_steps = pacer.piece_len_min() < total && pacer.wait_for_turn().is_some() && unit + unit / 2 < total;
    let file = needs_steps.then(|| disk.open(path, OpenMode::Write).ok()).flatten();
    disk.remove_file(path)?;
    let (Some(file), Some(dir)) = (file, path.parent()) else { return Ok(()) };
    disk.sync_dir(dir, SyncPoint::RemovedSegment)?; // no power cut may bring back a shortened file
    open_files.drop_queue.drop_pending(); // the file's own map may be among them
    let mut len = total.next_multiple_of(unit);
    let wait = || (0..TURNS_PER_STEP).map(|_| pacer.wait_for_turn()).max().flatten();
    while let Some(shorter) = wait().and_then(|piece| len.checked_sub(piece.next_multiple_of(unit)))
        && file.try_shorten_deleted(shorter)
    {
        crate::sync::count_rare_path("a deleted file is shortened", || true);
        len = shorter;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::simulation::{Cut, SimulatedDisk, Survival};

    const LEN: u64 = 5000;

    /// Returns the lengths that a power cut during a paced removal can leave of a file of `len` bytes.
    fn lengths_after_power_cuts(len: u64, unit: Option<u64>, skipped_sync: Option<SyncPoint>) -> BTreeSet<Option<u64>> {
        let (dir, disk, open_files) = (tempfile::tempdir().unwrap(), SimulatedDisk::new(), OpenFiles::new(1, 1));
        let (data, path) = (dir.path().join("data"), dir.path().join("data/file"));
        std::fs::create_dir(&data).unwrap();
        std::fs::write(&path, vec![7; len as usize]).unwrap();
        skipped_sync.inspect(|point| disk.switch_off(*point));
        disk.shrink_background_sizes();
        open_files.pacer.adapt_to(&disk);
        open_files.pacer.on_commit_ended(0);
        match unit {
            Some(unit) => remove_in_steps(&disk, &open_files, &path, unit).unwrap(),
            None => remove_file_paced(&disk, &open_files, &path).unwrap(),
        }
        let length_after = |at: usize| {
            let after = dir.path().join(at.to_string());
            disk.cut(&Cut { at, survival: Survival::Content, seed: 0 }).write(&data, &after).unwrap();
            after.join("file").metadata().ok().map(|found| found.len())
        };
        (0..=disk.operations()).map(length_after).collect()
    }

    #[test]
    fn power_cut_leaves_a_whole_file_or_none() {
        assert_eq!(lengths_after_power_cuts(LEN, None, None), [None, Some(LEN)].into());
        let lengths = lengths_after_power_cuts(LEN, None, Some(SyncPoint::RemovedSegment));
        assert!(lengths.len() > 2, "the file should shrink in steps");
    }

    /// The units have the proportions of the huge pages that belong to pages of 4, 16 and 64 KiB.
    #[test]
    fn steps_end_between_folios_of_any_size() {
        for unit in [1 << 10, 16 << 10, 256 << 10] {
            let len = 4 * unit + 1;
            let lengths = lengths_after_power_cuts(len, Some(unit), Some(SyncPoint::RemovedSegment));
            let shortened = Vec::from_iter(lengths.into_iter().flatten().filter(|left| (1..len).contains(left)));
            assert!(!shortened.is_empty() && shortened.iter().all(|left| left % unit == 0), "{unit}: {shortened:?}");
        }
    }

    /// A socket keeps references to the cached pages that `sendfile` has queued, and no lease sees those.
    #[test]
    #[cfg(target_os = "linux")]
    fn bytes_that_wait_in_a_socket_stay_intact() {
        use std::io::Read;

        const STEP_BYTES: u64 = 2 << 20;

        let (dir, open_files) = (tempfile::tempdir().unwrap(), OpenFiles::new(1, 1));
        let (path, len) = (dir.path().join("file"), 3 * STEP_BYTES + 1000);
        std::fs::write(&path, vec![7; len as usize]).unwrap();
        let (file, (sender, mut receiver)) =
            (std::fs::File::open(&path).unwrap(), std::os::unix::net::UnixStream::pair().unwrap());
        for mut position in (0..len).step_by(STEP_BYTES as usize / 2) {
            rustix::fs::sendfile(&sender, &file, Some(&mut position), 2000).unwrap();
        }
        drop((file, sender));
        open_files.pacer.on_commit_ended(0);
        remove_file_paced(&crate::sys::RealDisk::default(), &open_files, &path).unwrap();
        let mut received = Vec::new();
        receiver.read_to_end(&mut received).unwrap();
        assert!(received == [7; 13_000]);
    }
}
