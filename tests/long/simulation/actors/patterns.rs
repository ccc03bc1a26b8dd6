//! A group that subscribes by pattern to the second topic, which is deleted and created again.

use thalweg::scheduler::thread;
use thalweg::{Consumer, Error, ErrorKind};

use super::Actors;
use super::operator::is_missing_topic;
use crate::history::Moment;
use crate::models::faults::Need;
use crate::models::read::{Read, Seen};
use crate::models::topics::{CHANGING, TOPICS};
use crate::plan::Feature;
use crate::process::Phase;
use crate::random::{millis, one_in, pause};
use crate::settings::value_of;

const GROUP: &str = "pattern";

/// A pattern must match a whole name, so its second branch matches no topic.
const PATTERN: &str = "chang.*|stab";

struct Member {
    consumer: Consumer,
    is_committed_only: bool,
    joined: Moment,
}

impl Actors<'_> {
    pub(super) fn consume_by_pattern(&self, _: usize) {
        let process = self.process;
        while process.phase() < Phase::Closing {
            if let Some(mut member) = self.subscribe_by_pattern() {
                while (process.phase() == Phase::Settling || process.phase() == Phase::Running && !one_in(30))
                    && self.poll_by_pattern(&mut member).is_some()
                {
                    if process.phase() == Phase::Running {
                        pause(1);
                    }
                }
            }
            thread::sleep(millis(&[10, 1000]));
        }
    }

    fn subscribe_by_pattern(&self) -> Option<Member> {
        let (plan, joined) = (&self.process.plan, self.process.now());
        let mut settings = plan.group_settings(GROUP);
        settings.push(("enable.auto.commit", "true".to_owned()));
        settings.push(("auto.commit.interval.ms", millis(&[0, 200]).as_millis().to_string()));
        let config = plan.consumer_config(&plan.fetch_limits(), settings);
        let is_committed_only = value_of::<String>("isolation.level", &config.to_properties()) == "read_committed";
        let is_matched_by_group = plan.assignor.is_none() && one_in(2);
        self.process.open(Need::Offsets, "subscribe by pattern", || {
            let mut consumer = self.broker.consumer(config)?;
            match is_matched_by_group {
                true => consumer.subscribe_group_pattern(PATTERN, ())?,
                false => consumer.subscribe_pattern(PATTERN, ())?,
            }
            Ok(Member { consumer, is_committed_only, joined })
        })
    }

    fn poll_by_pattern(&self, member: &mut Member) -> Option<()> {
        let (process, joined) = (self.process, member.joined);
        let timeout = millis(if process.phase() == Phase::Settling { &[20_000] } else { &[0, 300, 2000] });
        let is_expected = |error: &Error| match error.kind() {
            // The group keeps a member that could not leave for a session.
            ErrorKind::GroupMaxSizeReached { .. } => {
                let is_first_process = process.models().is_first_process();
                let may_have_stale_member = !is_first_process || process.is_disturbed(Need::Offsets, process.start);
                process.plan.group_size_max == 2 && may_have_stale_member
            }
            kind if is_missing_topic(kind) => process.models().logs.topics.may_lack(CHANGING, joined),
            _ => process.explains(error, Need::Topic(CHANGING), joined),
        };
        let reads = process.try_call(Need::Offsets, "poll by pattern", is_expected, || {
            let polled = member.consumer.poll(timeout)?;
            let reads = polled.partitions().filter_map(|(name, records)| {
                assert_eq!(name.topic(), TOPICS[CHANGING], "the pattern does not match this topic");
                let records: Vec<_> = records.iter().map(|record| Seen::new(&record)).collect();
                let offsets = records.first()?.offset..records.last()?.offset + 1;
                // The consumer may have fetched the records at any time since it has joined.
                let empty = Read::new((CHANGING, name.partition()), joined, member.is_committed_only, 0);
                Some(Read { offsets, records, ..empty })
            });
            Ok(reads.collect::<Vec<_>>())
        });
        let (reads, models) = (reads?.ok()?, &mut *process.models());
        for read in &reads {
            models.logs.check_content(read);
            read.numbers().for_each(|number| models.group.consume(number));
        }
        Some(())
    }

    /// Checks that no position or commit of a deleted topic has made the group skip a record of its successor.
    pub(super) fn settle_pattern(&self) {
        if self.process.plan.has(Feature::PatternConsumers) {
            self.wait_for_pattern_group();
            self.recreate_topic();
            self.append_and_read(CHANGING);
            self.wait_for_pattern_group();
        }
    }

    fn wait_for_pattern_group(&self) {
        for place in self.places().filter(|place| place.0 == CHANGING) {
            self.wait_until_none(|| {
                // Each check reads the log again, because compaction and retention can remove unread records.
                let Some(log) = self.read_whole_log(place, true) else {
                    return Some(format!("{place:?} is unreadable"));
                };
                let skipped = log.numbers().find(|number| !self.process.models().group.has_consumed(*number))?;
                Some(format!("the group with a pattern has not consumed record#{skipped}"))
            });
        }
    }
}
