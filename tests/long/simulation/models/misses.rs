//! The reports of missed records: every unread record that is deleted must be reported, and every report must be true (D40).

use thalweg::Offset;
use thalweg::admin::{MissCause, MissedRecords};
use thalweg::scheduler::{has_reached, reach};

use super::buffers::{BUFFERS, LATE_GROUP};
use super::faults::Faults;
use super::logs::Logs;
use super::topics::{CHANGING, STABLE, TOPICS};
use crate::actors::jobs::QUEUE;
use crate::plan::{Feature, Plan};

/// The group that has an offset in the first partition of the second topic.
pub(crate) const AUDITOR: &str = "auditor";

const RETENTION: [MissCause; 2] = [MissCause::RetentionMs, MissCause::RetentionBytes];

/// What is known of the second topic's readers between two observations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readers {
    /// The offset of [`AUDITOR`], if the run has that group.
    pub(crate) committed: Option<Offset>,
    /// Whether all partitions are certain to be marked as a spool.
    pub(crate) is_spool: bool,
}

/// The start of each log of the second topic, and the broker's counts at that moment.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) starts: Vec<Offset>,
    pub(crate) missed: Vec<MissedRecords>,
}

impl Observation {
    fn count(&self, group: Option<&str>, is_tombstone: bool) -> u64 {
        let of_reader = self.missed.iter().filter(|it| it.topic == TOPICS[CHANGING] && it.group.as_deref() == group);
        of_reader.filter(|it| (it.cause == MissCause::TombstoneExpiry) == is_tombstone).map(|it| it.count).sum()
    }
}

/// Checks that the counts have grown by the unread records that were deleted between two observations.
pub(crate) fn check_reported_misses(
    plan: &Plan,
    logs: &Logs,
    readers: Readers,
    before: &Observation,
    after: &Observation,
) {
    let reported = |group, is_tombstone| after.count(group, is_tombstone) - before.count(group, is_tombstone);
    let deleted = |number: usize, from: Offset| {
        logs.count_records((CHANGING, number as i32), before.starts[number].max(from)..after.starts[number])
    };
    let context = || format!("{readers:?}, from {before:?} to {after:?}");
    if let Some(committed) = readers.committed {
        let expected = deleted(0, committed);
        let count = reported(Some(AUDITOR), false);
        assert!(expected.contains(&count), "D40: {count} records are reported, not {expected:?}: {}", context());
        if 0 < count {
            reach("a group misses a record");
        }
        if 0 < reported(Some(AUDITOR), true) {
            assert!(
                logs.may_have_tombstone_from((CHANGING, 0), committed),
                "D40: no tombstone was unread: {}",
                context()
            );
            reach("a group misses a tombstone");
        }
    }

    let mut least = 0;
    let mut most = 0;
    for number in 0..before.starts.len() {
        let is_untracked = 0 < number || readers.committed.is_none();
        let is_only_evicted = !plan.has(Feature::Retention);
        if is_untracked && (readers.is_spool || is_only_evicted) {
            least += deleted(number, 0).start();
        }
        if is_untracked && plan.has_any(&[Feature::Spool, Feature::StoreLimit]) {
            most += deleted(number, 0).end();
        }
    }
    let count = reported(None, false);
    assert!((least..=most).contains(&count), "D40: {count} records are reported, not {least} to {most}: {}", context());
    if 0 < count {
        reach("a reader without a group misses a record");
    }
}

/// Checks that the run has a reader and a cause for each report. Healthy queues and the engine's own groups have none.
pub(crate) fn check_misses_are_possible(
    plan: &Plan,
    faults: &Faults,
    is_first_process: bool,
    missed: &[MissedRecords],
) {
    for missed in missed {
        let is_of_queue = missed.topic.rsplit('.').next() == Some(QUEUE) && !missed.topic.starts_with("dlq.");
        let is_possible = match missed.cause {
            _ if BUFFERS.contains(&&*missed.topic) => missed.group.as_deref() == Some(LATE_GROUP),
            MissCause::PurgeOnFullDisk => {
                plan.has(Feature::Purge) && plan.has_any(&[Feature::FullDisk, Feature::StoreLimit])
            }
            MissCause::OutcomeWithoutSpace => has_reached("a full store gives up outcomes"),
            MissCause::UniqueKeyWithoutSpace => has_reached("a full store gives up windows"),
            MissCause::ResultWithoutSpace => {
                plan.has(Feature::Results) && (plan.has(Feature::StoreLimit) || faults.has_lacked_space())
            }
            MissCause::OffsetExpiry => plan.has(Feature::ShortOffsetRetention) && !is_of_queue,
            MissCause::DeleteRecords | MissCause::Unknown if missed.topic == TOPICS[STABLE] => {
                plan.has(Feature::DeletedRecords)
            }
            MissCause::DeleteRecords | MissCause::Unknown if is_of_queue => plan.has(Feature::Purge),
            _ if missed.topic != TOPICS[CHANGING] => false,
            MissCause::DropOldest => plan.has(Feature::StoreLimit) && plan.store_full_policy == "drop-oldest",
            MissCause::TombstoneExpiry => plan.has(Feature::Compaction) && missed.group.is_some(),
            // An earlier process has deleted them.
            MissCause::Unknown => {
                let evicts = plan.has(Feature::StoreLimit) && plan.store_full_policy == "drop-oldest";
                missed.group.is_some() && !is_first_process && (plan.has(Feature::Retention) || evicts)
            }
            cause => {
                let has_reader = missed.group.is_some() || plan.has(Feature::Spool);
                RETENTION.contains(&cause) && plan.has(Feature::Retention) && has_reader
            }
        };
        assert!(is_possible, "D40: a report is false: {missed}");
    }
}
