//! Access to the data directory, through the application's socket while it runs, and through the files otherwise.
//!
//! Figures that take time in proportion to the directory come from a [`Snapshot`], which a background thread renews.

mod history;
mod snapshot;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use thalweg::admin::{OwnerKind, TopicDescription};
use thalweg::{Connection, ErrorKind, Partition, ReadOnlyBroker, TopicPartition};

use self::history::History;
pub(super) use self::history::{Series, Subject};
pub(super) use self::snapshot::{GroupSummary, Progress, Snapshot, TopicSummary};
use super::http::{Refusal, Result};
use crate::directory::{Unopened, connect, run_change, was_killed};
use crate::failure::CommandError;
use crate::output::notice;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Reading a snapshot takes at most one part in this many of the time.
const SAMPLING_DUTY_DIVISOR: u32 = 20;

/// How long the application may take for a snapshot before pages stop waiting for it.
const APPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an action waits for another process that is opening or closing the directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// How many partitions are kept open between requests, and for how long. An open partition can pin deleted segments.
const OPEN_PARTITIONS_MAX: usize = 128;
const OPEN_PARTITION_LIFETIME: Duration = Duration::from_secs(30);

/// The topic's id and the partition's number, so that a recreated topic is opened again.
type PartitionKey = ([u8; 16], i32);

pub(super) struct Directory {
    path: PathBuf,
    /// How long a request waits for a new snapshot. Reading a closed directory takes about a millisecond per partition.
    max_wait: Duration,
    snapshot: Mutex<Arc<Snapshot>>,
    /// Held while a snapshot is read, so that an older one never replaces a newer one.
    refreshing: Mutex<()>,
    /// The thread of a refresh that a request has stopped waiting for.
    slow_refresh: Mutex<Option<JoinHandle<()>>>,
    /// When the request to the application that is in progress was sent.
    asking_since: Mutex<Option<Instant>>,
    history: Mutex<History>,
    /// The open partitions, each with the time of its last use.
    partitions: Mutex<HashMap<PartitionKey, (Arc<Partition>, Instant)>>,
    /// Held during an action, because only one can have the lock of a closed directory.
    changing: Mutex<()>,
}

