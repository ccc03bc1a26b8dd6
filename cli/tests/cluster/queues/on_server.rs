//! Queues on a cluster that denies requests or restarts. The cluster is thalweg's own server.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use thalweg::kafka::{Cluster, ClusterConfig, MirrorConfig};
use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, BrokerConfig, ErrorKind, ProducerConfig, ProducerRecord, TopicConfig};

use super::migration::{migrate, run_all};
use super::{TIMEOUT, assert_drained, config, dead_letter, take, wait_until};

/// The permissions that the manual lists.
pub(super) const MINIMAL_RULES: [&str; 10] = [
    "allow * create topic *",
    "allow * read topic jobs",
    "allow * write topic jobs",
    "allow * describe-configs topic jobs",
    "allow * read topic jobs.thalweg-*",
    "allow * write topic jobs.thalweg-*",
    "allow * describe-configs topic jobs.thalweg-*",
    "allow * write topic dlq.jobs",
    "allow * read topic dlq.jobs",
    "allow * read group jobs.thalweg-workers",
];

fn with_rules(omitted: &str, test: impl FnOnce(&Cluster, &Broker)) {
    let dir = tempfile::tempdir().unwrap();
    let rules: Vec<_> =
        MINIMAL_RULES.into_iter().filter(|rule| omitted.is_empty() || !rule.contains(omitted)).collect();
    std::fs::write(dir.path().join("rules"), rules.join("\n")).unwrap();
    let config = ServerConfig::new().acl_file(dir.path().join("rules"));
    let server = thalweg::testing::server_with(BrokerConfig::new(), config).unwrap();
    test(&Cluster::connect(server.bootstrap_servers()).unwrap(), server.broker());
}

#[test]
fn documented_permissions_suffice() {
    with_rules("", |cluster, broker| {
        let queue = cluster.queue_with("jobs", config().job_timeout(Duration::from_secs(50))).unwrap();
        let id = queue.job("x").push().wait().unwrap().id;
        take(&queue).fail("once").wait().unwrap();
        take(&queue).reject("never").wait().unwrap();
        let letters = cluster.dead_letters("jobs").unwrap();
        assert_eq!(letters, broker.dead_letters("jobs").unwrap());
        assert_eq!(
            Vec::from_iter(letters.iter().map(|letter| (letter.job_id(), &*letter.message))),
            [(Some(id), "never")]
        );
    });
}

#[test]
fn missing_permission_reaches_the_caller() {
    for omitted in ["read group", "read topic jobs", "read topic jobs.thalweg-", "thalweg-"] {
        with_rules(omitted, |cluster, _| {
            let queue = cluster.queue("jobs").unwrap();
            queue.push("x").unwrap().wait().unwrap();
            let error = queue.take(TIMEOUT).unwrap_err();
            assert!(!error.is_retriable() && error.to_string().contains("uthoriz"), "{error}");
        });
    }
}

#[test]
fn job_is_kept_until_its_dead_letter_can_be_written() {
    let server = thalweg::testing::server().unwrap();
    let broker = server.broker();
    broker.create_topic("dlq.jobs", 1, TopicConfig::new().max_message_bytes(100)).unwrap();
    let queue = Cluster::connect(server.bootstrap_servers()).unwrap().queue("jobs").unwrap();
    queue.push_all(["dead", "next"]).unwrap().wait().unwrap();
    let error = take(&queue).reject("never").wait().unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
    assert!(queue.take(TIMEOUT).is_err(), "no job may start while an outcome cannot be stored");

    broker.alter_topic("dlq.jobs", TopicConfig::new()).unwrap();
    assert_eq!(dead_letter(broker, "jobs").value.unwrap(), b"dead");
    let next = queue.take(TIMEOUT).or_else(|_| queue.take(TIMEOUT)).unwrap().unwrap();
    assert_eq!(next.text(), "next");
}

