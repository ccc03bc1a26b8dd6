//! Recurring jobs.

use std::time::Duration;

use thalweg::queue::{MissedRuns, Priority, QueueConfig, Recurrence};
use thalweg::scheduler::{elapsed, thread};
use thalweg::simulation::{Fault, SimulatedDisk, Survival};
use thalweg::{ErrorKind, Timestamp};

use super::world::{DAY, HOUR, MINUTE, RESTARTS, Restart, SECOND, World, broker_config};
use crate::support::{WakeCounter, in_virtual_time};

/// 2024-03-30 00:00 and 2024-10-26 00:00 UTC, the days before the clocks change in Berlin.
const BEFORE_SPRING_CHANGE: Timestamp = 1_711_756_800_000;
const BEFORE_AUTUMN_CHANGE: Timestamp = 1_729_900_800_000;

/// Completes the jobs that are due, and returns their due times.
fn run_due_times(w: &World) -> Vec<Timestamp> {
    let mut times = Vec::new();
    w.q.run_due(|job| times.push(job.timestamp())).unwrap();
    times
}

fn next_run(w: &World) -> Timestamp {
    w.q.recurring_jobs().unwrap()[0].next_run.unwrap()
}

/// Defends D31.
#[test]
fn each_occurrence_is_pushed_once_with_its_due_time_across_restarts() {
    let mut w = World::new();
    w.q.cron("tick", "* * * * *", "UTC", "job").unwrap();
    let first = next_run(&w);
    assert!(first % 60_000 == 0 && first - w.now() <= 60_000 && run_due_times(&w).is_empty());
    for minute in 0..6 {
        w.advance(MINUTE);
        w = w.restart(RESTARTS[minute as usize % 3]);
        w.q.cron("tick", "* * * * *", "UTC", "job").unwrap();
        assert_eq!(run_due_times(&w), [first + minute * 60_000]);
    }
}

/// Scenario 13.
#[test]
fn two_weeks_of_downtime_give_one_job_none_or_n() {
    for (policy, count) in [(MissedRuns::Once, 1), (MissedRuns::Skip, 0), (MissedRuns::UpTo(5), 5)] {
        for recurrence in [Recurrence::cron("* * * * *"), Recurrence::every(MINUTE)] {
            for is_clock_set_forward in [false, true] {
                let mut w = World::new();
                w.q.recurring("tick", recurrence.clone().missed_runs(policy), "job").unwrap();
                let latest = next_run(&w) + 14 * 86_400_000;
                if is_clock_set_forward {
                    w.disk.clock().set_wall_clock(14 * 86_400_000 + 61_000);
                } else {
                    w = w.restart_after(Restart::Close, 14 * DAY + 61 * SECOND);
                }
                w.advance(SECOND);
                let expected: Vec<_> = (0..count).rev().map(|before| latest - before * 60_000).collect();
                assert_eq!(run_due_times(&w), expected, "{policy:?}, {recurrence:?}");
                w.advance(MINUTE);
                assert_eq!(run_due_times(&w), [latest + 60_000]);
            }
        }
    }
}

/// Scenario 14.
#[test]
fn fixed_time_runs_once_on_each_day_that_the_clocks_change() {
    // In minutes since the start. In spring, 02:30 does not exist, and in autumn it occurs twice.
    for (start, expected) in
        [(BEFORE_SPRING_CHANGE, [90, 1440 + 60, 2880 + 30]), (BEFORE_AUTUMN_CHANGE, [30, 1440 + 30, 2880 + 90])]
    {
        let w = World::new();
        w.disk.clock().set_wall_clock(start - w.now());
        w.q.cron("nightly", "30 2 * * *", "Europe/Berlin", "job").unwrap();
        let mut times = Vec::new();
        for _ in 0..3 * 48 {
            w.advance(30 * MINUTE);
            times.extend(run_due_times(&w));
        }
        assert_eq!(times, expected.map(|minutes| start + minutes * 60_000));
    }
}

#[test]
fn wildcard_expression_follows_real_time_through_a_repeated_hour() {
    let w = World::new();
    w.disk.clock().set_wall_clock(BEFORE_AUTUMN_CHANGE + 22 * 3_600_000 - w.now());
    w.q.cron("hourly", "30 * * * *", "Europe/Berlin", "job").unwrap();
    for _ in 0..6 {
        w.advance(HOUR);
        assert_eq!(run_due_times(&w).len(), 1);
    }
}

