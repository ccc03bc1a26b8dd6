//! The share group on the first topic: who holds a record, and which records are done (D21, D22, D23).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::reach;

use super::faults::Need;
use super::{Environment, Restart, Span};
use crate::history::Moment;

#[derive(Clone)]
pub(crate) struct Shares {
    environment: Arc<Environment>,
    /// The records that have been delivered, by their numbers.
    records: BTreeMap<usize, Record>,
}

#[derive(Clone, Default)]
struct Record {
    /// The start of the poll that has last delivered it, until its member begins to acknowledge it or to close.
    held_since: Option<Moment>,
    /// Whether a member has begun to accept it.
    may_be_accepted: bool,
    /// When that was known to be durable.
    accepted: Option<Moment>,
}

impl Shares {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        Shares { environment: Arc::clone(environment), records: BTreeMap::new() }
    }

    pub(crate) fn deliver(&mut self, number: usize, poll: Span) {
        let Environment { plan, faults, .. } = &*self.environment;
        let record = self.records.entry(number).or_default();
        assert!(
            record.accepted.is_none_or(|at| poll.start < at),
            "D23: record#{number} is delivered after its acceptance"
        );
        if let Some(since) = record.held_since.replace(poll.start) {
            let has_expired = since.time + plan.times.record_lock <= poll.end.time + Duration::from_millis(1); // the engine rounds
            assert!(has_expired || faults.disturbs(Need::Shares, since), "D22: two members hold record#{number}");
            reach("a record lock expires");
        }
    }

    /// Records that the member which has got a record in the poll that began at `polled` is about to give it up.
    pub(crate) fn begin_acknowledgement(&mut self, number: usize, polled: Moment, accepts: bool) {
        let record = self.records.get_mut(&number).unwrap();
        record.held_since.take_if(|since| *since == polled);
        record.may_be_accepted |= accepts;
    }

    pub(crate) fn confirm_acceptance(&mut self, number: usize, now: Moment) {
        self.records.get_mut(&number).unwrap().accepted.get_or_insert(now);
    }

    pub(crate) fn may_be_accepted(&self, number: usize) -> bool {
        self.records.get(&number).is_some_and(|record| record.may_be_accepted)
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        for record in self.records.values_mut() {
            (record.held_since, record.accepted) = (None, restart.keep(record.accepted));
        }
    }
}