#[test]
fn workers_ignore_properties_that_are_meant_for_other_consumers() {
    let server = thalweg::testing::server().unwrap();
    let config = ClusterConfig::new(server.bootstrap_servers())
        .property("allow.auto.create.topics", "false")
        .property("group.protocol.type", "consumer")
        .property("heartbeat.interval.ms", "3000")
        .property("session.timeout.ms", "45000")
        .property("group.instance.id", "a")
        .property("partition.assignment.strategy", "cooperative-sticky")
        .property("auto.offset.reset", "latest")
        .property("socket.max.fails", "3");
    let queue = Cluster::connect(config).unwrap().queue("jobs").unwrap();
    queue.push("x").unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
}

#[test]
fn unwritable_dead_letter_does_not_delay_other_outcomes_of_its_batch() {
    let server = thalweg::testing::server().unwrap();
    server.broker().create_topic("dlq.jobs", 1, TopicConfig::new().max_message_bytes(100)).unwrap();
    let queue = Cluster::connect(server.bootstrap_servers()).unwrap().queue("jobs").unwrap();
    let producer = server.broker().producer(ProducerConfig::new()).unwrap();
    producer.send_all(["dead", "done"].map(|job| ProducerRecord::new("jobs", job))).unwrap().wait().unwrap();
    let (dead, done) = (take(&queue), take(&queue));
    dead.reject("never").wait().unwrap_err();
    done.accept().wait_timeout(Duration::from_secs(20)).unwrap();
}

#[test]
fn close_fails_if_an_outcome_is_not_stored() {
    let server = thalweg::testing::server().unwrap();
    server.broker().create_topic("dlq.jobs", 1, TopicConfig::new().max_message_bytes(100)).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    queue.push("dead").unwrap().wait().unwrap();
    take(&queue).reject("never").wait().unwrap_err();
    let error = queue.close(Duration::ZERO).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::RecordTooLarge { .. }), "{error}");
    assert_eq!(take(&cluster.queue("jobs").unwrap()).text(), "dead");
}

#[test]
fn workers_continue_after_a_restart_of_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let start = || {
        let broker = Broker::open(dir.path()).unwrap();
        (Server::bind(&broker, ServerConfig::new().listeners(&address)).unwrap(), broker)
    };
    let (server, broker) = start();
    let queue = Cluster::connect(&address).unwrap().queue("jobs").unwrap();
    queue.push_all(["done", "interrupted"]).unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
    let interrupted = take(&queue);
    drop(server);
    broker.close().unwrap();

    let _restarted = start();
    interrupted.accept().wait().unwrap();
    queue.push("next").unwrap().wait().unwrap();
    let job = take(&queue);
    assert_eq!(job.text(), "next");
    job.accept().wait().unwrap();
    assert_drained(&queue);
}

#[test]
fn closing_the_cluster_ends_a_waiting_take() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    assert_drained(&queue);
    let taker = std::thread::spawn(move || queue.take(TIMEOUT).map(drop));
    cluster.close().unwrap();
    assert_eq!(*taker.join().unwrap().unwrap_err().kind(), ErrorKind::Closed);
}

#[test]
fn finished_jobs_stay_finished_after_the_commits_have_expired() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    queue.push_all(["running", "done", "waiting"]).unwrap().wait().unwrap();
    let _running = take(&queue);
    take(&queue).accept().wait().unwrap();
    queue.close(Duration::ZERO).unwrap();
    server.broker().delete_group("jobs.thalweg-workers").unwrap();
    let queue = cluster.queue("jobs").unwrap();
    assert_eq!([take(&queue), take(&queue)].map(|job| job.text().into_owned()), ["running", "waiting"]);
}

#[test]
fn worker_waits_for_room_in_a_full_group() {
    let config = BrokerConfig::from_properties([("group.max.size", "1")]).unwrap();
    let server = thalweg::testing::server_with(config, ServerConfig::new()).unwrap();
    server.broker().create_topic("jobs", 2, TopicConfig::new()).unwrap(); // a second member would get one of them
    let [first, second] =
        [(); 2].map(|()| Cluster::connect(server.bootstrap_servers()).unwrap().queue("jobs").unwrap());
    first.push("1").unwrap().wait().unwrap();
    take(&first).accept().wait().unwrap();
    for partition in 0..2 {
        first.producer().send(ProducerRecord::new("jobs", "2").partition(partition)).unwrap().wait().unwrap();
    }
    assert!(second.take(Duration::from_secs(3)).unwrap().is_none());
    assert_eq!(server.broker().group("jobs.thalweg-workers").unwrap().members.len(), 1);
    first.close(Duration::ZERO).unwrap();
    assert_eq!(take(&second).text(), "2");
}

