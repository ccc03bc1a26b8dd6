//! Who may write to a replica, and where its newest point is.

use std::io;
use std::path::Path;

use uuid::Uuid;

use super::format::{Claim, Epoch, Kind, ManifestHead, ObjectId, encode_object};
use super::store::Objects;
use super::{ReplicaFailure, replica_error, separate_damage};
use crate::collections::SharedSort;
use crate::entries::{ChecksummedText, REPLICA_WRITER_FILE, REPLICA_WRITER_TEMP};
use crate::error::{Error, Result};
use crate::random::{random_u64, random_uuid};
use crate::sys::{Disk, IoContext, SyncPoint, if_exists, join, read_start, write_via_temporary};

/// A manifest, and the last of the points that build on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) manifest: ObjectId,
    pub(super) last: ObjectId,
}

impl Chain {
    /// Returns the chain of the point `last`, given the last manifest that was found before it.
    pub(super) fn ending_at(last: ObjectId, manifest: Option<ObjectId>) -> Self {
        let first = ObjectId { number: 0, kind: Kind::Manifest, ..last }; // every epoch starts with it
        let manifest = manifest.filter(|manifest| manifest.epoch == last.epoch && *manifest < last).unwrap_or(first);
        Chain { manifest: if last.kind == Kind::Manifest { last } else { manifest }, last }
    }

    pub(super) fn increments(self) -> impl Iterator<Item = ObjectId> {
        let numbers = self.manifest.number..self.last.number;
        numbers.map(move |number| ObjectId { number: number + 1, kind: Kind::Increment, ..self.manifest })
    }
}

/// A claim that a writer has seen, and the newest point that it knows. A search from here ignores all earlier epochs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Landmark {
    pub(super) epoch: Epoch,
    pub(super) nonce: u64,
    pub(super) chain: Option<Chain>,
    /// Whether the writer has read that chain, and so needs its manifest to exist.
    pub(super) needs_manifest: bool,
}

/// The newest claim and point of a replica.
#[derive(Clone, Debug, Default)]
pub(super) struct Newest {
    /// The last epoch that was claimed, or 0 in an empty replica.
    pub(super) epoch: Epoch,
    /// Its claim, unless that is missing or damaged.
    pub(super) claim: Option<Claim>,
    pub(super) chain: Option<Chain>,
    /// An intact increment whose claim and manifest are gone. A writer leaves it if the replica is emptied under it.
    pub(super) orphan: Option<ObjectId>,
    /// The later epochs that have objects without a claim.
    occupied: Vec<Epoch>,
    /// Whether the replica had the directory's landmark, so that an earlier start has tested the store.
    is_known: bool,
}

impl Newest {
    /// Finds them with a few listings, however many points there are.
    pub(super) fn find(objects: &Objects) -> Result<Self> {
        let mut epochs = objects.list_epochs()?; // first, so that an epoch without a listed claim has not just begun
        let claims = Vec::from_iter(objects.list(Kind::Claim, 0, None)?.objects.iter().map(|(id, _)| id.epoch));
        let claimed = claims.last().copied().unwrap_or(0);
        let claim = if claimed == 0 { None } else { read_claim(objects, claimed)? };
        let mut newest = Newest { epoch: claimed, claim, ..Newest::default() };
        let parent = newest.claim.and_then(|claim| claim.parent);
        let last_listed = epochs.iter().copied().rfind(|epoch| *epoch <= claimed);
        epochs.extend(claims.into_iter().filter(|epoch| last_listed < Some(*epoch)).chain(parent.map(|it| it.epoch)));
        epochs.shared_sort();
        epochs.dedup();
        for epoch in epochs.into_iter().rev() {
            let chain = find_chain(objects, epoch, None, parent)?;
            if claimed < epoch {
                // Either the claim was lost, or these objects are strays.
                match chain {
                    Some(chain) if separate_damage(objects.read_head::<ManifestHead>(chain.manifest))?.is_ok() => {
                        (newest.epoch, newest.claim) = (epoch, read_claim(objects, epoch)?);
                    }
                    _ => {
                        let last = chain.map(|chain| chain.last).filter(|_| newest.orphan.is_none());
                        newest.orphan =
                            if last.map_or(Ok(false), |id| objects.has_header(id))? { last } else { newest.orphan };
                        newest.occupied.push(epoch);
                        continue;
                    }
                }
            }
            newest.chain = chain;
            if chain.is_some() {
                break;
            }
        }
        Ok(newest)
    }

