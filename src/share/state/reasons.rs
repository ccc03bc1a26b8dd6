//! The reasons for failures, stored so that similar ones share their text.
//!
//! The jobs of an outage fail for a few reasons, which often differ only in an id. A reason is therefore stored as the length of the
//! start and of the end that it has in common with a *base*, and the bytes between them.

use std::collections::VecDeque;
use std::ops::Range;

use crate::cap::Cap;
use crate::collections::SortedMap;
use crate::primitive::{Malformed, Reader, TooLong, Writer};
use crate::record::{read_varlong, write_varlong};
use crate::sync::Arc;
use crate::types::Offset;

/// The number of reasons in a block of a table. Each lookup and change decodes one block.
const BLOCK_REASONS_MAX: Cap<usize> = Cap::new(48, 2);

/// The number of bases with which a new reason is compared, and of distinct earlier reasons in which it is looked for.
const CANDIDATES_MAX: usize = 16;

/// A block grows by at least this many bytes.
const SPARE_BYTES: usize = 32;

/// The reason for the failure of the records from `first` to `last`, inclusive.
pub(super) struct Reason {
    pub(super) first: Offset,
    pub(super) last: Offset,
    pub(super) text: Arc<str>,
}

/// The failure reasons of a share-partition.
#[derive(Clone, Debug, Default)]
pub(super) struct ReasonTable {
    /// Each block has the reasons from its key to that of the next block, in order. None is empty.
    blocks: SortedMap<Offset, ReasonBlock>,
    recent: RecentReasons,
    size: Size,
}

/// How much a table or a block holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) reasons: usize,
    /// The bytes that store them. A base counts for each block that has it.
    pub(super) stored_bytes: usize,
}

/// The reasons of a range of records, in order. A large snapshot stores these blocks as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReasonBlock {
    /// The offset to which the entries are relative.
    origin: Offset,
    /// No reason is for a later offset.
    last: Offset,
    bases: Vec<Arc<str>>,
    /// For each reason, the six numbers of an [`Entry`] as `varlong`, and then the bytes of its middle.
    entries: Vec<u8>,
    size: Size,
}

#[derive(Clone, Copy)]
struct Entry<'a> {
    first: Offset,
    last: Offset,
    base: usize,
    prefix_len: usize,
    suffix_len: usize,
    middle: &'a [u8],
}

/// The last distinct reasons. One that recurs becomes a base, which all blocks share.
#[derive(Clone, Debug, Default)]
struct RecentReasons(VecDeque<Arc<str>>);

impl RecentReasons {
    /// Returns the earlier copy of `text`, or else remembers it.
    fn find_or_add(&mut self, text: &Arc<str>) -> Option<Arc<str>> {
        let found = self.0.iter().find(|other| **other == *text).cloned();
        if found.is_none() {
            self.0.truncate(CANDIDATES_MAX - 1);
            self.0.push_front(Arc::clone(text));
        }
        found
    }
}

impl Size {
    fn replace(&mut self, old: Size, new: Size) {
        self.reasons = self.reasons + new.reasons - old.reasons;
        self.stored_bytes = self.stored_bytes + new.stored_bytes - old.stored_bytes;
    }
}

impl ReasonTable {
    pub(super) fn size(&self) -> Size {
        self.size
    }

    /// Returns the blocks that can have offsets from `start` on, with their keys.
    fn blocks_from(&self, start: Offset) -> impl Iterator<Item = (&Offset, &ReasonBlock)> {
        self.blocks.range(self.blocks.range(..=start).next_back().map_or(start, |(key, _)| *key)..)
    }

    /// Returns the reasons of the records within `offsets`.
    pub(super) fn within(&self, Range { start, end }: Range<Offset>) -> impl Iterator<Item = Reason> {
        let entries =
            self.blocks_from(start).flat_map(|(_, block)| block.entries().map(move |(_, entry)| (block, entry)));
        let entries = entries
            .skip_while(move |(_, entry)| entry.last < start)
            .take_while(move |(_, entry)| entry.first.max(start) < end);
        entries.filter_map(move |(block, entry)| {
            Some(Reason { first: entry.first.max(start), last: entry.last.min(end - 1), text: block.text_of(entry)? })
        })
    }

    /// Returns the reason of the record at `offset`, with all records that share its entry.
    pub(super) fn at(&self, offset: Offset) -> Option<Reason> {
        let (_, block) = self.blocks.range(..=offset).next_back()?;
        let (_, entry) = block.entries().find(|(_, entry)| (entry.first..=entry.last).contains(&offset))?;
        Some(Reason { first: entry.first, last: entry.last, text: block.text_of(entry)? })
    }

