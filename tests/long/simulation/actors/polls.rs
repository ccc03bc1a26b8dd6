//! Polls of the first topic, and a consumer outside any group that seeks between them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::scheduler::reach;
use thalweg::{Consumer, Error, ErrorKind, Offset, OffsetAndMetadata, TopicPartition};

use super::Actors;
use super::readers::read_to_end;
use crate::allowances::Allowance;
use crate::executor::block_on;
use crate::history::Moment;
use crate::models::Span;
use crate::models::faults::Need;
use crate::models::fetches::{Answer, LATENESS_MAX, Limits};
use crate::models::read::{Read, Seen};
use crate::models::topics::{STABLE, partition_name};
use crate::process::{Phase, lock};
use crate::random::{below, millis, one_in, pick};
use crate::settings::value_of;

/// The assigned partitions of a consumer, each with the offset from which it must continue if that is known.
pub(super) type Positions = Arc<Mutex<BTreeMap<i32, Option<Offset>>>>;

pub(super) struct Poller {
    pub(super) consumer: Consumer,
    pub(super) positions: Positions,
    /// When a rebalance has last given the consumer its partitions.
    pub(super) assigned_at: Arc<Mutex<Option<Moment>>>,
    limits: Limits,
    is_committed_only: bool,
    records_max: usize,
    opened: Moment,
    /// When the last poll that returned records has ended, unless it may have left some in the consumer's buffer.
    drained_at: Option<Moment>,
    /// When the first of the latest polls that have all returned records has begun.
    first_poll_with_records: Option<Moment>,
    last_poll_start: Moment,
}

/// The records of a poll, and the offsets that a commit of them needs.
type Polled = (Vec<Read>, Vec<(TopicPartition, OffsetAndMetadata)>);

