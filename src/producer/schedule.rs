//! Scheduling of records for later delivery.

use super::local::producer::LocalProducer;
use super::local::producer_core::ProducerCore;
use super::partitioner::choose_partition;
use super::producer::{Producer, dispatch};
use crate::client_types::ProducerRecord;
use crate::config::ProducerConfig;
use crate::error::{Error, Result};
use crate::schedule::ScheduleAck;
use crate::topic::{SpaceRequest, WriteKind};
use crate::types::{IntoTimestamp, Timestamp};

impl Producer {
    /// Schedules a record to enter its topic at the time `at`, which is a `SystemTime` or a `Timestamp`.
    ///
    /// The record gets `at` as its timestamp. Until then it is invisible, and can be
    /// [cancelled](crate::Broker::cancel_scheduled). A time in the past is due immediately.
    ///
    /// The scheduled record is written when the call returns, and durable when the acknowledgement resolves. You can
    /// [wait](ScheduleAck::wait) for the acknowledgement, `await` it, or [detach](ScheduleAck::detach) it. The
    /// [manual](crate::manual::jobs#scheduled-records) describes what survives a crash.
    ///
    /// Writing the first record for an hour of the schedule creates a partition, so that call blocks on some syncs. An async task can
    /// avoid that for jobs with [`JobBuilder::delay`](crate::queue::JobBuilder::delay).
    ///
    /// The key determines the partition when the record is due. A custom [partitioner](crate::ProducerConfig::partitioner)
    /// chooses it during this call instead. Interceptors see the record during this call, but are not notified of its result.
    ///
    /// ```
    /// # use std::time::{Duration, SystemTime};
    /// # use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig};
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = Broker::open(dir.path())?;
    /// # broker.create_topic("reminders", 1, TopicConfig::new())?;
    /// # let producer = broker.producer(ProducerConfig::new())?;
    /// let tomorrow = SystemTime::now() + Duration::from_secs(24 * 60 * 60);
    /// let id = producer.schedule_at(ProducerRecord::new("reminders", "water the plants").key("alice"), tomorrow)?.wait()?;
    /// println!("to be cancelled as {id}");
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The record is not scheduled after these errors:
    ///
    /// - [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition). The call does not wait `max.block.ms` for the
    ///   topic.
    /// - [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a negative time or partition, or a header whose name starts
    ///   with `__schedule.`.
    /// - [`InvalidTopic`](crate::ErrorKind::InvalidTopic), [`InvalidRecord`](crate::ErrorKind::InvalidRecord) or
    ///   [`RecordTooLarge`](crate::ErrorKind::RecordTooLarge).
    /// - [`StorageFull`](crate::ErrorKind::StorageFull), [`StoreFull`](crate::ErrorKind::StoreFull) or
    ///   [`Closed`](crate::ErrorKind::Closed).
    ///
    /// The record may be scheduled after [`Storage`](crate::ErrorKind::Storage) or [`Io`](crate::ErrorKind::Io).
    pub fn schedule_at(&self, record: ProducerRecord<'_>, at: impl IntoTimestamp) -> Result<ScheduleAck> {
        self.schedule(record, at.into_timestamp())
    }

    /// The older form of [`schedule_at`](Producer::schedule_at).
    #[doc(hidden)]
    pub fn schedule(&self, record: ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        dispatch!(&self.backend, schedule(record, at))
    }
}

impl LocalProducer {
    pub(super) fn schedule(&self, record: ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        let core = self.core();
        core.check_open()?;
        check_can_schedule(&core.config)?;
        if core.interceptors.is_empty() {
            return core.schedule(&record, at);
        }
        core.schedule(&core.interceptors.on_send(&record).as_record(), at)
    }
}

impl ProducerCore {
    fn schedule(&self, record: &ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        let queues = self.queues.find(self, record.topic)?;
        let now = self.engine.clock.now();
        let size = queues.limits.validate_record_and_estimate_size(record, now, now)? as u64; // the timestamp will be current when the record is due
        let is_chosen_now = must_choose_partition_when_scheduling(record, &self.config);
        let choose = || choose_partition(record, &self.config, &queues.sticky, queues.partition_count());
        let partition = if is_chosen_now { Some(choose()?.partition) } else { None };
        let request = SpaceRequest::new(WriteKind::of_new_data(), size);
        if !self.engine.topics.try_admit(request) {
            self.admit_until(self.max_block_deadline(), request)?;
        }
        self.engine.deferred_appends.finish(record.topic);
        self.engine.jobs.schedule(record, partition, at, None)
    }
}

pub(super) fn check_can_schedule(config: &ProducerConfig) -> Result<()> {
    let reason = "scheduled records cannot be part of a transaction: use a producer without a transactional.id";
    config.get_transactional_id().map_or(Ok(()), |_| Err(Error::illegal_state(reason)))
}

/// Returns whether the record's partition differs from the one that the schedule would choose when the record is due.
pub(super) fn must_choose_partition_when_scheduling(record: &ProducerRecord<'_>, config: &ProducerConfig) -> bool {
    let ignores_key = config.get_partitioner_ignore_keys() && record.key.is_some();
    record.partition.is_some() || config.get_partitioner().is_some() || ignores_key
}
