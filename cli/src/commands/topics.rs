//! The `thalweg topics` subcommand, which lists and administers topics.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::admin::TopicDescription;
use thalweg::fetch::Partition;
use thalweg::{Connection, ErrorKind, ReadOnlyBroker, TopicConfig, TopicPartition};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::hint::hint;
use crate::output::{Output, confirm, notice};
use crate::position::Position;
use crate::properties;
use crate::queue_part::{QueuePart, Role, holds_jobs, stored_queue_filter};
use crate::readers::Readers;
use crate::table::Table;
use crate::units::{bytes_text, pluralize};

const EXAMPLES: &str = "\
Examples:
  thalweg topics                                       list all topics with their sizes
  thalweg topics describe orders                       show its partitions and settings
  thalweg topics create orders --partitions 4 -c retention.ms=30d
  thalweg topics alter orders -c segment.bytes=64MiB --delete-config retention.ms
  thalweg topics delete-records orders --before \"30d ago\" --execute";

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
        /// The number of copies of each partition, which must be 1
        #[arg(long, value_parser = parse_replication_factor, value_name = "COUNT", allow_hyphen_values = true)]
        replication_factor: Option<u8>,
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
        /// A setting to return to its default; can be repeated
        #[arg(long, visible_alias = "unset", value_delimiter = ',', value_name = "KEY")]
        delete_config: Vec<String>,
        #[command(flatten)]
        settings: TopicSettingsArgs,
    },
    /// Delete a topic with all its records. On a terminal, it asks first
    #[command(long_flag = "delete")]
    Delete {
        #[command(flatten)]
        name: TopicNameArg,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Preview the deletion of the oldest records, or delete them with --execute
    DeleteRecords {
        #[command(flatten)]
        name: TopicNameArg,
        /// The first record to keep: an offset, -10 for the last ten, end, or a time such as "30d ago"
        #[arg(long, value_name = "WHERE", value_parser = Position::parse, allow_hyphen_values = true)]
        before: Position,
        /// Delete only from this partition
        #[arg(short, long, value_name = "NUMBER")]
        partition: Option<i32>,
        /// Apply the change instead of previewing it
        #[arg(long)]
        execute: bool,
    },
}

fn parse_replication_factor(text: &str) -> Result<u8, &'static str> {
    if ["1", "-1"].contains(&text.trim()) { Ok(1) } else { Err("thalweg does not replicate, so it must be 1") }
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
        properties::in_base_units(all)
    }
}

fn config_from_properties(properties: &[(String, String)]) -> Result<TopicConfig> {
    Ok(TopicConfig::from_properties(properties.iter().map(|(key, value)| (key.as_str(), value.as_str())))?)
}

impl Topics {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = common.output();
        match self.command.as_ref().unwrap_or(&TopicsCommand::List) {
            TopicsCommand::List => list_topics(common, &mut out)?,
            TopicsCommand::Describe(name) => describe_topic(common, name.get(), &mut out)?,
            TopicsCommand::Create { name, partitions, if_not_exists, settings, .. } => {
                let (name, config) = (name.get(), config_from_properties(&settings.read()?)?);
                note_if_queue(common, name);
                let create = |broker: &Connection| match broker.create_topic(name, *partitions, config) {
                    Err(error) if *if_not_exists && matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {
                        Ok(None)
                    }
                    created => Ok(Some(created?)),
                };
                match common.create_and_change(create)? {
                    None => {
                        out.report(&json!({"topic": name, "created": false}), format!("{name} is there already"))?;
                    }
                    Some(created) => {
                        let count = created.partitions();
                        let text =
                            format!("created {name} with {}", pluralize(count.unsigned_abs().into(), "partition"));
                        out.report(&json!({"topic": name, "created": true, "partitions": count}), text)?;
                    }
                }
            }
            TopicsCommand::Alter { name, partitions, delete_config, settings } => {
                let (name, changed) = (name.get(), settings.read()?);
                if changed.is_empty() && delete_config.is_empty() && partitions.is_none() {
                    let reason = "nothing to change: pass --config, --config-file, --delete-config or --partitions";
                    return Err(CommandError::Usage(reason.to_owned()));
                }
                note_if_queue(common, name);
                common.change(|broker| alter_topic(broker, name, *partitions, delete_config, changed))?;
                out.report(&json!({"topic": name, "changed": true}), format!("changed {name}"))?;
            }
            TopicsCommand::Delete { name, yes } => {
                let name = name.get();
                confirm_deletion(common, name, *yes)?;
                common.change(|broker| Ok(broker.delete_topic(name)?))?;
                out.report(&json!({"topic": name, "deleted": true}), format!("deleted {name}"))?;
            }
            TopicsCommand::DeleteRecords { name, before, partition, execute } => {
                let name = name.get();
                let mut delete = |writer: Option<&Connection>| {
                    let reader = common.open_read_only()?;
                    let topic = reader.topic(name)?;
                    check_records_may_be_deleted(&reader, &topic)?;
                    let partitions = select_partitions(&topic, *partition)?;
                    let partitions = partitions.iter().map(|partition| reader.partition(partition));
                    let partitions = partitions.collect::<thalweg::Result<Vec<_>>>()?;
                    let readers = Readers::of(&reader, &topic);
                    delete_records(&partitions, *before, &readers, writer, &mut out)
                };
                if *execute {
                    common.change(|writer| delete(Some(writer)))?;
                } else {
                    delete(None)?;
                    out.preview_note()?;
                }
            }
        }
        Ok(out.flush()?)
    }
}

