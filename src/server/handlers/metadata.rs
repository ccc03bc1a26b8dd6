//! Handlers for topic metadata. The single node is the leader of every partition.

use super::cluster::node_id_host_and_port;
use super::{LARGE_REQUEST_BYTES, Request, ResponseFuture};
use crate::collections::{SharedSort, SortedSet};
use crate::error::ErrorKind;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::describe_topic_partitions_response::Cursor;
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, KafkaUuid, RequestHeader, check_count_and_deduplicate, check_item_count, message,
    text, wire,
};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::topic::{Partition, Topic, TopicTotals, check_topic_name, is_internal};

/// Maximum number of partitions in a `DescribeTopicPartitions` response: Kafka's `max.request.partition.size.limit`.
const MAX_PARTITIONS_PER_PAGE: i32 = 2000;

/// Maximum number of topics that one request auto-creates. The client retries for the rest.
const MAX_AUTO_CREATED_TOPICS: usize = 100;

pub(super) type TopicLookup = Result<Arc<Topic>, ApiError>;

/// Authorizes `operation` and looks up the topic. Authorization comes first, so that an unauthorized client cannot
/// learn whether the topic exists.
pub(super) fn find_topic(client: &Client, operation: Operation, name: &str) -> TopicLookup {
    client.authorize(operation, Resource::Topic(name))?;
    if check_topic_name(name).is_err() {
        return Err(ErrorCode::UnknownTopicOrPartition.into()); // no message: it would repeat the name per partition
    }
    Ok(client.engine().topics.get(name)?)
}

pub(super) fn find_topic_by_id(client: &Client, operation: Operation, id: KafkaUuid) -> TopicLookup {
    let topic = client.engine().topics.find_by_id(*id.inner()).ok_or(ErrorCode::UnknownTopicId)?;
    client.authorize(operation, Resource::Topic(topic.name())).map(|()| topic)
}

/// Returns the sorted names of all topics that the client may describe, including unreadable ones.
pub(super) fn visible_topic_names(client: &Client) -> Vec<Arc<str>> {
    let topics = &client.engine().topics;
    let mut names: Vec<_> = topics.all().iter().map(|topic| Arc::clone(topic.name())).collect();
    names.extend(topics.unreadable().into_iter().map(|(name, _)| Arc::from(name)));
    names.retain(|name| client.can_see_topic(name));
    names.shared_sort();
    names
}

/// Returns the partition's current leader epoch.
pub(super) fn latest_leader_epoch(partition: &Partition) -> i32 {
    partition.leader_epoch_at(i64::MAX).unwrap_or(0)
}

/// Handles `Metadata`. A request that auto-creates topics runs in the queue for administrative changes, so that it does
/// not delay queries.
pub(super) fn metadata(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let creates = request.body.len() <= LARGE_REQUEST_BYTES && {
        let requested: wire::MetadataRequestData = request.decode()?;
        let mut names = requested.topics.iter().flatten().filter_map(|topic| Some(topic.name.as_ref()?.as_str()));
        let is_possible = |name| {
            check_topic_name(name).is_ok() && request.client.is_authorized(Operation::Create, Resource::Topic(name))
        };
        requested.allow_auto_topic_creation
            && names.any(|name| should_auto_create(&request.client, name) && is_possible(name))
    };
    let queue = if creates { WorkQueue::AdminChanges } else { WorkQueue::Queries };
    request.handle_with_header(queue, build_metadata_response)
}

fn build_metadata_response(
    client: &Client,
    header: &RequestHeader,
    request: wire::MetadataRequestData,
) -> Result<wire::MetadataResponseData, Disconnect> {
    let describe = |topic: Arc<Topic>| describe(client, &topic, request.include_topic_authorized_operations);
    let mut creations = request.allow_auto_topic_creation.then_some(0..MAX_AUTO_CREATED_TOPICS);
    let find = |wire::MetadataRequestTopic { name, topic_id, .. }| {
        let found = match &name {
            Some(name) if topic_id.is_nil() => find_or_auto_create_topic(client, name.as_str(), creations.as_mut()),
            _ => find_topic_by_id(client, Operation::Describe, topic_id),
        };
        let missing =
            |ApiError { error_code, .. }| message!(wire::MetadataResponseTopic { error_code, name, topic_id });
        found.map_or_else(missing, describe)
    };
    // In version 0, an empty list means all topics.
    let topics = match request.topics.filter(|requested| !requested.is_empty() || 0 < header.version) {
        Some(requested) => {
            let key = |topic: &wire::MetadataRequestTopic| {
                (topic.name.clone().filter(|_| topic.topic_id.is_nil()), topic.topic_id)
            };
            check_count_and_deduplicate(requested, key)?.into_iter().map(find).collect()
        }
        None => {
            let describe_existing = |name: Arc<str>| match client.engine().topics.find(&name) {
                Ok(topic) => topic.map(describe),
                Err(error) => Some(message!(wire::MetadataResponseTopic {
                    error_code: error.kafka_code(),
                    name: Some(text(&*name))
                })),
            };
            visible_topic_names(client).into_iter().filter_map(describe_existing).collect()
        }
    };
    let cluster_authorized_operations =
        client.authorized_operations(Resource::Cluster, request.include_cluster_authorized_operations);
    Ok(wire::MetadataResponseData { cluster_authorized_operations, ..cluster_metadata(client, topics) })
}

