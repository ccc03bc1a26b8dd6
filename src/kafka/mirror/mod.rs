//! Exactly-once replication between local topics and a Kafka cluster.
//!
//! Outbound, records are sent in Kafka transactions. Each transaction also writes the mirror's checkpoints (the next local offset
//! of each partition) to the mirror's checkpoint topic on the cluster. After any failure the mirror starts a new session, as it
//! would after a crash: it fences the previous session, which aborts that session's open transaction, reads the checkpoints, and
//! resumes from them. The exception is a record that the cluster rejects. The same session then aborts its transaction and retries
//! with fewer records.
//!
//! The opposite direction, from the cluster to local topics, is in `inbound`.

mod backlog;
mod config;
mod expiry;
mod groups;
mod inbound;
mod letters_from_cluster;
mod preview;
mod queues_from_cluster;
mod queues_to_cluster;
mod rejected;
mod retention;
mod runner;
mod session;
mod source;
mod withheld;

pub use config::MirrorConfig;
pub use preview::MigrationNotice;
pub use runner::{Mirror, MirrorStats};
