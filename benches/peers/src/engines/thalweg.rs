//! thalweg in two configurations: one waits for each call's acknowledgement, and one streams records without waiting.
//!
//! There is one topic with one partition, with durability `os` or `fsync`. Every batch has a checksum, which readers
//! verify.

use std::path::Path;
use std::sync::Arc;

use thalweg::{
    Broker, Durability, FetchOptions, Offset, Partition, Producer, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

use super::{Engine, Log, LogOptions, Visitor, Writer};
use crate::Result;

pub(super) const WAITING: Engine =
    Engine { name: "thalweg", waits: true, syncs: true, open: |dir, usage| open(dir, usage, true) };

/// The streaming configuration. Records in an unfilled batch are lost if the process crashes.
pub(super) const STREAMED: Engine =
    Engine { name: "thalweg, streamed", waits: false, syncs: false, open: |dir, usage| open(dir, usage, false) };

const TOPIC: &str = "log";

struct Thalweg {
    broker: Broker,
    partition: Arc<Partition>,
    producer: Producer,
    waits: bool,
}

fn open(dir: &Path, usage: LogOptions, waits: bool) -> Result<Box<dyn Log>> {
    let broker = Broker::open(dir)?;
    if broker.topics().is_empty() {
        let durability = if usage.durable { Durability::Fsync } else { Durability::Os };
        broker.create_topic(TOPIC, 1, TopicConfig::new().durability(durability))?;
    }
    let partition = broker.partition(&TopicPartition::new(TOPIC, 0))?;
    let producer = broker.producer(ProducerConfig::new().batch_size(128 << 10))?;
    Ok(Box::new(Thalweg { broker, partition, producer, waits }))
}

impl Log for Thalweg {
    fn writer(&self) -> Result<Writer<'_>> {
        Ok(Box::new(|records| {
            if let [record] = records {
                let ack = self.producer.send(ProducerRecord::new(TOPIC, record))?;
                if self.waits {
                    ack.wait()?;
                } else {
                    ack.detach();
                }
                return Ok(());
            }
            self.producer.send_all(records.iter().map(|record| ProducerRecord::new(TOPIC, record)))?.wait()?;
            Ok(())
        }))
    }

    fn flush(&self) -> Result<()> {
        self.producer.flush()?;
        if self.producer.stats().record_error_total > 0 {
            Err("the producer failed to send some records".into())
        } else {
            Ok(())
        }
    }

    fn scan(&self, visit: Visitor<'_>) -> Result<()> {
        let options = FetchOptions::new();
        let (mut offset, end) = (self.partition.log_start()?, self.partition.high_watermark()?);
        while offset < end {
            let fetched = self.partition.fetch(offset, &options)?;
            let mut batches = fetched.batches(true);
            while let Some(records) = batches.next_batch()? {
                records.for_each(|record| visit(record.value().unwrap_or_default()));
            }
            offset = batches.next_offset();
        }
        Ok(())
    }

    fn read(&self, number: u64, visit: Visitor<'_>) -> Result<bool> {
        let one_batch = FetchOptions::new().max_bytes(0);
        let fetched = self.partition.fetch(number as Offset, &one_batch)?;
        let mut batches = fetched.batches(true);
        let record = batches.next_batch()?.and_then(|mut records| records.next());
        visit(record.and_then(|record| record.value()).ok_or("no such record")?);
        Ok(true)
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.producer.close()?;
        Ok(self.broker.close()?)
    }
}
