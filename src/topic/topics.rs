//! All topics of a data directory.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::background::clock_jump::ClockWatch;
use super::background::compaction::Compaction;
use super::background::flusher::Flusher;
use super::directory::layout::TopicPlace;
use super::directory::load::Opening;
use super::directory::report::RecoveryReport;
use super::directory::topic_file::TopicFile;
use super::partition::Partition;
use super::topic::Topic;
use super::topic_map::TopicMap;
use crate::error::{Error, ErrorKind, Result};
use crate::log::{LeftBy, Log, Removed};
use crate::sync::{Arc, AtomicU64, Mutex, Ordering, RwLock};
use crate::sys::{SyncMethod, SyncStats};
use crate::types::{Timestamp, TopicPartition};
use crate::wait::{Deadlines, Waiters};

/// Most partitions of one topic.
pub const MAX_PARTITIONS: i32 = 10_000;

/// All topics of a data directory, by name.
#[derive(Debug)]
pub(crate) struct Topics {
    pub(super) place: TopicPlace,
    pub(super) compaction: Compaction,
    clock_watch: ClockWatch,
    pub(super) by_name: RwLock<TopicMap>,
    /// Topics whose file could not be read: not served, and not created a second time.
    pub(super) unreadable: HashMap<String, Error>,
    /// Held while a topic is created, changed or deleted, and while all are copied.
    pub(super) changing: Mutex<Changing>,
    /// Held while a partition is made that is needed now: whoever changes or copies topics may be at it for long. Locked
    /// after `changing`, if both are.
    pub(super) making: Mutex<Making>,
    /// Number of changes of `by_name`. Raised after each; a stale value is as if the reader had come earlier.
    version: AtomicU64,
    /// Those who wait for the next change.
    waiters: Waiters,
}

/// What whoever changes a topic has to know.
#[derive(Debug, Default)]
pub(super) struct Changing {
    /// Whether nothing may be changed any more.
    pub(super) closed: bool,
    /// Deleted topics of which something is left, by name, and why. Their names are not free yet.
    pub(super) deletions: HashMap<String, Deletion>,
    /// Numbers of directories that may be there and are not partitions of the topic, by its name: what the open found, and
    /// what an attempt may have left that could not be taken back. Nobody lists the data directory after the open.
    pub(super) strays: HashMap<String, BTreeSet<i32>>,
}

/// What whoever makes a partition has to know.
#[derive(Debug, Default)]
pub(super) struct Making {
    /// Whether none may be made any more.
    closed: bool,
}

impl Making {
    pub(super) fn check_open(&self) -> Result<()> {
        if self.closed { Err(Error::new(ErrorKind::Closed)) } else { Ok(()) }
    }
}

/// A deletion that is decided and not finished.
#[derive(Clone, Debug)]
pub(super) struct Deletion {
    pub(super) file: TopicFile,
    /// What kept it from being finished; `None` if nobody has tried.
    pub(super) error: Option<Error>,
}

impl Topics {
    /// Opens every topic of the directory. What is wrong with one partition or topic is kept for those who ask for it
    /// and does not keep the others from opening. `left_by` tells how the last process left the directory.
    ///
    /// Topics whose deletion was cut short are not there any more, but their names are not free until
    /// [`finish_deletions`](Topics::finish_deletions).
    pub(crate) fn open(place: TopicPlace, compaction: Compaction, left_by: LeftBy) -> Result<(Self, RecoveryReport)> {
        let Opening { topics, unreadable, deletions, strays, mut report, .. } = Opening::run(&place, left_by)?;
        let (clock_watch, damaged) = ClockWatch::open(&place.dir, &place.disk, &*place.clock);
        // It is not always synced, so a crash may tear it.
        report.damaged_files.extend(damaged.filter(|_| left_by == LeftBy::Close));
        let topics = Topics {
            clock_watch,
            place,
            compaction,
            by_name: RwLock::new(topics),
            unreadable,
            changing: Mutex::new(Changing { closed: false, deletions, strays }),
            making: Mutex::default(),
            version: AtomicU64::new(0),
            waiters: Waiters::default(),
        };
        topics.expiry_time(); // before anything goes
        Ok((topics, report))
    }

