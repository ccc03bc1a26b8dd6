//! Scheduled records while the wall clock is wrong, and after it is corrected.

use std::time::Duration;

use thalweg::simulation::{Cut, Fault, OperationKind, SimulatedDisk, Survival};
use thalweg::{Durability, ProducerRecord, TopicConfig};

use super::{HOUR_MS, ScheduleFixture, config, entries, now, schedule, values};
use crate::support::{HOUR, TestDir, no_fsync, producer};

/// Defends D20.
#[test]
fn delivered_record_cannot_be_cancelled_after_clock_is_set_back() {
    for (hours, back_ms) in [(0, 10_000), (0, 2 * HOUR_MS), (2, 3 * HOUR_MS)] {
        let world = ScheduleFixture::new(1, no_fsync());
        let at = now(&world.disk) + 1000;
        let sent = schedule(world.broker(), "v", at);
        world.advance(Duration::from_secs(2) + hours * HOUR);
        assert_eq!(values(world.broker()), ["v"]);
        world.disk.clock().set_wall_clock(-back_ms);
        world.advance(Duration::from_secs(1));
        let waits = schedule(world.broker(), "w", at);
        assert!(!world.broker().cancel_scheduled(sent).unwrap(), "{hours} hours");
        assert!(world.broker().cancel_scheduled(waits).unwrap(), "{hours} hours");
        world.advance(4 * HOUR);
        assert_eq!(values(world.broker()), ["v"]);
    }
}

#[test]
fn record_that_overtakes_another_after_clock_is_set_back_is_sent_once() {
    let mut world = ScheduleFixture::new(1, no_fsync());
    schedule(world.broker(), "first", now(&world.disk));
    world.advance(Duration::from_secs(1));
    for _ in 0..2 {
        world.disk.clock().set_wall_clock(-HOUR_MS);
        schedule(world.broker(), "waits", now(&world.disk) + 60_000);
        schedule(world.broker(), "overtakes", now(&world.disk));
        world.advance(Duration::from_secs(1));
    }
    world.reopen(false, Duration::ZERO);
    world.advance(4 * HOUR);
    assert_eq!(values(world.broker()), ["first", "overtakes", "overtakes", "waits", "waits"]);
}

/// Each step back of the clock takes one of four places in the progress, so the last rounds find none.
#[test]
fn thousands_of_records_overtake_another_after_clock_is_set_back() {
    let world = ScheduleFixture::new(1, no_fsync());
    let producer = producer(world.broker());
    schedule(world.broker(), "first", now(&world.disk));
    world.advance(Duration::from_secs(1));
    for round in 1..=6 {
        world.disk.clock().set_wall_clock(-HOUR_MS);
        schedule(world.broker(), "waits", now(&world.disk) + 60_000);
        for _ in 0..2500 {
            producer.schedule(ProducerRecord::new("t", "overtakes"), now(&world.disk)).unwrap().wait().unwrap();
        }
        world.advance(Duration::from_secs(1));
        assert_eq!(values(world.broker()).len(), 1 + round * 2500);
    }
}

#[test]
fn record_scheduled_after_a_brief_clock_error_is_on_time_after_a_kill() {
    let mut world = ScheduleFixture::new(1, no_fsync());
    for error in [0, 72 * HOUR_MS] {
        world.disk.clock().set_wall_clock(error);
        schedule(world.broker(), "wakes the wheel", now(&world.disk));
        world.advance(Duration::from_millis(1));
        world.disk.clock().set_wall_clock(-error);
    }
    schedule(world.broker(), "last", now(&world.disk) + 5000);
    world.reopen(true, Duration::ZERO);
    world.advance(Duration::from_secs(6));
    assert_eq!(values(world.broker()).last().unwrap(), "last");
}

#[test]
fn record_is_refused_or_on_time_if_the_disk_fails_while_the_clock_is_ahead() {
    let mut has_refused = false;
    for (hours, good_writes) in [72, 9000].into_iter().flat_map(|hours| (0..6).map(move |writes| (hours, writes))) {
        let mut world = ScheduleFixture::new(1, no_fsync());
        schedule(world.broker(), "starts the wheel", now(&world.disk));
        world.advance(Duration::from_secs(2));
        world.disk.clock().set_wall_clock(hours * HOUR_MS);
        world.disk.fail(Fault::of(OperationKind::Write).after(good_writes));
        world.advance(Duration::from_secs(1));
        world.disk.heal();
        world.disk.clock().set_wall_clock(-hours * HOUR_MS);
        let scheduled = producer(world.broker()).schedule(ProducerRecord::new("t", "last"), now(&world.disk) + 5000);
        let is_accepted = scheduled.and_then(|ack| ack.wait()).is_ok();
        world.reopen(true, Duration::ZERO);
        world.advance(Duration::from_secs(6));
        assert_eq!(values(world.broker()).last().unwrap() == "last", is_accepted, "{hours} {good_writes}");
        assert!(is_accepted || good_writes < 5);
        has_refused |= !is_accepted;
    }
    assert!(has_refused);
}

