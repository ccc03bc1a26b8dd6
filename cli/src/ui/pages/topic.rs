//! The page of a topic: its records, its partitions and its settings.

use maud::{Html, html};
use thalweg::admin::TopicDescription;

use super::search::{Filter, Found, MERGED_PARTITIONS_MAX, Search};
use crate::position::Position;
use crate::queue_part::QueuePart;
use crate::ui::directory::Subject;
use crate::ui::http::{Refusal, Reply, Request, Result};
use crate::ui::urls::{self, Url};
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::text::{command, count_of, name, number, prose, rate};
use crate::ui::view::widgets::{count, empty, heading, missed_records, paginate, tab, tile};
use crate::units::{bytes_text, time_text};

/// How the records are chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Newest,
    Follow,
    Search,
}

pub(in crate::ui) fn show(request: &Request) -> Result<Reply> {
    let topic = request.snapshot.reader()?.topic(request.name("topic"))?;
    let (selected, url) = (request.field("tab").unwrap_or("records"), urls::topic(topic.name()));
    let mode = match request.field("follow") {
        Some(_) => Mode::Follow,
        None if Filter::from_request(request).is_empty() && request.field("from").is_none() => Mode::Newest,
        None => Mode::Search,
    };
    let content = match selected {
        "records" => records(request, &topic, mode),
        "partitions" => partitions(request, &topic)?,
        "settings" => settings(&topic),
        _ => return Err(Refusal::bad_input(format!("A topic has no tab {selected}."))),
    };
    let summary = request.snapshot.topics.get(topic.name()).filter(|summary| !summary.is_unavailable);
    let part = QueuePart::of_topic(topic.name(), |name| request.snapshot.is_queue(name));
    let extras = html! {
        @if topic.is_internal() { span.pill { "internal" } }
        @if let Some(part) = part { a.button.push href=(urls::queue(part.queue)) { "Open the queue" } }
    };
    let body = html! {
        (heading(&[("Topics", Url::from_encoded_path("topics"))], topic.name(), extras))
        (missed_records(&request.snapshot, |name, _| name == topic.name()))
        .tiles {
            (tile("Size", summary.map_or("–".to_owned(), |summary| bytes_text(summary.bytes)), ""))
            (tile("Records written", summary.map_or("–".to_owned(), |summary| number(summary.appended)), ""))
            (tile("Rate", rate(request.dashboard.directory.series(Subject::Topic, topic.name()).rate()), ""))
            (tile("Partitions", number(topic.partitions()), ""))
        }
        section.card {
            nav.tabs aria-label="Parts of the topic" {
                (tab(url.clone(), selected == "records", html! { "Records" }))
                (tab(url.clone().with("tab", "partitions"), selected == "partitions", html! { "Partitions" }))
                (tab(url.clone().with("tab", "settings"), selected == "settings", html! { "Settings" }))
            }
            (content)
        }
    };
    let page = Page::new(Section::Topics, topic.name(), body);
    Ok(Reply::Page(match (selected, mode) {
        ("records", Mode::Follow) => page.with_fast_updates(),
        ("records", Mode::Search) => page.without_updates(),
        _ => page,
    }))
}

fn records(request: &Request, topic: &TopicDescription, mode: Mode) -> Html {
    let field = |key: &str, label: &str, example: &str| {
        html! {
            label { span { (label) } input type={ @if key == "text" { "search" } @else { "text" } } name=(key) value=[request.field(key)] placeholder=(example); }
        }
    };
    html! {
        form.toolbar.filters role="search" action=(urls::topic(topic.name())) {
            (field("text", "Contains", "any text"))
            (field("key", "Key", "any key"))
            (field("from", "From offset or time", "1200, -10, 15m ago"))
            @if 1 < topic.partitions() { (field("partition", "Partition", "all")) }
            .buttons {
                button.primary { "Search" }
                @if mode == Mode::Follow {
                    a.button href=(request.url_without(&["follow"])) { span.state.done { "Stop following" } }
                } @else {
                    button name="follow" value="1" { "Follow live" }
                }
            }
        }
        @match find(request, topic, mode) {
            // Unless it follows, the page keeps its records while its figures are updated.
            Ok(found) => div data-keep[mode != Mode::Follow] { (results(request, topic, mode, &found)) },
            Err(refusal) => p.notice.error.inset.wrap { (prose(&refusal.message)) },
        }
    }
}

fn find(request: &Request, topic: &TopicDescription, mode: Mode) -> Result<Found> {
    let partitions = match request.parsed_field::<i32>("partition")? {
        Some(number) if (0..topic.partitions()).contains(&number) => number..number + 1,
        Some(_) => {
            return Err(Refusal::bad_input(format!("This topic has partitions 0 to {}.", topic.partitions() - 1)));
        }
        None => 0..topic.partitions(),
    };
    let search = Search::new(request, topic, Filter::from_request(request));
    if mode != Mode::Search {
        return search.newest(partitions.start..partitions.end.min(partitions.start + MERGED_PARTITIONS_MAX));
    }
    let from = request.position_field("from")?.unwrap_or(Position::Beginning);
    let first = request.parsed_field("in")?.unwrap_or(partitions.start).max(partitions.start);
    search.forward(first..partitions.end, from, request.parsed_field("at")?)
}

