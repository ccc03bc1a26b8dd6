//! A thread that schedules records, and cancels some of them.

use std::time::Duration;

use thalweg::scheduler::{move_wall_clock, wall_clock};
use thalweg::{FetchOptions, ProducerRecord, TopicPartition};

use super::Actors;
use crate::plan::Feature;
use crate::random::{below, pick, recent_index};

pub(super) const TARGET: &str = "later";

const DELAY_MAX_MS: i64 = 5000;

pub(super) fn timestamp() -> i64 {
    wall_clock().as_millis() as i64
}

impl Actors<'_> {
    pub(super) fn schedule(&self, _: usize) {
        let (process, producer, mut ids) = (self.process, self.producer.as_ref().unwrap(), Vec::new());
        self.repeat(|| {
            match (below(8), recent_index(ids.len())) {
                (0..4, Some(index)) => {
                    for &(number, id) in ids[index..].iter().cycle().take(pick(&[1, 1, 10])) {
                        process.models().schedule.begin_cancel(number);
                        let is_cancelled =
                            process.call(format!("cancel entry#{number}"), || self.broker.cancel_scheduled(id))?;
                        process.models().schedule.end_cancel(number, is_cancelled, process.now());
                    }
                }
                _ => {
                    if process.plan.sometimes(Feature::Suspends, 2) {
                        process.note("* an hour passes");
                        move_wall_clock(3_600_000);
                    }
                    let due = timestamp() + pick(&[-1000, 0, 100, 1000, DELAY_MAX_MS]);
                    let number = process.models().schedule.add(due);
                    let schedule = || producer.schedule(ProducerRecord::new(TARGET, &number.to_string()), due)?.wait();
                    ids.push((number, process.call(format!("schedule entry#{number}"), schedule)?));
                    process.models().schedule.acknowledge(number, process.now());
                }
            }
            Some(())
        });
    }

    /// Reads each record as soon as it is delivered, so that an early one is noticed.
    pub(super) fn watch_deliveries(&self, _: usize) {
        self.repeat(|| {
            let log = self.broker.partition(&TopicPartition::new(TARGET, 0)).ok()?;
            let options = FetchOptions::new().max_wait(Duration::from_secs(2));
            self.process.open("wait for a delivery", || log.fetch(log.high_watermark()?, &options))?;
            self.read_delivered().map(drop)
        });
    }

    fn read_delivered(&self) -> Option<Vec<usize>> {
        let plan = &self.process.plan;
        let delivered: Vec<_> =
            self.read_whole_log(&TopicPartition::new(TARGET, 0), (2, 0), false)?.numbers().collect();
        let latest_time = if plan.has(Feature::ClockJumps) { i64::MAX } else { timestamp() };
        self.process.models().schedule.check(
            &delivered,
            latest_time,
            plan.has(Feature::FullDisk) || self.process.is_faulty(),
        );
        Some(delivered)
    }

    pub(super) fn settle_schedule(&self) {
        if self.process.plan.has(Feature::ScheduledRecords) {
            let last_due = timestamp() + DELAY_MAX_MS;
            self.wait_until_none(|| {
                let delivered = self.read_delivered().unwrap();
                Some(format!(
                    "D20: entry#{} is not delivered",
                    self.process.models().schedule.first_missing(&delivered, last_due)?
                ))
            });
        }
    }
}
