//! A queue whose progress is in a share group, as release `58814e4d` left it. The cluster is thalweg's own server.

use std::sync::Mutex;

use thalweg::kafka::Cluster;
use thalweg::queue::{Queue, ShareConsumerConfig};
use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::migration::run_all;
use super::{TIMEOUT, assert_drained, take, wait_until};

#[test]
fn queue_continues_with_the_jobs_that_its_share_group_has_not_finished() {
    let server = thalweg::testing::server().unwrap();
    let broker = server.broker();
    broker.create_topic("jobs", 1, TopicConfig::new()).unwrap();
    let id = "1x3k9ab-lp0ql8w0-0-2";
    let copy =
        ProducerRecord::new("jobs", "retry").header("__retry.id", Some(id)).header("__retry.attempts", Some("2"));
    let jobs = ["done", "interrupted", "done", "waiting"].map(|job| ProducerRecord::new("jobs", job));
    broker.producer(ProducerConfig::new()).unwrap().send_all(jobs.into_iter().chain([copy])).unwrap().wait().unwrap();
    let mut consumer = broker.share_consumer(ShareConsumerConfig::new().group_id("jobs")).unwrap();
    consumer.subscribe(&["jobs"]).unwrap();
    let old = consumer.into_deliveries();
    let [first, _interrupted, third] = [(); 3].map(|()| old.take(TIMEOUT).unwrap().unwrap());
    first.accept().wait().and(third.accept().wait()).unwrap();
    assert_eq!(old.close(Default::default()).unwrap(), 1);

    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let (queue, ran) = (cluster.queue("jobs").unwrap(), Mutex::new(Vec::new()));
    assert!(queue.len().unwrap_err().to_string().contains("unknown until a worker"));
    let handler = |job: &thalweg::queue::Delivery| {
        ran.lock().unwrap().push(format!("{} {} {}", job.text(), job.delivery_count(), job.id().to_string() == id));
    };
    queue.work_until_empty(1, handler).unwrap();
    assert_eq!(ran.into_inner().unwrap(), ["interrupted 1 false", "waiting 1 false", "retry 3 true"]);

    wait_until("the workers to leave the share group", || {
        let (pushed, job) = (queue.job("new").push().wait().unwrap(), take(&queue));
        assert_eq!(job.id(), pushed.id);
        job.accept().wait().unwrap();
        assert_drained(&queue);
        broker.share_group("jobs").unwrap().members.is_empty()
    });
}

/// Returns a share group that has finished one job, and delivers the job `old` only after it is resumed.
fn silent_share_group(broker: &Broker) -> Queue {
    let group = broker.queue("jobs").unwrap();
    group.push_all(["done", "old"]).unwrap().wait().unwrap();
    take(&group).accept().wait().unwrap();
    group.pause().unwrap();
    group
}

#[test]
fn backlog_stays_unknown_while_the_share_group_is_silent() {
    let server = thalweg::testing::server().unwrap();
    let _group = silent_share_group(server.broker());
    let queue = Cluster::connect(server.bootstrap_servers()).unwrap().queue("jobs").unwrap();
    let partition = server.broker().partition(&TopicPartition::new("jobs", 0)).unwrap();
    wait_until("the probe that follows the old locks", || {
        let has_probe = 2 < partition.log_end().unwrap();
        assert_drained(&queue);
        assert!(queue.len().unwrap_err().to_string().contains("unknown until a worker"));
        has_probe
    });
}

#[test]
fn upgrade_continues_after_the_state_topic_was_deleted() {
    let server = thalweg::testing::server().unwrap();
    let (group, cluster) = (silent_share_group(server.broker()), Cluster::connect(server.bootstrap_servers()).unwrap());
    let queue = cluster.queue("jobs").unwrap();
    wait_until("the first commit", || {
        assert_drained(&queue);
        let workers = server.broker().group("jobs.thalweg-workers");
        workers.is_ok_and(|workers| workers.offsets.iter().any(|at| at.committed.is_some()))
    });
    queue.push("new").unwrap().wait().unwrap();
    take(&queue).accept().wait().and(queue.close(TIMEOUT)).unwrap();
    server.broker().delete_topic("jobs.thalweg-state").unwrap();
    group.resume().unwrap();
    let queue = cluster.queue("jobs").unwrap();
    assert_eq!(run_all(&queue), ["old 1"]);

    // A complete upgrade does not start again.
    queue.push("last").unwrap().wait().unwrap();
    take(&queue).accept().wait().and(queue.close(TIMEOUT)).unwrap();
    server.broker().delete_topic("jobs.thalweg-state").unwrap();
    assert_eq!(cluster.queue("jobs").unwrap().len().unwrap(), 0);
}
