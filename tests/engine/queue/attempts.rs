//! Which deliveries count as attempts of a job, and the failure reasons that are recorded.

use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;
use std::{fmt, io, thread};

use thalweg::queue::{Delivery, End, IntoEnd, Queue, QueueConfig};
use thalweg::simulation::Background;
use thalweg::{Broker, TopicPartition};

use crate::queue::order::{push, push_keyed, take, try_take};
use crate::share::delivery::{SECOND, SimulatedDir};
use crate::support::{FOREVER, eventually};

/// Kills the process while `jobs` are running, and opens the broker again.
fn crash<T>(world: &SimulatedDir, broker: Broker, jobs: T) -> Broker {
    world.disk.kill();
    drop(jobs);
    drop(broker);
    world.disk.restart();
    world.open()
}

fn reasons(broker: &Broker, queue: &str) -> Vec<String> {
    Background::of(broker).run_timers();
    broker.dead_letters(queue).unwrap().into_iter().map(|letter| letter.message).collect()
}

#[test]
fn crashing_job_does_not_use_up_attempts_of_other_jobs() {
    for (bad_tries, healthy_tries) in [(5, 5), (8, 1), (1, 2)] {
        let world = SimulatedDir::new();
        let mut broker = world.open();
        let config = |tries| QueueConfig::new().tries(tries).first_retry_after(Duration::ZERO);
        push(&broker.queue_with("bad", config(bad_tries)).unwrap(), &["crashes"; 2]);
        push(&broker.queue_with("healthy", config(healthy_tries)).unwrap(), &["fails"]);
        let mut failures = 0;
        for round in 0.. {
            assert!(round < 40, "the crashing jobs were not dead-lettered within 40 rounds");
            let [bad, healthy] = ["bad", "healthy"].map(|name| broker.queue(name).unwrap());
            // The healthy job starts first and takes longer.
            let running = try_take(&healthy);
            match try_take(&bad) {
                Some(job) => broker = crash(&world, broker, (job, running)),
                None if running.is_some() => failures += 1, // dropping the delivery fails the job
                None => break,
            }
        }
        assert_eq!(failures, healthy_tries);
        assert_eq!(reasons(&broker, "healthy"), ["the worker dropped it"]);
        let crashed = reasons(&broker, "bad");
        assert!(crashed.len() == 2 && crashed.iter().all(|reason| reason.starts_with("the process ended")));
    }
}

#[test]
fn suspected_poison_job_blocks_other_queues_only_temporarily() {
    let world = SimulatedDir::new();
    let mut broker = world.open();
    let queues = |broker: &Broker| ["a", "b"].map(|name| broker.queue(name).unwrap());
    for queue in queues(&broker).iter() {
        push(queue, &["long"]);
    }
    for count in 1..=2 {
        let running = queues(&broker).each_ref().map(take);
        assert!(running.iter().all(|job| job.delivery_count() == count));
        broker = crash(&world, broker, running);
    }
    let [a, b] = queues(&broker);
    let _isolated = take(&a);
    assert!(try_take(&b).is_none());
    world.advance(&broker, 9 * SECOND);
    assert!(try_take(&b).is_none(), "the possible poison job of queue b must wait for the running job");
    world.advance(&broker, 2 * SECOND);
    assert_eq!(take(&b).delivery_count(), 3);
}

/// Runs `test` while the handler of the first job hangs. The second argument of `test` makes that handler return `end`.
fn with_hanging_handler(queue: &Queue, end: End, test: impl FnOnce(&mpsc::Receiver<i64>, &dyn Fn())) {
    let ((started, starts), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let released = std::sync::Mutex::new(released);
    thread::scope(|scope| {
        let handler = |job: &Delivery| {
            started.send(job.offset()).unwrap();
            if (job.offset(), job.delivery_count()) != (0, 1) {
                return End::Accept;
            }
            let _ = released.lock().unwrap().recv();
            end.clone()
        };
        scope.spawn(move || queue.work(3, handler).unwrap());
        assert_eq!(starts.recv_timeout(60 * SECOND), Ok(0));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            test(&starts, &|| release.send(()).unwrap());
        }));
        drop(release);
        queue.close(60 * SECOND).unwrap();
        outcome.unwrap();
    });
}

fn keyed_with_time_limit(tries: i32) -> QueueConfig {
    QueueConfig::new().tries(tries).one_at_a_time_by_key().time_for_a_job(SECOND).first_retry_after(Duration::ZERO)
}

#[test]
fn job_is_not_redelivered_while_its_handler_hangs() {
    let failed = || End::Fail("timeout".to_owned());
    for (tries, end, later) in
        [(5, End::Accept, &[1][..]), (1, End::Accept, &[1]), (5, failed(), &[0, 1]), (1, failed(), &[1])]
    {
        let world = SimulatedDir::new();
        let broker = world.open();
        let queue = broker.queue_with("q", keyed_with_time_limit(tries)).unwrap();
        push_keyed(&queue, ["a", "a"]);
        let dead = usize::from(tries == 1 && end != End::Accept);
        with_hanging_handler(&queue, end, |starts, release| {
            world.advance(&broker, 5 * SECOND);
            push_keyed(&queue, ["b"]);
            assert_eq!(starts.recv_timeout(60 * SECOND), Ok(2));
            release();
            eventually("completion of all jobs", || {
                Background::of(&broker).run_timers();
                queue.is_empty().unwrap()
            });
            assert_eq!(starts.try_iter().collect::<Vec<_>>(), later);
        });
        assert_eq!(reasons(&broker, "q").len(), dead);
    }
}

