//! Request handlers: one file per subject, and one function per Kafka API.
//!
//! Most handlers are plain functions from a request to a response, and run on a blocking thread. Handlers that wait for
//! other clients are futures, and occupy no thread while they wait.

mod acls;
mod broker_configs;
mod cluster;
mod commits;
mod configs;
mod consumer_groups;
mod fetch;
mod group_configs;
mod groups;
mod login;
mod members;
mod metadata;
mod offsets;
mod produce;
mod producer_ids;
mod rejection;
mod share_fetch;
mod share_groups;
mod share_offsets;
mod topics;
mod transaction_states;
mod transactions;

use std::future::{Future, ready};
use std::pin::Pin;

use bytes::Bytes;
pub(super) use login::{Authenticator, SaslReply};
pub(super) use produce::max_produce_request_bytes;
pub(super) use rejection::reject_oversized;

use self::rejection::reject_too_many_items;
use super::client::Client;
use super::protocol::{Api, Disconnect, KafkaString, RequestBody, RequestHeader, Response, ResponseBody};
use super::threads::WorkQueue::{self, AdminChanges, Coordination, LargeResponses, Queries};
use crate::sync::Arc;

/// A response that is being computed. The future is dropped if the client disconnects.
pub(super) type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, Disconnect>> + Send>>;

/// Requests larger than this many bytes are decoded one at a time.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// Dispatches a request to its handler. For `Produce`, the records have been appended to the log when this returns.
pub(super) async fn dispatch(
    client: &Arc<Client>,
    header: RequestHeader,
    body: &mut [u8],
) -> Result<ResponseFuture, Disconnect> {
    client.engine().check_open().map_err(Disconnect::because)?;
    let response_header = RequestHeader { client_id: String::new(), ..header };
    match call_handler(Request { client: Arc::clone(client), header, body }).await {
        Err(Disconnect::TooManyItems(reason)) => {
            let reject = || reject_too_many_items(client, &response_header, body, &reason);
            let work_queues = &client.server_context.work_queues;
            work_queues.run_on_current_thread(WorkQueue::LargeRequests, reject).await.map(ready_response)
        }
        outcome => outcome,
    }
}

async fn call_handler(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    match request.header.api {
        Api::Produce => produce::produce(request).await,
        Api::Fetch => request.decode_without_stalling_runtime(fetch::fetch).await,
        Api::ListOffsets => offsets::list_offsets(request).await,
        Api::OffsetForLeaderEpoch => request.handle(Queries, offsets::offset_for_leader_epoch),
        Api::DeleteRecords => request.handle(AdminChanges, offsets::delete_records),
        Api::InitProducerId => request.handle_with_header(Coordination, producer_ids::init_producer_id),

        Api::AddPartitionsToTxn => request.handle_with_header(Coordination, transactions::add_partitions_to_txn),
        Api::AddOffsetsToTxn => request.handle_with_header(Coordination, transactions::add_offsets_to_txn),
        Api::TxnOffsetCommit => request.handle_with_header(Coordination, transactions::txn_offset_commit),
        Api::EndTxn => request.handle_with_header(Coordination, transactions::end_txn),
        Api::DescribeProducers => request.handle(LargeResponses, transaction_states::describe_producers),
        Api::DescribeTransactions => request.handle(LargeResponses, transaction_states::describe_transactions),
        Api::ListTransactions => request.handle(LargeResponses, transaction_states::list_transactions),

        Api::ApiVersions => request.decode_without_stalling_runtime(cluster::api_versions).await.map(ready_response),
        Api::DescribeCluster => request.handle(Queries, cluster::describe_cluster),
        Api::FindCoordinator => request.handle_with_header(Coordination, cluster::find_coordinator),
        Api::DescribeLogDirs => request.handle(Queries, cluster::describe_log_dirs),
        Api::ListPartitionReassignments => request.handle(Queries, cluster::list_partition_reassignments),
        Api::DescribeAcls => request.handle(Queries, acls::describe_acls),
        Api::SaslHandshake | Api::SaslAuthenticate => {
            Err(Disconnect::because("SASL requests must be handled by the connection"))
        }

        Api::Metadata => metadata::metadata(request),
        Api::DescribeTopicPartitions => request.handle(Queries, metadata::describe_topic_partitions),
        Api::CreateTopics => request.handle(AdminChanges, topics::create_topics),
        Api::DeleteTopics => request.handle(AdminChanges, topics::delete_topics),
        Api::CreatePartitions => request.handle(AdminChanges, topics::create_partitions),
        Api::DescribeConfigs => request.handle(Queries, configs::describe_configs),
        Api::AlterConfigs => request.handle(AdminChanges, configs::alter_configs),
        Api::IncrementalAlterConfigs => request.handle(AdminChanges, configs::incremental_alter_configs),
        Api::ListConfigResources => request.handle_with_header(Queries, configs::list_config_resources),

        Api::JoinGroup => members::join_group(request).await,
        Api::SyncGroup => members::sync_group(request).await,
        Api::Heartbeat => request.handle(Coordination, members::heartbeat),
        Api::LeaveGroup => request.handle_with_header(Coordination, members::leave_group),
        Api::ConsumerGroupHeartbeat => {
            request.handle_with_header(Coordination, consumer_groups::consumer_group_heartbeat)
        }
        Api::ConsumerGroupDescribe => request.handle(LargeResponses, consumer_groups::consumer_group_describe),
        Api::OffsetCommit => request.handle_with_header(Coordination, commits::offset_commit),
        Api::OffsetFetch => commits::offset_fetch(request),
        Api::OffsetDelete => request.handle(AdminChanges, commits::offset_delete),
        Api::ListGroups => request.handle(LargeResponses, groups::list_groups),
        Api::DescribeGroups => request.handle_with_header(LargeResponses, groups::describe_groups),
        Api::DeleteGroups => request.handle(AdminChanges, groups::delete_groups),

        Api::ShareGroupHeartbeat => request.handle_with_header(Coordination, share_groups::share_group_heartbeat),
        Api::ShareGroupDescribe => request.handle(LargeResponses, share_groups::share_group_describe),
        Api::ShareFetch | Api::ShareAcknowledge => share_fetch::share_fetch_or_acknowledge(request).await,
        Api::DescribeShareGroupOffsets => {
            request.handle_with_header(LargeResponses, share_offsets::describe_share_group_offsets)
        }
        Api::AlterShareGroupOffsets => request.handle(AdminChanges, share_offsets::alter_share_group_offsets),
        Api::DeleteShareGroupOffsets => request.handle(AdminChanges, share_offsets::delete_share_group_offsets),
    }
}

