//! The `thalweg groups` subcommand, which lists and administers consumer groups.

use std::io::{self, Write};

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::admin::{GroupDescription, OffsetReset};
use thalweg::{Broker, Offset, ReadOnlyBroker, TopicPartition};

use crate::cli::GlobalOptions;
use crate::failure::{Result, failed};
use crate::table::Table;
use crate::units::{self, pluralize};

const EXAMPLES: &str = "\
Examples:
  thalweg groups                                       list all groups
  thalweg groups describe billing                      show its offsets and lag
  thalweg groups reset-offsets billing --to \"2026-12-21 14:00\" --execute";

/// List, describe and delete consumer groups, and reset their offsets
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Groups {
    #[command(subcommand)]
    command: Option<GroupsCommand>,
}

#[derive(Debug, Subcommand)]
enum GroupsCommand {
    /// List all groups (the default)
    #[command(long_flag = "list")]
    List,
    /// Print a group's committed offsets and lag
    #[command(long_flag = "describe")]
    Describe(GroupNameArg),
    /// Preview new committed offsets for a group, or apply them with --execute. The group must have no members
    #[command(long_flag = "reset-offsets")]
    ResetOffsets {
        #[command(flatten)]
        name: GroupNameArg,
        /// Reset only this topic [default: all topics in which the group has committed offsets]
        #[arg(long)]
        topic: Option<String>,
        /// The new position: beginning, end, an offset, a shift such as +10 or -10, or a time such as yesterday
        #[arg(long, value_name = "WHERE", value_parser = parse_offset_reset, allow_hyphen_values = true)]
        #[arg(aliases = ["to-offset", "to-datetime", "shift-by"])]
        to: OffsetReset,
        /// Apply the change instead of previewing it
        #[arg(long)]
        execute: bool,
    },
    /// Preview the deletion of a group and its committed offsets, or delete it with --execute
    #[command(long_flag = "delete")]
    Delete {
        #[command(flatten)]
        name: GroupNameArg,
        /// Apply the change instead of previewing it
        #[arg(long)]
        execute: bool,
    },
}

/// A group name, given as a positional argument or with `--group` as in Kafka's tools.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct GroupNameArg {
    /// The name of the group
    #[arg(value_name = "GROUP")]
    argument: Option<String>,
    #[arg(long = "group", hide = true, value_name = "GROUP")]
    flag: Option<String>,
}

impl GroupNameArg {
    fn get(&self) -> &str {
        self.argument.as_deref().or(self.flag.as_deref()).unwrap_or_default()
    }
}

/// Parses `--to`. A number of up to 12 characters is an offset or a shift; a longer one is a timestamp in milliseconds.
fn parse_offset_reset(text: &str) -> Result<OffsetReset, String> {
    let text = text.trim();
    match text.to_ascii_lowercase().as_str() {
        "beginning" | "earliest" => Ok(OffsetReset::Earliest),
        "end" | "latest" => Ok(OffsetReset::Latest),
        _ if let Ok(number) = text.parse::<Offset>()
            && text.len() <= 12 =>
        {
            Ok(if text.starts_with(['+', '-']) { OffsetReset::ShiftBy(number) } else { OffsetReset::To(number) })
        }
        _ => units::parse_timestamp(text).map(OffsetReset::ToTime).map_err(|_| {
            "invalid reset target: expected an offset, `beginning`, `end` or a time, such as 1200, -10, \
             yesterday or \"15m ago\""
                .to_owned()
        }),
    }
}

