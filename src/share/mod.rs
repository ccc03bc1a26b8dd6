//! Share groups (KIP-932): members consume the same partition concurrently, and acknowledge each record individually.
//!
//! - [`ShareGroups`] is the registry of all groups. A [`ShareMember`] holds one member's subscription.
//! - [`attempts`] decides what uses an attempt, when a record is dead and when it runs apart, also for queues on a cluster.
//! - [`in_flight`] is the delivery state machine of one share-partition, without clocks, I/O or threads.
//! - [`partition`] drives that state machine: it reads records, persists each change, and expires locks and delays.
//! - [`state`] stores the changes in the topic `__share_group_state`, in Kafka's format.
//! - [`dead_letters`] writes rejected records to dead-letter topics, and tracks which were redriven or discarded.
//! - [`settings`] holds the settings of groups and queues.
//! - [`queue`] adds priorities, pausing and rate limits, and connects queues to the jobs layer.
//! - [`isolation`] identifies a record that crashes the process.
//! - [`retention`] deletes finished records and superseded state.
//! - `wire` serves the members that connect through Kafka's wire protocol.
//!
//! # Exclusion by key
//!
//! Four files can each make a record wait, and `partition/acquire.rs` combines their decisions. Record keys count only with
//! `share.order=key`.
//!
//! - `in_flight/key_order.rs`: within one share-partition, only the first `share.key.concurrency` unfinished records of a record key
//!   may be delivered. A record that waits for a retry still counts.
//! - `queue/key_slots.rs`: the same limit applies to the running jobs of all priorities of a queue together. `acquire.rs` counts
//!   them, and this file decides which priority gets a free slot.
//! - `partition/overruns.rs`: while a handler outlives its delivery, its share-partition starts no other handler for that record or
//!   its record key, whatever the limit. For the other priorities, that handler takes one slot.
//! - `jobs/state/turns.rs`: jobs with the same *unique or replaceable* key, which is not the record key, run one at a time across
//!   all partitions, in the order in which workers reached them. That decision arrives as an [`Admission`].
//!
//! # After a crash
//!
//! An acknowledgement that was written survives a process crash. It survives a power failure if it was waited for and
//! `share.coordinator.state.topic.durability` is `fsync`, the default. Records that were acquired become available
//! immediately, and keep their delivery counts, unless a worker in another process had them. A power failure can leave state that refers to offsets beyond the end
//! of its partition. That state is truncated when the broker opens, before anything is appended at those offsets.

mod ack;
pub(crate) mod attempts;
mod dead_letters;
mod description;
mod group;
mod groups;
mod in_flight;
mod isolation;
mod member;
mod partition;
mod queue;
mod read_only;
mod readers;
mod retention;
mod run_map;
mod settings;
mod state;
mod wakeups;
#[cfg(feature = "server")]
pub(crate) mod wire;

pub use ack::ShareAck;
pub(crate) use dead_letters::handled::LetterHandling;
#[cfg(feature = "kafka")]
pub(crate) use dead_letters::nested::remove_letter_headers;
pub(crate) use dead_letters::nested::{
    INNER_PREFIX as INNER_LETTER_PREFIX, nest_letter_headers, restore_letter_headers,
};
#[cfg(feature = "kafka")]
pub(crate) use dead_letters::topic::get_or_create as get_or_create_dead_letter_topic;
pub(crate) use dead_letters::topic::{
    append_dead_letter_or_redriven_record, finish_dead_letter_or_redriven_record, redrive_tracking_group_id,
    upgrade_dead_letter_topics,
};
pub(crate) use dead_letters::writer::{
    EMPTY_ORIGINAL_RECORD_HEADER, HEADER_PREFIX as DEAD_LETTER_PREFIX, JOB_ID_HEADER as DEAD_LETTER_JOB_ID_HEADER,
};
pub use description::{
    ShareGroupDescription, ShareMemberDescription, SharePartitionDescription, ShareRecordDescription, ShareRecordState,
    ShareTopicSummary,
};
pub(crate) use group::partition_key;
pub(crate) use groups::ShareGroups;
pub(crate) use in_flight::{DeliveryRange, DeliveryStage, RecordProgress, UnfinishedOffsets};
pub(crate) use member::ShareMember;
pub(crate) use partition::{
    AckAction, AcquireRequest, AcquiredRecords, BatchedStateWrite, DeliveryStanding, SharePartition, StagedAcquisition,
};
pub(crate) use queue::{
    ATTEMPTS_HEADER, Admission, DeadJob, DeathRecord, JOB_HEADER_PREFIX, JobLocation, QueueControls, QueueEvent,
    QueueObserver, RecordEnd, has_job_headers, job_header, parse_attempts,
};
pub use queue::{Priority, Wait, WaitReason};
pub(crate) use read_only::{
    StoredShareGroups, UnfinishedRecords, describe_all_stored_groups, describe_stored_group, is_stored_share_group,
};
pub(crate) use retention::RetainedRecords;
pub(crate) use settings::queue::StoredQueueSettings;
pub(crate) use settings::rules::JobLimits;
pub(crate) use state::annotations::shorten_failure_reason;
pub(crate) use wakeups::DeferredWakeups;

/// The failure of a job that has exceeded its time limit.
pub(crate) const TIMEOUT_REASON: &str = "the worker did not finish in time";
