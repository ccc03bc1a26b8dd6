//! A position in a partition, as given on the command line.

use thalweg::admin::OffsetReset;
use thalweg::fetch::{OffsetSpec, Partition};
use thalweg::{Offset, Timestamp};

use crate::failure::{CommandError, Result};
use crate::units::{other_reading_of_number, parse_timestamp};

/// The longest number that is an offset. A longer one is a time in milliseconds.
const MAX_OFFSET_CHARS: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    Beginning,
    End,
    Offset(Offset),
    /// A number with a sign, whose origin depends on the command.
    Relative(i64),
    Time(Timestamp),
}

impl Position {
    /// Returns the reset of a group to this position. A relative one counts from the group's offset.
    pub(crate) fn to_reset(self) -> OffsetReset {
        match self {
            Position::Beginning => OffsetReset::Earliest,
            Position::End => OffsetReset::Latest,
            Position::Offset(offset) => OffsetReset::To(offset),
            Position::Relative(distance) => OffsetReset::ShiftBy(distance),
            Position::Time(time) => OffsetReset::ToTime(time),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match (text.to_ascii_lowercase().as_str(), text.parse::<i64>()) {
            ("beginning" | "earliest", _) => Ok(Position::Beginning),
            ("end" | "latest", _) => Ok(Position::End),
            (_, Ok(number)) if text.starts_with(['+', '-']) => Ok(Position::Relative(number)),
            (_, Ok(number)) if text.len() <= MAX_OFFSET_CHARS => Ok(Position::Offset(number)),
            _ => parse_timestamp(text).map(Position::Time).map_err(|reason| {
                if reason.starts_with("ambiguous") {
                    return reason;
                }
                "invalid position: expected an offset, `beginning`, `end` or a time, such as 1200, -10, yesterday or \"15m ago\""
                    .to_owned()
            }),
        }
    }

    /// Refuses an offset that lies beyond `end` and could also be a time. Taking it for an offset would skip all records.
    pub(crate) fn check_unambiguous(self, end: Offset) -> Result<()> {
        match self {
            Position::Offset(offset)
                if end < offset
                    && let Some(reading) = other_reading_of_number(offset) =>
            {
                Err(CommandError::Usage(format!("the offsets end at {end}, and {reading}")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the offset in `partition`, whose end is computed only if it is needed. A negative number counts back from there.
    pub(crate) fn offset_in(self, partition: &Partition, end: impl FnOnce() -> Result<Offset>) -> Result<Offset> {
        Ok(match self {
            Position::Beginning => partition.log_start()?,
            Position::End => end()?,
            Position::Relative(distance @ ..0) => end()?.saturating_add(distance).max(partition.log_start()?),
            Position::Offset(offset) | Position::Relative(offset) => offset,
            Position::Time(time) => {
                partition.list_offset(OffsetSpec::Timestamp(time))?.map_or_else(end, |found| Ok(found.offset))?
            }
        })
    }
}
