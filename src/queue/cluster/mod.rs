//! Workers of a queue on a Kafka cluster, where a queue is a topic with a share group of the same name.
//!
//! Two properties of Kafka and librdkafka shape this module:
//!
//! - Kafka discards a record that it has delivered too often, without a dead letter. So a record is never released. To retry or
//!   return a job, a [`member`] appends a [copy](job) to the topic and then accepts the original. A record that Kafka delivers
//!   again, as after a crash, is copied in the same way before a handler sees it.
//! - A share consumer cannot fetch while it holds a record. So the [`pool`] has one consumer for each running job, and the queue's
//!   producer writes one record per batch, because Kafka hands out whole batches.
//!
//! An original is accepted only after the cluster has acknowledged its copy or its dead letter. A crash in between can
//! duplicate a job, but cannot lose one.

#![cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only a cluster creates a pool"))]

mod delivery;
mod job;
mod member;
mod pool;
mod settings;
mod transport;

pub(super) use delivery::ClusterDelivery;
pub(super) use job::{job_id_of, unsupported};
pub(super) use pool::ClusterPool;
#[cfg(feature = "kafka")]
pub(super) use settings::producer_config;
pub(super) use settings::{BACKOFF_KEY, JOB_TIMEOUT_KEY};
#[cfg_attr(not(feature = "kafka"), allow(unused_imports, reason = "only a cluster implements the transport"))]
pub(crate) use {
    settings::{ClusterQueueSettings, LOCK_RESERVE},
    transport::{FetchedRecord, ShareClient, ShareTransport},
};
