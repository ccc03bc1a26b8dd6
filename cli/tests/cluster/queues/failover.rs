//! Each of three Kafka brokers fails in turn, while a queue with retries and delays, and a mirror, are running. The cluster has
//! Kafka's default of one replica, and only the application's two topics are created with three. Each test takes about two minutes:
//!
//! ```text
//! cargo test -p thalweg-cli --test cluster queues::failover -- --ignored --nocapture --test-threads 1
//! ```

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::kafka::{Cluster, ClusterConfig, Mirror, MirrorConfig};
use thalweg::queue::{Delivery, End, Queue, QueueConfig};
use thalweg::{Broker, ProducerConfig, ProducerRecord, TopicConfig};

use super::outages::{is_any_logged, is_logged};
use super::wait_until;
use crate::kafka::Kafka;

const PARTITIONS: i32 = 3;
const REPLICATED: &[(&str, &str)] = &[("retention.ms", "-1"), ("min.insync.replicas", "2")];

/// The work that an application keeps doing. Job and record `n` have the number as their value.
struct Load {
    queue: Queue,
    mirror: Mirror,
    /// The number of jobs that were pushed, which is also that of the local records.
    sent: Mutex<usize>,
    done: Mutex<BTreeSet<usize>>,
    is_stopped: AtomicBool,
}

impl Load {
    /// Sends 50 jobs and records a second. A third of the jobs is delayed, and a third fails once.
    fn send(&self, broker: &Broker) {
        let (producer, mut pushes) = (broker.producer(ProducerConfig::new()).unwrap(), Vec::new());
        while !self.is_stopped.load(Ordering::Relaxed) {
            let (number, text) = (pushes.len(), pushes.len().to_string());
            let job = self.queue.job(&text);
            pushes.push(if number % 3 == 1 { job.delay(Duration::from_secs(1)) } else { job }.push());
            let record = ProducerRecord::new("events", &text).partition(number as i32 % PARTITIONS);
            producer.send(record).unwrap().wait().unwrap();
            *self.sent.lock().unwrap() = pushes.len();
            thread::sleep(Duration::from_millis(20));
        }
        pushes.into_iter().for_each(|push| _ = push.wait().unwrap());
    }

    fn handle(&self, job: &Delivery) -> End {
        let number: usize = job.text().parse().unwrap();
        if number % 3 == 2 && job.delivery_count() == 1 {
            return End::Fail("the first attempt fails".to_owned());
        }
        self.done.lock().unwrap().insert(number);
        End::Accept
    }

    /// Waits until the workers and the mirror have finished all that has been sent by now, and returns when each had.
    fn catch_up(&self) -> [Instant; 2] {
        let count = *self.sent.lock().unwrap();
        let (mut of_queue, mut of_mirror) = (None, None);
        wait_until("the workers and the mirror", || {
            if self.done.lock().unwrap().range(..count).count() == count {
                of_queue.get_or_insert_with(Instant::now);
            }
            if count as u64 <= self.mirror.stats().records_mirrored() {
                of_mirror.get_or_insert_with(Instant::now);
            }
            of_queue.and(of_mirror).is_some()
        });
        [of_queue.unwrap(), of_mirror.unwrap()]
    }
}

/// Ends the threads of a load, also if the test fails.
struct StopOnDrop<'a>(&'a Load);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
        self.0.mirror.stop();
        let _ = self.0.queue.close(Duration::from_secs(5));
    }
}

fn wait_for_all_replicas(kafka: &Kafka) {
    wait_until("three in-sync replicas of every topic", || {
        kafka.in_sync_replicas().iter().all(|(_, count)| *count == 3)
    });
}

#[test]
#[ignore = "takes two minutes"]
fn queue_and_mirror_outlive_each_broker_that_is_killed() {
    check_failover(Duration::from_secs(30), &[], Kafka::kill, |broker| assert!(broker.start_process()));
}

/// A stopped process stands for a machine without power, which closes no connection. Each client must first notice that by a timeout.
#[test]
#[ignore = "takes two minutes"]
fn queue_and_mirror_outlive_each_broker_that_falls_silent() {
    check_failover(
        Duration::from_secs(60),
        &[("socket.timeout.ms", "5000")],
        |broker| broker.signal("STOP"),
        |broker| broker.signal("CONT"),
    );
}

