//! Slices of whole batches from one segment, and a small list type for them.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;

use crate::segment::{SegmentContext, SegmentReader};
use crate::sync::Arc;
use crate::types::FilePos;

/// A byte range of whole batches in one segment.
#[derive(Clone, Debug)]
pub(in crate::log) struct SegmentSlice {
    pub(in crate::log) segment: SliceSource,
    pub(in crate::log) range: Range<FilePos>,
}

/// The memory that backs a [`SegmentSlice`].
#[derive(Clone)]
pub(in crate::log) enum SliceSource {
    /// A memory-mapped segment.
    Mapped(Arc<SegmentReader>),
    /// Bytes copied from an unmapped segment, which need not stay open.
    CopiedRange(Arc<CopiedRange>),
    /// Batches that were built in memory and belong to no log.
    InMemory(Arc<Vec<u8>>),
}

/// A copy of exactly the range of a segment file that its [`SegmentSlice`] covers.
pub(in crate::log) struct CopiedRange {
    context: Arc<SegmentContext>,
    bytes: Vec<u8>,
}

impl CopiedRange {
    #[inline(never)]
    fn read(segment: &SegmentReader, range: Range<FilePos>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(CopiedRange { context: Arc::clone(segment.context()), bytes: segment.bytes(range)?.into_owned() }))
    }
}

impl SliceSource {
    /// Returns the path of the segment file, for error messages.
    #[cold]
    pub(in crate::log) fn path(&self) -> PathBuf {
        match self {
            SliceSource::Mapped(segment) => segment.context().log_path(),
            SliceSource::CopiedRange(copied) => copied.context.log_path(),
            SliceSource::InMemory(_) => PathBuf::new(),
        }
    }
}

/// Prints only the path, because a segment refers to much of the broker's state.
impl fmt::Debug for SliceSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.path(), f)
    }
}

impl SegmentSlice {
    /// Creates a slice of `range`, which must consist of whole batches. Copies the bytes only if the segment is not
    /// mapped.
    #[inline]
    pub(in crate::log) fn new(segment: Arc<SegmentReader>, range: Range<FilePos>) -> io::Result<Self> {
        let segment = match segment.is_mapped() {
            true => SliceSource::Mapped(segment),
            false => SliceSource::CopiedRange(CopiedRange::read(&segment, range.clone())?),
        };
        Ok(SegmentSlice { segment, range })
    }

    /// Returns whether the slice keeps the disk space of a segment that was deleted or replaced.
    pub(in crate::log) fn pins_removed_segment(&self) -> bool {
        matches!(&self.segment, SliceSource::Mapped(segment) if segment.is_segment_removed())
    }

    /// Returns a slice with the same bytes that keeps no removed segment.
    pub(in crate::log) fn to_unpinned(&self) -> Self {
        if let SliceSource::Mapped(segment) = &self.segment
            && segment.is_segment_removed()
            && let Ok(copy) = CopiedRange::read(segment, self.range.clone())
        {
            return Self { segment: SliceSource::CopiedRange(copy), ..self.clone() };
        }
        self.clone()
    }

    /// Creates a slice of batches that belong to no log. Returns `None` if they are too large for a slice.
    pub(in crate::log) fn in_memory(bytes: Vec<u8>) -> Option<Self> {
        let range = 0..FilePos::try_from(bytes.len()).ok()?;
        Some(SegmentSlice { segment: SliceSource::InMemory(Arc::new(bytes)), range })
    }

    #[inline]
    pub(in crate::log) fn bytes(&self) -> &[u8] {
        match &self.segment {
            // A fetch uses only ranges of published bytes.
            SliceSource::Mapped(segment) => segment.mapped(self.range.clone()).unwrap_or_default(),
            SliceSource::CopiedRange(copied) => &copied.bytes,
            SliceSource::InMemory(bytes) => bytes,
        }
    }

    #[inline]
    pub(in crate::log) fn len(&self) -> usize {
        self.range.len()
    }

    /// Returns the content as `Bytes` that keep the segment or the copy alive.
    pub(in crate::log) fn to_shared_bytes(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }
}

impl AsRef<[u8]> for SegmentSlice {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

/// A list that stores up to two items without allocating, which suffices for a fetch that crosses one segment boundary.
#[derive(Clone, Debug)]
pub(in crate::log) struct InlineList<T> {
    first: [Option<T>; 2],
    /// Boxed, because lists are moved and dropped for each record of a point read or a job.
    #[expect(clippy::box_collection, reason = "one word instead of three, and almost always `None`")]
    more: Option<Box<Vec<T>>>,
}

impl<T> InlineList<T> {
    pub(in crate::log) const fn new() -> Self {
        InlineList { first: [None, None], more: None }
    }

    #[inline]
    pub(in crate::log) const fn of(item: T) -> Self {
        InlineList { first: [Some(item), None], more: None }
    }

    #[inline]
    pub(in crate::log) fn push(&mut self, item: T) {
        match self.first.iter_mut().find(|slot| slot.is_none()) {
            Some(slot) => *slot = Some(item),
            None => self.more.get_or_insert_default().push(item),
        }
    }

    #[inline]
    pub(in crate::log) fn is_empty(&self) -> bool {
        self.first[0].is_none()
    }

    pub(in crate::log) fn last(&self) -> Option<&T> {
        self.more().last().or(self.first[1].as_ref()).or(self.first[0].as_ref())
    }

    #[inline]
    pub(in crate::log) fn get(&self, index: usize) -> Option<&T> {
        match self.first.get(index) {
            Some(slot) => slot.as_ref(),
            None => self.more().get(index - self.first.len()),
        }
    }

    pub(in crate::log) fn iter(&self) -> impl Iterator<Item = &T> {
        self.first.iter().flatten().chain(self.more())
    }

    /// Returns a list with clones of the first `len` items.
    #[inline]
    pub(in crate::log) fn clone_prefix(&self, len: usize) -> Self
    where
        T: Clone,
    {
        match self.get(0) {
            Some(item) if len == 1 => InlineList::of(item.clone()),
            _ => self.iter().take(len).cloned().collect(),
        }
    }

    #[inline]
    fn more(&self) -> &[T] {
        self.more.as_deref().map_or(&[], Vec::as_slice)
    }
}

impl<T> FromIterator<T> for InlineList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut collected = InlineList::new();
        for item in items {
            collected.push(item);
        }
        collected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_list_keeps_insertion_order() {
        let mut items = InlineList::new();
        assert!(items.is_empty());
        for count in 1..6 {
            items.push(count);
            assert!(items.iter().copied().eq(1..=count));
            assert!((0..=count).map_while(|index| items.get(index).copied()).eq(1..=count));
            assert!(items.iter().skip(1).copied().collect::<InlineList<_>>().iter().copied().eq(2..=count));
            assert!((0..=count).all(|len| items.clone_prefix(len).iter().copied().eq(1..=len)));
            assert!(!items.is_empty());
        }
    }
}
