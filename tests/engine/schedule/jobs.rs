//! Scheduled jobs of queues: overdue jobs, deleted queues and extreme due times.

use std::time::Duration;

use thalweg::simulation::{Fault, OperationKind, SimulatedDisk};
use thalweg::{Broker, ReadOnlyBroker};

use super::{HOUR_MS, Random, ScheduleFixture, config, now, run_due_timers, schedule, values};
use crate::search_size::search_size;
use crate::support::{HOUR, TestDir, no_fsync, tp};

fn backlog(broker: &Broker) -> i64 {
    broker.share_group("t").unwrap().partitions[0].backlog.unwrap()
}

/// No job is finished, so the backlog must equal the number of due jobs, whether or not the timer wheel has sent them
/// yet.
#[test]
fn queue_backlog_counts_each_due_scheduled_job_exactly_once() {
    for seed in 0..search_size(1, 4) {
        let (mut random, mut world, mut jobs) = (Random(seed), ScheduleFixture::new(1, no_fsync()), Vec::new());
        drop(world.broker().queue("t").unwrap());
        for step in 0..120 {
            let span = [2000, HOUR_MS, 3 * HOUR_MS, 400 * HOUR_MS][random.below_u64(4) as usize] as u64;
            match random.below_u64(12) {
                0..=4 => {
                    let at = now(&world.disk) + random.below_u64(span) as i64 - 500;
                    jobs.push(schedule(world.broker(), "v", at));
                }
                5 if !jobs.is_empty() => {
                    let index = random.below_u64(jobs.len() as u64) as usize;
                    if world.broker().cancel_scheduled(jobs[index]).unwrap() {
                        jobs.remove(index);
                    }
                }
                6 | 7 => world.disk.clock().advance(Duration::from_millis(random.below_u64(span))),
                8 => {
                    world.stop(false);
                    world.broker = Some(world.disk.open_broker(world.store.dir.path(), config()).unwrap());
                }
                _ => (0..random.below_u64(5)).for_each(|_| super::Background::of(world.broker()).run_timers()),
            }
            let due = jobs.iter().filter(|id| id.at() <= now(&world.disk)).count();
            assert_eq!(backlog(world.broker()), due as i64, "seed {seed}, step {step}");
        }
    }
}

#[test]
fn queue_backlog_counts_due_jobs_even_when_disk_is_full() {
    const ENOSPC: i32 = 28;
    let world = ScheduleFixture::new(1, no_fsync());
    let (_queue, start) = (world.broker().queue("t").unwrap(), now(&world.disk));
    for hours in [1, 5, 9] {
        schedule(world.broker(), "v", start + hours * HOUR_MS);
    }
    world.disk.fail(Fault::of(OperationKind::Write).errno(ENOSPC).for_ever());
    world.advance(6 * HOUR);
    let share = world.broker().share_group("t").unwrap().partitions.remove(0);
    assert_eq!((values(world.broker()).len(), share.backlog, share.oldest), (0, Some(2), Some(start + HOUR_MS)));
    world.disk.heal();
    world.advance(Duration::from_secs(1));
    assert_eq!((values(world.broker()).len(), backlog(world.broker())), (2, 2));
}

#[test]
fn read_only_broker_counts_and_lists_overdue_jobs() {
    let mut world = ScheduleFixture::new(1, no_fsync());
    let real_now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    world.disk.clock().set_wall_clock(real_now - 5 * HOUR_MS - now(&world.disk));
    drop(world.broker().queue("t").unwrap());
    let start = now(&world.disk);
    for (value, hours) in [("sent", 0), ("second", 3), ("first", 1), ("later", 100)] {
        schedule(world.broker(), value, start + hours * HOUR_MS);
    }
    assert!(world.broker().cancel_scheduled(schedule(world.broker(), "cancelled", start + HOUR_MS)).unwrap());
    run_due_timers(world.broker());
    world.stop(false);
    let reader = ReadOnlyBroker::open(world.store.dir.path()).unwrap();
    assert_eq!(reader.share_group("t").unwrap().partitions[0].backlog, Some(3));
    let listed = |max| -> Vec<_> {
        let jobs = reader.unfinished("t", &tp(0), max).unwrap();
        jobs.into_iter().map(|job| String::from_utf8(job.value.unwrap()).unwrap()).collect()
    };
    assert_eq!(listed(9), ["sent", "first", "second"]);
    assert_eq!(listed(2), ["sent", "first"]);
}

