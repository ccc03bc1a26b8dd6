//! Direct reads, which bypass the page cache and return the bytes on the device.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::OFlags;

use crate::types::resize_with_zeros;

/// The open flag for direct reads.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(super) const DIRECT: OFlags = OFlags::DIRECT;

/// Platforms other than Linux need no open flag. The engine reads directly only where a [cache
/// identity](super::cache_identity) is available, and they have none.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(super) const DIRECT: OFlags = OFlags::empty();

/// Alignment of direct reads, both in the file and in memory. It is sufficient for any device.
const ALIGNMENT_BYTES: usize = 4096;

/// Bytes per read: large enough for good throughput, and small enough not to starve other I/O.
const READ_LEN: usize = 2 << 20;

/// An aligned read buffer for sequential direct reads of a file.
#[derive(Debug, Default)]
pub(super) struct DirectReader {
    /// The allocation, with one extra block so that an aligned start can be chosen.
    buffer: Vec<u8>,
    /// The range of `buffer` that holds valid data.
    valid_range: Range<usize>,
    /// The file position of the buffered data.
    file_pos: u64,
    /// Whether the buffered data reaches the end of the file.
    reaches_eof: bool,
}

impl DirectReader {
    /// Reads up to `buffer.len()` bytes at `pos`. The read is short only at the end of the file.
    pub(super) fn read(&mut self, file: &File, buffer: &mut [u8], pos: u64) -> io::Result<usize> {
        if self.bytes(pos).is_none_or(|bytes| bytes.len() < buffer.len() && !self.reaches_eof) {
            self.fill(file, pos, buffer.len())?;
        }
        let bytes = self.bytes(pos).unwrap_or_default();
        let count = bytes.len().min(buffer.len());
        if let (Some(to), Some(from)) = (buffer.get_mut(..count), bytes.get(..count)) {
            to.copy_from_slice(from);
        }
        Ok(count)
    }

    /// Returns the buffered bytes from file position `pos` onward.
    fn bytes(&self, pos: u64) -> Option<&[u8]> {
        let skip = usize::try_from(pos.checked_sub(self.file_pos)?).ok()?;
        self.buffer.get(self.valid_range.clone())?.get(skip..)
    }

    fn fill(&mut self, file: &File, pos: u64, len: usize) -> io::Result<()> {
        let skip = (pos % ALIGNMENT_BYTES as u64) as usize;
        let len = (skip + len).max(READ_LEN).next_multiple_of(ALIGNMENT_BYTES);
        resize_with_zeros(&mut self.buffer, len + ALIGNMENT_BYTES);
        let start = self.buffer.as_ptr().align_offset(ALIGNMENT_BYTES);
        (self.valid_range, self.file_pos, self.reaches_eof) = (start..start, pos - skip as u64, false);
        let blocks = self.buffer.get_mut(start..start + len).unwrap_or_default();
        let mut filled = 0;
        while let Some(rest) = blocks.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match file.read_at(rest, self.file_pos + filled as u64) {
                Ok(read) => {
                    filled += read;
                    // A partial block only occurs at the end of the file.
                    self.reaches_eof = read == 0 || filled % ALIGNMENT_BYTES != 0;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if self.reaches_eof {
                break;
            }
        }
        self.valid_range = start..start + filled;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::RealDisk;
    use crate::sys::{Disk, OpenMode, SyncPoint};

    #[test]
    fn direct_reads_return_correct_bytes_at_any_alignment() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (RealDisk::default(), dir.path().join("x"));
        let content: Vec<u8> = (0..20_001u32).map(|at| (at % 251) as u8).collect();
        let file = disk.open(&path, OpenMode::Create).unwrap();
        file.write_at(&content, 0).unwrap();
        file.sync(SyncPoint::Commit).unwrap();
        let Ok(device) = disk.open(&path, OpenMode::Direct) else {
            return println!("skipped: this file system does not support direct reads");
        };
        for pos in [0, 1, 4095, 4096, 4097, 12_288, 19_999, 20_000, 20_001, 30_000] {
            for len in [0, 1, 4096, 5000, 40_000] {
                let mut buffer = vec![0; len];
                let read = device.read_at(&mut buffer, pos as u64).unwrap();
                let expected = content.get(pos..(pos + len).min(content.len())).unwrap_or_default();
                assert_eq!(&buffer[..read], expected, "{len} bytes at {pos}");
            }
        }
    }
}
