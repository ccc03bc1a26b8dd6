//! Async workers, on real threads and with the real clock.

use std::collections::HashSet;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Barrier, Mutex};
use std::time::Duration;

use thalweg::queue::{Delivery, End, JobId, JobStatus, Priority, Queue, QueueConfig};
use thalweg::serialization::{StringDeserializer, StringSerializer};
use thalweg::{Broker, ErrorKind, typed};
use tokio::runtime::{Builder, Runtime};

use super::world::{DONE, HOUR};
use crate::support::{TestDir, Watchdog, block_on, eventually};

struct Service {
    queue: Queue,
    runtime: Runtime,
    broker: Broker,
    _dir: TestDir,
    _watchdog: Watchdog,
}

fn service(config: QueueConfig) -> Service {
    let dir = TestDir::new();
    let (broker, runtime) = (dir.open(), Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap());
    let queue = broker.queue_with("q", config).unwrap();
    Service { queue, runtime, broker, _dir: dir, _watchdog: Watchdog::new("async workers") }
}

impl Service {
    fn push(&self, job: &str) -> JobId {
        self.queue.job(job).push().wait().unwrap().id
    }

    fn wait_until_running(&self, id: JobId) {
        eventually("the job runs", || self.queue.status(id).unwrap().name() == "running");
    }
}

/// Counts its live values.
struct Live(Arc<AtomicUsize>);

