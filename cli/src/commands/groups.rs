//! The `thalweg groups` subcommand, which lists and administers consumer groups.

use std::collections::HashMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::admin::{GroupDescription, GroupListing, OffsetReset};
use thalweg::{Connection, ErrorKind, Offset, ReadOnlyBroker, Timestamp, TopicPartition};

use super::topics::select_partitions;
use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::hint::hint;
use crate::misses::describe_gap;
use crate::output::{Output, notice};
use crate::position::Position;
use crate::queue_part::{QueuePart, Role, is_share_group, stored_queue_filter};
use crate::table::Table;
use crate::units::{self, pluralize};
use thalweg::admin::GroupOffset;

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
    Describe {
        #[command(flatten)]
        groups: GroupSelection,
        /// Print the members and their partitions instead
        #[arg(long)]
        members: bool,
    },
    /// Preview new committed offsets for a group, or apply them with --execute. The group must have no members
    #[command(long_flag = "reset-offsets")]
    ResetOffsets(ResetOffsets),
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

/// One group, or all of them.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct GroupSelection {
    /// The name of the group
    #[arg(value_name = "GROUP")]
    argument: Option<String>,
    #[arg(long = "group", hide = true, value_name = "GROUP")]
    flag: Option<String>,
    /// Select all consumer groups
    #[arg(long)]
    all_groups: bool,
}

impl GroupSelection {
    fn names(&self, broker: &ReadOnlyBroker) -> Result<Vec<String>> {
        if let Some(name) = self.argument.as_ref().or(self.flag.as_ref()) {
            return Ok(vec![name.clone()]);
        }
        // The groups of queues have no offsets, and the broker keeps the progress of its schedule and its mirror in groups.
        let is_internal = |group: &GroupListing| group.is_internal() || group.group.starts_with("__");
        let groups = broker.groups()?.into_iter().filter(|group| group.protocol_type != "share" && !is_internal(group));
        Ok(groups.map(|group| group.group).collect())
    }
}

#[derive(Args, Debug)]
struct ResetOffsets {
    #[command(flatten)]
    groups: GroupSelection,
    /// Reset only this topic, or with orders:0,2 only these partitions; can be repeated
    #[arg(long)]
    topic: Vec<String>,
    /// Reset only this partition
    #[arg(short, long, value_name = "NUMBER", requires = "topic")]
    partition: Option<i32>,
    /// Reset all topics in which the group has committed offsets (the default)
    #[arg(long, conflicts_with = "topic")]
    all_topics: bool,
    #[command(flatten)]
    target: ResetTarget,
    /// Apply the change instead of previewing it
    #[arg(long)]
    execute: bool,
    /// Only preview the change (the default)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct ResetTarget {
    /// The new position: beginning, end, an offset, a shift such as +10 or -10, or a time such as yesterday
    #[arg(long, value_name = "WHERE", value_parser = Position::parse, allow_hyphen_values = true)]
    to: Option<Position>,
    /// Go to this offset, even if it looks like a time
    #[arg(long, value_name = "OFFSET", value_parser = parse_offset, allow_hyphen_values = true)]
    to_offset: Option<Position>,
    /// Go to the first record at or after this time
    #[arg(long, value_name = "TIME", value_parser = units::parse_timestamp)]
    to_datetime: Option<Timestamp>,
    /// Move by this many offsets, backward if it is negative
    #[arg(long, value_name = "COUNT", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Go to the first record
    #[arg(long)]
    to_earliest: bool,
    /// Go to the end
    #[arg(long)]
    to_latest: bool,
    /// Go to the first record that is at most this old, such as 2h or PT2H
    #[arg(long, value_name = "TIME", value_parser = units::parse_duration)]
    by_duration: Option<Duration>,
}

fn parse_offset(text: &str) -> Result<Position, String> {
    match text.trim().parse() {
        Ok(offset) if !text.trim().starts_with(['+', '-']) => Ok(Position::Offset(offset)),
        _ => Position::parse(text),
    }
}

