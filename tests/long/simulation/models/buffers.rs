//! Two plain logs: one that the application releases, and one that waits for its groups (D42, D43, D44).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use thalweg::Offset;

use super::faults::Need;
use super::{Environment, Restart, Span};
use crate::history::Moment;
use crate::plan::Feature;

/// The topics. Each has one partition.
pub(crate) const BUFFERS: [&str; 2] = ["released", "awaited"];
pub(crate) const RELEASED: usize = 0;
pub(crate) const AWAITED: usize = 1;

/// The groups in `retention.groups` of the second topic.
pub(crate) const NAMED_GROUPS: [&str; 2] = ["archive", "uplink"];

/// A group that reads the second topic with `auto.offset.reset=latest`, and never commits.
pub(crate) const LATE_GROUP: &str = "late";

#[derive(Clone)]
struct Record {
    number: u64,
    synced: Option<Moment>,
}

#[derive(Clone)]
pub(crate) struct Buffer {
    environment: Arc<Environment>,
    name: &'static str,
    /// The acknowledged records that no failure can have removed.
    records: BTreeMap<Offset, Record>,
    next_number: u64,
    last_start: Offset,
    /// For each reader, the highest offset below which it may have let the records go.
    progress: Vec<Offset>,
    /// Where [`LATE_GROUP`] has begun, and since when that is certain.
    late_start: Option<(Offset, Moment)>,
}

impl Buffer {
    pub(crate) fn new(environment: &Arc<Environment>, buffer: usize) -> Self {
        Buffer {
            environment: Arc::clone(environment),
            name: BUFFERS[buffer],
            records: BTreeMap::new(),
            next_number: 0,
            last_start: 0,
            progress: vec![0; if buffer == AWAITED { NAMED_GROUPS.len() } else { 1 }],
            late_start: None,
        }
    }

    pub(crate) fn new_record(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub(crate) fn confirm_append(&mut self, offset: Offset, number: u64) {
        assert!(self.end() <= offset, "D43: offset {offset} of {} is reused", self.name);
        self.records.insert(offset, Record { number, synced: None });
    }

    /// Returns the offset after the last record that is certain.
    pub(crate) fn end(&self) -> Offset {
        self.records.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// Records that a sync has returned `durable`. It has begun when the log had the end `end`.
    pub(crate) fn confirm_sync(&mut self, end: Offset, durable: Offset, now: Moment) {
        assert!(end <= durable, "D43: a sync of {} returns {durable}, although {end} was acknowledged", self.name);
        self.records.range_mut(..durable).for_each(|(_, record)| _ = record.synced.get_or_insert(now));
    }

    pub(crate) fn begin_release(&mut self, reader: usize, before: Offset) {
        self.progress[reader] = self.progress[reader].max(before);
    }

    /// Records where a reader resumes in a new process. Whatever it has released beyond that is held again.
    pub(crate) fn resume(&mut self, reader: usize, offset: Offset) {
        let progress = self.progress[reader];
        assert!(offset <= progress, "D42: reader {reader} of {} resumes at {offset}, after {progress}", self.name);
        self.progress[reader] = offset;
    }

    /// Checks the log start, and returns whether it has risen since the last call.
    pub(crate) fn check_start(&mut self, start: Offset) -> bool {
        let is_released = self.progress.iter().all(|progress| start <= *progress);
        assert!(is_released, "D42: {} starts at {start}, but its readers are at {:?}", self.name, self.progress);
        std::mem::replace(&mut self.last_start, start) < start
    }

    /// Checks that a read of `offsets` has found the numbers of all certain records.
    pub(crate) fn check_read(&self, offsets: Range<Offset>, found: &BTreeMap<Offset, u64>) {
        for (offset, record) in self.records.range(offsets) {
            let (name, number) = (self.name, record.number);
            assert_eq!(found.get(offset), Some(&number), "D43: offset {offset} of {name} lacks entry#{number}");
        }
    }

    /// Checks the `position` at which a consumer of [`LATE_GROUP`] has begun, while the log started at `start` at most.
    pub(crate) fn check_late_start(&mut self, position: Offset, start: Offset, call: Span) {
        match self.late_start.filter(|(_, since)| !self.environment.may_have_expired_offset(*since)) {
            Some((first, _)) => {
                assert!(position <= first.max(start), "D44: a restart skips from {first} to {position}")
            }
            None if self.environment.faults.disturbs(Need::Buffers, call.start) => self.late_start = None,
            // An offset that was stored earlier can be about to expire.
            None if self.environment.may_have_expired_offset(Moment::default()) => self.late_start = None,
            None => self.late_start = Some((position, call.end)),
        }
    }

    pub(crate) fn restart(&mut self, restart: &Restart) {
        if restart.is_restore() || restart.may_lose_unsynced(Need::Buffers, &self.environment.faults) {
            self.records.retain(|_, record| restart.keep(record.synced).is_some());
            self.late_start.take_if(|_| self.environment.plan.has(Feature::UnsyncedOffsets));
        }
        self.late_start.take_if(|(_, since)| restart.keep(Some(*since)).is_none());
    }
}
