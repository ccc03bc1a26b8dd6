//! The session's steps that send, commit and delete records.

use thalweg::simulation::Background;
use thalweg::{ConsumerConfig, Durability, Error, ErrorKind, Offset, ProducerRecord, TopicPartition};

use super::model::GROUP;
use super::session::{FaultSession, partition};

impl FaultSession<'_> {
    /// Sends `count` records of about `len` bytes to a partition, without waiting.
    pub(crate) fn send(&mut self, topic: &str, number: i32, count: usize, len: usize, durability: Durability) {
        self.step(|session| {
            if session.has_topic(topic) {
                session.send_now(&partition(topic, number), count, len, durability);
            }
        });
    }

    /// Sends records like [`send`](FaultSession::send), and then waits for all pending acknowledgements.
    pub(crate) fn send_and_wait(&mut self, topic: &str, number: i32, count: usize, len: usize) {
        self.send(topic, number, count, len, Durability::Os);
        self.wait_for_acks();
    }

    pub(crate) fn send_now(&mut self, name: &TopicPartition, count: usize, len: usize, durability: Durability) {
        for _ in 0..count {
            self.count += 1;
            let Some(log) = self.model.topics.get_mut(name.topic()).unwrap().logs.get_mut(name.partition() as usize)
            else {
                return; // a partition whose creation failed
            };
            let value = format!("{name} {} {}", self.count, "x".repeat(len));
            log.sent.push(value.clone());
            let number = log.sent.len() - 1;
            let record = ProducerRecord::new(name.topic(), &value).partition(name.partition()).durability(durability);
            let sent = self.open.as_ref().map(|(_, producer)| producer.send(record));
            match sent {
                Some(Ok(ack)) => self.pending.push((name.clone(), number, ack)),
                Some(Err(error)) => self.on_send_error(name, error),
                None => {}
            }
        }
    }

    pub(crate) fn wait_for_acks(&mut self) {
        self.step(FaultSession::wait_for_acks_now);
    }

    pub(crate) fn wait_for_acks_now(&mut self) {
        for (name, number, ack) in std::mem::take(&mut self.pending) {
            match ack.wait() {
                Ok(metadata) => {
                    let log = self.model.log(&name);
                    let mut violations = Vec::new();
                    if log.failed.is_some_and(|end| end <= metadata.offset) {
                        violations.push("a record was acknowledged after the partition failed");
                    }
                    let previous = log.acked.insert(metadata.offset, number).filter(|previous| *previous != number);
                    if previous.is_some() && (metadata.offset < log.durable || !log.has_failed_sync) {
                        violations.push("an offset was assigned to two records");
                    }
                    log.durable = log.durable.max(metadata.durable_offset);
                    if metadata.durability == Durability::Fsync {
                        log.durable = log.durable.max(metadata.offset + 1);
                    }
                    self.violations
                        .extend(violations.into_iter().map(|violations| format!("{violations}: {metadata:?}")));
                }
                Err(error) => self.on_send_error(&name, error),
            }
        }
    }

    fn on_send_error(&mut self, name: &TopicPartition, error: Error) {
        if matches!(error.kind(), ErrorKind::Storage { .. }) {
            let broker = self.broker().and_then(|broker| broker.partition(name).ok());
            let end = broker.map_or(Ok(0), |partition| partition.high_watermark()).unwrap_or(0);
            let log = self.model.log(name);
            log.failed.get_or_insert(end);
            log.has_failed_sync = true;
        }
        self.record_error("send", error);
    }

    pub(crate) fn commit(&mut self, topic: &str, number: i32, offset: Offset) {
        self.step(|session| {
            if session.has_topic(topic) {
                session.commit_now(&partition(topic, number), offset);
            }
        });
    }

    pub(crate) fn commit_now(&mut self, name: &TopicPartition, offset: Offset) {
        let Some(broker) = self.broker() else { return };
        let commit = || {
            let mut consumer = broker.consumer(ConsumerConfig::new().group_id(GROUP).enable_auto_commit(false))?;
            consumer.commit_sync_offsets(&[(name.clone(), offset.into())])
        };
        let outcome = commit();
        let commits = &mut self.model.log(name).commits;
        match outcome {
            Ok(()) => {
                *commits = (true, vec![offset]);
                if self.offsets_failed {
                    self.violations.push("a commit was acknowledged after the offsets topic failed".to_owned());
                }
            }
            Err(error) => {
                commits.1.push(offset);
                self.offsets_failed |= matches!(error.kind(), ErrorKind::Storage { .. });
                self.record_error("commit", error);
            }
        }
    }

    pub(crate) fn delete_records(&mut self, topic: &str, number: i32, before: Offset) {
        self.step(|session| {
            if !session.has_topic(topic) {
                return;
            }
            let name = partition(topic, number);
            let found = session.broker().unwrap().partition(&name).unwrap();
            let before = before.min(found.high_watermark().unwrap());
            let log = session.model.log(&name);
            log.start.1 = log.start.1.max(before);
            if session.call_with_retry("delete records", |_| found.delete_records(before)).is_some() {
                let log = session.model.log(&name);
                log.start.0 = log.start.0.max(before);
            }
        });
    }

    pub(crate) fn enforce_retention(&mut self) {
        self.step(|session| {
            let has_failed =
                session.call_with_retry("retention", |broker| Background::of(broker).enforce_retention()).is_none();
            let Some((broker, _)) = &session.open else { return };
            for (name, topic) in &mut session.model.topics {
                for (number, log) in topic.logs.iter_mut().enumerate() {
                    let Ok(found) = broker.partition(&partition(name, number as i32)) else { continue };
                    // A failed retention run may already have persisted its new log start.
                    let start = if has_failed { found.log_end() } else { found.log_start() };
                    log.start.1 = log.start.1.max(start.unwrap_or(0));
                }
            }
        });
    }
}
