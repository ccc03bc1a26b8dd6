//! Handlers for configurations. Topic and group settings can be changed; broker settings are read-only.
//!
//! A topic stores a value for every key. A value is reported as set for the topic if it was given explicitly, or if it
//! differs from the server's default, as in topics that an older release created.

use std::cell::Cell;

use super::broker_configs::broker_settings;
use super::group_configs;
use super::metadata::{find_topic, visible_topic_names};
use crate::collections::SortedMap;
use crate::config::{BrokerConfig, ServerConfig, TopicConfig};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::DescribeConfigsResourceResult as Entry;
use crate::server::protocol::wire::incremental_alter_configs_request::AlterableConfig;
use crate::server::protocol::{
    ApiError, Disconnect, KafkaString, RequestHeader, check_count_and_deduplicate, check_item_count, message, text,
    wire,
};
use crate::topic::TopicTotals;

// Values of Kafka's `ConfigResource.Type`: the kind of resource that a setting belongs to.
const RESOURCE_TYPE_TOPIC: i8 = 2;
const RESOURCE_TYPE_BROKER: i8 = 4;
const RESOURCE_TYPE_GROUP: i8 = 32;

// Values of Kafka's `ConfigSource`: where a setting's value comes from.
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const STATIC_BROKER_CONFIG: i8 = 4;
pub(super) const DEFAULT_CONFIG_SOURCE: i8 = 5;

// Values of Kafka's `AlterConfigOp.OpType`: the operations of `IncrementalAlterConfigs`.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Kafka's defaults for its topic settings that have no effect here.
const DEFAULTS_WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("file.delete.delay.ms", "60000"),
    ("follower.replication.throttled.replicas", ""),
    ("leader.replication.throttled.replicas", ""),
    ("local.retention.bytes", "-2"),
    ("local.retention.ms", "-2"),
    ("min.insync.replicas", "1"),
    ("remote.log.copy.disable", "false"),
    ("remote.log.delete.on.disable", "false"),
    ("remote.storage.enable", "false"),
    ("segment.index.bytes", "10485760"),
    ("unclean.leader.election.enable", "false"),
];

/// The topic settings whose values are comma-separated lists.
const TOPIC_LIST_KEYS: [&str; 3] =
    ["cleanup.policy", "follower.replication.throttled.replicas", "leader.replication.throttled.replicas"];

/// A topic's explicit settings can grow to this length even if `store.max.bytes` is reached.
const SHORT_SETTINGS_BYTES: usize = 1024;

type Settings<'a> = SortedMap<&'a str, String>;

pub(super) fn describe_configs(
    client: &Client,
    request: wire::DescribeConfigsRequestData,
) -> Result<wire::DescribeConfigsResponseData, Disconnect> {
    let resources = check_count_and_deduplicate(request.resources, |requested| {
        (requested.resource_type, requested.resource_name.clone())
    })?;
    let results = resources.into_iter().map(|requested| {
        let wire::DescribeConfigsResource { resource_type, resource_name, configuration_keys, .. } = requested;
        let described = describe(client, resource_type, resource_name.as_str());
        let (mut configs, ApiError { error_code, error_message }) = ApiError::split(described);
        configs.retain(|entry| {
            configuration_keys.as_ref().is_none_or(|keys| keys.is_empty() || keys.contains(&entry.name))
        });
        for entry in configs.iter_mut().filter(|_| request.include_synonyms) {
            let (name, value, source) = (entry.name.clone(), entry.value.clone(), entry.config_source);
            entry.synonyms = vec![message!(wire::DescribeConfigsSynonym { name, value, source })];
        }
        message!(wire::DescribeConfigsResult { error_code, error_message, resource_type, resource_name, configs })
    });
    Ok(message!(wire::DescribeConfigsResponseData { results: results.collect() }))
}

