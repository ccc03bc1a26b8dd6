//! The deletion of finished jobs on a cluster.

use std::time::Duration;

use thalweg::kafka::Cluster;
use thalweg::queue::{JobStatus, QueueConfig};
use thalweg::server::ServerConfig;
use thalweg::{
    AutoOffsetReset, BrokerConfig, ConsumedRecord, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

use super::losses::reset_group;
use super::on_server::MINIMAL_RULES;
use super::outages::is_logged;
use super::{Check, config, run_concurrently, take, wait_until};
use crate::kafka::Kafka;

const HOUR: Duration = Duration::from_secs(3600);

const CHECKS: &[Check<Cluster>] = &[
    ("space", only_jobs_that_have_been_finished_for_the_period_are_deleted),
    ("space-letter", original_of_a_letter_without_a_copy_is_kept),
    ("space-worker", dead_letters_that_a_worker_has_finished_are_kept),
    ("space-reset", jobs_that_a_reset_has_revived_are_kept),
];

#[test]
fn finished_jobs_are_deleted_on_thalweg_server() {
    let server = thalweg::testing::server().unwrap();
    run_concurrently(&Cluster::connect(server.bootstrap_servers()).unwrap(), CHECKS);
}

#[test]
fn finished_jobs_are_deleted_on_apache_kafka() {
    let Some(kafka) = Kafka::start() else { return };
    run_concurrently(&Cluster::connect(kafka.address()).unwrap(), CHECKS);
}

fn deleting() -> QueueConfig {
    config().delete_finished_after(HOUR)
}

fn log_start(cluster: &Cluster, topic: &str) -> i64 {
    let consumer = cluster.consumer(ConsumerConfig::new()).unwrap();
    consumer.beginning_offsets(&[TopicPartition::new(topic, 0)]).unwrap()[0].1
}

/// Returns the records of the state topic that store a milestone.
fn milestones(cluster: &Cluster, queue: &str) -> Vec<ConsumedRecord> {
    let partition = [TopicPartition::new(format!("{queue}.thalweg-state"), 0)];
    let mut consumer = cluster.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
    consumer.assign(&partition).unwrap();
    let end = consumer.end_offsets(&partition).unwrap()[0].1;
    let mut records = Vec::new();
    wait_until("the state", || {
        records.extend(consumer.poll(Duration::from_millis(100)).unwrap().iter().map(ConsumedRecord::from));
        end <= consumer.position(&partition[0]).unwrap()
    });
    records.retain(|record| record.key.as_ref().is_some_and(|key| key.starts_with(b"finished ")));
    records
}

/// Dates the milestones back to 1970, so that no test has to wait for its period.
fn let_period_pass(cluster: &Cluster, queue: &str) {
    let producer = cluster.producer(ProducerConfig::new()).unwrap();
    for record in milestones(cluster, queue) {
        let value = String::from_utf8(record.value.unwrap()).unwrap();
        let dated = format!("{} 0", value.split(' ').next().unwrap());
        let key = record.key.unwrap();
        producer.send(ProducerRecord::new(record.partition.topic(), &dated).key(&key)).unwrap().wait().unwrap();
    }
}

/// Starts workers that finish no job, and waits until their first pass has stored its milestones, which is its last step.
fn run_pass(cluster: &Cluster, name: &str) {
    let earlier = milestones(cluster, name).len();
    let queue = cluster.queue_with(name, deleting()).unwrap();
    let job = queue.take(Duration::from_millis(10)).unwrap();
    wait_until("a pass", || earlier < milestones(cluster, name).len());
    queue.close(Duration::ZERO).unwrap();
    drop(job);
}

fn dead_letters_that_a_worker_has_finished_are_kept(cluster: &Cluster, name: &str) {
    let letters = format!("dlq.{name}");
    finish_jobs(cluster, &letters, 1);
    let queue = cluster.queue_with(name, config()).unwrap();
    queue.push("fails").unwrap().wait().unwrap();
    take(&queue).reject("no address").wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    let worker = cluster.queue_with(&letters, config()).unwrap();
    take(&worker).accept().wait().unwrap();
    worker.close(Duration::ZERO).unwrap();

    run_pass(cluster, &letters);
    let_period_pass(cluster, &letters);
    run_pass(cluster, &letters);
    assert_eq!(log_start(cluster, &letters), 1);
    assert_eq!(cluster.dead_letters(name).unwrap().len(), 1);
}

fn finish_jobs(cluster: &Cluster, name: &str, count: usize) {
    let queue = cluster.queue_with(name, config()).unwrap();
    for _ in 0..count {
        queue.push("done").unwrap().wait().unwrap();
        take(&queue).accept().wait().unwrap();
    }
    queue.close(Duration::ZERO).unwrap();
}

fn only_jobs_that_have_been_finished_for_the_period_are_deleted(cluster: &Cluster, name: &str) {
    let retry = format!("{name}.thalweg-retry");
    let queue = cluster.queue_with(name, config()).unwrap();
    let old = queue.job("retried").push().wait().unwrap().id;
    take(&queue).fail("once").wait().unwrap();
    take(&queue).accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    assert!(milestones(cluster, name).is_empty(), "the deletion must be off by default");
    run_pass(cluster, name);
    assert_eq!([log_start(cluster, name), log_start(cluster, &retry)], [0, 0]);

    // These workers begin with a pass, which finds that the period has not passed.
    let queue = cluster.queue_with(name, deleting()).unwrap();
    let [recent, _, _] = ["recent", "unfinished", "done"].map(|job| queue.job(job).push().wait().unwrap().id);
    let [first, unfinished, third] = [(); 3].map(|()| take(&queue));
    first.accept().wait().unwrap();
    third.accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    drop(unfinished);
    assert_eq!([log_start(cluster, name), log_start(cluster, &retry)], [0, 0]);

    let_period_pass(cluster, name);
    run_pass(cluster, name);
    assert_eq!([log_start(cluster, name), log_start(cluster, &retry)], [1, 1]);
    let queue = cluster.queue(name).unwrap();
    assert_eq!(queue.status(old).unwrap(), JobStatus::Unknown);
    assert_eq!(queue.status(recent).unwrap(), JobStatus::Done { result: None });

    let_period_pass(cluster, name);
    run_pass(cluster, name);
    assert_eq!(log_start(cluster, name), 2);
    assert_eq!(take(&queue).text(), "unfinished");
    assert_eq!(cluster.dead_letters(name).unwrap(), []);
}

fn original_of_a_letter_without_a_copy_is_kept(cluster: &Cluster, name: &str) {
    let small = TopicConfig::new().retention(None).max_message_bytes(5000);
    cluster.create_topic(&format!("dlq.{name}"), 1, small).unwrap();
    finish_jobs(cluster, name, 1);
    let queue = cluster.queue(name).unwrap();
    queue.push(super::on_cluster::noise(10_000)).unwrap().wait().unwrap();
    take(&queue).reject("never").wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    run_pass(cluster, name);
    let_period_pass(cluster, name);
    run_pass(cluster, name);
    assert_eq!(log_start(cluster, name), 1);

    assert_eq!(cluster.redrive(name, |_| true, None).unwrap().sent, 1);
    let_period_pass(cluster, name);
    run_pass(cluster, name);
    assert_eq!(log_start(cluster, name), 2);
}

fn jobs_that_a_reset_has_revived_are_kept(cluster: &Cluster, name: &str) {
    finish_jobs(cluster, name, 2);
    run_pass(cluster, name);
    let_period_pass(cluster, name);
    reset_group(cluster, name, 1);
    run_pass(cluster, name);
    assert_eq!(log_start(cluster, name), 0);
}

#[test]
fn missing_delete_permission_is_logged_and_stops_no_job() {
    let name = "jobs-undeletable";
    assert!(!is_logged(name, ""));
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("rules");
    std::fs::write(&rules, MINIMAL_RULES.join("\n").replace("jobs", name)).unwrap();
    let server = thalweg::testing::server_with(BrokerConfig::new(), ServerConfig::new().acl_file(rules)).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    finish_jobs(&cluster, name, 1);
    run_pass(&cluster, name);
    let_period_pass(&cluster, name);

    let queue = cluster.queue_with(name, deleting()).unwrap();
    assert!(queue.take(Duration::from_millis(10)).unwrap().is_none());
    wait_until("the warning", || is_logged(name, "the permission Delete"));
    queue.push("next").unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    assert_eq!(log_start(&cluster, name), 0);
}
