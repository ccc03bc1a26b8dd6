//! Queues on a cluster that is silent, restarts or deletes records. The cluster is thalweg's own server.

use std::io::Write;
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use thalweg::kafka::Cluster;
use thalweg::queue::{End, JobId, JobStatus, QueueConfig, ShareConsumerConfig};
use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, ErrorKind, ProducerRecord, TopicConfig, TopicPartition};

use super::attempts::end_of;
use super::{TIMEOUT, config, take, wait_until};
use crate::kafka::relay::{DropDirection, Relay};

const SECOND: Duration = Duration::from_secs(1);

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Returns whether a warning about `queue` has had this text, since the first call.
pub(super) fn is_logged(queue: &str, text: &str) -> bool {
    static SUBSCRIBER: LazyLock<()> = LazyLock::new(|| {
        let level = tracing_subscriber::filter::LevelFilter::WARN;
        tracing_subscriber::fmt().with_ansi(false).with_max_level(level).with_writer(|| LogWriter).init();
    });
    LazyLock::force(&SUBSCRIBER);
    let field = format!("queue={queue:?}");
    String::from_utf8_lossy(&LOG.lock().unwrap()).lines().any(|line| line.contains(&field) && line.contains(text))
}

/// Returns whether any warning has had this text, since the first call of [`is_logged`].
pub(super) fn is_any_logged(text: &str) -> bool {
    String::from_utf8_lossy(&LOG.lock().unwrap()).contains(text)
}

/// A server whose clients connect through a relay.
struct RelayedServer {
    relay: Relay,
    _server: Server,
    broker: Broker,
    _dir: tempfile::TempDir,
}

impl RelayedServer {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relayed = listener.local_addr().unwrap().to_string();
        let config = ServerConfig::new().listeners("127.0.0.1:0").advertised_listeners(relayed);
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let server = Server::bind(&broker, config).unwrap();
        let relay = Relay::with_listener(listener, server.local_addr().port());
        RelayedServer { relay, _server: server, broker, _dir: dir }
    }

    fn connect(&self) -> Cluster {
        Cluster::connect(format!("127.0.0.1:{}", self.relay.port())).unwrap()
    }
}

#[test]
fn close_async_ends_while_the_cluster_is_silent() {
    let server = RelayedServer::start();
    let queue = server.connect().queue("silent").unwrap();
    queue.push("job").unwrap().wait().unwrap();
    let job = take(&queue);
    server.relay.start_dropping(DropDirection::Both);
    let ack = job.accept();
    let error = pollster::block_on(queue.close_async(Duration::ZERO)).unwrap_err();
    assert!(error.is_retriable(), "{error}");
    assert!(ack.wait_timeout(TIMEOUT).is_err_and(|error| !error.to_string().contains("within 90")));
}

#[test]
fn outage_is_logged_when_it_begins_and_ends_and_loses_no_outcome() {
    const QUEUE: &str = "logged";
    assert!(!is_logged(QUEUE, ""));
    let server = RelayedServer::start();
    let queue = server.connect().queue_with(QUEUE, config().max_attempts(1)).unwrap();
    let id = queue.job("first").push().wait().unwrap().id;
    let (job, end) = (take(&queue), queue.finished(id));
    server.relay.start_dropping(DropDirection::Responses);
    job.accept().detach();
    wait_until("the beginning", || is_logged(QUEUE, "the workers cannot continue"));
    assert!(!is_logged(QUEUE, "the workers can continue"));
    server.relay.restore();
    wait_until("the end", || is_logged(QUEUE, "the workers can continue"));
    assert_eq!(end.wait_timeout(TIMEOUT).unwrap(), JobStatus::Done { result: None });
}

#[test]
fn pushes_wait_for_room_and_keep_their_order() {
    let server = RelayedServer::start();
    let queue = server.connect().queue("burst").unwrap();
    queue.push("first").unwrap().wait().unwrap();
    // Without responses, the producer's buffer of 32 MiB must overflow.
    server.relay.start_dropping(DropDirection::Responses);
    let pushes = Vec::from_iter((0..80).map(|number| queue.job(vec![number; 500_000]).push()));
    assert!(pushes.iter().all(|push| push.try_wait().is_none()));
    server.relay.restore();
    assert_eq!(queue.push("last").unwrap().wait().unwrap().offset, 81);
    let offsets =
        pushes.into_iter().map(|push| push.wait().unwrap().id.to_string().rsplit('-').next().unwrap().to_owned());
    assert_eq!(Vec::from_iter(offsets.map(|offset| i64::from_str_radix(&offset, 36).unwrap())), Vec::from_iter(1..=80));
    assert_eq!(server.broker.partition(&TopicPartition::new("burst", 0)).unwrap().log_end().unwrap(), 82);
}

