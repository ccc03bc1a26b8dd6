//! The partitions of a consumer, and which of them are worth a look.
//!
//! Where there are many, those rest in which nothing was found: each has a waiter of its own in its partition's list, and takes
//! part again when that is woken. So a poll costs as much as there are partitions with something new, not as much as there are
//! partitions.
//!
//! Whoever may change a partition's state from outside a fetch wakes it by asking for it, so that no rule of who rests has to be
//! known elsewhere: what is paused, or has no position yet, is never at rest when that changes.

use std::collections::{BTreeMap, HashMap};
use std::task::{Wake, Waker};

use super::partition_state::PartitionState;
use crate::log::{Fetched, Stop};
use crate::sync::{Arc, Mutex};
use crate::topic::{Parked, Partition};
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// What a fetch found: by the partition's number, where anything can be read.
pub(crate) type Found = Vec<(u64, Arc<Partition>, Fetched)>;

/// As many take part in each fetch: to look at them costs no more than to have them woken.
const FEW: usize = 16;

/// The partitions that a consumer reads, in the order in which they came.
#[derive(Debug, Default)]
pub(crate) struct Partitions {
    places: BTreeMap<u64, Place>,
    numbers: HashMap<TopicPartition, u64>,
    /// Those that take part in fetches, by their turn: one that yielded records goes to the end, so that none starves.
    awake: BTreeMap<u64, u64>,
    /// The last number or turn that was given.
    last: u64,
    /// Those that were woken since somebody looked.
    woken: Arc<Mutex<Vec<u64>>>,
}

#[derive(Debug)]
struct Place {
    state: PartitionState,
    turn: u64,
    /// Has it woken, while it rests.
    rest: Option<Parked<Arc<Partition>>>,
}

impl Partitions {
    pub(super) fn iter(&self) -> impl Iterator<Item = &PartitionState> {
        self.places.values().map(|place| &place.state)
    }

    /// The same, to change them. Wakes them all.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PartitionState> {
        if self.awake.len() < self.places.len() {
            for (number, place) in &mut self.places {
                place.rest = None;
                self.awake.insert(place.turn, *number);
            }
        }
        self.places.values_mut().map(|place| &mut place.state)
    }

    pub(super) fn get(&self, partition: &TopicPartition) -> Option<&PartitionState> {
        self.places.get(self.numbers.get(partition)?).map(|place| &place.state)
    }

    /// The same, to change it. Wakes it.
    pub(super) fn get_mut(&mut self, partition: &TopicPartition) -> Option<&mut PartitionState> {
        let number = *self.numbers.get(partition)?;
        self.wake(number);
        self.at(number)
    }

    pub(super) fn retain(&mut self, mut is_wanted: impl FnMut(&PartitionState) -> bool) {
        let Partitions { places, numbers, awake, .. } = self;
        places.retain(|_, place| {
            let stays = is_wanted(&place.state);
            if !stays {
                numbers.remove(place.state.partition().name());
                awake.remove(&place.turn);
            }
            stays
        });
    }

    /// Adds partitions, of which none is there by its name.
    pub(super) fn extend(&mut self, new: impl IntoIterator<Item = PartitionState>) {
        for state in new {
            self.last += 1;
            self.numbers.insert(state.partition().name().clone(), self.last);
            self.awake.insert(self.last, self.last);
            self.places.insert(self.last, Place { state, turn: self.last, rest: None });
        }
    }

    /// Those that do not rest, in fetch order. All without a position are among them, and all with something fetched.
    pub(crate) fn awake(&self) -> impl Iterator<Item = &PartitionState> {
        self.awake.values().filter_map(|number| self.places.get(number)).map(|place| &place.state)
    }

    /// The same with their numbers, to change what a fetch changes.
    pub(crate) fn visit_awake(&mut self, mut visit: impl FnMut(u64, &mut PartitionState)) {
        for number in self.awake.values() {
            if let Some(place) = self.places.get_mut(number) {
                visit(*number, &mut place.state);
            }
        }
    }

    /// One that is awake, to change what a fetch changes.
    pub(crate) fn at(&mut self, number: u64) -> Option<&mut PartitionState> {
        self.places.get_mut(&number).map(|place| &mut place.state)
    }

    /// The first in fetch order that has something to return, with its number.
    pub(crate) fn next_ready(&mut self) -> Option<(u64, &mut PartitionState)> {
        let is_ready = |number: &&u64| self.places.get(number).is_some_and(|place| place.state.is_ready());
        let number = *self.awake.values().find(is_ready)?;
        Some((number, self.at(number)?))
    }

    /// Has one that is awake take its turn after all others.
    pub(crate) fn move_to_end(&mut self, number: u64) {
        let Some(place) = self.places.get_mut(&number).filter(|place| place.turn < self.last) else { return };
        self.awake.remove(&place.turn);
        self.last += 1;
        place.turn = self.last;
        self.awake.insert(place.turn, number);
    }

    /// Has those take part again for which something has happened.
    pub(crate) fn wake_up(&mut self) {
        let woken = std::mem::take(&mut *self.woken.lock());
        woken.into_iter().for_each(|number| self.wake(number));
    }

    fn wake(&mut self, number: u64) {
        if let Some(place) = self.places.get_mut(&number) {
            place.rest = None;
            self.awake.insert(place.turn, number);
        }
    }

    /// Lets those rest of `found` in which there is nothing, if many are awake, and takes them out of it: `consumer` is woken when
    /// one of them has to be looked at. Paused ones rest as well, until somebody asks for them.
    pub(crate) fn let_rest(&mut self, found: &mut Found, consumer: &Arc<Waiter>) {
        if self.awake.len() <= FEW {
            return;
        }
        let Partitions { places, awake, woken, .. } = self;
        found.retain(|(number, partition, fetched)| {
            // Where nothing will come any more it would be woken at once, again and again.
            let is_quiet = fetched.is_empty() && fetched.stop() == Stop::End && partition.check_goes_on().is_ok();
            let Some(place) = places.get_mut(number).filter(|_| is_quiet) else { return true };
            awake.remove(&place.turn);
            let (waiter, woken) = (Arc::<Waiter>::default(), Arc::clone(woken));
            let call = Call { number: *number, woken, consumer: Arc::clone(consumer) };
            waiter.poll(&Waker::from(Arc::new(call)));
            place.rest = Some(Parked::new(&waiter, [(Arc::clone(partition), Some(fetched))], 1));
            false
        });
        awake.retain(|_, number| places.get(number).is_none_or(|place| !place.state.is_idle()));
    }
}

