//! The actions on a queue and its jobs.

use maud::{Html, html};
use thalweg::Timestamp;
use thalweg::queue::{DeadLetter, JobId, JobPosition, JobState, JobStatus, Redriven};

use super::http::{Refusal, Reply, Request, Result, parse};
use super::pages::{dead_letters, queue};
use super::reasons::ReasonFilter;
use super::urls::{self, Url};
use super::view::layout::{Page, Section};
use super::view::text::{count_of, name, prose};

/// The dead letters that an action applies to.
enum Letters {
    /// The letters of the queue up to this time, when the confirmation was shown. Later ones were not part of the question.
    All {
        until: Timestamp,
    },
    Selected(Vec<JobPosition>),
}

impl Letters {
    fn from_form(request: &Request, action: &str) -> Result<Self> {
        if action.ends_with("-all") {
            return Ok(Letters::All { until: request.parsed_field("until")?.unwrap_or(Timestamp::MAX) });
        }
        // The button in a row applies to that row, whatever else is selected.
        let field = if request.field("only").is_some() { "only" } else { "letter" };
        let selected = request.fields(field).map(|text| parse("dead letter", text)).collect::<Result<Vec<_>>>()?;
        if selected.is_empty() {
            return Err(Refusal::bad_input("Select at least one dead letter first."));
        }
        Ok(Letters::Selected(selected))
    }

    fn describe(&self, request: &Request) -> Result<String> {
        Ok(match self {
            Letters::All { .. } if ReasonFilter::of(request).is_set() => "all dead letters with this reason".to_owned(),
            Letters::All { .. } => match request.snapshot.jobs()?.queue(request.name("queue"))?.dead {
                0 | 1 => "all dead letters".to_owned(),
                dead => format!("all {}", count_of(dead, "dead letter")),
            },
            Letters::Selected(letters) => count_of(letters.len() as u64, "dead letter"),
        })
    }
}

/// Several queues can share a dead-letter topic.
fn letters_until(request: &Request, until: Timestamp) -> impl Fn(&DeadLetter) -> bool {
    let (queue, filter) = (request.name("queue"), ReasonFilter::of(request));
    move |dead| dead.group == queue && dead.letter.timestamp <= until && filter.matches(&dead.message)
}

pub(super) fn change_queue(request: &Request) -> Result<Reply> {
    let (queue, job) = (request.name("queue"), request.parsed_field::<JobId>("job")?);
    let action = if request.field("only").is_some() { "retry" } else { request.field("action").unwrap_or_default() };
    let back = match (job, action) {
        (_, "discard") | (None, "retry" | "retry-all" | "discard-all") => {
            dead_letters::url(queue, ReasonFilter::of(request))
        }
        (Some(job), _) => urls::job(queue, job),
        (None, _) => urls::queue(queue),
    };
    queue::summary(request)?;
    if request.field("confirmed").is_none()
        && let Some(page) = confirmation(request, action, &back)?
    {
        return Ok(Reply::Page(page));
    }
    let report = request.dashboard.directory.change(|broker| {
        broker.browse_jobs().queue(queue)?; // opening a queue would create it
        Ok(match (action, job) {
            ("pause", _) => broker
                .queue(queue)?
                .pause()
                .map(|()| html! { "Paused. Running jobs finish, and no new ones start." })?,
            ("resume", _) => broker.queue(queue)?.resume().map(|()| html! { "Resumed. Workers start jobs again." })?,
            ("cancel", Some(job)) => cancel_report(&broker.queue(queue)?.cancel(job)?),
            ("run-now", Some(job)) => run_report(&broker.queue(queue)?.run_now(job)?),
            ("run-retrying" | "run-scheduled", _) => {
                let state = if action == "run-retrying" { JobState::Retrying } else { JobState::Scheduled };
                html! { "Made " (count_of(broker.queue(queue)?.run_all_now(state)?, "job")) " due." }
            }
            ("retry" | "retry-all", _) => retry_report(match Letters::from_form(request, action)? {
                Letters::All { until } => broker.redrive(queue, letters_until(request, until), None)?,
                Letters::Selected(letters) => broker.redrive_at(queue, &letters)?,
            }),
            ("discard" | "discard-all", _) => {
                let count = match Letters::from_form(request, action)? {
                    Letters::All { until } => broker.discard(queue, letters_until(request, until))?,
                    Letters::Selected(letters) => broker.discard_at(queue, &letters)?,
                };
                html! { "Discarded " (count_of(count as u64, "dead letter")) "." }
            }
            _ => return Err(Refusal::bad_input("The form names no action that a queue has.")),
        })
    })?;
    Ok(request.report(back, report))
}

