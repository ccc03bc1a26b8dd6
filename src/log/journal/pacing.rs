//! The decision to delay a sync of the journal for a thread that is about to commit again.
//!
//! The journal runs one sync at a time. Suppose that one thread commits in a loop, and another commit arrives during its
//! sync. If the next sync starts at once, the looping thread misses it by microseconds, and waits for two syncs. That
//! makes it slower than it is without a journal, where the syncs of different logs overlap.
//!
//! The queued thread therefore sleeps for a part of a sync. The looping thread returns, and syncs both commits. If it does
//! not return, the queued thread syncs when it wakes. No thread needs to wake another, and a wrong guess costs only time.

use std::cell::Cell;
use std::time::Duration;

use crate::clock::Stopwatch;

/// No pause follows a shorter sync, because a sleep overshoots by about half of this time.
const SYNC_TIME_MIN: Duration = Duration::from_micros(100);

const PAUSE_MAX: Duration = Duration::from_micros(250);

/// More queued commits are not delayed for the sake of one thread.
const QUEUED_COMMITS_MAX: usize = 2;

/// A thread is looping if it has returned within a pause before this many of its last eight commits.
const PROMPT_RETURNS_MIN: u32 = 6;

thread_local! {
    /// The time since this thread's last commit ended, and how promptly the thread has returned so far.
    static THREAD_COMMITS: Cell<(Option<Stopwatch>, ReturnHistory)> = const { Cell::new((None, ReturnHistory(0))) };
}

/// One bit for each of a thread's last eight commits, which is set if it promptly followed the one before.
#[derive(Clone, Copy, Debug)]
struct ReturnHistory(u8);

impl ReturnHistory {
    fn push(self, is_prompt: bool) -> Self {
        ReturnHistory(self.0 << 1 | u8::from(is_prompt))
    }

    fn is_looping(self) -> bool {
        PROMPT_RETURNS_MIN <= self.0.count_ones()
    }
}

/// The commits that share one sync.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommitCounts {
    all: usize,
    of_looping_threads: usize,
}

/// The observations from which a journal decides whether its next sync should wait.
#[derive(Debug, Default)]
pub(super) struct SyncPacer {
    /// The commits since the last sync started.
    queued: CommitCounts,
    /// The length of a pause, which follows from the duration of the last sync.
    pause: Duration,
    /// Whether the last sync has released a looping thread, and no commit has arrived since.
    expects_commit: bool,
}

impl SyncPacer {
    /// Records that the calling thread has staged a commit. It must call [`on_commit_ended`] after its wait.
    pub(super) fn on_commit_staged(&mut self) {
        let (since_last, history) = THREAD_COMMITS.get();
        let history = history.push(since_last.is_some_and(|watch| watch.elapsed() < self.pause));
        THREAD_COMMITS.set((None, history));
        self.count_commit(history.is_looping());
    }

    fn count_commit(&mut self, is_looping: bool) {
        self.queued.all += 1;
        self.queued.of_looping_threads += usize::from(is_looping);
        self.expects_commit = false;
    }

    /// Returns the commits of the sync that starts now.
    pub(super) fn on_sync_started(&mut self) -> CommitCounts {
        self.expects_commit = false;
        std::mem::take(&mut self.queued)
    }

    /// Records that the sync of the commits `synced` has taken `time`.
    pub(super) fn on_sync_ended(&mut self, synced: CommitCounts, time: Duration) {
        self.pause = if time < SYNC_TIME_MIN { Duration::ZERO } else { (time / 2).min(PAUSE_MAX) };
        // Under more load, the device is the limit and each sync is shared anyway.
        let is_light = synced.of_looping_threads == 1 && synced.all <= 1 + QUEUED_COMMITS_MAX;
        self.expects_commit = is_light && (1..=QUEUED_COMMITS_MAX).contains(&self.queued.all);
    }

    /// Returns for how long a thread should sleep before it starts the next sync, if at all.
    pub(super) fn pause(&self) -> Option<Duration> {
        (self.expects_commit && !self.pause.is_zero()).then_some(self.pause)
    }
}

/// Records that the calling thread has stopped waiting for its commit.
pub(super) fn on_commit_ended() {
    THREAD_COMMITS.set((Some(Stopwatch::start()), THREAD_COMMITS.get().1));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC_TIME: Duration = Duration::from_micros(300);

    /// Returns the pacer after one sync. `synced` tells for each of its commits whether the thread is looping.
    fn after_sync(synced: &[bool], queued: usize, time: Duration) -> SyncPacer {
        let mut pacer = SyncPacer::default();
        for is_looping in synced {
            pacer.count_commit(*is_looping);
        }
        let synced = pacer.on_sync_started();
        for _ in 0..queued {
            pacer.count_commit(false);
        }
        pacer.on_sync_ended(synced, time);
        pacer
    }

    #[test]
    fn queued_commit_pauses_until_the_looping_thread_returns() {
        let mut pacer = after_sync(&[true, false], 1, SYNC_TIME);
        assert_eq!(pacer.pause(), Some(SYNC_TIME / 2));
        pacer.count_commit(true);
        assert_eq!(pacer.pause(), None);
    }

    #[test]
    fn pause_is_bounded_after_a_slow_sync() {
        assert_eq!(after_sync(&[true], 1, Duration::from_secs(5)).pause(), Some(PAUSE_MAX));
    }

    #[test]
    fn no_pause_unless_few_commits_wait_behind_one_looping_thread() {
        assert_eq!(after_sync(&[false], 1, SYNC_TIME).pause(), None);
        assert_eq!(after_sync(&[true, true], 1, SYNC_TIME).pause(), None);
        assert_eq!(after_sync(&[true, false, false, false], 1, SYNC_TIME).pause(), None);
        assert_eq!(after_sync(&[true], 0, SYNC_TIME).pause(), None);
        assert_eq!(after_sync(&[true], QUEUED_COMMITS_MAX + 1, SYNC_TIME).pause(), None);
        assert_eq!(after_sync(&[true], 1, SYNC_TIME_MIN / 2).pause(), None);
    }

    #[test]
    fn thread_is_looping_despite_a_late_return_but_not_in_short_bursts() {
        let is_looping = |returns: [u8; 8]| {
            returns.into_iter().fold(ReturnHistory(0), |history, prompt| history.push(prompt == 1)).is_looping()
        };
        assert!(is_looping([1, 1, 1, 1, 1, 1, 1, 0]));
        assert!(!is_looping([0, 1, 0, 1, 0, 1, 0, 1]));
    }
}
