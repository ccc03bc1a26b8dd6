//! Handlers that create and delete topics and add partitions. Each change is durable before the response is sent.

use std::collections::HashSet;

use super::configs::{describe_topic, with_settings};
use super::metadata::{find_topic, find_topic_by_id};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{
    Call, Disconnect, ErrorCode, KafkaString, KafkaUuid, Refused, THINGS_MAX, distinct, text, wire,
};
use crate::topic::MAX_PARTITIONS;

/// The limits on the partitions that one request may still create.
struct Allowance {
    /// Topic names that occur more than once in the request, and are rejected as ambiguous.
    repeated: HashSet<KafkaString>,
    partitions: usize,
    validate_only: bool,
}

impl Allowance {
    fn new<'a>(names: impl Iterator<Item = &'a KafkaString>, validate_only: bool) -> Self {
        let mut seen = HashSet::new();
        let repeated = names.take(THINGS_MAX).filter(|name| !seen.insert(*name)).cloned().collect();
        Allowance { repeated, partitions: THINGS_MAX, validate_only }
    }

    /// Charges a topic's new partitions to the budget. Returns `false` if the request only validates.
    fn take(&mut self, name: &KafkaString, partitions: i32) -> Result<bool, Refused> {
        if self.repeated.contains(name) {
            return Err(Refused::new(ErrorCode::InvalidRequest, "the request names this topic more than once"));
        }
        let too_many = || {
            Refused::new(ErrorCode::PolicyViolation, format!("one request can create at most {THINGS_MAX} partitions"))
        };
        self.partitions = self.partitions.checked_sub(partitions.unsigned_abs() as usize).ok_or_else(too_many)?;
        Ok(!self.validate_only)
    }
}

pub(super) fn create_topics(
    client: &Client,
    _: &Call,
    request: wire::CreateTopicsRequestData,
) -> Result<wire::CreateTopicsResponseData, Disconnect> {
    let mut allowance = Allowance::new(request.topics.iter().map(|topic| &topic.name), request.validate_only);
    let topics = distinct(request.topics, |topic| topic.name.clone())?.into_iter().map(|asked| {
        let result = create(client, &asked, &mut allowance).unwrap_or_else(|Refused { error_code, error_message }| {
            wire::CreatableTopicResult { error_code, error_message, configs: Some(Vec::new()), ..Default::default() }
        });
        wire::CreatableTopicResult { name: asked.name, ..result }
    });
    Ok(wire::CreateTopicsResponseData { topics: topics.collect(), ..Default::default() })
}

fn create(
    client: &Client,
    asked: &wire::CreatableTopic,
    allowance: &mut Allowance,
) -> Result<wire::CreatableTopicResult, Refused> {
    let (engine, name) = (client.engine(), asked.name.as_str());
    client.check(Operation::Create, Resource::Topic(name))?;
    let num_partitions = partition_count(client, asked)?;
    let config = with_settings(client, asked.configs.iter().map(|config| (&config.name, &config.value)))?;
    engine.check_change(name)?;
    engine.topics.check_creation(name, num_partitions, &config)?;
    let mut result = wire::CreatableTopicResult { num_partitions, replication_factor: 1, ..Default::default() };
    let visible = client.check(Operation::DescribeConfigs, Resource::Topic(name));
    let configs = describe_topic(client, &config).into_iter().filter(|_| visible.is_ok()).map(|entry| {
        let wire::DescribeConfigsResourceResult { name, value, config_source, .. } = entry;
        wire::CreatableTopicConfigs { name, value, config_source, ..Default::default() }
    });
    result.configs = Some(configs.collect());
    result.topic_config_error_code = Refused::of(visible).error_code;
    if allowance.take(&asked.name, num_partitions)? {
        result.topic_id = KafkaUuid::from_uuid(engine.create_topic(name, num_partitions, config)?.id());
        if 1 < asked.replication_factor {
            tracing::warn!(
                "topic {name} has a single replica, although the client requested {}",
                asked.replication_factor
            );
        }
    }
    Ok(result)
}

