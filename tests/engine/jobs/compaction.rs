//! Compaction of queues on demand.

use thalweg::queue::QueueConfig;
use thalweg::simulation::{Fault, OperationKind};
use thalweg::{CleanupPolicy, TopicConfig};

use super::world::{MINUTE, World};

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
