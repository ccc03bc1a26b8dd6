//! Apache Kafka must refuse a directory whose journal has not been replayed, because it would miss records.

use std::fs;

use thalweg::simulation::{Background, SimulatedDisk};
use thalweg::{Broker, BrokerConfig, ProducerConfig, ProducerRecord, TopicConfig};

use super::{KafkaBroker, run, script};

#[test]
fn kafka_refuses_directory_with_journal() {
    let kafka = KafkaBroker::new();
    let (data, port) = (kafka.path("data"), kafka.port.to_string());
    let Some(()) = run("broker.sh", &["start", &data, &port]) else { return };
    run("broker.sh", &["stop", &data]);

    let (disk, logs) = (SimulatedDisk::new(), kafka.dir.path().join("data/logs"));
    let broker = disk.open_broker(&logs, BrokerConfig::new()).unwrap();
    broker.create_topic("t", 1, TopicConfig::new()).unwrap();
    Background::of(&broker).start_journal();
    broker.producer(ProducerConfig::new()).unwrap().send(ProducerRecord::new("t", "v")).unwrap().wait().unwrap();
    disk.kill_broker(broker);

    assert!(!script("broker.sh", &["start", &data, &port]).unwrap().status.success());
    let output = fs::read_to_string(kafka.path("data/broker.out")).unwrap();
    assert!(output.contains("'thalweg.journal' is not in the form of topic-partition"), "{output}");

    Broker::open(&logs).unwrap().close().unwrap();
    run("broker.sh", &["start", &data, &port]);
}
