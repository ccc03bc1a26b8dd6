//! Migrations of a queue between a directory and a cluster.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use thalweg::kafka::{Cluster, MirrorConfig};
use thalweg::queue::{End, Priority, Queue, QueueConfig, ShareConsumerConfig};
use thalweg::simulation::{Cut, SimulatedDisk, Survival};
use thalweg::{Broker, BrokerConfig, Durability, ProducerConfig, ProducerRecord, TopicConfig};

use super::attempts::end_of;
use super::on_cluster::noise;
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
    ("interrupted", interrupted_migration_sends_no_job_twice),
    ("letters", migration_moves_dead_letters_and_settings),
    ("pending", migration_moves_a_job_whose_dead_letter_is_not_stored_yet),
    ("triaged", letter_in_the_topic_of_another_queue_moves_once),
    ("early", running_workers_adopt_the_migrated_settings),
    ("old", migration_keeps_jobs_from_the_retention_of_the_target),
    ("open-letters", migration_from_a_cluster_moves_only_open_dead_letters),
    ("repeated-letters", repeated_migration_from_a_cluster_revives_no_dead_letter),
    ("named-letters", migration_from_a_cluster_finds_dead_letters_in_a_named_topic),
    ("large-letter", migration_from_a_cluster_adds_the_job_to_a_letter_that_has_only_its_position),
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

fn interrupted_migration_sends_no_job_twice(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, cluster) = (Broker::open(dir.path()).unwrap(), Cluster::connect(address).unwrap());
    let local = broker.queue(name).unwrap();
    let large = local.job(noise(50_000)).push().wait().unwrap();
    local.push_all((0..300).map(|number| format!("{number:03}"))).unwrap().wait().unwrap();
    // The target refuses the large job, so the migration fails after it has sent the others, and before their checkpoint.
    cluster.create_topic(name, 2, TopicConfig::new().retention(None).max_message_bytes(20_000)).unwrap();
    for _ in 0..2 {
        migrate(&broker, MirrorConfig::new(address), name).unwrap_err();
    }
    let queue = cluster.queue(name).unwrap();
    assert!(0 < queue.len().unwrap());
    local.cancel(large).unwrap();
    migrate(&broker, MirrorConfig::new(address), name).unwrap();
    assert_eq!(run_all(&queue), Vec::from_iter((0..300).map(|number| format!("{number:03} 1"))));
}

fn migration_moves_dead_letters_and_settings(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, target) = (Broker::open(dir.path()).unwrap(), format!("new-{name}"));
    let local = broker.queue_with(name, config().max_attempts(2).one_at_a_time_by_key()).unwrap();
    let ids =
        ["done", "dead", "discarded"].map(|job| local.job(job).unique(job).header("h", "v").push().wait().unwrap().id);
    local
        .work_until_empty(1, |job| if job.text() == "done" { End::Accept } else { End::Fail(job.text().into_owned()) })
        .unwrap();
    assert_eq!(broker.discard(name, |dead| dead.message == "discarded").unwrap(), 1);
    let waiting = local.job("waiting").push().wait().unwrap().id;
    for moved in [1, 0] {
        let mirror =
            broker.mirror(MirrorConfig::new(address).rename(|topic| format!("new-{topic}")).groups(true)).unwrap();
        mirror.run_once().unwrap();
        assert_eq!(mirror.stats().dead_letters_migrated, moved);
    }

    let cluster = Cluster::connect(address).unwrap();
    let queue = cluster.queue(&target).unwrap();
    assert_eq!(
        (ids.map(|id| end_of(&queue, id)), queue.status(waiting).unwrap().name()),
        (["unknown", "dead 2: dead", "unknown"].map(String::from), "waiting")
    );
    queue.work_until_empty(1, |_| End::Fail("busy".into())).unwrap();
    assert_eq!(end_of(&queue, waiting), "dead 2: busy");
    assert_eq!(cluster.redrive(&target, |dead| dead.message == "dead", None).unwrap().sent, 1);
    let job = take(&queue);
    assert_eq!((job.id(), &*job.text(), job.headers().count()), (ids[1], "dead", 1));
    job.accept().wait().and(queue.close(Duration::ZERO)).unwrap();
    assert_eq!(end_of(&queue, ids[1]), "done");

    // The settings of a worker replace the migrated ones.
    for queue in
        [cluster.queue_with(&target, QueueConfig::new().max_attempts(1)), cluster.queue(&target)].map(Result::unwrap)
    {
        let id = queue.job("x").push().wait().unwrap().id;
        take(&queue).fail("busy").wait().and(queue.close(Duration::ZERO)).unwrap();
        assert_eq!(end_of(&queue, id), "dead 1: busy");
    }
}

