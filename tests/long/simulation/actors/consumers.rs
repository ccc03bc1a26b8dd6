//! The members of a consumer group, which join, poll, commit and leave.

use std::sync::Arc;

use thalweg::consumer::{ListenerResult, Rebalance, RebalanceListener};
use thalweg::scheduler::thread;
use thalweg::{Consumer, ConsumerConfig, ErrorKind, TopicPartition};

use super::Actors;
use super::operator::{TOPICS, partition_name};
use crate::executor::block_on;
use crate::models::logs::Read;
use crate::plan::Feature;
use crate::process::{Phase, Process};
use crate::random::{millis, one_in, pause, pick};

pub(super) const GROUP: &str = "group";

struct Listener {
    process: Arc<Process>,
    member: usize,
}

impl RebalanceListener for Listener {
    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        for partition in partitions.iter().filter(|_| self.process.phase() < Phase::Closing) {
            self.process.note(format!("member#{} gets {partition}", self.member));
            self.process.models().group.assign(partition.partition(), self.member, self.process.is_faulty());
        }
        Ok(())
    }

    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.process.note(format!("member#{} gives up {} partitions", self.member, partitions.len()));
        self.process
            .models()
            .group
            .revoke(self.member, |number| partitions.iter().any(|name| name.partition() == number));
        Ok(())
    }
}

impl Actors<'_> {
    pub(super) fn consume(&self, member: usize) {
        while self.process.phase() < Phase::Closing {
            self.join_and_poll(member);
            self.process.models().group.revoke(member, |_| true);
            thread::sleep(millis(&[10, 1000]));
        }
    }

    fn join_and_poll(&self, member: usize) -> Option<()> {
        let (process, is_committed_only) = (self.process, one_in(2));
        let mut properties = vec![
            ("group.id", GROUP),
            ("group.protocol", process.plan.group_protocol),
            ("auto.offset.reset", "earliest"),
            ("enable.auto.commit", "false"),
            ("default.api.timeout.ms", "10000"),
            ("max.poll.records", pick(&["2", "500"])),
            ("fetch.min.bytes", pick(&["1", "300"])),
            ("isolation.level", if is_committed_only { "read_committed" } else { "read_uncommitted" }),
        ];
        properties.extend(process.plan.assignor.map(|name| ("partition.assignment.strategy", name)));
        let config = ConsumerConfig::from_properties(properties).unwrap();
        let mut consumer = process.open(&format!("member#{member} subscribes"), || {
            let mut consumer = self.broker.consumer(config)?;
            consumer.subscribe_with(&[TOPICS[0]], Listener { process: Arc::clone(process), member }).map(|()| consumer)
        })?;
        while process.phase() == Phase::Settling || process.phase() == Phase::Running && !one_in(12) {
            self.poll_and_commit(&mut consumer, is_committed_only)?;
            pause();
        }
        process.call(format!("member#{member} closes"), || consumer.close())
    }

    fn poll_and_commit(&self, consumer: &mut Consumer, is_committed_only: bool) -> Option<()> {
        let (process, start, mut offsets) = (self.process, self.process.now(), Vec::new());
        let timeout = millis(if process.phase() == Phase::Settling { &[20_000] } else { &[0, 300, 2000] });
        let reads = process.call("poll", || {
            let polled = if one_in(3) { block_on(consumer.poll_async(timeout)) } else { consumer.poll(timeout) }?;
            offsets = polled.next_offsets();
            let reads = polled.partitions().filter_map(|(name, records)| {
                let records: Vec<_> =
                    records.iter().map(|record| (record.offset(), record.value().unwrap().to_vec())).collect();
                let offsets = records.first()?.0..records.last()?.0 + 1;
                Some(Read { place: (0, name.partition()), start, is_committed_only, offsets, records })
            });
            Ok(reads.collect::<Vec<_>>())
        })?;
        for read in &reads {
            let mut models = process.models();
            models.logs.check_read(read, process.now());
            read.numbers().for_each(|number| models.group.consume(number));
        }
        if offsets.is_empty() || one_in(3) {
            return Some(());
        }
        let (start, mut what) = (process.now(), "commit".to_owned());
        for (name, offset) in &offsets {
            process.models().group.commits(name.partition()).begin_write(Some(offset.offset()), start);
            what += &format!(" {} for partition#{}", offset.offset(), name.partition());
        }
        let commit = || {
            if one_in(2) {
                consumer.commit_sync_offsets(&offsets)
            } else {
                consumer.commit_async_offsets(&offsets).wait()
            }
        };
        let is_expected = |kind: &ErrorKind| {
            matches!(
                kind,
                ErrorKind::RebalanceInProgress { .. }
                    | ErrorKind::CommitFailed { .. }
                    | ErrorKind::RetriableCommitFailed
            )
        };
        if process.try_call(what, is_expected, commit)?.is_ok() {
            for (name, _) in &offsets {
                process.models().group.commits(name.partition()).confirm_write(start, process.now());
            }
        }
        Some(())
    }

    pub(super) fn audit_commits(&self) {
        for number in 0..self.process.plan.partitions {
            let (start, name) = (self.process.now(), [partition_name((0, number))]);
            let found = self.process.call(format!("read the commit and the end of partition#{number}"), || {
                let committed = self.broker.consumer(ConsumerConfig::new().group_id(GROUP))?.committed(&name)?;
                Ok((committed[0].1.as_ref().map(|offset| offset.offset()), self.broker.partition(&name[0])?.log_end()?))
            });
            let Some((committed, end)) = found else { continue };
            assert!(committed <= Some(end), "D7: the commit of partition#{number} is beyond its end");
            let mut models = self.process.models();
            let truncated_to = models.logs.truncated_to((0, number));
            models.group.check_committed(number, start, committed, truncated_to);
        }
    }

    pub(super) fn settle_group(&self) {
        for place in self.places().filter(|place| place.0 == 0 && self.process.plan.has(Feature::Groups)) {
            let log = self.read_whole_log(&partition_name(place), place, true).unwrap();
            self.wait_until_none(|| {
                let skipped = log.numbers().find(|number| !self.process.models().group.has_consumed(*number))?;
                Some(format!("the group has not consumed record#{skipped} of partition#{}", place.1))
            });
        }
    }
}
