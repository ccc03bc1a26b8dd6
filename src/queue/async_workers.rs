//! Workers that run async handlers on any runtime.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::deliveries::{Deliveries, ERROR_BACKOFF};
use super::delivery::Delivery;
use super::end::{End, IntoEnd, catch_job_panic};
use super::local::IdleWorkers;
use super::queue::Queue;
use super::signal::StopCause;
use crate::error::{Error, ErrorKind, Result};
use crate::share::TIMEOUT_REASON;
use crate::sync::{Arc, Mutex};
use crate::topic::HandlerScope;

/// The largest number of workers in one call. Starting and ending a job take time in proportion to it.
const MAX_ASYNC_WORKERS: usize = 10_000;

/// The workers of one call to [`Queue::work_async`].
///
/// Awaiting this runs all workers concurrently in the current task. [`spawn_with`](AsyncWorkers::spawn_with) gives each a
/// task of its own instead, so that they can use all threads of a runtime.
#[must_use = "await the workers to run them and to see their error"]
pub struct AsyncWorkers<W> {
    workers: FuturesUnordered<Pin<Box<W>>>,
    first_error: Arc<Mutex<Option<Error>>>,
}

impl<W: Future<Output = ()>> AsyncWorkers<W> {
    /// Starts each worker now by passing it to `spawn`, such as `tokio::spawn` or `smol::spawn`. The returned future ends when
    /// all of them have.
    ///
    /// Dropping that future drops the handles that `spawn` has returned. With tokio, the workers then continue until the
    /// queue is closed.
    ///
    /// # Errors
    ///
    /// The future fails with the errors that [`Queue::work_async`] lists.
    pub fn spawn_with<T: Future>(self, spawn: impl FnMut(Pin<Box<W>>) -> T) -> AsyncWorkers<T> {
        AsyncWorkers {
            workers: self.workers.into_iter().map(spawn).map(Box::pin).collect(),
            first_error: self.first_error,
        }
    }
}

impl<W: Future> Future for AsyncWorkers<W> {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        while ready!(self.workers.poll_next_unpin(context)).is_some() {}
        Poll::Ready(self.first_error.lock().take().map_or(Ok(()), Err))
    }
}

impl<W> fmt::Debug for AsyncWorkers<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncWorkers").field("count", &self.workers.len()).finish_non_exhaustive()
    }
}

/// The state that the workers of one call share.
struct WorkerSet<H> {
    deliveries: Deliveries,
    handler: H,
    /// These workers are polled until all of them are dropped, so an idle one can rely on another to wake it.
    idle: IdleWorkers,
    first_error: Arc<Mutex<Option<Error>>>,
}

impl Queue {
    /// Runs an async `handler` for up to `concurrency` jobs at a time, until [`close_async`](Queue::close_async) or
    /// [`close`](Queue::close) is called. It works with any runtime, and does not block the executor on an fsync.
    ///
    /// The handler returns the same values as that of [`work`](Queue::work), and a panic fails its job. The handler's future is
    /// dropped in these cases:
    ///
    /// | event | the job |
    /// |---|---|
    /// | It exceeds the [job timeout](super::QueueConfig::job_timeout). | has failed, and is retried |
    /// | The job was [cancelled](Queue::cancel), and the [grace period](super::QueueConfig::cancel_grace) has passed. | is cancelled |
    /// | The queue is [purged](Queue::purge) or deleted. There is no grace period. | is gone |
    /// | The grace period of a close has passed, or the workers or their runtime are dropped. | is released without using an attempt |
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # async fn send(_: &[u8]) -> std::io::Result<()> { Ok(()) }
    /// # #[tokio::main]
    /// # async fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let mails = broker.queue("mails")?;
    /// let workers = mails.work_async(32, async |job| send(job.value()).await).spawn_with(tokio::spawn);
    ///
    /// let pushed = mails.job("to: ann").push().await?;
    /// assert_eq!(mails.finished(pushed).await?.name(), "done");
    ///
    /// mails.close_async(Duration::from_secs(10)).await?; // running jobs get ten seconds to finish
    /// workers.await?;
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The workers end with [`IllegalArgument`](ErrorKind::IllegalArgument) unless `concurrency` is 1 to 10,000, and with the
    /// errors of [`work`](Queue::work).
    pub fn work_async<H, E>(&self, concurrency: usize, handler: H) -> AsyncWorkers<impl Future<Output = ()> + use<H, E>>
    where
        H: AsyncFn(&Delivery) -> E,
        E: IntoEnd,
    {
        self.deliveries.work_async(concurrency, handler)
    }