/// Returns the partition `number` of `topic`, or all of them.
pub(crate) fn select_partitions(topic: &TopicDescription, number: Option<i32>) -> Result<Vec<TopicPartition>> {
    let (name, count) = (topic.name(), topic.partitions());
    if number.is_some_and(|number| !(0..count).contains(&number)) {
        return failed(format!("no such partition: topic {name} has partitions 0 to {}", count - 1));
    }
    Ok(number.map_or(0..count, |number| number..number + 1).map(|number| TopicPartition::new(name, number)).collect())
}

fn alter_topic(
    broker: &Connection,
    name: &str,
    partitions: Option<i32>,
    unset: &[String],
    changed: Vec<(String, String)>,
) -> Result<()> {
    let mut config = broker.topic(name)?.config().clone();
    let settings = [config.to_properties(), config.explicit_properties()].concat();
    for key in unset.iter().map(|key| key.trim().to_ascii_lowercase()) {
        let is_known = settings.iter().any(|(known, _)| *known == key);
        if changed.iter().any(|(set, _)| *set == key) {
            return Err(CommandError::Usage(format!("{key} cannot be both set and unset")));
        }
        if !is_known {
            return failed(format!(
                "{key} is not a setting of this topic: {} lists them",
                hint(format_args!("topics describe {name}"))
            ));
        }
        config = config.without_property(&key);
    }
    let config = config.with_properties(changed.iter().map(|(key, value)| (key.as_str(), value.as_str())))?;
    if let Some(partitions) = partitions {
        broker.create_partitions(name, partitions)?;
    }
    Ok(broker.alter_topic(name, config).map(drop)?)
}

/// Says so if the topic belongs to a queue. The command itself reports a directory that cannot be read.
fn note_if_queue(common: &GlobalOptions, name: &str) {
    if let Some(part) = common.open_read_only().ok().and_then(|reader| QueuePart::of_stored_topic(&reader, name)) {
        notice(part.how_to_list());
    }
}

fn confirm_deletion(common: &GlobalOptions, name: &str, is_confirmed: bool) -> Result<()> {
    let broker = common.open_read_only()?;
    // A corrupt topic can still be deleted. The deletion reports a missing one, or finishes an interrupted deletion of it.
    let topic = broker.topic(name);
    let is_missing =
        topic.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }));
    let consequence = match QueuePart::of_stored_topic(&broker, name) {
        _ if is_missing => return Ok(()),
        Some(part) => {
            let effect = match part.role {
                Role::Main => {
                    "deletes all its jobs, also scheduled ones, but leaves its group and its dead letters behind"
                }
                Role::DeadLetters => "deletes the queue's dead letters",
                Role::Priority => {
                    return failed(format!("{part}, and cannot be deleted alone: {}", part.how_to_remove()));
                }
            };
            Some(format!("{part}, and deleting this topic {effect}; {}", part.how_to_remove()))
        }
        None => None,
    };
    let question = || {
        let totals = topic.ok().and_then(|topic| compute_topic_totals(&broker, &topic).ok());
        let size = totals.map_or(String::new(), |totals| format!(" ({})", bytes_text(totals.bytes)));
        format!("Delete {name} with all its records{size}?")
    };
    if confirm(consequence.as_deref(), question, is_confirmed)? { Ok(()) } else { failed("nothing was deleted") }
}

