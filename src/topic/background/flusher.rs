//! Which partitions have something to be made durable in the background, and by when.

use std::time::Instant;

use super::cleaner_signal::Alarm;
use super::sync_thread::Committer;
use crate::sync::{Arc, Condvar, Mutex};
use crate::topic::partition::Partition;
use crate::wait::Agenda;

/// The queue of the thread that syncs. Partitions put themselves in; the thread takes out what is due.
#[derive(Debug)]
pub(crate) struct Flusher {
    state: Mutex<FlusherState>,
    changed: Condvar,
    pub(crate) committer: Committer,
    /// For who compacts what has been sealed.
    pub(crate) alarm: Alarm,
}

#[derive(Debug, Default)]
struct FlusherState {
    due: Agenda<Due>,
    stopped: bool,
}

/// Something that is due.
#[derive(Debug)]
pub(crate) struct Due {
    pub(in crate::topic) partition: Arc<Partition>,
    pub(in crate::topic) flush: Flush,
}

/// Which of a partition's requests it is: there is one of each at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::topic) enum Flush {
    /// At once.
    Now,
    /// At the end of the flush interval.
    Later,
}

impl Flusher {
    /// For a broker that has so many files open.
    pub(crate) fn new(handles_max: usize) -> Self {
        Flusher {
            state: Mutex::default(),
            changed: Condvar::new(),
            committer: Committer::new(handles_max),
            alarm: Alarm::default(),
        }
    }

    /// Has the thread see to `partition` at `at`. The partition keeps itself from asking twice.
    pub(in crate::topic) fn request(&self, partition: &Arc<Partition>, flush: Flush, at: Instant) {
        let mut state = self.state.lock();
        if state.stopped {
            return; // nobody would take it out again
        }
        let is_next = state.due.add(at, Due { partition: Arc::clone(partition), flush });
        drop(state);
        if is_next {
            self.changed.notify_one();
        }
    }

    /// Takes back what partitions have asked for that are deleted by now: nobody is to hold them any longer.
    pub(in crate::topic) fn forget_deleted(&self) {
        self.state.lock().due.retain(|due| due.partition.check_exists().is_ok());
    }

    /// Waits until partitions are due and takes them; `None` after [`stop`](Flusher::stop).
    pub(crate) fn next(&self, now: impl Fn() -> Instant) -> Option<Vec<Due>> {
        let mut state = self.state.lock();
        while !state.stopped {
            let now = now();
            let due: Vec<_> = std::iter::from_fn(|| state.due.take(now)).collect();
            if !due.is_empty() {
                return Some(due);
            }
            match state.due.next() {
                Some(at) => {
                    self.changed.wait_until(&mut state, at);
                }
                None => self.changed.wait(&mut state),
            }
        }
        None
    }

    /// Takes all partitions, whenever they are due.
    #[cfg(feature = "simulation")]
    pub(crate) fn take_all(&self) -> Vec<Due> {
        let mut due: Vec<_> = self.state.lock().due.take_all().collect();
        due.sort_by(|a, b| a.partition.name().cmp(b.partition.name()));
        due
    }

    /// Sees to what is due: one sync for all, then what each has to do besides.
    pub(crate) fn flush(&self, due: &[Due]) {
        let begin = |due: &Due| Some((Arc::clone(&due.partition), due.partition.begin_flush(due.flush)?));
        let targets: Vec<_> = due.iter().filter_map(begin).collect();
        let synced = self.committer.panics.catch("a sync", || self.committer.sync_to(&targets));
        // What panicked is poisoned, and each of the others finds out how it stands.
        let synced = synced.unwrap_or_else(|| targets.iter().map(|(partition, _)| partition.log().map(drop)).collect());
        for ((partition, _), synced) in targets.iter().zip(synced) {
            if self.committer.panics.catch("the end of a sync", || partition.end_flush(synced)).is_none() {
                partition.fail("the background sync panicked: nothing more is accepted; open the broker again");
            }
        }
    }

    /// Lets [`next`](Flusher::next) return `None` from now on, and forgets what was due.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopped = true;
        state.due = Agenda::default();
        drop(state);
        self.changed.notify_all();
        self.committer.stop();
    }
}
