//! The operations that a queue needs from a Kafka client library.

use std::fmt;
use std::time::Duration;

use crate::config::ProducerConfig;
use crate::error::Result;
use crate::producer::Producer;
use crate::types::{ConsumedRecord, Offset, TopicPartition};
use crate::wait::Deadlines;

/// A connection to a cluster.
pub(crate) trait ShareTransport: fmt::Debug + Send + Sync {
    /// Creates a member of the share group `queue` that subscribes to the topic `queue`.
    fn join(&self, queue: &str) -> Result<Box<dyn ShareClient>>;

    fn producer(&self, config: ProducerConfig) -> Result<Producer>;

    /// Starts the thread of a member.
    fn spawn(&self, run: Box<dyn FnOnce() + Send>) -> Result<()>;

    fn deadlines(&self) -> &Deadlines;

    /// Fails if the connection has been closed.
    fn check_open(&self) -> Result<()>;
}

/// A share consumer. Dropping it leaves the group, and releases the records that it has not accepted.
pub(crate) trait ShareClient {
    /// Waits up to `timeout` for records, after all records of the last poll were accepted. The fetch continues after a timeout,
    /// and a later poll returns its records.
    ///
    /// # Errors
    ///
    /// Only errors that do not pass by themselves.
    fn poll(&mut self, timeout: Duration) -> Result<Vec<FetchedRecord>>;

    /// Accepts records, and waits for the cluster's response. Returns one result for each record.
    fn accept(&mut self, records: &[(&TopicPartition, Offset)]) -> Vec<Result<()>>;
}

/// A record that a share consumer has acquired.
#[derive(Debug)]
pub(crate) struct FetchedRecord {
    pub(crate) record: ConsumedRecord,
    /// How often Kafka has delivered the record, including this time.
    pub(crate) delivery_count: i16,
    /// Why the record cannot be decoded. It then has only its position.
    pub(crate) corruption: Option<String>,
}
