//! Compaction of all logs: which one comes next, and what came of it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::error::{Error, Result};
use crate::log::{Cleanable, Cleaned, CleaningMemory, Pace};
use crate::sync::{Arc, AtomicU64, Mutex, Ordering};
use crate::topic::partition::Partition;
use crate::topic::topics::Topics;
use crate::types::TopicPartition;

/// Longest time until a log is tried again that could not be compacted.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// How long one look at all logs says which of them come next: they may be many, and take less time than a look.
const LOOK_AFTER: Duration = Duration::from_secs(1);

/// What is known of the compactions of a broker. One is under way at a time, since they share one piece of memory.
#[derive(Debug)]
pub(crate) struct Compaction {
    memory: CleaningMemory,
    /// `log.cleaner.backoff.ms`.
    backoff: Duration,
    /// Held for the length of a compaction.
    busy: Mutex<()>,
    state: Mutex<CompactionState>,
    /// Bytes that the present one has read and written. Raised by whoever compacts; for people who look at the numbers.
    bytes_done: AtomicU64,
}

#[derive(Debug, Default)]
struct CompactionState {
    runs: u64,
    total: Cleaned,
    last_run: Option<Instant>,
    current: Option<TopicPartition>,
    failed: BTreeMap<TopicPartition, Failure>,
}

#[derive(Debug)]
struct Failure {
    error: Error,
    /// Bytes that wait for it.
    dirty_bytes: u64,
    tries: u32,
    next_try: Instant,
}

/// What compaction has done since the broker was opened, and what keeps it from more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompactionStats {
    /// Compactions of a partition that have ended well.
    pub runs: u64,
    /// Time since the last one ended; `None` before the first.
    pub last_run: Option<Duration>,
    /// Bytes of record batches that were read.
    pub bytes_read: u64,
    /// Bytes of record batches that were written.
    pub bytes_written: u64,
    /// Bytes by which logs have become smaller.
    pub bytes_removed: u64,
    /// Records that are gone: superseded ones, tombstones that were due, and those of aborted transactions.
    pub records_removed: u64,
    /// The partition that is being compacted, and the bytes that were read and written for it by now.
    pub current: Option<(TopicPartition, u64)>,
    /// Partitions that could not be compacted, and grow until they can. Each is tried again, after a longer time after each
    /// failure, an hour at most.
    pub failed: Vec<FailedCompaction>,
}

/// A partition that could not be compacted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedCompaction {
    /// The partition.
    pub partition: TopicPartition,
    /// What went wrong the last time, with the file and the place in it.
    pub reason: String,
    /// Bytes of record batches that wait for compaction.
    pub uncleanable_bytes: u64,
    /// Failures in a row.
    pub tries: u32,
}

impl Compaction {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let memory = CleaningMemory {
            bytes: config.get_log_cleaner_dedupe_buffer_size(),
            load_factor: config.get_log_cleaner_io_buffer_load_factor(),
        };
        let (busy, state, bytes_done) = (Mutex::default(), Mutex::default(), AtomicU64::new(0));
        Compaction { memory, backoff: config.get_log_cleaner_backoff(), busy, state, bytes_done }
    }

    /// The caller holds `busy`.
    fn run(&self, partition: &Partition, clock: &dyn Clock, pace: &Pace<'_>) -> Result<Cleaned> {
        self.bytes_done.store(0, Ordering::Relaxed);
        self.state.lock().current = Some(partition.name().clone());
        let waiting = || {
            let cleanable = partition.log().ok()?.cleanable(clock.now()).ok()?;
            Some(cleanable?.dirty_bytes)
        };
        let before = waiting();
        let cleaned = partition.log().and_then(|log| {
            log.clean(self.memory, clock.now(), &|bytes| {
                self.bytes_done.fetch_add(bytes as u64, Ordering::Relaxed);
                pace(bytes)
            })
        });
        // A topic that is deleted meanwhile needs none.
        let cleaned = if partition.check_exists().is_err() { Ok(Cleaned::default()) } else { cleaned };
        // Before, what was rolled over last may not have counted; a log that has failed for good tells nothing afterwards.
        let dirty_bytes = if cleaned.is_err() { before.max(waiting()).unwrap_or(0) } else { 0 };
        self.note(partition.name(), dirty_bytes, &cleaned, clock.instant());
        cleaned
    }

    fn note(&self, partition: &TopicPartition, dirty_bytes: u64, outcome: &Result<Cleaned>, now: Instant) {
        let mut state = self.state.lock();
        state.current = None;
        match outcome {
            Ok(cleaned) => {
                state.failed.remove(partition);
                state.runs += 1;
                state.last_run = Some(now);
                state.total += *cleaned;
            }
            Err(error) => {
                let tries = state.failed.get(partition).map_or(1, |failure| failure.tries.saturating_add(1));
                let wait = self.backoff.saturating_mul(1 << tries.min(16)).min(RETRY_AFTER_MAX);
                tracing::error!(
                    "{partition} could not be compacted and grows by what is sent to it; it is tried again in {} s: {error}",
                    wait.as_secs()
                );
                let failure = Failure { error: error.clone(), dirty_bytes, tries, next_try: now + wait };
                state.failed.insert(partition.clone(), failure);
            }
        }
    }

    /// Forgets the failures of a topic that is deleted.
    pub(in crate::topic) fn forget(&self, topic: &str) {
        self.state.lock().failed.retain(|partition, _| partition.topic() != topic);
    }

    /// Forgets the failures of partitions that are not among those that are compacted now.
    fn keep_failures_of(&self, partitions: &[Arc<Partition>]) {
        let is_compacted = |name: &TopicPartition| partitions.iter().any(|partition| partition.name() == name);
        self.state.lock().failed.retain(|name, _| is_compacted(name));
    }

    /// Whether a log has failed and is not to be tried yet.
    fn is_waiting(&self, partition: &TopicPartition, now: Instant) -> bool {
        self.state.lock().failed.get(partition).is_some_and(|failure| now < failure.next_try)
    }

    pub(crate) fn stats(&self, now: Instant) -> CompactionStats {
        let state = self.state.lock();
        let failed = state.failed.iter().map(|(partition, failure)| FailedCompaction {
            partition: partition.clone(),
            reason: failure.error.to_string(),
            uncleanable_bytes: failure.dirty_bytes,
            tries: failure.tries,
        });
        CompactionStats {
            runs: state.runs,
            last_run: state.last_run.map(|last| now.saturating_duration_since(last)),
            bytes_read: state.total.bytes_read,
            bytes_written: state.total.bytes_written,
            bytes_removed: state.total.bytes_removed,
            records_removed: state.total.records_removed,
            current: state.current.clone().map(|partition| (partition, self.bytes_done.load(Ordering::Relaxed))),
            failed: failed.collect(),
        }
    }
}

