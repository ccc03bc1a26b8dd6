//! The `thalweg queue` subcommand, which inspects and administers job queues.

mod dead_letters;
mod jobs;
mod list;
mod push;
mod removal;
mod wait;
mod waits;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::queue::{JobBrowser, JobId, JobInfo, JobStatus};
use thalweg::{Connection, ErrorKind};

use self::dead_letters::{LetterListing, LetterSelection};
use self::push::Push;
use self::removal::Removal;
use self::waits::{RunNow, Why};
use crate::cli::GlobalOptions;
use crate::directory::{is_owner_gone, report_unanswered};
use crate::failure::{CommandError, Result, failed};
use crate::hint::hint;
use crate::output::{Output, notice};
use crate::queue_part::{QueuePart, holds_jobs};
use crate::queue_settings::{Setting, settings_of_queue};
use crate::record_format::Format;
use crate::table::Table;
use crate::units::{self, pluralize};

/// Maximum number of characters of a job that a table shows.
const MAX_JOB_PREVIEW_CHARS: usize = 60;

/// The count at which a running application stops counting scheduled jobs.
const SCHEDULED_COUNT_MAX: u64 = 100_000;

const EXAMPLES: &str = "\
Examples:
  thalweg queue                                        count the jobs of each queue
  thalweg queue peek mails -n 3                        print the next three jobs
  thalweg queue jobs mails                             list the jobs with their ids
  thalweg queue why mails                              say why the next job is not running
  thalweg queue run-now mails --retrying               end the backoff of all failed jobs
  thalweg queue push reports daily --unique daily --until-done
  thalweg queue cancel mails 1x3k9ab-lp0ql8w0-0-2f
  thalweg queue dead-letters mails                     print the failed jobs and the reasons
  thalweg queue redrive mails --reason timeout --execute";

/// Inspect and control job queues, add jobs, and redrive or discard dead letters
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Queue {
    #[command(subcommand)]
    command: Option<QueueCommand>,
}

#[derive(Debug, Subcommand)]
enum QueueCommand {
    /// List all queues with the number of jobs in each state (the default)
    List,
    /// Print the next jobs without acquiring them. With --json, they have their attempts and last failures
    Peek {
        /// The name of the queue
        queue: String,
        /// The maximum number of jobs to print
        #[arg(short = 'n', long, default_value_t = 10, value_name = "COUNT")]
        count: usize,
        /// The output format
        #[arg(long, value_enum, default_value_t)]
        format: Format,
    },
    /// Add jobs from the arguments, or from the lines of files or standard input, and print their ids
    Push(Push),
    /// List the jobs that are waiting, running or retrying, with their ids
    Jobs(JobListing),
    /// List the jobs that are not due yet, with their ids
    Scheduled(JobListing),
    /// List the recurring jobs with their next runs
    Recurring(QueueArg),
    /// Print the stored settings of a queue
    Settings(QueueArg),
    /// Print the status of jobs
    Status(JobArgs),
    /// Say why jobs are not running
    Why(Why),
    /// Make retrying or scheduled jobs due now. Exits with 1 if one is unknown
    RunNow(RunNow),
    /// Wait for jobs to end, and print their status. Exits with 1 unless all are done
    Wait {
        #[command(flatten)]
        jobs: JobArgs,
        /// The longest time to wait. The jobs stay in the queue
        #[arg(long, value_parser = units::parse_duration, value_name = "TIME")]
        timeout: Option<Duration>,
    },
    /// Cancel jobs, and print their resulting status. Exits with 1 if one is unknown
    Cancel(JobArgs),
    /// Keep workers from starting jobs, until `resume`
    Pause(QueueArg),
    /// Let the workers of a paused queue start jobs again
    Resume(QueueArg),
    /// Print the dead-lettered jobs and the reason for each
    DeadLetters(LetterListing),
    /// Count the dead letters that would be sent again, or send them with --execute
    Redrive {
        #[command(flatten)]
        selection: LetterSelection,
        /// Send to this topic instead of the original one
        #[arg(long, value_name = "TOPIC")]
        to: Option<String>,
    },
    /// Count the dead letters that would be discarded, or discard them with --execute
    Discard(LetterSelection),
    /// Count the unfinished and scheduled jobs, or remove them with --execute. Settings and dead letters stay
    Purge(Removal),
    /// Preview the deletion of a queue with everything that belongs to it, or delete it with --execute
    Delete(Removal),
}

#[derive(Args, Debug)]
struct QueueArg {
    /// The name of the queue
    queue: String,
}

