//! Handlers for classic group membership: `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use uuid::Uuid;

use super::{Request, Underway, at_once, millis, owned};
use crate::group::wire::{JoinGroup, LeavingMember, MemberIdentity, SyncGroup};
use crate::group::{self, Coordinator, Joined, Protocol, Refusal};
use crate::server::access::{Operation, Resource};
use crate::server::client::{Client, ID_LEN_MAX};
use crate::server::protocol::{Answer, Call, Disconnect, ErrorCode, KafkaString, Refused, check_count, text, wire};
use crate::server::threads::Lane;
use crate::sync::Arc;
use crate::wait::Waiter;

/// Maximum size in bytes of a member's ids, subscription and other metadata together.
pub(super) const MEMBER_LEN_MAX: usize = 1 << 20;

pub(super) async fn join_group(request: Request<'_>) -> Result<Underway, Disconnect> {
    let (asked, Request { client, call, body }) = (request.apart(read_join).await?, request);
    let (group, join) = match asked {
        Ok(asked) => asked,
        Err(refusal) => return Ok(at_once(refusal)),
    };
    let (member_id, protocol_type) = (join.member_id.clone().unwrap_or_default(), join.protocol_type.clone());
    let len = body.len() + call.client_id.len();
    let asked = ask(&client, &group, len, |coordinator, group, waiter| coordinator.join_remote(group, join, waiter));
    let asked = asked.await?;
    Ok(Box::pin(async move {
        let answer = answered(asked).await;
        if let Err(refused) = may_read(&client, &group) {
            return refuse_join(&call, refused, text(member_id));
        }
        match answer {
            Ok(group::Answer::Joined(Ok(joined))) => Answer::to(&call, &joined_response(joined, protocol_type)),
            other => {
                let refusal = refusal_in(other);
                let id =
                    if let Refusal::MemberIdRequired { member_id } = &refusal { member_id.clone() } else { member_id };
                refuse_join(&call, refusal.into(), text(id))
            }
        }
    }))
}

/// Decodes and validates a `JoinGroup` request. Returns the group id and the join, or the error response if it is
/// rejected.
fn read_join(request: &Request<'_>) -> Result<Result<(String, JoinGroup), Answer>, Disconnect> {
    let (asked, Request { client, call, body }): (wire::JoinGroupRequestData, _) = (request.decode()?, request);
    check_count([asked.protocols.len()])?;
    let names = [&asked.member_id, &asked.protocol_type].into_iter().chain(&asked.group_instance_id);
    let names = names.chain(asked.protocols.iter().map(|protocol| &protocol.name));
    match may_read(client, asked.group_id.as_str()).and(check_member(body.len(), names)) {
        Ok(()) => Ok(Ok((asked.group_id.to_string(), joining(client, call, &asked)))),
        Err(refused) => refuse_join(call, refused, asked.member_id).map(Err),
    }
}

fn refuse_join(call: &Call, Refused { error_code, .. }: Refused, member_id: KafkaString) -> Result<Answer, Disconnect> {
    Answer::to(call, &wire::JoinGroupResponseData { error_code, member_id, ..Default::default() })
}

/// Checks that the client may read the group. This is called before and after a wait, because the ACLs can change
/// meanwhile.
fn may_read(client: &Client, group: &str) -> Result<(), Refused> {
    client.check(Operation::Read, Resource::Group(group))
}

/// Rejects a member whose metadata is too large to be stored, which would otherwise stall its whole group.
pub(super) fn check_member<'a>(len: usize, mut names: impl Iterator<Item = &'a KafkaString>) -> Result<(), Refused> {
    if len <= MEMBER_LEN_MAX && names.all(|name| name.len() <= ID_LEN_MAX) {
        return Ok(());
    }
    let reason =
        format!("member metadata is limited to {MEMBER_LEN_MAX} bytes in total and {ID_LEN_MAX} bytes per name");
    Err(Refused::new(ErrorCode::InvalidRequest, reason))
}

fn joining(client: &Client, call: &Call, asked: &wire::JoinGroupRequestData) -> JoinGroup {
    let instance_id = owned(&asked.group_instance_id);
    let name: String = instance_id.as_ref().unwrap_or(&call.client_id).chars().take(255).collect();
    let protocol = |offer: &wire::JoinGroupRequestProtocol| Protocol {
        name: offer.name.to_string(),
        metadata: offer.metadata.to_vec(),
    };
    JoinGroup {
        member_id: Some(asked.member_id.to_string()).filter(|id| !id.is_empty()),
        fresh_id: format!("{name}-{}", Uuid::new_v4()),
        requires_known_member_id: 4 <= call.version,
        understands_skipping: 9 <= call.version,
        instance_id,
        client_id: call.client_id.clone(),
        client_host: client.host(),
        session_timeout: millis(asked.session_timeout_ms),
        rebalance_timeout: millis(if call.version == 0 {
            asked.session_timeout_ms
        } else {
            asked.rebalance_timeout_ms
        }),
        protocol_type: asked.protocol_type.to_string(),
        protocols: asked.protocols.iter().map(protocol).collect(),
    }
}

fn joined_response(joined: Joined, protocol_type: String) -> wire::JoinGroupResponseData {
    let members = joined.members.into_iter().map(|member| wire::JoinGroupResponseMember {
        member_id: text(member.member_id),
        group_instance_id: member.instance_id.map(text),
        metadata: member.metadata.into(),
        ..Default::default()
    });
    wire::JoinGroupResponseData {
        generation_id: joined.generation,
        protocol_type: Some(text(protocol_type)),
        protocol_name: joined.protocol.map(text),
        leader: text(joined.leader),
        skip_assignment: joined.skip_assignment,
        member_id: text(joined.member_id),
        members: members.collect(),
        ..Default::default()
    }
}

