//! An ordered map that generates much less code than a `BTreeMap`.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{Bound, RangeBounds};

/// An insertion or a removal moves at most this many entries. Splitting a full chunk also moves the handles of the later chunks,
/// which costs less than the search up to millions of entries.
pub(super) const CHUNK_LEN_MAX: usize = 128;

/// A sorted list of entries in chunks. Its methods behave like those of `BTreeMap`.
#[derive(Clone)]
pub(crate) struct SortedMap<K, V> {
    /// Only a sole chunk can be empty. It keeps its allocation, for maps that often gain and lose one entry.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The index of a chunk, and an index in it that is at most its length.
type Position = (usize, usize);

impl<K, V> SortedMap<K, V> {
    pub(crate) const fn new() -> Self {
        SortedMap { chunks: Vec::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn clear(&mut self) {
        *self = SortedMap::new();
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        let end = match self.chunks.as_slice() {
            [] => (0, 0),
            [earlier @ .., last] => (earlier.len(), last.len()),
        };
        Iter { chunks: &self.chunks, start: (0, 0), end }
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.chunks.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub(crate) fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn into_keys(self) -> impl Iterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.first()?.first()?;
        Some((key, value))
    }

    pub(crate) fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    /// Removes the first entry if `condition` holds for its key.
    pub(crate) fn pop_first_if(&mut self, condition: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        condition(self.first_key_value()?.0).then(|| self.remove_at((0, 0)))
    }

    /// Removes the last entry if `condition` holds for its key.
    pub(crate) fn pop_last_if(&mut self, condition: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        let mut entries = self.iter();
        let position = condition(entries.next_back()?.0).then_some(entries.end)?;
        Some(self.remove_at(position))
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_dyn(&mut keep);
    }

    fn retain_dyn(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        let (mut chunk, mut index) = (0, 0);
        while let Some(entries) = self.chunks.get_mut(chunk) {
            match entries.get_mut(index).map(|(key, value)| keep(key, value)) {
                Some(true) => index += 1,
                Some(false) => drop(self.remove_at((chunk, index))),
                None => (chunk, index) = (chunk + 1, 0),
            }
        }
    }

    #[inline(never)]
    fn insert_at(&mut self, (mut chunk, mut index): Position, entry: (K, V)) -> &mut V {
        if self.chunks.is_empty() {
            self.chunks.insert(0, Vec::new());
        } else if self.chunks[chunk].len() == CHUNK_LEN_MAX {
            // Ascending keys leave full chunks behind.
            let is_last = (chunk + 1, index) == (self.chunks.len(), CHUNK_LEN_MAX);
            let kept = if is_last { CHUNK_LEN_MAX } else { CHUNK_LEN_MAX / 2 };
            let upper = self.chunks[chunk].split_off(kept);
            self.chunks.insert(chunk + 1, upper);
            if kept <= index {
                (chunk, index) = (chunk + 1, index - kept);
            }
        }
        self.len += 1;
        self.chunks[chunk].insert(index, entry);
        &mut self.chunks[chunk][index].1
    }

    #[inline(never)]
    fn remove_at(&mut self, (chunk, index): Position) -> (K, V) {
        let (is_sole, entries) = (self.chunks.len() == 1, &mut self.chunks[chunk]);
        let entry = entries.remove(index);
        self.len -= 1;
        if !is_sole && entries.is_empty() {
            self.chunks.remove(chunk);
        } else if !is_sole && entries.len() < entries.capacity() / 4 {
            entries.shrink_to_fit();
        }
        entry
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Returns the position of `key`, or as the error the position at which it belongs.
    #[inline(never)]
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        // These loops generate a third of the code of the slice's binary searches.
        let chunks = self.chunks.as_slice();
        let (mut chunk, mut end) = (0, chunks.len());
        while chunk + 1 < end {
            let middle = (chunk + end) / 2;
            match chunks[middle][0].0.borrow().cmp(key) {
                Ordering::Greater => end = middle,
                _ => chunk = middle,
            }
        }
        let Some(entries) = chunks.get(chunk) else { return Err((0, 0)) };
        let (mut index, mut end) = (0, entries.len());
        while index < end {
            let middle = (index + end) / 2;
            match entries[middle].0.borrow().cmp(key) {
                Ordering::Less => index = middle + 1,
                Ordering::Equal => return Ok((chunk, middle)),
                Ordering::Greater => end = middle,
            }
        }
        Err((chunk, index))
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, index) = self.search(key).ok()?;
        Some(&self.chunks[chunk][index].1)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, index) = self.search(key).ok()?;
        Some(&mut self.chunks[chunk][index].1)
    }

