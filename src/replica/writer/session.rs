//! The points of one epoch, from its claim on.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use super::packing::upload_segments;
use super::shared::{Position, Shared};
use super::sweep::{Retention, Sweep, SweepOutcome};
use super::uploads::Uploads;
use crate::broker::with_image;
use crate::error::Result;
use crate::ipc::encode;
use crate::replica::claims::{Chain, Identity, Newest, fenced_error};
use crate::replica::contents::ChainContents;
use crate::replica::format::{
    Epoch, INCREMENTS_MAX, IncrementHead, Kind, Limits, Link, ManifestHead, ObjectId, ObjectRef, PointEntry, PointInfo,
    SteadyTime, encode_object,
};
use crate::replica::separate_damage;
use crate::topic::{ChangeMark, DirectoryImage, topic_name_from_file_name};
use crate::types::{Offset, Timestamp};

/// The activity between two manifests.
const MANIFEST_INTERVAL: Duration = Duration::from_secs(600);

/// The ends of logs by topic id and partition.
pub(super) type LogEnds = BTreeMap<(Uuid, i32), Offset>;

#[derive(Debug)]
pub(super) struct Session {
    identity: Identity,
    nonce: u64,
    /// The epoch and number of the next point.
    next: ObjectId,
    base: Base,
    /// The steady time at an uptime.
    clock: (SteadyTime, Duration),
    /// The state of the logs that the newest point has.
    mark: Option<ChangeMark>,
    needs_manifest: bool,
    /// The point whose put has an unknown outcome. `base.uploads` already counts it, so no other point can come before it.
    pending: Option<Pending>,
    /// When the next sweep is worthwhile, if ever.
    sweep_wanted_at: Option<SteadyTime>,
    /// The sweep whose limits are published.
    sweep: Option<Sweep>,
}

/// What the next point builds on.
#[derive(Debug, Default)]
struct Base {
    uploads: Uploads,
    newest: Option<PointInfo>,
    link: Option<Link>,
    limits: Option<Limits>,
}

#[derive(Debug)]
struct Pending {
    bytes: Bytes,
    info: PointInfo,
    packs: Vec<ObjectRef>,
    position: Position,
    steady_time: SteadyTime,
    has_changes: bool,
    /// The limits of a manifest.
    limits: Option<Limits>,
}

impl Base {
    /// Reads as much of `chain` as is intact. The rest is uploaded again, and older points stay linked.
    fn read(shared: &Shared, chain: Option<Chain>, writer: Uuid) -> Result<Self> {
        let Some(chain) = chain else { return Ok(Base::default()) };
        let report = |damage| tracing::warn!("{damage}; the next point does not need it");
        match separate_damage(ChainContents::read(&shared.objects, chain))? {
            Ok(ChainContents { head, mut increments, info, contents, damage }) => {
                if let Some(damage) = damage {
                    // Without an entry, a restore to that time would silently get the point before it.
                    increments.extend(chain.increments().nth(increments.len()).map(|id| PointEntry::lost(id, &info)));
                    report(damage);
                }
                let packs = head.packs.iter().chain(increments.iter().flat_map(|increment| &increment.packs));
                let uploads = Uploads::of(&shared.objects, contents, packs.copied(), info.writer == writer)?;
                let link = Link { manifest: chain.manifest, steady_time: head.steady_time, increments };
                Ok(Base { uploads, newest: Some(info), link: Some(link), limits: Some(head.limits) })
            }
            Err(damage) => {
                report(damage);
                let steady_time = shared.topics.current_time_for_retention();
                Ok(Base {
                    link: Some(Link { manifest: chain.manifest, steady_time, increments: Vec::new() }),
                    ..Base::default()
                })
            }
        }
    }

