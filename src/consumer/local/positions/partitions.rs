//! A consumer's assigned partitions, divided into active and parked ones.
//!
//! With many partitions, those in which a fetch found nothing are parked. Each parked partition has its own waiter
//! registered with the log, and becomes active again when that is woken. So the cost of a poll depends on the number of
//! partitions with new data, not on the size of the assignment.
//!
//! Every mutable access from outside a fetch activates the partition. So no other code needs to know about parking: a
//! partition is always active when it is resumed or loses its position.

use std::task::{Wake, Waker};

use super::partition_state::PartitionState;
use crate::cap::Cap;
use crate::collections::{HashMap, SortedMap};
use crate::log::{FetchStopReason, Fetched};
use crate::sync::{Arc, Mutex};
use crate::topic::{DelayedFetch, Partition};
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// The results of a fetch: each readable partition with its key in [`AssignedPartitions`] and its data.
pub(crate) type FetchResults = Vec<(u64, Arc<Partition>, Fetched)>;

/// Idle partitions are parked (skipped by fetches until they get data) only if more than this many partitions are
/// active. For fewer, checking them all costs no more than waking them.
const ACTIVE_PARTITIONS_MAX_WITHOUT_PARKING: Cap<usize> = Cap::new(16, 1);

/// A consumer's assigned partitions, keyed by a number that increases in order of assignment.
#[derive(Debug, Default)]
pub(crate) struct AssignedPartitions {
    entries: SortedMap<u64, PartitionEntry>,
    key_by_partition: HashMap<TopicPartition, u64>,
    /// The keys of the partitions that fetches check, indexed by their position in the fetch order. A partition that
    /// returned records moves to the end, so that no partition starves.
    active: SortedMap<u64, u64>,
    /// The last value of the counter that generates both partition keys and positions in the fetch order.
    last_issued_key_or_order: u64,
    /// The keys of parked (idle) partitions that have received a wake-up, but are not yet back in the set that fetches
    /// check.
    woken_partition_keys: Arc<Mutex<Vec<u64>>>,
}

#[derive(Debug)]
struct PartitionEntry {
    state: PartitionState,
    fetch_order: u64,
    /// The waiter registration that wakes the partition while it is parked.
    data_wakeup_registration: Option<DelayedFetch<Arc<Partition>>>,
}

impl AssignedPartitions {
    pub(super) fn iter(&self) -> impl Iterator<Item = &PartitionState> {
        self.entries.values().map(|entry| &entry.state)
    }

