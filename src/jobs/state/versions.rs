//! A redrive does not run an old version of a `replace` key after a newer one has succeeded.
//!
//! A finished job holds no key. So a key gets a stored entry when a version dies, each later success updates that entry, and the entry
//! is deleted once the key has no dead letter.

use std::collections::BTreeMap;

use super::QueueState;
use crate::jobs::headers::{Job, JobKey, KeyHash, KeyMode};
use crate::jobs::id::JobId;
use crate::jobs::store::record::{Change, DeadVersion, StoredKey, StoredValue};
use crate::types::Offset;

/// The entry of each key, with its offset in the store.
pub(in crate::jobs) type DeadVersions = BTreeMap<KeyHash, (DeadVersion, Offset)>;

fn store(hash: KeyHash, version: DeadVersion) -> Change<'static> {
    (StoredKey::DeadVersion(hash), Some(StoredValue::DeadVersion(version)))
}

impl QueueState {
    pub(super) fn done_sequence(&self, hash: KeyHash) -> i64 {
        self.dead_versions.get(&hash).map_or(0, |(version, _)| version.done_sequence)
    }

    /// Returns what must be stored with the death of a job.
    pub(super) fn version_dies(&self, Job { id, key }: Job) -> Option<Change<'static>> {
        let hash = key.filter(|key| key.mode == KeyMode::Replace)?.hash;
        Some(store(hash, DeadVersion { id, done_sequence: self.done_sequence(hash) }))
    }

    /// Returns what must be stored with the success of a job.
    pub(super) fn version_succeeds(&self, key: JobKey) -> Option<Change<'static>> {
        let (version, _) = self.dead_versions.get(&key.hash).filter(|(it, _)| it.done_sequence < key.sequence)?;
        Some(store(key.hash, DeadVersion { done_sequence: key.sequence, ..*version }))
    }

    /// Returns the job whose letter may be the reason why a version must not run again.
    pub(super) fn outdated_by(&self, key: JobKey) -> Option<JobId> {
        let (version, _) = self.dead_versions.get(&key.hash).filter(|_| key.mode == KeyMode::Replace)?;
        (key.sequence < version.done_sequence).then_some(version.id)
    }

    /// Returns the entries that can be deleted unless their keys have dead letters.
    pub(in crate::jobs) fn idle_dead_versions(&self) -> DeadVersions {
        self.dead_versions
            .iter()
            .filter(|(hash, entry)| self.is_idle_version(**hash, entry))
            .map(|(hash, entry)| (*hash, *entry))
            .collect()
    }

    /// Returns whether an entry is unchanged, and no job with its key is on the way to a dead letter.
    pub(in crate::jobs) fn is_idle_version(&self, hash: KeyHash, entry: &(DeadVersion, Offset)) -> bool {
        self.dead_versions.get(&hash) == Some(entry) && self.holder(hash).is_none() && !self.is_tracked(entry.0.id)
    }
}
