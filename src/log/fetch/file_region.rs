//! The file and byte range of fetched batches, so that the server can send them directly from the file.

use std::ops::Range;

use bytes::Bytes;

use super::read::Fetched;
use super::slice::{SegmentSlice, SliceSource};
use crate::sync::Arc;
use crate::sys::{DiskFile, OpenMode};
use crate::types::FilePos;

/// A range of whole batches in a segment file.
#[derive(Debug)]
pub(crate) struct FileRegion(SegmentSlice);

impl FileRegion {
    /// Opens the segment file, and returns it with the byte range of the batches. Returns `None` if the batches are not
    /// mapped, or if retention or compaction has deleted or replaced the file.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "other systems send from the memory map"))]
    pub(crate) fn open(&self) -> Option<(Arc<dyn DiskFile>, Range<FilePos>)> {
        let SliceSource::Mapped(segment) = &self.0.segment else { return None };
        let file = segment.context().disk.open(&segment.context().log_path(), OpenMode::Read).ok()?;
        segment.is_map_of(&*file).then(|| (file, self.0.range.clone()))
    }
}

impl Fetched {
    /// Returns whether the fetched bytes seem to be in the page cache. It tests only one byte in every `step` bytes.
    pub(crate) fn are_sampled_pages_cached(&self, step: usize) -> bool {
        self.segment_slices().iter().all(|slice| match &slice.segment {
            SliceSource::Mapped(segment) => segment.are_sampled_pages_cached(slice.range.clone(), step),
            SliceSource::CopiedRange(_) | SliceSource::InMemory(_) => true,
        })
    }

    /// Like [`slices`](Fetched::slices), but pairs each slice with its file region.
    pub(crate) fn slices_with_file_regions(&self) -> impl Iterator<Item = (Bytes, FileRegion)> {
        self.segment_slices().iter().map(|slice| (slice.to_shared_bytes(), FileRegion(slice.clone())))
    }
}
