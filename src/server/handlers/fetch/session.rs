//! Fetches within a session. The rules for ids and epochs follow Kafka's `FetchManager.newContext`.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::read::{PartitionOutcome, TopicFetchPlan, TopicOutcome, read};
use super::response::write_response;
use super::{FIRST_VERSION_WITH_SESSIONS, FIRST_VERSION_WITH_TOPIC_IDS, FetchParameters, partition_request, topic_key};
use crate::server::client::Client;
use crate::server::fetch_session::{FetchSession, PartitionKey, PartitionOffsets};
use crate::server::protocol::wire::fetch_request::FetchRequestData;
use crate::server::protocol::{Disconnect, ErrorCode, RequestHeader, Response};
use crate::sync::Arc;

/// The epoch of a full fetch that asks for a new session.
const INITIAL_EPOCH: i32 = 0;

/// The epoch of a full fetch that asks for no session.
const FINAL_EPOCH: i32 = -1;

/// The length of Kafka's longest topic name. Sessions hash the name for each partition, so they do not store longer names.
const MAX_TOPIC_NAME_BYTES: usize = 249;

/// Finds or creates the session of a request, and applies the request's changes to it. Returns `None` if the request
/// names all of its partitions, and the server keeps no session for it.
pub(super) fn choose(
    client: &Client,
    header: &RequestHeader,
    requested: &FetchRequestData,
) -> Result<Option<FetchSession>, ErrorCode> {
    if header.version < FIRST_VERSION_WITH_SESSIONS {
        return Ok(None);
    }
    let uses_topic_ids = FIRST_VERSION_WITH_TOPIC_IDS <= header.version;
    let existing = client.fetch_sessions.take(requested.session_id);
    if let INITIAL_EPOCH | FINAL_EPOCH = requested.session_epoch {
        drop(existing); // A full fetch closes the session that it names, and a new session can use that memory.
        if requested.session_epoch == FINAL_EPOCH {
            return Ok(None);
        }
        let mut session = client.server_context.fetch_session_pool.create_session(uses_topic_ids);
        let is_usable = try_update_partitions(client, &mut session, requested) && 0 < session.len();
        return Ok(is_usable.then_some(session));
    }
    let mut session = existing.ok_or(ErrorCode::FetchSessionIdNotFound)?;
    let error = if session.uses_topic_ids() != uses_topic_ids {
        Some(ErrorCode::FetchSessionTopicIdError)
    } else {
        (!session.try_advance_epoch(requested.session_epoch)).then_some(ErrorCode::InvalidFetchSessionEpoch)
    };
    if let Some(code) = error {
        client.fetch_sessions.put(session);
        return Err(code);
    }
    if !try_update_partitions(client, &mut session, requested) {
        return Err(ErrorCode::FetchSessionIdNotFound); // The client then sends a full fetch.
    }
    for forgotten in requested.forgotten_topics_data.iter().filter(|topic| is_storable(topic.topic.as_str())) {
        let topic = topic_key(&forgotten.topic, forgotten.topic_id);
        for &index in &forgotten.partitions {
            session.forget(&PartitionKey { topic: Arc::clone(&topic), index });
        }
    }
    Ok(Some(session))
}

fn is_storable(topic_name: &str) -> bool {
    topic_name.len() <= MAX_TOPIC_NAME_BYTES
}

/// Returns `false` if the session cannot store one of the request's partitions.
fn try_update_partitions(client: &Client, session: &mut FetchSession, requested: &FetchRequestData) -> bool {
    requested.topics.iter().all(|requested| {
        let topic = topic_key(&requested.topic, requested.topic_id);
        is_storable(&topic.name)
            && requested.partitions.iter().all(|requested| {
                let key = PartitionKey { topic: Arc::clone(&topic), index: requested.partition };
                session.try_update(key, partition_request(requested), &client.server_context.fetch_session_pool)
            })
    })
}

/// Fetches the session's partitions, and answers with those that have records, an error or changed offsets. In the
/// first response of a session, that is every partition.
pub(super) async fn fetch(
    client: Arc<Client>,
    header: RequestHeader,
    mut session: FetchSession,
    parameters: FetchParameters,
) -> Result<Response, Disconnect> {
    if session.len() == 0 {
        return write_response(&header, 0, &[], parameters.isolation_level);
    }
    let mut topics = read_active(&client, &header, &mut session, parameters).await?;
    topics.retain_mut(|TopicOutcome { topic, partitions }| {
        partitions.retain(|(index, outcome)| {
            record_outcome(&mut session, &PartitionKey { topic: Arc::clone(topic), index: *index }, outcome)
        });
        !partitions.is_empty()
    });
    let response = write_response(&header, session.id(), &topics, parameters.isolation_level);
    client.fetch_sessions.put(session);
    response
}

/// Reads the active partitions. Whenever a parked partition is woken during the wait, the read starts again with it.
async fn read_active(
    client: &Arc<Client>,
    header: &RequestHeader,
    session: &mut FetchSession,
    parameters: FetchParameters,
) -> Result<Vec<TopicOutcome>, Disconnect> {
    let max_wait =
        if parameters.min_bytes == 0 || parameters.max_bytes == 0 { Duration::ZERO } else { parameters.max_wait };
    let deadline = Instant::now() + max_wait;
    let mut partitions_read = 0;
    loop {
        session.activate_woken();
        // With a large `min_bytes`, each partition could cause a restart, which would take quadratic time.
        let is_last_pass = session.len() < partitions_read;
        if is_last_pass {
            session.activate_all();
        }
        let plans = plan_active(client, header, session);
        partitions_read += plans.iter().map(TopicFetchPlan::len).sum::<usize>();
        let time_left = deadline.saturating_duration_since(Instant::now());
        let read_or_wait = async {
            if plans.is_empty() && !time_left.is_zero() {
                sleep_until(deadline).await;
            }
            read(client, header, plans, FetchParameters { max_wait: time_left, ..parameters }).await
        };
        tokio::select! {
            biased;
            topics = read_or_wait => return topics,
            () = session.woken(), if !is_last_pass => {}
        }
    }
}

fn plan_active(client: &Client, header: &RequestHeader, session: &FetchSession) -> Vec<TopicFetchPlan> {
    let active: Vec<_> = session.active().collect();
    let plans = active.chunk_by(|(left, _), (right, _)| left.topic == right.topic).filter_map(|partitions| {
        let topic = Arc::clone(&partitions.first()?.0.topic);
        Some(TopicFetchPlan::new(client, header, topic, partitions.iter().map(|(key, request)| (key.index, *request))))
    });
    plans.collect()
}

/// Updates the session with the outcome of one partition. Returns whether the response must include the partition.
fn record_outcome(session: &mut FetchSession, key: &PartitionKey, outcome: &PartitionOutcome) -> bool {
    let PartitionOutcome::Read { partition, fetched, len } = outcome else {
        session.on_output(key, None);
        return true;
    };
    let offsets = PartitionOffsets {
        log_start: fetched.log_start(),
        last_stable: fetched.last_stable_offset(),
        high_watermark: fetched.high_watermark(),
    };
    if *len == 0 {
        return session.on_empty(key, partition, offsets);
    }
    session.on_output(key, Some(offsets));
    true
}
