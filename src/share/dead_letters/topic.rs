//! Dead-letter topics: their settings, and appends of records that another topic has accepted.

use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::record::{BatchBuilder, Compression};
use crate::sync::Arc;
use crate::topic::{Partition, Topic, Topics};
use crate::types::Offset;

/// The size of the largest batch that the record format allows.
const BATCH_BYTES_MAX: usize = i32::MAX as usize;

/// Returns the name of the share group that tracks which dead letters in `topic` were redriven or discarded.
pub(crate) fn redrive_tracking_group_id(topic: &str) -> String {
    format!("redrive.{topic}")
}

/// Returns the settings of an automatically created dead-letter topic, which retains each dead letter only until it is
/// redriven or discarded.
fn dead_letter_settings() -> TopicConfig {
    let config = TopicConfig::new().retention(None).max_message_bytes(BATCH_BYTES_MAX);
    config.retention_bytes(Some(0)).retention_share_hold(true).errors_deadletterqueue_group_enable(true)
}

/// Returns whether a topic would delete a dead letter once a worker has finished it, as one that was created as a queue does.
fn deletes_finished_letters(config: &TopicConfig) -> bool {
    config.get_retention_share_hold() && !config.get_errors_deadletterqueue_group_enable()
}

/// Returns the dead-letter topic `name`, and creates it if it does not exist. The topic's own settings then protect its letters, even
/// if the group that has written them is deleted or unavailable.
pub(crate) fn get_or_create(topics: &Topics, name: &str) -> Result<Arc<Topic>> {
    let is_full = |error: &Error| *error.kind() == ErrorKind::StorageFull;
    let reserve = topics.disk_space_reserve();
    let topic = match topics.find(name)? {
        Some(topic) if deletes_finished_letters(topic.config()) => {
            let mark = |config: &TopicConfig| Ok(Some(config.clone().errors_deadletterqueue_group_enable(true)));
            reserve.run_job_move_with_workspace(|| topics.alter_with(name, &mark), is_full)?
        }
        Some(topic) => topic,
        None => {
            // Do not use `Topics::create` here. It can block until another topic change ends, and producers may be waiting
            // for this thread.
            let create = || topics.get_or_create_on_demand(name, 1, Some(0), dead_letter_settings());
            reserve.run_job_move_with_workspace(create, is_full)?
        }
    };
    // A creation that an earlier process could not complete may have left only the topic file.
    let first = topic.partition(0)?;
    if !first.has_directory() {
        reserve.run_job_move_with_workspace(|| topics.create_partition(first), is_full)?;
    }
    Ok(topic)
}

/// Updates the `dlq.*` topics that earlier releases created, so that they delete handled dead letters. These topics are
/// recognised by their settings, so topics with any other retention are left unchanged.
pub(crate) fn upgrade_dead_letter_topics(topics: &Topics) {
    for topic in topics.all().iter().filter(|topic| topic.name().starts_with("dlq.")) {
        let (name, config) = (&**topic.name(), topic.config());
        let created = match name {
            "dlq.mirror" if config.get_max_message_bytes() == BATCH_BYTES_MAX => TopicConfig::new(),
            _ => TopicConfig::new().errors_deadletterqueue_group_enable(true),
        };
        if *config != created.retention(None).max_message_bytes(config.get_max_message_bytes()) {
            continue;
        }
        let limit = config.get_max_message_bytes();
        let limit = if limit == TopicConfig::new().get_max_message_bytes() { BATCH_BYTES_MAX } else { limit };
        if let Err(error) = topics.alter(name, dead_letter_settings().max_message_bytes(limit)) {
            tracing::warn!(
                "cannot update the retention settings of dead-letter topic {name}; redriven and discarded \
                 records stay on disk until the broker is reopened: {error}"
            );
        }
    }
}

/// Finishes `batch`, which holds one dead letter or redriven record, for `target`. The caller passes the bytes to
/// [`Partition::append_ignoring_max_message_bytes`].
///
/// `is_exempt_from_size_limit` means that another topic has already accepted the record. `max.message.bytes` is then
/// ignored, and `segment.bytes` is raised if necessary.
pub(crate) fn finish_dead_letter_or_redriven_record<'b>(
    topics: &Topics,
    target: &Partition,
    batch: &'b mut BatchBuilder,
    has_key: bool,
    is_exempt_from_size_limit: bool,
) -> Result<&'b mut [u8]> {
    let config = TopicConfig::clone(&target.log()?.config());
    let invalid = |reason| Error::new(ErrorKind::InvalidRecord { reason }).in_partition(target.name());
    if !has_key && config.get_cleanup_policy().compacts() {
        return Err(invalid("a compacted topic needs a key"));
    }
    let compression = config.get_compression_type().codec_to_store(Compression::None);
    let batch = batch
        .finish(compression, config.get_compression_level(compression))
        .map_err(|malformed| invalid("the record does not fit into a batch").caused_by(malformed))?;
    let (size, limit) = (batch.len(), config.get_max_message_bytes());
    if !is_exempt_from_size_limit && limit < size {
        return Err(Error::record_too_large(size, limit).in_partition(target.name()));
    }
    if is_exempt_from_size_limit && config.get_segment_bytes() < size as u64 {
        let name = target.name().topic();
        tracing::warn!("raising segment.bytes of {name} for a record of {size} bytes");
        topics.fit_segments_to_batch(name, size as u64)?;
    }
    Ok(batch)
}

/// Appends a batch from [`finish_dead_letter_or_redriven_record`], and returns the offset after it. The caller must hold no
/// lock, and syncs the partition.
pub(crate) fn append_dead_letter_or_redriven_record(target: &Arc<Partition>, batch: &mut [u8]) -> Result<Offset> {
    let appended = target.append_ignoring_max_message_bytes(batch);
    target.wake_waiters();
    Ok(appended?.end_offset)
}