/// Scenario 15.
#[test]
fn runs_per_period_do_not_grow_while_the_job_fails() {
    for recurrence in [Recurrence::every(MINUTE), Recurrence::every(MINUTE).allow_overlap()] {
        let w = World::with(QueueConfig::new().retry_backoff(Duration::ZERO));
        w.q.recurring("report", recurrence, "job").unwrap();
        for _ in 0..5 {
            w.advance(MINUTE);
            assert_eq!(w.q.run_due(|_| Err::<(), _>("the database is down")).unwrap(), 5);
        }
        assert_eq!(w.broker.dead_letters("q").unwrap().len(), 5);
    }
}

#[test]
fn occurrence_is_skipped_while_the_previous_job_is_unfinished() {
    for (recurrence, count) in [(Recurrence::every(MINUTE), 1), (Recurrence::every(MINUTE).allow_overlap(), 4)] {
        let mut w = World::new();
        w.q.recurring("report", recurrence.priority(Priority::Low), "job").unwrap();
        for _ in 0..4 {
            w.advance(MINUTE);
            w = w.restart(Restart::Kill);
        }
        assert_eq!(w.q.run_due(|job| assert_eq!(job.priority(), Priority::Low)).unwrap(), count);
        w.advance(MINUTE);
        assert_eq!(w.run_all().len(), 1);
    }
}

#[test]
fn no_occurrence_runs_twice_after_the_clock_is_set_back() {
    let w = World::new();
    w.q.cron("tick", "* * * * *", "UTC", "job").unwrap();
    w.advance(MINUTE);
    let first = run_due_times(&w)[0];
    w.disk.clock().set_wall_clock(-10 * 60_000);
    let w = w.restart(Restart::Kill);
    w.q.cron("tick", "*/1 * * * *", "UTC", "job").unwrap();
    let mut times = Vec::new();
    for _ in 0..11 {
        w.advance(MINUTE);
        times.extend(run_due_times(&w));
    }
    assert_eq!(times, [first + 60_000]);
}

#[test]
fn redeclaring_keeps_the_pause_and_applies_changes_from_then_on() {
    let w = World::new();
    w.q.cron("digest", "0 * * * *", "UTC", "old").unwrap();
    let operations = w.disk.operations();
    w.q.cron("digest", "0 * * * *", "UTC", "old").unwrap();
    assert_eq!(w.disk.operations(), operations, "an unchanged declaration writes nothing");
    w.q.pause_recurring("digest").unwrap();

    let w = w.restart_after(Restart::PowerCut, DAY);
    w.q.cron("digest", "* * * * *", "UTC", "new").unwrap();
    w.advance(HOUR);
    let listed = w.q.recurring_jobs().unwrap().remove(0);
    assert_eq!((listed.is_paused, listed.next_run, listed.recurrence.get_cron()), (true, None, Some("* * * * *")));
    assert!(w.run_all().is_empty());

    w.q.resume_recurring("digest").unwrap();
    assert!(w.run_all().is_empty(), "the occurrences during the pause are not missed runs");
    w.advance(MINUTE);
    assert_eq!(w.run_all(), ["new"]);
}

#[test]
fn entry_can_be_triggered_and_removed() {
    let w = World::new();
    w.q.cron("digest", "0 7 * * MON-FRI", "Europe/Berlin", "job").unwrap();
    let (next, id) = (next_run(&w), w.q.trigger_recurring("digest").unwrap());
    let w = w.restart(Restart::PowerCut);
    assert_eq!((w.q.recurring_jobs().unwrap()[0].last_job, next_run(&w)), (Some(id), next));
    assert_eq!(w.run_all(), ["job"]);

    assert!(w.q.remove_recurring("digest").unwrap() && !w.q.remove_recurring("digest").unwrap());
    let w = w.restart_after(Restart::PowerCut, 7 * DAY);
    assert!(w.run_all().is_empty() && w.q.trigger_recurring("digest").is_err());
}

