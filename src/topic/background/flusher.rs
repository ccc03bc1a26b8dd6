//! The queue of partitions that need a background flush, ordered by deadline.

use std::time::{Duration, Instant};

use super::cleaner_signal::CleanerSignal;
use super::reclaimer::SpaceReclaimer;
use super::seal_thread::{SealTask, SealThread};
use super::sync_thread::SyncThread;
use crate::clock::Clock;
use crate::collections::HashMap;
use crate::log::{JournalContext, SharedJournal};
use crate::sync::{Arc, AtomicBool, Condvar, Mutex, Ordering};
use crate::topic::partition::Partition;
use crate::types::Offset;
use crate::wait::DueQueue;

/// After a prompt sync, the next one waits for as long as that one took, but for at most this time.
const PAUSE_MAX: Duration = Duration::from_micros(100);

/// Prompt syncs start at most this often for each partition that they write, which is several times the fixed cost of a batch.
const PERIOD_PER_PARTITION: Duration = Duration::from_micros(10);

/// Bounds that period, so that the next sync takes the batches before the linger timer does.
const PERIOD_MAX: Duration = Duration::from_millis(3);

/// The work queue of the flush thread. Partitions add themselves, and the thread takes them when they are due.
#[derive(Debug)]
pub(crate) struct Flusher {
    state: Mutex<FlusherState>,
    changed: Condvar,
    /// Whether the flush thread runs in real time. It is set before the broker has any client.
    has_prompt_syncs: AtomicBool,
    pub(crate) sync_thread: SyncThread,
    pub(crate) seal_thread: SealThread,
    /// Makes several partitions durable with one fsync.
    pub(crate) journal: SharedJournal<Partition>,
    /// Wakes the cleaner thread when a flush seals a segment of a compacted log, or when `reclaimer` has work.
    pub(crate) cleaner_signal: CleanerSignal,
    pub(in crate::topic) reclaimer: SpaceReclaimer,
}

#[derive(Debug, Default)]
struct FlusherState {
    requests_by_deadline: DueQueue<FlushRequest>,
    /// The deadline that [`Flusher::request_within`] has chosen last.
    shared_deadline: Option<Instant>,
    /// The partitions that have requested a prompt sync. They are all synced together.
    prompt_syncs: Vec<Arc<Partition>>,
    /// The time before which a prompt sync starts only together with another flush.
    pause_end: Option<Instant>,
    /// The number of flushes that the thread has started. Each syncs its partitions together.
    flush_count: u64,
    /// Whether the thread is waiting for requests.
    is_idle: bool,
    stopped: bool,
}

impl FlusherState {
    fn next_due_time(&self) -> Option<Instant> {
        let prompt = self.pause_end.filter(|_| !self.prompt_syncs.is_empty());
        self.requests_by_deadline.next_due_time().into_iter().chain(prompt).min()
    }
}

/// A queued request to flush one partition.
#[derive(Debug)]
pub(crate) struct FlushRequest {
    pub(in crate::topic) partition: Arc<Partition>,
    pub(in crate::topic) urgency: FlushUrgency,
}

/// When a flush request is due. A partition has at most one pending request of each kind. The
/// exception is a change of the topic's settings, after which a second delayed request can be queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::topic) enum FlushUrgency {
    /// Flush as soon as possible.
    Now,
    /// Write the producers' open batches and flush, as soon as the previous flush and its pause have ended.
    Prompt,
    /// Flush after a delay, such as the flush interval.
    Later,
}

/// When a requested prompt sync will start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromptSync {
    /// The flush thread is idle, so at most its pause comes first.
    Starting,
    /// A sync of unknown duration comes first, or the partition expects a waiter. A batch that has a deadline needs a timer.
    MayBeLate,
}

impl Flusher {
    /// Creates the queue for a broker that may have up to `max_open_files` files open.
    pub(crate) fn new(max_open_files: usize, journal: JournalContext) -> Self {
        Flusher {
            state: Mutex::default(),
            changed: Condvar::new(),
            has_prompt_syncs: AtomicBool::new(false),
            journal: SharedJournal::new(journal),
            sync_thread: SyncThread::new(max_open_files),
            seal_thread: SealThread::default(),
            cleaner_signal: CleanerSignal::default(),
            reclaimer: SpaceReclaimer::default(),
        }
    }

    /// Schedules a flush of `partition` at `deadline`. The partition is responsible for avoiding duplicate requests.
    pub(in crate::topic) fn request(&self, partition: &Arc<Partition>, flush: FlushUrgency, deadline: Instant) {
        self.request_all([partition], flush, deadline);
    }

