//! The overview, and the lists of all queues, groups and topics.

use std::cmp::Reverse;
use std::path::Path;

use maud::{Html, html};
use thalweg::queue::QueueSummary;

use crate::queue_part::QueuePart;
use crate::ui::directory::{GroupSummary, Progress, Subject, TopicSummary};
use crate::ui::http::{Reply, Request, Result};
use crate::ui::urls::{self, Url};
use crate::ui::view::chart::sparkline;
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::text::{age, command, count_of, name, number, prose, rate};
use crate::ui::view::widgets::{count, empty, heading, missed_records, paginate, tile};
use crate::units::bytes_text;

/// The number of queues and of groups on the overview.
const OVERVIEW_ROWS: usize = 15;

/// Stands for a figure that has not been read yet.
const PENDING: &str = "…";

pub(in crate::ui) fn show(request: &Request) -> Result<Reply> {
    let snapshot = &request.snapshot;
    let (mut queues, mut groups) = (Vec::from_iter(&snapshot.queues), Vec::from_iter(&snapshot.groups));
    // Rows keep their order while all of them fit.
    if OVERVIEW_ROWS < queues.len() {
        queues.sort_by_key(|queue| Reverse((request.snapshot.backlog(queue), queue.dead)));
    }
    if OVERVIEW_ROWS < groups.len() {
        groups.sort_by_key(|(_, group)| Reverse(group.lag));
    }
    let (unfinished, dead) =
        queues.iter().fold((0, 0), |(jobs, dead), queue| (jobs + request.snapshot.backlog(queue), dead + queue.dead));
    let is_complete = snapshot.problems.is_empty() && queues.iter().all(|queue| queue.error.is_none());
    let has_queues = Progress::Queues <= snapshot.progress;
    let total = |count: u64| match has_queues {
        true => format!("{}{}", if is_complete { "" } else { "at least " }, number(count)),
        false => PENDING.to_owned(),
    };
    let in_queues = |count: u64| if has_queues { format!("in {}", count_of(count, "queue")) } else { String::new() };
    let disk_use =
        if snapshot.progress == Progress::Complete { bytes_text(snapshot.store_bytes) } else { PENDING.to_owned() };
    let failing = queues.iter().filter(|queue| 0 < queue.dead).count() as u64;
    let replica = snapshot.application.as_ref().and_then(|application| application.replica.as_ref());
    let refused = snapshot.application.as_ref().and_then(|application| application.refused.as_ref());
    let is_full = refused.is_some_and(|refused| refused.is_store_full);
    let body = html! {
        (heading(&[], "Overview", html! {}))
        @if snapshot.was_killed {
            section #killed.notice.error {
                strong { "The application has ended without closing the directory" }
                p { "It has crashed or was killed, and no job runs. Start it again, and it will recover the directory." }
            }
        }
        (problems(request))
        @if let Some(refused) = refused {
            section #refused.notice.error[is_full].warning[!is_full] {
                strong { @if is_full { "The store is full" } @else { "The store was full" } }
                p.wrap { (prose(&refused.to_string())) }
            }
        }
        (missed_records(snapshot, |_, _| true))
        @if let Some(problem) = replica.and_then(|replica| replica.problem()) {
            section.notice.error { strong { "The replica needs attention" } p.wrap { (prose(&problem)) } }
        }
        .tiles {
            @match &snapshot.application {
                Some(application) => (tile("Application", "Running", format!("process {}", application.process_id))),
                None => (tile("Application", html! { span.bad[snapshot.was_killed] { "Not running" } }, "showing the stored state")),
            }
            (tile("Unfinished jobs", total(unfinished), in_queues(queues.len() as u64)))
            (tile(
                "Dead letters",
                html! { span.bad[0 < dead] { (total(dead)) } },
                if dead == 0 && is_complete && has_queues { "nothing to retry".to_owned() } else { in_queues(failing) },
            ))
            (tile("Disk use", html! { span.bad[is_full] { (disk_use) } }, disk_limit(request)))
            @if let Some(replica) = replica {
                (tile("Replica", html! { span.bad[replica.problem().is_some()] { (replica.0.state.name()) } }, replica.lag_text()))
            }
        }
        section.card {
            (card_head("Queues", "/queues", queues.len()))
            (queue_table(request, &queues[..queues.len().min(OVERVIEW_ROWS)]))
        }
        section.card {
            (card_head("Consumer groups", "/groups", groups.len()))
            (group_table(request, &groups[..groups.len().min(OVERVIEW_ROWS)]))
        }
        @if let Some(error) = replica.filter(|replica| replica.problem().is_none()).and_then(|replica| replica.last_error_text()) {
            p.muted.small.wrap { "The replica's " (prose(&error)) "." }
        }
        @if let Some(summary) = snapshot.application.as_ref().and_then(|application| application.recovery.first()) {
            p.muted.small { "Recovery: " (prose(summary)) "." }
        }
    };
    Ok(Page::new(Section::Overview, "Overview", body).into())
}

