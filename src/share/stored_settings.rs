//! The topic [`GROUP_CONFIGS_TOPIC`], which stores the settings of queues and share groups.
//!
//! The key of a record is a group id. Its value has all stored settings of the group, as lines of `key=value`.

use std::collections::BTreeMap;

use super::group::Shared;
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, ErrorKind, Result};
use crate::record::{BatchBuilder, Compression};
use crate::sync::{Arc, Mutex, MutexGuard};
use crate::topic::{FetchOptions, GROUP_CONFIGS_TOPIC, Partition};
use crate::types::{Durability, Offset, TopicPartition};

pub(super) type Settings = BTreeMap<String, String>;

/// The contents of the topic, read on demand.
#[derive(Debug, Default)]
pub(super) struct StoredSettings {
    /// Held from reading a group's settings until the new ones are durable. Locked before `known`.
    pub(super) altering: Mutex<()>,
    known: Mutex<Known>,
}

/// The records that were read so far.
#[derive(Debug, Default)]
pub(super) struct Known {
    next_offset: Offset,
    by_group: BTreeMap<String, String>,
    /// The first corrupt batch. It may have held the settings of any group that has no readable record.
    damage: Option<Error>,
}

impl StoredSettings {
    /// Reads the topic up to its end.
    pub(super) fn read(&self, shared: &Shared) -> Result<MutexGuard<'_, Known>> {
        let mut known = self.known.lock();
        find_partition(shared)?.map(|partition| known.read_to_end(&partition)).transpose()?;
        Ok(known)
    }

    pub(super) fn of(&self, shared: &Shared, name: &str) -> Result<Settings> {
        self.read(shared)?.of(name)
    }

    /// Replaces the settings of a group, durably.
    pub(super) fn store(&self, shared: &Shared, name: &str, settings: &Settings) -> Result<()> {
        let text = to_text(settings);
        let partition = match find_partition(shared)? {
            Some(partition) => partition,
            None => {
                let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).segment_bytes(1 << 20);
                Arc::clone(shared.topics.create(GROUP_CONFIGS_TOPIC, 1, config)?.partition(0)?)
            }
        };
        let mut batch = BatchBuilder::new();
        let value = (!text.is_empty()).then_some(text.as_bytes());
        batch.push(shared.clock.now(), Some(name.as_bytes()), value, std::iter::empty());
        let batch = batch.finish(Compression::None, None).map_err(|why| Error::illegal_argument(why.to_string()))?;
        let end = partition.append(batch, Durability::Fsync, true)?.end;
        partition.wake_waiters();
        partition.sync_to(end)
    }
}

pub(super) fn to_text(settings: &Settings) -> String {
    settings.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n")
}

fn find_partition(shared: &Shared) -> Result<Option<Arc<Partition>>> {
    match shared.topics.partition(&TopicPartition::new(GROUP_CONFIGS_TOPIC, 0)) {
        Err(error) if matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. }) => Ok(None),
        found => found.map(Some),
    }
}

impl Known {
    /// Reads the new records. A corrupt batch is logged and skipped, so that it does not stop the queues of other batches.
    pub(super) fn read_to_end(&mut self, partition: &Partition) -> Result<()> {
        self.next_offset = self.next_offset.max(partition.log_start()?);
        while self.next_offset < partition.high_watermark()? {
            let fetched = partition.fetch(self.next_offset, &FetchOptions::new().max_bytes(1));
            let records = match fetched.and_then(|fetched| fetched.decode(true)) {
                Ok(records) => records,
                Err(error) => {
                    let ErrorKind::CorruptRecord { offset, .. } = error.kind() else { return Err(error) };
                    self.next_offset = self.next_offset.max(*offset).saturating_add(1);
                    if self.damage.is_none() {
                        tracing::error!("stored settings of a queue or share group are lost; set them again: {error}");
                        self.damage = Some(error);
                    }
                    continue;
                }
            };
            for record in &records {
                let name = String::from_utf8_lossy(record.key().unwrap_or_default()).into_owned();
                match record.value() {
                    Some(text) => self.by_group.insert(name, String::from_utf8_lossy(text).into_owned()),
                    None => self.by_group.remove(&name),
                };
            }
            if records.next_offset() <= self.next_offset {
                break;
            }
            self.next_offset = records.next_offset();
        }
        Ok(())
    }

    /// Returns the settings of a group.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` if the group has no readable record and a batch is corrupt.
    pub(super) fn of(&self, name: &str) -> Result<Settings> {
        let Some(text) = self.by_group.get(name) else { return self.damage.clone().map_or(Ok(Settings::new()), Err) };
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Ok(pairs.map(|(key, value)| (key.into(), value.into())).collect())
    }

    /// Returns each group with the text of its settings.
    #[cfg(feature = "server")]
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.by_group.iter()
    }
}
