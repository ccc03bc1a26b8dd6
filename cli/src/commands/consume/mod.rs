//! The `thalweg consume` subcommand, which prints the records of topics.

mod cursor;

use std::collections::{HashMap, HashSet};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use thalweg::admin::GroupOffset;
use thalweg::fetch::Record;
use thalweg::{Connection, IsolationLevel, ReadOnlyBroker, TopicPartition};

use self::cursor::{Cursor, wait_for_records};
use super::groups::stored_offsets;
use super::topics::select_partitions;
use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::output::notice;
use crate::position::Position;
use crate::queue_part::{QueuePart, is_share_group};
use crate::record_format::{Column, Format, RecordFormat};
use crate::stop::StopSignal;
use crate::units;

/// How long the command waits for records before it checks for new partitions and signals.
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(50);

const EXAMPLES: &str = "\
Examples:
  thalweg consume orders --from -10                    the last ten records of each partition
  thalweg consume orders --follow --show time,key      new records, with timestamp and key
  thalweg consume orders --from yesterday --grep refused --count
  thalweg consume orders --json > orders.jsonl";

/// Print the records of topics
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Consume {
    /// The topics to read
    #[arg(value_name = "TOPIC", required_unless_present = "topic_flag")]
    topics: Vec<String>,
    #[arg(long = "topic", hide = true)]
    topic_flag: Option<String>,
    /// Read only this partition
    #[arg(short, long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// Where to start in each partition: an offset, -10 for the last ten records, beginning, end, or a time such as
    /// "15m ago" [default: beginning, or end with --follow]
    #[arg(long, alias = "offset", value_name = "WHERE", value_parser = Position::parse, allow_hyphen_values = true)]
    from: Option<Position>,
    /// Where to stop in each partition, in the same forms. The record at that position is not printed
    #[arg(long, value_name = "WHERE", value_parser = Position::parse, allow_hyphen_values = true, conflicts_with = "follow")]
    to: Option<Position>,
    #[arg(long, hide = true)]
    from_beginning: bool,
    /// Keep running and print new records as they arrive
    #[arg(short, long)]
    follow: bool,
    /// Wait for new records, and stop once none has arrived for this long
    #[arg(long, value_parser = units::parse_duration, value_name = "TIME")]
    timeout_ms: Option<Duration>,
    /// Whether to hide the records of open and aborted transactions
    #[arg(long, value_enum, default_value_t, ignore_case = true, value_name = "LEVEL")]
    isolation_level: Isolation,
    /// Stop after this many records
    #[arg(short = 'n', long = "max-messages", value_name = "COUNT")]
    count_max: Option<u64>,
    /// Start at the committed offsets of this consumer group, and commit what was printed. With --count, --grep or --key,
    /// nothing is committed
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// The output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Columns to print before each value, such as key,time
    #[arg(long, value_enum, value_delimiter = ',', value_name = "COLUMNS")]
    show: Vec<Column>,
    /// Print only records with this key
    #[arg(short, long, value_name = "TEXT")]
    key: Option<String>,
    /// Print only records whose value contains this text
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,
    /// Print the number of records instead of the records
    #[arg(long)]
    count: bool,
    /// Properties of Kafka's console consumer, such as print.key=true
    #[arg(long, hide = true, value_name = "KEY=VALUE")]
    property: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Isolation {
    #[default]
    #[value(alias = "read-committed")]
    ReadCommitted,
    #[value(alias = "read-uncommitted")]
    ReadUncommitted,
}

/// Prints and counts the records that match the filters.
struct RecordPrinter<'a> {
    format: RecordFormat,
    key_filter: Option<&'a [u8]>,
    grep_pattern: Option<&'a [u8]>,
    count_only: bool,
    remaining_records: u64,
    count: u64,
    out: BufWriter<io::StdoutLock<'static>>,
}

impl RecordPrinter<'_> {
    /// Prints and counts the record if it matches. Returns `false` once the record limit is reached.
    fn print_if_matching(&mut self, partition: &TopicPartition, record: &Record<'_>) -> io::Result<bool> {
        if self.remaining_records == 0 {
            return Ok(false);
        }
        let has = |part: &[u8]| {
            let value = record.value().unwrap_or_default();
            part.is_empty() || value.windows(part.len()).any(|found| found == part)
        };
        if self.key_filter.is_some_and(|key| record.key() != Some(key))
            || self.grep_pattern.is_some_and(|part| !has(part))
        {
            return Ok(true);
        }
        self.count += 1;
        self.remaining_records -= 1;
        if !self.count_only {
            self.format.print(&mut self.out, partition, record)?;
        }
        Ok(self.remaining_records != 0)
    }
}

fn unknown_property_error(property: &str) -> CommandError {
    let known = "print.key, print.timestamp, print.offset, print.partition, print.headers and key.separator";
    CommandError::Usage(format!(
        "--property {property} would have no effect: the supported properties are {known} for text"
    ))
}

