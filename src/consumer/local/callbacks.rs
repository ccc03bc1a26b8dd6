//! The application's code that a consumer calls.

use crate::config::ConsumerConfig;
use crate::consumer::interceptors::Interceptors;
use crate::consumer::rebalance::RebalanceListener;

/// The listener and the interceptors of a consumer.
pub(super) struct Callbacks {
    listener: Option<Box<dyn RebalanceListener>>,
    /// Whether a listener or a callback of the application is being told something.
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

    /// Takes the listener out: to call it, or for good.
    pub(super) fn take_listener(&mut self) -> Option<Box<dyn RebalanceListener>> {
        self.listener.take()
    }

    /// The flag that [`Tells`](crate::consumer::notify::Tells) keeps.
    pub(super) fn is_telling(&mut self) -> &mut bool {
        &mut self.is_telling
    }

    pub(super) fn interceptors(&self) -> &Interceptors {
        &self.interceptors
    }

    /// Tells the interceptors that the consumer is closed.
    pub(super) fn close(&mut self) {
        self.interceptors.close();
    }

    /// Lets go of the interceptors without a call.
    pub(super) fn abandon(&mut self) {
        self.interceptors.abandon();
    }
}
