//! Compaction of queues, and the removal of their finished jobs.

use std::sync::atomic::{AtomicUsize, Ordering};

use thalweg::queue::{End, QueueConfig};
use thalweg::simulation::{Fault, OperationKind};
use thalweg::{CleanupPolicy, TopicConfig};

use super::world::{HOUR, MINUTE, Restart, World};
use crate::support::before_each_operation;

#[test]
fn compact_now_reports_that_finished_jobs_could_not_be_deleted() {
    let topic = TopicConfig::new().retention(Some(std::time::Duration::ZERO)).internal_segment_bytes(1000);
    let w = World::with(QueueConfig::new().topic(topic));
    let compacted = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact);
    w.broker.queue_with("compacted", QueueConfig::new().topic(compacted)).unwrap();
    (0..4).for_each(|_| _ = w.q.job([0; 600]).push().wait().unwrap());
    w.run_all();
    w.advance(MINUTE);
    w.disk.fail(Fault::of(OperationKind::Write).for_ever());
    w.broker.compact_now().unwrap_err();
}

/// Each rewrite renames its file twice. The first failure leaves a `.swap` file as the only copy of its jobs.
#[test]
fn failed_rewrite_of_a_segment_keeps_the_jobs_of_an_earlier_rewrite() {
    for second_failure in 2..5 {
        let topic = TopicConfig::new().retention(Some(std::time::Duration::ZERO)).internal_segment_bytes(350_000);
        let w = World::with(QueueConfig::new().topic(topic));
        (0..18).for_each(|number| _ = w.q.job(vec![number; 100_000]).push().wait().unwrap());
        let (disk, renames) = (w.disk.clone(), AtomicUsize::new(0));
        before_each_operation(&w.disk, move |attempt| {
            let is_swap = attempt.kind == OperationKind::Rename && attempt.path.to_string_lossy().contains(".log.");
            if is_swap && [1, second_failure].contains(&renames.fetch_add(1, Ordering::Relaxed)) {
                disk.fail(Fault::of(OperationKind::Rename));
            }
        });
        w.q.run_due(|job| if job.value()[0] % 3 == 0 { End::Postpone(HOUR) } else { End::Accept }).unwrap();
        w.broker.enforce_retention().unwrap_err();
        w.disk.set_observer(None);

        let w = w.restart_after(Restart::Kill, 2 * HOUR);
        let mut jobs = Vec::new();
        w.q.run_due(|job| jobs.push(job.value()[0])).unwrap();
        jobs.sort_unstable();
        assert_eq!(jobs, [0, 3, 6, 9, 12, 15], "rename {second_failure} has failed");
    }
}