impl Actors<'_> {
    pub(super) fn open_poller(&self, need: Need, settings: Vec<(&'static str, String)>) -> Option<Poller> {
        let limits = self.process.plan.fetch_limits();
        let config = self.process.plan.consumer_config(&limits, settings);
        let properties = config.to_properties();
        let is_committed_only = value_of::<String>("isolation.level", &properties) == "read_committed";
        let records_max = value_of("max.poll.records", &properties);
        let what = format!("open a consumer of {records_max} records with {limits:?}");
        let consumer = self.process.open(need, &what, || self.broker.consumer(config))?;
        let (limits, positions, opened) = (self.with_limit_of_broker(limits), Positions::default(), self.process.now());
        let (drained_at, first_poll_with_records) = (Some(opened), None);
        Some(Poller {
            consumer,
            positions,
            assigned_at: Arc::default(),
            limits,
            is_committed_only,
            records_max,
            opened,
            drained_at,
            first_poll_with_records,
            last_poll_start: opened,
        })
    }

    /// Polls, and checks the records, their size and the time that the call has taken.
    pub(super) fn poll(&self, poller: &mut Poller, need: Need, timeout: Duration) -> Option<Polled> {
        let (process, consumer, before) = (self.process, &mut poller.consumer, lock(&poller.positions).clone());
        let (mut call, mut offsets) = (Span { start: process.now(), end: Moment::NEVER }, Vec::new());
        // A poll that has records returns them, and keeps the error of another partition for a later poll.
        let errors_since = poller.first_poll_with_records.take().unwrap_or(call.start);
        // A join continues between two polls, and the second reports its failure.
        let joining_since = std::mem::replace(&mut poller.last_poll_start, call.start);
        let is_expected = |error: &Error| {
            if matches!(error.kind(), ErrorKind::GroupMaxSizeReached { .. }) {
                reach("a full group refuses a member");
                return process.models().group.may_be_full(poller.opened);
            }
            if matches!(error.kind(), ErrorKind::UnreleasedInstanceId { .. }) {
                return process.models().group.may_hold_instance_id();
            }
            self.places().any(|place| place.0 == STABLE && process.explains(error, Need::Append(place), errors_since))
                || need == Need::Offsets && process.explains(error, need, joining_since)
        };
        let (mut end, mut is_async) = (Moment::NEVER, false);
        let reads = process.try_call(need, format!("poll for {timeout:?}"), is_expected, || {
            is_async = one_in(3);
            let polled = if is_async { block_on(consumer.poll_async(timeout)) } else { consumer.poll(timeout) }?;
            (end, offsets) = (process.now(), polled.next_offsets());
            let reads = polled.partitions().filter_map(|(name, records)| {
                let records: Vec<_> = records.iter().map(|record| Seen::new(&record)).collect();
                let offsets = records.first()?.offset..records.last()?.offset + 1;
                let empty = Read::new((STABLE, name.partition()), call.start, poller.is_committed_only, 0);
                Some(Read { offsets, records, ..empty })
            });
            Ok(reads.collect::<Vec<_>>())
        });
        let (mut reads, known) = (reads?.ok()?, lock(&poller.positions).clone());
        call.end = end;
        poller.first_poll_with_records = (!reads.is_empty()).then_some(errors_since);
        let count = reads.iter().map(|read| read.records.len()).sum::<usize>();
        assert!(count <= poller.records_max, "a poll of {reads:?} exceeds max.poll.records");
        for read in &mut reads {
            let logs = &mut process.models().logs;
            let position =
                *known.get(&read.place.1).expect("a poll returns records of a partition that is not assigned");
            assert!(position <= Some(read.offsets.start), "a poll returns {read:?} below its position {position:?}");
            let deleted_below = logs.log_start(read.place).possible_values(|at| at < call.start).max();
            read.offsets.start =
                position.map_or(read.offsets.start, |it| it.max(deleted_below.unwrap()).min(read.offsets.start));
            logs.check_read(read, process.now());
            lock(&poller.positions).insert(read.place.1, Some(read.offsets.end));
        }

        let kept = known.iter().filter(|(number, position)| before.get(number) == Some(position));
        let answers: Vec<_> = kept
            .filter_map(|(number, position)| self.find_answer(poller, &reads, *number, (*position)?, call.start))
            .collect();
        let is_complete = answers.len() == known.len() && before == known && !known.is_empty();
        let is_disturbed = process.is_disturbed(need, call.start)
            || known.keys().any(|number| process.is_disturbed(Need::Append((STABLE, *number)), call.start))
            || is_async && self.is_late_after_rebalance(poller, call, timeout);
        let waiting_since = poller.drained_at.filter(|_| is_complete);
        process.models().fetches.check_poll(&poller.limits, &answers, call, timeout, waiting_since, is_disturbed);
        if 0 < count {
            poller.drained_at = (count < poller.records_max).then_some(call.end);
        }
        Some((reads, offsets))
    }

    /// Returns whether an async poll has exceeded its timeout, and may have waited for the syncs of a rebalance behind a compaction.
    fn is_late_after_rebalance(&self, poller: &Poller, call: Span, timeout: Duration) -> bool {
        let time = call.end.free_since(call.start);
        let has_rebalanced = lock(&poller.assigned_at).is_some_and(|at| call.start <= at);
        let has_evidence = || has_rebalanced && self.may_have_waited_for_compaction(time - timeout);
        timeout + LATENESS_MAX <= time && Allowance::LateAsyncPollAfterRebalance.applies(has_evidence())
    }

    /// Finds the batches from which a poll has returned the records of one partition, and those that follow them.
    fn find_answer(
        &self,
        poller: &Poller,
        reads: &[Read],
        number: i32,
        position: Offset,
        start: Moment,
    ) -> Option<Answer> {
        let (place, log) = ((STABLE, number), self.broker.partition(&partition_name((STABLE, number))).ok()?);
        let empty = Read::new(place, start, poller.is_committed_only, position);
        let mut following = read_to_end(&log, empty.clone()).ok().filter(|read| read.offsets.start == position)?;
        let mut returned = reads.iter().find(|read| read.place == place).cloned().unwrap_or(empty);
        let is_returned =
            |offsets: &std::ops::Range<Offset>| returned.records.iter().any(|it| offsets.contains(&it.offset));
        let batches = following.batches.extract_if(.., |batch| is_returned(&batch.offsets)).collect();
        returned.batches = batches;
        following.records.retain(|record| returned.offsets.end <= record.offset);
        Some(Answer { returned, following, may_have_shrunk: false })
    }

    pub(super) fn poll_and_seek(&self, _: usize) {
        self.repeat(|| {
            let (process, mut poller) = (self.process, self.open_poller(Need::Nothing, Vec::new())?);
            let places: Vec<_> =
                self.places().filter(|place| place.0 == STABLE && (place.1 == 0 || one_in(2))).collect();
            let names: Vec<_> = places.iter().map(|place| partition_name(*place)).collect();
            process.call(Need::Everything, "assign partitions", || poller.consumer.assign(&names))?;
            lock(&poller.positions).extend(places.iter().map(|place| (place.1, Some(0))));
            while process.phase() == Phase::Running && !one_in(20) {
                if one_in(4) {
                    let (place, consumer) = (pick(&places), &mut poller.consumer);
                    let end =
                        self.broker.partition(&partition_name(place)).and_then(|log| log.high_watermark()).ok()?;
                    let to = (end - below(6) as i64).max(0);
                    process.call(Need::Nothing, format!("seek to {to} in {place:?}"), || {
                        consumer.seek(&partition_name(place), to)
                    })?;
                    lock(&poller.positions).insert(place.1, Some(to));
                }
                self.poll(&mut poller, Need::Nothing, millis(&[0, 300, 2000]))?;
                self.pause();
            }
            Some(())
        });
    }
}
