//! Administration: topics, backups, metrics and shutdown.

mod after_shutdown;
mod backup;
mod create_topics;
mod metrics;
mod stats;
mod topic_changes;
