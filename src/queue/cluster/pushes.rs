//! The pushes of a handle. Those that find the producer's buffer full wait here, so that they neither fail nor block their task.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::job::job_id_of;
use super::transport::QueueTransport;
use crate::client_types::OwnedRecord;
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::jobs::{JobId, Pushed};
use crate::producer::{Ack, Producer};
use crate::sync::{Arc, AtomicUsize, Condvar, Mutex, Ordering};
use crate::wait::{OneShot, Reply};

/// The number of deferred pushes at which a further one blocks, as on a broker.
const DEFERRED_MAX: usize = 1024;

/// How long a push waits for room. This is the producer's `max.block.ms`.
pub(super) const PUSH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Pushes {
    producer: Arc<Producer>,
    transport: Arc<dyn QueueTransport>,
    /// A thread runs while this is not empty. It removes a push only after the producer has it, so that no later one overtakes it.
    deferred: Mutex<VecDeque<Arc<Push>>>,
    /// The length of `deferred`, for the handle's fast check.
    count: Arc<AtomicUsize>,
    on_removed: Condvar,
}

#[derive(Debug)]
struct Push {
    record: OwnedRecord,
    /// The id of a delayed job. Any other job gets its id from its position.
    id: Option<JobId>,
    deadline: Instant,
    result: Arc<OneShot<Result<Pushed>>>,
}

impl Push {
    fn on_sent(&self, sent: Result<Ack>) {
        let (id, result) = (self.id, Arc::clone(&self.result));
        match sent {
            Ok(ack) => ack.on_complete(move |sent| {
                let id = sent.map(|sent| id.unwrap_or_else(|| job_id_of(&sent.partition, sent.offset, sent.timestamp)));
                result.complete(id.map(|id| Pushed { id, is_duplicate: false }));
            }),
            Err(error) => result.complete(Err(error)),
        }
    }
}

impl Pushes {
    pub(super) fn new(
        producer: &Arc<Producer>,
        transport: &Arc<dyn QueueTransport>,
        count: &Arc<AtomicUsize>,
    ) -> Arc<Self> {
        Arc::new(Pushes {
            producer: Arc::clone(producer),
            transport: Arc::clone(transport),
            deferred: Mutex::default(),
            count: Arc::clone(count),
            on_removed: Condvar::new(),
        })
    }

    pub(super) fn push(self: &Arc<Self>, record: OwnedRecord, id: Option<JobId>) -> Result<Reply<Pushed>> {
        let (reply, result) = Reply::pending();
        let push = Push { record, id, deadline: SystemClock.instant() + PUSH_TIMEOUT, result };
        if self.count.load(Ordering::Acquire) == 0 {
            match self.try_send(&push) {
                Err(error) if matches!(error.kind(), ErrorKind::BufferExhausted { .. }) => {}
                sent => {
                    push.on_sent(sent);
                    return Ok(reply);
                }
            }
        }
        self.defer(push).map(|()| reply)
    }

    fn try_send(&self, push: &Push) -> Result<Ack> {
        self.producer.try_send(push.record.as_record()).map_err(|refused| refused.error)
    }

    fn defer(self: &Arc<Self>, push: Push) -> Result<()> {
        let mut deferred = self.deferred.lock();
        while DEFERRED_MAX <= deferred.len() {
            let Some(left) = push.deadline.checked_duration_since(SystemClock.instant()) else {
                let what = format!(
                    "the job was not pushed, because the cluster has not taken the earlier ones within {PUSH_TIMEOUT:?}"
                );
                return Err(Error::timeout(what));
            };
            self.on_removed.wait_for(&mut deferred, left);
        }
        if deferred.is_empty() {
            let own = Arc::clone(self);
            self.transport.spawn(Box::new(move || own.send_deferred()))?;
        }
        deferred.push_back(Arc::new(push));
        self.count.store(deferred.len(), Ordering::Release);
        Ok(())
    }

    fn send_deferred(&self) {
        let mut next = self.deferred.lock().front().cloned();
        while let Some(push) = next {
            // In an outage, each push would otherwise add its own wait to those of the others.
            let may_wait = SystemClock.instant() < push.deadline;
            let sent = if may_wait { self.producer.send(push.record.as_record()) } else { self.try_send(&push) };
            let mut deferred = self.deferred.lock();
            deferred.pop_front();
            self.count.store(deferred.len(), Ordering::Release);
            next = deferred.front().cloned();
            drop(deferred);
            self.on_removed.notify_all();
            push.on_sent(sent);
        }
    }

    /// Returns a reply that arrives when all earlier pushes have their results.
    pub(super) fn flush(self: &Arc<Self>) -> Reply<()> {
        let ((reply, result), own) = (Reply::pending(), Arc::clone(self));
        let spawned = self.transport.spawn(Box::new(move || {
            own.finish(2 * PUSH_TIMEOUT);
            result.complete(own.producer.flush());
        }));
        spawned.map_or_else(|error| Reply::ready(Err(error)), |()| reply)
    }

    /// Waits up to `timeout` until the producer has the pushes that are deferred now.
    pub(super) fn finish(&self, timeout: Duration) {
        let mut deferred = self.deferred.lock();
        let Some(last) = deferred.back().cloned() else { return };
        self.on_removed.wait_while_for(
            &mut deferred,
            |deferred| deferred.iter().any(|push| Arc::ptr_eq(push, &last)),
            timeout,
        );
    }
}
