//! Parser for `.txnindex` files, in which Kafka lists the aborted transactions of a segment.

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
    let (chunks, remainder) = bytes.as_chunks::<ENTRY_LEN>();
    let mut entries: Vec<AbortedTransaction> = Vec::new();
    for (index, chunk) in chunks.iter().enumerate() {
        let file_pos = (index * ENTRY_LEN) as u64;
        let Some(entry) = parse_entry(chunk) else { break };
        if entry.version != 0 {
            return (
                entries,
                Some((file_pos, format!("the transaction index entry has the unsupported version {}", entry.version))),
            );
        }
        if entry.last_offset < base || entries.last().is_some_and(|last| entry.last_offset <= last.last_offset) {
            let reason = format!(
                "the abort marker at offset {} is out of order or below the segment's base offset",
                entry.last_offset
            );
            return (entries, Some((file_pos, reason)));
        }
        entries.push(entry);
    }
    let torn = (!remainder.is_empty()).then(|| {
        ((bytes.len() - remainder.len()) as u64, "the last entry of the transaction index is incomplete".to_owned())
    });
    (entries, torn)
}

fn parse_entry(bytes: &[u8]) -> Option<AbortedTransaction> {
    let (version, rest) = bytes.split_first_chunk()?;
    let (producer_id, rest) = rest.split_first_chunk()?;
    let (first_offset, rest) = rest.split_first_chunk()?;
    let (last_offset, rest) = rest.split_first_chunk()?;
    let (last_stable_offset, _) = rest.split_first_chunk()?;
    Some(AbortedTransaction {
        version: i16::from_be_bytes(*version),
        producer_id: i64::from_be_bytes(*producer_id),
        first_offset: i64::from_be_bytes(*first_offset),
        last_offset: i64::from_be_bytes(*last_offset),
        last_stable_offset: i64::from_be_bytes(*last_stable_offset),
    })
}
