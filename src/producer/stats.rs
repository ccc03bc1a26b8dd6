//! Producer statistics.

use std::fmt;
use std::time::{Duration, Instant};

use super::local::batch::{BatchResult, SentBatch};
use super::transactions::TxnOperation;
use crate::sync::{Arc, AtomicU64, Mutex, Ordering};

/// A producer's counters. They are updated per batch, not per record, by the thread that writes it. They guard no other
/// data, so reading a stale value is equivalent to having read earlier.
#[derive(Debug, Default)]
pub(super) struct ProducerCounters {
    records: AtomicU64,
    errors: AtomicU64,
    batches: AtomicU64,
    retries: AtomicU64,
    splits: AtomicU64,
    uncompressed_bytes: AtomicU64,
    batch_bytes: AtomicU64,
    queued_ns: AtomicU64,
    append_ns: AtomicU64,
    memory_wait_ns: AtomicU64,
    flush_ns: AtomicU64,
    txn_init_ns: AtomicU64,
    txn_begin_ns: AtomicU64,
    txn_send_offsets_ns: AtomicU64,
    txn_commit_ns: AtomicU64,
    txn_abort_ns: AtomicU64,
    /// For each active partition, the counts of records that were appended without batching. The mutex is held while
    /// these counts are summed, and while a closed partition's counts are moved into the producer's totals. So the
    /// reported totals never appear to decrease.
    direct_append_counts: Mutex<Vec<Arc<DirectAppendCounts>>>,
}

/// Counts the directly appended records of one partition. Only one thread updates it at a time, so it needs no atomic
/// read-modify-write.
#[derive(Debug, Default)]
pub(super) struct DirectAppendCounts {
    records: AtomicU64,
    bytes: AtomicU64,
}

impl DirectAppendCounts {
    /// Counts a record that was appended as a batch of `len` bytes. The caller must hold the partition's writer lock.
    pub(super) fn record(&self, len: usize) {
        self.records.store(self.records.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.bytes.store(self.bytes.load(Ordering::Relaxed) + len as u64, Ordering::Relaxed);
    }
}

impl ProducerCounters {
    /// Creates and registers the direct-append counters for a partition.
    pub(super) fn register_partition(&self) -> Arc<DirectAppendCounts> {
        let counts = Arc::<DirectAppendCounts>::default();
        let mut direct = self.direct_append_counts.lock();
        if direct.len() == direct.capacity() {
            direct.retain(|counts| Arc::strong_count(counts) > 1); // prune dropped queues before growing
        }
        direct.push(Arc::clone(&counts));
        counts
    }

    /// Counts an appended batch, given the times at which it was opened and at which its append started and ended.
    pub(super) fn record_append(&self, opened: Instant, started: Instant, ended: Instant) {
        add(&self.batches, 1);
        add(&self.queued_ns, nanos(started.saturating_duration_since(opened)));
        add(&self.append_ns, nanos(ended.saturating_duration_since(started)));
    }

    /// Moves the direct-append counts of a retired partition into the totals.
    pub(super) fn merge_direct_append_counts(&self, direct: &DirectAppendCounts) {
        let _reading = self.direct_append_counts.lock();
        let (records, bytes) = (direct.records.swap(0, Ordering::Relaxed), direct.bytes.swap(0, Ordering::Relaxed));
        add(&self.records, records);
        add(&self.batches, records);
        self.record_size(bytes as usize, bytes as usize);
    }

    /// Records the size in bytes of a batch before and after compression.
    pub(super) fn record_size(&self, uncompressed: usize, batch: usize) {
        add(&self.uncompressed_bytes, uncompressed as u64);
        add(&self.batch_bytes, batch as u64);
    }

    /// Counts a retry of a batch with `count` records.
    pub(super) fn record_retry(&self, count: i32) {
        add(&self.retries, u64::try_from(count).unwrap_or(0));
    }

    pub(super) fn record_split(&self) {
        add(&self.splits, 1);
    }