    /// Returns whether `text` is one of the last distinct reasons.
    pub(super) fn is_recent(&self, text: &str) -> bool {
        self.recent.0.iter().any(|other| **other == *text)
    }

    /// Returns the same as [`within`](Self::within) without decoding it.
    pub(super) fn blocks_within(&self, Range { start, end }: Range<Offset>) -> Vec<ReasonBlock> {
        let clipped = self.blocks_from(start).take_while(|(key, _)| start.max(**key) < end).map(|(key, block)| {
            let mut block = block.clone();
            if *key < start {
                block.remove_range(0, start - 1);
            }
            if end <= block.last {
                block.remove_range(end, Offset::MAX);
            }
            block
        });
        clipped.filter(|block| 0 < block.size.reasons).collect()
    }

    /// Returns the end of the shortest range from `start` whose whole blocks reach the reasons or the bytes of `limit`.
    pub(super) fn end_of_blocks_from(&self, start: Offset, limit: Size) -> Offset {
        let mut total = Size::default();
        let beyond = self.blocks.range(start..).find(|(_, block)| {
            let is_reached = limit.reasons <= total.reasons || limit.stored_bytes <= total.stored_bytes;
            total.replace(Size::default(), block.size);
            is_reached
        });
        beyond.map_or(Offset::MAX, |(key, _)| *key)
    }

    /// Replaces the reasons from the first to the last one of a [decoded](ReasonBlock::decode) block.
    pub(super) fn set_block(&mut self, mut block: ReasonBlock) {
        let (Some(first), last) = (block.first(), block.last) else { return };
        self.remove_range(first, last);
        self.split_block_at(last + 1);
        for base in &mut block.bases {
            *base = self.recent.find_or_add(base).unwrap_or_else(|| Arc::clone(base));
        }
        self.add_block(first, block);
    }

    fn add_block(&mut self, key: Offset, block: ReasonBlock) {
        self.size.replace(Size::default(), block.size);
        self.blocks.insert(key, block);
    }

    /// Gives the reasons from `offset` on a block of their own, if they have one in common with earlier offsets.
    fn split_block_at(&mut self, offset: Offset) {
        let found = self.blocks.range(..offset).next_back().filter(|(_, block)| offset <= block.last);
        let Some((&key, _)) = found else { return };
        let Some(mut head) = self.blocks.remove(&key) else { return };
        let mut tail = head.clone();
        self.size.replace(head.size, Size::default());
        head.remove_range(offset, Offset::MAX);
        head.last = offset - 1;
        tail.remove_range(0, offset - 1);
        for (key, block) in [(key, head), (offset, tail)].into_iter().filter(|(_, block)| 0 < block.size.reasons) {
            self.add_block(key, block);
        }
    }

    pub(super) fn set(&mut self, reason: &Reason) {
        self.remove_range(reason.first, reason.last);
        // The reason must not reach into the next block.
        if let Some((&key, _)) =
            self.blocks.range(reason.first..=reason.last).next_back().filter(|(key, _)| reason.first < **key)
            && let Some(next) = self.blocks.remove(&key)
        {
            self.blocks.insert(reason.last + 1, next);
        }
        let has_room = |block: &ReasonBlock| block.size.reasons < BLOCK_REASONS_MAX.get() || reason.first <= block.last;
        let found = self.blocks.range(..=reason.first).next_back().filter(|(_, block)| has_room(block));
        let key = found.map_or(reason.first, |(key, _)| *key);
        let block = self.blocks.entry(key).or_default();
        let before = block.size;
        let later = (reason.first <= block.last)
            .then(|| block.entries().find(|(_, entry)| reason.first < entry.first))
            .flatten();
        block.insert(later.map_or(block.entries.len(), |(bytes, _)| bytes.start), reason, &mut self.recent);
        self.size.replace(before, block.size);
        if BLOCK_REASONS_MAX.get() < block.size.reasons || block.size.reasons + CANDIDATES_MAX < block.bases.len() {
            self.rebuild_block(key);
        }
    }

