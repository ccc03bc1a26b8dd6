//! The membership of a queue's workers in their consumer group.

use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};

use super::events::{QueueConsumer, consumer_config, create_consumer, queue_error, request_error, serve_events};
use crate::error::Result;
use crate::kafka::admin::REQUEST_TIMEOUT;
use crate::kafka::client::cluster::{ClusterConnection, numeric_setting};
use crate::kafka::failure::cluster_error;
use crate::kafka::native::{NativeError, PendingCommit};
use crate::queue::{Commit, GroupEvent, GroupMember, QueueTopics};
use crate::sync::Arc;
use crate::types::TopicPartition;
use crate::wait::Waiter;

/// The jobs of a crashed process wait for its session to end, and all jobs wait for a heartbeat in each rebalance.
const DEFAULTS: [(&str, &str); 3] =
    [("session.timeout.ms", "8000"), ("heartbeat.interval.ms", "500"), ("topic.metadata.refresh.interval.ms", "30000")];

/// How long the member's thread may be blocked before the group continues without it. Handlers do not block it.
const POLL_INTERVAL_MS: u64 = 120_000;

/// The wait for a commit that has already timed out. It is short, because the member has rebalances to handle too.
const UNANSWERED_COMMIT_WAIT: Duration = Duration::from_secs(1);

pub(super) struct KafkaGroupMember {
    /// A commit that has timed out. The next one waits for it, so that it cannot overtake it. It is dropped before the consumer.
    unanswered: Option<PendingCommit>,
    consumer: QueueConsumer,
    group: Arc<str>,
}

impl KafkaGroupMember {
    pub(super) fn join(connection: &ClusterConnection, topics: &QueueTopics, waiter: &Arc<Waiter>) -> Result<Self> {
        let mut config = consumer_config(connection, &topics.group, &DEFAULTS);
        let session = numeric_setting(&config, "session.timeout.ms").unwrap_or(0);
        config.set("max.poll.interval.ms", session.max(POLL_INTERVAL_MS).to_string());
        let member = KafkaGroupMember {
            unanswered: None,
            consumer: create_consumer(&config, waiter)?,
            group: Arc::clone(&topics.group),
        };
        member
            .consumer
            .subscribe(&[&topics.jobs, &topics.retry])
            .map_err(|error| request_error("subscribe", &error))?;
        Ok(member)
    }

    /// Waits for the response to a commit, and keeps the commit if there is none.
    fn await_response(
        &mut self,
        commit: PendingCommit,
        timeout: Duration,
    ) -> Result<std::result::Result<(), NativeError>> {
        let response = commit.wait(timeout);
        self.unanswered = response.is_none().then_some(commit);
        response.ok_or_else(|| {
            cluster_error(format!("the cluster has not answered a commit of group {}", self.group), true)
        })
    }
}

impl GroupMember for KafkaGroupMember {
    fn poll(&mut self) -> Result<Option<GroupEvent>> {
        serve_events(&self.consumer, &self.group)?;
        Ok(self.consumer.context().0.lock().rebalances.pop_front())
    }

    fn confirm_revocation(&mut self) {
        if std::mem::take(&mut self.consumer.context().0.lock().is_revoking) {
            let _ = self.consumer.unassign(); // fails only after a fatal error, which the next poll returns
        }
    }

    fn commit(&mut self, commits: &[(TopicPartition, Commit)]) -> Result<()> {
        if let Some(earlier) = self.unanswered.take() {
            let _ = self.await_response(earlier, UNANSWERED_COMMIT_WAIT)?; // this commit replaces it
        }
        let operation = format!("commit for group {}", self.group);
        let failed = |NativeError { code, text }| queue_error(&operation, Some(code), &text);
        let mut list = TopicPartitionList::with_capacity(commits.len());
        for (name, (offset, metadata)) in commits {
            let mut entry = list.add_partition(name.topic(), name.partition());
            entry.set_metadata(metadata);
            entry.set_offset(KafkaOffset::Offset(*offset)).map_err(|error| request_error(&operation, &error))?;
        }
        let commit = PendingCommit::start(self.consumer.client(), &list).map_err(failed)?;
        self.await_response(commit, REQUEST_TIMEOUT)?.map_err(failed)
    }
}

impl Drop for KafkaGroupMember {
    fn drop(&mut self) {
        self.consumer.context().0.lock().is_leaving = true;
        self.confirm_revocation();
    }
}
