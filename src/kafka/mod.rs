//! A Kafka cluster beside the data directory. Needs the feature `kafka`.
//!
//! A [`Mirror`] hands the records of local topics over to a cluster, each once, or keeps topics of a cluster as local copies:
//! [`Broker::mirror`](crate::Broker::mirror).
//! [`manual::cluster`](crate::manual::cluster) explains it.
//!
//! How that is exact: records go out in transactions, and each transaction also writes how far the mirror has come into a topic of
//! its own on the cluster. Whatever fails, a new session begins as after a crash: it fences the former one, whose open transaction
//! is aborted by that, reads how far it has come, and goes on there. Only when the cluster refuses records as such does the same
//! session take its transaction back, and send fewer of them.

mod admin;
mod backlog;
mod cluster;
mod config;
mod copying;
mod corruption;
mod failure;
#[allow(unsafe_code, reason = "one call of librdkafka, with the proof beside it")]
mod flush;
mod groups;
#[allow(unsafe_code, reason = "two calls of librdkafka, with the proof beside them")]
mod headers;
mod link;
mod mirror;
mod reader;
mod refusal;
mod refused;
mod source;
mod space;
mod threads;
mod writer;

pub use cluster::{Cluster, ClusterConfig};
pub use config::MirrorConfig;
pub use mirror::{Mirror, MirrorStats};