    /// Divides a block that is too long, and drops the bases that it no longer needs.
    fn rebuild_block(&mut self, key: Offset) {
        let Some(old) = self.blocks.remove(&key) else { return };
        self.size.replace(old.size, Size::default());
        let reasons: Vec<_> = old
            .entries()
            .filter_map(|(_, entry)| Some(Reason { first: entry.first, last: entry.last, text: old.text_of(entry)? }))
            .collect();
        let count =
            if BLOCK_REASONS_MAX.get() < reasons.len() { reasons.len().div_ceil(2) } else { BLOCK_REASONS_MAX.get() };
        for reasons in reasons.chunks(count) {
            let mut block = ReasonBlock::default();
            reasons.iter().for_each(|reason| block.push(reason, &mut self.recent));
            self.add_block(block.origin, block);
        }
    }

    /// Drops the reasons of the records from `first` to `last`, inclusive.
    pub(super) fn remove_range(&mut self, first: Offset, last: Offset) {
        if !self.blocks.is_empty() && first <= last {
            self.remove_range_of_some(first, last);
        }
    }

    fn remove_range_of_some(&mut self, first: Offset, last: Offset) {
        let mut key_max = last;
        while let Some((&key, block)) = self.blocks.floor_mut(&key_max).filter(|(_, it)| first <= it.last) {
            let before = block.size;
            block.remove_range(first, last);
            let after = if block.entries.is_empty() { Size::default() } else { block.size };
            self.size.replace(before, after);
            if after.reasons == 0 {
                self.blocks.remove(&key);
            }
            key_max = key - 1;
        }
        if self.blocks.is_empty() {
            self.recent = RecentReasons::default();
        }
    }
}

impl ReasonBlock {
    /// Returns each entry with the range of its bytes. It stops at a malformed one.
    fn entries(&self) -> impl Iterator<Item = (Range<usize>, Entry<'_>)> {
        let mut rest = self.entries.as_slice();
        std::iter::from_fn(move || {
            let start = self.entries.len() - rest.len();
            let entry = Entry::decode(&mut rest, self.origin)?;
            Some((start..self.entries.len() - rest.len(), entry))
        })
    }

    fn first(&self) -> Option<Offset> {
        self.entries().next().map(|(_, entry)| entry.first)
    }

    pub(super) fn size(&self) -> Size {
        self.size
    }

    /// Returns `None` if the entry does not fit its base.
    fn text_of(&self, entry: Entry<'_>) -> Option<Arc<str>> {
        let base = self.bases.get(entry.base)?;
        if entry.prefix_len == base.len() && entry.text_len() == base.len() {
            return Some(Arc::clone(base));
        }
        let (prefix, rest) = base.as_bytes().split_at_checked(entry.prefix_len)?;
        let suffix = rest.get(rest.len().checked_sub(entry.suffix_len)?..)?;
        Some(str::from_utf8(&[prefix, entry.middle, suffix].concat()).ok()?.into())
    }

    fn push(&mut self, reason: &Reason, recent: &mut RecentReasons) {
        self.insert(self.entries.len(), reason, recent);
    }

    /// Inserts a reason before the entry that starts at byte `at`.
    fn insert(&mut self, at: usize, reason: &Reason, recent: &mut RecentReasons) {
        let Reason { first, last, text } = reason;
        if self.entries.is_empty() {
            self.origin = *first;
        }
        let (base, prefix_len, suffix_len) = self.choose_base(text, recent);
        let middle = text.as_bytes().get(prefix_len..text.len() - suffix_len).unwrap_or_default();
        let mut bytes = Vec::with_capacity(SPARE_BYTES + middle.len());
        Entry { first: *first, last: *last, base, prefix_len, suffix_len, middle }.encode(self.origin, &mut bytes);
        self.last = self.last.max(*last);
        self.splice(at..at, &bytes);
        self.size.reasons += 1;
    }

    /// Returns the index of a base for `text`, and the lengths of their common start and end.
    fn choose_base(&mut self, text: &Arc<str>, recent: &mut RecentReasons) -> (usize, usize, usize) {
        let earlier = recent.find_or_add(text);
        let needed = if earlier.is_some() { text.len() } else { text.len().div_ceil(2) };
        let candidates = self.bases.iter().enumerate().rev().take(CANDIDATES_MAX);
        let overlaps = candidates.map(|(index, base)| (index, common_ends(base.as_bytes(), text.as_bytes())));
        match overlaps.max_by_key(|(_, (prefix_len, suffix_len))| prefix_len + suffix_len) {
            Some((index, (prefix_len, suffix_len))) if needed <= prefix_len + suffix_len => {
                (index, prefix_len, suffix_len)
            }
            _ => {
                self.bases.reserve_exact(1);
                self.bases.push(earlier.unwrap_or_else(|| Arc::clone(text)));
                self.size.stored_bytes += text.len();
                (self.bases.len() - 1, text.len(), 0)
            }
        }
    }

