//! Adding jobs, and printing their ids.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use serde_json::json;
use thalweg::producer::Ack;
use thalweg::queue::{JobId, Priority, PushAck, Queue};
use thalweg::{Connection, Producer, ProducerRecord};

use super::is_queue;
use super::wait::wait_for_jobs;
use crate::cli::GlobalOptions;
use crate::directory::find_or_create_topic;
use crate::failure::{CommandError, Result, failed};
use crate::hint::hint;
use crate::output::{confirm, notice};
use crate::queue_part::{QueuePart, Role, holds_jobs};
use crate::sending::{Destination, LineFormat, LineSender, check_input_files, producer_config};
use crate::stop::StopSignal;
use crate::units::{parse_duration, pluralize};

/// How often the printing thread looks at an acknowledgement. Waiting for one would cut the batches short.
const ACK_CHECK_INTERVAL: Duration = Duration::from_millis(2);

const IDS_PER_WRITE: usize = 10_000;

#[derive(Args, Debug)]
pub(super) struct Push {
    /// The name of the queue
    queue: String,
    /// The jobs to add, one per argument
    jobs: Vec<String>,
    /// A file with one job per line; can be repeated
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Split the input at each LF, and change nothing else
    #[arg(long)]
    raw: bool,
    /// How long to delay the jobs before workers receive them, such as 10m
    #[arg(long, value_parser = parse_duration, value_name = "TIME", conflicts_with = "file", requires = "jobs")]
    delay: Option<Duration>,
    /// Add the job only if no unfinished job has this unique key. Otherwise print the id of that job
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    unique: Option<String>,
    /// How long the job keeps its unique key after it is done
    #[arg(long, value_parser = parse_duration, value_name = "TIME", requires = "unique")]
    unique_for: Option<Duration>,
    /// The priority of the jobs
    #[arg(long, value_enum, ignore_case = true)]
    priority: Option<Level>,
    /// The record key of the jobs, by which a queue can run them one at a time
    #[arg(long)]
    key: Option<String>,
    /// How many attempts each job gets, instead of the queue's number
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(i16).range(1..))]
    max_attempts: Option<i16>,
    /// Wait for the jobs to end, and print their status. Exits with 1 unless all are done
    #[arg(long)]
    until_done: bool,
    /// The longest time to wait for that. The jobs stay in the queue
    #[arg(long, value_parser = parse_duration, value_name = "TIME", requires = "until_done")]
    timeout: Option<Duration>,
    /// Do not ask before turning an existing topic into a queue
    #[arg(short, long)]
    yes: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Level {
    High,
    Normal,
    Low,
}

/// The jobs that were stored.
#[derive(Default)]
struct Added {
    /// Empty unless they are needed later, because the input may have no end.
    ids: Vec<JobId>,
    duplicates: u64,
}

impl Push {
    pub(super) fn run(&self, common: &GlobalOptions) -> Result<()> {
        if self.unique.is_some() && 1 < self.jobs.len() {
            return Err(CommandError::Usage(ONE_JOB_PER_KEY.to_owned()));
        }
        check_input_files(&self.file)?;
        if let Some(job) = self.jobs.iter().find(|job| *job == "-" || Path::new(job).is_file()) {
            notice(format!("the job is the text {job:?}; to push the lines of that input, use --file"));
        }
        self.confirm_conversion(common)?;
        let (sent, Added { ids, duplicates }) = common.create_and_change(|broker| self.push(broker, common.json))?;
        let (queue, count) = (&self.queue, sent.saturating_sub(duplicates));
        notice(match duplicates {
            0 => format!("added {} to {queue}", pluralize(count, "job")),
            _ => format!("added no job to {queue}, because another one has this unique key"),
        });
        let (mut out, texts) = (common.output(), Vec::from_iter(ids.iter().map(JobId::to_string)));
        let printed = out.json(&json!({"queue": queue, "added": count, "ids": texts})).and_then(|()| out.flush());
        if self.until_done { wait_for_jobs(common, queue, &ids, self.timeout, &mut out) } else { Ok(printed?) }
    }

    /// Asks or warns if the push would turn an existing topic into a queue.
    fn confirm_conversion(&self, common: &GlobalOptions) -> Result<()> {
        let name = self.queue.as_str();
        let Ok(reader) = common.open_read_only() else { return Ok(()) }; // the push creates it, or reports the error
        let Ok(topic) = reader.topic(name) else { return Ok(()) };
        let consequence = match QueuePart::of_stored_topic(&reader, name) {
            Some(part) if part.role == Role::Main => return Ok(()),
            Some(part) => {
                let advice = format!("{} adds a job to that", hint(format_args!("queue push {}", part.queue)));
                if topic.is_internal() {
                    return failed(format!("{part}: {advice}"));
                }
                format!("{part}, and this push makes it a queue of its own, whose jobs are the dead letters; {advice}")
            }
            // A topic that holds jobs lacks its group while another process creates the queue.
            None if topic.is_internal() || holds_jobs(&topic) => return Ok(()),
            None => format!(
                "{name} is a topic of events, and this push turns it into a queue: workers get all its records as jobs, and \
                 retention keeps each until it is finished; {} sends a record instead",
                hint(format_args!("produce {name}"))
            ),
        };
        let is_confirmed = confirm(Some(&consequence), || format!("Turn {name} into a queue?"), self.yes)?;
        if is_confirmed { Ok(()) } else { failed("no job was added") }
    }

