//! The unfinished records of one partition, as the metadata of a commit stores them.
//!
//! ```text
//! thalweg1 9f3c07d1-0 100 5240 0a1 4940c32:1:0 0w167
//! ```
//!
//! After the version come the partition, the committed offset, and the offset from which on all records are untouched. Each further
//! word is a run of unfinished records: the number of finished offsets before it, its [`Stage`], its length, and its [`Crashes`] if
//! there were any. The size thus depends on the number of unfinished records, and not on how many have finished behind a slow one.
//!
//! Two optional words follow. `@1:00ff00ff` is the last record that was read: its distance below the untouched records, and its
//! checksum. `<90` says that a share group may still have jobs below offset 90.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use super::state::push_range;
use super::topics::PartitionId;
use super::transport::Commit;
use crate::record::RecordFingerprint;
use crate::share::attempts::DeliveryCount;
use crate::types::Offset;

const VERSION: &str = "thalweg1";

/// The largest number of marks. Their text fits Kafka's default `offset.metadata.max.bytes` of 4096.
pub(super) const MARKS_MAX: usize = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Stage {
    #[default]
    Waiting = b'w',
    /// The job is running, and a crash uses an attempt.
    Running = b'a',
    /// The job is running, but a crash could have another cause.
    RunningExempt = b'c',
    /// The job runs in a member that has given up the partition.
    Elsewhere = b'e',
}

impl Stage {
    pub(super) fn running(crash_uses_attempt: bool) -> Self {
        if crash_uses_attempt { Stage::Running } else { Stage::RunningExempt }
    }
}

/// The letters of the stages. Only release `e2b94075` writes the last two, and it did not know whether other queues were busy.
const STAGES: [(char, Stage); 6] = [
    ('w', Stage::Waiting),
    ('a', Stage::Running),
    ('c', Stage::RunningExempt),
    ('e', Stage::Elsewhere),
    ('s', Stage::RunningExempt),
    ('x', Stage::Waiting),
];

/// The deliveries of a record whose member has disappeared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Crashes {
    pub(super) all: i16,
    /// Those that have used an attempt.
    pub(super) attributed: i16,
}

impl Crashes {
    /// Returns all deliveries of a job whose record says that it has had the `earlier` ones.
    pub(super) fn added_to(self, earlier: Option<DeliveryCount>) -> Option<DeliveryCount> {
        let DeliveryCount { total, exempt } = earlier.or((0 < self.all).then(DeliveryCount::default))?;
        let exempt = exempt.saturating_add((self.all - self.attributed).max(0));
        Some(DeliveryCount { total: total.saturating_add(self.all), exempt })
    }
}

/// The state of an unfinished record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) stage: Stage,
    pub(super) crashes: Crashes,
}

impl Mark {
    pub(super) fn is_waiting(self) -> bool {
        self.stage == Stage::Waiting
    }

    /// Returns the mark after the job's member has disappeared while the job was at `stage`.
    pub(super) fn after_crash(self, stage: Stage) -> Self {
        let attributed = self.crashes.attributed.saturating_add((stage == Stage::Running).into());
        Mark { stage: Stage::Waiting, crashes: Crashes { all: self.crashes.all.saturating_add(1), attributed } }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// All records from this offset on are unfinished.
    untouched_from: Offset,
    /// The unfinished records below it.
    marks: BTreeMap<Offset, Mark>,
    /// The highest record that was read. While the log has it, the earlier offsets are those of the same records too.
    pub(super) last_read: Option<RecordFingerprint>,
    /// The offset below which jobs belong to an incomplete [upgrade](super::upgrade), or 0. It outlasts a deleted state topic.
    pub(super) upgrade_end: Offset,
}

impl Progress {
    pub(super) fn starting_at(offset: Offset) -> Self {
        Progress { untouched_from: offset, marks: BTreeMap::new(), last_read: None, upgrade_end: 0 }
    }

    pub(super) fn untouched_from(&self) -> Offset {
        self.untouched_from
    }

    pub(super) fn marks(&self) -> &BTreeMap<Offset, Mark> {
        &self.marks
    }

    pub(super) fn mark_mut(&mut self, offset: Offset) -> Option<&mut Mark> {
        self.marks.get_mut(&offset)
    }

