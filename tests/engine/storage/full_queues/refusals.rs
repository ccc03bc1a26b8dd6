//! Every refusal is counted, and a warning explains it.

use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::{Acks, ProducerConfig, ProducerRecord, StoreFullPolicy, TopicConfig};

use super::{MIB, SECOND, Store, fill};
use crate::log_capture::capture_warnings;
use crate::support::{HOUR, block_on, in_virtual_time};

const VALUE: [u8; 12_000] = [7; 12_000];

/// Defends D41.
#[test]
fn each_call_counts_its_refusal_once_even_if_nobody_waits_for_it() {
    for policy in [StoreFullPolicy::Refuse, StoreFullPolicy::Block] {
        in_virtual_time(move || {
            let store = Store::with_policy(MIB, policy);
            store.broker.create_topic("t", 1, TopicConfig::new()).unwrap();
            let mails = store.queue("mails", 1);
            assert_eq!(store.broker.stats().refused_writes, None);
            fill(&mails, 10_000);
            let config = ProducerConfig::new().max_block(SECOND);
            let producer = store.broker.producer(config.clone()).unwrap();
            let unacknowledged = store.broker.producer(config.acks(Acks::None)).unwrap();
            let record = || ProducerRecord::new("t", &VALUE);
            let calls: [(&str, &dyn Fn()); 9] = [
                ("send", &|| drop(producer.send(record()))),
                ("acks=0", &|| drop(unacknowledged.send(record()))),
                ("try_send", &|| drop(producer.try_send(record()))),
                ("send_async", &|| drop(block_on(producer.send_async(record())))),
                ("schedule_at", &|| drop(producer.schedule_at(record(), i64::MAX / 2))),
                ("job", &|| drop(mails.job(VALUE).push())),
                ("unique job", &|| drop(mails.job(VALUE).unique("key").push())),
                ("delayed job", &|| drop(mails.job(VALUE).delay(HOUR).push())),
                ("push", &|| drop(mails.producer().try_send(ProducerRecord::new("mails", &VALUE)))),
            ];
            let count = || store.broker.stats().refused_writes.unwrap().count;
            for (name, call) in calls {
                let before = count();
                call();
                thread::sleep(5 * SECOND);
                assert_eq!(count() - before, 1, "{name} under {policy:?}");
            }
        });
    }
}

#[test]
fn warning_names_what_takes_the_space_once_a_minute() {
    in_virtual_time(|| {
        let store = Store::new(MIB);
        let mails = store.queue("mails", 1);
        let warnings = capture_warnings(|| {
            while mails.job([7; 10_000]).push().wait().is_ok() {} // one at a time, so that this thread logs the refusal
            store.fail_all(&mails);
            for _ in 0..2 {
                thread::sleep(Duration::from_secs(40));
                mails.job(VALUE).push().wait().unwrap_err();
            }
        });
        let [jobs, letters] = &Vec::from_iter(warnings.iter().filter(|line| line.contains("the store is full")))[..]
        else {
            panic!("{warnings:#?}")
        };
        assert!(jobs.contains("jobs in mails take") && jobs.contains("run workers"), "{jobs}");
        assert!(letters.contains("dead letters in dlq.mails") && letters.contains("discard or redrive"), "{letters}");

        assert!(store.broker.stats().refused_writes.unwrap().is_store_full);
        store.broker.discard("mails", |_| true).unwrap();
        thread::sleep(5 * SECOND);
        assert!(!store.broker.stats().refused_writes.unwrap().is_store_full, "the space is still in use");
    });
}
