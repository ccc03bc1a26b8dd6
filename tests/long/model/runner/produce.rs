//! The producer operations of a script.

use std::time::Duration;

use thalweg::{Ack, Durability, ErrorKind, Offset, Producer, ProducerConfig, ProducerRecord};

use super::op::{RecordSpec, SendWait};
use super::record::{HEADER_LEN, Record};
use super::run::{ScriptRun, TOPIC, name};

impl ScriptRun {
    fn producer(&mut self) -> &Producer {
        self.producer.get_or_insert_with(|| {
            // Use a very long linger time, so that the model can predict which records share a batch.
            let config = ProducerConfig::new().batch_size(self.setup.batch_size).linger(Duration::from_secs(3600));
            self.broker.as_ref().unwrap().producer(config).unwrap()
        })
    }

    pub(super) fn send(&mut self, records: &[RecordSpec], wait: SendWait) {
        for sent in records {
            self.sent += 1;
            self.send_one(sent.partition, Record::new(sent, self.sent));
            if wait == SendWait::Each {
                self.wait_for_last();
            }
        }
        if wait == SendWait::Flush {
            self.flush();
        }
    }

    fn send_one(&mut self, number: usize, record: Record) {
        let (key, value) = (record.key.clone(), record.value.clone());
        let empty = Vec::new();
        let mut to_send = match &value {
            Some(value) => ProducerRecord::new(TOPIC, value),
            None => ProducerRecord::tombstone(TOPIC, key.as_ref().unwrap_or(&empty)),
        };
        to_send = to_send.partition(number as i32).timestamp(record.timestamp);
        if let Some(key) = &key {
            to_send = to_send.key(key);
        }
        for (key, value) in &record.headers {
            to_send = to_send.header(key, value.as_ref());
        }
        let ack = self.producer().send(to_send).unwrap();
        let size = HEADER_LEN + record.size(record.timestamp, 0);
        let limit = self.setup.segment_bytes;
        if size > limit {
            assert_eq!(ack.wait().unwrap_err().kind(), &ErrorKind::RecordTooLarge { size, limit });
            return;
        }
        let offset = self.logs[number].send(record);
        // Each earlier wait in this partition lets the producer write one record immediately.
        let is_written_early = self.logs[number].end() <= offset && offset < self.partition(number).log_end().unwrap();
        if is_written_early && self.unused_waits[number] > 0 {
            self.unused_waits[number] -= 1;
            self.logs[number].write();
        }
        self.acks.push((ack, number, offset));
    }

    /// Waits for the last record sent, unless it was rejected.
    fn wait_for_last(&mut self) {
        let Some((ack, number, offset)) = self.acks.pop() else { return };
        self.logs[number].write();
        self.compare_ack(ack, number, offset);
        if self.setup.durability != Durability::Fsync {
            return;
        }
        // A wait that needs a sync also writes the open batches of the other partitions. It needs none if the flush
        // thread has already synced its batch.
        for other in 0..self.logs.len() {
            let last = self.acks.iter().rfind(|(_, number, _)| *number == other).map(|(_, _, offset)| *offset);
            if last.is_some_and(|offset| offset < self.partition(other).log_end().unwrap()) {
                self.logs[other].write();
            }
        }
    }

    pub(super) fn flush(&mut self) {
        self.producer().flush().unwrap();
        self.logs.iter_mut().for_each(|log| log.write());
        for (ack, number, offset) in std::mem::take(&mut self.acks) {
            self.compare_ack(ack, number, offset);
        }
    }

    /// Waits for all outstanding acknowledgements.
    pub(super) fn await_acks(&mut self) {
        if !self.acks.is_empty() {
            self.flush();
        }
    }

    fn compare_ack(&mut self, ack: Ack, number: usize, offset: Offset) {
        let sent = ack.wait().unwrap();
        self.unused_waits[number] = (self.unused_waits[number] + 1).min(8);
        assert_eq!((sent.partition, sent.offset), (name(number), offset));
        let record = self.logs[number].records.get(offset as usize);
        assert_eq!(Some(sent.timestamp), record.map(|record| record.timestamp));
        if self.setup.durability == Durability::Fsync {
            assert_eq!(sent.durability, Durability::Fsync);
        }
        assert!(offset < self.partition(number).high_watermark().unwrap(), "acknowledged records are visible");
    }
}
