//! The work that no point waits for. Each part runs on a thread of its own, and the worker collects the results.
//!
//! - After a start, a *check* lists the objects that the newest point needs. No flush succeeds before it has.
//! - A *round* moves the bytes of increments, and of small or mostly dead packs, into new packs. A manifest follows it. Once for each
//!   sweep, it empties every pack that has deleted bytes, so that those expire with the older points.
//! - A *sweep* verifies the kept points, and deletes the objects that they do not need.

use std::time::{Duration, Instant};

use super::packing::{MovedBytes, PackNames, read_moved_bytes};
use super::shared::Shared;
use super::state::State;
use super::sweep::{SweepOutcome, find_missing, is_interruption, run_sweep};
use super::uploads::Uploads;
use crate::broker::with_image;
use crate::cap::Cap;
use crate::collections::{SharedSort, SortedMap, SortedSet};
use crate::error::{Error, ErrorKind, Result};
use crate::replica::format::{Epoch, HEADER_LEN, INCREMENTS_MAX, Kind, ObjectId, ObjectRef};
use crate::replica::knowledge::{Knowledge, Move, Note};
use crate::sync::Arc;
use crate::sync::thread::{self, JoinHandle};
use crate::sys::map_in_parallel;
use crate::wait::{Completion, OneShot};

/// The activity between two manifests.
pub(super) const MANIFEST_INTERVAL: Duration = Duration::from_secs(600);

/// A round is due after this many starts, each of which leaves a small pack, and when increments have this many extents.
const EPOCHS_PER_ROUND: Cap<Epoch> = Cap::new(16, 2);
const LOOSE_EXTENTS_MAX: usize = 50_000;

/// A round merges no more packs once it has this many bytes of them, or as many as this many new packs hold.
const MERGED_BYTES_MAX: Cap<u64> = Cap::new(64 << 20, 8192);
const MERGED_PACKS_MAX: u64 = 32;

/// The pause after a failure, and the time between two packs while points fill the link.
const PAUSE: Duration = Duration::from_secs(30);

/// The pause of a sweep that the store has interrupted.
const SWEEP_PAUSE: Duration = Duration::from_secs(600);

/// How long a flush waits for the check before the next point may come.
const CHECK_WAIT: Duration = Duration::from_secs(1);

/// How often a busy writer looks for a few of the objects that the newest point needs.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

type UploadedPack = (ObjectRef, Vec<Move>);

#[derive(Debug)]
pub(super) struct Housekeeping {
    /// The epoch and the random value of the claim.
    claim: (Epoch, u64),
    needs_check: bool,
    check_error: Option<Error>,
    sampled_at: Instant,
    check: Option<Job<SortedSet<ObjectId>>>,
    /// The objects that the running round empties.
    round: Option<SortedSet<ObjectId>>,
    /// Whether the running or the next round must also empty the packs that have deleted bytes.
    is_erasure_due: bool,
    pack: Option<(ObjectId, Job<UploadedPack>)>,
    last_pack_at: Instant,
    failed_at: Option<Instant>,
    sweep: Option<Job<SweepOutcome>>,
    /// Whether the sweep that is due has been interrupted.
    is_sweep_resumed: bool,
    sweep_failed_at: Option<Instant>,
}

/// What finished work means for the next point.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The objects that are missing or damaged.
    pub(super) lost: SortedSet<ObjectId>,
    /// The outcome of a sweep, which is `None` if that has failed.
    pub(super) sweep: Option<Option<SweepOutcome>>,
}

#[derive(Debug)]
struct Job<T> {
    result: Arc<OneShot<Result<T>>>,
    thread: Option<JoinHandle<()>>,
}