fn migration_moves_a_job_whose_dead_letter_is_not_stored_yet(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.queue(name).unwrap().push("dead").unwrap().wait().unwrap();
    take(&broker.queue(name).unwrap()).reject("never").wait().unwrap();
    broker.close().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    for _ in 0..2 {
        migrate(&broker, MirrorConfig::new(address), name).unwrap();
        let letters = Cluster::connect(address).unwrap().dead_letters(name).unwrap();
        assert_eq!(Vec::from_iter(letters.into_iter().map(|dead| dead.message)), ["never"]);
        broker.queue(name).unwrap().work_until_empty(1, |_| ()).unwrap(); // stores the local letter
    }
}

fn letter_in_the_topic_of_another_queue_moves_once(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, triage) = (Broker::open(dir.path()).unwrap(), format!("{name}-letters"));
    broker.queue(&triage).unwrap();
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name(&triage);
    let local = broker.queue_with(name, QueueConfig::new().group(group)).unwrap();
    local.push("dead").unwrap().wait().unwrap();
    local.work_until_empty(1, |_| End::Reject(String::new())).unwrap();
    migrate(&broker, MirrorConfig::new(address), &format!("{name}.*")).unwrap();
    assert_eq!(run_all(&Cluster::connect(address).unwrap().queue(&triage).unwrap()), ["dead 1"]);
}

fn running_workers_adopt_the_migrated_settings(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, queue) = (Broker::open(dir.path()).unwrap(), Cluster::connect(address).unwrap().queue(name).unwrap());
    let local = broker.queue_with(name, config().max_attempts(20)).unwrap();
    local.push("flaky").unwrap().wait().unwrap();
    (0..7).for_each(|_| take(&local).fail("busy").wait().unwrap());
    queue.push("first").unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
    migrate(&broker, MirrorConfig::new(address), name).unwrap();
    assert_eq!(take(&queue).delivery_count(), 8);
}

fn migration_keeps_jobs_from_the_retention_of_the_target(address: &str, name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (broker, cluster) = (Broker::open(dir.path()).unwrap(), Cluster::connect(address).unwrap());
    for (topic, partitions) in [(name.to_owned(), 1), (format!("{name}.thalweg-retry"), 10)] {
        cluster.create_topic(&topic, partitions, TopicConfig::new().retention(Some(HOUR))).unwrap();
    }
    let local = broker.queue(name).unwrap();
    local.producer().send(ProducerRecord::new(name, "old").timestamp(1000)).unwrap().wait().unwrap();
    let late = local.job("late").delay(2 * HOUR).push().wait().unwrap();
    assert_refused(&broker, address, name, "retention.ms");
    local.cancel(late).unwrap();
    assert_eq!(migrate(&broker, MirrorConfig::new(address), name).unwrap(), 1);
    let consumer = cluster.consumer(thalweg::ConsumerConfig::new()).unwrap();
    assert_eq!(
        consumer.end_offsets(&[thalweg::TopicPartition::new(name, 0)]).unwrap()[0].1,
        0,
        "its age would expire it there"
    );
    let job = take(&cluster.queue(name).unwrap());
    assert_eq!((&*job.text(), job.timestamp()), ("old", 1000));
}

/// Pushes a job for each name, and rejects it with that name as the reason.
fn reject_all(queue: &Queue, names: &[&str]) {
    for name in names {
        queue.push(*name).unwrap().wait().unwrap();
        take(queue).reject(name).wait().unwrap();
    }
    queue.close(Duration::ZERO).unwrap();
}

