//! The store stays within its bound, whatever jobs do.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use thalweg::ErrorKind;
use thalweg::queue::{End, QueueConfig, ShareConsumerConfig};
use thalweg::scheduler::thread;

use super::{MIB, OUTAGE, POLICIES, SECOND, Store, fill, fill_with};
use crate::support::{HOUR, in_virtual_time};

/// Defends D41.
#[test]
fn jobs_that_fail_again_after_each_redrive_stay_within_the_bound() {
    for (policy, job_bytes) in POLICIES.into_iter().zip([500, 100, 40_000]) {
        in_virtual_time(move || {
            let mut store = Store::with_policy(2 * MIB, policy);
            let count = fill(&store.queue("mails", 2), job_bytes).len();
            for _ in 0..2 {
                store.fail_all(&store.queue("mails", 2));
                store = store.after_kill();
                let redrive = |_: &_| {
                    store.sample();
                    true
                };
                assert!(0 < store.broker.redrive("mails", redrive, None).unwrap().sent);
            }
            let (mails, done) = (store.queue("mails", 2), AtomicUsize::new(0));
            while 0 < store.broker.redrive("mails", |_| true, None).unwrap().sent || !mails.is_empty().unwrap() {
                store.work_off(&mails, |_| _ = done.fetch_add(1, Ordering::Relaxed));
            }
            store.assert_bound();
            let evicted = store.missed("drop-oldest");
            assert!(done.into_inner() == count || 0 < evicted, "{policy:?}");
            mails.job("one more").push().wait().unwrap();
        });
    }
}

#[test]
fn long_reasons_of_small_jobs_stay_within_the_bound() {
    in_virtual_time(|| {
        let store = Store::new(MIB / 2);
        let mails = store.queue("mails", 3);
        let count = fill(&mails, 10).len();
        store.work_off(&mails, |job| End::Fail(format!("{} {}", job.id(), OUTAGE.repeat(12))));
        store.assert_bound();
        assert_eq!(store.broker.discard("mails", |_| true).unwrap(), count);
        mails.job("one more").push().wait().unwrap();
    });
}

#[test]
fn retries_without_end_stay_within_the_bound_and_then_succeed() {
    in_virtual_time(|| {
        let store = Store::new(MIB / 2);
        let mails = store.queue("mails", 1000);
        let count = fill(&mails, 10).len();
        for _ in 0..8 {
            let retry = |job: &thalweg::queue::Delivery| {
                store.sample();
                End::RetryAfter(SECOND + Duration::from_millis(job.offset() as u64 % 500), OUTAGE.to_owned())
            };
            mails.run_due(retry).unwrap();
            thread::sleep(2 * SECOND);
        }
        let done = AtomicUsize::new(0);
        store.work_off(&mails, |_| _ = done.fetch_add(1, Ordering::Relaxed));
        store.assert_bound();
        assert_eq!(done.into_inner(), count);
    });
}

#[test]
fn delayed_jobs_free_the_schedule_as_they_move() {
    in_virtual_time(|| {
        let store = Store::new(16 * MIB);
        let mails = store.queue("mails", 1);
        let ids = fill_with(|number| mails.job([7; 20_000]).delay(HOUR + SECOND * (number as u32 % 3)));
        thread::scope(|scope| {
            scope.spawn(|| {
                while mails.len().unwrap() < ids.len() as u64 {
                    store.sample();
                    thread::sleep(if mails.is_empty().unwrap() { SECOND } else { SECOND / 10_000 });
                }
            });
            store.disk.set_sync_time(SECOND / 200);
        });
        thread::sleep(10 * SECOND);
        store.assert_bound();
        assert_eq!(mails.run_due(|_| store.sample()).unwrap(), ids.len());
        store.assert_bound();
    });
}

#[test]
fn pushes_to_many_empty_queues_stay_within_the_bound() {
    in_virtual_time(|| {
        let store = Store::new(2 * MIB);
        let (uploads, others) =
            (store.queue("uploads", 1), Vec::from_iter((0..20).map(|n| store.queue(&format!("q{n}"), 1))));
        fill(&uploads, 100_000);
        uploads
            .run_due(|job| others[job.offset() as usize % 20].job(vec![7; 500_000]).push().wait().map(drop))
            .unwrap();
        store.assert_bound();
    });
}

#[test]
fn windows_of_the_jobs_that_handlers_push_stay_within_the_bound() {
    in_virtual_time(|| {
        let store = Store::new(MIB);
        let (uploads, parts) = (store.queue("uploads", 1), store.queue("parts", 1));
        fill(&uploads, 1000);
        for _ in 0..100 {
            let push = |key: String| parts.job("part").unique_for(key, 24 * HOUR).push();
            let fan_out = |job: &thalweg::queue::Delivery| {
                parts.run_due(|_| store.sample()).unwrap();
                let pushes = Vec::from_iter((0..40).map(|part| push(format!("{} {part}", job.id()))));
                pushes.into_iter().try_for_each(|push| push.wait().map(drop))
            };
            uploads.run_due(fan_out).unwrap();
            thread::sleep(2 * SECOND);
        }
        store.assert_bound();
        assert!(uploads.is_empty().unwrap() && 0 < store.missed("unique_key"));
    });
}

#[test]
fn redrive_stops_at_the_bound_if_another_queue_keeps_the_letters() {
    in_virtual_time(|| {
        let store = Store::new(8 * MIB);
        let fallback = store.queue("fallback", 1);
        let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("fallback");
        let mails = store.broker.queue_with("mails", QueueConfig::new().group(group).max_attempts(1)).unwrap();
        let count = fill(&mails, 20_000).len();
        store.fail_all(&mails);
        for _ in 0..3 {
            let error = store.broker.redrive("mails", |_| true, None).unwrap_err();
            assert!(matches!(error.kind(), ErrorKind::StoreFull { .. }), "{error}");
            store.assert_bound();
        }
        store.work_off(&fallback, |_| ());
        store.broker.redrive("mails", |_| true, None).unwrap();
        assert_eq!(mails.len().unwrap(), count as u64);
    });
}
