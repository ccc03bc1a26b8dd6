//! The `ShareFetch` and `ShareAcknowledge` handlers (KIP-932, KIP-1206, KIP-1222).
//!
//! A fetch responds as soon as a record is available, regardless of `min_bytes`. The response to acknowledgements waits
//! until they are durable.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::metadata::find_topic_by_id;
use super::share_groups::{in_millis, member_name};
use super::{LARGE, Request, Underway, millis};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::share_acknowledge_response as acknowledged;
use crate::server::protocol::{
    Answer, Api, Call, Disconnect, ErrorCode, KafkaString, KafkaUuid, Refused, Writing, check_count, wire,
};
use crate::server::threads::Lane;
use crate::share::ShareAck;
use crate::share::wire::{Acknowledgement, Demand, PartitionKey as Key, Session, SessionRefusal, Taken};
use crate::sync::Arc;
use crate::topic::Partition;
use crate::wait::Waiter;

/// The share session epochs of a session's first and last request.
const OPENS: i32 = 0;
const CLOSES: i32 = -1;

/// Kafka's `ShareAcquireMode`.
const BATCH_OPTIMIZED: i8 = 0;

/// Maximum number of share sessions per connection. Kafka's clients use one.
const SESSIONS_MAX: usize = 8;

/// Maximum bytes and records per response; the last batch may exceed them. They bound memory, because small batches are
/// copied into the response.
const BYTES_MAX: usize = 4 << 20;
const COUNT_MAX: usize = 10_000;

/// The fields of a `ShareFetch` or `ShareAcknowledge` request.
struct ShareRequest {
    group: Option<KafkaString>,
    member: Option<KafkaString>,
    epoch: i32,
    may_renew: bool,
    named: BTreeMap<Key, Vec<Acknowledgement>>,
    forgotten: Vec<Key>,
    /// For `ShareFetch`: the limits on acquired records, and the maximum wait.
    fetch: Option<(Demand, Duration)>,
}

/// A request whose acknowledgements have been appended to the log, but may not be durable yet.
struct Begun {
    session: Arc<Session>,
    parts: BTreeMap<Key, Part>,
    acks: Vec<(Key, ShareAck)>,
    fetch: Option<(Demand, Duration)>,
}

/// The response for one partition.
#[derive(Default)]
struct Part {
    fetched: Refused,
    acknowledged: Refused,
    taken: Taken,
}

/// Handles `ShareFetch` and `ShareAcknowledge`, which is the same request without the fetch.
pub(super) async fn exchange(request: Request<'_>) -> Result<Underway, Disconnect> {
    let (body, Request { client, call, .. }) = (bytes::Bytes::copy_from_slice(request.body), request);
    let (lane, same) = (if LARGE < body.len() { Lane::Large } else { Lane::Members }, call.clone());
    let is_fetch = call.api == Api::ShareFetch;
    let begun = client.wait_for(lane, move |client| {
        let request = if is_fetch { of_fetch(same.decode(body)?) } else { of_acknowledge(same.decode(body)?) };
        request.map(|request| begin(client, request))
    });
    let begun = begun.await??;
    let write = if is_fetch { write_fetched } else { write_acknowledged };
    Ok(Box::pin(async move {
        let mut begun = match begun {
            Ok(begun) => begun,
            Err(refused) => return write(&call, refused, 0, &[]),
        };
        begun.settle().await;
        if let Err(refused) = begun.take(&client).await? {
            return write(&call, refused, 0, &[]);
        }
        write(&call, Refused::default(), in_millis(begun.session.lock_duration()), &Vec::from_iter(begun.parts))
    }))
}

/// Extracts the fields that the two request types have in common.
macro_rules! share_request {
    ($request:ident) => {{
        check_count($request.topics.iter().map(|topic| topic.partitions.len()))?;
        let mut named = BTreeMap::<_, Vec<_>>::new();
        for topic in $request.topics {
            for partition in topic.partitions {
                let acknowledgements = partition.acknowledgement_batches.into_iter().map(|batch| Acknowledgement {
                    first: batch.first_offset,
                    last: batch.last_offset,
                    types: batch.acknowledge_types,
                });
                named.entry((*topic.topic_id.inner(), partition.partition_index)).or_default().extend(acknowledgements);
            }
        }
        let (group, member, epoch) = ($request.group_id, $request.member_id, $request.share_session_epoch);
        ShareRequest {
            group,
            member,
            epoch,
            may_renew: $request.is_renew_ack,
            named,
            forgotten: Vec::new(),
            fetch: None,
        }
    }};
}

fn of_acknowledge(request: wire::ShareAcknowledgeRequestData) -> Result<ShareRequest, Disconnect> {
    Ok(share_request!(request))
}

