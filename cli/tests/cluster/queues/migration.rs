//! Migrations of a queue between a directory and a cluster.

use std::sync::Mutex;
use std::time::Duration;

use thalweg::kafka::{Cluster, MirrorConfig};
use thalweg::queue::{Priority, Queue};
use thalweg::simulation::{Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use super::{Check, config, copy_directory, take, wait_until};

pub(super) const CHECKS: &[Check<str>] = &[
    ("outbound", migration_moves_each_unfinished_job_once),
    ("inbound", migration_from_a_cluster_moves_each_unfinished_job_once),
    ("mirrored", migration_refuses_a_queue_whose_history_was_mirrored),
    ("second-mirrored", migration_refuses_a_queue_whose_second_partition_was_mirrored),
    ("new-target", migration_refuses_a_target_that_was_created_again),
    ("restored", migration_refuses_a_restored_directory),
    ("restored-schedule", migration_moves_a_scheduled_job_that_reuses_an_id),
    ("open-transaction", migration_fails_while_a_local_transaction_hides_jobs),
    ("running-retry", migration_keeps_the_attempts_of_a_running_job),
    ("renamed", renamed_queue_lists_and_redrives_its_dead_letters),
    ("synced", migration_from_a_cluster_syncs_its_jobs_and_checkpoints),
];

const HOUR: Duration = Duration::from_secs(3600);

pub(super) fn migrate(broker: &Broker, config: MirrorConfig, name: &str) -> thalweg::Result<u64> {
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

pub(super) fn run_all(queue: &Queue) -> Vec<String> {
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

#[track_caller]
fn assert_refused(broker: &Broker, address: &str, name: &str, reason: &str) {
    let error = migrate(broker, MirrorConfig::new(address), name).unwrap_err();
    assert!(error.to_string().contains(reason), "{error}");
}

fn migration_refuses_a_queue_whose_second_partition_was_mirrored(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic(name, 2, TopicConfig::new()).unwrap();
    let queue = broker.queue(name).unwrap();
    queue.producer().send(ProducerRecord::new(name, "job").partition(1)).unwrap().wait().unwrap();
    broker.mirror(MirrorConfig::new(address)).unwrap().run_once().unwrap();
    assert_refused(&broker, address, name, "including finished jobs");
}

fn migration_refuses_a_target_that_was_created_again(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, cluster) = (Broker::open(dir.path()).unwrap(), Cluster::connect(address).unwrap());
    fill(&broker.queue(name).unwrap());
    let retry = format!("{name}.thalweg-retry");
    assert_eq!(migrate(&broker, MirrorConfig::new(address), name).unwrap(), 4);
    for topic in [&retry, name] {
        cluster.delete_topic(topic).unwrap();
        wait_until("the deletion", || cluster.topic(&retry).is_err());
        assert_refused(&broker, address, name, "was deleted");
    }
    assert_eq!(migrate(&broker, MirrorConfig::new(address).id(name), name).unwrap(), 4);
}

/// Migrates the job that `push` adds, and returns the directory as it was before that job.
fn backup_from_before_a_migration(address: &str, name: &str, push: impl Fn(&Queue)) -> tempfile::TempDir {
    let [dir, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let broker = Broker::open(dir.path()).unwrap();
    broker.queue(name).unwrap();
    broker.close().unwrap();
    copy_directory(dir.path(), backup.path());
    let broker = Broker::open(dir.path()).unwrap();
    push(&broker.queue(name).unwrap());
    assert_eq!(migrate(&broker, MirrorConfig::new(address), name).unwrap(), 1);
    backup
}

fn migration_refuses_a_restored_directory(address: &str, name: &str) {
    let backup = backup_from_before_a_migration(address, name, |queue| _ = queue.job("old").push().wait().unwrap());
    let broker = Broker::open(backup.path()).unwrap();
    assert_refused(&broker, address, name, "older copy");
    broker.queue(name).unwrap().push("new").unwrap().wait().unwrap();
    assert_refused(&broker, address, name, "older copy");
}

fn migration_moves_a_scheduled_job_that_reuses_an_id(address: &str, name: &str) {
    let push = |queue: &Queue, job| _ = queue.push_at(4_000_000_000_000, job).unwrap().wait().unwrap();
    let backup = backup_from_before_a_migration(address, name, |queue| push(queue, "old"));
    let broker = Broker::open(backup.path()).unwrap();
    push(&broker.queue(name).unwrap(), "new");
    assert_eq!(migrate(&broker, MirrorConfig::new(address), name).unwrap(), 1);
}

fn migration_fails_while_a_local_transaction_hides_jobs(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let queue = broker.queue(name).unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("open")).unwrap();
    producer.init_transactions().and_then(|()| producer.begin_transaction()).unwrap();
    producer.send(ProducerRecord::new(name, "aborted")).unwrap().wait().unwrap();
    queue.push("hidden").unwrap().wait().unwrap();
    assert_refused(&broker, address, name, "open transaction");
    producer.abort_transaction().unwrap();
    assert_eq!(migrate(&broker, MirrorConfig::new(address), name).unwrap(), 1);
}

fn migration_keeps_the_attempts_of_a_running_job(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let local = broker.queue_with(name, config()).unwrap();
    local.push("running").unwrap().wait().unwrap();
    take(&local).fail("busy").wait().unwrap();
    let _running = take(&local);
    local.job("new").header("__retry.attempts", "3").push().wait().unwrap();
    migrate(&broker, MirrorConfig::new(address), name).unwrap();
    assert_eq!(run_all(&Cluster::connect(address).unwrap().queue(name).unwrap()), ["new 1", "running 2"]);
}

fn renamed_queue_lists_and_redrives_its_dead_letters(address: &str, name: &str) {
    fill(&Cluster::connect(address).unwrap().queue_with(name, config()).unwrap());
    let dir = tempfile::tempdir().unwrap();
    let (broker, local) = (Broker::open(dir.path()).unwrap(), format!("old-{name}"));
    let renaming = MirrorConfig::from_cluster(address).rename(|topic| format!("old-{topic}"));
    migrate(&broker, renaming, &format!("(dlq.)?{name}")).unwrap();
    assert_eq!(broker.redrive(&local, |letter| letter.group == local, None).unwrap().sent, 1);
    assert_eq!(run_all(&broker.queue(&local).unwrap())[0], "dead 1");
}

fn migration_from_a_cluster_syncs_its_jobs_and_checkpoints(address: &str, name: &str) {
    Cluster::connect(address).unwrap().queue(name).unwrap().push("job").unwrap().wait().unwrap();
    let (dir, settings) = (tempfile::tempdir().unwrap(), [("offsets.topic.durability", "os")]);
    let (disk, data, after) = (SimulatedDisk::new(), dir.path().join("data"), dir.path().join("after"));
    let broker = disk.open_broker(&data, BrokerConfig::from_properties(settings).unwrap()).unwrap();
    broker.queue_with(name, config().durability(Durability::Os)).unwrap();
    assert_eq!(migrate(&broker, MirrorConfig::from_cluster(address), name).unwrap(), 1);
    disk.cut(&Cut { at: disk.operations(), survival: Survival::Nothing, seed: 0 }).write(&data, &after).unwrap();
    let broker = Broker::open(&after).unwrap();
    assert_eq!(broker.queue(name).unwrap().len().unwrap(), 1);
    assert_eq!(migrate(&broker, MirrorConfig::from_cluster(address), name).unwrap(), 0);
}
