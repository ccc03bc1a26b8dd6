//! The list of all queues. Its figures come from the same sources as those of the web overview.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde_json::json;
use thalweg::admin::OwnerKind;
use thalweg::queue::{JobBrowser, QueueSummary, ShareGroupDescription, Wait};
use thalweg::{Connection, ReadOnlyBroker};

use super::waits::{wait_as_json, wait_text};
use super::{SCHEDULED_COUNT_MAX, pause_notice};
use crate::cli::GlobalOptions;
use crate::directory::report_stored_state;
use crate::failure::Result;
use crate::hint::hint;
use crate::output::{Output, notice};
use crate::table::Table;
use crate::units::{pluralize, time_text};

struct Listing {
    queues: Vec<QueueSummary>,
    waits: BTreeMap<String, Wait>,
    /// Only a queue's group counts the scheduled jobs that are due into the backlog.
    share_groups: thalweg::Result<Vec<ShareGroupDescription>>,
}

impl Listing {
    fn read(common: &GlobalOptions) -> Result<Self> {
        let reader = common.open_read_only()?;
        match common.connect().and_then(|owner| Listing::from_owner(&owner, &reader)) {
            Ok(listing) => Ok(listing),
            Err(error) => {
                report_stored_state(&common.dir, &error);
                let jobs = reader.browse_jobs()?;
                let mut queues = jobs.queues()?;
                queues.iter_mut().for_each(|queue| queue.scheduled = scheduled_count(&jobs, queue));
                Ok(Listing { waits: waits_of(&jobs, &queues), queues, share_groups: reader.describe_share_groups() })
            }
        }
    }

    fn from_owner(owner: &Connection, reader: &ReadOnlyBroker) -> thalweg::Result<Self> {
        let jobs = owner.browse_jobs();
        let mut queues = jobs.queues()?;
        // The owner counts scheduled jobs only in an indexed queue, and building that index would block the queue.
        let stored = LazyCell::new(|| reader.browse_jobs().ok());
        for queue in &mut queues {
            queue.scheduled = scheduled_count(&jobs, queue).or_else(|| scheduled_count(stored.as_ref()?, queue));
        }
        let groups = owner.groups()?.into_iter().filter(|group| group.protocol_type == "share");
        let share_groups = groups.map(|group| owner.share_group(&group.group)).collect::<thalweg::Result<_>>()?;
        if matches!(owner.owner_kind(), Ok(OwnerKind::Tool)) {
            notice("the application is not running; a command has the directory open");
        }
        Ok(Listing { waits: waits_of(&jobs, &queues), queues, share_groups: Ok(share_groups) })
    }
}

/// The summary has the error of a queue that cannot be read, and an older application knows no reasons.
fn waits_of(jobs: &JobBrowser, queues: &[QueueSummary]) -> BTreeMap<String, Wait> {
    queues.iter().filter_map(|queue| Some((queue.name.clone(), jobs.why_waiting(&queue.name, None).ok()??))).collect()
}

fn scheduled_count(jobs: &JobBrowser, queue: &QueueSummary) -> Option<u64> {
    jobs.queue(&queue.name).ok()?.scheduled
}

pub(super) fn print(common: &GlobalOptions, out: &mut Output) -> Result<()> {
    let Listing { queues, waits, share_groups } = Listing::read(common)?;
    let mut groups: BTreeMap<_, _> =
        share_groups.iter().flatten().map(|group| (group.listing.group.as_str(), group)).collect();
    let head = ["QUEUE", "BACKLOG", "WAITING", "RUNNING", "RETRYING", "SCHEDULED", "DEAD", "OLDEST", "STATE"];
    let mut table = Table::new(&head).with_numbers(1..7);
    for queue in &queues {
        add_queue(queue, groups.remove(queue.name.as_str()), waits.get(&queue.name), &mut table, out)?;
    }
    out.table(&table)?;
    // The groups that track handled dead letters are internal.
    print_share_groups(groups.into_values().filter(|group| !group.listing.group.starts_with("redrive.")), out)?;
    out.flush()?;
    for QueueSummary { name, is_paused, dead, error, .. } in &queues {
        if *is_paused {
            notice(pause_notice(name));
        } else if let Some(wait) = waits.get(name).filter(|wait| wait.runnable_since.is_some()) {
            notice(format!("{name}: {}", wait_text(wait)));
        }
        if 0 < *dead {
            let letters = hint(format_args!("queue dead-letters {name}"));
            notice(format!("the queue {name} has {}: see {letters}", pluralize(*dead, "dead letter")));
        }
        if let Some(error) = error {
            notice(format!("the queue {name} has an error: {error}; {} checks the directory", hint("verify")));
        }
    }
    Ok(share_groups.map(drop)?)
}

