//! Checking the objects of a replica, and deleting those that no kept point needs.

use super::shared::Shared;
use crate::collections::{SortedMap, SortedSet};
use crate::config::BrokerConfig;
use crate::entries::REPLICA_SWEEP_FILE;
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::encode;
use crate::replica::claims::{Chain, check_claim};
use crate::replica::format::{Epoch, Kind, Limits, ObjectId, ObjectRef, SteadyTime};
use crate::replica::history::History;
use crate::replica::knowledge::{Knowledge, Sweep};
use crate::replica::notes::NoteFile;
use crate::replica::store::Objects;
use crate::replica::{ReplicaFailure, failure_of};
use crate::sync::{Arc, Mutex};
use crate::sys::map_in_parallel;
use crate::types::whole_millis;

/// The number of directories in which a start looks for missing objects. Unless it finds one, older ones are left to the sweep.
const CHECKED_DIRECTORIES: usize = 64;

/// How long points are kept, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    points: i64,
    manifests: i64,
}

impl Retention {
    pub(super) fn of(config: &BrokerConfig) -> Self {
        Retention {
            points: whole_millis(config.get_replica_retention()),
            manifests: whole_millis(config.get_replica_manifest_retention()),
        }
    }

    /// Returns whether enough time has passed since the sweep with `limits`.
    pub(super) fn allows_sweep(self, limits: &Limits, now: SteadyTime) -> bool {
        limits.swept_at.saturating_add(self.points.min(86_400_000)) <= now
    }

