//! Sends every line of a file to a topic, waits until all are acknowledged, consumes what is new and commits.
//!
//! ```text
//! cargo run -p thalweg-quickstart --example quickstart -- [--dir DIR] [--topic NAME] [--partitions N] [--group G] [FILE]
//! ```
//!
//! `--bootstrap-server HOST:PORT` does the same on a Kafka cluster, if it is built with `--features kafka`.
//!
//! Lines end at a line feed and may contain any bytes. A line's key is its first field. A second run on the same
//! directory consumes only the records of that run.

use std::env;
use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use progress::Progress;
use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, Offset, OffsetAndMetadata, ProducerConfig,
    ProducerRecord, Store, TopicConfig, TopicDescription, TopicPartition,
};

const USAGE: &str = "\
usage: quickstart [--dir DIR] [--topic NAME] [--partitions N] [--group G] [FILE]

Sends every line of FILE to a topic, consumes what is new, commits and reports.

  --dir DIR        data directory, created if missing (default: ./thalweg-data)
  --topic NAME     topic, created if missing (default: quickstart)
  --partitions N   number of partitions of a new topic (default: 4)
  --group G        consumer group (default: quickstart)
  --bootstrap-server HOST:PORT
                   a Kafka cluster instead of a directory; needs cargo's --features kafka
  -h, --help       show this text
  FILE             what to send; without it a small bundled log is sent";

/// The input that is sent when no file is given.
const BUNDLED: &[u8] = include_bytes!("quickstart.log");

fn main() -> ExitCode {
    let outcome = match Options::parse(env::args_os().skip(1)) {
        Ok(Some(options)) => run(&options).map_err(|error| (error.to_string(), 1)),
        Ok(None) => print(USAGE).map_err(|error| (error.to_string(), 1)),
        Err(reason) => Err((format!("{reason}; --help shows the usage"), 2)),
    };
    let Err((reason, status)) = outcome else { return ExitCode::SUCCESS };
    let _ = writeln!(io::stderr(), "quickstart: {reason}"); // a failure here cannot be reported
    ExitCode::from(status)
}

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn run(options: &Options) -> Result<()> {
    // Read the input first, so that a missing file does not leave a data directory behind.
    let input = options.read_input()?;
    let store = open(options)?;
    let outcome = send_and_consume(&*store, options, &input);
    outcome.and(store.close().map_err(Into::into))
}

/// Opens the cluster if one is given, and otherwise the directory. The rest of the program works the same with both.
fn open(options: &Options) -> Result<Box<dyn Store>> {
    if let Some(address) = &options.cluster {
        #[cfg(feature = "kafka")]
        {
            let cluster = thalweg::kafka::Cluster::connect(address.as_str())?;
            print(format_args!("cluster    {address}"))?;
            return Ok(Box::new(cluster));
        }
        #[cfg(not(feature = "kafka"))]
        return Err(format!("to reach {address}, build it with --features kafka").into());
    }
    let broker = Broker::open(&options.dir)?;
    print(format_args!("directory  {}", options.dir.display()))?;
    print(broker.recovery())?;
    Ok(Box::new(broker))
}

fn send_and_consume(store: &dyn Store, options: &Options, input: &[u8]) -> Result<()> {
    let config = ConsumerConfig::new()
        .group_id(options.group.as_str())
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .enable_auto_commit(false);
    let mut consumer = store.consumer(config)?; // first, so that an invalid group fails before anything is sent
    let topic = open_topic(store, options)?;
    let sent = send(store, &topic, input)?;
    let rows = PartitionRow::of_topic(&topic, &consumer)?;
    let expected = rows.iter().map(PartitionRow::lag).sum();
    let consumed = consume(&mut consumer, &topic, &rows, expected)?;
    consumer.commit_sync()?;
    let rows = PartitionRow::of_topic(&topic, &consumer)?;
    consumer.close()?;

    print(format_args!("\n{:<9} {:>12} {:>15} {:>10} {:>12}", "", "records", "bytes", "seconds", "records/s"))?;
    print(format_args!("{:<9} {sent}", "sent"))?;
    print(format_args!("{:<9} {consumed}", "consumed"))?;
    print(format_args!("\n{:<9} {:>12} {:>15} {:>10} {:>12}", "partition", "start", "end", "committed", "lag"))?;
    rows.iter().try_for_each(print)?;
    if consumed.records != expected {
        let counts = (WithCommas(expected), WithCommas(consumed.records));
        return Err(format!("the group lagged by {} records but consumed {}", counts.0, counts.1).into());
    }
    Ok(())
}

