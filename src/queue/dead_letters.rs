//! What a group has given up: to be looked at, tried again, or dropped.

use std::time::Duration;

use super::deliveries::Deliveries;
use super::delivery::{Delivery, copy_of};
use crate::broker::Broker;
use crate::client::ProducerRecord;
use crate::config::{ProducerConfig, ShareConsumerConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::producer::{Ack, Producer};
use crate::share::DEAD_LETTER_PREFIX;
use crate::topic::FetchOptions;
use crate::types::{ConsumedRecord, Offset, Timestamp, TopicPartition};

/// A record that a share group has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Where the record was, and may still be.
    pub origin: TopicPartition,
    /// Its offset there.
    pub offset: Offset,
    /// Its own time.
    pub timestamp: Timestamp,
    /// The group that has given it up.
    pub group: String,
    /// How often it was delivered.
    pub delivery_count: i32,
    /// Why the last delivery failed.
    pub message: String,
    /// The dead letter itself, with the record's key, value and headers, and the time at which it was given up.
    pub letter: ConsumedRecord,
}

/// The result of [`Broker::redrive`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redriven {
    /// Records that were sent again.
    pub sent: usize,
    /// Dead letters without a copy whose record is gone.
    pub missing: usize,
}

impl DeadLetter {
    pub(super) fn new(letter: ConsumedRecord) -> Option<Self> {
        let header = |name: &str| {
            let name = format!("{DEAD_LETTER_PREFIX}errors.{name}");
            let (_, value) = letter.headers.iter().find(|(header, _)| *header == name)?;
            String::from_utf8(value.clone()?).ok()
        };
        Some(DeadLetter {
            origin: TopicPartition::new(header("topic")?, header("partition")?.parse().ok()?),
            offset: header("offset")?.parse().ok()?,
            timestamp: header("timestamp").and_then(|time| time.parse().ok()).unwrap_or(letter.timestamp),
            group: header("group")?,
            delivery_count: header("delivery.count").and_then(|count| count.parse().ok()).unwrap_or(0),
            message: header("message").unwrap_or_default(),
            letter,
        })
    }
}

/// Dead letters that are sent again with one wait.
const LETTERS_AT_A_TIME: usize = 500;

impl Broker {
    /// Returns the unhandled dead letters of a share group or queue, in the order of arrival. Reading them changes nothing.
    ///
    /// They are in the topic `dlq.<group>`. If the group has a different `errors.deadletterqueue.topic.name`, pass that name
    /// instead.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # fn main() -> thalweg::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let broker = thalweg::Broker::open(dir.path())?;
    /// let queue = broker.queue("mails")?;
    /// queue.push("to: nobody")?.wait()?;
    /// queue.take(Duration::from_secs(1))?.expect("there is one").reject("no such address").wait()?;
    /// while !queue.is_empty()? {}
    ///
    /// for letter in broker.dead_letters("mails")? {
    ///     println!("{} of {}: {}", letter.offset, letter.origin, letter.message);
    /// }
    /// broker.redrive("mails", |letter| letter.message.contains("address"), None)?; // the others stay
    /// assert_eq!((broker.dead_letters("mails")?.len(), queue.len()?), (0, 1));
    /// # broker.close()
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The error from reading the topic.
    pub fn dead_letters(&self, group: &str) -> Result<Vec<DeadLetter>> {
        self.engine().check_open()?;
        let Some(topic) = self.dead_letter_topic(group) else { return Ok(Vec::new()) };
        let mut letters = Vec::new();
        for number in 0..self.topic(&topic)?.partitions() {
            let partition = self.partition(&TopicPartition::new(topic.as_str(), number))?;
            let (mut offset, end) = (partition.log_start()?, partition.high_watermark()?);
            while offset < end {
                let records = partition.fetch(offset, &FetchOptions::new())?.decode(true)?;
                let shares = &self.engine().shares;
                for record in &records {
                    if !shares.is_done(&redrive_group(&topic), &partition, record.offset())? {
                        letters.extend(DeadLetter::new(copy_of(records.partition(), &record)));
                    }
                }
                if records.next_offset() <= offset {
                    break;
                }
                offset = records.next_offset();
            }
        }
        Ok(letters)
    }

    /// Resends the dead letters that `filter` selects, to their original topic or to the topic `to`. The others are kept.
    ///
    /// A resent record gets a new offset, and its delivery count starts again. It is durable when the call returns. A crash
    /// during the call can send a record twice.
    ///
    /// Other groups that read the topic also see the record again. Pass a different topic to avoid that. In each partition of
    /// dead letters, the call stops searching after 100,000 that it has to keep.
    ///
    /// # Errors
    ///
    /// - The error of [`Producer::send`] for the first record that could not be sent. That record is kept, and the others are
    ///   sent.
    /// - [`UnknownTopicOrPartition`](ErrorKind::UnknownTopicOrPartition) if the topic does not exist.
    pub fn redrive(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool, to: Option<&str>) -> Result<Redriven> {
        let producer = self.producer(ProducerConfig::new().max_request_size(i32::MAX as usize))?; // its topic had room
        let (mut redriven, mut failed) = (Redriven::default(), None);
        self.deal_with(group, filter, |letters| {
            let send = |letter| match &failed {
                Some(error) => Err(Error::clone(error)),
                None => self.send_again(&producer, letter, to).inspect_err(|error| {
                    failed = Some(error.clone()).filter(|error| !is_about_record(error));
                }),
            };
            let sent: Vec<_> = letters.iter().map(send).collect();
            let outcome = |sent: Result<Option<Ack>>| {
                match sent? {
                    Some(ack) => ack.wait().map(|_| redriven.sent += 1)?,
                    None => redriven.missing += 1,
                }
                Ok(())
            };
            sent.into_iter().map(outcome).collect()
        })?;
        Ok(redriven)
    }

