//! Frames, and the buffers that carry them over a non-blocking stream.

use std::collections::VecDeque;
use std::io;
use std::net::Shutdown;

use super::call::Call;
use super::wire::{Decoder, Wire, wire_struct};
use crate::cap::Cap;
use crate::error::{Error, Result};
use crate::primitive::Malformed;
use crate::sys::Stream;

const LENGTH_BYTES: usize = size_of::<u32>();

/// The size of the largest frame, without its length.
pub(super) const FRAME_BYTES_MAX: usize = i32::MAX as usize;

/// The capacity that a buffer keeps after a larger frame has passed.
const BUFFER_BYTES: Cap<usize> = Cap::new(64 << 10, 32);

/// The start of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestHeader {
    pub(crate) id: u64,
    pub(crate) key: u16,
    /// Whether the client has sent the request on an earlier connection.
    pub(crate) is_repeated: bool,
}

wire_struct! { RequestHeader { id, key, is_repeated } }

/// Returns the frame for `call`, with its length.
pub(crate) fn encode_request<C: Call>(id: u64, call: &C) -> Vec<u8> {
    encode_frame(id, C::KEY, &|out| call.encode(out))
}

/// Appends the encoded fields of a call.
pub(super) type Fields<'a> = &'a dyn Fn(&mut Vec<u8>);

pub(super) fn encode_frame(id: u64, key: u16, fields: Fields<'_>) -> Vec<u8> {
    let mut frame = Vec::with_capacity(256);
    (0_u32, RequestHeader { id, key, is_repeated: false }).encode(&mut frame);
    fields(&mut frame);
    set_length(&mut frame);
    frame
}

/// Sets the flag [`is_repeated`](RequestHeader::is_repeated) in a frame from [`encode_request`].
pub(super) fn mark_as_repeated(frame: &mut [u8]) {
    if let Some(flag) = frame.get_mut(LENGTH_BYTES + size_of::<u64>() + size_of::<u16>()) {
        *flag = 1;
    }
}

/// Returns the frame with an encoded result or an error, with its length.
pub(crate) fn encode_response(id: u64, result: &Result<Vec<u8>>) -> Vec<u8> {
    let mut frame = Vec::new();
    (0_u32, (id, result.is_ok())).encode(&mut frame);
    match result {
        Ok(body) if FRAME_BYTES_MAX < frame.len() + body.len() => {
            let too_large = Error::record_too_large(body.len(), FRAME_BYTES_MAX - frame.len());
            return encode_response(id, &Err(too_large));
        }
        Ok(body) => frame.extend_from_slice(body),
        Err(error) => error.encode(&mut frame),
    }
    set_length(&mut frame);
    frame
}

/// Returns the id of a response's request, and the error or the encoded result.
pub(crate) fn decode_response(frame: &[u8]) -> std::result::Result<(u64, Result<Decoder<'_>>), Malformed> {
    let mut input = Decoder::for_response(frame);
    let (id, is_ok) = input.read()?;
    Ok((id, if is_ok { Ok(input) } else { Err(input.read()?) }))
}

fn set_length(frame: &mut [u8]) {
    if let Some((length, content)) = frame.split_first_chunk_mut() {
        *length = u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes();
    }
}

/// The received bytes that have not been consumed. It grows only as the bytes of a frame arrive.
#[derive(Debug, Default)]
pub(crate) struct FrameReader {
    buffer: Vec<u8>,
    /// The unconsumed part of `buffer`.
    start: usize,
    end: usize,
}

impl FrameReader {
    /// Reads once. Call it only if there is no complete frame. Returns whether any bytes have arrived.
    ///
    /// # Errors
    ///
    /// The connection has ended.
    pub(crate) fn read_from(&mut self, stream: &Stream) -> io::Result<bool> {
        if 0 < self.start {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let frame_end = self.announced_len().map_or(0, |len| LENGTH_BYTES + len);
        let wanted = BUFFER_BYTES.get().max(frame_end.min(2 * self.end));
        if self.end == self.buffer.len() || frame_end.max(BUFFER_BYTES.get()) < self.buffer.len() {
            self.buffer.reserve_exact(wanted.saturating_sub(self.buffer.len()));
            self.buffer.resize(wanted.max(self.end + 1), 0);
            self.buffer.shrink_to_fit();
        }
        match stream.read(self.buffer.get_mut(self.end..).unwrap_or_default()) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => {
                self.end += len;
                Ok(true)
            }
            Err(error) if must_try_later(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn unconsumed(&self) -> &[u8] {
        self.buffer.get(self.start..self.end).unwrap_or_default()
    }

    /// Returns the length of the next frame, once that length has arrived.
    pub(crate) fn announced_len(&self) -> Option<usize> {
        self.unconsumed().first_chunk().map(|length| u32::from_be_bytes(*length) as usize)
    }

    pub(crate) fn has_frame(&self) -> bool {
        self.announced_len().is_some_and(|len| LENGTH_BYTES + len <= self.unconsumed().len())
    }

    /// Consumes the next frame if it is complete, and returns it without its length.
    pub(crate) fn next_frame(&mut self) -> Option<&[u8]> {
        let len = self.announced_len().filter(|_| self.has_frame())?;
        self.start += LENGTH_BYTES + len;
        self.buffer.get(self.start - len..self.start)
    }
}

/// The frames that the stream has not accepted yet.
#[derive(Debug)]
pub(crate) struct FrameWriter {
    bytes: VecDeque<u8>,
    /// The direction that is shut down after a failed write. It is the one toward the owner, which then ends the session.
    shutdown_on_failure: Shutdown,
    has_failed: bool,
}

impl FrameWriter {
    pub(crate) fn for_client() -> Self {
        FrameWriter { bytes: VecDeque::new(), shutdown_on_failure: Shutdown::Write, has_failed: false }
    }

    pub(crate) fn for_owner() -> Self {
        FrameWriter { shutdown_on_failure: Shutdown::Read, ..FrameWriter::for_client() }
    }

    pub(crate) fn push(&mut self, frame: &[u8]) {
        self.bytes.extend(frame);
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Writes as much as the stream accepts. After a failure, all frames are discarded.
    pub(crate) fn write_to(&mut self, stream: &Stream) {
        while !self.bytes.is_empty() && !self.has_failed {
            match stream.write(self.bytes.as_slices().0) {
                Ok(len) => _ = self.bytes.drain(..len),
                Err(error) if must_try_later(&error) => return,
                Err(_) => {
                    self.has_failed = true;
                    stream.shutdown(self.shutdown_on_failure);
                }
            }
        }
        self.bytes.clear(); // also moves the start to the front, so that the next frames are contiguous
        self.bytes.shrink_to(BUFFER_BYTES.get());
    }
}

fn must_try_later(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
