//! Handlers that describe the cluster: API versions, the single node, its coordinators and its log directory.

use std::collections::{HashMap, HashSet};

use super::Request;
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::{
    Api, ApiError, Disconnect, ErrorCode, KafkaString, RequestHeader, Response, check_item_count, message, text, wire,
};

pub(super) fn api_versions(request: &Request<'_>) -> Result<Response, Disconnect> {
    let mut header = request.header.clone();
    let (code, apis): (_, &[Api]) = if header.api.versions().contains(&header.version) {
        let requested: wire::ApiVersionsRequestData = request.decode()?;
        let software = [requested.client_software_name, requested.client_software_version];
        let is_valid = header.version < 3 || software.iter().all(is_valid_software_name);
        if is_valid { (ErrorCode::None, Api::ALL) } else { (ErrorCode::InvalidRequest, &[]) }
    } else {
        header.version = 0; // which newer clients can also parse
        (ErrorCode::UnsupportedVersion, &[Api::ApiVersions])
    };
    let offer = |api: &Api| {
        let (min_version, max_version) = api.versions().into_inner();
        message!(wire::ApiVersion { api_key: *api as i16, min_version, max_version })
    };
    let api_keys = apis.iter().map(offer).collect();
    Response::encode(&header, &message!(wire::ApiVersionsResponseData { error_code: code.code(), api_keys }))
}

/// Validates a client software name or version, as Kafka's `ApiVersionsRequest.isValid` does.
fn is_valid_software_name(name: &KafkaString) -> bool {
    let name = name.as_bytes();
    [name.first(), name.last()].iter().all(|end| end.is_some_and(u8::is_ascii_alphanumeric))
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(byte))
}

/// Returns this node's id, and the host and port advertised to `client`.
pub(super) fn node_id_host_and_port(client: &Client) -> (i32, KafkaString, i32) {
    (client.server_context.node_id, text(&client.server_address.host), client.server_address.port.into())
}

pub(super) fn describe_cluster(
    client: &Client,
    request: wire::DescribeClusterRequestData,
) -> Result<wire::DescribeClusterResponseData, Disconnect> {
    const ENDPOINT_TYPE_BROKERS: i8 = 1;
    if request.endpoint_type != ENDPOINT_TYPE_BROKERS {
        let ApiError { error_code, error_message } =
            ApiError::new(ErrorCode::MismatchedEndpointType, "this endpoint is a broker, not a controller");
        return Ok(message!(wire::DescribeClusterResponseData { error_code, error_message }));
    }
    let (broker_id, host, port) = node_id_host_and_port(client);
    Ok(message!(wire::DescribeClusterResponseData {
        cluster_id: text(&client.server_context.cluster_id),
        controller_id: broker_id,
        brokers: vec![message!(wire::DescribeClusterBroker { broker_id, host, port })],
        cluster_authorized_operations: client
            .authorized_operations(Resource::Cluster, request.include_cluster_authorized_operations)
    }))
}

pub(super) fn find_coordinator(
    client: &Client,
    header: &RequestHeader,
    request: wire::FindCoordinatorRequestData,
) -> Result<wire::FindCoordinatorResponseData, Disconnect> {
    check_item_count([request.coordinator_keys.len()])?;
    let find = |key: KafkaString| {
        let allowed = match request.key_type {
            0 => client.authorize(Operation::Describe, Resource::Group(key.as_str())),
            1 => client.authorize(Operation::Describe, Resource::TransactionalId(key.as_str())),
            _ => Err(ErrorCode::InvalidRequest.into()),
        };
        let (node_id, host, port) = if allowed.is_ok() { node_id_host_and_port(client) } else { (-1, text(""), -1) };
        message!(wire::Coordinator { key, node_id, host, port, error_code: ApiError::code_of(allowed) })
    };
    if header.version < 4 {
        let wire::Coordinator { node_id, host, port, error_code, .. } = find(request.key);
        return Ok(message!(wire::FindCoordinatorResponseData { error_code, node_id, host, port }));
    }
    let coordinators = request.coordinator_keys.into_iter().map(find).collect();
    Ok(message!(wire::FindCoordinatorResponseData { coordinators }))
}

pub(super) fn describe_log_dirs(
    client: &Client,
    request: wire::DescribeLogDirsRequestData,
) -> Result<wire::DescribeLogDirsResponseData, Disconnect> {
    if let Err(ApiError { error_code, .. }) = client.authorize(Operation::Describe, Resource::Cluster) {
        return Ok(message!(wire::DescribeLogDirsResponseData { error_code }));
    }
    check_item_count(request.topics.iter().flatten().map(|topic| topic.partitions.len()))?;
    let mut requested = HashMap::<_, HashSet<i32>>::new();
    for topic in request.topics.iter().flatten() {
        requested.entry(topic.topic.as_str()).or_default().extend(&topic.partitions);
    }
    let topics = client.engine().topics.all().into_iter().map(|topic| {
        let numbers = requested.get(&**topic.name());
        let is_requested =
            |number| request.topics.is_none() || numbers.is_some_and(|numbers| numbers.contains(&number));
        let partitions = (0..).zip(topic.partitions()).filter(|(number, _)| is_requested(*number));
        let partitions = partitions.filter_map(|(partition_index, partition)| {
            let partition_size = partition.size().ok()?.try_into().ok()?;
            Some(message!(wire::DescribeLogDirsPartition { partition_index, partition_size }))
        });
        message!(wire::DescribeLogDirsTopic { name: text(&**topic.name()), partitions: partitions.collect() })
    });
    let result = message!(wire::DescribeLogDirsResult {
        log_dir: text(client.engine().topics.dir().to_string_lossy()),
        topics: topics.filter(|topic| !topic.partitions.is_empty()).collect()
    });
    Ok(message!(wire::DescribeLogDirsResponseData { results: vec![result] }))
}

/// Returns an empty list, because a single node never reassigns partitions.
pub(super) fn list_partition_reassignments(
    client: &Client,
    _: wire::ListPartitionReassignmentsRequestData,
) -> Result<wire::ListPartitionReassignmentsResponseData, Disconnect> {
    let error_code = ApiError::code_of(client.authorize(Operation::Describe, Resource::Cluster));
    Ok(message!(wire::ListPartitionReassignmentsResponseData { error_code }))
}
