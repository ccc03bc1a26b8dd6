//! The stored form of scheduled records: the original record, preceded by headers that describe its destination.

use std::borrow::Cow;

use super::id::ScheduledId;
use crate::client_types::ProducerRecord;
use crate::record::Record;
use crate::topic::Generation;
use crate::types::Durability;

/// The prefix of the schedule's own header names. Applications may not use it.
pub(super) const HEADER_PREFIX: &str = "__schedule.";

/// The name of the header that holds a scheduled record's target topic. It is always the first header, which
/// distinguishes a scheduled record from a cancellation.
const TOPIC_HEADER: &str = "__schedule.topic";

/// The header with the target partition as a decimal number, if the partition is already known.
const PARTITION_HEADER: &str = "__schedule.partition";

/// The name of the header that holds the durability mode that a scheduled record requests, if it requests one.
const DURABILITY_HEADER: &str = "__schedule.durability";

/// The header with the scheduled record's id. The id can be derived from the partition and offset at which the record
/// was first stored, so this header is added only when the record is copied elsewhere in the schedule topic.
const ID_HEADER: &str = "__schedule.id";

/// The generation of a record that was scheduled in a restored directory.
const GENERATION_HEADER: &str = "__schedule.generation";

/// The first header of a cancellation entry. It holds the id of the cancelled record.
const CANCELLED_HEADER: &str = "__schedule.cancelled";

/// Follows [`CANCELLED_HEADER`] if the record is not to be sent because its topic already has it.
const SENT_HEADER: &str = "__schedule.sent";

pub(super) type HeaderList<'a> = Vec<(&'a str, Option<Cow<'a, [u8]>>)>;

/// The decoded headers of a scheduled record.
pub(super) struct ScheduledEntry<'a> {
    pub(super) topic: &'a str,
    pub(super) partition: Option<i32>,
    pub(super) durability: Durability,
    pub(super) id: ScheduledId,
    /// The application's own headers.
    pub(super) headers: Vec<(&'a str, Option<&'a [u8]>)>,
}

/// Returns the headers with which a new scheduled record is stored.
pub(super) fn headers_for_new_entry<'a>(
    record: &ProducerRecord<'a>,
    partition: Option<i32>,
    generation: Generation,
) -> HeaderList<'a> {
    let text = |text: String| Some(Cow::Owned(text.into_bytes()));
    let mut headers: HeaderList<'a> = vec![(TOPIC_HEADER, Some(Cow::Borrowed(record.get_topic().as_bytes())))];
    headers.extend(partition.map(|partition| (PARTITION_HEADER, text(partition.to_string()))));
    headers.extend((generation != 0).then(|| (GENERATION_HEADER, text(generation.to_string()))));
    let durability = match record.get_durability() {
        Durability::Os => None,
        Durability::Interval => Some(INTERVAL_DURABILITY_VALUE),
        Durability::Fsync => Some(FSYNC_DURABILITY_VALUE),
    };
    headers.extend(durability.map(|durability| (DURABILITY_HEADER, Some(Cow::Borrowed(durability)))));
    headers.extend(record.get_headers().map(|(name, value)| (name, value.map(Cow::Borrowed))));
    headers
}

const INTERVAL_DURABILITY_VALUE: &[u8] = b"interval";
const FSYNC_DURABILITY_VALUE: &[u8] = b"fsync";

/// Returns the headers of an entry that cancels the record `id`.
pub(super) fn cancellation_headers(id: ScheduledId, is_sent_early: bool) -> HeaderList<'static> {
    let mut headers = vec![(CANCELLED_HEADER, Some(Cow::Owned(id.to_string().into_bytes())))];
    headers.extend(is_sent_early.then_some((SENT_HEADER, None)));
    headers
}

/// Returns the id of the record that `entry` cancels, if that was sent early.
pub(super) fn sent_early_id(entry: &Record<'_>) -> Option<ScheduledId> {
    cancelled_id(entry).filter(|_| headers(entry).any(|(name, _)| name == SENT_HEADER))
}

