//! Which job holds a key, and what a push or a redrive with that key does.
//!
//! A replacement is pending from the push of the successor until the older job's outcome is durable. Neither job starts meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, QueueState};
use crate::error::Result;
use crate::jobs::headers::{Job, JobKey, KeyHash, KeyMode};
use crate::jobs::id::{JobId, Source};
use crate::jobs::store::record::{Change, OutcomeKind, StoredKey, StoredValue, Window};
use crate::share::RecordProgress;
use crate::types::{Offset, Timestamp};

/// The decision about a job that is to be stored with a key.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::jobs) enum Claim {
    /// The job can be stored, and replaces this one, if any. No other claim may come before [`QueueState::on_stored`].
    Granted { replaces: Option<JobId> },
    /// This job holds the key.
    Held { by: JobId, is_window: bool },
    /// The job that it would replace may have a higher sequence number. The push must start again with a new one.
    Overtaken,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::jobs) struct Replacement {
    pub(in crate::jobs) replaced: JobId,
    pub(in crate::jobs) successor: JobId,
    hash: KeyHash,
    /// Whether a failed log leaves it to the next open.
    pub(in crate::jobs) is_stalled: bool,
}

/// A [`Window`] in 24 bytes, which keeps a key with its share of the B-tree below 64 bytes.
#[derive(Clone, Copy, Debug)]
struct PackedWindow(Timestamp, Offset, u64);

impl PackedWindow {
    /// The end saturates in the year 10889, to leave 16 bits for the source of the id.
    fn new(window: Window) -> Self {
        let (timestamp, source, offset) = window.id.parts();
        PackedWindow(timestamp, offset, window.end.clamp(0, (1 << 48) - 1).cast_unsigned() << 16 | u64::from(source))
    }

    fn end(self) -> Timestamp {
        (self.2 >> 16).cast_signed()
    }
}

#[derive(Debug, Default)]
pub(super) struct KeyTable {
    /// The newest unfinished job with each key.
    holders: BTreeMap<KeyHash, JobId>,
    windows: BTreeMap<KeyHash, PackedWindow>,
    /// No window ends before this time. It is `None` if there is none.
    next_window_end: Option<Timestamp>,
    windows_checked_at: Timestamp,
    replacements: BTreeMap<JobId, Replacement>,
    replaced_by_key: BTreeMap<KeyHash, BTreeSet<JobId>>,
    /// The highest sequence number of a job that was given a key.
    last_sequence: i64,
    /// Whether a scheduled job has ended with an unknown key, so that it may still be among the holders.
    pub(super) may_have_ended_holder: bool,
}

impl KeyTable {
    pub(super) fn len(&self) -> usize {
        self.holders.len() + self.windows.len()
    }

    pub(super) fn stored_keys(&self) -> impl Iterator<Item = StoredKey<'static>> + '_ {
        self.windows.keys().copied().map(StoredKey::Window)
    }

    pub(super) fn has_window(&self, hash: KeyHash) -> bool {
        self.windows.contains_key(&hash)
    }

    pub(super) fn has_pending_replacement(&self, hash: KeyHash) -> bool {
        self.replaced_by_key.contains_key(&hash)
    }

    /// Returns when to look for ended windows. That visits all of them, so it gets rarer as they get more.
    pub(super) fn next_window_check(&self) -> Timestamp {
        let earliest = self.windows_checked_at.saturating_add(1000 + self.windows.len() as i64 / 100);
        self.next_window_end.map_or(Timestamp::MAX, |end| end.max(earliest))
    }
}

impl QueueState {
    /// Returns the job whose progress a claim for this key needs.
    pub(in crate::jobs) fn holder(&self, hash: KeyHash) -> Option<JobId> {
        self.keys.holders.get(&hash).copied()
    }

    #[cfg(feature = "kafka")]
    pub(in crate::jobs) fn key_window_count(&self) -> u64 {
        self.keys.windows.values().filter(|window| self.steady_time() < window.end()).count() as u64
    }

    pub(super) fn window_holder(&self, hash: KeyHash) -> Option<JobId> {
        let window = self.keys.windows.get(&hash).filter(|window| self.steady_time() < window.end())?;
        JobId::from_parts(self.outcomes.queue(), window.0, window.2 as Source, window.1)
    }

    /// Returns the holder of a key, unless it has ended. A handler that still runs keeps later jobs waiting through its turn.
    fn live_holder(&self, hash: KeyHash, progress: &RecordProgress) -> Option<JobId> {
        self.holder(hash).filter(|id| self.may_run(*id, progress) && self.final_outcome(*id).is_none())
    }

