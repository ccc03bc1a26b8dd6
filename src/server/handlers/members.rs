//! Handlers for classic group membership: `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use uuid::Uuid;

use super::{Request, ResponseFuture, ready_response, to_optional_string};
use crate::group::wire::{JoinGroup, LeavingMember, MemberIdentity, SyncGroup};
use crate::group::{self, GroupCoordinator, GroupError, JoinGroupResponse, Protocol};
use crate::server::access::{Operation, Resource};
use crate::server::client::{Client, MAX_GROUP_MEMBER_OR_TXN_ID_BYTES};
use crate::server::protocol::{
    ApiError, Disconnect, KafkaString, RequestHeader, Response, check_item_count, message, text, wire,
};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::types::duration_from_millis;
use crate::wait::Waiter;

/// Maximum size in bytes of a member's ids, subscription and other metadata together.
pub(super) const MAX_MEMBER_METADATA_BYTES: usize = 1 << 20;

pub(super) async fn join_group(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let (pending, Request { client, header, body }) =
        (request.decode_without_stalling_runtime(decode_join_request).await?, request);
    let (group, join) = match pending {
        Ok(pending) => pending,
        Err(rejection) => return Ok(ready_response(rejection)),
    };
    let (member_id, protocol_type) = (join.member_id.clone().unwrap_or_default(), join.protocol_type.clone());
    let len = body.len() + header.client_id.len();
    let name = group.clone();
    let pending = client.run_blocking(WorkQueue::Coordination, move |client| {
        let _permit = client.admit_group(&name)?;
        Ok(submit_to_coordinator(client, len, |coordinator, waiter| coordinator.join_remote(&name, join, waiter)))
    });
    let pending = match pending.await? {
        Ok(pending) => pending,
        Err(api_error) => return join_error_response(&header, api_error, text(member_id)).map(ready_response),
    };
    Ok(Box::pin(async move {
        let result = wait_for_group_response(pending).await;
        if let Err(api_error) = authorize_group_read(&client, &group) {
            return join_error_response(&header, api_error, text(member_id));
        }
        match result {
            Ok(group::GroupResponse::Join(Ok(joined))) => {
                Response::encode(&header, &to_wire_join_response(joined, protocol_type))
            }
            other => {
                let rejection = group_error_of(other);
                let id = match &rejection {
                    GroupError::MemberIdRequired { member_id } => member_id.clone(),
                    _ => member_id,
                };
                join_error_response(&header, rejection.into(), text(id))
            }
        }
    }))
}

/// Decodes and validates a `JoinGroup` request. Returns the group id and the request in the group coordinator's format,
/// or the error response to send if the request is rejected.
fn decode_join_request(request: &Request<'_>) -> Result<Result<(String, JoinGroup), Response>, Disconnect> {
    let (requested, Request { client, header, body }): (wire::JoinGroupRequestData, _) = (request.decode()?, request);
    check_item_count([requested.protocols.len()])?;
    let names = [&requested.member_id, &requested.protocol_type].into_iter().chain(&requested.group_instance_id);
    let names = names.chain(requested.protocols.iter().map(|protocol| &protocol.name));
    match authorize_group_read(client, requested.group_id.as_str()).and(check_member_metadata_size(body.len(), names)) {
        Ok(()) => Ok(Ok((requested.group_id.to_string(), to_coordinator_join(client, header, &requested)))),
        Err(api_error) => join_error_response(header, api_error, requested.member_id).map(Err),
    }
}

fn join_error_response(
    header: &RequestHeader,
    ApiError { error_code, .. }: ApiError,
    member_id: KafkaString,
) -> Result<Response, Disconnect> {
    Response::encode(header, &message!(wire::JoinGroupResponseData { error_code, member_id }))
}

/// Checks that the ACLs allow the client to read the group. Handlers call this both before and after they wait for a
/// rebalance, because the ACLs can change meanwhile.
fn authorize_group_read(client: &Client, group: &str) -> Result<(), ApiError> {
    client.authorize(Operation::Read, Resource::Group(group))
}

