//! The traces by which an interrupted write differs from later corruption.

use std::io;
use std::ops::{ControlFlow, Range};

use crate::collections::SharedSort;
use crate::record::{BatchHeader, HEADER_LEN, Malformed, crc32c_append};
use crate::segment::{Damage, ExpectedOffsets, SegmentEnd, has_valid_batch_after_damage, scan_until};
use crate::sys::{DiskFile, SECTOR_BYTES, read_into};
use crate::types::{FilePos, Offset};

const SECTOR_LEN: usize = SECTOR_BYTES as usize;

/// What has made a batch invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DamageOrigin {
    TornWrite,
    /// It looks like corruption, but a power cut can imitate that.
    Unknown,
    Corruption,
}

/// Returns whether `len` bytes at `position` of a file lie in one sector, so that a crash leaves all of them or none.
pub(in crate::log) fn is_within_one_sector(position: usize, len: usize) -> bool {
    position % SECTOR_LEN + len <= SECTOR_LEN
}

/// Returns whether the part of `bytes` in any sector is all zeros. They lie at `position` of a file. A write over zeros that
/// a crash has interrupted always leaves such a part.
pub(in crate::log) fn has_blank_part(position: usize, bytes: &[u8]) -> bool {
    let (first, rest) = bytes.split_at(bytes.len().min(SECTOR_LEN - position % SECTOR_LEN));
    [first].into_iter().chain(rest.chunks(SECTOR_LEN)).any(is_blank)
}

/// Returns the size that the unvalidated batch header at `pos` declares, or `None` if its length field is zero.
pub(crate) fn declared_batch_size(file: &dyn DiskFile, pos: u64) -> io::Result<Option<u64>> {
    let mut bytes = [0; HEADER_LEN];
    file.read_at(&mut bytes, pos)?;
    let header = BatchHeader::from_prefix_unchecked(&bytes).filter(|_| bytes[8..12] != [0; 4]);
    Ok(header.map(|header| header.size().max(HEADER_LEN) as u64))
}

/// The batch size up to which other damage resembles one wrong byte in fewer than one of a thousand cases.
const RELIABLY_LOCATED_BATCH_BYTES: u64 = 16 << 10;

/// Returns whether a part of the invalid batch at `start` seems never to have reached the device.
///
/// A power cut keeps any subset of the unsynced sectors, so intact batches can follow such a batch. In doubt the result is
/// false, because a repair then keeps those batches.
pub(crate) fn is_explained_by_power_cut(file: &dyn DiskFile, start: SegmentEnd) -> io::Result<bool> {
    let (first, len) = (u64::from(start.file_pos), file.len()?);
    let Some(size) = declared_batch_size(file, first)? else { return Ok(true) };
    let offsets = ExpectedOffsets::new(start.offset, 0);
    let range = start.file_pos..FilePos::try_from(len).unwrap_or(FilePos::MAX);
    // Records can look like unwritten sectors, so only the bytes that can explain the damage are examined.
    let damage = scan_until(file, range.clone(), offsets, &mut |_, _| ControlFlow::Break(()))?.damage;
    let (suspect, is_one_byte) = match damage {
        Some(Damage::Malformed(Malformed::BadCrc { stored, computed })) => {
            let batch = first..first + size;
            match locate_single_wrong_byte(stored ^ computed, batch.clone()) {
                Some((pos, bits)) if bits.is_power_of_two() || size <= RELIABLY_LOCATED_BATCH_BYTES => {
                    (pos..pos + 1, true)
                }
                located => (batch, located.is_some()),
            }
        }
        _ => (first..first + HEADER_LEN as u64, false),
    };
    let leading_zeros = u64::from(start.offset.leading_zeros() / 8); // of the base offset, with which a batch begins
    let (mut pos, mut buffer) = (first.max(suspect.start - suspect.start % SECTOR_BYTES), [0; SECTOR_BYTES as usize]);
    while pos < suspect.end.min(len) {
        let next = (pos + 1).next_multiple_of(SECTOR_BYTES);
        let read = file.read_at(&mut buffer[..(next - pos) as usize], pos)?;
        // The first sector counts from the start of the batch, because a replay may have restored the bytes before it.
        let sector = &buffer[..read];
        let is_unwritten = if is_blank(sector) {
            first + leading_zeros < next
        } else {
            let batch_part_len = (first + size).saturating_sub(pos);
            (!is_one_byte || read == 1 || is_last_batch_end(sector, batch_part_len, start.offset)) && is_noise(sector)
        };
        if is_unwritten {
            // If another batch comes first, the declared size is corrupt, and this sector lies outside the batch.
            let before = start.file_pos..FilePos::try_from(pos).unwrap_or(FilePos::MAX);
            return Ok(!has_valid_batch_after_damage(file, before, start.offset, start.offset.saturating_add(1))?);
        }
        pos = next;
    }
    // A short write can end inside a sector. It leaves zeros from there on, which must cover enough bytes to explain the damage.
    let unwritten_len = match damage {
        Some(Damage::Malformed(Malformed::BadCrc { stored, computed })) => shortest_wrong_tail(stored ^ computed),
        _ => 2,
    };
    let unwritten = suspect.start.max(suspect.end.saturating_sub(unwritten_len))..(first + size).min(len);
    Ok(!unwritten.is_empty()
        && is_blank_range(file, unwritten)?
        && !has_valid_batch_after_damage(file, range, start.offset, start.offset.saturating_add(1))?)
}