impl Live {
    /// Returns the value, and the number of others.
    fn new(count: &Arc<AtomicUsize>) -> (Live, usize) {
        (Live(Arc::clone(count)), count.fetch_add(1, SeqCst))
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

#[test]
fn exactly_n_handlers_run_concurrently_without_a_runtime() {
    let s = service(QueueConfig::new());
    let (live, peak) = (Arc::default(), AtomicUsize::new(0));
    let ids: Vec<_> = (0..20).map(|_| s.push("job")).collect();
    std::thread::scope(|scope| {
        let workers = scope.spawn(|| {
            block_on(s.queue.work_async(5, async |job| {
                let (_live, others) = Live::new(&live);
                peak.fetch_max(others + 1, SeqCst);
                job.cancelled().await;
            }))
        });
        for (index, id) in ids.iter().enumerate() {
            eventually("all workers are busy", || live.load(SeqCst) == 5.min(20 - index));
            s.wait_until_running(*id);
            s.queue.cancel(*id).unwrap();
            assert_eq!(s.queue.finished(*id).wait().unwrap(), DONE);
        }
        s.queue.close(HOUR).unwrap();
        workers.join().unwrap().unwrap();
    });
    assert_eq!(peak.load(SeqCst), 5);
}

#[test]
fn spawned_typed_workers_use_several_threads() {
    let s = service(QueueConfig::new());
    let texts = typed::Queue::<String>::new(s.queue.clone(), StringSerializer, StringDeserializer);
    let (both, seen) = (Arc::new(Barrier::new(2)), Arc::new(Mutex::new(HashSet::new())));
    let threads = Arc::clone(&seen);
    let handler = async move |text: String, job: &Delivery| {
        tokio::task::yield_now().await;
        both.wait(); // returns only if another thread runs the other handler
        threads.lock().unwrap().insert(std::thread::current().id());
        job.set_result(text)
    };
    let ids = [s.push("a"), s.push("b")];
    s.runtime.block_on(async {
        let workers = texts.work_async(2, handler).spawn_with(tokio::spawn);
        for (id, result) in ids.into_iter().zip([b"a", b"b"]) {
            assert_eq!(texts.finished(id).await.unwrap(), JobStatus::Done { result: Some(result.to_vec()) });
        }
        texts.close_async(HOUR).await.unwrap();
        workers.await.unwrap();
    });
    assert_eq!(seen.lock().unwrap().len(), 2);
}

/// The futures of a service must be `Send`, also when they are nested in a task.
#[test]
fn workers_and_calls_can_be_used_inside_a_spawned_task() {
    let s = service(QueueConfig::new());
    let texts = typed::Queue::<String>::new(s.queue.clone(), StringSerializer, StringDeserializer);
    let (queue, prefix) = (texts.clone(), Arc::new("to: ".to_owned()));
    let workers = s.runtime.spawn(async move {
        queue.work_async(4, async move |text, job| job.set_result(format!("{prefix}{text}"))).await
    });
    let client = s.runtime.spawn(async move {
        let later = texts.job(&"bob".to_owned()).delay(HOUR).push().await?;
        assert_eq!(texts.cancel_async(later).await?, JobStatus::Cancelled);
        let id = texts.job(&"ann".to_owned()).unique("key").priority(Priority::High).push().await?;
        let status = texts.finished(id).await?;
        texts.close_async(HOUR).await.map(|_| status)
    });
    assert_eq!(block_on(client).unwrap().unwrap(), JobStatus::Done { result: Some(b"to: ann".to_vec()) });
    block_on(workers).unwrap().unwrap();
}

/// Scenario 4.
#[test]
fn cancelled_handler_is_dropped_after_the_grace_period_unless_it_succeeds() {
    for (grace, job, expected) in [(Duration::from_millis(20), "hangs", JobStatus::Cancelled), (HOUR, "succeeds", DONE)]
    {
        let s = service(QueueConfig::new().cancel_grace(grace).retry_backoff(Duration::ZERO));
        let (live, runs) = (Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
        let (counted, started) = (Arc::clone(&live), Arc::clone(&runs));
        s.runtime.spawn(s.queue.work_async(2, async move |job| {
            let _live = Live::new(&counted);
            started.fetch_add(1, SeqCst);
            job.cancelled().await;
            if job.value() == b"hangs" {
                pending::<()>().await;
            }
        }));
        let id = s.push(job);
        s.wait_until_running(id);
        block_on(s.queue.cancel_async(id)).unwrap();
        assert_eq!(s.queue.finished(id).wait().unwrap(), expected);
        s.queue.close(HOUR).unwrap();
        assert_eq!((live.load(SeqCst), runs.load(SeqCst), s.queue.len().unwrap()), (0, 1, 0));
    }
}

/// Scenario 5.
#[test]
fn handler_that_exceeds_its_time_limit_is_dropped_before_the_next_attempt() {
    let config =
        QueueConfig::new().job_timeout(Duration::from_millis(30)).retry_backoff(Duration::ZERO).max_attempts(4);
    let s = service(config);
    let (live, overlaps) = (Arc::<AtomicUsize>::default(), Arc::new(Mutex::new(Vec::new())));
    let (counted, seen) = (Arc::clone(&live), Arc::clone(&overlaps));
    let handler = async move |_: &Delivery| {
        let (_live, others) = Live::new(&counted);
        seen.lock().unwrap().push(others);
        pending::<()>().await;
    };
    let _workers = s.queue.work_async(4, handler).spawn_with(|worker| s.runtime.spawn(worker));
    let status = s.queue.finished(s.push("job")).wait().unwrap();
    assert!(
        matches!(&status, JobStatus::Dead { attempts: 4, last_failure, .. } if last_failure.contains("in time")),
        "{status:?}"
    );
    assert_eq!((live.load(SeqCst), overlaps.lock().unwrap().clone()), (0, vec![0; 4]));
}

/// Scenario 6.
#[test]
fn dropping_the_runtime_releases_running_jobs_without_using_an_attempt() {
    let s = service(QueueConfig::new().max_attempts(1));
    let ids = ["a", "b", "c"].map(|job| s.push(job));
    for _ in 0..3 {
        let runtime = Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let _workers =
            s.queue.work_async(3, async |_| pending::<()>().await).spawn_with(|worker| runtime.spawn(worker));
        ids.iter().for_each(|id| s.wait_until_running(*id));
        drop(runtime);
        eventually("the jobs are released", || ids.iter().all(|id| s.queue.status(*id).unwrap() == JobStatus::Waiting));
    }
    assert_eq!(s.queue.run_due(|job| assert_eq!(job.delivery_count(), 1)).unwrap(), 3);
    assert!(s.broker.dead_letters("q").unwrap().is_empty());
}

#[test]
fn panic_fails_only_its_job() {
    struct PanicsOnDrop;
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("in a destructor");
        }
    }
    let s = service(QueueConfig::new().max_attempts(1).cancel_grace(Duration::ZERO));
    s.runtime.spawn(s.queue.work_async(1, async |job| match &*job.text() {
        "panics" => panic!("oops"),
        "hangs" => {
            let _guard = PanicsOnDrop;
            pending().await
        }
        _ => End::Accept,
    }));
    let ids = ["panics", "hangs", "fine"].map(|job| s.push(job));
    s.wait_until_running(ids[1]);
    s.queue.cancel(ids[1]).unwrap();
    let [panicked, dropped, fine] = ids.map(|id| s.queue.finished(id).wait().unwrap());
    assert!(matches!(panicked, JobStatus::Dead { last_failure, .. } if last_failure == "the handler panicked: oops"));
    assert_eq!((dropped, fine), (JobStatus::Cancelled, DONE));
}

#[test]
fn close_signals_handlers_and_drops_those_that_outlast_the_grace_period() {
    let s = service(QueueConfig::new().max_attempts(1));
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    let workers = s.runtime.spawn(s.queue.work_async(8, async |job| {
        STARTED.fetch_add(1, SeqCst);
        job.cancelled().await;
        if job.value() == b"hangs" {
            pending::<()>().await;
        }
    }));
    let ids = ["finishes", "hangs"].map(|job| s.push(job));
    eventually("both handlers have started", || STARTED.load(SeqCst) == 2);
    let mut patient = Box::pin(s.queue.close_async(HOUR));
    assert!(crate::support::WakeCounter::new().poll(&mut patient).is_pending());
    assert_eq!(s.queue.finished(ids[0]).wait().unwrap(), DONE);
    assert_eq!(s.queue.close(Duration::ZERO).unwrap(), 1);
    block_on(workers).unwrap().unwrap();
    assert_eq!(s.queue.status(ids[1]).unwrap(), JobStatus::Waiting);
}

#[test]
fn workers_end_with_an_error_if_the_broker_closes_or_their_number_is_invalid() {
    let s = service(QueueConfig::new());
    for count in [0, usize::MAX] {
        let error = block_on(s.queue.work_async(count, async |_| ())).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    }
    let workers = s.runtime.spawn(s.queue.work_async(4, async |_| pending::<()>().await));
    s.wait_until_running(s.push("job"));
    s.broker.shutdown().unwrap();
    assert_eq!(block_on(workers).unwrap().unwrap_err().kind(), &ErrorKind::Closed);
}

/// Pushes, replacements, cancellations and workers race. Each job must end in a status that matches what its handler did.
#[test]
fn statuses_match_the_runs_under_concurrent_pushes_and_cancellations() {
    let s = service(QueueConfig::new().retry_backoff(Duration::ZERO).durability(thalweg::Durability::Os));
    let succeeded = Arc::new(Mutex::new(HashSet::new()));
    let (by_handler, live) = (Arc::clone(&succeeded), [(); 3].map(|()| Arc::<AtomicUsize>::default()));
    let overlaps = Arc::<AtomicUsize>::default();
    let counted = Arc::clone(&overlaps);
    let handler = async move |job: &Delivery| {
        let _live = job
            .value()
            .first()
            .map(|key| Live::new(&live[usize::from(*key)]))
            .inspect(|(_, others)| _ = counted.fetch_add(*others, SeqCst));
        tokio::task::yield_now().await;
        if job.offset() % 3 == 0 && job.delivery_count() == 1 {
            return Err("busy");
        }
        if by_handler.lock().unwrap().insert(job.id()) {
            Ok(End::Accept)
        } else {
            Ok(End::Reject("it ran twice".to_owned()))
        }
    };
    let _workers = s.queue.work_async(8, handler).spawn_with(|worker| s.runtime.spawn(worker));
    let client = |seed: u64| {
        let mut random = crate::support::Random(seed);
        let push = |_| {
            let key = [random.below(3) as u8];
            let job = match random.below(3) {
                0 => s.queue.job(key).replace(key),
                1 => s.queue.job(key).unique(key),
                _ => s.queue.job(""),
            };
            let job = job.priority([Priority::Low, Priority::Normal, Priority::High][random.below(3)]);
            let id =
                if random.below(4) == 0 { job.delay(Duration::from_millis(1)) } else { job }.push().wait().unwrap().id;
            (id, (random.below(3) == 0).then(|| s.queue.cancel(id).unwrap()))
        };
        (0..crate::search_size::search_size(100, 400)).map(push).collect::<Vec<_>>()
    };
    let jobs = std::thread::scope(|scope| {
        [1, 2, 3].map(|seed| scope.spawn(move || client(seed))).map(|client| client.join().unwrap())
    });
    for (id, after_cancel) in jobs.concat() {
        let status = s.queue.finished(id).wait().unwrap();
        assert_eq!(status, if succeeded.lock().unwrap().contains(&id) { DONE } else { JobStatus::Cancelled });
        assert!(after_cancel.is_none_or(|earlier| earlier == status || earlier.name() == "running"));
    }
    assert_eq!(overlaps.load(SeqCst), 0, "jobs with one key have overlapped");
}
