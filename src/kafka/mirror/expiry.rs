//! Detection of local records that the target topic deletes before a consumer can read them.
//!
//! Records keep their timestamps, so a target's retention can delete them as soon as they arrive. The local log then has the only
//! copy, and the mirror must not delete it.
//!
//! Each record is assessed at about the time of its arrival. The result is stored with the mirror's position in its local group,
//! because it cannot be derived later: every record grows old eventually, and raising a retention brings no deleted record back.

use std::fmt::Write;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::clock::Clock;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::kafka::admin::ClusterAdmin;
use crate::kafka::topic_fit::{Conflict, TopicLimits, TopicNeeds, age_at, stored_bytes};
use crate::record::Record;
use crate::topic::{FetchOptions, Partition};
use crate::types::{Offset, Timestamp, TopicPartition};

/// The least time between two warnings about one partition.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The records of one partition that a target does not keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ExpiringRecords {
    /// The offsets from the first such record to the last one.
    pub(super) offsets: Range<Offset>,
    /// The setting that applies to the first one, as `key=value`.
    pub(super) setting: String,
}

impl ExpiringRecords {
    /// Adds the record at `offset` to `records`.
    pub(super) fn add(records: &mut Option<Self>, offset: Offset, conflict: Conflict) {
        let records = records
            .get_or_insert_with(|| ExpiringRecords { offsets: offset..offset + 1, setting: conflict.to_string() });
        records.offsets.start = records.offsets.start.min(offset);
        records.offsets.end = records.offsets.end.max(offset + 1);
    }

    /// Says which records of `source` the topic `target` deletes, and why.
    pub(super) fn describe(&self, source: &TopicPartition, target: &str) -> String {
        format!(
            "records at offsets {} to {} of {source} do not last in {target}: {} lets it delete them as soon as they \
             arrive, or shortly after",
            self.offsets.start,
            self.offsets.end - 1,
            self.setting
        )
    }

    /// Returns the change of the target topic that makes it keep such records.
    pub(super) fn remedy(&self) -> &'static str {
        match self.setting.split_once('=') {
            Some(("retention.ms", _)) => "raise the target's retention.ms, or set it to -1",
            Some(("retention.bytes", _)) => "raise the target's retention.bytes, or set it to -1",
            Some(("cleanup.policy", _)) => "give both topics the same cleanup.policy",
            _ => "make sure that the target's retention is long enough",
        }
    }
}

/// The assessment of one local partition against its target topic.
#[derive(Clone, Debug, Default)]
pub(super) struct ExpiryCheck {
    /// The target's settings when they were last read, or `None` before that.
    limits: Option<TopicLimits>,
    /// All records below this offset have been assessed. It can be ahead of the replication.
    assessed_end: Offset,
    expiring: Option<ExpiringRecords>,
    /// When the records that wait for their replication were last assessed.
    backlog_assessed_at: Option<Instant>,
    warned_at: Option<Instant>,
}

impl ExpiryCheck {
    /// Assesses the records that `partition` has now against `limits`, for a preview.
    pub(super) fn preview(
        partition: &Partition,
        limits: TopicLimits,
        now: Timestamp,
    ) -> Result<Option<ExpiringRecords>> {
        let mut check = ExpiryCheck { limits: Some(limits), ..ExpiryCheck::default() };
        check.assess(partition, partition.last_stable_offset()?, now, &|| true)?;
        Ok(check.expiring)
    }

