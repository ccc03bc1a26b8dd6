//! The daily check of a replica, and the deletion of the objects that no kept point needs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::shared::Shared;
use crate::config::BrokerConfig;
use crate::error::{Error, Result};
use crate::replica::claims::{Chain, check_not_fenced};
use crate::replica::format::{Kind, Limits, ObjectId, SteadyTime};
use crate::replica::history::History;
use crate::wait::OneShot;

pub(super) type SweepResult = OneShot<Result<SweepOutcome>>;

/// How long points are kept, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    points: i64,
    manifests: i64,
}

impl Retention {
    pub(super) fn of(config: &BrokerConfig) -> Self {
        let millis = |time: Duration| time.as_millis().try_into().unwrap_or(i64::MAX);
        Retention {
            points: millis(config.get_replica_retention()),
            manifests: millis(config.get_replica_manifest_retention()),
        }
    }

    pub(super) fn sweep_interval(self) -> i64 {
        self.points.min(86_400_000)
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

/// A sweep with the limits of `manifest`. Later points need only the packs of that manifest, and those from `next_pack` on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sweep {
    pub(super) manifest: ObjectId,
    pub(super) next_pack: ObjectId,
}

#[derive(Clone, Debug)]
pub(super) struct SweepOutcome {
    pub(super) damaged_objects: usize,
    pub(super) lost_packs: BTreeSet<ObjectId>,
    /// Whether the newest point is damaged.
    pub(super) needs_manifest: bool,
    pub(super) has_claim: bool,
    /// When another sweep can first delete a state that no later point repeats.
    pub(super) next_expiry: Option<SteadyTime>,
}

impl Sweep {
    pub(super) fn run(self, shared: &Shared) -> Result<SweepOutcome> {
        let result =
            shared.topics.flusher().sync_thread.panics.catch("the replica's sweep", || self.check_and_delete(shared));
        let result = result.unwrap_or_else(|| Err(Error::illegal_state("the sweep has panicked")));
        result.inspect_err(|error| {
            tracing::warn!("the sweep of the replica has failed, and the next one does its work: {error}")
        })
    }

    fn check_and_delete(self, shared: &Shared) -> Result<SweepOutcome> {
        let (objects, epoch) = (&shared.objects, self.manifest.epoch);
        let history = History::read(objects, Chain::ending_at(self.manifest, None))?;
        if let Some(first) = history.damage.values().next() {
            tracing::error!(
                "{first}; {} objects are affected, and `thalweg replica verify` lists them",
                history.damage.len()
            );
        }
        let needed: BTreeSet<_> = history.needed().into_iter().map(|object| object.id).collect();
        // Nothing shows which objects a damaged point needs, and an operator may be able to put it back.
        let is_complete = history.damage.keys().all(|id| needed.contains(id));
        let is_old = |id: &&ObjectId| **id < if id.kind == Kind::Pack { self.next_pack } else { self.manifest };
        let unneeded: Vec<_> =
            history.listed.keys().filter(is_old).filter(|id| is_complete && !needed.contains(id)).collect();
        let has_claim = objects.exists(ObjectId::claim(epoch))?;
        check_not_fenced(objects, epoch)?;
        if has_claim {
            objects.delete(
                &unneeded.iter().map(ToString::to_string).chain(history.temporary.iter().cloned()).collect::<Vec<_>>(),
            )?;
            let in_use: BTreeSet<_> = needed.iter().map(|id| id.epoch).collect();
            let emptied = history.epochs.iter().filter(|old| **old < epoch && !in_use.contains(old));
            emptied.for_each(|old| objects.remove_if_empty(*old));
        }
        let (Retention { points, manifests }, (increments, manifest)) = (Retention::of(&shared.config), history.oldest);
        let manifest_expiry =
            manifest.map(|(own, next)| own.saturating_add(manifests).max(next.saturating_add(points)));
        let expiries = increments.map(|time| time.saturating_add(points)).into_iter().chain(manifest_expiry);
        Ok(SweepOutcome {
            damaged_objects: history.damage.len() + usize::from(!has_claim),
            lost_packs: history.damage.keys().copied().filter(|id| id.kind == Kind::Pack).collect(),
            needs_manifest: !history
                .points()
                .any(|it| (it.epoch, it.number) == (epoch, self.manifest.number) && it.is_intact),
            has_claim,
            next_expiry: if is_complete {
                expiries.min().map(|time| time.saturating_add(1))
            } else {
                Some(SteadyTime::MIN)
            },
        })
    }
}
