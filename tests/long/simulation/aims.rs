//! Interruptions that are aimed at one sync, and the counts of the syncs at which they could be aimed.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use thalweg::simulation::{Attempt, Fault, SimulatedDisk, SyncPoint};

use crate::models::faults::{EIO, ENOSPC};
use crate::random::{one_in, pick};

/// What the engine is doing when it syncs. One sync point can serve several activities, with different consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Open,
    Run,
    Close,
    Backup,
    Restore,
    Repair,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Site {
    pub(crate) point: SyncPoint,
    pub(crate) activity: Activity,
}

/// Whether an interruption comes just before a sync stores its data, or just after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Before,
    After,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    Kill,
    /// The sync fails, or else the change that follows it.
    Error,
    PowerCut,
}

pub(crate) const VARIANTS: [(Side, Interruption); 6] = [
    (Side::Before, Interruption::Error),
    (Side::Before, Interruption::Kill),
    (Side::After, Interruption::PowerCut),
    (Side::After, Interruption::Error),
    (Side::After, Interruption::Kill),
    (Side::Before, Interruption::PowerCut),
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Aim {
    /// Without a site, the aim is at any sync, and prefers those that the run has seldom made.
    pub(crate) site: Option<Site>,
    /// The number of such syncs that pass first.
    pub(crate) skip: usize,
    pub(crate) side: Side,
    pub(crate) interruption: Interruption,
}

#[derive(Clone, Default)]
pub(crate) struct Aims {
    /// The aim of the enumeration. It has no effect on the run before it hits.
    planned: Option<Aim>,
    /// That aim after its hit, until the run has reacted.
    hit: Option<Aim>,
    random: Option<Aim>,
    counts: BTreeMap<(Site, Side), usize>,
}

impl Aim {
    pub(crate) fn at_rare_sync(skip: usize, (side, interruption): (Side, Interruption)) -> Self {
        Aim { site: None, skip, side, interruption }
    }

    /// Counts a sync at `site`, which is its `count`th, and returns whether the aim hits it.
    fn hits(&mut self, site: Site, side: Side, count: usize) -> bool {
        if self.side != side || !self.site.map_or_else(|| one_in(count), |own| own == site) {
            return false;
        }
        self.skip.checked_sub(1).inspect(|left| self.skip = *left).is_none()
    }

    /// Makes the operation fail at which an [`Interruption::Error`] is aimed.
    pub(crate) fn inject_error(&self, disk: &SimulatedDisk, sync: Attempt<'_>) {
        let fault = if self.side == Side::Before { Fault::of(sync.kind) } else { Fault::any() };
        disk.fail(fault.errno(pick(&[EIO, EIO, ENOSPC])));
    }

    /// Parses what `Display` prints for an aim with a site.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        use Activity::{Backup, Close, Open, Repair, Restore, Run};
        fn find<T: Copy + Debug>(values: &[T], name: &str) -> Option<T> {
            values.iter().copied().find(|value| format!("{value:?}") == name)
        }
        let [point, activity, skip, side, interruption] = Vec::from_iter(text.split(','))[..] else { return None };
        let activity = find(&[Open, Run, Close, Backup, Restore, Repair], activity)?;
        Some(Aim {
            site: Some(Site { point: find(SyncPoint::ALL, point)?, activity }),
            skip: skip.parse().ok()?,
            side: find(&VARIANTS.map(|variant| variant.0), side)?,
            interruption: find(&VARIANTS.map(|variant| variant.1), interruption)?,
        })
    }
}

impl fmt::Display for Aim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.site.iter().try_for_each(|site| write!(f, "{:?},{:?},", site.point, site.activity))?;
        write!(f, "{},{:?},{:?}", self.skip, self.side, self.interruption)
    }
}

impl Aims {
    pub(crate) fn new(planned: Option<Aim>) -> Self {
        Aims { planned, ..Aims::default() }
    }

    pub(crate) fn set_random(&mut self, aim: Option<Aim>) {
        self.random = aim;
    }

    /// Reports one side of a sync, and returns the aim that hits it.
    pub(crate) fn on_sync(&mut self, site: Site, side: Side) -> Option<Aim> {
        let count = *self.counts.entry((site, side)).and_modify(|count| *count += 1).or_insert(1);
        if let Some(aim) = self.planned.take_if(|aim| aim.hits(site, side, count)) {
            self.hit = Some(aim);
            return self.hit;
        }
        self.random.take_if(|aim| aim.hits(site, side, count))
    }

    pub(crate) fn hit(&self) -> Option<Aim> {
        self.hit
    }

    pub(crate) fn take_hit(&mut self) -> Option<Aim> {
        self.hit.take()
    }

    /// Returns whether the planned aim has not hit yet.
    pub(crate) fn is_waiting(&self) -> bool {
        self.planned.is_some()
    }

    /// Returns for each site how many syncs an aim can hit on either side. One that fails has no moment after it.
    pub(crate) fn reachable_syncs(&self) -> BTreeMap<Site, usize> {
        let after = self.counts.iter().filter(|((_, side), _)| *side == Side::After);
        after
            .filter_map(|((site, _), count)| Some((*site, *count.min(self.counts.get(&(*site, Side::Before))?))))
            .collect()
    }
}
