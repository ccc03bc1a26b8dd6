//! The rules for the results of pushes, cancellations and questions about a status.

use std::collections::BTreeSet;
use std::time::Duration;

use thalweg::queue::{DeadLetter, JobId, JobStatus};
use thalweg::scheduler::{has_reached, reach};

use super::recurring::RECURRENCE_MS;
use super::{Ending, FREE_SLACK, Job, JobKey, Jobs, Run, SLACK};
use crate::allowances::Allowance;
use crate::history::Moment;
use crate::known_faults::KnownFault;
use crate::models::clock::timestamp;
use crate::models::faults::Need;
use crate::models::has_reached_since;
use crate::plan::Feature;

/// The number of power cuts that a directory tells apart in a run that lowers it. Jobs that are older than those become unknown.
const CRASHES_MAX_IF_LOWERED: usize = 3;

/// Returns whether a full store may have ended the window of a job's key.
fn may_have_lost_window(job: &Job) -> bool {
    let has_given_up =
        job.runs.first().is_some_and(|run| has_reached_since("a full store gives up windows", run.start));
    Allowance::WindowGivenUp.applies(has_given_up)
}

/// Returns the error of a handler. Its end says what has gone wrong, as in a chain of causes.
pub(crate) fn failure_reason(number: usize) -> String {
    format!("job {number} has failed{}: the connection was refused", ": another layer".repeat(15))
}

impl Jobs {
    pub(crate) fn check_stored_push(&mut self, number: usize, id: JobId, now: Moment) {
        if self.is_being_deleted {
            return;
        }
        self.confirm(number, id, now);
        self.jobs[number].push_end = Some(now);
        let (Some(key), pushed) = (self.jobs[number].options.key, self.jobs[number].pushed) else { return };
        for other in (0..self.jobs.len()).filter(|other| *other != number) {
            let (job, new) = (&self.jobs[other], &self.jobs[number]);
            if job.options.key != Some(key) || !job.is_stored_before(now) {
                continue;
            }
            // Pushes that overlap can have been stored in either order.
            let overlaps = !job.is_stored_before(pushed);
            let may_have_ended = self.may_have_freed_key(job, now) || overlaps && self.may_have_freed_key(new, now);
            match key {
                JobKey::Replace(_) if overlaps => self.rivals.push((other, number, now)),
                JobKey::Replace(_) if may_have_ended || job.cancelled.is_some() => {}
                JobKey::Replace(_) => {
                    (self.jobs[other].cancelled, self.jobs[other].is_only_replaced) = (Some(now), true)
                }
                JobKey::Window(_) if job.status_before(pushed) == Some("done") && !job.may_be_cancelled => {
                    assert!(may_have_lost_window(job), "job#{number} is stored during the window of job#{other}")
                }
                _ => {
                    let may_be_removed =
                        job.may_be_cancelled || overlaps && (new.may_be_cancelled || new.may_be_purged);
                    assert!(may_have_ended || may_be_removed, "D30: job#{number} has the key of job#{other}");
                }
            }
        }
        // A reset or a redrive gives finished jobs their keys back, even beyond the limit.
        let is_revived = |job: &Job| job.pushed < self.rewound || job.redriven.is_some();
        if self.find(|job| job.options.key == Some(key) && is_revived(job)).is_some() {
            return;
        }
        let holds_key = |job: &&Job| {
            !is_revived(job)
                && job.is_stored_before(pushed)
                && !job.may_be_cancelled
                && !self.may_have_freed_key(job, now)
        };
        let held: BTreeSet<_> =
            self.jobs.iter().filter(holds_key).filter_map(|job| job.options.key).chain([key]).collect();
        // A replacement takes over the key of its predecessor, even if a revived job has put the queue beyond its limit.
        let is_taken_over = self.jobs[..number].iter().any(|job| job.options.key == Some(key) && job.ended.is_none());
        let has_revived_keys = self.find(is_revived).is_some();
        assert!(
            is_taken_over && has_revived_keys || held.len() <= self.environment.plan.unique_keys_max,
            "job#{number} exceeds queue.unique.max.keys"
        );
    }

    /// Returns whether a job may have died, or may have succeeded without a window.
    fn may_have_freed_key(&self, job: &Job, now: Moment) -> bool {
        let has_window =
            matches!(job.options.key, Some(JobKey::Window(_))) && job.crashes == 0 && !self.is_disturbed(job);
        self.may_be_dead(job, now)
            || (!has_window || may_have_lost_window(job)) && job.runs.iter().any(Run::has_succeeded)
    }