    fn splice(&mut self, old: Range<usize>, new: &[u8]) {
        let len = self.entries.len() - old.len() + new.len();
        self.size.stored_bytes = self.size.stored_bytes + new.len() - old.len();
        if self.entries.capacity() < len {
            self.entries.reserve_exact(len + SPARE_BYTES.max(len / 16) - self.entries.len());
        }
        self.entries.splice(old, new.iter().copied());
        if len + 4 * SPARE_BYTES.max(len / 16) < self.entries.capacity() {
            self.entries.shrink_to_fit();
        }
    }

    fn remove_range(&mut self, first: Offset, last: Offset) {
        let (mut removed, mut kept, mut size) = (None::<Range<usize>>, Vec::new(), self.size);
        for (bytes, entry) in
            self.entries().take_while(|(_, entry)| entry.first <= last).filter(|(_, it)| first <= it.last)
        {
            removed = Some(removed.map_or(bytes.start, |removed| removed.start)..bytes.end);
            let head = (entry.first < first).then(|| Entry { last: first - 1, ..entry });
            let tail = (last < entry.last).then(|| Entry { first: last + 1, ..entry });
            for part in head.into_iter().chain(tail) {
                part.encode(self.origin, &mut kept);
                size.reasons += 1;
            }
            size.reasons -= 1;
        }
        self.size = size;
        if let Some(removed) = removed {
            self.splice(removed, &kept);
        }
    }

    /// Writes the origin, the array of bases and the bytes of the entries.
    pub(super) fn encode(&self, writer: &mut Writer<'_>) -> Result<(), TooLong> {
        writer.i64(self.origin);
        writer.array_count(self.bases.len())?;
        self.bases.iter().try_for_each(|base| writer.string(base))?;
        writer.bytes(&self.entries)
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let origin = reader.i64()?;
        let bases: Vec<Arc<str>> =
            (0..reader.array_count()?).map(|_| reader.string().map(Arc::from)).collect::<Result<_, _>>()?;
        let entries = reader.bytes()?.to_vec();
        let stored_bytes = entries.len() + bases.iter().map(|base| base.len()).sum::<usize>();
        let block = ReasonBlock { origin, bases, entries, ..ReasonBlock::default() };
        let (mut end, mut last, mut reasons) = (0, -1, 0);
        for (bytes, entry) in block.entries() {
            let fits_base =
                block.bases.get(entry.base).is_some_and(|it| entry.prefix_len + entry.suffix_len <= it.len());
            if !fits_base || entry.first <= last || !(entry.first..Offset::MAX).contains(&entry.last) {
                break;
            }
            (end, last, reasons) = (bytes.end, entry.last, reasons + 1);
        }
        let is_valid = end == block.entries.len() && 0 <= origin;
        let block = is_valid.then_some(ReasonBlock { last, size: Size { reasons, stored_bytes }, ..block });
        block.ok_or(Malformed::BadValue { what: "list of failure reasons" })
    }
}

impl<'a> Entry<'a> {
    fn text_len(&self) -> usize {
        self.prefix_len + self.middle.len() + self.suffix_len
    }

    fn encode(&self, origin: Offset, bytes: &mut Vec<u8>) {
        let lengths = [self.base, self.prefix_len, self.suffix_len, self.middle.len()].map(|number| number as i64);
        for number in [self.first - origin, self.last - self.first].into_iter().chain(lengths) {
            write_varlong(number, bytes);
        }
        bytes.extend_from_slice(self.middle);
    }

    fn decode(bytes: &mut &'a [u8], origin: Offset) -> Option<Self> {
        let first = origin.checked_add(read_varlong(bytes).ok()?)?;
        let last = first.checked_add(read_varlong(bytes).ok()?)?;
        let mut length = || u16::try_from(read_varlong(bytes).ok()?).ok().map(usize::from);
        let (base, prefix_len, suffix_len, middle_len) = (length()?, length()?, length()?, length()?);
        Some(Entry { first, last, base, prefix_len, suffix_len, middle: bytes.split_off(..middle_len)? })
    }
}

