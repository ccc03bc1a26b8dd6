//! Group settings that administrators set through the server (Kafka's `GroupConfig`).
//!
//! These settings are [stored](crate::share::settings::stored). They can be set before the group exists, and they
//! outlive it. The settings of local members take precedence, because they are part of the application's code.

use std::time::Duration;

use crate::collections::SortedMap;
use crate::config::{ShareConsumerConfig, invalid_config_error};
use crate::error::Result;
use crate::share::groups::{DEAD_LETTER_TOPIC_KEY, ShareGroups, check_dead_letter_topic};
use crate::share::settings::queue::{self, IN_PROCESS_SETTING_KEY_PREFIX as LOCAL, QUEUE_SETTING_KEY_PREFIX as QUEUE};
use crate::share::settings::rules::GroupRules;
use crate::share::settings::stored::{SettingsMap, to_text};
use crate::share::wakeups::DeferredWakeups;
use crate::sync::Arc;

const SESSION_TIMEOUT_KEY: &str = "share.session.timeout.ms";
const HEARTBEAT_INTERVAL_KEY: &str = "share.heartbeat.interval.ms";

/// The size limit in bytes for the settings of all groups together. The limit for one value is the length of a topic
/// name.
const SETTINGS_BYTES_MAX: usize = 1 << 20;
const VALUE_LEN_MAX: usize = 249;

/// The heartbeat interval and the session timeout of remote members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeartbeatTiming {
    pub(crate) heartbeat_interval: Duration,
    pub(crate) session_timeout: Duration,
}

/// The effective value of one setting for a group.
#[derive(Debug)]
pub(crate) struct GroupSetting {
    pub(crate) key: &'static str,
    pub(crate) value: String,
    pub(crate) is_default: bool,
}

impl ShareGroups {
    /// Returns all effective settings of a group, which need not exist.
    pub(crate) fn settings(&self, name: &str, defaults: HeartbeatTiming) -> Result<Vec<GroupSetting>> {
        let stored = self.context.settings_of(name)?;
        let (config, timing) = self.effective_config(name, &stored, defaults)?;
        let default_values = alterable_settings(&build_config(name, [], &SettingsMap::new())?, defaults);
        let describe = |(key, value): (&'static str, String)| {
            let is_default = !stored.contains_key(key) && default_values.get(key) == Some(&value);
            GroupSetting { key, value, is_default }
        };
        Ok(alterable_settings(&config, timing).into_iter().map(describe).collect())
    }

    /// Returns the configuration that a remote member of the group would get now.
    pub(super) fn current_config(&self, name: &str, defaults: HeartbeatTiming) -> Result<ShareConsumerConfig> {
        let stored = self.context.settings_of(name)?;
        self.effective_config(name, &stored, defaults).map(|(config, _)| config)
    }

    /// Returns the names of the groups that have stored settings other than queue settings.
    pub(crate) fn groups_with_settings(&self) -> Result<Vec<String>> {
        let known = self.context.read_settings()?;
        let is_set = |text: &str| text.lines().any(|line| !line.starts_with(QUEUE));
        Ok(known.iter().filter(|(_, text)| is_set(text)).map(|(name, _)| name.clone()).collect())
    }

    /// Sets keys of a group, or removes them for `None`, either all or none. The change is durable and in effect on
    /// return.
    ///
    /// # Errors
    ///
    /// `InvalidConfig` for an invalid key or value, or a value that conflicts with the group's local members. Also disk
    /// errors.
    pub(crate) fn alter_settings(
        &self,
        name: &str,
        changes: &SortedMap<&str, Option<&str>>,
        defaults: HeartbeatTiming,
        validate_only: bool,
    ) -> Result<()> {
        let mut wakeups = DeferredWakeups::default(); // dropped after the lock
        let _altering = self.context.settings.alter_lock.lock();
        let mut stored = self.context.settings_of(name)?;
        let default_values = alterable_settings(&ShareConsumerConfig::new(), defaults);
        for (key, value) in changes {
            let text = value.unwrap_or_default();
            if !default_values.contains_key(key) {
                return Err(invalid_config_error(
                    key,
                    text,
                    "a share group setting; other kinds of groups have no per-group settings",
                ));
            }
            if VALUE_LEN_MAX < text.len() || text.contains(char::is_control) {
                return Err(invalid_config_error(key, "", "one line of at most 249 bytes"));
            }
            match value {
                Some(_) => stored.insert((*key).to_owned(), text.to_owned()),
                None => stored.remove(*key),
            };
        }
        let requested = build_config(name, [], &stored)?;
        check_dead_letter_topic(&requested)?;
        let (config, timing) = self.effective_config(name, &stored, defaults)?;
        if timing.session_timeout <= timing.heartbeat_interval {
            let value = timing.heartbeat_interval.as_millis().to_string();
            return Err(invalid_config_error(HEARTBEAT_INTERVAL_KEY, &value, "less than share.session.timeout.ms"));
        }
        let [requested, effective] = [&requested, &config].map(|config| alterable_settings(config, timing));
        let mut set = changes.iter().filter_map(|(key, value)| Some((*key, (*value)?)));
        if let Some((key, value)) = set.find(|(key, _)| requested.get(key) != effective.get(key)) {
            return Err(invalid_config_error(
                key,
                value,
                "the same value that the group's in-process consumers use; change the setting in the \
                 application that embeds the broker",
            ));
        }
        if validate_only {
            return Ok(());
        }
        self.store_settings_within_size_limit(name, &stored)?;
        self.find(name)
            .map_or(Ok(()), |group| group.apply_rules_if_all_members_remote(GroupRules::new(&config), &mut wakeups))
    }