    /// Returns whether the jobs of the queue may have held as many keys as they are allowed since `since`.
    pub(crate) fn may_lack_room_for_key(&self, number: usize) -> bool {
        let (key, since) = (self.jobs[number].options.key, self.jobs[number].pushed);
        // A dead job keeps its key until its letter is durable.
        let may_await_letter = |job: &Job| {
            job.ended.is_some_and(|(seen, status)| {
                let may_wait =
                    self.is_disturbed(job) || self.last_full_store.is_some_and(|full| seen.time < full.time + SLACK);
                status == "dead" && (since.free_since(seen) < FREE_SLACK || may_wait)
            })
        };
        let may_hold = |job: &&Job| {
            let has_window = matches!(job.options.key, Some(JobKey::Window(_)));
            job.absence.is_none()
                && job.options.key != key
                && (has_window
                    || may_await_letter(job)
                    || job.running().is_some()
                    || job.status_before(since).is_none())
        };
        let keys: BTreeSet<_> = self.jobs.iter().filter(may_hold).filter_map(|job| job.options.key).collect();
        // While a job ends, both the job and its window can count. It can also die because its window could not be synced.
        let is_ending = |job: &&Job| {
            let may_have_failed_sync = self.is_disturbed(job) && job.runs.iter().any(Run::has_succeeded);
            matches!(job.options.key, Some(JobKey::Window(_)))
                && !job.runs.is_empty()
                && (job.status_before(since).is_none() || may_have_failed_sync && may_await_letter(job))
        };
        self.environment.plan.unique_keys_max <= keys.len() + self.jobs.iter().filter(is_ending).count()
    }

    pub(crate) fn reject_push(&mut self, number: usize) {
        reach("a push finds no room for its key");
        self.jobs[number].absence = Some("its push was refused");
    }

    pub(crate) fn check_duplicate_push(&mut self, number: usize, id: JobId, now: Moment) {
        reach("a push is a duplicate");
        let job = &mut self.jobs[number];
        let (key, pushed) = (job.options.key, job.pushed);
        let is_unique = matches!(key, Some(JobKey::Unique(_) | JobKey::Window(_)));
        assert!(is_unique && job.runs.is_empty(), "job#{number} cannot be a duplicate");
        job.absence = Some("its push was a duplicate");
        // The push of the original may not have returned yet.
        let is_unconfirmed = |job: &Job| job.options.key == key && job.id.is_none() && job.absence.is_none();
        let only_unconfirmed = self.find(is_unconfirmed).filter(|it| !self.jobs[it + 1..].iter().any(is_unconfirmed));
        let Some(other) = self.number_of(id).or(only_unconfirmed).filter(|_| !self.is_being_deleted) else { return };
        let original = &self.jobs[other];
        assert!(original.options.key == key, "job#{number} is a duplicate of job#{other}, which has another key");
        let has_window = matches!(key, Some(JobKey::Window(_))) && original.runs.iter().any(Run::has_succeeded);
        let is_over = original.status_before(pushed).is_some() || original.cancelled.is_some_and(|at| at < pushed);
        assert!(has_window || !is_over, "job#{number} is dropped for job#{other}, which has ended or was cancelled");
        if !has_window {
            self.confirm(other, id, now);
        }
    }

    pub(crate) fn check_cancellation(&mut self, number: usize, status: &JobStatus, start: Moment, now: Moment) {
        if matches!(status, JobStatus::Running { .. }) {
            reach("a running job is cancelled");
        }
        // The call can find the job dead, and return its status after a redrive.
        let is_redriven = self.jobs[number].redriven > Some(start);
        if *status == JobStatus::Cancelled
            || matches!(status, JobStatus::Running { is_cancel_requested, .. } if *is_cancel_requested || !is_redriven)
        {
            self.jobs[number].cancelled.get_or_insert(now);
            self.jobs[number].is_only_replaced = false;
        } else {
            assert!(
                status.is_finished() || is_redriven || self.is_being_deleted,
                "job#{number} is {status} after `cancel`"
            );
        }
        self.check_status(number, status, start, now);
    }