/// Rejects a member whose metadata is too large to be stored, which would otherwise stall its whole group.
pub(super) fn check_member_metadata_size<'a>(
    len: usize,
    mut names: impl Iterator<Item = &'a KafkaString>,
) -> Result<(), ApiError> {
    if len <= MAX_MEMBER_METADATA_BYTES && names.all(|name| name.len() <= MAX_GROUP_MEMBER_OR_TXN_ID_BYTES) {
        return Ok(());
    }
    let reason = format!(
        "member metadata is limited to {MAX_MEMBER_METADATA_BYTES} bytes in total and {MAX_GROUP_MEMBER_OR_TXN_ID_BYTES} bytes per name"
    );
    Err(ApiError::invalid_request(reason))
}

fn to_coordinator_join(client: &Client, header: &RequestHeader, requested: &wire::JoinGroupRequestData) -> JoinGroup {
    let instance_id = to_optional_string(&requested.group_instance_id);
    let name: String = instance_id.as_ref().unwrap_or(&header.client_id).chars().take(255).collect();
    let protocol = |offer: &wire::JoinGroupRequestProtocol| Protocol {
        name: offer.name.to_string(),
        metadata: offer.metadata.to_vec(),
    };
    JoinGroup {
        member_id: Some(requested.member_id.to_string()).filter(|id| !id.is_empty()),
        new_member_id: format!("{name}-{}", Uuid::new_v4()),
        requires_known_member_id: 4 <= header.version,
        supports_skip_assignment: 9 <= header.version,
        instance_id,
        client_id: header.client_id.clone(),
        client_host: client.host(),
        session_timeout: duration_from_millis(requested.session_timeout_ms),
        rebalance_timeout: duration_from_millis(if header.version == 0 {
            requested.session_timeout_ms
        } else {
            requested.rebalance_timeout_ms
        }),
        protocol_type: requested.protocol_type.to_string(),
        protocols: requested.protocols.iter().map(protocol).collect(),
    }
}

fn to_wire_join_response(joined: JoinGroupResponse, protocol_type: String) -> wire::JoinGroupResponseData {
    let members = joined.members.into_iter().map(|member| wire::JoinGroupResponseMember {
        member_id: text(member.member_id),
        group_instance_id: member.instance_id.map(text),
        metadata: member.metadata.into(),
        ..Default::default()
    });
    message!(wire::JoinGroupResponseData {
        generation_id: joined.generation,
        protocol_type: Some(text(protocol_type)),
        protocol_name: joined.protocol.map(text),
        leader: text(joined.leader),
        skip_assignment: joined.skip_assignment,
        member_id: text(joined.member_id),
        members: members.collect()
    })
}

pub(super) async fn sync_group(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let ((group, sync), Request { client, header, body }) =
        (request.decode_without_stalling_runtime(decode_sync_request).await?, request);
    // Copy the request's protocol type and name for the response. The coordinator verifies that they match the group's
    // protocol before it responds.
    let (protocol_type, protocol_name) = (sync.protocol_type.clone().map(text), sync.protocol.clone().map(text));
    let mut response = message!(wire::SyncGroupResponseData { protocol_type, protocol_name });
    if let Err(ApiError { error_code, .. }) = authorize_group_read(&client, &group) {
        return Response::encode(&header, &wire::SyncGroupResponseData { error_code, ..response }).map(ready_response);
    }
    let (name, len) = (group.clone(), body.len());
    let pending = client.run_blocking(WorkQueue::Coordination, move |client| {
        submit_to_coordinator(client, len, |coordinator, waiter| coordinator.sync_remote(&name, sync, waiter))
    });
    let pending = pending.await?;
    Ok(Box::pin(async move {
        match (wait_for_group_response(pending).await, authorize_group_read(&client, &group)) {
            (_, Err(api_error)) => response.error_code = api_error.error_code,
            (Ok(group::GroupResponse::Sync(Ok(assignment))), _) => response.assignment = assignment.into(),
            (other, _) => response.error_code = ApiError::from(group_error_of(other)).error_code,
        }
        Response::encode(&header, &response)
    }))
}

