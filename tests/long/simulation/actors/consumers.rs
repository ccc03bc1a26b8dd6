//! The members of a consumer group, which join, poll, commit, fall silent and leave.

use std::sync::{Arc, Mutex};

use thalweg::consumer::{ListenerResult, Rebalance, RebalanceListener};
use thalweg::scheduler::{reach, thread};
use thalweg::simulation::Background;
use thalweg::{ConsumerConfig, Error, ErrorKind, OffsetAndMetadata, TopicPartition};

use super::Actors;
use super::polls::{Poller, Positions};
use crate::history::{LATENESS_MAX, Moment};
use crate::models::faults::Need;
use crate::models::topics::{STABLE, TOPICS, partition_name};
use crate::plan::Feature;
use crate::process::{Phase, Process, lock};
use crate::random::{millis, one_in, pause};

pub(super) const GROUP: &str = "group";

struct Listener {
    process: Arc<Process>,
    member: usize,
    positions: Positions,
    assigned_at: Arc<Mutex<Option<Moment>>>,
}

impl RebalanceListener for Listener {
    fn on_partitions_assigned(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        let numbers = || partitions.iter().map(TopicPartition::partition);
        lock(&self.positions).extend(numbers().map(|number| (number, None)));
        if self.process.phase() < Phase::Closing {
            self.process.note(format!("member#{} gets the partitions {:?}", self.member, Vec::from_iter(numbers())));
            let (mut models, now) = (self.process.models(), self.process.now());
            models.group.assign(numbers(), self.member, now);
            *lock(&self.assigned_at) = Some(now);
        }
        Ok(())
    }

    fn on_partitions_revoked(&mut self, _: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        let is_revoked = |number| partitions.iter().any(|name| name.partition() == number);
        lock(&self.positions).retain(|number, _| !is_revoked(*number));
        self.process.note(format!("member#{} gives up {} partitions", self.member, partitions.len()));
        self.process.models().group.revoke(self.member, is_revoked, self.process.now());
        Ok(())
    }
}