    /// Returns the last entry whose key is at most `key`.
    pub(crate) fn floor_mut(&mut self, key: &K) -> Option<(&K, &mut V)> {
        // A missing key belongs at the start of a chunk only if it precedes all others.
        let (chunk, index) = self.search(key).unwrap_or_else(|(chunk, index)| (chunk, index.wrapping_sub(1)));
        let (key, value) = self.chunks.get_mut(chunk)?.get_mut(index)?;
        Some((key, value))
    }

    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_at(self.search(key).ok()?).1)
    }

    #[inline(never)]
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok((chunk, index)) => return Some(std::mem::replace(&mut self.chunks[chunk][index].1, value)),
            Err(position) => self.insert_at(position, (key, value)),
        };
        None
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }

    /// Returns the entries in `range`. A range that ends before it starts is empty.
    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> Iter<'_, K, V> {
        self.between(range.start_bound(), range.end_bound())
    }

    #[inline(never)]
    fn between(&self, start: Bound<&K>, end: Bound<&K>) -> Iter<'_, K, V> {
        let position = |key: &K, is_after: bool| match self.search(key) {
            Ok((chunk, index)) => (chunk, index + usize::from(is_after)),
            Err(position) => position,
        };
        let mut entries = self.iter();
        if let Bound::Included(key) | Bound::Excluded(key) = start {
            entries.start = position(key, matches!(start, Bound::Excluded(_)));
        }
        if let Bound::Included(key) | Bound::Excluded(key) = end {
            entries.end = position(key, matches!(end, Bound::Included(_)));
        }
        entries
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        SortedMap::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = SortedMap::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = std::vec::IntoIter<(K, V)>;

    #[inline(never)]
    fn into_iter(mut self) -> Self::IntoIter {
        let mut entries = Vec::with_capacity(self.len);
        for chunk in &mut self.chunks {
            entries.append(&mut std::mem::take(chunk));
        }
        entries.into_iter()
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

/// A key that the map may or may not contain.
pub(crate) struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    key: K,
}

impl<'a, K: Ord, V> Entry<'a, K, V> {
    pub(crate) fn and_modify(self, modify: impl FnOnce(&mut V)) -> Self {
        if let Some(value) = self.map.get_mut(&self.key) {
            modify(value);
        }
        self
    }

    pub(crate) fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        match self.map.search(&self.key) {
            Ok((chunk, index)) => &mut self.map.chunks[chunk][index].1,
            Err(position) => self.map.insert_at(position, (self.key, value())),
        }
    }

    pub(crate) fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// The entries between two positions.
pub(crate) struct Iter<'a, K, V> {
    chunks: &'a [Vec<(K, V)>],
    start: Position,
    end: Position,
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter { ..*self }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    #[inline(never)]
    fn next(&mut self) -> Option<Self::Item> {
        while self.start < self.end {
            let (chunk, index) = self.start;
            if let Some((key, value)) = self.chunks[chunk].get(index) {
                self.start.1 += 1;
                return Some((key, value));
            }
            self.start = (chunk + 1, 0);
        }
        None
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    #[inline(never)]
    fn next_back(&mut self) -> Option<Self::Item> {
        while self.start < self.end {
            let (chunk, index) = self.end;
            if 0 < index {
                self.end.1 -= 1;
                let (key, value) = &self.chunks[chunk][index - 1];
                return Some((key, value));
            }
            self.end = (chunk - 1, self.chunks[chunk - 1].len());
        }
        None
    }
}

/// The keys between two positions.
pub(crate) struct Keys<'a, K, V>(pub(super) Iter<'a, K, V>);

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Keys(self.0.clone())
    }
}

impl<'a, K, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<&'a K> {
        Some(self.0.next()?.0)
    }
}

impl<K, V> DoubleEndedIterator for Keys<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(self.0.next_back()?.0)
    }
}