/// Returns whether `sector` has only the last few bytes of the batch at `offset`, and no batch follows them. Noise can then differ from
/// the batch in only one byte. A following batch can pass for noise if it is compressed, so its base offset decides.
fn is_last_batch_end(sector: &[u8], batch_part_len: u64, offset: Offset) -> bool {
    let is_successor = |bytes: &[u8; 8]| (0..1 << 32).contains(&Offset::from_be_bytes(*bytes).wrapping_sub(offset));
    batch_part_len <= 4
        && sector.get(batch_part_len as usize..).and_then(<[u8]>::first_chunk).is_some_and(|bytes| !is_successor(bytes))
}

/// Returns whether a large invalid batch at `start` has a sector that may be unwritten. Its checksum can resemble one wrong byte by chance.
pub(super) fn has_suspicious_sector(file: &dyn DiskFile, start: SegmentEnd) -> io::Result<bool> {
    let first = u64::from(start.file_pos);
    let size = declared_batch_size(file, first)?.unwrap_or(0);
    let mut buffer = [0; SECTOR_LEN];
    for pos in (first.next_multiple_of(SECTOR_BYTES)..(first + size).min(file.len()?)).step_by(SECTOR_LEN) {
        let read = file.read_at(&mut buffer, pos)?;
        if is_blank(&buffer[..read]) || RELIABLY_LOCATED_BATCH_BYTES < size && is_noise(&buffer[..read]) {
            return is_checksum_wrong(file, start);
        }
    }
    Ok(false)
}

fn is_checksum_wrong(file: &dyn DiskFile, start: SegmentEnd) -> io::Result<bool> {
    let range = start.file_pos..FilePos::try_from(file.len()?).unwrap_or(FilePos::MAX);
    let found = scan_until(file, range, ExpectedOffsets::new(start.offset, 0), &mut |_, _| ControlFlow::Break(()))?;
    Ok(matches!(found.damage, Some(Damage::Malformed(Malformed::BadCrc { .. }))))
}

/// The largest batch in which [`has_one_wrong_byte`] looks for one.
const SEARCHED_BATCH_BYTES_MAX: u64 = 16 << 20;

/// Returns whether the invalid batch at `start` would be intact with another value of one byte, which is not zero. An interrupted write
/// leaves only zeros in place of its bytes, so this batch was once complete.
pub(super) fn has_one_wrong_byte(file: &dyn DiskFile, start: SegmentEnd) -> io::Result<bool> {
    const SIZE_FIELD: Range<usize> = 8..12;
    const CRC_FIELD: Range<usize> = 17..21;
    let (first, mut bytes) = (u64::from(start.file_pos), Vec::new());
    let Some(size) = declared_batch_size(file, first)? else { return Ok(false) };
    read_into(file, first, file.len()?.saturating_sub(first).min(SEARCHED_BATCH_BYTES_MAX) as usize, &mut bytes)?;
    let Some(header) = BatchHeader::from_prefix_unchecked(&bytes).filter(|it| it.crc() != 0) else { return Ok(false) };
    let differs_in_one_byte = |found: &[u8], right: &[u8]| {
        let mut wrong = found.iter().zip(right).filter(|(found, right)| found != right);
        wrong.next().is_some_and(|(found, _)| *found != 0) && wrong.next().is_none()
    };
    if let Some(records) = bytes.get(HEADER_LEN..size as usize) {
        let crc = crc32c_append(header.crc_of_header(), records);
        if crc == header.crc() {
            return Ok(differs_in_one_byte(&bytes[..8], &start.offset.to_be_bytes()) || ![0, 2].contains(&bytes[16]));
        }
        let located = locate_single_wrong_byte(crc ^ header.crc(), CRC_FIELD.end as u64..size);
        let located = located.filter(|(_, bits)| bits.is_power_of_two() || size <= RELIABLY_LOCATED_BATCH_BYTES);
        if located.is_some_and(|(pos, _)| bytes[pos as usize] != 0)
            || differs_in_one_byte(&bytes[CRC_FIELD], &crc.to_be_bytes())
        {
            return Ok(true);
        }
    }
    let mut sizes =
        Vec::from_iter(SIZE_FIELD.flat_map(|pos| (0..=u8::MAX).map(move |byte| (pos, byte))).map(|(pos, byte)| {
            let mut field = [bytes[8], bytes[9], bytes[10], bytes[11]];
            field[pos - SIZE_FIELD.start] = byte;
            SIZE_FIELD.end + u32::from_be_bytes(field) as usize
        }));
    sizes.shared_sort();
    let (mut end, mut crc) = (HEADER_LEN, header.crc_of_header());
    Ok(sizes.into_iter().filter(|size| (HEADER_LEN..=bytes.len()).contains(size)).any(|size| {
        crc = crc32c_append(crc, &bytes[std::mem::replace(&mut end, size)..size]);
        crc == header.crc()
    }))
}

