//! Checking that the kept points of a replica can be restored.

use std::path::Path;

use super::claims::Newest;
use super::format::{Claim, Kind, ObjectId, ObjectRef};
use super::history::{History, Point};
use super::reader::Replica;
use super::restore::{RestoreOptions, packs_at_a_time};
use super::separate_damage;
use crate::check::{Severity, verify};
use crate::collections::SortedSet;
use crate::error::Result;
use crate::random::random_uuid;
use crate::sys::map_in_parallel;

/// The result of [`Replica::verify`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaVerification {
    /// The number of kept points.
    pub points: usize,
    /// The number of objects that they need.
    pub objects: usize,
    /// The size of those objects in bytes.
    pub bytes: u64,
    /// The newest point that needs no missing or damaged object.
    pub newest_intact: Option<Point>,
    /// One line for each problem. The replica is intact if there is none.
    pub problems: Vec<String>,
}

impl Replica {
    /// Checks that every kept point has all its objects, with the right sizes. It reads the descriptions of the points, but no records.
    ///
    /// # Errors
    ///
    /// [`ReplicaFailure::NoPoint`](super::ReplicaFailure::NoPoint) for an empty replica. Damage is a result, and not an error.
    pub fn verify(&self) -> Result<ReplicaVerification> {
        Ok(summarize(&self.verified_history()?))
    }

    /// Like [`verify`](Replica::verify), but also downloads every object and compares its checksums. It then restores the newest point
    /// into a temporary subdirectory of `scratch`, runs [`admin::verify`](crate::admin::verify) on that, and removes it.
    ///
    /// # Errors
    ///
    /// The same as [`verify`](Replica::verify), and [`Io`](crate::ErrorKind::Io) if `scratch` has no room for the directory.
    pub fn verify_deep(&self, scratch: impl AsRef<Path>) -> Result<ReplicaVerification> {
        let needed = self.verified_history()?.needed();
        let add_progress = self.start_progress(needed.iter().map(|object| u64::from(object.len)).sum());
        let damaged = map_in_parallel(&needed, self.objects.parallelism().min(packs_at_a_time()), |object| {
            let read = separate_damage(self.objects.read_body(object.id))?;
            add_progress(object.len.into());
            Ok(read.err().map(|error| (*object, error)))
        })?;
        let mut history = self.verified_history()?; // some objects may have expired meanwhile
        let needed = history.needed();
        let damaged = damaged.into_iter().flatten().filter(|(object, _)| needed.binary_search(object).is_ok());
        history.damage.extend(damaged.map(|(object, error)| (object.id, error)));
        let mut verification = summarize(&history);
        if verification.problems.is_empty() {
            verification.problems = self.check_newest_point(scratch.as_ref())?;
        }
        Ok(verification)
    }

    /// Reads the history, and the claims of its epochs and all later ones.
    fn verified_history(&self) -> Result<History> {
        let mut history = self.history()?.ok_or_else(|| self.no_point_error())?;
        let last = Newest::find(&self.objects)?.epoch;
        let listed = self.objects.list(Kind::Claim, 0, None)?.objects.into_iter().map(|(id, _)| id.epoch);
        let first = history.points().next().map_or(last, |point| point.epoch);
        // The claim before a listed one must exist too. This finds each gap without trusting the numbers to be small.
        let epochs =
            listed.flat_map(|epoch| [epoch - 1, epoch]).chain(history.points().map(|point| point.epoch)).chain([last]);
        let epochs: SortedSet<_> = epochs.filter(|epoch| first.max(1) <= *epoch).collect();
        let claims: Vec<_> = epochs.into_iter().map(ObjectId::claim).collect();
        let read = |id: &ObjectId| self.objects.read_body(*id).and_then(|_| self.objects.read_head::<Claim>(*id));
        let read = map_in_parallel(&claims, self.objects.parallelism(), |id| separate_damage(read(id)))?;
        history.damage.extend(claims.into_iter().zip(read).filter_map(|(id, read)| Some((id, read.err()?))));
        Ok(history)
    }

    fn check_newest_point(&self, scratch: &Path) -> Result<Vec<String>> {
        let target = scratch.join(format!("thalweg-verify-{}", random_uuid().simple()));
        let checked = separate_damage(self.restore(&target, &RestoreOptions::new()).and_then(|_| verify(&target)));
        let _ = (self.host.new_disk)().remove_dir(&target); // it is missing if the restore has failed
        Ok(match checked? {
            Ok(found) => {
                found.findings.iter().filter(|it| it.severity == Severity::Error).map(ToString::to_string).collect()
            }
            Err(damage) => vec![damage.to_string()],
        })
    }
}

fn summarize(history: &History) -> ReplicaVerification {
    let needed = history.needed();
    ReplicaVerification {
        points: history.points().count(),
        objects: needed.len(),
        bytes: needed.iter().map(|ObjectRef { len, .. }| u64::from(*len)).sum(),
        newest_intact: history.points().filter(|point| point.is_intact).last(),
        problems: history.damage.values().map(ToString::to_string).collect(),
    }
}
