//! Replay of random event sequences that were recorded from Kafka's coordinator. This coordinator must give the same
//! responses and write the same records.
//!
//! `tests/kafka/ConsumerGroupStories.java` generates the traces. A line is an event (`topic`, `delete`, `now`, `heartbeat`,
//! `fence`), the response to a heartbeat (`answer`, `refused`), or a record that the event produces.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use uuid::Uuid;

use super::test_assignor::ModuloAssignor;
use super::test_topics::TestTopics;
use crate::clock::{Clock, SystemClock};
use crate::collections::SortedSet;
use crate::group::event::{ConsumerHeartbeat, EventTime, GroupError, LeavingMember, MemberIdentity};
use crate::group::modern::config::ConsumerProtocolConfig;
use crate::group::modern::group::ConsumerProtocolGroup;
use crate::group::record::{CoordinatorRecord, TopicIdPartition};
use crate::sync::Arc;

#[test]
fn responses_and_records_match_kafka_traces() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/kafka-4.4.0-consumer-groups/stories.txt");
    let text = fs::read_to_string(path).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    lines.reverse();
    while let Some(title) = lines.pop() {
        assert!(title.starts_with("story"), "{title}");
        TraceReplay::new(title).replay(&mut lines);
    }
}

struct TraceReplay {
    title: String,
    group: ConsumerProtocolGroup,
    topics: TestTopics,
    start: Instant,
    now: EventTime,
}

impl TraceReplay {
    fn new(title: &str) -> Self {
        let config =
            ConsumerProtocolConfig { max_group_size: 5, ..ConsumerProtocolConfig::new(vec![Arc::new(ModuloAssignor)]) };
        let start = SystemClock.instant();
        let now = EventTime { instant: start, timestamp: START };
        let group = ConsumerProtocolGroup::new("g", Arc::new(config));
        TraceReplay { title: title.to_owned(), group, topics: TestTopics::default(), start, now }
    }

    /// Replays the events up to the start of the next trace. `lines` is in reverse order.
    fn replay(&mut self, lines: &mut Vec<&str>) {
        while let Some(line) = lines.pop_if(|line| !line.starts_with("story")) {
            let location = format!("{}, {line}, line {} from the end", self.title, lines.len());
            let words: Vec<_> = line.split(' ').collect();
            match words[..] {
                ["topic", name, id, partitions] => {
                    self.topics.set_with_id(name, Uuid::parse_str(id).unwrap(), partitions.parse().unwrap());
                }
                ["delete", name] => self.topics.delete(name),
                ["now", timestamp] => {
                    let timestamp: i64 = timestamp.parse().unwrap();
                    let passed = Duration::from_millis((timestamp - START).unsigned_abs());
                    self.now = EventTime { instant: self.start + passed, timestamp };
                    let deadlines = self.group.deadlines(self.now);
                    let expired = deadlines.filter(|(_, deadline)| *deadline <= self.now.instant);
                    let expired: SortedSet<_> = expired.filter_map(|(member_id, _)| member_id).collect();
                    let follows = |line: &&&str| ["fence", "record", "state"].iter().any(|word| line.starts_with(word));
                    let events = lines.iter().rev().take_while(follows);
                    let fenced: SortedSet<_> = events.filter_map(|line| line.strip_prefix("fence ")).collect();
                    assert_eq!(expired, fenced, "{location}");
                }
                ["fence", member_id] => {
                    let records = self.group.member_removal_records(&[member_id.to_owned()], &self.topics, self.now);
                    self.check_records(records, lines, &location);
                }
                ["beat", ..] => {
                    let expected = lines.pop().unwrap();
                    if expected == "refused GROUP_ID_NOT_FOUND" {
                        assert!(self.group.persisted_state.has_no_records(), "{location}");
                        continue;
                    }
                    let (answer, records) = self.heartbeat(&words[1..]);
                    assert_eq!(answer, expected, "{location}");
                    if answer.starts_with("answer") {
                        self.check_records(records, lines, &location);
                    }
                }
                ["commit", member_id, epoch, partition, verdict] => {
                    let committed = self.commit(optional(member_id), epoch.parse().unwrap(), partition);
                    assert_eq!(committed.as_ref().map_or_else(kafka_name, |()| "ok"), verdict, "{location}");
                }
                _ => panic!("{location}"),
            }
        }
    }