fn of_fetch(request: wire::ShareFetchRequestData) -> Result<ShareRequest, Disconnect> {
    let forgotten = request.forgotten_topics_data.iter();
    check_count(forgotten.clone().map(|topic| topic.partitions.len()))?;
    let forgotten =
        forgotten.flat_map(|topic| topic.partitions.iter().map(|number| (*topic.topic_id.inner(), *number)));
    let demand = Demand {
        count: usize::try_from(request.max_records).unwrap_or(0).min(COUNT_MAX),
        bytes: usize::try_from(request.max_bytes).unwrap_or(0).min(BYTES_MAX),
        is_whole: request.share_acquire_mode == BATCH_OPTIMIZED,
    };
    Ok(ShareRequest {
        forgotten: forgotten.collect(),
        fetch: Some((demand, millis(request.max_wait_ms))),
        ..share_request!(request)
    })
}

fn begin(client: &Client, request: ShareRequest) -> Result<Begun, Refused> {
    let session = find_session(client, &request)?;
    let (mut parts, mut acks) = (BTreeMap::<_, Part>::new(), Vec::new());
    for (key, acknowledgements) in request.named {
        let part = parts.entry(key).or_default();
        // Add the partition to the session even if the ACLs currently deny it, because the member will not name it
        // again.
        if request.fetch.is_some()
            && let Some(topic) = client.engine().topics.find_by_id(key.0)
            && let Ok(partition) = topic.partition(key.1)
        {
            session.add(partition);
        }
        match find_partition(client, key) {
            Ok(partition) => {
                acks.extend(
                    (!acknowledgements.is_empty())
                        .then(|| (key, session.acknowledge(&partition, &acknowledgements, request.may_renew))),
                );
            }
            Err(refused) if acknowledgements.is_empty() && request.fetch.is_some() => part.fetched = refused,
            Err(refused) => (part.fetched, part.acknowledged) = (refused.clone(), refused),
        }
    }
    for key in request.forgotten {
        session.forget(key);
    }
    if request.epoch == CLOSES {
        session.close();
    }
    // A member that renews locks is busy and needs the result immediately, so do not fetch.
    let fetch = request.fetch.filter(|(demand, _)| 0 < demand.count && !request.may_renew);
    Ok(Begun { session, parts, acks, fetch })
}

/// Finds or opens the request's share session, following Kafka's `SharePartitionManager.newContext` and
/// `acknowledgeSessionUpdate`.
fn find_session(client: &Client, request: &ShareRequest) -> Result<Arc<Session>, Refused> {
    let [group, member] = [&request.group, &request.member].map(|id| id.as_ref().map_or("", KafkaString::as_str));
    let (members, name) = (&client.node.share_members, member_name(client, group, member)?);
    if request.epoch != OPENS {
        return members.session(&name, (request.epoch != CLOSES).then_some(request.epoch)).map_err(|refusal| {
            match refusal {
                SessionRefusal::NotFound => ErrorCode::ShareSessionNotFound.into(),
                SessionRefusal::InvalidEpoch => ErrorCode::InvalidShareSessionEpoch.into(),
            }
        });
    }
    if request.fetch.is_none() {
        return Err(Refused::new(
            ErrorCode::InvalidShareSessionEpoch,
            "a share session must be opened with ShareFetch",
        ));
    }
    if request.named.values().any(|acknowledgements| !acknowledgements.is_empty()) {
        return Err(Refused::new(ErrorCode::InvalidRequest, "a new share session has no records to acknowledge"));
    }
    let (session, mut own) = (members.open_session(name), client.share_sessions.lock());
    own.retain(|session| session.is_open());
    if SESSIONS_MAX <= own.len() {
        let message = format!("a connection can have at most {SESSIONS_MAX} share sessions");
        return Err(Refused::new(ErrorCode::ShareSessionLimitReached, message));
    }
    own.push(Arc::clone(&session));
    Ok(session)
}

fn find_partition(client: &Client, key: Key) -> Result<Arc<Partition>, Refused> {
    Ok(Arc::clone(find_topic_by_id(client, Operation::Read, KafkaUuid::from_uuid(key.0))?.partition(key.1)?))
}

impl Begun {
    /// Waits concurrently until all acknowledgements are durable.
    async fn settle(&mut self) {
        let settled = poll_fn(|context| {
            self.acks.retain_mut(|(key, ack)| {
                let Poll::Ready(outcome) = Pin::new(ack).poll(context) else { return true };
                self.parts.entry(*key).or_default().acknowledged = Refused::of(outcome);
                false
            });
            if self.acks.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        });
        settled.await;
    }

