//! Group configurations. Only share groups have settings.

use super::configs::{DEFAULT_CONFIG_SOURCE, DELETE, SET};
use crate::collections::SortedMap;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::DescribeConfigsResourceResult as Entry;
use crate::server::protocol::wire::incremental_alter_configs_request::AlterableConfig;
use crate::server::protocol::{ApiError, text};
use crate::server::resource_limits::IdPermit;
use crate::server::threads::WorkQueue;
use crate::share::wire::DEAD_LETTER_TOPIC_KEY;
use crate::topic::TopicTotals;

/// The value of Kafka's `ConfigSource` for a setting that was set on a group.
const DYNAMIC_GROUP_CONFIG: i8 = 8;

pub(super) fn describe(client: &Client, group: &str) -> Result<Vec<Entry>, ApiError> {
    client.authorize(Operation::DescribeConfigs, Resource::Group(group))?;
    let settings = client.engine().share_groups.settings(group, client.server_context.share_group_members.timing())?;
    let entries = settings.into_iter().map(|setting| Entry {
        name: text(setting.key),
        value: Some(text(setting.value)),
        config_source: if setting.is_default { DEFAULT_CONFIG_SOURCE } else { DYNAMIC_GROUP_CONFIG },
        ..Default::default()
    });
    Ok(entries.collect())
}

pub(super) fn alter(
    client: &Client,
    group: &str,
    requested: &[AlterableConfig],
    validate_only: bool,
) -> Result<(), ApiError> {
    client.authorize(Operation::AlterConfigs, Resource::Group(group))?;
    let mut changes = SortedMap::new();
    for AlterableConfig { name, config_operation, value, .. } in requested {
        let value = match (*config_operation, value) {
            (DELETE, _) => None,
            (SET, Some(value)) => Some(value.as_str().trim()),
            _ => {
                return Err(ApiError::invalid_config(format!("{name} can only be set to a value or deleted")));
            }
        };
        if changes.insert(name.as_str(), value).is_some() {
            return Err(ApiError::invalid_request(format!("the request changes the setting {name} more than once")));
        }
    }
    // Require write (and, if needed, create) permission on the dead-letter topic. Otherwise a client that may configure
    // a group could use dead letters to write to, or create, any topic.
    if let Some(topic) = changes.get(DEAD_LETTER_TOPIC_KEY).copied().flatten().filter(|topic| !topic.is_empty()) {
        client.authorize(Operation::Write, Resource::Topic(topic))?;
        if client.engine().topics.get(topic).is_err() {
            client.authorize(Operation::Create, Resource::Topic(topic))?;
            client.lock_topic_growth().check(TopicTotals { topics: 1, partitions: 1, settings_bytes: 0 })?;
        }
    }
    let _permit = if changes.values().any(Option::is_some) { admit_settings(client, group)? } else { None };
    // A change to `share.order=key` reads the keys of all unfinished records.
    let _decompressing = client.server_context.work_queues.enter_blocking(WorkQueue::Decompression);
    let timing = client.server_context.share_group_members.timing();
    Ok(client.engine().share_groups.alter_settings(group, &changes, timing, validate_only)?)
}

/// Applies `max.groups` to a group that gets its first settings. Groups that have only settings count here too.
fn admit_settings<'c>(client: &'c Client, group: &str) -> Result<Option<IdPermit<'c>>, ApiError> {
    let configured = client.engine().share_groups.groups_with_settings()?;
    if configured.iter().any(|name| name == group) {
        return Ok(None);
    }
    let uncounted = configured.iter().filter(|name| !client.engine().coordinator.has_group(name)).count();
    client.admit_group_besides(group, uncounted).map(Some)
}
