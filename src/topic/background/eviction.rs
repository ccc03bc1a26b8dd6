//! Freeing space when `store.max.bytes` or the disk is exhausted, by removing completed queue jobs or evicting the
//! oldest segments.
//!
//! The limit includes active segments. Eviction may remove the same segments as retention, but it takes the oldest
//! across all topics.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use crate::error::{Error, Result};
use crate::log::{DiskUsage, Log, ReclaimUrgency, UnfinishedOffsets};
use crate::sync::Arc;
use crate::sys::Reserve;
use crate::topic::partition::Partition;
use crate::topic::topic::Topic;
use crate::topic::topic_name::is_internal;
use crate::topic::topics::Topics;

impl Topics {
    /// Returns the space accounting for all logs.
    pub(crate) fn usage(&self) -> &DiskUsage {
        &self.layout.usage
    }

    /// Returns the disk space reserve: preallocated files that are released so that space can still be freed on a full
    /// disk.
    pub(crate) fn reserve(&self) -> &Reserve {
        &self.layout.reserve
    }

    /// Returns the partitions of queues, whose space is freed when their records are completed.
    pub(crate) fn queue_partitions(&self) -> Vec<Arc<Partition>> {
        let topics = self.all().into_iter().filter(|topic| topic.config.get_retention_share_hold());
        let partitions = topics.flat_map(|topic| topic.partitions.to_vec());
        partitions.filter(|partition| partition.log().is_ok_and(Log::is_queue)).collect()
    }

    /// Frees the space of a queue partition's completed records, and returns the bytes freed. The caller must wake the
    /// partition's waiters after releasing its locks.
    pub(crate) fn free_finished(
        &self,
        partition: &Partition,
        unfinished: &UnfinishedOffsets,
        urgency: ReclaimUrgency,
    ) -> Result<u64> {
        self.expiry_time(); // passes the current expiry time to the logs
        match self.catch_partition_panic(partition, || partition.free_finished(unfinished, urgency)) {
            Err(_) if partition.log().is_err() => Ok(0), // the topic was deleted
            freed => freed,
        }
    }

    /// Shrinks the part of the disk space reserve that is set aside for job queues to the size that the largest queue
    /// still needs.
    pub(crate) fn shrink_workspace(&self) {
        let needed =
            self.queue_partitions().iter().filter_map(|partition| partition.log().ok()).map(Log::workspace).max();
        self.layout.reserve.shrink_workspace(needed.unwrap_or(0));
    }

    /// Evicts the oldest segments until `size` more bytes fit, with some headroom. Segments that cannot be removed are
    /// skipped. Calls are serialized, and a call that had to wait usually finds enough space. The caller must hold no
    /// lock.
    ///
    /// # Errors
    ///
    /// `StoreFull` if `size` bytes still do not fit. Its source is the first error from removing a segment, if any.
    pub(crate) fn drop_oldest(&self, size: u64) -> Result<()> {
        let usage = self.usage();
        let (eviction, has_space) = {
            let _guard = usage.lock_eviction();
            if usage.has_space(size) {
                return Ok(());
            }
            let mut eviction = Eviction::new(usage, self.evictable_partitions());
            eviction.run(size);
            let has_space = usage.has_space(size); // check under the lock, before other writers use the freed space
            (eviction, has_space)
        };
        eviction.wake(); // after unlocking: woken tasks may run inline and send records
        if has_space {
            return Ok(());
        }
        let full = usage.full_error();
        Err(match eviction.first_error {
            Some(error) => full.caused_by(error),
            None => full,
        })
    }

    /// Returns the partitions of the non-internal topics whose `cleanup.policy` allows deletion.
    fn evictable_partitions(&self) -> Vec<Arc<Partition>> {
        let topics = self.all();
        let is_evictable =
            |topic: &&Arc<Topic>| !is_internal(&topic.name) && topic.config.get_cleanup_policy().deletes();
        topics.iter().filter(is_evictable).flat_map(|topic| topic.partitions.iter().cloned()).collect()
    }
}

/// The state of one eviction pass, which deletes the oldest segments across partitions to free space.
struct Eviction<'a> {
    usage: &'a DiskUsage,
    partitions: Vec<Arc<Partition>>,
    /// Indexes into `partitions` of those whose log start or high watermark may have moved, so that their waiters need
    /// waking.
    changed: BTreeSet<usize>,
    /// The first error from removing or syncing a segment.
    first_error: Option<Error>,
}

impl<'a> Eviction<'a> {
    fn new(usage: &'a DiskUsage, partitions: Vec<Arc<Partition>>) -> Self {
        Eviction { usage, partitions, changed: BTreeSet::new(), first_error: None }
    }

    /// Evicts until `size` bytes fit: first sealed segments, then those that become evictable after a sync, and active
    /// segments only as a last resort.
    fn run(&mut self, size: u64) {
        let bytes_to_keep = self.usage.bytes_to_keep(size);
        self.drop_segments(false, bytes_to_keep);
        if !self.usage.has_space(size) {
            self.sync_pending_records();
            self.drop_segments(false, bytes_to_keep);
        }
        if !self.usage.has_space(size) {
            self.drop_segments(true, bytes_to_keep);
        }
    }

    /// Removes segments, oldest first, until all logs total at most `bytes_to_keep` or no segment is evictable.
    fn drop_segments(&mut self, is_active: bool, bytes_to_keep: u64) {
        let Eviction { usage, partitions, changed, first_error } = self;
        let oldest_of = |index: usize| {
            let oldest = partitions.get(index)?.oldest_segment(is_active)?;
            Some(Reverse((oldest.timestamp, index, oldest)))
        };
        let mut by_age: BinaryHeap<_> = (0..partitions.len()).filter_map(oldest_of).collect();
        while bytes_to_keep < usage.bytes() {
            let Some(Reverse((_, index, oldest))) = by_age.pop() else { return };
            let Some(partition) = partitions.get(index) else { return };
            changed.insert(index);
            match partition.remove_oldest(oldest) {
                // Do not requeue the partition, because its new active segment is the newest of all.
                Ok(_) if is_active => {}
                Ok(_) => by_age.extend(oldest_of(index)),
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
    }

    /// Syncs all records that are waiting for a sync, which makes them visible and evictable. Otherwise a producer that
    /// outpaces the background sync would find nothing to evict.
    fn sync_pending_records(&mut self) {
        let Eviction { partitions, changed, first_error, .. } = self;
        for (index, partition) in partitions.iter().enumerate() {
            let synced = partition.log().and_then(|log| {
                let end = log.log_end();
                if partition.is_acknowledgeable(end)? {
                    return Ok(());
                }
                changed.insert(index);
                log.sync_to(end)
            });
            if let Err(error) = synced {
                first_error.get_or_insert(error);
            }
        }
    }

    /// Wakes the waiters of all changed partitions.
    fn wake(&self) {
        for partition in self.changed.iter().filter_map(|index| self.partitions.get(*index)) {
            partition.wake_all();
        }
    }
}