    /// Continues the assessment of an earlier session, which has replicated the records below `replicated_end`.
    pub(super) fn resume(
        &mut self,
        partition: &Partition,
        replicated_end: Offset,
        cluster: &ClusterAdmin,
        target: &TopicPartition,
        now: Timestamp,
    ) -> Result<()> {
        self.forget_from(replicated_end);
        let start = partition.log_start()?;
        if replicated_end <= start.max(self.assessed_end) {
            return Ok(());
        }
        // These records were replicated without a stored assessment, so the settings of that time may be unknown. If the target
        // has fewer offsets left than there are records, it has certainly deleted some.
        let (target_start, target_end) = cluster.watermarks(target)?;
        let unassessed = start.max(self.assessed_end)..replicated_end;
        // `assess` reports an unreadable record, and allows no deletion beyond it.
        let _ = self.assess(partition, replicated_end, now, &|| true);
        if self.expiring.is_none() && 0 < target_start {
            let mut count = 0;
            let _ = visit_records(partition, &mut unassessed.clone(), &|| true, &mut |_| count += 1);
            if target_end - target_start < count {
                self.expiring = Some(ExpiringRecords { offsets: unassessed, setting: "its retention".to_owned() });
            }
        }
        Ok(())
    }

    /// Adopts the target's current settings. If they have changed, the records that they affect will be assessed again.
    pub(super) fn update_limits(
        &mut self,
        limits: TopicLimits,
        replicated_end: Offset,
        cluster: &ClusterAdmin,
        target: &TopicPartition,
    ) -> Result<()> {
        let limits = TopicLimits { max_message_bytes: None, ..limits };
        if self.limits == Some(limits) {
            return Ok(());
        }
        self.forget_from(replicated_end);
        if let (Some(former), Some(expiring)) = (self.limits, &self.expiring) {
            // Only a partition that has never deleted a record certainly has these. Compaction leaves no such evidence.
            if !former.compacts && expiring.setting.starts_with("retention.") && cluster.watermarks(target)?.0 == 0 {
                self.forget_from(expiring.offsets.start);
            }
        }
        if self.limits.is_none_or(|former| limits.keeps_less_than(&former)) {
            self.assessed_end = 0;
        }
        self.limits = Some(limits);
        Ok(())
    }

