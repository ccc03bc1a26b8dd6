//! The trait for custom partitioners.

use std::fmt;

use super::ProducerRecord;

/// Chooses the partition for records that do not specify one, replacing the built-in partitioner. Set it with
/// [`ProducerConfig::partitioner`](crate::ProducerConfig::partitioner).
///
/// It is called once per record on the sending thread, possibly on many threads concurrently. It is not called for
/// records with an explicit partition. With a custom partitioner, `partitioner.ignore.keys` and
/// `partitioner.adaptive.partitioning.enable` have no effect.
///
/// ```
/// use thalweg::{Partitioner, ProducerConfig, ProducerRecord};
///
/// /// Reserves partition 0 for urgent records.
/// #[derive(Debug)]
/// struct UrgentFirst;
///
/// impl Partitioner for UrgentFirst {
///     fn partition(&self, record: &ProducerRecord<'_>, partitions: i32) -> i32 {
///         let urgent = record.get_headers().any(|(name, _)| name == "urgent");
///         if urgent || partitions == 1 {
///             return 0;
///         }
///         1 + record.get_key().map_or(0, |key| key.len() as i32) % (partitions - 1)
///     }
/// }
///
/// let config = ProducerConfig::new().partitioner(UrgentFirst);
/// ```
pub trait Partitioner: fmt::Debug + Send + Sync {
    /// Returns the partition for this record, counted from 0. `partitions` is the topic's partition count, which is at
    /// least 1.
    ///
    /// A negative result makes `send` fail with [`IllegalArgument`](crate::ErrorKind::IllegalArgument). A partition
    /// that does not exist fails the record with
    /// [`UnknownTopicOrPartition`](crate::ErrorKind::UnknownTopicOrPartition).
    fn partition(&self, record: &ProducerRecord<'_>, partitions: i32) -> i32;
}
