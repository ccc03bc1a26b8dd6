//! Scheduling of compaction across all logs, with retries and statistics.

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

/// Maximum backoff before a failed compaction is retried.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// How long the ranking of logs by dirty ratio is reused. With many small logs, ranking them can take longer than
/// compacting one.
const LOOK_AFTER: Duration = Duration::from_secs(1);

/// The broker-wide state of compaction. Only one compaction runs at a time, because they share one memory budget.
#[derive(Debug)]
pub(crate) struct Compaction {
    memory: CleaningMemory,
    /// `log.cleaner.backoff.ms`, which is the base of the retry backoff.
    backoff: Duration,
    /// Held for the duration of a compaction.
    busy: Mutex<()>,
    state: Mutex<CompactionState>,
    /// Bytes that the current compaction has read and written. The compacting thread updates it, and only statistics
    /// read it.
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
    /// Bytes of the log that still need compaction.
    dirty_bytes: u64,
    tries: u32,
    next_try: Instant,
}

/// Statistics of compaction since the broker was opened, including the partitions where it fails.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompactionStats {
    /// Number of partition compactions that succeeded.
    pub runs: u64,
    /// Time since the last successful compaction ended, or `None` if there has been none.
    pub last_run: Option<Duration>,
    /// Bytes of record batches that were read.
    pub bytes_read: u64,
    /// Bytes of record batches that were written.
    pub bytes_written: u64,
    /// Bytes by which the logs shrank.
    pub bytes_removed: u64,
    /// Number of records removed: superseded records, expired tombstones, and records of aborted transactions.
    pub records_removed: u64,
    /// The partition that is being compacted, and the bytes read and written for it so far.
    pub current: Option<(TopicPartition, u64)>,
    /// Partitions whose last compaction failed. They keep growing until it succeeds. Each is retried with an increasing
    /// backoff of at most one hour.
    pub failed: Vec<FailedCompaction>,
}

/// A partition that could not be compacted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedCompaction {
    /// The partition whose compaction failed.
    pub partition: TopicPartition,
    /// The most recent error, including the file and position.
    pub reason: String,
    /// Bytes of record batches that still need compaction.
    pub uncleanable_bytes: u64,
    /// Number of consecutive failures.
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

    /// Compacts one partition and records the outcome. The caller must hold `running`.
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
        // An error caused by a concurrent deletion of the topic is not a failure.
        let cleaned = if partition.check_exists().is_err() { Ok(Cleaned::default()) } else { cleaned };
        // Take the larger value: the first may miss the most recently rolled segment, and a failed log no longer
        // reports the second.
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
                    "could not compact {partition}, which keeps growing until compaction succeeds; retrying in \
                     {} s: {error}",
                    wait.as_secs()
                );
                let failure = Failure { error: error.clone(), dirty_bytes, tries, next_try: now + wait };
                state.failed.insert(partition.clone(), failure);
            }
        }
    }

    /// Discards the recorded failures of a deleted topic.
    pub(in crate::topic) fn forget(&self, topic: &str) {
        self.state.lock().failed.retain(|partition, _| partition.topic() != topic);
    }

    /// Discards the recorded failures of all partitions except `partitions`, which are those that are still configured
    /// for compaction.
    fn keep_failures_of(&self, partitions: &[Arc<Partition>]) {
        let is_compacted = |name: &TopicPartition| partitions.iter().any(|partition| partition.name() == name);
        self.state.lock().failed.retain(|name, _| is_compacted(name));
    }

    /// Returns whether the partition's last compaction failed and its retry is not yet due.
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
    /// Compacts logs in order of decreasing dirty ratio, and stops starting new ones after [`LOOK_AFTER`]. Returns
    /// whether any log needed compaction. Returns false without waiting while [`compact_all`](Topics::compact_all) is
    /// compacting.
    ///
    /// The selection follows Kafka's `LogCleanerManager.grabFilthiestCompactedLog`.
    pub(crate) fn compact_next(&self, pace: &Pace<'_>) -> bool {
        let Some(_busy) = self.compaction.busy.try_lock() else { return false };
        let now = self.place.clock.instant();
        let compacted: Vec<_> = self.compacted().collect();
        self.compaction.keep_failures_of(&compacted);
        let candidates = compacted.into_iter().filter(|partition| !self.compaction.is_waiting(partition.name(), now));
        let needy = candidates.filter_map(|partition| {
            let cleanable = self.cleanable(&partition).ok()??; // `cleanable` records its own failures
            let ratio_min = partition.log().ok()?.config().get_min_cleanable_dirty_ratio();
            (cleanable.is_overdue || ratio_min < cleanable.dirty_ratio()).then_some((partition, cleanable))
        });
        let mut needy: Vec<_> = needy.collect();
        needy.sort_by(|(_, a), (_, b)| b.dirty_ratio().total_cmp(&a.dirty_ratio()));
        for (partition, _) in &needy {
            let _ = self.compact(partition, pace); // a failure is recorded and retried later
            if LOOK_AFTER < self.place.clock.instant().saturating_duration_since(now) || !pace(0) {
                break;
            }
        }
        !needy.is_empty()
    }

    /// Compacts every compacted log, regardless of its dirty ratio. Continues after a failure, and returns the totals
    /// with the first error.
    pub(crate) fn compact_all(&self) -> (Cleaned, Result<()>) {
        let (mut total, mut outcome) = (Cleaned::default(), Ok(()));
        for partition in self.compacted() {
            outcome = outcome.and(self.compact_to_end(&partition, &mut total));
        }
        self.flusher().alarm.note_sealed(); // wake the cleaner, which skipped any segments sealed during this call
        (total, outcome)
    }

    /// Compacts a partition up to its current cleanable end, in several passes if its keys do not fit into memory.
    fn compact_to_end(&self, partition: &Partition, total: &mut Cleaned) -> Result<()> {
        let Some(Cleanable { end, .. }) = self.cleanable(partition)? else { return Ok(()) };
        loop {
            let busy = self.compaction.busy.lock();
            *total += self.compact(partition, &|_| true)?;
            drop(busy);
            // Segments sealed in the meantime are left for the next call. Retention may also have removed the remaining
            // range.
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

    /// Returns the range of a partition that can be compacted. An error is recorded as a failed compaction.
    fn cleanable(&self, partition: &Partition) -> Result<Option<Cleanable>> {
        self.expiry_time(); // passes the current expiry time to the logs
        let clock = &self.place.clock;
        let Ok(log) = partition.log() else { return Ok(None) }; // the partition's own users get this error
        log.cleanable(clock.now()).inspect_err(|error| {
            self.compaction.note(partition.name(), 0, &Err(error.clone()), clock.instant());
        })
    }

    fn compact(&self, partition: &Partition, pace: &Pace<'_>) -> Result<Cleaned> {
        self.expiry_time();
        self.guarded(partition, || self.compaction.run(partition, &*self.place.clock, pace))
    }

    /// Returns the current compaction statistics.
    pub(crate) fn compaction_stats(&self) -> CompactionStats {
        self.compaction.stats(self.place.clock.instant())
    }
}