    /// Fails with `Fenced` if the newest point is of this writer, but the directory is an older or diverged copy.
    fn check_continues(&mut self, shared: &Shared, identity: Identity, ends: &LogEnds) -> Result<()> {
        let Some(newest) = self.newest.filter(|newest| newest.writer == identity.writer) else { return Ok(()) };
        let cause = if let Some(partition) = self.uploads.first_log_ahead_of(ends) {
            format!("the replica has newer records in {partition}")
        } else if identity.topic_changes < newest.topic_changes {
            "the replica has newer topics".to_owned()
        } else if let Some(partition) = with_image(&shared.topics, |image| self.uploads.follow(&shared.objects, image))?
        {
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
}

impl Session {
    /// Claims the next epoch, if the replica is empty or this directory continues it.
    pub(super) fn resume(shared: &Shared, ends: &LogEnds) -> Result<Self> {
        let layout = shared.topics.layout();
        let (stored, before) = (Identity::read(&*layout.disk, &layout.dir)?, Newest::find(&shared.objects)?);
        let identity = match (stored, before.writer(&shared.objects)?) {
            (Some(identity), Some(writer)) if identity.writer == writer => identity,
            _ if before.epoch == 0 => return Session::begin_with_new_identity(shared, before),
            (_, None) => return Err(fenced_error(&shared.objects, "its newest claim is missing or damaged")),
            (None, _) => {
                return Err(fenced_error(
                    &shared.objects,
                    "it belongs to another directory, of which this may be a copy, or thalweg.replica is damaged",
                ));
            }
            (Some(_), _) => {
                return Err(fenced_error(&shared.objects, "another directory has taken it over, or is newer"));
            }
        };
        let read_base = |chain| {
            let mut base = Base::read(shared, chain, identity.writer)?;
            base.check_continues(shared, identity, ends).map(|()| base)
        };
        let base = read_base(before.chain)?; // before the claim, with which a stale copy would fence the original
        let (epoch, claim) = before.claim_next(&shared.objects, identity.writer)?;
        let chain = Newest::find(&shared.objects)?.chain;
        Ok(Session::new(
            shared,
            identity,
            epoch,
            claim.nonce,
            if chain == before.chain { base } else { read_base(chain)? },
        ))
    }

    pub(super) fn take_over(shared: &Shared) -> Result<Self> {
        Session::begin_with_new_identity(shared, Newest::find(&shared.objects)?)
    }

    fn begin_with_new_identity(shared: &Shared, before: Newest) -> Result<Self> {
        // A claim of an earlier attempt may still arrive, and must then have this directory's id.
        let layout = shared.topics.layout();
        let unused = Identity::read(&*layout.disk, &layout.dir)?.filter(|_| before.epoch == 0);
        let identity = unused.unwrap_or_else(Identity::new);
        shared.write_identity(identity)?;
        let (epoch, claim) = before.claim_next(&shared.objects, identity.writer)?;
        let base = Base::read(shared, Newest::find(&shared.objects)?.chain, identity.writer)?;
        Ok(Session::new(shared, identity, epoch, claim.nonce, base))
    }

    fn new(shared: &Shared, identity: Identity, epoch: Epoch, nonce: u64, mut base: Base) -> Self {
        let now = shared.topics.current_time_for_retention();
        let now = base.link.as_ref().map_or(now, |link| link.steady_time.max(now));
        base.uploads.begin_epoch(epoch);
        Session {
            identity,
            nonce,
            next: ObjectId { epoch, number: 0, kind: Kind::Manifest },
            base,
            clock: (now, shared.clock().uptime()),
            mark: None,
            needs_manifest: true,
            pending: None,
            sweep_wanted_at: Some(now),
            sweep: None,
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.next.epoch
    }

    fn steady_time(&self, shared: &Shared) -> SteadyTime {
        let elapsed = shared.clock().uptime().saturating_sub(self.clock.1);
        self.clock.0.saturating_add(elapsed.as_millis().try_into().unwrap_or(i64::MAX))
    }

    /// Publishes a point if anything has changed, or if a sweep is due. Returns whether it has.
    pub(super) fn publish(&mut self, shared: &Shared, may_sweep: bool) -> Result<bool> {
        let has_published = self.put_pending(shared)?;
        let (position, now, retention) = (shared.position(), self.steady_time(shared), Retention::of(&shared.config));
        let is_sweep_due = |limits: &Limits| {
            let is_wanted = may_sweep && self.sweep.is_none() && self.sweep_wanted_at.is_some_and(|at| at <= now);
            is_wanted && limits.swept_at.saturating_add(retention.sweep_interval()) <= now
        };
        let limits = match self.base.limits {
            Some(limits) if !is_sweep_due(&limits) => limits,
            limits => {
                self.needs_manifest = true;
                retention.limits_at(now, limits)
            }
        };
        if self.needs_manifest || self.mark != Some(position.mark) {
            self.pending = with_image(&shared.topics, |image| self.prepare(shared, image, position, limits))?;
        }
        if self.put_pending(shared)? {
            return Ok(true);
        }
        self.mark = Some(position.mark);
        shared.record_progress(position, None);
        Ok(has_published)
    }

    /// Uploads the packs of the next point, and encodes it. Returns `None` if it would equal the newest one.
    fn prepare(
        &mut self,
        shared: &Shared,
        image: &DirectoryImage,
        position: Position,
        limits: Limits,
    ) -> Result<Option<Pending>> {
        let (time, steady_time) = (self.next_time(shared.clock().now()), self.steady_time(shared));
        let increments = self.base.link.as_ref().map_or(0, |link| link.increments.len());
        let activity = shared.config.get_replica_interval() * increments as u32;
        // The flag stays set after a failure. An increment cannot describe bytes that have moved, or changes that were taken.
        self.needs_manifest |= INCREMENTS_MAX.get() <= increments || MANIFEST_INTERVAL <= activity;
        self.next.kind = if self.needs_manifest { Kind::Manifest } else { Kind::Increment };
        let uploads = &mut self.base.uploads;
        uploads.follow(&shared.objects, image)?;
        let inline = upload_segments(&shared.objects, uploads, image, self.next)?;
        self.needs_manifest = true;
        let (changes, gap_records) = uploads.take_changes(image);
        let has_changes = !(changes.files.is_empty() && changes.logs.is_empty() && changes.removed_logs.is_empty());
        if changes.files.iter().any(|(name, content)| content.is_some() && topic_name_from_file_name(name).is_some()) {
            let identity = Identity { topic_changes: self.identity.topic_changes.saturating_add(1), ..self.identity };
            // A point is worth more than recognizing a stale copy, so a full disk does not stop it.
            match shared.write_identity(identity) {
                Ok(()) => self.identity = identity,
                Err(error) => tracing::warn!("{error}; an older copy of this directory may not be recognized as stale"),
            }
        }
        let Identity { writer, topic_changes } = self.identity;
        let gap_records = self.base.newest.map_or(0, |_| gap_records);
        let info = PointInfo { time, gap_records, writer, nonce: self.nonce, topic_changes };
        let (bytes, packs, limits) = if self.next.kind == Kind::Manifest {
            let (all, previous) = (uploads.describe_all(), self.base.link.clone());
            let (packs, is_repetition) = (uploads.packs_of(&all), !has_changes && increments == 0);
            let head = ManifestHead { info, steady_time, limits, is_repetition, packs, previous };
            uploads.retain_packs(|pack| head.packs.binary_search(&pack).is_ok());
            (encode_object(self.next, &head, &encode(&all))?, head.packs, Some(limits))
        } else {
            let head = IncrementHead { info, packs: uploads.packs_of(&changes), changes };
            (encode_object(self.next, &head, &inline)?, head.packs, None)
        };
        self.needs_manifest = false;
        let pending = Pending { bytes, info, packs, position, steady_time, has_changes, limits };
        Ok((has_changes || limits.is_some()).then_some(pending))
    }

    /// Gives points of the same millisecond different times, so that a restore can select each.
    fn next_time(&self, now: Timestamp) -> Timestamp {
        let previous = self.base.newest.map(|newest| newest.time);
        previous
            .filter(|previous| (0..1000).contains(&previous.saturating_sub(now)))
            .map_or(now, |it| it.saturating_add(1))
    }

    fn put_pending(&mut self, shared: &Shared) -> Result<bool> {
        let put = self.pending.as_ref().map(|pending| shared.objects.put(self.next, &pending.bytes)).transpose()?;
        let Some((object, pending)) = put.zip(self.pending.take()) else { return Ok(false) };
        let Pending { info, packs, position, steady_time, has_changes, limits, .. } = pending;
        (self.next.number, self.mark, self.base.newest) = (self.next.number + 1, Some(position.mark), Some(info));
        self.sweep_wanted_at = has_changes.then_some(steady_time).or(self.sweep_wanted_at);
        if let Some(limits) = limits {
            self.base.link = Some(Link { manifest: object.id, steady_time, increments: Vec::new() });
            if self.base.limits.replace(limits).is_some_and(|previous| previous.swept_at != limits.swept_at) {
                self.sweep = Some(Sweep { manifest: object.id, next_pack: self.base.uploads.next_pack() });
                self.sweep_wanted_at = None;
            }
        } else if let Some(link) = &mut self.base.link {
            link.increments.push(PointEntry::new(object, &info, packs));
        }
        shared.record_progress(position, Some((info.time, info.gap_records)));
        Ok(true)
    }

    pub(super) fn take_sweep(&mut self) -> Option<Sweep> {
        self.sweep.take()
    }

    /// Acts on the outcome of a sweep, which is `None` if it has failed. Fails if a new epoch is needed.
    pub(super) fn finish_sweep(&mut self, outcome: Option<SweepOutcome>) -> Result<()> {
        let next = outcome.as_ref().map_or(Some(SteadyTime::MIN), |outcome| outcome.next_expiry);
        self.sweep_wanted_at = self.sweep_wanted_at.into_iter().chain(next).min();
        let Some(outcome) = outcome else { return Ok(()) };
        self.needs_manifest |= outcome.needs_manifest;
        self.base.uploads.retain_packs(|pack| !outcome.lost_packs.contains(&pack.id));
        if outcome.has_claim { Ok(()) } else { Err(ObjectId::claim(self.epoch()).damage("is missing")) }
    }
}