/// Returns whether a request of this type can wait for other clients for an arbitrary time, as `Fetch` and `JoinGroup`
/// do. Before such a request waits, its connection returns the request's memory to the shared `RequestMemoryPool`.
pub(super) fn may_wait_for_other_clients(api: Api) -> bool {
    matches!(api, Api::Fetch | Api::ShareFetch | Api::JoinGroup | Api::SyncGroup)
}

/// A request whose body is still in its connection's buffer.
struct Request<'a> {
    client: Arc<Client>,
    header: RequestHeader,
    body: &'a mut [u8],
}

impl Request<'_> {
    fn decode<T: RequestBody>(&self) -> Result<T, Disconnect> {
        self.header.decode(Bytes::copy_from_slice(self.body))
    }

    /// Calls `decode` on this request. A large request is decoded in a way that does not stall other connections. The
    /// result of `decode` must not use more memory than the request itself.
    async fn decode_without_stalling_runtime<T>(&self, decode: impl FnOnce(&Self) -> T) -> T {
        match LARGE_REQUEST_BYTES < self.body.len() {
            true => {
                self.client.server_context.work_queues.run_on_current_thread(WorkQueue::Decoding, || decode(self)).await
            }
            false => decode(self),
        }
    }

    /// Decodes the request and runs `handler` on a blocking thread, within the concurrency limit of `queue`. A request
    /// above `LARGE_REQUEST_BYTES` uses `WorkQueue::LargeRequests` instead, unless `queue` is
    /// `WorkQueue::AdminChanges`.
    fn handle_with_header<Q: RequestBody + 'static, A: ResponseBody + 'static>(
        self,
        queue: WorkQueue,
        handler: impl FnOnce(&Client, &RequestHeader, Q) -> Result<A, Disconnect> + Send + 'static,
    ) -> Result<ResponseFuture, Disconnect> {
        let (header, body) = (self.header, Bytes::copy_from_slice(self.body));
        let queue = if LARGE_REQUEST_BYTES < body.len() && !matches!(queue, AdminChanges) {
            WorkQueue::LargeRequests
        } else {
            queue
        };
        let work = move |client: &Client| match handler(client, &header, header.decode(body.clone())?) {
            Err(Disconnect::TooManyItems(reason)) => reject_too_many_items(client, &header, &body, &reason),
            response => Response::encode(&header, &response?),
        };
        Ok(blocking_response(self.client, queue, Box::new(work)))
    }

    /// Like [`Request::handle_with_header`], for a handler that needs nothing from the request's header.
    fn handle<Q: RequestBody + 'static, A: ResponseBody + 'static>(
        self,
        queue: WorkQueue,
        handler: fn(&Client, Q) -> Result<A, Disconnect>,
    ) -> Result<ResponseFuture, Disconnect> {
        self.handle_with_header(queue, move |client, _, request| handler(client, request))
    }
}

type BlockingHandler = Box<dyn FnOnce(&Client) -> Result<Response, Disconnect> + Send>;

/// Returns a future that runs `work` on a blocking thread. It is not generic, so that the task machinery is compiled
/// only once.
fn blocking_response(client: Arc<Client>, queue: WorkQueue, work: BlockingHandler) -> ResponseFuture {
    Box::pin(async move { client.run_blocking(queue, work).await? })
}

fn ready_response(response: Response) -> ResponseFuture {
    Box::pin(ready(Ok(response)))
}

fn non_negative_size(size: i32) -> usize {
    usize::try_from(size).unwrap_or(0)
}

fn to_optional_string(text: &Option<KafkaString>) -> Option<String> {
    text.as_ref().map(KafkaString::to_string)
}
