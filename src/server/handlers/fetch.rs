//! The `Fetch` handler, which sends batches exactly as they are stored in the log.
//!
//! Fetch sessions (KIP-227) are optional and not supported, so each request names all of its partitions.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use uuid::Uuid;

use super::metadata::{find_topic, find_topic_by_id};
use super::offsets::{find_partition_and_check_leader_epoch, isolation_level};
use super::{Request, ResponseFuture, duration_from_millis, ready_response};
use crate::config::IsolationLevel;
use crate::error::Error;
use crate::log::Fetched;
use crate::primitive::Encoding;
use crate::record::{Batches, Compression};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::fetch_request::{FetchPartition, FetchRequestData, FetchTopic};
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, RequestHeader, Response, ResponseBuilder, check_item_count, wire,
};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::topic::{FetchOptions, Fetcher, Partition};
use crate::types::Offset;

/// The first `Fetch` version that identifies topics by id.
const FIRST_VERSION_WITH_TOPIC_IDS: i16 = 13;

/// The first `Fetch` version whose clients can read zstd batches.
const FIRST_VERSION_WITH_ZSTD: i16 = 10;

/// For responses of at least this size, a blocking thread first loads uncached data into the page cache.
const PREFETCH_THRESHOLD_BYTES: usize = 64 << 10;

/// Maximum bytes of batches in a response if the log is not memory-mapped, so that they must be copied into memory.
const MAX_RESPONSE_BYTES_WITHOUT_MMAP: usize = 1 << 20;

/// A topic of a `Fetch` request, with its name or id as the client sent it, and how to answer for each of its
/// partitions.
struct TopicFetchPlan {
    name: String,
    id: Uuid,
    partition_plans: Vec<(i32, PartitionFetchPlan)>,
}

enum PartitionFetchPlan {
    Failed(i16),
    /// The client has read records that were since truncated from this log. Here, leader epoch `epoch` ends at offset
    /// `end`.
    Diverged {
        epoch: i32,
        end: Offset,
    },
    /// Read batches from this offset, up to this number of bytes.
    Read(Arc<Partition>, Offset, usize),
}

impl TopicFetchPlan {
    /// Checks again that the client may read the topic, because the ACLs can change while a fetch waits.
    fn reauthorize(&self, client: &Client) -> Result<(), ApiError> {
        let topic = self.partition_plans.iter().find_map(|(_, part)| match part {
            PartitionFetchPlan::Read(partition, ..) => Some(partition.name().topic()),
            _ => None,
        });
        topic.map_or(Ok(()), |topic| client.authorize(Operation::Read, Resource::Topic(topic)))
    }
}

pub(super) async fn fetch(request: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    request.decode_without_stalling_runtime(start_fetch).await
}

fn start_fetch(request: &Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let requested: FetchRequestData = request.decode()?;
    let (client, header) = (Arc::clone(&request.client), request.header.clone());
    check_item_count(requested.topics.iter().map(|topic| topic.partitions.len()))?;
    if 0 < requested.session_epoch {
        let error_code = ErrorCode::FetchSessionIdNotFound.code();
        return Response::encode(&header, &wire::FetchResponseData { error_code, ..Default::default() })
            .map(ready_response);
    }
    let mut seen = HashMap::new();
    let topics = requested.topics.iter().map(|topic| {
        plan_topic_fetch(&client, &header, topic, seen.entry((topic.topic.as_str(), topic.topic_id)).or_default())
    });
    let topics: Vec<_> = topics.collect();
    let mut fetcher = build_fetcher(&client, &requested, &topics);
    let level = isolation_level(requested.isolation_level);
    Ok(Box::pin(async move {
        let found = if client.engine().topics.fetches_use_mmap() {
            let found = fetcher.fetch_async().await;
            load_into_page_cache(&client, &found).await?;
            found
        } else {
            client
                .server_context
                .work_queues
                .await_future_that_may_block(WorkQueue::DiskReads, fetcher.fetch_async())
                .await
        };
        write_response(&client, &header, &topics, found, level)
    }))
}