    /// Runs the jobs that are due like [`run_due`](Queue::run_due), with an async handler. It is meant for tests, and can
    /// block on an fsync between two jobs.
    ///
    /// # Errors
    ///
    /// The same as [`run_due`](Queue::run_due).
    pub async fn run_due_async<E: IntoEnd>(&self, handler: impl AsyncFn(&Delivery) -> E) -> Result<usize> {
        let mut count = 0;
        while let Some(job) = self.take_due()? {
            run_job(job, &handler).await;
            count += 1;
        }
        Ok(count)
    }
}

impl Deliveries {
    /// Runs an async `handler` for up to `concurrency` records at a time. See [`Queue::work_async`].
    pub fn work_async<H, E>(&self, concurrency: usize, handler: H) -> AsyncWorkers<impl Future<Output = ()> + use<H, E>>
    where
        H: AsyncFn(&Delivery) -> E,
        E: IntoEnd,
    {
        let is_valid = (1..=MAX_ASYNC_WORKERS).contains(&concurrency);
        let invalid = || {
            Error::illegal_argument(format!("cannot run {concurrency} async workers: pass 1 to {MAX_ASYNC_WORKERS}"))
        };
        let first_error = Arc::new(Mutex::new((!is_valid).then(invalid)));
        let (deliveries, idle) = (self.clone(), IdleWorkers::default());
        let set = Arc::new(WorkerSet { deliveries, handler, idle, first_error: Arc::clone(&first_error) });
        let workers = (0..concurrency).take_while(|_| is_valid).map(|_| Box::pin(run_worker(Arc::clone(&set))));
        AsyncWorkers { workers: workers.collect(), first_error }
    }
}

async fn run_worker<H: AsyncFn(&Delivery) -> E, E: IntoEnd>(set: Arc<WorkerSet<H>>) {
    loop {
        match set.deliveries.take_for_async_handler(&set.idle).await {
            Ok(Some(job)) => run_job(job, &set.handler).await,
            Ok(None) => return,
            Err(error) if error.is_retriable() => {
                tracing::warn!("a worker cannot acquire a record and will retry: {error}");
                set.deliveries.sleep(ERROR_BACKOFF).await;
            }
            Err(error) => {
                set.deliveries.log_stop(&error);
                set.first_error.lock().get_or_insert(error);
                let _ = set.deliveries.close_async(Duration::ZERO).await;
                return;
            }
        }
    }
}

/// Runs the handler of one job, and ends the job. If this future is dropped, the handler is dropped before the job.
async fn run_job<H: AsyncFn(&Delivery) -> E, E: IntoEnd>(mut job: Delivery, handler: &H) {
    job.release_on_drop();
    let end = match run_handler(&job, handler).await {
        Ok(end) => end,
        Err(StopCause::TimedOut) => End::Fail(TIMEOUT_REASON.to_owned()),
        Err(_) => return, // releasing the job completes its cancellation
    };
    let mut ack = job.submit_async(end).await;
    // The lock of a job that has timed out may have expired first. That has already failed the job.
    if let Some(Err(error)) = ack.try_wait()
        && !matches!(error.kind(), ErrorKind::InvalidRecordState { .. } | ErrorKind::Closed)
    {
        tracing::warn!("the acknowledgement of a record failed: {error}");
    }
}

/// Polls the handler in the job's span, until it returns, panics or must be dropped.
async fn run_handler<H: AsyncFn(&Delivery) -> E, E: IntoEnd>(
    job: &Delivery,
    handler: &H,
) -> std::result::Result<End, StopCause> {
    let span = match catch_job_panic(|| job.span()) {
        Ok(span) => span,
        Err(end) => return Ok(end),
    };
    let mut running = pin!(Some(async { handler(job).await.into_end() }));
    let mut scope = HandlerScope::default();
    let poll_handler = poll_fn(|context| {
        let poll = || running.as_mut().as_pin_mut().map_or(Poll::Pending, |handler| handler.poll(context));
        let in_span = || span.in_scope(|| catch_job_panic(poll).unwrap_or_else(Poll::Ready));
        let polled = scope.enter(|| catch_job_panic(in_span).unwrap_or_else(Poll::Ready));
        polled.map(|end| end.with_refusal_in(scope))
    });
    let ended = match select(poll_handler, pin!(job.wait_until_handler_must_be_dropped())).await {
        Either::Left((end, _)) => Ok(end),
        Either::Right((signal, _)) => Err(signal),
    };
    let _ = catch_job_panic(move || span.in_scope(|| catch_job_panic(|| running.set(None)))); // a destructor can panic too
    ended
}
