//! A job that a worker has received through the local socket.

use std::time::{Duration, Instant};

use super::calls::{Claim, DeliveryNumber, EndJob, LeaseTerms, LentJob, RenewJob, SetJobProgress};
use super::pool::{ActiveDelivery, IpcPool};
use crate::clock::{Clock, SystemClock};
use crate::error::{Error, ErrorKind, Result};
use crate::ipc::CallId;
use crate::jobs::JobId;
use crate::queue::end::End;
use crate::queue::job_record::JobRecord;
use crate::queue::signal::effective_end;
use crate::queue::source::{Lease, Pool, reason_for_drop};
use crate::share::{DeliveryStanding, JobLocation, Priority, ShareAck};
use crate::sync::{Arc, Mutex};
use crate::wait::{Completion, Reply, check_may_wait_for_replies};

/// The longest reason of a failure that is sent. The owner stores less than this.
const REASON_BYTES_MAX: usize = 16 << 10;

/// How long a renewal waits for the owner's answer. Without one, the worker assumes that it succeeds.
const RENEWAL_WAIT: Duration = Duration::from_millis(100);

/// The bytes of a request that are reserved for what accompanies a job's result.
const END_OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub(in crate::queue) struct IpcDelivery {
    pool: Arc<IpcPool>,
    /// `None` once the delivery has ended.
    active: Option<ActiveDelivery>,
    record: JobRecord,
    terms: LeaseTerms,
    deadline: Mutex<Instant>,
    result: Mutex<Option<Vec<u8>>>,
    progress: Arc<Mutex<ProgressUpdates>>,
    /// The last renewal that the owner has not answered in time. The next one replaces it.
    unanswered_renewal: Mutex<Option<(CallId, Reply<Duration>)>>,
    /// Whether dropping the delivery releases the job without using an attempt, instead of failing it.
    is_released_on_drop: bool,
}

/// A job has one update of its progress in flight, so that a handler cannot queue them faster than the owner reads them.
#[derive(Debug, Default)]
struct ProgressUpdates {
    is_in_flight: bool,
    unsent: Option<String>,
}

/// Sends the latest progress, unless an update is in flight.
fn send_progress(pool: &Arc<IpcPool>, delivery: DeliveryNumber, updates: &Arc<Mutex<ProgressUpdates>>) -> Result<()> {
    let mut state = updates.lock();
    let is_idle = !state.is_in_flight;
    let Some(text) = state.unsent.take_if(|_| is_idle) else { return Ok(()) };
    let (own_pool, own_updates) = (Arc::downgrade(pool), Arc::clone(updates));
    let on_response = move |_| {
        own_updates.lock().is_in_flight = false;
        let Some(pool) = own_pool.upgrade() else { return };
        let _ = send_progress(&pool, delivery, &own_updates); // the handler's next update reports an error
    };
    pool.client().submit(&SetJobProgress { delivery, text }, on_response)?;
    state.is_in_flight = true;
    Ok(())
}

impl IpcDelivery {
    /// Receives a job on the connection's thread. Dropping it releases it, until a worker has [claimed](Self::claim) it.
    pub(super) fn new(
        active: ActiveDelivery,
        LentJob { record, terms }: LentJob,
        is_for_handler: bool,
    ) -> Result<Self> {
        let (pool, record) = (Arc::clone(&active.pool), JobRecord::from_consumed(&record)?);
        let LeaseTerms { delivery, id, priority, delivery_count, time_left, .. } = terms;
        let location =
            JobLocation { priority, partition: record.topic_partition().partition(), offset: record.offset() };
        let deadline = deadline_after(time_left);
        pool.track(
            Claim { delivery, id, location, delivery_count, time_left, is_for_handler, is_lost: false },
            deadline,
        );
        Ok(IpcDelivery {
            pool,
            active: Some(active),
            record,
            terms,
            deadline: Mutex::new(deadline),
            result: Mutex::default(),
            progress: Arc::default(),
            unanswered_renewal: Mutex::default(),
            is_released_on_drop: true,
        })
    }

    pub(super) fn claim(mut self) -> Self {
        self.is_released_on_drop = false;
        self
    }

    pub(in crate::queue) fn record(&self) -> &JobRecord {
        &self.record
    }

    pub(in crate::queue) fn release_on_drop(&mut self) {
        self.is_released_on_drop = true;
    }

    /// Ends the job. The acknowledgement resolves once the end is in the owner's log, and durable if `waits_for_sync` is set.
    pub(in crate::queue) fn end(mut self, end: End, waits_for_sync: bool) -> ShareAck {
        ShareAck::from_reply(self.send_end(Some(end), waits_for_sync))
    }