impl Actors<'_> {
    pub(super) fn consume(&self, member: usize) {
        while self.process.phase() < Phase::Closing {
            self.process.models().group.begin_poll(member, self.process.now());
            self.join_and_poll(member);
            self.process.models().group.leave(member, self.process.now());
            thread::sleep(millis(&[10, 1000]));
            if self.process.plan.has(Feature::StaticMembers) && self.process.phase() < Phase::Closing {
                reach("a static member returns");
            }
        }
    }

    fn join_and_poll(&self, member: usize) -> Option<()> {
        let (process, plan) = (self.process, &self.process.plan);
        let mut poller = self.open_poller(Need::Offsets, plan.member_settings(GROUP, member))?;
        let (positions, assigned_at) = (Arc::clone(&poller.positions), Arc::clone(&poller.assigned_at));
        let listener = Listener { process: Arc::clone(process), member, positions, assigned_at };
        let subscribe = || poller.consumer.subscribe_with(&[TOPICS[STABLE]], listener);
        process.call(Need::Offsets, format!("member#{member} subscribes"), subscribe)?;
        while process.phase() == Phase::Settling || process.phase() == Phase::Running && !one_in(12) {
            self.poll_and_commit(&mut poller, member)?;
            if process.phase() == Phase::Running {
                pause(1); // afterwards, a reset may have left thousands of records to read again
            }
        }
        let is_refusal = |error: &Error| {
            let explains = |kind| process.models().group.explains_refusal(member, kind, process.now());
            // A consumer that closes cannot poll again, so it reports a rebalance as a commit that has failed for good.
            let is_final = matches!(error.kind(), ErrorKind::CommitFailed { .. });
            plan.has(Feature::AutoCommits)
                && (explains(error.kind()) || is_final && explains(&ErrorKind::RetriableCommitFailed))
        };
        process.try_call(Need::Offsets, format!("member#{member} closes"), is_refusal, || poller.consumer.close())?.ok()
    }

    fn poll_and_commit(&self, poller: &mut Poller, member: usize) -> Option<()> {
        let process = self.process;
        let timeout = millis(if process.phase() == Phase::Settling { &[20_000] } else { &[0, 300, 2000] });
        process.models().group.begin_poll(member, process.now());
        let (reads, offsets) = self.poll(poller, Need::Offsets, timeout)?;
        process.models().group.end_poll(member, timeout, process.now());
        reads.iter().flat_map(|read| read.numbers()).for_each(|number| process.models().group.consume(number));
        let leaves_commit = if process.plan.has(Feature::AutoCommits) { !one_in(6) } else { one_in(3) };
        if offsets.is_empty() || leaves_commit {
            return Some(());
        }
        if process.phase() == Phase::Running && process.plan.sometimes(Feature::ExpelledMembers, 4) {
            // Without its heartbeats, the consumer does not learn that it was expelled, so only the coordinator can refuse it.
            if !one_in(3) {
                Background::of(self.broker).stop_heartbeats(&poller.consumer);
            }
            process.note(format!("member#{member} falls silent"));
            let silent_since = process.now();
            process.models().group.fall_silent(member, silent_since);
            process.sleep_until_free(silent_since, process.plan.times.expulsion_time() + LATENESS_MAX / 10);
            return self.commit(poller, member, &offsets).and(None);
        }
        self.commit(poller, member, &offsets)
    }

    fn commit(
        &self,
        poller: &mut Poller,
        member: usize,
        offsets: &[(TopicPartition, OffsetAndMetadata)],
    ) -> Option<()> {
        let (process, start, mut what) = (self.process, self.process.now(), format!("member#{member} commits"));
        let is_expelled = process.models().group.is_expelled(member, start);
        is_expelled.then(|| reach("an expelled member commits"));
        for (name, offset) in offsets {
            process.models().group.commits(name.partition()).begin_write(Some(offset.offset()), start);
            what += &format!(" {} for partition#{}", offset.offset(), name.partition());
        }
        let commit = || match one_in(2) {
            true => poller.consumer.commit_sync_offsets(offsets),
            false => poller.consumer.commit_async_offsets(offsets).wait(),
        };
        let is_refusal = |error: &Error| process.models().group.explains_refusal(member, error.kind(), process.now());
        let result = process.try_call(Need::Offsets, what, is_refusal, commit)?;
        let waited = process.now().free_since(start);
        assert!(waited < process.plan.times.api_timeout + LATENESS_MAX, "a commit exceeds default.api.timeout.ms");
        assert!(!is_expelled || result.is_err(), "the expelled member#{member} has committed");
        // A commit that was retried can have been stored by an earlier attempt.
        let is_refused =
            result.as_ref().is_err_and(|error| is_refusal(error) && !process.is_disturbed(Need::Offsets, start));
        for (name, _) in offsets {
            let group = &mut process.models().group;
            match result {
                Ok(()) => group.commits(name.partition()).confirm_write(start, process.now()),
                Err(_) if is_refused => group.commits(name.partition()).cancel_write(start),
                Err(_) => {}
            }
        }
        Some(())
    }

    pub(super) fn audit_commits(&self) {
        for place @ (_, number) in self.places().filter(|place| place.0 == STABLE) {
            let (process, start, name) = (self.process, self.process.now(), [partition_name(place)]);
            let committed = process.call(Need::Offsets, format!("read the commit of partition#{number}"), || {
                let committed = self.broker.consumer(ConsumerConfig::new().group_id(GROUP))?.committed(&name)?;
                Ok(committed[0].1.as_ref().map(|offset| offset.offset()))
            });
            let end = process.call(Need::Read(place), "read the end", || self.broker.partition(&name[0])?.log_end());
            let Some((committed, end)) = committed.zip(end) else { continue };
            assert!(committed <= Some(end), "D7: the commit of partition#{number} is beyond its end");
            if process.plan.has(Feature::AutoCommits) {
                // The model cannot know which positions were committed, but no commit may pass a record that no poll has returned.
                let Some(log) = self.read_whole_log(place, true) else { continue };
                let passed = log.records.iter().filter(|record| Some(record.offset) < committed);
                let skipped = passed.map(|record| record.number).find(|it| !process.models().group.has_consumed(*it));
                assert!(skipped.is_none(), "D7: a commit of partition#{number} passes record#{}", skipped.unwrap());
                continue;
            }
            let mut models = process.models();
            let truncated_to = models.logs.truncated_to(place);
            models.group.check_committed(number, start, committed, truncated_to);
        }
    }

    pub(super) fn settle_group(&self) {
        for place in self.places().filter(|place| place.0 == STABLE && self.process.plan.has(Feature::Groups)) {
            let log = self.read_whole_log(place, true).unwrap();
            self.wait_until_none(|| {
                let skipped = log.numbers().find(|number| !self.process.models().group.has_consumed(*number))?;
                Some(format!("the group has not consumed record#{skipped} of partition#{}", place.1))
            });
            let Some(last) = log.records.last().filter(|_| self.process.plan.has(Feature::AutoCommits)) else {
                continue;
            };
            let consumer = self.broker.consumer(ConsumerConfig::new().group_id(GROUP)).unwrap();
            self.wait_until_none(|| {
                let committed = consumer.committed(&[partition_name(place)]).unwrap();
                let is_behind = committed[0].1.as_ref().is_none_or(|committed| committed.offset() <= last.offset);
                is_behind.then(|| format!("no automatic commit covers record#{}", last.number))
            });
        }
    }
}
