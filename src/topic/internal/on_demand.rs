//! Partitions that are made when they are first needed: those of the offsets topic, and those of the schedule.
//!
//! A group has its place by the hash of its id modulo the number of partitions, which is Kafka's, 50, and most directories
//! have groups in few of them. So the topic is there with its file alone, which says which partitions have been made. It
//! says so before anything is appended, and then a directory that is missing is a loss. One that was never needed reads as
//! empty.
//!
//! The first consumer may come when the disk is full of what it is to consume: what it needs is made with the
//! [reserve](Reserve)'s space.

use std::io;

use crate::config::TopicConfig;
use crate::error::{Error, ErrorKind, Result};
use crate::sync::Arc;
use crate::topic::administration::check_partition_count;
use crate::topic::partition::Partition;
use crate::topic::topic::Topic;
use crate::topic::topic_file::{TopicFile, TopicState};
use crate::topic::topic_name::{holds_state, is_kafkas_own_topic};
use crate::topic::topics::Topics;
use crate::topic::without_file::is_created_before_its_file;
use crate::types::TopicPartition;
use uuid::Uuid;

impl Topics {
    /// The topic of this name. If it is not there, it is created with `partitions`, of which `first` alone is made, if any is;
    /// durable when it returns.
    ///
    /// The first consumer waits for this, so an internal topic writes its file only once, after the partition. The next open
    /// recognises the empty directory that a crash in between leaves by its name. Any other name could belong to an imported log,
    /// so such a topic first writes a file with the state `creating`, as [`create`](Topics::create) does.
    pub(crate) fn get_or_create_on_demand(
        &self,
        name: &str,
        partitions: i32,
        first: Option<i32>,
        config: TopicConfig,
    ) -> Result<Arc<Topic>> {
        check_partition_count(partitions, 1)?;
        config.check()?;
        let making = self.making.lock();
        match self.get(name) {
            Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => {}
            known => return known,
        }
        making.check_open()?;
        if is_kafkas_own_topic(name) {
            self.place.set_kafkas_aside(name)?;
        }
        let made = Some(Default::default());
        let file = TopicFile { state: TopicState::Live, id: Uuid::new_v4(), partitions, made, config };
        let partition = |number| self.place.partition_not_made(&TopicPartition::new(name, number), &file);
        let partitions = (0..partitions).map(partition).collect();
        let topic = Arc::new(Topic::new(name.into(), file.id, file.config.clone(), partitions));
        match first {
            Some(first) => {
                if !is_created_before_its_file(name) {
                    self.place.leftovers(name, 0..file.partitions, None)?; // the file must not claim an imported log
                    let creating = TopicFile { state: TopicState::Creating, ..file.clone() };
                    self.place.write_topic_file_beside(name, &creating)?;
                }
                self.make_with_file(topic.partition(first)?, file)?;
            }
            None => self.place.write_topic_file_beside(name, &file)?,
        }
        self.publish(name, Some(&topic));
        Ok(topic)
    }

    /// Makes the directory of a partition, if that has not been done; durable when it returns.
    ///
    /// # Errors
    ///
    /// What the disk answers, and that somebody has put something else in the place of the directory.
    pub(crate) fn make(&self, partition: &Partition) -> Result<()> {
        if partition.is_made() {
            return Ok(());
        }
        let making = self.making.lock();
        if partition.is_made() {
            return Ok(());
        }
        making.check_open()?;
        self.make_with_file(partition, self.get(partition.name().topic())?.file())
    }

    /// Makes the directory of a partition, and then has the topic's file, which does not count it yet, do so. These are the syncs
    /// that it takes, each of which has to be over before the next step:
    ///
    /// 1. the partition's files, its checkpoint last, and their names;
    /// 2. the name of its directory: a file that counts one which a crash has taken speaks of a loss;
    /// 3. the topic's file and its name, before anything is appended: a partition that it does not count reads as empty.
    fn make_with_file(&self, partition: &Partition, file: TopicFile) -> Result<()> {
        let (name, number) = (partition.name().topic(), partition.name().partition());
        let leftovers = self.place.leftovers(name, number..number + 1, None)?;
        if !leftovers.is_empty() {
            self.place.write_topic_file_beside(name, &file)?; // what failed may have left one that counts it
            self.place.remove(&leftovers)?;
        }
        let is_full = |error: &Error| *error.kind() == ErrorKind::StorageFull;
        let make = || self.place.make_partition(partition.name(), &file);
        // Half of the reserve stays for those who make room, and all of it where records of applications are to go.
        let made = if holds_state(name) { self.place.reserve.with_half(make, is_full) } else { make() };
        made.map_err(|error| {
            // Whatever is there by now takes room and inodes, and the next attempt begins anew.
            let _ = self.place.disk.remove_dir(&self.place.partition_dir(partition.name()));
            self.made_anew_next(partition, error)
        })?;
        self.place.write_topic_file_beside(name, &file.with_made(number))?;
        partition.note_made();
        Ok(())
    }

    /// The error of an attempt to make a partition. A log that fails takes no more records until it is opened again; here the
    /// next attempt makes another one.
    fn made_anew_next(&self, partition: &Partition, error: Error) -> Error {
        if !matches!(error.kind(), ErrorKind::Storage { .. }) {
            return error;
        }
        let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
        Error::io("make the partition", &self.place.partition_dir(partition.name()), io::Error::other(cause))
    }
}
