//! The file `thalweg-compaction`, with which a later process continues the compaction of a log.
//!
//! ```text
//! cleaner-offset=4000
//! leader-epoch=0
//! compacted-ms=1766508600000
//! tombstones-expire-ms=1766595000000
//! cleaned-below=2000
//! scanned-below=9000
//! crc32=b1e3e9f2
//! ```
//!
//! The file only saves work, so it is never synced, and a backup omits it. It is ignored unless its first two entries match the log.
//! The cleaner offset changes with each completed run, also of a release that does not know the file, and the leader epoch with each
//! truncation. The entries `cleaned-below` and `scanned-below` exist only while a run is unfinished.

use crate::entries::{COMPACTION_PROGRESS_FILE, ChecksummedText};
use crate::log::log::Log;
use crate::sys::{read_start, write_redundant_copy};
use crate::types::{Offset, Timestamp};

const FILE_BYTES_MAX: u64 = 1024;

/// What compaction knows of a log besides its cleaner offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CompactionProgress {
    /// When new records were last compacted.
    pub(super) compacted_at: Timestamp,
    /// The earliest time at which a tombstone in the compacted part may be removed. During a run, it covers the part that the run
    /// has cleaned.
    pub(super) tombstones_expire_at: Timestamp,
    pub(super) unfinished_run: Option<UnfinishedRun>,
}

/// A run that has durably removed all records below `cleaned_below` which a record below `scanned_below` supersedes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnfinishedRun {
    pub(super) cleaned_below: Offset,
    pub(super) scanned_below: Offset,
}

impl CompactionProgress {
    /// Returns the progress of `log`. The first call reads the file.
    pub(super) fn of(log: &Log, now: Timestamp) -> Self {
        *log.cleaner_state.progress().get_or_insert_with(|| {
            let path = log.context.dir.join(COMPACTION_PROGRESS_FILE);
            let bytes = read_start(&*log.context.disk, &path, FILE_BYTES_MAX).unwrap_or_default();
            Self::from_text(&String::from_utf8_lossy(&bytes), &identity_lines(log)).unwrap_or_else(|| {
                // Only a run can find the tombstones of earlier runs.
                let is_new = log.cleaner_state.first_dirty_offset() == 0;
                let tombstones_expire_at = if is_new { Timestamp::MAX } else { Timestamp::MIN };
                CompactionProgress { compacted_at: now, tombstones_expire_at, unfinished_run: None }
            })
        })
    }

    /// Makes this the progress of `log`. The caller must hold the cleaning lock.
    pub(super) fn store(self, log: &Log) {
        *log.cleaner_state.progress() = Some(self);
        let (path, text) = (log.context.dir.join(COMPACTION_PROGRESS_FILE), self.to_text(&identity_lines(log)));
        let _ = write_redundant_copy(&*log.context.disk, &path, text.as_bytes()); // the next process repeats some work
    }

    fn to_text(self, identity: &str) -> String {
        let CompactionProgress { compacted_at, tombstones_expire_at, unfinished_run } = self;
        let mut text = format!("{identity}compacted-ms={compacted_at}\ntombstones-expire-ms={tombstones_expire_at}\n");
        if let Some(UnfinishedRun { cleaned_below, scanned_below }) = unfinished_run {
            text += &format!("cleaned-below={cleaned_below}\nscanned-below={scanned_below}\n");
        }
        ChecksummedText::Overwritten.encode(&text)
    }

    fn from_text(text: &str, identity: &str) -> Option<Self> {
        let body = ChecksummedText::Overwritten.decode(text).ok()?.strip_prefix(identity)?;
        let value = |key| ChecksummedText::Overwritten.value(body, key)?.parse().ok();
        let run = value("cleaned-below").zip(value("scanned-below"));
        Some(CompactionProgress {
            compacted_at: value("compacted-ms")?,
            tombstones_expire_at: value("tombstones-expire-ms")?,
            unfinished_run: run.map(|(cleaned_below, scanned_below)| UnfinishedRun { cleaned_below, scanned_below }),
        })
    }
}

fn identity_lines(log: &Log) -> String {
    format!("cleaner-offset={}\nleader-epoch={}\n", log.cleaner_state.first_dirty_offset(), log.leader_epochs.latest())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_ignored_if_it_is_damaged_or_of_another_state_of_the_log() {
        let unfinished_run = Some(UnfinishedRun { cleaned_below: 20, scanned_below: 90 });
        let progress = CompactionProgress { compacted_at: 5, tombstones_expire_at: Timestamp::MAX, unfinished_run };
        let identity = "cleaner-offset=40\nleader-epoch=1\n";
        let text = progress.to_text(identity);
        assert_eq!(CompactionProgress::from_text(&text, identity), Some(progress));
        assert_eq!(CompactionProgress::from_text(&text, "cleaner-offset=40\nleader-epoch=10\n"), None);
        for len in 0..text.len() - 1 {
            assert_eq!(CompactionProgress::from_text(&text[..len], identity), None);
            let changed = format!("{}~{}", &text[..len], &text[len + 1..]);
            assert_eq!(CompactionProgress::from_text(&changed, identity), None);
        }
    }
}
