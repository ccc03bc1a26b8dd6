//! Bindings that the rdkafka crate lacks: the share consumer, topic ids, group settings, commits with a timeout, and the reason why a
//! topic was refused.

use std::collections::HashMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{self, NonNull};
use std::slice;
use std::time::Duration;

use rdkafka::bindings as ffi;
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::TopicPartitionList;

use super::admin_route::AdminAttempt;
use super::headers::headers_at;
use crate::types::{ConsumedRecord, Offset, TopicPartition, int_millis};

/// An error of librdkafka with its explanation.
#[derive(Clone, Debug)]
pub(super) struct NativeError {
    pub(super) code: RDKafkaErrorCode,
    pub(super) text: String,
}

impl From<RDKafkaErrorCode> for NativeError {
    fn from(code: RDKafkaErrorCode) -> Self {
        NativeError { code, text: code.to_string() }
    }
}

/// A share consumer with explicit acknowledgements. It is neither `Send` nor `Sync`, because librdkafka's is not thread-safe.
pub(super) struct NativeShareConsumer(NonNull<ffi::rd_kafka_share_t>);

impl NativeShareConsumer {
    pub(super) fn new(config: &ClientConfig) -> Result<Self, KafkaError> {
        let (config, mut text) = (config.create_native_config()?, [0; 512]);
        // SAFETY: `config` is alive, and the buffer has the given length. After a failure it holds a C string.
        unsafe {
            ffi::rd_kafka_conf_set_log_cb(config.ptr(), Some(on_log));
            let created = NonNull::new(ffi::rd_kafka_share_consumer_new(config.ptr(), text.as_mut_ptr(), text.len()));
            let consumer = created.ok_or_else(|| KafkaError::ClientCreation(to_string(text.as_ptr())))?;
            std::mem::forget(config); // the consumer owns it now
            Ok(NativeShareConsumer(consumer))
        }
    }

    /// Subscribes to `topic`, which must be a valid name.
    pub(super) fn subscribe(&mut self, topic: &str) -> Result<(), NativeError> {
        let mut topics = TopicPartitionList::new();
        topics.add_topic_unassigned(topic);
        // SAFETY: both handles are alive, and librdkafka copies the list.
        check_code(unsafe { ffi::rd_kafka_share_subscribe(self.0.as_ptr(), topics.ptr()) })
    }

    pub(super) fn poll(&mut self, timeout: Duration) -> Result<Vec<(ConsumedRecord, Option<String>)>, NativeError> {
        let mut batch = ptr::null_mut();
        // SAFETY: the consumer is alive. The batch functions accept null, and each message lives until its batch is destroyed.
        unsafe {
            let error = ffi::rd_kafka_share_poll(self.0.as_ptr(), int_millis(timeout), &raw mut batch);
            let messages = (0..ffi::rd_kafka_messages_count(batch)).map(|at| ffi::rd_kafka_messages_get(batch, at));
            let records = messages.map(|message| copy_message(&*message)).collect();
            ffi::rd_kafka_messages_destroy(batch);
            take_error(error).map(|()| records)
        }
    }

    /// Marks a record of the last poll as accepted. [`commit`](Self::commit) sends that to the cluster.
    pub(super) fn accept(&mut self, partition: &TopicPartition, offset: Offset) -> Result<(), NativeError> {
        let accept = ffi::rd_kafka_share_AcknowledgeType_t::RD_KAFKA_SHARE_ACKNOWLEDGE_TYPE_ACCEPT;
        let (topic, number) = (c_string(partition.topic()), partition.partition());
        // SAFETY: the consumer and the name are alive during the call.
        check_code(unsafe {
            ffi::rd_kafka_share_acknowledge_offset(self.0.as_ptr(), topic.as_ptr(), number, offset, accept)
        })
    }

    /// Sends the acknowledgements, and waits for the response.
    pub(super) fn commit(&mut self, timeout: Duration) -> Result<(), NativeError> {
        let mut list = ptr::null_mut();
        // SAFETY: the consumer is alive. The list is null, or belongs to the caller and has `cnt` elements.
        unsafe {
            take_error(ffi::rd_kafka_share_commit_sync(self.0.as_ptr(), int_millis(timeout), &raw mut list))?;
            let Some(results) = list.as_ref() else { return Ok(()) };
            let mut results = (0..usize::try_from(results.cnt).unwrap_or(0)).map(|at| &*results.elems.add(at));
            let result = results.try_for_each(|result| check_code(result.err));
            ffi::rd_kafka_topic_partition_list_destroy(list);
            result
        }
    }
}