fn decode_sync_request(request: &Request<'_>) -> Result<(String, SyncGroup), Disconnect> {
    let requested: wire::SyncGroupRequestData = request.decode()?;
    check_item_count([requested.assignments.len()])?;
    let sync = SyncGroup {
        member: member_identity(&requested.member_id, &requested.group_instance_id, requested.generation_id),
        protocol_type: to_optional_string(&requested.protocol_type),
        protocol: to_optional_string(&requested.protocol_name),
        assignments: requested
            .assignments
            .iter()
            .map(|one| (one.member_id.to_string(), one.assignment.to_vec()))
            .collect(),
    };
    Ok((requested.group_id.to_string(), sync))
}

/// A request that the coordinator has accepted, and the waiter that is woken when its response is ready.
type PendingGroupRequest = Result<(Arc<group::PendingResponse>, Arc<Waiter>), GroupError>;

/// Calls `submit`, which may block, to pass a request to the group coordinator. `len` is the number of request bytes
/// that the group may keep in memory. The request is rejected if the server's memory budget for group member metadata
/// has no space for them.
fn submit_to_coordinator(
    client: &Client,
    len: usize,
    submit: impl FnOnce(&GroupCoordinator, &Arc<Waiter>) -> Result<Arc<group::PendingResponse>, GroupError>,
) -> PendingGroupRequest {
    let (coordinator, waiter) = (&client.engine().coordinator, Arc::default());
    client.server_context.group_member_memory.reserve_bytes(coordinator, len)?;
    Ok((submit(coordinator, &waiter)?, waiter))
}

/// Waits for the coordinator's response, which may depend on other members, without occupying a thread.
async fn wait_for_group_response(pending: PendingGroupRequest) -> Result<group::GroupResponse, GroupError> {
    let (accepted, waiter) = pending?;
    loop {
        match accepted.take() {
            Some(result) => return Ok(result),
            None => waiter.woken().await,
        }
    }
}

fn group_error_of(result: Result<group::GroupResponse, GroupError>) -> GroupError {
    result.map_or_else(Some, group::GroupResponse::into_error).unwrap_or(GroupError::CoordinatorNotAvailable)
}

pub(super) fn heartbeat(
    client: &Client,
    request: wire::HeartbeatRequestData,
) -> Result<wire::HeartbeatResponseData, Disconnect> {
    let (coordinator, group) = (&client.engine().coordinator, request.group_id.as_str());
    let member = member_identity(&request.member_id, &request.group_instance_id, request.generation_id);
    let outcome = authorize_group_read(client, group).and_then(|()| Ok(coordinator.heartbeat(group, &member)?));
    Ok(message!(wire::HeartbeatResponseData { error_code: ApiError::code_of(outcome) }))
}

pub(super) fn leave_group(
    client: &Client,
    header: &RequestHeader,
    request: wire::LeaveGroupRequestData,
) -> Result<wire::LeaveGroupResponseData, Disconnect> {
    check_item_count([request.members.len()])?;
    let (coordinator, group) = (&client.engine().coordinator, request.group_id.as_str());
    let mut response = wire::LeaveGroupResponseData::default();
    if let Err(api_error) = authorize_group_read(client, group) {
        response.error_code = api_error.error_code;
    } else if header.version < 3 {
        let left: Result<(), _> =
            coordinator.leave_members(group, &[leaving_member(&request.member_id, &None)]).into_iter().collect();
        response.error_code = ApiError::code_of(left.and_then(|()| coordinator.wait_until_durable(group)));
    } else {
        let all: Vec<_> =
            request.members.iter().map(|member| leaving_member(&member.member_id, &member.group_instance_id)).collect();
        let left = request.members.into_iter().zip(coordinator.leave_members(group, &all));
        response.members.extend(left.map(|(member, outcome)| wire::MemberResponse {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error_code: ApiError::code_of(outcome),
            ..Default::default()
        }));
        response.error_code = ApiError::code_of(coordinator.wait_until_durable(group));
    }
    Ok(response)
}

pub(super) fn member_identity(
    member_id: &KafkaString,
    instance_id: &Option<KafkaString>,
    generation: i32,
) -> MemberIdentity {
    MemberIdentity { member_id: member_id.to_string(), instance_id: to_optional_string(instance_id), generation }
}

pub(super) fn leaving_member(member_id: &KafkaString, instance_id: &Option<KafkaString>) -> LeavingMember {
    LeavingMember {
        member_id: Some(member_id.to_string()).filter(|id| !id.is_empty()),
        instance_id: to_optional_string(instance_id),
    }
}
