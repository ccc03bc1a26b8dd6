//! The stored settings of a queue, and joining its group with them.
//!
//! Queue settings are the keys with the prefix [`QUEUE_SETTING_KEY_PREFIX`] in the group's [stored settings](super::stored).
//! Only values that differ from the defaults are stored, along with a marker key. Without the marker the settings are
//! unknown, because the queue was created by a release that did not store them.

use super::stored::{SettingsCache, SettingsMap};
use crate::collections::SortedMap;
use crate::config::ShareConsumerConfig;
use crate::error::{Error, Result};
use crate::share::group::MemberKind;
use crate::share::groups::ShareGroups;
use crate::share::member::ShareMember;
use crate::share::wakeups::DeferredWakeups;
use crate::sync::Arc;
use crate::topic::{DirectoryLayout, GROUP_CONFIGS_TOPIC, none_if_unknown};
use crate::types::TopicPartition;

pub(in crate::share) const QUEUE_SETTING_KEY_PREFIX: &str = "queue:";

/// The key prefix under which the settings of a group's in-process members are stored in the settings topic. They are
/// stored when a remote member joins the group.
pub(in crate::share) const IN_PROCESS_SETTING_KEY_PREFIX: &str = "local:";

const QUEUE_SETTINGS_STORED_KEY: &str = "queue:stored";

impl ShareGroups {
    /// Joins the group of the queue `name`. With `settings`, they replace the queue's settings for all its handles.
    ///
    /// # Errors
    ///
    /// The errors of [`join`](ShareGroups::join), and of reading or writing the settings. A full disk is only logged,
    /// because workers must be able to join in order to free space.
    pub(crate) fn join_queue(&self, name: &str, settings: Option<ShareConsumerConfig>) -> Result<Arc<ShareMember>> {
        let mut wakeups = DeferredWakeups::default(); // dropped after the lock
        let _altering = self.context.settings.alter_lock.lock();
        let stored = self.context.settings_of(name);
        let defaults = ShareConsumerConfig::new().group_id(name);
        let config = match settings {
            Some(settings) => settings.group_id(name),
            None => {
                let in_use = self.find(name).and_then(|group| group.queue_config());
                if matches!(self.context.topics.find(name), Ok(None)) {
                    in_use.unwrap_or(defaults)
                } else if let Some(config) = in_use {
                    return self.join_as(&config, MemberKind::Queue, &mut wakeups);
                } else if let Some(config) = decode(name, &stored.clone()?)? {
                    config
                } else if self.is_share_group(name) {
                    return self.join_as(&defaults, MemberKind::UnconfiguredQueue, &mut wakeups);
                } else {
                    defaults
                }
            }
        };
        config.check()?;
        if config.get_dead_letter_topic().is_some_and(|letters| letters == name) {
            return Err(Error::illegal_state(format!(
                "the queue {name} cannot be its own dead-letter topic, because failed jobs would loop forever: open it with \
                 another errors.deadletterqueue.topic.name"
            )));
        }
        let member = self.join_as(&config, MemberKind::Queue, &mut wakeups)?;
        if let Ok(Ok(Some(old))) = stored.as_ref().map(|stored| decode(name, stored)) {
            log_changes(name, &old, &config);
        }
        match self.store_queue_settings(name, &config, stored) {
            Err(error) if error.is_retriable() => {
                tracing::warn!(
                    queue = name,
                    "cannot store the queue's settings on disk; they apply only until the queue is closed: {error}"
                );
            }
            outcome => outcome?,
        }
        Ok(member)
    }

    fn store_queue_settings(
        &self,
        name: &str,
        config: &ShareConsumerConfig,
        stored: Result<SettingsMap>,
    ) -> Result<()> {
        let is_readable = stored.is_ok();
        let mut settings = match stored {
            Err(error) if error.is_corrupt_record() => self.context.read_settings()?.last_readable(name),
            stored => stored?,
        };
        let new = encode(config);
        let is_unchanged = settings.iter().filter(|(key, _)| key.starts_with(QUEUE_SETTING_KEY_PREFIX)).eq(&new);
        if is_readable && is_unchanged && !self.context.has_unsynced_settings(name) {
            return Ok(());
        }
        settings.retain(|key, _| {
            !key.starts_with(QUEUE_SETTING_KEY_PREFIX) && !key.starts_with(IN_PROCESS_SETTING_KEY_PREFIX)
        });
        settings.extend(new);
        self.context.store_settings(name, &settings)
    }

    /// Returns whether this data directory has ever had a queue or share group called `name`. If it has not, any dead
    /// letters for that name must have been copied here from another data directory.
    pub(crate) fn has_ever_had_queue(&self, name: &str) -> bool {
        let stored = || self.context.settings_of(name);
        self.is_share_group(name) || stored().is_ok_and(|stored| stored.contains_key(QUEUE_SETTINGS_STORED_KEY))
    }

    /// Returns the settings of a queue, or `None` if none are stored.
    pub(crate) fn stored_queue_config(&self, name: &str) -> Result<Option<ShareConsumerConfig>> {
        decode(name, &self.context.settings_of(name)?)
    }
}

