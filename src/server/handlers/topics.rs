//! Handlers that create and delete topics and add partitions. Each change is durable before the response is sent.

use std::collections::HashSet;

use super::configs::{default_topic_config_with, describe_topic};
use super::metadata::{find_topic, find_topic_by_id};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, KafkaString, KafkaUuid, MAX_REQUEST_ITEMS, check_count_and_deduplicate, message,
    text, wire,
};
use crate::server::resource_limits::TopicGrowthGuard;
use crate::topic::{MAX_PARTITIONS, TopicTotals};

/// Tracks what one `CreateTopics` or `CreatePartitions` request may still create.
struct PartitionCreationBudget<'c> {
    limits: TopicGrowthGuard<'c>,
    /// Topic names that occur more than once in the request, and are rejected as ambiguous.
    duplicate_topic_names: HashSet<KafkaString>,
    remaining_partitions: usize,
    /// For a `validate_only` request, what it would have created so far.
    validated: Option<TopicTotals>,
}

impl<'c> PartitionCreationBudget<'c> {
    fn new<'a>(client: &'c Client, names: impl Iterator<Item = &'a KafkaString>, validate_only: bool) -> Self {
        let mut seen = HashSet::new();
        let duplicate_topic_names = names.take(MAX_REQUEST_ITEMS).filter(|name| !seen.insert(*name)).cloned().collect();
        PartitionCreationBudget {
            limits: client.lock_topic_growth(),
            duplicate_topic_names,
            remaining_partitions: MAX_REQUEST_ITEMS,
            validated: validate_only.then(TopicTotals::default),
        }
    }

    /// Subtracts `growth` from what the request may still create, or fails if that exceeds a limit or the request names
    /// the topic twice. Returns whether to actually create it, which is `false` for a `validate_only` request.
    fn charge(&mut self, name: &KafkaString, growth: TopicTotals) -> Result<bool, ApiError> {
        if self.duplicate_topic_names.contains(name) {
            return Err(ApiError::invalid_request("the request names this topic more than once"));
        }
        let too_many = || {
            ApiError::new(
                ErrorCode::PolicyViolation,
                format!("one request can create at most {MAX_REQUEST_ITEMS} partitions"),
            )
        };
        let remaining_partitions = self.remaining_partitions.checked_sub(growth.partitions).ok_or_else(too_many)?;
        let growth = growth.plus(self.validated.unwrap_or_default());
        self.limits.check(growth)?;
        (self.remaining_partitions, self.validated) = (remaining_partitions, self.validated.and(Some(growth)));
        Ok(self.validated.is_none())
    }
}

pub(super) fn create_topics(
    client: &Client,
    request: wire::CreateTopicsRequestData,
) -> Result<wire::CreateTopicsResponseData, Disconnect> {
    let mut budget =
        PartitionCreationBudget::new(client, request.topics.iter().map(|topic| &topic.name), request.validate_only);
    let topics =
        check_count_and_deduplicate(request.topics, |topic| topic.name.clone())?.into_iter().map(|requested| {
            let result =
                create(client, &requested, &mut budget).unwrap_or_else(|ApiError { error_code, error_message }| {
                    message!(wire::CreatableTopicResult { error_code, error_message, configs: Some(Vec::new()) })
                });
            wire::CreatableTopicResult { name: requested.name, ..result }
        });
    Ok(message!(wire::CreateTopicsResponseData { topics: topics.collect() }))
}

fn create(
    client: &Client,
    requested: &wire::CreatableTopic,
    budget: &mut PartitionCreationBudget<'_>,
) -> Result<wire::CreatableTopicResult, ApiError> {
    let (engine, name) = (client.engine(), requested.name.as_str());
    client.authorize(Operation::Create, Resource::Topic(name))?;
    let num_partitions = partition_count(client, requested)?;
    let config =
        default_topic_config_with(client, requested.configs.iter().map(|config| (&config.name, &config.value)))?;
    engine.check_topic_is_mutable(name)?;
    engine.topics.check_can_create(name, num_partitions, &config)?;
    let mut result = message!(wire::CreatableTopicResult { num_partitions, replication_factor: 1 });
    let visible = client.authorize(Operation::DescribeConfigs, Resource::Topic(name));
    let configs = describe_topic(client, &config).into_iter().filter(|_| visible.is_ok()).map(|entry| {
        let wire::DescribeConfigsResourceResult { name, value, config_source, .. } = entry;
        message!(wire::CreatableTopicConfigs { name, value, config_source })
    });
    result.configs = Some(configs.collect());
    result.topic_config_error_code = ApiError::code_of(visible);
    if budget.charge(&requested.name, TopicTotals::of_new_topic(num_partitions, &config))? {
        result.topic_id = KafkaUuid::from_uuid(engine.create_topic(name, num_partitions, config)?.id());
        if 1 < requested.replication_factor {
            tracing::warn!(
                "topic {name} has a single replica, although the client requested {}",
                requested.replication_factor
            );
        }
    }
    Ok(result)
}