impl Drop for NativeShareConsumer {
    fn drop(&mut self) {
        // SAFETY: the consumer is alive, no message of it is, and nothing uses it afterwards. Destroying also closes it.
        if let Err(error) = unsafe { take_error(ffi::rd_kafka_share_destroy(self.0.as_ptr())) } {
            tracing::warn!("cannot close a share consumer: {}", error.text);
        }
    }
}

/// A commit whose response has not been read. It must be dropped before its client.
pub(super) struct PendingCommit(NonNull<ffi::rd_kafka_queue_t>);

// SAFETY: the queues of librdkafka are thread-safe.
unsafe impl Send for PendingCommit {}

impl PendingCommit {
    /// Sends a commit. librdkafka's synchronous one waits for as long as the cluster is silent.
    pub(super) fn start<C: ClientContext>(
        client: &Client<C>,
        offsets: &TopicPartitionList,
    ) -> Result<Self, NativeError> {
        // SAFETY: the client is alive, and librdkafka copies the list. The request has its own reference to the queue.
        unsafe {
            let queue = NonNull::new(ffi::rd_kafka_queue_new(client.native_ptr()));
            let commit = PendingCommit(queue.ok_or(RDKafkaErrorCode::CriticalSystemResource)?);
            let code = ffi::rd_kafka_commit_queue(
                client.native_ptr(),
                offsets.ptr(),
                commit.0.as_ptr(),
                None,
                ptr::null_mut(),
            );
            check_code(code).map(|()| commit)
        }
    }

    /// Waits up to `timeout` for the response, which is an error if any partition was refused.
    pub(super) fn wait(&self, timeout: Duration) -> Option<Result<(), NativeError>> {
        // SAFETY: the queue is alive. The event owns its list, which is null or has `cnt` elements, and is destroyed once.
        unsafe {
            let event = NonNull::new(ffi::rd_kafka_queue_poll(self.0.as_ptr(), int_millis(timeout)))?.as_ptr();
            let result = check_code(ffi::rd_kafka_event_error(event)).and_then(|()| {
                let Some(list) = ffi::rd_kafka_event_topic_partition_list(event).as_ref() else { return Ok(()) };
                (0..usize::try_from(list.cnt).unwrap_or(0)).try_for_each(|at| check_code((*list.elems.add(at)).err))
            });
            ffi::rd_kafka_event_destroy(event);
            Some(result)
        }
    }
}

impl Drop for PendingCommit {
    fn drop(&mut self) {
        // SAFETY: the queue and its client are alive, and nothing uses this reference afterwards.
        unsafe { ffi::rd_kafka_queue_destroy(self.0.as_ptr()) }
    }
}

/// Returns the options of an admin request. The caller must destroy them.
fn admin_options<C: ClientContext>(client: &Client<C>, attempt: AdminAttempt) -> *mut ffi::rd_kafka_AdminOptions_t {
    let (mut text, timeout) = ([0; 256], int_millis(attempt.timeout));
    // SAFETY: the client is alive, the options are new, and the buffer has the given length.
    unsafe {
        let options =
            ffi::rd_kafka_AdminOptions_new(client.native_ptr(), ffi::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
        ffi::rd_kafka_AdminOptions_set_request_timeout(options, timeout, text.as_mut_ptr(), text.len());
        ffi::rd_kafka_AdminOptions_set_operation_timeout(options, timeout, text.as_mut_ptr(), text.len());
        if let Some(broker) = attempt.broker {
            ffi::rd_kafka_AdminOptions_set_broker(options, broker, text.as_mut_ptr(), text.len());
        }
        options
    }
}

/// Creates a topic. Without a count of `replicas`, it gets the cluster's default. An error has the broker's explanation.
pub(super) fn create_topic<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    partitions: i32,
    replicas: Option<i32>,
    settings: &[(&str, &str)],
    attempt: AdminAttempt,
) -> Result<(), NativeError> {
    let mut text = [0; 256];
    // SAFETY: the client outlives the queue, librdkafka copies the strings, the topic and the options, and each object is destroyed
    // once. A poll without a timeout returns the request's event, which owns the results and their texts.
    unsafe {
        let mut topic = ffi::rd_kafka_NewTopic_new(
            c_string(name).as_ptr(),
            partitions,
            replicas.unwrap_or(-1),
            text.as_mut_ptr(),
            text.len(),
        );
        if topic.is_null() {
            return Err(NativeError { code: RDKafkaErrorCode::InvalidPartitions, text: to_string(text.as_ptr()) });
        }
        for (key, value) in settings {
            ffi::rd_kafka_NewTopic_set_config(topic, c_string(key).as_ptr(), c_string(value).as_ptr());
        }
        let options = admin_options(client, attempt);
        let queue = ffi::rd_kafka_queue_new(client.native_ptr());
        ffi::rd_kafka_CreateTopics(client.native_ptr(), &raw mut topic, 1, options, queue);
        ffi::rd_kafka_AdminOptions_destroy(options);
        ffi::rd_kafka_NewTopic_destroy(topic);
        take_response(queue, |event| {
            let mut count = 0;
            let results = ffi::rd_kafka_CreateTopics_result_topics(event, &raw mut count);
            if count == 0 || (*results).is_null() {
                return Err(RDKafkaErrorCode::BadMessage.into());
            }
            explain(ffi::rd_kafka_topic_result_error(*results), ffi::rd_kafka_topic_result_error_string(*results))
        })
    }
}

