//! A header-only scan of a segment whose content is trusted, such as one that is still in the page cache after a
//! process kill.

use std::io;

use super::end::SegmentEnd;
use super::headers::{HeaderReader, ignore_damage};
use super::index_files::{IndexFiles, last_indexed};
use super::indexes::{Indexer, Indexes};
use super::reader::follows;
use super::segment::SegmentContext;
use crate::record::BatchHeader;
use crate::sync::Arc;
use crate::sys::{DiskFile, FileBytes};
use crate::types::{FilePos, ReadMode};

/// The result of a header-only scan. It covers all batches except the last, which may be half written and needs a full
/// check.
#[derive(Debug)]
pub(crate) struct HeaderScan {
    /// The boundary before the last batch.
    pub(crate) last: SegmentEnd,
    indexer: Indexer,
    indexes: Indexes,
    /// How much of the indexes has been written to the index files, or `None` if the in-memory indexes are not a
    /// continuation of those files.
    files: Option<IndexFiles>,
}

/// Scans the batch headers in `file` up to byte `len`. Starts at `from`, or at the last indexed batch if that is later.
/// Like [`scan`](super::scan()), it uses `pread` instead of a map.
pub(crate) fn scan_headers(
    context: &SegmentContext,
    file: &Arc<dyn DiskFile>,
    from: SegmentEnd,
    len: FilePos,
) -> io::Result<HeaderScan> {
    let bytes = FileBytes::with_fixed_len(ReadMode::Pread, Arc::clone(file), len)?;
    let mut headers = HeaderReader::new(&bytes, SegmentEnd { offset: from.offset, file_pos: len });
    let indexed = last_indexed(context, &mut headers, len)?.filter(|(indexed, ..)| from.file_pos <= indexed.file_pos);
    let (mut next, indexer, indexes, files) = match indexed {
        Some((indexed, indexer, indexes, files)) => (indexed, indexer, indexes, Some(files)),
        None => {
            let files = (from.file_pos == 0).then(IndexFiles::default);
            (from, Indexer::new(context.index_interval), Indexes::default(), files)
        }
    };
    let mut result = HeaderScan { last: next, indexer, indexes, files };
    let mut last: Option<BatchHeader> = None;
    while let Some(batch) = ignore_damage(headers.at(next.file_pos))? {
        if !follows(batch, next.offset, context.gaps_below) {
            break;
        }
        let end = SegmentEnd { offset: batch.next_offset(), file_pos: next.file_pos + batch.size() as FilePos };
        if let Some(batch) = last.replace(*batch) {
            result.index_batch(context, result.last.file_pos, &batch);
        }
        result.last = next;
        next = end;
    }
    Ok(result)
}

impl HeaderScan {
    /// Adds a batch at or after `last` to the indexes.
    pub(crate) fn index_batch(&mut self, context: &SegmentContext, file_pos: FilePos, batch: &BatchHeader) {
        self.indexer.index_batch(context.base, file_pos, batch, &self.indexes);
    }

    /// Updates the index files if the segment, which has `len` bytes, has grown enough to make that worthwhile.
    pub(crate) fn write_indexes(mut self, context: &SegmentContext, len: FilePos) {
        if let Some(files) = self.files.as_mut().filter(|files| files.are_due(len)) {
            self.indexer.add_time_entry(&self.indexes);
            files.write(context, &self.indexes, len);
        }
    }
}
