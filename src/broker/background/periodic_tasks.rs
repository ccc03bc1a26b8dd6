//! The periodic tasks of `thalweg-clean`, and the close that catches up on them.

use std::fmt;
use std::time::{Duration, Instant};

use super::task_schedule::{DueTasks, TaskSchedule};
use super::throttle::Throttle;
use crate::broker::Engine;
use crate::sync::{Arc, Mutex};
use crate::topic::{ThrottleSleepOutcome, Topics};
use crate::types::Timestamp;
use crate::wait::PanicCounter;

/// The time after which a close starts no further maintenance.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// A process that has run for this long has had time to compact in the background, so its close does not wait for that.
const SHORT_LIFE: Duration = Duration::from_secs(60);

/// Why a broker closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::broker) enum CloseCause {
    Call,
    Drop,
}

/// The periodic maintenance of a broker.
pub(in crate::broker) struct PeriodicTasks {
    engine: Arc<Engine>,
    topics: Arc<Topics>,
    schedule: Mutex<TaskSchedule>,
    /// The earliest time of the next deletion of released records.
    next_release: Mutex<Instant>,
    /// The time of the latest wall-clock jump, as seen by the previous call to `has_clock_jumped`.
    clock_jumped_at: Mutex<Option<Timestamp>>,
    /// The groups of queues that an earlier process may have deleted as topics. A short life never sees their delay pass.
    groups_without_topic: Vec<Arc<str>>,
}

/// Omits the topics and groups, whose output can be megabytes long.
impl fmt::Debug for PeriodicTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeriodicTasks").finish_non_exhaustive()
    }
}

impl PeriodicTasks {
    pub(in crate::broker) fn new(engine: &Arc<Engine>, opened_at: Instant) -> Self {
        let Engine { topics, config, .. } = &**engine;
        let neglect = if config.is_for_tool() { Duration::ZERO } else { topics.time_since_maintenance() };
        PeriodicTasks {
            engine: Arc::clone(engine),
            topics: Arc::clone(topics),
            schedule: Mutex::new(TaskSchedule::new(config, opened_at, neglect)),
            next_release: Mutex::new(opened_at),
            clock_jumped_at: Mutex::default(),
            groups_without_topic: engine.share_groups.load_groups_without_topic(),
        }
    }

    pub(super) fn run(&self) {
        let signal = &self.topics.flusher().cleaner_signal;
        while signal.wait_for_work_until(self.next_due_time()) {
            if self.run_due(self.engine.clock.instant(), signal.take_segment_sealed_flag()).compaction {
                self.panic_counter().catch("log compaction", || self.compact());
            }
        }
    }

    fn next_due_time(&self) -> Option<Instant> {
        self.schedule.lock().next_due_time()
    }

    /// Compacts logs until none needs it. That can take hours, so the other periodic tasks run in between whenever they
    /// are due.
    fn compact(&self) {
        let throttle = Throttle::new(self.engine.config.get_log_cleaner_io_max_bytes_per_second());
        let should_continue = |bytes| {
            let mut now = self.engine.clock.instant();
            let end = now + throttle.record_io_and_get_delay(bytes, now);
            loop {
                let sleeps = now < end && !self.topics.is_compacting_before_close();
                let next = sleeps.then(|| self.next_due_time().map_or(end, |next| next.min(end)));
                let pause = self.topics.flusher().cleaner_signal.throttle_until(next);
                now = self.engine.clock.instant();
                if pause == ThrottleSleepOutcome::Stopped {
                    return false;
                }
                self.run_due(now, false);
                if !sleeps || pause == ThrottleSleepOutcome::Interrupted || end <= now {
                    return true;
                }
            }
        };
        while should_continue(0) && self.topics.compact_dirtiest_logs(&should_continue) {}
    }

    /// Runs the due tasks except compaction, and returns which were due. A task that fails or panics is retried at its next interval.
    fn run_due(&self, now: Instant, has_sealed_segment: bool) -> DueTasks {
        let due = self.schedule.lock().take_due(now, has_sealed_segment);
        if due.directory_check {
            self.topics.check_directory_not_replaced();
            self.topics.flusher().journal.tick();
            self.topics.pace_write_back();
            self.topics.update_modification_times();
            // Prune obsolete records from the share-group state topic. A busy queue writes many of them, and the next
            // open would have to replay them all.
            self.panic_counter().catch("share state pruning", || self.engine.share_groups.prune_superseded_state());
            self.topics.unpin_removed_segments();
            self.topics.measure_free_disk_space();
            self.delete_released_records(now);
        }
        if self.topics.flusher().cleaner_signal.take_space_request() || due.directory_check {
            self.panic_counter().catch("space reclamation", || self.topics.reclaim_in_background());
            self.panic_counter().catch("reporting missed records", || self.engine.report_missed_records());
        }
        self.run_tasks(due, None);
        // Also run `expire_offsets` right after the wall clock jumps, because that call rewrites existing offset
        // commits with the new time. If the process exited without rewriting them, the commits would look older than
        // they are and expire too early.
        if due.directory_check && !due.committed_offset_expiry && self.has_clock_jumped() {
            self.expire_offsets();
        }
        due
    }

