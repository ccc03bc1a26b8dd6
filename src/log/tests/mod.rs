//! Unit tests that exercise a whole log, with one file per subject.

mod append_and_recover;
mod idempotence;
mod killed_process;
mod preallocate;
mod races;
mod read_errors;
mod swap_files;
mod transactions;

use std::path::Path;

use crate::config::TopicConfig;
use crate::log::LogContext;
use crate::sync::Arc;
use crate::sys::{OpenFiles, RealDisk};
use crate::types::{Offset, TopicPartition};

fn log_context(dir: &Path, config: TopicConfig) -> LogContext {
    LogContext {
        partition: TopicPartition::new("t", 0),
        dir: dir.into(),
        disk: Arc::new(RealDisk::default()),
        open_files: OpenFiles::new(4, 4),
        disk_usage: Arc::default(),
        disk_space_reserve: Arc::default(),
        may_use_disk_space_reserve: false,
        config,
        offset_gaps_allowed_below: Offset::MAX,
    }
}