    /// Acquires records, waiting for some unless there is a new error to report. The ACLs are checked on every attempt,
    /// because they can change.
    async fn take(&mut self, client: &Arc<Client>) -> Result<Result<(), Refused>, Disconnect> {
        let Some((demand, wait)) = self.fetch else { return Ok(Ok(())) };
        let deadline = Instant::now() + wait.min(client.node.config.get_connections_max_idle());
        // A persistent error is repeated in every response. If it ended every wait, the member would poll in a busy
        // loop.
        let told = self.session.refused();
        let may_wait = self.parts.iter().all(|(key, part)| {
            (part.fetched.error_code == 0 || told.contains(key)) && part.acknowledged.error_code == 0
        });
        loop {
            if let Err(refused) = client.check(Operation::Read, Resource::Group(self.session.group_name())) {
                return Ok(Err(refused));
            }
            let waiter = Arc::<Waiter>::default();
            let (session, same) = (Arc::clone(&self.session), Arc::clone(&waiter));
            let looked =
                client.wait_for(Lane::Members, move |client| (session.watch(&same), look(client, &session, demand)));
            let (_watch, found) = looked.await?;
            let has_news = found.iter().any(|(key, outcome)| outcome.is_ok() || !told.contains(key));
            let is_over = has_news || !may_wait || !self.session.is_open() || deadline <= Instant::now();
            for (key, outcome) in found {
                let part = self.parts.entry(key).or_default();
                match outcome {
                    Ok(taken) => (part.taken, part.fetched) = (taken, Refused::default()), // clears an earlier error
                    Err(refused) => part.fetched = refused,
                }
            }
            if is_over || timeout_at(deadline, waiter.woken()).await.is_err() {
                return Ok(Ok(()));
            }
        }
    }
}

fn look(client: &Client, session: &Session, demand: Demand) -> Vec<(Key, Result<Taken, Refused>)> {
    session.take(demand, |topic| client.check(Operation::Read, Resource::Topic(topic)))
}

fn by_topic(parts: &[(Key, Part)]) -> impl Iterator<Item = (Uuid, &[(Key, Part)])> {
    let topics = parts.chunk_by(|((one, _), _), ((next, _), _)| one == next);
    topics.filter_map(|parts| parts.first().map(|((id, _), _)| (*id, parts)))
}

fn write_acknowledged(
    call: &Call,
    refused: Refused,
    lock_ms: i32,
    parts: &[(Key, Part)],
) -> Result<Answer, Disconnect> {
    let partition = |((_, number), part): &(Key, Part)| {
        let Refused { error_code, error_message } = part.acknowledged.clone();
        let current_leader = acknowledged::LeaderIdAndEpoch { leader_id: -1, leader_epoch: -1, ..Default::default() };
        acknowledged::PartitionData {
            partition_index: *number,
            error_code,
            error_message,
            current_leader,
            ..Default::default()
        }
    };
    let topics = by_topic(parts).map(|(id, parts)| acknowledged::ShareAcknowledgeTopicResponse {
        topic_id: KafkaUuid::from_uuid(id),
        partitions: parts.iter().map(partition).collect(),
        ..Default::default()
    });
    let response = wire::ShareAcknowledgeResponseData {
        error_code: refused.error_code,
        error_message: refused.error_message,
        acquisition_lock_timeout_ms: if 2 <= call.version { lock_ms } else { 0 },
        responses: topics.collect(),
        ..Default::default()
    };
    Answer::to(call, &response)
}

/// Encodes a `ShareFetch` response by hand, because the protocol crate would copy the batches.
fn write_fetched(call: &Call, refused: Refused, lock_ms: i32, parts: &[(Key, Part)]) -> Result<Answer, Disconnect> {
    let mut writing = Writing::new(call);
    writing.fields().i32(0); // throttle_time_ms
    write_error(&mut writing, &refused)?;
    writing.fields().i32(lock_ms);
    writing.fields().array_count(by_topic(parts).count())?;
    for (id, parts) in by_topic(parts) {
        writing.fields().uuid(id);
        writing.fields().array_count(parts.len())?;
        parts.iter().try_for_each(|((_, number), part)| write_part(&mut writing, *number, part))?;
        writing.fields().end_of_struct(&[])?;
    }
    writing.fields().array_count(0)?; // node_endpoints: none
    writing.fields().end_of_struct(&[])?;
    writing.finish()
}

fn write_part(writing: &mut Writing, number: i32, part: &Part) -> Result<(), Disconnect> {
    writing.fields().i32(number);
    write_error(writing, &part.fetched)?;
    write_error(writing, &part.acknowledged)?;
    let mut fields = writing.fields();
    fields.i32(-1); // current_leader.leader_id: none
    fields.i32(-1); // current_leader.leader_epoch: none
    fields.end_of_struct(&[])?;
    fields.array_count(part.taken.len())?;
    for batch in part.taken.batches() {
        writing.add(batch);
    }
    let mut fields = writing.fields();
    fields.array_count(part.taken.ranges().len())?;
    for (first, last, count) in part.taken.ranges() {
        fields.i64(first);
        fields.i64(last);
        fields.i16(count);
        fields.end_of_struct(&[])?;
    }
    Ok(fields.end_of_struct(&[])?)
}

fn write_error(writing: &mut Writing, refused: &Refused) -> Result<(), Disconnect> {
    writing.fields().i16(refused.error_code);
    Ok(writing.fields().nullable_string(refused.error_message.as_ref().map(KafkaString::as_str))?)
}
