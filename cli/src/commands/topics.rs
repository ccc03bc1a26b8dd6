//! The `thalweg topics` subcommand, which lists and administers topics.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::admin::TopicDescription;
use thalweg::fetch::Partition;
use thalweg::{ErrorKind, ReadOnlyBroker, TopicConfig, TopicPartition};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result};
use crate::table::Table;
use crate::units::{bytes_text, pluralize};
use crate::{properties, units};

const EXAMPLES: &str = "\
Examples:
  thalweg topics                                       list all topics with their sizes
  thalweg topics describe orders                       show its partitions and settings
  thalweg topics create orders --partitions 4 -c retention.ms=30d
  thalweg topics alter orders -c segment.bytes=64MiB";

/// List, describe, create, alter and delete topics
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(crate) struct Topics {
    #[command(subcommand)]
    command: Option<TopicsCommand>,
}

#[derive(Debug, Subcommand)]
enum TopicsCommand {
    /// List all topics with their sizes (the default)
    #[command(long_flag = "list")]
    List,
    /// Print a topic's partitions and its non-default settings
    #[command(long_flag = "describe")]
    Describe(TopicNameArg),
    /// Create a topic
    #[command(long_flag = "create")]
    Create {
        #[command(flatten)]
        name: TopicNameArg,
        /// The number of partitions
        #[arg(long, default_value_t = 1)]
        partitions: i32,
        /// Succeed without changes if the topic already exists
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        settings: TopicSettingsArgs,
    },
    /// Change the settings of a topic, or add partitions
    #[command(long_flag = "alter")]
    Alter {
        #[command(flatten)]
        name: TopicNameArg,
        /// The new number of partitions
        #[arg(long)]
        partitions: Option<i32>,
        #[command(flatten)]
        settings: TopicSettingsArgs,
    },
    /// Delete a topic with all its records
    #[command(long_flag = "delete")]
    Delete(TopicNameArg),
}

/// A topic name, given as a positional argument or with `--topic` as in Kafka's tools.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct TopicNameArg {
    /// The name of the topic
    #[arg(value_name = "TOPIC")]
    argument: Option<String>,
    #[arg(long = "topic", hide = true, value_name = "TOPIC")]
    flag: Option<String>,
}

impl TopicNameArg {
    fn get(&self) -> &str {
        self.argument.as_deref().or(self.flag.as_deref()).unwrap_or_default()
    }
}

#[derive(Args, Debug)]
struct TopicSettingsArgs {
    /// A setting, such as retention.ms=7d or segment.bytes=64MiB; can be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    config: Vec<String>,
    /// A properties file with settings
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
}

impl TopicSettingsArgs {
    /// Returns the settings from the file, followed by those from the arguments.
    fn read(&self) -> Result<Vec<(String, String)>> {
        let mut all = self.config_file.as_deref().map_or(Ok(Vec::new()), properties::read)?;
        for setting in &self.config {
            let Some((key, value)) = setting.split_once('=') else {
                return Err(CommandError::Usage(format!("invalid --config {setting}: expected KEY=VALUE")));
            };
            all.push((key.trim().to_ascii_lowercase(), value.trim().to_owned()));
        }
        for (key, value) in &mut all {
            convert_value_to_base_unit(key, value);
        }
        Ok(all)
    }
}

/// Converts a value such as `7d` or `64MiB` to the unit of its key. An unparsable value is left for the library to
/// reject.
fn convert_value_to_base_unit(key: &str, value: &mut String) {
    let converted = if key.ends_with(".ms") {
        units::parse_duration_millis(value).ok().map(|millis| millis.to_string())
    } else if key.ends_with("bytes") {
        units::parse_byte_size(value).ok().map(|bytes| bytes.to_string())
    } else {
        None
    };
    *value = converted.unwrap_or_else(|| std::mem::take(value));
}

fn config_from_properties(properties: &[(String, String)]) -> Result<TopicConfig> {
    Ok(TopicConfig::from_properties(properties.iter().map(|(key, value)| (key.as_str(), value.as_str())))?)
}