/// Returns the requested partition count, after checking that this node can host all replicas.
fn partition_count(client: &Client, asked: &wire::CreatableTopic) -> Result<i32, Refused> {
    let config = &client.node.config;
    if asked.assignments.is_empty() {
        let is_accepted = config.get_any_replication_factor() && 0 < asked.replication_factor;
        if !matches!(asked.replication_factor, -1 | 1) && !is_accepted {
            let reason = "the replication factor must be 1, because there is one broker; set any.replication.factor=true \
                 to accept higher values";
            return Err(Refused::new(ErrorCode::InvalidReplicationFactor, reason));
        }
        return Ok(if asked.num_partitions == -1 { config.get_num_partitions() } else { asked.num_partitions });
    }
    if (asked.num_partitions, asked.replication_factor) != (-1, -1) {
        let reason = "with a replica assignment, the number of partitions and the replication factor must be -1";
        return Err(Refused::new(ErrorCode::InvalidRequest, reason));
    }
    let count = i32::try_from(asked.assignments.len()).unwrap_or(i32::MAX);
    let here = asked.assignments.iter().filter(|partition| partition.broker_ids == [client.node.id]);
    let here: HashSet<_> = here.map(|partition| partition.partition_index).collect();
    if (0..count).all(|number| here.contains(&number)) { Ok(count) } else { Err(not_assigned_here(client)) }
}

fn not_assigned_here(client: &Client) -> Refused {
    let reason = format!("each new partition must be assigned to broker {} only", client.node.id);
    Refused::new(ErrorCode::InvalidReplicaAssignment, reason)
}

pub(super) fn create_partitions(
    client: &Client,
    _: &Call,
    request: wire::CreatePartitionsRequestData,
) -> Result<wire::CreatePartitionsResponseData, Disconnect> {
    let mut allowance = Allowance::new(request.topics.iter().map(|topic| &topic.name), request.validate_only);
    let results = distinct(request.topics, |topic| topic.name.clone())?.into_iter().map(|asked| {
        let Refused { error_code, error_message } = Refused::of(grow(client, &asked, &mut allowance));
        wire::CreatePartitionsTopicResult { name: asked.name, error_code, error_message, ..Default::default() }
    });
    Ok(wire::CreatePartitionsResponseData { results: results.collect(), ..Default::default() })
}

fn grow(client: &Client, asked: &wire::CreatePartitionsTopic, allowance: &mut Allowance) -> Result<(), Refused> {
    let name = asked.name.as_str();
    let present = find_topic(client, Operation::Alter, name)?.partition_count();
    client.engine().check_change(name)?;
    if !(present + 1..=MAX_PARTITIONS).contains(&asked.count) {
        let reason = format!(
            "topic {name} already has {present} partitions: request more than that, and at most {MAX_PARTITIONS}"
        );
        return Err(Refused::new(ErrorCode::InvalidPartitions, reason));
    }
    if let Some(assignments) = asked.assignments.as_ref().filter(|assignments| !assignments.is_empty()) {
        let expected = (present..asked.count).map(|_| std::slice::from_ref(&client.node.id));
        if !assignments.iter().map(|partition| &partition.broker_ids[..]).eq(expected) {
            return Err(not_assigned_here(client));
        }
    }
    if allowance.take(&asked.name, asked.count - present)? {
        client.engine().create_partitions(name, asked.count)?;
    }
    Ok(())
}

pub(super) fn delete_topics(
    client: &Client,
    _: &Call,
    request: wire::DeleteTopicsRequestData,
) -> Result<wire::DeleteTopicsResponseData, Disconnect> {
    let by_name =
        distinct(request.topic_names, KafkaString::clone)?.into_iter().map(|name| (Some(name), KafkaUuid::default()));
    let by_either = distinct(request.topics, |topic| (topic.name.clone(), topic.topic_id))?;
    let responses =
        by_name.chain(by_either.into_iter().map(|topic| (topic.name, topic.topic_id))).map(|(name, topic_id)| {
            let found = match (&name, topic_id.is_nil()) {
                (Some(name), true) => {
                    client.check(Operation::Delete, Resource::Topic(name.as_str())).map(|()| name.clone())
                }
                (None, false) => {
                    find_topic_by_id(client, Operation::Delete, topic_id).map(|topic| text(&**topic.name()))
                }
                _ => {
                    Err(Refused::new(ErrorCode::InvalidRequest, "specify either a topic name or a topic id, not both"))
                }
            };
            let name = found.clone().ok().or(name);
            let id = (!topic_id.is_nil()).then(|| *topic_id.inner());
            let deleted = found.and_then(|name| Ok(client.engine().delete_topic_with_id(name.as_str(), id)?));
            let Refused { error_code, error_message } = Refused::of(deleted);
            wire::DeletableTopicResult { name, topic_id, error_code, error_message, ..Default::default() }
        });
    Ok(wire::DeleteTopicsResponseData { responses: responses.collect(), ..Default::default() })
}
