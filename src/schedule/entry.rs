//! Scheduled records as they are stored: as they are, with headers that say what is to become of them.

use std::borrow::Cow;

use super::id::ScheduledId;
use crate::client::ProducerRecord;
use crate::record::Record;
use crate::types::{Durability, Timestamp};

/// What the names of our headers begin with. Records of applications have none of these.
pub(super) const PREFIX: &str = "__schedule.";

/// The topic that the record is for. Always the first header, so that a look at it is enough.
const TOPIC: &str = "__schedule.topic";

/// The partition, if it is known already, as a decimal number.
const PARTITION: &str = "__schedule.partition";

/// What the record is to survive, where that is more than its topic promises.
const DURABILITY: &str = "__schedule.durability";

/// The id, once the record is not where it was first.
const ID: &str = "__schedule.id";

/// The id of a record that is cancelled: the entry is nothing but that.
const CANCELLED: &str = "__schedule.cancelled";

pub(super) type HeaderList<'a> = Vec<(&'a str, Option<Cow<'a, [u8]>>)>;

/// A record, and what is to become of it.
pub(super) struct Scheduled<'a> {
    pub(super) topic: &'a str,
    pub(super) partition: Option<i32>,
    pub(super) durability: Durability,
    pub(super) id: ScheduledId,
    /// Those of the application.
    pub(super) headers: Vec<(&'a str, Option<&'a [u8]>)>,
}

/// The headers of a record that is scheduled.
pub(super) fn headers_of<'a>(record: &ProducerRecord<'a>, partition: Option<i32>) -> HeaderList<'a> {
    let text = |text: String| Some(Cow::Owned(text.into_bytes()));
    let mut headers: HeaderList<'a> = vec![(TOPIC, Some(Cow::Borrowed(record.get_topic().as_bytes())))];
    headers.extend(partition.map(|partition| (PARTITION, text(partition.to_string()))));
    let durability = match record.get_durability() {
        Durability::Os => None,
        Durability::Interval => Some(INTERVAL),
        Durability::Fsync => Some(FSYNC),
    };
    headers.extend(durability.map(|durability| (DURABILITY, Some(Cow::Borrowed(durability)))));
    headers.extend(record.get_headers().map(|(name, value)| (name, value.map(Cow::Borrowed))));
    headers
}

const INTERVAL: &[u8] = b"interval";
const FSYNC: &[u8] = b"fsync";

/// The headers of an entry that cancels a record.
pub(super) fn cancellation(id: ScheduledId) -> HeaderList<'static> {
    vec![(CANCELLED, Some(Cow::Owned(id.to_string().into_bytes())))]
}

/// The headers of an entry that goes to another place: with the id, if it is a record that has been nowhere else.
pub(super) fn headers_moved<'a>(entry: &Record<'a>, slot: i32) -> HeaderList<'a> {
    let mut headers: HeaderList<'a> = headers(entry).map(|(name, value)| (name, value.map(Cow::Borrowed))).collect();
    let has_id = headers.iter().any(|(name, _)| *name == ID || *name == CANCELLED);
    if !has_id {
        let id = ScheduledId::new(entry.timestamp(), slot, entry.offset());
        headers.insert(1.min(headers.len()), (ID, Some(Cow::Owned(id.to_string().into_bytes()))));
    }
    headers
}

/// For a batch.
pub(super) fn borrowed<'a>(headers: &'a HeaderList<'_>) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + Clone {
    headers.iter().map(|(name, value)| (*name, value.as_deref()))
}

/// The id of the record that an entry cancels, if that is what it does.
pub(super) fn cancelled(entry: &Record<'_>) -> Option<ScheduledId> {
    let (name, value) = headers(entry).next()?;
    if name == CANCELLED { ScheduledId::parse(str::from_utf8(value?).ok()?) } else { None }
}

/// Returns the topic that an entry is for, unless it is a cancellation.
pub(super) fn topic_of<'a>(entry: &Record<'a>) -> Option<&'a str> {
    let (name, value) = headers(entry).next()?;
    if name == TOPIC { str::from_utf8(value?).ok() } else { None }
}

impl<'a> Scheduled<'a> {
    /// The record in `entry`, which lies in partition `slot`; `None` if there is none.
    pub(super) fn read(entry: &Record<'a>, slot: i32) -> Option<Self> {
        let id = ScheduledId::new(entry.timestamp(), slot, entry.offset());
        let mut scheduled =
            Scheduled { topic: "", partition: None, durability: Durability::Os, id, headers: Vec::new() };
        for (name, value) in headers(entry) {
            let text = || str::from_utf8(value.unwrap_or_default()).ok();
            match name {
                TOPIC => scheduled.topic = text()?,
                PARTITION => scheduled.partition = Some(text()?.parse().ok()?),
                DURABILITY if value == Some(FSYNC) => scheduled.durability = Durability::Fsync,
                DURABILITY => scheduled.durability = Durability::Interval,
                ID => scheduled.id = ScheduledId::parse(text()?)?,
                _ => scheduled.headers.push((name, value)),
            }
        }
        (!scheduled.topic.is_empty()).then_some(scheduled)
    }
}

/// Names that are no text cannot have been sent.
fn headers<'a>(entry: &Record<'a>) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> {
    entry.headers().filter_map(|header| Some((str::from_utf8(header.key_bytes()).ok()?, header.value())))
}

/// Whether an entry can be what `id` is the id of: the record at its first place.
pub(super) fn is_first_place_of(entry: &Record<'_>, id: ScheduledId) -> bool {
    let at: Timestamp = entry.timestamp();
    at == id.at() && headers(entry).next().is_some_and(|(name, _)| name == TOPIC)
}
