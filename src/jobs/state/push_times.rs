//! The timestamps of the jobs whose offsets lost jobs may have had before them.
//!
//! After a restore or a power cut, only the timestamp in an id tells a lost job from the one that got its offset. Comparing it with
//! the time of the loss fails if a clock was wrong. So the timestamps at the first reused offsets are stored before their records are
//! deleted, in about two bytes each, and a job there is done only if its record or this list has its timestamp.

use super::QueueState;
use crate::collections::SortedMap;
use crate::jobs::id::{JobId, Source, position_of};
use crate::jobs::store::record::{Change, StoredKey, StoredValue};
use crate::record::{read_varlong, write_varlong};
use crate::share::JobLocation;
use crate::types::{Offset, Timestamp};

pub(in crate::jobs) const PUSH_TIMES_PER_BLOCK: usize = 1024;

/// The position of a block's first job, and the differences between the offsets and the timestamps of its jobs as varints.
pub(in crate::jobs) type PushTimeBlock = ((Source, Offset), Vec<u8>);

#[derive(Debug, Default)]
pub(super) struct PushTimes(SortedMap<(Source, Offset), Box<[u8]>>);

impl PushTimes {
    pub(super) fn set(&mut self, first: (Source, Offset), block: Option<&[u8]>) {
        match block {
            Some(block) => self.0.insert(first, block.into()),
            None => self.0.remove(&first),
        };
    }

    pub(super) fn stored_keys(&self) -> impl Iterator<Item = StoredKey<'static>> + '_ {
        self.0.keys().copied().map(StoredKey::PushTimes)
    }

    /// Removes the blocks whose positions `is_obsolete` accepts, and returns their keys.
    pub(super) fn remove_if(
        &mut self,
        is_obsolete: &mut dyn FnMut(Source, &[Offset]) -> bool,
    ) -> Vec<StoredKey<'static>> {
        let mut removed = Vec::new();
        self.0.retain(|&(source, first), block| {
            let is_removed = is_obsolete(source, &Vec::from_iter(decode(first, block).map(|(offset, _)| offset)));
            removed.extend(is_removed.then_some(StoredKey::PushTimes((source, first))));
            !is_removed
        });
        removed
    }

    /// Returns the listed jobs of the block that could have `position`.
    fn block_at(&self, (source, offset): (Source, Offset)) -> impl Iterator<Item = (Offset, Timestamp)> + '_ {
        let block = self.0.range((source, 0)..=(source, offset)).next_back();
        block.into_iter().flat_map(|((_, first), block)| decode(*first, block))
    }
}

impl QueueState {
    pub(in crate::jobs) fn has_push_time(&self, id: JobId) -> bool {
        self.push_times.block_at(id.position()).any(|listed| listed == (id.position().1, id.timestamp()))
    }

    /// Returns the blocks to store for some `records` of a partition, which are in the order of their offsets.
    pub(in crate::jobs) fn list_push_times(
        &self,
        partition: JobLocation,
        mut records: Vec<(Offset, Timestamp)>,
    ) -> Vec<PushTimeBlock> {
        let source = position_of(partition).0;
        let last_listed = self.push_times.block_at((source, Offset::MAX)).last().map(|(offset, _)| offset);
        records.retain(|(offset, _)| last_listed < Some(*offset) && !self.record.forgotten.contains((source, *offset)));
        records
            .chunks(PUSH_TIMES_PER_BLOCK)
            .filter_map(|jobs| Some(((source, jobs.first()?.0), encode(jobs))))
            .collect()
    }

    /// Drops the blocks whose jobs are all forgotten, and returns their keys.
    pub(in crate::jobs) fn expire_push_times(&mut self) -> Vec<StoredKey<'static>> {
        let forgotten = &self.record.forgotten;
        self.push_times.remove_if(&mut |source, offsets| offsets.iter().all(|at| forgotten.contains((source, *at))))
    }
}

pub(in crate::jobs) fn store_push_times((first, block): &PushTimeBlock) -> Change<'_> {
    (StoredKey::PushTimes(*first), Some(StoredValue::PushTimes(block)))
}

fn encode(jobs: &[(Offset, Timestamp)]) -> Vec<u8> {
    let (mut bytes, mut previous) = (Vec::new(), (jobs.first().map_or(0, |(offset, _)| *offset), 0));
    for &(offset, timestamp) in jobs {
        write_varlong(offset.wrapping_sub(previous.0), &mut bytes);
        write_varlong(timestamp.wrapping_sub(previous.1), &mut bytes);
        previous = (offset, timestamp);
    }
    bytes
}

fn decode(mut offset: Offset, mut bytes: &[u8]) -> impl Iterator<Item = (Offset, Timestamp)> + '_ {
    let mut timestamp: Timestamp = 0;
    std::iter::from_fn(move || {
        offset = offset.wrapping_add(read_varlong(&mut bytes).ok()?);
        timestamp = timestamp.wrapping_add(read_varlong(&mut bytes).ok()?);
        Some((offset, timestamp))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::id::QueueTag;
    use crate::share::Priority;

    #[test]
    fn block_has_zigzag_varints_of_the_differences() {
        assert_eq!(encode(&[(5, 100), (7, 99)]), [0, 200, 1, 4, 1]);
    }

    #[test]
    fn times_span_blocks_are_listed_once_and_go_with_a_truncation() {
        let (queue, count) = (QueueTag::of(uuid::Uuid::nil()), PUSH_TIMES_PER_BLOCK as Offset + 10);
        let (mut state, first) =
            (QueueState::new(queue), JobLocation { priority: Priority::Normal, partition: 0, offset: 0 });
        let records = Vec::from_iter((0..count).map(|offset| (offset, 1000 + offset % 7)));
        let blocks = state.list_push_times(first, records.clone());
        assert_eq!(blocks.len(), 2);
        blocks.iter().for_each(|block| state.apply(store_push_times(block), 0));
        assert_eq!(state.list_push_times(first, records.clone()), []);
        let has =
            |state: &QueueState, offset, time| state.has_push_time(JobId::at(queue, first.with_offset(offset), time));
        assert!(records.iter().all(|&(offset, time)| has(&state, offset, time) && !has(&state, offset, time + 1)));

        assert_eq!(state.truncate(|_| count - 1), [StoredKey::PushTimes(blocks[1].0)]);
        assert_eq!([0, records.len() - 1].map(|at| has(&state, records[at].0, records[at].1)), [true, false]);
    }
}
