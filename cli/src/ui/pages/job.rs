//! The page of a job.

use maud::{Html, html};
use thalweg::queue::{BrowsedJob, JobStatus};

use super::queue::{summary, wait_notice};
use crate::ui::http::{Refusal, Reply, Request, Result};
use crate::ui::urls::{self, Url};
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::payload;
use crate::ui::view::text::{full_time, prose};
use crate::ui::view::widgets::{empty, heading};

pub(in crate::ui) fn show(request: &Request) -> Result<Reply> {
    let queue = summary(request)?;
    render(request, request.snapshot.jobs()?.job(&queue.name, request.parsed_name("job")?)?, queue.is_paused)
}

pub(in crate::ui) fn show_dead_letter(request: &Request) -> Result<Reply> {
    let queue = summary(request)?;
    let job = request.snapshot.jobs()?.dead_letter(&queue.name, request.parsed_name("letter")?)?;
    render(
        request,
        job.ok_or_else(|| Refusal::not_found("This dead letter has been retried or discarded."))?,
        queue.is_paused,
    )
}

fn render(request: &Request, job: BrowsedJob, is_paused: bool) -> Result<Reply> {
    let queue = request.name("queue");
    if request.field("download").is_some() {
        let bytes = job.record.ok_or_else(|| Refusal::not_found("The queue no longer has this job's payload."))?.value;
        let file_name = job.id.map_or("job.bin".to_owned(), |id| format!("{id}.bin"));
        return Ok(Reply::Download { file_name, bytes: bytes.unwrap_or_default() });
    }
    let title = job.id.map_or("Dead letter".to_owned(), |id| id.to_string());
    let extras = html! {
        span #status.pill.(job.status.name()) { (job.status) }
        @if request.may_change() { (buttons(queue, &job)) }
    };
    let failure = match &job.status {
        JobStatus::Retrying { last_failure, .. } => last_failure.as_deref(),
        JobStatus::Dead { last_failure, .. } => Some(last_failure.as_str()),
        _ => None,
    };
    let download = request.url_without(&[]).with("download", 1);
    let body = html! {
        (heading(&[("Queues", Url::from_encoded_path("queues")), (queue, urls::queue(queue))], &title, extras))
        @if !job.status.is_finished() {
            @if request.snapshot.application.is_none() { p.notice { "This job can run once the application is started." } }
            @else if is_paused { p.notice { "The queue is paused, so no new attempt starts." } }
            @else if job.id.is_some() { (wait_notice(request, queue, job.id)) }
        }
        @if let Some(failure) = failure {
            section.card.failure { .card-head { h2 { "Why it failed" } } pre #reason { (prose(failure)) } }
        }
        section.card { (facts(&job)) }
        @match &job.record {
            Some(record) => {
                (payload::card("Payload", record.value.as_deref(), &download))
                (payload::headers_card(&record.headers))
            }
            None if job.status == JobStatus::Unknown => section.card {
                (empty("This job is unknown", html! { "It has ended before the time that the queue remembers, or it never existed." }))
            },
            None => section.card {
                (empty("The payload is gone", html! { "A queue deletes the payload of a job that is done, cancelled or discarded." }))
            },
        }
    };
    Ok(Page::new(Section::Queues, title, body).into())
}

fn buttons(queue: &str, job: &BrowsedJob) -> Html {
    html! {
        form.push.buttons method="post" action=(urls::queue(queue)) {
            @if let Some(id) = job.id { input type="hidden" name="job" value=(id); }
            @if let Some(letter) = job.dead_letter {
                input type="hidden" name="letter" value=(letter);
                button.primary name="action" value="retry" { "Retry" }
                button.warn name="action" value="discard" { "Discard" }
            } @else if !job.status.is_finished() {
                @if matches!(job.status, JobStatus::Retrying { .. } | JobStatus::Scheduled { .. }) {
                    button.primary name="action" value="run-now" { "Run now" }
                }
                button.warn name="action" value="cancel" { "Cancel job" }
            }
        }
    }
}

fn facts(job: &BrowsedJob) -> Html {
    let fact = |label: &str, value: Html| html! { dt { (label) } dd { (value) } };
    html! {
        dl.facts {
            @match &job.status {
                JobStatus::Scheduled { due_at } => (fact("Due", full_time(*due_at))),
                JobStatus::Waiting => (fact("Attempts", html! { "none yet" })),
                JobStatus::Running { attempt, started_at, progress, is_cancel_requested, .. } => {
                    (fact("Attempt", html! { (attempt) @if *is_cancel_requested { ", asked to stop" } }))
                    (fact("Started", full_time(*started_at)))
                    (fact("Progress", html! { span.wrap { (prose(progress.as_deref().unwrap_or("not reported"))) } }))
                }
                JobStatus::Retrying { attempts, next_attempt_at, .. } => {
                    (fact("Attempts", html! { (attempts) }))
                    (fact("Next attempt", full_time(*next_attempt_at)))
                }
                JobStatus::Dead { attempts, .. } => (fact("Attempts", html! { (attempts) })),
                JobStatus::Done { result: Some(result) } => (fact("Result", payload::field(Some(result)))),
                status => (fact("Status", html! { (status) })),
            }
            @if let Some(record) = &job.record {
                @match job.status {
                    JobStatus::Scheduled { .. } => {}
                    JobStatus::Dead { .. } => (fact("Failed", full_time(record.timestamp))),
                    _ => (fact("Pushed", full_time(record.timestamp))),
                }
                (fact("Priority", html! { (format!("{:?}", job.priority).to_lowercase()) }))
                @if record.key.is_some() { (fact("Key", payload::field(record.key.as_deref()))) }
            }
        }
    }
}
