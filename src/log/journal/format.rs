//! The bytes of the journal's files.
//!
//! A file is a sequence of frames, followed by zeros or by frames from before the file was reused. A frame is the unit
//! that is written and synced. It has a header and any number of entries, and is padded to a multiple of 8 bytes. An
//! entry has a header, the name of its topic, and whole record batches as they are in the segment. Numbers are big-endian.
//!
//! A frame is written as whole blocks, as the page cache would write it. Its first block repeats the end of the previous
//! frame, so that a torn write cannot change that frame.

use std::ops::Range;

use uuid::Uuid;
use zerocopy::big_endian::{I32, I64, U16, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::log::recovery::torn_write::{has_blank_part, is_within_one_sector};
use crate::record::Batch;
use crate::segment::SegmentEnd;
use crate::sys::{BLOCK_BYTES, BlockBuffer, CopySource};
use crate::types::{FilePos, Offset, TopicPartition};

/// The number of a frame. The first frame of a journal has number 0, and each later frame the next higher one.
pub(super) type Sequence = i64;

const MAGIC: [u8; 4] = *b"TWJ2";
pub(super) const FRAME_HEADER_LEN: usize = size_of::<FrameHeader>();
pub(super) const FRAME_ALIGNMENT: usize = 8;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct FrameHeader {
    magic: [u8; 4],
    entries_len: U32,
    sequence: I64,
    /// All frames before this one are retired.
    oldest_needed: I64,
    /// CRC-32 of the entries.
    entries_crc: U32,
    /// CRC-32 of the journal's id and of the fields above. The id is random, so neither a user's record nor a leftover of
    /// another journal can pass for a frame.
    header_crc: U32,
}

impl FrameHeader {
    fn expected_crc(&self, journal_id: u64) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&journal_id.to_be_bytes());
        hasher.update(self.as_bytes().get(..FRAME_HEADER_LEN - 4).unwrap_or_default());
        hasher.finalize()
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct EntryHeader {
    topic_id: [u8; 16],
    partition: I32,
    segment_base: I64,
    first_offset: I64,
    file_pos: U32,
    batches_len: U32,
    topic_len: U16,
}

/// The log and the place in it to which the batches of an entry belong.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryLocation<'a> {
    pub(super) topic: &'a str,
    pub(super) topic_id: Uuid,
    pub(super) partition: i32,
    pub(super) segment_base: Offset,
    pub(super) start: SegmentEnd,
}

/// A parsed entry, whose batches are valid and have consecutive offsets.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    pub(super) location: EntryLocation<'a>,
    pub(super) end: SegmentEnd,
    pub(super) batches: &'a [u8],
}

/// Returns the size in bytes of an entry.
pub(super) fn entry_len(partition: &TopicPartition, batches_len: usize) -> usize {
    size_of::<EntryHeader>() + partition.topic().len() + batches_len
}

/// A frame that is being assembled in memory. Its buffer is reused for later frames.
///
/// The buffer holds the blocks of the file that the frame touches, so that they can be written with direct I/O.
#[derive(Debug, Default)]
pub(super) struct FrameBuffer {
    /// The bytes after the frame stay initialized, so that batches can be read straight into them.
    blocks: BlockBuffer,
    /// The position of the frame in `blocks`.
    start: usize,
    end: usize,
}

impl FrameBuffer {
    /// Starts a frame without entries, which will be stored at `position` in its file.
    pub(super) fn start_at(&mut self, position: usize) {
        self.start = position % BLOCK_BYTES;
        self.end = self.start;
        self.extend(FRAME_HEADER_LEN);
    }

    /// Returns the size of the frame in bytes, without padding.
    pub(super) fn len(&self) -> usize {
        self.end - self.start
    }

    /// Returns whether the buffer is small, or its frame has needed much of it.
    pub(super) fn is_worth_keeping(&self) -> bool {
        self.blocks.bytes().len() <= (256 << 10).max(8 * self.end)
    }

