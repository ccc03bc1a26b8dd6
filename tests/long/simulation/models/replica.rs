//! The lag of the replica: how long an acknowledged change may wait for a point, and what the writer must report meanwhile.
//!
//! The model sees only the requests to the store. It assumes that a point has every change that began before the point's own object
//! was created, so it underestimates the lag. A restore checks the content of a point.

use std::sync::Arc;
use std::time::Duration;

use super::faults::Need;
use super::{Environment, Restart, Span};
use crate::history::Moment;
use crate::plan::Feature;

/// The time of each sync in a store without faults.
pub(crate) const STORE_SYNC_TIME: Duration = Duration::from_millis(1);

/// The free time that two points may take beyond the interval and their own transfer.
const SLACK: Duration = Duration::from_millis(250);

const FIRST_BACKOFF: Duration = Duration::from_millis(50);

/// After this many failures, the backoff has reached its limit of 5 s.
const FAILURES_FOR_LONGEST_BACKOFF: u32 = 7;

/// A change that no point has yet.
#[derive(Clone)]
struct Change {
    topic: &'static str,
    began: Moment,
    acknowledged: Moment,
    /// The free time for which it has waited in earlier processes.
    in_earlier_processes: Duration,
    /// The time that the store has spent on the requests for points meanwhile.
    spent: Duration,
}

#[derive(Clone)]
pub(crate) struct Replica {
    environment: Arc<Environment>,
    changes: Vec<Change>,
    /// When the writer began to upload the newest point, and the one after it.
    newest_point: Moment,
    next_point: Moment,
    /// When the last two points were published, oldest first.
    published: [Moment; 2],
    /// The first and the last of the failures that no point has interrupted.
    failures: Option<Span>,
    /// The number of those that the store has caused.
    failed_requests: u32,
    /// When the store last delayed a request.
    last_delay: Moment,
    /// The time until which the store is busy with the requests for points.
    transfer_until: Duration,
    /// When the writer's process was opened. It is `NEVER` while there is no writer.
    opened: Moment,
    last_check: Moment,
    /// Whether the previous process has left what it knew, so that this one has to read at most the increment that was on its way.
    knows_replica: bool,
    increment_reads: usize,
}

impl Replica {
    pub(super) fn new(environment: &Arc<Environment>) -> Self {
        Replica {
            environment: Arc::clone(environment),
            changes: Vec::new(),
            newest_point: Moment::default(),
            next_point: Moment::default(),
            published: Default::default(),
            failures: None,
            failed_requests: 0,
            last_delay: Moment::default(),
            transfer_until: Duration::ZERO,
            opened: Moment::NEVER,
            last_check: Moment::default(),
            knows_replica: false,
            increment_reads: 0,
        }
    }

    pub(crate) fn on_open(&mut self, now: Moment) {
        if self.environment.plan.has(Feature::Replica) {
            (self.opened, self.last_check) = (now, now);
        }
    }

    pub(crate) fn on_takeover(&mut self) {
        self.changes.clear();
        self.opened = Moment::NEVER;
    }

    pub(crate) fn on_change(&mut self, topic: &'static str, call: Span) {
        if self.newest_point.max(self.opened) < call.start {
            let (in_earlier_processes, spent) = (Duration::ZERO, self.transfer_until.saturating_sub(call.end.time));
            self.changes.push(Change { topic, began: call.start, acknowledged: call.end, in_earlier_processes, spent });
        }
    }

    /// Drops the changes of a topic that is being deleted. If no point has the topic, the replica is then complete without a new one.
    pub(crate) fn on_deletion(&mut self, topic: &str) {
        self.changes.retain(|change| change.topic != topic);
    }

    pub(crate) fn spend(&mut self, time: Duration, now: Moment) {
        self.last_delay = now;
        self.count_transfer(time, now);
    }

    /// Counts a sync in the store as transfer. A large point has hundreds of objects, whose syncs add up to more than the slack.
    pub(crate) fn on_sync_for_point(&mut self, now: Moment) {
        self.count_transfer(STORE_SYNC_TIME, now);
    }

    /// Counts the time that parallel requests share only once.
    fn count_transfer(&mut self, time: Duration, now: Moment) {
        let added = (now.time + time).saturating_sub(self.transfer_until.max(now.time));
        self.transfer_until = self.transfer_until.max(now.time + time);
        self.changes.iter_mut().for_each(|change| change.spent += added);
    }