/// Creates the topic, or uses the existing one unchanged.
fn open_topic(store: &dyn Store, options: &Options) -> Result<TopicDescription> {
    let (topic, how) = match store.create_topic(&options.topic, options.partitions, TopicConfig::new()) {
        Ok(topic) => (topic, "created".to_owned()),
        Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {
            let topic = store.topic(&options.topic)?;
            let how = match topic.partitions() {
                count if options.wants_other_than(count) => {
                    format!("already existed; not changed to {}", options.partitions)
                }
                _ => "already existed".to_owned(),
            };
            (topic, how)
        }
        Err(error) => return Err(error.into()),
    };
    let plural = if topic.partitions() == 1 { "" } else { "s" };
    print(format_args!("topic      {}, {} partition{plural}, {how}", topic.name(), topic.partitions()))?;
    Ok(topic)
}

/// Sends every line, and returns when all are acknowledged. They are then as durable as the topic requires.
fn send(store: &dyn Store, topic: &TopicDescription, input: &[u8]) -> Result<Throughput> {
    let producer = store.producer(ProducerConfig::new())?;
    let mut progress = Progress::new("sending", lines(input).count() as u64);
    let watch = Stopwatch::start();
    let mut acks = Vec::new();
    for line in lines(input) {
        let ack = producer.send(ProducerRecord::new(topic.name(), line).key(first_field(line)))?;
        if let Some(Err(error)) = ack.try_wait()
            && error.is_retriable()
        {
            return Err(error.into()); // it has already timed out, and the next line would too
        }
        acks.push(ack);
        progress.step();
    }
    producer.flush()?;
    let (count, mut records, mut bytes, mut first_failure) = (acks.len(), 0, 0, None);
    for (index, (line, ack)) in lines(input).zip(acks).enumerate() {
        match ack.wait() {
            Ok(_) => {
                records += 1;
                bytes += line.len() as u64;
            }
            Err(error) => {
                first_failure.get_or_insert((index + 1, error));
            }
        }
    }
    let sent = watch.stop(records, bytes);
    drop(progress);
    producer.close()?;
    match first_failure {
        None => Ok(sent),
        Some((number, error)) => {
            Err(format!("line {number}: {error}; {records} of {count} lines are in the log").into())
        }
    }
}

/// Polls until the consumer has reached the end offset in `rows` for every partition.
fn consume(
    consumer: &mut Consumer,
    topic: &TopicDescription,
    rows: &[PartitionRow],
    expected: u64,
) -> Result<Throughput> {
    let mut progress = Progress::new("consuming", expected);
    let watch = Stopwatch::start();
    consumer.subscribe(&[topic.name()])?;
    let (mut records, mut bytes) = (0, 0);
    let mut wait = Duration::ZERO; // the first poll joins the group; there may be nothing to wait for
    loop {
        for record in consumer.poll(wait)?.iter() {
            records += 1;
            bytes += record.value().map_or(0, <[u8]>::len) as u64;
            progress.step();
        }
        if is_at_end(consumer, rows)? {
            break;
        }
        wait = Duration::from_secs(1);
    }
    drop(progress);
    Ok(watch.stop(records, bytes))
}

fn is_at_end(consumer: &mut Consumer, rows: &[PartitionRow]) -> thalweg::Result<bool> {
    let assigned = consumer.assignment(); // on a cluster, the assignment takes a moment to arrive
    for row in rows {
        if !assigned.contains(&row.partition) || consumer.position(&row.partition)? < row.end {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Splits the input at line feeds. The last line needs no line feed.
fn lines(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    input.split_inclusive(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\n").unwrap_or(line))
}

/// Returns the bytes before the first whitespace, which may be none.
fn first_field(line: &[u8]) -> &[u8] {
    line.split(u8::is_ascii_whitespace).next().unwrap_or(line)
}

/// The offsets of one partition, as a row of the final report.
struct PartitionRow {
    partition: TopicPartition,
    start: Offset,
    end: Offset,
    committed: Option<Offset>,
}

impl PartitionRow {
    fn of_topic(topic: &TopicDescription, consumer: &Consumer) -> thalweg::Result<Vec<PartitionRow>> {
        let partitions: Vec<_> =
            (0..topic.partitions()).map(|number| TopicPartition::new(topic.name(), number)).collect();
        let starts = consumer.beginning_offsets(&partitions)?.into_iter();
        let ends = consumer.end_offsets(&partitions)?.into_iter();
        let committed = consumer.committed(&partitions)?.into_iter();
        let row =
            |(((partition, start), (_, end)), (_, committed)): (((_, _), (_, _)), (_, Option<OffsetAndMetadata>))| {
                PartitionRow { partition, start, end, committed: committed.map(|committed| committed.offset()) }
            };
        Ok(starts.zip(ends).zip(committed).map(row).collect())
    }

    /// Returns the number of records that the group has not consumed. Without a valid commit, it counts from the log
    /// start.
    fn lag(&self) -> u64 {
        let next = self.committed.filter(|next| (self.start..=self.end).contains(next)).unwrap_or(self.start);
        (self.end - next).unsigned_abs()
    }
}

impl fmt::Display for PartitionRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = |offset: Offset| WithCommas(offset.unsigned_abs()).to_string();
        let committed = self.committed.map_or_else(|| "-".to_owned(), number);
        let (start, end, lag) = (number(self.start), number(self.end), WithCommas(self.lag()).to_string());
        write!(f, "{:>9} {start:>12} {end:>15} {committed:>10} {lag:>12}", self.partition.partition())
    }
}

/// The records and bytes that were processed, and the time that it took.
struct Throughput {
    records: u64,
    bytes: u64,
    elapsed: Duration,
}

impl fmt::Display for Throughput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.elapsed.as_secs_f64();
        let rate = self.records as f64 / seconds.max(1e-9);
        let (records, bytes, rate) = (WithCommas(self.records), WithCommas(self.bytes), WithCommas(rate as u64));
        write!(f, "{:>12} {:>15} {seconds:>10.3} {:>12}", records.to_string(), bytes.to_string(), rate.to_string())
    }
}