/// Returns the page that asks for a confirmation, if the action needs one.
fn confirmation(request: &Request, action: &str, back: &Url) -> Result<Option<Page>> {
    let letters = || Letters::from_form(request, action)?.describe(request);
    let (verb, object, effect) = match action {
        "cancel" => {
            ("Cancel", "this job".to_owned(), "It never runs again. If it is running, its handler is asked to stop.")
        }
        "discard" | "discard-all" => {
            ("Discard", letters()?, "Discarded jobs cannot be retried, and their payloads are deleted.")
        }
        "retry-all" => ("Retry", letters()?, "Each job goes back into the queue with a fresh set of attempts."),
        "run-retrying" => {
            ("Run", "all retrying jobs now".to_owned(), "A job that fails again has used another attempt.")
        }
        "run-scheduled" => {
            ("Run", "all scheduled jobs now".to_owned(), "They enter the queue, however late they are due.")
        }
        _ => return Ok(None),
    };
    let (queue, question) = (request.name("queue"), format!("{verb} {object}?"));
    let (filter, is_final) = (ReasonFilter::of(request), matches!(verb, "Cancel" | "Discard"));
    let body = html! {
        form.card.dialog method="post" action=(urls::queue(queue)) {
            h1 { (question) }
            p { "Queue " strong { (name(queue)) } @if let Some(job) = request.field("job") { ", job " code { (job) } } }
            @if action.ends_with("-all") {
                @if let Some(text) = filter.text { p.wrap { "The reason contains " code { (prose(text)) } } }
                @if let Some(pattern) = filter.pattern() { p.wrap { "The reason is like " code { (prose(pattern)) } } }
            }
            p.muted { (effect) }
            @for field in ["action", "job", "letter", "reason", "group"] {
                @for value in request.fields(field) { input type="hidden" name=(field) value=(value); }
            }
            input type="hidden" name="until" value=(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
            .buttons {
                a.button href=(back) autofocus { "Go back" }
                button.primary[!is_final].danger[is_final] name="confirmed" value="1" { (verb) " " (object) }
            }
        }
    };
    Ok(Some(Page::new(Section::Queues, question, body).without_updates()))
}

fn cancel_report(status: &JobStatus) -> Html {
    html! {
        @match status {
            JobStatus::Cancelled => "The job is cancelled.",
            JobStatus::Running { .. } => "The job's handler was asked to stop. If it still succeeds, the job is done.",
            status => { "Nothing was changed, because the job is " (status) "." }
        }
    }
}

fn run_report(status: &JobStatus) -> Html {
    html! {
        @if status.is_finished() { "The job is " (status) "." } @else { "The job is due, and starts as soon as a worker can take it." }
    }
}

fn retry_report(redriven: Redriven) -> Html {
    let count = |count: usize, noun| count_of(count as u64, noun);
    html! {
        @if redriven == Redriven::default() {
            "Nothing was retried: no such dead letter is left."
        } @else {
            "Put " (count(redriven.sent, "job")) " back into the queue."
        }
        @if 0 < redriven.missing { " Dropped " (count(redriven.missing, "dead letter")) " whose payload no longer exists." }
        @if 0 < redriven.conflicts { " Kept " (count(redriven.conflicts, "dead letter")) " whose unique key another job holds, or whose newer version has succeeded." }
    }
}
