//! The members of a share group on the first topic, which accept and release records, and sometimes outlast their locks.

use std::collections::BTreeSet;
use std::time::Duration;

use thalweg::queue::{AcknowledgeType, AcknowledgementMode, ShareConsumer};
use thalweg::scheduler::thread;
use thalweg::{Error, ErrorKind};

use super::Actors;
use crate::history::{LATENESS_MAX, Moment, STEP_TIME_MAX};
use crate::models::Span;
use crate::models::faults::Need;
use crate::models::read::{Read, Seen};
use crate::models::topics::{STABLE, TOPICS, partition_name};
use crate::plan::Feature;
use crate::process::Phase;
use crate::random::{millis, one_in, pick};
use crate::settings::value_of;

const GROUP: &str = "sharers";

impl Actors<'_> {
    pub(super) fn share(&self, _: usize) {
        while self.process.phase() < Phase::Closing {
            let config = self.process.plan.share_consumer_config(GROUP);
            let is_explicit = value_of::<String>("share.acknowledgement.mode", &config.to_properties()) == "explicit";
            if let Some(mut member) = self.join_share_group(|| self.broker.share_consumer(config)) {
                while self.process.phase() < Phase::Closing
                    && self.poll_and_acknowledge(&mut member, is_explicit).is_some()
                {
                    self.pause();
                }
            }
            thread::sleep(millis(&[10, 500]));
        }
    }

    fn join_share_group(&self, open: impl FnOnce() -> thalweg::Result<ShareConsumer>) -> Option<ShareConsumer> {
        self.process.open(Need::Shares, "join the share group", || {
            let mut member = open()?;
            member.subscribe(&[TOPICS[STABLE]]).map(|()| member)
        })
    }

    /// Returns the start of a poll, and a read for each of its records.
    fn poll_shared(&self, member: &mut ShareConsumer, timeout: Duration) -> Option<(Moment, Vec<Read>)> {
        let (process, start) = (self.process, self.process.now());
        let reads = process.call(Need::Shares, "poll the share group", || {
            let polled = member.poll(timeout)?;
            let reads = polled.iter().map(|record| {
                let empty = Read::new((STABLE, record.partition()), start, true, record.offset());
                Read { offsets: record.offset()..record.offset() + 1, records: vec![Seen::new(&record)], ..empty }
            });
            Ok(reads.collect::<Vec<_>>())
        })?;
        let (poll, models) = (Span { start, end: process.now() }, &mut *process.models());
        for read in &reads {
            models.logs.check_read(read, poll.end);
            models.shares.deliver(read.records[0].number, poll);
        }
        Some((start, reads))
    }

    fn poll_and_acknowledge(&self, member: &mut ShareConsumer, is_explicit: bool) -> Option<()> {
        let (process, lock_time) = (self.process, self.process.plan.times.record_lock);
        let timeout = millis(if process.phase() == Phase::Settling { &[20_000] } else { &[0, 300, 2000] });
        let (polled, reads) = self.poll_shared(member, timeout)?;
        let is_running = process.phase() == Phase::Running;
        if is_running && !reads.is_empty() && one_in(6) {
            thread::sleep(pick(&[lock_time - 2 * LATENESS_MAX, lock_time + LATENESS_MAX]));
        }
        let mut accepted = Vec::new();
        for read in &reads {
            let (Seen { number, offset, .. }, accepts) = (&read.records[0], !is_explicit || !is_running || !one_in(4));
            process.models().shares.begin_acknowledgement(*number, polled, accepts);
            accepted.extend(accepts.then_some(*number));
            if is_explicit {
                let kind = if accepts { AcknowledgeType::Accept } else { AcknowledgeType::Release };
                member.acknowledge_offset(&partition_name(read.place), *offset, kind).unwrap();
            }
        }
        let is_expected = |error: &Error| {
            let may_have_lost_lock = polled.time + lock_time <= process.now().time
                || process.plan.has(Feature::DeletedRecords)
                || process.is_disturbed(Need::Shares, polled);
            matches!(error.kind(), ErrorKind::InvalidRecordState { .. }) && may_have_lost_lock
        };
        let commit = || member.commit_sync()?.into_iter().try_for_each(|(_, result)| result);
        let what = accepted.iter().fold("accept shared".to_owned(), |what, number| format!("{what} record#{number}"));
        process.try_call(Need::Shares, what, is_expected, commit)?.ok()?;
        accepted.into_iter().for_each(|number| process.models().shares.confirm_acceptance(number, process.now()));
        Some(())
    }

    /// Checks that a new process delivers each record that no member has accepted, and no other.
    pub(super) fn audit_shares(&self) -> Option<()> {
        let config = self.process.plan.share_consumer_config(GROUP).max_poll_records(500);
        let config = config.share_acknowledgement_mode(AcknowledgementMode::Implicit);
        let logs = self.places().filter(|place| place.0 == STABLE).map(|place| self.read_whole_log(place, true));
        let logs: Vec<_> = logs.collect::<Option<_>>()?;
        let is_open = |number: &usize| !self.process.models().shares.may_be_accepted(*number);
        let mut missing: BTreeSet<_> = logs.iter().flat_map(Read::numbers).filter(is_open).collect();
        let mut member = self.join_share_group(|| self.broker.share_consumer(config))?;
        loop {
            let (_, reads) = self.poll_shared(&mut member, STEP_TIME_MAX)?;
            reads.iter().flat_map(Read::numbers).for_each(|number| _ = missing.remove(&number));
            let Some(number) = missing.first() else { return Some(()) };
            assert!(!reads.is_empty(), "D21: the share group does not deliver record#{number}");
        }
    }

    pub(super) fn settle_shares(&self) {
        for place in self.places().filter(|place| place.0 == STABLE && self.process.plan.has(Feature::ShareConsumers)) {
            let log = self.read_whole_log(place, true).unwrap();
            self.wait_until_none(|| {
                let skipped = log.numbers().find(|number| !self.process.models().shares.may_be_accepted(*number))?;
                Some(format!("D21: the share group has not delivered record#{skipped}"))
            });
        }
    }
}