    fn extend(&mut self, len: usize) -> &mut [u8] {
        let range = self.end..self.end + len;
        self.end = range.end;
        self.blocks.grow_to(range.end);
        self.blocks.bytes_mut().get_mut(range).unwrap_or_default()
    }

    /// Adds an entry with the batches up to `end`, which `read` must copy into its argument. Returns false and adds
    /// nothing if `read` fails, or if it has read other bytes than the expected batches from their file.
    pub(super) fn try_push(
        &mut self,
        location: EntryLocation<'_>,
        end: SegmentEnd,
        read: impl FnOnce(&mut [u8]) -> Option<CopySource>,
    ) -> bool {
        let (old_end, batches_len) = (self.end, end.file_pos - location.start.file_pos);
        let header = EntryHeader {
            topic_id: location.topic_id.into_bytes(),
            partition: location.partition.into(),
            segment_base: location.segment_base.into(),
            first_offset: location.start.offset.into(),
            file_pos: location.start.file_pos.into(),
            batches_len: batches_len.into(),
            topic_len: (location.topic.len() as u16).into(), // a topic name has at most 249 bytes
        };
        for part in [header.as_bytes(), location.topic.as_bytes()] {
            self.extend(part.len()).copy_from_slice(part);
        }
        let batches = self.extend(batches_len as usize);
        let is_valid = match read(batches) {
            Some(CopySource::Memory) => true,
            Some(CopySource::File) => end_of_valid_batches(batches, location.start) == Some(end),
            None => false,
        };
        if !is_valid {
            self.end = old_end;
        }
        is_valid
    }

    /// Fills in the header and the padding.
    pub(super) fn finish(&mut self, journal_id: u64, sequence: Sequence, oldest_needed: Sequence) {
        let entries = self.blocks.bytes().get(self.start + FRAME_HEADER_LEN..self.end).unwrap_or_default();
        let mut header = FrameHeader {
            magic: MAGIC,
            entries_len: (entries.len() as u32).into(), // a frame is no larger than a file
            sequence: sequence.into(),
            oldest_needed: oldest_needed.into(),
            entries_crc: crc32fast::hash(entries).into(),
            header_crc: 0.into(),
        };
        header.header_crc = header.expected_crc(journal_id).into();
        let frame = self.blocks.bytes_mut().get_mut(self.start..).unwrap_or_default();
        let _ = header.write_to_prefix(frame); // `start_at` has made room for it
        self.extend(self.end.next_multiple_of(FRAME_ALIGNMENT) - self.end).fill(0);
    }

    /// Returns the blocks to write for a finished frame: the end of the `previous` frame if they share a block, the frame,
    /// and zeros. Returns `None` if the frame starts within a block, but not where `previous` ends.
    pub(super) fn whole_blocks_after(&mut self, previous: &FrameBuffer) -> Option<&[u8]> {
        let blocks = self.blocks.bytes_mut().get_mut(..self.end.next_multiple_of(BLOCK_BYTES))?;
        if self.start > 0 {
            let shared = previous.blocks.bytes().get(previous.end / BLOCK_BYTES * BLOCK_BYTES..previous.end)?;
            blocks.get_mut(..self.start).filter(|head| head.len() == shared.len())?.copy_from_slice(shared);
        }
        blocks.get_mut(self.end..)?.fill(0);
        Some(blocks)
    }
}

/// A frame with a valid header.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub(super) sequence: Sequence,
    pub(super) oldest_needed: Sequence,
    /// The position of the entries in the file, or `None` if they are incomplete or fail their checksum.
    pub(super) entries: Option<Range<usize>>,
    /// The position of the header and the entries in the file.
    pub(super) extent: Range<usize>,
}

