//! A group that becomes unused, and whose offset must expire neither early nor late (D7).

use std::time::Duration;

use thalweg::OffsetAndMetadata;
use thalweg::scheduler::{elapsed, reach, thread};

use super::Actors;
use crate::history::{LATENESS_MAX, Moment};
use crate::models::topics::{STABLE, TOPICS, partition_name};
use crate::plan::Feature;
use crate::random::pick;

impl Actors<'_> {
    /// It takes minutes, so it runs only after the faults have stopped.
    pub(super) fn check_offset_expiry(&self) {
        let (process, times, name) = (self.process, self.process.plan.times, [partition_name((STABLE, 0))]);
        if !process.plan.sometimes(Feature::ShortOffsetRetention, 2)
            || process.clock().has_jumped_since(Moment::default())
        {
            return;
        }
        let config = process.plan.consumer_config(&process.plan.fetch_limits(), process.plan.group_settings("idle"));
        let mut member = self.broker.consumer(config.clone()).unwrap();
        member.subscribe(&[TOPICS[STABLE]]).unwrap();
        self.wait_until_none(|| {
            member.poll(Duration::from_millis(100)).unwrap();
            member.assignment().is_empty().then(|| "the only member has no partition".to_owned())
        });
        member.commit_sync_offsets(&[(name[0].clone(), OffsetAndMetadata::new(0))]).unwrap();
        let observer = self.broker.consumer(config).unwrap();
        let has_offset = || observer.committed(&name).unwrap()[0].1.is_some();
        thread::sleep(times.offset_retention * pick(&[0, 2, 7, 7]) / 6);
        assert!(has_offset(), "D7: the offset of a group with a member expires");

        let leaving = process.now();
        member.close().unwrap();
        let (left, earliest) = (process.now(), leaving.time + times.offset_retention);
        thread::sleep((earliest - LATENESS_MAX).saturating_sub(elapsed()));
        assert!(has_offset() || earliest <= elapsed(), "D7: an offset expires early");
        let time_max = times.offset_retention + times.offset_check_interval + LATENESS_MAX;
        process.sleep_until_free(left, time_max);
        let is_overdue = time_max <= process.now().free_since(left);
        assert!(!is_overdue || !has_offset(), "an offset outlives offsets.retention.minutes");
        reach("an offset expires");
    }
}
