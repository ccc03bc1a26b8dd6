//! Encoded responses, which consist of owned bytes and of log slices that are sent without copying.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

use super::codes::Disconnect;
use super::messages::{Api, ResponseBody};
use super::request_header::Call;
use crate::log::{Fetched, InFile};
use crate::primitive::{Encoding, Writer};

/// Slices up to this size are copied, which is cheaper than a separate chunk.
const COPIED_MAX: usize = 1024;

/// Minimum slice size for which opening the file for `sendfile` pays off.
const FROM_FILE_MIN: usize = 64 << 10;

/// A chunk of a response, with its file region if it should be sent with `sendfile`.
type Piece = (Bytes, Option<InFile>);

/// The unsent bytes of a response, including the size prefix and header. The default value is empty and sends nothing.
#[derive(Debug, Default)]
pub(in crate::server) struct Answer {
    pieces: VecDeque<Piece>,
    len: usize,
    /// The number of bytes that were log slices when the response was built.
    borrowed: usize,
}

impl Answer {
    /// Encodes `body` as the response to the request with this header.
    pub(in crate::server) fn to(call: &Call, body: &impl ResponseBody) -> Result<Self, Disconnect> {
        let mut bytes = BytesMut::with_capacity(128);
        body.write_to(&mut bytes, call.version)?;
        let mut writing = Writing::new(call);
        writing.add(bytes.freeze());
        Ok(Answer { borrowed: 0, ..writing.finish()? })
    }

    /// Returns the heap memory that the unsent response uses. Log slices do not count if they `are_mapped`.
    pub(in crate::server) fn memory(&self, are_mapped: bool) -> usize {
        if are_mapped { self.len - self.borrowed } else { self.len }
    }

    /// Takes the file region of the next [chunk](Buf::chunk), if that chunk should be sent with `sendfile`.
    pub(in crate::server) fn take_in_file(&mut self) -> Option<InFile> {
        self.pieces.front_mut()?.1.take()
    }

    /// Appends the next response, so that both are sent together.
    pub(in crate::server) fn append(&mut self, mut next: Answer) {
        self.pieces.append(&mut next.pieces);
        self.len += next.len;
        self.borrowed += next.borrowed;
    }
}

impl Buf for Answer {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |(bytes, _)| bytes)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for (slice, (bytes, _)) in
            slices.iter_mut().zip(self.pieces.iter().take_while(|(_, in_file)| in_file.is_none()))
        {
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        self.len -= count;
        while let Some((piece, _)) = self.pieces.front_mut() {
            if count < piece.len() {
                return piece.advance(count);
            }
            count -= piece.len();
            self.pieces.pop_front();
        }
    }
}

/// Builds a response from encoded fields and log slices.
pub(in crate::server) struct Writing {
    encoding: Encoding,
    /// The encoded fields, starting with a placeholder for the size prefix.
    own: Vec<u8>,
    /// The slices to insert, each with the index in `own` before which it belongs.
    slices: Vec<(usize, Piece)>,
}

impl Writing {
    /// Creates a builder and writes the response header.
    pub(in crate::server) fn new(call: &Call) -> Self {
        let (encoding, mut own) = (call.encoding(), Vec::with_capacity(128));
        own.extend([0; 4]);
        own.extend(call.correlation_id.to_be_bytes());
        // `ApiVersions` always uses the old header, because the client does not know the server's versions yet.
        if encoding == Encoding::Flexible && call.api != Api::ApiVersions {
            own.push(0); // no tagged fields
        }
        Writing { encoding, own, slices: Vec::new() }
    }

    /// Returns a writer that appends fields.
    pub(in crate::server) fn fields(&mut self) -> Writer<'_> {
        Writer::new(&mut self.own, self.encoding)
    }

    /// Appends existing bytes, copying them only if they are small.
    pub(in crate::server) fn add(&mut self, slice: Bytes) {
        match slice.len() {
            0..=COPIED_MAX => self.own.extend_from_slice(&slice),
            _ => self.slices.push((self.own.len(), (slice, None))),
        }
    }

    /// Appends the first `len` bytes of the fetched batches.
    pub(in crate::server) fn add_fetched(&mut self, fetched: &Fetched, mut len: usize) {
        for (slice, in_file) in fetched.slices_in_files() {
            if len < slice.len() {
                return self.add(slice.slice(..len));
            }
            len -= slice.len();
            match slice.len() {
                FROM_FILE_MIN.. => self.slices.push((self.own.len(), (slice, Some(in_file)))),
                _ => self.add(slice),
            }
        }
    }

    pub(in crate::server) fn finish(mut self) -> Result<Answer, Disconnect> {
        let borrowed: usize = self.slices.iter().map(|(_, (slice, _))| slice.len()).sum();
        let len = self.own.len() + borrowed;
        let size = i32::try_from(len - 4)
            .map_err(|_| Disconnect::because(format_args!("a response of {len} bytes is too large to send")))?;
        self.own[..4].copy_from_slice(&size.to_be_bytes());
        let (mut own, mut taken, mut pieces) = (Bytes::from(self.own), 0, VecDeque::new());
        for (at, slice) in self.slices {
            pieces.extend([(own.split_to(at - taken), None), slice]);
            taken = at;
        }
        pieces.push_back((own, None));
        pieces.retain(|(bytes, _)| !bytes.is_empty());
        Ok(Answer { pieces, len, borrowed })
    }
}