impl Frame {
    /// Returns whether a crash can explain why the entries in `file` are invalid, provided that this is the newest frame.
    pub(super) fn may_be_torn(&self, file: &[u8]) -> bool {
        // A file gets its full length first. It holds only zeros after the frames until a retirement allows its reuse.
        let Some(bytes) = file.get(self.extent.clone()) else { return false };
        !is_within_one_sector(self.extent.start, bytes.len())
            && (self.oldest_needed > 0 || has_blank_part(self.extent.start, bytes))
    }

    /// Returns the position of the next frame, if that is in the same file.
    pub(super) fn next_position(&self) -> usize {
        self.extent.end.next_multiple_of(FRAME_ALIGNMENT)
    }
}

/// Returns whether the frame `sequence` was written at `position` of `file`, although no valid header has that number. The
/// header was then corrupted in one field, and the others still fit.
pub(super) fn has_corrupt_header(file: &[u8], position: usize, journal_id: u64, sequence: Sequence) -> bool {
    let Some((header, rest)) = file.get(position..).and_then(|bytes| FrameHeader::ref_from_prefix(bytes).ok()) else {
        return false;
    };
    let is_next = header.magic == MAGIC && header.sequence == sequence;
    // A crash can leave either part of a header that spans two sectors. The checksums are in its last part.
    let entries = rest.get(..header.entries_len.get() as usize).filter(|entries| !entries.is_empty());
    let is_complete = is_within_one_sector(position, FRAME_HEADER_LEN)
        || is_next && entries.is_some_and(|entries| header.entries_crc == crc32fast::hash(entries));
    let corrected = FrameHeader { magic: MAGIC, sequence: sequence.into(), ..*header };
    is_complete && (is_next || header.header_crc == corrected.expected_crc(journal_id))
}

/// Returns whether a file starts like a frame, of any journal.
pub(super) fn starts_with_frame(file: &[u8]) -> bool {
    file.starts_with(&MAGIC)
}

/// Returns all frames in a file of the journal `journal_id`. The search continues past invalid bytes, because a later
/// frame proves that those bytes are damaged and not merely torn.
pub(super) fn find_frames(file: &[u8], journal_id: u64) -> Vec<Frame> {
    let (mut frames, mut position) = (Vec::new(), 0);
    while let Some(rest) = file.get(position..).filter(|rest| !rest.is_empty()) {
        let header = rest.starts_with(&MAGIC).then(|| FrameHeader::ref_from_prefix(rest).ok()).flatten();
        let Some((header, _)) = header.filter(|(header, _)| header.header_crc == header.expected_crc(journal_id))
        else {
            position += FRAME_ALIGNMENT;
            continue;
        };
        let start = position + FRAME_HEADER_LEN;
        let range = start..start.saturating_add(header.entries_len.get() as usize);
        let is_intact = file.get(range.clone()).is_some_and(|entries| header.entries_crc == crc32fast::hash(entries));
        position = range.end.min(file.len()).next_multiple_of(FRAME_ALIGNMENT);
        frames.push(Frame {
            sequence: header.sequence.get(),
            oldest_needed: header.oldest_needed.get(),
            extent: start - FRAME_HEADER_LEN..range.end,
            entries: is_intact.then_some(range),
        });
    }
    frames
}

/// Parses the entries of a frame. Returns `None` if any of them is malformed.
pub(super) fn parse_entries(mut bytes: &[u8]) -> Option<Vec<Entry<'_>>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let (header, rest) = EntryHeader::ref_from_prefix(bytes).ok()?;
        let (topic, rest) = rest.split_at_checked(header.topic_len.get().into())?;
        let (batches, rest) = rest.split_at_checked(header.batches_len.get() as usize)?;
        let location = EntryLocation {
            topic: str::from_utf8(topic).ok()?,
            topic_id: Uuid::from_bytes(header.topic_id),
            partition: header.partition.get(),
            segment_base: header.segment_base.get(),
            start: SegmentEnd { offset: header.first_offset.get(), file_pos: header.file_pos.get() },
        };
        let end = end_of_valid_batches(batches, location.start)?;
        let is_in_segment = (0..=location.start.offset).contains(&location.segment_base)
            && end.offset - location.segment_base <= 1 << 31;
        if !is_in_segment || batches.is_empty() || location.partition < 0 {
            return None;
        }
        entries.push(Entry { location, end, batches });
        bytes = rest;
    }
    Some(entries)
}

