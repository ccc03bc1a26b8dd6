//! Answers: bytes that were made for them, and slices of the log that are sent as they are.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

use super::codes::Closing;
use super::messages::{Api, ResponseBody};
use super::request_header::Call;
use crate::log::{Fetched, InFile};
use crate::primitive::{Encoding, Writer};

/// Slices up to this size are copied: that costs less than a piece of its own.
const COPIED_MAX: usize = 1024;

/// From this size on it pays to open a slice's file.
const FROM_FILE_MIN: usize = 64 << 10;

/// Bytes, and where they lie if they are better sent from there.
type Piece = (Bytes, Option<InFile>);

/// What is still to be sent to a client, sizes and headers included. The default is no answer at all.
#[derive(Debug, Default)]
pub(in crate::server) struct Answer {
    pieces: VecDeque<Piece>,
    len: usize,
    /// How much of it was slices of the log at first.
    borrowed: usize,
}

impl Answer {
    /// An answer that is one message.
    pub(in crate::server) fn to(call: &Call, body: &impl ResponseBody) -> Result<Self, Closing> {
        let mut bytes = BytesMut::with_capacity(128);
        body.write_to(&mut bytes, call.version)?;
        let mut writing = Writing::new(call);
        writing.add(bytes.freeze());
        Ok(Answer { borrowed: 0, ..writing.finish()? })
    }

    /// Bytes of memory that it takes before it is sent. Slices of the log take none if they `are_mapped`.
    pub(in crate::server) fn memory(&self, are_mapped: bool) -> usize {
        if are_mapped { self.len - self.borrowed } else { self.len }
    }

    /// Where the next [chunk](Buf::chunk) lies, once, if it is better sent from there.
    pub(in crate::server) fn take_in_file(&mut self) -> Option<InFile> {
        self.pieces.front_mut()?.1.take()
    }

    /// Puts the next answer behind this one, to be sent with it.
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

/// An answer that is being put together.
pub(in crate::server) struct Writing {
    encoding: Encoding,
    /// All that was made for it, beginning with room for the size.
    own: Vec<u8>,
    /// What goes in between, and before which byte of `own`.
    slices: Vec<(usize, Piece)>,
}

impl Writing {
    /// Begins with the header.
    pub(in crate::server) fn new(call: &Call) -> Self {
        let (encoding, mut own) = (call.encoding(), Vec::with_capacity(128));
        own.extend([0; 4]);
        own.extend(call.correlation_id.to_be_bytes());
        // A client that asks for versions may not know that there are newer headers.
        if encoding == Encoding::Flexible && call.api != Api::ApiVersions {
            own.push(0); // no tagged fields
        }
        Writing { encoding, own, slices: Vec::new() }
    }

    /// Writes the next fields.
    pub(in crate::server) fn fields(&mut self) -> Writer<'_> {
        Writer::new(&mut self.own, self.encoding)
    }

    /// Adds bytes that are somewhere already.
    pub(in crate::server) fn add(&mut self, slice: Bytes) {
        match slice.len() {
            0..=COPIED_MAX => self.own.extend_from_slice(&slice),
            _ => self.slices.push((self.own.len(), (slice, None))),
        }
    }

    /// Adds the first `len` bytes of the batches of a fetch.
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

    pub(in crate::server) fn finish(mut self) -> Result<Answer, Closing> {
        let borrowed: usize = self.slices.iter().map(|(_, (slice, _))| slice.len()).sum();
        let len = self.own.len() + borrowed;
        let size = i32::try_from(len - 4).map_err(|_| Closing::because(format_args!("an answer has {len} bytes")))?;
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
