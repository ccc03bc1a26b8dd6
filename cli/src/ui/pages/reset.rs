//! Resetting the offsets of a consumer group: the form, its preview, and the change.

use std::sync::Arc;

use maud::{Markup, html};
use thalweg::admin::{GroupDescription, GroupOffset, OffsetReset};
use thalweg::{Offset, OffsetAndMetadata, TopicPartition};

use super::group::{optional, partition_link};
use crate::failure::CommandError;
use crate::position::Position;
use crate::ui::http::{Refusal, Reply, Request, Result};
use crate::ui::urls::{self, Url};
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::text::{count_of, name, number, prose};
use crate::ui::view::widgets::{heading, paginate};

/// The offsets of a preview.
#[derive(Clone)]
pub(in crate::ui) struct Plan {
    group: String,
    moves: Arc<[Move]>,
}

struct Move {
    partition: TopicPartition,
    old: Option<Offset>,
    new: Offset,
}

impl Plan {
    /// Says how far the plan moves the group.
    fn effect(&self) -> String {
        let distances = || self.moves.iter().filter_map(|step| Some(step.new - step.old?));
        let total =
            |sign: i64| distances().filter(|distance| distance.signum() == sign).map(i64::unsigned_abs).sum::<u64>();
        format!("The group reads {} again, and skips {}.", count_of(total(-1), "record"), count_of(total(1), "record"))
    }
}

pub(in crate::ui) fn preview(request: &Request) -> Result<Reply> {
    let group_name = urls::group_name(request.name("group"));
    if !request.may_change() {
        return Err(Refusal::not_found("These pages were started with --read-only."));
    }
    let group = request.snapshot.consumer_group(group_name)?;
    let group = group.ok_or_else(|| Refusal::not_found(format!("There is no consumer group {group_name}.")))?;
    let (url, mut topics) =
        (urls::group(group_name), Vec::from_iter(group.offsets.iter().map(|offset| offset.partition.topic())));
    topics.dedup();
    let body = html! {
        (heading(&[("Groups", Url::from_encoded_path("groups")), (group_name, url.clone())], "Reset offsets", html! {}))
        @if !group.members.is_empty() {
            p.notice.warning { "The group has " (count_of(group.members.len() as u64, "member")) ". Stop its consumers before you reset it." }
        }
        section.card {
            form.toolbar.filters action=(url.clone().join("reset")) {
                label {
                    span { "New position" }
                    input name="to" value=[request.field("to")] list="positions" placeholder="beginning" required autofocus[request.field("to").is_none()];
                    datalist #positions { @for position in ["beginning", "end", "1h ago", "yesterday", "-100"] { option value=(position) {} } }
                }
                label {
                    span { "Topic" }
                    select name="topic" {
                        option value="" { "All topics" }
                        @for topic in topics { option value=(topic) selected[request.field("topic") == Some(topic)] { (name(topic)) } }
                    }
                }
                .buttons { button.primary { "Preview" } }
            }
            @match request.field("to").map(|to| plan(request, &group, to).and_then(|plan| plan_table(request, &group, plan))) {
                Some(Ok(table)) => (table),
                Some(Err(refusal)) => p.notice.error.inset.wrap { (prose(&refusal.message)) },
                None => p.pad.muted {
                    "Enter " code { "beginning" } ", " code { "end" } ", an offset, a shift such as " code { "-100" } ", or a time such as "
                    code { "yesterday 14:00" } ". The preview changes nothing."
                },
            }
        }
    };
    Ok(Page::new(Section::Groups, format!("Reset {group_name}"), body).without_updates().into())
}

