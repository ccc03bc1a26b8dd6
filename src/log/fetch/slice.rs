//! Slices of whole batches from one segment, and a small list type for them.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;

use crate::segment::{SegmentFile, SegmentPlace, SegmentReader};
use crate::sync::Arc;
use crate::types::FilePos;

/// A byte range of whole batches in one segment.
#[derive(Clone, Debug)]
pub(in crate::log) struct Slice {
    pub(in crate::log) segment: SliceOf,
    pub(in crate::log) range: Range<FilePos>,
}

/// The memory that backs a [`Slice`].
#[derive(Clone, Debug)]
pub(in crate::log) enum SliceOf {
    /// A memory-mapped segment.
    Mapped(Arc<SegmentReader>),
    /// Bytes copied from an unmapped segment, which need not stay open.
    Copied(Arc<Copied>),
    /// Batches that were built in memory and belong to no log.
    Made(Arc<Vec<u8>>),
}

/// Bytes that were copied from a segment file.
#[derive(Debug)]
pub(in crate::log) struct Copied {
    place: Arc<SegmentPlace>,
    /// File position of the first copied byte.
    from: FilePos,
    bytes: Vec<u8>,
}

impl SliceOf {
    /// Returns the path of the segment file, for error messages.
    #[cold]
    pub(in crate::log) fn path(&self) -> PathBuf {
        match self {
            SliceOf::Mapped(segment) => segment.place().path(SegmentFile::Log),
            SliceOf::Copied(copied) => copied.place.path(SegmentFile::Log),
            SliceOf::Made(_) => PathBuf::new(),
        }
    }
}

impl Slice {
    /// Creates a slice of `range`, which must consist of whole batches. Copies the bytes only if the segment is not
    /// mapped.
    pub(in crate::log) fn of(segment: Arc<SegmentReader>, range: Range<FilePos>) -> io::Result<Self> {
        let segment = match segment.is_mapped() {
            true => SliceOf::Mapped(segment),
            false => {
                let bytes = segment.bytes(range.clone())?.into_owned();
                SliceOf::Copied(Arc::new(Copied { place: Arc::clone(segment.place()), from: range.start, bytes }))
            }
        };
        Ok(Slice { segment, range })
    }

    /// Creates a slice of batches that belong to no log. Returns `None` if they are too large for a slice.
    pub(in crate::log) fn made(bytes: Vec<u8>) -> Option<Self> {
        let range = 0..FilePos::try_from(bytes.len()).ok()?;
        Some(Slice { segment: SliceOf::Made(Arc::new(bytes)), range })
    }

    pub(in crate::log) fn bytes(&self) -> &[u8] {
        let range = self.range.clone();
        let bytes = match &self.segment {
            SliceOf::Mapped(segment) => segment.mapped(range),
            SliceOf::Made(bytes) => bytes.get(range.start as usize..range.end as usize),
            SliceOf::Copied(copied) => {
                let [start, end] = [range.start, range.end].map(|at| at.saturating_sub(copied.from) as usize);
                copied.bytes.get(start..end)
            }
        };
        bytes.unwrap_or_default() // a fetch uses only ranges of published bytes
    }

    pub(in crate::log) fn len(&self) -> usize {
        self.range.len()
    }

    /// Returns the content as `Bytes` that keep the segment or the copy alive.
    pub(in crate::log) fn share(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }
}

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

/// A list that stores up to two items without allocating, which suffices for a fetch that crosses one segment boundary.
#[derive(Clone, Debug)]
pub(in crate::log) struct Pieces<T> {
    first: [Option<T>; 2],
    more: Vec<T>,
}

impl<T> Pieces<T> {
    pub(in crate::log) const fn new() -> Self {
        Pieces { first: [None, None], more: Vec::new() }
    }

    pub(in crate::log) fn push(&mut self, piece: T) {
        match self.first.iter_mut().find(|place| place.is_none()) {
            Some(place) => *place = Some(piece),
            None => self.more.push(piece),
        }
    }

    pub(in crate::log) fn is_empty(&self) -> bool {
        self.first[0].is_none()
    }

    pub(in crate::log) fn last(&self) -> Option<&T> {
        self.more.last().or(self.first[1].as_ref()).or(self.first[0].as_ref())
    }

    pub(in crate::log) fn get(&self, index: usize) -> Option<&T> {
        match self.first.get(index) {
            Some(place) => place.as_ref(),
            None => self.more.get(index - self.first.len()),
        }
    }

    pub(in crate::log) fn iter(&self) -> impl Iterator<Item = &T> {
        self.first.iter().flatten().chain(&self.more)
    }
}

impl<T> FromIterator<T> for Pieces<T> {
    fn from_iter<I: IntoIterator<Item = T>>(pieces: I) -> Self {
        let mut collected = Pieces::new();
        for piece in pieces {
            collected.push(piece);
        }
        collected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_list_keeps_insertion_order() {
        let mut pieces = Pieces::new();
        assert!(pieces.is_empty());
        for count in 1..6 {
            pieces.push(count);
            assert!(pieces.iter().copied().eq(1..=count));
            assert!((0..=count).map_while(|index| pieces.get(index).copied()).eq(1..=count));
            assert!(pieces.iter().skip(1).copied().collect::<Pieces<_>>().iter().copied().eq(2..=count));
            assert!(!pieces.is_empty());
        }
    }
}