/// Returns 64 bits of a topic's id, and its partition count.
pub(super) fn describe_topic<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    attempt: AdminAttempt,
) -> Result<(u64, i32), NativeError> {
    let name = c_string(topic);
    // SAFETY: the client outlives the queue, librdkafka copies the name, the collection and the options, and each object is destroyed
    // once. A poll without a timeout returns the request's event, which owns the descriptions.
    unsafe {
        let topics = ffi::rd_kafka_TopicCollection_of_topic_names([name.as_ptr()].as_mut_ptr(), 1);
        let options = admin_options(client, attempt);
        let queue = ffi::rd_kafka_queue_new(client.native_ptr());
        ffi::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
        ffi::rd_kafka_AdminOptions_destroy(options);
        ffi::rd_kafka_TopicCollection_destroy(topics);
        take_response(queue, |event| {
            let mut count = 0;
            let described = ffi::rd_kafka_DescribeTopics_result_topics(event, &raw mut count);
            if count == 0 || (*described).is_null() {
                return Err(RDKafkaErrorCode::BadMessage.into());
            }
            check_code(ffi::rd_kafka_error_code(ffi::rd_kafka_TopicDescription_error(*described)))?;
            ffi::rd_kafka_TopicDescription_partitions(*described, &raw mut count);
            let id = ffi::rd_kafka_Uuid_least_significant_bits(ffi::rd_kafka_TopicDescription_topic_id(*described));
            Ok((id.cast_unsigned(), i32::try_from(count).unwrap_or(i32::MAX)))
        })
    }
}

/// Looks up offsets by their timestamps, which the rdkafka crate offers only for consumers.
pub(super) fn list_offsets<C: ClientContext>(
    client: &Client<C>,
    times: TopicPartitionList,
    timeout: Duration,
) -> Result<TopicPartitionList, KafkaError> {
    // SAFETY: both handles are alive, and nothing else uses the list that librdkafka fills in.
    let code = unsafe { ffi::rd_kafka_offsets_for_times(client.native_ptr(), times.ptr(), int_millis(timeout)) };
    check_code(code).map(|()| times).map_err(|error| KafkaError::MetadataFetch(error.code))
}

/// Reads the settings of a group.
pub(super) fn describe_group_settings<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    attempt: AdminAttempt,
) -> Result<HashMap<String, String>, NativeError> {
    // SAFETY: the client outlives the queue, librdkafka copies the strings and the resource, and each object is destroyed once.
    // A poll without a timeout returns the request's event, which owns the results and their texts.
    unsafe {
        let kind = ffi::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_GROUP;
        let mut resource = ffi::rd_kafka_ConfigResource_new(kind, c_string(group).as_ptr());
        if resource.is_null() {
            return Err(NativeError::from(RDKafkaErrorCode::InvalidGroupId));
        }
        let queue = ffi::rd_kafka_queue_new(client.native_ptr());
        let options = admin_options(client, attempt);
        ffi::rd_kafka_DescribeConfigs(client.native_ptr(), &raw mut resource, 1, options, queue);
        ffi::rd_kafka_AdminOptions_destroy(options);
        ffi::rd_kafka_ConfigResource_destroy(resource);
        take_response(queue, |event| {
            let mut count = 0;
            let resources = ffi::rd_kafka_DescribeConfigs_result_resources(event, &raw mut count);
            if count == 0 || (*resources).is_null() {
                return Ok(HashMap::new());
            }
            explain(
                ffi::rd_kafka_ConfigResource_error(*resources),
                ffi::rd_kafka_ConfigResource_error_string(*resources),
            )?;
            let entries = ffi::rd_kafka_ConfigResource_configs(*resources, &raw mut count);
            let copy = |entry| {
                (to_string(ffi::rd_kafka_ConfigEntry_name(entry)), to_string(ffi::rd_kafka_ConfigEntry_value(entry)))
            };
            Ok((0..count).map(|at| copy(*entries.add(at))).collect())
        })
    }
}