impl Consume {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let stop = StopSignal::on_signals()?;
        let (mut columns, mut separator) = (self.show.clone(), "\t");
        let format = if common.json { Format::Json } else { self.format };
        for property in &self.property {
            let (name, value) = property.split_once('=').ok_or_else(|| unknown_property_error(property))?;
            let column = name.strip_prefix("print.").and_then(|name| Column::from_str(name, true).ok());
            match (column.or((name == "print.timestamp").then_some(Column::Time)), name, value) {
                (None, "key.separator", _) if matches!(format, Format::Text | Format::Hex) => separator = value,
                (None, "print.value", "true") | (Some(_), _, "false") => {}
                (Some(column), _, "true") => columns.extend((!columns.contains(&column)).then_some(column)),
                _ => return Err(unknown_property_error(property)),
            }
        }
        let mut printer = RecordPrinter {
            format: RecordFormat {
                format,
                columns,
                separator: separator.to_owned(),
                escape_control_chars: io::stdout().is_terminal(),
            },
            key_filter: self.key.as_deref().map(str::as_bytes),
            grep_pattern: self.grep.as_deref().map(str::as_bytes),
            count_only: self.count,
            remaining_records: self.count_max.unwrap_or(u64::MAX),
            count: 0,
            out: BufWriter::with_capacity(1 << 20, io::stdout().lock()),
        };
        if !self.count {
            printer.format.print_header(&mut printer.out)?;
        }
        self.read(common, &mut printer, &stop)?;
        if self.count {
            writeln!(printer.out, "{}", printer.count)?;
        }
        printer.out.flush()?;
        Ok(())
    }

    fn topic_names(&self) -> impl Iterator<Item = &String> {
        let mut seen = HashSet::new();
        self.topics.iter().chain(&self.topic_flag).filter(move |name| seen.insert(*name))
    }

    fn read(&self, common: &GlobalOptions, printer: &mut RecordPrinter<'_>, stop: &StopSignal) -> Result<()> {
        if self.group.is_some() && (self.from.is_some() || self.partition.is_some()) {
            let reason = "--from and --partition cannot be used with --group, which resumes at its committed offsets";
            return Err(CommandError::Usage(reason.to_owned()));
        }
        let prints_all = !self.count && self.grep.is_none() && self.key.is_none();
        if self.group.is_some() && !prints_all {
            notice("the group's offsets stay as they are, because not every record is printed");
        }
        match self.group.as_deref().filter(|_| prints_all) {
            Some(group) => common.change(|writer| self.read_and_commit(common, Some((writer, group)), printer, stop)),
            None => self.read_and_commit(common, None, printer, stop),
        }
    }

    fn read_and_commit(
        &self,
        common: &GlobalOptions,
        group: Option<(&Connection, &str)>,
        printer: &mut RecordPrinter<'_>,
        stop: &StopSignal,
    ) -> Result<()> {
        let reader = common.open_read_only()?;
        if let Some(group) = self.group.as_ref().filter(|group| is_share_group(&reader, group)) {
            let what = QueuePart::of_stored_group(&reader, group)
                .map_or_else(|| format!("{group} is a share group"), QueuePart::how_to_list);
            return failed(format!("--group needs a consumer group, but {what}"));
        }
        for part in self.topic_names().filter_map(|name| QueuePart::of_stored_topic(&reader, name)) {
            notice(format!("{}; these are the records of one topic, including finished ones", part.how_to_list()));
        }
        let committed =
            self.group.as_ref().map(|group| stored_offsets(&reader, group)).transpose()?.unwrap_or_default();
        let cursors = self.open_cursors(&reader, &committed)?;
        if let Some((writer, group)) = group.filter(|_| self.follow) {
            // Without a commit in a quiet partition, the next run would begin at its end again.
            let is_new = |cursor: &&Cursor| committed.get(cursor.name()).is_none_or(|it| it.committed.is_none());
            let starts = Vec::from_iter(cursors.iter().filter(is_new).map(|it| (it.name().clone(), it.offset.into())));
            if !starts.is_empty() {
                writer.alter_group_offsets(group, &starts)?;
            }
        }
        let mut reading = Reading { cursors, group, printer, stop };
        let waits = self.follow || self.timeout_ms.is_some();
        let mut last_arrival = Instant::now();
        while 0 < reading.printer.remaining_records && !stop.is_requested() {
            let has_advanced = reading.read_to_ends(!waits)?;
            if self.add_new_partitions(&reader, &mut reading.cursors)? || has_advanced && waits {
                last_arrival = Instant::now();
            } else if waits && self.timeout_ms.is_none_or(|timeout| last_arrival.elapsed() < timeout) {
                wait_for_records(&reading.cursors, FOLLOW_POLL_INTERVAL)?;
            } else {
                break;
            }
        }
        if stop.is_requested() && !waits && self.group.is_none() {
            return failed("interrupted");
        }
        Ok(())
    }

    fn open_cursor(&self, broker: &ReadOnlyBroker, partition: &TopicPartition) -> Result<Cursor> {
        let isolation = match self.isolation_level {
            Isolation::ReadCommitted => IsolationLevel::ReadCommitted,
            Isolation::ReadUncommitted => IsolationLevel::ReadUncommitted,
        };
        let mut cursor = Cursor::new(broker.partition(partition)?, isolation)?;
        if let Some(to) = self.to {
            cursor.limit = cursor.resolve(to)?;
        }
        Ok(cursor)
    }

    fn open_cursors(
        &self,
        broker: &ReadOnlyBroker,
        committed: &HashMap<TopicPartition, GroupOffset>,
    ) -> Result<Vec<Cursor>> {
        let default = if self.follow && !self.from_beginning { Position::End } else { Position::Beginning };
        let (mut cursors, mut ends) = (Vec::new(), Vec::new());
        for name in self.topic_names() {
            let topic = broker.topic(name)?;
            let is_awaited =
                self.group.as_ref().is_some_and(|group| topic.config().get_retention_groups().contains(group));
            for partition in select_partitions(&topic, self.partition)? {
                let mut cursor = self.open_cursor(broker, &partition)?;
                let (start, end) = (cursor.offset, cursor.partition().high_watermark()?);
                let stored =
                    committed.get(&partition).and_then(|it| Some((it.committed.as_ref()?.offset(), it.deleted_unread)));
                cursor.offset = match stored.filter(|(offset, _)| *offset <= end) {
                    Some((offset, _)) => offset.max(start),
                    None if is_awaited => start,
                    None => cursor.resolve(self.from.unwrap_or(default))?,
                };
                if let Some((first, _)) = stored.filter(|(offset, missed)| *offset < start && 0 < *missed) {
                    let last = start - 1;
                    notice(format!(
                        "skipped offsets {first} to {last} of {partition}, which were deleted before they were read"
                    ));
                }
                // If corruption hides the true end of the log, the start could be wrong, or lie beyond the last readable record.
                if start < cursor.offset && (self.follow || end < cursor.offset) {
                    cursor.partition().check_end()?;
                }
                cursors.push(cursor);
                ends.push(end);
            }
        }
        let highest_end = ends.iter().copied().max().unwrap_or(0);
        self.from.iter().chain(&self.to).try_for_each(|position| position.check_unambiguous(highest_end))?;
        // An offset that is valid in one partition may be past the end of others. Those start at their end.
        if cursors.iter().zip(&ends).any(|(cursor, end)| cursor.offset <= *end) {
            cursors.iter_mut().zip(ends).for_each(|(cursor, end)| cursor.offset = cursor.offset.min(end));
        }
        Ok(cursors)
    }

    /// Adds the partitions that were created since the start, from their beginning. Returns whether there were any.
    fn add_new_partitions(&self, broker: &ReadOnlyBroker, cursors: &mut Vec<Cursor>) -> Result<bool> {
        let count_before = cursors.len();
        for name in self.topic_names().filter(|_| self.partition.is_none()) {
            let known = cursors.iter().filter(|cursor| cursor.name().topic() == name).count();
            for partition in select_partitions(&broker.topic(name)?, None)?.iter().skip(known) {
                cursors.push(self.open_cursor(broker, partition)?);
            }
        }
        Ok(count_before < cursors.len())
    }
}

