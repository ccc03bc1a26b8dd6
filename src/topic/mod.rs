//! Topics and their partitions: names, settings, identity on the disk, and those who wait for a partition to move.
//!
//! # In the data directory
//!
//! | name | content |
//! |---|---|
//! | `<topic>.topic` | the topic's id, number of partitions and settings, see [`topic_file`] |
//! | `<topic>-<partition>/` | the partition's log, see [`crate::log`] |
//! | `<topic>-0/thalweg-topic.copy` | the second copy of the topic's file, for when that is damaged |
//! | `<topic>-<partition>/partition.metadata` | Kafka's file with the topic id |
//! | `<topic>-<partition>/leader-epoch-checkpoint` | Kafka's file with the leader epochs: one, 0 |
//!
//! | `<topic>-<partition>.<32 hex>-delete/` | a partition of a deleted topic, on its way out |
//!
//! A topic exists once its file says so: see [`administration`] for the order of things when it is created, changed or
//! deleted, and for what a crash in between leaves. Directories of logs without a file were put there by somebody and
//! become a topic with the default settings.

mod administration;
mod alarm;
mod append_batch;
mod backup;
mod clock_file;
mod clock_watch;
mod committer;
mod compaction;
mod directory_hold;
mod fetch;
mod fetch_future;
#[cfg(test)]
mod fetch_lock_tests;
mod fetch_options;
#[cfg(test)]
mod fetch_tests;
mod fetcher;
mod file_names;
mod flusher;
mod internal;
mod kafka_checkpoints;
#[cfg(test)]
mod lost_wakes_tests;
mod near_names;
mod opening;
mod partition;
mod read_marks;
mod read_only;
mod report;
mod room;
mod small_file;
#[expect(clippy::module_inception, reason = "a file is named after its main type")]
mod topic;
mod topic_copy;
mod topic_file;
mod topic_map;
mod topic_name;
mod topic_place;
mod topics;
mod without_file;

pub(crate) use alarm::{Alarm, Pause};
pub use append_batch::AppendedBatch;
pub(crate) use compaction::Compaction;
pub use compaction::{CompactionStats, FailedCompaction};
pub(crate) use directory_hold::DirectoryHold;
pub(crate) use fetch::{FetchLimits, Look, Parked};
pub use fetch_future::FetchFuture;
pub use fetch_options::FetchOptions;
pub use fetcher::{Fetcher, FetcherFuture};
pub(crate) use file_names::{
    BACKUP_MARK, CLEAN_SHUTDOWN, CLOCKS, CLOCKS_BESIDE, LEADER_EPOCHS, LOCK, META_PROPERTIES, METRICS, METRICS_BESIDE,
    OFFSETS_TOPIC_BESIDE, PARTITION_METADATA, PRODUCER_IDS, PRODUCER_IDS_BESIDE, TEMPORARY, TOPIC_COPY,
    TOPIC_FILE_EXTENSION, is_meta_properties, marks_data_directory, topic_of_file,
};
pub(crate) use flusher::Flusher;
pub(crate) use internal::{InternalTopic, Replay, partition_for_group, replay};
pub use partition::Partition;
pub(crate) use partition::{OpenBatches, PendingWrite};
pub(crate) use read_marks::{ReadMark, Unread};
pub use report::{CheckpointReport, RecoveryReport};
pub(crate) use small_file::read_text;
pub use topic::TopicDescription;
pub(crate) use topic::{Topic, no_partition};
pub(crate) use topic_copy::{count_partitions, read_topic_copy};
pub(crate) use topic_file::{TopicFile, TopicState, id_in_partition_metadata, id_text};
pub(crate) use topic_name::GROUP_CONFIGS_TOPIC;
pub(crate) use topic_name::{
    OFFSETS_TOPIC, SCHEDULE_PARTITIONS, SCHEDULE_TOPIC, SCHEMAS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC,
    check_topic_name, is_internal, is_kafkas_own_topic, parse_partition_dir, settings_of_unknown,
};
pub(crate) use topic_place::{TopicPlace, is_leftover};
pub use topics::MAX_PARTITIONS;
pub(crate) use topics::Topics;
