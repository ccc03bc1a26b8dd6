//! Dead records whose letters are not written yet, because a full store may have refused them.

use std::ops::Range;

use super::writer::HEADER_PREFIX;
use crate::record::Record;
use crate::share::groups::ShareGroups;
use crate::share::partition::SharePartition;
use crate::sync::Arc;
use crate::types::Offset;

/// The records that were waiting for their letters in one topic at one moment, as sorted ranges for each share-partition.
pub(super) struct WaitingLetters(Vec<(Arc<SharePartition>, Vec<Range<Offset>>)>);

impl WaitingLetters {
    pub(super) fn of(groups: &ShareGroups, topic: &str) -> Self {
        let waiting = groups.all_partitions().into_iter().filter_map(|share| {
            let offsets = share.offsets_waiting_for_letters_in(topic);
            (!offsets.is_empty()).then_some((share, offsets))
        });
        WaitingLetters(waiting.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `letter` is that of one of these records.
    pub(super) fn contains(&self, letter: &Record<'_>) -> bool {
        let header = |name: &str| {
            let name = format!("{HEADER_PREFIX}errors.{name}");
            str::from_utf8(letter.headers().find(|header| header.key() == name)?.value()?).ok()
        };
        let Some(offset) = header("offset").and_then(|offset| offset.parse::<Offset>().ok()) else { return false };
        let (group, topic, number) = (header("group"), header("topic"), header("partition"));
        self.0.iter().any(|(share, offsets)| {
            (group, topic) == (Some(&*share.group.name), Some(share.name().topic()))
                && number.and_then(|number| number.parse().ok()) == Some(share.name().partition())
                && offsets
                    .get(offsets.partition_point(|range| range.end <= offset))
                    .is_some_and(|it| it.start <= offset)
        })
    }

    /// Writes as many of the letters as fit. Returns whether some still wait for room. The timer reports and retries any other failure.
    pub(super) fn write(&self) -> bool {
        let mut has_unwritten = false;
        for (share, offsets) in &self.0 {
            let end = offsets.last().map_or(0, |last| last.end);
            has_unwritten |= matches!(share.write_waiting_letters(end), Ok(false));
        }
        has_unwritten
    }
}