    /// Schedules a delayed flush of `partition` for between half of `delay` and `delay` after `now`. Requests that are close in
    /// time get the same deadline, so that they share one wake-up of the thread and one sync of the journal.
    pub(in crate::topic) fn request_within(&self, partition: &Arc<Partition>, now: Instant, delay: Duration) {
        let mut state = self.state.lock();
        state.shared_deadline.take_if(|deadline| *deadline < now + delay / 2);
        let deadline = *state.shared_deadline.get_or_insert(now + delay);
        drop(state);
        self.request(partition, FlushUrgency::Later, deadline.min(now + delay));
    }

    /// Like [`request`](Flusher::request), for several partitions that become due together.
    pub(in crate::topic) fn request_all<'a>(
        &self,
        partitions: impl IntoIterator<Item = &'a Arc<Partition>>,
        flush: FlushUrgency,
        deadline: Instant,
    ) {
        let mut state = self.state.lock();
        if state.stopped {
            return; // the thread has stopped, so the entry would never be removed
        }
        let mut is_earliest = false;
        for partition in partitions {
            let request = FlushRequest { partition: Arc::clone(partition), urgency: flush };
            is_earliest |= state.requests_by_deadline.add(deadline, request);
        }
        drop(state);
        if is_earliest {
            self.changed.notify_one();
        }
    }

    pub(crate) fn enable_prompt_syncs(&self) {
        self.has_prompt_syncs.store(true, Ordering::Relaxed);
    }

    /// Returns whether partitions may request prompt syncs. Otherwise the owner of a simulated clock decides when records leave.
    pub(crate) fn has_prompt_syncs(&self) -> bool {
        self.has_prompt_syncs.load(Ordering::Relaxed)
    }

    /// Adds `partition` to the next prompt sync. The partition is responsible for avoiding duplicate requests.
    pub(in crate::topic) fn request_prompt_sync(&self, partition: &Arc<Partition>) -> PromptSync {
        let mut state = self.state.lock();
        if state.stopped {
            return PromptSync::MayBeLate;
        }
        state.prompt_syncs.push(Arc::clone(partition));
        let (is_first, is_idle) = (state.prompt_syncs.len() == 1, state.is_idle);
        drop(state);
        if is_first {
            self.changed.notify_one();
        }
        if is_idle { PromptSync::Starting } else { PromptSync::MayBeLate }
    }

    /// Drops the delayed requests of deleted partitions, so that the queue does not keep them alive. Immediate requests
    /// stay, because a sync that is still running relies on them to wake the partition's waiters.
    pub(in crate::topic) fn drop_requests_of_deleted_partitions(&self) {
        self.state.lock().requests_by_deadline.retain(|due| due.urgency == FlushUrgency::Now || due.partition.exists());
    }

    /// Blocks until requests are due, and returns them. Returns `None` after [`stop`](Flusher::stop).
    pub(crate) fn wait_for_due_requests(&self, now: impl Fn() -> Instant) -> Option<Vec<FlushRequest>> {
        let mut state = self.state.lock();
        while !state.stopped {
            let now = now();
            let mut due: Vec<_> = std::iter::from_fn(|| state.requests_by_deadline.pop_if_due(now)).collect();
            if !due.is_empty() || state.pause_end.is_none_or(|end| end <= now) {
                let prompt = |partition| FlushRequest { partition, urgency: FlushUrgency::Prompt };
                due.extend(state.prompt_syncs.drain(..).map(prompt));
            }
            if !due.is_empty() {
                state.flush_count += 1;
                state.is_idle = false;
                return Some(due);
            }
            state.is_idle = true;
            match state.next_due_time() {
                Some(deadline) => {
                    self.changed.wait_until(&mut state, deadline);
                }
                None => self.changed.wait(&mut state),
            }
        }
        None
    }

    /// Returns the number of flushes that the flush thread has started.
    #[cfg(feature = "simulation")]
    pub(crate) fn flush_count(&self) -> u64 {
        self.state.lock().flush_count
    }

    /// Takes all requests, regardless of their deadlines.
    #[cfg(feature = "simulation")]
    pub(crate) fn take_all(&self) -> Vec<FlushRequest> {
        let mut due: Vec<_> = self.state.lock().requests_by_deadline.take_all().collect();
        due.sort_by(|a, b| a.partition.name().cmp(b.partition.name()));
        due
    }

    /// Writes the batches that wait for a prompt sync, and syncs the partitions in `due` together. Then calls `end_flush` on each, which has rolled segments sealed and
    /// wakes waiters.
    pub(crate) fn flush(&self, due: &[FlushRequest], clock: &dyn Clock) {
        let prompt = || due.iter().filter(|due| due.urgency == FlushUrgency::Prompt).map(|due| &due.partition);
        let started = prompt().next().map(|_| clock.instant());
        for partition in prompt() {
            if self
                .sync_thread
                .panics
                .catch("the writing of queued batches", || partition.write_for_prompt_sync())
                .is_none()
            {
                partition.fail("a background write panicked, so the partition rejects appends; reopen the broker");
            }
        }
        let begin = |due: &FlushRequest| Some((Arc::clone(&due.partition), due.partition.begin_flush(due.urgency)?));
        let mut targets: Vec<_> = due.iter().filter_map(begin).collect();
        if (1..due.len()).contains(&prompt().count()) {
            targets = merge_duplicates(targets);
        }
        let synced = self.sync_thread.panics.catch("a sync", || self.sync_thread.sync_to(&targets));
        if let Some(started) = started {
            let end = pause_end(started, clock.instant(), prompt().count());
            self.state.lock().pause_end = Some(end);
        }
        // If `sync_to` panicked, the logs that it was syncing are already marked as failed. Still call `end_flush` for
        // every partition, because it checks whether its own log has failed.
        let synced = synced.unwrap_or_else(|| targets.iter().map(|(partition, _)| partition.log().map(drop)).collect());
        for ((partition, _), synced) in targets.iter().zip(synced) {
            if self.sync_thread.panics.catch("the completion of a flush", || partition.end_flush(synced)).is_none() {
                partition.fail("the background sync panicked, so the partition rejects appends; reopen the broker");
            }
        }
    }

    /// Seals rolled segments until [`stop`](Flusher::stop) is called.
    pub(crate) fn run_seal_thread(&self) {
        while let Some((partition, task)) = self.seal_thread.wait_for_request() {
            let run = || match task {
                SealTask::SealRolledSegments => partition.seal_rolled_segments(),
                SealTask::Checkpoint => partition.checkpoint_if_due(),
            };
            if self.sync_thread.panics.catch("the sealing of a segment", run).is_none() {
                partition.fail("sealing a segment panicked, so the partition rejects appends; reopen the broker");
            }
        }
    }

    /// Does the journal's background work: growing it, syncing the segments that it covers, and removing it when idle.
    pub(crate) fn maintain_journal(&self) {
        self.sync_thread.panics.catch("journal maintenance", || {
            for partition in self.journal.maintain() {
                partition.checkpoint_if_due(); // keeps the recovery after a crash in proportion to the journal
            }
        });
    }

    /// Discards all requests, makes [`wait_for_due_requests`](Flusher::wait_for_due_requests) return `None`, and stops the threads
    /// for syncs, for sealing and for the journal.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopped = true;
        state.requests_by_deadline = DueQueue::default();
        state.prompt_syncs.clear();
        drop(state);
        self.changed.notify_all();
        self.sync_thread.stop();
        self.seal_thread.stop();
        self.journal.stop();
    }
}

