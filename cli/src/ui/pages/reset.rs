//! Resetting the offsets of a consumer group: the form, its preview, and the change.

use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use maud::{Markup, html};
use parking_lot::Mutex;
use thalweg::admin::{GroupDescription, GroupOffset, OffsetReset};
use thalweg::{Offset, OffsetAndMetadata, Timestamp, TopicPartition};

use super::group::{optional, partition_link};
use crate::failure::CommandError;
use crate::position::Position;
use crate::ui::directory::Snapshot;
use crate::ui::http::{Refusal, Reply, Request, Result};
use crate::ui::urls::{self, Url};
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::text::{count_of, name, number, prose};
use crate::ui::view::widgets::{empty, heading, paginate};

/// How long a preview waits for its offsets, before it shows that they are being looked up.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(40);

/// The offsets of a preview.
#[derive(Clone)]
pub(in crate::ui) struct Plan {
    group: String,
    /// Empty until they are looked up.
    moves: Arc<OnceLock<Result<Vec<Move>, String>>>,
}

struct Move {
    partition: TopicPartition,
    old: Option<Offset>,
    new: Offset,
}

/// Says how far the group moves.
fn effect(moves: &[Move]) -> String {
    let distances = || moves.iter().filter_map(|step| Some(step.new - step.old?));
    let total =
        |sign: i64| distances().filter(|distance| distance.signum() == sign).map(i64::unsigned_abs).sum::<u64>();
    format!("The group reads {} again, and skips {}.", count_of(total(-1), "record"), count_of(total(1), "record"))
}

fn expired() -> Refusal {
    Refusal::bad_input("This preview has been used or has expired. Preview the reset again.")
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
    // All pages of a preview show one plan, although the end of a log or a relative time moves on.
    let plans = &request.dashboard.reset_plans;
    let planned = match request.parsed_field("plan")? {
        Some(number) => Some(
            plans.get(number).filter(|plan| plan.group == group_name).map(|plan| (number, plan)).ok_or_else(expired),
        ),
        None => request.position_field("to").transpose().map(|position| {
            let plan = start_plan(request, &group, position?)?;
            Ok((plans.insert(plan.clone()), plan))
        }),
    };
    let pending = planned.iter().flatten().find(|(_, plan)| plan.moves.get().is_none()).map(|(number, _)| *number);
    if let Some(number) = pending.filter(|_| request.field("plan").is_none()) {
        return Ok(Reply::Redirect(request.url_without(&[]).with("plan", number)));
    }
    let body = html! {
        (heading(&[("Groups", Url::from_encoded_path("groups")), (group_name, url.clone())], "Reset offsets", html! {}))
        @if !group.members.is_empty() {
            p.notice.warning { "The group has " (count_of(group.members.len() as u64, "member")) ". Stop its consumers before you reset it." }
        }
        section.card {
            form.toolbar.filters data-keep action=(url.clone().join("reset")) {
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
            @match planned.map(|planned| planned.and_then(|(number, plan)| plan_table(request, &group, number, &plan))) {
                Some(Ok(table)) => (table),
                Some(Err(refusal)) => p.notice.error.inset.wrap { (prose(&refusal.message)) },
                None => p.pad.muted {
                    "Enter " code { "beginning" } ", " code { "end" } ", an offset, a shift such as " code { "-100" } ", or a time such as "
                    code { "yesterday 14:00" } ". The preview changes nothing."
                },
            }
        }
    };
    let page = Page::new(Section::Groups, format!("Reset {group_name}"), body);
    Ok(Reply::Page(if pending.is_some() { page.with_fast_updates() } else { page.without_updates() }))
}

fn start_plan(request: &Request, group: &GroupDescription, position: Position) -> Result<Plan> {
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
    let to_move = |offset: &&GroupOffset| Move {
        partition: offset.partition.clone(),
        old: committed(offset),
        new: within_log(offset),
    };
    let (moves, plan) =
        (offsets.iter().map(to_move).collect(), Plan { group: group.listing.group.clone(), moves: Arc::default() });
    let Position::Time(time) = position else {
        return Ok(Plan { moves: Arc::new(Ok(moves).into()), ..plan });
    };
    let (snapshot, own_plan, (done, finished)) = (Arc::clone(&request.snapshot), plan.clone(), mpsc::channel::<()>());
    let look_up = move || {
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _guards = (done, ONE_AT_A_TIME.lock());
        let is_wanted = 1 < Arc::strong_count(&own_plan.moves);
        if is_wanted {
            own_plan.moves.get_or_init(|| {
                move_to_time(&snapshot, &own_plan.group, moves, time).map_err(|refusal| refusal.message)
            });
        }
    };
    std::thread::Builder::new().spawn(look_up).map_err(Refusal::failed)?;
    let _ = finished.recv_timeout(LOOKUP_TIMEOUT);
    Ok(plan)
}

fn move_to_time(snapshot: &Snapshot, group: &str, moves: Vec<Move>, time: Timestamp) -> Result<Vec<Move>> {
    let (partitions, to) = (Vec::from_iter(moves.iter().map(|step| step.partition.clone())), OffsetReset::ToTime(time));
    let planned = match snapshot.connection() {
        Some(application) => application.plan_group_offsets(group, &partitions, to)?,
        None => snapshot.reader()?.plan_group_offsets(group, &partitions, to)?,
    };
    Ok(moves.into_iter().zip(planned).map(|(step, (_, new))| Move { new, ..step }).collect())
}

fn plan_table(request: &Request, group: &GroupDescription, plan_number: u64, plan: &Plan) -> Result<Markup> {
    let Some(moves) = plan.moves.get() else {
        return Ok(empty(
            "Looking up the offsets",
            html! { "This page shows them when all partitions have been searched." },
        ));
    };
    let moves = moves.as_ref().map_err(Refusal::failed)?;
    let (rows, pager) = paginate(&request.with_field("plan", plan_number), moves.len())?;
    Ok(html! {
        .scroll { table #plan {
            thead { tr { th { "Partition" } th.number { "Now" } th.number { "New" } th.number { "Change" } } }
            tbody { @for step in &moves[rows] {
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
            span { (effect(moves)) }
            button.danger name="plan" value=(plan_number) disabled[!group.members.is_empty()] {
                "Reset " (count_of(moves.len() as u64, "partition"))
            }
        }
    })
}

pub(in crate::ui) fn apply(request: &Request) -> Result<Reply> {
    let plan = request.parsed_field("plan")?.and_then(|number| request.dashboard.reset_plans.remove(number));
    let plan = plan.filter(|plan| plan.group == urls::group_name(request.name("group")));
    let plan = plan.ok_or_else(expired)?;
    let Some(Ok(moves)) = plan.moves.get() else { return Err(expired()) };
    let offsets: Vec<_> = moves.iter().map(|step| (step.partition.clone(), step.new.into())).collect();
    request.dashboard.directory.change(|broker| {
        let current: std::collections::HashMap<_, _> = (broker.group(&plan.group)?.offsets.into_iter())
            .map(|offset| (offset.partition, offset.committed.map(|committed| committed.offset())))
            .collect();
        if moves.iter().any(|step| current.get(&step.partition).copied().flatten() != step.old) {
            return Err(Refusal::bad_input(
                "The group's offsets have changed since the preview. Preview the reset again.",
            ));
        }
        Ok(broker.alter_group_offsets(&plan.group, &offsets)?)
    })?;
    let report = html! { "Reset " (count_of(moves.len() as u64, "partition")) ". " (effect(moves)) };
    Ok(request.report(urls::group(&plan.group), report))
}
