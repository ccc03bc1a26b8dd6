//! Queues of a connection.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use thalweg::queue::{End, JobStatus, Priority, QueueConfig, Recurrence};
use thalweg::serialization::{StringDeserializer, StringSerializer};
use thalweg::{Broker, BrokerConfig, ConnectionConfig, ErrorKind};

use super::{LONG, Pair};
use crate::support::{WakeCounter, block_on, eventually};

#[test]
fn job_passes_through_its_statuses_with_all_its_content() {
    let pair = Pair::new();
    let (remote, local) = (pair.connection.queue("q").unwrap(), pair.broker.queue("q").unwrap());
    let push =
        || remote.job("payload").key("k").header("h", "v").unique("u").priority(Priority::High).push().wait().unwrap();
    let (id, duplicate) = (push().id, push());
    assert!(duplicate.is_duplicate && duplicate.id == id);
    assert_eq!(remote.unfinished_jobs(9).unwrap(), local.unfinished_jobs(9).unwrap());
    let finished = remote.finished(id);

    let job = remote.take(Duration::ZERO).unwrap().unwrap();
    assert_eq!((job.id(), job.priority(), job.delivery_count()), (id, Priority::High, 1));
    assert_eq!((job.value(), job.key(), job.headers().count()), (&b"payload"[..], Some(&b"k"[..]), 1));
    job.set_progress("half").unwrap();
    job.renew().unwrap();
    assert!(matches!(remote.status(id).unwrap(), JobStatus::Running { progress: Some(text), .. } if text == "half"));
    assert!(job.set_result(vec![0; 70_000]).is_err() && !job.is_cancelled() && finished.try_wait().is_none());
    job.set_result("result").unwrap();
    job.accept().wait().unwrap();
    assert_eq!(finished.wait().unwrap(), JobStatus::Done { result: Some(b"result".to_vec()) });
    assert_eq!((remote.len().unwrap(), local.len().unwrap()), (0, 0));
}

#[test]
fn failed_jobs_are_retried_dead_lettered_and_redriven() {
    let pair = Pair::new();
    let queue =
        pair.connection.queue_with("q", QueueConfig::new().max_attempts(2).retry_backoff(Duration::ZERO)).unwrap();
    queue.push_all(["fails", "panics", "rejected", "fine"]).unwrap().wait().unwrap();
    let runs = AtomicUsize::new(0);
    let handle = |job: &thalweg::queue::Delivery| {
        runs.fetch_add(1, Ordering::Relaxed);
        match job.value() {
            b"fails" => End::Fail("é".repeat(100_000)),
            b"panics" => panic!("injected panic"),
            b"rejected" => End::Reject("never".to_owned()),
            _ => End::Accept,
        }
    };
    queue.work_until_empty(3, handle).unwrap();
    assert_eq!(runs.into_inner(), 6);
    let letters = pair.connection.dead_letters("q").unwrap();
    assert_eq!((letters.len(), &letters), (3, &pair.broker.dead_letters("q").unwrap()));
    assert_eq!(pair.connection.dead_letters_page("q", letters.first(), 1).unwrap(), letters[1..2]);
    assert_eq!(pair.connection.redrive("q", |letter| letter.message == "never", None).unwrap().sent, 1);
    assert_eq!((pair.connection.discard("q", |_| true).unwrap(), queue.len().unwrap()), (2, 1));
}

#[test]
fn scheduling_pausing_and_recurring_jobs_work() {
    let pair = Pair::new();
    let (remote, local) = (pair.connection.queue("q").unwrap(), pair.broker.queue("q").unwrap());
    let scheduled = remote.push_after(LONG * 60, "later").unwrap().wait().unwrap();
    let delayed = remote.job("later too").delay(LONG * 61).push().wait().unwrap();
    let listed: Vec<_> = remote.scheduled_jobs(9).unwrap().iter().map(|job| job.id).collect();
    assert_eq!(listed, [remote.scheduled_job_id(scheduled).unwrap(), delayed.id]);
    assert!(pair.connection.cancel_scheduled(scheduled).unwrap());
    assert_eq!(block_on(remote.cancel_async(delayed)).unwrap(), JobStatus::Cancelled);

    let recurrence = Recurrence::cron("0 7 1 1 *").time_zone("Europe/Berlin").priority(Priority::Low).allow_overlap();
    remote.recurring("yearly", recurrence.clone(), "report").unwrap();
    assert_eq!(local.recurring_jobs().unwrap()[0].recurrence, recurrence);
    remote.pause().unwrap();
    let id = remote.trigger_recurring("yearly").unwrap();
    assert!(local.is_paused().unwrap() && remote.take(Duration::ZERO).unwrap().is_none());
    remote.resume().unwrap();
    assert_eq!(remote.run_due(|job| job.set_result("done")).unwrap(), 1);
    assert!(remote.status(id).unwrap().is_finished() && remote.remove_recurring("yearly").unwrap());
}

