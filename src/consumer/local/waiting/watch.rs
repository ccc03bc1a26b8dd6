//! What a consumer waits for when there is nothing to return.

use std::time::Instant;

use crate::broker::Engine;
use crate::consumer::local::fetcher::Short;
use crate::consumer::local::subscription::Subscription;
use crate::sync::Arc;
use crate::topic::{Parked, Partition};
use crate::wait::{Ticket, Waiter};

/// Has a consumer's waiter woken when another look may find more. Dropping it ends that.
#[derive(Debug)]
pub(crate) struct Watch {
    engine: Arc<Engine>,
    /// In the lists of the partitions that it reads.
    parked: Parked<Arc<Partition>>,
    /// When to look again in any case; `None`: never.
    until: Option<Instant>,
    /// Has it woken then, where no thread waits that looks at the clock itself.
    ticket: Option<Arc<Ticket>>,
}

impl Watch {
    /// Has `waiter` woken when the missing bytes have come behind what was found, when topics change, and when the broker
    /// closes. That may have happened already: then it is woken at once.
    pub(in crate::consumer::local) fn new(
        engine: &Arc<Engine>,
        waiter: &Arc<Waiter>,
        subscription: &Subscription,
        Short { found, missing }: &Short,
        until: Option<Instant>,
    ) -> Self {
        // Where nothing will come any more there is nothing to wait for.
        let waits = found.iter().filter(|(_, partition, _)| partition.check_goes_on().is_ok());
        let waits = waits.map(|(_, partition, fetched)| (Arc::clone(partition), Some(fetched)));
        let parked = Parked::new(waiter, waits, *missing);
        engine.topics.waiters().add_for_all(waiter);
        let is_outdated = subscription.is_outdated(engine.topics.version());
        let is_gone = found.iter().any(|(_, partition, _)| partition.check_exists().is_err());
        if engine.check_open().is_err() || is_outdated || is_gone {
            waiter.wake();
        }
        Watch { engine: Arc::clone(engine), parked, until, ticket: None }
    }

    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Has the waiter woken when it is time, too.
    pub(super) fn wake_in_time(&mut self) {
        self.ticket = self.until.map(|until| self.engine.deadlines.add(until, self.parked.waiter()));
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.ticket = None;
        self.engine.topics.waiters().remove(self.parked.waiter());
        self.parked.waiter().forget_task(); // which a `Waker` would keep
    }
}
