//! The test double of a consumer.

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::SimulatedClock;
use super::world::World;
use crate::assignor::client_assignor;
use crate::broker::Broker;
use crate::client::{OffsetAndMetadata, PartitionAssignor, ProducerRecord};
use crate::clock::Clock;
use crate::config::{AssignmentStrategy, ConsumerConfig, GroupProtocol};
use crate::consumer::{Consumer, Script};
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::types::{Offset, TopicPartition};
use crate::wait::Waker;

/// The world of a [`Consumer`] under test: what there is to read, which partitions it has, and what happens while it polls.
///
/// The consumer is a real one, over an engine of its own in a temporary directory, which goes with the last of the two. So it
/// does all that a consumer does, in the same way: positions, commits, rebalances, listeners, interceptors, and what a
/// [`typed::Consumer`](crate::typed::Consumer) makes of it. Clones are the same world.
///
/// ```
/// use std::time::Duration;
/// use thalweg::simulation::MockConsumer;
/// use thalweg::{AutoOffsetReset, Consumer, ConsumerConfig, ErrorKind, ProducerRecord, Result, TopicPartition};
///
/// // What is to be tested.
/// fn bill(consumer: &mut Consumer, mut bill: impl FnMut(&[u8])) -> Result<()> {
///     consumer.subscribe(&["orders"])?;
///     loop {
///         match consumer.poll(Duration::from_secs(60)) {
///             Ok(records) => records.iter().for_each(|record| bill(record.value().unwrap_or_default())),
///             Err(error) if *error.kind() == ErrorKind::Wakeup => return Ok(()),
///             Err(error) => return Err(error),
///         }
///         consumer.commit_sync()?;
///     }
/// }
///
/// # fn main() -> Result<()> {
/// let config = ConsumerConfig::new().group_id("billing").auto_offset_reset(AutoOffsetReset::Earliest);
/// let (mut consumer, mock) = MockConsumer::new(config)?;
/// mock.add_record(ProducerRecord::new("orders", "two pears").key("alice"))?;
/// mock.schedule_poll_task(|_| Ok(())); // the first poll finds the pears
/// mock.schedule_poll_task(|mock| mock.add_record(ProducerRecord::new("orders", "a fig")).map(drop));
/// mock.schedule_poll_task(|mock| {
///     mock.wake();
///     Ok(())
/// });
///
/// let mut billed = Vec::new();
/// bill(&mut consumer, |order| billed.push(order.to_vec()))?;
/// assert_eq!(billed, [&b"two pears"[..], b"a fig"]);
/// let committed = mock.committed(&TopicPartition::new("orders", 0))?;
/// assert_eq!(committed.map(|committed| committed.offset()), Some(2));
/// # Ok(())
/// # }
/// ```
///
/// # Time
///
/// No thread works for it, and nobody waits. A poll that finds nothing returns at once, whatever its timeout, and by the
/// [`clock`](MockConsumer::clock) that has passed then, up to an hour. What threads do for other consumers is done inside its
/// polls: a consumer that lets `max.poll.interval.ms` pass between two of them is put out of its group.
#[derive(Clone)]
pub struct MockConsumer(Arc<Mocked>);

struct Mocked {
    /// What a consumer has to be like that joins the group.
    visitor: ConsumerConfig,
    /// For the next poll, the one after that, and so on. None is added once the consumer is gone.
    tasks: Mutex<VecDeque<PollTask>>,
    waker: Waker,
    /// Set once, when the consumer is gone.
    is_closed: AtomicBool,
    world: World,
}

type PollTask = Box<dyn FnOnce(&MockConsumer) -> Result<()> + Send>;

impl fmt::Debug for MockConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tasks = self.0.tasks.lock().len();
        let mut debug = f.debug_struct("MockConsumer");
        debug.field("tasks", &tasks).field("is_closed", &self.is_closed()).finish_non_exhaustive()
    }
}

impl MockConsumer {
    /// Makes a consumer, and the world around it, in which there is nothing yet.
    ///
    /// # Errors
    ///
    /// As [`Broker::consumer`], and what the system refuses.
    pub fn new(mut config: ConsumerConfig) -> Result<(Consumer, Self)> {
        let world = World::open()?;
        let mut visitor = ConsumerConfig::new().group_protocol(config.get_group_protocol());
        if let Some(group) = config.get_group_id() {
            visitor = visitor.group_id(group);
        }
        if config.get_group_protocol() == GroupProtocol::Classic {
            let usual = config.get_partition_assignment_strategy().iter().filter_map(assignor);
            let strategies: Vec<_> = usual.map(|usual| AssignmentStrategy::Custom(world.scripted(usual))).collect();
            visitor = visitor.partition_assignment_strategy(strategies.clone());
            config = config.partition_assignment_strategy(strategies);
        }
        let mut consumer = world.broker.consumer(config)?;
        let mock = MockConsumer(Arc::new(Mocked {
            visitor,
            tasks: Mutex::default(),
            waker: consumer.waker(),
            is_closed: AtomicBool::new(false),
            world,
        }));
        consumer.follow(Arc::new(Polls(mock.clone())));
        Ok((consumer, mock))
    }