#[test]
fn running_jobs_do_not_start_again_after_a_restart_of_the_cluster() {
    const HANDLES: usize = 3;
    let dir = tempfile::tempdir().unwrap();
    let (broker, address) =
        (Broker::open(dir.path()).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap());
    let start = || Server::bind(&broker, ServerConfig::new().listeners(address.to_string())).unwrap();
    let server = start();
    broker.create_topic("exports", HANDLES as i32, TopicConfig::new().retention(None)).unwrap();
    let open =
        || Cluster::connect(address.to_string()).unwrap().queue_with("exports", config().max_attempts(1)).unwrap();
    let (queues, starts, is_over) = ([(); HANDLES].map(|()| open()), AtomicUsize::new(0), std::sync::RwLock::new(()));
    let partitions = (0..HANDLES as i32).map(|number| ProducerRecord::new("exports", "long").partition(number));
    let sent = queues[0].producer().send_all(partitions).unwrap().wait().unwrap();
    std::thread::scope(|scope| {
        let running = is_over.write().unwrap();
        for queue in &queues {
            scope.spawn(|| {
                queue.work(HANDLES + 1, |_| {
                    starts.fetch_add(1, Ordering::SeqCst);
                    drop(is_over.read());
                })
            });
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until("the jobs", || starts.load(Ordering::SeqCst) == HANDLES);
            wait_until("the group", || {
                let members = broker.group("exports.thalweg-workers").unwrap().members;
                members.len() == HANDLES
            });
            server.close();
            std::thread::sleep(10 * SECOND); // longer than a session
            let _server = start();
            std::thread::sleep(20 * SECOND); // longer than the wait for reports
            drop(running);
            assert!(sent.iter().all(|sent| end_of(&queues[0], queues[0].job_id(sent).unwrap()) == "done"));
            queues.iter().for_each(|queue| _ = queue.close(SECOND));
        }));
        queues.iter().for_each(|queue| _ = queue.close(Duration::ZERO));
        result.unwrap();
    });
    assert_eq!(starts.into_inner(), HANDLES);
}

#[test]
fn delay_beyond_the_retention_is_refused_and_a_waiting_retry_is_renewed() {
    let server = thalweg::testing::server().unwrap();
    let (broker, retry) = (server.broker(), "jobs.thalweg-retry");
    broker.create_topic(retry, 10, TopicConfig::new().retention(Some(4 * SECOND))).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    let refused =
        [queue.job("x").delay(5 * SECOND).push().wait().unwrap_err(), queue.push_after(5 * SECOND, "x").unwrap_err()];
    for error in refused {
        assert!(
            matches!(error.kind(), ErrorKind::IllegalArgument { .. }) && error.to_string().contains("retention.ms"),
            "{error}"
        );
    }

    let id = queue.job("postponed").push().wait().unwrap().id;
    take(&queue).postpone(3600 * SECOND).wait().unwrap();
    let partition = broker.partition(&TopicPartition::new(retry, 6)).unwrap();
    wait_until("two renewals", || {
        assert!(queue.take(SECOND / 10).unwrap().is_none());
        3 <= partition.log_end().unwrap()
    });
    queue.close(SECOND).unwrap();
    partition.delete_records(partition.log_end().unwrap() - 1).unwrap();
    assert_eq!((queue.len().unwrap(), queue.status(id).unwrap().name()), (1, "retrying"));
}

/// Runs a job that ends with `end` on a new handle, and returns its id.
fn run_job(cluster: &Cluster, config: QueueConfig, end: End) -> JobId {
    let queue = cluster.queue_with("jobs", config).unwrap();
    queue.push("first").unwrap().wait().unwrap();
    take(&queue).accept().wait().unwrap(); // the workers have looked at their dead-letter topic by now
    let id = queue.job("job").push().wait().unwrap().id;
    take(&queue).end(end).wait().and(queue.close(SECOND)).unwrap();
    id
}

#[test]
fn job_whose_dead_letter_is_missing_is_not_done() {
    let server = thalweg::testing::server().unwrap();
    let (broker, cluster) = (server.broker(), Cluster::connect(server.bootstrap_servers()).unwrap());
    let status = |id| cluster.queue("jobs").unwrap().status(id).map(|status| status.name());
    let with_topic = |name| config().group(ShareConsumerConfig::new().errors_deadletterqueue_topic_name(name));
    let losses: [&dyn Fn(); 3] = [
        &|| _ = broker.partition(&TopicPartition::new("dlq.jobs", 0)).unwrap().delete_records(1).unwrap(),
        &|| broker.delete_topic("dlq.jobs").unwrap(),
        &|| _ = run_job(&cluster, with_topic("graveyard"), End::Accept),
    ];
    for (lose_letter, topic) in losses.into_iter().zip(["dlq.jobs", "dlq.jobs", "graveyard"]) {
        let dead = run_job(&cluster, config(), End::Reject(String::new()));
        assert_eq!(status(dead).unwrap(), "dead");
        lose_letter();
        assert_eq!(status(dead).unwrap(), "unknown");
        let later = run_job(&cluster, with_topic(topic), End::Accept);
        assert_eq!([dead, later].map(|id| status(id).unwrap()), ["unknown", "done"]);
    }
    let error = status(run_job(&cluster, with_topic(""), End::Reject(String::new()))).unwrap_err();
    assert!(error.to_string().contains("dead letters are turned off"), "{error}");
}

