//! Handlers that list and describe transactions and producers for administrative tools.

use std::collections::HashSet;

use super::metadata::find_topic;
use super::offsets::find_partition;
use crate::client_types::TopicPattern;
use crate::server::access::{Operation, Resource};
use crate::server::client::{Client, MAX_GROUP_MEMBER_OR_TXN_ID_BYTES};
use crate::server::protocol::wire::{
    describe_producers_response as producers, describe_transactions_response as described,
    list_transactions_response as listed,
};
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, KafkaString, check_count_and_deduplicate, check_item_count, message, text, wire,
};
use crate::topic::Partition;
use crate::transaction::TransactionState;

pub(super) fn describe_producers(
    client: &Client,
    request: wire::DescribeProducersRequestData,
) -> Result<wire::DescribeProducersResponseData, Disconnect> {
    check_item_count(request.topics.iter().map(|topic| topic.partition_indexes.len()))?;
    let mut topics = Vec::new();
    for requested in check_count_and_deduplicate(request.topics, |topic| topic.name.clone())? {
        let topic = find_topic(client, Operation::Read, requested.name.as_str());
        let numbers = check_count_and_deduplicate(requested.partition_indexes, |number| *number)?;
        let partitions = numbers.into_iter().map(|partition_index| {
            let found = find_partition(&topic, partition_index).and_then(|found| producers_of(&found));
            let (active_producers, ApiError { error_code, error_message }) = ApiError::split(found);
            message!(producers::PartitionResponse { partition_index, error_code, error_message, active_producers })
        });
        topics.push(message!(producers::TopicResponse { name: requested.name, partitions: partitions.collect() }));
    }
    Ok(message!(wire::DescribeProducersResponseData { topics }))
}

fn producers_of(partition: &Partition) -> Result<Vec<producers::ProducerState>, ApiError> {
    let known = partition.log()?.producers(partition.clock().now())?;
    let states = known.into_iter().map(|(producer_id, state)| producers::ProducerState {
        producer_id,
        producer_epoch: state.epoch.into(),
        last_sequence: state.recent_batches().last().map_or(-1, |batch| batch.last_sequence),
        last_timestamp: state.last_timestamp,
        coordinator_epoch: state.coordinator_epoch,
        current_txn_start_offset: state.open_transaction_first_offset.unwrap_or(-1),
        ..Default::default()
    });
    Ok(states.collect())
}

pub(super) fn describe_transactions(
    client: &Client,
    request: wire::DescribeTransactionsRequestData,
) -> Result<wire::DescribeTransactionsResponseData, Disconnect> {
    let states =
        check_count_and_deduplicate(request.transactional_ids, Clone::clone)?.into_iter().map(|transactional_id| {
            let failed = |ApiError { error_code, .. }| message!(described::TransactionState { error_code });
            let state = describe(client, transactional_id.as_str()).unwrap_or_else(failed);
            described::TransactionState { transactional_id, ..state }
        });
    Ok(message!(wire::DescribeTransactionsResponseData { transaction_states: states.collect() }))
}

fn describe(client: &Client, id: &str) -> Result<described::TransactionState, ApiError> {
    client.authorize(Operation::Describe, Resource::TransactionalId(id))?;
    client.engine().transactions.check_id_loaded(id).map_err(ApiError::from_coordinator)?;
    let known = client.engine().transactions.describe(id).ok_or(ErrorCode::TransactionalIdNotFound)?;
    let topics = known.topics().into_iter().filter(|(topic, _)| client.can_see_topic(topic));
    let topics = topics.map(|(topic, partitions)| message!(described::TopicData { topic: text(topic), partitions }));
    Ok(message!(described::TransactionState {
        transaction_state: transaction_state_name(known.state),
        transaction_timeout_ms: known.timeout_ms,
        transaction_start_time_ms: known.start_time,
        producer_id: known.producer.id,
        producer_epoch: known.producer.epoch,
        topics: topics.collect()
    }))
}

pub(super) fn list_transactions(
    client: &Client,
    request: wire::ListTransactionsRequestData,
) -> Result<wire::ListTransactionsResponseData, Disconnect> {
    check_item_count([request.state_filters.len(), request.producer_id_filters.len()])?;
    let pattern = request.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    let compile = |text: &str| {
        (text.len() <= MAX_GROUP_MEMBER_OR_TXN_ID_BYTES).then(|| TopicPattern::new(text).ok()).flatten().ok_or(())
    };
    let Ok(pattern) = pattern.map(|pattern| compile(pattern.as_str())).transpose() else {
        let error_code = ErrorCode::InvalidRegularExpression.code();
        return Ok(message!(wire::ListTransactionsResponseData { error_code }));
    };
    if client.engine().transactions.unavailable_partitions().next().is_some() {
        let error_code = ErrorCode::CoordinatorNotAvailable.code();
        return Ok(message!(wire::ListTransactionsResponseData { error_code }));
    }
    let states: HashSet<_> = request.state_filters.into_iter().collect();
    let producers: HashSet<_> = request.producer_id_filters.into_iter().collect();
    let now = client.engine().clock.now();
    let matching = client.engine().transactions.describe_all().filter(|(id, known)| {
        client.is_authorized(Operation::Describe, Resource::TransactionalId(id))
            && (states.is_empty() || states.contains(&transaction_state_name(known.state)))
            && (producers.is_empty() || producers.contains(&known.producer.id))
            && (request.duration_filter < 0 || request.duration_filter < now.saturating_sub(known.start_time))
            && pattern.as_ref().is_none_or(|pattern| pattern.matches(id))
    });
    let matching = matching.map(|(id, known)| listed::TransactionState {
        transactional_id: text(id),
        producer_id: known.producer.id,
        transaction_state: transaction_state_name(known.state),
        ..Default::default()
    });
    let (transaction_states, names) = (matching.collect(), TransactionState::ALL.map(transaction_state_name));
    // `PrepareEpochFence` is a valid Kafka state, although no transaction here is ever in it.
    let unknown = states.into_iter().filter(|state| !names.contains(state) && state.as_str() != "PrepareEpochFence");
    Ok(message!(wire::ListTransactionsResponseData { transaction_states, unknown_state_filters: unknown.collect() }))
}

fn transaction_state_name(state: TransactionState) -> KafkaString {
    text(format!("{state:?}"))
}
