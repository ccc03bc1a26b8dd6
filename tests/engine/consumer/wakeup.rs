//! Interrupting a consumer's call from another thread.

use std::thread;
use std::time::Duration;

use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, Offset, OffsetAndMetadata, Result};

use crate::support::{HOUR, TestDir, consumer, no_fsync, poll_values, send_each, tp};

#[track_caller]
fn assert_woken<T: std::fmt::Debug>(outcome: Result<T>) {
    assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::Wakeup);
}

#[test]
fn wakeup_interrupts_blocked_poll_once() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    consumer.poll(Duration::ZERO).unwrap();
    let waker = consumer.waker();
    thread::scope(|scope| {
        let poll = scope.spawn(|| consumer.poll(HOUR));
        waker.clone().wake();
        assert_woken(poll.join().unwrap());
    });
    assert!(consumer.poll(Duration::ZERO).unwrap().is_empty());
}

/// Two wake-ups with no call in progress interrupt only the next call.
#[test]
fn pending_wakeup_interrupts_next_poll_without_losing_records() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b"]);
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    for _ in 0..2 {
        consumer.waker().wake();
    }
    assert_woken(consumer.poll(HOUR));
    assert_eq!(poll_values(&mut consumer, 2).len(), 2);
}

#[test]
fn wakeup_interrupts_offset_and_metadata_lookups() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config).unwrap();
    consumer.assign(&[tp(0)]).unwrap();
    let lookups: [fn(&mut Consumer) -> Result<()>; 6] = [
        |consumer| consumer.position(&tp(0)).map(drop),
        |consumer| consumer.offsets_for_times(&[(tp(0), 0)]).map(drop),
        |consumer| consumer.beginning_offsets(&[tp(0)]).map(drop),
        |consumer| consumer.end_offsets(&[tp(0)]).map(drop),
        |consumer| consumer.partitions_for("t").map(drop),
        |consumer| consumer.list_topics().map(drop),
    ];
    for lookup in lookups {
        consumer.waker().wake();
        assert_woken(lookup(&mut consumer));
        lookup(&mut consumer).unwrap();
    }
    consumer.waker().wake();
    assert_eq!(consumer.position(&tp(0)).unwrap(), 0, "a known position needs no lookup");
    consumer.seek(&tp(0), 0).unwrap();
    consumer.pause(&[tp(0)]).unwrap();
    assert_woken(consumer.poll(Duration::ZERO));
}

/// Kafka's consumers also send the commit before they check for a wake-up.
#[test]
fn commit_interrupted_by_wakeup_still_takes_effect() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b"]);
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    assert_eq!(poll_values(&mut member, 2).len(), 2);
    member.waker().wake();
    assert_woken(member.commit_sync());
    member.close().unwrap();
    assert_eq!(committed(&broker, "g"), Some(2));
    let mut non_member = consumer(&broker, "alone");
    non_member.waker().wake();
    assert_woken(non_member.commit_sync_offsets(&[(tp(0), OffsetAndMetadata::new(1))]));
    non_member.close().unwrap();
    assert_eq!(committed(&broker, "alone"), Some(1));
}

/// If the commit returned `Wakeup`, an application that is shutting down would assume that it took effect.
#[test]
fn commit_error_takes_precedence_over_wakeup() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    member.poll(Duration::ZERO).unwrap();
    broker.remove_group_members("g", None).unwrap();
    member.waker().wake();
    assert_eq!(member.commit_sync().unwrap_err().kind(), &ErrorKind::CommitFailed { group: "g".to_owned() });
    assert_woken(member.poll(HOUR));
    member.poll(Duration::ZERO).unwrap();
}

#[test]
fn wakeup_does_not_interrupt_close() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    send_each(&broker, ["a", "b"]);
    let config = ConsumerConfig::new().group_id("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut member = broker.consumer(config).unwrap();
    member.subscribe(&["t"]).unwrap();
    assert_eq!(poll_values(&mut member, 2).len(), 2);
    member.waker().wake();
    member.close().unwrap();
    assert_eq!(committed(&broker, "g"), Some(2));
}

fn committed(broker: &Broker, group: &str) -> Option<Offset> {
    let committed = consumer(broker, group).committed(&[tp(0)]).unwrap().remove(0).1;
    committed.map(|committed| committed.offset())
}
