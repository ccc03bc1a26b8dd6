//! The states of unfinished records. Each value describes a run of consecutive records in the same state.

use super::Micros;
use crate::share::run_map::Span;
use crate::types::Offset;

/// A run of records that any member may acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Free {
    pub(super) last: Offset,
    pub(super) count: i16,
    /// Whether a crash interrupted the last delivery.
    pub(super) was_cut: bool,
}

/// A run of records that become available at a later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    pub(super) last: Offset,
    pub(super) until: Micros,
    pub(super) count: i16,
}

/// A run of acquired records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::share) struct Held {
    pub(in crate::share) last: Offset,
    pub(in crate::share) delivery: u64,
    pub(in crate::share) since: Micros,
    pub(in crate::share) until: Micros,
    pub(in crate::share) member: u32,
    pub(in crate::share) count: i16,
    pub(super) is_suspect: bool,
    /// Whether a handler in this process is running the record.
    pub(super) has_handler: bool,
    pub(super) changing: Changing,
}

/// The change to an acquired run that is being written to the state log, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Changing {
    Nothing,
    /// The change finishes the records.
    Goes,
    /// The change leaves the records unfinished.
    Stays,
}

/// A run of records that wait to be written to the dead-letter topic and archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dead {
    pub(super) last: Offset,
    pub(super) count: i16,
    /// Whether the dead letters are durable, although the state log does not record that yet.
    pub(super) is_sent: bool,
    /// Whether the change that archives the records is being written.
    pub(super) goes: bool,
}

impl Span for Free {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Free { last, ..self }
    }

    fn joins(&self, other: &Self) -> bool {
        (self.count, self.was_cut) == (other.count, other.was_cut)
    }
}

impl Span for Waiting {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Waiting { last, ..self }
    }

    fn joins(&self, _: &Self) -> bool {
        false // each run has its own entry in `due_times`
    }
}

impl Span for Held {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Held { last, ..self }
    }

    fn joins(&self, _: &Self) -> bool {
        false // each run has its own lock
    }
}

impl Span for Dead {
    fn last(&self) -> Offset {
        self.last
    }

    fn up_to(self, last: Offset) -> Self {
        Dead { last, ..self }
    }

    fn joins(&self, other: &Self) -> bool {
        (self.count, self.is_sent, self.goes) == (other.count, other.is_sent, other.goes)
    }
}