#[test]
fn typed_queue_works_through_a_connection() {
    let pair = Pair::new();
    let queue =
        thalweg::typed::Queue::<String>::new(pair.connection.queue("q").unwrap(), StringSerializer, StringDeserializer);
    queue.job(&"text".to_owned()).header("h", "v").push().wait().unwrap();
    let listed = queue.unfinished_jobs(1).unwrap().remove(0);
    assert_eq!((listed.value.as_str(), listed.headers.len()), ("text", 1));
    assert_eq!(queue.run_due(|text, _| assert_eq!(text, "text")).unwrap(), 1);
}

#[test]
fn cancellation_reaches_a_running_handler() {
    let pair = Pair::new();
    let (remote, local) = (pair.connection.queue("q").unwrap(), pair.broker.queue("q").unwrap());
    let id = local.job("long").push().wait().unwrap().id;
    let job = remote.take(LONG).unwrap().unwrap();
    local.cancel(id).unwrap();
    block_on(job.cancelled());
    job.fail("stopped").wait().unwrap();
    assert_eq!(local.finished(id).wait_timeout(LONG).unwrap(), JobStatus::Cancelled);
}

#[test]
fn async_workers_run_each_job_once_time_out_and_close() {
    let pair = Pair::new();
    let config = QueueConfig::new().job_timeout(Duration::from_secs(1)).max_attempts(1);
    let (queue, seen) = (pair.connection.queue_with("q", config).unwrap(), Arc::new(Mutex::new(Vec::new())));
    let noted = Arc::clone(&seen);
    let workers = queue.work_async(50, async move |job| match job.text().parse::<u32>() {
        Ok(number) => noted.lock().unwrap().push(number),
        Err(_) => std::future::pending().await,
    });
    thread::scope(|scope| {
        let workers = scope.spawn(|| block_on(workers));
        queue.push_all((0..300).map(|number| number.to_string())).unwrap().wait().unwrap();
        let stuck = queue.job("never returns").push().wait().unwrap();
        assert_eq!(queue.finished(stuck).wait_timeout(LONG).unwrap().name(), "dead");
        assert_eq!(block_on(queue.close_async(LONG)).unwrap(), 0);
        workers.join().unwrap().unwrap();
    });
    let mut seen = seen.lock().unwrap().clone();
    seen.sort_unstable();
    assert!(seen.into_iter().eq(0..300));
}

#[test]
fn abandoned_or_unpolled_take_keeps_no_job() {
    let pair = Pair::new();
    let (remote, local) = (pair.connection.queue("q").unwrap(), pair.broker.queue("q").unwrap());
    let mut unpolled = Box::pin(remote.take_async());
    assert!(WakeCounter::new().poll(&mut unpolled).is_pending());
    remote.len().unwrap(); // the owner has now handled the request
    local.push("job").unwrap().wait().unwrap();
    local.take(LONG).unwrap().unwrap().postpone(Duration::ZERO).wait().unwrap();

    let mut abandoned = Box::pin(remote.take_async());
    drop((
        WakeCounter::new().poll(&mut abandoned).map(|job| job.unwrap().unwrap().postpone(Duration::ZERO)),
        abandoned,
    ));
    assert_eq!(local.take(LONG).unwrap().unwrap().delivery_count(), 1);
}

#[test]
fn take_that_is_polled_after_a_close_returns_no_job() {
    let pair = Pair::new();
    let (remote, local) = (pair.connection.queue("q").unwrap(), pair.broker.queue("q").unwrap());
    local.push("job").unwrap().wait().unwrap();
    let (wakes, mut take) = (WakeCounter::new(), Box::pin(remote.take_async()));
    // The response may arrive during the first poll.
    while let Poll::Ready(job) = wakes.poll(&mut take) {
        job.unwrap().unwrap().postpone(Duration::ZERO).wait().unwrap();
        take = Box::pin(remote.take_async());
    }
    remote.len().unwrap(); // the owner has now sent the job
    remote.close(Duration::ZERO).unwrap();
    assert!(block_on(take).unwrap().is_none());
    assert_eq!(local.take(LONG).unwrap().unwrap().delivery_count(), 1);
}