/// Returns the requested partition count, after checking that this node can host all replicas.
fn partition_count(client: &Client, requested: &wire::CreatableTopic) -> Result<i32, ApiError> {
    let config = &client.server_context.config;
    if requested.assignments.is_empty() {
        let is_accepted = config.get_any_replication_factor() && 0 < requested.replication_factor;
        if !matches!(requested.replication_factor, -1 | 1) && !is_accepted {
            let reason = "the replication factor must be 1, because there is one broker; set any.replication.factor=true \
                 to accept higher values";
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, reason));
        }
        return Ok(if requested.num_partitions == -1 { config.get_num_partitions() } else { requested.num_partitions });
    }
    if (requested.num_partitions, requested.replication_factor) != (-1, -1) {
        let reason = "with a replica assignment, the number of partitions and the replication factor must be -1";
        return Err(ApiError::invalid_request(reason));
    }
    let count = i32::try_from(requested.assignments.len()).unwrap_or(i32::MAX);
    let local = requested.assignments.iter().filter(|partition| accepts_replicas(client, &partition.broker_ids));
    let local: HashSet<_> = local.map(|partition| partition.partition_index).collect();
    if (0..count).all(|number| local.contains(&number)) { Ok(count) } else { Err(invalid_assignment_error(client)) }
}

/// Returns whether a partition may be assigned to `broker_ids`. With `any.replication.factor`, this node stands in for any
/// brokers.
fn accepts_replicas(client: &Client, broker_ids: &[i32]) -> bool {
    let mut seen = HashSet::new();
    match client.server_context.config.get_any_replication_factor() {
        true => !broker_ids.is_empty() && broker_ids.iter().all(|id| 0 <= *id && seen.insert(id)),
        false => broker_ids == [client.server_context.node_id],
    }
}

fn invalid_assignment_error(client: &Client) -> ApiError {
    let reason = format!("each new partition must be assigned to broker {} only", client.server_context.node_id);
    ApiError::new(ErrorCode::InvalidReplicaAssignment, reason)
}

pub(super) fn create_partitions(
    client: &Client,
    request: wire::CreatePartitionsRequestData,
) -> Result<wire::CreatePartitionsResponseData, Disconnect> {
    let mut budget =
        PartitionCreationBudget::new(client, request.topics.iter().map(|topic| &topic.name), request.validate_only);
    let results =
        check_count_and_deduplicate(request.topics, |topic| topic.name.clone())?.into_iter().map(|requested| {
            let ApiError { error_code, error_message } =
                ApiError::from_result(add_partitions(client, &requested, &mut budget));
            message!(wire::CreatePartitionsTopicResult { name: requested.name, error_code, error_message })
        });
    Ok(message!(wire::CreatePartitionsResponseData { results: results.collect() }))
}

fn add_partitions(
    client: &Client,
    requested: &wire::CreatePartitionsTopic,
    budget: &mut PartitionCreationBudget<'_>,
) -> Result<(), ApiError> {
    let name = requested.name.as_str();
    let current = find_topic(client, Operation::Alter, name)?.partition_count();
    client.engine().check_topic_is_mutable(name)?;
    if !(current + 1..=MAX_PARTITIONS).contains(&requested.count) {
        let reason = format!(
            "topic {name} already has {current} partitions: request more than that, and at most {MAX_PARTITIONS}"
        );
        return Err(ApiError::new(ErrorCode::InvalidPartitions, reason));
    }
    if let Some(assignments) = requested.assignments.as_ref().filter(|assignments| !assignments.is_empty()) {
        let is_complete = i32::try_from(assignments.len()) == Ok(requested.count - current);
        if !is_complete || !assignments.iter().all(|partition| accepts_replicas(client, &partition.broker_ids)) {
            return Err(invalid_assignment_error(client));
        }
    }
    let partitions = requested.count.abs_diff(current) as usize;
    if budget.charge(&requested.name, TopicTotals { partitions, ..TopicTotals::default() })? {
        client.engine().create_partitions(name, requested.count)?;
    }
    Ok(())
}

pub(super) fn delete_topics(
    client: &Client,
    request: wire::DeleteTopicsRequestData,
) -> Result<wire::DeleteTopicsResponseData, Disconnect> {
    let names = check_count_and_deduplicate(request.topic_names, KafkaString::clone)?;
    let by_name = names.into_iter().map(|name| message!(wire::DeleteTopicState { name: Some(name) }));
    let by_either = check_count_and_deduplicate(request.topics, |topic| (topic.name.clone(), topic.topic_id))?;
    let responses = by_name.chain(by_either).map(|wire::DeleteTopicState { name, topic_id, .. }| {
        let found = match (&name, topic_id.is_nil()) {
            (Some(name), true) => {
                client.authorize(Operation::Delete, Resource::Topic(name.as_str())).map(|()| name.clone())
            }
            (None, false) => find_topic_by_id(client, Operation::Delete, topic_id).map(|topic| text(&**topic.name())),
            _ => Err(ApiError::invalid_request("specify either a topic name or a topic id, not both")),
        };
        let name = found.clone().ok().or(name);
        let id = (!topic_id.is_nil()).then(|| *topic_id.inner());
        let deleted = found.and_then(|name| Ok(client.engine().delete_topic_with_id(name.as_str(), id)?));
        let ApiError { error_code, error_message } = ApiError::from_result(deleted);
        message!(wire::DeletableTopicResult { name, topic_id, error_code, error_message })
    });
    Ok(message!(wire::DeleteTopicsResponseData { responses: responses.collect() }))
}
