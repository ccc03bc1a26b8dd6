//! `store.max.bytes` as it applies to clients.
//!
//! The broker counts record batches and the journal. A client could take hundreds of times more with empty partitions or
//! tiny segments, so the server adds an estimate of all other files, the *overhead*. The estimate takes constant time.
//!
//! Three rules keep the overhead from deleting records unexpectedly under `drop-oldest`:
//!
//! - Eviction cannot free the files of topics or the snapshots of producers. Each counts only up to a share of the limit,
//!   and clients cannot create more than that share.
//! - If the overhead puts a directory above the limit when the server starts, the excess does not count.
//! - After that, the counted overhead grows by no more than the requests of clients may have added. The embedded API counts
//!   only batches, so the application's own overhead can be many times the limit.

use crate::broker::Engine;
use crate::config::StoreFullPolicy;
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicU64, Ordering};
use crate::topic::{Partition, TopicTotals};

/// The assumed allocation unit of the file system.
const BLOCK_BYTES: u64 = 4096;

/// A topic file and its copy.
const TOPIC_BYTES: u64 = 2 * BLOCK_BYTES;

/// The last, partly filled blocks of a segment's log file and of its three indexes.
const SEGMENT_BYTES: u64 = 4 * BLOCK_BYTES;

/// A directory, its checkpoints, metadata files and snapshots, and the active segment.
const PARTITION_BYTES: u64 = 8 * BLOCK_BYTES + SEGMENT_BYTES;

/// The entries of one producer in the up to four snapshots of a partition.
const PRODUCER_STATE_BYTES: u64 = 4 * 175;

/// The records of a group or a transactional id with a short name.
const ID_BYTES: u64 = 256;

/// The indexes have 20 bytes for every 4096 bytes of batches.
const BATCH_BYTES_PER_INDEX_BYTE: u64 = 200;

/// The size limit of the directory that a server serves.
#[derive(Debug)]
pub(super) struct StoreLimit {
    limit_bytes: u64,
    /// The overhead that exceeded the limit when the server started.
    exempt_bytes: u64,
    /// The most overhead that counts: what counted when the server started, plus all that clients may have added since.
    /// Request handlers increase it. A stale value at worst admits one more batch.
    max_overhead: AtomicU64,
}

impl StoreLimit {
    /// Returns `None` if the broker has no `store.max.bytes`.
    pub(super) fn new(engine: &Engine) -> Option<Self> {
        let usage = engine.topics.disk_usage();
        let limit_bytes = usage.limit_bytes()?;
        let overhead =
            StoreLimit { limit_bytes, exempt_bytes: 0, max_overhead: AtomicU64::new(u64::MAX) }.overhead(engine);
        let exempt_bytes = (usage.bytes_with_journal() + overhead).saturating_sub(limit_bytes).min(overhead);
        if 0 < exempt_bytes {
            tracing::warn!(
                "with indexes and other small files, the directory exceeds store.max.bytes by about {exempt_bytes} \
                 bytes; it may keep that size"
            );
        }
        Some(StoreLimit { limit_bytes, exempt_bytes, max_overhead: AtomicU64::new(overhead - exempt_bytes) })
    }

    pub(super) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    fn max_topic_bytes(&self) -> u64 {
        self.limit_bytes / 2
    }

    fn max_snapshot_bytes(&self) -> u64 {
        self.limit_bytes / 4
    }

    /// Returns how many groups fit into an eighth of the limit. As many transactional ids fit into another.
    pub(super) fn max_ids(&self) -> usize {
        usize::try_from(self.limit_bytes / 8 / ID_BYTES).unwrap_or(usize::MAX)
    }

    /// Returns the share of the limit for committed offsets.
    pub(super) fn max_offset_bytes(&self) -> usize {
        usize::try_from(self.limit_bytes / 8).unwrap_or(usize::MAX)
    }

    /// Returns the overhead that eviction cannot free.
    fn permanent_overhead(&self, engine: &Engine) -> u64 {
        let snapshots = engine.topics.disk_usage().producer_states() as u64 * PRODUCER_STATE_BYTES;
        topic_bytes(engine.topics.totals()).min(self.max_topic_bytes()) + snapshots.min(self.max_snapshot_bytes())
    }

    fn overhead(&self, engine: &Engine) -> u64 {
        let usage = engine.topics.disk_usage();
        let segments = usage.rolled_segments() as u64 * SEGMENT_BYTES + usage.bytes() / BATCH_BYTES_PER_INDEX_BYTE;
        self.counted_part(self.permanent_overhead(engine) + segments)
    }