impl Topics {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = io::stdout().lock();
        match self.command.as_ref().unwrap_or(&TopicsCommand::List) {
            TopicsCommand::List => list_topics(common, &mut out),
            TopicsCommand::Describe(name) => describe_topic(common, name.get(), &mut out),
            TopicsCommand::Create { name, partitions, if_not_exists, settings } => {
                let config = config_from_properties(&settings.read()?)?;
                let broker = common.open_or_create()?;
                let created = broker.create_topic(name.get(), *partitions, config);
                broker.close()?;
                let already_exists =
                    |error: &thalweg::Error| matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. });
                if *if_not_exists && created.as_ref().is_err_and(already_exists) {
                    writeln!(out, "{} is there already", name.get())?;
                    return Ok(());
                }
                writeln!(
                    out,
                    "created {} with {}",
                    name.get(),
                    pluralize(created?.partitions().unsigned_abs().into(), "partition")
                )?;
                Ok(())
            }
            TopicsCommand::Alter { name, partitions, settings } => {
                let changed = settings.read()?;
                if changed.is_empty() && partitions.is_none() {
                    return Err(CommandError::Usage(
                        "nothing to change: pass --config, --config-file or --partitions".to_owned(),
                    ));
                }
                let broker = common.open_existing()?;
                let alter = || -> Result<()> {
                    let mut all: Vec<(String, String)> = Vec::new();
                    let known = broker.topic(name.get())?.config().to_properties();
                    all.extend(known.into_iter().map(|(key, value)| (key.to_owned(), value)));
                    all.extend(changed);
                    let config = config_from_properties(&all)?;
                    if let Some(partitions) = partitions {
                        broker.create_partitions(name.get(), *partitions)?;
                    }
                    broker.alter_topic(name.get(), config)?;
                    Ok(())
                };
                let altered = alter();
                broker.close()?;
                altered?;
                writeln!(out, "changed {}", name.get())?;
                Ok(())
            }
            TopicsCommand::Delete(name) => {
                let broker = common.open_existing()?;
                let deleted = broker.delete_topic(name.get());
                broker.close()?;
                deleted?;
                writeln!(out, "deleted {}", name.get())?;
                Ok(())
            }
        }
    }
}

/// The totals over all partitions of a topic.
struct TopicTotals {
    records: i64,
    bytes: u64,
    /// The error of the first partition whose end is hidden by corrupt data.
    corruption_error: Option<thalweg::Error>,
}

fn open_partitions<'a>(
    broker: &'a ReadOnlyBroker,
    topic: &'a TopicDescription,
) -> impl Iterator<Item = thalweg::Result<std::sync::Arc<Partition>>> + 'a {
    (0..topic.partitions()).map(|number| broker.partition(&TopicPartition::new(topic.name(), number)))
}

fn compute_topic_totals(broker: &ReadOnlyBroker, topic: &TopicDescription) -> Result<TopicTotals> {
    let mut totals = TopicTotals { records: 0, bytes: 0, corruption_error: None };
    for partition in open_partitions(broker, topic) {
        let partition = partition?;
        totals.records += partition.high_watermark()? - partition.log_start()?;
        totals.bytes += partition.size()?;
        totals.corruption_error = totals.corruption_error.or(partition.check_end().err());
    }
    Ok(totals)
}

fn list_topics(common: &GlobalOptions, out: &mut dyn Write) -> Result<()> {
    let broker = common.open_read_only()?;
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "OFFSETS", "SIZE"]);
    let mut failure = None;
    for name in broker.topic_names()? {
        let listed = broker
            .topic(&name)
            .map_err(CommandError::from)
            .and_then(|topic| Ok((compute_topic_totals(&broker, &topic)?, topic)));
        let (sums, topic) = match listed {
            Ok(listed) => listed,
            Err(error) => {
                failure = failure.or(Some(error)); // still list the other topics
                continue;
            }
        };
        failure = failure.or(sums.corruption_error.map(CommandError::from));
        if common.json {
            let (name, is_internal) = (topic.name(), topic.is_internal());
            let line = json!({"topic": name, "partitions": topic.partitions(), "internal": is_internal,
                "offsets": sums.records, "bytes": sums.bytes});
            writeln!(out, "{line}")?;
        }
        let cells = [topic.name().to_owned(), topic.partitions().to_string(), sums.records.to_string()];
        table.add_row(cells.into_iter().chain([bytes_text(sums.bytes)]));
    }
    if !common.json {
        table.print(out)?;
    }
    failure.map_or(Ok(()), Err)
}

fn describe_topic(common: &GlobalOptions, name: &str, out: &mut dyn Write) -> Result<()> {
    let broker = common.open_read_only()?;
    let topic = broker.topic(name)?;
    let defaults = TopicConfig::new().to_properties();
    let settings: Vec<_> = topic.config().to_properties().into_iter().filter(|pair| !defaults.contains(pair)).collect();
    let mut table = Table::new(&["PARTITION", "FIRST", "END", "SIZE"]);
    let (mut described, mut checked) = (Vec::new(), Ok(()));
    for partition in open_partitions(&broker, &topic) {
        let partition = partition?;
        let (number, first) = (partition.name().partition(), partition.log_start()?);
        let (end, bytes) = (partition.high_watermark()?, partition.size()?);
        checked = checked.and(partition.check_end());
        described.push(json!({"partition": number, "first": first, "end": end, "bytes": bytes}));
        table.add_row([number.to_string(), first.to_string(), end.to_string(), bytes_text(bytes)]);
    }
    if common.json {
        let settings: serde_json::Map<_, _> =
            topic.config().to_properties().into_iter().map(|(key, value)| (key.to_owned(), value.into())).collect();
        writeln!(out, "{}", json!({"topic": name, "partitions": described, "settings": settings}))?;
        return Ok(checked?);
    }
    table.print(out)?;
    for (key, value) in settings {
        writeln!(out, "{key}={value}")?;
    }
    Ok(checked?)
}
