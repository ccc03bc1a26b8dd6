//! Who may write to a replica, and where its newest point is.

use std::io;
use std::path::Path;

use uuid::Uuid;

use super::format::{Claim, Epoch, Kind, ManifestHead, ObjectId, encode_object};
use super::store::Objects;
use super::{ReplicaFailure, replica_error, separate_damage};
use crate::error::{Error, Result};
use crate::random::{random_u64, random_uuid};
use crate::sys::{Disk, SyncPoint, read_start, write_via_temporary};
use crate::topic::{REPLICA_WRITER_FILE, REPLICA_WRITER_TEMP};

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

/// The newest claim and point of a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newest {
    /// The last epoch that was claimed, or 0 in an empty replica.
    pub(super) epoch: Epoch,
    /// Its claim, unless that is missing or damaged.
    pub(super) claim: Option<Claim>,
    pub(super) chain: Option<Chain>,
}

impl Newest {
    /// Finds them with a few listings, however many points there are.
    pub(super) fn find(objects: &Objects) -> Result<Self> {
        let claimed = objects.list(Kind::Claim, 0, None)?.objects.last().map_or(0, |(id, _)| id.epoch);
        let read_claim = |epoch| separate_damage(objects.read_head::<Claim>(ObjectId::claim(epoch)));
        let claim = (0 < claimed).then(|| read_claim(claimed)).transpose()?.and_then(|read| Some(read.ok()?.0));
        let mut newest = Newest { epoch: claimed, claim, chain: None };
        let (mut epochs, parent) = (objects.list_epochs()?, claim.and_then(|claim| claim.parent));
        epochs.extend(parent.map(|parent| parent.epoch).filter(|epoch| !epochs.contains(epoch)));
        epochs.sort_unstable();
        for epoch in epochs.into_iter().rev() {
            let last_of =
                |kind, after| Ok::<_, Error>(objects.list(kind, epoch, after)?.objects.last().map(|(id, _)| *id));
            let manifest = last_of(Kind::Manifest, None)?;
            let last = last_of(Kind::Increment, manifest)?.max(parent.filter(|parent| parent.epoch == epoch));
            // A manifest that was written between the two listings would look like a missing increment.
            let manifest = if manifest < last { last_of(Kind::Manifest, manifest)?.or(manifest) } else { manifest };
            let last = last.max(manifest);
            let Some(last) = last else { continue };
            let chain = Chain::ending_at(last, manifest);
            if claimed < epoch {
                // Either the claim was lost or made just now, or these objects are strays.
                if separate_damage(objects.read_head::<ManifestHead>(chain.manifest))?.is_err() {
                    continue;
                }
                (newest.epoch, newest.claim) = (epoch, read_claim(epoch)?.ok().map(|(claim, _)| claim));
            }
            newest.chain = Some(chain);
            break;
        }
        Ok(newest)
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

    /// Claims the next epoch, which fences every other writer. The newest point must be [found](Newest::find) again afterwards.
    pub(super) fn claim_next(&self, objects: &Objects, writer: Uuid) -> Result<(Epoch, Claim)> {
        let exhausted = || ObjectId::claim(self.epoch).damage("has the last possible epoch");
        let epoch = self.epoch.checked_add(1).ok_or_else(exhausted)?;
        objects.check_create_is_exclusive(epoch)?;
        let parent = self.chain.map(|chain| chain.last);
        parent.map_or(Ok(()), |parent| objects.sync(parent))?; // a claim without its parent is damage
        let (id, claim) = (ObjectId::claim(epoch), Claim { writer, nonce: random_u64(), parent });
        separate_damage(objects.put(id, &encode_object(id, &claim, &[])?))?.map_err(|_| {
            let reason = format!("another process has just claimed the replica {}", objects.url());
            replica_error(ReplicaFailure::Unavailable, reason)
        })?;
        Ok((epoch, claim))
    }
}

/// Fails with `Fenced` if another writer has claimed the epoch after `epoch`.
pub(super) fn check_not_fenced(objects: &Objects, epoch: Epoch) -> Result<()> {
    if objects.exists(ObjectId::claim(epoch.wrapping_add(1)))? {
        return Err(fenced_error(objects, "another process has taken it over"));
    }
    Ok(())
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
        match read_start(disk, &path, 1024) {
            Ok(content) => Ok(Identity::parse(&String::from_utf8_lossy(&content))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::io("read", &path, error)),
        }
    }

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
        format!("{body}crc32={:08x}\n", crc32fast::hash(body.as_bytes()))
    }

    /// Durably replaces the file.
    pub(super) fn write(self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        let (path, points) =
            (directory.join(REPLICA_WRITER_FILE), [SyncPoint::MetaProperties, SyncPoint::MetaPropertiesName]);
        write_via_temporary(disk, REPLICA_WRITER_TEMP, &path, self.to_text().as_bytes(), points)
    }

    pub(super) fn write_error(directory: &Path, error: io::Error) -> Error {
        Error::io("write", &directory.join(REPLICA_WRITER_FILE), error)
    }
}
