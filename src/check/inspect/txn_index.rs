//! Parser for `.txnindex` files, in which Kafka lists the aborted transactions of a segment.

use crate::log::TxnIndexEntry;
use crate::primitive::{Malformed, Reader};
use crate::types::Offset;

/// Size of an index entry in bytes (Kafka's `AbortedTxn.json`).
const ENTRY_LEN: usize = 34;

/// Parses the index up to its first invalid entry. Returns the valid entries and, if there is an invalid one, its byte
/// position and the reason.
pub(in crate::check) fn parse_txn_index(bytes: &[u8], base: Offset) -> (Vec<TxnIndexEntry>, Option<(u64, String)>) {
    let mut entries: Vec<TxnIndexEntry> = Vec::new();
    for (index, chunk) in bytes.chunks(ENTRY_LEN).enumerate() {
        let is_in_order = |offset| base <= offset && entries.last().is_none_or(|last| last.last_offset < offset);
        let reason = match parse_entry(Reader::new(chunk)) {
            Ok((0, entry)) if is_in_order(entry.last_offset) => {
                entries.push(entry);
                continue;
            }
            Ok((0, TxnIndexEntry { last_offset, .. })) => {
                format!("the abort marker at offset {last_offset} is out of order or below the segment's base offset")
            }
            Ok((version, _)) => format!("the transaction index entry has the unsupported version {version}"),
            Err(_) => "the last entry of the transaction index is incomplete".to_owned(),
        };
        return (entries, Some(((index * ENTRY_LEN) as u64, reason)));
    }
    (entries, None)
}

/// Returns the version of an entry, and its other fields.
fn parse_entry(mut fields: Reader<'_>) -> Result<(i16, TxnIndexEntry), Malformed> {
    let version = fields.i16()?;
    let entry = TxnIndexEntry {
        producer_id: fields.i64()?,
        first_offset: fields.i64()?,
        last_offset: fields.i64()?,
        last_stable_offset: fields.i64()?,
    };
    Ok((version, entry))
}
