//! A single-partition broker for benchmarks to write to and read from.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;
use thalweg::{AutoOffsetReset, Broker, BrokerConfig, Consumer, ConsumerConfig, Durability, FetchOptions, Offset};
use thalweg::{Partition, Producer, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

/// A broker with one partition and a producer.
pub(crate) struct Log {
    pub(crate) producer: Producer,
    pub(crate) partition: Arc<Partition>,
    pub(crate) name: TopicPartition,
    pub(crate) broker: Broker,
    _directory: Option<TempDir>,
}

impl Log {
    pub(crate) fn new(topic: TopicConfig, producer: ProducerConfig) -> Self {
        let directory = super::directory();
        let log = Log::open(directory.path(), topic, producer);
        Log { _directory: Some(directory), ..log }
    }

    /// Creates a log in mode `os` that holds `count` records with the same value.
    pub(crate) fn filled(count: usize, value: &[u8]) -> Self {
        let log = Log::new(os(), ProducerConfig::new());
        log.send(count, value);
        log.producer.flush().unwrap();
        log
    }

    /// Opens the log in `directory`, and creates its topic if it does not exist.
    pub(crate) fn open(directory: &Path, topic: TopicConfig, producer: ProducerConfig) -> Self {
        let broker = Broker::open_with(directory, BrokerConfig::new().fetch_max_bytes(i32::MAX as usize)).unwrap();
        if broker.topics().is_empty() {
            broker.create_topic("t", 1, topic).unwrap();
        }
        let (producer, name) = (broker.producer(producer).unwrap(), TopicPartition::new("t", 0));
        Log { producer, partition: broker.partition(&name).unwrap(), name, broker, _directory: None }
    }

    /// Sends `value` `count` times, without waiting for acknowledgements.
    pub(crate) fn send(&self, count: usize, value: &[u8]) {
        (0..count).for_each(|_| self.producer.send(ProducerRecord::new("t", value)).unwrap().detach());
    }

    /// Sends `value` `count` times with at most `outstanding` unacknowledged records, and waits for all at the end.
    pub(crate) fn stream(&self, count: usize, value: &[u8], outstanding: Option<usize>) {
        let Some(outstanding) = outstanding else {
            self.send(count, value);
            return self.producer.flush().unwrap();
        };
        let mut acks = VecDeque::with_capacity(outstanding + 1);
        for _ in 0..count {
            acks.push_back(self.producer.send(ProducerRecord::new("t", value)).unwrap());
            if outstanding < acks.len() {
                acks.pop_front().unwrap().wait().unwrap();
            }
        }
        self.producer.flush().unwrap();
        acks.into_iter().for_each(|ack| _ = ack.wait().unwrap());
    }

    pub(crate) fn append(&self, value: &[u8]) {
        self.producer.send(ProducerRecord::new("t", value)).unwrap().wait().unwrap();
    }

    pub(crate) fn end(&self) -> Offset {
        self.partition.high_watermark().unwrap()
    }

    /// Returns all readable batches in their stored form.
    pub(crate) fn slices(&self) -> Vec<Bytes> {
        let options = FetchOptions::new().max_bytes(i32::MAX as usize).max_partition_bytes(i32::MAX as usize);
        let (mut slices, mut offset) = (Vec::new(), self.partition.log_start().unwrap());
        while offset < self.end() {
            let fetched = self.partition.fetch(offset, &options).unwrap();
            slices.extend(fetched.slices());
            offset = fetched.next_offset();
        }
        slices
    }

    /// Reads the whole log batch by batch and verifies checksums. Returns the sum of `touch` over all values.
    #[inline]
    pub(crate) fn batches(&self, options: &FetchOptions, touch: impl Fn(&[u8]) -> u64) -> u64 {
        let (end, mut offset, mut total) = (self.end(), 0, 0_u64);
        while offset < end {
            let fetched = self.partition.fetch(offset, options).unwrap();
            let mut batches = fetched.batches(true);
            while let Some(records) = batches.next_batch().unwrap() {
                for record in records {
                    total = total.wrapping_add(touch(record.value().unwrap_or_default()));
                }
            }
            offset = batches.next_offset();
        }
        total
    }

    /// Reads like [`batches`](Log::batches), but decodes whole fetches, and only within `range`.
    #[inline]
    pub(crate) fn decode(&self, range: Range<Offset>, options: &FetchOptions, touch: impl Fn(&[u8]) -> u64) -> u64 {
        let (mut offset, mut total) = (range.start, 0_u64);
        while offset < range.end {
            let records = self.partition.fetch(offset, options).unwrap().decode(true).unwrap();
            for record in &records {
                total = total.wrapping_add(touch(record.value().unwrap_or_default()));
            }
            offset = records.next_offset();
        }
        total
    }

    /// Reads like [`batches`](Log::batches), but through a consumer.
    #[inline]
    pub(crate) fn poll(&self, consumer: &mut Consumer, touch: impl Fn(&[u8]) -> u64) -> u64 {
        consumer.seek(&self.name, 0).unwrap();
        let (end, mut seen, mut total) = (self.end(), 0, 0_u64);
        while seen < end {
            for record in consumer.poll(Duration::ZERO).unwrap().iter() {
                total = total.wrapping_add(touch(record.value().unwrap_or_default()));
                seen += 1;
            }
        }
        total
    }

    /// Returns a consumer that starts at the first record.
    pub(crate) fn consumer(&self, max_poll_records: usize) -> Consumer {
        let config = ConsumerConfig::new().auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = self.broker.consumer(config.max_poll_records(max_poll_records)).unwrap();
        consumer.assign(std::slice::from_ref(&self.name)).unwrap();
        consumer
    }
}

pub(crate) fn os() -> TopicConfig {
    TopicConfig::new().durability(Durability::Os)
}

/// Returns producer settings that write each record immediately.
pub(crate) fn no_linger() -> ProducerConfig {
    ProducerConfig::new().linger(Duration::ZERO)
}

/// Returns the partition's segment files, sorted by offset.
pub(crate) fn segments(directory: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(directory.join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect();
    files.sort();
    files
}