#[test]
fn record_that_was_deferred_while_the_clock_was_ahead_is_on_time_after_a_restart() {
    let mut world = ScheduleFixture::new(1, TopicConfig::new());
    let due_at = now(&world.disk) + 600_000;
    schedule(world.broker(), "deferred", due_at);
    world.advance(Duration::from_secs(2));
    crate::support::send_each(world.broker(), ["reserves producer ids"]);
    world.disk.fail(Fault::of(OperationKind::Sync));
    let append = producer(world.broker()).send(ProducerRecord::new("t", "fails the partition"));
    append.and_then(|ack| ack.wait()).unwrap_err();
    world.disk.clock().set_wall_clock(72 * HOUR_MS);
    world.advance(Duration::from_secs(1));
    world.disk.clock().set_wall_clock(-72 * HOUR_MS);
    world.reopen(true, Duration::ZERO);
    world.advance(Duration::from_millis((due_at - 100 - now(&world.disk)).try_into().unwrap()));
    assert!(!values(world.broker()).contains(&"deferred".to_owned()));
    world.advance(Duration::from_millis(100));
    assert_eq!(values(world.broker()).last().unwrap(), "deferred");
}

#[test]
fn record_that_passes_an_unreadable_slot_after_a_clock_error_is_on_time_after_a_restart() {
    let mut has_passed = false;
    for good_writes in 0..4 {
        let mut world = ScheduleFixture::new(1, no_fsync());
        schedule(world.broker(), "starts the wheel", now(&world.disk));
        schedule(world.broker(), "next hour", now(&world.disk) + HOUR_MS);
        let next_slot = (now(&world.disk) / HOUR_MS + 1) % 256;
        world.advance(Duration::from_secs(2));
        world.disk.clock().set_wall_clock(72 * HOUR_MS);
        world.disk.fail(Fault::any().after(good_writes).for_ever());
        world.advance(Duration::from_secs(1));
        world.stop(true);
        world.disk.heal();
        world.disk.clock().set_wall_clock(-72 * HOUR_MS);

        let slot = |number: i64| format!("__schedule-{number}");
        world.disk.make_unreadable(world.store.dir.path().join(slot(next_slot))).unwrap();
        world.broker = Some(world.disk.open_broker(world.store.dir.path(), config()).unwrap());
        let scheduled = producer(world.broker()).schedule(ProducerRecord::new("t", "last"), now(&world.disk) + 5000);
        let is_accepted = scheduled.and_then(|ack| ack.wait()).is_ok();
        world.advance(Duration::from_secs(1));
        has_passed |= is_accepted && world.store.dir.path().join(slot(next_slot + 1)).exists();
        world.stop(true);
        let killed = std::mem::replace(&mut world.disk, SimulatedDisk::new());
        world.disk.clock().set_wall_clock(now(&killed) - now(&world.disk));
        world.open();
        world.advance(Duration::from_secs(5));
        assert_eq!(values(world.broker()).contains(&"last".to_owned()), is_accepted, "{good_writes}");
    }
    assert!(has_passed);
}

#[test]
fn cancellation_follows_its_record_while_the_wheel_catches_up_with_an_earlier_clock_error() {
    let mut world = ScheduleFixture::new(1, no_fsync());
    schedule(world.broker(), "first", now(&world.disk));
    world.advance(Duration::from_secs(2));
    world.disk.clock().set_wall_clock(72 * HOUR_MS);
    world.advance(Duration::from_secs(1));
    world.disk.clock().set_wall_clock(-72 * HOUR_MS);
    let id = schedule(world.broker(), "cancelled", now(&world.disk) + 2 * HOUR_MS);
    world.stop(true);
    world.broker = Some(world.disk.open_broker(world.store.dir.path(), config()).unwrap());
    assert!(world.broker().cancel_scheduled(id).unwrap());
    [Duration::from_secs(1), 3 * HOUR].into_iter().for_each(|time| world.advance(time));
    assert_eq!(values(world.broker()), ["first"]);
}

