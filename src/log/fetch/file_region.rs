//! Where fetched batches lie, for those who send them from there.

use std::ops::Range;

use bytes::Bytes;

use super::read::Fetched;
use super::slice::{Slice, SliceOf};
use crate::segment::SegmentFile;
use crate::sync::Arc;
use crate::sys::{DiskFile, OpenMode};
use crate::types::FilePos;

/// Whole batches of a segment.
#[derive(Debug)]
pub(crate) struct InFile(Slice);

impl InFile {
    /// The file and their place in it. `None` if they are not mapped, or if the file cannot be had any more: retention may have removed
    /// it, or compaction given its name to another.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "others send from the map"))]
    pub(crate) fn open(&self) -> Option<(Arc<dyn DiskFile>, Range<FilePos>)> {
        let SliceOf::Mapped(segment) = &self.0.segment else { return None };
        let file = segment.place().disk.open(&segment.place().path(SegmentFile::Log), OpenMode::Read).ok()?;
        segment.is_map_of(&*file).then(|| (file, self.0.range.clone()))
    }
}

impl Fetched {
    /// Whether the batches have no run of `step` bytes or more that would have to be read from the device.
    pub(crate) fn are_samples_cached(&self, step: usize) -> bool {
        self.parts().iter().all(|slice| match &slice.segment {
            SliceOf::Mapped(segment) => segment.are_samples_cached(slice.range.clone(), step),
            SliceOf::Copied(_) | SliceOf::Made(_) => true,
        })
    }

    /// As [`slices`](Fetched::slices), each with where it lies.
    pub(crate) fn slices_in_files(&self) -> impl Iterator<Item = (Bytes, InFile)> {
        self.parts().iter().map(|slice| (slice.share(), InFile(slice.clone())))
    }
}
