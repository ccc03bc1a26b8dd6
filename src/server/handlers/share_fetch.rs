//! The `ShareFetch` and `ShareAcknowledge` handlers (KIP-932, KIP-1206, KIP-1222).
//!
//! A fetch responds as soon as a record is available, regardless of `min_bytes`. The response to acknowledgements waits
//! until they are durable.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::metadata::find_topic_by_id;
use super::share_groups::member_key;
use super::{LARGE_REQUEST_BYTES, Request, ResponseFuture, non_negative_size};
use crate::collections::SortedMap;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::share_acknowledge_response as acknowledged;
use crate::server::protocol::{
    Api, ApiError, Disconnect, ErrorCode, KafkaString, KafkaUuid, RequestHeader, Response, ResponseBuilder,
    check_item_count, message, wire,
};
use crate::server::threads::WorkQueue;
use crate::share::ShareAck;
use crate::share::wire::{
    Acknowledgement, AcquiredBatches, PartitionKey as Key, SessionError, ShareFetchLimits, ShareSession,
};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::types::{duration_from_millis, int_millis};
use crate::wait::Waiter;

/// The share session epoch in the request that opens a session.
const INITIAL_SESSION_EPOCH: i32 = 0;
/// The share session epoch in the request that closes a session.
const FINAL_SESSION_EPOCH: i32 = -1;

/// The value of Kafka's `ShareAcquireMode` that lets a fetch acquire whole batches.
const ACQUIRE_MODE_BATCH_OPTIMIZED: i8 = 0;

/// Maximum number of share sessions per connection. Kafka's clients use one.
const MAX_SESSIONS_PER_CONNECTION: usize = 8;

/// Maximum bytes of batches per response, which the last batch may exceed. The limit bounds memory use, because small
/// batches are copied into the response.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Maximum number of records per response, which the last batch may exceed.
const MAX_RESPONSE_RECORDS: usize = 10_000;

/// The fields of a `ShareFetch` or `ShareAcknowledge` request.
#[derive(Default)]
struct ShareRequest {
    group: Option<KafkaString>,
    member: Option<KafkaString>,
    epoch: i32,
    is_renew_ack: bool,
    acknowledgements_by_partition: SortedMap<Key, Vec<Acknowledgement>>,
    forgotten_partitions: Vec<Key>,
    /// For `ShareFetch`: the limits on acquired records, and the maximum wait.
    fetch_limits_and_max_wait: Option<(ShareFetchLimits, Duration)>,
}

/// A request whose acknowledgements have been appended to the log, but may not be durable yet.
struct PendingShareRequest {
    session: Arc<ShareSession>,
    partition_responses: SortedMap<Key, SharePartitionResponse>,
    acks: Vec<(Key, ShareAck)>,
    fetch_limits_and_max_wait: Option<(ShareFetchLimits, Duration)>,
}

/// The response for one partition.
#[derive(Default)]
struct SharePartitionResponse {
    fetch_error: ApiError,
    acknowledge_error: ApiError,
    acquired: AcquiredBatches,
}

/// Handles `ShareFetch` and `ShareAcknowledge`, which is the same request without the fetch.
pub(super) async fn share_fetch_or_acknowledge(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let (body, Request { client, header, .. }) = (bytes::Bytes::copy_from_slice(request.body), request);
    let queue = if LARGE_REQUEST_BYTES < body.len() { WorkQueue::LargeRequests } else { WorkQueue::Coordination };
    let cloned = header.clone();
    let is_fetch = header.api == Api::ShareFetch;
    let pending = client.run_blocking(queue, move |client| {
        let request =
            if is_fetch { parse_fetch(cloned.decode(body)?) } else { parse_acknowledge(cloned.decode(body)?) };
        request.map(|request| apply_acknowledgements(client, request))
    });
    let pending = pending.await??;
    let write = if is_fetch { encode_share_fetch_response } else { encode_share_acknowledge_response };
    Ok(Box::pin(async move {
        let mut pending = match pending {
            Ok(pending) => pending,
            Err(api_error) => return write(&header, api_error, 0, &[]),
        };
        pending.wait_for_acknowledgements().await;
        if let Err(api_error) = pending.acquire(&client).await? {
            return write(&header, api_error, 0, &[]);
        }
        let lock_ms = int_millis(pending.session.lock_duration());
        write(&header, ApiError::default(), lock_ms, &Vec::from_iter(pending.partition_responses))
    }))
}