/// Migrates the topics that match `pattern` to `dir` with the command, and returns the reasons of the local dead letters of `queue`.
fn letters_after_migration(dir: &Path, address: &str, pattern: &str, queue: &str) -> Vec<String> {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_thalweg"));
    command.arg("-d").arg(dir).args(["mirror", "--from", address, "--once", "--groups", "--topics", pattern]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    Broker::open(dir).unwrap().dead_letters(queue).unwrap().into_iter().map(|dead| dead.message).collect()
}

fn migration_from_a_cluster_moves_only_open_dead_letters(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    reject_all(&cluster.queue(name).unwrap(), &["discarded", "open", "redriven"]);
    cluster.discard(name, |dead| dead.message == "discarded").unwrap();
    cluster.redrive(name, |dead| dead.message == "redriven", None).unwrap();
    for pattern in [name.to_owned(), format!("(dlq.)?{name}"), format!("dlq.{name}")] {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(letters_after_migration(dir.path(), address, &pattern, name), ["open"], "{pattern}");
        if pattern == name {
            let broker = Broker::open(dir.path()).unwrap();
            assert_eq!(broker.redrive(name, |_| true, None).unwrap().sent, 1);
            assert_eq!(run_all(&broker.queue(name).unwrap()), ["open 1", "redriven 1"]);
        }
    }
}

fn repeated_migration_from_a_cluster_revives_no_dead_letter(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let migrate = || letters_after_migration(dir.path(), address, name, name);
    reject_all(&cluster.queue(name).unwrap(), &["here", "there", "open"]);
    assert_eq!(migrate(), ["here", "there", "open"]);

    // Without the mirror's group, the directory is as an interruption before the first checkpoint leaves it.
    let broker = Broker::open(dir.path()).unwrap();
    for listing in broker.groups().iter().filter(|listing| listing.group.starts_with("thalweg-mirror-")) {
        broker.delete_group(&listing.group).unwrap();
    }
    broker.close().unwrap();
    assert_eq!(migrate(), ["here", "there", "open"]);

    Broker::open(dir.path()).unwrap().discard(name, |dead| dead.message == "here").unwrap();
    cluster.discard(name, |dead| dead.message == "there").unwrap();
    reject_all(&cluster.queue(name).unwrap(), &["later"]);
    assert_eq!(migrate(), ["open", "later"]);
}

fn migration_from_a_cluster_finds_dead_letters_in_a_named_topic(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name(format!("{name}-failed"));
    reject_all(&cluster.queue_with(name, QueueConfig::new().group(group)).unwrap(), &["discarded", "open"]);
    cluster.discard(name, |dead| dead.message == "discarded").unwrap();
    for pattern in [name.to_owned(), format!("{name}.*")] {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(letters_after_migration(dir.path(), address, &pattern, name), ["open"], "{pattern}");
    }
}

fn migration_from_a_cluster_adds_the_job_to_a_letter_that_has_only_its_position(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    let small = TopicConfig::new().retention(None).max_message_bytes(5000);
    cluster.create_topic(&format!("dlq.{name}"), 1, small).unwrap();
    let queue = cluster.queue(name).unwrap();
    queue.job(noise(50_000)).push().wait().unwrap();
    take(&queue).reject("large").wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    assert_eq!(cluster.dead_letters(name).unwrap()[0].letter.value, None);

    let dir = tempfile::tempdir().unwrap();
    assert_eq!(letters_after_migration(dir.path(), address, name, name), ["large"]);
    let letters = Broker::open(dir.path()).unwrap().dead_letters(name).unwrap();
    assert_eq!(letters[0].letter.value.as_ref().map(Vec::len), Some(noise(50_000).len()));
}

#[test]
fn migration_from_a_cluster_moves_open_letters_whatever_their_worker_has_done() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let letters = cluster.queue("dlq.q").unwrap();
    reject_all(&cluster.queue("q").unwrap(), &["seen", "discarded"]);
    take(&letters).accept().wait().unwrap();
    letters.push("plain job").unwrap().wait().unwrap();
    letters.close(Duration::ZERO).unwrap();
    cluster.discard("q", |dead| dead.message == "discarded").unwrap();
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        assert_eq!(letters_after_migration(dir.path(), &server.bootstrap_servers(), ".*", "q"), ["seen"]);
    }
    assert_eq!(Broker::open(dir.path()).unwrap().queue("dlq.q").unwrap().len().unwrap(), 2);
}

