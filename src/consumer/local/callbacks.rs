//! The application code that a consumer calls: its rebalance listener and its interceptors.

use crate::config::ConsumerConfig;
use crate::consumer::interceptors::Interceptors;
use crate::consumer::rebalance::RebalanceListener;

/// The listener and the interceptors of a consumer.
pub(super) struct Callbacks {
    listener: Option<Box<dyn RebalanceListener>>,
    /// Whether a listener or commit callback is currently running.
    is_telling: bool,
    interceptors: Interceptors,
}

impl Callbacks {
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        Callbacks { listener: None, is_telling: false, interceptors: Interceptors::new(config) }
    }

    pub(super) fn set_listener(&mut self, listener: Box<dyn RebalanceListener>) {
        self.listener = Some(listener);
    }

    /// Takes the listener, either to call it or to drop it.
    pub(super) fn take_listener(&mut self) -> Option<Box<dyn RebalanceListener>> {
        self.listener.take()
    }

    /// Returns the re-entrancy flag that [`Tells`](crate::consumer::notify::Tells) maintains.
    pub(super) fn is_telling(&mut self) -> &mut bool {
        &mut self.is_telling
    }

    pub(super) fn interceptors(&self) -> &Interceptors {
        &self.interceptors
    }

    /// Calls `close` on the interceptors.
    pub(super) fn close(&mut self) {
        self.interceptors.close();
    }

    /// Leaks the interceptors without calling them.
    pub(super) fn abandon(&mut self) {
        self.interceptors.abandon();
    }
}
