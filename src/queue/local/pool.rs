//! The state that the workers of one pool share, and their acquisitions.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::task::Poll;
use std::time::Duration;

use super::delivery::LocalDelivery;
use super::exchange::{ExchangeSlot, JobExchanger};
use super::idle::IdleWorkers;
use crate::broker::Engine;
use crate::clock::Clock;
use crate::error::Result;
use crate::jobs::JobId;
use crate::queue::end::End;
use crate::queue::gate::PoolGate;
use crate::queue::ipc::calls::Claim;
use crate::queue::source::Pool;
use crate::queue::yielding::{yield_now, yield_periodically};
use crate::record::Record;
use crate::share::{AcquireRequest, AcquiredRecords, ShareMember, StagedAcquisition};
use crate::sync::Arc;
use crate::wait::{Deadlines, Waiter, Waiters};

/// The end or the renewal that follows a claim may have been sent in time, while no broker was open.
const CLAIM_LOCK_MIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(in crate::queue) struct WorkerPool {
    pub(super) engine: Arc<Engine>,
    share_member: Arc<ShareMember>,
    /// The acquisition lock duration, or `None` to use the job timeout in the queue's settings.
    lock_duration: Option<Duration>,
    /// Whether the workers are in another process, and claim their jobs again from the next broker.
    lends_jobs: bool,
    idle_workers: IdleWorkers,
    exchanger: JobExchanger,
    gate: PoolGate,
}

impl WorkerPool {
    pub(in crate::queue) fn new(
        engine: Arc<Engine>,
        share_member: Arc<ShareMember>,
        lock_duration: Option<Duration>,
        lends_jobs: bool,
    ) -> Arc<Self> {
        let (idle_workers, exchanger, gate) = Default::default();
        Arc::new(WorkerPool { engine, share_member, lock_duration, lends_jobs, idle_workers, exchanger, gate })
    }

    /// Returns a delivery for a job that a worker in another process has been running since before it connected.
    pub(in crate::queue) fn reclaim(self: &Arc<Self>, claim: &Claim) -> Result<Option<LocalDelivery>> {
        let request = self.acquire_request(claim.is_for_handler);
        let request =
            AcquireRequest { lock_duration: request.lock_duration.min(claim.time_left.max(CLAIM_LOCK_MIN)), ..request };
        let is_same_job =
            |topic_id, record: &Record<'_>| JobId::of_record(topic_id, claim.location, record) == claim.id;
        let found =
            self.share_member.reclaim(claim.location, claim.delivery_count, !claim.is_lost, request, is_same_job)?;
        Ok(found.map(|acquired| {
            self.gate.enter();
            LocalDelivery::new(self, acquired)
        }))
    }

    /// Returns the duration of a worker's acquisition lock.
    pub(super) fn lock_duration(&self) -> Duration {
        self.lock_duration.unwrap_or_else(|| self.share_member.group.job_timeout())
    }

    fn acquire_request(&self, is_for_in_process_handler: bool) -> AcquireRequest {
        AcquireRequest {
            member_number: self.share_member.member_number,
            max_records: 1,
            max_bytes: usize::MAX,
            whole_batches: false,
            is_first_record_of_poll: true,
            lock_duration: self.lock_duration(),
            is_for_in_process_handler,
            is_lent: self.lends_jobs,
        }
    }

    /// Stages the acquisition of a handler's next job. Its previous delivery must still be active, so that a concurrent
    /// `close` waits for this acquisition.
    pub(super) fn stage_next_job(&self) -> Option<StagedAcquisition> {
        if self.gate.is_closing() || self.engine.check_open().is_err() {
            return None;
        }
        self.share_member.try_stage_acquisition(self.acquire_request(true))
    }

    /// Ends a handler's job, and returns its next job if one is available now. A failure to end the job is logged.
    pub(in crate::queue) fn exchange(
        &self,
        slot: &ExchangeSlot,
        mut job: Box<LocalDelivery>,
        end: End,
    ) -> Option<Box<LocalDelivery>> {
        let (action, _) = job.prepare_end(end); // an error has failed the job, and is logged
        let mut next = self.exchanger.exchange(self, slot, job, action)?;
        self.admit(&mut next).then_some(next)
    }

