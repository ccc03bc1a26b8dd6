//! The header of a request, and the limits of its body.

use std::collections::HashSet;
use std::hash::Hash;

use bytes::Bytes;

use super::codes::Closing;
use super::messages::{Api, RequestBody};
use crate::primitive::{Encoding, Reader};

/// Most partitions, topics or groups in one request.
pub(in crate::server) const THINGS_MAX: usize = 10_000;

/// A request, up to its body.
#[derive(Clone, Debug)]
pub(in crate::server) struct Call {
    pub(in crate::server) api: Api,
    /// One that the server has, unless this is `ApiVersions`: that is answered in any case.
    pub(in crate::server) version: i16,
    pub(in crate::server) correlation_id: i32,
    pub(in crate::server) client_id: String,
}

impl Call {
    /// The header at the beginning of a frame, and where the body begins.
    pub(in crate::server) fn read(frame: &[u8]) -> Result<(Self, usize), Closing> {
        let mut reader = Reader::new(frame);
        let (key, version, correlation_id) = (reader.i16()?, reader.i16()?, reader.i32()?);
        let api = Api::of(key).ok_or_else(|| Closing::because(format_args!("the API key {key} is not served")))?;
        let mut call = Call { api, version, correlation_id, client_id: String::new() };
        if api.versions().contains(&version) {
            call.client_id = reader.nullable_string()?.unwrap_or_default().to_owned();
            reader.set_encoding(call.encoding());
            reader.end_of_struct(|_, _| Ok(()))?;
        } else if api != Api::ApiVersions {
            let served = api.versions();
            return Err(Closing::because(format_args!("version {version} of {api:?} is not among {served:?}")));
        }
        Ok((call, frame.len() - reader.remaining()))
    }

    /// The body. Bytes behind its end are ignored, as Kafka ignores them: librdkafka sends three when it asks for all topics.
    pub(in crate::server) fn decode<T: RequestBody>(&self, mut bytes: Bytes) -> Result<T, Closing> {
        T::read_from(&mut bytes, self.version)
    }

    pub(in crate::server) fn encoding(&self) -> Encoding {
        if self.api.is_flexible(self.version) { Encoding::Flexible } else { Encoding::Classic }
    }
}

/// Refuses a request with more than [`THINGS_MAX`] things. It has lists of these lengths, and an empty one counts as one thing.
pub(in crate::server) fn check_count(lens: impl IntoIterator<Item = usize>) -> Result<(), Closing> {
    match lens.into_iter().map(|len| len.max(1)).sum() {
        0..=THINGS_MAX => Ok(()),
        count => Err(Closing::because(format_args!("a request names {count} things, and {THINGS_MAX} are allowed"))),
    }
}

/// The things of a request, each once: a small request must not get a large answer many times over.
pub(in crate::server) fn distinct<T, K: Hash + Eq>(
    mut things: Vec<T>,
    key: impl Fn(&T) -> K,
) -> Result<Vec<T>, Closing> {
    check_count([things.len()])?;
    let mut seen = HashSet::new();
    things.retain(|thing| seen.insert(key(thing)));
    Ok(things)
}
