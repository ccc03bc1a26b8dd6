//! The replicated records that release 0.1.7 has kept in their local log, because their target could delete them on arrival.
//!
//! That release stored their offsets in the metadata of the mirror's commit. They may be the only copies, so the mirror moves them to
//! its dead-letter topic before it deletes anything after them. It keeps the metadata until then.

use std::ops::Range;
use std::time::Duration;

use super::expiry::ExpiringRecords;
use crate::broker::Engine;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::kafka::topic_fit::TopicLimits;
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

#[derive(Clone, Debug)]
pub(super) struct WithheldRecords {
    pub(super) metadata: String,
    /// The part that remains to be moved.
    pub(super) offsets: Range<Offset>,
    /// The target's retention at that time. It is zero if the target has certainly deleted some of them, whatever their age.
    retention: Duration,
}

impl WithheldRecords {
    /// Parses `assessed <end> <retention.ms> <four more settings> <first offset> <end offset> <cause>`. Returns `None` if no record was
    /// withheld, or only because of a size limit or of compaction.
    pub(super) fn from_metadata(metadata: &str) -> Option<Self> {
        let words = Vec::from_iter(metadata.splitn(10, ' '));
        let ["assessed", _, _, _, _, _, _, first, end, cause] = words[..] else { return None };
        let millis = if cause == "its retention" { 0 } else { cause.strip_prefix("retention.ms=")?.parse().ok()? };
        let offsets = first.parse().ok()?..end.parse().ok()?;
        Some(WithheldRecords { metadata: metadata.to_owned(), offsets, retention: Duration::from_millis(millis) })
    }

    /// Durably copies the records that are too old for their target, and removes those that it has passed from `offsets`.
    pub(super) fn copy(
        &mut self,
        engine: &Engine,
        partition: &Partition,
        expiring: &mut ExpiringRecords,
    ) -> Result<()> {
        let mut next = self.offsets.start.max(partition.log_start()?);
        let copied = self.copy_from(&mut next, engine, partition, expiring);
        expiring.sync_copies()?;
        self.offsets.start = next;
        copied
    }

    fn copy_from(
        &self,
        next: &mut Offset,
        engine: &Engine,
        partition: &Partition,
        expiring: &mut ExpiringRecords,
    ) -> Result<()> {
        let limits = TopicLimits { deletes: true, retention: Some(self.retention), ..TopicLimits::default() };
        let (options, now) = (FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted), engine.clock.now());
        while *next < self.offsets.end {
            let records = partition.fetch(*next, &options)?.decode(true)?;
            if records.next_offset() <= *next {
                break;
            }
            for record in records.iter().take_while(|record| record.offset() < self.offsets.end) {
                if let Some(retention) = limits.retention_that_endangers(record.timestamp(), now) {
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
        let parse = |text| WithheldRecords::from_metadata(text).map(|it| (it.offsets, it.retention.as_millis()));
        assert_eq!(parse("assessed 9 1000 -1 true false false 2 5 retention.ms=1000"), Some((2..5, 1000)));
        assert_eq!(parse("assessed 9 -1 -1 true false false 2 5 its retention"), Some((2..5, 0)));
        for text in [
            "",
            "guessed",
            "assessed 7 -1 -1 true false false",
            "assessed 9 -1 20 true false false 2 5 retention.bytes=20",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
