//! Resolves the partitions of a fetch and reads them.

use std::time::Duration;

use super::{FIRST_VERSION_WITH_TOPIC_IDS, FetchParameters};
use crate::error::Error;
use crate::log::Fetched;
use crate::record::{Batches, Compression};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::fetch_session::{PartitionRequest, TopicKey};
use crate::server::handlers::metadata::{find_topic, find_topic_by_id};
use crate::server::handlers::offsets::find_partition_and_check_leader_epoch;
use crate::server::protocol::{ApiError, Disconnect, ErrorCode, RequestHeader};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Fetcher, Partition};
use crate::types::Offset;

/// The first `Fetch` version whose clients can read zstd batches.
const FIRST_VERSION_WITH_ZSTD: i16 = 10;

/// For responses of at least this size, a blocking thread first loads uncached data into the page cache.
const PREFETCH_THRESHOLD_BYTES: usize = 64 << 10;

/// A topic of a fetch, and how to answer for each of its partitions.
pub(super) struct TopicFetchPlan {
    topic: Arc<TopicKey>,
    partitions: Vec<(i32, PartitionFetchPlan)>,
}

enum PartitionFetchPlan {
    /// The answer is known without reading the partition.
    Answer(Box<PartitionOutcome>),
    Read(Arc<Partition>, PartitionRequest),
}

pub(super) struct TopicOutcome {
    pub(super) topic: Arc<TopicKey>,
    pub(super) partitions: Vec<(i32, PartitionOutcome)>,
}

pub(super) enum PartitionOutcome {
    Failed(i16),
    /// The client has read records that were since truncated from this log. Here, leader epoch `epoch` ends at offset
    /// `end`.
    Diverged {
        epoch: i32,
        end: Offset,
    },
    /// The response gets the first `len` bytes of `fetched`.
    Read {
        partition: Arc<Partition>,
        fetched: Fetched,
        len: usize,
    },
}

impl TopicFetchPlan {
    pub(super) fn new(
        client: &Client,
        header: &RequestHeader,
        key: Arc<TopicKey>,
        partitions: impl Iterator<Item = (i32, PartitionRequest)>,
    ) -> Self {
        let topic = match FIRST_VERSION_WITH_TOPIC_IDS <= header.version {
            true => find_topic_by_id(client, Operation::Read, key.id.into()),
            false => find_topic(client, Operation::Read, &key.name),
        };
        let plan = |index: i32, request: PartitionRequest| {
            let partition = find_partition_and_check_leader_epoch(&topic, index, request.current_leader_epoch)?;
            // Check whether the client has read records that were since truncated from the log, by comparing leader
            // epochs. Follows KIP-595 and Kafka's `Partition.fetchRecords`.
            if 0 <= request.last_fetched_epoch {
                let found = partition.log()?.end_offset_for_epoch(request.last_fetched_epoch);
                let (epoch, end) = found.ok_or(ErrorCode::OffsetOutOfRange)?;
                if epoch < request.last_fetched_epoch || end < request.offset {
                    return Ok(PartitionFetchPlan::Answer(Box::new(PartitionOutcome::Diverged { epoch, end })));
                }
            }
            Ok(PartitionFetchPlan::Read(partition, request))
        };
        let failed = |error: ApiError| PartitionFetchPlan::Answer(Box::new(PartitionOutcome::Failed(error.error_code)));
        let partitions = partitions.map(|(index, request)| (index, plan(index, request).unwrap_or_else(failed)));
        TopicFetchPlan { partitions: partitions.collect(), topic: key }
    }

    pub(super) fn len(&self) -> usize {
        self.partitions.len()
    }

    fn reads(&self) -> impl Iterator<Item = (&Arc<Partition>, &PartitionRequest)> {
        self.partitions.iter().filter_map(|(_, plan)| match plan {
            PartitionFetchPlan::Read(partition, request) => Some((partition, request)),
            PartitionFetchPlan::Answer(_) => None,
        })
    }

