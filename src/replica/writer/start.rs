//! The way from what the directory knows to a claimed epoch.

use uuid::Uuid;

use super::session::Session;
use super::shared::Shared;
use super::state::State;
use super::sweep::sweep_without_manifest;
use super::uploads::Uploads;
use crate::broker::with_image;
use crate::collections::{SortedMap, SortedSet};
use crate::error::{Error, Result};
use crate::replica::claims::{Chain, Identity, Newest, fenced_error};
use crate::replica::contents::{ChainContents, read_increments};
use crate::replica::format::{Kind, Link, ManifestHead, ObjectId};
use crate::replica::knowledge::{Base, Knowledge, Note, Snapshot, Sweep};
use crate::replica::separate_damage;
use crate::types::Offset;

/// The ends of logs by topic id and partition.
pub(super) type LogEnds = SortedMap<(Uuid, i32), Offset>;

/// Claims the next epoch, if the replica is empty or this directory continues it.
pub(super) fn resume(shared: &Shared, state: &mut State, ends: &LogEnds) -> Result<Session> {
    let before = find_newest(shared, state)?;
    let Some(identity) = own_identity(shared, &before)? else { return with_new_identity(shared, state, &before) };
    let mut continue_from = |chain| continue_from(shared, state, identity, chain, ends);
    let uploads = continue_from(before.chain)?; // before the claim, with which a stale copy would fence the original
    let (claim, chain) = before.claim_next(&shared.urgent_objects, identity.writer)?;
    let uploads = if chain == before.chain { uploads } else { continue_from(chain)? };
    Ok(Session::new(shared, state, identity, claim, uploads))
}

/// Deletes the expired objects and the packs that no point will need, without a write to the store. It keeps `spared`, and does
/// nothing unless this directory could [`resume`].
pub(super) fn free_space(
    shared: &Shared,
    state: &mut State,
    ends: &LogEnds,
    spared: SortedSet<ObjectId>,
) -> Result<()> {
    let newest = find_newest(shared, state)?;
    let Some((identity, claim)) = own_identity(shared, &newest)?.zip(newest.claim) else { return Ok(()) };
    let mut uploads = continue_from(shared, state, identity, newest.chain, ends)?;
    with_image(&shared.topics, &mut |image| uploads.follow(shared, state, image))?; // gives up the packs of deleted segments
    state.change_marks(|marks| marks.sweep = None); // its manifest may expire now
    sweep_without_manifest(shared, state.knowledge(), (newest.epoch, claim.nonce), spared)
}

/// Returns the directory's identity, or `None` if the replica is empty. Fails with `Fenced` if it has another writer.
fn own_identity(shared: &Shared, newest: &Newest) -> Result<Option<Identity>> {
    let (layout, objects) = (shared.topics.layout(), &shared.urgent_objects);
    match (Identity::read(&*layout.disk, &layout.dir)?, newest.writer(objects)?) {
        (Some(identity), Some(writer)) if identity.writer == writer => Ok(Some(identity)),
        _ if newest.epoch == 0 => Ok(None),
        (_, None) => Err(fenced_error(objects, "its newest claim is missing or damaged")),
        (None, _) => {
            let cause = "it belongs to another directory, of which this may be a copy, or thalweg.replica is damaged";
            Err(fenced_error(objects, cause))
        }
        (Some(_), _) => Err(fenced_error(objects, "another directory has taken it over, or is newer")),
    }
}

fn continue_from(
    shared: &Shared,
    state: &mut State,
    identity: Identity,
    chain: Option<Chain>,
    ends: &LogEnds,
) -> Result<Uploads> {
    catch_up(shared, state, chain)?;
    let mut uploads = Uploads::new(state.knowledge(), identity);
    check_continues(shared, state, &mut uploads, identity, ends).map(|()| uploads)
}

pub(super) fn take_over(shared: &Shared, state: &mut State) -> Result<Session> {
    let before = find_newest(shared, state)?;
    with_new_identity(shared, state, &before)
}

fn with_new_identity(shared: &Shared, state: &mut State, before: &Newest) -> Result<Session> {
    // A claim of an earlier attempt may still arrive, and must then have this directory's id.
    let layout = shared.topics.layout();
    let unused = Identity::read(&*layout.disk, &layout.dir)?.filter(|_| before.epoch == 0);
    let identity = unused.unwrap_or_else(Identity::new);
    shared.write_identity(identity)?;
    let (claim, chain) = before.claim_next(&shared.urgent_objects, identity.writer)?;
    catch_up(shared, state, chain)?;
    let uploads = Uploads::new(state.knowledge(), identity);
    Ok(Session::new(shared, state, identity, claim, uploads))
}

