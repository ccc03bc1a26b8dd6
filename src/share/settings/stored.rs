//! The topic [`GROUP_CONFIGS_TOPIC`], which stores the settings of queues and share groups.
//!
//! The key of a record is a group id. Its value has all stored settings of the group, as lines of `key=value`.

use crate::collections::{SortedMap, SortedSet};
use crate::config::{CleanupPolicy, TopicConfig};
use crate::error::{Error, Result};
use crate::log::Fetched;
use crate::record::{BatchBuilder, Compression, Record};
use crate::share::group::ShareContext;
use crate::sync::{LeafMutex, LockRank, Ranked, RankedGuard};
use crate::topic::{FetchOptions, GROUP_CONFIGS_TOPIC, InternalTopic, Partition, Replay, replay};
use crate::types::{Durability, Offset};
use crate::wait::WakeDeferringMutex;

pub(in crate::share) type SettingsMap = SortedMap<String, String>;

/// The contents of the settings topic, which is read on demand.
#[derive(Debug, Default)]
pub(in crate::share) struct StoredSettings {
    /// Held from reading a group's settings until the new ones are durable.
    pub(in crate::share) alter_lock: Ranked<WakeDeferringMutex<()>, { LockRank::AlteringSettings as u8 }>,
    cache: LeafMutex<SettingsCache>,
    /// The groups whose last change is appended, but not known to be synced.
    unsynced_groups: LeafMutex<SortedSet<String>>,
}

/// The settings of each group, from the records of the settings topic that were read so far.
#[derive(Debug, Default)]
pub(in crate::share) struct SettingsCache {
    next_offset: Offset,
    by_group: SortedMap<String, String>,
    /// The groups whose settings name a dead-letter topic.
    with_dead_letter_topic: SortedSet<String>,
    /// The groups whose settings a later, corrupt batch may have replaced.
    doubtful: SortedSet<String>,
    /// The error for the first corrupt batch in the settings topic. Any group without readable settings may have had
    /// them in that batch.
    corruption: Option<Error>,
}

impl ShareContext {
    /// Reads the settings topic up to its end, and returns the locked cache.
    pub(in crate::share) fn read_settings(&self) -> Result<RankedGuard<'_, SettingsCache>> {
        let mut cache = self.settings.cache.lock();
        if let Some(topic) = settings_topic(self).get_if_exists()? {
            cache.read_to_end(topic.partition(0)?)?;
        }
        Ok(cache)
    }

    pub(in crate::share) fn settings_of(&self, name: &str) -> Result<SettingsMap> {
        self.read_settings()?.for_group(name)
    }

    /// Returns whether the sync of a group's last change has failed. Reads may not see that change, but a later sync can
    /// still apply it.
    pub(in crate::share) fn has_unsynced_settings(&self, name: &str) -> bool {
        self.settings.unsynced_groups.lock().contains(name)
    }

    /// Replaces the settings of a group, durably.
    pub(in crate::share) fn store_settings(&self, name: &str, settings: &SettingsMap) -> Result<()> {
        let text = to_text(settings);
        let partition = settings_topic(self).partition(0)?;
        let mut batch = BatchBuilder::new();
        let value = (!text.is_empty()).then_some(text.as_bytes());
        batch.push(self.clock.now(), Some(name.as_bytes()), value, std::iter::empty());
        let batch = batch.finish(Compression::None, None).map_err(|why| Error::illegal_argument(why.to_string()))?;
        let end = partition.append(batch, Durability::Fsync, true)?.end_offset;
        self.settings.unsynced_groups.lock().insert(name.to_owned());
        // Sync without waking waiters on this thread. Waking runs application code, and the caller holds `alter_lock`.
        partition.sync_to_under_lock(end)?;
        self.settings.unsynced_groups.lock().clear(); // the sync covers all earlier changes
        Ok(())
    }
}

pub(in crate::share) fn to_text(settings: &SettingsMap) -> String {
    settings.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("\n")
}

fn settings_topic(context: &ShareContext) -> InternalTopic {
    let config = TopicConfig::new().cleanup_policy(CleanupPolicy::Compact).segment_bytes(1 << 20);
    InternalTopic::with_single_partition(&context.topics, GROUP_CONFIGS_TOPIC, config)
}

impl Replay for SettingsCache {
    fn apply(&mut self, record: &Record<'_>) -> std::result::Result<(), String> {
        let name = String::from_utf8_lossy(record.key().unwrap_or_default()).into_owned();
        self.doubtful.remove(&name);
        self.with_dead_letter_topic.remove(&name);
        if String::from_utf8_lossy(record.value().unwrap_or_default()).contains("errors.deadletterqueue.topic.name=") {
            self.with_dead_letter_topic.insert(name.clone());
        }
        match record.value() {
            Some(text) => self.by_group.insert(name, String::from_utf8_lossy(text).into_owned()),
            None => self.by_group.remove(&name),
        };
        Ok(())
    }

    /// Fetches one batch at a time, so that a corrupt batch does not hide its neighbours.
    fn fetch(&self, partition: &Partition, offset: Offset) -> Result<Fetched> {
        partition.fetch(offset, &FetchOptions::new().max_bytes(1))
    }

    /// Logs and skips a corrupt batch of the settings topic, so that queues whose settings are in later batches keep
    /// working.
    fn on_corruption(&mut self, error: Error) -> Result<()> {
        self.doubtful.extend(self.by_group.keys().cloned());
        if self.corruption.is_none() {
            tracing::error!("stored settings of a queue or share group are lost; set them again: {error}");
            self.corruption = Some(error);
        }
        Ok(())
    }
}

impl SettingsCache {
    /// Reads the records that were appended since the last call.
    pub(in crate::share) fn read_to_end(&mut self, partition: &Partition) -> Result<()> {
        partition.availability().loaded()?; // the missing records may hold newer settings of any group
        let mut next_offset = self.next_offset;
        let result = replay(partition, &mut next_offset, self);
        self.next_offset = next_offset;
        result
    }

    /// Returns the settings of a group.
    ///
    /// # Errors
    ///
    /// `CorruptRecord` if a corrupt batch may hold the group's latest settings.
    pub(in crate::share) fn for_group(&self, name: &str) -> Result<SettingsMap> {
        let is_known = self.by_group.contains_key(name) && !self.doubtful.contains(name);
        self.corruption.clone().filter(|_| !is_known).map_or_else(|| Ok(self.last_readable(name)), Err)
    }

    pub(in crate::share) fn groups_with_dead_letter_topic(&self) -> Vec<String> {
        self.with_dead_letter_topic.iter().cloned().collect()
    }

    pub(in crate::share) fn last_readable(&self, name: &str) -> SettingsMap {
        let pairs =
            self.by_group.get(name).into_iter().flat_map(|text| text.lines()).filter_map(|line| line.split_once('='));
        pairs.map(|(key, value)| (key.into(), value.into())).collect()
    }

    /// Returns each group with the text of its settings.
    #[cfg(feature = "server")]
    pub(in crate::share) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.by_group.iter()
    }
}
