//! The page of a queue.

use maud::{Html, html};
use thalweg::ErrorKind;
use thalweg::queue::{BrowsedJob, JobId, JobState, JobStatus, Priority, QueueSummary, RecurringJob, Wait, WaitReason};

use super::dead_letters;
use crate::queue_part::QueuePart;
use crate::queue_settings::{Setting, settings_of_queue};
use crate::text::without_middle;
use crate::ui::directory::Subject;
use crate::ui::http::{Refusal, Reply, Request, Result};
use crate::ui::reasons::{self, ReasonFilter};
use crate::ui::urls::{self, Url};
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::text::{age, command, name, number, prose, rate, relative_time, shortened};
use crate::ui::view::widgets::{ROWS_PER_PAGE, empty, heading, missed_records, paginate, tab, tile};
use crate::ui::view::{chart, payload};
use crate::units::age_text;

/// Each state with its name in URLs and its label.
const STATES: [(JobState, &str, &str); 5] = [
    (JobState::Waiting, "waiting", "Waiting"),
    (JobState::Running, "running", "Running"),
    (JobState::Retrying, "retrying", "Retrying"),
    (JobState::Scheduled, "scheduled", "Scheduled"),
    (JobState::Dead, "dead", "Dead"),
];

/// The count at which a running application stops counting scheduled jobs.
const SCHEDULED_COUNT_MAX: u64 = 100_000;

/// Returns a queue's summary, with a plain message if it does not exist.
pub(in crate::ui) fn summary(request: &Request) -> Result<QueueSummary> {
    let queue = request.name("queue");
    request.snapshot.jobs()?.queue(queue).map_err(|error| match error.kind() {
        ErrorKind::GroupIdNotFound { .. } => Refusal::not_found(format!("There is no queue {queue}.")),
        _ => error.into(),
    })
}

pub(in crate::ui) fn show(request: &Request) -> Result<Reply> {
    let queue = summary(request)?;
    let selected = request.field("state").unwrap_or(if has_only_retries(&queue) { "retrying" } else { "waiting" });
    let recurring = request.snapshot.jobs()?.recurring_jobs(&queue.name)?;
    let content = match STATES.iter().find(|(_, key, _)| *key == selected) {
        Some((JobState::Dead, ..)) if 0 < queue.dead => html! {
            (dead_letters::filter_form(request, &queue.name))
            @if request.field("by").is_some() { (dead_letters::groups(request, &queue)?) }
            @else { (job_list(request, &queue, JobState::Dead)?) }
        },
        Some((state, ..)) => job_list(request, &queue, *state)?,
        None if selected == "recurring" => recurring_list(request, &recurring)?,
        None if selected == "settings" => settings(request, &queue.name)?,
        None => return Err(Refusal::bad_input(format!("A job has no state {selected}."))),
    };
    let (url, series) = (urls::queue(&queue.name), request.dashboard.directory.series(Subject::Queue, &queue.name));
    let backlog = request.snapshot.share_group(&queue.name).ok().flatten().and_then(|group| group.backlog());
    let extras = html! {
        @if queue.is_paused { span.pill.retrying { "paused" } }
        @if request.may_change() {
            form.push method="post" action=(url) {
                @if queue.is_paused { button.primary name="action" value="resume" { "Resume" } }
                @else { button name="action" value="pause" { "Pause" } }
            }
        }
    };
    let body = html! {
        (heading(&[("Queues", Url::from_encoded_path("queues"))], &queue.name, extras))
        (missed_records(&request.snapshot, |topic, _| QueuePart::of_topic(topic, |name| name == queue.name).is_some()))
        @if let Some(error) = &queue.error { p.notice.error.wrap { (prose(error)) } }
        (failure_notice(request, &queue).unwrap_or_else(|| wait_notice(request, &queue.name, None)))
        .charts {
            (chart::card("Backlog", &backlog.map_or("unknown".to_owned(), number), &series.levels_up_to(backlog)))
            (chart::card("Throughput", &rate(series.rate()), &series.rates()))
            .stack {
                (tile("Oldest job", age(queue.oldest), ""))
                (tile("Done since the start", queue.done.map_or("–".to_owned(), number), ""))
            }
        }
        section.card {
            nav.tabs aria-label="Job states" {
                @for (state, key, label) in STATES {
                    (tab(url.clone().with("state", key), key == selected, html! { (label) (badge(&queue, state)) }))
                }
                (tab(url.clone().with("state", "recurring"), selected == "recurring", html! { "Recurring" span.badge { (recurring.len()) } }))
                (tab(url.clone().with("state", "settings"), selected == "settings", html! { "Settings" }))
            }
            (content)
        }
    };
    Ok(Page::new(Section::Queues, &queue.name, body).into())
}