fn card_head(title: &str, path: &str, total: usize) -> Html {
    html! { .card-head { h2 { (title) } @if OVERVIEW_ROWS < total { a.push href=(Url::from_encoded_path(path)) { "Show all " (number(total as u64)) } } } }
}

/// Lists the damage that recovery has reported, and whatever cannot be read now.
fn problems(request: &Request) -> Html {
    let snapshot = &request.snapshot;
    let findings =
        snapshot.application.as_ref().and_then(|application| application.recovery.get(1..)).unwrap_or_default();
    html! {
        @for (title, lines) in [("Recovery has found damage", findings), ("Part of the directory is not usable", &snapshot.problems)] {
            @if !lines.is_empty() {
                section.notice.error {
                    strong { (title) }
                    ul { @for line in lines { li.wrap { (prose(line)) } } }
                    p { code { (command("verify")) } " checks the whole directory." }
                }
            }
        }
    }
}

fn disk_limit(request: &Request) -> String {
    match (request.snapshot.store_max_bytes, free_bytes(request.dashboard.directory.path())) {
        (Some(limit), _) => format!("of at most {}", bytes_text(limit)),
        (None, Some(free)) => format!("{} free", bytes_text(free)),
        (None, None) => String::new(),
    }
}

#[cfg(unix)]
fn free_bytes(path: &Path) -> Option<u64> {
    rustix::fs::statvfs(path).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(not(unix))]
fn free_bytes(_: &Path) -> Option<u64> {
    None
}

fn queue_table(request: &Request, queues: &[&QueueSummary]) -> Html {
    if request.snapshot.progress < Progress::Queues {
        return empty("Reading the queues", html! {});
    }
    if queues.is_empty() && !request.snapshot.problems.is_empty() {
        return empty("No readable queues", html! { "Some may be in the part of the directory that is not usable." });
    }
    if queues.is_empty() {
        let advice = html! {
            "A program creates one with " code { "broker.queue(\"mails\")" } ". To try it now, run "
            code { (command("queue push mails hello")) } "."
        };
        return empty("No queues yet", advice);
    }
    html! {
        .scroll { table {
            thead { tr {
                th { "Queue" } th.trend { "Trend" } th.number { "Backlog" } th.number.wide { "Running" } th.number.wide { "Retrying" }
                th.number { "Dead" } th.number.wide { "Done" } th.number.wide { "Oldest" }
            } }
            tbody { @for queue in queues {
                @let series = request.dashboard.directory.series(Subject::Queue, &queue.name);
                tr data-row=(queue.name) {
                    td.name {
                        a href=(urls::queue(&queue.name)) { (name(&queue.name)) }
                        @if queue.is_paused { " " span.pill.retrying { "paused" } }
                        @if queue.error.is_some() { " " span.pill.dead { "error" } }
                    }
                    td.trend { (sparkline("Backlog", &series.levels())) }
                    td.number { @if queue.error.is_some() && request.snapshot.backlog(queue) == 0 { "unknown" } @else { (count(request.snapshot.backlog(queue))) } }
                    td.number.wide { (count(queue.running)) }
                    td.number.wide { (count(queue.retrying)) }
                    td.number {
                        @if queue.dead == 0 { (count(0)) } @else {
                            a.bad href=(urls::queue(&queue.name).with("state", "dead")) { (number(queue.dead)) }
                        }
                    }
                    td.number.wide { (rate(series.rate())) }
                    td.number.wide { (age(queue.oldest)) }
                }
            } }
        } }
    }
}

