//! Group configurations. Only share groups have settings.

use std::collections::BTreeMap;

use super::configs::{DEFAULT, DELETE, SET};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::DescribeConfigsResourceResult as Entry;
use crate::server::protocol::wire::incremental_alter_configs_request::AlterableConfig;
use crate::server::protocol::{ErrorCode, Refused, text};
use crate::share::wire::DEAD_LETTER_KEY;

/// Kafka's `ConfigSource`.
const SET_FOR_GROUP: i8 = 8;

pub(super) fn describe(client: &Client, group: &str) -> Result<Vec<Entry>, Refused> {
    client.check(Operation::DescribeConfigs, Resource::Group(group))?;
    let settings = client.engine().shares.settings(group, client.node.share_members.timing())?;
    let entries = settings.into_iter().map(|setting| Entry {
        name: text(setting.key),
        value: Some(text(setting.value)),
        config_source: if setting.is_default { DEFAULT } else { SET_FOR_GROUP },
        ..Default::default()
    });
    Ok(entries.collect())
}

pub(super) fn alter(
    client: &Client,
    group: &str,
    asked: &[AlterableConfig],
    validate_only: bool,
) -> Result<(), Refused> {
    client.check(Operation::AlterConfigs, Resource::Group(group))?;
    let mut changes = BTreeMap::new();
    for AlterableConfig { name, config_operation, value, .. } in asked {
        let value = match (*config_operation, value) {
            (DELETE, _) => None,
            (SET, Some(value)) => Some(value.as_str().trim()),
            _ => {
                return Err(Refused::new(
                    ErrorCode::InvalidConfig,
                    format!("{name} can only be set to a value or deleted"),
                ));
            }
        };
        if changes.insert(name.as_str(), value).is_some() {
            return Err(Refused::new(ErrorCode::InvalidRequest, format!("{name} is changed more than once")));
        }
    }
    // Otherwise a client that may configure a group could use dead letters to write to, or create, any topic.
    if let Some(topic) = changes.get(DEAD_LETTER_KEY).copied().flatten().filter(|topic| !topic.is_empty()) {
        client.check(Operation::Write, Resource::Topic(topic))?;
        if client.engine().topics.get(topic).is_err() {
            client.check(Operation::Create, Resource::Topic(topic))?;
        }
    }
    Ok(client.engine().shares.alter_settings(group, &changes, client.node.share_members.timing(), validate_only)?)
}