fn describe(client: &Client, resource_type: i8, name: &str) -> Result<Vec<Entry>, ApiError> {
    match resource_type {
        RESOURCE_TYPE_TOPIC => {
            Ok(describe_topic(client, find_topic(client, Operation::DescribeConfigs, name)?.config()))
        }
        RESOURCE_TYPE_BROKER => describe_broker(client, name),
        RESOURCE_TYPE_GROUP => group_configs::describe(client, name),
        _ => Err(ApiError::invalid_request("this resource type has no configuration on this server")),
    }
}

pub(super) fn describe_topic(client: &Client, config: &TopicConfig) -> Vec<Entry> {
    let explicit = Settings::from_iter(config.explicit_properties());
    let inherited = topic_settings(client.server_context.config.get_topic_defaults());
    let built_in = topic_settings(&TopicConfig::new());
    let entry = |(name, value): (&'static str, String)| {
        let source = match Some(&value) {
            value if explicit.contains_key(name) || inherited.get(name) != value => DYNAMIC_TOPIC_CONFIG,
            value if built_in.get(name) != value => STATIC_BROKER_CONFIG,
            _ => DEFAULT_CONFIG_SOURCE,
        };
        to_config_entry(name, value, source)
    };
    topic_settings(config).into_iter().map(entry).collect()
}

fn topic_settings(config: &TopicConfig) -> Settings<'static> {
    let without_effect = DEFAULTS_WITHOUT_EFFECT.iter().map(|(name, value)| (*name, (*value).to_owned()));
    without_effect.chain(config.to_properties()).chain(config.explicit_properties()).collect()
}

fn describe_broker(client: &Client, name: &str) -> Result<Vec<Entry>, ApiError> {
    client.authorize(Operation::DescribeConfigs, Resource::Cluster)?;
    let id = client.server_context.node_id.to_string();
    if name.is_empty() {
        return Ok(Vec::new()); // the cluster-wide dynamic settings: there are none
    } else if name != id {
        return Err(ApiError::invalid_request(format!("unknown broker: the only broker has id {id}")));
    }
    let defaults = broker_settings(&BrokerConfig::new(), &ServerConfig::new());
    let mut settings = broker_settings(&client.engine().config, &client.server_context.config);
    let dir = client.engine().topics.dir().to_string_lossy().into_owned();
    settings.extend([("node.id", id.clone()), ("broker.id", id), ("log.dir", dir.clone()), ("log.dirs", dir)]);
    settings.entry("advertised.listeners").or_insert_with(|| client.server_address.to_string());
    let entry = |(name, value): (&'static str, String)| {
        let source = if defaults.get(name) == Some(&value) { DEFAULT_CONFIG_SOURCE } else { STATIC_BROKER_CONFIG };
        Entry { read_only: true, ..to_config_entry(name, value, source) }
    };
    Ok(settings.into_iter().map(entry).collect())
}

fn to_config_entry(name: &'static str, value: String, config_source: i8) -> Entry {
    message!(Entry {
        config_type: config_type_code(name, &value),
        config_source,
        name: KafkaString::from_static(name),
        value: Some(text(value))
    })
}

/// Infers Kafka's `ConfigType` from a value. Every integer is reported as `LONG`.
fn config_type_code(name: &str, value: &str) -> i8 {
    const BOOLEAN: i8 = 1;
    const STRING: i8 = 2;
    const LONG: i8 = 5;
    const DOUBLE: i8 = 6;
    const LIST: i8 = 7;
    match name {
        "log.cleanup.policy" | "log.dirs" | "listeners" | "advertised.listeners" => LIST,
        _ if TOPIC_LIST_KEYS.contains(&name) => LIST,
        _ if value.parse::<bool>().is_ok() => BOOLEAN,
        _ if value.parse::<i64>().is_ok() => LONG,
        _ if value.parse::<f64>().is_ok() => DOUBLE,
        _ => STRING,
    }
}

