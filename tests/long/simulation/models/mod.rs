//! What the manual promises, in terms of what the actors have seen. A model panics when an observation contradicts it.
//!
//! The models share no code with the engine. Calls that overlap may take effect in either order, and a call that failed or was
//! interrupted may or may not have taken effect. So each model keeps apart what is certain and what is possible.

pub(crate) mod buffers;
pub(crate) mod clock;
pub(crate) mod faults;
pub(crate) mod fetches;
pub(crate) mod groups;
pub(crate) mod jobs;
pub(crate) mod logs;
pub(crate) mod misses;
pub(crate) mod read;
pub(crate) mod register;
pub(crate) mod replica;
pub(crate) mod schedule;
pub(crate) mod shares;
pub(crate) mod space;
pub(crate) mod topics;

use std::sync::Arc;
use std::time::Duration;

use thalweg::Offset;
use thalweg::scheduler::{elapsed, last_reached};

use self::clock::WallClock;
use self::faults::{Faults, Need};
use crate::history::Moment;
use crate::plan::{Feature, Plan};

/// What the run does to the engine. Every allowance of a model names its cause in here.
pub(crate) struct Environment {
    pub(crate) plan: Arc<Plan>,
    pub(crate) faults: Faults,
    pub(crate) clock: WallClock,
}

impl Environment {
    /// Returns whether an offset that was committed at `since` may have expired.
    pub(crate) fn may_have_expired_offset(&self, since: Moment) -> bool {
        let is_old = since.time + self.plan.times.offset_retention < elapsed() + Duration::from_millis(1); // the engine rounds
        self.plan.has(Feature::ShortOffsetRetention) && (is_old || self.clock.has_jumped_since(since))
    }
}

/// Returns whether the engine has taken a rare path since `since`.
pub(crate) fn has_reached_since(path: &str, since: Moment) -> bool {
    Some(since.time) <= last_reached(path)
}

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
    pub(crate) is_power_cut: bool,
    /// Whether `close` has succeeded.
    pub(crate) is_after_close: bool,
}

impl Restart {
    /// Returns `confirmed` if a durable change that was confirmed then is still certain.
    fn keep(&self, confirmed: Option<Moment>) -> Option<Moment> {
        confirmed.filter(|confirmed| *confirmed < self.keeps_changes_before)
    }

    /// Returns whether unsynced data in the parts that `need` includes may have been lost.
    fn may_lose_unsynced(&self, need: Need, faults: &Faults) -> bool {
        self.is_power_cut && !self.is_after_close || faults.may_have_dropped_cache(need)
    }

    fn is_restore(&self) -> bool {
        self.keeps_changes_before != Moment::NEVER
    }
}

#[derive(Clone)]
pub(crate) struct Models {
    pub(crate) logs: logs::Logs,
    pub(crate) fetches: fetches::Fetches,
    pub(crate) space: space::Space,
    pub(crate) group: groups::Group,
    pub(crate) shares: shares::Shares,
    pub(crate) schedule: schedule::Schedule,
    pub(crate) jobs: jobs::Jobs,
    pub(crate) replica: replica::Replica,
    pub(crate) buffers: [buffers::Buffer; 2],
    is_first_process: bool,
}

impl Models {
    pub(crate) fn new(environment: &Arc<Environment>) -> Self {
        Models {
            logs: logs::Logs::new(environment),
            fetches: fetches::Fetches::default(),
            space: space::Space::new(environment),
            group: groups::Group::new(environment),
            shares: shares::Shares::new(environment),
            schedule: schedule::Schedule::new(environment),
            jobs: jobs::Jobs::new(environment),
            replica: replica::Replica::new(environment),
            buffers: [buffers::RELEASED, buffers::AWAITED].map(|buffer| buffers::Buffer::new(environment, buffer)),
            is_first_process: true,
        }
    }

    pub(crate) fn is_first_process(&self) -> bool {
        self.is_first_process
    }

    /// Records that `call` has appended a record, and has waited until it was visible.
    pub(crate) fn confirm_append(&mut self, number: usize, offset: Offset, call: Span) {
        let sent = self.logs.sent(number);
        if !self.logs.topics.may_lack(sent.place.0, call.start) {
            self.replica.on_change(topics::TOPICS[sent.place.0], call);
            self.fetches.see_end(sent.place, false, offset + 1, call.end);
            if !self.logs.has_transactions() {
                self.fetches.see_end(sent.place, true, offset + 1, call.end);
            }
        }
    }

    pub(crate) fn restart(&mut self, restart: &Restart) {
        self.is_first_process = false;
        self.logs.restart(restart);
        self.fetches = fetches::Fetches::default();
        self.space.restart(restart);
        self.group.restart(restart);
        self.shares.restart(restart);
        self.schedule.restart(restart);
        self.jobs.restart(restart);
        self.replica.restart(restart);
        self.buffers.iter_mut().for_each(|buffer| buffer.restart(restart));
    }
}
