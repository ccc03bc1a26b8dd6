//! The rules of `store.max.bytes`: what a full store refuses, how large it gets, and that it drains (D41).

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::queue::{Delivery, End, Queue, QueueConfig};
use thalweg::scheduler::reach;
use thalweg::{Error, ErrorKind, TopicPartition};

use super::Actors;
use super::jobs::QUEUE;
use crate::allowances::Allowance;
use crate::models::faults::Need;
use crate::models::has_reached_since;
use crate::models::jobs::JobOptions;
use crate::models::jobs::answers::failure_reason;
use crate::models::topics::STABLE;
use crate::plan::Feature;
use crate::process::Phase;

const OFFSETS_TOPIC: &str = "__consumer_offsets";

const OUTAGE_QUEUE: &str = "failing-jobs";
const OUTAGE_JOBS_MAX: usize = 80;
const FILLING_RECORDS_MAX: usize = 150;
const WINDOWS_MAX: usize = 150;

/// The most bytes of a job with its headers, and of the changes of state that it causes.
const JOB_BYTES_MAX: u64 = 1000;

/// The most bytes by which the engine overestimates a record that it has not encoded yet.
const ESTIMATE_ERROR_MAX: u64 = 50;

/// The bytes that a store may have beyond 1.25 times its limit, and the same in a run that lowers all of the reserves.
const BOUND_CONSTANT: u64 = 2 << 20;
const BOUND_CONSTANT_IF_LOWERED: u64 = 12 << 10;

/// The free time for which a sender may compact a log before a full store refuses its record.
const COMPACTION_TIME: Duration = Duration::from_secs(1);

/// Returns whether `error` says that the store is full, and its numbers leave no room for a write of `bytes` bytes.
pub(super) fn is_store_full(error: &Error, bytes: usize) -> bool {
    let lacks_room = matches!(error.kind(), ErrorKind::StoreFull { used, limit } if *limit < used + bytes as u64 + ESTIMATE_ERROR_MAX);
    Allowance::RefusalOfFullStore.applies(lacks_room)
}