    /// The topic of this name.
    pub(crate) fn get(&self, name: &str) -> Result<Arc<Topic>> {
        if let Some(topic) = self.by_name.read().get(name) {
            return Ok(Arc::clone(topic));
        }
        Err(self.unreadable.get(name).cloned().unwrap_or_else(|| {
            Error::new(ErrorKind::UnknownTopicOrPartition { topic: name.to_owned(), partition: None })
        }))
    }

    /// The topic with this id.
    #[cfg(feature = "server")]
    pub(crate) fn find_by_id(&self, id: uuid::Uuid) -> Option<Arc<Topic>> {
        self.by_name.read().find_by_id(id).cloned()
    }

    /// The data directory.
    #[cfg(feature = "server")]
    pub(crate) fn dir(&self) -> &std::path::Path {
        &self.place.dir
    }

    /// Whether the files of all topics could be read: else one that is not here may be there all the same.
    pub(crate) fn are_all_readable(&self) -> bool {
        self.unreadable.is_empty()
    }

    /// One partition.
    pub(crate) fn partition(&self, name: &TopicPartition) -> Result<Arc<Partition>> {
        self.get(name.topic())?.partition(name.partition()).cloned()
    }

    /// All topics, by name.
    pub(crate) fn all(&self) -> Vec<Arc<Topic>> {
        let mut topics: Vec<_> = self.by_name.read().values().cloned().collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics
    }

    /// A number that grows when a topic is created, changed or deleted.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Those who wait for [`version`](Topics::version) to grow, whatever their target.
    pub(crate) fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    /// Makes `topic` what the name stands for, or nothing.
    pub(super) fn publish(&self, name: &str, topic: Option<&Arc<Topic>>) {
        let former = match topic {
            Some(topic) => self.by_name.write().insert(Arc::clone(topic)),
            None => self.by_name.write().remove(name),
        };
        if let Some(former) = former {
            former.supersede();
        }
        let version = self.version.fetch_add(1, Ordering::AcqRel) + 1;
        topic.into_iter().flat_map(|topic| &topic.partitions).for_each(|partition| partition.note_there(version));
        self.waiters.wake_all();
    }

