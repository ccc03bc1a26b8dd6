//! The `DescribeAcls` handler, which lists the rules of the ACL file.

use crate::server::access::{AclBinding, Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::DescribeAclsRequestData as Filter;
use crate::server::protocol::{ApiError, Disconnect, ErrorCode, message, text, wire};

/// The code that matches every resource type, pattern type, operation or permission type in a filter.
const ANY: i8 = 1;

// Values of Kafka's `PatternType`. `MATCH` selects the patterns that apply to the resource that a filter names.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;

// Values of Kafka's `AclPermissionType`.
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Rules apply to clients on every host.
const ANY_HOST: &str = "*";

pub(super) fn describe_acls(client: &Client, filter: Filter) -> Result<wire::DescribeAclsResponseData, Disconnect> {
    let (resources, ApiError { error_code, error_message }) = ApiError::split(find_resources(client, &filter));
    Ok(message!(wire::DescribeAclsResponseData { error_code, error_message, resources }))
}

fn find_resources(client: &Client, filter: &Filter) -> Result<Vec<wire::DescribeAclsResource>, ApiError> {
    client.authorize(Operation::Describe, Resource::Cluster)?;
    let disabled = || ApiError::new(ErrorCode::SecurityDisabled, "no authorizer is configured: acl.file is not set");
    let mut bindings = client.server_context.access.acl_bindings().ok_or_else(disabled)?;
    bindings.retain(|binding| is_selected(binding, filter));
    let same_resource = |a: &AclBinding, b: &AclBinding| {
        (a.resource_type, &a.resource_name, a.is_prefix) == (b.resource_type, &b.resource_name, b.is_prefix)
    };
    let describe = |binding: &AclBinding| wire::AclDescription {
        principal: text(&binding.principal),
        host: text(ANY_HOST),
        operation: binding.operation,
        permission_type: permission_type(binding),
        ..Default::default()
    };
    let resources = bindings.chunk_by(same_resource).filter_map(|bindings| {
        let first = bindings.first()?;
        Some(message!(wire::DescribeAclsResource {
            resource_type: first.resource_type,
            resource_name: text(&first.resource_name),
            pattern_type: pattern_type(first),
            acls: bindings.iter().map(describe).collect()
        }))
    });
    Ok(resources.collect())
}

/// Follows Kafka's `AclBindingFilter.matches`.
fn is_selected(binding: &AclBinding, filter: &Filter) -> bool {
    let own_name = binding.resource_name.as_str();
    let name_matches = |name: &str| match filter.pattern_type_filter {
        MATCH if binding.is_prefix => name.starts_with(own_name),
        MATCH => name == own_name || own_name == "*",
        _ => name == own_name,
    };
    [ANY, binding.resource_type].contains(&filter.resource_type_filter)
        && [ANY, MATCH, pattern_type(binding)].contains(&filter.pattern_type_filter)
        && [ANY, binding.operation].contains(&filter.operation)
        && [ANY, permission_type(binding)].contains(&filter.permission_type)
        && filter.resource_name_filter.as_ref().is_none_or(|name| name_matches(name.as_str()))
        && filter.principal_filter.as_ref().is_none_or(|principal| principal.as_str() == binding.principal)
        && filter.host_filter.as_ref().is_none_or(|host| host.as_str() == ANY_HOST)
}

fn pattern_type(binding: &AclBinding) -> i8 {
    if binding.is_prefix { PREFIXED } else { LITERAL }
}

fn permission_type(binding: &AclBinding) -> i8 {
    if binding.allows { ALLOW } else { DENY }
}