    /// Decides about a push. `progress` is that of the key's [holder](QueueState::holder).
    pub(in crate::jobs) fn claim(&self, key: JobKey, progress: &RecordProgress) -> Result<Claim> {
        let holder = self.live_holder(key.hash, progress);
        let replaces = match (key.mode, holder.filter(|id| !self.is_ending(*id)), self.window_holder(key.hash)) {
            (KeyMode::Replace, ..) if holder.is_some() && key.sequence < self.keys.last_sequence => {
                return Ok(Claim::Overtaken);
            }
            (KeyMode::Replace, ..) => holder,
            (_, _, Some(by)) => return Ok(Claim::Held { by, is_window: true }),
            (_, Some(by), None) => return self.check_not_sent(by).map(|()| Claim::Held { by, is_window: false }),
            (_, None, None) => None,
        };
        self.check_index_is_complete().map(|()| Claim::Granted { replaces })
    }

    /// Returns the death of a holder that still waits for its dead letter. It must be stored before another job gets the key, or
    /// recovery could take the holder for replaced.
    pub(in crate::jobs) fn death_of_holder<'a>(&self, hash: KeyHash, progress: &'a RecordProgress) -> Vec<Change<'a>> {
        let holder = self.holder(hash).and_then(|id| Some((id, self.location_of(id)?)));
        let (RecordProgress::Archiving { attempts, reason }, Some((id, location))) = (progress, holder) else {
            return Vec::new();
        };
        self.die(location, id, *attempts, reason.as_deref().unwrap_or_default())
    }

    /// Decides about the redrive of the dead job `id`, which replaces only an older version that was dead too.
    /// `held_with` is the key of the holder.
    pub(in crate::jobs) fn claim_again(
        &self,
        id: JobId,
        key: JobKey,
        progress: &RecordProgress,
        held_with: Option<JobKey>,
    ) -> Result<Claim> {
        if let Some(by) = self.outdated_by(key) {
            return Ok(Claim::Held { by, is_window: false });
        }
        let is_newer = key.mode == KeyMode::Replace && held_with.is_some_and(|other| other.sequence < key.sequence);
        let was_dead = |id| self.latest_outcome(id).is_some() || self.is_forgotten(id);
        match [self.window_holder(key.hash), self.live_holder(key.hash, progress)].map(|it| it.filter(|it| *it != id)) {
            [Some(by), _] => Ok(Claim::Held { by, is_window: true }),
            [_, Some(by)] if !is_newer || !was_dead(by) => Ok(Claim::Held { by, is_window: false }),
            [_, replaces] => self.check_index_is_complete().map(|()| Claim::Granted { replaces }),
        }
    }

    pub(in crate::jobs) fn has_room_for_key(&self, hash: KeyHash, limit: usize) -> bool {
        self.keys.len() < limit || self.keys.holders.contains_key(&hash) || self.keys.has_window(hash)
    }

    /// Returns a sequence number that no job has exceeded. The time covers those in dead letters.
    pub(in crate::jobs) fn last_key_sequence(&self) -> i64 {
        let done = self.dead_versions.values().map(|(version, _)| version.done_sequence.min(i64::MAX / 2));
        done.fold(self.keys.last_sequence, i64::max).max(self.steady_time().saturating_mul(1000).min(i64::MAX / 2))
    }

    /// Gives a key to the job that was stored with it. Returns the window to delete, if the key had one.
    pub(in crate::jobs) fn on_stored(
        &mut self,
        id: JobId,
        key: JobKey,
        replaces: Option<JobId>,
    ) -> Option<StoredKey<'static>> {
        self.assign_key(id, key, replaces);
        self.keys.windows.remove(&key.hash).map(|_| StoredKey::Window(key.hash))
    }

    pub(super) fn assign_key(&mut self, id: JobId, key: JobKey, replaces: impl IntoIterator<Item = JobId>) {
        self.keys.holders.insert(key.hash, id);
        self.keys.last_sequence = self.keys.last_sequence.max(key.sequence.min(i64::MAX / 2));
        for replaced in replaces {
            self.keys
                .replacements
                .insert(replaced, Replacement { replaced, successor: id, hash: key.hash, is_stalled: false });
            self.keys.replaced_by_key.entry(key.hash).or_default().insert(replaced);
            self.reconsider_first(key.hash);
            self.effects.push(Effect::Maintain(0));
        }
    }

    /// Frees the key of a job that cannot run any more.
    pub(in crate::jobs) fn release_key(&mut self, job: Job) {
        self.end_replacement(job.id);
        if let Some(key) = job.key.filter(|key| self.holder(key.hash) == Some(job.id)) {
            self.keys.holders.remove(&key.hash);
        }
    }

    /// Frees the keys of jobs that were cancelled after their entries had moved. It visits all keys, but only after such an end.
    pub(in crate::jobs) fn release_ended_holders(&mut self) {
        if std::mem::take(&mut self.keys.may_have_ended_holder) {
            self.release_ended_scheduled_keys();
        }
    }

    /// Frees the keys of jobs whose records were not read.
    pub(super) fn release_keys(&mut self, is_gone: &dyn Fn(&Self, JobId) -> bool) {
        let mut holders = std::mem::take(&mut self.keys.holders);
        holders.retain(|_, id| !is_gone(self, *id));
        self.keys.holders = holders;
    }

    pub(in crate::jobs) fn replacements(&self) -> impl Iterator<Item = Replacement> + '_ {
        self.keys.replacements.values().copied()
    }

    pub(in crate::jobs) fn replacement_of(&self, replaced: JobId) -> Option<Replacement> {
        self.keys.replacements.get(&replaced).copied()
    }

    /// Returns the outcome of a replaced job, unless it has ended. Both jobs' records must be durable before it is appended.
    pub(in crate::jobs) fn replace(&self, replaced: JobId) -> Option<Change<'static>> {
        self.replacement_of(replaced)
            .filter(|_| !self.is_ending(replaced))
            .map(|_| self.outcome(replaced, OutcomeKind::Replaced, 0, None))
    }

    pub(in crate::jobs) fn stall_replacement(&mut self, replaced: JobId) {
        self.keys.replacements.entry(replaced).and_modify(|replacement| replacement.is_stalled = true);
    }

    pub(super) fn end_replacement(&mut self, replaced: JobId) {
        let Some(Replacement { hash, .. }) = self.keys.replacements.remove(&replaced) else { return };
        if self.keys.replaced_by_key.get_mut(&hash).is_some_and(|ids| ids.remove(&replaced) && ids.is_empty()) {
            self.keys.replaced_by_key.remove(&hash);
            self.reconsider_first(hash);
        }
    }

    /// Returns the window of a job that has succeeded, unless it has started or the job was replaced.
    pub(super) fn start_window(&self, Job { id, key }: Job) -> Option<Change<'static>> {
        let (hash, end) = (key?.hash, self.steady_time().saturating_add(key?.window_ms()?));
        let is_replaced = self.replacement_of(id).is_some() || self.latest_outcome(id) == Some(OutcomeKind::Replaced);
        let has_started = self.window_holder(hash) == Some(id) || self.latest_outcome(id) == Some(OutcomeKind::Done);
        (!is_replaced && !has_started)
            .then_some((StoredKey::Window(hash), Some(StoredValue::Window(Window { id, end }))))
    }

    pub(super) fn apply_window(&mut self, hash: KeyHash, window: Option<Window>) {
        let Some(window) = window else {
            self.keys.windows.remove(&hash);
            return;
        };
        self.keys.windows.insert(hash, PackedWindow::new(window));
        if window.end < self.keys.next_window_end.unwrap_or(Timestamp::MAX) {
            self.keys.next_window_end = Some(window.end);
            self.effects.push(Effect::Maintain(1000));
        }
        self.start_expiry();
    }

    /// Returns the key of each window, with the milliseconds until it ends.
    pub(in crate::jobs) fn windows(&self) -> impl Iterator<Item = (i64, KeyHash)> + '_ {
        self.keys.windows.iter().map(|(hash, window)| (window.end().saturating_sub(self.steady_time()), *hash))
    }

    /// Frees the keys whose windows have ended, if that is due. If their deletion fails, the next open finds them again.
    pub(in crate::jobs) fn expire_windows(&mut self) -> Vec<StoredKey<'static>> {
        let (now, keys, mut ended) = (self.steady_time(), &mut self.keys, Vec::new());
        if keys.next_window_check() <= now {
            keys.windows.retain(|hash, window| {
                ended.extend((window.end() <= now).then_some(StoredKey::Window(*hash)));
                now < window.end()
            });
            keys.next_window_end = keys.windows.values().map(|window| window.end()).min();
            keys.windows_checked_at = now;
        }
        ended
    }
}