    /// Discards the dead letters that `filter` selects, and returns their number. The change is durable when the call returns.
    ///
    /// Like [`redrive`](Broker::redrive), the call stops searching a partition after 100,000 dead letters that it has to keep.
    ///
    /// # Errors
    ///
    /// A disk error.
    pub fn discard(&self, group: &str, filter: impl Fn(&DeadLetter) -> bool) -> Result<usize> {
        let mut count = 0;
        self.deal_with(group, filter, |letters| {
            count += letters.len();
            letters.iter().map(|_| Ok(())).collect()
        })?;
        Ok(count)
    }

    /// Has `deal` do something with the letters that `filter` chooses, few at a time. Each is done with when that has worked.
    fn deal_with(
        &self,
        group: &str,
        filter: impl Fn(&DeadLetter) -> bool,
        mut deal: impl FnMut(&[DeadLetter]) -> Vec<Result<()>>,
    ) -> Result<()> {
        let Some(topic) = self.dead_letter_topic(group) else { return Ok(()) };
        let letters = self.letters_to_take(&topic)?;
        // Those that stay are held until the end, so that each is looked at once, and given back.
        let mut kept: Vec<Delivery> = Vec::new();
        let mut outcome = Ok(());
        loop {
            let (mut chosen, mut found) = (Vec::new(), Vec::new());
            while chosen.len() < LETTERS_AT_A_TIME
                && let Some(delivery) = letters.try_take()?
            {
                match DeadLetter::new(delivery.to_consumed()).filter(&filter) {
                    Some(letter) => {
                        found.push(letter);
                        chosen.push(delivery);
                    }
                    None => kept.push(delivery),
                }
            }
            if chosen.is_empty() {
                break;
            }
            let mut acks = Vec::new();
            for (delivery, dealt) in chosen.into_iter().zip(deal(&found)) {
                match dealt {
                    Ok(()) => acks.push(delivery.accept()),
                    Err(error) => {
                        kept.push(delivery);
                        outcome = outcome.and(Err(error));
                    }
                }
            }
            acks.into_iter().try_for_each(|ack| ack.wait())?;
        }
        kept.into_iter().for_each(|delivery| drop(delivery.postpone(Duration::ZERO)));
        outcome
    }

    /// The letters of a topic, for whoever deals with them: how far that has come is known as a share group's state.
    fn letters_to_take(&self, topic: &str) -> Result<Deliveries> {
        let config = ShareConsumerConfig::new()
            .group_id(redrive_group(topic))
            .errors_deadletterqueue_topic_name("")
            .share_delivery_count_limit(i32::from(i16::MAX))
            .share_retry_backoff(Duration::ZERO)
            .share_partition_max_record_locks(100_000);
        let mut consumer = self.share_consumer(config)?;
        consumer.subscribe(&[topic])?;
        Ok(consumer.into_deliveries())
    }

    /// Sends the record of a dead letter again; `None` if it has no copy and the record is gone.
    fn send_again(&self, producer: &Producer, dead: &DeadLetter, to: Option<&str>) -> Result<Option<Ack>> {
        let mut record = dead.letter.clone();
        if record.key.is_none() && record.value.is_none() {
            let Some(original) = self.original(dead)? else { return Ok(None) };
            record = original;
        }
        record.headers.retain(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX));
        record.timestamp = -1; // that of the new record
        let topic = to.unwrap_or_else(|| dead.origin.topic());
        self.engine().topics.get(topic)?; // a producer would wait for somebody to make it
        producer.send(ProducerRecord::forward(topic, &record)).map(Some)
    }

    fn original(&self, dead: &DeadLetter) -> Result<Option<ConsumedRecord>> {
        let read = || {
            let partition = self.partition(&dead.origin)?;
            partition.fetch(dead.offset, &FetchOptions::new().max_bytes(1))?.decode(true)
        };
        let records = match read() {
            Ok(records) => records,
            Err(error) if is_gone(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let record = records.iter().find(|record| record.offset() == dead.offset);
        Ok(record.map(|record| copy_of(records.partition(), &record)))
    }

    /// The topic with the dead letters of a group, if there is one.
    fn dead_letter_topic(&self, group: &str) -> Option<String> {
        // A queue's own topic has the name of its group: who looked for dead letters there would hold back its space.
        let topic = Some(group.to_owned()).filter(|_| !self.engine().coordinator.is_share_group(group));
        let names = [self.engine().shares.dead_letter_topic(group), Some(format!("dlq.{group}")), topic];
        names.into_iter().flatten().find(|name| self.engine().topics.get(name).is_ok())
    }
}

/// The group whose state says which letters of a topic were dealt with.
pub(super) fn redrive_group(topic: &str) -> String {
    format!("redrive.{topic}")
}

/// Whether others can be sent all the same. Else each of them would wait for as long as the first.
fn is_about_record(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnknownTopicOrPartition { .. }
            | ErrorKind::RecordTooLarge { .. }
            | ErrorKind::InvalidRecord { .. }
            | ErrorKind::InvalidTopic { .. }
    )
}

fn is_gone(error: &Error) -> bool {
    let kind = error.kind();
    matches!(
        kind,
        ErrorKind::OffsetOutOfRange { .. }
            | ErrorKind::UnknownTopicOrPartition { .. }
            | ErrorKind::CorruptRecord { .. }
    )
}
