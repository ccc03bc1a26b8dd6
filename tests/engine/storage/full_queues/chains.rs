//! Handlers that push the next job drain a full store.

use std::sync::atomic::{AtomicUsize, Ordering};

use thalweg::queue::{Delivery, End, Queue, QueueConfig};
use thalweg::scheduler::thread;
use thalweg::{ProducerConfig, ProducerRecord, Result, TopicConfig};

use super::{MIB, POLICIES, SECOND, Store, fill};
use crate::support::{block_on, in_virtual_time, tp};

const JOB_BYTES: usize = 40_000;

fn push_next(next: &Queue, job: &Delivery) -> Result<()> {
    next.job(job.value()).unique(job.id().to_string()).push().wait().map(drop)
}

/// Fills `uploads`, whose jobs have one attempt. `work` must pass each of them on to `thumbnails`.
fn assert_chain_drains(store: &Store, work: impl Fn(&Queue, &Queue)) {
    let (uploads, thumbnails, done) = (store.queue("uploads", 1), store.queue("thumbnails", 1), AtomicUsize::new(0));
    let count = fill(&uploads, JOB_BYTES).len();
    for _ in 0..10 * count {
        work(&uploads, &thumbnails);
        store.assert_bound();
        done.fetch_add(thumbnails.run_due(|_| ()).unwrap(), Ordering::Relaxed);
        if uploads.is_empty().unwrap() {
            break;
        }
        thread::sleep(SECOND);
    }
    assert_eq!((done.into_inner(), store.broker.dead_letters("uploads").unwrap().len()), (count, 0));
    uploads.job([7; JOB_BYTES]).push().wait().unwrap();
}

/// Defends D41.
#[test]
fn chain_of_jobs_drains_a_full_store_under_each_policy() {
    for policy in POLICIES {
        in_virtual_time(move || {
            assert_chain_drains(&Store::with_policy(4 * MIB, policy), |uploads, thumbnails| {
                uploads.run_due(|job| push_next(thumbnails, job)).unwrap();
            });
        });
    }
}

#[test]
fn chain_drains_if_each_job_pushes_a_larger_one() {
    in_virtual_time(|| {
        assert_chain_drains(&Store::new(4 * MIB), |uploads, thumbnails| {
            let push = |job: &Delivery| thumbnails.job(job.value().repeat(5)).push().wait().map(drop);
            uploads.run_due(|job| push(job).map_err(|_| "the handler's own error")).unwrap();
        });
    });
}

#[test]
fn chain_of_async_handlers_drains_a_full_store() {
    in_virtual_time(|| {
        assert_chain_drains(&Store::new(4 * MIB), |uploads, thumbnails| {
            let handler = async |job: &Delivery| thumbnails.job(job.value().repeat(2)).push().await.map(drop);
            block_on(uploads.run_due_async(handler)).unwrap();
        });
    });
}

#[test]
fn chain_of_taken_jobs_drains_a_full_store() {
    in_virtual_time(|| {
        assert_chain_drains(&Store::new(MIB), |uploads, thumbnails| {
            while let Some(job) = uploads.take(SECOND / 10).unwrap() {
                let end =
                    push_next(thumbnails, &job).map_or_else(|error| End::Fail(error.to_string()), |()| End::Accept);
                job.end(end).wait().unwrap();
            }
        });
    });
}

#[test]
fn chain_within_one_queue_drains_a_full_store() {
    in_virtual_time(|| {
        let (store, done) = (Store::new(4 * MIB), AtomicUsize::new(0));
        let steps = store.queue("steps", 1);
        let count = fill(&steps, JOB_BYTES).len();
        store.work_off(&steps, |job| match job.value()[0] {
            b'z' => Ok(_ = done.fetch_add(1, Ordering::Relaxed)),
            step => steps.job([step + 1; JOB_BYTES]).push().wait().map(drop),
        });
        store.assert_bound();
        assert_eq!(done.into_inner(), count);
    });
}

#[test]
fn handlers_that_send_records_wait_for_the_reader_without_using_attempts() {
    in_virtual_time(|| {
        let store = Store::new(4 * MIB);
        store.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let (uploads, producer) = (store.queue("uploads", 1), store.broker.producer(ProducerConfig::new()).unwrap());
        let (count, log) = (fill(&uploads, JOB_BYTES).len(), store.broker.partition(&tp(0)).unwrap());
        for _ in 0..count {
            let send =
                |job: &Delivery| producer.send(ProducerRecord::new("t", &job.value().repeat(3)))?.wait().map(drop);
            uploads.run_due(send).unwrap();
            store.assert_bound();
            log.delete_records(log.high_watermark().unwrap()).unwrap();
            thread::sleep(2 * SECOND);
        }
        assert_eq!(log.high_watermark().unwrap(), count as i64);
    });
}

#[test]
fn failure_that_only_quotes_a_full_store_uses_its_attempt() {
    in_virtual_time(|| {
        let store = Store::new(MIB);
        let mails = store.queue("mails", 1);
        mails.job("to: ann").push().wait().unwrap();
        store.work_off(&mails, |_| Err::<(), _>("the server answered: the store is full"));
        assert_eq!(store.broker.dead_letters("mails").unwrap().len(), 1);
    });
}

#[test]
fn growing_chain_of_small_jobs_within_one_queue_drains() {
    in_virtual_time(|| {
        let (store, done) = (Store::new(2 * MIB), AtomicUsize::new(0));
        let steps = store.queue("steps", 1);
        let count = fill(&steps, 30).len();
        store.work_off(&steps, |job| match job.value()[0] {
            b'x' => steps.job([b'y'; 400]).push().wait().map(drop),
            _ => Ok(_ = done.fetch_add(1, Ordering::Relaxed)),
        });
        store.assert_bound();
        assert_eq!(done.into_inner(), count);
    });
}

#[test]
fn taken_jobs_can_push_to_their_own_queue_and_send_records() {
    in_virtual_time(|| {
        let store = Store::new(2 * MIB);
        store.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
        let (steps, producer) = (store.queue("steps", 1), store.broker.producer(ProducerConfig::new()).unwrap());
        let (count, log) = (fill(&steps, JOB_BYTES).len(), store.broker.partition(&tp(0)).unwrap());
        for _ in 0..10 * count {
            let Some(job) = steps.take(5 * SECOND).unwrap() else { break };
            let written = match job.value()[0] {
                b'x' => steps.job([b'y'; JOB_BYTES]).push().wait().map(drop),
                _ => producer.send(ProducerRecord::new("t", job.value())).and_then(|ack| ack.wait()).map(drop),
            };
            job.end(written.map_or_else(|error| End::from_error(&error), |()| End::Accept)).wait().unwrap();
            log.delete_records(log.high_watermark().unwrap()).unwrap();
        }
        assert_eq!(log.high_watermark().unwrap(), count as i64);
    });
}

#[test]
fn job_whose_next_one_can_never_fit_uses_its_attempts() {
    in_virtual_time(|| {
        let store = Store::new(MIB);
        let large = QueueConfig::new().topic(TopicConfig::new().max_message_bytes(8 << 20));
        let (uploads, next) = (store.queue("uploads", 1), store.broker.queue_with("next", large).unwrap());
        uploads.job("grow").push().wait().unwrap();
        store.work_off(&uploads, |_| next.job(vec![7; 4 << 20]).push().wait().map(drop));
        assert_eq!((next.len().unwrap(), store.broker.dead_letters("uploads").unwrap().len()), (0, 1));
    });
}
