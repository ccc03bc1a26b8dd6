//! What a program may count on, whether its producers and consumers come from a broker in its own process or from a Kafka cluster:
//! each test of `promises` runs on both. Needs what `tests/kafka/README.md` says for the second.

#![expect(clippy::print_stdout, reason = "a test says when it is skipped, and where it is")]

mod checks;
mod on_server;
mod store;

use std::panic::{AssertUnwindSafe, catch_unwind};

use checks::PROMISES;
use store::Store;
use thalweg::Broker;
use thalweg::kafka::Cluster;

use crate::kafka::Kafka;

#[test]
fn a_broker_in_this_process_keeps_them() {
    let dir = tempfile::tempdir().unwrap();
    keep_all(&Store(Box::new(Broker::open(dir.path()).unwrap())));
}

#[test]
fn a_cluster_keeps_them() {
    let Some(kafka) = Kafka::start() else { return };
    keep_all(&Store(Box::new(Cluster::connect(kafka.address()).unwrap())));
}

#[test]
fn our_own_server_keeps_them() {
    let server = thalweg::testing::server().unwrap();
    keep_all(&Store(Box::new(Cluster::connect(server.bootstrap_servers()).unwrap())));
}

fn keep_all(store: &Store) {
    let wanted = std::env::var("PROMISE").unwrap_or_default();
    let mut broken = Vec::new();
    for (name, keep) in PROMISES.iter().filter(|(name, _)| name.contains(&wanted)) {
        println!("{name}");
        if catch_unwind(AssertUnwindSafe(|| keep(store))).is_err() {
            broken.push(name);
        }
    }
    assert!(broken.is_empty(), "{broken:?}");
}
