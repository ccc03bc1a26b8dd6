//! A header-only scan of a segment whose content is trusted, such as one that is still in the page cache after a
//! process kill.

use std::io;

use super::end::SegmentEnd;
use super::headers::{HeaderReader, treat_corruption_as_none};
use super::index_files::{IndexFiles, resume_from_last_indexed_batch};
use super::indexes::{Indexer, Indexes};
use super::reader::has_expected_base_offset;
use super::segment::SegmentContext;
use crate::record::BatchHeader;
use crate::sync::Arc;
use crate::sys::{DiskFile, FileBytes};
use crate::types::{FilePos, ReadMode};

/// The result of a header-only scan. It covers all batches except the last, which may be half written and needs a full
/// check.
#[derive(Debug)]
pub(crate) struct HeaderScan {
    /// The offset and file position at which the segment's last batch starts.
    pub(crate) last_batch_start: SegmentEnd,
    indexer: Indexer,
    indexes: Indexes,
    /// Tracks which index entries are already in the index files. It is `None` if the scan did not resume from those
    /// files and did not start at the first batch, so that its entries cannot be appended to them.
    index_files: Option<IndexFiles>,
}

/// Scans the batch headers in `file` up to byte `len`. Starts at `from`, or at the last batch in the index files if
/// that is later. Like [`scan`](super::scan()), it reads with `pread` instead of a memory map.
pub(crate) fn scan_headers(
    context: &SegmentContext,
    file: &Arc<dyn DiskFile>,
    from: SegmentEnd,
    len: FilePos,
) -> io::Result<HeaderScan> {
    let bytes = FileBytes::with_fixed_len(ReadMode::Pread, Arc::clone(file), len)?;
    let mut headers = HeaderReader::new(&bytes, SegmentEnd { offset: from.offset, file_pos: len });
    let indexed = resume_from_last_indexed_batch(context, &mut headers, len)?
        .filter(|(indexed, ..)| from.file_pos <= indexed.file_pos);
    let (mut next, indexer, indexes, files) = match indexed {
        Some((indexed, indexer, indexes, files)) => (indexed, indexer, indexes, Some(files)),
        None => {
            let files = (from.file_pos == 0).then(IndexFiles::default);
            (from, Indexer::new(context.index_interval), Indexes::default(), files)
        }
    };
    let mut result = HeaderScan { last_batch_start: next, indexer, indexes, index_files: files };
    let mut last: Option<BatchHeader> = None;
    while let Some(batch) = treat_corruption_as_none(headers.header_at(next.file_pos))? {
        if !has_expected_base_offset(batch, next.offset, context.offset_gaps_allowed_below) {
            break;
        }
        let end = SegmentEnd::after(next.file_pos, batch);
        if let Some(batch) = last.replace(*batch) {
            result.index_batch(context, result.last_batch_start.file_pos, &batch);
        }
        result.last_batch_start = next;
        next = end;
    }
    Ok(result)
}

impl HeaderScan {
    /// Adds a batch that the header scan did not index to the indexes. The batch must be at or after
    /// `last_batch_start`.
    pub(crate) fn index_batch(&mut self, context: &SegmentContext, file_pos: FilePos, batch: &BatchHeader) {
        self.indexer.index_batch(context.base, file_pos, batch, &self.indexes);
    }

    /// Updates the index files if the segment, which has `len` bytes, has grown enough to make that worthwhile.
    pub(crate) fn write_indexes(mut self, context: &SegmentContext, len: FilePos) {
        if let Some(files) = self.index_files.as_mut().filter(|files| files.is_write_due(len)) {
            self.indexer.add_time_entry(&self.indexes);
            files.write(context, &self.indexes, len);
        }
    }
}