#[derive(Args, Debug)]
struct JobListing {
    /// The name of the queue
    queue: String,
    /// The maximum number of jobs to print
    #[arg(short = 'n', long, default_value_t = 100, value_name = "COUNT")]
    count: usize,
}

impl JobListing {
    fn print(
        &self,
        common: &GlobalOptions,
        list: impl Fn(&JobBrowser, &str, usize) -> thalweg::Result<Vec<JobInfo>>,
        out: &mut Output,
    ) -> Result<()> {
        let JobListing { queue: name, count } = self;
        let (jobs, is_paused) =
            read_queue(common, name, |jobs| Ok((list(jobs, name, count.saturating_add(1))?, jobs.is_paused(name)?)))?;
        jobs::print_jobs(jobs.get(..*count).unwrap_or(&jobs), out)?;
        out.flush()?;
        if *count < jobs.len() {
            notice(format!("there are more than {}; pass -n to list more", pluralize(*count as u64, "job")));
        }
        if is_paused {
            notice(pause_notice(name));
        }
        Ok(())
    }
}

fn pause_notice(queue: &str) -> String {
    format!("{queue} is paused; {} lets its workers start jobs", hint(format_args!("queue resume {queue}")))
}

#[derive(Args, Debug)]
struct JobArgs {
    /// The name of the queue
    queue: String,
    /// The ids of the jobs
    #[arg(required = true, value_name = "ID", value_parser = parse_job_id)]
    ids: Vec<JobId>,
}

fn parse_job_id(text: &str) -> thalweg::Result<JobId> {
    text.trim().parse()
}

impl Queue {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        if let Some(QueueCommand::Push(push)) = &self.command {
            return push.run(common); // its thread needs the lock of standard output
        }
        let mut out = common.output();
        match self.command.as_ref().unwrap_or(&QueueCommand::List) {
            QueueCommand::List => list::print(common, &mut out)?,
            QueueCommand::Peek { queue, count, format } => jobs::peek(common, queue, *count, *format, &mut out)?,
            QueueCommand::Push(_) => {}
            QueueCommand::Jobs(listing) => listing.print(common, JobBrowser::unfinished_jobs, &mut out)?,
            QueueCommand::Scheduled(listing) => listing.print(common, JobBrowser::scheduled_jobs, &mut out)?,
            QueueCommand::Recurring(QueueArg { queue }) => {
                jobs::print_recurring(&read_queue(common, queue, |jobs| jobs.recurring_jobs(queue))?, &mut out)?;
            }
            QueueCommand::Settings(QueueArg { queue }) => print_settings(common, queue, &mut out)?,
            QueueCommand::Status(JobArgs { queue, ids }) => {
                let statuses: Vec<_> =
                    read_queue(common, queue, |jobs| ids.iter().map(|id| jobs.status(queue, *id)).collect())?;
                ids.iter().zip(&statuses).try_for_each(|(id, status)| jobs::print_status(*id, status, &mut out))?;
            }
            QueueCommand::Wait { jobs: JobArgs { queue, ids }, timeout } => {
                wait::wait_for_jobs(common, queue, ids, *timeout, &mut out)?
            }
            QueueCommand::Why(why) => why.print(common, &mut out)?,
            QueueCommand::RunNow(run_now) => run_now.run(common, &mut out)?,
            QueueCommand::Cancel(JobArgs { queue, ids }) => {
                change_jobs(common, queue, ids, |queue, id| queue.cancel(id), &mut out)?
            }
            QueueCommand::Purge(removal) => removal.purge(common, &mut out)?,
            QueueCommand::Delete(removal) => removal.delete(common, &mut out)?,
            QueueCommand::Pause(QueueArg { queue }) => {
                with_queue(common, queue, |queue| Ok(queue.pause()?))?;
                out.report(&json!({"queue": queue, "paused": true}), format!("paused {queue}"))?;
            }
            QueueCommand::Resume(QueueArg { queue }) => {
                with_queue(common, queue, |queue| Ok(queue.resume()?))?;
                out.report(&json!({"queue": queue, "paused": false}), format!("resumed {queue}"))?;
            }
            QueueCommand::DeadLetters(listing) => listing.print(common, &mut out)?,
            QueueCommand::Redrive { selection, to } => selection.redrive(common, to.as_deref(), &mut out)?,
            QueueCommand::Discard(selection) => selection.discard(common, &mut out)?,
        }
        Ok(out.flush()?)
    }
}