fn results(request: &Request, topic: &TopicDescription, mode: Mode, found: &Found) -> Html {
    let is_partial =
        mode != Mode::Search && MERGED_PARTITIONS_MAX < topic.partitions() && request.field("partition").is_none();
    html! {
        @if let Some(damage) = &found.damage { p.notice.error.inset.wrap { "Some records were skipped: " (prose(damage)) } }
        @if !found.rows.is_empty() {
            .scroll { table.records {
                thead { tr { th.position { "Offset" } th.time.wide { "Time" } th.key { "Key" } th { "Value" } } }
                tbody { @for row in &found.rows {
                    @let url = urls::record(topic.name(), row.partition, row.offset);
                    tr data-row=(url) {
                        td.position { a href=(url) {
                            @if 1 < topic.partitions() { span.tag title="Partition" { "p" (row.partition) } " " }
                            (row.offset)
                        } }
                        td.time.wide.muted { (time_text(row.timestamp)) }
                        td.clip.code.key { (row.key) }
                        td.clip.code.lead { (row.value) }
                    }
                } }
            } }
        } @else if found.next.is_some() {
            (empty("No match so far", html! { "Each step of a search takes a limited time. Continue to search further." }))
        } @else if mode == Mode::Follow {
            (empty("Waiting for records", html! { "New records appear here as they arrive." }))
        } @else if mode == Mode::Search {
            (empty("No matching records", html! { "The search has reached the end. Text and keys are case-sensitive." }))
        } @else if request.snapshot.topics.get(topic.name()).is_some_and(|summary| 0 < summary.appended) {
            (empty("No recent records", html! { "The newest offsets have no committed records. Records may have been deleted, or a transaction is aborted or still open." }))
        } @else if let Some(part) = QueuePart::of_topic(topic.name(), |name| request.snapshot.is_queue(name)) {
            (empty("No recent records", html! { "This topic belongs to a queue. Add a job with " code { (command(format_args!("queue push {} hello", part.queue))) } "." }))
        } @else {
            (empty("No recent records", html! { "Send one with " code { "echo hello | " (command(format_args!("produce {}", topic.name()))) } "." }))
        }
        .card-foot.pager {
            span.muted {
                @if mode == Mode::Search {
                    "Examined " (count_of(found.examined, "record")) @if found.next.is_none() { ", up to the end" } "."
                } @else if is_partial {
                    "The newest records of partitions 0 to " (MERGED_PARTITIONS_MAX - 1) ". Enter a partition to see another."
                } @else {
                    "The newest records come first."
                }
            }
            @if let Some((partition, offset)) = found.next {
                @let next = request.url_without(&["in", "at"]).with("in", partition);
                a.button href=(offset.into_iter().fold(next, |url, offset| url.with("at", offset))) rel="next" { "Continue" }
            } @else if mode == Mode::Newest {
                a.button href=(request.url_without(&[]).with("from", "beginning")) { "From the beginning" }
            }
        }
    }
}

fn partitions(request: &Request, topic: &TopicDescription) -> Result<Html> {
    let (rows, pager) = paginate(request, topic.partitions().unsigned_abs() as usize)?;
    let measure = |number: i32| -> Result<_> {
        let partition = request.dashboard.directory.partition(request.snapshot.reader()?, topic, number)?;
        Ok((partition.log_start()?, partition.high_watermark()?, partition.size()?))
    };
    Ok(html! {
        .scroll { table {
            thead { tr { th { "Partition" } th.number.wide { "First offset" } th.number { "End offset" } th.number { "Offsets" } th.number { "Size" } } }
            tbody { @for partition in rows.start as i32..rows.end as i32 {
                tr data-row=(partition) {
                    td { a href=(urls::topic(topic.name()).with("partition", partition)) { (partition) } }
                    @match measure(partition) {
                        Ok((start, end, bytes)) => {
                            td.number.wide { (number(start)) }
                            td.number { (number(end)) }
                            td.number { (count(end.abs_diff(start))) }
                            td.number { (bytes_text(bytes)) }
                        }
                        Err(refusal) => td.bad.wrap colspan="4" { (prose(&refusal.message)) },
                    }
                }
            } }
        } }
        (pager)
    })
}

fn settings(topic: &TopicDescription) -> Html {
    let (explicit, mut all) = (topic.config().explicit_properties(), topic.config().to_properties());
    all.extend(explicit.iter().cloned());
    all.sort_by_key(|(key, _)| (explicit.iter().all(|(set, _)| set != key), *key));
    all.dedup_by_key(|(key, _)| *key);
    html! {
        dl.facts.settings {
            @for (key, value) in &all {
                dt { code { (key) } }
                dd { code.wrap { (name(value)) } @if explicit.iter().any(|(set, _)| set == key) { " " span.pill.running { "set" } } }
            }
        }
        p.card-foot.muted { "Change a setting with " code { (command(format_args!("topics alter {} --config KEY=VALUE", topic.name()))) } "." }
    }
}
