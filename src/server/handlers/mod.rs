//! Request handlers: one file per subject, and one function per Kafka API.
//!
//! Most handlers are plain functions from a request to a response, and run on a blocking thread. Handlers that wait for
//! other clients are futures, and occupy no thread while they wait.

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
mod share_fetch;
mod share_groups;
mod share_offsets;
mod topics;
mod transaction_states;
mod transactions;

use std::future::{Future, ready};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
pub(super) use login::Login;

use super::client::Client;
use super::protocol::{Answer, Api, Call, Disconnect, KafkaString, RequestBody, ResponseBody};
use super::threads::Lane::{self, Changes, Members, Questions, Reports};
use crate::sync::Arc;

/// A response that is being computed. The future is dropped if the client disconnects.
pub(super) type Underway = Pin<Box<dyn Future<Output = Result<Answer, Disconnect>> + Send>>;

/// Requests larger than this many bytes are decoded one at a time.
const LARGE: usize = 64 << 10;

/// Dispatches a request to its handler. For `Produce`, the records have been appended to the log when this returns.
pub(super) async fn begin(client: &Arc<Client>, call: Call, body: &mut [u8]) -> Result<Underway, Disconnect> {
    client.engine().check_open().map_err(Disconnect::because)?;
    let request = Request { client: Arc::clone(client), call, body };
    match request.call.api {
        Api::Produce => produce::produce(request).await,
        Api::Fetch => fetch::fetch(request).await,
        Api::ListOffsets => offsets::list_offsets(request).await,
        Api::OffsetForLeaderEpoch => request.on(Questions, offsets::offset_for_leader_epoch),
        Api::DeleteRecords => request.on(Changes, offsets::delete_records),
        Api::InitProducerId => request.on(Members, producer_ids::init_producer_id),

        Api::AddPartitionsToTxn => request.on(Members, transactions::add_partitions_to_txn),
        Api::AddOffsetsToTxn => request.on(Members, transactions::add_offsets_to_txn),
        Api::TxnOffsetCommit => request.on(Members, transactions::txn_offset_commit),
        Api::EndTxn => request.on(Members, transactions::end_txn),
        Api::DescribeProducers => request.on(Reports, transaction_states::describe_producers),
        Api::DescribeTransactions => request.on(Reports, transaction_states::describe_transactions),
        Api::ListTransactions => request.on(Reports, transaction_states::list_transactions),

        Api::ApiVersions => request.apart(cluster::api_versions).await.map(at_once),
        Api::DescribeCluster => request.on(Questions, cluster::describe_cluster),
        Api::FindCoordinator => request.on(Members, cluster::find_coordinator),
        Api::DescribeLogDirs => request.on(Questions, cluster::describe_log_dirs),
        Api::ListPartitionReassignments => request.on(Questions, cluster::list_partition_reassignments),
        Api::SaslHandshake | Api::SaslAuthenticate => {
            Err(Disconnect::because("SASL requests must be handled by the connection"))
        }

        Api::Metadata => metadata::metadata(request),
        Api::DescribeTopicPartitions => request.on(Questions, metadata::describe_topic_partitions),
        Api::CreateTopics => request.on(Changes, topics::create_topics),
        Api::DeleteTopics => request.on(Changes, topics::delete_topics),
        Api::CreatePartitions => request.on(Changes, topics::create_partitions),
        Api::DescribeConfigs => request.on(Questions, configs::describe_configs),
        Api::AlterConfigs => request.on(Changes, configs::alter_configs),
        Api::IncrementalAlterConfigs => request.on(Changes, configs::incremental_alter_configs),
        Api::ListConfigResources => request.on(Questions, configs::list_config_resources),

        Api::JoinGroup => members::join_group(request).await,
        Api::SyncGroup => members::sync_group(request).await,
        Api::Heartbeat => request.on(Members, members::heartbeat),
        Api::LeaveGroup => request.on(Members, members::leave_group),
        Api::ConsumerGroupHeartbeat => request.on(Members, consumer_groups::consumer_group_heartbeat),
        Api::ConsumerGroupDescribe => request.on(Reports, consumer_groups::consumer_group_describe),
        Api::OffsetCommit => request.on(Members, commits::offset_commit),
        Api::OffsetFetch => commits::offset_fetch(request),
        Api::OffsetDelete => request.on(Changes, commits::offset_delete),
        Api::ListGroups => request.on(Reports, groups::list_groups),
        Api::DescribeGroups => request.on(Reports, groups::describe_groups),
        Api::DeleteGroups => request.on(Changes, groups::delete_groups),

        Api::ShareGroupHeartbeat => request.on(Members, share_groups::share_group_heartbeat),
        Api::ShareGroupDescribe => request.on(Reports, share_groups::share_group_describe),
        Api::ShareFetch | Api::ShareAcknowledge => share_fetch::exchange(request).await,
        Api::DescribeShareGroupOffsets => request.on(Reports, share_offsets::describe_share_group_offsets),
        Api::AlterShareGroupOffsets => request.on(Changes, share_offsets::alter_share_group_offsets),
        Api::DeleteShareGroupOffsets => request.on(Changes, share_offsets::delete_share_group_offsets),
    }
}

/// Returns whether a request of this type can wait for other clients for an arbitrary time. Such a handler retains no
/// request memory while it waits.
pub(super) fn waits_for_others(api: Api) -> bool {
    matches!(api, Api::Fetch | Api::ShareFetch | Api::JoinGroup | Api::SyncGroup)
}

/// A request whose body is still in its connection's buffer.
struct Request<'a> {
    client: Arc<Client>,
    call: Call,
    body: &'a mut [u8],
}

impl Request<'_> {
    fn decode<T: RequestBody>(&self) -> Result<T, Disconnect> {
        self.call.decode(Bytes::copy_from_slice(self.body))
    }

    /// Calls `decode`, which must return nothing larger than the request. A large request is decoded without stalling
    /// other connections.
    async fn apart<T>(&self, decode: impl FnOnce(&Self) -> T) -> T {
        match LARGE < self.body.len() {
            true => self.client.node.lanes.run_here(Lane::Decoding, || decode(self)).await,
            false => decode(self),
        }
    }

    /// Decodes the request and runs `handler` on a blocking thread of `queue`.
    fn on<Q: RequestBody + 'static, A: ResponseBody + 'static>(
        self,
        lane: Lane,
        answer: fn(&Client, &Call, Q) -> Result<A, Disconnect>,
    ) -> Result<Underway, Disconnect> {
        let (call, body) = (self.call, Bytes::copy_from_slice(self.body));
        let lane = if LARGE < body.len() && !matches!(lane, Changes) { Lane::Large } else { lane };
        let work = move |client: &Client| Answer::to(&call, &answer(client, &call, call.decode(body)?)?);
        Ok(later(self.client, lane, Box::new(work)))
    }
}

type Work = Box<dyn FnOnce(&Client) -> Result<Answer, Disconnect> + Send>;

/// Returns a future that runs `work` on a blocking thread. It is not generic, so that the task machinery is compiled
/// only once.
fn later(client: Arc<Client>, lane: Lane, work: Work) -> Underway {
    Box::pin(async move { client.wait_for(lane, work).await? })
}

fn at_once(answer: Answer) -> Underway {
    Box::pin(ready(Ok(answer)))
}

/// Converts a request's timeout in milliseconds. A negative value becomes zero.
fn millis(count: i32) -> Duration {
    Duration::from_millis(u64::try_from(count).unwrap_or(0))
}

fn owned(text: &Option<KafkaString>) -> Option<String> {
    text.as_ref().map(KafkaString::to_string)
}
