//! The `Produce` handler.

use tokio::time::{Instant, timeout_at};

use super::metadata::{TopicLookup, find_topic};
use super::{Request, ResponseFuture, ready_response, transactions};
use crate::config::{ServerConfig, TopicCompression};
use crate::error::{Error, ErrorKind};
use crate::record::{BatchHeader, Compression, ProducerIdAndEpoch};
use crate::server::access::{Operation, Resource};
use crate::server::client::Client;
use crate::server::protocol::wire::PartitionProduceResponse;
use crate::server::protocol::{
    ApiError, Disconnect, ErrorCode, FIRST_PRODUCE_VERSION_WITH_BATCHES, KafkaString, OutlineReader, ProduceRequest,
    RequestHeader, RequestOutline, Response, ResponseBuilder, message, text, wire,
};
use crate::server::threads::WorkQueue;
use crate::sync::Arc;
use crate::topic::{AppendedBatch, Partition, PendingWrite, is_internal};
use crate::types::{Durability, NO_TIMESTAMP, duration_from_millis};
use crate::wait::CompletionFuture;

const ACKS_ALL: i16 = -1;

/// The first `Produce` version that allows zstd batches.
const FIRST_VERSION_WITH_ZSTD: i16 = 7;

/// The space in a request for everything but its largest batch, when a topic raises the size limit.
const REQUEST_HEADROOM_BYTES: usize = 1 << 20;

/// The error for a rejected batch, and the errors of the individual records that caused it.
struct BatchError(ApiError, Vec<wire::BatchIndexAndErrorMessage>);

impl From<ApiError> for BatchError {
    fn from(api_error: ApiError) -> Self {
        BatchError(api_error, Vec::new())
    }
}

impl From<Error> for BatchError {
    fn from(error: Error) -> Self {
        let records = error.record_errors().iter().map(|record| wire::BatchIndexAndErrorMessage {
            batch_index: i32::try_from(record.index).unwrap_or(i32::MAX),
            batch_index_error_message: Some(text(record.reason)),
            ..Default::default()
        });
        let records = records.collect();
        BatchError(error.into(), records)
    }
}

/// A batch that is in the log and not yet acknowledged.
struct PendingBatch {
    batch: AppendedBatch,
    partition: Arc<Partition>,
    /// Set if the batch is transactional.
    producer: Option<ProducerIdAndEpoch>,
}

impl PendingBatch {
    fn pending_write(&self) -> PendingWrite {
        PendingWrite::new(Arc::clone(&self.partition), self.batch.last_offset + 1)
    }

    /// Returns whether the `Produce` response must wait until this batch is as durable as its topic requires. That is
    /// the case with `acks=all`. It is also the case for a transactional batch, which its producer cannot resend after
    /// a server restart.
    fn needs_durability(&self, request: &ProduceRequest) -> bool {
        request.acks == ACKS_ALL || self.producer.is_some()
    }
}

type AppendResult = Result<PendingBatch, BatchError>;

/// Appends the batches of a request. With `acks=all`, and for transactional batches, the returned future responds once
/// they are as durable as their topics require. Otherwise `acks=1` responds without waiting for a sync, regardless of
/// the topic's durability. `acks=0` sends no response.
pub(super) async fn produce(Request { client, header, body }: Request<'_>) -> Result<ResponseFuture, Disconnect> {
    let mut request = ProduceRequest::read(&header, body)?;
    if header.version < FIRST_PRODUCE_VERSION_WITH_BATCHES {
        let outline = OutlineReader::new(&*body, None).read_body(&header).await?;
        return reject_old_message_format(&header, &outline).map(ready_response);
    }
    let mut appended = Vec::new();
    for topic in &request.topics {
        let found = writable_topic(&client, &request, &topic.name);
        for (number, range) in &topic.batches {
            appended.push(
                append_partition_batch(&client, &header, &request, &found, *number, &mut body[range.clone()]).await,
            );
        }
    }
    for pending in appended.iter().flatten().filter(|pending| !pending.needs_durability(&request)) {
        pending.partition.request_prompt_sync();
    }
    if request.acks == 0 {
        // With acks=0 there is no response to carry an error. Closing the connection makes the client refresh its
        // metadata.
        if let Some(failure) = appended.into_iter().find_map(Result::err) {
            let code = ErrorCode::from(error_response(failure).error_code);
            return Err(Disconnect::because(format_args!("records sent with acks=0 were rejected: {code:?}")));
        }
        return Ok(Box::pin(async { Ok(Response::default()) }));
    }
    let deadline = Instant::now() + duration_from_millis(request.timeout_ms);
    // Request the syncs after all appends, so that the partitions of a request are synced together.
    for pending in appended.iter().flatten().filter(|pending| pending.needs_durability(&request)) {
        pending.pending_write().request_sync();
    }
    Ok(Box::pin(async move {
        let (mut appended, mut responses) = (appended.into_iter(), Vec::with_capacity(request.topics.len()));
        for topic in std::mem::take(&mut request.topics) {
            let mut partition_responses = Vec::with_capacity(topic.batches.len());
            for ((index, _), appended) in topic.batches.into_iter().zip(&mut appended) {
                let response =
                    wait_for_required_acks(&client, &request, appended, deadline).await.unwrap_or_else(error_response);
                partition_responses.push(PartitionProduceResponse { index, ..response });
            }
            responses.push(message!(wire::TopicProduceResponse { name: text(topic.name), partition_responses }));
        }
        Response::encode(&header, &message!(wire::ProduceResponseData { responses }))
    }))
}