/// Measures how long something takes.
struct Stopwatch(Instant);

impl Stopwatch {
    #[expect(clippy::disallowed_methods, reason = "the ban applies to the engine, whose tests control the clock")]
    fn start() -> Self {
        Stopwatch(Instant::now())
    }

    fn stop(&self, records: u64, bytes: u64) -> Throughput {
        Throughput { records, bytes, elapsed: self.0.elapsed() }
    }
}

/// Formats a number with commas as thousands separators.
struct WithCommas(u64);

impl fmt::Display for WithCommas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = self.0.to_string();
        for (index, digit) in digits.chars().enumerate() {
            let remaining = digits.len() - index;
            if index > 0 && remaining.is_multiple_of(3) {
                f.write_str(",")?;
            }
            write!(f, "{digit}")?;
        }
        Ok(())
    }
}

fn print(line: impl fmt::Display) -> io::Result<()> {
    writeln!(io::stdout(), "{line}")
}

/// The command line.
struct Options {
    dir: PathBuf,
    topic: String,
    partitions: i32,
    partitions_given: bool,
    group: String,
    file: Option<PathBuf>,
    /// The address of a cluster.
    cluster: Option<String>,
}

impl Options {
    /// Parses the command line. Returns `None` for `--help`.
    fn parse(arguments: impl Iterator<Item = OsString>) -> std::result::Result<Option<Self>, String> {
        let mut options = Options {
            dir: "./thalweg-data".into(),
            topic: "quickstart".to_owned(),
            partitions: 4,
            partitions_given: false,
            group: "quickstart".to_owned(),
            file: None,
            cluster: None,
        };
        let mut arguments = arguments;
        let mut only_files = false;
        while let Some(argument) = arguments.next() {
            match argument.to_str() {
                Some("--") if !only_files => only_files = true,
                Some("-h" | "--help") if !only_files => return Ok(None),
                Some(name) if !only_files && name.starts_with('-') => options.set(name, &mut arguments)?,
                _ if options.file.is_none() => options.file = Some(argument.into()),
                _ => return Err(format!("only one FILE is allowed, but {} is a second one", argument.display())),
            }
        }
        Ok(Some(options))
    }

    /// Sets an option. Its value follows `=`, or is the next argument.
    fn set(&mut self, option: &str, rest: &mut impl Iterator<Item = OsString>) -> std::result::Result<(), String> {
        let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
        if !["--dir", "--topic", "--partitions", "--group", "--bootstrap-server"].contains(&name) {
            return Err(format!("unknown option {option}"));
        }
        let value = value.map(OsString::from).or_else(|| rest.next()).ok_or(format!("{name} needs a value"))?;
        match name {
            "--dir" => self.dir = value.into(),
            "--topic" => self.topic = text(name, &value)?,
            "--group" => self.group = text(name, &value)?,
            "--bootstrap-server" => self.cluster = Some(text(name, &value)?),
            _ => {
                let number = text(name, &value)?;
                self.partitions =
                    number.parse().map_err(|_| format!("{name} cannot be {number}: expected a number"))?;
                self.partitions_given = true;
            }
        }
        Ok(())
    }

    fn wants_other_than(&self, partitions: i32) -> bool {
        self.partitions_given && self.partitions != partitions
    }

    fn read_input(&self) -> Result<Vec<u8>> {
        match &self.file {
            None => Ok(BUNDLED.to_vec()),
            Some(file) => fs::read(file).map_err(|error| format!("cannot read {}: {error}", file.display()).into()),
        }
    }
}

fn text(option: &str, value: &OsStr) -> std::result::Result<String, String> {
    value
        .to_str()
        .map(str::to_owned)
        .ok_or_else(|| format!("the value of {option} is not valid UTF-8: {}", value.display()))
}
