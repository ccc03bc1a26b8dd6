//! Syncs on demand.

use std::pin::pin;
use std::task::Poll;

use thalweg::simulation::Background;
use thalweg::{Durability, TopicConfig};

use super::{append, log, world_with};
use crate::jobs::world::{Restart, World};
use crate::support::{TestDir, WakeCounter, block_on, no_fsync};

const UNSYNCED_MODES: [Durability; 2] = [Durability::Os, Durability::Interval];

fn end_after_power_cut(w: World) -> i64 {
    log(&w.restart(Restart::PowerCut).broker).log_end().unwrap()
}

/// Defends D43.
#[test]
fn synced_records_survive_a_power_cut() {
    for durability in UNSYNCED_MODES {
        let w = world_with(TopicConfig::new().durability(durability).internal_segment_bytes(4000));
        append(&w.broker, 10);
        assert_eq!(log(&w.broker).sync().unwrap(), 10);
        assert_eq!(w.disk.assert_no_syncs(|| log(&w.broker).sync()).unwrap(), 10);
        append(&w.broker, 1);
        assert_eq!(end_after_power_cut(w), 10, "{durability:?}");
    }
}

/// Defends D43.
#[test]
fn concurrent_async_calls_share_one_sync_on_another_thread() {
    for durability in UNSYNCED_MODES {
        let w = world_with(TopicConfig::new().durability(durability));
        let (log, wakes) = (log(&w.broker), WakeCounter::new());
        let mut futures = Vec::from_iter((0..10).map(|_| Box::pin(log.sync_async())));
        for future in &mut futures {
            append(&w.broker, 1);
            assert!(w.disk.assert_no_syncs(|| wakes.poll(future)).is_pending());
        }
        futures.truncate(5);
        let syncs = w.broker.stats().syncs.count;
        Background::of(&w.broker).flush();
        assert_eq!(w.broker.stats().syncs.count - syncs, 1);
        for mut future in futures {
            assert!(matches!(wakes.poll(&mut future), Poll::Ready(Ok(10))));
        }
        assert_eq!(end_after_power_cut(w), 10, "{durability:?}");
    }
}

#[test]
fn dropped_sync_delays_no_acknowledgement() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    let log = log(&broker);
    for end in 1..=50 {
        append(&broker, 1);
        let _ = WakeCounter::new().poll(&mut pin!(log.sync_async()));
        assert_eq!(block_on(log.sync_async()).unwrap(), end);
    }
}

#[test]
fn failed_sync_is_reported_by_every_later_call() {
    let w = world_with(no_fsync());
    append(&w.broker, 1);
    w.disk.fail_writeback(w.data().join("t-0/00000000000000000000.log")).unwrap();
    let log = log(&w.broker);
    for error in [log.sync().unwrap_err(), log.sync().unwrap_err(), block_on(log.sync_async()).unwrap_err()] {
        assert!(error.is_storage(), "{error}");
    }
}
