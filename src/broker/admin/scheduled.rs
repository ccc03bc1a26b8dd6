//! Cancellation of scheduled records.

use crate::broker::Broker;
use crate::error::Result;
use crate::schedule::ScheduledId;

impl Broker {
    /// Cancels a [scheduled](crate::Producer::schedule_at) record, and returns whether it was cancelled in time.
    ///
    /// If the result is true, the record never enters its topic. It is false if the record is already due, or if no record has
    /// this id. The cancellation is durable when the call returns.
    ///
    /// ```
    /// use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig};
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// let broker = Broker::open(dir.path())?;
    /// broker.create_topic("reminders", 1, TopicConfig::new())?;
    /// let producer = broker.producer(ProducerConfig::new())?;
    /// let new_year_2100 = 4_102_444_800_000;
    /// let id = producer.schedule_at(ProducerRecord::new("reminders", "fireworks"), new_year_2100)?.wait()?;
    /// assert!(broker.cancel_scheduled(id)?);
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`StorageFull`](crate::ErrorKind::StorageFull) or another disk error. The record may or may not be cancelled, and you
    ///   can repeat the call.
    /// - [`Closed`](crate::ErrorKind::Closed) if the broker is closed.
    pub fn cancel_scheduled(&self, id: ScheduledId) -> Result<bool> {
        self.engine_if_open()?.jobs.cancel_scheduled(id)
    }
}
