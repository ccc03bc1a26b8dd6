//! Splitting of a connection's byte stream into length-prefixed requests.
//!
//! The buffer grows as bytes arrive, regardless of the announced size. An idle connection has no buffer.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::memory::{MemoryReservation, PER_CONNECTION_BYTES_OUTSIDE_POOL, RequestMemoryPool};
use crate::server::protocol::{Api, Disconnect};

/// Length in bytes of the size prefix of a request.
const SIZE_PREFIX_BYTES: usize = 4;

/// Maximum size of any request other than `Produce`. Decoding can expand it fiftyfold.
pub(super) const MAX_NON_PRODUCE_REQUEST_BYTES: usize = 4 << 20;

/// A request above its size limit is read and answered with an error, unless it exceeds this size too. No client
/// sends more, so such a size prefix is most likely another protocol.
const MAX_DISCARDED_REQUEST_BYTES: usize = 1 << 30;

/// The first two bytes of a TLS handshake, which look like the start of a size prefix.
const TLS_HANDSHAKE_PREFIX: usize = 0x1603;

/// The minimum transfer rate, as bytes per duration, for a request that holds memory from the shared pool while that
/// pool is exhausted. A slower client is disconnected.
const MIN_TRANSFER_RATE: (usize, Duration) = (16 << 10, Duration::from_secs(3));

thread_local! {
    /// A buffer of [`PER_CONNECTION_BYTES_OUTSIDE_POOL`] bytes, reused by the next connection that reads on this thread.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The bytes that have been read from a connection but not consumed yet.
#[derive(Debug)]
pub(super) struct FrameReader<'m> {
    bytes: Vec<u8>,
    /// The index in `bytes` at which the first request starts.
    first_request_start: usize,
    memory: &'m RequestMemoryPool,
    reservation: MemoryReservation<'m>,
    /// Enforces `MIN_TRANSFER_RATE` for a large request: the buffer must hold at least this many bytes by this
    /// deadline.
    min_length_and_deadline: Option<(usize, Instant)>,
}

impl<'m> FrameReader<'m> {
    pub(super) fn new(memory: &'m RequestMemoryPool) -> Self {
        FrameReader {
            bytes: Vec::new(),
            first_request_start: 0,
            memory,
            reservation: MemoryReservation::default(),
            min_length_and_deadline: None,
        }
    }

    /// Returns the first request without its size prefix, or `None` if it is incomplete.
    pub(super) fn peek_request(&mut self, size_max: usize) -> Result<Option<&mut [u8]>, Disconnect> {
        let Some(size) = self.first_request_size() else { return Ok(None) };
        let rest = &mut self.bytes[self.first_request_start + SIZE_PREFIX_BYTES..];
        if size <= size_max {
            return Ok(rest.get_mut(..size));
        }
        Err(Disconnect::because(match size >> 16 {
            TLS_HANDSHAKE_PREFIX => "the client is using TLS, but this listener is not".to_owned(),
            _ => format!("a request of {size} bytes exceeds the limit of {size_max} bytes"),
        }))
    }

    /// Returns the announced size of the first request if it exceeds `size_max`, but is still plausible for a Kafka request.
    pub(super) fn plausible_size_above(&self, size_max: usize) -> Option<usize> {
        let size = self.first_request_size().filter(|size| size_max < *size && *size <= MAX_DISCARDED_REQUEST_BYTES)?;
        let is_tls = size >> 16 == TLS_HANDSHAKE_PREFIX && self.api_key().is_some_and(|key| key != Api::Produce as i16);
        (!is_tls).then_some(size)
    }

    /// Returns the API key of the first request, if it has arrived.
    pub(super) fn api_key(&self) -> Option<i16> {
        self.bytes.get(self.first_request_start + SIZE_PREFIX_BYTES..)?.first_chunk().copied().map(i16::from_be_bytes)
    }

    /// Removes and returns what has arrived of the first request, which has `size` bytes, without the size prefix.
    pub(super) fn take_start_of_request(&mut self, size: usize) -> Vec<u8> {
        let rest = &self.bytes[self.first_request_start + SIZE_PREFIX_BYTES..];
        let start = rest[..size.min(rest.len())].to_vec();
        self.first_request_start += SIZE_PREFIX_BYTES + start.len();
        self.release_buffer_if_empty();
        start
    }

