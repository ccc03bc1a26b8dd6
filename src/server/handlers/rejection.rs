//! Error responses for requests that exceed a limit on their size or on their number of items.

use super::metadata::cluster_metadata;
use super::produce::reject_old_message_format;
use crate::server::client::Client;
use crate::server::protocol::{
    Api, ApiError, Disconnect, ErrorCode, FIRST_PRODUCE_VERSION_WITH_BATCHES, OutlineItem, OutlineReader,
    RequestHeader, RequestOutline, Response, message, wire,
};
use crate::wait::block_on;

/// Only this many items of a response get the error message, which would otherwise be most of a large response.
const MAX_REPEATED_MESSAGES: usize = 20_000;

/// Responds to a request that names too many items. This takes time in proportion to `body`.
pub(super) fn reject_too_many_items(
    client: &Client,
    header: &RequestHeader,
    body: &[u8],
    reason: &str,
) -> Result<Response, Disconnect> {
    let outline = block_on(OutlineReader::new(body, None).read_body(header))?;
    reject(client, header, &outline, ErrorCode::InvalidRequest, reason)
}

/// Responds to a request of `size` bytes, which exceeds `limit`.
pub(in crate::server) fn reject_oversized(
    client: &Client,
    header: &RequestHeader,
    outline: &RequestOutline,
    size: usize,
    limit: usize,
) -> Result<Response, Disconnect> {
    let is_configurable = client.server_context.config.get_socket_request_max_bytes() <= limit;
    let remedy = if is_configurable { "raise the server's socket.request.max.bytes" } else { "split it" };
    let reason = format!("a request of {size} bytes exceeds the limit of {limit} bytes: {remedy}");
    let code = if header.api == Api::Produce { ErrorCode::MessageTooLarge } else { ErrorCode::InvalidRequest };
    reject(client, header, outline, code, &reason)
}

