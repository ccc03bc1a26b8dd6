//! Parser for `.txnindex` files, in which Kafka lists the aborted transactions of a segment.

use crate::primitive::{Malformed, Reader};
use crate::types::Offset;

/// Size of an index entry in bytes (Kafka's `AbortedTxn.json`).
const ENTRY_LEN: usize = 34;

/// An entry of a `<base>.txnindex` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::check) struct AbortedTransaction {
    pub(in crate::check) version: i16,
    pub(in crate::check) producer_id: i64,
    pub(in crate::check) first_offset: Offset,
    /// The offset of the transaction's abort marker.
    pub(in crate::check) last_offset: Offset,
    pub(in crate::check) last_stable_offset: Offset,
}

/// Parses the index up to its first invalid entry. Returns the valid entries and, if there is an invalid one, its byte
/// position and the reason.
pub(in crate::check) fn parse_txn_index(
    bytes: &[u8],
    base: Offset,
) -> (Vec<AbortedTransaction>, Option<(u64, String)>) {
    let mut entries: Vec<AbortedTransaction> = Vec::new();
    for (index, chunk) in bytes.chunks(ENTRY_LEN).enumerate() {
        let is_in_order = |offset| base <= offset && entries.last().is_none_or(|last| last.last_offset < offset);
        let reason = match parse_entry(Reader::new(chunk)) {
            Ok(entry) if entry.version == 0 && is_in_order(entry.last_offset) => {
                entries.push(entry);
                continue;
            }
            Ok(AbortedTransaction { version: 0, last_offset, .. }) => {
                format!("the abort marker at offset {last_offset} is out of order or below the segment's base offset")
            }
            Ok(entry) => format!("the transaction index entry has the unsupported version {}", entry.version),
            Err(_) => "the last entry of the transaction index is incomplete".to_owned(),
        };
        return (entries, Some(((index * ENTRY_LEN) as u64, reason)));
    }
    (entries, None)
}

fn parse_entry(mut fields: Reader<'_>) -> Result<AbortedTransaction, Malformed> {
    Ok(AbortedTransaction {
        version: fields.i16()?,
        producer_id: fields.i64()?,
        first_offset: fields.i64()?,
        last_offset: fields.i64()?,
        last_stable_offset: fields.i64()?,
    })
}
