//! A partition: its log, and everybody who waits for it.

pub(super) mod append_batch;
mod flushes;
mod offsets;
mod pending_write;
pub(super) mod read_marks;
mod retention;
mod syncs;

use std::time::Duration;

use uuid::Uuid;

pub(crate) use self::syncs::OpenBatches;
use super::background::flusher::{Flush, Flusher};
use super::fetch::delayed_fetch::FetchLimits;
use super::partition::read_marks::ReadMarks;
use crate::clock::Clock;
use crate::config::{IsolationLevel, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::log::{Appended, FetchBudget, Fetched, Log, LogCounts};
use crate::sync::{Arc, AtomicBool, AtomicI64, AtomicU64, Mutex, Ordering, Weak};
use crate::sys::Process;
use crate::types::{Durability, Offset, Timestamp, TopicPartition};
use crate::wait::Waiters;
pub(crate) use pending_write::PendingWrite;

/// A partition of a topic, for reading by offset without a consumer. [`Broker::partition`] returns one.
///
/// Any number of threads can read at the same time. Reading takes no lock, and never waits for a writer.
///
/// [`Broker::partition`]: crate::Broker::partition
#[derive(Debug)]
pub struct Partition {
    name: TopicPartition,
    /// That of its topic, which an earlier or later one of the same name has not.
    topic_id: Uuid,
    /// The log, or why it could not be opened: damage in one partition does not keep the others from working.
    log: std::result::Result<Log, Error>,
    /// Those who wait for the high watermark, as an offset.
    waiters: Waiters,
    /// Those who wait for records: for the high watermark as a place in bytes.
    fetches: Waiters,
    /// Of those who read for a group.
    read_marks: ReadMarks,
    fetch_limits: Arc<FetchLimits>,
    flusher: Arc<Flusher>,
    clock: Arc<dyn Clock>,
    /// Whether a sync at once has been asked for that has not begun. Set by appends, cleared before the sync.
    flush_now: AtomicBool,
    /// The same for a sync at the end of the flush interval.
    flush_later: AtomicBool,
    /// End of what the background is to sync, in mode `fsync`, if nobody else does. Set before that is asked for.
    unawaited: AtomicI64,
    /// Whether a segment was rolled over and not yet sealed.
    seal_requested: AtomicBool,
    /// What is to be written before the next sync begins: open batches whose records somebody waits for.
    queued: Mutex<Vec<Weak<dyn OpenBatches>>>,
    /// What was written before a sync and is to be told when whoever synced has let go of its turn.
    untold: Mutex<Vec<Arc<dyn OpenBatches>>>,
    /// Whether there is something in `untold`. Set under its lock; a stale value is as if the reader had come earlier.
    has_untold: AtomicBool,
    /// End of the records that were sent with the wish to be synced, whatever the topic promises. Raised by appends.
    sync_wanted: AtomicI64,
    /// Whether its directory has been made. Set once, after the topic's file says so; until then the log is empty, and
    /// nobody appends. A stale `false` costs who needs it a lock.
    made: AtomicBool,
    /// The version of the broker's topics with which it came; 0 if it was there when the broker opened, [`u64::MAX`] until
    /// everybody can see it.
    came_with: AtomicU64,
    /// Whether the topic was deleted. Set once, before the directory goes: what was read while it was not set was read
    /// from this partition's files, whatever has their names later.
    deleted: AtomicBool,
    /// The one whose threads work for it, if it needs any.
    process: Option<Process>,
    /// Whether the broker was closed: nothing will come any more. Set once, before those who wait are woken.
    closed: AtomicBool,
}

impl Partition {
    pub(super) fn new(
        (name, topic_id): (TopicPartition, Uuid),
        log: std::result::Result<Log, Error>,
        (flusher, fetch_limits): (Arc<Flusher>, Arc<FetchLimits>),
        clock: Arc<dyn Clock>,
    ) -> Self {
        let read_marks = ReadMarks::new(log.as_ref().map_or(0, Log::log_start));
        let is_owned = !log.as_ref().is_ok_and(Log::is_followed);
        Partition {
            name,
            topic_id,
            log,
            waiters: Waiters::default(),
            fetches: Waiters::default(),
            read_marks,
            fetch_limits,
            flusher,
            clock,
            flush_now: AtomicBool::new(false),
            flush_later: AtomicBool::new(false),
            unawaited: AtomicI64::new(0),
            seal_requested: AtomicBool::new(false),
            queued: Mutex::default(),
            untold: Mutex::default(),
            has_untold: AtomicBool::new(false),
            sync_wanted: AtomicI64::new(0),
            made: AtomicBool::new(true),
            came_with: AtomicU64::new(0),
            deleted: AtomicBool::new(false),
            process: is_owned.then(Process::current),
            closed: AtomicBool::new(false),
        }
    }

    /// One whose directory has not been made: see [`Log::without_files`].
    pub(super) fn not_made(mut self) -> Self {
        self.made = AtomicBool::new(false);
        self
    }

    /// Whether its directory has been made.
    pub(crate) fn is_made(&self) -> bool {
        self.made.load(Ordering::Acquire)
    }

    /// Its directory has been made, and its topic's file says so.
    pub(super) fn note_made(&self) {
        self.made.store(true, Ordering::Release);
    }

    /// It is being created.
    pub(super) fn note_coming(&self) {
        self.came_with.store(u64::MAX, Ordering::Release);
    }

    /// Everybody can see it since this version of the broker's topics, unless it was there before.
    pub(super) fn note_there(&self, version: u64) {
        let _ = self.came_with.compare_exchange(u64::MAX, version, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// The version of the broker's topics with which it came. Who has looked at an earlier one was there before.
    pub(crate) fn came_with(&self) -> u64 {
        self.came_with.load(Ordering::Acquire)
    }

    /// What tells its topic from others of the same name.
    pub(crate) fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    /// Returns the topic's name and the partition's number.
    pub fn name(&self) -> &TopicPartition {
        &self.name
    }

    /// The numbers of the log, if there is one.
    pub(crate) fn counts(&self) -> Option<LogCounts> {
        self.log().ok().map(Log::counts)
    }

    /// Reads what is there, within `budget`.
    #[inline]
    pub(super) fn fetch_now(&self, offset: Offset, level: IsolationLevel, budget: FetchBudget) -> Result<Fetched> {
        let log = self.log()?;
        self.unless_deleted(log.fetch_isolated(level, offset, budget))
    }

    /// Why nothing will be appended any more, if that is so.
    pub(crate) fn check_goes_on(&self) -> Result<()> {
        let log = self.log()?;
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::new(ErrorKind::Closed).in_partition(&self.name));
        }
        if log.is_followed() { Ok(()) } else { log.check_failure() }
    }

    pub(crate) fn fetch_limits(&self) -> &FetchLimits {
        &self.fetch_limits
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// The log, or the error with which it could not be opened, or that it is not there any more.
    pub(crate) fn log(&self) -> Result<&Log> {
        self.check_process()?;
        self.check_exists()?;
        self.log.as_ref().map_err(Error::clone)
    }

    /// Refuses work in a process that was forked off the one whose threads work for it.
    #[inline]
    pub(crate) fn check_process(&self) -> Result<()> {
        self.process.map_or(Ok(()), |process| process.check().map_err(Error::illegal_state))
    }

    /// The log, if it could be opened, also of a topic that was deleted: those who wait there have to be told.
    pub(super) fn opened(&self) -> Option<&Log> {
        self.log.as_ref().ok()
    }

    /// Refuses a partition whose topic was deleted.
    pub(crate) fn check_exists(&self) -> Result<()> {
        if self.deleted.load(Ordering::Acquire) { Err(self.unknown()) } else { Ok(()) }
    }

    /// What came of a call, or that the partition went meanwhile: then an error is only a consequence, and what was read
    /// may be another's.
    fn unless_deleted<T>(&self, outcome: Result<T>) -> Result<T> {
        self.check_exists().and(outcome)
    }

    #[cold]
    fn unknown(&self) -> Error {
        let (topic, partition) = (self.name.topic().to_owned(), Some(self.name.partition()));
        Error::new(ErrorKind::UnknownTopicOrPartition { topic, partition })
    }

    /// Those who wait for the high watermark to reach an offset, or for the partition to fail or be closed.
    pub(crate) fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    /// Those who wait for the high watermark to reach a place in bytes, or for something else that a fetch has to know.
    pub(super) fn fetches(&self) -> &Waiters {
        &self.fetches
    }

    /// Has everybody who waits look again. Their tasks may run inside this call: no lock may be held.
    pub(crate) fn wake_all(&self) {
        self.tell_written();
        self.waiters.wake_all();
        self.fetches.wake_all();
    }

    /// Appends a finished batch and sees to it that it keeps its promise in time: that of the topic, or `wanted`, if that is
    /// more. `synced_by_caller` says that a sync follows at once. Those who wait are told by
    /// [`wake_waiters`](Partition::wake_waiters), which the caller calls when it holds no lock any more.
    pub(crate) fn append(
        self: &Arc<Self>,
        batch: &mut [u8],
        wanted: Durability,
        synced_by_caller: bool,
    ) -> Result<Appended> {
        let log = self.log()?;
        self.after_append(log, log.append(batch, self.clock.now()), wanted, synced_by_caller)
    }

    /// Appends the copy of a record that a topic has already accepted, so `max.message.bytes` does not apply. The caller wakes
    /// the waiters, and syncs the copy before it marks the source as done.
    pub(crate) fn append_copy(self: &Arc<Self>, batch: &mut [u8]) -> Result<Appended> {
        let log = self.log()?;
        self.after_append(log, log.append_copy(batch, self.clock.now()), Durability::Os, true)
    }

    /// Requests the syncs that an append needs.
    #[inline]
    fn after_append(
        self: &Arc<Self>,
        log: &Log,
        appended: Result<Appended>,
        wanted: Durability,
        synced_by_caller: bool,
    ) -> Result<Appended> {
        let appended = match appended {
            Ok(appended) => appended,
            Err(error) => {
                if log.has_unsealed() {
                    // It rolled before it failed.
                    self.seal_requested.store(true, Ordering::Release);
                    self.request_flush(Flush::Now, RETRY_AFTER);
                }
                return self.unless_deleted(Err(error));
            }
        };
        if appended.rolled {
            self.seal_requested.store(true, Ordering::Release);
        }
        let config = log.config();
        if Durability::Os < wanted {
            log.promise();
            self.sync_wanted.fetch_max(appended.end, Ordering::AcqRel);
        }
        let durability = config.get_durability().max(wanted);
        let flush_now = match durability {
            Durability::Fsync => !synced_by_caller && !self.is_idle(),
            Durability::Interval => log.is_flush_due(),
            Durability::Os => false,
        };
        if flush_now || appended.rolled {
            self.request_flush(Flush::Now, Duration::ZERO);
        } else if durability == Durability::Interval {
            self.request_flush(Flush::Later, config.get_flush_interval());
        } else if durability == Durability::Fsync && !synced_by_caller {
            match config.get_durability() {
                Durability::Fsync => self.request_unawaited(appended.end),
                // What is requested for later is the flush interval's, which may be long.
                Durability::Os | Durability::Interval => self.request_flush(Flush::Now, Duration::ZERO),
            }
        }
        Ok(appended)
    }

    /// Appends a finished batch if that takes no time and it needs no sync: see [`Log::try_store`]. As after
    /// [`append`](Partition::append), those who wait are to be told.
    #[inline]
    pub(crate) fn try_store(&self, batch: &mut [u8], now: Timestamp) -> Option<Offset> {
        self.log.as_ref().ok()?.try_store(batch, now)
    }

    /// Wakes those who wait for what is visible by now. Their tasks may run inside this call: no lock may be held.
    pub(crate) fn wake_waiters(&self) {
        let Ok(log) = &self.log else { return };
        self.tell_written();
        if self.is_idle() {
            return;
        }
        if log.check_failure().is_err() {
            return self.wake_all(); // nothing more will come
        }
        let end = log.visible_end();
        self.waiters.wake(end.offset);
        self.fetches.wake(end.position);
    }

    /// Whether nobody has to be told that something was appended. Asked after the high watermark has moved.
    #[inline]
    pub(crate) fn has_nobody_waiting(&self) -> bool {
        !self.has_untold.load(Ordering::Acquire) && self.is_idle()
    }

    /// Whether nobody waits for the high watermark to move. Asked after it has moved.
    #[inline]
    fn is_idle(&self) -> bool {
        Waiters::are_idle([&self.waiters, &self.fetches])
    }

    /// Goes on with other settings. What they promise of records that are there already, the background thread sees to.
    /// The caller wakes those who wait when it holds no lock any more.
    pub(super) fn alter(self: &Arc<Self>, config: &Arc<TopicConfig>) {
        let Ok(log) = &self.log else { return };
        log.alter(config);
        self.flush_later.store(false, Ordering::Release); // the next append asks for the new interval
        if config.get_durability() != Durability::Os && log.durable() < log.log_end() {
            self.request_flush(Flush::Now, Duration::ZERO);
        }
    }

    /// The topic was deleted: every call is refused from now on, and nothing is done any more in the directory. When it
    /// returns, what was under way there has ended. The caller has the flusher forget it, and wakes those who wait when it
    /// holds no lock any more.
    pub(super) fn delete(&self) {
        self.deleted.store(true, Ordering::Release);
        self.end_compaction();
        if let Ok(log) = &self.log {
            log.abandon(self.unknown(), self.clock.now());
        }
    }

    /// Ends one that is under way, also in the middle of a pause.
    fn end_compaction(&self) {
        if let Ok(log) = &self.log {
            log.forbid_cleaning();
            self.flusher.alarm.interrupt();
        }
    }

    /// The background thread panicked over this partition.
    pub(crate) fn fail(&self, reason: &str) {
        if let Ok(log) = &self.log {
            log.fail(Error::storage(reason));
        }
        self.wake_all();
    }

    /// Makes everything durable and lets no append follow. Reading goes on.
    pub(crate) fn close(&self) -> Result<()> {
        self.end_compaction();
        let outcome = match &self.log {
            Ok(log) if self.is_made() => log.close(),
            _ => Ok(()), // there is nothing
        };
        self.closed.store(true, Ordering::Release);
        self.wake_all();
        outcome
    }
}

/// Time until the background thread tries again what a full disk kept it from.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Time after which the background syncs, in mode `fsync`, what nobody waits for yet. Who sends many records and then waits syncs
/// them together: one sync takes hardly longer for a mebibyte than for a record.
const UNAWAITED: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::record::BatchBuilder;
    use crate::types::Compression;
    use crate::wait::Waiter;

    /// Batches whose compression panics, say.
    #[derive(Debug)]
    struct Panicking;

    impl OpenBatches for Panicking {
        fn write(&self) -> bool {
            panic!("the panic of this test");
        }

        fn tell(&self) {}
    }

    /// Two durable partitions with a record each that is not synced yet, and somebody who waits for it.
    fn two(broker: &Broker) -> Waiting {
        let add = |topic: &str| {
            broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
            let partition = broker.engine().topics.partition(&TopicPartition::new(topic, 0)).unwrap();
            let mut builder = BatchBuilder::new();
            builder.push(1000, None, Some(b"v"), std::iter::empty());
            let batch = builder.finish(Compression::None, None).unwrap();
            let end = partition.append(batch, Durability::Os, true).unwrap().end;
            let waiter = Arc::new(Waiter::default());
            partition.waiters().add(end, &waiter);
            (partition, waiter)
        };
        ["a", "b"].map(add).into()
    }

    type Waiting = Vec<(Arc<Partition>, Arc<Waiter>)>;

    fn flush_with_a_panic_in_the_first() -> (tempfile::TempDir, Broker, Waiting) {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path().join("data")).unwrap();
        let partitions = two(&broker);
        let panicking: Arc<dyn OpenBatches> = Arc::new(Panicking);
        partitions[0].0.queued.lock().push(Arc::downgrade(&panicking));
        let committer = &broker.engine().topics.flusher().committer;
        let targets: Vec<_> = partitions.iter().map(|(partition, _)| (Arc::clone(partition), 1)).collect();
        // What `Flusher::flush` does.
        let _ = committer.panics.catch("a sync", || committer.sync_to(&targets));
        (dir, broker, partitions)
    }

    #[test]
    fn a_panic_over_one_partition_harms_no_other() {
        let (_dir, _broker, partitions) = flush_with_a_panic_in_the_first();
        assert!(partitions[0].0.log().unwrap().check_failure().is_err());
        partitions[1].0.log().unwrap().check_failure().unwrap();
    }

    #[test]
    fn who_waits_for_a_partition_over_which_a_sync_panicked_is_told() {
        let (_dir, _broker, partitions) = flush_with_a_panic_in_the_first();
        let now = Some(partitions[0].0.clock.instant());
        for (partition, waiter) in &partitions {
            let is_failed = partition.log().unwrap().check_failure().is_err();
            assert!(!is_failed || waiter.wait_until(now), "{:?} failed and nobody was told", partition.name());
        }
    }

    /// A task that runs where it is woken, and waits for a record.
    struct Inline(Arc<Partition>);

    impl std::task::Wake for Inline {
        fn wake(self: Arc<Self>) {
            self.0.sync_to(2).unwrap();
        }
    }

    fn append(partition: &Arc<Partition>) {
        let mut builder = BatchBuilder::new();
        builder.push(1000, None, Some(b"v"), std::iter::empty());
        partition.append(builder.finish(Compression::None, None).unwrap(), Durability::Os, true).unwrap();
    }

    #[test]
    fn who_is_woken_by_the_thread_that_commits_may_wait_for_its_next_sync() {
        use crate::clock::SystemClock;
        use crate::sys::FaultyDisk;
        use std::thread;

        let (ended, has_ended) = std::sync::mpsc::channel();
        thread::spawn(move || {
            let dir = tempfile::tempdir().unwrap();
            let disk = FaultyDisk::default();
            let faults = disk.faults();
            let broker = Broker::open_on(&dir.path().join("data"), Arc::new(disk), Arc::new(SystemClock)).unwrap();
            broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            let partition = broker.engine().topics.partition(&TopicPartition::new("t", 0)).unwrap();
            let log = partition.log().unwrap();
            let until = |holds: &dyn Fn() -> bool| {
                while !holds() {
                    thread::yield_now();
                }
            };
            let sync_to = |target| {
                let partition = Arc::clone(&partition);
                thread::spawn(move || partition.sync_to(target).unwrap())
            };
            let first = log.try_turn().unwrap();
            append(&partition);
            let waiter = Arc::new(Waiter::default());
            assert!(!waiter.poll(&std::task::Waker::from(Arc::new(Inline(Arc::clone(&partition))))));
            partition.waiters().add(1, &waiter);
            let leader = sync_to(1);
            until(&|| log.has_forming_group());
            let begun = faults.syncs.load(Ordering::SeqCst);
            faults.hold_syncs();
            assert!(first.end(&Ok(()), || partition.flusher.committer.request(&partition)));
            until(&|| faults.syncs.load(Ordering::SeqCst) > begun);
            append(&partition);
            let next = sync_to(2);
            until(&|| log.has_forming_group());
            faults.release();
            leader.join().unwrap();
            next.join().unwrap();
            ended.send(()).unwrap();
        });
        has_ended.recv_timeout(Duration::from_secs(20)).expect("the thread that commits goes on");
    }
}