fn plan(request: &Request, group: &GroupDescription, to: &str) -> Result<Plan> {
    let position = Position::parse(to).map_err(Refusal::bad_input)?;
    let is_selected = |offset: &&GroupOffset| {
        offset.end.is_some() && request.field("topic").is_none_or(|topic| topic == offset.partition.topic())
    };
    let offsets: Vec<_> = group.offsets.iter().filter(is_selected).collect();
    let Some(highest_end) = offsets.iter().filter_map(|offset| offset.end).max() else {
        return Err(Refusal::bad_input("The group has no offsets in that topic."));
    };
    if let Err(CommandError::Usage(message)) = position.check_unambiguous(highest_end) {
        return Err(Refusal::bad_input(message));
    }
    let committed = |offset: &GroupOffset| offset.committed.as_ref().map(OffsetAndMetadata::offset);
    // Only a time needs the logs. The description has the bounds for everything else.
    let within_log = |offset: &&GroupOffset| {
        let (start, end) = (offset.start.unwrap_or(0), offset.end.unwrap_or(0));
        let target = match position {
            Position::Offset(target) => target,
            Position::Relative(distance) => committed(offset).unwrap_or(start).saturating_add(distance),
            Position::End => end,
            Position::Beginning | Position::Time(_) => start,
        };
        target.min(end).max(start)
    };
    let targets: Vec<_> = match position {
        Position::Time(time) => {
            let partitions: Vec<_> = offsets.iter().map(|offset| offset.partition.clone()).collect();
            let (group, to) = (&group.listing.group, OffsetReset::ToTime(time));
            let planned = match request.snapshot.connection() {
                Some(application) => application.plan_group_offsets(group, &partitions, to)?,
                None => request.snapshot.reader()?.plan_group_offsets(group, &partitions, to)?,
            };
            planned.into_iter().map(|(_, offset)| offset).collect()
        }
        _ => offsets.iter().map(within_log).collect(),
    };
    let moves = offsets.iter().zip(targets).map(|(offset, new)| Move {
        partition: offset.partition.clone(),
        old: committed(offset),
        new,
    });
    Ok(Plan { group: group.listing.group.clone(), moves: moves.collect() })
}

fn plan_table(request: &Request, group: &GroupDescription, plan: Plan) -> Result<Markup> {
    let (rows, pager) = paginate(request, plan.moves.len())?;
    Ok(html! {
        .scroll { table #plan {
            thead { tr { th { "Partition" } th.number { "Now" } th.number { "New" } th.number { "Change" } } }
            tbody { @for step in &plan.moves[rows] {
                tr {
                    td.name { (partition_link(&step.partition, Some(step.new))) }
                    td.number { (optional(step.old)) }
                    td.number { strong { (number(step.new)) } }
                    td.number { @if step.old.is_some_and(|old| old < step.new) { "+" } (optional(step.old.map(|old| step.new - old))) }
                }
            } }
        } }
        (pager)
        form.card-foot.pager method="post" action=(urls::group(&plan.group).join("reset")) {
            span { (plan.effect()) }
            button.danger name="plan" value=(request.dashboard.reset_plans.insert(plan.clone())) disabled[!group.members.is_empty()] {
                "Reset " (count_of(plan.moves.len() as u64, "partition"))
            }
        }
    })
}

pub(in crate::ui) fn apply(request: &Request) -> Result<Reply> {
    let plan = request.parsed_field("plan")?.and_then(|number| request.dashboard.reset_plans.remove(number));
    let plan = plan.filter(|plan| plan.group == urls::group_name(request.name("group")));
    let plan =
        plan.ok_or_else(|| Refusal::bad_input("This preview has been used or has expired. Preview the reset again."))?;
    let offsets: Vec<_> = plan.moves.iter().map(|step| (step.partition.clone(), step.new.into())).collect();
    request.dashboard.directory.change(|broker| {
        let current: std::collections::HashMap<_, _> = (broker.group(&plan.group)?.offsets.into_iter())
            .map(|offset| (offset.partition, offset.committed.map(|committed| committed.offset())))
            .collect();
        if plan.moves.iter().any(|step| current.get(&step.partition).copied().flatten() != step.old) {
            return Err(Refusal::bad_input(
                "The group's offsets have changed since the preview. Preview the reset again.",
            ));
        }
        Ok(broker.alter_group_offsets(&plan.group, &offsets)?)
    })?;
    let report = html! { "Reset " (count_of(plan.moves.len() as u64, "partition")) ". " (plan.effect()) };
    Ok(request.report(urls::group(&plan.group), report))
}