impl Directory {
    /// Starts to read the directory. If that takes long, the first snapshots are [incomplete](Progress).
    pub(super) fn open(path: &Path, max_wait: Duration) -> std::io::Result<Arc<Self>> {
        let directory = Arc::new(Directory {
            path: std::path::absolute(path)?,
            max_wait,
            snapshot: Mutex::new(Arc::new(Snapshot::empty())),
            refreshing: Mutex::default(),
            slow_refresh: Mutex::default(),
            asking_since: Mutex::default(),
            history: Mutex::default(),
            partitions: Mutex::default(),
            changing: Mutex::default(),
        });
        let (own, (done, finished)) = (Arc::clone(&directory), mpsc::channel::<()>());
        std::thread::Builder::new().spawn(move || {
            let (_done, snapshot) = (done, own.refresh());
            own.history.lock().record(&snapshot);
        })?;
        let _ = finished.recv_timeout(max_wait / 3);
        Ok(directory)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.lock())
    }

    pub(super) fn series(&self, subject: Subject, name: &str) -> Series {
        self.history.lock().series(subject, name)
    }

    pub(super) fn is_application_stuck(&self) -> bool {
        self.asking_since.lock().is_some_and(|since| APPLICATION_TIMEOUT < since.elapsed())
    }

    pub(super) fn sample_forever(&self) {
        loop {
            std::thread::sleep(SAMPLE_INTERVAL);
            let mut snapshot = self.snapshot();
            if snapshot.progress != Progress::Complete {
                continue;
            }
            let is_due =
                !snapshot.is_closed_cleanly && snapshot.cost * SAMPLING_DUTY_DIVISOR < snapshot.finished_at.elapsed();
            let has_started =
                || snapshot.application.is_none() && !snapshot.has_application_failed && self.connect().is_some();
            if is_due || !snapshot.is_current(&self.path) || has_started() {
                snapshot = self.refresh();
            }
            self.history.lock().record(&snapshot);
            self.partitions.lock().retain(|_, (_, used_at)| used_at.elapsed() < OPEN_PARTITION_LIFETIME);
        }
    }

    /// Reads a new snapshot, and publishes it.
    fn refresh(&self) -> Arc<Snapshot> {
        self.refresh_locked(&self.refreshing.lock())
    }

    /// Reads a new snapshot, unless another thread replaces `outdated` first. If that takes long, the call returns early, and
    /// the directory [is outdated](Self::is_outdated) until it is done.
    pub(super) fn replace_snapshot(self: &Arc<Self>, outdated: Option<Arc<Snapshot>>) {
        let (directory, (done, finished)) = (Arc::clone(self), mpsc::channel::<()>());
        let refresh = move || {
            let (_done, refreshing) = (done, directory.refreshing.lock());
            // The other thread may have read its snapshot before the application ended.
            let latest = directory.snapshot();
            if outdated.is_none_or(|outdated| Arc::ptr_eq(&outdated, &latest)) || !latest.is_current(&directory.path) {
                directory.refresh_locked(&refreshing);
            }
        };
        // If no thread can start, the sampler reads the snapshot.
        let thread = std::thread::Builder::new().spawn(refresh).ok();
        if finished.recv_timeout(self.max_wait) == Err(RecvTimeoutError::Timeout) {
            *self.slow_refresh.lock() = thread;
        }
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.slow_refresh.lock().as_ref().is_some_and(|thread| !thread.is_finished())
    }

    fn refresh_locked(&self, _refreshing: &MutexGuard<'_, ()>) -> Arc<Snapshot> {
        let previous = self.snapshot();
        *self.asking_since.lock() = Some(Instant::now());
        let ask = |connection| Snapshot::from_connection(&self.path, connection).transpose();
        let live = previous.application.as_ref().and_then(|application| ask(Arc::clone(&application.connection)));
        let live = live.filter(Result::is_ok).or_else(|| self.connect().map(Arc::new).and_then(ask));
        let is_owner_killed =
            live.is_none() && connect(&self.path, Duration::ZERO).is_err_and(|error| was_killed(&self.path, &error));
        *self.asking_since.lock() = None;
        let publish_part = |part: &Snapshot| {
            if previous.progress != Progress::Complete {
                *self.snapshot.lock() = Arc::new(part.clone());
            }
        };
        let snapshot = Arc::new(match live {
            Some(Ok(snapshot)) => snapshot,
            Some(Err(error)) => {
                Snapshot::from_files(&self.path, is_owner_killed, publish_part).with_application_error(&error)
            }
            None => Snapshot::from_files(&self.path, is_owner_killed, publish_part),
        });
        *self.snapshot.lock() = Arc::clone(&snapshot);
        if snapshot.may_have_recovered_since(&previous) {
            self.partitions.lock().clear(); // recovery may have changed their files
        }
        snapshot
    }

    /// Connects to the application. A command that has the directory open instead is about to end.
    fn connect(&self) -> Option<Connection> {
        connect(&self.path, Duration::ZERO).ok().filter(|owner| !matches!(owner.owner_kind(), Ok(OwnerKind::Tool)))
    }

    pub(super) fn max_wait(&self) -> Duration {
        self.max_wait
    }

    /// Returns a partition for reading. Opening one reads the end of its log, so recent ones are kept.
    pub(super) fn partition(
        &self,
        reader: &ReadOnlyBroker,
        topic: &TopicDescription,
        number: i32,
    ) -> Result<Arc<Partition>> {
        let key = (topic.id(), number);
        if let Some((partition, used_at)) = self.partitions.lock().get_mut(&key) {
            *used_at = Instant::now();
            return Ok(Arc::clone(partition));
        }
        let partition = reader.partition(&TopicPartition::new(topic.name(), number))?;
        // An internal topic's partition that has no directory yet would stay empty.
        if 0 < partition.high_watermark()? {
            let mut open = self.partitions.lock();
            let oldest = open.iter().min_by_key(|(_, (_, used_at))| *used_at).map(|(key, _)| *key);
            if let Some(oldest) = oldest.filter(|_| OPEN_PARTITIONS_MAX <= open.len()) {
                open.remove(&oldest);
            }
            open.insert(key, (Arc::clone(&partition), Instant::now()));
        }
        Ok(partition)
    }

    /// Runs `change` in the application, or else opens the directory for it. An application that starts meanwhile waits.
    pub(super) fn change<T: Send>(self: &Arc<Self>, change: impl Fn(&Connection) -> Result<T> + Send) -> Result<T> {
        let _changing = self.changing.lock();
        let changed = self.change_locked(change);
        self.replace_snapshot(None);
        changed.map_err(Refusal::after_change)
    }

    fn change_locked<T: Send>(&self, change: impl Fn(&Connection) -> Result<T> + Send) -> Result<T> {
        // An empty directory, such as an unmounted volume, must not become a data directory.
        ReadOnlyBroker::open(&self.path)?;
        // On a thread of its own, because the change may give up root for its thread.
        let changed = std::thread::scope(|scope| {
            let thread =
                std::thread::Builder::new().spawn_scoped(scope, || run_change(&self.path, LOCK_TIMEOUT, change));
            thread.map_err(Refusal::failed)?.join().map_err(|_| Refusal::failed("This action has a bug."))
        });
        match changed? {
            // If an action that has run were only reported as failed, the user would repeat it.
            Ok((Ok(_), Err(error))) if *error.kind() != ErrorKind::StorageFull => {
                Err(Refusal::failed(format!("The action has run, but the directory could not be closed: {error}")))
            }
            Ok((changed, closed)) => {
                closed
                    .unwrap_or_else(|error| notice(format!("could not mark the directory as closed cleanly: {error}")));
                changed
            }
            Err(Unopened::Locked(message)) => Err(Refusal::conflict(message)),
            Err(Unopened::Failed(CommandError::Failed(message) | CommandError::Damage(Some(message)))) => {
                Err(Refusal::failed(message))
            }
            Err(Unopened::Failed(_)) => Err(Refusal::failed("The action did not run.")),
        }
    }
}