#[test]
fn job_that_was_deleted_before_it_ran_is_not_done() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let retried = run_job(&cluster, config(), End::Postpone(3600 * SECOND));
    let queue = cluster.queue("jobs").unwrap();
    let [delayed, plain] =
        [queue.job("x").delay(3600 * SECOND), queue.job("x")].map(|job| job.push().wait().unwrap().id);
    let ends = [delayed, plain].map(|id| queue.finished(id));
    assert_eq!(
        [retried, delayed, plain].map(|id| queue.status(id).unwrap().name()),
        ["retrying", "scheduled", "waiting"]
    );
    let delete = |topic, number, end| {
        server.broker().partition(&TopicPartition::new(topic, number)).unwrap().delete_records(end).unwrap()
    };
    delete("jobs.thalweg-retry", 6, 2);
    assert_eq!(
        (queue.status(retried).unwrap(), ends[0].wait_timeout(TIMEOUT).unwrap()),
        (JobStatus::Unknown, JobStatus::Unknown)
    );
    delete("jobs", 0, 3);
    assert_eq!(ends[1].wait_timeout(TIMEOUT).unwrap(), JobStatus::Unknown);
}

#[test]
fn job_whose_retry_topic_was_deleted_is_not_done() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let lost = run_job(&cluster, config(), End::Postpone(3600 * SECOND));
    server.broker().delete_topic("jobs.thalweg-retry").unwrap();
    let queue = cluster.queue("jobs").unwrap();
    assert_eq!(queue.status(lost).unwrap(), JobStatus::Unknown);
    let later = run_job(&cluster, config(), End::Accept);
    assert_eq!([lost, later].map(|id| queue.status(id).unwrap().name()), ["unknown", "done"]);
}

#[test]
fn close_waits_for_detached_pushes() {
    let server = thalweg::testing::server().unwrap();
    server.broker().create_topic("jobs.thalweg-retry", 10, TopicConfig::new().max_message_bytes(2000)).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    (0..200).for_each(|_| queue.job(vec![0; 400_000]).push().detach());
    (0..200).for_each(|_| queue.job("in small batches").delay(3600 * SECOND).push().detach());
    queue.close(SECOND).and(cluster.close()).unwrap();
    let end =
        |topic, number| server.broker().partition(&TopicPartition::new(topic, number)).unwrap().log_end().unwrap();
    assert_eq!([end("jobs", 0), end("jobs.thalweg-retry", 6)], [200; 2]);
}

#[test]
fn workers_remember_that_the_retry_topic_has_lost_jobs() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let lost = run_job(&cluster, config(), End::Postpone(3600 * SECOND));
    server.broker().partition(&TopicPartition::new("jobs.thalweg-retry", 6)).unwrap().delete_records(1).unwrap();
    let queue = cluster.queue("jobs").unwrap();
    wait_until("a later job to be done", || {
        let id = queue.job("later").push().wait().unwrap().id;
        take(&queue).accept().wait().unwrap();
        end_of(&queue, id) == "done"
    });
    assert_eq!(queue.status(lost).unwrap(), JobStatus::Unknown);
}

#[test]
fn wait_for_a_job_ends_when_its_queue_is_deleted_or_its_cluster_is_closed() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let [deleted, closed] = ["deleted", "closed"].map(|name| {
        let queue = cluster.queue(name).unwrap();
        queue.finished(queue.job("x").push().wait().unwrap())
    });
    server.broker().delete_topic("deleted").unwrap();
    let error = deleted.wait_timeout(TIMEOUT).unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }), "{error}");
    cluster.close().unwrap();
    assert_eq!(*closed.wait_timeout(TIMEOUT).unwrap_err().kind(), ErrorKind::Closed);
}

#[test]
fn retry_topic_grows_with_the_queue_unless_an_earlier_release_has_created_it() {
    assert!(!is_logged("older", ""));
    let server = thalweg::testing::server().unwrap();
    let (broker, cluster) = (server.broker(), Cluster::connect(server.bootstrap_servers()).unwrap());
    broker.create_topic("older.thalweg-retry", 10, TopicConfig::new().retention(None)).unwrap();
    for (name, expected) in [("newer", 30), ("older", 10)] {
        let queue = cluster.queue(name).unwrap();
        broker.create_partitions(name, 3).unwrap();
        queue.job("delayed").delay(SECOND).push().wait().unwrap();
        take(&queue).accept().wait().unwrap();
        assert_eq!(broker.topic(&format!("{name}.thalweg-retry")).unwrap().partitions(), expected);
        assert_eq!(is_logged(name, "raise topic"), name == "older");
    }
}