    pub(crate) fn check_status(&mut self, number: usize, status: &JobStatus, start: Moment, now: Moment) {
        let job = &self.jobs[number];
        let is_done = matches!(status, JobStatus::Done { .. });
        if is_done && !job.runs.iter().any(Run::has_succeeded) {
            let is_beyond_cap = job.may_be_lost_early && self.environment.plan.may_lower_caps();
            return assert!(
                Allowance::LostJobFromFutureIsDone.applies(is_beyond_cap),
                "D27: job#{number} is done, but no handler has succeeded"
            );
        }
        if self.is_being_deleted {
            return;
        }
        self.check_is_due(number, status, start);
        self.check_reported_delay(number, status, now);
        match status {
            JobStatus::Unknown => {
                self.jobs[number].is_lost = self.check_may_be_unknown(number, start, now);
                return self.check_replacements();
            }
            JobStatus::Done { result } => self.check_result(number, result.as_deref(), now),
            JobStatus::Cancelled => assert!(job.may_be_cancelled, "job#{number} is cancelled without a request"),
            JobStatus::Dead { last_failure, .. } => {
                assert!(self.may_be_dead(job, now), "job#{number} is dead with attempts left");
                let has_failed = |run: &&Run| !run.has_succeeded() && run.ending() != Some(Ending::Interrupted);
                let is_rejected = job.runs.iter().any(|run| run.ending() == Some(Ending::Rejected));
                let has_attempts = job.runs.iter().filter(has_failed).count() < self.max_attempts(job);
                Allowance::DeathAfterInterruption.applies(has_attempts && !is_rejected);
                self.check_failure_reason(number, last_failure);
            }
            JobStatus::Retrying { last_failure: Some(reason), .. } => self.check_failure_reason(number, reason),
            _ => {}
        }
        assert!(job.absence.is_none(), "job#{number} is {status}, but {}", job.absence.unwrap());
        let earlier = job.status_before(start).unwrap_or(status.name());
        assert!(
            earlier == status.name()
                || Allowance::SuccessAfterTimeout
                    .applies(is_done && job.runs.iter().any(|run| run.may_have_timed_out(now)))
                || Allowance::CancellationThatFailed
                    .applies(earlier == "done" && *status == JobStatus::Cancelled && job.has_failed_cancel),
            "job#{number} was {earlier}, and is now {status}"
        );
        let job = &mut self.jobs[number];
        // A job that a reset repeats can keep its old status until it starts.
        let may_repeat = job.pushed < self.rewound && *status != JobStatus::Cancelled;
        if status.is_finished()
            && !may_repeat
            && job.status_before(now) != Some(status.name())
            && job.redriven < Some(start)
        {
            job.ended = Some((now, status.name()));
            job.is_end_durable = matches!(status, JobStatus::Done { result: Some(_) });
        }
        self.check_replacements();
    }

    /// Checks that each job which only a `replace` push can have cancelled has a successor that was not lost (D30).
    fn check_replacements(&self) {
        let is_replaced = |job: &Job| {
            job.status_before(Moment::NEVER) == Some("cancelled") && !job.is_cancel_requested && !job.may_be_purged
        };
        for (number, job) in self.jobs.iter().enumerate().filter(|(_, job)| is_replaced(job)) {
            let may_be_successor = |(index, other): (usize, &Job)| {
                // A redrive or a reset can put an earlier version after a later one.
                let may_be_later = other.push_end.is_none_or(|end| job.pushed < end)
                    || other.redriven.or(job.redriven).is_some()
                    || other.pushed < self.rewound;
                index != number && other.options.key == job.options.key && may_be_later && !other.is_lost
            };
            assert!(self.jobs.iter().enumerate().any(may_be_successor), "D30: the successor of job#{number} is lost");
        }
    }

    fn check_result(&self, number: usize, result: Option<&[u8]>, now: Moment) {
        assert!(
            result.is_none_or(|result| result == number.to_string().as_bytes()),
            "job#{number} has another's result"
        );
        let ending = Some(Ending::Succeeded { has_result: result.is_some() });
        let is_explained = self.jobs[number].runs.iter().any(|run| run.ending() == ending);
        let may_have_expired = || self.may_have_expired(&self.jobs[number], now);
        let was_omitted =
            || self.jobs[number].runs.iter().any(|run| has_reached_since("a result is omitted", run.start));
        assert!(
            is_explained || may_have_expired() || Allowance::OmittedResult.applies(was_omitted()),
            "D29: job#{number} is done without its result"
        );
    }

    fn check_failure_reason(&self, number: usize, reason: &str) {
        assert!(
            !reason.starts_with("job ") || reason == failure_reason(number),
            "job#{number} has the reason {reason:?}"
        );
    }

    /// Checks the status of an id that differs from that of a job in its time.
    pub(crate) fn check_invented_id(&self, number: usize, status: &JobStatus) {
        assert!(*status == JobStatus::Unknown, "D27: an invented id at the offset of job#{number} is {status}");
    }