#[test]
fn due_time_of_scheduled_record_follows_wall_clock_changes() {
    let world = ScheduleFixture::new(1, no_fsync());
    schedule(world.broker(), "v", now(&world.disk) + 10_000);
    world.disk.clock().set_wall_clock(-HOUR_MS);
    world.advance(HOUR + Duration::from_secs(9));
    assert_eq!(values(world.broker()), [""; 0]);
    world.advance(Duration::from_secs(1));
    assert_eq!(values(world.broker()), ["v"]);
    schedule(world.broker(), "w", now(&world.disk) + 10_000);
    world.disk.clock().set_wall_clock(HOUR_MS);
    world.advance(Duration::from_secs(1));
    assert_eq!(values(world.broker()), ["v", "w"]);
}

#[test]
fn schedule_recovers_after_clock_was_wrong_by_years() {
    for years in [1, -1, 50] {
        let mut world = ScheduleFixture::new(1, no_fsync());
        let day = 24 * HOUR_MS;
        world.disk.clock().set_wall_clock(years * 365 * day);
        let then = now(&world.disk);
        schedule(world.broker(), "then", then + 3 * day);
        schedule(world.broker(), "soon", then + 1000);
        world.advance(Duration::from_secs(2));
        world.disk.clock().set_wall_clock(-years * 365 * day);
        world.advance(Duration::from_secs(2));
        let at = now(&world.disk);
        schedule(world.broker(), "hour", at + HOUR_MS);
        schedule(world.broker(), "day", at + day);
        let was_due = if years < 0 { vec!["soon", "then"] } else { vec!["soon"] };
        world.reopen(years == 50, Duration::ZERO);
        assert_eq!(values(world.broker()), was_due);
        world.advance(HOUR);
        assert_eq!(values(world.broker()).last().unwrap(), "hour");
        world.advance(23 * HOUR);
        assert_eq!(values(world.broker()).last().unwrap(), "day");
        assert_eq!(values(world.broker()).len(), was_due.len() + 2);
    }
}

/// Returns a schedule whose wheel has committed its progress.
fn with_started_wheel() -> ScheduleFixture {
    let world = ScheduleFixture::new(1, TopicConfig::new());
    schedule(world.broker(), "starts the wheel", now(&world.disk));
    world.advance(Duration::from_secs(2));
    world
}

#[test]
fn record_scheduled_after_a_clock_error_is_on_time_after_a_power_cut_with_unsynced_offsets() {
    let mut world = with_started_wheel();
    world.stop(false);
    let config = config().offsets_topic_durability(Durability::Os);
    world.broker = Some(world.disk.open_broker(world.store.dir.path(), config).unwrap());
    world.disk.clock().set_wall_clock(72 * HOUR_MS);
    world.advance(Duration::from_secs(1));
    world.disk.clock().set_wall_clock(-72 * HOUR_MS);
    schedule(world.broker(), "last", now(&world.disk) + 5000);

    let mut after = ScheduleFixture { broker: None, disk: SimulatedDisk::new(), store: TestDir::new() };
    let cut = Cut { at: world.disk.operations(), survival: Survival::Nothing, seed: 0 };
    world.disk.cut(&cut).write(world.store.dir.path(), after.store.dir.path()).unwrap();
    after.open();
    after.advance(Duration::from_secs(9));
    assert_eq!(values(after.broker()).last().unwrap(), "last");
}

#[test]
fn refusal_after_a_clock_error_ends_with_the_next_commit() {
    let world = with_started_wheel();
    world.disk.clock().set_wall_clock(72 * HOUR_MS);
    world.disk.fail(Fault::of(OperationKind::Write).errno(28).for_ever());
    world.advance(Duration::from_secs(1));
    world.disk.heal();
    world.disk.clock().set_wall_clock(-72 * HOUR_MS);
    let refused = producer(world.broker()).schedule(ProducerRecord::new("t", "refused"), now(&world.disk));
    refused.and_then(|ack| ack.wait()).unwrap_err();
    world.advance(Duration::from_secs(1));
    schedule(world.broker(), "accepted", now(&world.disk));
    world.advance(Duration::from_secs(1));
    assert_eq!(values(world.broker()), ["starts the wheel", "accepted"]);
}

#[test]
fn entry_is_moved_once_while_the_wheel_catches_up_with_an_earlier_clock_error() {
    let mut world = with_started_wheel();
    world.disk.clock().set_wall_clock(72 * HOUR_MS);
    world.advance(Duration::from_secs(1));
    world.disk.clock().set_wall_clock(-72 * HOUR_MS);
    world.stop(true);
    world.broker = Some(world.disk.open_broker(world.store.dir.path(), config()).unwrap());
    schedule(world.broker(), "moved", now(&world.disk) + 2 * HOUR_MS);
    let (written, _) = entries(world.broker());
    world.advance(Duration::from_secs(1));
    assert_eq!(entries(world.broker()), (written + 1, 1));
    world.advance(2 * HOUR);
    assert_eq!(values(world.broker()), ["starts the wheel", "moved"]);
}
