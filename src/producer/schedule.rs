//! Sending for later.

use super::local::LocalProducer;
use super::partitioner::choose;
use super::producer::{Producer, on_side};
use super::shared::Shared;
use crate::client::ProducerRecord;
use crate::error::{Error, Result};
use crate::schedule::ScheduleAck;
use crate::types::Timestamp;

impl Producer {
    /// Has a record enter its topic at a later time, `at`, in milliseconds since 1970. It has that time as its timestamp then.
    /// Until then nobody sees it, and it may be [cancelled](crate::Broker::cancel_scheduled). A time in the past has come already.
    ///
    /// It is in the log when this returns, and durable when the acknowledgement says so: [wait](ScheduleAck::wait) for it, `await`
    /// it, or [let go of it](ScheduleAck::detach). The [manual](crate::manual::schedule) says what survives what.
    ///
    /// The partition is chosen when the time has come, by the key; a [partitioner](crate::ProducerConfig::partitioner) of the
    /// application chooses now. Interceptors see the record now, and are not told what becomes of it.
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
    /// let at = tomorrow.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as i64;
    /// let id = producer.schedule(ProducerRecord::new("reminders", "water the plants").key("alice"), at)?.wait()?;
    /// println!("to be cancelled as {id}");
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The record is not scheduled: [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition), at once and not after
    /// `max.block.ms`; [`IllegalArgument`](crate::ErrorKind::IllegalArgument) for a negative time or partition, and for a header
    /// whose name begins with `__schedule.`; [`InvalidTopic`](crate::ErrorKind::InvalidTopic),
    /// [`InvalidRecord`](crate::ErrorKind::InvalidRecord), [`RecordTooLarge`](crate::ErrorKind::RecordTooLarge),
    /// [`StorageFull`](crate::ErrorKind::StorageFull), [`StoreFull`](crate::ErrorKind::StoreFull),
    /// [`Closed`](crate::ErrorKind::Closed). It may be: [`Storage`](crate::ErrorKind::Storage), [`Io`](crate::ErrorKind::Io).
    pub fn schedule(&self, record: ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        on_side!(&self.side, schedule(record, at))
    }
}

impl LocalProducer {
    pub(super) fn schedule(&self, record: ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        let shared = self.shared();
        shared.check_open()?;
        if shared.transactional.is_some() {
            return Err(Error::illegal_state(
                "a record for later is in no transaction: use a producer without a transactional.id",
            ));
        }
        if shared.interceptors.is_empty() {
            return shared.schedule(&record, at);
        }
        shared.schedule(&shared.interceptors.on_send(&record).as_record(), at)
    }
}

impl Shared {
    fn schedule(&self, record: &ProducerRecord<'_>, at: Timestamp) -> Result<ScheduleAck> {
        let queues = self.queues.find(self, record.topic)?;
        let now = self.engine.clock.now();
        let size = queues.check(record, now, now)? as u64; // its time will be right when it comes
        let ignores_key = self.config.get_partitioner_ignore_keys() && record.key.is_some();
        let is_chosen_now = record.partition.is_some() || self.config.get_partitioner().is_some() || ignores_key;
        let choose = || choose(record, &self.config, &queues.sticky, queues.count());
        let partition = if is_chosen_now { Some(choose()?.partition) } else { None };
        let usage = self.engine.topics.usage();
        if !usage.has_room(size) {
            self.make_room(size, self.deadline())?;
        }
        self.engine.schedule.add(record, partition, at)
    }
}
