//! Producers on a cluster whose topics change their partition count.

use std::collections::BTreeSet;

use thalweg::kafka::Cluster;
use thalweg::{ProducerConfig, ProducerRecord, TopicConfig};

#[test]
fn producer_sends_to_partitions_added_after_its_first_record() {
    let server = thalweg::testing::server().unwrap();
    server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = Cluster::connect(server.bootstrap_servers()).unwrap().producer(ProducerConfig::new()).unwrap();
    let send = |record: ProducerRecord<'_>| producer.send(record).unwrap().wait().unwrap().partition.partition();
    let keys: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    send(ProducerRecord::new("t", "first"));
    // librdkafka scans its topics once a second, and a scan during its startup would refresh the metadata by chance.
    std::thread::sleep(std::time::Duration::from_secs(3));
    server.broker().create_partitions("t", 4).unwrap();
    assert_eq!(send(ProducerRecord::new("t", "named").partition(3)), 3);
    let used: BTreeSet<_> = keys.iter().map(|key| send(ProducerRecord::new("t", "keyed").key(key))).collect();
    assert_eq!(used, BTreeSet::from([0, 1, 2, 3]));
}

#[test]
fn producer_recovers_after_its_topic_is_recreated_with_fewer_partitions() {
    let server = thalweg::testing::server().unwrap();
    server.broker().create_topic("t", 4, TopicConfig::new()).unwrap();
    let config = ProducerConfig::new().enable_idempotence(false);
    let producer = Cluster::connect(server.bootstrap_servers()).unwrap().producer(config).unwrap();
    let send = |key: &str| producer.send(ProducerRecord::new("t", "a").key(key)).unwrap().wait();
    let keys = (0..40).map(|number| number.to_string());
    let key = keys.into_iter().find(|key| send(key).unwrap().partition.partition() == 3).unwrap();
    server.broker().delete_topic("t").unwrap();
    server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let sent = send(&key).or_else(|_| send(&key)).unwrap();
    assert_eq!(sent.partition.partition(), 0);
}

#[test]
fn create_topic_if_missing_keeps_the_partitions_of_an_existing_topic() {
    let server = thalweg::testing::server().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let create = |count| cluster.create_topic_if_missing("t", count, TopicConfig::new()).unwrap().partitions();
    assert_eq!([2, 5].map(create), [2, 2]);
}
