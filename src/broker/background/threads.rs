//! The background threads, and nowhere else.
//!
//! - `thalweg-flush` makes appends durable that nobody waits for, and seals segments that were rolled over.
//! - `thalweg-commit` syncs for those who wait, while they are so many that sync follows sync.
//! - `thalweg-timer` ends fetches that have waited long enough, and gives up batches that a disk keeps waiting.
//! - `thalweg-linger` writes batches that have lingered long enough.
//! - `thalweg-settle` has the device get what a killed process had left in the system's cache, and ends.
//! - `thalweg-unmap` takes down large maps that nobody uses any more.
//! - `thalweg-metrics` publishes numbers, where somebody wants them.
//! - `thalweg-clean` looks whether the data directory is still in its place, removes what the topics' settings let go,
//!   compacts, keeps checkpoints from getting old, and has partitions forget producers that are idle, and groups what they have
//!   committed long ago.
//!
//! A panic on one of them harms what it was working on and not the thread: a partition takes no more appends, a batch
//! that lingers stays open until the next look or until somebody waits for it.

use std::cell::{Cell, RefCell};
use std::io;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::throttle::Throttle;
use crate::broker::monitoring::publisher::Publisher;
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::group::Coordinator;
use crate::log::Urgency;
use crate::share::ShareGroups;
use crate::sync::Arc;
use crate::sys::{Disk, OpenFiles};
use crate::topic::{Alarm, Flusher, Pause, Topics};
use crate::types::Timestamp;
use crate::wait::{Panics, Timer};

/// Who does the work of the background.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Background {
    /// Threads, as it becomes due.
    Threads,
    /// Nobody but a caller, at moments of its choice: see [`manual`](super::manual).
    #[cfg(feature = "simulation")]
    ByHand,
}

/// The running threads, if there are any.
#[derive(Debug)]
pub(in crate::broker) struct Threads {
    background: Background,
    flusher: Arc<Flusher>,
    timers: [Arc<Timer>; 2],
    open_files: Arc<OpenFiles>,
    /// Wakes the thread that publishes for its end.
    publishing: Arc<Alarm>,
    handles: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(in crate::broker) fn start(
        background: Background,
        (flusher, timers): (Arc<Flusher>, [Arc<Timer>; 2]),
        clock: Arc<dyn Clock>,
        (disk, open_files): (Arc<dyn Disk>, Arc<OpenFiles>),
    ) -> io::Result<Self> {
        let publishing = Arc::default();
        let mut threads = Threads { background, flusher, timers, open_files, publishing, handles: Vec::new() };
        let (flusher, flush_clock) = (Arc::clone(&threads.flusher), Arc::clone(&clock));
        threads.spawn("thalweg-flush", move || flush(&flusher, &*flush_clock))?;
        let flusher = Arc::clone(&threads.flusher);
        if background == Background::Threads {
            flusher.committer.start();
        }
        threads.spawn("thalweg-commit", move || flusher.committer.run(&*disk))?;
        for (name, timer) in ["thalweg-timer", "thalweg-linger"].into_iter().zip(threads.timers.clone()) {
            let clock = Arc::clone(&clock);
            if background == Background::Threads {
                timer.start();
            }
            threads.spawn(name, move || timer.run(&*clock))?;
        }
        let open_files = Arc::clone(&threads.open_files);
        if background == Background::Threads {
            open_files.garbage.start();
        }
        threads.spawn("thalweg-unmap", move || open_files.garbage.collect())?;
        Ok(threads)
    }

    /// Starts the thread that removes what may go from topics and groups.
    pub(in crate::broker) fn clean(
        &mut self,
        (topics, coordinator, shares): (Arc<Topics>, Arc<Coordinator>, Arc<ShareGroups>),
        clock: Arc<dyn Clock>,
        schedule: Schedule,
    ) -> io::Result<()> {
        let schedule = RefCell::new(schedule);
        let looks = Looks { topics, coordinator, shares, clock, schedule, clock_jumped_at: Cell::new(None) };
        self.spawn("thalweg-clean", move || looks.run())
    }

    /// Starts the thread that sees to what a killed process had written, if there is any of it.
    pub(in crate::broker) fn settle(&mut self, topics: &Arc<Topics>) -> io::Result<()> {
        let partitions = topics.with_inherited();
        if partitions.is_empty() {
            return Ok(());
        }
        let topics = Arc::clone(topics);
        self.spawn("thalweg-settle", move || partitions.iter().for_each(|partition| topics.settle_inherited(partition)))
    }

    /// Starts the thread that publishes the broker's numbers.
    pub(in crate::broker) fn publish(&mut self, publisher: Publisher, interval: Duration) -> io::Result<()> {
        let alarm = Arc::clone(&self.publishing);
        self.spawn("thalweg-metrics", move || {
            let engine = &publisher.engine;
            let panics = &engine.topics.flusher().committer.panics;
            loop {
                panics.catch("the publishing of metrics", || publisher.publish());
                if !alarm.sleep_until(engine.clock.instant().checked_add(interval)) {
                    break;
                }
            }
            publisher.end();
        })
    }