    /// Removes the [first](FrameReader::peek_request) request from the buffer. Returns the memory that was reserved for
    /// it from the shared pool, so that the caller can keep it reserved while the decoded request exists.
    pub(super) fn consume_request(&mut self) -> MemoryReservation<'m> {
        self.first_request_start += SIZE_PREFIX_BYTES + self.first_request_size().unwrap_or(0);
        self.release_buffer_if_empty();
        std::mem::take(&mut self.reservation) // a large request never shares its buffer
    }

    /// Returns whether the first request has been received only in part.
    pub(super) fn has_partial_request(&self) -> bool {
        0 < self.len() && self.first_request_size().is_none_or(|size| self.len() < SIZE_PREFIX_BYTES + size)
    }

    /// Returns whether the buffer must grow before more can be read. Growing may wait for other connections to release
    /// memory.
    pub(super) fn is_full(&self) -> bool {
        0 < self.len() && self.len() == self.bytes.capacity()
    }

    /// Reads the available bytes, or grows a [full](FrameReader::is_full) buffer. Returns `false` if the client has closed
    /// the connection.
    ///
    /// [`peek_request`](FrameReader::peek_request) must have accepted the request's size before. This method is cancel safe.
    pub(super) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> Result<bool, Disconnect> {
        self.bytes.drain(..std::mem::take(&mut self.first_request_start));
        if let Some(size) = self.first_request_size().filter(|_| self.is_full()) {
            let capacity = (SIZE_PREFIX_BYTES + size).min(8 * self.bytes.len());
            self.memory.reserve(&mut self.reservation, capacity).await;
            self.bytes.reserve_exact(capacity.saturating_sub(self.bytes.len()));
            self.min_length_and_deadline = None;
            return Ok(true);
        }
        if self.bytes.capacity() <= PER_CONNECTION_BYTES_OUTSIDE_POOL {
            return Ok(self.read_into_buffer(stream).await);
        }
        loop {
            let (len, time) = MIN_TRANSFER_RATE;
            let progress_deadline = self
                .min_length_and_deadline
                .filter(|(progress_deadline, _)| self.len() < *progress_deadline)
                .unwrap_or_else(|| (self.len() + len, Instant::now() + time));
            self.min_length_and_deadline = Some(progress_deadline);
            match timeout_at(progress_deadline.1, self.read_into_buffer(stream)).await {
                Ok(is_open) => return Ok(is_open),
                Err(_) if self.memory.is_exhausted() => {
                    return Err(Disconnect::because(
                        "the client is sending a large request too slowly, while other connections are waiting \
                         for request memory",
                    ));
                }
                Err(_) => self.min_length_and_deadline = None,
            }
        }
    }

    async fn read_into_buffer(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> bool {
        poll_fn(|context| {
            if self.bytes.capacity() == 0 {
                self.bytes = SPARE_BUFFER.take();
                self.bytes.reserve_exact(PER_CONNECTION_BYTES_OUTSIDE_POOL);
            }
            let read_result = pin!(stream.read_buf(&mut self.bytes)).poll(context);
            self.release_buffer_if_empty();
            read_result.map(|read_result| read_result.is_ok_and(|len| 0 < len))
        })
        .await
    }

    /// Releases the buffer if it is empty.
    fn release_buffer_if_empty(&mut self) {
        if self.len() == 0 {
            let mut bytes = std::mem::take(&mut self.bytes);
            self.first_request_start = 0;
            if bytes.capacity() == PER_CONNECTION_BYTES_OUTSIDE_POOL {
                bytes.clear();
                SPARE_BUFFER.set(bytes);
            }
        }
    }

    /// Returns the number of unconsumed bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.first_request_start
    }

    /// Returns the announced size of the first request. A negative size is treated as a huge one.
    fn first_request_size(&self) -> Option<usize> {
        self.bytes[self.first_request_start..].first_chunk().map(|size| u32::from_be_bytes(*size) as usize)
    }
}
