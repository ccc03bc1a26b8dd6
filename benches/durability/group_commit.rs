//! Baseline implementations of group commit, without the engine.

use std::fs::File;
use std::ops::DerefMut;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// A function that appends a record and returns once it is durable.
pub(crate) type Append = Box<dyn Fn(&[u8]) + Sync>;

/// Returns a group commit in which the first waiting thread writes and syncs for all others.
pub(crate) fn leader<M: Monitor>(file: File) -> Append {
    let group_commit = GroupCommit::<M>::new(file, false);
    Box::new(move |record| group_commit.append(record))
}

/// Returns a group commit in which a dedicated thread writes and syncs.
pub(crate) fn committer<M: Monitor>(file: File) -> Append {
    let committer = Committer::new(GroupCommit::<M>::new(file, true));
    Box::new(move |record| committer.group_commit.append(record))
}

/// A minimal group commit, without record encoding, checksums, indexes, segments or readers.
///
/// Records accumulate in a buffer. One thread takes the buffer, writes it with one call, syncs, and wakes all waiters,
/// while the next group accumulates. That thread is either the first appender that finds no commit in progress, or the
/// [`Committer`].
struct GroupCommit<M> {
    monitor: M,
    /// A file that is prefilled with zeros. Writes wrap around to its start when it is full.
    file: File,
    has_committer: bool,
}

#[derive(Default)]
pub(crate) struct Group {
    queued: Vec<u8>,
    /// The buffer of the previous group, kept for reuse.
    spare: Vec<u8>,
    queued_count: u64,
    durable_count: u64,
    committing: bool,
    pos: usize,
    stopped: bool,
}

impl<M: Monitor> GroupCommit<M> {
    fn new(file: File, has_committer: bool) -> Self {
        GroupCommit { monitor: M::default(), file, has_committer }
    }

    fn append(&self, record: &[u8]) {
        let mut group = self.monitor.lock();
        if self.has_committer && group.queued.is_empty() {
            self.monitor.notify_all(Event::Queued);
        }
        group.queued.extend_from_slice(record);
        group.queued_count += 1;
        let count = group.queued_count;
        while group.durable_count < count {
            if self.has_committer || group.committing {
                group = self.monitor.wait(Event::Durable, group);
            } else {
                return self.commit(group); // includes this thread's record
            }
        }
    }

    fn commit(&self, mut group: M::Guard<'_>) {
        group.committing = true;
        let spare = std::mem::take(&mut group.spare);
        let (mut bytes, count) = (std::mem::replace(&mut group.queued, spare), group.queued_count);
        let pos = if group.pos + bytes.len() <= GROUP_FILE_LEN { group.pos } else { 0 };
        group.pos = pos + bytes.len();
        drop(group);
        self.file.write_all_at(&bytes, pos as u64).unwrap();
        self.file.sync_data().unwrap();
        bytes.clear();
        let mut group = self.monitor.lock();
        (group.spare, group.durable_count, group.committing) = (bytes, count, false);
        drop(group);
        self.monitor.notify_all(Event::Durable);
    }

    fn commit_until_stopped(&self) {
        loop {
            let mut group = self.monitor.lock();
            while group.queued.is_empty() && !group.stopped {
                group = self.monitor.wait(Event::Queued, group);
            }
            if group.stopped {
                return;
            }
            self.commit(group);
        }
    }
}

/// A dedicated thread that commits groups.
struct Committer<M: Monitor> {
    group_commit: Arc<GroupCommit<M>>,
    thread: Option<JoinHandle<()>>,
}

impl<M: Monitor> Committer<M> {
    fn new(group_commit: GroupCommit<M>) -> Self {
        let group_commit = Arc::new(group_commit);
        let committed = Arc::clone(&group_commit);
        Committer { group_commit, thread: Some(thread::spawn(move || committed.commit_until_stopped())) }
    }
}

impl<M: Monitor> Drop for Committer<M> {
    fn drop(&mut self) {
        self.group_commit.monitor.lock().stopped = true;
        self.group_commit.monitor.notify_all(Event::Queued);
        self.thread.take().map(JoinHandle::join);
    }
}

/// The conditions that threads wait for.
#[derive(Clone, Copy)]
pub(crate) enum Event {
    Queued,
    Durable,
}

/// A mutex with one condition variable for each [`Event`], from either `std` or `parking_lot`.
pub(crate) trait Monitor: Default + Send + Sync + 'static {
    type Guard<'a>: DerefMut<Target = Group>;
    fn lock(&self) -> Self::Guard<'_>;
    fn wait<'a>(&'a self, event: Event, guard: Self::Guard<'a>) -> Self::Guard<'a>;
    fn notify_all(&self, event: Event);
}

#[derive(Default)]
pub(crate) struct Std(std::sync::Mutex<Group>, [std::sync::Condvar; 2]);

impl Monitor for Std {
    type Guard<'a> = std::sync::MutexGuard<'a, Group>;

    fn lock(&self) -> Self::Guard<'_> {
        self.0.lock().unwrap()
    }

    fn wait<'a>(&'a self, event: Event, guard: Self::Guard<'a>) -> Self::Guard<'a> {
        self.1[event as usize].wait(guard).unwrap()
    }

    fn notify_all(&self, event: Event) {
        self.1[event as usize].notify_all();
    }
}

#[derive(Default)]
pub(crate) struct ParkingLot(parking_lot::Mutex<Group>, [parking_lot::Condvar; 2]);

impl Monitor for ParkingLot {
    type Guard<'a> = parking_lot::MutexGuard<'a, Group>;

    fn lock(&self) -> Self::Guard<'_> {
        self.0.lock()
    }

    fn wait<'a>(&'a self, event: Event, mut guard: Self::Guard<'a>) -> Self::Guard<'a> {
        self.1[event as usize].wait(&mut guard);
        guard
    }

    fn notify_all(&self, event: Event) {
        self.1[event as usize].notify_all();
    }
}

pub(crate) const GROUP_FILE_LEN: usize = 32 << 20;