impl<T: Clone + Send + 'static> Job<T> {
    /// Starts `work`, and wakes the worker when it ends. Without threads, it has ended on return.
    fn start(
        shared: &Arc<Shared>,
        name: &'static str,
        work: impl FnOnce(&Arc<Shared>) -> Result<T> + Send + 'static,
    ) -> Self {
        let (result, own) = (Arc::<OneShot<_>>::default(), Arc::clone(shared));
        let slot = Arc::clone(&result);
        let run = move || {
            let outcome = own.topics.flusher().sync_thread.panics.catch(name, || work(&own));
            slot.complete(outcome.unwrap_or_else(|| Err(Error::illegal_state(format!("{name} has panicked")))));
            own.wake.wake();
        };
        if !shared.has_threads {
            run();
            return Job { result, thread: None };
        }
        let thread = thread::spawn_named(name, run)
            .inspect_err(|error| result.complete(Err(Error::illegal_state(format!("cannot start {name}: {error}")))));
        Job { result, thread: thread.ok() }
    }

    /// Returns the result, if there is one yet.
    fn finish(&mut self) -> Option<Result<T>> {
        self.result.try_get().inspect(|_| self.join())
    }

    fn join(&mut self) {
        let _ = self.thread.take().map(JoinHandle::join); // it catches panics
    }
}

