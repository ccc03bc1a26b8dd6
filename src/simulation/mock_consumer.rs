//! A test double for consumers.

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use super::SimulatedClock;
use super::world::MockEngine;
use crate::assignor::client_assignor;
use crate::broker::Broker;
use crate::client_types::{OffsetAndMetadata, ProducerRecord};
use crate::clock::Clock;
use crate::config::{AssignmentStrategy, ConsumerConfig, GroupProtocol};
use crate::consumer::{Consumer, MockScript};
use crate::error::{Error, ErrorKind, Result};
use crate::random::random_uuid;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::types::{Offset, TopicPartition};
use crate::wait::Waker;

/// Controls the environment of a [`Consumer`] under test: the available records, its assignment, and events during its
/// polls.
///
/// The consumer is a real one. It runs on its own engine in a temporary directory, which is deleted once both the
/// consumer and the mock are dropped. Positions, commits, rebalances, listeners, interceptors and
/// [`typed::Consumer`](crate::typed::Consumer) therefore behave as in production. Clones share the same environment.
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
/// The mock has no background threads and never really waits. A poll that finds no records returns immediately, and
/// advances the [`clock`](MockConsumer::clock) by its timeout, up to one hour. Background tasks run inside polls. A
/// consumer that lets `max.poll.interval.ms` pass between two polls is removed from its group.
#[derive(Clone)]
pub struct MockConsumer(Arc<MockState>);

struct MockState {
    /// The configuration of the temporary member that joins the group to trigger a rebalance.
    rebalance_trigger_consumer_config: ConsumerConfig,
    /// One task for each of the next polls, in order. None is added after the consumer is closed.
    tasks: Mutex<VecDeque<PollTask>>,
    waker: Waker,
    /// Set once, when the consumer is closed or dropped.
    is_closed: AtomicBool,
    engine: MockEngine,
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
    /// Creates a consumer and the mock that controls it. No topics exist initially.
    ///
    /// # Errors
    ///
    /// The errors of [`Broker::consumer`], and I/O errors from creating the temporary directory.
    pub fn new(mut config: ConsumerConfig) -> Result<(Consumer, Self)> {
        let engine = MockEngine::open()?;
        let mut member_config = ConsumerConfig::new().group_protocol(config.get_group_protocol());
        if let Some(group) = config.get_group_id() {
            member_config = member_config.group_id(group);
        }
        if config.get_group_protocol() == GroupProtocol::Classic {
            let base_assignor = config.get_partition_assignment_strategy().iter().map(client_assignor);
            let strategies: Vec<_> = base_assignor
                .map(|base_assignor| AssignmentStrategy::Custom(engine.wrap_in_scripted_assignor(base_assignor)))
                .collect();
            member_config = member_config.partition_assignment_strategy(strategies.clone());
            config = config.partition_assignment_strategy(strategies);
        }
        let mut consumer = engine.broker.consumer(config)?;
        let mock = MockConsumer(Arc::new(MockState {
            rebalance_trigger_consumer_config: member_config,
            tasks: Mutex::default(),
            waker: consumer.waker(),
            is_closed: AtomicBool::new(false),
            engine,
        }));
        consumer.set_mock_script(Arc::new(PollHooks(mock.clone())));
        Ok((consumer, mock))
    }

    /// Appends a record and returns its offset. The record is readable immediately. A missing topic or partition is
    /// created. To choose the offset, [move the end offset](MockConsumer::update_end_offsets) first.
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
    /// The errors of [`Producer::send`](crate::Producer::send) and of its acknowledgement.
    pub fn add_record(&self, record: ProducerRecord<'_>) -> Result<Offset> {
        self.0.engine.partition(&TopicPartition::new(record.get_topic(), record.get_partition().unwrap_or(0)))?;
        self.0.engine.send(record)
    }

    /// Sets the log start offsets of partitions, deleting earlier records. A partition that ends before the given
    /// offset becomes empty and continues at that offset. Missing partitions are created.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if an offset is below the current log start offset, or too far
    /// beyond the end.
    pub fn update_beginning_offsets(&self, offsets: &[(TopicPartition, Offset)]) -> Result<()> {
        offsets.iter().try_for_each(|(name, offset)| {
            let partition = self.0.engine.partition(name)?;
            let beginning = partition.log_start()?;
            if *offset < beginning {
                let reason = format!("cannot move the start of {name} back to {offset}: it is already at {beginning}");
                return Err(Error::illegal_argument(reason));
            }
            self.0.engine.advance_end_offset_to(&partition, *offset)?;
            partition.delete_records(*offset).map(drop)
        })
    }

    /// Sets the end offsets of partitions, as if the skipped records had been compacted away. The next record gets the
    /// given offset. Missing partitions are created.
    ///
    /// # Errors
    ///
    /// [`IllegalArgument`](ErrorKind::IllegalArgument) if an offset is below the current end offset, or too far beyond
    /// it.
    pub fn update_end_offsets(&self, offsets: &[(TopicPartition, Offset)]) -> Result<()> {
        offsets.iter().try_for_each(|(name, offset)| {
            let partition = self.0.engine.partition(name)?;
            let end = partition.log_end()?;
            if *offset < end {
                return Err(Error::illegal_argument(format!(
                    "cannot move the end of {name} back to {offset}: it is already at {end}"
                )));
            }
            self.0.engine.advance_end_offset_to(&partition, *offset)
        })
    }

