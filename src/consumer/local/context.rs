//! The immutable context of a local consumer.

use std::time::Instant;

use crate::broker::Engine;
use crate::config::ConsumerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, Ordering};

/// The broker and the configuration of a consumer, which never change.
pub(super) struct ConsumerContext {
    pub(super) engine: Arc<Engine>,
    pub(super) config: ConsumerConfig,
    /// A number that is unique within the broker, for the default `client.id`.
    consumer_number: u64,
}

impl ConsumerContext {
    /// Creates the context. `config` must already be validated.
    pub(super) fn new(engine: Arc<Engine>, config: ConsumerConfig) -> Self {
        let number = engine.consumers_created.fetch_add(1, Ordering::Relaxed) + 1;
        ConsumerContext { engine, config, consumer_number: number }
    }

    /// Returns a context for a placeholder consumer, which temporarily replaces the real consumer while that is moved
    /// into an application callback.
    pub(super) fn for_placeholder_consumer(&self) -> Self {
        let config = ConsumerConfig::new().enable_auto_commit(false);
        ConsumerContext { engine: Arc::clone(&self.engine), config, consumer_number: self.consumer_number }
    }

    pub(super) fn now(&self) -> Instant {
        self.engine.clock.instant()
    }

    pub(super) fn client_id(&self) -> String {
        self.config.get_client_id(self.consumer_number)
    }

    /// Returns `group.id`, or `InvalidGroupId` if it is not set.
    pub(super) fn group(&self) -> Result<&str> {
        self.config.get_group_id().ok_or_else(|| Error::new(ErrorKind::InvalidGroupId))
    }

    /// Returns `group.id`, for callers that know it is set, such as after subscribing. Otherwise it is empty.
    pub(super) fn group_id_or_empty(&self) -> &str {
        self.config.get_group_id().unwrap_or_default()
    }
}
