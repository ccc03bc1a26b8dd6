//! Purging and deleting a queue.

use clap::Args;
use serde_json::json;
use thalweg::ErrorKind;
use thalweg::queue::{JobState, QueueSummary};

use super::{SCHEDULED_COUNT_MAX, read_queue, unknown_queue_error, with_queue};
use crate::cli::GlobalOptions;
use crate::failure::Result;
use crate::output::Output;
use crate::units::pluralize;

#[derive(Args, Debug)]
pub(super) struct Removal {
    /// The name of the queue
    queue: String,
    /// Apply the change instead of previewing it
    #[arg(long)]
    execute: bool,
}

impl Removal {
    pub(super) fn purge(&self, common: &GlobalOptions, out: &mut Output) -> Result<()> {
        let queue = &self.queue;
        if !self.execute {
            return self.preview(common, false, out);
        }
        let count = with_queue(common, queue, |queue| Ok(queue.purge()?))?;
        Ok(out.report(
            &json!({"queue": queue, "purged": count}),
            format!("purged {} from {queue}", pluralize(count, "job")),
        )?)
    }

    pub(super) fn delete(&self, common: &GlobalOptions, out: &mut Output) -> Result<()> {
        let queue = &self.queue;
        if !self.execute {
            return self.preview(common, true, out);
        }
        // The queue need not be whole, so that the command can finish an interrupted deletion.
        common.change(|broker| match broker.delete_queue(queue) {
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {
                Err(unknown_queue_error(common, queue))
            }
            deleted => Ok(deleted?),
        })?;
        Ok(out.report(&json!({"queue": queue, "deleted": true}), format!("deleted {queue}"))?)
    }

    fn preview(&self, common: &GlobalOptions, deletes: bool, out: &mut Output) -> Result<()> {
        let queue = self.queue.as_str();
        let (summary, has_scheduled, recurring) = read_queue(common, queue, |jobs| {
            let has_scheduled = !jobs.page(queue, JobState::Scheduled, None, 1)?.jobs.is_empty(); // makes the queue count them
            Ok((jobs.queue(queue)?, has_scheduled, jobs.recurring_jobs(queue)?.len() as u64))
        })?;
        let QueueSummary { waiting, running, retrying, scheduled, dead, .. } = summary;
        let scheduled = scheduled.unwrap_or(has_scheduled.into());
        let more = if scheduled == SCHEDULED_COUNT_MAX { " or more" } else { "" };
        let jobs =
            format!("{waiting} waiting, {running} running, {retrying} retrying and {scheduled}{more} scheduled jobs");
        let rest = format!(
            "{}, {}, its results and its settings",
            pluralize(dead, "dead letter"),
            pluralize(recurring, "recurring job")
        );
        let text = match deletes {
            true => format!("{queue} would be deleted with {jobs}, {rest}"),
            false => format!("{queue} would lose {jobs}, and keep {rest}"),
        };
        let readers = if deletes { other_readers(common, queue)? } else { Vec::new() };
        let object = json!({"queue": queue, "other_groups": readers, "executed": false, "waiting": waiting, "running": running, "retrying": retrying,
            "scheduled": scheduled, "dead": dead, "recurring": recurring});
        out.report(&object, text)?;
        if !readers.is_empty() {
            out.text(format!("these groups read its topic too, and would lose the records: {}", readers.join(", ")))?;
        }
        Ok(out.preview_note()?)
    }
}

fn other_readers(common: &GlobalOptions, queue: &str) -> Result<Vec<String>> {
    let reader = common.open_read_only()?;
    let consumers = reader
        .describe_groups()?
        .into_iter()
        .filter(|group| group.offsets.iter().any(|it| it.partition.topic() == queue));
    let shares = reader.describe_share_groups()?.into_iter().filter(|group| group.topics().any(|it| it.topic == queue));
    let names = consumers.map(|group| group.listing.group).chain(shares.map(|group| group.listing.group));
    Ok(names.filter(|name| name != queue).collect())
}