fn group_table(request: &Request, groups: &[(&String, &GroupSummary)]) -> Html {
    if request.snapshot.progress < Progress::Complete {
        return empty("Reading the groups", html! {});
    }
    if groups.is_empty() && !request.snapshot.problems.is_empty() {
        return empty("No readable groups", html! { "Some may be in the part of the directory that is not usable." });
    }
    if groups.is_empty() {
        return empty(
            "No consumer groups yet",
            html! { "A group appears when a consumer with a " code { "group.id" } " subscribes to a topic." },
        );
    }
    html! {
        .scroll { table {
            thead { tr { th { "Group" } th.trend { "Trend" } th.number { "Lag" } th.number { "Members" } th.wide { "Topics" } } }
            tbody { @for (group_name, group) in groups {
                tr data-row=(group_name) {
                    td.name { a href=(urls::group(group_name)) { (name(group_name)) } }
                    td.trend { (sparkline("Lag", &request.dashboard.directory.series(Subject::Group, group_name).levels())) }
                    td.number { @if group.is_unavailable { "unknown" } @else { (count(group.lag)) } }
                    td.number { @match group.members { Some(members) => (count(members)), None => span.pill { "share" } } }
                    td.wide.links {
                        @for topic in group.topics.iter().take(3) { a href=(urls::topic(topic)) { (name(topic)) } " " }
                        @if 3 < group.topics.len() { span.muted { "and " (group.topics.len() - 3) " more" } }
                    }
                }
            } }
        } }
    }
}

fn topic_table(request: &Request, topics: &[(&String, &TopicSummary)]) -> Html {
    if request.snapshot.progress < Progress::TopicNames {
        return empty("Reading the topics", html! {});
    }
    let unknown = if request.snapshot.progress == Progress::Complete { "unknown" } else { PENDING };
    if topics.is_empty() {
        return empty(
            "No topics yet",
            html! { "Create one with " code { "echo hello | " (command("produce greetings")) } "." },
        );
    }
    html! {
        .scroll { table {
            thead { tr { th { "Topic" } th.trend.wide { "Trend" } th.number { "Rate" } th.number.wide { "Records written" } th.number { "Size" } } }
            tbody { @for (topic_name, topic) in topics {
                @let series = request.dashboard.directory.series(Subject::Topic, topic_name);
                tr data-row=(topic_name) {
                    td.name {
                        a href=(urls::topic(topic_name)) { (name(topic_name)) }
                        @if topic_name.starts_with("__") { " " span.pill { "internal" } }
                        @if let Some(part) = QueuePart::of_topic(topic_name, |name| request.snapshot.is_queue(name)) {
                            " " a.pill href=(urls::queue(part.queue)) { "queue" }
                        }
                    }
                    td.trend.wide { (sparkline("Records per second", &series.rates())) }
                    td.number { (rate(series.rate())) }
                    td.number.wide { @if topic.is_unavailable { (unknown) } @else { (count(topic.appended)) } }
                    td.number { @if topic.is_unavailable { (unknown) } @else { (bytes_text(topic.bytes)) } }
                }
            } }
        } }
    }
}

pub(in crate::ui) fn list_queues(request: &Request) -> Result<Reply> {
    list(request, Section::Queues, "Queues", Vec::from_iter(&request.snapshot.queues), |queue| &queue.name, queue_table)
}

pub(in crate::ui) fn list_groups(request: &Request) -> Result<Reply> {
    list(
        request,
        Section::Groups,
        "Consumer groups",
        Vec::from_iter(&request.snapshot.groups),
        |(name, _)| name,
        group_table,
    )
}

pub(in crate::ui) fn list_topics(request: &Request) -> Result<Reply> {
    let mut topics = Vec::from_iter(&request.snapshot.topics);
    topics.sort_by_key(|(name, _)| name.starts_with("__"));
    list(request, Section::Topics, "Topics", topics, |(name, _)| name, topic_table)
}

/// Shows one page of the rows whose name contains the search text.
fn list<T>(
    request: &Request,
    section: Section,
    title: &str,
    mut rows: Vec<T>,
    name_of: fn(&T) -> &str,
    table: fn(&Request, &[T]) -> Html,
) -> Result<Reply> {
    let search = request.field("name");
    if let Some(search) = search.map(|search| search.trim().to_lowercase()) {
        rows.retain(|row| name_of(row).to_lowercase().contains(&search));
    }
    let (shown, pager) = paginate(request, rows.len())?;
    let form = html! {
        form.push role="search" { input type="search" name="name" value=[search] placeholder="Filter by name" aria-label="Filter by name"; }
    };
    let body = html! {
        (heading(&[], title, form))
        @if !request.snapshot.problems.is_empty() { (problems(request)) }
        section.card {
            @if rows.is_empty() && search.is_some() {
                (empty("No name contains that text", html! { a href=(request.url_without(&["name", "page"])) { "Clear the filter" } }))
            } @else {
                (table(request, &rows[shown]))
            }
            (pager)
        }
    };
    Ok(Page::new(section, title, body).into())
}
