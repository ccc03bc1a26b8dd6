//! A decoder for `Produce` requests. Unlike the protocol crate, it leaves the batches in the request buffer, where they
//! can be modified in place, and it never allocates according to a count that the client sent.

use std::ops::Range;

use super::codes::Disconnect;
use super::request_header::{RequestHeader, check_item_count};
use crate::primitive::Reader;

/// Earlier versions carry message formats 0 and 1, which are not supported. They are advertised because librdkafka
/// otherwise does not compress (KAFKA-18659).
pub(in crate::server) const FIRST_PRODUCE_VERSION_WITH_BATCHES: i16 = 3;

#[derive(Debug)]
pub(in crate::server) struct ProduceRequest {
    pub(in crate::server) transactional_id: Option<String>,
    pub(in crate::server) acks: i16,
    pub(in crate::server) timeout_ms: i32,
    pub(in crate::server) topics: Vec<ProduceTopic>,
}

#[derive(Debug)]
pub(in crate::server) struct ProduceTopic {
    pub(in crate::server) name: String,
    /// Each partition's number, and the byte range of its batches in the request body.
    pub(in crate::server) batches: Vec<(i32, Range<usize>)>,
}

impl ProduceRequest {
    pub(in crate::server) fn read(header: &RequestHeader, body: &[u8]) -> Result<Self, Disconnect> {
        let mut reader = Reader::new(body);
        reader.set_encoding(header.encoding());
        let transactional_id = match header.version {
            ..FIRST_PRODUCE_VERSION_WITH_BATCHES => None,
            _ => reader.nullable_string()?.map(str::to_owned),
        };
        let (acks, timeout_ms) = (reader.i16()?, reader.i32()?);
        let (mut topics, mut items) = (Vec::new(), 0);
        for _ in 0..reader.array_count()? {
            let (name, count) = (reader.string()?.to_owned(), reader.array_count()?);
            items += count.max(1);
            check_item_count([items])?;
            let mut batches = Vec::new();
            for _ in 0..count {
                let (partition, len) = (reader.i32()?, reader.nullable_bytes()?.map_or(0, <[u8]>::len));
                let end = body.len() - reader.remaining();
                batches.push((partition, end - len..end));
                reader.skip_tagged_fields()?;
            }
            topics.push(ProduceTopic { name, batches });
            reader.skip_tagged_fields()?;
        }
        reader.skip_tagged_fields()?;
        Ok(ProduceRequest { transactional_id, acks, timeout_ms, topics })
    }
}
