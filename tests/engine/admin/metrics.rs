//! The metrics that a broker publishes in its directory.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use thalweg::admin::verify;
use thalweg::{Broker, BrokerConfig};

use crate::support::{TestDir, consumer, eventually, no_fsync, producer, send_each, tp};

fn config() -> BrokerConfig {
    BrokerConfig::new().metrics_file(true).metrics_interval(Duration::from_millis(100))
}

fn file(store: &TestDir) -> PathBuf {
    store.dir.path().join("thalweg.prom")
}

/// Returns the value of the metric `name`, which includes its labels.
fn metric_value(store: &TestDir, name: &str) -> Option<f64> {
    let text = fs::read_to_string(file(store)).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn wait_for_metric(store: &TestDir, name: &str, expected: f64) {
    eventually(name, || metric_value(store, name) == Some(expected));
}

#[test]
fn metrics_file_tracks_topics_groups_and_queues() {
    let store = TestDir::new();
    let broker = Broker::open_with(store.dir.path(), config()).unwrap();
    broker.create_topic("t", 2, no_fsync()).unwrap();
    send_each(&broker, ["a", "b", "c"]);
    let offsets = [(tp(0), 1.into()), (tp(1), 0.into())];
    consumer(&broker, "g\"1").commit_sync_offsets(&offsets).unwrap();
    let queue = broker.queue("mails").unwrap();
    queue.push("to: ann").unwrap().wait().unwrap();
    let job = queue.take(Duration::from_secs(10)).unwrap().unwrap();
    wait_for_metric(&store, "kafka_server_brokertopicmetrics_messagesin_total{topic=\"t\"}", 3.0);
    wait_for_metric(&store, "kafka_consumergroup_lag{consumergroup=\"g\\\"1\",topic=\"t\"}", 2.0);
    wait_for_metric(&store, "thalweg_queue_in_hand{group=\"mails\",topic=\"mails\"}", 1.0);
    job.accept().wait().unwrap();
    wait_for_metric(&store, "thalweg_queue_backlog{group=\"mails\",topic=\"mails\"}", 0.0);
    wait_for_metric(&store, "thalweg_queue_accepted_total{group=\"mails\",topic=\"mails\"}", 1.0);
    assert!(metric_value(&store, "kafka_log_logflushstats_logflushrateandtimems_count").unwrap() > 0.0);
    assert!(metric_value(&store, "kafka_log_logflushstats_logflushrateandtimems{quantile=\"0.99\"}").unwrap() > 0.0);
    let syncs = broker.stats().syncs;
    assert!(Duration::ZERO < syncs.median && syncs.median <= syncs.p99 && syncs.p99 <= syncs.max, "{syncs:?}");
    drop(queue);
    broker.close().unwrap();
    assert!(!file(&store).exists(), "close should remove the metrics file");
}

#[test]
fn appended_bytes_metric_starts_at_zero_after_restart() {
    let store = TestDir::new();
    let broker = store.open_with_topic(1, no_fsync());
    assert_eq!(broker.stats().appended_bytes, 0);
    let before = broker.stats().bytes;
    producer(&broker).send(thalweg::ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
    let stats = broker.stats();
    assert!(0 < stats.appended_bytes && stats.appended_bytes == stats.bytes - before, "{stats:?}");
    broker.close().unwrap();
    assert_eq!(store.open().stats().appended_bytes, 0);
}

#[test]
fn metrics_file_of_earlier_run_is_removed_when_metrics_file_is_disabled() {
    let store = TestDir::new();
    store.open().close().unwrap();
    fs::write(file(&store), "old 1\n").unwrap();
    assert!(verify(store.dir.path()).unwrap().findings.is_empty(), "verify should recognize the metrics file");
    store.open().close().unwrap();
    assert!(!file(&store).exists());
}
