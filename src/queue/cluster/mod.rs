//! A job queue on a Kafka cluster.
//!
//! The workers of a handle are one member of an ordinary consumer group. Kafka assigns partitions to it and stores its commits, but
//! knows nothing about jobs, so it has no lock that expires and no limit at which it discards one.
//!
//! | module | responsibility |
//! |---|---|
//! | [`transport`], [`settings`], [`topics`] | the client library, the configuration, and the names on the cluster |
//! | [`job`], [`delay`], [`retry_topic`] | the records of a job, and how they wait in the retry topic |
//! | [`progress`], [`state`] | what is stored in the metadata of commits, and in the state topic |
//! | [`reader`], [`writer`] | blocking reads and writes of those topics |
//! | [`window`], [`assignment`], [`isolation`] | the jobs of the assigned partitions, and which of them may start |
//! | [`held`], [`successor`], [`reporter`] | the jobs from their claim until their outcome is stored |
//! | [`loss`] | the report of unfinished jobs that the cluster has deleted |
//! | [`cleaner`] | the deletion of finished jobs |
//! | [`session`], [`member`], [`outage`] | the membership in the group, and the thread that drives all of the above |
//! | [`topic_check`] | the periodic description of the topics, on another thread |
//! | [`pool`], [`delivery`] | the exchange between that thread and the workers |
//! | [`backlog`], [`dead_letters`] | counting, listing and redriving, without joining the group |
//! | [`backend`], [`pushes`] | the other calls of a handle |
//! | [`status`], [`watcher`] | the status of a job, and the callers that wait for it |
//! | [`letter_index`], [`letter_log`] | the dead letters by job, and since when they are complete |
//! | [`import`] | the cluster's side of a migration |
//! | [`upgrade`] | the jobs that are still in the share group of release `58814e4d` |
//!
//! # Invariants
//!
//! - A record counts as finished only if its job has succeeded, or the cluster has acknowledged its copy or its dead letter. Every
//!   commit therefore stays true. One that is lost or arrives late can repeat a job, but cannot lose one.
//! - A commit passes an unfinished record that was deleted only after the state topic has that loss.
//! - A job is committed as running before a worker gets it, so a crash raises its delivery count. One commit stores all outcomes and
//!   claims since the previous one.
//! - A running job stays with its worker when its partition moves. Its member then reports on it in the state topic.
//! - Stored positions name the id of their topic, so they never apply to a topic that was created again.
//! - A commit has the fingerprint of the last record that was read. A log that has lost that record is an error, because new jobs may
//!   have the offsets of finished ones.

mod assignment;
mod backend;
mod backlog;
mod cleaner;
mod dead_letters;
mod delay;
mod delivery;
mod held;
mod import;
mod isolation;
mod job;
mod letter_index;
mod letter_log;
mod loss;
mod member;
mod outage;
mod pool;
mod progress;
mod pushes;
mod reader;
mod reporter;
mod retry_topic;
mod session;
mod settings;
mod state;
mod status;
mod successor;
mod topic_check;
mod topics;
mod transport;
mod upgrade;
mod watcher;
mod window;
mod writer;

pub(super) use backend::ClusterBackend;
pub(crate) use backlog::Backlog;
pub(super) use backlog::EmptyCheck;
pub(super) use delivery::ClusterDelivery;
pub(crate) use import::Import;
pub(crate) use job::{PortableJob, delayed_record, is_retry_header, job_id_of, origin_headers};
pub(super) use job::{scheduled_job_id_of, unsupported};
pub(super) use pool::ClusterPool;
pub(crate) use retry_topic::{RetryTopic, retry_partitions_for};
pub(crate) use settings::ClusterQueueSettings;
pub(crate) use state::record_of_new_retry_topic;
pub(crate) use topics::{ClusterQueue, PartitionId, QueueTopics};
pub(crate) use transport::{
    Boundary, Commit, FetchEvent, Fetcher, GroupEvent, GroupMember, PERMISSION_ADVICE, QueueTransport, ShareClient,
    SharedRecord, TopicInfo, cluster_error,
};
pub(crate) use upgrade::start_record_of_new_queue;