/// The state of a running `consume`.
struct Reading<'a, 'b> {
    cursors: Vec<Cursor>,
    /// The broker and the group that commits, if any.
    group: Option<(&'a Connection, &'a str)>,
    printer: &'a mut RecordPrinter<'b>,
    stop: &'a StopSignal,
}

impl Reading<'_, '_> {
    /// Reads each partition to its end in turn. Returns whether any has advanced. With `checks_ends`, an end that corruption
    /// hides is an error.
    fn read_to_ends(&mut self, checks_ends: bool) -> Result<bool> {
        let mut has_advanced = false;
        for cursor in &mut self.cursors {
            let name = cursor.name().clone();
            while 0 < self.printer.remaining_records && !self.stop.is_requested() {
                if !cursor.read(|record| Ok(self.printer.print_if_matching(&name, record)?))? {
                    self.printer.out.flush()?;
                    if checks_ends && cursor.offset < cursor.limit {
                        cursor.partition().check_end()?;
                    }
                    break;
                }
                has_advanced = true;
                if let Some((broker, group)) = self.group {
                    self.printer.out.flush()?; // so that only printed records are committed
                    broker.alter_group_offsets(group, &[(name.clone(), cursor.offset.into())])?;
                }
            }
        }
        Ok(has_advanced)
    }
}
