//! What the end of a connected worker's handler counts as, after it was signalled to stop.

use std::time::Duration;

use thalweg::queue::{Delivery, End, JobStatus, QueueConfig, StopCause};

use super::{LONG, Pair};
use crate::support::{WakeCounter, block_on};

#[test]
fn timeout_uses_an_attempt_even_if_the_handler_postpones_its_job() {
    let pair = Pair::new();
    // The lock of a handler's last attempt does not expire, so only the handler's end can fail the job.
    let config = QueueConfig::new().max_attempts(1).job_timeout(Duration::from_millis(20));
    let queue = pair.connection.queue_with("q", config).unwrap();
    let id = queue.job("job").push().wait().unwrap().id;
    let mut causes = Vec::new();
    let handler = |job: &Delivery| {
        block_on(job.cancelled());
        causes.push(job.stop_cause());
        End::Postpone(10 * LONG)
    };
    queue.run_due(handler).unwrap();
    assert_eq!(causes, [Some(StopCause::TimedOut)]);
    let status = queue.finished(id).wait_timeout(LONG).unwrap();
    assert!(matches!(status, JobStatus::Dead { attempts: 1, .. }), "{status:?}");
}

#[test]
fn failure_during_a_close_uses_no_attempt() {
    let pair = Pair::new();
    let local = pair.broker.queue_with("q", QueueConfig::new().max_attempts(1)).unwrap();
    local.push("job").unwrap().wait().unwrap();
    for end in [End::Fail("stopped".to_owned()), End::Postpone(Duration::ZERO)] {
        let queue = pair.connection.queue("q").unwrap();
        let (job, mut closing) = (queue.take(LONG).unwrap().unwrap(), Box::pin(queue.close_async(LONG)));
        assert!(WakeCounter::new().poll(&mut closing).is_pending());
        assert_eq!(job.stop_cause(), Some(StopCause::Closing));
        job.end(end).wait().unwrap();
        assert_eq!(block_on(closing).unwrap(), 0);
    }
    assert_eq!(local.take(LONG).unwrap().unwrap().delivery_count(), 1);
}
