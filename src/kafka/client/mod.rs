//! The [`Cluster`] backend, which runs this crate's producers and consumers against a Kafka cluster through librdkafka.

mod cluster;
mod queues;
mod reader;
mod writer;

pub use cluster::{Cluster, ClusterConfig};
