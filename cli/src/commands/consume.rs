//! The `thalweg consume` subcommand, which prints the records of topics.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use thalweg::fetch::{OffsetSpec, Partition, Record};
use thalweg::{
    AutoOffsetReset, ConsumerConfig, FetchOptions, IsolationLevel, Offset, OffsetAndMetadata, ReadOnlyBroker,
    TopicPartition,
};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::record_format::{Column, Format, RecordFormat};
use crate::stop::StopSignal;
use crate::units;

/// How long `--follow` sleeps when no partition has new records.
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum bytes per fetch.
const MAX_FETCH_BYTES: usize = 8 << 20;

/// How long a group member waits for records before it concludes that it has reached the end.
const END_OF_LOG_TIMEOUT: Duration = Duration::from_secs(1);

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
    #[arg(long, alias = "offset", value_name = "WHERE", value_parser = StartPosition::parse, allow_hyphen_values = true)]
    from: Option<StartPosition>,
    #[arg(long, hide = true)]
    from_beginning: bool,
    /// Keep running and print new records as they arrive
    #[arg(short, long)]
    follow: bool,
    /// Stop after this many records
    #[arg(short = 'n', long = "max-messages", value_name = "COUNT")]
    count_max: Option<u64>,
    /// Read as a member of this consumer group, starting at its committed offsets, and commit what was printed. No
    /// other process may have the directory open
    #[arg(short, long)]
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

/// The position at which reading starts in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartPosition {
    Beginning,
    End,
    /// An offset. A negative value counts back from the end.
    At(Offset),
    Time(i64),
}

impl StartPosition {
    /// Parses `--from`. A number of up to 12 characters is an offset; a longer one is a timestamp in milliseconds.
    fn parse(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "beginning" | "earliest" => Ok(StartPosition::Beginning),
            "end" | "latest" => Ok(StartPosition::End),
            text if text.len() <= 12 && text.parse::<Offset>().is_ok() => {
                Ok(StartPosition::At(text.parse().unwrap_or(0)))
            }
            text => match units::parse_timestamp(text) {
                Ok(millis) => Ok(StartPosition::Time(millis)),
                Err(_) => {
                    Err("invalid start position: expected an offset, `beginning`, `end` or a time, such as 1200, \
                     yesterday or \"15m ago\""
                        .to_owned())
                }
            },
        }
    }

    fn resolve_offset(self, partition: &Partition) -> Result<Offset> {
        let (start, end) = (partition.log_start()?, partition.high_watermark()?);
        Ok(match self {
            StartPosition::Beginning => start,
            StartPosition::End => end,
            StartPosition::At(offset) if offset < 0 => (end + offset).max(start),
            StartPosition::At(offset) => offset,
            StartPosition::Time(time) => {
                partition.list_offset(OffsetSpec::Timestamp(time))?.map_or(end, |found| found.offset)
            }
        })
    }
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
    CommandError::Usage(format!("unknown --property {property}: the supported properties are {known}"))
}