#[test]
fn running_workers_skip_no_job_of_a_topic_that_is_created_again() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    queue.push("old").unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
    cluster.delete_topic("jobs").unwrap();
    cluster.queue("jobs").unwrap().push_all(["first", "second"]).unwrap().wait().unwrap();
    wait_until("the job at the reused offset", || {
        let job = take(&queue);
        let is_first = job.text() == "first";
        job.accept().detach();
        is_first
    });
}

#[test]
fn corrupt_and_deleted_jobs_become_empty_dead_letters() {
    use std::io::{Seek, SeekFrom, Write};
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    let server = Server::bind(&broker, ServerConfig::new().listeners("127.0.0.1:0")).unwrap();
    let cluster = Cluster::connect(server.local_addr().to_string()).unwrap();
    let (queue, ran) = (cluster.queue("jobs").unwrap(), std::sync::Mutex::new(Vec::new()));
    for job in ["deleted", "before", "corrupt", "after"] {
        queue.push(job).unwrap().wait().unwrap();
    }
    broker.partition(&thalweg::TopicPartition::new("jobs", 0)).unwrap().delete_records(1).unwrap();
    let path = dir.path().join("jobs-0/00000000000000000000.log");
    let position = std::fs::read(&path).unwrap().windows(7).position(|bytes| bytes == b"corrupt").unwrap();
    let mut log = std::fs::File::options().write(true).open(path).unwrap();
    log.seek(SeekFrom::Start(position as u64)).and_then(|_| log.write_all(b"?")).unwrap();
    queue.work_until_empty(1, |job| ran.lock().unwrap().push(job.text().into_owned())).unwrap();
    assert_eq!(ran.into_inner().unwrap(), ["before", "after"]);
    let letters = cluster.dead_letters("jobs").unwrap();
    assert_eq!(
        Vec::from_iter(letters.into_iter().map(|dead| (dead.offset, dead.letter.value))),
        [(0, None), (2, None)]
    );
    let error = cluster.redrive("jobs", |_| true, None).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::CorruptRecord { .. }), "{error}");
    assert_eq!(cluster.discard("jobs", |_| true).unwrap(), 1);
}

#[test]
fn new_jobs_run_although_the_commit_was_beyond_the_end_of_the_log() {
    for (offset, progress) in [(10, "10 10"), (0, "0 10 0w1")] {
        let server = thalweg::testing::server().unwrap();
        let (broker, group) = (server.broker(), "jobs.thalweg-workers");
        let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
        let (queue, partition) = (cluster.queue("jobs").unwrap(), thalweg::TopicPartition::new("jobs", 0));
        let metadata = |word| {
            let commit = broker
                .group(group)
                .unwrap()
                .offsets
                .into_iter()
                .find(|at| at.partition == partition)
                .unwrap()
                .committed;
            commit.unwrap().metadata().split(' ').nth(word).unwrap().to_owned()
        };
        queue.push("old").unwrap().wait().unwrap();
        take(&queue).accept().wait().and(queue.close(Duration::ZERO)).unwrap();

        // This is the state after a loss of the offsets 1 to 9, the first of which was reported as finished.
        let commit =
            thalweg::OffsetAndMetadata::new(offset).with_metadata(format!("thalweg1 {} {progress}", metadata(1)));
        let mut operator = cluster.consumer(thalweg::ConsumerConfig::new().group_id(group)).unwrap();
        operator.commit_sync_offsets(&[(partition.clone(), commit)]).unwrap();
        let key = format!("job {} 1", metadata(1));
        queue.producer().send(ProducerRecord::new("jobs.thalweg-state", "finished").key(&key)).unwrap().wait().unwrap();

        let queue = cluster.queue("jobs").unwrap();
        let _unfinished = (offset == 0).then(|| take(&queue));
        wait_until("the workers to go back", || {
            assert_drained(&queue);
            metadata(3) == "1"
        });
        queue.push("new").unwrap().wait().unwrap();
        assert_eq!(take(&queue).text(), "new");
    }
}