impl Housekeeping {
    pub(super) fn new(shared: &Shared, state: &mut State, claim: (Epoch, u64)) -> Self {
        let latest = claim.0.saturating_add(EPOCHS_PER_ROUND.get());
        state.change_marks(|marks| marks.round_due = Some(marks.round_due.unwrap_or(latest).min(latest)));
        let (now, is_sweep_resumed) = (shared.instant(), state.knowledge().marks().sweep.is_some());
        Housekeeping {
            claim,
            needs_check: true,
            check_error: None,
            sampled_at: now,
            check: None,
            round: None,
            is_erasure_due: state.knowledge().marks().round_due == Some(0), // an earlier process may not have finished it
            pack: None,
            last_pack_at: now,
            failed_at: None,
            sweep: None,
            is_sweep_resumed,
            sweep_failed_at: None,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.check.is_some() || self.pack.is_some() || self.sweep.is_some()
    }

    /// Returns the pack that is being uploaded, which no sweep may take for an orphan.
    pub(super) fn running_pack(&self) -> Option<ObjectId> {
        self.pack.as_ref().map(|(id, _)| *id)
    }

    fn is_paused(&self, shared: &Shared) -> bool {
        self.failed_at.is_some_and(|at| shared.instant() < at + PAUSE)
    }

    fn fail(&mut self, shared: &Shared, task: &str, error: &Error) {
        self.failed_at = Some(shared.instant());
        report_failure(shared, task, error);
    }

    pub(super) fn request_erasure(&mut self) {
        self.is_erasure_due = true;
    }

    /// Starts the check if it is due.
    pub(super) fn check(&mut self, shared: &Arc<Shared>, known: &Knowledge, is_flush: bool) {
        if self.needs_check && self.check.is_none() && (is_flush || !self.is_paused(shared)) {
            let sources = known.sources_of(known.extents());
            (self.needs_check, self.check_error) = (!sources.is_empty(), None);
            let start = || Job::start(shared, "thalweg-sweep", move |shared| find_missing(&shared.objects, &sources));
            self.check = self.needs_check.then(start);
        }
    }

    pub(super) fn await_check(&self) {
        self.check.iter().for_each(|check| _ = check.result.wait_timeout(CHECK_WAIT));
    }

    /// Returns whether the check has ended, or why it has failed.
    pub(super) fn is_checked(&self) -> Result<bool> {
        self.check_error.clone().map_or(Ok(!self.needs_check), Err)
    }

    /// Looks for the oldest object and the last pack that the newest point needs, and for the start of its chain. Those go first if a
    /// lifecycle rule or an operator deletes a part of the replica. Returns whether one is gone, in which case a check follows.
    pub(super) fn sample(&mut self, shared: &Shared, known: &Knowledge) -> bool {
        let now = shared.instant();
        if self.needs_check || now < self.sampled_at + SAMPLE_INTERVAL {
            return false;
        }
        let sources = || known.contents().extents().map(|extent| extent.source);
        let chain = known.chain().into_iter().flat_map(|chain| chain.increments().take(1).chain([chain.manifest]));
        let ids = chain.chain(sources().min()).chain(sources().filter(|id| id.kind == Kind::Pack).max());
        let (ids, objects) = (Vec::from_iter(ids.collect::<SortedSet<_>>()), &shared.urgent_objects);
        let found = map_in_parallel(&ids, objects.parallelism(), |id| objects.exists(*id))
            .inspect_err(|error| report_failure(shared, "look for the oldest objects of the replica", error));
        (self.sampled_at, self.needs_check) = (now, found.is_ok_and(|found| found.contains(&false)));
        self.needs_check
    }

    /// Takes the results of the work that has ended. No point may be pending, because it would not have the moved bytes.
    pub(super) fn collect(&mut self, shared: &Shared, state: &mut State) -> Findings {
        let mut findings = Findings::default();
        if let Some(result) = self.check.as_mut().and_then(Job::finish) {
            (self.check, self.needs_check, self.check_error) = (None, result.is_err(), result.clone().err());
            match result {
                Ok(missing) => findings.lost.extend(missing),
                Err(error) => self.fail(shared, "check the objects of the replica", &error),
            }
        }
        if let Some(result) = self.pack.as_mut().and_then(|(_, job)| job.finish()) {
            self.pack = None;
            match result {
                Ok((pack, moves)) => state.note(Note::Moved(pack, moves)),
                Err(error) => self.fail(shared, "upload a pack to the replica", &error),
            }
        }
        if let Some(result) = self.sweep.as_mut().and_then(Job::finish) {
            let may_pass = result.as_ref().is_err_and(is_interruption);
            (self.sweep, self.is_sweep_resumed) = (None, may_pass);
            self.sweep_failed_at = may_pass.then(|| shared.instant());
            state.change_marks(|marks| marks.sweep = marks.sweep.filter(|_| may_pass));
            match &result {
                Ok(outcome) => shared.record_sweep(outcome.damaged_objects),
                Err(error) if *error.kind() == ErrorKind::Closed => {}
                Err(error) => shared.record_error(error),
            }
            findings.lost.extend(result.iter().flat_map(|outcome| &outcome.lost).copied());
            findings.sweep = Some(result.ok());
        }
        findings
    }

    /// Starts the sweep whose limits are published, if there is one.
    pub(super) fn sweep(&mut self, shared: &Arc<Shared>, known: &Knowledge) {
        let is_paused = || self.sweep_failed_at.is_some_and(|at| shared.instant() < at + SWEEP_PAUSE);
        if let Some(sweep) = known.marks().sweep.filter(|_| self.sweep.is_none() && !is_paused()) {
            let (claim, is_resumed) = (self.claim, self.is_sweep_resumed);
            self.sweep =
                Some(Job::start(shared, "thalweg-sweep", move |shared| run_sweep(shared, sweep, claim, is_resumed)));
        }
    }

    /// Starts the next pack of a round, if one is due. While `is_link_full`, it leaves nearly all of the link to the points.
    ///
    /// Returns whether a round that an earlier call began has finished.
    pub(super) fn pack(
        &mut self,
        shared: &Arc<Shared>,
        state: &mut State,
        uploads: &Uploads,
        names: &mut PackNames,
        is_link_full: bool,
    ) -> bool {
        let now = shared.instant();
        if self.pack.is_some() || self.is_paused(shared) || is_link_full && now < self.last_pack_at + PAUSE {
            return false;
        }
        let is_new = self.round.is_none();
        if is_new && is_round_due(shared, state.knowledge(), self.claim.0) {
            state.change_marks(|marks| marks.round_due = Some(0));
            self.round = Some(sources_to_empty(state.knowledge(), shared.objects.pack_bytes() as u64));
        }
        let (Some(sources), mut reading) = (&mut self.round, None) else { return false };
        if std::mem::take(&mut self.is_erasure_due) {
            sources.extend(sources_with_deleted_bytes(state.knowledge()));
        }
        let mut read =
            |image: &_| read_moved_bytes(shared, state.knowledge(), uploads, names, image, sources, &mut reading);
        match if sources.is_empty() { Ok(None) } else { with_image(&shared.topics, &mut read) } {
            Ok(Some(MovedBytes { id, object, moves })) => {
                let upload = move |shared: &Arc<Shared>| Ok((shared.objects.put(id, &object)?, moves));
                (self.pack, self.last_pack_at) = (Some((id, Job::start(shared, "thalweg-pack", upload))), now);
                crate::sync::count_rare_path("old bytes move into a pack", || true);
            }
            Ok(None) => {
                let due = self.claim.0.saturating_add(EPOCHS_PER_ROUND.get());
                state.change_marks(|marks| marks.round_due = Some(due));
                self.round = None;
                return !is_new;
            }
            Err(error) => {
                sources.retain(|source| Some(*source) != reading); // the replica keeps these bytes where they are
                self.fail(shared, "merge the objects of the replica", &error);
            }
        }
        false
    }

    /// Waits for the threads, which end soon after the requests have been stopped.
    pub(super) fn join(&mut self) {
        self.check.iter_mut().for_each(Job::join);
        self.pack.iter_mut().for_each(|(_, job)| job.join());
        self.sweep.iter_mut().for_each(Job::join);
    }
}

fn report_failure(shared: &Shared, task: &str, error: &Error) {
    if shared.objects.check_not_stopped().is_ok() {
        tracing::warn!("cannot {task}; points continue, and the writer tries again later: {error}");
        shared.record_error(error);
    }
}

/// A round begins early enough that it has usually ended when a manifest is due.
fn is_round_due(shared: &Shared, known: &Knowledge, epoch: Epoch) -> bool {
    let loose: Vec<_> =
        known.contents().extents().map(|it| it.source).filter(|it| it.kind == Kind::Increment).collect();
    let (extents, increments) = (loose.len(), SortedSet::from_iter(loose).len());
    known.marks().round_due.is_some_and(|due| due <= epoch)
        || LOOSE_EXTENTS_MAX <= extents
        || INCREMENTS_MAX.get() * 4 / 5 <= increments
        || MANIFEST_INTERVAL <= shared.config.get_replica_interval().saturating_mul(increments as u32)
}

/// Returns how many bytes of the newest point each object has.
fn live_bytes(known: &Knowledge) -> SortedMap<ObjectId, u64> {
    let mut live = SortedMap::<ObjectId, u64>::new();
    known.contents().extents().for_each(|extent| *live.entry(extent.source).or_default() += u64::from(extent.len));
    live
}

/// Returns the objects that the newest point needs, although they also have bytes that it lacks. Their live bytes move segment by
/// segment, so a topic that deletes nothing seldom shares a pack with another one again.
fn sources_with_deleted_bytes(known: &Knowledge) -> impl Iterator<Item = ObjectId> {
    let has_deleted_bytes =
        |id, live| known.source(id).is_some_and(|it| live + (HEADER_LEN as u64) < u64::from(it.len));
    live_bytes(known).into_iter().filter(move |(id, live)| has_deleted_bytes(*id, *live)).map(|(id, _)| id)
}

/// Returns all increments, and some mostly dead and small packs. A small pack is merged only with at least half as many bytes, so
/// each byte moves a logarithmic number of times.
fn sources_to_empty(known: &Knowledge, pack_bytes: u64) -> SortedSet<ObjectId> {
    let mut by_size: Vec<_> = live_bytes(known).into_iter().collect();
    by_size.shared_sort_by_key(|(id, live)| (id.kind == Kind::Pack, *live));
    let (mut chosen, mut smaller, mut sum, mut merged) = (SortedSet::new(), Vec::new(), 0, 0);
    for (id, live) in by_size {
        let is_mostly_dead = known.source(id).is_some_and(|pack| 2 * live + (HEADER_LEN as u64) < u64::from(pack.len));
        if id.kind == Kind::Increment || is_mostly_dead {
            chosen.insert(id);
        } else if live < pack_bytes / 2 {
            smaller.push(id);
            chosen.extend(smaller.extract_if(.., |_| live <= 2 * sum));
        } else {
            continue;
        }
        (sum, merged) = (sum + live, merged + if id.kind == Kind::Pack { live } else { 0 });
        if MERGED_BYTES_MAX.get().min(MERGED_PACKS_MAX * pack_bytes) <= merged {
            break;
        }
    }
    chosen
}