/// Returns the headers for copying a scheduled record from schedule partition `slot` to a new offset. The first copy
/// adds a header with the record's id.
pub(super) fn headers_for_moved_entry<'a>(entry: &Record<'a>, slot: i32) -> HeaderList<'a> {
    let mut headers: HeaderList<'a> = headers(entry).map(|(name, value)| (name, value.map(Cow::Borrowed))).collect();
    let has_id = headers.iter().any(|(name, _)| *name == ID_HEADER || *name == CANCELLED_HEADER);
    if !has_id {
        let id = id_by_position(entry, slot);
        headers.insert(1.min(headers.len()), (ID_HEADER, Some(Cow::Owned(id.to_string().into_bytes()))));
    }
    headers
}

/// Returns the headers as the borrowed pairs that a batch builder takes.
pub(super) fn borrow_headers<'a>(
    headers: &'a HeaderList<'_>,
) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + Clone {
    headers.iter().map(|(name, value)| (*name, value.as_deref()))
}

/// Returns the id of the record that `entry` cancels, or `None` if it is not a cancellation.
pub(super) fn cancelled_id(entry: &Record<'_>) -> Option<ScheduledId> {
    let (name, value) = headers(entry).next()?;
    if name == CANCELLED_HEADER { ScheduledId::parse(str::from_utf8(value?).ok()?) } else { None }
}

/// Returns the target topic of a record in the schedule topic, or `None` if the record is a cancellation.
pub(super) fn target_topic_of<'a>(entry: &Record<'a>) -> Option<&'a str> {
    let (name, value) = headers(entry).next()?;
    if name == TOPIC_HEADER { str::from_utf8(value?).ok() } else { None }
}

/// Returns the id of an entry that has not moved.
fn id_by_position(entry: &Record<'_>, slot: i32) -> ScheduledId {
    let header = headers(entry).find(|(name, _)| *name == GENERATION_HEADER);
    let generation = header.and_then(|(_, value)| str::from_utf8(value?).ok()?.parse().ok());
    ScheduledId::new(entry.timestamp(), slot, entry.offset()).in_generation(generation.unwrap_or(0))
}

impl<'a> ScheduledEntry<'a> {
    /// Decodes `entry`, which is stored in partition `slot`. Returns `None` if it is not a valid scheduled record.
    pub(super) fn decode(entry: &Record<'a>, slot: i32) -> Option<Self> {
        let id = ScheduledId::new(entry.timestamp(), slot, entry.offset());
        let mut scheduled =
            ScheduledEntry { topic: "", partition: None, durability: Durability::Os, id, headers: Vec::new() };
        for (name, value) in headers(entry) {
            let text = || str::from_utf8(value.unwrap_or_default()).ok();
            match name {
                TOPIC_HEADER => scheduled.topic = text()?,
                PARTITION_HEADER => scheduled.partition = Some(text()?.parse().ok()?),
                DURABILITY_HEADER if value == Some(FSYNC_DURABILITY_VALUE) => scheduled.durability = Durability::Fsync,
                DURABILITY_HEADER => scheduled.durability = Durability::Interval,
                GENERATION_HEADER => scheduled.id = scheduled.id.in_generation(text()?.parse().ok()?),
                ID_HEADER => scheduled.id = ScheduledId::parse(text()?)?,
                _ => scheduled.headers.push((name, value)),
            }
        }
        (!scheduled.topic.is_empty()).then_some(scheduled)
    }
}

/// Returns the headers of an entry. Names that are not UTF-8 are skipped, because the producer API cannot create them.
fn headers<'a>(entry: &Record<'a>) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> {
    entry.headers().filter_map(|header| Some((str::from_utf8(header.key_bytes()).ok()?, header.value())))
}

/// Returns whether `entry` can be the scheduled record that `id` was issued for: its due time matches the id, and it is
/// not a cancellation.
pub(super) fn is_original_entry(entry: &Record<'_>, id: ScheduledId) -> bool {
    id_by_position(entry, id.wheel_slot()) == id && headers(entry).next().is_some_and(|(name, _)| name == TOPIC_HEADER)
}