    /// Appends a record to its partition, and returns the offset that it got. It can be read at once. A topic or partition that
    /// is not there is made. To have it at a certain offset, [move the end](MockConsumer::update_end_offsets) there first.
    ///
    /// ```
    /// # use thalweg::simulation::MockConsumer;
    /// # use thalweg::{ConsumerConfig, ProducerRecord, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// let (consumer, mock) = MockConsumer::new(ConsumerConfig::new())?;
    /// mock.update_end_offsets(&[(TopicPartition::new("orders", 3), 42)])?;
    /// let offset = mock.add_record(ProducerRecord::new("orders", "two pears").partition(3).timestamp(1000))?;
    /// assert_eq!(offset, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`Producer::send`](crate::Producer::send) and its acknowledgement.
    pub fn add_record(&self, record: ProducerRecord<'_>) -> Result<Offset> {
        self.0.world.partition(&TopicPartition::new(record.get_topic(), record.get_partition().unwrap_or(0)))?;
        Ok(self.0.world.producer.send(record)?.wait()?.offset)
    }

    /// Has partitions begin at these offsets: the records before are gone. One that ends before its offset has nothing left,
    /// and goes on there. Partitions that are not there are made.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for an offset before the present beginning, or too far behind the end.
    pub fn update_beginning_offsets(&self, offsets: &[(TopicPartition, Offset)]) -> Result<()> {
        offsets.iter().try_for_each(|(name, offset)| {
            let partition = self.0.world.partition(name)?;
            let beginning = partition.log_start()?;
            if *offset < beginning {
                let reason = format!("{name} begins at {beginning} already, and not at {offset}");
                return Err(Error::illegal_argument(reason));
            }
            self.0.world.extend(&partition, *offset)?;
            partition.delete_records(*offset).map(drop)
        })
    }

    /// Has partitions end at these offsets, as if there had been records that are compacted away: the next record gets this
    /// offset. Partitions that are not there are made.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) for an offset before the present end, or too far behind it.
    pub fn update_end_offsets(&self, offsets: &[(TopicPartition, Offset)]) -> Result<()> {
        offsets.iter().try_for_each(|(name, offset)| {
            let partition = self.0.world.partition(name)?;
            let end = partition.log_end()?;
            if *offset < end {
                return Err(Error::illegal_argument(format!("{name} ends at {end} already, and not at {offset}")));
            }
            self.0.world.extend(&partition, *offset)
        })
    }

    /// Has the group share out anew: by its next poll the consumer has exactly these partitions, of the topics that it subscribes
    /// to. Its listener is told as always. It stays like that until the next call; before the first one the consumer has all
    /// partitions of its topics. Partitions that are not there are made.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::simulation::MockConsumer;
    /// # use thalweg::{ConsumerConfig, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// let (mut consumer, mock) = MockConsumer::new(ConsumerConfig::new().group_id("billing"))?;
    /// consumer.subscribe(&["orders"])?;
    /// let orders = [0, 1, 2].map(|number| TopicPartition::new("orders", number));
    /// mock.rebalance(&orders[..2])?;
    /// consumer.poll(Duration::ZERO)?;
    /// assert_eq!(consumer.assignment(), orders[..2]);
    /// mock.rebalance(&orders[1..])?; // somebody else has joined, and got the first
    /// consumer.poll(Duration::ZERO)?;
    /// assert_eq!(consumer.assignment(), orders[1..]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId) if the consumer has no `group.id`, and what
    /// [`create_topic`](Broker::create_topic) refuses.
    pub fn rebalance(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.group()?;
        partitions.iter().try_for_each(|partition| self.0.world.partition(partition).map(drop))?;
        *self.0.world.wanted.lock() = Some(partitions.to_vec());
        // Groups share out anew when somebody comes or goes, and nobody has made the topic that this one wants.
        let mut visitor = self.0.world.broker.consumer(self.0.visitor.clone())?;
        visitor.subscribe(&[Uuid::new_v4().to_string()])?;
        visitor.poll(Duration::ZERO)?;
        visitor.close()
    }

    /// Puts the consumer out of its group, as if it had been silent for too long. Its commits are refused from now on, its next
    /// poll tells the listener that the partitions are lost, and joins anew.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId) if the consumer has no `group.id`,
    /// [`GroupIdNotFound`](ErrorKind::GroupIdNotFound) if it has never joined.
    pub fn lose_partitions(&self) -> Result<()> {
        self.0.world.broker.remove_group_members(self.group()?, None)
    }