/// Returns the size limit of a `Produce` request. Unless `socket.request.max.bytes` was changed, the limit grows to fit
/// the largest batch that any topic accepts, up to `queued.max.request.bytes`.
pub(in crate::server) fn max_produce_request_bytes(client: &Client) -> usize {
    let config = &client.server_context.config;
    let configured = config.get_socket_request_max_bytes();
    if configured != ServerConfig::new().get_socket_request_max_bytes() {
        return configured;
    }
    let topics = client.engine().topics.all();
    let writable = topics.iter().filter(|topic| !is_internal(topic.name()));
    let largest_batch = writable.map(|topic| topic.config().get_max_message_bytes()).max().unwrap_or(0);
    (largest_batch + REQUEST_HEADROOM_BYTES).min(config.get_queued_max_request_bytes()).max(configured)
}

/// Responds to versions 0 to 2, which the protocol crate cannot encode, with an error for every partition.
pub(super) fn reject_old_message_format(
    header: &RequestHeader,
    request: &RequestOutline,
) -> Result<Response, Disconnect> {
    if request.acks == Some(0) {
        return Err(Disconnect::because("records sent with acks=0 use a message format from before Kafka 0.11"));
    }
    let mut response = ResponseBuilder::new(header);
    let mut fields = response.field_writer();
    fields.array_count(request.items.len())?;
    for topic in &request.items {
        fields.string(topic.name.as_ref().map_or("", KafkaString::as_str))?;
        fields.array_count(topic.partitions.len())?;
        for partition in &topic.partitions {
            fields.i32(*partition);
            fields.i16(ErrorCode::UnsupportedVersion.code());
            fields.i64(-1); // base offset
            if 2 <= header.version {
                fields.i64(NO_TIMESTAMP); // log append time
            }
        }
    }
    if 1 <= header.version {
        fields.i32(0); // throttle time
    }
    response.finish()
}

