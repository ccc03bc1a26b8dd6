//! Tests of cluster clients and of the mirror, which need librdkafka. Those that also need Apache Kafka are skipped unless it is
//! installed: see `tests/kafka/README.md`.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod contract;
mod errors;
#[path = "../kafka/mod.rs"]
mod kafka;
mod mirror;
mod partitions;
mod queues;
mod settings;
mod timeouts;