fn has_only_retries(queue: &QueueSummary) -> bool {
    0 < queue.retrying && queue.waiting == 0
}

/// Says that jobs are failing and why, if only their retries are left to run.
fn failure_notice(request: &Request, queue: &QueueSummary) -> Option<Html> {
    let jobs = request.snapshot.jobs().ok().filter(|_| has_only_retries(queue) && !queue.is_paused)?;
    let page = jobs.page(&queue.name, JobState::Retrying, None, ROWS_PER_PAGE).ok()?;
    let failures: Vec<_> = page
        .jobs
        .iter()
        .filter_map(|job| match &job.status {
            JobStatus::Retrying { last_failure, .. } => last_failure.as_deref(),
            _ => None,
        })
        .collect();
    // A job that was only postponed has no failure.
    let (reason, count) = reasons::group(failures.iter().copied().filter(|reason| !reason.is_empty()))
        .into_iter()
        .next()
        .filter(|_| failures.len() == page.jobs.len())?;
    Some(html! {
        p #wait.notice.wrap.error {
            (number(queue.retrying)) @if queue.retrying == 1 { " job is failing. " } @else { " jobs are failing. " }
            @if count == queue.retrying { "The reason is: " } @else if count == 1 { "One reason is: " } @else { "The most common reason is: " }
            code.wrap { (visible_reason(&reason, 300)) }
        }
    })
}

fn visible_reason(reason: &str, max: usize) -> String {
    shortened(&without_middle(reason, max), max)
}

fn settings(request: &Request, queue: &str) -> Result<Html> {
    let (config, topic) = (request.snapshot.jobs()?.config(queue)?, request.snapshot.reader()?.topic(queue)?);
    Ok(html! {
        dl.facts.settings {
            @for Setting { key, value, is_default, meaning } in settings_of_queue(&config, topic.config()) {
                dt { code { (key) } }
                dd { code.wrap { (name(&value)) } @if !is_default { " " span.pill.running { "set" } } " " span.muted { (meaning) } }
            }
        }
        p.card-foot.muted { "A program changes them with " code { "queue_with" } "." }
    })
}

/// Says why a job, or else the queue's next one, is not running in the application.
pub(super) fn wait_notice(request: &Request, queue: &str, job: Option<JobId>) -> Html {
    // The page shows the error of a queue that cannot be read, and an older application knows no reasons.
    let wait = request
        .snapshot
        .application
        .as_ref()
        .and_then(|_| request.snapshot.jobs().ok()?.why_waiting(queue, job).ok()?);
    html! {
        @if let Some(Wait { reason, runnable_since, .. }) = wait {
            p #wait.notice.wrap.error[matches!(reason, WaitReason::Storage { .. })] {
                @if job.is_some() { "This job" } @else { "The next job" }
                " is not running, because " (prose(&reason.to_string())) "."
                @if let Some(until) = reason.until() { " That ends " (relative_time(until)) "." }
                @if runnable_since.is_some() { " It has waited " (age(runnable_since)) "." }
            }
        }
    }
}

