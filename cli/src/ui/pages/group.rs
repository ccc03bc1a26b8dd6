//! The page of a consumer group, or of a share group that is not a queue.

use maud::{Html, html};
use thalweg::TopicPartition;
use thalweg::admin::GroupDescription;
use thalweg::queue::ShareGroupDescription;

use crate::hint::quoted;
use crate::queue_part::QueuePart;
use crate::ui::directory::Subject;
use crate::ui::http::{Refusal, Reply, Request, Result};
use crate::ui::urls::{self, Url};
use crate::ui::view::chart;
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::text::{command, count_of, name, number};
use crate::ui::view::widgets::{ROWS_PER_PAGE, count, empty, heading, missed_records, paginate, tile};

pub(in crate::ui) fn show(request: &Request) -> Result<Reply> {
    let group = urls::group_name(request.name("group"));
    let body = match request.snapshot.consumer_group(group)? {
        Some(description) => consumer_group(request, &description)?,
        None => {
            let description = request.snapshot.share_group(group)?;
            share_group(
                request,
                &description.ok_or_else(|| Refusal::not_found(format!("There is no group {group}.")))?,
            )?
        }
    };
    Ok(Page::new(Section::Groups, group, body).into())
}

fn unsigned(count: Option<i64>) -> u64 {
    count.unwrap_or(0).max(0).unsigned_abs()
}

pub(super) fn optional(offset: Option<i64>) -> String {
    offset.map_or("–".to_owned(), number)
}

pub(super) fn partition_link(partition: &TopicPartition, from: Option<i64>) -> Html {
    let url = urls::topic(partition.topic()).with("partition", partition.partition());
    html! { a href=(from.into_iter().fold(url, |url, from| url.with("from", from))) { (name(partition.topic())) " " span.tag { "p" (partition.partition()) } } }
}

fn top(request: &Request, group: &str, extras: Html, lag: Option<u64>, members: usize, partitions: usize) -> Html {
    let levels = request.dashboard.directory.series(Subject::Group, group).levels_up_to(lag);
    html! {
        (heading(&[("Groups", Url::from_encoded_path("groups"))], group, extras))
        (missed_records(&request.snapshot, |_, reader| reader == Some(group)))
        .charts.single {
            (chart::card("Lag", &lag.map_or("unknown".to_owned(), number), &levels))
            .stack { (tile("Members", number(members as u64), "")) (tile("Partitions", number(partitions as u64), "")) }
        }
    }
}

fn consumer_group(request: &Request, group: &GroupDescription) -> Result<Html> {
    let (group_name, (rows, pager)) = (&group.listing.group, paginate(request, group.offsets.len())?);
    let mut without_end = group.offsets.iter().filter(|offset| offset.end.is_none());
    let is_known = !without_end.any(|offset| request.snapshot.is_topic_unavailable(offset.partition.topic()));
    let lag = is_known.then(|| group.lag_by_topic().map(|(_, lag)| lag).sum());
    let highest_lag = group.offsets.iter().map(|offset| unsigned(offset.unread())).max().unwrap_or(0);
    let extras = html! {
        @if group.members.is_empty() { span.pill { "no members" } } @else { span.pill.done { (group.listing.state.to_string().to_lowercase()) } }
        @if request.may_change() && !group.offsets.is_empty() { a.button.push href=(urls::group(group_name).join("reset")) { "Reset offsets" } }
    };
    Ok(html! {
        (top(request, group_name, extras, lag, group.members.len(), group.offsets.len()))
        section.card {
            .card-head { h2 { "Lag per partition" } }
            @if group.offsets.is_empty() {
                (empty("No offsets yet", html! { "The lag appears once a consumer of this group commits." }))
            } @else {
                .scroll { table {
                    thead { tr { th { "Partition" } th.number { "Committed" } th.number.wide { "End" } th.number { "Lag" } th.trend.wide { span.hidden { "Share of the highest lag" } } } }
                    tbody { @for offset in &group.offsets[rows] {
                        @let committed = offset.committed.as_ref().map(|committed| committed.offset());
                        tr data-row=(offset.partition) {
                            td.name { (partition_link(&offset.partition, committed)) }
                            td.number { (optional(committed)) }
                            td.number.wide { (optional(offset.end)) }
                            td.number { @match offset.unread() { Some(lag) => (count(unsigned(Some(lag)))), None => "–" } }
                            td.trend.wide { progress max=(highest_lag.max(1)) value=(unsigned(offset.unread())) aria-hidden="true" {} }
                        }
                    } }
                } }
                (pager)
            }
        }
        (members(group))
    })
}

fn members(group: &GroupDescription) -> Html {
    html! {
        section.card {
            .card-head { h2 { "Members" } }
            @if group.members.is_empty() {
                (empty("No members", html! { "Start a consumer with this " code { "group.id" } ". Until then, the offsets can be reset." }))
            } @else {
                .scroll { table {
                    thead { tr { th { "Member" } th.wide { "Host" } th { "Partitions" } } }
                    tbody { @for member in group.members.iter().take(ROWS_PER_PAGE) {
                        tr data-row=(member.member_id) {
                            td.name { (name(member.instance_id.as_ref().unwrap_or(&member.client_id))) span.sub { (name(&member.member_id)) } }
                            td.wide { (name(&member.client_host)) }
                            td.links {
                                @for partition in member.assignment.iter().take(8) { (partition_link(partition, None)) " " }
                                @if 8 < member.assignment.len() { span.muted { "and " (number(member.assignment.len() as u64 - 8)) " more" } }
                            }
                        }
                    } }
                } }
                @if ROWS_PER_PAGE < group.members.len() {
                    p.card-foot.muted { code { (command(format_args!("groups describe {} --members", quoted(&group.listing.group)))) } " lists all " (count_of(group.members.len() as u64, "member")) "." }
                }
            }
        }
    }
}

fn share_group(request: &Request, group: &ShareGroupDescription) -> Result<Html> {
    let (rows, pager) = paginate(request, group.partitions.len())?;
    let backlog = group.backlog();
    let extras = html! {
        span.pill { "share group" }
        @if let Some(part) = QueuePart::of_group(&group.listing.group, |name| request.snapshot.is_queue(name)) {
            a.button.push href=(urls::queue(part.queue)) { "Open the queue" }
        }
    };
    Ok(html! {
        (top(request, &group.listing.group, extras, backlog, group.members.len(), group.partitions.len()))
        section.card {
            .card-head { h2 { "Lag per partition" } }
            .scroll { table {
                thead { tr { th { "Partition" } th.number { "Start offset" } th.number { "Acquired" } th.number { "Lag" } } }
                tbody { @for share in &group.partitions[rows] {
                    tr data-row=(share.partition) {
                        td.name { (partition_link(&share.partition, Some(share.start))) }
                        td.number { (number(share.start)) }
                        td.number { (count(unsigned(Some(share.locked_records())))) }
                        td.number { (optional(share.backlog)) }
                    }
                } }
            } }
            (pager)
        }
    })
}
