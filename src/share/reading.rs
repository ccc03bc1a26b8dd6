//! Reading the records that a plan names.

use std::hash::{BuildHasher, RandomState};

use super::in_flight::Plan;
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::log::{RecordQueue, Records};
use crate::topic::{FetchOptions, Partition};
use crate::types::Offset;

/// What is fetched of a partition and not handed out yet.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// Where it goes on.
    next: Offset,
    queue: Option<RecordQueue>,
    /// At which the queue was fetched.
    level: Option<IsolationLevel>,
    /// Whether nothing more is handed out.
    is_closed: bool,
}

impl Reader {
    /// Reads up to `count` records of a plan, or with `is_whole` up to the end of the batch that the last one is in. All that lies
    /// before their [`next_offset`](Records::next_offset) has been looked at.
    pub(super) fn read(
        &mut self,
        partition: &Partition,
        plan: &Plan,
        count: usize,
        is_whole: bool,
        options: &FetchOptions,
    ) -> Result<Records> {
        let queue = self.queue.take().filter(|queue| self.next == plan.first && !queue.is_empty());
        let mut queue = match queue {
            Some(queue) => queue,
            None => RecordQueue::new(partition.fetch(plan.first, options)?, true),
        };
        let mut records = if is_whole { queue.take_batches(count)? } else { queue.take(count)? };
        if plan.last < records.next_offset() - 1 {
            let within = records.iter().take_while(|record| record.offset() <= plan.last).count();
            records = match within {
                0 => Records::empty(partition.name().clone(), plan.last + 1),
                _ if within < records.len() => records.split_to(within),
                _ => records.ending_at(plan.last + 1),
            };
        } else if !queue.is_empty() {
            (self.next, self.queue) = (records.next_offset(), Some(queue)); // else it would keep a file that is gone
        }
        Ok(records)
    }

    /// The next reads are at this level. What was fetched at another one is not handed out.
    pub(super) fn set_level(&mut self, level: IsolationLevel) {
        if self.level.replace(level) != Some(level) {
            self.forget();
        }
    }

    /// Has the next read fetch anew.
    pub(super) fn forget(&mut self) {
        self.queue = None;
    }

    /// Lets go of what was fetched. Nothing more is handed out.
    pub(super) fn close(&mut self) {
        (self.queue, self.is_closed) = (None, true);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }
}

/// First and last offset of records that follow each other without a hole.
pub(super) fn runs(records: &Records) -> Vec<(Offset, Offset)> {
    let Some(first) = records.iter().next().map(|record| record.offset()) else { return Vec::new() };
    let len = Offset::try_from(records.len()).unwrap_or(Offset::MAX);
    if records.next_offset() - first == len {
        return vec![(first, records.next_offset() - 1)];
    }
    let mut runs: Vec<(Offset, Offset)> = Vec::new();
    for record in records {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == record.offset() => *last += 1,
            _ => runs.push((record.offset(), record.offset())),
        }
    }
    runs
}

/// What tells keys from each other; `None` for a record without one. Nobody can choose keys that have the same.
pub(super) fn key_of(records: &Records, hasher: &RandomState) -> Option<u64> {
    Some(hasher.hash_one(records.iter().next()?.key()?))
}