#[test]
fn closing_a_queue_or_a_connection_releases_jobs_without_using_an_attempt() {
    let pair = Pair::new();
    let local = pair.broker.queue("q").unwrap();
    local.push("job").unwrap().wait().unwrap();
    let remote = pair.connection.queue("q").unwrap();
    let job = remote.take(LONG).unwrap().unwrap();
    thread::scope(|scope| {
        let idle = scope.spawn(|| remote.take(LONG * 60).unwrap().is_none());
        assert_eq!(remote.close(Duration::from_millis(20)).unwrap(), 1);
        assert!(idle.join().unwrap() && job.is_cancelled());
    });
    assert!(matches!(job.accept().wait().unwrap_err().kind(), ErrorKind::InvalidRecordState { offset: 0 }));

    let other = Broker::connect(pair.dir.path()).unwrap();
    let job = other.queue("q").unwrap().take(LONG).unwrap().unwrap();
    other.close().unwrap();
    assert_eq!((job.delivery_count(), local.take(LONG).unwrap().unwrap().delivery_count()), (1, 1));
}

#[test]
fn workers_continue_after_a_restart_of_the_owner() {
    let mut pair = Pair::new();
    let queue = pair.connection.queue("q").unwrap();
    let id = queue.job("interrupted").push().wait().unwrap().id;
    let (interrupted, finished) = (queue.take(LONG).unwrap().unwrap(), queue.finished(id));
    thread::scope(|scope| {
        let workers = scope
            .spawn(|| queue.work(2, |job| assert_eq!((&*job.text(), job.delivery_count()), ("pushed meanwhile", 1))));
        pair.stop();
        assert!(!interrupted.is_cancelled());
        let (accepted, pushed) = (interrupted.accept(), queue.job("pushed meanwhile").push());
        pair.start();
        accepted.wait().unwrap();
        for finished in [finished, queue.finished(pushed.wait().unwrap())] {
            assert_eq!(finished.wait_timeout(LONG).unwrap().name(), "done");
        }
        queue.close(LONG).unwrap();
        workers.join().unwrap().unwrap();
    });
}

#[test]
fn handler_that_overruns_keeps_its_job_across_a_restart() {
    let mut pair = Pair::new();
    let config = QueueConfig::new().job_timeout(Duration::from_millis(20)).retry_backoff(Duration::from_millis(1));
    let (queue, (stage, gate)) =
        (pair.connection.queue_with("q", config).unwrap(), (AtomicUsize::new(0), Mutex::new(())));
    let (id, closed) = (queue.job("slow").push().wait().unwrap().id, gate.lock().unwrap());
    thread::scope(|scope| {
        scope.spawn(|| {
            queue.work_until_empty(1, |job| {
                eventually("the handler is signalled", || job.is_cancelled());
                thread::sleep(Duration::from_millis(50)); // for the owner's timer
                stage.fetch_add(1, Ordering::SeqCst);
                drop(gate.lock());
            })
        });
        eventually("the handler overruns", || stage.load(Ordering::SeqCst) == 1);
        pair.stop();
        pair.start();
        assert_eq!(pair.broker.queue("q").unwrap().run_due(|_| ()).unwrap(), 0);
        drop(closed);
    });
    assert_eq!((queue.status(id).unwrap().name(), stage.into_inner()), ("done", 1));
}

#[test]
fn handle_of_a_deleted_queue_does_not_recreate_it() {
    let mut pair = Pair::new();
    let queue = pair.connection.queue("q").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    let job = queue.take(LONG).unwrap().unwrap();
    pair.connection.delete_topic("q").unwrap();
    assert!(job.accept().wait().is_err());
    pair.stop();
    pair.start();
    assert!(matches!(queue.job("late").push().wait().unwrap_err().kind(), ErrorKind::UnknownTopicOrPartition { .. }));
    assert!(queue.take(Duration::ZERO).unwrap().is_none() && pair.broker.topic("q").is_err());
    pair.broker.queue("q").unwrap().push("new").unwrap().wait().unwrap();
    assert_eq!(queue.take(LONG).unwrap().unwrap().value(), b"new");
}