/// Returns the lengths of the common start and of the common end of two texts. These do not overlap in either.
fn common_ends(a: &[u8], b: &[u8]) -> (usize, usize) {
    const STEP: usize = 16;
    let steps = a.as_chunks::<STEP>().0.iter().zip(b.as_chunks::<STEP>().0);
    let whole = STEP * steps.take_while(|(a, b)| a == b).count();
    let prefix_len = whole + a.iter().zip(b).skip(whole).take_while(|(a, b)| a == b).count();
    let (a, b) = (a.split_at(prefix_len).1, b.split_at(prefix_len).1);
    let whole = STEP * a.rchunks_exact(STEP).zip(b.rchunks_exact(STEP)).take_while(|(a, b)| a == b).count();
    let (a, b) = (a.split_at(a.len() - whole).0, b.split_at(b.len() - whole).0);
    (prefix_len, whole + a.iter().rev().zip(b.iter().rev()).take_while(|(a, b)| a == b).count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitive::Encoding;

    fn reason(first: Offset, last: Offset, text: &str) -> Reason {
        Reason { first, last, text: text.into() }
    }

    fn encoded(block: &ReasonBlock) -> Vec<u8> {
        let mut bytes = Vec::new();
        block.encode(&mut Writer::new(&mut bytes, Encoding::Flexible)).unwrap();
        bytes
    }

    #[test]
    fn table_behaves_like_a_plain_map() {
        let mut seed: u64 = 1;
        let mut below = |end: u64| {
            seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            ((seed >> 33) % end).cast_signed()
        };
        let (mut table, mut model) = (ReasonTable::default(), SortedMap::new());
        for _ in 0..4000 {
            let first = below(500);
            let last = first + if below(100) == 0 { below(150) } else { below(2) };
            let text = match below(6) {
                0 => String::new(),
                1 => "é".repeat(below(4) as usize) + "è",
                2 => below(u64::MAX).to_string(),
                _ => format!("cannot call https://example.org/{}: the connection was refused", below(100)),
            };
            if below(5) == 0 {
                table.remove_range(first, last);
                model.retain(|offset, _| !(first..=last).contains(offset));
            } else {
                table.set(&reason(first, last, &text));
                model.extend((first..=last).map(|offset| (offset, text.clone())));
            }
            let offsets = below(500)..700;
            let found = table
                .within(offsets.clone())
                .flat_map(|it| (it.first..=it.last).map(move |at| (at, it.text.to_string())));
            assert!(found.eq(model.range(offsets).map(|(offset, text)| (*offset, text.clone()))));
            assert_eq!(table.size.reasons, table.within(0..700).count());
            if below(8) == 0 {
                let start = below(500);
                let offsets = start..start + below(200);
                for block in table.blocks_within(offsets.clone()) {
                    let block = ReasonBlock::decode(&mut Reader::for_tagged_field(&encoded(&block))).unwrap();
                    assert!(offsets.contains(&block.first().unwrap()) && offsets.contains(&block.last));
                    table.set(&reason(block.last, block.last, "outdated"));
                    table.set_block(block);
                }
            }
        }
        table.remove_range(0, Offset::MAX);
        assert_eq!((table.blocks.len(), table.size.stored_bytes), (0, 0));
    }

    #[test]
    fn reasons_that_differ_in_an_id_share_the_rest() {
        let mut table = ReasonTable::default();
        for number in 0..10_000 {
            let text = format!("{}{number}{}", "cannot deliver ".repeat(10), ": refused".repeat(10));
            table.set(&reason(2 * number, 2 * number, &text));
        }
        assert!(table.size.stored_bytes < 20 * 10_000, "{:?}", table.size);
    }

    #[test]
    fn corrupt_block_is_an_error() {
        let (mut block, mut recent) = (ReasonBlock::default(), RecentReasons::default());
        let texts = ["job 7 was refused", "job 18 was refused", "ñ", "job 7 was refused"];
        texts.iter().zip([3, 4, 9, 20]).for_each(|(text, at)| block.push(&reason(at, at, text), &mut recent));
        let (bytes, decode) =
            (encoded(&block), |bytes: &[u8]| ReasonBlock::decode(&mut Reader::for_tagged_field(bytes)));
        assert_eq!(decode(&bytes).unwrap(), block);
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len]).is_err());
            for byte in [0, 1, 0x7f, 0x80, 0xff] {
                let mut table = ReasonTable::default();
                decode(&[&bytes[..len], &[byte], &bytes[len + 1..]].concat())
                    .into_iter()
                    .for_each(|it| table.set_block(it));
                table.set(&reason(5, 5, "later"));
                assert!(table.within(0..Offset::MAX).map(|reason| reason.first).is_sorted());
            }
        }
    }
}
