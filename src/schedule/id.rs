//! The identifier of a scheduled record.

use std::fmt;
use std::str::FromStr;

use crate::error::Error;
use crate::topic::{GENERATION_MAX, Generation};
use crate::types::{Offset, Timestamp};

/// The identifier of a scheduled record, with which it can be [cancelled](crate::Broker::cancel_scheduled). It stays
/// the same however long the record waits. To store it, convert it to a string and parse it later:
///
/// ```
/// use thalweg::producer::ScheduledId;
///
/// let id: ScheduledId = "1750000000000-117-42".parse()?;
/// assert_eq!(id.to_string(), "1750000000000-117-42");
/// assert_eq!(id.at(), 1_750_000_000_000);
/// # Ok::<(), thalweg::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ScheduledId {
    // The due time comes first, so that the derived order sorts ids by due time.
    due_at: Timestamp,
    /// The partition of the schedule topic, and the offset in it, at which the record was first stored. The record may
    /// have been copied elsewhere since.
    wheel_slot: i32,
    /// The offset of the record's first entry, with its [`Generation`] in the upper bits.
    offset: Offset,
}

/// The number of bits of an id's offset that are a position in the log.
const POSITION_BITS: u32 = 40;

impl ScheduledId {
    pub(crate) fn new(at: Timestamp, slot: i32, offset: Offset) -> Self {
        ScheduledId { due_at: at, wheel_slot: slot, offset }
    }

    /// Returns the time for which the record is scheduled, in milliseconds since the Unix epoch.
    pub fn at(&self) -> Timestamp {
        self.due_at
    }

    pub(crate) fn wheel_slot(&self) -> i32 {
        self.wheel_slot
    }

    pub(super) fn in_generation(self, generation: Generation) -> Self {
        ScheduledId { offset: self.offset | Offset::from(generation & GENERATION_MAX) << POSITION_BITS, ..self }
    }

    pub(crate) fn generation(&self) -> Generation {
        (self.offset >> POSITION_BITS) as Generation
    }

    /// Returns the offset of the record's first entry.
    pub(crate) fn offset(&self) -> Offset {
        self.offset & ((1 << POSITION_BITS) - 1)
    }

    pub(crate) fn offset_with_generation(&self) -> Offset {
        self.offset
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-').map(|part| part.bytes().all(|byte| byte.is_ascii_digit()).then_some(part));
        let at = parts.next()??.parse().ok()?;
        let slot = parts.next()??.parse().ok()?;
        let offset = parts.next()??.parse().ok()?;
        parts.next().is_none().then_some(ScheduledId { due_at: at, wheel_slot: slot, offset })
    }
}

impl fmt::Display for ScheduledId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.due_at, self.wheel_slot, self.offset)
    }
}

impl FromStr for ScheduledId {
    type Err = Error;

    /// # Errors
    ///
    /// [`IllegalArgument`](crate::ErrorKind::IllegalArgument) if the text is not a valid id.
    fn from_str(text: &str) -> Result<Self, Error> {
        ScheduledId::parse(text).ok_or_else(|| {
            Error::illegal_argument("invalid id of a scheduled record: expected three numbers separated by \"-\"")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_id_parses_only_from_its_own_text_format() {
        for id in [ScheduledId::new(0, 0, 0), ScheduledId::new(Timestamp::MAX, 255, Offset::MAX)] {
            assert_eq!(id.to_string().parse::<ScheduledId>().unwrap(), id);
        }
        let bad =
            ["", "1", "1-2", "1-2-3-4", "1-2-x", "-1-2-3", "1--2-3", "+1-2-3", " 1-2-3", "1-2-99999999999999999999"];
        for text in bad {
            assert!(text.parse::<ScheduledId>().is_err(), "{text}");
        }
    }
}