pub(super) async fn sync_group(request: Request<'_>) -> Result<Underway, Disconnect> {
    let ((group, sync), Request { client, call, body }) = (request.apart(read_sync).await?, request);
    // Echo the protocol type and name. The coordinator checks them against the group's before it responds.
    let (protocol_type, protocol_name) = (sync.protocol_type.clone().map(text), sync.protocol.clone().map(text));
    let mut response = wire::SyncGroupResponseData { protocol_type, protocol_name, ..Default::default() };
    if let Err(Refused { error_code, .. }) = may_read(&client, &group) {
        return Answer::to(&call, &wire::SyncGroupResponseData { error_code, ..response }).map(at_once);
    }
    let asked =
        ask(&client, &group, body.len(), |coordinator, group, waiter| coordinator.sync_remote(group, sync, waiter));
    let asked = asked.await?;
    Ok(Box::pin(async move {
        match (answered(asked).await, may_read(&client, &group)) {
            (_, Err(refused)) => response.error_code = refused.error_code,
            (Ok(group::Answer::Synced(Ok(assignment))), _) => response.assignment = assignment.into(),
            (other, _) => response.error_code = Refused::from(refusal_in(other)).error_code,
        }
        Answer::to(&call, &response)
    }))
}

fn read_sync(request: &Request<'_>) -> Result<(String, SyncGroup), Disconnect> {
    let asked: wire::SyncGroupRequestData = request.decode()?;
    check_count([asked.assignments.len()])?;
    let sync = SyncGroup {
        member: identity(&asked.member_id, &asked.group_instance_id, asked.generation_id),
        protocol_type: owned(&asked.protocol_type),
        protocol: owned(&asked.protocol_name),
        assignments: asked.assignments.iter().map(|one| (one.member_id.to_string(), one.assignment.to_vec())).collect(),
    };
    Ok((asked.group_id.to_string(), sync))
}

/// A request that the coordinator has accepted, and the waiter that is woken when its response is ready.
type Asked = Result<(Arc<group::Call>, Arc<Waiter>), Refusal>;

/// Submits a request to the coordinator on a blocking thread. The group may retain `len` bytes; until then they are
/// charged to the request.
async fn ask(
    client: &Arc<Client>,
    group: &str,
    len: usize,
    ask: impl FnOnce(&Coordinator, &str, &Arc<Waiter>) -> Result<Arc<group::Call>, Refusal> + Send + 'static,
) -> Result<Asked, Disconnect> {
    let group = group.to_owned();
    let asked = client.wait_for(Lane::Members, move |client| {
        let (coordinator, waiter) = (&client.engine().coordinator, Arc::default());
        client.node.member_memory.take(coordinator, len)?;
        Ok((ask(coordinator, &group, &waiter)?, waiter))
    });
    asked.await
}

/// Waits for the coordinator's response, which may depend on other members, without occupying a thread.
async fn answered(asked: Asked) -> Result<group::Answer, Refusal> {
    let (call, waiter) = asked?;
    loop {
        match call.take() {
            Some(answer) => return Ok(answer),
            None => waiter.woken().await,
        }
    }
}

fn refusal_in(answer: Result<group::Answer, Refusal>) -> Refusal {
    answer.map_or_else(Some, group::Answer::refusal).unwrap_or(Refusal::CoordinatorNotAvailable)
}

pub(super) fn heartbeat(
    client: &Client,
    _: &Call,
    request: wire::HeartbeatRequestData,
) -> Result<wire::HeartbeatResponseData, Disconnect> {
    let (coordinator, group) = (&client.engine().coordinator, request.group_id.as_str());
    let member = identity(&request.member_id, &request.group_instance_id, request.generation_id);
    let outcome =
        client.check(Operation::Read, Resource::Group(group)).and_then(|()| Ok(coordinator.heartbeat(group, &member)?));
    Ok(wire::HeartbeatResponseData { error_code: Refused::of(outcome).error_code, ..Default::default() })
}

pub(super) fn leave_group(
    client: &Client,
    call: &Call,
    request: wire::LeaveGroupRequestData,
) -> Result<wire::LeaveGroupResponseData, Disconnect> {
    check_count([request.members.len()])?;
    let (coordinator, group) = (&client.engine().coordinator, request.group_id.as_str());
    let mut response = wire::LeaveGroupResponseData::default();
    if let Err(refused) = client.check(Operation::Read, Resource::Group(group)) {
        response.error_code = refused.error_code;
    } else if call.version < 3 {
        let left: Result<(), _> =
            coordinator.remove(group, &[leaving(&request.member_id, &None)]).into_iter().collect();
        response.error_code = Refused::of(left.and_then(|()| coordinator.settle(group))).error_code;
    } else {
        let all: Vec<_> =
            request.members.iter().map(|member| leaving(&member.member_id, &member.group_instance_id)).collect();
        let left = request.members.into_iter().zip(coordinator.remove(group, &all));
        response.members.extend(left.map(|(member, outcome)| wire::MemberResponse {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error_code: Refused::of(outcome).error_code,
            ..Default::default()
        }));
        response.error_code = Refused::of(coordinator.settle(group)).error_code;
    }
    Ok(response)
}

pub(super) fn identity(member_id: &KafkaString, instance_id: &Option<KafkaString>, generation: i32) -> MemberIdentity {
    MemberIdentity { member_id: member_id.to_string(), instance_id: owned(instance_id), generation }
}

pub(super) fn leaving(member_id: &KafkaString, instance_id: &Option<KafkaString>) -> LeavingMember {
    LeavingMember {
        member_id: Some(member_id.to_string()).filter(|id| !id.is_empty()),
        instance_id: owned(instance_id),
    }
}
