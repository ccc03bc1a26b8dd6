//! thalweg in two configurations: one waits for each call's acknowledgement, and one streams records without waiting.
//!
//! There is one topic with one partition, with durability `os` or `fsync`. Every batch has a checksum, which readers
//! verify. The partitioned log is one topic with the default settings, and its producers have the default settings too.

use std::path::Path;
use std::sync::Arc;

use thalweg::{
    Broker, ConsumerConfig, Durability, FetchOptions, IsolationLevel, Offset, Partition, Producer, ProducerConfig,
    ProducerRecord, TopicConfig, TopicPartition,
};

use super::{
    Engine, KeyedRecord, Log, LogOptions, PartitionedLog, PartitionedOptions, PartitionedWriter, Visitor, Writer,
};
use crate::Result;

pub(super) const WAITING: Engine = Engine {
    name: "thalweg",
    waits: true,
    syncs: true,
    open: |dir, usage| open(dir, usage, true),
    create_partitioned: Some(create_partitioned),
};

/// The streaming configuration. Records in an unfilled batch are lost if the process crashes.
pub(super) const STREAMED: Engine = Engine {
    name: "thalweg, streamed",
    waits: false,
    syncs: false,
    open: |dir, usage| open(dir, usage, false),
    create_partitioned: None,
};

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

/// The topic whose offsets the transactions commit. It has one partition for each thread.
const INPUT_TOPIC: &str = "input";

struct Partitioned {
    broker: Broker,
    /// The producer that all threads share, unless they write transactions.
    producer: Producer,
    options: PartitionedOptions,
}

fn create_partitioned(dir: &Path, options: PartitionedOptions) -> Result<Box<dyn PartitionedLog>> {
    let broker = Broker::open(dir)?;
    broker.create_topic(TOPIC, options.partitions.into(), TopicConfig::new())?;
    if options.is_transactional {
        broker.create_topic(INPUT_TOPIC, options.threads.into(), TopicConfig::new())?;
    }
    let producer = broker.producer(ProducerConfig::new())?;
    Ok(Box::new(Partitioned { broker, producer, options }))
}

fn to_producer_record<'a>(record: &'a KeyedRecord<'_>) -> ProducerRecord<'a> {
    ProducerRecord::new(TOPIC, record.value).key(&record.key).partition(record.partition.into())
}

impl Partitioned {
    fn transactional_writer(&self, thread: u8) -> Result<PartitionedWriter<'_>> {
        let producer = self.broker.producer(ProducerConfig::new().transactional_id(format!("producer-{thread}")))?;
        producer.init_transactions()?;
        let input = TopicPartition::new(INPUT_TOPIC, thread.into());
        let config = ConsumerConfig::new().group_id(format!("group-{thread}")).enable_auto_commit(false);
        let mut consumer = self.broker.consumer(config)?;
        consumer.assign(std::slice::from_ref(&input))?;
        let group = consumer.group_metadata()?;
        let mut position: Offset = 0;
        Ok(Box::new(move |records| {
            producer.begin_transaction()?;
            for record in records {
                producer.send(to_producer_record(record))?.detach();
            }
            position += 1;
            producer.send_offsets_to_transaction(&[(input.clone(), position.into())], &group)?;
            Ok(producer.commit_transaction()?)
        }))
    }
}

impl PartitionedLog for Partitioned {
    fn writer(&self, thread: u8) -> Result<PartitionedWriter<'_>> {
        if self.options.is_transactional {
            return self.transactional_writer(thread);
        }
        let mut acks = Vec::new();
        Ok(Box::new(move |records| {
            for record in records {
                acks.push(self.producer.send(to_producer_record(record))?);
            }
            Ok(acks.drain(..).try_for_each(|ack| ack.wait().map(drop))?)
        }))
    }

    fn count_and_close(self: Box<Self>) -> Result<u64> {
        let options = FetchOptions::new().isolation_level(IsolationLevel::ReadCommitted);
        let mut count = 0;
        for number in 0..self.options.partitions {
            let partition = self.broker.partition(&TopicPartition::new(TOPIC, number.into()))?;
            let (mut offset, end) = (0, partition.high_watermark()?);
            while offset < end {
                let records = partition.fetch(offset, &options)?.decode(true)?;
                (count, offset) = (count + records.len() as u64, records.next_offset());
            }
        }
        self.producer.close()?;
        self.broker.close()?;
        Ok(count)
    }
}