impl ResetTarget {
    fn to_reset(&self) -> OffsetReset {
        let position = self
            .to
            .or(self.to_offset)
            .or(self.to_datetime.map(Position::Time))
            .or(self.shift_by.map(Position::Relative));
        match (position, self.by_duration) {
            (Some(position), _) => position.to_reset(),
            (None, Some(age)) => OffsetReset::ByDuration(age),
            (None, None) if self.to_earliest => OffsetReset::Earliest,
            (None, None) => OffsetReset::Latest,
        }
    }
}

impl Groups {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = common.output();
        match self.command.as_ref().unwrap_or(&GroupsCommand::List) {
            GroupsCommand::List => list_groups(common, &mut out)?,
            GroupsCommand::Describe { groups, members } => {
                let broker = common.open_read_only()?;
                for name in groups.names(&broker)? {
                    if groups.all_groups {
                        out.text(format!("{name}:"))?;
                    }
                    if let Some(part) = QueuePart::of_stored_group(&broker, &name) {
                        notice(part.how_to_list());
                    } else if is_share_group(&broker, &name) {
                        notice(format!("{name} is a share group: {} shows its backlog", hint("queue")));
                    }
                    let describe = if *members { describe_members } else { describe_group };
                    describe(&broker, &name, &mut out)?;
                }
            }
            GroupsCommand::ResetOffsets(reset) => reset.run(common, &mut out)?,
            GroupsCommand::Delete { name, execute: false } => {
                let (name, broker) = (name.get(), common.open_read_only()?);
                let text = if let Some(consequence) = effect_of_deleting_share_group(&broker, name) {
                    consequence
                } else {
                    let count = broker.group(name)?.offsets.len();
                    format!("{name} has committed offsets of {}", pluralize(count as u64, "partition"))
                };
                out.report(&json!({"group": name, "deleted": false, "note": text}), &text)?;
                out.preview_note()?;
            }
            GroupsCommand::Delete { name, execute: true } => {
                let name = name.get();
                if let Some(consequence) = effect_of_deleting_share_group(&common.open_read_only()?, name) {
                    notice(format!("warning: {consequence}"));
                }
                common.change(|broker| Ok(broker.delete_group(name)?))?;
                out.report(&json!({"group": name, "deleted": true}), format!("deleted {name}"))?;
            }
        }
        Ok(out.flush()?)
    }
}

/// Returns `None` unless `name` is a share group.
fn effect_of_deleting_share_group(reader: &ReadOnlyBroker, name: &str) -> Option<String> {
    let Some(part) = QueuePart::of_stored_group(reader, name) else {
        return is_share_group(reader, name).then(|| format!("{name} is a share group, which would lose its progress"));
    };
    let effect = match part.role {
        Role::DeadLetters => "dead letters that were redriven or discarded can come back",
        Role::Main | Role::Priority => "jobs that are done can run again",
    };
    Some(format!("{part}, and without this group, {effect}; {}", part.how_to_remove()))
}

/// Explains why the offsets of `name` cannot be reset, if it is a share group.
fn reason_against_reset(reader: &ReadOnlyBroker, name: &str) -> Option<String> {
    let Some(part) = QueuePart::of_stored_group(reader, name) else {
        return is_share_group(reader, name)
            .then(|| format!("{name} is a share group, and has no committed offsets to reset"));
    };
    let [redrive, purge] = ["redrive", "purge"].map(|action| hint(format_args!("queue {action} {}", part.queue)));
    Some(format!(
        "{part}, and has no offsets to reset: {redrive} runs dead jobs again, and {purge} drops unfinished ones"
    ))
}

struct MovedOffset {
    group: String,
    partition: TopicPartition,
    old: Option<Offset>,
    new: Offset,
}

