//! The application code that a consumer calls: its rebalance listener and its interceptors.

use crate::config::ConsumerConfig;
use crate::consumer::interceptors::Interceptors;
use crate::consumer::rebalance::RebalanceListener;

/// The listener and the interceptors of a consumer.
pub(super) struct ConsumerCallbacks {
    listener: Option<Box<dyn RebalanceListener>>,
    /// Whether a listener or commit callback is currently running.
    is_in_callback: bool,
    interceptors: Interceptors,
}

impl ConsumerCallbacks {
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        ConsumerCallbacks { listener: None, is_in_callback: false, interceptors: Interceptors::new(config) }
    }

    pub(super) fn set_listener(&mut self, listener: Box<dyn RebalanceListener>) {
        self.listener = Some(listener);
    }

    /// Takes the listener, either to call it or to drop it.
    pub(super) fn take_listener(&mut self) -> Option<Box<dyn RebalanceListener>> {
        self.listener.take()
    }

    /// Returns the flag that is set while a rebalance listener or commit callback is running, which detects re-entrant
    /// calls.
    pub(super) fn is_in_callback(&mut self) -> &mut bool {
        &mut self.is_in_callback
    }

    pub(super) fn interceptors(&self) -> &Interceptors {
        &self.interceptors
    }

    /// Calls `close` on the interceptors.
    pub(super) fn close(&mut self) {
        self.interceptors.close();
    }

    /// Leaks the interceptors without calling them.
    pub(super) fn leak_without_closing(&mut self) {
        self.interceptors.leak_without_closing();
    }
}