impl Actors<'_> {
    pub(super) fn has_store_limit(&self) -> bool {
        self.store_limit().is_some()
    }

    /// Returns whether a call that has exceeded its timeout by `excess` may have waited for the compaction of a full store.
    pub(super) fn may_have_waited_for_compaction(&self, excess: Duration) -> bool {
        self.has_store_limit() && excess < COMPACTION_TIME && self.process.models().space.may_have_lacked_space()
    }

    fn store_limit(&self) -> Option<u64> {
        self.process.plan.store_limit(self.has_successor)
    }

    /// Checks the bound of the manual. A store that a fault has left beyond it may only add the constant.
    pub(super) fn check_store_bound(&self) {
        let (process, Some(limit)) = (self.process, self.store_limit()) else { return };
        let constant = if process.plan.lowers_all_caps() { BOUND_CONSTANT_IF_LOWERED } else { BOUND_CONSTANT };
        let (bytes, bound) = (self.broker.stats().bytes, self.bytes_at_open.max(limit + limit / 4) + constant);
        let is_excused = || process.is_disturbed(Need::Everything, process.start) || Phase::Closing <= process.phase();
        let snapshot_bytes = || self.topic_sizes().get("__share_group_state").map_or(0, |bytes| bytes / 2);
        assert!(
            bytes <= bound
                || Allowance::BoundWithSnapshot
                    .applies(process.plan.lowers_all_caps() && bytes <= bound + snapshot_bytes())
                || Allowance::BoundWithGroupState.applies(bytes <= bound + 2 * self.bytes_of_live_group_state())
                || Allowance::BoundAfterFault.applies(is_excused()),
            "D41: a store with a limit of {limit} bytes has {bytes}: {:?}",
            self.topic_sizes()
        );
    }

    pub(super) fn is_beyond_all_reserves(&self) -> bool {
        self.store_limit().is_some_and(|limit| limit + limit * 3 / 32 + 4096 < self.broker.stats().bytes)
    }

    /// Returns what no compaction frees of the groups' log, such as the tombstones of members that have left.
    fn bytes_of_live_group_state(&self) -> u64 {
        let count = self.broker.topic(OFFSETS_TOPIC).map_or(0, |topic| topic.partitions());
        (0..count).filter_map(|number| self.compacted_size(&TopicPartition::new(OFFSETS_TOPIC, number))).sum()
    }

    fn topic_sizes(&self) -> BTreeMap<String, u64> {
        let size_of =
            |topic: &str, number| self.broker.partition(&TopicPartition::new(topic, number)).ok()?.size().ok();
        let topics = self.broker.topics();
        let sizes = topics.iter().map(|topic| {
            let bytes = (0..topic.partitions()).filter_map(|number| size_of(topic.name(), number)).sum();
            (topic.name().to_owned(), bytes)
        });
        sizes.collect()
    }

    /// Fills the store with the jobs of another queue, which fail before and after a redrive. The load has too few jobs for that.
    pub(super) fn go_through_outage(&self) {
        self.process.allow(false, false); // no branch would have workers for this queue
        self.process.note("* an outage begins");
        let config = QueueConfig::new().max_attempts(1);
        let queue = self.broker.queue_with(OUTAGE_QUEUE, config).unwrap();
        let push = |_: &usize| {
            self.note_store_usage(self.broker.stats().bytes);
            queue.job("a mail").push().wait().is_ok()
        };
        let count = (0..OUTAGE_JOBS_MAX).take_while(push).count();
        let fail_all = || {
            let fail = |job: &Delivery| {
                self.check_store_bound();
                End::Fail(failure_reason(job.offset() as usize))
            };
            self.wait_until_none(|| {
                queue.run_due(fail).unwrap();
                (!queue.is_empty().unwrap()).then(|| "D41: failing jobs do not end".to_owned())
            });
        };
        fail_all();
        assert!(self.broker.redrive(OUTAGE_QUEUE, |_| true, None).is_ok() || self.is_beyond_all_reserves());
        fail_all();
        assert_eq!(self.broker.discard(OUTAGE_QUEUE, |_| true).unwrap(), count, "D41: a discard omits dead jobs");
        if self.process.plan.has(Feature::KeyWindows) {
            self.fill_with_windows(&queue);
        }
    }

    /// Runs a chain of jobs whose unique keys outlast them, and take more than the limit together.
    fn fill_with_windows(&self, queue: &Queue) {
        let push =
            |number: usize| queue.job("a mail").unique_for(number.to_string(), Duration::from_secs(86_400)).push();
        let mut numbers = 1..WINDOWS_MAX;
        let push_next = |_: &Delivery| {
            self.check_store_bound();
            let refusal = numbers.next().and_then(|number| push(number).wait().err());
            refusal.inspect(|error| self.check_refusal_of_follow_up(error));
        };
        if push(0).wait().is_ok() {
            queue.run_due(push_next).unwrap();
        }
    }

    /// Checks that what finished jobs have left behind keeps no push from succeeding. Only other records may fill the store.
    pub(super) fn check_empty_queue_accepts_job(&self, queue: &Queue) {
        let Some(limit) = self.store_limit() else { return };
        // Windows of keys give way later than outcomes do.
        let others_max = if self.process.plan.has(Feature::KeyWindows) { limit / 8 } else { limit / 2 - JOB_BYTES_MAX };
        let options = JobOptions { record_key: Some(0), ..JobOptions::default() };
        self.wait_until_none(|| {
            let error = self.push_with(queue, options)?.err()?;
            let sizes = self.topic_sizes();
            let is_of_jobs = |topic: &str| topic.ends_with(QUEUE) && !self.process.plan.has(Feature::CompactedQueue);
            let others = sizes.iter().filter(|(topic, _)| !is_of_jobs(topic)).map(|(_, bytes)| bytes).sum::<u64>();
            (others < others_max).then(|| format!("D41: an empty queue refuses a job: {error}: {sizes:?}"))
        });
    }

    /// Fills the store, and deletes nearly all of that right after a refusal. The next record must then fit, which every send checks.
    pub(super) fn check_deletion_makes_room(&self) -> Option<()> {
        let (plan, place) = (&self.process.plan, (STABLE, 0));
        (self.has_store_limit() && plan.has(Feature::DeletedRecords) && plan.store_full_policy == "refuse")
            .then_some(())?;
        (0..FILLING_RECORDS_MAX).find(|_| self.send_and_confirm(place).is_none())?;
        self.places().filter(|place| place.0 == STABLE).try_for_each(|place| self.delete_records(place, 1))?;
        self.send_and_confirm(place).inspect(|()| reach("a deletion makes room at once"))
    }

    /// Checks that a push of a handler was refused only beyond the reserve for such writes.
    pub(super) fn check_refusal_of_follow_up(&self, error: &Error) {
        if let ErrorKind::StoreFull { used, limit, .. } = error.kind() {
            assert!(limit + limit * 3 / 32 + JOB_BYTES_MAX < *used, "D41: a handler's push is refused: {error}");
        }
    }

    /// Returns whether the store is so full that a job may not fit.
    pub(super) fn may_lack_room_for_job(&self) -> bool {
        self.has_store_limit() && {
            let bytes = self.broker.stats().bytes;
            self.note_store_usage(bytes);
            self.lacks_room_for_job(bytes)
        }
    }

    pub(super) fn lacks_room_for_job(&self, used: u64) -> bool {
        self.store_limit().is_some_and(|limit| limit < used + JOB_BYTES_MAX)
    }

    /// Returns whether `error` says that the store is full, and its numbers show that.
    pub(super) fn is_refusal_of_job(&self, error: &Error) -> bool {
        let ErrorKind::StoreFull { .. } = error.kind() else { return false };
        reach("a full store refuses a job");
        self.process.models().jobs.on_full_store(self.process.now());
        self.has_store_limit() && is_store_full(error, JOB_BYTES_MAX as usize)
    }

    /// Returns whether a call that brings the store to `bytes` may find it full, and tells the model that it may then evict.
    pub(super) fn note_store_usage(&self, bytes: u64) -> bool {
        let is_nearly_full = self.process.plan.store_bytes_max.is_some_and(|limit| limit < bytes + limit / 2);
        is_nearly_full.then(|| self.process.models().space.on_nearly_full_store());
        if let Some(limit) = self.process.plan.store_bytes_max {
            self.process.models().space.count_write(limit < bytes + limit / 5);
        }
        is_nearly_full
    }

    /// Makes a call that sends at most `bytes` bytes to `topic`, and checks that `store.max.bytes` refuses it if and only if it must.
    pub(super) fn with_store_limit(
        &self,
        topic: usize,
        bytes: usize,
        is_tombstone: bool,
        send: impl FnOnce() -> thalweg::Result<()>,
    ) -> thalweg::Result<()> {
        let Some(limit) = self.store_limit() else { return send() };
        let (start, before) = (self.process.now(), self.broker.stats());
        let is_nearly_full = self.note_store_usage(before.bytes + bytes as u64);
        let given_up_before = if is_nearly_full { self.bytes_given_up() } else { 0 };
        let (result, after) = (send(), self.broker.stats());
        match result.as_ref().map_err(Error::kind) {
            Ok(()) => {
                let has_freed = before.bytes + after.appended_bytes != after.bytes + before.appended_bytes;
                let may_await_topic = self.process.models().logs.topics.may_lack(topic, start);
                let freed_bytes = after.appended_bytes.wrapping_sub(after.bytes);
                // Tombstones whose writes have failed use none of the reserve.
                let is_below_ceiling = after.bytes <= limit + limit / 16;
                let fits_in_reserve =
                    || is_tombstone && (self.process.models().space.admit_tombstone(freed_bytes) || is_below_ceiling);
                // Any write to a nearly empty topic may then be that of a handler.
                let may_seem_follow_up =
                    has_reached_since("a handler behind `take` finds the store full", self.process.start);
                // The broker takes writes for those of a handler for ten seconds.
                let follows_refused_outcome =
                    || self.process.faults().has_lacked_space_in("__thalweg_jobs", Duration::from_secs(10), start);
                assert!(
                    before.bytes.min(after.bytes) <= limit
                        || Allowance::AdmissionAfterFreeing.applies(has_freed)
                        || Allowance::AdmissionBeforeTopicExists.applies(may_await_topic)
                        || fits_in_reserve()
                        || Allowance::AdmissionAsFollowUp.applies(may_seem_follow_up)
                        || Allowance::AdmissionAfterRefusedOutcome.applies(follows_refused_outcome()),
                    "a record is accepted at {} bytes of store.max.bytes",
                    before.bytes
                );
            }
            Err(ErrorKind::StoreFull { used, .. }) => {
                reach("a full store refuses a record");
                // Other senders can take the space that this call has freed, and give up more.
                let given_up = given_up_before.min(self.bytes_given_up());
                let has_freed = before.bytes + after.appended_bytes != after.bytes + before.appended_bytes;
                let have_others_appended = before.appended_bytes < after.appended_bytes;
                assert!(
                    given_up < limit / 3 + bytes as u64
                        || Allowance::RefusalAfterOthersTookSpace.applies(has_freed && have_others_appended)
                        || Allowance::RefusalAfterFault.applies(self.process.is_disturbed(Need::Everything, start)),
                    "a record is refused although {given_up} of {used} bytes are given up"
                );
            }
            Err(_) => {}
        }
        result
    }

    /// Returns the bytes that are below the start of their log, or that `retention.bytes` gives up.
    fn bytes_given_up(&self) -> u64 {
        let (process, mut given_up) = (self.process, 0);
        for (read, size) in self.places().filter_map(|place| self.measure_log(place)) {
            let settings: Vec<_> = process.models().logs.topics.settings_since(read.place.0, read.start).collect();
            // A segment keeps the size that an earlier setting has allowed.
            let topics = &process.models().logs.topics;
            let segment_bytes =
                topics.settings_since(read.place.0, Default::default()).map(|it| it.segment_bytes).max();
            let kept = settings
                .iter()
                .map(|it| it.retention_bytes.map_or(size, |limit| limit + segment_bytes.unwrap_or(0)))
                .max();
            // A segment is not trimmed if it has transactions, or while its log is being compacted.
            let is_compacted = read.place.0 != STABLE && process.plan.has(Feature::Compaction);
            let can_trim = !is_compacted && !process.plan.has(Feature::Transactions);
            let deleted = if can_trim && 0 < read.offsets.start { size.saturating_sub(read.bytes() as u64) } else { 0 };
            // Retention deletes no record that still waits for its sync.
            let excess = size.saturating_sub(kept.unwrap_or(size)).min(read.bytes() as u64);
            given_up += deleted.max(excess);
        }
        given_up
    }
}
