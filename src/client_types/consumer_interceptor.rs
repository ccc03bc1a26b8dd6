//! The hook for observing or changing polled records, and for observing offset commits.

use std::fmt;

use super::OffsetAndMetadata;
use crate::types::{ConsumedRecord, TopicPartition};

/// Observes or changes records before `poll` returns them, and observes offset commits. Register interceptors with
/// [`ConsumerConfig::interceptor`](crate::ConsumerConfig::interceptor). They are called in the order of registration.
///
/// An interceptor runs on the consumer's thread, inside the consumer's calls, so it must not wait for that consumer. If
/// it panics, a warning is logged and its input is passed on unchanged. It does not affect positions: a record that it
/// removes counts as consumed. It sees records again after a seek, and also from a record that failed to deserialize
/// onward. Each record is copied once per interceptor.
///
/// Follows Kafka's `ConsumerInterceptors`.
///
/// ```
/// use thalweg::{ConsumedRecord, ConsumerConfig, ConsumerInterceptor};
///
/// /// Keeps only the records of one tenant.
/// #[derive(Debug)]
/// struct Tenant(&'static str);
///
/// impl ConsumerInterceptor for Tenant {
///     fn on_consume(&self, mut records: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
///         let tenant = Some(self.0.as_bytes());
///         records.retain(|record| record.headers.iter().any(|(name, value)| name == "tenant" && value.as_deref() == tenant));
///         records
///     }
/// }
///
/// let config = ConsumerConfig::new().interceptor(Tenant("acme"));
/// ```
pub trait ConsumerInterceptor: fmt::Debug + Send + Sync {
    /// Returns the records to use instead of `records`, which are the result of one poll, grouped by partition. The
    /// next interceptor receives the result. Records may be removed, added or replaced. The default returns them
    /// unchanged.
    fn on_consume(&self, records: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
        records
    }

    /// Called with the committed offsets once a commit is durable, including automatic commits.
    fn on_commit(&self, offsets: &[(TopicPartition, OffsetAndMetadata)]) {
        let _ = offsets;
    }

    /// Called when a consumer closes, once for each consumer created with the configuration.
    fn close(&self) {}
}
