//! The `thalweg produce` subcommand, which sends lines of text as records.

use std::path::PathBuf;

use clap::Args;
use thalweg::{Broker, Compression, ErrorKind, ProducerConfig, Timestamp, TopicConfig};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result};
use crate::sending::{LineSender, RecordTemplate, producer_config};
use crate::stop::StopSignal;
use crate::units::{self, pluralize};

const EXAMPLES: &str = "\
Examples:
  journalctl -o cat | thalweg produce journal
  thalweg produce orders -k : orders.txt               key:value in each line
  thalweg produce audit --compression zstd --rate 1000 old/*.log";

/// Send lines from files or standard input as records
///
/// Each line becomes one record, without its line ending (LF or CRLF).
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

impl Produce {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let template = self.record_template()?;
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
        let stop = StopSignal::on_signals()?;
        let broker = common.open_or_create()?;
        let sent = self.send_all(&broker, config, &template, &stop);
        broker.close()?;
        let count = sent?;
        eprintln!("sent {} to {}", pluralize(count, "record"), template.topic);
        Ok(())
    }

    fn record_template(&self) -> Result<RecordTemplate<'_>> {
        let property = |key: &str| {
            let found = self.property.iter().filter_map(|pair| pair.split_once('=')).find(|(name, _)| *name == key);
            found.map(|(_, value)| value)
        };
        let has_key = self.key_separator.is_some() || property("parse.key") == Some("true");
        let separator = self.key_separator.as_deref().or(property("key.separator")).unwrap_or("\t");
        if has_key && separator.is_empty() {
            return Err(CommandError::Usage("the key separator must not be empty".to_owned()));
        }
        let headers = self.header.iter().map(|header| {
            header
                .split_once('=')
                .ok_or_else(|| CommandError::Usage(format!("invalid --header {header}: expected NAME=VALUE")))
        });
        Ok(RecordTemplate {
            topic: self.topic.as_deref().or(self.topic_flag.as_deref()).unwrap_or_default(),
            separator: has_key.then(|| separator.replace("\\t", "\t").into_bytes()),
            headers: headers.collect::<Result<_>>()?,
            timestamp: self.timestamp,
        })
    }

    fn send_all(
        &self,
        broker: &Broker,
        config: ProducerConfig,
        template: &RecordTemplate<'_>,
        stop: &StopSignal,
    ) -> Result<u64> {
        match broker.create_topic(template.topic, self.partitions, TopicConfig::new()) {
            Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {}
            created => drop(created?),
        }
        let producer = broker.producer(config)?;
        let mut sender = LineSender::new(producer, template, self.rate, stop);
        let sent = sender.send_files(&self.files);
        sender.finish(sent)
    }
}
