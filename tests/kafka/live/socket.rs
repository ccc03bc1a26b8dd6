//! Apache Kafka on a directory that other processes have written through the local socket.

use std::os::unix::net::UnixListener;

use thalweg::Broker;

use super::{KafkaBroker, run};
use crate::compare::compare;

/// The jobs go to the partitions in turn, so the sequence numbers in each have gaps.
#[test]
fn kafka_reads_jobs_from_other_processes_and_ignores_a_stale_socket() {
    let kafka = KafkaBroker::new();
    let (data, port, logs) = (kafka.path("data"), kafka.port.to_string(), kafka.dir.path().join("data/logs"));
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    broker.create_topic("jobs", 3, thalweg::TopicConfig::new()).unwrap();
    let queue = Broker::connect(dir.path()).unwrap().queue("jobs").unwrap();
    for number in 0..30 {
        queue.job(number.to_string()).push().wait().unwrap();
    }
    broker.close().unwrap();
    let Some(()) = run("adopt.sh", &[dir.path().to_str().unwrap(), &data, &port]) else { return };
    run("broker.sh", &["stop", &data]);

    // Without the mark of a clean shutdown and the snapshots, Kafka rebuilds the producer state from the batches.
    std::fs::remove_file(logs.join(".kafka_cleanshutdown")).unwrap();
    for partition in 0..3 {
        let files =
            std::fs::read_dir(logs.join(format!("jobs-{partition}"))).unwrap().map(|entry| entry.unwrap().path());
        files
            .filter(|file| file.extension().is_some_and(|kind| kind == "snapshot"))
            .try_for_each(std::fs::remove_file)
            .unwrap();
    }
    drop(UnixListener::bind(logs.join("thalweg.sock")).unwrap());
    run("broker.sh", &["start", &data, &port]).and_then(|()| kafka.list()).unwrap();
    assert_eq!(compare(&Broker::open(dir.path()).unwrap(), kafka.dir.path(), 1 << 20), 2 * 30);
}
