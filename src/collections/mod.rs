//! Maps, sets and sorts.
//!
//! The standard library generates about 20 KB of machine code for each type of `BTreeMap`, and 6 KB for each call of a sort. Every
//! application compiles that code. So the crate uses [`SortedMap`], [`SortedSet`] and [`SharedSort`], except in the public API, and
//! for the indexes that can have an entry for each stored job or record.

mod hash;
mod sort;
mod sorted_map;
mod sorted_set;
#[cfg(test)]
mod tests;

pub(crate) use hash::*;
pub(crate) use sort::SharedSort;
pub(crate) use sorted_map::SortedMap;
pub(crate) use sorted_set::SortedSet;

/// A temporary list with an item for each partition of a commit. It allocates only for more than 16.
pub(crate) type ShortVec<T> = smallvec::SmallVec<[T; 16]>;