    /// Takes one result from `found` for each partition that was read.
    fn into_outcome(
        self,
        client: &Client,
        header: &RequestHeader,
        found: &mut impl Iterator<Item = Result<Fetched, Error>>,
    ) -> TopicOutcome {
        // The ACLs can change while a fetch waits.
        let name = self.reads().next().map(|(partition, _)| partition.name().topic());
        let allowed = name.map_or(Ok(()), |name| client.authorize(Operation::Read, Resource::Topic(name)));
        let mut outcome = |plan: PartitionFetchPlan| match plan {
            PartitionFetchPlan::Answer(outcome) => Ok(*outcome),
            PartitionFetchPlan::Read(partition, _) => {
                let found = found.next().ok_or(ErrorCode::UnknownServerError)?;
                allowed.clone()?;
                let fetched = found?;
                let len = bytes_client_can_decode(header, &fetched)?;
                Ok(PartitionOutcome::Read { partition, fetched, len })
            }
        };
        let failed = |error: ApiError| PartitionOutcome::Failed(error.error_code);
        let partitions = self.partitions.into_iter().map(|(index, plan)| (index, outcome(plan).unwrap_or_else(failed)));
        TopicOutcome { topic: self.topic, partitions: partitions.collect() }
    }
}

/// Reads the planned partitions. It waits as `parameters` say, unless a partition already has an answer.
pub(super) async fn read(
    client: &Arc<Client>,
    header: &RequestHeader,
    plans: Vec<TopicFetchPlan>,
    parameters: FetchParameters,
) -> Result<Vec<TopicOutcome>, Disconnect> {
    let may_wait = plans.iter().all(|plan| 0 < plan.len() && plan.reads().count() == plan.len());
    let mut fetcher = Fetcher::new(
        FetchOptions::new()
            .min_bytes(parameters.min_bytes)
            .max_bytes(parameters.max_bytes)
            .max_wait(if may_wait { parameters.max_wait } else { Duration::ZERO })
            .isolation_level(parameters.isolation_level),
    );
    for (partition, request) in plans.iter().flat_map(TopicFetchPlan::reads) {
        fetcher.add_with_limit(Arc::clone(partition), request.offset, request.max_bytes);
    }
    let found = if client.engine().topics.fetches_use_mmap() {
        let found = fetcher.fetch_async().await;
        load_into_page_cache(client, &found).await?;
        found
    } else {
        let work_queues = &client.server_context.work_queues;
        work_queues.await_future_that_may_block(WorkQueue::DiskReads, fetcher.fetch_async()).await
    };
    let mut found = found.into_iter();
    Ok(plans.into_iter().map(|plan| plan.into_outcome(client, header, &mut found)).collect())
}

/// Loads the fetched batches into the page cache on a blocking thread, so that sending them does not block a task on
/// the disk.
async fn load_into_page_cache(client: &Arc<Client>, found: &[Result<Fetched, Error>]) -> Result<(), Disconnect> {
    let found = found.iter().flatten().filter(|fetched| !fetched.is_empty());
    if found.clone().map(Fetched::len).sum::<usize>() < PREFETCH_THRESHOLD_BYTES {
        return Ok(());
    }
    let cold =
        found.filter(|fetched| !fetched.are_sampled_pages_cached(PREFETCH_THRESHOLD_BYTES)).filter_map(|fetched| {
            let partition = client.engine().topics.partition(fetched.partition()).ok()?;
            Some((partition, fetched.offset(), fetched.len()))
        });
    let cold: Vec<_> = cold.collect();
    if cold.is_empty() {
        return Ok(());
    }
    let read = move |_: &Client| {
        for (partition, offset, len) in cold {
            let _ = partition.warm_up(offset, len); // an error will recur when sending
        }
    };
    client.run_blocking(WorkQueue::DiskReads, read).await
}

/// Returns the number of fetched bytes to send. A client without zstd support gets only the batches before the first
/// zstd batch.
fn bytes_client_can_decode(header: &RequestHeader, fetched: &Fetched) -> Result<usize, ApiError> {
    let len = fetched.bytes_before_undecided_transaction()?;
    if FIRST_VERSION_WITH_ZSTD <= header.version {
        return Ok(len);
    }
    let mut before = 0;
    for slice in fetched.slices() {
        for (_, batch) in Batches::new(&slice).map_while(Result::ok) {
            match batch.compression() {
                Ok(Compression::Zstd) if before == 0 => return Err(ErrorCode::UnsupportedCompressionType.into()),
                Ok(Compression::Zstd) => return Ok(len.min(before)),
                _ => before += batch.size(),
            }
        }
    }
    Ok(len)
}