#[test]
fn entries_are_deleted_with_their_queue() {
    let w = World::new();
    w.q.cron("tick", "* * * * *", "UTC", "job").unwrap();
    w.broker.delete_topic("q").unwrap();
    drop(w.broker.queue("q").unwrap());
    w.advance(HOUR);
    let w = w.restart_after(Restart::PowerCut, HOUR);
    assert!(w.run_all().is_empty() && w.q.recurring_jobs().unwrap().is_empty());
}

#[test]
fn invalid_declaration_is_rejected_and_changes_nothing() {
    let w = World::new();
    let (operations, long) = (w.disk.operations(), "1,".repeat(600) + "1 * * * *");
    let daily = || Recurrence::cron("@daily").priority(Priority::High);
    for (name, recurrence, payload_len, message) in [
        ("n", Recurrence::cron("0 7 * *"), 0, "invalid cron expression \"0 7 * *\""),
        ("n", Recurrence::cron("61 * * * *"), 0, "invalid cron expression"),
        ("n", Recurrence::cron("*/0 * * * *"), 0, "invalid cron expression"),
        ("n", Recurrence::cron("\u{1b}[2J é * * *"), 0, "\"\\u{1b}[2J"),
        ("n", Recurrence::cron(long), 0, "longer than 1024 bytes"),
        ("n", Recurrence::cron("0 0 30 2 *"), 0, "would never be due"),
        ("n", daily().time_zone("Europe/Atlantis"), 0, "unknown time zone \"Europe/Atlantis\""),
        ("n", daily().time_zone("../../etc/passwd"), 0, "unknown time zone"),
        ("n", daily().time_zone("Etc/Unknown"), 0, "unknown time zone"),
        ("n", daily().missed_runs(MissedRuns::UpTo(0)), 0, "the range is 1 to 10000"),
        ("n", Recurrence::every(Duration::ZERO), 0, "at least 100 ms"),
        ("n", Recurrence::every(Duration::MAX), 0, "would never be due"),
        ("n", Recurrence::cron("@every 1M"), 0, "such as `@every 1h30m`"),
        ("n", Recurrence::cron("TZ=Asia/Tokyo @daily").time_zone("Europe/Berlin"), 0, "remove one of them"),
        ("", daily(), 0, "must have 1 to 249"),
        ("n", daily(), 65_536, "at most 64 KiB"),
    ] {
        let error = w.q.recurring(name, recurrence, vec![0; payload_len]).unwrap_err();
        assert!(
            matches!(error.kind(), ErrorKind::IllegalArgument { .. }) && error.to_string().contains(message),
            "{error}"
        );
    }
    assert_eq!(w.disk.operations(), operations);
}

#[test]
fn times_that_never_occur_do_not_replace_those_of_an_entry() {
    let w = World::new();
    w.q.cron("tick", "0 7 * * *", "UTC", "job").unwrap();
    let before = w.q.recurring_jobs().unwrap();
    for expression in ["0 7 30 2 *", "* * 2 * 3 0L"] {
        let error = w.q.cron("tick", expression, "Europe/Berlin", "job").unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::IllegalArgument { .. }), "{error}");
    }
    assert_eq!(w.q.recurring_jobs().unwrap(), before);
    w.q.cron("tick", "* * 2-3 * 3 0L", "Europe/Berlin", "job").unwrap();
}

#[test]
fn time_zone_prefix_and_every_become_settings() {
    let w = World::new();
    for (expression, expected) in [
        ("CRON_TZ=Asia/Tokyo  0 9 * * *", Recurrence::cron("0 9 * * *").time_zone("Asia/Tokyo")),
        ("@every 1h30m", Recurrence::every(90 * MINUTE)),
    ] {
        w.q.cron("tick", expression, "UTC", "job").unwrap();
        assert_eq!(w.q.recurring_jobs().unwrap()[0].recurrence, expected);
    }
}

#[test]
fn entry_resumes_after_a_clock_that_was_a_year_ahead() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    for restart in RESTARTS.map(Some).into_iter().chain([None]) {
        let mut w = World::new();
        w.q.cron("hourly", "0 * * * *", "UTC", "job").unwrap();
        let first = next_run(&w);
        w.disk.clock().set_wall_clock(YEAR_MS);
        w.advance(5 * SECOND);
        w.take().accept().wait().unwrap();
        w.disk.clock().set_wall_clock(-YEAR_MS);
        w = restart.into_iter().fold(w, World::restart);
        w.advance(SECOND);
        for hour in 0..2 {
            w = w.restart_after(Restart::Kill, HOUR);
            assert_eq!(run_due_times(&w), [first + hour * 3_600_000], "{restart:?}");
        }
    }
}

