//! The admission of a producer's records to a full store.

use std::time::Instant;

use super::producer_core::ProducerCore;
use crate::broker::Engine;
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::{Partition, Patience, Refusal, SpaceRequest, WriteKind};

/// A record that the store has not admitted at once.
#[derive(Debug)]
pub(in crate::producer) struct UnadmittedRecord {
    pub(super) kind: WriteKind,
    pub(super) bytes: u64,
    /// The bytes of the partition's earlier batches that the store does not count yet.
    pub(super) backlog_bytes: u64,
    pub(super) target: Option<Arc<Partition>>,
}

impl UnadmittedRecord {
    pub(in crate::producer) fn request(&self) -> SpaceRequest<'_> {
        SpaceRequest::new(self.kind, self.bytes).with_overhead(&self.backlog_bytes).with_target(self.target.as_slice())
    }

    /// Makes room for the record without waiting for other threads to free some. The caller must hold no lock.
    pub(in crate::producer) fn admit_without_waiting(&self, engine: &Engine) -> Result<()> {
        engine.topics.admit(self.request(), Patience::Evict).map_err(Refusal::report)
    }
}

impl ProducerCore {
    /// Admits a write of this producer. Under the policy `block`, it waits until `deadline`, or until the producer closes.
    #[cold]
    pub(in crate::producer) fn admit_until(&self, deadline: Option<Instant>, request: SpaceRequest<'_>) -> Result<()> {
        self.write_batches_that_count_toward_store_limit();
        let patience = Patience::Wait { deadline, is_cancelled: &|| self.check_open().is_err() };
        let admitted = self.engine.topics.admit(request, patience);
        self.check_open()?;
        admitted.map_err(Refusal::report)
    }

    /// Writes the deferred batches that take space in a full store, because only records in a log can be evicted or compacted.
    pub(in crate::producer) fn write_batches_that_count_toward_store_limit(&self) {
        if 0 < self.engine.topics.disk_usage().deferred_bytes() {
            self.write_deferred_batches();
        }
    }
}