/// Keeps the highest target of each partition. The journal would take one partition that is listed twice for two.
fn merge_duplicates(targets: Vec<(Arc<Partition>, Offset)>) -> Vec<(Arc<Partition>, Offset)> {
    let (mut merged, mut indexes) = (Vec::new(), HashMap::<usize, usize>::default());
    for (partition, end) in targets {
        let index = *indexes.entry(Arc::as_ptr(&partition).addr()).or_insert(merged.len());
        match merged.get_mut(index) {
            Some((_, merged_end)) => *merged_end = end.max(*merged_end),
            None => merged.push((partition, end)),
        }
    }
    merged
}

/// Returns when the pause after a prompt sync of `partition_count` partitions ends.
///
/// Without it, a fast device would get many tiny batches, whose fixed costs take a whole processor and multiply the written bytes.
fn pause_end(started: Instant, ended: Instant, partition_count: usize) -> Instant {
    let period = PERIOD_PER_PARTITION.saturating_mul(partition_count.try_into().unwrap_or(u32::MAX)).min(PERIOD_MAX);
    (started + period).max(ended + ended.saturating_duration_since(started).min(PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;

    #[test]
    fn pause_is_short_unless_many_partitions_were_written_quickly() {
        let started = SystemClock.instant();
        let pause_micros = |sync_micros, partition_count| {
            let ended = started + Duration::from_micros(sync_micros);
            (pause_end(started, ended, partition_count) - ended).as_micros()
        };
        assert_eq!([pause_micros(30, 1), pause_micros(300, 1), pause_micros(10_000, 1000)], [30, 100, 100]);
        assert_eq!([pause_micros(500, 256), pause_micros(1000, 100_000)], [2060, 2000]);
    }
}