fn badge(queue: &QueueSummary, state: JobState) -> Html {
    let count = match state {
        JobState::Waiting => Some(queue.waiting),
        JobState::Running => Some(queue.running),
        JobState::Retrying => Some(queue.retrying),
        JobState::Scheduled => queue.scheduled,
        _ => Some(queue.dead),
    };
    let is_capped = state == JobState::Scheduled && count == Some(SCHEDULED_COUNT_MAX);
    html! { @if let Some(count) = count { span.badge.dead[state == JobState::Dead && 0 < count] { (number(count)) @if is_capped { "+" } } } }
}

fn job_list(request: &Request, queue: &QueueSummary, state: JobState) -> Result<Html> {
    let after = request.parsed_field("after")?;
    let filter = Some(ReasonFilter::of(request)).filter(|filter| state == JobState::Dead && filter.is_set());
    let page = match filter {
        Some(_) => dead_letters::filtered_page(request, &queue.name, after)?,
        None => request.snapshot.jobs()?.page(&queue.name, state, after, ROWS_PER_PAGE)?,
    };
    let run_all = match state {
        JobState::Retrying => Some("run-retrying"),
        JobState::Scheduled => Some("run-scheduled"),
        _ => None,
    };
    let all = if filter.is_some() { "all with this reason" } else { "all" };
    let first_page = request.url_without(&["after"]);
    let has_actions = state == JobState::Dead && request.may_change();
    let (time_label, detail_label) = match state {
        JobState::Running => ("Started", Some("Progress")),
        JobState::Retrying => ("Next attempt", Some("Last failure")),
        JobState::Scheduled => ("Due", None),
        JobState::Dead => ("Failed", Some("Reason")),
        _ => ("Pushed", None),
    };
    let table = html! {
        .scroll { table.jobs {
            thead { tr {
                @if has_actions { th.check { input type="checkbox" data-select-all aria-label="Select all on this page"; } }
                th { "Job" }
                @if let Some(label) = detail_label { th { (label) } th.number.wide.attempts { "Attempts" } }
                th.number.when { (time_label) }
                @if has_actions { th.act { span.hidden { "Action" } } }
            } }
            tbody { @for job in &page.jobs { (job_row(&queue.name, job, detail_label.is_some(), has_actions)) } }
        } }
    };
    Ok(html! {
        @if page.jobs.is_empty() && filter.is_some() {
            (empty("No dead letters with this reason", html! { @if page.next.is_some() { "Older ones may have it." } }))
        } @else if page.jobs.is_empty() && (after.is_some() || page.next.is_some()) {
            (empty("No jobs on this page", html! { "They have moved on, or were cancelled." }))
        } @else if page.jobs.is_empty() {
            (no_jobs(request, &queue.name, state))
        } @else if has_actions {
            // On Back, a browser would restore the ticks by position, although other letters may be there by then.
            form method="post" action=(urls::queue(&queue.name)) autocomplete="off" {
                .toolbar {
                    // Enter in a checkbox presses the first button of a form, unless that is disabled.
                    button disabled hidden {}
                    button name="action" value="retry" data-needs-selection { "Retry selected" }
                    button name="action" value="discard" data-needs-selection { "Discard selected" }
                    button.push name="action" value="retry-all" { "Retry " (all) }
                    button.warn name="action" value="discard-all" { "Discard " (all) }
                }
                @for (name, value) in filter.iter().flat_map(ReasonFilter::fields) { input type="hidden" name=(name) value=(value); }
                (table)
            }
        } @else {
            @if let Some(action) = run_all.filter(|_| request.may_change()) {
                form.toolbar method="post" action=(urls::queue(&queue.name)) {
                    button.push name="action" value=(action) { "Run all now" }
                }
            }
            (table)
        }
        @if after.is_some() || page.next.is_some() {
            nav.card-foot.pager aria-label="Pages" {
                span {}
                @if after.is_some() { a.button href=(first_page) { "First page" } }
                @if let Some(next) = page.next { a.button href=(first_page.clone().with("after", next)) rel="next" { "Next" } }
            }
        }
    })
}

