//! What the manual promises, in terms of what the actors have seen. A model panics when an observation contradicts it.
//!
//! The models share no code with the engine. Calls that overlap may take effect in either order, and a call that failed or was
//! interrupted may or may not have taken effect. So each model keeps apart what is certain and what is possible.

pub(crate) mod groups;
pub(crate) mod jobs;
pub(crate) mod logs;
pub(crate) mod register;
pub(crate) mod schedule;

use std::sync::Arc;

use crate::history::Moment;
use crate::plan::Plan;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) start: Moment,
    pub(crate) end: Moment,
}

/// The effect that the end of a process has on earlier changes.
pub(crate) struct Restart {
    pub(crate) at: Moment,
    /// When the process has begun to open the broker.
    pub(crate) started: Moment,
    /// When the process has crashed, or has begun to close.
    pub(crate) stopped: Moment,
    /// The start and the end of the backup that was restored, if there is one.
    pub(crate) keeps_changes_before: Moment,
    pub(crate) undoes_changes_after: Moment,
    pub(crate) may_lose_unsynced: bool,
    /// Whether `close` has succeeded.
    pub(crate) is_after_close: bool,
    /// Whether a fault was injected into the process that has ended.
    pub(crate) was_faulty: bool,
    /// Whether one of its partitions was unreadable.
    pub(crate) lacked_partition: bool,
}

impl Restart {
    /// Returns `confirmed` if a durable change that was confirmed then is still certain.
    fn keep(&self, confirmed: Option<Moment>) -> Option<Moment> {
        confirmed.filter(|confirmed| *confirmed < self.keeps_changes_before)
    }

    fn is_restore(&self) -> bool {
        self.keeps_changes_before != Moment::NEVER
    }
}

pub(crate) struct Models {
    pub(crate) logs: logs::Logs,
    pub(crate) group: groups::Group,
    pub(crate) schedule: schedule::Schedule,
    pub(crate) jobs: jobs::Jobs,
}

impl Models {
    pub(crate) fn new(plan: &Arc<Plan>) -> Self {
        let (logs, jobs) = (logs::Logs::new(plan), jobs::Jobs::new(plan));
        Models { logs, group: groups::Group::default(), schedule: schedule::Schedule::default(), jobs }
    }

    pub(crate) fn restart(&mut self, restart: &Restart) {
        self.logs.restart(restart);
        self.group.restart(restart);
        self.schedule.restart(restart);
        self.jobs.restart(restart);
    }
}
