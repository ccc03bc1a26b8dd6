//! The unsent records of a directory that another process may have open.

use super::deletions::TopicDeletions;
use super::entry::{ScheduledEntry, cancelled_id};
use super::id::ScheduledId;
use super::left_slots::LeftSlots;
use super::observer::StoredEntry;
use super::overdue::OverdueRecordStats;
use super::progress::WheelProgress;
use super::reading::{for_each_record, read_record, slot_may_have_stored};
use super::schedule::{progress_commits, slot_topic_partition};
use super::slot::{hour_of, initial_wheel_hour};
use super::unread::UnreadSlots;
use super::wheel::PROGRESS_GROUP_ID;
use crate::collections::{HashMap, SortedMap, SortedSet};
use crate::error::{ErrorKind, Result};
use crate::group::GroupsSnapshot;
use crate::record::Record;
use crate::sync::Arc;
use crate::topic::{DirectoryLayout, Partition, SCHEDULE_PARTITIONS, SCHEDULE_TOPIC, none_if_unknown};
use crate::types::{ConsumedRecord, Offset, TopicPartition};

/// Counts the overdue records of each topic. A record counts until the process that owns the directory has committed it
/// as sent.
pub(crate) fn read_overdue_counts(layout: &DirectoryLayout) -> Result<HashMap<String, OverdueRecordStats>> {
    let mut counts = HashMap::<String, OverdueRecordStats>::default();
    for_each_unsent(layout, Unsent::Overdue, &mut |scheduled, _, _| {
        counts.entry(scheduled.topic.to_owned()).or_default().add(1, scheduled.id.at());
    })?
    .check_none()?;
    Ok(counts)
}

/// Returns up to `max` wanted, overdue records for the topic of `partition`, earliest first, with offset -1.
pub(crate) fn read_overdue_records(
    layout: &DirectoryLayout,
    partition: &TopicPartition,
    max: usize,
    is_wanted: impl Fn(ScheduledId) -> bool,
) -> Result<Vec<ConsumedRecord>> {
    let mut earliest = SortedMap::new();
    for_each_unsent(layout, Unsent::Overdue, &mut |scheduled, entry, _| {
        if scheduled.topic != partition.topic() || !is_wanted(scheduled.id) {
            return;
        }
        let headers = scheduled.headers.iter().map(|(name, value)| ((*name).to_owned(), value.map(<[u8]>::to_vec)));
        let record = ConsumedRecord {
            timestamp: scheduled.id.at(),
            key: entry.key().map(<[u8]>::to_vec),
            value: entry.value().map(<[u8]>::to_vec),
            headers: headers.collect(),
            ..ConsumedRecord::new(partition.clone(), -1)
        };
        earliest.insert(scheduled.id, record);
        if max < earliest.len() {
            earliest.pop_last_if(|_| true);
        }
    })?
    .check_none()?;
    Ok(earliest.into_values().collect())
}

/// Where the schedule stores a record.
#[derive(Debug)]
pub(crate) struct EntryPosition {
    slot: Arc<Partition>,
    offset: Offset,
}

/// Returns the position of each record that was neither sent nor cancelled, by its topic and its id, and the slots
/// that could not be read.
pub(crate) fn read_unsent_entries(
    layout: &DirectoryLayout,
) -> (HashMap<String, Vec<(ScheduledId, EntryPosition)>>, UnreadSlots) {
    let mut by_topic = HashMap::<String, Vec<_>>::default();
    let unread = for_each_unsent(layout, Unsent::All, &mut |scheduled, entry, slot| {
        let position = EntryPosition { slot: Arc::clone(slot), offset: entry.offset() };
        by_topic.entry(scheduled.topic.to_owned()).or_default().push((scheduled.id, position));
    });
    (by_topic, unread.unwrap_or_else(UnreadSlots::all))
}

/// Visits the record at `position`, unless it has been deleted.
pub(crate) fn read_entry_at(position: &EntryPosition, visit: impl FnOnce(StoredEntry<'_>)) -> Result<()> {
    let slot = position.slot.name().partition();
    match read_record(&position.slot, position.offset, |entry| StoredEntry::decode(entry, slot, false).map(visit)) {
        Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => Ok(()),
        read => read.map(drop),
    }
}

/// Returns whether the files prove that the due record `id` was never stored. Its slot is open only during the call.
pub(crate) fn was_never_stored(layout: &DirectoryLayout, id: ScheduledId) -> bool {
    let slot = layout.open_read_only(&slot_topic_partition(id.wheel_slot()));
    matches!(slot.and_then(|slot| slot_may_have_stored(&slot, id, &|| true)), Ok(false))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unsent {
    Overdue,
    All,
}

fn for_each_unsent(
    layout: &DirectoryLayout,
    selection: Unsent,
    visit: &mut dyn FnMut(&ScheduledEntry<'_>, &Record<'_>, &Arc<Partition>),
) -> Result<UnreadSlots> {
    let mut unread = UnreadSlots::default();
    if none_if_unknown(layout.describe(SCHEDULE_TOPIC))?.is_none() {
        for slot in 0..SCHEDULE_PARTITIONS {
            unread.add_truncation(slot, Some(0)); // this directory has no record of any scheduled job
        }
        return Ok(unread);
    }
    let offsets = progress_commits(GroupsSnapshot::read_one(layout, PROGRESS_GROUP_ID)?.describe(PROGRESS_GROUP_ID))?;
    let (now, deletions) = (layout.clock.now(), TopicDeletions::load(&offsets));
    let (left, wheel) = LeftSlots::load(&offsets);
    let wheel = wheel.unwrap_or(WheelProgress::at_start_of_hour(initial_wheel_hour(hour_of(now))));
    let due_slots = left.due_slots(wheel.hour, hour_of(now));
    let mut read_slot = |number, unread: &mut UnreadSlots| {
        let (slot, progress) = (layout.open_read_only(&slot_topic_partition(number))?, left.progress_of(number, wheel));
        let log = slot.availability().loaded()?;
        unread.add_truncation(number, log.first_truncation()?.or(Some(log.log_end()))); // later entries are not read
        let offsets = log.log_start()..slot.high_watermark()?;
        let mut cancellations = SortedSet::<ScheduledId>::new();
        let read = for_each_record(&slot, offsets.clone(), &mut |entry| cancellations.extend(cancelled_id(entry)))?;
        unread.add_truncation(number, read.has_skipped.then_some(0));
        for_each_record(&slot, offsets, &mut |entry| {
            let is_sent = progress.is_sent_or_moved((entry.timestamp(), entry.offset()));
            if (entry.timestamp() <= now || selection == Unsent::All)
                && !is_sent
                && let Some(scheduled) = ScheduledEntry::decode(entry, number)
                && !cancellations.contains(&scheduled.id)
                && !deletions.is_entry_for_deleted_topic(scheduled.topic, number, entry.offset())
            {
                visit(&scheduled, entry, &slot);
            }
        })?;
        Ok(())
    };
    for number in (0..SCHEDULE_PARTITIONS).filter(|number| selection == Unsent::All || due_slots.contains(number)) {
        if let Err(error) = read_slot(number, &mut unread) {
            unread.add(number, due_slots.contains(&number), now, error);
        }
    }
    Ok(unread)
}