/// Returns a queue that was just opened, and has missed a run with the payload "old".
fn with_missed_run() -> World {
    let w = World::new();
    w.q.recurring("daily", Recurrence::every(DAY), "old").unwrap();
    w.restart_after(Restart::Close, DAY + HOUR)
}

#[test]
fn missed_run_waits_for_its_declaration_even_through_a_short_open() {
    let w = with_missed_run().restart(Restart::Close);
    w.advance(9 * SECOND);
    w.q.recurring("daily", Recurrence::every(DAY), "new").unwrap();
    assert_eq!((w.q.len().unwrap(), &*w.take().text()), (1, "new"));
}

#[test]
fn occurrence_soon_after_the_declaration_of_a_missed_run_is_on_time() {
    let w = World::new();
    w.q.recurring("tick", Recurrence::every(MINUTE), "job").unwrap();
    let until_second_run = Duration::from_millis((next_run(&w) - w.now()) as u64) + MINUTE;
    let w = w.restart_after(Restart::Close, until_second_run - SECOND / 2);
    w.advance(SECOND / 10);
    w.q.recurring("tick", Recurrence::every(MINUTE), "job").unwrap();
    assert_eq!(w.q.len().unwrap(), 1);
    w.q.run_due(|_| ()).unwrap();
    w.advance(SECOND / 2);
    assert_eq!(w.q.len().unwrap(), 1);
}

#[test]
fn undeclared_missed_run_is_pushed_after_ten_seconds_or_for_a_call_that_would_end_without_it() {
    let w = with_missed_run();
    w.advance(10 * SECOND);
    assert_eq!(w.q.len().unwrap(), 1);
    assert_eq!(with_missed_run().take().text(), "old");
    let w = with_missed_run();
    w.q.work_until_empty(1, |_| ()).unwrap();
    assert!(w.status(w.q.recurring_jobs().unwrap()[0].last_job.unwrap()).is_finished());
}

#[test]
fn idle_worker_shortens_the_wait_of_a_missed_run_to_a_second_or_the_close() {
    for is_closed in [false, true] {
        let mut w = with_missed_run();
        assert!(WakeCounter::new().poll(&mut Box::pin(w.q.take_async())).is_pending());
        w.advance(SECOND * 9 / 10);
        assert_eq!(w.q.len().unwrap(), 0);
        if is_closed {
            w = w.restart(Restart::Close)
        } else {
            w.advance(SECOND / 10)
        }
        assert_eq!(w.q.len().unwrap(), 1);
    }
}

#[test]
fn slow_recovery_does_not_shorten_the_wait_of_a_missed_run() {
    in_virtual_time(|| {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
        let open = || disk.open_broker_with_threads(dir.path(), broker_config()).unwrap();
        let broker = open();
        let queue = broker.queue_with("q", QueueConfig::new().durability(thalweg::Durability::Os)).unwrap();
        queue.recurring("tick", Recurrence::every(MINUTE), "old").unwrap();
        queue.push("recovery syncs this job").unwrap().wait().unwrap();
        disk.kill_broker(broker);
        thread::sleep(MINUTE);
        disk.set_sync_time(10 * SECOND);
        let (start, broker) = (elapsed(), open());
        disk.set_sync_time(Duration::ZERO);
        assert!(start + 10 * SECOND <= elapsed());
        for (time, is_pushed) in [(9 * SECOND, false), (20 * SECOND, true)] {
            thread::sleep(time);
            assert_eq!(broker.queue("q").unwrap().recurring_jobs().unwrap()[0].last_job.is_some(), is_pushed);
        }
    });
}

