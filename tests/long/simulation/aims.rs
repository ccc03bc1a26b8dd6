//! Interruptions that are aimed at one operation of the disk, and the counts of the operations at which they could be aimed.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::path::Path;

use thalweg::simulation::{Attempt, Fault, OperationKind, SimulatedDisk, SyncPoint};

use crate::actors::faults::choose_error_of;
use crate::actors::jobs::QUEUE;
use crate::models::faults::{EIO, ENOSPC, Part};
use crate::random::{one_in, pick};

/// What the engine is doing at an operation. One sync point can serve several activities, with different consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Open,
    Run,
    Close,
    Backup,
    Restore,
    Repair,
}

/// An operation of the disk. A sync is known by its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Sync(SyncPoint),
    Other(OperationKind),
}

/// The operations other than syncs.
const OPERATIONS: [OperationKind; 12] = {
    use OperationKind::*;
    [Write, Create, Open, Rename, Remove, HardLink, SetLen, Reserve, CreateDir, List, Read, DropCache]
};

macro_rules! targets {
    ($($name:ident)*) => {
        /// The kind of topic whose segment an operation concerns, or else the kind of its file. Each gets its own share of the
        /// interruptions, however seldom it is used.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Target { $($name,)* }

        const TARGETS: &[Target] = &[$(Target::$name),*];
    };
}

targets! { Topic Queue Letters Offsets ShareState JobState Schedule Transactions Index Checkpoint TopicFile Journal Other }

impl Target {
    pub(crate) fn of_topic(name: &str) -> Self {
        match name {
            "__consumer_offsets" => Target::Offsets,
            "__share_group_state" => Target::ShareState,
            "__thalweg_jobs" => Target::JobState,
            "__schedule" => Target::Schedule,
            "__transaction_state" => Target::Transactions,
            _ if name.starts_with("dlq.") => Target::Letters,
            _ if name.ends_with(QUEUE) => Target::Queue,
            _ => Target::Topic,
        }
    }

    /// Classifies a path in the directory `data`.
    pub(crate) fn of(path: &Path, data: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_str().unwrap();
        match Part::of(path, data) {
            Part::Partition(topic, _) if name.ends_with(".log") => Target::of_topic(&topic),
            Part::Partition(..) if name.ends_with("index") => Target::Index,
            Part::Partition(..) if name.starts_with("thalweg-checkpoint") => Target::Checkpoint,
            Part::Topic(_) => Target::TopicFile,
            Part::Journal => Target::Journal,
            _ => Target::Other,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Site {
    pub(crate) step: Step,
    pub(crate) target: Target,
    pub(crate) activity: Activity,
}

impl Site {
    pub(crate) fn sync_point(&self) -> Option<SyncPoint> {
        if let Step::Sync(point) = self.step { Some(point) } else { None }
    }
}

/// Whether an interruption comes just before a sync stores its data, or just after it. Other operations are interrupted before they begin.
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
    /// Without a site, the aim is at any, and prefers those that the run has seldom reached.
    pub(crate) site: Option<Site>,
    /// Whether it is at a sync, or at another operation.
    pub(crate) is_at_sync: bool,
    /// The number of such operations that pass first.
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
        Aim { site: None, is_at_sync: true, skip, side, interruption }
    }

    pub(crate) fn at_rare_operation(skip: usize) -> Self {
        Aim { site: None, is_at_sync: false, skip, side: Side::Before, interruption: Interruption::Error }
    }

    pub(crate) fn at(site: Site, skip: usize, (side, interruption): (Side, Interruption)) -> Self {
        let is_at_sync = site.sync_point().is_some();
        Aim { site: Some(site), is_at_sync, skip, side: if is_at_sync { side } else { Side::Before }, interruption }
    }

    /// Counts an operation at `site`, which is its `count`th, and returns whether the aim hits it.
    fn hits(&mut self, site: Site, side: Side, count: usize) -> bool {
        let is_of_its_kind = self.side == side && self.is_at_sync == site.sync_point().is_some();
        if !is_of_its_kind || !self.site.map_or_else(|| one_in(count), |own| own == site) {
            return false;
        }
        self.skip.checked_sub(1).inspect(|left| self.skip = *left).is_none()
    }

    /// Makes the operation fail at which an [`Interruption::Error`] is aimed.
    pub(crate) fn inject_error(&self, disk: &SimulatedDisk, attempt: Attempt<'_>) {
        let fault = if self.side == Side::Before { Fault::of(attempt.kind) } else { Fault::any() };
        disk.fail(if self.is_at_sync { fault.errno(pick(&[EIO, EIO, ENOSPC])) } else { choose_error_of(attempt.kind) });
    }

    /// Parses what `Display` prints for an aim with a site.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        use Activity::{Backup, Close, Open, Repair, Restore, Run};
        fn find<T: Copy + Debug>(values: &[T], name: &str) -> Option<T> {
            values.iter().copied().find(|value| format!("{value:?}") == name)
        }
        let [step, target, activity, skip, side, interruption] = Vec::from_iter(text.split(','))[..] else {
            return None;
        };
        let site = Site {
            step: find(SyncPoint::ALL, step).map(Step::Sync).or_else(|| find(&OPERATIONS, step).map(Step::Other))?,
            target: find(TARGETS, target)?,
            activity: find(&[Open, Run, Close, Backup, Restore, Repair], activity)?,
        };
        let side = find(&VARIANTS.map(|variant| variant.0), side)?;
        let interruption = find(&VARIANTS.map(|variant| variant.1), interruption)?;
        Some(Aim::at(site, skip.parse().ok()?, (side, interruption)))
    }
}

impl fmt::Display for Aim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Site { step, target, activity }) = self.site {
            match step {
                Step::Sync(point) => write!(f, "{point:?},{target:?},{activity:?},")?,
                Step::Other(kind) => write!(f, "{kind:?},{target:?},{activity:?},")?,
            }
        }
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

    /// Reports one side of an operation, and returns the aim that hits it.
    pub(crate) fn on_operation(&mut self, site: Site, side: Side) -> Option<Aim> {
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

    /// Returns for each site how many operations an aim can hit on either side. A sync that fails has no moment after it.
    pub(crate) fn reachable_operations(&self) -> BTreeMap<Site, usize> {
        let reachable = |((site, _), count): (&(Site, Side), &usize)| match site.step {
            Step::Sync(_) => Some((*site, *count.min(self.counts.get(&(*site, Side::After))?))),
            Step::Other(_) => Some((*site, *count)),
        };
        self.counts.iter().filter(|((_, side), _)| *side == Side::Before).filter_map(reachable).collect()
    }
}
