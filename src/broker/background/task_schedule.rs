//! When each periodic task is due.
//!
//! Tasks that delete data by age first run one interval after the open, so that the application can read that data or change its
//! settings. A close runs them if they are overdue. The other tasks continue the intervals of the earlier processes.

use std::time::{Duration, Instant};

use crate::config::BrokerConfig;

/// The earliest time after the open at which an overdue task runs, so that it does not compete with the start of the application.
const OVERDUE_TASK_DELAY: Duration = Duration::from_millis(100);

/// Interval between checks for idle producers, as in Kafka.
const PRODUCER_EXPIRY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Interval between checks that no other directory has replaced the data directory at its path. Appends that need no
/// fsync can still succeed for up to this long after such a replacement.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The due times and settings of the periodic tasks. Each task has its own interval.
#[derive(Debug)]
pub(super) struct TaskSchedule {
    opened_at: Instant,
    /// The time for which no earlier process had run the tasks that delete data.
    neglect_at_open: Duration,
    directory: TaskInterval,
    checkpoint: TaskInterval,
    retention: TaskInterval,
    /// When finished jobs are first deleted, if that is before the first retention check.
    first_job_deletion: Option<Instant>,
    producer_expiry: TaskInterval,
    offsets: TaskInterval,
    compaction: TaskInterval,
    /// Whether compaction also becomes due whenever a segment is sealed.
    compacts_on_seal: bool,
}

/// The set of periodic tasks that are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DueTasks {
    pub(super) directory_check: bool,
    pub(super) checkpoint: bool,
    pub(super) retention: bool,
    pub(super) job_deletion: bool,
    pub(super) producer_expiry: bool,
    pub(super) committed_offset_expiry: bool,
    pub(super) compaction: bool,
}

/// The interval and the next due time of one periodic task.
#[derive(Debug)]
struct TaskInterval {
    interval: Duration,
    /// `None` if the due time overflows `Instant`, so that the task never runs.
    next_due: Option<Instant>,
    last_run: Option<Instant>,
}

impl TaskSchedule {
    /// Creates the schedule of a broker that opens at `now`, after `neglect` without maintenance.
    pub(super) fn new(config: &BrokerConfig, now: Instant, neglect: Duration) -> Self {
        let every = |interval| TaskInterval { interval, next_due: now.checked_add(interval), last_run: None };
        let continued = |interval: Duration| {
            let delay = interval.saturating_sub(neglect).max(interval.min(OVERDUE_TASK_DELAY));
            TaskInterval { next_due: now.checked_add(delay), ..every(interval) }
        };
        TaskSchedule {
            opened_at: now,
            neglect_at_open: neglect,
            directory: every(DIRECTORY_CHECK_INTERVAL),
            checkpoint: continued(config.get_checkpoint_interval()),
            retention: every(config.get_retention_check_interval()),
            first_job_deletion: continued(config.get_retention_check_interval())
                .next_due
                .filter(|_| config.get_retention_check_interval() <= neglect),
            producer_expiry: every(PRODUCER_EXPIRY_INTERVAL),
            offsets: every(config.get_offsets_retention_check_interval()),
            compaction: continued(config.get_log_cleaner_backoff()),
            compacts_on_seal: config.has_background_compaction(),
        }
    }

    /// Returns the tasks that are due at `now`, and reschedules each for one interval after `now`. `has_sealed_segment` means
    /// that a compacted log has sealed a segment, which also makes compaction due, unless background compaction is
    /// disabled.
    pub(super) fn take_due(&mut self, now: Instant, has_sealed_segment: bool) -> DueTasks {
        DueTasks {
            directory_check: self.directory.reschedule_if_due(now),
            checkpoint: self.checkpoint.reschedule_if_due(now),
            retention: self.retention.reschedule_if_due(now),
            job_deletion: self.first_job_deletion.take_if(|due| *due <= now).is_some(),
            producer_expiry: self.producer_expiry.reschedule_if_due(now),
            committed_offset_expiry: self.offsets.reschedule_if_due(now),
            compaction: self.compaction.reschedule_if_due(now) || (has_sealed_segment && self.compacts_on_seal),
        }
    }

