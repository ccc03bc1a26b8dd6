//! The states of records that are not done. Each value stands for a run of neighbours that are in the same state.

use super::Micros;
use crate::share::spans::Span;
use crate::types::Offset;

/// Records that anybody may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Free {
    pub(super) last: Offset,
    pub(super) count: i16,
    /// Whether the process ended in the middle of the last delivery.
    pub(super) was_cut: bool,
}

/// Records that are free at a later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    pub(super) last: Offset,
    pub(super) until: Micros,
    pub(super) count: i16,
}

/// Records in somebody's hands.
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

/// What is being written of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Changing {
    Nothing,
    /// They will be done.
    Goes,
    /// They will be something else.
    Stays,
}

/// Records on their way to the dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dead {
    pub(super) last: Offset,
    pub(super) count: i16,
    /// Whether their letters are there, which is not written down yet.
    pub(super) is_sent: bool,
    /// Whether that is being written.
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
        false // each has its entry among the times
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
        false // each has its lock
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
