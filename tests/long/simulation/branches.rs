//! The choice of the moments at which a run asks what would survive.
//!
//! Between two syncs, the durable state stays the same while the promises grow. So the moment just before a sync stores its data is the
//! hardest one for all events since the previous sync, and branches begin only there.

use std::collections::BTreeMap;

use crate::plan::Feature;
use crate::random::{below, one_in};

/// The first call of a kind is followed by a branch in one of this many runs, and the `n`th is `n` times less likely to be.
const CALL_RARITY: usize = 7;

/// The same for a branch in the middle of a call.
const MIDDLE_RARITY: usize = 20;

/// The calls that change nothing. Any branch checks what they have seen.
const READS: &[&str] = &["ask", "assign", "fetch", "follow", "open", "poll", "read", "search", "seek", "wait"];

/// The most branches of a run.
const BRANCHES_MAX: usize = 30;

#[derive(Clone, Default)]
pub(crate) struct Branches {
    is_enabled: bool,
    /// Whether branches also follow calls, and not only rare events and disturbances.
    follows_calls: bool,
    counts: BTreeMap<String, usize>,
    syncs: usize,
    taken: usize,
    /// The number of the sync before which each chosen branch begins, and how the process ends in that branch.
    due: BTreeMap<usize, Feature>,
}

impl Branches {
    /// Returns the state for a branch, which has no branches of its own.
    pub(crate) fn exhausted() -> Self {
        Branches { taken: BRANCHES_MAX, ..Branches::default() }
    }

    pub(crate) fn enable(&mut self, follows_calls: bool) {
        self.is_enabled = true;
        self.follows_calls |= follows_calls;
    }

    fn selects(&mut self, kind: &str, rarity: usize) -> bool {
        let count = self.counts.entry(kind.to_owned()).or_default();
        *count += 1;
        self.is_enabled && one_in(rarity * *count)
    }

    fn schedule(&mut self, delay: usize, ending: Feature) {
        let free = (self.syncs + delay..).find(|sync| self.due.get(sync).is_none_or(|other| *other == ending));
        self.due.insert(free.unwrap(), ending);
    }

    fn selects_call(&mut self, kind: &str, rarity: usize) -> bool {
        self.follows_calls && !READS.iter().any(|verb| kind.starts_with(verb)) && self.selects(kind, rarity)
    }

    pub(crate) fn on_call(&mut self, kind: &str) {
        if self.selects_call(&format!("{kind} begins"), MIDDLE_RARITY) {
            self.schedule(1 + below(3), Feature::PowerCuts);
        }
    }

    pub(crate) fn on_return(&mut self, kind: &str) {
        if self.selects_call(kind, CALL_RARITY) {
            self.schedule(0, Feature::PowerCuts);
        }
    }

    /// Reports an event after which the run can continue as `ending` says.
    pub(crate) fn on_rare_event(&mut self, kind: &str, ending: Feature) {
        if self.selects(kind, 1) {
            self.schedule(0, ending);
        }
    }

    /// Reports a failure, a recovery or a change of settings. Its harm can show only after later writes, so branches follow at growing distances.
    pub(crate) fn on_disturbance(&mut self, kind: &str) {
        if self.selects(kind, 1) {
            for distance in [2, 12, 72] {
                self.schedule(distance / 6 + below(distance), Feature::PowerCuts);
            }
        }
    }

    /// Counts a sync, and returns the ending of the branch that begins before it.
    pub(crate) fn take_due(&mut self) -> Option<Feature> {
        let ending = self.due.remove(&self.syncs).filter(|_| self.taken < BRANCHES_MAX);
        self.syncs += 1;
        self.taken += usize::from(ending.is_some());
        ending
    }

    pub(crate) fn taken(&self) -> usize {
        self.taken
    }
}
