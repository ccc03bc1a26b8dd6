//! The points of one epoch, from its claim on.

use std::time::Duration;

use bytes::Bytes;

use super::housekeeping::{Housekeeping, MANIFEST_INTERVAL};
use super::packing::{MovedBytes, PackNames, read_moved_bytes, upload_new_bytes};
use super::shared::{Position, Shared};
use super::state::State;
use super::sweep::{Retention, steady_time_at_start};
use super::uploads::Uploads;
use crate::broker::with_image;
use crate::entries::topic_name_from_file_name;
use crate::error::Result;
use crate::ipc::encode;
use crate::replica::claims::Identity;
use crate::replica::format::{
    Changes, Epoch, INCREMENTS_MAX, IncrementHead, Kind, Limits, Link, ManifestHead, ObjectId, PointInfo, SteadyTime,
    encode_object,
};
use crate::replica::knowledge::{Base, Marks, Note, Snapshot, Sweep};
use crate::sync::Arc;
use crate::topic::{ChangeMark, DirectoryImage};
use crate::types::{Timestamp, whole_millis};

#[derive(Debug)]
pub(super) struct Session {
    identity: Identity,
    nonce: u64,
    /// The epoch and number of the next point.
    next: ObjectId,
    uploads: Uploads,
    pack_names: PackNames,
    /// The steady time at an uptime.
    clock: (SteadyTime, Duration),
    /// The state of the logs that the newest point has.
    mark: Option<ChangeMark>,
    needs_manifest: bool,
    /// Whether old bytes have moved since the last manifest, so that the next one lets other objects expire.
    has_moved_bytes: bool,
    /// The point whose put has an unknown outcome. No other point can come before it.
    pending: Option<Pending>,
    /// Whether the last point has taken longer than the interval.
    is_link_full: bool,
    /// When the next sweep is worthwhile, if ever.
    sweep_wanted_at: Option<SteadyTime>,
    housekeeping: Housekeeping,
}

#[derive(Debug)]
struct Pending {
    bytes: Bytes,
    info: PointInfo,
    position: Position,
    steady_time: SteadyTime,
    has_changes: bool,
    head: PendingHead,
}

#[derive(Debug)]
enum PendingHead {
    Increment(IncrementHead),
    /// With the changes from an empty directory.
    Manifest(ManifestHead, Changes),
}

impl Session {
    /// Records the claim in `state`, and starts its epoch.
    pub(super) fn new(
        shared: &Shared,
        state: &mut State,
        identity: Identity,
        (epoch, nonce): (Epoch, u64),
        uploads: Uploads,
    ) -> Self {
        state.note(Note::Claimed(epoch, nonce));
        let now = steady_time_at_start(shared, state.knowledge());
        Session {
            identity,
            nonce,
            next: ObjectId { epoch, number: 0, kind: Kind::Manifest },
            uploads,
            pack_names: PackNames::new(epoch),
            clock: (now, shared.clock().uptime()),
            mark: None,
            needs_manifest: true,
            has_moved_bytes: false,
            pending: None,
            is_link_full: false,
            sweep_wanted_at: Some(now),
            housekeeping: Housekeeping::new(shared, state, (epoch, nonce)),
        }
    }

    /// Returns the epoch and the random value of the claim.
    pub(super) fn claim(&self) -> (Epoch, u64) {
        (self.next.epoch, self.nonce)
    }

    fn steady_time(&self, shared: &Shared) -> SteadyTime {
        let elapsed = shared.clock().uptime().saturating_sub(self.clock.1);
        self.clock.0.saturating_add(whole_millis(elapsed))
    }

    /// Publishes a point if anything has changed, or if a sweep is due. Returns whether it has.
    pub(super) fn publish(&mut self, shared: &Arc<Shared>, state: &mut State, is_flush: bool) -> Result<bool> {
        let has_published = self.put_pending(shared, state)?;
        let is_busy = is_flush || self.mark != Some(shared.position().mark);
        if is_busy && self.housekeeping.sample(shared, state.knowledge()) {
            tracing::error!("the replica {} has lost objects; the writer uploads them again", shared.objects.url());
            shared.forget_progress();
            self.needs_manifest = true;
        }
        self.housekeeping.check(shared, state.knowledge(), is_flush);
        self.collect(shared, state);
        // Without threads, a round takes no time, and its manifest is this point.
        while !shared.has_threads && self.tidy(shared, state) {}
        let (position, now, retention) = (shared.position(), self.steady_time(shared), Retention::of(&shared.config));
        let (started, known) = (shared.instant(), state.knowledge());
        let is_sweep_due = |limits: &Limits| {
            let is_wanted = known.marks().sweep.is_none() && self.sweep_wanted_at.is_some_and(|at| at <= now);
            is_wanted && retention.allows_sweep(limits, now)
        };
        let limits = match known.base().limits {
            Some(limits) if !is_sweep_due(&limits) => limits,
            limits => {
                self.needs_manifest = true;
                retention.limits_at(now, limits)
            }
        };
        if self.needs_manifest || self.mark != Some(position.mark) {
            self.pending =
                with_image(&shared.topics, &mut |image| self.prepare(shared, state, image, position, limits))?;
        }
        let is_new = self.put_pending(shared, state)?;
        if !is_new {
            self.mark = Some(position.mark);
            shared.record_progress(position, None);
        }
        let time = shared.instant().saturating_duration_since(started);
        self.is_link_full = shared.config.get_replica_interval().max(Duration::from_secs(1)) < time;
        self.housekeeping.sweep(shared, state.knowledge());
        Ok(has_published || is_new)
    }