/// Logs a rejected request and responds to it, or disconnects a client that expects no response.
///
/// The response reports the error for the whole request or, if it has no field for that, for each item. This is one
/// table, so that the compiler demands a row for each API.
fn reject(
    client: &Client,
    header: &RequestHeader,
    outline: &RequestOutline,
    code: ErrorCode,
    reason: &str,
) -> Result<Response, Disconnect> {
    if outline.acks == Some(0) {
        return Err(Disconnect::because(reason)); // the client expects no response
    }
    client.log_limit_exceeded(format_args!("{:?}: {reason}", header.api));
    let ApiError { error_code, error_message } = ApiError::new(code, reason);
    let mut messages = std::iter::repeat_n(error_message.clone(), MAX_REPEATED_MESSAGES);
    let mut next_message = || messages.next().flatten();
    let name = |item: &OutlineItem| item.name.clone().unwrap_or_default();

    macro_rules! respond {
        ($($response:tt)*) => {
            Response::encode(header, &message!(wire::$($response)*))
        };
    }
    // One message for each item of the request.
    macro_rules! items {
        ($item:ident => $($entry:tt)*) => {
            outline.items.iter().map(|$item| message!(wire::$($entry)*)).collect()
        };
    }
    // One message for each partition of a topic.
    macro_rules! partitions {
        ($topic:ident, $index:ident => $($entry:tt)*) => {
            $topic.partitions.iter().map(|&$index| message!(wire::$($entry)*)).collect()
        };
    }

    match (header.api, header.version) {
        (Api::Produce, ..FIRST_PRODUCE_VERSION_WITH_BATCHES) => reject_old_message_format(header, outline),
        (Api::Produce, _) => respond!(ProduceResponseData {
            responses: items!(topic => TopicProduceResponse {
                name: name(topic),
                partition_responses: partitions!(topic, index => PartitionProduceResponse {
                    index, error_code, error_message: next_message(), base_offset: -1
                }),
            })
        }),
        (Api::Fetch, ..7) => respond!(FetchResponseData {
            responses: items!(topic => FetchableTopicResponse {
                topic: name(topic),
                partitions: partitions!(topic, partition_index => fetch_response::PartitionData {
                    partition_index, error_code, high_watermark: -1, records: Some(Default::default())
                }),
            })
        }),
        (Api::ListOffsets, _) => respond!(ListOffsetsResponseData {
            topics: items!(topic => ListOffsetsTopicResponse {
                name: name(topic),
                partitions: partitions!(topic, partition_index => ListOffsetsPartitionResponse {
                    partition_index, error_code
                }),
            })
        }),
        (Api::Metadata, _) => {
            let topics = items!(topic => MetadataResponseTopic {
                name: if header.version < 12 { Some(name(topic)) } else { topic.name.clone() },
                topic_id: topic.topic_id,
                error_code,
            });
            Response::encode(header, &cluster_metadata(client, topics))
        }
        (Api::OffsetCommit, _) => respond!(OffsetCommitResponseData {
            topics: items!(topic => OffsetCommitResponseTopic {
                name: name(topic),
                partitions: partitions!(topic, partition_index => OffsetCommitResponsePartition {
                    partition_index, error_code
                }),
            })
        }),
        (Api::OffsetFetch, ..2) => respond!(OffsetFetchResponseData {
            topics: items!(topic => OffsetFetchResponseTopic {
                name: name(topic),
                partitions: partitions!(topic, partition_index => OffsetFetchResponsePartition {
                    partition_index, error_code, committed_offset: -1
                }),
            })
        }),
        (Api::OffsetFetch, 8..) => respond!(OffsetFetchResponseData {
            groups: items!(group => OffsetFetchResponseGroup { group_id: name(group), error_code })
        }),
        (Api::FindCoordinator, 4..) => respond!(FindCoordinatorResponseData {
            coordinators: items!(key => Coordinator {
                key: name(key), node_id: -1, port: -1, error_code, error_message: next_message()
            })
        }),
        (Api::DescribeGroups, _) => respond!(DescribeGroupsResponseData {
            groups: items!(group => describe_groups_response::DescribedGroup {
                group_id: name(group), error_code, error_message: next_message().filter(|_| 6 <= header.version)
            })
        }),
        (Api::CreateTopics, _) => respond!(CreateTopicsResponseData {
            topics: items!(topic => CreatableTopicResult {
                name: name(topic), error_code, error_message: next_message(), configs: Some(Vec::new())
            })
        }),
        (Api::DeleteTopics, _) => respond!(DeleteTopicsResponseData {
            responses: items!(topic => DeletableTopicResult {
                name: topic.name.clone(), topic_id: topic.topic_id, error_code, error_message: next_message()
            })
        }),
        (Api::DeleteRecords, _) => respond!(DeleteRecordsResponseData {
            topics: items!(topic => DeleteRecordsTopicResult {
                name: name(topic),
                partitions: partitions!(topic, partition_index => DeleteRecordsPartitionResult {
                    partition_index, error_code, low_watermark: -1
                }),
            })
        }),
        (Api::OffsetForLeaderEpoch, _) => respond!(OffsetForLeaderEpochResponseData {
            topics: items!(topic => OffsetForLeaderTopicResult {
                topic: name(topic),
                partitions: partitions!(topic, partition => offset_for_leader_epoch_response::EpochEndOffset {
                    partition, error_code
                }),
            })
        }),
        (Api::AddPartitionsToTxn, _) => respond!(AddPartitionsToTxnResponseData {
            results_by_topic_v3_and_below: items!(topic => AddPartitionsToTxnTopicResult {
                name: name(topic),
                results_by_partition: partitions!(topic, partition_index => AddPartitionsToTxnPartitionResult {
                    partition_index, partition_error_code: error_code
                }),
            })
        }),
        (Api::TxnOffsetCommit, _) => respond!(TxnOffsetCommitResponseData {
            topics: items!(topic => TxnOffsetCommitResponseTopic {
                name: name(topic),
                partitions: partitions!(topic, partition_index => TxnOffsetCommitResponsePartition {
                    partition_index, error_code
                }),
            })
        }),
        (Api::DescribeConfigs, _) => respond!(DescribeConfigsResponseData {
            results: items!(item => DescribeConfigsResult {
                resource_type: item.resource_type, resource_name: name(item), error_code, error_message: next_message()
            })
        }),
        (Api::AlterConfigs, _) => respond!(AlterConfigsResponseData {
            responses: items!(item => alter_configs_response::AlterConfigsResourceResponse {
                resource_type: item.resource_type, resource_name: name(item), error_code, error_message: next_message()
            })
        }),
        (Api::IncrementalAlterConfigs, _) => respond!(IncrementalAlterConfigsResponseData {
            responses: items!(item => incremental_alter_configs_response::AlterConfigsResourceResponse {
                resource_type: item.resource_type, resource_name: name(item), error_code, error_message: next_message()
            })
        }),
        (Api::DescribeLogDirs, ..3) => {
            respond!(DescribeLogDirsResponseData {
                results: vec![message!(wire::DescribeLogDirsResult { error_code })]
            })
        }
        (Api::CreatePartitions, _) => respond!(CreatePartitionsResponseData {
            results: items!(topic => CreatePartitionsTopicResult {
                name: name(topic), error_code, error_message: next_message()
            })
        }),
        (Api::DeleteGroups, _) => respond!(DeleteGroupsResponseData {
            results: items!(group => DeletableGroupResult { group_id: name(group), error_code })
        }),
        (Api::DescribeProducers, _) => respond!(DescribeProducersResponseData {
            topics: items!(topic => describe_producers_response::TopicResponse {
                name: name(topic),
                partitions: partitions!(topic, partition_index => describe_producers_response::PartitionResponse {
                    partition_index, error_code, error_message: next_message()
                }),
            })
        }),
        (Api::DescribeTransactions, _) => respond!(DescribeTransactionsResponseData {
            transaction_states: items!(id => describe_transactions_response::TransactionState {
                transactional_id: name(id), error_code
            })
        }),
        (Api::ConsumerGroupDescribe, _) => respond!(ConsumerGroupDescribeResponseData {
            groups: items!(group => consumer_group_describe_response::DescribedGroup {
                group_id: name(group), error_code, error_message: next_message()
            })
        }),
        (Api::DescribeTopicPartitions, _) => respond!(DescribeTopicPartitionsResponseData {
            topics: items!(topic => DescribeTopicPartitionsResponseTopic { name: topic.name.clone(), error_code })
        }),
        (Api::ShareGroupDescribe, _) => respond!(ShareGroupDescribeResponseData {
            groups: items!(group => share_group_describe_response::DescribedGroup {
                group_id: name(group), error_code, error_message: next_message()
            })
        }),
        (Api::DescribeShareGroupOffsets, _) => respond!(DescribeShareGroupOffsetsResponseData {
            groups: items!(group => DescribeShareGroupOffsetsResponseGroup {
                group_id: name(group), error_code, error_message: next_message()
            })
        }),
        (Api::Fetch, _) => respond!(FetchResponseData { error_code }),
        (Api::OffsetFetch, _) => respond!(OffsetFetchResponseData { error_code }),
        (Api::JoinGroup, _) => respond!(JoinGroupResponseData { error_code }),
        (Api::Heartbeat, _) => respond!(HeartbeatResponseData { error_code }),
        (Api::LeaveGroup, _) => respond!(LeaveGroupResponseData { error_code }),
        (Api::SyncGroup, _) => respond!(SyncGroupResponseData { error_code }),
        (Api::ListGroups, _) => respond!(ListGroupsResponseData { error_code }),
        (Api::ApiVersions, _) => respond!(ApiVersionsResponseData { error_code }),
        (Api::InitProducerId, _) => respond!(InitProducerIdResponseData { error_code }),
        (Api::AddOffsetsToTxn, _) => respond!(AddOffsetsToTxnResponseData { error_code }),
        (Api::EndTxn, _) => respond!(EndTxnResponseData { error_code }),
        (Api::DescribeLogDirs, _) => respond!(DescribeLogDirsResponseData { error_code }),
        (Api::OffsetDelete, _) => respond!(OffsetDeleteResponseData { error_code }),
        (Api::ListTransactions, _) => respond!(ListTransactionsResponseData { error_code }),
        (Api::ListConfigResources, _) => respond!(ListConfigResourcesResponseData { error_code }),
        (Api::FindCoordinator, _) => {
            respond!(FindCoordinatorResponseData { error_code, error_message })
        }
        (Api::DescribeAcls, _) => respond!(DescribeAclsResponseData { error_code, error_message }),
        (Api::ListPartitionReassignments, _) => {
            respond!(ListPartitionReassignmentsResponseData { error_code, error_message })
        }
        (Api::DescribeCluster, _) => {
            respond!(DescribeClusterResponseData { error_code, error_message })
        }
        (Api::ConsumerGroupHeartbeat, _) => {
            respond!(ConsumerGroupHeartbeatResponseData { error_code, error_message })
        }
        (Api::ShareGroupHeartbeat, _) => {
            respond!(ShareGroupHeartbeatResponseData { error_code, error_message })
        }
        (Api::ShareFetch, _) => respond!(ShareFetchResponseData { error_code, error_message }),
        (Api::ShareAcknowledge, _) => {
            respond!(ShareAcknowledgeResponseData { error_code, error_message })
        }
        (Api::AlterShareGroupOffsets, _) => {
            respond!(AlterShareGroupOffsetsResponseData { error_code, error_message })
        }
        (Api::DeleteShareGroupOffsets, _) => {
            respond!(DeleteShareGroupOffsetsResponseData { error_code, error_message })
        }
        (Api::SaslHandshake | Api::SaslAuthenticate, _) => Err(Disconnect::because(reason)),
    }
}