fn check_failover(resume_time_max: Duration, properties: &[(&str, &str)], fail: fn(&Kafka), revive: fn(&Kafka)) {
    let Some(brokers) = Kafka::start_cluster_with(3, &[]) else { return };
    let address = Vec::from_iter(brokers.iter().map(Kafka::address)).join(",");
    ["jobs", "events"].into_iter().for_each(|topic| brokers[0].create_replicated(topic, PARTITIONS, 3, REPLICATED));
    wait_for_all_replicas(&brokers[0]);
    is_logged("", ""); // starts the log

    let config =
        properties.iter().fold(ClusterConfig::new(&address), |config, (key, value)| config.property(*key, *value));
    let mirror_config =
        properties.iter().fold(MirrorConfig::new(&address), |config, (key, value)| config.property(*key, *value));
    let (cluster, dir) = (Cluster::connect(config).unwrap(), tempfile::tempdir().unwrap());
    let local = Broker::open(dir.path()).unwrap();
    local.create_topic("events", PARTITIONS, TopicConfig::new()).unwrap();
    let load = Load {
        queue: cluster.queue_with("jobs", QueueConfig::new().max_attempts(20)).unwrap(),
        mirror: local.mirror(mirror_config).unwrap(),
        sent: Mutex::default(),
        done: Mutex::default(),
        is_stopped: AtomicBool::new(false),
    };
    let delays = thread::scope(|scope| {
        let _stop = StopOnDrop(&load);
        let sender = scope.spawn(|| load.send(&local));
        scope.spawn(|| load.queue.work(4, |job| load.handle(job)).unwrap());
        scope.spawn(|| load.mirror.run().unwrap());
        let delays = Vec::from_iter(brokers.iter().map(|broker| {
            wait_until("some jobs", || 100 < *load.sent.lock().unwrap());
            load.catch_up();
            wait_for_all_replicas(broker);
            let killed = Instant::now();
            fail(broker);
            thread::sleep(Duration::from_secs(2)); // so that each kind of job, and each partition, gets new work
            let [of_queue, of_mirror] = load.catch_up().map(|time| time - killed);
            load.queue.len().unwrap();
            assert!(cluster.dead_letters("jobs").unwrap().is_empty());
            let of_calls = killed.elapsed();
            println!(
                "after a failure, the queue took {of_queue:.1?}, the mirror {of_mirror:.1?}, and the calls {of_calls:.1?}"
            );
            revive(broker);
            of_calls
        }));
        load.is_stopped.store(true, Ordering::Relaxed);
        sender.join().unwrap();
        let count = *load.sent.lock().unwrap();
        wait_until("the last jobs", || load.done.lock().unwrap().len() == count);
        // The mirror's counter omits a transaction whose commit got no response, and no later record makes up for that now.
        let on_cluster = |partition| brokers[0].records("events", partition).len();
        wait_until("the last records", || count <= (0..PARTITIONS).map(on_cluster).sum());
        delays
    });
    assert!(delays.iter().all(|delay| *delay < resume_time_max), "{delays:?}");
    let count = *load.sent.lock().unwrap();
    for partition in 0..PARTITIONS {
        let values = brokers[0].records("events", partition).into_iter().map(|record| record.value.unwrap());
        let expected =
            (partition as usize..count).step_by(PARTITIONS as usize).map(|number| number.to_string().into_bytes());
        assert!(values.eq(expected), "partition {partition} must have each record once, in order");
    }
    assert!(!is_any_logged("but it serves topic jobs") && !is_any_logged("but it serves topic events"));

    brokers[0].create_replicated("older", 1, 3, REPLICATED);
    brokers[0].create("dlq.older", 1, &[("retention.ms", "-1")]);
    wait_until("the topics", || ["older", "dlq.older"].iter().all(|topic| cluster.topic(topic).is_ok()));
    cluster.queue("older").unwrap();
    assert!(is_any_logged("topic dlq.older has a replication factor of 1"));
    brokers.iter().for_each(Kafka::kill); // the last broker cannot stop cleanly without a quorum
}