    fn spawn(&mut self, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        if self.background == Background::Threads {
            self.handles.push(thread::Builder::new().name(name.to_owned()).spawn(run)?);
        }
        Ok(())
    }
}

impl Drop for Threads {
    /// Stops the threads and waits for what they are doing.
    fn drop(&mut self) {
        self.flusher.stop();
        self.timers.iter().for_each(|timer| timer.stop());
        self.flusher.alarm.stop();
        self.publishing.stop();
        self.open_files.garbage.stop();
        for handle in self.handles.drain(..) {
            // One of them may be running this: a waker of the application can hold the last handle of the broker.
            if handle.thread().id() != thread::current().id() {
                let _ = handle.join(); // their loops catch panics
            }
        }
    }
}

fn flush(flusher: &Flusher, clock: &dyn Clock) {
    while let Some(due) = flusher.next(|| clock.instant()) {
        flusher.flush(&due);
    }
}

/// The looks that are taken at topics and groups every now and then.
struct Looks {
    topics: Arc<Topics>,
    coordinator: Arc<Coordinator>,
    shares: Arc<ShareGroups>,
    clock: Arc<dyn Clock>,
    schedule: RefCell<Schedule>,
    /// As it was at the last look.
    clock_jumped_at: Cell<Option<Timestamp>>,
}

impl Looks {
    fn run(&self) {
        let alarm = &self.topics.flusher().alarm;
        while alarm.sleep_until(self.schedule.borrow().next()) {
            let has_sealed = alarm.take_sealed();
            let due = self.schedule.borrow_mut().take_due(self.clock.instant(), has_sealed);
            self.take(due);
            if due.compaction {
                self.panics().catch("the look at what is to be compacted", || self.compact());
            }
        }
    }

    /// Compacts as long as a log needs it. That can take hours, which the other looks do not wait.
    fn compact(&self) {
        let throttle = self.schedule.borrow().throttle();
        let goes_on = |bytes| {
            let mut now = self.clock.instant();
            let end = now + throttle.pause_after(bytes, now);
            loop {
                let next = self.schedule.borrow().next().map_or(end, |next| next.min(end));
                let pause = self.topics.flusher().alarm.pause_until((now < end).then_some(next));
                if pause == Pause::Stopped {
                    return false;
                }
                now = self.clock.instant();
                let due = self.schedule.borrow_mut().take_due(now, false);
                self.take(due);
                if pause == Pause::Interrupted || end <= now {
                    return true;
                }
            }
        };
        while goes_on(0) && self.topics.compact_next(&goes_on) {}
    }

    /// Takes the looks that are due, but for that at what is to be compacted. An error or a panic leaves everything as it is;
    /// the next look tries again.
    fn take(&self, due: Due) {
        if due.directory {
            self.topics.look_after_directory();
            // Busy queues write many times as much as counts, all of which the next open would read.
            self.panics().catch("the look at the state of share groups", || self.shares.prune());
            // For writers that retry without reclaiming: batches in a producer, the server and the schedule.
            if self.topics.usage().take_rejected() || self.topics.reserve().is_disk_full() {
                self.panics().catch("the reclaiming of space", || _ = self.shares.free_finished(Urgency::Full));
            }
        }
        if due.checkpoint {
            self.panics().catch("the look at checkpoints", || self.topics.tick());
        }
        if due.retention {
            self.panics().catch("the look at what may go", || {
                let _ = self.shares.free_finished(Urgency::Routine);
                let _ = self.topics.enforce_retention();
                self.coordinator.note_deletions();
            });
        }
        if due.expiry {
            let idle_max = self.schedule.borrow().idle_max;
            self.panics().catch("the look at idle producers", || self.topics.expire_producers(idle_max));
        }
        // At once after a jump of the clock: what was committed before it has to be known as such if the process ends.
        if due.offsets || (due.directory && self.has_clock_jumped()) {
            let retention = self.schedule.borrow().offsets_retention;
            self.panics().catch("the look at committed offsets", || self.coordinator.expire(retention));
        }
    }

    /// Whether the wall clock was set since the last look at it.
    fn has_clock_jumped(&self) -> bool {
        let jumped_at = self.topics.clock_jumped_at();
        self.clock_jumped_at.replace(jumped_at) != jumped_at && jumped_at.is_some()
    }

    fn panics(&self) -> &Panics {
        &self.topics.flusher().committer.panics
    }
}

/// Time between two looks at idle producers, as in Kafka.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Time between two looks at whether the data directory is still in its place: how long another one can have that place before
/// appends that nobody syncs are refused.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(1);

/// When the next looks are due: at how much a crash would leave to be read, at what may go, at producers that are idle, and
/// at what groups have committed. Each has its own interval.
#[derive(Debug)]
pub(in crate::broker) struct Schedule {
    directory: Every,
    checkpoint: Every,
    retention: Every,
    expiry: Every,
    offsets: Every,
    compaction: Every,
    /// Whether it is due as well as soon as there is more to compact.
    compacts_by_itself: bool,
    /// Bytes a second that it may read and write.
    bytes_per_second: Option<u64>,
    /// How long an idle producer is remembered.
    idle_max: Duration,
    /// How long committed offsets are kept that nobody uses.
    offsets_retention: Duration,
}

