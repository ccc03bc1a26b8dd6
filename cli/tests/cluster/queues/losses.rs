//! Unfinished jobs that a cluster deletes. `DeleteRecords` stands in for the retention, because both only move the start of a log.

use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::client::DefaultClientContext;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use thalweg::kafka::{Cluster, MirrorConfig};
use thalweg::queue::{JobStatus, Queue, ShareConsumerConfig};
use thalweg::{Broker, ConsumerConfig, OffsetAndMetadata, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::migration::{migrate, run_all};
use super::outages::is_logged;
use super::{Check, config, run_concurrently, take, wait_until};
use crate::kafka::Kafka;

const HOUR: Duration = Duration::from_secs(3600);

const CHECKS: &[Check<str>] = &[
    ("lost-unread", jobs_that_were_deleted_before_the_first_worker_leave_one_letter),
    ("lost-earlier", records_that_were_deleted_before_the_topic_became_a_queue_are_no_loss),
    ("lost-scattered", letter_lists_only_the_unfinished_offsets),
    ("lost-delayed", deleted_retries_and_delayed_jobs_are_reported_by_an_otherwise_empty_run),
    ("lost-running", running_worker_reports_only_the_jobs_that_it_has_not_read),
    ("lost-redriven", redriven_job_that_was_deleted_is_not_done),
    ("lost-markers", deleted_transaction_marker_is_no_loss),
    ("lost-reset", reset_to_finished_and_deleted_jobs_is_no_loss),
    ("lost-unlettered", loss_is_logged_while_dead_letters_are_turned_off),
    ("lost-migrated", migration_warns_of_deleted_jobs),
];

#[test]
fn losses_are_reported_on_thalweg_server() {
    let server = thalweg::testing::server().unwrap();
    is_logged("", ""); // starts the log
    run_concurrently(server.bootstrap_servers().to_string().as_str(), CHECKS);
}

#[test]
fn losses_are_reported_on_apache_kafka() {
    let Some(kafka) = Kafka::start() else { return };
    is_logged("", ""); // starts the log
    run_concurrently(kafka.address().as_str(), CHECKS);
}

fn delete_before(address: &str, topic: &str, partition: i32, offset: i64) {
    let admin: AdminClient<DefaultClientContext> =
        ClientConfig::new().set("bootstrap.servers", address).create().unwrap();
    let mut request = TopicPartitionList::new();
    request.add_partition_offset(topic, partition, Offset::Offset(offset)).unwrap();
    let response = pollster::block_on(admin.delete_records(&request, &AdminOptions::new())).unwrap();
    response.elements()[0].error().unwrap();
}

fn messages(cluster: &Cluster, queue: &str) -> Vec<String> {
    cluster.dead_letters(queue).unwrap().into_iter().map(|letter| letter.message).collect()
}

#[track_caller]
fn assert_one_letter(cluster: &Cluster, queue: &str, text: &str) {
    let messages = messages(cluster, queue);
    assert!(messages.len() == 1 && messages[0].contains(text), "{messages:?}");
}

/// Runs a new job, after which the workers have passed all earlier offsets of the queue's topic, and closes the handle.
fn run_one_more(queue: Queue) {
    queue.push("more").unwrap().wait().unwrap();
    let job = take(&queue);
    assert_eq!(job.text(), "more");
    job.accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
}

pub(super) fn reset_group(cluster: &Cluster, queue: &str, offset: i64) {
    let mut operator = cluster.consumer(ConsumerConfig::new().group_id(format!("{queue}.thalweg-workers"))).unwrap();
    operator.commit_sync_offsets(&[(TopicPartition::new(queue, 0), OffsetAndMetadata::new(offset))]).unwrap();
}

fn records_that_were_deleted_before_the_topic_became_a_queue_are_no_loss(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    cluster.create_topic(name, 1, TopicConfig::new().retention(None)).unwrap();
    let records = ["old", "old", "kept"].map(|value| ProducerRecord::new(name, value));
    cluster.producer(ProducerConfig::new()).unwrap().send_all(records).unwrap().wait().unwrap();
    delete_before(address, name, 0, 2);
    let queue = cluster.queue(name).unwrap();
    assert_eq!(run_all(&queue), ["kept 1"]);
    queue.close(Duration::ZERO).unwrap();
    assert_eq!(messages(&cluster, name), [""; 0]);
}

fn jobs_that_were_deleted_before_the_first_worker_leave_one_letter(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    cluster.create_topic(name, 1, TopicConfig::new().retention(Some(HOUR))).unwrap();
    let queue = cluster.queue(name).unwrap();
    let ids = ["a", "b", "c", "kept"].map(|job| queue.job(job).push().wait().unwrap().id);
    delete_before(address, name, 0, 3);
    assert_eq!(run_all(&queue), ["kept 1"]);
    queue.close(Duration::ZERO).unwrap();

    let [letter] = <[_; 1]>::try_from(cluster.dead_letters(name).unwrap()).unwrap();
    assert_eq!((&letter.origin, letter.offset, letter.job_id()), (&TopicPartition::new(name, 0), 0, None));
    for fact in [&format!("topic {name}, partition 0, at offsets 0 to 2 "), "retention.ms=3600000", "retention.ms=-1"] {
        assert!(letter.message.contains(fact) && is_logged(name, fact), "{fact}: {}", letter.message);
    }
    let queue = cluster.queue(name).unwrap();
    assert_eq!(queue.status(ids[0]).unwrap(), JobStatus::Unknown);
    assert_eq!(queue.status(ids[3]).unwrap(), JobStatus::Done { result: None });

    // The next owner finds the commit that it would find after a kill.
    reset_group(&cluster, name, 0);
    assert_eq!(run_all(&queue), ["kept 1"]);
    assert_eq!(messages(&cluster, name).len(), 1);

    let redriven = cluster.redrive(name, |_| true, None).unwrap();
    assert_eq!((redriven.sent, redriven.missing, queue.len().unwrap()), (0, 1, 0));
}

fn letter_lists_only_the_unfinished_offsets(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    let queue = cluster.queue(name).unwrap();
    queue.push_all(["done", "unfinished", "done"]).unwrap().wait().unwrap();
    let [first, unfinished, third] = [(); 3].map(|()| take(&queue));
    first.accept().wait().unwrap();
    third.accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    drop(unfinished);
    let queue = cluster.queue(name).unwrap();
    queue.push_all(["unread"; 2]).unwrap().wait().unwrap();
    delete_before(address, name, 0, 5);
    run_one_more(queue);
    assert_one_letter(&cluster, name, "at offsets 1, 3 to 4 (at most 3 in all)");
}

fn deleted_retries_and_delayed_jobs_are_reported_by_an_otherwise_empty_run(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    let queue = cluster.queue(name).unwrap();
    let retried = queue.job("retried").push().wait().unwrap().id;
    take(&queue).postpone(HOUR).wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    let queue = cluster.queue(name).unwrap();
    queue.job("delayed").delay(HOUR).push().wait().unwrap();
    let retry = format!("{name}.thalweg-retry");
    delete_before(address, &retry, 6, 2); // the partition for delays of an hour
    assert_eq!(run_all(&queue), [""; 0]);
    assert_one_letter(&cluster, name, &format!("topic {retry}, partition 6, at offsets 0 to 1 "));
    assert_eq!(queue.status(retried).unwrap(), JobStatus::Unknown);
}

fn running_worker_reports_only_the_jobs_that_it_has_not_read(address: &str, name: &str) {
    // The jobs are larger than the window and the client's buffers together.
    const JOBS: usize = 24;
    let cluster = Cluster::connect(address).unwrap();
    let queue = cluster.queue(name).unwrap();
    for _ in 0..JOBS {
        queue.push(vec![0; 900_000]).unwrap().wait().unwrap();
    }
    let first = take(&queue);
    delete_before(address, name, 0, JOBS as i64);
    first.accept().wait().unwrap();
    queue.push("last").unwrap().wait().unwrap();
    let mut ran = 0;
    let mut is_last = false;
    while !is_last {
        let job = take(&queue);
        is_last = job.value() == b"last";
        job.accept().wait().unwrap();
        ran += 1;
    }
    assert_one_letter(&cluster, name, &format!("at offsets {ran} to {} ", JOBS - 1));
}

fn redriven_job_that_was_deleted_is_not_done(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    let queue = cluster.queue_with(name, config()).unwrap();
    let id = queue.job("job").push().wait().unwrap().id;
    take(&queue).fail("leaves a finished copy").wait().unwrap();
    take(&queue).reject("never").wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    assert_eq!(cluster.redrive(name, |_| true, None).unwrap().sent, 1);
    delete_before(address, name, 0, 2);
    let status = || cluster.queue(name).unwrap().status(id).unwrap();
    assert_eq!(status(), JobStatus::Unknown);
    run_one_more(cluster.queue(name).unwrap());
    assert_eq!(status(), JobStatus::Unknown);
}

fn deleted_transaction_marker_is_no_loss(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    let queue = cluster.queue(name).unwrap();
    let producer = cluster.producer(ProducerConfig::new().transactional_id(name)).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    producer.send(ProducerRecord::new(name, "job")).unwrap().wait().unwrap();
    producer.commit_transaction().unwrap();
    let consumer = cluster.consumer(ConsumerConfig::new()).unwrap();
    wait_until("the marker", || consumer.end_offsets(&[TopicPartition::new(name, 0)]).unwrap()[0].1 == 2);
    take(&queue).accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    delete_before(address, name, 0, 2);
    run_one_more(cluster.queue(name).unwrap());
    assert_eq!(messages(&cluster, name), [""; 0]);
    assert!(!is_logged(name, "deleted"));
}

fn reset_to_finished_and_deleted_jobs_is_no_loss(address: &str, name: &str) {
    let cluster = Cluster::connect(address).unwrap();
    run_one_more(cluster.queue(name).unwrap());
    delete_before(address, name, 0, 1);
    reset_group(&cluster, name, 0);
    run_one_more(cluster.queue(name).unwrap());
    assert_eq!(messages(&cluster, name), [""; 0]);
    assert!(!is_logged(name, "deleted"));
}

fn loss_is_logged_while_dead_letters_are_turned_off(address: &str, name: &str) {
    let config = config().group(ShareConsumerConfig::new().errors_deadletterqueue_topic_name(""));
    let queue = Cluster::connect(address).unwrap().queue_with(name, config).unwrap();
    queue.push("lost").unwrap().wait().unwrap();
    delete_before(address, name, 0, 1);
    run_one_more(queue);
    assert!(is_logged(name, "at offsets 0 (at most 1 in all)"));
}

fn migration_warns_of_deleted_jobs(address: &str, name: &str) {
    let queue = Cluster::connect(address).unwrap().queue(name).unwrap();
    queue.push_all(["lost", "kept"]).unwrap().wait().unwrap();
    delete_before(address, name, 0, 1);
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    migrate(&broker, MirrorConfig::from_cluster(address), name).unwrap();
    assert!(is_logged(name, "at offsets 0 (at most 1 in all)"));
}

#[test]
fn refused_letter_stops_no_job_and_is_written_by_a_later_worker() {
    let name = "lost-refused";
    assert!(!is_logged(name, ""));
    let server = thalweg::testing::server().unwrap();
    let address = server.bootstrap_servers().to_string();
    let letters = format!("dlq.{name}");
    server.broker().create_topic(&letters, 1, TopicConfig::new().max_message_bytes(100)).unwrap();
    let cluster = Cluster::connect(&address).unwrap();
    let queue = cluster.queue(name).unwrap();
    queue.push("lost").unwrap().wait().unwrap();
    delete_before(&address, name, 0, 1);
    run_one_more(queue);
    assert!(is_logged(name, "could not write the dead letter"));

    server.broker().alter_topic(&letters, TopicConfig::new()).unwrap();
    for _ in 0..2 {
        run_one_more(cluster.queue(name).unwrap());
        assert_one_letter(&cluster, name, "at offsets 0 ");
    }
}