#[test]
fn migration_from_a_cluster_moves_the_letters_of_queues_that_share_a_topic() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    for name in ["a", "b"] {
        let group = ShareConsumerConfig::new().errors_deadletterqueue_topic_name("dlq.all");
        reject_all(&cluster.queue_with(name, config().group(group)).unwrap(), &[name]);
    }
    let dir = tempfile::tempdir().unwrap();
    letters_after_migration(dir.path(), &server.bootstrap_servers(), "dlq\\..*", "all");
    let broker = Broker::open(dir.path()).unwrap();
    assert_eq!(broker.partition(&thalweg::TopicPartition::new("dlq.all", 0)).unwrap().log_end().unwrap(), 2);
    assert!(broker.share_group("redrive.dlq.all").is_err(), "no letter was discarded");
}

#[test]
fn preview_lists_what_a_cluster_will_not_honour() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.queue_with("plain", config().max_attempts(9)).unwrap().push("x").unwrap().wait().unwrap();
    broker.create_topic("dlq.events", 1, TopicConfig::new()).unwrap();
    let queue =
        broker.queue_with("rich", config().one_at_a_time_by_key().rate_limit(500, Duration::from_millis(1))).unwrap();
    queue.job("done").unique_for("window", HOUR).push().wait().unwrap();
    queue.work_until_empty(1, |job| job.set_result("r")).unwrap();
    queue.cancel(queue.job("cancelled").priority(Priority::Low).unique("gone").push().wait().unwrap()).unwrap();
    queue.job("urgent").priority(Priority::High).max_attempts(2).push().wait().unwrap();
    queue.job("later").priority(Priority::Low).replace("key").delay(HOUR).push().wait().unwrap();
    queue.cron("nightly", "0 3 1 1 *", "UTC", "x").unwrap();
    queue.pause().unwrap();

    let live = broker.preview_migration(&MirrorConfig::new("")).unwrap();
    let expected = [
        ("dlq.events", "dead-letters", "belong to no migrated queue"),
        ("rich", "key-limit", "share.order=key"),
        ("rich", "setting", "share.rate.limit.records=500"),
        ("rich", "setting", "share.rate.limit.period.ms=1"),
        ("rich", "pause", "paused"),
        ("rich", "priorities", "2 unfinished jobs"),
        ("rich", "unique-keys", "1 unfinished job loses a unique or replace key, and 1 finished"),
        ("rich", "job-attempts", "1 unfinished job"),
        ("rich", "recurring", "nightly"),
        ("rich", "results", "1 result"),
    ];
    assert_eq!(live.len(), expected.len(), "{live:#?}");
    for (notice, (queue, kind, text)) in live.iter().zip(expected) {
        assert!((&*notice.queue, notice.kind) == (queue, kind) && notice.problem.contains(text), "{notice:?}");
    }
    let run = |arguments: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_thalweg"));
        let output = command.arg("-d").arg(dir.path()).arg("mirror").args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    assert_eq!(run(&["--preview"])[0], String::from_iter(live.iter().map(|notice| format!("{notice}\n"))));
    assert_eq!(run(&["--preview", "--topics", "plain"])[0], "");
    assert!(run(&["--preview", "--topics", "plain", "--prefix", "a b"])[0].contains("will fail"));
    assert!(broker.preview_migration(&MirrorConfig::new("").topics("plane")).is_err());

    drop(queue);
    broker.close().unwrap();
    let server = thalweg::testing::server().unwrap();
    let [_, said] = run(&["--to", &server.bootstrap_servers(), "--once", "--groups"]);
    assert!(live.iter().all(|notice| said.matches(&notice.to_string()).count() == 1), "{said}");
}
