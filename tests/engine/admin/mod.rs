//! Administration: topics, backups, metrics and shutdown.

mod after_shutdown;
mod backup;
mod backup_consistency;
mod backup_target;
mod create_topics;
mod metrics;
mod stats;
mod topic_changes;
