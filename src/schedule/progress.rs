//! The wheel's progress in sending the records of one hour.

use super::slot::Hour;
use crate::types::{Offset, Timestamp};

/// The due time and offset of an entry, which determine the order in which an hour's entries are sent.
pub(super) type EntryKey = (Timestamp, Offset);

/// The wheel's progress within one hour. Entries that were added in time are sent in order of due time. Entries that
/// were added after the wheel had passed their due time are sent in offset order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WheelProgress {
    pub(super) hour: Hour,
    /// The due time and offset up to which records were sent. It applies only to records stored below offset `late`.
    pub(super) sent: EntryKey,
    pub(super) late: Offset,
    /// All scheduled records below this offset were either sent or moved to another partition of the schedule topic.
    pub(super) moved: Offset,
}

impl WheelProgress {
    /// Returns the progress of an hour in which nothing has been sent.
    pub(super) fn start_of(hour: Hour) -> Self {
        WheelProgress { hour, sent: (Timestamp::MIN, 0), late: 0, moved: 0 }
    }

    /// Returns whether the scheduled record with this due time and offset was already sent, or moved to another
    /// partition of the schedule topic.
    pub(super) fn covers(&self, key: EntryKey) -> bool {
        let (_, offset) = key;
        offset < self.moved || (offset < self.late && key < self.sent)
    }

    /// Formats the progress as the metadata string of an offset commit. The field `late` is not included, because it is
    /// stored as the committed offset itself.
    pub(super) fn to_text(self) -> String {
        let WheelProgress { hour, sent: (time, offset), moved, .. } = self;
        format!("hour={hour} time={time} offset={offset} moved={moved}")
    }

    pub(super) fn from_text(text: &str, late: Offset) -> Option<Self> {
        let mut parts = text.split(' ');
        let mut number = |name| parts.next()?.strip_prefix(name)?.strip_prefix('=')?.parse().ok();
        let hour = number("hour")?;
        Some(WheelProgress { hour, sent: (number("time")?, number("offset")?), late, moved: number("moved")? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_through_commit_metadata() {
        let initial = WheelProgress::start_of(485_000);
        for progress in [initial, WheelProgress { sent: (1_746_000_000_000, 17), late: 23, moved: 5, ..initial }] {
            assert_eq!(WheelProgress::from_text(&progress.to_text(), progress.late), Some(progress));
        }
        for text in ["", "hour=1", "hour=1 time=2 offset=3", "hour=1 time=2 offset=x moved=4", "a note of mine"] {
            assert_eq!(WheelProgress::from_text(text, 0), None, "{text}");
        }
    }

    #[test]
    fn entries_added_after_their_due_time_passed_do_not_count_as_sent() {
        let progress = WheelProgress { sent: (100, 7), late: 20, moved: 3, ..WheelProgress::start_of(0) };
        assert!(progress.covers((100, 6)) && progress.covers((99, 19)) && progress.covers((500, 2)));
        assert!(!progress.covers((100, 7)) && !progress.covers((101, 5)) && !progress.covers((99, 20)));
    }
}