    /// Returns whether a job that was just acquired may start. If not, dropping it releases it without using an attempt.
    ///
    /// A `close` waits for an acquisition only during its grace period, so it may have returned meanwhile.
    fn admit(&self, job: &mut LocalDelivery) -> bool {
        let is_closing = self.gate.is_closing();
        if is_closing {
            job.release_on_drop();
        }
        !is_closing
    }

    /// Acquires one record. If `is_for_in_process_handler` is set, a record is skipped while a job handler is still
    /// processing an earlier delivery of it, or of another record with the same key.
    pub(in crate::queue) fn acquire(
        self: &Arc<Self>,
        is_for_in_process_handler: bool,
    ) -> Result<Option<LocalDelivery>> {
        self.acquire_with(is_for_in_process_handler, |request| self.share_member.acquire(request))
    }

    /// Acquires one record on an executor, and yields while many records must be passed over.
    async fn acquire_in_task(self: &Arc<Self>, is_for_in_process_handler: bool) -> Result<Option<LocalDelivery>> {
        loop {
            let mut is_pending = false;
            let acquire = |request| {
                let Poll::Ready(acquired) = self.share_member.acquire_briefly(request)? else {
                    is_pending = true;
                    return Ok(None);
                };
                Ok(acquired)
            };
            let (taken, _) =
                self.engine.offload.defer_blocking_steps(|| self.acquire_with(is_for_in_process_handler, acquire));
            if !is_pending {
                return taken;
            }
            drop(taken);
            yield_now().await;
            self.prepare_acquisition().await?;
        }
    }

    fn acquire_with(
        self: &Arc<Self>,
        is_for_in_process_handler: bool,
        acquire: impl FnOnce(AcquireRequest) -> Result<Option<AcquiredRecords>>,
    ) -> Result<Option<LocalDelivery>> {
        self.engine.check_open()?;
        self.gate.enter();
        let request = self.acquire_request(is_for_in_process_handler);
        let acquire = || if self.gate.is_closing() { Ok(None) } else { acquire(request) };
        match catch_unwind(AssertUnwindSafe(acquire)) {
            Ok(Ok(Some(acquired))) => {
                let mut job = LocalDelivery::new(self, acquired);
                Ok(self.admit(&mut job).then_some(job))
            }
            nothing => {
                self.gate.leave();
                #[cfg(feature = "cron")]
                self.engine.jobs.declaration_waits().on_idle_worker(self.group_name(), || self.clock().instant());
                nothing.unwrap_or_else(|panic| resume_unwind(panic)).map(|_| None)
            }
        }
    }

    pub(in crate::queue) fn acquire_within(
        self: &Arc<Self>,
        timeout: Duration,
        is_for_in_process_handler: bool,
    ) -> Result<Option<LocalDelivery>> {
        let clock = &self.engine.clock;
        let deadline = clock.instant().checked_add(timeout);
        if let Some(delivery) = self.acquire(is_for_in_process_handler)? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        let idle_entry = self.idle_workers.register_idle_worker(&waiter);
        loop {
            let must_watch = idle_entry.is_first_idle_worker();
            let _watch = must_watch.then(|| self.share_member.watch_for_available_records(&waiter)).transpose()?;
            let taken = self.acquire(is_for_in_process_handler)?;
            let is_timed_out = || deadline.is_some_and(|deadline| deadline <= clock.instant());
            if taken.is_some() || self.gate.is_closing() || is_timed_out() {
                #[cfg(feature = "cron")]
                if taken.is_none() && self.engine.jobs.push_missed_runs_for_worker(self.group_name()) {
                    continue;
                }
                return Ok(taken);
            }
            waiter.wait_until(deadline);
        }
    }

    pub(in crate::queue) async fn take_async(self: &Arc<Self>) -> Result<Option<LocalDelivery>> {
        yield_periodically().await;
        self.prepare_acquisition().await?;
        if let Some(delivery) = self.acquire_in_task(false).await? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        loop {
            // An async task registers its own waiter instead of joining the queue of idle worker threads. Its future
            // may stop being polled at any time, so other workers must not depend on it to wake them.
            let _watch = self.share_member.watch_for_available_records(&waiter)?;
            let taken = self.acquire_in_task(false).await?;
            if taken.is_some() || self.gate.is_closing() {
                return Ok(taken);
            }
            waiter.woken().await;
            self.prepare_acquisition().await?;
        }
    }