/// Which looks are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Due {
    directory: bool,
    checkpoint: bool,
    retention: bool,
    expiry: bool,
    offsets: bool,
    compaction: bool,
}

/// Something that is done every now and then.
#[derive(Debug)]
struct Every {
    interval: Duration,
    /// `None`: after the end of time.
    next: Option<Instant>,
}

impl Schedule {
    /// The first looks are due one interval after `now`.
    pub(in crate::broker) fn new(config: &BrokerConfig, now: Instant) -> Self {
        let every = |interval| Every { interval, next: now.checked_add(interval) };
        Schedule {
            directory: every(DIRECTORY_INTERVAL),
            checkpoint: every(config.get_checkpoint_interval()),
            retention: every(config.get_retention_check_interval()),
            expiry: every(EXPIRY_INTERVAL),
            offsets: every(config.get_offsets_retention_check_interval()),
            compaction: every(config.get_log_cleaner_backoff()),
            compacts_by_itself: config.compacts_by_itself(),
            bytes_per_second: config.get_log_cleaner_io_max_bytes_per_second(),
            idle_max: config.get_producer_id_expiration(),
            offsets_retention: config.get_offsets_retention(),
        }
    }

    /// Which of them are due at `now`. One is due again one interval after that, however late it was. Compaction also is when
    /// a log `has_sealed` a segment, unless it is switched off.
    fn take_due(&mut self, now: Instant, has_sealed: bool) -> Due {
        Due {
            directory: self.directory.take_due(now),
            checkpoint: self.checkpoint.take_due(now),
            retention: self.retention.take_due(now),
            expiry: self.expiry.take_due(now),
            offsets: self.offsets.take_due(now),
            compaction: self.compaction.take_due(now) || (has_sealed && self.compacts_by_itself),
        }
    }

    /// What keeps compaction within its limit.
    fn throttle(&self) -> Throttle {
        Throttle::new(self.bytes_per_second)
    }

    /// When something is due next.
    fn next(&self) -> Option<Instant> {
        let all = [&self.directory, &self.checkpoint, &self.retention, &self.expiry, &self.offsets, &self.compaction];
        all.into_iter().filter_map(|every| every.next).min()
    }
}

impl Every {
    fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.next.is_some_and(|next| next <= now);
        if is_due {
            self.next = now.checked_add(self.interval);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_look_has_its_own_interval() {
        #[expect(clippy::disallowed_methods, reason = "any instant will do")]
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let config = BrokerConfig::new()
            .log_flush_offset_checkpoint_interval(3 * second)
            .log_retention_check_interval(2 * second)
            .offsets_retention_check_interval(4 * second);
        let mut schedule = Schedule::new(&config, start);
        let mut due = Vec::new();
        for tick in 0..=8 {
            due.push(schedule.take_due(start + tick * second, false));
            assert!(schedule.next().is_some_and(|next| start + tick * second < next));
        }
        let times = |is_due: fn(&Due) -> bool| due.iter().map(|due| u8::from(is_due(due))).collect::<Vec<_>>();
        assert_eq!(times(|due| due.checkpoint), [0, 0, 0, 1, 0, 0, 1, 0, 0]);
        assert_eq!(times(|due| due.retention), [0, 0, 1, 0, 1, 0, 1, 0, 1]);
        assert_eq!(times(|due| due.expiry), [0; 9]);
        assert_eq!(times(|due| due.offsets), [0, 0, 0, 0, 1, 0, 0, 0, 1]);
        let late = schedule.take_due(start + 1000 * second, false);
        let all =
            Due { directory: true, checkpoint: true, retention: true, expiry: true, offsets: true, compaction: true };
        assert_eq!(late, all, "once, however late");
        assert_eq!(schedule.take_due(start + 1000 * second, false), Due::default());
        let sealed = schedule.take_due(start + 1000 * second, true);
        assert_eq!(sealed, Due { compaction: true, ..Due::default() });
    }

    #[test]
    fn what_is_due_after_the_end_of_time_never_is() {
        #[expect(clippy::disallowed_methods, reason = "any instant will do")]
        let start = Instant::now();
        let config = BrokerConfig::new()
            .log_flush_offset_checkpoint_interval(Duration::MAX)
            .log_retention_check_interval(Duration::MAX)
            .offsets_retention_check_interval(Duration::MAX)
            .log_cleaner_backoff(Duration::MAX);
        let mut schedule = Schedule::new(&config, start);
        let due = schedule.take_due(start + Duration::from_secs(24 * 3600), false);
        assert_eq!(due, Due { directory: true, expiry: true, ..Due::default() });
        assert_eq!(
            schedule.take_due(start + Duration::from_secs(24 * 3600), true),
            Due::default(),
            "compaction is switched off"
        );
    }
}
