//! The interpreter for scenario scripts.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{
    Broker, BrokerConfig, ConsumerConfig, Durability, OffsetAndMetadata, ProducerConfig, ProducerRecord, TopicConfig,
    TopicPartition,
};

use super::member::Member;

/// A group counts as stable after this long without events.
const QUIET: Duration = Duration::from_millis(30);
/// The timeout of a step.
const LIMIT: Duration = Duration::from_secs(10);

/// The broker settings of `groups.sh`, plus those that only thalweg has.
const BROKER: &[(&str, &str)] = &[
    ("group.min.session.timeout.ms", "500"),
    ("group.consumer.min.session.timeout.ms", "500"),
    ("group.consumer.session.timeout.ms", "3000"),
    ("group.consumer.min.heartbeat.interval.ms", "50"),
    ("group.consumer.heartbeat.interval.ms", "50"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("offsets.topic.num.partitions", "5"),
    ("offsets.topic.durability", "os"),
];

/// A broker, its consumers, and the transcript of their events.
pub(crate) struct ScenarioRunner {
    /// Declared before the broker, so that the consumers are dropped first.
    members: BTreeMap<String, Member>,
    broker: Broker,
    _dir: tempfile::TempDir,
    transcript: String,
}

/// A timer for waits that end after a quiet period or at a timeout.
pub(crate) struct QuietTimer {
    start: Instant,
    since: Instant,
    seen: usize,
}

impl QuietTimer {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        QuietTimer { start: now, since: now, seen: 0 }
    }

    /// Returns whether the event count `count` has been unchanged for [`QUIET`].
    pub(crate) fn is_quiet(&mut self, count: usize) -> bool {
        if count != self.seen {
            (self.seen, self.since) = (count, Instant::now());
        }
        QUIET < self.since.elapsed()
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        LIMIT < self.start.elapsed()
    }
}

impl ScenarioRunner {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = BrokerConfig::from_properties(BROKER.iter().copied()).unwrap();
        let broker = Broker::open_with(dir.path(), config).unwrap();
        ScenarioRunner { members: BTreeMap::new(), broker, _dir: dir, transcript: String::new() }
    }

    /// Runs `script` and returns the transcript.
    pub(crate) fn run(mut self, script: &str) -> String {
        for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            self.transcript += &format!("> {line}\n");
            let words: Vec<_> = line.split(' ').collect();
            self.step(words[0], &words[1..]);
            for (name, member) in &self.members {
                for event in member.take_events().iter() {
                    self.transcript += &format!("{name} {event}\n");
                }
            }
        }
        self.transcript
    }

    fn step(&mut self, verb: &str, rest: &[&str]) {
        if verb.starts_with(char::is_uppercase) {
            return self.members.get_mut(verb).unwrap().attempt(rest[0], &rest[1..]);
        }
        match verb {
            "consumer" => {
                self.members.insert(rest[0].to_owned(), Member::new(&self.broker, rest[0], &rest[1..]));
            }
            "topic" => {
                let config = TopicConfig::new().durability(Durability::Os);
                self.broker.create_topic(rest[0], rest[1].parse().unwrap(), config).unwrap();
            }
            "add-partitions" => {
                self.broker.create_partitions(rest[0], rest[1].parse().unwrap()).unwrap();
            }
            "delete-topic" => self.broker.delete_topic(rest[0]).unwrap(),
            "produce" => self.produce(&partition(rest[0]), &rest[1..]),
            "delete-records" => {
                let partition = self.broker.partition(&partition(rest[0])).unwrap();
                partition.delete_records(rest[1].parse().unwrap()).unwrap();
            }
            "wait" => thread::sleep(Duration::from_millis(rest[0].parse().unwrap())),
            "committed" => self.committed(rest[0], rest[1]),
            "settle" => self.poll_until_stable(rest),
            _ => panic!("unknown step {verb}"),
        }
    }

    fn produce(&self, to: &TopicPartition, values: &[&str]) {
        let producer = self.broker.producer(ProducerConfig::new()).unwrap();
        for value in values {
            producer.send(ProducerRecord::new(to.topic(), value).partition(to.partition())).unwrap().detach();
        }
        producer.close().unwrap();
    }

    fn committed(&mut self, group: &str, topic: &str) {
        let consumer = self.broker.consumer(ConsumerConfig::new().group_id(group)).unwrap();
        let count = self.broker.topic(topic).unwrap().partitions();
        let partitions: Vec<_> = (0..count).map(|number| TopicPartition::new(topic, number)).collect();
        self.transcript += &offsets(consumer.committed(&partitions).unwrap());
        self.transcript.push('\n');
    }

    /// Polls the consumers in `goals` (`NAME=COUNT`) in turn, until each has that many partitions and no more events
    /// occur.
    fn poll_until_stable(&mut self, goals: &[&str]) {
        let goals: Vec<(&str, usize)> = goals
            .iter()
            .map(|goal| goal.split_once('=').unwrap())
            .map(|(name, count)| (name, count.parse().unwrap()))
            .collect();
        let mut timer = QuietTimer::new();
        loop {
            for (name, _) in &goals {
                self.members.get_mut(*name).unwrap().poll_and_rewind();
            }
            let members = || goals.iter().map(|(name, count)| (&self.members[*name], *count));
            let is_quiet = timer.is_quiet(members().map(|(member, _)| member.events()).sum());
            if is_quiet && members().all(|(member, count)| member.has(count)) {
                return;
            }
            if timer.has_timed_out() {
                return members().for_each(|(member, _)| member.record_unsettled());
            }
        }
    }
}

pub(crate) fn partition(name: &str) -> TopicPartition {
    let (topic, number) = name.rsplit_once('-').unwrap();
    TopicPartition::new(topic, number.parse().unwrap())
}

/// Formats offsets as `t-0=2:metadata t-1=none`.
pub(crate) fn offsets(offsets: impl IntoIterator<Item = (TopicPartition, Option<OffsetAndMetadata>)>) -> String {
    let text = |(partition, offset): (TopicPartition, Option<OffsetAndMetadata>)| match offset {
        None => format!("{partition}=none"),
        Some(offset) if offset.metadata().is_empty() => format!("{partition}={}", offset.offset()),
        Some(offset) => format!("{partition}={}:{}", offset.offset(), offset.metadata()),
    };
    offsets.into_iter().map(text).collect::<Vec<_>>().join(" ")
}