impl Topics {
    /// Compacts the log that needs it most, and the next ones as long as that takes no time. Returns whether there was one.
    /// Waits for nobody who compacts by [call](Topics::compact_all).
    ///
    /// Rule: Kafka's `LogCleanerManager.grabFilthiestCompactedLog`.
    pub(crate) fn compact_next(&self, pace: &Pace<'_>) -> bool {
        let Some(_busy) = self.compaction.busy.try_lock() else { return false };
        let now = self.place.clock.instant();
        let compacted: Vec<_> = self.compacted().collect();
        self.compaction.keep_failures_of(&compacted);
        let candidates = compacted.into_iter().filter(|partition| !self.compaction.is_waiting(partition.name(), now));
        let needy = candidates.filter_map(|partition| {
            let cleanable = self.cleanable(&partition).ok()??; // a failure is noted
            let ratio_min = partition.log().ok()?.config().get_min_cleanable_dirty_ratio();
            (cleanable.is_overdue || ratio_min < cleanable.dirty_ratio()).then_some((partition, cleanable))
        });
        let mut needy: Vec<_> = needy.collect();
        needy.sort_by(|(_, a), (_, b)| b.dirty_ratio().total_cmp(&a.dirty_ratio()));
        for (partition, _) in &needy {
            let _ = self.compact(partition, pace); // noted, and tried again
            if LOOK_AFTER < self.place.clock.instant().saturating_duration_since(now) || !pace(0) {
                break;
            }
        }
        !needy.is_empty()
    }

    /// Compacts all that may be compacted now, however little that is. A partition that fails does not keep the others from
    /// it; the first error is returned.
    pub(crate) fn compact_all(&self) -> (Cleaned, Result<()>) {
        let (mut total, mut outcome) = (Cleaned::default(), Ok(()));
        for partition in self.compacted() {
            outcome = outcome.and(self.compact_to_end(&partition, &mut total));
        }
        self.flusher().alarm.note_sealed(); // the background has left alone what came meanwhile
        (total, outcome)
    }

    /// Compacts up to where that is possible now, in as many goes as the memory for keys asks for.
    fn compact_to_end(&self, partition: &Partition, total: &mut Cleaned) -> Result<()> {
        let Some(Cleanable { end, .. }) = self.cleanable(partition)? else { return Ok(()) };
        loop {
            let busy = self.compaction.busy.lock();
            *total += self.compact(partition, &|_| true)?;
            drop(busy);
            // What is finished meanwhile is for the next call, and retention can take the rest.
            let left = self.cleanable(partition)?.filter(|next| next.first_dirty < end.min(next.end));
            if left.is_none() {
                return Ok(());
            }
        }
    }

    fn compacted(&self) -> impl Iterator<Item = Arc<Partition>> + use<> {
        let topics = self.all().into_iter().filter(|topic| topic.config().get_cleanup_policy().compacts());
        topics.flat_map(|topic| topic.partitions().to_vec()).filter(|partition| partition.is_made())
    }

    /// What may be compacted of a partition. Why that cannot be found out is noted like a compaction that failed.
    fn cleanable(&self, partition: &Partition) -> Result<Option<Cleanable>> {
        self.expiry_time(); // publishes it to the logs
        let clock = &self.place.clock;
        let Ok(log) = partition.log() else { return Ok(None) }; // whoever uses it is told
        log.cleanable(clock.now()).inspect_err(|error| {
            self.compaction.note(partition.name(), 0, &Err(error.clone()), clock.instant());
        })
    }

    fn compact(&self, partition: &Partition, pace: &Pace<'_>) -> Result<Cleaned> {
        self.expiry_time();
        self.guarded(partition, || self.compaction.run(partition, &*self.place.clock, pace))
    }

    /// What compaction has done.
    pub(crate) fn compaction_stats(&self) -> CompactionStats {
        self.compaction.stats(self.place.clock.instant())
    }
}