/// # Safety
///
/// `message` must come from a share consumer's poll.
unsafe fn copy_message(message: &ffi::rd_kafka_message_t) -> (ConsumedRecord, Option<String>) {
    // SAFETY: such a message has a topic. Its key and payload are null, or have the given lengths.
    unsafe {
        let copy =
            |bytes: *mut c_void, len| (!bytes.is_null()).then(|| slice::from_raw_parts(bytes.cast(), len).to_vec());
        let topic =
            if message.rkt.is_null() { String::new() } else { to_string(ffi::rd_kafka_topic_name(message.rkt)) };
        let mut record = ConsumedRecord::new(TopicPartition::new(topic, message.partition), message.offset);
        if let Err(error) = check_code(message.err) {
            return (record, Some(error.text));
        }
        record.timestamp = ffi::rd_kafka_message_timestamp(message, ptr::null_mut()).max(record.timestamp);
        (record.key, record.value) = (copy(message.key, message.key_len), copy(message.payload, message.len));
        record.headers = headers_at(message);
        (record, None)
    }
}

/// Waits for the response to an admin request, and passes its event to `read` unless the request failed. Destroys the
/// event and the queue.
///
/// # Safety
///
/// `queue` must be a valid queue that the caller owns, and to which exactly one admin request sends its result.
unsafe fn take_response<T>(
    queue: *mut ffi::rd_kafka_queue_t,
    read: impl FnOnce(*mut ffi::rd_kafka_event_t) -> Result<T, NativeError>,
) -> Result<T, NativeError> {
    // SAFETY: a poll without a timeout returns the request's event, which lives until `read` has returned.
    unsafe {
        let event = ffi::rd_kafka_queue_poll(queue, -1);
        let status = explain(ffi::rd_kafka_event_error(event), ffi::rd_kafka_event_error_string(event));
        let result = status.and_then(|()| read(event));
        ffi::rd_kafka_event_destroy(event);
        ffi::rd_kafka_queue_destroy(queue);
        result
    }
}

/// # Safety
///
/// `error` must be null, or an error that belongs to the caller.
unsafe fn take_error(error: *mut ffi::rd_kafka_error_t) -> Result<(), NativeError> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: the error and its text are alive until it is destroyed here.
    unsafe {
        let result = explain(ffi::rd_kafka_error_code(error), ffi::rd_kafka_error_string(error));
        ffi::rd_kafka_error_destroy(error);
        result
    }
}

/// # Safety
///
/// `text` must be null or a C string.
unsafe fn explain(code: ffi::rd_kafka_resp_err_t, text: *const c_char) -> Result<(), NativeError> {
    // SAFETY: the caller guarantees it.
    let text = unsafe { to_string(text) };
    check_code(code).map_err(|error| match text.as_str() {
        "" => error,
        _ if text.ends_with(": ") => NativeError { text: text + &error.text, ..error }, // the broker has given no message
        _ => NativeError { text, ..error },
    })
}

fn check_code(code: ffi::rd_kafka_resp_err_t) -> Result<(), NativeError> {
    match RDKafkaErrorCode::from(code) {
        RDKafkaErrorCode::NoError => Ok(()),
        code => Err(code.into()),
    }
}

/// # Safety
///
/// `text` must be null or a C string.
unsafe fn to_string(text: *const c_char) -> String {
    // SAFETY: the caller guarantees it.
    if text.is_null() { String::new() } else { unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned() }
}

unsafe extern "C" fn on_log(_: *const ffi::rd_kafka_t, level: c_int, _: *const c_char, text: *const c_char) {
    // SAFETY: librdkafka passes a C string.
    tracing::debug!(level, "librdkafka: {}", unsafe { to_string(text) });
}

/// Converts a validated name or a setting, which contains no NUL.
fn c_string(text: &str) -> CString {
    CString::new(text).unwrap_or_default()
}