/// Replaces all settings of each resource.
pub(super) fn alter_configs(
    client: &Client,
    request: wire::AlterConfigsRequestData,
) -> Result<wire::AlterConfigsResponseData, Disconnect> {
    use wire::alter_configs_response::AlterConfigsResourceResponse as Response;
    check_item_count(request.resources.iter().map(|requested| requested.configs.len()))?;
    let responses = request.resources.into_iter().map(|requested| {
        let (resource_type, resource_name) = (requested.resource_type, requested.resource_name);
        let change = |_: &_| {
            default_topic_config_with(client, requested.configs.iter().map(|config| (&config.name, &config.value)))
        };
        let altered = alter(client, resource_type, resource_name.as_str(), request.validate_only, change);
        let ApiError { error_code, error_message } = ApiError::from_result(altered);
        message!(Response { error_code, error_message, resource_type, resource_name })
    });
    Ok(message!(wire::AlterConfigsResponseData { responses: responses.collect() }))
}

/// Changes individual settings of each resource.
pub(super) fn incremental_alter_configs(
    client: &Client,
    request: wire::IncrementalAlterConfigsRequestData,
) -> Result<wire::IncrementalAlterConfigsResponseData, Disconnect> {
    use wire::incremental_alter_configs_response::AlterConfigsResourceResponse as Response;
    check_item_count(request.resources.iter().map(|requested| requested.configs.len()))?;
    let responses = request.resources.into_iter().map(|requested| {
        let (resource_type, resource_name) = (requested.resource_type, requested.resource_name);
        let change = |current: &_| apply_config_changes(client, current, &requested.configs);
        let altered = match resource_type {
            RESOURCE_TYPE_GROUP => {
                group_configs::alter(client, resource_name.as_str(), &requested.configs, request.validate_only)
            }
            _ => alter(client, resource_type, resource_name.as_str(), request.validate_only, change),
        };
        let ApiError { error_code, error_message } = ApiError::from_result(altered);
        message!(Response { error_code, error_message, resource_type, resource_name })
    });
    Ok(message!(wire::IncrementalAlterConfigsResponseData { responses: responses.collect() }))
}

fn alter(
    client: &Client,
    resource_type: i8,
    name: &str,
    validate_only: bool,
    change: impl Fn(&TopicConfig) -> Result<TopicConfig, ApiError>,
) -> Result<(), ApiError> {
    if resource_type == RESOURCE_TYPE_GROUP {
        return Err(ApiError::invalid_request("group settings can only be changed with IncrementalAlterConfigs"));
    }
    if resource_type != RESOURCE_TYPE_TOPIC {
        return Err(ApiError::invalid_request("these settings cannot be changed while the server runs"));
    }
    let topic = find_topic(client, Operation::AlterConfigs, name)?;
    let config = change(topic.config())?;
    client.engine().check_topic_is_mutable(name)?;
    let settings_bytes = config.explicit_value_bytes().saturating_sub(topic.config().explicit_value_bytes());
    // Short settings fit into the blocks that the topic has anyway. They may be needed to free space.
    if SHORT_SETTINGS_BYTES < config.explicit_value_bytes() && 0 < settings_bytes {
        client.lock_topic_growth().check(TopicTotals { settings_bytes, ..TopicTotals::default() })?;
    }
    if validate_only {
        return Ok(());
    }
    // Storing `config` would undo any change that another thread has made since.
    let refusal = Cell::new(None);
    let apply = |current: &_| Ok(change(current).map_err(|error| refusal.set(Some(error))).ok());
    client.engine().topics.alter_with(name, &apply)?;
    refusal.take().map_or(Ok(()), Err)
}

/// Returns the server's default topic configuration with the `given` settings applied.
pub(super) fn default_topic_config_with<'a>(
    client: &Client,
    given: impl Iterator<Item = (&'a KafkaString, &'a Option<KafkaString>)>,
) -> Result<TopicConfig, ApiError> {
    let mut settings = Settings::new();
    for (name, value) in given {
        settings.insert(name.as_str(), value.as_ref().ok_or_else(|| missing_value_error(name))?.to_string());
    }
    with_settings(client, client.server_context.config.get_topic_defaults().clone(), &settings)
}