    /// Returns whether `queue.outcome.retention.ms` may have passed since a job has ended, or a full store has shortened it.
    fn may_have_expired(&self, job: &Job, now: Moment) -> bool {
        let may_have_ended_unseen = job.may_be_cancelled || 0 < self.attempts_without_run(job);
        let earliest_end = job.runs.first().filter(|_| !may_have_ended_unseen).map_or(job.pushed, |run| run.start);
        // The queue counts whole milliseconds.
        let is_old = earliest_end.time + self.environment.plan.times.outcome_retention
            <= now.time + Duration::from_millis(1)
            || job.recurs_at.is_some() && may_have_ended_unseen;
        // An open measures the downtime by the wall clock, and a small step forward counts as time that has passed.
        let clock = &self.environment.clock;
        let may_seem_old = clock.has_jumped_forward_since(earliest_end)
            || earliest_end < self.process_start && clock.has_jumped_since(earliest_end);
        self.environment.plan.has(Feature::ShortRetention)
            && (is_old || Allowance::OutcomeExpiredByWrongClock.applies(may_seem_old))
            || Allowance::OutcomeGivenUp.applies(has_reached_since("a full store gives up outcomes", earliest_end))
    }

    pub(super) fn attempts_without_run(&self, job: &Job) -> usize {
        job.crashes + self.environment.faults.count(Need::Deliveries, job.pushed)
    }

    pub(super) fn may_be_dead(&self, job: &Job, now: Moment) -> bool {
        // A success whose outcome cannot be stored counts as a failure.
        let may_lack_outcome =
            |run: &Run| job.was_disturbed || self.environment.faults.disturbs(Need::Queue, run.start);
        let has_failed = |run: &&Run| {
            run.ending() == Some(Ending::Failed)
                || run.may_have_timed_out(now)
                || run.has_succeeded() && may_lack_outcome(run)
        };
        job.runs.iter().any(|run| run.ending() == Some(Ending::Rejected))
            || self.max_attempts(job) <= job.runs.iter().filter(has_failed).count() + self.attempts_without_run(job)
    }

    /// Returns whether only the loss of its record explains that a job is unknown.
    fn check_may_be_unknown(&self, number: usize, start: Moment, now: Moment) -> bool {
        let job = &self.jobs[number];
        let may_have_ended =
            job.may_be_cancelled || job.runs.iter().any(Run::has_succeeded) || self.may_be_dead(job, now);
        let has_result = job.status_before(start) == Some("done")
            && job.runs.iter().all(|run| run.ending() == Some(Ending::Succeeded { has_result: true }));
        // A job that is older than its push may need a stored outcome, which a failed store cannot give it.
        let may_lack_outcome = (job.recurs_at.is_some() || job.options.due.is_some()) && self.is_disturbed(job);
        // Without the store, a purge can record only its time.
        let is_disturbed = |since| self.has_disturbed_purge || self.environment.faults.disturbs(Need::Queue, since);
        let may_be_before_purge = self.purges.is_some_and(|purges| is_disturbed(purges.start));
        // A full disk is freed even if the times that tell jobs from lost ones cannot be stored.
        let may_lack_push_time = self.first_loss < job.pushed && self.is_disturbed(job);
        // The time in its id can be one that the queue has already forgotten.
        let may_have_wrong_time = self.environment.clock.has_jumped_since(job.pushed)
            || self.environment.clock.is_near_jump(job.pushed_at)
            || job.recurs_at > Some(timestamp());
        let may_precede_history = self.environment.plan.may_lower_caps() && CRASHES_MAX_IF_LOWERED <= job.power_cuts;
        let may_be_forgotten = || {
            self.may_have_expired(job, now)
                || !has_result
                    && (Allowance::UnknownBeforeHistory.applies(may_precede_history)
                        || Allowance::UnknownWithoutOutcome.applies(may_lack_outcome)
                        || Allowance::UnknownBeforePurge.applies(may_be_before_purge)
                        || Allowance::UnknownWithoutPushTime.applies(may_lack_push_time)
                        || Allowance::UnknownWithWrongTime.applies(may_have_wrong_time))
        };
        if job.may_be_purged || may_have_ended && may_be_forgotten() {
            return false;
        }
        if job.is_stored_before(start) {
            let symptom = format!("D21: job#{number} is unknown");
            // The queue also forgets the position of each scheduled job that is run now.
            let is_forgotten = |other: &Job| {
                self.may_have_expired(other, now)
                    || other.pushed < self.process_start && other.stored.is_none()
                    || other.hurried.is_some() && other.options.due.is_some() && job.options.due.is_some()
            };
            let may_follow = |other: &Job| {
                other.stored.is_none_or(|stored| job.pushed < stored)
                    || other.options.due.is_some()
                    || other.redriven.is_some()
            };
            let is_in_gap = self.find(|other| other.id != job.id && may_follow(other) && is_forgotten(other)).is_some();
            assert!(
                may_have_ended && !has_result && is_in_gap && has_reached("forgotten ranges are merged"),
                "{symptom}"
            );
            KnownFault::ScatteredJobsAreForgottenEarly.report(symptom);
        }
        !may_have_ended || !has_reached("forgotten ranges are merged")
    }

