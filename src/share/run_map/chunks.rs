//! A sequence that is stored in short vectors.
//!
//! A B-tree that is filled in order leaves half of each node empty. These vectors have little spare capacity, and a sequence of a
//! few items is a single vector.

use std::collections::VecDeque;

use crate::cap::Cap;

const CHUNK_ITEMS_MAX: Cap<usize> = Cap::new(64, 2);

/// A chunk grows by this many items, and shrinks when it has room for twice as many.
const SPARE_ITEMS: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct Chunks<T> {
    /// No chunk is empty, unless it is the only one.
    chunks: VecDeque<Vec<T>>,
    len: usize,
}

/// The place of an item, or the end. An insertion or a removal invalidates it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    chunk: usize,
    index: usize,
}

impl Position {
    pub(super) const FIRST: Position = Position { chunk: 0, index: 0 };
}

impl<T> Default for Chunks<T> {
    fn default() -> Self {
        Chunks { chunks: VecDeque::new(), len: 0 }
    }
}

impl<T> Chunks<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn first(&self) -> Option<&T> {
        if self.len == 0 { None } else { self.get(Position::FIRST) }
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut T> {
        self.chunks.back_mut()?.last_mut()
    }

    /// Returns the position of the first item for which `is_before` is false. It must be false for all later ones too.
    pub(super) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> Position {
        let chunk = match self.chunks.len() {
            0 | 1 => 0,
            // A sequence is loaded in order.
            count if self.chunks.back().and_then(|items| items.first()).is_some_and(&is_before) => count - 1,
            count => self.chunks.partition_point(|items| items.last().is_some_and(&is_before)).min(count - 1),
        };
        Position { chunk, index: self.chunks.get(chunk).map_or(0, |items| items.partition_point(is_before)) }
    }

    pub(super) fn get(&self, at: Position) -> Option<&T> {
        self.chunks.get(at.chunk)?.get(at.index)
    }

    pub(super) fn get_mut(&mut self, at: Position) -> Option<&mut T> {
        self.chunks.get_mut(at.chunk)?.get_mut(at.index)
    }

    pub(super) fn before_mut(&mut self, at: Position) -> Option<&mut T> {
        match at.index.checked_sub(1) {
            Some(index) => self.get_mut(Position { index, ..at }),
            None => self.chunks.get_mut(at.chunk.checked_sub(1)?)?.last_mut(),
        }
    }

    pub(super) fn iter_from(&self, mut at: Position) -> impl Iterator<Item = &T> {
        std::iter::from_fn(move || {
            let item = self.get(at).or_else(|| {
                at = Position { chunk: at.chunk + 1, index: 0 };
                self.get(at)
            });
            at.index += 1;
            item
        })
    }

    pub(super) fn iter_mut_from(&mut self, at: Position) -> impl Iterator<Item = &mut T> {
        let mut chunks = self.chunks.iter_mut();
        let mut items = chunks.nth(at.chunk).and_then(|items| items.get_mut(at.index..)).unwrap_or_default().iter_mut();
        std::iter::from_fn(move || {
            items.next().or_else(|| {
                items = chunks.next()?.iter_mut();
                items.next()
            })
        })
    }

    pub(super) fn insert(&mut self, at: Position, item: T) {
        self.len += 1;
        match self.chunks.get_mut(at.chunk) {
            Some(items) if items.len() < items.capacity() => items.insert(at.index, item),
            _ => self.grow_and_insert(at, item),
        }
    }

    /// Appends an item while a long sequence is loaded. Only the first chunk grows in steps.
    pub(super) fn push(&mut self, item: T) {
        let chunk = self.chunks.len().saturating_sub(1);
        let index = self.chunks.back_mut().map_or(0, |items| {
            items.reserve_exact(if chunk == 0 { 0 } else { CHUNK_ITEMS_MAX.get().saturating_sub(items.len()) });
            items.len()
        });
        self.insert(Position { chunk, index }, item);
    }

    #[cold]
    fn grow_and_insert(&mut self, at: Position, item: T) {
        let Some(items) = self.chunks.get_mut(at.chunk) else { return self.chunks.push_back(vec![item]) };
        let len = items.len();
        if len < CHUNK_ITEMS_MAX.get() {
            items.reserve_exact(SPARE_ITEMS.min(CHUNK_ITEMS_MAX.get() - len));
            return items.insert(at.index, item);
        }
        if at.index == len {
            return self.chunks.insert(at.chunk + 1, vec![item]); // so that a sequence that only grows has full chunks
        }
        items.insert(at.index, item);
        let tail = items.split_off(len / 2);
        items.shrink_to_fit();
        self.chunks.insert(at.chunk + 1, tail);
    }

    pub(super) fn remove(&mut self, at: Position) -> Option<T> {
        let is_only_chunk = self.chunks.len() == 1;
        let items = self.chunks.get_mut(at.chunk).filter(|items| at.index < items.len())?;
        let item = items.remove(at.index);
        self.len -= 1;
        if !is_only_chunk {
            self.shrink(at.chunk);
        }
        Some(item)
    }

    fn shrink(&mut self, chunk: usize) {
        match self.chunks.get_mut(chunk) {
            Some(items) if items.is_empty() => {
                self.chunks.remove(chunk);
                if self.chunks.len() < self.chunks.capacity() / 4 {
                    self.chunks.shrink_to(2 * self.chunks.len());
                }
            }
            Some(items) if items.len() + 2 * SPARE_ITEMS <= items.capacity() => items.shrink_to(items.len() + 1),
            _ => {}
        }
    }
}