    /// Assesses the new records of `partition`, including those that wait for their replication.
    ///
    /// # Errors
    ///
    /// Fails at an unreadable record. The records before it are assessed, and the next call continues there.
    pub(super) fn assess_new_records(
        &mut self,
        partition: &Partition,
        replicated_end: Offset,
        clock: &dyn Clock,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<()> {
        let Some(limits) = self.limits else { return Ok(()) };
        // Records age while they wait.
        let is_outdated = self.backlog_assessed_at.is_none_or(|then| {
            (limits.required_lifetime() / 2).max(Duration::from_secs(5)) <= clock.instant().duration_since(then)
        });
        if is_outdated {
            let expiring_end = self.expiring.as_ref().map_or(0, |expiring| expiring.offsets.end);
            self.assessed_end = self.assessed_end.min(replicated_end.max(expiring_end));
        }
        let result = self.assess(partition, partition.last_stable_offset()?, clock.now(), should_continue);
        if is_outdated {
            self.backlog_assessed_at = Some(clock.instant());
        }
        result
    }

    /// Assesses the records below `end` as if they all arrived at `now`.
    fn assess(
        &mut self,
        partition: &Partition,
        end: Offset,
        now: Timestamp,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<()> {
        let Some(limits) = self.limits else { return Ok(()) };
        let start = partition.log_start()?;
        if let Some(expiring) = &self.expiring {
            // The local log had the only copy of these, although the mirror's group has passed them.
            partition.report_evicted(expiring.offsets.clone());
        }
        self.expiring.take_if(|expiring| expiring.offsets.end <= start);
        if let Some(expiring) = &mut self.expiring {
            expiring.offsets.start = expiring.offsets.start.max(start);
        }
        let mut offsets = self.assessed_end.max(start)..end;
        let is_compacted = partition.log()?.config().get_cleanup_policy().compacts();
        let conflict_of =
            |age, bytes| limits.conflicts_with(TopicNeeds::of_copied_record(age, bytes, is_compacted)).next();
        if conflict_of(Duration::MAX, u64::MAX).is_none() {
            self.assessed_end = self.assessed_end.max(end);
            return Ok(());
        }
        let mut bytes_to_end = 0;
        if limits.retention_bytes.is_some() {
            // The second pass stops at the same error, and returns it.
            let _ = visit_records(partition, &mut offsets.clone(), should_continue, &mut |record| {
                bytes_to_end += stored_bytes(record);
            });
        }
        let result = visit_records(partition, &mut offsets, should_continue, &mut |record| {
            if let Some(conflict) = conflict_of(age_at(record.timestamp(), now), bytes_to_end) {
                ExpiringRecords::add(&mut self.expiring, record.offset(), conflict);
            }
            if 0 < bytes_to_end {
                bytes_to_end = bytes_to_end.saturating_sub(stored_bytes(record));
            }
        });
        self.assessed_end = offsets.start;
        result
    }

    /// Discards the assessment of the records from `offset` on.
    fn forget_from(&mut self, offset: Offset) {
        self.assessed_end = self.assessed_end.min(offset);
        self.expiring.take_if(|expiring| offset <= expiring.offsets.start);
        if let Some(expiring) = &mut self.expiring {
            expiring.offsets.end = expiring.offsets.end.min(offset);
        }
    }

    /// Returns the offset below which the target keeps every replicated record for long enough.
    pub(super) fn safe_end(&self) -> Offset {
        self.expiring.as_ref().map_or(self.assessed_end, |expiring| expiring.offsets.start.min(self.assessed_end))
    }

    pub(super) fn expiring(&self) -> Option<&ExpiringRecords> {
        self.expiring.as_ref()
    }

    /// Returns whether both checks have the same [encoding](Self::encode).
    pub(super) fn has_same_result_as(&self, other: &ExpiryCheck) -> bool {
        self.limits == other.limits && self.assessed_end == other.assessed_end && self.expiring == other.expiring
    }

    /// Returns the expiring records if a warning about them is due.
    pub(super) fn take_warning(&mut self, now: Instant) -> Option<&ExpiringRecords> {
        if self.expiring.is_none() || self.warned_at.is_some_and(|then| now < then + WARNING_INTERVAL) {
            return None;
        }
        self.warned_at = Some(now);
        self.expiring.as_ref()
    }

    /// Encodes the assessment as the metadata of a commit. Earlier releases ignore it.
    ///
    /// The format is `assessed <end> <retention.ms> <retention.bytes> <deletes> <compacts> <uses append time>`, followed by
    /// `<first offset> <end offset> <setting>` if records expire.
    pub(super) fn encode(&self) -> String {
        let Some(limits) = self.limits else { return String::new() };
        let mut text = format!(
            "assessed {} {} {} {} {} {}",
            self.assessed_end,
            limits.retention.map_or(-1, |time| time.as_millis() as i64),
            limits.retention_bytes.map_or(-1, |bytes| bytes as i64),
            limits.deletes,
            limits.compacts,
            limits.uses_append_time
        );
        if let Some(ExpiringRecords { offsets, setting }) = &self.expiring {
            let _ = write!(text, " {} {} {setting}", offsets.start, offsets.end); // writing to a `String` cannot fail
        }
        text
    }

    /// Decodes the result of [`encode`](Self::encode). Without one, all local records have to be assessed again.
    pub(super) fn decode(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix("assessed ")?.splitn(9, ' ');
        let assessed_end = words.next()?.parse().ok()?;
        let limits = TopicLimits {
            retention: u64::try_from(words.next()?.parse::<i64>().ok()?).ok().map(Duration::from_millis),
            retention_bytes: u64::try_from(words.next()?.parse::<i64>().ok()?).ok(),
            deletes: words.next()?.parse().ok()?,
            compacts: words.next()?.parse().ok()?,
            uses_append_time: words.next()?.parse().ok()?,
            max_message_bytes: None,
        };
        let mut expiring = None;
        if let Some(first) = words.next() {
            let offsets = first.parse().ok()?..words.next()?.parse().ok()?;
            expiring = Some(ExpiringRecords { offsets, setting: words.next()?.to_owned() });
        }
        Some(ExpiryCheck { limits: Some(limits), assessed_end, expiring, ..ExpiryCheck::default() })
    }
}

/// Visits the committed records at `offsets`, and moves the start of `offsets` past them.
fn visit_records(
    partition: &Partition,
    offsets: &mut Range<Offset>,
    should_continue: &dyn Fn() -> bool,
    visit: &mut dyn FnMut(&Record<'_>),
) -> Result<()> {
    let options = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
    while offsets.start < offsets.end && should_continue() {
        let fetched = match partition.fetch(offsets.start, &options) {
            Err(_) if offsets.start < partition.log_start()? => {
                offsets.start = partition.log_start()?; // records were deleted meanwhile
                continue;
            }
            fetched => fetched?,
        };
        if fetched.next_offset() <= offsets.start {
            break;
        }
        let mut batches = fetched.batches(true);
        while let Some(records) = batches.next_batch()? {
            for record in records {
                if offsets.contains(&record.offset()) {
                    visit(&record);
                    offsets.start = record.offset() + 1;
                }
            }
        }
        offsets.start = fetched.next_offset().min(offsets.end);
    }
    Ok(())
}

/// The assessment of the records that an inbound mirror appends to an existing local topic. The cluster keeps its own copies, so
/// they only need a warning.
pub(super) struct CopyExpiryCheck {
    source_limits: TopicLimits,
    /// The cluster offset of the first record, and the size in bytes, of the backlog that is being copied.
    backlog: Option<(Offset, u64)>,
    /// The records that have not been reported yet, by their offsets on the cluster.
    expiring: Option<ExpiringRecords>,
    warned_at: Option<Instant>,
}

impl CopyExpiryCheck {
    pub(super) fn new(source_limits: TopicLimits) -> Self {
        CopyExpiryCheck { source_limits, backlog: None, expiring: None, warned_at: None }
    }

    /// Assesses a record of `bytes` bytes that has `offset` on the cluster, and was appended to a topic with `limits`.
    pub(super) fn assess(&mut self, limits: &TopicLimits, offset: Offset, age: Duration, bytes: u64) {
        if !limits.keeps_less_than(&self.source_limits) {
            return;
        }
        let (first, backlog_bytes) = self.backlog.get_or_insert((offset, 0));
        *backlog_bytes += bytes;
        let needs = TopicNeeds::of_copied_record(age, *backlog_bytes, self.source_limits.compacts);
        if let Some(conflict) = limits.conflicts_with(needs).next() {
            if matches!(conflict, Conflict::RetentionBytes(_)) {
                ExpiringRecords::add(&mut self.expiring, *first, conflict); // this record displaces the earlier ones
            }
            ExpiringRecords::add(&mut self.expiring, offset, conflict);
        }
    }

    /// Records that the mirror has caught up, so that later records displace earlier ones only at their normal rate.
    pub(super) fn end_backlog(&mut self) {
        self.backlog = None;
    }

    /// Lets the next warning ignore the interval.
    pub(super) fn allow_warning(&mut self) {
        self.warned_at = None;
    }

    /// Returns the records that were found since the last warning, if another warning is due.
    pub(super) fn take_warning(&mut self, now: Instant) -> Option<ExpiringRecords> {
        if self.expiring.is_none() || self.warned_at.is_some_and(|then| now < then + WARNING_INTERVAL) {
            return None;
        }
        self.warned_at = Some(now);
        self.expiring.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assessment_survives_its_encoding() {
        for text in ["assessed 7 -1 -1 true false false", "assessed 9 1000 20 true true true 2 5 its retention"] {
            assert_eq!(ExpiryCheck::decode(text).unwrap().encode(), text);
        }
        for text in ["", "guessed", "assessed 9 1000 20 true true true 2"] {
            assert!(ExpiryCheck::decode(text).is_none(), "{text}");
        }
    }

    #[test]
    fn warning_is_repeated_only_after_the_interval() {
        let mut check = ExpiryCheck::decode("assessed 9 1000 -1 true false false 2 5 retention.ms=1000").unwrap();
        let start = crate::clock::SystemClock.instant();
        assert!(check.take_warning(start).is_some());
        assert!(check.take_warning(start + WARNING_INTERVAL / 2).is_none());
        assert!(check.take_warning(start + WARNING_INTERVAL).is_some());
    }
}
