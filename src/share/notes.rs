//! Facts about unfinished records that Kafka's state has no field for. They are stored with the state.

use super::spans::{Span, Spans};
use crate::sync::Arc;
use crate::types::Offset;

/// Longest failure reason that is kept, in bytes.
const REASON_LEN_MAX: usize = 4096;

/// Once a partition has this many reasons, further ones are cut to [`SHORT_REASON_LEN_MAX`] bytes, to bound memory.
const LONG_REASONS_MAX: usize = 1024;
const SHORT_REASON_LEN_MAX: usize = 200;

/// A fact about a range of offsets, as the state log stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) first: Offset,
    /// Inclusive.
    pub(crate) last: Offset,
    pub(crate) fact: Fact,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    /// Why the last failed delivery failed.
    Reason(Arc<str>),
    Excuse(Excuse),
}

/// The deliveries of a record that do not count as attempts, because the process crashed while other groups had records in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Excuse {
    /// Number of such deliveries.
    pub(crate) crashes: i16,
    /// Delivery count of the last one, so that a second open does not excuse it again.
    pub(crate) delivery: i16,
}

#[derive(Clone, Debug)]
struct Run<T> {
    last: Offset,
    value: T,
}

impl<T: Clone + PartialEq> Span for Run<T> {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Run { last, ..self }
    }

    fn joins(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

/// The notes of one share partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Notes {
    reasons: Spans<Run<Arc<str>>>,
    excuses: Spans<Run<Excuse>>,
    /// Added since the last write.
    unwritten: Vec<Note>,
}

impl Notes {
    /// Applies a note that was read from the log.
    pub(super) fn apply(&mut self, Note { first, last, fact }: Note) {
        match fact {
            Fact::Reason(value) => {
                self.reasons.take(first, last);
                self.reasons.insert(first, Run { last, value });
            }
            Fact::Excuse(value) => {
                self.excuses.take(first, last);
                self.excuses.insert(first, Run { last, value });
            }
        }
    }

    fn add(&mut self, note: Note) {
        self.unwritten.push(note.clone());
        self.apply(note);
    }

    /// Records why a delivery failed. A long reason is truncated.
    pub(super) fn set_reason(&mut self, first: Offset, last: Offset, reason: &str) {
        let len_max = if self.reasons.run_count() < LONG_REASONS_MAX { REASON_LEN_MAX } else { SHORT_REASON_LEN_MAX };
        let reason = (0..=reason.len().min(len_max)).rev().find_map(|end| reason.get(..end)).unwrap_or_default();
        self.add(Note { first, last, fact: Fact::Reason(reason.into()) });
    }

    /// Exempts the interrupted delivery number `delivery` from the delivery limit.
    pub(super) fn excuse(&mut self, first: Offset, last: Offset, delivery: i16) {
        let crashes = self.excuse_within(first, last).crashes.saturating_add(1);
        self.add(Note { first, last, fact: Fact::Excuse(Excuse { crashes, delivery }) });
    }

    pub(super) fn reason(&self, offset: Offset) -> Option<Arc<str>> {
        self.reasons.find(offset).map(|(_, run)| run.value)
    }

    /// Returns the largest excuse in a range of offsets. Records that are delivered together share it.
    pub(super) fn excuse_within(&self, first: Offset, last: Offset) -> Excuse {
        let from = self.excuses.find(first).map_or(first, |(from, _)| from);
        let excuses = self.excuses.within(from, last).map(|(_, run)| run.value);
        excuses.max_by_key(|excuse| (excuse.crashes, excuse.delivery)).unwrap_or_default()
    }

    /// Drops the notes of records that are done or deleted.
    pub(super) fn forget(&mut self, first: Offset, last: Offset) {
        self.reasons.take(first, last);
        self.excuses.take(first, last);
    }

    /// Returns the notes that the next update must store.
    pub(super) fn take_unwritten(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.unwritten)
    }

    /// Returns all notes, for a snapshot.
    pub(super) fn all(&self) -> Vec<Note> {
        let reasons = self.reasons.iter().map(|(first, run)| (first, run.last, Fact::Reason(run.value)));
        let excuses = self.excuses.iter().map(|(first, run)| (first, run.last, Fact::Excuse(run.value)));
        reasons.chain(excuses).map(|(first, last, fact)| Note { first, last, fact }).collect()
    }
}