    /// Returns a job that is dead, and has no letter among `dead_letters` (D24).
    pub(crate) fn find_job_without_letter(&self, dead_letters: &[DeadLetter], skips_redriven: bool) -> Option<usize> {
        let has_letter = |job: &Job| dead_letters.iter().chain(&self.discarded).any(|letter| letter.job_id() == job.id);
        let is_dead =
            |job: &Job| job.status_before(Moment::NEVER) == Some("dead") && job.is_stored_before(Moment::NEVER);
        self.find(|job| is_dead(job) && !(skips_redriven && job.redriven.is_some()) && !has_letter(job))
    }

    /// Checks the queue after all jobs have ended.
    pub(crate) fn check_settled(&self, dead_letters: &[DeadLetter]) {
        let dead_letters = &[dead_letters, &self.discarded].concat();
        for letter in dead_letters {
            let number = self.number_of(letter.job_id().unwrap());
            number.inspect(|number| self.check_failure_reason(*number, &letter.message));
        }
        self.check_no_occurrence_is_omitted(dead_letters);
        let lost = self.find_job_without_letter(dead_letters, false);
        assert!(lost.is_none(), "D24: job#{} is dead, but has no dead letter", lost.unwrap());
        for &(old, new, redriven) in &self.redriven_versions {
            let has_run = |job: &Job| job.runs.iter().any(|run| redriven < run.start);
            // After a reset, the newer version can have succeeded although its dead letter is still there.
            let may_have_ended = self.jobs[new].may_be_cancelled || self.jobs[new].runs.iter().any(Run::has_succeeded);
            let may_be_purged = self.purges.is_some_and(|purges| redriven < purges.end);
            let is_overtaken =
                has_run(&self.jobs[old]) && !has_run(&self.jobs[new]) && !may_have_ended && !may_be_purged;
            assert!(!is_overtaken, "a redrive has run job#{old} instead of its newer version job#{new}");
        }
    }

    fn check_no_occurrence_is_omitted(&self, dead_letters: &[DeadLetter]) {
        let unseen_letters = || dead_letters.iter().filter(|letter| self.number_of(letter.job_id().unwrap()).is_none());
        for (due, decided) in &self.recurring.required {
            // A job that has started and was then lost before its end is omitted, too.
            let may_have_ended = |job: &Job| {
                job.may_be_cancelled || job.runs.iter().any(Run::has_succeeded) || self.may_be_dead(job, Moment::NEVER)
            };
            let is_kept = |job: &Job| job.stored.is_some() || may_have_ended(job);
            let has_job = self.find(|job| job.recurs_at == Some(*due) && is_kept(job)).is_some()
                || unseen_letters().any(|it| it.timestamp == *due);
            let may_be_unfinished = |job: &Job| {
                let last_run =
                    job.runs.last().filter(|run| run.has_succeeded() && job.crashes == 0 && !self.is_disturbed(job));
                let end = last_run.and_then(|run| run.end).or(job.ended.map(|(at, _)| (at, Ending::Failed)));
                // Only a clock that was set back can give an earlier job a later time.
                let was_pushed = |at| job.pushed < decided.end || self.environment.clock.had_reached(at, decided.end);
                let is_earlier = job.recurs_at.is_some_and(|at| at < due + RECURRENCE_MS || was_pushed(at));
                is_earlier && end.is_none_or(|(end, _)| decided.start.time < end.time + SLACK / 5)
            };
            let may_overlap = self.find(may_be_unfinished).is_some() || unseen_letters().next().is_some();
            let may_be_purged = self.purges.is_some_and(|purges| decided.start.time < purges.end.time + SLACK);
            assert!(
                has_job
                    || may_overlap && !self.environment.plan.allows_overlap
                    || Allowance::OccurrenceRemovedByPurge.applies(may_be_purged),
                "D31: the occurrence at {due} has no job, although it was due between {:?} and {:?}",
                decided.start.time,
                decided.end.time
            );
        }
    }
}
