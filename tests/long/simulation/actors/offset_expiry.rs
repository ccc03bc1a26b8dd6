//! A group that becomes unused, and whose offset must expire neither early nor late (D7).

use std::time::Duration;

use thalweg::scheduler::{reach, thread};
use thalweg::{ConsumerConfig, OffsetAndMetadata};

use super::Actors;
use crate::history::Moment;
use crate::models::groups::{OFFSET_CHECK_INTERVAL, OFFSET_RETENTION};
use crate::models::topics::{STABLE, TOPICS, partition_name};
use crate::plan::Feature;
use crate::random::millis;

impl Actors<'_> {
    /// It takes minutes, so it runs only after the faults have stopped.
    pub(super) fn check_offset_expiry(&self) {
        let (process, name) = (self.process, [partition_name((STABLE, 0))]);
        if !process.plan.sometimes(Feature::ShortOffsetRetention, 3)
            || process.clock().has_jumped_since(Moment::default())
        {
            return;
        }
        let config = ConsumerConfig::from_properties([("group.id", "idle"), ("enable.auto.commit", "false")]).unwrap();
        let mut member = self.broker.consumer(config.clone()).unwrap();
        member.subscribe(&[TOPICS[STABLE]]).unwrap();
        self.wait_until_none(|| {
            member.poll(Duration::from_millis(100)).unwrap();
            member.assignment().is_empty().then(|| "the only member has no partition".to_owned())
        });
        member.commit_sync_offsets(&[(name[0].clone(), OffsetAndMetadata::new(0))]).unwrap();
        thread::sleep(millis(&[0, 20_000, 70_000]));
        let left = process.now();
        member.close().unwrap();

        let observer = self.broker.consumer(config).unwrap();
        let has_offset = || observer.committed(&name).unwrap()[0].1.is_some();
        thread::sleep(OFFSET_RETENTION - Duration::from_secs(2));
        let is_kept = has_offset();
        assert!(is_kept || left.time + OFFSET_RETENTION <= process.now().time, "D7: an offset expires early");
        thread::sleep(2 * OFFSET_CHECK_INTERVAL);
        assert!(!has_offset(), "an offset outlives offsets.retention.minutes");
        reach("an offset expires");
    }
}