#[test]
fn interrupted_declaration_changes_both_payload_and_times_or_neither() {
    let w = with_missed_run();
    let start = w.disk.operations();
    w.q.recurring("daily", Recurrence::every(2 * DAY), "new").unwrap();
    for at in start..=w.disk.operations() {
        let w = w.after_cut(at, Survival::Nothing, SECOND);
        assert_eq!(w.run_all().len(), 1, "{at}");
        let is_old = w.q.recurring_jobs().unwrap()[0].recurrence == Recurrence::every(DAY);
        w.advance(2 * DAY);
        assert_eq!(w.run_all(), [if is_old { "old" } else { "new" }], "{at}");
    }
}

#[test]
fn job_of_an_interrupted_trigger_is_not_overlapped() {
    for (is_paused, restart) in [(false, Restart::PowerCut), (true, Restart::Kill)] {
        for good_operations in 0.. {
            let w = World::new();
            w.q.recurring("hourly", Recurrence::every(HOUR), "job").unwrap();
            if is_paused {
                w.q.pause_recurring("hourly").unwrap();
            }
            w.disk.fail(Fault::any().after(good_operations).for_ever());
            let is_triggered = w.q.trigger_recurring("hourly").is_ok();
            w.disk.heal();
            let w = w.restart(restart).restart(Restart::Kill);
            w.q.resume_recurring("hourly").unwrap();
            w.advance(HOUR);
            assert_eq!(w.run_all(), ["job"], "{restart:?} after {good_operations}");
            if is_triggered {
                break;
            }
        }
    }
}

#[test]
fn occurrence_is_skipped_while_any_earlier_job_is_unfinished() {
    for restart in RESTARTS {
        let w = World::new();
        w.q.recurring("hourly", Recurrence::every(HOUR).missed_runs(MissedRuns::UpTo(2)), "job").unwrap();
        w.advance(2 * HOUR);
        w.take().postpone(90 * MINUTE).wait().unwrap();
        w.take().accept().wait().unwrap();
        w.q.cancel(w.q.trigger_recurring("hourly").unwrap()).unwrap();
        let w = w.restart(restart);
        for (time, runs) in [(HOUR, 0), (30 * MINUTE, 1), (30 * MINUTE, 1)] {
            w.advance(time);
            assert_eq!(w.run_all().len(), runs, "{restart:?}");
        }
    }
}

#[test]
fn entries_that_are_due_together_share_their_syncs() {
    let [few, many] = [1, 30].map(|count| {
        let w = World::new();
        (0..count).for_each(|name| w.q.cron(&name.to_string(), "0 * * * *", "UTC", "job").unwrap());
        let before = w.disk.operations();
        w.advance(HOUR);
        assert_eq!(w.q.len().unwrap(), count);
        w.disk.history()[before..].iter().filter(|operation| operation.point.is_some()).count()
    });
    assert_eq!(few, many);
}

#[test]
fn occurrence_that_a_wrong_clock_has_skipped_runs_at_the_right_time() {
    for (policy, is_busy) in [(MissedRuns::Skip, false), (MissedRuns::Once, true)] {
        let w = World::new();
        w.q.recurring("report", Recurrence::cron("0 7 1 * *").missed_runs(policy), "job").unwrap();
        is_busy.then(|| w.q.trigger_recurring("report").unwrap());
        let due = next_run(&w);
        let error = due - w.now() + 86_400_000;
        for jump in [error, -error] {
            w.disk.clock().set_wall_clock(jump);
            w.advance(5 * SECOND);
        }
        assert_eq!((w.run_all().len(), next_run(&w)), (is_busy.into(), due));
        let downtime = Duration::from_millis((due - w.now()) as u64) - MINUTE;
        let w = w.restart_after(Restart::Kill, downtime);
        w.advance(MINUTE);
        assert_eq!(run_due_times(&w), [due]);
    }
}

#[test]
fn wrong_clock_at_the_open_makes_no_later_occurrence_a_missed_one() {
    let w = World::new();
    w.q.recurring("report", Recurrence::every(HOUR).missed_runs(MissedRuns::Skip), "job").unwrap();
    let (due, (disk, dir)) = (next_run(&w), w.stop(Restart::Close));
    disk.clock().set_wall_clock(40 * 86_400_000);
    let w = World::open(disk, dir);
    w.advance(Duration::ZERO);
    w.disk.clock().set_wall_clock(-40 * 86_400_000);
    w.advance(SECOND);
    w.advance(Duration::from_millis((due - w.now()) as u64));
    assert_eq!(run_due_times(&w), [due]);
}
