//! The `thalweg queue` subcommand, which inspects and administers job queues.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::queue::DeadLetter;
use thalweg::{Broker, ErrorKind, TopicPartition};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::record_format::{Column, Format, RecordFormat, insert_as_text_or_base64};
use crate::sending::{LineSender, RecordTemplate, producer_config};
use crate::stop::StopSignal;
use crate::table::Table;
use crate::units::{self, pluralize};

/// Maximum number of characters of a job that a table shows.
const MAX_JOB_PREVIEW_CHARS: usize = 60;

/// Number of dead letters that are loaded into memory at a time.
const DEAD_LETTERS_PER_PAGE: usize = 1000;

const EXAMPLES: &str = "\
Examples:
  thalweg queue                                        list the queues and their backlog
  thalweg queue peek mails -n 3                        print the next three jobs
  thalweg queue dead-letters mails                     print the failed jobs and the reasons
  thalweg queue redrive mails --reason timeout --execute";

/// Inspect job queues, add jobs, and list or redrive dead letters
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Queue {
    #[command(subcommand)]
    command: Option<QueueCommand>,
}

#[derive(Debug, Subcommand)]
enum QueueCommand {
    /// List all queues with their backlog (the default)
    List,
    /// Print the next jobs without acquiring them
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
    /// Add jobs from the arguments, or from the lines of files or standard input
    Push {
        /// The name of the queue
        queue: String,
        /// The jobs to add, one per argument
        jobs: Vec<String>,
        /// A file with one job per line; can be repeated
        #[arg(short, long, value_name = "FILE")]
        file: Vec<PathBuf>,
        /// How long to delay the jobs before workers receive them, such as 10m
        #[arg(long, value_parser = units::parse_duration_millis, value_name = "TIME", conflicts_with = "file", requires = "jobs")]
        delay: Option<i64>,
    },
    /// Print the dead-lettered jobs and the reason for each
    DeadLetters {
        /// The name of the queue
        queue: String,
    },
    /// Count the dead letters that would be sent again, or send them with --execute
    Redrive {
        /// The name of the queue
        queue: String,
        /// Select only dead letters whose reason contains this text
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Send to this topic instead of the original one
        #[arg(long, value_name = "TOPIC")]
        to: Option<String>,
        /// Send the jobs instead of counting them
        #[arg(long)]
        execute: bool,
    },
}

impl Queue {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = BufWriter::new(io::stdout().lock());
        match self.command.as_ref().unwrap_or(&QueueCommand::List) {
            QueueCommand::List => list_queues(common, &mut out)?,
            QueueCommand::Peek { queue, count, format } => peek_jobs(common, queue, *count, *format, &mut out)?,
            QueueCommand::Push { queue, jobs, file, delay } => {
                let broker = common.open_or_create()?;
                let pushed = push_jobs(&broker, queue, jobs, file, *delay);
                broker.close()?;
                eprintln!("added {} to {queue}", pluralize(pushed?, "job"));
            }
            QueueCommand::DeadLetters { queue } => print_dead_letters(common, queue, &mut out)?,
            QueueCommand::Redrive { queue, reason, to, execute } => {
                let is_chosen = |letter: &DeadLetter| reason.as_ref().is_none_or(|text| letter.message.contains(text));
                if !execute {
                    let mut count = 0;
                    for_each_dead_letter(common, queue, |letter| {
                        count += u64::from(is_chosen(letter));
                        Ok(())
                    })?;
                    let letters = pluralize(count, "dead letter");
                    writeln!(out, "{letters} would be sent again; nothing was changed: --execute does it")?;
                    return Ok(out.flush()?);
                }
                let broker = common.open_existing()?;
                let sent = broker.redrive(queue, is_chosen, to.as_deref());
                broker.close()?;
                let sent = sent?;
                writeln!(out, "sent {} again", sent.sent)?;
                if 0 < sent.missing {
                    writeln!(out, "{} had no copy, and their records are gone", sent.missing)?;
                }
                if 0 < sent.conflicts {
                    writeln!(out, "{} were kept, because other jobs hold their unique keys", sent.conflicts)?;
                }
            }
        }
        Ok(out.flush()?)
    }
}

fn list_queues(common: &GlobalOptions, out: &mut dyn Write) -> Result<()> {
    let broker = common.open_read_only()?;
    let mut table = Table::new(&["QUEUE", "TOPIC", "TO DO", "IN HAND", "WAITING", "OLDEST"]);
    for group in broker.describe_share_groups()? {
        let queue = &group.listing.group;
        if queue.starts_with("redrive.") {
            continue; // an internal group that tracks redriven dead letters
        }
        for share in &group.partitions {
            let (topic, backlog) = (share.partition.topic(), share.backlog);
            if common.json {
                let line = json!({"queue": queue, "topic": topic, "partition": share.partition.partition(),
                    "to_do": backlog, "in_hand": share.in_hand, "waiting": share.waiting, "oldest": share.oldest});
                writeln!(out, "{line}")?;
            }
            let backlog = backlog.map_or("-".to_owned(), |backlog| backlog.to_string());
            let (in_hand, waiting) = (share.in_hand.to_string(), share.waiting.to_string());
            let oldest = share.oldest.map_or(String::new(), units::time_text);
            table.add_row([queue.clone(), topic.to_owned(), backlog, in_hand, waiting, oldest]);
        }
    }
    if !common.json {
        table.print(out)?;
    }
    Ok(())
}

