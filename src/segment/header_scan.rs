//! A look at the headers of a segment whose content is known to be what was written.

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

/// What such a look has found: all but the last batch, which can be half written and has to be looked at as a whole.
#[derive(Debug)]
pub(crate) struct Skim {
    /// The place in front of the last batch.
    pub(crate) last: End,
    indexer: Indexer,
    indexes: Indexes,
    /// `None` where the indexes do not go on from what the files have.
    files: Option<IndexFiles>,
}

/// Looks at the headers of the batches in `file` from `from`, or from the last one that is indexed, up to byte `len`. Reads
/// through the file, as [`scan`](super::scan()) does.
pub(crate) fn skim(place: &SegmentPlace, file: &Arc<dyn DiskFile>, (from, len): (End, FilePos)) -> io::Result<Skim> {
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
    /// Takes note of a batch from `last` on.
    pub(crate) fn note(&mut self, place: &SegmentPlace, file_pos: FilePos, batch: &BatchHeader) {
        self.indexer.note(place.base, file_pos, batch, &self.indexes);
    }

    /// Brings the index files up to date, if the segment, of `len` bytes, is so long that this is worth it.
    pub(crate) fn write_indexes(mut self, place: &SegmentPlace, len: FilePos) {
        if let Some(files) = self.files.as_mut().filter(|files| files.are_due(len)) {
            self.indexer.note_end(&self.indexes);
            files.write(place, &self.indexes, len);
        }
    }
}