/// Resolves the requested partitions of a topic. Partitions that are already in `seen` are skipped.
fn plan_topic_fetch(
    client: &Client,
    header: &RequestHeader,
    requested: &FetchTopic,
    seen: &mut HashSet<i32>,
) -> TopicFetchPlan {
    let (name, id) = (requested.topic.as_str(), *requested.topic_id.inner());
    let topic = match FIRST_VERSION_WITH_TOPIC_IDS <= header.version {
        true => find_topic_by_id(client, Operation::Read, requested.topic_id),
        false => find_topic(client, Operation::Read, name),
    };
    let part = |requested: &FetchPartition| {
        let partition =
            find_partition_and_check_leader_epoch(&topic, requested.partition, requested.current_leader_epoch)?;
        // Check whether the client has read records that were since truncated from the log, by comparing leader epochs.
        // Follows KIP-595 and Kafka's `Partition.fetchRecords`.
        if 0 <= requested.last_fetched_epoch {
            let (epoch, end) = partition
                .log()?
                .end_offset_for_epoch(requested.last_fetched_epoch)
                .ok_or(ErrorCode::OffsetOutOfRange)?;
            if epoch < requested.last_fetched_epoch || end < requested.fetch_offset {
                return Ok(PartitionFetchPlan::Diverged { epoch, end });
            }
        }
        Ok(PartitionFetchPlan::Read(
            partition,
            requested.fetch_offset,
            non_negative_size(requested.partition_max_bytes),
        ))
    };
    let to_failed_plan = |api_error: ApiError| PartitionFetchPlan::Failed(api_error.error_code);
    let new = requested.partitions.iter().filter(|requested| seen.insert(requested.partition));
    TopicFetchPlan {
        name: name.to_owned(),
        id,
        partition_plans: new
            .map(|requested| (requested.partition, part(requested).unwrap_or_else(to_failed_plan)))
            .collect(),
    }
}

fn build_fetcher(client: &Client, requested: &FetchRequestData, topics: &[TopicFetchPlan]) -> Fetcher {
    let parts = topics.iter().flat_map(|topic| &topic.partition_plans).map(|(_, part)| part);
    let may_wait = parts.clone().all(|part| matches!(part, PartitionFetchPlan::Read(..)))
        && topics.iter().all(|topic| !topic.partition_plans.is_empty());
    let wait_max = if may_wait { client.server_context.config.get_connections_max_idle() } else { Duration::ZERO };
    let is_mapped = client.engine().topics.fetches_use_mmap();
    let options = FetchOptions::new()
        .min_bytes(non_negative_size(requested.min_bytes))
        .max_bytes(non_negative_size(requested.max_bytes).min(if is_mapped {
            usize::MAX
        } else {
            MAX_RESPONSE_BYTES_WITHOUT_MMAP
        }))
        .max_wait(duration_from_millis(requested.max_wait_ms).min(wait_max))
        .isolation_level(isolation_level(requested.isolation_level));
    let mut fetcher = Fetcher::new(options);
    for part in parts {
        if let PartitionFetchPlan::Read(partition, offset, bytes_max) = part {
            fetcher.add_with_limit(Arc::clone(partition), *offset, *bytes_max);
        }
    }
    fetcher
}

fn non_negative_size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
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

/// Returns the fetched batches and the number of their bytes to send. A client without zstd support gets only the
/// batches before the first zstd batch.
fn limit_to_batches_client_can_decode(
    header: &RequestHeader,
    found: Result<Fetched, Error>,
) -> Result<(Fetched, usize), ApiError> {
    let fetched = found?;
    let len = fetched.bytes_before_undecided_transaction()?;
    if FIRST_VERSION_WITH_ZSTD <= header.version {
        return Ok((fetched, len));
    }
    match bytes_before_first_zstd_batch(&fetched) {
        Some(0) => Err(ErrorCode::UnsupportedCompressionType.into()),
        before => Ok((fetched, before.map_or(len, |before| before.min(len)))),
    }
}

