//! Records that are too old for the retention of their target.
//!
//! Records keep their timestamps, so the target can delete such a record as soon as it arrives. The mirror still replicates it. If
//! the mirror is going to delete the original, it first copies that to its dead-letter topic.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::rejected::{append_dead_letter, key_of};
use crate::broker::Engine;
use crate::error::{Error, Result};
use crate::record::Record;
use crate::topic::{Partition, PendingWrite, WriteKind};
use crate::types::{Offset, TopicPartition};

/// The least time between two warnings of one kind.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The expiring records that a run of a mirror has found.
#[derive(Debug, Default)]
pub(super) struct ExpiringRecords {
    /// The offsets that have been handled and not committed, by topic id and partition, and whether each was copied. A repeated
    /// transaction does not copy them again.
    handled: HashMap<(Uuid, i32), BTreeMap<Offset, bool>>,
    /// The last copy, until it is known to be durable.
    unsynced: Option<PendingWrite>,
    uncounted: u64,
    unreported: BTreeMap<TopicPartition, UnreportedRecords>,
    warned_at: Option<Instant>,
}

#[derive(Debug)]
struct UnreportedRecords {
    offsets: RangeInclusive<Offset>,
    count: u64,
    /// The target's retention.
    retention: Duration,
    are_copied: bool,
}

fn advise_on_space(error: Error) -> Error {
    error.caused_by_boxed(
        "the mirror has no room in dlq.mirror for the copy of a record that is too old for its target; redrive or discard \
         the dead letters of `mirror`, and raise the target's retention.ms"
            .into(),
    )
}

impl ExpiringRecords {
    /// Notes a record that a target with this `retention` endangers. With `must_copy`, it is also copied to the dead-letter topic.
    ///
    /// # Errors
    ///
    /// `StoreFull` if earlier letters have filled the store, or the error of the append.
    pub(super) fn add(
        &mut self,
        engine: &Engine,
        partition: &Partition,
        record: &Record<'_>,
        retention: Duration,
        must_copy: bool,
    ) -> Result<()> {
        let offset = record.offset();
        if self.was_copied(partition, offset).is_some_and(|was_copied| was_copied || !must_copy) {
            return Ok(());
        }
        if must_copy {
            let name = partition.name();
            let reason = format!("too old for retention.ms={} of the target of {name}", retention.as_millis());
            let appended = append_dead_letter(engine, WriteKind::DeadLetter, name, record, 1, &reason);
            self.unsynced =
                Some(appended.map_err(|error| if error.is_lack_of_space() { advise_on_space(error) } else { error })?);
        }
        self.handled.entry(key_of(partition)).or_default().insert(offset, must_copy);
        self.uncounted += 1;
        let first = UnreportedRecords { offsets: offset..=offset, count: 0, retention, are_copied: must_copy };
        let records = self.unreported.entry(partition.name().clone()).or_insert(first);
        records.offsets = offset.min(*records.offsets.start())..=offset.max(*records.offsets.end());
        records.count += 1;
        Ok(())
    }

    /// Returns whether an uncommitted record was copied, or `None` if it was not [added](Self::add).
    fn was_copied(&self, partition: &Partition, offset: Offset) -> Option<bool> {
        self.handled.get(&key_of(partition))?.get(&offset).copied()
    }

    /// Makes the copies durable. Call it before their originals count as replicated. After an error, they are copied again.
    pub(super) fn sync_copies(&mut self) -> Result<()> {
        self.unsynced.take().map_or(Ok(()), |write| write.wait()).inspect_err(|_| self.handled.clear())
    }

    /// Forgets the records of `partition` below `end`, which no transaction sends again.
    pub(super) fn forget_below(&mut self, partition: &Partition, end: Offset) {
        if let Some(offsets) = self.handled.get_mut(&key_of(partition)) {
            *offsets = offsets.split_off(&end);
        }
    }

    /// Returns the number of records that were added since the last call.
    pub(super) fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.uncounted)
    }

    /// Logs the records that were added since the last warning, unless that was recent.
    pub(super) fn warn_if_due(&mut self, now: Instant) {
        if !self.unreported.is_empty() && self.warned_at.is_none_or(|then| then + WARNING_INTERVAL <= now) {
            self.warned_at = Some(now);
            self.warn();
        }
    }

    pub(super) fn warn(&mut self) {
        for (name, UnreportedRecords { offsets, count, retention, are_copied }) in std::mem::take(&mut self.unreported)
        {
            let copies = if are_copied {
                "The local topic dlq.mirror keeps copies until you redrive or discard them"
            } else {
                "The local topic may then have their only copy"
            };
            tracing::warn!(
                "records of {name} are too old for retention.ms={} of their topic on the cluster, which can delete them as soon as they \
                 arrive: {count} at offsets {} to {}. {copies}. Raise that retention above your longest outage, and check the clock",
                retention.as_millis(),
                offsets.start(),
                offsets.end()
            );
        }
    }
}
