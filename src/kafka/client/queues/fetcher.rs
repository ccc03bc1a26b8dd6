//! The reader of a queue's partitions.
//!
//! Each partition has its own queue in librdkafka, which stops fetching when that is full. Pausing would discard what is buffered.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::{Offset as KafkaOffset, TopicPartitionList};

use super::events::{EventCollector, QueueConsumer, consumer_config, create_consumer, request_error, serve_events};
use crate::config::IsolationLevel;
use crate::error::Result;
use crate::kafka::client::cluster::ClusterConnection;
use crate::kafka::client::reader::{partition_offset_list, retry_during_leader_change, to_topic_partition_list};
use crate::kafka::corruption::corruption_reason;
use crate::kafka::failure::cluster_error;
use crate::kafka::headers::copy_record;
use crate::queue::{Commit, FetchEvent, Fetcher};
use crate::sync::Arc;
use crate::types::{Offset, TopicPartition};
use crate::wait::Waiter;

/// The limits apply to each partition. Its buffer must last while a request for idle partitions waits.
const DEFAULTS: [(&str, &str); 7] = [
    ("check.crcs", "true"),
    ("fetch.error.backoff.ms", "100"),
    ("fetch.queue.backoff.ms", "10"),
    ("max.partition.fetch.bytes", "262144"),
    ("queued.max.messages.kbytes", "4096"),
    ("queued.min.messages", "10000"),
    ("topic.metadata.refresh.interval.ms", "30000"),
];

pub(super) struct KafkaFetcher {
    queues: HashMap<TopicPartition, PartitionQueue<EventCollector>, foldhash::fast::RandomState>,
    consumer: Arc<QueueConsumer>,
    group: String,
    has_had_outage: bool,
    waiter: Arc<Waiter>,
}

impl KafkaFetcher {
    pub(super) fn new(
        connection: &ClusterConnection,
        group: &str,
        isolation: IsolationLevel,
        max_wait: Duration,
        waiter: &Arc<Waiter>,
    ) -> Result<Self> {
        let mut config = consumer_config(connection, group, &DEFAULTS);
        config.set("isolation.level", isolation.name()).set("fetch.wait.max.ms", max_wait.as_millis().to_string());
        // A follower can lag, so its end of the log would prove nothing.
        config.remove("client.rack").remove("topic.auto.offset.reset").remove("session.timeout.ms");
        config.set("auto.offset.reset", "error").set("enable.partition.eof", "true");
        let consumer = Arc::new(create_consumer(&config, waiter)?);
        Ok(KafkaFetcher {
            queues: HashMap::default(),
            consumer,
            group: group.to_owned(),
            has_had_outage: false,
            waiter: Arc::clone(waiter),
        })
    }
}

impl Fetcher for KafkaFetcher {
    fn start(&mut self, partition: &TopicPartition, offset: Offset) -> Result<()> {
        self.stop(partition);
        let list = partition_offset_list([&(partition.clone(), offset)])?;
        let queue = self.consumer.split_partition_queue(partition.topic(), partition.partition());
        let mut queue = queue.ok_or_else(|| cluster_error(format!("could not read {partition}"), true))?;
        let waiter = Arc::clone(&self.waiter);
        queue.set_nonempty_callback(move || waiter.wake());
        self.consumer.incremental_assign(&list).map_err(|error| request_error("read", &error))?;
        self.queues.insert(partition.clone(), queue);
        Ok(())
    }

    fn stop(&mut self, partition: &TopicPartition) {
        let Some(queue) = self.queues.remove(partition) else { return };
        let mut list = TopicPartitionList::new();
        list.add_partition(partition.topic(), partition.partition());
        if self.consumer.incremental_unassign(&list).is_ok() {
            while queue.poll(Duration::ZERO).is_some() {} // frees the buffer
        }
    }

    fn poll(&mut self, partition: &TopicPartition) -> Result<Option<FetchEvent>> {
        use RDKafkaErrorCode::{AutoOffsetReset, LogTruncation, OffsetOutOfRange};
        let Some(polled) = self.queues.get(partition).and_then(|queue| queue.poll(Duration::ZERO)) else {
            return Ok(None);
        };
        Ok(Some(match polled {
            Ok(message) => FetchEvent::Record(copy_record(partition.clone(), &message)),
            Err(KafkaError::PartitionEOF(_)) => FetchEvent::End,
            Err(KafkaError::MessageConsumption(AutoOffsetReset | LogTruncation | OffsetOutOfRange)) => {
                FetchEvent::OutOfRange
            }
            Err(error) => FetchEvent::Corrupt(
                corruption_reason(&error)
                    .ok_or_else(|| request_error(&format!("read {partition}"), &error))?
                    .to_owned(),
            ),
        }))
    }

    fn check_connection(&mut self) -> Result<()> {
        // An idle fetcher has the errors of every outage since its last use.
        loop {
            match serve_events(&self.consumer, &self.group) {
                Err(error) if error.is_retriable() => self.has_had_outage = true,
                served => return served,
            }
        }
    }

    fn take_outage(&mut self) -> bool {
        std::mem::take(&mut self.has_had_outage)
    }

    fn committed(&mut self, partitions: &[TopicPartition]) -> Result<Vec<Option<Commit>>> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let request = to_topic_partition_list(partitions)?;
        let found = retry_during_leader_change(&|left| self.consumer.committed_offsets(request.clone(), left));
        self.check_connection()?;
        let failed = |error| request_error(&format!("read the commits of group {}", self.group), &error);
        // librdkafka fills in the list of the request, so the order is the same.
        let found = found.map_err(failed)?;
        let commits = found.elements().into_iter().map(|entry| {
            entry.error().map_err(failed)?;
            let KafkaOffset::Offset(offset) = entry.offset() else { return Ok(None) };
            // The rdkafka crate panics on metadata that is not UTF-8, which only another program can have written.
            Ok(Some((offset, catch_unwind(AssertUnwindSafe(|| entry.metadata().to_owned())).unwrap_or_default())))
        });
        commits.collect()
    }
}

impl Drop for KafkaFetcher {
    fn drop(&mut self) {
        Vec::from_iter(self.queues.keys().cloned()).iter().for_each(|partition| self.stop(partition));
    }
}
