//! The share group in which release `58814e4d` kept a queue's progress. Only the upgrade uses it.

use std::time::Duration;

use super::events::queue_error;
use crate::error::{Error, Result};
use crate::kafka::admin::REQUEST_TIMEOUT;
use crate::kafka::client::cluster::{ClusterConnection, set_defaults};
use crate::kafka::failure::{config_failure, is_transient};
use crate::kafka::native::{NativeError, NativeShareConsumer};
use crate::queue::{ShareClient, SharedRecord};
use crate::types::{Offset, TopicPartition};

/// The properties that librdkafka rejects for a share consumer. A cluster may have them for its other consumers.
const NOT_FOR_SHARE_CONSUMERS: [&str; 20] = [
    "allow.auto.create.topics",
    "auto.offset.reset",
    "consume.callback.max.messages",
    "enable.auto.commit",
    "enable.partition.eof",
    "fetch.error.backoff.ms",
    "fetch.queue.backoff.ms",
    "group.instance.id",
    "group.protocol",
    "group.protocol.type",
    "group.remote.assignor",
    "heartbeat.interval.ms",
    "isolation.level",
    "message.copy.max.bytes",
    "partition.assignment.strategy",
    "queued.max.messages.kbytes",
    "queued.min.messages",
    "session.timeout.ms",
    "socket.max.fails",
    "topic.blacklist",
];

pub(super) struct ShareGroupMember {
    consumer: NativeShareConsumer,
    queue: String,
    acquired: Vec<(TopicPartition, Offset)>,
}

impl ShareGroupMember {
    pub(super) fn join(connection: &ClusterConnection, queue: &str) -> Result<Self> {
        let mut config = connection.client_config(&[], []);
        for key in NOT_FOR_SHARE_CONSUMERS {
            config.remove(key);
        }
        // The socket's timeout also bounds a close.
        set_defaults(&mut config, &[("check.crcs", "true"), ("socket.timeout.ms", "10000")]);
        config
            .set("group.id", queue)
            .set("share.acknowledgement.mode", "explicit")
            .set("max.poll.interval.ms", "86400000");
        let mut consumer = NativeShareConsumer::new(&config).map_err(config_failure)?;
        consumer.subscribe(queue).map_err(|error| share_error(queue, &error))?;
        Ok(ShareGroupMember { consumer, queue: queue.to_owned(), acquired: Vec::new() })
    }
}

impl ShareClient for ShareGroupMember {
    fn poll(&mut self, timeout: Duration) -> Result<Option<Vec<SharedRecord>>> {
        let records = match self.consumer.poll(timeout) {
            Err(error) if is_transient(error.code) => return Ok(None),
            polled => polled.map_err(|error| share_error(&self.queue, &error))?,
        };
        self.acquired = records.iter().map(|(record, _)| (record.partition.clone(), record.offset)).collect();
        Ok(Some(records))
    }

    fn accept_all(&mut self) -> Result<()> {
        let marked = self.acquired.iter().try_for_each(|(partition, offset)| self.consumer.accept(partition, *offset));
        marked.and_then(|()| self.consumer.commit(REQUEST_TIMEOUT)).map_err(|error| share_error(&self.queue, &error))
    }
}

fn share_error(queue: &str, error: &NativeError) -> Error {
    queue_error(&format!("take over the jobs of share group {queue}"), Some(error.code), &error.text)
}