    /// Waits a little for the check, and returns whether the store is known to have what the newest point needs.
    pub(super) fn await_check(&mut self, shared: &Shared, state: &mut State) -> Result<bool> {
        self.housekeeping.await_check();
        self.collect(shared, state);
        Ok(self.housekeeping.is_checked()? && state.knowledge().lost().is_empty())
    }

    pub(super) fn has_pending_point(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns whether the pending point is too large for the link. Only a new epoch can leave it out.
    pub(super) fn is_stuck(&self, shared: &Shared) -> bool {
        let increment = self.pending.as_ref().filter(|pending| matches!(pending.head, PendingHead::Increment(_)));
        increment.is_some_and(|pending| shared.objects.is_too_large(pending.bytes.len()))
    }

    /// Takes the results of the housekeeping, and continues a round. Returns whether that has started a pack.
    pub(super) fn tidy(&mut self, shared: &Arc<Shared>, state: &mut State) -> bool {
        if self.pending.is_some() {
            return false;
        }
        self.collect(shared, state);
        let may_pack = self.mark.is_some() && state.knowledge().lost().is_empty();
        if may_pack && self.housekeeping.pack(shared, state, &self.uploads, &mut self.pack_names, self.is_link_full) {
            self.needs_manifest = true;
            self.has_moved_bytes = true;
        }
        self.housekeeping.running_pack().is_some()
    }

    fn collect(&mut self, shared: &Shared, state: &mut State) {
        let mut findings = self.housekeeping.collect(shared, state);
        if let Some(outcome) = findings.sweep {
            let next = outcome.as_ref().map_or(Some(SteadyTime::MIN), |outcome| outcome.next_expiry);
            self.sweep_wanted_at = self.sweep_wanted_at.into_iter().chain(next).min();
            self.needs_manifest |= outcome.is_some_and(|outcome| outcome.needs_manifest);
        }
        findings.lost.retain(|id| state.knowledge().source(*id).is_some());
        if let Some(first) = findings.lost.first() {
            tracing::error!("{}; the writer uploads its bytes again", first.damage("is missing or damaged"));
            shared.forget_progress();
            self.needs_manifest = true;
            state.note(Note::Lost(findings.lost.into_iter().collect()));
        }
    }

    pub(super) fn is_tidying(&self) -> bool {
        self.housekeeping.is_busy()
    }

    pub(super) fn join_threads(&mut self) {
        self.housekeeping.join();
    }

    /// Uploads the packs of the next point, and encodes it. Returns `None` if it would equal the newest one.
    fn prepare(
        &mut self,
        shared: &Shared,
        state: &mut State,
        image: &DirectoryImage,
        position: Position,
        limits: Limits,
    ) -> Result<Option<Pending>> {
        let Base { newest, link, .. } = state.knowledge().base();
        let (newest, increments) = (*newest, link.as_ref().map_or(0, |link| link.increments.len()));
        let (time, steady_time) = (next_time(newest, shared.clock().now()), self.steady_time(shared));
        let activity = shared.config.get_replica_interval() * increments as u32;
        self.needs_manifest |= INCREMENTS_MAX.get() <= increments || MANIFEST_INTERVAL <= activity;
        self.next.kind = if self.needs_manifest { Kind::Manifest } else { Kind::Increment };
        self.uploads.follow(shared, state, image)?;
        self.replace_lost_bytes(shared, state, image)?;
        let (inline, tails) = upload_new_bytes(shared, state, &self.uploads, &mut self.pack_names, image, self.next)?;
        let known = state.knowledge();
        let (changes, gap_records) = self.uploads.changes(known, image, tails, self.needs_manifest);
        let has_changes = !(changes.files.is_empty() && changes.logs.is_empty() && changes.removed_logs.is_empty());
        if !has_changes && !self.needs_manifest {
            return Ok(None);
        }
        if changes.files.iter().any(|(name, content)| content.is_some() && topic_name_from_file_name(name).is_some()) {
            let identity = Identity { topic_changes: self.identity.topic_changes.saturating_add(1), ..self.identity };
            // A point is worth more than recognizing a stale copy, so a full disk does not stop it.
            match shared.write_identity(identity) {
                Ok(()) => self.identity = identity,
                Err(error) => tracing::warn!("{error}; an older copy of this directory may not be recognized as stale"),
            }
        }
        let (Identity { writer, topic_changes }, has_changes) = (self.identity, has_changes || self.has_moved_bytes);
        let gap_records = newest.map_or(0, |_| gap_records);
        let info = PointInfo { time, gap_records, writer, nonce: self.nonce, topic_changes };
        let (bytes, head) = if self.needs_manifest {
            let mut contents = known.contents().clone();
            contents.apply(self.next, changes)?;
            let (packs, previous) = (known.sources_of(contents.extents()), known.base().link.clone());
            let is_repetition = !has_changes && increments == 0;
            let (head, all) =
                (ManifestHead { info, steady_time, limits, is_repetition, packs, previous }, contents.describe());
            (encode_object(self.next, &head, &encode(&all))?, PendingHead::Manifest(head, all))
        } else {
            let extents = changes.logs.iter().flat_map(|log| &log.segments).flat_map(|segment| &segment.extents);
            let head = IncrementHead { info, packs: known.sources_of(extents), changes };
            (encode_object(self.next, &head, &inline)?, PendingHead::Increment(head))
        };
        Ok(Some(Pending { bytes, info, position, steady_time, has_changes, head }))
    }

    /// Uploads again what the store has lost. The next point waits for that, because it could not be restored otherwise.
    fn replace_lost_bytes(&mut self, shared: &Shared, state: &mut State, image: &DirectoryImage) -> Result<()> {
        let lost = state.knowledge().lost().clone();
        if lost.is_empty() {
            return Ok(());
        }
        let staged = state.knowledge().staged().iter();
        let staged = staged.filter(|(_, staged)| staged.extents.iter().any(|it| lost.contains(&it.source)));
        Vec::from_iter(staged.map(|(name, _)| name.clone())).into_iter().for_each(|it| state.note(Note::Unstaged(it)));
        while let Some(MovedBytes { id, object, moves }) =
            read_moved_bytes(shared, state.knowledge(), &self.uploads, &mut self.pack_names, image, &lost, &mut None)?
        {
            state.note(Note::Moved(shared.urgent_objects.put(id, &object)?, moves));
            self.has_moved_bytes = true;
        }
        Ok(())
    }

    fn put_pending(&mut self, shared: &Shared, state: &mut State) -> Result<bool> {
        let put =
            self.pending.as_ref().map(|pending| shared.urgent_objects.put(self.next, &pending.bytes)).transpose()?;
        let Some((object, pending)) = put.zip(self.pending.take()) else { return Ok(false) };
        let Pending { info, position, steady_time, has_changes, head, .. } = pending;
        (self.next.number, self.mark) = (self.next.number + 1, Some(position.mark));
        self.sweep_wanted_at = has_changes.then_some(steady_time).or(self.sweep_wanted_at);
        self.uploads.mark_published();
        shared.record_progress(position, Some((info.time, info.gap_records)));
        let note = match head {
            PendingHead::Increment(head) => Note::Increment(object, Box::new(head)),
            PendingHead::Manifest(ManifestHead { limits, packs, .. }, contents) => {
                (self.needs_manifest, self.has_moved_bytes) = (false, false);
                let link = Some(Link { manifest: object.id, steady_time, increments: Vec::new() });
                let (claim, last, newest) = (Some(self.claim()), Some(object.id), Some(info));
                let base = Base { claim, last, newest, link, limits: Some(limits), is_restored: false };
                let marks = self.marks_after_manifest(state, object.id, limits);
                Note::Snapshot(Box::new(Snapshot { base, contents, sources: packs, marks, ..Snapshot::default() }))
            }
        };
        state.record(note).map(|()| true)
    }

    /// New limits begin a sweep. They also begin a round, or deleted records would stay beside live ones for ever.
    fn marks_after_manifest(&mut self, state: &State, manifest: ObjectId, limits: Limits) -> Marks {
        let known = state.knowledge();
        if known.base().limits.is_none_or(|previous| previous.swept_at == limits.swept_at) {
            return known.marks();
        }
        self.sweep_wanted_at = None;
        self.housekeeping.request_erasure();
        let next_pack = self.housekeeping.running_pack().unwrap_or(self.pack_names.peek());
        Marks { sweep: Some(Sweep { manifest, next_pack, nonce: self.nonce }), round_due: Some(0), ..known.marks() }
    }
}

/// Gives points of the same millisecond different times, so that a restore can select each.
fn next_time(newest: Option<PointInfo>, now: Timestamp) -> Timestamp {
    let previous =
        newest.map(|newest| newest.time).filter(|previous| (0..1000).contains(&previous.saturating_sub(now)));
    previous.map_or(now, |it| it.saturating_add(1))
}