/// Extracts the fields that the two request types have in common.
macro_rules! share_request {
    ($request:ident) => {{
        check_item_count($request.topics.iter().map(|topic| topic.partitions.len()))?;
        let mut named = SortedMap::<_, Vec<_>>::new();
        for topic in $request.topics {
            for partition in topic.partitions {
                let acknowledgements = partition.acknowledgement_batches.into_iter().map(|batch| Acknowledgement {
                    first: batch.first_offset,
                    last: batch.last_offset,
                    ack_types: batch.acknowledge_types,
                });
                named.entry((*topic.topic_id.inner(), partition.partition_index)).or_default().extend(acknowledgements);
            }
        }
        let (group, member, epoch) = ($request.group_id, $request.member_id, $request.share_session_epoch);
        let is_renew_ack = $request.is_renew_ack;
        ShareRequest { group, member, epoch, is_renew_ack, acknowledgements_by_partition: named, ..Default::default() }
    }};
}

fn parse_acknowledge(request: wire::ShareAcknowledgeRequestData) -> Result<ShareRequest, Disconnect> {
    Ok(share_request!(request))
}

fn parse_fetch(request: wire::ShareFetchRequestData) -> Result<ShareRequest, Disconnect> {
    let forgotten = request.forgotten_topics_data.iter();
    check_item_count(forgotten.clone().map(|topic| topic.partitions.len()))?;
    let forgotten =
        forgotten.flat_map(|topic| topic.partitions.iter().map(|number| (*topic.topic_id.inner(), *number)));
    let demand = ShareFetchLimits {
        max_records: non_negative_size(request.max_records).min(MAX_RESPONSE_RECORDS),
        max_bytes: non_negative_size(request.max_bytes).min(MAX_RESPONSE_BYTES),
        whole_batches: request.share_acquire_mode == ACQUIRE_MODE_BATCH_OPTIMIZED,
    };
    Ok(ShareRequest {
        forgotten_partitions: forgotten.collect(),
        fetch_limits_and_max_wait: Some((demand, duration_from_millis(request.max_wait_ms))),
        ..share_request!(request)
    })
}

fn apply_acknowledgements(client: &Client, request: ShareRequest) -> Result<PendingShareRequest, ApiError> {
    let session = find_session(client, &request)?;
    let (mut parts, mut acks) = (SortedMap::<_, SharePartitionResponse>::new(), Vec::new());
    for (key, acknowledgements) in request.acknowledgements_by_partition {
        let part = parts.entry(key).or_default();
        // Add the partition to the share session even if the ACLs currently deny access. A client lists a partition
        // only once per session, so it would otherwise never be fetched after access is granted.
        if request.fetch_limits_and_max_wait.is_some()
            && let Some(topic) = client.engine().topics.find_by_id(key.0)
            && let Ok(partition) = topic.partition(key.1)
        {
            session.add(partition);
        }
        match find_partition(client, key) {
            Ok(_) if acknowledgements.is_empty() => {}
            Ok(partition) => acks.push((key, session.acknowledge(&partition, &acknowledgements, request.is_renew_ack))),
            Err(api_error) if acknowledgements.is_empty() && request.fetch_limits_and_max_wait.is_some() => {
                part.fetch_error = api_error
            }
            Err(api_error) => (part.fetch_error, part.acknowledge_error) = (api_error.clone(), api_error),
        }
    }
    for key in request.forgotten_partitions {
        session.remove(key);
    }
    if request.epoch == FINAL_SESSION_EPOCH {
        session.close();
    }
    // Acquire no new records if the request renews acquisition locks. The member is still processing its records, and
    // needs the result of the renewal immediately.
    let fetch = request.fetch_limits_and_max_wait.filter(|(demand, _)| 0 < demand.max_records && !request.is_renew_ack);
    Ok(PendingShareRequest { session, partition_responses: parts, acks, fetch_limits_and_max_wait: fetch })
}