#[test]
fn queue_follows_added_partitions_and_a_deleted_dead_letter_topic() {
    let server = thalweg::testing::server().unwrap();
    let queue = Cluster::connect(server.bootstrap_servers()).unwrap().queue("jobs").unwrap();
    queue.push_all(["first", "second"]).unwrap().wait().unwrap();
    take(&queue).reject("no").wait().unwrap();
    assert_eq!(queue.len().unwrap(), 1);
    server.broker().create_partitions("jobs", 3).unwrap();
    server.broker().delete_topic("dlq.jobs").unwrap();
    take(&queue).reject("no").detach();
    assert_eq!(dead_letter(server.broker(), "jobs").value.unwrap(), b"second");
    wait_until("the commit", || queue.is_empty().unwrap());
    queue.producer().send(ProducerRecord::new("jobs", "third").partition(2)).unwrap().wait().unwrap();
    assert_eq!(queue.len().unwrap(), 1);
    assert_eq!(run_all(&queue), ["third 1"]);
}

#[test]
fn dead_letter_topic_is_created_again_for_the_first_letter() {
    let server = thalweg::testing::server().unwrap();
    let queue = Cluster::connect(server.bootstrap_servers()).unwrap().queue("jobs").unwrap();
    server.broker().delete_topic("dlq.jobs").unwrap();
    queue.push("dead").unwrap().wait().unwrap();
    take(&queue).reject("no").wait().unwrap();
}

#[test]
fn redrive_waits_only_once_for_a_missing_topic() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    queue.push_all(["dead"; 5]).unwrap().wait().unwrap();
    queue.work_until_empty(5, |_| thalweg::queue::End::Reject(String::new())).unwrap();
    server.broker().create_topic("target", 1, TopicConfig::new()).unwrap();
    let (began, deletion) = (Instant::now(), std::sync::Once::new());
    let delete_target = |_: &_| {
        deletion.call_once(|| server.broker().delete_topic("target").unwrap());
        true
    };
    cluster.redrive("jobs", delete_target, Some("target")).unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(50), "each letter has waited for 10 s");
    assert_eq!(cluster.dead_letters("jobs").unwrap().len(), 5);
}

#[test]
fn closing_the_cluster_before_its_queue_writes_the_last_checkpoint() {
    let server = thalweg::testing::server().unwrap();
    let [closed, other] = [(); 2].map(|()| Cluster::connect(server.bootstrap_servers()).unwrap());
    let queue = closed.queue("jobs").unwrap();
    queue.push_all(["done", "waiting"]).unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap();
    closed.close().unwrap();
    wait_until("the member to leave", || server.broker().delete_group("jobs.thalweg-workers").is_ok());
    assert_eq!(take(&other.queue("jobs").unwrap()).text(), "waiting");
}

#[test]
fn denied_lookup_of_a_queue_fails_a_migration_but_not_a_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let rules = ["read topic jobs", "describe-configs topic jobs", "delete topic jobs", "read topic dlq.jobs"];
    std::fs::write(dir.path().join("rules"), rules.map(|rule| format!("allow * {rule}\n")).concat()).unwrap();
    let config = ServerConfig::new().acl_file(dir.path().join("rules"));
    let server = thalweg::testing::server_with(BrokerConfig::new(), config).unwrap();
    for topic in ["jobs", "dlq.jobs"] {
        server.broker().create_topic(topic, 1, TopicConfig::new()).unwrap();
    }
    let broker = Broker::open(dir.path().join("data")).unwrap();
    let error = migrate(&broker, MirrorConfig::from_cluster(server.bootstrap_servers()), "jobs").unwrap_err();
    assert!(error.to_string().contains("DescribeConfigs on that group"), "{error}");
    Cluster::connect(server.bootstrap_servers()).unwrap().delete_topic("jobs").unwrap();
}
