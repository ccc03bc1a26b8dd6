//! Ending a call from another thread.

use std::thread;
use std::time::Duration;

use thalweg::{AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, Offset, OffsetAndMetadata, Result};

use crate::support::{HOUR, Store, consumer, fast, poll_values, send_each, tp};

#[track_caller]
fn assert_woken<T: std::fmt::Debug>(outcome: Result<T>) {
    assert_eq!(outcome.unwrap_err().kind(), &ErrorKind::Wakeup);
}

#[test]
fn a_poll_that_waits_is_ended_once() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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

/// Woken twice while nothing waits: the next call ends once, and nothing has moved.
#[test]
fn a_wake_up_waits_for_the_next_call_and_takes_no_records() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send_each(&broker, ["a", "b"]);
    let mut consumer = consumer(&broker, "g");
    consumer.subscribe(&["t"]).unwrap();
    (0..2).for_each(|_| consumer.waker().wake());
    assert_woken(consumer.poll(HOUR));
    assert_eq!(poll_values(&mut consumer, 2).len(), 2);
}

#[test]
fn it_ends_lookups_and_not_what_needs_none() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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
    assert_eq!(consumer.position(&tp(0)).unwrap(), 0, "it is known by now");
    consumer.seek(&tp(0), 0).unwrap();
    consumer.pause(&[tp(0)]).unwrap();
    assert_woken(consumer.poll(Duration::ZERO));
}

/// Kafka's consumers send the commit before they look whether somebody wants them to end.
#[test]
fn a_commit_is_made_though_nobody_waits_for_it() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
    send_each(&broker, ["a", "b"]);
    let mut member = consumer(&broker, "g");
    member.subscribe(&["t"]).unwrap();
    assert_eq!(poll_values(&mut member, 2).len(), 2);
    member.waker().wake();
    assert_woken(member.commit_sync());
    member.close().unwrap();
    assert_eq!(committed(&broker, "g"), Some(2));
    let mut alone = consumer(&broker, "alone");
    alone.waker().wake();
    assert_woken(alone.commit_sync_offsets(&[(tp(0), OffsetAndMetadata::new(1))]));
    alone.close().unwrap();
    assert_eq!(committed(&broker, "alone"), Some(1));
}

/// Who stops by a wake-up would take what was refused for committed.
#[test]
fn a_commit_that_is_refused_says_so_and_the_next_call_is_ended() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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
fn it_does_not_end_a_close() {
    let store = Store::new();
    let broker = store.open_with_topic(1, fast());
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
