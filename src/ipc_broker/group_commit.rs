//! The appends of a session that wait for a sync, and the choice of when to start it.
//!
//! Threads that each wait for one push would form two groups: one waits for the sync, while the other's requests travel. A
//! session therefore waits briefly for the threads that it has just answered, so that one sync serves both groups.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use crate::broker::Engine;
use crate::clock::{Clock, SystemClock};
use crate::collections::SharedSort;
use crate::error::Result;
use crate::ipc::PendingAppend;
use crate::sync::Arc;

/// The longest wait for more appends. It is also never longer than the previous sync.
const DELAY_MAX: Duration = Duration::from_micros(500);

#[derive(Default)]
pub(super) struct GroupCommit {
    /// The appends, with the ids of their requests.
    appends: Vec<(u64, PendingAppend)>,
    /// The size of the previous group, until the appends that arrived during its sync have been counted.
    answered: Option<usize>,
    /// The number of appends that the next group waits for, and until when.
    awaited: Option<(usize, Instant)>,
}

impl GroupCommit {
    /// Adds an append. Returns it instead if it needs no sync and follows no append that does.
    pub(super) fn add(&mut self, id: u64, append: PendingAppend) -> Option<PendingAppend> {
        if self.appends.is_empty() && append.sync_target().is_none() {
            return Some(append);
        }
        self.appends.push((id, append));
        None
    }

    /// Returns how much longer to wait before the sync, or `None` if there is nothing to sync. The first call after a sync must
    /// follow the requests that had arrived before its responses were sent.
    pub(super) fn delay(&mut self) -> Option<Duration> {
        if let (Some(answered), Some((count, _))) = (self.answered.take(), &mut self.awaited) {
            *count = answered + self.appends.len();
        }
        let awaited = self.awaited.filter(|(count, _)| self.appends.len() < *count);
        let remaining = |(_, deadline): (_, Instant)| deadline.saturating_duration_since(SystemClock.instant());
        (!self.appends.is_empty()).then(|| awaited.map_or(Duration::ZERO, remaining))
    }

    /// Syncs the partitions of all appends together, and returns their responses.
    pub(super) fn commit(&mut self, engine: &Engine) -> Vec<(u64, Result<Vec<u8>>)> {
        let started = SystemClock.instant();
        let mut targets: Vec<_> = self.appends.iter().filter_map(|(_, append)| append.sync_target()).collect();
        targets.shared_sort_by_key(|(partition, end)| (Arc::as_ptr(partition), Reverse(*end)));
        targets.dedup_by_key(|(partition, _)| Arc::as_ptr(partition));
        if 1 < targets.len() {
            engine.topics.flusher().sync_thread.sync_to(&targets); // each append reports its own error
        }
        let responses: Vec<_> = self.appends.drain(..).map(|(id, append)| (id, append.finish())).collect();
        let now = SystemClock.instant();
        self.answered = Some(responses.len());
        self.awaited = Some((0, now + now.duration_since(started).min(DELAY_MAX)));
        responses
    }
}