#[test]
fn idle_worker_of_a_closing_connection_does_not_get_the_released_job() {
    let Pair { connection, broker, dir: _dir, .. } = Pair::new();
    let queue = connection.queue_with("q", QueueConfig::new().max_attempts(1)).unwrap();
    queue.push("job").unwrap().wait().unwrap();
    let _running = queue.take(LONG).unwrap().unwrap();
    let mut idle = Box::pin(queue.work_async(1, async |_| std::future::pending::<()>().await));
    assert!(WakeCounter::new().poll(&mut idle).is_pending());
    connection.close().unwrap();
    assert_eq!(broker.queue("q").unwrap().take(LONG).unwrap().unwrap().delivery_count(), 1);
}

#[test]
fn latest_progress_arrives() {
    let pair = Pair::new();
    let queue = pair.connection.queue("q").unwrap();
    let id = queue.job("job").push().wait().unwrap();
    let job = queue.take(LONG).unwrap().unwrap();
    (0..=1000).for_each(|percent| job.set_progress(percent).unwrap());
    let is_latest = |status| matches!(status, JobStatus::Running { progress: Some(text), .. } if text == "1000");
    eventually("the progress is shown", || is_latest(queue.status(id).unwrap()));
}

#[test]
fn push_to_a_deleted_queue_fails_without_waiting_for_its_topic() {
    let pair = Pair::new();
    let queue = pair.connection.queue("q").unwrap();
    pair.broker.delete_queue("q").unwrap();
    let error = queue.push("job").and_then(|ack| ack.wait()).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    let local = pair.broker.queue("q").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    assert_eq!(local.len().unwrap(), 1);
}

#[test]
fn workers_can_wait_for_jobs_after_other_requests_have_reached_their_limit() {
    let pair = Pair::new();
    let (images, mails) = (pair.connection.queue("images").unwrap(), pair.connection.queue("mails").unwrap());
    let id = images.job("resize").push().wait().unwrap().id;
    let _waits: Vec<_> = (0..30_000).map(|_| images.finished(id)).collect();
    let refused = images.finished(id).wait().unwrap_err();
    assert!(refused.to_string().contains("too many requests that wait"), "{refused}");

    let mut take = std::pin::pin!(mails.take_async());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    // The first poll may only yield.
    for _ in 0..2 {
        assert!(take.as_mut().poll(&mut context).is_pending());
    }
    assert_eq!(mails.len().unwrap(), 0); // the owner has now read the worker's request
    pair.broker.queue("mails").unwrap().job("to: ann").push().wait().unwrap();
    assert_eq!(block_on(take).unwrap().unwrap().value(), b"to: ann");
}

#[test]
fn chain_of_connected_workers_drains_a_full_store() {
    let pair = Pair::with(BrokerConfig::new().store_max_bytes(Some(2 << 20)), ConnectionConfig::new());
    let uploads = pair.connection.queue_with("uploads", QueueConfig::new().max_attempts(1)).unwrap();
    let thumbnails = pair.connection.queue("thumbnails").unwrap();
    let count = std::iter::repeat_with(|| uploads.job([7; 40_000]).push().wait()).take_while(Result::is_ok).count();
    uploads.work_until_empty(1, |job| thumbnails.job(job.value()).push().wait().map(drop)).unwrap();
    assert_eq!((thumbnails.len().unwrap(), pair.broker.dead_letters("uploads").unwrap().len()), (count as u64, 0));
}

#[test]
fn results_that_a_closing_worker_delivers_to_the_next_owner_are_kept() {
    let mut pair = Pair::new();
    let queue = pair.connection.queue("q").unwrap();
    let ids = [(); 8].map(|()| queue.job("job").push().wait().unwrap().id);
    let jobs = [(); 8].map(|()| queue.take(LONG).unwrap().unwrap());
    pair.stop();
    for job in jobs {
        job.set_result("result").unwrap();
        job.accept().detach();
    }
    queue.close(Duration::ZERO).unwrap();
    pair.start();
    let (local, repeated) = (pair.broker.queue("q").unwrap(), AtomicUsize::new(0));
    local.work_until_empty(8, |_| _ = repeated.fetch_add(1, Ordering::Relaxed)).unwrap();
    assert_eq!(repeated.into_inner(), 0);
    for id in ids {
        assert_eq!(local.status(id).unwrap(), JobStatus::Done { result: Some(b"result".to_vec()) });
    }
}
