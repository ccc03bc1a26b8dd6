//! The request header, and the limits on the size of lists in a request.

use std::collections::HashSet;
use std::hash::Hash;

use bytes::Bytes;

use super::codes::Disconnect;
use super::messages::{Api, RequestBody};
use crate::primitive::{Encoding, Reader};

/// Maximum number of partitions, topics or groups in one request, unless [`MAX_CONSUMED_PARTITIONS`] applies.
pub(in crate::server) const MAX_REQUEST_ITEMS: usize = 10_000;

/// Maximum number of partitions in a request for which a consumer lists all of its partitions.
const MAX_CONSUMED_PARTITIONS: usize = 100_000;

/// The header of a request.
#[derive(Clone, Debug)]
pub(in crate::server) struct RequestHeader {
    pub(in crate::server) api: Api,
    /// The request's API version. It is always one that the server supports, except in an `ApiVersions` request, which
    /// is answered whatever its version.
    pub(in crate::server) version: i16,
    pub(in crate::server) correlation_id: i32,
    pub(in crate::server) client_id: String,
}

impl RequestHeader {
    /// Parses the header at the start of a frame. Returns it with the position at which the body starts.
    pub(in crate::server) fn read(frame: &[u8]) -> Result<(Self, usize), Disconnect> {
        let mut reader = Reader::new(frame);
        let (key, version, correlation_id) = (reader.i16()?, reader.i16()?, reader.i32()?);
        let api = Api::of(key).ok_or_else(|| Disconnect::because(format_args!("unsupported API key {key}")))?;
        let mut header = RequestHeader { api, version, correlation_id, client_id: String::new() };
        if api.versions().contains(&version) {
            header.client_id = reader.nullable_string()?.unwrap_or_default().to_owned();
            reader.set_encoding(header.encoding());
            reader.skip_tagged_fields()?;
        } else if api != Api::ApiVersions {
            let supported = api.versions();
            return Err(Disconnect::because(format_args!(
                "unsupported version {version} of {api:?}: the supported versions are {supported:?}"
            )));
        }
        Ok((header, frame.len() - reader.remaining()))
    }

    /// Decodes the request body. Trailing bytes are ignored, as in Kafka: librdkafka sends three when it requests the
    /// metadata of all topics.
    pub(in crate::server) fn decode<T: RequestBody>(&self, mut bytes: Bytes) -> Result<T, Disconnect> {
        T::read_from(&mut bytes, self.version)
    }

    pub(in crate::server) fn encoding(&self) -> Encoding {
        if self.api.is_flexible(self.version) { Encoding::Flexible } else { Encoding::Classic }
    }
}

/// Rejects a request whose lists, with the lengths `lens`, have more than [`MAX_REQUEST_ITEMS`] items in total. An empty list
/// counts as one item. A handler must call this before it changes anything.
pub(in crate::server) fn check_item_count(lens: impl IntoIterator<Item = usize>) -> Result<(), Disconnect> {
    check_total(lens, MAX_REQUEST_ITEMS)
}

/// Like [`check_item_count`], with the limit [`MAX_CONSUMED_PARTITIONS`].
pub(in crate::server) fn check_partition_count(lens: impl IntoIterator<Item = usize>) -> Result<(), Disconnect> {
    check_total(lens, MAX_CONSUMED_PARTITIONS)
}

fn check_total(lens: impl IntoIterator<Item = usize>, limit: usize) -> Result<(), Disconnect> {
    let count: usize = lens.into_iter().map(|len| len.max(1)).sum();
    if count <= limit {
        return Ok(());
    }
    Err(Disconnect::TooManyItems(format!("the request names more than {limit} items: split it")))
}

/// Rejects a request that lists too many `items`, and removes items with a duplicate `key`. Otherwise a small request
/// could repeat one item many times to cause a huge response.
pub(in crate::server) fn check_count_and_deduplicate<T, K: Hash + Eq>(
    mut items: Vec<T>,
    key: impl Fn(&T) -> K,
) -> Result<Vec<T>, Disconnect> {
    check_item_count([items.len()])?;
    let mut seen = HashSet::new();
    items.retain(|item| seen.insert(key(item)));
    Ok(items)
}