    /// Returns the settings for a remote member of a group. Settings inherited from local members are stored, because
    /// the remote member may join first after a restart.
    pub(super) fn config_for_remote_member(
        &self,
        name: &str,
        defaults: HeartbeatTiming,
    ) -> Result<(ShareConsumerConfig, HeartbeatTiming)> {
        let altering = self.context.settings.alter_lock.try_lock_with(|lock| lock.try_lock());
        let stored = self.context.settings_of(name)?;
        let merged = self.merge_in_process_member_settings(name, &stored).0;
        // Store the merged settings if they have changed. A failure is only logged, and the next heartbeat tries again.
        // A full disk must not keep consumers from joining, because their progress frees space.
        if altering.is_some()
            && merged != stored
            && let Err(error) = self.store_settings_within_size_limit(name, &merged)
        {
            tracing::warn!(
                group = name,
                "cannot store the share group settings of in-process consumers for use by network clients: {error}"
            );
        }
        self.effective_config(name, &merged, defaults)
    }

    fn store_settings_within_size_limit(&self, name: &str, settings: &SettingsMap) -> Result<()> {
        let known = self.context.read_settings()?;
        let others = known.iter().filter(|(other, _)| *other != name);
        let others_len: usize = others.map(|(other, text)| other.len() + text.len()).sum();
        drop(known);
        if !settings.is_empty() && SETTINGS_BYTES_MAX < others_len + name.len() + to_text(settings).len() {
            return Err(invalid_config_error(
                "group.id",
                name,
                "at most 1 MiB of settings for all groups together; delete the settings of other groups",
            ));
        }
        self.context.store_settings(name, settings)
    }

    /// Returns the stored settings merged with the most recent settings of local members, and whether the group
    /// currently has a local member.
    fn merge_in_process_member_settings(&self, name: &str, stored: &SettingsMap) -> (SettingsMap, bool) {
        let (local, has_local) = self.find(name).map(|group| group.in_process_member_rules()).unwrap_or_default();
        let of_queue = || Some(Arc::new(GroupRules::new(&queue::decode(name, stored).ok()??)));
        let local = local.or_else(of_queue);
        let mut all = stored.clone();
        if let Some(rules) = local {
            all.retain(|key, _| !key.starts_with(LOCAL));
            all.extend(
                rules.settings_as_key_values.iter().map(|(key, value)| (format!("{LOCAL}{key}"), value.clone())),
            );
        }
        (all, has_local)
    }

    /// Computes the effective settings. Those of local members still apply after they have left, unless a stored
    /// setting overrides them.
    fn effective_config(
        &self,
        name: &str,
        stored: &SettingsMap,
        defaults: HeartbeatTiming,
    ) -> Result<(ShareConsumerConfig, HeartbeatTiming)> {
        let (all, has_local) = self.merge_in_process_member_settings(name, stored);
        let local = all.iter().filter_map(|(key, value)| Some((key.strip_prefix(LOCAL)?, value.as_str())));
        let nothing = SettingsMap::new();
        let config = build_config(name, local, if has_local { &nothing } else { stored })?;
        let time = |key, default| match stored.get(key).map(|text| (text, text.parse())) {
            None => Ok(default),
            Some((_, Ok(millis @ 1..=3_600_000))) => Ok(Duration::from_millis(millis)),
            Some((text, _)) => Err(invalid_config_error(key, text, "1 to 3600000 milliseconds")),
        };
        let heartbeat_interval = time(HEARTBEAT_INTERVAL_KEY, defaults.heartbeat_interval)?;
        Ok((
            config,
            HeartbeatTiming {
                heartbeat_interval,
                session_timeout: time(SESSION_TIMEOUT_KEY, defaults.session_timeout)?,
            },
        ))
    }
}

fn build_config<'a>(
    name: &str,
    base: impl IntoIterator<Item = (&'a str, &'a str)>,
    stored: &'a SettingsMap,
) -> Result<ShareConsumerConfig> {
    let stored = stored.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let stored = stored
        .filter(|(key, _)| ![SESSION_TIMEOUT_KEY, HEARTBEAT_INTERVAL_KEY].contains(key) && !key.starts_with(LOCAL));
    let stored = stored.filter(|(key, _)| !key.starts_with(QUEUE));
    let mut all = SortedMap::from_iter(base);
    if all.is_empty() {
        all.insert(DEAD_LETTER_TOPIC_KEY, ""); // as in Kafka: read access must not allow creating and filling a topic
    }
    all.extend(stored);
    let config = ShareConsumerConfig::from_properties(all)?.group_id(name);
    config.check().map(|()| config)
}

/// Returns the keys that administrators can set, with their values.
fn alterable_settings(config: &ShareConsumerConfig, timing: HeartbeatTiming) -> SortedMap<&'static str, String> {
    let mut all: SortedMap<_, _> = config.group_properties().into_iter().collect();
    all.remove("share.topic.order"); // the topics of a remote member have no order
    all.insert(DEAD_LETTER_TOPIC_KEY, config.get_dead_letter_topic().unwrap_or_default());
    all.insert(SESSION_TIMEOUT_KEY, timing.session_timeout.as_millis().to_string());
    all.insert(HEARTBEAT_INTERVAL_KEY, timing.heartbeat_interval.as_millis().to_string());
    all
}
