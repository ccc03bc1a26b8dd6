//! A cluster that loses the end of a queue's log, and stores new jobs at the offsets of finished ones.

use std::time::Duration;

use thalweg::kafka::{Cluster, MirrorConfig};
use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, ConsumerConfig, OffsetAndMetadata, ProducerConfig, ProducerRecord, TopicPartition};

use super::migration::{migrate, run_all};
use super::{TIMEOUT, copy_directory, take};

#[test]
fn new_worker_refuses_a_log_that_is_shorter_than_its_progress() {
    check_truncation(1, false);
}

#[test]
fn new_worker_refuses_a_truncated_log_that_has_grown_again() {
    check_truncation(2, false);
}

#[test]
fn running_worker_refuses_a_truncated_log_that_has_grown_again() {
    check_truncation(3, true);
}

/// Replaces the last two of three finished jobs with `new_jobs`.
fn check_truncation(new_jobs: usize, keeps_worker: bool) {
    let [dir, replica, target] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let open_and_push = |path, jobs: &[&str]| {
        let broker = Broker::open(path).unwrap();
        if broker.topic("jobs").is_err() {
            broker.create_topic("jobs", 1, thalweg::TopicConfig::new()).unwrap();
        }
        let records = jobs.iter().map(|job| ProducerRecord::new("jobs", job));
        broker.producer(ProducerConfig::new()).unwrap().send_all(records).unwrap().wait().unwrap();
        broker
    };
    let broker = open_and_push(dir.path(), &[]);
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let address = server.local_addr().to_string();
    let serve = |broker| Server::bind(broker, ServerConfig::new().listeners(&address)).unwrap();
    let open_queue = || Cluster::connect(&address).unwrap().queue("jobs").unwrap();
    open_queue().push("kept").unwrap().wait().unwrap();
    drop(server);
    broker.close().unwrap();
    copy_directory(dir.path(), replica.path());

    let leader = open_and_push(dir.path(), &["lost"; 2]);
    let (server, queue) = (serve(&leader), open_queue());
    (0..3).for_each(|_| take(&queue).accept().wait().unwrap());
    if !keeps_worker {
        queue.close(Duration::ZERO).unwrap();
    }
    drop(server);

    // The replica that takes over lacks two jobs, but has the commit.
    let (group, partition) = ("jobs.thalweg-workers", TopicPartition::new("jobs", 0));
    let successor = open_and_push(replica.path(), &vec!["new"; new_jobs]);
    let commit = |offset| {
        let mut operator = successor.consumer(ConsumerConfig::new().group_id(group)).unwrap();
        operator.commit_sync_offsets(&[(partition.clone(), offset)]).unwrap();
    };
    commit(
        leader
            .group(group)
            .unwrap()
            .offsets
            .into_iter()
            .find(|at| at.partition == partition)
            .unwrap()
            .committed
            .unwrap(),
    );
    let _server = serve(&successor);
    let queue = if keeps_worker { queue } else { open_queue() };
    for error in [
        open_queue().len().unwrap_err(),
        queue.take(TIMEOUT).unwrap_err(),
        migrate(&Broker::open(target.path()).unwrap(), MirrorConfig::from_cluster(&address), "jobs").unwrap_err(),
    ] {
        assert!(!error.is_retriable() && error.to_string().contains("has lost records"), "{error}");
    }
    queue.close(Duration::ZERO).unwrap();
    commit(OffsetAndMetadata::new(1));
    assert_eq!(run_all(&open_queue()), vec!["new 1"; new_jobs]);
}