/// Returns a `Metadata` response that lists `topics`, and this server as the only broker.
pub(super) fn cluster_metadata(
    client: &Client,
    topics: Vec<wire::MetadataResponseTopic>,
) -> wire::MetadataResponseData {
    let (node_id, host, port) = node_id_host_and_port(client);
    message!(wire::MetadataResponseData {
        brokers: vec![message!(wire::MetadataResponseBroker { node_id, host, port })],
        cluster_id: Some(text(&client.server_context.cluster_id)),
        controller_id: node_id,
        topics
    })
}

fn should_auto_create(client: &Client, name: &str) -> bool {
    client.server_context.config.get_auto_create_topics_enable()
        && !is_internal(name)
        && matches!(client.engine().topics.find(name), Ok(None))
}

/// Looks up a topic, and auto-creates it if that is allowed. `creation_budget` counts how many more topics the request may
/// create: each creation consumes one element of the range.
fn find_or_auto_create_topic(
    client: &Client,
    name: &str,
    creation_budget: Option<&mut std::ops::Range<usize>>,
) -> TopicLookup {
    client.authorize(Operation::Describe, Resource::Topic(name))?;
    check_topic_name(name)?;
    if let Some(creation_budget) = creation_budget.filter(|_| should_auto_create(client, name)) {
        client.authorize(Operation::Create, Resource::Topic(name))?;
        let (config, limits) = (&client.server_context.config, client.lock_topic_growth());
        if let Ok(topic) = client.engine().topics.get(name) {
            return Ok(topic); // another client was faster
        }
        limits.check(TopicTotals::of_new_topic(config.get_num_partitions(), config.get_topic_defaults()))?;
        creation_budget.next().ok_or(ErrorCode::LeaderNotAvailable)?;
        match client.engine().create_topic(name, config.get_num_partitions(), config.get_topic_defaults().clone()) {
            Err(error) if matches!(error.kind(), ErrorKind::TopicAlreadyExists { .. }) => {}
            created => return Ok(created?),
        }
    }
    Ok(client.engine().topics.get(name)?)
}

fn describe(client: &Client, topic: &Topic, with_operations: bool) -> wire::MetadataResponseTopic {
    let partition = |partition: &Arc<Partition>| wire::MetadataResponsePartition {
        partition_index: partition.name().partition(),
        leader_id: client.server_context.node_id,
        leader_epoch: latest_leader_epoch(partition),
        replica_nodes: vec![client.server_context.node_id],
        isr_nodes: vec![client.server_context.node_id],
        ..Default::default()
    };
    message!(wire::MetadataResponseTopic {
        name: Some(text(&**topic.name())),
        topic_id: KafkaUuid::from_uuid(topic.id()),
        is_internal: is_internal(topic.name()),
        partitions: topic.partitions().iter().map(partition).collect(),
        topic_authorized_operations: client.authorized_operations(Resource::Topic(topic.name()), with_operations)
    })
}

/// Handles `DescribeTopicPartitions`, the paginated form of `Metadata` (KIP-966).
pub(super) fn describe_topic_partitions(
    client: &Client,
    request: wire::DescribeTopicPartitionsRequestData,
) -> Result<wire::DescribeTopicPartitionsResponseData, Disconnect> {
    check_item_count([request.topics.len()])?;
    let mut names: SortedSet<_> = request.topics.iter().map(|topic| topic.name.to_string()).collect();
    if names.is_empty() {
        names.extend(visible_topic_names(client).iter().map(ToString::to_string));
    }
    let cursor = request.cursor.unwrap_or_default();
    let mut remaining = request.response_partition_limit.clamp(1, MAX_PARTITIONS_PER_PAGE);
    let mut response = wire::DescribeTopicPartitionsResponseData::default();
    for name in names.into_iter().skip_while(|name| name.as_str() < cursor.topic_name.as_str()) {
        let mut page = message!(wire::DescribeTopicPartitionsResponseTopic { name: Some(text(&name)) });
        match find_or_auto_create_topic(client, &name, None) {
            Err(api_error) => page.error_code = api_error.error_code,
            Ok(topic) => {
                let count = topic.partition_count();
                let first = if name == cursor.topic_name.as_str() { cursor.partition_index.clamp(0, count) } else { 0 };
                let end = count.min(first + remaining);
                let next = message!(Cursor { topic_name: text(&name), partition_index: end });
                response.next_cursor = (end < count).then(|| Box::new(next));
                if remaining == 0 {
                    break;
                }
                remaining -= end - first;
                page = to_paginated_topic_response(describe(client, &topic, true), first..end);
            }
        }
        response.topics.push(page);
        if response.next_cursor.is_some() {
            break;
        }
    }
    Ok(response)
}

fn to_paginated_topic_response(
    topic: wire::MetadataResponseTopic,
    numbers: std::ops::Range<i32>,
) -> wire::DescribeTopicPartitionsResponseTopic {
    let partitions = topic.partitions.into_iter().filter(|partition| numbers.contains(&partition.partition_index));
    let partitions = partitions.map(|partition| wire::DescribeTopicPartitionsResponsePartition {
        partition_index: partition.partition_index,
        leader_id: partition.leader_id,
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replica_nodes,
        isr_nodes: partition.isr_nodes,
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
        ..Default::default()
    });
    message!(wire::DescribeTopicPartitionsResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        is_internal: topic.is_internal,
        partitions: partitions.collect(),
        topic_authorized_operations: topic.topic_authorized_operations
    })
}