    /// Iterates mutably over all partitions, and unparks them so that the next fetch checks them.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PartitionState> {
        if self.active.len() < self.entries.len() {
            for (partition_key, entry) in self.entries.iter_mut() {
                entry.data_wakeup_registration = None;
                self.active.insert(entry.fetch_order, *partition_key);
            }
        }
        self.entries.values_mut().map(|entry| &mut entry.state)
    }

    pub(super) fn get(&self, partition: &TopicPartition) -> Option<&PartitionState> {
        self.entries.get(self.key_by_partition.get(partition)?).map(|entry| &entry.state)
    }

    /// Returns a partition's mutable state, and unparks the partition so that the next fetch checks it.
    pub(super) fn get_mut(&mut self, partition: &TopicPartition) -> Option<&mut PartitionState> {
        let partition_key = *self.key_by_partition.get(partition)?;
        self.unpark_partition(partition_key);
        self.get_by_key(partition_key)
    }

    pub(super) fn retain(&mut self, mut predicate: impl FnMut(&PartitionState) -> bool) {
        let AssignedPartitions { entries, key_by_partition: numbers, active, .. } = self;
        entries.retain(|_, entry| {
            let stays = predicate(&entry.state);
            if !stays {
                numbers.remove(entry.state.partition().name());
                active.remove(&entry.fetch_order);
            }
            stays
        });
    }

    /// Adds partitions. None of them may be present already.
    pub(super) fn extend(&mut self, new: impl IntoIterator<Item = PartitionState>) {
        for state in new {
            self.last_issued_key_or_order += 1;
            let key = self.last_issued_key_or_order;
            self.key_by_partition.insert(state.partition().name().clone(), key);
            self.active.insert(key, key);
            self.entries.insert(key, PartitionEntry { state, fetch_order: key, data_wakeup_registration: None });
        }
    }

    /// Iterates in fetch order over the partitions that are not parked as idle. These include every partition that has
    /// no position or has buffered data.
    pub(crate) fn active(&self) -> impl Iterator<Item = &PartitionState> {
        self.active.values().filter_map(|partition_key| self.entries.get(partition_key)).map(|entry| &entry.state)
    }

    /// Calls `visit` with the key and the mutable state of each active partition, in fetch order.
    pub(crate) fn visit_active(&mut self, mut visit: impl FnMut(u64, &mut PartitionState)) {
        for partition_key in self.active.values() {
            if let Some(entry) = self.entries.get_mut(partition_key) {
                visit(*partition_key, &mut entry.state);
            }
        }
    }

    /// Returns the mutable state of the partition with the key `partition_key`, without unparking the partition. For use by
    /// fetches.
    pub(crate) fn get_by_key(&mut self, partition_key: u64) -> Option<&mut PartitionState> {
        self.entries.get_mut(&partition_key).map(|entry| &mut entry.state)
    }

    /// Returns the first partition in fetch order that has records to return, with its key.
    pub(crate) fn next_with_returnable_records(&mut self) -> Option<(u64, &mut PartitionState)> {
        let is_ready = |partition_key: &&u64| {
            self.entries.get(partition_key).is_some_and(|entry| entry.state.has_returnable_records())
        };
        let partition_key = *self.active.values().find(is_ready)?;
        Some((partition_key, self.get_by_key(partition_key)?))
    }

    /// Moves an active partition to the end of the fetch order.
    pub(crate) fn move_to_end_of_fetch_order(&mut self, partition_key: u64) {
        let Some(entry) =
            self.entries.get_mut(&partition_key).filter(|entry| entry.fetch_order < self.last_issued_key_or_order)
        else {
            return;
        };
        self.active.remove(&entry.fetch_order);
        self.last_issued_key_or_order += 1;
        entry.fetch_order = self.last_issued_key_or_order;
        self.active.insert(entry.fetch_order, partition_key);
    }

    /// Returns the parked (idle) partitions that have been woken to the set that fetches check.
    pub(crate) fn unpark_woken_partitions(&mut self) {
        let woken = std::mem::take(&mut *self.woken_partition_keys.lock());
        for partition_key in woken {
            self.unpark_partition(partition_key);
        }
    }

    fn unpark_partition(&mut self, partition_key: u64) {
        if let Some(entry) = self.entries.get_mut(&partition_key) {
            entry.data_wakeup_registration = None;
            self.active.insert(entry.fetch_order, partition_key);
        }
    }

    /// Parks the partitions for which `fetch_results` has no data, and removes them from `fetch_results`. Fetches skip
    /// a parked partition until it gets data, at which point `consumer_waiter` is woken. Fetches also skip paused
    /// partitions from now on, until the consumer next changes their state.
    ///
    /// Does nothing unless more than `ACTIVE_PARTITIONS_MAX_WITHOUT_PARKING` partitions are active.
    pub(crate) fn park_partitions_without_data(
        &mut self,
        fetch_results: &mut FetchResults,
        consumer_waiter: &Arc<Waiter>,
    ) {
        if self.active.len() <= ACTIVE_PARTITIONS_MAX_WITHOUT_PARKING.get() {
            return;
        }
        let AssignedPartitions { entries, active, woken_partition_keys: woken, .. } = self;
        fetch_results.retain(|(partition_key, partition, fetched)| {
            // Parking a partition registers a waiter for its next records. Do not park a partition that can no longer
            // receive records: its waiter would be woken immediately, and the poll would spin.
            let is_quiet = fetched.is_empty()
                && fetched.stop_reason() == FetchStopReason::End
                && partition.check_can_receive_records().is_ok();
            let Some(entry) = entries.get_mut(partition_key).filter(|_| is_quiet) else { return true };
            active.remove(&entry.fetch_order);
            let (waiter, woken) = (Arc::<Waiter>::default(), Arc::clone(woken));
            let waker = PartitionWaker {
                partition_key: *partition_key,
                woken_partition_keys: woken,
                consumer_waiter: Arc::clone(consumer_waiter),
            };
            waiter.poll(&Waker::from(Arc::new(waker)));
            entry.data_wakeup_registration =
                Some(DelayedFetch::new(&waiter, [(Arc::clone(partition), Some(fetched))], 1));
            false
        });
        active.retain(|_, partition_key| {
            entries.get(partition_key).is_none_or(|entry| !entry.state.is_paused_and_skippable())
        });
    }
}