fn is_blank_range(file: &dyn DiskFile, range: Range<u64>) -> io::Result<bool> {
    let mut buffer = [0; SECTOR_LEN];
    for pos in range.clone().step_by(SECTOR_LEN) {
        let read = file.read_at(&mut buffer[..(range.end - pos).min(SECTOR_BYTES) as usize], pos)?;
        if !is_blank(&buffer[..read]) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether a sector has only zeros, as an unwritten one usually does.
pub(crate) fn is_blank(sector: &[u8]) -> bool {
    sector.iter().all(|byte| *byte == 0)
}

/// Returns whether a sector looks random, as an unwritten one does on an encrypted device. One with a batch header seldom does.
pub(crate) fn is_noise(sector: &[u8]) -> bool {
    let mut is_present = [false; 256];
    for byte in sector {
        is_present[usize::from(*byte)] = true;
    }
    let distinct = is_present.iter().filter(|is_present| **is_present).count();
    let expected = 256.0 * (1.0 - (sector.len() as f64 / -256.0).exp());
    0.7 * expected <= distinct as f64 && !sector.windows(4).any(is_blank)
}

/// Returns the position and the changed bits of the one byte in `batch` that explains `difference`, the XOR of the stored and
/// the computed checksum. A CRC is linear, so running it backward from the difference arrives at those bits.
fn locate_single_wrong_byte(mut difference: u32, batch: Range<u64>) -> Option<(u64, u8)> {
    batch.rev().find_map(|pos| {
        difference = rewind_by_one_byte(difference);
        Some((pos, u8::try_from(difference).ok()?))
    })
}

/// Returns the smallest number of wrong bytes at the end of a batch that explains `difference`. Four bytes explain any.
fn shortest_wrong_tail(mut difference: u32) -> u64 {
    let explains = |len: &u64| {
        difference = rewind_by_one_byte(difference);
        difference >> (8 * len) == 0
    };
    (1..4).find(explains).unwrap_or(4)
}

fn rewind_by_one_byte(difference: u32) -> u32 {
    const CRC32C_POLYNOMIAL: u32 = 0x82f6_3b78;
    (0..8).fold(difference, |bits, _| if bits >> 31 == 0 { bits << 1 } else { ((bits ^ CRC32C_POLYNOMIAL) << 1) | 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_shows_whether_only_the_last_bytes_are_wrong() {
        let tail = |found: &[u8]| shortest_wrong_tail(crc32c_append(0, b"abcdefgh") ^ crc32c_append(0, found));
        assert_eq!([tail(b"abcdefg\0"), tail(b"abcdef\0\0"), tail(b"abcde\0\0\0"), tail(b"a??defgh")], [1, 2, 3, 4]);
    }

    #[test]
    fn following_batch_that_looks_like_noise_rules_out_an_unwritten_sector() {
        let offset: Offset = 5_000_000_000;
        let mut sector: Vec<u8> = (0..=u8::MAX).cycle().skip(1).take(SECTOR_LEN).collect();
        assert!(is_last_batch_end(&sector, 1, offset));
        sector[1..9].copy_from_slice(&(offset + 10).to_be_bytes());
        assert!(is_noise(&sector));
        assert!(!is_last_batch_end(&sector, 1, offset));
        assert!(!is_last_batch_end(&sector[..8], 1, offset), "the file ends before a base offset would");
    }
}