    /// Returns the first unfinished offset at or after `from`.
    pub(super) fn next_unfinished(&self, from: Offset) -> Offset {
        self.marks.range(from..).next().map_or(self.untouched_from.max(from), |(offset, _)| *offset)
    }

    /// Returns the unfinished offsets within `offsets` as ranges, without the marked ones that `is_excluded` selects.
    pub(super) fn unfinished_in(
        &self,
        offsets: Range<Offset>,
        is_excluded: &dyn Fn(Offset) -> bool,
    ) -> Vec<Range<Offset>> {
        let mut ranges = Vec::new();
        for (&offset, _) in self.marks.range(offsets.start..offsets.end.max(offsets.start)) {
            if !is_excluded(offset) {
                push_range(&mut ranges, offset..offset + 1);
            }
        }
        let untouched = self.untouched_from.max(offsets.start)..offsets.end;
        if !untouched.is_empty() {
            push_range(&mut ranges, untouched);
        }
        ranges
    }

    /// Notes that the offsets `from..to` have no job, because they were deleted or aborted, or are transaction markers.
    pub(super) fn skip(&mut self, from: Offset, to: Offset) {
        if from < to {
            self.marks.retain(|offset, _| !(from..to).contains(offset));
            self.untouched_from = self.untouched_from.max(to);
        }
    }

    /// Notes that the next record was read, and returns whether it is unfinished.
    pub(super) fn on_read(&mut self, offset: Offset) -> bool {
        if self.untouched_from == offset {
            self.marks.insert(offset, Mark::default());
            self.untouched_from = offset.saturating_add(1);
        }
        self.marks.contains_key(&offset)
    }

    pub(super) fn truncate(&mut self, end: Offset) {
        self.marks.split_off(&end);
        self.last_read.take_if(|last| end <= last.offset);
        self.untouched_from = self.untouched_from.min(end);
    }

    /// Finishes a record. Returns false if it has no mark.
    pub(super) fn finish(&mut self, offset: Offset) -> bool {
        self.marks.remove(&offset).is_some()
    }

    pub(super) fn encode(&self, partition: PartitionId) -> Commit {
        let first = self.next_unfinished(0);
        let mut text = format!("{VERSION} {partition} {first} {}", self.untouched_from);
        let (mut marks, mut end) = (self.marks.iter().peekable(), first);
        while let Some((&start, mark)) = marks.next() {
            let mut len = 1;
            while marks.next_if(|(offset, other)| **offset == start + len && *other == mark).is_some() {
                len += 1;
            }
            // Writing to a `String` cannot fail.
            let _ = write!(text, " {}{}{len}", start - end, char::from(mark.stage as u8));
            if 0 < mark.crashes.all {
                let _ = write!(text, ":{}:{}", mark.crashes.all, mark.crashes.attributed);
            }
            end = start + len;
        }
        if let Some(RecordFingerprint { offset, crc }) = self.last_read {
            let _ = write!(text, " @{}:{crc:08x}", self.untouched_from - offset);
        }
        if 0 < self.upgrade_end {
            let _ = write!(text, " <{}", self.upgrade_end);
        }
        (first, text)
    }