    /// Has `task` run at the beginning of the next poll for which none is scheduled yet: the first one in the next poll, the second
    /// one in the poll after that. A poll whose task fails returns that error and does nothing else.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use thalweg::simulation::MockConsumer;
    /// # use thalweg::{ConsumerConfig, Error, ErrorKind, TopicPartition};
    /// # fn main() -> thalweg::Result<()> {
    /// let (mut consumer, mock) = MockConsumer::new(ConsumerConfig::new().group_id("billing"))?;
    /// consumer.subscribe(&["orders"])?;
    /// mock.schedule_poll_task(|_| Ok(()));
    /// mock.schedule_poll_task(|_| {
    ///     let kind = ErrorKind::CorruptRecord { offset: 7, reason: "bad checksum".to_owned() };
    ///     Err(Error::simulated(kind, Some(&TopicPartition::new("orders", 0))))
    /// });
    /// assert!(consumer.poll(Duration::ZERO)?.is_empty());
    /// assert!(consumer.poll(Duration::ZERO).unwrap_err().is_storage());
    /// assert!(consumer.poll(Duration::ZERO)?.is_empty());
    /// # Ok(())
    /// # }
    /// ```
    pub fn schedule_poll_task(&self, task: impl FnOnce(&MockConsumer) -> Result<()> + Send + 'static) {
        let mut tasks = self.0.tasks.lock();
        if !self.is_closed() {
            tasks.push_back(Box::new(task));
        }
    }

    /// As [`Waker::wake`] of the consumer.
    pub fn wake(&self) {
        self.0.waker.wake();
    }

    /// What the group has committed for a partition.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId) if the consumer has no `group.id`.
    pub fn committed(&self, partition: &TopicPartition) -> Result<Option<OffsetAndMetadata>> {
        let group = self.group()?;
        let committed = self.0.world.broker.engine().coordinator.committed(group, std::slice::from_ref(partition))?;
        Ok(committed.into_iter().next().flatten())
    }

    /// Whether the consumer was closed or dropped.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::Acquire)
    }

    /// The clock of this world: [advance](SimulatedClock::advance) it to have time pass between two polls.
    pub fn clock(&self) -> &SimulatedClock {
        &self.0.world.clock
    }

    /// The engine below: for topics with settings of their own, for applications that also produce, and to look at the group.
    pub fn broker(&self) -> &Broker {
        &self.0.world.broker
    }

    fn group(&self) -> Result<&str> {
        self.0.visitor.get_group_id().ok_or_else(|| Error::new(ErrorKind::InvalidGroupId))
    }
}

/// What the consumer holds of its world.
struct Polls(MockConsumer);

impl Script for Polls {
    fn begin_poll(&self, timeout: Duration) -> Result<Duration> {
        let task = self.0.0.tasks.lock().pop_front();
        task.map_or(Ok(()), |task| task(&self.0))?;
        self.0.0.world.run_background();
        Ok(timeout.min(POLL_MAX))
    }

    fn pass_until(&self, until: Option<Instant>) {
        let clock = &self.0.0.world.clock;
        let left = until.map_or(Duration::ZERO, |until| until.saturating_duration_since(clock.instant()));
        clock.advance(left);
        self.0.0.world.run_background();
    }
}

impl Drop for Polls {
    fn drop(&mut self) {
        self.0.0.is_closed.store(true, Ordering::Release);
        let tasks = std::mem::take(&mut *self.0.0.tasks.lock());
        drop(tasks); // they may hold the world, and would never run
    }
}

impl Error {
    /// An error for code under test, such as a [task](MockConsumer::schedule_poll_task) has a poll return.
    pub fn simulated(kind: ErrorKind, partition: Option<&TopicPartition>) -> Self {
        let error = Error::new(kind);
        match partition {
            Some(partition) => error.in_partition(partition),
            None => error,
        }
    }
}

fn assignor(strategy: &AssignmentStrategy) -> Option<Arc<dyn PartitionAssignor>> {
    match strategy {
        AssignmentStrategy::Custom(assignor) => Some(Arc::clone(assignor)),
        built_in => client_assignor(built_in.name()),
    }
}

/// The longest time that a poll takes: one without end has to end, too.
const POLL_MAX: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_goes_with_the_last_of_the_two() {
        for consumer_goes_first in [true, false] {
            let (consumer, mock) = MockConsumer::new(ConsumerConfig::new().group_id("g")).unwrap();
            let directory = mock.0.world.directory().to_owned();
            let own = mock.clone();
            mock.schedule_poll_task(move |_| own.rebalance(&[])); // never runs, and holds the world
            if consumer_goes_first {
                drop(consumer);
                assert!(directory.exists() && mock.is_closed());
                mock.add_record(ProducerRecord::new("t", "v")).unwrap();
                mock.schedule_poll_task({
                    let own = mock.clone();
                    move |_| own.rebalance(&[])
                });
                drop(mock);
            } else {
                drop(mock);
                let mut consumer = consumer;
                consumer.subscribe(&["t"]).unwrap();
                assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
                assert!(directory.exists());
                consumer.close().unwrap();
            }
            assert!(!directory.exists());
        }
    }
}