    /// Like [`find`](Newest::find), in three round trips however many epochs there are. Returns `None` if the replica lacks `landmark`.
    pub(super) fn find_from(objects: &Objects, landmark: Landmark) -> Result<Option<Self>> {
        let threads = objects.parallelism();
        let read_claims = || {
            let claims = objects.list(Kind::Claim, 0, ObjectId::claim(landmark.epoch).previous())?.objects;
            let manifest = landmark.chain.filter(|_| landmark.needs_manifest).map(|chain| chain.manifest);
            let (claim, has_manifest) = join(
                threads,
                || read_claim(objects, landmark.epoch),
                || manifest.map_or(Ok(true), |id| objects.exists(id)),
            )?;
            Ok((claims, claim.filter(|claim| claim.nonce == landmark.nonce && has_manifest)))
        };
        let (claims, chain) = join(threads, read_claims, || find_chain(objects, landmark.epoch, landmark.chain, None))?;
        let (claims, Some(claim)) = claims else { return Ok(None) };
        let epoch = claims.last().map_or(landmark.epoch, |(last, _)| last.epoch);
        // The next epoch can have strays, or the points of a successor whose claim was lost.
        let has_objects = |kind| Ok(!objects.list(kind, epoch.saturating_add(1), None)?.objects.is_empty());
        if join(threads, || has_objects(Kind::Manifest), || has_objects(Kind::Increment))? != (false, false) {
            return Newest::find(objects).map(Some);
        }
        let (claim, chain) = if epoch == landmark.epoch {
            (Some(claim), chain)
        } else {
            let claim = read_claim(objects, epoch)?;
            let find = |(id, _): &(ObjectId, u64)| {
                find_chain(objects, id.epoch, landmark.chain, claim.and_then(|it| it.parent))
            };
            (claim, claims.iter().rev().map(find).find_map(Result::transpose).transpose()?)
        };
        Ok(Some(Newest { epoch, claim, chain: chain.or(landmark.chain), is_known: true, ..Newest::default() }))
    }

    /// Returns the writer of the last epoch. Its manifest names it too, in case the claim is lost.
    pub(super) fn writer(&self, objects: &Objects) -> Result<Option<Uuid>> {
        match (self.claim, self.chain.filter(|chain| chain.manifest.epoch == self.epoch)) {
            (None, Some(chain)) => {
                let head = separate_damage(objects.read_head::<ManifestHead>(chain.manifest))?;
                Ok(head.ok().map(|(head, _)| head.info.writer))
            }
            (claim, _) => Ok(claim.map(|claim| claim.writer)),
        }
    }

    /// Claims a new epoch, which fences every other writer. Returns it with its claim's nonce, and with the chain that it must continue.
    ///
    /// The previous writer may have flushed a point just before the claim, so that chain can be newer than `self.chain`.
    pub(super) fn claim_next(&self, objects: &Objects, writer: Uuid) -> Result<((Epoch, u64), Option<Chain>)> {
        let parent = self.chain.map(|chain| chain.last);
        let claim = Claim { writer, nonce: random_u64(), parent };
        // A writer looks only for the claim after its own, so none is left out unless there is none at all.
        let leftovers = self.occupied.iter().copied().filter(|epoch| self.epoch == 0 && *epoch < Epoch::MAX / 2);
        let mut epoch = leftovers.max().unwrap_or(self.epoch);
        if !self.is_known {
            objects.check_create_is_exclusive(epoch.saturating_add(1))?;
        }
        parent.map_or(Ok(()), |parent| objects.sync(parent))?; // a claim without its parent is damage
        let (id, bytes) = loop {
            epoch = epoch.checked_add(1).ok_or_else(|| ObjectId::claim(epoch).damage("has the last possible epoch"))?;
            let id = ObjectId::claim(epoch);
            let bytes = encode_object(id, &claim, &[])?;
            separate_damage(objects.put(id, &bytes))?.map_err(|_| {
                let reason = format!("another process has just claimed the replica {}", objects.url());
                replica_error(ReplicaFailure::Unavailable, reason)
            })?;
            if !self.occupied.contains(&epoch) {
                break (id, bytes);
            }
        };
        // Since the last test, the objects may have been copied to another store.
        let test = || if self.is_known { objects.check_is_not_overwritten(&id.to_string(), &bytes) } else { Ok(()) };
        let find = || if self.epoch == 0 { Ok(None) } else { find_chain(objects, self.epoch, self.chain, None) };
        let (chain, ()) = join(objects.parallelism(), find, test)?;
        Ok(((epoch, claim.nonce), chain.or(self.chain)))
    }
}

/// Returns `None` if the claim is missing or damaged.
fn read_claim(objects: &Objects, epoch: Epoch) -> Result<Option<Claim>> {
    Ok(separate_damage(objects.read_head(ObjectId::claim(epoch)))?.ok().map(|(claim, _)| claim))
}