impl ResetOffsets {
    fn run(&self, common: &GlobalOptions, out: &mut Output) -> Result<()> {
        // Nothing is printed between the changes, because a closed pipe would end the command.
        let mut rows = Vec::new();
        let changed = match self.execute {
            // The offsets are read after the open, so that recovery is over.
            true => common.change(|writer| self.reset(common, Some(writer), &mut rows)),
            false => self.reset(common, None, &mut rows),
        };
        let mut table = Table::new(&["TOPIC", "PARTITION", "NEW OFFSET", "OLD OFFSET", "GROUP"]).with_numbers(1..4);
        let printed = rows.into_iter().try_for_each(|MovedOffset { group, partition, old, new }| {
            let (topic, number, shown) =
                (partition.topic(), partition.partition(), old.map_or("-".to_owned(), |old| old.to_string()));
            table.add_row([topic.to_owned(), number.to_string(), new.to_string(), shown, group.clone()]);
            out.json(
                &json!({"group": group, "topic": topic, "partition": number, "old_offset": old, "new_offset": new}),
            )
        });
        let printed = printed.and_then(|()| if table.is_empty() { Ok(()) } else { out.table(&table) });
        changed?;
        printed?;
        if self.execute { Ok(()) } else { Ok(out.preview_note()?) }
    }

    /// Only plans the new offsets if there is no `writer`.
    fn reset(&self, common: &GlobalOptions, writer: Option<&Connection>, rows: &mut Vec<MovedOffset>) -> Result<()> {
        let (reader, to) = (common.open_read_only()?, self.target.to_reset());
        let mut selected = Vec::new();
        for group in self.groups.names(&reader)? {
            match reason_against_reset(&reader, &group) {
                // A preview for a named topic succeeds for any group.
                Some(reason) if !self.execute && !self.topic.is_empty() => notice(format!("warning: {reason}")),
                Some(reason) => return failed(reason),
                None => {}
            }
            let committed = committed_offsets(&reader, &group)?;
            let mut partitions = self.select_partitions(&reader, &group)?;
            if self.groups.all_groups {
                partitions.retain(|partition| committed.contains_key(partition));
            } else if partitions.is_empty() {
                return failed(format!("group {group} has no committed offsets: name a topic with --topic"));
            }
            self.check_target(&reader, &partitions)?;
            selected.extend((!partitions.is_empty()).then_some((group, partitions, committed)));
        }
        for (group, partitions, committed) in selected {
            let new_offsets = match writer {
                Some(broker) => broker.reset_group_offsets(&group, &partitions, to)?,
                None => reader.plan_group_offsets(&group, &partitions, to)?,
            };
            let moved = |(partition, new)| MovedOffset {
                group: group.clone(),
                old: committed.get(&partition).copied(),
                partition,
                new,
            };
            rows.extend(new_offsets.into_iter().map(moved));
        }
        Ok(())
    }

    fn select_partitions(&self, broker: &ReadOnlyBroker, group: &str) -> Result<Vec<TopicPartition>> {
        if self.topic.is_empty() {
            return Ok(broker.group(group)?.offsets.into_iter().map(|offset| offset.partition).collect());
        }
        let mut partitions = Vec::new();
        for argument in &self.topic {
            let Some((name, numbers)) = argument.split_once(':') else {
                partitions.extend(select_partitions(&broker.topic(argument)?, self.partition)?);
                continue;
            };
            for number in numbers.split(',') {
                let invalid = || {
                    CommandError::Usage(format!("invalid --topic {argument}: expected orders:0,2 without --partition"))
                };
                let number = number.trim().parse().ok().filter(|_| self.partition.is_none()).ok_or_else(invalid)?;
                partitions.extend(select_partitions(&broker.topic(name)?, Some(number))?);
            }
        }
        partitions.sort_unstable();
        partitions.dedup();
        Ok(partitions)
    }

    fn check_target(&self, broker: &ReadOnlyBroker, partitions: &[TopicPartition]) -> Result<()> {
        let mut highest_end = None;
        for partition in partitions {
            let partition = broker.partition(partition)?;
            partition.check_end()?;
            highest_end = highest_end.max(Some(partition.high_watermark()?));
        }
        let Some((position, end)) = self.target.to.zip(highest_end) else { return Ok(()) };
        position.check_unambiguous(end)?;
        if matches!(position, Position::Offset(offset) if end < offset) {
            notice(format!("the offsets end at {end}, so this skips all records"));
        }
        Ok(())
    }
}

