//! TODO

mod backup;
pub(super) mod file_names;
pub(super) mod import;
mod kafka_checkpoints;
pub(super) mod layout;
pub(super) mod load;
pub(super) mod lock;
mod read_only;
pub(super) mod report;
pub(super) mod small_file;
pub(super) mod topic_file;
pub(super) mod topic_file_copy;