    /// Returns the limits of a sweep at `now`. They never fall, because what lies below them may be gone.
    pub(super) fn limits_at(self, now: SteadyTime, previous: Option<Limits>) -> Limits {
        let from = |time: i64, previous: Option<i64>| now.saturating_sub(time).max(previous.unwrap_or(i64::MIN));
        Limits {
            swept_at: now,
            increments_from: from(self.points, previous.map(|limits| limits.increments_from)),
            manifests_from: from(self.manifests, previous.map(|limits| limits.manifests_from)),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct SweepOutcome {
    pub(super) damaged_objects: usize,
    /// The missing or damaged objects that can have segment bytes.
    pub(super) lost: SortedSet<ObjectId>,
    /// Whether the sweep's own manifest is damaged.
    pub(super) needs_manifest: bool,
    /// When another sweep can first delete a state that no later point repeats.
    pub(super) next_expiry: Option<SteadyTime>,
}

/// Returns the steady time for a writer that has no session yet. It is never before that of the newest manifest.
pub(super) fn steady_time_at_start(shared: &Shared, known: &Knowledge) -> SteadyTime {
    let now = shared.topics.current_time_for_retention();
    known.base().link.as_ref().map_or(now, |link| link.steady_time.max(now))
}

/// Returns those of `needed` that the store lacks, or has with another length.
pub(super) fn find_missing(objects: &Objects, needed: &[ObjectRef]) -> Result<SortedSet<ObjectId>> {
    let mut by_directory = SortedMap::<_, Vec<_>>::new();
    needed.iter().for_each(|object| by_directory.entry((object.id.epoch, object.id.kind)).or_default().push(*object));
    let (directories, mut missing) = (Vec::from_iter(by_directory.into_iter().rev()), SortedSet::new());
    for directories in directories.chunks(CHECKED_DIRECTORIES) {
        let found = map_in_parallel(directories, objects.parallelism(), |((epoch, kind), needed)| {
            let listed = objects.list(*kind, *epoch, needed.first().and_then(|first| first.id.previous()))?.objects;
            Ok(Vec::from_iter(
                needed.iter().copied().filter(|it| listed.binary_search(&(it.id, it.len.into())).is_err()),
            ))
        })?;
        missing.extend(found.into_iter().flatten().map(|object| object.id));
        if missing.is_empty() {
            break;
        }
    }
    Ok(missing)
}

/// Returns whether a sweep that has ended with `error` continues later.
pub(super) fn is_interruption(error: &Error) -> bool {
    failure_of(error) == Some(ReplicaFailure::Unavailable) || *error.kind() == ErrorKind::Closed
}

/// Runs a sweep for the writer with this claim. One that has already been interrupted keeps what it has done in a file.
pub(super) fn run_sweep(
    shared: &Arc<Shared>,
    sweep: Sweep,
    claim: (Epoch, u64),
    is_resumed: bool,
) -> Result<SweepOutcome> {
    let remembering = if is_resumed { remembering_objects(shared, sweep) } else { Ok(shared.objects.clone()) };
    let objects = remembering.unwrap_or_else(|error| {
        tracing::warn!("{error}; the sweep of the replica starts again if this process ends before it");
        shared.objects.clone()
    });
    let result = check_and_delete(shared, &objects, sweep, claim);
    drop(objects);
    shared.objects.check_not_stopped()?;
    if !result.as_ref().is_err_and(is_interruption) {
        let _ =
            shared.write_file(REPLICA_SWEEP_FILE, |disk, path| disk.entry(path).and_then(|_| disk.remove_file(path)));
    }
    result.inspect_err(|error| tracing::warn!("the sweep of the replica has failed, and is repeated later: {error}"))
}

fn remembering_objects(shared: &Arc<Shared>, sweep: Sweep) -> Result<Objects> {
    crate::sync::count_rare_path("an interrupted sweep continues", || true);
    let (answers, file) = shared.write_file(REPLICA_SWEEP_FILE, |disk, path| match NoteFile::open(disk, path)? {
        (mut records, Some(file)) if records.first().is_some_and(|first| *first == encode(&sweep)) => {
            Ok((records.split_off(1), file))
        }
        _ => Ok((Vec::new(), NoteFile::create(disk, path, &encode(&sweep))?)),
    })?;
    let (file, own) = (Mutex::new(file), Arc::clone(shared));
    // An answer that cannot be saved is only asked for again.
    let save = move |answer: &[u8]| _ = own.write_file(REPLICA_SWEEP_FILE, |_, _| file.lock().append(answer));
    Ok(shared.objects.remembering(answers, Box::new(save)))
}

fn check_and_delete(shared: &Shared, objects: &Objects, sweep: Sweep, claim: (Epoch, u64)) -> Result<SweepOutcome> {
    let Sweep { manifest, next_pack, .. } = sweep;
    let history = History::read(objects, Chain::ending_at(manifest, None))?;
    if let Some(first) = history.damage.values().next() {
        let count = history.damage.len();
        tracing::error!("{first}; {count} objects are affected, and `thalweg replica verify` lists them");
    }
    let is_old = |id: &&ObjectId| **id < if id.kind == Kind::Pack { next_pack } else { manifest };
    let is_complete = delete_unneeded(shared, objects, &history, claim, &is_old)?;
    let in_use: SortedSet<_> = history.needed().iter().map(|object| object.id.epoch).collect();
    let emptied = history.epochs.iter().filter(|old| **old < manifest.epoch && !in_use.contains(old));
    emptied.for_each(|old| objects.remove_if_empty(*old));

    let (Retention { points, manifests }, (increments, oldest)) = (Retention::of(&shared.config), history.oldest);
    let manifest_expiry = oldest.map(|(own, next)| own.saturating_add(manifests).max(next.saturating_add(points)));
    let expiries = increments.map(|time| time.saturating_add(points)).into_iter().chain(manifest_expiry);
    let is_intact =
        history.points().any(|it| (it.epoch, it.number) == (manifest.epoch, manifest.number) && it.is_intact);
    Ok(SweepOutcome {
        damaged_objects: history.damage.len(),
        lost: history.damage.keys().copied().filter(|id| id.kind != Kind::Manifest).collect(),
        needs_manifest: !is_intact,
        next_expiry: if is_complete {
            expiries.min().map(|time| time.saturating_add(1))
        } else {
            Some(SteadyTime::MIN)
        },
    })
}

/// Returns the limits of the sweep that is due, if one is. The next manifest has at least these.
pub(super) fn new_limits_without_manifest(shared: &Shared, known: &Knowledge) -> Option<Limits> {
    let (retention, now) = (Retention::of(&shared.config), steady_time_at_start(shared, known));
    let outdated = known.base().limits.filter(|limits| retention.allows_sweep(limits, now));
    outdated.map(|limits| retention.limits_at(now, Some(limits)))
}

/// Sweeps a store that accepts no manifest with new limits, usually because it is full. The writer must have no session.
///
/// Until the next manifest has those limits, a reader reports the expired points as missing.
pub(super) fn sweep_without_manifest(
    shared: &Shared,
    known: &Knowledge,
    claim: (Epoch, u64),
    mut spared: SortedSet<ObjectId>,
) -> Result<()> {
    crate::sync::count_rare_path("a store that accepts no object is swept", || true);
    let limits = new_limits_without_manifest(shared, known);
    let history = History::read_with(&shared.objects, claim.0, known.chain(), limits)?;
    spared.extend(known.extents().map(|extent| extent.source)); // for the next point
    let is_before_chain = |id: &ObjectId| known.chain().is_some_and(|chain| *id < chain.manifest);
    let is_old = |id: &&ObjectId| !spared.contains(id) && (id.kind == Kind::Pack || is_before_chain(id));
    delete_unneeded(shared, &shared.objects, &history, claim, &is_old).map(drop)
}

/// Deletes the objects that are old, and that no kept point needs. Returns false if damage has kept it from knowing those.
fn delete_unneeded(
    shared: &Shared,
    objects: &Objects,
    history: &History,
    claim: (Epoch, u64),
    is_old: &dyn Fn(&&ObjectId) -> bool,
) -> Result<bool> {
    let needed: SortedSet<_> = history.needed().into_iter().map(|object| object.id).collect();
    // Nothing shows which objects a damaged point needs, and an operator may be able to put it back.
    let is_complete = history.damage.keys().all(|id| needed.contains(id));
    let unneeded = history.listed.keys().filter(is_old).filter(|id| is_complete && !needed.contains(id));
    check_claim(&shared.objects, claim.0, claim.1)?;
    objects.delete(&unneeded.map(ToString::to_string).chain(history.temporary.iter().cloned()).collect::<Vec<_>>())?;
    Ok(is_complete)
}