/// Returns the newest chain of `epoch`. The chain `known` and the point `parent` count if they are of this epoch, even if unlisted.
fn find_chain(
    objects: &Objects,
    epoch: Epoch,
    known: Option<Chain>,
    parent: Option<ObjectId>,
) -> Result<Option<Chain>> {
    let last_of = |kind, after| Ok::<_, Error>(objects.list(kind, epoch, after)?.objects.last().map(|(id, _)| *id));
    let known = known.filter(|known| known.last.epoch == epoch);
    let manifest = known.map_or_else(|| last_of(Kind::Manifest, None), |known| Ok(Some(known.manifest)))?;
    let last = known.map(|known| known.last).or(manifest).max(parent.filter(|parent| parent.epoch == epoch));
    let mut increments: Vec<_> = last.into_iter().collect();
    increments.extend(objects.list(Kind::Increment, epoch, last)?.objects.into_iter().map(|(id, _)| id));
    // A damaged point follows another one. An object that neither does nor has our header is a stray.
    while let [.., previous, stray] = increments[..]
        && 1 < stray.number.saturating_sub(previous.number)
        && !objects.has_header(stray)?
        && !objects.exists(ObjectId { number: stray.number - 1, kind: Kind::Manifest, ..stray })?
    {
        increments.pop();
    }
    let last = increments.pop();
    // A manifest that was written after it was last looked for would look like a missing increment.
    let may_be_stale = known.is_some() || manifest < last;
    let manifest = if may_be_stale { last_of(Kind::Manifest, manifest)?.or(manifest) } else { manifest };
    Ok(last.max(manifest).map(|last| Chain::ending_at(last, manifest)))
}

/// Fails with `Fenced` if another writer has claimed the epoch after `epoch`.
pub(super) fn check_not_fenced(objects: &Objects, epoch: Epoch) -> Result<()> {
    if objects.exists(ObjectId::claim(epoch.wrapping_add(1)))? {
        return Err(fenced_error(objects, "another process has taken it over"));
    }
    Ok(())
}

/// Like [`check_not_fenced`], and fails with `Damaged` if the writer's own claim is gone, as it is after the replica was emptied.
pub(super) fn check_claim(objects: &Objects, epoch: Epoch, nonce: u64) -> Result<()> {
    let ((), claim) = join(objects.parallelism(), || check_not_fenced(objects, epoch), || read_claim(objects, epoch))?;
    let problem = "is gone, so someone may have emptied the replica; the writer uploads again whatever is missing";
    if claim.is_some_and(|claim| claim.nonce == nonce) { Ok(()) } else { Err(ObjectId::claim(epoch).damage(problem)) }
}

pub(super) fn fenced_error(objects: &Objects, cause: &str) -> Error {
    let reason = format!(
        "this directory does not write to the replica {}, because {cause}; if the data directory was lost, stop the \
         application and run `thalweg replica restore`; if this copy should replace the replica's state, run \
         `thalweg replica take-over`; otherwise change replica.url",
        objects.url()
    );
    replica_error(ReplicaFailure::Fenced, reason)
}

/// The file `thalweg.replica` of a data directory. A takeover gives it a new id, so that no older copy can claim again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) writer: Uuid,
    /// Grows before a point with a new or changed topic is published.
    pub(super) topic_changes: u64,
}

impl Identity {
    pub(super) fn new() -> Self {
        Identity { writer: random_uuid(), topic_changes: 0 }
    }

    /// Returns `None` if the file is missing or damaged. Such a directory can claim only an empty replica.
    pub(super) fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(REPLICA_WRITER_FILE);
        let content = if_exists(read_start(disk, &path, 1024)).context("read", &path)?;
        Ok(content.and_then(|content| Identity::parse(&String::from_utf8_lossy(&content))))
    }

    /// Accepts only the lines that `to_text` writes, which also verifies the checksum. White space is ignored, because a directory
    /// without an identity is locked out of its replica.
    fn parse(text: &str) -> Option<Self> {
        let lines =
            || text.lines().map(|line| line.trim_start_matches('\u{feff}').trim()).filter(|line| !line.is_empty());
        let value = |key| lines().find_map(|line| line.strip_prefix(key));
        let identity =
            Identity { writer: value("writer=")?.parse().ok()?, topic_changes: value("topic-changes=")?.parse().ok()? };
        identity.to_text().lines().eq(lines()).then_some(identity)
    }

    fn to_text(self) -> String {
        let body = format!("version=1\nwriter={}\ntopic-changes={}\n", self.writer, self.topic_changes);
        ChecksummedText::Properties.encode(&body)
    }

    /// Durably replaces the file.
    pub(super) fn write(self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        let (path, points) =
            (directory.join(REPLICA_WRITER_FILE), [SyncPoint::MetaProperties, SyncPoint::MetaPropertiesName]);
        write_via_temporary(disk, REPLICA_WRITER_TEMP, &path, self.to_text().as_bytes(), points)
    }
}
