//! A consumer in a scenario.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::{Broker, Consumer, ConsumerConfig, ConsumerRecords, Offset, OffsetAndMetadata, Result, TopicPartition};

use super::observations::{EventLog, list};
use super::runner::{QuietTimer, offsets, partition};

/// Defaults for the settings that a script omits, as in `Groups.java`.
const DEFAULTS: &[(&str, &str)] = &[("auto.offset.reset", "earliest"), ("enable.auto.commit", "false")];
/// The timeout of each poll in a polling loop.
const POLL: Duration = Duration::from_millis(1);

/// A consumer, with the events that it has observed in the current step.
pub(crate) struct Member {
    /// `None` if creating the consumer failed, or after it was closed.
    consumer: Option<Consumer>,
    seen: EventLog,
}

impl Member {
    pub(crate) fn new(broker: &Broker, name: &str, settings: &[&str]) -> Self {
        let settings = settings.iter().map(|setting| setting.split_once('=').unwrap());
        let mut properties: BTreeMap<_, _> = DEFAULTS.iter().copied().chain([("client.id", name)]).collect();
        properties.extend(settings);
        if !properties.contains_key("group.protocol") {
            properties.entry("heartbeat.interval.ms").or_insert("50"); // below every session timeout
        }
        let consumer = ConsumerConfig::from_properties(properties).and_then(|config| broker.consumer(config));
        let seen = EventLog::default();
        let consumer = consumer.map_err(|error| seen.record_error(&error)).ok();
        Member { consumer, seen }
    }

    pub(crate) fn take_events(&self) -> Vec<String> {
        self.seen.take()
    }

    /// Returns the total number of events observed.
    pub(crate) fn events(&self) -> usize {
        self.seen.count()
    }

    /// Returns whether the consumer has joined its group and has `count` partitions.
    pub(crate) fn has(&self, count: usize) -> bool {
        self.seen.has_joined() && self.consumer.as_ref().unwrap().assignment().len() == count
    }

    pub(crate) fn record_unsettled(&self) {
        self.seen.record(format!("unsettled{}", list(&self.consumer.as_ref().unwrap().assignment())));
    }

    /// Runs a step of the script, and records its error, if any.
    pub(crate) fn attempt(&mut self, verb: &str, rest: &[&str]) {
        if let Err(error) = self.step(verb, rest) {
            self.seen.record_error(&error);
        }
    }

    fn step(&mut self, verb: &str, rest: &[&str]) -> Result<()> {
        match verb {
            "poll" => self.poll(rest.first().map_or(0, |count| count.parse().unwrap()))?,
            "await" => self.wait_for(rest[0]),
            "join" => self.join(),
            "on" => {
                self.seen.react(rest[0], &rest[1..]);
            }
            "close" => self.consumer.take().unwrap().close()?,
            _ => self.call(verb, rest)?,
        }
        Ok(())
    }

    /// Runs a step that is a single consumer call.
    fn call(&mut self, verb: &str, rest: &[&str]) -> Result<()> {
        let (consumer, seen) = (self.consumer.as_mut().unwrap(), &self.seen);
        let partitions = || rest.iter().map(|name| partition(name)).collect::<Vec<_>>();
        match verb {
            "subscribe" => consumer.subscribe_with(rest, seen.listener())?,
            "subscribe-pattern" => consumer.subscribe_pattern(rest[0], seen.listener())?,
            "unsubscribe" => consumer.unsubscribe()?,
            "assign" => consumer.assign(&partitions())?,
            "assignment" => seen.record(format!("has{}", list(&consumer.assignment()))),
            "seek" => consumer.seek(&partition(rest[0]), rest[1].parse::<Offset>().unwrap())?,
            "seek-to-beginning" => consumer.seek_to_beginning(&partitions())?,
            "seek-to-end" => consumer.seek_to_end(&partitions())?,
            "position" => {
                for name in partitions() {
                    seen.record_position(&name, consumer.position(&name)?);
                }
            }
            "pause" => consumer.pause(&partitions())?,
            "resume" => consumer.resume(&partitions())?,
            "paused" => seen.record(format!("paused{}", list(&consumer.paused()))),
            "commit" if rest.is_empty() => consumer.commit_sync()?,
            "commit" => consumer.commit_sync_offsets(&parse_offsets(rest))?,
            "commit-async" => {
                let seen = seen.clone();
                let ack = match rest {
                    [] => consumer.commit_async(),
                    _ => consumer.commit_async_offsets(&parse_offsets(rest)),
                };
                ack.on_complete(move |_, committed, outcome| seen.record_committed(committed, outcome));
            }
            "committed" => seen.record(format!("finds {}", offsets(consumer.committed(&partitions())?))),
            "wakeup" => consumer.waker().wake(),
            _ => panic!("unknown consumer step {verb}"),
        }
        Ok(())
    }

    /// Polls until `count` records have arrived. If `count` is 0, polls for a short time in which none should arrive.
    fn poll(&mut self, count: usize) -> Result<()> {
        let mut read: BTreeMap<TopicPartition, String> = BTreeMap::new();
        let (mut found, mut timer) = (0, QuietTimer::new());
        let outcome = loop {
            let records = match self.consumer.as_mut().unwrap().poll(POLL) {
                Ok(records) => records,
                Err(error) => break Err(error),
            };
            for record in records.iter() {
                let value = String::from_utf8_lossy(record.value().unwrap());
                *read.entry(record.topic_partition().clone()).or_default() += &format!(" {}:{value}", record.offset());
            }
            found += records.len();
            let is_over = if count == 0 { timer.is_quiet(0) } else { count <= found };
            if is_over || timer.has_timed_out() {
                break Ok(());
            }
        };
        for (partition, values) in read {
            self.seen.record(format!("reads {partition}{values}"));
        }
        outcome
    }

    /// Polls until `event` has been observed.
    fn wait_for(&mut self, event: &str) {
        let timer = QuietTimer::new();
        while !self.seen.has(event) && !timer.has_timed_out() {
            self.poll_and_rewind();
        }
    }

    /// Polls for a short time, after which the consumer has joined and the group waits for its other members.
    fn join(&mut self) {
        let mut timer = QuietTimer::new();
        while !timer.is_quiet(0) {
            self.poll_and_rewind();
        }
    }

    /// Polls once, and seeks back so that no position changes.
    pub(crate) fn poll_and_rewind(&mut self) {
        let consumer = self.consumer.as_mut().unwrap();
        match consumer.poll(POLL) {
            Ok(records) => rewind(consumer, &records),
            Err(error) => self.seen.record_error(&error),
        }
    }
}

fn rewind(consumer: &mut Consumer, records: &ConsumerRecords) {
    for (partition, records) in records.partitions() {
        consumer.seek(partition, records.iter().next().unwrap().offset()).unwrap();
    }
}

/// Parses offsets such as `t-0=2 t-1=3:metadata`.
fn parse_offsets(words: &[&str]) -> Vec<(TopicPartition, OffsetAndMetadata)> {
    let offset = |word: &&str| {
        let (name, offset) = word.split_once('=').unwrap();
        let (offset, metadata) = offset.split_once(':').unwrap_or((offset, ""));
        (partition(name), OffsetAndMetadata::new(offset.parse().unwrap()).with_metadata(metadata))
    };
    words.iter().map(offset).collect()
}
