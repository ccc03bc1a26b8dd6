//! Replicated records that must be checked before the mirror deletes them, because their target may not have kept them.
//!
//! They were sent by a run or a migration that deleted nothing and so made no copies, while the target's settings were unknown, or by release 0.1.7.
//! The mirror copies those that are too old to its dead-letter topic before it deletes anything after them. Until then, the checkpoint on
//! the cluster and the metadata of the local commit have their offsets, in the format of release 0.1.7.

use std::ops::Range;
use std::time::Duration;

use super::expiry::ExpiringRecords;
use crate::broker::Engine;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::kafka::topic_fit::TopicLimits;
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// The cause in the metadata if the target's settings were unknown.
const UNKNOWN_CAUSE: &str = "unknown settings";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WithheldRecords {
    /// The part that remains to be checked.
    pub(super) offsets: Range<Offset>,
    /// The target's retention at that time, if it is known. It is zero if the target has certainly deleted some, whatever their age.
    retention: Option<Duration>,
}

impl WithheldRecords {
    /// Extends `withheld` to the record at `offset`.
    pub(super) fn add(withheld: &mut Option<Self>, offset: Offset, retention: Option<Duration>) {
        let this = withheld.get_or_insert(WithheldRecords { offsets: offset..offset + 1, retention });
        this.offsets = this.offsets.start.min(offset)..this.offsets.end.max(offset + 1);
        this.retention = this.retention.into_iter().chain(retention).min();
    }

    /// Parses `assessed <end> <retention.ms> <retention.bytes> <deletes> <compacts> <uses append time> <first offset> <end offset> <cause>`.
    /// Returns `None` if no record was withheld, or if no retention by time applied to them.
    pub(super) fn from_metadata(metadata: &str) -> Option<Self> {
        let words = Vec::from_iter(metadata.splitn(10, ' '));
        let ["assessed", _, time, _, deletes, _, uses_append_time, first, end, cause] = words[..] else { return None };
        let millis = match (cause, cause.strip_prefix("retention.ms=")) {
            (UNKNOWN_CAUSE, _) => None,
            ("its retention", _) => Some(0),
            (_, Some(time)) => Some(time.parse().ok()?),
            // The cause is only that of the first record.
            _ => Some(time.parse().ok().filter(|_| (deletes, uses_append_time) == ("true", "false"))?),
        };
        Some(WithheldRecords {
            offsets: first.parse().ok()?..end.parse().ok()?,
            retention: millis.map(Duration::from_millis),
        })
    }

    pub(super) fn to_metadata(&self) -> String {
        let Range { start, end } = self.offsets;
        let cause =
            self.retention.map_or(UNKNOWN_CAUSE.to_owned(), |time| format!("retention.ms={}", time.as_millis()));
        format!("assessed {end} -1 -1 true false false {start} {end} {cause}")
    }

    /// Durably copies the records that are too old for the target, whose settings are now `current`. Removes those that it has passed
    /// from `offsets`.
    pub(super) fn copy(
        &mut self,
        engine: &Engine,
        partition: &Partition,
        current: TopicLimits,
        expiring: &mut ExpiringRecords,
    ) -> Result<()> {
        let earlier = TopicLimits { deletes: true, retention: self.retention, ..TopicLimits::default() };
        let mut next = self.offsets.start.max(partition.log_start()?);
        let copied = self.copy_from(&mut next, engine, partition, [earlier, current], expiring);
        expiring.sync_copies()?;
        self.offsets.start = next;
        copied
    }

    fn copy_from(
        &self,
        next: &mut Offset,
        engine: &Engine,
        partition: &Partition,
        limits: [TopicLimits; 2],
        expiring: &mut ExpiringRecords,
    ) -> Result<()> {
        let (options, now) = (FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted), engine.clock.now());
        while *next < self.offsets.end {
            let records = match partition.fetch(*next, &options).and_then(|fetched| fetched.decode(true)) {
                Ok(records) if records.next_offset() <= *next => break,
                Ok(records) => records,
                Err(error) => {
                    let Some(readable) = error.next_readable_offset().filter(|offset| *next < *offset) else {
                        return Err(error);
                    };
                    tracing::warn!(
                        "the mirror cannot check whether the cluster has kept some replicated records: {error}"
                    );
                    *next = readable;
                    continue;
                }
            };
            for record in records.iter().take_while(|record| record.offset() < self.offsets.end) {
                if let Some(retention) =
                    limits.iter().find_map(|it| it.retention_that_endangers(record.timestamp(), now))
                {
                    expiring.add(engine, partition, &record, retention, true)?;
                }
                *next = record.offset() + 1;
            }
            *next = records.next_offset().min(self.offsets.end);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_that_a_retention_by_time_endangered_count_as_withheld() {
        let parse =
            |text| WithheldRecords::from_metadata(text).map(|it| (it.offsets, it.retention.unwrap().as_millis()));
        assert_eq!(parse("assessed 9 1000 -1 true false false 2 5 retention.ms=1000"), Some((2..5, 1000)));
        assert_eq!(parse("assessed 9 1000 20 true false false 2 5 retention.bytes=20"), Some((2..5, 1000)));
        assert_eq!(parse("assessed 9 -1 -1 true false false 2 5 its retention"), Some((2..5, 0)));
        for text in [
            "",
            "guessed",
            "assessed 7 -1 -1 true false false",
            "assessed 9 -1 20 true false false 2 5 retention.bytes=20",
            "assessed 9 1000 -1 false true false 2 5 cleanup.policy=compact",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn range_covers_all_added_records_with_the_shortest_known_retention() {
        let mut withheld = None;
        for (offset, seconds, shortest) in
            [(7, None, None), (9, Some(5), Some(5)), (8, None, Some(5)), (3, Some(2), Some(2))]
        {
            WithheldRecords::add(&mut withheld, offset, seconds.map(Duration::from_secs));
            assert_eq!(withheld.as_ref().unwrap().retention, shortest.map(Duration::from_secs));
            assert_eq!(WithheldRecords::from_metadata(&withheld.as_ref().unwrap().to_metadata()), withheld);
        }
        assert_eq!(withheld.unwrap().offsets, 3..10);
    }
}