/// Returns where `bytes` end in their segment, if they are whole batches with valid checksums that continue the log at
/// `start`.
pub(super) fn end_of_valid_batches(mut bytes: &[u8], start: SegmentEnd) -> Option<SegmentEnd> {
    let file_pos = start.file_pos.checked_add(FilePos::try_from(bytes.len()).ok()?)?;
    let mut offset = start.offset;
    while !bytes.is_empty() {
        let batch = Batch::parse_first(bytes).ok()??;
        if batch.base_offset() != offset || batch.verify_crc().is_err() {
            return None;
        }
        (offset, bytes) = (batch.next_offset(), bytes.get(batch.size()..)?);
    }
    (file_pos <= i32::MAX as FilePos).then_some(SegmentEnd { offset, file_pos })
}

/// Parses `file` as a file of the journal 0. Checks that its frames and entries lie within it, in order.
#[cfg(feature = "_fuzzing")]
pub(crate) fn check_frames(file: &[u8]) {
    let mut next_position = 0;
    for frame in find_frames(file, 0) {
        assert!(next_position <= frame.extent.start && frame.extent.start + FRAME_HEADER_LEN <= file.len());
        next_position = frame.next_position();
        frame.may_be_torn(file);
        has_corrupt_header(file, next_position, 0, frame.sequence.wrapping_add(1));
        let Some(bytes) = frame.entries.and_then(|range| file.get(range)) else { continue };
        for Entry { location, end, batches } in parse_entries(bytes).unwrap_or_default() {
            assert!(location.segment_base <= location.start.offset && location.start.offset < end.offset);
            assert_eq!((end.file_pos - location.start.file_pos) as usize, batches.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a finished frame at `position` whose entries are `len` bytes of ones.
    fn frame(mut buffer: FrameBuffer, position: usize, sequence: Sequence, len: usize) -> FrameBuffer {
        buffer.start_at(position);
        buffer.extend(len).fill(1);
        buffer.finish(7, sequence, 0);
        buffer
    }

    #[test]
    fn whole_block_writes_keep_all_earlier_frames_intact() {
        let (mut file, mut position) = (vec![0; 16 * BLOCK_BYTES], 0);
        let (mut previous, mut spare) = (FrameBuffer::default(), FrameBuffer::default());
        // The first frame ends exactly at the end of a block.
        for (count, len) in [BLOCK_BYTES - FRAME_HEADER_LEN, 0, 3, 9000, 1, 0, 4000, 100].into_iter().enumerate() {
            let mut buffer = frame(spare, position, count as Sequence, len);
            let blocks = buffer.whole_blocks_after(&previous).unwrap();
            assert_eq!((blocks.as_ptr().addr() % BLOCK_BYTES, blocks.len() % BLOCK_BYTES), (0, 0));
            file[position / BLOCK_BYTES * BLOCK_BYTES..][..blocks.len()].copy_from_slice(blocks);
            position += buffer.len();
            assert_eq!(find_frames(&file, 7).iter().filter(|frame| frame.entries.is_some()).count(), count + 1);
            assert!(file[position..].iter().all(|byte| *byte == 0), "a reused buffer should leave no old bytes");
            (spare, previous) = (previous, buffer);
        }
    }

    #[test]
    fn frame_that_does_not_follow_the_previous_one_is_not_written() {
        let previous = frame(FrameBuffer::default(), 0, 0, 8);
        assert!(frame(FrameBuffer::default(), previous.len() + 8, 1, 8).whole_blocks_after(&previous).is_none());
        assert!(frame(FrameBuffer::default(), 0, 1, 8).whole_blocks_after(&previous).is_some(), "a new file");
    }
}