    /// With many partitions, a round can take longer than its interval. The next one then leaves as much time to the other tasks.
    fn delete_released_records(&self, now: Instant) {
        if *self.next_release.lock() <= now {
            self.panic_counter().catch("retention enforcement", || self.topics.delete_released_records());
            let end = self.engine.clock.instant();
            *self.next_release.lock() = end + end.saturating_duration_since(now);
        }
    }

    fn run_tasks(&self, due: DueTasks, deadline: Option<Instant>) {
        if due.checkpoint {
            self.panic_counter().catch("log checkpointing", || self.topics.run_maintenance());
        }
        if due.retention {
            self.panic_counter().catch("retention enforcement", || {
                let _ = self.topics.enforce_retention_until(deadline);
                self.engine.report_missed_records();
                self.engine.delete_remains_of_queues();
            });
        }
        if due.job_deletion {
            self.panic_counter().catch("retention enforcement", || self.topics.delete_finished_jobs());
        }
        if due.producer_expiry && self.topics.is_before(deadline) {
            let expiration = self.engine.config.get_producer_id_expiration();
            self.panic_counter().catch("producer expiration", || self.topics.expire_producers(expiration));
        }
        if due.committed_offset_expiry && self.topics.is_before(deadline) {
            self.expire_offsets();
        }
    }

    fn expire_offsets(&self) {
        let retention = self.engine.config.get_offsets_retention();
        self.panic_counter().catch("offset expiration", || self.engine.coordinator.expire_offsets(retention));
    }

    /// Does the maintenance that a short life has missed, and starts no step after [`CATCH_UP_TIME`]. A tool does none.
    ///
    /// Nor does a program that seems to have failed at its start, because it has had no chance to read or to change its settings.
    pub(super) fn catch_up_before_close(&self, cause: CloseCause) {
        let has_failed = cause == CloseCause::Drop && !self.topics.has_appended_records();
        if self.engine.config.is_for_tool() || has_failed || std::thread::panicking() {
            return;
        }
        let now = self.engine.clock.instant();
        let deadline = now + CATCH_UP_TIME;
        if self.engine.config.has_background_retention() {
            self.panic_counter().catch("retention enforcement", || self.catch_up_on_expiry(now, Some(deadline)));
        }
        if self.engine.config.has_background_compaction() && self.schedule.lock().uptime(now) < SHORT_LIFE {
            self.panic_counter().catch("log compaction", || self.topics.compact_before_close(deadline));
        }
        if !self.topics.is_before(Some(deadline)) {
            tracing::info!(
                "retention and compaction have used their {CATCH_UP_TIME:?} at the close, and leave the rest to the next run"
            );
        }
    }

    fn catch_up_on_expiry(&self, now: Instant, deadline: Option<Instant>) {
        let schedule = self.schedule.lock();
        let (is_overdue, mut since_all) = (schedule.is_expiry_overdue(now), schedule.time_since_all_expiry(now));
        let without_retention = schedule.time_without_retention(now);
        drop(schedule);
        self.topics.delete_segments_of_oversized_logs(deadline);
        if is_overdue {
            let committed_offset_expiry = self.engine.config.has_background_offset_expiry();
            let due =
                DueTasks { retention: true, producer_expiry: true, committed_offset_expiry, ..DueTasks::default() };
            self.run_tasks(due, deadline);
            for group in self.groups_without_topic.iter().take_while(|_| self.topics.is_before(deadline)) {
                self.panic_counter().catch("retention enforcement", || {
                    self.engine
                        .share_groups
                        .delete_remains_of_queue(group, &|topic| self.engine.delete_leftover_topic(topic));
                });
            }
            self.topics.roll_by_wall_clock(deadline);
            since_all = self.topics.is_before(deadline).then_some(Duration::ZERO);
        } else if let Some(time) = without_retention {
            self.topics.enforce_short_retention(time, deadline);
        }
        since_all.inspect(|time| self.topics.record_maintenance(*time));
    }

    /// Returns whether the wall clock has jumped since the previous call.
    fn has_clock_jumped(&self) -> bool {
        let jumped_at = self.topics.clock_jumped_at();
        std::mem::replace(&mut *self.clock_jumped_at.lock(), jumped_at) != jumped_at && jumped_at.is_some()
    }

    fn panic_counter(&self) -> &PanicCounter {
        &self.topics.flusher().sync_thread.panics
    }
}