    fn counted_part(&self, overhead: u64) -> u64 {
        overhead.saturating_sub(self.exempt_bytes).min(self.max_overhead.load(Ordering::Relaxed))
    }

    /// Records that a client may add the files for `growth`.
    pub(super) fn record_topic_growth(&self, growth: TopicTotals) {
        self.max_overhead.fetch_add(topic_bytes(growth), Ordering::Relaxed);
    }

    /// Records that a client may add `count` producer states.
    pub(super) fn record_producer_states(&self, count: usize) {
        self.max_overhead.fetch_add(count as u64 * PRODUCER_STATE_BYTES, Ordering::Relaxed);
    }

    /// Records that a client adds `len` bytes of batches, which may start up to `segments` segments.
    pub(super) fn record_batches(&self, len: u64, segments: usize) {
        let bytes = segments as u64 * SEGMENT_BYTES + len.div_ceil(BATCH_BYTES_PER_INDEX_BYTE);
        self.max_overhead.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns whether the files for `growth` fit. Under `drop-oldest`, later appends evict records to make room for them.
    pub(super) fn allows_topic_growth(&self, engine: &Engine, growth: TopicTotals) -> bool {
        let has_space = engine.topics.disk_usage().has_space(self.overhead(engine) + topic_bytes(growth));
        topic_bytes(engine.topics.totals().plus(growth)) <= self.max_topic_bytes()
            && (has_space || drops_oldest(engine))
    }

    /// Returns whether the snapshots of `count` producer states fit.
    pub(super) fn allows_producer_states(&self, count: usize) -> bool {
        count as u64 * PRODUCER_STATE_BYTES <= self.max_snapshot_bytes()
    }

    /// Fails with `StoreFull` unless `batch` fits.
    pub(super) fn check_space(&self, engine: &Engine, partition: &Partition, batch: &[u8]) -> Result<()> {
        partition.check_space_for(batch, self.overhead(engine))
    }

    /// Like [`make_space`](Self::make_space), for the markers of `partitions`. If all are compacted, the transaction may have only
    /// tombstones, and so may use their reserve.
    pub(super) fn make_space_for_markers(
        &self,
        engine: &Engine,
        partitions: &[Arc<Partition>],
        len: u64,
    ) -> Result<()> {
        let is_compacted = |it: &Arc<Partition>| it.log().is_ok_and(|log| log.config().get_cleanup_policy().compacts());
        let fits_in_reserve = || engine.topics.disk_usage().admit_tombstones(len, self.overhead(engine));
        if partitions.iter().all(is_compacted) && fits_in_reserve() { Ok(()) } else { self.make_space(engine, len) }
    }

    /// Frees space if necessary, which blocks, and fails with `StoreFull` unless `len` more bytes of batches then fit.
    /// Evicts nothing and fails with `RecordTooLarge` if `len` bytes would not fit into an empty store either.
    pub(super) fn make_space(&self, engine: &Engine, len: u64) -> Result<()> {
        let needed = self.overhead(engine) + len;
        if !engine.topics.disk_usage().has_space(needed) {
            engine.topics.reclaim_space(needed, None);
        }
        if !drops_oldest(engine) {
            let (usage, overhead) = (engine.topics.disk_usage(), self.overhead(engine));
            return if usage.has_space(overhead + len) { Ok(()) } else { Err(usage.reject_as_full_with(overhead)) };
        }
        let usage = engine.topics.disk_usage();
        let journal = usage.bytes_with_journal().saturating_sub(usage.bytes());
        let permanent = self.counted_part(self.permanent_overhead(engine));
        let capacity = self.limit_bytes.saturating_sub(permanent + journal);
        if capacity < len {
            let [size, limit] = [len, capacity].map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
            return Err(Error::record_too_large(size, limit));
        }
        engine.topics.evict_oldest_segments_with(len, permanent, &|| self.overhead(engine))
    }
}

fn drops_oldest(engine: &Engine) -> bool {
    engine.config.get_store_full_policy() == StoreFullPolicy::DropOldest
}

fn topic_bytes(totals: TopicTotals) -> u64 {
    totals.topics as u64 * TOPIC_BYTES + totals.partitions as u64 * PARTITION_BYTES + 2 * totals.settings_bytes as u64
}
