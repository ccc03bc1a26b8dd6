//! The state that lets a journal make the end of an append-only file durable, in place of a sync of the file.

use std::io::IoSlice;

use crate::cap::Cap;
use crate::sync::{AtomicBool, AtomicU32, Mutex, Ordering};
use crate::types::FilePos;

/// Maximum number of appended bytes that are kept in memory. More are read back from the file, where the cost of the
/// system call no longer matters.
const RECENT_BYTES_MAX: Cap<usize> = Cap::new(64 << 10, 256);

/// The newest appends to a file, kept until the journal has copied them, and the count of its undone appends.
#[derive(Debug, Default)]
pub(super) struct JournalTail {
    /// Whether the journal is expected to copy the next appends. A stale value only costs time.
    is_journaled: AtomicBool,
    recent: Mutex<RecentBytes>,
    /// Number of appends that failed and were truncated.
    undone_appends: AtomicU32,
    /// The value of `undone_appends` when the last successful sync started.
    durably_undone_appends: AtomicU32,
}

#[derive(Default)]
struct RecentBytes {
    /// The position of `bytes` in the file.
    start: FilePos,
    bytes: Vec<u8>,
}

impl std::fmt::Debug for RecentBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes at {}", self.bytes.len(), self.start)
    }
}

/// A sync that has started, to be passed to [`JournalTail::on_sync_succeeded`].
#[derive(Clone, Copy, Debug)]
pub(super) struct StartedSync {
    undone_appends: u32,
}

impl JournalTail {
    /// Returns whether the journal is expected to copy the next appends.
    pub(super) fn is_journaled(&self) -> bool {
        self.is_journaled.load(Ordering::Relaxed)
    }

    pub(super) fn continue_after(&self, previous: &JournalTail) {
        self.is_journaled.store(previous.is_journaled(), Ordering::Relaxed);
    }

    /// Keeps a copy of `parts`, which were appended at `position`, if the journal is expected to need it.
    pub(super) fn on_appended(&self, position: FilePos, parts: &[IoSlice<'_>]) {
        if !self.is_journaled() {
            return;
        }
        let mut recent = self.recent.lock();
        if recent.start as usize + recent.bytes.len() != position as usize {
            recent.start = position;
            recent.bytes.clear();
        }
        if RECENT_BYTES_MAX.get() < recent.bytes.len() + parts.iter().map(|part| part.len()).sum::<usize>() {
            self.is_journaled.store(false, Ordering::Relaxed);
            return;
        }
        for part in parts {
            recent.bytes.extend_from_slice(part);
        }
    }

    /// Moves the bytes at `position` into `buffer`. Returns false if they were not kept.
    pub(super) fn take(&self, position: FilePos, buffer: &mut [u8]) -> bool {
        self.is_journaled.store(true, Ordering::Relaxed);
        let mut recent = self.recent.lock();
        let Some(skipped) = position.checked_sub(recent.start).map(|len| len as usize) else { return false };
        let Some(kept) = recent.bytes.get(skipped..skipped + buffer.len()) else { return false };
        buffer.copy_from_slice(kept);
        recent.bytes.drain(..skipped + buffer.len());
        recent.start = position + buffer.len() as FilePos;
        true
    }

    pub(super) fn on_append_undone(&self) {
        self.undone_appends.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns whether the truncation of a failed append may not be durable. A power cut could then restore that append
    /// after the journaled bytes.
    pub(super) fn has_unsynced_truncation(&self) -> bool {
        self.undone_appends.load(Ordering::Acquire) != self.durably_undone_appends.load(Ordering::Acquire)
    }

    /// Frees the kept bytes, which the sync covers. `is_commit` means that the file is synced instead of the journal.
    pub(super) fn on_sync_started(&self, is_commit: bool) -> StartedSync {
        self.is_journaled.fetch_and(!is_commit, Ordering::Relaxed);
        *self.recent.lock() = RecentBytes::default();
        StartedSync { undone_appends: self.undone_appends.load(Ordering::Acquire) }
    }

    pub(super) fn on_sync_succeeded(&self, sync: StartedSync) {
        self.durably_undone_appends.store(sync.undone_appends, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(tail: &JournalTail, position: FilePos, len: usize) -> Option<Vec<u8>> {
        let mut buffer = vec![0; len];
        tail.take(position, &mut buffer).then_some(buffer)
    }

    #[test]
    fn only_contiguous_appends_after_a_journal_copy_are_kept() {
        let tail = JournalTail::default();
        tail.on_appended(0, &[IoSlice::new(b"ab")]);
        assert_eq!(take(&tail, 0, 2), None);
        tail.on_appended(2, &[IoSlice::new(b"cd"), IoSlice::new(b"ef")]);
        assert_eq!(take(&tail, 3, 2).unwrap(), b"de");
        assert_eq!((take(&tail, 3, 2), take(&tail, 5, 2)), (None, None));
        tail.on_appended(9, &[IoSlice::new(b"j")]);
        assert_eq!((take(&tail, 5, 1), take(&tail, 9, 1)), (None, Some(b"j".to_vec())));
        tail.on_appended(10, &[IoSlice::new(&vec![0; RECENT_BYTES_MAX.get() + 1])]);
        assert!(!tail.is_journaled() && take(&tail, 10, 1).is_none());
    }
}
