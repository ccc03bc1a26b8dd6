//! Topics and their partitions: names, settings, files, waiting fetches and background work.
//!
//! [`crate::entries`] lists the files, and [`directory::topic_file`] has the format of `<topic>.topic`.
//!
//! The topic file decides whether a topic exists. [`administration`] describes the steps of each topic change, and what
//! a crash between them leaves. Log directories without a topic file were added from outside, and are imported as a
//! topic with default settings and unlimited retention.

mod administration;
mod admission;
mod availability;
mod background;
mod create_if_missing;
mod cut;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod cut_tests;
mod deferred_append;
mod directory;
mod fetch;
mod internal;
mod missed_records;
mod near_names;
mod partition;
#[expect(clippy::module_inception, reason = "the file is named after its main type")]
mod topic;
mod topic_map;
mod topic_name;
mod topics;

#[cfg(feature = "server")]
pub(crate) use admission::Overhead;
pub use admission::RefusedWrites;
pub(crate) use admission::{HandlerScope, Patience, Refusal, SpaceRequest, WriteKind};
pub(crate) use availability::{Availability, none_if_unknown};
pub(crate) use background::cleaner_signal::{CleanerSignal, ThrottleSleepOutcome};
pub use background::compaction::{CompactionStats, FailedCompaction};
pub(crate) use background::flusher::{Flusher, PromptSync};
pub(crate) use background::reclaimer::{GroupProgress, OutcomeScope, QueueSpace};
pub(crate) use create_if_missing::describe_or_create;
pub(crate) use deferred_append::{DeferrableAppend, DeferredAppends};
pub(crate) use directory::backup::{create_partition_copy, reject_incomplete_backup};
pub(crate) use directory::expected_topics::ExpectedTopic;
pub(crate) use directory::image::{ChangeMark, DirectoryImage, ImageTopics, SmallFiles};
pub(crate) use directory::import::partition_directories;
pub(crate) use directory::journal_replay::{JournalReplay, LOST_JOURNAL_MESSAGE, replay_journals};
pub(crate) use directory::journaled_ends::JournaledEnds;
pub(crate) use directory::layout::{DirectoryLayout, is_partially_created_partition_dir};
pub(crate) use directory::lock::{DataDirectoryLock, list_data_directory};
pub use directory::report::{BackupReport, RecoveryReport};
pub(crate) use directory::restores::{
    CORRUPT_RESTORES_MESSAGE, GENERATION_MAX, Generation, RestoreHistory, is_restores_file_valid,
};
pub(crate) use directory::settings_file::{load_settings, store_settings};
pub(crate) use directory::small_file::read_text;
pub(crate) use directory::topic_file::{
    TopicFile, TopicState, encode_topic_id, id_in_partition_metadata, is_meta_properties, topic_id_in,
};
pub(crate) use directory::topic_file_copy::{infer_partition_count, read_topic_file_copy};
pub(crate) use fetch::append_watch::AppendWatch;
pub(crate) use fetch::buffer::FetchBuffer;
pub(crate) use fetch::delayed_fetch::{DelayedFetch, FetchAttempt, FetchLimits};
pub use fetch::fetcher::{Fetcher, FetcherFuture};
pub use fetch::future::FetchFuture;
pub use fetch::options::FetchOptions;
pub(crate) use fetch::read_ahead::ReadAhead;
pub(crate) use internal::{ALL_PARTITIONS, InternalTopic, RecoveredEnds, Replay, partition_for_group, replay};
pub(crate) use missed_records::Miss;
pub use missed_records::MissedRecords;
pub use partition::Partition;
pub use partition::append_batch::AppendedBatch;
pub(crate) use partition::read_marks::{ConsumerReadPosition, DeletedUnreadRanges};
pub(crate) use partition::{DeletionObserver, PendingWrite, UnwrittenProducerBatches, WaiterHistory};
pub use topic::TopicDescription;
pub(crate) use topic::{Topic, unknown_partition_error};
#[cfg(feature = "server")]
pub(crate) use topic_map::TopicTotals;
pub(crate) use topic_name::{
    GROUP_CONFIGS_TOPIC, JOBS_TOPIC, MIRROR_PREFIX, OFFSETS_TOPIC, PSEUDO_TOPIC_FOR_STORED_PATTERN,
    SCHEDULE_PARTITIONS, SCHEDULE_TOPIC, SCHEMAS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC,
    imported_topic_config, is_engine_group, is_internal, is_kafka_internal_topic,
};
pub use topics::MAX_PARTITIONS;
pub(crate) use topics::Topics;

pub(crate) use crate::entries::{CLEAN_SHUTDOWN, DROPPED_JOBS_FILE, SOCKET, check_topic_name, parse_partition_dir};