    fn send_end(&mut self, end: Option<End>, waits_for_sync: bool) -> Reply<()> {
        if let Err(error) = self.pool.client().check_not_forked() {
            std::mem::forget(self.active.take()); // its locks may be held by a thread of the parent
            return Reply::ready(Err(error));
        }
        let mut end = end.map(|end| effective_end(self, end));
        if let Some(End::Fail(reason) | End::Reject(reason) | End::RetryAfter(_, reason)) = &mut end {
            self.log_failure(reason);
            *reason = crate::share::shorten_failure_reason(reason, REASON_BYTES_MAX).into_owned();
        }
        if end.as_ref().is_none_or(|end| *end == End::Postpone(Duration::ZERO))
            && self.pool.try_return_later(self.terms.delivery)
        {
            self.active = None;
            return Reply::ready(Ok(()));
        }
        let (delivery, offset) = (self.terms.delivery, self.record.offset());
        let in_flight = self.active.take().map(|active| IpcPool::begin_end(active, delivery));
        if let Err(error) = self.pool.check_open() {
            return Reply::ready(Err(error));
        }
        let result = self.result.get_mut().take().filter(|_| end == Some(End::Accept));
        let ((reply, slot), pool) = (Reply::pending(), Arc::clone(&self.pool));
        let session = pool.client().session_number();
        let on_response = move |response: Result<()>| {
            // An earlier owner may have applied the end, and so have forgotten the delivery.
            let may_be_repeated = session != pool.client().session_number();
            slot.complete(response.map_err(|error| {
                match with_offset(error, offset) {
                    error if may_be_repeated && matches!(error.kind(), ErrorKind::InvalidRecordState { .. }) => {
                        Error::new(ErrorKind::ConnectionLost { directory: pool.client().directory().into() })
                            .caused_by(error)
                    }
                    error => error,
                }
            }));
            drop(in_flight);
        };
        let submitted = self.pool.client().submit(&EndJob { delivery, end, result, waits_for_sync }, on_response);
        submitted.map_or_else(|error| Reply::ready(Err(error)), |_| reply)
    }
}

/// Completes the error for a delivery that the owner no longer knows.
fn with_offset(error: Error, offset: i64) -> Error {
    match error.kind() {
        ErrorKind::InvalidRecordState { offset: -1 } => Error::new(ErrorKind::InvalidRecordState { offset }),
        _ => error,
    }
}

fn deadline_after(time_left: Duration) -> Instant {
    SystemClock.instant() + time_left.min(Duration::from_secs(u32::MAX.into()))
}

impl Lease for IpcDelivery {
    fn pool(&self) -> &dyn Pool {
        &*self.pool
    }

    fn id(&self) -> JobId {
        self.terms.id
    }

    fn priority(&self) -> Priority {
        self.terms.priority
    }

    fn delivery_count(&self) -> i16 {
        self.terms.delivery_count
    }

    fn is_last_attempt(&self) -> bool {
        self.terms.is_last_attempt.0
    }

    fn set_progress(&self, text: String) -> Result<()> {
        self.pool.check_open()?;
        self.progress.lock().unsent = Some(text);
        send_progress(&self.pool, self.terms.delivery, &self.progress)
    }

    fn max_result_bytes(&self) -> Result<usize> {
        Ok(self.terms.max_result_bytes.min(self.pool.client().request_bytes_max().saturating_sub(END_OVERHEAD_BYTES)))
    }

    fn set_result(&self, result: Vec<u8>) {
        *self.result.lock() = Some(result);
    }

    fn renew(&self) -> Result<()> {
        let (client, offset) = (self.pool.client(), self.record.offset());
        client.check_open()?;
        let (reply, result) = Reply::pending();
        let id = client.submit(&RenewJob { delivery: self.terms.delivery }, move |answer| result.complete(answer))?;
        // The caller may be a task, so it waits at most once for an owner that hangs, and never for one that is away.
        let earlier = self.unanswered_renewal.lock().take().filter(|(_, reply)| reply.try_get().is_none());
        earlier.as_ref().inspect(|(id, _)| client.cancel(*id));
        let may_wait = earlier.is_none() && client.session().is_some() && check_may_wait_for_replies().is_ok();
        let answer = reply.wait_timeout(if may_wait { RENEWAL_WAIT } else { Duration::ZERO });
        *self.unanswered_renewal.lock() = answer.is_none().then_some((id, reply));
        let is_held = || SystemClock.instant() < self.deadline() && self.standing() != DeliveryStanding::Lost;
        let time_left = match answer {
            Some(renewed) => renewed.map_err(|error| with_offset(error, offset))?,
            None if is_held() => self.terms.time_left,
            None => return Err(Error::new(ErrorKind::InvalidRecordState { offset })),
        };
        let deadline = deadline_after(time_left);
        *self.deadline.lock() = deadline;
        self.pool.on_renewed(self.terms.delivery, deadline);
        Ok(())
    }

    fn deadline(&self) -> Instant {
        *self.deadline.lock()
    }

    fn standing(&self) -> DeliveryStanding {
        self.pool.standing_of(self.terms.delivery)
    }

    fn cancel_grace(&self) -> Duration {
        self.terms.cancel_grace
    }
}

impl Drop for IpcDelivery {
    fn drop(&mut self) {
        if self.active.is_some() {
            self.send_end((!self.is_released_on_drop).then(|| End::Fail(reason_for_drop())), false);
        }
    }
}
