//! Encoded responses, which consist of owned bytes and of log slices that are sent without copying.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

use super::codes::Disconnect;
use super::messages::{Api, ResponseBody};
use super::request_header::RequestHeader;
use crate::log::{Fetched, FileRegion};
use crate::primitive::{Encoding, Writer};

/// Byte slices up to this size are copied into the response buffer, which is cheaper than sending them as separate
/// chunks.
const MAX_COPIED_SLICE_BYTES: usize = 1024;

/// Minimum slice size for which opening the file for `sendfile` pays off.
const MIN_SENDFILE_BYTES: usize = 64 << 10;

/// A chunk of a response, with its file region if it should be sent with `sendfile`.
type ResponseChunk = (Bytes, Option<FileRegion>);

/// The unsent bytes of a response, including the size prefix and header. The default value is empty and sends nothing.
#[derive(Debug, Default)]
pub(in crate::server) struct Response {
    chunks: VecDeque<ResponseChunk>,
    len: usize,
    /// How many bytes of the response refer to log data instead of a copy, counted when the response was built.
    borrowed: usize,
}

impl Response {
    /// Encodes `body` as the response to the request with this header.
    pub(in crate::server) fn encode(header: &RequestHeader, body: &impl ResponseBody) -> Result<Self, Disconnect> {
        let mut bytes = BytesMut::with_capacity(128);
        body.write_to(&mut bytes, header.version)?;
        let mut builder = ResponseBuilder::new(header);
        builder.add(bytes.freeze());
        Ok(Response { borrowed: 0, ..builder.finish()? })
    }

    /// Frames a SASL token that follows version 0 of `SaslHandshake`. It has a size prefix, but no header.
    pub(in crate::server) fn bare_token(token: &[u8]) -> Result<Self, Disconnect> {
        let mut bytes = Vec::new();
        Writer::new(&mut bytes, Encoding::Classic).bytes(token)?;
        Ok(Response { len: bytes.len(), chunks: VecDeque::from([(bytes.into(), None)]), borrowed: 0 })
    }

    /// Returns the heap memory in bytes that the unsent response uses. If `slices_are_mapped` is set, slices of log data are
    /// memory-mapped and do not count.
    pub(in crate::server) fn heap_bytes(&self, slices_are_mapped: bool) -> usize {
        if slices_are_mapped { self.len - self.borrowed } else { self.len }
    }

    /// Takes the file region of the next [chunk](Buf::chunk), if that chunk should be sent with `sendfile`.
    pub(in crate::server) fn take_file_region(&mut self) -> Option<FileRegion> {
        self.chunks.front_mut()?.1.take()
    }

    /// Appends the next response, so that both are sent together.
    pub(in crate::server) fn append(&mut self, mut next: Response) {
        self.chunks.append(&mut next.chunks);
        self.len += next.len;
        self.borrowed += next.borrowed;
    }
}

impl Buf for Response {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |(bytes, _)| bytes)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for (slice, (bytes, _)) in
            slices.iter_mut().zip(self.chunks.iter().take_while(|(_, in_file)| in_file.is_none()))
        {
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        self.len -= count;
        while let Some((chunk, _)) = self.chunks.front_mut() {
            if count < chunk.len() {
                return chunk.advance(count);
            }
            count -= chunk.len();
            self.chunks.pop_front();
        }
    }
}

/// Builds a response from encoded fields and log slices.
pub(in crate::server) struct ResponseBuilder {
    encoding: Encoding,
    /// The encoded fields, starting with a placeholder for the size prefix.
    own: Vec<u8>,
    /// Large byte slices that are sent without being copied into `own`. Each is paired with the position in `own` at
    /// which it is inserted.
    slices: Vec<(usize, ResponseChunk)>,
}

impl ResponseBuilder {
    /// Creates a builder and writes the response header.
    pub(in crate::server) fn new(header: &RequestHeader) -> Self {
        let (encoding, mut own) = (header.encoding(), Vec::with_capacity(128));
        own.extend([0; 4]);
        own.extend(header.correlation_id.to_be_bytes());
        // An `ApiVersions` response always has the header without tagged fields, because the client does not yet know
        // which versions the server supports.
        if encoding == Encoding::Flexible && header.api != Api::ApiVersions {
            own.push(0); // no tagged fields
        }
        ResponseBuilder { encoding, own, slices: Vec::new() }
    }

    /// Returns a writer that appends fields.
    pub(in crate::server) fn field_writer(&mut self) -> Writer<'_> {
        Writer::new(&mut self.own, self.encoding)
    }

    /// Appends `slice` to the response. A small slice is copied, and a large one is kept by reference.
    pub(in crate::server) fn add(&mut self, slice: Bytes) {
        match slice.len() {
            0..=MAX_COPIED_SLICE_BYTES => self.own.extend_from_slice(&slice),
            _ => self.slices.push((self.own.len(), (slice, None))),
        }
    }

    /// Appends the first `len` bytes of the fetched batches.
    pub(in crate::server) fn add_fetched(&mut self, fetched: &Fetched, mut len: usize) {
        for (slice, in_file) in fetched.slices_with_file_regions() {
            if len < slice.len() {
                return self.add(slice.slice(..len));
            }
            len -= slice.len();
            match slice.len() {
                MIN_SENDFILE_BYTES.. => self.slices.push((self.own.len(), (slice, Some(in_file)))),
                _ => self.add(slice),
            }
        }
    }

    pub(in crate::server) fn finish(mut self) -> Result<Response, Disconnect> {
        let borrowed: usize = self.slices.iter().map(|(_, (slice, _))| slice.len()).sum();
        let len = self.own.len() + borrowed;
        let size = i32::try_from(len - 4)
            .map_err(|_| Disconnect::because(format_args!("a response of {len} bytes is too large to send")))?;
        self.own[..4].copy_from_slice(&size.to_be_bytes());
        let (mut own, mut taken, mut chunks) = (Bytes::from(self.own), 0, VecDeque::new());
        for (position, slice) in self.slices {
            chunks.extend([(own.split_to(position - taken), None), slice]);
            taken = position;
        }
        chunks.push_back((own, None));
        chunks.retain(|(bytes, _)| !bytes.is_empty());
        Ok(Response { chunks, len, borrowed })
    }
}
