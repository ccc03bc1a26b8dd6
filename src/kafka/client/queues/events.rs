//! The callbacks and errors of a queue's consumers.

use std::collections::VecDeque;
use std::time::Duration;

use rdkafka::client::ClientContext;
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::TopicPartitionList;
use rdkafka::types::RDKafkaRespErr;

use crate::error::{Error, Result};
use crate::kafka::client::cluster::{ClusterConnection, set_defaults};
use crate::kafka::failure::{cluster_error, config_failure, is_connection_rejected};
use crate::queue::{GroupEvent, PERMISSION_ADVICE};
use crate::sync::{Arc, Mutex};
use crate::types::TopicPartition;
use crate::wait::Waiter;

pub(super) type QueueConsumer = BaseConsumer<EventCollector>;

#[derive(Default)]
pub(super) struct EventCollector(pub(super) Mutex<Events>);

#[derive(Default)]
pub(super) struct Events {
    pub(super) rebalances: VecDeque<GroupEvent>,
    /// Whether librdkafka waits for the confirmation of a revocation.
    pub(super) is_revoking: bool,
    /// Whether revocations are confirmed at once.
    pub(super) is_leaving: bool,

    /// A poll returns `None` after a callback, even if more events are queued.
    has_called_back: bool,
    error_text: String,
}

impl ClientContext for EventCollector {
    fn log(&self, level: RDKafkaLogLevel, _: &str, text: &str) {
        tracing::debug!(?level, "librdkafka: {text}");
        self.0.lock().has_called_back = true;
    }

    fn error(&self, _: KafkaError, reason: &str) {
        let mut events = self.0.lock();
        (events.has_called_back, events.error_text) = (true, reason.to_owned());
    }
}

impl ConsumerContext for EventCollector {
    fn rebalance(&self, client: &QueueConsumer, event: RDKafkaRespErr, list: &mut TopicPartitionList) {
        let mut events = self.0.lock();
        events.has_called_back = true;
        // Both calls fail only after a fatal error, which the next poll returns.
        if event == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            let names =
                list.elements().iter().map(|part| TopicPartition::new(part.topic(), part.partition())).collect();
            events.rebalances.push_back(GroupEvent::Assigned(names));
            let _ = client.assign(&TopicPartitionList::new());
        } else if events.is_leaving {
            let _ = client.unassign();
        } else {
            events.is_revoking = true;
            events.rebalances.push_back(GroupEvent::Revoked);
        }
    }
}

/// Returns the settings of a consumer in `group`. The cluster's properties override `defaults`.
pub(super) fn consumer_config(connection: &ClusterConnection, group: &str, defaults: &[(&str, &str)]) -> ClientConfig {
    let mut config = connection.client_config(&[], []);
    set_defaults(&mut config, defaults);
    set_defaults(&mut config, &[("socket.timeout.ms", "10000"), ("reconnect.backoff.max.ms", "1000")]);
    // The cluster may have these properties for its other consumers.
    config.remove("group.instance.id").remove("group.remote.assignor").remove("max.poll.interval.ms");
    config.set("group.id", group).set("group.protocol", "classic").set("partition.assignment.strategy", "range");
    config
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("allow.auto.create.topics", "false");
    config
}

pub(super) fn create_consumer(config: &ClientConfig, waiter: &Arc<Waiter>) -> Result<QueueConsumer> {
    let mut consumer: QueueConsumer = config.create_with_context(EventCollector::default()).map_err(config_failure)?;
    let waiter = Arc::clone(waiter);
    consumer.set_nonempty_callback(move || waiter.wake());
    Ok(consumer)
}

/// Runs the callbacks of all queued events. Returns the first error from which librdkafka does not recover by itself.
pub(super) fn serve_events(consumer: &QueueConsumer, group: &str) -> Result<()> {
    loop {
        match consumer.poll(Duration::ZERO) {
            Some(Err(error)) => {
                let text = std::mem::take(&mut consumer.context().0.lock().error_text);
                let failure = queue_error(&format!("work in group {group}"), error.rdkafka_error_code(), &text);
                match error.rdkafka_error_code() {
                    _ if matches!(error, KafkaError::MessageConsumptionFatal(_)) => {
                        return Err(cluster_error(format!("a consumer of group {group} has failed: {text}"), false));
                    }
                    Some(RDKafkaErrorCode::GroupMaxSizeReached | RDKafkaErrorCode::AllBrokersDown) => {
                        return Err(failure);
                    }
                    _ if failure.is_retriable() => tracing::debug!("{failure}"),
                    _ => return Err(failure),
                }
            }
            Some(Ok(_)) => {
                return Err(Error::illegal_state("internal error: a job has bypassed the buffer of its partition"));
            }
            None if std::mem::take(&mut consumer.context().0.lock().has_called_back) => {}
            None => return Ok(()),
        }
    }
}

pub(super) fn request_error(operation: &str, error: &KafkaError) -> Error {
    queue_error(operation, error.rdkafka_error_code(), &error.to_string())
}

/// Returns an error that is retriable unless it is known to need an operator, because any other error ends the workers.
pub(super) fn queue_error(operation: &str, code: Option<RDKafkaErrorCode>, text: &str) -> Error {
    use RDKafkaErrorCode as Code;
    let advice = match code {
        Some(Code::TopicAuthorizationFailed | Code::GroupAuthorizationFailed | Code::ClusterAuthorizationFailed) => {
            Some(PERMISSION_ADVICE)
        }
        Some(Code::InvalidSessionTimeout) => {
            Some("; set the property session.timeout.ms to a value that the cluster allows")
        }
        Some(Code::OffsetMetadataTooLarge) => Some("; the cluster's offset.metadata.max.bytes must be at least 4096"),
        Some(Code::InconsistentGroupProtocol) => Some("; only the queue's workers may use this group"),
        Some(Code::InvalidGroupId | Code::InvalidTopic | Code::UnsupportedVersion) => Some(""),
        _ => is_connection_rejected(text).then_some(""),
    };
    cluster_error(format!("could not {operation}: {text}{}", advice.unwrap_or_default()), advice.is_none())
}
