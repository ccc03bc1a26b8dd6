//! Requests to the cluster that run on the transport's lookup thread, so that a poll never waits for a response.

use super::{ClusterConsumer, ConsumerTransport};
use crate::sync::Arc;
use crate::wait::{Completion, OneShot};

/// The pending result of a background request. Dropping the last reference cancels a request that has not started.
pub(super) type BackgroundRequest<T> = Arc<OneShot<T>>;

impl ClusterConsumer {
    /// Runs `request` on the lookup thread. Its completion wakes a waiting poll.
    pub(super) fn request_in_background<T: Clone + Send + 'static>(
        &self,
        request: impl FnOnce(&dyn ConsumerTransport) -> T + Send + 'static,
    ) -> BackgroundRequest<T> {
        let result = BackgroundRequest::<T>::default();
        result.register(&self.waiter);
        let (wanted, transport) = (Arc::downgrade(&result), Arc::clone(&self.transport));
        self.transport.run_in_background(Box::new(move || {
            let Some(result) = wanted.upgrade() else { return };
            let response = request(&*transport);
            drop(transport); // before the wake-up, so that closing the consumer releases the last reference
            result.complete(response);
        }));
        result
    }
}

/// Takes the response of the request in `slot`, if it has arrived.
pub(super) fn take_response<T: Clone>(slot: &mut Option<BackgroundRequest<T>>) -> Option<T> {
    let response = slot.as_ref()?.try_get()?;
    *slot = None;
    Some(response)
}
