//! The offsets of the dead letters in a topic that also has other records, such as a queue that receives another queue's letters.

use std::ops::Range;

use super::writer::HEADER_PREFIX;
use crate::error::{ErrorKind, Result};
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// The state of the search for letters in one partition. Each process reads a record at most once.
#[derive(Debug, Default)]
pub(in crate::share) struct LetterPositions {
    searched_below: Offset,
    /// Sorted and disjoint. A corrupt record counts as a letter.
    letters: Vec<Range<Offset>>,
}

impl LetterPositions {
    /// Searches the records below `end`. Returns the offsets within the sorted ranges `unhandled` that have letters, or may have some.
    pub(in crate::share) fn held_ranges(
        &mut self,
        partition: &Partition,
        end: Offset,
        unhandled: &[Range<Offset>],
    ) -> Vec<Range<Offset>> {
        let _ = self.search(partition, end); // the rest stays, and the next call tries again
        let rest = self.searched_below..Offset::MAX;
        let mut held = Vec::new();
        for letters in self.letters.iter().chain([&rest]) {
            let first = unhandled.partition_point(|range| range.end <= letters.start);
            let overlapping = unhandled.iter().skip(first).take_while(|range| range.start < letters.end);
            held.extend(overlapping.map(|range| range.start.max(letters.start)..range.end.min(letters.end)));
        }
        held
    }

    fn search(&mut self, partition: &Partition, end: Offset) -> Result<()> {
        let (start, end) = (partition.log_start()?, end.min(partition.high_watermark()?));
        self.letters.retain(|letters| start < letters.end);
        self.searched_below = self.searched_below.max(start);
        let origin_header = format!("{HEADER_PREFIX}errors.topic");
        while self.searched_below < end {
            let from = self.searched_below;
            self.searched_below = match partition.fetch(from, &FetchOptions::new()).and_then(|it| it.decode(true)) {
                Ok(records) if records.next_offset() <= from => return Ok(()),
                Ok(records) => {
                    let letters = records.iter().filter(|it| it.headers().any(|header| header.key() == origin_header));
                    letters.for_each(|letter| self.add(letter.offset()..letter.offset() + 1));
                    records.next_offset()
                }
                Err(error) => {
                    let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
                    let next = from.max(*offset) + 1;
                    self.add(from..next);
                    next
                }
            };
        }
        Ok(())
    }

    fn add(&mut self, offsets: Range<Offset>) {
        match self.letters.last_mut() {
            Some(last) if offsets.start <= last.end => last.end = offsets.end,
            _ => self.letters.push(offsets),
        }
    }
}