    pub(crate) fn on_read_of_increment(&mut self, now: Moment) {
        let is_starting = self.knows_replica && self.opened <= now && self.newest_point < self.opened;
        self.increment_reads += usize::from(is_starting && self.failures.is_none() && self.is_directory_intact());
        assert!(self.increment_reads <= 4, "a start reads the increments that the previous process has written");
    }

    fn is_directory_intact(&self) -> bool {
        !self.environment.faults.disturbs(Need::Everything, Moment::default())
    }

    pub(crate) fn on_failure(&mut self, now: Moment) {
        self.failures.get_or_insert(Span { start: now, end: now }).end = now;
    }

    pub(crate) fn on_failed_request(&mut self, now: Moment) {
        self.failed_requests = if self.failures.is_some() { self.failed_requests + 1 } else { 1 };
        self.on_failure(now);
    }

    /// Records that the writer reports failures, because segments were deleted while it copied them. Their number is unknown.
    pub(crate) fn on_overtaken_cuts(&mut self, now: Moment) {
        self.failed_requests = self.failed_requests.max(FAILURES_FOR_LONGEST_BACKOFF);
        self.on_failure(now);
    }

    pub(crate) fn has_failed_since(&self, since: Moment) -> bool {
        self.failures.is_some_and(|failures| since < failures.end)
    }

    /// Returns whether the store or the directory may have kept a flush that began at `since` from succeeding.
    pub(crate) fn hinders_flush(&self, since: Moment) -> bool {
        self.has_failed_since(since)
            || since < self.last_delay
            || self.environment.faults.disturbs(Need::Everything, since)
    }

    pub(crate) fn begin_point(&mut self, now: Moment) {
        self.next_point = now;
        // One attempt repeats the point that has failed and adds a new one. The backoff ends only if both succeed.
        self.failures.take_if(|failures| failures.end < self.published[0]);
    }

    pub(crate) fn publish_point(&mut self, now: Moment) {
        self.check_lag(now);
        (self.newest_point, self.published) = (self.next_point, [self.published[1], now]);
        self.changes.retain(|change| self.newest_point < change.began);
    }

    /// Checks that the oldest change has not waited for too long.
    pub(crate) fn check_lag(&mut self, now: Moment) {
        if self.environment.faults.disturbs(Need::Everything, std::mem::replace(&mut self.last_check, now)) {
            self.on_failure(now); // the directory cannot be copied
        }
        let Some(change) = self.changes.first() else { return };
        let mut waited = change.in_earlier_processes + now.free_since(change.acknowledged.max(self.opened));
        if let Some(Span { start, end }) = self.failures {
            // The backoff doubles with each attempt. It can outgrow the duration of the failures, because a flush does not wait for it.
            let backoff = (end.time - start.time).max(FIRST_BACKOFF * (1 << self.failed_requests.min(10)));
            waited = waited.min(now.free_since(end).saturating_sub(backoff));
        }
        let waited = waited.saturating_sub(change.spent);
        let bound = self.environment.plan.times.replica_interval + SLACK;
        assert!(waited <= bound, "a change has waited {waited:.1?} for a point, not counting its transfer");
    }

    /// Checks the lag that the writer has reported in a call that began at `start`. Between processes, it follows the wall clock.
    pub(crate) fn check_reported_lag(&self, reported: Duration, start: Moment, has_clock_jumped: bool) {
        let Some(change) = self.changes.first().filter(|change| change.acknowledged < start) else { return };
        let symptom = || format!("the replica reports a lag of {reported:?} for a change at {:?}", change.began.time);
        assert!(start.time.saturating_sub(change.acknowledged.max(self.opened).time) <= reported, "{}", symptom());
        let is_whole = start.time - change.acknowledged.time <= reported + SLACK;
        assert!(is_whole || has_clock_jumped || !self.is_directory_intact(), "{}", symptom());
    }

    pub(super) fn restart(&mut self, restart: &Restart) {
        let may_be_lost = restart.is_restore() || restart.may_lose_unsynced(Need::Everything, &self.environment.faults);
        self.changes.retain(|_| !may_be_lost);
        let has_failed =
            self.failures.take().is_some() || self.environment.faults.disturbs(Need::Everything, self.last_check);
        for change in &mut self.changes {
            change.in_earlier_processes += restart.stopped.free_since(change.acknowledged.max(self.opened));
            if has_failed {
                (change.in_earlier_processes, change.spent) = Default::default();
            }
        }
        let has_kept_notes = !may_be_lost && !restart.is_power_cut;
        self.knows_replica = has_kept_notes && self.opened < self.published[1] && self.is_directory_intact();
        (self.opened, self.increment_reads, self.transfer_until) = (Moment::NEVER, 0, Duration::ZERO);
    }
}
