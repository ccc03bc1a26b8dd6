//! The order in which unfinished jobs with the same key run.
//!
//! A key normally has one job. It has more while the handler of a cancelled one still runs, and if
//! a reset or a power cut has revived one that had already freed it.
//!
//! This key is the one of a unique or replaceable job, and spans all partitions. Share groups separately order jobs by their record keys.

use std::collections::BTreeMap;

use crate::jobs::headers::KeyHash;
use crate::share::JobLocation;

/// The unfinished records with a key that workers have reached. Only the first of each key may be delivered.
///
/// They are in the order in which they were reached. Any other order could contradict that of their record keys, so that two
/// jobs would wait for each other.
#[derive(Debug, Default)]
pub(super) struct KeyTurns {
    in_order: BTreeMap<(KeyHash, i64), JobLocation>,
    by_location: BTreeMap<JobLocation, (KeyHash, i64)>,
    added: i64,
}

impl KeyTurns {
    /// Gives a record a turn, unless it has one. It follows the others with its key, unless a worker has had it since before a reset.
    pub(super) fn add(&mut self, hash: KeyHash, location: JobLocation, is_running: bool) {
        self.added += 1;
        let turn = (hash, if is_running { -self.added } else { self.added });
        self.in_order.insert(*self.by_location.entry(location).or_insert(turn), location);
    }

    pub(super) fn first(&self, hash: KeyHash) -> Option<JobLocation> {
        self.in_order.range((hash, i64::MIN)..=(hash, i64::MAX)).next().map(|(_, location)| *location)
    }

    /// Removes a record, and returns its key if it had a turn.
    pub(super) fn remove(&mut self, location: JobLocation) -> Option<KeyHash> {
        let turn = self.by_location.remove(&location)?;
        self.in_order.remove(&turn).map(|_| turn.0)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&JobLocation) -> bool) {
        self.by_location.retain(|location, _| is_kept(location));
        self.in_order.retain(|_, location| is_kept(location));
    }
}
