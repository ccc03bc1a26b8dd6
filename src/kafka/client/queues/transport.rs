//! The transport of a queue, built on librdkafka.

use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode;

use super::events::{queue_error, request_error};
use super::fetcher::KafkaFetcher;
use super::group::KafkaGroupMember;
use super::share_group::ShareGroupMember;
use crate::config::{IsolationLevel, ProducerConfig, TopicConfig};
use crate::error::{Error, Result};
use crate::kafka::Cluster;
use crate::kafka::client::reader::{partition_offset_list, retry_during_leader_change};
use crate::kafka::client::writer::ProducerRole;
use crate::kafka::failure::cluster_error;
use crate::kafka::replication::Replication;
use crate::kafka::threads::spawn;
use crate::kafka::topic_fit::QueueTopicRole;
use crate::producer::Producer;
use crate::queue::{
    Boundary, ClusterQueueSettings, Fetcher, GroupMember, QueueTopics, QueueTransport, ShareClient, TopicInfo,
    retry_partitions_for,
};
use crate::sync::Arc;
use crate::topic::check_topic_name;
use crate::types::{Offset, TopicPartition};
use crate::wait::{Deadlines, Waiter};

/// Each new member reads the state topic, and Kafka compacts only segments that it has rolled.
const STATE_TOPIC_SETTINGS: [(&str, &str); 2] = [("cleanup.policy", "compact"), ("segment.ms", "14400000")];

#[derive(Debug)]
pub(super) struct KafkaQueueTransport(pub(super) Cluster);

impl QueueTransport for KafkaQueueTransport {
    fn describe(&self, topic: &str) -> Result<TopicInfo> {
        check_topic_name(topic)?;
        let (id, partitions) =
            self.0.connection().admin.topic_id_and_partitions(topic).map_err(|error| match error.code {
                RDKafkaErrorCode::UnknownTopicOrPartition => Error::unknown_topic(topic),
                code => queue_error(&format!("describe topic {topic}"), Some(code), &error.text),
            })?;
        Ok(TopicInfo { tag: id ^ u64::from(crc32fast::hash(topic.as_bytes())), partitions })
    }

    fn topic_config(&self, topic: &str) -> Result<TopicConfig> {
        self.0.connection().admin.topic_config(topic)
    }

    fn create_own_topics(&self, topics: &QueueTopics) -> Result<bool> {
        let (admin, classes) = (&self.0.connection().admin, QueueTopics::RETRY_PARTITIONS);
        let max_job_bytes = self.topic_config(&topics.jobs)?.get_max_message_bytes();
        let (config, mut is_new) = (ClusterQueueSettings::config_of_copies(max_job_bytes), false);
        let (existing, replication) =
            (admin.partition_count(&topics.retry)?, Replication::of_topic(admin, &topics.jobs)?);
        let replication = replication.as_ref();
        if existing.is_none() {
            let wanted = retry_partitions_for(self.describe(&topics.jobs)?.partitions);
            is_new = match admin.create_topic(&topics.retry, wanted, &config, replication) {
                // A policy may limit the partitions. The workers then warn that delayed jobs do not scale.
                Err(error) if !error.is_retriable() && classes < wanted => {
                    admin.create_topic(&topics.retry, classes, &config, replication)
                }
                created => created,
            }?;
        } else {
            self.0.check_replication(&topics.retry, replication)?;
        }
        if admin.partition_count(&topics.state)?.is_none() {
            admin.create_topic_with(&topics.state, 1, &STATE_TOPIC_SETTINGS, replication)?;
        } else {
            self.0.check_replication(&topics.state, replication)?;
        }
        // An administrator may have created them.
        let [retry, state] = [&topics.retry, &topics.state].map(|topic| self.topic_config(topic));
        let (retry, state) = (retry?, state?);
        if existing.is_some_and(|count| count < classes) {
            return Err(Error::illegal_argument(format!(
                "topic {} must have at least {classes} partitions and cleanup.policy=delete",
                topics.retry
            )));
        }
        self.0.check_queue_topic(&topics.retry, QueueTopicRole::Retries, &retry, max_job_bytes)?;
        self.0.check_queue_topic(&topics.state, QueueTopicRole::State, &state, max_job_bytes)?;
        Ok(is_new)
    }

