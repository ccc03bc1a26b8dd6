//! Situations that only a cluster consumer meets: ACLs and network failures. The cluster is thalweg's own server.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use thalweg::kafka::Cluster;
use thalweg::server::{Server, ServerConfig};
use thalweg::{Broker, BrokerConfig, Consumer, ConsumerConfig, TopicConfig, TopicPartition};

use super::store::group;
use crate::kafka::relay::{DropDirection, Relay};

#[test]
fn list_topics_returns_default_config_when_describe_configs_is_denied() {
    let dir = tempfile::tempdir().unwrap();
    let rules = dir.path().join("rules");
    std::fs::write(&rules, "allow * all topic *\ndeny * describe-configs topic closed\n").unwrap();
    let server = thalweg::testing::server_with(BrokerConfig::new(), ServerConfig::new().acl_file(rules)).unwrap();
    let hour = Some(Duration::from_secs(3600));
    for topic in ["closed", "open"] {
        server.broker().create_topic(topic, 1, TopicConfig::new().retention(hour)).unwrap();
    }
    let cluster = Cluster::connect(server.bootstrap_servers()).unwrap();
    let topics = cluster.consumer(ConsumerConfig::new()).unwrap().list_topics().unwrap();
    let retention = |name| {
        let settings = topics.iter().find(|topic| topic.name() == name).unwrap().config().to_properties();
        settings.into_iter().find(|(key, _)| *key == "retention.ms").unwrap().1
    };
    assert!(retention("open") == "3600000" && retention("closed") != "3600000");
}

#[track_caller]
fn poll_until(consumer: &mut Consumer, condition: impl Fn(&Consumer) -> bool) {
    let until = Instant::now() + Duration::from_secs(60);
    while !condition(consumer) {
        assert!(Instant::now() < until, "timed out waiting for the condition");
        std::thread::sleep(Duration::from_millis(20));
        // Without a timeout, the poll that takes an assignment returns before it has looked up the positions.
        let _ = consumer.poll(Duration::ZERO); // may return a network error
    }
}

#[test]
fn poll_does_not_block_while_rebalance_waits_for_pending_commits() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open(dir.path()).unwrap();
    for topic in ["t", "other"] {
        broker.create_topic(topic, 1, TopicConfig::new()).unwrap();
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relayed = listener.local_addr().unwrap().to_string();
    let config = ServerConfig::new().listeners("127.0.0.1:0").advertised_listeners(&relayed);
    let server = Server::bind(&broker, config).unwrap();
    let relay = Relay::with_listener(listener, server.local_addr().port());
    let cluster = Cluster::connect(relayed).unwrap();
    let mut consumer = cluster.consumer(group("t").enable_auto_commit(false)).unwrap();
    let partition = TopicPartition::new("t", 0);
    consumer.subscribe(&["t"]).unwrap();
    poll_until(&mut consumer, |consumer| !consumer.assignment().is_empty());
    consumer.position(&partition).unwrap();

    relay.start_dropping(DropDirection::Requests);
    let [_stuck, queued] = [0, 0].map(|offset| consumer.commit_async_offsets(&[(partition.clone(), offset.into())]));
    consumer.subscribe(&["other"]).unwrap();
    poll_until(&mut consumer, |consumer| consumer.assignment().is_empty());
    assert!(queued.try_wait().is_none());
    // If a poll had blocked until the rebalance's wait timed out, this commit would fail.
    relay.restore();
    poll_until(&mut consumer, |_| queued.try_wait().is_some());
    queued.wait().unwrap();
    poll_until(&mut consumer, |consumer| consumer.assignment() == [TopicPartition::new("other", 0)]);
}
