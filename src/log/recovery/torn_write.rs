//! The traces by which an interrupted write differs from later corruption.

use std::io;

use crate::record::{BatchHeader, HEADER_LEN};
use crate::segment::{SegmentEnd, has_valid_batch_after_damage};
use crate::sys::DiskFile;
use crate::types::FilePos;

/// A device writes this many aligned bytes atomically.
pub(crate) const SECTOR_BYTES: u64 = 512;
const SECTOR_LEN: usize = SECTOR_BYTES as usize;

/// Returns whether `len` bytes at `position` of a file lie in one sector, so that a crash leaves all of them or none.
pub(in crate::log) fn is_within_one_sector(position: usize, len: usize) -> bool {
    position % SECTOR_LEN + len <= SECTOR_LEN
}

/// Returns whether the part of `bytes` in any sector is all zeros. They lie at `position` of a file. A write over zeros that
/// a crash has interrupted always leaves such a part.
pub(in crate::log) fn has_blank_part(position: usize, bytes: &[u8]) -> bool {
    let (first, rest) = bytes.split_at(bytes.len().min(SECTOR_LEN - position % SECTOR_LEN));
    [first].into_iter().chain(rest.chunks(SECTOR_LEN)).any(|part| part.iter().all(|byte| *byte == 0))
}

/// Returns the size that the unvalidated batch header at `pos` declares, or `None` if its length field is zero.
pub(crate) fn declared_batch_size(file: &dyn DiskFile, pos: u64) -> io::Result<Option<u64>> {
    let mut bytes = [0; HEADER_LEN];
    file.read_at(&mut bytes, pos)?;
    let header = BatchHeader::from_prefix_unchecked(&bytes).filter(|_| bytes[8..12] != [0; 4]);
    Ok(header.map(|header| header.size().max(HEADER_LEN) as u64))
}

/// Returns whether a part of the invalid batch at `start` seems never to have reached the device.
///
/// A power cut keeps any subset of the unsynced sectors, and the others read as zeros. Intact batches can therefore follow
/// such a batch. A batch that is invalid without a blank sector was changed after it had been written.
pub(crate) fn has_unwritten_sector(file: &dyn DiskFile, start: SegmentEnd) -> io::Result<bool> {
    let first = u64::from(start.file_pos);
    let Some(size) = declared_batch_size(file, first)? else { return Ok(true) };
    let end = first.saturating_add(size).min(file.len()?);
    let leading_zeros = u64::from(start.offset.leading_zeros() / 8);
    let (mut pos, mut sector) = (first, [0; SECTOR_LEN]);
    while pos < end {
        let next = (pos + 1).next_multiple_of(SECTOR_BYTES);
        let read = file.read_at(&mut sector[..(next - pos) as usize], pos)?;
        if first + leading_zeros < next && sector.iter().take(read).all(|byte| *byte == 0) {
            // If another batch comes first, the declared size is corrupt, and these zeros lie outside the batch.
            let before = start.file_pos..FilePos::try_from(pos).unwrap_or(FilePos::MAX);
            return Ok(!has_valid_batch_after_damage(file, before, start.offset, start.offset.saturating_add(1))?);
        }
        pos = next;
    }
    Ok(false)
}