impl Consume {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let stop = StopSignal::on_signals()?;
        let (mut columns, mut separator) = (self.show.clone(), "\t");
        for property in &self.property {
            match property.split_once('=') {
                Some(("key.separator", text)) => separator = text,
                Some((name, "false")) if name.starts_with("print.") => {}
                Some((name, "true")) => {
                    let column = name.strip_prefix("print.").and_then(|name| Column::from_str(name, true).ok());
                    let column = column.or((name == "print.timestamp").then_some(Column::Time));
                    columns.extend(column.filter(|column| !columns.contains(column)));
                    if column.is_none() && name != "print.value" {
                        return Err(unknown_property_error(property));
                    }
                }
                _ => return Err(unknown_property_error(property)),
            }
        }
        let format = if common.json { Format::Json } else { self.format };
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
        match &self.group {
            Some(group) => self.read_as_group_member(common, group, &mut printer, &stop)?,
            None => self.read_without_group(&common.open_read_only()?, &mut printer, &stop)?,
        }
        if self.count {
            writeln!(printer.out, "{}", printer.count)?;
        }
        printer.out.flush()?;
        Ok(())
    }

    fn topic_names(&self) -> impl Iterator<Item = &String> {
        self.topics.iter().chain(&self.topic_flag)
    }

    fn start_position(&self) -> StartPosition {
        let default = if self.follow && !self.from_beginning { StartPosition::End } else { StartPosition::Beginning };
        self.from.unwrap_or(default)
    }

    /// Reads each partition to its end in turn. With `--follow`, it then keeps polling for new records.
    fn read_without_group(
        &self,
        broker: &ReadOnlyBroker,
        printer: &mut RecordPrinter<'_>,
        stop: &StopSignal,
    ) -> Result<()> {
        let mut positions: Vec<(Arc<Partition>, Offset)> = Vec::new();
        for name in self.topic_names() {
            let count = broker.topic(name)?.partitions();
            for number in 0..count {
                if self.partition.is_none_or(|selected| selected == number) {
                    let partition = broker.partition(&TopicPartition::new(name.as_str(), number))?;
                    let offset = self.start_position().resolve_offset(&partition)?;
                    // Fail if the partition's log is corrupt so that its true end offset is unknown. The offset to
                    // start reading at could then be wrong, or lie beyond the last readable record.
                    if partition.log_start()? < offset && (self.follow || partition.high_watermark()? < offset) {
                        partition.check_end()?;
                    }
                    positions.push((partition, offset));
                }
            }
            if self.partition.is_some_and(|selected| !(0..count).contains(&selected)) {
                return Err(CommandError::Failed(format!(
                    "no such partition: topic {name} has partitions 0 to {}",
                    count - 1
                )));
            }
        }
        // A start offset that is valid in one partition may be past the end of other partitions. In those partitions,
        // start at the end instead.
        let ends =
            positions.iter().map(|(partition, _)| partition.high_watermark()).collect::<thalweg::Result<Vec<_>>>()?;
        if positions.iter().zip(&ends).any(|((_, offset), end)| offset <= end) {
            for ((_, offset), end) in positions.iter_mut().zip(ends) {
                *offset = (*offset).min(end);
            }
        }
        let options = FetchOptions::new().max_bytes(MAX_FETCH_BYTES).max_partition_bytes(MAX_FETCH_BYTES);
        let options = options.isolation_level(IsolationLevel::ReadCommitted);
        loop {
            let mut found_some = false;
            for (partition, offset) in &mut positions {
                loop {
                    if stop.is_requested() {
                        return if self.follow { Ok(()) } else { failed("interrupted") };
                    }
                    let fetched = partition.fetch(*offset, &options)?;
                    let mut batches = fetched.batches(true);
                    while let Some(records) = batches.next_batch()? {
                        for record in records {
                            if !printer.print_if_matching(fetched.partition(), &record)? {
                                return Ok(());
                            }
                        }
                    }
                    if fetched.next_offset() == *offset {
                        if !self.follow {
                            printer.out.flush()?;
                            partition.check_end()?;
                        }
                        break;
                    }
                    (*offset, found_some) = (fetched.next_offset(), true);
                }
            }
            if !self.follow {
                return Ok(());
            }
            if !found_some {
                printer.out.flush()?;
                std::thread::sleep(FOLLOW_POLL_INTERVAL);
            }
        }
    }

    /// Reads as a member of a group, and commits what is printed.
    fn read_as_group_member(
        &self,
        common: &GlobalOptions,
        group: &str,
        printer: &mut RecordPrinter<'_>,
        stop: &StopSignal,
    ) -> Result<()> {
        let reset =
            if self.follow && !self.from_beginning { AutoOffsetReset::Latest } else { AutoOffsetReset::Earliest };
        let config = ConsumerConfig::new().group_id(group).auto_offset_reset(reset).enable_auto_commit(false);
        if self.from.is_some() || self.partition.is_some() {
            return Err(CommandError::Usage(
                "--from and --partition cannot be used with --group, which resumes at its committed offsets".to_owned(),
            ));
        }
        let broker = common.open_existing()?;
        let mut consumer = broker.consumer(config)?;
        let names: Vec<_> = self.topic_names().map(String::as_str).collect();
        for name in &names {
            broker.topic(name)?;
        }
        consumer.subscribe(&names)?;
        let mut wants_more = 0 < printer.remaining_records;
        while wants_more && !stop.is_requested() {
            let records = consumer.poll(END_OF_LOG_TIMEOUT)?;
            if records.is_empty() && !self.follow {
                break;
            }
            let mut ends = Vec::new();
            for (partition, records) in records.partitions() {
                let mut end = None;
                for record in records.iter() {
                    if !wants_more {
                        break;
                    }
                    end = Some(record.offset() + 1);
                    wants_more = printer.print_if_matching(partition, &record)?;
                }
                ends.extend(end.map(|end| (partition.clone(), OffsetAndMetadata::from(end))));
            }
            printer.out.flush()?;
            consumer.commit_sync_offsets(&ends)?;
        }
        consumer.close()?;
        broker.close()?;
        Ok(())
    }
}