async fn append_partition_batch(
    client: &Client,
    request_header: &RequestHeader,
    request: &ProduceRequest,
    topic: &TopicLookup,
    number: i32,
    batch: &mut [u8],
) -> AppendResult {
    let header = BatchHeader::from_prefix_unchecked(batch);
    let codec = header.and_then(|header| header.compression().ok()).unwrap_or(Compression::None);
    let topic = topic.as_ref().map_err(ApiError::clone)?;
    if codec == Compression::Zstd && request_header.version < FIRST_VERSION_WITH_ZSTD {
        return Err(ApiError::from(ErrorCode::UnsupportedCompressionType).into());
    }
    let (partition, producer) = (topic.partition(number)?, transactions::producer_of(batch));
    let producer_id = header.and_then(BatchHeader::producer_id);
    let _permit = producer_id.map(|id| client.admit_producer(id, [&**partition])).transpose()?;
    let engine = client.engine();
    let work_queues = &client.server_context.work_queues;
    if engine.topics.needs_room() {
        let make_room = || engine.topics.make_room();
        work_queues.run_on_current_thread(WorkQueue::Decompression, make_room).await;
    }
    let mut appended = match (codec, topic.config().get_compression_type()) {
        (Compression::None, TopicCompression::Producer) => append(client, request, partition, batch, false),
        _ => {
            let append = || append(client, request, partition, batch, false);
            work_queues.run_on_current_thread(WorkQueue::Decompression, append).await
        }
    };
    // If the append failed because `store.max.bytes` is reached, free space and append again. If that is not enough, the client gets a
    // retriable error, and retries until there is space.
    if appended.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::StoreFull { .. })) {
        let free_and_append = || append(client, request, partition, batch, true);
        appended = work_queues.run_on_current_thread(WorkQueue::Decompression, free_and_append).await;
    }
    let failure = |error: Error| {
        if matches!(error.kind(), ErrorKind::StoreFull { .. }) {
            client.log_limit_exceeded(&error); // clients retry, and then report only a timeout
        }
        transactions::translate_coordinator_error(request_header, &error).map_or_else(|| error.into(), BatchError::from)
    };
    Ok(PendingBatch { batch: appended.map_err(failure)?, partition: Arc::clone(partition), producer })
}

fn writable_topic(client: &Client, request: &ProduceRequest, name: &str) -> TopicLookup {
    if let Some(id) = &request.transactional_id {
        client.authorize(Operation::Write, Resource::TransactionalId(id))?;
    }
    if !(ACKS_ALL..=1).contains(&request.acks) {
        client.authorize(Operation::Write, Resource::Topic(name))?;
        return Err(ErrorCode::InvalidRequiredAcks.into());
    }
    find_topic(client, Operation::Write, name)
}

/// Validates and appends `batch`. A full store makes room for it only if the call `may_block`.
fn append(
    client: &Client,
    request: &ProduceRequest,
    partition: &Arc<Partition>,
    batch: &mut [u8],
    may_block: bool,
) -> Result<AppendedBatch, Error> {
    // The topic's own limit is unsuitable here: clients can raise it, and by default it rejects batches that Kafka accepts.
    let max_decompressed_bytes = Some(client.server_context.config.get_queued_max_request_bytes());
    let id = request.transactional_id.as_deref();
    partition.validate_and_append(batch, id.is_some(), max_decompressed_bytes, |checked| {
        let stored_len = checked.len() as u64;
        let store = client.server_context.store_limit.as_ref();
        if let Some(store) = store {
            store.admit_batch(client.engine(), partition, checked, may_block)?;
        }
        let appended = match id {
            Some(id) => transactions::append(client.engine(), id, partition, checked),
            None => partition.append(checked, Durability::Os, false),
        }?;
        if let Some(store) = store.filter(|_| !appended.is_duplicate) {
            let may_start_segment =
                partition.log().is_ok_and(|log| appended.base_offset <= log.active_segment_base_offset());
            store.record_batches(stored_len, usize::from(may_start_segment));
        }
        Ok(appended)
    })
}

/// Waits until the batch is as durable as the request needs it. The records stay in the log if the deadline passes first.
async fn wait_for_required_acks(
    client: &Client,
    request: &ProduceRequest,
    appended: AppendResult,
    deadline: Instant,
) -> Result<PartitionProduceResponse, BatchError> {
    let pending = appended?;
    if pending.needs_durability(request) {
        let kept = timeout_at(deadline, CompletionFuture::new(pending.pending_write())).await;
        kept.map_err(|_| ApiError::from(ErrorCode::RequestTimedOut))??;
    }
    let PendingBatch { batch, partition, producer } = pending;
    if let Some((id, producer)) = request.transactional_id.as_deref().zip(producer) {
        client.engine().transactions.record_acknowledged_offsets(id, producer, &partition, batch.last_offset + 1);
    }
    Ok(message!(PartitionProduceResponse {
        base_offset: batch.base_offset,
        log_append_time_ms: batch.log_append_time.unwrap_or(NO_TIMESTAMP),
        log_start_offset: partition.log_start().unwrap_or(-1)
    }))
}

fn error_response(
    BatchError(ApiError { error_code, error_message }, record_errors): BatchError,
) -> PartitionProduceResponse {
    message!(PartitionProduceResponse { error_code, error_message, record_errors, base_offset: -1 })
}
