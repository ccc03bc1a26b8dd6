//! Bindings to librdkafka's share consumer and to its requests for group settings, which the rdkafka crate does not wrap.

use std::cell::Cell;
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

use super::headers::headers_at;
use crate::queue::FetchedRecord;
use crate::types::{ConsumedRecord, Offset, TopicPartition};

/// An error of librdkafka with its explanation.
#[derive(Clone, Debug)]
pub(super) struct NativeError {
    pub(super) code: RDKafkaErrorCode,
    pub(super) text: String,
    pub(super) is_fatal: bool,
}

impl From<RDKafkaErrorCode> for NativeError {
    fn from(code: RDKafkaErrorCode) -> Self {
        NativeError { code, text: code.to_string(), is_fatal: false }
    }
}

thread_local! {
    /// The latest connection error. librdkafka reports it on the thread that polls.
    static CONNECTION_ERROR: Cell<Option<String>> = const { Cell::new(None) };
}

/// A share consumer with explicit acknowledgements. It is neither `Send` nor `Sync`, because librdkafka's is not thread-safe.
pub(super) struct NativeShareConsumer(NonNull<ffi::rd_kafka_share_t>);

impl NativeShareConsumer {
    pub(super) fn new(config: &ClientConfig) -> Result<Self, KafkaError> {
        let (config, mut text) = (config.create_native_config()?, [0; 512]);
        // SAFETY: `config` is alive, and the buffer has the given length. After a failure it holds a C string.
        unsafe {
            ffi::rd_kafka_conf_set_log_cb(config.ptr(), Some(on_log));
            ffi::rd_kafka_conf_set_error_cb(config.ptr(), Some(on_error));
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

    pub(super) fn poll(&mut self, timeout: Duration) -> Result<Vec<FetchedRecord>, NativeError> {
        let mut batch = ptr::null_mut();
        // SAFETY: the consumer is alive. The batch functions accept null, and each message lives until its batch is destroyed.
        unsafe {
            let error = ffi::rd_kafka_share_poll(self.0.as_ptr(), millis(timeout), &raw mut batch);
            let messages = (0..ffi::rd_kafka_messages_count(batch)).map(|at| ffi::rd_kafka_messages_get(batch, at));
            let records = messages.map(|message| copy_message(&*message)).collect();
            ffi::rd_kafka_messages_destroy(batch);
            take_error(error).map(|()| records)
        }
    }

    /// Returns the latest connection error that a poll has seen since the last call.
    pub(super) fn take_connection_error(&mut self) -> Option<String> {
        CONNECTION_ERROR.take()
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

    /// Sends the acknowledgements, and returns the numbers of the partitions whose acknowledgements have failed.
    pub(super) fn commit(&mut self, timeout: Duration) -> Result<Vec<(i32, NativeError)>, NativeError> {
        let mut list = ptr::null_mut();
        // SAFETY: the consumer is alive. The list is null, or belongs to the caller and has `cnt` elements.
        unsafe {
            take_error(ffi::rd_kafka_share_commit_sync(self.0.as_ptr(), millis(timeout), &raw mut list))?;
            let Some(results) = list.as_ref() else { return Ok(Vec::new()) };
            let results = (0..usize::try_from(results.cnt).unwrap_or(0)).map(|at| &*results.elems.add(at));
            let failures =
                results.filter_map(|result| Some((result.partition, check_code(result.err).err()?))).collect();
            ffi::rd_kafka_topic_partition_list_destroy(list);
            Ok(failures)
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

/// Changes settings of a group with Kafka's `IncrementalAlterConfigs`, or reads them with `DescribeConfigs` if there are no
/// `changes`. The client's `socket.timeout.ms` bounds the wait.
pub(super) fn request_group_settings<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    changes: &[(&str, String)],
) -> Result<HashMap<String, String>, NativeError> {
    let set = ffi::rd_kafka_AlterConfigOpType_t::RD_KAFKA_ALTER_CONFIG_OP_TYPE_SET;
    // SAFETY: the client outlives the queue, librdkafka copies the strings and the resource, and each object is destroyed once.
    // A poll without a timeout returns the request's event, which owns the results and their texts.
    unsafe {
        let kind = ffi::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_GROUP;
        let mut resource = ffi::rd_kafka_ConfigResource_new(kind, c_string(group).as_ptr());
        if resource.is_null() {
            return Err(NativeError::from(RDKafkaErrorCode::InvalidGroupId));
        }
        for (key, value) in changes {
            let (key, value) = (c_string(key), c_string(value));
            let error =
                ffi::rd_kafka_ConfigResource_add_incremental_config(resource, key.as_ptr(), set, value.as_ptr());
            let _ = take_error(error); // only an empty key fails
        }
        let [send, describe] = [ffi::rd_kafka_IncrementalAlterConfigs, ffi::rd_kafka_DescribeConfigs];
        let send = if changes.is_empty() { describe } else { send };
        let queue = ffi::rd_kafka_queue_new(client.native_ptr());
        send(client.native_ptr(), &raw mut resource, 1, ptr::null(), queue);
        ffi::rd_kafka_ConfigResource_destroy(resource);
        let event = ffi::rd_kafka_queue_poll(queue, -1);
        let result =
            explain(ffi::rd_kafka_event_error(event), ffi::rd_kafka_event_error_string(event)).and_then(|()| {
                let mut count = 0;
                let resources = match changes {
                    [] => ffi::rd_kafka_DescribeConfigs_result_resources(event, &raw mut count),
                    _ => ffi::rd_kafka_IncrementalAlterConfigs_result_resources(event, &raw mut count),
                };
                if count == 0 || (*resources).is_null() {
                    return Ok(HashMap::new());
                }
                explain(
                    ffi::rd_kafka_ConfigResource_error(*resources),
                    ffi::rd_kafka_ConfigResource_error_string(*resources),
                )?;
                let entries = ffi::rd_kafka_ConfigResource_configs(*resources, &raw mut count);
                let copy = |entry| {
                    (
                        to_string(ffi::rd_kafka_ConfigEntry_name(entry)),
                        to_string(ffi::rd_kafka_ConfigEntry_value(entry)),
                    )
                };
                Ok((0..count).map(|at| copy(*entries.add(at))).collect())
            });
        ffi::rd_kafka_event_destroy(event);
        ffi::rd_kafka_queue_destroy(queue);
        result
    }
}

/// # Safety
///
/// `message` must come from a share consumer's poll.
unsafe fn copy_message(message: &ffi::rd_kafka_message_t) -> FetchedRecord {
    // SAFETY: such a message has a topic. Its key and payload are null, or have the given lengths.
    unsafe {
        let copy =
            |bytes: *mut c_void, len| (!bytes.is_null()).then(|| slice::from_raw_parts(bytes.cast(), len).to_vec());
        let topic =
            if message.rkt.is_null() { String::new() } else { to_string(ffi::rd_kafka_topic_name(message.rkt)) };
        let mut record = ConsumedRecord::new(TopicPartition::new(topic, message.partition), message.offset);
        if let Err(error) = check_code(message.err) {
            return FetchedRecord { record, delivery_count: 1, corruption: Some(error.text) };
        }
        record.timestamp = ffi::rd_kafka_message_timestamp(message, ptr::null_mut()).max(record.timestamp);
        (record.key, record.value) = (copy(message.key, message.key_len), copy(message.payload, message.len));
        record.headers = headers_at(message);
        FetchedRecord { record, delivery_count: ffi::rd_kafka_message_delivery_count(message), corruption: None }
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
        let is_fatal = ffi::rd_kafka_error_is_fatal(error) != 0;
        ffi::rd_kafka_error_destroy(error);
        result.map_err(|error| NativeError { is_fatal, ..error })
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

unsafe extern "C" fn on_error(_: *mut ffi::rd_kafka_t, code: c_int, text: *const c_char, _: *mut c_void) {
    // This code follows the error that explains it.
    if code != ffi::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN as c_int {
        // SAFETY: librdkafka passes a C string.
        CONNECTION_ERROR.set(Some(unsafe { to_string(text) }));
    }
}

/// Converts a validated name or a setting, which contains no NUL.
fn c_string(text: &str) -> CString {
    CString::new(text).unwrap_or_default()
}

fn millis(time: Duration) -> c_int {
    c_int::try_from(time.as_millis()).unwrap_or(c_int::MAX)
}