fn job_row(queue: &str, job: &BrowsedJob, has_details: bool, has_actions: bool) -> Html {
    let url = job.dead_letter.map(|letter| urls::dead_letter(queue, letter)).or(job.id.map(|id| urls::job(queue, id)));
    let (record, pushed_at) = (job.record.as_ref(), job.record.as_ref().map_or(-1, |record| record.timestamp));
    let (detail, attempts, time) = match &job.status {
        JobStatus::Running { attempt, started_at, progress, .. } => (progress.as_deref(), *attempt, *started_at),
        JobStatus::Retrying { attempts, next_attempt_at, last_failure, .. } => {
            (last_failure.as_deref(), *attempts, *next_attempt_at)
        }
        JobStatus::Dead { attempts, last_failure, .. } => (Some(last_failure.as_str()), *attempts, pushed_at),
        _ => (None, 0, pushed_at),
    };
    let letter = job.dead_letter.filter(|_| has_actions);
    html! {
        tr data-row=[&url] {
            @if let Some(letter) = letter { td.check { input type="checkbox" name="letter" value=(letter) aria-label="Select this job"; } }
            td.clip.lead {
                a.code href=[&url] { (payload::preview(record.and_then(|record| record.value.as_deref()), job.value_len)) }
                span.sub {
                    @if job.priority != Priority::Normal { span.tag { (format!("{:?}", job.priority).to_lowercase()) } " " }
                    @if let Some(id) = job.id { (id) }
                }
            }
            @if has_details {
                td.clip.detail { (visible_reason(detail.filter(|detail| !detail.is_empty()).unwrap_or("–"), 200)) }
                td.number.wide { (attempts) }
            }
            td.number.when { (relative_time(time)) }
            @if let Some(letter) = letter { td.act { button.small name="only" value=(letter) { "Retry" } } }
        }
    }
}

fn no_jobs(request: &Request, queue: &str, state: JobState) -> Html {
    match state {
        JobState::Running if request.snapshot.application.is_none() => {
            empty("No jobs are running", html! { "Start the application, and its workers will take the waiting jobs." })
        }
        JobState::Running => empty(
            "No jobs are running",
            html! { "If jobs are waiting, start workers with " code { "queue.work(…)" } "." },
        ),
        JobState::Retrying => {
            empty("No jobs wait for a retry", html! { "A job that fails is listed here until its next attempt." })
        }
        JobState::Scheduled => {
            empty("No jobs are scheduled", html! { "Push one with " code { "queue.job(…).delay(…)" } "." })
        }
        JobState::Dead => empty(
            "No dead letters",
            html! { "A job that is rejected or runs out of attempts is listed here, so that you can retry it." },
        ),
        _ => empty(
            "No jobs are waiting",
            html! { "Add one with " code { (command(format_args!("queue push {queue} hello"))) } "." },
        ),
    }
}

fn recurring_list(request: &Request, entries: &[RecurringJob]) -> Result<Html> {
    if entries.is_empty() {
        return Ok(empty("No recurring jobs", html! { "A program declares one with " code { "queue.cron(…)" } "." }));
    }
    let (rows, pager) = paginate(request, entries.len())?;
    Ok(html! {
        .scroll { table {
            thead { tr { th { "Name" } th { "Schedule" } th.number { "Next run" } th.number.wide { "Last job" } } }
            tbody { @for entry in &entries[rows] {
                tr data-row=(entry.name) {
                    td.name { (name(&entry.name)) }
                    td {
                        @match (entry.recurrence.get_cron(), entry.recurrence.get_interval()) {
                            (Some(cron), _) => { code { (name(cron)) } ", " span.muted { (name(entry.recurrence.get_time_zone())) } }
                            (None, interval) => { "every " (age_text(interval.unwrap_or_default().as_secs_f64())) }
                        }
                    }
                    td.number {
                        @match entry.next_run {
                            Some(time) => (relative_time(time)),
                            None if entry.is_paused => span.pill.retrying { "paused" },
                            None => "never",
                        }
                    }
                    td.number.wide { @match entry.last_job { Some(id) => a.code href=(urls::job(request.name("queue"), id)) { (id) }, None => "–" } }
                }
            } }
        } }
        (pager)
    })
}
