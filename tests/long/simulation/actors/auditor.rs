//! A slow reader of the second topic, which compares the records that it loses with those that the broker reports (D40).

use std::sync::Arc;

use thalweg::Partition;
use thalweg::scheduler::thread;

use super::Actors;
use super::operator::is_missing_topic;
use crate::models::faults::Need;
use crate::models::misses::{AUDITOR, Observation, Readers, check_reported_misses};
use crate::models::topics::{CHANGING, partition_name};
use crate::plan::Feature;
use crate::process::Phase;
use crate::random::{below, millis};

impl Actors<'_> {
    pub(super) fn audit_misses(&self, _: usize) {
        self.repeat(|| {
            let process = self.process;
            let places = self.places().filter(|place| place.0 == CHANGING);
            let logs: Vec<_> =
                places.map(|place| self.broker.partition(&partition_name(place)).ok()).collect::<Option<_>>()?;
            let start = process.now();
            let committed =
                if process.plan.has(Feature::Auditor) { Some(self.commit_for_auditor(&logs[0])?) } else { None };
            let is_marked = process.plan.has(Feature::Spool) && self.mark_as_spool(&logs).is_some();
            // A fault can keep the mark from being created, which does not fail the deletion.
            let readers = Readers { committed, is_spool: is_marked && !process.is_disturbed(Need::Everything, start) };
            let before = self.observe_misses(&logs)?;
            thread::sleep(millis(&[100, 1000, 3000]));
            let after = self.observe_misses(&logs)?;
            if committed.is_some() && process.may_have_expired_offset(start) {
                return Some(()); // the group misses the rest of the log when its offset expires, and no record after that
            }
            check_reported_misses(&process.plan, &process.models().logs, readers, &before, &after);
            Some(())
        });
    }

    fn commit_for_auditor(&self, log: &Partition) -> Option<i64> {
        let offset = (log.high_watermark().ok()? - below(40) as i64).max(0);
        let commit = || self.broker.alter_group_offsets(AUDITOR, &[(log.name().clone(), offset.into())]);
        let what = format!("the auditor commits {offset}");
        self.process.try_call(Need::Everything, what, |error| is_missing_topic(error.kind()), commit)?.ok()?;
        Some(offset)
    }

    /// Deletes no record, so that only retention moves the start of these logs.
    fn mark_as_spool(&self, logs: &[Arc<Partition>]) -> Option<()> {
        logs.iter().try_for_each(|log| log.delete_records(0).ok().map(drop))
    }

    /// Returns the starts of `logs` and the broker's counts at one moment. Fails once their topic is deleted.
    fn observe_misses(&self, logs: &[Arc<Partition>]) -> Option<Observation> {
        let starts = || logs.iter().map(|log| log.log_start().ok()).collect::<Option<Vec<_>>>();
        loop {
            let observation = Observation { starts: starts()?, missed: self.broker.stats().missed_records };
            if observation.starts == starts()? {
                return (self.process.phase() < Phase::Closing).then_some(observation);
            }
        }
    }
}