/// Prints the new first offsets. With a `writer`, it also deletes the records before them.
fn delete_records(
    partitions: &[Arc<Partition>],
    before: Position,
    readers: &Readers,
    writer: Option<&Connection>,
    out: &mut Output,
) -> Result<()> {
    let ends = partitions.iter().map(|partition| partition.high_watermark()).collect::<thalweg::Result<Vec<_>>>()?;
    let highest_end = ends.iter().copied().max().unwrap_or(0);
    before.check_unambiguous(highest_end)?;
    if matches!(before, Position::Offset(offset) | Position::Relative(offset) if highest_end < offset) {
        return failed(format!("the offsets end at {highest_end}: pass `--before end` to delete all records"));
    }
    if matches!(before, Position::Time(time) if jiff::Timestamp::now().as_millisecond() < time) {
        return failed("that time is in the future: pass `--before end` to delete all records");
    }
    // Nothing is printed between the deletions, because a closed pipe would end the command.
    let mut rows = Vec::new();
    let deleted = partitions.iter().zip(ends).try_for_each(|(partition, end)| -> Result<()> {
        let old = partition.log_start()?;
        let planned = before.offset_in(partition, || Ok(end))?.min(end).max(old);
        rows.push((
            partition.name(),
            old,
            writer.map_or(Ok(planned), |writer| writer.delete_records_once(partition.name(), planned))?,
        ));
        Ok(())
    });
    if deleted.is_ok() && rows.iter().all(|(_, old, new)| old == new) {
        notice("no record is before that position");
    }
    let mut table = Table::new(&["PARTITION", "OLD FIRST", "NEW FIRST"]).with_numbers(0..3);
    let printed = rows.into_iter().try_for_each(|(name, old, new)| {
        table.add_row([name.partition().to_string(), old.to_string(), new.to_string()]);
        let behind = readers.behind(name, old..new);
        for (group, first) in &behind {
            let (verb, last) = (if writer.is_some() { "has missed" } else { "would miss" }, new - 1);
            notice(format!(
                "warning: group {group:?} {verb} offsets {first} to {last} of {name}, which it has not committed"
            ));
        }
        let groups = Vec::from_iter(behind.iter().map(|(group, _)| group));
        out.json(&json!({"topic": name.topic(), "partition": name.partition(), "old_first": old, "new_first": new,
            "affected_groups": groups}))
    });
    let printed = printed.and_then(|()| if table.is_empty() { Ok(()) } else { out.table(&table) });
    deleted.and(printed.map_err(Into::into))
}

/// Refuses topics whose old records may still be needed, because they hold jobs or the broker's own state.
fn check_records_may_be_deleted(reader: &ReadOnlyBroker, topic: &TopicDescription) -> Result<()> {
    let name = topic.name();
    if let Some(part) = QueuePart::of_stored_topic(reader, name).filter(|_| holds_jobs(topic)) {
        return failed(format!(
            "{part} and holds jobs, which are deleted once they are finished: {}",
            part.how_to_remove()
        ));
    }
    if topic.is_internal() {
        return failed(format!("{name} is an internal topic, whose records only the broker may delete"));
    }
    if holds_jobs(topic) {
        return failed(format!(
            "{name} holds jobs, which are deleted once they are finished: {} lists the queues",
            hint("queue")
        ));
    }
    Ok(())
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
) -> impl Iterator<Item = thalweg::Result<Arc<Partition>>> + 'a {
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

fn list_topics(common: &GlobalOptions, out: &mut Output) -> Result<()> {
    let broker = common.open_read_only()?;
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "OFFSETS", "SIZE", "QUEUE"]).with_numbers(1..4);
    let (is_queue, mut has_queues, mut failure) = (stored_queue_filter(&broker), false, None);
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
        let queue = QueuePart::of_topic(&name, &is_queue).map(|part| part.queue);
        has_queues |= queue.is_some();
        if common.json {
            let (name, is_internal) = (topic.name(), topic.is_internal());
            let line = json!({"topic": name, "partitions": topic.partitions(), "internal": is_internal,
                "offsets": sums.records, "bytes": sums.bytes, "queue": queue});
            out.json(&line)?;
        }
        let cells = [topic.name().to_owned(), topic.partitions().to_string(), sums.records.to_string()];
        table.add_row(cells.into_iter().chain([bytes_text(sums.bytes), queue.unwrap_or_default().to_owned()]));
    }
    out.table(&table)?;
    if has_queues && !common.json {
        out.flush()?;
        notice(format!("some topics belong to queues: {} counts their jobs", hint("queue")));
    }
    failure.map_or(Ok(()), Err)
}

fn describe_topic(common: &GlobalOptions, name: &str, out: &mut Output) -> Result<()> {
    let broker = common.open_read_only()?;
    let topic = broker.topic(name)?;
    let part = QueuePart::of_stored_topic(&broker, name).inspect(|part| notice(part.how_to_list()));
    let defaults = TopicConfig::new().to_properties();
    let settings: Vec<_> = topic.config().to_properties().into_iter().filter(|pair| !defaults.contains(pair)).collect();
    let mut table = Table::new(&["PARTITION", "FIRST", "END", "SIZE"]).with_numbers(0..4);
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
        out.json(&json!({"topic": name, "partitions": described, "settings": settings, "queue": part.map(|part| part.queue)}))?;
        return Ok(checked?);
    }
    out.table(&table)?;
    for (key, value) in settings {
        out.text(format!("{key}={value}"))?;
    }
    Ok(checked?)
}