    fn add_partitions(&self, topic: &str, count: i32) -> Result<()> {
        self.0.connection().admin.add_partitions(topic, count)
    }

    fn create_dead_letter_topic(&self, queue: &str, topic: &str) -> Result<()> {
        let max_job_bytes = self.topic_config(queue)?.get_max_message_bytes();
        if let Some(config) = self.0.ensure_dead_letter_topic(queue, topic, max_job_bytes)?
            && let Err(error) = self.0.check_queue_topic(topic, QueueTopicRole::DeadLetters, &config, max_job_bytes)
        {
            self.0.warn_once(topic, error.to_string()); // only opening a queue refuses a topic
        }
        Ok(())
    }

    fn list_offsets(&self, partitions: &[TopicPartition], boundary: Boundary) -> Result<Vec<Offset>> {
        // These are the timestamps that Kafka's `ListOffsets` reserves.
        let time = match boundary {
            Boundary::Start => -2,
            Boundary::LastStable | Boundary::End => -1,
        };
        let request = partition_offset_list(&Vec::from_iter(partitions.iter().map(|name| (name.clone(), time))))?;
        let (admin, is_stable) = (&self.0.connection().admin, matches!(boundary, Boundary::LastStable));
        let found = retry_during_leader_change(&|left| admin.list_offsets(&request, is_stable, left));
        let found = found.map_err(|error| request_error("list offsets", &error))?;
        let offset_of = |name: &TopicPartition| {
            let entry = found.find_partition(name.topic(), name.partition());
            entry
                .iter()
                .try_for_each(|entry| entry.error())
                .map_err(|error| request_error("list offsets", &error).in_partition(name))?;
            let offset = entry.and_then(|entry| entry.offset().to_raw()).filter(|offset| 0 <= *offset);
            offset.ok_or_else(|| cluster_error(format!("the cluster has not returned the offsets of {name}"), true))
        };
        partitions.iter().map(offset_of).collect()
    }

    fn delete_records(&self, offsets: &[(TopicPartition, Offset)]) -> Result<()> {
        let response = self.0.connection().admin.delete_records(&partition_offset_list(offsets)?);
        let response = response.map_err(|error| request_error("delete records", &error))?;
        for entry in response.elements() {
            let operation = format!("delete records of {}-{}", entry.topic(), entry.partition());
            entry.error().map_err(|error| request_error(&operation, &error))?;
        }
        Ok(())
    }

    fn join(&self, topics: &QueueTopics, waiter: &Arc<Waiter>) -> Result<Box<dyn GroupMember>> {
        Ok(Box::new(KafkaGroupMember::join(self.0.connection(), topics, waiter)?))
    }

    fn fetcher(
        &self,
        group: &str,
        isolation: IsolationLevel,
        max_wait: Duration,
        waiter: &Arc<Waiter>,
    ) -> Result<Box<dyn Fetcher>> {
        Ok(Box::new(KafkaFetcher::new(self.0.connection(), group, isolation, max_wait, waiter)?))
    }

    fn share_lock_duration(&self, queue: &str) -> Result<Option<Duration>> {
        self.0.connection().admin.share_lock_duration(queue)
    }

    fn join_share_group(&self, queue: &str) -> Result<Box<dyn ShareClient>> {
        Ok(Box::new(ShareGroupMember::join(self.0.connection(), queue)?))
    }

    fn producer(&self, config: ProducerConfig, is_compressed: bool) -> Result<Producer> {
        self.0.producer_for(config, ProducerRole::Copies { is_compressed })
    }

    fn spawn(&self, run: Box<dyn FnOnce() + Send>) -> Result<()> {
        spawn("thalweg-kafka-job", run)
    }

    fn deadlines(&self) -> &Deadlines {
        &self.0.connection().timer_thread.deadlines
    }

    fn check_open(&self) -> Result<()> {
        self.0.connection().check_open()
    }
}