    async fn prepare_acquisition(&self) -> Result<()> {
        self.engine.check_open()?;
        if !self.gate.is_closing() {
            self.share_member.prepare_acquisition(&self.engine.offload).await;
        }
        Ok(())
    }

    pub(in crate::queue) fn release_all_in_task(&self) -> Result<u64> {
        self.engine.offload.defer_blocking_steps(|| self.release_all()).0
    }

    /// Waits for the next record for an async handler. Only the first of the `idle` workers waits on the log.
    pub(in crate::queue) async fn take_for_async_handler(
        self: &Arc<Self>,
        idle: &IdleWorkers,
    ) -> Result<Option<LocalDelivery>> {
        yield_periodically().await;
        if let Some(delivery) = self.acquire_for_async_handler().await? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        let idle_entry = idle.register_idle_worker(&waiter);
        loop {
            if idle_entry.is_first_idle_worker() {
                if self.share_member.must_resolve_subscription() {
                    let member = Arc::clone(&self.share_member);
                    self.engine.offload.run(move || member.prefetch()).await;
                }
                let _watch = self.share_member.watch_for_available_records(&waiter)?;
                let taken = self.acquire_for_async_handler().await?;
                if taken.is_some() || self.gate.is_closing() {
                    return Ok(taken); // leaving the idle queue wakes the next worker
                }
                waiter.woken().await;
            } else {
                waiter.woken().await;
            }
        }
    }

    /// Acquires one record, on the timer thread if that may have to wait for the disk.
    async fn acquire_for_async_handler(self: &Arc<Self>) -> Result<Option<LocalDelivery>> {
        self.engine.check_open()?;
        if !self.share_member.acquisition_may_block() {
            return self.acquire_in_task(true).await;
        }
        let this = Arc::clone(self);
        let acquire = move || {
            this.share_member.prefetch();
            let mut taken = this.acquire(true)?;
            taken.iter_mut().for_each(LocalDelivery::release_on_drop); // in case the task is dropped meanwhile
            Ok(taken)
        };
        let taken = self.engine.offload.run(acquire).await?;
        Ok(taken.and_then(|mut job| self.admit(&mut job).then_some(job)))
    }

    /// Acquires a record for the session of another process, whose thread polls the future whenever it is woken. The first
    /// poll always tries to acquire. Unless `acquires_after_wait` is set, the result is `None` after the first wait.
    pub(in crate::queue) async fn take_for_other_process(
        self: &Arc<Self>,
        is_for_handler: bool,
        acquires_after_wait: bool,
    ) -> Result<Option<LocalDelivery>> {
        if let Some(delivery) = self.acquire(is_for_handler)? {
            return Ok(Some(delivery));
        }
        let waiter = Arc::<Waiter>::default();
        let idle_entry = acquires_after_wait.then(|| self.idle_workers.register_idle_worker(&waiter));
        loop {
            let must_watch = idle_entry.as_ref().is_none_or(|entry| entry.is_first_idle_worker());
            let _watch = must_watch.then(|| self.share_member.watch_for_available_records(&waiter)).transpose()?;
            let taken = self.acquire(is_for_handler)?;
            if taken.is_some() || self.gate.is_closing() {
                return Ok(taken);
            }
            waiter.woken().await;
            if !acquires_after_wait {
                return Ok(None);
            }
        }
    }
}

impl Pool for WorkerPool {
    fn group_name(&self) -> &str {
        self.share_member.group.name()
    }

    fn gate(&self) -> &PoolGate {
        &self.gate
    }

    fn check_open(&self) -> Result<()> {
        self.engine.check_open()
    }

    fn clock(&self) -> &dyn Clock {
        &*self.engine.clock
    }

    fn deadlines(&self) -> &Deadlines {
        &self.engine.deadlines
    }

    fn watchers(&self) -> &Waiters {
        self.share_member.group.delivery_watchers()
    }

    fn wake_idle_workers(&self) {
        self.idle_workers.wake_all();
        self.share_member.wake_watchers();
    }

    fn release_all(&self) -> Result<u64> {
        if self.engine.check_open().is_err() {
            return Ok(0); // the broker released them when it closed
        }
        let released = self.share_member.release_all(false);
        self.share_member.leave();
        released
    }
}
