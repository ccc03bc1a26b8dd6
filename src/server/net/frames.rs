//! Splitting of a connection's byte stream into length-prefixed requests.
//!
//! The buffer grows as bytes arrive, regardless of the announced size. An idle connection has no buffer.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::memory::{FREE, Memory, Portion};
use crate::server::protocol::{Api, Disconnect};

/// Length in bytes of the size prefix of a request.
const SIZE_LEN: usize = 4;

/// Maximum size of any request other than `Produce`. Decoding can expand it fiftyfold.
const DECODED_MAX: usize = 4 << 20;

/// While shared memory is exhausted, a request that holds some of it must receive this many bytes within this time.
const PACE_MIN: (usize, Duration) = (16 << 10, Duration::from_secs(3));

thread_local! {
    /// A buffer of [`FREE`] bytes, reused by the next connection that reads on this thread.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The bytes that have been read from a connection but not consumed yet.
#[derive(Debug)]
pub(super) struct Frames<'m> {
    bytes: Vec<u8>,
    /// The index in `bytes` at which the first request starts.
    start: usize,
    memory: &'m Memory,
    portion: Portion<'m>,
    /// The length that a large request must reach next, and the deadline for that.
    due: Option<(usize, Instant)>,
}

impl<'m> Frames<'m> {
    pub(super) fn new(memory: &'m Memory) -> Self {
        Frames { bytes: Vec::new(), start: 0, memory, portion: Portion::default(), due: None }
    }

    /// Returns the first request without its size prefix, or `None` if it is incomplete.
    pub(super) fn first(&mut self, size_max: usize) -> Result<Option<&mut [u8]>, Disconnect> {
        let Some(size) = self.size() else { return Ok(None) };
        let rest = &mut self.bytes[self.start + SIZE_LEN..];
        let is_decoded = rest.first_chunk().is_some_and(|key| i16::from_be_bytes(*key) != Api::Produce as i16);
        let size_max = if is_decoded { size_max.min(DECODED_MAX) } else { size_max };
        if size <= size_max {
            return Ok(rest.get_mut(..size));
        }
        Err(Disconnect::because(match size >> 16 {
            0x1603 => "the client is using TLS, but this listener is not".to_owned(),
            _ => format!("a request of {size} bytes exceeds the limit of {size_max} bytes"),
        }))
    }

    /// Consumes the [first](Frames::first) request. Returns its memory reservation, which then covers the decoded
    /// request.
    pub(super) fn pop(&mut self) -> Portion<'m> {
        self.start += SIZE_LEN + self.size().unwrap_or(0);
        self.give_back();
        std::mem::take(&mut self.portion) // a large request never shares its buffer
    }

    /// Returns whether the first request has been received only in part.
    pub(super) fn is_within_request(&self) -> bool {
        0 < self.len() && self.size().is_none_or(|size| self.len() < SIZE_LEN + size)
    }

    /// Returns whether the buffer must grow before more can be read. Growing may wait for other connections to release
    /// memory.
    pub(super) fn is_full(&self) -> bool {
        0 < self.len() && self.len() == self.bytes.capacity()
    }

    /// Reads the available bytes, or grows a [full](Frames::is_full) buffer. Returns `false` if the client has closed
    /// the connection.
    ///
    /// [`first`](Frames::first) must have accepted the request's size before. This method is cancel safe.
    pub(super) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> Result<bool, Disconnect> {
        self.bytes.drain(..std::mem::take(&mut self.start));
        if let Some(size) = self.size().filter(|_| self.is_full()) {
            let capacity = (SIZE_LEN + size).min(8 * self.bytes.len());
            self.memory.cover(&mut self.portion, capacity).await;
            self.bytes.reserve_exact(capacity.saturating_sub(self.bytes.len()));
            self.due = None;
            return Ok(true);
        }
        if self.bytes.capacity() <= FREE {
            return Ok(self.fill(stream).await);
        }
        loop {
            let (len, time) = PACE_MIN;
            let due = self
                .due
                .filter(|(due, _)| self.len() < *due)
                .unwrap_or_else(|| (self.len() + len, Instant::now() + time));
            self.due = Some(due);
            match timeout_at(due.1, self.fill(stream)).await {
                Ok(is_open) => return Ok(is_open),
                Err(_) if self.memory.is_short() => {
                    return Err(Disconnect::because(
                        "a large request has stalled while other connections need its memory",
                    ));
                }
                Err(_) => self.due = None,
            }
        }
    }

    async fn fill(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> bool {
        poll_fn(|context| {
            if self.bytes.capacity() == 0 {
                self.bytes = SPARE.take();
                self.bytes.reserve_exact(FREE);
            }
            let read = pin!(stream.read_buf(&mut self.bytes)).poll(context);
            self.give_back();
            read.map(|read| read.is_ok_and(|len| 0 < len))
        })
        .await
    }

    /// Releases the buffer if it is empty.
    fn give_back(&mut self) {
        if self.len() == 0 {
            let mut bytes = std::mem::take(&mut self.bytes);
            self.start = 0;
            if bytes.capacity() == FREE {
                bytes.clear();
                SPARE.set(bytes);
            }
        }
    }

    /// Returns the number of unconsumed bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Returns the announced size of the first request. A negative size is treated as a huge one.
    fn size(&self) -> Option<usize> {
        self.bytes[self.start..].first_chunk().map(|size| u32::from_be_bytes(*size) as usize)
    }
}
