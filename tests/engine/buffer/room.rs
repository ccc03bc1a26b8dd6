//! Tasks that wait for room in a full store.

use std::task::Poll;
use std::time::Duration;

use thalweg::config::StoreFullPolicy;
use thalweg::queue::QueueConfig;
use thalweg::simulation::Background;
use thalweg::{ErrorKind, TopicConfig};

use super::{append, fill, log};
use crate::jobs::world::{MINUTE, World, broker_config};
use crate::support::{WakeCounter, block_on, no_fsync};

fn limited_world(policy: StoreFullPolicy, topic: TopicConfig) -> World {
    let config = broker_config().store_max_bytes(Some(1 << 20)).store_full_policy(policy);
    let w = World::with_broker(config, QueueConfig::new());
    w.broker.create_topic("t", 1, topic).unwrap();
    w
}

fn pass(w: &World, time: Duration) {
    w.advance(time);
    Background::of(&w.broker).run_timers();
}

#[test]
fn waiting_task_is_woken_when_a_release_makes_room() {
    let w = limited_world(StoreFullPolicy::Refuse, no_fsync());
    fill(&w.broker);
    let (log, wakes) = (log(&w.broker), WakeCounter::new());
    let (mut small, mut large) = (Box::pin(log.wait_for_room(1000)), Box::pin(w.broker.wait_for_room(700_000)));
    let mut dropped = Box::pin(log.wait_for_room(2000));
    w.disk.assert_no_syncs(|| {
        assert!(wakes.poll(&mut small).is_pending() && wakes.poll(&mut large).is_pending());
        assert!(wakes.poll(&mut dropped).is_pending());
    });
    drop(dropped);
    pass(&w, Duration::from_secs(1));
    assert_eq!(wakes.count(), 0);

    log.release(200).unwrap();
    pass(&w, Duration::from_millis(20));
    assert_eq!(wakes.count(), 1);
    assert!(matches!(wakes.poll(&mut small), Poll::Ready(Ok(()))) && wakes.poll(&mut large).is_pending());
    append(&w.broker, 1);

    log.release(900).unwrap();
    pass(&w, Duration::from_millis(20));
    assert!(matches!(wakes.poll(&mut large), Poll::Ready(Ok(()))));
    append(&w.broker, 650);
}

#[test]
fn long_wait_counts_as_a_refused_write_and_a_close_ends_it() {
    let w = limited_world(StoreFullPolicy::Refuse, no_fsync());
    append(&w.broker, 900);
    let (log, wakes) = (log(&w.broker), WakeCounter::new());
    let mut wait = Box::pin(log.wait_for_room(500_000));
    assert!(wakes.poll(&mut wait).is_pending());
    pass(&w, Duration::ZERO);
    pass(&w, MINUTE / 2);
    assert_eq!(w.broker.stats().refused_writes, None);
    pass(&w, MINUTE / 2);
    assert_eq!(w.broker.stats().refused_writes.unwrap().count, 1);
    w.broker.close().unwrap();
    assert_eq!(wakes.count(), 1);
    assert!(matches!(wakes.poll(&mut wait), Poll::Ready(Err(error)) if *error.kind() == ErrorKind::Closed));
}

#[test]
fn wait_evicts_nothing_and_refuses_a_size_that_can_never_fit() {
    let w = limited_world(StoreFullPolicy::DropOldest, no_fsync());
    append(&w.broker, 900);
    let log = log(&w.broker);
    block_on(log.wait_for_room(500_000)).unwrap();
    assert_eq!(log.log_start().unwrap(), 0);
    let error = block_on(log.wait_for_room(2 << 20)).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
}
