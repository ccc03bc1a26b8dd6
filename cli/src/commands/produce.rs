//! The `thalweg produce` subcommand, which sends lines of text as records.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde_json::json;
use thalweg::admin::TopicDescription;
use thalweg::producer::Ack;
use thalweg::{Compression, Producer, ProducerRecord, Timestamp, TopicConfig};

use crate::cli::GlobalOptions;
use crate::directory::find_or_create_topic;
use crate::failure::{CommandError, Result};
use crate::hint::hint;
use crate::output::notice;
use crate::queue_part::{QueuePart, Role, holds_jobs, topic_setting};
use crate::sending::{Destination, HeaderSyntax, LineFormat, LineSender, check_input_files, producer_config};
use crate::stop::StopSignal;
use crate::units::{self, pluralize};

const EXAMPLES: &str = "\
Examples:
  journalctl -o cat | thalweg produce journal
  thalweg produce orders -k : orders.txt               key:value in each line
  thalweg produce copy --format json orders.jsonl      what `consume --json` has printed
  thalweg produce audit --compression zstd --rate 1000 old/*.log";

/// Send lines from files or standard input as records
///
/// Each line becomes one record, without its line ending. The input can be UTF-8 or UTF-16, and blank lines at its end are
/// ignored. The command stops at the first line that cannot be sent.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Produce {
    /// The topic, which is created if it does not exist
    #[arg(value_name = "TOPIC", required_unless_present = "topic_flag")]
    topic: Option<String>,
    #[arg(long = "topic", hide = true)]
    topic_flag: Option<String>,
    /// Files with one record per line; - or no file means standard input
    files: Vec<PathBuf>,
    /// The format of the lines
    #[arg(long, value_enum, default_value_t)]
    format: InputFormat,
    /// Split the input at each LF, and change nothing else
    #[arg(long)]
    raw: bool,
    /// The separator between key and value in each line. Without it, records have no key
    #[arg(short, long, value_name = "TEXT")]
    key_separator: Option<String>,
    /// A header to add to every record; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// The timestamp of all records, such as "2026-12-21 14:00" or yesterday
    #[arg(long, value_parser = units::parse_timestamp, value_name = "TIME")]
    timestamp: Option<Timestamp>,
    /// The compression codec: gzip, snappy, lz4, zstd or none
    #[arg(long, alias = "compression-codec", value_name = "CODEC")]
    compression: Option<String>,
    /// The maximum number of records per second
    #[arg(long, value_name = "RECORDS")]
    rate: Option<u32>,
    /// The number of partitions, if the topic is created
    #[arg(long, default_value_t = 1)]
    partitions: i32,
    /// Properties of Kafka's console producer: parse.key=true, key.separator=:
    #[arg(long, hide = true, value_name = "KEY=VALUE")]
    property: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum InputFormat {
    /// Each line is a value
    #[default]
    Text,
    /// Each line is an object, as `consume --json` prints it
    Json,
}

impl Produce {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let format = self.line_format().map_err(CommandError::Usage)?;
        let mut config = producer_config();
        if let Some(name) = &self.compression {
            let codec = Compression::from_name(&name.to_ascii_lowercase());
            let codec = codec.ok_or_else(|| {
                CommandError::Usage(format!(
                    "unknown compression codec {name}: expected gzip, snappy, lz4, zstd or none"
                ))
            })?;
            config = config.compression_type(codec);
        }
        check_input_files(&self.files)?;
        let (name, stop) = (format.topic, StopSignal::on_signals()?);
        let count = common.create_and_change(|broker| {
            let create = || broker.create_topic(name, self.partitions, TopicConfig::new()).map(drop);
            let topic = find_or_create_topic(broker, name, "topic", create)?;
            if let Some(part) =
                common.open_read_only().ok().and_then(|reader| QueuePart::of_stored_topic(&reader, name))
            {
                let effect = if part.role == Role::Main { ", so each record becomes a job" } else { "" };
                let push = hint(format_args!("queue push {}", part.queue));
                notice(format!("warning: {part}{effect}: {push} adds jobs and prints their ids"));
            }
            let destination =
                ExpiryWarner { producer: broker.producer(config)?, topic: name, cutoff: retention_cutoff(&topic) };
            LineSender::new(destination, &topic, &format, self.rate, &stop).send_all(&[], &self.files)
        })?;
        notice(format!("sent {} to {name}", pluralize(count, "record")));
        let mut out = common.output();
        out.json(&json!({"topic": name, "sent": count}))?;
        Ok(out.flush()?)
    }

    fn line_format(&self) -> Result<LineFormat<'_>, String> {
        let is_json = self.format == InputFormat::Json;
        if is_json && (self.key_separator.is_some() || !self.property.is_empty()) {
            return Err(
                "--format json reads the key and the headers from each object: remove -k and --property".to_owned()
            );
        }
        let mut properties = Properties::parse(&self.property)?;
        let (parses_key, parses_headers) = (properties.flag("parse.key")?, properties.flag("parse.headers")?);
        let key_separator = match &self.key_separator {
            Some(separator) => Some(unescape_separator(separator)?),
            None => parses_key.then(|| properties.separator("key.separator", "\t")).transpose()?,
        };
        let header_syntax = parses_headers.then(|| -> Result<_, String> {
            Ok(HeaderSyntax {
                terminator: properties.separator("headers.delimiter", "\t")?,
                separator: properties.separator("headers.separator", ",")?,
                value_separator: properties.separator("headers.key.separator", ":")?,
            })
        });
        let (header_syntax, null_marker) = (header_syntax.transpose()?, properties.0.remove("null.marker"));
        if let Some(name) = properties.0.keys().next() {
            return Err(format!(
                "--property {name} would have no effect: the supported properties are null.marker, parse.key=true with \
                 key.separator, and parse.headers=true with headers.delimiter, headers.separator and headers.key.separator"
            ));
        }
        let headers = self
            .header
            .iter()
            .map(|header| header.split_once('=').ok_or(format!("invalid --header {header}: expected NAME=VALUE")));
        Ok(LineFormat {
            topic: self.topic.as_deref().or(self.topic_flag.as_deref()).unwrap_or_default(),
            is_json,
            is_raw: self.raw,
            key_separator,
            header_syntax,
            null_marker,
            headers: headers.collect::<Result<_, _>>()?,
            timestamp: self.timestamp,
        })
    }
}

/// Returns the time before which the topic's records have expired, unless their own timestamps do not decide that.
fn retention_cutoff(topic: &TopicDescription) -> Option<Timestamp> {
    let deletes = topic_setting(topic, "cleanup.policy")?.contains("delete") && !holds_jobs(topic);
    let keeps_timestamps = topic_setting(topic, "message.timestamp.type")? != "LogAppendTime";
    let retention: i64 = topic_setting(topic, "retention.ms")?.parse().ok()?;
    (deletes && keeps_timestamps && 0 <= retention).then(|| jiff::Timestamp::now().as_millisecond() - retention)
}

/// A producer that warns at the first record that is already older than the topic's retention.
struct ExpiryWarner<'a> {
    producer: Producer,
    topic: &'a str,
    /// `None` after the warning.
    cutoff: Option<Timestamp>,
}

impl Destination for ExpiryWarner<'_> {
    type Ack = Ack;

    fn send(&mut self, record: ProducerRecord<'_>) -> Result<Ack, String> {
        if let Some(time) = record.get_timestamp()
            && let Some(cutoff) = self.cutoff.take_if(|cutoff| (0..*cutoff).contains(&time))
        {
            notice(format!(
                "warning: records from before {} are older than the retention of {}, and will expire as soon as the \
                 application checks it; to keep them, run {} now",
                units::time_text(cutoff),
                self.topic,
                hint(format_args!("topics alter {} -c retention.ms=-1", self.topic))
            ));
        }
        Destination::send(&mut self.producer, record)
    }

    fn try_wait(ack: &Ack) -> Option<thalweg::Result<()>> {
        Producer::try_wait(ack)
    }

    fn wait(ack: Ack) -> thalweg::Result<()> {
        Producer::wait(ack)
    }

    fn close(self) -> thalweg::Result<()> {
        Destination::close(self.producer)
    }
}

/// The properties of Kafka's console producer that were not used yet.
struct Properties<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Properties<'a> {
    fn parse(arguments: &'a [String]) -> Result<Self, String> {
        let pairs = arguments
            .iter()
            .map(|pair| pair.split_once('=').ok_or(format!("invalid --property {pair}: expected KEY=VALUE")));
        let mut properties = pairs.collect::<Result<BTreeMap<_, _>, _>>()?;
        properties.retain(|name, value| (*name, *value) != ("ignore.error", "false")); // the command always stops at an error
        Ok(Properties(properties))
    }

    fn flag(&mut self, name: &str) -> Result<bool, String> {
        let value = self.0.remove(name).unwrap_or("false").trim().to_ascii_lowercase();
        value.parse().map_err(|_| format!("--property {name} must be true or false"))
    }

    fn separator(&mut self, name: &str, default: &str) -> Result<String, String> {
        unescape_separator(self.0.remove(name).unwrap_or(default))
    }
}

fn unescape_separator(separator: &str) -> Result<String, String> {
    if separator.is_empty() {
        Err("a separator must not be empty".to_owned())
    } else {
        Ok(separator.replace("\\t", "\t"))
    }
}
