//! Dead letters on which a worker has failed in turn.
//!
//! The new letter needs the headers `__dlq.errors.*` for itself, so it keeps those of the old one as `__dlq.inner.*`. A redrive returns
//! a *copy* with only these inner headers. Its worker gets the original job's id and reason, while the old letter remains the one that is
//! listed, redriven and discarded.

use crate::record::Record;
use crate::types::Offset;

const OUTER_PREFIX: &str = "__dlq.errors.";

/// Prefix of the headers that describe the old letter.
pub(crate) const INNER_PREFIX: &str = "__dlq.inner.";

/// Every dead letter has this header.
const ORIGIN_HEADER: &str = "__dlq.errors.topic";

/// The partition number and the offset of the old letter, separated by a colon.
const POSITION_HEADER: &str = "__dlq.inner.position";

type OwnedHeaders = Vec<(String, Option<Vec<u8>>)>;

fn is_letter(headers: &OwnedHeaders) -> bool {
    headers.iter().any(|(name, _)| name == ORIGIN_HEADER)
}

fn replace_prefix(headers: &mut OwnedHeaders, old: &str, new: &str) {
    for (name, _) in headers.iter_mut().filter(|(name, _)| name.starts_with(old)) {
        name.replace_range(..old.len(), new);
    }
}

/// Turns the headers of a dead letter into inner ones. Those of any other record stay as they are.
///
/// `position` is the letter's partition number and offset, if it is stored in this directory.
pub(crate) fn nest_letter_headers(headers: &mut OwnedHeaders, position: Option<(i32, Offset)>) {
    if is_letter(headers) {
        headers.retain(|(name, _)| !name.starts_with(INNER_PREFIX));
        replace_prefix(headers, OUTER_PREFIX, INNER_PREFIX);
        let text = position.map(|(partition, offset)| format!("{partition}:{offset}"));
        headers.extend(text.map(|text| (POSITION_HEADER.to_owned(), Some(text.into_bytes()))));
    }
}

/// Removes the headers that make a record a dead letter, and a position that has no meaning in another store.
#[cfg(feature = "kafka")]
pub(crate) fn remove_letter_headers(headers: &mut OwnedHeaders) {
    headers.retain(|(name, _)| !name.starts_with(OUTER_PREFIX) && name != POSITION_HEADER);
}

/// Gives a copy the headers of its old letter. Those of any other record stay as they are.
pub(crate) fn restore_letter_headers(headers: &mut OwnedHeaders) {
    if !is_letter(headers) {
        headers.retain(|(name, _)| name != POSITION_HEADER);
        replace_prefix(headers, INNER_PREFIX, OUTER_PREFIX);
    }
}

/// The role of a record in a dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) enum LetterKind {
    Letter,
    /// A copy of the letter at this position in the same topic.
    Copy {
        partition: i32,
        offset: Offset,
    },
}

impl LetterKind {
    /// Returns `None` for an ordinary record.
    pub(in crate::share) fn of(record: &Record<'_>) -> Option<Self> {
        if record.headers().get(ORIGIN_HEADER).is_some() {
            return Some(LetterKind::Letter);
        }
        let position = str::from_utf8(record.headers().get(POSITION_HEADER)?.value()?).ok()?;
        let (partition, offset) = position.split_once(':')?;
        Some(LetterKind::Copy { partition: partition.parse().ok()?, offset: offset.parse().ok()? })
    }
}