/// The waker for an idle partition that fetches currently skip. When the partition gets data, this marks it to be
/// fetched again and wakes the consumer.
#[derive(Debug)]
struct PartitionWaker {
    partition_key: u64,
    woken_partition_keys: Arc<Mutex<Vec<u64>>>,
    consumer_waiter: Arc<Waiter>,
}

impl Wake for PartitionWaker {
    fn wake(self: Arc<Self>) {
        self.woken_partition_keys.lock().push(self.partition_key); // before waking, because the consumer reads this list
        self.consumer_waiter.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::config::{BrokerConfig, ConsumerConfig, ProducerConfig, TopicConfig};
    use crate::consumer::Consumer;
    use crate::types::{Durability, TopicPartition};
    use crate::{Broker, Producer, ProducerRecord};

    const COUNT: i32 = 40;

    fn consumer_with_many_partitions(config: ConsumerConfig) -> (tempfile::TempDir, Broker, Producer, Consumer) {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open_with(dir.path(), BrokerConfig::new()).unwrap();
        broker.create_topic("t", COUNT, TopicConfig::new().durability(Durability::Os)).unwrap();
        let producer = broker.producer(ProducerConfig::new()).unwrap();
        let mut consumer = broker.consumer(config).unwrap();
        let all: Vec<_> = (0..COUNT).map(name).collect();
        consumer.assign(&all).unwrap();
        consumer.seek_to_beginning(&[]).unwrap();
        assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
        (dir, broker, producer, consumer)
    }

    fn name(partition_key: i32) -> TopicPartition {
        TopicPartition::new("t", partition_key)
    }

    fn send(producer: &Producer, partition: i32) {
        producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait().unwrap();
    }

    fn poll_partitions(consumer: &mut Consumer) -> Vec<i32> {
        let records = consumer.poll(Duration::from_secs(20)).unwrap();
        records.iter().map(|record| record.partition()).collect()
    }

    fn active(consumer: &Consumer) -> usize {
        consumer.local().positions().partitions.active().count()
    }

    #[test]
    fn poll_fetches_only_partitions_with_new_data() {
        let (_dir, _broker, producer, mut consumer) = consumer_with_many_partitions(ConsumerConfig::new());
        assert_eq!(active(&consumer), 0);
        for partition in [7, 30, 7] {
            send(&producer, partition);
            assert_eq!(poll_partitions(&mut consumer), [partition]);
            assert!(active(&consumer) <= 2);
        }
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(20));
                send(&producer, 39);
            });
            assert_eq!(poll_partitions(&mut consumer), [39], "a blocked poll is woken");
        });
    }

    /// Fetches skip idle partitions when many are assigned. Pausing, resuming and topic deletion are checked too.
    #[test]
    fn seek_takes_effect_on_idle_partition() {
        let (_dir, broker, producer, mut consumer) = consumer_with_many_partitions(ConsumerConfig::new());
        send(&producer, 3);
        assert_eq!(poll_partitions(&mut consumer), [3]);
        consumer.seek_to_beginning(&[]).unwrap();
        assert_eq!(poll_partitions(&mut consumer), [3], "the record is delivered again after the seek");
        consumer.pause(&[name(3), name(4)]).unwrap();
        (3..6).for_each(|partition| send(&producer, partition));
        assert_eq!(poll_partitions(&mut consumer), [5]);
        assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
        consumer.resume(&[name(4)]).unwrap();
        assert_eq!(poll_partitions(&mut consumer), [4]);
        consumer.resume(&[name(3)]).unwrap();
        assert_eq!(poll_partitions(&mut consumer), [3]);
        broker.delete_topic("t").unwrap();
        assert!(consumer.poll(Duration::from_secs(20)).is_err(), "a deletion is noticed");
    }

    #[test]
    fn fetch_min_bytes_counts_bytes_of_all_partitions() {
        let config = ConsumerConfig::new().fetch_min_bytes(150).fetch_max_wait(Duration::from_secs(600));
        let (_dir, _broker, producer, mut consumer) = consumer_with_many_partitions(config);
        (0..3).for_each(|partition| send(&producer, partition));
        assert_eq!(poll_partitions(&mut consumer).len(), 3);
    }
}
