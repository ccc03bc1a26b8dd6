//! Background I/O that leaves the device to commits.
//!
//! A sync queues all dirty pages of its file at once, and deleting a file frees all its blocks at once. A commit that arrives
//! meanwhile waits behind that work. While there are commits, such work is therefore split into pieces, and each piece starts
//! when a commit has just ended. A commit then waits for one piece at most.

use std::io;
use std::ops::Range;
use std::time::Duration;

use crate::sync::{Condvar, Mutex, Ordering, count_rare_path, native};
use crate::sys::disk::{Disk, DiskFile};

/// The smallest piece takes about as long as a small commit.
const PIECE_BYTES_MIN: u64 = 64 << 10;
const PIECE_BYTES_MAX: u64 = 64 << 20;

/// A file is written in at most this many pieces, which bounds its delay.
const PIECES_MAX: u64 = 1024;

/// A file of 16 MiB or more gets pieces of at least this size, so that it can use the device's bandwidth.
const LARGE_FILE_PIECE_BYTES: u64 = 128 << 10;

/// A piece has at least the bytes of this many recent commits, so that background work keeps up with any load.
const COMMITS_PER_PIECE: u64 = 8;

/// A piece starts after this time, even if no commit has ended.
const TURN_TIMEOUT: Duration = Duration::from_millis(1);

/// After this many timeouts in a row, pieces stop waiting until the next commit.
const TIMEOUTS_MAX: u32 = 16;

/// Pacing is off after this many [ticks](IoPacer::tick) without a commit.
const IDLE_TICKS: u32 = 2;

/// Decides when a broker's background I/O may use the device, and how much of it at a time.
#[derive(Debug, Default)]
pub(crate) struct IoPacer {
    state: Mutex<PacerState>,
    turn: Condvar,
    /// See [`scaled`](IoPacer::scaled). It is set before any other use.
    size_shift: native::AtomicU32,
}

#[derive(Debug, Default)]
struct PacerState {
    is_disabled: bool,
    /// About the bytes of the last [`COMMITS_PER_PIECE`] commits, as a moving sum.
    recent_commit_bytes: u64,
    ticks_left: u32,
    timeouts_left: u32,
    /// The number of live [`Hurry`] guards.
    hurries: usize,
}

impl PacerState {
    fn is_pacing(&self) -> bool {
        self.ticks_left > 0 && self.hurries == 0
    }
}

/// A guard that lets all background I/O continue without waiting for turns. Commits can still get in between its pieces.
#[derive(Debug)]
#[must_use = "pacing resumes when the guard is dropped"]
pub(crate) struct Hurry<'a>(&'a IoPacer);

impl Drop for Hurry<'_> {
    fn drop(&mut self) {
        self.0.state.lock().hurries -= 1;
    }
}

impl IoPacer {
    /// Adopts the [scale](IoPacer::scaled) of the broker's disk, and stays idle if that cannot write in pieces.
    pub(crate) fn adapt_to(&self, disk: &dyn Disk) {
        self.state.lock().is_disabled = !disk.can_write_back();
        self.size_shift.store(disk.background_size_divisor().trailing_zeros(), Ordering::Relaxed);
    }

    /// Returns `bytes`, a size that triggers or splits background work. Only a simulation makes it smaller.
    pub(crate) fn scaled(&self, bytes: u64) -> u64 {
        bytes >> self.size_shift.load(Ordering::Relaxed)
    }

    /// Returns the length of the smallest piece in bytes.
    pub(super) fn piece_len_min(&self) -> u64 {
        self.scaled(PIECE_BYTES_MIN)
    }

    /// Records the end of a sync that has made `bytes` durable for a waiting caller.
    pub(crate) fn on_commit_ended(&self, bytes: u64) {
        let mut state = self.state.lock();
        if !state.is_disabled {
            state.recent_commit_bytes =
                state.recent_commit_bytes - state.recent_commit_bytes / COMMITS_PER_PIECE + bytes;
            (state.ticks_left, state.timeouts_left) = (IDLE_TICKS, TIMEOUTS_MAX);
        }
        drop(state);
        self.turn.notify_one();
    }

    /// Advances the pacer's notion of time. Call it about once a second.
    pub(crate) fn tick(&self) {
        let mut state = self.state.lock();
        state.ticks_left = state.ticks_left.saturating_sub(1);
    }

