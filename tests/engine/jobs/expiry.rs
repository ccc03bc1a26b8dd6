//! When outcomes and the windows of keys end.

use thalweg::queue::{End, JobStatus, QueueConfig};
use thalweg::simulation::{Background, Fault, OperationKind, Survival};

use super::world::{DAY, DONE, HOUR, MINUTE, Restart, SECOND, World};

#[test]
fn wrong_clock_neither_ends_nor_extends_results_and_windows() {
    const YEAR: i64 = 365 * 86_400_000;
    // The clock is set before the job runs, afterwards, and ten minutes later.
    let steps = [[0, YEAR, -YEAR], [0, -YEAR, YEAR], [YEAR, -YEAR, 0], [-YEAR, YEAR, 0], [0, YEAR, 0], [0, -YEAR, 0]];
    for (steps, is_restarted) in steps.into_iter().flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut w = World::with(QueueConfig::new().outcome_retention(HOUR));
        let push = |w: &World| w.q.job("job").unique_for("key", HOUR).push().wait().unwrap();
        w.disk.clock().set_wall_clock(steps[0]);
        let (id, done) = (push(&w).id, JobStatus::Done { result: Some(b"42".to_vec()) });
        w.q.run_due(|job| job.set_result("42")).unwrap();
        for step in [steps[1], steps[2], 0, 0, 0] {
            w.disk.clock().set_wall_clock(step);
            w = if is_restarted { w.restart(Restart::Kill) } else { w };
            w.advance(10 * MINUTE);
            assert_eq!((push(&w).id, &w.status(id)), (id, &done), "{steps:?}, {is_restarted}");
        }
        w.advance(20 * MINUTE);
        assert!(!push(&w).is_duplicate && w.status(id) != done, "{steps:?}, {is_restarted}");
    }
}

#[test]
fn window_keeps_its_length_if_a_reboot_corrects_the_clock() {
    for error in [-400, 400].map(|days: i64| days * 86_400_000) {
        let w = World::new();
        let is_held = |w: &World| w.q.job("job").unique_for("key", HOUR).push().wait().unwrap().is_duplicate;
        assert!(!is_held(&w) && w.run_all().len() == 1);
        w.disk.clock().set_wall_clock(error);
        w.advance(MINUTE);
        let w = w.after_cut_at_time(w.disk.operations(), Survival::Everything, w.now() - error + 1000);
        assert!(is_held(&w));
        w.advance(HOUR);
        assert!(!is_held(&w));
    }
}

#[test]
fn job_that_never_finishes_holds_back_no_other_and_is_not_forgotten() {
    for is_delayed in [false, true] {
        let w = World::with(QueueConfig::new().outcome_retention(HOUR));
        let push = |job| if is_delayed { w.q.job(job).delay(SECOND).push().wait().unwrap().id } else { w.push(job) };
        let [stuck, ended @ ..] = ["stuck", "done", "dead", "cancelled"].map(push);
        w.advance(2 * SECOND);
        w.q.cancel(ended[2]).unwrap();
        for end in [End::Postpone(DAY), End::Accept, End::Reject("no".to_owned())] {
            w.take().end(end).wait().unwrap();
        }
        assert!(w.run_all().is_empty());
        for _ in 0..4 {
            w.advance(HOUR);
            Background::of(&w.broker).run().unwrap();
        }
        assert_eq!(ended.map(|id| w.status(id).name()), ["unknown"; 3]);
        let w = w.restart_after(Restart::Kill, DAY);
        assert_eq!(w.run_all(), ["stuck"]);
        w.advance(59 * MINUTE);
        assert_eq!(w.status(stuck), DONE);
    }
}

#[test]
fn cancellation_outlives_its_retention_while_the_scheduled_job_is_deferred() {
    let w = World::with(QueueConfig::new().outcome_retention(MINUTE));
    let id = w.q.job("cancelled").delay(10 * MINUTE).push().wait().unwrap().id;
    w.q.cancel(id).unwrap();
    w.push("first");
    w.disk.fail(Fault::of(OperationKind::Sync));
    w.q.job("fails its partition").push().wait().unwrap_err();
    for _ in 0..30 {
        w.advance(10 * MINUTE);
        let _ = Background::of(&w.broker).run(); // it reports the failed partition
    }
    let w = w.restart(Restart::Kill);
    w.advance(2 * HOUR);
    assert!(!w.run_all().contains(&"cancelled".to_owned()));
}

#[test]
fn delivery_state_of_a_quiet_queue_gains_no_segments() {
    let w = World::new();
    for _ in 0..5 {
        w.push("weekly");
        w.run_all();
        w.advance(8 * DAY);
    }
    let files = std::fs::read_dir(w.data().join("__share_group_state-0")).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(files.filter(|path| path.extension().is_some_and(|end| end == "log")).count(), 1);
}