/// Returns the offsets of a group, which has none if it does not exist.
pub(crate) fn stored_offsets(broker: &ReadOnlyBroker, group: &str) -> Result<HashMap<TopicPartition, GroupOffset>> {
    let offsets = match broker.group(group) {
        Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Vec::new(),
        group => group?.offsets,
    };
    Ok(offsets.into_iter().map(|offset| (offset.partition.clone(), offset)).collect())
}

fn committed_offsets(broker: &ReadOnlyBroker, group: &str) -> Result<HashMap<TopicPartition, Offset>> {
    let offsets = stored_offsets(broker, group)?.into_iter();
    Ok(offsets.filter_map(|(partition, offset)| Some((partition, offset.committed?.offset()))).collect())
}

fn describe_members(broker: &ReadOnlyBroker, name: &str, out: &mut Output) -> Result<()> {
    let mut table = Table::new(&["MEMBER", "CLIENT", "HOST", "PARTITIONS"]);
    for member in broker.group(name)?.members {
        let partitions: Vec<_> = member.assignment.iter().map(ToString::to_string).collect();
        out.json(&json!({"group": name, "member": member.member_id, "instance": member.instance_id,
            "client": member.client_id, "host": member.client_host, "partitions": partitions}))?;
        table.add_row([member.member_id, member.client_id, member.client_host, partitions.join(",")]);
    }
    Ok(out.table(&table)?)
}

fn list_groups(common: &GlobalOptions, out: &mut Output) -> Result<()> {
    let (broker, mut table) = (common.open_read_only()?, Table::new(&["GROUP", "KIND", "STATE", "QUEUE"]));
    let (is_queue, mut has_queues) = (stored_queue_filter(&broker), false);
    for group in broker.groups()? {
        let (name, kind, state) = (&group.group, group.protocol_type, group.state.to_string());
        let queue = QueuePart::of_group(name, &is_queue).map(|part| part.queue);
        has_queues |= queue.is_some();
        out.json(&json!({"group": name, "kind": kind, "state": state, "queue": queue}))?;
        table.add_row([name.clone(), kind, state, queue.unwrap_or_default().to_owned()]);
    }
    out.table(&table)?;
    if has_queues && !common.json {
        out.flush()?;
        notice(format!("some groups belong to queues: {} counts their jobs", hint("queue")));
    }
    Ok(())
}

fn describe_group(broker: &ReadOnlyBroker, name: &str, out: &mut Output) -> Result<()> {
    let group: GroupDescription = broker.group(name)?;
    let mut table = Table::new(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG"]).with_numbers(1..5);
    for offset in &group.offsets {
        let committed = offset.committed.as_ref().map(|committed| committed.offset());
        let (topic, number) = (offset.partition.topic(), offset.partition.partition());
        out.json(&json!({"group": name, "topic": topic, "partition": number, "committed": committed,
            "end": offset.end, "lag": offset.unread(), "deleted_unread": offset.deleted_unread}))?;
        let shown = |number: Option<i64>| number.map_or("-".to_owned(), |number| number.to_string());
        table.add_row([
            topic.to_owned(),
            number.to_string(),
            shown(committed),
            shown(offset.end),
            shown(offset.unread()),
        ]);
    }
    out.table(&table)?;
    for gap in group.offsets.iter().filter_map(|offset| describe_gap(name, offset)) {
        notice(format!("warning: {gap}"));
    }
    // A partition has no end offset if its topic was deleted, which is not an error, or if it cannot be read.
    for offset in group.offsets.iter().filter(|offset| offset.end.is_none()) {
        match broker.partition(&offset.partition) {
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
            partition => partition?.check_end()?,
        }
    }
    Ok(())
}
