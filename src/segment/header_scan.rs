//! A header-only scan of a segment whose content is trusted, such as one that is still in the page cache after a
//! process kill.

use std::io;

use super::end::End;
use super::headers::{Headers, before_damage};
use super::index_files::{IndexFiles, last_indexed};
use super::indexes::{Indexer, Indexes};
use super::reader::follows;
use super::segment::SegmentPlace;
use crate::record::BatchHeader;
use crate::sync::Arc;
use crate::sys::{DiskFile, FileBytes};
use crate::types::{FilePos, ReadMode};

/// The result of a header-only scan. It covers all batches except the last, which may be half written and needs a full
/// check.
#[derive(Debug)]
pub(crate) struct Skim {
    /// The boundary before the last batch.
    pub(crate) last: End,
    indexer: Indexer,
    indexes: Indexes,
    /// The state of the index files, or `None` if the in-memory indexes do not continue them.
    files: Option<IndexFiles>,
}

/// Scans the batch headers in `file` up to byte `len`. Starts at `from`, or at the last indexed batch if that is later.
/// Like [`scan`](super::scan()), it uses `pread` instead of a map.
pub(crate) fn skim(place: &SegmentPlace, file: &Arc<dyn DiskFile>, from: End, len: FilePos) -> io::Result<Skim> {
    let bytes = FileBytes::of_whole(ReadMode::Pread, Arc::clone(file), len)?;
    let mut headers = Headers::new(&bytes, End { offset: from.offset, file_pos: len });
    let indexed = last_indexed(place, &mut headers, len)?.filter(|(indexed, ..)| from.file_pos <= indexed.file_pos);
    let (mut next, indexer, indexes, files) = match indexed {
        Some((indexed, indexer, indexes, files)) => (indexed, indexer, indexes, Some(files)),
        None => {
            let files = (from.file_pos == 0).then(IndexFiles::default);
            (from, Indexer::new(place.index_interval), Indexes::default(), files)
        }
    };
    let mut skim = Skim { last: next, indexer, indexes, files };
    let mut last: Option<BatchHeader> = None;
    while let Some(batch) = before_damage(headers.at(next.file_pos))? {
        if !follows(batch, next.offset, place.gaps_below) {
            break;
        }
        let end = End { offset: batch.next_offset(), file_pos: next.file_pos + batch.size() as FilePos };
        if let Some(batch) = last.replace(*batch) {
            skim.note(place, skim.last.file_pos, &batch);
        }
        skim.last = next;
        next = end;
    }
    Ok(skim)
}

impl Skim {
    /// Adds a batch at or after `last` to the indexes.
    pub(crate) fn note(&mut self, place: &SegmentPlace, file_pos: FilePos, batch: &BatchHeader) {
        self.indexer.note(place.base, file_pos, batch, &self.indexes);
    }

    /// Updates the index files if the segment, which has `len` bytes, has grown enough to make that worthwhile.
    pub(crate) fn write_indexes(mut self, place: &SegmentPlace, len: FilePos) {
        if let Some(files) = self.files.as_mut().filter(|files| files.are_due(len)) {
            self.indexer.note_end(&self.indexes);
            files.write(place, &self.indexes, len);
        }
    }
}
