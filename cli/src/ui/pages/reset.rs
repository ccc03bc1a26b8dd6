//! Resetting the offsets of a consumer group: the form, its preview, and the change.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use maud::{Html, html};
use parking_lot::Mutex;
use thalweg::admin::{GroupDescription, GroupOffset, OffsetReset};
use thalweg::{Offset, OffsetAndMetadata, TopicPartition};

use super::group::{optional, partition_link};
use crate::failure::CommandError;
use crate::position::Position;
use crate::queue_part::QueuePart;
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
    /// The offset from which the group's lag is counted. It differs from `old` if that is missing or outside the log.
    lag_start: Option<Offset>,
    new: Offset,
}

impl Move {
    fn distance(&self) -> Option<i64> {
        Some(self.new - self.lag_start?)
    }
}

/// Says how far the group moves.
fn effect(moves: &[Move]) -> String {
    let distances = || moves.iter().filter_map(Move::distance);
    let total =
        |sign: i64| distances().filter(|distance| distance.signum() == sign).map(i64::unsigned_abs).sum::<u64>();
    let first_commits = match moves.iter().filter(|step| step.lag_start.is_none()).count() as u64 {
        0 => String::new(),
        count => format!(" That leaves out {} in which it had no offset.", count_of(count, "partition")),
    };
    format!(
        "The group reads {} again, and skips {}.{first_commits}",
        count_of(total(-1), "record"),
        count_of(total(1), "record")
    )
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
    let group = group.ok_or_else(|| {
        Refusal::not_found(match QueuePart::of_group(group_name, |name| request.snapshot.is_queue(name)) {
            Some(part) => format!("{part}, and has no offsets to reset. Retry or cancel jobs on the queue's page."),
            None => format!("There is no consumer group {group_name}."),
        })
    })?;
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

/// Covers the same partitions as `thalweg groups reset-offsets`: all of the chosen topic, or else those of the group.
fn start_plan(request: &Request, group: &GroupDescription, position: Position) -> Result<Plan> {
    let described: HashMap<_, _> = group.offsets.iter().map(|offset| (&offset.partition, offset)).collect();
    let exists =
        |offset: &&GroupOffset| offset.end.is_some() || request.snapshot.is_topic_unavailable(offset.partition.topic());
    let partitions: Vec<_> = match request.field("topic") {
        Some(topic) => (0..request.snapshot.reader()?.topic(topic)?.partitions())
            .map(|number| TopicPartition::new(topic, number))
            .collect(),
        None => group.offsets.iter().filter(exists).map(|offset| offset.partition.clone()).collect(),
    };
    if partitions.is_empty() {
        return Err(Refusal::bad_input("The group has no offsets. Choose a topic."));
    }
    let highest_end = partitions.iter().filter_map(|partition| described.get(partition)?.end).max();
    if let Some(Err(CommandError::Usage(message))) = highest_end.map(|end| position.check_unambiguous(end)) {
        return Err(Refusal::bad_input(message));
    }
    let (to, mut moves, mut unresolved) = (position.to_reset(), Vec::new(), Vec::new());
    for partition in partitions {
        let offset = described.get(&partition);
        let new = offset.map(|offset| to.apply_to(offset)).transpose()?.flatten();
        unresolved.extend(new.is_none().then_some(moves.len()));
        let old = offset.and_then(|offset| offset.committed.as_ref()).map(OffsetAndMetadata::offset);
        let lag_start = offset.and_then(|offset| Some(offset.end? - offset.unread()?)).or(old);
        moves.push(Move { partition, old, lag_start, new: new.unwrap_or(0) });
    }
    let plan = Plan { group: group.listing.group.clone(), moves: Arc::default() };
    if unresolved.is_empty() {
        return Ok(Plan { moves: Arc::new(Ok(moves).into()), ..plan });
    }
    let (snapshot, own_plan, (done, finished)) = (Arc::clone(&request.snapshot), plan.clone(), mpsc::channel::<()>());
    let look_up = move || {
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _guards = (done, ONE_AT_A_TIME.lock());
        let is_wanted = 1 < Arc::strong_count(&own_plan.moves);
        if is_wanted {
            own_plan.moves.get_or_init(|| {
                resolve(&snapshot, &own_plan.group, moves, &unresolved, to).map_err(|refusal| refusal.message)
            });
        }
    };
    std::thread::Builder::new().spawn(look_up).map_err(Refusal::failed)?;
    let is_search = matches!(position, Position::Time(_));
    let _ = finished.recv_timeout(if is_search { LOOKUP_TIMEOUT } else { request.dashboard.directory.max_wait() / 3 });
    Ok(plan)
}

/// Looks up the new offsets of the moves at the indexes `unresolved` in the logs.
fn resolve(
    snapshot: &Snapshot,
    group: &str,
    mut moves: Vec<Move>,
    unresolved: &[usize],
    to: OffsetReset,
) -> Result<Vec<Move>> {
    let partitions = Vec::from_iter(unresolved.iter().map(|index| moves[*index].partition.clone()));
    let planned = match snapshot.connection() {
        Some(application) => application.plan_group_offsets(group, &partitions, to)?,
        None => snapshot.reader()?.plan_group_offsets(group, &partitions, to)?,
    };
    unresolved.iter().zip(planned).for_each(|(index, (_, new))| moves[*index].new = new);
    Ok(moves)
}

fn plan_table(request: &Request, group: &GroupDescription, plan_number: u64, plan: &Plan) -> Result<Html> {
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
                    td.number { @if step.distance().is_some_and(i64::is_positive) { "+" } (optional(step.distance())) }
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
        let current: HashMap<_, _> = (broker.group(&plan.group)?.offsets.into_iter())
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
