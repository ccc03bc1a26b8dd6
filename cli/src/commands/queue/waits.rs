//! Explaining why jobs wait, and ending their waits.

use clap::{ArgGroup, Args};
use serde_json::{Value, json};
use thalweg::queue::{JobBrowser, JobId, JobState, JobStatus, Wait};

use super::{change_jobs, parse_job_id, read_queue, with_queue};
use crate::cli::GlobalOptions;
use crate::failure::Result;
use crate::output::Output;
use crate::text::{DisplayBytes, without_middle};
use crate::units::{pluralize, time_text};

/// Maximum number of characters of a reason that an explanation shows.
const REASON_CHARS_MAX: usize = 300;

#[derive(Args, Debug)]
pub(super) struct Why {
    /// The name of the queue
    queue: String,
    /// The ids of jobs. Without any, the answer is for the queue's next job
    #[arg(value_name = "ID", value_parser = parse_job_id)]
    ids: Vec<JobId>,
}

impl Why {
    pub(super) fn print(&self, common: &GlobalOptions, out: &mut Output) -> Result<()> {
        let Why { queue, ids } = self;
        if ids.is_empty() {
            let (wait, failure) =
                read_queue(common, queue, |jobs| Ok((jobs.why_waiting(queue, None)?, first_failure(jobs, queue))))?;
            let mut text = wait.as_ref().map_or("no job is waiting or retrying".to_owned(), wait_text);
            if let Some((count, reason)) = failure {
                let reason = without_middle(&reason, REASON_CHARS_MAX);
                let reason = DisplayBytes { bytes: reason.as_bytes(), escape_control_chars: true };
                text += &format!("\nretrying: {}; the first has failed with: {reason}", pluralize(count, "job"));
            }
            return Ok(out.report(&json!({"queue": queue, "wait": wait.as_ref().map(wait_as_json)}), text)?);
        }
        let answers: Vec<_> = read_queue(common, queue, |jobs| {
            ids.iter().map(|id| Ok((id, jobs.why_waiting(queue, Some(*id))?, jobs.status(queue, *id)?))).collect()
        })?;
        for (id, wait, status) in answers {
            let text = wait.as_ref().map_or_else(|| format!("the job is {status}"), wait_text);
            let object =
                json!({"id": id.to_string(), "status": status.name(), "wait": wait.as_ref().map(wait_as_json)});
            out.report(&object, format!("{id}  {text}"))?;
        }
        Ok(())
    }
}

/// Returns the number of retrying jobs, and the reason for the failure of the first.
fn first_failure(jobs: &JobBrowser, queue: &str) -> Option<(u64, String)> {
    let first = jobs.page(queue, JobState::Retrying, None, 1).ok()?.jobs.into_iter().next()?;
    let JobStatus::Retrying { last_failure, .. } = first.status else { return None };
    Some((jobs.queue(queue).ok()?.retrying, last_failure?))
}

pub(super) fn wait_as_json(Wait { reason, runnable_since, .. }: &Wait) -> Value {
    json!({"reason": reason.name(), "message": reason.to_string(), "until": reason.until(), "runnable_since": runnable_since})
}

pub(super) fn wait_text(Wait { reason, runnable_since, .. }: &Wait) -> String {
    let until = reason.until().map_or(String::new(), |time| format!(" until {}", time_text(time)));
    let since = runnable_since.map_or(String::new(), |time| format!("; a job has waited since {}", time_text(time)));
    DisplayBytes { bytes: format!("{reason}{until}{since}").as_bytes(), escape_control_chars: true }.to_string()
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("jobs").required(true).multiple(true)))]
#[command(override_usage = "thalweg queue run-now [OPTIONS] <QUEUE> <ID...|--retrying|--scheduled>")]
pub(super) struct RunNow {
    /// The name of the queue
    queue: String,
    /// The ids of the jobs
    #[arg(value_name = "ID", value_parser = parse_job_id, group = "jobs", conflicts_with_all = ["retrying", "scheduled"])]
    ids: Vec<JobId>,
    /// Select all jobs that wait for their next attempt
    #[arg(long, group = "jobs")]
    retrying: bool,
    /// Select all jobs that are not due yet
    #[arg(long, group = "jobs")]
    scheduled: bool,
}

impl RunNow {
    pub(super) fn run(&self, common: &GlobalOptions, out: &mut Output) -> Result<()> {
        if !self.ids.is_empty() {
            return change_jobs(common, &self.queue, &self.ids, |queue, id| queue.run_now(id), out);
        }
        let states = [(self.retrying, JobState::Retrying), (self.scheduled, JobState::Scheduled)];
        let count = with_queue(common, &self.queue, |queue| {
            let selected = states.into_iter().filter(|(is_selected, _)| *is_selected);
            Ok(selected.map(|(_, state)| queue.run_all_now(state)).sum::<thalweg::Result<u64>>()?)
        })?;
        Ok(out.report(&json!({"queue": self.queue, "due": count}), format!("made {} due", pluralize(count, "job")))?)
    }
}