impl Groups {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = io::stdout().lock();
        match self.command.as_ref().unwrap_or(&GroupsCommand::List) {
            GroupsCommand::List => list_groups(common, &mut out),
            GroupsCommand::Describe(name) => describe_group(common, name.get(), &mut out),
            GroupsCommand::ResetOffsets { name, topic, to, execute } => {
                let new_offsets = if *execute {
                    let broker = common.open_existing()?;
                    let new_offsets = reset_offsets(&broker, name.get(), topic.as_deref(), *to);
                    broker.close()?;
                    new_offsets
                } else {
                    preview_reset(&common.open_read_only()?, name.get(), topic.as_deref(), *to)
                };
                if common.json {
                    for (partition, offset) in new_offsets? {
                        let (topic, number) = (partition.topic(), partition.partition());
                        writeln!(out, "{}", json!({"topic": topic, "partition": number, "new_offset": offset}))?;
                    }
                    return Ok(());
                }
                let mut table = Table::new(&["TOPIC", "PARTITION", "NEW OFFSET"]);
                for (partition, offset) in new_offsets? {
                    let (topic, number) = (partition.topic().to_owned(), partition.partition().to_string());
                    table.add_row([topic, number, offset.to_string()]);
                }
                table.print(&mut out)?;
                if !execute {
                    writeln!(out, "nothing was changed: --execute does it")?;
                }
                Ok(())
            }
            GroupsCommand::Delete { name, execute: false } => {
                let (name, broker) = (name.get(), common.open_read_only()?);
                if broker.groups()?.iter().any(|group| group.group == name && group.protocol_type == "share") {
                    writeln!(out, "{name} belongs to a queue: jobs that are done would come again")?;
                } else {
                    let count = broker.group(name)?.offsets.len();
                    writeln!(out, "{name} has committed offsets of {}", pluralize(count as u64, "partition"))?;
                }
                writeln!(out, "nothing was changed: --execute does it")?;
                Ok(())
            }
            GroupsCommand::Delete { name, execute: true } => {
                let broker = common.open_existing()?;
                let deleted = broker.delete_group(name.get());
                broker.close()?;
                deleted?;
                writeln!(out, "deleted {}", name.get())?;
                Ok(())
            }
        }
    }
}

fn reset_offsets(
    broker: &Broker,
    group: &str,
    topic: Option<&str>,
    to: OffsetReset,
) -> Result<Vec<(TopicPartition, Offset)>> {
    let partitions = match topic {
        Some(topic) => topic_partitions(topic, broker.topic(topic)?.partitions()),
        None => broker.group(group)?.offsets.into_iter().map(|offset| offset.partition).collect(),
    };
    check_has_partitions(group, &partitions)?;
    Ok(broker.reset_group_offsets(group, &partitions, to)?)
}

fn preview_reset(
    broker: &ReadOnlyBroker,
    group: &str,
    topic: Option<&str>,
    to: OffsetReset,
) -> Result<Vec<(TopicPartition, Offset)>> {
    let partitions = match topic {
        Some(topic) => topic_partitions(topic, broker.topic(topic)?.partitions()),
        None => broker.group(group)?.offsets.into_iter().map(|offset| offset.partition).collect(),
    };
    check_has_partitions(group, &partitions)?;
    for partition in &partitions {
        broker.partition(partition)?.check_end()?;
    }
    Ok(broker.plan_group_offsets(group, &partitions, to)?)
}

fn topic_partitions(topic: &str, count: i32) -> Vec<TopicPartition> {
    (0..count).map(|number| TopicPartition::new(topic, number)).collect()
}

fn check_has_partitions(group: &str, partitions: &[TopicPartition]) -> Result<()> {
    if partitions.is_empty() {
        return failed(format!("group {group} has no committed offsets: name a topic with --topic"));
    }
    Ok(())
}

fn list_groups(common: &GlobalOptions, out: &mut dyn Write) -> Result<()> {
    let mut table = Table::new(&["GROUP", "KIND", "STATE"]);
    for group in common.open_read_only()?.groups()? {
        let (kind, state) = (group.protocol_type, group.state.to_string());
        if common.json {
            writeln!(out, "{}", json!({"group": group.group, "kind": kind, "state": state}))?;
        }
        table.add_row([group.group, kind, state]);
    }
    if !common.json {
        table.print(out)?;
    }
    Ok(())
}

fn describe_group(common: &GlobalOptions, name: &str, out: &mut dyn Write) -> Result<()> {
    let broker = common.open_read_only()?;
    let group: GroupDescription = broker.group(name)?;
    let mut table = Table::new(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG"]);
    for offset in &group.offsets {
        let committed = offset.committed.as_ref().map(|committed| committed.offset());
        let (topic, number) = (offset.partition.topic(), offset.partition.partition());
        if common.json {
            let line = json!({"group": name, "topic": topic, "partition": number, "committed": committed,
                "end": offset.end, "lag": offset.lag()});
            writeln!(out, "{line}")?;
        }
        let shown = |number: Option<i64>| number.map_or("-".to_owned(), |number| number.to_string());
        table.add_row([topic.to_owned(), number.to_string(), shown(committed), shown(offset.end), shown(offset.lag())]);
    }
    if !common.json {
        table.print(out)?;
    }
    // A partition has no end offset if its topic was deleted, or if corruption hides the end of its log. Only
    // corruption is reported as an error.
    let without_end = group.offsets.iter().filter(|offset| offset.end.is_none());
    for partition in without_end.filter_map(|offset| broker.partition(&offset.partition).ok()) {
        partition.check_end()?;
    }
    Ok(())
}