/// The stored settings of all queues, for a directory that another process may have open.
#[derive(Debug)]
pub(crate) struct StoredQueueSettings(SettingsCache);

impl StoredQueueSettings {
    /// Reads the whole settings topic.
    pub(crate) fn read(layout: &DirectoryLayout) -> Result<Self> {
        let mut cache = SettingsCache::default();
        if let Some(partition) = none_if_unknown(layout.open_read_only(&TopicPartition::new(GROUP_CONFIGS_TOPIC, 0)))? {
            cache.read_to_end(&partition)?;
        }
        Ok(StoredQueueSettings(cache))
    }

    /// Returns the settings of a queue, or `None` if none are stored.
    pub(crate) fn of(&self, name: &str) -> Result<Option<ShareConsumerConfig>> {
        decode(name, &self.0.for_group(name)?)
    }
}

fn log_changes(queue: &str, old: &ShareConsumerConfig, new: &ShareConsumerConfig) {
    let [old, new] = [old, new].map(|config| SortedMap::from_iter(config.properties_stored_with_job_queue()));
    for key in old.keys().chain(new.keys().filter(|key| !old.contains_key(*key))) {
        let [old, new] = [&old, &new].map(|settings| settings.get(key).map_or("its default", String::as_str));
        if old != new {
            tracing::info!(queue, "changing {key} from {old} to {new}");
        }
    }
}

fn encode(config: &ShareConsumerConfig) -> SettingsMap {
    let defaults = ShareConsumerConfig::new().properties_stored_with_job_queue();
    let changed = config.properties_stored_with_job_queue().into_iter().filter(|setting| !defaults.contains(setting));
    let changed = changed.map(|(key, value)| (format!("{QUEUE_SETTING_KEY_PREFIX}{key}"), value));
    changed.chain([(QUEUE_SETTINGS_STORED_KEY.to_owned(), "true".to_owned())]).collect()
}

/// Returns the queue's settings, or `None` if none are stored.
pub(in crate::share) fn decode(name: &str, stored: &SettingsMap) -> Result<Option<ShareConsumerConfig>> {
    if !stored.contains_key(QUEUE_SETTINGS_STORED_KEY) {
        return Ok(None);
    }
    let queue_keys = stored.iter().filter(|(key, _)| *key != QUEUE_SETTINGS_STORED_KEY);
    let queue_keys =
        queue_keys.filter_map(|(key, value)| Some((key.strip_prefix(QUEUE_SETTING_KEY_PREFIX)?, value.as_str())));
    Ok(Some(ShareConsumerConfig::from_properties(queue_keys)?.group_id(name)))
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Wake, Waker};

    use super::*;
    use crate::broker::Broker;
    use crate::queue::QueueConfig;
    use crate::sync::Mutex;

    /// A waker that records, for each wake-up, whether the settings lock was held.
    struct LockProbe {
        groups: Arc<ShareGroups>,
        was_locked: Mutex<Vec<bool>>,
    }

    impl Wake for LockProbe {
        fn wake(self: Arc<Self>) {
            self.was_locked
                .lock()
                .push(self.groups.context.settings.alter_lock.try_lock_with(|lock| lock.try_lock()).is_none());
        }
    }

    /// The first queue of a directory creates internal topics under that lock, which wakes subscribed consumers.
    #[test]
    fn creating_internal_topics_wakes_tasks_outside_the_settings_lock() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let mut consumer = broker.share_consumer(ShareConsumerConfig::new().group_id("g")).unwrap();
        consumer.subscribe(&["later"]).unwrap();
        let groups = Arc::clone(&broker.engine().share_groups);
        let probe = Arc::new(LockProbe { groups, was_locked: Mutex::default() });
        let waker = Waker::from(Arc::clone(&probe));
        let mut poll = pin!(consumer.poll_async(std::time::Duration::from_secs(3600)));
        for _ in 0..2 {
            assert!(poll.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        }
        probe.was_locked.lock().clear();
        probe.groups.join_queue("mails", None).unwrap();
        assert_eq!(*probe.was_locked.lock(), [false]);
    }

    /// A waker that opened a queue under that lock would deadlock.
    #[test]
    fn opening_a_queue_wakes_workers_outside_the_settings_lock() {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::open(dir.path()).unwrap();
        let queue = broker.queue("mails").unwrap();
        for config in [None, Some(QueueConfig::new().max_attempts(9))] {
            let groups = Arc::clone(&broker.engine().share_groups);
            let probe = Arc::new(LockProbe { groups, was_locked: Mutex::default() });
            let waker = Waker::from(Arc::clone(&probe));
            let mut take = pin!(queue.take_async());
            // The first poll may only yield, and wake the task itself.
            for _ in 0..2 {
                assert!(take.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            }
            probe.was_locked.lock().clear();

            match config {
                None => broker.queue("mails").unwrap(),
                Some(config) => broker.queue_with("mails", config).unwrap(),
            };
            assert_eq!(*probe.was_locked.lock(), [false]);
        }
    }
}
