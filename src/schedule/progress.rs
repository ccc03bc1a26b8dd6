//! The wheel's progress in sending the records of one hour.

use super::slot::Hour;
use crate::collections::SharedSort;
use crate::types::{Offset, Timestamp, TopicPartition};

/// An offset commit in the schedule's group: the partition, the offset and the metadata.
pub(super) type ProgressCommit = (TopicPartition, Offset, String);

/// The due time and offset of an entry, which determine the order in which an hour's entries are sent.
pub(super) type DueTimeAndOffset = (Timestamp, Offset);

/// Which scheduled records of one hour the timing wheel has already sent.
///
/// Records are normally sent in order of due time. A record that is added after the wheel has already passed its due
/// time is *late*. Late records are sent in offset order, unless the clock was set back and some of them are not due yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WheelProgress {
    pub(super) hour: Hour,
    /// Records that sort below this due time and offset have been sent, provided that their offset is below
    /// `late_entries_start_offset`.
    pub(super) sent_below_key: DueTimeAndOffset,
    pub(super) late_entries_start_offset: Offset,
    /// All scheduled records below this offset were either sent or moved to another partition of the schedule topic.
    pub(super) sent_or_moved_below_offset: Offset,
    /// The late records that have overtaken one that was not due. Each pair covers those that were due by its time, and are below
    /// its offset. Each further step back of the clock needs another pair; without a free one, a restart sends records again.
    pub(super) overtaking: [Option<DueTimeAndOffset>; 4],
    /// The hour up to which the wheel may have advanced since this was committed. The slots up to there can hold entries that are
    /// due earlier, so the wheel must get there even if the clock has been set back.
    pub(super) heading_for: Option<Hour>,
}

impl WheelProgress {
    /// Returns the progress of an hour in which nothing has been sent.
    pub(super) fn at_start_of_hour(hour: Hour) -> Self {
        WheelProgress { hour, sent_below_key: (Timestamp::MIN, 0), ..WheelProgress::default() }
    }

    /// Returns the progress of a slot whose entries below `offset` were all sent or moved.
    pub(super) fn processed_below(offset: Offset) -> Self {
        WheelProgress { sent_or_moved_below_offset: offset, ..WheelProgress::at_start_of_hour(0) }
    }

    /// Returns this progress without the offsets from `log_end` on, which new entries get after a truncation.
    pub(super) fn clamped_to(self, log_end: Offset) -> Self {
        WheelProgress {
            late_entries_start_offset: self.late_entries_start_offset.min(log_end),
            sent_or_moved_below_offset: self.sent_or_moved_below_offset.min(log_end),
            overtaking: self.overtaking.map(|pair| pair.map(|(time, end)| (time, end.min(log_end)))),
            ..self
        }
    }

    /// Returns whether the scheduled record with this due time and offset was already sent, or moved to another
    /// partition of the schedule topic.
    pub(super) fn is_sent_or_moved(&self, key: DueTimeAndOffset) -> bool {
        let (time, offset) = key;
        let has_overtaken = || self.overtaking.iter().flatten().any(|(due_by, end)| time <= *due_by && offset < *end);
        offset < self.sent_or_moved_below_offset
            || key < self.sent_below_key && (offset < self.late_entries_start_offset || has_overtaken())
    }

    /// Records that all late records below the offset `end` that are due at `now` have been sent.
    pub(super) fn cover_late_entries(&mut self, now: Timestamp, end: Offset) {
        for pair in &mut self.overtaking {
            pair.take_if(|(time, offset)| *time <= now && *offset <= end || *offset <= self.late_entries_start_offset);
        }
        self.overtaking.shared_sort_by_key(Option::is_none);
        if let Some(free) = self.overtaking.iter_mut().find(|pair| pair.is_none()) {
            *free = (self.late_entries_start_offset < end).then_some((now, end));
        }
    }

    /// Formats the progress as the metadata string of an offset commit. The field `late_entries_start_offset` is not included, because it is
    /// stored as the committed offset itself.
    pub(super) fn to_commit_metadata(self) -> String {
        let WheelProgress { hour, sent_below_key: (time, offset), sent_or_moved_below_offset, .. } = self;
        let overtaking: String =
            self.overtaking.iter().flatten().map(|(time, end)| format!(" late={time} end={end}")).collect();
        let heading = self.heading_for.map(|hour| format!(" next={hour}")).unwrap_or_default();
        format!("hour={hour} time={time} offset={offset} moved={sent_or_moved_below_offset}{overtaking}{heading}")
    }

    pub(super) fn from_commit_metadata(text: &str, late_entries_start_offset: Offset) -> Option<Self> {
        let mut parts = text.split(' ');
        let mut number = |name| parts.next()?.strip_prefix(name)?.strip_prefix('=')?.parse().ok();
        let hour = number("hour")?;
        Some(WheelProgress {
            hour,
            sent_below_key: (number("time")?, number("offset")?),
            late_entries_start_offset,
            sent_or_moved_below_offset: number("moved")?,
            overtaking: std::array::from_fn(|_| number("late").zip(number("end"))),
            heading_for: text.split_once(" next=").and_then(|(_, hour)| hour.parse().ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_through_commit_metadata() {
        let initial = WheelProgress::at_start_of_hour(485_000);
        for progress in [
            initial,
            WheelProgress {
                sent_below_key: (1_746_000_000_000, 17),
                late_entries_start_offset: 23,
                sent_or_moved_below_offset: 5,
                overtaking: [Some((9, 30)), Some((7, 40)), None, None],
                heading_for: Some(485_072),
                ..initial
            },
        ] {
            assert_eq!(
                WheelProgress::from_commit_metadata(&progress.to_commit_metadata(), progress.late_entries_start_offset),
                Some(progress)
            );
        }
        for text in ["", "hour=1", "hour=1 time=2 offset=3", "hour=1 time=2 offset=x moved=4", "a note of mine"] {
            assert_eq!(WheelProgress::from_commit_metadata(text, 0), None, "{text}");
        }
    }

    #[test]
    fn records_scheduled_in_the_past_are_not_mistaken_for_sent() {
        let progress = WheelProgress {
            sent_below_key: (100, 7),
            late_entries_start_offset: 20,
            sent_or_moved_below_offset: 3,
            ..WheelProgress::at_start_of_hour(0)
        };
        assert!(
            progress.is_sent_or_moved((100, 6))
                && progress.is_sent_or_moved((99, 19))
                && progress.is_sent_or_moved((500, 2))
        );
        assert!(
            !progress.is_sent_or_moved((100, 7))
                && !progress.is_sent_or_moved((101, 5))
                && !progress.is_sent_or_moved((99, 20))
        );
    }
}