    /// Returns `None` if the text is malformed, or has another version.
    pub(super) fn decode(text: &str) -> Option<(PartitionId, Self)> {
        let natural = |text: &str| text.parse::<Offset>().ok().filter(|number| 0 <= *number);
        let mut words = text.strip_prefix(VERSION)?.strip_prefix(' ')?.split(' ');
        let (partition, first) = (PartitionId::parse(words.next()?)?, natural(words.next()?)?);
        let (mut progress, mut end) = (Progress::starting_at(natural(words.next()?)?), first);
        for word in words {
            if let Some((distance, crc)) = word.strip_prefix('@').and_then(|rest| rest.split_once(':')) {
                let distance = natural(distance).filter(|distance| (1..=progress.untouched_from).contains(distance))?;
                let (offset, crc) = (progress.untouched_from - distance, u32::from_str_radix(crc, 16).ok()?);
                progress.last_read = Some(RecordFingerprint { offset, crc });
                continue;
            }
            if let Some(offset) = word.strip_prefix('<') {
                progress.upgrade_end = natural(offset)?;
                continue;
            }
            let split_at = |(letter, stage): (char, Stage)| Some((stage, word.split_once(letter)?));
            let (stage, (gap, rest)) = STAGES.into_iter().find_map(split_at)?;
            let numbers: Option<Vec<i16>> = rest.split(':').map(|text| natural(text)?.try_into().ok()).collect();
            let (len, crashes) = match numbers?[..] {
                [len] => (len, Crashes::default()),
                [len, all, attributed] => (len, Crashes { all, attributed }),
                _ => return None,
            };
            let start = end.checked_add(natural(gap)?)?;
            end = start.checked_add(len.into())?;
            progress.marks.extend((start..end).map(|offset| (offset, Mark { stage, crashes })));
            if MARKS_MAX < progress.marks.len() {
                return None;
            }
        }
        (end <= progress.untouched_from && progress.next_unfinished(0) == first).then_some((partition, progress))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const PARTITION: PartitionId = PartitionId { tag: u64::MAX, number: 9999 };

    #[test]
    fn stored_format_is_stable() {
        let text = "thalweg1 9f3c07d1-0 100 5240 0a1 4940c32:1:0 0w167 @1:00ff00ff <90";
        let (partition, progress) = Progress::decode(text).unwrap();
        assert_eq!(
            (progress.last_read, progress.upgrade_end),
            (Some(RecordFingerprint { offset: 5239, crc: 0x00ff_00ff }), 90)
        );
        assert_eq!([0, 101, 5240].map(|from| progress.next_unfinished(from)), [100, 5041, 5240]);
        assert_eq!(
            progress.marks[&5072],
            Mark { stage: Stage::RunningExempt, crashes: Crashes { all: 1, attributed: 0 } }
        );
        assert_eq!(progress.encode(partition), (100, text.to_owned()));
    }

    #[test]
    fn malformed_metadata_is_refused() {
        for rest in [
            "0 5",
            "0 1 0w2",
            "0 999 0w201",
            "0 9 0q1",
            "0 9 0w1:1",
            "-1 -1",
            "1 9 0w1 9223372036854775807w1",
            "0 0 ",
            "1 1 @0:0",
            "1 1 @2:0",
            "1 1 <x",
        ] {
            assert_eq!(Progress::decode(&format!("thalweg1 1-0 {rest}")), None, "{rest}");
        }
        assert_eq!(Progress::decode("thalweg11 1-0 0 0"), None);
    }

    #[test]
    fn scattered_marks_fit_the_default_metadata_limit() {
        let mark = Mark { stage: Stage::Running, crashes: Crashes { all: 999, attributed: 999 } };
        let marks = (0..MARKS_MAX as i64).map(|number| ((1 << 60) + number * 999_999_999, mark)).collect();
        let last_read = Some(RecordFingerprint { offset: Offset::MAX - 1, crc: 0 });
        let progress = Progress { untouched_from: Offset::MAX, marks, last_read, upgrade_end: 1 << 60 };
        assert!(progress.encode(PARTITION).1.len() <= 4096);
    }

    proptest! {
        /// The steps read the next record, finish one, or restart from the commit. The model is the set of unfinished records.
        #[test]
        fn restart_finds_exactly_the_unfinished_records(
            log in prop::collection::btree_set(0..80i64, 0..60),
            steps in prop::collection::vec((0..8, 0..9usize), 0..200),
        ) {
            let (mut progress, mut position, mut model) = (Progress::starting_at(0), 0, log.clone());
            for (step, pick) in steps {
                match (step, log.range(position..).next(), progress.marks.keys().nth(pick).copied()) {
                    (0..4, Some(&offset), _) => {
                        progress.skip(position, offset);
                        prop_assert_eq!(progress.on_read(offset), model.contains(&offset));
                        position = offset + 1;
                    }
                    (4..7, _, Some(offset)) => prop_assert!(progress.finish(offset) && model.remove(&offset)),
                    (7, ..) => {
                        let (offset, text) = progress.encode(PARTITION);
                        (position, progress) = (offset, Progress::decode(&text).unwrap().1);
                    }
                    _ => {}
                }
                let unfinished = log.iter().copied().filter(|offset| progress.next_unfinished(*offset) == *offset);
                prop_assert_eq!(&unfinished.collect::<BTreeSet<_>>(), &model);
            }
        }
    }
}
