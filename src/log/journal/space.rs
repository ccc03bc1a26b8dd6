//! The bookkeeping of the journal's files: where the next frame goes, and which files may be reused.

use super::format::{FRAME_ALIGNMENT, FRAME_HEADER_LEN, Sequence};

/// The place of a frame: the index of a file, and a position in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FramePosition {
    pub(super) file: usize,
    pub(super) position: usize,
}

#[derive(Clone, Copy, Debug)]
struct FileSpace {
    len: usize,
    /// The newest frame in the file, if it was ever used.
    last_frame: Option<Sequence>,
}

/// The used and free space of the journal's files. Frames fill the current file, and then any free one.
///
/// Each file keeps room for one frame without entries. Without it, a full journal could not record a retirement, and so
/// could never reuse a file.
#[derive(Debug, Default)]
pub(super) struct JournalSpace {
    files: Vec<FileSpace>,
    current: usize,
    /// The start and the end of the newest frame in the current file.
    frame_start: usize,
    end: usize,
    /// A durable frame records that all frames before this one are retired.
    reusable_below: Sequence,
}

impl JournalSpace {
    pub(super) fn add_file(&mut self, len: usize) {
        self.files.push(FileSpace { len, last_frame: None });
    }

    pub(super) fn file_count(&self) -> usize {
        self.files.len()
    }

    /// Returns the size of all files in bytes.
    pub(super) fn total_bytes(&self) -> usize {
        self.files.iter().map(|file| file.len).sum()
    }

    /// Returns the bytes that frames can fill without a retirement.
    pub(super) fn free_bytes(&self) -> usize {
        self.free_files().map(|(_, file)| file.len).sum::<usize>() + self.current_len().saturating_sub(self.end)
    }

    /// Returns whether a retirement would free a file.
    pub(super) fn has_full_file(&self) -> bool {
        self.free_files().count() + 1 < self.files.len()
    }

    fn current_len(&self) -> usize {
        self.files.get(self.current).map_or(0, |file| file.len)
    }

    fn free_files(&self) -> impl Iterator<Item = (usize, &FileSpace)> {
        let is_free = |file: &FileSpace| file.last_frame.is_none_or(|last| last < self.reusable_below);
        self.files.iter().enumerate().filter(move |(index, file)| *index != self.current && is_free(file))
    }

    /// Makes the newest frame `len` bytes long. Returns false if it would not fit into its file.
    pub(super) fn try_resize_frame(&mut self, len: usize) -> bool {
        let end = (self.frame_start + len).next_multiple_of(FRAME_ALIGNMENT);
        let fits = end + FRAME_HEADER_LEN <= self.current_len();
        if fits {
            self.end = end;
        }
        fits
    }

    /// Allocates `len` bytes for the frame `sequence`. Returns `None` if no file has room.
    pub(super) fn start_frame(&mut self, sequence: Sequence, len: usize) -> Option<FramePosition> {
        let len = len.next_multiple_of(FRAME_ALIGNMENT);
        let needed = if len == FRAME_HEADER_LEN { len } else { len + FRAME_HEADER_LEN };
        if self.current_len() < self.end + needed {
            let (next, _) = self.free_files().find(|(_, file)| needed <= file.len)?;
            (self.current, self.end) = (next, 0);
        }
        self.files.get_mut(self.current)?.last_frame = Some(sequence);
        (self.frame_start, self.end) = (self.end, self.end + len);
        Some(FramePosition { file: self.current, position: self.frame_start })
    }

    /// Allows the reuse of files whose frames all precede `oldest_needed`. A durable frame must have recorded that.
    pub(super) fn allow_reuse_below(&mut self, oldest_needed: Sequence) {
        self.reusable_below = oldest_needed;
    }
}
