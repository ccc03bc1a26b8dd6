//! The rules for the results of pushes, cancellations and questions about a status.

use thalweg::queue::{JobId, JobStatus};
use thalweg::scheduler::reach;

use super::{Ending, Job, JobKey, Jobs, Run};
use crate::history::Moment;
use crate::plan::Feature;

impl Jobs {
    pub(crate) fn check_stored_push(&mut self, number: usize, id: JobId, now: Moment) {
        if self.is_being_deleted {
            return;
        }
        self.confirm(number, id, now);
        let (Some(key), pushed) = (self.jobs[number].options.key, self.jobs[number].pushed) else { return };
        for (other, job) in self.jobs.iter_mut().enumerate() {
            if job.options.key != Some(key) || !job.is_stored_before(pushed) {
                continue;
            }
            let may_have_ended =
                0 < job.disruptions || job.runs.iter().any(|run| run.end.is_some() || run.may_have_timed_out(now));
            match key {
                JobKey::Replace(_) if may_have_ended || job.cancelled.is_some() => {}
                JobKey::Replace(_) => (job.cancelled, job.is_only_replaced) = (Some(now), true),
                JobKey::Window(_) if job.status_before(pushed) == Some("done") && !job.may_be_cancelled => {
                    panic!("job#{number} is stored during the window of job#{other}")
                }
                _ => assert!(may_have_ended || job.may_be_cancelled, "D30: job#{number} has the key of job#{other}"),
            }
        }
    }

    pub(crate) fn check_duplicate_push(&mut self, number: usize, id: JobId, now: Moment) {
        reach("a push is a duplicate");
        let job = &mut self.jobs[number];
        let (key, pushed) = (job.options.key, job.pushed);
        let is_unique = matches!(key, Some(JobKey::Unique(_) | JobKey::Window(_)));
        assert!(is_unique && job.runs.is_empty(), "job#{number} cannot be a duplicate");
        job.absence = Some("its push was a duplicate");
        let Some(other) = self.number_of(id).filter(|_| !self.is_being_deleted) else { return };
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
        assert!(
            !is_done || job.runs.iter().any(Run::has_succeeded),
            "D27: job#{number} is done, but no handler has succeeded"
        );
        if self.is_being_deleted {
            return;
        }
        match status {
            JobStatus::Unknown => return self.check_may_be_unknown(number, start, now),
            JobStatus::Done { result } => self.check_result(number, result.as_deref()),
            JobStatus::Cancelled => assert!(job.may_be_cancelled, "job#{number} is cancelled without a request"),
            JobStatus::Dead { .. } => assert!(self.may_be_dead(job, now), "job#{number} is dead with attempts left"),
            _ => {}
        }
        assert!(job.absence.is_none(), "job#{number} is {status}, but {}", job.absence.unwrap());
        // A handler that overruns can still succeed.
        let is_late_success = is_done && job.runs.iter().any(|run| run.may_have_timed_out(now));
        let earlier = job.status_before(start).filter(|_| !is_late_success).unwrap_or(status.name());
        assert!(earlier == status.name(), "job#{number} was {earlier}, and is now {status}");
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
    }

    fn check_result(&self, number: usize, result: Option<&[u8]>) {
        assert!(
            result.is_none_or(|result| result == number.to_string().as_bytes()),
            "job#{number} has another's result"
        );
        let ending = Some(Ending::Succeeded { has_result: result.is_some() });
        let is_explained = self.jobs[number].runs.iter().any(|run| run.ending() == ending);
        assert!(is_explained || self.plan.has(Feature::ShortRetention), "D29: job#{number} is done without its result");
    }

    fn may_be_dead(&self, job: &Job, now: Moment) -> bool {
        let has_failed = |run: &&Run| run.ending() == Some(Ending::Failed) || run.may_have_timed_out(now);
        job.runs.iter().any(|run| run.ending() == Some(Ending::Rejected))
            || self.plan.max_attempts <= job.runs.iter().filter(has_failed).count() + job.disruptions
    }

    fn check_may_be_unknown(&self, number: usize, start: Moment, now: Moment) {
        let job = &self.jobs[number];
        let may_have_ended =
            job.may_be_cancelled || job.runs.iter().any(Run::has_succeeded) || self.may_be_dead(job, now);
        let has_result = job.status_before(start) == Some("done")
            && job.runs.iter().all(|run| run.ending() == Some(Ending::Succeeded { has_result: true }));
        // A job that is older than its push may need a stored outcome, which a failed store cannot give it.
        let may_lack_outcome = (job.is_recurring || job.options.due.is_some()) && self.plan.has(Feature::IoErrors);
        let has_disk_faults = self.plan.has_any(&[Feature::FullDisk, Feature::IoErrors, Feature::TransientErrors]);
        // Without the store, a purge can record only its time.
        let may_be_before_purge =
            self.plan.has(Feature::Purge) && (has_disk_faults || self.plan.has(Feature::UnavailablePartitions));
        // A full disk is freed even if the times that tell jobs from lost ones cannot be stored.
        let may_lack_push_time = self.first_loss < job.pushed && 100 <= job.disruptions;
        let may_be_forgotten = self.plan.has(Feature::ShortRetention)
            || !has_result
                && (may_lack_outcome
                    || may_be_before_purge
                    || may_lack_push_time
                    || self.plan.has(Feature::ClockJumps));
        assert!(!job.is_stored_before(start) || may_have_ended && may_be_forgotten, "D21: job#{number} is unknown");
    }

    /// Checks the queue after all jobs have ended.
    pub(crate) fn check_settled(&self, dead_letters: &[JobId]) {
        let lacks_letter =
            |job: &Job| job.status_before(Moment::NEVER) == Some("dead") && !dead_letters.contains(&job.id.unwrap());
        let lost = self.find(|job| lacks_letter(job) && job.is_stored_before(Moment::NEVER));
        assert!(lost.is_none(), "D24: job#{} is dead, but has no dead letter", lost.unwrap());
        for &(old, new, redriven) in &self.redriven_versions {
            let has_run = |job: &Job| job.runs.iter().any(|run| redriven < run.start);
            // After a reset, the newer version can have succeeded although its dead letter is still there.
            let may_have_ended = self.jobs[new].may_be_cancelled || self.jobs[new].runs.iter().any(Run::has_succeeded);
            let is_overtaken = has_run(&self.jobs[old]) && !has_run(&self.jobs[new]) && !may_have_ended;
            assert!(!is_overtaken, "a redrive has run job#{old} instead of its newer version job#{new}");
        }
    }
}
