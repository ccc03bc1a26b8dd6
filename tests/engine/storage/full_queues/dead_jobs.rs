//! Dead jobs whose letters do not fit, and queues that receive the letters of others.

use thalweg::TopicConfig;
use thalweg::queue::{JobStatus, QueueConfig, ShareConsumerConfig};
use thalweg::scheduler::{elapsed, thread};

use super::{MIB, SECOND, Store, fill, fill_with};
use crate::support::in_virtual_time;

/// Returns a store in which only some of the dead jobs of `mails` have a letter, and the number of those jobs.
fn store_after_outage() -> (Store, usize) {
    let store = Store::new(MIB);
    let mails = store.queue("mails", 1);
    let ids = fill(&mails, 20);
    store.fail_all(&mails);
    assert!(store.broker.dead_letters("mails").unwrap().len() < ids.len(), "all letters fit");
    assert!(matches!(mails.status(ids[ids.len() - 1]).unwrap(), JobStatus::Dead { .. }));
    assert_eq!(mails.why_waiting().unwrap(), None, "a health check would fail");
    (store, ids.len())
}

#[test]
fn discard_includes_the_dead_jobs_that_wait_for_room_after_a_kill() {
    in_virtual_time(|| {
        let (store, count) = store_after_outage();
        let store = store.after_kill();
        let mails = store.queue("mails", 1);
        store.fail_all(&mails);
        assert_eq!(store.broker.discard("mails", |_| true).unwrap(), count);
        store.assert_bound();
        mails.job("one more").push().wait().unwrap();
        assert_eq!(mails.run_due(|_| ()).unwrap(), 1);
    });
}

#[test]
fn purge_reports_the_dead_jobs_that_had_no_room_for_a_letter() {
    in_virtual_time(|| {
        let (store, count) = store_after_outage();
        store.queue("mails", 1).purge().unwrap();
        let letters = store.broker.discard("mails", |_| true).unwrap();
        assert_eq!(letters + store.missed("purge") as usize, count);
    });
}

#[test]
fn dead_jobs_of_one_queue_do_not_hold_up_another() {
    in_virtual_time(|| {
        let store = Store::new(MIB);
        let (mails, reports) = (store.queue("mails", 1), store.queue("reports", 1));
        reports.push_all(["good", "bad", "good"]).unwrap().wait().unwrap();
        fill(&mails, 20);
        store.fail_all(&mails);
        store.work_off(&reports, |job| if job.value() == b"good" { Ok(()) } else { Err("no") });
        assert_eq!(store.broker.dead_letters("reports").unwrap().len(), 1);
    });
}

#[test]
fn queue_that_receives_dead_letters_frees_its_own_jobs_and_keeps_the_letters() {
    for is_named in [true, false] {
        in_virtual_time(move || {
            let store = Store::new(MIB);
            let topic = TopicConfig::new().errors_deadletterqueue_group_enable(!is_named);
            let slow = store.broker.queue_with("slow", QueueConfig::new().topic(topic)).unwrap();
            let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name(if is_named {
                "slow"
            } else {
                "dlq.fast"
            });
            let fast = store.broker.queue_with("fast", QueueConfig::new().group(group).max_attempts(1)).unwrap();
            for _ in 0..4 {
                fast.job("dies").push().wait().unwrap();
                store.fail_all(&fast);
                let count = fill(&slow, 10_000).len();
                assert!(90 < count, "only {count} jobs fit");
                store.work_off(&slow, |_| ());
                thread::sleep(SECOND);
            }
            let store = store.after_kill();
            assert_eq!(store.broker.redrive("fast", |_| true, None).unwrap().sent, 4);
            assert_eq!(store.broker.stats().missed_records, []);
        });
    }
}

#[test]
fn dead_jobs_without_room_pass_on_the_turn_of_their_key_at_once() {
    in_virtual_time(|| {
        let store = Store::new(MIB);
        let mails = store.broker.queue_with("mails", QueueConfig::new().one_at_a_time_by_key()).unwrap();
        let count = fill_with(|_| mails.job("to: ann").key("ann")).len();
        let mut waits = 0;
        for _ in 0..count {
            let start = elapsed();
            mails.take(5 * SECOND).unwrap().unwrap().reject("no").detach();
            waits += usize::from(SECOND / 10 < elapsed() - start);
        }
        assert!(waits < 10 && store.broker.dead_letters("mails").unwrap().len() < count, "{waits}");
    });
}

#[test]
fn redrive_includes_all_dead_jobs_after_the_limit_was_lowered() {
    in_virtual_time(|| {
        let mut store = Store::new(8 * MIB);
        let count = fill(&store.queue("mails", 1), 20_000).len();
        store.config = store.config.store_max_bytes(Some(4 * MIB));
        let store = store.after_kill();
        store.fail_all(&store.queue("mails", 1));
        assert_eq!(store.broker.redrive("mails", |_| true, None).unwrap().sent, count);
    });
}
