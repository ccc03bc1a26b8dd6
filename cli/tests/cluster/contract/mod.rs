//! The client contract: behaviour that is the same whether producers and consumers come from an embedded broker or from
//! a cluster. Every check in `checks` runs on an embedded broker, on thalweg's server and, if it is installed, on
//! Apache Kafka. Set `PROMISE` to run only the checks whose description contains that text.

#![expect(clippy::print_stdout, reason = "prints the name of the running check")]

mod checks;
mod on_server;
mod store;

use std::panic::{AssertUnwindSafe, catch_unwind};

use checks::CHECKS;
use store::TestStore;
use thalweg::Broker;
use thalweg::kafka::Cluster;

use crate::kafka::Kafka;

#[test]
fn embedded_broker_meets_the_client_contract() {
    let dir = tempfile::tempdir().unwrap();
    run_all_checks(&TestStore(Box::new(Broker::open(dir.path()).unwrap())));
}

#[test]
fn apache_kafka_meets_the_client_contract() {
    let Some(kafka) = Kafka::start() else { return };
    run_all_checks(&TestStore(Box::new(Cluster::connect(kafka.address()).unwrap())));
}

#[test]
fn thalweg_server_meets_the_client_contract() {
    let server = thalweg::testing::server().unwrap();
    run_all_checks(&TestStore(Box::new(Cluster::connect(server.bootstrap_servers()).unwrap())));
}

fn run_all_checks(store: &TestStore) {
    let filter = std::env::var("PROMISE").unwrap_or_default();
    let mut broken = Vec::new();
    for (name, check) in CHECKS.iter().filter(|(name, _)| name.contains(&filter)) {
        println!("{name}");
        if catch_unwind(AssertUnwindSafe(|| check(store))).is_err() {
            broken.push(name);
        }
    }
    assert!(broken.is_empty(), "{broken:?}");
}