/// Searches from what the directory knows, and forgets that if it is of another replica, or if its manifest is gone.
fn find_newest(shared: &Shared, state: &mut State) -> Result<Newest> {
    let (objects, known) = (&shared.urgent_objects, state.knowledge());
    if let Some(landmark) = known.landmark()
        && let Some(newest) = Newest::find_from(objects, landmark)?
    {
        return Ok(newest);
    }
    let newest = Newest::find(objects)?; // first, because a volume that is not mounted must cost no knowledge
    if known.landmark().is_some() || known.chain().is_some() {
        state.replace(Snapshot::default());
    }
    Ok(newest)
}

/// Reads what is intact and not yet known of `chain`. The rest is uploaded again, and older points stay linked.
fn catch_up(shared: &Shared, state: &mut State, chain: Option<Chain>) -> Result<()> {
    let Some(chain) = chain else { return Ok(()) };
    let report = |damage: Error| tracing::warn!("{damage}; the next point does not need it");
    match separate_damage(read_chain(shared, state, chain))? {
        Ok(damage) => damage.into_iter().for_each(report),
        Err(damage) => {
            report(damage);
            let steady_time = shared.topics.current_time_for_retention();
            let link = Some(Link { manifest: chain.manifest, steady_time, increments: Vec::new() });
            let base = Base { last: Some(chain.last), link, ..Base::default() };
            state.replace(Snapshot { base, ..Snapshot::default() });
        }
    }
    Ok(())
}

/// Notes each object as it is read, so that a process that ends meanwhile leaves less to the next. Returns why it has stopped early.
fn read_chain(shared: &Shared, state: &mut State, chain: Chain) -> Result<Option<Error>> {
    let objects = &shared.urgent_objects;
    if state.knowledge().chain().is_none_or(|known| known.manifest != chain.manifest) {
        let first = Chain::ending_at(chain.manifest, None);
        let read = ChainContents::read(objects, first)?;
        let sweep = unfinished_sweep(state.knowledge(), chain.manifest, &read.head);
        state.replace(Snapshot::of(first, &read));
        state.change_marks(|marks| marks.sweep = sweep);
    }
    let Base { last, newest, link, .. } = state.knowledge().base();
    let (last, has_gap) = (*last, link.iter().flat_map(|link| link.increments.last()).any(|it| it.object.len == 0));
    if Some(chain.last) <= last {
        return Ok(None);
    }
    let Some(nonce) = newest.filter(|_| !has_gap).map(|newest| newest.nonce) else {
        state.note(Note::Unreadable(None, chain.last));
        return Ok(None);
    };
    let unknown = chain.increments().filter(|id| last < Some(*id));
    let mut note = |object, head| state.record(Note::Increment(object, Box::new(head)));
    let Some((id, damage)) = read_increments(objects, unknown, nonce, &mut note)? else { return Ok(None) };
    state.note(Note::Unreadable(Some(id), chain.last));
    Ok(Some(damage))
}

/// Returns the sweep that is due after a manifest which the previous process has published, but has not lived to note. A sweep of a
/// manifest that is not among the ancestors of the newest one would delete what that needs.
fn unfinished_sweep(known: &Knowledge, manifest: ObjectId, head: &ManifestHead) -> Option<Sweep> {
    known.chain().filter(|chain| head.previous.as_ref().is_some_and(|link| link.manifest == chain.manifest))?;
    let next_pack = ObjectId { number: 0, kind: Kind::Pack, ..manifest };
    let has_new_limits = known.base().limits?.swept_at != head.limits.swept_at;
    has_new_limits.then_some(Sweep { manifest, next_pack, nonce: head.info.nonce }).or(known.marks().sweep)
}

/// Fails with `Fenced` if the newest point is of this writer, but the directory is an older or diverged copy.
fn check_continues(
    shared: &Shared,
    state: &mut State,
    uploads: &mut Uploads,
    identity: Identity,
    ends: &LogEnds,
) -> Result<()> {
    let known = state.knowledge();
    let Some(newest) = known.base().newest.filter(|newest| newest.writer == identity.writer) else { return Ok(()) };
    let ahead = known.contents().logs.iter().find(|(partition, log)| {
        ends.get(&(log.topic_id, partition.partition())).is_some_and(|end| *end < log.metadata.checkpoint.log_end)
    });
    let cause = if let Some((partition, _)) = ahead {
        format!("the replica has newer records in {partition}")
    } else if identity.topic_changes < newest.topic_changes {
        "the replica has newer topics".to_owned()
    } else if let Some(partition) = with_image(&shared.topics, &mut |image| uploads.follow(shared, state, image))? {
        format!("the replica has other records in {partition}")
    } else {
        return Ok(());
    };
    // Later appends and deletions can hide the difference, so the copy gives up the writer's id.
    if let Err(error) = shared.write_identity(Identity::new()) {
        tracing::warn!("cannot record that this directory is a stale copy: {error}");
    }
    Err(fenced_error(&shared.objects, &cause))
}