/// Finds or opens the request's share session, following Kafka's `SharePartitionManager.newContext` and
/// `acknowledgeSessionUpdate`.
fn find_session(client: &Client, request: &ShareRequest) -> Result<Arc<ShareSession>, ApiError> {
    let [group, member] = [&request.group, &request.member].map(|id| id.as_ref().map_or("", KafkaString::as_str));
    let (members, name) = (&client.server_context.share_group_members, member_key(client, group, member)?);
    if request.epoch != INITIAL_SESSION_EPOCH {
        return members.session(&name, (request.epoch != FINAL_SESSION_EPOCH).then_some(request.epoch)).map_err(
            |rejection| match rejection {
                SessionError::NotFound => ErrorCode::ShareSessionNotFound.into(),
                SessionError::InvalidEpoch => ErrorCode::InvalidShareSessionEpoch.into(),
            },
        );
    }
    if request.fetch_limits_and_max_wait.is_none() {
        return Err(ApiError::new(
            ErrorCode::InvalidShareSessionEpoch,
            "a share session must be opened with ShareFetch",
        ));
    }
    if request.acknowledgements_by_partition.values().any(|acknowledgements| !acknowledgements.is_empty()) {
        return Err(ApiError::invalid_request(
            "the request that opens a share session must not contain acknowledgements",
        ));
    }
    let (session, mut own) = (members.open_session(name), client.share_sessions.lock());
    own.retain(|session| session.is_open());
    if MAX_SESSIONS_PER_CONNECTION <= own.len() {
        let message = format!("a connection can have at most {MAX_SESSIONS_PER_CONNECTION} share sessions");
        return Err(ApiError::new(ErrorCode::ShareSessionLimitReached, message));
    }
    own.push(Arc::clone(&session));
    Ok(session)
}

fn find_partition(client: &Client, key: Key) -> Result<Arc<Partition>, ApiError> {
    Ok(Arc::clone(find_topic_by_id(client, Operation::Read, KafkaUuid::from_uuid(key.0))?.partition(key.1)?))
}

impl PendingShareRequest {
    /// Waits concurrently until all acknowledgements are durable.
    async fn wait_for_acknowledgements(&mut self) {
        let settled = poll_fn(|context| {
            self.acks.retain_mut(|(key, ack)| {
                let Poll::Ready(outcome) = Pin::new(ack).poll(context) else { return true };
                self.partition_responses.entry(*key).or_default().acknowledge_error = ApiError::from_result(outcome);
                false
            });
            if self.acks.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        });
        settled.await;
    }

    /// Acquires records for the share group member. If none are available, waits up to the request's maximum wait time,
    /// unless a partition has an error that the client has not seen yet. The ACLs are checked again before each
    /// attempt, because they can change during the wait.
    async fn acquire(&mut self, client: &Arc<Client>) -> Result<Result<(), ApiError>, Disconnect> {
        let Some((demand, wait)) = self.fetch_limits_and_max_wait else { return Ok(Ok(())) };
        let deadline = Instant::now() + wait.min(client.server_context.config.get_connections_max_idle());
        // Do not wait for records if a partition has an error that the client has not seen yet. Ignore errors that the
        // previous response already reported: they recur on every fetch, so responding immediately would make the
        // client poll in a busy loop.
        let already_reported = self.session.partitions_rejected_in_last_fetch();
        let may_wait = self.partition_responses.iter().all(|(key, part)| {
            (part.fetch_error.error_code == 0 || already_reported.contains(key))
                && part.acknowledge_error.error_code == 0
        });
        loop {
            if let Err(api_error) = client.authorize(Operation::Read, Resource::Group(self.session.group_name())) {
                return Ok(Err(api_error));
            }
            let waiter = Arc::<Waiter>::default();
            let (session, cloned) = (Arc::clone(&self.session), Arc::clone(&waiter));
            let attempt = client.run_blocking(WorkQueue::Decompression, move |client| {
                let watch = session.watch_for_available_records(&cloned);
                (watch, session.acquire(demand, |topic| client.authorize(Operation::Read, Resource::Topic(topic))))
            });
            let (_watch, found) = attempt.await?;
            let has_news = found.iter().any(|(key, outcome)| outcome.is_ok() || !already_reported.contains(key));
            let is_done = has_news || !may_wait || !self.session.is_open() || deadline <= Instant::now();
            for (key, outcome) in found {
                let part = self.partition_responses.entry(key).or_default();
                match outcome {
                    Ok(acquired) => (part.acquired, part.fetch_error) = (acquired, ApiError::default()), // clears an earlier error
                    Err(api_error) => part.fetch_error = api_error,
                }
            }
            if is_done || timeout_at(deadline, waiter.woken()).await.is_err() {
                return Ok(Ok(()));
            }
        }
    }
}