fn peek_jobs(common: &GlobalOptions, queue: &str, count: usize, format: Format, out: &mut dyn Write) -> Result<()> {
    let broker = common.open_read_only()?;
    let format = if common.json { Format::Json } else { format };
    let (columns, separator) = (vec![Column::Offset, Column::Time], "\t".to_owned());
    let format = RecordFormat { format, columns, separator, escape_control_chars: io::stdout().is_terminal() };
    format.print_header(out)?;
    let mut left = count;
    for share in broker.share_group(queue)?.partitions {
        if left == 0 {
            break;
        }
        let jobs = broker.unfinished(queue, &share.partition, left)?;
        left -= jobs.len();
        jobs.iter().try_for_each(|job| format.print(out, &share.partition, job))?;
    }
    Ok(())
}

fn push_jobs(broker: &Broker, name: &str, jobs: &[String], files: &[PathBuf], delay: Option<i64>) -> Result<u64> {
    let queue = broker.queue(name)?;
    if let Some(delay) = delay {
        let delay = u64::try_from(delay).map_err(|_| CommandError::Usage("--delay must not be negative".to_owned()))?;
        for job in jobs {
            queue.push_after(Duration::from_millis(delay), job)?.wait()?;
        }
        return Ok(jobs.len() as u64);
    }
    let template = RecordTemplate { topic: name, separator: None, headers: Vec::new(), timestamp: None };
    let stop = StopSignal::on_signals()?;
    let mut sender = LineSender::new(broker.producer(producer_config())?, &template, None, &stop);
    let mut sent = jobs.iter().try_for_each(|job| sender.send_one(job.as_bytes()));
    if sent.is_ok() && (jobs.is_empty() || !files.is_empty()) {
        sent = sender.send_files(files);
    }
    sender.finish(sent)
}

/// Visits the dead letters of a queue a page at a time. Fails if the queue does not exist.
fn for_each_dead_letter(
    common: &GlobalOptions,
    queue: &str,
    mut visit: impl FnMut(&DeadLetter) -> Result<()>,
) -> Result<()> {
    let broker = common.open_read_only()?;
    let mut letters = broker.dead_letters_page(queue, None, DEAD_LETTERS_PER_PAGE)?;
    let is_unknown = |error: &thalweg::Error| matches!(error.kind(), ErrorKind::GroupIdNotFound { .. });
    let is_mirror = queue == "mirror"; // has dead letters, but is not a share group
    if letters.is_empty() && !is_mirror && broker.share_group(queue).is_err_and(|error| is_unknown(&error)) {
        return failed(format!("there is no queue {queue}: `thalweg queue` lists the queues"));
    }
    loop {
        letters.iter().try_for_each(&mut visit)?;
        if letters.len() < DEAD_LETTERS_PER_PAGE {
            return Ok(());
        }
        letters = broker.dead_letters_page(queue, letters.last(), DEAD_LETTERS_PER_PAGE)?;
    }
}

fn print_dead_letters(common: &GlobalOptions, queue: &str, out: &mut dyn Write) -> Result<()> {
    let mut table = Table::new(&["OFFSET", "TRIES", "GIVEN UP", "REASON", "JOB"]);
    for_each_dead_letter(common, queue, |letter| {
        let value = letter.letter.value.as_deref().unwrap_or_default();
        if common.json {
            let origin: &TopicPartition = &letter.origin;
            let mut line = json!({"queue": letter.group, "topic": origin.topic(), "partition": origin.partition(),
                "offset": letter.offset, "tries": letter.delivery_count, "given_up": letter.letter.timestamp,
                "reason": letter.message});
            if let Some(line) = line.as_object_mut() {
                insert_as_text_or_base64(line, "value", Some(value));
            }
            return Ok(writeln!(out, "{line}")?);
        }
        let mut shown: String = String::from_utf8_lossy(value).chars().take(MAX_JOB_PREVIEW_CHARS).collect();
        if MAX_JOB_PREVIEW_CHARS < value.len() {
            shown.push('…');
        }
        let (offset, tries) = (letter.offset.to_string(), letter.delivery_count.to_string());
        let time = units::time_text(letter.letter.timestamp);
        table.add_row([offset, tries, time, letter.message.clone(), shown]);
        Ok(())
    })?;
    if !common.json {
        table.print(out)?;
    }
    Ok(())
}
