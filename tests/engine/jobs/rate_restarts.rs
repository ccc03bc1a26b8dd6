//! The rate limit across restarts.

use thalweg::queue::QueueConfig;

use super::restore::{back_up, restore};
use super::world::{HOUR, MINUTE, RESTARTS, Restart, SECOND, World};

/// Returns a queue with a backlog, which may start a job every six minutes, and ten at once.
fn limited() -> World {
    let w = World::with(QueueConfig::new().rate_limit(10, HOUR).rate_limit_burst(10));
    w.q.push_all(["job"; 50]).unwrap().wait().unwrap();
    w
}

#[test]
fn rate_limit_holds_across_restarts_and_counts_the_downtime() {
    for restart in RESTARTS {
        let mut w = limited();
        assert_eq!(w.run_all().len(), 10);
        w = w.restart(restart);
        assert_eq!(w.run_all().len(), 0, "{restart:?}");
        for (downtime, starts) in [(5 * MINUTE, 0), (MINUTE, 1), (2 * HOUR, 10)] {
            w = w.restart_after(Restart::Close, downtime);
            assert_eq!(w.run_all().len(), starts, "{restart:?}, {downtime:?}");
        }
    }
}

#[test]
fn no_restart_refills_the_burst_after_a_power_cut_or_restore() {
    for restart in RESTARTS {
        let w = limited();
        w.advance(2 * HOUR);
        let backup = back_up(&w);
        (0..10).for_each(|_| w.take().accept().detach());
        let cut = w.after_cut(w.disk.operations(), thalweg::simulation::Survival::Nothing, SECOND);
        for w in [cut, restore(w, backup)] {
            let w = w.restart(restart).restart(restart);
            assert_eq!(w.run_all().len(), 1, "{restart:?}");
            assert_eq!(w.restart(Restart::Kill).run_all().len(), 0, "{restart:?}");
        }
    }
}

#[test]
fn short_runs_that_end_in_power_cuts_keep_the_rate() {
    let mut w = limited();
    for starts in [10, 0, 1, 0, 1] {
        assert_eq!(w.run_all().len(), starts);
        thalweg::simulation::Background::of(&w.broker).flush();
        w.advance(2 * SECOND);
        w = w.restart_after(Restart::PowerCut, 3 * MINUTE);
    }
}

#[test]
fn clock_that_was_ahead_does_not_starve_short_runs() {
    let mut w = limited();
    w.disk.clock().set_wall_clock(86_400_000);
    assert_eq!(w.run_all().len(), 10);
    w.disk.clock().set_wall_clock(-86_400_000);
    for starts in [0, 0, 1, 0, 1] {
        w = w.restart_after(Restart::Close, 4 * MINUTE);
        assert_eq!(w.run_all().len(), starts);
    }
}