fn group_responses_by_topic(
    parts: &[(Key, SharePartitionResponse)],
) -> impl Iterator<Item = (Uuid, &[(Key, SharePartitionResponse)])> {
    let topics = parts.chunk_by(|((one, _), _), ((next, _), _)| one == next);
    topics.filter_map(|parts| parts.first().map(|((id, _), _)| (*id, parts)))
}

fn encode_share_acknowledge_response(
    header: &RequestHeader,
    api_error: ApiError,
    lock_ms: i32,
    parts: &[(Key, SharePartitionResponse)],
) -> Result<Response, Disconnect> {
    let partition = |((_, number), part): &(Key, SharePartitionResponse)| {
        let ApiError { error_code, error_message } = part.acknowledge_error.clone();
        let current_leader = message!(acknowledged::LeaderIdAndEpoch { leader_id: -1, leader_epoch: -1 });
        message!(acknowledged::PartitionData { partition_index: *number, error_code, error_message, current_leader })
    };
    let topics = group_responses_by_topic(parts).map(|(id, parts)| acknowledged::ShareAcknowledgeTopicResponse {
        topic_id: KafkaUuid::from_uuid(id),
        partitions: parts.iter().map(partition).collect(),
        ..Default::default()
    });
    let response = message!(wire::ShareAcknowledgeResponseData {
        error_code: api_error.error_code,
        error_message: api_error.error_message,
        acquisition_lock_timeout_ms: if 2 <= header.version { lock_ms } else { 0 },
        responses: topics.collect()
    });
    Response::encode(header, &response)
}

/// Encodes a `ShareFetch` response by hand, because the protocol crate would copy the batches.
fn encode_share_fetch_response(
    header: &RequestHeader,
    api_error: ApiError,
    lock_ms: i32,
    parts: &[(Key, SharePartitionResponse)],
) -> Result<Response, Disconnect> {
    let mut builder = ResponseBuilder::new(header);
    builder.field_writer().i32(0); // throttle_time_ms
    write_error(&mut builder, &api_error)?;
    builder.field_writer().i32(lock_ms);
    builder.field_writer().array_count(group_responses_by_topic(parts).count())?;
    for (id, parts) in group_responses_by_topic(parts) {
        builder.field_writer().uuid(id);
        builder.field_writer().array_count(parts.len())?;
        parts.iter().try_for_each(|((_, number), part)| write_partition_response(&mut builder, *number, part))?;
        builder.field_writer().end_of_struct(&[])?;
    }
    builder.field_writer().array_count(0)?; // node_endpoints: none
    builder.field_writer().end_of_struct(&[])?;
    builder.finish()
}

fn write_partition_response(
    builder: &mut ResponseBuilder,
    number: i32,
    part: &SharePartitionResponse,
) -> Result<(), Disconnect> {
    builder.field_writer().i32(number);
    write_error(builder, &part.fetch_error)?;
    write_error(builder, &part.acknowledge_error)?;
    let mut fields = builder.field_writer();
    fields.i32(-1); // current_leader.leader_id: none
    fields.i32(-1); // current_leader.leader_epoch: none
    fields.end_of_struct(&[])?;
    fields.array_count(part.acquired.total_bytes())?;
    for batch in part.acquired.batches() {
        builder.add(batch);
    }
    let mut fields = builder.field_writer();
    fields.array_count(part.acquired.ranges().count())?;
    for (first, last, count) in part.acquired.ranges() {
        fields.i64(first);
        fields.i64(last);
        fields.i16(count);
        fields.end_of_struct(&[])?;
    }
    Ok(fields.end_of_struct(&[])?)
}

fn write_error(builder: &mut ResponseBuilder, api_error: &ApiError) -> Result<(), Disconnect> {
    builder.field_writer().i16(api_error.error_code);
    Ok(builder.field_writer().nullable_string(api_error.error_message.as_ref().map(KafkaString::as_str))?)
}