#[test]
fn reopened_queue_does_not_start_a_job_whose_handler_still_runs() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let queue = broker.queue("q").unwrap();
    push(&queue, &["hangs"]);
    with_hanging_handler(&queue, End::Accept, |_, release| {
        assert_eq!(queue.close(Duration::ZERO).unwrap(), 1);
        let (again, (started, starts)) = (broker.queue("q").unwrap(), mpsc::channel());
        push(&again, &["other"]);
        thread::scope(|scope| {
            scope.spawn(|| again.work(1, |job| started.send(job.offset()).unwrap()).unwrap());
            let first = starts.recv_timeout(60 * SECOND);
            release();
            let second = starts.recv_timeout(60 * SECOND);
            again.close(60 * SECOND).unwrap();
            assert_eq!((first, second), (Ok(1), Ok(0)));
        });
    });
}

#[test]
fn job_acquired_during_a_close_is_released_and_not_started() {
    let world = SimulatedDir::new();
    let broker = world.open();
    let queue = broker.queue("q").unwrap();
    push(&queue, &["running", "late"]);
    let running = queue.take(Duration::ZERO).unwrap().unwrap();
    thread::scope(|scope| {
        let held = world.disk.hold_writes();
        let taker = scope.spawn(|| queue.take(Duration::ZERO).unwrap().map(|job| job.offset()));
        held.wait_for(1);
        let closer = scope.spawn(|| queue.close(FOREVER).unwrap());
        eventually("the close has started", || running.is_cancelled());
        drop(held);
        running.accept().wait().unwrap();
        assert_eq!((taker.join().unwrap(), closer.join().unwrap()), (None, 0));
    });
    let job = broker.queue("q").unwrap().take(Duration::ZERO).unwrap().unwrap();
    assert_eq!((job.offset(), job.delivery_count()), (1, 1));
}

#[test]
fn job_failure_reasons_survive_restart() {
    for is_killed in [false, true] {
        let world = SimulatedDir::new();
        let broker = world.open();
        let queue = broker.queue_with("q", QueueConfig::new().first_retry_after(3600 * SECOND)).unwrap();
        push(&queue, &["job"; 301]);
        // Long enough to cause several snapshots, each with several records of failure reasons.
        let reason = |offset: i64| format!("{offset:>1000}");
        take(&queue).fail("busy").detach();
        for offset in 1..=300 {
            take(&queue).reject(reason(offset)).detach();
        }
        let broker = if is_killed {
            crash(&world, broker, queue)
        } else {
            broker.close().unwrap();
            world.open()
        };
        let _queue = broker.queue("q").unwrap();
        assert!(reasons(&broker, "q").into_iter().eq((1..=300).map(reason)));
        let waiting = broker.share_records("q", &TopicPartition::new("q", 0)).unwrap().remove(0);
        assert_eq!(waiting.reason.as_deref(), Some("busy"));
    }
}

#[derive(Debug)]
struct ErrorWithSource(io::Error);

impl fmt::Display for ErrorWithSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cannot send")
    }
}

impl Error for ErrorWithSource {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

#[test]
fn job_failure_reason_includes_the_chain_of_error_sources() {
    /// Prints its causes in the alternate format, as `anyhow::Error` does.
    struct ChainedReport;
    impl fmt::Display for ChainedReport {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(if f.alternate() { "cannot send: refused" } else { "cannot send" })
        }
    }
    let error = || ErrorWithSource(io::Error::other("refused"));
    let ends = [
        End::from_error(&error()),
        Err::<(), Box<dyn Error>>(error().into()).into_end(),
        Err::<(), Box<dyn Error + Send>>(Box::new(error())).into_end(),
        Err::<(), Box<dyn Error + Send + Sync>>(error().into()).into_end(),
        Err::<(), _>(io::Error::other(error())).into_end(),
        Err::<(), _>(ChainedReport).into_end(),
    ];
    assert_eq!(ends, [(); 6].map(|()| End::Fail("cannot send: refused".to_owned())));
}

#[test]
fn maximum_retry_delay_does_not_overflow() {
    let world = SimulatedDir::new();
    let config = QueueConfig::new().first_retry_after(Duration::MAX).time_for_a_job(Duration::MAX);
    let broker = world.open();
    let queue = broker.queue_with("q", config).unwrap();
    push(&queue, &["postponed", "failed"]);
    take(&queue).postpone(Duration::MAX).wait().unwrap();
    take(&queue).fail("busy").wait().unwrap();
    broker.close().unwrap();
    for _ in 0..2 {
        let broker = world.open();
        let queue = broker.queue("q").unwrap();
        world.clock().advance(3600 * SECOND);
        Background::of(&broker).run_timers();
        assert!(try_take(&queue).is_none() && queue.len().unwrap() == 2);
        let postponed = broker.share_records("q", &TopicPartition::new("q", 0)).unwrap().remove(0);
        assert!(Some(Duration::from_secs(1 << 40)) < postponed.until);
        broker.close().unwrap();
    }
}
