//! Waiting for the end of jobs, also while the application restarts or is down.

use std::time::{Duration, Instant};

use thalweg::ErrorKind;
use thalweg::queue::{JobId, JobStatus};

use super::jobs::print_status;
use super::{is_queue, read_queue};
use crate::cli::GlobalOptions;
use crate::directory::connect;
use crate::failure::{Result, failed};
use crate::output::{Output, notice};
use crate::stop::StopSignal;
use crate::units::pluralize;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How long the last look at the jobs may take after the timeout.
const OVERRUN_MAX: Duration = Duration::from_secs(5);

/// Reading the files takes at most one part in this many of the time.
const READING_DUTY_DIVISOR: u32 = 20;

/// Prints the status of each job once it has ended. Fails unless all are done.
pub(super) fn wait_for_jobs(
    common: &GlobalOptions,
    name: &str,
    ids: &[JobId],
    timeout: Option<Duration>,
    out: &mut Output,
) -> Result<()> {
    let (started, mut read_again_at, mut left, mut not_done) = (Instant::now(), Instant::now(), ids, 0);
    if let Some(timeout) = timeout {
        // A call to a suspended application would not return.
        std::thread::Builder::new().spawn(move || {
            std::thread::sleep(timeout.saturating_add(OVERRUN_MAX));
            notice("thalweg: the timeout has passed without an answer; a job that has not ended stays in the queue");
            std::process::exit(1)
        })?;
    }
    let must_stop = || StopSignal::was_received() || timeout.is_some_and(|timeout| timeout <= started.elapsed());
    let mut report = |id: JobId, status: &JobStatus| {
        not_done += u64::from(!matches!(status, JobStatus::Done { .. }));
        let _ = print_status(id, status, out).and_then(|()| Ok(out.flush()?)); // a closed pipe must not hide a failure
    };
    while !left.is_empty() {
        if read_again_at <= Instant::now() || must_stop() {
            let reading_since = Instant::now();
            let ended = read_queue(common, name, |jobs| {
                let statuses = left.iter().map(|id| jobs.status(name, *id));
                statuses
                    .take_while(|status| status.as_ref().map_or(true, JobStatus::is_finished))
                    .collect::<thalweg::Result<Vec<_>>>()
            })?;
            left.iter().zip(&ended).for_each(|(id, status)| report(*id, status));
            (left, read_again_at) =
                (&left[ended.len()..], Instant::now() + reading_since.elapsed() * READING_DUTY_DIVISOR);
        }
        if let Some(id) = left.first().filter(|_| must_stop()) {
            let cause = if StopSignal::was_received() { "interrupted" } else { "the timeout has passed" };
            return failed(format!("{cause} before job {id} has ended; it stays in the queue"));
        }
        let application = connect(&common.dir, Duration::ZERO).ok().filter(|it| is_queue(it, name).unwrap_or(false));
        if let Some(queue) = application.and_then(|application| application.queue(name).ok()) {
            'jobs: while let [id, rest @ ..] = left {
                let end = queue.finished(*id);
                loop {
                    match end.wait_timeout(CHECK_INTERVAL) {
                        Ok(status) => break report(*id, &status),
                        Err(error)
                            if matches!(error.kind(), ErrorKind::Timeout { .. })
                                && !must_stop()
                                && end.try_wait().is_none() => {}
                        Err(_) => break 'jobs, // reading the status shows what has happened
                    }
                }
                left = rest;
            }
        }
        if !left.is_empty() && !must_stop() {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
    if not_done == 0 { Ok(()) } else { failed(format!("{} ended without being done", pluralize(not_done, "job"))) }
}
