//! Freeing space when `store.max.bytes` or the disk is exhausted, by removing completed queue jobs or evicting the
//! oldest segments.
//!
//! The limit includes active segments. Eviction may remove the same segments as retention, but it takes the oldest
//! across all topics.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use crate::error::{Error, Result};
use crate::log::{Log, UnfinishedOffsets, Urgency, Usage};
use crate::sync::Arc;
use crate::sys::Reserve;
use crate::topic::partition::Partition;
use crate::topic::topic::Topic;
use crate::topic::topic_name::is_internal;
use crate::topic::topics::Topics;

impl Topics {
    /// Returns the space accounting for all logs.
    pub(crate) fn usage(&self) -> &Usage {
        &self.place.usage
    }

    /// Returns the space that is reserved for use on a full disk.
    pub(crate) fn reserve(&self) -> &Reserve {
        &self.place.reserve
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
        urgency: Urgency,
    ) -> Result<u64> {
        self.expiry_time(); // passes the current expiry time to the logs
        match self.guarded(partition, || partition.free_finished(unfinished, urgency)) {
            Err(_) if partition.log().is_err() => Ok(0), // the topic was deleted
            freed => freed,
        }
    }

    /// Shrinks the reserve's workspace to what the largest queue still needs.
    pub(crate) fn shrink_workspace(&self) {
        let needed =
            self.queue_partitions().iter().filter_map(|partition| partition.log().ok()).map(Log::workspace).max();
        self.place.reserve.shrink_workspace(needed.unwrap_or(0));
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
        let (dropping, has_room) = {
            let _alone = usage.begin_dropping();
            if usage.has_room(size) {
                return Ok(());
            }
            let mut dropping = Dropping::new(usage, self.that_may_lose_records());
            dropping.run(size);
            let has_room = usage.has_room(size); // check under the lock, before other writers use the freed space
            (dropping, has_room)
        };
        dropping.wake(); // after unlocking: woken tasks may run inline and send records
        if has_room {
            return Ok(());
        }
        let full = usage.full();
        Err(match dropping.refused {
            Some(error) => full.caused_by(error),
            None => full,
        })
    }

    /// Returns the partitions of the non-internal topics whose `cleanup.policy` allows deletion.
    fn that_may_lose_records(&self) -> Vec<Arc<Partition>> {
        let topics = self.all();
        let may = |topic: &&Arc<Topic>| !is_internal(&topic.name) && topic.config.get_cleanup_policy().deletes();
        topics.iter().filter(may).flat_map(|topic| topic.partitions.iter().cloned()).collect()
    }
}

/// One run of evicting the oldest segments.
struct Dropping<'a> {
    usage: &'a Usage,
    partitions: Vec<Arc<Partition>>,
    /// Indexes into `partitions` of those whose log start or high watermark may have moved, so that their waiters need
    /// waking.
    moved: BTreeSet<usize>,
    /// The first error from removing or syncing a segment.
    refused: Option<Error>,
}

impl<'a> Dropping<'a> {
    fn new(usage: &'a Usage, partitions: Vec<Arc<Partition>>) -> Self {
        Dropping { usage, partitions, moved: BTreeSet::new(), refused: None }
    }

    /// Evicts until `size` bytes fit: first sealed segments, then those that become evictable after a sync, and active
    /// segments only as a last resort.
    fn run(&mut self, size: u64) {
        let bytes_to_keep = self.usage.bytes_to_keep(size);
        self.drop_segments(false, bytes_to_keep);
        if !self.usage.has_room(size) {
            self.show_all();
            self.drop_segments(false, bytes_to_keep);
        }
        if !self.usage.has_room(size) {
            self.drop_segments(true, bytes_to_keep);
        }
    }

    /// Removes segments, oldest first, until all logs total at most `bytes_to_keep` or no segment is evictable.
    fn drop_segments(&mut self, is_active: bool, bytes_to_keep: u64) {
        let Dropping { usage, partitions, moved, refused } = self;
        let look = |number: usize| {
            let oldest = partitions.get(number)?.oldest_segment(is_active)?;
            Some(Reverse((oldest.timestamp, number, oldest)))
        };
        let mut by_age: BinaryHeap<_> = (0..partitions.len()).filter_map(look).collect();
        while bytes_to_keep < usage.bytes() {
            let Some(Reverse((_, number, oldest))) = by_age.pop() else { return };
            let Some(partition) = partitions.get(number) else { return };
            moved.insert(number);
            match partition.remove_oldest(oldest) {
                // Do not requeue the partition, because its new active segment is the newest of all.
                Ok(_) if is_active => {}
                Ok(_) => by_age.extend(look(number)),
                Err(error) => _ = refused.get_or_insert(error),
            }
        }
    }

    /// Syncs all records that are waiting for a sync, which makes them visible and evictable. Otherwise a producer that
    /// outpaces the background sync would find nothing to evict.
    fn show_all(&mut self) {
        let Dropping { partitions, moved, refused, .. } = self;
        for (number, partition) in partitions.iter().enumerate() {
            let synced = partition.log().and_then(|log| {
                let end = log.log_end();
                if partition.keeps_promises(end)? {
                    return Ok(());
                }
                moved.insert(number);
                log.sync_to(end)
            });
            if let Err(error) = synced {
                refused.get_or_insert(error);
            }
        }
    }

    /// Wakes the waiters of all changed partitions.
    fn wake(&self) {
        for partition in self.moved.iter().filter_map(|number| self.partitions.get(*number)) {
            partition.wake_all();
        }
    }
}
