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
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicU64, Ordering};
use crate::topic::{Overhead, Partition, Patience, Refusal, SpaceRequest, TopicTotals, WriteKind};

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
        let overhead = ClientOverhead { limit: self, engine };
        let request = SpaceRequest::new(WriteKind::New, topic_bytes(growth)).with_overhead(&overhead);
        topic_bytes(engine.topics.totals().plus(growth)) <= self.max_topic_bytes()
            && (engine.topics.drops_oldest()
                || engine.topics.admit(request, Patience::None).map_err(Refusal::report).is_ok())
    }

    /// Returns whether the snapshots of `count` producer states fit.
    pub(super) fn allows_producer_states(&self, count: usize) -> bool {
        count as u64 * PRODUCER_STATE_BYTES <= self.max_snapshot_bytes()
    }

    /// Requests admission for `batch`. Only a call that `may_block` makes room for it.
    pub(super) fn admit_batch(
        &self,
        engine: &Engine,
        partition: &Arc<Partition>,
        batch: &[u8],
        may_block: bool,
    ) -> Result<()> {
        self.admit(engine, SpaceRequest::for_batch(partition, batch), batch.len() as u64, may_block)
    }

    /// Requests admission for the markers of `partitions`, which blocks. If all are compacted, the transaction may have only tombstones.
    pub(super) fn admit_markers(&self, engine: &Engine, partitions: &[Arc<Partition>], len: u64) -> Result<()> {
        let is_compacted = |it: &Arc<Partition>| it.log().is_ok_and(|log| log.config().get_cleanup_policy().compacts());
        let kind = if partitions.iter().all(is_compacted) { WriteKind::Tombstone } else { WriteKind::New };
        self.admit(engine, SpaceRequest::new(kind, len), len, true)
    }

    /// Under `drop-oldest`, it fails with `RecordTooLarge` if `len` bytes would not fit into an empty store either.
    fn admit(&self, engine: &Engine, request: SpaceRequest<'_>, len: u64, may_block: bool) -> Result<()> {
        let (topics, overhead) = (&engine.topics, ClientOverhead { limit: self, engine });
        let patience = if may_block { Patience::Evict } else { Patience::None };
        topics.admit(request.with_overhead(&overhead), patience).map_err(|refusal| {
            let journal = topics.disk_usage().bytes_with_journal().saturating_sub(topics.disk_usage().bytes());
            let capacity = self.limit_bytes.saturating_sub(overhead.permanent_bytes() + journal);
            let [size, limit] = [len, capacity].map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
            match may_block {
                false => refusal.into_provisional_error(),
                true if topics.drops_oldest() && limit < size => Error::record_too_large(size, limit),
                true => refusal.report(),
            }
        })
    }
}

/// The overhead of a directory, as admission asks for it.
struct ClientOverhead<'a> {
    limit: &'a StoreLimit,
    engine: &'a Engine,
}

impl Overhead for ClientOverhead<'_> {
    fn bytes(&self) -> u64 {
        self.limit.overhead(self.engine)
    }

    fn permanent_bytes(&self) -> u64 {
        self.limit.counted_part(self.limit.permanent_overhead(self.engine))
    }
}

fn topic_bytes(totals: TopicTotals) -> u64 {
    totals.topics as u64 * TOPIC_BYTES + totals.partitions as u64 * PARTITION_BYTES + 2 * totals.settings_bytes as u64
}
