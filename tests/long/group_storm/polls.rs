//! The storm's poll step, and its checks of the returned records and the consumer's positions.

use std::time::Duration;

use thalweg::{ConsumerRecords, ErrorKind, Offset, TopicPartition};

use super::member::StormConsumer;
use super::model::{MODERN, Positions, topic_of, value};
use super::world::{CheckResult, Storm};

impl Storm {
    pub(crate) fn poll(&mut self, slot: usize) -> CheckResult {
        let Some(mut member) = self.members[slot].take() else { return Ok(()) };
        self.allow_auto_commit(&member);
        let polled = member.consumer.poll(Duration::ZERO);
        for assigned in member.assigned.take() {
            self.commits.get_mut(&(member.group, assigned)).unwrap().owner = Some(member.number);
        }
        let read = match polled {
            Ok(records) => self.check_records(&member, &records)?,
            Err(error) => match error.kind() {
                ErrorKind::FencedInstanceId { .. } => return Ok(()), // another consumer took over its instance id
                ErrorKind::UnreleasedInstanceId { .. } if member.group == MODERN => return Ok(()), // another member still holds its instance id
                ErrorKind::UnknownTopicOrPartition { .. }
                    if member.is_manually_assigned && self.is_missing(&member) =>
                {
                    Positions::new()
                }
                kind if self.disk_fault.max(member.disk_fault).is_some_and(|trouble| trouble.explains(kind)) => {
                    Positions::new()
                }
                _ => return Err(format!("a poll failed: {error}")),
            },
        };
        member.is_outdated = false;
        member.disk_fault = None;
        member.positions = self.check_positions(&member, &read)?;
        self.members[slot] = Some(member);
        Ok(())
    }

    /// Returns whether a partition of the consumer is missing, or may have been missing since its last poll.
    pub(crate) fn is_missing(&self, member: &StormConsumer) -> bool {
        let is_missing =
            |partition: &TopicPartition| self.topics[topic_of(partition)].ends.len() <= partition.partition() as usize;
        member.is_outdated || member.consumer.assignment().iter().any(is_missing)
    }

    /// Checks the values and the order of polled records. Returns the offset after the last record of each partition.
    fn check_records(&self, member: &StormConsumer, records: &ConsumerRecords) -> Result<Positions, String> {
        let mut read = Positions::new();
        for record in records.iter() {
            let partition = record.topic_partition();
            let topic = &self.topics[topic_of(partition)];
            let number = partition.partition() as usize;
            let exists = number < topic.ends.len();
            let last = topic.incarnations[number];
            let mut incarnations = if exists { last..=last } else { 1..=last }; // fetched before the topic was deleted
            let is_right =
                |incarnation| record.value() == Some(value(incarnation, partition, record.offset()).as_bytes());
            if !incarnations.any(is_right) {
                return Err(format!("{partition} has an unexpected value at offset {}", record.offset()));
            }
            match read.get(partition) {
                None if !exists => {}
                None => self.check_start_offset(member, partition, record.offset())?,
                Some(next) if *next == record.offset() => {}
                Some(next) => return Err(format!("got offset {} instead of {next} in {partition}", record.offset())),
            }
            read.insert(partition.clone(), record.offset() + 1);
        }
        Ok(read)
    }

    /// Checks the positions of a consumer that has just polled, and returns them.
    fn check_positions(&self, member: &StormConsumer, read: &Positions) -> Result<Positions, String> {
        let mut positions = Positions::new();
        for partition in member.consumer.assignment() {
            let end = self.topics[topic_of(&partition)].ends.get(partition.partition() as usize);
            let (Ok(Some(lag)), Some(end)) = (member.consumer.current_lag(&partition), end) else { continue };
            let position = end - lag as Offset;
            match read.get(&partition) {
                Some(next) if *next == position => {}
                Some(next) => return Err(format!("{partition} is at {position} after a read up to {next}")),
                None => self.check_start_offset(member, &partition, position)?,
            }
            positions.insert(partition, position);
        }
        Ok(positions)
    }

    /// Checks that a consumer resumes at its previous position or at its group's committed offset.
    fn check_start_offset(&self, member: &StormConsumer, partition: &TopicPartition, offset: Offset) -> CheckResult {
        let commits = &self.commits[&(member.group, partition.clone())];
        if member.positions.get(partition) == Some(&offset) || commits.may_start_at(offset) {
            return Ok(());
        }
        Err(format!("{partition} is at {offset}, neither at {:?} nor at {commits:?}", member.positions.get(partition)))
    }
}
