//! Migrations of a queue between a directory and a cluster.

use std::sync::Mutex;
use std::time::Duration;

use thalweg::Broker;
use thalweg::kafka::{Cluster, MirrorConfig};
use thalweg::queue::{Priority, Queue};

use super::{Check, config, take, wait_until};

pub(super) const CHECKS: &[Check<str>] = &[
    ("outbound", migration_moves_each_unfinished_job_once),
    ("inbound", migration_from_a_cluster_moves_each_unfinished_job_once),
    ("mirrored", migration_refuses_a_queue_whose_history_was_mirrored),
];

const HOUR: Duration = Duration::from_secs(3600);

fn migrate(broker: &Broker, config: MirrorConfig, name: &str) -> thalweg::Result<u64> {
    let mirror = broker.mirror(config.topics(name).groups(true)).unwrap();
    mirror.run_once().map(|()| mirror.stats().records_mirrored())
}

/// Leaves the unfinished jobs `interrupted`, `retrying`, `waiting` and `later`.
fn fill(queue: &Queue) {
    queue.push_all(["done", "interrupted", "dead", "done", "retrying", "waiting"]).unwrap().wait().unwrap();
    let [first, _interrupted, dead, second, retrying] = [(); 5].map(|()| take(queue));
    for ack in [first.accept(), dead.reject("no"), second.accept(), retrying.fail("busy")] {
        ack.wait().unwrap();
    }
    queue.push_after(HOUR, "later").unwrap().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
}

fn run_all(queue: &Queue) -> Vec<String> {
    let ran = Mutex::new(Vec::new());
    queue
        .work_until_empty(1, |job| ran.lock().unwrap().push(format!("{} {}", job.text(), job.delivery_count())))
        .unwrap();
    ran.lock().unwrap().sort();
    ran.into_inner().unwrap()
}

fn migration_moves_each_unfinished_job_once(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let local = broker.queue_with(name, config()).unwrap();
    fill(&local);
    for job in [local.job("cancelled"), local.job("cancelled").delay(HOUR)] {
        local.cancel(job.push().wait().unwrap()).unwrap();
    }
    local.job("replaced").replace("key").push().wait().unwrap();
    let urgent = local.job("urgent").replace("key").priority(Priority::High).header("h", "v").push().wait().unwrap();
    let soon = local.job("soon").delay(Duration::from_secs(10)).push().wait().unwrap();
    assert_eq!(migrate(&broker, MirrorConfig::new(address), name).unwrap(), 6);

    wait_until("the scheduled job to enter the local queue", || local.status(soon).unwrap().name() == "waiting");
    local.push("added").unwrap().wait().unwrap();
    assert_eq!(migrate(&broker, MirrorConfig::new(address), name).unwrap(), 1);
    let queue = Cluster::connect(address).unwrap().queue(name).unwrap();
    wait_until("the transaction's marker", || queue.len().unwrap() == 6);
    for job in [(); 6].map(|()| take(&queue)) {
        assert_eq!([job.id() == urgent.id, job.headers().count() == 1], [job.text() == "urgent"; 2]);
        job.postpone(Duration::ZERO).wait().unwrap();
    }
    assert_eq!(run_all(&queue), ["added 1", "interrupted 1", "retrying 2", "soon 1", "urgent 1", "waiting 1"]);
    let error = migrate(&broker, MirrorConfig::from_cluster(address), name).unwrap_err();
    assert!(error.to_string().contains("may have run on the cluster"), "{error}");
}

fn migration_from_a_cluster_moves_each_unfinished_job_once(address: &str, name: &str) {
    fill(&Cluster::connect(address).unwrap().queue_with(name, config()).unwrap());
    let dir = tempfile::tempdir().unwrap();
    for moved in [4, 0] {
        assert_eq!(
            migrate(&Broker::open(dir.path()).unwrap(), MirrorConfig::from_cluster(address), name).unwrap(),
            moved
        );
    }
    let broker = Broker::open(dir.path()).unwrap();
    let queue = broker.queue(name).unwrap();
    assert_eq!(run_all(&queue), ["interrupted 1", "retrying 1", "waiting 1"]);
    assert_eq!(Vec::from_iter(queue.scheduled_jobs(9).unwrap().into_iter().map(|job| job.value)), [b"later"]);
    assert!(
        migrate(&broker, MirrorConfig::new(address), name).unwrap_err().to_string().contains("including finished jobs")
    );
}

fn migration_refuses_a_queue_whose_history_was_mirrored(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    fill(&broker.queue(name).unwrap());
    broker.mirror(MirrorConfig::new(address)).unwrap().run_once().unwrap();
    let error = migrate(&broker, MirrorConfig::new(address), name).unwrap_err();
    assert!(error.to_string().contains("including finished jobs"), "{error}");
}