    fn push(&self, broker: &Connection, is_json: bool) -> Result<(u64, Added)> {
        let name = self.queue.as_str();
        let topic = find_or_create_topic(broker, name, "queue", || broker.queue(name).map(drop))?;
        let (was_queue, queue) = (is_queue(broker, name)?, broker.queue(name)?);
        if !was_queue {
            notice(format!("the topic {name} is now a queue"));
        }
        let (stop, producer, (acks, pending)) =
            (StopSignal::on_signals()?, broker.producer(producer_config())?, mpsc::channel());
        let format = LineFormat { topic: name, is_raw: self.raw, ..LineFormat::default() };
        let destination = JobDestination { options: self, queue: &queue, producer, acks, has_sent: false };
        // On a thread, so that a script which reads the ids only after writing all jobs does not block itself.
        std::thread::scope(|scope| {
            let print = || collect_ids(&queue, pending, !is_json && !self.until_done, is_json || self.until_done);
            let printer = std::thread::Builder::new().spawn_scoped(scope, print)?;
            let sent = LineSender::new(destination, &topic, &format, None, &stop).send_all(&self.jobs, &self.file);
            let added = printer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let sent = sent?;
            Ok((
                sent,
                added.map_err(|error| {
                    error.append_to_message(&format!("; that concerns the ids of the {} added", pluralize(sent, "job")))
                })?,
            ))
        })
    }
}

const ONE_JOB_PER_KEY: &str = "a key of --unique is for one job";

/// Jobs without options are sent in batches, which is several times as fast.
enum JobAck {
    Plain(Ack),
    WithOptions(PushAck),
}

struct JobDestination<'a> {
    options: &'a Push,
    queue: &'a Queue,
    producer: Producer,
    acks: mpsc::Sender<Arc<JobAck>>,
    has_sent: bool,
}

impl Destination for JobDestination<'_> {
    type Ack = Arc<JobAck>;

    fn send(&mut self, record: ProducerRecord<'_>) -> Result<Self::Ack, String> {
        let Push { delay, unique, unique_for, priority, key, max_attempts, .. } = self.options;
        if std::mem::replace(&mut self.has_sent, true) && unique.is_some() {
            return Err(ONE_JOB_PER_KEY.to_owned());
        }
        let has_keys = unique.is_some() || key.is_some();
        let ack = Arc::new(if delay.is_none() && !has_keys && priority.is_none() && max_attempts.is_none() {
            JobAck::Plain(Destination::send(&mut self.producer, record)?)
        } else {
            let job = self.queue.job(record.get_value().unwrap_or_default()).priority(match priority {
                Some(Level::High) => Priority::High,
                Some(Level::Low) => Priority::Low,
                Some(Level::Normal) | None => Priority::Normal,
            });
            let job = delay.iter().fold(job, |job, delay| job.delay(*delay));
            let job = max_attempts.iter().fold(job, |job, count| job.max_attempts((*count).into()));
            let job = unique.iter().fold(job, |job, key| job.unique_for(key, unique_for.unwrap_or_default()));
            JobAck::WithOptions(key.iter().fold(job, |job, key| job.key(key)).push())
        });
        let _ = self.acks.send(Arc::clone(&ack)); // the printing thread reports why it has ended
        Ok(ack)
    }

    fn try_wait(ack: &Self::Ack) -> Option<thalweg::Result<()>> {
        match &**ack {
            JobAck::Plain(ack) => Producer::try_wait(ack),
            JobAck::WithOptions(ack) => ack.try_wait().map(|pushed| pushed.map(drop)),
        }
    }

    fn wait(ack: Self::Ack) -> thalweg::Result<()> {
        match &*ack {
            JobAck::Plain(ack) => ack.wait_timeout(Duration::MAX).map(drop),
            JobAck::WithOptions(ack) => ack.wait_timeout(Duration::MAX).map(drop),
        }
    }

    fn close(self) -> thalweg::Result<()> {
        self.producer.close()
    }
}

/// Follows the acknowledgements in order, and prints or keeps the id of each job that was stored.
fn collect_ids(queue: &Queue, pending: mpsc::Receiver<Arc<JobAck>>, prints: bool, keeps: bool) -> Result<Added> {
    let (mut added, mut next, mut printed) = (Added::default(), None, Ok(()));
    while let Some(first) = next.take().or_else(|| pending.recv().ok()) {
        let (mut ids, mut records) = (Vec::new(), Vec::new());
        for ack in std::iter::once(first).chain(pending.try_iter()).take(IDS_PER_WRITE) {
            let is_ready = match &*ack {
                JobAck::Plain(ack) => ack.try_wait().map(|sent| records.extend(sent.ok())),
                JobAck::WithOptions(ack) => ack.try_wait().map(|pushed| {
                    added.duplicates += u64::from(pushed.as_ref().is_ok_and(|pushed| pushed.is_duplicate));
                    ids.extend(pushed.ok().map(|pushed| pushed.id));
                }),
            };
            if is_ready.is_none() {
                next = Some(ack);
                std::thread::sleep(ACK_CHECK_INTERVAL);
                break;
            }
        }
        ids.extend(queue.job_ids(&records)?);
        if prints && printed.is_ok() {
            let mut stdout = BufWriter::new(io::stdout().lock());
            printed = ids.iter().try_for_each(|id| writeln!(stdout, "{id}")).and_then(|()| stdout.flush());
        }
        added.ids.extend(ids.into_iter().filter(|_| keeps));
    }
    // A script that wants no ids still gets all its jobs.
    match printed {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(added),
    }
}