    /// Suspends the waits between pieces, because a caller waits for background work, or that work has fallen behind.
    pub(crate) fn hurry(&self) -> Hurry<'_> {
        self.state.lock().hurries += 1;
        self.turn.notify_all();
        Hurry(self)
    }

    /// Takes a lock that paced work may hold, and hurries that work while it waits.
    pub(crate) fn lock_hurrying<G>(&self, try_lock: impl FnOnce() -> Option<G>, lock: impl FnOnce() -> G) -> G {
        try_lock().unwrap_or_else(|| {
            let _hurry = self.hurry();
            lock()
        })
    }

    /// Returns whether background I/O waits for turns.
    pub(crate) fn is_pacing(&self) -> bool {
        self.state.lock().is_pacing()
    }

    /// Waits until the next piece may start, and returns its length in bytes. Returns `None` if all remaining
    /// work may start at once.
    pub(crate) fn wait_for_turn(&self) -> Option<u64> {
        let mut state = self.state.lock();
        if state.is_pacing() && state.timeouts_left > 0 && self.turn.wait_for(&mut state, TURN_TIMEOUT).timed_out() {
            state.timeouts_left = state.timeouts_left.saturating_sub(1);
        }
        let len = state.recent_commit_bytes.clamp(1, PIECE_BYTES_MAX);
        (state.ticks_left > 0).then(|| self.scaled(len.next_multiple_of(PIECE_BYTES_MIN)))
    }

    /// Writes all but the last piece of `range` to the device, ahead of a sync. An error counts as one of that sync. `total` is the
    /// number of bytes that this and other calls write for that sync.
    pub(crate) fn write_back(&self, file: &dyn DiskFile, range: Range<u64>, total: u64) -> io::Result<()> {
        self.for_leading_pieces(range, total, |piece| file.write_back(piece))
    }

    fn for_leading_pieces(
        &self,
        range: Range<u64>,
        total: u64,
        mut write: impl FnMut(Range<u64>) -> io::Result<()>,
    ) -> io::Result<()> {
        let unit = self.piece_len_min();
        if range.end <= range.start + unit {
            return Ok(());
        }
        let len_min =
            (total / 128).min(self.scaled(LARGE_FILE_PIECE_BYTES)).max(total / PIECES_MAX).next_multiple_of(unit);
        let mut start = range.start / unit * unit;
        while let Some(end) = self.wait_for_turn().map(|len| start + len.max(len_min)).filter(|end| *end < range.end) {
            count_rare_path("a sync is split into pieces", || true);
            write(start..end)?;
            start = end;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::{self, Simulation};
    use crate::sync::{Arc, thread};

    fn pieces(pacer: &IoPacer, range: Range<u64>) -> Vec<Range<u64>> {
        let mut pieces = Vec::new();
        pacer
            .for_leading_pieces(range.clone(), range.end - range.start, |piece| Ok(()).map(|()| pieces.push(piece)))
            .unwrap();
        pieces
    }

    #[test]
    fn pieces_are_contiguous_and_leave_at_most_one_to_the_sync() {
        let pacer = IoPacer::default();
        for (commit, range, len) in [
            (4096, 70_000..1 << 20, 64 << 10),
            (4096, 0..64 << 20, 128 << 10),
            (4096, 0..1 << 30, 1 << 20),
            (1 << 20, 0..1 << 30, 8 << 20),
        ] {
            (0..200).for_each(|_| pacer.on_commit_ended(commit));
            let pieces = pieces(&pacer, range.clone());
            assert!(pieces.windows(2).all(|pair| pair[0].end == pair[1].start && pair[0].end - pair[0].start == len));
            assert!(pieces[0].contains(&range.start) && (1..=len).contains(&(range.end - pieces.last().unwrap().end)));
        }
        assert_eq!(pieces(&pacer, 100..60_000), []);
    }

    #[test]
    fn work_is_split_only_soon_after_a_commit() {
        let pacer = IoPacer::default();
        let is_split = || !pieces(&pacer, 0..200_000).is_empty();
        assert!(!is_split());
        pacer.on_commit_ended(0);
        for _ in 0..IDLE_TICKS {
            assert!(is_split());
            pacer.tick();
        }
        assert!(!is_split());
    }

    #[test]
    fn each_commit_gives_one_turn_and_waiting_ends_soon_after_the_last_or_in_a_hurry() {
        let gap = TURN_TIMEOUT / 4;
        let outcome = Simulation::new(1).run(move || {
            let pacer = Arc::new(IoPacer::default());
            pacer.on_commit_ended(0);
            let committer = Arc::clone(&pacer);
            let commit = move || {
                for _ in 0..5 {
                    thread::sleep(gap);
                    committer.on_commit_ended(0);
                }
            };
            let (began, committer) = (scheduler::elapsed(), thread::Builder::new().spawn(commit).unwrap());
            let turn = |_| {
                pacer.wait_for_turn().map(|_| (scheduler::elapsed() - began).div_duration_f64(gap).round()).unwrap()
            };
            let turns: Vec<_> = (0..100).map(turn).collect();
            committer.join().unwrap();
            assert_eq!(turns[..5], [1.0, 2.0, 3.0, 4.0, 5.0]);
            pacer.on_commit_ended(0);
            let _hurry = pacer.hurry();
            assert!((0..100).map(turn).all(|time| time == turns[99]));
            assert_eq!(turns[99], f64::from(5 + TIMEOUTS_MAX * 4));
        });
        assert!(outcome.failure.is_none(), "{outcome:?}");
    }
}