#[test]
fn recreated_topic_receives_only_its_own_scheduled_records() {
    for is_reopened in [false, true] {
        let mut world = ScheduleFixture::new(1, no_fsync());
        let times = [1000, 2 * HOUR_MS, 300 * HOUR_MS].map(|delay| now(&world.disk) + delay);
        for at in times.iter() {
            _ = schedule(world.broker(), "old", *at);
        }
        world.broker().delete_topic("t").unwrap();
        world.broker().create_topic("t", 1, no_fsync()).unwrap();
        for at in times.iter() {
            _ = schedule(world.broker(), "new", *at);
        }
        if is_reopened {
            world.reopen(true, Duration::ZERO);
        }
        for _ in 0..4 {
            world.advance(100 * HOUR);
        }
        assert_eq!(values(world.broker()), ["new"; 3]);

        // The next deletion removes the committed offset that marks this deletion, because its entries no longer exist.
        world.advance(HOUR);
        world.broker().delete_topic("t").unwrap();
        let commits = world.broker().group("__schedule").unwrap().offsets;
        assert!(commits.iter().all(|commit| commit.partition.topic() == "__schedule"), "{commits:?}");
    }
}

#[test]
fn power_cut_during_topic_deletion_leaks_no_record_to_recreated_topic() {
    use thalweg::simulation::{Cut, Survival};
    let world = ScheduleFixture::new(1, no_fsync());
    schedule(world.broker(), "old", now(&world.disk) + HOUR_MS);
    let before = world.disk.operations();
    world.broker().delete_topic("t").unwrap();
    let last = world.disk.operations();
    for at in (before..=last).filter(|at| (last - at).is_multiple_of(search_size(5, 1))) {
        let (store, disk) = (TestDir::new(), SimulatedDisk::new());
        let after = store.dir.path().join("after");
        let cut = Cut { at, survival: Survival::Nothing, seed: 0 };
        world.disk.cut(&cut).write(world.store.dir.path(), &after).unwrap();
        let broker = disk.open_broker(after, config()).unwrap();
        let is_recreated = broker.create_topic("t", 1, no_fsync()).is_ok();
        disk.clock().advance(2 * HOUR);
        run_due_timers(&broker);
        assert_eq!(values(&broker).len(), usize::from(!is_recreated), "cut at {at}");
    }
}

#[test]
fn jobs_scheduled_with_maximum_delay_do_not_overflow_and_survive_restarts() {
    let mut world = ScheduleFixture::new(1, no_fsync());
    let queue = world.broker().queue("t").unwrap();
    let acks = [queue.push_after(Duration::MAX, "never"), queue.push_at(i64::MAX - 1, "never")];
    let ids = acks.map(|ack| ack.unwrap().wait().unwrap());
    assert_eq!(ids.map(|id| id.at()), [i64::MAX, i64::MAX - 1]);
    drop(queue);
    for is_killed in [false, true] {
        world.reopen(is_killed, 300 * HOUR);
        assert_eq!((backlog(world.broker()), super::entries(world.broker()).1), (0, 2));
    }
    assert!(ids.iter().all(|id| world.broker().cancel_scheduled(*id).unwrap()));
}

#[test]
fn store_full_of_scheduled_jobs_can_be_drained() {
    let (disk, store) = (SimulatedDisk::new(), TestDir::new());
    let broker = disk.open_broker(store.dir.path(), config().store_max_bytes(Some(50_000))).unwrap();
    let queue = broker.queue("t").unwrap();
    let pushed = (0..100).map_while(|_| queue.push_after(HOUR, [7; 1000]).ok().map(|ack| ack.wait().unwrap())).count();
    assert!((10..100).contains(&pushed), "{pushed}");
    disk.clock().advance(HOUR);
    run_due_timers(&broker);
    assert_eq!(std::iter::from_fn(|| queue.take(Duration::ZERO).unwrap().map(|job| job.accept())).count(), pushed);
}