    /// Triggers a rebalance that assigns the consumer exactly these partitions, as far as it subscribes to their
    /// topics. It takes effect in the next poll and calls the rebalance listener as usual.
    ///
    /// The assignment stays until the next call. Before the first call, the consumer gets all partitions of its topics.
    /// Missing partitions are created.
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
    /// mock.rebalance(&orders[1..])?; // as if another member had joined and taken partition 0
    /// consumer.poll(Duration::ZERO)?;
    /// assert_eq!(consumer.assignment(), orders[1..]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId) if the consumer has no `group.id`, and the errors of
    /// [`create_topic`](Broker::create_topic).
    pub fn rebalance(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.group()?;
        partitions.iter().try_for_each(|partition| self.0.engine.partition(partition).map(drop))?;
        *self.0.engine.requested_assignment.lock() = Some(partitions.to_vec());
        // Force a rebalance by letting a member join and leave. It subscribes to a nonexistent topic, so it gets no
        // partitions.
        let mut member = self.0.engine.broker.consumer(self.0.rebalance_trigger_consumer_config.clone())?;
        member.subscribe(&[random_uuid().to_string()])?;
        member.poll(Duration::ZERO)?;
        member.close()
    }

    /// Removes the consumer from its group, as if its session had timed out. Its commits are then rejected. Its next
    /// poll reports the partitions as lost to the listener, and rejoins the group.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId) if the consumer has no `group.id`,
    /// [`GroupIdNotFound`](ErrorKind::GroupIdNotFound) if it has never joined.
    pub fn lose_partitions(&self) -> Result<()> {
        self.0.engine.broker.remove_group_members(self.group()?, None)
    }

    /// Schedules `task` to run at the start of a future poll. Each poll runs one task, in the order of scheduling. If
    /// the task fails, the poll returns that error and does nothing else.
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

    /// Interrupts the consumer's poll, like [`Waker::wake`].
    pub fn wake(&self) {
        self.0.waker.wake();
    }

    /// Returns the group's committed offset for a partition.
    ///
    /// # Errors
    ///
    /// [`InvalidGroupId`](ErrorKind::InvalidGroupId) if the consumer has no `group.id`.
    pub fn committed(&self, partition: &TopicPartition) -> Result<Option<OffsetAndMetadata>> {
        let group = self.group()?;
        let committed = self.0.engine.broker.engine().coordinator.committed(group, std::slice::from_ref(partition))?;
        Ok(committed.into_iter().next().flatten())
    }

    /// Returns whether the consumer was closed or dropped.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::Acquire)
    }

    /// Returns the simulated clock. [Advance](SimulatedClock::advance) it to let time pass between polls.
    pub fn clock(&self) -> &SimulatedClock {
        &self.0.engine.clock
    }

    /// Returns the underlying broker, for example to create topics with custom settings, to produce, or to inspect the
    /// group.
    pub fn broker(&self) -> &Broker {
        &self.0.engine.broker
    }

    fn group(&self) -> Result<&str> {
        self.0.rebalance_trigger_consumer_config.get_group_id().ok_or_else(|| Error::new(ErrorKind::InvalidGroupId))
    }
}

/// The hooks through which the consumer's polls drive the mock.
struct PollHooks(MockConsumer);

impl MockScript for PollHooks {
    fn begin_poll(&self, timeout: Duration) -> Result<Duration> {
        let task = self.0.0.tasks.lock().pop_front();
        task.map_or(Ok(()), |task| task(&self.0))?;
        self.0.0.engine.run_background_tasks();
        Ok(timeout.min(SIMULATED_POLL_DURATION_MAX))
    }

    fn advance_clock_to(&self, until: Option<Instant>) {
        let clock = &self.0.0.engine.clock;
        let left = until.map_or(Duration::ZERO, |until| until.saturating_duration_since(clock.instant()));
        self.0.0.engine.advance_clock(left);
        self.0.0.engine.run_background_tasks();
    }
}

impl Drop for PollHooks {
    fn drop(&mut self) {
        self.0.0.is_closed.store(true, Ordering::Release);
        let tasks = std::mem::take(&mut *self.0.0.tasks.lock());
        drop(tasks); // they may hold clones of the mock, and would never run
    }
}

impl Error {
    /// Creates an error to inject into code under test, for example from a [poll
    /// task](MockConsumer::schedule_poll_task).
    pub fn simulated(kind: ErrorKind, partition: Option<&TopicPartition>) -> Self {
        let error = Error::new(kind);
        match partition {
            Some(partition) => error.in_partition(partition),
            None => error,
        }
    }
}

/// The maximum simulated duration of a poll, so that a poll without a timeout also returns.
const SIMULATED_POLL_DURATION_MAX: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_consumer_and_mock_deletes_the_temporary_directory() {
        for drop_consumer_first in [true, false] {
            let (consumer, mock) = MockConsumer::new(ConsumerConfig::new().group_id("g")).unwrap();
            let directory = mock.0.engine.directory().to_owned();
            let own = mock.clone();
            mock.schedule_poll_task(move |_| own.rebalance(&[])); // never runs, and holds a clone of the mock
            if drop_consumer_first {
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
