//! The `Fetch` handler, which sends batches exactly as they are stored in the log.

mod read;
mod response;
mod session;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use self::read::{TopicFetchPlan, read};
use self::response::{error_response, write_response};
use super::offsets::isolation_level;
use super::{Request, ResponseFuture, non_negative_size, ready_response};
use crate::config::IsolationLevel;
use crate::server::client::Client;
use crate::server::fetch_session::{PartitionRequest, TopicKey};
use crate::server::protocol::wire::fetch_request::{FetchPartition, FetchRequestData};
use crate::server::protocol::{
    Disconnect, KafkaString, KafkaUuid, MAX_REQUEST_ITEMS, RequestHeader, check_partition_count,
};
use crate::sync::Arc;
use crate::types::duration_from_millis;

/// The first `Fetch` version that has sessions, and an error code for the whole response.
const FIRST_VERSION_WITH_SESSIONS: i16 = 7;

/// The first `Fetch` version that identifies topics by id.
const FIRST_VERSION_WITH_TOPIC_IDS: i16 = 13;

/// Maximum bytes of batches in a response if the log is not memory-mapped, so that they must be copied into memory.
const MAX_RESPONSE_BYTES_WITHOUT_MMAP: usize = 1 << 20;

pub(super) fn fetch(request: &Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let requested: FetchRequestData = request.decode()?;
    let (client, header) = (Arc::clone(&request.client), request.header.clone());
    check_partition_count(requested.topics.iter().map(|topic| topic.partitions.len()))?;
    let parameters = FetchParameters::new(&client, &requested);
    match session::choose(&client, &header, &requested) {
        Err(code) => error_response(&header, code).map(ready_response),
        Ok(Some(session)) => Ok(Box::pin(session::fetch(client, header, session, parameters))),
        Ok(None) => Ok(fetch_without_session(client, header, &requested, parameters)),
    }
}

fn fetch_without_session(
    client: Arc<Client>,
    header: RequestHeader,
    requested: &FetchRequestData,
    mut parameters: FetchParameters,
) -> ResponseFuture {
    let mut seen: HashMap<_, HashSet<i32>> = HashMap::new();
    let plans = requested.topics.iter().map(|topic| {
        let seen = seen.entry((topic.topic.as_str(), topic.topic_id)).or_default();
        let new = topic.partitions.iter().filter(|requested| seen.insert(requested.partition));
        let partitions = new.map(|requested| (requested.partition, partition_request(requested)));
        TopicFetchPlan::new(&client, &header, topic_key(&topic.topic, topic.topic_id), partitions)
    });
    let plans: Vec<_> = plans.collect();
    // A waiting fetch holds memory for each partition, so one with very many waits only if the pool has that memory.
    let excess = plans.iter().map(TopicFetchPlan::len).sum::<usize>().saturating_sub(MAX_REQUEST_ITEMS);
    let memory = client.server_context.fetch_session_pool.try_reserve_partitions(excess);
    if memory.is_none() {
        parameters.max_wait = Duration::ZERO;
    }
    Box::pin(async move {
        let _memory = memory;
        let topics = read(&client, &header, plans, parameters).await?;
        write_response(&header, 0, &topics, parameters.isolation_level)
    })
}

/// The parameters of a request that apply to all of its partitions.
#[derive(Clone, Copy)]
struct FetchParameters {
    min_bytes: usize,
    max_bytes: usize,
    max_wait: Duration,
    isolation_level: IsolationLevel,
}

impl FetchParameters {
    fn new(client: &Client, requested: &FetchRequestData) -> Self {
        let is_mapped = client.engine().topics.fetches_use_mmap();
        let max_bytes = if is_mapped { usize::MAX } else { MAX_RESPONSE_BYTES_WITHOUT_MMAP };
        let max_wait = client.server_context.config.get_connections_max_idle();
        FetchParameters {
            min_bytes: non_negative_size(requested.min_bytes),
            max_bytes: non_negative_size(requested.max_bytes).min(max_bytes),
            max_wait: duration_from_millis(requested.max_wait_ms).min(max_wait),
            isolation_level: isolation_level(requested.isolation_level),
        }
    }
}

fn topic_key(name: &KafkaString, id: KafkaUuid) -> Arc<TopicKey> {
    Arc::new(TopicKey { name: name.as_str().to_owned(), id: *id.inner() })
}

fn partition_request(requested: &FetchPartition) -> PartitionRequest {
    PartitionRequest {
        offset: requested.fetch_offset,
        max_bytes: non_negative_size(requested.partition_max_bytes),
        current_leader_epoch: requested.current_leader_epoch,
        last_fetched_epoch: requested.last_fetched_epoch,
    }
}
