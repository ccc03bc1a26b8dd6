//! Blocking writes of copies, dead letters and state.

use std::time::Duration;

use super::settings::ClusterQueueSettings;
use super::state::StateChange;
use super::topics::ClusterQueue;
use crate::client_types::OwnedRecord;
use crate::error::{Error, Result};
use crate::producer::{Ack, Producer};
use crate::sync::Arc;

const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The producer's own limit. A job that was pushed compressed can exceed that of its topic, so the cluster decides.
pub(super) const RECORD_BYTES_MAX: usize = 512 << 20;

/// A producer that the application can neither close nor fill.
#[derive(Clone)]
pub(super) struct Writer {
    queue: ClusterQueue,
    producer: Arc<Producer>,
}

fn create_producer(queue: &ClusterQueue, is_batching: bool) -> Result<Arc<Producer>> {
    let config = ClusterQueueSettings::producer_config(RECORD_BYTES_MAX);
    let config = config.max_block(WRITE_TIMEOUT).request_timeout(WRITE_TIMEOUT).delivery_timeout(WRITE_TIMEOUT);
    // A refused copy is repeated alone and compressed, because its original may have fit only in that form.
    let (config, is_compressed) = if is_batching { (config, false) } else { (config.batch_size(1), true) };
    queue.transport.producer(config, is_compressed).map(Arc::new)
}

impl Writer {
    pub(super) fn new(queue: &ClusterQueue) -> Result<Self> {
        Ok(Writer { queue: queue.clone(), producer: create_producer(queue, true)? })
    }

    /// Writes records, and returns one result for each. A record that has failed may be stored all the same.
    pub(super) fn write(&mut self, records: &[&OwnedRecord]) -> Vec<Result<()>> {
        let mut results = self.send_and_wait(records.iter().copied());
        // The cause may be the record's batch, or a producer that has lost its sequence numbers.
        let is_permanent = |result: &Result<()>| result.as_ref().is_err_and(|error| !error.is_retriable());
        if results.iter().any(is_permanent)
            && let [Ok(single), Ok(batching)] =
                [false, true].map(|is_batching| create_producer(&self.queue, is_batching))
        {
            self.producer = single;
            let failed = records.iter().zip(&results).filter(|(_, result)| is_permanent(result));
            let repeated = self.send_and_wait(failed.map(|(record, _)| *record));
            results.iter_mut().filter(|result| is_permanent(result)).zip(repeated).for_each(|(old, new)| *old = new);
            self.producer = batching;
        }
        results
    }

    pub(super) fn write_all(&mut self, records: &[OwnedRecord]) -> Result<()> {
        self.write(&Vec::from_iter(records)).into_iter().collect()
    }

    pub(super) fn write_state(&mut self, changes: &[StateChange]) -> Result<()> {
        self.write_all(&Vec::from_iter(changes.iter().map(|change| change.encode(&self.queue.topics))))
    }

    /// Sends a record, and returns an error that its acknowledgement already has.
    fn send(&self, record: &OwnedRecord) -> Result<Ack> {
        let ack = self.producer.send(record.as_record())?;
        ack.try_wait().transpose().map(|_| ack)
    }

    fn send_and_wait<'a>(&self, records: impl Iterator<Item = &'a OwnedRecord>) -> Vec<Result<()>> {
        // A send to an unreachable topic blocks for the whole timeout, so it is not repeated for each record.
        let mut unreachable: Vec<(&str, Error)> = Vec::new();
        let send = |record: &'a OwnedRecord| match unreachable.iter().find(|(topic, _)| *topic == record.topic) {
            Some((_, error)) => Err(error.clone()),
            None => self.send(record).inspect_err(|error| {
                unreachable.extend(error.is_retriable().then(|| (&*record.topic, error.clone())));
            }),
        };
        let acks: Vec<Result<Ack>> = records.map(send).collect();
        acks.into_iter().map(|ack| ack?.wait().map(drop)).collect()
    }
}
