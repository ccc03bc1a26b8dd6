//! Copying of messages whose headers have arbitrary names. The rdkafka crate panics on a name that is not UTF-8.

use std::ffi::CStr;
use std::{ptr, slice};

use rdkafka::bindings::{rd_kafka_header_get_all, rd_kafka_message_headers, rd_kafka_message_t};
use rdkafka::message::{BorrowedMessage, Message};

use crate::types::{ConsumedRecord, NO_TIMESTAMP, TopicPartition};

/// Returns copies of a message's headers. Invalid UTF-8 in a name becomes U+FFFD, as in Kafka's Java client.
///
/// # Safety
///
/// `message` must be a live message of librdkafka.
pub(super) unsafe fn headers_at(message: *const rd_kafka_message_t) -> Vec<(String, Option<Vec<u8>>)> {
    let (mut all, mut found) = (ptr::null_mut(), Vec::new());
    // SAFETY: the message is alive, and owns the list that `all` then points to.
    if unsafe { rd_kafka_message_headers(message, &raw mut all) } as i32 != 0 {
        return found;
    }
    let (mut name, mut value, mut len) = (ptr::null(), ptr::null(), 0);
    // SAFETY: the list lives as long as the message. An index past the end of the list returns an error.
    while unsafe { rd_kafka_header_get_all(all, found.len(), &raw mut name, &raw mut value, &raw mut len) } as i32 == 0
    {
        // SAFETY: after a success the name ends with a NUL, and the value is null or has `len` bytes. Both belong to the list.
        let (name, value) = unsafe {
            (CStr::from_ptr(name), (!value.is_null()).then(|| slice::from_raw_parts(value.cast::<u8>(), len)))
        };
        found.push((name.to_string_lossy().into_owned(), value.map(<[u8]>::to_vec)));
    }
    found
}

/// Copies a message of `partition`. Any negative timestamp becomes [`NO_TIMESTAMP`].
pub(super) fn copy_record(partition: TopicPartition, message: &BorrowedMessage<'_>) -> ConsumedRecord {
    ConsumedRecord {
        partition,
        offset: message.offset(),
        timestamp: message.timestamp().to_millis().map_or(NO_TIMESTAMP, |time| time.max(NO_TIMESTAMP)),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().map(<[u8]>::to_vec),
        // SAFETY: the pointer is valid for as long as `message` is borrowed.
        headers: unsafe { headers_at(message.ptr()) },
    }
}