    /// Removes what the topics' settings let go, everywhere. A partition that fails does not keep the others from it; the
    /// first error is returned, with the segments and bytes that went.
    pub(crate) fn enforce_retention(&self) -> (Removed, Result<()>) {
        let (mut removed, mut outcome) = (Removed::default(), Ok(()));
        self.expiry_time(); // publishes it to the logs
        for partition in self.all().iter().flat_map(|topic| &topic.partitions) {
            match self.guarded(partition, || partition.enforce_retention(true)) {
                Ok(some) => {
                    removed.segments += some.segments;
                    removed.bytes += some.bytes;
                }
                // What did not open or was deleted has nothing to give, and its error is known.
                Err(_) if partition.log().is_err() => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        (removed, outcome)
    }

    /// Checks for a jump of the wall clock, and returns the time at which ages are measured. The logs use it, too, from now on.
    pub(crate) fn expiry_time(&self) -> Timestamp {
        let expiry_time = self.clock_watch.check(&*self.place.clock).expiry_time;
        self.place.usage.set_expiry_time(expiry_time);
        expiry_time
    }

    /// Returns the wall time of a recent clock jump that restarts the retention of committed offsets, if there was one.
    pub(crate) fn clock_jumped_at(&self) -> Option<Timestamp> {
        let state = self.clock_watch.check(&*self.place.clock);
        self.place.usage.set_expiry_time(state.expiry_time);
        state.renewal
    }

    /// Positions above a log end that were reset.
    pub(crate) fn positions_above_end(&self) -> u64 {
        self.place.fetch_limits.positions_above_end.load(Ordering::Relaxed)
    }

    /// Wakes those who wait at their deadlines, where there is a timer.
    pub(crate) fn deadlines(&self) -> Option<&Arc<Deadlines>> {
        self.place.fetch_limits.deadlines.as_ref()
    }

    /// Lets no file be opened any more: the directory is going to be somebody else's.
    pub(crate) fn close_files(&self) {
        self.place.open_files.running.remove();
        self.place.open_files.close();
    }

    /// What syncs in the background, and several partitions at once.
    pub(crate) fn flusher(&self) -> &Flusher {
        &self.place.flusher
    }

    /// How many files are synced together, and why it is not by io_uring.
    pub(crate) fn sync_method(&self) -> Option<(SyncMethod, Option<&std::io::Error>)> {
        self.place.disk.sync_method()
    }

    /// How long syncs take.
    pub(crate) fn sync_stats(&self) -> SyncStats {
        self.place.open_files.sync_times.stats()
    }

    /// Whether fetches can be expected to borrow from maps. Otherwise they may copy, which takes memory and can block.
    #[cfg(feature = "server")]
    pub(crate) fn reads_from_maps(&self) -> bool {
        self.place.open_files.reads_from_maps()
    }

    /// Handles of files that are written to and open now.
    pub(crate) fn open_handles(&self) -> usize {
        self.place.open_files.handles.len()
    }

    /// Sees that the data directory is still in its place. If it is not, every change is refused from then on, with the reason.
    pub(crate) fn look_after_directory(&self) {
        let _ = self.place.disk.confirm();
    }

    /// Does what is to be done every now and then in every partition. What fails is tried again the next time.
    pub(crate) fn tick(&self) {
        let _ = self.place.reserve.take_back(); // there may be room again
        for partition in self.all().iter().flat_map(|topic| &topic.partitions) {
            let _ = self.guarded(partition, || partition.tick());
        }
    }

    /// The partitions with something that a killed process had written and the device may not have.
    pub(crate) fn with_inherited(&self) -> Vec<Arc<Partition>> {
        let has_inherited = |partition: &&Arc<Partition>| partition.log().is_ok_and(Log::has_inherited);
        self.all().iter().flat_map(|topic| &topic.partitions).filter(has_inherited).cloned().collect()
    }

    /// Sees to what is left of that in one of them.
    pub(crate) fn settle_inherited(&self, partition: &Arc<Partition>) {
        let _ = self.guarded(partition, || partition.settle_inherited()); // whoever needs it gets the error
    }

    /// Has every partition forget idempotent producers that have been idle for `idle_max` or longer.
    pub(crate) fn expire_producers(&self, idle_max: Duration) {
        let expiry_time = self.expiry_time();
        for partition in self.all().iter().flat_map(|topic| &topic.partitions) {
            let _ = self.guarded(partition, || partition.expire_producers(expiry_time, idle_max));
        }
    }

    /// Closes every partition and lets no topic be created, changed or deleted. All are closed even if some fail; the
    /// first error is returned.
    pub(crate) fn close(&self) -> Result<()> {
        self.changing.lock().closed = true;
        self.making.lock().closed = true;
        let topics = self.all();
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let ends = partitions.clone().filter_map(|partition| Some((Arc::clone(partition), partition.log_end().ok()?)));
        self.flusher().committer.sync_to(&ends.collect::<Vec<_>>()); // its errors are those of the closes, too
        let outcome = partitions.map(|partition| partition.close()).fold(Ok(()), Result::and);
        self.waiters.wake_all();
        outcome
    }

    /// Does something for a partition in the background. A panic harms that partition, which takes no more appends, and
    /// keeps nobody from seeing to the others.
    pub(super) fn guarded<T>(&self, partition: &Partition, run: impl FnOnce() -> Result<T>) -> Result<T> {
        self.flusher().committer.panics.catch("the care of a partition", run).unwrap_or_else(|| {
            let reason = "the background work panicked: nothing more is accepted; open the broker again";
            partition.fail(reason);
            Err(Error::storage(reason).in_partition(partition.name()))
        })
    }
}
