//! Errors of cluster clients: which reach the caller, and which are retriable.

use std::time::{Duration, Instant};

use rdkafka::mocking::MockCluster;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use thalweg::kafka::{Cluster, ClusterConfig};
use thalweg::server::ServerConfig;
use thalweg::testing::{server, server_with};
use thalweg::{
    AutoOffsetReset, BrokerConfig, Consumer, ConsumerConfig, Error, ErrorKind, ProducerConfig, ProducerRecord,
    TopicConfig, TopicPartition,
};

/// Polls until a record arrives, and returns the errors before it.
fn errors_before_first_record(consumer: &mut Consumer) -> Vec<Error> {
    let (mut errors, until) = (Vec::new(), Instant::now() + Duration::from_secs(60));
    loop {
        assert!(Instant::now() < until, "no record arrived: {errors:?}");
        match consumer.poll(Duration::from_millis(100)) {
            Ok(records) if records.is_empty() => {}
            Ok(_) => return errors,
            Err(error) => errors.push(error),
        }
    }
}

#[test]
fn poll_returns_every_fetch_error_that_is_not_transient() {
    for (code, text) in [
        (RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNSUPPORTED_COMPRESSION_TYPE, Some("Unsupported compression type")),
        (RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN, Some("Unknown broker error")),
        (RDKafkaRespErr::RD_KAFKA_RESP_ERR_POLICY_VIOLATION, Some("Policy violation")),
        (RDKafkaRespErr::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT, None),
        (RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION, None),
    ] {
        // Each case has its own cluster, because the last fetch of an earlier consumer could get the error.
        let mock = MockCluster::new(1).unwrap();
        mock.create_topic("t", 1, 1).unwrap();
        let cluster = Cluster::connect(ClusterConfig::new(mock.bootstrap_servers())).unwrap();
        cluster.producer(ProducerConfig::new()).unwrap().send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
        mock.request_errors(RDKafkaApiKey::Fetch, &[code]);
        let mut consumer =
            cluster.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
        consumer.assign(&[TopicPartition::new("t", 0)]).unwrap();
        match (errors_before_first_record(&mut consumer).as_slice(), text) {
            ([], None) => {}
            ([error], Some(text)) => assert!(error.to_string().contains(text) && !error.is_retriable(), "{error}"),
            (errors, _) => panic!("{code:?} gave {errors:?}"),
        }
    }
}

#[test]
fn errors_of_a_fenced_producer_are_not_retriable() {
    let server = server().unwrap();
    server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let [old, new] = [(); 2].map(|()| cluster.producer(ProducerConfig::new().transactional_id("app")).unwrap());
    let send = || old.send(ProducerRecord::new("t", "a")).and_then(|ack| ack.wait());
    old.init_transactions().unwrap();
    old.begin_transaction().unwrap();
    send().unwrap();
    new.init_transactions().unwrap();
    let errors = [send().unwrap_err(), send().unwrap_err(), old.abort_transaction().unwrap_err(), send().unwrap_err()];
    assert!(!errors.iter().any(Error::is_retriable), "{errors:?}");
    assert!(matches!(errors[3].kind(), ErrorKind::ProducerFenced { transactional_id } if transactional_id == "app"));
}

#[test]
fn forbidden_topic_fails_with_an_error_that_is_not_retriable() {
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("rules");
    std::fs::write(&rules, "allow * describe topic visible\nallow * write topic open\n").unwrap();
    let server = server_with(BrokerConfig::new(), ServerConfig::new().acl_file(rules)).unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let assert_forbidden = |error: Error| {
        assert!(!error.is_retriable() && error.to_string().contains("authorization failed"), "{error}");
    };
    for topic in ["hidden", "visible"] {
        server.broker().create_topic(topic, 1, TopicConfig::new()).unwrap();
        let producer = cluster.producer(ProducerConfig::new()).unwrap();
        assert_forbidden(producer.send(ProducerRecord::new(topic, "a")).and_then(|ack| ack.wait()).unwrap_err());
    }
    assert_forbidden(cluster.topic("hidden").unwrap_err());
    let mut consumer = cluster.consumer(ConsumerConfig::new()).unwrap();
    assert_forbidden(consumer.assign(&[TopicPartition::new("hidden", 0)]).unwrap_err());
}

#[test]
fn rejected_commit_is_not_retriable() {
    let mock = MockCluster::new(1).unwrap();
    mock.create_topic("t", 1, 1).unwrap();
    let cluster = Cluster::connect(mock.bootstrap_servers()).unwrap();
    let mut consumer = cluster.consumer(ConsumerConfig::new().group_id("g")).unwrap();
    mock.request_errors(RDKafkaApiKey::OffsetCommit, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_COMMIT_OFFSET_SIZE]);
    let error = consumer.commit_sync_offsets(&[(TopicPartition::new("t", 0), 0.into())]).unwrap_err();
    assert!(!error.is_retriable(), "{error}");
}

#[test]
fn consumer_needs_permission_only_on_a_group_that_it_names() {
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("rules");
    std::fs::write(&rules, "allow * read topic t\n").unwrap();
    let server = server_with(BrokerConfig::new(), ServerConfig::new().acl_file(rules)).unwrap();
    server.broker().create_topic("t", 1, TopicConfig::new()).unwrap();
    let producer = server.broker().producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("t", "a")).unwrap().wait().unwrap();
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();

    let mut member = cluster.consumer(ConsumerConfig::new().group_id("g")).unwrap();
    member.subscribe(&["t"]).unwrap();
    let error = member.poll(Duration::from_secs(60)).unwrap_err();
    assert!(!error.is_retriable() && error.to_string().contains("FindCoordinator"), "{error}");

    let mut consumer = cluster.consumer(ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest)).unwrap();
    let partition = TopicPartition::new("t", 0);
    consumer.assign(std::slice::from_ref(&partition)).unwrap();
    let errors = errors_before_first_record(&mut consumer);
    assert!(errors.is_empty(), "{errors:?}");
    assert!(consumer.poll(Duration::from_secs(2)).unwrap().is_empty());
    consumer.offsets_for_times(&[(partition, 0)]).unwrap();
}
