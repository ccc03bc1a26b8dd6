//! A request whose records are in a log, and whose response waits for a sync.

use super::wire::{Wire, encode};
use crate::error::Result;
use crate::sync::Arc;
use crate::topic::{Partition, PendingWrite};
use crate::types::Offset;

/// The owner collects these, so that the requests that arrive together share one sync.
pub(crate) struct PendingAppend {
    write: Option<PendingWrite>,
    finish: Box<dyn FnOnce() -> Result<Vec<u8>>>,
}

impl PendingAppend {
    /// `finish` waits for `write`, if there is one, and returns the response.
    pub(crate) fn new<T: Wire>(write: Option<PendingWrite>, finish: impl FnOnce() -> Result<T> + 'static) -> Self {
        PendingAppend { write, finish: Box::new(|| finish().map(|response| encode(&response))) }
    }

    /// Returns the partition and the offset to sync, unless the records are durable enough.
    pub(crate) fn sync_target(&self) -> Option<(Arc<Partition>, Offset)> {
        self.write.as_ref()?.sync_target()
    }

    /// Blocks until the records are durable enough, and returns the encoded response.
    pub(crate) fn finish(self) -> Result<Vec<u8>> {
        (self.finish)()
    }
}