    /// Returns the time since the open.
    pub(super) fn uptime(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.opened_at)
    }

    /// Returns whether a task that deletes data has not run for its interval, counting the earlier processes.
    pub(super) fn is_expiry_overdue(&self, now: Instant) -> bool {
        self.expiry_tasks().iter().any(|task| task.interval <= self.time_since_run(task, now))
    }

    /// Returns the time within which all those tasks have run, if they have done so in this process.
    pub(super) fn time_since_all_expiry(&self, now: Instant) -> Option<Duration> {
        let oldest = self.expiry_tasks().iter().map(|task| task.last_run).min().flatten();
        oldest.map(|at| now.saturating_duration_since(at))
    }

    /// Returns the time since the last retention check, unless that was in this process.
    pub(super) fn time_without_retention(&self, now: Instant) -> Option<Duration> {
        self.retention.last_run.is_none().then(|| self.time_since_run(&self.retention, now))
    }

    fn expiry_tasks(&self) -> [&TaskInterval; 3] {
        [&self.retention, &self.producer_expiry, &self.offsets]
    }

    fn time_since_run(&self, task: &TaskInterval, now: Instant) -> Duration {
        let since_earlier_process = || self.neglect_at_open.saturating_add(self.uptime(now));
        task.last_run.map_or_else(since_earlier_process, |at| now.saturating_duration_since(at))
    }

    /// Returns the earliest due time of any task.
    pub(super) fn next_due_time(&self) -> Option<Instant> {
        let all = [
            &self.directory,
            &self.checkpoint,
            &self.retention,
            &self.producer_expiry,
            &self.offsets,
            &self.compaction,
        ];
        all.into_iter().filter_map(|every| every.next_due).chain(self.first_job_deletion).min()
    }
}

impl TaskInterval {
    fn reschedule_if_due(&mut self, now: Instant) -> bool {
        let is_due = self.next_due.is_some_and(|next_due| next_due <= now);
        if is_due {
            (self.next_due, self.last_run) = (now.checked_add(self.interval), Some(now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_periodic_task_has_its_own_interval() {
        #[expect(clippy::disallowed_methods, reason = "the test only needs an arbitrary instant")]
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let config = BrokerConfig::new()
            .log_flush_offset_checkpoint_interval(3 * second)
            .log_retention_check_interval(2 * second)
            .offsets_retention_check_interval(4 * second);
        let mut schedule = TaskSchedule::new(&config, start, Duration::ZERO);
        let mut due = Vec::new();
        for tick in 0..=8 {
            due.push(schedule.take_due(start + tick * second, false));
            assert!(schedule.next_due_time().is_some_and(|next| start + tick * second < next));
        }
        let times = |is_due: fn(&DueTasks) -> bool| due.iter().map(|due| u8::from(is_due(due))).collect::<Vec<_>>();
        assert_eq!(times(|due| due.checkpoint), [0, 0, 0, 1, 0, 0, 1, 0, 0]);
        assert_eq!(times(|due| due.retention), [0, 0, 1, 0, 1, 0, 1, 0, 1]);
        assert_eq!(times(|due| due.producer_expiry), [0; 9]);
        assert_eq!(times(|due| due.committed_offset_expiry), [0, 0, 0, 0, 1, 0, 0, 0, 1]);
        let late = schedule.take_due(start + 1000 * second, false);
        let all = DueTasks {
            directory_check: true,
            checkpoint: true,
            retention: true,
            job_deletion: false,
            producer_expiry: true,
            committed_offset_expiry: true,
            compaction: true,
        };
        assert_eq!(late, all, "overdue tasks should be due exactly once");
        assert_eq!(schedule.take_due(start + 1000 * second, false), DueTasks::default());
        let sealed = schedule.take_due(start + 1000 * second, true);
        assert_eq!(sealed, DueTasks { compaction: true, ..DueTasks::default() });
    }

    #[test]
    fn overdue_expiry_waits_for_its_interval_or_the_close_but_compaction_does_not() {
        #[expect(clippy::disallowed_methods, reason = "the test only needs an arbitrary instant")]
        let start = Instant::now();
        let minute = Duration::from_secs(60);
        let mut schedule = TaskSchedule::new(&BrokerConfig::new(), start, 4 * minute);
        let continued = DueTasks { checkpoint: true, compaction: true, ..DueTasks::default() };
        assert_eq!(schedule.take_due(start + OVERDUE_TASK_DELAY, false), continued);
        assert!(!schedule.is_expiry_overdue(start) && schedule.is_expiry_overdue(start + minute));
        assert!(!schedule.take_due(start + 4 * minute, false).retention);
        assert_eq!(schedule.time_since_all_expiry(start + 4 * minute), None);
        schedule.take_due(start + 10 * minute, false);
        assert!(!schedule.is_expiry_overdue(start + 11 * minute));
        assert_eq!(schedule.time_since_all_expiry(start + 11 * minute), Some(minute));
    }

    #[test]
    fn task_with_maximum_interval_is_never_due() {
        #[expect(clippy::disallowed_methods, reason = "the test only needs an arbitrary instant")]
        let start = Instant::now();
        let config = BrokerConfig::new()
            .log_flush_offset_checkpoint_interval(Duration::MAX)
            .log_retention_check_interval(Duration::MAX)
            .offsets_retention_check_interval(Duration::MAX)
            .log_cleaner_backoff(Duration::MAX);
        let mut schedule = TaskSchedule::new(&config, start, Duration::ZERO);
        let due = schedule.take_due(start + Duration::from_secs(24 * 3600), false);
        assert_eq!(due, DueTasks { directory_check: true, producer_expiry: true, ..DueTasks::default() });
        assert_eq!(
            schedule.take_due(start + Duration::from_secs(24 * 3600), true),
            DueTasks::default(),
            "background compaction is disabled"
        );
    }
}
