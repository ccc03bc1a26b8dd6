//! A store without jobs and records accepts work, and reports the outcomes that it gives up for that.

use thalweg::queue::JobStatus;

use super::{MIB, Store, fill, fill_with};
use crate::log_capture::capture_warnings;
use crate::support::{HOUR, in_virtual_time};

/// Defends D41.
#[test]
fn empty_store_accepts_jobs_after_an_outage_and_a_kill() {
    for is_redriven in [false, true] {
        in_virtual_time(move || {
            let store = Store::new(MIB);
            let mails = store.queue("mails", 1);
            let count = fill(&mails, 35).len();
            store.fail_all(&mails);
            while is_redriven && 0 < store.broker.redrive("mails", |_| true, None).unwrap().sent {
                store.work_off(&mails, |_| ());
            }
            assert_eq!(store.broker.discard("mails", |_| true).unwrap(), if is_redriven { 0 } else { count });
            let store = store.after_kill();
            let refilled = fill(&store.queue("mails", 1), 35).len();
            assert!(count * 2 / 5 < refilled, "{refilled} of {count}");
        });
    }
}

#[test]
fn oldest_results_are_given_up_first_and_no_job_runs_again() {
    in_virtual_time(|| {
        let (store, mut ids) = (Store::new(MIB), Vec::new());
        let reports = store.queue("reports", 1);
        let warnings = capture_warnings(|| {
            for _ in 0..200 {
                ids.push(reports.job([7; 10_000]).push().wait().unwrap().id);
                assert_eq!(reports.run_due(|job| job.set_result([8; 10_000])).unwrap(), 1);
            }
            store.broker.stats();
        });
        assert!(warnings.iter().any(|line| line.contains("status unknown and no result")), "{warnings:?}");
        let given_up = store.missed("outcome") as usize;
        let store = store.after_kill();
        let reports = store.queue("reports", 1);
        let statuses = Vec::from_iter(ids.iter().map(|id| reports.status(*id).unwrap()));
        assert!((100..150).contains(&given_up), "{given_up}");
        assert!(statuses[..given_up].iter().all(|status| *status == JobStatus::Unknown));
        assert!(statuses[given_up..].iter().all(|status| matches!(status, JobStatus::Done { result: Some(_) })));
        assert_eq!(reports.run_due(|_| ()).unwrap(), 0);
    });
}

#[test]
fn unique_keys_outlast_outcomes() {
    in_virtual_time(|| {
        let store = Store::new(MIB);
        let reports = store.queue("reports", 1);
        let push_unique = || reports.job("march").unique_for("march", HOUR).push().wait().unwrap();
        push_unique();
        for _ in 0..200 {
            reports.job([7; 10_000]).push().wait().unwrap();
            reports.run_due(|job| job.set_result([8; 10_000])).unwrap();
        }
        assert!(0 < store.missed("outcome") && push_unique().is_duplicate);
        assert_eq!(store.missed("unique_key"), 0);
    });
}

/// Defends D41.
#[test]
fn windows_that_fill_the_store_end_early_and_are_reported() {
    in_virtual_time(|| {
        let (store, mut count) = (Store::new(MIB / 4), 0);
        let mails = store.queue("mails", 1);
        let job = |number: usize| mails.job("mail").unique_for(format!("{number:0100}"), 24 * HOUR);
        for _ in 0..8 {
            let first = count;
            count += fill_with(|number| job(first + number)).len();
            assert!(first < count, "the empty queue refuses every job");
            store.work_off(&mails, |_| ());
        }
        store.assert_bound();
        assert!(0 < store.missed("unique_key"));
        assert!(job(count - 1).push().wait().unwrap().is_duplicate && !job(0).push().wait().unwrap().is_duplicate);
    });
}

#[test]
fn cancelled_jobs_leave_room_and_never_run() {
    in_virtual_time(|| {
        let store = Store::new(MIB / 4);
        let mails = store.queue("mails", 1);
        for _ in 0..4 {
            let ids = fill(&mails, 10);
            assert!(500 < ids.len(), "only {} jobs fit", ids.len());
            ids.into_iter().for_each(|id| assert_eq!(mails.cancel(id).unwrap(), JobStatus::Cancelled));
            store.assert_bound();
        }
        let store = store.after_kill();
        assert_eq!(store.queue("mails", 1).run_due(|_| ()).unwrap(), 0);
    });
}
