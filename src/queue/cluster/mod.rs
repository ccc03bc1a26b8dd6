//! A job queue on a Kafka cluster.
//!
//! The workers of a handle are one member of an ordinary consumer group. Kafka assigns partitions to it and stores its commits, but
//! knows nothing about jobs, so it has no lock that expires and no limit at which it discards one.
//!
//! | module | responsibility |
//! |---|---|
//! | [`transport`], [`settings`], [`topics`] | the client library, the configuration, and the names on the cluster |
//! | [`job`], [`delay`] | the records of a job, and how they wait in the retry topic |
//! | [`progress`], [`state`] | what is stored in the metadata of commits, and in the state topic |
//! | [`reader`], [`writer`] | blocking reads and writes of those topics |
//! | [`window`], [`assignment`], [`isolation`] | the jobs of the assigned partitions, and which of them may start |
//! | [`held`], [`reporter`] | the jobs from their claim until their outcome is stored |
//! | [`session`], [`member`] | the membership in the group, and the thread that drives all of the above |
//! | [`pool`], [`delivery`] | the exchange between that thread and the workers |
//! | [`backlog`], [`dead_letters`] | counting, listing and redriving, without joining the group |
//! | [`upgrade`] | the jobs that are still in the share group of release `58814e4d` |
//!
//! # Invariants
//!
//! - A record counts as finished only if its job has succeeded, or the cluster has acknowledged its copy or its dead letter. Every
//!   commit therefore stays true. One that is lost or arrives late can repeat a job, but cannot lose one.
//! - A job is committed as claimed before a worker gets it. One commit stores all outcomes and claims since the previous one.
//! - A running job stays with its worker when its partition moves. Its member then reports on it in the state topic.
//! - Stored positions name the id of their topic, so they never apply to a topic that was created again.
//! - A commit has the fingerprint of the last record that was read. A log that has lost that record is an error, because new jobs may
//!   have the offsets of finished ones.

#![cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only a cluster creates a pool"))]

mod assignment;
mod backlog;
mod dead_letters;
mod delay;
mod delivery;
mod held;
mod isolation;
mod job;
mod member;
mod pool;
mod progress;
mod reader;
mod reporter;
mod session;
mod settings;
mod state;
mod topics;
mod transport;
mod upgrade;
mod window;
mod writer;

pub(super) use backlog::EmptyCheck;
pub(super) use delivery::ClusterDelivery;
pub(super) use job::{job_id_of, scheduled_job_id_of, unsupported};
pub(super) use pool::ClusterPool;
#[cfg_attr(not(feature = "kafka"), allow(unused_imports, reason = "only a cluster implements the transport"))]
pub(crate) use {
    backlog::Backlog,
    job::{PortableJob, delayed_record, is_retry_header},
    settings::ClusterQueueSettings,
    topics::{ClusterQueue, PartitionId, QueueTopics},
    transport::{
        Boundary, Commit, FetchEvent, Fetcher, GroupEvent, GroupMember, QueueTransport, ShareClient, SharedRecord,
        TopicInfo, cluster_error,
    },
    upgrade::start_record_of_empty_queue,
};
