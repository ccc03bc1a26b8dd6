//! Printing the jobs of a queue.

use std::cmp::Reverse;
use std::io::{self, IsTerminal};

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use thalweg::ErrorKind;
use thalweg::queue::{JobId, JobInfo, JobStatus, RecurringJob};

use super::{preview, unknown_queue_error};
use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result};
use crate::output::Output;
use crate::queue_part::priority_of_topic;
use crate::record_format::{Column, Format, RecordFormat, as_json, insert_as_text_or_base64};
use crate::table::Table;
use crate::text::DisplayBytes;
use crate::units::{pluralize, time_text, time_text_in};

pub(super) fn peek(common: &GlobalOptions, queue: &str, count: usize, format: Format, out: &mut Output) -> Result<()> {
    let (broker, is_json) = (common.open_read_only()?, common.json || format == Format::Json);
    let (columns, separator) = (vec![Column::Offset, Column::Time], "\t".to_owned());
    let format = RecordFormat { format, columns, separator, escape_control_chars: io::stdout().is_terminal() };
    if !is_json {
        format.print_header(out.raw())?;
    }
    let mut shares = match broker.share_group(queue) {
        Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => {
            return Err(unknown_queue_error(common, queue));
        }
        group => group?.partitions,
    };
    shares.sort_by_key(|share| Reverse(priority_of_topic(share.partition.topic())));
    let mut left = count;
    for share in shares {
        if left == 0 {
            break;
        }
        let (jobs, deliveries) =
            (broker.unfinished(queue, &share.partition, left)?, broker.share_records(queue, &share.partition)?);
        left -= jobs.len();
        for job in &jobs {
            let delivered = deliveries
                .get(deliveries.partition_point(|run| run.last < job.offset))
                .filter(|run| run.first <= job.offset);
            let (attempts, failure) = delivered.map_or((0, None), |run| (run.delivery_count, run.reason.as_deref()));
            if is_json {
                let mut object = as_json(&share.partition, job);
                (object["attempts"], object["last_failure"]) = (attempts.into(), failure.into());
                out.line(&object.to_string())?;
                continue;
            }
            let mut line = Vec::new();
            format.print(&mut line, &share.partition, job)?;
            // In a pipe, the job stays the last field of its line.
            if 0 < attempts && format.escape_control_chars && format.format != Format::Csv {
                line.pop();
                let failure =
                    failure.map(|reason| DisplayBytes { bytes: reason.as_bytes(), escape_control_chars: true });
                let failure = failure.map_or(String::new(), |reason| format!(", last failure: {reason}"));
                line.extend(format!("\t({}{failure})\n", pluralize(attempts.unsigned_abs().into(), "attempt")).bytes());
            }
            out.raw().write_all(&line)?;
        }
    }
    Ok(())
}

/// Returns the fields of `status`, with the job's id.
fn status_as_json(id: JobId, status: &JobStatus) -> Result<Value> {
    let mut object = serde_json::to_value(status).map_err(|error| CommandError::Failed(error.to_string()))?;
    object["id"] = id.to_string().into();
    if let (JobStatus::Done { result }, Some(fields)) = (status, object.as_object_mut()) {
        fields.remove("result");
        insert_as_text_or_base64(fields, "result", result.as_deref());
    }
    Ok(object)
}

fn status_details(status: &JobStatus) -> String {
    let count = |attempts: i16| pluralize(attempts.unsigned_abs().into(), "attempt");
    let labelled = |label: &str, text: Option<&str>| text.map_or(String::new(), |text| format!(", {label}: {text}"));
    match status {
        JobStatus::Scheduled { due_at } => format!("due {}", time_text(*due_at)),
        JobStatus::Running { attempt, started_at, progress, is_cancel_requested, .. } => {
            let cancelling = if *is_cancel_requested { ", asked to cancel" } else { "" };
            format!(
                "attempt {attempt} since {}{cancelling}{}",
                time_text(*started_at),
                labelled("progress", progress.as_deref())
            )
        }
        JobStatus::Retrying { attempts, next_attempt_at, last_failure, .. } => {
            format!(
                "{}, next {}{}",
                count(*attempts),
                time_text(*next_attempt_at),
                labelled("last failure", last_failure.as_deref())
            )
        }
        JobStatus::Dead { attempts, last_failure, .. } => {
            count(*attempts) + &labelled("last failure", Some(last_failure))
        }
        JobStatus::Done { result: Some(result) } => format!("result: {}", preview(result)),
        _ => String::new(),
    }
}

pub(super) fn print_status(id: JobId, status: &JobStatus, out: &mut Output) -> Result<()> {
    let details = status_details(status);
    let details = DisplayBytes { bytes: details.as_bytes(), escape_control_chars: true };
    Ok(out.report(&status_as_json(id, status)?, format!("{id}  {status}  {details}").trim_end())?)
}

pub(super) fn print_jobs(jobs: &[JobInfo], out: &mut Output) -> Result<()> {
    let mut table = Table::new(&["ID", "PRIORITY", "STATUS", "JOB", "DETAILS"]);
    for job in jobs {
        let (mut object, priority) =
            (status_as_json(job.id, &job.status)?, format!("{:?}", job.priority).to_lowercase());
        object["priority"] = priority.as_str().into();
        if let Some(fields) = object.as_object_mut() {
            insert_as_text_or_base64(fields, "key", job.key.as_deref());
            insert_as_text_or_base64(fields, "value", Some(&job.value));
        }
        out.json(&object)?;
        table.add_row([
            job.id.to_string(),
            priority,
            job.status.to_string(),
            preview(&job.value),
            status_details(&job.status),
        ]);
    }
    Ok(out.table(&table)?)
}

pub(super) fn print_recurring(entries: &[RecurringJob], out: &mut Output) -> Result<()> {
    let mut table = Table::new(&["NAME", "WHEN", "TIME ZONE", "NEXT RUN"]);
    for RecurringJob { name, recurrence, is_paused, next_run, last_job, .. } in entries {
        let (cron, interval, zone) = (recurrence.get_cron(), recurrence.get_interval(), recurrence.get_time_zone());
        out.json(&json!({"name": name, "cron": cron, "interval_ms": interval.map(|time| time.as_millis() as u64),
            "time_zone": zone, "paused": is_paused, "next_run": next_run, "last_job": last_job.map(|id| id.to_string())}))?;
        let when = cron.map_or_else(|| format!("every {:?}", interval.unwrap_or_default()), str::to_owned);
        let next = match next_run {
            Some(time) => time_text_in(*time, TimeZone::get(zone).unwrap_or_else(|_| TimeZone::system())),
            None => if *is_paused { "paused" } else { "never" }.to_owned(),
        };
        table.add_row([name.clone(), when, zone.to_owned(), next]);
    }
    Ok(out.table(&table)?)
}
