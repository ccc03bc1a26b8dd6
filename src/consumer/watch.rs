//! What a consumer waits for when there is nothing to return.

use std::time::Instant;

use super::fetcher::Short;
use super::local::LocalConsumer;
use super::position::UNSTABLE_PAUSE;
use crate::broker::Engine;
use crate::sync::Arc;
use crate::topic::{Parked, Partition, Ticket};

/// Has a consumer's waiter woken when another look may find more. Dropping it ends that.
#[derive(Debug)]
pub(super) struct Watch {
    engine: Arc<Engine>,
    /// In the lists of the partitions that it reads.
    parked: Parked<Arc<Partition>>,
    /// When to look again in any case; `None`: never.
    until: Option<Instant>,
    /// Has it woken then, where no thread waits that looks at the clock itself.
    ticket: Option<Arc<Ticket>>,
}

impl Watch {
    pub(super) fn until(&self) -> Option<Instant> {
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

impl LocalConsumer {
    /// Has the waiter woken when the missing bytes have come behind what was found, when topics change, and when the broker
    /// closes. That may have happened already: then it is woken at once. It is time to look again at `deadline`, at the end of
    /// `fetch.max.wait.ms`, for the next automatic commit, and to prove to the group that the consumer is there.
    pub(super) fn watch(&self, Short { found, missing }: &Short, deadline: Option<Instant>) -> Watch {
        let (engine, waiter) = (&self.engine, self.waiting.waiter());
        let proof = self.membership.as_ref().map(|_| engine.clock.instant() + self.config.get_max_poll_interval() / 2);
        let is_unstable = self.subscription.partitions.awake().any(|state| state.position().is_up_to_the_group());
        let stable = is_unstable.then(|| engine.clock.instant() + UNSTABLE_PAUSE);
        let dues = [deadline, self.waiting.fetch_until(), self.auto_commit.next_due(), proof, stable];
        // Where nothing will come any more there is nothing to wait for.
        let waits = found.iter().filter(|(_, partition, _)| partition.check_goes_on().is_ok());
        let waits = waits.map(|(_, partition, fetched)| (Arc::clone(partition), Some(fetched)));
        let parked = Parked::new(waiter, waits, *missing);
        engine.topics.waiters().add_for_all(waiter);
        let is_outdated = self.subscription.is_outdated(engine.topics.version());
        let is_gone = found.iter().any(|(_, partition, _)| partition.check_exists().is_err());
        if engine.check_open().is_err() || is_outdated || is_gone {
            waiter.wake();
        }
        Watch { engine: Arc::clone(engine), parked, until: dues.into_iter().flatten().min(), ticket: None }
    }

    /// Begins the time for which records are held back, if it has not begun; with `is_over` there are none, and it begins
    /// with the next one.
    pub(super) fn time_the_fetch(&mut self, is_over: bool) {
        if is_over {
            self.waiting.end_fetch();
        } else if self.config.get_fetch_min_bytes() > 1 {
            self.waiting.hold_fetch(|| self.engine.clock.instant().checked_add(self.config.get_fetch_max_wait()));
        }
    }
}