fn add_queue(
    queue: &QueueSummary,
    group: Option<&ShareGroupDescription>,
    wait: Option<&Wait>,
    table: &mut Table,
    out: &mut Output,
) -> Result<()> {
    // The summary of an unreadable queue has only zeros.
    let has_counts = queue.error.is_none() || 0 < queue.waiting + queue.running + queue.retrying + queue.dead;
    let [waiting, running, retrying, dead] =
        [queue.waiting, queue.running, queue.retrying, queue.dead].map(|count| has_counts.then_some(count));
    let backlog = group.and_then(ShareGroupDescription::backlog).or_else(|| Some(waiting? + running? + retrying?));
    let partitions = || group.iter().flat_map(|group| &group.partitions);
    let oldest = queue.oldest.or_else(|| partitions().filter_map(|share| share.oldest).min());
    let oldest = oldest.filter(|_| backlog != Some(0));
    // Scripts read the first seven fields. Their `waiting` is older than the status of that name, and means something else.
    out.json(&json!({
        "queue": queue.name, "topic": queue.name, "partition": 0, "to_do": backlog, "in_hand": queue.running,
        "waiting": partitions().map(|share| share.waiting).sum::<i64>(), "oldest": oldest,
        "kind": "queue", "waiting_jobs": waiting, "running": running, "retrying": retrying, "scheduled": queue.scheduled,
        "dead": dead, "paused": queue.is_paused, "error": queue.error, "wait": wait.map(wait_as_json),
    }))?;
    let more = if queue.scheduled == Some(SCHEDULED_COUNT_MAX) { "+" } else { "" };
    let states = [queue.is_paused.then_some("paused"), queue.error.as_ref().map(|_| "error")];
    table.add_row([
        queue.name.clone(),
        count_cell(backlog),
        count_cell(waiting),
        count_cell(running),
        count_cell(retrying),
        count_cell(queue.scheduled) + more,
        count_cell(dead),
        oldest.map(time_text).unwrap_or_default(),
        Vec::from_iter(states.into_iter().flatten()).join(", "),
    ]);
    Ok(())
}

/// Prints the partitions of share groups that are not queues, such as those of Kafka's clients.
fn print_share_groups<'a>(groups: impl Iterator<Item = &'a ShareGroupDescription>, out: &mut Output) -> Result<()> {
    let mut table =
        Table::new(&["SHARE GROUP", "TOPIC", "PARTITION", "BACKLOG", "ACQUIRED", "OLDEST"]).with_numbers(2..5);
    for group in groups {
        for share in &group.partitions {
            let (name, topic, number) = (&group.listing.group, share.partition.topic(), share.partition.partition());
            out.json(&json!({"queue": name, "topic": topic, "partition": number, "to_do": share.backlog,
                "in_hand": share.locked_records(), "waiting": share.waiting, "oldest": share.oldest, "kind": "share"}))?;
            table.add_row([
                name.clone(),
                topic.to_owned(),
                number.to_string(),
                count_cell(share.backlog),
                share.locked_records().to_string(),
                share.oldest.map(time_text).unwrap_or_default(),
            ]);
        }
    }
    if !table.is_empty() {
        out.text("")?;
        out.table(&table)?;
    }
    Ok(())
}

fn count_cell(count: Option<impl ToString>) -> String {
    count.map_or("-".to_owned(), |count| count.to_string())
}