fn apply_config_changes(
    client: &Client,
    current: &TopicConfig,
    changes: &[AlterableConfig],
) -> Result<TopicConfig, ApiError> {
    let (mut config, former_settings, mut settings) = (current.clone(), topic_settings(current), Settings::new());
    let mut seen = std::collections::HashSet::new();
    for change in changes {
        let name = change.name.as_str();
        if !seen.insert(name) {
            return Err(ApiError::invalid_request(format!("the request changes the setting {name} more than once")));
        }
        match (change.config_operation, change.value.as_ref().map(KafkaString::as_str)) {
            (DELETE, _) => config = config.inheriting(name, client.server_context.config.get_topic_defaults()),
            (_, None) => return Err(missing_value_error(&change.name)),
            (SET, Some(value)) => _ = settings.insert(name, value.to_owned()),
            (operation @ (APPEND | SUBTRACT), Some(value)) if TOPIC_LIST_KEYS.contains(&name) => {
                let former = former_settings.get(name).map_or("", String::as_str);
                let given: Vec<_> = value.split(',').map(str::trim).collect();
                let mut list: Vec<_> = former.split_terminator(',').filter(|item| !given.contains(item)).collect();
                list.extend(given.into_iter().filter(|_| operation == APPEND));
                settings.insert(name, list.join(","));
            }
            _ => {
                return Err(ApiError::invalid_config(format!(
                    "unsupported operation for the setting {name}: it can only be set or deleted"
                )));
            }
        }
    }
    with_settings(client, config, &settings)
}

fn with_settings(client: &Client, config: TopicConfig, settings: &Settings<'_>) -> Result<TopicConfig, ApiError> {
    let is_lenient = client.server_context.config.get_any_replication_factor();
    let settings = settings.iter().map(|(name, value)| (*name, value.as_str()));
    Ok(config
        .with_properties_allowing(settings, |name, value| is_lenient && TopicConfig::needs_cluster(name, value))?)
}

fn missing_value_error(name: &KafkaString) -> ApiError {
    ApiError::invalid_config(format!("{name} needs a value"))
}

pub(super) fn list_config_resources(
    client: &Client,
    header: &RequestHeader,
    request: wire::ListConfigResourcesRequestData,
) -> Result<wire::ListConfigResourcesResponseData, Disconnect> {
    let allowed = client.authorize(Operation::DescribeConfigs, Resource::Cluster);
    let kinds = &request.resource_types;
    // Version 0 lists only client metrics subscriptions, and this server has none.
    let is_requested = |kind| allowed.is_ok() && 0 < header.version && (kinds.is_empty() || kinds.contains(&kind));
    let resource =
        |resource_type, name: &str| message!(wire::ConfigResource { resource_type, resource_name: text(name) });
    let mut config_resources = Vec::from_iter(
        is_requested(RESOURCE_TYPE_BROKER)
            .then(|| resource(RESOURCE_TYPE_BROKER, &client.server_context.node_id.to_string())),
    );
    if is_requested(RESOURCE_TYPE_TOPIC) {
        config_resources.extend(visible_topic_names(client).iter().map(|name| resource(RESOURCE_TYPE_TOPIC, name)));
    }
    let share_groups = &client.engine().share_groups;
    let groups = if is_requested(RESOURCE_TYPE_GROUP) { share_groups.groups_with_settings() } else { Ok(Vec::new()) };
    config_resources.extend(groups.iter().flatten().map(|group| resource(RESOURCE_TYPE_GROUP, group)));
    let error_code = ApiError::code_of(allowed.and(groups.map_err(ApiError::from)));
    Ok(message!(wire::ListConfigResourcesResponseData { error_code, config_resources }))
}