    /// Counts the successes and failures in a completed batch of `count` records. Called once per batch, by the thread
    /// that removes it from its queue.
    pub(super) fn record_completion(&self, name: impl FnOnce() -> String, batch: &SentBatch, count: i32) {
        let errors = batch.result().map_or(0, |result| result.failed_record_count(count));
        add(&self.records, u64::try_from(count - errors).unwrap_or(0));
        if errors > 0 {
            add(&self.errors, u64::try_from(errors).unwrap_or(0));
            if batch.acks == crate::config::Acks::None {
                // With `acks=0`, this warning is the only report of the failure.
                let reason =
                    batch.result().and_then(BatchResult::error).map(|error| error.to_string()).unwrap_or_default();
                tracing::warn!("{}: {errors} records sent with acks=0 were lost: {reason}", name());
            }
        }
    }

    /// Counts a record that was rejected before it reached a batch.
    pub(super) fn record_rejection(&self) {
        add(&self.errors, 1);
    }

    /// Counts a record whose result a transport has reported.
    pub(super) fn record_delivery(&self, is_stored: bool) {
        add(if is_stored { &self.records } else { &self.errors }, 1);
    }

    pub(super) fn record_memory_wait(&self, time: Duration) {
        add(&self.memory_wait_ns, nanos(time));
    }

    pub(super) fn record_flush(&self, time: Duration) {
        add(&self.flush_ns, nanos(time));
    }

    pub(super) fn record_txn_operation(&self, step: TxnOperation<'_>, time: Duration) {
        let counter = match step {
            TxnOperation::Init => &self.txn_init_ns,
            TxnOperation::Begin => &self.txn_begin_ns,
            TxnOperation::SendOffsets(..) => &self.txn_send_offsets_ns,
            TxnOperation::Commit => &self.txn_commit_ns,
            TxnOperation::Abort => &self.txn_abort_ns,
        };
        add(counter, nanos(time));
    }

    pub(super) fn snapshot(&self, age: Duration, available: usize, limit: usize) -> ProducerStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let time = |counter| Duration::from_nanos(get(counter));
        let counted = self.direct_append_counts.lock();
        let add = |(records, bytes), counts: &Arc<DirectAppendCounts>| {
            (records + get(&counts.records), bytes + get(&counts.bytes))
        };
        let (direct, direct_bytes) = counted.iter().fold((0, 0), add);
        let (records, batches) = (get(&self.records) + direct, get(&self.batches) + direct);
        let time_per_batch = |counter| Duration::from_nanos(get(counter).checked_div(batches).unwrap_or(0));
        let average = |sum: f64, count: u64| if count == 0 { 0.0 } else { sum / count as f64 };
        let (uncompressed, compressed) =
            (get(&self.uncompressed_bytes) + direct_bytes, get(&self.batch_bytes) + direct_bytes);
        ProducerStats {
            record_send_total: records,
            record_send_rate: records as f64 / age.as_secs_f64().max(1e-9),
            record_error_total: get(&self.errors),
            record_retry_total: get(&self.retries),
            batch_size_avg: average(compressed as f64, batches),
            records_per_request_avg: average(records as f64, batches),
            record_queue_time_avg: time_per_batch(&self.queued_ns),
            request_latency_avg: time_per_batch(&self.append_ns),
            compression_rate_avg: if uncompressed == 0 { 1.0 } else { compressed as f64 / uncompressed as f64 },
            bufferpool_wait_time: time(&self.memory_wait_ns),
            buffer_available_bytes: available as u64,
            buffer_total_bytes: limit as u64,
            batch_split_total: get(&self.splits),
            flush_time: time(&self.flush_ns),
            txn_init_time: time(&self.txn_init_ns),
            txn_begin_time: time(&self.txn_begin_ns),
            txn_send_offsets_time: time(&self.txn_send_offsets_ns),
            txn_commit_time: time(&self.txn_commit_ns),
            txn_abort_time: time(&self.txn_abort_ns),
        }
    }
}

fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The statistics returned by [`Producer::stats`](crate::Producer::stats). The fields correspond to Kafka's producer
/// metrics. Averages are per batch, over the producer's lifetime.
///
/// ```
/// # fn main() -> thalweg::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let broker = thalweg::Broker::open(dir.path())?;
/// # broker.create_topic("t", 1, thalweg::TopicConfig::new())?;
/// # let producer = broker.producer(thalweg::ProducerConfig::new())?;
/// # producer.send(thalweg::ProducerRecord::new("t", "v"))?.wait()?;
/// let stats = producer.stats();
/// assert_eq!((stats.record_send_total, stats.record_error_total), (1, 0));
/// for (name, value) in stats.metrics() {
///     println!("{name} {value}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ProducerStats {
    /// `record-send-total`: records that were written.
    pub record_send_total: u64,
    /// `record-send-rate`: records written per second since the producer was created.
    pub record_send_rate: f64,
    /// `record-error-total`: records that failed or were rejected.
    pub record_error_total: u64,
    /// `record-retry-total`: records that were retried after a transient error, counted once per retry.
    pub record_retry_total: u64,
    /// `batch-size-avg`: average size of a batch in the log, in bytes.
    pub batch_size_avg: f64,
    /// `records-per-request-avg`: average number of records per batch.
    pub records_per_request_avg: f64,
    /// `record-queue-time-avg`: average time from a batch's first record to the start of its write.
    pub record_queue_time_avg: Duration,
    /// `request-latency-avg`: average duration of a write, including compression.
    pub request_latency_avg: Duration,
    /// `compression-rate-avg`: ratio of the batches' size in the log to their uncompressed size.
    pub compression_rate_avg: f64,
    /// `bufferpool-wait-time-ns-total`: time that calls waited for `buffer.memory`.
    pub bufferpool_wait_time: Duration,
    /// `buffer-available-bytes`: bytes of `buffer.memory` that are currently free.
    pub buffer_available_bytes: u64,
    /// `buffer-total-bytes`: `buffer.memory`.
    pub buffer_total_bytes: u64,
    /// `batch-split-total`: batches that were split because they were too large for their topic.
    pub batch_split_total: u64,
    /// `flush-time-ns-total`: time in [`flush`](crate::Producer::flush).
    pub flush_time: Duration,
    /// `txn-init-time-ns-total`: time in [`init_transactions`](crate::Producer::init_transactions).
    pub txn_init_time: Duration,
    /// `txn-begin-time-ns-total`: time in [`begin_transaction`](crate::Producer::begin_transaction).
    pub txn_begin_time: Duration,
    /// `txn-send-offsets-time-ns-total`: time in [`send_offsets_to_transaction`](crate::Producer::send_offsets_to_transaction).
    pub txn_send_offsets_time: Duration,
    /// `txn-commit-time-ns-total`: time in [`commit_transaction`](crate::Producer::commit_transaction).
    pub txn_commit_time: Duration,
    /// `txn-abort-time-ns-total`: time in [`abort_transaction`](crate::Producer::abort_transaction).
    pub txn_abort_time: Duration,
}

impl ProducerStats {
    /// Returns all metrics with Kafka's names and units: milliseconds for average times, and nanoseconds for total
    /// times.
    pub fn metrics(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let millis = |time: Duration| time.as_secs_f64() * 1e3;
        [
            ("record-send-total", self.record_send_total as f64),
            ("record-send-rate", self.record_send_rate),
            ("record-error-total", self.record_error_total as f64),
            ("record-retry-total", self.record_retry_total as f64),
            ("batch-size-avg", self.batch_size_avg),
            ("records-per-request-avg", self.records_per_request_avg),
            ("record-queue-time-avg", millis(self.record_queue_time_avg)),
            ("request-latency-avg", millis(self.request_latency_avg)),
            ("compression-rate-avg", self.compression_rate_avg),
            ("bufferpool-wait-time-ns-total", self.bufferpool_wait_time.as_nanos() as f64),
            ("buffer-available-bytes", self.buffer_available_bytes as f64),
            ("buffer-total-bytes", self.buffer_total_bytes as f64),
            ("batch-split-total", self.batch_split_total as f64),
            ("flush-time-ns-total", self.flush_time.as_nanos() as f64),
            ("txn-init-time-ns-total", self.txn_init_time.as_nanos() as f64),
            ("txn-begin-time-ns-total", self.txn_begin_time.as_nanos() as f64),
            ("txn-send-offsets-time-ns-total", self.txn_send_offsets_time.as_nanos() as f64),
            ("txn-commit-time-ns-total", self.txn_commit_time.as_nanos() as f64),
            ("txn-abort-time-ns-total", self.txn_abort_time.as_nanos() as f64),
        ]
        .into_iter()
    }
}

impl fmt::Display for ProducerStats {
    /// Prints one metric per line, with Kafka's names.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.metrics().try_for_each(|(name, value)| writeln!(f, "{name} {value}"))
    }
}