/// Tells a consumer that a partition has to be looked at.
#[derive(Debug)]
struct Call {
    number: u64,
    woken: Arc<Mutex<Vec<u64>>>,
    consumer: Arc<Waiter>,
}

impl Wake for Call {
    fn wake(self: Arc<Self>) {
        self.woken.lock().push(self.number); // first: who is woken looks there
        self.consumer.wake();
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

    fn with_many(config: ConsumerConfig) -> (tempfile::TempDir, Broker, Producer, Consumer) {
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

    fn name(number: i32) -> TopicPartition {
        TopicPartition::new("t", number)
    }

    fn send(producer: &Producer, partition: i32) {
        producer.send(ProducerRecord::new("t", "v").partition(partition)).unwrap().wait().unwrap();
    }

    fn polled(consumer: &mut Consumer) -> Vec<i32> {
        let records = consumer.poll(Duration::from_secs(20)).unwrap();
        records.iter().map(|record| record.partition()).collect()
    }

    fn awake(consumer: &Consumer) -> usize {
        consumer.local().positions().partitions.awake().count()
    }

    #[test]
    fn only_partitions_with_something_new_are_looked_at() {
        let (_dir, _broker, producer, mut consumer) = with_many(ConsumerConfig::new());
        assert_eq!(awake(&consumer), 0);
        for partition in [7, 30, 7] {
            send(&producer, partition);
            assert_eq!(polled(&mut consumer), [partition]);
            assert!(awake(&consumer) <= 2);
        }
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(20));
                send(&producer, 39);
            });
            assert_eq!(polled(&mut consumer), [39], "a poll that waits is woken");
        });
    }

    #[test]
    fn a_partition_at_rest_can_be_sought_and_paused() {
        let (_dir, broker, producer, mut consumer) = with_many(ConsumerConfig::new());
        send(&producer, 3);
        assert_eq!(polled(&mut consumer), [3]);
        consumer.seek_to_beginning(&[]).unwrap();
        assert_eq!(polled(&mut consumer), [3], "what was read comes again");
        consumer.pause(&[name(3), name(4)]).unwrap();
        (3..6).for_each(|partition| send(&producer, partition));
        assert_eq!(polled(&mut consumer), [5]);
        assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
        consumer.resume(&[name(4)]).unwrap();
        assert_eq!(polled(&mut consumer), [4]);
        consumer.resume(&[name(3)]).unwrap();
        assert_eq!(polled(&mut consumer), [3]);
        broker.delete_topic("t").unwrap();
        assert!(consumer.poll(Duration::from_secs(20)).is_err(), "a deletion is noticed");
    }

    #[test]
    fn who_waits_for_many_bytes_counts_those_of_all_partitions() {
        let config = ConsumerConfig::new().fetch_min_bytes(150).fetch_max_wait(Duration::from_secs(600));
        let (_dir, _broker, producer, mut consumer) = with_many(config);
        (0..3).for_each(|partition| send(&producer, partition));
        assert_eq!(polled(&mut consumer).len(), 3);
    }
}
