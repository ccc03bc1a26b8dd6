//! A thread that schedules records, and cancels some of them.

use std::time::Duration;

use thalweg::producer::ScheduledId;
use thalweg::{Error, FetchOptions, ProducerRecord, Result};

use super::Actors;
use super::store_limit::is_store_full;
use crate::history::Moment;
use crate::known_faults::KnownFault;
use crate::models::clock::timestamp;
use crate::models::faults::Need;
use crate::models::topics::{Place, SCHEDULE_TARGET, TOPICS, partition_name};
use crate::plan::Feature;
use crate::random::{below, one_in, pick, recent_index};

const TARGET: Place = (SCHEDULE_TARGET, 0);

const DELAY_MAX_MS: i64 = 5000;

/// The most entries of one actor. With a lowered index, the wheel rereads its slot for every third entry, so a larger backlog would
/// look like a busy loop.
const ENTRIES_MAX_IF_LOWERED: usize = 200;

const ENTRY_BYTES_MAX: usize = 200;

const ENTRIES_PER_WAIT_MAX: usize = 12;

impl Actors<'_> {
    pub(super) fn schedule(&self, _: usize) {
        let (process, mut ids) = (self.process, Vec::new());
        let mut step = || {
            match (below(8), recent_index(ids.len())) {
                (0..4, Some(index)) => self.cancel_entries(ids[index..].iter().cycle().take(pick(&[1, 1, 10])))?,
                _ if process.plan.may_lower_caps() && ENTRIES_MAX_IF_LOWERED <= ids.len() => return None,
                _ => {
                    if process.plan.sometimes(Feature::Suspends, 2) {
                        process.note("* an hour passes");
                        process.clock().jump(3_600_000, process.now());
                    }
                    let added = self.schedule_entries(if one_in(10) { ENTRIES_PER_WAIT_MAX } else { 1 })?;
                    ids.extend(&added);
                    if 1 < added.len() && one_in(2) {
                        self.cancel_entries(added.iter())?;
                    }
                }
            }
            Some(())
        };
        // Only a burst fills the index of the schedule before its entries are due.
        self.repeat(|| (0..pick(&[1, 1, 1, 12])).try_for_each(|_| step()));
    }

    /// Schedules `count` records for one time before it waits for them, so that they share a sync and reach the wheel together.
    fn schedule_entries(&self, count: usize) -> Option<Vec<(usize, ScheduledId)>> {
        let (process, producer) = (self.process, self.producer.as_ref().unwrap());
        let due = timestamp() + pick(&[-1000, 0, 100, 1000, DELAY_MAX_MS]);
        let numbers = Vec::from_iter((0..count).map(|_| process.models().schedule.add(due, process.now())));
        process.models().jobs.on_scheduled_records(due, count);
        let schedule = |number: &usize| {
            if self.has_store_limit() {
                self.note_store_usage(self.broker.stats().bytes);
            }
            producer.schedule(ProducerRecord::new(TOPICS[TARGET.0], &number.to_string()), due)
        };
        let schedule_all = || {
            let acks = numbers.iter().map(schedule).collect::<Result<Vec<_>>>()?;
            acks.into_iter().map(|ack| ack.wait()).collect::<Result<Vec<_>>>()
        };
        let is_full = |error: &Error| is_store_full(error, ENTRY_BYTES_MAX);
        let names = String::from_iter(numbers.iter().map(|number| format!(" entry#{number}")));
        let ids = process.try_call(Need::Schedule, format!("schedule{names}"), is_full, schedule_all)?.ok()?;
        numbers.iter().for_each(|number| process.models().schedule.acknowledge(*number, process.now()));
        Some(numbers.into_iter().zip(ids).collect())
    }

    fn cancel_entries<'e>(&self, entries: impl Iterator<Item = &'e (usize, ScheduledId)>) -> Option<()> {
        let process = self.process;
        for &(number, id) in entries {
            process.models().schedule.begin_cancel(number);
            // A record that is no longer in the schedule may have been a job.
            let need = if process.plan.has_jobs { Need::Everything } else { Need::Schedule };
            let is_cancelled =
                process.call(need, format!("cancel entry#{number}"), || self.broker.cancel_scheduled(id))?;
            process.models().schedule.end_cancel(number, is_cancelled, process.now());
        }
        Some(())
    }

    /// Reads each record as soon as it is delivered, so that an early one is noticed.
    pub(super) fn watch_deliveries(&self, _: usize) {
        self.repeat(|| {
            let log = self.broker.partition(&partition_name(TARGET)).ok()?;
            let options = FetchOptions::new().max_wait(Duration::from_secs(2));
            self.process
                .open(Need::Append(TARGET), "wait for a delivery", || log.fetch(log.high_watermark()?, &options))?;
            self.read_delivered().map(drop)
        });
    }

    pub(super) fn read_delivered(&self) -> Option<Vec<usize>> {
        let (process, read) = (self.process, self.read_whole_log(TARGET, false)?);
        let delivered: Vec<_> = read.numbers().collect();
        let may_be_late = process.is_disturbed(Need::Nothing, read.start);
        process.models().schedule.check(&delivered, read.start, process.now(), may_be_late);
        Some(delivered)
    }

    pub(super) fn settle_schedule(&self) {
        if self.process.plan.has(Feature::ScheduledRecords) {
            let last_due = timestamp() + DELAY_MAX_MS;
            self.wait_until_none(|| {
                let delivered = self.read_delivered().unwrap();
                let missing = self.process.models().schedule.first_missing(&delivered, last_due)?;
                let symptom = format!("D20: entry#{missing} is not delivered");
                if last_due + 60_000 < timestamp() && self.process.models().jobs.may_fill_schedule_index() {
                    // The fault only delays the entry, which must arrive once the others are due.
                    KnownFault::WrongClockFillsScheduleIndex.report(&symptom);
                    let until = self.process.clock().latest_since(Moment::default());
                    self.process.clock().jump(until - timestamp(), self.process.now());
                }
                Some(symptom)
            });
        }
    }
}
