//! The jobs that the schedule holds. One scan serves any number of queues.

use uuid::Uuid;

use super::headers::JobKey;
use crate::collections::{HashMap, HashSet};
use crate::error::Result;
use crate::schedule::{ScanReport, Schedule, ScheduledId};
use crate::share::Priority;
use crate::sync::Arc;

#[derive(Debug)]
pub(super) struct ScheduledJobs {
    by_queue: HashMap<Arc<str>, (Uuid, Vec<ScheduledJob>)>,
    pub(super) report: ScanReport,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ScheduledJob {
    pub(super) id: ScheduledId,
    pub(super) key: Option<JobKey>,
    pub(super) is_sent: bool,
}

impl ScheduledJobs {
    /// Finds the jobs of the queues with these names and topic ids.
    pub(super) fn read(schedule: &Schedule, queues: Vec<(Arc<str>, Uuid)>) -> Result<Self> {
        let first_offsets = match queues.as_slice() {
            [(name, _)] => schedule.take_first_offsets(name),
            _ => Default::default(),
        };
        let mut by_queue: HashMap<_, _> = queues.into_iter().map(|(name, id)| (name, (id, Vec::new()))).collect();
        let names: HashSet<_> = by_queue.keys().cloned().collect();
        let report = schedule.scan_from(
            &first_offsets,
            &|topic| names.contains(Priority::split_topic(topic).0),
            &mut |entry| {
                if let Some((queue, jobs)) = by_queue.get_mut(Priority::split_topic(entry.topic).0) {
                    jobs.push(ScheduledJob {
                        id: entry.id,
                        key: JobKey::find(*queue, entry.headers),
                        is_sent: entry.is_sent,
                    });
                }
            },
        )?;
        Ok(ScheduledJobs { by_queue, report })
    }

    pub(super) fn of(&self, queue: &str) -> &[ScheduledJob] {
        self.by_queue.get(queue).map_or(&[], |(_, jobs)| jobs)
    }
}
