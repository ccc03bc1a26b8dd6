//! What a consumer was made with.

use std::time::Instant;

use crate::broker::Engine;
use crate::config::ConsumerConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::{Arc, Ordering};

/// The broker and the settings of a consumer. Nothing in it changes.
pub(super) struct Setup {
    engine: Arc<Engine>,
    config: ConsumerConfig,
    /// Tells the consumer from others without a name.
    number: u64,
}

impl Setup {
    /// `config` was checked.
    pub(super) fn new(engine: Arc<Engine>, config: ConsumerConfig) -> Self {
        let number = engine.consumers.fetch_add(1, Ordering::Relaxed) + 1;
        Setup { engine, config, number }
    }

    /// That of a consumer which does nothing, and keeps the place of this one while it is lent to the application.
    pub(super) fn vacant(&self) -> Self {
        let config = ConsumerConfig::new().enable_auto_commit(false);
        Setup { engine: Arc::clone(&self.engine), config, number: self.number }
    }

    pub(super) fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    pub(super) fn config(&self) -> &ConsumerConfig {
        &self.config
    }

    pub(super) fn now(&self) -> Instant {
        self.engine.clock.instant()
    }

    pub(super) fn client_id(&self) -> String {
        self.config.get_client_id(self.number)
    }

    /// `group.id`, for what cannot do without one.
    pub(super) fn group(&self) -> Result<&str> {
        self.config.get_group_id().ok_or_else(|| Error::new(ErrorKind::InvalidGroupId))
    }

    /// The same where that was checked, as by subscribing.
    pub(super) fn group_name(&self) -> &str {
        self.config.get_group_id().unwrap_or_default()
    }
}