/// Returns the number of bytes before the first zstd batch, or `None` if there is none.
fn bytes_before_first_zstd_batch(fetched: &Fetched) -> Option<usize> {
    let mut before = 0;
    for slice in fetched.slices() {
        for (_, batch) in Batches::new(&slice).map_while(Result::ok) {
            if matches!(batch.compression(), Ok(Compression::Zstd)) {
                return Some(before);
            }
            before += batch.size();
        }
    }
    None
}

fn write_response(
    client: &Client,
    header: &RequestHeader,
    topics: &[TopicFetchPlan],
    found: Vec<Result<Fetched, Error>>,
    level: IsolationLevel,
) -> Result<Response, Disconnect> {
    let (mut builder, mut found) = (ResponseBuilder::new(header), found.into_iter());
    let mut fields = builder.field_writer();
    fields.i32(0); // throttle_time_ms
    if 7 <= header.version {
        fields.i16(0);
        fields.i32(0); // session_id: no session
    }
    fields.array_count(topics.len())?;
    for topic in topics {
        match FIRST_VERSION_WITH_TOPIC_IDS <= header.version {
            true => builder.field_writer().uuid(topic.id),
            false => builder.field_writer().string(&topic.name)?,
        }
        builder.field_writer().array_count(topic.partition_plans.len())?;
        let allowed = topic.reauthorize(client);
        for (number, part) in &topic.partition_plans {
            let outcome = match part {
                PartitionFetchPlan::Failed(code) => Err(*code),
                PartitionFetchPlan::Diverged { .. } => Ok(None),
                PartitionFetchPlan::Read(..) => {
                    let outcome = found
                        .next()
                        .map(|found| allowed.clone().and_then(|()| limit_to_batches_client_can_decode(header, found)));
                    outcome.transpose().map_err(|api_error| api_error.error_code)
                }
            };
            builder.field_writer().i32(*number);
            builder.field_writer().i16(*outcome.as_ref().err().unwrap_or(&0));
            write_batches(&mut builder, header, outcome.ok().flatten().as_ref(), level)?;
            match part {
                PartitionFetchPlan::Diverged { epoch, end } => {
                    let diverging = [&epoch.to_be_bytes()[..], &end.to_be_bytes(), &[0]].concat();
                    builder.field_writer().end_of_struct(&[(0, &diverging)])?;
                }
                _ => builder.field_writer().end_of_struct(&[])?,
            }
        }
        builder.field_writer().end_of_struct(&[])?;
    }
    builder.field_writer().end_of_struct(&[])?;
    builder.finish()
}

/// Writes a partition's offsets, aborted transactions and batches. `found` holds the fetch result and the number of
/// bytes to send.
fn write_batches(
    builder: &mut ResponseBuilder,
    header: &RequestHeader,
    found: Option<&(Fetched, usize)>,
    level: IsolationLevel,
) -> Result<(), Disconnect> {
    let (fetched, len) = found.map_or((None, 0), |(fetched, len)| (Some(fetched), *len));
    let mut fields = builder.field_writer();
    fields.optional_i64(fetched.map(Fetched::high_watermark));
    fields.optional_i64(fetched.map(Fetched::last_stable_offset));
    if 5 <= header.version {
        fields.optional_i64(fetched.map(Fetched::log_start));
    }
    match (fetched.filter(|_| level == IsolationLevel::ReadCommitted), header.encoding()) {
        (None, Encoding::Flexible) => fields.i8(0),
        (None, Encoding::Classic) => fields.i32(-1),
        (Some(fetched), _) => {
            let aborted: Vec<_> = fetched.aborted_transactions().collect();
            fields.array_count(aborted.len())?;
            for aborted in aborted {
                fields.i64(aborted.producer_id);
                fields.i64(aborted.first_offset);
                fields.end_of_struct(&[])?;
            }
        }
    }
    if 11 <= header.version {
        fields.i32(-1); // preferred_read_replica: none
    }
    fields.array_count(len)?;
    if let Some(fetched) = fetched {
        builder.add_fetched(fetched, len);
    }
    Ok(())
}
