//! The reading of one file of a journal, as far as the device allows.

use std::io;
use std::ops::Range;

use super::directory::JournalDirectory;
use crate::sys::{BLOCK_BYTES, OpenMode};

/// Bytes beyond this position are not read. No writer creates a file that large.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// After this many unreadable blocks, the rest of a file counts as unreadable. A failing device can take seconds for each.
const BAD_BLOCKS_MAX: usize = 64;

/// The content of one file of a journal.
#[derive(Debug)]
pub(super) struct JournalFile {
    pub(super) number: u32,
    /// The content, with zeros in place of unreadable blocks.
    pub(super) bytes: Vec<u8>,
    /// The positions that are missing or unreadable, each with a description.
    pub(super) holes: Vec<(Range<usize>, String)>,
}

impl JournalFile {
    /// Reads the file `number`, which must have at least `expected_len` bytes.
    pub(super) fn read(directory: &JournalDirectory, number: u32, expected_len: u64) -> Self {
        let mut file = JournalFile { number, bytes: Vec::new(), holes: Vec::new() };
        let problem = match file.read_blocks(directory) {
            Ok(()) if expected_len <= file.bytes.len() as u64 => return file,
            Ok(()) => format!("has only {} bytes", file.bytes.len()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        file.add_hole(file.bytes.len()..usize::MAX, &problem);
        file
    }

    fn read_blocks(&mut self, directory: &JournalDirectory) -> io::Result<()> {
        let path = directory.file_path(self.number);
        let len = directory.disk.entry(&path)?.len.min(FILE_BYTES_MAX) as usize;
        if len == 0 {
            return Ok(()); // a FIFO has the length 0, and opening it would block
        }
        let file = directory.disk.open(&path, OpenMode::Read)?;
        self.bytes = vec![0; len];
        if let Ok(len) = file.read_at(&mut self.bytes, 0) {
            self.bytes.truncate(len);
            return Ok(());
        }
        for start in (0..len).step_by(BLOCK_BYTES) {
            let block = self.bytes.get_mut(start..len.min(start + BLOCK_BYTES)).unwrap_or_default();
            let Err(error) = file.read_at(block, start as u64) else { continue };
            block.fill(0);
            if self.holes.len() == BAD_BLOCKS_MAX {
                self.bytes.truncate(start);
                return Err(error);
            }
            self.add_hole(start..start + BLOCK_BYTES, &format!("cannot be read at byte {start}: {error}"));
        }
        Ok(())
    }

    fn add_hole(&mut self, range: Range<usize>, problem: &str) {
        self.holes.push((range, format!("the journal's file {} {problem}", self.number)));
    }
}