fn print_settings(common: &GlobalOptions, name: &str, out: &mut Output) -> Result<()> {
    let config = read_queue(common, name, |jobs| jobs.config(name))?;
    let mut table = Table::new(&["SETTING", "VALUE", "", "MEANING"]);
    for Setting { key, value, is_default, meaning } in
        settings_of_queue(&config, common.open_read_only()?.topic(name)?.config())
    {
        out.json(&json!({"queue": name, "key": key, "value": value, "default": is_default}))?;
        table.add_row([key.to_owned(), value, if is_default { "" } else { "set" }.to_owned(), meaning.to_owned()]);
    }
    Ok(out.table(&table)?)
}

/// Applies `change` to each job, and prints the status that it returns.
fn change_jobs(
    common: &GlobalOptions,
    name: &str,
    ids: &[JobId],
    change: fn(&thalweg::queue::Queue, JobId) -> thalweg::Result<JobStatus>,
    out: &mut Output,
) -> Result<()> {
    let statuses: Vec<_> = with_queue(common, name, |queue| {
        ids.iter().try_for_each(|id| queue.status(*id).map(drop))?; // so that an id of another queue changes nothing
        Ok(ids.iter().map(|id| change(queue, *id)).collect::<thalweg::Result<_>>()?)
    })?;
    let printed = ids.iter().zip(&statuses).try_for_each(|(id, status)| jobs::print_status(*id, status, out));
    let unknown = ids.iter().zip(&statuses).filter(|(_, status)| **status == JobStatus::Unknown);
    check_none_missing(name, "job", unknown.map(|(id, _)| *id)).and(printed)
}

/// Fails if a command has not found a job that it was asked to change.
fn check_none_missing(queue: &str, noun: &str, missing: impl Iterator<Item = JobId>) -> Result<()> {
    let missing: Vec<_> = missing.map(|id| id.to_string()).collect();
    if missing.is_empty() {
        Ok(())
    } else {
        failed(format!("{queue} has no {noun} with the id {}", missing.join(" or ")))
    }
}

/// Asks the process that has the directory open about a queue, or else reads the files. It takes no lock.
fn read_queue<T>(common: &GlobalOptions, name: &str, read: impl Fn(&JobBrowser) -> thalweg::Result<T>) -> Result<T> {
    let reader = common.open_read_only()?;
    let found = match common.connect().map(|owner| read(&owner.browse_jobs())) {
        Ok(Err(error)) if is_owner_gone(&error) => read(&reader.browse_jobs()?),
        Ok(answer) => answer,
        Err(error) => {
            report_unanswered(&error);
            read(&reader.browse_jobs()?)
        }
    };
    found.map_err(|error| match error.kind() {
        ErrorKind::GroupIdNotFound { .. } => unknown_queue_error(common, name),
        _ => error.into(),
    })
}

/// Runs `action` on an existing queue. Opening a missing one would create it.
fn with_queue<T>(
    common: &GlobalOptions,
    name: &str,
    action: impl FnOnce(&thalweg::queue::Queue) -> Result<T>,
) -> Result<T> {
    common.change(|broker| {
        if is_queue(broker, name)? { action(&broker.queue(name)?) } else { Err(unknown_queue_error(common, name)) }
    })
}

/// Returns whether `name` is a queue, as opposed to a plain topic or a share group of one.
fn is_queue(broker: &Connection, name: &str) -> Result<bool> {
    match broker.topic(name) {
        Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => Ok(false),
        topic => Ok(holds_jobs(&topic?)
            && broker.groups()?.iter().any(|group| group.group == name && group.protocol_type == "share")),
    }
}

/// Says what `name` is instead, if it exists.
fn unknown_queue_error(common: &GlobalOptions, name: &str) -> CommandError {
    let other_meaning = common.open_read_only().ok().and_then(|reader| {
        let part = QueuePart::of_stored_topic(&reader, name).or_else(|| QueuePart::of_stored_group(&reader, name));
        part.map(QueuePart::how_to_list).or_else(|| {
            reader.topic(name).ok()?;
            Some(format!("it is a topic, and {} prints its records", hint(format_args!("consume {name}"))))
        })
    });
    let advice = other_meaning.unwrap_or_else(|| format!("{} lists the queues", hint("queue")));
    CommandError::Failed(format!("there is no queue {name}: {advice}"))
}

/// Returns the start of a job, for a table.
fn preview(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    match text.char_indices().nth(MAX_JOB_PREVIEW_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into_owned(),
    }
}
