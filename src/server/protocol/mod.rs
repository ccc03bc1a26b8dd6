//! Encoding of requests and responses. A protocol crate encodes most messages. The headers and the messages that carry
//! records are handled here.

mod codes;
mod messages;
mod outline;
mod produce_request;
mod request_header;
mod response;

pub(super) use codes::{ApiError, Disconnect};
pub(super) use messages::{Api, ErrorCode, KafkaString, KafkaUuid, RequestBody, ResponseBody, message, text, wire};
pub(super) use outline::{OutlineItem, OutlineReader, RequestOutline};
pub(super) use produce_request::{FIRST_PRODUCE_VERSION_WITH_BATCHES, ProduceRequest};
pub(super) use request_header::{
    MAX_REQUEST_ITEMS, RequestHeader, check_count_and_deduplicate, check_item_count, check_partition_count,
};
pub(super) use response::{Response, ResponseBuilder};

/// Decodes a request, for the fuzzer. For `Produce`, it asserts that the server's own decoder agrees with the protocol
/// crate.
#[cfg(feature = "_fuzzing")]
pub(crate) fn decode_request(frame: &[u8]) {
    let Ok((header, body_start)) = RequestHeader::read(frame) else { return };
    let body = bytes::Bytes::copy_from_slice(&frame[body_start..]);
    if header.api != Api::Produce {
        return drop(header.api.decode(body, header.version));
    }
    let Ok(own) = ProduceRequest::read(&header, &body) else { return };
    if header.version < FIRST_PRODUCE_VERSION_WITH_BATCHES {
        return; // the protocol crate lacks these versions
    }
    let twin: wire::ProduceRequestData =
        header.decode(body.clone()).expect("the protocol crate should decode every request that the server decodes");
    let batches = own
        .topics
        .iter()
        .flat_map(|topic| &topic.batches)
        .map(|(number, body_start)| (*number, &body[body_start.clone()]));
    let twins = twin.topic_data.iter().flat_map(|topic| &topic.partition_data);
    assert!(batches.eq(twins.map(|data| (data.index, data.records.as_deref().unwrap_or_default()))));
}