    /// Sends the heartbeat that `words` describe. Returns the response in the trace's text format, and the records.
    fn heartbeat(&mut self, words: &[&str]) -> (String, Vec<CoordinatorRecord>) {
        let [member_id, epoch, instance_id, timeout, topics, owned] = words[..] else { panic!("{words:?}") };
        let instance_id = optional(instance_id);
        let epoch = epoch.parse().unwrap();
        let outcome = if epoch < 0 {
            let (member_id, instance_id) = (Some(member_id.to_owned()), instance_id.map(str::to_owned));
            let leaving = LeavingMember { member_id, instance_id };
            let left = self.group.leave(&leaving, epoch == -2, &self.topics, self.now);
            left.map(|records| (records, format!("answer {epoch} -")))
        } else {
            let request = ConsumerHeartbeat {
                member_id: member_id.to_owned(),
                member_epoch: epoch,
                instance_id: instance_id.map(str::to_owned),
                rebalance_timeout: optional(timeout).map(|ms| Duration::from_millis(ms.parse().unwrap())),
                topics: optional(topics).map(|topics| list(topics).map(str::to_owned).collect()),
                owned_partitions: optional(owned).map(|owned| list(owned).map(partition).collect()),
                client_id: format!("c-{member_id}"),
                client_host: "localhost/127.0.0.1".to_owned(),
                ..ConsumerHeartbeat::default()
            };
            let result = self.group.heartbeat(&request, &self.topics, self.now);
            result.map(|(records, answer)| {
                let assignment = answer.assignment.map_or("-".to_owned(), |partitions| text(&partitions));
                (records, format!("answer {} {assignment}", answer.member_epoch))
            })
        };
        match outcome {
            Ok((records, answer)) => (answer, records),
            Err(error) => (format!("refused {}", kafka_name(&error)), Vec::new()),
        }
    }

    fn commit(&self, member_id: Option<&str>, generation: i32, partition: &str) -> Result<(), GroupError> {
        let member = member_id.map(|id| MemberIdentity { member_id: id.to_owned(), instance_id: None, generation });
        self.group.validate_offset_commit(member.as_ref(), [Some(self::partition(partition))])
    }

    /// Compares `records` with those in the trace, and applies them. Both are sorted first, because Kafka's order
    /// depends on hash maps.
    fn check_records(&mut self, records: Vec<CoordinatorRecord>, lines: &mut Vec<&str>, location: &str) {
        let mut expected = Vec::new();
        while let Some(line) = lines.pop_if(|line| line.starts_with("record")) {
            let words: Vec<_> = line.split(' ').collect();
            let value = optional(words[2]).map(hex);
            expected.push(CoordinatorRecord::decode(&hex(words[1]), value.as_deref()).unwrap());
        }
        let mut sorted = records.clone();
        for records in [&mut expected, &mut sorted] {
            records.sort_by_key(|record| {
                let mut key = Vec::new();
                record.encode(&mut key, &mut Vec::new()).unwrap();
                key
            });
        }
        assert_eq!(sorted, expected, "{location}");
        for record in records {
            let CoordinatorRecord::ConsumerGroup { record, .. } = record else { panic!("{record:?}") };
            self.group.apply(record, self.now);
        }
        let group = &self.group.persisted_state;
        let state = format!("state {:?} {} {}", group.state(), group.epoch(), group.target_epoch().epoch);
        assert_eq!(lines.pop(), Some(&*state), "{location}");
    }
}

/// Parses an optional field of a trace line. `-` means absent, and `=` means an empty list.
fn optional(word: &str) -> Option<&str> {
    Some(word).filter(|word| *word != "-")
}

fn list(word: &str) -> impl Iterator<Item = &str> {
    word.split(',').filter(|item| *item != "=")
}

/// Parses `topic:partition`, where `topic` is the low half of the topic id.
fn partition(word: &str) -> TopicIdPartition {
    let (topic, partition) = word.split_once(':').unwrap();
    TopicIdPartition {
        topic_id: Uuid::from_u64_pair(0x1122, topic.parse().unwrap()),
        partition: partition.parse().unwrap(),
    }
}

fn text(partitions: &SortedSet<TopicIdPartition>) -> String {
    let items =
        partitions.iter().map(|partition| format!("{}:{:02}", partition.topic_id.as_u64_pair().1, partition.partition));
    let items: Vec<_> = items.collect();
    if items.is_empty() { "=".to_owned() } else { items.join(",") }
}

fn kafka_name(error: &GroupError) -> &'static str {
    match error {
        GroupError::UnknownMemberId => "UNKNOWN_MEMBER_ID",
        GroupError::FencedMemberEpoch => "FENCED_MEMBER_EPOCH",
        GroupError::StaleMemberEpoch => "STALE_MEMBER_EPOCH",
        GroupError::FencedInstanceId => "FENCED_INSTANCE_ID",
        GroupError::UnreleasedInstanceId => "UNRELEASED_INSTANCE_ID",
        GroupError::GroupMaxSizeReached { .. } => "GROUP_MAX_SIZE_REACHED",
        other => panic!("{other:?}"),
    }
}

fn hex(digits: &str) -> Vec<u8> {
    let pairs = digits.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).unwrap());
    pairs.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

/// The timestamp at which each trace starts, in milliseconds.
const START: i64 = 1_700_000_000_000;
