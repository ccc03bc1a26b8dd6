//! The leader epochs of a partition: Kafka's file `leader-epoch-checkpoint`.
//!
//! Every batch carries the leader epoch in which it was appended. thalweg has a single writer, so the epoch changes
//! only when recovery truncates records that may have been acknowledged, or whole segments. The new epoch lets a
//! reader that saw those records detect that their offsets have been reused.

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use crate::entries::LEADER_EPOCH_FILE;
use crate::sys::{Disk, SyncPoint, if_exists, read_up_to, write_atomically};
use crate::types::Offset;

/// Maximum number of bytes that are read from the leader epoch file. It is enough for hundreds of thousands of epochs.
const FILE_BYTES_MAX: u64 = 1 << 24;

/// The leader epochs and the first offset of each. Both strictly increase, as in Kafka's `LeaderEpochCheckpointFile`.
///
/// ```text
/// 0
/// 2
/// 0 0
/// 1 4711
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaderEpochs {
    entries: Vec<(i32, Offset)>,
}

/// The description of the problem with an empty leader epoch file. Kafka leaves the file empty until the first epoch
/// starts.
pub(super) const EMPTY_FILE_MESSAGE: &str = "it is empty";

impl LeaderEpochs {
    /// Reads the leader epoch file in `dir`. If the file is missing or invalid, returns an empty list of epochs instead
    /// of failing, because the records are readable without it. The second value describes why the file is invalid, if
    /// it is.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<(Self, Option<String>)> {
        let Some(content) = if_exists(read_up_to(disk, &path(dir), FILE_BYTES_MAX))? else {
            return Ok((LeaderEpochs::default(), None));
        };
        Ok(match LeaderEpochs::from_text(&String::from_utf8_lossy(&content)) {
            Ok(epochs) => (epochs, None),
            Err(problem) => (LeaderEpochs::default(), Some(problem)),
        })
    }

    /// Writes the file atomically. It is durable on return.
    pub(crate) fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let points = [SyncPoint::LeaderEpochs, SyncPoint::LeaderEpochsName];
        write_atomically(disk, &path(dir), self.to_text().as_bytes(), points)
    }

    /// Parses the content of the file, or describes why it is invalid.
    pub(crate) fn from_text(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err(EMPTY_FILE_MESSAGE.to_owned());
        }
        let mut lines = text.lines();
        if lines.next() != Some("0") {
            return Err("the leader epoch file does not start with format version 0".to_owned());
        }
        let count: usize = lines
            .next()
            .and_then(|line| line.parse().ok())
            .ok_or("the leader epoch file lacks the line with the number of entries")?;
        let mut entries: Vec<(i32, Offset)> = Vec::new();
        for line in lines {
            let entry =
                line.split_once(' ').and_then(|(epoch, offset)| Some((epoch.parse().ok()?, offset.parse().ok()?)));
            let (epoch, offset) = entry
                .ok_or_else(|| format!("\"{}\" is not an epoch entry", crate::error::shorten(line).escape_default()))?;
            if epoch < 0 || offset < 0 || entries.last().is_some_and(|last| epoch <= last.0 || offset <= last.1) {
                return Err(format!(
                    "the entry for leader epoch {epoch} at offset {offset} is invalid: both numbers must be \
                     non-negative and larger than in the previous entry"
                ));
            }
            entries.push((epoch, offset));
        }
        if entries.len() != count {
            return Err(format!("the leader epoch file has {} entries but declares {count}", entries.len()));
        }
        Ok(LeaderEpochs { entries })
    }

    /// Returns the content of the file.
    pub(crate) fn to_text(&self) -> String {
        let mut text = format!("0\n{}\n", self.entries.len());
        for (epoch, offset) in &self.entries {
            let _ = writeln!(text, "{epoch} {offset}"); // writing to a `String` cannot fail
        }
        text
    }

    /// Creates a history with the single `epoch`, which starts at offset `start`.
    pub(crate) fn starting_at(epoch: i32, start: Offset) -> Self {
        LeaderEpochs { entries: vec![(epoch, start)] }
    }

    /// Returns the latest epoch, which new batches get.
    pub(crate) fn latest(&self) -> i32 {
        self.entries.last().map_or(0, |(epoch, _)| *epoch)
    }

    /// Returns the epoch of the record at `offset`, if it is known.
    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<i32> {
        self.entries.iter().rev().find(|(_, start)| *start <= offset).map(|(epoch, _)| *epoch)
    }

    /// Returns the largest leader epoch that is at most `epoch`, and the offset at which that epoch ends. Returns
    /// `None` if `epoch` is larger than all epochs of the log. A consumer whose position in that epoch is beyond the
    /// returned offset has read records that were later truncated.
    ///
    /// Follows KIP-320 and Kafka's `LeaderEpochFileCache.endOffsetFor`.
    pub(crate) fn end_offset_for_epoch(&self, epoch: i32, log_end: Offset) -> Option<(i32, Offset)> {
        if self.latest() < epoch {
            return None;
        }
        let later = self.entries.partition_point(|(known, _)| *known <= epoch);
        let known = self.entries[..later].last().map_or(epoch, |(known, _)| *known);
        Some((known, self.entries.get(later).map_or(log_end, |(_, start)| *start)))
    }

    /// Returns the leader epochs that result from truncating the log to `log_end`. Epochs that start at or after
    /// `log_end` are dropped. A new epoch, with a higher number than all earlier ones, starts at `log_end`.
    pub(crate) fn after_truncation(&self, log_end: Offset) -> Self {
        let mut entries = self.entries.clone();
        if entries.is_empty() {
            entries.push((0, 0));
        }
        entries.retain(|(_, start)| *start < log_end);
        let next = self.latest().saturating_add(1);
        if entries.last().is_none_or(|(latest, _)| *latest < next) {
            entries.push((next, log_end)); // skipped once the epoch has reached `i32::MAX`
        }
        LeaderEpochs { entries }
    }

    /// Returns whether the latest epoch was started by a truncation to `offset`, rather than by the creation of the
    /// log.
    pub(crate) fn was_truncated_at(&self, offset: Offset) -> bool {
        self.entries.last().is_some_and(|(epoch, start)| *epoch > 0 && *start == offset)
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join(LEADER_EPOCH_FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_epoch_file_gives_leader_epoch_of_each_offset() {
        let epochs = LeaderEpochs::from_text("0\n2\n0 0\n3 100\n").unwrap();
        assert_eq!(epochs.to_text(), "0\n2\n0 0\n3 100\n");
        assert_eq!([0, 99, 100, 500].map(|offset| epochs.epoch_at(offset)), [Some(0), Some(0), Some(3), Some(3)]);
        assert_eq!(LeaderEpochs::default().epoch_at(1), None);
    }

    #[test]
    fn log_truncation_starts_higher_leader_epoch() {
        let epochs = LeaderEpochs::from_text("0\n2\n0 0\n3 100\n").unwrap();
        assert_eq!(epochs.after_truncation(150).to_text(), "0\n3\n0 0\n3 100\n4 150\n");
        assert_eq!(epochs.after_truncation(100).to_text(), "0\n2\n0 0\n4 100\n");
        assert_eq!(epochs.after_truncation(0).to_text(), "0\n1\n4 0\n");
        assert_eq!(LeaderEpochs::default().after_truncation(7).to_text(), "0\n2\n0 0\n1 7\n");
    }

    #[test]
    fn epoch_ends_at_start_of_next_epoch() {
        let epochs = LeaderEpochs::from_text("0\n3\n1 0\n3 100\n4 150\n").unwrap();
        let ends = [0, 1, 2, 3, 4, 5].map(|epoch| epochs.end_offset_for_epoch(epoch, 170));
        assert_eq!(ends, [Some((0, 0)), Some((1, 100)), Some((1, 100)), Some((3, 150)), Some((4, 170)), None]);
        assert_eq!(LeaderEpochs::starting_at(0, 0).end_offset_for_epoch(0, 7), Some((0, 7)));
    }

    #[test]
    fn epoch_saturates_at_i32_max() {
        let epochs = LeaderEpochs::from_text("0\n2\n0 0\n2147483647 100\n").unwrap();
        for log_end in [150, 100, 50, 0] {
            let raised = epochs.after_truncation(log_end);
            assert_eq!(LeaderEpochs::from_text(&raised.to_text()).as_ref(), Ok(&raised), "{log_end}");
            assert_eq!(raised.latest(), i32::MAX);
        }
    }

    #[test]
    fn only_truncation_marks_leader_epoch_as_truncated() {
        let epochs = LeaderEpochs::from_text("0\n1\n0 0\n").unwrap();
        assert!(!epochs.was_truncated_at(0) && !LeaderEpochs::default().was_truncated_at(0));
        for log_end in [0, 7] {
            let raised = epochs.after_truncation(log_end);
            assert!(raised.was_truncated_at(log_end) && !raised.was_truncated_at(log_end + 1), "{log_end}");
        }
    }

    #[test]
    fn malformed_epoch_files_are_rejected_like_in_kafka() {
        for text in [
            "",
            "1\n0\n",
            "0\n",
            "0\n1\n",
            "0\n0\n0 0\n",
            "0\n1\n0\n",
            "0\n2\n0 0\n0 5\n",
            "0\n2\n0 5\n1 5\n",
            "0\n1\n-1 0\n",
        ] {
            LeaderEpochs::from_text(text).unwrap_err();
        }
    }
}
